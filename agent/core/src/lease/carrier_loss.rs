//! Decides when a holder without a carrier hands its group over.
//!
//! A pulled cable should cost little, and a restarting switch should cause at most one switchover. They differ in what the other owners
//! report: behind one switch, they lose and regain their carriers within seconds of each other.

use core::time::Duration;

use crate::base::{Carrier, Instant, ServicesKind};

use super::GroupContext;

/// The time within which all ports of a switch are expected to go down, or to come up.
const SWITCH_SETTLE: Duration = Duration::from_secs(5);
/// How long a group stays if it came back because no other node took it.
const BACKOFF: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct CarrierLoss {
    /// When the carrier was lost. `None` while there is one.
    since: Option<Instant>,
    /// The earliest time for a handover.
    hold_until: Instant,
    /// A loss before this time may have the same cause as the failover that brought the group here.
    correlated_until: Instant,
    /// Set while no other owner is ready.
    lacks_candidate: bool,
    pub(super) is_due: bool,
    /// When time alone may change `is_due`.
    pub(super) wake: Instant,
}

impl CarrierLoss {
    pub(super) const NONE: Self = Self {
        since: None,
        hold_until: Instant::ZERO,
        correlated_until: Instant::ZERO,
        lacks_candidate: false,
        is_due: false,
        wake: Instant::NEVER,
    };

    pub(super) fn won(&mut self, context: &GroupContext<'_>) {
        // A node without a carrier reports only that it is a last resort.
        if !context.facts.last_resort.is_empty() {
            self.correlated_until = context.cluster.now.after(SWITCH_SETTLE);
        }
    }

    pub(super) fn handed_over(&mut self, now: Instant) {
        self.hold_until = now.after(BACKOFF);
        self.is_due = false;
    }

    pub(super) fn observe(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        if context.here.carrier == Carrier::Up {
            // Once every port is up again, the next loss has a cause of its own.
            let is_over = context.facts.last_resort.is_empty();
            *self = Self {
                correlated_until: if is_over {
                    Instant::ZERO
                } else {
                    self.correlated_until
                },
                ..Self::NONE
            };
            return;
        }
        let has_candidate = !context.facts.ready().is_empty();
        let is_switch_going_down = self.since.is_none() && now < self.correlated_until;
        let is_switch_coming_up = self.lacks_candidate && has_candidate;
        if is_switch_going_down || is_switch_coming_up {
            self.hold_until = self.hold_until.max(now.after(SWITCH_SETTLE));
        }
        self.lacks_candidate = !has_candidate;
        let since = *self.since.get_or_insert(now);

        let may_be_early = has_candidate && context.group.services == ServicesKind::None;
        let earliest = self.hold_until.max(context.after_keepalives(since, 2));
        let is_confirmed =
            context.here.carrier == Carrier::Lost || may_be_early && has_fresh_candidate(since, context);
        self.is_due = is_confirmed && now >= earliest;
        self.wake = if now < earliest {
            earliest
        } else if may_be_early && !self.is_due {
            // A heartbeat that changes nothing causes no review.
            context.after_keepalives(now, 1)
        } else {
            Instant::NEVER
        };
    }
}

/// Returns whether a candidate was still ready when it would have noticed a loss of its own. That heartbeat came over another link.
fn has_fresh_candidate(since: Instant, context: &GroupContext<'_>) -> bool {
    let fresh = Some(context.after_keepalives(since, 1));
    let mut candidates = context
        .facts
        .ready()
        .iter()
        .filter_map(|node| context.cluster.peer(node));
    candidates.any(|peer| peer.known.counts_at >= fresh)
}
