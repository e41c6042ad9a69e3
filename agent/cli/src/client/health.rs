//! Detects whether the cluster is less healthy after a reload or an upgrade than it was before.

use std::thread::park_timeout;
use std::time::Duration;

use agent_api::problem::{Code, Impact, Subject};
use agent_api::problem_status::ProblemStatus;
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, Status};
use agent_config::settings::{GroupSettings, Settings};
use agent_kernel::clock;

use crate::print::{Exit, Failure};

/// Default grace period for a regression.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Grace period while services are starting: they may be slow without having failed.
const SLOW_START_TIMEOUT: Duration = Duration::from_secs(300);
/// Grace period while something fails, since clients may be affected.
const FAILING_TIMEOUT: Duration = Duration::from_secs(20);
/// Grace period once a service has failed on every node: each second is downtime.
const FAILED_EVERYWHERE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which the cluster must stay healthy. A service that cannot start only shows up once it has been
/// checked or tried.
const STABLE_PERIOD: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A problem that the cluster did not have before the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Regression {
    pub message: String,
    /// Time for which it is tolerated.
    pub grace_period: Duration,
    /// Set if clients are still served, but a standby node could no longer take over.
    pub affects_standby: bool,
}

impl Regression {
    pub fn new(message: String) -> Self {
        Self { message, grace_period: RECOVERY_TIMEOUT, affects_standby: false }
    }
}

/// Waits until `poll` reports no regression. Fails with a regression that outlasts its grace period.
pub fn wait(
    new: &Settings,
    mut poll: impl FnMut() -> Result<Option<Regression>, Failure>,
) -> Result<(), Failure> {
    // Nodes that can no longer communicate notice it after one deadtime.
    park_timeout(new.timing.longest_deadtime());
    let start = clock::now();
    let (mut is_healthy, mut since) = (false, start);
    loop {
        let (regression, now) = (poll()?, clock::now());
        if is_healthy != regression.is_none() {
            (is_healthy, since) = (!is_healthy, now);
        }
        let elapsed = now.since(since);
        match regression {
            None if elapsed >= STABLE_PERIOD => return Ok(()),
            Some(Regression { message, grace_period, .. })
                if elapsed >= grace_period || now >= start.after(SLOW_START_TIMEOUT) =>
            {
                return Err(Failure::new(Exit::Failed, message));
            }
            Some(_) | None => park_timeout(POLL_INTERVAL),
        }
    }
}

/// Returns the most severe new problem that affects something which worked in `before`, and which is still in
/// the new configuration.
pub fn find_regression(before: &Status, now: &Status, new: &Settings) -> Option<Regression> {
    let mut cause = now.problem_details.first()?;
    let regressions = now.problem_details.iter().filter_map(|problem| {
        cause = if problem.caused_by.is_none() { problem } else { cause };
        let impact = problem.entry()?.impact?;
        // A different release may detect problems of a standby that the previous one missed.
        let is_comparable = impact != Impact::Standby || before.version == now.version && !now.maintenance;
        let is_regression = is_comparable && was_intact(before, problem, impact, new);
        let is_expected =
            awaits_other_nodes(problem, before, now) || is_unfenced_by_choice(problem, before, new);
        (is_regression && !is_expected).then_some((impact, problem, cause))
    });
    let (impact, problem, cause) = regressions.min_by_key(|(impact, ..)| *impact)?;
    let is_failure = cause
        .entry()
        .is_some_and(|entry| entry.is_shared && entry.explained().any(|code| code == Code::GroupFailing));
    let grace_period = match impact {
        Impact::Service if problem.is(Code::GroupFailed) && cause.is(Code::ServiceFailed) => {
            FAILED_EVERYWHERE_TIMEOUT
        }
        Impact::Service | Impact::Standby if is_failure => FAILING_TIMEOUT,
        Impact::Service if problem.details["state"] == "starting" => SLOW_START_TIMEOUT,
        Impact::Membership | Impact::Service | Impact::Standby => RECOVERY_TIMEOUT,
    };
    let effect = if problem.caused_by.is_some() { format!(" {}", problem.message) } else { String::new() };
    let message =
        format!("{} reports: {}{}", now.node, cause.message, effect).trim_end_matches('.').to_owned();
    Some(Regression { message, grace_period, affects_standby: impact == Impact::Standby })
}

/// Returns whether `problem` is about a new address or a new database, which works once all nodes have the new configuration.
fn awaits_other_nodes(problem: &ProblemStatus, before: &Status, now: &Status) -> bool {
    let is_subject = |group: &&GroupStatus| problem.subject.group.as_ref() == Some(&group.name);
    if let Some(database) = problem.details["database"].as_str() {
        let mut known = before.groups.iter().filter(is_subject).flat_map(|group| &group.databases);
        return !known.any(|known| known.name == database);
    }
    problem.code == Known(Code::NoRedundancy)
        && now.groups.iter().filter(is_subject).any(|group| !group.unlisted.is_empty())
}

/// Returns whether `problem` is the loss of redundancy that the new file itself warns of: a group gets exclusive
/// services, and its holder has never had a fence device.
fn is_unfenced_by_choice(problem: &ProblemStatus, before: &Status, new: &Settings) -> bool {
    let Some(name) = problem.subject.group.as_deref().filter(|_| problem.is(Code::NoRedundancy)) else {
        return false;
    };
    let needs_device =
        new.find_group(name).is_some_and(GroupSettings::is_exclusive) && new.watchdog_fences.is_none();
    let holder = before.find_group(name).and_then(|group| before.find_node(group.holder.as_deref()?));
    needs_device
        && holder.is_some_and(|node| {
            node.fence.is_none() && new.fences.iter().all(|fence| fence.node != node.name)
        })
}

/// Returns whether the thing that `problem` affects worked in `before`.
fn was_intact(before: &Status, problem: &ProblemStatus, impact: Impact, new: &Settings) -> bool {
    let subject = &problem.subject;
    let group = before.groups.iter().find(|group| subject.group.as_ref() == Some(&group.name));
    let settings = new.listed_groups().find(|(_, group)| subject.group.as_ref() == Some(&group.name));
    let existed = match (impact, group.zip(settings)) {
        (Impact::Membership, _) => subject.node.as_deref().is_some_and(|node| was_member(before, node, new)),
        (Impact::Service | Impact::Standby, None) => false,
        (Impact::Service, Some(_)) => true,
        (Impact::Standby, Some((group, (_, settings)))) => {
            settings.prefer.iter().any(|id| was_standby(group, new.node_name(*id), subject))
        }
    };
    existed && !was_lost(before, subject, impact)
}

/// Returns whether the node was reachable and is still listed. A node that was removed from the file stays
/// known while it votes, but does not count.
fn was_member(before: &Status, name: &str, new: &Settings) -> bool {
    before.is_node_up(name) && new.nodes.iter().any(|node| !node.joined && node.name == name)
}

/// Returns whether `node` provided the redundancy that a problem with this subject takes away.
fn was_standby(group: &GroupStatus, node: &str, subject: &Subject) -> bool {
    let was_ready = group.successors().any(|successor| successor == node);
    match &subject.node {
        Some(named) => named == node && (was_ready || group.holder.as_deref() == Some(node)),
        None => was_ready,
    }
}

fn was_lost(before: &Status, subject: &Subject, impact: Impact) -> bool {
    before.problem_details.iter().any(|old| {
        let is_same_node = impact == Impact::Service || old.subject.node == subject.node;
        old.entry().is_some_and(|entry| entry.impact == Some(impact))
            && old.subject.group == subject.group
            && is_same_node
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_api::databases::DatabaseStatus;
    use agent_api::problem::{Details, Problem};
    use agent_api::status::{NodeStatus, UnlistedAddress};
    use agent_config::reader;
    use agent_core::PeerState;

    use super::*;

    const CONFIG: &str = include_str!("../../../../configs/three-node-witness.toml");

    /// Returns beta's status, with one cause and its effects. alpha serves.
    fn status(problems: &[Problem]) -> Status {
        let nodes = ["alpha", "beta", "gamma"].map(|name| NodeStatus {
            name: name.to_owned(),
            state: Known(PeerState::Up),
            ..NodeStatus::default()
        });
        let web = GroupStatus {
            name: "web".to_owned(),
            holder: Some("alpha".to_owned()),
            ready: vec!["beta".to_owned()],
            ..GroupStatus::default()
        };
        let details = problems
            .iter()
            .enumerate()
            .map(|(index, problem)| ProblemStatus::new(problem, (index > 0).then(|| problems[0].code())));
        Status {
            node: "beta".to_owned(),
            nodes: nodes.to_vec(),
            groups: vec![web],
            problem_details: details.collect(),
            ..Status::default()
        }
    }

    fn on_beta(details: Details) -> Problem {
        details.on("beta").in_group("web")
    }

    #[test]
    fn a_regression_is_reported_with_its_cause() {
        let starting = on_beta(Details::GroupStalled { state: "starting".to_owned(), lasted_ms: None });
        let masked = on_beta(Details::UnitMasked { unit: "nginx".to_owned() });
        let (new, _) = reader::parse("xbeat.toml", CONFIG, "beta").unwrap();
        for (problems, expected) in [
            (vec![], None),
            (
                vec![
                    on_beta(Details::ServiceFailed { service: None, unit: None, reason: None }),
                    on_beta(Details::GroupFailed {}),
                ],
                Some(("beta reports: ", FAILED_EVERYWHERE_TIMEOUT, false)),
            ),
            (vec![Details::StateDirShared {}.on("beta")], None),
            (
                vec![Details::NoVote {}.on("beta")],
                Some(("beta reports: beta has no vote", RECOVERY_TIMEOUT, false)),
            ),
            (
                vec![Details::NodeDown { silent_ms: None }.on("gamma")],
                Some(("beta reports: gamma is down", RECOVERY_TIMEOUT, false)),
            ),
            (vec![starting.clone()], Some(("beta reports: web is not served", SLOW_START_TIMEOUT, false))),
            (
                vec![masked.clone(), starting],
                Some((
                    "beta reports: web on beta: nginx is masked. web is not served",
                    FAILING_TIMEOUT,
                    false,
                )),
            ),
            (
                vec![masked, on_beta(Details::GroupFailing {})],
                Some(("beta reports: web on beta: nginx is masked", FAILING_TIMEOUT, true)),
            ),
        ] {
            let now = status(&problems);
            let found = find_regression(&status(&[]), &now, &new);
            assert_eq!(
                found.as_ref().map(|regression| (regression.grace_period, regression.affects_standby)),
                expected.map(|(_, time, affects_standby)| (time, affects_standby))
            );
            assert!(
                found
                    .zip(expected)
                    .is_none_or(|(regression, (text, ..))| regression.message.starts_with(text)),
                "{problems:?}"
            );
            assert_eq!(find_regression(&now, &now, &new), None, "it was no better before");
        }
    }

    #[test]
    fn a_new_database_or_address_is_no_regression_while_other_nodes_lack_it() {
        let (new, _) = reader::parse("xbeat.toml", CONFIG, "beta").unwrap();
        let stopped = status(&[on_beta(Details::ReplicaStopped { database: "pg".to_owned() })]);
        let mut before = status(&[]);
        assert_eq!(find_regression(&before, &stopped, &new), None);
        before.groups[0].databases.push(DatabaseStatus {
            name: "pg".to_owned(),
            commits: None,
            nodes: Vec::new(),
        });
        assert!(find_regression(&before, &stopped, &new).is_some());

        let details =
            Details::NoRedundancy { critical_nodes: vec!["alpha".to_owned()], reason: String::new() };
        let mut now = status(&[Problem::from(details).in_group("web")]);
        assert!(find_regression(&before, &now, &new).is_some());
        now.groups[0]
            .unlisted
            .push(UnlistedAddress { node: "alpha".to_owned(), address: "10.0.0.9".to_owned() });
        assert_eq!(find_regression(&before, &now, &new), None);
    }

    #[test]
    fn parts_removed_from_the_configuration_are_no_regression() {
        let (mut new, _) = reader::parse("xbeat.toml", CONFIG, "beta").unwrap();
        let failing = status(&[on_beta(Details::GroupFailing {})]);
        let down = status(&[Details::NodeDown { silent_ms: None }.on("gamma")]);
        let upgraded = Status { version: "9.9.9".to_owned(), ..failing.clone() };
        assert_eq!(find_regression(&status(&[]), &upgraded, &new), None);
        new.groups[0].prefer.truncate(1);
        new.nodes[2].joined = true;
        for now in [
            failing,
            down,
            status(&[Details::GroupUnserved { reason: None, down: Vec::new() }.in_group("new")]),
        ] {
            assert_eq!(find_regression(&status(&[]), &now, &new), None);
        }
    }
}
