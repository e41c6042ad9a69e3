//! Runs a short-lived program, such as a fence agent, and kills all its processes afterwards.

use std::io;
use std::process::Command;

use agent_kernel::cgroup::Cgroup;

use super::program::{ProgramExit, Running};

/// A guard that kills all processes in a cgroup on drop.
pub(crate) struct KillOnDrop<'a>(Option<&'a Cgroup>);

impl<'a> KillOnDrop<'a> {
    /// Empties the cgroup first: an earlier run may still be blocked on a failed disk, or an earlier executor
    /// may have left one.
    pub(crate) async fn new(cgroup: &'a Cgroup) -> io::Result<Self> {
        cgroup.kill();
        cgroup.wait_empty().await?;
        Ok(Self(Some(cgroup)))
    }

    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(cgroup) = self.0 {
            cgroup.kill();
        }
    }
}

/// Runs a program. All its processes are killed when it exits, or when this future is dropped.
pub(crate) async fn run_to_exit(mut command: Command, cgroup: &Cgroup) -> io::Result<ProgramExit> {
    let _guard = KillOnDrop::new(cgroup).await?;
    cgroup.attach(&mut command);
    Running::start(command).await?.wait().await
}
