//! Tests who announces a VIP again that another host claims, and how often.

use agent_core::config::{Policy, TieBreak};

use super::directed::{quiet_plan, serving};
use super::plan::MS;
use super::world::World;

/// Lets every node see a claim for the VIP, `count` times at intervals of 100 ms. Returns how often each node has
/// defended it so far.
fn claim(world: &mut World, count: u8) -> Vec<u64> {
    world.claim_vip(count);
    world.advance(0);
    world.machines.iter().map(|machine| machine.counts.defenses).collect()
}

#[test]
fn only_the_holder_defends_and_at_most_once_a_second() {
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {});
    assert_eq!(claim(&mut world, 1), [1, 0, 0]);
    assert_eq!(claim(&mut world, 54), [6, 0, 0]);
    world.advance(5_000 * MS);
    assert_eq!(claim(&mut world, 0), [7, 0, 0], "the last claim is answered too");
}

#[test]
fn the_last_node_of_a_pair_lets_other_software_take_the_clients() {
    let mut world = serving(quiet_plan(2, Policy::TwoNode(TieBreak::Always)), 1, |_| {});
    world.command(1, agent_core::OperatorCommand::Leave);
    while world.machines[1].agent.is_some() {
        world.advance(MS / 10);
    }
    world.advance(MS);
    // The simulator starts the peer again.
    world.partition(0b01, 0b10);
    world.advance(1_000 * MS);
    assert_eq!(claim(&mut world, 5)[0], 0);
}
