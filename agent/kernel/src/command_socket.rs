//! Binds a Unix socket for commands. It replaces the stale socket of a dead process, but never that of a live
//! one.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;
use thiserror::Error;
use tokio::time::{MissedTickBehavior, interval};

use crate::procfs::Status;

/// The bit of SIGKILL in a signal mask.
const SIGKILL: u64 = 1 << (Signal::SIGKILL as u64 - 1);

/// Interval at which a process checks that its socket file still exists.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub enum SocketError {
    #[error("another process answers on {} already: stop it, or give this one its own [control] socket", .0.display())]
    InUse(PathBuf),
    #[error("{} is not a socket, so it is left alone: give [control] socket another path", .0.display())]
    NotASocket(PathBuf),
    #[error("cannot create the socket {}: {source}", path.display())]
    Create { path: PathBuf, source: io::Error },
}

/// A listening socket whose path is removed on drop.
#[derive(Debug)]
pub struct CommandSocket {
    listener: UnixListener,
    path: PathBuf,
    inode: Option<u64>,
}

/// Returns whether a live process listens at `path`. Connecting also succeeds if a killed process, or a child
/// that it was about to exec, is stuck on a failed disk. Neither will ever reply.
pub fn is_listening(path: &Path) -> bool {
    UnixStream::connect(path).is_ok_and(|stream| !was_killed(&stream))
}

/// Returns whether the listener's process is dead or has a pending SIGKILL.
fn was_killed(stream: &UnixStream) -> bool {
    let Ok(peer) = getsockopt(stream, PeerCredentials) else { return false };
    // PID 0 is a process in another PID namespace.
    if peer.pid() != 0 && kill(Pid::from_raw(peer.pid()), None) == Err(Errno::ESRCH) {
        return true;
    }
    Status::read(Pid::from_raw(peer.pid())).is_some_and(|status| is_killed(&status))
}

/// Returns whether a proc_pid_status(5) file shows a zombie or a pending SIGKILL.
fn is_killed(status: &Status) -> bool {
    let value = |key| status.field(key).unwrap_or_default();
    let signals = ["SigPnd", "ShdPnd"].map(|key| u64::from_str_radix(value(key), 16).unwrap_or_default());
    value("State").starts_with(['Z', 'X']) || signals.iter().any(|pending| pending & SIGKILL != 0)
}

impl CommandSocket {
    /// Binds the socket. `mode` controls who may connect.
    pub fn bind(path: &Path, mode: u32) -> Result<Self, SocketError> {
        if is_listening(path) {
            return Err(SocketError::InUse(path.to_owned()));
        }
        if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
            return Err(SocketError::NotASocket(path.to_owned()));
        }
        let listener = Self::create(path, mode);
        let listener = listener.map_err(|source| SocketError::Create { path: path.to_owned(), source })?;
        Ok(Self { listener, path: path.to_owned(), inode: inode(path) })
    }

    /// Binds under a temporary name, sets the mode, and then renames atomically.
    fn create(path: &Path, mode: u32) -> io::Result<UnixListener> {
        if let Some(directory) = path.parent().filter(|parent| !parent.is_empty() && !parent.exists()) {
            fs::create_dir_all(directory)?;
            // Override the umask, so that only `mode` controls access.
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
        }
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".n");
        agent_config::files::remove(temporary.as_ref())?;
        let listener = UnixListener::bind(&temporary)?;
        fs::set_permissions(&temporary, fs::Permissions::from_mode(mode))?;
        fs::rename(&temporary, path)?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    }

    /// Returns a listener that is registered with the current tokio runtime.
    pub fn listener(&self) -> Result<tokio::net::UnixListener, SocketError> {
        let listener = self.listener.try_clone().and_then(tokio::net::UnixListener::from_std);
        listener.map_err(|source| SocketError::Create { path: self.path.clone(), source })
    }

    /// Waits until the path has been removed or replaced, so that clients can no longer connect.
    pub async fn removed(&self) {
        // Unlike a sleep, this does not drift, and so shares its wake-ups with the thread's other timers.
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while inode(&self.path) == self.inode {
            checks.tick().await;
        }
    }
}

impl Drop for CommandSocket {
    fn drop(&mut self) {
        // The next process may have bound its own socket there.
        if self.inode.is_some() && inode(&self.path) == self.inode {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn inode(path: &Path) -> Option<u64> {
    fs::symlink_metadata(path).ok().map(|found| found.ino())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/xbeat.sock");
        let first = CommandSocket::bind(&path, 0o600).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_matches!(CommandSocket::bind(&path, 0o600), Err(SocketError::InUse(_)));
        assert!(is_listening(&path));
        drop(first);
        assert!(!path.exists());
        // After `kill -9`, the path remains without a listener. Dropping a `UnixListener` has the same
        // effect.
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists() && !is_listening(&path));
        let _second = CommandSocket::bind(&path, 0o600).unwrap();
        assert!(is_listening(&path));
    }

    #[test]
    fn a_zombie_or_pending_sigkill_counts_as_killed() {
        for (status, expected) in [
            ("State:\tS (sleeping)\nSigPnd:\t0000000000000000\nShdPnd:\t0000000000000002\n", false),
            ("State:\tD (disk sleep)\nSigPnd:\t0000000000000100\nShdPnd:\t0000000000000000\n", true),
            ("State:\tZ (zombie)\n", true),
            ("", false),
        ] {
            assert_eq!(is_killed(&Status(status.to_owned())), expected, "{status}");
        }
        let own = Status::read(Pid::this()).unwrap();
        assert!(own.field("SigPnd").is_some() && own.field("ShdPnd").is_some() && !is_killed(&own));
    }

    #[test]
    fn a_file_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("precious");
        fs::write(&path, "data").unwrap();
        assert_matches!(CommandSocket::bind(&path, 0o600), Err(SocketError::NotASocket(_)));
        assert_eq!(fs::read_to_string(&path).unwrap(), "data");
    }
}
