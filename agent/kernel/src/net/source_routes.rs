//! Builds the routes that make a virtual IP the source address of this node's outgoing connections.
//!
//! The node's own routes are not modified. The added routes use the same next hops, and win by being more
//! specific: they cover the two halves of the address's subnet, and the unicast ranges behind the default
//! route.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use netlink_packet_core::Nla as _;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteNextHopAttribute,
    RouteNextHopFlags, RouteProtocol, RouteScope, RouteType,
};

use crate::net::address::{LOOPBACK, ROUTE_METRIC, family, network, seconds};
use crate::netlink::{Netlink, Request};

/// Shown as `proto 94` by `ip route`. No other software is known to use this number.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(94);
/// A high metric, so that other routes to the same destination, such as a VPN's, take precedence.
const METRIC: u32 = u32::MAX - 0xffff;

/// An address and the length of its prefix.
type Network = (IpAddr, u8);

/// All unicast addresses of IPv4: 0.0.0.0 to 223.255.255.255.
const UNICAST: [Network; 3] = [
    (IpAddr::V4(Ipv4Addr::new(0, 0, 0, 0)), 1),
    (IpAddr::V4(Ipv4Addr::new(128, 0, 0, 0)), 2),
    (IpAddr::V4(Ipv4Addr::new(192, 0, 0, 0)), 3),
];
/// IPv6 global unicast and unique local addresses. A source of one kind is not used for destinations of the
/// other.
const GLOBAL: Network = (IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0)), 3);
const UNIQUE_LOCAL: Network = (IpAddr::V6(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0)), 7);

/// Addresses outside the ranges above, so that a lookup returns the default route. Firewalls often blackhole
/// the first one.
const DEFAULT_ROUTE_PROBES_V4: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)), IpAddr::V4(Ipv4Addr::new(239, 255, 255, 254))];
const DEFAULT_ROUTE_PROBES_V6: [IpAddr; 1] = [IpAddr::V6(Ipv6Addr::new(0x4000, 0, 0, 0, 0, 0, 0, 1))];

/// A virtual IP that is the source of outgoing connections.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    pub address: IpAddr,
    /// The prefix length of its subnet.
    pub prefix: u8,
    /// The index of its interface.
    pub index: u32,
    /// The lifetime of IPv6 routes that are not renewed. IPv4 routes are deleted with their source address.
    pub lifetime: Duration,
}

/// A route whose preferred source is a virtual IP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRoute(RouteMessage);

/// The next hops and related attributes of the default route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultRoute {
    flags: RouteFlags,
    attributes: Vec<RouteAttribute>,
}

impl DefaultRoute {
    /// Returns the default route for the family of `address`. Returns `None` if there is none, or if a policy
    /// rule selects another table, whose administrator then also controls the source address.
    pub fn find(address: IpAddr, netlink: &mut Netlink) -> Option<Self> {
        let probes: &[IpAddr] =
            if address.is_ipv4() { &DEFAULT_ROUTE_PROBES_V4 } else { &DEFAULT_ROUTE_PROBES_V6 };
        probes.iter().filter_map(|address| matching_route(*address, netlink)).find_map(Self::from_message)
    }

    fn from_message(RouteMessage { header, attributes, .. }: RouteMessage) -> Option<Self> {
        let is_default = header.destination_prefix_length == 0 && header.table == RouteHeader::RT_TABLE_MAIN;
        if !is_forwarding(header.kind) || !is_default {
            return None;
        }
        let attributes = attributes.into_iter().filter(is_next_hop_attribute).collect();
        Some(Self { flags: header.flags & RouteFlags::OnLink, attributes })
    }

    /// Returns the addresses of its routers.
    pub(super) fn gateways(&self) -> Vec<IpAddr> {
        let mut gateways = Vec::new();
        for attribute in &self.attributes {
            if let RouteAttribute::MultiPath(hops) = attribute {
                gateways.extend(hops.iter().flat_map(|hop| &hop.attributes).filter_map(hop_gateway));
            }
            gateways.extend(gateway(attribute));
        }
        gateways
    }

    /// Returns the next hops that use interface `index`, if any. An address on the loopback interface may use
    /// all of them.
    fn through(&self, index: u32) -> Option<Self> {
        let mut part = self.clone();
        let mut leaves = index == LOOPBACK;
        for attribute in &mut part.attributes {
            if let RouteAttribute::Oif(interface) = attribute {
                leaves |= *interface == index;
            } else if let RouteAttribute::MultiPath(hops) = attribute {
                hops.retain(|hop| index == LOOPBACK || hop.interface_index == index);
                // The kernel reports flags such as `RTNH_F_DEAD`, but rejects them in a request.
                hops.iter_mut().for_each(|hop| hop.flags &= RouteNextHopFlags::OnLink);
                leaves |= !hops.is_empty();
            }
        }
        leaves.then_some(part)
    }
}

pub(super) fn gateway(attribute: &RouteAttribute) -> Option<IpAddr> {
    if let RouteAttribute::Gateway(address) = attribute { ip_address(address) } else { None }
}

fn hop_gateway(attribute: &RouteNextHopAttribute) -> Option<IpAddr> {
    if let RouteNextHopAttribute::Gateway(address) = attribute { ip_address(address) } else { None }
}

fn ip_address(address: &RouteAddress) -> Option<IpAddr> {
    if let RouteAddress::Inet(address) = address {
        Some((*address).into())
    } else if let RouteAddress::Inet6(address) = address {
        Some((*address).into())
    } else {
        None
    }
}

/// Returns whether a route of this type forwards packets. A lookup of a multicast address reports every route
/// as multicast.
const fn is_forwarding(kind: RouteType) -> bool {
    matches!(kind, RouteType::Unicast | RouteType::Multicast)
}

/// Returns whether the attribute describes a next hop or its metrics.
fn is_next_hop_attribute(attribute: &RouteAttribute) -> bool {
    matches!(
        attribute,
        RouteAttribute::Gateway(_)
            | RouteAttribute::Via(_)
            | RouteAttribute::Oif(_)
            | RouteAttribute::MultiPath(_)
            | RouteAttribute::EncapType(_)
            | RouteAttribute::Encap(_)
    ) || attribute.kind() == libc::RTA_METRICS
}

/// Returns the routing table entry that matches `address`.
fn matching_route(address: IpAddr, netlink: &mut Netlink) -> Option<RouteMessage> {
    let mut query = RouteMessage::default();
    query.header.address_family = family(address);
    query.header.destination_prefix_length = if address.is_ipv4() { 32 } else { 128 };
    query.header.flags = RouteFlags::FibMatch | RouteFlags::LookupTable;
    query.attributes = vec![RouteAttribute::Destination(address.into())];
    netlink.look_up_route(query).ok()?
}

impl Source {
    /// Returns the routes that make this address the source of traffic through its interface.
    pub fn routes(&self, default: Option<&DefaultRoute>) -> Vec<SourceRoute> {
        let mut routes = Vec::new();
        if self.index != LOOPBACK {
            let next_hops = [RouteAttribute::Oif(self.index)];
            routes.extend(
                subnet_halves(self.address, self.prefix).map(|network| self.route(network, &next_hops)),
            );
        }
        if let Some(next_hops) = default.and_then(|default| default.through(self.index)) {
            let remote =
                remote_ranges(self.address).iter().map(|network| self.route(*network, &next_hops.attributes));
            routes.extend(remote.map(|mut route| {
                route.header.flags = next_hops.flags;
                route.header.scope = RouteScope::Universe;
                route
            }));
        }
        routes.into_iter().map(SourceRoute).collect()
    }

    fn route(&self, to: Network, next_hops: &[RouteAttribute]) -> RouteMessage {
        let mut route = key(self.address, to);
        route.header.kind = RouteType::Unicast;
        route.header.scope = if self.address.is_ipv4() { RouteScope::Link } else { RouteScope::Universe };
        route.attributes.extend_from_slice(next_hops);
        route.attributes.push(RouteAttribute::PrefSource(self.address.into()));
        if self.address.is_ipv6() {
            route.attributes.push(RouteAttribute::Expires(seconds(self.lifetime)));
        }
        route
    }
}

impl SourceRoute {
    /// Builds a request that adds the route, or replaces an earlier one with the same source and destination.
    pub fn add_or_replace(&self) -> Request {
        Request::ReplaceRoute(self.0.clone())
    }

    /// Builds a request that renews an unchanged route. The kernel responds with EEXIST, and keeps its cached
    /// path information.
    pub fn renew(&self) -> Request {
        Request::PrependRoute(self.0.clone())
    }
}

/// Removes `addresses` as the preferred source from this node's own routes. Deleting an IPv4 address also
/// deletes every route that has it as its source, and heartbeat's IPsrcaddr sets it on the default route and
/// the subnet route.
pub fn clear_preferred_source(addresses: impl Iterator<Item = IpAddr>, netlink: &mut Netlink) {
    let addresses: Vec<Ipv4Addr> = addresses.filter_map(as_v4).collect();
    if addresses.is_empty() {
        return;
    }
    // Look up two adjacent addresses, because one of them may be this node's own.
    let neighbours = addresses.iter().flat_map(|address| [1, 2].map(|bit| address.to_bits() ^ bit));
    let neighbours = neighbours.map(|bits| IpAddr::V4(bits.into()));
    let found =
        neighbours.chain(DEFAULT_ROUTE_PROBES_V4).filter_map(|address| matching_route(address, netlink));
    let mut freed: Vec<RouteMessage> = Vec::new();
    for route in found.filter_map(|route| without_source(route, &addresses)) {
        if !freed.contains(&route) {
            freed.push(route);
        }
    }
    netlink.execute_all(freed.into_iter().map(Request::ReplaceRoute).collect());
}

const fn as_v4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(v4) => Some(v4),
        IpAddr::V6(_) => None,
    }
}

/// Returns the route without its preferred source. Returns `None` if the source is not in `addresses`, or if
/// the route should be deleted with the address, like the kernel's prefix routes.
fn without_source(mut route: RouteMessage, addresses: &[Ipv4Addr]) -> Option<RouteMessage> {
    let has = |wanted| route.attributes.contains(&wanted);
    let has_matching_source =
        addresses.iter().any(|address| has(RouteAttribute::PrefSource(IpAddr::V4(*address).into())));
    let belongs_to_address =
        has(RouteAttribute::Priority(ROUTE_METRIC)) || route.header.protocol == RouteProtocol::Kernel;
    if !has_matching_source || belongs_to_address || !is_forwarding(route.header.kind) {
        return None;
    }
    route.header.kind = RouteType::Unicast;
    route.header.flags &= RouteFlags::OnLink;
    route.attributes.retain(|attribute| is_next_hop_attribute(attribute) || is_key_attribute(attribute));
    Some(route)
}

const fn is_key_attribute(attribute: &RouteAttribute) -> bool {
    matches!(
        attribute,
        RouteAttribute::Destination(_) | RouteAttribute::Priority(_) | RouteAttribute::Table(_)
    )
}

/// Builds requests that delete the routes of `address`, except those in `keep`. A request for a missing route
/// fails with ESRCH.
pub fn delete_others(address: IpAddr, prefix: u8, keep: &[SourceRoute]) -> Vec<Request> {
    let is_gone =
        |route: &RouteMessage| !keep.iter().any(|other| destination(&other.0) == destination(route));
    let networks = subnet_halves(address, prefix).chain(remote_ranges(address).iter().copied());
    let gone = networks.map(|network| key(address, network)).filter(is_gone);
    gone.map(Request::DeleteRoute).collect()
}

fn destination(route: &RouteMessage) -> (u8, Option<&RouteAttribute>) {
    (route.header.destination_prefix_length, route.attributes.first())
}

/// Builds a message with only the fields that identify a route. The destination is the first attribute.
fn key(source: IpAddr, (to, prefix): Network) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family(source);
    route.header.destination_prefix_length = prefix;
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = PROTOCOL;
    route.header.scope = RouteScope::Nowhere;
    route.attributes = vec![RouteAttribute::Destination(to.into()), RouteAttribute::Priority(metric(source))];
    route
}

/// Derives the metric from the address, so that two sources in one subnet do not replace each other's routes.
fn metric(source: IpAddr) -> u32 {
    let folded = match source {
        IpAddr::V4(v4) => (v4.to_bits() >> 16) ^ (v4.to_bits() & 0xffff),
        IpAddr::V6(v6) => v6.segments().into_iter().fold(0, |folded, part| folded ^ u32::from(part)),
    };
    METRIC + folded
}

/// Returns the two halves of the address's subnet, or nothing for a host prefix.
fn subnet_halves(address: IpAddr, prefix: u8) -> impl Iterator<Item = Network> {
    let prefix_max = if address.is_ipv4() { 32 } else { 128 };
    let half = prefix + 1;
    let first = network(address, prefix);
    let second = match first {
        IpAddr::V4(v4) => {
            IpAddr::V4((v4.to_bits() | (1_u32 << 31).checked_shr(prefix.into()).unwrap_or(0)).into())
        }
        IpAddr::V6(v6) => {
            IpAddr::V6((v6.to_bits() | (1_u128 << 127).checked_shr(prefix.into()).unwrap_or(0)).into())
        }
    };
    [(first, half), (second, half)].into_iter().filter(move |_| half <= prefix_max)
}

/// Returns the ranges that the address reaches through the default route.
fn remote_ranges(address: IpAddr) -> &'static [Network] {
    match address {
        IpAddr::V4(_) => &UNICAST,
        IpAddr::V6(v6) if v6.is_unique_local() => &[UNIQUE_LOCAL],
        IpAddr::V6(v6) if v6.is_unicast_link_local() => &[],
        IpAddr::V6(_) => &[GLOBAL],
    }
}

#[cfg(test)]
mod tests {
    use super::{destination, key, metric, subnet_halves};
    use std::net::IpAddr;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn a_network_has_two_halves_unless_it_has_one_address() {
        let halves = |text, prefix| subnet_halves(address(text), prefix).collect::<Vec<_>>();
        assert_eq!(halves("10.9.0.200", 24), [(address("10.9.0.0"), 25), (address("10.9.0.128"), 25)]);
        assert_eq!(halves("10.9.0.201", 31), [(address("10.9.0.200"), 32), (address("10.9.0.201"), 32)]);
        assert_eq!(halves("10.9.0.200", 32), []);
        assert_eq!(halves("fd00::7", 64), [(address("fd00::"), 65), (address("fd00::8000:0:0:0"), 65)]);
        assert_eq!(halves("fd00::7", 128), []);
    }

    #[test]
    fn routes_of_two_sources_are_kept_apart() {
        for (one, other) in [("10.9.0.100", "10.9.0.101"), ("10.9.0.1", "10.9.1.0"), ("fd00::1", "fd00::2")] {
            assert_ne!(metric(address(one)), metric(address(other)), "{one} and {other}");
        }
        let to = |network| key(address("10.9.0.100"), (address(network), 25));
        assert_ne!(destination(&to("10.9.0.0")), destination(&to("10.9.0.128")));
    }
}
