//! Tests the replication controller: promotion, demotion, the sync set, stalls and resyncs.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;
use core::time::Duration;

use super::{Controller, Phase, Remote};
use crate::base::Instant;
use crate::replication::decision::{Action, Failure, Notice, Report, Service, Shutdown, Stall};
use crate::replication::desired::{ClusterView, DesiredState, Goal};
use crate::replication::observation::{
    Capabilities, Connection, Data, Dataset, ErrorKind, History, Hold, Lock, Observation, Peer, PrimaryState,
    Probes, Progress, Readiness, ReplicaState, Role, Server, Upstream, Wait, WriteBlock,
};
use crate::replication::state::PersistentState;
use crate::replication::watermark::Watermarks;

mod watermarks;

const ON_DISK: Capabilities = Capabilities::POSTGRESQL;
const IN_MEMORY: Capabilities = Capabilities::REDIS;
const SERVE: Goal = Goal::Primary { attempt: 1 };

fn beta() -> String {
    "beta".to_owned()
}

fn at(millis: u64) -> Instant {
    Instant::ZERO.after(Duration::from_millis(1_000_000 + millis))
}

/// Returns a primary at `position`, with beta's position if beta is connected.
fn primary(position: u64, replica: Option<u64>) -> PrimaryState {
    let connection = replica.map(|flushed| Connection {
        name: beta(),
        id: "7".to_owned(),
        is_streaming: true,
        sent: Some(position),
        flushed: Some(flushed),
        replayed: Some(flushed),
        lag: position.checked_sub(flushed),
    });
    PrimaryState {
        position,
        reads_settings: true,
        connections: connection.into_iter().collect(),
        ..PrimaryState::default()
    }
}

fn replica(is_streaming: bool) -> Server {
    Server::Replica(ReplicaState {
        is_streaming,
        awaits_data: true,
        is_promotable: true,
        ..ReplicaState::default()
    })
}

fn upstream(history: History) -> Upstream {
    Upstream::Primary {
        history,
        is_checkpointed: true,
    }
}

fn follow(upstream: Option<String>) -> Action {
    Action::Follow {
        upstream,
        may_restart: true,
    }
}

fn lead() -> Action {
    Action::Lead {
        disconnect: Vec::new(),
        is_switchover_pending: false,
    }
}

/// The controller of alpha, in a synchronous pair with beta. Its state is stored on request, and its server
/// applies the standby settings at once.
struct Node {
    controller: Controller,
    desired: DesiredState,
    observation: Observation,
    probes: Probes,
}

impl Node {
    fn new(capabilities: Capabilities, goal: Goal, server: Server, data: Data) -> Self {
        let holder = if goal == Goal::Replica {
            beta()
        } else {
            "alpha".to_owned()
        };
        let is_synchronous = !capabilities.is_volatile;
        let desired = DesiredState {
            goal,
            node: "alpha".to_owned(),
            peers: [beta()].into(),
            is_synchronous,
            in_maintenance: false,
            stall_timeout: Duration::from_secs(30),
            recovery_timeout: None,
            max_lag: None,
            watermarks: Watermarks::default(),
            cluster: Some(ClusterView {
                holder: Some(holder),
                can_commit_without_predecessor: true,
                ..ClusterView::default()
            }),
        };
        let stored = PersistentState {
            standbys: [beta()].into_iter().filter(|_| is_synchronous).collect(),
            ..PersistentState::default()
        };
        let observation = Observation {
            server,
            data,
            stored: Some(stored),
            ..Observation::default()
        };
        Self {
            controller: Controller::new(capabilities, at(0)),
            desired,
            observation,
            probes: Probes::default(),
        }
    }

    /// Returns a primary that serves, with beta in sync at position 100.
    fn serving() -> Self {
        let mut node = Self::new(ON_DISK, SERVE, Server::Unresponsive, Data::Primary);
        assert_eq!(node.lead(primary(100, Some(100)), 0), lead());
        assert_eq!(
            (node.report().service, node.report().sync_set.version),
            (Service::Primary, 0)
        );
        node
    }

    fn step(&mut self, millis: u64) -> Action {
        self.controller.watch(self.probes, &self.desired, at(millis));
        self.controller
            .observed(&self.observation, &self.desired, at(millis));
        let decision = self.controller.step(&self.observation, &self.desired, at(millis));
        if decision.must_store {
            self.observation.stored = Some(self.controller.state().clone());
        }
        decision.action
    }

    fn lead(&mut self, primary: PrimaryState, millis: u64) -> Action {
        let standbys = self.observation.stored.clone().unwrap_or_default().standbys;
        self.observation.server = Server::Primary(PrimaryState { standbys, ..primary });
        self.step(millis)
    }

    fn done(&mut self, action: &Action, millis: u64) {
        self.controller
            .finished(action, Ok(Progress::Done), &self.desired, at(millis));
    }

    fn report(&self) -> &Report {
        self.controller.report()
    }

    fn cluster(&mut self) -> &mut ClusterView {
        self.desired.cluster.as_mut().unwrap()
    }

    /// Commits the reported sync set, as a majority would.
    fn commit(&mut self) {
        self.cluster().committed = self.report().sync_set.version;
    }

    fn waits_for_beta(&self) -> bool {
        self.controller.state().standbys.contains("beta")
    }
}

/// Each row begins with a new controller, as after a restart of the executor.
#[test]
fn the_phase_and_the_action_follow_from_the_goal_and_the_observation() {
    use History::{Ahead, Broken, Diverged, Foreign, Shared};
    use Phase::{Demoting, Primary, Promoting, Replica, Stopped};
    let down = Server::Stopped(Hold::None);
    let held = Server::Stopped(Hold::Expected);
    let writable = Server::Primary(primary(9, Some(9)));
    let dormant = Server::Primary(PrimaryState {
        is_read_only: true,
        ..primary(9, None)
    });
    let start = |role| Action::Start { role, upstream: None };
    let rewind = Action::Rewind { from: beta() };
    let clone = Action::Clone { from: beta() };
    let none = Upstream::Unknown;
    let young = Upstream::Primary {
        history: Shared,
        is_checkpointed: false,
    };
    #[rustfmt::skip]
    let table = [
        (SERVE,         replica(true),        Data::Replica, none,               Promoting, Action::PreparePromotion),
        (SERVE,         Server::Refusing,     Data::Replica, none,               Promoting, Action::PreparePromotion),
        (SERVE,         writable.clone(),     Data::Primary, none,               Primary,   lead()),
        (SERVE,         Server::Refusing,     Data::Primary, none,               Primary,   lead()),
        (SERVE,         dormant.clone(),      Data::Primary, none,               Primary,   Action::ResumeWrites),
        (SERVE,         down.clone(),         Data::Primary, none,               Stopped,   start(Role::Primary)),
        (SERVE,         down.clone(),         Data::Replica, none,               Stopped,   start(Role::Replica)),
        (SERVE,         down.clone(),         Data::Damaged, none,               Stopped,   Action::Wait),
        (SERVE,         down.clone(),         Data::Absent,  none,               Stopped,   Action::Wait),
        (Goal::Observe, writable.clone(),     Data::Primary, none,               Primary,   lead()),
        (Goal::Observe, dormant.clone(),      Data::Primary, none,               Replica,   Action::Wait),
        (Goal::Observe, down.clone(),         Data::Primary, none,               Stopped,   Action::Wait),
        (Goal::Idle,    writable.clone(),     Data::Primary, none,               Demoting,  Action::StopWrites),
        (Goal::Idle,    down.clone(),         Data::Primary, none,               Stopped,   Action::Wait),
        (Goal::Replica, writable,             Data::Primary, none,               Demoting,  Action::Demote(Shutdown::Immediate)),
        (Goal::Replica, dormant,              Data::Primary, none,               Demoting,  Action::Demote(Shutdown::Immediate)),
        (Goal::Replica, down.clone(),         Data::Primary, none,               Stopped,   start(Role::Replica)),
        (Goal::Replica, down.clone(),         Data::Primary, young,              Stopped,   Action::Wait),
        (Goal::Replica, down.clone(),         Data::Primary, upstream(Shared),   Stopped,   rewind.clone()),
        (Goal::Replica, down.clone(),         Data::Primary, upstream(Foreign),  Stopped,   Action::Wait),
        (Goal::Replica, down.clone(),         Data::Replica, upstream(Shared),   Stopped,   start(Role::Replica)),
        (Goal::Replica, held,                 Data::Replica, upstream(Shared),   Stopped,   Action::Wait),
        (Goal::Replica, down.clone(),         Data::Damaged, none,               Stopped,   Action::Wait),
        (Goal::Replica, down.clone(),         Data::Damaged, upstream(Shared),   Stopped,   clone.clone()),
        (Goal::Replica, down,                 Data::Absent,  upstream(Shared),   Stopped,   clone.clone()),
        (Goal::Replica, replica(true),        Data::Replica, none,               Replica,   follow(Some(beta()))),
        (Goal::Replica, replica(false),       Data::Replica, none,               Replica,   follow(None)),
        (Goal::Replica, replica(false),       Data::Replica, upstream(Shared),   Replica,   follow(Some(beta()))),
        (Goal::Replica, replica(false),       Data::Replica, upstream(Ahead),    Replica,   follow(None)),
        (Goal::Replica, replica(true),        Data::Replica, upstream(Diverged), Replica,   rewind),
        (Goal::Replica, replica(false),       Data::Replica, upstream(Broken),   Replica,   clone),
        (Goal::Replica, Server::Unresponsive, Data::Replica, upstream(Shared),   Replica,   Action::Wait),
    ];
    for (goal, server, data, upstream, phase, action) in table {
        let mut node = Node::new(ON_DISK, goal, server, data);
        node.observation.upstream = upstream;
        assert_eq!(
            (node.step(0), node.controller.phase()),
            (action, phase),
            "{goal:?} {:?}",
            node.observation
        );
    }
}

#[test]
fn promotion_waits_for_the_empty_sync_set_and_is_repeated_until_observed() {
    let mut node = Node::new(ON_DISK, SERVE, replica(false), Data::Replica);
    assert_eq!(node.step(0), Action::PreparePromotion);
    node.done(&Action::PreparePromotion, 0);
    assert_eq!(node.step(1), Action::Wait);
    assert!(node.report().sync_set.version > 0 && node.report().sync_set.nodes.is_empty());
    assert_eq!(
        (node.step(1000), &node.report().notice),
        (Action::Wait, &Some(Notice::NoMajority))
    );
    node.commit();
    assert_eq!(
        [node.step(1001), node.step(1006)],
        [Action::Promote, Action::Promote]
    );
    assert!(node.report().needs_sigcont, "a process may be stopped");
    node.lead(primary(9, None), 1011);
    assert!(node.report().service == Service::Primary && !node.waits_for_beta());
}

#[test]
fn a_server_that_cannot_be_promoted_does_not_keep_its_peer_from_serving() {
    let mut node = Node::new(ON_DISK, SERVE, Server::Refusing, Data::Replica);
    node.step(0);
    node.controller.finished(
        &Action::PreparePromotion,
        Err(ErrorKind::Refused),
        &node.desired,
        at(0),
    );
    assert!(node.report().failure.is_some() && node.report().sync_set.includes("beta"));

    // This one has emptied the sync set before it finds that it cannot apply its log.
    let mut node = Node::new(ON_DISK, SERVE, replica(false), Data::Replica);
    node.step(0);
    node.commit();
    node.controller.finished(
        &Action::PreparePromotion,
        Err(ErrorKind::Corrupt),
        &node.desired,
        at(1),
    );
    node.step(2);
    assert!(
        node.report().is_outdated
            && node.report().sync_set.nodes.contains("beta")
            && node.report().failure.is_none()
    );
    node.commit();
    node.step(3);
    assert_eq!(
        node.report().failure,
        Some((1, Failure::Engine(ErrorKind::Corrupt)))
    );
}

#[test]
fn commits_stop_waiting_for_a_dead_replica_only_once_a_majority_knows() {
    for goal in [SERVE, Goal::Observe] {
        let mut node = Node::serving();
        node.desired.goal = goal;
        node.desired.in_maintenance = goal == Goal::Observe;
        node.cluster().dead.insert(beta());
        assert_eq!(
            node.lead(primary(100, Some(100)), 1),
            Action::Lead {
                disconnect: vec!["7".to_owned()],
                is_switchover_pending: false
            }
        );
        assert!(!node.report().sync_set.includes("beta") && node.waits_for_beta());
        node.commit();
        node.lead(primary(100, None), 2);
        assert!(!node.waits_for_beta());
    }
}

#[test]
fn replica_is_dropped_when_it_stops_confirming_and_rejoins_only_with_little_lag() {
    let mut node = Node::serving();
    // Columns: time in ms, the positions of alpha and beta, beta is in sync, beta is a synchronous standby.
    #[rustfmt::skip]
    let table = [
        (1000, 200,  100,  true,  true),
        (3900, 200,  100,  true,  true),
        (4000, 200,  100,  false, true),
        (4001, 200,  100,  false, false),
        (5000, 5000, 300,  false, false),
        (6000, 6000, 3000, false, false),
        (7000, 7000, 6900, false, false),
        (7100, 7100, 7000, false, true),
        (7101, 7200, 7200, false, true),
        (7300, 7300, 7250, false, true),
        (7301, 7400, 7300, true,  true),
    ];
    for (millis, position, confirmed, is_in_sync, is_standby) in table {
        node.lead(primary(position, Some(confirmed)), millis);
        assert_eq!(
            (node.report().sync_set.includes("beta"), node.waits_for_beta()),
            (is_in_sync, is_standby),
            "{millis}"
        );
        node.commit();
    }
}

#[test]
fn a_recovered_primary_admits_clients_once_its_standby_has_caught_up_or_is_dropped() {
    for does_return in [true, false] {
        let mut node = Node::serving();
        let recovered = |replica| PrimaryState {
            run: "2".to_owned(),
            ..primary(105, replica)
        };
        node.lead(recovered(None), 100);
        assert_eq!(node.report().service, Service::Starting);
        node.lead(recovered(does_return.then_some(100)), 1200);
        assert_eq!(node.report().service, Service::Starting);
        if !does_return {
            node.commit();
        }
        node.lead(recovered(does_return.then_some(105)), 1300);
        assert_eq!(node.report().service, Service::Primary);
    }
}

#[test]
fn a_recovered_primary_waits_for_a_reconnect_only_if_it_reuses_positions() {
    for reuses_positions in [true, false] {
        let capabilities = Capabilities {
            reuses_positions,
            ..ON_DISK
        };
        let mut node = Node::new(capabilities, SERVE, Server::Unresponsive, Data::Primary);
        node.lead(primary(105, None), 0);
        assert_eq!(node.report().sync_set.includes("beta"), reuses_positions);
        assert_eq!(node.report().service, Service::Starting);
    }
}

#[test]
fn a_switchover_waits_for_the_replica_and_can_be_cancelled() {
    for (confirmed, expected) in [(105, Action::Demote(Shutdown::Orderly)), (101, Action::Wait)] {
        let mut node = Node::serving();
        let frozen = |confirmed| PrimaryState {
            is_read_only: true,
            ..primary(105, Some(confirmed))
        };
        node.desired.goal = Goal::Replica;
        assert_eq!(node.lead(primary(105, Some(100)), 10), Action::StopWrites);
        node.done(&Action::StopWrites, 10);
        assert_eq!(
            [node.lead(frozen(100), 15), node.lead(frozen(101), 900)],
            [Action::Wait, Action::Wait]
        );
        assert_eq!(node.lead(frozen(confirmed), 1900), expected);
        assert_eq!(node.report().sync_set.includes("beta"), confirmed == 105);
        node.desired.goal = Goal::Observe;
        assert_eq!(node.lead(frozen(confirmed), 1910), Action::ResumeWrites);
    }
}

#[test]
fn demotion_stops_writes_if_a_dead_standby_returns() {
    let mut node = Node::serving();
    // Only beta's agent is dead: its server connects again.
    node.cluster().dead.insert(beta());
    node.lead(primary(100, None), 100);
    node.desired.goal = Goal::Replica;
    assert_eq!(node.lead(primary(110, Some(100)), 200), Action::Wait);
    node.cluster().dead.clear();
    assert_eq!(node.lead(primary(120, Some(110)), 300), Action::StopWrites);
}

#[test]
fn switchover_of_a_busy_pair_times_out_before_writes_stop() {
    let mut node = Node::serving();
    let busy = PrimaryState {
        readiness: Readiness::Busy,
        ..primary(100, Some(100))
    };
    node.cluster().is_switchover_pending = true;
    for (millis, must_prepare) in [(0, true), (29_000, true), (30_000, false)] {
        node.lead(busy.clone(), millis);
        assert_eq!(node.report().must_prepare, must_prepare);
    }
    node.desired.goal = Goal::Replica;
    assert_eq!(node.lead(busy, 30_010), Action::Wait);
    assert!(!node.report().sync_set.includes("beta"));
}

#[test]
fn a_primary_with_a_hung_disk_is_reported_keeps_its_sync_set_and_is_killed_for_the_failover() {
    let mut node = Node::serving();
    node.probes.disk_since = Some(at(1000));
    // The primary counts a commit that it cannot send, and then loses its replica.
    for (millis, replica, stall, is_last_resort) in [
        (2000, Some(100), None, false),
        (3500, Some(100), Some(Stall::Disk), false),
        (30_900, None, Some(Stall::Disk), false),
        (31_000, None, Some(Stall::Disk), true),
    ] {
        node.lead(primary(101, replica), millis);
        assert_eq!(
            (node.report().stall, node.report().is_last_resort),
            (stall, is_last_resort),
            "{millis}"
        );
        assert!(node.report().sync_set.includes("beta") && node.report().service == Service::Primary);
    }
    node.desired.goal = Goal::Replica;
    assert!(node.controller.must_kill(&node.desired, at(31_010)));
    node.observation.server = Server::Unresponsive;
    assert_eq!(node.step(31_010), Action::Kill);
    node.done(&Action::Kill, 31_010);
    node.step(32_000);
    assert_eq!(
        node.report().service,
        Service::Stopped,
        "although the disk still holds its processes"
    );
}

#[test]
fn a_slow_primary_that_makes_progress_is_never_replaced() {
    let mut node = Node::serving();
    node.probes.disk_since = Some(at(0));
    for second in 1..300 {
        node.observation.durable = second / 20;
        node.lead(
            PrimaryState {
                waiting: Some((Wait::Disk, second / 20)),
                ..primary(100, Some(100))
            },
            second * 1000,
        );
        assert!(
            !node.report().is_last_resort && node.report().service == Service::Primary,
            "{second}"
        );
    }
}

#[test]
fn slow_standby_that_makes_progress_causes_no_failover() {
    let mut node = Node::serving();
    for second in 1..100 {
        let waiting = Some((Wait::Standby, 1));
        node.lead(
            PrimaryState {
                waiting,
                ..primary(1000, Some(100 + second))
            },
            second * 1000,
        );
        assert!(!node.report().is_last_resort, "{second}");
    }
    assert_eq!(node.report().stall, Some(Stall::Standby));
}

#[test]
fn primary_with_hung_logins_gets_sigcont_then_failover_then_restart() {
    let mut node = Node::serving();
    node.probes.login_since = Some(at(0));
    for (millis, must_wake, is_last_resort, service) in [
        (1900, false, false, Service::Primary),
        (2000, true, false, Service::Primary),
        (30_000, true, true, Service::Primary),
        (35_000, true, true, Service::Hung),
    ] {
        node.lead(primary(100, Some(100)), millis);
        let report = node.report();
        assert_eq!(
            (report.needs_sigcont, report.is_last_resort, report.service),
            (must_wake, is_last_resort, service),
            "{millis}"
        );
    }
    node.probes.is_refused = true;
    node.lead(primary(100, Some(100)), 36_000);
    assert!(
        !node.report().is_last_resort && node.report().notice == Some(Notice::LoginRefused),
        "another node would refuse them, too"
    );
}

#[test]
fn hung_logins_cause_no_failover_while_commits_advance() {
    let mut node = Node::serving();
    node.probes.login_since = Some(at(0));
    for (seconds, commits, is_last_resort) in [(20, 1, false), (49, 2, false), (78, 2, false), (79, 2, true)]
    {
        node.observation.commits = commits;
        node.lead(primary(100, Some(100)), seconds * 1000);
        let report = node.report();
        assert_eq!(
            (report.stall, report.is_last_resort),
            (Some(Stall::Login), is_last_resort),
            "{seconds}"
        );
    }
}

#[test]
fn a_disk_that_hangs_in_a_start_is_reported_although_no_observation_completes() {
    let mut node = Node::new(ON_DISK, SERVE, Server::Stopped(Hold::None), Data::Primary);
    assert_matches!(node.step(0), Action::Start { .. });
    node.probes.disk_since = Some(at(500));
    node.controller.watch(node.probes, &node.desired, at(2500));
    assert!(node.report().is_last_resort);
}

#[test]
fn locked_writers_are_reported_only_without_commits_and_cause_no_failover() {
    let mut node = Node::serving();
    // Columns: time in seconds, commits, the lock that a writer waits for, it is reported.
    #[rustfmt::skip]
    let table = [
        (100, 0, None,              false),
        (101, 0, Some(Lock::Row),   false),
        (106, 1, Some(Lock::Row),   false),
        (111, 1, Some(Lock::Row),   true),
        (112, 1, Some(Lock::Table), false),
        (900, 1, Some(Lock::Table), true),
        (901, 1, None,              false),
    ];
    for (seconds, commits, awaited_lock, is_reported) in table {
        node.observation.commits = commits;
        node.lead(
            PrimaryState {
                awaited_lock,
                ..primary(100, Some(100))
            },
            seconds * 1000,
        );
        let report = node.report();
        assert_eq!(
            report.notice,
            awaited_lock.filter(|_| is_reported).map(Notice::WritersLocked),
            "{seconds}"
        );
        assert!(
            !report.is_last_resort && report.service == Service::Primary,
            "{seconds}"
        );
    }
}

#[test]
fn a_long_recovery_gives_way_only_to_an_in_sync_replica_and_not_twice_in_a_row() {
    type Change = fn(&mut Node);
    let table: [(&str, Change, bool); 4] = [
        ("beta is in sync", |_| {}, true),
        ("no timeout", |node| node.desired.recovery_timeout = None, false),
        (
            "beta is dead",
            |node| _ = node.cluster().dead.insert(beta()),
            false,
        ),
        (
            "beta has left the sync set",
            |node| _ = [10, 2000].map(|millis| node.lead(primary(100, None), millis)),
            false,
        ),
    ];
    for (case, change, gives_way) in table {
        let mut node = Node::serving();
        node.desired.recovery_timeout = Some(Duration::from_secs(1));
        change(&mut node);
        node.observation.server = Server::Starting { is_replaying: false };
        for (millis, expected) in [(3000, false), (3900, false), (4000, gives_way)] {
            node.step(millis);
            assert_eq!(node.report().is_last_resort, expected, "{case} at {millis}");
        }
        node.desired.goal = Goal::Replica;
        assert_eq!(node.step(4010) == Action::Kill, gives_way, "{case}");

        node.desired.goal = Goal::Primary { attempt: 2 };
        for (millis, expected) in [(60_000, false), (700_000, gives_way)] {
            node.observation.server = Server::Refusing;
            node.step(millis);
            node.observation.server = Server::Starting { is_replaying: false };
            node.step(millis);
            node.step(millis + 5000);
            assert_eq!(node.report().is_last_resort, expected, "{case} at {millis}");
        }
    }
}

#[test]
fn a_replica_with_a_backlog_does_not_replace_a_recovering_primary() {
    for (has_backlog, is_dead, expected) in [(true, false, true), (false, false, false), (true, true, false)]
    {
        let server = Server::Replica(ReplicaState {
            has_backlog,
            ..ReplicaState::default()
        });
        let mut node = Node::new(ON_DISK, Goal::Replica, server, Data::Replica);
        node.desired.recovery_timeout = Some(Duration::from_secs(1));
        node.cluster().dead.extend(is_dead.then(beta));
        node.step(0);
        assert_eq!(node.report().is_last_resort, expected);
    }
}

#[test]
fn stalled_primary_is_a_last_resort_until_another_node_holds_the_group() {
    let mut node = Node::serving();
    node.probes.login_since = Some(at(0));
    node.lead(primary(100, Some(100)), 30_000);
    node.desired.goal = Goal::Replica;
    assert_eq!(node.step(30_010), Action::Kill);
    node.done(&Action::Kill, 30_010);
    assert!(node.report().is_last_resort);
    node.probes.login_since = None;
    node.observation.server = Server::Stopped(Hold::None);
    for (holder, is_last_resort) in [(None, true), (Some(beta()), false)] {
        node.desired.cluster.as_mut().unwrap().holder = holder;
        node.step(30_020);
        assert_eq!(node.report().is_last_resort, is_last_resort);
    }
}

#[test]
fn in_maintenance_nothing_is_started_but_a_restarted_primary_is_reopened() {
    let dormant = Server::Primary(PrimaryState {
        is_read_only: true,
        ..primary(9, None)
    });
    for (goal, server, data, expected) in [
        (
            Goal::Replica,
            Server::Stopped(Hold::None),
            Data::Replica,
            Action::Wait,
        ),
        (
            Goal::Replica,
            Server::Stopped(Hold::None),
            Data::Absent,
            Action::Wait,
        ),
        (
            Goal::Observe,
            Server::Stopped(Hold::None),
            Data::Primary,
            Action::Wait,
        ),
        (Goal::Observe, replica(false), Data::Replica, Action::Wait),
        (Goal::Observe, dormant, Data::Primary, Action::ResumeWrites),
    ] {
        let mut node = Node::new(ON_DISK, goal, server, data);
        node.desired.in_maintenance = true;
        node.observation.upstream = upstream(History::Shared);
        assert_eq!(node.step(0), expected, "{:?}", node.observation);
    }
}

#[test]
fn a_restarted_in_memory_server_is_compared_with_every_living_node() {
    let dataset = |offset| Dataset {
        id: "a".to_owned(),
        offset,
        has_keys: true,
        ..Dataset::default()
    };
    let answers = |offset| Peer::Answers {
        dataset: dataset(offset),
        is_member: true,
    };
    for (peer, action, is_outdated) in [
        (answers(5), Action::PreparePromotion, false),
        (answers(6), Action::Wait, true),
        (Peer::Unreachable, Action::Wait, false),
    ] {
        let restarted = ReplicaState {
            run: "2".to_owned(),
            is_promotable: true,
            dataset: dataset(5),
            ..ReplicaState::default()
        };
        let mut node = Node::new(IN_MEMORY, SERVE, Server::Replica(restarted), Data::Replica);
        // Before the restart, only this node had everything.
        node.observation.stored = Some(PersistentState {
            run: "1".to_owned(),
            ..PersistentState::from_sync_set_line("4 4")
        });
        assert_eq!(
            node.controller.observed(&node.observation, &node.desired, at(0)),
            Remote::Peers(vec![beta()])
        );
        node.observation.peers = Some(BTreeMap::from([(beta(), peer)]));
        assert_eq!((node.step(0), node.report().is_outdated), (action, is_outdated));
        assert_eq!(node.report().sync_set.nodes.contains("beta"), is_outdated);
    }
}

/// Returns a node whose empty in-memory server has restarted. It replicated from beta until second 100, when
/// beta failed.
fn restarted_after_replicating() -> Node {
    let mut node = Node::new(IN_MEMORY, Goal::Replica, replica(true), Data::Replica);
    assert_eq!(node.step(100_000), follow(Some(beta())));
    node.desired.goal = SERVE;
    node.cluster().holder = Some("alpha".to_owned());
    node.cluster().dead.insert(beta());
    node.observation.server = Server::Primary(primary(9, None));
    assert_eq!(node.step(101_000), lead());
    node.observation.server = Server::Replica(ReplicaState {
        run: "2".to_owned(),
        is_promotable: true,
        ..ReplicaState::default()
    });
    node.observation.peers = Some(BTreeMap::new());
    node
}

#[test]
fn a_restarted_in_memory_server_waits_for_the_dead_primary_that_it_replaced() {
    let mut node = restarted_after_replicating();
    assert_eq!(node.step(114_999), Action::Wait);
    assert_eq!(node.report().notice, Some(Notice::PeerUnreachable(beta())));
    assert_eq!(node.step(115_000), Action::PreparePromotion);
}

#[test]
fn a_restarted_in_memory_server_waits_until_a_returning_primary_is_demoted() {
    // Columns: the peer has keys, it is a replica of the group, the time, the action, the peer is to serve.
    for (has_keys, is_member, millis, action, is_outdated) in [
        (true, false, 114_999, Action::Wait, false),
        (true, true, 114_999, Action::Wait, true),
        (true, false, 115_000, Action::PreparePromotion, false),
        (false, false, 102_000, Action::PreparePromotion, false),
    ] {
        let mut node = restarted_after_replicating();
        node.cluster().dead.clear();
        let dataset = Dataset {
            id: "a".to_owned(),
            offset: 9,
            has_keys,
            ..Dataset::default()
        };
        node.observation.peers = Some(BTreeMap::from([(beta(), Peer::Answers { dataset, is_member })]));
        assert_eq!(
            (node.step(millis), node.report().is_outdated),
            (action, is_outdated),
            "{has_keys} {is_member} {millis}"
        );
    }
}

#[test]
fn data_that_was_seen_ahead_is_never_resynced_until_the_primary_has_it() {
    let mut node = Node::new(ON_DISK, Goal::Replica, replica(false), Data::Replica);
    node.observation.upstream = upstream(History::Ahead);
    node.step(0);
    for (minutes, history) in (1..).zip([
        History::Shared,
        History::Shared,
        History::Diverged,
        History::Broken,
    ]) {
        node.controller = Controller::new(ON_DISK, at(0));
        node.observation.upstream = upstream(history);
        for millis in [0, 59_000] {
            assert_eq!(node.step(minutes * 60_000 + millis), follow(None), "{history:?}");
            assert_eq!(node.report().notice, Some(Notice::Ahead));
        }
    }
    node.observation.upstream = upstream(History::Contained);
    node.observation.server = Server::Replica(ReplicaState::default());
    assert_eq!(node.step(600_000), follow(Some(beta())));
}

#[test]
fn a_failure_leads_to_a_clone_only_with_evidence_and_clones_never_loop() {
    use ErrorKind::{Corrupt, Other};
    use History::{Diverged, Shared};
    let mut node = Node::new(ON_DISK, Goal::Replica, Server::Stopped(Hold::None), Data::Replica);
    let start = Action::Start {
        role: Role::Replica,
        upstream: None,
    };
    let rewind = Action::Rewind { from: beta() };
    let clone = Action::Clone { from: beta() };
    // Columns: time in seconds, the history, the action, and how it fails.
    #[rustfmt::skip]
    let table = [
        (0,   Shared,   &start,        Other),
        (9,   Shared,   &Action::Wait, Other),
        (10,  Shared,   &start,        Other),
        (900, Shared,   &start,        Other),
        (910, Diverged, &rewind,       Other),
        (920, Diverged, &rewind,       Other),
        (930, Diverged, &rewind,       Corrupt),
        (930, Diverged, &clone,        Other),
        (940, Shared,   &start,        Corrupt),
        (950, Shared,   &clone,        Other),
    ];
    for (seconds, history, expected, error) in table {
        node.observation.upstream = upstream(history);
        assert_eq!(node.step(seconds * 1000), *expected, "{seconds}");
        node.controller
            .job_finished(Err(error), &node.desired, at(seconds * 1000));
    }

    let mut node = Node::new(ON_DISK, Goal::Replica, replica(false), Data::Replica);
    node.observation.upstream = upstream(History::Broken);
    for _ in 0..2 {
        assert_eq!(node.step(0), clone);
        node.controller.job_finished(Ok(()), &node.desired, at(0));
        assert_eq!(
            node.controller.step_resync(0, &node.desired, at(0)).action,
            Action::Install
        );
        node.controller.job_finished(Ok(()), &node.desired, at(0));
    }
    node.step(0);
    assert_eq!(node.report().notice, Some(Notice::ClonesExhausted));
}

#[test]
fn rewind_of_corrupt_data_is_not_retried_but_a_refused_clone_is() {
    let mut node = Node::new(ON_DISK, Goal::Replica, Server::Stopped(Hold::None), Data::Primary);
    node.observation.upstream = upstream(History::Shared);
    for millis in [0, 10_000, 20_000, 30_000] {
        assert_eq!(node.step(millis), Action::Rewind { from: beta() });
        node.controller
            .job_finished(Err(ErrorKind::Corrupt), &node.desired, at(millis));
        assert_eq!(node.step(millis), Action::Clone { from: beta() });
        node.controller
            .job_finished(Err(ErrorKind::NeedsOperator), &node.desired, at(millis));
    }
}

#[test]
fn clone_timeout_grows_after_a_failure() {
    let mut node = Node::new(ON_DISK, Goal::Replica, Server::Stopped(Hold::None), Data::Absent);
    node.observation.upstream = upstream(History::Shared);
    node.step(0);
    node.controller
        .job_finished(Err(ErrorKind::Other), &node.desired, at(0));
    node.step(10_000);
    let actions =
        [1_209_000, 1_210_000].map(|millis| node.controller.step_resync(0, &node.desired, at(millis)).action);
    assert_eq!(actions, [Action::Wait, Action::AbortResync]);
}

#[test]
fn starved_replica_is_only_restarted_at_growing_intervals_unless_its_disk_is_full() {
    let mut node = Node::new(ON_DISK, Goal::Replica, replica(false), Data::Replica);
    node.observation.upstream = upstream(History::Shared);
    assert_eq!(
        [node.step(0), node.step(4900)],
        [follow(Some(beta())), follow(Some(beta()))]
    );
    node.observation.write_block = Some(WriteBlock::DiskFull);
    assert_eq!(node.step(5000), follow(Some(beta())));
    node.observation.write_block = None;
    let restarts: Vec<u64> = (6..1000)
        .filter(|seconds| node.step(seconds * 1000) != follow(Some(beta())))
        .collect();
    assert_eq!(restarts, [6, 17, 38, 79, 160, 321, 642, 963]);
    assert_eq!(node.report().notice, Some(Notice::Starved));
    assert_eq!(node.step(2_000_000), Action::Restart);
}

#[test]
fn starved_replica_gets_sigcont_first_and_a_hung_disk_does_not_count() {
    let mut node = Node::new(ON_DISK, Goal::Replica, replica(false), Data::Replica);
    node.observation.upstream = upstream(History::Shared);
    for (millis, is_hung, must_wake) in [
        (0, true, false),
        (20_000, true, false),
        (21_000, false, false),
        (24_000, false, true),
    ] {
        node.probes.disk_since = is_hung.then_some(at(0));
        assert_matches!(node.step(millis), Action::Follow { .. }, "{millis}");
        assert_eq!(node.report().needs_sigcont, must_wake, "{millis}");
    }
    assert_eq!(node.step(26_000), Action::Restart);
}

#[test]
fn start_that_never_began_is_requested_again() {
    for goal in [SERVE, Goal::Replica] {
        let mut node = Node::new(ON_DISK, goal, Server::Stopped(Hold::None), Data::Replica);
        let start = node.step(0);
        assert_matches!(start, Action::Start { .. });
        assert_eq!(node.step(100), Action::Wait);
        node.controller.no_job_runs();
        assert_eq!(node.step(200), start);
    }
}

#[test]
fn a_clone_is_aborted_when_it_stalls_or_its_source_loses_the_group() {
    let mut node = Node::new(ON_DISK, Goal::Replica, Server::Stopped(Hold::None), Data::Absent);
    node.observation.upstream = upstream(History::Shared);
    node.step(0);
    for (seconds, copied, expected) in [
        (500, 7, Action::Wait),
        (1099, 7, Action::Wait),
        (1100, 7, Action::AbortResync),
        (1101, 8, Action::Wait),
    ] {
        assert_eq!(
            node.controller
                .step_resync(copied, &node.desired, at(seconds * 1000))
                .action,
            expected,
            "{seconds}"
        );
    }
    node.cluster().holder = Some("gamma".to_owned());
    assert_eq!(
        node.controller
            .step_resync(9, &node.desired, at(1_102_000))
            .action,
        Action::AbortResync
    );
}

#[test]
fn a_failed_observation_or_store_changes_nothing_that_the_agent_relies_on() {
    let mut node = Node::serving();
    node.cluster().dead.insert(beta());
    let before = node.observation.stored.clone();
    node.lead(primary(100, None), 1);
    node.observation.stored = before;
    node.controller.observed(&node.observation, &node.desired, at(2));
    assert!(
        node.controller
            .step(&node.observation, &node.desired, at(2))
            .must_store,
        "until it is read back"
    );
    node.controller.step_unobserved(ErrorKind::Other, &node.desired);
    assert!(!node.report().sync_set.includes("beta"));
}
