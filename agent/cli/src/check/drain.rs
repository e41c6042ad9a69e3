//! Refuses `drain` on interfaces between which no frames can be forwarded.

use std::net::IpAddr;

use agent_config::addresses;
use agent_config::settings::{GroupSettings, Settings};
use agent_kernel::net::interface::{Interface, look_up};
use agent_kernel::net::link;

use super::diagnostic::{Diagnostic, config_error};

pub(super) fn check(group: &GroupSettings, settings: &Settings) -> Option<Diagnostic> {
    group.drain?;
    let mut interfaces = group.addresses.iter().filter_map(|vip| look_up(&vip.interface).ok().flatten());
    interfaces.find_map(|interface| {
        let reason = if !interface.has_ethernet || interface.mac.is_none() {
            "it has no MAC address to forward to"
        } else if is_virtual_mac(&interface, settings) {
            "with a virtual MAC, the new holder cannot address the old one"
        } else {
            return None;
        };
        let message = format!("`drain` cannot be used on {}: {reason}", interface.name);
        Some(config_error("drain", message, "remove `drain`".to_owned()))
    })
}

/// Returns whether a macvlan exists only for virtual IPs. That of a container has an address of its own.
fn is_virtual_mac(interface: &Interface, settings: &Settings) -> bool {
    let is_macvlan =
        link::describe(interface.index).is_ok_and(|link| link.kind.as_deref() == Some("macvlan"));
    let mut global = interface
        .addresses
        .iter()
        .filter(|own| !matches!(own, IpAddr::V6(own) if own.is_unicast_link_local()));
    is_macvlan && global.all(|own| addresses::all(settings).any(|vip| vip.address.address == *own))
}
