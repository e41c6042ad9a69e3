//! Tests the executor with real services: Debian's nginx and PostgreSQL, OCF agents and file systems. The
//! test plays the xbeat agent.

use std::path::Path;
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::executor::{Executor, service};
use agent_tests::lab::installation::{ALONE, install};
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// The test's resource agents, and their install paths.
const AGENTS: [(&str, &str); 4] = [
    ("fickle", "/usr/lib/ocf/resource.d/test/fickle"),
    ("drbdadm", "/usr/sbin/drbdadm"),
    ("counter", "/etc/ha.d/resource.d/counter"),
    ("counter", "/etc/init.d/counter"),
];
const SOCKET: &str = "/run/xbeat/xbeat.executor";

struct Machine {
    systemd: Systemd,
    executor: Executor,
}

impl Machine {
    /// Boots the machine, and configures groups, each a list of services.
    fn boot(groups: &Value) -> Result<Self> {
        let systemd = Systemd::boot_with_services()?;
        install(&systemd, ALONE)?;
        for (agent, path) in AGENTS {
            systemd.copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("agents").join(agent), path)?;
        }
        systemd.exec(&["systemctl", "start", "xbeat-executor"])?;
        let executor = Executor::connect(&systemd.path(SOCKET), groups)?;
        Ok(Self { systemd, executor })
    }

    fn shell(&self, script: &str) -> Result<String> {
        self.systemd.exec(&["sh", "-ec", script])
    }

    /// Kills the executor, and waits for the next one.
    fn kill_executor(&self) -> Result<()> {
        self.shell(
            "before=$(systemctl show --value -p NRestarts xbeat-executor)
            systemctl kill --kill-whom=main -s KILL xbeat-executor
            while [ \"$(systemctl show --value -p NRestarts xbeat-executor)\" = \"$before\" ]; do sleep 0.02; done
            systemctl start xbeat-executor",
        )?;
        Ok(())
    }

    /// Configures other groups.
    fn configure(&mut self, groups: &Value) -> Result<()> {
        self.executor = Executor::connect(&self.systemd.path(SOCKET), groups)?;
        Ok(())
    }
}

fn unit(name: &str) -> Value {
    service(name, &json!({ "systemd": { "unit": name } }))
}

fn ocf(name: &str, agent: &str, parameters: &Value) -> Value {
    let (provider, agent) = agent.split_once(':').unwrap_or(("heartbeat", agent));
    let promotable = agent == "Stateful";
    let agent =
        json!({ "provider": provider, "agent": agent, "parameters": parameters, "promotable": promotable });
    service(name, &json!({ "ocf": agent }))
}

/// Returns a service of the faulty test agent, with these faults.
fn faulty_service(faults: &str) -> Value {
    ocf("fickle", "test:fickle", &json!({ "faults": faults }))
}

/// Returns a service whose start hangs, and soon times out.
fn hanging() -> Value {
    let mut hanging = faulty_service("hang.start");
    hanging["times"] = json!({ "start": { "secs": 0, "nanos": 300_000_000 } });
    hanging
}

/// Returns a service whose monitor runs hourly, so that only an event can reveal its failure.
fn unwatched(mut service: Value) -> Value {
    service["times"]["interval"] = json!({ "secs": 3600, "nanos": 0 });
    service
}

fn reason(report: &Value) -> &str {
    report["services"][0]["failure"]["reason"].as_str().unwrap_or_default()
}

#[test]
fn a_database_and_its_disk_start_in_order_and_outlive_the_executor() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let disk =
        json!({ "device": "/srv/disk", "directory": "/srv/db", "fstype": "ext4", "options": "loop,noatime" });
    let stack = json!([
        service("disk", &json!({ "filesystem": disk })),
        unwatched(unit("postgresql.service")),
        faulty_service("")
    ]);
    let groups = json!({ "db": stack, "web": [unwatched(unit("nginx.service"))] });
    let mut machine = Machine::boot(&groups)?;
    machine.shell(
        "truncate -s 200M /srv/disk; mkfs.ext4 -q /srv/disk; mkdir /srv/db; mount -o loop /srv/disk /srv/db
        cp -a /var/lib/postgresql/15/main /srv/db/; umount /srv/db
        sed -i \"s|^data_directory.*|data_directory = '/srv/db/main'|\" /etc/postgresql/15/main/postgresql.conf",
    )?;
    for group in ["db", "web"] {
        machine.executor.order_and_wait(group, "stop", "atrest")?;
        machine.executor.order_and_wait(group, "run", "running")?;
    }
    let sql = |text: &str| {
        format!("cd /; setpriv --reuid postgres --regid postgres --clear-groups psql -Atc '{text}'")
    };
    machine.shell(&sql("create table kept as select 42 as answer"))?;

    let processes = "cat /run/fickle.fickle@db.pid; head -1 /srv/db/main/postmaster.pid; systemctl show --value -p MainPID nginx";
    let before = machine.shell(processes)?;
    machine.kill_executor()?;
    machine.configure(&groups)?;
    machine.executor.order_and_wait("db", "run", "running")?;
    machine.executor.order_and_wait("web", "run", "running")?;
    ensure!(machine.shell(processes)? == before, "a service was interrupted");
    let ticked = machine.shell("cat /run/fickle.fickle@db.tick")?;
    clock::wait_for("the service to keep writing", Duration::from_secs(20), || {
        Ok((machine.shell("cat /run/fickle.fickle@db.tick")? != ticked).then_some(()))
    })?;

    for (group, unit) in [("web", "nginx"), ("db", "postgresql@15-main")] {
        machine.shell(&format!("systemctl kill --kill-whom=main -s KILL {unit}"))?;
        machine
            .executor
            .wait(group, "the crash to be detected", |report| report["restarts_left"].as_u64() < Some(3))?;
        machine.executor.wait(group, "a restart", |report| report["state"] == "running")?;
    }
    ensure!(machine.shell(&sql("select answer from kept"))? == "42");
    ensure!(machine.shell("systemctl show -p Before srv-db.mount")?.contains("xbeat-services.target"));

    // A package upgrade restarts its unit. That is not a failure.
    machine.shell("systemctl daemon-reexec; systemctl restart nginx")?;
    // Services before the changed one keep running. A removed OCF service is stopped, and a removed unit
    // keeps running.
    let before = machine.shell("head -1 /srv/db/main/postmaster.pid")?;
    machine.configure(&json!({ "db": [stack[0], stack[1]] }))?;
    machine.executor.wait("db", "the new configuration", |report| {
        report["state"] == "running" && report["services"].as_array().is_some_and(|all| all.len() == 2)
    })?;
    ensure!(machine.shell("head -1 /srv/db/main/postmaster.pid")? == before, "the database was interrupted");
    ensure!(machine.shell("ls -d /run/systemd/system/*.d/zz-xbeat.conf")?.contains("/postgresql.service.d/"));
    clock::wait_for("nginx to become unmanaged", Duration::from_secs(20), || {
        let left = machine.shell("ls /run/systemd/system/nginx.service.d/zz-xbeat.conf || echo none")?;
        Ok((left == "none").then_some(()))
    })?;
    // Its process is terminated only once the new configuration is active.
    machine.shell(
        "pidof nginx; timeout 20 sh -c 'while [ -e /run/fickle.fickle@db.pid ]; do sleep 0.05; done'",
    )?;
    machine.executor.order_and_wait("db", "stop", "atrest")?;
    machine.shell("! grep /srv/db /proc/mounts && ! pidof postgres")?;
    Ok(())
}

/// A drop-in that runs the executor with a short timeout for hung services.
const SHORT_HANG_TIMEOUT: &str = "[Service]\nExecStart=\nExecStart=/usr/sbin/xbeat executor --config /etc/xbeat/xbeat.toml --hung-after 3\n";

#[test]
fn debian_mariadb_runs_and_hung_services_are_restarted() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let groups =
        json!({ "shop": [unwatched(unit("mariadb.service"))], "web": [unwatched(unit("nginx.service"))] });
    let mut machine = Machine::boot(&groups)?;
    machine.executor.order_and_wait("shop", "stop", "atrest")?;
    machine.executor.order_and_wait("shop", "run", "running")?;
    machine.shell("mariadb -e 'CREATE DATABASE shop'; pkill -9 -x mariadbd")?;
    let restarted = "until mariadb -Ne 'SHOW DATABASES' 2>/dev/null | grep -x shop; do sleep 0.1; done";
    machine.shell(&format!("timeout 60 sh -c \"{restarted}\""))?;

    machine
        .systemd
        .write("/etc/systemd/system/xbeat-executor.service.d/impatient.conf", SHORT_HANG_TIMEOUT)?;
    machine.shell("systemctl daemon-reload; systemctl restart xbeat-executor")?;
    machine.configure(&groups)?;
    let hung = [("shop", "mariadb", "/run/mysqld/mysqld.sock"), ("web", "nginx", "0.0.0.0:80")];
    for (group, unit, _) in hung {
        machine.executor.order_and_wait(group, "run", "running")?;
        machine.systemd.signal(unit, Signal::SIGSTOP)?;
    }
    let clients = "(mariadb -e 'SELECT 1' & exec 3<>/dev/tcp/127.0.0.1/80; sleep 60) >/dev/null 2>&1 &";
    machine.systemd.exec(&["bash", "-c", clients])?;
    for (group, _, address) in hung {
        let why = format!("it hangs: a signal has stopped it, and clients at {address} have waited for 3s");
        machine.executor.wait(group, "a hang to be noticed", |report| reason(report) == why)?;
        machine.executor.wait(group, "a restart", |report| report["state"] == "running")?;
    }
    machine.executor.order_and_wait("shop", "stop", "atrest")?;
    machine.shell("! pgrep -x mariadbd")?;
    reloads_for_long(&mut machine)
}

/// A reloading unit counts as running, even for a new executor.
fn reloads_for_long(machine: &mut Machine) -> Result<()> {
    machine.shell(
        "printf '[Service]\nExecStart=sleep infinity\nExecReload=sleep 30\n' >/etc/systemd/system/slow.service
        systemctl daemon-reload",
    )?;
    let mut slow = unwatched(unit("slow.service"));
    // Two late answers are a failure.
    slow["times"]["monitor"] = json!({ "secs": 0, "nanos": 500_000_000 });
    let groups = json!({ "slow": [slow] });
    machine.configure(&groups)?;
    machine.executor.order_and_wait("slow", "stop", "atrest")?;
    machine.executor.order_and_wait("slow", "run", "running")?;
    let process = "systemctl show --value -p MainPID slow";
    let before = machine.shell(process)?;
    machine.shell("systemctl reload --no-block slow")?;
    machine.kill_executor()?;
    machine.configure(&groups)?;
    machine.executor.order_and_wait("slow", "run", "running")?;
    ensure!(machine.shell("systemctl show --value -p ActiveState slow")? == "reloading", "positive control");
    ensure!(machine.shell(process)? == before, "it was restarted");
    Ok(())
}

#[test]
fn the_test_agent_passes_ocf_tester_without_faults() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    // The service holds the output open, so it goes to a file.
    Machine::boot(&json!({}))?.shell(
        "ocf-tester -v -n good /usr/lib/ocf/resource.d/test/fickle >/run/tester 2>&1 || {
            grep '^[*]' /run/tester >&2
            exit 1
        }",
    )?;
    Ok(())
}

#[test]
fn faulty_resource_agents_are_contained() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let scripts = json!([
        ocf("dummy", "Dummy", &json!({})),
        ocf("stateful", "Stateful", &json!({})),
        service("init", &json!({ "lsb": { "script": "/etc/init.d/counter" } })),
        service(
            "old",
            &json!({ "heartbeat": { "script": "/etc/ha.d/resource.d/counter", "arguments": ["a"] } })
        ),
        service("r0", &json!({ "drbd": { "resource": "r0" } })),
        unwatched(faulty_service("talk.start talk.monitor")),
    ]);
    let groups = json!({
        "scripts": scripts,
        "hangs": [hanging()],
        "lies": [faulty_service("lie.start")],
        "refuses": [faulty_service("refuse.stop")],
        "stays": [faulty_service("refuse.stop lie.monitor")],
        "slow": [faulty_service("hang.start")],
        "absent": [unit("absent.service")],
        "missing": [ocf("missing", "test:missing", &json!({}))],
    });
    let mut machine = Machine::boot(&groups)?;
    let executor = &mut machine.executor;
    for group in ["scripts", "hangs", "lies", "absent", "missing"] {
        executor.order_and_wait(group, "stop", "atrest")?;
    }
    executor.order_and_wait("scripts", "run", "running")?;
    executor.wait("scripts", "a warning of its promotable agent", |report| {
        report["caveats"][0].as_str().is_some_and(|warning| warning.contains("(ocf_promotion_score)"))
    })?;
    for (group, expected) in [
        ("hangs", "start took too long"),
        ("lies", "it does not run any more"),
        ("absent", "there is no such unit"),
        ("missing", "Install its package"),
    ] {
        let report = executor.order_and_wait(group, "run", "failed")?;
        ensure!(reason(&report).contains(expected) && report["comes_last"] == true, "{report:#}");
    }
    // The exit of a forked daemon is detected by an event, although its child keeps running.
    machine.shell("kill -9 $(cat /run/fickle.fickle@scripts.pid)")?;
    let executor = &mut machine.executor;
    executor
        .wait("scripts", "the crash to be detected", |report| report["restarts_left"].as_u64() < Some(3))?;
    executor.wait("scripts", "a restart", |report| report["state"] == "running")?;

    executor.order_and_wait("refuses", "run", "running")?;
    let report = executor.order_and_wait("refuses", "stop", "atrest")?;
    ensure!(reason(&report) == "it refuses to stop (exit code 1)", "{report:#}");
    executor.order_and_wait("stays", "stop", "stuck")?;
    for group in ["scripts", "hangs", "lies", "absent", "missing"] {
        executor.order_and_wait(group, "stop", "atrest")?;
    }
    machine.shell("! pgrep -f '[s]leep 1000' && ! ls /run/counter.* && grep Secondary /run/drbd.r0")?;
    // A promotable service keeps running unpromoted.
    machine.shell("grep -E 'slave|unpromoted' /run/resource-agents/Stateful-stateful@scripts.state")?;

    // The new executor does not know of the start in progress. A stop must end that, too.
    machine.executor.order("slow", "run")?;
    clock::wait_for("the start", Duration::from_secs(20), || {
        Ok(machine.systemd.run(&["pgrep", "-f", "[s]leep 1000"])?.status.success().then_some(()))
    })?;
    machine.kill_executor()?;
    machine.shell("pgrep -f '[s]leep 1000'")?;
    machine.configure(&groups)?;
    machine.executor.order_and_wait("slow", "stop", "atrest")?;
    machine.shell("! pgrep -f '[s]leep 1000'")?;

    keeps_its_socket(&mut machine, &groups)
}

fn keeps_its_socket(machine: &mut Machine, groups: &Value) -> Result<()> {
    // Invalid requests change nothing.
    machine.executor.send_text("{\"order\": 7}\nnonsense")?;
    machine.executor.order_and_wait("scripts", "run", "running")?;
    let second = machine.systemd.run(&["xbeat", "executor"])?;
    let output = String::from_utf8_lossy(&second.stderr).into_owned();
    ensure!(
        !second.status.success() && output.contains("answers on /run/xbeat/xbeat.executor already"),
        "{output}"
    );
    machine.shell("rm /run/xbeat/xbeat.executor")?;
    let second = Executor::connect(&machine.systemd.path(SOCKET), groups)?;
    std::mem::replace(&mut machine.executor, second).wait_closed()?;
    machine.executor.wait("scripts", "the same services", |report| report["state"] == "running")?;
    Ok(())
}

#[test]
fn a_file_system_in_use_is_freed_without_harm_to_unrelated_processes() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let filesystem = |name: &str, device: &str, fstype: &str, options: &str| {
        let directory = format!("/srv/{name}");
        let settings =
            json!({ "device": device, "directory": directory, "fstype": fstype, "options": options });
        let mut service = service(name, &json!({ "filesystem": settings }));
        service["times"] = json!({ "interval": { "secs": 0, "nanos": 200_000_000 } });
        service
    };
    let mut machine = Machine::boot(&json!({}))?;
    machine.shell(
        "mkdir /srv/data; for disk in disk held other spare; do truncate -s 32M /srv/$disk.img; mkfs.ext4 -q /srv/$disk.img; done",
    )?;
    let device = machine.shell("losetup -f --show /srv/held.img")?;
    let spare = machine.shell("losetup -f --show /srv/spare.img")?;
    machine.configure(&json!({
        "disk": [filesystem("disk", "/srv/disk.img", "", "loop"), filesystem("part", "/srv/data", "none", "bind")],
        "held": [filesystem("held", &device, "ext4", "noatime")],
        "other": [filesystem("other", &spare, "ext4", "")],
    }))?;
    let executor = &mut machine.executor;
    for group in ["held", "disk"] {
        executor.order_and_wait(group, "stop", "atrest")?;
        executor.order_and_wait(group, "run", "running")?;
    }
    // Another disk is mounted on the group's mount point.
    machine.shell("mkdir /srv/other; mount -o loop /srv/other.img /srv/other")?;
    let executor = &mut machine.executor;
    executor.order_and_wait("other", "stop", "atrest")?;
    let report = executor.order_and_wait("other", "run", "failed")?;
    ensure!(reason(&report).contains("is mounted there already"), "{report:#}");
    executor.order_and_wait("other", "stop", "atrest")?;
    machine.shell("umount /srv/other")?;

    // Through a bind mount of a subdirectory, this node could write after another has mounted the disk.
    machine.executor.order_and_wait("other", "run", "running")?;
    machine.shell("mkdir /srv/other/part /srv/bound; mount --bind /srv/other/part /srv/bound")?;
    machine.executor.order_and_wait("other", "stop", "atrest")?;
    machine.shell(&format!("! grep /srv/bound /proc/self/mountinfo; losetup -d {spare}"))?;

    // The kernel detaches the device once it is unmounted everywhere.
    machine.shell(&format!("losetup -d {device}; mount -o remount,ro /srv/disk"))?;
    let executor = &mut machine.executor;
    let report =
        executor.wait("disk", "a file system that is read-only", |report| report["restarts_left"] == 2)?;
    ensure!(reason(&report).contains("read-only"), "{report:#}");
    executor.wait("disk", "it to be mounted again", |report| report["state"] == "running")?;

    let live_in = |directory: &str, seconds: u32| {
        let script = format!("cd {directory}; setsid sleep {seconds} >/dev/null 2>&1 &");
        machine.shell(&script)
    };
    live_in("/srv/disk", 7001)?;
    live_in("/srv/part", 7002)?;
    // It uses the directory that `part` shows, but not through `part`.
    live_in("/srv/data", 7003)?;
    machine.executor.order_and_wait("disk", "stop", "atrest")?;
    ensure!(machine.shell("pgrep -a sleep")?.ends_with("sleep 7003"), "{}", machine.shell("pgrep -a sleep")?);

    // Simulates a container that inherited the mount, and does not use it.
    machine.shell("unshare -m --propagation private setsid sleep 7004 >/dev/null 2>&1 & sleep 0.5")?;
    machine.executor.order_and_wait("held", "stop", "atrest")?;
    machine.shell("pgrep -f '[s]leep 7004'").map(drop)
}

#[test]
fn checks_hooks_and_programs_run_beside_the_services() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut machine = Machine::boot(&json!({}))?;
    let second = json!({ "secs": 1, "nanos": 0 });
    let check = json!({
        "probe": { "http": { "url": "http://127.0.0.1/", "expect": [200], "ca": null } },
        "interval": { "secs": 0, "nanos": 100_000_000 }, "timeout": second, "mode": "require",
    });
    let restarts = json!({ "most": 3, "window": second });
    let hook = "cat >/run/event; echo no mail >&2; exit 3";
    let configure = json!({ "configure": {
        "groups": { "api": { "services": [], "restarts": restarts, "checks": [check] } },
        "hooks": [{ "on": ["group"], "run": "/bin/sh", "arguments": ["-c", hook], "timeout": second }],
        "programs": [{ "run": "/bin/sleep", "arguments": ["1234"], "user": "nobody", "failfast": false }],
    }});
    machine.executor.send(&configure)?;
    machine.executor.receive("the program", |report| report["program"]["runs"] == true)?;

    let until = |report: &Value| report["passes_until"].as_u64().unwrap_or_default();
    let down = machine.executor.wait("api", "a check that fails", |report| report["passes_until"] == 0)?;
    assert_eq!(down["checks"][0]["failure"]["reason"], "connection refused");
    machine.shell("systemctl start nginx")?;
    let up = machine.executor.wait("api", "a check that passes", |report| until(report) > 0)?;
    machine.executor.receive("more time", |report| report["passes"]["until"].as_u64() > Some(until(&up)))?;
    machine.shell("systemctl stop nginx")?;
    machine.executor.wait("api", "a node that may not serve", |report| report["passes_until"] == 0)?;

    let event = json!({ "event": "group", "to": "active" });
    machine.executor.send(&json!({ "event": { "kind": "group", "event": event } }))?;
    let hook = machine.executor.receive("the hook", |report| !report["hook"].is_null())?;
    assert_eq!(hook["hook"]["failure"], "no mail (exit code 3)");
    assert_eq!(machine.shell("cat /run/event")?.trim(), event.to_string());

    let programs = "pgrep -u nobody -f 'sleep 1234'";
    let first = machine.shell(programs)?;
    machine.kill_executor()?;
    machine.configure(&json!({}))?;
    machine.executor.send(&configure)?;
    machine.executor.receive("the program again", |report| report["program"]["runs"] == true)?;
    let second = machine.shell(programs)?;
    assert_eq!((first.lines().count(), second.lines().count()), (1, 1), "it runs once");
    assert_ne!(first, second, "the old process would be unsupervised");
    Ok(())
}
