//! Tests the systemd unit in `configs/`: how far it confines the agent, and that the agent works within it.

use std::path::{Path, PathBuf};
use std::process::Command;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::clock;
use agent_tests::lab::installation::{ALONE, WEB, install, wait_for_group};
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// `systemd-analyze security` rates exposure from 0 to 10; this is 4.0.
const EXPOSURE_MAX: &str = "--threshold=40";
const CONFIGURATION: &str = include_str!("../../../docs/configuration.md");
/// The second agent's own settings, except for a `state_dir`.
const SECOND: &str = r#"
[control]
socket = "/run/xbeat/shop.sock"
[runtime]
bpffs = "/sys/fs/bpf/xbeat-shop"
"#;

fn unit() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/xbeat.service")
}

#[test]
fn the_unit_confines_the_agent() -> Result<()> {
    let mut command = Command::new("systemd-analyze");
    command.args(["security", "--offline=true", "--no-pager", EXPOSURE_MAX]).arg(unit());
    let output = command.output().context("cannot run systemd-analyze (package systemd)")?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(text.contains("Overall exposure level"), "{text}{}", String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{text}");
    Ok(())
}

#[test]
fn an_agent_in_the_unit_serves_restarts_in_place_and_survives_crashes() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let systemd = Systemd::boot()?;
    install(&systemd, &[ALONE, WEB].concat())?;
    systemd.exec(&["systemctl", "start", "xbeat"])?;
    let status = wait_serving(&systemd)?;
    ensure!(status["gate"] == "kernel" && status["xdp"]["eth0"] == "tcx", "{status}");
    ensure!(status["realtime"]["scheduling"] == "deadline", "{status}");
    ensure!(status["realtime"]["memory_locked"] == true, "{status}");

    let process = property(&systemd, "MainPID")?;
    systemd.exec(&["xbeat", "restart"])?;
    ensure!(property(&systemd, "MainPID")? == process, "another process answers after `xbeat restart`");
    wait_serving(&systemd)?;

    ensure!(property(&systemd, "StartLimitIntervalUSec")? == "0", "systemd gives up after some crashes");
    systemd.exec(&["systemctl", "kill", "-s", "KILL", "xbeat"])?;
    wait_property(&systemd, "NRestarts", "1")?;
    wait_serving(&systemd)?;

    // systemd does not retry a failure that a restart cannot fix.
    systemd.exec(&["sh", "-c", "echo mistake >>/etc/xbeat/xbeat.toml"])?;
    systemd.exec(&["systemctl", "kill", "-s", "KILL", "xbeat"])?;
    wait_property(&systemd, "ActiveState", "failed")?;
    ensure!(
        property(&systemd, "ExecMainStatus")? == "6",
        "the agent did not exit with a configuration error"
    );
    Ok(())
}

/// Follows the documentation, except that the second agent shares the first one's `state_dir`. Both run, and
/// the second reports the conflict.
#[test]
fn a_second_agent_runs_beside_the_first() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let systemd = Systemd::boot()?;
    install(&systemd, &[ALONE, WEB].concat())?;
    systemd.copy(&unit(), "/usr/lib/systemd/system/xbeat.service")?;
    systemd.exec(&["systemctl", "start", "xbeat"])?;
    wait_serving(&systemd)?;

    let config = ALONE.replace("name = \"alone\"", "name = \"shop\"\nkey_file = \"keys.toml\"");
    systemd.write("/etc/xbeat/shop/xbeat.toml", &[&config, "port = 695\n", SECOND].concat())?;
    systemd.exec(&["cp", "-p", "/etc/xbeat/keys.toml", "/etc/xbeat/shop/keys.toml"])?;
    let (_, steps) =
        CONFIGURATION.split_once("Several agents on one host").context("it is not documented")?;
    let steps = steps.lines().filter_map(|line| line.strip_prefix("# ")).take(3).collect::<Vec<_>>();
    let [make, start, status] = steps[..] else { anyhow::bail!("{steps:?}") };
    systemd.exec(&["sh", "-ec", make])?;
    systemd.exec(&["sh", "-ec", start])?;
    clock::wait_for("the second agent to report the conflict", TIMEOUT, || {
        let printed = String::from_utf8(systemd.run(&["sh", "-ec", status])?.stdout)?;
        Ok(printed.contains("uses the same state directory").then_some(()))
    })?;
    wait_serving(&systemd).map(drop)
}

#[test]
fn logs_go_to_the_journal_syslog_or_a_file() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let systemd = Systemd::boot()?;
    let config = [ALONE, WEB].concat();
    install(&systemd, &config)?;
    systemd.exec(&["systemctl", "start", "xbeat"])?;
    wait_serving(&systemd)?;
    let journal = |filter: &str| {
        clock::wait_for(filter, TIMEOUT, || {
            let lines = systemd.exec(&["sh", "-c", &format!("journalctl -q -o cat -u xbeat {filter}")])?;
            Ok((!lines.is_empty()).then_some(lines))
        })
    };
    let lines = journal("XBEAT_GROUP=web XBEAT_EVENT=lease")?;
    ensure!(lines.lines().all(|line| line.starts_with("this node acquired the lease of web: ")), "{lines}");

    systemd.write("/etc/xbeat/xbeat.toml", &(config.clone() + "[log]\nsyslog = \"local3\"\n"))?;
    systemd.exec(&["xbeat", "reload"])?;
    journal("SYSLOG_FACILITY=19")?;

    let file = "[log]\nlevel = \"warn\"\nfile = \"/var/log/xbeat/log\"\n";
    systemd.write("/etc/xbeat/xbeat.toml", &(config + file))?;
    systemd.exec(&["xbeat", "reload"])?;
    systemd.exec(&["systemctl", "kill", "-s", "KILL", "xbeat"])?;
    clock::wait_for("a warning in the file", TIMEOUT, || {
        let text = systemd.exec(&["cat", "/var/log/xbeat/log"])?;
        ensure!(!text.contains(" INFO "), "{text}");
        Ok(text.contains(" WARN ").then_some(()))
    })
}

fn wait_serving(systemd: &Systemd) -> Result<Value> {
    wait_for_group(systemd, "an agent that serves", |group| group["state"] == "serving")
}

fn property(systemd: &Systemd, name: &str) -> Result<String> {
    systemd.exec(&["systemctl", "show", "--value", "-p", name, "xbeat"])
}

fn wait_property(systemd: &Systemd, name: &str, value: &str) -> Result<()> {
    clock::wait_for(&format!("{name}={value}"), TIMEOUT, || {
        Ok((property(systemd, name)? == value).then_some(()))
    })
}

#[test]
fn status_shows_the_newest_log_lines_of_an_agent_that_cannot_start() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let systemd = Systemd::boot()?;
    install(&systemd, &[ALONE, WEB].concat())?;
    // Earlier runs fill more than the 20 lines that `status` reads.
    while systemd.exec(&["journalctl", "-q", "_SYSTEMD_UNIT=xbeat.service"])?.lines().count() <= 20 {
        systemd.exec(&["systemctl", "start", "xbeat"])?;
        wait_serving(&systemd)?;
        systemd.exec(&["systemctl", "stop", "xbeat"])?;
    }
    systemd.exec(&["sh", "-c", "echo mistake >/etc/xbeat/keys.toml; ! systemctl start xbeat"])?;
    let mut printed = String::new();
    let found = clock::wait_until("the error in `xbeat status`", || {
        printed = String::from_utf8(systemd.run(&["xbeat", "status"])?.stderr)?;
        Ok(printed.lines().any(|line| line.starts_with("xbeat.service: ") && line.contains("keys.toml")))
    });
    found.context(printed)
}
