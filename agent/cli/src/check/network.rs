//! Checks that this machine has the configured interfaces and addresses.

use std::net::IpAddr;

use agent_config::settings::{AddressSettings, Cast, LinkSettings, NetworkLink, Settings};
use agent_kernel::net::interface::look_up;
use nix::ifaddrs::getifaddrs;

use super::diagnostic::{Diagnostic, config_error, missing};

/// Checks that this machine has the link's interface, and this node's address from `peers`.
pub(super) fn check_link(link: &NetworkLink, settings: &Settings) -> Vec<Diagnostic> {
    if !settings.own_networks().any(|own| own == link) {
        return Vec::new();
    }
    let interface = &link.interface;
    // If the interface is only given by an address, the configuration parser has already checked it.
    let is_named = interface.parse::<IpAddr>().is_err();
    if is_named && is_missing(interface) && is_set_up(settings) {
        let message = format!(
            "this machine has no interface {interface}: this node receives no heartbeats on the link"
        );
        return vec![missing("interface", message, INTERFACE_REMEDY)];
    }
    let Cast::Unicast { addresses } = &link.cast else { return Vec::new() };
    let local = local_addresses();
    let Some(own) = addresses.get(settings.me.index()).copied().flatten().filter(|own| !local.contains(own))
    else {
        return Vec::new();
    };
    let taken = settings.nodes.iter().zip(addresses).find_map(|(node, address)| {
        let address = address.filter(|address| local.contains(address))?;
        Some((&node.name, address))
    });
    let me = settings.node_name(settings.me);
    if let Some((other, address)) = taken {
        return vec![config_error(
            "peers",
            format!(
                "this machine is {me} and does not have {own}: it has {address}, which the file gives to {other}"
            ),
            format!(
                "correct `peers`, or the name of this node: if the file is right, `hostname` must print {other}"
            ),
        )];
    }
    if !is_named || is_missing(interface) || settings.is_witness() {
        return Vec::new();
    }
    let message =
        format!("this machine is {me} and does not have {own}: this node receives no heartbeats on the link");
    vec![missing("peers", message, "correct `peers`, or add the address; see `ip -br address`")]
}

/// Returns a note for each address of a witness that is not local and needs port forwarding, as in a
/// container.
pub(super) fn port_forwarding_notes(settings: &Settings) -> impl Iterator<Item = String> {
    let local = local_addresses();
    let networks = settings.links.iter().filter_map(LinkSettings::network);
    networks.filter(|_| settings.is_witness()).filter_map(move |network| {
        let own = network.cast.address_of(settings.me).filter(|own| !local.contains(own))?;
        let port = network.port;
        Some(format!(
            "{own} is not a local address: the host that has it must forward UDP port {port} to this machine"
        ))
    })
}

/// Checks that this machine has the interface of a virtual IP.
pub(super) fn check_vip(address: &AddressSettings, settings: &Settings) -> Vec<Diagnostic> {
    let interface = &address.interface;
    // The configuration parser has already reported a VIP that is in no local subnet.
    if !address.has_interface() || !is_missing(interface) || !is_set_up(settings) {
        return Vec::new();
    }
    let message =
        format!("this machine has no interface {interface}, so it cannot serve {}", address.address);
    vec![missing("interface", message, INTERFACE_REMEDY)]
}

const INTERFACE_REMEDY: &str = "correct `interface`; see `ip -br link`";

/// Returns whether the interface of at least one link exists. Otherwise this machine is not set up yet, or is
/// not a node, and `xbeat check` reports that the agent cannot start.
fn is_set_up(settings: &Settings) -> bool {
    settings.own_networks().any(|link| !is_missing(&link.interface))
}

fn is_missing(interface: &str) -> bool {
    look_up(interface).is_ok_and(|found| found.is_none())
}

fn local_addresses() -> Vec<IpAddr> {
    let all = getifaddrs().into_iter().flatten().filter_map(|entry| entry.address);
    all.filter_map(|address| ip_address(&address)).collect()
}

fn ip_address(address: &nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
}
