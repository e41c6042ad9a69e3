//! Collects the inputs of a group's placement and lease, including a summary of the peers' claims on the group.

mod intent;

use core::time::Duration;

use agent_common::beat::Invitation;
use agent_common::{Claim, Fault, Health, NodeId, NodeSet, Progress};

use crate::base::{Group, Instant, LocalServicesState, LocalStatus};
use crate::peers::Peer;
use crate::votes::Cluster;

pub(crate) use intent::Intent;

/// The inputs for one evaluation of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupContext<'a> {
    pub(crate) group: &'a Group,
    pub(crate) claims: &'a PeerClaims,
    pub(crate) local: LocalStatus,
    pub(crate) cluster: &'a Cluster,
}

impl GroupContext<'_> {
    /// Returns whether the configuration allows this node to serve the group.
    pub(crate) fn is_eligible(&self) -> bool {
        self.group.eligible_nodes.contains(self.cluster.settings.me)
    }

    /// Returns the peers that might hold the group according to their own configurations, which may be older
    /// than the local one: the eligible nodes and all voters, except witnesses.
    pub(crate) fn others_that_may_hold(&self) -> NodeSet {
        let voters = self.cluster.promises.voters.nodes();
        let mut others = (self.group.eligible_nodes | voters) - self.cluster.settings.witnesses;
        others.remove(self.cluster.settings.me);
        others
    }

    /// Returns the nodes that precede this one in `prefer`.
    pub(crate) fn preferred_nodes(&self) -> NodeSet {
        let nodes = self.group.prefer.iter().copied();
        nodes
            .take_while(|node| *node != self.cluster.settings.me)
            .collect()
    }

    /// Returns whether no exclusive service can be running here.
    pub(crate) fn is_cleanly_stopped(&self) -> bool {
        !self.group.is_exclusive() || self.local.services == LocalServicesState::Stopped
    }

    /// Returns whether the group requires a watchdog, and none is armed.
    pub(crate) fn lacks_watchdog(&self) -> bool {
        let needs_one = self.group.is_exclusive() && self.cluster.settings.fencing.watchdog.is_some();
        needs_one && !self.cluster.has_watchdog
    }

    /// Returns the health of a peer. One that has a fault and does not name it counts as down.
    pub(crate) fn health_of(&self, node: NodeId) -> Health {
        let peer = self.cluster.peer(node);
        let health = peer.map_or(Health::GOOD, |peer| peer.claim(self.group.id).health);
        health.with(
            Fault::Down,
            health.is_good() && self.claims.last_resort.contains(node),
        )
    }

    /// Returns the peers to which this node could hand the group now, with their health.
    pub(crate) fn successors(&self) -> impl Iterator<Item = (NodeId, Health)> {
        let nodes = (self.claims.available - self.claims.stopping).iter();
        nodes
            .map(|node| (node, self.health_of(node)))
            .filter(|(_, health)| !health.has(Fault::Down))
    }

    /// Returns whether a peer still receives an eligible node on the clients' network that this node cannot reach at
    /// all. Such a node could get neither the latest data nor the confirmation that exclusive services have stopped.
    pub(crate) fn has_hidden_successor(&self) -> bool {
        let is_hidden = |node: NodeId| self.cluster.peer(node).is_some_and(|peer| !peer.is_reachable());
        !self.group.awaits_stop() && self.local.reachability.connected.iter().any(is_hidden)
    }

    pub(crate) fn has_successor(&self) -> bool {
        self.successors().next().is_some() || self.has_hidden_successor()
    }

    /// Returns the successors that are no less healthy than this node, apart from their network.
    pub(crate) fn equals(&self) -> NodeSet {
        let own = self.local.health().without_network().without(Fault::Standby);
        self.successors()
            .filter(|(_, health)| health.without_network().fault_beyond(own).is_none())
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the time `keepalives` keepalive intervals after `start`.
    pub(crate) fn after_keepalives(&self, start: Instant, keepalives: u32) -> Instant {
        let span: Duration = self.cluster.settings.timing.keepalive.saturating_mul(keepalives);
        start.after(span)
    }
}

/// A peer that holds a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
    pub(crate) intent: Intent,
    pub(crate) progress: Progress,
    pub(crate) health: Health,
    /// True if the group stays on this holder because its services did not stop for a switchover.
    pub(crate) switchover_failed: bool,
}

impl Holder {
    fn from_claim(node: NodeId, claim: &Claim) -> Self {
        let intent = Intent::from_claim(claim);
        // A full heartbeat omits the progress, and a failure then shows only in the intent.
        let lacks_progress = claim.progress == Progress::Serving && intent == Intent::CannotServe;
        Self {
            node,
            epoch: claim.epoch,
            intent,
            progress: if lacks_progress {
                Progress::Failed
            } else {
                claim.progress
            },
            health: claim.health,
            switchover_failed: claim.switchover_failed(),
        }
    }

    /// Returns whether `xbeat takeover` has pinned the group to this holder.
    pub(crate) fn is_pinned(&self) -> bool {
        self.intent == Intent::HoldsPinned
    }
}

/// A summary of the peers' claims on one group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerClaims {
    /// The peer that holds the group at the highest epoch.
    pub(crate) holder: Option<Holder>,
    /// The peers that vote for themselves: they campaign for the group or hold it.
    pub(crate) candidates: NodeSet,
    /// The eligible peers whose latest claim table is not known.
    pub(crate) unknown: NodeSet,
    /// The eligible peers that are still joining.
    pub(crate) joining: NodeSet,
    /// The eligible peers that would be available if they knew the voters. In a new cluster, all learn them at once.
    pub(crate) bootstrapping: NodeSet,
    /// The eligible peers that are able to take the group now.
    pub(crate) available: NodeSet,
    /// The available peers that request a switchover to themselves.
    pub(crate) requesting: NodeSet,
    /// The available peers that request it because of `xbeat takeover`.
    pub(crate) requesting_takeover: NodeSet,
    /// The available peers that have a fault, and serve the group only if no healthier node can.
    pub(crate) last_resort: NodeSet,
    /// The available peers that are still stopping the group's services.
    pub(crate) stopping: NodeSet,
    /// The available peers whose health may be about to change.
    pub(crate) unsettled: NodeSet,
    /// The peers that have reserved the group for an unreachable node, `reserved_for`: they vote for no
    /// other.
    pub(crate) reserving: NodeSet,
    pub(crate) reserved_for: Option<NodeId>,
    /// A peer's invitation to this node.
    pub(crate) invitation: Option<Invitation>,
    /// The highest epoch in the peers' claims.
    pub(crate) highest_epoch: u64,
}

/// One peer's claim on the group.
struct PeerClaim<'a> {
    peer: &'a Peer,
    claim: Claim,
    /// *Changing the voters*: true if votes for the peer would count. Otherwise it could not win after a
    /// switchover, and must not block other nodes. Without this check, a node that missed a membership change
    /// would request the group, the holder would release it, another node would take it, and so on.
    may_win: bool,
}

impl<'a> PeerClaim<'a> {
    fn new(peer: &'a Peer, group: &Group, cluster: &Cluster) -> Self {
        let voters = &cluster.promises.voters;
        let has_vote = voters.nodes().contains(peer.id());
        Self {
            peer,
            claim: peer.claim(group.id),
            may_win: has_vote && voters.accepts_candidate(peer),
        }
    }

    /// Returns whether the peer votes for itself and could hold the group. A departing peer that still holds
    /// it is waited for until it is declared dead.
    fn is_candidate(&self) -> bool {
        let votes_for_itself = self.peer.is_reachable() && self.claim.vote() == Some(self.peer.id());
        votes_for_itself && (self.may_win || self.claim.held())
    }

    /// Returns the node for which the peer has reserved the group, if that node is unreachable. A reachable
    /// one campaigns itself or ends the reservation.
    fn reserved_for(&self, cluster: &Cluster) -> Option<NodeId> {
        let has_reserved = self.peer.is_reachable() && self.claim.is_reserved();
        let node = NodeId::new(self.claim.candidate).filter(|_| has_reserved)?;
        let is_unreachable = cluster.peer(node).is_some_and(|peer| !peer.is_reachable());
        is_unreachable.then_some(node)
    }
}

impl PeerClaims {
    /// Summarizes the peers' claims. `may_serve` returns whether the reservation and the sync set allow a
    /// node to serve the group.
    pub(crate) fn from_peers(group: &Group, may_serve: impl Fn(NodeId) -> bool, cluster: &Cluster) -> Self {
        let mut claims = Self::default();
        for (peer, missing_groups) in cluster.peers.iter().zip(cluster.configs.missing_groups()) {
            let peer_claim = PeerClaim::new(peer, group, cluster);
            claims.highest_epoch = claims.highest_epoch.max(peer_claim.claim.epoch);
            claims.record_candidate(&peer_claim);
            claims.record_reservation(&peer_claim, cluster);
            if let Some(invitation) = peer_claim.claim.invitation
                && invitation.node == cluster.settings.me
                && peer.is_reachable()
            {
                claims.invitation = Some(invitation);
            }
            if group.eligible_nodes.contains(peer.id()) {
                claims.record_eligible(peer);
                let is_available =
                    peer_claim.may_win && peer.is_available() && !missing_groups.contains(group.id);
                if is_available && may_serve(peer.id()) {
                    claims.record_available(&peer_claim);
                } else if !peer_claim.may_win && peer.is_bootstrapping() {
                    claims.bootstrapping.insert(peer.id());
                }
            }
        }
        claims
    }

    /// Records whether the peer campaigns for the group or holds it.
    fn record_candidate(&mut self, peer_claim: &PeerClaim<'_>) {
        if !peer_claim.is_candidate() {
            return;
        }
        let node = peer_claim.peer.id();
        let claim = &peer_claim.claim;
        self.candidates.insert(node);
        let is_newest = self.holder.is_none_or(|other| claim.epoch > other.epoch);
        if claim.held() && is_newest {
            self.holder = Some(Holder::from_claim(node, claim));
        }
    }

    fn record_reservation(&mut self, peer_claim: &PeerClaim<'_>, cluster: &Cluster) {
        if let Some(node) = peer_claim.reserved_for(cluster) {
            self.reserving.insert(peer_claim.peer.id());
            self.reserved_for = Some(node);
        }
    }

    /// Records whether an eligible peer's claim table is unknown, and whether it is still joining.
    fn record_eligible(&mut self, peer: &Peer) {
        if peer.is_alive() && !peer.table_is_known() {
            self.unknown.insert(peer.id());
        }
        if peer.is_joining() {
            self.joining.insert(peer.id());
        }
    }

    /// Records an available peer and its intent.
    fn record_available(&mut self, peer_claim: &PeerClaim<'_>) {
        let node = peer_claim.peer.id();
        let claim = &peer_claim.claim;
        self.available.insert(node);
        match Intent::from_claim(claim) {
            Intent::Ready | Intent::Holds | Intent::HoldsPinned => {}
            Intent::Requests => self.requesting.insert(node),
            Intent::RequestsTakeover => {
                self.requesting.insert(node);
                self.requesting_takeover.insert(node);
            }
            Intent::LastResort | Intent::Yields | Intent::CannotServe => self.last_resort.insert(node),
        }
        if claim.flags & Claim::UNSETTLED != 0 || !peer_claim.peer.has_current_claims() {
            self.unsettled.insert(node);
        }
        // A request hides the last-resort flag.
        if claim.is_wanted() && !claim.health.is_good() {
            self.last_resort.insert(node);
        }
        // A peer that requests the group while its services still run can keep them running.
        let is_stopping = !claim.is_cleanly_stopped() && !claim.is_wanted();
        if !peer_claim.is_candidate() && is_stopping {
            self.stopping.insert(node);
        }
    }

    /// Returns the unreachable node for which so many peers have reserved the group that this node cannot get
    /// a majority.
    pub(crate) fn reserved_elsewhere(&self, cluster: &Cluster) -> Option<NodeId> {
        let voters = &cluster.promises.voters;
        let node = self.reserved_for?;
        let mut free = voters.nodes() - self.reserving;
        free.remove(node);
        (!voters.is_majority(free)).then_some(node)
    }

    /// Returns the peers whose health may count in this evaluation, and is not good.
    pub(crate) fn faulty(&self) -> NodeSet {
        let holder = self.holder.filter(|holder| !holder.health.is_good());
        self.last_resort | holder.map(|holder| holder.node).into_iter().collect()
    }

    pub(crate) fn is_holder_down(&self) -> bool {
        self.holder.is_some_and(|holder| holder.health.has(Fault::Down))
    }

    /// Returns the peers that could take the group now, excluding last resorts.
    pub(crate) fn ready(&self) -> NodeSet {
        self.available - self.last_resort - self.stopping
    }
}
