//! Manages the UDP sockets that send connection messages, one per link. Messages go to the heartbeat port, so
//! they pass the same firewall rules. They have a lower priority, so they never delay a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use agent_common::{LinkId, NodeId};
use agent_config::settings::{Cast, NetworkLink, Settings};
use agent_core::Instant;
use agent_kernel::net::configured_interface;
use agent_kernel::net::endpoint::{EndpointError, LinkEndpoint};
use agent_kernel::net::heartbeat_socket::{BindAddress, HeartbeatSocket, socket_address};
use socket2::SockAddr;

use crate::channels::clients::Leases;

/// Retry interval for a failed socket, whose interface may be absent.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct MessageSockets {
    settings: Arc<Settings>,
    links: Vec<LinkSocket>,
}

struct LinkSocket {
    id: LinkId,
    socket: Option<Socket>,
    /// Earliest time at which the socket is reopened.
    open_at: Instant,
}

struct Socket {
    channel: HeartbeatSocket,
    to: Vec<Destination>,
}

struct Destination {
    /// `None` for broadcast and multicast.
    node: Option<NodeId>,
    address: SockAddr,
}

impl MessageSockets {
    pub(super) fn new(settings: &Arc<Settings>) -> Self {
        let networks = settings.links.iter().filter(|link| link.network().is_some());
        let link_socket = |id| LinkSocket { id, socket: None, open_at: Instant::ZERO };
        Self { settings: Arc::clone(settings), links: networks.map(|link| link_socket(link.id)).collect() }
    }

    /// Sends a message to each of these nodes, on the first link on which it is reachable.
    pub(super) fn send(&mut self, frame: &[u8], mut pending: Vec<NodeId>, leases: &Leases, now: Instant) {
        for link in &mut self.links {
            let id = link.id;
            let is_reachable = |node: &NodeId| leases.links(*node).contains(id);
            if !pending.iter().any(is_reachable) {
                continue;
            }
            let Some(socket) = link.socket(&self.settings, now) else { continue };
            let mut is_sent = true;
            for to in &socket.to {
                if to.node.is_none_or(|node| pending.contains(&node) && is_reachable(&node)) {
                    is_sent &= socket.channel.send(frame, &to.address).is_ok();
                }
            }
            if is_sent {
                pending.retain(|node| !is_reachable(node));
            } else {
                link.socket = None;
                link.open_at = now.after(RETRY_AFTER);
            }
        }
    }
}

impl LinkSocket {
    fn socket(&mut self, settings: &Settings, now: Instant) -> Option<&Socket> {
        if self.socket.is_none() && now >= self.open_at {
            let link = settings.links.get(self.id.index()).and_then(|link| link.network());
            self.socket = link.and_then(|link| Socket::open(self.id, link, settings).ok());
            self.open_at = now.after(RETRY_AFTER);
        }
        self.socket.as_ref()
    }
}

impl Socket {
    fn open(id: LinkId, link: &NetworkLink, settings: &Settings) -> Result<Self, EndpointError> {
        // Treat a failed lookup as an absent interface.
        let found = configured_interface::look_up(&link.interface, settings).ok().flatten();
        let arrival = LinkEndpoint::for_link(id, link, settings, found.as_ref())?;
        let channel = HeartbeatSocket::open(
            &BindAddress { port: 0, ..arrival.bind_address(&link.cast) },
            false,
            false,
        )?;
        channel.yield_to_heartbeats()?;
        let to =
            |node, address| Destination { node, address: socket_address(address, link.port, arrival.index) };
        let to = match &link.cast {
            Cast::Unicast { addresses } => {
                let peers = NodeId::all().zip(addresses).filter(|(node, _)| *node != settings.me);
                peers.filter_map(|(node, address)| Some(to(Some(node), (*address)?))).collect()
            }
            Cast::Broadcast => vec![to(None, arrival.destination)],
            Cast::Multicast { group, ttl } => {
                channel.join(*group, arrival.source, *ttl)?;
                vec![to(None, arrival.destination)]
            }
        };
        Ok(Self { channel, to })
    }
}
