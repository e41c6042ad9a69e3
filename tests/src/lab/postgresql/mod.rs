//! Runs PostgreSQL on two or three machines under xbeat. [`Machines`] provides the machines and their faults,
//! and [`Writers`] the clients.

pub mod doc_commands;
mod impostor;
pub mod privilege_separation;
mod writers;

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

pub use self::impostor::Impostor;
pub use self::writers::{Database, Row, TABLE, USER, Writers};
use super::agent::xbeat_binary;
use super::clock::{self, TIMEOUT};
use super::installation;
use super::machines::{Machines, NODES};
use super::routed::Routing;
use super::systemd::Systemd;

/// The virtual IP of the database.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
pub const GROUP: &str = "db";
/// Poll interval for conditions that start programs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const MANUAL: &str = include_str!("../../../../docs/postgresql.md");
/// Opens a Debian default server to network clients. Its data is moved from the image to the machine's
/// writable layer, where a directory can be renamed.
const SERVER: &str = "\
cd /var/lib/postgresql/*
mv main moved
mv moved main
cd /etc/postgresql/*/main
echo \"listen_addresses = '*'\" >conf.d/network.conf
echo \"host all $0 10.77.0.0/24 trust\" >>pg_hba.conf";
/// Creates the replication role, with the privileges that the manual lists.
const ROLE: &str = "\
CREATE ROLE xbeat LOGIN REPLICATION;
GRANT pg_checkpoint TO xbeat;
GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text), \
pg_read_binary_file(text, bigint, bigint, boolean) TO xbeat";
const STATE: &str = "xbeat status; journalctl -q -o short-precise -n 60 -u xbeat -u xbeat-executor";
const ACCESS: &str =
    "echo 'host all,replication xbeat 10.77.0.0/24 trust' >>$(echo /etc/postgresql/*/main/pg_hba.conf)";
/// Admits the clients and the replicas from other racks.
const ROUTED_ACCESS: &str =
    "echo 'host all,replication all 10.0.0.0/8 trust' >>$(echo /etc/postgresql/*/main/pg_hba.conf)";

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub synchronous: bool,
    pub keepalive_ms: u64,
    pub deadtime_ms: u64,
}

/// A PostgreSQL primary and its replicas.
pub struct Databases {
    pub machines: Machines,
    settings: Settings,
    /// Number of machines with a database. The others are witnesses.
    count: usize,
    /// Number of machines with xbeat.
    nodes: usize,
}

impl Databases {
    /// Starts two database nodes and a witness.
    pub fn pair(settings: Settings) -> Result<Self> {
        Self::start(settings, 2)
    }

    /// Starts a server on alpha, and makes the others its replicas.
    pub fn start(settings: Settings, count: usize) -> Result<Self> {
        let databases = Self::single(settings, count)?;
        databases.join()?;
        databases.wait_healthy()?;
        Ok(databases)
    }

    /// Starts a server on alpha. The others become its replicas after [`Databases::join`].
    pub fn single(settings: Settings, count: usize) -> Result<Self> {
        let layer = |node| (node < count).then_some("databases");
        Self::single_on(Machines::boot_all([0, 1, 2].map(layer))?, settings, count)
    }

    pub fn single_on(machines: Machines, settings: Settings, count: usize) -> Result<Self> {
        single_server(machines.get(0)?)?;
        Ok(Self { machines, settings, count, nodes: NODES.len() })
    }

    /// Leaves out the witness, so that the cluster consists of the database nodes.
    #[must_use]
    pub const fn without_witness(mut self) -> Self {
        self.nodes = self.count;
        self
    }

    /// Boots machines on which xbeat is not configured yet. Alpha has a server that is in use.
    pub fn standalone() -> Result<Self> {
        let machines = Machines::boot_all([Some("databases"); 3])?;
        doc_commands::set_up_ssh(&machines)?;
        single_server(machines.get(0)?)?;
        (0..NODES.len()).try_for_each(|node| installation::install_package(machines.get(node)?))?;
        let settings = Settings { synchronous: true, keepalive_ms: 0, deadtime_ms: 0 };
        Ok(Self { machines, settings, count: 2, nodes: NODES.len() })
    }

    /// Turns the server into a pair, with the commands of the manual.
    pub fn run_manual_setup(&self) -> Result<()> {
        self.run_manual_section("From one server to a pair")?;
        if self.wait_healthy()? != 0 {
            // On a busy machine, alpha's agent may have taken longer to restart than beta waited.
            ensure!(
                self.group(1)?["last_move"]["cause"] == "silent",
                "another node serves: {}",
                self.describe()
            );
            self.machines.get(0)?.exec(&["xbeat", "takeover", "--all"])?;
            self.wait_holder(0)?;
        }
        Ok(())
    }

    pub fn run_manual_section(&self, title: &str) -> Result<()> {
        doc_commands::run_section(MANUAL, title, &self.machines).with_context(|| self.describe())
    }

    /// Installs xbeat on all machines. Alpha has a server with data, and the others are cloned from it.
    pub fn join(&self) -> Result<()> {
        self.join_with(&xbeat_binary()?)
    }

    /// Like [`Databases::join`], with another release.
    pub fn join_with(&self, program: &Path) -> Result<()> {
        prepare_replication(&self.machines, self.count)?;
        let mut config = self.configuration(&data_directory(self.machines.get(0)?)?);
        if let Some(fabric) = self.machines.fabric() {
            config = fabric.routing.convert(&config, self.count);
        }
        for node in 0..self.nodes {
            let machine = self.machines.get(node)?;
            installation::install(machine, &config)?;
            machine.copy(program, "/usr/sbin/xbeat")?;
            machine.exec(&["systemctl", "start", "xbeat"])?;
        }
        Ok(())
    }

    /// Adds sections to the configuration of all nodes.
    pub fn add(&self, sections: &str) -> Result<()> {
        const FILE: &str = "/etc/xbeat/xbeat.toml";
        for node in 0..self.nodes {
            let machine = self.machines.get(node)?;
            let text = fs::read_to_string(machine.path(FILE))? + sections;
            machine.write(FILE, &text)?;
        }
        (0..self.nodes).try_for_each(|node| self.machines.get(node)?.exec(&["xbeat", "reload"]).map(drop))
    }

    fn configuration(&self, directory: &str) -> String {
        let Settings { synchronous, keepalive_ms, deadtime_ms } = self.settings;
        let [alpha, beta, gamma] = NODES;
        let is_witness = self.count < NODES.len();
        let (third, peer) = if self.nodes == NODES.len() {
            let third = format!("[[node]]\nname = \"{gamma}\"\nwitness = {is_witness}");
            (third, format!(", {gamma} = \"10.77.0.3\""))
        } else {
            ("[quorum]\npolicy = \"two-node\"\ntie_break = \"always\"".to_owned(), String::new())
        };
        format!(
            r#"
[cluster]
name = "shop"
[[node]]
name = "{alpha}"
[[node]]
name = "{beta}"
{third}
[timing]
keepalive = "{keepalive_ms}ms"
deadtime = "{deadtime_ms}ms"
[[link]]
type = "ucast"
interface = "eth0"
peers = {{ {alpha} = "10.77.0.1", {beta} = "10.77.0.2"{peer} }}
[[group]]
name = "{GROUP}"
[[group.resource]]
address = "{ADDRESS}/24"
[[group.resource]]
type = "postgresql"
directory = "{directory}"
synchronous = {synchronous}
"#
        )
    }

    /// Boots a machine after a power loss, and starts its enabled units: PostgreSQL and xbeat.
    pub fn boot(&mut self, node: usize) -> Result<()> {
        self.machines.boot(node)?;
        self.machines.get(node)?.exec(&["systemctl", "start", "postgresql", "xbeat"]).map(drop)
    }

    /// Returns the number of machines with xbeat.
    pub const fn nodes(&self) -> usize {
        self.nodes
    }

    /// Returns the groups in a node's status, or none while no agent answers.
    pub fn groups(&self, node: usize) -> Result<Vec<Value>> {
        let status = self.machines.get(node)?.status();
        Ok(status["groups"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the PostgreSQL group in a node's status, or null while no agent answers.
    pub fn group(&self, node: usize) -> Result<Value> {
        Ok(self.groups(node)?.into_iter().next().unwrap_or_default())
    }

    /// Returns the node that reports that it serves.
    pub fn holder(&self) -> Result<Option<usize>> {
        for node in (0..self.count).filter(|node| self.machines.is_on(*node)) {
            if self.group(node)?["state"] == "serving" {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    pub fn wait_holder(&self, node: usize) -> Result<()> {
        clock::wait_every(POLL_INTERVAL, &format!("{} to serve", NODES[node]), TIMEOUT, || {
            Ok((self.holder()? == Some(node)).then_some(()))
        })
        .with_context(|| self.describe())
    }

    /// Waits until a node serves, and all others are in-sync replicas. Returns the holder.
    pub fn wait_healthy(&self) -> Result<usize> {
        clock::wait_every(POLL_INTERVAL, "a primary and a replica", TIMEOUT, || self.holder_if_healthy())
            .with_context(|| self.describe())
    }

    /// Returns the node that serves, if all others are in-sync replicas.
    pub fn holder_if_healthy(&self) -> Result<Option<usize>> {
        let Some(holder) = self.holder()? else { return Ok(None) };
        let is_healthy = self.has_all_replicas(holder)? && self.group(holder)?["reserved"].is_null();
        Ok(is_healthy.then_some(holder))
    }

    /// Returns whether all replicas stream from this node, in the configured mode.
    pub fn has_all_replicas(&self, node: usize) -> Result<bool> {
        Ok(replicas(self.machines.get(node)?, self.settings.synchronous) + 1 == self.count)
    }

    /// Returns the status and the logs of all nodes, for a failure message.
    pub fn describe(&self) -> String {
        let describe_node =
            |node| match self.machines.get(node).and_then(|machine| machine.run(&["sh", "-c", STATE])) {
                Ok(output) => format!("--- {}\n{}\n", NODES[node], String::from_utf8_lossy(&output.stdout)),
                Err(error) => format!("--- {}\n{error:#}\n", NODES[node]),
            };
        (0..NODES.len()).map(describe_node).collect()
    }
}

/// Returns the routing for a pair in two racks: BIRD, with filters that accept [`ADDRESS`].
pub fn routing() -> Routing {
    Routing { edits: &[("192.0.2.0/24", "10.77.0.0/24")], ..Routing::default() }
}

/// Starts a standalone server with a table for [`Writers`].
pub fn single_server(machine: &Systemd) -> Result<()> {
    machine.exec(&["sh", "-ec", SERVER, USER])?;
    machine.exec(&["systemctl", "start", "postgresql"])?;
    create_table(machine)
}

/// Admits replicas to alpha's server, and empties the data directory on the rest of the first `count` machines.
pub fn prepare_replication(machines: &Machines, count: usize) -> Result<()> {
    let alpha = machines.get(0)?;
    query(alpha, ROLE)?;
    let access = if machines.fabric().is_some() { ROUTED_ACCESS } else { ACCESS };
    alpha.exec(&["sh", "-ec", access])?;
    for node in 1..count {
        let machine = machines.get(node)?;
        machine.exec(&["sh", "-ec", SERVER, USER])?;
        machine.exec(&["sh", "-ec", "rm -r /var/lib/postgresql/*/main"])?;
        machine.exec(&["sh", "-ec", access])?;
    }
    alpha.exec(&["systemctl", "reload", "postgresql"]).map(drop)
}

/// Creates the table and the role of [`Writers`].
pub fn create_table(machine: &Systemd) -> Result<()> {
    let script = format!(
        "CREATE ROLE {USER} LOGIN; CREATE TABLE {TABLE} (number bigint PRIMARY KEY); GRANT ALL ON {TABLE} TO {USER}"
    );
    query(machine, &script).map(drop)
}

/// Returns the process id of the postmaster on this machine.
pub fn postmaster_pid(machine: &Systemd) -> Result<String> {
    machine.exec(&["sh", "-c", "head -1 /var/lib/postgresql/*/main/postmaster.pid"])
}

/// Returns how many replicas stream from this server, synchronously or not.
pub fn replicas(machine: &Systemd, synchronous: bool) -> usize {
    let replicas = "SELECT state || ' ' || sync_state FROM pg_stat_replication WHERE application_name <> 'pg_basebackup'";
    let wanted = if synchronous { ["streaming sync", "streaming quorum"] } else { ["streaming async"; 2] };
    // The server may not run.
    let found = query(machine, replicas).unwrap_or_default();
    found.lines().filter(|found| wanted.contains(found)).count()
}

/// Returns the numbers of all rows on a server.
pub fn numbers(machine: &Systemd) -> Result<BTreeSet<i64>> {
    let rows = query(machine, &format!("SELECT number FROM {TABLE}"))?;
    rows.lines().map(|number| number.parse().context("a row without a number")).collect()
}

/// Returns the number of rows in a table, and their checksum.
pub fn checksum(machine: &Systemd, table: &str) -> Result<String> {
    query(machine, &format!("SELECT count(*) || ' ' || sum(hashtextextended(t::text, 0)) FROM {table} t"))
}

/// Runs a query as the administrator of the server on this machine.
pub fn query(machine: &Systemd, sql: &str) -> Result<String> {
    // Debian's /usr/bin/psql is a Perl script, which costs ten times as much as the query.
    const PSQL: &str = "for psql in /usr/lib/postgresql/*/bin/psql; do :; done
        exec setpriv --reuid=postgres --regid=postgres --init-groups $psql -XAtqc \"$0\"";
    machine.exec(&["sh", "-c", PSQL, sql])
}

/// Returns Debian's data directory.
pub fn data_directory(machine: &Systemd) -> Result<String> {
    let found = machine.exec(&["sh", "-c", "echo /var/lib/postgresql/*/main"])?;
    ensure!(!found.contains([' ', '*']), "expected one server, found {found}");
    Ok(found)
}
