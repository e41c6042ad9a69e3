//! Builds the UPDATE messages that turn the routes which a router has into those which it should have
//! (RFC 4271, sections 4.3 and 5; RFC 4760 for IPv6).

use std::collections::BTreeMap;
use std::net::IpAddr;

use agent_common::Bid;
use agent_config::bgp::BgpSettings;
use rustbgpd_wire::attribute::{
    AsPath, AsPathSegment, LargeCommunity, MpReachNlri, MpUnreachNlri, Origin, PathAttribute,
};
use rustbgpd_wire::nlri::{Ipv4NlriEntry, Ipv4Prefix, Ipv6Prefix, NlriEntry, Prefix};
use rustbgpd_wire::{Afi, EncodeError, Ipv4UnicastMode, Safi, UpdateMessage};
use serde::{Deserialize, Serialize};

use crate::bgp::bid::BID_MAX;
use crate::bgp::session::Negotiated;

/// This many IPv6 host routes fit into one message beside the longest attributes.
const PREFIXES_MAX: usize = 128;
const DEFAULT_LOCAL_PREF: u32 = 100;
const MED_PER_STEP: u32 = 10;

/// The attributes that can differ between two routes of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Path {
    pub(super) next_hop: IpAddr,
    /// How strongly routers should prefer the route to other nodes' routes. The highest bid wins.
    pub(super) bid: Bid,
}

/// Host routes by their address: a session's Adj-RIB-Out.
pub(super) type Routes = BTreeMap<IpAddr, Path>;

pub(super) struct UpdateBuilder<'a> {
    pub(super) settings: &'a BgpSettings,
    pub(super) negotiated: Negotiated,
}

impl UpdateBuilder<'_> {
    /// Returns the messages that replace `old` by `new`. With `refresh`, unchanged routes are sent too.
    pub(super) fn diff(
        &self,
        old: &Routes,
        new: &Routes,
        refresh: bool,
    ) -> Result<Vec<UpdateMessage>, EncodeError> {
        let mut batches: BTreeMap<(Option<Path>, bool), Vec<IpAddr>> = BTreeMap::new();
        let withdrawn = old.keys().filter(|address| !new.contains_key(address));
        let changed = new.keys().filter(|address| refresh || old.get(address) != new.get(address));
        for address in withdrawn.chain(changed) {
            batches.entry((new.get(address).copied(), address.is_ipv4())).or_default().push(*address);
        }
        let mut messages = Vec::new();
        for ((path, is_ipv4), addresses) in batches {
            let afi = if is_ipv4 { Afi::Ipv4 } else { Afi::Ipv6 };
            for addresses in addresses.chunks(PREFIXES_MAX) {
                messages.push(match path {
                    Some(path) => self.announce(afi, addresses, path)?,
                    None => self.withdraw(afi, addresses)?,
                });
            }
        }
        Ok(messages)
    }

    /// Returns the End-of-RIB marker of each address family (RFC 4724, section 2), for which a restarted router
    /// may delay its route selection.
    pub(super) fn end_of_rib(&self) -> Result<Vec<UpdateMessage>, EncodeError> {
        let families = [(Afi::Ipv4, self.negotiated.has_ipv4), (Afi::Ipv6, self.negotiated.has_ipv6)];
        let negotiated = families.into_iter().filter(|(_, is_negotiated)| *is_negotiated);
        negotiated.map(|(afi, _)| self.withdraw(afi, &[])).collect()
    }

    fn announce(&self, afi: Afi, addresses: &[IpAddr], path: Path) -> Result<UpdateMessage, EncodeError> {
        let mut attributes = self.attributes(path);
        let IpAddr::V6(next_hop) = path.next_hop else { return self.build(addresses, &[], &attributes) };
        let reach = MpReachNlri {
            afi,
            safi: Safi::Unicast,
            next_hop: path.next_hop,
            link_local_next_hop: next_hop.is_unicast_link_local().then_some(next_hop),
            announced: addresses.iter().map(host_route).collect(),
            flowspec_announced: Vec::new(),
            evpn_announced: Vec::new(),
            bgpls_announced: Vec::new(),
            vpn_announced: Vec::new(),
            labeled_announced: Vec::new(),
            rtc_announced: Vec::new(),
        };
        // It must be the first attribute (RFC 7606, section 5.1).
        attributes.insert(0, PathAttribute::MpReachNlri(Box::new(reach)));
        self.build(&[], &[], &attributes)
    }

    fn withdraw(&self, afi: Afi, addresses: &[IpAddr]) -> Result<UpdateMessage, EncodeError> {
        if afi == Afi::Ipv4 {
            return self.build(&[], addresses, &[]);
        }
        let unreach = MpUnreachNlri {
            afi,
            safi: Safi::Unicast,
            withdrawn: addresses.iter().map(host_route).collect(),
            flowspec_withdrawn: Vec::new(),
            evpn_withdrawn: Vec::new(),
            bgpls_withdrawn: Vec::new(),
            vpn_withdrawn: Vec::new(),
            labeled_withdrawn: Vec::new(),
            rtc_withdrawn: Vec::new(),
        };
        self.build(&[], &[], &[PathAttribute::MpUnreachNlri(Box::new(unreach))])
    }

    /// Returns the attributes that express a bid. Only the AS path crosses AS boundaries, and with iBGP it must
    /// be empty (section 5.1.2). The MED decides where `prepend` is 0.
    fn attributes(&self, path: Path) -> Vec<PathAttribute> {
        let BgpSettings { asn, prepend, communities, large_communities, .. } = self.settings;
        let is_internal = self.negotiated.router_asn == *asn;
        let steps = BID_MAX.saturating_sub(path.bid);
        let hops = vec![*asn; 1 + usize::from(steps) * usize::from(*prepend)];
        let segments = if is_internal { Vec::new() } else { vec![AsPathSegment::AsSequence(hops)] };
        let mut attributes =
            vec![PathAttribute::Origin(Origin::Igp), PathAttribute::AsPath(AsPath { segments })];
        if let IpAddr::V4(next_hop) = path.next_hop {
            attributes.push(PathAttribute::NextHop(next_hop));
        }
        attributes.push(PathAttribute::Med(u32::from(steps) * MED_PER_STEP));
        if is_internal {
            attributes.push(PathAttribute::LocalPref(DEFAULT_LOCAL_PREF + u32::from(path.bid)));
        }
        if !communities.is_empty() {
            attributes.push(PathAttribute::Communities(communities.clone()));
        }
        if !large_communities.is_empty() {
            attributes.push(PathAttribute::LargeCommunities(large_communities.iter().map(large).collect()));
        }
        attributes
    }

    /// Builds a message with these IPv4 routes in its body.
    fn build(
        &self,
        announced: &[IpAddr],
        withdrawn: &[IpAddr],
        attributes: &[PathAttribute],
    ) -> Result<UpdateMessage, EncodeError> {
        let has_add_path = false;
        UpdateMessage::try_build(
            &ipv4_routes(announced),
            &ipv4_routes(withdrawn),
            attributes,
            self.negotiated.has_four_byte_asn,
            has_add_path,
            Ipv4UnicastMode::Body,
        )
    }
}

const fn large(&[global_admin, local_data1, local_data2]: &[u32; 3]) -> LargeCommunity {
    LargeCommunity { global_admin, local_data1, local_data2 }
}

fn host_route(address: &IpAddr) -> NlriEntry {
    let prefix = match *address {
        IpAddr::V4(address) => Prefix::V4(Ipv4Prefix::new(address, 32)),
        IpAddr::V6(address) => Prefix::V6(Ipv6Prefix::new(address, 128)),
    };
    NlriEntry { path_id: 0, prefix }
}

fn ipv4_routes(addresses: &[IpAddr]) -> Vec<Ipv4NlriEntry> {
    let routes = addresses.iter().filter_map(|address| match host_route(address).prefix {
        Prefix::V4(prefix) => Some(Ipv4NlriEntry { path_id: 0, prefix }),
        Prefix::V6(_) => None,
    });
    routes.collect()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::time::Duration;

    use rustbgpd_wire::{Message, encode_message};

    use super::*;

    const EXTERNAL: Negotiated = Negotiated {
        router_asn: 65_001,
        hold_time: Duration::from_secs(9),
        has_four_byte_asn: true,
        has_ipv4: true,
        has_ipv6: true,
        has_extended_next_hop: false,
    };

    fn settings() -> BgpSettings {
        BgpSettings {
            asn: 4_200_000_000,
            router_id: Ipv4Addr::new(10, 1, 0, 2),
            routers: Vec::new(),
            hold_time: EXTERNAL.hold_time,
            bid_time: Duration::ZERO,
            grace: Duration::ZERO,
            prepend: 5,
            communities: Vec::new(),
            large_communities: Vec::new(),
        }
    }

    fn routes(hosts: &[u8], bid: Bid) -> Routes {
        let path = Path { next_hop: [10, 1, 0, 2].into(), bid };
        hosts.iter().map(|host| ([192, 0, 2, *host].into(), path)).collect()
    }

    #[test]
    fn a_higher_bid_has_a_shorter_path_a_lower_med_and_a_higher_local_preference() {
        let settings = settings();
        let internal = Negotiated { router_asn: settings.asn, ..EXTERNAL };
        let two_byte = Negotiated { has_four_byte_asn: false, ..EXTERNAL };
        for (negotiated, bid, hops, med, local_pref) in [
            (EXTERNAL, 0, 21, 40, None),
            (two_byte, 1, 16, 30, None),
            (EXTERNAL, BID_MAX, 1, 0, None),
            (internal, 1, 0, 30, Some(101)),
        ] {
            let builder = UpdateBuilder { settings: &settings, negotiated };
            let messages = builder.diff(&Routes::new(), &routes(&[10], bid), false).unwrap();
            let sequence = (hops > 0).then(|| AsPathSegment::AsSequence(vec![settings.asn; hops]));
            let mut expected = vec![
                PathAttribute::Origin(Origin::Igp),
                PathAttribute::AsPath(AsPath { segments: Vec::from_iter(sequence) }),
                PathAttribute::NextHop(settings.router_id),
                PathAttribute::Med(med),
            ];
            expected.extend(local_pref.map(PathAttribute::LocalPref));
            let parsed = messages[0].parse(negotiated.has_four_byte_asn, false, &[]).unwrap();
            assert_eq!(parsed.attributes, expected);
        }
    }

    #[test]
    fn only_differences_are_sent_unless_a_refresh_is_requested() {
        let builder = UpdateBuilder { settings: &settings(), negotiated: EXTERNAL };
        for (new, refresh, withdrawn, announced) in [
            (routes(&[1, 2], 0), false, vec![], vec![]),
            (routes(&[1, 2], 0), true, vec![], vec![1, 2]),
            (routes(&[2, 3], 0), false, vec![1], vec![3]),
            (routes(&[2], 1), false, vec![1], vec![2]),
        ] {
            let messages = builder.diff(&routes(&[1, 2], 0), &new, refresh).unwrap();
            let nlri = |hosts: Vec<u8>| hosts.into_iter().flat_map(|host| [32, 192, 0, 2, host]);
            assert!(messages.iter().flat_map(|update| update.withdrawn_routes.clone()).eq(nlri(withdrawn)));
            assert!(messages.iter().flat_map(|update| update.nlri.clone()).eq(nlri(announced)));
        }
    }

    #[test]
    fn the_largest_configuration_fits_into_messages() {
        let large_communities = (0..32).map(|number| [number; 3]).collect();
        let settings = BgpSettings { prepend: 12, large_communities, ..settings() };
        let negotiated = Negotiated { has_four_byte_asn: false, ..EXTERNAL };
        let path = Path { next_hop: "fe80::2".parse().unwrap(), bid: 0 };
        let all =
            (0..4096).map(|host| (Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host).into(), path)).collect();
        let messages =
            UpdateBuilder { settings: &settings, negotiated }.diff(&Routes::new(), &all, false).unwrap();
        assert_eq!(messages.len(), 4096 / PREFIXES_MAX);
        for update in messages {
            assert!(encode_message(&Message::Update(update)).unwrap().len() <= 4096);
        }
    }
}
