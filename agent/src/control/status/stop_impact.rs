//! Predicts what becomes of the groups if a node stops now.

use agent_api::status::IfStops;
use agent_common::{GroupId, NodeId, NodeSet};
use agent_config::settings::GroupSettings;
use agent_core::GroupView;
use agent_core::config::{Policy, TieBreak};

use crate::control::status::inputs::StatusInputs;
use crate::control::status::{databases, services};

/// Why nobody could serve a group any more.
enum Obstacle {
    /// The configuration has no other node for it.
    ByChoice,
    Because(String),
}

impl Obstacle {
    fn because(why: &str) -> Self {
        Self::Because(why.to_owned())
    }
}

/// Who could take over everything if the owner failed now, the likeliest first.
pub(in crate::control) fn ready_nodes(
    from: &StatusInputs<'_>,
    id: GroupId,
    group: &GroupSettings,
    view: &GroupView,
) -> Vec<NodeId> {
    let mut takers = takers(from, group, view).unwrap_or_default();
    takers.retain(|node| !lacks_address(from, id, view, *node));
    takers
}

/// Whether a node would serve the group without some of its addresses.
fn lacks_address(from: &StatusInputs<'_>, id: GroupId, view: &GroupView, node: NodeId) -> bool {
    if node == from.agent.settings.me {
        return view.not_addable != 0;
    }
    let is_unlisted = from.snapshot.unlisted.iter().any(|(of, address)| *of == node && address.group == id);
    let says_why = || from.agent.remarks.of(node, "", id).is_some_and(|remark| remark.obstacle.is_some());
    is_unlisted || view.last_resort.contains(node) && says_why()
}

/// What becomes of the groups if `node` stops now, without those to which nothing happens.
pub(in crate::control) fn if_stops(from: &StatusInputs<'_>, node: NodeId) -> Vec<IfStops> {
    let settings = &from.agent.settings;
    if !from.snapshot.quorum || !is_heard(from, node) {
        return Vec::new();
    }
    let groups = settings.groups.iter().zip(&from.snapshot.groups);
    let change = |(group, view): (&GroupSettings, &GroupView)| {
        let result = if view.owner? == node {
            takers(from, group, view).map(|takers| takers.first().copied())
        } else {
            may_decide(from, node, &[view.owner?]).map(|()| None)
        };
        let (next, reason) = match result {
            Ok(None) => return None,
            Ok(Some(next)) => (Some(settings.node_name(next).to_owned()), None),
            Err(Obstacle::ByChoice) => (None, None),
            Err(Obstacle::Because(why)) => (None, Some(why)),
        };
        Some(IfStops { group: group.name.clone(), next, reason })
    };
    groups.filter_map(change).collect()
}

/// The nodes that could take the group from its owner: at least one.
fn takers(from: &StatusInputs<'_>, group: &GroupSettings, view: &GroupView) -> Result<Vec<NodeId>, Obstacle> {
    let is_other = |id: &NodeId| Some(*id) != view.owner;
    let mut takers: Vec<NodeId> = group.prefer.iter().copied().filter(is_other).collect();
    if takers.is_empty() {
        return Err(Obstacle::ByChoice);
    }
    takers.retain(|id| is_heard(from, *id));
    if takers.is_empty() {
        return Err(Obstacle::because("no other node that may serve is heard"));
    }
    takers.retain(|id| !view.used_by_others.contains(*id));
    if takers.is_empty() {
        return Err(Obstacle::because("somebody uses the disk on the other nodes"));
    }
    takers.retain(|id| !view.failing.contains(*id));
    if takers.is_empty() {
        return Err(Obstacle::because("something fails on the other nodes"));
    }
    if from.snapshot.maintenance {
        return Err(Obstacle::because("decisions are suspended for maintenance"));
    }
    let follow = databases::followers(from, group);
    takers.retain(|id| follow.is_none_or(|nodes| nodes.contains(*id)));
    let reserved = view.reserved_for.or(view.reserved_elsewhere);
    takers.retain(|id| view.owner.is_some() || reserved.is_none_or(|node| node == *id));
    if takers.is_empty() || view.reserved_for.is_some() && view.reserved_for == view.owner {
        return Err(Obstacle::because("no other node has its newest data"));
    }
    if let Some(owner) = view.owner {
        may_decide(from, owner, &takers)?;
        may_be_off(from, owner, group)?;
    }
    takers.sort_by_key(|id| view.last_resort.contains(*id));
    Ok(takers)
}

/// Whether one of `servers` may serve a group without `stopped`.
fn may_decide(from: &StatusInputs<'_>, stopped: NodeId, servers: &[NodeId]) -> Result<(), Obstacle> {
    let voters = from.snapshot.voters.settled.electorate.voters;
    if from.snapshot.maintenance || !voters.contains(stopped) {
        return Ok(());
    }
    let has_etcd = from.services.register.as_ref().is_some_and(|register| register.failure.is_none());
    let obstacle = match from.agent.settings.quorum.policy_now(from.snapshot.voters.settled) {
        Policy::Majority => lost_without(from, stopped),
        Policy::TwoNode(TieBreak::Ping) if servers.iter().all(|id| from.view(*id).score == 0) => {
            Some("the other node reaches no ping group".to_owned())
        }
        Policy::TwoNode(TieBreak::Etcd) if !has_etcd => Some("the etcd does not answer".to_owned()),
        Policy::TwoNode(_) => None,
    };
    obstacle.map_or(Ok(()), |why| Err(Obstacle::Because(why)))
}

/// Whether `owner` can be switched off, if others have to wait for that.
fn may_be_off(from: &StatusInputs<'_>, owner: NodeId, group: &GroupSettings) -> Result<(), Obstacle> {
    let settings = &from.agent.settings;
    let breaks_tie = settings.quorum.policy == Policy::TwoNode(TieBreak::Fence);
    let waits = group.services.are_exclusive() && settings.watchdog_fences.is_none();
    let name = settings.node_name(owner);
    let has_device = settings.fences.iter().any(|fence| fence.node == name);
    if !breaks_tie && !waits || has_device && !services::cannot_fence(from.services, name) {
        return Ok(());
    }
    let what = if has_device { "no fence device works that could" } else { "nothing can" };
    let why = if waits { ", and two copies of the services would do harm" } else { "" };
    Err(Obstacle::Because(format!("{what} switch {name} off{why}")))
}

fn is_heard(from: &StatusInputs<'_>, id: NodeId) -> bool {
    id == from.agent.settings.me || from.is_heard(id)
}

/// A sentence about the groups that nobody would serve while this node is stopped. `None` if there are none.
pub(in crate::control) fn stop_warning(from: &StatusInputs<'_>) -> Option<String> {
    let settings = &from.agent.settings;
    if from.snapshot.maintenance {
        // What is served stays served without an agent.
        return None;
    }
    let served =
        || settings.groups.iter().zip(&from.snapshot.groups).filter(|(_, view)| view.owner.is_some());
    let node = settings.node_name(settings.me);
    let sentence = |groups: Vec<&GroupSettings>, why: &str| {
        let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
        (!names.is_empty())
            .then(|| format!("nobody serves {} while {node} is stopped: {why}", names.join(" and ")))
    };
    if let Some(why) = cluster_would_stop(from) {
        return sentence(served().map(|(group, _)| group).collect(), &why);
    }
    let only_here = |because| {
        let here = served().filter(|(_, view)| view.owner == Some(settings.me));
        here.filter(|(group, view)| keeps_here(from, group, view) == Some(because))
            .map(|(group, _)| group)
            .collect()
    };
    let sentences = [
        sentence(only_here(Keeps::NobodyElse), "no other node could take over now"),
        sentence(only_here(Keeps::NewestData), "no other node has its newest data"),
    ];
    let sentences: Vec<String> = sentences.into_iter().flatten().collect();
    (!sentences.is_empty()).then(|| sentences.join("; "))
}

/// Why no other node could run a group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keeps {
    NobodyElse,
    NewestData,
}

fn keeps_here(from: &StatusInputs<'_>, group: &GroupSettings, view: &GroupView) -> Option<Keeps> {
    let me = from.agent.settings.me;
    let others = group.prefer.iter().copied().filter(|id| *id != me);
    let others: NodeSet =
        others.filter(|id| from.is_heard(*id) && !view.used_by_others.contains(*id)).collect();
    let follow = databases::followers(from, group).unwrap_or(others);
    let is_reserved = view.has_newest_data && view.reserved_for == Some(me);
    if others.is_empty() {
        Some(Keeps::NobodyElse)
    } else if is_reserved || (others & follow).is_empty() {
        Some(Keeps::NewestData)
    } else {
        None
    }
}

/// Why the other nodes could serve nothing without this one.
fn cluster_would_stop(from: &StatusInputs<'_>) -> Option<String> {
    match from.agent.settings.quorum.policy_now(from.snapshot.voters.settled) {
        Policy::Majority => lost_without(from, from.agent.settings.me),
        // The other node asks it also for a group that was handed over.
        Policy::TwoNode(TieBreak::Etcd) => {
            let answers = from.services.register.as_ref().is_some_and(|register| register.failure.is_none());
            (!answers).then(|| "the etcd does not answer, and its vote is needed then".to_owned())
        }
        Policy::TwoNode(TieBreak::Always | TieBreak::Fence | TieBreak::Ping) => None,
    }
}

/// Why too few votes would be left without `stopped`. `None` if they are enough, or if `stopped` has none.
fn lost_without(from: &StatusInputs<'_>, stopped: NodeId) -> Option<String> {
    let voters = from.snapshot.voters.settled.electorate.voters;
    if !voters.contains(stopped) {
        return None;
    }
    let settings = &from.agent.settings;
    let is_heard = |id: &NodeId| *id == settings.me || from.is_heard(*id);
    let others = voters.iter().filter(|id| *id != stopped);
    let (left, silent): (Vec<NodeId>, Vec<NodeId>) = others.partition(is_heard);
    if 2 * left.len() > voters.len() {
        return None;
    }
    let votes = format!("only {} of {} votes would be left", left.len(), voters.len());
    let names: Vec<&str> = silent.iter().map(|id| settings.node_name(*id)).collect();
    Some(match names.as_slice() {
        [] => votes,
        [name] => format!("{votes}, since {name} is not heard"),
        names => format!("{votes}, since {} are not heard", names.join(" and ")),
    })
}
