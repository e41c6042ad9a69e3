//! Carries out the plan of a push: gives the files to one node after the other, commits them or rolls them back, and
//! reports what became of each group.

use std::time::Duration;

use agent_api::sentence::Sentence;
use agent_api::status::{GroupStatus, Status};
use agent_config::encoding;
use agent_kernel::clock;

use crate::change::transition::{ChangePlan, GroupPlan};
use crate::print::{self, Exit, Failure};
use crate::push::cluster::{Source, wait_until_healthy};
use crate::push::machine::Machine;
use crate::push::new_checks;

pub(super) struct Rollout<'a> {
    pub(super) plan: &'a ChangePlan,
    pub(super) moves: bool,
    pub(super) allow_missing: bool,
    /// Whether an operator at a terminal may be asked.
    pub(super) may_ask: bool,
}

impl Rollout<'_> {
    pub(super) fn run(&self, mut source: Source, mut others: Vec<Machine>) -> Result<(), Failure> {
        let began = clock::now();
        let known = new_checks::unproven_before(std::iter::once(&source.here).chain(&others));
        let applied = self.apply(&mut source, &mut others);
        let machines = std::iter::once(&mut source.here).chain(&mut others);
        if let Err(failure) = applied.and_then(|()| new_checks::review(machines, &known, self.may_ask)) {
            return Err(roll_back(source, others, &failure));
        }
        commit(&mut others)?;
        let Source { here, settings, .. } = &mut source;
        here.commit()?;
        if !here.can_roll_back && self.plan.last.is_empty() {
            wait_until_healthy(&mut [here], settings, self.allow_missing).map_err(
                |Failure { exit, text, .. }| {
                    let message =
                        "all nodes have the new configuration, but the cluster is less healthy than before: ";
                    Failure::new(exit, Sentence::from(message) + text)
                },
            )?;
        }
        let mut statuses =
            std::iter::once(here).chain(&mut others).filter_map(|machine| machine.status().ok()?);
        let Some(status) = statuses.find(|status| status.quorum) else { return Ok(()) };
        print::out(&summary(self.plan, &status, clock::now().since(began)))
    }

    fn apply(&self, source: &mut Source, others: &mut [Machine]) -> Result<(), Failure> {
        let peers_config = running_config(source, others);
        let Source { here, settings, file, text } = source;
        let me = here.name.clone();
        // The keys that this agent has loaded are unknown once its file is edited. The new ones are known to fit both
        // the old and the new keys of its peers.
        here.load_edited_keys()?;
        let mut machines: Vec<&mut Machine> = others.iter_mut().chain([here]).collect();
        // Standbys go first. This node goes late, since the operator's file is set aside if it rolls back.
        machines.sort_by_key(|machine| (self.is_last(machine), machine.name == me, held_groups(machine)));
        machines.iter_mut().try_for_each(|machine| machine.begin())?;
        machines.iter_mut().try_for_each(|machine| machine.prepare(&self.plan.preparation))?;
        let first_last = machines.iter().filter(|machine| !self.is_last(machine)).count();
        for index in 0..machines.len() {
            if index <= first_last {
                // This also keeps the shells from timing out.
                machines.iter_mut().try_for_each(|machine| machine.refresh_baseline())?;
            }
            let Some(machine) = machines.get_mut(index) else { break };
            let is_local = machine.name == me;
            if is_local && machine.read(file)?.is_none_or(|bytes| encoding::decode(&bytes) != *text) {
                return Err(machine.failure(&format!("{file} was changed during the push: push again")));
            }
            let loaded =
                machine.before.clone().map(|status| machine.loaded_config(&status)).transpose()?.flatten();
            machine.apply(loaded.or_else(|| peers_config.clone().filter(|_| is_local)), self.moves)?;
            let name = machine.name.clone();
            let waits_after_commit = is_local && !machine.can_roll_back && self.plan.last.is_empty();
            if index < first_last && !waits_after_commit {
                let watched = machines.iter_mut().filter(|machine| [&name, &me].contains(&&machine.name));
                wait_until_healthy(
                    &mut Vec::from_iter(watched.map(|machine| &mut **machine)),
                    settings,
                    self.allow_missing,
                )?;
            }
        }
        let last = machines.get_mut(first_last..).unwrap_or_default();
        if last.is_empty() {
            return Ok(());
        }
        last.iter_mut()
            .filter_map(|machine| machine.before.as_deref_mut())
            .for_each(|before| self.rename_groups(before));
        wait_until_healthy(last, settings, self.allow_missing)
    }

    fn is_last(&self, machine: &Machine) -> bool {
        self.plan.last.contains(&machine.name)
    }

    /// Gives the groups of a baseline their new names, so that it is a regression if those are not served.
    fn rename_groups(&self, before: &mut Status) {
        for group in &mut before.groups {
            let plan = self.plan.groups.iter().find(|plan| plan.old_name.as_ref() == Some(&group.name));
            if let Some(name) = plan.and_then(|plan| plan.new_name.clone()) {
                group.name = name;
            }
        }
    }
}

fn held_groups(machine: &Machine) -> usize {
    let groups = machine.before.iter().flat_map(|status| &status.groups);
    groups.filter(|group| group.holder.as_ref() == Some(&machine.name)).count()
}

/// Returns the configuration that this node's agent still runs with, taken from a node that runs with the
/// same one. Returns `None` if there is no such node.
fn running_config(Source { here, text, .. }: &Source, others: &[Machine]) -> Option<String> {
    let status = here.before.as_ref()?;
    let is_identical = |other: &&Machine| {
        let is_loaded = other.before.as_ref().is_some_and(|status| status.process.modified_files.is_empty());
        is_loaded && status.find_node(&other.name).is_some_and(|node| node.differs.is_empty())
    };
    let found = others.iter().filter(is_identical).find_map(|other| other.text.clone());
    found.filter(|before| before != text)
}

/// Commits on all other nodes. If a connection is lost, the rest still commit, since otherwise most nodes
/// would revert to the old files.
fn commit(others: &mut [Machine]) -> Result<(), Failure> {
    let lost: Vec<String> = others
        .iter_mut()
        .filter_map(|other| other.commit().err())
        .map(|failure| failure.text.into())
        .collect();
    if lost.is_empty() {
        return Ok(());
    }
    let advice = "it rolls back to its old configuration within 10 minutes, and the others keep the new one: push again then";
    Err(Failure::new(Exit::Failed, format!("{}\n{advice}", lost.join("\n"))))
}

/// Rolls back the standbys first, so that each group has a working node to fail over to.
fn roll_back(Source { here, file, .. }: Source, others: Vec<Machine>, failure: &Failure) -> Failure {
    let end = if here.can_roll_back {
        format!("all nodes were rolled back, and the new configuration is in {file}.new")
    } else {
        "all other nodes were rolled back".to_owned()
    };
    let mut machines: Vec<Machine> = others.into_iter().chain([here]).collect();
    machines.sort_by_key(held_groups);
    let errors = machines.into_iter().filter_map(|machine| machine.roll_back().err());
    let errors: Vec<String> = errors.map(|failure| failure.text.into()).collect();
    let end = if errors.is_empty() { end } else { errors.join("\n") };
    Failure::new(failure.exit, format!("{}\n{end}", &*failure.text))
}

/// Describes each group as a node sees it after a push that took `elapsed`.
fn summary(plan: &ChangePlan, status: &Status, elapsed: Duration) -> String {
    let lines = plan.groups.iter().map(|group| {
        let now = group.new_name.as_ref().and_then(|name| status.find_group(name));
        let outcome = now.map_or_else(|| "is gone".to_owned(), |now| outcome(group, now, elapsed));
        format!("  {}: {outcome}\n", group.title())
    });
    if plan.groups.is_empty() {
        String::new()
    } else {
        "What happened:\n".to_owned() + &String::from_iter(lines)
    }
}

fn outcome(plan: &GroupPlan, now: &GroupStatus, elapsed: Duration) -> String {
    let Some(holder) = &now.holder else { return "has no holder: see `xbeat status`".to_owned() };
    let transition = now.last_transition.as_ref().filter(|_| now.last_transition_time < Some(elapsed));
    let outage = transition.and_then(|transition| transition.outage_text());
    let outage = outage.map_or_default(|time| format!(", after an outage of {time}"));
    let place = match &plan.holder {
        _ if !now.is_running() => return format!("is not served by {holder} yet: see `xbeat status`"),
        Some(before) if before != holder => format!("moved from {before} to {holder}"),
        Some(_) if plan.old_name != plan.new_name => format!("restarted on {holder}"),
        Some(_) => format!("stayed on {holder}"),
        None => format!("started on {holder}"),
    };
    let addresses =
        if now.addresses.is_empty() { String::new() } else { format!(", with {}", now.addresses.join(", ")) };
    format!("{place}{outage}{addresses}")
}
