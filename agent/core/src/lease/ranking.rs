//! Decides when a holder releases its group to a healthier node.
//!
//! The successor must be strictly healthier, so a fault that all nodes have moves nothing. A node that gives up
//! a group keeps ranking by that fault during its `probation`, so a fault that follows the group moves it ever
//! more rarely. `carrier_loss` times the switchover for a lost carrier.

use core::time::Duration;

use agent_common::{Fault, Health, NodeId};

use crate::base::{Backoff, Carrier, Instant, LeaseReason};

use super::GroupContext;

/// The time for which a database or an exclusive group waits before it moves for its network, or to a successor
/// with faults of its own: this many deadtimes, and at least [`STATEFUL_DELAY_MIN`].
const STATEFUL_DEADTIMES: u32 = 6;
const STATEFUL_DELAY_MIN: Duration = Duration::from_secs(5);
/// The longest time for which a switchover waits for the nodes' health to settle.
const SETTLE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct Ranking {
    /// The time since which a successor has been healthier than this node.
    outranked_since: Option<Instant>,
    /// The delay of the next attempt, while no successor has taken the group.
    retry: Backoff,
    /// The best health of this node since `xbeat takeover`, which overrules the network faults that it had.
    pinned_with: Health,
    /// The reason why this node must release the group now.
    pub(super) due: Option<LeaseReason>,
    /// The time from which it must, if nothing changes.
    pub(super) due_at: Instant,
}

impl Ranking {
    pub(super) fn new() -> Self {
        Self {
            outranked_since: None,
            retry: Backoff::default(),
            pinned_with: Health::GOOD,
            due: None,
            due_at: Instant::NEVER,
        }
    }

    /// Compares this node, which holds the group or campaigns for it, with its successors.
    pub(super) fn observe(&mut self, is_holding: bool, is_pinned: bool, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        let health = context.local.health();
        self.pinned_with = if is_pinned && is_holding {
            self.pinned_with.max(health)
        } else {
            health
        };
        // A standby moves the group once, through its own command.
        let mut own = health.without(Fault::Standby);
        if is_pinned && health >= self.pinned_with {
            own = own.without_network();
        }
        let found = deciding_fault(own, context).and_then(|fault| Some((fault, reason(fault, context)?)));
        let since = self.outranked_since.filter(|_| is_holding).unwrap_or(now);
        self.outranked_since = found.map(|_| since);
        let is_premature = found.is_some_and(|(fault, _)| is_premature(own, fault, context));
        let settles_at = if is_premature {
            since.after(SETTLE_MAX)
        } else {
            now
        };
        self.due_at = match found {
            None => Instant::NEVER,
            Some((fault, _)) if is_local(fault) && !context.claims.ready().is_empty() => settles_at,
            // The successor may be unable to campaign, and then this node is better than none.
            Some(_) if !is_holding => Instant::NEVER,
            Some((fault, _)) => {
                let retry_at = if is_outage(fault, context.local.can_serve()) {
                    self.retry.allows_rescue_at()
                } else {
                    self.retry.ends_at()
                };
                since.after(delay(fault, context)).max(retry_at).max(settles_at)
            }
        };
        self.due = found.filter(|_| self.due_at <= now).map(|(_, reason)| reason);
    }

    pub(super) fn switchover_started(&mut self, context: &GroupContext<'_>) {
        self.outranked_since = None;
        self.retry.begin(context.cluster.now);
    }

    /// Ends the backoff, because another node holds the group.
    pub(super) fn holder_seen(&mut self) {
        *self = Self::new();
    }
}

/// Returns the fault for which `own` ranks below the best successor.
fn deciding_fault(own: Health, context: &GroupContext<'_>) -> Option<Fault> {
    if own.is_good() {
        return None;
    }
    let cluster = context.cluster;
    let faults = context.successors().filter_map(|(node, health)| {
        // A node that reaches fewer ping groups would have to give the group back.
        let is_less_connected = cluster.score(node) < cluster.score;
        own.fault_beyond(health)
            .filter(|fault| *fault != Fault::Lossy || !is_less_connected)
    });
    let has_hidden = own.has(Fault::Unreachable) && has_hidden_successor(context);
    faults.max().or(has_hidden.then_some(Fault::Unreachable))
}

/// Returns whether the difference in health may be gone in a moment: the nodes notice a common fault, and its end,
/// at different times, and one that has just started has noticed none. A holder that serves nobody does not wait.
fn is_premature(own: Health, fault: Fault, context: &GroupContext<'_>) -> bool {
    // A check that is on its way to `fall` here only confirms the fault.
    let rising = context.local.unsettled_checks.rising;
    let recovered = own.with_failed_weight(own.failed_weight().saturating_sub(rising));
    let best_case = if fault == Fault::Checks { recovered } else { own };
    let mut healthier = context
        .successors()
        .filter(|(_, health)| best_case.fault_beyond(*health).is_some());
    fault < Fault::Unreachable && healthier.all(|(node, _)| context.claims.unsettled.contains(node))
}

/// Returns whether a peer still receives an eligible node on the clients' network that this node cannot reach at
/// all. Such a node could get neither the latest data nor the confirmation that exclusive services have stopped.
fn has_hidden_successor(context: &GroupContext<'_>) -> bool {
    let is_hidden = |node: NodeId| {
        context
            .cluster
            .peer(node)
            .is_some_and(|peer| !peer.is_reachable())
    };
    !context.group.awaits_stop() && context.local.reachability.connected.iter().any(is_hidden)
}

/// Returns whether clients get nothing from a holder with this fault. One with minor checks `can_serve`.
pub(super) const fn is_outage(fault: Fault, can_serve: bool) -> bool {
    match fault {
        Fault::Down | Fault::Unreachable | Fault::MissingVip | Fault::PartlyUnreachable => true,
        Fault::Checks => !can_serve,
        Fault::Standby | Fault::Lossy => false,
    }
}

/// Returns whether this node observes the fault itself, rather than inferring it from heartbeats.
const fn is_local(fault: Fault) -> bool {
    match fault {
        Fault::Down | Fault::Checks | Fault::MissingVip | Fault::Standby => true,
        Fault::Unreachable | Fault::PartlyUnreachable | Fault::Lossy => false,
    }
}

/// Returns the reason for a switchover, or `None` if the fault causes none here.
fn reason(fault: Fault, context: &GroupContext<'_>) -> Option<LeaseReason> {
    match fault {
        Fault::Down | Fault::Checks => context.local.is_unhealthy.then_some(LeaseReason::Unhealthy),
        Fault::Unreachable | Fault::PartlyUnreachable => Some(LeaseReason::Unreachable),
        Fault::MissingVip => Some(LeaseReason::Failed),
        // Restarting a database may cost more than the loss does.
        Fault::Lossy => (!context.group.awaits_stop()).then_some(LeaseReason::Lossy),
        Fault::Standby => None,
    }
}

/// Returns for how long the successor must have been healthier.
fn delay(fault: Fault, context: &GroupContext<'_>) -> Duration {
    let deadtime = context.cluster.settings.timing.deadtime;
    if fault != Fault::Down && context.group.awaits_stop() {
        STATEFUL_DELAY_MIN.max(deadtime.saturating_mul(STATEFUL_DEADTIMES))
    } else if is_local(fault) || context.local.carrier == Carrier::Lost {
        Duration::ZERO
    } else {
        // A successor that has the same fault reports it within this time.
        deadtime / 2
    }
}
