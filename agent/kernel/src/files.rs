//! How many files this process may have open. The usual limit of 1,024 is too low for an executor: each service, check and program takes some. But
//! programs keep that limit, since some break when a file has a higher number (select(2)), and others close all numbers one by one.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use nix::libc::rlim_t;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// All that a configuration can name takes less.
const FILES_MAX: rlim_t = 65_536;

/// The soft and the hard limit that this process was started with.
static BEFORE: OnceLock<(rlim_t, rlim_t)> = OnceLock::new();

/// Lets this process open more files.
pub fn raise_limit() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    // Before it is raised: no program may start without it.
    let _ = BEFORE.set((soft, hard));
    if soft >= FILES_MAX {
        return Ok(());
    }
    let all = setrlimit(Resource::RLIMIT_NOFILE, FILES_MAX, hard.max(FILES_MAX));
    // Only root may raise the hard limit.
    Ok(all.or_else(|_| setrlimit(Resource::RLIMIT_NOFILE, hard, hard))?)
}

/// Starts the command with the limits that this process had.
pub fn keep_limit(command: &mut Command) {
    let Some(&(soft, hard)) = BEFORE.get() else { return };
    // SAFETY: the hook runs in the child between fork and exec. It makes one system call, and allocates nothing.
    unsafe { command.pre_exec(move || Ok(setrlimit(Resource::RLIMIT_NOFILE, soft, hard)?)) };
}

/// Returns the limit to which a program can raise its own after [`keep_limit`].
pub fn hard_limit_of_programs() -> io::Result<rlim_t> {
    let (_, hard) = BEFORE.get().copied().map_or_else(|| getrlimit(Resource::RLIMIT_NOFILE), Ok)?;
    Ok(hard)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// The test runner gives each test a process.
    #[test]
    fn this_process_opens_more_files_than_those_that_it_starts() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, 1000, hard).unwrap();
        raise_limit().unwrap();
        assert!(getrlimit(Resource::RLIMIT_NOFILE).unwrap().0 >= hard.min(FILES_MAX));
        let mut command = Command::new("/bin/sh");
        keep_limit(command.args(["-c", "ulimit -Sn; ulimit -Hn"]));
        let said = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert_eq!(said, format!("1000\n{hard}\n"));
    }
}
