//! Raises this process's limit of open files (`RLIMIT_NOFILE`), and restores the original limit for its
//! children.
//!
//! The usual limit of 1,024 is too low for the executor, where each service, check and program needs
//! descriptors. Children keep it, because some programs break on higher descriptor numbers (select(2)) and
//! others close every possible descriptor one by one.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use nix::libc::rlim_t;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// More than the largest possible configuration needs.
const FILES_MAX: rlim_t = 65_536;

/// The soft and the hard limit that this process was started with.
static ORIGINAL_LIMITS: OnceLock<(rlim_t, rlim_t)> = OnceLock::new();

/// Raises the limit of open files for this process.
pub fn raise_limit() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    // Save the limits first, so that no child can start with the raised ones.
    let _ = ORIGINAL_LIMITS.set((soft, hard));
    if soft >= FILES_MAX {
        return Ok(());
    }
    let all = setrlimit(Resource::RLIMIT_NOFILE, FILES_MAX, hard.max(FILES_MAX));
    // Only root may raise the hard limit.
    Ok(all.or_else(|_| setrlimit(Resource::RLIMIT_NOFILE, hard, hard))?)
}

/// Returns how many files this process may have open.
pub fn current() -> rlim_t {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft)
}

/// Makes `command` start with this process's original limits.
pub fn restore_limit(command: &mut Command) {
    let Some(&(soft, hard)) = ORIGINAL_LIMITS.get() else { return };
    // SAFETY: the hook runs in the child between fork and exec. It makes one system call, and allocates nothing.
    unsafe { command.pre_exec(move || Ok(setrlimit(Resource::RLIMIT_NOFILE, soft, hard)?)) };
}

/// Returns the hard limit of a child after [`restore_limit`].
pub fn child_hard_limit() -> io::Result<rlim_t> {
    let (_, hard) = ORIGINAL_LIMITS.get().copied().map_or_else(|| getrlimit(Resource::RLIMIT_NOFILE), Ok)?;
    Ok(hard)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// The test runner uses one process per test.
    #[test]
    fn raised_limit_is_not_inherited() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, 1000, hard).unwrap();
        raise_limit().unwrap();
        assert!(getrlimit(Resource::RLIMIT_NOFILE).unwrap().0 >= hard.min(FILES_MAX));
        let mut command = Command::new("/bin/sh");
        restore_limit(command.args(["-c", "ulimit -Sn; ulimit -Hn"]));
        let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert_eq!(output, format!("1000\n{hard}\n"));
    }
}
