//! Speeds up neighbour resolution (ARP, NDP) for peers after an interface regains its carrier.
//!
//! The kernel flushes its neighbour entries when the carrier is lost. The next heartbeat triggers a new
//! request for each peer, but the kernel retries only after a second (`retrans_time`). So unresolved entries
//! are deleted for a while, which makes each heartbeat trigger a new request.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use agent_config::settings::{Cast, LinkSettings, Settings};
use agent_core::Instant;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use nix::errno::Errno;
use tracing::{debug, warn};

use crate::netlink::{Netlink, Request, RequestError};

/// A switch may not forward immediately after the carrier returns, and the peer's carrier may return a moment
/// later.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Number of attempts after the carrier returns. Peers that are still unresolved are left to the kernel.
const ATTEMPTS: u8 = 15;

/// Interval and number of the checks whether another host has replied for an address.
const REPLY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPLY_POLLS: u32 = 20;
/// The port of the discard protocol (RFC 863).
const DISCARD: u16 = 9;

pub struct Neighbours {
    netlink: Option<Netlink>,
    pending: Vec<Resolution>,
}

/// The peers on one interface that are being resolved.
struct Resolution {
    index: u32,
    peers: Vec<IpAddr>,
    attempts_left: u8,
    next_attempt: Instant,
}

impl Neighbours {
    pub fn open() -> Self {
        let netlink = Netlink::open()
            .inspect_err(|error| {
                warn!("cannot open a netlink socket, so peers may be reached a second late after a link outage: {error}")
            })
            .ok();
        Self { netlink, pending: Vec::new() }
    }

    /// Starts resolving `peers` after interface `index` has regained its carrier.
    pub fn start_resolving(&mut self, index: u32, peers: Vec<IpAddr>, now: Instant) {
        self.forget(index);
        if !peers.is_empty() {
            self.pending.push(Resolution { index, peers, attempts_left: ATTEMPTS, next_attempt: now });
        }
        self.poll(now);
    }

    /// Stops resolving on an interface that has lost its carrier.
    pub fn forget(&mut self, index: u32) {
        self.pending.retain(|resolution| resolution.index != index);
    }

    /// Returns when [`Self::poll`] is next due.
    pub fn due(&self) -> Instant {
        self.pending.iter().map(|resolution| resolution.next_attempt).min().unwrap_or(Instant::NEVER)
    }

    pub fn poll(&mut self, now: Instant) {
        let Some(netlink) = &mut self.netlink else {
            self.pending.clear();
            return;
        };
        self.pending.retain_mut(|resolution| {
            if resolution.next_attempt > now {
                return true;
            }
            resolution.attempts_left = resolution.attempts_left.saturating_sub(1);
            resolution.next_attempt = now.after(RETRY_INTERVAL);
            match resolution.flush_unresolved(netlink) {
                Ok(resolved) => resolved < resolution.peers.len() && resolution.attempts_left > 0,
                Err(error) => {
                    debug!("cannot retry neighbour resolution on interface {}: {error}", resolution.index);
                    false
                }
            }
        });
    }
}

impl Resolution {
    /// Deletes the peers' unresolved entries, and returns the number of resolved peers.
    fn flush_unresolved(&self, netlink: &mut Netlink) -> Result<usize, RequestError> {
        let found = entries(netlink, self.index)?;
        let mut resolved = 0;
        for peer in &self.peers {
            let Some((_, state)) = found.iter().find(|(address, _)| address == peer) else { continue };
            // A static entry is permanent, and counts as resolved.
            if [NeighbourState::Incomplete, NeighbourState::Failed].contains(state) {
                debug!("resolving {peer} again on interface {}", self.index);
                match netlink.execute(Request::DeleteNeighbour { index: self.index, address: *peer }) {
                    // ENOENT: the entry has disappeared meanwhile.
                    Ok(()) | Err(RequestError::Refused(Errno::ENOENT, _)) => {}
                    Err(error) => return Err(error),
                }
            } else if *state != NeighbourState::None {
                resolved += 1;
            }
        }
        Ok(resolved)
    }
}

/// Returns whether another host replies for `address` on an interface.
pub fn is_in_use(address: IpAddr, interface: &str) -> io::Result<bool> {
    let index = nix::net::if_::if_nametoindex(interface)?;
    let mut netlink = Netlink::open()?;
    // A stale entry may refer to a host that is gone. The request fails if there is no entry.
    let _ = netlink.execute(Request::DeleteNeighbour { index, address });
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Sending any datagram makes the kernel resolve the neighbour.
    UdpSocket::bind((any, 0))?.send_to(&[], (address, DISCARD))?;
    for _ in 0..REPLY_POLLS {
        std::thread::park_timeout(REPLY_POLL_INTERVAL);
        let found = entries(&mut netlink, index)?;
        match found.iter().find(|(known, _)| *known == address) {
            Some((_, NeighbourState::Failed)) | None => return Ok(false),
            Some((_, NeighbourState::Incomplete | NeighbourState::None)) => {}
            Some(_) => return Ok(true),
        }
    }
    Ok(false)
}

/// Returns the peer addresses of the unicast links on an interface. Broadcast and multicast need no neighbour
/// entries.
pub fn peers(settings: &Settings, interface: &str) -> Vec<IpAddr> {
    let mut peers = Vec::new();
    let links = settings.links.iter().filter_map(LinkSettings::network);
    for link in links.filter(|link| link.interface == interface && link.cast.reaches(settings.me)) {
        match &link.cast {
            Cast::Unicast { addresses } => {
                let me = settings.me.index();
                let others = addresses.iter().enumerate().filter(|(node, _)| *node != me);
                peers.extend(others.filter_map(|(_, address)| *address));
            }
            Cast::Broadcast | Cast::Multicast { .. } => {}
        }
    }
    // Two links with different ports may share a peer address.
    peers.sort_unstable();
    peers.dedup();
    peers
}

/// Returns the neighbour entries of an interface. Older kernels can only dump those of all interfaces.
fn entries(netlink: &mut Netlink, index: u32) -> Result<Vec<(IpAddr, NeighbourState)>, RequestError> {
    let all = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
    Ok(netlink.query(&all, NLM_F_DUMP)?.iter().filter_map(|message| entry(message, index)).collect())
}

fn entry(message: &RouteNetlinkMessage, index: u32) -> Option<(IpAddr, NeighbourState)> {
    let RouteNetlinkMessage::NewNeighbour(found) = message else { return None };
    let address = found.attributes.iter().find_map(|attribute| {
        if let NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) = attribute {
            Some(IpAddr::V4(*v4))
        } else if let NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) = attribute {
            Some(IpAddr::V6(*v6))
        } else {
            None
        }
    })?;
    (found.header.ifindex == index).then_some((address, found.header.state))
}

#[cfg(test)]
mod tests {
    use super::{ATTEMPTS, Neighbours, entries, peers};
    use std::net::{IpAddr, UdpSocket};
    use std::process::Command;
    use std::time::Duration;

    use agent_core::Instant;
    use netlink_packet_route::neighbour::NeighbourState;
    use nix::sched::{CloneFlags, unshare};

    use crate::netlink::Netlink;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn the_peers_of_an_interface_are_those_of_its_unicast_links() {
        let text = "[cluster]\nname = \"m\"\nnode = \"b\"\n[[node]]\nname = \"a\"\n[[node]]\nname = \"b\"\n\
                    [[node]]\nname = \"c\"\n\
                    [[link]]\ntype = \"ucast\"\ninterface = \"eth0\"\n\
                    peers = { a = \"10.0.0.1\", b = \"10.0.0.2\", c = \"10.0.0.3\" }\n\
                    [[link]]\ntype = \"ucast\"\ninterface = \"eth1\"\n\
                    peers = { a = \"fd77::1\", b = \"fd77::2\", c = \"none\" }\n\
                    [[link]]\ntype = \"bcast\"\ninterface = \"eth2\"\n";
        let (settings, _) = agent_config::parse("m.toml", text, "b").unwrap();
        assert_eq!(peers(&settings, "eth0"), [address("10.0.0.1"), address("10.0.0.3")]);
        assert_eq!(peers(&settings, "eth1"), [address("fd77::1")]);
        assert_eq!(peers(&settings, "eth2"), Vec::<IpAddr>::new());
        assert_eq!(peers(&settings, "eth3"), Vec::<IpAddr>::new());
    }

    #[test]
    fn only_unresolved_entries_of_peers_are_deleted() {
        let ip = |args: &str| {
            Command::new("ip").args(args.split(' ')).status().is_ok_and(|status| status.success())
        };
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add far type veth peer name near") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        assert!(ip("link set far up") && ip("link set near up") && ip("addr add 10.9.0.1/24 dev near"));
        assert!(ip("addr add fd79::1/64 dev near nodad"));
        assert!(ip("neigh add 10.9.0.2 dev near lladdr 02:00:00:00:00:02 nud permanent"));
        assert!(ip("neigh add 10.9.0.3 dev near lladdr 02:00:00:00:00:03 nud stale"));
        let index = nix::net::if_::if_nametoindex("near").expect("it is there");
        let (first, second) = (address("10.9.0.4"), address("fd79::4"));
        let non_peer = address("10.9.0.5");
        let v4 = UdpSocket::bind("10.9.0.1:0").expect("bound");
        let v6 = UdpSocket::bind("[fd79::1]:0").expect("bound");
        let send = || {
            v4.send_to(b"heartbeat", (first, 694)).expect("sent");
            v4.send_to(b"heartbeat", (non_peer, 694)).expect("sent");
            v6.send_to(b"heartbeat", (second, 694)).expect("sent");
        };
        send();
        let mut netlink = Netlink::open().expect("a route socket");
        let state = |netlink: &mut Netlink, wanted: IpAddr| {
            let entries = entries(netlink, index).expect("a list");
            entries.into_iter().find(|(address, _)| *address == wanted).map(|(_, state)| state)
        };
        for unresolved in [first, second, non_peer] {
            assert_eq!(state(&mut netlink, unresolved), Some(NeighbourState::Incomplete), "{unresolved}");
        }

        let mut neighbours = Neighbours::open();
        let known = [address("10.9.0.2"), address("10.9.0.3")];
        let peers = [known[0], known[1], first, second].to_vec();
        neighbours.start_resolving(index, peers, Instant(1));
        for gone in [first, second] {
            assert_eq!(state(&mut netlink, gone), None, "{gone}");
        }
        assert_eq!(state(&mut netlink, known[0]), Some(NeighbourState::Permanent));
        assert_eq!(state(&mut netlink, known[1]), Some(NeighbourState::Stale));
        assert_eq!(state(&mut netlink, non_peer), Some(NeighbourState::Incomplete), "it is not a peer");

        // The attempts are limited.
        let mut attempts = 1;
        while neighbours.due() != Instant::NEVER {
            send();
            let at = neighbours.due();
            neighbours.poll(at);
            attempts += 1;
            assert_eq!(state(&mut netlink, first), None, "attempt {attempts}");
        }
        assert_eq!(attempts, ATTEMPTS);

        // Nothing is due once all peers are resolved, or after the carrier is lost.
        neighbours.start_resolving(index, known.to_vec(), Instant(1));
        assert_eq!(neighbours.due(), Instant::NEVER);
        neighbours.start_resolving(index, [first].to_vec(), Instant(1));
        assert_eq!(neighbours.due(), Instant(1).after(Duration::from_millis(200)));
        neighbours.forget(index);
        assert_eq!(neighbours.due(), Instant::NEVER);
    }
}
