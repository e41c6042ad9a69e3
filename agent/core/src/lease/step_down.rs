//! Decides when this node must step down as a group's holder or candidate. The reasons fall into three
//! classes: those that always apply, those that maintenance suspends, and those that are also suspended while
//! only this node has the latest data. Maintenance never suspends the protection against split brain.

use crate::base::{LeaseReason, LocalServicesState};
use crate::votes::Identity;

use super::{GroupContext, Lease, LeasePhase};

impl Lease {
    /// `advised` is the placement's reason, once the services have prepared.
    pub(super) fn step_down_reason(
        &self,
        advised: Option<LeaseReason>,
        context: &GroupContext<'_>,
    ) -> Option<LeaseReason> {
        if let Some(reason) = self.mandatory_reason(context) {
            return Some(reason);
        }
        if context.cluster.in_maintenance() {
            return None;
        }
        if let Some(reason) = self.interrupted_stop_reason(context) {
            return Some(reason);
        }
        if self.has_newest_data(context.cluster.settings.me) {
            return None;
        }
        if self.has_fencing_failed(context) {
            return Some(LeaseReason::FencingFailed);
        }
        advised
    }

    /// Lets the services prepare for a switchover that nothing else prevents. Returns its reason once it is due.
    pub(super) fn prepare_switchover(&mut self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let cluster = context.cluster;
        let may_move = !cluster.in_maintenance() && !self.has_newest_data(cluster.settings.me);
        self.switchover
            .prepare(self.advice.release.filter(|_| may_move), context)
    }

    /// Returns a reason that always applies: this node must not or cannot serve the group.
    fn mandatory_reason(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let local = context.local;
        let cluster = context.cluster;
        let may_hold = context.is_eligible() && cluster.promises.voters.may_participate();
        let reasons = [
            (self.must_yield_to_holder(context), LeaseReason::Preempted),
            (cluster.identity == Identity::Superseded, LeaseReason::Superseded),
            (cluster.lifecycle.is_leaving(), LeaseReason::Leaving),
            (!may_hold, LeaseReason::NotEligible),
            (local.phase.has_failed(), LeaseReason::Failed),
            (self.gate.healthy_until <= cluster.now, LeaseReason::Unhealthy),
        ];
        let (_, reason) = reasons.into_iter().find(|(is_true, _)| *is_true)?;
        Some(reason)
    }

    /// Returns a reason that maintenance suspends: the previous process was stopping the services.
    fn interrupted_stop_reason(&self, context: &GroupContext<'_>) -> Option<LeaseReason> {
        let is_exclusive = context.group.is_exclusive();
        let was_stopping = is_exclusive && context.local.services == LocalServicesState::MightRun;
        let keeps_running = self.exclusive.were_left_running || self.switchover.has_failed();
        (was_stopping && !keeps_running).then_some(LeaseReason::Failed)
    }

    /// Returns whether another node holds the group, and this one must yield.
    fn must_yield_to_holder(&self, context: &GroupContext<'_>) -> bool {
        let epoch = self.candidacy.epoch;
        let must_yield = match context.claims.holder {
            None => false,
            Some(holder) if self.phase == LeasePhase::Holding => holder.epoch > epoch,
            // A candidate without the lease yields to any holder.
            Some(_) => true,
        };
        must_yield || self.is_preempted()
    }
}
