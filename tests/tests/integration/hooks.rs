//! Tests that hooks learn the true state of a group, through crashes and restarts of the packaged units.

use std::fs;
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::installation::{ALONE, SLEEPER, WEB, change_release, install, write_sleeper};
use agent_tests::lab::machines::{Machines, NODES};
use agent_tests::lab::network::Port;
use agent_tests::lab::{Nodes as _, clock, upgrade};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP};

/// Longer than the executor waits for an agent, even for one that restarts.
const BEYOND_EXPIRY: Duration = Duration::from_secs(9);

/// Logs each kind of event to its own file. `/run/block` stalls the run for `starting`.
const SCRIPT: &str = r#"
while [ "$XBEAT_EVENT:$XBEAT_TO" = group:starting -a -e /run/block ]; do touch /run/blocked; sleep 0.1; done
env | grep ^XBEAT_ | cut -d= -f1 | sort >/run/$XBEAT_EVENT.fields
echo $XBEAT_FROM $XBEAT_TO >>/run/$XBEAT_EVENT.log
"#;
const HOOK: &str = "[[hook]]\nrun = [\"/bin/sh\", \"/etc/xbeat/hook\"]\ntimeout = \"2min\"\n";
const CHECKS: &str = r#"
[[group.check]]
type = "exec"
run = ["/bin/sh", "-c", "! test -e /run/required-fails"]
mode = "require"
interval = "200ms"
timeout = "10s"
[[group.check]]
type = "exec"
run = ["/bin/sh", "-c", "! test -e /run/preferred-fails"]
interval = "200ms"
timeout = "10s"
"#;

/// Runs a test on a pair in which alpha serves.
fn with_pair(sections: &str, test: impl FnOnce(&Machines) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = start_pair(sections)?;
    machines.move_all_to(0)?;
    machines.wait_ready(0, 1)?;
    test(&machines).inspect_err(|_| machines.print_logs(60))
}

fn start_pair(sections: &str) -> Result<Machines> {
    let machines = Machines::pair(None)?;
    let config = [ALONE, WEB, sections]
        .concat()
        .replace("10.0.0.", "10.77.0.")
        .replace("initdead = \"2s\"", "initdead = \"6s\"");
    for (machine, name) in machines.running().zip(NODES) {
        install(machine, &config.replace("node = \"alpha\"", &format!("node = \"{name}\"")))?;
        write_sleeper(machine)?;
        machine.write("/etc/xbeat/hook", SCRIPT)?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
    }
    Ok(machines)
}

/// Returns the states that a hook has received, and verifies that each `from` is the previous `to`.
fn received(machines: &Machines, node: usize, kind: &str) -> Result<Vec<String>> {
    let log = fs::read_to_string(machines.get(node)?.path(&format!("/run/{kind}.log"))).unwrap_or_default();
    let changes: Vec<_> = log.lines().filter_map(|line| line.split_once(' ')).collect();
    ensure!(changes.windows(2).all(|pair| pair[0].1 == pair[1].0), "a gap on {}: {changes:?}", NODES[node]);
    Ok(changes.iter().map(|(_, to)| (*to).to_owned()).collect())
}

/// Waits until the received states end with these words.
fn wait_for(machines: &Machines, node: usize, kind: &str, states: &str) -> Result<()> {
    clock::wait_until(states, || Ok(received(machines, node, kind)?.join(" ").ends_with(states)))
        .with_context(|| format!("{} has received {:?}", NODES[node], received(machines, node, kind)))
}

fn wait_for_holder(machines: &Machines, holder: usize) -> Result<()> {
    wait_for(machines, holder, "group", "serving")?;
    wait_for(machines, 1 - holder, "group", "stopped")
}

fn switch_over_and_back(machines: &Machines) -> Result<()> {
    for node in [1, 0] {
        machines.move_all_to(node)?;
        wait_for_holder(machines, node)?;
    }
    Ok(())
}

fn stay_dead(machines: &Machines, node: usize) -> Result<()> {
    machines.get(node)?.write("/run/systemd/system/xbeat.service.d/dead.conf", "[Service]\nRestart=no\n")?;
    machines.sh(node, "systemctl daemon-reload").map(drop)
}

#[test]
fn a_crashed_agent_reports_that_the_group_has_left() -> Result<()> {
    with_pair(HOOK, |machines| {
        wait_for_holder(machines, 0)?;
        machines.get(0)?.signal("xbeat", SIGKILL)?;
        wait_for_holder(machines, 1)?;
        machines.move_all_to(0)?;
        wait_for_holder(machines, 0)?;
        ensure!(received(machines, 0, "role")?.is_empty(), "a hook without `on` gets `role` events");
        Ok(())
    })
}

#[test]
fn the_executor_reports_the_stop_for_a_hung_or_dead_agent() -> Result<()> {
    with_pair(HOOK, |machines| {
        wait_for_holder(machines, 0)?;
        let fields = machines.sh(0, "cat /run/group.fields")?;
        let hung_ns = machines.get(0)?.signal("xbeat", SIGSTOP)?;
        wait_for_holder(machines, 1)?;
        println!("the stop came {:.0} ms after the hang", clock::ms_between(hung_ns, clock::now_ns()));
        ensure!(machines.sh(0, "cat /run/group.fields")? == fields, "the fields differ");
        let runs = received(machines, 0, "group")?.len();
        machines.get(0)?.signal("xbeat", SIGCONT)?;
        machines.wait_ready(1, 0)?;
        let since = received(machines, 0, "group")?.split_off(runs);
        ensure!(since.iter().all(|state| state == "stopped"), "after the hang: {since:?}");

        // The next executor never gets a configuration.
        stay_dead(machines, 1)?;
        machines.get(1)?.signal("xbeat", SIGKILL)?;
        machines.get(1)?.signal("xbeat-executor", SIGKILL)?;
        wait_for_holder(machines, 0)
    })
}

#[test]
fn the_stop_waits_for_the_grace_period() -> Result<()> {
    /// The lease of a deadtime, the grace period of six deadtimes, and one more second.
    const EARLIEST_MS: f64 = 8000.0;
    if privileged::skip() {
        return Ok(());
    }
    let machines = start_pair(&(SLEEPER.replace("exclusive = false", "exclusive = true") + HOOK))?;
    let holder = machines.wait_status(0, "a holder", |status| {
        let holder = status.groups.first()?.holder.clone()?;
        NODES.iter().position(|name| *name == holder)
    })?;
    wait_for(&machines, holder, "group", "serving")?;
    let hung_ns = machines.get(holder)?.signal("xbeat", SIGSTOP)?;
    wait_for(&machines, holder, "group", "serving stopped")?;
    let waited_ms = clock::ms_between(hung_ns, clock::now_ns());
    println!("the stop came {waited_ms:.0} ms after the hang");
    // The last renewal may be a keepalive late.
    ensure!(waited_ms >= EARLIEST_MS - 100.0, "the stop came too early");
    Ok(())
}

#[test]
fn the_next_executor_makes_up_for_lost_events_in_order() -> Result<()> {
    with_pair(HOOK, |machines| {
        machines.sh(1, "touch /run/block")?;
        machines.move_all_to(1)?;
        clock::wait_until("the hook to stall", || Ok(machines.get(1)?.path("/run/blocked").exists()))?;
        wait_for(machines, 0, "group", "stopped")?;
        machines.sh(1, "systemctl restart xbeat-executor")?;
        clock::pause(BEYOND_EXPIRY)?;
        machines.sh(1, "rm /run/block")?;
        wait_for(machines, 1, "group", "stopped starting serving")
    })
}

#[test]
fn restarts_and_maintenance_run_no_hook() -> Result<()> {
    with_pair(HOOK, |machines| {
        wait_for_holder(machines, 0)?;
        let before = [received(machines, 0, "group")?, received(machines, 1, "group")?];
        restart_in_every_way(machines, 0)?;
        restart_in_every_way(machines, 1)?;
        machines.get(0)?.signal("xbeat-executor", SIGSTOP)?;
        clock::pause(BEYOND_EXPIRY / 2)?;
        machines.get(0)?.signal("xbeat-executor", SIGCONT)?;
        machines.sh(0, "xbeat maintenance on; systemctl stop xbeat; systemctl restart xbeat-executor")?;
        clock::pause(BEYOND_EXPIRY)?;
        let after = [received(machines, 0, "group")?, received(machines, 1, "group")?];
        ensure!(before == after, "{before:?} became {after:?}");
        machines.sh(0, "systemctl start xbeat")?;
        machines.wait_served_by(0)?;
        machines.sh(0, "systemctl kill --signal=KILL xbeat")?;
        clock::pause(BEYOND_EXPIRY)?;
        machines.wait_served_by(0)?;
        let after = [received(machines, 0, "group")?, received(machines, 1, "group")?];
        ensure!(before == after, "with a crash, {before:?} became {after:?}");
        machines.sh(0, "xbeat maintenance off")?;
        machines.move_all_to(1)?;
        wait_for_holder(machines, 1)
    })
}

fn restart_in_every_way(machines: &Machines, node: usize) -> Result<()> {
    for restart in [
        "xbeat restart",
        "systemctl restart xbeat",
        "systemctl restart xbeat-executor",
        "systemctl restart xbeat xbeat-executor",
    ] {
        machines.sh(node, restart)?;
        machines.wait_status(node, "the executor", |status| status.executor?.version)?;
    }
    Ok(())
}

#[test]
fn roles_follow_checks_the_carrier_and_the_agent() -> Result<()> {
    with_pair(&[CHECKS, HOOK, "on = [\"role\"]\n"].concat(), |machines| {
        wait_for(machines, 0, "role", "holder")?;
        wait_for(machines, 1, "role", "standby")?;
        ensure!(!received(machines, 1, "role")?.contains(&"fault".to_owned()), "a fault at the start");
        machines.sh(1, "touch /run/required-fails")?;
        wait_for(machines, 1, "role", "standby fault")?;
        let before = [received(machines, 0, "role")?, received(machines, 1, "role")?];
        restart_in_every_way(machines, 0)?;
        restart_in_every_way(machines, 1)?;
        machines.sh(1, "rm /run/required-fails")?;
        wait_for(machines, 1, "role", "fault standby")?;
        let after = [received(machines, 0, "role")?, received(machines, 1, "role")?];
        ensure!(
            after[0] == before[0] && after[1].len() == before[1].len() + 1,
            "{before:?} became {after:?}"
        );

        machines.wait_ready(0, 1)?;
        let port = Port { host: 0, bridge: 0 };
        machines.network().cut(port)?;
        wait_for(machines, 0, "role", "holder fault")?;
        wait_for(machines, 1, "role", "standby holder")?;
        machines.network().heal(port)?;
        machines.wait_ready(1, 0)?;
        wait_for(machines, 0, "role", "holder fault standby")?;

        machines.sh(1, "touch /run/required-fails")?;
        wait_for(machines, 1, "role", "holder fault")?;
        wait_for(machines, 0, "role", "fault standby holder")?;
        machines.sh(1, "rm /run/required-fails")?;
        machines.wait_ready(0, 1)?;
        machines.sh(0, "touch /run/preferred-fails")?;
        wait_for(machines, 0, "role", "holder standby")?;
        machines.sh(0, "rm /run/preferred-fails")?;
        wait_for(machines, 1, "role", "fault standby holder")?;

        stay_dead(machines, 1)?;
        machines.get(1)?.signal("xbeat", SIGKILL)?;
        wait_for(machines, 1, "role", "holder lost")?;
        wait_for(machines, 0, "role", "standby holder")?;
        machines.sh(1, "systemctl start xbeat")?;
        wait_for(machines, 1, "role", "lost standby")?;
        machines.sh(1, "systemctl stop xbeat")?;
        wait_for(machines, 1, "role", "lost standby stopped")?;
        machines.sh(0, "systemctl stop xbeat")?;
        wait_for(machines, 0, "role", "holder stopped")
    })
}

#[test]
fn agent_and_executor_change_their_release_separately() -> Result<()> {
    with_pair(HOOK, |machines| {
        wait_for_holder(machines, 0)?;
        let before = received(machines, 0, "group")?;
        let alpha = machines.get(0)?;
        let restart = "mv /usr/sbin/xbeat.new /usr/sbin/xbeat; xbeat restart";
        alpha.copy(&upgrade::last_release()?, "/usr/sbin/xbeat.new")?;
        machines.sh(0, restart)?;
        clock::pause(BEYOND_EXPIRY)?;
        ensure!(received(machines, 0, "group")? == before, "a level has expired under the old agent");
        switch_over_and_back(machines)?;

        machines.sh(0, "systemctl restart xbeat-executor")?;
        alpha.copy(&xbeat_binary()?, "/usr/sbin/xbeat.new")?;
        machines.sh(0, restart)?;
        switch_over_and_back(machines)?;
        let log = machines.sh(0, "journalctl -u xbeat -u xbeat-executor")?;
        ensure!(!log.contains("after an upgrade"), "{log}");

        // The executor does without the state of its predecessor.
        machines.sh(0, "rm /run/xbeat/*.hooks")?;
        change_release(alpha, &xbeat_binary()?)?;
        clock::pause(BEYOND_EXPIRY / 3)?;
        alpha.signal("xbeat", SIGSTOP)?;
        wait_for_holder(machines, 1)
    })
}
