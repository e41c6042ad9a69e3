//! Tests the executor with Debian's PostgreSQL in its own unit, while operators and packages stop, kill and
//! upgrade it. The test plays the agent.

use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::executor::{Executor, service};
use agent_tests::lab::installation::{ALONE, install};
use agent_tests::lab::postgresql::{query, single_server};
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Result, ensure};
use serde_json::{Value, json};

const SOCKET: &str = "/run/xbeat/xbeat.executor";
const GROUP: &str = "db";
/// Upgrades the server as dpkg does: the lock is held from before the old package's script until after the
/// new one's.
const UPGRADE: &str = r#"
import fcntl, glob, os, subprocess, time
lock = open("/var/lib/dpkg/lock", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
before, = glob.glob("/var/lib/dpkg/info/postgresql-[0-9]*.prerm")
package = os.path.basename(before)[:-len(".prerm")]
environment = dict(os.environ, DPKG_MAINTSCRIPT_PACKAGE=package, DEBIAN_FRONTEND="noninteractive")
# `pidof` would also find a `postgres -C`, which only prints a setting.
def is_running() -> bool:
    return bool(glob.glob("/var/lib/postgresql/*/main/postmaster.pid"))
assert is_running(), "no server runs before the upgrade"
subprocess.run([before, "upgrade", "99"], env=environment, check=True)
for _ in range(20):
    time.sleep(0.1)
    assert not is_running(), "a server runs while its files are replaced"
subprocess.run(["invoke-rc.d", "postgresql", "start"], env=environment, check=True)
"#;

struct Machine {
    systemd: Systemd,
    executor: Executor,
}

impl Machine {
    fn shell(&self, script: &str) -> Result<String> {
        self.systemd.exec(&["sh", "-ec", script])
    }

    /// Sends the group's holder and a command, and waits for `state`.
    fn order(&mut self, holder: &str, order: &str, state: &str) -> Result<Value> {
        self.executor.send(&json!({ "surroundings": { "group": GROUP, "holder": holder } }))?;
        self.executor.order_and_wait(GROUP, order, state)
    }

    /// Waits until exactly one server runs, in its unit and in the expected role.
    fn wait_server(&self, is_replica: bool) -> Result<()> {
        let wanted = if is_replica { "t" } else { "f" };
        let matches = "set -- /var/lib/postgresql/*/main/postmaster.pid
            [ $# = 1 ] && [ \"$(pgrep -c -P 1 postgres)\" = 1 ]
            [ \"$(systemctl show --value -p MainPID 'postgresql@*')\" = \"$(head -1 $1)\" ]";
        clock::wait_for("one server in its unit", Duration::from_secs(60), || {
            let answers =
                query(&self.systemd, "SELECT pg_is_in_recovery()").is_ok_and(|answer| answer == wanted);
            Ok((answers && self.shell(matches).is_ok()).then_some(()))
        })
    }
}

#[test]
fn postgresql_stays_in_its_unit_through_stops_and_upgrades() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let systemd = Systemd::boot_with_services()?;
    single_server(&systemd)?;
    install(&systemd, ALONE)?;
    systemd.exec(&["systemctl", "start", "xbeat-executor"])?;
    let directory = systemd.exec(&["sh", "-c", "echo /var/lib/postgresql/*/main"])?;
    let kind = json!({ "postgresql": {
        "directory": directory, "synchronous": false, "role": "xbeat",
        "addresses": { "alpha": "10.0.0.1", "beta": "10.0.0.2" },
    } });
    let groups = json!({ GROUP: [service("postgresql", &kind)] });
    let mut executor = Executor::connect(&systemd.path(SOCKET), &json!({}))?;
    executor.configure_node("alpha", &groups)?;
    let mut machine = Machine { systemd, executor };
    let first = machine.shell("head -1 /var/lib/postgresql/*/main/postmaster.pid")?;
    machine.order("alpha", "run", "running")?;
    ensure!(machine.shell("head -1 /var/lib/postgresql/*/main/postmaster.pid")? == first, "it was restarted");
    machine.wait_server(false)?;

    // An upgrade is not a failure, and xbeat does not start the server before it ends.
    let report = machine.order("alpha", "run", "running")?;
    machine.systemd.exec(&["python3", "-c", UPGRADE])?;
    machine.wait_server(false)?;
    let after = machine.executor.wait(GROUP, "the upgraded server", |report| report["state"] == "running")?;
    ensure!(after["restarts_left"] == report["restarts_left"], "{after:#}");

    // It dies, and is started again.
    machine.shell("kill -9 $(head -1 /var/lib/postgresql/*/main/postmaster.pid)")?;
    machine.executor.wait(GROUP, "the death of the server", |report| report["state"] != "running")?;
    machine.executor.wait(GROUP, "a new server", |report| report["state"] == "running")?;
    machine.wait_server(false)?;

    // As a replica it is upgraded in the same way, and stays one.
    machine.order("beta", "stop", "atrest")?;
    machine.wait_server(true)?;
    machine.systemd.exec(&["python3", "-c", UPGRADE])?;
    machine.wait_server(true)?;
    Ok(())
}
