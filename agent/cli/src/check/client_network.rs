//! Warns about a group whose holder could lose the clients' network without any node having evidence of it.

use std::net::IpAddr;

use agent_config::addresses;
use agent_config::machine::source_towards;
use agent_config::settings::{GroupSettings, Settings};
use agent_kernel::net::gateway::Gateway;
use agent_kernel::net::interface::look_up;

use super::diagnostic::{Diagnostic, warning};

pub(super) fn check(group: &GroupSettings, settings: &Settings) -> Vec<Diagnostic> {
    let virtual_ips: Vec<IpAddr> = addresses::all(settings).map(|vip| vip.address.address).collect();
    let mut diagnostics = Vec::new();
    for name in group.client_interfaces.iter().filter(|name| needs_probe(name, group, settings)) {
        // A missing interface has its own warning.
        if !look_up(name).is_ok_and(|found| found.is_some()) {
            continue;
        }
        let remedy = if !Gateway::find(name, &virtual_ips).is_ok_and(|found| found.is_some()) {
            format!(
                "{name} has no gateway to probe, so add a [[ping]] there, or a [[link]] with three nodes; for a \
                 macvlan, name its parent in `client_interfaces`"
            )
        } else if group.gateway_probe != Some(true) {
            "add gateway_probe = true to the group".to_owned()
        } else if !settings.runtime.probes {
            "remove probes = false from [runtime], which turns gateway_probe off".to_owned()
        } else {
            continue;
        };
        let message =
            format!("{} does not fail over if the network on {name} fails with the carrier up", group.name);
        diagnostics.push(warning("name", message, remedy));
    }
    diagnostics
}

/// Returns whether nothing else would move the group. Without another link, the holder would lose its peers.
fn needs_probe(interface: &str, group: &GroupSettings, settings: &Settings) -> bool {
    let mut links = settings.links.iter().filter(|link| link.reaches(settings.me));
    let has_other_link = links.any(|link| {
        link.network().is_none_or(|network| ![interface, "lo"].contains(&network.interface.as_str()))
    });
    let has_evidence = settings.do_heartbeats_decide(interface) || is_pinged(interface, settings);
    group.prefer.len() > 1 && has_other_link && !has_evidence
}

/// Returns whether a ping group would fail with the interface.
fn is_pinged(interface: &str, settings: &Settings) -> bool {
    let Ok(Some(found)) = look_up(interface) else { return false };
    settings.pings.iter().any(|ping| {
        let mut sources = ping.targets.iter().filter_map(|target| source_towards(target.address).ok());
        sources.all(|source| found.has_address(source))
    })
}
