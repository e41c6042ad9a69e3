//! Lists the virtual IPs that this node may serve, and the interfaces that the agent monitors.

use agent_common::{GroupId, GroupSet};

use crate::settings::{AddressSettings, Settings};

/// A virtual IP with its group and its cluster-wide index.
#[derive(Clone, Copy, Debug)]
pub struct IndexedAddress<'a> {
    /// The index among all addresses of the configuration. The kernel counts dropped packets by it.
    pub index: u32,
    pub group: GroupId,
    pub address: &'a AddressSettings,
    /// See [`crate::settings::GroupSettings::is_repeat`].
    pub is_repeat: bool,
}

/// Returns all virtual IPs of the cluster, in the order of the configuration.
pub fn all(settings: &Settings) -> impl Iterator<Item = IndexedAddress<'_>> {
    let groups = GroupId::all().zip(&settings.groups);
    let addresses = groups.flat_map(|(id, group)| {
        group
            .addresses
            .iter()
            .enumerate()
            .map(move |(position, address)| (id, address, group.is_repeat(position)))
    });
    (0u32..).zip(addresses).map(|(index, (group, address, is_repeat))| IndexedAddress {
        index,
        group,
        address,
        is_repeat,
    })
}

/// Returns the virtual IPs that this node may serve.
pub fn own(settings: &Settings) -> impl Iterator<Item = IndexedAddress<'_>> {
    all(settings).filter(|vip| {
        settings.groups.get(vip.group.index()).is_some_and(|group| group.prefer.contains(&settings.me))
    })
}

/// Returns the interfaces of the virtual IPs that this node may serve, without duplicates.
pub fn interfaces(settings: &Settings) -> Vec<&str> {
    let mut names = Vec::new();
    for IndexedAddress { address, .. } in own(settings) {
        if !names.contains(&address.interface.as_str()) {
            names.push(&address.interface);
        }
    }
    names
}

/// Returns the interfaces of the links, followed by those that only have virtual IPs. The agent identifies an
/// interface by its index in this list.
pub fn monitored_interfaces(settings: &Settings) -> Vec<&str> {
    let mut names = settings.link_interfaces();
    for name in interfaces(settings) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns the groups with `drain` for which this node is eligible.
pub fn drained_groups(settings: &Settings) -> GroupSet {
    let groups = settings.listed_groups();
    groups
        .filter(|(_, group)| group.drain.is_some() && group.prefer.contains(&settings.me))
        .map(|(id, _)| id)
        .collect()
}
