//! Lists the nodes that rank lower for a group, and why.

use std::cmp::Reverse;

use agent_api::states::Word::Known;
use agent_api::status::NodeHealth;
use agent_config::settings::{GroupSettings, Settings};
use agent_core::GroupView;

pub(super) fn for_group(group: &GroupSettings, view: &GroupView, settings: &Settings) -> Vec<NodeHealth> {
    let mut nodes: Vec<_> = group.prefer.iter().map(|node| (*node, view.health_of(*node))).collect();
    nodes.retain(|(_, health)| !health.is_good());
    nodes.sort_by_key(|(_, health)| Reverse(*health));
    let nodes = nodes.into_iter().map(|(node, health)| NodeHealth {
        node: settings.node_name(node).to_owned(),
        faults: health.faults().map(Known).collect(),
        failed_weight: health.failed_weight(),
        probation: health.is_on_probation(),
    });
    nodes.collect()
}
