//! Finds a running process by its name, and waits for its exit.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

use agent_kernel::cgroup::wait_for_exit;
use agent_kernel::procfs::{self, Stat};
use nix::unistd::Pid;

use crate::util::blocking;

/// The kernel truncates a process name to this many bytes (`TASK_COMM_LEN` - 1).
const NAME_MAX: usize = 15;

/// Finds a process whose name or executable is `name`. Tries the PID `known` first, since a busy machine has
/// thousands of processes.
pub(super) fn find(name: &str, known: Option<Pid>) -> io::Result<Option<Pid>> {
    if known.is_some_and(|process| is_named(process, name)) {
        return Ok(known);
    }
    Ok(procfs::processes()?.find(|process| is_named(*process, name)))
}

/// Waits until `known` has exited, and then the other processes of that name. They often exit together, so
/// one scan finds them all.
pub(super) async fn wait_for_all(name: String, known: Pid) -> io::Result<()> {
    wait_for_exit(known).await?;
    let others: Vec<Pid> = blocking::run(move || {
        io::Result::Ok(procfs::processes()?.filter(|process| is_named(*process, &name)).collect())
    })
    .await?;
    for process in others {
        wait_for_exit(process).await?;
    }
    Ok(())
}

/// Returns whether the process has this name and is alive. Zombies do not count.
fn is_named(process: Pid, name: &str) -> bool {
    let directory = procfs::directory(process);
    let Some(stat) = procfs::stat(&directory) else { return false };
    let is_alive = !matches!(stat.state, 'Z' | 'X');
    is_alive && (matches_comm(&stat, &directory, name) || is_executable(&directory, name))
}

fn matches_comm(stat: &Stat, directory: &Path, name: &str) -> bool {
    let truncated = name.as_bytes().get(..NAME_MAX).unwrap_or(name.as_bytes());
    // Another program's name may begin with the same bytes.
    stat.comm.as_bytes() == truncated && (name.len() <= NAME_MAX || is_argument(directory, name))
}

fn is_executable(directory: &Path, name: &str) -> bool {
    let path = fs::read_link(directory.join("exe")).unwrap_or_default();
    let file = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    // An upgrade replaces the file while the old program keeps running.
    file.trim_end_matches(" (deleted)") == name
}

fn is_argument(directory: &Path, name: &str) -> bool {
    let line = fs::read(directory.join("cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0)
        .any(|argument| argument.rsplit(|byte| *byte == b'/').next() == Some(name.as_bytes()))
}
