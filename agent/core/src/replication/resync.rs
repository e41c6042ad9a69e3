//! Gets a replica streaming again: chooses between a start, a rewind and a clone, and backs off after
//! failures.
//!
//! ```text
//! start ──▶ start again ──▶ rewind ──▶ rewind again ──▶ clone ──▶ clone again, with a growing backoff
//! ```
//!
//! The escalation ends once the replica streams. If it does not after two fresh clones, it needs an operator.

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use core::time::Duration;

use super::decision::{Action, Decision, Notice, POLL_CHANGING, POLL_STEADY};
use super::desired::DesiredState;
use super::observation::{
    Capabilities, Data, ErrorKind, History, Hold, Observation, Role, Server, Upstream, WriteBlock,
};
use super::overwrite::Overwrite;
use crate::base::Instant;

const BACKOFF: Duration = Duration::from_secs(10);
/// Maximum number of times that the backoff after a failed clone doubles. Each attempt may fill the disk.
const DOUBLINGS_MAX: u32 = 6;
const STARTS_MAX: u32 = 2;
const REWINDS_MAX: u32 = 2;
const CLONES_MAX: u32 = 2;
/// The timeout for a replica that receives nothing from a live primary, for no known reason.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The same after a rewind. Only a clone can help then, which may take hours.
const STARVATION_TIMEOUT_AFTER_REWIND: Duration = Duration::from_secs(30);
/// The same for a replica that has not finished its start.
const STARVATION_TIMEOUT_WHILE_STARTING: Duration = Duration::from_secs(60);
/// Time after which a replica connects to a primary with which it cannot be compared, as it would without xbeat.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// Age from which a wait for the primary's checkpoint is reported.
const REPORT_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Rewind,
    Clone,
}

#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    failed_starts: u32,
    failed_rewinds: u32,
    failed_clones: u32,
    /// Finished clones with which the server has not streamed.
    useless_clones: u32,
    /// Set if the last start has found the data corrupt.
    is_corrupt: bool,
    /// Set from a rewind until the server streams.
    is_rewound: bool,
    next_at: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Resync {
    attempts: Attempts,
    /// The position at which the replica waits for a live primary, and since when.
    starved: Option<(u64, Instant)>,
    /// The state of the upstream, and since when it has been so.
    upstream: (Upstream, Instant),
    /// Set after an orderly demotion. Such a primary most likely has nothing that its successor lacks.
    was_demoted: bool,
}

impl Resync {
    /// Records an observation. A replica whose own disk hangs does not count as starved, since no resync
    /// would help it.
    pub(super) fn observe(&mut self, observation: &Observation, is_disk_hung: bool, now: Instant) {
        if observation.upstream != self.upstream.0 {
            self.upstream = (observation.upstream, now);
        }
        if observation.is_streaming() || observation.primary().is_some() {
            self.attempts.useless_clones = 0;
            self.attempts.is_rewound = false;
            self.was_demoted = false;
        }
        let position = match &observation.server {
            Server::Replica(replica) => {
                (replica.awaits_data && !replica.is_streaming).then_some(replica.replayed)
            }
            Server::Starting { replayed } => *replayed,
            Server::Stopped(_) | Server::Unresponsive | Server::Refusing | Server::Primary(_) => None,
        };
        let position = position.filter(|_| is_ready(observation) && !is_disk_hung);
        let unchanged = self.starved.filter(|(before, _)| Some(*before) == position);
        self.starved = unchanged.or(position.map(|position| (position, now)));
    }

    /// Returns the kind of resync that the data need before the server can stream.
    fn required_method(
        &self,
        observation: &Observation,
        overwrite: Overwrite,
        now: Instant,
    ) -> Option<Method> {
        let is_stopped = matches!(observation.server, Server::Stopped(_));
        let needs_rewind = match (observation.data, observation.history()?) {
            (_, History::Foreign) => return None,
            _ if overwrite == Overwrite::Forbidden => return None,
            _ if overwrite == Overwrite::ByClone => return Some(Method::Clone),
            (Data::Absent, _) | (_, History::Ahead | History::Broken) => return Some(Method::Clone),
            (Data::Damaged, _) => return is_stopped.then_some(Method::Clone),
            _ if is_stopped && self.attempts.is_corrupt => return Some(Method::Clone),
            (Data::Primary, _) if is_stopped && !self.was_demoted => true,
            _ if is_stopped => self.attempts.failed_starts >= STARTS_MAX,
            (_, History::Diverged) => true,
            (_, History::Contained | History::Shared) => self.is_starved(observation, now),
        };
        let may_rewind = self.attempts.failed_rewinds < REWINDS_MAX && !self.attempts.is_rewound;
        needs_rewind.then_some(if may_rewind { Method::Rewind } else { Method::Clone })
    }

    fn is_starved(&self, observation: &Observation, now: Instant) -> bool {
        let timeout = match (observation.replica(), self.attempts.is_rewound) {
            (None, _) => STARVATION_TIMEOUT_WHILE_STARTING,
            (Some(_), true) => STARVATION_TIMEOUT_AFTER_REWIND,
            (Some(_), false) => STARVATION_TIMEOUT,
        };
        self.starved.is_some_and(|(_, since)| now >= since.after(timeout))
    }

    /// Returns the rewind or clone that is due now, or the reason why one that is needed does not begin.
    pub(super) fn plan(
        &self,
        observation: &Observation,
        from: &str,
        overwrite: Overwrite,
        now: Instant,
    ) -> Option<Result<Action, Option<Notice>>> {
        let method = self.required_method(observation, overwrite, now)?;
        let is_exhausted = self.attempts.useless_clones >= CLONES_MAX && observation.data != Data::Absent;
        Some(match method {
            _ if !is_ready(observation) => {
                Err((now >= self.upstream.1.after(REPORT_AFTER))
                    .then(|| Notice::NoCheckpoint(from.to_owned())))
            }
            // An operator who has removed the data wants another clone.
            Method::Clone if is_exhausted => Err(Some(Notice::ClonesExhausted)),
            _ if now < self.attempts.next_at => Err(None),
            Method::Rewind if observation.write_block == Some(WriteBlock::DiskFull) => Err(None),
            Method::Rewind => Ok(Action::Rewind {
                from: from.to_owned(),
            }),
            Method::Clone => Ok(Action::Clone {
                from: from.to_owned(),
            }),
        })
    }

    /// Returns the start of a stopped server as a replica, if that is due and safe.
    pub(super) fn start(
        &self,
        observation: &Observation,
        hold: Hold,
        capabilities: Capabilities,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        let can_start = match observation.data {
            Data::Absent | Data::Damaged => false,
            Data::Primary => capabilities.starts_without_loss,
            Data::Replica => true,
        };
        if !can_start || hold != Hold::None || now < self.attempts.next_at {
            return Decision::wait(if can_start { POLL_CHANGING } else { POLL_STEADY });
        }
        // Connect only after the running server has been compared with the primary, except after a rewind:
        // that start cannot finish without the primary.
        let upstream = desired
            .upstream()
            .filter(|_| self.attempts.is_rewound && observation.history().is_some_and(History::can_continue));
        Decision::new(
            Action::Start {
                role: Role::Replica,
                upstream: upstream.cloned(),
            },
            POLL_CHANGING,
        )
    }

    /// Returns the node from which a running replica may receive. Data of another history could corrupt it.
    pub(super) fn upstream<'a>(
        &self,
        observation: &Observation,
        desired: &'a DesiredState,
        now: Instant,
    ) -> Option<&'a String> {
        if observation.is_streaming() && observation.history().is_none_or(History::can_continue) {
            return desired.expected_upstream();
        }
        // Only a server that answers can be compared, but some never will.
        let is_compared = match observation.server {
            Server::Starting { replayed: None } | Server::Unresponsive => self.attempts.is_rewound,
            Server::Starting { replayed: Some(_) }
            | Server::Refusing
            | Server::Stopped(_)
            | Server::Primary(_)
            | Server::Replica(_) => true,
        };
        let may_connect = match observation.upstream {
            Upstream::Unknown => false,
            Upstream::Refusing => now >= self.upstream.1.after(COMPARE_TIMEOUT),
            Upstream::Primary { history, .. } => history.can_continue() && is_compared,
        };
        desired.upstream().filter(|_| may_connect)
    }

    /// Returns whether a replica that does not stream may connect at any moment.
    pub(super) fn is_connecting(&self, now: Instant) -> bool {
        self.starved
            .is_none_or(|(_, since)| now < since.after(STARVATION_TIMEOUT))
    }

    /// Returns whether the replica has waited for half of the time after which it is rewound.
    pub(super) fn is_starving(&self, now: Instant) -> bool {
        self.starved
            .is_some_and(|(_, since)| now >= since.after(STARVATION_TIMEOUT / 2))
    }

    pub(super) const fn mark_demoted(&mut self) {
        self.was_demoted = true;
    }

    pub(super) const fn start_ended(&mut self, error: Option<ErrorKind>, now: Instant) {
        let attempts = &mut self.attempts;
        self.was_demoted = false;
        attempts.is_corrupt = matches!(error, Some(ErrorKind::Corrupt));
        match error {
            None => attempts.failed_starts = 0,
            // The data are not at fault.
            Some(ErrorKind::NeedsOperator) => {}
            Some(ErrorKind::Unreachable | ErrorKind::Refused | ErrorKind::Corrupt | ErrorKind::Other) => {
                attempts.failed_starts += 1
            }
        }
        if error.is_some() {
            attempts.next_at = now.after(BACKOFF);
        }
    }

    pub(super) const fn rewind_ended(&mut self, error: Option<ErrorKind>, now: Instant) {
        let attempts = &mut self.attempts;
        let has_failed = error.is_some();
        self.starved = None;
        self.was_demoted = false;
        attempts.is_rewound = !has_failed;
        if !has_failed {
            attempts.failed_rewinds = 0;
            attempts.failed_starts = 0;
            return;
        }
        let is_permanent = matches!(error, Some(ErrorKind::Corrupt));
        attempts.failed_rewinds += if is_permanent { REWINDS_MAX } else { 1 };
        if attempts.failed_rewinds < REWINDS_MAX {
            attempts.next_at = now.after(BACKOFF);
        }
    }

    /// Returns `time`, doubled for each failed clone.
    pub(super) fn doubled(&self, time: Duration) -> Duration {
        time.saturating_mul(1 << self.attempts.failed_clones.min(DOUBLINGS_MAX))
    }

    pub(super) fn clone_failed(&mut self, error: ErrorKind, now: Instant) {
        self.attempts.next_at = now.after(self.doubled(BACKOFF));
        let attempts = &mut self.attempts;
        // Such a clone was refused before it began, and should follow soon after the fix.
        attempts.failed_clones += u32::from(error != ErrorKind::NeedsOperator);
        // An operator may meanwhile have fixed the cause of the failed rewind.
        attempts.failed_rewinds = 0;
    }

    pub(super) fn clone_installed(&mut self) {
        let attempts = Attempts {
            useless_clones: self.attempts.useless_clones + 1,
            ..Attempts::default()
        };
        *self = Self {
            attempts,
            ..Self::default()
        };
    }
}

/// Returns whether the upstream can be the source of a rewind or a clone.
const fn is_ready(observation: &Observation) -> bool {
    matches!(
        observation.upstream,
        Upstream::Primary {
            is_checkpointed: true,
            ..
        }
    )
}
