//! `cargo xtask demo --service`: two machines, each with systemd, a real nginx and xbeat.
//!
//! First nginx is killed, and is restarted in place. Then its machine dies, and the other takes over. The
//! demo fails if the page is not served again.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Options;
use super::screen::Screen;
use crate::clock;
use crate::installation::install;
use crate::network::{Network, Port};
use crate::systemd::Systemd;

const NODES: [&str; 2] = ["alpha", "beta"];
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const CLIENT: usize = 2;

const CONFIG: &str = r#"
[cluster]
name = "demo"
[[node]]
name = "alpha"
[[node]]
name = "beta"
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
address = "10.77.0.100/24"
interface = "eth0"
[[group.resource]]
type = "systemd"
unit = "nginx"
"#;

/// Time for which all requests must succeed before the page counts as served again.
const STEADY: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time after which a request counts as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(20);

/// The fields are dropped in order, so the machines stop before their network is removed.
struct Machines {
    machines: [Option<Systemd>; 2],
    network: Network,
    config: String,
}

pub fn run(options: Options) -> Result<()> {
    let screen = Screen::new(false);
    screen.step("starting two machines, each with systemd, nginx and xbeat");
    let network = Network::new(&[NODES[0], NODES[1], "client"], 1)?;
    let Options { keepalive, deadtime, .. } = options;
    let config = format!(
        "{CONFIG}[timing]\nkeepalive = \"{keepalive:?}\"\ndeadtime = \"{deadtime:?}\"\ninitdead = \"{:?}\"\n",
        options.initdead()
    );
    let mut machines = Machines { machines: [None, None], network, config };
    machines.boot(0)?;
    machines.boot(1)?;
    let (holder, _) = machines.wait_served(clock::now_ns())?;
    machines.wait_healthy()?;
    screen.step(&format!("{} serves http://{ADDRESS}/", NODES[holder]));

    let fault_ns = machines.machine(holder)?.signal("nginx", Signal::SIGKILL)?;
    screen.bad(&format!("fault: killing all nginx processes on {} (SIGKILL)", NODES[holder]));
    let (by, outage_ms) = machines.wait_served(fault_ns)?;
    ensure!(
        by == holder,
        "the group failed over, although a restart was enough. If this machine is busy, try --deadtime 500ms"
    );
    screen.good(&format!("{} serves again after {outage_ms:.0} ms: xbeat restarted nginx", NODES[by]));
    screen.text(&machines.machine(holder)?.exec(&["xbeat", "status"])?);

    let fault_ns = machines.cut_power(holder)?;
    screen.bad(&format!("fault: {} loses power", NODES[holder]));
    let (by, outage_ms) = machines.wait_served(fault_ns)?;
    screen.good(&format!("failover: {} serves after {outage_ms:.0} ms", NODES[by]));

    screen.step(&format!("{} boots again", NODES[holder]));
    machines.boot(holder)?;
    machines.wait_healthy()?;
    ensure!(machines.wait_served(clock::now_ns())?.0 == by, "unexpected failback");
    screen.good(&format!("the cluster is healthy, and {} keeps serving", NODES[by]));
    Ok(())
}

impl Machines {
    fn boot(&mut self, node: usize) -> Result<()> {
        // Drop a machine that has lost power first.
        self.machines[node] = None;
        self.network.heal(Port { host: node, bridge: 0 })?;
        let machine = Systemd::boot_with_services_on(self.network.host(node)?)?;
        install(&machine, &self.config)?;
        machine.write("/var/www/html/index.html", NODES[node])?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
        self.machines[node] = Some(machine);
        Ok(())
    }

    fn machine(&self, node: usize) -> Result<&Systemd> {
        self.machines[node].as_ref().context("the machine is down")
    }

    fn cut_power(&self, node: usize) -> Result<u64> {
        let fault_ns = clock::now_ns();
        self.network.cut(Port { host: node, bridge: 0 })?;
        kill(Pid::from_raw(self.machine(node)?.init_pid()), Signal::SIGKILL)?;
        Ok(fault_ns)
    }

    /// Waits until the page is served again. Returns the serving node, and the milliseconds since `fault_ns`.
    fn wait_served(&self, fault_ns: u64) -> Result<(usize, f64)> {
        self.network.host(CLIENT)?.run(|| {
            let mut since: Option<(usize, u64)> = None;
            clock::wait_every(POLL_INTERVAL, "the page", TIMEOUT, || {
                let by = fetch_page().and_then(|page| NODES.iter().position(|node| page.ends_with(node)));
                since = match (by, since) {
                    (Some(by), Some((before, at_ns))) if by == before => Some((by, at_ns)),
                    (Some(by), _) => Some((by, clock::now_ns())),
                    (None, _) => None,
                };
                let served = since.filter(|(_, at_ns)| clock::now_ns() - at_ns > clock::ns(STEADY));
                Ok(served.map(|(by, at_ns)| (by, clock::ms_between(fault_ns, at_ns))))
            })
        })
    }

    /// Waits until both nodes see each other up, and either could serve.
    fn wait_healthy(&self) -> Result<()> {
        clock::wait_for("both nodes", TIMEOUT, || {
            for node in 0..NODES.len() {
                let text = self.machine(node)?.exec(&["xbeat", "status", "--json"]).unwrap_or_default();
                let status: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
                let is_ready = status["groups"][0]["services"]["fit"] == true;
                if !is_ready || status["nodes"][1 - node]["state"] != "up" {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
    }
}

/// Fetches the page over a new connection.
fn fetch_page() -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((ADDRESS, 80)), REQUEST_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.starts_with("HTTP/1.1 200 ").then_some(answer)
}
