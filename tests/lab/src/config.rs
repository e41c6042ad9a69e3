//! Describes a lab cluster, and generates the TOML configuration of its agents.
//!
//! The defaults suit tests on a busy machine: slow heartbeats and long deadtimes.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use agent_common::ids::MAX_NODES;
use anyhow::{Context as _, Result};

use super::client;
use super::network::Port;
use super::serial::SerialSpec;

pub const NODE_NAMES: [&str; MAX_NODES] = [
    "alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta", "theta", "iota", "kappa", "lambda", "mu",
    "nu", "xi", "omicron", "pi", "rho", "sigma", "tau", "upsilon", "phi", "chi", "psi", "omega", "node24",
    "node25", "node26", "node27", "node28", "node29", "node30", "node31",
];
/// The address at which each agent serves its metrics, inside its namespace.
pub const METRICS: &str = "127.0.0.1:9694";
/// The group that every lab cluster has.
pub const GROUP: &str = "web";
/// The environment variable that shortens xbeat's long timers. See `agent/kernel/src/time_scale.rs`.
pub const TIME_SCALE: &str = "XBEAT_TIME_SCALE";

#[derive(Clone, Debug)]
pub struct Spec {
    pub cluster: String,
    pub nodes: usize,
    /// Number of witnesses, which are the last nodes.
    pub witnesses: usize,
    pub keepalive: Duration,
    pub deadtime: Duration,
    pub max_deadtime: Option<Duration>,
    /// The deadtime after a start, which also limits a reload. An unoptimized agent needs seconds on a busy
    /// machine.
    pub initdead: Duration,
    /// The links on which heartbeats travel.
    pub links: Vec<LinkSpec>,
    /// The virtual IPs. The client uses the first one.
    pub addresses: Vec<IpAddr>,
    /// Interval between the client's probes.
    pub probe_interval: Duration,
    pub xdp: Xdp,
    pub realtime: bool,
    pub serial: Option<SerialSpec>,
    /// Ping groups, each with the router on one of the bridges as its target.
    pub pings: Vec<PingSpec>,
    /// Time for which a node must reach more ping groups before the group switches over to it.
    pub reachtime: Duration,
    pub policy: Policy,
    /// Extra lines for the group's configuration, each ending in a newline.
    pub group: String,
    /// Extra lines for `[runtime]`, each ending in a newline.
    pub runtime: String,
    /// Whether echo servers and captures run. Without them, the cluster counts as healthy if its agents
    /// report so.
    pub monitored: bool,
    /// Factor by which probes and notifications are sped up. Read it with [`Spec::time_scale`].
    pub time_scale: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkSpec {
    pub bridge: usize,
    pub cast: Cast,
    pub ipv6: bool,
}

/// A ping group. Its target is the last host of the network, which is not a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PingSpec {
    pub bridge: usize,
    pub ipv6: bool,
    /// Time without a reply after which the group is dead.
    pub deadtime: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cast {
    /// A separate copy to each node.
    Unicast,
    /// A separate copy to each node's link-local IPv6 address.
    LinkLocal,
    Broadcast,
    Multicast,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Xdp {
    /// The default, which is TC.
    Auto,
    Native,
    Generic,
    Tcx,
    Off,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Policy {
    /// Two nodes with `tie_break = "always"`.
    TwoNodeAlways,
    /// Two nodes, with the first ping group as the tie-break.
    TwoNodePing,
    Majority,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            cluster: "lab".to_owned(),
            nodes: 2,
            witnesses: 0,
            keepalive: Duration::from_millis(50),
            deadtime: Duration::from_secs(1),
            initdead: Duration::from_secs(5),
            links: vec![LinkSpec::default()],
            addresses: vec![Ipv4Addr::new(10, 77, 0, 100).into()],
            probe_interval: client::SLOW,
            xdp: Xdp::Auto,
            realtime: true,
            serial: None,
            pings: Vec::new(),
            reachtime: Duration::from_secs(5),
            policy: Policy::TwoNodeAlways,
            group: String::new(),
            runtime: String::new(),
            monitored: true,
            max_deadtime: None,
            time_scale: 1,
        }
    }
}

impl Spec {
    /// Returns two eligible nodes and a witness.
    pub fn with_witness() -> Self {
        Self { nodes: 3, witnesses: 1, policy: Policy::Majority, ..Self::default() }
    }

    /// Returns the time scale of the agents. `XBEAT_TIME_SCALE=1` overrides it, so that a test runs with the
    /// real timers.
    pub fn time_scale(&self) -> Result<u32> {
        let Ok(text) = std::env::var(TIME_SCALE) else { return Ok(self.time_scale) };
        text.parse().with_context(|| format!("{TIME_SCALE} is {text:?}, and not a number"))
    }
}

impl LinkSpec {
    /// Returns an IPv4 unicast link on each of these bridges.
    pub fn on(bridges: &[usize]) -> Vec<Self> {
        bridges.iter().map(|bridge| Self { bridge: *bridge, ..Self::default() }).collect()
    }
}

impl Default for LinkSpec {
    fn default() -> Self {
        Self { bridge: 0, cast: Cast::Unicast, ipv6: false }
    }
}

impl Spec {
    /// Returns the number of bridges needed. The service is on the first.
    pub fn bridges(&self) -> usize {
        let links = self.links.iter().map(|link| link.bridge + 1);
        links.chain(self.pings.iter().map(|ping| ping.bridge + 1)).max().unwrap_or(1)
    }

    pub fn eligible_nodes(&self) -> usize {
        self.nodes.saturating_sub(self.witnesses)
    }

    pub fn names(&self) -> &'static [&'static str] {
        NODE_NAMES.get(..self.nodes).unwrap_or(&NODE_NAMES)
    }

    /// Returns the configuration of node `me`, whose files are in `directory`.
    pub fn toml(&self, me: usize, directory: &Path, bpffs: &Path) -> String {
        let mut text = self.head(me, directory);
        for (index, name) in self.names().iter().enumerate() {
            let witness = if index < self.eligible_nodes() { "" } else { "witness = true\n" };
            let _ = writeln!(text, "[[node]]\nname = \"{name}\"\n{witness}");
        }
        text += match self.policy {
            Policy::TwoNodeAlways => "[quorum]\npolicy = \"two-node\"\ntie_break = \"always\"\n",
            Policy::TwoNodePing => "[quorum]\npolicy = \"two-node\"\ntie_break = \"ping\"\n",
            Policy::Majority => "[quorum]\npolicy = \"majority\"\n",
        };
        for link in &self.links {
            text += &self.link(*link);
        }
        text += &self.serial_link(directory.parent().unwrap_or(directory));
        text += &self.group();
        text += &self.ping_groups();
        text += &self.tail(directory, bpffs);
        text
    }

    fn head(&self, me: usize, directory: &Path) -> String {
        let backoff =
            self.max_deadtime.map(|longest| format!("max_deadtime = \"{}us\"\n", longest.as_micros()));
        let backoff = backoff.unwrap_or_default();
        format!(
            "[cluster]\nname = \"{}\"\nkey_file = \"{}/keys.toml\"\nnode = \"{}\"\n\
             [timing]\nkeepalive = \"{}us\"\ndeadtime = \"{}us\"\nwarntime = \"{}us\"\ninitdead = \"{}us\"\n\
             reachtime = \"{}us\"\n{backoff}",
            self.cluster,
            directory.display(),
            self.names().get(me).unwrap_or(&"nobody"),
            self.keepalive.as_micros(),
            self.deadtime.as_micros(),
            (self.deadtime / 2).as_micros(),
            self.initdead.as_micros(),
            self.reachtime.as_micros(),
        )
    }

    fn link(&self, link: LinkSpec) -> String {
        let interface = Port { host: 0, bridge: link.bridge }.interface();
        let mut text = format!("[[link]]\ninterface = \"{interface}\"\n");
        match (link.cast, link.ipv6) {
            (Cast::Unicast | Cast::LinkLocal, ipv6) => {
                let address = |port: Port| {
                    if link.cast == Cast::LinkLocal { port.link_local().into() } else { port.address(ipv6) }
                };
                let peer =
                    |(host, name)| format!("{name} = \"{}\"", address(Port { host, bridge: link.bridge }));
                let peers = self.names().iter().enumerate().map(peer).collect::<Vec<_>>().join(", ");
                let _ = writeln!(text, "type = \"ucast\"\npeers = {{ {peers} }}");
            }
            (Cast::Broadcast, _) => text += "type = \"bcast\"\n",
            (Cast::Multicast, false) => text += "type = \"mcast\"\ngroup = \"239.77.0.1\"\n",
            (Cast::Multicast, true) => text += "type = \"mcast\"\ngroup = \"ff02::7:77\"\n",
        }
        text
    }

    /// Returns the link that uses all serial cables. Their devices are in the parent of the node directories.
    fn serial_link(&self, root: &Path) -> String {
        let Some(serial) = self.serial else { return String::new() };
        // Rust and TOML write a list of paths in the same way.
        let devices = self.names().iter().enumerate();
        let devices =
            devices.map(|(node, name)| format!("{name} = {:?}", serial.devices(root, node, self.nodes)));
        let devices = devices.collect::<Vec<_>>().join(", ");
        format!("[[link]]\ntype = \"serial\"\nbaud = {}\ndevices = {{ {devices} }}\n", serial.baud)
    }

    fn group(&self) -> String {
        let prefer = &self.names()[..self.eligible_nodes()];
        let mut text = format!("[[group]]\nname = \"{GROUP}\"\nprefer = {prefer:?}\nauto_failback = false\n");
        text += &self.group;
        for address in &self.addresses {
            let prefix = if address.is_ipv4() { 24 } else { 64 };
            let _ = writeln!(
                text,
                "[[group.resource]]\ntype = \"ip\"\naddress = \"{address}/{prefix}\"\ninterface = \"eth0\""
            );
        }
        text
    }

    /// Returns the host that is pinged. It is the observer's host, which follows the client's.
    pub fn router(&self) -> usize {
        self.nodes + 1
    }

    fn ping_groups(&self) -> String {
        let mut text = String::new();
        for (index, ping) in self.pings.iter().enumerate() {
            let target = Port { host: self.router(), bridge: ping.bridge }.address(ping.ipv6);
            let _ = writeln!(
                text,
                "[[ping]]\nname = \"router{index}\"\ntargets = [\"{target}\"]\ndeadtime = \"{}us\"",
                ping.deadtime.as_micros()
            );
        }
        text
    }

    fn tail(&self, directory: &Path, bpffs: &Path) -> String {
        let xdp = match self.xdp {
            Xdp::Auto => "auto",
            Xdp::Native => "native",
            Xdp::Generic => "generic",
            Xdp::Tcx => "tcx",
            Xdp::Off => "off",
        };
        let here = directory.display();
        format!(
            "[control]\nsocket = \"{here}/xbeat.sock\"\n[metrics]\nlisten = \"{METRICS}\"\n\
             [runtime]\nrealtime = {}\nstate_dir = \"{here}/state\"\nbpffs = \"{}\"\nxdp = \"{xdp}\"\n\
             {}",
            self.realtime,
            bpffs.display(),
            self.runtime,
        )
    }
}
