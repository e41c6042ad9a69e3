//! Controls the operating system resources of one database server: its systemd unit, its cgroups and the
//! threads for blocking disk I/O.

use std::cell::Cell;
use std::rc::Rc;

use agent_api::problem::{Details, Problem};
use agent_core::replication::Hold;
use agent_kernel::cgroup::Cgroup;
use agent_kernel::clock;
use nix::unistd::Pid;
use tokio::task::{JoinHandle, spawn_local};

use super::owner::system;
use crate::resources::systemd::Systemd;
use crate::sequence::{ExternalStop, Outcome, StopGrace};
use crate::util::blocking::Limiter;

pub(super) struct Host {
    systemd: Rc<Systemd>,
    cgroup: Cgroup,
    /// The value last passed to [`Self::allow_start`].
    may_start: Cell<Option<bool>>,
    halted: Cell<Option<StopGrace>>,
    /// Serialize blocking I/O, so that a hung disk ties up at most one thread for reads and one for writes,
    /// and no write overtakes an earlier one that timed out.
    pub(super) reads: Limiter,
    pub(super) writes: Limiter,
    /// Serializes the work on the copy of what a resync discards. Nothing but a resync waits for it.
    pub(super) discarded: Limiter,
}

impl Host {
    pub(super) fn new(systemd: Rc<Systemd>, cgroup: Cgroup) -> Self {
        Self {
            systemd,
            cgroup,
            may_start: Cell::new(None),
            halted: Cell::new(None),
            reads: Limiter::new(),
            writes: Limiter::new(),
            discarded: Limiter::new(),
        }
    }

    /// Returns the cgroup of a server that has no unit.
    pub(super) fn server_cgroup(&self) -> Cgroup {
        self.cgroup.child("server")
    }

    /// Returns the cgroup of the tools that xbeat runs, such as `pg_rewind`.
    pub(super) fn tools_cgroup(&self) -> Cgroup {
        self.cgroup.child("programs")
    }

    pub(super) async fn cgroups(&self, unit: Option<&str>) -> Vec<Cgroup> {
        match unit {
            Some(unit) => self.systemd.cgroups(unit).await,
            None => vec![self.server_cgroup()],
        }
    }

    /// Allows or forbids starts of the unit by package scripts and operators.
    pub(super) fn allow_start(&self, unit: &str, may_start: bool) {
        if self.may_start.replace(Some(may_start)) != Some(may_start) {
            self.systemd.allow(unit, may_start);
        }
    }

    pub(super) async fn start(&self, unit: &str) -> Outcome {
        self.may_start.set(None);
        self.systemd.start(unit).await
    }

    /// Stops the unit, and forbids external starts: only xbeat knows the role to start it in.
    pub(super) async fn stop(&self, unit: &str) -> Outcome {
        self.allow_start(unit, false);
        self.systemd.stop(unit).await
    }

    /// Sends SIGKILL to the unit's processes, and does not wait for them.
    pub(super) async fn kill(&self, unit: &str) -> Outcome {
        self.allow_start(unit, false);
        self.systemd.kill(unit).await
    }

    /// Returns why the unit is not running, and whether an external start is expected. Returns `None` if it
    /// is running.
    pub(super) async fn inspect(&self, unit: &str) -> Option<(Outcome, Hold)> {
        let outcome = self.systemd.monitor(unit).await;
        let before = self.halted.take();
        let Outcome::StoppedExternally(halt) = outcome else {
            return (outcome != Outcome::Done).then_some((outcome, Hold::None));
        };
        if halt == ExternalStop::AwaitingRestart && self.may_start.get() == Some(false) {
            // xbeat stopped it.
            return Some((Outcome::NotRunning, Hold::None));
        }
        self.halted.set(StopGrace::next(before, halt, clock::now()));
        let hold = match (halt, self.halted.get()) {
            (ExternalStop::InProgress, _) => Hold::Changing,
            (ExternalStop::AwaitingRestart | ExternalStop::Upgrade, Some(_)) => Hold::Expected,
            (ExternalStop::AwaitingRestart | ExternalStop::Upgrade, None) => Hold::None,
        };
        Some((outcome, hold))
    }

    /// Records that the server responds.
    pub(super) fn mark_running(&self) {
        self.halted.set(None);
    }
}

/// Returns the problem of a server `process` that runs in a systemd service other than `unit`. xbeat could not keep
/// that service from starting an old primary at boot.
pub(super) fn unknown_unit(process: Pid, unit: Option<&str>) -> Option<Problem> {
    // Without cgroup v2, a server that has no unit stays in the executor's.
    let found = system::service(process).filter(|found| !found.starts_with("xbeat-executor"))?;
    let is_known = unit.is_some_and(|unit| system::is_same_unit(unit, &found));
    (!is_known).then(|| Details::DatabaseUnitUnknown { unit: found }.into())
}

/// A task that is aborted when it is dropped.
pub(super) struct Task<T>(JoinHandle<T>);

impl<T: 'static> Task<T> {
    pub(super) fn spawn(work: impl Future<Output = T> + 'static) -> Self {
        Self(spawn_local(work))
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits for the result. A panic in the task is propagated to the caller.
    pub(super) async fn join(mut self) -> T {
        match (&mut self.0).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and will drop the caller too.
            Err(_) => std::future::pending().await,
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
