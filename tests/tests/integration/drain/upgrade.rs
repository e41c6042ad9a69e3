//! Tests drains during a rolling upgrade from the last release, and during the rollback.

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::upgrade::last_release;
use agent_tests::lab::{GROUP, scenario};
use anyhow::{Context as _, Result, ensure};

use super::fixture::{ALPHA, BETA, Connections, LONG, spec, start, take_over, under_load, wait_known};
use crate::release::install;

/// Each node restarts while a drain runs, and each mix of releases then drains in both directions.
#[test]
fn an_upgrade_and_a_rollback_lose_no_request() -> Result<()> {
    scenario(spec(LONG), |cluster| {
        let (last, this) = (last_release()?, xbeat_binary()?);
        let nodes = 0..cluster.spec().nodes;
        nodes.clone().try_for_each(|node| install(cluster, node, &last))?;
        start(cluster)?;
        let first = Connections::to_node(cluster, ALPHA)?;
        wait_known(cluster)?;
        take_over(cluster, BETA)?;
        let second = Connections::to_node(cluster, BETA)?;
        for (change, release) in [("upgrade", &this), ("rollback", &last)] {
            for node in nodes.clone() {
                install(cluster, node, release)?;
                let changed = cluster.agent(node)?;
                let targets = [cluster.agent(ALPHA)?, cluster.agent(BETA)?];
                let requests = under_load(cluster, [&first, &second], move || {
                    changed.cli(&["restart", "--wait"])?;
                    targets
                        .iter()
                        .try_for_each(|agent| agent.cli(&["takeover", GROUP, "--no-wait"]).map(drop))
                })
                .with_context(|| format!("{change} of {}", cluster.name(node)))?;
                ensure!(requests > 0, "the client sent nothing");
                println!("{change} of {}: {requests} new connections, none lost", cluster.name(node));
            }
        }
        Ok(())
    })
}
