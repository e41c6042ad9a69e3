//! Tracks this node's candidacy: its vote for itself, the votes that it has received, and the expiry of their
//! promises. Its vote for another node is in `ballot`.
//!
//! Two nodes have no majority once one is unreachable. Their lease is *granted* instead, by the peer's vote
//! or by the tie-break.

use agent_common::{Claim, NodeId, NodeSet};

use crate::base::{HandoverGroup, Instant};
use crate::peers::Peer;
use crate::votes::{Cluster, OtherNode, TwoNode};

use super::LeasePhase;

/// The number of low bits of an epoch that hold the node id.
const NODE_ID_BITS: u32 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidacy {
    /// The epoch of the vote, 0 for none.
    pub(super) epoch: u64,
    /// The epoch that the candidacy began with. `epoch` may have been raised since.
    pub(super) first_epoch: u64,
    pub(super) started_at: Instant,
    raised_at: Instant,
    /// When the promises expire that this node, as the holder, had when it first saw an epoch above `epoch`.
    outbids_at: Option<Instant>,
    /// The peers that vote for this node, according to their latest known claim tables.
    pub(super) votes: NodeSet,
    /// With two nodes: true if this node has been granted the lease.
    is_granted: bool,
    /// True if the previous process held the lease, and this one does not yet.
    pub(super) is_resuming: bool,
}

impl Candidacy {
    /// Starts a campaign at `epoch`.
    pub(super) fn new(epoch: u64, now: Instant) -> Self {
        Self {
            epoch,
            first_epoch: epoch,
            started_at: now,
            raised_at: now,
            ..Self::default()
        }
    }

    /// Resumes the candidacy of an agent that died in maintenance while it held the group.
    pub(super) fn after_crash(epoch: u64, now: Instant) -> Self {
        Self {
            raised_at: Instant::ZERO,
            is_resuming: true,
            ..Self::new(epoch, now)
        }
    }

    /// Resumes the candidacy of the previous process.
    pub(super) fn from_handover(handover: &HandoverGroup, now: Instant) -> Self {
        Self {
            epoch: handover.vote.epoch,
            first_epoch: handover.campaign_epoch,
            started_at: handover.campaign_started_at,
            raised_at: now,
            outbids_at: None,
            votes: handover.promises.iter().map(|promise| promise.voter).collect(),
            is_granted: handover.vote.held(),
            is_resuming: handover.vote.held(),
        }
    }

    /// Returns whether `peer`'s `claim` is a valid vote for this node. Any epoch from the first of this
    /// candidacy to the current one is accepted.
    pub(super) fn is_voted_for(&self, peer: &Peer, claim: &Claim, cluster: &Cluster) -> bool {
        let is_for_this_campaign = (self.first_epoch..=self.epoch).contains(&claim.epoch);
        claim.candidate == cluster.settings.me.raw()
            && is_for_this_campaign
            && cluster.promises.voters.counts_voter(peer)
    }

    /// *Lease*: returns the time until which promises support the lease.
    #[inline]
    pub(super) fn promised_until(&self, cluster: &Cluster) -> Instant {
        let promises = &cluster.promises;
        match &promises.two_node {
            None => promises.lease_expiry(self.votes),
            Some(two_node) if self.is_granted => promises.two_node_expiry(two_node, cluster.settings.me),
            Some(_) => Instant::ZERO,
        }
    }

    /// With two nodes: decides whether this node is granted the lease. A grant stays in force while the lease
    /// runs.
    pub(super) fn update_grant(&mut self, phase: LeasePhase, cluster: &Cluster) {
        let promises = &cluster.promises;
        let Some(two_node) = &promises.two_node else {
            return;
        };
        // A lease that was kept across a restart runs for as long as the previous process advertised.
        self.is_resuming &= promises.log.newest_until() > cluster.now;
        let is_running = phase == LeasePhase::Holding || self.is_resuming;
        if !(is_running && self.is_granted) {
            self.is_granted = !promises.is_send_failing() && self.may_be_granted(two_node, cluster);
        }
    }

    /// With two nodes: drops the grant, since the peer may have taken the group while this node was releasing
    /// it.
    pub(super) const fn forget_grant(&mut self) {
        self.is_granted = false;
    }

    /// Returns whether a lease that is not running may be granted. After an expiry, the peer may have taken
    /// the group. While it is reachable, only its vote with an unexpired acknowledgement restores the lease.
    /// Otherwise the tie-break decides.
    fn may_be_granted(&self, two_node: &TwoNode, cluster: &Cluster) -> bool {
        match cluster.other_state() {
            OtherNode::Reachable => cluster.promises.lease_expiry(self.votes) > cluster.now,
            other @ (OtherNode::Left | OtherNode::Dead | OtherNode::Fenced) => {
                let keeps_grant = self.is_granted && !two_node.awaits_peer(cluster.now);
                keeps_grant || two_node.may_take(other, cluster.deadtime(), cluster.now)
            }
        }
    }

    /// *Epochs*: records that the holder has seen `highest_epoch`. Its clock may have been paused, so it lets
    /// its current promises expire before it outbids what may be its successor.
    pub(super) fn observe_epoch(&mut self, highest_epoch: u64, cluster: &Cluster) {
        if highest_epoch > self.epoch && cluster.promises.two_node.is_none() {
            self.outbids_at
                .get_or_insert(cluster.now.after(cluster.deadtime_in_force()));
        }
    }

    /// *Epochs*: returns when a holder that has seen a higher epoch must raise its own, at most once per
    /// deadtime.
    pub(super) fn raises_epoch_at(&self, highest_epoch: u64, cluster: &Cluster) -> Instant {
        if highest_epoch > self.epoch {
            self.outbids_at
                .unwrap_or(self.raised_at.after(cluster.deadtime()))
        } else {
            Instant::NEVER
        }
    }

    /// Raises the epoch. Existing promises stay valid, since they cover every epoch of this candidacy.
    pub(super) const fn raise_epoch(&mut self, epoch: u64, now: Instant) {
        self.epoch = epoch;
        self.raised_at = now;
        self.outbids_at = None;
    }
}

/// *Epochs*: returns a new epoch, `max(Unix time in ms, time of seen + 1) << 8 | node id`. The node id makes
/// it unique.
pub(super) fn epoch_above(seen: u64, wall_ms: u64, me: NodeId) -> u64 {
    const TIME_MAX: u64 = u64::MAX >> NODE_ID_BITS;
    wall_ms.max(epoch_ms(seen).saturating_add(1)).min(TIME_MAX) << NODE_ID_BITS | u64::from(me.raw())
}

/// Returns the time part of an epoch, as Unix time in milliseconds.
pub(super) const fn epoch_ms(epoch: u64) -> u64 {
    epoch >> NODE_ID_BITS
}
