//! Tests `systemctl restart xbeat`, as configuration management and library updates run it. The next process
//! resumes from the handover state, and a client with a thousand requests a second loses none. If no process
//! starts, another node serves.

use std::net::Ipv4Addr;

use agent_api::status::Status;
use agent_tests::lab::client::{Client, MEDIUM};
use agent_tests::lab::clock;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::{ALONE, WEB, install};
use agent_tests::lab::machines::Machines;
use agent_tests::lab::{Nodes as _, TIMEOUT};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const NODES: [&str; 2] = ["alpha", "beta"];
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
/// Far longer than a switchover takes, and shorter than the others wait for a restarting node.
const MAX_SWITCHOVER_MS: f64 = 3000.0;
const INITDEAD: &str = "initdead = \"6s\"";

const SERVICE: &str = r#"
[[group.resource]]
type = "systemd"
unit = "web"
exclusive = false
"#;

struct Pair {
    client: Client,
    _echoes: Vec<Echo>,
    machines: Machines,
}

impl Pair {
    /// Two machines that run xbeat. Alpha serves.
    fn boot() -> Result<Self> {
        let machines = Machines::pair(None)?;
        let config = [ALONE, WEB, SERVICE]
            .concat()
            .replace("10.0.0.", "10.77.0.")
            .replace("initdead = \"2s\"", INITDEAD);
        let mut echoes = Vec::new();
        for node in 0..2u8 {
            let host = machines.host(node.into())?;
            echoes.push(Echo::start(host, node, ADDRESS.into())?);
            let machine = machines.get(node.into())?;
            machine.write("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")?;
            let name = NODES[usize::from(node)];
            install(machine, &config.replace("node = \"alpha\"", &format!("node = \"{name}\"")))?;
            machine.exec(&["systemctl", "start", "xbeat"])?;
            if node == 0 {
                machines.wait_served_by(0)?;
            }
        }
        machines.wait_ready(0, 1)?;
        let client = Client::start(machines.client()?, ADDRESS.into(), MEDIUM)?;
        client.wait_answer()?;
        Ok(Self { client, _echoes: echoes, machines })
    }

    fn status(&self, node: usize) -> Result<Status> {
        self.machines.wait_status(node, "the agent to answer", Some)
    }
}

#[test]
fn a_restart_by_systemd_causes_no_switchover_and_a_stop_after_it_does() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Pair::boot()?;
    let alpha = pair.machines.get(0)?;
    let before = pair.status(0)?;
    let service = ["systemctl", "show", "--value", "-p", "MainPID", "web"];
    let served_by = alpha.exec(&service)?;
    let from_ns = clock::now_ns();
    let restarts = [
        "systemctl restart xbeat",
        "systemctl try-restart xbeat",
        "systemctl restart xbeat-executor",
        "systemctl restart xbeat xbeat-executor",
    ];
    for restart in restarts {
        alpha.exec(&["sh", "-c", restart])?;
        let process = pair.status(0)?.process;
        println!("{restart}: the last pause took {:?} us", process.pause_us);
        ensure!(process.start_mode == "carried" || process.restarts == 0, "{process:?}");
    }
    let after = pair.status(0)?;
    ensure!(after.process.restarts == 3 && after.process.failures == 0, "{after:?}");
    ensure!(after.process.pid != before.process.pid, "positive control: {after:?}");
    for now in [&after, &pair.status(1)?] {
        ensure!(now.groups[0].epoch == before.groups[0].epoch, "another epoch: {now:?}");
    }
    ensure!(alpha.exec(&service)? == served_by, "the service was restarted");
    pair.client.expect_no_loss(from_ns)?;

    // No process starts to resume from the one that exits.
    let from_ns = clock::now_ns();
    alpha.exec(&["sh", "-c", "systemctl restart --no-block xbeat; systemctl stop xbeat"])?;
    pair.machines.wait_served_by(1)?;
    clock::wait_for("an answer from beta", TIMEOUT, || {
        Ok(Some(pair.client.wait_answer()?).filter(|answer| answer.node == 1))
    })?;
    let gap = pair.client.longest_gap(from_ns).context("the client got no answer")?.ms();
    println!("a stop right after a restart: {gap:.1} ms of downtime");
    ensure!(gap < MAX_SWITCHOVER_MS, "{gap} ms of downtime");
    let addresses = alpha.exec(&["ip", "-brief", "address"])?;
    ensure!(!addresses.contains(&ADDRESS.to_string()), "alpha keeps the address: {addresses}");

    // Groups are switched over first if systemd may refuse to start the next process, or if that could not
    // resume.
    let limit = "mkdir /run/systemd/system/xbeat.service.d
        printf '[Unit]\\nStartLimitIntervalSec=9\\n' >/run/systemd/system/xbeat.service.d/limit.conf
        systemctl daemon-reload";
    let other_file = format!("sed -i 's/{INITDEAD}/initdead = \"7s\"/' /etc/xbeat/xbeat.toml");
    alpha.exec(&["systemctl", "start", "xbeat"])?;
    for (node, change) in [(1, limit), (0, &other_file)] {
        let machine = pair.machines.get(node)?;
        pair.machines.wait_ready(node, 1 - node)?;
        machine.exec(&["sh", "-ec", change])?;
        machine.exec(&["systemctl", "restart", "xbeat"])?;
        pair.machines.wait_served_by(1 - node)?;
    }
    Ok(())
}
