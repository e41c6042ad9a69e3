//! One service: its states, and the steps that stop it.
//!
//! ```text
//!  Unknown --- runs ----> Running <--- done --- Starting
//!     |                      |                   |    ^
//!     | stop, or             | failed,           |    |
//!     | does not run         | or stop    failed |    | start
//!     +------------------> Stopping <------------+    |
//!                            |                        |
//!                            +--- done ---> Stopped --+
//! ```
//!
//! Only a successful stop makes a service `Stopped`. A check that finds nothing is no proof: a program of an earlier start may still be working.

use std::time::Duration;

use agent_api::executor::service::{Halt, Interference, Phase};
use agent_core::Instant;

use super::halt::Halted;
use super::task::{Action, InUse, Limits, Outcome};

/// How soon a suspect service is checked again.
const SECOND_LOOK: Duration = Duration::from_millis(100);
/// The steps to stop a service. They are tried in turn until it has stopped. If the last step has not helped either, the service is stuck.
const STOP_STEPS: [Action; 5] = [Action::Stop, Action::Stop, Action::Kill, Action::Stop, Action::Probe];
/// The first step if there is no time for a clean stop.
const KILL_STEP: usize = 2;
/// The pause before all steps are tried again with a stuck service.
const STUCK_PAUSE: Duration = Duration::from_secs(60);
/// How soon to check again whether somebody else still uses what belongs to a service. The check disturbs nobody.
const IN_USE_PAUSE: Duration = Duration::from_secs(10);
/// How often to check a service that somebody else stopped.
const HALT_LOOK: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub struct Service {
    pub(super) limits: Limits,
    pub phase: Phase,
    /// Number and action of the present task.
    pub(super) task: Option<(u64, Action)>,
    /// When the next check, or the next repeated stop, is due.
    pub(super) due: Instant,
    /// Why the service last failed, and when.
    pub failure: Option<(String, Instant)>,
    /// Whether the service may have run since it was last stopped.
    pub(super) has_run: bool,

    // For checks:
    /// Whether the service must be checked at once: one of its processes ended, or it was just started.
    pub(super) is_suspect: bool,
    /// Whether the present check was made because a process has ended. It is repeated soon: such a process seems alive until its parent
    /// has waited for it.
    looks_again: bool,
    /// Whether only the agent has said that the service started, and no check yet. Some agents say so too early.
    pub(super) is_unproven: bool,
    /// How many checks in a row have timed out.
    timeouts: u32,

    // While the service should run:
    /// What the service waits for, if somebody else stopped it.
    pub(super) halted: Option<Halted>,

    // While the service should stop:
    /// The next step of [`STOP_STEPS`].
    step: usize,
    pub(super) is_stuck: bool,
    /// Why the service is stuck, if the only reason is somebody else who uses what belongs to it.
    pub(super) doubt: Option<String>,

    // While the service is stopped:
    /// Whether somebody else has started it.
    is_stray: bool,
}

/// What follows for this node from the end of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consequence {
    Nothing,
    /// The service failed. `is_useless`: another start here would also fail, or delay other nodes for long. `did_not_start`: it failed in its
    /// start, or right after it.
    Failed {
        is_useless: bool,
        did_not_start: bool,
    },
    /// The service does not stop.
    Stuck,
    /// The service cannot run here.
    OthersFirst,
}

impl Service {
    pub(super) const fn new(limits: Limits) -> Self {
        Self {
            limits,
            phase: Phase::Unknown,
            task: None,
            due: Instant::ZERO,
            failure: None,
            has_run: false,
            is_suspect: false,
            looks_again: false,
            is_unproven: false,
            timeouts: 0,
            halted: None,
            step: 0,
            is_stuck: false,
            doubt: None,
            is_stray: false,
        }
    }

    /// The phase that people are shown.
    pub fn visible_phase(&self) -> Phase {
        match self.halted.map(|it| it.halt) {
            Some(Halt::Change) => Phase::Starting,
            Some(Halt::Return | Halt::Upgrade) => Phase::Stopped,
            None if self.is_stray() => Phase::Running,
            None => self.phase,
        }
    }

    /// What somebody else has done to the service.
    pub fn interference(&self) -> Option<Interference> {
        let halted = self.halted.map(|it| Interference::Stopped(it.halt));
        halted.or_else(|| self.is_stray().then_some(Interference::Started))
    }

    fn is_stray(&self) -> bool {
        self.is_stray && self.phase == Phase::Stopped
    }

    /// Whether the service runs. `None` while that is changing.
    pub(crate) fn settled(&self) -> Option<bool> {
        match self.phase {
            Phase::Running if self.halted.is_none() => Some(true),
            Phase::Stopped => Some(self.is_stray),
            Phase::Running | Phase::Unknown | Phase::Starting | Phase::Stopping => None,
        }
    }

    /// Whether the service runs here without being promoted.
    fn runs_unpromoted(&self) -> bool {
        self.phase == Phase::Stopped && self.limits.is_promotable
    }

    /// Whether the service must be monitored now.
    pub(super) fn is_check_due(&self, now: Instant) -> bool {
        let is_time = self.is_suspect || now >= self.due;
        self.task.is_none() && self.phase == Phase::Running && is_time
    }

    /// Whether the service's stop must be repeated now ([`Limits::is_promotable`]).
    pub(super) fn is_repeated_stop_due(&self, now: Instant) -> bool {
        self.task.is_none() && self.runs_unpromoted() && now >= self.due
    }

    /// When time alone makes something due.
    pub(super) fn wake(&self) -> Option<Instant> {
        let is_repeated = self.phase == Phase::Running || self.is_stuck || self.runs_unpromoted();
        (self.task.is_none() && is_repeated).then_some(self.due)
    }

    /// Something has happened to the service. `ran`: whether it ran when the watch began.
    pub(super) fn suspect(&mut self, ran: bool) {
        // If the service was in the other state then, the news is about something that has ended since.
        let is_old = self.phase == Phase::Stopped && self.is_stray != ran;
        self.is_suspect |= !is_old;
    }

    /// A task begins. Returns its time limit.
    pub(super) fn begin(&mut self, number: u64, action: Action) -> Duration {
        self.task = Some((number, action));
        let timeout = self.limits.of(action);
        if !matches!(action, Action::Probe | Action::Monitor) {
            return timeout;
        }
        // A service that was just started is suspect, too. One check is enough for both.
        let is_suspect = std::mem::take(&mut self.is_suspect);
        self.looks_again = is_suspect && !self.is_unproven;
        // An overloaded machine may answer late.
        timeout * (1 + self.timeouts)
    }

    /// The newest task has ended.
    pub(super) fn end(&mut self, action: Action, outcome: &Outcome, now: Instant) -> Consequence {
        match (self.phase, outcome) {
            (Phase::Unknown | Phase::Starting | Phase::Running, Outcome::Done) => {
                self.note_running(action, now);
            }
            // One late check is no failure. It is repeated at once, with more time.
            (Phase::Unknown | Phase::Running, Outcome::TimedOut) if self.timeouts == 0 => {
                self.timeouts = 1;
                self.due = now;
            }
            (Phase::Running, Outcome::Halted(halt)) => self.wait_for_return(*halt, now),
            // Before its start the service is stopped, whatever its state is.
            (Phase::Unknown, _) => self.begin_stop(now),
            (Phase::Starting | Phase::Running, _) => return self.fail(action, outcome, now),
            (Phase::Stopping, Outcome::CalledOff) => self.look_anew(),
            (Phase::Stopped, Outcome::CalledOff) => {}
            (Phase::Stopping, _) => return self.end_step(action, outcome, now),
            (Phase::Stopped, _) if action == Action::Probe => self.is_stray = *outcome == Outcome::Done,
            (Phase::Stopped, _) => return self.end_repeated_stop(action, outcome, now),
        }
        Consequence::Nothing
    }

    /// The service has started, or a check has found it running.
    fn note_running(&mut self, action: Action, now: Instant) {
        self.phase = Phase::Running;
        self.timeouts = 0;
        self.due = now.after(self.limits.interval);
        self.has_run = true;
        self.is_stuck = false;
        self.doubt = None;
        self.halted = None;
        if std::mem::take(&mut self.looks_again) {
            self.due = self.due.min(now.after(SECOND_LOOK));
        }
        self.is_unproven = action == Action::Start && !self.limits.proves_itself;
        self.is_suspect |= self.is_unproven;
    }

    /// Somebody else stopped the service. If it does not come back in time, it is started here.
    fn wait_for_return(&mut self, halt: Halt, now: Instant) {
        self.halted = Halted::next(self.halted, halt, now);
        if self.halted.is_none() {
            return self.begin_stop(now);
        }
        self.timeouts = 0;
        self.due = now.after(HALT_LOOK);
    }

    /// The service did not start, or does not work any more.
    fn fail(&mut self, action: Action, outcome: &Outcome, now: Instant) -> Consequence {
        let is_impossible = matches!(outcome, Outcome::Impossible(_) | Outcome::InUse(_));
        self.has_run |= !is_impossible;
        self.failure = Some((outcome.reason(action), now));
        self.begin_stop(now);
        // Another start that takes all its time would delay other nodes.
        let was_slow = matches!(outcome, Outcome::NotReady(_) | Outcome::TimedOut);
        let was_slow_start = action == Action::Start && was_slow;
        let did_not_start =
            action == Action::Start || self.is_unproven || matches!(outcome, Outcome::NotStarted(_));
        Consequence::Failed { is_useless: is_impossible || was_slow_start, did_not_start }
    }

    pub(super) const fn begin_stop(&mut self, now: Instant) {
        self.phase = Phase::Stopping;
        self.task = None;
        self.step = 0;
        self.timeouts = 0;
        self.due = now;
        self.halted = None;
    }

    pub(super) const fn begin_kill(&mut self) {
        self.begin_stop(Instant::ZERO);
        self.step = KILL_STEP;
    }

    /// Forgets the state of a service that should have stopped and did not: nobody knows whether it runs.
    pub(super) const fn look_anew(&mut self) {
        self.phase = Phase::Unknown;
        self.task = None;
        self.step = 0;
        self.timeouts = 0;
        self.is_stuck = false;
    }

    /// The next step to stop the service, if none is under way.
    pub(super) fn stop(&mut self, now: Instant) -> Option<Action> {
        if self.phase != Phase::Stopping {
            self.begin_stop(now);
        }
        if self.task.is_some() || now < self.due {
            return None;
        }
        STOP_STEPS.get(self.step).copied()
    }

    /// One of the steps that stop the service has ended. If the service has not stopped, the next step follows.
    fn end_step(&mut self, action: Action, outcome: &Outcome, now: Instant) -> Consequence {
        let is_impossible = matches!(outcome, Outcome::Impossible(_));
        // A service that cannot run on this node does not run, if a probe confirms it. If it has run here, its agent may only have been
        // removed since.
        let never_ran = is_impossible && !self.has_run;
        let is_stopped = match action {
            Action::Stop => matches!(outcome, Outcome::Done | Outcome::NotRunning),
            Action::Probe => *outcome == Outcome::NotRunning || never_ran,
            Action::Start | Action::Monitor | Action::Kill => false,
        };
        if is_stopped {
            self.note_stopped(now);
        } else {
            self.choose_next_step(action, outcome, never_ran, now);
        }
        if is_impossible {
            Consequence::OthersFirst
        } else if self.is_stuck {
            Consequence::Stuck
        } else {
            Consequence::Nothing
        }
    }

    fn note_stopped(&mut self, now: Instant) {
        self.phase = Phase::Stopped;
        self.is_stuck = false;
        self.has_run = false;
        self.is_suspect = false;
        self.is_stray = false;
        self.doubt = None;
        self.due = now.after(self.limits.interval);
    }

    fn choose_next_step(&mut self, action: Action, outcome: &Outcome, never_ran: bool, now: Instant) {
        // The reason is what the agent says when it stops the service. A probe finds only that the service still runs.
        if action == Action::Stop {
            self.failure = Some((outcome.reason(action), now));
        }
        if let Outcome::InUse(InUse { doubt, .. }) = outcome {
            // The other steps would only disturb whoever uses it.
            return self.note_stuck(Some(doubt.clone()), now.after(IN_USE_PAUSE));
        }
        self.due = now;
        self.step = if never_ran {
            // There is nothing to stop. The last step, a probe, must confirm that.
            STOP_STEPS.len() - 1
        } else {
            self.step + 1
        };
        if self.step >= STOP_STEPS.len() {
            self.note_stuck(None, now.after(STUCK_PAUSE));
        }
    }

    /// The service does not stop. All steps are tried again at `due`.
    fn note_stuck(&mut self, doubt: Option<String>, due: Instant) {
        self.is_stuck = true;
        self.doubt = doubt;
        self.step = 0;
        self.due = due;
    }

    fn end_repeated_stop(&mut self, action: Action, outcome: &Outcome, now: Instant) -> Consequence {
        self.due = now.after(self.limits.interval);
        if matches!(outcome, Outcome::Done | Outcome::NotRunning) {
            return Consequence::Nothing;
        }
        self.failure = Some((outcome.reason(action), now));
        Consequence::OthersFirst
    }
}
