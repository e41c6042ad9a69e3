//! Tests adding a third node to a pair with a new file on each machine. The agents load it one after the
//! other, by a reload, which clients do not notice, or by a restart.

use std::fs;
use std::time::Duration;

use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::{Cluster, PingSpec, Policy, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};

/// Each starts or restarts these nodes, one after the other. `alpha` serves, and `gamma` is new.
const PERMUTATIONS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// The voters file that release 0.2.0 left where a pair got its third node one machine at a time.
const LEFT: &str = "number = 1\nthis = 0\nvoter = []\n";

/// Starts a pair, and returns the files of its nodes for a cluster of three.
fn start_pair(cluster: &mut Cluster, policy: Policy) -> Result<[String; 2]> {
    let pair = Spec { nodes: 2, witnesses: 0, policy, ..cluster.spec().clone() };
    let mut files = [String::new(), String::new()];
    for (node, file) in files.iter_mut().enumerate() {
        let of_pair = pair.toml(node, cluster.agent(node)?.directory(), &cluster.bpffs(node));
        cluster.edit_config(node, |text| {
            *file = text;
            of_pair
        })?;
        cluster.start_agent(node)?;
    }
    wait_up(cluster, 0, 1)?;
    wait_up(cluster, 1, 0)?;
    cluster.move_all_to(0)?;
    cluster.wait_service_from(0, TIMEOUT)?;
    Ok(files)
}

fn wait_up(cluster: &Cluster, observer: usize, node: usize) -> Result<()> {
    let what = format!("{} to be up as seen by {}", cluster.name(node), cluster.name(observer));
    clock::wait_for(&what, TIMEOUT, || {
        // The agent may not answer yet.
        Ok(cluster.peer_status(observer, node).ok().filter(|seen| seen["state"] == "up").map(drop))
    })
}

#[test]
fn a_pair_gets_a_third_node_whichever_is_restarted_first() -> Result<()> {
    let spec = Spec { initdead: Duration::from_secs(2), ..Spec::with_witness() };
    for order in PERMUTATIONS {
        scenario(spec.clone(), |cluster| {
            let files = start_pair(cluster, Policy::TwoNodeAlways)?;
            for node in order {
                let Some(file) = files.get(node) else {
                    // Nodes whose file does not list it send it nothing yet.
                    cluster.start_agent(node)?;
                    continue;
                };
                cluster.agent_mut(node)?.stop(TIMEOUT)?;
                cluster.edit_config(node, |_| file.clone())?;
                fs::write(cluster.agent(node)?.directory().join("state/voters.toml"), LEFT)?;
                cluster.start_agent(node)?;
                wait_up(cluster, node, 1 - node)?;
            }
            let holder = cluster.wait_healthy()?;
            println!("{order:?}: {} serves", cluster.name(holder));
            Ok(())
        })
        .with_context(|| format!("restarted in the order {order:?}"))?;
    }
    Ok(())
}

/// Waits until `alpha` reports these voters.
fn wait_voters(cluster: &Cluster, names: &[&str]) -> Result<()> {
    clock::wait_for(&format!("{names:?} to vote"), TIMEOUT, || {
        let status = cluster.agent(0)?.status().ok();
        Ok(status.filter(|status| status["voters"]["names"] == serde_json::json!(names)).map(drop))
    })
}

/// Gives each node the three-node configuration, in this order. `keeps` is the tie-break that it retains, if
/// any.
fn reload_in_order(
    cluster: &mut Cluster,
    files: &[String; 2],
    order: [usize; 3],
    keeps: Option<&str>,
) -> Result<()> {
    let majority = "policy = \"majority\"\n";
    let kept = keeps.map_or_default(|tie_break| format!("tie_break = \"{tie_break}\"\n"));
    for node in order {
        let Some(file) = files.get(node) else {
            cluster.start_agent(node)?;
            continue;
        };
        cluster.edit_config(node, |_| file.replace(majority, &format!("{majority}{kept}")))?;
        cluster.agent(node)?.cli(&["reload"])?;
    }
    wait_voters(cluster, &["alpha", "beta", "gamma"])
}

#[test]
fn a_pair_gets_a_third_node_by_reloads_without_downtime() -> Result<()> {
    let ping = PingSpec { bridge: 0, ipv6: false, deadtime: Duration::from_secs(1) };
    let spec = Spec {
        initdead: Duration::from_secs(2),
        pings: vec![ping],
        probe_interval: MEDIUM,
        ..Spec::with_witness()
    };
    let cases = [
        (Policy::TwoNodeAlways, Some("always")),
        (Policy::TwoNodePing, Some("ping")),
        (Policy::TwoNodePing, None),
    ];
    for (order, (policy, keeps)) in PERMUTATIONS.into_iter().zip(cases.into_iter().cycle()) {
        scenario(spec.clone(), |cluster| {
            let files = start_pair(cluster, policy)?;
            let old = std::fs::read_to_string(cluster.agent(0)?.directory().join("xbeat.toml"))?;
            let from_ns = cluster.client().wait_answer()?.sent_ns;
            reload_in_order(cluster, &files, order, keeps)?;
            cluster.client().expect_no_loss(from_ns)?;
            // Two of three are a majority now, and no tie-break counts any more.
            cluster.edit_config(0, |_| old)?;
            let refused = cluster.agent(0)?.cli(&["reload"]).err().context("the old file is not refused")?;
            ensure!(refused.to_string().contains("third node"), "{refused}");
            cluster.kill_agent(0)?;
            cluster.wait_service_from(1, TIMEOUT)
        })
        .with_context(|| format!("reloaded in the order {order:?}, {policy:?}, {keeps:?}"))?;
    }
    Ok(())
}
