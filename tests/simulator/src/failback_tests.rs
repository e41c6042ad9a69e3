//! Tests `failback_delay`.

use std::time::Duration;

use agent_core::Config;
use agent_core::config::{Policy, TieBreak};

use super::directed::{quiet_plan, serving};
use super::health_tests::fail_checks;
use super::machine::Restart;
use super::plan::{MS, Plan, SECOND};
use super::world::World;

fn configure(config: &mut Config) {
    config.groups[0].failback_delay = Duration::from_secs(15);
    config.groups[0].prefer.truncate(2);
}

/// Returns clusters whose preferred node has been back for 10 s, after a downtime longer than the delay.
fn returned() -> [World; 2] {
    [(2, Policy::TwoNode(TieBreak::Always)), (3, Policy::Majority)].map(|(nodes, policy)| {
        let mut world = serving(Plan { auto_failback: true, ..quiet_plan(nodes, policy) }, 1, configure);
        world.lose_power(0);
        world.advance(17 * SECOND);
        world.start(0);
        world.advance(10 * SECOND);
        assert_eq!(world.served_by(), [1]);
        world
    })
}

#[track_caller]
fn assert_failback_in(world: &mut World, seconds: u64) {
    assert_eq!(world.count_transitions((seconds - 1) * SECOND), 0);
    assert_eq!(world.served_by(), [1]);
    world.advance(2 * SECOND);
    assert_eq!(world.served_by(), [0]);
}

#[test]
fn the_delay_counts_from_the_return_and_survives_restarts() {
    for mut world in returned() {
        for node in [0, 1] {
            world.request_restart(node, Restart { down: 10 * MS, ..Restart::QUICK });
            world.advance(SECOND);
        }
        assert_failback_in(&mut world, 3);
    }
}

#[test]
fn the_delay_starts_again_after_a_fault() {
    for mut world in returned() {
        // First on the standby, then on the holder.
        for _ in 0..2 {
            fail_checks(&mut world, 0, 5);
            world.advance(SECOND);
            fail_checks(&mut world, 0, 0);
            assert_failback_in(&mut world, 15);
        }
    }
}

#[test]
fn a_dead_or_unhealthy_holder_is_replaced_without_the_delay() {
    let faults: [fn(&mut World); 2] = [|world| world.lose_power(1), |world| fail_checks(world, 1, 5)];
    for fault in faults {
        for mut world in returned() {
            fault(&mut world);
            world.advance(SECOND);
            assert_eq!(world.served_by(), [0]);
        }
    }
}
