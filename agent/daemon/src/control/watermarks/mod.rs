//! Keeps the watermarks of the SQL databases (`agent_core::replication::Watermarks`), on every voter.
//!
//! ```text
//! text  the form in which heartbeats carry a watermark
//! file  watermarks.json
//! ```

pub(super) mod file;
pub(super) mod text;

use std::collections::BTreeMap;

use agent_common::{NodeId, NodeSet};
use agent_core::Instant;
use agent_core::replication::Watermarks;

/// One group's watermarks, and their exchange with the peers.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    pub(super) watermarks: Watermarks,
    /// The copy that the executor has.
    pub(super) forwarded: Option<Watermarks>,
    /// The earliest time for the next routine update to the peers.
    pub(super) send_from: Instant,
    /// The peers whose watermark has arrived since they last were dead.
    received_from: NodeSet,
    /// The reachable peers whose watermark has not, each with the end of the wait for it.
    awaited: BTreeMap<NodeId, Instant>,
}

impl Exchange {
    pub(super) fn new(watermarks: Watermarks, received_from: NodeSet) -> Self {
        Self { watermarks, received_from, ..Self::default() }
    }

    pub(super) fn mark_received(&mut self, peer: NodeId) {
        self.received_from.insert(peer);
    }

    pub(super) fn mark_dead(&mut self, peer: NodeId) {
        self.received_from.remove(peer);
    }

    /// Returns until when a watermark of the `reachable` peers is waited for. A new wait ends at `deadline`.
    pub(super) fn await_peers(&mut self, reachable: NodeSet, deadline: Instant) -> Instant {
        let missing = reachable - self.received_from;
        self.awaited.retain(|peer, _| missing.contains(*peer));
        let deadlines = missing.iter().map(|peer| *self.awaited.entry(peer).or_insert(deadline));
        deadlines.max().unwrap_or(Instant::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_awaited_once_after_each_return() {
        let peer = NodeId::FIRST;
        let reachable = NodeSet::from_iter([peer]);
        let mut exchange = Exchange::default();
        assert_eq!(
            [5, 9].map(|deadline| exchange.await_peers(reachable, Instant(deadline))),
            [Instant(5); 2]
        );
        exchange.mark_received(peer);
        assert_eq!(exchange.await_peers(reachable, Instant(10)), Instant::ZERO);
        exchange.mark_dead(peer);
        assert_eq!(exchange.await_peers(NodeSet::EMPTY, Instant(11)), Instant::ZERO);
        assert_eq!(exchange.await_peers(reachable, Instant(12)), Instant(12));
    }
}
