//! Gets a replica streaming again: chooses between a start, a rewind and a clone, and backs off after
//! failures. A rewind or a clone needs evidence. A timeout or an unexplained failure only repeats the start.
//!
//! | evidence | action |
//! |---|---|
//! | a primary was replaced without a switchover | rewind |
//! | the data have diverged from the primary's | rewind; after one, clone |
//! | the rewind has found itself impossible, or was interrupted | clone |
//! | the server has found its data corrupt | clone |
//! | the log that continues the data is gone, or cannot be applied | clone |
//! | there are no data, or the operator has given them up | clone |
//!
//! A replica that does not stream after two fresh clones needs an operator.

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
/// Maximum number of times that a backoff doubles. A clone may fill the disk, and a restart ends the readers.
const DOUBLINGS_MAX: u32 = 6;
const CLONES_MAX: u32 = 2;
/// Time after which a replica that receives nothing from a live primary, for no known reason, is first restarted.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a replica connects to a primary with which it cannot be compared, as it would without xbeat.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// Age from which a wait for the primary's checkpoint is reported.
const REPORT_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Restart,
    Rewind,
    Clone,
}

#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    /// Restarts since the server last streamed.
    restarts: u32,
    failed_clones: u32,
    /// Finished clones with which the server has not streamed.
    useless_clones: u32,
    has_failed_to_start: bool,
    /// Set if the last start has found the data corrupt.
    is_corrupt: bool,
    /// Set if the last rewind has found itself impossible.
    cannot_rewind: bool,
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
    /// Records an observation. A replica whose own disk hangs does not count as starved, since no restart
    /// would help it.
    pub(super) fn observe(&mut self, observation: &Observation, is_disk_hung: bool, now: Instant) {
        if observation.upstream != self.upstream.0 {
            self.upstream = (observation.upstream, now);
        }
        if observation.is_streaming() || observation.primary().is_some() {
            self.attempts.useless_clones = 0;
            self.attempts.restarts = 0;
            self.attempts.is_rewound = false;
            self.attempts.cannot_rewind = false;
            self.was_demoted = false;
        }
        let replica = observation
            .replica()
            .filter(|replica| replica.awaits_data && !replica.is_streaming);
        let position = replica.map(|replica| replica.replayed);
        let position = position.filter(|_| is_ready(observation) && !is_disk_hung);
        let unchanged = self.starved.filter(|(before, _)| Some(*before) == position);
        self.starved = unchanged.or(position.map(|position| (position, now)));
    }

    /// Returns what the server needs before it can stream.
    fn required_method(
        &self,
        observation: &Observation,
        overwrite: Overwrite,
        now: Instant,
    ) -> Option<Method> {
        let is_stopped = matches!(observation.server, Server::Stopped(_));
        let Attempts {
            has_failed_to_start,
            is_corrupt,
            cannot_rewind,
            is_rewound,
            restarts,
            ..
        } = self.attempts;
        let rewind = if cannot_rewind || is_rewound {
            Method::Clone
        } else {
            Method::Rewind
        };
        match (observation.data, observation.history()?) {
            (_, History::Foreign) => None,
            _ if overwrite == Overwrite::Forbidden => None,
            _ if overwrite == Overwrite::ByClone => Some(Method::Clone),
            (Data::Absent, _) | (_, History::Ahead | History::Broken) => Some(Method::Clone),
            (Data::Damaged, _) => is_stopped.then_some(Method::Clone),
            (Data::Primary, _) if is_stopped && !self.was_demoted && !is_corrupt => Some(rewind),
            // Only a running server knows where its data end, so a stopped one is started if it can be.
            (_, History::Diverged | History::Forked) if !is_stopped || has_failed_to_start => Some(rewind),
            _ if is_stopped => (is_corrupt || cannot_rewind).then_some(Method::Clone),
            _ => self
                .has_starved_for(doubled(STARVATION_TIMEOUT, restarts), now)
                .then_some(Method::Restart),
        }
    }

    fn has_starved_for(&self, time: Duration, now: Instant) -> bool {
        self.starved.is_some_and(|(_, since)| now >= since.after(time))
    }

    pub(super) fn notice(&self, now: Instant) -> Option<Notice> {
        let has_starved_again = self.attempts.restarts > 0 && self.is_starving(now);
        (has_starved_again || self.has_starved_for(STARVATION_TIMEOUT, now)).then_some(Notice::Starved)
    }

    /// Returns the restart, rewind or clone that is due now, or the reason why one that is needed does not begin.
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
            Method::Restart | Method::Rewind if observation.write_block == Some(WriteBlock::DiskFull) => {
                Err(None)
            }
            Method::Restart => Ok(Action::Restart),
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
            Server::Starting { is_replaying: false } | Server::Unresponsive => self.attempts.is_rewound,
            Server::Starting { is_replaying: true }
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
        !self.has_starved_for(STARVATION_TIMEOUT, now)
    }

    /// Returns whether the replica has waited for half of the time after which it is first restarted.
    pub(super) fn is_starving(&self, now: Instant) -> bool {
        self.has_starved_for(STARVATION_TIMEOUT / 2, now)
    }

    pub(super) const fn restarted(&mut self) {
        self.starved = None;
        self.attempts.restarts = self.attempts.restarts.saturating_add(1);
    }

    pub(super) const fn mark_demoted(&mut self) {
        self.was_demoted = true;
    }

    pub(super) const fn start_ended(&mut self, error: Option<ErrorKind>, now: Instant) {
        let attempts = &mut self.attempts;
        self.was_demoted = false;
        attempts.is_corrupt = matches!(error, Some(ErrorKind::Corrupt));
        attempts.has_failed_to_start = error.is_some();
        if error.is_some() {
            attempts.next_at = now.after(BACKOFF);
        }
    }

    pub(super) const fn rewind_ended(&mut self, error: Option<ErrorKind>, now: Instant) {
        let attempts = &mut self.attempts;
        self.starved = None;
        self.was_demoted = false;
        attempts.is_rewound = error.is_none();
        attempts.cannot_rewind = matches!(error, Some(ErrorKind::Corrupt));
        if attempts.is_rewound {
            attempts.has_failed_to_start = false;
            attempts.is_corrupt = false;
        } else if !attempts.cannot_rewind {
            attempts.next_at = now.after(BACKOFF);
        }
    }

    /// Returns `time`, doubled for each failed clone.
    pub(super) fn doubled(&self, time: Duration) -> Duration {
        doubled(time, self.attempts.failed_clones)
    }

    pub(super) fn clone_failed(&mut self, error: ErrorKind, now: Instant) {
        self.attempts.next_at = now.after(self.doubled(BACKOFF));
        let attempts = &mut self.attempts;
        // Such a clone was refused before it began, and should follow soon after the fix.
        attempts.failed_clones += u32::from(error != ErrorKind::NeedsOperator);
        // An operator may meanwhile have fixed the cause of the failed rewind.
        attempts.cannot_rewind = false;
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

fn doubled(time: Duration, times: u32) -> Duration {
    time.saturating_mul(1 << times.min(DOUBLINGS_MAX))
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
