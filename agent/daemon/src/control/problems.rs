//! Detects problems, and lists them in the status. `agent/api/src/problem/table.rs` defines each problem.
//!
//! ```text
//! cluster nodes network rejected local groups health databases   detect problems in the assembled status
//! services       detects problems in the executor's report
//! peer_reports   exchanges the problems that only one node can observe
//! readiness      decides from the problems which nodes could take over
//! causes         groups effects under their root causes, and formats the lines of `xbeat status`
//! alarms         selects the problems that trigger notifications
//! ```
//!
//! The executor raises problems too, in its report. Every consumer filters the one resulting list: `alarms`,
//! `status --check`, `xbeat_problem`, drills, and the check after a reload.
//!
//! To add a problem, add a row to the table and a detector with a test. Then regenerate `docs/problems.md`
//! with `UPDATE_PAGES=1 cargo xtask test explain`.

mod alarms;
mod causes;
mod cluster;
mod databases;
mod groups;
mod health;
mod local;
pub(super) mod network;
mod nodes;
pub mod peer_reports;
mod readiness;
pub(super) mod rejected;
pub(super) mod services;
#[cfg(test)]
mod testing;

use agent_api::problem::{Code, Problem, Subject};
use agent_api::status::Status;
use agent_api::verdict::Served;

/// Fills in the problems, commands and alarms of `status`, and returns this node's own problems.
///
/// `observed` are local problems that cannot be derived from the status. `reported` are the peers' problems.
pub(super) fn fill_in(status: &mut Status, observed: Vec<Problem>, reported: Vec<Problem>) -> Vec<Problem> {
    let reported: Vec<Problem> = reported.into_iter().filter(|problem| !is_stale(problem, status)).collect();
    let mut own = observed;
    own.extend(cluster::detect(status));
    own.extend(network::detect(status));
    own.extend(nodes::detect(status));
    own.extend(rejected::detect(status));
    own.extend(local::detect(status));
    own.extend(groups::detect(status));
    own.extend(health::detect(status));
    own.extend(databases::detect(status));
    let unchecked = groups::unchecked(status, own.iter().chain(&reported));
    own.extend(unchecked);
    let last_resorts = groups::last_resorts(status, &own);
    own.extend(last_resorts);
    for problem in &mut own {
        problem.reporters = vec![status.node.clone()];
    }
    let mut all = merge(own.clone(), reported);
    let refuted = subjects(&all, Code::PortsAdmitOnlyClients);
    all.retain(|problem| problem.code() != Code::PortUnreachable || !refuted.contains(&problem.subject));
    all.retain(|problem| !health::is_probe_from_cut_off(problem, status));
    // A holder counts as failed as soon as one of its interfaces is down.
    let partly_served = subjects(&all, Code::VipOffline);
    all.retain(|problem| problem.code() != Code::GroupFailed || !partly_served.contains(&problem.subject));
    readiness::apply(status, &own, &all);
    causes::list(all.clone(), status);
    status.alarms = alarms::select(&all, &status.node, &status.groups_where(Served::is_outage));
    own
}

fn subjects(problems: &[Problem], code: Code) -> Vec<Subject> {
    problems.iter().filter(|problem| problem.code() == code).map(|problem| problem.subject.clone()).collect()
}

/// Returns whether a report refers to a holder that has since lost the group. Reports take seconds to arrive,
/// whereas a change of holder takes one heartbeat.
fn is_stale(problem: &Problem, status: &Status) -> bool {
    let is_about_holder = matches!(
        problem.code(),
        Code::CheckPending
            | Code::GroupUnreachable
            | Code::ServiceStoppedExternally
            | Code::VipNotAnnounced
            | Code::VipOffline
            | Code::ProbePortUnanswered
    );
    let mut groups = status.groups.iter().filter(|group| problem.subject.group.as_ref() == Some(&group.name));
    is_about_holder && groups.any(|group| group.holder != problem.subject.node)
}

/// Adds the peers' problems. A problem that another node has already reported only gains a reporter.
fn merge(mut all: Vec<Problem>, reported: Vec<Problem>) -> Vec<Problem> {
    for problem in reported {
        let known = all.iter_mut().find(|known| {
            let is_same = known.code() == problem.code() && known.subject == problem.subject;
            is_same && !problem.reporters.iter().any(|node| known.reporters.contains(node))
        });
        match known {
            Some(known) => {
                known.reporters.extend(problem.reporters);
                known.reporters.sort_unstable();
            }
            None => all.push(problem),
        }
    }
    all
}
