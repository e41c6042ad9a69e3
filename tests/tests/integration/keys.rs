//! Tests key rotation on a live cluster, in the three documented steps, by signal and by `xbeat reload`,
//! without a lost heartbeat. Also checks that no secret appears in any output of the agent, at any log level.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use agent_common::wire::at;
use agent_tests::lab::agent::{new_keys, xbeat_binary};
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cluster, Spec, TIMEOUT, clock, frame, scenario};
use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sys::signal::Signal;

/// How the reload is triggered.
#[derive(Clone, Copy)]
enum By {
    Signal,
    Command,
}

/// A key file with these secrets.
fn key_file(sign_with: u8, secrets: &[(u8, &str)]) -> String {
    let keys = secrets.iter().map(|(id, secret)| format!("[[key]]\nid = {id}\nsecret = \"{secret}\"\n"));
    format!("sign_with = {sign_with}\n{}", keys.collect::<String>())
}

fn secret_of(keys: &str) -> Result<String> {
    let line = keys.lines().find(|line| line.starts_with("secret")).context("no secret")?;
    Ok(line.split('"').nth(1).context("no quotes")?.to_owned())
}

/// Installs the keys on each node in turn, and waits until all sign with key `id`.
fn distribute_keys(cluster: &Cluster, keys: &str, id: u8, by: By) -> Result<()> {
    let from_ns = clock::now_ns();
    for node in 0..2 {
        let events = cluster.events(node)?;
        let agent = cluster.agent(node)?;
        agent.write_keys(keys)?;
        let requested_ns = clock::now_ns();
        match by {
            By::Signal => agent.signal(Signal::SIGHUP)?,
            By::Command => {
                let output = agent.cli(&["reload"])?;
                ensure!(output.contains("keys"), "{output}");
            }
        }
        events.wait(requested_ns, &[("event", "config"), ("what", "keys"), ("to", "reloaded")], TIMEOUT)?;
        // As in a manual rollout, the nodes have different files for a while.
        clock::pause(Duration::from_millis(300))?;
    }
    for node in 0..2 {
        clock::wait_for(&format!("node {node} to sign with key {id}"), TIMEOUT, || {
            let beats = cluster.heartbeats(node, from_ns)?;
            let newest = beats.last().and_then(|beat| frame::payload(&beat.bytes)?.get(at::KEY).copied());
            Ok((newest == Some(id)).then_some(()))
        })?;
    }
    Ok(())
}

/// Returns how many heartbeats a node has rejected for a reason that a rotation could cause.
fn refused(cluster: &Cluster, node: usize) -> Result<f64> {
    let reasons = ["reason=\"key\"", "reason=\"screen\"", "reason=\"digest\""];
    reasons.iter().map(|reason| cluster.count(node, "xbeat_heartbeats_rejected_total", &[reason])).sum()
}

fn rollover(by: By) -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let old = secret_of(cluster.keys())?;
        let new = secret_of(&new_keys(cluster.scratch().root())?)?;
        let holder = cluster.start()?;
        let before = [refused(cluster, 0)?, refused(cluster, 1)?];
        let received = |node| cluster.count(node, "xbeat_heartbeats_received_total", &[]);
        let received_before = [received(0)?, received(1)?];
        let mut steady = StabilityCheck::start(cluster, holder, &[0, 1])?;
        let both = [(1, old.as_str()), (2, new.as_str())];
        for (keys, signs) in
            [(key_file(1, &both), 1), (key_file(2, &both), 2), (key_file(2, &[(2, &new)]), 2)]
        {
            distribute_keys(cluster, &keys, signs, by)?;
            for (node, before) in before.iter().enumerate() {
                let loss = cluster.count(node, "xbeat_link_loss_ratio", &[])?;
                ensure!(loss < 1e-9, "node {node} lost {loss} of the heartbeats");
                ensure!(refused(cluster, node)? <= *before, "node {node} refused a heartbeat of its peer");
            }
        }
        steady.expect(cluster)?;
        let took = Duration::from_nanos(clock::now_ns() - steady.from_ns);
        for (node, received_before) in received_before.iter().enumerate() {
            // Positive control: heartbeats kept arriving, except during stalls of the host.
            let arrived = received(node)? - received_before;
            let due = took.as_secs_f64() / cluster.spec().keepalive.as_secs_f64();
            ensure!(arrived > due * 0.5, "node {node} received {arrived} of {due} heartbeats");
            ensure!(cluster.agent(node)?.status()?["process"]["restarts"] == 0, "no restart was needed");
        }
        // After the third step, heartbeats signed with the old key are rejected.
        cluster.agent(0)?.write_keys(&key_file(1, &[(1, &old)]))?;
        cluster.agent(0)?.signal(Signal::SIGHUP)?;
        clock::wait_for("the old key to be refused", TIMEOUT, || {
            Ok((refused(cluster, 1)? > before[1]).then_some(()))
        })
    })
}

#[test]
fn key_rotation_by_signal_loses_no_heartbeat() -> Result<()> {
    rollover(By::Signal)
}

#[test]
fn key_rotation_by_reload_loses_no_heartbeat() -> Result<()> {
    rollover(By::Command)
}

/// Makes the agents log at trace level.
fn enable_trace_log(cluster: &mut Cluster) -> Result<()> {
    let script = cluster.scratch().root().join("talkative");
    let binary = xbeat_binary()?;
    std::fs::write(&script, format!("#!/bin/sh\nXBEAT_LOG=trace exec {} \"$@\"\n", binary.display()))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    (0..2).try_for_each(|node| {
        cluster.agent_mut(node)?.set_binary(&script);
        Ok(())
    })
}

#[test]
fn no_secret_is_printed_and_a_broken_key_file_changes_nothing() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        enable_trace_log(cluster)?;
        let old = secret_of(cluster.keys())?;
        let new = secret_of(&new_keys(cluster.scratch().root())?)?;
        let holder = cluster.start()?;
        let agent = cluster.agent(holder)?;
        agent.write_keys(&key_file(1, &[(1, &old), (2, &new)]))?;
        agent.signal(Signal::SIGHUP)?;
        clock::wait_for("the keys to be read", TIMEOUT, || {
            Ok(agent.has_logged("keys: reloaded").then_some(()))
        })?;
        // Errors quote neither an invalid file nor a secret that is too short.
        for broken in
            [format!("sign_with = 1\nsecret = \"{new}\n"), key_file(1, &[(1, "c2hvcnQgYW5kIHNlY3JldA==")])]
        {
            agent.write_keys(&broken)?;
            agent.signal(Signal::SIGHUP)?;
            clock::wait_for("the file to be refused", TIMEOUT, || {
                Ok(agent.has_logged("keys: refused").then_some(()))
            })?;
        }
        clock::pause(cluster.spec().deadtime * 2)?;
        ensure!(cluster.holder_if_healthy()? == holder, "the old keys are not in force");
        let mut output = agent.log().join("\n");
        output += &agent.cli(&["status", "--json"])?;
        output += &agent.cli(&["events", "--json"])?;
        output += &cluster.metrics(holder)?.text;
        // Positive control: the output is complete.
        ensure!(
            output.contains("refused") && output.contains("xbeat_") && output.len() > 5_000,
            "{}",
            output.len()
        );
        for secret in [old.as_str(), new.as_str(), "c2hvcnQgYW5kIHNlY3JldA=="] {
            let bytes = STANDARD.decode(secret)?;
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            let debug = format!("{:?}", &bytes[..8]);
            // Even half of a secret must not leak.
            for shown in [&secret[..secret.len() / 2], &hex[..16], debug.trim_matches(['[', ']'])] {
                let is_leaked = output.to_lowercase().contains(&shown.to_lowercase());
                ensure!(!is_leaked, "{shown} appears in the agent's output");
            }
        }
        Ok(())
    })
}
