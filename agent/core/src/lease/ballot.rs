//! Decides this node's vote for another node. Its vote for itself is in `candidacy`.
//!
//! *Votes*: a node votes for a candidate whose epoch is higher than that of its current vote, if that vote is
//! free or already goes to this candidate. A vote is free if there is none, or if its candidate is dead
//! *now*, or is no longer a candidate according to its latest claim table.
//!
//! A campaign stays in force as long as heartbeats advertise it. The vote is evaluated after every changed
//! heartbeat, release and peer failure, so no campaign is missed. Failure detection uses the same sample as
//! the next acks, so a node never acknowledges a heartbeat of a peer that it has just declared dead.
//!
//! *Grace*: if the candidate becomes unreachable while it runs exclusive services, it keeps the vote for a
//! grace period. The services could not start elsewhere before it is fenced anyway, so a short stall need not
//! stop them.
//!
//! *Predecessor*: a new incarnation of the candidate does not prove that the old one is gone, since it may be
//! a clone. The vote goes to no node until the promise to the old one has expired. If that one still sends
//! heartbeats and serves, the promise lasts for as long as it does. The same wait applies to a candidate that
//! this node did not vote for. Other voters may have elected it, and two majorities need share no more than its ID.

use agent_common::{Beat, NodeId};

use crate::base::{Group, Instant, Predecessor};
use crate::peers::Peer;
use crate::votes::Cluster;

/// This node's vote in one group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ballot {
    /// The epoch voted for, 0 for none.
    pub(crate) epoch: u64,
    /// The peer that has the vote.
    pub(crate) candidate: Option<NodeId>,
    /// The last candidate, if a new incarnation has replaced it.
    pub(super) predecessor: Option<Predecessor>,
    /// The latest other candidate that a new incarnation has replaced.
    other_predecessor: Option<Predecessor>,
}

/// Indicates whether the vote may go to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    Free,
    /// The candidate has not withdrawn, and has not been unreachable for long enough to free the vote.
    Bound,
    /// The candidate is unreachable, but keeps the vote until its grace period ends.
    InGrace {
        until: Instant,
    },
    /// An earlier incarnation of a candidate may still have a lease.
    ToPredecessor {
        until: Instant,
    },
}

impl Ballot {
    pub(crate) fn binding(&self, group: &Group, cluster: &Cluster) -> Binding {
        if let Some(until) = self.promised_to_predecessor(cluster) {
            return Binding::ToPredecessor { until };
        }
        let Some(peer) = self.candidate.and_then(|candidate| cluster.peer(candidate)) else {
            return Binding::Free;
        };
        let has_released = peer.has_released(group.id);
        if has_released {
            return Binding::Free;
        }
        let until = Self::grace_until(peer, group, cluster);
        if until > cluster.now {
            Binding::InGrace { until }
        } else if peer.frees_its_votes(cluster.promises.slew) {
            Binding::Free
        } else {
            Binding::Bound
        }
    }

    fn promised_to_predecessor(&self, cluster: &Cluster) -> Option<Instant> {
        let predecessors = self.predecessor.iter().chain(&self.other_predecessor);
        predecessors
            .map(|predecessor| predecessor.promised_until(cluster.promises.slew))
            .max()
            .filter(|until| *until > cluster.now)
    }

    /// Returns the predecessor that the next process must wait for. There is room for one, so a promise comes first.
    pub(super) fn predecessor_for_handover(&self, cluster: &Cluster) -> Option<Predecessor> {
        let mut predecessors = self.predecessor.into_iter().chain(self.other_predecessor);
        predecessors.find(|predecessor| is_awaited(predecessor, cluster))
    }

    /// Drops the vote if `node` has it, and waits for `predecessor`, its previous incarnation.
    pub(super) fn peer_restarted(&mut self, node: NodeId, predecessor: Option<Predecessor>) {
        if self.candidate == Some(node) {
            // The epoch is dropped with the vote. After a power failure the clock of `node` may be a minute
            // behind, and so may its new epochs.
            self.epoch = 0;
            self.candidate = None;
            self.predecessor = predecessor;
        } else {
            let others = self.other_predecessor.into_iter().chain(predecessor);
            self.other_predecessor = others.max_by_key(|other| other.seen.at);
        }
    }

    /// *Predecessor*: extends the wait if `beat`, an outdated heartbeat, shows that its host still serves.
    pub(super) fn follow_predecessors(&mut self, beat: &Beat, group: &Group, cluster: &Cluster) {
        let predecessors = self.predecessor.iter_mut().chain(&mut self.other_predecessor);
        for predecessor in predecessors.filter(|predecessor| is_awaited(predecessor, cluster)) {
            let mut seen = predecessor.seen;
            if predecessor.node != beat.node || !seen.follow(beat, cluster.now) {
                continue;
            }
            if beat.has_claims {
                let claim = beat.claim_of(group.id).copied().unwrap_or_default();
                let may_write = group.is_exclusive() && !claim.is_cleanly_stopped();
                predecessor.may_serve = claim.held() || may_write;
            }
            if predecessor.may_serve {
                predecessor.seen = seen;
                predecessor.deadtime_us = predecessor.deadtime_us.max(beat.deadtime_us);
            }
        }
    }

    /// *Grace*: returns the end of an unreachable peer's grace period, or [`Instant::ZERO`] if it gets none.
    fn grace_until(peer: &Peer, group: &Group, cluster: &Cluster) -> Instant {
        if !group.is_exclusive() || peer.is_reachable() {
            return Instant::ZERO;
        }
        let claim = peer.claim(group.id);
        let ran_services = !claim.is_cleanly_stopped() && !peer.is_used_externally(group.id);
        let could_continue = !claim.cannot_serve() && !peer.was_leaving();
        if ran_services && could_continue {
            cluster.grace_until(peer)
        } else {
            Instant::ZERO
        }
    }

    /// Votes for the first of `nodes` that is a candidate and may get the vote. Returns whether the vote
    /// changed.
    pub(crate) fn evaluate(
        &mut self,
        nodes: impl Iterator<Item = NodeId>,
        group: &Group,
        cluster: &Cluster,
    ) -> bool {
        let is_free = self.binding(group, cluster) == Binding::Free;
        for peer in nodes.filter_map(|node| cluster.peer(node)) {
            if !may_get_votes(peer, group, cluster) {
                continue;
            }
            let epoch = peer.claim(group.id).epoch;
            let has_vote = self.candidate == Some(peer.id());
            if has_vote && epoch == self.epoch {
                // This candidate keeps the vote, so the nodes after it cannot get it.
                return false;
            }
            // The current candidate may have raised its epoch. Any other gets the vote only if it is free.
            if (has_vote || is_free) && epoch > self.epoch {
                self.epoch = epoch;
                self.predecessor = None;
                self.candidate = Some(peer.id());
                return true;
            }
        }
        false
    }
}

fn is_awaited(predecessor: &Predecessor, cluster: &Cluster) -> bool {
    predecessor.promised_until(cluster.promises.slew) > cluster.now
}

/// Returns whether `peer` is a live candidate with a compatible membership.
fn may_get_votes(peer: &Peer, group: &Group, cluster: &Cluster) -> bool {
    let promises = &cluster.promises;
    let is_candidate = peer.is_alive() && peer.table_is_known() && peer.is_candidate(group.id);
    let knows_voters = promises.voters.accepts_candidate(peer);
    is_candidate && knows_voters && !peer.frees_its_votes(promises.slew)
}
