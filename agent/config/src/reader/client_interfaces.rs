//! Parses a group's `client_interfaces`, and finds their default: the interfaces of its virtual IPs, the uplinks
//! of routed ones, or that of the default route for a probe port.

use std::net::IpAddr;

use crate::bgp::RouterSettings;
use crate::machine::{ELSEWHERE, ThisMachine, source_towards};
use crate::reader::report::Findings;
use crate::reader::section::{At, Section};
use crate::settings::{GroupSettings, Settings};

const LOOPBACK: &str = "lo";

/// A group's `client_interfaces`, if the file has the key.
pub(super) type Written = Option<At<Vec<String>>>;

pub(super) fn read(group: &Section<'_>) -> Written {
    let At { value, span } = group.strings("client_interfaces", "[\"eth0\"]")?;
    Some(At::new(value.into_iter().map(|name| name.value.to_owned()).collect(), span))
}

/// Sets the client interfaces of the groups that this node may serve. `written` is indexed by group id.
pub(super) fn resolve(
    written: Vec<Written>,
    settings: &mut Settings,
    machine: &ThisMachine,
    findings: &Findings<'_>,
) {
    for (index, written) in written.into_iter().enumerate() {
        let Some(group) = settings.groups.get(index).filter(|group| group.prefer.contains(&settings.me))
        else {
            continue;
        };
        let mut names = match written {
            Some(written) => checked(&written, group, settings, machine, findings),
            None => default(group, settings, machine),
        };
        names.sort_unstable();
        names.dedup();
        if let Some(group) = settings.groups.get_mut(index) {
            group.client_interfaces = names;
        }
    }
}

fn checked(
    written: &At<Vec<String>>,
    group: &GroupSettings,
    settings: &Settings,
    machine: &ThisMachine,
    findings: &Findings<'_>,
) -> Vec<String> {
    let names: Vec<String> = written.value.iter().map(|name| machine.resolve_interface_name(name)).collect();
    let with_links = settings.link_interfaces();
    let needs_links = machine.is_known() && group.gateway_probe != Some(true);
    for name in names.iter().filter(|name| needs_links && !with_links.contains(&name.as_str())) {
        let message = format!("no [[link]] uses {name}, so its failure goes unnoticed");
        findings.warn(
            written.span.clone(),
            message,
            "add a [[link]] on that interface, or gateway_probe = true",
        );
    }
    names
}

fn default(group: &GroupSettings, settings: &Settings, machine: &ThisMachine) -> Vec<String> {
    let on_link = group.addresses.iter().filter(|vip| !vip.routed && vip.has_interface());
    let mut names: Vec<&str> = on_link.map(|vip| vip.interface.as_str()).collect();
    let routers = settings.bgp.iter().filter(|_| group.is_routed()).flat_map(|bgp| &bgp.routers);
    names.extend(routers.filter_map(|router| uplink(router, machine)));
    names.retain(|name| *name != LOOPBACK);
    if names.is_empty() && group.needs_agent() {
        names.extend(ELSEWHERE.into_iter().find_map(|address| towards(address, machine)));
    }
    names.into_iter().map(str::to_owned).collect()
}

fn uplink<'a>(router: &'a RouterSettings, machine: &'a ThisMachine) -> Option<&'a str> {
    let on_subnet = || Some(machine.interface_for_subnet(router.address?)?.0);
    router.interface.as_deref().or_else(on_subnet).or_else(|| towards(router.address?, machine))
}

fn towards(address: IpAddr, machine: &ThisMachine) -> Option<&str> {
    machine.is_known().then(|| machine.interface_of(source_towards(address).ok()?))?
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_common::LinkSet;

    use crate::machine::{Interface, ThisMachine};
    use crate::reader::parse_on;

    const EXAMPLE: &str = include_str!("../../../../configs/three-node-witness.toml");
    const ROUTED: &str = "[bgp]\nas = 65100\nrouters = { alpha = [\"10.0.0.254\", \"192.168.7.254\"], beta = [\"10.0.0.254\"] }\n";

    #[test]
    fn the_links_on_the_clients_interfaces_are_evidence() {
        let interface = |(name, address): (&str, &str)| Interface {
            name: name.to_owned(),
            addresses: vec![(address.parse().unwrap(), 24)],
        };
        let interfaces = [("eth0", "10.0.0.1"), ("eth1", "192.168.7.1")].map(interface).into();
        let machine = ThisMachine { host_name: "alpha".to_owned(), interfaces, is_virtual: false };
        let vip = "[[group.resource]]\naddress = \"10.0.0.102/24\"\n";
        let routed = format!("[[group.resource]]\naddress = \"192.0.2.10/32\"\nrouted = true\n{ROUTED}");
        for (key, resource, expected, warns) in [
            ("", vip, 0b01, false),
            ("", &routed, 0b11, false),
            ("client_interfaces = []", vip, 0, false),
            ("client_interfaces = [\"eth1\"]", vip, 0b10, false),
            ("client_interfaces = [\"eth2\"]", vip, 0, true),
        ] {
            let text = format!("{EXAMPLE}[[group]]\nname = \"third\"\n{key}\n{resource}");
            let (settings, warnings) = parse_on(&machine, "f", &text).unwrap();
            assert_eq!(settings.client_links(&settings.groups[2]), LinkSet(expected), "{text}");
            assert_eq!(warnings.iter().any(|warning| warning.message.contains("unnoticed")), warns, "{text}");
        }
    }
}
