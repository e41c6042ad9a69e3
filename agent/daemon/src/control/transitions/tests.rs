//! Tests of the history. Each test feeds events to the nodes of a cluster in which `gamma` is a witness and
//! `alpha` serves at first. The nodes exchange real datagrams, and their clocks agree.

mod causes;
mod restarts;

use std::time::Duration;

use agent_api::event::{Event, EventKind};
use agent_api::executor::service::Phase;
use agent_api::history::UNSERVED_REPORT_DELAY;
use agent_api::request::Request;
use agent_api::states::Word::Known;
use agent_api::states::{InterfaceChange, SessionState};
use agent_api::transitions::GroupTransition;
use agent_common::{Cause, GroupId, NodeId, NodeSet};
use agent_config::addresses::monitored_interfaces;
use agent_config::settings::Settings;
use agent_core::reports::{Accuracy, CauseDetails, Fact, FactKind, Reached, Reports};
use agent_core::{Change, GroupState, GroupView, Instant, LeaseReason, NodeView, PeerState, Snapshot};
use agent_kernel::clock;

use super::restore::Boot;
use super::{NodeContext, TransitionHistory};
use crate::channels::executor::ExecutorView;
use crate::channels::thread_events::{InterfaceView, Occurrence, ThreadEvent};
use crate::control::events::archive::EventLine;

const CONFIG: &str = include_str!("../../../../../configs/three-node-witness.toml");
const ROUTED: &str = include_str!("../../../../../configs/routed.toml");
const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
const ALPHA: usize = 0;
const BETA: usize = 1;
const GAMMA: usize = 2;
const ALL: &[usize] = &[ALPHA, BETA, GAMMA];
const PEERS: &[usize] = &[BETA, GAMMA];
const WEB: GroupId = GroupId::FIRST;
const DEADTIME_MS: u64 = 400;
const DRILL: &str = r#"{"command":"drill","step":"fail","node":"alpha"}"#;
/// Longer than any wait for further facts.
const SETTLED_MS: u64 = 5000;

struct Node {
    history: TransitionHistory,
    reports: Reports,
    settings: Settings,
    snapshot: Snapshot,
    interfaces: Vec<InterfaceView>,
    services: ExecutorView,
    log: Vec<EventLine>,
    /// The `moved` and `outage` events that the test has not taken yet.
    events: Vec<EventKind>,
}

struct Cluster {
    nodes: Vec<Node>,
    now: Instant,
    epoch: u64,
}

fn id(node: usize) -> NodeId {
    NodeId::all().nth(node).unwrap()
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Node {
    fn new(config: &str, me: usize, now: Instant) -> Self {
        let mut settings = agent_config::reader::parse("xbeat.toml", config, NAMES[me]).unwrap().0;
        settings.timing.keepalive = ms(50);
        settings.timing.deadtime = ms(DEADTIME_MS);
        let interface = InterfaceView { has_carrier: true, ..InterfaceView::default() };
        let peer = NodeView { state: PeerState::Up, valid_at: Some(now), ..NodeView::default() };
        let groups = vec![GroupView::default()];
        Self {
            history: TransitionHistory::default(),
            reports: Reports::new(id(me), [0; 3], ["web".to_owned()]),
            snapshot: Snapshot { quorum: true, nodes: vec![peer; 3], groups, ..Snapshot::default() },
            interfaces: vec![interface; monitored_interfaces(&settings).len()],
            services: ExecutorView::default(),
            settings,
            log: Vec::new(),
            events: Vec::new(),
        }
    }

    fn observe(&mut self, event: &ThreadEvent) {
        let Self { history, reports, settings, snapshot, interfaces, services, .. } = self;
        history.observe(event, reports, NodeContext { settings, interfaces, snapshot, services });
    }

    fn update(&mut self, now: Instant, until: Instant) {
        let Self { history, reports, settings, snapshot, interfaces, services, .. } = self;
        for (at, kind) in
            history.update(reports, NodeContext { settings, interfaces, snapshot, services }, [now, until])
        {
            self.log.push(Event::at(at, kind.clone()).to_json().into());
            self.events.push(kind);
        }
    }

    fn find_alpha_up(&mut self) {
        let Self { history, reports, settings, snapshot, interfaces, services, .. } = self;
        history.record_host_up(id(ALPHA), reports, NodeContext { settings, interfaces, snapshot, services });
    }

    fn last(&self) -> GroupTransition {
        self.history.list(Some("web")).into_iter().next().unwrap()
    }

    /// Returns the newest cause that this node knows a holder to have given for losing its lease, with the epoch.
    fn last_loss(&self) -> Option<(u64, &CauseDetails)> {
        let losses = self.reports.facts("web").iter().filter_map(|fact| {
            let FactKind::Released(released) = &fact.kind else { return None };
            Some((fact.lease.epoch, &released.loss.as_ref()?.cause))
        });
        losses.last()
    }
}

impl Cluster {
    fn new() -> Self {
        Self::from_config(CONFIG)
    }

    fn from_config(config: &str) -> Self {
        let now = clock::now();
        let nodes = ALL.iter().map(|me| Node::new(config, *me, now)).collect();
        let mut cluster = Self { nodes, now, epoch: 100 << 8 };
        cluster.acquire(ALL, ALPHA);
        cluster.serve(ALL, ALPHA);
        cluster.wait(ALL, 60_000);
        assert_eq!(cluster.events(GAMMA), [""; 0], "the first holder is not a transition");
        cluster.nodes.iter_mut().for_each(|node| node.snapshot.nodes[BETA].valid_at = Some(cluster.now));
        cluster
    }

    /// Reports a change on each of `nodes`.
    fn change(&mut self, nodes: &[usize], change: Change) {
        for node in nodes {
            self.nodes[*node].observe(&Occurrence::Core(change).at(self.now));
        }
    }

    fn set_holder(&mut self, nodes: &[usize], holder: Option<usize>) {
        let (state, epoch) = (GroupState::Stopped, self.epoch);
        self.change(
            nodes,
            Change::Group { group: WEB, from: state, to: state, holder: holder.map(id), epoch },
        );
        for node in nodes {
            let holder = holder.map(|holder| NAMES[holder].to_owned());
            let kind = EventKind::Group {
                group: "web".to_owned(),
                from: Known(state),
                to: Known(state),
                holder,
                epoch,
            };
            self.nodes[*node].log.push(Event::at(self.now, kind).to_json().into());
        }
    }

    fn acquire(&mut self, nodes: &[usize], holder: usize) {
        self.epoch += 1 << 8;
        self.set_holder(nodes, Some(holder));
    }

    fn serve(&mut self, nodes: &[usize], holder: usize) {
        let (epoch, since) = (self.epoch, self.now);
        self.change(nodes, Change::Serving { group: WEB, node: id(holder), epoch, since, is_observed: true });
    }

    /// Reports that the service ended `ago_ms` earlier.
    fn stop_serving(&mut self, nodes: &[usize], ago_ms: u64, is_exact: bool) {
        let until = self.now.before(ms(ago_ms));
        self.change(
            nodes,
            Change::Unserved { group: WEB, until, until_there: Some(until), is_exact, added_deadtime: ms(0) },
        );
    }

    fn lose_lease(&mut self, holder: usize, reason: LeaseReason) {
        self.change(&[holder], Change::Lease { group: WEB, held: false, reason });
        self.stop_serving(&[holder], 0, true);
        self.set_holder(&[holder], None);
    }

    fn set_peer_state(&mut self, nodes: &[usize], peer: usize, [from, to]: [PeerState; 2], silent_ms: u64) {
        self.change(
            nodes,
            Change::Peer { peer: id(peer), from, to, silent: ms(silent_ms), deadtime: ms(DEADTIME_MS) },
        );
    }

    /// Has `nodes` declare alpha dead.
    fn lose_alpha(&mut self, nodes: &[usize]) {
        self.set_peer_state(nodes, ALPHA, [PeerState::Late, PeerState::Dead], DEADTIME_MS);
        self.stop_serving(nodes, DEADTIME_MS, false);
        self.set_holder(nodes, None);
    }

    /// Lets `holder` serve after `delay_ms`.
    fn take_over(&mut self, nodes: &[usize], holder: usize, delay_ms: u64) {
        self.acquire(nodes, holder);
        self.wait(nodes, delay_ms);
        self.serve(nodes, holder);
        self.wait(nodes, 0);
    }

    /// Has alpha release the group, which beta serves 3 ms later.
    fn switch_over(&mut self, reason: LeaseReason) {
        self.lose_lease(ALPHA, reason);
        self.stop_serving(PEERS, 0, false);
        self.take_over(ALL, BETA, 3);
    }

    /// Lets `nodes` exchange all their facts, and then lets time pass.
    fn wait(&mut self, nodes: &[usize], millis: u64) {
        for millis in [0, millis] {
            self.now = self.now.after(ms(millis));
            for _ in 0..300 {
                nodes.iter().for_each(|node| self.heartbeat(*node, nodes));
            }
            nodes.iter().for_each(|node| self.nodes[*node].update(self.now, self.now));
        }
    }

    fn heartbeat(&mut self, from: usize, nodes: &[usize]) {
        let peers: NodeSet = nodes.iter().filter(|node| **node != from).map(|node| id(*node)).collect();
        self.nodes[from].reports.publish(Default::default());
        let Some(datagram) = self.nodes[from].reports.poll(peers) else { return };
        for Node { reports, .. } in self.nodes.iter_mut().filter(|node| peers.contains(node.settings.me)) {
            reports.receive(id(from), &datagram);
        }
    }

    fn run_command(&mut self, node: usize, line: &str) {
        self.nodes[node].history.evidence.record_request(
            &Request::parse(line, "").unwrap(),
            "maria",
            self.now,
        );
    }

    /// Starts a drill of alpha on `node`, as the user maria.
    fn drill(&mut self, node: usize) {
        self.run_command(node, DRILL);
        assert_eq!(
            self.nodes[node].history.evidence.start_drill("alpha", self.now..self.now.after(ms(3000))),
            "maria"
        );
    }

    fn fail_service(&mut self, node: usize) {
        let event = EventKind::Service {
            group: "web".to_owned(),
            service: "nginx".to_owned(),
            from: Known(Phase::Running),
            to: Known(Phase::Stopped),
            reason: Some("exit code 1".to_owned()),
        };
        self.nodes[node].observe(&Occurrence::Services { event: Box::new(event) }.at(self.now));
    }

    fn set_carrier(&mut self, change: InterfaceChange) {
        let alpha = &mut self.nodes[ALPHA];
        let view = InterfaceView { has_carrier: change == InterfaceChange::Up, ..InterfaceView::default() };
        alpha.interfaces[0] = view;
        alpha.observe(&Occurrence::Interface { position: 0, change, view }.at(self.now));
    }

    /// Takes a node's new events: the cause of each `moved`, and the duration of each `outage`.
    fn events(&mut self, node: usize) -> Vec<String> {
        let events = self.nodes[node].events.drain(..).filter_map(|event| {
            if let EventKind::Moved(transition) = event {
                return Some(transition.cause.to_string());
            }
            let EventKind::Outage { lasted_ms, .. } = event else { return None };
            Some(format!("{lasted_ms} ms"))
        });
        events.collect()
    }

    /// Returns the history on which `nodes` agree once it has settled, newest first.
    fn history(&mut self, nodes: &[usize]) -> Vec<String> {
        self.wait(nodes, SETTLED_MS);
        let lines = |node: &usize| -> Vec<String> {
            let transitions = self.nodes[*node].history.list(Some("web")).into_iter();
            let line = |transition: GroupTransition| {
                let to = transition.to.as_deref().unwrap_or("nobody");
                let outage = transition.outage_text().unwrap_or_else(|| "-".to_owned());
                format!("{} > {to}, {}, {outage}", transition.from, transition.cause)
            };
            transitions.map(line).collect()
        };
        let first = lines(&nodes[0]);
        nodes.iter().for_each(|node| assert_eq!(lines(node), first, "{}", NAMES[*node]));
        first
    }
}

#[test]
fn a_stalled_holder_corrects_cause_and_downtime_when_it_returns() {
    for (is_host_up, first, corrected) in
        [(false, "430 ms or less", "430 ms or less"), (true, "80 ms or less", "30 ms")]
    {
        let mut cluster = Cluster::new();
        cluster.lose_alpha(PEERS);
        if is_host_up {
            cluster.nodes[BETA].find_alpha_up();
        }
        cluster.take_over(PEERS, BETA, 30);
        assert_eq!(cluster.events(GAMMA), ["silent", &first.replace(" or less", "")]);
        assert_eq!(cluster.history(PEERS), [format!("alpha > beta, silent, {first}")]);
        let before = cluster.nodes[GAMMA].last();
        assert!(before.why.ends_with("have not resumed"), "{}", before.why);

        cluster.set_peer_state(PEERS, ALPHA, [PeerState::Dead, PeerState::Up], 60_000);
        cluster.wait(PEERS, 0);
        assert!(cluster.nodes[GAMMA].last().why.ends_with("and resumed after 60 s"));
        cluster.change(&[ALPHA], Change::Late { by: ms(840) });
        cluster.change(&[ALPHA], Change::Lease { group: WEB, held: false, reason: LeaseReason::Expired });
        cluster.stop_serving(&[ALPHA], SETTLED_MS + 30, true);
        cluster.set_holder(&[ALPHA], Some(BETA));
        assert_eq!(cluster.history(ALL), [format!("alpha > beta, stalled, {corrected}")]);
        assert_eq!(cluster.events(GAMMA), ["stalled"], "one correction, and no second outage");
        assert_eq!(cluster.nodes[GAMMA].last().at, before.at);
        assert_eq!(cluster.nodes[GAMMA].history.totals("web").outages, 1);
    }
}

#[test]
fn a_host_that_is_up_does_not_shorten_the_bound_if_heartbeats_were_lost() {
    let mut cluster = Cluster::new();
    cluster.nodes[BETA].snapshot.nodes[ALPHA].links[0].loss_ppm = 300_000;
    cluster.lose_alpha(PEERS);
    cluster.nodes[BETA].find_alpha_up();
    cluster.take_over(PEERS, BETA, 30);
    assert_eq!(cluster.history(PEERS), ["alpha > beta, silent, 430 ms or less"]);
}

/// Under loss, each peer has received another last heartbeat, and their facts arrive one by one.
#[test]
fn a_listed_bound_is_corrected_once_when_the_facts_have_settled() {
    let mut cluster = Cluster::new();
    cluster.set_peer_state(&[GAMMA], ALPHA, [PeerState::Late, PeerState::Dead], DEADTIME_MS);
    cluster.stop_serving(&[GAMMA], DEADTIME_MS - 20, false);
    cluster.lose_alpha(&[BETA]);
    cluster.take_over(&[BETA], BETA, 30);
    let mut shown = vec![cluster.nodes[BETA].last().outage];
    cluster.set_holder(&[GAMMA], Some(BETA));
    for millis in [300, 300, SETTLED_MS] {
        cluster.wait(PEERS, millis);
        shown.push(cluster.nodes[BETA].last().outage);
        cluster.nodes[GAMMA].find_alpha_up();
    }
    shown.dedup();
    assert_eq!(shown, [Some(ms(430)), Some(ms(60))]);
}

#[test]
fn a_failover_by_a_check_counts_from_its_last_success() {
    let mut cluster = Cluster::new();
    cluster.fail_service(ALPHA);
    cluster.stop_serving(&[ALPHA], 4100, false);
    cluster.change(&[ALPHA], Change::Lease { group: WEB, held: false, reason: LeaseReason::Unhealthy });
    cluster.stop_serving(PEERS, 0, false);
    cluster.take_over(PEERS, BETA, 1);
    assert_eq!(cluster.nodes[BETA].last().outage, None, "alpha has not reported the onset yet");
    cluster.set_holder(&[ALPHA], Some(BETA));
    assert_eq!(cluster.history(ALL), ["alpha > beta, failed, 4101 ms or less"]);
    assert_eq!(cluster.events(BETA), ["4101 ms", "failed"]);
}

#[test]
fn only_a_long_interruption_is_listed_but_each_is_counted() {
    let mut cluster = Cluster::new();
    for millis in [900, 32_000] {
        cluster.fail_service(ALPHA);
        cluster.stop_serving(ALL, 0, false);
        cluster.wait(ALL, millis);
        cluster.serve(ALL, ALPHA);
        cluster.wait(ALL, 1000);
    }
    assert_eq!(cluster.history(ALL), ["alpha > alpha, failed, 32 s or less"]);
    assert_eq!(cluster.events(GAMMA), ["900 ms", "32000 ms", "failed"]);
    assert_eq!(
        cluster.nodes[GAMMA].last().to_text(),
        "group web was interrupted on alpha: nginx failed on alpha: exit code 1"
    );
    assert_eq!(cluster.nodes[GAMMA].history.totals("web").downtime, ms(32_900));
}

#[test]
fn a_lease_that_continues_is_no_transition() {
    // gamma is cut off.
    let mut cluster = Cluster::new();
    cluster.nodes[GAMMA].snapshot.quorum = false;
    cluster.lose_alpha(&[GAMMA]);
    cluster.wait(&[GAMMA], 20_000);
    cluster.set_peer_state(&[GAMMA], ALPHA, [PeerState::Dead, PeerState::Up], 20_000);
    cluster.set_holder(&[GAMMA], Some(ALPHA));
    cluster.serve(&[GAMMA], ALPHA);
    // Votes arrive late, many times.
    for _ in 0..40 {
        cluster.lose_lease(ALPHA, LeaseReason::Expired);
        cluster.wait(&[ALPHA], 5);
        cluster.set_holder(&[ALPHA], Some(ALPHA));
        cluster.serve(&[ALPHA], ALPHA);
        cluster.wait(&[ALPHA], 1000);
    }
    assert_eq!(cluster.history(ALL), [""; 0]);
    assert!(cluster.events(GAMMA).iter().all(|event| event.ends_with(" ms")));

    // Neither explains a later failover.
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 30);
    assert_eq!(cluster.history(PEERS), ["alpha > beta, silent, 430 ms or less"]);
}

#[test]
fn a_group_without_a_holder_is_published_after_a_delay() {
    let mut cluster = Cluster::new();
    cluster.lose_alpha(PEERS);
    assert_eq!(cluster.history(PEERS), ["alpha > nobody, silent, -"]);
    assert_eq!(cluster.events(GAMMA), [""; 0], "a new holder may follow soon");
    cluster.wait(PEERS, UNSERVED_REPORT_DELAY.as_secs() * 1000);
    assert_eq!(cluster.events(GAMMA), ["silent"]);
    cluster.take_over(PEERS, BETA, 600);
    assert_eq!(cluster.events(GAMMA), ["silent", "16000 ms"]);
}

#[test]
fn a_cascade_of_failed_starts_is_listed_once() {
    let mut cluster = Cluster::new();
    cluster.fail_service(ALPHA);
    cluster.lose_lease(ALPHA, LeaseReason::Failed);
    cluster.stop_serving(PEERS, 0, false);
    for holder in [BETA, ALPHA].into_iter().cycle().take(60) {
        cluster.acquire(ALL, holder);
        cluster.wait(ALL, 1000);
        cluster.fail_service(holder);
        cluster.change(&[holder], Change::Lease { group: WEB, held: false, reason: LeaseReason::Failed });
        cluster.set_holder(ALL, None);
    }
    assert_eq!(cluster.history(ALL), ["alpha > nobody, failed, -"]);
    let why = cluster.nodes[GAMMA].last().why;
    assert_eq!(why, "nginx failed on alpha: exit code 1; nginx failed on beta: exit code 1");
    cluster.take_over(ALL, BETA, 0);
    assert_eq!(cluster.history(ALL), ["alpha > beta, failed, 65 s"]);
}

#[test]
fn an_outage_that_spans_two_moves_is_shown_with_the_last() {
    let mut cluster = Cluster::new();
    cluster.lose_lease(ALPHA, LeaseReason::Failback);
    cluster.stop_serving(PEERS, 0, false);
    cluster.acquire(ALL, BETA);
    cluster.wait(ALL, 20_000);
    cluster.change(&[BETA], Change::Lease { group: WEB, held: false, reason: LeaseReason::Standby });
    cluster.take_over(ALL, ALPHA, 10_000);
    assert_eq!(cluster.history(ALL), ["beta > alpha, standby, 30 s", "alpha > beta, failback, -"]);
    assert_eq!(cluster.nodes[GAMMA].history.totals("web").downtime, ms(30_000));
}

#[test]
fn a_lost_carrier_counts_from_its_loss() {
    let mut cluster = Cluster::new();
    cluster.set_carrier(InterfaceChange::Down);
    cluster.wait(ALL, DEADTIME_MS);
    cluster.stop_serving(ALL, 0, true);
    cluster.wait(ALL, 5000);
    cluster.set_carrier(InterfaceChange::Up);
    cluster.serve(ALL, ALPHA);
    cluster.wait(ALL, 10_000);
    cluster.set_carrier(InterfaceChange::Down);
    cluster.wait(ALL, 100);
    cluster.switch_over(LeaseReason::NoCarrier);
    assert_eq!(
        cluster.history(ALL),
        ["alpha > beta, interface, 103 ms", "alpha > alpha, interface, 5400 ms"]
    );
}

/// As in a pair, where alpha keeps its lease without a carrier.
#[test]
fn a_holder_that_was_replaced_unawares_adds_no_downtime() {
    let mut cluster = Cluster::new();
    cluster.set_carrier(InterfaceChange::Down);
    cluster.wait(PEERS, DEADTIME_MS);
    cluster.stop_serving(&[ALPHA], 0, true);
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 30);
    cluster.wait(PEERS, 30_000);
    cluster.set_carrier(InterfaceChange::Up);
    cluster.serve(&[ALPHA], ALPHA);
    cluster.lose_lease(ALPHA, LeaseReason::Preempted);
    cluster.set_holder(&[ALPHA], Some(BETA));
    assert_eq!(cluster.history(ALL), ["alpha > beta, interface, 430 ms or less"]);
}

#[test]
fn a_routed_vip_counts_from_its_last_session_until_a_peer_reaches_it() {
    let mut cluster = Cluster::from_config(ROUTED);
    let error = Some("the hold timer expired".to_owned());
    let router = cluster.nodes[ALPHA].settings.bgp.as_ref().unwrap().routers[0].to_string();
    cluster.nodes[ALPHA]
        .observe(&Occurrence::Bgp { router, state: SessionState::Idle, error }.at(cluster.now));
    cluster.wait(ALL, 2000);
    cluster.switch_over(LeaseReason::NoBgpSession);
    assert_eq!(cluster.history(ALL), ["alpha > beta, failed, 2003 ms or more"]);
    assert_eq!(cluster.nodes[GAMMA].last().why, "BGP failed on alpha: the hold timer expired");

    let successors = cluster
        .nodes
        .iter_mut()
        .map(|node| node.history.take_successor("web", &node.reports, node.settings.me));
    let [None, None, Some(lease)] = &successors.collect::<Vec<_>>()[..] else {
        panic!("only gamma can judge")
    };
    for (millis, is_answered, expected) in [(9000, false, "11 s or more"), (28_000, true, "30 s")] {
        let facts = vec![Fact {
            lease: lease.clone(),
            kind: FactKind::Reached(Reached { delay: ms(millis), is_answered }),
        }];
        cluster.nodes[GAMMA].reports.observe("web", facts);
        assert_eq!(cluster.history(ALL), [format!("alpha > beta, failed, {expected}")]);
    }
    assert_eq!(cluster.nodes[BETA].last().accuracy, Some(Known(Accuracy::Measured)));
    assert_eq!(cluster.nodes[BETA].history.totals("web").downtime, ms(30_003));
}

/// Its agent has no report to send, so the history has only what its peers observe.
#[test]
fn the_failover_from_a_peer_that_reports_nothing_is_listed_without_a_cause() {
    let mut cluster = Cluster::new();
    cluster.stop_serving(PEERS, 0, false);
    cluster.take_over(PEERS, BETA, 3);
    assert_eq!(cluster.history(PEERS), ["alpha > beta, unknown, 3 ms (estimate)"]);
}

#[test]
fn a_holder_that_was_cut_off_from_its_balancer_does_not_shorten_the_downtime() {
    let (cluster, _) = CONFIG.split_once("[[group]]").unwrap();
    let mut cluster =
        Cluster::from_config(&format!("{cluster}[[group]]\nname = 'web'\nprobe_port = 61000\n"));
    cluster.set_carrier(InterfaceChange::Down);
    cluster.wait(PEERS, DEADTIME_MS);
    cluster.lose_lease(ALPHA, LeaseReason::Expired);
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 1);
    assert_eq!(cluster.history(PEERS), ["alpha > beta, silent, 401 ms (estimate)"]);
    cluster.set_holder(&[ALPHA], Some(BETA));
    assert_eq!(cluster.history(ALL), ["alpha > beta, interface, 401 ms (estimate)"]);
}
