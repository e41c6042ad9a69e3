//! `xbeat push` copies this node's configuration to all nodes, and `xbeat diff` shows how theirs differ. Both
//! use the operator's own ssh access, because the cluster key alone must not grant root on every node.
//!
//! ```text
//! connect and lock ──▶ plan, check transition ──▶ confirm ──▶ node by node: apply, wait ──▶ commit
//!                                                                  │ refused, or a regression
//!                                                                  └──▶ roll all back, standbys first
//! ```

mod cluster;
mod compare;
mod machine;
mod password;
mod rotate;
mod shell;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use agent_api::problem::Code;
use agent_api::sentence::Sentence;
use agent_api::status::Status;
use agent_config::encoding;
use agent_config::shell::shell_word;
use clap::Args;

use crate::change::{self, Request};
use crate::outage_warning;
use crate::print::{self, Exit, Failure};
pub(super) use crate::push::cluster::SshArgs;
use crate::push::cluster::{Source, lock_all, split, wait_until_healthy};
use crate::push::machine::Machine;
pub(super) use crate::push::rotate::rotate_key;

#[derive(Debug, Args)]
pub(super) struct PushArgs {
    /// Also copy the key file
    #[arg(long)]
    keys: bool,
    /// Do not prompt before replacing files that differ
    #[arg(long)]
    yes: bool,
    /// Push even if something that the configuration refers to, such as a unit or a disk, is missing on a
    /// node
    #[arg(long)]
    allow_missing: bool,
    #[command(flatten)]
    reach: SshArgs,
}

/// Runs `xbeat diff`.
pub(super) fn diff(config: &Path, socket: Option<PathBuf>, args: &SshArgs) -> Result<Exit, Failure> {
    let (mut source, others) = cluster::connect(config, socket, args)?;
    let (mut others, failures) = split(others);
    for failure in &failures {
        failure.report();
    }
    let other_keys = other_keys(&mut source, &mut others)?;
    let is_identical = show_differences(&mut source, &mut others, &other_keys)?;
    Ok(if is_identical && failures.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Runs `xbeat push`.
pub(super) fn push(config: &Path, socket: Option<PathBuf>, args: &PushArgs) -> Result<Exit, Failure> {
    let (mut source, mut others) = lock_all(config, socket, &args.reach)?;
    report_previous_push(&mut source, &others)?;
    let other_keys = keys_to_replace(&mut source, &mut others, args.keys)?;
    check_removed_groups(&source, &others)?;
    let is_identical = show_differences(&mut source, &mut others, &other_keys)?;
    if is_identical && are_up_to_date(&mut source, &mut others)? {
        let rest = except(&args.reach.without, "");
        print::out(&format!("nothing to do: all nodes have this configuration already{rest}\n"))?;
        return Ok(Exit::Done);
    }
    // Nodes with the fewest groups go first. This node goes last: its file is already the new one, so it has
    // no backup to roll back to.
    others.sort_by_key(held_groups);
    let allow_missing = args.allow_missing;
    let mut outcome = prepare(&mut source, &mut others, &other_keys, allow_missing);
    if outcome.is_ok() {
        check_transition(&mut source, &mut others)?;
        if !is_identical && !args.yes {
            confirm_replace()?;
            // A link may have failed, or a node may have returned, while the operator was at the prompt.
            check_transition(&mut source, &mut others)?;
        }
        outcome = apply(&mut source, &mut others, allow_missing);
    }
    if let Err(failure) = outcome {
        return Err(roll_back(source, others, &failure));
    }
    commit(&mut others)?;
    let Source { here, settings, .. } = &mut source;
    here.commit()?;
    if !here.can_roll_back {
        wait_until_healthy(&mut [here], settings, allow_missing).map_err(|Failure { exit, text }| {
            let message =
                "all nodes have the new configuration, but the cluster is less healthy than before: ";
            Failure::new(exit, Sentence::from(message) + text)
        })?;
    }
    let rest = except(&args.reach.without, ": push again when it is back");
    print::out(&format!("all nodes have this configuration{rest}\n"))?;
    Ok(Exit::Done)
}

/// Returns a suffix that lists the skipped nodes, if there are any.
fn except(without: &[String], advice: &str) -> String {
    if without.is_empty() { String::new() } else { format!(", except {}{advice}", without.join(" and ")) }
}

/// Reports a previous push that failed or was interrupted, and rolled this node's file back. The operator
/// must know where the edited file is, and which nodes still have it.
fn report_previous_push(
    Source { here, file, text, .. }: &mut Source,
    others: &[Machine],
) -> Result<(), Failure> {
    let new = format!("{file}.new");
    let Some(pushed) = here.read(&new)? else { return Ok(()) };
    let pushed = encoding::decode(&pushed, encoding::INVALID_CHAR);
    if pushed == *text {
        return Ok(());
    }
    let has_new = |other: &&Machine| other.text.as_ref() == Some(&pushed);
    let names: Vec<&str> = others.iter().filter(has_new).map(|other| other.name.as_str()).collect();
    let me = &here.name;
    let message = if names.is_empty() {
        format!(
            "the last push did not succeed, and {me} has its old configuration again. The new one is in {new}"
        )
    } else {
        let have = if names.len() == 1 { "has" } else { "have" };
        format!(
            "the last push was interrupted: {} {have} the new configuration, and {me} the old one again. This push restores the old one on all nodes",
            names.join(" and ")
        )
    };
    let [new, file] = [&new, &*file].map(shell_word);
    print::err(&format!("Note: {message}. To push the new one, run `mv {new} {file}`, then `xbeat push`\n"));
    Ok(())
}

/// Returns whether identical files leave nothing to do: no copy has wider permissions than this node's, and
/// every agent has loaded its file.
fn are_up_to_date(
    Source { here, settings, .. }: &mut Source,
    others: &mut [Machine],
) -> Result<bool, Failure> {
    let mode = here.mode()?;
    if mode != change::config_mode(Some(mode), settings) {
        return Ok(false);
    }
    let names: Vec<String> = others.iter().map(|other| other.name.clone()).collect();
    let release = agent_core::RELEASE.to_string();
    let is_loaded = |status: &Status| {
        let mut reached = status.nodes.iter().filter(|node| names.contains(&node.name));
        // An earlier release does not report files that it has not loaded.
        status.version == release
            && status.process.modified_files.is_empty()
            && reached.all(|node| node.differs.is_empty())
    };
    for other in others {
        let is_more_permissive = other.mode()? & !mode != 0;
        if is_more_permissive || !other.before.as_deref().is_some_and(is_loaded) {
            return Ok(false);
        }
    }
    Ok(here.before.as_deref().is_none_or(is_loaded))
}

/// Returns the nodes whose key file differs from this node's.
fn other_keys(source: &mut Source, others: &mut [Machine]) -> Result<Vec<String>, Failure> {
    let own = source.here.keys()?;
    let mut differ = Vec::new();
    for other in others {
        if other.keys()? != own {
            differ.push(other.name.clone());
        }
    }
    Ok(differ)
}

/// Refuses to remove a group that another node holds. The holder must load the change last, or the other
/// nodes would take the group over again, and this node is always last.
fn check_removed_groups(source: &Source, others: &[Machine]) -> Result<(), Failure> {
    let is_kept = |name: &str| source.settings.listed_groups().any(|(_, group)| group.name == name);
    for other in others {
        let mut groups = other.before.iter().flat_map(|status| &status.groups);
        if let Some(group) =
            groups.find(|group| group.holder.as_ref() == Some(&other.name) && !is_kept(&group.name))
        {
            let name = &other.name;
            let group = &group.name;
            return Err(other.failure(&format!(
                "{group} is served there, and the new configuration does not have it: run `xbeat takeover {group}` here first, or push \
                 from {name}"
            )));
        }
    }
    Ok(())
}

fn keys_to_replace(
    source: &mut Source,
    others: &mut [Machine],
    is_wanted: bool,
) -> Result<Vec<String>, Failure> {
    let differ = other_keys(source, others)?;
    if is_wanted {
        return Ok(differ);
    }
    let file = source.settings.key_file.display();
    for name in differ {
        let other = others.iter().find(|other| other.name == name);
        if let Some(other) = other.filter(|other| other.before.as_ref().is_some_and(|status| !status.quorum))
        {
            return Err(other.failure(&format!("it has a different {file}, and no quorum: push with --keys")));
        }
        print::err(&format!("Note: {name} has a different {file}, and only --keys replaces it\n"));
    }
    Ok(Vec::new())
}

/// Prints the differences. Returns whether there are none.
fn show_differences(
    source: &mut Source,
    others: &mut [Machine],
    other_keys: &[String],
) -> Result<bool, Failure> {
    let key_file = source.settings.key_file.display();
    let keys = other_keys.iter().map(|name| format!("{name} has a different {key_file}\n"));
    let found = compare::differences(&source.file, &source.text, others) + &keys.collect::<String>();
    print::out(&found)?;
    warn_of_newer(source, others)?;
    Ok(found.is_empty())
}

/// Warns if another node's file is newer, since an operator may have edited it there.
fn warn_of_newer(Source { here, text, .. }: &mut Source, others: &mut [Machine]) -> Result<(), Failure> {
    let changed_at = here.modified_at()?;
    let differs = |other: &&mut Machine| other.text.as_ref().is_some_and(|theirs| theirs != text);
    for other in others.iter_mut().filter(differs) {
        if other.modified_at()? > changed_at {
            print::err(&format!("Note: the file of {} was changed after this node's\n", other.name));
        }
    }
    Ok(())
}

/// Asks for confirmation before files are replaced.
fn confirm_replace() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let text = "nothing was changed: standard input is not a terminal. Pass --yes to replace the files of the other nodes";
        return Err(Failure::new(Exit::Usage, text));
    }
    outage_warning::confirm("Replace the files of the other nodes?")
}

fn held_groups(machine: &Machine) -> usize {
    let groups = machine.before.iter().flat_map(|status| &status.groups);
    groups.filter(|group| group.holder.as_ref() == Some(&machine.name)).count()
}

/// Has every node validate the new files, and prints the groups and nodes that they remove.
fn prepare(
    source: &mut Source,
    others: &mut [Machine],
    other_keys: &[String],
    allow_missing: bool,
) -> Result<(), Failure> {
    let Source { here, text, settings, .. } = source;
    let mode = Some(change::config_mode(Some(here.mode()?), settings));
    let keys = here.keys()?;
    let mut removed = BTreeSet::new();
    for (index, machine) in std::iter::once(here).chain(others).enumerate() {
        let config = if index == 0 { text.clone() } else { compare::for_node(text, &machine.name) };
        let keys = keys.as_deref().filter(|_| other_keys.contains(&machine.name)).cloned();
        let plan = machine.plan(Request { config, keys, mode, previous: None }, allow_missing)?;
        removed.extend(plan.removed_groups.iter().map(|name| format!("group {name}")));
        removed.extend(plan.removed_nodes.iter().map(|name| format!("node {name}")));
    }
    removed.iter().for_each(|part| print::err(&format!("Note: this removes {part}\n")));
    Ok(())
}

fn check_transition(source: &mut Source, others: &mut [Machine]) -> Result<(), Failure> {
    let mut machines: Vec<&mut Machine> = std::iter::once(&mut source.here).chain(others).collect();
    cluster::check_transition(&mut machines)
        .and_then(|()| check_own_reload(&mut source.here))
        .map_err(|Failure { exit, text }| Failure::new(exit, text + "\nnothing was changed"))
}

/// Fails if this node's agent would refuse its edited file. It loads it last, after all the others.
fn check_own_reload(here: &mut Machine) -> Result<(), Failure> {
    let mut problems = here.status()?.into_iter().flat_map(|status| status.problem_details);
    let refusal = problems
        .find(|problem| problem.is(Code::ReloadRefused) && problem.subject.node.as_ref() == Some(&here.name));
    refusal.map_or(Ok(()), |problem| Err(Failure::new(Exit::Failed, problem.message)))
}

/// Applies the new files on one node after the other.
fn apply(source: &mut Source, others: &mut [Machine], allow_missing: bool) -> Result<(), Failure> {
    let before = running_config(source, others);
    let Source { here, settings, file, text } = source;
    // The keys that this agent has loaded are unknown once its file is edited. The new ones are known to fit both
    // the old and the new keys of its peers.
    here.load_edited_keys()?;
    for index in 0..others.len() {
        // The status may have changed while the operator was at the prompt. This also keeps the shells from
        // timing out.
        here.refresh_baseline()?;
        others.iter_mut().try_for_each(Machine::refresh_baseline)?;
        let Some(other) = others.get_mut(index) else { break };
        other.apply(None)?;
        wait_until_healthy(&mut [other, here], settings, allow_missing)?;
    }
    if here.read(file)?.is_none_or(|bytes| encoding::decode(&bytes, encoding::INVALID_CHAR) != *text) {
        return Err(here.failure(&format!("{file} was changed during the push: push again")));
    }
    here.apply(before)?;
    if here.can_roll_back { wait_until_healthy(&mut [here], settings, allow_missing) } else { Ok(()) }
}

/// Returns the configuration that this node's agent still runs with, taken from a node that runs with the
/// same one. Returns `None` if there is no such node.
fn running_config(Source { here, text, .. }: &Source, others: &[Machine]) -> Option<String> {
    let nodes = &here.before.as_ref()?.nodes;
    let is_identical = |other: &&Machine| {
        let is_loaded = other.before.as_ref().is_some_and(|status| status.process.modified_files.is_empty());
        is_loaded && nodes.iter().any(|node| node.name == other.name && node.differs.is_empty())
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
