//! Derives the time of a lease's next evaluation from its state. No rule registers a timer: one that depends on
//! time is listed here.
//!
//! A renewal moves only the expiry, so it cannot lose a timer. The simulator checks that a full evaluation between
//! two wakeups changes nothing.

use crate::base::Instant;

use super::ballot::Binding;
use super::{GroupContext, Lease, LeasePhase};

impl Lease {
    /// Returns the time at which the lease must be evaluated, unless an event comes first.
    #[inline]
    pub(crate) fn next_wakeup(&self) -> Instant {
        self.timer_at.min(self.held_until().unwrap_or(Instant::NEVER))
    }

    /// Returns the earliest of the timers that no renewal moves, after an evaluation.
    pub(super) fn next_timer(&self, context: &GroupContext<'_>) -> Instant {
        let cluster = context.cluster;
        let now = cluster.now;
        let switchover = &self.switchover;
        let in_phase = match self.phase {
            LeasePhase::Idle => now.earliest_later([
                self.campaign_blocked_until,
                self.campaign_timer.backoff_until(),
                self.binding_ends_at(context),
            ]),
            LeasePhase::Campaigning | LeasePhase::Lost => self
                .gives_up_at(context)
                .min(now.earliest_later([switchover.prepare_deadline()])),
            LeasePhase::Holding => now.earliest_later([
                switchover.prepare_deadline(),
                self.candidacy.raises_epoch_at(self.highest_epoch, cluster),
                self.watchdog_reset_at(self.exclusive.might_run, context.group, cluster),
                self.split_brain.offline_until,
            ]),
            LeasePhase::Releasing => switchover.abort_at(self.since, context.local),
        };
        let in_any_phase = now.earliest_later([
            self.kills_at(context),
            self.drain.deadline(),
            context.local.healthy_until,
            // The hold-off ends, and a missing watchdog begins to count.
            cluster.promises.hold_off.until,
            cluster
                .settings
                .started_at
                .after(cluster.settings.timing.initdead),
            self.split_brain.advertise_until,
        ]);
        in_phase.min(in_any_phase)
    }

    fn binding_ends_at(&self, context: &GroupContext<'_>) -> Instant {
        match self.ballot.binding(context.group, context.cluster) {
            Binding::InGrace { until } | Binding::ToPredecessor { until } => until,
            Binding::Free | Binding::Bound => Instant::NEVER,
        }
    }
}
