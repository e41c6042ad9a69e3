//! Manages the sockets of the UDP links: the socket that each link sends from, its destinations, and its
//! receive addresses. Sockets are opened when their interface appears; sending does not allocate.

use std::iter;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use agent_common::ids::MAX_LINKS;
use agent_common::{Addresses, LinkId, LinkSet, NodeId, NodeSet};
use agent_config::settings::{Cast, NetworkLink, ReceiveMode, Settings};
use agent_core::Instant;
use agent_kernel::net::address::LOOPBACK;
use agent_kernel::net::endpoint::{EndpointError, LinkEndpoint};
use agent_kernel::net::heartbeat_socket::{BindAddress, HeartbeatSocket, socket_address};
use socket2::SockAddr;

use crate::channels::stats::Stats;

/// The sending socket and the destinations of a link.
struct SendPath {
    socket: usize,
    to: Vec<Destination>,
    /// The peers that have reported since the last heartbeat that they receive this node on this link.
    confirmed: NodeSet,
}

struct Destination {
    /// `None` for broadcast and multicast.
    node: Option<NodeId>,
    address: SockAddr,
    /// The address that the node advertises, if it differs from the configured one because one of the two
    /// configurations is outdated.
    moved_to: Option<SockAddr>,
    /// A socket for this peer alone, so that packets queued for a dead peer do not block the others.
    sender: Option<HeartbeatSocket>,
}

pub struct Socket {
    pub channel: HeartbeatSocket,
    /// Set if heartbeats are expected elsewhere: at the eBPF program, or on the link's own interface.
    pub is_fallback: bool,
    /// Set if the socket wakes the realtime thread and is read in every iteration. A fallback socket becomes
    /// active with its first heartbeat.
    pub is_active: bool,
    /// The receive addresses of the links that share this socket.
    pub arrivals: Vec<LinkEndpoint>,
    /// Everything that arrived before this moment has been read.
    pub read_until: Instant,
    binding: BindAddress,
}

/// The sockets on one interface, and the links that use them. The realtime thread neither opens nor closes them.
pub struct InterfaceSockets {
    sockets: Vec<Socket>,
    paths: [Option<SendPath>; MAX_LINKS],
}

/// The sockets of all links, by interface in the order of [`Settings::link_interfaces`].
#[derive(Default)]
pub struct LinkSockets {
    interfaces: [Option<Box<InterfaceSockets>>; MAX_LINKS],
}

impl Socket {
    const fn new(channel: HeartbeatSocket, binding: BindAddress, is_fallback: bool) -> Self {
        Self {
            channel,
            is_fallback,
            is_active: !is_fallback,
            arrivals: Vec::new(),
            read_until: Instant::ZERO,
            binding,
        }
    }

    /// Opens a socket for this socket's heartbeats that arrive on other interfaces. It is optional, and
    /// another program may have bound the port.
    fn catch_all(&self, settings: &Settings) -> Option<Self> {
        let arrival = self.arrivals.first()?;
        if !may_arrive_elsewhere(settings, network_of(settings, arrival)?, arrival) {
            return None;
        }
        let channel = self.channel.open_catch_all(&self.binding).ok()?;
        let mut catch_all = Self::new(channel, BindAddress { interface: None, ..self.binding.clone() }, true);
        catch_all.arrivals =
            self.arrivals.iter().map(|arrival| LinkEndpoint { is_routed: true, ..arrival.clone() }).collect();
        Some(catch_all)
    }
}

impl InterfaceSockets {
    /// Opens the sockets for `arrivals`, which are all on one interface. Skips links that fail, and returns
    /// their errors.
    pub fn open(
        settings: &Settings,
        arrivals: &[LinkEndpoint],
        mode: ReceiveMode,
    ) -> (Self, Vec<(LinkId, EndpointError)>) {
        let mut sockets = Self::empty();
        let mut errors = Vec::new();
        let bindings = bindings_for(settings, arrivals);
        for arrival in arrivals {
            let Some(link) = network_of(settings, arrival) else { continue };
            let receives = mode == ReceiveMode::Socket;
            if let Err(error) = sockets.open_link(settings, link, arrival, receives, &bindings) {
                errors.push((arrival.link, error));
            }
        }
        let catch_alls: Vec<Socket> =
            sockets.sockets.iter().filter_map(|socket| socket.catch_all(settings)).collect();
        sockets.sockets.extend(catch_alls);
        (sockets, errors)
    }

    /// Returns whether the socket of any `missing` link could be opened now, alongside those of the other
    /// links.
    pub fn can_open(
        settings: &Settings,
        arrivals: &[LinkEndpoint],
        missing: impl Fn(&LinkEndpoint) -> bool,
    ) -> bool {
        let bindings = bindings_for(settings, arrivals);
        arrivals.iter().filter(|arrival| missing(arrival)).any(|arrival| {
            let link = network_of(settings, arrival);
            link.is_some_and(|link| {
                Self::empty().open_link(settings, link, arrival, false, &bindings).is_ok()
            })
        })
    }

    const fn empty() -> Self {
        Self { sockets: Vec::new(), paths: [const { None }; MAX_LINKS] }
    }

    fn open_link(
        &mut self,
        settings: &Settings,
        link: &NetworkLink,
        arrival: &LinkEndpoint,
        receives: bool,
        bindings: &[BindAddress],
    ) -> Result<(), EndpointError> {
        let binding = arrival.bind_address(&link.cast);
        let shared = bindings.iter().any(|other| overlap(other, &binding));
        let known = self.sockets.iter().position(|socket| socket.binding == binding);
        let socket = match known {
            Some(known) => known,
            None => {
                let channel = HeartbeatSocket::open(&binding, true, shared)?;
                self.sockets.push(Socket::new(channel, binding, !receives));
                self.sockets.len() - 1
            }
        };
        let Some(opened) = self.sockets.get_mut(socket) else { return Ok(()) };
        if let Cast::Multicast { group, ttl } = &link.cast {
            opened.channel.join(*group, arrival.source, *ttl)?;
        }
        let mut to = destinations(settings, link, arrival);
        for peer in to.iter_mut().filter(|to| to.node.is_some()) {
            peer.sender = Some(opened.channel.open_sender(&opened.binding, shared)?);
        }
        opened.arrivals.push(arrival.clone());
        if let Some(path) = self.paths.get_mut(arrival.link.index()) {
            *path = Some(SendPath { socket, to, confirmed: NodeSet::EMPTY });
        }
        Ok(())
    }

    /// Returns the links that have a socket.
    pub fn usable(&self) -> LinkSet {
        LinkId::all().filter(|link| self.has(*link)).collect()
    }

    pub fn receiving(&self) -> impl Iterator<Item = &Socket> {
        self.sockets.iter().filter(|socket| socket.is_active)
    }

    fn has(&self, link: LinkId) -> bool {
        self.paths.get(link.index()).is_some_and(Option::is_some)
    }

    fn path_mut(&mut self, link: LinkId) -> Option<(&mut SendPath, &Socket)> {
        let path = self.paths.get_mut(link.index())?.as_mut()?;
        let socket = self.sockets.get(path.socket)?;
        Some((path, socket))
    }
}

impl Destination {
    const fn new(node: Option<NodeId>, address: SockAddr) -> Self {
        Self { node, address, moved_to: None, sender: None }
    }

    fn addresses(&self) -> impl Iterator<Item = &SockAddr> {
        iter::once(&self.address).chain(&self.moved_to)
    }
}

impl LinkSockets {
    /// Replaces the sockets of the interface at `position`, and returns the old ones.
    pub fn replace(
        &mut self,
        position: usize,
        sockets: Option<Box<InterfaceSockets>>,
    ) -> Option<Box<InterfaceSockets>> {
        match self.interfaces.get_mut(position) {
            Some(known) => std::mem::replace(known, sockets),
            None => sockets,
        }
    }

    pub fn receiving(&self) -> impl Iterator<Item = &Socket> {
        self.interfaces.iter().flatten().flat_map(|interface| interface.receiving())
    }

    pub fn sockets_mut(&mut self) -> impl Iterator<Item = &mut Socket> {
        self.interfaces.iter_mut().flatten().flat_map(|interface| interface.sockets.iter_mut())
    }

    /// Records the addresses that `node` advertises for its links. Its configuration may be newer or older
    /// than this node's, so frames go to both addresses.
    pub fn update_peer_addresses(&mut self, node: NodeId, addresses: &Addresses) {
        for (link, address) in LinkId::all().zip(addresses) {
            let Some(address) = address else { continue };
            if let Some((path, Socket { binding, .. })) = self.path_mut(link) {
                let advertised = socket_address(*address, binding.port, binding.index);
                let known = path.to.iter_mut().filter(|to| to.node == Some(node));
                known.for_each(|to| to.moved_to = (to.address != advertised).then(|| advertised.clone()));
            }
        }
    }

    /// Records that `node` receives this node on `link`, so that the next heartbeat confirms its neighbour entry.
    /// An acknowledgement is no such proof: another link may have carried the heartbeat, while this one sends
    /// to an outdated MAC address.
    pub fn confirm(&mut self, node: NodeId, link: LinkId) {
        if let Some((path, _)) = self.path_mut(link) {
            path.confirmed.insert(node);
        }
    }

    fn path_mut(&mut self, link: LinkId) -> Option<(&mut SendPath, &Socket)> {
        self.interfaces.iter_mut().flatten().find_map(|interface| interface.path_mut(link))
    }

    /// Sends a frame to every destination of `link`. Returns whether at least one send succeeded.
    pub fn send(&mut self, link: LinkId, frame: &[u8], stats: &Stats) -> bool {
        let Some((path, socket)) = self.path_mut(link) else { return false };
        let confirmed = std::mem::take(&mut path.confirmed);
        let (mut sent, mut failed, mut errno) = (0, 0, 0);
        for to in &path.to {
            let channel = to.sender.as_ref().unwrap_or(&socket.channel);
            // Of two addresses, it is unknown which one works.
            let is_confirmed = to.moved_to.is_none() && to.node.is_some_and(|node| confirmed.contains(node));
            let send = if is_confirmed { HeartbeatSocket::send_confirmed } else { HeartbeatSocket::send };
            for address in to.addresses() {
                match send(channel, frame, address) {
                    Ok(()) => sent += 1,
                    Err(error) => {
                        failed += 1;
                        errno = error.raw_os_error().unwrap_or(0);
                    }
                }
            }
        }
        if let Some(last) = stats.send_error.get(link.index()) {
            last.store(errno, Ordering::Relaxed);
        }
        if let Some(count) = stats.sent.get(link.index()) {
            count.fetch_add(sent, Ordering::Relaxed);
        }
        if failed > 0
            && let Some(count) = stats.send_failed.get(link.index())
        {
            count.fetch_add(failed, Ordering::Relaxed);
        }
        sent > 0 || path.to.is_empty()
    }
}

/// Returns whether the link gets a catch-all socket for the other interfaces. Such a socket would prevent a
/// link with a wildcard address from binding the port.
fn may_arrive_elsewhere(settings: &Settings, link: &NetworkLink, arrival: &LinkEndpoint) -> bool {
    let mut on_port =
        settings.links.iter().filter_map(|other| other.network()).filter(|other| other.port == link.port);
    let is_exact = on_port
        .all(|other| matches!(other.cast, Cast::Unicast { .. }) && (other == link || !settings.is_witness()));
    let is_link_local = matches!(arrival.destination, IpAddr::V6(v6) if v6.is_unicast_link_local());
    is_exact && !is_link_local && !arrival.is_wildcard() && arrival.index != LOOPBACK
}

/// Returns whether binding both sockets would conflict.
fn overlap(one: &BindAddress, other: &BindAddress) -> bool {
    one != other
        && one.port == other.port
        && one.index == other.index
        && one.local.is_ipv4() == other.local.is_ipv4()
        && (one.local.is_unspecified() || other.local.is_unspecified())
}

fn bindings_for(settings: &Settings, arrivals: &[LinkEndpoint]) -> Vec<BindAddress> {
    arrivals
        .iter()
        .filter_map(|arrival| Some(arrival.bind_address(&network_of(settings, arrival)?.cast)))
        .collect()
}

fn network_of<'s>(settings: &'s Settings, arrival: &LinkEndpoint) -> Option<&'s NetworkLink> {
    settings.links.get(arrival.link.index())?.network()
}

fn destinations(settings: &Settings, link: &NetworkLink, arrival: &LinkEndpoint) -> Vec<Destination> {
    let to = |node, address| Destination::new(node, socket_address(address, link.port, arrival.index));
    match &link.cast {
        Cast::Unicast { addresses } => {
            let peers = NodeId::all().zip(addresses).filter(|(node, _)| *node != settings.me);
            peers.filter_map(|(node, address)| Some(to(Some(node), (*address)?))).collect()
        }
        Cast::Broadcast | Cast::Multicast { .. } => vec![to(None, arrival.destination)],
    }
}

#[cfg(test)]
mod tests {
    use super::{BindAddress, overlap};

    #[test]
    fn unicast_and_broadcast_of_one_interface_and_port_overlap() {
        let binding = |local: &str, index, port| BindAddress {
            interface: Some("eth0".to_owned()),
            index,
            local: local.parse().expect("an address"),
            port,
        };
        let any = binding("0.0.0.0", 2, 694);
        assert!(overlap(&any, &binding("10.0.0.1", 2, 694)));
        assert!(!overlap(&any, &any.clone()), "the same socket serves both links");
        assert!(!overlap(&any, &binding("10.0.0.1", 3, 694)));
        assert!(!overlap(&any, &binding("10.0.0.1", 2, 695)));
        assert!(!overlap(&any, &binding("fe80::1", 2, 694)));
        assert!(!overlap(&binding("10.0.0.2", 2, 694), &binding("10.0.0.1", 2, 694)));
    }
}
