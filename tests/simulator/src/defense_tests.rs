//! Tests which holder keeps a VIP that two hosts claim, and how often it announces it again.

use agent_core::config::{Policy, TieBreak};
use agent_core::{EARLY_OUTBID, ENDLESS_DEFENSE, Event, UNCONFIRMED_DEFENSE};

use super::directed::{ADDRESS, quiet_plan, serving};
use super::plan::MS;
use super::world::World;

/// Lets every node see a claim for the VIP, `count` times at intervals of 100 ms. Returns how often each node has
/// defended it so far.
fn claim(world: &mut World, count: u32) -> Vec<u32> {
    for _ in 0..count {
        for node in 0..world.plan.nodes {
            let machine = &mut world.machines[usize::from(node)];
            if let Some(agent) = &mut machine.agent {
                agent.node.handle(Event::Conflict { address: ADDRESS }, machine.clock.at(world.now));
            }
            world.wake(node);
        }
        world.advance(100 * MS);
    }
    world.machines.iter().map(|machine| machine.defenses).collect()
}

#[test]
fn only_the_holder_defends_and_at_most_once_a_second() {
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {}, None);
    assert_eq!(claim(&mut world, 1), [1, 0, 0]);
    assert_eq!(claim(&mut world, 54), [6, 0, 0]);
    world.advance(5_000 * MS);
    assert_eq!(claim(&mut world, 0), [7, 0, 0], "the last claim is answered too");
}

#[test]
fn the_last_node_of_a_pair_lets_other_software_take_the_clients() {
    let mut world = serving(quiet_plan(2, Policy::TwoNode(TieBreak::Always)), 1, |_| {}, None);
    world.command(1, agent_core::OperatorCommand::Leave);
    while world.machines[1].agent.is_some() {
        world.advance(MS / 10);
    }
    world.advance(MS);
    // The simulator starts the peer again.
    world.partition(0, 1);
    world.advance(1_000 * MS);
    assert_eq!(claim(&mut world, 5)[0], 0);
}

#[test]
fn a_resumed_holder_does_not_defend_with_the_rest_of_its_lease() {
    for (broken, defenses) in [(None, [0, 1, 0]), (Some(UNCONFIRMED_DEFENSE), [1, 1, 0])] {
        let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {}, broken);
        world.freeze_for(0, 1_000 * MS, true);
        (1..3).for_each(|other| world.partition(0, other));
        world.advance(1_001 * MS);
        assert_eq!(world.served_by(), [0, 1]);
        assert_eq!(claim(&mut world, 1), defenses);
    }
}

/// The resumed holder sees its successor's epoch in the third node's vote, but not the successor itself.
#[test]
fn a_resumed_holder_does_not_preempt_its_successor() {
    for (broken, keeps_group) in [(None, true), (Some(EARLY_OUTBID), false)] {
        let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {}, broken);
        world.advance(1_000 * MS);
        world.freeze_for(0, 1_000 * MS, true);
        (0..world.plan.links).for_each(|link| world.net.path(1, 0, link).cut = true);
        world.advance(1_000 * MS);
        let is_uninterrupted = (0..500).all(|_| {
            world.run_for(MS);
            world.served_by().contains(&1)
        });
        assert_eq!(is_uninterrupted, keeps_group, "{broken:?}");
    }
}

#[test]
fn two_holders_under_a_tie_break_defend_three_times_each() {
    for (broken, defenses) in [(None, [3, 3]), (Some(ENDLESS_DEFENSE), [6, 6])] {
        let mut world = serving(quiet_plan(2, Policy::TwoNode(TieBreak::Always)), 1, |_| {}, broken);
        world.partition(0, 1);
        world.advance(1_000 * MS);
        assert_eq!(claim(&mut world, 55), defenses);
        world.net.heal();
        world.advance(3_000 * MS);
        let before: u32 = claim(&mut world, 0).iter().sum();
        assert_eq!(claim(&mut world, 45).iter().sum::<u32>(), before + 5, "no limit once the pair is whole");
    }
}
