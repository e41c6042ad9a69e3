//! Planned moves of a group from one node to another. The new holder is one that the operator chose, a preferred node that is back
//! (`auto_failback`), or one that reaches more ping groups.
//!
//! *Planned moves*: the new holder says in its claim that it wants the group. The services of the old one prepare for the move while they
//! still serve. Then the old one closes the gate, and releases the group. The new one asks for it.
//! If the services do not stop, the old holder has not released the group yet: it continues to run them, and opens the gate again.

use core::time::Duration;

use agent_common::NodeId;

use crate::base::{
    Addable, CarriedGroup, Carrier, GroupHere, GroupPhase, Instant, LeaseReason, Life, Ordered, ServicesKind,
};

use super::GroupContext;
use super::ask::Priority;
use super::carrier_loss::CarrierLoss;
use super::connectivity::Connectivity;
use super::facts::Holder;
use super::failback::FailbackPause;
use super::intent::Intent;
use super::probation::Probation;

/// Least time between two tries to take a group from its holder, if another node won it after the first.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long the services may prepare for a planned move.
const PREPARATION_MAX: Duration = Duration::from_secs(60);

/// How long a planned move waits for an executor that does not answer. The executor may be restarting.
const EXECUTOR_MAX: Duration = Duration::from_secs(30);

/// What happened to the last planned move away from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Departure {
    None,
    /// The services are being stopped for the move.
    UnderWay,
    /// The services did not stop, so the group stays until the operator tries again.
    Failed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Moves {
    /// What the operator ordered for the group on this node.
    pub(crate) ordered: Ordered,
    departure: Departure,
    /// Since when the services prepare for a planned move.
    prepares_since: Option<Instant>,
    /// Whether this node wants the group from its holder.
    pub(super) wants: bool,
    /// When this node last asked for the group after its holder had released it, and has not won since. The next holder may then keep the
    /// group for a while.
    tried_at: Option<Instant>,
    /// How many ping groups this node reached when the group came here.
    reached: u8,
    pub(super) connectivity: Connectivity,
    pub(super) carrier_loss: CarrierLoss,
    /// Until when the group stays here, although a preferred node wants it back.
    pub(super) failback_pause: FailbackPause,
    probation: Probation,
    /// Whether the probation is not over yet.
    is_on_probation: bool,
    /// When time alone makes this node want the group.
    pub(super) wake: Instant,
}

impl Moves {
    pub(super) fn new(carried: Option<&CarriedGroup>) -> Self {
        let stays = carried.is_some_and(|carried| carried.stays);
        Self {
            ordered: carried.map(|carried| carried.ordered).unwrap_or_default(),
            departure: if stays { Departure::Failed } else { Departure::None },
            prepares_since: None,
            wants: false,
            tried_at: None,
            reached: 0,
            connectivity: Connectivity::new(),
            carrier_loss: CarrierLoss::NONE,
            failback_pause: FailbackPause::default(),
            probation: Probation::default(),
            is_on_probation: false,
            wake: Instant::NEVER,
        }
    }

    /// Whether this node serves the group only if no other can.
    pub(crate) fn comes_last(&self, here: GroupHere) -> bool {
        self.is_on_standby() || self.is_on_probation || here.comes_last()
    }

    const fn is_on_standby(&self) -> bool {
        match self.ordered {
            Ordered::HandOver | Ordered::Standby => true,
            Ordered::Nothing | Ordered::Takeover => false,
        }
    }

    /// Whether the group stays here because its services did not stop for a planned move.
    pub(crate) fn stays(&self) -> bool {
        self.departure == Departure::Failed
    }

    /// The operator wants the group to move again, or has fixed what kept it here.
    pub(crate) const fn forget_departure(&mut self) {
        self.departure = Departure::None;
    }

    /// The operator has mended what failed here.
    pub(crate) const fn end_probation(&mut self) {
        self.is_on_probation = false;
    }

    /// Notes whether the services must prepare now. `may_move`: whether the group may leave this node at all.
    pub(super) fn prepare(&mut self, may_move: bool, context: &GroupContext<'_>) {
        let reason = self.reason_to_end(context).filter(|_| may_move);
        let waits = context.here.must_prepare && reason.is_some_and(may_wait);
        self.prepares_since = if waits {
            self.prepares_since.or(Some(context.cluster.now))
        } else {
            None
        };
    }

    pub(crate) const fn is_preparing(&self) -> bool {
        self.prepares_since.is_some()
    }

    /// When a planned move waits no longer until the services are prepared.
    pub(super) fn prepared_by(&self) -> Instant {
        self.prepares_since
            .map_or(Instant::NEVER, |since| since.after(PREPARATION_MAX))
    }

    /// The lease ends for `reason`. The group can come back from a planned move, unless it could not be served here anyway.
    pub(super) fn begin_departure(&mut self, reason: LeaseReason, context: &GroupContext<'_>) {
        let here = context.here;
        self.prepares_since = None;
        if reason == LeaseReason::NoCarrier {
            self.carrier_loss.handed_over(context.cluster.now);
        }
        // Services are looked at where they run. Checks of groups without services pass on other nodes, too.
        let is_only_checked =
            context.group.services == ServicesKind::None && here.passes_until == Instant::NEVER;
        if reason == LeaseReason::Unhealthy && is_only_checked {
            self.probation.begin(context.cluster.now);
            self.is_on_probation = true;
        }
        let is_planned = matches!(
            reason,
            LeaseReason::Standby | LeaseReason::Takeover | LeaseReason::Failback | LeaseReason::Connectivity
        );
        self.departure = if is_planned && here.can_serve() {
            Departure::UnderWay
        } else {
            Departure::None
        };
    }

    /// Whether the services are being stopped for a planned move.
    pub(super) fn is_under_way(&self) -> bool {
        self.departure == Departure::UnderWay
    }

    /// When a planned move that began at `since` is called off, because the services do not stop.
    pub(super) fn called_off_at(&self, since: Instant, here: GroupHere) -> Instant {
        if self.departure != Departure::UnderWay {
            Instant::NEVER
        } else if here.does_not_stop {
            since
        } else if here.is_stuck {
            since.after(EXECUTOR_MAX)
        } else {
            Instant::NEVER
        }
    }

    /// The planned move is called off.
    pub(super) const fn call_off(&mut self) {
        self.departure = Departure::Failed;
    }

    /// How well this node is suited for the group.
    pub(super) fn priority(&self, context: &GroupContext<'_>) -> Priority {
        Priority {
            wants_group: self.wants || self.ordered == Ordered::Takeover,
            is_ready: !self.comes_last(context.here),
            score: context.cluster.score,
        }
    }

    /// How this node wants the group to move.
    pub(super) fn intent(&self, is_held: bool, here: GroupHere) -> Intent {
        if is_held {
            return match self.ordered {
                _ if !here.can_serve() => Intent::CannotServe,
                _ if here.addable == Addable::Some => Intent::HandsOver,
                Ordered::HandOver | Ordered::Standby => Intent::HandsOver,
                Ordered::Takeover => Intent::HoldsByOrder,
                Ordered::Nothing => Intent::Holds,
            };
        }
        if self.wants && self.ordered == Ordered::Takeover {
            Intent::WantsByOrder
        } else if self.wants {
            Intent::Wants
        } else if self.comes_last(here) {
            Intent::LastResort
        } else {
            Intent::Ready
        }
    }

    /// Another node may hold the group: decides whether this one wants to take it over.
    pub(super) fn review(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        self.is_on_probation &= self.probation.is_on(now);
        let changes_at = if self.is_on_probation {
            self.probation.ends()
        } else {
            Instant::NEVER
        };
        self.wake = changes_at;
        let Some(holder) = context.facts.holder else {
            return self.connectivity.forget_holder();
        };
        let reaches_more_at = self.connectivity.compare(holder.node, context);
        let moves_at = reaches_more_at.min(self.fails_back_at(holder, context));
        let wants = match self.ordered {
            Ordered::Takeover => true,
            Ordered::Nothing => can_take(context) && moves_at <= now,
            Ordered::HandOver | Ordered::Standby => can_take(context) && holder.intent == Intent::CannotServe,
        };
        let could_ask = wants && may_take_over(holder, context);
        let paused_until = self.tried_at.map_or(Instant::ZERO, |at| at.after(RETRY_PAUSE));
        self.wants = could_ask && now >= paused_until;
        let next = if could_ask { paused_until } else { moves_at };
        self.wake = if next > now {
            next.min(changes_at)
        } else {
            changes_at
        };
    }

    /// When the group should come back to this node because the configuration prefers it (`auto_failback`).
    fn fails_back_at(&self, holder: Holder, context: &GroupContext<'_>) -> Instant {
        let place = |node: NodeId| context.group.prefer.iter().position(|other| *other == node);
        let is_preferred = place(context.cluster.rules.me) < place(holder.node);
        let is_better = is_preferred || context.facts.last_resort.contains(holder.node);
        let may_move = !holder.is_kept() && !holder.stays;
        if context.group.auto_failback && is_better && may_move {
            self.connectivity.may_fail_back_at(context)
        } else {
            Instant::NEVER
        }
    }

    /// This node asks for the group.
    pub(super) fn asked(&mut self, now: Instant) {
        if core::mem::take(&mut self.wants) {
            self.tried_at = Some(now);
        }
    }

    /// This node holds the group. `is_new`: whether it has only just won it.
    pub(super) fn won(&mut self, is_new: bool, context: &GroupContext<'_>) {
        self.tried_at = None;
        if is_new {
            self.is_on_probation = false;
            self.failback_pause
                .begin(context.cluster.rules.reachtime, context.cluster.now);
            self.reached = context.cluster.score;
            self.carrier_loss.won(context);
        }
    }

    /// Why this node must hand the group over now, if it must.
    pub(super) fn must_end(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let reason = self.reason_to_end(context)?;
        let is_prepared = !context.here.must_prepare || context.cluster.now >= self.prepared_by();
        (is_prepared || !may_wait(reason)).then_some(reason)
    }

    fn reason_to_end(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        self.cannot_stay(context)
            .or_else(|| self.is_wanted_elsewhere(context))
    }

    /// A node that clients cannot reach, that lacks an address, or that is on standby, hands over only to a node that is ready.
    fn cannot_stay(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let here = context.here;
        if context.facts.ready().is_empty() {
            None
        } else if self.carrier_loss.is_due {
            Some(LeaseReason::NoCarrier)
        } else if here.is_unhealthy {
            Some(LeaseReason::Unhealthy)
        } else if here.addable == Addable::Some {
            Some(LeaseReason::Failed)
        } else if self.ordered == Ordered::HandOver && self.may_move(context) {
            Some(LeaseReason::Standby)
        } else {
            None
        }
    }

    /// Whether the services can probably be stopped for a planned move. While the executor does not answer, nobody can stop them.
    fn may_move(&self, context: &GroupContext<'_>) -> bool {
        let cannot_stop = context.group.awaits_stop() && context.here.is_stuck;
        !self.stays() && !cannot_stop
    }

    /// Another node wants the group. The operator's last order has priority over `prefer`. It also has priority over connectivity, as
    /// long as this node reaches at least as many ping groups as it did then.
    fn is_wanted_elsewhere(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let (facts, here, cluster) = (context.facts, context.here, context.cluster);
        let is_ordered = self.ordered == Ordered::Takeover;
        // Until the operator's takeover is complete, nobody takes the group back.
        let is_arriving = is_ordered && here.phase != GroupPhase::Serving;
        if facts.wanting.is_empty() || is_arriving || !self.may_move(context) {
            return None;
        }
        if !facts.ordering.is_empty() {
            return Some(LeaseReason::Takeover);
        }
        if self.connectivity.explains(context) {
            let has_lost = cluster.score < self.reached;
            return (has_lost || !is_ordered).then_some(LeaseReason::Connectivity);
        }
        let is_starting = here.phase == GroupPhase::Starting && !here.is_stuck;
        let stays = is_ordered || is_starting || cluster.now < self.failback_pause.until;
        (!stays).then_some(LeaseReason::Failback)
    }
}

/// Whether clients are served well until the group moves for this reason.
const fn may_wait(reason: LeaseReason) -> bool {
    matches!(
        reason,
        // An address is missing. The others answer.
        LeaseReason::Failed | LeaseReason::Standby | LeaseReason::Takeover | LeaseReason::Failback
    )
}

/// Whether the services could run here, as far as this node knows.
fn can_take(context: &GroupContext<'_>) -> bool {
    let here = context.here;
    let is_well = !here.start_failed && !here.is_unhealthy;
    is_well && here.carrier == Carrier::Up && here.addable == Addable::All
}

/// Whether this node could ask for the group as soon as its holder has released it.
fn may_take_over(holder: Holder, context: &GroupContext<'_>) -> bool {
    let (here, cluster) = (context.here, context.cluster);
    if !context.is_owner() || cluster.life != Life::Up || cluster.is_suspended() {
        return false;
    }
    if !cluster.is_heard_by_majority() || !cluster.promises.voters.may_take_part() {
        return false;
    }
    // Harmless services that do not stop can continue, if the holder has none.
    let may_go_on = here.does_not_stop && context.is_at_rest();
    here.phase == GroupPhase::Stopped || may_go_on && holder.intent == Intent::CannotServe
}
