//! This node's vote for itself, the nodes that vote for it, and until when their promises support its lease. The vote for another
//! node is the `ballot`.
//!
//! Two nodes have no majority once one of them is silent. Their lease is *granted* instead: by the other node's vote, or by the tie-break.

use agent_common::{Claim, NodeId, NodeSet};

use crate::base::{CarriedGroup, Instant};
use crate::peers::Peer;
use crate::votes::{Cluster, Other, TwoNode};

use super::LeasePhase;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidacy {
    /// The epoch of the vote, 0 for none.
    pub(super) epoch: u64,
    /// The epoch that the candidacy began with. `epoch` may have been raised since.
    pub(super) first_epoch: u64,
    pub(super) asked_at: Instant,
    raised_at: Instant,
    /// Peers that vote for this node, by their newest known table.
    pub(super) votes: NodeSet,
    /// With two nodes: whether this one has been granted the lease.
    is_granted: bool,
    /// The last process held the lease, and this one does not yet.
    pub(super) resumes: bool,
}

impl Candidacy {
    /// This node asks for the group.
    pub(super) fn new(epoch: u64, now: Instant) -> Self {
        Self {
            epoch,
            first_epoch: epoch,
            asked_at: now,
            raised_at: now,
            ..Self::default()
        }
    }

    /// The agent died in maintenance while this node held the group.
    pub(super) fn left_behind(epoch: u64, now: Instant) -> Self {
        Self {
            raised_at: Instant::ZERO,
            resumes: true,
            ..Self::new(epoch, now)
        }
    }

    /// The last process voted for this node, too.
    pub(super) fn carried(carried: &CarriedGroup, now: Instant) -> Self {
        Self {
            epoch: carried.vote.epoch,
            first_epoch: carried.asked,
            asked_at: carried.asked_at,
            raised_at: now,
            votes: carried.promises.iter().map(|promise| promise.voter).collect(),
            is_granted: carried.vote.held(),
            resumes: carried.vote.held(),
        }
    }

    /// Whether `peer`'s `claim` is a vote for this node that counts. Every epoch from the first of this candidacy to the present one
    /// belongs to this node.
    pub(super) fn is_voted_for(&self, peer: &Peer, claim: &Claim, cluster: &Cluster) -> bool {
        let is_for_this_ask = (self.first_epoch..=self.epoch).contains(&claim.epoch);
        claim.candidate == cluster.rules.me.raw()
            && is_for_this_ask
            && cluster.promises.voters.counts_voter(peer)
    }

    /// *Lease*: until when promises support the lease.
    pub(super) fn promised_until(&self, cluster: &Cluster) -> Instant {
        let promises = &cluster.promises;
        match &promises.two_node {
            None => promises.lease(self.votes),
            Some(two_node) if self.is_granted => promises.dead_mans_switch(two_node, cluster.rules.me),
            Some(_) => Instant::ZERO,
        }
    }

    /// With two nodes: decides whether this one is granted the lease. The grant stands while the lease runs.
    pub(super) fn review_grant(&mut self, phase: LeasePhase, cluster: &Cluster) {
        let promises = &cluster.promises;
        let Some(two_node) = &promises.two_node else {
            return;
        };
        // A lease that was handed over runs for as long as the last process had announced.
        self.resumes &= promises.log.newest_until() > cluster.now;
        let is_running = phase == LeasePhase::Holding || self.resumes;
        if !(is_running && self.is_granted) {
            self.is_granted = !promises.is_unsent() && self.is_granted_anew(two_node, cluster);
        }
    }

    /// With two nodes: the other one may have taken the group while this one was releasing it.
    pub(super) const fn forget_grant(&mut self) {
        self.is_granted = false;
    }

    /// Once the lease has run out, the other node may have taken the group, because it had not heard this one. While this node hears the
    /// other, only the other's vote brings the lease back, with an acknowledgement that still holds. If the other is silent, the
    /// tie-break decides.
    fn is_granted_anew(&self, two_node: &TwoNode, cluster: &Cluster) -> bool {
        match cluster.other() {
            Other::Heard => cluster.promises.lease(self.votes) > cluster.now,
            other @ (Other::Left | Other::Dead | Other::Off) => {
                self.is_granted || two_node.may_take(other, cluster.deadtime(), cluster.now)
            }
        }
    }

    /// *Epochs*: when a holder that has seen a higher epoch raises its own above it, at most once a deadtime.
    pub(super) fn raises_epoch_at(&self, highest_epoch: u64, cluster: &Cluster) -> Instant {
        if highest_epoch > self.epoch {
            self.raised_at.after(cluster.deadtime())
        } else {
            Instant::NEVER
        }
    }

    /// The promises stay valid: they hold for the first epoch and all later ones of this candidacy.
    pub(super) const fn raise_epoch(&mut self, epoch: u64, now: Instant) {
        self.epoch = epoch;
        self.raised_at = now;
    }
}

/// *Epochs*: (milliseconds since 1970 or the highest seen + 1, whichever is more) << 8 | node id, so no two nodes ever use the same.
pub(super) fn epoch_above(seen: u64, wall_ms: u64, me: NodeId) -> u64 {
    const TIME_MAX: u64 = u64::MAX >> 8;
    wall_ms.max(epoch_ms(seen).saturating_add(1)).min(TIME_MAX) << 8 | u64::from(me.raw())
}

/// Returns the time in an epoch, in milliseconds since 1970.
pub(super) const fn epoch_ms(epoch: u64) -> u64 {
    epoch >> 8
}
