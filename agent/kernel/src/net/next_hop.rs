//! Ranks an interface's addresses as next hops for the routes that this node announces.
//!
//! A router silently ignores a route whose next hop is in none of its subnets, and the kernel lists the newest
//! IPv6 address first.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_config::machine::is_same_subnet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressScope};

use crate::net::address::{self, AssignedAddress};
use crate::net::source_routes::DefaultRoute;
use crate::netlink::Netlink;

/// `Secondary` is also `IFA_F_TEMPORARY`, an IPv6 privacy address.
const TRANSIENT: AddressHeaderFlags =
    AddressHeaderFlags::Tentative.union(AddressHeaderFlags::Deprecated).union(AddressHeaderFlags::Secondary);

/// The criteria in order of precedence. The greatest rank is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_in_gateways_subnet: bool,
    has_subnet: bool,
    is_stable: bool,
    /// The oldest address wins, so that adding another one changes nothing.
    created: Reverse<u32>,
}

/// Returns the usable addresses of the interface with this index, best first.
pub fn candidates(index: u32) -> io::Result<Vec<IpAddr>> {
    let mut netlink = Netlink::open()?;
    let families = [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()];
    let defaults = families.into_iter().filter_map(|family| DefaultRoute::find(family, &mut netlink));
    let gateways: Vec<IpAddr> = defaults.flat_map(|route| route.gateways()).collect();
    let mut ranked = Vec::new();
    for message in address::dump(&mut netlink)? {
        if let Some(assigned) = AssignedAddress::from_message(&message).filter(|found| found.index == index)
            && let Some(rank) = rank(assigned, &message, &gateways)
        {
            ranked.push((rank, assigned.address));
        }
    }
    ranked.sort_by_key(|(rank, _)| Reverse(*rank));
    Ok(ranked.into_iter().map(|(_, address)| address).collect())
}

/// Returns `None` for an address that is link-local, or that another host has too.
fn rank(assigned: AssignedAddress, message: &RouteNetlinkMessage, gateways: &[IpAddr]) -> Option<Rank> {
    let RouteNetlinkMessage::NewAddress(message) = message else { return None };
    let AssignedAddress { address, prefix, .. } = assigned;
    let (is_link_local, bits) = match address {
        IpAddr::V4(v4) => (v4.is_link_local() && message.header.scope == AddressScope::Link, Ipv4Addr::BITS),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), Ipv6Addr::BITS),
    };
    if is_link_local || message.header.flags.contains(AddressHeaderFlags::DadFailed) {
        return None;
    }
    let created = message.attributes.iter().find_map(|attribute| {
        if let AddressAttribute::CacheInfo(times) = attribute { Some(times.cstamp) } else { None }
    });
    Some(Rank {
        is_in_gateways_subnet: gateways.iter().any(|gateway| is_same_subnet(address, prefix, *gateway)),
        has_subnet: u32::from(prefix) < bits,
        is_stable: !message.header.flags.intersects(TRANSIENT),
        created: Reverse(created.unwrap_or(u32::MAX)),
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use nix::net::if_::if_nametoindex;
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::clock;
    use crate::waker::Waker;

    fn ip(command: &str) -> bool {
        Command::new("ip").args(command.split(' ')).status().is_ok_and(|status| status.success())
    }

    #[test]
    fn an_address_replaces_the_next_hop_only_if_it_is_better() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add eth0 up type veth peer name eth1") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        assert!(ip("link set eth1 up"));
        let index = if_nametoindex("eth0").unwrap();
        for (command, expected) in [
            ("addr add 169.254.3.3/16 scope link", ""),
            ("addr add fd00:1::2/128 nodad", "fd00:1::2"),
            ("addr add fd00:2::2/64 nodad preferred_lft 0", "fd00:2::2"),
            ("addr add fd00:3::2/64 nodad", "fd00:3::2"),
            ("addr add fd00:4::2/64 nodad", "fd00:3::2"),
            ("route add default via fd00:4::1", "fd00:4::2"),
            ("route replace default nexthop via fd00:2::1 dev eth0 nexthop via fe80::1", "fd00:2::2"),
            ("addr add 10.1.0.2/24", "10.1.0.2 fd00:2::2"),
            ("addr add 10.2.0.2/24", "10.1.0.2 fd00:2::2"),
            ("route add default via 10.2.0.1", "10.2.0.2 fd00:2::2"),
        ] {
            // The kernel records the creation of an address in hundredths of a second.
            Waker::new().unwrap().wait(std::iter::empty(), clock::now().after(Duration::from_millis(20)));
            assert!(ip(&format!("{command} dev eth0")), "{command}");
            let ranked = candidates(index).unwrap();
            let best = [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|family| ranked.iter().copied().find(family));
            let best: Vec<String> = best.iter().flatten().map(IpAddr::to_string).collect();
            assert_eq!(best.join(" "), expected, "{command}");
        }
    }
}
