//! Tests carrier loss: pulled cables and restarting switches. Link 0 is the client network, and link 1 a
//! dedicated cable.

use agent_core::config::{Policy, TieBreak};
use agent_core::{Config, OperatorCommand, ServicesKind};

use super::directed::{quiet_plan, serving};
use super::plan::{MS, Plan, nanos};
use super::world::World;

const SECOND: u64 = 1000 * MS;
const PAIR: Policy = Policy::TwoNode(TieBreak::Always);

/// Returns a cluster whose deadtime is much longer than its keepalive. Node 0 has served for a while.
fn cluster(nodes: u8, policy: Policy, links: u8, seed: u64) -> World {
    let mut plan = Plan { links, ..quiet_plan(nodes, policy) };
    plan.timing.deadtime *= 2;
    let mut world = serving(plan, seed, |_| {});
    world.advance(6 * SECOND + seed * 977_000);
    world
}

#[test]
fn carrier_loss_fails_over_at_once_at_any_keepalive() {
    for (nodes, policy) in [(2, PAIR), (3, Policy::Majority), (5, Policy::Majority)] {
        for factor in 1..6 {
            let mut plan = quiet_plan(nodes, policy);
            plan.timing.keepalive *= factor;
            plan.timing.deadtime *= factor;
            let mut world = serving(plan, factor.into(), |_| {});
            world.advance(6 * SECOND);
            world.set_carrier(0, false);
            world.advance(8 * MS);
            assert_eq!(world.served_by(), [1], "{nodes} nodes, factor {factor}");
        }
    }
}

#[test]
fn only_a_stateless_service_moves_before_the_deadtime() {
    let ordinary: fn(&mut Config) = |config| config.groups[0].services = ServicesKind::Ordinary;
    for (configure, stays) in [(ordinary, false), (|_| {}, true)] {
        let plan = Plan { has_services: true, ..quiet_plan(3, Policy::Majority) };
        let mut world = World::new(plan, super::RunOptions::default());
        world.configure = configure;
        (0..3).for_each(|node| world.start(node));
        world.advance(SECOND);
        world.operate(0, OperatorCommand::Takeover(None));
        world.advance(10 * SECOND);
        assert_eq!(world.served_by(), [0]);
        world.set_carrier(0, false);
        world.run_for(if stays { nanos(world.plan.timing.deadtime) - MS } else { 8 * MS });
        assert_eq!(world.served_by().contains(&0), stays);
    }
}

#[test]
fn a_standby_is_not_taken_for_a_restarting_switch() {
    let mut world = cluster(3, Policy::Majority, 2, 1);
    world.command_and_wait(0, OperatorCommand::Standby(None));
    world.advance(100 * MS);
    world.set_carrier(1, false);
    world.advance(8 * MS);
    assert_eq!(world.served_by(), [2]);
}

#[test]
fn a_second_carrier_loss_fails_over_as_fast_as_the_first() {
    let mut world = cluster(3, Policy::Majority, 2, 1);
    let keepalive = nanos(world.plan.timing.keepalive);
    for (node, next) in [(0, 1), (1, 0)] {
        world.set_carrier(node, false);
        world.advance(5 * keepalive);
        assert_eq!(world.served_by(), [next]);
        world.set_carrier(node, true);
        world.advance(SECOND);
    }
}

#[test]
fn an_isolated_holder_does_not_step_down_early() {
    let mut world = cluster(3, Policy::Majority, 1, 1);
    for is_up in [false, true] {
        (0..3).for_each(|node| world.set_carrier(node, is_up));
        world.advance(nanos(world.plan.timing.deadtime) / 2);
        assert_eq!(world.served_by(), [0]);
    }
}

#[test]
fn a_restarting_switch_causes_at_most_one_switchover() {
    let orders: [&[u8]; 6] = [&[0, 1], &[1, 0], &[0, 1, 2], &[2, 1, 0], &[1, 0, 2], &[0, 2, 1]];
    for going_down in orders {
        let nodes = going_down.len() as u8;
        for coming_up in orders.into_iter().filter(|order| order.len() == going_down.len()) {
            for spacing in [0, MS / 2, 4 * MS, 15 * MS, 200 * MS, 2 * SECOND] {
                let mut world = cluster(nodes, if nodes == 2 { PAIR } else { Policy::Majority }, 2, 1);
                let before = world.oracle.coverage.transitions;
                for (order, is_up) in [(going_down, false), (coming_up, true)] {
                    for node in order {
                        world.set_carrier(*node, is_up);
                        world.advance(spacing);
                    }
                    world.advance(12 * SECOND);
                }
                let moves = world.oracle.coverage.transitions - before;
                let allowed = u64::from(spacing > MS);
                assert!(
                    moves <= allowed,
                    "{moves} moves: down {going_down:?}, up {coming_up:?}, {spacing} ns apart"
                );
                assert_eq!(world.served_by().len(), 1);
            }
        }
    }
}
