//! Runs the program of an `exec` check. Processes that a finished run leaves behind keep running, because a
//! check may restart the daemon that it tests. An aborted run is killed with all its processes.

use std::cell::RefCell;
use std::io;
use std::process::Command;
use std::rc::Rc;

use agent_kernel::cgroup::Cgroup;
use nix::unistd::{Pid, getpgid, getsid};
use tracing::debug;

use crate::util::background::{Background, RUNS_MAX, is_detached};
use crate::util::blocking::Permit;
use crate::util::oneshot::KillOnDrop;
use crate::util::program::{self, ProgramExit, Running};

/// Number of runs with background processes at which a leak is reported.
const LEAKING_RUNS: usize = 20;

pub(super) struct Runner {
    title: String,
    background: Rc<Background>,
    /// The cgroup of the next run. Creating one is slow, so it is reused until a run leaves processes in it.
    cgroup: RefCell<Cgroup>,
}

impl Runner {
    pub(super) fn new(title: &str, background: &Rc<Background>) -> Self {
        let cgroup = RefCell::new(background.next_cgroup(title));
        Self { title: title.to_owned(), background: Rc::clone(background), cgroup }
    }

    /// Runs the program until it exits. Dropping this future aborts the run.
    pub(super) async fn run(
        &self,
        mut command: Command,
        user: Option<String>,
        permit: Option<Permit>,
    ) -> io::Result<ProgramExit> {
        let cgroup = self.cgroup.borrow().clone();
        let guard = KillOnDrop::new(&cgroup).await?;
        cgroup.attach(&mut command);
        let command = program::as_user(command, user).await?;
        let exit = Running::start_with_permit(permit, command).await?.wait().await?;
        guard.disarm();
        if cgroup.is_populated().unwrap_or(true) {
            self.cgroup.replace(self.background.next_cgroup(&self.title));
            if let Err(error) = self.background.detach(&self.title, cgroup) {
                // The check's warning reports this once, instead of at every interval.
                debug!("check {}: {error}", self.title);
            }
        }
        Ok(exit)
    }

    /// Returns a warning if background processes pile up.
    pub(super) fn warning(&self) -> Option<String> {
        (self.background.runs(&self.title) >= LEAKING_RUNS).then(|| format!(
            "at least {LEAKING_RUNS} of its runs have left processes running, and beyond {RUNS_MAX} runs new ones are killed. Make it \
             wait for its children, or test whether its daemon is already running"
        ))
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        // If an aborted run is still exiting, the next executor removes the cgroup.
        let cgroup = self.cgroup.get_mut();
        if !cgroup.is_populated().unwrap_or(true) {
            cgroup.remove();
        }
    }
}

/// Kills the runs of an earlier executor whose program has not exited, since no timeout would end them.
pub(super) fn kill_unfinished(parent_cgroup: &Cgroup) -> io::Result<()> {
    for name in parent_cgroup.child_names()? {
        let run = parent_cgroup.child(&name);
        if !is_detached(&run) && run.processes()?.into_iter().any(is_check_program) {
            run.kill();
        }
    }
    Ok(())
}

/// Returns whether a process leads a process group, unlike a check's children, but no session, unlike a daemon.
fn is_check_program(process: Pid) -> bool {
    getpgid(Some(process)) == Ok(process) && getsid(Some(process)).is_ok_and(|session| session != process)
}
