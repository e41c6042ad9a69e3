//! Tests nodes whose configuration files differ: groups in another order, a virtual IP in another group, and
//! nodes that were added, removed, readdressed or renamed.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;

use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cluster, Policy, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

const WEB: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
const DB: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 101));
/// In `web` for the first node, in `db` for the second.
const MOVED: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 102));

fn resource(address: IpAddr) -> String {
    format!("[[group.resource]]\ntype = \"ip\"\naddress = \"{address}/24\"\ninterface = \"eth0\"\n")
}

fn write_files(cluster: &Cluster) -> Result<()> {
    let db = "[[group]]\nname = \"db\"\nprefer = [\"alpha\", \"beta\"]\n".to_owned() + &resource(DB);
    cluster.edit_config(0, |text| text + &db)?;
    let web = "[[group]]\nname = \"web\"\n";
    let db_first = db + &resource(MOVED) + web;
    cluster.edit_config(1, |text| text.replace(&resource(MOVED), "").replace(web, &db_first))
}

/// Returns the nodes that have the address.
fn holders(cluster: &Cluster, address: IpAddr) -> Result<Vec<usize>> {
    let mut holders = Vec::new();
    for node in 0..2 {
        if cluster.host(node)?.has_address(address)? {
            holders.push(node);
        }
    }
    Ok(holders)
}

fn wait_for_holders(cluster: &Cluster, expected: [(IpAddr, usize); 3]) -> Result<()> {
    clock::wait_for(&format!("{expected:?}"), TIMEOUT, || {
        for (address, node) in expected {
            let found = holders(cluster, address)?;
            ensure!(found.len() < 2, "{address} is on both nodes");
            if found != [node] {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
}

#[test]
fn mismatched_configurations_cause_no_split_brain() -> Result<()> {
    scenario(Spec { addresses: vec![WEB, MOVED], ..Spec::default() }, |cluster| {
        write_files(cluster)?;
        cluster.start_on(0)?;
        wait_for_holders(cluster, [(WEB, 0), (DB, 0), (MOVED, 0)])?;

        cluster.agent(1)?.cli(&["takeover", "db"])?;
        wait_for_holders(cluster, [(WEB, 0), (DB, 1), (MOVED, 0)])?;
        let status = cluster.agent(1)?.status()?;
        let differs = status["nodes"][0]["differs"].to_string();
        ensure!(differs.contains("group web") && differs.contains("group db"), "{status}");
        ensure!(status["groups"][0]["waiting"] == serde_json::json!([MOVED]), "{status}");
        ensure!(status["groups"][0]["state"] == "serving", "{status}");

        cluster.agent(1)?.cli(&["takeover", "web"])?;
        wait_for_holders(cluster, [(WEB, 1), (DB, 1), (MOVED, 1)])
    })
}

fn wait_for_voters(cluster: &Cluster, node: usize, names: &[&str]) -> Result<()> {
    clock::wait_for(&format!("{names:?} to be voters according to {}", cluster.name(node)), TIMEOUT, || {
        let status = cluster.agent(node)?.status().ok();
        let committed = status.filter(|status| status["voters"]["number"] != 0);
        Ok(committed.filter(|status| status["voters"]["names"] == serde_json::json!(names)).map(drop))
    })
}

/// Writes the configuration for `spec` to a node, and reloads it.
fn reload(cluster: &Cluster, node: usize, spec: &Spec, change: impl Fn(String) -> String) -> Result<()> {
    let agent = cluster.agent(node)?;
    let text = change(spec.toml(node, agent.directory(), &cluster.bpffs(node)));
    cluster.edit_config(node, |_| text)?;
    agent.cli(&["check"])?;
    agent.cli(&["reload"]).map(drop)
}

/// Beta is down while delta is added. It returns with the old file, as after a boot, and then gets the
/// current one. The same is repeated with an old backup of all its state. Finally, delta is renamed.
#[test]
fn a_returning_node_needs_only_the_current_configuration() -> Result<()> {
    let four = Spec { nodes: 4, policy: Policy::Majority, monitored: false, ..Spec::default() };
    let three = Spec { nodes: 3, ..four.clone() };
    let all = ["alpha", "beta", "gamma", "delta"];
    scenario(four.clone(), |cluster| {
        for node in 0..3 {
            let text = three.toml(node, cluster.agent(node)?.directory(), &cluster.bpffs(node));
            cluster.edit_config(node, |_| text)?;
            cluster.start_agent(node)?;
        }
        wait_for_voters(cluster, 1, &all[..3])?;
        cluster.agent_mut(1)?.stop(TIMEOUT)?;
        let (here, backup) =
            (cluster.agent(1)?.directory().to_owned(), cluster.scratch().root().join("backup"));
        copy(&here, &backup)?;

        [0, 2].iter().try_for_each(|node| reload(cluster, *node, &four, |text| text))?;
        cluster.start_agent(3)?;
        wait_for_voters(cluster, 0, &all)?;
        for is_restored in [false, true] {
            if is_restored {
                cluster.agent_mut(1)?.stop(TIMEOUT)?;
                std::fs::remove_dir_all(&here)?;
                copy(&backup, &here)?;
            }
            cluster.start_agent(1)?;
            wait_for_voters(cluster, 1, &["alpha", "beta", "gamma", "node 3"])?;
            reload(cluster, 1, &four, |text| text)?;
            wait_for_voters(cluster, 1, &all)?;
            cluster.wait_healthy()?;
        }

        let renamed = |text: String| text.replace("\"delta\"", "\"omega\"").replace("delta = ", "omega = ");
        cluster.agent_mut(3)?.stop(TIMEOUT)?;
        cluster.edit_config(3, renamed)?;
        cluster.start_agent(3)?;
        cluster.wait_healthy()?;
        for node in 0..3 {
            clock::wait_for("the new name to be known", TIMEOUT, || {
                Ok(reload(cluster, node, &four, renamed).ok())
            })?;
            wait_for_voters(cluster, node, &["alpha", "beta", "gamma", "omega"])?;
        }
        Ok(())
    })
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let done = Command::new("cp").args(["-r", "--preserve=timestamps"]).arg(from).arg(to).status()?;
    ensure!(done.success(), "cannot copy {}", from.display());
    Ok(())
}

/// Changes a node's address and reverts it. Its own file changes first, and last for the revert. It has both
/// addresses in between.
#[test]
fn a_node_gets_another_address_on_the_only_link() -> Result<()> {
    let spec = Spec::default();
    scenario(spec.clone(), |cluster| {
        let holder = cluster.start()?;
        let node = cluster.other(holder);
        let (old, new) = (Port { host: node, bridge: 0 }.ipv4().to_string(), "10.77.0.55".to_owned());
        // As under systemd, the secondary address is promoted when the primary one is removed.
        let promote = || Ok(std::fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "1")?);
        cluster.host(node)?.run(promote)?;
        let mut steady = StabilityCheck::start(cluster, holder, &[])?;
        for (from, to, is_first) in [(&old, &new, true), (&new, &old, false)] {
            let moved = |text: String| text.replace(&format!("\"{old}\""), &format!("\"{to}\""));
            cluster.host(node)?.ip(&format!("addr add {to}/24 dev eth0\n"))?;
            if !is_first {
                reload(cluster, holder, &spec, moved)?;
            }
            cluster.agent_mut(node)?.stop(TIMEOUT)?;
            cluster.edit_config(node, |text| text.replace(&format!("\"{from}\""), &format!("\"{to}\"")))?;
            cluster.start_agent(node)?;
            cluster.wait_healthy()?;
            if is_first {
                reload(cluster, holder, &spec, moved)?;
            }
            clock::pause(3 * spec.deadtime)?;
            ensure!(cluster.wait_healthy()? == holder, "the group moved");
            cluster.host(node)?.ip(&format!("addr del {from}/24 dev eth0\n"))?;
        }
        steady.expect(cluster)
    })
}

/// The others no longer send to the removed node, which still has the old file. It supports no lease either.
#[test]
fn a_removed_node_that_keeps_running_blocks_no_vip() -> Result<()> {
    let four = Spec { nodes: 4, policy: Policy::Majority, ..Spec::default() };
    let three = Spec { nodes: 3, ..four.clone() };
    scenario(four, |cluster| {
        cluster.start()?;
        for node in 0..3 {
            let text = three.toml(node, cluster.agent(node)?.directory(), &cluster.bpffs(node));
            cluster.edit_config(node, |_| text)?;
            cluster.agent(node)?.cli(&["reload"])?;
        }
        wait_for_voters(cluster, 0, &["alpha", "beta", "gamma"])?;
        cluster.agent(1)?.cli(&["takeover", "web"])?;
        cluster.wait_service_from(1, TIMEOUT)
    })
}
