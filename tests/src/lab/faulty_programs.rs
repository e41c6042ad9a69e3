//! Provides a service, a health check and a fence device that fail on a test's request.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::cluster::Cluster;

/// The start of each script. All nodes share the scripts, since their configurations must be equal. The shell
/// function `maybe_fail` makes an action fail if a file exists for that action and this node.
const PREAMBLE: &str = r#"#!/bin/sh
me="$0.$(readlink /proc/self/ns/net)"
maybe_fail() { [ ! -e "$me.$1" ] || { cat "$me.$1" >&2; exit 1; }; }
"#;
const SERVICE: &str = r#"maybe_fail "$1"
pid=$(cat "$me.pid" 2>/dev/null)
case $1 in
start) [ ! -e "$me.slow" ] || sleep 2; sleep 10000 >/dev/null 2>&1 & echo $! >"$me.pid" ;;
stop) [ -z "$pid" ] || kill "$pid" 2>/dev/null; rm -f "$me.pid" ;;
status) [ -n "$pid" ] && grep -q '^State:.[^ZX]' "/proc/$pid/status" 2>/dev/null || exit 3 ;;
esac
"#;
const CHECK: &str = "maybe_fail fails\n[ ! -e \"$me.hangs\" ] || sleep 100\n";
const DEVICE: &str = r#"[ "$1 $2" = "-o metadata" ] || maybe_fail unreachable
echo '<resource-agent name="device"><parameters/><actions><action name="off"/><action name="monitor"/></actions></resource-agent>'
"#;

/// Installs the programs `sleeper`, `check` and `device` where all nodes find them.
pub fn install(cluster: &Cluster) -> Result<()> {
    for (name, text) in [("sleeper", SERVICE), ("device", DEVICE), ("check", CHECK)] {
        let path = cluster.scratch().root().join(name);
        fs::write(&path, PREAMBLE.to_owned() + text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Makes an action of the node's program fail from now on, with `message`.
pub fn inject_failure(
    cluster: &Cluster,
    node: usize,
    program: &str,
    action: &str,
    message: &str,
) -> Result<()> {
    fs::write(file(cluster, node, program, action)?, message).context("cannot write the failure file")
}

/// Undoes [`inject_failure`].
pub fn clear_failure(cluster: &Cluster, node: usize, program: &str, action: &str) -> Result<()> {
    fs::remove_file(file(cluster, node, program, action)?).context("no failure was injected")
}

/// Kills the service on a node. Returns whether it was running.
pub fn kill_service(cluster: &Cluster, node: usize) -> Result<bool> {
    signal_service(cluster, node, Signal::SIGKILL)
}

/// Sends a signal to the service on a node. Returns whether it was running.
pub fn signal_service(cluster: &Cluster, node: usize, signal: Signal) -> Result<bool> {
    let Ok(pid) = fs::read_to_string(file(cluster, node, "sleeper", "pid")?) else { return Ok(false) };
    let Ok(pid) = pid.trim().parse() else { return Ok(false) };
    Ok(kill(Pid::from_raw(pid), signal).is_ok())
}

/// Returns the path of a per-node file of a program.
fn file(cluster: &Cluster, node: usize, program: &str, name: &str) -> Result<PathBuf> {
    let output = cluster.host(node)?.command("readlink").arg("/proc/self/ns/net").output()?;
    let namespace = String::from_utf8(output.stdout)?;
    Ok(cluster.scratch().root().join(format!("{program}.{}.{name}", namespace.trim())))
}
