//! Decides when a holder that has lost its carrier starts a switchover.
//!
//! A pulled cable should cause little downtime, and a restarting switch at most one switchover. The other
//! eligible nodes' reports distinguish the two: behind one switch, all lose and regain their carriers within
//! seconds of each other.

use core::time::Duration;

use crate::base::{Carrier, Instant, SWITCH_SETTLE, ServicesKind};

use super::GroupContext;

/// The time for which a group stays after it came back because no other node took it.
const BACKOFF: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct CarrierLoss {
    /// The time of the carrier loss. `None` while there is a carrier.
    since: Option<Instant>,
    /// The earliest time for a switchover.
    hold_until: Instant,
    /// A loss before this time may have the same cause as the failover that brought the group here.
    correlated_until: Instant,
    /// Set while no other eligible node can serve.
    lacks_candidate: bool,
    pub(super) is_due: bool,
    /// The time at which `is_due` may change without further events.
    pub(super) next_wakeup: Instant,
}

impl CarrierLoss {
    pub(super) const NONE: Self = Self {
        since: None,
        hold_until: Instant::ZERO,
        correlated_until: Instant::ZERO,
        lacks_candidate: false,
        is_due: false,
        next_wakeup: Instant::NEVER,
    };

    pub(super) fn won(&mut self, context: &GroupContext<'_>) {
        // A node without a carrier reports only that it is a last resort.
        if !context.claims.last_resort.is_empty() {
            self.correlated_until = context.cluster.now.after(SWITCH_SETTLE);
        }
    }

    pub(super) fn switchover_started(&mut self, now: Instant) {
        self.hold_until = now.after(BACKOFF);
        self.is_due = false;
    }

    pub(super) fn observe(&mut self, context: &GroupContext<'_>) {
        if context.local.carrier == Carrier::Up {
            self.reset(context);
            return;
        }
        let now = context.cluster.now;
        let has_candidate = context.successors().next().is_some();
        self.wait_for_switch(has_candidate, now);
        let since = *self.since.get_or_insert(now);

        let may_be_early = has_candidate && context.group.services == ServicesKind::None;
        let earliest = self.hold_until.max(context.after_keepalives(since, 2));
        let is_confirmed =
            context.local.carrier == Carrier::Lost || may_be_early && has_fresh_candidate(since, context);
        self.is_due = has_candidate && is_confirmed && now >= earliest;
        self.next_wakeup = if now < earliest {
            earliest
        } else if may_be_early && !self.is_due {
            // Poll, because an unchanged heartbeat triggers no evaluation.
            context.after_keepalives(now, 1)
        } else {
            Instant::NEVER
        };
    }

    fn reset(&mut self, context: &GroupContext<'_>) {
        let correlated_until = self.correlated_until;
        *self = Self::NONE;
        // Once every port is up again, the next loss has a cause of its own.
        if !context.claims.last_resort.is_empty() {
            self.correlated_until = correlated_until;
        }
    }

    /// Delays the switchover while the ports of a switch may be going down or coming up.
    fn wait_for_switch(&mut self, has_candidate: bool, now: Instant) {
        let is_going_down = self.since.is_none() && now < self.correlated_until;
        let is_coming_up = self.lacks_candidate && has_candidate;
        if is_going_down || is_coming_up {
            self.hold_until = self.hold_until.max(now.after(SWITCH_SETTLE));
        }
        self.lacks_candidate = !has_candidate;
    }
}

/// Returns whether a candidate still reported itself ready after it would have noticed a carrier loss of its
/// own. That heartbeat arrived over another link.
fn has_fresh_candidate(since: Instant, context: &GroupContext<'_>) -> bool {
    let fresh = Some(context.after_keepalives(since, 1));
    let mut candidates = context
        .successors()
        .filter_map(|(node, _)| context.cluster.peer(node));
    candidates.any(|peer| peer.known.valid_at >= fresh)
}
