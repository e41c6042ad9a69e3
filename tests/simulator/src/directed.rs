//! Directed tests: each injects a scripted sequence of faults into an idle cluster, under the same invariants
//! as the random runs.
//!
//! Node 0 serves at first. All times are true time.

#![allow(clippy::unwrap_used, reason = "tests")]

use agent_common::{GroupId, NodeId, NodeSet, VersionedSyncSet};
use agent_core::config::{GateKind, Membership, Policy, TieBreak, Timing};
use agent_core::{
    AddressRef, Config, Event, Failure, GroupState, OperatorCommand, ServicesCommand, ServicesReport,
    ServicesState, Snapshot,
};
use test_support::rng::Rng;

use super::machine::{Message, Services};
use super::net::Path;
use super::packet::GROUPS;
use super::plan::{MS, NodeList, Plan, ScenarioKind, US};
use super::report::Invariant;
use super::world::{RunOptions, World};

const WEB: Option<GroupId> = Some(GroupId::FIRST);
pub(super) const ADDRESS: AddressRef = AddressRef { group: GroupId::FIRST, index: 0 };
const KEEPALIVE: u64 = 10 * MS;
const DEADTIME: u64 = 50 * MS;
/// Enough time for the nodes to join, to exchange their claims, and to complete a transition.
pub(super) const CONVERGENCE_TIME: u64 = 300 * MS;
const ALWAYS: Policy = Policy::TwoNode(TieBreak::Always);

/// Returns a plan with `nodes` nodes, one group, and two fault-free links.
pub(super) fn quiet_plan(nodes: u8, policy: Policy) -> Plan {
    let duration = std::time::Duration::from_nanos;
    Plan {
        kind: ScenarioKind::Storm,
        nodes,
        witnesses: 0,
        links: 2,
        groups: 1,
        policy,
        timing: Timing {
            keepalive: duration(KEEPALIVE),
            deadtime: duration(DEADTIME),
            warntime: duration(DEADTIME / 2),
            initdead: duration(10 * DEADTIME),
        },
        auto_failback: false,
        equal_ranks: false,
        has_rollbacks: false,
        replay_every: 0,
        path: Path { delay: 20 * US, jitter: 180 * US, burst: (0, 1024), ..Path::default() },
        interrupted: 0,
        late: 0,
        pings: 0,
        joined: 0,
        slow_link_factor: 1,
        has_node_down: false,
        ..Plan::random(&mut Rng::new(1))
    }
}

/// Starts a cluster and lets it converge. `configure` adjusts each node's configuration.
fn converged(plan: Plan, seed: u64, configure: fn(&mut Config), broken: Option<&'static str>) -> World {
    let options = RunOptions { broken, traced: true, ..RunOptions::default() };
    let mut world = World::from_plan(plan, Rng::new(seed), options, true);
    world.configure = configure;
    (0..world.plan.total()).for_each(|node| world.start(node));
    world.advance(CONVERGENCE_TIME);
    world
}

/// Like [`converged`], and asserts that node 0 serves.
pub(super) fn serving(
    plan: Plan,
    seed: u64,
    configure: fn(&mut Config),
    broken: Option<&'static str>,
) -> World {
    let world = converged(plan, seed, configure, broken);
    assert_eq!(world.served_by(), [0], "the first of `prefer` serves");
    world
}

/// Returns three nodes with a majority quorum and default settings. Node 0 serves.
fn three_nodes() -> World {
    serving(quiet_plan(3, Policy::Majority), 1, |_| {}, None)
}

impl World {
    /// Advances time by `span`, and asserts that no invariant is violated.
    pub(super) fn advance(&mut self, span: u64) {
        self.run(self.now + span);
        let violation = self.violation.take();
        assert!(violation.is_none(), "{violation:?}\n{}", self.take_trace());
    }

    /// Advances time until `condition` holds, for at most 10 s. Returns the elapsed time.
    fn advance_until(&mut self, condition: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !condition(self) {
            assert!(self.now < start + 10_000 * MS, "timed out\n{}", self.take_trace());
            self.advance(50 * US);
        }
        self.now - start
    }

    pub(super) fn served_by(&self) -> Vec<u8> {
        let open = self.machines.iter().filter(|machine| machine.is_open(0, self.now));
        open.map(|machine| machine.id).collect()
    }

    /// Returns the nodes that have the virtual IP on an interface.
    fn nodes_with_vip(&self) -> Vec<u8> {
        self.machines.iter().filter(|machine| machine.has_vip[0]).map(|machine| machine.id).collect()
    }

    /// Waits for an outage to begin and to end. Returns its duration.
    fn measure_outage(&mut self) -> u64 {
        self.advance_until(|world| world.served_by().is_empty());
        self.advance_until(|world| !world.served_by().is_empty())
    }

    /// Advances time by `span`, and returns how often the holder changed.
    pub(super) fn count_transitions(&mut self, span: u64) -> u64 {
        let before = self.oracle.coverage.transitions;
        self.advance(span);
        self.oracle.coverage.transitions - before
    }

    pub(super) fn command(&mut self, node: u8, command: OperatorCommand) {
        self.machines[usize::from(node)].command(command);
        self.wake(node);
    }

    /// Sends an operator command, and returns once it has completed.
    pub(super) fn command_and_wait(&mut self, node: u8, command: OperatorCommand) {
        let done = self.oracle.coverage.done;
        self.command(node, command);
        self.advance_until(|world| world.oracle.coverage.done > done);
    }

    /// Removes the virtual IP behind the agent's back. Every attempt to add it again returns `result`.
    fn remove_vip(&mut self, node: u8, result: Result<(), Failure>) {
        let machine = &mut self.machines[usize::from(node)];
        machine.has_vip[0] = false;
        machine.add_vip_result = result;
        let local = machine.clock.at(self.now);
        machine.agent.as_mut().unwrap().node.handle(Event::Vanished { address: ADDRESS }, local);
        self.wake(node);
    }

    pub(super) fn snapshot(&self, node: u8) -> Snapshot {
        let machine = &self.machines[usize::from(node)];
        let mut snapshot = Snapshot::default();
        machine.agent.as_ref().unwrap().node.snapshot_into(&mut snapshot, machine.clock.at(self.now));
        snapshot
    }
}

#[test]
fn a_dead_holder_is_replaced_shortly_after_the_deadtime() {
    for (nodes, policy) in [(2, ALWAYS), (3, Policy::Majority), (5, Policy::Majority)] {
        for seed in 1..9 {
            let mut world = serving(quiet_plan(nodes, policy), seed, |_| {}, None);
            world.advance(seed * 977 * US);
            world.lose_power(0);
            let elapsed = world.advance_until(|world| !world.served_by().is_empty());
            assert!(elapsed >= DEADTIME - KEEPALIVE - MS, "{elapsed} ns");
            // The margin covers wake-up latency, frame delays, and the round trips of the election.
            assert!(elapsed <= DEADTIME + 15 * MS, "{elapsed} ns");
        }
    }
}

#[test]
fn a_node_that_starts_alone_serves_after_initdead_and_not_before() {
    let initdead = 10 * DEADTIME;
    let mut world = World::from_plan(quiet_plan(2, ALWAYS), Rng::new(1), RunOptions::default(), true);
    world.start(1);
    let elapsed = world.advance_until(|world| !world.served_by().is_empty());
    // The node's clock drifts by at most 0.1 %.
    assert!(elapsed > initdead - initdead / 500 && elapsed < initdead + 15 * MS, "{elapsed} ns");
}

#[test]
fn a_switchover_does_not_wait_for_the_deadtime() {
    for (nodes, policy) in [(2, ALWAYS), (3, Policy::Majority), (4, Policy::Majority)] {
        let mut world = serving(quiet_plan(nodes, policy), 1, |_| {}, None);
        for (node, command) in [
            (1, OperatorCommand::Takeover(WEB)),
            (1, OperatorCommand::Standby(WEB)),
            (0, OperatorCommand::Leave),
        ] {
            world.command(node, command);
            let gap = world.measure_outage();
            assert!(gap < 5 * MS, "{nodes} nodes, {command:?}: {gap} ns without service");
            world.advance(200 * MS);
        }
    }
}

/// Pauses the holder, and resumes it within a millisecond after its lease has expired, just as the other node
/// takes over. Returns the number of samples in which both had an unexpired lease. Minimum epochs are
/// disabled, because they would close one of the gates.
fn count_lease_overlaps(seed: u64, broken: Option<&'static str>) -> usize {
    let mut both = 0;
    for step in 0..40 {
        let mut world = serving(quiet_plan(2, ALWAYS), seed, |_| {}, broken);
        world.advance(seed * 977 * US);
        let holder = &world.machines[0];
        let until_expiry = holder.clock.when(holder.kernel.gates[0].expiry) - world.now;
        world.pause_agent_for(0, until_expiry + 1 + step * 25 * US);
        for _ in 0..3000 {
            world.advance(50 * US);
            world.machines.iter_mut().for_each(|machine| machine.kernel.gates[0].min_epoch = 0);
            both += usize::from(world.served_by().len() > 1);
        }
        assert_eq!(world.served_by().len(), 1, "one of them serves in the end");
    }
    both
}

#[test]
fn a_holder_paused_for_a_deadtime_does_not_overlap_with_its_successor() {
    let broken = Some(agent_core::LAPSED_LEASE);
    let seeds = 1..9;
    assert_eq!(seeds.clone().map(|seed| count_lease_overlaps(seed, None)).sum::<usize>(), 0);
    assert!(
        seeds.map(|seed| count_lease_overlaps(seed, broken)).sum::<usize>() > 0,
        "the broken rule must be detected"
    );
}

/// Isolates the holder, whose services then fail to stop. Returns the invariant that is violated, if any,
/// once the others have waited for its watchdog.
fn outlive_the_lease(configure: fn(&mut Config), broken: Option<&'static str>) -> Option<Invariant> {
    let plan = Plan { has_services: true, has_watchdogs: true, ..quiet_plan(3, Policy::Majority) };
    let mut world = converged(plan, 1, configure, broken);
    world.advance_until(|world| world.machines[0].services[0].report.state == ServicesState::Running);
    world.machines[0].never_stops = [true; GROUPS];
    [1, 2].into_iter().for_each(|other| world.partition(0, other));
    world.run(world.now + 60 * DEADTIME);
    let resets = world.oracle.coverage.reset;
    assert_eq!(resets, u64::from(broken.is_none()), "{}", world.take_trace());
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_watchdog_stops_services_that_outlive_the_lease() {
    assert_eq!(outlive_the_lease(|_| {}, None), None);
    let violated = outlive_the_lease(|_| {}, Some(agent_core::ALWAYS_KICKED));
    assert_eq!(violated, Some(Invariant::OneWriter), "the broken rule must be detected");
}

/// Makes the first group's services fail to stop, and then has the node stop those of the second group.
/// Returns the command for the second group's services.
fn stop_after_a_stuck_group(broken: Option<&'static str>) -> ServicesCommand {
    let second = GroupId::new(1);
    // The watchdog timeout must be longer than the time after which services are killed.
    let plan = Plan {
        kind: ScenarioKind::Stalls,
        groups: 2,
        has_services: true,
        has_watchdogs: true,
        ..quiet_plan(3, Policy::Majority)
    };
    let soon = |config: &mut Config| config.fencing.stop_timeout = 4 * config.timing.deadtime;
    let mut world = converged(plan, 1, soon, broken);
    world.advance_until(|world| world.machines[0].services[..2].iter().all(Services::runs));
    world.machines[0].never_stops[0] = true;
    // The group's services fail, so the node must give the group up.
    let report = ServicesReport { is_last_resort: true, ..world.machines[0].services[0].report };
    world.machines[0].send(Message::Services { group: GroupId::FIRST, report });
    world.wake(0);
    world.advance_until(|world| world.machines[0].services[0].report.state == ServicesState::Stuck);
    world.advance(9 * DEADTIME);
    assert_eq!(world.oracle.coverage.reset, 0, "the watchdog still waits");
    world.command(2, OperatorCommand::Takeover(second));
    world.advance_until(|world| !world.machines[0].services[1].runs());
    let command = world.machines[0].services[1].command;
    world.advance(10 * DEADTIME);
    assert_eq!(world.oracle.coverage.reset, 1, "the first group ran for too long");
    command
}

#[test]
fn a_stuck_group_does_not_shorten_the_stop_timeout_of_the_next() {
    assert_eq!(stop_after_a_stuck_group(None), ServicesCommand::Stop);
    let with_mutation = stop_after_a_stuck_group(Some(agent_core::FIRST_ONLY));
    assert_eq!(with_mutation, ServicesCommand::Kill, "the broken rule must be detected");
}

#[test]
fn services_that_do_not_stop_for_a_switchover_keep_running_in_place() {
    let plan =
        Plan { has_services: true, has_watchdogs: true, has_fences: true, ..quiet_plan(3, Policy::Majority) };
    let mut world = converged(plan, 1, |_| {}, None);
    world.advance_until(|world| world.machines[0].services[0].runs());
    world.machines[0].never_stops[0] = true;
    world.command(0, OperatorCommand::Standby(WEB));
    world.advance_until(|world| !world.machines[0].services[0].runs());
    world.advance(60 * DEADTIME);
    assert_eq!(world.served_by(), [0], "{}", world.take_trace());
    assert_eq!((world.oracle.coverage.reset, world.oracle.coverage.fenced), (0, 0), "no node is fenced");
}

/// Isolates a holder whose services keep running and whose fence device fails. Returns the invariant that is
/// violated, if any.
fn isolate_with_failing_fence_device(broken: Option<&'static str>) -> Option<Invariant> {
    let plan = Plan { has_services: true, has_fences: true, ..quiet_plan(3, Policy::Majority) };
    let mut world = converged(plan, 1, |_| {}, broken);
    world.advance_until(|world| world.machines[0].services[0].report.state == ServicesState::Running);
    world.machines[0].never_stops = [true; GROUPS];
    world.machines[0].fencing_fails = true;
    [1, 2].into_iter().for_each(|other| world.partition(0, other));
    world.run(world.now + 60 * DEADTIME);
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_failed_fence_device_does_not_count_as_fencing() {
    assert_eq!(isolate_with_failing_fence_device(None), None);
    let violated = isolate_with_failing_fence_device(Some(agent_core::FAILED_DEVICE));
    assert_eq!(violated, Some(Invariant::OneWriter), "the broken rule must be detected");
}

#[test]
fn the_others_wait_for_a_watchdog_as_long_as_its_node_has_time_to_stop() {
    let slower = |config: &mut Config| {
        if config.me == NodeId::FIRST {
            config.timing.deadtime *= 4;
            config.fencing.stop_timeout *= 4;
        }
    };
    assert_eq!(outlive_the_lease(slower, None), None);
}

/// Kills the holder's agent in maintenance mode, and then power-cycles the voters, whose disks have stored
/// nothing. Returns the invariant that is violated, if any.
fn lose_the_reservation(broken: Option<&'static str>) -> Option<Invariant> {
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {}, broken);
    world.machines[1..].iter_mut().for_each(|voter| voter.never_saves = true);
    world.command(0, OperatorCommand::Maintenance(true));
    world.advance(CONVERGENCE_TIME);
    world.kill(0);
    for voter in [1, 2] {
        world.lose_power(voter);
        world.start(voter);
    }
    world.run(world.now + 5 * CONVERGENCE_TIME);
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_group_is_reserved_only_once_that_is_on_disk() {
    assert_eq!(lose_the_reservation(None), None);
    assert_eq!(
        lose_the_reservation(Some(agent_core::UNSAVED)),
        Some(Invariant::OneServer),
        "the broken rule must be detected"
    );
}

/// Restores node 1 from an old backup, after node 3 has replaced node 0 as a voter.
///
/// The configuration, generation and membership of node 1 are out of date, and nodes 0 and 1 are partitioned
/// from the others. Returns the invariant that is violated, if any, and the nodes that serve once the
/// partition has healed and node 1 has the current configuration.
fn restore_from_backup(broken: Option<&'static str>) -> (Option<Invariant>, Vec<u8>) {
    let mut world =
        serving(Plan { kind: ScenarioKind::Voters, ..quiet_plan(3, Policy::Majority) }, 1, |_| {}, broken);
    let (backup, generation) = (world.machines[1].list, world.machines[1].incarnation);
    world.kill(0);
    world.advance(CONVERGENCE_TIME);
    for (version, nodes) in [(2, 0b1111), (3, 0b1110)] {
        for node in [1, 2, 3] {
            world.kill(node);
            world.machines[usize::from(node)].list = NodeList { version, nodes: NodeSet(nodes) };
            world.start(node);
        }
        world.advance(60 * DEADTIME);
        let membership = world.snapshot(2).voters.membership;
        assert_eq!(
            (membership.version, membership.voter_config.voters.0),
            (version, nodes),
            "{}",
            world.take_trace()
        );
    }

    world.kill(1);
    let restored = &mut world.machines[1];
    restored.list = backup;
    restored.incarnation = generation;
    restored.membership = Membership::default();
    [(0, 2), (0, 3), (1, 2), (1, 3)].into_iter().for_each(|(old, new)| world.partition(old, new));
    [0, 1].into_iter().for_each(|node| world.start(node));
    world.run(world.now + 60 * DEADTIME);
    if let Some(violation) = world.violation.take() {
        return (Some(violation.invariant), world.served_by());
    }
    assert_eq!(world.snapshot(1).voters.membership.version, 0, "it waits for more voters");
    world.net.heal();
    world.kill(1);
    world.machines[1].list = world.machines[2].list;
    world.start(1);
    world.advance(60 * DEADTIME);
    assert_eq!(world.snapshot(1).voters.membership.version, 3, "it needs only the current configuration");
    (None, world.served_by())
}

#[test]
fn a_restored_node_votes_only_once_it_knows_the_current_membership() {
    let (violated, served_by) = restore_from_backup(None);
    assert!(violated.is_none() && served_by.len() == 1, "{violated:?} {served_by:?}");
    let (violated, _) = restore_from_backup(Some(agent_core::FIRST_MEMBERSHIP));
    assert_eq!(violated, Some(Invariant::OneServer), "the broken rule must be detected");
}

/// The holder starts as the only voter. A new voter has not promised anything yet.
#[test]
fn adding_a_voter_does_not_end_a_lease() {
    for seed in 1..20 {
        let plan = Plan { kind: ScenarioKind::Voters, ..quiet_plan(2, Policy::Majority) };
        let mut world = World::from_plan(
            plan,
            Rng::new(seed),
            RunOptions { traced: true, ..RunOptions::default() },
            false,
        );
        world.machines[0].membership = Membership::initial(NodeSet(0b1));
        world.start(0);
        world.advance(20 * DEADTIME);
        assert_eq!(world.served_by(), [0]);
        world.reset_served_time();
        world.start(1);
        world.advance(60 * DEADTIME);
        world.update_served_time();
        assert_eq!(world.snapshot(0).voters.membership.voter_config.voters, NodeSet(0b11));
        let missed = world.now - world.counted_from - world.oracle.served[0];
        assert!(missed < US, "not served for {missed} ns\n{}", world.take_trace());
    }
}

#[test]
fn without_a_gate_in_the_kernel_a_minority_removes_the_address() {
    let userspace = |config: &mut Config| config.gate = GateKind::Userspace;
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, userspace, None);
    [1, 2].into_iter().for_each(|other| world.partition(0, other));
    world.advance(CONVERGENCE_TIME);
    assert_eq!((world.served_by(), world.nodes_with_vip()), (vec![1], vec![1]));
    world.net.heal();
    world.advance(CONVERGENCE_TIME);
    assert_eq!(
        (world.served_by(), world.nodes_with_vip()),
        (vec![1], vec![1]),
        "healing causes no transition"
    );
}

#[test]
fn a_node_on_standby_serves_only_as_a_last_resort_and_then_keeps_the_group() {
    let mut world = three_nodes();
    world.command_and_wait(0, OperatorCommand::Standby(WEB));
    assert_eq!(world.served_by(), [1]);
    world.lose_power(1);
    world.advance(CONVERGENCE_TIME);
    assert_eq!(world.served_by(), [2], "another node is eligible");
    world.start(1);
    world.advance(1_000 * MS);
    world.machines[1].add_vip_result = Err(Failure::NoInterface);
    world.remove_vip(2, Err(Failure::NoInterface));
    world.advance(1_000 * MS);
    assert_eq!(world.served_by(), [0], "no other node is eligible");
    world.machines.iter_mut().for_each(|machine| machine.add_vip_result = Ok(()));
    assert_eq!(world.count_transitions(1_000 * MS), 0, "no automatic switchover");
    assert!(world.snapshot(1).groups[0].last_resort.contains(NodeId::FIRST), "all nodes know of the standby");
    world.command_and_wait(1, OperatorCommand::Takeover(WEB));
    assert_eq!(world.served_by(), [1]);
}

#[test]
fn operator_commands_override_auto_failback_until_their_node_fails() {
    let mut world = serving(Plan { auto_failback: true, ..quiet_plan(4, Policy::Majority) }, 1, |_| {}, None);
    world.command_and_wait(0, OperatorCommand::Standby(WEB));
    assert_eq!((world.count_transitions(1_000 * MS), world.served_by()), (0, vec![1]), "no failback");
    world.command_and_wait(2, OperatorCommand::Takeover(WEB));
    assert_eq!((world.count_transitions(1_000 * MS), world.served_by()), (0, vec![2]));
    world.lose_power(2);
    world.advance(CONVERGENCE_TIME);
    world.command_and_wait(0, OperatorCommand::Takeover(WEB));
    world.command_and_wait(3, OperatorCommand::Takeover(WEB));
    world.advance(1_000 * MS);
    assert_eq!(world.served_by(), [3], "the last command wins");
}

#[test]
fn a_group_with_auto_failback_returns_when_its_node_does() {
    let mut world = serving(Plan { auto_failback: true, ..quiet_plan(3, Policy::Majority) }, 1, |_| {}, None);
    world.lose_power(0);
    world.advance(CONVERGENCE_TIME);
    assert_eq!(world.served_by(), [1]);
    world.start(0);
    world.advance(1_000 * MS);
    assert_eq!(world.served_by(), [0]);
}

#[test]
fn conflicting_preferences_cause_few_switchovers() {
    let configure = |config: &mut Config| {
        let second = NodeId::new(1).unwrap();
        config.groups[0].prefer =
            if config.me == second { vec![second, NodeId::FIRST] } else { vec![NodeId::FIRST, second] };
        config.reachtime = std::time::Duration::from_millis(100);
    };
    let plan = Plan { auto_failback: true, ..quiet_plan(3, Policy::Majority) };
    let mut world = converged(plan, 1, configure, None);
    // The group stays on each of the two nodes for 100 ms, then for 200 ms, and so on.
    let transitions = world.count_transitions(5_000 * MS);
    assert!((3..12).contains(&transitions), "{transitions} moves");
}

#[test]
fn a_failed_group_is_retried_at_once_when_no_other_node_is_eligible() {
    let two_eligible = |config: &mut Config| config.groups[0].prefer.truncate(2);
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, two_eligible, None);
    world.remove_vip(0, Err(Failure::NoInterface));
    world.advance(500 * MS);
    assert_eq!(world.served_by(), [1]);
    assert_eq!(world.snapshot(0).groups[0].state, GroupState::Failed);
    world.machines[0].add_vip_result = Ok(());
    world.lose_power(1);
    let gap = world.advance_until(|world| !world.served_by().is_empty());
    assert!(gap < 2 * DEADTIME, "{gap} ns");
}

/// Returns three database nodes that are in sync. The primary is on node 0. They have no watermarks, which would
/// keep a lagging replica from being promoted even if its sync set were wrong.
fn three_databases(broken: Option<&'static str>) -> World {
    let plan = Plan {
        has_databases: true,
        has_watermarks: false,
        has_data_network: false,
        ..quiet_plan(3, Policy::Majority)
    };
    let mut world = converged(plan, 1, |_| {}, broken);
    // A random crash of the primary would empty the sync set.
    world.faults_ended = true;
    world.advance_until(|world| world.served_by() == [0]);
    world.advance(2 * CONVERGENCE_TIME);
    world.advance_until(|world| world.machines[0].services[0].report.sync_set_version == 0);
    world.advance(CONVERGENCE_TIME);
    world
}

/// Cuts replication from the primary on node 0 to the node `lagging`, while clients keep writing.
fn cut_replication(mut world: World, lagging: u8) -> World {
    // Heartbeats still pass over the other link.
    world.net.path(0, lagging, 0).cut = true;
    let acknowledged = world.oracle.coverage.acknowledged;
    world.advance_until(|world| world.oracle.coverage.acknowledged > acknowledged + 10);
    world
}

/// Makes one replica lag, and then cuts the primary's power. Returns the nodes that serve afterwards.
fn lose_the_primary(lagging: u8) -> Vec<u8> {
    let mut world = cut_replication(three_databases(None), lagging);
    world.lose_power(0);
    world.advance_until(|world| world.served_by().is_empty());
    world.advance_until(|world| !world.served_by().is_empty());
    world.advance(CONVERGENCE_TIME);
    world.served_by()
}

#[test]
fn an_in_sync_replica_is_promoted_among_three_nodes() {
    assert_eq!(lose_the_primary(1), [2], "it comes after node 1 in `prefer`");
    assert_eq!(lose_the_primary(2), [1]);
}

/// Gives node 2 a stored sync set that was never committed, and that contains only the lagging node 1. Then
/// the primary dies. Returns the invariant that is violated, if any.
fn restart_with_uncommitted_sync_set(broken: Option<&'static str>) -> Option<Invariant> {
    let mut world = cut_replication(three_databases(broken), 1);
    world.kill(2);
    let nodes = NodeSet(0b010);
    world.machines[2].stored.sync_sets[0] =
        VersionedSyncSet { nodes, version: u64::MAX >> 8, is_committed: false };
    world.lose_power(0);
    world.start(2);
    world.run(world.now + 20 * CONVERGENCE_TIME);
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_sync_set_counts_only_if_a_majority_has_it_or_the_holder_reports_it() {
    assert_eq!(restart_with_uncommitted_sync_set(None), None);
    let violated = restart_with_uncommitted_sync_set(Some(agent_core::ANY_SYNC_SET));
    assert_eq!(violated, Some(Invariant::DataLoss), "the broken rule must be detected");
}

/// Makes the executor of node 1 report a stale sync set, which contains the lagging node 2, and lets node 1
/// hold the group briefly. Returns the invariant that is violated, if any, once only nodes 0 and 2 are left.
fn serve_with_a_stale_executor(broken: Option<&'static str>) -> Option<Invariant> {
    let mut world = cut_replication(three_databases(broken), 2);
    let report = world.machines[1].services[0].report;
    let stale = ServicesReport { sync_set_version: 1, in_sync_replicas: NodeSet(0b111), ..report };
    world.machines[1].send(Message::Services { group: GroupId::FIRST, report: stale });
    world.wake(1);
    world.advance(CONVERGENCE_TIME);
    world.lose_power(0);
    world.advance_until(|world| world.snapshot(1).groups[0].holder == NodeId::new(1));
    world.advance(KEEPALIVE);
    world.lose_power(1);
    world.start(0);
    world.run(world.now + 20 * CONVERGENCE_TIME);
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_new_primary_does_not_publish_a_stale_sync_set() {
    assert_eq!(serve_with_a_stale_executor(None), None);
    let violated = serve_with_a_stale_executor(Some(agent_core::STALE_SERVICES));
    assert_eq!(violated, Some(Invariant::DataLoss), "the broken rule must be detected");
}

/// Gives the disconnected replica on node 1 more writes of its own than the primary has. Only its server
/// reconnects, since its executor would resync it. Returns the invariant that is violated, if any.
fn reconnect_with_another_history(broken: Option<&'static str>) -> Option<Invariant> {
    let mut world = cut_replication(three_databases(broken), 1);
    let newest = world.database(1, 0).newest;
    world.database(1, 0).newest = (0..1000).fold(newest, |parent, _| world.history.add(parent));
    world.history.has_lost_data[0] = true;
    for _ in 0..100 {
        world.confirm(1, 0, 0, false);
        world.run(world.now + KEEPALIVE);
    }
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_copy_with_another_history_does_not_join_the_sync_set() {
    assert_eq!(reconnect_with_another_history(None), None);
    let violated = reconnect_with_another_history(Some(agent_core::ANY_HISTORY));
    assert_eq!(violated, Some(Invariant::DataLoss), "the broken rule must be detected");
}

/// Lets a node win etcd's vote in a partition. `idle_seconds` after that has healed, the node is isolated and its
/// agent killed. Returns the invariant that is violated, if any.
fn fail_with_an_old_etcd_entry(idle_seconds: u64, broken: Option<&'static str>) -> Option<Invariant> {
    let mut world = serving(quiet_plan(2, Policy::TwoNode(TieBreak::Etcd)), 1, |_| {}, broken);
    world.faults_ended = true;
    world.partition(0, 1);
    world.advance(20_000 * MS);
    let holder = world.served_by()[0];
    world.net.heal();
    world.run(world.now + idle_seconds * 1000 * MS);
    world.partition(0, 1);
    world.kill(holder);
    world.run(world.now + CONVERGENCE_TIME);
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn reading_its_own_name_in_etcd_gives_a_node_no_promise() {
    // An idle node reads the entry every 15 s.
    let idle_seconds = [30, 35, 40];
    assert_eq!(idle_seconds.map(|idle| fail_with_an_old_etcd_entry(idle, None)), [None; 3]);
    let violated =
        idle_seconds.map(|idle| fail_with_an_old_etcd_entry(idle, Some(agent_core::ETCD_READ_PROMISES)));
    assert!(violated.contains(&Some(Invariant::OneServer)), "the broken rule must be detected");
}
