//! Implements switchovers, the planned transitions of a group. The new holder is the operator's choice, a
//! preferred node that has returned (`auto_failback`), a healthier node, or one that reaches more ping groups.
//!
//! *Switchover*: the new holder requests the group in its claim. The old holder's services prepare while they
//! still serve. Then it closes the gate and releases the group, and the new holder campaigns for it. If the
//! services do not stop, the old holder has not released the group yet: it keeps them running, and reopens
//! the gate.

use core::time::Duration;

use agent_common::{Fault, Health, NodeId};

use crate::base::{
    Addable, Carrier, GroupPhase, HandoverGroup, Instant, LeaseReason, Lifecycle, LocalStatus,
    OperatorOverride, Probation, ServicesKind,
};

use super::GroupContext;
use super::campaign_timer::Priority;
use super::carrier_loss::CarrierLoss;
use super::connectivity::Connectivity;
use super::context::Holder;
use super::failback::{FailbackDelay, ReturnTimer};
use super::intent::Intent;
use super::ranking::{Ranking, is_outage};

/// The minimum interval between two switchover requests, if another node won the group after the first.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The maximum time that the services get to prepare for a switchover.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for which a switchover waits for an unresponsive executor, which may be restarting.
const EXECUTOR_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the last switchover away from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SwitchoverState {
    None,
    /// The services are being stopped.
    InProgress,
    /// The services did not stop, so the group stays until the operator tries again.
    Failed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Switchover {
    pub(crate) operator_override: OperatorOverride,
    state: SwitchoverState,
    /// The time since which the services have been preparing for a switchover.
    preparing_since: Option<Instant>,
    /// True if this node requests a switchover to itself.
    pub(super) is_requesting: bool,
    /// The time of this node's last campaign after a requested switchover, if it has not won since. It delays
    /// the next request.
    tried_at: Option<Instant>,
    /// This node's ping score when it acquired the group.
    pub(super) initial_score: u8,
    pub(super) connectivity: Connectivity,
    pub(super) carrier_loss: CarrierLoss,
    pub(super) ranking: Ranking,
    pub(super) failback_delay: FailbackDelay,
    pub(super) return_timer: ReturnTimer,
    pub(crate) probation: Probation,
    /// True if this node stays healthier than the holder however its own checks settle.
    outranks_holder: bool,
    /// The reason for which this node last stepped down, until it wins again.
    pub(crate) left_for: Option<LeaseReason>,
    /// The time from which this node may request the group without further events.
    pub(super) request_at: Instant,
}

impl Switchover {
    pub(super) fn new(handover: Option<&HandoverGroup>) -> Self {
        let has_failed = handover.is_some_and(|handover| handover.switchover_failed);
        Self {
            operator_override: handover
                .map(|handover| handover.operator_override)
                .unwrap_or_default(),
            state: if has_failed {
                SwitchoverState::Failed
            } else {
                SwitchoverState::None
            },
            preparing_since: None,
            is_requesting: false,
            tried_at: None,
            initial_score: handover.and_then(|handover| handover.initial_score).unwrap_or(0),
            connectivity: Connectivity::new(),
            carrier_loss: CarrierLoss::NONE,
            ranking: Ranking::new(),
            failback_delay: FailbackDelay::default(),
            return_timer: ReturnTimer::new(handover),
            probation: handover
                .and_then(|handover| handover.probation)
                .unwrap_or_default(),
            outranks_holder: false,
            left_for: None,
            request_at: Instant::NEVER,
        }
    }

    /// Returns the health by which all nodes rank this one.
    pub(crate) fn health(&self, local: LocalStatus) -> Health {
        let present = local.health();
        self.probation.apply(present).with(
            Fault::Standby,
            self.is_on_standby() || present.has(Fault::Standby),
        )
    }

    /// Returns whether this node serves the group only if no healthier one can.
    pub(crate) fn is_last_resort(&self, local: LocalStatus) -> bool {
        !self.health(local).is_good()
    }

    /// Returns whether the peers should wait for this node's health to settle.
    pub(super) const fn is_unsettled(&self, local: LocalStatus) -> bool {
        if self.outranks_holder {
            local.reachability.is_unsettled
        } else {
            local.is_unsettled()
        }
    }

    const fn is_on_standby(&self) -> bool {
        match self.operator_override {
            OperatorOverride::StandbyPending | OperatorOverride::Standby => true,
            OperatorOverride::Nothing | OperatorOverride::Takeover => false,
        }
    }

    /// Returns whether the last switchover failed because the services did not stop, so that the group stays
    /// here.
    pub(crate) fn has_failed(&self) -> bool {
        self.state == SwitchoverState::Failed
    }

    /// Clears the state of the last switchover, which allows a new one after a failure.
    pub(crate) const fn reset(&mut self) {
        self.state = SwitchoverState::None;
    }

    /// Decides whether the services must prepare for a switchover now. `may_move` is false if the group
    /// cannot leave this node.
    pub(super) fn prepare(&mut self, may_move: bool, context: &GroupContext<'_>) {
        let reason = self.pending_reason(context).filter(|_| may_move);
        let waits = context.local.must_prepare && reason.is_some_and(may_wait);
        self.preparing_since = if waits {
            self.preparing_since.or(Some(context.cluster.now))
        } else {
            None
        };
    }

    pub(crate) const fn is_preparing(&self) -> bool {
        self.preparing_since.is_some()
    }

    /// Returns the time at which a switchover stops waiting for the services to prepare.
    pub(super) fn prepare_deadline(&self) -> Instant {
        self.preparing_since
            .map_or(Instant::NEVER, |since| since.after(PREPARE_TIMEOUT))
    }

    /// Records that this node steps down for `reason`. A switchover can still be aborted later, unless the
    /// group could not be served here anyway.
    pub(super) fn begin(&mut self, reason: LeaseReason, context: &GroupContext<'_>) {
        let local = context.local;
        self.preparing_since = None;
        self.left_for = Some(reason);
        if reason == LeaseReason::NoCarrier {
            self.carrier_loss.switchover_started(context.cluster.now);
        }
        // Services are monitored only where they run, but the checks of a group without services also pass on
        // idle nodes.
        let has_only_checks =
            context.group.services == ServicesKind::None && local.healthy_until == Instant::NEVER;
        let is_for_check =
            reason == LeaseReason::Unhealthy && (has_only_checks || local.failed_checks.is_some());
        if is_for_check || matches!(reason, LeaseReason::Unreachable | LeaseReason::Lossy) {
            self.probation
                .begin(local.health().without(Fault::Standby), context.cluster.now);
        }
        if self.ranking.due == Some(reason) {
            self.ranking.switchover_started(context);
        }
        let is_planned = matches!(
            reason,
            LeaseReason::Standby
                | LeaseReason::Takeover
                | LeaseReason::Failback
                | LeaseReason::Connectivity
                | LeaseReason::Duplicate
        );
        self.state = if is_planned && local.can_serve() {
            SwitchoverState::InProgress
        } else {
            SwitchoverState::None
        };
    }

    /// Returns whether this node steps down for a successor that has faults of its own.
    pub(super) fn is_for_last_resort(&self, reason: LeaseReason, context: &GroupContext<'_>) -> bool {
        context.claims.ready().is_empty() && self.local_reason(context) == Some(reason)
    }

    /// Returns whether the services are being stopped for a switchover.
    pub(super) fn is_in_progress(&self) -> bool {
        self.state == SwitchoverState::InProgress
    }

    /// Returns when a switchover that began at `since` must be aborted, because the services do not stop.
    pub(super) fn abort_at(&self, since: Instant, local: LocalStatus) -> Instant {
        if self.state != SwitchoverState::InProgress {
            Instant::NEVER
        } else if local.stop_failed {
            since
        } else if local.is_stuck {
            since.after(EXECUTOR_TIMEOUT)
        } else {
            Instant::NEVER
        }
    }

    pub(super) const fn abort(&mut self) {
        self.state = SwitchoverState::Failed;
    }

    /// Returns this node's priority for the group.
    pub(super) fn priority(&self, context: &GroupContext<'_>) -> Priority {
        let is_takeover = self.operator_override == OperatorOverride::Takeover;
        // The operator overrules a probation and the network faults.
        let is_overruled = is_takeover && context.local.health().without_network().is_good();
        Priority {
            wants_group: self.is_requesting || is_takeover,
            is_ready: is_overruled || !self.is_last_resort(context.local),
            health: self.health(context.local),
            score: context.cluster.score,
        }
    }

    /// Returns the intent to advertise in this node's claim.
    pub(super) fn intent(&self, is_held: bool, local: LocalStatus) -> Intent {
        if is_held {
            return match self.operator_override {
                _ if !local.can_serve() => Intent::CannotServe,
                _ if local.addable == Addable::Some || local.is_contested => Intent::Yields,
                OperatorOverride::StandbyPending | OperatorOverride::Standby => Intent::Yields,
                OperatorOverride::Takeover => Intent::HoldsPinned,
                OperatorOverride::Nothing => Intent::Holds,
            };
        }
        if self.is_requesting && self.operator_override == OperatorOverride::Takeover {
            Intent::RequestsTakeover
        } else if self.is_requesting {
            Intent::Requests
        } else if self.is_last_resort(local) {
            Intent::LastResort
        } else {
            Intent::Ready
        }
    }

    /// Decides whether this node requests a switchover from the current holder, if there is one.
    pub(super) fn evaluate(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        let holder = context.claims.holder;
        self.observe_holder(holder.map(|holder| holder.node), context);
        self.probation
            .update(holder.map(|holder| needs_rescue(holder, context)), now);
        self.request_at = Instant::NEVER;
        self.return_timer.observe(can_take(context), context);
        self.outranks_holder = self.outranks_holder_in_any_case(context);
        let Some(holder) = holder else {
            return self.connectivity.forget_holder();
        };
        self.ranking.holder_seen();
        let better_connected_at = self.connectivity.compare(holder.node, context);
        let fault = self.fault_beyond(holder, context);
        let failback_at = fault.map_or_else(|| self.failback_at(holder, context), |_| Instant::NEVER);
        let due_at = better_connected_at.min(failback_at);
        // Reaching more ping groups outweighs loss.
        let is_as_healthy = fault.is_none_or(|fault| fault == Fault::Lossy);
        let can_take = can_take(context) && is_as_healthy && !context.local.is_unsettled();
        let wants = match self.operator_override {
            OperatorOverride::Takeover => true,
            OperatorOverride::Nothing if !context.local.is_contested => can_take && due_at <= now,
            OperatorOverride::Nothing | OperatorOverride::StandbyPending | OperatorOverride::Standby => {
                can_take && holder.intent == Intent::CannotServe
            }
        };
        let could_campaign = wants && may_take_over(holder, context);
        let retry_at = self.tried_at.map_or(Instant::ZERO, |at| at.after(RETRY_DELAY));
        self.is_requesting = could_campaign && now >= retry_at;
        self.request_at = if could_campaign { retry_at } else { due_at };
    }

    fn observe_holder(&mut self, holder: Option<NodeId>, context: &GroupContext<'_>) {
        let cluster = context.cluster;
        let health_of = |node| match cluster.peer(node) {
            Some(peer) => peer.is_reachable().then(|| peer.claim(context.group.id).health),
            None => Some(context.local.health()),
        };
        self.probation.observe_holder(holder, health_of, cluster.now);
    }

    fn outranks_holder_in_any_case(&self, context: &GroupContext<'_>) -> bool {
        let own = self.health(context.local);
        let falling = context.local.unsettled_checks.falling;
        let worst_case = own.with_failed_weight(own.failed_weight().saturating_add(falling));
        let holder = context.claims.holder;
        holder.is_some_and(|holder| holder.health.fault_beyond(worst_case).is_some())
    }

    /// Returns the fault for which this node is less healthy than the holder.
    fn fault_beyond(&self, holder: Holder, context: &GroupContext<'_>) -> Option<Fault> {
        let own = self.health(context.local).without(Fault::Standby);
        own.fault_beyond(holder.health.without(Fault::Standby))
    }

    /// Returns when the group should fail back to this node (`auto_failback`).
    fn failback_at(&self, holder: Holder, context: &GroupContext<'_>) -> Instant {
        let rank = |node: NodeId| context.group.prefer.iter().position(|other| *other == node);
        let is_preferred = rank(context.cluster.settings.me) < rank(holder.node);
        let is_better =
            is_preferred || (context.claims.last_resort - context.claims.unsettled).contains(holder.node);
        let may_move = !holder.is_pinned() && !holder.switchover_failed;
        // On probation, this node would tie with a holder that has the same fault, and win by `prefer`.
        if context.group.auto_failback && is_better && may_move && !self.probation.is_active() {
            let delay_ends_at = self.return_timer.ends_at(holder, context);
            self.connectivity.may_fail_back_at(context).max(delay_ends_at)
        } else {
            Instant::NEVER
        }
    }

    pub(super) fn campaign_started(&mut self, now: Instant) {
        if core::mem::take(&mut self.is_requesting) {
            self.tried_at = Some(now);
        }
    }

    /// Records that this node has the lease. `is_new` is false if it has only regained a lost one.
    pub(super) fn won(&mut self, is_new: bool, context: &GroupContext<'_>) {
        self.tried_at = None;
        self.left_for = None;
        self.return_timer.ready_since = None;
        if is_new {
            self.probation.end();
            self.failback_delay
                .begin(context.cluster.settings.reachtime, context.cluster.now);
            self.initial_score = context.cluster.score;
            self.carrier_loss.won(context);
        }
    }

    /// Updates the holder's reasons and delays for a switchover.
    pub(super) fn observe_as_holder(&mut self, is_holding: bool, context: &GroupContext<'_>) {
        let is_pinned = self.operator_override == OperatorOverride::Takeover;
        self.observe_holder(is_holding.then_some(context.cluster.settings.me), context);
        self.ranking.observe(is_holding, is_pinned, context);
        self.connectivity.observe_as_holder(context);
        self.carrier_loss.observe(context);
        if context.local.phase == GroupPhase::Serving {
            self.failback_delay
                .serving(context.cluster.settings.reachtime, context.cluster.now);
        }
    }

    /// Returns the reason why this node must release the group now, once the services have prepared.
    pub(super) fn due_reason(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let reason = self.pending_reason(context)?;
        let is_prepared = !context.local.must_prepare || context.cluster.now >= self.prepare_deadline();
        (is_prepared || !may_wait(reason)).then_some(reason)
    }

    fn pending_reason(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        self.local_reason(context)
            .or_else(|| self.requested_reason(context))
    }

    /// Returns a local reason for a switchover: no carrier, worse health, standby, or a second host with this
    /// ID. Each applies only while there is a successor for it.
    fn local_reason(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let may_leave = || self.may_move(context) && !context.equals().is_empty();
        if self.carrier_loss.is_due {
            Some(LeaseReason::NoCarrier)
        } else if self.ranking.due.is_some() {
            self.ranking.due
        } else if self.operator_override == OperatorOverride::StandbyPending && may_leave() {
            Some(LeaseReason::Standby)
        } else if context.cluster.is_duplicated() && may_leave() {
            Some(LeaseReason::Duplicate)
        } else {
            None
        }
    }

    /// Returns whether the services can probably be stopped for a switchover, which needs a responsive
    /// executor.
    fn may_move(&self, context: &GroupContext<'_>) -> bool {
        let cannot_stop = context.group.awaits_stop() && context.local.is_stuck;
        !self.has_failed() && !cannot_stop
    }

    /// Returns the reason for granting a peer's switchover request. `xbeat takeover` on this node overrides
    /// `prefer`. It also overrides connectivity, unless this node's score has dropped since.
    fn requested_reason(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let claims = context.claims;
        let local = context.local;
        let cluster = context.cluster;
        let is_pinned = self.operator_override == OperatorOverride::Takeover;
        // No request is granted until the operator's takeover has completed.
        let is_arriving = is_pinned && local.phase != GroupPhase::Serving;
        if claims.requesting.is_empty() || is_arriving || !self.may_move(context) {
            return None;
        }
        if !claims.requesting_takeover.is_empty() {
            return Some(LeaseReason::Takeover);
        }
        if self.connectivity.explains_request(context) {
            let has_lost = cluster.score < self.initial_score;
            return (has_lost || !is_pinned).then_some(LeaseReason::Connectivity);
        }
        let is_starting = local.phase == GroupPhase::Starting && !local.is_stuck;
        let is_blocked = is_pinned || is_starting || cluster.now < self.failback_delay.until;
        (!is_blocked).then_some(LeaseReason::Failback)
    }
}

/// Returns whether a switchover for this reason can wait for the services to prepare, because clients are
/// still served.
const fn may_wait(reason: LeaseReason) -> bool {
    matches!(
        reason,
        // `Failed`: one VIP is missing, but the others work.
        LeaseReason::Failed
            | LeaseReason::Standby
            | LeaseReason::Takeover
            | LeaseReason::Failback
            | LeaseReason::Duplicate
    )
}

/// Returns whether the holder's clients get nothing, for a fault that this node does not have at present.
fn needs_rescue(holder: Holder, context: &GroupContext<'_>) -> bool {
    let fault = holder.health.fault_beyond(context.local.health());
    fault.is_some_and(|fault| is_outage(fault, holder.intent != Intent::CannotServe))
}

/// Returns whether this node could serve the group, as far as is known.
fn can_take(context: &GroupContext<'_>) -> bool {
    let local = context.local;
    let is_healthy = !local.start_failed && !local.has_major_failure();
    // Evidence that has not lasted yet would soon send the group back.
    let is_in_doubt = local.reachability.is_suspect && local.health().without_network() == local.health();
    is_healthy && !is_in_doubt && local.carrier == Carrier::Up && local.addable == Addable::All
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
