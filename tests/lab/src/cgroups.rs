//! Finds and kills the cgroups of executors. An executor outlives its agent, and would otherwise outlive the
//! test with all its services.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::clock;

pub fn cgroup2() -> Result<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let found = fields.into_iter().find(|fields| fields.get(2) == Some(&"cgroup2"));
    found.and_then(|fields| fields.get(1).map(PathBuf::from)).context("cgroup2 is not mounted")
}

/// Returns the cgroup of the executor that listens at `socket`. It is below the cgroup of this process.
pub fn for_executor(socket: &Path) -> Result<PathBuf> {
    Ok(own()?.join(name(socket)))
}

/// Kills every executor whose socket is below `root`.
pub(super) fn kill_executors(root: &Path) {
    let prefix = name(root) + "%2f";
    let Some(cgroups) = own().ok().and_then(|own| fs::read_dir(own).ok()) else { return };
    for cgroup in cgroups.flatten() {
        if cgroup.file_name().to_string_lossy().starts_with(&prefix) {
            kill(&cgroup.path());
        }
    }
}

/// Kills all processes in a cgroup, and removes it.
pub fn kill(cgroup: &Path) {
    let _ = clock::wait_for("an executor to exit", Duration::from_secs(10), || {
        let _ = fs::write(cgroup.join("cgroup.kill"), "1");
        remove(cgroup);
        Ok((!cgroup.exists()).then_some(()))
    });
}

/// Removes a cgroup and those below it, unless they have processes.
pub(super) fn remove(cgroup: &Path) {
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path());
        }
    }
    let _ = fs::remove_dir(cgroup);
}

fn own() -> Result<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup")?;
    let own = own.lines().find_map(|line| line.strip_prefix("0::/")).context("there is no cgroup2")?;
    Ok(cgroup2()?.join(own))
}

/// Returns the cgroup name that an executor derives from its socket path.
fn name(socket: &Path) -> String {
    socket.display().to_string().replace('/', "%2f")
}
