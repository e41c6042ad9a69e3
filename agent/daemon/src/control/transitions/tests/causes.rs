//! Tests which cause a transition gets, and who supplies it.

use agent_api::executor::protocol::{Commits, GroupReport, Lag, ReplicaReport, Replication, ReplicationRole};
use agent_api::transitions::ADMIN_DOWN;
use agent_common::Progress;
use agent_core::{AddressRef, Failure};

use super::restarts::BOOT;
use super::*;
use crate::control::tests::golden::database_report;

fn standby(cluster: &mut Cluster, group: &str) {
    cluster.run_command(ALPHA, &format!(r#"{{"command":"standby","group":"{group}"}}"#));
}

fn stall(cluster: &mut Cluster, millis: u64) {
    cluster.change(&[ALPHA], Change::Late { by: ms(millis) });
}

fn set_down(cluster: &mut Cluster) {
    cluster.nodes[ALPHA].interfaces[0] = InterfaceView { is_admin_down: true, ..InterfaceView::default() };
}

fn see_beta_again(cluster: &mut Cluster, from: PeerState, gap_ms: u64) {
    cluster.set_peer_state(&[ALPHA], BETA, [from, PeerState::Up], gap_ms);
}

fn outlast_drill(cluster: &mut Cluster) {
    cluster.drill(ALPHA);
    cluster.wait(&[], 4000);
}

fn lose_interface(cluster: &mut Cluster) {
    let address = AddressRef { group: WEB, index: 0 };
    cluster.change(&[ALPHA], Change::Failed { address, failure: Failure::NoInterface, attempts: 1 });
}

#[test]
fn the_holder_reports_why_it_lost_the_group() {
    use LeaseReason::{Expired, Failback, Failed, Leaving, Preempted, Standby, Unhealthy};
    type Setup = fn(&mut Cluster);
    let nothing: Setup = |_| ();
    let cases: [(Setup, LeaseReason, Cause, u32, &str); 19] = [
        (|cluster| standby(cluster, "web"), Standby, Cause::Standby, 0, "maria"),
        (|cluster| standby(cluster, "database"), Standby, Cause::Standby, 0, ""),
        (nothing, Leaving, Cause::Stopped, 0, ""),
        (nothing, Failback, Cause::Failback, 0, ""),
        (|cluster| stall(cluster, 840), Expired, Cause::Stalled, 840, ""),
        (|cluster| cluster.set_carrier(InterfaceChange::Down), Expired, Cause::Interface, 0, "eth0"),
        (set_down, Expired, Cause::Interface, ADMIN_DOWN, "eth0"),
        (|cluster| see_beta_again(cluster, PeerState::Dead, 500), Preempted, Cause::Link, 0, ""),
        (|cluster| see_beta_again(cluster, PeerState::Late, 399), Preempted, Cause::Link, 0, ""),
        (|cluster| see_beta_again(cluster, PeerState::Late, 100), Preempted, Cause::Stalled, 0, ""),
        // Its own clock was paused as well.
        (nothing, Preempted, Cause::Stalled, 0, ""),
        (nothing, Expired, Cause::OneWayLink, 0, ""),
        (
            |cluster| cluster.wait(&[], 9000),
            Expired,
            Cause::Link,
            0,
            "gamma went silent, then beta went silent",
        ),
        (
            |cluster| (0..3).for_each(|_| cluster.fail_service(ALPHA)),
            Unhealthy,
            Cause::Failed,
            3,
            "nginx: exit code 1",
        ),
        (lose_interface, Failed, Cause::Failed, 1, "address 10.0.0.100: there is no interface eth0"),
        (|cluster| stall(cluster, 9), Expired, Cause::OneWayLink, 0, ""),
        (|cluster| cluster.drill(ALPHA), Expired, Cause::OneWayLink, 0, "maria"),
        // The drill was refused, or has ended.
        (|cluster| cluster.run_command(ALPHA, DRILL), Expired, Cause::OneWayLink, 0, ""),
        (outlast_drill, Expired, Cause::Link, 0, "gamma went silent, then beta went silent"),
    ];
    for (index, (setup, reason, cause, number, detail)) in cases.into_iter().enumerate() {
        let mut cluster = Cluster::new();
        let epoch = cluster.epoch;
        setup(&mut cluster);
        cluster.switch_over(reason);
        let expected = CauseDetails { cause, number, detail: detail.to_owned() };
        assert_eq!(cluster.nodes[GAMMA].last_loss(), Some((epoch, &expected)), "case {index}");
        assert_eq!(cluster.nodes[GAMMA].last().cause, Known(cause), "case {index}");
    }
}

#[test]
fn the_downtime_of_a_move_for_a_ping_group_is_a_lower_bound() {
    let mut cluster = Cluster::new();
    cluster.switch_over(LeaseReason::Connectivity);
    assert_eq!(cluster.history(ALL), ["alpha > beta, connectivity, 3 ms or more"]);
}

#[test]
fn the_new_holder_reports_who_ran_takeover() {
    let mut cluster = Cluster::new();
    cluster.run_command(BETA, r#"{"command":"takeover"}"#);
    cluster.switch_over(LeaseReason::Takeover);
    assert_eq!(cluster.nodes[GAMMA].last().why, "maria ran `xbeat takeover` on beta");
    // The group goes back and returns again, neither of which is caused by maria's command.
    for holder in [ALPHA, BETA] {
        cluster.wait(ALL, 1000);
        cluster.acquire(ALL, holder);
    }
    assert_eq!(
        cluster.history(ALL),
        ["alpha > beta, unknown, -", "beta > alpha, unknown, -", "alpha > beta, takeover, 3 ms"]
    );
}

#[test]
fn a_switchover_names_the_command_that_it_was_a_step_of() {
    for (command, origin, expected) in [
        ("standby", "reboot", "maria ran `xbeat reboot` on alpha"),
        ("standby", "reload", "maria changed the configuration on alpha"),
        ("takeover", "reload", "maria changed the configuration on beta"),
        ("takeover", "drill", "maria's `xbeat drill` failed it back to beta"),
        ("takeover", "switchover", "maria moved it to beta with `xbeat switchover`"),
    ] {
        let (node, reason) =
            if command == "standby" { (ALPHA, LeaseReason::Standby) } else { (BETA, LeaseReason::Takeover) };
        let mut cluster = Cluster::new();
        cluster.run_command(node, &format!(r#"{{"command":"{command}","origin":"{origin}"}}"#));
        cluster.switch_over(reason);
        assert_eq!(cluster.nodes[GAMMA].last().why, expected);
    }
}

#[test]
fn a_takeover_on_the_holder_explains_no_later_return() {
    let mut cluster = Cluster::new();
    cluster.wait(ALL, 1000);
    cluster.run_command(ALPHA, r#"{"command":"takeover"}"#);
    cluster.switch_over(LeaseReason::Standby);
    cluster.wait(ALL, 1000);
    cluster.acquire(ALL, ALPHA);
    assert_eq!(cluster.history(ALL)[0], "beta > alpha, unknown, -");
}

#[test]
fn a_stopped_agent_may_exit_before_it_reports_the_cause() {
    let mut cluster = Cluster::new();
    cluster.stop_serving(PEERS, 0, false);
    cluster.take_over(PEERS, BETA, 3);
    cluster.set_peer_state(&[GAMMA], ALPHA, [PeerState::Up, PeerState::Leaving], 0);
    assert_eq!(cluster.history(PEERS), ["alpha > beta, stopped, 3 ms (estimate)"]);
}

#[test]
fn a_stop_of_the_next_agent_does_not_explain_a_crash() {
    let mut cluster = Cluster::new();
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 30);
    cluster.restart(ALPHA, Some(BOOT));
    cluster.set_holder(&[ALPHA], Some(BETA));
    cluster.wait(ALL, 500);
    cluster.set_peer_state(PEERS, ALPHA, [PeerState::Up, PeerState::Leaving], 0);
    assert_eq!(cluster.history(ALL), ["alpha > beta, crashed, 430 ms or less"]);
}

#[test]
fn a_drill_counts_from_its_start() {
    let mut cluster = Cluster::new();
    cluster.drill(ALPHA);
    cluster.wait(PEERS, DEADTIME_MS - 20);
    cluster.lose_lease(ALPHA, LeaseReason::SendFailed);
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 30);
    cluster.set_holder(&[ALPHA], Some(BETA));
    assert_eq!(cluster.history(ALL), ["alpha > beta, unheard, 410 ms"]);
    assert_eq!(cluster.nodes[GAMMA].last().why, "maria ran `xbeat drill` on alpha");
}

#[test]
fn a_fenced_node_is_not_reported_as_reset() {
    for (is_drill, why) in [
        (false, "alpha became unreachable, and its fence device reports that it is off"),
        (true, "maria fenced alpha with `xbeat drill --power`"),
    ] {
        let mut cluster = Cluster::new();
        if is_drill {
            cluster.drill(BETA);
        }
        cluster.lose_alpha(PEERS);
        cluster.nodes[BETA].snapshot.nodes[ALPHA].is_fenced = true;
        cluster.take_over(PEERS, BETA, 30);
        cluster.restart(ALPHA, Some("another boot"));
        cluster.set_holder(&[ALPHA], Some(BETA));
        assert_eq!(cluster.history(ALL), ["alpha > beta, off, 430 ms or less"]);
        assert_eq!(cluster.nodes[ALPHA].last().why, why);
    }
}

#[test]
fn a_clone_is_not_reported_as_a_crash() {
    let mut cluster = Cluster::new();
    cluster.change(PEERS, Change::Restarted { peer: id(ALPHA), incarnation: 2 });
    cluster.stop_serving(PEERS, 0, false);
    cluster.take_over(PEERS, BETA, DEADTIME_MS);
    assert_eq!(cluster.nodes[GAMMA].last().cause, Known(Cause::Crashed));
    cluster.nodes[BETA].snapshot.nodes[ALPHA].is_duplicated = true;
    cluster.wait(PEERS, 1000);
    assert_eq!(cluster.history(PEERS), ["alpha > beta, duplicate, 400 ms (estimate)"]);
}

#[test]
fn a_holder_is_not_blamed_for_the_pause_of_its_predecessor() {
    // The kernel may report alpha's higher epoch before the agent sees alpha up, or after.
    for is_seen_up in [false, true] {
        let mut cluster = Cluster::new();
        cluster.lose_alpha(PEERS);
        cluster.take_over(PEERS, BETA, 7000);
        if is_seen_up {
            cluster.set_peer_state(&[BETA], ALPHA, [PeerState::Dead, PeerState::Up], 7000);
        }
        cluster.lose_lease(BETA, LeaseReason::Preempted);
        cluster.wait(&[BETA], 0);
        assert_eq!(cluster.nodes[BETA].last().why, "beta lost quorum: alpha returned with an outdated lease");
    }
}

#[test]
fn a_lost_replica_counts_as_downtime_until_the_server_stops_waiting_for_it() {
    let mut cluster = Cluster::new();
    let beta = |is_listed: bool| is_listed.then(|| "beta".to_owned()).into_iter();
    for (sync_set_version, is_standby, millis) in [(0, true, 100), (2, true, 1500), (2, false, SETTLED_MS)] {
        let replicas = beta(sync_set_version == 0).map(|node| ReplicaReport { node, lag: Lag::default() });
        let role = ReplicationRole::Primary { replicas: replicas.collect(), commits: Commits::Replicated };
        let database =
            Replication { role, problem: None, cause: None, is_unwritable: false, newest_age: None };
        let synchronous_standbys = beta(is_standby).collect();
        let report = GroupReport { sync_set_version, synchronous_standbys, ..database_report(database) };
        let alpha = &mut cluster.nodes[ALPHA];
        alpha.services.groups.insert("web".to_owned(), report);
        alpha.snapshot.groups[0] = GroupView {
            holder: Some(id(ALPHA)),
            epoch: cluster.epoch,
            progress: Progress::Serving,
            committed_version: sync_set_version,
            ..GroupView::default()
        };
        cluster.wait(ALL, millis);
    }
    assert_eq!(cluster.history(ALL), ["alpha > alpha, replica, 1500 ms or less"]);
}
