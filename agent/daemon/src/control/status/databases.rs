//! Builds the replication status of each database.
//!
//! The executor reports the state of the local instance and, on the primary, of its replicas. For the
//! remaining nodes, the holder of the group is assumed to be the primary.

use agent_api::databases::{DatabaseStatus, InstanceStatus};
use agent_api::executor::protocol::{Commits, Lag, Replication, ReplicationRole, Transactions};
use agent_api::states::{
    InstanceState,
    Word::{Known, Other},
};
use agent_api::status::{GroupStatus, Status};
use agent_common::{GroupId, NodeId, NodeSet, Progress};
use agent_config::services::{ServiceKind, ServiceSettings};
use agent_config::settings::GroupSettings;
use agent_core::GroupView;

use crate::control::status::inputs::StatusInputs;

/// Returns the status of each replicated database of a group.
pub(in crate::control) fn for_group(
    inputs: &StatusInputs<'_>,
    id: GroupId,
    group: &GroupSettings,
    view: &GroupView,
) -> Vec<DatabaseStatus> {
    let services = group.services.services.iter().filter(|service| service.kind.replicates());
    let mut databases: Vec<DatabaseStatus> =
        services.map(|service| database(inputs, group, service, view)).collect();
    for data in databases.iter_mut().flat_map(|database| &mut database.nodes) {
        if let Some(peer_report) = inputs.peer_readiness(id).find(|peer_report| peer_report.node == data.node)
        {
            data.problem = peer_report.blocker;
        }
    }
    databases
}

fn database(
    inputs: &StatusInputs<'_>,
    group: &GroupSettings,
    service: &ServiceSettings,
    view: &GroupView,
) -> DatabaseStatus {
    let report = inputs.services.groups.get(&group.name);
    let local =
        report.and_then(|report| report.services.iter().find(|reported| reported.name == service.name));
    let local = local.and_then(|report| report.replication.as_ref());
    let eligible = group.prefer.iter().copied().filter(|node| service.nodes.has(*node));
    let nodes = eligible.map(|node| instance_status(inputs, node, local, view)).collect();
    let commits = commit_mode(local, &service.kind).map(Known);
    DatabaseStatus { name: service.name.clone(), commits, nodes }
}

/// Returns the state of the instance on `node`, given the executor's report of the local one.
fn instance_status(
    inputs: &StatusInputs<'_>,
    node: NodeId,
    local: Option<&Replication>,
    view: &GroupView,
) -> InstanceStatus {
    let name = inputs.agent.settings.node_name(node);
    let status = match local {
        Some(replication) if node == inputs.agent.settings.me => local_status(replication),
        Some(Replication { role: ReplicationRole::Primary { replicas, .. }, .. }) => {
            match replicas.iter().find(|replica| replica.node == name) {
                Some(replica) => with_lag(replica.lag, in_state(InstanceState::Replicating)),
                None => in_state(InstanceState::Disconnected),
            }
        }
        Some(_) | None => {
            let serves = view.holder == Some(node) && view.progress == Progress::Serving;
            in_state(if serves { InstanceState::Primary } else { InstanceState::Unknown })
        }
    };
    InstanceStatus { node: name.to_owned(), ..status }
}

/// Returns what a commit waits for. With synchronous replication, only the primary knows whether it currently
/// waits for a replica.
fn commit_mode(local: Option<&Replication>, kind: &ServiceKind) -> Option<Commits> {
    if let Some(Replication { role: ReplicationRole::Primary { commits, .. }, .. }) = local {
        return Some(*commits);
    }
    let is_asynchronous = matches!(kind, ServiceKind::Redis(_))
        || matches!(kind, ServiceKind::Postgresql(settings) if !settings.synchronous)
        || matches!(kind, ServiceKind::Mariadb(settings) if !settings.synchronous);
    is_asynchronous.then_some(Commits::Local)
}

fn local_status(replication: &Replication) -> InstanceStatus {
    let data = InstanceStatus {
        problem: replication.problem.clone(),
        cause: replication.cause.clone(),
        is_unwritable: replication.is_unwritable,
        newest_age: replication.newest_age,
        ..in_state(InstanceState::from_role(&replication.role))
    };
    match &replication.role {
        ReplicationRole::Replica { lag: Some(lag), .. } => with_lag(*lag, data),
        ReplicationRole::Cloning { done_bytes, total_bytes, .. } => InstanceStatus {
            copied_bytes: Some(*done_bytes),
            total_bytes: Some(*total_bytes).filter(|total| *total > 0),
            ..data
        },
        ReplicationRole::Stopped
        | ReplicationRole::Primary { .. }
        | ReplicationRole::Replica { lag: None, .. }
        | ReplicationRole::Rewinding { .. } => data,
    }
}

fn in_state(state: InstanceState) -> InstanceStatus {
    InstanceStatus { state: Known(state), ..InstanceStatus::default() }
}

fn with_lag(lag: Lag, data: InstanceStatus) -> InstanceStatus {
    let data = InstanceStatus { lag: Some(lag.time), ..data };
    match lag.transactions {
        None => InstanceStatus { lag_bytes: Some(lag.bytes), ..data },
        Some(Transactions { missing, unapplied, apply_time }) => InstanceStatus {
            lag_transactions: Some(missing),
            unapplied_transactions: Some(unapplied),
            apply_time,
            ..data
        },
    }
}

/// Returns the nodes that replicate from all of the group's local primaries, or `None` if this node has no
/// primary.
pub(in crate::control) fn connected_replicas(
    inputs: &StatusInputs<'_>,
    group: &GroupSettings,
) -> Option<NodeSet> {
    let services = inputs.services.groups.get(&group.name)?.services.iter();
    let per_primary = services.filter_map(|service| {
        let ReplicationRole::Primary { replicas, .. } = &service.replication.as_ref()?.role else {
            return None;
        };
        let nodes = inputs.agent.settings.known_nodes().filter(|(id, _)| group.prefer.contains(id));
        let connected = nodes.filter(|(_, node)| replicas.iter().any(|replica| replica.node == node.name));
        Some(connected.map(|(id, _)| id).collect::<NodeSet>())
    });
    per_primary.reduce(|all, nodes| all & nodes)
}

/// Explains why the state of its replicas prevents a group's switchover, if it does.
pub(in crate::control) fn switchover_blocker(group: &GroupStatus, status: &Status) -> Option<String> {
    let replicas = group.databases.iter().flat_map(|database| {
        database.replicas().filter(|data| is_out_of_sync(data)).map(|data| {
            if status.is_node_up(&data.node) {
                data.to_text(database.primary())
            } else {
                format!("{} is unreachable", data.node)
            }
        })
    });
    let replicas: Vec<String> = replicas.collect();
    let location =
        group.holder.as_ref().map_or_else(|| "where it was".to_owned(), |holder| format!("on {holder}"));
    (!replicas.is_empty()).then(|| format!("{} stays {location}: {}", group.name, replicas.join(", ")))
}

fn is_out_of_sync(replica: &InstanceStatus) -> bool {
    match &replica.state {
        Known(InstanceState::Replicating) => {
            replica.lacks_writes() || replica.unapplied_transactions > Some(0)
        }
        Known(
            InstanceState::Stopped
            | InstanceState::Disconnected
            | InstanceState::Rewinding
            | InstanceState::Cloning,
        ) => true,
        Known(InstanceState::Unknown | InstanceState::Primary) | Other(_) => false,
    }
}
