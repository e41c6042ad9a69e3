//! Converts the agent's status into the observations that drive notifications: one of the cluster, and one of
//! this node's local alarms.

use agent_api::event::wall_time;
use agent_api::notifications::{Alarm, AlarmKind};
use agent_api::states::Word::Known;
use agent_api::status::Status;
use agent_api::transitions::GroupTransition;
use agent_core::Instant;
use agent_core::PeerState::{Late, Up};
use jiff::Timestamp;

use super::incident::{Connectivity, Node, Observation};

/// The value of `process.begun` for an agent that has kept its state across a restart.
pub(super) const RESUMED: &str = "carried";

/// Returns the observation that all nodes share. Only one of them notifies about it.
pub(super) fn cluster(status: &Status, moves: &[GroupTransition], now: Timestamp) -> Observation {
    // A joined node may have a different configuration.
    let nodes = status.nodes.iter().filter(|node| !node.joined).map(|node| Node {
        name: node.name.clone(),
        incarnation: node.incarnation,
        // A node that receives no heartbeats delays its notifications for a long time.
        is_up: matches!(node.state, Known(Up | Late)) && !node.considers_us_dead,
    });
    Observation {
        nodes: nodes.collect(),
        failovers: moves.iter().filter(|moved| moved.is_notable()).cloned().collect(),
        connectivity: connectivity(status),
        ..observation(status, now, |alarm| !is_local(alarm))
    }
}

/// Returns the observation of local alarms, which only this node can report.
pub(super) fn local(status: &Status, now: Timestamp) -> Observation {
    observation(status, now, is_local)
}

/// Returns a substitute status for an agent that does not answer.
pub(super) fn unresponsive_status(cluster: &str, node: &str, failure: &str) -> Status {
    Status {
        cluster: cluster.to_owned(),
        node: node.to_owned(),
        problems: vec![failure.to_owned()],
        alarms: vec![Alarm { kind: Known(AlarmKind::Here), name: "agent".to_owned() }],
        ..Status::default()
    }
}

fn observation(status: &Status, now: Timestamp, is_wanted: impl Fn(&Alarm) -> bool) -> Observation {
    let me = Node { name: status.node.clone(), incarnation: 0, is_up: true };
    Observation {
        now,
        cluster: status.cluster.clone(),
        me: status.node.clone(),
        nodes: vec![me],
        alarms: status.alarms.iter().filter(|alarm| is_wanted(alarm)).cloned().collect(),
        failovers: Vec::new(),
        observing_since: observing_since(status),
        // Without quorum, the other nodes report that this node is down.
        connectivity: if status.quorum { Connectivity::Full } else { Connectivity::Isolated },
    }
}

/// Returns the agent's start time. An agent that has kept its state across a restart has missed nothing.
fn observing_since(status: &Status) -> Timestamp {
    let is_new = status.process.start_mode != RESUMED;
    if is_new { wall_time(Instant(status.process.started_ns)) } else { Timestamp::MIN }
}

fn is_local(alarm: &Alarm) -> bool {
    alarm.kind == Known(AlarmKind::Here)
}

fn connectivity(status: &Status) -> Connectivity {
    let is_first = status.nodes.first().is_some_and(|node| node.name == status.node);
    let may_be_split = status.groups.iter().any(|group| !group.may_also_serve.is_empty());
    match (status.quorum, may_be_split) {
        (false, _) => Connectivity::Isolated,
        (true, true) if !is_first => Connectivity::Uncertain,
        (true, _) => Connectivity::Full,
    }
}

#[cfg(test)]
mod tests {
    use agent_api::status::GroupStatus;
    use agent_api::status::NodeStatus;
    use agent_common::Cause;
    use agent_core::PeerState;

    use super::*;

    fn status(me: &str) -> Status {
        let node = |name: &str, state| NodeStatus {
            name: name.to_owned(),
            state: Known(state),
            ..NodeStatus::default()
        };
        let alarm = |kind, name: &str| Alarm { kind: Known(kind), name: name.to_owned() };
        Status {
            node: me.to_owned(),
            quorum: true,
            nodes: vec![
                node("alpha", PeerState::Up),
                node("beta", PeerState::Dead),
                NodeStatus { joined: true, ..node("delta", PeerState::Up) },
            ],
            alarms: vec![alarm(AlarmKind::Node, "beta"), alarm(AlarmKind::Here, "disks")],
            ..Status::default()
        }
    }

    #[test]
    fn local_and_cluster_alarms_are_separated() {
        let transition = |cause| GroupTransition { cause: Known(cause), ..GroupTransition::default() };
        let moves = [transition(Cause::Standby), transition(Cause::Silent)];
        let cluster = cluster(&status("alpha"), &moves, Timestamp::UNIX_EPOCH);
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| (node.name.as_str(), node.is_up)).collect();
        assert_eq!(nodes, [("alpha", true), ("beta", false)], "a joined node does not send");
        assert_eq!((cluster.alarms[0].name.as_str(), cluster.alarms.len()), ("beta", 1));
        assert_eq!(cluster.failovers, moves[1..]);
        let own = local(&status("alpha"), Timestamp::UNIX_EPOCH);
        assert_eq!((own.alarms[0].name.as_str(), own.alarms.len(), own.nodes.len()), ("disks", 1, 1));
    }

    #[test]
    fn connectivity_follows_from_quorum_and_possible_split_brain() {
        for (me, quorum, may_also_serve, expected) in [
            ("alpha", true, false, Connectivity::Full),
            ("alpha", true, true, Connectivity::Full),
            ("beta", true, true, Connectivity::Uncertain),
            ("beta", false, true, Connectivity::Isolated),
        ] {
            let may_also_serve = if may_also_serve { vec!["beta".to_owned()] } else { Vec::new() };
            let groups = vec![GroupStatus { may_also_serve, ..GroupStatus::default() }];
            assert_eq!(connectivity(&Status { quorum, groups, ..status(me) }), expected, "{me}");
        }
        let status = unresponsive_status("shop", "beta", "no agent answers");
        let own = local(&status, Timestamp::UNIX_EPOCH);
        assert_eq!(
            (own.connectivity, own.alarms.len()),
            (Connectivity::Isolated, 1),
            "the others notify first"
        );
    }
}
