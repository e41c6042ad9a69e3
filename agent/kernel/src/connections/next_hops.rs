//! Resolves the MAC addresses of the next hops to clients before there is anything to send. The kernel queues
//! only a few packets for an unresolved neighbour, and silently drops the rest.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use agent_core::Instant;
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteVia};

use crate::net::address::{LOOPBACK, family};
use crate::netlink::{Netlink, Request};

/// The kernel does not garbage-collect the neighbour table up to 128 entries (`gc_thresh1`), which the whole
/// host shares.
const NEXT_HOPS_MAX: usize = 64;
/// Roughly how long the kernel considers a neighbour reachable.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NextHop {
    /// The index of the interface.
    index: u32,
    address: IpAddr,
}

#[derive(Default)]
pub(super) struct NextHops {
    /// Opened on first use; most nodes never need it.
    netlink: Option<Netlink>,
    /// The recently requested next hops, with the time of the request.
    requested: BTreeMap<NextHop, Instant>,
}

impl NextHops {
    pub(super) fn resolve(&mut self, client: IpAddr, now: Instant) -> io::Result<()> {
        self.requested.retain(|_, at| now.since(*at) < REFRESH_INTERVAL);
        if self.requested.len() >= NEXT_HOPS_MAX {
            return Ok(());
        }
        if self.netlink.is_none() {
            self.netlink = Some(Netlink::open()?);
        }
        let Some(netlink) = &mut self.netlink else { return Ok(()) };
        let next_hop = netlink.look_up_route(route_query(client))?.and_then(|route| next_hop(&route, client));
        if let Some(next_hop) = next_hop.filter(|hop| !self.requested.contains_key(hop)) {
            netlink.execute(resolve_request(next_hop))?;
            self.requested.insert(next_hop, now);
        }
        Ok(())
    }
}

fn route_query(client: IpAddr) -> RouteMessage {
    let mut query = RouteMessage::default();
    query.header.address_family = family(client);
    query.header.destination_prefix_length = if client.is_ipv4() { 32 } else { 128 };
    query.attributes = vec![RouteAttribute::Destination(client.into())];
    query
}

/// Extracts the next hop from a route. An on-link client is its own next hop, and a local client has none.
fn next_hop(RouteMessage { attributes, .. }: &RouteMessage, client: IpAddr) -> Option<NextHop> {
    let index = attributes.iter().find_map(interface)?;
    let address = attributes.iter().find_map(router).unwrap_or(client);
    (index != LOOPBACK).then_some(NextHop { index, address })
}

fn interface(attribute: &RouteAttribute) -> Option<u32> {
    if let RouteAttribute::Oif(index) = attribute { Some(*index) } else { None }
}

fn router(attribute: &RouteAttribute) -> Option<IpAddr> {
    if let RouteAttribute::Gateway(RouteAddress::Inet(v4)) | RouteAttribute::Via(RouteVia::Inet(v4)) =
        attribute
    {
        Some((*v4).into())
    } else if let RouteAttribute::Gateway(RouteAddress::Inet6(v6))
    | RouteAttribute::Via(RouteVia::Inet6(v6)) = attribute
    {
        Some((*v6).into())
    } else {
        None
    }
}

/// Builds the equivalent of `ip neigh replace ADDRESS dev DEVICE use`.
fn resolve_request(NextHop { index, address }: NextHop) -> Request {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = index;
    message.header.flags = NeighbourFlags::Use;
    message.attributes = vec![NeighbourAttribute::Destination(address.into())];
    Request::ReplaceNeighbour(message)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use agent_core::Instant;
    use nix::sched::{CloneFlags, unshare};

    use super::NextHops;

    #[test]
    fn next_hop_of_a_client_is_resolved() {
        let ip = |args: &str| Command::new("ip").args(args.split(' ')).output();
        let done = |args: &str| ip(args).is_ok_and(|output| output.status.success());
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !done("link add far type veth peer name near") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        assert!(done("link set lo up") && done("link set far up") && done("link set near up"));
        assert!(done("addr add 10.9.0.1/24 dev near") && done("route add 198.51.100.0/24 via 10.9.0.7"));
        let known = || String::from_utf8(ip("neigh show").unwrap().stdout).unwrap();

        let mut next_hops = NextHops::default();
        assert_eq!(known(), "");
        // The last two have no next hop: one is local, and no route leads to the other.
        for client in ["10.9.0.4", "198.51.100.9", "198.51.100.10", "10.9.0.1", "203.0.113.1"] {
            next_hops.resolve(client.parse().unwrap(), Instant(1)).unwrap();
        }
        let known = known();
        assert!(known.contains("10.9.0.4 dev near") && known.contains("10.9.0.7 dev near"), "{known}");
        assert_eq!((known.lines().count(), next_hops.requested.len()), (2, 2), "{known}");
    }
}
