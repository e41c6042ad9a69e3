//! An everyday mistake, and whether `status` names it on the node that has it.

use agent_tests::lab::{Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

const FIREWALL: &str = "add table ip f; add chain ip f o { type filter hook output priority 0; }; add rule ip f o udp dport 694 drop";

#[test]
fn a_node_whose_own_firewall_drops_its_heartbeats_says_so() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        let status = cluster.agent(other)?.status()?;
        ensure!(status["problems"].as_array().is_some_and(Vec::is_empty), "{}", status["problems"]);

        let output = cluster.host(other)?.command("nft").arg(FIREWALL).output()?;
        ensure!(output.status.success(), "{output:?}");
        let deaf = format!("{} does not hear this node: open UDP port 694", cluster.name(holder));
        clock::wait_for("both problems", TIMEOUT, || {
            let problems = cluster.agent(other)?.status()?["problems"].to_string();
            let is_named = problems.contains(&deaf) && problems.contains("Heartbeats cannot be sent on ");
            Ok(is_named.then_some(()))
        })
    })
}
