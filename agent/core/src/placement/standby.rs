//! Decides when a node without the group requests it, and where it stands in an election.

use agent_common::{Fault, Health, NodeId, NodeSet};

use crate::base::{
    Access, Addable, Advice, CampaignRank, GroupPhase, Instant, LeaseReason, Lifecycle, LocalStatus, Reason,
    Role,
};
use crate::claims::{GroupContext, Holder, Intent};

use super::rank::{Difference, Rank, Ranks};
use super::{Placement, delays};

/// The state of this node as a standby.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Waiting {
    /// The time since which it has seen a holder, and could serve at least as well. A probation runs concurrently.
    pub(super) ready_since: Option<Instant>,
    /// True if it lacked the network or a ping group before that.
    pub(super) was_cut_off: bool,
    /// The holder, if this node reaches more ping groups, and since when.
    outscores: Option<(NodeId, Instant)>,
    /// True if it stays healthier than the holder however its own checks settle.
    pub(super) outranks_holder: bool,
    /// The start of its last campaign after a request.
    tried_at: Option<Instant>,
}

impl Waiting {
    pub(super) fn since(ready_since: Option<Instant>) -> Self {
        Self {
            ready_since,
            ..Self::default()
        }
    }

    /// Compares this node, by its `present` rank, with the holder.
    fn observe(&mut self, present: Rank, holder: Option<(NodeId, Rank)>, context: &GroupContext<'_>) {
        let (local, now) = (context.local, context.cluster.now);
        let settings = &context.cluster.settings;
        let leader = holder.filter(|(_, rank)| present.score > rank.score);
        self.outscores = leader.map(|(node, _)| {
            self.outscores
                .filter(|(known, _)| *known == node)
                .unwrap_or((node, now))
        });
        // After a restart, the holder's claim has yet to arrive.
        if holder.is_none() && now < settings.started_at.after(settings.timing.deadtime) {
            return;
        }
        let lag = holder.map(|(_, rank)| present.worse_than(rank));
        let is_ready = lag == Some(None) && can_take(local);
        let has_recovered = self
            .ready_since
            .is_some_and(|since| since.after(settings.reachtime) <= now);
        let is_cut_off = local.access != Access::Open || local.reachability.is_unreachable;
        self.was_cut_off =
            is_cut_off || lag == Some(Some(Difference::PingGroups)) || self.was_cut_off && !has_recovered;
        self.ready_since = is_ready.then(|| self.ready_since.unwrap_or(now));
    }
}

impl Placement {
    pub(super) fn campaign_started(&mut self, now: Instant) {
        if core::mem::take(&mut self.advice.requests) {
            self.waiting.tried_at = Some(now);
        }
    }

    pub(super) fn advise_standby(&mut self, ranks: Ranks<'_>) -> Advice {
        let context = ranks.context;
        let now = context.cluster.now;
        let holder = context
            .claims
            .holder
            .map(|holder| (holder, ranks.peer(holder.node)));
        let present = ranks.own(context.local.without_past().health());
        let needs_rescue = holder.map(|(holder, rank)| {
            let can_serve = holder.intent != Intent::CannotServe;
            rank.behind(present)
                .is_some_and(|first| first.is_outage(can_serve))
        });
        self.probation.update(needs_rescue, now);
        self.timer_at = now.earliest_later(self.probation.timers());
        self.waiting
            .observe(present, holder.map(|(holder, rank)| (holder.node, rank)), context);
        let own = ranks.own(self.health(context.local));
        self.waiting.outranks_holder =
            holder.is_some_and(|(_, rank)| outranks_in_any_case(own, rank, context));
        let Some((holder, rank)) = holder else {
            // A request lasts through the election.
            let requests = self.advice.requests;
            return Advice {
                release: reason_to_abstain(context).filter(|_| !requests),
                requests,
                rank: self.campaign_rank(own, requests, ranks),
            };
        };
        self.is_unrelieved = false;
        let due_at = self.request_at(own, holder, rank, ranks);
        let retry_at = self
            .waiting
            .tried_at
            .map_or(Instant::ZERO, |at| at.after(delays::REQUEST_INTERVAL));
        let could_campaign = self.role == Role::Standby && may_take_over(holder, context);
        Advice {
            requests: could_campaign && self.is_due(due_at.max(retry_at), now),
            ..Advice::default()
        }
    }

    /// Returns when this node, whose rank is `own`, should request the group from a holder with `theirs`.
    fn request_at(&self, own: Rank, holder: Holder, theirs: Rank, ranks: Ranks<'_>) -> Instant {
        let context = ranks.context;
        let local = context.local;
        if self.overrides.is_takeover() {
            return Instant::ZERO;
        }
        let is_willing = can_take(local) && !local.is_unsettled();
        let Some(difference) = theirs.behind(own).filter(|_| is_willing) else {
            return Instant::NEVER;
        };
        // This includes a node whose services do not stop, which the holder takes for no successor unless it asks.
        if own.health.has(Fault::Standby) {
            return if holder.intent == Intent::CannotServe {
                Instant::ZERO
            } else {
                Instant::NEVER
            };
        }
        let for_failback = self.failback_at(own, holder, theirs, difference, context);
        for_failback.min(self.ping_group_request_at(own, theirs, ranks))
    }

    /// Returns when this node has reached more ping groups than the holder for long enough.
    fn ping_group_request_at(&self, own: Rank, theirs: Rank, ranks: Ranks<'_>) -> Instant {
        let Some((_, since)) = self.waiting.outscores else {
            return Instant::NEVER;
        };
        let better = ranks
            .successors()
            .filter(|(_, rank)| rank.score > theirs.score && own.behind(*rank).is_some());
        since.after(delays::ping_groups(better.map(|_| 1).sum(), ranks.context))
    }

    /// Returns when this node, which is ahead of the holder by `difference`, has been ready for long enough.
    fn failback_at(
        &self,
        own: Rank,
        holder: Holder,
        theirs: Rank,
        difference: Difference,
        context: &GroupContext<'_>,
    ) -> Instant {
        let is_better = own.is_preferred_to(theirs) || difference == Difference::Standby;
        let may_move = context.group.auto_failback && !holder.is_pinned() && !holder.switchover_failed;
        // On probation, this node would tie with a holder that has the same fault, and win by `prefer`.
        let fails_back = is_better && may_move && !self.probation.is_active();
        let ready_since = self.waiting.ready_since.filter(|_| fails_back);
        let delay = delays::failback(self.waiting.was_cut_off, !theirs.health.is_good(), context);
        ready_since.map_or(Instant::NEVER, |since| since.after(delay))
    }

    fn campaign_rank(&self, own: Rank, requests: bool, ranks: Ranks<'_>) -> CampaignRank {
        let context = ranks.context;
        let claims = context.claims;
        let planned_holder = self.overrides.planned_holder(own.health, context);
        let is_planned = planned_holder == Some(context.cluster.settings.me);
        let is_invited = requests || is_planned || self.overrides.is_takeover();
        let ahead = nodes_ahead(own, is_invited, ranks);
        let has_healthier = ahead.iter().any(|node| is_healthier_rival(ranks.peer(node), own));
        // The successor may have faults of its own, and learns of the release later than this node. The fault for
        // which this node left may not show while its services are stopped.
        let awaits_relief = self.is_unrelieved && context.has_successor();
        let left_for = self.left_for.filter(|_| awaits_relief).map(Reason::from);
        let for_fault = worst_fault(own.health, context.local).filter(|_| has_healthier || awaits_relief);
        let for_request = (!claims.requesting.is_empty()).then_some(Reason::OtherPreferred);
        CampaignRank {
            position: (ahead | claims.bootstrapping & context.preferred_nodes())
                .iter()
                .map(|_| 1)
                .sum(),
            is_invited,
            awaits_planned_holder: planned_holder.is_some(),
            defers_for: for_fault.or(left_for).or(for_request).filter(|_| !is_invited),
        }
    }
}

/// Returns the nodes that campaign before this one: those that request the group, then those of a higher rank.
fn nodes_ahead(own: Rank, is_invited: bool, ranks: Ranks<'_>) -> NodeSet {
    let claims = ranks.context.claims;
    let available = claims.available.iter();
    available
        .filter(|node| match (claims.requesting.contains(*node), is_invited) {
            (true, true) | (false, false) => ranks.peer(*node).precedes(own),
            (is_requesting, _) => is_requesting,
        })
        .collect()
}

fn is_healthier_rival(rival: Rank, own: Rank) -> bool {
    // `xbeat standby` overrules the network faults of a successor.
    let is_overruled = rival.health.has(Fault::Standby) && own.health.without_network().is_good();
    rival.is_healthier_than(own) && !is_overruled
}

/// Returns why this node should leave an election to the others, since it would release the group at once.
fn reason_to_abstain(context: &GroupContext<'_>) -> Option<LeaseReason> {
    if context.cluster.is_duplicated() && !context.equals().is_empty() {
        return Some(LeaseReason::Duplicate);
    }
    let has_alternative = !(context.claims.ready() - context.claims.unsettled).is_empty();
    (context.local.has_major_failure() && has_alternative).then_some(LeaseReason::Unhealthy)
}

/// Returns the worst fault of this node, as the reason why it does not serve.
fn worst_fault(health: Health, local: LocalStatus) -> Option<Reason> {
    Some(match health.faults().next()? {
        Fault::Down if local.lack.is_some() => LeaseReason::from(local.lack?).into(),
        Fault::Down if local.is_unhealthy => Reason::Unhealthy,
        Fault::Down | Fault::MissingVip => Reason::Failed,
        Fault::Checks => Reason::Unhealthy,
        Fault::Unreachable | Fault::PartlyUnreachable => Reason::Unreachable,
        Fault::Standby if local.is_contested => Reason::Duplicate,
        Fault::Standby if local.stop_failed => Reason::NotCleanlyStopped,
        Fault::Standby => Reason::Standby,
        Fault::Lossy => Reason::Lossy,
    })
}

/// Returns whether this node would be healthier than the holder even if its falling checks failed.
fn outranks_in_any_case(own: Rank, holder: Rank, context: &GroupContext<'_>) -> bool {
    let falling = context.local.unsettled_checks.falling;
    let weight = own.health.failed_weight().saturating_add(falling);
    let worst_case = own.with_health(own.health.with_failed_weight(weight));
    worst_case.is_healthier_than(holder)
}

/// Returns whether this node could serve the group, as far as is known.
fn can_take(local: LocalStatus) -> bool {
    let is_healthy = !local.start_failed && !local.has_major_failure();
    // Evidence that has not lasted yet would soon send the group back.
    let is_in_doubt = local.reachability.is_suspect && local.health().without_network() == local.health();
    is_healthy && !is_in_doubt && local.access == Access::Open && local.addable == Addable::All
}

/// Returns whether this node could campaign as soon as the holder has released the group.
fn may_take_over(holder: Holder, context: &GroupContext<'_>) -> bool {
    let local = context.local;
    let cluster = context.cluster;
    if !context.is_eligible() || cluster.lifecycle != Lifecycle::Up || cluster.in_maintenance() {
        return false;
    }
    if !cluster.is_acked_by_majority() || !cluster.promises.voters.may_participate() {
        return false;
    }
    // Non-exclusive services that failed to stop can keep running, if the holder cannot serve.
    let may_keep_running = local.stop_failed && context.is_cleanly_stopped();
    local.phase == GroupPhase::Stopped || may_keep_running && holder.intent == Intent::CannotServe
}
