//! Implements the Idle phase, in which this node votes for another candidate or starts its own campaign.

use agent_common::{NodeId, NodeSet};

use crate::base::{ActionQueue, Change, Group, Reason};

use super::ballot::Ballot;
use super::candidacy::{Candidacy, epoch_above};
use super::{GroupContext, Lease, LeaseEvent};

impl Lease {
    /// Updates the vote for another node, then starts a campaign if possible.
    pub(super) fn evaluate_idle(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        self.vote(context, out);
        self.reservation.update_as_voter(&self.ballot, context);
        self.try_campaign(context, out);
    }

    fn vote(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let group = context.group;
        let cluster = context.cluster;
        let promises = &cluster.promises;
        let is_free = promises
            .hold_off
            .is_over(context.others_that_may_hold(), cluster.now);
        let may_vote = is_free && promises.voters.may_participate();
        let nodes = self.electable_nodes(group);
        if may_vote && self.ballot.evaluate(nodes, group, cluster) {
            let change = Change::Vote {
                group: group.id,
                epoch: self.ballot.epoch,
                candidate: self.ballot.candidate,
            };
            out.report(cluster.now, change);
        }
        let Some(peer) = self.ballot.candidate.and_then(|node| cluster.peer(node)) else {
            return;
        };
        let claim = peer.claim(group.id);
        let is_current = peer.table_is_known() && claim.epoch == self.ballot.epoch;
        if is_current && peer.is_candidate(group.id) {
            self.exclusive.writers.vote_cast(peer.id(), &claim);
        }
    }

    /// Returns the nodes that may get this node's vote, most preferred first. They include nodes for which a
    /// vote on disk reserves the group, even if the configuration no longer lists them: otherwise the
    /// reservation might never end.
    fn electable_nodes<'a>(&self, group: &'a Group) -> impl Iterator<Item = NodeId> + use<'a> {
        let reserved_for = self.reservation.node;
        let sync_set = self.sync_set;
        let reserved: NodeSet = reserved_for.into_iter().collect();
        let unlisted = (reserved | sync_set.nodes()) - group.eligible_nodes;
        let nodes = group.prefer.iter().copied().chain(unlisted.iter());
        nodes.filter(move |node| reserved_for.is_none_or(|only| only == *node) && sync_set.admits(*node))
    }

    /// Starts a campaign, or records the reason for not doing so.
    fn try_campaign(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let group = context.group;
        let cluster = context.cluster;
        self.is_requesting =
            self.advice.requests && self.may_be_served_by(cluster.settings.me, group, cluster);
        match self.check_preconditions(context) {
            Some(wait) => {
                self.reason = Some(self.refine_reason(wait.reason, context));
                self.campaign_blocked_until = wait.until;
            }
            None => self.start_campaign(context, out),
        }
    }

    /// Refines `reason` for the status output.
    fn refine_reason(&self, reason: Reason, context: &GroupContext<'_>) -> Reason {
        let is_pinned = context.claims.holder.is_some_and(|holder| holder.is_pinned());
        match (reason, self.reason) {
            (Reason::HeldElsewhere, _) if self.is_requesting => Reason::Campaigning,
            (Reason::HeldElsewhere, _) if is_pinned => Reason::PinnedElsewhere,
            // While the services are stopping, keep showing why the lease ended.
            (Reason::LeaseLost, Some(before)) => before,
            (reason, _) => reason,
        }
    }

    fn start_campaign(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let cluster = context.cluster;
        let me = cluster.settings.me;
        let seen = cluster.peers.iter().map(|peer| peer.highest_epoch);
        let highest = seen.fold(self.highest_epoch.max(cluster.settings.logged_epoch), u64::max);
        let epoch = epoch_above(highest, cluster.wall_ms(), me);
        self.enter(LeaseEvent::Campaign, cluster.now);
        self.highest_epoch = self.highest_epoch.max(epoch);
        self.candidacy = Candidacy::new(epoch, cluster.now);
        self.ballot = Ballot::default();
        self.is_requesting = false;
        self.exclusive.writers.campaign_started();
        self.reason = Some(Reason::Campaigning);
        let change = Change::Vote {
            group: context.group.id,
            epoch,
            candidate: Some(me),
        };
        out.report(cluster.now, change);
    }
}
