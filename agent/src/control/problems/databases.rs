//! What is wrong with databases that replicate: the next failure would cost their newest rows, or the service.

use std::time::Duration;

use agent_api::databases::{DataStatus, DatabaseStatus};
use agent_api::executor::protocol::Commits;
use agent_api::problem::Problem;
use agent_api::sentence::Command;
use agent_api::status::{GroupStatus, Status};
use agent_api::words::DataState;
use agent_api::words::Word::{Known, Other};
use agent_core::PeerState::{Late, Up};

use super::nodes::must_be_asked;

/// A replica with data that is so old is told of.
const FAR_BEHIND: Duration = Duration::from_secs(60);

pub(super) fn of(group: &GroupStatus, status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    for database in &group.databases {
        let title = format!("Database {} of {}", database.name, group.name);
        found.extend(commits_wait(database, &title));
        found.extend(database.nodes.iter().filter_map(|data| {
            let obstacle = data.obstacle.as_ref()?;
            let place = if data.node == status.node { String::new() } else { format!(" on {}", data.node) };
            Some(Problem::of(format!("{title}{place}: {obstacle}")))
        }));
        let unexplained = database.replicas().filter(|data| data.obstacle.is_none());
        found.extend(unexplained.filter_map(|data| lacks(data, database, &title, status)));
    }
    found
}

/// Whether clients hang, or the next failure would cost data or the service. A replica that copies is on its way.
pub(super) fn are_at_risk(group: &GroupStatus, status: &Status) -> bool {
    group.databases.iter().any(|database| {
        let lacks_much = |data: &DataStatus| {
            let is_on_its_way = matches!(data.state, Known(DataState::Copying | DataState::Rewinding));
            !is_on_its_way && lacks(data, database, "", status).is_some()
        };
        let is_stuck = database.nodes.iter().any(|data| data.obstacle.is_some());
        is_stuck || commits_wait(database, "").is_some() || database.replicas().any(lacks_much)
    })
}

/// Clients hang in their COMMIT.
fn commits_wait(database: &DatabaseStatus, title: &str) -> Option<Problem> {
    let must_wait = database.commits == Some(Known(Commits::Replicated));
    let has_replica = database.replicas().any(|data| data.state == Known(DataState::Follows));
    let primary = database.primary().filter(|_| must_wait && !has_replica)?;
    let what = format!("{title}: commits wait, since no replica follows");
    let remedy = format!(
        "They go on once a majority of the nodes has written down that only {primary} may have the database: start their agents"
    );
    Some(Problem::new(what, remedy))
}

/// Why a replica could not take over without a loss.
fn lacks(data: &DataStatus, database: &DatabaseStatus, title: &str, status: &Status) -> Option<Problem> {
    let primary = database.primary()?;
    let is_here = data.node == status.node;
    let is_heard = |node: &str| {
        status.nodes.iter().any(|known| known.name == node && matches!(known.state, Known(Up | Late)))
    };
    let loses_much = data.lacks_writes() && data.behind >= Some(FAR_BEHIND);
    let what = format!("{title}: {}", data.to_text(Some(primary)));
    match &data.state {
        // A commit that waits for a replica is not lost.
        Known(DataState::Follows) if loses_much && database.commits == Some(Known(Commits::Local)) => {
            let what = format!("{what}. If {primary} fails now, that is lost");
            Some(Problem::new(
                what,
                format!("Look at the network between them, and at the disk of {}", data.node),
            ))
        }
        Known(DataState::Copying | DataState::Rewinding) => {
            Some(Problem::new(what, "It can take over once that is done"))
        }
        // `nodes` says which nodes are dead.
        Known(DataState::Stopped | DataState::Disconnected) if is_here => Some(Problem::of(what)),
        Known(DataState::Disconnected) if must_be_asked(&data.node, status) => {
            Some(Problem::new(what, Command::new("xbeat status").on(&data.node) + " says why"))
        }
        Known(DataState::Disconnected) if is_heard(&data.node) => {
            Some(Problem::new(what, format!("{} knows of no obstacle, and is trying", data.node)))
        }
        Known(
            DataState::Unknown
            | DataState::Stopped
            | DataState::Primary
            | DataState::Follows
            | DataState::Disconnected,
        )
        | Other(_) => None,
    }
}
