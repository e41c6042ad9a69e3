//! Implements reservations: votes that are stored on disk (docs/internals/proofs.md).
//!
//! *Reservations*: while a majority of the voters has reserved a group for one node, no other can win it, even if all
//! agents restart. So the holder needs no promises, and its lease does not expire.
//!
//! - A holder requests a reservation in its claim, during maintenance and while the operator has declared that only it has
//!   the latest data. Its voters write the reservation to disk before they confirm it.
//! - A reservation ends when its node is reachable and no longer requests it, when another node holds the group anyway,
//!   or when the operator declares the node permanently down.

use agent_common::{Claim, NodeId, NodeSet};

use crate::base::{Group, Instant, LocalServicesState};
use crate::peers::Peer;
use crate::votes::{Cluster, CommitTracker};

use super::{Ballot, GroupContext, LeasePhase};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reservation {
    /// The only node that may get this node's vote.
    pub(crate) node: Option<NodeId>,
    /// The commit state of `node`. Once a majority has reserved the group for the local node, its lease does
    /// not expire.
    pub(crate) commit: CommitTracker,
    /// True if a change must be written to disk.
    pub(crate) must_save: bool,
    /// True if only this node has the group's latest data, so that no other may serve it until they have
    /// caught up. Set by the operator, or by DRBD through `xbeat fence-peer`.
    pub(crate) has_newest_data: bool,
}

impl Reservation {
    /// Restores a stored reservation. `had_no_expiry` describes the previous agent's lease.
    pub(super) fn new(node: Option<NodeId>, had_no_expiry: bool, has_newest_data: bool) -> Self {
        Self {
            node,
            commit: if had_no_expiry {
                CommitTracker::COMMITTED
            } else {
                CommitTracker::LOCAL
            },
            has_newest_data,
            ..Self::default()
        }
    }

    /// Records that the reservation is on the local disk, once that is so.
    pub(super) const fn update_saved(&mut self, cluster: &Cluster) {
        self.commit.is_saved |= cluster.is_saved() && !self.must_save;
    }

    /// Records that `claim` has been in this node's claim table since `version` or earlier.
    pub(super) fn mark_advertised(&mut self, claim: &Claim, version: u32, me: NodeId) {
        let requests = claim.is_reserved() && claim.candidate == me.raw();
        self.commit.mark_advertised(requests, version);
    }

    /// Drops a reservation for one of these nodes, which the operator has powered off.
    pub(crate) fn abandon_nodes(&mut self, nodes: NodeSet) {
        if self.node.is_some_and(|node| nodes.contains(node)) {
            self.set_has_newest_data(false);
            self.set_node(None);
        }
    }

    /// Sets whether only this node has the latest data.
    pub(crate) fn set_has_newest_data(&mut self, has_newest_data: bool) {
        self.must_save |= self.has_newest_data != has_newest_data;
        self.has_newest_data = has_newest_data;
    }

    fn set_node(&mut self, node: Option<NodeId>) {
        if self.node != node {
            *self = Self {
                node,
                must_save: true,
                has_newest_data: self.has_newest_data,
                ..Self::default()
            };
        }
    }

    /// On a voter: adopts the reservation that its candidate requests, or ends one that is no longer needed.
    pub(super) fn update_as_voter(&mut self, ballot: &Ballot, context: &GroupContext<'_>) {
        self.commit.has_majority = false;
        let candidate = candidate_that_reserves(ballot, context);
        if candidate.is_some() {
            return self.set_node(candidate);
        }
        let Some(node) = self.node else { return };
        // A returning node is seen before its claim table, so its known claim may be older than the
        // reservation.
        let is_taken = context
            .claims
            .holder
            .is_some_and(|holder| holder.node != node && holder.epoch == context.claims.highest_epoch);
        let is_needed = match context.cluster.peer(node) {
            Some(peer) => may_need_reservation(peer, context.group),
            None => self.is_needed_here(context),
        };
        if is_taken || !is_needed {
            self.set_node(None);
        }
    }

    /// Returns whether a reservation for this node must stay although it does not hold the group.
    fn is_needed_here(&self, context: &GroupContext<'_>) -> bool {
        let cluster = context.cluster;
        let is_in_maintenance = cluster.in_maintenance() && !cluster.lifecycle.is_leaving();
        self.has_newest_data || is_in_maintenance || context.local.services != LocalServicesState::Stopped
    }

    /// On the holder: requests or ends a reservation. `votes` are the voters, and `promised` the expiry of
    /// their promises.
    pub(super) fn update_as_holder(&mut self, votes: NodeSet, promised: Instant, context: &GroupContext<'_>) {
        let cluster = context.cluster;
        if cluster.in_maintenance() || self.has_newest_data {
            self.set_node(Some(cluster.settings.me));
            self.count(votes, context);
            return;
        }
        // The lease may get an expiry again only once the watchdog is armed and the state of the services is
        // known.
        let is_known =
            !context.group.is_exclusive() || context.local.services != LocalServicesState::MightRun;
        if promised > cluster.now && is_known && !context.lacks_watchdog() {
            self.set_node(None);
        }
    }

    /// Counts the voters that have reserved the group for this node.
    fn count(&mut self, votes: NodeSet, context: &GroupContext<'_>) {
        let group = context.group.id;
        let cluster = context.cluster;
        let has_reserved = |peer: &Peer| votes.contains(peer.id()) && peer.claim(group).is_reserved();
        let voters = &cluster.promises.voters;
        self.commit
            .count(has_reserved, cluster.settings.me, &cluster.peers, voters);
    }

    /// Returns whether a majority has reserved `group` for its holder, or it has no holder.
    pub(crate) fn is_committed(
        &self,
        phase: LeasePhase,
        group: &Group,
        holder: Option<NodeId>,
        cluster: &Cluster,
    ) -> bool {
        match phase {
            LeasePhase::Holding => return self.commit.has_majority,
            LeasePhase::Lost | LeasePhase::Releasing => return false,
            LeasePhase::Idle | LeasePhase::Campaigning => {}
        }
        let Some(holder) = holder else { return true };
        let mut reserved_by = NodeSet::EMPTY;
        if self.node == Some(holder) && self.commit.is_saved {
            reserved_by.insert(cluster.settings.me);
        }
        for peer in &cluster.peers {
            let claim = peer.claim(group.id);
            if claim.is_reserved() && claim.candidate == holder.raw() {
                reserved_by.insert(peer.id());
            }
        }
        cluster.promises.voters.is_majority(reserved_by)
    }
}

/// Returns the candidate that has this node's vote, if it requests a reservation.
fn candidate_that_reserves(ballot: &Ballot, context: &GroupContext<'_>) -> Option<NodeId> {
    let peer = context.cluster.peer(ballot.candidate?)?;
    let claim = peer.claim(context.group.id);
    let has_vote = peer.is_candidate(context.group.id) && claim.epoch == ballot.epoch;
    (has_vote && peer.is_reachable() && claim.is_reserved()).then_some(peer.id())
}

/// Returns whether `peer` still requests the reservation, or is unreachable.
fn may_need_reservation(peer: &Peer, group: &Group) -> bool {
    let is_responsive = peer.is_reachable() && peer.has_current_claims();
    !is_responsive || peer.claim(group.id).is_reserved()
}
