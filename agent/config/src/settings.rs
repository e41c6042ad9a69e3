//! The parsed and validated configuration: names are resolved to ids, and intervals and addresses are
//! checked. It never changes while the agent runs.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use agent_common::wire::Names;
use agent_common::{GroupId, LinkId, LinkSet, NodeId, NodeSet};
use agent_core::AddressRef;
use agent_core::config::{Fencing, Quorum, Timing};

use crate::bgp::BgpSettings;
use crate::comparison::{ComparedPath, Comparison};
use crate::services::{
    EtcdSettings, FenceSettings, GroupServices, HookSettings, NotificationSettings, ProgramSettings,
};

/// The default UDP port of heartbeats: IANA's number for `ha-cluster`.
pub(crate) const DEFAULT_PORT: u16 = 694;

const STOP_TIME: Duration = Duration::from_secs(10);

/// Lower bound of the default initdead.
const INITDEAD_MIN: Duration = Duration::from_secs(2);

/// Returns the default `initdead` for a deadtime.
pub fn default_initdead(deadtime: Duration) -> Duration {
    INITDEAD_MIN.max(deadtime * 2)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub cluster: String,
    /// First four bytes of SHA-256 of the name.
    pub cluster_id: u32,
    pub me: NodeId,
    /// By node id.
    pub nodes: Vec<NodeSettings>,
    pub timing: Timing,
    pub quorum: Quorum,
    /// By link id.
    pub links: Vec<LinkSettings>,
    /// By group id. Some may be [`Removed`]: [`Settings::listed_groups`] leaves these out.
    pub groups: Vec<GroupSettings>,
    /// At most [`PINGS_MAX`].
    pub pings: Vec<PingSettings>,
    /// The index in [`Settings::pings`] of the group that breaks ties in a two-node cluster.
    pub tie_break_ping: Option<usize>,
    /// How long a node must reach more ping groups than a group's holder before the group moves to it.
    pub reachtime: Duration,
    pub autojoin: Autojoin,
    pub key_file: PathBuf,
    pub control_socket: PathBuf,
    pub access: Access,
    pub metrics_listen: Option<SocketAddr>,
    pub watchdog: Option<PathBuf>,
    /// The watchdog's timeout, if it is used for fencing: peers then rely on it to reset a node that loses
    /// its groups.
    pub watchdog_fences: Option<Duration>,
    pub log: LogSettings,
    pub runtime: RuntimeSettings,
    pub hooks: Vec<HookSettings>,
    pub programs: Vec<ProgramSettings>,
    pub notifications: Vec<NotificationSettings>,
    pub fences: Vec<FenceSettings>,
    pub etcd: Option<EtcdSettings>,
    pub bgp: Option<BgpSettings>,
    /// The auto-detected interfaces, each with the address by which it was found.
    pub found_interfaces: BTreeMap<String, IpAddr>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSettings {
    pub level: LogLevel,
    pub to: LogTo,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogLevel {
    Warn,
    #[default]
    Info,
    Debug,
    Trace,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LogTo {
    /// The journal, if it reads standard error.
    #[default]
    Stderr,
    /// The number of the facility.
    Syslog(u8),
    File(PathBuf),
}

/// The users other than root who may use the control socket. A name with a leading `%` is a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Users who may read the status and events.
    pub readers: Vec<String>,
    /// Users who may do everything.
    pub operators: Vec<String>,
}

impl Settings {
    /// Returns the socket of the executor, which runs services, checks, hooks and programs. It is next to the
    /// control socket.
    pub fn executor_socket(&self) -> PathBuf {
        self.control_socket.with_extension("executor")
    }

    /// Returns the groups that the file lists, without removed ones.
    pub fn listed_groups(&self) -> impl Iterator<Item = (GroupId, &GroupSettings)> {
        GroupId::all().zip(&self.groups).filter(|(_, group)| group.removed.is_none())
    }

    /// Returns the groups that have work for this node's executor, each with its name and its local services
    /// and checks.
    pub fn groups_with_services(&self) -> impl Iterator<Item = (GroupId, &str, GroupServices)> {
        let groups = GroupId::all().zip(&self.groups).filter(|(_, group)| group.prefer.contains(&self.me));
        groups.filter_map(|(id, group)| {
            let local = group.services.on(self.me);
            // An exclusive group must be stopped before another node starts it, even where it has no service.
            let has_work =
                !local.services.is_empty() || !local.checks.is_empty() || group.services.are_exclusive();
            has_work.then_some((id, group.name.as_str(), local))
        })
    }

    /// Returns the hooks of this node.
    pub fn own_hooks(&self) -> impl Iterator<Item = &HookSettings> {
        self.hooks.iter().filter(|hook| hook.nodes.has(self.me))
    }

    /// Returns the programs that this node keeps running.
    pub fn own_programs(&self) -> impl Iterator<Item = &ProgramSettings> {
        self.programs.iter().filter(|program| program.nodes.has(self.me))
    }

    /// Returns the files and directories that this node compares with other nodes.
    pub fn own_compared_paths(&self) -> impl Iterator<Item = &ComparedPath> {
        let eligible = self.listed_groups().filter(|(_, group)| group.prefer.contains(&self.me));
        eligible.flat_map(|(_, group)| &group.comparison.paths)
    }

    /// Returns whether the executor has anything to run.
    pub fn needs_executor(&self) -> bool {
        let has_programs = self.own_hooks().next().is_some() || self.own_programs().next().is_some();
        has_programs
            || !self.notifications.is_empty()
            || !self.fences.is_empty()
            || self.etcd.is_some()
            || self.own_compared_paths().next().is_some()
            || self.groups_with_services().next().is_some()
    }

    /// Returns the nodes that have a fence device.
    pub fn fenced_nodes(&self) -> NodeSet {
        let has_device = |name: &str| self.fences.iter().any(|fence| fence.node == name);
        self.known_nodes().filter(|(_, node)| has_device(&node.name)).map(|(id, _)| id).collect()
    }

    /// Returns the time that a reachable node gets to stop services which another node waits for.
    pub fn stop_time(&self) -> Duration {
        STOP_TIME.max(Fencing::MIN_STOP_DEADTIMES * self.timing.deadtime)
    }

    /// Returns the time after which the watchdog has reset a node that lost its groups and did not stop their
    /// services.
    ///
    /// Hardware may take twice the watchdog's timeout. That is counted three times: the agent may kick the
    /// watchdog that long after the stop time ends, and stall meanwhile; and the kernel kicks it once more
    /// when the agent dies. The remaining factor allows for clock drift.
    pub fn reset_time(&self) -> Option<Duration> {
        let time = |timeout: Duration| (self.stop_time() + 3 * 2 * timeout).mul_f64(1.003);
        self.watchdog_fences.map(time)
    }

    /// Returns the maximum time to fence a node: the sum over the levels of its devices.
    pub fn fence_time(&self) -> Duration {
        let mut longest: BTreeMap<(&str, u8), Duration> = BTreeMap::new();
        for fence in &self.fences {
            let level = longest.entry((&fence.node, fence.level)).or_default();
            *level = (fence.timeout + fence.wait()).max(*level);
        }
        let total =
            |name: &str| longest.iter().filter(|((node, _), _)| *node == name).map(|(_, time)| *time).sum();
        self.nodes.iter().map(|node| total(&node.name)).max().unwrap_or_default()
    }

    /// Returns the serial lines of this node. The agent identifies a line by its index in this list.
    pub fn serial_lines(&self) -> Vec<LineSettings> {
        let links = self.links.iter().filter_map(|link| Some((link.id, link.serial()?)));
        let lines = links.flat_map(|(link, serial)| {
            let devices = serial.devices.get(self.me.index()).into_iter().flatten();
            devices.map(move |device| LineSettings {
                link,
                device: device.clone(),
                baud: serial.baud,
                rtscts: serial.rtscts,
            })
        });
        lines.take(LINES_MAX).collect()
    }

    /// Returns a node's name, or an empty one for an unconfigured id.
    pub fn node_name(&self, node: NodeId) -> &str {
        self.nodes.get(node.index()).map_or("", |node| node.name.as_str())
    }

    /// Returns whether this node only votes, and never serves.
    pub fn is_witness(&self) -> bool {
        self.nodes.get(self.me.index()).is_some_and(|node| node.witness)
    }

    /// Returns the nodes that the configuration lists. Only they may vote.
    pub fn listed_ids(&self) -> impl Iterator<Item = NodeId> {
        NodeId::all().zip(&self.nodes).filter(|(_, node)| !node.joined).map(|(id, _)| id)
    }

    pub fn listed(&self) -> usize {
        self.listed_ids().count()
    }

    pub fn addresses(&self) -> usize {
        self.groups.iter().map(|group| group.addresses.len()).sum()
    }

    /// Returns the listed nodes and those that joined.
    pub fn known_nodes(&self) -> impl Iterator<Item = (NodeId, &NodeSettings)> {
        NodeId::all().zip(&self.nodes).filter(|(_, node)| !node.name.is_empty())
    }

    /// Returns the names whose hashes heartbeats carry.
    pub fn names(&self) -> Names {
        Names::new(&self.cluster, self.groups.iter().map(|group| group.name.as_str()))
    }

    /// Returns a group's name, or an empty one for an unconfigured id.
    pub fn group_name(&self, group: GroupId) -> &str {
        self.groups.get(group.index()).map_or("", |group| group.name.as_str())
    }

    pub fn find_group(&self, name: &str) -> Option<&GroupSettings> {
        self.listed_groups().map(|(_, group)| group).find(|group| group.name == name)
    }

    pub fn address(&self, at: AddressRef) -> Option<&AddressSettings> {
        self.groups.get(at.group.index())?.addresses.get(usize::from(at.index))
    }

    /// Returns the network links that this node is on. A node that joins is on all: it may learn its addresses
    /// only later.
    pub fn own_networks(&self) -> impl Iterator<Item = &NetworkLink> {
        let is_listed = self.listed_ids().any(|id| id == self.me);
        let networks = self.links.iter().filter_map(LinkSettings::network);
        networks.filter(move |network| !is_listed || network.cast.reaches(self.me))
    }

    /// Returns the interfaces of this node's links, without duplicates.
    pub fn link_interfaces(&self) -> Vec<&str> {
        let mut names: Vec<&str> = Vec::new();
        for network in self.own_networks() {
            if !network.interface.is_empty() && !names.contains(&network.interface.as_str()) {
                names.push(&network.interface);
            }
        }
        names
    }

    /// Returns the first link on each of a group's client interfaces.
    pub fn client_links(&self, group: &GroupSettings) -> LinkSet {
        let first_on = |name: &String| {
            let mut own = self.links.iter().filter(|link| link.reaches(self.me));
            own.find(|link| link.network().is_some_and(|network| network.interface == *name))
        };
        group.client_interfaces.iter().filter_map(first_on).map(|link| link.id).collect()
    }

    /// Returns whether this node probes the gateways of a group's client interfaces all the time.
    pub fn probes_gateways(&self, group: &GroupSettings) -> bool {
        group.gateway_probe == Some(true) && self.runtime.probes && !group.client_interfaces.is_empty()
    }

    /// Returns whether this node probes them, and the ping groups, while heartbeats put a node in doubt. That takes
    /// three nodes.
    pub fn joins_inquiries(&self, group: &GroupSettings) -> bool {
        let is_allowed = group.gateway_probe != Some(false) && self.runtime.probes;
        is_allowed && !group.client_interfaces.is_empty() && self.nodes.len() > 2
    }

    /// Returns whether heartbeats can show that this node is cut off on `interface`, which takes two other nodes
    /// on a link there.
    pub fn do_heartbeats_decide(&self, interface: &str) -> bool {
        let first = self.own_networks().find(|network| network.interface == interface);
        first.is_some_and(|network| self.listed_ids().filter(|node| network.cast.reaches(*node)).count() > 2)
    }

    /// Returns the name of a link in `status`, events and metrics: `ucast:eth0`, or `ucast:eth0#3` if the
    /// third link has the same type and interface as an earlier one.
    pub fn link_name(&self, link: LinkId) -> String {
        let Some(settings) = self.links.get(link.index()) else { return String::new() };
        let name = settings.title(self.me);
        let same = |other: &&LinkSettings| other.title(self.me) == name;
        if self.links.iter().take(link.index()).any(|other| same(&other)) {
            format!("{name}#{}", link.index() + 1)
        } else {
            name
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSettings {
    pub name: String,
    /// Whether the node only votes, and never serves.
    pub witness: bool,
    /// Whether the configuration does not list the node: it has joined, or its id is reserved and has no name
    /// yet. It neither votes nor serves.
    pub joined: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkSettings {
    /// The link's index in [`Settings::links`].
    pub id: LinkId,
    /// The node's keepalive, or longer on a slow serial line. Heartbeats on the link advertise it.
    pub keepalive: Duration,
    pub medium: Medium,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Medium {
    Network(NetworkLink),
    Serial(SerialLink),
}

/// A link over UDP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkLink {
    /// The interface name. If the file gives none, it is empty on a node that is not on the link, and is the
    /// node's address if no interface has that.
    pub interface: String,
    pub port: u16,
    pub cast: Cast,
    /// Overrides `xdp` of `[runtime]` for its interface.
    pub xdp: Option<XdpSetting>,
}

/// Serial lines that join two nodes, or more in a chain or a ring, where nodes forward each other's heartbeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SerialLink {
    /// By node id; empty for a node that is not on the link.
    pub devices: Vec<Vec<PathBuf>>,
    /// Bits per second.
    pub baud: u32,
    pub rtscts: bool,
    /// A heartbeat's hop limit is the number of nodes plus this.
    pub hopfudge: u8,
}

impl LinkSettings {
    /// Returns the interface name for modification, or `None` for serial lines.
    pub const fn interface_mut(&mut self) -> Option<&mut String> {
        match &mut self.medium {
            Medium::Network(network) => Some(&mut network.interface),
            Medium::Serial(_) => None,
        }
    }

    pub const fn network(&self) -> Option<&NetworkLink> {
        match &self.medium {
            Medium::Network(network) => Some(network),
            Medium::Serial(_) => None,
        }
    }

    pub const fn serial(&self) -> Option<&SerialLink> {
        match &self.medium {
            Medium::Serial(serial) => Some(serial),
            Medium::Network(_) => None,
        }
    }

    pub fn reaches(&self, node: NodeId) -> bool {
        match &self.medium {
            Medium::Network(network) => network.cast.reaches(node),
            Medium::Serial(serial) => serial.devices.get(node.index()).is_some_and(|lines| !lines.is_empty()),
        }
    }

    /// Returns a name such as `ucast:eth0` or `serial:ttyS0`.
    fn title(&self, me: NodeId) -> String {
        match &self.medium {
            Medium::Network(NetworkLink { interface, cast, .. }) => {
                format!("{}:{}", cast.label(), if interface.is_empty() { "none" } else { interface })
            }
            Medium::Serial(serial) => {
                let device = serial.devices.get(me.index()).and_then(|lines| lines.first());
                let shown = device.map_or_else(|| "none".to_owned(), |path| path.display().to_string());
                format!("serial:{}", shown.trim_prefix("/dev/"))
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cast {
    /// One copy for each peer.
    Unicast {
        /// By node id; `None` for a node that is not on the link.
        addresses: Vec<Option<IpAddr>>,
    },
    /// One copy to the interface's IPv4 broadcast address.
    Broadcast,
    Multicast {
        group: IpAddr,
        ttl: u8,
    },
}

impl Cast {
    /// Returns the link's `type` in the configuration.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Unicast { .. } => "ucast",
            Self::Broadcast => "bcast",
            Self::Multicast { .. } => "mcast",
        }
    }

    /// Returns the address of `node`, if this is a unicast link.
    pub fn address_of(&self, node: NodeId) -> Option<IpAddr> {
        match self {
            Self::Unicast { addresses } => addresses.get(node.index()).copied().flatten(),
            Self::Broadcast | Self::Multicast { .. } => None,
        }
    }

    pub fn reaches(&self, node: NodeId) -> bool {
        match self {
            Self::Unicast { addresses } => addresses.get(node.index()).is_some_and(Option::is_some),
            Self::Broadcast | Self::Multicast { .. } => true,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    pub name: String,
    /// The eligible nodes, most preferred first.
    pub prefer: Vec<NodeId>,
    pub auto_failback: bool,
    /// The time for which a node that has returned waits before a failback.
    pub failback_delay: Duration,
    pub addresses: Vec<AddressSettings>,
    /// The services of all nodes. [`GroupServices::on`] selects those of one node.
    pub services: GroupServices,
    /// Units without an `exclusive` setting. Empty if the group is exclusive anyway.
    pub undecided: Vec<String>,
    /// Set if a reload has removed the group from the file.
    pub removed: Option<Removed>,
    /// Whether a new holder resets the connections that clients had to the previous one.
    pub end_connections: bool,
    /// The longest time for which the previous holder finishes its connections after a switchover.
    pub drain: Option<Duration>,
    /// Whether clients that do not reconnect are a warning, and not only information.
    pub alert_missing_clients: bool,
    /// The TCP port on which the node with the open gate answers the probes of load balancers.
    pub probe_port: Option<u16>,
    /// The interfaces through which clients reach this node.
    pub client_interfaces: Vec<String>,
    /// Whether the gateways of those interfaces are probed always or never, unless all probes are off. Without the
    /// key, they are probed during an inquiry.
    pub gateway_probe: Option<bool>,
    pub comparison: Comparison,
}

/// A group that was removed from the file. Until its agent stops, this node still votes for the nodes that
/// have it, as a witness does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removed {
    /// Whether two nodes must never run its services at once.
    pub exclusive: bool,
}

impl GroupSettings {
    /// Returns whether the group has its address at `position` on an earlier interface too, as routers have
    /// `fe80::1`. What is kept for each address, such as the gate's counters, belongs to the first.
    pub fn is_repeat(&self, position: usize) -> bool {
        let Some(vip) = self.addresses.get(position) else { return false };
        self.addresses.iter().take(position).any(|earlier| earlier.address == vip.address)
    }

    /// Returns whether two nodes must never run its services at once.
    pub fn is_exclusive(&self) -> bool {
        self.removed.map_or_else(|| self.services.are_exclusive(), |removed| removed.exclusive)
    }

    /// Returns whether it has a virtual IP that is announced with BGP.
    pub fn is_routed(&self) -> bool {
        self.addresses.iter().any(|address| address.routed)
    }

    /// Returns whether clients reach it only while the holder's agent runs, even in maintenance mode.
    pub fn needs_agent(&self) -> bool {
        self.is_routed() || self.probe_port.is_some()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AddressSettings {
    pub address: IpAddr,
    pub prefix: u8,
    /// As in [`NetworkLink`].
    pub interface: String,
    /// Whether the holder uses it as the source address of outgoing connections.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub source: bool,
    /// Whether the holder announces it with BGP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub routed: bool,
}

impl AddressSettings {
    /// Returns whether both are the same address on the same interface.
    pub fn is_at(&self, other: &Self) -> bool {
        *self == Self { source: self.source, routed: self.routed, ..other.clone() }
    }

    /// Returns whether the address has an interface on this machine.
    pub fn has_interface(&self) -> bool {
        !self.interface.is_empty() && self.interface.parse::<IpAddr>().is_err()
    }
}

/// A heartbeat has four bits for the number of ping groups that the node reaches.
pub const PINGS_MAX: usize = 15;

/// Hosts outside of the cluster. This node is connected if any of them answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PingSettings {
    pub name: String,
    /// At most [`PING_TARGETS_MAX`].
    pub targets: Vec<PingTarget>,
    /// The time between two requests to one target.
    pub interval: Duration,
    /// The group is dead after this time without a reply.
    pub deadtime: Duration,
}

pub const PING_TARGETS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PingTarget {
    pub address: IpAddr,
    /// Only for link-local addresses.
    pub interface: Option<String>,
}

impl std::fmt::Display for PingTarget {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.interface {
            Some(interface) => write!(out, "{}%{interface}", self.address),
            None => write!(out, "{}", self.address),
        }
    }
}

/// Which nodes may join although the configuration does not list them. They get no vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Autojoin {
    #[default]
    None,
    /// Others may; this node itself must be listed.
    Other,
    /// This node need not be listed either.
    Any,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// Realtime scheduling and locked memory.
    pub realtime: bool,
    pub scheduling: Scheduling,
    /// Priority of SCHED_FIFO, 1..=99.
    pub priority: u8,
    /// CPUs for the realtime thread; empty for all. SCHED_DEADLINE cannot be pinned.
    pub cpus: Vec<usize>,
    pub state_dir: PathBuf,
    pub bpffs: PathBuf,
    pub xdp: XdpSetting,
    /// Patterns of interfaces that get no gate unless they have a virtual IP. `*` at the end matches any suffix.
    pub gate_exclude: Vec<String>,
    /// Enables the ARP, NDP and TCP probes of virtual IPs and unreachable nodes.
    pub probes: bool,
    /// The source of the incarnation number.
    pub generation: Generation,
    /// The interval between repeated gratuitous ARPs or unsolicited NAs for a held address.
    pub announce_refresh: Duration,
    /// Logs the heartbeats that the eBPF programs reject. It is set on the command line, not in the file.
    pub log_refused: bool,
}

/// Scheduling class of the realtime thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheduling {
    /// SCHED_DEADLINE where admitted, else SCHED_FIFO.
    Auto,
    /// SCHED_DEADLINE or nothing.
    Deadline,
    /// SCHED_FIFO or nothing.
    Fifo,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum XdpSetting {
    /// TC, unless an earlier agent has left an XDP program: see [`crate::receive_mode::choose`].
    #[default]
    Auto,
    Native,
    Generic,
    Tcx,
    Off,
}

/// The source of the incarnation, a number that increases with every start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Generation {
    /// A counter in the state directory, synced before the first frame.
    #[default]
    File,
    /// Milliseconds since 1970 at start.
    Time,
}

agent_common::word_enums! {
    /// The way an interface actually receives heartbeats.
    #[derive(PartialOrd, Ord)]
    pub enum ReceiveMode {
        Native => "native",
        Generic => "generic",
        /// A classifier on TCX or clsact ingress.
        Tcx => "tcx",
        /// A UDP socket with kernel timestamps.
        Socket => "socket",
    }
}

/// A serial line of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineSettings {
    pub link: LinkId,
    pub device: PathBuf,
    /// Bits per second.
    pub baud: u32,
    pub rtscts: bool,
}

pub const LINES_MAX: usize = 16;

/// Bits per byte on the line: one start bit, eight data bits and one stop bit.
pub const BITS_PER_BYTE: u64 = 10;

/// Returns the maximum encoded length of a heartbeat of `len` bytes on a serial line.
pub const fn line_length(len: usize) -> usize {
    cobs::max_encoding_length(1 + len) + 2
}
