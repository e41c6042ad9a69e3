//! Plans a change of the configuration on all nodes: what clients will notice, how the agents must be prepared, and
//! which nodes go last. It is a pure function of the nodes' files and status.
//!
//! `xbeat push` and the Ansible role both follow this plan.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::time::Duration;

use agent_api::request::Preparation;
use agent_api::status::{GroupStatus, Status};
use agent_config::settings::{GroupSettings, Settings};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::effect::{Effect, GroupChange, gainers, group_with};

/// A node whose agent runs, and which gets a new file.
#[derive(Clone, Copy)]
pub(super) struct Participant<'a> {
    pub(super) status: &'a Status,
    pub(super) old: &'a Settings,
    pub(super) new: &'a Settings,
    pub(super) roles: &'a Roles,
}

/// By group that gains a database: the role in which a node's data were last used, if it has any.
pub(crate) type Roles = BTreeMap<String, Role>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Primary,
    Replica,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ChangePlan {
    pub(crate) groups: Vec<GroupPlan>,
    /// The nodes that pass an address or a service to another group. That group gets an address only once all nodes
    /// have the file, so these load it last, and without a pause between them.
    pub(crate) last: BTreeSet<String>,
    /// The input of `xbeat config prepare`.
    pub(crate) preparation: Preparation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct GroupPlan {
    /// The name before the change, or `None` for a new group.
    pub(crate) old_name: Option<String>,
    /// The name after the change, or `None` for a removed group.
    pub(crate) new_name: Option<String>,
    pub(crate) holder: Option<String>,
    /// Empty if clients notice nothing.
    pub(crate) effects: Vec<Effect>,
    /// Set if the holder's agent accepts the file only with `--move`.
    pub(crate) needs_move: bool,
}

#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum Refusal {
    #[error(
        "{service} cannot move from group {from} to {to} in one change, since the nodes would forget which of them may \
         write its data. Make two changes: remove it from {from}, and then add it to {to}"
    )]
    MovesData { service: String, from: String, to: String },
    #[error(
        "the database of {group} has its primary on {primary}, and a replica elsewhere could be promoted without its last \
         commits. First run `xbeat switchover {group} --to {primary}`, and keep {primary} in `prefer`"
    )]
    PrimaryElsewhere { group: String, primary: String },
    #[error(
        "{replica} has a replica of the database of {group}, which could be promoted without the last commits of its \
         primary. Push with the primary's node. If the primary is lost, first promote the replica by hand"
    )]
    NoPrimary { group: String, replica: String },
    #[error(
        "{group} would have to leave {holder}, and no node that stays in its `prefer` is ready for it. Make two changes: \
         add the next holder to `prefer`, and remove {holder} once `xbeat status` shows that the other could take over"
    )]
    NoSuccessor { group: String, holder: String },
    #[error("{group} would have to stop or move, and maintenance is on: run `xbeat maintenance off` first")]
    Maintenance { group: String },
    #[error(
        "`initdead`, which follows `deadtime` by default, changes only while all nodes take part, and {node} is down or \
         skipped: repeat this when it is back"
    )]
    InitdeadWithout { node: String },
}

pub(super) fn plan(nodes: &[Participant<'_>]) -> Result<ChangePlan, Refusal> {
    let Some(first) = nodes.first() else { return Ok(ChangePlan::default()) };
    nodes.iter().try_for_each(check_data_stays)?;
    let mut planner = Planner {
        nodes,
        view: nodes.iter().find(|node| node.status.quorum).unwrap_or(first),
        plan: ChangePlan::default(),
    };
    planner.plan.preparation.initdead = initdead(nodes)?;
    let mut old_names = Vec::new();
    for group in nodes.iter().flat_map(|node| &node.old.groups) {
        if !old_names.contains(&&group.name) {
            old_names.push(&group.name);
            planner.add_existing(&group.name)?;
        }
    }
    first.new.groups.iter().try_for_each(|group| planner.add_if_new(group, first.new))?;
    Ok(planner.plan)
}

/// Refuses to move exclusive services and databases. Their possible writers, sync set and watermark belong to a name.
fn check_data_stays(Participant { old, new, .. }: &Participant<'_>) -> Result<(), Refusal> {
    for group in &old.groups {
        let kept = new.find_group(&group.name);
        let services = group.services.services.iter();
        let stateful = services.filter(|service| service.exclusive || service.kind.replicates());
        for service in stateful.filter(|service| !kept.is_some_and(|kept| kept.services.runs(service))) {
            if let Some(other) = gainers(old, new, service).next() {
                let (from, to) = (group.name.clone(), other.name.clone());
                return Err(Refusal::MovesData { service: service.name.clone(), from, to });
            }
        }
    }
    Ok(())
}

/// *Changing initdead*: returns the largest one, if it changes on any node. Every node must accept it before the first
/// advertises it.
fn initdead(nodes: &[Participant<'_>]) -> Result<Option<Duration>, Refusal> {
    if nodes.iter().all(|node| node.old.timing.initdead == node.new.timing.initdead) {
        return Ok(None);
    }
    for Participant { status, old, .. } in nodes {
        let listed = old.listed_ids().map(|id| old.node_name(id));
        let mut required = listed.chain(status.voters.names.iter().map(String::as_str));
        let takes_part =
            |name: &str| status.is_node_up(name) && nodes.iter().any(|node| node.status.node == name);
        if let Some(node) = required.find(|name| !takes_part(name)) {
            return Err(Refusal::InitdeadWithout { node: node.to_owned() });
        }
    }
    Ok(nodes.iter().map(|node| node.old.timing.initdead.max(node.new.timing.initdead)).max())
}

/// Returns the new group that continues a removed one, because it has one of its addresses or services.
fn renamed<'a>(
    was: &GroupSettings,
    Participant { old, new, .. }: Participant<'a>,
) -> Option<&'a GroupSettings> {
    if was.is_exclusive() || was.services.has_replicated_database() {
        return None;
    }
    let by_address = was.addresses.iter().filter_map(|vip| group_with(new, vip));
    let by_service = was.services.services.iter().flat_map(|service| gainers(old, new, service));
    by_address.chain(by_service).find(|group| old.find_group(&group.name).is_none())
}

struct Planner<'a> {
    nodes: &'a [Participant<'a>],
    /// The node that is asked about the cluster.
    view: &'a Participant<'a>,
    plan: ChangePlan,
}

impl<'a> Planner<'a> {
    fn add_existing(&mut self, name: &str) -> Result<(), Refusal> {
        let holds = |node: &&Participant<'_>| holder_of(name, node.status) == Some(&node.status.node);
        let has_group = |node: &&Participant<'_>| node.old.find_group(name).is_some();
        let holder = self.nodes.iter().filter(has_group).find(holds);
        let Some(node) = holder.or_else(|| self.nodes.iter().find(has_group)) else { return Ok(()) };
        let Some(was) = node.old.find_group(name) else { return Ok(()) };
        let is_free = |group: &&GroupSettings| !self.has_plan(&group.name) && !self.is_known(&group.name);
        let now = node.new.find_group(name).or_else(|| renamed(was, *node).filter(is_free));
        let mut plan = GroupPlan {
            old_name: Some(name.to_owned()),
            new_name: now.map(|now| now.name.clone()),
            holder: holder
                .map(|node| &node.status.node)
                .or_else(|| holder_of(name, self.view.status))
                .cloned(),
            ..GroupPlan::default()
        };
        let change = GroupChange { old: node.old, new: node.new, was, now };
        match (holder.and_then(|node| node.status.find_group(name)), &plan.holder) {
            (Some(status), _) => self.plan_held(&mut plan, change, status)?,
            (None, Some(node)) if now != Some(was) => {
                plan.effects.push(Effect::HolderSkipped { node: node.clone() })
            }
            (None, Some(_) | None) => {}
        }
        self.plan.groups.push(plan);
        Ok(())
    }

    /// Plans a group whose holder gets the file.
    fn plan_held(
        &mut self,
        plan: &mut GroupPlan,
        change: GroupChange<'_>,
        status: &GroupStatus,
    ) -> Result<(), Refusal> {
        let holder = change.old.node_name(change.old.me);
        let heir = self.skipped().find(|node| status.successors().any(|successor| successor == *node));
        if let Some(heir) = heir.filter(|_| change.now.is_none()) {
            plan.effects.push(Effect::Switchover { to: Some(heir.to_owned()) });
            plan.needs_move = change.ends_exclusion();
            return Ok(());
        }
        plan.effects = [change.address_effects(), change.service_effects()].concat();
        let is_kept = change.now.is_some() && !change.is_renamed();
        let is_cut = is_kept && plan.effects.iter().any(|effect| cuts_clients(effect, change.was));
        let must_leave = change.ends_exclusion() || is_kept && change.leaves_holder();
        plan.needs_move = is_cut || must_leave;
        let gives = change.is_renamed() || plan.effects.iter().any(passes_on);
        if self.view.status.maintenance && (must_leave || gives) {
            return Err(Refusal::Maintenance { group: change.was.name.clone() });
        }
        if gives {
            self.plan.last.insert(holder.to_owned());
            plan.effects.extend(self.blocked_addresses(change));
        }
        let next = change.now.and_then(|now| next_holder(now, change, status, self.view.status));
        if is_kept && change.leaves_holder() && next.is_none() {
            return Err(Refusal::NoSuccessor { group: change.was.name.clone(), holder: holder.to_owned() });
        }
        if let Some(now) = change.now.filter(|_| !change.was.services.has_replicated_database()) {
            let first = if is_kept { (!change.leaves_holder()).then_some(holder) } else { next };
            self.check_no_promotion(&now.name, first)?;
        }
        let movement = change.now.and_then(|_| movement(change, next));
        plan.effects.splice(..0, movement);
        self.plan_holders(change, holder, next);
        Ok(())
    }

    /// Keeps the other nodes from a group while its holder lacks it or has stopped it, also during a rollback.
    fn plan_holders(&mut self, change: GroupChange<'_>, holder: &str, next: Option<&str>) {
        let holders = &mut self.plan.preparation.holders;
        let is_removed = change.now.is_none() || change.is_renamed();
        let changes_exclusion = change.now.is_some_and(|now| now.is_exclusive() != change.was.is_exclusive());
        if is_removed || changes_exclusion && !change.leaves_holder() {
            holders.insert(change.was.name.clone(), holder.to_owned());
        }
        if let Some((now, next)) = change.now.filter(|_| change.is_renamed()).zip(next) {
            holders.insert(now.name.clone(), next.to_owned());
        }
    }

    fn blocked_addresses(&self, change: GroupChange<'_>) -> Vec<Effect> {
        let Some(node) = self.skipped().next() else { return Vec::new() };
        let is_passed_on =
            |vip| group_with(change.new, vip).is_some_and(|group| group.name != change.was.name);
        let blocked = change.was.addresses.iter().filter(|vip| is_passed_on(vip));
        blocked
            .map(|vip| Effect::AddressBlocked { address: vip.address.to_string(), node: node.to_owned() })
            .collect()
    }

    fn nodes_with(&self, role: Role, group: &str) -> impl Iterator<Item = &'a str> {
        let nodes = self.nodes.iter().filter(move |node| node.roles.get(group) == Some(&role));
        nodes.map(|node| node.status.node.as_str())
    }

    /// Refuses to add a database that has a replica, unless its `first` holder has the primary. No sync set or watermark
    /// protects its commits yet.
    fn check_no_promotion(&self, group: &str, first: Option<&str>) -> Result<(), Refusal> {
        let Some(replica) = self.nodes_with(Role::Replica, group).next() else { return Ok(()) };
        if self.nodes_with(Role::Primary, group).any(|node| Some(node) == first) {
            return Ok(());
        }
        let primary = self.nodes_with(Role::Primary, group).next().filter(|_| self.is_known(group));
        let group = group.to_owned();
        Err(match primary {
            Some(primary) => Refusal::PrimaryElsewhere { group, primary: primary.to_owned() },
            None => Refusal::NoPrimary { group, replica: replica.to_owned() },
        })
    }

    fn add_if_new(&mut self, group: &GroupSettings, new: &Settings) -> Result<(), Refusal> {
        if self.has_plan(&group.name) {
            return Ok(());
        }
        let is_usable =
            |name: &&str| self.nodes.iter().any(|node| node.status.node == *name && !is_kept_out(node));
        let has_primary = |name: &&str| self.nodes_with(Role::Primary, &group.name).any(|node| node == *name);
        let mut preferred = group.prefer.iter().map(|id| new.node_name(*id));
        let first = if group.services.has_replicated_database() {
            preferred.find(has_primary)
        } else {
            preferred.find(is_usable)
        };
        let node = first.map(str::to_owned);
        self.check_no_promotion(&group.name, node.as_deref())?;
        self.plan.preparation.holders.extend(node.clone().map(|node| (group.name.clone(), node)));
        let effects = vec![Effect::Starts { node }];
        self.plan.groups.push(GroupPlan {
            new_name: Some(group.name.clone()),
            effects,
            ..GroupPlan::default()
        });
        Ok(())
    }

    fn has_plan(&self, new_name: &str) -> bool {
        self.plan.groups.iter().any(|group| group.new_name.as_deref() == Some(new_name))
    }

    /// Returns whether any node has the group already, as after a change that one has missed.
    fn is_known(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.old.find_group(name).is_some())
    }

    /// Returns the nodes that are up, and keep their file.
    fn skipped(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let (status, nodes) = (self.view.status, self.nodes);
        let up = status.nodes.iter().map(|node| node.name.as_str()).filter(|name| status.is_node_up(name));
        up.filter(|name| nodes.iter().all(|node| node.status.node != *name))
    }
}

/// Returns what happens to a group as a whole, if it is to end up on `next`.
fn movement(change: GroupChange<'_>, next: Option<&str>) -> Option<Effect> {
    let stays = next == Some(change.old.node_name(change.old.me));
    let is_left_to_election = change.leaves_holder() && !change.is_renamed();
    if is_left_to_election {
        Some(Effect::Switchover { to: None })
    } else if !stays {
        Some(Effect::Switchover { to: next.map(str::to_owned) })
    } else {
        (change.is_renamed() || change.ends_exclusion()).then_some(Effect::Restart { service: None })
    }
}

fn holder_of<'a>(group: &str, status: &'a Status) -> Option<&'a String> {
    status.find_group(group)?.holder.as_ref()
}

/// Returns whether `xbeat standby --keep` applies to all groups of a node, and so perhaps to new ones.
fn is_kept_out(Participant { status, old, .. }: &Participant<'_>) -> bool {
    let eligible = old.groups.iter().filter(|group| group.prefer.contains(&old.me)).count();
    eligible > 0 && status.groups.iter().filter(|group| group.standby_kept).count() == eligible
}

/// Returns the node on which a group ends up: the holder, unless it is no longer eligible or causes a failback.
fn next_holder<'a>(
    now: &GroupSettings,
    change: GroupChange<'a>,
    status: &GroupStatus,
    cluster: &Status,
) -> Option<&'a str> {
    let GroupChange { new, was, .. } = change;
    let holder = new.node_name(new.me);
    let mut preferred = now.prefer.iter().map(|id| new.node_name(*id));
    if change.leaves_holder() && !change.is_renamed() {
        return preferred.find(|name| status.successors().any(|successor| successor == *name));
    }
    let is_reordered =
        (&was.prefer, was.auto_failback) != (&now.prefer, now.auto_failback) && !status.is_pinned;
    let fails_back = now.auto_failback && (is_reordered || change.is_renamed());
    // A standby applies to the old name only.
    let ranks_lower = |name: &str| !change.is_renamed() && status.standby.iter().any(|node| node == name);
    if fails_back || change.leaves_holder() {
        preferred.find(|name| *name == holder || cluster.is_node_up(name) && !ranks_lower(name))
    } else {
        Some(holder)
    }
}

/// Returns whether an agent takes the effect on a group that it keeps for a mistake, unless it gets `--move`.
fn cuts_clients(effect: &Effect, group: &GroupSettings) -> bool {
    match effect {
        Effect::AddressRemoved { .. } | Effect::AddressInterrupted { .. } | Effect::AddressMoved { .. } => {
            true
        }
        Effect::ServiceStopped { .. } | Effect::ServiceMoved { .. } => group.is_exclusive(),
        Effect::Starts { .. }
        | Effect::Switchover { .. }
        | Effect::Restart { .. }
        | Effect::AddressAdded { .. }
        | Effect::AddressBlocked { .. }
        | Effect::ServiceStarted { .. }
        | Effect::ServiceUnmanaged { .. }
        | Effect::ProbePortClosed { .. }
        | Effect::BgpChanged
        | Effect::HolderSkipped { .. } => false,
    }
}

const fn passes_on(effect: &Effect) -> bool {
    matches!(effect, Effect::AddressMoved { .. } | Effect::ServiceMoved { .. })
}

impl GroupPlan {
    pub(crate) fn is_holder_skipped(&self) -> bool {
        matches!(self.effects[..], [Effect::HolderSkipped { .. }])
    }

    /// Returns the group's name, and what becomes of it.
    pub(crate) fn title(&self) -> String {
        match (&self.old_name, &self.new_name) {
            (Some(old), Some(new)) if old != new => format!("{old} (renamed to {new})"),
            (Some(old), None) => format!("{old} (removed)"),
            (None, Some(new)) => format!("{new} (new)"),
            (name, _) => name.clone().unwrap_or_default(),
        }
    }
}

impl Display for ChangePlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.groups.is_empty() {
            return Ok(());
        }
        writeln!(out, "What clients will notice:")?;
        for group in &self.groups {
            let title = group.title();
            if group.effects.is_empty() {
                writeln!(out, "  {title}: nothing")?;
            }
            group.effects.iter().try_for_each(|effect| writeln!(out, "  {title}: {effect}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
