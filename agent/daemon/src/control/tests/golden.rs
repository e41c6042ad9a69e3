//! Compares the agent's output with the golden files in this directory: `status --json`, `/metrics`, and
//! events as JSON and as text.
//!
//! `UPDATE_PAGES=1 cargo test` rewrites the files. Review the diff before committing it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_api::event::{Event, EventKind};
use agent_api::executor::protocol::{
    CheckReport, Commits, DeviceReport, Failure, FenceReport, GroupReport, ProgramReport, Replication,
    ServiceReport,
};
use agent_api::executor::service::Phase;
use agent_api::heartbeat_gaps::HeartbeatGap;
use agent_api::sentence::{Command, Sentence};
use agent_api::states::Word::Known;
use agent_api::states::{
    AddressChange, CheckState, ConnectionState, GapCause, InstanceState, InterfaceChange, NodeChange,
    PingState, ProgramState,
};
use agent_api::transitions::GroupTransition;
use agent_common::{
    Cause, GroupId, GroupSet, LinkId, LinkSet, NodeId, NodeSet, Progress, Release, VoterChange, VoterConfig,
};
use agent_config::receive_mode::ModeReason;
use agent_config::services::{
    GroupServices, OnNodes, Postgresql, ServiceKind, ServiceSettings, ServiceTimes,
};
use agent_config::settings::{ReceiveMode, Settings};
use agent_core::config::{Membership, PairMode};
use agent_core::drain::DrainOutcome;
use agent_core::reports::{CauseDetails, Why};
use agent_core::snapshot::VotersView;
use agent_core::{
    AddressRef, Change, CommandReply, Differences, GateActor, GroupState, GroupView, Instant, LeaseReason,
    LinkState, MembershipBlocker, NodeView, PeerState, Reason, ServicesState, Snapshot, SplitBrain,
};
use agent_kernel::watchdog::Unguarded;
use jiff::Timestamp;
use nix::errno::Errno;

use crate::channels::drain_view::DrainProgress;
use crate::channels::executor::{ExecutorView, advice};
use crate::channels::pings::{PingGroupView, PingTargetView, PingView};
use crate::channels::stats::Stats;
use crate::channels::thread_events::{
    AddressGuard, ConnectionEvent, DuplicateReport, InterfaceView, LineChange, LineError, Occurrence,
    ThreadEvent,
};
use crate::control::events::formatter::EventFormatter;
use crate::control::status::inputs::StatusInputs;
use crate::control::status::metrics;
use crate::control::tests::agent_info;
use crate::control::tests::compare::compare;
use crate::control::tests::problems::assert_commands_are_structured;
use crate::control::transitions::NodeContext;
use crate::handover::process::StartMode;

const NOW: Instant = Instant(900_000_000_000);

fn ago(us: u64) -> Instant {
    Instant(NOW.0 - us * 1_000)
}

fn node(id: u8) -> NodeId {
    NodeId::new(id).unwrap()
}

/// Returns settings with three listed nodes, one that joined dynamically, and every optional feature.
pub(crate) fn settings() -> Settings {
    let text = include_str!("../../../../../configs/full.toml")
        .replace("autojoin = \"none\"", "autojoin = \"any\"")
        .replace("# [watchdog]", "[watchdog]")
        .replace("# device = \"/dev/watchdog\"", "device = \"/dev/watchdog\"");
    let mut settings = agent_config::reader::parse("full.toml", &text, "alpha").unwrap().0;
    settings.nodes[3].name = "delta".to_owned();
    settings.groups[0].services = with_nginx();
    settings
}

pub(crate) fn with_nginx() -> GroupServices {
    let kind = ServiceKind::Systemd { unit: "nginx.service".to_owned() };
    let nginx = ServiceSettings {
        name: "nginx".to_owned(),
        kind,
        times: ServiceTimes::default(),
        exclusive: false,
        nodes: OnNodes::All,
    };
    GroupServices { services: vec![nginx], ..GroupServices::default() }
}

/// Returns a PostgreSQL service on alpha and beta.
pub(crate) fn postgresql() -> ServiceSettings {
    let addresses = [("alpha", "10.0.0.1"), ("beta", "10.0.0.2")];
    let kind = ServiceKind::Postgresql(Postgresql {
        stall_timeout: None,
        recovery_timeout: None,
        max_lag: None,
        directory: "/var/lib/postgresql/15/main".into(),
        synchronous: true,
        role: "xbeat".to_owned(),
        addresses: addresses.map(|(node, address)| (node.to_owned(), address.to_owned())).into(),
        unit: None,
        user: None,
        port: None,
        channel_binding: None,
    });
    ServiceSettings {
        name: "postgresql".to_owned(),
        kind,
        times: ServiceTimes::default(),
        exclusive: false,
        nodes: OnNodes::All,
    }
}

/// Returns the executor's report for a group `db` that has only the PostgreSQL service.
pub(crate) fn database_report(replication: Replication) -> GroupReport {
    let service = ServiceReport {
        name: "postgresql".to_owned(),
        phase: Phase::Running,
        interference: None,
        shared_storage: None,
        failure: None,
        synced_at: None,
        replication: Some(replication),
        processes: Vec::new(),
        stalled_listener: None,
    };
    GroupReport {
        group: "db".to_owned(),
        state: ServicesState::Running,
        services: vec![service],
        ..GroupReport::default()
    }
}

fn snapshot() -> Snapshot {
    let mut beta = NodeView {
        state: PeerState::Late,
        incarnation: 5,
        valid_at: Some(ago(27_001)),
        deadtime: Duration::from_millis(50),
        accepted: 1000,
        score: 1,
        differences: Differences { groups: GroupSet(1), common: 1, ..Differences::default() },
        is_delayed: true,
        ..NodeView::default()
    };
    beta.links[0].state = LinkState::Late;
    beta.links[0].loss_ppm = 25_000;
    beta.links[0].rtt = Some(Duration::from_nanos(187_654));
    beta.links[1].state = LinkState::Up;
    let gamma = NodeView { state: PeerState::Dead, valid_at: Some(ago(80_000_000)), ..NodeView::default() };
    let own = NodeView {
        state: PeerState::Up,
        deadtime: Duration::from_millis(60),
        score: 1,
        ..NodeView::default()
    };
    let web = GroupView {
        state: GroupState::Starting,
        is_draining: false,
        holder: NodeId::new(1),
        epoch: 1 << 8,
        lease: Some(Duration::from_micros(41_500)),
        votes: NodeSet(0b101),
        reason: Some(Reason::Waiting),
        last_resort: NodeSet(0b10),
        health: Default::default(),
        is_pinned: true,
        progress: Progress::Starting,
        progress_since: ago(12_000_000),
        split_brain: Some(SplitBrain { lasted: Duration::from_secs(45), ended_at: ago(700_000_000) }),
        failing: NodeSet(0b1),
        switchover_failed: false,
        is_down: false,
        deferred: 1,
        not_addable: 0b1,
        might_run: NodeSet(0b100),
        used_externally: NodeSet::EMPTY,
        watchdog_wait: None,
        reserved_for: Some(node(1)),
        reserved_elsewhere: None,
        has_hidden_candidate: false,
        has_newest_data: false,
        committed_version: 0,
        is_switchover_pending: false,
    };
    let voter_config = VoterConfig { voters: NodeSet(0b011), change: VoterChange::Wanted(node(2)) };
    let delay = Some(MembershipBlocker::Nodes { unreachable: NodeSet(0b100), disagreeing: NodeSet(0b10) });
    Snapshot {
        incarnation: 3,
        quorum: true,
        maintenance: true,
        voters: VotersView {
            membership: Membership { version: 4, voter_config, pair: PairMode::No },
            blocker: delay,
        },
        nodes: vec![own, beta, gamma],
        groups: vec![web],
        ..Snapshot::default()
    }
}

fn stats() -> Stats {
    let stats = Stats::default();
    stats.lateness.record(Duration::from_micros(150));
    stats.lateness.record(Duration::from_secs(9));
    stats.overshoot.record(Duration::from_micros(15));
    stats.sent[0].store(12, Ordering::Relaxed);
    stats.scheduling.store(2, Ordering::Relaxed);
    stats.socket[agent_common::Reject::Digest.index()].store(3, Ordering::Relaxed);
    stats.lines[1].open.store(1, Ordering::Relaxed);
    stats.lines[1].received_bytes.store(700, Ordering::Relaxed);
    stats.began_ns.store(ago(500_000).0, Ordering::Relaxed);
    stats.connections.set(GroupId::FIRST, Some(812));
    stats.connections_ended.get(GroupId::FIRST).store(40, Ordering::Relaxed);
    stats
}

fn pings() -> PingView {
    let rtt = Some(Duration::from_nanos(312_345));
    let target = PingTargetView { state: PingState::Up, rtt, sent: 9, ..PingTargetView::default() };
    let targets = vec![target, PingTargetView::default()];
    let group = PingGroupView { state: PingState::Up, last_reply: Some(ago(3_500)), targets };
    PingView { groups: vec![group], ignored: 0 }
}

/// Returns a view in which `web` has failed too often, and the executor has just become unavailable.
fn services() -> ExecutorView {
    let failure = |reason: &str, at| Some(Failure { reason: reason.to_owned(), at });
    let nginx = ServiceReport {
        name: "nginx".to_owned(),
        phase: Phase::Stopped,
        interference: None,
        shared_storage: None,
        failure: failure("its processes ended", ago(12_000_000)),
        synced_at: None,
        replication: None,
        processes: Vec::new(),
        stalled_listener: None,
    };
    let check =
        |name: &str, passes, failure| CheckReport { name: name.to_owned(), passes, failure, warning: None };
    let web = GroupReport {
        group: "web".to_owned(),
        number: 3,
        state: ServicesState::Failed,
        restarts_left: 0,
        services: vec![nginx],
        checks: vec![
            check("tcp [::1]:80", Some(false), failure("connection refused", ago(400_000))),
            check("process nginx", None, None),
        ],
        is_last_resort: true,
        failed_checks: None,
        has_only_failed_before: false,
        unsettled_checks: agent_core::UnsettledChecks::NONE,
        healthy_until: None,
        unresponsive_since: None,
        blocker_text: None,
        external_use: None,
        warning_texts: Vec::new(),
        sync_set_version: 0,
        in_sync_replicas: BTreeSet::new(),
        synchronous_standbys: BTreeSet::new(),
        must_prepare: false,
        ..GroupReport::default()
    };
    let program = ProgramReport {
        run: "/usr/bin/watch".to_owned(),
        runs: true,
        restarts: 2,
        failure: failure("exit code 1", ago(1)),
    };
    let device = DeviceReport {
        agent: "fence_ipmilan".to_owned(),
        level: 1,
        works: Some(false),
        failure: failure("Unable to connect", ago(7_000_000)),
    };
    let fence = FenceReport { devices: vec![device], ..FenceReport::new("beta".to_owned()) };
    ExecutorView {
        compared: BTreeMap::new(),
        unreachable_reason: Some(
            Sentence::from("the executor does not run: ") + Command::new("systemctl start xbeat-executor"),
        ),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        groups: [("web".to_owned(), web)].into(),
        programs: vec![program],
        background: [("/etc/xbeat/notify".to_owned(), 2), ("/etc/xbeat/mail".to_owned(), 0)].into(),
        fences: [("beta".to_owned(), fence)].into(),
        etcd: None,
        failures: [(("web".to_owned(), "nginx".to_owned()), 4)].into(),
    }
}

#[test]
fn status_and_metrics_match_their_golden_files() {
    let mut agent = agent_info(settings(), Path::new("/etc/xbeat"));
    agent.stats = stats().into();
    agent.process.restarts = 2;
    agent.process.start_mode = StartMode::Resumed { paused_at: ago(512_000) };
    let up = InterfaceView {
        index: 2,
        has_carrier: true,
        is_admin_down: false,
        has_ingress_qdisc: false,
        mode: Some(ReceiveMode::Generic),
        mode_reason: ModeReason::Inherited,
        guard: AddressGuard::Kernel,
        usable: LinkSet(1),
    };
    let down = InterfaceView { index: 3, mode: Some(ReceiveMode::Native), ..InterfaceView::default() };
    agent.interfaces = vec![up, down, InterfaceView::default()];
    agent.releases.record(node(1), Release::FIRST, ago(1));
    let context = NodeContext {
        settings: &agent.settings,
        interfaces: &[],
        snapshot: &Snapshot::default(),
        services: &services(),
    };
    let (group, state) = (GroupId::FIRST, GroupState::Stopped);
    let held = |holder, epoch| Change::Group { group, from: state, to: state, holder: Some(holder), epoch };
    let (from, to, deadtime) = (PeerState::Late, PeerState::Dead, Duration::from_millis(300));
    let died = Change::Peer { peer: node(2), from, to, silent: deadtime, deadtime };
    for what in [held(node(2), 1), died, held(node(1), 2)] {
        let event = Occurrence::Core(what).at(NOW);
        agent.transitions.observe(&event, &mut agent.reports.exchange, context);
    }
    assert_eq!(
        agent.transitions.update(&mut agent.reports.exchange, context, [NOW, Instant::NEVER]).len(),
        1
    );
    agent.reports.expect(node(1), NOW);
    let inputs = StatusInputs {
        agent: &agent,
        snapshot: &snapshot(),
        pings: &pings(),
        services: &services(),
        now: NOW,
    };
    let mut status = inputs.status();
    assert_commands_are_structured(&status);
    status.process.pid = 77;
    status.process.cannot_save = None;
    status.groups[0].last_transition = Some(failover());
    status.groups[0].last_transition_time = Some(Duration::from_secs(125));
    let output = serde_json::to_string_pretty(&status).unwrap() + "\n";
    compare("control/tests/status.json", &output.replace(env!("CARGO_PKG_VERSION"), "0.0.0"));
    let output = metrics::render(&inputs).replace(env!("CARGO_PKG_VERSION"), "0.0.0");
    compare("control/tests/metrics.txt", &output);
    assert_well_formed(&output);

    let nothing_known = StatusInputs { snapshot: &Snapshot::default(), ..inputs };
    let status = nothing_known.status();
    assert_eq!(
        (status.nodes.len(), &*status.nodes[1].state, status.nodes[1].last_seen),
        (4, "unknown", None)
    );
}

fn failover() -> GroupTransition {
    let mut transition = GroupTransition {
        group: "web".to_owned(),
        from: "gamma".to_owned(),
        to: Some("beta".to_owned()),
        epoch: 1,
        outage: Some(Duration::from_millis(860)),
        ..GroupTransition::default()
    };
    transition
        .explain(&Why::Details(CauseDetails { number: 840, ..CauseDetails::new(Cause::Stalled) }), false);
    transition
}

fn late_gap() -> HeartbeatGap {
    let [node, receiver] = ["beta", "alpha"].map(str::to_owned);
    HeartbeatGap {
        node,
        receiver,
        lasted_us: 41_200,
        cause: Known(GapCause::Sender),
        ..HeartbeatGap::default()
    }
}

/// Checks what scrapers require: no series appears twice, and every metric has a type.
fn assert_well_formed(output: &str) {
    let mut kinds: BTreeMap<&str, &str> = BTreeMap::new();
    let mut seen = std::collections::BTreeSet::new();
    for line in output.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').unwrap();
            assert_eq!(kinds.insert(name, kind), None, "{line} is there twice");
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok() && seen.insert(series), "{line}");
            let name = series.split('{').next().unwrap();
            let ends: &[&str] = &["", "_total", "_sum", "_count", "_bucket"];
            let known =
                ends.iter().any(|end| name.strip_suffix(end).is_some_and(|name| kinds.contains_key(name)));
            assert!(known, "{line} has no type");
        }
    }
    assert!(output.ends_with("# EOF\n"));
}

/// Returns a sample of every change that the core reports.
fn changes() -> Vec<Change> {
    let [beta, gamma] = [1, 2].map(node);
    let web = GroupId::new(0).unwrap();
    let link = LinkId::new(0).unwrap();
    let address = AddressRef { group: web, index: 0 };
    let gap = Duration::from_micros(51_234);
    let deadtime = Duration::from_millis(50);
    let peer = |peer, from, to| Change::Peer { peer, from, to, silent: gap, deadtime };
    let cut = |peer| Change::Link { peer, link, from: LinkState::Late, to: LinkState::Dead };
    let voter_config = VoterConfig { voters: NodeSet(0b011), change: VoterChange::Wanted(gamma) };
    let mut changes = vec![
        peer(beta, PeerState::Unknown, PeerState::Up),
        cut(beta),
        peer(beta, PeerState::Late, PeerState::Dead),
        Change::Restarted { peer: beta, incarnation: 6 },
        peer(beta, PeerState::Dead, PeerState::Leaving),
        // A peer that is leaving cleanly causes no warnings.
        cut(beta),
        peer(beta, PeerState::Leaving, PeerState::Dead),
        // A node without a name causes no events.
        peer(node(4), PeerState::Late, PeerState::Dead),
        cut(node(4)),
        Change::Failed { address, failure: agent_core::Failure::Refused(libc::EPERM), attempts: 2 },
        Change::Failed { address, failure: agent_core::Failure::NoGate, attempts: 1 },
        Change::Vanished { address },
        Change::SplitBrain { group: web, other: beta, lasted: Duration::from_secs(45) },
        Change::Vote { group: web, epoch: 9, candidate: Some(beta) },
        Change::Vote { group: web, epoch: 0, candidate: None },
        Change::Gate { group: web, open: true, by: GateActor::Agent },
        Change::Gate { group: web, open: false, by: GateActor::Kernel },
        Change::Voters { membership: Membership { version: 4, voter_config, pair: PairMode::No } },
        Change::Configuration {
            peer: beta,
            differences: Differences { groups: GroupSet(1), common: 1, ..Differences::default() },
        },
        Change::Configuration { peer: beta, differences: Differences::default() },
        Change::Quorum { has_quorum: true },
        Change::Quorum { has_quorum: false },
        Change::Late { by: gap },
    ];
    changes.extend(
        [
            (GroupState::Stopped, GroupState::Starting, Some(beta), 7),
            (GroupState::Serving, GroupState::Serving, None, 0),
            (GroupState::Starting, GroupState::Failed, None, 0),
        ]
        .map(|(from, to, holder, epoch)| Change::Group { group: web, from, to, holder, epoch }),
    );
    changes.extend(
        [
            (true, LeaseReason::Majority),
            (false, LeaseReason::Expired),
            (false, LeaseReason::PingLost),
            (false, LeaseReason::Standby),
        ]
        .map(|(held, reason)| Change::Lease { group: web, held, reason }),
    );
    changes
}

/// Returns a sample of every message that the other threads send.
fn thread_events() -> Vec<ThreadEvent> {
    let at = NOW;
    let web = GroupId::new(0).unwrap();
    let link = LinkId::new(0);
    let address = AddressRef { group: web, index: 0 };
    let changes = changes().into_iter();
    let mut messages: Vec<ThreadEvent> = changes.map(|what| Occurrence::Core(what).at(at)).collect();
    let view = InterfaceView {
        index: 2,
        has_carrier: true,
        is_admin_down: false,
        has_ingress_qdisc: false,
        mode: Some(ReceiveMode::Tcx),
        mode_reason: ModeReason::Default,
        guard: AddressGuard::Kernel,
        usable: LinkSet(1),
    };
    let gone = InterfaceView { guard: AddressGuard::Kernel, ..InterfaceView::default() };
    let unguarded = InterfaceView { guard: AddressGuard::Missing, ..view };
    let duplicate = DuplicateReport {
        address: Some([10, 0, 0, 9].into()),
        link,
        incarnation: 7,
        is_ahead: true,
        frames: 1,
    };
    let serial = DuplicateReport { address: None, link: LinkId::new(3), ..duplicate };
    messages.extend([
        Occurrence::Answer { ticket: 1, answer: CommandReply::Done }.at(at),
        Occurrence::Address { address, done: AddressChange::Added }.at(at),
        Occurrence::Address { address, done: AddressChange::Deleted }.at(at),
        Occurrence::Address { address, done: AddressChange::Announced }.at(at),
        Occurrence::SelfFenced { group: web }.at(at),
        Occurrence::Interface { position: 0, change: InterfaceChange::Up, view }.at(at),
        Occurrence::Interface { position: 0, change: InterfaceChange::Gone, view: gone }.at(at),
        Occurrence::Interface { position: 1, change: InterfaceChange::Renewed, view: unguarded }.at(at),
        Occurrence::Line { line: 1, change: LineChange::Open }.at(at),
        Occurrence::Line { line: 1, change: LineChange::Lost(LineError::Busy) }.at(at),
        Occurrence::Line { line: 7, change: LineChange::Open }.at(at),
        Occurrence::Ping { group: 0, from: PingState::Unknown, to: PingState::Up }.at(at),
        Occurrence::Ping { group: 0, from: PingState::Up, to: PingState::Dead }.at(at),
        Occurrence::DuplicateNode { duplicate }.at(at),
        Occurrence::DuplicateNode { duplicate: serial }.at(at),
        Occurrence::WatchdogFailed { why: Unguarded::Refused(Errno::EIO) }.at(at),
    ]);
    let ended = |count| ConnectionEvent::Ended { group: web, previous_holder: node(1), count };
    let updates = [ended(812), ended(1), ConnectionEvent::Full, ConnectionEvent::Forbidden { group: web }];
    messages.extend(updates.map(|updates| Occurrence::Connections { event: updates }.at(at)));
    messages.extend([3, 0].map(|count| {
        Occurrence::Connections { event: ConnectionEvent::Missing { group: web, count } }.at(at)
    }));
    messages.extend([None, Some(DrainOutcome::Deadline), Some(DrainOutcome::Blocked)].map(|outcome| {
        let progress = DrainProgress { node: node(1), connections: 3, until: at, outcome };
        Occurrence::Connections { event: ConnectionEvent::Drain { group: web, progress } }.at(at)
    }));
    messages.extend(executor_events().map(|event| Occurrence::Services { event: Box::new(event) }.at(at)));
    messages
}

/// Returns a sample of every event that the services thread sends.
fn executor_events() -> [EventKind; 16] {
    let executor =
        |to, reason: Option<&str>| EventKind::Executor { to: Known(to), reason: reason.map(str::to_owned) };
    let commits =
        |to| EventKind::Commits { group: "db".to_owned(), service: "postgresql".to_owned(), to: Known(to) };
    [
        executor(ConnectionState::Reached, None),
        executor(ConnectionState::Lost, Some("the executor does not run")),
        services_event(ServicesState::Starting, ServicesState::Running),
        services_event(ServicesState::Stopping, ServicesState::Stuck),
        services_event(ServicesState::Starting, ServicesState::Failed),
        nginx_event(Phase::Stopped, Phase::Starting, None),
        nginx_event(Phase::Running, Phase::Stopping, Some("its processes ended")),
        nginx_event(Phase::Stopping, Phase::Stopping, Some("stop took too long")),
        check_event(CheckState::Passed, None),
        check_event(CheckState::Failed, Some("connection refused")),
        replica_event(InstanceState::Replicating),
        replica_event(InstanceState::Disconnected),
        commits(Commits::Degraded),
        commits(Commits::Replicated),
        EventKind::Program {
            program: "/usr/bin/watch".to_owned(),
            to: Known(ProgramState::Ended),
            reason: Some("exit code 1".to_owned()),
        },
        EventKind::Hook {
            hook: "/etc/xbeat/hooks/notify".to_owned(),
            to: "failed".to_owned(),
            reason: "exit code 1".to_owned(),
        },
    ]
}

fn services_event(from: ServicesState, to: ServicesState) -> EventKind {
    let reason = advice(to, "web").map(String::from);
    EventKind::Services { group: "web".to_owned(), from: Known(from), to: Known(to), reason }
}

fn nginx_event(from: Phase, to: Phase, reason: Option<&str>) -> EventKind {
    EventKind::Service {
        group: "web".to_owned(),
        service: "nginx".to_owned(),
        from: Known(from),
        to: Known(to),
        reason: reason.map(str::to_owned),
    }
}

fn check_event(to: CheckState, reason: Option<&str>) -> EventKind {
    EventKind::Check {
        group: "web".to_owned(),
        check: "tcp [::1]:80".to_owned(),
        to: Known(to),
        reason: reason.map(str::to_owned),
    }
}

fn replica_event(to: InstanceState) -> EventKind {
    EventKind::Database {
        group: "db".to_owned(),
        service: "postgresql".to_owned(),
        node: "beta".to_owned(),
        to: Known(to),
    }
}

#[test]
fn events_match_their_golden_file() {
    let mut formatter = EventFormatter::new(&settings().into());
    let mut events: Vec<(EventKind, String)> = Vec::new();
    for message in thread_events() {
        let formatted = formatter.format(&message).into_iter();
        events.extend(formatted.map(|(kind, severity)| (kind, format!("{severity:?}"))));
    }
    // The events that the control thread generates itself.
    let outage = |to: &str, lasted_ms, accuracy| {
        let [group, from, to] = ["web", "beta", to].map(str::to_owned);
        EventKind::Outage { group, from, to, lasted_ms, accuracy }
    };
    for kind in [
        EventKind::agent("ended"),
        EventKind::agent_started("started", "5e75c87c-1a".to_owned()),
        EventKind::Moved(failover()),
        EventKind::Late(late_gap()),
        outage("gamma", 34, None),
        outage("beta", 75_000, Some(Known(agent_core::reports::Accuracy::AtMost))),
        EventKind::missed(5),
        EventKind::config("keys", "reloaded", None),
        EventKind::config("keys", "refused", Some("no [[key]]".to_owned())),
        EventKind::node("delta", node(3), NodeChange::Joined, None),
        EventKind::node("delta", node(3), NodeChange::Refused, Some("the id is taken".to_owned())),
    ] {
        events.push((kind, "-".to_owned()));
    }
    let mut output = String::new();
    for (kind, severity) in events {
        let event = Event { time: Timestamp::UNIX_EPOCH, ..Event::at(NOW, kind) };
        let json = event.to_json();
        assert_eq!(serde_json::from_str::<Event>(&json).unwrap(), event);
        output += &format!("{json}\n{severity}: {}\n", event.to_text());
    }
    compare("control/tests/events.txt", &output);
}
