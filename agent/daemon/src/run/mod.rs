//! Implements `xbeat run`: sets up the network and the threads, and runs the agent.
//!
//! The startup order matters. The eBPF programs are attached first, since that may briefly take a link down.
//! Then the virtual IPs left by a killed agent are removed. Only then is the first heartbeat sent.

mod network;
mod old_lease;
pub mod preflight;
mod queues;
mod session;
mod threads;

pub use crate::run::session::run;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use agent_common::{Addresses, GroupId, GroupSet, NodeId};
use agent_config::hosts::HostsError;
use agent_config::keys::{KeyError, Keyring};
use agent_config::services::CheckMode;
use agent_config::settings::{GroupSettings, Settings};
use agent_config::{addresses, consistency, voters};
use agent_core::{Config, ServicesKind, config};
use agent_kernel::heap::Prefaulting;
use agent_kernel::instance::InstanceError;
use agent_kernel::net::changes::Changes;
use agent_kernel::net::neighbours::Neighbours;
use agent_kernel::net::packet::PacketSocket;
use agent_kernel::netlink::Netlink;
use agent_kernel::page_cache::PinnedPages;
use agent_kernel::waker::Waker;
use agent_kernel::watchdog::{Watchdog, WatchdogError};
use agent_kernel::xdp::gate::GateLifecycle;
use agent_kernel::{clock, sched, time_scale};
use tracing::{info, warn};

use crate::addresses::{AddressManager, leftovers};
use crate::bgp;
use crate::channels::drains;
use crate::channels::frame::Frame;
use crate::channels::queue::Sender;
use crate::channels::stats::Stats;
use crate::connections;
use crate::control::ControlContext;
use crate::control::events::archive;
use crate::control::reports::{CarriedReports, PeerReports};
use crate::control::status::inputs::AgentInfo;
use crate::control::store::Store;
use crate::executor;
use crate::handover::RetainedAddresses;
use crate::handover::generation::GenerationError;
use crate::handover::kept_standby::KeptStandby;
use crate::handover::prepared::{self, Prepared};
use crate::handover::process::Process;
use crate::heartbeat::helper::Helper;
use crate::heartbeat::links::monitor::Monitor;
use crate::heartbeat::links::setup::{InterfaceSetup, MonitoredInterface};
use crate::heartbeat::rt::RtParts;
use crate::heartbeat::rt::sender::HeartbeatSender;
use crate::heartbeat::{gateways, ping, serial};
use crate::probe_ports::{Listeners, ProbeThread};
use crate::run::network::Network;
use crate::run::threads::SessionEnd;

/// The reason why the agent failed to start, or had to exit. It serves no virtual IP afterwards.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error("another agent is already listening on {}: stop it, or give this one its own [control] socket", .0.display())]
    SocketTaken(PathBuf),
    #[error("another agent already uses {}: stop it, or give this one its own `state_dir` in [runtime]", .0.display())]
    StateTaken(PathBuf),
    #[error("this node could not save the id that it joins with")]
    Hosts(#[from] HostsError),
    #[error("the keys could not be loaded")]
    Keys(#[from] KeyError),
    #[error("this node's incarnation number could not be determined")]
    Generation(#[from] GenerationError),
    #[error(transparent)]
    Maintenance(agent_config::maintenance::LoadError),
    #[error(transparent)]
    Prepared(#[from] prepared::LoadError),
    #[error("the network interfaces could not be listed")]
    Interfaces(#[source] std::io::Error),
    #[error("none of the links can be used: {0}")]
    NoLink(String),
    #[error("none of the links can be used: run it as root, or give it CAP_NET_BIND_SERVICE and CAP_NET_RAW")]
    NotPermitted(#[source] std::io::Error),
    #[error(
        "UDP port {0} cannot be opened: run it as root, or give it CAP_NET_BIND_SERVICE; or write a `port` above 1023 into each [[link]], on all nodes"
    )]
    Port(u16, #[source] std::io::Error),
    #[error("{0} could not be created")]
    Descriptor(&'static str, #[source] std::io::Error),
    #[error("thread {0} could not be started")]
    Thread(&'static str, #[source] std::io::Error),
    #[error("the control thread failed, and this node has left the cluster")]
    Control(#[source] std::io::Error),
    #[error("thread {0} panicked, and the virtual IPs were removed: please report the messages above")]
    Panicked(&'static str),
    #[error(transparent)]
    Watchdog(#[from] WatchdogError),
    /// Another node with this node's id was in the cluster first.
    #[error("{0}")]
    DuplicateNode(Box<str>),
    #[error("this node must rejoin with incarnation {0}, and cannot")]
    Rejoin(u64, #[source] std::io::Error),
}

impl RunError {
    fn no_link(reasons: &[String]) -> Self {
        Self::NoLink(reasons.join("; "))
    }

    /// Returns whether the agent failed before its threads ran, so that it has neither served anything nor
    /// fenced itself.
    const fn is_startup_error(&self) -> bool {
        match self {
            Self::Instance(_)
            | Self::SocketTaken(_)
            | Self::StateTaken(_)
            | Self::Hosts(_)
            | Self::Keys(_)
            | Self::Generation(_)
            | Self::Maintenance(_)
            | Self::Prepared(_)
            | Self::Interfaces(_)
            | Self::NoLink(_)
            | Self::NotPermitted(_)
            | Self::Port(..)
            | Self::Descriptor(..)
            | Self::Thread(..)
            | Self::Watchdog(_) => true,
            Self::Control(_) | Self::Panicked(_) | Self::DuplicateNode(_) | Self::Rejoin(..) => false,
        }
    }
}

/// The state with which a session starts.
struct SessionStart {
    keyring: Keyring,
    gate: GateLifecycle,
    incarnation: u64,
    start: config::Start,
    persistent_state: config::PersistentNodeState,
    left_open: GroupSet,
    /// The virtual IPs of the groups that stay served across the restart.
    retained_addresses: RetainedAddresses,
    process: Process,
    reports: CarriedReports,
}

fn address_manager(
    settings: &Arc<Settings>,
    netlink: Netlink,
    queues: crate::addresses::Queues,
    stats: &Arc<Stats>,
) -> Result<AddressManager, RunError> {
    let has_source = addresses::own(settings).any(|vip| vip.address.source);
    let changes =
        if has_source { Changes::for_addresses_and_default_routes() } else { Changes::for_addresses() };
    let changes = changes.map_err(descriptor_error("the netlink socket for address changes"))?;
    Ok(AddressManager::new(
        settings,
        netlink,
        changes,
        open_packet_socket(settings),
        queues,
        Arc::clone(stats),
    ))
}

/// Runs the agent until the node has left the cluster, or has paused for a handover.
fn run_session(
    settings: &Arc<Settings>,
    session: SessionStart,
    speaker: &mut bgp::Handle,
    listeners: &mut Listeners,
) -> Result<SessionEnd, RunError> {
    let SessionStart { keyring, gate, incarnation, start, persistent_state, left_open, process, .. } =
        session;
    let stats = Arc::new(Stats::default());
    // Subscribe before the interfaces are read, so that no later change is missed.
    let changes = subscribe_to_interface_changes()?;
    let prepared = Prepared::load(settings)?;
    let mut network = network::set_up(settings, &keyring, incarnation, &prepared, gate)?;
    let netlink = remove_leftovers(settings, &session.retained_addresses, &mut network)?;

    let wake = descriptor_error("an eventfd");
    let queues = queues::create(settings).map_err(&wake)?;
    let takeover = address_manager(settings, netlink, queues.takeover, &stats)?;
    let prefaulting = prepare_memory(settings, &stats);
    // These handles are dropped last, so their threads are joined after the realtime thread has exited.
    let (_lines, serial) = serial::start(settings, &stats, &queues.rt.waker, queues.serial)
        .map_err(thread_error("serial"))?
        .unzip();
    let (_pings, pings) = ping::start(settings, &stats, &queues.rt.waker, queues.ping, queues.pings)
        .map_err(thread_error("ping"))?
        .unzip();
    let (_prober, gateways) =
        gateways::start(settings, &queues.rt.waker).map_err(thread_error("gateway"))?.unzip();
    let _services = executor::start(settings, &process.invocation, &start, queues.services, &stats)
        .map_err(thread_error("services"))?;
    let (_clients, drains) =
        start_clients(settings, &keyring, &start, &mut network, queues.clients, queues.messages, &stats)?;
    let bgp_view = Arc::clone(&queues.bgp.view);
    let routes = speaker.start(settings, queues.bgp, &stats).map_err(thread_error("bgp"))?;
    let probe = listeners.serve(settings, network.probe_filter, &stats).map_err(thread_error("probe"))?;
    let store = Store::new(settings, persistent_state.clone(), queues.store);
    let agent = AgentInfo {
        stats: Arc::clone(&stats),
        interfaces: network.interfaces.iter().map(|interface| interface.view).collect(),
        bgp: bgp_view,
        prepared,
        kept_standby: KeptStandby::load(settings),
        reports: PeerReports::new(settings, session.reports),
        ..AgentInfo::new(Arc::clone(settings), network.view, network.gate_kind, process)
    };
    let config = session_config(&agent, incarnation, start);
    let rt_exited = Waker::new().map_err(&wake)?;
    let control = ControlContext { store: store.handle(), agent, queues: queues.control, rt_exited };
    let setup = InterfaceSetup {
        settings: Arc::clone(settings),
        programs: network.programs,
        link_table: network.interfaces.iter().flat_map(MonitoredInterface::ebpf_arrivals).cloned().collect(),
        gate: network.gate,
        gate_kind: network.gate_kind,
        neighbours: Neighbours::open(),
        queues: queues.monitor,
        stats: Arc::clone(&stats),
    };
    let parts = RtParts {
        watchdog: open_watchdog(settings, startup_timeout(settings, &config.start))?,
        config: Config { persistent: persistent_state, left_open, ..config },
        kernel: network.kernel,
        receiver: network.receiver,
        sockets: network.paths,
        serial,
        pings,
        gateways,
        routes,
        probe_ports: probe.as_ref().map(ProbeThread::channel),
        drains,
        sender: HeartbeatSender::new(settings.names(), &settings.links, &keyring),
        queues: queues.rt,
        gates: network.gates,
        stats: Arc::clone(&stats),
    };
    prepare_to_join(settings, incarnation, prefaulting);
    let monitor = Monitor::new(network.interfaces, changes, setup, control.agent.process.failures);
    threads::run(settings, parts, takeover, monitor, control, store)
}

/// Returns the core's configuration, with what operators have stored on this node.
fn session_config(agent: &AgentInfo, incarnation: u64, start: config::Start) -> Config {
    // After a restart, the handover state has the epochs, and the peers are waiting.
    let logged_epoch = match start {
        config::Start::Fresh => {
            archive::highest_epoch(&agent.settings.runtime.state_dir, clock::wall_ns() / 1_000_000)
        }
        config::Start::Resumed(_) => 0,
    };
    Config {
        logged_epoch,
        kept_standby: agent.kept_standby.groups(&agent.settings),
        preparation: agent.prepared.to_core(&agent.settings),
        ..core_config(&agent.settings, incarnation, start, agent.gate)
    }
}

fn prepare_to_join(settings: &Settings, incarnation: u64, prefaulting: Prefaulting) {
    drop(prefaulting);
    time_scale::init();
    let me = settings.node_name(settings.me);
    info!("node {me} joins cluster {} with incarnation {incarnation}", settings.cluster);
}

fn subscribe_to_interface_changes() -> Result<Changes, RunError> {
    Changes::for_interfaces_and_addresses()
        .map_err(descriptor_error("the netlink socket for interface changes"))
}

/// Removes the virtual IPs and gates of an earlier process that this one does not use. Returns the socket.
fn remove_leftovers(
    settings: &Settings,
    retained: &RetainedAddresses,
    network: &mut Network,
) -> Result<Netlink, RunError> {
    let mut netlink =
        Netlink::open_for_changes().map_err(descriptor_error("the netlink socket for addresses"))?;
    leftovers::remove(settings, retained, &mut netlink);
    // Not earlier: until now, an old gate may have been all that kept a virtual IP from being active on two
    // nodes.
    if network.kernel.is_some() {
        network.gate.remove_stale()
    } else {
        network.gate.remove()
    }
    Ok(netlink)
}

/// Starts the `clients` thread. `messages` delivers its messages that arrive on the heartbeat sockets.
fn start_clients(
    settings: &Arc<Settings>,
    keyring: &Keyring,
    start: &config::Start,
    network: &mut Network,
    queues: connections::Queues,
    messages: Sender<Frame>,
    stats: &Arc<Stats>,
) -> Result<(Option<Helper>, Option<drains::RtEnd>), RunError> {
    let drained = Some(addresses::drained_groups(settings)).filter(|groups| !groups.is_empty());
    let maps = drained.map(|groups| network::open_drains(settings, groups, network.gate_kind));
    let (rt_end, drains) = maps.map(|maps| drains::ends(maps, &queues.rt, &queues.waker)).unzip();
    let clients = connections::start(connections::Parts {
        settings: Arc::clone(settings),
        keyring: keyring.clone(),
        gate: network.gate_kind,
        messages: network.messages.take(),
        drains,
        is_resumed: matches!(start, config::Start::Resumed(_)),
        queues,
        stats: Arc::clone(stats),
    });
    let clients = clients.map_err(thread_error("clients"))?;
    network.receiver.messages = clients.is_some().then_some(messages);
    Ok((clients, rt_end))
}

/// Opens the socket for gratuitous ARP and unsolicited NA. Without it, virtual IPs are still served.
fn open_packet_socket(settings: &Settings) -> Option<PacketSocket> {
    if settings.is_witness() {
        return None;
    }
    PacketSocket::open()
        .inspect_err(|errno| warn!("cannot send gratuitous ARP: {errno} (it needs CAP_NET_RAW)"))
        .ok()
}

/// Returns how long the watchdog waits for the realtime thread. A resumed agent may have virtual IPs, so it gets
/// only as long as its peers wait.
fn startup_timeout(settings: &Settings, start: &config::Start) -> Duration {
    /// The longest timeout that small devices accept, such as the Raspberry Pi's.
    const COLD_START: Duration = Duration::from_secs(15);
    if matches!(start, config::Start::Resumed(_)) { settings.timing.initdead } else { COLD_START }
}

fn open_watchdog(settings: &Settings, startup: Duration) -> Result<Option<Watchdog>, RunError> {
    let Some(path) = &settings.watchdog else { return Ok(None) };
    if settings.watchdog_fences.is_some() && settings.is_witness() {
        // A witness runs no services, so no node waits for its reset.
        return Ok(None);
    }
    if let Some(timeout) = settings.watchdog_fences {
        return Ok(Some(Watchdog::deferred(path, timeout)));
    }
    let watchdog = Watchdog::open(path, settings.timing.longest_deadtime(), startup)?;
    watchdog.diagnostics.iter().for_each(|line| info!("{line}"));
    watchdog.start_warning.iter().for_each(|warning| warn!("{warning}"));
    Ok(Some(watchdog))
}

/// Locks the memory before any helper thread has a stack. The guard covers the rest of the setup.
fn prepare_memory(settings: &Settings, stats: &Stats) -> Prefaulting {
    lock_memory(settings, stats);
    Prefaulting::start()
}

fn lock_memory(settings: &Settings, stats: &Stats) {
    if !settings.runtime.realtime {
        return;
    }
    match sched::lock_memory() {
        Ok(()) => {
            stats.memory_locked.store(1, Ordering::Relaxed);
            pin_code(settings);
        }
        // A witness runs no services, so it can afford to be late.
        Err(_) if settings.is_witness() => {}
        Err(errno) => {
            warn!("memory is not locked: {errno} (LimitMEMLOCK=infinity in the unit, or CAP_IPC_LOCK)");
        }
    }
}

/// Pins the locked code for the life of the process.
fn pin_code(settings: &Settings) {
    static PAGES: OnceLock<PinnedPages> = OnceLock::new();
    match PinnedPages::from_locked_files() {
        Ok(pages) => drop(PAGES.set(pages)),
        Err(_) if settings.is_witness() => {}
        Err(error) => {
            warn!("cannot pin the agent's code in memory, so a failover may wait for the disk: {error}")
        }
    }
}

fn descriptor_error<E: Into<std::io::Error>>(what: &'static str) -> impl Fn(E) -> RunError {
    move |error| RunError::Descriptor(what, error.into())
}

fn thread_error(name: &'static str) -> impl Fn(std::io::Error) -> RunError {
    move |error| RunError::Thread(name, error)
}

/// Builds the core's configuration, which uses ids instead of names.
fn core_config(
    settings: &Settings,
    incarnation: u64,
    start: config::Start,
    gate: config::GateKind,
) -> Config {
    let nodes = NodeId::all().zip(&settings.nodes).map(|(id, node)| config::NodeConfig {
        witness: node.witness,
        vote: !node.joined,
        grace: settings.grace_period(id),
    });
    Config {
        me: settings.me,
        name: agent_common::Name::new(settings.node_name(settings.me)).unwrap_or(agent_common::Name::NONE),
        addresses: own_addresses(settings),
        incarnation,
        wall_ms_at_zero: clock::wall_ms_at_zero(),
        seed: incarnation ^ u64::from(settings.me.raw()),
        timing: settings.timing,
        nodes: nodes.collect(),
        links: settings.links.iter().map(|link| link.keepalive).collect(),
        quorum: config::Quorum { membership: voters::restore(settings), ..settings.quorum },
        groups: settings
            .groups
            .iter()
            .zip(GroupId::all())
            .map(|(group, _)| group_config(group, settings))
            .collect(),
        shared: consistency::items(settings),
        reachtime: settings.reachtime,
        fencing: fencing(settings),
        persistent: config::PersistentNodeState::default(),
        serial_links: settings
            .links
            .iter()
            .filter(|link| link.serial().is_some())
            .map(|link| link.id)
            .collect(),
        left_open: GroupSet::EMPTY,
        logged_epoch: 0,
        kept_standby: GroupSet::EMPTY,
        preparation: config::Preparation::NONE,
        start,
        gate,
    }
}

fn group_config(group: &GroupSettings, settings: &Settings) -> config::GroupConfig {
    let local = group.services.on(settings.me);
    // All nodes must agree on which groups are exclusive.
    let services = if group.is_exclusive() {
        ServicesKind::Exclusive
    } else if local.has_replicated_database() {
        ServicesKind::Replicated
    } else if local.services.is_empty() {
        ServicesKind::None
    } else {
        ServicesKind::Ordinary
    };
    let interfaces: BTreeSet<_> = group.addresses.iter().map(|address| &address.interface).collect();
    config::GroupConfig {
        prefer: group.prefer.clone(),
        auto_failback: group.auto_failback,
        failback_delay: group.failback_delay,
        addresses: u8::try_from(group.addresses.len()).unwrap_or(u8::MAX),
        services,
        has_required_check: local.checks.iter().any(|check| check.mode == CheckMode::Require),
        has_single_path: interfaces.len() + usize::from(group.probe_port.is_some()) <= 1,
        drain: group.drain.filter(|_| group.prefer.contains(&settings.me)),
        client_links: settings.client_links(group),
        may_probe: settings.joins_inquiries(group),
    }
}

fn own_addresses(settings: &Settings) -> Addresses {
    let mut addresses = Addresses::default();
    for (slot, link) in addresses.iter_mut().zip(&settings.links) {
        *slot = link.network().and_then(|network| network.cast.address_of(settings.me));
    }
    addresses
}

fn fencing(settings: &Settings) -> config::Fencing {
    config::Fencing {
        nodes: settings.fenced_nodes(),
        stop_timeout: settings.stop_time(),
        fence_timeout: config::Fencing::default().fence_timeout.max(settings.fence_time()),
        watchdog: settings.reset_time(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::control::tests::golden::postgresql;

    /// Returns a configuration with a service on alpha and a required check on beta.
    fn file(exclusive: bool) -> String {
        format!(
            "{}\n[[group.resource]]\ntype = \"systemd\"\nunit = \"a\"\nexclusive = {exclusive}\nnodes = [\"alpha\"]\n\
             [[group.check]]\ntype = \"process\"\nname = \"b\"\nscope = \"every-node\"\nmode = \"require\"\nnodes = [\"beta\"]\n",
            include_str!("../../../../configs/two-node.toml")
        )
    }

    #[test]
    fn the_core_waits_only_for_services_and_checks_of_its_node() {
        use ServicesKind::{Exclusive, None, Ordinary, Replicated};
        for (node, exclusive, services, must_pass) in [
            ("alpha", false, Ordinary, false),
            ("beta", false, None, true),
            ("alpha", true, Exclusive, false),
            ("beta", true, Exclusive, true),
        ] {
            let (settings, _) = agent_config::parse("f", &file(exclusive), node).unwrap();
            let group = group_config(&settings.groups[0], &settings);
            assert_eq!(
                (group.services, group.has_required_check),
                (services, must_pass),
                "{node}, {exclusive}"
            );

            let mut with_database = settings.groups[0].clone();
            with_database.services.services.push(postgresql());
            let group = group_config(&with_database, &settings);
            assert_eq!(group.services, if exclusive { Exclusive } else { Replicated }, "{node}");
        }
    }
}
