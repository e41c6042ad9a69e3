//! Tracks the possible writers of a group: the nodes that might run its exclusive services (docs/internals/proofs.md).
//!
//! *One writer*:
//!
//! - After a start without the previous process's state, or a reload that made the group exclusive, a node lists every eligible node.
//!   It also adds each node that it votes for.
//! - A node that starts the services lists only itself, and reports that they may run. Its voters then list only that node.
//! - A node starts the services only once every other node on its own list or a voter's has proved that it does not run
//!   them. The proof is a vote in this very campaign that reports them as cleanly stopped. To start them afterwards, the
//!   other node would need a campaign of its own, and the same proof from this node.

use agent_common::{Claim, NodeId, NodeSet};

use crate::base::{Group, HandoverGroup};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Writers {
    /// The nodes that might run the services, as far as this node knows. Empty for a group that is not exclusive.
    pub(crate) set: NodeSet,
    /// The nodes that have proved, since this node's campaign began, that they do not run the services.
    pub(crate) confirmed_stopped: NodeSet,
}

impl Writers {
    pub(super) fn new(group: &Group, handover: Option<&HandoverGroup>) -> Self {
        // The list is empty if the group had no exclusive services before a reload.
        let listed = handover
            .map(|handover| handover.vote.writers())
            .filter(|writers| !writers.is_empty());
        let set = if group.is_exclusive() {
            listed.unwrap_or(group.eligible_nodes)
        } else {
            NodeSet::EMPTY
        };
        Self {
            set,
            confirmed_stopped: handover.map_or_default(|handover| handover.confirmed_stopped),
        }
    }

    /// Records this node's vote for `node`, whose claim is `claim`.
    pub(super) fn vote_cast(&mut self, node: NodeId, claim: &Claim) {
        if self.set.is_empty() {
            return;
        }
        if !claim.is_cleanly_stopped() {
            self.set = NodeSet::EMPTY;
        }
        self.set.insert(node);
    }

    /// Discards the proofs of earlier campaigns.
    pub(super) fn campaign_started(&mut self) {
        self.confirmed_stopped = NodeSet::EMPTY;
    }

    /// Records a vote from `node`, which is a proof if its `claim` reports the services as cleanly stopped.
    pub(super) fn vote_received(&mut self, node: NodeId, claim: &Claim) {
        if claim.is_cleanly_stopped() {
            self.confirmed_stopped.insert(node);
        }
    }

    /// Records that this node starts the services.
    pub(super) fn started(&mut self, me: NodeId) {
        if !self.set.is_empty() {
            self.set = NodeSet::from_iter([me]);
        }
    }

    /// Returns the other nodes that might still run the services: those that this node or a voter lists, and
    /// that have given no proof.
    pub(super) fn others(&self, me: NodeId, by_voters: NodeSet) -> NodeSet {
        if self.set.is_empty() {
            return NodeSet::EMPTY;
        }
        let mut might_run = (self.set | by_voters) - self.confirmed_stopped;
        might_run.remove(me);
        might_run
    }
}
