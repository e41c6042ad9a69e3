//! Tests a group with a service end to end without systemd, where the agents start their own executors.

use std::time::Duration;

use agent_tests::lab::dummy_service::{self, SCRIPT, process, script, wait};
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::upgrade::replace_binary;
use agent_tests::lab::{Cluster, GROUP, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, bail, ensure};
use nix::sys::signal::{Signal, kill};

/// Runs a command that must be refused, and returns the error.
fn refused(cluster: &Cluster, node: usize, command: &str) -> Result<String> {
    match cluster.agent(node)?.cli(&[command, GROUP]) {
        Ok(done) => bail!("{command} was not refused: {done}"),
        Err(refused) => Ok(format!("{refused:#}")),
    }
}

#[test]
fn a_service_follows_its_vip() -> Result<()> {
    // A restart on a busy machine may take as long.
    scenario(Spec { initdead: Duration::from_secs(6), ..Spec::default() }, |cluster| {
        let executors =
            [ExecutorGuard::for_agent(cluster.agent(0)?)?, ExecutorGuard::for_agent(cluster.agent(1)?)?];
        for node in 0..2 {
            dummy_service::add(cluster, node)?;
        }
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        wait(cluster, holder, "the service", |services| {
            services["state"] == "running" && services["fit"] == true
        })?;
        wait(cluster, other, "the service to be stopped on the other node", |services| {
            services["state"] == "stopped"
        })?;

        let first = process(cluster, holder)?;
        kill(first, Signal::SIGKILL)?;
        let restarted = wait(cluster, holder, "a restart in place", |services| {
            services["state"] == "running" && services["list"][0]["failures"] == 1
        })?;
        ensure!(
            restarted["restarts_left"] == 2 && restarted["list"][0]["failure"].is_string(),
            "{restarted}"
        );
        let second = process(cluster, holder)?;
        ensure!(second != first, "it is another process");
        let output = cluster.agent(holder)?.cli(&["status"])?;
        ensure!(output.contains("running, 2 restarts left"), "{output}");
        cluster.agent(holder)?.cli(&["cleanup", GROUP])?;
        wait(cluster, holder, "the failure count to be cleared", |services| {
            services["restarts_left"] == 3 && services["list"][0]["failure"].is_null()
        })?;

        // Neither a new agent nor a new executor ends it.
        cluster.agent(holder)?.cli(&["restart"])?;
        let executor = executors[holder].pid()?;
        kill(executor, Signal::SIGKILL)?;
        clock::wait_for("another executor", TIMEOUT, || {
            Ok(executors[holder].pid().ok().filter(|pid| *pid != executor))
        })?;
        wait(cluster, holder, "the service", |services| services["state"] == "running")?;
        ensure!(process(cluster, holder)? == second, "it was not touched");
        cluster.expect_service_from(holder)?;

        // A switchover is cancelled if the service does not stop, and the cause is reported.
        let busy = SCRIPT.replace("stop)", "stop) echo it is busy; exit 1;");
        replace_binary(&script(cluster, holder)?, busy.replace("status)", "status) exit 0;").as_bytes())?;
        let refused = refused(cluster, holder, "standby")?;
        ensure!(refused.contains("so it keeps running here") && refused.contains("it is busy"), "{refused}");
        // The refusal comes before the service has started again.
        wait(cluster, holder, "the service to run again", |services| services["state"] == "running")?;
        cluster.wait_service_from(holder, TIMEOUT)?;
        let output = cluster.agent(holder)?.cli(&["status"])?;
        ensure!(output.contains("did not stop for a switchover (sleeper: it is busy"), "{output}");
        let refused = self::refused(cluster, other, "takeover")?;
        ensure!(refused.contains("it stays there"), "{refused}");
        replace_binary(&script(cluster, holder)?, SCRIPT.as_bytes())?;
        cluster.agent(holder)?.cli(&["cleanup", GROUP])?;

        cluster.agent(holder)?.cli(&["standby", GROUP])?;
        wait(cluster, other, "the service on the other node", |services| services["state"] == "running")?;
        cluster.wait_service_from(other, TIMEOUT)?;
        ensure!(process(cluster, holder).is_err(), "it was stopped first");

        // It cannot start there any more, so the node on standby is better.
        replace_binary(&script(cluster, other)?, SCRIPT.replace("start)", "start) exit 5;").as_bytes())?;
        kill(process(cluster, other)?, Signal::SIGKILL)?;
        cluster.wait_service_from(holder, TIMEOUT)?;
        wait(cluster, holder, "the service on the node on standby", |services| {
            services["state"] == "running"
        })?;
        Ok(())
    })
}
