//! Tests drains together with commands, shutdowns, restarts and further switchovers.

use std::thread;
use std::time::Duration;

use agent_tests::lab::{GROUP, Nodes as _, Policy, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::fixture::{
    ALPHA, BETA, Connections, LONG, during_drain, expect_outcome, spec, start, take_over, under_load,
};

#[test]
fn standby_and_reboot_wait_for_the_last_connection() -> Result<()> {
    [&["standby", GROUP][..], &["reboot", "--by", "true"]].into_iter().try_for_each(|command| {
        scenario(spec(LONG), |cluster| {
            start(cluster)?;
            thread::scope(|scope| {
                let old = Connections::to_node(cluster, ALPHA)?;
                let agent = cluster.agent(ALPHA)?;
                let waiting = scope.spawn(|| agent.cli(command).and_then(|_| agent.status()));
                cluster.wait_service_from(BETA, TIMEOUT)?;
                // Longer than any command's polling interval.
                clock::pause(Duration::from_secs(3))?;
                old.exchange()?;
                drop(old);
                let status = waiting.join().unwrap()?;
                ensure!(status["groups"][0]["drain"]["outcome"] == "finished", "{command:?} has not waited");
                Ok(())
            })
        })
    })
}

#[test]
fn the_operator_can_end_a_drain() -> Result<()> {
    during_drain(spec(LONG), |cluster, old| {
        cluster.agent(ALPHA)?.cli(&["standby", GROUP, "--no-drain"])?;
        ensure!(cluster.nodes_with_vip()? == [BETA]);
        old.expect_reset()?;
        expect_outcome(cluster, ALPHA, "cancelled")
    })
}

/// In a pair, the new holder depends on the vote of the node that is leaving.
#[test]
fn a_shutdown_and_the_failback_after_it_drain() -> Result<()> {
    scenario(Spec { nodes: 2, witnesses: 0, policy: Policy::TwoNodeAlways, ..spec(LONG) }, |cluster| {
        for node in [ALPHA, BETA] {
            cluster
                .edit_config(node, |text| text.replace("auto_failback = false", "auto_failback = true"))?;
        }
        start(cluster)?;
        let old = Connections::to_node(cluster, ALPHA)?;
        cluster.agent(ALPHA)?.signal(Signal::SIGTERM)?;
        cluster.wait_service_from(BETA, TIMEOUT)?;
        // Longer than a shutdown waits for its virtual IPs.
        clock::pause(Duration::from_secs(6))?;
        old.exchange()?;
        let status = cluster.agent(BETA)?.cli(&["status"])?;
        ensure!(
            status.contains("xbeat was stopped on alpha") && status.contains("web is no longer served"),
            "{status}"
        );
        drop(old);
        ensure!(cluster.agent_mut(ALPHA)?.reap(TIMEOUT)?.success());
        expect_outcome(cluster, BETA, "finished")?;

        let new = Connections::to_node(cluster, BETA)?;
        cluster.start_agent(ALPHA)?;
        cluster.wait_service_from(ALPHA, TIMEOUT)?;
        new.exchange()
    })
}

#[test]
fn a_drain_survives_the_restart_of_either_agent() -> Result<()> {
    during_drain(spec(LONG), |cluster, old| {
        let new = Connections::to_node(cluster, BETA)?;
        for node in [ALPHA, BETA] {
            let agent = cluster.agent(node)?;
            thread::scope(|scope| {
                let restart = scope.spawn(|| agent.cli(&["restart"]));
                while !restart.is_finished() {
                    old.exchange().and_then(|()| new.exchange())?;
                    clock::pause(Duration::from_millis(10))?;
                }
                restart.join().unwrap()
            })?;
            cluster.wait_group(node, "the count", |group| {
                group.drain.as_ref().is_some_and(|drain| drain.connections == 2)
            })?;
            old.exchange()?;
            Connections::to_node(cluster, BETA)?;
        }
        cluster.kill_agent(ALPHA)?;
        old.expect_reset()
    })
}

#[test]
fn a_reload_turns_drain_on_and_off() -> Result<()> {
    scenario(Spec { group: "#\n".to_owned(), ..spec(LONG) }, |cluster| {
        start(cluster)?;
        let line = spec(LONG).group;
        let old = Connections::to_node(cluster, ALPHA)?;
        for node in [ALPHA, BETA] {
            cluster.edit_config(node, |text| text.replace("#\n", &line))?;
            cluster.agent(node)?.cli(&["reload"])?;
        }
        take_over(cluster, BETA)?;
        old.exchange()?;
        cluster.edit_config(ALPHA, |text| text.replace(&line, ""))?;
        cluster.agent(ALPHA)?.cli(&["reload"])?;
        old.expect_reset()?;
        ensure!(cluster.nodes_with_vip()? == [BETA]);
        Ok(())
    })
}

#[test]
fn a_switchover_to_a_third_node_resets_the_first_nodes_clients() -> Result<()> {
    const GAMMA: usize = 2;
    during_drain(Spec { witnesses: 0, ..spec(LONG) }, |cluster, first| {
        let second = Connections::to_node(cluster, BETA)?;
        let mut command = std::process::Command::new(agent_tests::lab::agent::xbeat_binary()?);
        let output = command
            .args(["takeover", GROUP, "--no-wait", "--config"])
            .arg(cluster.agent(GAMMA)?.config_path())
            .output()?;
        let notes = String::from_utf8_lossy(&output.stderr);
        ensure!(notes.contains("which a switchover to gamma resets"), "{notes}");
        cluster.wait_service_from(GAMMA, TIMEOUT)?;
        first.expect_reset()?;
        cluster.events(ALPHA)?.wait(0, &[("event", "drain"), ("outcome", "moved")], TIMEOUT)?;
        second.exchange()
    })
}

/// Each switchover reverses the drain of the one before.
#[test]
fn switching_back_and_forth_loses_no_request() -> Result<()> {
    during_drain(spec(LONG), |cluster, first| {
        let second = Connections::to_node(cluster, BETA)?;
        let agents = [cluster.agent(ALPHA)?, cluster.agent(BETA)?];
        under_load(cluster, [&first, &second], move || {
            let mut targets = agents.iter().cycle().take(20);
            targets.try_for_each(|agent| agent.cli(&["takeover", GROUP, "--no-wait"]).map(drop))
        })
        .map(drop)
    })
}
