//! Tests that probes of the gateway outrank the heartbeats. Link 0 is the clients' network, and link 1 a private one.
//! The last node is a witness.

use agent_common::{Fault, Progress};
use agent_core::Config;

use super::directed::{quiet_plan, serving};
use super::health_tests::fail_checks;
use super::path_tests::{cut, plan, set_loss};
use super::plan::{MS, Plan, SECOND};
use super::script::field::{ALL, GATEWAY, Set};
use super::world::World;

const DEAD: u64 = 1000;
const SEEDS: u64 = 5;

fn with_gateway(nodes: u8) -> Plan {
    Plan { has_gateway: true, probes_always: false, ..plan(nodes) }
}

/// Returns clusters of three with each way of probing, of failing back, and with a long and a short deadtime.
fn clusters() -> impl Iterator<Item = World> {
    (0..8).map(|variant| {
        let mut plan =
            Plan { probes_always: variant & 1 != 0, auto_failback: variant & 2 != 0, ..with_gateway(3) };
        if variant & 4 != 0 {
            plan.timing = quiet_plan(3, plan.policy).timing;
        }
        start(plan, variant, |_| {})
    })
}

fn start(plan: Plan, seed: u64, configure: fn(&mut Config)) -> World {
    let mut world = serving(plan, seed, configure);
    world.advance(6 * SECOND + seed * 37 * MS);
    world
}

fn lose_probes(world: &mut World, ports: Set, loss: u64) {
    for node in (0..world.plan.nodes).filter(|node| ports & 1 << node != 0) {
        world.lan.ports[usize::from(node)].probe_loss = loss;
    }
}

/// Leaves `node` alone with the gateway.
fn cut_trunk(world: &mut World, node: u8) {
    cut(world, node, 0);
    lose_probes(world, ALL & !(1 << node), DEAD);
}

fn faults(world: &World, node: u8) -> Vec<Fault> {
    world.snapshot(node).groups[0].health[usize::from(node)].faults().collect()
}

/// Returns the time until node 1 serves.
fn time_to_hand_over(world: &mut World) -> u64 {
    let from = world.now;
    while world.served_by() != [1] {
        world.advance(10 * MS);
        assert!(world.now < from + 20 * SECOND, "the group stays");
    }
    world.now - from
}

#[test]
fn a_holder_that_is_alone_with_the_gateway_stays() {
    for mut world in clusters() {
        cut_trunk(&mut world, 0);
        assert_eq!(world.count_transitions(20 * SECOND), 0);
        assert_eq!([0, 1].map(|node| faults(&world, node)), [vec![], vec![Fault::PartlyUnreachable]]);
        assert_eq!(world.snapshot(1).groups[0].progress, Progress::Serving);
        world.net.heal();
        lose_probes(&mut world, ALL, 0);
        assert_eq!(world.count_transitions(10 * SECOND), 0);
        assert_eq!(faults(&world, 1), []);
    }
}

#[test]
fn it_stays_through_restarts_and_lost_probes() {
    for mut world in clusters() {
        cut_trunk(&mut world, 0);
        world.advance(3 * SECOND);
        let before = world.oracle.coverage.transitions;
        for node in 0..3 {
            world.upgrade(node, 20 * MS, 0);
            world.advance(4 * SECOND);
        }
        world.kill(1);
        world.advance(SECOND);
        world.start(1);
        world.advance(4 * SECOND);
        lose_probes(&mut world, 1, 100);
        world.advance(20 * SECOND);
        assert_eq!((world.oracle.coverage.transitions, world.served_by()), (before, vec![0]));
    }
}

#[test]
fn anything_else_leaves_the_decision_to_the_heartbeats() {
    // The probes that the holder and the successor lose, and the longest delay for them.
    for (losses, limit) in [([DEAD, 0], 0), ([0, 0], 0), ([DEAD, DEAD], 1500), ([0, 200], 1500)] {
        for seed in 0..SEEDS {
            let [with, without] = [true, false].map(|has_gateway| {
                let mut world = start(Plan { has_gateway, ..with_gateway(3) }, seed, |_| {});
                cut(&mut world, 0, 0);
                (0..).zip(losses).for_each(|(node, loss)| lose_probes(&mut world, 1 << node, loss));
                let time = time_to_hand_over(&mut world);
                assert_eq!(world.count_transitions(10 * SECOND), 0, "{losses:?}, seed {seed}");
                time
            });
            assert!(with <= without + (limit + 60) * MS, "{losses:?}, seed {seed}: {with} and {without} ns");
        }
    }
}

#[test]
fn a_node_that_may_not_probe_leaves_it_to_them_too() {
    let configurations: [fn(&mut Config); 2] = [
        |config| config.groups[0].may_probe = config.me.raw() != 0,
        |config| config.groups[0].may_probe = config.me.raw() != 1,
    ];
    for configure in configurations {
        let mut world = start(with_gateway(3), 1, configure);
        cut_trunk(&mut world, 0);
        assert!(time_to_hand_over(&mut world) < SECOND);
    }
}

#[test]
fn a_move_that_proves_wrong_is_undone() {
    for mut world in clusters() {
        cut(&mut world, 0, 0);
        time_to_hand_over(&mut world);
        cut_trunk(&mut world, 0);
        assert_eq!([6, 20].map(|seconds| world.count_transitions(seconds * SECOND)), [1, 0]);
        assert_eq!(world.served_by(), [0]);
    }
}

#[test]
fn a_preferred_node_on_the_wrong_side_loses_the_group_for_good() {
    for mut world in clusters() {
        cut_trunk(&mut world, 1);
        assert!(time_to_hand_over(&mut world) < 2 * SECOND);
        for node in 0..3 {
            world.advance(8 * SECOND);
            world.upgrade(node, 20 * MS, 0);
            assert_eq!(world.count_transitions(4 * SECOND), 0, "restart of node {node}");
        }
        world.advance(8 * SECOND);
        world.kill(2);
        assert_eq!((world.count_transitions(8 * SECOND), world.served_by()), (0, vec![1]));
    }
}

#[test]
fn the_group_goes_to_the_successor_that_gets_answers() {
    let mut world = start(with_gateway(5), 1, |_| {});
    cut_trunk(&mut world, 0);
    lose_probes(&mut world, 1 << 3, 0);
    world.advance(10 * SECOND);
    assert_eq!(world.served_by(), [3]);
}

#[test]
fn a_witness_relays_the_results_of_a_successor_without_a_link_to_the_holder() {
    for (successor_loss, holder) in [(DEAD, 0), (0, 1)] {
        for seed in 0..SEEDS {
            let mut world = start(with_gateway(3), seed, |_| {});
            cut(&mut world, 1, 1);
            world.advance(SECOND);
            cut(&mut world, 0, 0);
            lose_probes(&mut world, 1 << 1, successor_loss);
            let moves = world.count_transitions(20 * SECOND);
            assert_eq!((moves, world.served_by()), (holder.into(), vec![holder]), "seed {seed}");
        }
    }
}

#[test]
fn a_service_and_a_carrier_wait_for_no_probe() {
    let faults: [fn(&mut World); 2] =
        [|world| fail_checks(world, 0, 100), |world| world.set_carrier(0, false)];
    for fault in faults {
        for after in [300 * MS, 5 * SECOND] {
            let mut world = start(with_gateway(3), 1, |_| {});
            cut_trunk(&mut world, 0);
            world.advance(after);
            fault(&mut world);
            assert!(time_to_hand_over(&mut world) <= 20 * MS, "after {after} ns");
        }
    }
}

#[test]
fn a_lossy_holder_stays_if_only_it_reaches_the_gateway() {
    let mut world = start(with_gateway(3), 1, |_| {});
    set_loss(&mut world, 0, 300);
    lose_probes(&mut world, ALL & !1, DEAD);
    assert_eq!((world.count_transitions(30 * SECOND), faults(&world, 0)), (0, vec![Fault::Lossy]));
}

#[test]
fn a_gateway_that_restarts_during_an_inquiry_moves_nothing() {
    for seed in 0..SEEDS {
        let mut world = start(with_gateway(3), seed, |_| {});
        cut(&mut world, 1, 0);
        for outage in [700 * MS, 1100 * MS, 1400 * MS, 8 * SECOND] {
            for (loss, span) in [(0, 7 * SECOND), (DEAD, outage)] {
                world.set_port_loss(GATEWAY, loss, false, true);
                assert_eq!(world.count_transitions(span), 0, "seed {seed}");
            }
        }
    }
}

#[test]
fn a_healthy_cluster_sends_no_probes() {
    let mut world = start(with_gateway(3), 1, |_| {});
    let is_asked = |world: &World| [0, 1, 2].map(|node| world.lan.ports[node].asked_at[0].is_some());
    assert_eq!(is_asked(&world), [false; 3]);
    cut_trunk(&mut world, 0);
    world.advance(SECOND);
    assert_eq!(is_asked(&world), [true, true, false]);
    world.net.heal();
    world.advance(SECOND);
    assert_eq!(is_asked(&world), [false; 3]);
}
