//! Tests file system resources on loop devices under systemd: xbeat releases what it has mounted, and leaves
//! other mounts alone.

use std::process::Command;
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::executor::{Executor, service};
use agent_tests::lab::installation::{ALONE, install, wait_for_group};
use agent_tests::lab::machines::Machines;
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::{Code, Nodes as _};
use agent_tests::privileged;
use anyhow::{Result, ensure};
use serde_json::{Value, json};

const SOCKET: &str = "/run/xbeat/xbeat.executor";

/// Two nodes, and a fence device that logs its calls. /dev/sdb1 is a different disk on each node.
const PAIR: &str = r#"
[cluster]
name = "disks"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[timing]
keepalive = "100ms"
deadtime = "1s"
initdead = "2s"
[quorum]
policy = "two-node"
tie_break = "always"
[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "10.77.0.1", beta = "10.77.0.2" }
[[fence]]
node = "alpha"
agent = "/usr/local/sbin/off"
[[fence]]
node = "beta"
agent = "/usr/local/sbin/off"
[[group]]
name = "db"
prefer = ["alpha", "beta"]
[[group.resource]]
type = "filesystem"
device = "/dev/sdb1"
directory = "/srv/db"
fstype = "ext4"
"#;
const OFF: &str = r#"#!/bin/sh
while read -r line; do case $line in action=*) action=${line#action=} ;; esac; done
case $action in
metadata) echo '<resource-agent><actions><action name="on"/><action name="status"/></actions></resource-agent>' ;;
off) echo "$action" >>/srv/shots ;;
esac
"#;
/// Longer than the ten seconds that a reachable node gets to stop its services before it is fenced.
const FENCING_WAIT: Duration = Duration::from_secs(15);

struct Machine {
    systemd: Systemd,
    executor: Executor,
    _disks: Disks,
}

/// The loop devices of this process. They belong to no machine, and are detached on drop.
struct Disks;

impl Disks {
    /// Returns the suffix of their backing files.
    fn suffix() -> String {
        format!("-{}.img", std::process::id())
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        let list = Command::new("losetup").args(["--noheadings", "--output", "NAME,BACK-FILE"]).output();
        let list = list.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let own = list.lines().filter(|line| line.contains(&Self::suffix()));
        for disk in own.filter_map(|line| line.split_whitespace().next()) {
            // A device that is still mounted is detached when its machine stops.
            let _ = Command::new("losetup").args(["-d", disk]).status();
        }
    }
}

/// Runs a script on the machine.
fn shell(machine: &Systemd, script: &str) -> Result<String> {
    machine.exec(&["sh", "-ec", script])
}

/// Creates a disk with a file system. Returns its path.
fn disk(machine: &Systemd, name: &str) -> Result<String> {
    let image = format!("/srv/{name}{}", Disks::suffix());
    shell(machine, &format!("truncate -s 32M {image}; mkfs.ext4 -q {image}; losetup -f --show {image}"))
}

impl Machine {
    fn boot() -> Result<Self> {
        let systemd = Systemd::boot()?;
        install(&systemd, ALONE)?;
        systemd.exec(&["systemctl", "start", "xbeat-executor"])?;
        let executor = Executor::connect(&systemd.path(SOCKET), &json!({}))?;
        Ok(Self { systemd, executor, _disks: Disks })
    }

    fn shell(&self, script: &str) -> Result<String> {
        shell(&self.systemd, script)
    }

    fn disk(&self, name: &str) -> Result<String> {
        disk(&self.systemd, name)
    }

    /// Starts a program that has a file below `directory` open. Returns its process.
    fn user(&self, directory: &str) -> Result<String> {
        self.shell(&format!("cd {directory}; setsid sleep 7000 >used 2>&1 & echo $!"))
    }

    fn is_alive(&self, process: &str) -> Result<bool> {
        Ok(self.systemd.run(&["kill", "-0", process])?.status.success())
    }

    fn configure(&mut self, groups: &Value) -> Result<()> {
        self.executor = Executor::connect(&self.systemd.path(SOCKET), groups)?;
        Ok(())
    }

    /// Tells the executor to stop a group, and waits for the given state.
    fn stop(&mut self, group: &str, state: &str) -> Result<Value> {
        let report = self.executor.order_and_wait(group, "stop", state);
        if report.is_err() {
            eprintln!("{}", self.shell("journalctl --no-pager -o cat -u xbeat-executor | tail -50")?);
        }
        report
    }

    /// Stops a group, and checks that it is stuck because its disk is in use as `how` describes.
    fn expect_in_use(&mut self, group: &str, disk: &str, how: &str) -> Result<()> {
        let report = self.stop(group, "stuck")?;
        let expected =
            format!("uses {disk} {how}: if that is not the group's disk, name the disk by its UUID");
        ensure!(report["doubt"] == expected, "not {expected}: {report:#}");
        Ok(())
    }

    /// Stops a running group, and checks which processes were killed.
    fn free(&mut self, group: &str, disk: &str, ended: &[String], survivor: &str) -> Result<()> {
        self.stop(group, "atrest")?;
        for process in ended {
            ensure!(!self.is_alive(process)?, "{process} still has a file of {disk}");
        }
        ensure!(self.is_alive(survivor)?, "an unrelated process was killed");
        // The kernel does not detach a device that is still in use.
        self.shell(&format!("losetup -d {disk}; ! losetup {disk}")).map(drop)
    }
}

fn filesystem(name: &str, device: &str) -> Value {
    let settings =
        json!({ "device": device, "directory": format!("/srv/{name}"), "fstype": "ext4", "options": "" });
    service(name, &json!({ "filesystem": settings }))
}

fn reason(report: &Value) -> &str {
    report["services"][0]["failure"]["reason"].as_str().unwrap_or_default()
}

#[test]
fn a_disk_that_xbeat_did_not_mount_is_left_alone() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut machine = Machine::boot()?;
    let names = ["backup", "late", "lazy", "layers"];
    let disks = names.map(|name| machine.disk(name)).into_iter().collect::<Result<Vec<_>>>()?;
    for (name, disk) in names.iter().zip(&disks) {
        machine.shell(&format!("mkdir /mnt/{name}; mount {disk} /mnt/{name}"))?;
    }
    machine.shell(
        "cd /mnt/layers; mkdir low up work /srv/root
        mount -t overlay overlay -o lowerdir=low,upperdir=up,workdir=work /srv/root
        mkdir /srv/late; mount --bind /mnt/late /srv/late",
    )?;
    let directories = ["/mnt/backup", "/srv/late", "/mnt/lazy", "/srv/root"];
    let users =
        directories.map(|directory| machine.user(directory)).into_iter().collect::<Result<Vec<_>>>()?;
    machine.shell("umount -l /mnt/lazy /mnt/layers")?;
    machine.configure(&json!({
        "backup": [filesystem("backup", &disks[0])],
        "late": [filesystem("late", "/dev/disk/by-path/late")],
        "lazy": [filesystem("lazy", &disks[2])],
        "layers": [filesystem("layers", &disks[3])],
    }))?;
    machine.expect_in_use("backup", &disks[0], "at /mnt/backup")?;
    machine.expect_in_use(
        "lazy",
        &disks[2],
        &format!("by sleep (process {}), though it is unmounted", users[2]),
    )?;
    machine.expect_in_use("layers", &disks[3], "by no visible process, possibly a container")?;
    machine.stop("late", "atrest")?;
    let report = machine.executor.order_and_wait("late", "run", "failed")?;
    ensure!(reason(&report).contains("is mounted there already"), "{report:#}");
    machine.stop("late", "atrest")?;
    for user in &users {
        ensure!(machine.is_alive(user)?, "an unrelated process was killed");
    }
    machine.shell("mountpoint /mnt/backup; mountpoint /srv/late; mountpoint /srv/root")?;

    // Positive control: once the disks are unused, the groups stop cleanly.
    machine.shell(&format!("kill {}", users.join(" ")))?;
    machine
        .shell("for place in /mnt/backup /srv/root; do while ! umount $place; do sleep 0.1; done; done")?;
    for group in ["backup", "lazy", "layers"] {
        machine.executor.wait(group, "the disk to be free", |report| report["state"] == "atrest")?;
    }
    Ok(())
}

#[test]
fn unmounting_also_releases_bind_and_overlay_mounts() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut machine = Machine::boot()?;
    let names = ["bound", "copied", "lazy", "layers", "old"];
    let disks = names.map(|name| machine.disk(name));
    let disks: Vec<String> = disks.into_iter().collect::<Result<_>>()?;
    let groups: Value = names
        .iter()
        .zip(&disks)
        .map(|(name, disk)| ((*name).to_owned(), json!([filesystem(name, disk)])))
        .collect();
    machine.configure(&groups)?;
    for name in names {
        machine.executor.order_and_wait(name, "stop", "atrest")?;
        machine.executor.order_and_wait(name, "run", "running")?;
    }
    machine.shell("mkdir /srv/stranger /srv/data")?;
    let unrelated = machine.user("/srv/stranger")?;

    // The next executor still knows what the first one has mounted.
    machine.shell("systemctl restart xbeat-executor")?;
    machine.configure(&groups)?;
    machine.shell("mkdir /srv/bound/part; mount --bind /srv/bound/part /srv/data")?;
    let users = [machine.user("/srv/bound")?, machine.user("/srv/data")?];
    machine.free("bound", &disks[0], &users, &unrelated)?;

    // Simulates a container that inherited the mount, and does not use it.
    let idle =
        machine.shell("setsid unshare -m --propagation private sleep 7000 >/dev/null 2>&1 & echo $!")?;
    machine.shell(&format!("while ! grep -q sleep /proc/{idle}/comm; do sleep 0.1; done"))?;
    machine.free("copied", &disks[1], &[], &idle)?;

    let user = machine.user("/srv/lazy")?;
    machine.shell("umount -l /srv/lazy")?;
    machine.free("lazy", &disks[2], &[user], &unrelated)?;

    machine.shell(
        "cd /srv/layers; mkdir low up work /srv/root
        mount -t overlay overlay -o lowerdir=/srv/layers/low,upperdir=/srv/layers/up,workdir=/srv/layers/work /srv/root",
    )?;
    let container = machine.user("/srv/root")?;
    machine.free("layers", &disks[3], &[container], &unrelated)?;

    // The record of the mounts is lost.
    machine
        .shell("systemctl stop xbeat-executor; rm /run/xbeat/xbeat.mounts; systemctl start xbeat-executor")?;
    machine.configure(&groups)?;
    let user = machine.user("/srv/old")?;
    machine.free("old", &disks[4], &[user], &unrelated)
}

#[test]
fn a_standby_with_another_disk_at_the_same_path_is_not_fenced() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let _disks = Disks;
    let machines = Machines::pair(None)?;
    for machine in machines.running() {
        install(machine, PAIR)?;
        machine.write("/usr/local/sbin/off", OFF)?;
        let disk = disk(machine, "sdb1")?;
        shell(machine, &format!("cp -a {disk} /dev/sdb1; mkdir -p /backup /srv/db"))?;
        // systemd does this at boot, except in a container.
        shell(machine, "mount --make-rshared /; chmod +x /usr/local/sbin/off; touch /srv/shots")?;
    }
    let [alpha, beta] = machines.all()?;
    let user = shell(beta, "mount /dev/sdb1 /backup; cd /backup; setsid sleep 7000 >used 2>&1 & echo $!")?;
    for machine in machines.running() {
        shell(machine, "systemctl start xbeat-executor xbeat")?;
    }
    let warning =
        "beta uses /dev/sdb1 at /backup: if that is not the group's disk, name the disk by its UUID";
    wait_for_group(beta, "beta to report its disk", |group| {
        group["services"]["reason"].as_str().is_some_and(|reason| reason.contains(warning))
    })?;
    clock::pause(FENCING_WAIT)?;
    for machine in machines.running() {
        println!("{}", shell(machine, "xbeat status || true")?);
        ensure!(shell(machine, "cat /srv/shots")?.is_empty(), "a node was fenced");
    }
    shell(beta, &format!("kill -0 {user}; mountpoint /backup"))?;
    let printed = shell(beta, "xbeat check; xbeat reload 2>&1")?;
    for warning in
        ["mounted on /backup: xbeat does not touch it", "/dev/sdb1 may be another disk after a boot"]
    {
        ensure!(
            printed.matches(warning).count() == 2,
            "check and reload do not both say {warning}: {printed}"
        );
    }

    // Positive control: once the disk is free, the group starts.
    shell(beta, &format!("kill {user}; while ! umount /backup; do sleep 0.1; done"))?;
    let served = wait_for_group(alpha, "the group", |group| group["state"] == "serving");
    if served.is_err() {
        println!("{}", shell(beta, "xbeat status || true; journalctl -u xbeat-executor | tail -30")?);
    }
    shell(alpha, "mountpoint /srv/db")?;
    served.map(drop)
}

#[test]
fn a_node_that_lacks_the_disk_reports_it_before_a_failover() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = Machines::pair(None)?;
    let beta = machines.get(1)?;
    beta.write("/usr/local/sbin/off", OFF)?;
    shell(beta, "chmod +x /usr/local/sbin/off")?;
    let config = PAIR.replace("/dev/sdb1", "LABEL=absent").replace("[cluster]", "[cluster]\nnode = \"beta\"");
    install(beta, &config)?;
    beta.exec(&["systemctl", "start", "xbeat"])?;
    assert_eq!(machines.wait_problem(1, Code::DiskMissing)?.details["device"], "LABEL=absent");
    Ok(())
}
