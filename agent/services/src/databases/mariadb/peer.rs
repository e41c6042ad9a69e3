//! Polls the other node's server in a background task, so that the control loop never waits for another host.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use agent_core::Instant;
use agent_core::replication::{Observation, Server};
use agent_kernel::clock;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::timeout;

use super::events;
use super::info::ServerInfo;
use super::login::Login;
use super::wire::{Session, WireError};

/// Query timeout, after which the server is considered down.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds of the polling interval. Only a switchover needs the lower one.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Minimum backoff after a failure.
const BACKOFF: Duration = Duration::from_millis(100);
/// Backoff during [`RESTART_TIME`] after a session has ended. The server may be a restarting primary, whose clients wait for this replica.
const RESTART_BACKOFF: Duration = Duration::from_millis(10);
const RESTART_TIME: Duration = Duration::from_secs(2);
/// Interval at which a primary's disabled events are queried.
const EVENTS_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(30);

/// The result of the last poll.
#[derive(Clone, Debug, Default)]
pub(super) enum PeerState {
    /// The server does not respond, or has not been polled yet.
    #[default]
    Unreachable,
    /// The server rejects this node, for the given reason.
    Refused(String),
    Up(Box<ServerInfo>),
}

impl PeerState {
    pub(super) fn info(&self) -> Option<&ServerInfo> {
        if let Self::Up(info) = self { Some(info) } else { None }
    }

    /// Returns the server's state if it is a primary that a replica may follow.
    pub(super) fn primary(&self) -> Option<&ServerInfo> {
        self.info().filter(|info| !info.is_read_only && info.can_be_primary && info.is_lossless)
    }
}

pub(super) struct Peer {
    shared: Rc<Shared>,
    task: AbortHandle,
}

struct Shared {
    login: RefCell<Login>,
    /// The time at which to reconnect, so that the session uses the current login and sees the current
    /// certificate.
    reconnect_at: Cell<Instant>,
    /// Set while the local replica needs a new connection to that server. The old session then must not hide
    /// that new ones hang.
    needs_connection: Cell<bool>,
    state: RefCell<PeerState>,
    /// The events that were disabled while that server was primary.
    disabled_events: RefCell<BTreeSet<String>>,
    events_queried_at: Cell<Instant>,
    interval: Cell<Duration>,
    waker: Notify,
    primary_changed: Notify,
}

impl Peer {
    pub(super) fn new(login: Login) -> Self {
        let shared = Rc::new(Shared {
            login: RefCell::new(login),
            reconnect_at: Cell::default(),
            needs_connection: Cell::default(),
            state: RefCell::default(),
            disabled_events: RefCell::default(),
            events_queried_at: Cell::default(),
            interval: Cell::new(BACKOFF),
            waker: Notify::new(),
            primary_changed: Notify::new(),
        });
        let task = spawn_local(run_poller(Rc::clone(&shared))).abort_handle();
        Self { shared, task }
    }

    pub(super) fn login(&self) -> Login {
        self.shared.login.borrow().clone()
    }

    /// Changes the login. The old session is kept until the new one works, so the file and the account can be
    /// changed in either order.
    pub(super) fn set_login(&self, login: Login) {
        if self.shared.login.replace(login) != *self.shared.login.borrow() {
            self.shared.reconnect_at.set(Instant::ZERO);
        }
    }

    /// Takes note of the local server's state.
    pub(super) fn update(&self, local: &Observation) {
        self.shared.needs_connection.set(matches!(local.server, Server::Replica(_)) && !local.is_streaming());
    }

    pub(super) fn state(&self) -> PeerState {
        self.shared.state.borrow().clone()
    }

    /// Returns when the server has become a primary, or has ceased to be one.
    pub(super) async fn primary_changed(&self) {
        self.shared.primary_changed.notified().await;
    }

    pub(super) fn disabled_events(&self) -> BTreeSet<String> {
        self.shared.disabled_events.borrow().clone()
    }

    pub(super) fn set_interval(&self, interval: Duration) {
        let interval = interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        if interval < self.shared.interval.replace(interval) {
            self.shared.waker.notify_one();
        }
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run_poller(shared: Rc<Shared>) {
    let mut restart_until = Instant::ZERO;
    loop {
        let error = match shared.connect().await {
            Ok(session) => {
                let error = shared.poll_until_error(session).await;
                restart_until = clock::now().after(RESTART_TIME);
                error
            }
            Err(error) => error,
        };
        if matches!(error, WireError::NoGreeting) {
            shared.publish(PeerState::Refused(format!(
                "{error}. It is hung, or waiting for DNS: `skip_name_resolve` prevents that"
            )));
        } else if error.is_refusal() {
            shared.publish(PeerState::Refused(error.to_string()));
            // Back off, because the server logs every rejected connection.
            tokio::time::sleep(INTERVAL_MAX).await;
        } else {
            shared.publish(PeerState::Unreachable);
            let may_restart = clock::now() < restart_until;
            shared
                .sleep(if may_restart { RESTART_BACKOFF } else { shared.interval.get().max(BACKOFF) })
                .await;
        }
    }
}

impl Shared {
    fn publish(&self, answer: PeerState) {
        let is_primary = answer.primary().is_some();
        if self.state.replace(answer).primary().is_some() != is_primary {
            self.primary_changed.notify_one();
        }
    }

    async fn connect(&self) -> Result<Session, WireError> {
        self.reconnect_at.set(clock::now().after(RECONNECT_INTERVAL));
        let login = self.login.borrow().clone();
        login.connect().await
    }

    /// Polls until the session fails, and returns the error.
    async fn poll_until_error(&self, mut session: Session) -> WireError {
        loop {
            let may_reconnect = clock::now() >= self.reconnect_at.get() && self.interval.get() > INTERVAL_MIN;
            if may_reconnect {
                match timeout(POLL_TIMEOUT, self.connect()).await {
                    Ok(Ok(fresh)) => std::mem::replace(&mut session, fresh).close().await,
                    Err(_) if self.needs_connection.get() => return WireError::Timeout,
                    Ok(Err(_)) | Err(_) => {}
                }
            }
            match timeout(POLL_TIMEOUT, self.poll_once(&mut session)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error,
                Err(_) => return WireError::Timeout,
            }
            tokio::select! {
                () = self.sleep(self.interval.get()) => {}
                error = session.closed() => return error,
            }
        }
    }

    async fn poll_once(&self, session: &mut Session) -> Result<(), WireError> {
        let info = ServerInfo::query(session).await?;
        // A new primary enables its events before it removes its old source.
        let is_established_primary = !info.is_read_only && info.replica_status.is_none();
        let now = info.queried_at;
        self.publish(PeerState::Up(Box::new(info)));
        if is_established_primary && now >= self.events_queried_at.get().after(EVENTS_INTERVAL) {
            self.events_queried_at.set(now);
            self.disabled_events.replace(events::disabled(session).await?);
        }
        Ok(())
    }

    async fn sleep(&self, interval: Duration) {
        let _ = timeout(interval, self.waker.notified()).await;
    }
}
