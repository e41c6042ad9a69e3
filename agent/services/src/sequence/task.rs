//! What can be done for a service, and how that can end.

use std::time::Duration;

use agent_api::executor::service::Halt;

use super::start_limit::StartLimit;

/// A service's time limits, and how often it is monitored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub start: StartLimit,
    pub stop: Duration,
    pub monitor: Duration,
    pub interval: Duration,
    /// Whether the service has a promotable agent, which runs it on every node. [`Phase::Stopped`](super::Phase::Stopped) then means that
    /// it is not promoted here. Its stop is repeated at each interval, which starts it again if it has died.
    pub is_promotable: bool,
    /// Whether a start ends with a look at the running service, so that it needs no other.
    pub proves_itself: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Start,
    Stop,
    /// Find out whether the service runs.
    Probe,
    /// Check that the service still runs, and works.
    Monitor,
    /// End all processes of the service.
    Kill,
}

/// Something to be done for a service. A new task ends the last one, whose result no longer counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Task {
    pub service: usize,
    pub action: Action,
    pub timeout: Duration,
    /// The number of the task, which comes back with the result.
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The service was started, stopped or killed. For a check: it runs.
    Done,
    NotRunning,
    /// The action failed. The reason is in the agent's words.
    Failed(String),
    /// The service does not run, because somebody else has tried to restart it, and it did not start.
    NotStarted(String),
    /// The service cannot start on this node, for example because a program is missing.
    Impossible(String),
    /// The service has started, or may have, but was not ready in time.
    NotReady(String),
    /// Somebody else uses what belongs to the service. xbeat leaves it alone.
    InUse(InUse),
    /// The service does not run, because somebody else stopped it. That is no failure.
    Halted(Halt),
    /// The service should have stopped, but the group stays here after all, so it may continue.
    CalledOff,
    TimedOut,
}

/// Something in use on this node that may belong to a service, and that xbeat has not started or mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InUse {
    /// For the log: `/dev/sdb1 is mounted on /backup: not touched`.
    pub found: String,
    /// For `status`, after the node's name: `uses /dev/sdb1 at /backup`, and what to do.
    pub doubt: String,
}

impl Limits {
    pub const fn of(self, action: Action) -> Duration {
        match action {
            Action::Start => self.start.first,
            Action::Stop | Action::Kill => self.stop,
            Action::Probe | Action::Monitor => self.monitor,
        }
    }
}

impl Outcome {
    /// Why an action failed.
    pub(crate) fn reason(&self, action: Action) -> String {
        match self {
            Self::Failed(reason)
            | Self::NotStarted(reason)
            | Self::Impossible(reason)
            | Self::NotReady(reason) => reason.clone(),
            Self::InUse(it) => it.found.clone(),
            Self::NotRunning | Self::Halted(_) | Self::CalledOff | Self::Done => {
                "it does not run any more".to_owned()
            }
            Self::TimedOut => too_long(action).to_owned(),
        }
    }
}

/// The message for a timeout, with the key that gives the action more time.
const fn too_long(action: Action) -> &'static str {
    match action {
        Action::Start => "start took too long (set a longer `start` if it needs more)",
        Action::Stop | Action::Kill => "stop took too long (set a longer `stop` if it needs more)",
        Action::Probe | Action::Monitor => {
            "monitor took too long (set a longer `timeout` in `monitor` if it needs more)"
        }
    }
}

impl Action {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Probe | Self::Monitor => "monitor",
            Self::Kill => "kill",
        }
    }
}
