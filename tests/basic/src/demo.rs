//! Tests the demo as users run it: its output, its exit status, and that it leaves nothing behind.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::artifacts::find_artifact;
use agent_tests::lab::clock;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Slow enough for a busy machine.
const TIMING: [&str; 4] = ["--keepalive", "50ms", "--deadtime", "1s"];

fn program() -> Command {
    Command::new(find_artifact("xbeat-demo", "cargo xtask demo").expect("the demo"))
}

fn demo(args: &[&str]) -> Command {
    let mut command = program();
    command.args(TIMING).args(args).stdin(Stdio::null());
    command
}

/// Runs the demo with `--json` and checks what every failover must show.
fn run_failover(args: &[&str]) -> Result<Value> {
    let output = demo(args).arg("--json").output()?;
    let progress = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}:\n{progress}", output.status);
    let text = String::from_utf8(output.stdout)?;
    let json: Value = serde_json::from_str(&text).with_context(|| format!("not one JSON object: {text}"))?;
    ensure!(json["healed"] == true, "{json}");
    ensure!(json["holder_before"] != json["holder_after"], "{json}");
    let stages = json["stages_ms"].as_object().context("no stages")?;
    let detection_ms = stages["last_heartbeat_to_dead"].as_f64().context("no detection time")?;
    ensure!(detection_ms > 999.0, "declared dead too early: {json}");
    ensure!(stages["dead_to_address"].as_f64().context("no address")? >= 0.0, "{json}");
    ensure!(json["gap_ms"].as_f64().context("no gap")? > 0.0, "{json}");
    Ok(json)
}

#[test]
fn demo_fails_over_with_native_xdp() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let json = run_failover(&[])?;
    for node in ["alpha", "beta"] {
        assert_eq!(json["modes"][node]["eth0"], "native", "{json}");
    }
    assert_eq!(json["kill"], "both");
    Ok(())
}

#[test]
fn demo_runs_unprivileged_in_socket_mode() -> Result<()> {
    let probe =
        Command::new("unshare").args(["--user", "--map-root-user", "--net", "--mount", "true"]).status();
    if !probe.is_ok_and(|status| status.success()) {
        test_support::skip("users may not make user namespaces here");
        return Ok(());
    }
    let json = run_failover(&["--unprivileged"])?;
    assert_eq!(json["modes"]["alpha"]["eth0"], "socket");
    assert_eq!(json["unprivileged"], true);
    Ok(())
}

/// Starts the demo, sends it `signal` while its agents run, and waits until nothing is left. Returns its exit
/// status.
fn terminate_with(signal: Signal) -> Result<ExitStatus> {
    let mut child = demo(&[]).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let is_running = |pid: &u32| {
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        command.split('\0').any(|argument| argument == "run")
    };
    let agents = clock::wait_for("two agents", TIMEOUT, || {
        let agents: Vec<u32> = children_of(child.id())?.into_iter().filter(is_running).collect();
        Ok((agents.len() == 2).then_some(agents))
    })?;
    kill(Pid::from_raw(i32::try_from(child.id())?), signal)?;
    let status = clock::wait_for("the demo to exit", TIMEOUT, || Ok(child.try_wait()?))?;
    // A zombie has no command line.
    clock::wait_for("the agents to be gone", TIMEOUT, || Ok((!agents.iter().any(is_running)).then_some(())))?;
    let scratch = format!("/run/xbeat-lab-{}-0", child.id());
    ensure!(!Path::new(&scratch).exists(), "files are left");
    Ok(status)
}

fn children_of(pid: u32) -> Result<Vec<u32>> {
    let mut children = Vec::new();
    for task in std::fs::read_dir(format!("/proc/{pid}/task")).context("the demo has exited")? {
        // The thread may have exited.
        let text = std::fs::read_to_string(task?.path().join("children")).unwrap_or_default();
        children.extend(text.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
    }
    Ok(children)
}

#[test]
fn demo_cleans_up_after_sigint_and_sigkill() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    assert_eq!(terminate_with(Signal::SIGINT)?.code(), Some(130));
    assert_eq!(terminate_with(Signal::SIGKILL)?.code(), None);
    Ok(())
}

/// Tests that boot machines with systemd.
mod machines {
    use super::*;

    #[test]
    fn service_demo_recovers_from_a_crash_and_a_power_loss() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let output = demo(&["--service"]).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{text}{error}");
        ensure!(text.contains("xbeat restarted nginx") && text.contains("keeps serving"), "{text}");
        Ok(())
    }
}

mod drain {
    use super::*;

    #[test]
    fn the_download_survives_only_with_drain() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let output = program().arg("--drain").output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
        ensure!(text.contains("is broken") && text.contains("has drained all its connections"), "{text}");
        Ok(())
    }
}
