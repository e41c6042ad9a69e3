//! Tests the reboot lock, which lets only one node reboot at a time.

#![allow(clippy::unwrap_used, reason = "tests")]

use agent_common::NodeId;
use agent_core::config::Policy;
use agent_core::{OperatorCommand, RebootLock};

use super::directed::{CONVERGENCE_TIME, quiet_plan, serving};
use super::world::World;

const ALL: [u8; 3] = [0, 1, 2];

impl World {
    /// Makes `nodes` request and take the reboot lock. Returns those that got it.
    fn take_reboot_lock(&mut self, nodes: &[u8]) -> Vec<u8> {
        for command in [OperatorCommand::RequestRebootLock, OperatorCommand::BeginReboot] {
            nodes.iter().for_each(|node| self.command(*node, command));
            self.advance(CONVERGENCE_TIME);
        }
        let is_rebooting = |node: &u8| self.snapshot(*node).reboot_lock == RebootLock::Rebooting;
        nodes.iter().copied().filter(is_rebooting).collect()
    }
}

#[test]
fn nodes_that_request_a_reboot_at_once_reboot_one_at_a_time() {
    for seed in 1..9 {
        let mut world = serving(quiet_plan(3, Policy::Majority), seed, |_| {});
        let mut remaining = ALL.to_vec();
        while !remaining.is_empty() {
            let [node] = world.take_reboot_lock(&remaining)[..] else {
                panic!("expected one lock holder: {}", world.take_trace())
            };
            remaining.retain(|other| *other != node);
            world.lose_power(node);
            assert!(
                world.take_reboot_lock(&remaining).is_empty(),
                "node {node} is not back: {}",
                world.take_trace()
            );
            assert_eq!(world.served_by().len(), 1);
            world.start(node);
            world.advance(5 * CONVERGENCE_TIME);
            assert_ne!(
                world.snapshot(node).reboot_lock,
                RebootLock::Rebooting,
                "it is back: {}",
                world.take_trace()
            );
        }
    }
}

#[test]
fn a_dead_node_keeps_the_reboot_lock_until_the_operator_releases_it() {
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {});
    assert_eq!(world.take_reboot_lock(&[2]), [2]);
    world.lose_power(2);
    for _ in 0..20 {
        assert!(world.take_reboot_lock(&[0, 1]).is_empty());
        // The lock is persistent, so it survives a power loss of the other nodes.
        world.lose_power(1);
        world.start(1);
        world.advance(5 * CONVERGENCE_TIME);
    }
    world.command_and_wait(0, OperatorCommand::EndMaintenanceWithout(NodeId::new(2).unwrap()));
    assert_eq!(world.take_reboot_lock(&[0, 1]), [0]);
    world.start(2);
    world.advance(5 * CONVERGENCE_TIME);
    assert_eq!(
        world.snapshot(2).reboot_lock,
        RebootLock::For(NodeId::FIRST),
        "the node has learned that its lock was released"
    );
}

#[test]
fn a_cancelled_reboot_does_not_block_other_nodes() {
    let mut world = serving(quiet_plan(3, Policy::Majority), 1, |_| {});
    assert_eq!(world.take_reboot_lock(&[0]), [0]);
    assert!(world.take_reboot_lock(&[1]).is_empty());
    world.command_and_wait(0, OperatorCommand::ReleaseRebootLock);
    assert_eq!(world.take_reboot_lock(&[1]), [1]);
    world.command_and_wait(1, OperatorCommand::ReleaseRebootLock);
    // The requesting program may have been killed. Unless it renews the request within two minutes, the next
    // node may reboot.
    world.command_and_wait(0, OperatorCommand::RequestRebootLock);
    assert!(world.take_reboot_lock(&[2]).is_empty());
    world.advance(130_000 * super::plan::MS);
    assert_eq!(world.take_reboot_lock(&[2]), [2]);
}

#[test]
fn two_nodes_reboot_one_after_the_other_too() {
    let pair = Policy::TwoNode(agent_core::config::TieBreak::Always);
    let mut world = serving(quiet_plan(2, pair), 1, |_| {});
    let [node] = world.take_reboot_lock(&[0, 1])[..] else {
        panic!("expected one lock holder: {}", world.take_trace())
    };
    world.lose_power(node);
    let other = 1 - node;
    assert!(world.take_reboot_lock(&[other]).is_empty(), "no node would serve");
    world.start(node);
    world.advance(5 * CONVERGENCE_TIME);
    assert_eq!(world.take_reboot_lock(&[other]), [other]);
}
