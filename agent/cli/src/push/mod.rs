//! `xbeat push` copies this node's configuration to all nodes, and `xbeat diff` shows how theirs differ. Both
//! use the operator's own ssh access, because the cluster key alone must not grant root on every node.
//!
//! ```text
//! connect and lock ──▶ validate, plan ──▶ confirm ──▶ prepare ──▶ node by node: apply, wait ──▶ commit ──▶ summary
//!                                                                      │ refused, or a regression
//!                                                                      └──▶ roll all back, standbys first
//! ```

mod cluster;
mod compare;
mod compared_files;
mod machine;
mod new_checks;
mod password;
mod rollout;
mod rotate;
mod shell;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use agent_api::status::Status;
use agent_config::encoding;
use agent_config::shell::shell_word;
use clap::Args;
use serde::Serialize;

use crate::change::transition::{self, ChangePlan, GroupPlan};
use crate::change::{self, Request};
use crate::outage_warning;
use crate::print::{self, Exit, Failure};
pub(super) use crate::push::cluster::SshArgs;
use crate::push::cluster::{Source, lock_all, unchanged};
use crate::push::machine::{Allowances, Machine};
use crate::push::rollout::Rollout;
pub(super) use crate::push::rotate::rotate_key;

#[derive(Debug, Args)]
pub(super) struct PushArgs {
    /// Also copy the key file
    #[arg(long)]
    keys: bool,
    /// Only print what clients would notice, and change nothing
    #[arg(long, visible_alias = "dry-run")]
    dry: bool,
    /// With --dry: print the plan as one JSON object
    #[arg(long, requires = "dry")]
    json: bool,
    /// Do not prompt before replacing files that differ
    #[arg(long)]
    yes: bool,
    /// With --yes: also remove virtual IPs that are in use, and stop or switch over groups, as the plan says
    #[arg(long = "move")]
    moves: bool,
    /// Push even if a new virtual IP or port is already in use
    #[arg(long)]
    allow_in_use: bool,
    /// Push even if something that the configuration refers to, such as a unit or a disk, is missing on a
    /// node
    #[arg(long)]
    allow_missing: bool,
    #[command(flatten)]
    reach: SshArgs,
}

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// Instead, list the files in each group's `compare` that differ, with their modification times
    #[arg(long)]
    compare: bool,
    #[command(flatten)]
    reach: SshArgs,
}

/// Runs `xbeat diff`.
pub(super) fn diff(config: &Path, socket: Option<PathBuf>, args: &DiffArgs) -> Result<Exit, Failure> {
    let (mut source, others) = cluster::connect(config, socket, &args.reach)?;
    let (mut others, are_all_reached) = cluster::reached(others);
    let differences = if args.compare {
        compared_files::differences(&mut source, &mut others)?
    } else {
        let other_keys = other_keys(&mut source, &mut others)?;
        differences(&mut source, &mut others, &other_keys)?
    };
    print::out(&differences)?;
    Ok(if differences.is_empty() && are_all_reached { Exit::Done } else { Exit::Failed })
}

/// Runs `xbeat push`.
pub(super) fn push(config: &Path, socket: Option<PathBuf>, args: &PushArgs) -> Result<Exit, Failure> {
    let (mut source, mut others) = lock_all(config, socket, &args.reach)?;
    report_previous_push(&mut source, &others)?;
    let other_keys = keys_to_replace(&mut source, &mut others, args.keys)?;
    let differences = differences(&mut source, &mut others, &other_keys)?;
    let is_needed = !differences.is_empty() || !are_up_to_date(&mut source, &mut others)?;
    if !is_needed && !args.json {
        let rest = except(&args.reach.without, "");
        print::out(&format!("nothing to do: all nodes have this configuration already{rest}\n"))?;
        return Ok(Exit::Done);
    } else if !args.json {
        print::out(&differences)?;
    }
    let allowed = Allowances { missing: args.allow_missing, in_use: args.allow_in_use };
    let is_disruptive = validate(&mut source, &mut others, &other_keys, allowed).map_err(unchanged)?;
    let plan = plan(&mut source, &mut others).map_err(unchanged)?;
    let needs_move = is_disruptive || plan.groups.iter().any(|group| group.needs_move);
    if args.json {
        let report = DryRun { changed: is_needed, needs_move, plan: &plan };
        print::out(&(serde_json::to_string(&report)? + "\n"))?;
    } else {
        print::out(&plan.to_string())?;
    }
    if args.dry {
        return Ok(Exit::Done);
    } else if args.yes && needs_move && !args.moves {
        return refuse("clients would notice this change: to make it anyway, add --move");
    } else if !args.yes && (needs_move || !differences.is_empty()) {
        confirm(needs_move)?;
        // A link may have failed, or a group may have moved, while the operator was at the prompt.
        if self::plan(&mut source, &mut others).map_err(unchanged)? != plan {
            return refuse("the cluster has changed since the plan was made: push again");
        }
    }
    let may_ask = !args.yes && io::stdin().is_terminal();
    Rollout { plan: &plan, moves: needs_move, allow_missing: args.allow_missing, may_ask }
        .run(source, others)?;
    let rest = except(&args.reach.without, ": push again when it is back");
    print::out(&format!("all nodes have this configuration{rest}\n"))?;
    Ok(Exit::Done)
}

fn refuse(why: &str) -> Result<Exit, Failure> {
    Err(unchanged(Failure::new(Exit::Failed, why)))
}

/// The output of `xbeat push --dry --json`.
#[derive(Serialize)]
struct DryRun<'a> {
    changed: bool,
    needs_move: bool,
    #[serde(flatten)]
    plan: &'a ChangePlan,
}

/// Returns the holder of a group that loses its name, if that is another node and gets the file.
fn removed_elsewhere<'a>(group: &'a GroupPlan, me: &str) -> Option<&'a str> {
    let is_removed = group.old_name.is_some() && group.old_name != group.new_name;
    group.holder.as_deref().filter(|holder| is_removed && *holder != me && !group.is_holder_skipped())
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
    let pushed = encoding::decode(&pushed);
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
    let is_loaded = |status: &Status| {
        let mut reached = status.nodes.iter().filter(|node| names.contains(&node.name));
        status.process.modified_files.is_empty() && reached.all(|node| node.differs.is_empty())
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

/// Describes the differences between the nodes' files. The text is empty if there are none.
fn differences(
    source: &mut Source,
    others: &mut [Machine],
    other_keys: &[String],
) -> Result<String, Failure> {
    let key_file = source.settings.key_file.display();
    let keys = other_keys.iter().map(|name| format!("{name} has a different {key_file}\n"));
    let found = compare::differences(&source.file, &source.text, others) + &keys.collect::<String>();
    warn_of_newer(source, others)?;
    Ok(found)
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

fn confirm(needs_move: bool) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let flags = if needs_move { "--yes --move" } else { "--yes" };
        let text = format!(
            "nothing was changed: standard input is not a terminal. Pass {flags} to make this change"
        );
        return Err(Failure::new(Exit::Usage, text));
    }
    outage_warning::confirm("Make this change on all nodes?")
}

/// Has every node validate the new files, and prints the nodes that they remove. Returns whether an agent
/// needs `--move`.
fn validate(
    source: &mut Source,
    others: &mut [Machine],
    other_keys: &[String],
    allowed: Allowances,
) -> Result<bool, Failure> {
    let Source { here, text, settings, .. } = source;
    let mode = Some(change::config_mode(Some(here.mode()?), settings));
    let keys = here.keys()?;
    let mut removed = BTreeSet::new();
    let mut needs_move = false;
    for (index, machine) in std::iter::once(here).chain(others).enumerate() {
        let config = if index == 0 { text.clone() } else { transition::for_node(text, &machine.name) };
        let keys = keys.as_deref().filter(|_| other_keys.contains(&machine.name)).cloned();
        let plan = machine.plan(Request { config, keys, mode, previous: None }, allowed)?;
        if let Some(refusal) = plan.precheck.refusal {
            return Err(machine.failure(&refusal));
        }
        needs_move |= plan.precheck.needs_move;
        removed.extend(plan.removed_nodes);
        machine.roles = plan.roles;
    }
    removed.iter().for_each(|node| print::err(&format!("Note: this removes node {node}\n")));
    Ok(needs_move)
}

fn plan(source: &mut Source, others: &mut [Machine]) -> Result<ChangePlan, Failure> {
    let mut machines: Vec<&mut Machine> = std::iter::once(&mut source.here).chain(others).collect();
    let mut plan = cluster::check_transition(&mut machines)?;
    for group in &mut plan.groups {
        // The operator may not see its clients from this node, so a script must ask for this.
        group.needs_move |= removed_elsewhere(group, &source.here.name).is_some();
    }
    Ok(plan)
}
