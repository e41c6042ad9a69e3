//! `xbeat drill`: tests a failover. The holder of a group simulates a crash, other nodes take over, and the
//! groups then fail back.
//!
//! ```text
//! precheck ─▶ confirm ─▶ failure ─▶ failover ─▶ wait until healthy ─▶ failback ─▶ report
//! ```
//!
//! The agent ends the simulated failure itself. If this command is interrupted, an [`ExitGuard`] runs the
//! failback.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::drill::Drill;
use agent_api::event::wall_time;
use agent_api::problem_status::ProblemStatus;
use agent_api::request::{RebootStep, Request};
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, Status, StopImpact};
use agent_api::transitions::{GroupTransition, Origin};
use agent_config::settings::GroupSettings;
use agent_core::config::{Policy, TieBreak};
use agent_core::reports::Accuracy;
use agent_core::{Instant, RELEASE};
use agent_kernel::clock;
use clap::Args;

use crate::client::{self, Agent};
use crate::exit_guard::ExitGuard;
use crate::outage_warning;
use crate::print::{self, Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A fence device may need minutes to power off a machine.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(600);
/// A server may boot slowly, and a database may have to resync.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time until a fence request is visible in the status.
const FENCE_REQUEST_DELAY: Duration = Duration::from_secs(2);
/// Time for which the new holder's reports are awaited, once it serves the group.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// A peer reports that it is waiting for a route once it has waited this long.
const ROUTE_PROGRESS_MIN: Duration = Duration::from_secs(1);
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct DrillArgs {
    /// The group whose holder fails; all groups of that node fail over
    group: String,
    /// Only check that a drill is safe now, and print what would happen
    #[arg(long, visible_alias = "dry-run")]
    dry: bool,
    /// Power off the holder with its fence device, for exclusive services; run this on another node
    #[arg(long)]
    power: bool,
    /// Status before a drill that was interrupted; fails its groups back
    #[arg(long, value_name = "STATUS", hide = true)]
    since: Option<String>,
}

pub(super) fn drill(config: &Path, socket: Option<PathBuf>, args: &DrillArgs) -> Result<Exit, Failure> {
    let agent = Connection { config, socket };
    if let Some(before) = &args.since {
        let before: Status = serde_json::from_str(before)?;
        let holder = before.groups.iter().find_map(|group| group.holder.as_deref());
        let node = holder.unwrap_or(&before.node);
        return ActiveDrill { agent, node, before: &before, start: clock::now() }.finish_interrupted();
    }
    let before = agent.status()?;
    let drill =
        ActiveDrill { node: failing_node(&before, args)?, agent, before: &before, start: clock::now() };
    drill.step(Drill::Check { node: drill.node.to_owned() })?;
    outage_warning::mention_doubts(&before, drill.node);
    if args.dry {
        print::out(&format!("It is safe now:\n{}", drill.describe_plan()))?;
        return Ok(Exit::Done);
    }
    print::out(&drill.describe_plan())?;
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        let node = drill.node;
        let question = if args.power {
            format!("Power off {node} now?")
        } else {
            format!("Simulate a failure of {node} now?")
        };
        outage_warning::confirm(&question)?;
    }
    ActiveDrill { start: clock::now(), ..drill }.run()
}

/// Returns the node that will fail, and checks that the command runs on a suitable node.
fn failing_node<'s>(status: &'s Status, args: &DrillArgs) -> Result<&'s str, Failure> {
    let refuse = |text| Err(Failure::new(Exit::Failed, text));
    let group = &args.group;
    let me = &status.node;
    let installed = RELEASE.to_string();
    if status.version != installed {
        return refuse(format!(
            "the running agent (version {}) is not the installed one ({installed}): run `xbeat restart`",
            status.version
        ));
    }
    let Some(found) = status.groups.iter().find(|known| known.name == *group) else {
        let names: Vec<&str> = status.groups.iter().map(|group| group.name.as_str()).collect();
        return refuse(format!("there is no group {group} (there are: {})", names.join(", ")));
    };
    match &found.holder {
        None => refuse(format!("{group} has no holder: see `xbeat status`")),
        Some(holder) if holder != me && !args.power => {
            refuse(format!("{holder} has {group}: run `xbeat drill {group}` there"))
        }
        Some(holder) if holder == me && args.power => refuse(format!(
            "{me} holds {group}, and cannot report the result while it is powered off: run `xbeat drill {group} --power` on another node"
        )),
        Some(holder) => Ok(holder),
    }
}

struct Connection<'a> {
    config: &'a Path,
    socket: Option<PathBuf>,
}

impl Connection<'_> {
    fn status(&self) -> Result<Box<Status>, Failure> {
        Agent::connect(self.config, self.socket.clone())?.status()
    }

    fn execute(&self, request: &Request) -> Result<(), Failure> {
        client::execute(self.config, self.socket.clone(), request)
    }
}

struct ActiveDrill<'a> {
    agent: Connection<'a>,
    /// The node that fails.
    node: &'a str,
    before: &'a Status,
    start: Instant,
}

impl ActiveDrill<'_> {
    /// Returns the groups that the failing node held.
    fn groups(&self) -> impl Iterator<Item = &GroupStatus> {
        self.before.groups.iter().filter(|group| group.holder.as_deref() == Some(self.node))
    }

    /// Returns whether this node fails itself. Otherwise it fences the failing node.
    fn is_local(&self) -> bool {
        self.node == self.before.node
    }

    fn describe_plan(&self) -> String {
        let node = self.node;
        let how = if self.is_local() {
            "stops its heartbeats for a few seconds, as if it had crashed"
        } else {
            "is powered off by its fence device, whatever runs there, and on again"
        };
        let found = self.before.nodes.iter().find(|known| known.name == node);
        let impacts = found.map_or(&[][..], |found| &found.stop_impacts);
        let groups = self.groups().map(|GroupStatus { name, .. }| {
            let next =
                impacts.iter().find(|impact| impact.group == *name).and_then(|impact| impact.next.as_deref());
            format!("  {name} goes to {}\n", next.unwrap_or("another node"))
        });
        let groups: String = groups.collect();
        let fencing = String::from_iter(self.fencing_successors(impacts).into_iter().map(|next| {
            format!("{next} power-cycles {node} once more before it takes over: only fencing after its election counts\n")
        }));
        format!("{node} {how}:\n{groups}{fencing}Once {node} has recovered, the groups fail back\n")
    }

    /// Returns the successors that will fence the node themselves.
    fn fencing_successors<'s>(&self, impacts: &'s [StopImpact]) -> BTreeSet<&'s str> {
        let Ok((settings, _)) = agent_config::load(self.agent.config) else { return BTreeSet::new() };
        let breaks_tie = settings.quorum.policy == Policy::TwoNode(TieBreak::Fence);
        let is_exclusive = |name: &str| settings.find_group(name).is_some_and(GroupSettings::is_exclusive);
        let fenced = impacts.iter().filter(|impact| breaks_tie || is_exclusive(&impact.group));
        fenced.filter_map(|impact| impact.next.as_deref()).collect()
    }

    fn step(&self, step: Drill) -> Result<(), Failure> {
        self.agent.execute(&Request::Drill(step))
    }

    fn run(&self) -> Result<Exit, Failure> {
        let Connection { config, socket } = &self.agent;
        let before = Status {
            node: self.before.node.clone(),
            groups: self.groups().cloned().collect(),
            ..Status::default()
        };
        let before = serde_json::to_string(&before)?;
        let group = self.groups().next().map_or("", |group| &group.name);
        let guard = ExitGuard::spawn(config, socket.as_deref(), &["drill", group, "--since", &before])?;
        let outcome = self.run_steps();
        guard.disarm();
        outcome
    }

    /// Completes an interrupted drill. Waits until the precheck passes again, which means that the cluster
    /// has recovered, and then fails back.
    fn finish_interrupted(&self) -> Result<Exit, Failure> {
        let deadline = clock::now().after(RECOVERY_TIMEOUT);
        park_timeout(FENCE_REQUEST_DELAY);
        let check = || self.step(Drill::Check { node: self.node.to_owned() });
        // Release the reboot lock, so that no other node waits for it.
        let release_reboot_lock = || self.agent.execute(&Request::Reboot { step: RebootStep::Cancel });
        while let Err(failure) = release_reboot_lock().and_then(|()| check()) {
            // Without a configuration the agent's socket cannot be found.
            if clock::now() >= deadline || failure.exit == Exit::Configuration {
                return Err(failure);
            }
            park_timeout(POLL_INTERVAL);
        }
        self.groups().try_for_each(|group| self.fail_back(group))?;
        Ok(Exit::Done)
    }

    fn run_steps(&self) -> Result<Exit, Failure> {
        self.fail()?;
        print::err(&format!("the failover is complete; waiting until {} has recovered\n", self.node));
        self.wait_until_healthy()?;
        self.report(|transition| transition.from == self.node)?;
        self.groups().try_for_each(|group| self.fail_back(group))?;
        let now = self.wait_until_unpinned(|| self.wait_until_healthy())?;
        self.report(|transition| transition.to.as_deref() == Some(self.node))?;
        self.check_restored(&now)?;
        print::out("The cluster is healthy, and all groups are back\n")?;
        Ok(Exit::Done)
    }

    /// Checks that each group has the same holder and pin as before the drill.
    fn check_restored(&self, now: &Status) -> Result<(), Failure> {
        let commands: Vec<String> = self.groups().filter_map(|group| restore_command(group, now)).collect();
        if commands.is_empty() {
            return Ok(());
        }
        let is_back = |group: &GroupStatus| {
            now.find_group(&group.name).is_some_and(|found| found.holder == group.holder)
        };
        let difference = if self.groups().all(is_back) {
            "all groups are back, but not all are pinned as before"
        } else {
            "the cluster is healthy, but not all groups are back"
        };
        let text = format!("{difference}: run {} on {}", commands.join(" and "), self.node);
        Err(Failure::new(Exit::Failed, text))
    }

    /// Triggers the failure and waits for the failover. Holds the reboot lock meanwhile, so that no other
    /// node reboots or runs a drill.
    fn fail(&self) -> Result<(), Failure> {
        let reboot_lock = |step| self.agent.execute(&Request::Reboot { step });
        let fail = || self.step(Drill::Fail { node: self.node.to_owned() });
        let mut failed = reboot_lock(RebootStep::Request).and_then(|()| fail());
        if !self.is_local() {
            failed = failed.and_then(|()| self.wait_for_failover());
        }
        // The peers of a node that simulates a failure only see the release once its heartbeats resume. So
        // the lock lasts for the whole failure, whatever happens to this command.
        let released = reboot_lock(RebootStep::Cancel);
        failed.and(released)?;
        self.wait_for_failover()
    }

    /// Returns the transitions of a group since the start of the drill, oldest first.
    fn transitions(&self, group: &str) -> Result<Vec<GroupTransition>, Failure> {
        let transitions = client::why::fetch_transitions(
            self.agent.config,
            self.agent.socket.clone(),
            Some(group.to_owned()),
        )?;
        let start = wall_time(self.start);
        Ok(transitions.into_iter().rev().filter(|transition| transition.at >= start).collect())
    }

    fn wait_for_failover(&self) -> Result<(), Failure> {
        let deadline = clock::now().after(FAILOVER_TIMEOUT);
        for GroupStatus { name, .. } in self.groups() {
            let new_holder = loop {
                let new_holder = self.transitions(name)?.into_iter().find_map(|transition| transition.to);
                if new_holder.is_some() || clock::now() >= deadline {
                    break new_holder;
                }
                park_timeout(POLL_INTERVAL);
            };
            check_failover(name, self.node, new_holder.as_deref())?;
        }
        Ok(())
    }

    fn wait_until_healthy(&self) -> Result<Box<Status>, Failure> {
        let start = clock::now();
        let mut report_at = start.after(PROGRESS_INTERVAL);
        loop {
            let status = self.agent.status();
            let now = clock::now();
            let problems = match status {
                Ok(status) if !status.problem_details.iter().any(ProblemStatus::is_fault) => {
                    return Ok(status);
                }
                Ok(status) => status.problems.join(". "),
                // The agent may be starting.
                Err(failure) => failure.text.into(),
            };
            if now >= start.after(RECOVERY_TIMEOUT) {
                let text =
                    format!("the groups do not fail back, since the cluster is not healthy: {problems}");
                return Err(Failure::new(Exit::Failed, text));
            }
            if now >= report_at {
                report_at = now.after(PROGRESS_INTERVAL);
                print::err(&format!("waiting: {problems}\n"));
            }
            park_timeout(POLL_INTERVAL);
        }
    }

    /// Returns a group to the failed node with its pin, unless an operator has moved it in the meantime. If
    /// `auto_failback` has already returned it, only that node can pin it again.
    fn fail_back(&self, group: &GroupStatus) -> Result<(), Failure> {
        let status = self.agent.status()?;
        let Some(now) = status.groups.iter().find(|now| now.name == group.name) else { return Ok(()) };
        let holder = now.holder.as_deref();
        let name = Some(group.name.clone());
        let origin = Some(Origin::Drill);
        let renews_pin = group.is_pinned && self.is_local();
        if now.is_pinned || (holder == Some(self.node) && !renews_pin) {
            return Ok(());
        } else if self.is_local() {
            self.agent.execute(&Request::Takeover { group: name, origin })?;
        } else {
            // Without an origin, it is pinned again.
            let origin = origin.filter(|_| !group.is_pinned);
            return self.agent.execute(&Request::Switchover {
                group: group.name.clone(),
                to: self.node.to_owned(),
                origin,
            });
        }
        if group.is_pinned {
            return Ok(());
        }
        self.step(Drill::ClearOverride { group: group.name.clone() })
    }

    /// Returns the status once the failback's own pins have ended. A node that is invited to take a group pins it
    /// until it sees the invitation end, which is after the switchover has returned.
    fn wait_until_unpinned(
        &self,
        mut status: impl FnMut() -> Result<Box<Status>, Failure>,
    ) -> Result<Box<Status>, Failure> {
        let deadline = clock::now().after(REPORT_TIMEOUT);
        loop {
            let now = status()?;
            let is_newly_pinned = |before: &GroupStatus| {
                let found = now.find_group(&before.name);
                found.is_some_and(|now| now.holder == before.holder && now.is_pinned && !before.is_pinned)
            };
            if !self.groups().any(is_newly_pinned) || clock::now() >= deadline {
                return Ok(now);
            }
            park_timeout(POLL_INTERVAL);
        }
    }

    /// Returns the group's last transition that matches `is_wanted`, once its downtime is known. A cluster is
    /// already healthy while the services are starting.
    fn wait_for_outage(
        &self,
        group: &str,
        is_wanted: impl Fn(&GroupTransition) -> bool,
    ) -> Result<Option<GroupTransition>, Failure> {
        let limit = clock::now().after(FAILOVER_TIMEOUT);
        let mut deadline = clock::now().after(REPORT_TIMEOUT);
        let mut last_seen = None;
        loop {
            let found = self.transitions(group)?.into_iter().rfind(&is_wanted);
            let so_far = found.as_ref().and_then(|transition| transition.outage);
            let is_pending = found.as_ref().is_some_and(may_grow);
            if std::mem::replace(&mut last_seen, so_far) != so_far {
                deadline = limit.min(clock::now().after(REPORT_TIMEOUT));
            }
            if !is_pending || clock::now() >= deadline {
                return Ok(found);
            }
            let status = self.agent.status()?;
            if status.groups.iter().any(|known| known.name == group && !known.is_running()) {
                deadline = limit.min(clock::now().after(REPORT_TIMEOUT));
            }
            park_timeout(POLL_INTERVAL);
        }
    }

    /// Prints, for each group, the new holder and the downtime of its last transition that matches
    /// `is_wanted`.
    fn report(&self, is_wanted: impl Fn(&GroupTransition) -> bool) -> Result<(), Failure> {
        for GroupStatus { name, .. } in self.groups() {
            let Some(transition) = self.wait_for_outage(name, &is_wanted)? else { continue };
            let new_holder = transition.to.as_deref().unwrap_or("nobody");
            let waited = transition.outage_text().unwrap_or_else(|| "an unknown time".to_owned());
            print::out(&format!("{name}: {new_holder} served it after {waited}\n"))?;
        }
        Ok(())
    }
}

/// Checks that the first holder of a group after the failure is not the `failed` node.
fn check_failover(group: &str, failed: &str, new_holder: Option<&str>) -> Result<(), Failure> {
    let text = match new_holder {
        Some(holder) if holder != failed => return Ok(()),
        Some(_) => format!(
            "{failed} was back before another node took {group} over, and holds it again. A failover waits for the deadtime, and for an exclusive group also for the `after` of [[fence]]. If {failed} was away for longer, run `xbeat why {group}` on each node"
        ),
        None => format!("no other node has taken {group} over: run `xbeat why {group}` on each node"),
    };
    Err(Failure::new(Exit::Failed, text))
}

/// Returns whether a downtime is still unknown, or a peer may still be waiting for a route.
fn may_grow(transition: &GroupTransition) -> bool {
    let is_lower_bound = matches!(transition.accuracy, Some(Known(Accuracy::AtLeast | Accuracy::Estimated)));
    transition.outage.is_none_or(|outage| is_lower_bound && outage >= ROUTE_PROGRESS_MIN)
}

/// Returns the command that restores a group, if its holder or its `takeover` preference has changed.
fn restore_command(group: &GroupStatus, now: &Status) -> Option<String> {
    let found = now.groups.iter().find(|known| known.name == group.name)?;
    let is_as_before = found.holder == group.holder && found.is_pinned == group.is_pinned;
    (!is_as_before).then(|| format!("`xbeat takeover {}`", group.name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_api::status::NodeStatus;

    use super::*;

    /// Returns beta's status: alpha holds `web`, beta holds `mail`, and `data` has no holder.
    fn status() -> Status {
        let group = |name: &str, holder: Option<&str>| GroupStatus {
            name: name.to_owned(),
            holder: holder.map(str::to_owned),
            ..GroupStatus::default()
        };
        let stop_impact = StopImpact {
            blamed: None,
            group: "web".to_owned(),
            next: Some("gamma".to_owned()),
            reason: None,
        };
        Status {
            node: "beta".to_owned(),
            version: RELEASE.to_string(),
            nodes: vec![NodeStatus {
                name: "alpha".to_owned(),
                stop_impacts: vec![stop_impact],
                ..NodeStatus::default()
            }],
            groups: vec![group("web", Some("alpha")), group("mail", Some("beta")), group("data", None)],
            ..Status::default()
        }
    }

    #[test]
    fn errors_name_the_node_to_run_the_drill_on() {
        for (group, power, expected) in [
            ("web", true, Ok("alpha")),
            ("mail", false, Ok("beta")),
            ("web", false, Err("alpha has web: run `xbeat drill web` there")),
            ("mail", true, Err("run `xbeat drill mail --power` on another node")),
            ("data", false, Err("data has no holder")),
            ("wbe", false, Err("there is no group wbe (there are: web, mail, data)")),
        ] {
            let status = status();
            let args = DrillArgs { group: group.to_owned(), dry: false, power, since: None };
            let found = failing_node(&status, &args).map_err(|failure| String::from(failure.text));
            match (&found, expected) {
                (Err(text), Err(expected)) => assert!(text.contains(expected), "{text}"),
                _ => assert_eq!(found.as_deref().ok(), expected.ok()),
            }
        }
        let old = Status { version: "0.1.0".to_owned(), ..status() };
        let args = DrillArgs { group: "mail".to_owned(), dry: true, power: false, since: None };
        let refused = String::from(failing_node(&old, &args).unwrap_err().text);
        assert!(refused.contains("(version 0.1.0)") && refused.contains("`xbeat restart`"), "{refused}");
    }

    #[test]
    fn the_plan_lists_all_groups_of_the_node() {
        let before = status();
        let config = Path::new("");
        let agent = || Connection { config, socket: None };
        let plan = |node| {
            ActiveDrill { agent: agent(), node, before: &before, start: Instant::ZERO }.describe_plan()
        };
        let expected = "alpha is powered off by its fence device, whatever runs there, and on again:\n  web goes to gamma\nOnce alpha has recovered, the groups fail back\n";
        assert_eq!(plan("alpha"), expected);
        assert!(
            plan("beta").starts_with(
                "beta stops its heartbeats for a few seconds, as if it had crashed:\n  mail goes"
            )
        );
    }

    #[test]
    fn a_holder_that_is_back_first_fails_the_drill() {
        let error = |holder| String::from(check_failover("web", "alpha", holder).unwrap_err().text);
        assert!(check_failover("web", "alpha", Some("beta")).is_ok());
        assert!(error(Some("alpha")).starts_with("alpha was back before another node took web over"));
        assert!(error(None).starts_with("no other node has taken web over"));
    }

    #[test]
    fn the_result_waits_only_for_the_pin_of_the_failback() {
        for (was_pinned, holder, expected_polls) in
            [(false, "alpha", 2), (true, "alpha", 1), (false, "gamma", 1)]
        {
            let mut before = status();
            before.groups[0].is_pinned = was_pinned;
            let agent = Connection { config: Path::new(""), socket: None };
            let drill = ActiveDrill { agent, node: "alpha", before: &before, start: Instant::ZERO };
            let mut polls = 0;
            let result = drill.wait_until_unpinned(|| {
                polls += 1;
                let mut now = Box::new(status());
                now.groups[0].holder = Some(holder.to_owned());
                now.groups[0].is_pinned = polls == 1;
                Ok(now)
            });
            assert_eq!((result.is_ok(), polls), (true, expected_polls), "{was_pinned} {holder}");
        }
    }

    #[test]
    fn the_result_tells_a_lost_pin_from_another_holder() {
        let mut before = status();
        before.groups[0].is_pinned = true;
        let agent = Connection { config: Path::new(""), socket: None };
        let drill = ActiveDrill { agent, node: "alpha", before: &before, start: Instant::ZERO };
        let error = |now: &Status| String::from(drill.check_restored(now).unwrap_err().text);
        assert!(drill.check_restored(&before).is_ok());
        let mut now = status();
        assert!(error(&now).ends_with("not all are pinned as before: run `xbeat takeover web` on alpha"));
        now.groups[0].holder = Some("beta".to_owned());
        assert!(error(&now).ends_with("not all groups are back: run `xbeat takeover web` on alpha"));
    }

    #[test]
    fn a_group_is_restored_only_with_the_same_holder_and_preference() {
        let before = status();
        let mut now = status();
        assert_eq!(restore_command(&before.groups[0], &now), None);
        now.groups[0].is_pinned = true;
        now.groups[1].holder = Some("alpha".to_owned());
        let left = before.groups.iter().filter_map(|group| restore_command(group, &now));
        assert_eq!(left.collect::<Vec<_>>(), ["`xbeat takeover web`", "`xbeat takeover mail`"]);
    }
}
