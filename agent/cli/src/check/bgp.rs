//! Checks that this machine has what its BGP sessions need, and summarizes them.

use std::net::IpAddr;

use agent_config::bgp::{BgpSettings, RouterSettings};
use agent_config::settings::AddressSettings;
use agent_config::value::show_duration;
use agent_config::{machine, secrets};
use agent_kernel::net::interface::own_addresses;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use super::diagnostic::{Diagnostic, config_error, missing, warning};

/// Returns the first local reason why there can be no session with this router.
pub(crate) fn check_router(router: &RouterSettings) -> Option<Diagnostic> {
    // Only root may read the password, so it is not checked for other users.
    let readable =
        router.password_file.as_deref().filter(|path| access(*path, AccessFlags::R_OK) != Err(Errno::EACCES));
    if let Some(Err(error)) = readable.map(secrets::bgp_password) {
        let remedy = format!("until then this node has no session with {router}");
        return Some(config_error("password_file", error.to_string(), remedy));
    }
    if let Some(name) = router.interface.as_ref().filter(|name| machine::primary_name(name).is_none()) {
        let message = format!("this machine has no interface {name}, so it cannot reach {router}");
        return Some(missing(
            "routers",
            message,
            "correct `routers`, which takes addresses and interfaces, but no host names; see `ip -br link`",
        ));
    }
    let source = router.source.filter(|source| !is_local(*source))?;
    let message = format!("this machine does not have {source}, the `source` of its session with {router}");
    Some(missing("routers", message, "correct `source`, or add the address; see `ip -br address`"))
}

/// Returns whether this machine has an address. It has all of 127.0.0.0/8.
pub(crate) fn is_local(address: IpAddr) -> bool {
    address.is_loopback() || own_addresses().contains(&address)
}

/// Warns of a `next_hop` that leads elsewhere. Only address translation makes that work, or a routing daemon on
/// this machine, which replaces it.
pub(crate) fn check_next_hops(router: &RouterSettings) -> Option<Diagnostic> {
    if router.address.is_some_and(is_local) {
        return None;
    }
    let foreign = router.next_hops.iter().find(|next_hop| !is_local(**next_hop))?;
    let message =
        format!("this machine does not have {foreign}, its `next_hop`, so {router} sends clients elsewhere");
    Some(warning("routers", message, "write an address of this node, or leave `next_hop` out"))
}

/// Warns of a routed virtual IP in a local subnet, whose hosts resolve it with ARP or NDP and ignore the route.
pub(super) fn check_routed_vip(vip: &AddressSettings) -> Option<Diagnostic> {
    let address = vip.routed.then_some(vip.address)?;
    let interface = machine::interfaces().ok()?.into_iter().find(|interface| {
        let mut others = interface.addresses.iter().filter(|(own, _)| *own != address);
        interface.name != vip.interface
            && others.any(|(own, prefix)| machine::is_same_subnet(*own, *prefix, address))
    })?;
    let message = format!(
        "{address} is routed, but in the subnet of {}: clients there bypass the routers, and miss failovers",
        interface.name
    );
    Some(warning("address", message, "choose an address outside every subnet, or remove `routed`"))
}

pub(super) fn describe(bgp: &BgpSettings) -> String {
    let routers: Vec<String> = bgp.routers.iter().map(ToString::to_string).collect();
    if routers.is_empty() {
        return "this node has no routers".to_owned();
    }
    let hold_time = show_duration(bgp.hold_time);
    format!("AS {}, router ID {}, hold time {hold_time}; to {}", bgp.asn, bgp.router_id, routers.join(", "))
}
