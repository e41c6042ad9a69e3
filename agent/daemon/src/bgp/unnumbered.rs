//! Finds the router on an unnumbered interface. Both ends send IPv6 router advertisements, and peer with the
//! link-local address from which they receive them.

use std::net::Ipv6Addr;
use std::time::Duration;

use agent_core::Instant;
use agent_kernel::net::router_discovery::DiscoverySocket;
use nix::net::if_::if_nametoindex;

use crate::bgp::connection::ConnectionError;

/// `RTR_SOLICITATION_INTERVAL`, which is also the least `MaxRtrAdvInterval` (RFC 4861, sections 10 and 6.2.1).
const SEND_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Discovery {
    interface: String,
    socket: Option<DiscoverySocket>,
    /// The sender of the last advertisement.
    router: Option<Ipv6Addr>,
    /// A missing router is no error before this time, because it may delay its reply.
    reply_due_at: Instant,
    pub(super) send_at: Instant,
}

impl Discovery {
    pub(super) fn new(interface: String, now: Instant) -> Self {
        Self { interface, socket: None, router: None, reply_due_at: now.after(SEND_INTERVAL), send_at: now }
    }

    /// Sends the messages that are due. Advertisements continue during a session, so that a router which restarts
    /// learns this node's address before this node notices.
    pub(super) fn run(&mut self, has_session: bool, now: Instant) {
        if now < self.send_at {
            return;
        }
        self.send_at = now.after(SEND_INTERVAL);
        // `router` reports a missing socket. Sending fails without a carrier, which the router's silence shows.
        if let Ok(socket) = self.receive() {
            let _ = socket.advertise();
            if !has_session {
                let _ = socket.solicit();
            }
        }
    }

    /// Returns the router's address, or `None` while its first advertisement is awaited.
    pub(super) fn router(&mut self, now: Instant) -> Result<Option<Ipv6Addr>, ConnectionError> {
        self.receive()?;
        if self.router.is_none() && now >= self.reply_due_at {
            return Err(ConnectionError::NoAdvertisement(self.interface.clone()));
        }
        Ok(self.router)
    }

    /// Reads the pending advertisements, and returns the socket. Opens a new one if the interface was recreated.
    fn receive(&mut self) -> Result<&DiscoverySocket, ConnectionError> {
        let index = if_nametoindex(self.interface.as_str())
            .map_err(|_| ConnectionError::NoInterface(self.interface.clone()))?;
        let current = self.socket.take().filter(|socket| socket.index() == index);
        let socket =
            current.map_or_else(|| DiscoverySocket::open(index), Ok).map_err(ConnectionError::Discovery)?;
        self.router = socket.last_advertiser().or(self.router);
        Ok(self.socket.insert(socket))
    }
}
