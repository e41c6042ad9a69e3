//! Runs xbeat for the databases benchmark, with `type = "postgresql"`, `"mariadb"` or `"mysql"`.

use std::fs;
use std::path::Path;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::machines::{Machines, SERVERS};
use agent_tests::lab::mariadb::{Cluster, Server};
use agent_tests::lab::postgresql::{Databases, GROUP, Settings};
use anyhow::Result;

use super::Manager;

/// `server`: `None` for PostgreSQL.
pub(super) fn start(program: &Path, server: Option<Server>, synchronous: bool) -> Result<Box<dyn Manager>> {
    Ok(match server {
        None => Box::new(start_postgresql(program, synchronous)?),
        Some(server) => Box::new(Cluster::start_release(server, settings(synchronous), program)?),
    })
}

pub(super) fn start_postgresql(program: &Path, synchronous: bool) -> Result<Databases> {
    let pair = Databases::single(settings(synchronous), SERVERS.len())?;
    pair.join_with(program)?;
    pair.wait_healthy()?;
    Ok(pair)
}

pub(super) fn start_mariadb_without_recovery() -> Result<Cluster> {
    const FILE: &str = "/etc/xbeat/xbeat.toml";
    let cluster = Cluster::start_release(Server::Mariadb, settings(true), &xbeat_binary()?)?;
    for machine in cluster.machines.running() {
        machine.write(FILE, &(fs::read_to_string(machine.path(FILE))? + "recovery_timeout = \"100ms\"\n"))?;
    }
    cluster.machines.running().try_for_each(|machine| machine.exec(&["xbeat", "reload"]).map(drop))?;
    Ok(cluster)
}

const fn settings(synchronous: bool) -> Settings {
    Settings { synchronous, keepalive_ms: 20, deadtime_ms: 100 }
}

impl Manager for Databases {
    fn machines(&mut self) -> &mut Machines {
        &mut self.machines
    }

    fn boot(&mut self, node: usize) -> Result<()> {
        Self::boot(self, node)
    }

    fn healthy_primary(&self) -> Result<Option<usize>> {
        Self::holder_if_healthy(self)
    }

    fn serves(&self, node: usize) -> Result<bool> {
        Ok(self.group(node)?["state"] == "serving")
    }

    fn switch_over_to(&self, node: usize) -> Result<()> {
        run_command(&self.machines, node, "takeover")
    }

    fn clear_failures(&self) -> Result<()> {
        SERVERS.into_iter().try_for_each(|node| run_command(&self.machines, node, "cleanup"))
    }
}

impl Manager for Cluster {
    fn machines(&mut self) -> &mut Machines {
        &mut self.machines
    }

    fn boot(&mut self, node: usize) -> Result<()> {
        Self::boot(self, node)
    }

    fn healthy_primary(&self) -> Result<Option<usize>> {
        Self::holder_if_healthy(self)
    }

    fn serves(&self, node: usize) -> Result<bool> {
        Ok(self.group(node)?["state"] == "serving")
    }

    fn switch_over_to(&self, node: usize) -> Result<()> {
        run_command(&self.machines, node, "takeover")
    }

    fn clear_failures(&self) -> Result<()> {
        SERVERS.into_iter().try_for_each(|node| run_command(&self.machines, node, "cleanup"))
    }
}

fn run_command(machines: &Machines, node: usize, command: &str) -> Result<()> {
    machines.get(node)?.exec(&["xbeat", command, GROUP]).map(drop)
}
