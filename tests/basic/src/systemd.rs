//! Tests services that are systemd units, while sockets, timers, packages and operators also start and stop
//! them.

use std::process::Stdio;
use std::time::Duration;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::clock;
use agent_tests::lab::installation::{ALONE, WEB, install, wait_for_group};
use agent_tests::lab::machines::Machines;
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Result, ensure};
use serde_json::Value;

const RESOURCE: &str = r#"
[[group.resource]]
type = "systemd"
unit = "web"
exclusive = false
"#;
/// A unit that records which version runs. It accepts no connections, so it closes the socket that systemd
/// passes.
const SERVICE: &str = "[Service]\nRestart=always\nExecStart=sh -c 'cat /etc/web-version >/run/web-version; exec sleep infinity 3<&-'\n";
const SOCKET: &str = "[Socket]\nListenStream=127.0.0.1:80\n[Install]\nWantedBy=sockets.target\n";
/// Every second.
const TIMER: &str = "[Timer]\nOnCalendar=*:*:*\nAccuracySec=1ms\n[Install]\nWantedBy=timers.target\n";
const UNITS: &str = "web.service web.socket web.timer";
/// A hook that starts a daemon whenever this node takes the group, as keepalived's notify scripts do.
const HOOK: &str = r#"
[[hook]]
on = ["group"]
run = ["/bin/sh", "-c", "[ $XBEAT_TO != serving ] || sleep 12345 &"]
user = "nobody"
"#;
/// A socket does not listen for a service that runs already.
const START: &str = "systemctl start web.socket; systemctl start web.service web.timer";

/// Installs the service, which starts at boot and in three other ways, and the agent.
fn prepare(machine: &Systemd, config: &str) -> Result<()> {
    let service = SERVICE.to_owned() + "[Install]\nWantedBy=multi-user.target\n";
    for (unit, text) in [("service", &*service), ("socket", SOCKET), ("timer", TIMER)] {
        machine.write(&format!("/etc/systemd/system/web.{unit}"), text)?;
    }
    machine.write("/etc/web-version", "1")?;
    install(machine, config)?;
    shell(machine, &format!("systemctl enable {UNITS}; {START}")).map(drop)
}

fn shell(machine: &Systemd, script: &str) -> Result<String> {
    machine.exec(&["bash", "-ec", script])
}

/// Makes a package of the service at `/srv/web.deb`. The old one stops the service before it is replaced, as those of Debian do.
fn pack(machine: &Systemd, version: &str) -> Result<()> {
    let control = format!(
        "Package: web\nVersion: {version}\nArchitecture: all\nMaintainer: nobody\nDescription: a service\n"
    );
    machine.write("/srv/web/DEBIAN/control", &control)?;
    machine.write("/srv/web/DEBIAN/prerm", "#!/bin/sh\nsystemctl stop web\n")?;
    machine.write("/srv/web/DEBIAN/preinst", "#!/bin/sh\nsleep 2\n")?;
    machine.write(
        "/srv/web/DEBIAN/postinst",
        "#!/bin/sh\nset -e\nsystemctl daemon-reload\nsystemctl start web\n",
    )?;
    machine.write("/srv/web/etc/web-version", version)?;
    shell(machine, "chmod 755 /srv/web/DEBIAN/p*; dpkg-deb --build /srv/web /srv/web.deb").map(drop)
}

fn states(machine: &Systemd) -> Result<String> {
    shell(machine, &format!("systemctl show --value -p ActiveState {UNITS} | xargs"))
}

/// Returns whether the socket unit's port accepts connections.
fn listens(machine: &Systemd) -> Result<bool> {
    Ok(machine.run(&["bash", "-c", "echo >/dev/tcp/127.0.0.1/80"])?.status.success())
}

fn wait_running(machine: &Systemd) -> Result<Value> {
    let runs = |group: &Value| group["state"] == "serving" && group["services"]["state"] == "running";
    wait_for_group(machine, "a service that runs", runs)
}

/// Returns the status of the service on this machine.
fn shown(machine: &Systemd) -> Result<Value> {
    let status: Value = serde_json::from_str(&machine.exec(&["xbeat", "status", "--json"])?)?;
    Ok(status["groups"][0]["services"]["list"][0].clone())
}

fn wait_shown(machine: &Systemd, state: &str, note: &str) -> Result<()> {
    clock::wait_for(&format!("a service that is {state}: {note}"), TIMEOUT, || {
        let shown = shown(machine)?;
        let matches = shown["state"] == state && shown["note"].as_str().unwrap_or_default().contains(note);
        Ok(matches.then_some(()))
    })
}

/// Waits until `count` daemons of the hook run, and `status` reports them.
fn wait_daemons(machine: &Systemd, count: usize) -> Result<()> {
    clock::wait_for(&format!("{count} daemons of the hook"), TIMEOUT, || {
        let status: Value = serde_json::from_str(&machine.exec(&["xbeat", "status", "--json"])?)?;
        let running = shell(machine, "pgrep -u nobody -fx 'sleep 12345' | wc -l")?;
        Ok((status["hooks"][0]["background"] == count && running == count.to_string()).then_some(()))
    })
}

fn wait_failure(machine: &Systemd, reason: &str) -> Result<()> {
    clock::wait_for(reason, TIMEOUT, || {
        let shown = shown(machine)?["failure"].to_string();
        Ok(shown.contains(reason).then_some(()))
    })
}

#[test]
fn managed_units_do_not_start_at_boot_and_removed_ones_are_released() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    prepare(&machine, &[ALONE, WEB, RESOURCE, HOOK].concat())?;
    // The executor releases the units if it sees a disabled agent exit.
    machine.exec(&["systemctl", "enable", "--now", "xbeat"])?;
    wait_running(&machine)?;
    wait_daemons(&machine, 1)?;

    // After a boot /run is empty, and systemd starts units before the executor runs.
    let boot = "systemctl stop xbeat xbeat-executor
        rm -r /run/xbeat /run/systemd/system/web.*.d
        systemctl daemon-reload";
    shell(&machine, &format!("{boot}; {START}"))?;
    ensure!(states(&machine)? == "inactive inactive inactive", "after a boot: {}", states(&machine)?);
    let why = machine.exec(&["journalctl", "-q", "-o", "cat", "-u", "web.service"])?;
    ensure!(why.contains("ConditionPathExists=/run/xbeat/may-start/web.service"), "{why}");
    // The manual override that the drop-in documents.
    shell(
        &machine,
        "mkdir -p /run/xbeat/may-start/web.service; systemctl start web; systemctl is-active web",
    )?;

    machine.exec(&["systemctl", "start", "xbeat"])?;
    wait_running(&machine)?;
    wait_daemons(&machine, 2)?;
    machine.write("/etc/xbeat/xbeat.toml", &[ALONE, WEB].concat())?;
    let process = "systemctl show --value -p MainPID web";
    let before = shell(&machine, process)?;
    let output = machine.exec(&["xbeat", "reload"])?;
    ensure!(
        output.contains("web keeps running unmanaged on this node")
            && output.contains("`systemctl stop web`"),
        "{output}"
    );
    clock::wait_for("the units to become unmanaged", TIMEOUT, || {
        let left = machine.run(&["sh", "-c", "ls /run/systemd/system /etc/xbeat/at-boot | grep web"])?;
        Ok((!left.status.success()).then_some(()))
    })?;
    ensure!(before != "0" && shell(&machine, process)? == before, "the service was interrupted");
    // The timer may start the service before its socket, which then cannot start.
    shell(&machine, &format!("systemctl stop {UNITS}; {START}"))?;
    ensure!(states(&machine)? == "active active active", "{}", states(&machine)?);
    Ok(())
}

#[test]
fn a_package_upgrade_runs_the_new_version_without_a_failure() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    prepare(&machine, &[ALONE, WEB, RESOURCE].concat())?;
    // Else the timer would start it in the middle of the upgrade.
    machine.exec(&["systemctl", "disable", "--now", "web.timer", "web.socket"])?;
    machine.exec(&["systemctl", "start", "xbeat"])?;
    wait_running(&machine)?;
    pack(&machine, "2")?;
    machine.exec(&["dpkg", "--install", "/srv/web.deb"])?;
    pack(&machine, "3")?;
    let install = ["dpkg", "--install", "/srv/web.deb"];
    let mut upgrade = machine.command(&install).stdin(Stdio::null()).spawn()?;
    wait_shown(&machine, "stopped", "packages are being installed")?;
    ensure!(upgrade.wait()?.success(), "the package cannot be installed");

    let status = wait_running(&machine)?;
    ensure!(machine.exec(&["cat", "/run/web-version"])? == "3", "the old version runs");
    let services = &status["groups"][0]["services"];
    ensure!(services["restarts_left"] == 3 && services["list"][0]["failures"] == 0, "{services}");

    // systemd does not start the unit, so its last exit status is not the cause.
    let drop_in = "/etc/systemd/system/web.service.d/a.conf";
    machine.write(drop_in, "[Unit]\nConditionPathExists=/srv/key\n")?;
    shell(&machine, "systemctl daemon-reload; systemctl kill -s KILL web")?;
    wait_failure(&machine, "ConditionPathExists=/srv/key is not met")?;
    machine.write(drop_in, "[Unit]\nRequires=data.service\nAfter=data.service\n")?;
    machine.write("/etc/systemd/system/data.service", "[Service]\nType=oneshot\nExecStart=false\n")?;
    shell(&machine, "systemctl daemon-reload; xbeat cleanup web")?;
    wait_failure(&machine, "it needs data.service, which has failed")?;
    // As nginx does with a mistake in its configuration. Its main program has no exit code then.
    machine.write(drop_in, "[Service]\nExecStartPre=/bin/sh -c 'exit 3'\n")?;
    shell(&machine, "systemctl daemon-reload; xbeat cleanup web")?;
    wait_failure(&machine, "its ExecStartPre= (/bin/sh) ended with exit code 3")?;

    // `check` reports in advance what would not run.
    machine.write(drop_in, "[Service]\nType=oneshot\nExecStart=\nExecStart=true\n")?;
    shell(&machine, "systemctl daemon-reload; xbeat cleanup web")?;
    wait_failure(&machine, "web.service has Type=oneshot")?;
    let checked = machine.exec(&["xbeat", "check"])?;
    ensure!(checked.contains("add RemainAfterExit=yes"), "{checked}");
    machine.write(drop_in, "[Unit]\nConditionPathExists=/srv/key\n")?;
    shell(&machine, "systemctl daemon-reload")?;
    let checked = machine.exec(&["xbeat", "check"])?;
    ensure!(checked.contains("ConditionPathExists=/srv/key is not met"), "{checked}");
    shell(&machine, "touch /srv/key")?;
    let checked = machine.exec(&["xbeat", "check"])?;
    ensure!(checked.contains("web.service") && !checked.contains("is not met"), "{checked}");
    Ok(())
}

#[test]
fn systemctl_isolate_leaves_managed_units_running() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    machine.write("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")?;
    machine.write(
        "/etc/systemd/system/only.target",
        "[Unit]\nAllowIsolate=yes\nWants=xbeat.service dbus.service\n",
    )?;
    install(&machine, &[ALONE, WEB, RESOURCE].concat())?;
    machine.exec(&["systemctl", "start", "xbeat"])?;
    wait_running(&machine)?;
    let process = "systemctl show --value -p MainPID web";
    let before = shell(&machine, process)?;
    shell(&machine, "systemctl isolate only.target")?;
    ensure!(shell(&machine, process)? == before, "the service was stopped");
    Ok(())
}

/// Debian's init functions make such a script succeed, and do nothing.
#[test]
fn an_init_script_whose_unit_is_masked_does_not_count_as_running() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    machine.write("/etc/init.d/legacy", "#!/bin/sh\nexit 0\n")?;
    shell(&machine, "chmod +x /etc/init.d/legacy; systemctl mask legacy")?;
    let resource = "[[group.resource]]\ntype = \"lsb\"\nservice = \"legacy\"\nexclusive = false\n";
    install(&machine, &[ALONE, WEB, resource].concat())?;
    let checked = machine.exec(&["xbeat", "check"])?;
    ensure!(checked.contains("legacy.service is masked"), "{checked}");
    machine.exec(&["systemctl", "start", "xbeat"])?;
    wait_for_group(&machine, "a group that fails", |group| group["progress"] == "failed")?;
    let status = String::from_utf8(machine.run(&["xbeat", "status"])?.stdout)?;
    ensure!(status.contains("systemctl unmask legacy.service"), "{status}");
    Ok(())
}

#[test]
fn status_shows_the_log_of_a_failed_unit_only_to_its_caller() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    machine.write(
        "/etc/systemd/system/web.service",
        "[Service]\nType=forking\nExecStart=sh -c 'echo address in use >&2; exit 1'\n",
    )?;
    let resource = "[[group.resource]]\ntype = \"systemd\"\nunit = \"web\"\nexclusive = false\n";
    install(&machine, &[ALONE, WEB, resource].concat())?;
    machine.exec(&["systemctl", "start", "xbeat"])?;
    clock::wait_until("the unit's own error", || {
        let status = String::from_utf8(machine.run(&["xbeat", "status"])?.stdout)?;
        Ok(status.contains("\n  web.service: address in use\n"))
    })?;
    let json = machine.exec(&["xbeat", "status", "--json"])?;
    ensure!(!json.contains("address in use"), "{json}");
    Ok(())
}

/// The timer replaces a crontab entry.
#[test]
fn a_timer_runs_only_while_its_group_is_served() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machine = Systemd::boot()?;
    machine.write(
        "/etc/systemd/system/job.service",
        "[Service]\nType=oneshot\nExecStart=sh -c 'echo >>/run/jobs'\n",
    )?;
    machine.write("/etc/systemd/system/job.timer", "[Timer]\nOnCalendar=*:*:*\nAccuracySec=1ms\n")?;
    install(&machine, &[ALONE, WEB, &RESOURCE.replace("\"web\"", "\"job.timer\"")].concat())?;
    machine.exec(&["systemctl", "start", "xbeat"])?;
    let count =
        || Ok::<_, anyhow::Error>(shell(&machine, "cat /run/jobs 2>/dev/null | wc -l")?.parse::<u32>()?);
    let wait_more = |than: u32| {
        clock::wait_for("another run of the job", TIMEOUT, || Ok((count()? > than).then_some(())))
    };
    wait_running(&machine)?;
    wait_more(1)?;
    machine.exec(&["systemctl", "stop", "xbeat"])?;
    clock::wait_for("the timer to stop", TIMEOUT, || {
        Ok((shell(&machine, "systemctl is-active job.timer || true")? == "inactive").then_some(()))
    })?;
    let before = count()?;
    clock::pause(Duration::from_secs(3))?;
    ensure!(count()? <= before + 1, "the job still runs");
    machine.exec(&["systemctl", "start", "xbeat"])?;
    wait_more(before + 1)
}

/// The smoke test, which runs in the default tier.
mod smoke {
    use super::*;

    #[test]
    fn a_managed_unit_can_start_only_on_the_holder() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let machines = Machines::pair(None)?;
        let config = [ALONE, WEB, RESOURCE].concat().replace("10.0.0.", "10.77.0.");
        let start = |node, name: &str| -> Result<&Systemd> {
            let machine = machines.get(node)?;
            prepare(machine, &config.replace("node = \"alpha\"", &format!("node = \"{name}\"")))?;
            machine.exec(&["systemctl", "start", "xbeat"])?;
            Ok(machine)
        };
        let alpha = start(0, "alpha")?;
        wait_running(alpha)?;
        let beta = start(1, "beta")?;
        wait_for_group(alpha, "a second node", |group| group["ready"][0] == "beta")?;
        wait_shown(beta, "stopped", "")?;

        let here = |machine: &Systemd, other: &Systemd| -> Result<()> {
            wait_running(machine)?;
            ensure!(states(machine)? == "active active active" && listens(machine)?, "{}", states(machine)?);
            ensure!(states(other)? == "inactive inactive inactive" && !listens(other)?, "{}", states(other)?);
            Ok(())
        };
        here(alpha, beta)?;
        pack(beta, "2")?;
        shell(beta, &format!("{START}; dpkg --install /srv/web.deb; systemctl restart {UNITS}"))?;
        here(alpha, beta)?;

        alpha.exec(&["xbeat", "standby", "web"])?;
        here(beta, alpha)?;
        alpha.exec(&["xbeat", "takeover", "web"])?;
        here(alpha, beta)?;

        // In maintenance mode operators may start anything, and it is reported afterwards. xbeat restarts
        // nothing, so systemd does.
        let restart = "systemctl show --value -p Restart web";
        ensure!(shell(alpha, restart)? == "no", "systemd hides failures");
        alpha.exec(&["xbeat", "maintenance", "on"])?;
        clock::wait_for("systemd to restart it", TIMEOUT, || {
            Ok((shell(alpha, restart)? == "always").then_some(()))
        })?;
        shell(alpha, "systemctl kill -s KILL web")?;
        clock::wait_for("the service to run again", TIMEOUT, || {
            let restarts = shell(alpha, "systemctl show --value -p NRestarts -p ActiveState web | xargs")?;
            Ok((restarts == "1 active").then_some(()))
        })?;
        clock::wait_for("beta to allow it", TIMEOUT, || {
            shell(beta, "systemctl start web")?;
            Ok(states(beta)?.starts_with("active").then_some(()))
        })?;
        let remedy = "Run `systemctl stop web.service`";
        wait_shown(beta, "running", remedy)?;
        alpha.exec(&["xbeat", "maintenance", "off"])?;
        wait_running(alpha)?;
        clock::wait_for("xbeat to restart it", TIMEOUT, || {
            Ok((shell(alpha, restart)? == "no").then_some(()))
        })?;
        wait_shown(beta, "running", remedy)?;
        let status = beta.exec(&["xbeat", "status"])?;
        ensure!(status.contains(remedy), "{status}");
        shell(beta, "systemctl stop web")?;
        wait_shown(beta, "stopped", "")?;
        here(alpha, beta)
    }
}
