//! Derives the replication controller's report for the agent: service state, sync set and health.

use core::time::Duration;

use super::{Controller, Phase};
use crate::base::Instant;
use crate::replication::decision::{Failure, Notice, Report, Service, Stall};
use crate::replication::desired::{DesiredState, Goal};
use crate::replication::observation::{Data, Lock, Observation, Server};
use crate::replication::state::SyncSet;

/// Time that other nodes get to replace a hung primary, before it is restarted in place.
const FAILOVER_GRACE: Duration = Duration::from_secs(5);

impl Controller {
    pub(super) fn fail(&mut self, attempt: Option<u64>, failure: Failure) {
        let Some(attempt) = attempt else { return };
        self.lacked_data = failure.is_permanent();
        self.report.failure = Some((attempt, failure));
    }

    /// Clears what was reported about a running server.
    pub(super) fn reset_report(&mut self, service: Service) {
        let Report {
            sync_set,
            failure,
            is_outdated,
            ..
        } = core::mem::take(&mut self.report);
        self.report = Report {
            service,
            sync_set,
            failure,
            is_outdated,
            is_last_resort: self.was_stalled,
            watermark: self.publisher.proposal().cloned(),
            ..Report::default()
        };
    }

    fn service(&self, observation: &Observation) -> Service {
        match (self.phase, &observation.server, &self.leader) {
            (Phase::Stopped | Phase::Resyncing, ..) => Service::Stopped,
            (Phase::Replica, ..) => Service::Standby,
            (Phase::Promoting, ..) | (_, Server::Starting { .. }, _) => Service::Starting,
            (Phase::Demoting, ..) | (Phase::Primary, Server::Refusing, _) => Service::Primary,
            (Phase::Primary, _, Some(leader)) if leader.admits_clients() => Service::Primary,
            (Phase::Primary, Server::Primary(_), None) => Service::Primary,
            (Phase::Primary, ..) => Service::Starting,
        }
    }

    pub(super) fn update_report(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) {
        let notice = self.report.notice.take();
        self.reset_report(self.service(observation));
        self.report.notice = self.reverted_notice(desired).or(notice);
        self.update_sync_set(observation, desired);
        if self.phase == Phase::Primary && self.report.service == Service::Primary {
            self.lacked_data = false;
            if let Goal::Primary { attempt } = desired.goal {
                self.served = Some(attempt);
            }
        }
        if let Some(leader) = &self.leader {
            self.report.must_prepare = observation
                .primary()
                .is_some_and(|primary| leader.must_prepare(primary, now));
            // A primary that cannot be queried is assumed to still have its replicas.
            let assumed = desired
                .peers
                .iter()
                .filter(|node| self.state.sync_set.includes(node) && !desired.is_dead(node));
            self.report.replicas = match observation.primary() {
                Some(_) => leader.replicas.positions().into_keys().cloned().collect(),
                None => assumed.cloned().collect(),
            };
        }
        let lacks_data =
            matches!(observation.data, Data::Absent | Data::Damaged) && desired.holder().is_none();
        self.report_health(desired, now);
        self.report.is_last_resort |= lacks_data;
        self.report.has_caught_up =
            self.lacked_data && (observation.is_streaming() || self.is_refusal_lifted(desired));
        // Such a server was in sync until its primary stopped.
        let has_outlived_primary = observation
            .replica()
            .is_some_and(|replica| !replica.is_streaming && replica.run == self.state.run);
        self.report.ignores_failures =
            self.capabilities.is_volatile && desired.goal == Goal::Replica && has_outlived_primary;
    }

    /// Returns the notice about reverted data, unless a primary is about to update them.
    fn reverted_notice(&self, desired: &DesiredState) -> Option<Notice> {
        let is_blocked = self.revert.is_still_behind(desired) && desired.upstream().is_none();
        self.revert
            .refused()
            .filter(|_| is_blocked)
            .cloned()
            .map(Notice::Reverted)
    }

    /// Chooses the sync set to report. A stopped primary keeps reporting its set until another node holds the
    /// group, since the agent would read the default as "all peers".
    fn update_sync_set(&mut self, observation: &Observation, desired: &DesiredState) {
        let has_emptied_sync_set = self
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.has_emptied_sync_set() && !promotion.is_yielding());
        if matches!(self.phase, Phase::Primary | Phase::Demoting) || has_emptied_sync_set {
            self.report.sync_set = self.state.sync_set.clone();
            self.report.is_outdated = false;
        } else if desired.is_taken() || observation.is_streaming() {
            self.report.sync_set = SyncSet::default();
            self.report.is_outdated = false;
        }
    }

    pub(super) fn report_health(&mut self, desired: &DesiredState, now: Instant) {
        let stall = self.health.stall(now);
        let is_primary = matches!(self.phase, Phase::Primary | Phase::Demoting);
        let is_unhealthy = if is_primary {
            self.health.has_stalled_for(desired.stall_timeout, now)
        } else {
            stall.is_some()
        };
        self.report.stall = stall;
        let is_slow = self.recovery.is_overdue(desired, &self.state, now) || self.is_slow_successor;
        self.report.is_last_resort =
            is_unhealthy || is_slow || self.was_stalled || self.health.is_blocked(now);
        let is_slow_promotion = self
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.is_slow(now));
        let may_be_stopped = is_slow_promotion
            || self.resync.is_starving(now)
            || stall.is_some_and(|stall| stall != Stall::Disk);
        self.report.needs_sigcont = may_be_stopped && !desired.in_maintenance;
        if self.phase != Phase::Primary {
            return;
        }
        let lock = self.health.blocking_lock(now);
        let notices = [
            lock.filter(|lock| *lock == Lock::Table)
                .map(Notice::WritersLocked),
            self.report.notice.take(),
            self.health.is_login_refused(now).then_some(Notice::LoginRefused),
            lock.map(Notice::WritersLocked),
        ];
        self.report.notice = notices.into_iter().flatten().next();
        // A restart helps neither a disk nor a standby.
        let needs_restart = matches!(stall, Some(Stall::Unresponsive | Stall::Login | Stall::Log));
        if needs_restart
            && self
                .health
                .has_stalled_for(desired.stall_timeout + FAILOVER_GRACE, now)
        {
            self.report.service = Service::Hung;
        }
    }
}
