//! Recognizes IPVS direct routing with cluster nodes as real servers. A real server receives packets for the
//! virtual IP and answers from it without the lease, which is what the gate prevents.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use agent_config::addresses::{self, IndexedAddress};
use agent_config::settings::{LinkSettings, Settings, XdpSetting};
use agent_kernel::net::{address, link};
use agent_kernel::netlink::Netlink;

use super::diagnostic::{Diagnostic, warning};

const REMEDY: &str = "for direct routing to the nodes, write xdp = \"off\" in [runtime], which disables the gate, then stop and start each agent";

pub(super) fn check(settings: &Settings) -> Vec<Diagnostic> {
    if settings.runtime.xdp == XdpSetting::Off {
        return Vec::new();
    }
    // The file exists only once the module is loaded.
    let routes = direct_routes(&fs::read_to_string("/proc/net/ip_vs").unwrap_or_default());
    let hidden = hidden_addresses();
    addresses::own(settings)
        .filter_map(|vip| as_director(vip, &routes, settings).or_else(|| as_real_server(vip, &hidden)))
        .map(|message| warning("address", message, REMEDY))
        .collect()
}

fn as_director(vip: IndexedAddress<'_>, routes: &[(IpAddr, IpAddr)], settings: &Settings) -> Option<String> {
    let address = vip.address.address;
    let mut peers =
        settings.groups.get(vip.group.index())?.prefer.iter().filter(|node| **node != settings.me);
    let peer = peers.find(|node| {
        let links = settings.links.iter().filter_map(LinkSettings::network);
        links.filter_map(|link| link.cast.address_of(**node)).any(|real| routes.contains(&(address, real)))
    })?;
    let peer = settings.node_name(*peer);
    Some(format!(
        "IPVS sends connections for {address} to {peer} by direct routing, and the gate of a standby drops them"
    ))
}

fn as_real_server(vip: IndexedAddress<'_>, hidden: &[(IpAddr, String)]) -> Option<String> {
    let (address, interface) = hidden.iter().find(|(address, interface)| {
        *address == vip.address.address && *interface != vip.address.interface
    })?;
    Some(format!(
        "{address} is also on {interface}, as on a real server for IPVS direct routing: the gate drops those connections while another node holds it"
    ))
}

/// Returns the addresses on the interfaces where real servers hide a virtual IP from ARP.
fn hidden_addresses() -> Vec<(IpAddr, String)> {
    let mut links = link::list().unwrap_or_default();
    links
        .retain(|link| link.is_loopback || matches!(link.kind.as_deref(), Some("dummy" | "ipip" | "ip6tnl")));
    let assigned = Netlink::open().ok().and_then(|mut netlink| address::list(&mut netlink).ok());
    assigned
        .into_iter()
        .flatten()
        .filter_map(|found| {
            Some((found.address, links.iter().find(|link| link.index == found.index)?.name.clone()))
        })
        .collect()
}

/// Returns each virtual address with each real server that gets its packets untranslated
/// (`ip_vs_info_seq_show`). A service that a firewall mark selects has no address.
fn direct_routes(table: &str) -> Vec<(IpAddr, IpAddr)> {
    let mut routes = Vec::new();
    let mut service = None;
    for line in table.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["->", real, "Route" | "Tunnel", ..] => routes.extend(service.zip(parse_endpoint(real))),
            ["->", ..] | [] | [_] => {}
            [_protocol, endpoint, ..] => service = parse_endpoint(endpoint),
        }
    }
    routes
}

fn parse_endpoint(endpoint: &str) -> Option<IpAddr> {
    let (address, _port) = endpoint.rsplit_once(':')?;
    match address.strip_prefix('[') {
        Some(v6) => v6.strip_suffix(']')?.parse().ok(),
        None => Some(Ipv4Addr::from_bits(u32::from_str_radix(address, 16).ok()?).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::{addresses, as_director, direct_routes, parse_endpoint};

    #[test]
    fn only_untranslated_packets_for_another_node_are_reported() {
        let file = include_str!("../../../../configs/two-node.toml");
        let (settings, _) = agent_config::parse("m.toml", file, "alpha").unwrap();
        let vip = addresses::own(&settings).next().unwrap();
        for (service, real, is_reported) in [
            ("TCP  0A000064:0050", "0A000002:0050      Route", true),
            ("UDP  0A000064:0035", "0A000002:0035      Tunnel", true),
            ("TCP  0A000064:0050", "0A000002:0050      Masq", false),
            ("TCP  0A000064:0050", "0A000009:0050      Route", false),
            ("TCP  0A000065:0050", "0A000002:0050      Route", false),
            ("FWM  0A000064", "0A000002:0050      Route", false),
        ] {
            let table = format!("{service} rr\n  -> 0A000001:0050      Route   1 0 0\n  -> {real}   1 0 0\n");
            assert_eq!(as_director(vip, &direct_routes(&table), &settings).is_some(), is_reported, "{table}");
        }
        assert_eq!(
            parse_endpoint("[fd00:0000:0000:0000:0000:0000:0000:0100]:0050"),
            "fd00::100".parse().ok()
        );
    }
}
