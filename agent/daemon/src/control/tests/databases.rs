//! Tests of the database status in a three-node cluster: alpha is the primary, beta the replica, and gamma a
//! witness.

use std::path::Path;
use std::time::Duration;

use agent_api::executor::protocol::ReplicationRole::{Cloning, Primary, Replica, Rewinding};
use agent_api::executor::protocol::{Commits, Lag, ReplicaReport, Replication};
use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_api::status::Status;
use agent_common::{NodeId, NodeSet, Progress, VoterChange, VoterConfig};
use agent_config::services::GroupServices;
use agent_core::snapshot::VotersView;
use agent_core::{GroupView, Instant, LinkState, NodeView, PeerState, Snapshot};

use super::golden::{database_report, postgresql};
use super::problems::assert_commands_are_structured;
use crate::channels::executor::ExecutorView;
use crate::channels::pings::PingView;
use crate::control::status::databases;
use crate::control::status::inputs::StatusInputs;
use crate::control::tests::agent_info;

/// Returns the status on node `me`. `is_alpha_only` is set if a majority has committed that only alpha may hold
/// the group.
fn status_on(me: &str, replication: Option<Replication>, is_alpha_only: bool) -> Status {
    let alpha = Some(NodeId::FIRST);
    let group = GroupView {
        holder: alpha,
        epoch: 1,
        progress: Progress::Serving,
        reserved_for: alpha.filter(|_| is_alpha_only),
        has_newest_data: is_alpha_only && me == "alpha",
        ..GroupView::default()
    };
    status_with(me, replication, group)
}

fn status_with(me: &str, replication: Option<Replication>, group: GroupView) -> Status {
    let text = include_str!("../../../../../configs/three-node-witness.toml");
    let mut settings = agent_config::reader::parse("xbeat.toml", text, me).unwrap().0;
    settings.groups.truncate(1);
    settings.groups[0].name = "db".to_owned();
    settings.groups[0].services = GroupServices { services: vec![postgresql()], ..GroupServices::default() };
    let mut node = NodeView { state: PeerState::Up, valid_at: Some(Instant(1)), ..NodeView::default() };
    node.links.iter_mut().for_each(|link| link.state = LinkState::Up);
    let mut voters = VotersView::default();
    voters.membership.version = 1;
    voters.membership.voter_config = VoterConfig { voters: NodeSet(0b111), change: VoterChange::None };
    let snapshot =
        Snapshot { quorum: true, voters, nodes: vec![node; 3], groups: vec![group], ..Snapshot::default() };
    let groups = replication.map(|replication| ("db".to_owned(), database_report(replication)));
    let services = ExecutorView { groups: groups.into_iter().collect(), ..ExecutorView::default() };
    let agent = agent_info(settings, Path::new("/etc/xbeat"));
    let pings = PingView::default();
    StatusInputs { agent: &agent, snapshot: &snapshot, pings: &pings, services: &services, now: Instant(2) }
        .status()
}

fn replica(bytes: u64, seconds: u64) -> Vec<ReplicaReport> {
    let lag = Lag { bytes, time: Duration::from_secs(seconds), transactions: None };
    vec![ReplicaReport { node: "beta".to_owned(), lag }]
}

#[test]
fn a_stale_node_waits_for_the_node_with_the_newest_data() {
    let alpha = Some(NodeId::FIRST);
    let status = status_with("beta", None, GroupView { reserved_elsewhere: alpha, ..GroupView::default() });
    let group = &status.groups[0];
    assert_eq!((group.reserved_for.as_deref(), &*group.ready), (Some("alpha"), &["alpha".to_owned()][..]));
}

#[test]
fn a_reservation_for_a_removed_node_names_its_id() {
    let status =
        status_with("beta", None, GroupView { reserved_for: NodeId::new(3), ..GroupView::default() });
    assert_eq!(status.groups[0].reserved_for.as_deref(), Some("node 3"));
    let json = serde_json::to_string(&status).unwrap();
    assert!(json.contains("First put the [[node]] table of node 3 back"), "{json}");
}

#[test]
fn the_status_is_healthy_only_if_the_next_failure_loses_nothing() {
    let primary = |replicas, commits| Some(Primary { replicas, commits });
    let from = || "alpha".to_owned();
    let lag = Lag { bytes: 7, time: Duration::from_secs(3600), transactions: None };
    let (done_bytes, total_bytes) = (1_234_000_000, 40_000_000_000);
    for (me, role, is_alpha_only, expected) in [
        ("alpha", primary(replica(812, 0), Commits::Replicated), false, &[][..]),
        ("beta", Some(Replica { upstream: Some(from()), lag: Some(lag) }), false, &[]),
        ("gamma", None, false, &[]),
        ("gamma", None, true, &[Code::NoRedundancy]),
        ("alpha", primary(Vec::new(), Commits::Degraded), true, &[Code::ReplicaDisconnected]),
        (
            "alpha",
            primary(Vec::new(), Commits::Replicated),
            true,
            &[Code::CommitsBlocked, Code::ReplicaDisconnected],
        ),
        ("alpha", primary(replica(1_234_000_000, 90), Commits::Local), false, &[Code::ReplicaLagging]),
        ("beta", Some(Cloning { from: from(), done_bytes, total_bytes }), true, &[Code::ReplicaResyncing]),
        ("beta", Some(Rewinding { from: from() }), true, &[Code::ReplicaResyncing]),
    ] {
        let replication = role.clone().map(|role| Replication {
            role,
            problem: None,
            cause: None,
            is_unwritable: false,
            newest_age: None,
        });
        let status = status_on(me, replication, is_alpha_only);
        assert_commands_are_structured(&status);
        let causes = status.problem_details.iter().filter(|problem| problem.caused_by.is_none());
        assert!(
            causes.map(|problem| problem.code.clone()).eq(expected.iter().copied().map(Known)),
            "{me}: {:?}",
            status.problems
        );
    }
}

#[test]
fn a_blocking_problem_is_shown_instead_of_its_effect() {
    let problem = Some("the role xbeat may not log in on alpha: run `xbeat check`".to_owned());
    let status = status_on(
        "beta",
        Some(Replication {
            role: Replica { upstream: None, lag: None },
            problem,
            cause: None,
            is_unwritable: false,
            newest_age: None,
        }),
        false,
    );
    let expected =
        "Database postgresql of db on beta: the role xbeat may not log in on alpha: run `xbeat check`.";
    assert_eq!(status.problems, [expected]);
}

/// A switchover is refused with these explanations.
#[test]
fn replication_lag_is_known_on_both_nodes() {
    let primary = |replicas| Primary { replicas, commits: Commits::Degraded };
    for (me, role, is_beta_up, expected) in [
        ("alpha", primary(replica(1_234_000_000, 40)), true, Some("beta is 1.2 GB (40 s) behind")),
        ("alpha", primary(replica(0, 0)), true, None),
        ("alpha", primary(Vec::new()), true, Some("beta is not replicating from alpha")),
        ("alpha", primary(Vec::new()), false, Some("beta is unreachable")),
        ("beta", Replica { upstream: None, lag: None }, true, Some("beta is not replicating from alpha")),
    ] {
        let mut status = status_on(
            me,
            Some(Replication { role, problem: None, cause: None, is_unwritable: false, newest_age: None }),
            true,
        );
        status.nodes[1].state = Known(if is_beta_up { PeerState::Up } else { PeerState::Dead });
        let expected = expected.map(|why| format!("db stays on alpha: {why}"));
        assert_eq!(databases::switchover_blocker(&status.groups[0], &status), expected);
    }
}

fn asynchronous_primary(replicas: Vec<ReplicaReport>) -> Replication {
    Replication {
        role: Primary { replicas, commits: Commits::Local },
        problem: None,
        cause: None,
        is_unwritable: false,
        newest_age: None,
    }
}

#[test]
fn stopping_the_only_node_with_the_newest_data_warns() {
    for (replicas, is_alpha_only, expected) in [
        (replica(0, 0), false, None),
        (
            replica(0, 0),
            true,
            Some("no node serves db while alpha is stopped: no other node has its newest data"),
        ),
        (
            Vec::new(),
            false,
            Some("no node serves db while alpha is stopped: no other node has its newest data"),
        ),
    ] {
        let status = status_on("alpha", Some(asynchronous_primary(replicas)), is_alpha_only);
        assert_eq!(status.stop_warning.as_deref(), expected);
    }
}
