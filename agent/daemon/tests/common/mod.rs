//! Test fixture that runs two realtime loops in one process, without XDP or the other threads. The test holds
//! the other ends of their queues.

#![allow(clippy::unwrap_used, dead_code, unused_imports, reason = "tests; not every test uses everything")]

#[path = "../../../core/tests/common/allocations.rs"]
mod allocations;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::maps::{Counter, KeyState};
use agent_common::wire::cluster_id;
use agent_common::{GroupSet, KeyId, LinkId, NodeId, NodeSet};
use agent_config::keys::Keyring;
use agent_config::services::GroupServices;
use agent_config::settings::{
    Access, AddressSettings, Autojoin, Cast, Generation, GroupSettings, LinkSettings, LogSettings, Medium,
    NetworkLink, NodeSettings, ReceiveMode, RuntimeSettings, Scheduling, SerialLink, Settings, XdpSetting,
};
use agent_core::config::{self, Membership, Policy, Quorum, ServicesKind, TieBreak, Timing};
use agent_core::{Change, Config, PeerState, Snapshot};
use agent_daemon::addresses::jobs::{AddressReport, Job};
use agent_daemon::addresses::open_gates::OpenGates;
use agent_daemon::channels::clients;
use agent_daemon::channels::commands::Command;
use agent_daemon::channels::executor::{self, ServicesEnd};
use agent_daemon::channels::queue::{Receiver, Sender, queue};
use agent_daemon::channels::stats::Stats;
use agent_daemon::channels::store::{self, StoreEnd};
use agent_daemon::channels::thread_events::{Occurrence, ThreadEvent};
use agent_daemon::heartbeat::helper::Helper;
use agent_daemon::heartbeat::links::{self, MonitorEnd};
use agent_daemon::heartbeat::net::receiver::FrameReceiver;
use agent_daemon::heartbeat::net::sockets::{InterfaceSockets, LinkSockets};
use agent_daemon::heartbeat::rt::sender::HeartbeatSender;
use agent_daemon::heartbeat::rt::{Rt, RtParts, RtQueues};
use agent_daemon::heartbeat::serial;
use agent_kernel::clock;
use agent_kernel::net::endpoint::LinkEndpoint;
use agent_kernel::net::interface;
use agent_kernel::waker::Waker;
use agent_kernel::xdp::load::cluster_config;

pub(crate) use allocations::allocations;

pub(crate) fn node(id: u8) -> NodeId {
    NodeId::new(id).unwrap()
}

fn address(id: u8) -> IpAddr {
    format!("127.0.46.{}", id + 1).parse().unwrap()
}

/// The loops read the real clock, so this has to outlast a stall of the machine.
pub(crate) const DEADTIME: Duration = Duration::from_secs(3);
/// Time between two iterations of the loops, well below the keepalive.
const PAUSE: Duration = Duration::from_micros(100);

const QUORUM: Quorum = Quorum {
    policy: Policy::TwoNode(TieBreak::Always),
    until_third: None,
    membership: Membership::initial(NodeSet::EMPTY),
};

fn runtime() -> RuntimeSettings {
    RuntimeSettings {
        realtime: false,
        scheduling: Scheduling::Auto,
        priority: 60,
        cpus: Vec::new(),
        state_dir: "unused".into(),
        bpffs: "unused".into(),
        xdp: XdpSetting::Off,
        gate_exclude: Vec::new(),
        probes: true,
        generation: Generation::Time,
        announce_refresh: Duration::from_secs(30),
        log_refused: false,
    }
}

fn settings(me: u8, port: u16) -> Settings {
    let names = ["alpha", "beta"];
    Settings {
        found_interfaces: std::collections::BTreeMap::new(),
        cluster: "no-allocation".to_owned(),
        cluster_id: cluster_id("no-allocation"),
        me: node(me),
        nodes: names
            .map(|name| NodeSettings { name: name.to_owned(), witness: false, joined: false })
            .to_vec(),
        timing: Timing {
            max_deadtime: None,
            keepalive: Duration::from_millis(2),
            deadtime: DEADTIME,
            warntime: DEADTIME * 3 / 4,
            initdead: Duration::from_secs(10),
        },
        quorum: QUORUM,
        links: vec![LinkSettings {
            id: LinkId::new(0).unwrap(),
            keepalive: Duration::from_millis(2),
            medium: Medium::Network(NetworkLink {
                xdp: None,
                interface: "lo".to_owned(),
                port,
                cast: Cast::Unicast { addresses: vec![Some(address(0)), Some(address(1))] },
            }),
        }],
        groups: vec![GroupSettings {
            name: "web".to_owned(),
            prefer: vec![node(0), node(1)],
            auto_failback: false,
            failback_delay: Duration::ZERO,
            addresses: vec![AddressSettings {
                address: "192.0.2.1".parse().unwrap(),
                prefix: 32,
                interface: "lo".to_owned(),
                source: false,
                routed: false,
            }],
            services: GroupServices::default(),
            undecided: Vec::new(),
            removed: None,
            end_connections: true,
            drain: None,
            alert_missing_clients: false,
            comparison: agent_config::comparison::Comparison::default(),
            probe_port: None,
            client_interfaces: Vec::new(),
            gateway_probe: None,
        }],
        pings: Vec::new(),
        tie_break_ping: None,
        reachtime: Duration::from_secs(5),
        autojoin: Autojoin::None,
        key_file: "unused".into(),
        control_socket: "unused".into(),
        access: Access::default(),
        log: LogSettings::default(),
        metrics_listen: None,
        watchdog: None,
        watchdog_fences: None,
        runtime: runtime(),
        hooks: Vec::new(),
        programs: Vec::new(),
        notifications: Vec::new(),
        fences: Vec::new(),
        etcd: None,
        bgp: None,
    }
}

fn core_config(settings: &Settings, incarnation: u64, services: ServicesKind) -> Config {
    Config {
        me: settings.me,
        name: agent_common::Name::NONE,
        addresses: Default::default(),
        incarnation,
        wall_ms_at_zero: clock::wall_ns() / 1_000_000,
        seed: 1,
        timing: settings.timing,
        nodes: vec![config::NodeConfig::default(); settings.nodes.len()],
        links: settings.links.iter().map(|link| link.keepalive).collect(),
        quorum: settings.quorum,
        groups: settings
            .groups
            .iter()
            .map(|group| config::GroupConfig {
                prefer: group.prefer.clone(),
                auto_failback: group.auto_failback,
                failback_delay: group.failback_delay,
                addresses: u8::try_from(group.addresses.len()).unwrap(),
                services,
                has_required_check: false,
                has_single_path: true,
                drain: None,
                client_links: agent_common::LinkSet(1),
                may_probe: false,
            })
            .collect(),
        shared: Vec::new(),
        fencing: config::Fencing::default(),
        reachtime: Duration::from_secs(5),
        persistent: config::PersistentNodeState::default(),
        left_open: GroupSet::EMPTY,
        logged_epoch: 0,
        kept_standby: GroupSet::EMPTY,
        preparation: agent_core::config::Preparation::NONE,
        serial_links: agent_common::LinkSet::EMPTY,
        start: agent_core::config::Start::Fresh,
        gate: agent_core::config::GateKind::Userspace,
    }
}

/// A realtime loop, and the queue ends that other threads would own.
pub(crate) struct Agent {
    pub(crate) rt: Rt,
    /// Dropped after the loop, which it waits for.
    _line: Option<Helper>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) jobs: Receiver<Job>,
    pub(crate) outcomes: Sender<AddressReport>,
    pub(crate) notes: Receiver<ThreadEvent>,
    pub(crate) commands: Sender<Command>,
    pub(crate) monitor: MonitorEnd,
    pub(crate) services: ServicesEnd,
    _others: (triple_buffer::Output<Snapshot>, StoreEnd),
}

/// Builds node `me` of two that communicate over loopback sockets on `port`.
pub(crate) fn agent(me: u8, incarnation: u64, port: u16) -> Agent {
    build(&settings(me, port), incarnation, ServicesKind::None)
}

/// Builds both nodes, and runs them until one acquires the group's address. Returns the holder and the standby.
/// Either node can win: after a stall of a few keepalives, both campaign.
pub(crate) fn holder_and_standby(port: u16) -> (Agent, Agent) {
    let (mut alpha, mut beta) = (agent(0, 5, port), agent(1, 5, port));
    run_until(&mut [&mut alpha, &mut beta], |agents| {
        agents.iter().all(|agent| agent.received() >= 20)
            && agents.iter().any(|agent| agent.jobs.peek().is_some())
    });
    if alpha.jobs.peek().is_some() { (alpha, beta) } else { (beta, alpha) }
}

/// Like [`agent`], with a group that has services.
pub(crate) fn agent_with_services(me: u8, incarnation: u64, port: u16) -> Agent {
    build(&settings(me, port), incarnation, ServicesKind::Exclusive)
}

/// Like [`agent`], with an additional serial line between `devices`.
pub(crate) fn agent_with_line(me: u8, incarnation: u64, port: u16, devices: [PathBuf; 2]) -> Agent {
    let mut settings = settings(me, port);
    let devices = devices.map(|device| vec![device]).to_vec();
    settings.links.push(LinkSettings {
        id: LinkId::new(1).unwrap(),
        keepalive: Duration::from_millis(10),
        medium: Medium::Serial(SerialLink { devices, baud: 460_800, rtscts: false, hopfudge: 1 }),
    });
    build(&settings, incarnation, ServicesKind::None)
}

/// Returns the keys that all test agents share.
pub(crate) fn keyring() -> Keyring {
    let mut states = vec![KeyState::default(); 256];
    states[1] = KeyState::from_secret(&[7; 32]);
    Keyring { sign_with: KeyId::new(1).unwrap(), states }
}

fn build(settings: &Settings, incarnation: u64, services_kind: ServicesKind) -> Agent {
    let lo = interface::look_up("lo").unwrap();
    let arrival = LinkEndpoint::for_link(
        settings.links[0].id,
        settings.links[0].network().unwrap(),
        settings,
        lo.as_ref(),
    )
    .unwrap();
    let (sockets, errors) = InterfaceSockets::open(settings, &[arrival], ReceiveMode::Socket);
    assert!(errors.is_empty(), "{errors:?}");
    let mut paths = LinkSockets::default();
    paths.replace(0, Some(Box::new(sockets)));
    let (waker, other) = (Waker::new().unwrap(), Waker::new().unwrap());
    let (links, monitor) = links::ends(&waker).unwrap();
    let keyring = keyring();
    let stats = Arc::new(Stats::default());

    let (jobs_in, jobs) = queue(16, &other);
    let (outcomes_in, outcomes) = queue(16, &waker);
    let (commands_in, commands) = queue(16, &waker);
    let (messages_in, notes) = queue(256, &other);
    let (snapshots, shown) = triple_buffer::TripleBuffer::new(&Snapshot::default()).split();
    let (line_messages, _) = queue(256, &other);
    let (line, serial) = serial::start(settings, &stats, &waker, line_messages).unwrap().unzip();
    let gates = Arc::new(OpenGates::new(other.clone()));
    let (orders, services) = executor::ends(&waker, &other, Some(settings.me));
    let (store, unwritten) = store::ends(settings.groups.len(), &waker).unwrap();
    let queues = RtQueues {
        store,
        waker,
        jobs: jobs_in,
        outcomes,
        commands,
        events: messages_in,
        measurements: queue(16, &Waker::new().unwrap()).0,
        snapshots,
        links,
        gates,
        handed_over: Arc::default(),
        services: orders,
        leases: clients::ends(&Waker::new().unwrap()).0,
    };
    let parts = RtParts {
        routes: None,
        config: core_config(settings, incarnation, services_kind),
        kernel: None,
        probe_ports: None,
        drains: None,
        receiver: FrameReceiver::new(cluster_config(settings, incarnation), &keyring),
        sockets: paths,
        serial,
        pings: None,
        gateways: None,
        sender: HeartbeatSender::new(settings.names(), &settings.links, &keyring),
        queues,
        gates: None,
        watchdog: None,
        stats: Arc::clone(&stats),
    };
    Agent {
        rt: Rt::new(parts),
        _line: line,
        stats,
        jobs,
        outcomes: outcomes_in,
        notes,
        commands: commands_in,
        monitor,
        services,
        _others: (shown, unwritten),
    }
}

impl Agent {
    /// Returns the number of accepted heartbeats.
    pub(crate) fn received(&self) -> u64 {
        self.stats.socket[Counter::Accepted.index()].load(Ordering::Relaxed)
    }

    pub(crate) fn sent(&self) -> u64 {
        self.stats.sent[0].load(Ordering::Relaxed)
    }
}

/// Iterates the agents' loops until `done` returns true.
#[expect(clippy::disallowed_methods, reason = "one thread runs several loops, so none can block")]
pub(crate) fn run_until(agents: &mut [&mut Agent], mut done: impl FnMut(&mut [&mut Agent]) -> bool) {
    let limit = clock::now().after(Duration::from_secs(30));
    while !done(agents) {
        assert!(clock::now() < limit, "nothing comes of it");
        for agent in &mut *agents {
            agent.rt.run_once();
        }
        std::thread::sleep(PAUSE);
    }
}

/// Returns the states that the peer went through since the last call.
pub(crate) fn peer_states(agent: &mut Agent) -> Vec<PeerState> {
    let mut states = Vec::new();
    while let Some(message) = agent.notes.take() {
        if let Occurrence::Core(Change::Peer { to, .. }) = message.what {
            states.push(to);
        }
    }
    states
}
