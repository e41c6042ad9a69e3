//! Predicts what happens to each group if a node stops now.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use agent_api::status::StopImpact;
use agent_common::{GroupId, NodeId, NodeSet};
use agent_config::settings::GroupSettings;
use agent_core::GroupView;
use agent_core::config::{Policy, TieBreak};

use crate::control::status::inputs::StatusInputs;
use crate::control::status::{bgp, databases, services};

const NO_OTHER_NODE: &str = "no other node could take over now";
const NEWEST_DATA: &str = "no other node has its newest data";

/// The reason why no node could continue to serve a group.
enum NoFailover {
    /// The configuration has no other eligible node.
    NoOtherNode,
    /// A fault, with the node to blame unless that is the one that stops.
    Fault(String, Option<NodeId>),
}

/// Retains the `nodes` that are `able` to take over. Fails with `reason` if none remains.
fn retain_able(
    nodes: &mut Vec<NodeId>,
    reason: &str,
    able: impl Fn(NodeId) -> bool,
) -> Result<(), NoFailover> {
    let first = nodes.first().copied();
    nodes.retain(|node| able(*node));
    if nodes.is_empty() { Err(NoFailover::Fault(reason.to_owned(), first)) } else { Ok(()) }
}

/// Returns the nodes that would be tried for the entire group if its holder failed now, the most likely first.
pub(in crate::control) fn successors(
    inputs: &StatusInputs<'_>,
    id: GroupId,
    group: &GroupSettings,
    view: &GroupView,
) -> Vec<NodeId> {
    let mut candidates = failover_candidates(inputs, group, view).unwrap_or_default();
    candidates
        .retain(|node| !lacks_address(inputs, id, view, *node) && inputs.missing_report(*node).is_none());
    candidates
}

/// Returns whether a node would serve the group without some of its virtual IPs, or without its probe port.
fn lacks_address(inputs: &StatusInputs<'_>, id: GroupId, view: &GroupView, node: NodeId) -> bool {
    if node == inputs.agent.settings.me {
        let lacks_probe_port = inputs.agent.stats.probe_port_errors.get(id).load(Relaxed) != 0;
        return view.not_addable != 0 || lacks_probe_port;
    }
    inputs.snapshot.unlisted.iter().any(|(peer, address)| *peer == node && address.group == id)
}

/// Returns what happens to each affected group if `node` stops now.
pub(in crate::control) fn if_stops(inputs: &StatusInputs<'_>, node: NodeId) -> Vec<StopImpact> {
    let settings = &inputs.agent.settings;
    if !inputs.snapshot.quorum || !inputs.is_up(node) {
        return Vec::new();
    }
    let groups = settings.groups.iter().zip(&inputs.snapshot.groups);
    groups.filter_map(|(group, view)| impact_on_group(inputs, node, group, view)).collect()
}

/// Returns what happens to one group if `node` stops now, or `None` if the group is unaffected.
fn impact_on_group(
    inputs: &StatusInputs<'_>,
    node: NodeId,
    group: &GroupSettings,
    view: &GroupView,
) -> Option<StopImpact> {
    let holder = view.holder?;
    let result = if holder == node {
        failover_candidates(inputs, group, view).map(|candidates| candidates.first().copied())
    } else {
        check_quorum(inputs, node, &[holder]).map(|()| None)
    };
    let name = |node| inputs.agent.settings.node_name(node).to_owned();
    let outcome = StopImpact { group: group.name.clone(), ..StopImpact::default() };
    match result {
        Ok(next) => Some(StopImpact { next: Some(name(next?)), ..outcome }),
        Err(NoFailover::NoOtherNode) => Some(outcome),
        Err(NoFailover::Fault(reason, blamed)) => {
            Some(StopImpact { reason: Some(reason), blamed: blamed.map(name), ..outcome })
        }
    }
}

/// Returns the nodes that could take the group over from its holder. The list is never empty.
fn failover_candidates(
    inputs: &StatusInputs<'_>,
    group: &GroupSettings,
    view: &GroupView,
) -> Result<Vec<NodeId>, NoFailover> {
    let mut candidates = able_standbys(inputs, group, view)?;
    if inputs.snapshot.maintenance {
        return Err(NoFailover::Fault("maintenance mode is on".to_owned(), None));
    }
    let replicas = databases::connected_replicas(inputs, group);
    retain_able(&mut candidates, NEWEST_DATA, |id| has_newest_data(view, replicas, id))?;
    if let Some(holder) = view.holder {
        check_quorum(inputs, holder, &candidates)?;
        check_fencing(inputs, holder, group)?;
    }
    candidates.sort_by_key(|id| (view.last_resort.contains(*id), Reverse(view.health_of(*id))));
    Ok(candidates)
}

/// Returns the eligible nodes besides the holder that are up and could run the group.
fn able_standbys(
    inputs: &StatusInputs<'_>,
    group: &GroupSettings,
    view: &GroupView,
) -> Result<Vec<NodeId>, NoFailover> {
    let mut candidates: Vec<NodeId> =
        group.prefer.iter().copied().filter(|id| Some(*id) != view.holder).collect();
    if candidates.is_empty() {
        return Err(NoFailover::NoOtherNode);
    }
    retain_able(&mut candidates, "no other eligible node is up", |id| inputs.stays_up(id))?;
    retain_able(&mut candidates, "its disk is in use on the other nodes", |id| {
        !view.used_externally.contains(id)
    })?;
    retain_able(&mut candidates, "it fails on the other nodes", |id| !view.failing.contains(id))?;
    retain_able(&mut candidates, "no other node has a BGP session", |id| {
        bgp::can_announce(inputs, group, id)
    })?;
    Ok(candidates)
}

/// Returns whether a standby has the data to take over. `replicas` are the connected ones, for a database.
fn has_newest_data(view: &GroupView, replicas: Option<NodeSet>, standby: NodeId) -> bool {
    let is_reserved_for_other = match view.holder {
        Some(holder) => view.reserved_for == Some(holder),
        None => view.reserved_for.or(view.reserved_elsewhere).is_some_and(|node| node != standby),
    };
    !is_reserved_for_other && replicas.is_none_or(|nodes| nodes.contains(standby))
}

/// Checks that one of `survivors` would keep quorum without `stopped`.
fn check_quorum(inputs: &StatusInputs<'_>, stopped: NodeId, survivors: &[NodeId]) -> Result<(), NoFailover> {
    let voters = inputs.snapshot.voters.membership.voter_config.voters;
    if inputs.snapshot.maintenance || !voters.contains(stopped) {
        return Ok(());
    }
    let has_etcd = inputs.services.etcd.as_ref().is_some_and(|etcd| etcd.failure.is_none());
    let (reason, blamed) = match inputs.policy() {
        Policy::Majority => {
            (quorum_loss_without(inputs, stopped), voters.iter().find(|id| !inputs.stays_up(*id)))
        }
        Policy::TwoNode(TieBreak::Ping) if survivors.iter().all(|id| inputs.view(*id).score == 0) => {
            (Some("the other node reaches no ping group".to_owned()), None)
        }
        Policy::TwoNode(TieBreak::Etcd) if !has_etcd => {
            (Some("etcd does not answer".to_owned()), Some(inputs.agent.settings.me))
        }
        Policy::TwoNode(_) => (None, None),
    };
    reason.map_or(Ok(()), |reason| Err(NoFailover::Fault(reason, blamed)))
}

/// Checks that `holder` can be fenced, if a failover depends on that.
fn check_fencing(inputs: &StatusInputs<'_>, holder: NodeId, group: &GroupSettings) -> Result<(), NoFailover> {
    let settings = &inputs.agent.settings;
    let breaks_tie = settings.quorum.policy == Policy::TwoNode(TieBreak::Fence);
    let needs_fencing = group.services.are_exclusive() && settings.watchdog_fences.is_none();
    let name = settings.node_name(holder);
    let has_device = settings.fences.iter().any(|fence| fence.node == name);
    if !breaks_tie && !needs_fencing || has_device && !services::cannot_fence(inputs.services, name) {
        return Ok(());
    }
    let what = if has_device { "no working fence device" } else { "no fence device" };
    let reason = if needs_fencing { ", and the services are exclusive" } else { "" };
    Err(NoFailover::Fault(format!("{name} has {what}{reason}"), None))
}

/// Returns a warning about the groups that would be unserved while this node is stopped, if there are any.
pub(in crate::control) fn stop_warning(inputs: &StatusInputs<'_>) -> Option<String> {
    let settings = &inputs.agent.settings;
    let served =
        settings.groups.iter().zip(&inputs.snapshot.groups).filter(|(_, view)| view.holder.is_some());
    let node = settings.node_name(settings.me);
    if inputs.snapshot.maintenance {
        // Other groups keep running without an agent.
        let affected = served.filter(|(group, view)| group.needs_agent() && view.holder == Some(settings.me));
        let reason = "BGP routes and probe ports need a running agent";
        return unserved_warning(affected.map(|(group, _)| group), node, reason);
    }
    if let Some(reason) = cluster_would_stop(inputs) {
        return unserved_warning(served.map(|(group, _)| group), node, &reason);
    }
    let held: Vec<_> = served.filter(|(_, view)| view.holder == Some(settings.me)).collect();
    let warnings = [NO_OTHER_NODE, NEWEST_DATA].into_iter().filter_map(|reason| {
        let blocked =
            held.iter().filter(|(group, view)| switchover_blocker(inputs, group, view) == Some(reason));
        unserved_warning(blocked.map(|(group, _)| *group), node, reason)
    });
    let warnings: Vec<String> = warnings.collect();
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

/// Formats the warning for `groups`, or returns `None` if there are none.
fn unserved_warning<'a>(
    groups: impl Iterator<Item = &'a GroupSettings>,
    node: &str,
    reason: &str,
) -> Option<String> {
    let names: Vec<&str> = groups.map(|group| group.name.as_str()).collect();
    (!names.is_empty())
        .then(|| format!("no node serves {} while {node} is stopped: {reason}", names.join(" and ")))
}

fn switchover_blocker(
    inputs: &StatusInputs<'_>,
    group: &GroupSettings,
    view: &GroupView,
) -> Option<&'static str> {
    let me = inputs.agent.settings.me;
    let others = group.prefer.iter().copied().filter(|id| *id != me);
    let others: NodeSet =
        others.filter(|id| inputs.stays_up(*id) && !view.used_externally.contains(*id)).collect();
    let replicas = databases::connected_replicas(inputs, group).unwrap_or(others);
    let is_reserved = view.has_newest_data && view.reserved_for == Some(me);
    if others.is_empty() {
        return Some(NO_OTHER_NODE);
    }
    (is_reserved || (others & replicas).is_empty()).then_some(NEWEST_DATA)
}

/// Returns why the other nodes would lose quorum without this one.
fn cluster_would_stop(inputs: &StatusInputs<'_>) -> Option<String> {
    match inputs.policy() {
        Policy::Majority => quorum_loss_without(inputs, inputs.agent.settings.me),
        // The other node needs etcd's vote even after a switchover.
        Policy::TwoNode(TieBreak::Etcd) => {
            let answers = inputs.services.etcd.as_ref().is_some_and(|etcd| etcd.failure.is_none());
            (!answers).then(|| "etcd does not answer, and its vote would be needed".to_owned())
        }
        Policy::TwoNode(TieBreak::Always | TieBreak::Fence | TieBreak::Ping) => None,
    }
}

/// Explains why too few votes would remain without `stopped`. Returns `None` if enough remain, or if
/// `stopped` has no vote.
fn quorum_loss_without(inputs: &StatusInputs<'_>, stopped: NodeId) -> Option<String> {
    let voters = inputs.snapshot.voters.membership.voter_config.voters;
    if !voters.contains(stopped) {
        return None;
    }
    let settings = &inputs.agent.settings;
    let others = voters.iter().filter(|id| *id != stopped);
    let (remaining, missing): (Vec<NodeId>, Vec<NodeId>) = others.partition(|id| inputs.stays_up(*id));
    if 2 * remaining.len() > voters.len() {
        return None;
    }
    let votes = format!("only {} of {} votes would be left", remaining.len(), voters.len());
    let names: Vec<&str> = missing.iter().map(|id| settings.node_name(*id)).collect();
    let state =
        if missing.iter().any(|id| inputs.is_up(*id)) { "leaving or unreachable" } else { "unreachable" };
    Some(match names.as_slice() {
        [] => votes,
        [name] => format!("{votes}, since {name} is {state}"),
        names => format!("{votes}, since {} are {state}", names.join(" and ")),
    })
}
