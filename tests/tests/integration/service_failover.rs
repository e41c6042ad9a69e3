//! Tests that a web server which does not recover fails over quickly while another node is ready. Uses two
//! machines with a real nginx, and the check of docs/services.md.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::installation::{install, wait_for_group};
use agent_tests::lab::machines::Machines;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;

const NODES: [&str; 2] = ["alpha", "beta"];
const ALPHA: usize = 0;
const BETA: usize = 1;
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
/// Below the timeouts that clients must not have to wait for: 15, 31 and 122 seconds.
const LIMIT: Duration = Duration::from_secs(14);

const CONFIG: &str = r#"
[cluster]
name = "waiting"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[timing]
deadtime = "3s"
[quorum]
policy = "two-node"
tie_break = "always"
[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "10.77.0.1", beta = "10.77.0.2" }
[[group]]
name = "web"
[[group.resource]]
type = "ip"
address = "10.77.0.100/24"
interface = "eth0"
[[group.resource]]
type = "systemd"
unit = "nginx"
"#;
const MANUAL: &str = include_str!("../../../docs/services.md");
const TYPO: &str = "/etc/nginx/conf.d/typo.conf";
const OTHER_PORT: &str = "sed -i 's/80 default/8081 default/' /etc/nginx/sites-available/default";
const USUAL_PORT: &str = "sed -i 's/8081 default/80 default/' /etc/nginx/sites-available/default";

struct Pair {
    machines: Machines,
}

impl Pair {
    fn boot() -> Result<Self> {
        let machines = Machines::pair(Some("services"))?;
        let check = MANUAL.split("```toml\n").find(|text| text.starts_with("[[group.check]]"));
        let check = check.and_then(|text| text.split("```").next()).context("the manual has no check")?;
        for (node, name) in NODES.iter().enumerate() {
            let machine = machines.get(node)?;
            install(machine, &[CONFIG, check].concat())?;
            machine.write("/var/www/html/index.html", name)?;
            machine.exec(&["systemctl", "start", "xbeat"])?;
        }
        Ok(Self { machines })
    }

    /// Makes `node` the holder, with the other node ready to take over.
    fn make_holder(&self, node: usize) -> Result<()> {
        for machine in self.machines.running() {
            machine.exec(&["xbeat", "cleanup", "web"])?;
        }
        wait_for_group(self.machines.get(node)?, "both nodes to be ready", |group| {
            group["progress"] == "serving" && group["ready"].as_array().is_some_and(|ready| !ready.is_empty())
        })?;
        self.machines.sh(node, "xbeat takeover web")?;
        self.wait_served(node)?;
        wait_for_group(self.machines.get(node)?, "the other node to be ready", |group| {
            group["ready"][0] == NODES[1 - node]
        })?;
        Ok(())
    }

    /// Waits until a client gets the page from `node`, and prints how long that took.
    fn wait_served(&self, node: usize) -> Result<()> {
        let start_ns = clock::now_ns();
        self.machines.client()?.run(|| {
            clock::wait_for(&format!("the page of {}", NODES[node]), LIMIT, || {
                Ok(page().filter(|page| page.ends_with(NODES[node])).map(drop))
            })
        })?;
        println!("{} serves after {:.0} ms", NODES[node], clock::ms_between(start_ns, clock::now_ns()));
        Ok(())
    }
}

/// Fetches the page from nginx over a new connection.
fn page() -> Option<String> {
    let timeout = Duration::from_millis(200);
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((ADDRESS, 80)), timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.starts_with("HTTP/1.1 200 ").then_some(answer)
}

#[test]
fn a_web_server_that_does_not_recover_fails_over() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Pair::boot()?;

    // A typo, and a restart by hand.
    pair.make_holder(ALPHA)?;
    pair.machines.get(ALPHA)?.write(TYPO, "lisen 80;\n")?;
    ensure!(pair.machines.sh(ALPHA, "systemctl restart nginx").is_err(), "nginx starts with a typo");
    pair.wait_served(BETA)?;
    let why = pair.machines.sh(BETA, "xbeat why")?;
    // On a busy machine, alpha may have tried once more.
    ensure!(why.contains("nginx failed") && why.contains("on alpha: its ExecStartPre="), "{why}");
    pair.machines.sh(ALPHA, &format!("rm {TYPO}"))?;

    // The restarted nginx runs, and its check does not pass.
    pair.make_holder(ALPHA)?;
    pair.machines.sh(ALPHA, &format!("{OTHER_PORT}; systemctl restart nginx"))?;
    pair.wait_served(BETA)?;
    let why = pair.machines.sh(BETA, "xbeat why")?;
    ensure!(why.contains("on alpha: http://127.0.0.1/: connection refused"), "{why}");

    // The same fault on the new holder.
    pair.machines.sh(ALPHA, "xbeat cleanup web; xbeat takeover web >/dev/null 2>&1 &")?;
    let left = |group: &serde_json::Value| group["owner"] == "alpha";
    wait_for_group(pair.machines.get(BETA)?, "alpha to take the group", left)?;
    pair.wait_served(BETA)?;
    pair.machines.sh(ALPHA, USUAL_PORT)?;

    // An operator stops it. That is not a failure, so the node can serve again at once.
    pair.make_holder(ALPHA)?;
    pair.machines.sh(ALPHA, "systemctl stop nginx")?;
    pair.wait_served(BETA)?;
    let why = pair.machines.sh(BETA, "xbeat why")?;
    ensure!(why.contains("nginx failed on alpha: it was stopped or restarted externally"), "{why}");
    wait_for_group(pair.machines.get(BETA)?, "alpha to be ready", |group| group["ready"][0] == "alpha")?;

    // A signal stops it, and no check probes it. A restart is enough.
    for machine in pair.machines.running() {
        machine.write("/etc/xbeat/xbeat.toml", CONFIG)?;
        machine.exec(&["xbeat", "reload"])?;
    }
    pair.make_holder(BETA)?;
    pair.machines.get(BETA)?.signal("nginx", Signal::SIGSTOP)?;
    pair.wait_served(BETA)
}

#[test]
fn a_node_whose_service_failed_before_rescues_the_group_without_a_cleanup() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let pair = Pair::boot()?;
    pair.make_holder(ALPHA)?;
    for (failing, rescuer) in [(ALPHA, BETA), (BETA, ALPHA)] {
        pair.machines.sh(rescuer, &format!("rm -f {TYPO}"))?;
        pair.machines.get(failing)?.write(TYPO, "lisen 80;\n")?;
        ensure!(pair.machines.sh(failing, "systemctl restart nginx").is_err(), "nginx starts with a typo");
        pair.wait_served(rescuer)?;
    }
    Ok(())
}
