//! Tests the processes that health checks start and watch, under the packaged units.

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::executor::Executor;
use agent_tests::lab::installation::{ALONE, WEB, install};
use agent_tests::lab::machines::{Machines, NODES};
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::{Code, Nodes as _, clock, upgrade};
use agent_tests::privileged;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use serde_json::json;

const EXEC: &str =
    "[[group.check]]\ntype = \"exec\"\nrun = [\"/bin/sh\", \"/run/check\"]\ninterval = \"100ms\"\n";

/// Starts a daemon once, which fills its output pipe over and over. It hangs once for each `/run/hang`.
const RESTARTS_DAEMON: &str = r"
echo >>/run/runs
if mkdir /run/started; then
    timeout 1000 sh -c 'while head -c 100000 /dev/zero; do echo >>/run/alive; sleep 0.1; done' &
fi
if rm /run/hang; then setsid sleep 2000 & sleep 2000; fi
";

/// Runs `prepare` on both machines of a pair, then starts xbeat with these checks.
fn boot(checks: &str, script: &str, prepare: &str) -> Result<Machines> {
    let machines = Machines::pair(None)?;
    let config = [ALONE, WEB, checks].concat().replace("10.0.0.", "10.77.0.");
    for (machine, name) in machines.running().zip(NODES) {
        install(machine, &config.replace("node = \"alpha\"", &format!("node = \"{name}\"")))?;
        machine.write("/run/check", script)?;
        machine.exec(&["sh", "-ec", prepare])?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
    }
    machines.move_all_to(0)?;
    machines.wait_ready(0, 1)?;
    Ok(machines)
}

/// Waits until a file on alpha has grown by ten lines.
fn wait_for_growth(machines: &Machines, path: &str) -> Result<()> {
    let file = machines.get(0)?.path(path);
    let size = || file.metadata().map_or(0, |metadata| metadata.len());
    let before = size();
    clock::wait_until(&format!("{path} to grow"), || Ok(size() >= before + 10))
}

fn wait_for_sleepers(machines: &Machines, count: usize) -> Result<()> {
    clock::wait_until(&format!("{count} processes"), || {
        Ok(machines.sh(0, "pgrep -cxf 'sleep 2000' || true")? == count.to_string())
    })
}

#[test]
fn a_daemon_outlives_its_check_but_an_unfinished_run_is_killed() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = boot(&format!("{EXEC}timeout = \"5s\"\n"), RESTARTS_DAEMON, "")?;
    wait_for_growth(&machines, "/run/alive")?;
    for interruption in [": its timeout", "systemctl restart xbeat-executor"] {
        machines.sh(0, "touch /run/hang")?;
        wait_for_sleepers(&machines, 2)?;
        machines.sh(0, interruption)?;
        wait_for_sleepers(&machines, 0)?;
        wait_for_growth(&machines, "/run/runs")?;
        wait_for_growth(&machines, "/run/alive")?;
    }
    machines.sh(0, "sed -i '/group.check/,$d' /etc/xbeat/xbeat.toml; xbeat reload")?;
    wait_for_growth(&machines, "/run/alive")?;
    machines.sh(0, "systemctl restart xbeat-executor")?;
    wait_for_growth(&machines, "/run/alive")
}

#[test]
fn processes_that_pile_up_cause_a_warning() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = boot(&format!("{EXEC}timeout = \"10s\"\n"), "[ ! -e /run/leak ] || { sleep 2000 & }", "")?;
    machines.sh(0, "touch /run/leak")?;
    let problem = machines.wait_problem(0, Code::CheckSuspect)?;
    ensure!(format!("{problem:?}").contains("left processes running"), "{problem:?}");
    machines.sh(0, "rm /run/leak; systemctl kill --signal=KILL xbeat-executor")?;
    machines.wait_status(0, "the warning to end", |status| status.problems.is_empty().then_some(()))
}

#[test]
fn only_fall_1_notices_the_exit_of_the_last_process_between_probes() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let checks = [("watched", 1), ("polled", 2)].map(|(name, fall)| {
        format!(
            "[[group.check]]\ntype = \"process\"\nname = \"{name}\"\nfall = {fall}\ninterval = \"10min\"\n"
        )
    });
    let prepare = "cd /usr/sbin; cp /bin/sleep watched; cp /bin/sleep polled
        for unit in watched-1 watched-2 polled-1; do systemd-run -p Type=exec -u $unit ${unit%-*} 2000; done";
    let machines = boot(&checks.concat(), "", prepare)?;
    machines.sh(0, "systemctl stop watched-1 polled-1")?;
    let status = machines.status(0)?;
    ensure!(status.groups[0].holder.as_deref() == Some("alpha"), "{status:?}");
    let killed_ns = machines.get(0)?.signal("watched-2", Signal::SIGKILL)?;
    machines.wait_served_by(1)?;
    let failed = events(&machines, 0, "check", "failed")?;
    ensure!(
        failed.len() == 1 && failed[0] > killed_ns,
        "checks failed at {failed:?}, the kill was at {killed_ns}"
    );
    for added_ns in events(&machines, 1, "address", "added")?.into_iter().filter(|at| *at > killed_ns) {
        println!("beta had the VIP {:.1} ms after the kill", clock::ms_between(killed_ns, added_ns));
    }
    Ok(())
}

/// Returns the times of a node's events of one kind and outcome.
fn events(machines: &Machines, node: usize, kind: &str, to: &str) -> Result<Vec<u64>> {
    let text = machines.sh(node, "xbeat events --json")?;
    let events: Vec<serde_json::Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let matching = events.iter().filter(|event| event["event"] == kind && event["to"] == to);
    Ok(matching.filter_map(|event| event["t_ns"].as_u64()).collect())
}

/// Starts an executor for each name from one shell, which also restarts them.
fn start_by_hand(machine: &Systemd, names: &str) -> Result<()> {
    let script = format!(
        "for name in {names}; do while :; do xbeat executor --socket /run/$name.sock; sleep 0.1; done & done; wait"
    );
    machine.write("/run/by-hand", &script)?;
    machine.exec(&["systemd-run", "-p", "Delegate=yes", "sh", "/run/by-hand"]).map(drop)
}

/// Gives an executor a check that passes once `/run/finish` exists. Returns the check's process ID.
fn start_slow_check(machine: &Systemd, name: &str) -> Result<(Executor, String)> {
    let mut executor = Executor::connect(&machine.path(&format!("/run/{name}.executor")), &json!({}))?;
    let script = format!("echo $$ >/run/{name}.pid; until [ -e /run/finish ]; do sleep 0.1; done");
    let hour = json!({ "secs": 3600, "nanos": 0 });
    let probe = json!({ "exec": { "run": "/bin/sh", "arguments": ["-c", script] } });
    let once = json!({ "rise": 1, "fall": 1 });
    let check =
        json!({ "probe": probe, "interval": hour, "timeout": hour, "mode": "prefer", "thresholds": once });
    executor
        .send(&json!({ "configure": { "node": "alpha", "groups": { "web": { "checks": [check] } } } }))?;
    let process = clock::wait_for("the check to start", clock::TIMEOUT, || {
        Ok(machine.exec(&["grep", ".", &format!("/run/{name}.pid")]).ok())
    })?;
    Ok((executor, process))
}

#[test]
fn executors_of_one_shell_leave_each_others_checks_alone() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    install(&machine, &[ALONE, WEB].concat())?;
    start_by_hand(&machine, "first second")?;
    let executors = [start_slow_check(&machine, "first")?, start_slow_check(&machine, "second")?];
    machine.write("/run/finish", "")?;
    for (mut executor, _) in executors {
        let report = executor.wait("web", "a result", |report| report["checks"][0]["passes"].is_boolean())?;
        ensure!(report["checks"][0]["passes"] == true, "{report}");
    }
    Ok(())
}

#[test]
fn an_executor_of_a_shell_finds_the_processes_of_its_predecessor() -> Result<()> {
    replace_executor(|machine| machine.copy(&upgrade::last_release()?, PROGRAM))?;
    replace_executor(|machine| machine.copy(&xbeat_binary()?, PROGRAM))
}

/// A host that was upgraded in place may have its services there. An executor that runs as a unit uses that layout.
#[test]
fn an_executor_of_a_shell_finds_processes_in_the_cgroup_of_that_shell() -> Result<()> {
    replace_executor(|machine| {
        machine.write(PROGRAM, &format!("#!/bin/sh\nNOTIFY_SOCKET=/nowhere exec {PROGRAM}.new \"$@\"\n"))?;
        machine.exec(&["chmod", "+x", PROGRAM]).map(drop)
    })
}

const PROGRAM: &str = "/usr/sbin/xbeat";

/// Replaces an executor that was started by hand, while it runs a check.
fn replace_executor(install_predecessor: impl FnOnce(&Systemd) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    install(&machine, &[ALONE, WEB].concat())?;
    machine.exec(&["mv", "/usr/sbin/xbeat", "/usr/sbin/xbeat.new"])?;
    install_predecessor(&machine)?;
    start_by_hand(&machine, "only")?;
    let (_executor, process) = start_slow_check(&machine, "only")?;
    clock::wait_until("the state file", || Ok(machine.exec(&["grep", "web", "/run/only.services"]).is_ok()))?;
    let replace = format!("mv /usr/sbin/xbeat.new /usr/sbin/xbeat; kill -KILL $(ps -o ppid= {process})");
    machine.exec(&["sh", "-ec", &replace])?;
    clock::wait_until("the unfinished check to be killed", || {
        Ok(!machine.path(&format!("/proc/{process}")).exists())
    })
}
