//! Lists the virtual IPs of a group that this node cannot add or serve, or that a peer's configuration lacks.

use std::collections::BTreeSet;

use agent_api::problem::Details;
use agent_api::status::{MissingAddress, UnlistedAddress};
use agent_common::{Fault, GroupId, Progress};
use agent_config::settings::GroupSettings;
use agent_core::{AddressRef, Failure, GroupState, GroupView, ServicesState};

use crate::control::events::formatter::describe_add_failure;
use crate::control::status::inputs::{AgentInfo, StatusInputs};
use crate::control::status::services;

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

/// Returns the virtual IPs without a carrier, if this node holds the group, and still serves its other ones.
pub(in crate::control) fn offline(
    inputs: &StatusInputs<'_>,
    group: GroupId,
    settings: &GroupSettings,
) -> Option<Details> {
    let view = inputs.snapshot.groups.get(group.index())?;
    if !fails_for_its_addresses(inputs, view, settings) {
        return None;
    }
    let (online, offline): (Vec<_>, Vec<_>) = (0..64).zip(&settings.addresses).partition(|(_, vip)| {
        inputs.agent.interface(&vip.interface).is_some_and(|interface| interface.has_carrier)
    });
    let serves_any = online.iter().any(|(index, _)| (view.not_addable | view.deferred) & 1 << index == 0);
    let interfaces = BTreeSet::from_iter(offline.iter().map(|(_, vip)| vip.interface.clone()));
    (serves_any && !offline.is_empty()).then(|| Details::VipOffline {
        addresses: offline.iter().map(|(_, vip)| vip.address.to_string()).collect(),
        interfaces: interfaces.into_iter().collect(),
    })
}

/// Returns whether this node holds the group, which has failed although its network and its services work.
fn fails_for_its_addresses(inputs: &StatusInputs<'_>, view: &GroupView, settings: &GroupSettings) -> bool {
    let me = inputs.agent.settings.me;
    let is_failing_here =
        view.holder == Some(me) && view.state == GroupState::Serving && view.progress == Progress::Failed;
    let may_be_unreachable = settings.needs_agent() || view.health_of(me).has(Fault::Unreachable);
    is_failing_here && !may_be_unreachable && are_services_up(inputs, settings)
}

fn are_services_up(inputs: &StatusInputs<'_>, settings: &GroupSettings) -> bool {
    let has_none = settings.services.services.is_empty() && settings.services.checks.is_empty();
    let report = inputs.services.groups.get(&settings.name);
    has_none
        || report.is_some_and(|report| {
            report.state == ServicesState::Running && services::is_fit(report, inputs.now)
        })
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
