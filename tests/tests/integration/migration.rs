//! Runs the commands of docs/migration.md verbatim: two machines migrate from keepalived or heartbeat to
//! xbeat and back, under continuous client requests.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use agent_tests::lab::client::{Client, MEDIUM};
use agent_tests::lab::echo::Echo;
use agent_tests::lab::machines::Machines;
use agent_tests::lab::network::Port;
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::{TIMEOUT, clock, installation, linux_ha};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

const PAGE: &str = include_str!("../../../docs/migration.md");
const NODES: [&str; 2] = ["alpha", "beta"];
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
/// The downtime that the page promises.
const MAX_DOWNTIME_MS: f64 = 1000.0;
/// After the last command the old software on alpha may take the address back.
const FAILBACK_WAIT: Duration = Duration::from_secs(5);

struct Pair {
    client: Client,
    _echoes: Vec<Echo>,
    machines: Machines,
}

impl Pair {
    fn boot() -> Result<Self> {
        let machines = Machines::pair(Some("services"))?;
        let mut echoes = Vec::new();
        for node in 0..2u8 {
            let host = machines.host(node.into())?;
            let machine = machines.get(node.into())?;
            installation::install_package(machine)?;
            echoes.push(Echo::start(host, node, ADDRESS.into())?);
        }
        let client = Client::start(machines.client()?, ADDRESS.into(), MEDIUM)?;
        Ok(Self { client, _echoes: echoes, machines })
    }

    /// Runs the commands of a section of the page for this software, and returns the client's downtime in ms.
    fn follow(&self, section: &str, old: Old) -> Result<f64> {
        let from_ns = clock::now_ns();
        let text = PAGE.split("\n## ").find(|text| text.starts_with(section)).context("no such section")?;
        for line in text.lines().map(str::trim).filter(|line| !old.skips(line)) {
            let typed = NODES.iter().position(|node| line.starts_with(&format!("{node}# ")));
            let Some((node, (_, command))) = typed.zip(line.split_once("# ")) else { continue };
            println!("{:8.1} ms {line}", clock::ms_between(from_ns, clock::now_ns()));
            let command = command.replace("10.0.0.100", &ADDRESS.to_string());
            let command =
                if command.contains("/etc/") { command } else { command.replace("keepalived", old.name()) };
            self.type_in(node, &command).with_context(|| line.to_owned())?;
        }
        clock::pause(FAILBACK_WAIT)?;
        let gap = self.client.longest_gap(from_ns).context("the client got no answer")?.ms();
        println!("{section}, {}: the VIP was down for {gap:.1} ms", old.name());
        Ok(gap)
    }

    fn type_in(&self, node: usize, command: &str) -> Result<()> {
        match command.strip_prefix("scp ") {
            Some(rest) => self.copy(node, rest.trim_start_matches(['-', 'p', 'r', ' '])),
            None if command == "xbeat status" => self.wait_whole(node),
            None => self.machines.get(node)?.exec(&["sh", "-ec", command]).map(drop),
        }
    }

    /// The machines have no ssh.
    fn copy(&self, node: usize, from_to: &str) -> Result<()> {
        let (own, other) = (self.machines.get(node)?, self.machines.get(1 - node)?);
        let resolve = |path: &str| match path.split_once(':') {
            Some((_, path)) => other.path(path),
            None => own.path(path),
        };
        let (from, to) = from_to.split_once(' ').context("scp wants two paths")?;
        let copy = format!("cp -pr {} {}", resolve(from).display(), resolve(to).display());
        ensure!(Command::new("sh").args(["-c", &copy]).status()?.success(), "{copy}");
        Ok(())
    }

    /// Waits until both nodes are up and each group has a holder.
    fn wait_whole(&self, node: usize) -> Result<()> {
        clock::wait_for("both nodes", TIMEOUT, || {
            let status: Value =
                serde_json::from_str(&self.machines.get(node)?.exec(&["xbeat", "status", "--json"])?)?;
            let (nodes, groups) = (status["nodes"].as_array(), status["groups"].as_array());
            let are_up = nodes.context("no nodes")?.iter().all(|node| node["state"] == "up");
            Ok((are_up && groups.context("no groups")?.iter().all(|group| group["owner"].is_string()))
                .then_some(()))
        })
    }

    /// Prints the end of both machines' journals.
    fn print_logs(&self) {
        for machine in self.machines.running() {
            let log = machine.exec(&["journalctl", "-q", "-o", "short-precise", "-n", "100"]);
            eprintln!("{}\n", log.unwrap_or_default());
        }
    }

    fn wait_served_by(&self, node: u8) -> Result<()> {
        let answer =
            || self.client.newest_answer(Duration::from_millis(100)).filter(|answer| answer.node == node);
        clock::wait_for("an answer", TIMEOUT, || Ok(answer().map(drop)))
    }
}

#[derive(Clone, Copy)]
enum Old {
    Keepalived,
    Heartbeat,
}

impl Old {
    /// Returns the name of the unit and the package.
    fn name(self) -> &'static str {
        match self {
            Self::Keepalived => "keepalived",
            Self::Heartbeat => "heartbeat",
        }
    }

    /// Returns whether a line of the page applies only to the other software.
    fn skips(self, line: &str) -> bool {
        match self {
            Self::Keepalived => line.contains("/etc/ha.d/") || line.contains("heartbeat has"),
            Self::Heartbeat => line.contains("/etc/keepalived"),
        }
    }

    fn configure(self, machine: &Systemd, node: usize) -> Result<()> {
        match self {
            Self::Keepalived => {
                let (state, priority) = [("MASTER", 150), ("BACKUP", 100)][node];
                let instance = format!(
                    "vrrp_instance VI_1 {{\n state {state}\n interface eth0\n virtual_router_id 51\n priority {priority}\n \
                     virtual_ipaddress {{\n  {ADDRESS}/24\n }}\n}}\n"
                );
                machine.write("/etc/keepalived/keepalived.conf", &instance)
            }
            Self::Heartbeat => {
                let peer = Port { host: 1 - node, bridge: 0 }.ipv4();
                let main = format!(
                    "logfacility daemon\nkeepalive 1\ndeadtime 3\ninitdead 5\nucast eth0 {peer}\nauto_failback on\nnode alpha beta\n"
                );
                machine.exec(&["sh", "-c", linux_ha::MAKE_MESSAGES_ATOMIC])?;
                machine.write("/etc/ha.d/ha.cf", &main)?;
                machine.write("/etc/ha.d/haresources", &format!("alpha IPaddr2::{ADDRESS}/24/eth0\n"))?;
                machine.write("/etc/ha.d/authkeys", "auth 1\n1 sha1 a-key-for-the-test\n")?;
                machine.exec(&["chmod", "600", "/etc/ha.d/authkeys"]).map(drop)
            }
        }
    }
}

fn test_migration(old: Old) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Pair::boot()?;
    let outcome = migrate_and_roll_back(&pair, old);
    if outcome.is_err() {
        pair.print_logs();
    }
    outcome
}

fn migrate_and_roll_back(pair: &Pair, old: Old) -> Result<()> {
    for (node, machine) in pair.machines.running().enumerate() {
        old.configure(machine, node)?;
        machine.exec(&["systemctl", "enable", "--now", old.name()])?;
    }
    pair.wait_served_by(0)?;
    let migration_ms = pair.follow("Migrate", old)?;
    pair.wait_served_by(0)?;
    let addresses = pair.machines.get(0)?.exec(&["ip", "-o", "address"])?;
    ensure!(addresses.contains(&format!("{ADDRESS}/32")), "xbeat has not added the address:\n{addresses}");
    ensure!(!addresses.contains(&format!("{ADDRESS}/24")), "the old address is still there:\n{addresses}");
    let rollback_ms = pair.follow("Roll back", old)?;
    ensure!(
        migration_ms < MAX_DOWNTIME_MS && rollback_ms < MAX_DOWNTIME_MS,
        "down for {migration_ms} ms, then for {rollback_ms} ms"
    );
    Ok(())
}

#[test]
fn a_live_keepalived_is_migrated_and_rolled_back() -> Result<()> {
    test_migration(Old::Keepalived)
}

#[test]
fn a_live_heartbeat_is_migrated_and_rolled_back() -> Result<()> {
    test_migration(Old::Heartbeat)
}
