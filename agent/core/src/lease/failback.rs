//! Delays failback (`auto_failback`): on the node that returns by `failback_delay`, and on the holder with an
//! exponential backoff.
//!
//! While their configurations differ, nodes may disagree about which one is preferred, and each requests the
//! group back as soon as the other has it. So a group stays for `reachtime` at first, and twice as long each
//! time that it is requested back immediately.

use core::time::Duration;

use crate::base::{HandoverGroup, Instant};

use super::GroupContext;
use super::context::Holder;

/// The maximum number of times that the delay doubles.
const DOUBLINGS_MAX: u32 = 4;

/// The timer of `failback_delay`. Like keepalived's `preempt_delay`, it runs on the node that returns, and
/// starts again after each fault. It delays only that node's request, never an election.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReturnTimer {
    /// The time since which this node has seen a holder, and could serve at least as well.
    pub(super) ready_since: Option<Instant>,
}

impl ReturnTimer {
    pub(super) fn new(handover: Option<&HandoverGroup>) -> Self {
        Self {
            ready_since: handover.and_then(|handover| handover.ready_since),
        }
    }

    pub(super) fn observe(&mut self, can_take: bool, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        let settings = &context.cluster.settings;
        let is_ready = match context.claims.holder {
            _ if context.group.failback_delay.is_zero() || !can_take => false,
            // A probation does not count, so that it runs concurrently.
            Some(holder) => context.local.health().fault_beyond(holder.health).is_none(),
            // After a restart, the holder's claim has yet to arrive.
            None if now < settings.started_at.after(settings.timing.deadtime) => return,
            None => false,
        };
        self.ready_since = is_ready.then(|| self.ready_since.unwrap_or(now));
    }

    /// Returns the end of the delay. There is none if the holder serves only as a last resort.
    pub(super) fn ends_at(self, holder: Holder, context: &GroupContext<'_>) -> Instant {
        let delay = context.group.failback_delay;
        if delay.is_zero() || context.claims.last_resort.contains(holder.node) {
            return Instant::ZERO;
        }
        self.ready_since
            .map_or(Instant::NEVER, |since| since.after(delay))
    }
}

/// The minimum time for which a group stays on this node before a failback.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailbackDelay {
    /// The group does not fail back before this time.
    pub(super) until: Instant,
    doublings: u32,
    /// True from the acquisition of the group until this node first serves it.
    awaits_service: bool,
}

impl FailbackDelay {
    /// Starts the delay, after this node has acquired the group.
    pub(crate) fn begin(&mut self, reachtime: Duration, now: Instant) {
        self.until = now.after(reachtime.saturating_mul(1 << self.doublings));
        self.awaits_service = true;
    }

    /// Restarts the delay when this node first serves the group. Otherwise services that take longer than the
    /// delay to start would be stopped before they had answered any client.
    pub(super) fn serving(&mut self, reachtime: Duration, now: Instant) {
        if self.awaits_service {
            self.begin(reachtime, now);
            self.awaits_service = false;
        }
    }

    /// Records a failback. The next delay doubles if this one was followed by a request within `reachtime`.
    pub(crate) fn end(&mut self, reachtime: Duration, now: Instant) {
        let was_short = now < self.until.after(reachtime);
        self.doublings = if was_short {
            (self.doublings + 1).min(DOUBLINGS_MAX)
        } else {
            0
        };
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::{DOUBLINGS_MAX, FailbackDelay};
    use crate::base::Instant;

    #[test]
    fn delay_doubles_with_each_immediate_failback() {
        let reachtime = Duration::from_secs(5);
        let mut delay = FailbackDelay::default();
        let mut now = Instant(1);
        for round in 0..8 {
            delay.begin(reachtime, now);
            assert_eq!(
                delay.until.since(now),
                reachtime * (1 << DOUBLINGS_MAX.min(round)),
                "round {round}"
            );
            now = delay.until;
            delay.end(reachtime, now);
        }
        delay.begin(reachtime, now);
        now = delay.until.after(reachtime);
        delay.end(reachtime, now);
        delay.begin(reachtime, now);
        assert_eq!(
            delay.until.since(now),
            reachtime,
            "the backoff resets after a quiet period"
        );
    }
}
