//! Detects a database server whose commits do not complete. Only finished work counts as progress, so a slow
//! server is reported, but not replaced.

use core::time::Duration;

use super::decision::Stall;
use super::observation::{Connection, Lock, Observation, PrimaryState, Probes, Server, Wait};
use crate::base::Instant;

/// Age from which a stall is reported. With the polling interval and the heartbeats, all nodes know it within 5 s.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// Age from which a pending disk probe explains why replicas receive nothing.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// Grace period before a failover for a known cause, such as a full disk. Unlike a stall, it cannot be the
/// effect of a VM snapshot.
const BLOCKED_GRACE: Duration = Duration::from_secs(5);
/// Time without a commit after which writers that wait for a lock are reported. Schema changes block them briefly.
const LOCKED_REPORT_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Health {
    probes: Probes,
    /// The last value of [`Observation::durable`], and when it changed.
    durable: (u64, Instant),
    /// The same for [`Observation::commits`].
    commits: (u64, Instant),
    /// The last value of `PrimaryState::awaited_lock`, and when it changed.
    locked: Option<(Lock, Instant)>,
    /// The time since which an answer is expected. `None` while the server is stopped, starting or stopping.
    up_since: Option<Instant>,
    /// The start of the oldest observation that is still unanswered.
    pending_since: Option<Instant>,
    /// The last value of `PrimaryState::waiting`, and when it changed.
    waiting: Option<((Wait, u64), Instant)>,
    /// The position of the slowest standby that lags, and when it changed.
    confirmed: (u64, Instant),
    blocked_since: Option<Instant>,
}

impl Health {
    pub(super) const fn set_probes(&mut self, probes: Probes) {
        self.probes = probes;
    }

    pub(super) fn observation_began(&mut self, now: Instant) {
        self.pending_since.get_or_insert(now);
    }

    /// Records an observation. `is_starting` is set while xbeat starts the server, which has its own timeout.
    pub(super) fn observed(&mut self, observation: &Observation, is_starting: bool, now: Instant) {
        self.blocked_since = observation.write_block.map(|_| self.blocked_since.unwrap_or(now));
        match &observation.server {
            Server::Stopped(_) | Server::Starting { .. } => self.forget_server(),
            Server::Unresponsive if is_starting => self.forget_server(),
            Server::Unresponsive => {
                self.up_since.get_or_insert(now);
                self.pending_since.get_or_insert(now);
            }
            Server::Refusing | Server::Primary(_) | Server::Replica(_) => self.answered(observation, now),
        }
    }

    fn answered(&mut self, observation: &Observation, now: Instant) {
        self.up_since.get_or_insert(now);
        self.pending_since = None;
        if observation.durable != self.durable.0 {
            self.durable = (observation.durable, now);
        }
        let primary = observation.primary();
        if primary.is_some() && observation.commits != self.commits.0 {
            self.commits = (observation.commits, now);
        }
        let lock = primary.and_then(|primary| primary.awaited_lock);
        let unchanged = self.locked.filter(|(before, _)| Some(*before) == lock);
        self.locked = unchanged.or(lock.map(|lock| (lock, now)));
        let confirmed = observation.primary().and_then(lagging_standby);
        if let Some(position) = confirmed.filter(|position| *position != self.confirmed.0) {
            self.confirmed = (position, now);
        }
        let waiting = observation.primary().and_then(|primary| primary.waiting);
        let unchanged = self.waiting.filter(|(before, _)| Some(*before) == waiting);
        self.waiting = unchanged.or(waiting.map(|waiting| (waiting, now)));
    }

    /// Stops expecting answers. The disk is still watched.
    pub(super) const fn forget_server(&mut self) {
        self.up_since = None;
        self.pending_since = None;
        self.waiting = None;
        self.locked = None;
    }

    /// Returns each suspected stall with its beginning, the most fundamental one first.
    fn suspicions(&self) -> impl Iterator<Item = (Stall, Instant)> {
        let disk = self
            .probes
            .disk_since
            .map(|since| (Stall::Disk, since.max(self.durable.1)));
        let unanswered = self
            .pending_since
            .zip(self.up_since)
            .map(|(since, _)| (Stall::Unresponsive, since));
        let login = self
            .failing_login()
            .filter(|_| !self.probes.is_refused)
            .map(|since| (Stall::Login, since));
        let commits = self.waiting.map(|((wait, _), since)| match wait {
            Wait::Disk => (Stall::Log, since),
            Wait::Standby => (Stall::Standby, since),
        });
        [disk, unanswered, login, commits].into_iter().flatten()
    }

    fn failing_login(&self) -> Option<Instant> {
        Some(self.probes.login_since?.max(self.up_since?))
    }

    pub(super) fn stall(&self, now: Instant) -> Option<Stall> {
        self.suspicions()
            .find(|(_, since)| now >= since.after(REPORT_AFTER))
            .map(|(stall, _)| stall)
    }

    pub(super) fn is_disk_hung(&self, now: Instant) -> bool {
        self.stall(now) == Some(Stall::Disk)
    }

    /// Returns whether some stall has lasted for `timeout` without progress.
    pub(super) fn has_stalled_for(&self, timeout: Duration, now: Instant) -> bool {
        self.suspicions().any(|(stall, since)| {
            let progress_at = match stall {
                // A server that completes a login is slow, not hung.
                Stall::Unresponsive => since.max(self.probes.logged_in_at),
                // So is a link on which a large transaction is still under way.
                Stall::Standby => since.max(self.confirmed.1),
                // A failover would end the sessions that still commit.
                Stall::Login => since.max(self.commits.1),
                Stall::Disk | Stall::Log => since,
            };
            now >= progress_at.after(timeout.max(REPORT_AFTER))
        })
    }

    /// Returns whether a stall is to be reported soon, unless it ends.
    pub(super) fn is_suspect(&self, now: Instant) -> bool {
        self.stall(now).is_none() && self.suspicions().any(|(_, since)| now >= since.after(SLOW_AFTER))
    }

    /// Returns whether the primary itself may be the reason why a replica makes no progress.
    pub(super) fn is_disk_slow(&self, now: Instant) -> bool {
        let waits_for_log = matches!(self.waiting, Some(((Wait::Disk, _), since)) if since < now);
        waits_for_log
            || self
                .probes
                .disk_since
                .is_some_and(|since| now >= since.after(SLOW_AFTER))
    }

    pub(super) fn is_login_refused(&self, now: Instant) -> bool {
        self.probes.is_refused
            && self
                .failing_login()
                .is_some_and(|since| now >= since.after(REPORT_AFTER))
    }

    /// Returns the lock for which writers wait while none commits. Another node would be locked in the same way.
    pub(super) fn blocking_lock(&self, now: Instant) -> Option<Lock> {
        let (lock, since) = self.locked?;
        (now >= since.max(self.commits.1).after(LOCKED_REPORT_AFTER)).then_some(lock)
    }

    pub(super) fn is_blocked(&self, now: Instant) -> bool {
        self.blocked_since
            .is_some_and(|since| now >= since.after(BLOCKED_GRACE))
    }
}

/// Returns the position of the slowest synchronous standby, unless all have the whole log.
fn lagging_standby(primary: &PrimaryState) -> Option<u64> {
    let standbys = primary
        .connections
        .iter()
        .filter(|connection| primary.standbys.iter().any(|node| connection.is_named(node)));
    standbys
        .filter_map(Connection::position)
        .min()
        .filter(|position| *position < primary.position)
}
