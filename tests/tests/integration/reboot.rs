//! Tests `xbeat reboot` with machines that all want to reboot at once, under continuous client requests.

use std::process::{Command, Stdio};
use std::time::Duration;

use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::client::{Client, MEDIUM};
use agent_tests::lab::clock;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::install;
use agent_tests::lab::machines::{Machines, NODES};
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::{Cluster, Nodes as _, Spec, TIMEOUT, scenario};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

/// Longer than a node needs to find out that it may reboot.
const DECISION_TIME: Duration = Duration::from_secs(15);
/// Longer than the poll interval of a waiting command.
const WITHOUT_AGENT: Duration = Duration::from_secs(5);
const UPDATES: &str = include_str!("../../../docs/guides/updates.md");
/// Replaces Debian's unit, which would download packages.
const UPDATER: &str = "[Service]\nType=oneshot\nExecStart=/bin/true\nKillMode=process\n";
const CONFIG: &str = r#"
[cluster]
name = "rebooted"
[timing]
keepalive = "20ms"
deadtime = "1s"
initdead = "6s"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[[node]]
name = "gamma"
witness = true
[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "10.77.0.1", beta = "10.77.0.2", gamma = "10.77.0.3" }
[[group]]
name = "web"
prefer = ["alpha", "beta"]
[[group.resource]]
address = "10.77.0.100/24"
interface = "eth0"
"#;

/// Finishes an automatic update that requires a reboot.
fn require_reboot(machine: &Systemd) -> Result<()> {
    machine.write("/run/reboot-required", "")?;
    machine.exec(&["systemctl", "start", "--no-block", "apt-daily-upgrade"]).map(drop)
}

/// Configures automatic updates as documented.
fn set_up_updates(machine: &Systemd) -> Result<()> {
    let rest = UPDATES.split_once("```ini\n").map(|(_, rest)| rest);
    let lines = rest.and_then(|rest| rest.split("```").next()).context("the page has no unit")?;
    machine.write("/etc/systemd/system/apt-daily-upgrade.service", UPDATER)?;
    machine.write("/etc/systemd/system/apt-daily-upgrade.service.d/override.conf", lines)
}

/// Describes what keeps the machines from rebooting, for the failure message.
fn describe(machines: &Machines) -> String {
    let commands: [&[&str]; 3] =
        [&["journalctl", "--no-pager", "-n", "40"], &["systemctl", "list-jobs"], &["xbeat", "status"]];
    let printed = machines
        .running()
        .flat_map(|machine| commands.map(|command| machine.exec(command).unwrap_or_default()));
    printed.collect::<Vec<_>>().join("\n\n")
}

/// The machines that are off.
fn off(machines: &Machines) -> Vec<usize> {
    (0..NODES.len()).filter(|node| !machines.is_on(*node)).collect()
}

/// Waits until `node` counts as ready for the group again.
fn wait_ready(cluster: &Cluster, node: usize) -> Result<()> {
    let mut found = Value::Null;
    let ready = clock::wait_for("the node to be ready", TIMEOUT, || {
        found = cluster.agent(cluster.other(node))?.status()?;
        let group = &found["groups"][0];
        let is_free = group["standby"] == json!([]) && found["reboots"].is_null();
        Ok((is_free && group["ready"][0] == cluster.name(node)).then_some(()))
    });
    ready.with_context(|| found.to_string())
}

#[test]
fn a_cancelled_reboot_releases_the_reboot_lock() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        // Its groups have been switched over by the time the reboot fails.
        let refused = cluster.agent(holder)?.cli(&["reboot", "--by", "false"]);
        let refused = refused.err().context("`false` has succeeded")?.to_string();
        ensure!(refused.contains("so this node does not reboot"), "{refused}");
        cluster.wait_service_from(other, TIMEOUT)?;
        wait_ready(cluster, holder)?;
        cluster.wait_why(other, "ran `xbeat reboot`")?;

        // Without the witness, the others need this node. So the command waits until it is killed.
        cluster.kill_agent(2)?;
        let mut command = Command::new(xbeat_binary()?);
        command.args(["reboot", "--by", "false", "--config"]).arg(cluster.agent(other)?.config_path());
        let mut waiting = command.stdin(Stdio::null()).spawn().context("cannot run xbeat")?;
        let seen = clock::wait_for("the other node to get the reboot lock", TIMEOUT, || {
            Ok((cluster.agent(holder)?.status()?["reboots"] == cluster.name(other)).then_some(()))
        });
        // Its agent is replaced, and the command keeps waiting.
        cluster.kill_agent(other)?;
        clock::pause(WITHOUT_AGENT)?;
        let has_ended = waiting.try_wait()?;
        cluster.start_agent(other)?;
        waiting.kill().and_then(|()| waiting.wait())?;
        seen?;
        ensure!(has_ended.is_none(), "the command has exited: {has_ended:?}");
        clock::wait_for("the reboot lock to be released", TIMEOUT, || {
            Ok(cluster.agent(holder)?.status()?["reboots"].is_null().then_some(()))
        })?;
        cluster.start_agent(2)?;
        cluster.wait_healthy()?;

        cluster.move_all_to(other)?;
        cluster.agent(other)?.cli(&["reboot", "--by", "true"])?;
        cluster.wait_service_from(holder, TIMEOUT)?;
        let last_resort = cluster.wait_problem(holder, Code::GroupLastResort)?;
        ensure!(last_resort.caused_by == Some(Known(Code::RebootPending)), "{last_resort:?}");
        // The machine has not rebooted after all.
        cluster.agent(other)?.cli(&["reboot", "--cancel"])?;
        wait_ready(cluster, other)
    })
}

fn expect_only_switchovers(machines: &Machines) -> Result<()> {
    for machine in machines.running() {
        let moves = machine.exec(&["xbeat", "why", "web", "--json"])?;
        ensure!(!moves.contains(r#""cause":"silent""#), "a reboot was a failover: {moves}");
    }
    Ok(())
}

#[test]
fn machines_reboot_one_at_a_time_and_wait_for_one_that_stays_down() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut machines = Machines::boot_all([None; 3])?;
    for machine in machines.running() {
        set_up_updates(machine)?;
        install(machine, CONFIG)?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
    }
    machines.move_all_to(0)?;
    machines.wait_ready(0, 1)?;
    let address = "10.77.0.100".parse()?;
    let _echoes = [Echo::start(machines.host(0)?, 0, address)?, Echo::start(machines.host(1)?, 1, address)?];
    let client = Client::start(machines.client()?, address, MEDIUM)?;
    clock::wait_for("an answer", TIMEOUT, || Ok(client.newest_answer(TIMEOUT)))?;

    let start_ns = clock::now_ns();
    machines.running().try_for_each(require_reboot)?;
    let mut rebooted = Vec::new();
    while rebooted.len() < NODES.len() {
        let next =
            clock::wait_for("the next machine to reboot", TIMEOUT, || Ok(off(&machines).first().copied()));
        let index = next.with_context(|| describe(&machines))?;
        // The other nodes would reboot now if the lock allowed it.
        clock::pause(Duration::from_secs(3))?;
        ensure!(off(&machines) == [index], "{:?} are off at the same time", off(&machines));
        ensure!(!rebooted.contains(&index), "machine {index} reboots again");
        rebooted.push(index);
        // These machines boot without what `systemctl enable` has started.
        machines.boot(index)?;
        machines.sh(index, "systemctl start xbeat")?;
    }
    machines
        .wait_status(0, "the last one to be back", |status| status.reboot_lock.is_none().then_some(()))?;
    let (sent, lost) = client.lost(start_ns, clock::now_ns() - clock::ns(Duration::from_millis(200)));
    let gap = client.longest_gap(start_ns).map(|gap| gap.ms());
    println!("in the order {rebooted:?}; {lost} of {sent} requests were lost, longest gap {gap:?} ms");
    expect_only_switchovers(&machines)?;

    // gamma never comes back.
    require_reboot(machines.get(2)?)?;
    clock::wait_until("gamma to shut down", || Ok(!machines.is_on(2)))?;
    machines.running().try_for_each(require_reboot)?;
    clock::pause(DECISION_TIME)?;
    ensure!(off(&machines) == [2], "{:?} are off", off(&machines));
    let status = machines.status(0)?;
    ensure!(
        status.reboot_lock.as_deref() == Some("gamma")
            && status.problems.concat().contains("--without gamma"),
        "{status:?}"
    );
    ensure!(client.newest_answer(Duration::from_secs(1)).is_some(), "no node answers");
    // The operator knows that gamma is gone for good.
    machines.sh(0, "xbeat maintenance off --without gamma --powered-off")?;
    let next = machines.wait_status(0, "another node to get the reboot lock", |status| {
        NODES[..2].iter().position(|name| status.reboot_lock.as_deref() == Some(name))
    })?;
    clock::pause(Duration::from_secs(3))?;
    ensure!(off(&machines) == [2], "without gamma, no node would serve while another reboots");
    machines.sh(next, "xbeat reboot --cancel")?;
    let updates = machines.get(next)?.run(&["systemctl", "is-active", "apt-daily-upgrade"])?;
    ensure!(!updates.stdout.starts_with(b"activating"), "the reboot still waits");
    machines.wait_status(0, "the last node to get the reboot lock", |status| {
        (status.reboot_lock? == NODES[1 - next]).then_some(())
    })
}
