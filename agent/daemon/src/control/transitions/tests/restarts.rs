//! Tests of nodes that restart: with their event log, with an outdated one, and without any.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::*;

pub(super) const BOOT: &str = "this boot";

impl Cluster {
    /// Replaces a node's process, which had been started in [`BOOT`]. `None` keeps its state.
    pub(super) fn restart(&mut self, index: usize, boot: Option<&str>) {
        let boot = boot.map(|id| Boot { id: id.to_owned(), booted_at: Timestamp::now() });
        let node = &mut self.nodes[index];
        let started = Event::at(Instant::ZERO, EventKind::agent_started("started", BOOT.to_owned()));
        if !node.log.is_empty() {
            node.log.insert(0, started.to_json().into());
        }
        node.reports =
            Reports::new(id(index), [1, 0, u8::try_from(node.log.len()).unwrap()], ["web".to_owned()]);
        node.history = TransitionHistory::from_events(
            &node.log,
            boot.as_ref(),
            self.now,
            &mut node.reports,
            &node.settings,
        );
        node.events.clear();
    }

    fn log_shutdown(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.update(self.now, Instant::NEVER);
        node.log.push(Event::at(self.now, EventKind::agent("ended")).to_json().into());
    }
}

/// Returns a cluster after a switchover and a long interruption.
fn with_history() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new();
    cluster.switch_over(LeaseReason::Standby);
    cluster.wait(ALL, 10_000);
    cluster.fail_service(BETA);
    cluster.stop_serving(ALL, 0, false);
    cluster.wait(ALL, 2500);
    cluster.serve(ALL, BETA);
    let history = cluster.history(ALL);
    assert_eq!(history, ["beta > beta, failed, 2500 ms or less", "alpha > beta, standby, 3 ms"]);
    (cluster, history)
}

#[test]
fn the_history_survives_a_restart_of_all_nodes_and_is_not_published_again() {
    let (mut cluster, history) = with_history();
    let before = cluster.nodes[GAMMA].history.list(None);
    for restarted in [&[GAMMA], ALL] {
        restarted.iter().for_each(|node| cluster.restart(*node, None));
        cluster.set_holder(restarted, Some(BETA));
        assert_eq!(cluster.history(ALL), history);
        assert_eq!(cluster.nodes[GAMMA].history.list(None), before);
        assert_eq!(cluster.events(GAMMA), [""; 0]);
    }
}

#[test]
fn a_holder_that_restarts_in_maintenance_mode_has_not_lost_its_group() {
    let mut cluster = Cluster::new();
    cluster.lose_alpha(PEERS);
    cluster.restart(ALPHA, None);
    cluster.change(&[ALPHA], Change::Lease { group: WEB, held: true, reason: LeaseReason::Resumed });
    cluster.nodes[ALPHA].snapshot.groups[0] =
        GroupView { holder: Some(id(ALPHA)), epoch: cluster.epoch, ..GroupView::default() };
    cluster.set_holder(PEERS, Some(ALPHA));
    cluster.wait(ALL, 20_000);
    assert_eq!(cluster.history(ALL), [""; 0]);
}

#[test]
fn a_reinstalled_node_learns_the_history_without_changing_or_counting_it() {
    let (mut cluster, history) = with_history();
    cluster.nodes[ALPHA].log.clear();
    cluster.restart(ALPHA, Some("another boot"));
    cluster.set_holder(&[ALPHA], Some(BETA));
    assert_eq!(cluster.history(ALL), history);
    let totals = cluster.nodes[ALPHA].history.totals("web");
    assert_eq!((totals.outages, totals.transitions.len()), (0, 0));
}

#[test]
fn an_outdated_event_log_does_not_rewrite_the_history() {
    for boot in [BOOT, "another boot"] {
        let (mut cluster, history) = with_history();
        cluster.nodes[ALPHA].log.truncate(1);
        cluster.restart(ALPHA, Some(boot));
        cluster.set_holder(&[ALPHA], Some(BETA));
        assert_eq!(cluster.history(ALL), history);
    }
}

#[test]
fn a_fresh_start_explains_a_silence() {
    for (boot, cause) in [(BOOT, Cause::Crashed), ("another boot", Cause::Reset)] {
        let mut cluster = Cluster::new();
        cluster.lose_alpha(PEERS);
        cluster.take_over(PEERS, BETA, 30);
        cluster.restart(ALPHA, Some(boot));
        cluster.set_holder(&[ALPHA], Some(BETA));
        let word = Known(cause).to_string();
        assert_eq!(cluster.history(ALL), [format!("alpha > beta, {word}, 430 ms or less")]);
    }
}

#[test]
fn an_agent_that_restarts_at_once_is_down_until_the_promises_have_expired() {
    let mut cluster = Cluster::new();
    cluster.wait(ALL, 40);
    cluster.restart(ALPHA, Some(BOOT));
    cluster.change(PEERS, Change::Restarted { peer: id(ALPHA), incarnation: 2 });
    cluster.stop_serving(PEERS, 40, false);
    cluster.set_holder(PEERS, None);
    cluster.take_over(ALL, ALPHA, 360);
    assert_eq!(cluster.history(ALL), ["alpha > alpha, crashed, 400 ms or less"]);
    cluster.restart(GAMMA, None);
    cluster.set_holder(&[GAMMA], Some(ALPHA));
    assert_eq!(cluster.history(ALL), ["alpha > alpha, crashed, 400 ms or less"]);
    assert_eq!(cluster.events(GAMMA), [""; 0]);
}

/// Its peers only see a new agent.
#[test]
fn a_host_that_boots_within_the_deadtime_reports_its_reset() {
    let mut cluster = Cluster::new();
    cluster.wait(ALL, 40);
    cluster.restart(ALPHA, Some("another boot"));
    cluster.change(PEERS, Change::Restarted { peer: id(ALPHA), incarnation: 2 });
    cluster.stop_serving(PEERS, 40, false);
    cluster.set_holder(PEERS, None);
    cluster.take_over(ALL, ALPHA, 360);
    assert_eq!(cluster.history(ALL), ["alpha > alpha, reset, 400 ms (estimate)"]);
}

#[test]
fn a_new_agent_ends_the_service_before_the_lease_has_run_out() {
    let mut cluster = Cluster::new();
    cluster.wait(ALL, 40);
    cluster.restart(ALPHA, Some(BOOT));
    cluster.wait(PEERS, 360);
    cluster.lose_alpha(PEERS);
    cluster.nodes[BETA].find_alpha_up();
    cluster.take_over(PEERS, BETA, 30);
    cluster.set_holder(&[ALPHA], Some(BETA));
    assert_eq!(cluster.history(ALL), ["alpha > beta, crashed, 390 ms or less"]);
}

#[test]
fn a_node_that_was_down_lists_its_failover_at_the_peers_time() {
    let mut cluster = Cluster::new();
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 30);
    cluster.wait(PEERS, 60_000);
    cluster.restart(ALPHA, Some(BOOT));
    cluster.set_holder(&[ALPHA], Some(BETA));
    cluster.wait(&[ALPHA], 0);
    cluster.history(ALL);
    let [own, peers] = [ALPHA, GAMMA].map(|node| cluster.nodes[node].last().at);
    assert!(own.duration_since(peers).unsigned_abs() < ms(1000), "{own}, {peers}");
}

#[test]
fn a_rebooted_holder_counts_its_outage_once_in_whatever_order_the_facts_arrive() {
    let mut cluster = Cluster::new();
    // The power loss takes the end of alpha's event log, in which it has acquired the group again.
    let synced = cluster.nodes[ALPHA].log.len();
    cluster.switch_over(LeaseReason::Standby);
    cluster.lose_lease(BETA, LeaseReason::Standby);
    cluster.stop_serving(&[ALPHA, GAMMA], 0, false);
    cluster.take_over(ALL, ALPHA, 5);
    cluster.wait(ALL, 10_000);
    cluster.lose_alpha(PEERS);
    cluster.take_over(PEERS, BETA, 30);
    cluster.wait(PEERS, 60_000);
    cluster.nodes[ALPHA].log.truncate(synced);
    let facts: Vec<Fact> = cluster.nodes[GAMMA].reports.facts("web").iter().cloned().collect();
    let log = cluster.nodes[ALPHA].log.clone();
    for first in 0..facts.len() {
        cluster.nodes[ALPHA].log.clone_from(&log);
        cluster.restart(ALPHA, Some("another boot"));
        cluster.set_holder(&[ALPHA], Some(BETA));
        for fact in facts.iter().cycle().skip(first).take(facts.len()) {
            cluster.nodes[ALPHA].reports.import("web", fact.clone());
            cluster.now = cluster.now.after(ms(50));
            cluster.nodes[ALPHA].update(cluster.now, cluster.now);
        }
        cluster.now = cluster.now.after(ms(SETTLED_MS));
        cluster.nodes[ALPHA].update(cluster.now, cluster.now);
        let totals = cluster.nodes[ALPHA].history.totals("web");
        assert!(totals.outages <= 3 && (ms(430)..=ms(438)).contains(&totals.downtime), "{first}: {totals:?}");
    }
}

#[test]
fn a_stop_becomes_a_reboot_after_a_new_boot() {
    for (boot, word) in [(BOOT, "stopped"), ("another boot", "rebooted")] {
        let mut cluster = Cluster::new();
        cluster.lose_lease(ALPHA, LeaseReason::Leaving);
        cluster.log_shutdown(ALPHA);
        cluster.restart(ALPHA, Some(boot));
        cluster.acquire(&[ALPHA], BETA);
        assert_eq!(cluster.history(&[ALPHA]), [format!("alpha > beta, {word}, -")]);
        assert_eq!(cluster.events(ALPHA), [word], "its successor is seen only now");
    }
}

#[test]
fn the_event_log_of_release_0_4_is_listed_whole() {
    let moved = |second: u64, to: &str, epoch: u64| {
        format!(
            r#"{{"t_ns":1,"time":"2026-01-01T00:0{second}:00Z","event":"moved","group":"web","from":"alpha","to":"{to}","at":"2026-01-01T00:0{second}:00Z","epoch":{epoch},"cause":"standby","why":"so","outage_ms":null}}"#
        )
    };
    let outage = r#"{"t_ns":1,"time":"2026-01-01T00:05:00Z","event":"outage","group":"web","from":"alpha","to":"beta","lasted_ms":34}"#;
    let mut cluster = Cluster::new();
    let lines = [moved(1, "retired", 256), moved(2, "beta", 512), moved(5, "beta", 768), outage.to_owned()];
    cluster.nodes[GAMMA].log = lines.map(EventLine::from).into();
    cluster.restart(GAMMA, Some(BOOT));
    let expected = [
        "alpha > beta, standby, 34 ms (estimate)",
        "alpha > beta, standby, -",
        "alpha > retired, standby, -",
    ];
    assert_eq!(cluster.history(&[GAMMA]), expected);
    assert_eq!(cluster.events(GAMMA), [""; 0]);
}

#[test]
fn the_event_logs_of_all_releases_are_listed_whole() {
    let mut listed_count = 0;
    for (release, log) in
        ["events.jsonl", "history-events.jsonl"].into_iter().flat_map(test_support::release_samples)
    {
        let mut cluster = Cluster::new();
        cluster.nodes[GAMMA].log = log.lines().map(|line| EventLine::from(line.to_owned())).collect();
        cluster.restart(GAMMA, Some(BOOT));
        cluster.wait(&[GAMMA], SETTLED_MS);
        let listed = cluster.nodes[GAMMA].history.list(None);
        // A transition that was published again replaces its earlier version.
        let mut logged = BTreeMap::new();
        for line in log.lines().filter(|line| !line.is_empty()) {
            if let EventKind::Moved(moved) = serde_json::from_str::<Event>(line).unwrap().kind {
                logged.insert((moved.group, moved.at), (moved.from, moved.to, moved.why));
            }
        }
        for ((group, at), expected) in logged {
            let found = listed.iter().find(|found| found.group == group && found.at == at).cloned();
            assert_eq!(found.map(|found| (found.from, found.to, found.why)), Some(expected), "{release}");
            listed_count += 1;
        }
    }
    assert!(listed_count > 10, "{listed_count}");
}

#[test]
fn a_node_that_missed_a_move_and_its_return_does_not_merge_the_next_move_with_them() {
    let others = &[ALPHA, BETA];
    let mut cluster = Cluster::new();
    for (from, to, reason, delay_ms) in
        [(ALPHA, BETA, LeaseReason::Failed, 14_000), (BETA, ALPHA, LeaseReason::Standby, 5)]
    {
        cluster.lose_lease(from, reason);
        cluster.stop_serving(&[to], 0, false);
        cluster.take_over(others, to, delay_ms);
        cluster.wait(others, 60_000);
    }
    cluster.restart(GAMMA, None);
    cluster.set_holder(&[GAMMA], Some(ALPHA));
    cluster.serve(&[GAMMA], ALPHA);
    cluster.lose_lease(ALPHA, LeaseReason::Standby);
    cluster.stop_serving(PEERS, 0, false);
    cluster.acquire(ALL, BETA);
    cluster.wait(others, 3);
    cluster.serve(ALL, BETA);
    cluster.wait(others, 0);
    // It logs that move before any fact of its peers arrives.
    cluster.wait(&[GAMMA], SETTLED_MS);
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.restart(GAMMA, None);
            cluster.set_holder(&[GAMMA], Some(BETA));
        }
        assert_eq!(
            cluster.history(ALL),
            ["alpha > beta, standby, 3 ms", "beta > alpha, standby, 5 ms", "alpha > beta, failed, 14 s"]
        );
    }
}
