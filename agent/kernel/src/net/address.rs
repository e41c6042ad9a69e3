//! Builds the netlink requests that add, renew and delete virtual IPs, and lists the configured addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage,
};
use netlink_packet_route::link::{AfSpecInet, AfSpecUnspec, InetDevConfRequest, LinkAttribute, LinkMessage};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;

use crate::netlink::{Netlink, Request, RequestError};

/// The index of the loopback interface in every network namespace (`LOOPBACK_IFINDEX`).
pub const LOOPBACK: u32 = 1;
/// The worst metric, so that the kernel's prefix route and every other route take precedence over ours.
pub(crate) const ROUTE_METRIC: u32 = u32::MAX;

/// The relation of an address to the other addresses on its interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The only address of its subnet on the interface. It gets its real prefix length and the kernel's
    /// prefix route, which `arp_ignore = 2`, VRFs and DHCP servers depend on. Send [`promote_secondaries`]
    /// first.
    OnlyInSubnet,
    /// The interface has another address in the subnet. An IPv4 address is added as a /32, so that it never
    /// becomes the primary of the node's own address.
    Additional,
}

impl Placement {
    /// Returns the prefix length that the kernel gets.
    pub const fn prefix(self, address: IpAddr, configured: u8) -> u8 {
        if matches!(self, Self::Additional) && address.is_ipv4() { 32 } else { configured }
    }
}

/// Builds a request that adds or renews `address` on interface `index`. The kernel removes it after
/// `lifetime`. Duplicate address detection is disabled, since it would leave an IPv6 address unusable for a
/// second.
pub fn add_or_renew(
    address: IpAddr,
    prefix: u8,
    placement: Placement,
    index: u32,
    lifetime: Duration,
) -> Request {
    let mut message = message(address, placement.prefix(address, prefix), index);
    let mut flags = AddressFlags::empty();
    match placement {
        Placement::OnlyInSubnet => message.attributes.push(AddressAttribute::RoutePriority(ROUTE_METRIC)),
        Placement::Additional => flags |= AddressFlags::NoPrefixRoute,
    }
    if address.is_ipv6() {
        flags |= AddressFlags::NoDad;
        message.header.flags = AddressHeaderFlags::NoDad;
    }
    let mut lifetimes = AddressCacheInfo::default();
    lifetimes.ifa_valid = seconds(lifetime);
    // Deprecate an IPv6 address. Otherwise it would become the source of the node's own connections, which
    // would break when it moves.
    lifetimes.ifa_preferred = if address.is_ipv6() { 0 } else { seconds(lifetime) };
    message.attributes.extend([AddressAttribute::Flags(flags), AddressAttribute::CacheInfo(lifetimes)]);
    Request::ReplaceAddress(message)
}

/// Builds a request that sets `promote_secondaries` on an interface. Without it, deleting a primary IPv4
/// address also deletes all secondaries in its subnet.
pub fn promote_secondaries(index: u32) -> Request {
    let conf = vec![InetDevConfRequest::PromoteSecondaries(1)];
    let mut message = LinkMessage::default();
    message.header.index = index;
    let inet = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(conf)]);
    message.attributes.push(LinkAttribute::AfSpecUnspec(vec![inet]));
    Request::SetLink(message)
}

/// Deletes these addresses and no others. Returns the result for each.
pub fn delete_all(found: &[AssignedAddress], netlink: &mut Netlink) -> Vec<Result<(), RequestError>> {
    let primaries = found.iter().filter(|found| found.address.is_ipv4() && found.prefix < 32);
    let indexes: BTreeSet<u32> = primaries.map(|found| found.index).collect();
    // Errors are ignored: their cause makes the deletion fail too.
    netlink.execute_all(indexes.into_iter().map(promote_secondaries).collect());
    let deletions = found.iter().map(|found| delete(found.address, found.prefix, found.index));
    netlink.execute_all(deletions.collect())
}

/// Returns whether this process may change addresses. It deletes one from index 0, which no interface has:
/// the kernel checks the permission first (`rtnetlink_rcv_msg`).
pub fn may_change() -> bool {
    let request = delete(Ipv4Addr::UNSPECIFIED.into(), 32, 0);
    Netlink::open().is_ok_and(|mut netlink| {
        matches!(netlink.execute(request), Err(RequestError::Refused(Errno::ENODEV, _)))
    })
}

/// Builds a request that deletes an address. The prefix length must match the kernel's.
fn delete(address: IpAddr, prefix: u8, index: u32) -> Request {
    Request::DeleteAddress(message(address, prefix, index))
}

/// Builds a request for a route to the subnet of `address`, for a node without another address in it. The
/// kernel removes the route with the address (IPv4) or after `lifetime` (IPv6). If the route exists, the
/// request fails with EEXIST but still renews the lifetime.
pub fn route(address: IpAddr, prefix: u8, index: u32, lifetime: Duration) -> Request {
    let mut route = RouteMessage::default();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.kind = RouteType::Unicast;
    route.header.protocol = RouteProtocol::Static;
    route.header.scope = if address.is_ipv4() { RouteScope::Link } else { RouteScope::Universe };
    route.header.address_family = family(address);
    route.header.destination_prefix_length = prefix;
    let last = if address.is_ipv4() {
        RouteAttribute::PrefSource(address.into())
    } else {
        RouteAttribute::Expires(seconds(lifetime))
    };
    let destination = RouteAttribute::Destination(network(address, prefix).into());
    route.attributes =
        vec![RouteAttribute::Oif(index), RouteAttribute::Priority(ROUTE_METRIC), destination, last];
    Request::AppendRoute(route)
}

/// Returns whether packets for an IPv6 address are delivered locally. Even without duplicate address detection, a
/// kernel worker adds that route only after the address was acknowledged (`addrconf_dad_work`).
pub fn has_local_route(address: Ipv6Addr, index: u32, netlink: &mut Netlink) -> bool {
    let mut query = RouteMessage::default();
    query.header.address_family = AddressFamily::Inet6;
    query.header.destination_prefix_length = 128;
    query.attributes = vec![RouteAttribute::Destination(address.into()), RouteAttribute::Iif(index)];
    matches!(netlink.look_up_route(query), Ok(Some(route)) if route.header.kind == RouteType::Local)
}

/// An address that is assigned to an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AssignedAddress {
    pub index: u32,
    pub address: IpAddr,
    pub prefix: u8,
}

impl AssignedAddress {
    /// Parses an address from a dump or a change notification.
    pub(crate) fn from_message(message: &RouteNetlinkMessage) -> Option<Self> {
        let (RouteNetlinkMessage::NewAddress(found) | RouteNetlinkMessage::DelAddress(found)) = message
        else {
            return None;
        };
        let mut address = None;
        for attribute in &found.attributes {
            if let AddressAttribute::Local(local) = attribute {
                address = Some(*local);
            } else if let AddressAttribute::Address(other) = attribute {
                // On a point-to-point interface, `IFA_ADDRESS` is the remote end.
                address = address.or(Some(*other));
            }
        }
        Some(Self { index: found.header.index, address: address?, prefix: found.header.prefix_len })
    }
}

/// Lists every address of this network namespace.
pub fn list(netlink: &mut Netlink) -> Result<Vec<AssignedAddress>, RequestError> {
    Ok(dump(netlink)?.iter().filter_map(AssignedAddress::from_message).collect())
}

pub(super) fn dump(netlink: &mut Netlink) -> Result<Vec<RouteNetlinkMessage>, RequestError> {
    netlink.query(&RouteNetlinkMessage::GetAddress(AddressMessage::default()), NLM_F_DUMP)
}

/// Returns the network address of a prefix.
pub fn network(address: IpAddr, prefix: u8) -> IpAddr {
    let prefix = u32::from(prefix);
    match address {
        IpAddr::V4(v4) => IpAddr::V4((v4.to_bits() & !u32::MAX.checked_shr(prefix).unwrap_or(0)).into()),
        IpAddr::V6(v6) => IpAddr::V6((v6.to_bits() & !u128::MAX.checked_shr(prefix).unwrap_or(0)).into()),
    }
}

/// Builds the attributes that identify an address. The builder of `rtnetlink` would add a broadcast address.
fn message(address: IpAddr, prefix: u8, index: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address);
    message.header.prefix_len = prefix;
    message.header.index = index;
    message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
    message
}

pub(crate) const fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// Converts a lifetime to whole seconds, avoiding 0 and the value that means "forever".
pub(crate) fn seconds(span: Duration) -> u32 {
    u32::try_from(span.as_secs()).unwrap_or(u32::MAX).clamp(1, u32::MAX - 1)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, thread};

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    /// The effects of the requests are tested in the daemon, on a real interface.
    #[test]
    fn loopback_is_listed_and_refusals_name_the_errno() {
        let mut netlink = Netlink::open().expect("a route socket");
        let lo = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let found = list(&mut netlink).expect("a list");
        assert!(found.iter().filter(|present| present.address == lo).all(|lo| lo.prefix == 8));

        // No interface has this index: ENODEV as root, EPERM otherwise.
        let refused = netlink.execute(delete(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 32, i32::MAX as u32));
        assert_matches!(refused, Err(RequestError::Refused(Errno::ENODEV | Errno::EPERM, _)));
        list(&mut netlink).expect("a list after a refusal");
    }

    #[test]
    fn a_refusal_has_the_text_of_the_kernel() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            return test_support::skip("not permitted");
        }
        let request = route(Ipv4Addr::new(192, 0, 2, 1).into(), 24, LOOPBACK, Duration::MAX);
        let refused = Netlink::open().unwrap().execute(request).unwrap_err();
        assert_eq!(refused.to_string(), "the kernel refused: Device for nexthop is not up");
    }

    /// The kernel resumes a dump by position, so each deletion before that position hides an address.
    #[test]
    fn no_address_is_missed_while_others_are_deleted() {
        const COUNT: u32 = 2_000;
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            return test_support::skip("not permitted");
        }
        let nth = |number: u32| IpAddr::from(Ipv4Addr::from_bits(0x0a00_0000 + number));
        let add = |number| add_or_renew(nth(number), 32, Placement::Additional, LOOPBACK, Duration::MAX);
        let mut netlink = Netlink::open().unwrap();
        assert!(netlink.execute_all((0..COUNT).map(add).collect()).iter().all(Result::is_ok));
        let deleter = thread::spawn(move || {
            let mut netlink = Netlink::open().unwrap();
            for number in 0..COUNT / 4 {
                netlink.execute(delete(nth(number), 32, LOOPBACK)).unwrap();
                thread::park_timeout(Duration::from_millis(2));
            }
        });
        while !deleter.is_finished() {
            let listed = list(&mut netlink).unwrap();
            assert_eq!(
                listed.iter().filter(|found| found.address >= nth(COUNT / 4)).count(),
                COUNT as usize * 3 / 4
            );
        }
        deleter.join().unwrap();
    }
}
