//! Warns before a command would leave a group unserved or the cluster without quorum. On a terminal the
//! operator must confirm; a script gets the warning and continues.

use std::io::{self, BufRead as _, IsTerminal as _};
use std::path::{Path, PathBuf};

use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, NodeHealth, Status};
use agent_api::verdict::Served;
use agent_common::Fault;
use agent_config::machine::ThisMachine;
use agent_config::reader;
use agent_config::settings::Settings;
use agent_core::PeerState;
use agent_core::config::Policy;
use serde_json::Value;

use crate::additions::Additions;
use crate::client::{self, Agent};
use crate::print::{self, Exit, Failure};

const APPLY_PROMPT: &str = "Apply the configuration anyway?";
const MOVE_PROMPT: &str = "Move the groups anyway?";

/// Warns about the effect of stopping this node, since that often follows `xbeat standby`, and about successors
/// that clients do not reach.
pub(super) fn before_standby(
    config: &Path,
    socket: Option<PathBuf>,
    group: Option<&str>,
) -> Result<(), Failure> {
    let Some(status) = status(config, socket) else { return Ok(()) };
    let stranded = selected(&status, group)
        .filter(|group| group.holder.as_ref() == Some(&status.node) && group.successors().next().is_none());
    let mut warnings = cut_off(stranded, |node| node != status.node);
    let held = selected(&status, group).filter(|group| group.holder.as_ref() == Some(&status.node));
    for group in held {
        warnings.extend(group.successors().next().and_then(|successor| ends_drain(group, successor)));
        warnings.extend(doubts(&status, group, |node| node != status.node));
        warnings.extend(lost_slots(&status, group, |_| true));
    }
    warnings.extend(status.stop_warning);
    warn_and_confirm(&warnings, MOVE_PROMPT)
}

/// Warns about a switchover to `successor`, for example if clients do not reach it, since the command overrules that.
pub(super) fn before_takeover(status: &Status, group: Option<&str>, successor: &str) -> Result<(), Failure> {
    let mut warnings = cut_off(selected(status, group), |node| node == successor);
    for group in selected(status, group) {
        warnings.extend(ends_drain(group, successor));
        warnings.extend(lost_slots(status, group, |replica| replica == successor));
        warnings.extend(doubts(status, group, |node| node == successor));
    }
    warn_and_confirm(&warnings, MOVE_PROMPT)
}

/// Returns a warning for each obstacle on a possible successor, and prints the lesser results of the comparison.
fn doubts(status: &Status, group: &GroupStatus, is_successor: impl Fn(&str) -> bool) -> Vec<String> {
    let mut warnings = Vec::new();
    let servers = status.nodes.iter().filter(|node| !node.witness).map(|node| &node.name);
    for node in servers.filter(|node| is_successor(node) && group.holder.as_ref() != Some(node)) {
        for problem in status.problem_details.iter().filter(|problem| problem.subject.is(node, &group.name)) {
            // A switchover waits until the replica has caught up.
            if problem.entry().is_some_and(|entry| entry.is_obstacle) && !problem.is(Code::MaxLagExceeded) {
                warnings.push(problem.message.clone());
            } else if problem.is_comparison() {
                print::err(&format!("Note: {}\n", problem.message));
            }
        }
    }
    warnings
}

/// Prints what is known against the nodes that would take the groups of `holder` over, without asking.
pub(super) fn mention_doubts(status: &Status, holder: &str) {
    let held = status.groups.iter().filter(|group| group.holder.as_deref() == Some(holder));
    held.flat_map(|group| doubts(status, group, |_| true))
        .for_each(|doubt| print::err(&format!("Note: {doubt}\n")));
}

/// Returns a warning for each possible successor that lacks failover slots of PostgreSQL.
fn lost_slots(status: &Status, group: &GroupStatus, is_successor: impl Fn(&str) -> bool) -> Vec<String> {
    let unready = status.problem_details.iter().filter(|problem| {
        matches!(problem.code, Known(Code::PostgresqlSlotSyncing | Code::PostgresqlSlotUnready))
            && problem.subject.group.as_ref() == Some(&group.name)
            && problem.details.get("replica").and_then(Value::as_str).is_some_and(&is_successor)
    });
    unready.map(|problem| problem.message.clone()).collect()
}

/// Returns a warning if a running drain would fail, because `successor` is a third node.
fn ends_drain(group: &GroupStatus, successor: &str) -> Option<String> {
    let drain = group.drain.as_ref().filter(|drain| drain.is_running() && drain.connections > 0)?;
    let is_third = drain.node != successor && group.holder.as_deref() != Some(successor);
    is_third.then(|| format!("{}, which a switchover to {successor} resets", drain.summary(&group.name)))
}

fn selected<'a>(status: &'a Status, name: Option<&str>) -> impl Iterator<Item = &'a GroupStatus> {
    status.groups.iter().filter(move |group| name.is_none_or(|name| name == group.name))
}

/// Returns a warning for each possible successor that is cut off from a group's clients.
fn cut_off<'a>(
    groups: impl Iterator<Item = &'a GroupStatus>,
    is_successor: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for GroupStatus { name, health, .. } in groups {
        for NodeHealth { node, faults, probation, .. } in health {
            if is_successor(node) && !probation && faults.contains(&Known(Fault::Unreachable)) {
                warnings.push(format!("{node} is cut off from the clients of {name}. See `xbeat status`"));
            }
        }
    }
    warnings
}

/// Warns about groups that are down, since they stay down in maintenance mode.
pub(super) fn before_maintenance(config: &Path, socket: Option<PathBuf>) -> Result<(), Failure> {
    let warning = status(config, socket).and_then(|status| stays_down(&status));
    warn_and_confirm(warning.as_slice(), "Enter maintenance mode anyway?")
}

/// Warns about the effects of the configuration file, which both a reload and a restart apply. `unservable`
/// returns the groups that this node could not serve with it, each with the reason.
pub(super) fn before_reload(
    config: &Path,
    socket: Option<PathBuf>,
    unservable: impl FnOnce() -> Vec<(String, String)>,
) -> Result<(), Failure> {
    // The agent reports errors in the file.
    let Ok((settings, _)) = agent_config::load(config) else { return Ok(()) };
    let socket = socket.unwrap_or_else(|| settings.control_socket.clone());
    let Some(status) = status(config, Some(socket.clone())) else { return Ok(()) };
    let mut outages = outages_caused_by(&settings, &status);
    if !status.process.modified_files.is_empty() {
        outages.extend(local_outages(unservable(), &status));
        outages.extend(conflict(&settings, config, socket, &status));
    }
    warn_and_confirm(&outages, APPLY_PROMPT)
}

/// Returns a warning if the file adds an address or a port that is in use.
pub(super) fn conflict(new: &Settings, config: &Path, socket: PathBuf, status: &Status) -> Option<String> {
    let text = client::loaded_config(config, Some(socket)).ok()?;
    let (running, _) =
        reader::parse_with_state(&ThisMachine::read().ok()?, &config.display().to_string(), &text).ok()?;
    Additions::new(new, Some(&running)).check_change(status).err().map(|failure| failure.text.into())
}

/// Returns a warning for each unservable group that this node currently holds.
fn local_outages(unservable: Vec<(String, String)>, status: &Status) -> impl Iterator<Item = String> {
    let is_here = |name: &str| {
        let group = status.groups.iter().find(|group| group.name == name);
        group.is_some_and(|group| group.holder.as_ref() == Some(&status.node))
    };
    let here = unservable.into_iter().filter(move |(group, _)| is_here(group));
    here.map(|(group, reason)| {
        format!("{group} is served here, and could not be with the new configuration: {reason}")
    })
}

/// Like [`before_reload`], for settings that have not been written to the file yet.
pub(super) fn before_new_settings(
    settings: &Settings,
    config: &Path,
    socket: Option<PathBuf>,
) -> Result<(), Failure> {
    let socket = socket.unwrap_or_else(|| settings.control_socket.clone());
    let outages = status(config, Some(socket)).map(|status| outages_caused_by(settings, &status));
    warn_and_confirm(&outages.unwrap_or_default(), APPLY_PROMPT)
}

/// Returns `None` if the agent does not answer. The command itself reports that error.
fn status(config: &Path, socket: Option<PathBuf>) -> Option<Box<Status>> {
    Agent::connect(config, socket).and_then(|mut agent| agent.status()).ok()
}

fn stays_down(status: &Status) -> Option<String> {
    if status.maintenance {
        return None;
    }
    let names = status.groups_where(|served| served == Served::No);
    (!names.is_empty()).then(|| {
        format!(
            "{} would stay unserved, since xbeat starts nothing in maintenance mode. See `xbeat status`",
            names.join(" and ")
        )
    })
}

/// Returns the outages that would result once all nodes have this configuration. The agent itself refuses
/// unsafe changes.
pub(super) fn outages_caused_by(new: &Settings, status: &Status) -> Vec<String> {
    let is_for_this_agent = new.cluster == status.cluster && new.node_name(new.me) == status.node;
    if !is_for_this_agent {
        return Vec::new();
    }
    let groups = status.groups.iter().filter_map(|group| group_outage(group, new, status));
    groups.chain(quorum_loss(new, status)).collect()
}

fn group_outage(group: &GroupStatus, new: &Settings, status: &Status) -> Option<String> {
    let name = &group.name;
    let holder = group.holder.as_ref()?;
    let is_here = *holder == status.node;
    let Some((_, next)) = new.listed_groups().find(|(_, next)| next.name == *name) else {
        // Another node keeps serving it until that node gets the file, too.
        return is_here.then(|| format!("{name} is served here, and the new configuration does not have it"));
    };
    let eligible: Vec<&str> = next.prefer.iter().map(|id| new.node_name(*id)).collect();
    let stays = is_here || eligible.contains(&holder.as_str());
    if stays || eligible.iter().any(|node| is_reachable(node, status)) {
        return None;
    }
    Some(format!(
        "{name} is served by {holder}, which is not in its new `prefer`, and {} is unreachable",
        eligible.join(" or ")
    ))
}

/// Warns if the quorum depends on a removed node. The voters only change while a majority of the new set is
/// reachable, but the operator is likely to stop the removed node next.
fn quorum_loss(new: &Settings, status: &Status) -> Option<String> {
    if new.quorum.policy != Policy::Majority {
        return None;
    }
    let listed: Vec<&str> = new.listed_ids().map(|id| new.node_name(id)).collect();
    let voters = status.voters.names.iter().map(String::as_str);
    let removed: Vec<&str> =
        voters.filter(|name| !listed.contains(name) && is_reachable(name, status)).collect();
    let reachable = listed.iter().filter(|name| is_reachable(name, status)).count();
    if removed.is_empty() || 2 * reachable > listed.len() {
        return None;
    }
    Some(format!(
        "too few nodes of the new configuration are reachable ({reachable} of {}): the quorum is lost once {} is stopped",
        listed.len(),
        removed.join(" or ")
    ))
}

fn is_reachable(name: &str, status: &Status) -> bool {
    let mut nodes = status.nodes.iter();
    nodes.any(|node| node.name == name && matches!(node.state, Known(PeerState::Up | PeerState::Late)))
}

fn warn_and_confirm(outages: &[String], question: &str) -> Result<(), Failure> {
    for outage in outages {
        print::err(&format!("Note: {outage}\n"));
    }
    if outages.is_empty() || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    confirm(question)
}

pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    print::err(&format!("{question} [y/N] "));
    match read_line()?.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Failed, "nothing was changed")),
    }
}

pub(super) fn read_line() -> Result<String, Failure> {
    let mut typed = String::new();
    io::stdin().lock().read_line(&mut typed)?;
    Ok(typed.trim().to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_api::status::NodeStatus;
    use agent_api::voters::Voters;
    use agent_common::NodeId;

    use super::*;

    const WITNESS: &str = include_str!("../../../configs/three-node-witness.toml");
    const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];

    /// Returns alpha's status while the `reachable` nodes are up and `holder` serves `web` and `database`.
    fn status_with(reachable: &[&str], holder: Option<&str>) -> Status {
        let node = |name: &&str| NodeStatus {
            name: (*name).to_owned(),
            state: Known(if reachable.contains(name) { PeerState::Up } else { PeerState::Dead }),
            ..NodeStatus::default()
        };
        let group = |name: &str| GroupStatus {
            name: name.to_owned(),
            holder: holder.map(str::to_owned),
            ..GroupStatus::default()
        };
        Status {
            node: "alpha".to_owned(),
            cluster: settings(WITNESS).cluster,
            quorum: true,
            nodes: NAMES.iter().map(node).collect(),
            groups: vec![group("web"), group("database")],
            voters: Voters { number: 1, names: NAMES.map(str::to_owned).to_vec(), ..Voters::default() },
            ..Status::default()
        }
    }

    #[test]
    fn a_move_to_a_node_that_is_cut_off_is_questioned() {
        let mut status = status_with(&NAMES, Some("alpha"));
        for (probation, group, successor, count) in [
            (false, None, "beta", 1),
            (true, None, "beta", 0),
            (false, Some("database"), "beta", 0),
            (false, None, "alpha", 0),
        ] {
            let faults = vec![Known(Fault::Unreachable)];
            status.groups[0].health =
                vec![NodeHealth { node: "beta".to_owned(), faults, probation, failed_weight: 0 }];
            assert_eq!(cut_off(selected(&status, group), |node| node == successor).len(), count);
        }
    }

    fn settings(config: &str) -> Settings {
        reader::parse("xbeat.toml", config, "alpha").unwrap().0
    }

    /// Returns the settings without the `[[table]]` of this name.
    fn without(table: &str, name: &str) -> Settings {
        let mut config: toml::Table = toml::from_str(WITNESS).unwrap();
        let is_match = |table: &toml::Value| table.get("name").and_then(toml::Value::as_str) == Some(name);
        config[table].as_array_mut().unwrap().retain(|table| !is_match(table));
        for link in config["link"].as_array_mut().unwrap() {
            link["peers"].as_table_mut().unwrap().remove(name);
        }
        settings(&toml::to_string(&config).unwrap())
    }

    #[test]
    fn a_harmless_configuration_causes_no_warning() {
        for holder in [None, Some("alpha"), Some("beta")] {
            assert_eq!(
                outages_caused_by(&settings(WITNESS), &status_with(&NAMES, holder)),
                Vec::<String>::new()
            );
        }
    }

    #[test]
    fn removing_a_group_warns_on_its_holder() {
        let new = without("group", "web");
        let outages = |holder| outages_caused_by(&new, &status_with(&NAMES, holder));
        let expected = ["web is served here, and the new configuration does not have it"];
        assert_eq!(outages(Some("alpha")), expected);
        assert_eq!([outages(Some("beta")), outages(None)], [const { Vec::<String>::new() }; 2]);
        let mut other_node = status_with(&NAMES, Some("alpha"));
        other_node.node = "beta".to_owned();
        assert_eq!(outages_caused_by(&new, &other_node), Vec::<String>::new());
    }

    #[test]
    fn removing_the_last_reachable_eligible_node_warns() {
        let mut new = settings(WITNESS);
        for group in &mut new.groups {
            group.prefer = new.nodes.iter().zip(NodeId::all()).skip(2).map(|(_, id)| id).collect();
        }
        let outages = outages_caused_by(&new, &status_with(&["alpha", "beta"], Some("beta")));
        assert_eq!(
            outages[0],
            "web is served by beta, which is not in its new `prefer`, and gamma is unreachable"
        );
        assert_eq!(outages.len(), 2, "{outages:?}");
        assert_eq!(outages_caused_by(&new, &status_with(&NAMES, Some("beta"))), Vec::<String>::new());
    }

    #[test]
    fn removing_a_vote_that_the_quorum_needs_warns() {
        let new = without("node", "gamma");
        assert_eq!(outages_caused_by(&new, &status_with(&NAMES, Some("alpha"))), Vec::<String>::new());
        let expected = [
            "too few nodes of the new configuration are reachable (1 of 2): the quorum is lost once gamma is stopped",
        ];
        assert_eq!(outages_caused_by(&new, &status_with(&["alpha", "gamma"], Some("alpha"))), expected);
        assert_eq!(
            outages_caused_by(&new, &status_with(&["alpha", "beta"], Some("alpha"))),
            Vec::<String>::new(),
            "it is dead"
        );
    }

    #[test]
    fn maintenance_warns_about_unserved_groups() {
        assert_eq!(stays_down(&status_with(&NAMES, Some("beta"))), None);
        let mut down = Status { problems: vec!["not served".to_owned()], ..status_with(&NAMES, None) };
        for group in &down.groups {
            let problem = down.not_running(group, false).unwrap().in_group(&group.name);
            down.problem_details.push(agent_api::problem_status::ProblemStatus::new(&problem, None));
        }
        let warning = stays_down(&down).unwrap();
        assert!(warning.starts_with("web and database would stay unserved"), "{warning}");
        down.maintenance = true;
        assert_eq!(stays_down(&down), None, "it is on already");
    }
}
