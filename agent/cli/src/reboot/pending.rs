//! Tracks a pending `xbeat reboot` in a lock file. The process holds a POSIX record lock, so `--cancel` can
//! get its PID from the kernel. The file lists the groups that were put on standby for the reboot, one per
//! line.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::thread::park_timeout;
use std::time::Duration;

use agent_config::files;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::print::{Exit, Failure};

/// Interval between checks whether the cancelled process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct PendingReboot(PathBuf);

impl PendingReboot {
    pub(super) fn for_socket(socket: &Path) -> Self {
        Self(socket.with_extension("reboot"))
    }

    /// Registers this process as the pending reboot, for as long as the returned file is open.
    pub(super) fn acquire(&self) -> Result<File, Failure> {
        let file = self.open()?;
        match fcntl(&file, FcntlArg::F_SETLK(&whole_file())) {
            Ok(_) => Ok(file),
            Err(Errno::EAGAIN | Errno::EACCES) => {
                let text = "a reboot of this node is already pending; `xbeat reboot --cancel` cancels it";
                Err(Failure::new(Exit::Failed, text))
            }
            Err(error) => Err(self.failure(&error.into())),
        }
    }

    /// Terminates the pending reboot's process, if there is one, and returns the lock file.
    pub(super) fn cancel(&self) -> Result<File, Failure> {
        let file = self.open()?;
        while let Some(holder) = holder(&file).map_err(|error| self.failure(&error))? {
            if holder.as_raw() <= 0 {
                let text = "the reboot is pending in another container: run this command there";
                return Err(Failure::new(Exit::Failed, text));
            }
            match kill(holder, Signal::SIGTERM) {
                // ESRCH: the process has just ended.
                Ok(()) | Err(Errno::ESRCH) => park_timeout(POLL_INTERVAL),
                Err(error) => return Err(Failure::from_error(&io::Error::from(error))),
            }
        }
        Ok(file)
    }

    fn open(&self) -> Result<File, Failure> {
        files::open_lock_file(&self.0).map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &io::Error) -> Failure {
        let failure = Failure::from_error(error);
        Failure::new(failure.exit, format!("cannot lock {}: {}", self.0.display(), &*failure.text))
    }
}

/// Adds groups to the file. This process must not open the file a second time: closing any descriptor of it
/// would release the lock.
pub(super) fn record_groups<'g>(
    mut file: &File,
    groups: impl Iterator<Item = &'g str>,
) -> Result<(), Failure> {
    let before = recorded_groups(file)?;
    let new = groups.filter(|group| !before.contains(*group)).map(|group| format!("{group}\n"));
    file.write_all(new.collect::<String>().as_bytes()).map_err(|error| Failure::from_error(&error))
}

pub(super) fn recorded_groups(mut file: &File) -> Result<BTreeSet<String>, Failure> {
    let mut text = String::new();
    let read = file.rewind().and_then(|()| file.read_to_string(&mut text));
    read?;
    Ok(text.lines().map(str::to_owned).collect())
}

pub(super) fn clear_groups(file: &File) -> Result<(), Failure> {
    file.set_len(0).map_err(|error| Failure::from_error(&error))
}

/// Returns the PID of the lock's holder. It is 0 or less if that process is in another PID namespace.
fn holder(file: &File) -> io::Result<Option<Pid>> {
    let mut lock = whole_file();
    fcntl(file, FcntlArg::F_GETLK(&mut lock))?;
    Ok((i32::from(lock.l_type) != libc::F_UNLCK).then(|| Pid::from_raw(lock.l_pid)))
}

fn whole_file() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs::{self, Permissions};
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::{Child, Command, Stdio};

    use agent_kernel::account;
    use nix::unistd::geteuid;

    use super::*;

    /// Locks a file, with a shared lock if it is opened read-only, and prints `locked`.
    const LOCK: &str = "import fcntl, sys, time
file = open(sys.argv[1], sys.argv[2])
fcntl.lockf(file, fcntl.LOCK_SH if sys.argv[2] == 'r' else fcntl.LOCK_EX)
print('locked', flush=True)
time.sleep(1000)";

    /// A child process that is killed on drop.
    struct Holder(Child);

    impl Drop for Holder {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    fn holder_as(user: &str, path: &Path, mode: &str) -> Holder {
        let mut command = Command::new("/usr/bin/python3");
        command.args(["-c", LOCK]).arg(path).arg(mode).stdout(Stdio::piped());
        account::run_as(user, &mut command).unwrap();
        let mut holder = Holder(command.spawn().unwrap());
        let mut line = String::new();
        BufReader::new(holder.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "locked\n");
        holder
    }

    /// Any user can lock a file that is world-readable.
    #[test]
    fn only_a_root_process_counts_as_a_pending_reboot() {
        if !geteuid().is_root() {
            return test_support::skip("only root can become another user");
        }
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let pending = PendingReboot::for_socket(&directory.path().join("xbeat.sock"));
        let expose = || {
            fs::write(&pending.0, "").unwrap();
            fs::set_permissions(&pending.0, Permissions::from_mode(0o644)).unwrap();
        };
        expose();
        let mut other_user = holder_as("nobody", &pending.0, "r");
        pending.cancel().unwrap();
        drop(pending.acquire().unwrap());
        assert!(other_user.0.try_wait().unwrap().is_none(), "it is not a pending reboot");
        drop(other_user);

        let mut earlier = holder_as("root", &pending.0, "r+");
        assert!(pending.acquire().unwrap_err().text.contains("a reboot of this node is already pending"));
        // The child stays a zombie until it is reaped below, but has already lost its lock.
        pending.cancel().unwrap();
        assert!(!earlier.0.wait().unwrap().success());
    }
}
