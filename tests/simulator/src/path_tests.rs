//! Tests faults of the clients' network, link 0, that leave the carrier up. Link 1 is a private network. The last
//! node is a witness.

use agent_common::{Fault, GroupId, LinkSet, Progress};
use agent_core::config::Policy;
use agent_core::{Config, OperatorCommand};
use test_support::rng::Rng;

use super::directed::{quiet_plan, serving};
use super::health_tests::{fail_checks, follow_group};
use super::net::Path;
use super::plan::{MS, Plan, SECOND, nanos};
use super::world::World;

const WEB: Option<GroupId> = Some(GroupId::FIRST);
const WITNESS: u8 = 2;
/// 30 % and 5 %, per 1000 frames.
pub(super) const HEAVY_LOSS: u64 = 300;
const LIGHT_LOSS: u64 = 50;

/// Returns a plan with a keepalive of 50 ms and a deadtime of 500 ms, as `xbeat init` writes on virtual machines.
pub(super) fn plan(nodes: u8) -> Plan {
    let mut plan = Plan { witnesses: 1 << (nodes - 1), ..quiet_plan(nodes, Policy::Majority) };
    plan.timing.keepalive *= 5;
    plan.timing.deadtime *= 10;
    plan.timing.initdead *= 4;
    plan
}

fn start(plan: Plan, seed: u64, configure: fn(&mut Config)) -> World {
    let mut world = serving(plan, seed, configure);
    world.advance(6 * SECOND + seed * 7 * MS);
    world
}

/// Changes all paths from and to `node` on `link`.
fn change_port(world: &mut World, node: u8, link: u8, change: impl Fn(&mut Path)) {
    for other in (0..world.plan.nodes).filter(|other| *other != node) {
        change(world.net.path(node, other, link));
        change(world.net.path(other, node, link));
    }
}

pub(super) fn cut(world: &mut World, node: u8, link: u8) {
    change_port(world, node, link, |path| path.cut = true);
}

pub(super) fn set_loss(world: &mut World, node: u8, loss: u64) {
    change_port(world, node, 0, |path| path.loss = loss);
}

fn has_fault(world: &World, node: u8, fault: Fault) -> bool {
    world.snapshot(node).groups[0].health[usize::from(node)].has(fault)
}

fn deadtimes(world: &World, count: u64) -> u64 {
    count * nanos(world.plan.timing.deadtime)
}

#[test]
fn a_holder_that_is_cut_off_hands_over_within_two_deadtimes() {
    for (nodes, seed) in [(3, 1), (3, 2), (3, 3), (5, 4)] {
        for (is_mute, is_deaf) in [(true, true), (true, false), (false, true)] {
            let mut world = start(Plan { auto_failback: true, ..plan(nodes) }, seed, |_| {});
            for other in 1..nodes {
                world.net.path(0, other, 0).cut = is_mute;
                world.net.path(other, 0, 0).cut = is_deaf;
            }
            world.advance(deadtimes(&world, 2));
            assert_eq!(world.served_by(), [1], "{nodes} nodes, seed {seed}, {is_mute}, {is_deaf}");
            assert_eq!(world.count_transitions(30 * SECOND), 0);
            world.net.heal();
            assert_eq!(world.count_transitions(30 * SECOND), 1, "it fails back");
        }
    }
}

#[test]
fn the_witness_needs_no_private_link() {
    let mut world = start(plan(3), 1, |_| {});
    cut(&mut world, WITNESS, 1);
    world.advance(SECOND);
    cut(&mut world, 0, 0);
    world.advance(deadtimes(&world, 2));
    assert_eq!(world.served_by(), [1]);
}

#[test]
fn a_holder_that_reaches_only_the_witness_hands_over() {
    for seed in 1..6 {
        let mut world = start(plan(3), seed, |_| {});
        cut(&mut world, 1, 1);
        world.advance(SECOND);
        cut(&mut world, 0, 0);
        world.advance(deadtimes(&world, 3));
        assert_eq!(world.served_by(), [1], "seed {seed}");
        assert_eq!(world.count_transitions(30 * SECOND), 0);
        assert!(world.snapshot(0).groups[0].has_hidden_candidate);
    }
}

#[test]
fn a_node_that_restarts_while_cut_off_does_not_take_the_group_back() {
    let mut world = start(Plan { auto_failback: true, ..plan(3) }, 1, |_| {});
    cut(&mut world, 0, 0);
    world.advance(30 * SECOND);
    world.kill(0);
    world.start(0);
    assert_eq!(world.count_transitions(30 * SECOND), 0);
    assert_eq!(world.served_by(), [1]);
}

#[test]
fn a_lossy_holder_hands_over_within_15_seconds() {
    for seed in 1..10 {
        let mut world = start(plan(3), seed, |_| {});
        cut(&mut world, 0, 1);
        set_loss(&mut world, 0, HEAVY_LOSS);
        world.advance(15 * SECOND);
        assert_eq!(world.served_by(), [1], "seed {seed}");
        assert!(has_fault(&world, 0, Fault::Lossy));
    }
}

#[test]
fn a_failing_holder_still_hands_over_to_a_lossy_node() {
    let mut world = start(plan(3), 1, |_| {});
    set_loss(&mut world, 1, HEAVY_LOSS);
    world.advance(15 * SECOND);
    assert!(has_fault(&world, 1, Fault::Lossy));
    fail_checks(&mut world, 0, 100);
    world.advance(SECOND);
    assert_eq!(world.served_by(), [1]);
}

#[test]
fn an_exclusive_group_waits_longer_and_stays_with_loss() {
    let plan = Plan { has_services: true, ..plan(3) };
    let mut world = World::new(plan, super::RunOptions::default());
    (0..3).for_each(|node| world.start(node));
    world.advance(10 * SECOND);
    assert_eq!(world.served_by(), [0]);
    set_loss(&mut world, 0, HEAVY_LOSS);
    assert_eq!(world.count_transitions(30 * SECOND), 0);
    assert!(has_fault(&world, 0, Fault::Lossy));
    cut(&mut world, 0, 0);
    assert_eq!(world.count_transitions(5 * SECOND), 0);
    assert_eq!(world.snapshot(1).groups[0].progress, Progress::Failed);
    world.advance(10 * SECOND);
    assert_eq!(world.served_by(), [1]);
}

#[test]
fn nothing_moves_without_evidence_or_with_the_evidence_turned_off() {
    let mut world = start(plan(3), 1, |config| config.groups[0].client_links = LinkSet::EMPTY);
    cut(&mut world, 0, 0);
    assert_eq!(world.count_transitions(30 * SECOND), 0);

    let mut world = start(plan(3), 1, |_| {});
    world.kill(WITNESS);
    cut(&mut world, 0, 0);
    assert_eq!(world.count_transitions(30 * SECOND), 0, "either node may be the one that is cut off");
}

#[test]
fn faults_that_clients_do_not_feel_move_nothing() {
    let faults: [fn(&mut World); 4] = [
        |world| cut(world, 0, 1),
        |world| (0..2).for_each(|link| cut(world, WITNESS, link)),
        |world| set_loss(world, WITNESS, HEAVY_LOSS),
        |world| [(0, 1), (1, 0)].into_iter().for_each(|(from, to)| world.net.path(from, to, 0).cut = true),
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let mut world = start(plan(3), 1, |_| {});
        fault(&mut world);
        assert_eq!(world.count_transitions(60 * SECOND), 0, "fault {index}");
    }
    // A path has two ports.
    for loss in [LIGHT_LOSS, 2 * LIGHT_LOSS, HEAVY_LOSS] {
        let mut world = start(plan(3), loss, |_| {});
        (0..3).for_each(|node| set_loss(&mut world, node, loss));
        assert_eq!(world.count_transitions(20 * 60 * SECOND), 0, "loss {loss}");
    }
}

#[test]
fn a_restarting_switch_moves_nothing() {
    let mut world = start(plan(3), 1, |_| {});
    let before = world.oracle.coverage.transitions;
    for node in 0..3 {
        cut(&mut world, node, 0);
        world.advance(200 * MS);
    }
    world.advance(20 * SECOND);
    [(1, 2), (2, 1)].into_iter().for_each(|(from, to)| world.net.path(from, to, 0).cut = false);
    world.advance(4 * SECOND);
    world.net.heal();
    world.advance(20 * SECOND);
    assert_eq!(world.oracle.coverage.transitions, before);
}

#[test]
fn the_operator_overrules_the_evidence() {
    let mut world = start(plan(3), 1, |_| {});
    cut(&mut world, 1, 0);
    world.advance(5 * SECOND);
    world.command_and_wait(1, OperatorCommand::Takeover(WEB));
    assert_eq!(world.count_transitions(30 * SECOND), 0);
    assert_eq!(world.served_by(), [1]);

    let mut world = start(plan(3), 1, |_| {});
    cut(&mut world, 1, 0);
    world.advance(5 * SECOND);
    world.command_and_wait(0, OperatorCommand::Standby(WEB));
    assert_eq!(world.served_by(), [1]);

    let mut world = start(plan(3), 1, |_| {});
    set_loss(&mut world, 1, HEAVY_LOSS);
    world.advance(15 * SECOND);
    world.command_and_wait(0, OperatorCommand::Standby(WEB));
    assert_eq!(world.count_transitions(30 * SECOND), 0);
    cut(&mut world, 1, 0);
    world.advance(deadtimes(&world, 2));
    assert_eq!(world.served_by(), [0], "a node on standby is better than one that is cut off");
}

#[test]
fn once_ports_are_stable_a_healthiest_node_holds_the_group() {
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut world = start(Plan { auto_failback: seed % 2 == 0, ..plan(5) }, seed, |_| {});
        // 0: fine, 1: lossy, 2: cut off. Node 3 and the witness stay fine.
        let mut ports = [0; 5];
        for _ in 0..10 {
            ports[rng.below(3) as usize] = rng.below(3);
            world.net.heal();
            for node in 0..3 {
                match ports[usize::from(node)] {
                    1 => set_loss(&mut world, node, HEAVY_LOSS),
                    2 => cut(&mut world, node, 0),
                    _ => {}
                }
            }
            world.advance(rng.below(5 * SECOND));
        }
        world.advance(60 * SECOND);
        let served_with = Vec::from_iter(world.served_by().iter().map(|node| ports[usize::from(*node)]));
        assert_eq!(served_with, [0], "seed {seed}: {ports:?}");
    }
}

#[test]
fn a_network_fault_that_follows_the_group_moves_it_ever_more_rarely() {
    let faults: [fn(&mut World, u8, bool); 2] = [
        |world, node, is_on| set_loss(world, node, if is_on { HEAVY_LOSS } else { 0 }),
        |world, node, is_on| change_port(world, node, 0, |path| path.cut = is_on),
    ];
    // A lossy holder still serves, so it waits for the whole backoff.
    for (fault, last) in faults.into_iter().zip([[40, 40, 80], [30, 30, 30]]) {
        let stays = follow_group(&mut start(plan(3), 1, |_| {}), SECOND, fault);
        assert!(stays.ends_with(&last), "{stays:?}");
    }
}
