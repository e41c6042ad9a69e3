//! Finds the local end of a BGP session: its source address, its interface, and the next hops of its routes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use agent_config::addresses;
use agent_config::bgp::RouterSettings;
use agent_config::machine::{self, ThisMachine};
use agent_config::settings::Settings;
use agent_kernel::net::{interface, next_hop};

use crate::bgp::session::Negotiated;

/// The interface that has a session's local address.
#[derive(Clone, Debug, Default)]
pub(super) struct Uplink {
    /// Unset if no interface has the address, too.
    pub(super) has_carrier: bool,
    /// 0 if no interface has the address.
    pub(super) index: u32,
    /// Its addresses that can be next hops, best first.
    addresses: Vec<IpAddr>,
}

/// The next hop for each address family that a session can carry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NextHops {
    pub(super) ipv4: Option<IpAddr>,
    pub(super) ipv6: Option<IpAddr>,
}

impl NextHops {
    pub(super) const fn for_address(self, address: IpAddr) -> Option<IpAddr> {
        if address.is_ipv4() { self.ipv4 } else { self.ipv6 }
    }
}

impl Uplink {
    pub(super) fn find(local: IpAddr, router: &RouterSettings, settings: &Settings) -> io::Result<Self> {
        let machine = ThisMachine { interfaces: machine::interfaces()?, ..ThisMachine::default() };
        let configured = router.interface.as_deref().and_then(machine::primary_name);
        // From 127.0.0.0/8, the peer is a routing daemon on this machine, whose address leads to the uplink.
        let own = if local.is_loopback() {
            router.address.into_iter().chain([Ipv4Addr::LOCALHOST.into()]).collect()
        } else {
            vec![local]
        };
        let name =
            configured.as_deref().or_else(|| own.into_iter().find_map(|own| machine.interface_of(own)));
        let Some(found) = name.map(interface::look_up).transpose()?.flatten() else {
            return Ok(Self::default());
        };
        let mut addresses = next_hop::candidates(found.index)?;
        addresses.retain(|address| !is_vip(*address, settings));
        Ok(Self { has_carrier: found.is_running, index: found.index, addresses })
    }

    /// Chooses the next hops: a configured one, the session's own address, or another one of its interface.
    pub(super) fn next_hops(&self, configured: &[IpAddr], local: IpAddr, negotiated: Negotiated) -> NextHops {
        let own = std::iter::once(local).chain(self.addresses.iter().copied());
        let mut candidates = configured.iter().copied().chain(own.filter(|address| !address.is_loopback()));
        let ipv6 = candidates.clone().find(IpAddr::is_ipv6);
        let is_extended = local.is_ipv6() && negotiated.has_extended_next_hop;
        let ipv4 = if is_extended && !configured.iter().any(IpAddr::is_ipv4) {
            ipv6
        } else {
            candidates.find(IpAddr::is_ipv4)
        };
        NextHops { ipv4: ipv4.filter(|_| negotiated.has_ipv4), ipv6: ipv6.filter(|_| negotiated.has_ipv6) }
    }
}

/// Returns the address to connect from, or `None` for the kernel's choice. That is overridden if it is a
/// virtual IP, as with `source = true`, because routers accept sessions only from the node's own address.
pub(super) fn source(router: &RouterSettings, settings: &Settings) -> Option<IpAddr> {
    if router.source.is_some() {
        return router.source;
    }
    let remote = router.address?;
    if !is_vip(machine::source_towards(remote).ok()?, settings) {
        return None;
    }
    let local = machine::interfaces().ok()?.into_iter().flat_map(|interface| interface.addresses);
    let on_subnet = local.filter(|(own, prefix)| machine::is_same_subnet(*own, *prefix, remote));
    let on_links = settings.links.iter().filter_map(|link| link.network()?.cast.address_of(settings.me));
    let mut candidates = on_subnet.map(|(own, _)| own).chain(on_links);
    candidates.find(|own| own.is_ipv4() == remote.is_ipv4() && !is_vip(*own, settings))
}

pub(super) fn is_vip(address: IpAddr, settings: &Settings) -> bool {
    addresses::all(settings).any(|vip| vip.address.address == address)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn list(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn each_family_gets_the_best_next_hop_or_none() {
        let both = Negotiated {
            router_asn: 1,
            hold_time: Duration::ZERO,
            has_four_byte_asn: true,
            has_ipv4: true,
            has_ipv6: true,
            has_extended_next_hop: false,
        };
        let extended = Negotiated { has_extended_next_hop: true, ..both };
        for (negotiated, configured, local, others, ipv4, ipv6) in [
            (both, "", "10.0.0.2", "10.0.0.9 fd00::2", "10.0.0.2", "fd00::2"),
            (both, "", "10.0.0.2", "", "10.0.0.2", ""),
            (both, "fd00::7", "10.0.0.2", "fd00::2", "10.0.0.2", "fd00::7"),
            (both, "", "fd00::2", "10.0.0.2", "10.0.0.2", "fd00::2"),
            (both, "", "fe80::2", "", "", "fe80::2"),
            (both, "", "127.0.0.1", "::1", "", ""),
            (extended, "", "fe80::2", "10.0.0.2", "fe80::2", "fe80::2"),
            (extended, "10.0.0.7", "fe80::2", "", "10.0.0.7", "fe80::2"),
            (extended, "", "10.0.0.2", "fd00::2", "10.0.0.2", "fd00::2"),
            (Negotiated { has_ipv6: false, ..both }, "", "10.0.0.2", "fd00::2", "10.0.0.2", ""),
            (Negotiated { has_ipv4: false, ..both }, "", "10.0.0.2", "fd00::2", "", "fd00::2"),
        ] {
            let uplink = Uplink { addresses: list(others), ..Uplink::default() };
            let expected = NextHops { ipv4: ipv4.parse().ok(), ipv6: ipv6.parse().ok() };
            assert_eq!(uplink.next_hops(&list(configured), list(local)[0], negotiated), expected, "{local}");
        }
    }
}
