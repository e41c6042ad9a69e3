//! Passes TCP sockets to the agent's next process: across `execve`, or through systemd's file descriptor
//! store. Either way, they arrive as descriptors without `FD_CLOEXEC`.

use std::fs;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{BorrowedFd, FromRawFd as _, OwnedFd, RawFd};

use nix::sys::socket::{SockaddrStorage, getsockname};
use sd_notify::NotifyState;
use socket2::{SockRef, Socket};

/// The name of the sockets in systemd's store.
const STORE_NAME: &str = "sockets";

/// Returns copies of the descriptors that survive `execve`. No child may be started while they exist.
pub fn across_exec(sockets: &[BorrowedFd<'_>]) -> io::Result<Vec<OwnedFd>> {
    sockets.iter().map(|socket| Ok(nix::unistd::dup(socket)?)).collect()
}

/// Has systemd keep the sockets for the unit's next process. The unit needs `FileDescriptorStoreMax=`.
pub fn through_systemd(sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    sockets.iter().try_for_each(|socket| {
        let mut states = vec![NotifyState::FdStore, NotifyState::FdName(STORE_NAME)];
        let reference = SockRef::from(socket);
        if !reference.is_listener()? && reference.peer_addr().is_err() {
            // Such a socket polls as hung up, so systemd would close it.
            states.push(NotifyState::Custom("FDPOLL=0"));
        }
        sd_notify::notify_with_fds(&states, &[*socket])
    })
}

/// The sockets that the previous process has passed on.
#[derive(Debug, Default)]
pub struct Sockets {
    pub connections: Vec<TcpStream>,
    /// These listen, or are only bound.
    pub listeners: Vec<TcpListener>,
}

/// Takes the inherited sockets. Call this before any child is started.
///
/// # Safety
/// Nothing in this process may own an IP socket without `FD_CLOEXEC`, such as those of [`across_exec`].
pub unsafe fn take() -> Sockets {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let descriptors = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut sockets = Sockets::default();
    for socket in descriptors.filter_map(adopt) {
        if socket.peer_addr().is_ok() {
            sockets.connections.push(socket.into());
        } else {
            sockets.listeners.push(socket.into());
        }
    }
    if !sockets.connections.is_empty() || !sockets.listeners.is_empty() {
        // With a copy in the store, a socket would stay open after this process is killed.
        crate::notify::send(&[NotifyState::FdStoreRemove, NotifyState::FdName(STORE_NAME)]);
    }
    sockets
}

fn adopt(descriptor: RawFd) -> Option<Socket> {
    // SAFETY: this only reads the flags, and fails if the descriptor is not open.
    let is_inherited = unsafe { libc::fcntl(descriptor, libc::F_GETFD) } == 0;
    let local: SockaddrStorage = getsockname(descriptor).ok()?;
    let is_ip = local.as_sockaddr_in().is_some() || local.as_sockaddr_in6().is_some();
    if descriptor <= libc::STDERR_FILENO || !is_inherited || !is_ip {
        return None;
    }
    // SAFETY: the descriptor is open. It has no other owner, as the caller of `take` guarantees.
    let socket = unsafe { Socket::from_raw_fd(descriptor) };
    socket.set_cloexec(true).ok()?;
    // systemd clears `O_NONBLOCK` on the descriptors that it passes.
    socket.set_nonblocking(true).ok()?;
    Some(socket)
}
