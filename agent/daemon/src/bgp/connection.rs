//! Runs a BGP session on a non-blocking TCP connection.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::time::Duration;

use agent_config::bgp::BgpSettings;
use agent_core::Instant;
use agent_kernel::net::bgp_socket::{self, ConnectError};
use nix::poll::{PollFd, PollFlags};
use rustbgpd_wire::Message;
use serde::{Deserialize, Serialize};

use crate::bgp::session::{Families, Parameters, Session, SessionError};
use crate::bgp::update::{Routes, UpdateBuilder};
use crate::bgp::uplink::Uplink;

/// At most this much is read in each [`READ_INTERVAL`], so that a router which sends its full table, or never
/// stops sending, cannot keep this realtime thread busy.
const READ_MAX: usize = 32 * 1024;
const READ_INTERVAL: Duration = Duration::from_millis(10);

/// The reason why there is no session.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("there is no interface {0}")]
    NoInterface(String),
    #[error("no IPv6 router advertisement arrives on {0}")]
    NoAdvertisement(String),
    #[error("cannot open a socket for router advertisements: {0}")]
    Discovery(io::Error),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// With TCP-MD5, a wrong or missing signature gets no reply.
    #[error("the router does not reply: it is unreachable, or expects another TCP-MD5 password")]
    NoReply,
    #[error(
        "the router accepts no session from {0}: it has no such neighbor, or is delaying it after an error"
    )]
    Rejected(std::net::IpAddr),
    #[error("the router closed the connection")]
    Closed,
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// The part of a connection that is saved in the handover state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConnectionState {
    pub(super) local: SocketAddr,
    remote: SocketAddr,
    pub(super) session: Session,
    pub(super) routes: Routes,
    pub(super) connected_at: Instant,
}

#[derive(Debug)]
pub(super) struct Connection {
    stream: TcpStream,
    pub(super) state: ConnectionState,
    pub(super) uplink: Uplink,
    /// The socket is not read before this time.
    read_at: Instant,
    /// Set until the initial routes of a new session are sent.
    needs_end_of_rib: bool,
}

impl Connection {
    /// Starts a session on a connected socket.
    pub(super) fn new(
        stream: TcpStream,
        parameters: Parameters,
        families: Families,
        now: Instant,
    ) -> Result<Self, ConnectionError> {
        let local = stream.local_addr()?;
        let state = ConnectionState {
            local,
            remote: stream.peer_addr()?,
            session: Session::new(parameters, families, local.is_ipv6(), now)?,
            routes: Routes::new(),
            connected_at: now,
        };
        Ok(Self { stream, state, uplink: Uplink::default(), read_at: now, needs_end_of_rib: true })
    }

    /// Continues the previous process's session, if its socket is among `streams`.
    pub(super) fn resume(mut state: ConnectionState, streams: &mut Vec<TcpStream>) -> Option<Self> {
        let ends = Some((state.local, state.remote));
        let index = streams
            .iter()
            .position(|stream| stream.local_addr().ok().zip(stream.peer_addr().ok()) == ends)?;
        // The configured attributes may have changed.
        state.session.needs_refresh = true;
        Some(Self {
            stream: streams.swap_remove(index),
            state,
            uplink: Uplink::default(),
            read_at: Instant::ZERO,
            needs_end_of_rib: false,
        })
    }

    /// Prepares an established session for the next process. A last KEEPALIVE gives that a whole hold time.
    pub(super) fn suspend(mut self, now: Instant) -> Option<(ConnectionState, TcpStream)> {
        self.state.session.established()?;
        self.state.session.send(&Message::Keepalive, now).ok()?;
        self.flush().ok()?;
        Some((self.state, self.stream))
    }

    /// Reads, handles the timers, and writes. Reading comes first, so that a stall of this process does not
    /// let the hold timer expire.
    pub(super) fn run(&mut self, now: Instant) -> Result<(), ConnectionError> {
        if now >= self.read_at {
            self.read(now)?;
        }
        self.state.session.handle_timeout(now)?;
        self.flush()
    }

    fn read(&mut self, now: Instant) -> Result<(), ConnectionError> {
        let mut buffer = [0; READ_MAX];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(self.closed()),
            Ok(length) => {
                self.read_at = now.after(READ_INTERVAL);
                Ok(self.state.session.receive(&buffer[..length], now)?)
            }
            Err(error) => self.ignore_if_transient(error),
        }
    }

    fn flush(&mut self) -> Result<(), ConnectionError> {
        let output = &mut self.state.session.output;
        if output.is_empty() {
            return Ok(());
        }
        match self.stream.write(output) {
            Ok(length) => {
                output.drain(..length);
                Ok(())
            }
            Err(error) => self.ignore_if_transient(error),
        }
    }

    fn ignore_if_transient(&self, error: io::Error) -> Result<(), ConnectionError> {
        if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) {
            Ok(())
        } else if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) {
            Err(self.closed())
        } else {
            Err(error.into())
        }
    }

    const fn closed(&self) -> ConnectionError {
        match self.state.session.established() {
            Some(_) => ConnectionError::Closed,
            None => ConnectionError::Rejected(self.state.local.ip()),
        }
    }

    /// Sends the differences from the announced routes to `routes`. While earlier messages wait for the
    /// socket, nothing is added to them, and the caller tries again later.
    pub(super) fn announce(
        &mut self,
        routes: Routes,
        settings: &BgpSettings,
        now: Instant,
    ) -> Result<(), ConnectionError> {
        let session = &mut self.state.session;
        let Some(negotiated) = session.established().filter(|_| session.output.is_empty()) else {
            return Ok(());
        };
        let refresh = std::mem::take(&mut session.needs_refresh);
        let builder = UpdateBuilder { settings, negotiated };
        let mut updates = builder.diff(&self.state.routes, &routes, refresh).map_err(SessionError::from)?;
        if std::mem::take(&mut self.needs_end_of_rib) {
            updates.extend(builder.end_of_rib().map_err(SessionError::from)?);
        }
        for update in updates {
            session.send(&Message::Update(update), now)?;
        }
        self.state.routes = routes;
        self.flush()
    }

    /// Returns whether the router has received all messages.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.state.session.output.is_empty() && bgp_socket::is_acknowledged(&self.stream)
    }

    /// Returns the events and the time for which [`Self::run`] waits.
    pub(super) fn interest(&self, now: Instant) -> (Option<PollFd<'_>>, Instant) {
        let session = &self.state.session;
        if now < self.read_at {
            return (None, self.read_at);
        }
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, !session.output.is_empty());
        (Some(PollFd::new(self.stream.as_fd(), events)), session.next_timeout())
    }

    /// Closes the connection, upon which the router drops its routes. The NOTIFICATION is only a courtesy, so
    /// errors are ignored.
    pub(super) fn close(mut self, notification: Option<Message>, now: Instant) {
        if notification.is_some_and(|message| self.state.session.send(&message, now).is_ok()) {
            let _ = self.flush();
        }
        // systemd may still have a copy of the descriptor.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}
