//! Tests of the history of failovers and switchovers. Each test feeds events to one node of a three-node
//! cluster, in which `gamma` is a witness.

mod stale_nodes;
mod unreachable;

use std::time::Duration;

use agent_api::event::{Event, EventKind};
use agent_api::executor::service::Phase;
use agent_api::request::Request;
use agent_api::states::Word::Known;
use agent_api::transitions::{ADMIN_DOWN, FENCED_BY_DRILL, GroupTransition};
use agent_common::{Cause, Explanation, GroupId, Name, NodeId};
use agent_config::addresses::monitored_interfaces;
use agent_config::settings::Settings;
use agent_core::{
    AddressRef, Change, Failure, GroupState, Instant, LeaseReason, NodeView, PeerState, Snapshot, Transition,
};
use agent_kernel::clock;
use jiff::Timestamp;

use super::restore::Boot;
use super::{CAUSE_TIMEOUT, NodeContext, TransitionHistory, UNSERVED_REPORT_DELAY};
use crate::channels::thread_events::{InterfaceView, ThreadEvent};
use crate::control::events::archive::EventLine;

const CONFIG: &str = include_str!("../../../../../configs/three-node-witness.toml");
const ALPHA: u8 = 0;
const BETA: u8 = 1;
/// The epochs of two consecutive leases.
const FIRST: u64 = 100 << 8;
const SECOND: u64 = 200 << 8;
const DRILL: &str = r#"{"command":"drill","step":"fail","node":"alpha"}"#;

struct Fixture {
    transitions: TransitionHistory,
    settings: Settings,
    snapshot: Snapshot,
    interfaces: Vec<InterfaceView>,
    now: Instant,
}

fn node_id(node: u8) -> NodeId {
    NodeId::new(node).unwrap()
}

fn web() -> GroupId {
    GroupId::new(0).unwrap()
}

impl Fixture {
    /// Creates the state of node `me` in a healthy cluster in which alpha holds the group.
    fn for_node(me: &str) -> Self {
        Self::from_config(CONFIG, me)
    }

    fn from_config(config: &str, me: &str) -> Self {
        let settings = agent_config::reader::parse("xbeat.toml", config, me).unwrap().0;
        let interfaces = vec![
            InterfaceView { has_carrier: true, ..InterfaceView::default() };
            monitored_interfaces(&settings).len()
        ];
        let now = clock::now();
        let node = NodeView { state: PeerState::Up, valid_at: Some(now), ..NodeView::default() };
        let snapshot = Snapshot { quorum: true, nodes: vec![node; 3], ..Snapshot::default() };
        let mut fixture =
            Self { transitions: TransitionHistory::default(), settings, snapshot, interfaces, now };
        fixture.set_holder(Some(ALPHA), FIRST);
        assert_eq!(fixture.published(), [], "the first holder is not a transition");
        fixture
    }

    fn observe(&mut self, event: &ThreadEvent) {
        let Self { transitions, settings, snapshot, interfaces, .. } = self;
        transitions.observe(event, &NodeContext { settings, interfaces, snapshot });
    }

    fn change(&mut self, what: Change) {
        self.observe(&ThreadEvent::Transition(Transition { at: self.now, change: what }));
    }

    fn set_holder(&mut self, holder: Option<u8>, epoch: u64) {
        let (from, to) = (GroupState::Stopped, GroupState::Stopped);
        self.change(Change::Group { group: web(), from, to, holder: holder.map(node_id), epoch });
    }

    fn set_peer_state(&mut self, peer: u8, from: PeerState, to: PeerState) {
        let (gap, deadtime) = (Duration::from_millis(400), Duration::from_millis(300));
        self.change(Change::Peer { peer: node_id(peer), from, to, silent: gap, deadtime });
    }

    fn lose_lease(&mut self, reason: LeaseReason) {
        self.change(Change::Lease { group: web(), held: false, reason });
    }

    /// Delivers a peer's report of the cause of a transition.
    fn receive_cause(&mut self, node: u8, epoch: u64, cause: Cause, number: u32, what: &str) {
        let what = Name::new(what).unwrap_or(Name::NONE);
        let explanation = Explanation { group: web(), epoch, cause, number, detail: what, until_ns: 0 };
        self.observe(&ThreadEvent::Explained { at: self.now, node: node_id(node), explanation });
    }

    /// Delivers alpha's report that its first lease has ended, and that it served clients until `until_ns`.
    fn receive_served_until(&mut self, cause: Cause, what: &str, until_ns: u64) {
        let what = Name::new(what).unwrap_or(Name::NONE);
        let explanation =
            Explanation { group: web(), epoch: FIRST, cause, number: 0, detail: what, until_ns };
        self.observe(&ThreadEvent::Explained { at: self.now, node: node_id(ALPHA), explanation });
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    fn end_outage(&mut self, from: u8, to: u8, after_ms: u64) {
        let [from, to] = [from, to].map(node_id);
        let duration = Duration::from_millis(after_ms);
        self.change(Change::Outage { group: web(), from, to, lasted: duration });
    }

    /// Returns the outages that are published now.
    fn outages(&mut self) -> Vec<(&'static str, &'static str, u64)> {
        self.transitions.finalize_outages(self.now, &self.settings);
        let name = |name: &str| if name == "alpha" { "alpha" } else { "beta" };
        let outages = self.transitions.take_outages().into_iter().filter_map(|(_, kind)| {
            let EventKind::Outage { from, to, lasted_ms, .. } = kind else { return None };
            Some((name(&from), name(&to), lasted_ms))
        });
        outages.collect()
    }

    /// Delivers the peer report of `other`, which is the node with this id.
    fn receive_report(&mut self, node: u8, other: &Self) {
        let reported = other.transitions.peer_report_lines(&other.settings).remove(0).1.join("\n");
        let name = self.settings.node_name(node_id(node)).to_owned();
        self.transitions.receive_peer_report(&name, "web", &reported, self.now, &self.settings);
    }

    /// Returns the transitions that are published now.
    fn published(&mut self) -> Vec<GroupTransition> {
        self.transitions.take_due(self.now, !self.snapshot.quorum)
    }

    /// Returns the cause of the single transition that is published now.
    fn cause(&mut self) -> Cause {
        let published = self.published();
        let [GroupTransition { cause: Known(cause), .. }] = published.as_slice() else {
            panic!("{published:?}")
        };
        *cause
    }

    /// Returns the causes that this node sends to its peers.
    fn sent_causes(&mut self) -> Vec<(Cause, u64, u32, String)> {
        let reported = self.transitions.unsent().drain(..);
        reported
            .map(|sent| (sent.cause, sent.epoch, sent.number, sent.detail.as_str().unwrap_or("").to_owned()))
            .collect()
    }

    fn run_command(&mut self, line: &str) {
        self.transitions.record_request(&Request::parse(line, "").unwrap(), "maria", self.now);
    }

    /// Starts a drill of alpha as the user maria.
    fn drill(&mut self) {
        self.run_command(DRILL);
        assert_eq!(self.transitions.start_drill("alpha", self.now.after(Duration::from_secs(3))), "maria");
    }
}

#[test]
fn an_unreachable_node_reports_the_cause_when_it_recovers() {
    let mut fixture = Fixture::for_node("gamma");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(None, 0);
    assert_eq!(fixture.published(), [], "a new holder may follow soon");
    fixture.set_holder(Some(BETA), SECOND);
    let published = fixture.published().remove(0);
    assert_eq!(
        (&*published.from, published.to.as_deref(), &published.cause),
        ("alpha", Some("beta"), &Known(Cause::Silent))
    );
    assert!(published.why.ends_with("have not resumed since then"), "{}", published.why);

    fixture.advance(Duration::from_secs(60));
    fixture.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
    assert_eq!(fixture.published(), [], "alpha may still report the cause");
    fixture.receive_cause(ALPHA, FIRST, Cause::Stalled, 840, "");
    let corrected = fixture.published().remove(0);
    assert_eq!(corrected.why, "alpha's agent was not scheduled for 840 ms");
    assert_eq!(
        (corrected.at, fixture.transitions.list(Some("web")).len()),
        (published.at, 1),
        "the same transition"
    );
}

/// Nodes of the first release do not report causes.
#[test]
fn without_a_report_the_observed_cause_is_published() {
    let mut fixture = Fixture::for_node("gamma");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.cause(), Cause::Silent);
    fixture.advance(Duration::from_secs(60));
    fixture.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
    fixture.advance(CAUSE_TIMEOUT);
    let why = fixture.published().remove(0).why;
    assert!(why.ends_with("and resumed after 60 s"), "{why}");

    let mut fixture = Fixture::for_node("gamma");
    fixture.set_holder(None, 0);
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.published(), [], "alpha may still report the cause");
    fixture.advance(CAUSE_TIMEOUT);
    assert_eq!(fixture.cause(), Cause::Unknown);
}

#[test]
fn a_stopped_agent_may_exit_before_it_reports_the_cause() {
    let mut fixture = Fixture::for_node("gamma");
    fixture.set_holder(Some(BETA), SECOND);
    fixture.set_peer_state(ALPHA, PeerState::Up, PeerState::Leaving);
    assert_eq!(fixture.cause(), Cause::Stopped);
}

#[test]
fn a_cause_applies_to_its_own_transition_whenever_it_arrives() {
    let mut fixture = Fixture::for_node("gamma");
    fixture.receive_cause(ALPHA, FIRST, Cause::Standby, 0, "maria");
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.published().remove(0).why, "maria ran `xbeat standby` on alpha");
    fixture.set_holder(Some(ALPHA), SECOND + 256);
    fixture.receive_cause(BETA, SECOND, Cause::Failback, 0, "");
    assert_eq!(fixture.cause(), Cause::Failback);
    // alpha repeats its old report, and sends none for this transition.
    fixture.receive_cause(ALPHA, FIRST, Cause::Standby, 0, "maria");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND + 512);
    assert_eq!(fixture.cause(), Cause::Silent);
}

/// Runs on the node that resumes service.
#[test]
fn an_outage_is_attached_to_its_transition() {
    let mut fixture = Fixture::for_node("beta");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND);
    let moved_at = fixture.now;
    // A service on alpha was restarted some time earlier.
    fixture.end_outage(ALPHA, ALPHA, 900);
    assert_eq!(fixture.outages(), [], "alpha may still report it");
    fixture.end_outage(ALPHA, BETA, 34);
    fixture.end_outage(BETA, BETA, 700);
    assert_eq!(fixture.outages(), [("alpha", "beta", 34), ("beta", "beta", 700)]);
    fixture.advance(CAUSE_TIMEOUT * 2);
    assert_eq!(fixture.outages(), [("alpha", "alpha", 900)]);
    let expected = Some(Duration::from_millis(34));
    assert_eq!(fixture.transitions.last("web").unwrap().outage, expected);
    let total = fixture.transitions.outages("web");
    assert_eq!((total.count, total.duration.as_millis()), (3, 1634));
    assert_eq!(fixture.transitions.outages("mail").count, 0);

    // The transition is published before the group is served.
    let to_line = |kind| EventLine::from(Event::at(moved_at, kind).to_json());
    let moved = GroupTransition { outage: None, ..fixture.transitions.last("web").unwrap().clone() };
    let [group, from, to] = ["web", "alpha", "beta"].map(str::to_owned);
    let lines =
        [to_line(EventKind::Moved(moved)), to_line(EventKind::Outage { group, from, to, lasted_ms: 34 })];
    assert_eq!(TransitionHistory::from_events(&lines).0.last("web").unwrap().outage, expected);
}

#[test]
fn the_cause_of_a_lease_loss_does_not_apply_to_an_earlier_interruption() {
    // gamma receives the cause either before or after it sees that alpha has lost the group.
    for is_reported_first in [true, false] {
        let mut fixture = Fixture::for_node("gamma");
        let mut alpha = Fixture::for_node("alpha");
        alpha.observe(&failure());
        alpha.end_outage(ALPHA, ALPHA, 32_000);
        assert_eq!(alpha.outages().len(), 1);
        fixture.receive_report(ALPHA, &alpha);
        fixture.advance(Duration::from_secs(60));
        if !is_reported_first {
            fixture.set_holder(Some(BETA), SECOND);
        }
        fixture.receive_cause(ALPHA, FIRST, Cause::Failed, 1, "disk: it is full");
        fixture.set_holder(Some(BETA), SECOND);
        let published: Vec<_> =
            fixture.transitions.list(Some("web")).into_iter().map(|transition| transition.why).collect();
        assert_eq!(published, ["disk failed on alpha: it is full", "nginx failed on alpha: exit code 1"]);
    }
}

#[test]
fn a_long_interruption_is_published_identically_on_every_node() {
    let mut alpha = Fixture::for_node("alpha");
    alpha.observe(&failure());
    alpha.end_outage(ALPHA, ALPHA, 900);
    assert_eq!(
        (alpha.outages().len(), alpha.published().len()),
        (1, 0),
        "interruptions under a second are not listed"
    );
    alpha.observe(&failure());
    alpha.end_outage(ALPHA, ALPHA, 32_000);
    assert_eq!(alpha.outages(), [("alpha", "alpha", 32_000)]);
    let published = alpha.published().remove(0);
    assert_eq!(published.to_text(), "group web was interrupted on alpha: nginx failed on alpha: exit code 1");
    assert_eq!(published.outage, Some(Duration::from_secs(32)));

    // gamma has observed only the duration of the restart.
    let mut gamma = Fixture::for_node("gamma");
    gamma.end_outage(ALPHA, ALPHA, 140);
    for _ in 0..2 {
        gamma.receive_report(ALPHA, &alpha);
        gamma.advance(Duration::from_secs(60));
    }
    assert_eq!(gamma.outages(), [("alpha", "alpha", 32_000)]);
    assert_eq!(gamma.published(), [published], "once, although alpha has reported it twice");
}

#[test]
fn a_stalled_node_corrects_the_start_of_the_outage() {
    let mut beta = Fixture::for_node("beta");
    beta.advance(Duration::from_secs(60));
    beta.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    beta.set_holder(Some(BETA), SECOND);
    beta.transitions.record_host_up(node_id(ALPHA), beta.now, &beta.settings);
    beta.end_outage(ALPHA, BETA, 430);
    assert_eq!((beta.outages(), beta.published().len()), (vec![("alpha", "beta", 100)], 1));
    // Its kernel served clients for another 70 ms.
    let until_ns = beta.now.before(Duration::from_millis(30)).0;
    beta.advance(Duration::from_secs(60));
    beta.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
    beta.receive_served_until(Cause::Stalled, "", until_ns);
    let published = beta.published().remove(0);
    assert_eq!(
        (published.cause.clone(), published.outage),
        (Known(Cause::Stalled), Some(Duration::from_millis(30)))
    );
    assert_eq!(beta.outages(), [], "it was counted");

    // alpha itself did not observe when beta took over.
    let mut alpha = Fixture::for_node("alpha");
    alpha.lose_lease(LeaseReason::Expired);
    alpha.set_holder(None, 0);
    alpha.set_holder(Some(BETA), SECOND);
    alpha.receive_report(BETA, &beta);
    assert_eq!(alpha.transitions.last("web").unwrap().outage, published.outage);
}

#[test]
fn the_outage_of_a_paused_machine_starts_at_its_last_heartbeat() {
    let mut beta = Fixture::for_node("beta");
    beta.settings.timing.deadtime = Duration::from_millis(400);
    beta.advance(Duration::from_secs(60));
    beta.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    beta.set_holder(Some(BETA), SECOND);
    beta.end_outage(ALPHA, BETA, 420);
    beta.outages();
    beta.receive_served_until(Cause::Stalled, "", beta.now.before(Duration::from_millis(30)).0);
    assert_eq!(beta.transitions.last("web").unwrap().outage, Some(Duration::from_millis(430)));
}

#[test]
fn the_survivor_names_the_nodes_that_caused_the_quorum_loss() {
    let mut alpha = Fixture::for_node("alpha");
    alpha.advance(Duration::from_secs(60));
    alpha.snapshot.nodes[usize::from(BETA)].valid_at = Some(alpha.now);
    alpha.advance(Duration::from_secs(9));
    alpha.lose_lease(LeaseReason::Expired);
    alpha.set_holder(None, 0);
    assert_eq!(alpha.transitions.last("web").unwrap().why, "alpha lost quorum: gamma went silent, then beta");
}

/// Only the agent was killed: its kernel serves clients until the lease expires, 300 ms after the last
/// heartbeat.
#[test]
fn a_dead_peer_whose_host_is_up_served_until_its_lease_expired() {
    for is_probed_first in [true, false] {
        let mut beta = Fixture::for_node("beta");
        beta.advance(Duration::from_secs(60));
        beta.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
        beta.set_holder(Some(BETA), SECOND);
        let probe_succeeds =
            |beta: &mut Fixture| beta.transitions.record_host_up(node_id(ALPHA), beta.now, &beta.settings);
        if is_probed_first {
            probe_succeeds(&mut beta);
        }
        beta.end_outage(ALPHA, BETA, 400);
        beta.outages();
        if !is_probed_first {
            assert_eq!(beta.transitions.last("web").unwrap().outage, Some(Duration::from_millis(400)));
            probe_succeeds(&mut beta);
        }
        assert_eq!(beta.transitions.last("web").unwrap().outage, Some(Duration::from_millis(100)));

        // The old probe result does not apply to a much later outage.
        beta.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
        beta.set_holder(Some(ALPHA), SECOND + (1 << 8));
        beta.advance(Duration::from_secs(600));
        beta.set_holder(Some(BETA), SECOND + (2 << 8));
        beta.end_outage(ALPHA, BETA, 50);
        beta.advance(Duration::from_secs(60));
        assert_eq!(beta.outages(), [("alpha", "beta", 50)]);
    }
}

#[test]
fn the_outage_of_a_drill_starts_with_the_drill() {
    for (user, waited_ms) in [("maria", 1200), ("", 1500)] {
        let mut beta = Fixture::for_node("beta");
        beta.settings.timing.deadtime = Duration::from_millis(300);
        beta.advance(Duration::from_secs(60));
        beta.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
        beta.set_holder(Some(BETA), SECOND);
        beta.end_outage(ALPHA, BETA, 400);
        beta.outages();
        beta.receive_served_until(Cause::OneWayLink, user, beta.now.before(Duration::from_millis(1200)).0);
        assert_eq!(
            beta.transitions.last("web").unwrap().outage,
            Some(Duration::from_millis(waited_ms)),
            "{user:?}"
        );
    }
}

/// When the network recovers, beta briefly sees alpha's stale claim.
#[test]
fn an_old_claim_does_not_shorten_an_outage() {
    let mut beta = Fixture::for_node("beta");
    beta.advance(Duration::from_secs(60));
    let until_ns = beta.now.0;
    beta.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    beta.set_holder(None, 0);
    beta.advance(Duration::from_secs(5));
    beta.set_holder(Some(ALPHA), FIRST);
    beta.set_holder(Some(BETA), SECOND);
    beta.receive_served_until(Cause::Crashed, "", until_ns);
    beta.end_outage(ALPHA, BETA, 200);
    assert_eq!(beta.outages(), [("alpha", "beta", 5000)]);
}

#[test]
fn a_group_without_a_holder_is_published_after_a_delay() {
    let mut fixture = Fixture::for_node("gamma");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(None, 0);
    fixture.advance(UNSERVED_REPORT_DELAY);
    assert_eq!(fixture.published().remove(0).to, None);
    fixture.set_holder(Some(ALPHA), SECOND);
    assert_eq!(fixture.published().remove(0).to.as_deref(), Some("alpha"));
}

#[test]
fn a_continuing_lease_is_not_a_transition() {
    let mut fixture = Fixture::for_node("beta");
    fixture.snapshot.quorum = false;
    fixture.set_holder(None, 0);
    fixture.advance(UNSERVED_REPORT_DELAY);
    assert_eq!(fixture.published(), [], "this node has no quorum");
    // This node's own lease requests have raised the epoch meanwhile.
    fixture.set_holder(Some(ALPHA), FIRST + 256);
    assert!(fixture.transitions.last("web").is_none());

    // The votes arrive late. alpha's report about that must not explain a later transition.
    let mut fixture = Fixture::for_node("alpha");
    fixture.lose_lease(LeaseReason::Expired);
    fixture.set_holder(None, 0);
    fixture.set_holder(Some(ALPHA), FIRST);
    let reported: Vec<Cause> = fixture.sent_causes().into_iter().map(|(cause, ..)| cause).collect();
    assert_eq!(reported, [Cause::OneWayLink, Cause::Unknown]);
    let mut fixture = Fixture::for_node("gamma");
    reported.into_iter().for_each(|cause| fixture.receive_cause(ALPHA, FIRST, cause, 0, ""));
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.cause(), Cause::Silent);
}

fn set_down(fixture: &mut Fixture) {
    fixture.interfaces[0] = InterfaceView { is_admin_down: true, ..InterfaceView::default() };
}

fn standby(fixture: &mut Fixture, group: &str) {
    fixture.run_command(&format!(r#"{{"command":"standby","group":"{group}"}}"#));
}

fn stall(fixture: &mut Fixture, millis: u64) {
    fixture.change(Change::Late { by: Duration::from_millis(millis) });
}

#[test]
fn the_holder_reports_why_it_lost_the_group() {
    type Setup = fn(&mut Fixture);
    let nothing: Setup = |_| ();
    let cases: [(Setup, LeaseReason, Cause, u32, &str); 19] = [
        (|node| standby(node, "web"), LeaseReason::Standby, Cause::Standby, 0, "maria"),
        (|node| standby(node, "database"), LeaseReason::Standby, Cause::Standby, 0, ""),
        (nothing, LeaseReason::Leaving, Cause::Stopped, 0, ""),
        (nothing, LeaseReason::Failback, Cause::Failback, 0, ""),
        (|node| stall(node, 840), LeaseReason::Expired, Cause::Stalled, 840, ""),
        (|node| node.interfaces[0].has_carrier = false, LeaseReason::Expired, Cause::Interface, 0, "eth0"),
        (set_down, LeaseReason::Expired, Cause::Interface, ADMIN_DOWN, "eth0"),
        (
            |node| node.set_peer_state(BETA, PeerState::Dead, PeerState::Up),
            LeaseReason::Preempted,
            Cause::Link,
            0,
            "",
        ),
        (|node| late_for(node, 299), LeaseReason::Preempted, Cause::Link, 0, ""),
        (|node| late_for(node, 100), LeaseReason::Preempted, Cause::Stalled, 0, ""),
        // Its own clock was paused as well.
        (nothing, LeaseReason::Preempted, Cause::Stalled, 0, ""),
        (nothing, LeaseReason::Expired, Cause::OneWayLink, 0, ""),
        (|node| node.advance(Duration::from_secs(9)), LeaseReason::Expired, Cause::Link, 0, ""),
        (
            |node| (0..3).for_each(|_| node.observe(&failure())),
            LeaseReason::Unhealthy,
            Cause::Failed,
            3,
            "nginx: exit code 1",
        ),
        (
            lose_interface,
            LeaseReason::Failed,
            Cause::Failed,
            1,
            "address 10.0.0.100: there is no interface eth0",
        ),
        (|node| stall(node, 9), LeaseReason::Expired, Cause::OneWayLink, 0, ""),
        (Fixture::drill, LeaseReason::Expired, Cause::OneWayLink, 0, "maria"),
        // The drill was refused, or has ended.
        (|node| node.run_command(DRILL), LeaseReason::Expired, Cause::OneWayLink, 0, ""),
        (outlast_drill, LeaseReason::Expired, Cause::Link, 0, ""),
    ];
    for (index, (setup, reason, cause, number, what)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::for_node("alpha");
        setup(&mut fixture);
        fixture.lose_lease(reason);
        assert_eq!(
            fixture.sent_causes(),
            [(cause, FIRST, number, what.to_owned())],
            "case {index}: {reason:?}"
        );
        fixture.set_holder(Some(BETA), SECOND);
        assert_eq!(fixture.cause(), cause);
    }
}

/// beta's heartbeats resume before this node declares it dead.
fn late_for(fixture: &mut Fixture, gap_ms: u64) {
    let (gap, deadtime) = (Duration::from_millis(gap_ms), Duration::from_millis(300));
    fixture.change(Change::Peer {
        peer: node_id(BETA),
        from: PeerState::Late,
        to: PeerState::Up,
        silent: gap,
        deadtime,
    });
}

fn outlast_drill(fixture: &mut Fixture) {
    fixture.drill();
    fixture.advance(Duration::from_secs(4));
}

fn lose_interface(fixture: &mut Fixture) {
    let address = AddressRef { group: web(), index: 0 };
    fixture.change(Change::Failed { address, failure: Failure::NoInterface, attempts: 1 });
}

fn failure() -> ThreadEvent {
    let event = EventKind::Service {
        group: "web".to_owned(),
        service: "nginx".to_owned(),
        from: Known(Phase::Running),
        to: Known(Phase::Stopped),
        reason: Some("exit code 1".to_owned()),
    };
    ThreadEvent::Services { at: clock::now(), event: Box::new(event) }
}

/// The restart is all that gamma observes.
#[test]
fn a_restart_explains_only_a_later_transition() {
    for (restarts_first, expected) in [(false, Cause::Crashed), (true, Cause::Unknown)] {
        let mut fixture = Fixture::for_node("gamma");
        let restart = Change::Restarted { peer: node_id(BETA), incarnation: 2 };
        if restarts_first {
            fixture.change(restart);
        }
        fixture.advance(CAUSE_TIMEOUT);
        fixture.set_holder(Some(BETA), SECOND);
        fixture.advance(CAUSE_TIMEOUT);
        fixture.published();
        if !restarts_first {
            fixture.change(restart);
        }
        fixture.set_holder(Some(ALPHA), SECOND + 256);
        fixture.advance(CAUSE_TIMEOUT);
        assert_eq!(fixture.cause(), expected);
    }
}

#[test]
fn the_new_holder_reports_who_ran_takeover() {
    let mut fixture = Fixture::for_node("beta");
    fixture.run_command(r#"{"command":"takeover"}"#);
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.published().remove(0).why, "maria ran `xbeat takeover` on beta");
    assert_eq!(fixture.sent_causes(), [(Cause::Takeover, SECOND, 0, "maria".to_owned())]);
    // The group goes back and returns again, neither of which is caused by maria's command.
    for (holder, epoch) in [(ALPHA, SECOND + 256), (BETA, SECOND + 512)] {
        fixture.advance(CAUSE_TIMEOUT);
        fixture.set_holder(Some(holder), epoch);
        fixture.advance(CAUSE_TIMEOUT);
        assert_eq!(fixture.cause(), Cause::Unknown);
    }

    let mut fixture = Fixture::for_node("gamma");
    fixture.set_holder(Some(BETA), SECOND);
    fixture.receive_cause(BETA, SECOND, Cause::Takeover, 0, "maria");
    assert_eq!(fixture.published().remove(0).why, "maria ran `xbeat takeover` on beta");
}

#[test]
fn a_fenced_node_is_not_reported_as_rebooted() {
    let mut fixture = Fixture::for_node("beta");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.cause(), Cause::Silent);
    fixture.snapshot.nodes[0].is_fenced = true;
    let Fixture { transitions, settings, interfaces, snapshot, now } = &mut fixture;
    transitions.update_fenced(&NodeContext { settings, interfaces, snapshot }, *now);
    assert_eq!(fixture.cause(), Cause::Fenced);
    assert_eq!(fixture.sent_causes(), [(Cause::Fenced, SECOND, 0, String::new())]);
    fixture.receive_cause(ALPHA, FIRST, Cause::Reset, 0, "");
    assert_eq!(fixture.published(), []);
}

#[test]
fn a_drill_is_reported_with_its_user() {
    // alpha was muted, and reports that itself when it recovers.
    let mut fixture = Fixture::for_node("gamma");
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND);
    assert_eq!(fixture.cause(), Cause::Silent);
    fixture.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
    fixture.receive_cause(ALPHA, FIRST, Cause::OneWayLink, 0, "maria");
    assert_eq!(fixture.published().remove(0).why, "maria ran `xbeat drill` on alpha");

    // beta has fenced alpha, and reports that to its peers.
    let mut fixture = Fixture::for_node("beta");
    fixture.drill();
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND);
    let why = "maria fenced alpha with `xbeat drill --power`";
    assert_eq!(fixture.published().remove(0).why, why);
    assert_eq!(fixture.sent_causes(), [(Cause::Fenced, SECOND, FENCED_BY_DRILL, "maria".to_owned())]);
    fixture.receive_cause(ALPHA, FIRST, Cause::Reset, 0, "");
    assert_eq!(fixture.published(), [], "the reset is an effect of the fencing");
    // alpha recovers, and then fails for real.
    fixture.set_peer_state(ALPHA, PeerState::Dead, PeerState::Up);
    fixture.set_holder(Some(ALPHA), SECOND + 256);
    fixture.set_peer_state(ALPHA, PeerState::Late, PeerState::Dead);
    fixture.set_holder(Some(BETA), SECOND + 512);
    let why = &fixture.transitions.last("web").unwrap().cause;
    assert_eq!(why, &Known(Cause::Silent));
}

/// Returns the event log of alpha's previous agent.
fn past(states: &[(&str, &str)]) -> Vec<EventLine> {
    let mut events = vec![holder_event(Some("alpha"))];
    for (state, boot) in states {
        let is_end = *state == "ended";
        events.extend(is_end.then(|| holder_event(None)));
        events.push(EventKind::agent_started(state, (*boot).to_owned()));
    }
    events.into_iter().map(|kind| Event::at(Instant(1), kind).to_json().into()).collect()
}

fn holder_event(holder: Option<&str>) -> EventKind {
    EventKind::Group {
        group: "web".to_owned(),
        from: Known(GroupState::Stopped),
        to: Known(GroupState::Stopped),
        holder: holder.map(str::to_owned),
        epoch: FIRST,
    }
}

#[test]
fn a_fresh_start_reports_how_the_previous_agent_exited() {
    let settings = Fixture::for_node("alpha").settings;
    let boot = || Boot { id: "b".to_owned(), booted_at: Timestamp::now() };
    for (boot_before, cause) in [("b", Cause::Crashed), ("a", Cause::Reset), ("", Cause::Crashed)] {
        let (mut transitions, last) = TransitionHistory::from_events(&past(&[("started", boot_before)]));
        transitions.record_fresh_start(&last, &boot(), clock::now(), &settings);
        assert_eq!(
            transitions.unsent().pop_front().map(|sent| (sent.cause, sent.epoch)),
            Some((cause, FIRST))
        );
        assert_eq!(transitions.last("web").map(|transition| &transition.cause), Some(&Known(cause)));
    }
    let (mut transitions, last) = TransitionHistory::from_events(&past(&[("started", "b"), ("ended", "")]));
    transitions.record_fresh_start(&last, &boot(), clock::now(), &settings);
    assert!(transitions.unsent().is_empty() && transitions.last("web").is_none(), "it left gracefully");
}

#[test]
fn published_transitions_survive_a_restart() {
    let mut fixture = Fixture::for_node("alpha");
    fixture.lose_lease(LeaseReason::Leaving);
    fixture.set_holder(None, 0);
    let published = fixture.transitions.take_due(Instant::NEVER, false);
    let mut lines = past(&[("started", "a"), ("ended", "")]);
    lines.extend(
        published
            .into_iter()
            .map(|transition| Event::at(Instant(2), EventKind::Moved(transition)).to_json().into()),
    );
    for (boot, cause) in [("a", Cause::Stopped), ("b", Cause::Rebooted)] {
        let (mut transitions, last) = TransitionHistory::from_events(&lines);
        let boot = Boot { id: boot.to_owned(), booted_at: Timestamp::now() };
        transitions.record_fresh_start(&last, &boot, clock::now(), &fixture.settings);
        assert_eq!(transitions.last("web").map(|transition| &transition.cause), Some(&Known(cause)));
        fixture.transitions = transitions;
        fixture.now = clock::now();
        fixture.set_holder(Some(BETA), SECOND);
        assert_eq!(fixture.published().remove(0).to.as_deref(), Some("beta"), "it is seen only now");
    }
}

#[test]
fn a_transition_without_an_outage_does_not_get_a_later_one() {
    let mut alpha = Fixture::for_node("alpha");
    alpha.lose_lease(LeaseReason::Leaving);
    alpha.set_holder(None, 0);
    alpha.set_holder(Some(ALPHA), SECOND);
    // A restarted agent knows only the recorded transitions.
    alpha.transitions.loss_causes.clear();
    alpha.advance(Duration::from_secs(30));
    alpha.end_outage(ALPHA, ALPHA, 1_300);
    assert_eq!(alpha.outages(), [("alpha", "alpha", 1_300)]);
    let listed: Vec<_> = alpha
        .transitions
        .list(None)
        .into_iter()
        .map(|transition| (transition.cause, transition.outage))
        .collect();
    assert_eq!(
        listed,
        [(Known(Cause::Unknown), Some(Duration::from_millis(1_300))), (Known(Cause::Stopped), None)]
    );
}

/// alpha keeps reporting why it lost the group earlier, while beta was down.
#[test]
fn a_report_about_an_earlier_lease_does_not_start_an_outage() {
    let mut beta = Fixture::for_node("beta");
    beta.transitions = TransitionHistory::from_events(&past(&[("started", "a")])).0;
    let until_ns = beta.now.0;
    beta.advance(Duration::from_secs(100));
    beta.set_holder(Some(ALPHA), SECOND);
    beta.receive_served_until(Cause::Takeover, "", until_ns);
    beta.advance(Duration::from_secs(100));
    beta.set_holder(Some(BETA), SECOND + FIRST);
    beta.end_outage(ALPHA, BETA, 300);
    beta.advance(CAUSE_TIMEOUT);
    assert_eq!(beta.outages(), [("alpha", "beta", 300)]);
}

/// No node can add the group's virtual IP, so each tries in turn.
#[test]
fn a_cascade_of_failovers_is_listed_once() {
    let mut fixture = Fixture::for_node("gamma");
    let why = |node: &str| format!("address 10.0.0.100 failed on {node}: there is no interface eth9");
    let what = "address 10.0.0.100: there is no interface eth9";
    let mut epoch = FIRST;
    for round in 0..20 {
        let (holder, next) = if round % 2 == 0 { (ALPHA, BETA) } else { (BETA, ALPHA) };
        fixture.set_holder(None, 0);
        fixture.receive_cause(holder, epoch, Cause::Failed, 1, what);
        epoch += 1 << 8;
        fixture.set_holder(Some(next), epoch);
        fixture.published();
        fixture.advance(Duration::from_secs(2));
    }
    let transitions = fixture.transitions.list(Some("web"));
    let [only] = &transitions[..] else { panic!("{transitions:#?}") };
    assert_eq!((&*only.from, &only.to, only.epoch), ("alpha", &None, FIRST));
    assert_eq!(only.why, format!("{}; {}", why("alpha"), why("beta")));

    // The operator has fixed alpha, which now holds the group.
    fixture.end_outage(ALPHA, ALPHA, 40_000);
    fixture.advance(Duration::from_secs(60));
    assert_eq!(fixture.outages().len(), 1);
    let transitions = fixture.transitions.list(Some("web"));
    let [only] = &transitions[..] else { panic!("{transitions:#?}") };
    assert_eq!((only.to.as_deref(), only.outage), (Some("alpha"), Some(Duration::from_secs(40))));
    // The next failure is a separate entry.
    fixture.set_holder(None, 0);
    fixture.receive_cause(ALPHA, epoch, Cause::Failed, 1, what);
    fixture.set_holder(Some(BETA), epoch + (1 << 8));
    assert_eq!(fixture.transitions.list(Some("web")).len(), 2);
}

/// beta acquires the group, and an operator moves it back before beta's services have started.
#[test]
fn an_outage_that_spans_two_transitions_is_attached_to_the_last_and_counted_once() {
    let [mut alpha, mut gamma] = ["alpha", "gamma"].map(Fixture::for_node);
    for node in [&mut alpha, &mut gamma] {
        node.receive_cause(ALPHA, FIRST, Cause::Stalled, 840, "");
        node.set_holder(Some(BETA), SECOND);
        node.advance(Duration::from_secs(20));
        node.receive_cause(BETA, SECOND, Cause::Standby, 0, "maria");
        node.set_holder(Some(ALPHA), SECOND + 256);
        node.advance(Duration::from_secs(10));
        node.end_outage(ALPHA, ALPHA, 30_000);
    }
    assert_eq!(alpha.outages(), [("alpha", "alpha", 30_000)]);
    gamma.receive_report(ALPHA, &alpha);
    gamma.advance(Duration::from_secs(60));
    assert_eq!(gamma.outages(), [("alpha", "alpha", 30_000)]);
    for node in [alpha, gamma] {
        let listed = node.transitions.list(Some("web"));
        let listed: Vec<_> = listed.iter().map(|transition| (&*transition.from, transition.outage)).collect();
        assert_eq!(listed, [("beta", Some(Duration::from_secs(30))), ("alpha", None)]);
    }
}

/// A report lists the last few transitions, and can arrive after the next one.
#[test]
fn a_repeated_report_does_not_replace_a_later_outage() {
    let [mut beta, mut gamma] = ["beta", "gamma"].map(Fixture::for_node);
    for node in [&mut beta, &mut gamma] {
        node.receive_cause(ALPHA, FIRST, Cause::Standby, 0, "maria");
        node.set_holder(Some(BETA), SECOND);
        node.end_outage(ALPHA, BETA, 1100);
    }
    beta.outages();
    gamma.receive_report(BETA, &beta);
    assert_eq!(gamma.outages(), [("alpha", "beta", 1100)]);

    gamma.advance(Duration::from_secs(5));
    gamma.set_holder(Some(ALPHA), SECOND + 256);
    gamma.set_holder(Some(BETA), SECOND + 512);
    gamma.end_outage(ALPHA, BETA, 3);
    gamma.receive_report(BETA, &beta);
    gamma.advance(Duration::from_secs(60));
    assert_eq!(gamma.outages(), [("alpha", "beta", 3)]);
}

/// At cluster startup, no outage has been measured yet.
#[test]
fn a_later_failure_is_not_merged_into_the_first_transition() {
    let mut fixture = Fixture::for_node("beta");
    fixture.set_holder(Some(BETA), SECOND);
    fixture.advance(Duration::from_secs(60));
    fixture.observe(&failure());
    fixture.end_outage(BETA, BETA, 2500);
    fixture.outages();
    let transitions = fixture.transitions.list(Some("web"));
    let transitions: Vec<_> =
        transitions.iter().map(|transition| (&*transition.from, transition.to.as_deref())).collect();
    assert_eq!(transitions, [("beta", Some("beta")), ("alpha", Some("beta"))]);
}
