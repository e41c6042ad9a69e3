//! Recognizes a dnsmasq that is to derive an IPv6 prefix from a virtual IP.
//!
//! Its `constructor:` skips deprecated addresses. A preferred virtual IP would not help: dnsmasq passes the
//! address's lifetime on, so the clients' addresses would expire within seconds.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use agent_config::machine::{ThisMachine, is_same_subnet, matches_any};
use agent_config::reader::FILE_MAX;
use agent_config::settings::{AddressSettings, Settings};
use agent_config::{addresses, files};
use agent_kernel::net::address::network;

use super::diagnostic::{Diagnostic, warning};

pub(super) fn check(settings: &Settings) -> Vec<Diagnostic> {
    let patterns = constructor_interfaces();
    addresses::own(settings)
        .map(|vip| vip.address)
        .filter(|vip| matches!(vip.address, IpAddr::V6(v6) if !v6.is_unicast_link_local()))
        .filter(|vip| matches_any(&vip.interface, &patterns) && !has_static_address(vip, settings))
        .map(|AddressSettings { address, prefix, interface, .. }| {
            let message = format!("dnsmasq advertises no prefix for {address} on {interface}: its `constructor:` ignores virtual IPs");
            let remedy = format!("name the prefix instead, as in dhcp-range={},ra-only", network(*address, *prefix));
            warning("address", message, remedy)
        })
        .collect()
}

/// Returns whether the node has an address of its own from which dnsmasq derives the same prefix.
fn has_static_address(vip: &AddressSettings, settings: &Settings) -> bool {
    let interfaces = ThisMachine::read().unwrap_or_default().interfaces;
    let assigned =
        interfaces.into_iter().filter(|found| found.name == vip.interface).flat_map(|found| found.addresses);
    assigned
        .filter(|(own, _)| addresses::all(settings).all(|other| other.address.address != *own))
        .any(|(own, prefix)| is_same_subnet(own, prefix, vip.address))
}

/// Returns the interface patterns after `constructor:`, from dnsmasq's usual files.
fn constructor_interfaces() -> Vec<String> {
    let drop_ins = fs::read_dir("/etc/dnsmasq.d").into_iter().flatten().flatten().map(|entry| entry.path());
    let mut patterns = Vec::new();
    for path in drop_ins.chain([PathBuf::from("/etc/dnsmasq.conf")]) {
        let bytes = files::read_prefix(&path, FILE_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let ranges = text.lines().filter(|line| line.trim_start().starts_with("dhcp-range"));
        let fields =
            ranges.flat_map(|line| line.split([',', ' ']).take_while(|field| !field.starts_with('#')));
        patterns.extend(fields.filter_map(|field| field.strip_prefix("constructor:")).map(str::to_owned));
    }
    patterns
}
