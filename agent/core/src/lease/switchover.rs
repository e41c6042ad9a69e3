//! Carries out a switchover, a planned transition of a group. `placement` decides when there is one.
//!
//! *Switchover*: the new holder requests the group in its claim. The old holder's services prepare while they
//! still serve. Then it closes the gate and releases the group, and the new holder campaigns for it. If the
//! services do not stop, the old holder has not released the group yet: it keeps them running, and reopens
//! the gate.

use core::time::Duration;

use crate::base::{HandoverGroup, Instant, LeaseReason, LocalStatus};
use crate::claims::GroupContext;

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
    state: SwitchoverState,
    /// The time since which the services have been preparing for a switchover.
    preparing_since: Option<Instant>,
}

impl Switchover {
    pub(super) fn new(handover: Option<&HandoverGroup>) -> Self {
        let has_failed = handover.is_some_and(|handover| handover.switchover_failed);
        Self {
            state: if has_failed {
                SwitchoverState::Failed
            } else {
                SwitchoverState::None
            },
            preparing_since: None,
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

    /// Lets the services prepare for a release that is `advised`. Returns its reason once it is due.
    pub(super) fn prepare(
        &mut self,
        advised: Option<LeaseReason>,
        context: &GroupContext<'_>,
    ) -> Option<LeaseReason> {
        let now = context.cluster.now;
        let reason = advised.filter(|reason| !reason.plan().is_optional || self.may_stop(context));
        let waits = context.local.must_prepare && reason.is_some_and(|reason| reason.plan().prepares);
        self.preparing_since = waits.then(|| self.preparing_since.unwrap_or(now));
        reason.filter(|_| !waits || now >= self.prepare_deadline())
    }

    /// Returns whether the services can probably be stopped, which needs a responsive executor.
    fn may_stop(&self, context: &GroupContext<'_>) -> bool {
        let cannot_stop = context.group.awaits_stop() && context.local.is_stuck;
        !self.has_failed() && !cannot_stop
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
    pub(super) fn begin(&mut self, reason: LeaseReason, local: LocalStatus) {
        self.preparing_since = None;
        self.state = if reason.plan().is_optional && local.can_serve() {
            SwitchoverState::InProgress
        } else {
            SwitchoverState::None
        };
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
}
