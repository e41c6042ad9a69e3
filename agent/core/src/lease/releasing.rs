//! Implements the Releasing phase: this node closes the gate, then stops the services, and finally withdraws
//! its vote.

use crate::base::{ActionQueue, Change, GateActor, GateKind, Group, LeaseReason};
use crate::votes::Cluster;

use super::{GroupContext, Lease, LeaseEvent, LeasePhase};

impl Lease {
    /// Stops holding or campaigning for the group. *Switchover*: the gate is always closed first, so the next
    /// holder need not wait for a deadtime.
    pub(super) fn step_down(
        &mut self,
        reason: LeaseReason,
        group: &Group,
        cluster: &Cluster,
        out: &mut ActionQueue,
    ) {
        let now = cluster.now;
        if reason == LeaseReason::FencingFailed {
            // Let another eligible node campaign first, since it may be able to reach the fence device.
            let stop_timeout = cluster.settings.fencing.stop_timeout;
            self.campaign_timer.yield_until(now.after(stop_timeout));
        }
        let was_held = self.phase == LeasePhase::Holding;
        // While this node keeps its vote, the services cannot start elsewhere, so it keeps the vote until
        // they have stopped. That is pointless if another node already holds the group.
        self.exclusive.awaits_stop = was_held && group.awaits_stop() && reason != LeaseReason::Preempted;
        self.enter(LeaseEvent::StepDown, now);
        self.reason = Some(reason.into());
        self.stepped_down_for = Some(reason);
        // The kernel closes the gate itself when it sees a holder with a higher epoch.
        let by = if self.is_preempted() {
            GateActor::Kernel
        } else {
            GateActor::Agent
        };
        self.write_gate(by, group.id, now, out);
        if was_held {
            let change = Change::Lease {
                group: group.id,
                held: false,
                reason,
            };
            out.report(now, change);
        }
    }

    /// Aborts a switchover and resumes the lease if the services do not stop, or if the other nodes turn out
    /// to lack data.
    pub(super) fn abort_switchover_if_needed(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        if self.switchover.is_in_progress() && self.has_newest_data(context.cluster.settings.me) {
            self.switchover.reset();
            self.candidacy.forget_grant();
            return self.enter(LeaseEvent::Resume, now);
        }
        if now < self.switchover.abort_at(self.since, context.local) {
            return;
        }
        self.switchover.abort();
        self.candidacy.forget_grant();
        self.enter(LeaseEvent::Resume, now);
    }

    /// Returns whether this node may withdraw its vote.
    pub(super) fn may_release(&self, context: &GroupContext<'_>) -> bool {
        let local = context.local;
        if local.phase.is_inactive() {
            return true;
        }
        if context.cluster.settings.gate != GateKind::Kernel {
            // VIPs are still configured, and no kernel gate blocks them.
            return false;
        }
        if !self.exclusive.awaits_stop {
            // The kernel gate blocks the remaining VIPs.
            return true;
        }
        // Do not wait for services that cannot be stopped, except in a switchover, which is then aborted and
        // needs the vote.
        local.is_stuck && !self.switchover.is_in_progress()
    }
}
