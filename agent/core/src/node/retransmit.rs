//! Repeats unacknowledged diagnostics in heartbeats: the causes of failovers and switchovers, and problem
//! reports. Each item is sent several times, round-robin, and all are sent again when a peer may have missed
//! them.

use alloc::vec;
use alloc::vec::Vec;

/// A fixed set of slots, whose items are each sent a fixed number of times.
#[derive(Clone, Debug)]
pub(super) struct RetransmitQueue<T> {
    items: Vec<Option<T>>,
    /// The remaining transmissions of each item.
    remaining: Vec<u8>,
    /// The sum of `remaining`. It is usually 0, which saves a search per heartbeat.
    total: usize,
    /// The number of transmissions per item. A peer may sample only every other heartbeat, and some are lost.
    repeats: u8,
    /// The next slot to send.
    cursor: usize,
}

impl<T: Copy> RetransmitQueue<T> {
    pub(super) fn new(slots: usize, repeats: u8) -> Self {
        Self {
            items: vec![None; slots],
            remaining: vec![0; slots],
            total: 0,
            repeats,
            cursor: 0,
        }
    }

    /// Replaces the item in a slot.
    pub(super) fn set(&mut self, index: usize, item: Option<T>) {
        if let (Some(slot), Some(remaining)) = (self.items.get_mut(index), self.remaining.get_mut(index)) {
            self.total -= usize::from(*remaining);
            *slot = item;
            *remaining = if item.is_some() { self.repeats } else { 0 };
            self.total += usize::from(*remaining);
        }
    }

    pub(super) fn clear(&mut self) {
        (0..self.items.len()).for_each(|index| self.set(index, None));
    }

    /// Makes `index` the next to be sent.
    pub(super) fn continue_at(&mut self, index: usize) {
        self.cursor = index.min(self.remaining.len());
    }

    /// Sends every item again.
    pub(super) fn repeat(&mut self) {
        for (slot, remaining) in self.items.iter().zip(&mut self.remaining) {
            *remaining = if slot.is_some() { self.repeats } else { 0 };
        }
        self.total = self
            .remaining
            .iter()
            .map(|remaining| usize::from(*remaining))
            .sum();
    }

    /// Returns the item for the next heartbeat.
    pub(super) fn next(&mut self) -> Option<T> {
        if self.total == 0 {
            return None;
        }
        let slots = self.remaining.len();
        let mut round_robin = (self.cursor..slots).chain(0..self.cursor);
        let index =
            round_robin.find(|index| self.remaining.get(*index).is_some_and(|remaining| *remaining > 0))?;
        *self.remaining.get_mut(index)? -= 1;
        self.total -= 1;
        self.cursor = (index + 1) % slots;
        *self.items.get(index)?
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::RetransmitQueue;

    #[test]
    fn items_are_sent_round_robin_and_can_be_repeated() {
        let mut queue = RetransmitQueue::new(3, 16);
        assert_eq!(queue.next(), None);
        for index in [0, 2, 9] {
            queue.set(index, Some(index));
        }
        let mut drain = || -> Vec<usize> { core::iter::from_fn(|| queue.next()).collect() };
        let first = drain();
        assert_eq!(first.len(), 2 * 16);
        assert_eq!(first[..4], [0, 2, 0, 2]);
        assert!(drain().is_empty());
        queue.repeat();
        assert_eq!(queue.next(), Some(0));
        queue.continue_at(0);
        assert_eq!(queue.next(), Some(0));
        queue.set(0, None);
        assert_eq!(core::iter::from_fn(|| queue.next()).count(), 16);
    }
}
