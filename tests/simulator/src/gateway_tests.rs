//! Tests the gateway probe of a pair. Link 0 is the clients' network, and link 1 a private one.

use agent_common::{Fault, LinkSet};
use agent_core::config::{Policy, TieBreak};
use agent_core::gateway::GatewayMonitor;
use agent_core::{
    CONSTANT_PROBATION, ISOLATION_WITHOUT_REFERENCE, LOSS_WITHOUT_REFERENCE, SILENCE_WITHOUT_REFERENCE,
    STALE_REFERENCE, UNPROVEN_FAILBACK, UNSETTLED_REFERENCE,
};
use agent_core::{Config, OperatorCommand};

use super::directed::serving;
use super::health_tests::{SECOND, fail_checks};
use super::machine::Message;
use super::path_tests::plan;
use super::plan::{MS, Plan};
use super::world::World;

const STEP: u64 = 10 * MS;
/// The index of the gateway's port.
const GATEWAY: usize = 2;
const DEAD: u64 = 100;

struct Pair {
    world: World,
    monitors: [GatewayMonitor; 2],
    is_answered: [bool; 2],
    /// By port, in percent for each direction.
    loss: [u64; 3],
}

impl Pair {
    fn new(seed: u64, broken: Option<&'static str>) -> Self {
        let plan =
            Plan { witnesses: 0, policy: Policy::TwoNode(TieBreak::Always), auto_failback: true, ..plan(2) };
        let world = serving(plan, seed, |_| {}, broken);
        let mut pair = Self { world, monitors: Default::default(), is_answered: [false; 2], loss: [0; 3] };
        // The nodes probe out of phase.
        pair.run(seed % 25 * STEP);
        pair.monitors[1] = GatewayMonitor::default();
        pair.run(10 * SECOND + seed * 7 * STEP);
        pair
    }

    fn set_loss(&mut self, port: usize, percent: u64) {
        self.loss[port] = percent;
        let delivered = 1024 * (100 - self.loss[0]) * (100 - self.loss[1]) / 10_000;
        for (from, to) in [(0, 1), (1, 0)] {
            self.world.net.path(from, to, 0).loss = 1024 - delivered;
        }
    }

    /// Runs for `span`, and returns the number of moves.
    fn run(&mut self, span: u64) -> u64 {
        let mut moves = 0;
        for _ in 0..span / STEP {
            (0..2).for_each(|node| self.probe(node));
            moves += self.world.count_transitions(STEP);
        }
        moves
    }

    fn probe(&mut self, node: usize) {
        let machine = &mut self.world.machines[node];
        let now = machine.clock.at(self.world.now);
        if now < self.monitors[node].due_at() {
            return;
        }
        self.monitors[node].probe(self.is_answered[node], now);
        machine.send(Message::Gateway(self.monitors[node].status()));
        self.world.wake(node as u8);
        let ports = [node, GATEWAY, GATEWAY, node];
        self.is_answered[node] = ports.iter().all(|port| self.world.rng.below(100) >= self.loss[*port]);
    }

    fn faults(&self) -> Vec<Fault> {
        self.world.snapshot(0).groups[0].health[0].faults().collect()
    }
}

fn without_client_link(config: &mut Config) {
    config.groups[0].client_links = LinkSet::EMPTY;
}

#[test]
fn a_holder_that_loses_the_gateway_hands_over_after_a_second() {
    for seed in 0..10 {
        let mut pair = Pair::new(seed, None);
        pair.set_loss(0, DEAD);
        assert_eq!(pair.run(SECOND), 0);
        assert_eq!(pair.run(SECOND), 1, "seed {seed}");
        assert_eq!((pair.run(30 * SECOND), pair.faults()), (0, vec![Fault::Unreachable]));
        pair.set_loss(0, 0);
        assert_eq!((pair.run(30 * SECOND), pair.faults()), (1, vec![]), "it fails back");
    }
}

#[test]
fn a_holder_that_still_receives_its_peer_is_only_partly_unreachable() {
    let mut pair = Pair::new(1, None);
    pair.loss[0] = DEAD;
    assert_eq!((pair.run(10 * SECOND), pair.faults()), (1, vec![Fault::PartlyUnreachable]));
}

#[test]
fn the_holder_is_not_blamed_for_the_port_of_its_peer() {
    for broken in [None, Some(ISOLATION_WITHOUT_REFERENCE)] {
        let mut pair = Pair::new(1, broken);
        pair.set_loss(1, DEAD);
        let moves = pair.run(30 * SECOND);
        assert_eq!(moves == 0 && pair.faults().is_empty(), broken.is_none());
    }
}

#[test]
fn a_gateway_that_restarts_moves_nothing() {
    for seed in 0..25 {
        let mut pair = Pair::new(seed, None);
        for outage in [700 * MS, 1100 * MS, 1400 * MS, 20 * SECOND] {
            pair.set_loss(GATEWAY, DEAD);
            assert_eq!((pair.run(outage), pair.faults()), (0, vec![]), "seed {seed}");
            pair.set_loss(GATEWAY, 0);
            assert_eq!(pair.run(7 * SECOND), 0, "seed {seed}");
        }
    }
    let mut pair = Pair::new(1, Some(SILENCE_WITHOUT_REFERENCE));
    pair.set_loss(GATEWAY, DEAD);
    pair.run(2 * SECOND);
    assert_ne!(pair.faults(), []);
}

#[test]
fn a_peer_that_stalls_while_the_gateway_fails_is_no_reference() {
    for broken in [None, Some(STALE_REFERENCE)] {
        let mut pair = Pair::new(1, broken);
        // A restart lets the peer stay alive without heartbeats.
        pair.world.command(1, OperatorCommand::Pause);
        pair.world.advance(MS / 8);
        pair.world.freeze_for(1, 1800 * MS, false);
        pair.set_loss(GATEWAY, DEAD);
        pair.run(1500 * MS);
        assert_eq!(pair.faults().is_empty(), broken.is_none(), "{broken:?}");
    }
}

#[test]
fn a_restarting_switch_moves_nothing() {
    for (broken, moves) in [(None, 0), (Some(UNSETTLED_REFERENCE), 1)] {
        let mut pair = Pair::new(1, broken);
        (0..2).for_each(|port| pair.set_loss(port, DEAD));
        assert_eq!(pair.run(20 * SECOND), 0);
        pair.set_loss(1, 0);
        let early = pair.run(4500 * MS);
        pair.set_loss(0, 0);
        assert_eq!((early, pair.run(30 * SECOND)), (moves, moves));
    }
}

#[test]
fn a_node_that_restarts_while_cut_off_does_not_take_the_group_back() {
    for (broken, moves) in [(None, 0), (Some(UNPROVEN_FAILBACK), 1)] {
        let mut pair = Pair::new(1, broken);
        pair.world.configure = without_client_link;
        pair.set_loss(0, DEAD);
        pair.run(30 * SECOND);
        pair.world.kill(0);
        pair.world.start(0);
        pair.monitors[0] = GatewayMonitor::default();
        assert_eq!(pair.run(30 * SECOND), moves);
    }
}

#[test]
fn a_node_that_starts_while_cut_off_is_not_taken_for_healthier() {
    let mut pair = Pair::new(1, None);
    pair.set_loss(0, DEAD);
    pair.run(30 * SECOND);
    fail_checks(&mut pair.world, 1, 5);
    pair.world.kill(0);
    pair.world.start(0);
    pair.monitors[0] = GatewayMonitor::default();
    assert_eq!((pair.run(30 * SECOND), pair.faults()), (0, vec![Fault::Unreachable]));
}

#[test]
fn a_gateway_that_has_always_ignored_a_node_is_no_evidence() {
    let mut pair = Pair::new(1, None);
    pair.loss[0] = DEAD;
    pair.world.kill(0);
    pair.world.start(0);
    pair.monitors[0] = GatewayMonitor::default();
    pair.run(30 * SECOND);
    assert_eq!(pair.faults(), []);
}

#[test]
fn a_lossy_holder_hands_over_within_15_seconds() {
    for seed in 0..20 {
        let mut pair = Pair::new(seed, None);
        pair.set_loss(0, 30);
        assert_eq!(pair.run(15 * SECOND), 1, "seed {seed}");
        assert_eq!(pair.run(60 * SECOND), 0, "seed {seed}");
    }
}

#[test]
fn equal_loss_moves_nothing() {
    for (percent, minutes, broken) in
        [(5, 20, None), (10, 5, None), (20, 5, None), (15, 1, Some(LOSS_WITHOUT_REFERENCE))]
    {
        let mut pair = Pair::new(percent, broken);
        (0..3).for_each(|port| pair.set_loss(port, percent));
        let moves = pair.run(minutes * 60 * SECOND);
        assert_eq!(moves == 0 && pair.faults().is_empty(), broken.is_none(), "{percent} %");
    }
}

#[test]
fn a_fault_that_follows_the_group_moves_it_ever_more_rarely() {
    for broken in [None, Some(CONSTANT_PROBATION)] {
        let mut pair = Pair::new(1, broken);
        let mut moves = [0; 4];
        for second in 0..600 {
            let holders = pair.world.served_by();
            (0..2)
                .for_each(|node| pair.set_loss(node.into(), if holders.contains(&node) { DEAD } else { 0 }));
            moves[second / 150] += pair.run(SECOND);
        }
        assert_eq!(moves[0] > 2 && moves[2] + moves[3] <= 4, broken.is_none(), "{moves:?}");
    }
}
