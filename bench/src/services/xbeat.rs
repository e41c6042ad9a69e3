//! Runs xbeat and its executor from their systemd units, for the services benchmark.

use agent_tests::lab::installation::install;
use agent_tests::lab::systemd::Systemd;
use anyhow::Result;
use serde_json::Value;

use super::testbed::{MOUNTED_ON, Testbed};
use super::{Case, Manager};
use crate::rig::VIP;

const SHORT_GRACE: &str = "100ms";

const NGINX: &str = r#"
[[group.resource]]
type = "systemd"
unit = "nginx"
"#;

const NGINX_CHECK: &str = r#"
[[group.check]]
type = "process"
name = "nginx"
fall = 1
"#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Xbeat {
    /// xbeat starts the service on the holder.
    Managing,
    /// nginx runs on both nodes, as with keepalived, and xbeat only checks it.
    HotStandby,
    /// Like `Managing`, but a silent node is fenced at once, as Pacemaker does.
    ShortGrace,
}

impl Manager for Xbeat {
    fn label(&self) -> String {
        match self {
            Self::Managing => "xbeat".to_owned(),
            Self::HotStandby => "xbeat, hot standby".to_owned(),
            Self::ShortGrace => format!("xbeat, after {SHORT_GRACE}"),
        }
    }

    fn unit(&self) -> &'static str {
        "xbeat"
    }

    fn supports(&self, case: Case) -> bool {
        match self {
            Self::Managing => true,
            Self::HotStandby => case == Case::Failover,
            Self::ShortGrace => case.is_fenced(),
        }
    }

    fn start(&self, testbed: &Testbed, node: usize, case: Case) -> Result<()> {
        let machine = testbed.machine(node)?;
        if testbed.device().is_some() {
            machine.write("/etc/systemd/system/database.service", &database(&testbed.postgresql()?))?;
        }
        if *self == Self::HotStandby {
            machine.exec(&["systemctl", "start", "nginx"])?;
        }
        install(machine, &configuration(*self, testbed, case))?;
        testbed.install_fence_agent(node)?;
        machine.exec(&["systemctl", "start", "xbeat"]).map(drop)
    }

    fn is_stable(&self, testbed: &Testbed) -> Result<bool> {
        if *self == Self::HotStandby {
            return Ok(passes_check(testbed.machine(0)?) && passes_check(testbed.machine(1)?));
        }
        let mut states = Vec::new();
        for node in 0..2 {
            let output = testbed.machine(node)?.run(&["xbeat", "status", "--json"])?;
            let Ok(status) = serde_json::from_slice::<Value>(&output.stdout) else { return Ok(false) };
            let services = &status["groups"][0]["services"];
            if services["fit"] != true || status["nodes"][0]["state"] != "up" {
                return Ok(false);
            }
            states.push(services["state"].as_str().unwrap_or_default().to_owned());
        }
        states.sort();
        Ok(states == ["running", "stopped"])
    }

    fn switch_over(&self, testbed: &Testbed, node: usize) -> Result<()> {
        testbed.machine(1 - node)?.exec(&["xbeat", "takeover", "service"]).map(drop)
    }

    /// Returns true for the hot standby, since xbeat delays the failovers of a check that keeps failing.
    fn needs_fresh_pair(&self) -> bool {
        *self == Self::HotStandby
    }

    fn clean_up(&self, testbed: &Testbed, node: usize, case: Case) -> Result<()> {
        if case.uses_nginx() {
            testbed.machine(node)?.exec(&["xbeat", "cleanup", "service"])?;
        }
        Ok(())
    }

    fn detected_ns(&self, testbed: &Testbed, node: usize, case: Case, fault_ns: u64) -> Result<Option<u64>> {
        let (event, key, state) = if case.is_fatal() {
            ("peer", "to", "dead")
        } else if *self == Self::HotStandby {
            ("check", "to", "failed")
        } else {
            ("service", "from", "running")
        };
        let events = testbed.machine(node)?.exec(&["xbeat", "events", "--json"])?;
        let times = events.lines().filter_map(|line| {
            let entry: Value = serde_json::from_str(line).ok()?;
            (entry["event"] == event && entry[key] == state).then(|| entry["t_ns"].as_u64())?
        });
        Ok(times.filter(|at_ns| *at_ns >= fault_ns).min())
    }
}

fn passes_check(machine: &Systemd) -> bool {
    machine.status()["groups"][0]["services"]["checks"][0]["state"] == "passed"
}

/// Returns the unit from PostgreSQL's manual. Debian's unit polls for startup only every half second.
fn database(version: &str) -> String {
    format!(
        "[Service]
Type=notify
User=postgres
ExecStart=/usr/lib/postgresql/{version}/bin/postgres -D {MOUNTED_ON}/data -c config_file=/etc/postgresql/{version}/bench/postgresql.conf
KillMode=mixed
KillSignal=SIGINT
TimeoutSec=infinity
"
    )
}

fn configuration(xbeat: Xbeat, testbed: &Testbed, case: Case) -> String {
    let restarts = if case == Case::Failover { 0 } else { 100 };
    // An exclusive group would wait until the dead machine is known to be off. Pacemaker does not wait here, either.
    let exclusive = case != Case::Death;
    let nginx = if xbeat == Xbeat::HotStandby { NGINX_CHECK } else { NGINX };
    let services = testbed.device().map_or(nginx.to_owned(), |device| {
        format!(
            r#"
[[group.resource]]
type = "filesystem"
device = "{device}"
directory = "{MOUNTED_ON}"
exclusive = {exclusive}
[[group.resource]]
type = "systemd"
unit = "database"
exclusive = {exclusive}
"#
        )
    });
    let grace =
        if xbeat == Xbeat::ShortGrace { format!("after = \"{SHORT_GRACE}\"\n") } else { String::new() };
    let fence = |node| format!("\n[[fence]]\nnode = \"{node}\"\nagent = \"fence_test\"\n{grace}");
    let fences = if case.is_fenced() { fence("n0") + &fence("n1") } else { String::new() };
    let tie_break = if case.is_fenced() { "fence" } else { "always" };
    format!(
        r#"
[cluster]
name = "bench"
[[node]]
name = "n0"
[[node]]
name = "n1"
[timing]
keepalive = "10ms"
deadtime = "50ms"
initdead = "1s"
[quorum]
policy = "two-node"
tie_break = "{tie_break}"
[[link]]
type = "ucast"
interface = "eth0"
peers = {{ n0 = "10.77.0.1", n1 = "10.77.0.2" }}
[[group]]
name = "service"
restarts = "{restarts} in 5min"
[[group.resource]]
address = "{VIP}/24"
interface = "eth0"
{services}{fences}"#
    )
}
