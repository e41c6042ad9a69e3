//! Tests autojoin: a node that the configuration does not list joins a running cluster of three, has no vote,
//! stays known across restarts, can be removed and kept out, and cannot take another node's id. Clients are
//! not affected.

use std::time::Duration;

use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cast, Cluster, LinkSpec, Policy, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// The unlisted node.
const DELTA: usize = 3;

fn spec() -> Spec {
    Spec {
        nodes: 4,
        // Delta is missing from the edited files, so it is in no group either.
        witnesses: 1,
        probe_interval: MEDIUM,
        // A restart on a busy machine may take as long.
        initdead: Duration::from_secs(6),
        links: vec![LinkSpec { bridge: 0, cast: Cast::Broadcast, ipv6: false }],
        policy: Policy::Majority,
        ..Spec::default()
    }
}

/// Three nodes are listed, and any may join.
fn unlist_delta(cluster: &Cluster) -> Result<()> {
    for node in 0..4 {
        cluster.edit_config(node, |text| {
            let listed = "[[node]]\nname = \"delta\"\nwitness = true\n\n";
            assert!(text.contains(listed), "{text}");
            text.replace(listed, "").replacen("[cluster]\n", "[cluster]\nautojoin = \"any\"\n", 1)
        })?;
    }
    Ok(())
}

/// Returns the status that `observer` reports for the node `name`.
fn seen(cluster: &Cluster, observer: usize, name: &str) -> Result<Option<Value>> {
    let status = cluster.agent(observer)?.status()?;
    let nodes = status["nodes"].as_array().context("status lists no nodes")?;
    Ok(nodes.iter().find(|node| node["name"] == name).cloned())
}

fn wait_up(cluster: &Cluster, observer: usize, name: &str) -> Result<Value> {
    clock::wait_for(&format!("{name} to be up as seen by {}", cluster.name(observer)), TIMEOUT, || {
        // The agent may not answer yet.
        let seen = seen(cluster, observer, name).unwrap_or(None);
        Ok(seen.filter(|node| node["state"] == "up"))
    })
}

fn wait_gone(cluster: &Cluster, observer: usize, name: &str) -> Result<()> {
    clock::wait_for(&format!("{name} to be down as seen by {}", cluster.name(observer)), TIMEOUT, || {
        let seen = seen(cluster, observer, name)?;
        let down = seen.is_none_or(|node| node["state"] == "leaving" || node["state"] == "dead");
        Ok(down.then_some(()))
    })
}

/// Starts the three listed nodes, and returns the holder.
fn start_three(cluster: &mut Cluster) -> Result<usize> {
    unlist_delta(cluster)?;
    for node in 0..3 {
        cluster.start_agent(node)?;
    }
    for observer in 0..3 {
        for node in 0..3 {
            wait_up(cluster, observer, cluster.name(node))?;
        }
    }
    clock::wait_for("an answer from the service", TIMEOUT, || {
        Ok(cluster.client().newest_answer(Duration::from_millis(500)).map(|answer| usize::from(answer.node)))
    })
}

/// Starts delta, and waits until it and all other nodes see each other.
fn start_delta(cluster: &mut Cluster) -> Result<()> {
    cluster.start_agent(DELTA)?;
    for observer in 0..3 {
        let delta = wait_up(cluster, observer, "delta")?;
        ensure!(delta["joined"] == true && delta["witness"] == false, "{delta}");
    }
    for node in 0..3 {
        wait_up(cluster, DELTA, cluster.name(node))?;
    }
    Ok(())
}

#[test]
fn a_node_joins_as_a_non_voter_without_downtime() -> Result<()> {
    scenario(spec(), |cluster| {
        let holder = start_three(cluster)?;
        assert_eq!(seen(cluster, 0, "delta")?, None);
        let mut steady = StabilityCheck::start(cluster, holder, &[0])?;
        let from_ns = steady.from_ns;
        start_delta(cluster)?;
        let joined = [("event", "node"), ("node", "delta"), ("to", "joined")];
        let joined = steady.events[0].wait(from_ns, &joined, TIMEOUT)?;
        assert!(joined.text("reason").is_none());
        assert!(cluster.count(0, "xbeat_joined_nodes", &[])? > 0.5);
        // A join does not affect the group: no new election, no lost packet.
        clock::pause(cluster.spec().deadtime * 2)?;
        steady.expect(cluster)?;
        cluster.client().expect_no_loss(from_ns)?;
        let votes = cluster.agent(0)?.status()?["groups"][0]["votes"].clone();
        let votes = votes.as_array().context("no votes")?.clone();
        assert!(!votes.is_empty() && votes.iter().all(|voter| voter != "delta"), "{votes:?}");

        // Two votes of three are gone; delta, which is up, is no substitute.
        let rest = (0..3).filter(|node| *node != holder).collect::<Vec<usize>>();
        for node in rest {
            cluster.agent_mut(node)?.stop(TIMEOUT)?;
        }
        clock::wait_for("quorum to be lost", TIMEOUT, || {
            Ok((cluster.agent(holder)?.status()?["quorum"] == false).then_some(()))
        })?;
        wait_up(cluster, holder, "delta").map(drop)
    })
}

#[test]
fn joined_nodes_persist_across_restarts_until_removed() -> Result<()> {
    scenario(spec(), |cluster| {
        start_three(cluster)?;
        start_delta(cluster)?;
        // Restarts both sides. Beta's new process knows delta before its next heartbeat.
        cluster.agent_mut(DELTA)?.stop(TIMEOUT)?;
        wait_gone(cluster, 0, "delta")?;
        cluster.agent_mut(1)?.stop(TIMEOUT)?;
        cluster.start_agent(1)?;
        let known =
            clock::wait_for("beta to answer", TIMEOUT, || Ok(seen(cluster, 1, "delta").unwrap_or(None)))?;
        assert_eq!(known["joined"], true);
        start_delta(cluster)?;

        let alive = cluster.agent(0)?.cli(&["node", "remove", "delta"]).unwrap_err().to_string();
        assert!(alive.contains("is still up"), "{alive}");
        let listed = cluster.agent(0)?.cli(&["node", "remove", "beta"]).unwrap_err().to_string();
        assert!(listed.contains("listed in the configuration file"), "{listed}");
        let events = cluster.events(0)?;
        let from_ns = clock::now_ns();
        cluster.agent_mut(DELTA)?.stop(TIMEOUT)?;
        wait_gone(cluster, 0, "delta")?;
        cluster.agent(0)?.cli(&["node", "remove", "delta"])?;
        assert_eq!(seen(cluster, 0, "delta")?, None);
        // It returns: the node that removed it refuses it and logs an event; the others still accept it.
        cluster.start_agent(DELTA)?;
        wait_up(cluster, 1, "delta")?;
        let refused =
            events.wait(from_ns, &[("event", "node"), ("node", "delta"), ("to", "refused")], TIMEOUT)?;
        assert!(refused.text("reason").is_some_and(|reason| reason.contains("was removed")));
        assert_eq!(seen(cluster, 0, "delta")?, None);
        cluster.agent(0)?.cli(&["node", "add", "delta"])?;
        wait_up(cluster, 0, "delta").map(drop)
    })
}

#[test]
fn a_graceful_restart_keeps_joined_nodes() -> Result<()> {
    scenario(spec(), |cluster| {
        let holder = start_three(cluster)?;
        start_delta(cluster)?;
        let witness = (holder + 1) % 3;
        let mut steady = StabilityCheck::start(cluster, holder, &[witness])?;
        for node in [holder, DELTA] {
            cluster.agent(node)?.cli(&["restart"])?;
            let delta = wait_up(cluster, holder, "delta")?;
            assert_eq!(delta["joined"], true);
        }
        clock::pause(cluster.spec().deadtime * 2)?;
        cluster.client().expect_no_loss(steady.from_ns)?;
        steady.expect(cluster)
    })
}

#[test]
fn a_duplicate_id_of_a_joined_node_is_rejected() -> Result<()> {
    scenario(spec(), |cluster| {
        start_three(cluster)?;
        start_delta(cluster)?;
        cluster.agent_mut(DELTA)?.stop(TIMEOUT)?;
        wait_gone(cluster, 1, "delta")?;
        let events = cluster.events(1)?;
        let from_ns = clock::now_ns();
        // Its id stays in its state directory.
        cluster.edit_config(DELTA, |text| text.replacen("node = \"delta\"", "node = \"epsilon\"", 1))?;
        cluster.start_agent(DELTA)?;
        let refused =
            events.wait(from_ns, &[("event", "node"), ("node", "epsilon"), ("to", "refused")], TIMEOUT)?;
        let reason = refused.text("reason").context("no reason")?;
        assert!(reason.contains("belongs to delta"), "{reason}");
        assert_eq!(seen(cluster, 1, "epsilon")?, None);
        Ok(())
    })
}
