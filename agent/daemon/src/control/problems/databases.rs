//! Detects replication problems: blocked commits, and replicas that could not take over without data loss.

use std::time::Duration;

use agent_api::databases::{DatabaseStatus, InstanceStatus};
use agent_api::executor::protocol::Commits;
use agent_api::problem::{Details, Problem};
use agent_api::states::InstanceState;
use agent_api::states::Word::{Known, Other};
use agent_api::status::Status;

/// Lag at which an asynchronous replica is reported.
const LAG_MAX: Duration = Duration::from_secs(60);

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    for group in &status.groups {
        for database in &group.databases {
            let replicas = database
                .replicas()
                .filter_map(|replica| Some(check_replica(replica, database, status)?.on(&replica.node)));
            let problems = replicas.chain(commits_blocked(database)).chain(blocked(database, &status.node));
            found.extend(problems.map(|problem| problem.in_group(&group.name)));
        }
    }
    found
}

/// Returns the problem that blocks this node's database. Peers report their own.
fn blocked(database: &DatabaseStatus, me: &str) -> Option<Problem> {
    let own = database.nodes.iter().find(|instance| instance.node == me)?;
    let reason = own.problem.as_ref()?.into();
    let database = database.name.clone();
    let cause = own.cause.clone();
    let details = if own.is_unwritable {
        Details::DatabaseUnwritable { database, reason, cause }
    } else {
        Details::DatabaseBlocked { database, reason, cause }
    };
    Some(details.on(me))
}

fn commits_blocked(database: &DatabaseStatus) -> Option<Problem> {
    let must_wait = database.commits == Some(Known(Commits::Replicated));
    let has_replica = database.replicas().any(|replica| replica.state == Known(InstanceState::Replicating));
    let primary = database.primary().filter(|_| must_wait && !has_replica)?;
    Some(Details::CommitsBlocked { database: database.name.clone() }.on(primary))
}

fn check_replica(
    replica: &InstanceStatus,
    database_status: &DatabaseStatus,
    status: &Status,
) -> Option<Details> {
    let primary = database_status.primary()?;
    let database = database_status.name.clone();
    let is_asynchronous = database_status.commits == Some(Known(Commits::Local));
    let is_lagging = replica.lacks_writes() && replica.lag >= Some(LAG_MAX);
    match &replica.state {
        Known(InstanceState::Replicating) => (is_asynchronous && is_lagging)
            .then(|| Details::ReplicaLagging { database, lag: replica.to_text(Some(primary)) }),
        Known(InstanceState::Cloning | InstanceState::Rewinding) => {
            Some(Details::ReplicaResyncing { database, progress: replica.to_text(Some(primary)) })
        }
        Known(InstanceState::Stopped) => Some(Details::ReplicaStopped { database }),
        // A node that is down is reported separately.
        Known(InstanceState::Disconnected) => status
            .is_node_up(&replica.node)
            .then(|| Details::ReplicaDisconnected { database, primary: primary.to_owned() }),
        Known(InstanceState::Unknown | InstanceState::Primary) | Other(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::*;
    use crate::control::problems::testing::{assert_raised, diagnose, healthy};

    /// Adds a database to web with alpha as its primary, and returns the replica on beta.
    fn replica(status: &mut Status, commits: Commits, state: InstanceState) -> &mut InstanceStatus {
        let nodes = [("alpha", InstanceState::Primary), ("beta", state)].map(|(node, state)| {
            InstanceStatus { node: node.to_owned(), state: Known(state), ..InstanceStatus::default() }
        });
        status.groups[0].databases = vec![DatabaseStatus {
            name: "pg".to_owned(),
            commits: Some(Known(commits)),
            nodes: nodes.to_vec(),
        }];
        &mut status.groups[0].databases[0].nodes[1]
    }

    fn lag(status: &mut Status, commits: Commits) {
        let replica = replica(status, commits, InstanceState::Replicating);
        replica.lag_bytes = Some(5000);
        replica.lag = Some(LAG_MAX);
    }

    #[test]
    fn each_fault_is_reported_as_the_top_problem() {
        assert_raised(&[
            (
                |status| _ = replica(status, Commits::Degraded, InstanceState::Disconnected),
                Code::ReplicaDisconnected,
                "beta is not replicating",
            ),
            (
                |status| _ = replica(status, Commits::Replicated, InstanceState::Disconnected),
                Code::CommitsBlocked,
                "are blocked on alpha",
            ),
            (
                |status| _ = replica(status, Commits::Degraded, InstanceState::Stopped),
                Code::ReplicaStopped,
                "stopped on beta",
            ),
            (
                |status| _ = replica(status, Commits::Degraded, InstanceState::Cloning),
                Code::ReplicaResyncing,
                "Database pg of web: beta",
            ),
            (|status| lag(status, Commits::Local), Code::ReplicaLagging, "5.0 kB"),
            (
                |status| {
                    status.node = "beta".to_owned();
                    let replica = replica(status, Commits::Degraded, InstanceState::Stopped);
                    replica.problem = Some("its disk is full".to_owned());
                    replica.cause = Some("disk_full".to_owned());
                },
                Code::DatabaseBlocked,
                "Database pg of web on beta (disk_full): its disk is full.",
            ),
        ]);
    }

    #[test]
    fn the_headline_shows_a_stalled_primary_as_unwritable() {
        let mut status = healthy();
        replica(&mut status, Commits::Replicated, InstanceState::Replicating);
        let primary = &mut status.groups[0].databases[0].nodes[0];
        primary.problem = Some("commits do not complete".to_owned());
        primary.is_unwritable = true;
        let status = diagnose(status, Vec::new());
        assert!(status.has_problem(Code::DatabaseUnwritable, Some("web")));
        assert_eq!(status.verdict(), "web is NOT WRITABLE, 1 problem");
    }

    #[test]
    fn the_lag_of_a_synchronous_replica_is_not_a_problem() {
        let mut status = healthy();
        lag(&mut status, Commits::Replicated);
        assert_eq!(diagnose(status, Vec::new()).problems, [""; 0]);
    }
}
