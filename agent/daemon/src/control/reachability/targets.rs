//! Selects the addresses to probe: the virtual IPs that other nodes serve, and this node's own addresses,
//! which no other machine may use.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use agent_common::{GroupId, Progress};
use agent_config::ports;
use agent_config::settings::{AddressSettings, GroupSettings, Settings};
use agent_core::{GroupState, GroupView, Snapshot};
use agent_kernel::clock;
use agent_kernel::time_scale::scaled;

use super::prober::{ProbeTarget, TargetKind, link_addresses};

/// Time after a failover or switchover in which a group is not probed.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Maximum number of addresses per round, since every machine on the network receives the requests.
const ADDRESSES_MAX: usize = 64;

/// Returns the targets for one round. There are none in maintenance mode, when the operator is working on the
/// machines.
pub(super) fn select(snapshot: &Snapshot, settings: &Settings) -> Vec<ProbeTarget> {
    if snapshot.maintenance || snapshot.leaving || !settings.runtime.probes {
        return Vec::new();
    }
    // A node without quorum does not know the holders. It still probes its own addresses, since a cloned
    // machine may be the cause.
    let groups = settings.listed_groups().filter(|_| snapshot.quorum);
    let groups = groups.filter_map(|(id, group)| Some((id, group, snapshot.groups.get(id.index())?)));
    let virtual_ips = groups.flat_map(|(id, group, view)| group_targets(id, group, view, settings));
    local_targets(settings).into_iter().chain(virtual_ips).take(ADDRESSES_MAX).collect()
}

pub(super) fn is_stable(view: &GroupView) -> bool {
    clock::now().since(view.progress_since) >= scaled(SETTLE_TIME)
}

fn group_targets(
    id: GroupId,
    group: &GroupSettings,
    view: &GroupView,
    settings: &Settings,
) -> Vec<ProbeTarget> {
    let Some(holder) = view.holder.filter(|_| is_stable(view) && view.progress == Progress::Serving) else {
        return Vec::new();
    };
    let is_mine = holder == settings.me;
    // A node that serves only part of a group reports that itself.
    let is_fully_served = is_mine || !view.last_resort.contains(holder);
    // A draining node still has the addresses, and would probe itself.
    if is_mine && view.state != GroupState::Serving || !is_fully_served || view.is_draining {
        return Vec::new();
    }
    let ports = ports::probed(group);
    let absent = if is_mine { view.not_addable | view.deferred } else { 0 };
    let addresses = (0..u64::BITS).zip(&group.addresses).filter(|(index, _)| absent & 1 << index == 0);
    let is_eligible = group.prefer.contains(&settings.me);
    addresses
        .map(|(_, address)| {
            let holder = settings.node_name(holder).to_owned();
            let kind = if is_mine {
                TargetKind::Own { interface: address.interface.clone() }
            } else if address.routed && ports.is_empty() {
                TargetKind::Routed { holder }
            } else {
                let interface = (is_on_link(address) && is_eligible).then(|| address.interface.clone());
                TargetKind::Served { holder, ports: ports.clone(), interface }
            };
            ProbeTarget { group: id, address: address.address, owner: group.name.clone(), kind }
        })
        .collect()
}

/// Returns whether the address has a subnet. One with a host prefix is routed to its holder, as in clouds.
fn is_on_link(address: &AddressSettings) -> bool {
    let bits = if address.address.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS };
    u32::from(address.prefix) < bits
}

/// Returns this node's link addresses, which a clone of its machine would also have. Failures appear under
/// the first group.
fn local_targets(settings: &Settings) -> Vec<ProbeTarget> {
    let Some((group, _)) = settings.listed_groups().next() else { return Vec::new() };
    link_addresses(settings.me, settings)
        .into_iter()
        .map(|(address, interface)| ProbeTarget {
            group,
            address,
            owner: settings.node_name(settings.me).to_owned(),
            kind: TargetKind::Own { interface: interface.to_owned() },
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::ports;

    #[test]
    fn only_ports_on_the_holder_are_probed() {
        let check = |kind: &str| format!("[[group.check]]\n{kind}\n");
        let file = include_str!("../../../../../configs/two-node.toml").to_owned()
            + &check("type = \"tcp\"\naddress = \"127.0.0.1:80\"")
            + &check("type = \"tcp\"\naddress = \"10.0.0.100:443\"")
            + &check("type = \"http\"\nurl = \"http://localhost:8080/\"")
            + &check("type = \"tcp\"\naddress = \"10.0.5.5:5432\"");
        let (settings, _) = agent_config::parse("m.toml", &file, "alpha").unwrap();
        assert_eq!(ports::probed(&settings.groups[0]), [80, 443, 8080]);
    }
}
