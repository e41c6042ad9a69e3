//! Checks the preconditions for a campaign, in this order. The first one that fails blocks the campaign.
//!
//! 1. The group is not reserved for other nodes.
//! 2. This node can serve it.
//! 3. No other node holds it or campaigns for it.
//! 4. The cluster is ready.
//! 5. This node's vote is free.
//! 6. No preferred node is about to campaign.
//! 7. A majority is reachable.
//! 8. The placement does not advise against it.
//! 9. The `campaign_timer` has expired. It runs only while the conditions above hold.
//! 10. The campaign would not fail like the last one.
//! 11. With two nodes, the tie-break allows a failover.
//!
//! Each check returns the reason that `xbeat status` shows, and the time of the next check.

use crate::base::{CampaignRank, GroupPhase, Instant, Lifecycle, Reason};
use crate::peers::Peer;
use crate::votes::{Cluster, Identity, OtherNode};

use super::ballot::{Ballot, Binding};
use super::campaign_timer::{CampaignTimer, Wait};
use super::{GroupContext, Lease};

/// No timer is needed, because only an event can change the result.
const NO_TIMER: Instant = Instant::NEVER;
/// The interval between campaigns that will probably fail, in deadtimes.
const FUTILE_RETRY_DEADTIMES: u32 = 10;

impl Lease {
    /// Returns the first failed precondition, if any.
    pub(super) fn check_preconditions(&mut self, context: &GroupContext<'_>) -> Option<Wait> {
        let rank = self.advice.rank;
        let blocker = self
            .check_reservation(context)
            .or_else(|| check_local_status(context))
            .or_else(|| check_other_candidates(context))
            .or_else(|| check_cluster(context))
            .or_else(|| check_own_vote(&self.ballot, context))
            .or_else(|| check_preferred_node(rank, context))
            .or_else(|| check_majority(context))
            .or_else(|| self.check_advice(context));
        if blocker.is_some() {
            self.campaign_timer.stop();
            return blocker;
        }
        self.campaign_timer.start(rank, context.cluster.now);
        self.campaign_timer
            .remaining_wait(rank, context)
            .or_else(|| check_futile_retry(&self.campaign_timer, context))
            .or_else(|| check_tie_break(context.cluster))
    }

    /// Blocks a campaign that would end at once, for a switchover to another node.
    fn check_advice(&self, context: &GroupContext<'_>) -> Option<Wait> {
        let may_move = !self.has_newest_data(context.cluster.settings.me);
        let reason = self.advice.release.filter(|_| may_move)?;
        Some(Wait {
            reason: reason.into(),
            until: NO_TIMER,
        })
    }

    /// Blocks if votes on disk reserve the group for other nodes, so that this one could not win. If it has a
    /// candidate already, that is reported instead.
    fn check_reservation(&self, context: &GroupContext<'_>) -> Option<Wait> {
        let claims = context.claims;
        let cluster = context.cluster;
        let is_reserved = !self.may_be_served_by(cluster.settings.me, context.group, cluster)
            || !self.sync_set.admits(cluster.settings.me)
            || claims.reserved_elsewhere(cluster).is_some();
        first_blocker([(
            is_reserved && claims.candidates.is_empty(),
            Reason::Reserved,
            NO_TIMER,
        )])
    }
}

/// Blocks if this node cannot serve the group. This is checked early, because the operator can fix the cause
/// locally.
fn check_local_status(context: &GroupContext<'_>) -> Option<Wait> {
    let local = context.local;
    let cluster = context.cluster;
    // Ordinary services that fail to stop block nothing, since they can keep running. Exclusive ones must be
    // cleanly stopped.
    let is_being_stopped = local.phase != GroupPhase::Stopped && !local.stop_failed;
    first_blocker([
        (!context.is_eligible(), Reason::NotEligible, NO_TIMER),
        (cluster.lifecycle.is_leaving(), Reason::Leaving, NO_TIMER),
        (
            cluster.identity == Identity::Superseded,
            Reason::Superseded,
            NO_TIMER,
        ),
        (local.phase.has_failed(), Reason::Failed, NO_TIMER),
        (!context.is_cleanly_stopped(), Reason::NotCleanlyStopped, NO_TIMER),
        (context.lacks_watchdog(), Reason::NoWatchdog, NO_TIMER),
        // `Lease::refine_reason` replaces this by the reason why the lease ended.
        (is_being_stopped, Reason::LeaseLost, NO_TIMER),
        (local.healthy_until <= cluster.now, Reason::Unhealthy, NO_TIMER),
    ])
}

/// Blocks if another node holds the group or campaigns for it. This is the normal case, which makes the later
/// checks irrelevant.
fn check_other_candidates(context: &GroupContext<'_>) -> Option<Wait> {
    first_blocker([(
        !context.claims.candidates.is_empty(),
        Reason::HeldElsewhere,
        NO_TIMER,
    )])
}

/// Blocks until the cluster is ready. Before that, the voters and the ranking of the candidates are unknown.
fn check_cluster(context: &GroupContext<'_>) -> Option<Wait> {
    let cluster = context.cluster;
    let promises = &cluster.promises;
    let others = context.others_that_may_hold();
    first_blocker([
        (cluster.in_maintenance(), Reason::Maintenance, NO_TIMER),
        (cluster.lifecycle == Lifecycle::Joining, Reason::Joining, NO_TIMER),
        (
            !promises.hold_off.is_over(others, cluster.now),
            Reason::HeldOff,
            promises.hold_off.until,
        ),
        (
            !promises.voters.are_established(),
            Reason::MembershipUnknown,
            NO_TIMER,
        ),
        (
            !promises.voters.may_participate(),
            Reason::MembershipChanging,
            NO_TIMER,
        ),
        (
            !context.claims.unknown.is_empty(),
            Reason::ClaimsUnknown,
            NO_TIMER,
        ),
    ])
}

/// Blocks while this node's vote is bound to another candidate.
fn check_own_vote(ballot: &Ballot, context: &GroupContext<'_>) -> Option<Wait> {
    let cluster = context.cluster;
    let (reason, until) = match ballot.binding(context.group, cluster) {
        Binding::Free => return None,
        Binding::InGrace { until } => (Reason::HolderInGrace, until),
        Binding::ToPredecessor { until } => (Reason::VoteElsewhere, until),
        // The vote is free once its candidate is dead. While the clock is slewed, voters wait a little
        // longer, and no event marks the end of that wait.
        Binding::Bound => (Reason::VoteElsewhere, next_keepalive(cluster)),
    };
    Some(Wait { reason, until })
}

/// Blocks while a preferred node is joining, or has yet to load the group. Winning now would only lead to a
/// switchover.
fn check_preferred_node(rank: CampaignRank, context: &GroupContext<'_>) -> Option<Wait> {
    let is_preferred_joining = !(context.preferred_nodes() & context.claims.joining).is_empty();
    let defers = !rank.is_invited && (rank.awaits_planned_holder || is_preferred_joining);
    first_blocker([(defers, Reason::OtherPreferred, NO_TIMER)])
}

/// Blocks unless a majority receives this node's heartbeats and could vote for it.
fn check_majority(context: &GroupContext<'_>) -> Option<Wait> {
    let cluster = context.cluster;
    let promises = &cluster.promises;
    if cluster.is_only_peer_unreachable() {
        // The tie-break replaces the peer's vote, so this node only needs to be able to send. The next
        // heartbeat tests that.
        return first_blocker([(
            promises.is_send_failing(),
            Reason::SendFailed,
            next_keepalive(cluster),
        )]);
    }
    let counts_vote = |peer: &Peer| peer.is_alive() && promises.voters.counts_voter(peer);
    first_blocker([
        (!cluster.is_acked_by_majority(), Reason::NoQuorum, NO_TIMER),
        // *Changing the voters*: too many peers have another membership version, so their votes would not
        // count.
        (
            !cluster.is_majority(counts_vote),
            Reason::MembershipChanging,
            NO_TIMER,
        ),
    ])
}

/// Blocks if the campaign would fail like the last one, because too few peers are free to vote for this node.
/// That happens when only this node cannot reach the holder. It would miss a release, too, so it still
/// retries occasionally. With two nodes the tie-break decides instead.
fn check_futile_retry(timer: &CampaignTimer, context: &GroupContext<'_>) -> Option<Wait> {
    let cluster = context.cluster;
    if !timer.has_failed() || cluster.promises.two_node.is_some() {
        return None;
    }
    let could_win = cluster.is_majority(|peer| could_vote_for_me(peer, context));
    let retry_at = timer
        .backoff_until()
        .after(FUTILE_RETRY_DEADTIMES * cluster.deadtime());
    first_blocker([(
        !could_win && cluster.now < retry_at,
        Reason::VoteElsewhere,
        retry_at,
    )])
}

/// Returns whether `peer` is free to vote for this node: it has no vote, votes for this node already, or its
/// candidate is dead or has withdrawn. A candidate whose network is in doubt may do so without this node learning of it.
fn could_vote_for_me(peer: &Peer, context: &GroupContext<'_>) -> bool {
    if !peer.is_alive() {
        return false;
    }
    let group = context.group.id;
    let cluster = context.cluster;
    match peer.claim(group).vote() {
        None => true,
        Some(candidate) if candidate == cluster.settings.me => true,
        Some(_) if peer.claim(group).inquiry.is_in_doubt && context.local.health().is_good() => true,
        Some(candidate) if peer.considers_dead.contains(candidate) => true,
        Some(candidate) => cluster
            .peer(candidate)
            .is_some_and(|other| other.is_alive() && !other.is_candidate(group)),
    }
}

/// With two nodes: blocks until the tie-break allows a failover. This is checked last, because waiting for
/// the tie-break may trigger the fencing of the peer (`Groups::fence_due_at`).
fn check_tie_break(cluster: &Cluster) -> Option<Wait> {
    let two_node = cluster.promises.two_node.as_ref()?;
    let other = cluster.other_state();
    let may_take = other == OtherNode::Reachable || two_node.may_take(other, cluster.deadtime(), cluster.now);
    // A clone with this host's address may be receiving the heartbeats of a live peer.
    let may_be_deaf = other == OtherNode::Dead && cluster.identity == Identity::Contested;
    first_blocker([
        (may_be_deaf, Reason::Duplicate, NO_TIMER),
        (!may_take, Reason::TieBreak, NO_TIMER),
    ])
}

fn next_keepalive(cluster: &Cluster) -> Instant {
    cluster.now.after(cluster.settings.timing.keepalive)
}

/// Returns the wait for the first condition that is true.
fn first_blocker<const LINES: usize>(conditions: [(bool, Reason, Instant); LINES]) -> Option<Wait> {
    let (_, reason, until) = conditions.into_iter().find(|(is_true, _, _)| *is_true)?;
    Some(Wait { reason, until })
}
