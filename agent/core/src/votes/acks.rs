//! Tracks the expiry of each voter's latest acknowledgement.
//!
//! *Promise*: if V votes for this node, each of its heartbeats that acknowledges heartbeat s promises that V
//! votes for no other node before `until(s)`. V's latest ack covers every group in which it votes for this
//! node, so one time per voter is enough. Each group tracks its own set of voters.

use core::time::Duration;

use agent_common::ids::MAX_NODES;
use agent_common::{NodeId, NodeSet};

use crate::base::Instant;

#[derive(Clone, Debug)]
pub(crate) struct Acks {
    /// The expiry of the latest heartbeat that each node acked, regardless of its vote.
    acked: [Instant; MAX_NODES],
    /// The same, counting only acks in heartbeats whose claim table is known.
    promised: [Instant; MAX_NODES],
}

impl Acks {
    pub(crate) const fn new() -> Self {
        Self {
            acked: [Instant::ZERO; MAX_NODES],
            promised: [Instant::ZERO; MAX_NODES],
        }
    }

    /// Records an ack from `voter` for a heartbeat that expires at `until`. *Table*: without the claim table,
    /// the ack is recorded, but is no promise. Returns whether a promise was extended.
    pub(crate) fn acked(&mut self, voter: NodeId, until: Instant, table_is_known: bool) -> bool {
        raise(self.acked.get_mut(voter.index()), until);
        table_is_known && raise(self.promised.get_mut(voter.index()), until)
    }

    /// *Incarnation*: drops the promises of a voter that has restarted.
    pub(crate) fn forget(&mut self, voter: NodeId) {
        for list in [&mut self.acked, &mut self.promised] {
            if let Some(slot) = list.get_mut(voter.index()) {
                *slot = Instant::ZERO;
            }
        }
    }

    /// Limits all promises to `bound`, after a shorter deadtime was advertised.
    pub(crate) fn cap(&mut self, bound: Instant) {
        let all = self.acked.iter_mut().chain(&mut self.promised);
        all.for_each(|until| *until = (*until).min(bound));
    }

    /// Shortens all promises by `span`, after the clock margin has grown.
    pub(crate) fn shrink(&mut self, span: Duration) {
        self.acked
            .iter_mut()
            .chain(&mut self.promised)
            .for_each(|until| *until = until.before(span));
    }

    /// Returns the expiry of `voter`'s promise.
    pub(crate) fn promised_until(&self, voter: NodeId) -> Instant {
        self.promised.get(voter.index()).copied().unwrap_or(Instant::ZERO)
    }

    /// Returns the expiry of the latest heartbeat that `voter` acked, regardless of its vote.
    pub(crate) fn acked_until(&self, voter: NodeId) -> Instant {
        self.acked.get(voter.index()).copied().unwrap_or(Instant::ZERO)
    }

    /// *Lease*: returns the `needed`-th latest promise of `voters`: [`Instant::NEVER`] if none is needed,
    /// [`Instant::ZERO`] if there are too few.
    pub(crate) fn lease_expiry(&self, voters: NodeSet, needed: usize) -> Instant {
        if needed == 0 {
            return Instant::NEVER;
        }
        if needed == 1 {
            return voters
                .iter()
                .map(|voter| self.promised_until(voter))
                .max()
                .unwrap_or(Instant::ZERO);
        }
        let mut promises = [Instant::ZERO; MAX_NODES];
        for (slot, voter) in promises.iter_mut().zip(voters.iter()) {
            *slot = self.promised_until(voter);
        }
        match (promises.get_mut(..voters.len()), voters.len().checked_sub(needed)) {
            (Some(promises), Some(rank)) => *promises.select_nth_unstable(rank).1,
            _ => Instant::ZERO,
        }
    }

    /// Returns the latest [`Self::acked_until`] of `nodes`.
    pub(crate) fn any_acked_until(&self, nodes: NodeSet) -> Instant {
        nodes
            .iter()
            .map(|node| self.acked_until(node))
            .max()
            .unwrap_or(Instant::ZERO)
    }
}

fn raise(slot: Option<&mut Instant>, until: Instant) -> bool {
    match slot {
        Some(slot) if until > *slot => {
            *slot = until;
            true
        }
        Some(_) | None => false,
    }
}

#[cfg(test)]
#[path = "acks_tests.rs"]
mod tests;
