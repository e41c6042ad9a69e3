//! Tests the ranking of nodes by their health, and that it causes no flapping.

use agent_common::GroupId;
use agent_core::config::{Policy, TieBreak};
use agent_core::{FailedChecks, OperatorCommand, ServicesReport, UnsettledChecks};
use test_support::rng::Rng;

use super::directed::{quiet_plan, serving};
use super::machine::Message;
use super::plan::{MS, Plan, SECOND};
use super::world::World;

const WEB: Option<GroupId> = Some(GroupId::FIRST);
const MINOR: u16 = 5;
const MAJOR: u16 = 20;

fn pair(auto_failback: bool) -> World {
    serving(Plan { auto_failback, ..quiet_plan(2, Policy::TwoNode(TieBreak::Always)) }, 1, |_| {})
}

/// Reports the total weight of the checks that fail on `node`.
pub(super) fn fail_checks(world: &mut World, node: u8, weight: u16) {
    report_checks(world, node, weight, UnsettledChecks::NONE);
}

const fn falling(weight: u16) -> UnsettledChecks {
    UnsettledChecks { falling: weight, rising: 0 }
}

const fn rising(weight: u16) -> UnsettledChecks {
    UnsettledChecks { falling: 0, rising: weight }
}

fn report_checks(world: &mut World, node: u8, weight: u16, unsettled_checks: UnsettledChecks) {
    let failed_checks = (weight != 0).then_some(FailedChecks { weight, are_minor: weight < MAJOR });
    let machine = &mut world.machines[usize::from(node)];
    let report = ServicesReport {
        is_last_resort: weight != 0,
        failed_checks,
        unsettled_checks,
        ..machine.services[0].report
    };
    machine.send(Message::Services { group: GroupId::FIRST, report });
    world.wake(node);
    world.advance(100 * MS);
}

fn fail_minor_check_everywhere(world: &mut World) {
    (0..world.plan.nodes).rev().for_each(|node| fail_checks(world, node, MINOR));
    assert_eq!(world.count_transitions(10 * SECOND), 0);
    assert_eq!(world.served_by(), [0]);
}

#[test]
fn a_check_that_fails_everywhere_does_not_hide_another() {
    let mut world = pair(false);
    fail_minor_check_everywhere(&mut world);
    assert_eq!(world.snapshot(1).groups[0].progress, agent_common::Progress::Serving);
    fail_checks(&mut world, 0, MINOR + MAJOR);
    assert_eq!(world.served_by(), [1]);
    fail_checks(&mut world, 1, MINOR + MAJOR);
    assert_eq!(world.count_transitions(20 * SECOND), 0);
}

#[test]
fn a_check_that_fails_everywhere_hinders_no_command_and_no_failback() {
    let mut world = pair(false);
    fail_minor_check_everywhere(&mut world);
    world.command_and_wait(0, OperatorCommand::Standby(WEB));
    assert_eq!(world.served_by(), [1]);
    world.command_and_wait(0, OperatorCommand::Takeover(WEB));
    assert_eq!(world.served_by(), [0]);

    let mut world = pair(true);
    fail_minor_check_everywhere(&mut world);
    fail_checks(&mut world, 0, MINOR + MAJOR);
    fail_checks(&mut world, 0, MINOR);
    assert_eq!(world.count_transitions(30 * SECOND), 1);
    assert_eq!(world.served_by(), [0]);
}

#[test]
fn a_check_that_fails_everywhere_does_not_hide_a_lost_carrier() {
    let mut world = pair(false);
    fail_minor_check_everywhere(&mut world);
    world.machines[0].send(Message::NoCarrier { groups: agent_common::GroupSet(1) });
    world.wake(0);
    world.advance(100 * MS);
    assert_eq!(world.served_by(), [1]);
}

#[test]
fn a_check_that_fails_and_recovers_everywhere_moves_nothing_whichever_node_notices_first() {
    for (auto_failback, order) in [(false, [0, 1]), (false, [1, 0]), (true, [0, 1]), (true, [1, 0])] {
        let mut world = pair(auto_failback);
        world.advance(10 * SECOND);
        let settled = UnsettledChecks::NONE;
        for (weight, unsettled) in
            [(0, falling(MAJOR)), (MAJOR, settled), (MAJOR, rising(MAJOR)), (0, settled)]
        {
            for node in order {
                report_checks(&mut world, node, weight, unsettled);
                assert_eq!(world.served_by(), [0], "{auto_failback}, {order:?}, {weight}");
            }
        }
    }
}

#[test]
fn an_unsettled_successor_only_delays_a_failover() {
    let mut world = pair(false);
    report_checks(&mut world, 1, 0, falling(MAJOR));
    fail_checks(&mut world, 0, MAJOR);
    assert_eq!([9, 2].map(|seconds| world.count_transitions(seconds * SECOND)), [0, 1]);
}

#[test]
fn only_a_check_that_could_end_the_difference_delays_a_failover() {
    let settled = UnsettledChecks::NONE;
    for (holder, successor, expected) in [
        ((MAJOR, falling(MAJOR)), (0, settled), 1),
        ((MAJOR + MINOR, rising(MINOR)), (0, settled), 1),
        ((MAJOR, settled), (MINOR, rising(MINOR)), 1),
        ((MAJOR, settled), (0, falling(MINOR)), 1),
        ((MAJOR, rising(MAJOR)), (0, settled), 0),
        ((MAJOR + MINOR, rising(MAJOR)), (MINOR, settled), 0),
        ((MAJOR + MINOR, settled), (MINOR, falling(MAJOR)), 0),
        ((MAJOR, settled), (0, UnsettledChecks::UNKNOWN), 0),
    ] {
        let mut world = pair(false);
        report_checks(&mut world, 1, successor.0, successor.1);
        report_checks(&mut world, 0, holder.0, holder.1);
        assert_eq!(world.served_by(), [expected], "{holder:?}, {successor:?}");
    }
}

#[test]
fn a_takeover_during_a_probation_waits_for_no_timer() {
    let mut world = pair(false);
    fail_checks(&mut world, 0, MAJOR);
    fail_checks(&mut world, 0, 0);
    assert_eq!(world.served_by(), [1]);
    world.command(0, OperatorCommand::Takeover(WEB));
    world.advance(10 * MS);
    assert_eq!(world.served_by(), [0]);
}

/// Returns a pair whose preferred node has just failed five times, each soon after its failback, and has recovered.
fn pair_on_long_probation() -> World {
    let mut world = pair(true);
    for _ in 0..5 {
        while world.served_by() != [0] {
            world.advance(100 * MS);
        }
        world.advance(2 * SECOND);
        fail_checks(&mut world, 0, MAJOR);
        fail_checks(&mut world, 0, 0);
    }
    world
}

#[test]
fn a_probation_delays_a_rescue_by_five_seconds_at_most() {
    let mut world = pair_on_long_probation();
    fail_checks(&mut world, 1, MAJOR);
    assert_eq!([4, 1].map(|seconds| world.count_transitions(seconds * SECOND)), [0, 1]);

    let mut world = pair_on_long_probation();
    assert_eq!(world.count_transitions(10 * SECOND), 0);
    fail_checks(&mut world, 1, MAJOR);
    assert_eq!(world.served_by(), [0]);
}

#[test]
fn a_holder_that_serves_waits_for_the_whole_probation_even_across_a_reload() {
    for weight in [0, MINOR] {
        let mut world = pair_on_long_probation();
        fail_checks(&mut world, 1, weight);
        world.upgrade(0, 0, 0);
        world.advance(SECOND);
        fail_checks(&mut world, 0, 0);
        assert_eq!([75, 10].map(|seconds| world.count_transitions(seconds * SECOND)), [0, 1], "{weight}");
    }
}

#[test]
fn once_checks_are_stable_a_healthiest_node_holds_the_group() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let plan = Plan { auto_failback: seed % 2 == 0, ..quiet_plan(3 + seed as u8 % 3, Policy::Majority) };
        let mut world = serving(plan, seed, |_| {});
        let mut weights = vec![0; usize::from(world.plan.nodes)];
        for _ in 0..12 {
            let node = rng.below(weights.len() as u64) as u8;
            weights[usize::from(node)] = [0, MINOR, 2 * MINOR, MAJOR, MINOR + MAJOR][rng.below(5) as usize];
            fail_checks(&mut world, node, weights[usize::from(node)]);
        }
        world.advance(45 * SECOND);
        let served_with = Vec::from_iter(world.served_by().iter().map(|node| weights[usize::from(*node)]));
        assert_eq!(served_with, Vec::from_iter(weights.iter().copied().min()), "seed {seed}: {weights:?}");
        assert_eq!(world.count_transitions(5 * SECOND), 0, "seed {seed}");
    }
}

/// Lets a fault follow the group: `set` gives it to a node once that has served for `onset`, and ends it when the
/// group leaves. Returns the seconds between the moves.
pub(super) fn follow_group(world: &mut World, onset: u64, set: fn(&mut World, u8, bool)) -> Vec<u64> {
    let mut moves = Vec::new();
    while moves.len() < 10 {
        let holder = world.served_by()[0];
        let fails_at = world.now + onset;
        let mut has_failed = false;
        while world.served_by().first().is_none_or(|node| *node == holder) {
            if !has_failed && world.now >= fails_at {
                has_failed = true;
                set(world, holder, true);
            }
            world.advance(100 * MS);
            assert!(world.now < 1000 * SECOND, "the group stays after {moves:?}");
        }
        set(world, holder, false);
        moves.push(world.now);
    }
    moves.windows(2).map(|pair| (pair[1] - pair[0] + SECOND / 2) / SECOND).collect()
}

#[test]
fn a_check_that_fails_under_load_moves_the_group_ever_more_rarely_down_to_every_30_seconds() {
    for (auto_failback, last) in [(false, [30, 30, 30]), (true, [30, 20, 30])] {
        let stays = follow_group(&mut pair(auto_failback), 7 * SECOND, |world, node, fails| {
            fail_checks(world, node, if fails { MAJOR } else { 0 })
        });
        assert!(stays.ends_with(&last) && stays[..2].iter().all(|stay| *stay < 10), "{stays:?}");
    }
}
