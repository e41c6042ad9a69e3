//! Runs a pair of any supported database, with a witness, on disks that can fail.
//!
//! The servers have their packages' default settings, and commits are synchronous where the database supports
//! that.

pub mod archive;
mod clients;
pub mod subscriber;
mod workload;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

pub use self::clients::{Clients, Write};
use super::agent::xbeat_binary;
use super::clock::{self, TIMEOUT};
use super::machines::{Machines, NODES, SERVERS};
use super::mariadb::{self, Server};
use super::postgresql::{Databases, Settings, TABLE, USER};
use super::redis;
use super::routed::Routing;

const POLL: Duration = Duration::from_millis(200);
/// Space for the data, a clone of it, and the logs that a server keeps by default. The image is sparse.
const DATA_MEGABYTES: u32 = 6000;
const STATE_DIRECTORY: &str = "/var/lib/xbeat";
const STATE_MEGABYTES: u32 = 64;
const CONFIG: &str = "/etc/xbeat/xbeat.toml";
/// Rows of ballast (filler data) per megabyte.
const ROWS_PER_MEGABYTE: u32 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Postgresql(Version),
    Redis,
    Mariadb(Server),
}

/// A major version of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V15,
    V17,
}

impl Kind {
    pub const POSTGRESQL: Self = Self::Postgresql(Version::V15);

    pub const fn is_postgresql(self) -> bool {
        matches!(self, Self::Postgresql(_))
    }

    pub const fn directory(self) -> &'static str {
        match self {
            Self::Postgresql(Version::V15) => "/var/lib/postgresql/15/main",
            Self::Postgresql(Version::V17) => "/var/lib/postgresql/17/main",
            Self::Redis | Self::Mariadb(_) => self.volume(),
        }
    }

    fn image(self) -> &'static str {
        match self {
            Self::Postgresql(Version::V15) | Self::Redis => "databases",
            Self::Postgresql(Version::V17) => "postgresql17",
            Self::Mariadb(server) => server.image(),
        }
    }

    /// Returns the name or pattern of the server's unit.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Postgresql(Version::V15) => "postgresql@15-main",
            Self::Postgresql(Version::V17) => "postgresql@17-main",
            Self::Redis => "redis-server",
            Self::Mariadb(server) => server.name(),
        }
    }

    pub const fn port(self) -> u16 {
        match self {
            Self::Postgresql(_) => 5432,
            Self::Redis => redis::PORT,
            Self::Mariadb(_) => 3306,
        }
    }

    pub const fn volume(self) -> &'static str {
        match self {
            Self::Postgresql(_) => "/var/lib/postgresql",
            Self::Redis => "/var/lib/redis",
            Self::Mariadb(_) => "/var/lib/mysql",
        }
    }

    /// Returns a command that runs `statement` as the administrator of the local server.
    pub fn admin(self, statement: &str) -> Vec<&str> {
        match self {
            Self::Postgresql(_) => vec![
                "runuser",
                "-u",
                "postgres",
                "--",
                "psql",
                "-XAtq",
                "-v",
                "ON_ERROR_STOP=1",
                "-c",
                statement,
            ],
            Self::Redis => vec!["redis-cli", "-e", "--raw", "eval", statement, "0"],
            Self::Mariadb(_) => vec!["mysql", "-N", USER, "-e", statement],
        }
    }

    /// Returns statements that write `megabytes` of filler data. Calls with the same `slice` overwrite the
    /// same rows.
    pub fn ballast(self, slice: u32, megabytes: u32, salt: u64) -> String {
        let rows = megabytes * ROWS_PER_MEGABYTE;
        let (first, last) = (slice * rows + 1, (slice + 1) * rows);
        match self {
            Self::Postgresql(_) => format!(
                "CREATE TABLE IF NOT EXISTS ballast (id int PRIMARY KEY, body text); INSERT INTO ballast SELECT id, repeat(md5(id || '{salt}'), 31) \
                 FROM generate_series({first}, {last}) id ON CONFLICT (id) DO UPDATE SET body = excluded.body"
            ),
            Self::Redis => format!(
                "for id = {first}, {last} do redis.call('set', 'ballast' .. id, string.rep(redis.sha1hex(id .. '{salt}'), 25)) end"
            ),
            Self::Mariadb(_) => format!(
                "CREATE TABLE IF NOT EXISTS ballast (id INT PRIMARY KEY, body TEXT); REPLACE INTO ballast \
                 WITH RECURSIVE low (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM low WHERE n < {}), \
                 high (m) AS (SELECT 0 UNION ALL SELECT m + 1 FROM high WHERE m < {}) \
                 SELECT {first} + m * {ROWS_PER_MEGABYTE} + n, REPEAT(SHA2(CONCAT(m, n, '{salt}'), 256), 15) FROM low, high",
                ROWS_PER_MEGABYTE - 1,
                megabytes - 1
            ),
        }
    }
}

pub struct Pair {
    pub machines: Machines,
    pub kind: Kind,
    is_synchronous: bool,
}

impl Pair {
    /// Returns once alpha serves, and beta is in sync.
    pub fn start(kind: Kind) -> Result<Self> {
        Self::start_on(boot(kind, None)?, kind)
    }

    /// Like [`Pair::start`], but calls `prepare` before any server starts. With `routing`, the nodes of a
    /// PostgreSQL pair are in separate racks.
    pub fn start_with(
        kind: Kind,
        routing: Option<Routing>,
        prepare: impl FnOnce(&mut Machines) -> Result<()>,
    ) -> Result<Self> {
        let mut machines = boot(kind, routing)?;
        prepare(&mut machines)?;
        Self::start_on(machines, kind)
    }

    fn start_on(machines: Machines, kind: Kind) -> Result<Self> {
        let machines = match kind {
            Kind::Postgresql(_) => {
                let databases = Databases::single_on(
                    machines,
                    Settings { synchronous: true, keepalive_ms: 50, deadtime_ms: 1000 },
                    SERVERS.len(),
                )?;
                databases.join()?;
                databases.machines
            }
            Kind::Redis => {
                let checksums = "echo 'enable-debug-command local' >>/etc/redis/redis.conf";
                redis::Cluster::start_on(machines, &xbeat_binary()?, checksums)?.machines
            }
            Kind::Mariadb(server) => {
                let cluster = mariadb::Cluster::standalone_on(machines, server)?.prepare()?;
                cluster.join()?;
                cluster.machines
            }
        };
        let pair = Self { machines, kind, is_synchronous: kind != Kind::Redis };
        pair.wait_healthy(TIMEOUT)?;
        Ok(pair)
    }

    /// Adds a line to the database's resource on all nodes.
    pub fn configure(&self, line: &str) -> Result<()> {
        self.edit_configuration(|text| format!("{text}\n{line}\n"))
    }

    /// Replaces `synchronous = true` by `line`.
    pub fn make_asynchronous(&mut self, line: &str) -> Result<()> {
        self.is_synchronous = false;
        self.edit_configuration(|text| text.replace("synchronous = true", line))
    }

    fn edit_configuration(&self, edit: impl Fn(&str) -> String) -> Result<()> {
        for node in 0..NODES.len() {
            let machine = self.machines.get(node)?;
            machine.write(CONFIG, &edit(&fs::read_to_string(machine.path(CONFIG))?))?;
        }
        (0..NODES.len()).try_for_each(|node| self.sh(node, "xbeat reload").map(drop))
    }

    pub fn sh(&self, node: usize, script: &str) -> Result<String> {
        self.machines.get(node)?.exec(&["sh", "-ec", script])
    }

    pub fn admin(&self, node: usize, statement: &str) -> Result<String> {
        self.machines.get(node)?.exec(&self.kind.admin(statement))
    }

    /// Changes a setting of a PostgreSQL server.
    pub fn alter_system(&self, node: usize, setting: &str) -> Result<()> {
        self.admin(node, &format!("ALTER SYSTEM SET {setting}"))?;
        self.admin(node, "SELECT pg_reload_conf()").map(drop)
    }

    /// Fills WAL segments of 16 MB on a PostgreSQL primary.
    pub fn write_wal(&self, node: usize, segments: usize) -> Result<()> {
        (0..segments).try_for_each(|_| {
            self.admin(node, "SELECT pg_logical_emit_message(true, 'filler', ''); SELECT pg_switch_wal()")
                .map(drop)
        })
    }

    /// Returns a text that changes only when a node's data is replaced by a clone.
    pub fn data_identity(&self, node: usize) -> Result<String> {
        let file = if self.kind.is_postgresql() { "." } else { "ibdata1" };
        self.sh(node, &format!("stat -c '%i %w' {}/{file}", self.kind.directory()))
    }

    /// Boots a machine after a power loss, and starts its enabled units.
    pub fn boot(&mut self, node: usize) -> Result<()> {
        self.machines.boot(node)?;
        if SERVERS.contains(&node) {
            self.sh(node, &format!("systemctl start --no-block {}", self.kind.unit()))?;
        }
        self.sh(node, "systemctl start --no-block xbeat").map(drop)
    }

    pub fn freeze_disk(&self, node: usize, is_frozen: bool) -> Result<()> {
        self.machines.volume(node, self.kind.volume())?.freeze(is_frozen)
    }

    /// Returns a node's status, or null while the node is off or its agent does not answer.
    pub fn status(&self, node: usize) -> Value {
        self.machines.get(node).map_or_default(super::systemd::Systemd::status)
    }

    /// Returns whether a node's status lists a problem with this code.
    pub fn reports(&self, node: usize, code: &str) -> bool {
        find_problem(&self.status(node), code).is_some()
    }

    /// Waits until a node's status lists a problem with this code, and returns it.
    pub fn wait_problem(&self, node: usize, code: &str) -> Result<Value> {
        clock::wait_every(POLL, code, TIMEOUT, || Ok(find_problem(&self.status(node), code).cloned()))
            .with_context(|| self.describe(60))
    }

    /// Returns the node that reports that it serves.
    pub fn holder(&self) -> Option<usize> {
        SERVERS.into_iter().find(|node| self.status(*node)["groups"][0]["state"] == "serving")
    }

    /// Returns the node that serves, if the other one is an in-sync replica.
    pub fn holder_if_healthy(&self) -> Option<usize> {
        self.holder().filter(|holder| {
            self.has_replica(*holder) && self.status(*holder)["groups"][0]["reserved"].is_null()
        })
    }

    /// Returns whether the other node streams from `holder`, synchronously if the database supports that.
    pub fn has_replica(&self, holder: usize) -> bool {
        let database = &self.status(holder)["groups"][0]["databases"][0];
        let commits = if self.is_synchronous { "replicated" } else { "local" };
        database["nodes"][1 - holder]["state"] == "follows" && database["commits"] == commits
    }

    pub fn wait_healthy(&self, timeout: Duration) -> Result<usize> {
        clock::wait_every(POLL, "a primary and a replica in sync", timeout, || Ok(self.holder_if_healthy()))
            .with_context(|| self.describe(60))
    }

    /// Waits until `condition` holds, and describes the nodes if it never does.
    pub fn wait(&self, what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
        clock::wait_every(POLL, what, TIMEOUT, || Ok(condition()?.then_some(())))
            .with_context(|| self.describe(60))
    }

    /// Returns the numbers from `first` on that [`Clients`] have written to a node's server, and how many earlier ones it has.
    pub fn numbers(&self, node: usize, first: i64) -> Result<(BTreeSet<i64>, u64)> {
        let [later, earlier] = match self.kind {
            Kind::Redis => [
                format!("return redis.call('zrangebyscore', '{TABLE}', {first}, '+inf')"),
                format!("return redis.call('zcount', '{TABLE}', '-inf', '({first}')"),
            ],
            Kind::Postgresql(_) | Kind::Mariadb(_) => [
                format!("SELECT number FROM {TABLE} WHERE number >= {first}"),
                format!("SELECT count(*) FROM {TABLE} WHERE number < {first}"),
            ],
        };
        let later = self.admin(node, &later)?.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok((later, self.admin(node, &earlier)?.parse()?))
    }

    /// Returns a checksum of all that the clients and the ballast have written to a node's server.
    pub fn checksum(&self, node: usize) -> Result<String> {
        match self.kind {
            Kind::Postgresql(_) => {
                let sums = [TABLE, "ballast"].map(|table| {
                    format!("(SELECT count(*) || ' ' || sum(hashtextextended(t::text, 0)) FROM {table} t)")
                });
                self.admin(node, &format!("SELECT {}", sums.join(", ")))
            }
            Kind::Redis => self.sh(node, "redis-cli -e debug digest"),
            Kind::Mariadb(_) => self.sh(node, mariadb::CHECKSUMS),
        }
    }

    /// Returns the status and the last `lines` of the log of each node.
    pub fn describe(&self, lines: usize) -> String {
        let script = format!(
            "timeout 5 xbeat status; journalctl -q -o short-precise -n {lines} -u xbeat -u xbeat-executor; \
             journalctl -q -o short-precise -u mariadb -u mysql | grep -F '[ERROR]' | tail -n 20; \
             systemctl list-jobs; systemd-cgls --no-pager -u system.slice; timeout 5 tail -qn 15 /var/log/postgresql/*.log"
        );
        let mut text = String::new();
        for (node, name) in NODES.iter().enumerate() {
            let output = self.machines.get(node).and_then(|machine| machine.run(&["sh", "-c", &script]));
            let output = output.map_or_else(
                |error| format!("{error:#}"),
                |output| String::from_utf8_lossy(&output.stdout).into_owned(),
            );
            text += &format!("--- {name}\n{output}\n");
        }
        text
    }
}

fn boot(kind: Kind, routing: Option<Routing>) -> Result<Machines> {
    let image = Some(kind.image());
    let layers = [image, image, image.filter(|_| matches!(kind, Kind::Mariadb(_)))];
    let mut machines = Machines::boot_with(layers, routing)?;
    for node in SERVERS {
        if let Kind::Mariadb(server) = kind {
            server.install(machines.get(node)?)?;
        }
        machines.add_volume(node, kind.volume(), DATA_MEGABYTES)?;
    }
    (0..NODES.len()).try_for_each(|node| machines.add_volume(node, STATE_DIRECTORY, STATE_MEGABYTES))?;
    Ok(machines)
}

/// Returns whether a status lists no problems.
pub fn has_no_problems(status: &Value) -> bool {
    status["problems"].as_array().is_some_and(Vec::is_empty)
}

/// Returns the first problem with this code in a status.
pub fn find_problem<'a>(status: &'a Value, code: &str) -> Option<&'a Value> {
    status["problem_details"].as_array()?.iter().find(|problem| problem["code"] == code)
}

pub use super::machines::Partition;
