//! Maintains the BGP session with one router: connects, reconnects after a failure, and announces routes.
//!
//! ```text
//! Idle ── retry timer ──▶ Connect ── TCP handshake ──▶ Open (see session.rs)
//!   ▲                        │                           │
//!   └────────────────────────┴────────── error ──────────┘
//! ```

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::time::Duration;

use agent_api::bgp::{RouteStatus, SessionStatus};
use agent_api::states::SessionState;
use agent_api::states::Word::Known;
use agent_common::{Bid, GroupId};
use agent_config::bgp::{BgpSettings, RouterSettings};
use agent_config::secrets::{self, SecretsError};
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_kernel::net::bgp_socket::{self, ConnectError};
use nix::net::if_::if_nametoindex;
use nix::poll::{PollFd, PollFlags};
use rustbgpd_wire::notification::cease_subcode;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::bgp::bid::{Bids, SentBids};
use crate::bgp::connection::{Connection, ConnectionError, ConnectionState};
use crate::bgp::session::{Families, Negotiated, Parameters, SessionError, cease};
use crate::bgp::unnumbered::Discovery;
use crate::bgp::update::{Path, Routes};
use crate::bgp::uplink::{self, NextHops, Uplink};
use crate::channels::routes::PasswordHash;

/// Time for three SYNs. A new attempt is quicker than the kernel's further backoff.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The backoff doubles from the first to the second value. RFC 4271 suggests two minutes, which would be
/// downtime here.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// A connection that lasts this long resets the backoff.
const STABLE_TIME: Duration = Duration::from_secs(5);

/// The virtual IPs to announce, each with its group and bid.
pub(super) type WantedRoutes = BTreeMap<IpAddr, (GroupId, Bid)>;

/// The settings that cannot change without a new session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SessionKey {
    router: String,
    source: Option<IpAddr>,
    password: Option<PasswordHash>,
    parameters: Parameters,
}

impl SessionKey {
    fn new(settings: &RouterSettings, bgp: &BgpSettings, password: Option<PasswordHash>) -> Self {
        let BgpSettings { asn, router_id, hold_time, .. } = *bgp;
        let parameters = Parameters { asn, router_id, hold_time, router_asn: settings.asn };
        Self { router: settings.to_string(), source: settings.source, password, parameters }
    }
}

/// The handover state of one router.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedRouter {
    key: SessionKey,
    connection: Option<ConnectionState>,
    sent_bids: SentBids,
    established_count: u64,
}

#[derive(Debug)]
enum Transport {
    Idle { retry_at: Instant },
    Connect { stream: TcpStream, deadline: Instant },
    Open(Box<Connection>),
}

pub(super) struct Router {
    settings: RouterSettings,
    key: SessionKey,
    password: Option<Zeroizing<String>>,
    /// Only for unnumbered peering.
    discovery: Option<Discovery>,
    transport: Transport,
    families: Families,
    backoff: Duration,
    pub(super) sent_bids: SentBids,
    established_count: u64,
    /// The cause of the last failure, until the next session is established.
    error: Option<String>,
    /// The same for the last failure in the BGP protocol itself.
    session_error: Option<String>,
}

/// Reads a router's password, and returns it with its hash.
pub(super) fn read_password(
    router: &RouterSettings,
) -> Result<Option<(Zeroizing<String>, PasswordHash)>, SecretsError> {
    let Some(path) = &router.password_file else { return Ok(None) };
    let password = secrets::bgp_password(path)?;
    let hash = Sha256::digest(password.as_bytes()).into();
    Ok(Some((password, hash)))
}

/// Returns the routers whose sessions a change to `new` ends. `passwords` are those of the running sessions.
pub(super) fn changed(
    running: &BgpSettings,
    passwords: &[Option<PasswordHash>],
    new: &BgpSettings,
) -> Vec<String> {
    let new_keys = new.routers.iter().filter_map(|router| {
        Some(SessionKey::new(router, new, read_password(router).ok()?.map(|(_, hash)| hash)))
    });
    let new_keys: Vec<SessionKey> = new_keys.collect();
    let keys =
        running.routers.iter().zip(passwords).map(|(router, hash)| SessionKey::new(router, running, *hash));
    keys.filter(|key| !new_keys.contains(key)).map(|key| key.router).collect()
}

/// Hands the saved sessions to their routers, and ends those whose settings have changed.
pub(super) fn resume_all(
    routers: &mut [Router],
    saved: Vec<SavedRouter>,
    mut streams: Vec<TcpStream>,
    now: Instant,
) {
    for SavedRouter { key, connection, sent_bids, established_count } in saved {
        let was_established = connection.is_some();
        let mut connection = connection.and_then(|state| Connection::resume(state, &mut streams));
        if let Some(router) = routers.iter_mut().find(|router| router.key.router == key.router) {
            router.sent_bids = sent_bids;
            router.established_count = established_count;
            match connection.take_if(|_| router.key == key && router.error.is_none()) {
                Some(connection) => router.transport = Transport::Open(Box::new(connection)),
                None if was_established => router.sent_bids.dropped_by(now.after(key.parameters.hold_time)),
                None => {}
            }
        }
        if let Some(connection) = connection {
            connection.close(Some(cease(cease_subcode::OTHER_CONFIGURATION_CHANGE)), now);
        }
    }
}

impl Router {
    /// Reads the password. If that fails, the router is never contacted.
    pub(super) fn new(settings: &RouterSettings, bgp: &BgpSettings, now: Instant) -> Self {
        let read = read_password(settings);
        let error = read.as_ref().err().map(|error| format!("{error}, then run `xbeat reload`"));
        let (password, hash) = read.unwrap_or_default().unzip();
        let unnumbered = settings.interface.clone().filter(|_| settings.address.is_none());
        Self {
            settings: settings.clone(),
            key: SessionKey::new(settings, bgp, hash),
            password,
            discovery: unnumbered.map(|interface| Discovery::new(interface, now)),
            transport: Transport::Idle { retry_at: if error.is_some() { Instant::NEVER } else { now } },
            families: Families::Both,
            backoff: RETRY_MIN,
            sent_bids: SentBids::new(now.after(bgp.hold_time)),
            established_count: 0,
            error,
            session_error: None,
        }
    }

    /// Returns the handover state, and the socket of an established session.
    pub(super) fn suspend(mut self, now: Instant) -> (SavedRouter, Option<TcpStream>) {
        let (connection, stream) = self.take_connection().and_then(|open| open.suspend(now)).unzip();
        let Self { key, sent_bids, established_count, .. } = self;
        (SavedRouter { key, connection, sent_bids, established_count }, stream)
    }

    pub(super) fn shut_down(mut self, now: Instant) {
        if let Some(connection) = self.take_connection() {
            connection.close(Some(cease(cease_subcode::ADMINISTRATIVE_SHUTDOWN)), now);
        }
    }

    /// Does all that is due, and makes the router's routes equal `wanted`. `None` leaves them as they are.
    pub(super) fn run(
        &mut self,
        wanted: Option<&WantedRoutes>,
        bgp: &BgpSettings,
        settings: &Settings,
        now: Instant,
    ) {
        let result = self.advance(settings, now);
        if let Err(error) =
            result.and_then(|()| wanted.map_or(Ok(()), |wanted| self.announce(wanted, bgp, now)))
        {
            self.fail(&error, bgp, now);
        }
        let connection = self.transport.connection();
        self.sent_bids.confirm(|| connection.is_none_or(Connection::is_acknowledged), now);
    }

    fn advance(&mut self, settings: &Settings, now: Instant) -> Result<(), ConnectionError> {
        let was_established = self.negotiated().is_some();
        if let Some(discovery) = &mut self.discovery {
            discovery.run(was_established, now);
        }
        match &mut self.transport {
            Transport::Idle { retry_at } if now < *retry_at => {}
            Transport::Idle { .. } => {
                self.transport = match self.address(now)? {
                    Some(address) => Transport::Connect {
                        stream: self.connect(address, settings)?,
                        deadline: now.after(CONNECT_TIMEOUT),
                    },
                    None => Transport::Idle { retry_at: now.after(RETRY_MIN) },
                };
            }
            Transport::Connect { stream, .. } if stream.peer_addr().is_ok() => {
                let connection =
                    Connection::new(stream.try_clone()?, self.key.parameters, self.families, now)?;
                self.transport = Transport::Open(Box::new(connection));
            }
            Transport::Connect { stream, deadline } => match stream.take_error()? {
                Some(error) if error.kind() == std::io::ErrorKind::TimedOut => {
                    return Err(ConnectionError::NoReply);
                }
                Some(error) => return Err(ConnectError::Io(error).into()),
                None if now >= *deadline => return Err(ConnectionError::NoReply),
                None => {}
            },
            Transport::Open(connection) => connection.run(now)?,
        }
        if !was_established && self.negotiated().is_some() {
            self.established_count += 1;
            self.error = None;
            self.session_error = None;
            self.sent_bids.dropped_by(now);
            self.find_uplink(settings)?;
        }
        Ok(())
    }

    /// Returns the router's address, or `None` while it is being discovered.
    fn address(&mut self, now: Instant) -> Result<Option<IpAddr>, ConnectionError> {
        match &mut self.discovery {
            Some(discovery) => Ok(discovery.router(now)?.map(IpAddr::V6)),
            None => Ok(self.settings.address),
        }
    }

    fn connect(&self, address: IpAddr, settings: &Settings) -> Result<TcpStream, ConnectionError> {
        let mut address = SocketAddr::new(address, self.settings.port);
        if let (SocketAddr::V6(address), Some(name)) = (&mut address, &self.settings.interface) {
            let index =
                if_nametoindex(name.as_str()).map_err(|_| ConnectionError::NoInterface(name.clone()))?;
            address.set_scope_id(index);
        }
        let source = uplink::source(&self.settings, settings);
        let password = self.password.as_ref().map(|password| password.as_bytes());
        Ok(bgp_socket::connect(address, source, password, self.key.parameters.hold_time)?)
    }

    fn announce(
        &mut self,
        wanted: &WantedRoutes,
        bgp: &BgpSettings,
        now: Instant,
    ) -> Result<(), ConnectionError> {
        let next_hops = self.next_hops();
        let Transport::Open(connection) = &mut self.transport else { return Ok(()) };
        let mut routes = Routes::new();
        let mut bids = Bids::new();
        for (&address, &(group, bid)) in wanted {
            if let Some(next_hop) = next_hops.for_address(address) {
                routes.insert(address, Path { next_hop, bid });
                bids.insert(group, bid);
            }
        }
        self.sent_bids.announced(bids, now);
        connection.announce(routes, bgp, now)
    }

    fn fail(&mut self, error: &ConnectionError, bgp: &BgpSettings, now: Instant) {
        if let Some(negotiated) = self.negotiated() {
            // Even a TCP reset may come from a firewall, so only a NOTIFICATION proves that the router knows.
            let is_certain = matches!(error, ConnectionError::Session(SessionError::Notified { .. }));
            // A router that has failed leaves the route with its own neighbors.
            let lifetime = negotiated.hold_time.max(bgp.bid_time);
            self.sent_bids.dropped_by(if is_certain { now } else { now.after(lifetime) });
            // The session may have ended because another family was enabled.
            self.families = Families::Both;
        }
        if let Some(connection) = self.take_connection() {
            if now.since(connection.state.connected_at) >= STABLE_TIME {
                self.backoff = RETRY_MIN;
            }
            if matches!(error, ConnectionError::Session(error) if error.is_unsupported_capability()) {
                self.families = self.families.after_refusal(connection.state.local.is_ipv6());
            }
            connection.close(
                if let ConnectionError::Session(error) = error { error.notification() } else { None },
                now,
            );
        }
        self.transport = Transport::Idle { retry_at: now.after(self.backoff) };
        self.backoff = RETRY_MAX.min(self.backoff * 2);
        self.record_error(error);
    }

    /// Keeps the cause of a failed session while the router rejects new ones because of it, as BIRD does for
    /// a minute.
    fn record_error(&mut self, error: &ConnectionError) {
        if let ConnectionError::Session(error) = error {
            self.session_error = Some(error.to_string());
        }
        self.error = Some(match (error, &self.session_error) {
            (ConnectionError::Rejected(_) | ConnectionError::Connect(_), Some(earlier)) => {
                format!("{earlier}; since then, {error}")
            }
            (_, _) => error.to_string(),
        });
    }

    fn take_connection(&mut self) -> Option<Box<Connection>> {
        match std::mem::replace(&mut self.transport, Transport::Idle { retry_at: Instant::NEVER }) {
            Transport::Open(connection) => Some(connection),
            Transport::Idle { .. } | Transport::Connect { .. } => None,
        }
    }

    /// Reads the carrier and the addresses of the session's interface again.
    pub(super) fn find_uplink(&mut self, settings: &Settings) -> std::io::Result<()> {
        if let Transport::Open(connection) = &mut self.transport {
            connection.uplink = Uplink::find(connection.state.local.ip(), &self.settings, settings)?;
        }
        Ok(())
    }

    /// Returns whether a change of the interface with this index may affect the session.
    pub(super) fn depends_on(&self, index: u32) -> bool {
        self.transport.connection().is_some_and(|connection| [0, index].contains(&connection.uplink.index))
    }

    fn negotiated(&self) -> Option<Negotiated> {
        self.transport.connection()?.state.session.established()
    }

    pub(super) fn next_hops(&self) -> NextHops {
        let Some((connection, negotiated)) = self.transport.connection().zip(self.negotiated()) else {
            return NextHops::default();
        };
        connection.uplink.next_hops(&self.settings.next_hops, connection.state.local.ip(), negotiated)
    }

    /// Returns the next hops through which clients could reach this node now. Without a carrier there are
    /// none, but the session is kept in case the carrier returns within the hold time.
    pub(super) fn usable_next_hops(&self) -> NextHops {
        let has_carrier = self.transport.connection().is_some_and(|connection| connection.uplink.has_carrier);
        if has_carrier { self.next_hops() } else { NextHops::default() }
    }

    /// Returns the events and the time for which [`Self::run`] waits.
    pub(super) fn interest(&self, now: Instant) -> (Option<PollFd<'_>>, Instant) {
        let (events, due) = match &self.transport {
            Transport::Idle { retry_at } => (None, *retry_at),
            Transport::Connect { stream, deadline } => {
                (Some(PollFd::new(stream.as_fd(), PollFlags::POLLOUT)), *deadline)
            }
            Transport::Open(connection) => connection.interest(now),
        };
        let send_at = self.discovery.as_ref().map_or(Instant::NEVER, |discovery| discovery.send_at);
        (events, due.min(self.sent_bids.confirm_at).min(send_at))
    }

    pub(super) const fn password_hash(&self) -> Option<PasswordHash> {
        self.key.password
    }

    pub(super) fn status(&self, now: Instant) -> SessionStatus {
        let mut status = SessionStatus {
            router: self.key.router.clone(),
            state: Known(self.transport.state()),
            established_count: self.established_count,
            error: self.error.clone(),
            ..SessionStatus::default()
        };
        let Some((connection, negotiated)) = self.transport.connection().zip(self.negotiated()) else {
            return status;
        };
        let NextHops { ipv4, ipv6 } = self.usable_next_hops();
        status.asn = Some(negotiated.router_asn);
        status.uptime = Some(now.since(connection.state.connected_at));
        status.hold_time = Some(negotiated.hold_time);
        for (family, next_hop) in [("ipv4", ipv4), ("ipv6", ipv6)] {
            if let Some(next_hop) = next_hop {
                status.families.push(family.to_owned());
                status.next_hops.push(next_hop.to_string());
            }
        }
        for (address, path) in &connection.state.routes {
            status.routes.push(RouteStatus { address: address.to_string(), bid: path.bid });
        }
        if !connection.uplink.has_carrier {
            let local = connection.state.local.ip();
            status.error = Some(format!("its local address {local} is on no interface with a carrier"));
        }
        status
    }
}

impl Transport {
    fn connection(&self) -> Option<&Connection> {
        match self {
            Self::Open(connection) => Some(connection),
            Self::Idle { .. } | Self::Connect { .. } => None,
        }
    }

    fn state(&self) -> SessionState {
        match self {
            Self::Idle { .. } => SessionState::Idle,
            Self::Connect { .. } => SessionState::Connect,
            Self::Open(connection) => connection.state.session.state(),
        }
    }
}
