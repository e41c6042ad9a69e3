//! Checks that replies from routed virtual IPs can reach the clients. xbeat learns no routes, so that depends
//! on the machine's own.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_config::settings::Settings;
use agent_config::{addresses, machine};

use crate::doctor::system::read_number;
use crate::doctor::{Report, bgp};

const CHECK: &str = "routes";
/// Each family's sysctl name, and an address that only a default route covers (RFC 5737 and RFC 9637).
const FAMILIES: [(&str, IpAddr); 2] = [
    ("ipv4", IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1))),
    ("ipv6", IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1))),
];

/// The routes of an address family that has a routed virtual IP.
#[derive(Clone, Debug)]
pub(super) struct ReturnRoute {
    family: &'static str,
    has_default: bool,
    /// Set if there are several uplinks, and the kernel would use one without a carrier.
    uses_dead_uplink: bool,
}

pub(super) fn read(settings: &Settings) -> Vec<ReturnRoute> {
    let Some(bgp) = settings.bgp.as_ref().filter(|bgp| !bgp.routers.is_empty()) else { return Vec::new() };
    let uplinks: BTreeSet<String> = bgp.routers.iter().filter_map(bgp::uplink).collect();
    let routed: Vec<IpAddr> =
        addresses::all(settings).filter(|vip| vip.address.routed).map(|vip| vip.address.address).collect();
    let families = FAMILIES.into_iter();
    families
        .filter(|(_, remote)| routed.iter().any(|vip| vip.is_ipv4() == remote.is_ipv4()))
        .map(|(family, remote)| ReturnRoute {
            family,
            has_default: machine::source_towards(remote).is_ok(),
            uses_dead_uplink: uplinks.len() > 1 && !uplinks.iter().all(|name| ignores_linkdown(family, name)),
        })
        .collect()
}

fn ignores_linkdown(family: &str, interface: &str) -> bool {
    ["all", interface].into_iter().any(|name| {
        read_number(format!("/proc/sys/net/{family}/conf/{name}/ignore_routes_with_linkdown")) != Some(0)
    })
}

impl ReturnRoute {
    pub(super) fn evaluate(&self, report: &mut Report) {
        let Self { family, has_default, uses_dead_uplink } = *self;
        if !has_default {
            report.warn(
                CHECK,
                format!("there is no {family} default route, so replies from a routed virtual IP may not reach clients"),
                "add a default route through this node's router; xbeat learns no routes",
            );
        }
        if uses_dead_uplink {
            report.warn(
                CHECK,
                format!("if one uplink loses its carrier, Linux keeps sending {family} replies through it"),
                format!("set the sysctl net.{family}.conf.all.ignore_routes_with_linkdown to 1"),
            );
        }
    }
}
