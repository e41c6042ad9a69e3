//! Tests health checks in a cluster of real agents.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::{Nodes as _, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

/// Passes while the node does not have the address.
const CHECK: &str = "#!/bin/sh\n! ip -4 addr show dev eth0 | grep -q 10.77.0.100/\n";
/// The check fails within half a second. A failover for each failure would make 20 in this time.
const WATCHED: Duration = Duration::from_secs(12);
const MAX_FAILOVERS: usize = 4;

/// This check simulates a program that crashes as soon as clients use it.
#[test]
fn a_check_that_fails_on_every_holder_causes_few_failovers() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let script = cluster.scratch().root().join("passes-elsewhere");
        fs::write(&script, CHECK)?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        let check = format!(
            "[[group.check]]\ntype = \"exec\"\nrun = \"{}\"\ninterval = \"200ms\"\ntimeout = \"5s\"\n[control]",
            script.display()
        );
        let _executors =
            (0..3).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        for node in 0..3 {
            cluster.edit_config(node, |text| text.replace("[control]", &check))?;
        }
        for node in 0..3 {
            cluster.start_agent(node)?;
        }
        cluster.client().wait_answer()?;
        // Earlier requests were queued while the VIP was down, and some are answered now.
        let from_ns = clock::now_ns();
        clock::pause(WATCHED)?;
        let answers = cluster.client().answers_since(from_ns);
        let failovers = answers.windows(2).filter(|pair| pair[0].node != pair[1].node).count();
        let (requests, lost) = cluster.client().lost(answers[0].sent_ns, answers[answers.len() - 1].sent_ns);
        println!("{failovers} failovers in {WATCHED:?}, and {lost} of {requests} requests lost");
        ensure!((1..=MAX_FAILOVERS).contains(&failovers), "{failovers} failovers");
        ensure!(lost * 10 < requests, "{lost} of {requests} requests were lost");
        Ok(())
    })
}

#[test]
fn removing_a_failed_required_check_makes_the_node_eligible() -> Result<()> {
    const CHECK: &str =
        "[[group.check]]\ntype = \"exec\"\nrun = \"/bin/false\"\nmode = \"require\"\n[control]";
    scenario(Spec::with_witness(), |cluster| {
        let _executors =
            (0..3).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        for node in 0..3 {
            cluster.edit_config(node, |text| text.replace("[control]", CHECK))?;
            cluster.start_agent(node)?;
        }
        for node in 0..2 {
            cluster.agent(node)?.wait_listening()?;
            clock::wait_for("the check to fail", TIMEOUT, || {
                Ok(cluster.agent(node)?.status()?["problems"].to_string().contains("false").then_some(()))
            })?;
        }
        for node in 0..3 {
            cluster.edit_config(node, |text| text.replace(CHECK, "[control]"))?;
            cluster.agent(node)?.cli(&["reload"])?;
        }
        let holder = cluster.wait_healthy()?;
        cluster.move_all_to(cluster.other(holder))
    })
}

#[test]
fn only_failures_after_maintenance_move_the_group() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let directory = cluster.scratch().root().to_owned();
        let _executors =
            (0..3).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        // The check fails on the holder while the file `stopped` exists, and counts its failures.
        let script = directory.join("check");
        let text = "#!/bin/sh\ncd \"${0%/*}\"\ntest -e stopped && ip -4 addr | grep -q 10.77.0.100/ || exit 0\necho >>failures; exit 1\n";
        fs::write(&script, text)?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        let check =
            format!("[[group.check]]\ntype = \"exec\"\nrun = {script:?}\ntimeout = \"10s\"\n[control]");
        (0..3).try_for_each(|node| cluster.edit_config(node, |text| text.replace("[control]", &check)))?;
        let holder = cluster.start()?;
        cluster.wait_group(holder, "the check to pass", |group| {
            group
                .services
                .iter()
                .flat_map(|services| &services.checks)
                .any(|check| check.state.to_string() == "passed")
        })?;
        let before = cluster.status(holder)?.groups.remove(0).epoch;

        cluster.agent(holder)?.cli(&["maintenance", "on"])?;
        fs::write(directory.join("stopped"), "")?;
        clock::wait_until("four failures", || {
            Ok(fs::read(directory.join("failures")).is_ok_and(|lines| lines.len() >= 4))
        })?;
        fs::remove_file(directory.join("stopped"))?;
        cluster.agent(holder)?.cli(&["maintenance", "off"])?;
        cluster.wait_healthy()?;
        let after = cluster.status(holder)?.groups.remove(0);
        ensure!(after.epoch == before, "the group moved: {:?}", after.last_transition);

        fs::write(directory.join("stopped"), "")?;
        cluster.wait_why(holder, "check")
    })
}
