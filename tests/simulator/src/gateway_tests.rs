//! Tests the gateway probe of a pair. Link 0 is the clients' network, and link 1 a private one.

use agent_common::Fault;
use agent_core::config::{Policy, TieBreak};

use super::directed::serving;
use super::health_tests::fail_checks;
use super::path_tests::plan;
use super::plan::{MS, Plan, SECOND};
use super::script::field::{ALL, GATEWAY, Set};
use super::world::World;

const FIRST: Set = 0b01;
const DEAD: u64 = 100;

struct Pair {
    world: World,
}

impl Pair {
    fn new(seed: u64) -> Self {
        let policy = Policy::TwoNode(TieBreak::Always);
        let plan = Plan { witnesses: 0, policy, auto_failback: true, has_gateway: true, ..plan(2) };
        let mut world = serving(plan, seed, |_| {});
        world.advance(10 * SECOND + seed * 70 * MS);
        Self { world }
    }

    fn set_loss(&mut self, ports: Set, percent: u64) {
        self.world.set_port_loss(ports, 10 * percent, false, false);
    }

    /// Runs for `span`, and returns the number of moves.
    fn run(&mut self, span: u64) -> u64 {
        self.world.count_transitions(span)
    }

    fn faults(&self) -> Vec<Fault> {
        self.world.snapshot(0).groups[0].health[0].faults().collect()
    }
}

#[test]
fn a_holder_that_loses_the_gateway_hands_over_after_a_second() {
    for seed in 0..10 {
        let mut pair = Pair::new(seed);
        pair.set_loss(FIRST, DEAD);
        assert_eq!(pair.run(SECOND), 0);
        assert_eq!(pair.run(SECOND), 1, "seed {seed}");
        assert_eq!((pair.run(30 * SECOND), pair.faults()), (0, vec![Fault::Unreachable]));
        pair.set_loss(FIRST, 0);
        assert_eq!((pair.run(30 * SECOND), pair.faults()), (1, vec![]), "it fails back");
    }
}

#[test]
fn a_holder_that_still_receives_its_peer_is_only_partly_unreachable() {
    let mut pair = Pair::new(1);
    pair.world.set_port_loss(FIRST, 1000, false, true);
    assert_eq!((pair.run(10 * SECOND), pair.faults()), (1, vec![Fault::PartlyUnreachable]));
}

#[test]
fn a_gateway_that_restarts_moves_nothing() {
    for seed in 0..25 {
        let mut pair = Pair::new(seed);
        for outage in [700 * MS, 1100 * MS, 1400 * MS, 20 * SECOND] {
            pair.set_loss(GATEWAY, DEAD);
            assert_eq!((pair.run(outage), pair.faults()), (0, vec![]), "seed {seed}");
            pair.set_loss(GATEWAY, 0);
            assert_eq!(pair.run(7 * SECOND), 0, "seed {seed}");
        }
    }
}

#[test]
fn a_node_that_starts_while_cut_off_is_not_taken_for_healthier() {
    let mut pair = Pair::new(1);
    pair.set_loss(FIRST, DEAD);
    pair.run(30 * SECOND);
    fail_checks(&mut pair.world, 1, 5);
    pair.world.kill(0);
    pair.world.start(0);
    assert_eq!((pair.run(30 * SECOND), pair.faults()), (0, vec![Fault::Unreachable]));
}

#[test]
fn a_gateway_that_has_always_ignored_a_node_is_no_evidence() {
    let mut pair = Pair::new(1);
    pair.world.set_port_loss(FIRST, 1000, false, true);
    pair.world.kill(0);
    pair.world.start(0);
    pair.run(30 * SECOND);
    assert_eq!(pair.faults(), []);
}

#[test]
fn a_lossy_holder_hands_over_within_15_seconds() {
    for seed in 0..20 {
        let mut pair = Pair::new(seed);
        pair.set_loss(FIRST, 30);
        assert_eq!(pair.run(15 * SECOND), 1, "seed {seed}");
        assert_eq!(pair.run(60 * SECOND), 0, "seed {seed}");
    }
}

#[test]
fn equal_loss_moves_nothing() {
    for (percent, minutes) in [(5, 20), (10, 5), (20, 5)] {
        let mut pair = Pair::new(percent);
        pair.set_loss(ALL | GATEWAY, percent);
        assert_eq!((pair.run(minutes * 60 * SECOND), pair.faults()), (0, vec![]), "{percent} %");
    }
}
