//! Decides when exclusive services may start here: only once no other node might run them (docs/internals/proofs.md,
//! "One writer").

use agent_common::NodeSet;

use crate::base::{Group, HandoverGroup, Instant, LocalServicesState};
use crate::votes::Cluster;

use super::writers::Writers;
use super::{GroupContext, Lease, LeasePhase, fencing};

/// The state of a group's exclusive services across the cluster, as seen from this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exclusive {
    pub(super) writers: Writers,
    /// The other nodes that might still run the services, while this node holds the group and waits to start them.
    pub(crate) might_run: NodeSet,
    /// The time until which this node is, or last was, allowed to run the services. Their stop timeout counts
    /// from here (`stopping`). Updated only if a watchdog is used.
    pub(super) allowed_until: Instant,
    /// The time since which another node has claimed the group while the services still have to stop here.
    pub(super) claimed_since: Option<Instant>,
    /// In the Releasing phase: true if this node keeps its vote until the services have stopped.
    pub(super) awaits_stop: bool,
    /// True if the agent died in maintenance while serving the group, so that its services still run here and
    /// nowhere else.
    pub(super) were_left_running: bool,
}

impl Exclusive {
    pub(super) fn new(group: &Group, handover: Option<&HandoverGroup>, were_left_running: bool) -> Self {
        Self {
            writers: Writers::new(group, handover),
            might_run: NodeSet::EMPTY,
            allowed_until: handover.map_or(Instant::ZERO, |handover| handover.promised_until),
            claimed_since: None,
            awaits_stop: false,
            were_left_running,
        }
    }
}

impl Lease {
    /// Returns whether the holder may run the services. Exclusive ones start only when no other node might
    /// run them.
    pub(super) fn may_serve(&self, context: &GroupContext<'_>) -> bool {
        if !context.group.is_exclusive() || self.exclusive.were_left_running {
            return true;
        }
        match context.local.services {
            LocalServicesState::Stopped => self.exclusive.might_run.is_empty(),
            // The services failed to stop for a switchover. No other node could have started them meanwhile,
            // so they continue.
            LocalServicesState::MightRun => self.switchover.has_failed(),
            LocalServicesState::Started | LocalServicesState::Up => true,
        }
    }

    /// *One writer*: returns the other nodes that might still run the exclusive services. This node does not start them
    /// until the set is empty. A node leaves the set
    /// - when it has voted for this node in this election, and reported with that vote that they are cleanly stopped;
    /// - when it has been fenced, or its watchdog is guaranteed to have reset it.
    pub(super) fn others_that_might_run(&self, context: &GroupContext<'_>) -> NodeSet {
        let group = context.group;
        let cluster = context.cluster;
        if !self.waits_to_start(context) {
            return NodeSet::EMPTY;
        }
        let by_voters = self.writers_listed_by_voters(group, cluster);
        let mut might_run = self.exclusive.writers.others(cluster.settings.me, by_voters);
        might_run = might_run - self.fenced_nodes(cluster);
        if self.watchdog_reset_at(might_run, group, cluster) <= cluster.now {
            might_run = might_run - fencing::reset_by_watchdog(group, cluster);
        }
        might_run
    }

    fn waits_to_start(&self, context: &GroupContext<'_>) -> bool {
        let is_holding = self.phase == LeasePhase::Holding;
        is_holding && context.group.is_exclusive() && context.local.services == LocalServicesState::Stopped
    }

    /// Returns the possible writers listed by the voters whose promises support this lease.
    fn writers_listed_by_voters(&self, group: &Group, cluster: &Cluster) -> NodeSet {
        let mut might_run = NodeSet::EMPTY;
        for voter in self.candidacy.votes.iter().filter_map(|node| cluster.peer(node)) {
            if cluster.promises.acks.promised_until(voter.id()) > cluster.now {
                might_run = might_run | voter.claim(group.id).writers();
            }
        }
        // etcd has a vote but no list of writers, so the peer might run the services unless it has left.
        let relies_on_etcd = cluster.uses_etcd() && cluster.is_only_peer_unreachable();
        let other = cluster.other_voter().filter(|other| !other.has_left());
        if let Some(other) = other.filter(|_| relies_on_etcd) {
            might_run.insert(other.id());
        }
        might_run
    }
}
