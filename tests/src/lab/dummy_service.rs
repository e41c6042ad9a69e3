//! Provides a dummy service for nodes without systemd: an init script whose daemon only sleeps.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use nix::unistd::Pid;
use serde_json::Value;

use super::TIMEOUT;
use super::clock;
use super::cluster::Cluster;
use super::config::GROUP;
use super::upgrade::replace_binary;

/// `status` checks the daemon's state, since nothing may reap it. Its command line would be empty during `exec`.
pub const SCRIPT: &str = r#"#!/bin/sh
pid=$(cat "$0.pid" 2>/dev/null)
case $1 in
start) sleep 10000 >/dev/null 2>&1 & echo $! >"$0.pid" ;;
stop) [ -z "$pid" ] || kill "$pid" 2>/dev/null; rm -f "$0.pid" ;;
status) [ -n "$pid" ] && grep -q '^State:.[^ZX]' "/proc/$pid/status" 2>/dev/null || exit 3 ;;
esac
"#;

/// Adds the service to the first group, for this node.
pub fn add(cluster: &Cluster, node: usize) -> Result<()> {
    let script = script(cluster, node)?;
    replace_binary(&script, SCRIPT.as_bytes())?;
    let service = format!(
        "[[group.resource]]\ntype = \"lsb\"\nservice = \"{}\"\nexclusive = true\n[control]",
        script.display()
    );
    cluster.edit_config(node, |text| text.replace("[control]", &service))
}

pub fn script(cluster: &Cluster, node: usize) -> Result<PathBuf> {
    Ok(cluster.agent(node)?.directory().join("sleeper"))
}

/// Returns the process that the script has started.
pub fn process(cluster: &Cluster, node: usize) -> Result<Pid> {
    let text = fs::read_to_string(script(cluster, node)?.with_extension("pid"))?;
    Ok(Pid::from_raw(text.trim().parse()?))
}

/// Waits until `predicate` holds for the group's services in the node's status.
pub fn wait(cluster: &Cluster, node: usize, what: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
    clock::wait_for(what, TIMEOUT, || {
        let mut status = cluster.agent(node)?.status()?;
        let mut groups = status["groups"].as_array_mut().context("status lists no groups")?.iter_mut();
        let group = groups.find(|group| group["name"] == GROUP).context("no such group")?;
        Ok(Some(group["services"].take()).filter(&predicate))
    })
}
