//! Lists the virtual IPs of a group that this node cannot add, or that a peer's configuration lacks.

use agent_api::status::{MissingAddress, UnlistedAddress};
use agent_common::GroupId;
use agent_config::settings::GroupSettings;
use agent_core::{AddressRef, Failure, GroupView};

use crate::control::events::formatter::describe_add_failure;
use crate::control::status::inputs::{AgentInfo, StatusInputs};

pub(in crate::control) fn missing(
    agent: &AgentInfo,
    group: GroupId,
    settings: &GroupSettings,
    view: &GroupView,
) -> Vec<MissingAddress> {
    let missing = (0..64).zip(&settings.addresses).filter(|(index, _)| view.not_addable & 1 << index != 0);
    missing
        .map(|(index, address)| {
            // No failure is recorded if the address thread has not answered.
            let failure = agent
                .address_failures
                .get(&AddressRef { group, index })
                .copied()
                .unwrap_or(Failure::TimedOut);
            let reason = describe_add_failure(failure, &address.interface);
            MissingAddress { address: address.address.to_string(), reason }
        })
        .collect()
}

/// Returns the virtual IPs that only this node's configuration lists, with the nodes that would serve the
/// group without them.
pub(in crate::control) fn unlisted(
    inputs: &StatusInputs<'_>,
    group: GroupId,
    settings: &GroupSettings,
) -> Vec<UnlistedAddress> {
    let in_group = inputs.snapshot.unlisted.iter().filter(|(_, address)| address.group == group);
    let on_eligible_nodes =
        in_group.filter(|(node, _)| inputs.is_reachable(*node) && settings.prefer.contains(node));
    on_eligible_nodes
        .filter(|(_, address)| !settings.is_repeat(usize::from(address.index)))
        .filter_map(|(node, address)| {
            let address = settings.addresses.get(usize::from(address.index))?.address.to_string();
            Some(UnlistedAddress { node: inputs.agent.settings.node_name(*node).to_owned(), address })
        })
        .collect()
}
