//! The bounded queue of actions that the caller drains after each call. It is sized from the configuration
//! and never grows or overflows, because one call emits a fixed maximum of actions per peer, link, group and
//! VIP.

use alloc::collections::VecDeque;

use agent_common::ids::MAX_LINKS;

use super::action::{Action, Change, Transition};
use super::config::Config;
use super::time::Instant;

/// The maximum number of pending operator commands.
pub(crate) const PENDING_MAX: usize = 8;

/// The maximum number of actions per call for a peer: two state changes, a restart, a configuration
/// difference, a duplicated ID, and one change per link.
const PER_PEER: usize = 5 + MAX_LINKS;
/// The maximum number of actions per call for a group, such as changes of its state and holder.
const PER_GROUP: usize = 30;
/// The maximum number of actions per call for a VIP: an operation, a failure, a gratuitous ARP, a defense,
/// and the reverse operation.
const PER_ADDRESS: usize = 5;
/// Room for the node-wide actions: send, watchdog, quorum, lateness, exit, and replies to commands.
const PER_NODE: usize = 16 + 2 * PENDING_MAX;

/// A FIFO of actions with a fixed capacity.
#[derive(Clone, Debug)]
pub(crate) struct ActionQueue {
    queue: VecDeque<Action>,
    capacity: usize,
}

impl ActionQueue {
    /// Creates a queue large enough for any single call under `config`.
    pub(crate) fn new(config: &Config) -> Self {
        let addresses: usize = config
            .groups
            .iter()
            .map(|group| usize::from(group.addresses))
            .sum();
        let capacity = PER_NODE
            + config.nodes.len() * PER_PEER
            + config.groups.len() * PER_GROUP
            + addresses * PER_ADDRESS;
        Self {
            queue: VecDeque::with_capacity(capacity),
            capacity,
        }
    }

    /// Appends `action`. Drops it if the queue is full, which happens only if the caller does not drain it.
    pub(crate) fn push(&mut self, action: Action) {
        debug_assert!(self.queue.len() < self.capacity, "actions were not drained");
        if self.queue.len() < self.capacity {
            self.queue.push_back(action);
        }
    }

    /// Appends a change that happened at `at`.
    pub(crate) fn report(&mut self, at: Instant, change: Change) {
        self.push(Action::Transition(Transition { at, change }));
    }

    pub(crate) fn pop(&mut self) -> Option<Action> {
        self.queue.pop_front()
    }
}
