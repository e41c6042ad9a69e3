//! Decides when a holder releases its group to a healthier node.
//!
//! The successor must be strictly healthier, so a fault that all nodes have moves nothing. A node that gives up
//! a group keeps ranking by that fault during its `probation`, so a fault that follows the group moves it ever
//! more rarely. `carrier_loss` times the switchover for a lost carrier.

use core::time::Duration;

use agent_common::Fault;

use crate::base::{Instant, LeaseReason};

use super::GroupContext;
use super::probation::Probation;

/// The time for which a successor with faults of its own must be healthier, before a database or an exclusive
/// group moves there: this many deadtimes, and at least [`STATEFUL_DELAY_MIN`].
const STATEFUL_DEADTIMES: u32 = 6;
const STATEFUL_DELAY_MIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Ranking {
    /// The time since which a successor has been healthier than this node.
    outranked_since: Option<Instant>,
    /// The delay of the next attempt, while no successor has taken the group.
    retry: Probation,
    /// The reason why this node must release the group now.
    pub(super) due: Option<LeaseReason>,
    /// The time at which `due` may change without further events.
    pub(super) next_wakeup: Instant,
}

impl Ranking {
    pub(super) fn new() -> Self {
        Self {
            outranked_since: None,
            retry: Probation::default(),
            due: None,
            next_wakeup: Instant::NEVER,
        }
    }

    /// Compares this node, which holds the group or campaigns for it, with its successors.
    pub(super) fn observe(&mut self, is_holding: bool, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        let found = deciding_fault(context).and_then(|fault| Some((fault, reason(fault, context)?)));
        let since = self.outranked_since.filter(|_| is_holding).unwrap_or(now);
        self.outranked_since = found.map(|_| since);
        let due_at = match found {
            None => Instant::NEVER,
            Some(_) if !context.claims.ready().is_empty() => now,
            // The successor may be unable to campaign, and then this node is better than none.
            Some(_) if !is_holding => Instant::NEVER,
            Some((fault, _)) => since.after(delay(fault, context)).max(self.retry.ends_at()),
        };
        self.due = found.filter(|_| due_at <= now).map(|(_, reason)| reason);
        self.next_wakeup = if due_at > now { due_at } else { Instant::NEVER };
    }

    pub(super) fn switchover_started(&mut self, context: &GroupContext<'_>) {
        self.outranked_since = None;
        self.retry.begin(context.local.health(), context.cluster.now);
    }

    /// Ends the backoff, because another node holds the group.
    pub(super) fn holder_seen(&mut self) {
        *self = Self::new();
    }
}

/// Returns the fault for which this node ranks below its best successor.
fn deciding_fault(context: &GroupContext<'_>) -> Option<Fault> {
    // A standby moves the group once, through its own command.
    let own = context.local.health().without(Fault::Standby);
    if own.is_good() {
        return None;
    }
    context
        .successors()
        .filter_map(|(_, health)| own.fault_beyond(health))
        .max()
}

/// Returns the reason for a switchover, or `None` if the fault causes none here.
fn reason(fault: Fault, context: &GroupContext<'_>) -> Option<LeaseReason> {
    match fault {
        Fault::Down | Fault::Checks => context.local.is_unhealthy.then_some(LeaseReason::Unhealthy),
        Fault::MissingVip => Some(LeaseReason::Failed),
        Fault::Standby => None,
    }
}

/// Returns for how long the successor must have been healthier.
fn delay(fault: Fault, context: &GroupContext<'_>) -> Duration {
    let deadtime = context.cluster.settings.timing.deadtime;
    if fault != Fault::Down && context.group.awaits_stop() {
        STATEFUL_DELAY_MIN.max(deadtime.saturating_mul(STATEFUL_DEADTIMES))
    } else {
        Duration::ZERO
    }
}
