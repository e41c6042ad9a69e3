//! `xbeat reload`: makes the agent load its configuration and keys again. With `--move`, groups that this node
//! cannot serve during the change are switched over first.
//!
//! ```text
//! reload ─▶ done, or groups must move ─▶ switch over ─▶ reload ─▶ wait until healthy ─▶ preferred groups return
//!                                             │ refused    │ refused
//!                                             └────────────┴─▶ all groups return
//! ```

use std::path::{Path, PathBuf};
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::drill::Drill;
use agent_api::request::Request;
use agent_api::sentence::{Command, Sentence};
use agent_api::status::{GroupStatus, Status};
use agent_api::transitions::Origin;
use agent_config::settings::Settings;
use agent_kernel::clock;
use clap::Args;

use crate::client::restart::{self, Refused, Replaced, WaitArgs};
use crate::client::{self, Agent};
use crate::exit_guard::ExitGuard;
use crate::print::{self, Exit, Failure};
use crate::{check, outage_warning};

/// Timeout for the agent to answer again if this command was interrupted during a reload.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
pub(super) const PLAIN: Request = Request::Reload { disruptive: false };

#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// If the change requires it, switch groups over first; then wait, and take back those that prefer this
    /// node
    #[arg(long = "move")]
    moves: bool,
    /// Groups that an interrupted reload has switched over, in their previous state; takes them back
    #[arg(long, value_name = "GROUPS", hide = true)]
    since: Option<String>,
}

pub(super) fn reload(config: &Path, socket: Option<PathBuf>, args: &ReloadArgs) -> Result<Exit, Failure> {
    if let Some(groups) = &args.since {
        let groups = serde_json::from_str(groups)?;
        return Switchover { config, socket, groups }.finish_interrupted();
    }
    outage_warning::before_reload(config, socket.clone(), || check::unservable_groups(config))?;
    if args.moves {
        Agent::connect(config, socket.clone())?.status()?.require_supported()?;
        print::out(&format!(
            "{}\n{}",
            reload_with_switchover(config, socket, &PLAIN, true)?,
            restart::HEALTHY_MESSAGE
        ))?;
    } else {
        restart::replace_and_print(config, socket, &PLAIN, &args.wait).map_err(suggest_move)?;
    }
    check::warn(config);
    Ok(Exit::Done)
}

/// Adds a hint about `--move` to a refusal that a switchover would resolve.
fn suggest_move(Refused { failure, standby }: Refused) -> Failure {
    if standby.is_empty() {
        return failure;
    }
    let advice = Sentence::from("\nclients would notice this. To make the change anyway, run ")
        + Command::new("xbeat reload --move");
    Failure::new(failure.exit, failure.text + advice)
}

/// Reloads, with switchovers if they are needed. After those, or if it `waits`, it returns once the cluster is as
/// healthy as before. Returns what was done.
pub(super) fn reload_with_switchover(
    config: &Path,
    socket: Option<PathBuf>,
    request: &Request,
    waits: bool,
) -> Result<String, Failure> {
    let before = Agent::connect(config, socket.clone())?.status()?;
    let Refused { failure, standby } = match restart::replace(config, socket.clone(), request) {
        Ok(replaced) if waits => return replaced.wait_until_healthy(config).map(|()| replaced.message),
        Ok(replaced) => return Ok(replaced.message),
        Err(refused) => refused,
    };
    if standby.is_empty() {
        return Err(failure);
    }
    let groups = before.groups.iter().filter(|group| standby.contains(&group.name)).cloned().collect();
    Switchover { config, socket, groups }.run(request, before)
}

/// A temporary switchover of groups, for the duration of a reload.
struct Switchover<'a> {
    config: &'a Path,
    socket: Option<PathBuf>,
    /// The groups' status before the switchover.
    groups: Vec<GroupStatus>,
}

impl Switchover<'_> {
    /// Switches over, reloads and fails back. `before` is the baseline for the health check.
    fn run(mut self, request: &Request, before: Box<Status>) -> Result<String, Failure> {
        let groups = serde_json::to_string(&self.groups)?;
        let guard = ExitGuard::spawn(self.config, self.socket.as_deref(), &["reload", "--since", &groups])?;
        let outcome = self.run_steps(request, before);
        guard.disarm();
        outcome
    }

    fn run_steps(&mut self, request: &Request, before: Box<Status>) -> Result<String, Failure> {
        let config = self.config;
        let socket = self.socket.clone();
        let reload = || restart::replace(config, socket, request).map_err(Failure::from);
        let replaced = match self.switch_over().and_then(|()| reload()) {
            Ok(replaced) => Replaced { before, ..replaced },
            // The agent still has its old configuration, so restore all groups.
            Err(failure) => return Err(append_error(failure, self.fail_back(|_, _| true))),
        };
        self.socket.clone_from(&replaced.socket);
        let (new, _) = agent_config::load(config)?;
        match replaced.wait_until_healthy(config) {
            Ok(()) => self
                .fail_back(|previous, holder| belongs_here(&new, previous, holder))
                .map(|()| replaced.message),
            Err(failure) => Err(append_error(failure, self.fail_back(|_, _| false))),
        }
    }

    /// Fails back after the command was interrupted. The agent may be restarting.
    fn finish_interrupted(&self) -> Result<Exit, Failure> {
        let deadline = clock::now().after(RESTART_TIMEOUT);
        let new = agent_config::load(self.config).ok();
        let belongs_here = |previous: &GroupStatus, holder: Option<&str>| {
            new.as_ref().is_none_or(|(new, _)| belongs_here(new, previous, holder))
        };
        while let Err(failure) = self.fail_back(belongs_here) {
            if clock::now() >= deadline {
                return Err(failure);
            }
            park_timeout(POLL_INTERVAL);
        }
        Ok(Exit::Done)
    }

    fn switch_over(&self) -> Result<(), Failure> {
        self.groups.iter().try_for_each(|GroupStatus { name, .. }| {
            print::err(&format!("{name} leaves this node for this change\n"));
            let switchover =
                crate::switchover::Switchover::new(self.config, self.socket.as_deref(), Some(name.clone()));
            self.execute(&Request::Standby { group: Some(name.clone()), origin: Some(Origin::Reload) })?;
            switchover.wait_for_drains()
        })
    }

    /// Takes back the groups for which `belongs_here` is true, and lets the configuration place the rest.
    /// `belongs_here` gets a group's previous status and its current holder.
    fn fail_back(&self, belongs_here: impl Fn(&GroupStatus, Option<&str>) -> bool) -> Result<(), Failure> {
        let status = Agent::connect(self.config, self.socket.clone())?.status()?;
        let origin = Some(Origin::Reload);
        let mut outcome = Ok(());
        for previous in &self.groups {
            // The new configuration may have removed the group.
            let Some(now) = status.groups.iter().find(|now| now.name == previous.name) else { continue };
            let group = previous.name.clone();
            let holder = now.holder.as_deref();
            let returns = belongs_here(previous, holder);
            if !returns && holder != Some(&status.node) {
                print::err(&format!("{group} stays on {}\n", holder.unwrap_or("no node")));
            }
            let taken = if returns {
                self.execute(&Request::Takeover { group: Some(group.clone()), origin })
            } else {
                Ok(())
            };
            // An operator's earlier `xbeat takeover` stays in effect.
            let ended = if returns && previous.is_pinned && taken.is_ok() {
                Ok(())
            } else {
                self.execute(&Request::Drill(Drill::ClearOverride { group }))
            };
            outcome = outcome.and(taken).and(ended);
        }
        outcome
    }

    fn execute(&self, request: &Request) -> Result<(), Failure> {
        client::execute(self.config, self.socket.clone(), request)
    }
}

/// Returns whether the configuration prefers this node to the current holder, or an operator had moved the
/// group here.
fn belongs_here(new: &Settings, previous: &GroupStatus, holder: Option<&str>) -> bool {
    let Some((_, group)) = new.listed_groups().find(|(_, group)| group.name == previous.name) else {
        return false;
    };
    let rank = |name: &str| group.prefer.iter().position(|node| new.node_name(*node) == name);
    let holder_rank = holder.and_then(rank);
    rank(new.node_name(new.me)).is_some_and(|local_rank| {
        previous.is_pinned || holder_rank.is_none_or(|holder_rank| local_rank < holder_rank)
    })
}

/// Appends the error of a subsequent step, if any, to a failure.
fn append_error(first: Failure, next: Result<(), Failure>) -> Failure {
    match next {
        Ok(()) => first,
        Err(next) => Failure::new(first.exit, first.text + "\n" + next.text),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_config::reader;

    use super::*;

    const CONFIG: &str = include_str!("../../../configs/three-node-witness.toml");

    #[test]
    fn a_group_belongs_to_the_node_that_the_file_prefers() {
        let belongs = |me: &str, holder: Option<&str>, is_pinned: bool| {
            let (mut new, _) = reader::parse("xbeat.toml", CONFIG, me).unwrap();
            new.groups[0].prefer = new.listed_ids().take(2).collect();
            let previous =
                GroupStatus { name: new.groups[0].name.clone(), is_pinned, ..GroupStatus::default() };
            belongs_here(&new, &previous, holder)
        };
        for (me, holder, is_pinned, expected) in [
            ("alpha", Some("beta"), false, true),
            ("beta", Some("alpha"), false, false),
            ("beta", Some("alpha"), true, true),
            ("beta", Some("gamma"), false, true),
            ("beta", None, false, true),
            ("gamma", Some("alpha"), true, false),
            ("gamma", None, false, false),
        ] {
            assert_eq!(belongs(me, holder, is_pinned), expected, "{me}, {holder:?}, {is_pinned}");
        }
        let (new, _) = reader::parse("xbeat.toml", CONFIG, "alpha").unwrap();
        assert!(!belongs_here(&new, &GroupStatus::default(), None), "the file does not have it any more");
    }
}
