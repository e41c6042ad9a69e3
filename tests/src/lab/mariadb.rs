//! Runs a MariaDB or MySQL pair under xbeat, with a witness.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use agent_api::problem_status::ProblemStatus;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::machines::{Machines, NODES, SERVERS};
use super::postgresql::doc_commands;
use super::postgresql::{ADDRESS, Database, GROUP, Settings, TABLE, USER, Writers};
use super::systemd::Systemd;
use super::{Code, Nodes as _};
use super::{TIMEOUT, clock, installation};

/// Moves the data from the image to the machine's writable layer, where a directory can be renamed.
const MOVE: &str = "cd /var/lib; mv mysql moved; mv moved mysql";
/// Makes a Debian default server listen on the network, which has no DNS. `$0` is its configuration
/// directory.
const OPEN: &str = "printf '[mysqld]\\nbind-address = *\\nskip-name-resolve\\n' >$0/own.cnf";
const STATE: &str = "xbeat status; journalctl -q -o short-precise -n 80 -u xbeat -u xbeat-executor -u mariadb -u mysql; \
     mysql -Ee 'SHOW REPLICA STATUS' | grep -E 'Running|Gtid|Error|Host'";
/// Poll interval for conditions that start programs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Prints the definition and checksum of each user table.
pub const CHECKSUMS: &str = r#"mysql -rNe "SELECT CONCAT('SHOW COLUMNS FROM ', name, '; SELECT ', QUOTE(engine), '; CHECKSUM TABLE ', name, ';') FROM
    (SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) AS name, ENGINE AS engine FROM information_schema.TABLES
    WHERE TABLE_SCHEMA NOT IN ('mysql', 'sys') AND TABLE_SCHEMA NOT LIKE '%schema' AND TABLE_TYPE <> 'VIEW') AS t ORDER BY name" >/run/checksums.sql
    mysql -N </run/checksums.sql"#;
/// Section titles in both manual pages.
const SETUP_SECTION: &str = "From one server to a pair";
const TEARDOWN_SECTION: &str = "Back to one server";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// 10.11, or 11.8 if `XBEAT_MARIADB_11` is set.
    Mariadb,
    Mariadb11,
    /// With its version: 8.4 or 9.
    Mysql(&'static str),
}

impl Server {
    /// Returns its resource `type`, which is also the name of its unit.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mariadb | Self::Mariadb11 => "mariadb",
            Self::Mysql(_) => "mysql",
        }
    }

    /// Returns its configuration directory.
    pub fn config_directory(self) -> String {
        format!("/etc/mysql/{}.conf.d", self.name())
    }

    pub fn image(self) -> &'static str {
        match self {
            Self::Mariadb if std::env::var_os("XBEAT_MARIADB_11").is_none() => "databases",
            Self::Mariadb | Self::Mariadb11 => "mariadb11",
            Self::Mysql(_) => "mysql",
        }
    }

    const fn manual(self) -> &'static str {
        match self {
            Self::Mariadb | Self::Mariadb11 => include_str!("../../../docs/mariadb.md"),
            Self::Mysql(_) => include_str!("../../../docs/mysql.md"),
        }
    }

    /// Sets a machine up as the server's package does.
    pub fn install(self, machine: &Systemd) -> Result<()> {
        match self {
            Self::Mariadb | Self::Mariadb11 => machine.exec(&["sh", "-ec", MOVE]).map(drop),
            Self::Mysql(version) => machine.exec(&["choose-mysql", version]).map(drop),
        }
    }
}

pub struct Cluster {
    pub machines: Machines,
    pub server: Server,
    settings: Settings,
}

impl Cluster {
    /// Starts a pair in which alpha has existing data, and beta is cloned from it. The deadtime suits a busy
    /// machine.
    pub fn start(server: Server, synchronous: bool) -> Result<Self> {
        Self::start_with(server, Settings { synchronous, keepalive_ms: 50, deadtime_ms: 1000 })
    }

    pub fn start_with(server: Server, settings: Settings) -> Result<Self> {
        let cluster = Self { settings, ..Self::prepared(server)? };
        cluster.join()?;
        cluster.wait_healthy(Some(0))?;
        Ok(cluster)
    }

    /// Like [`Cluster::start_with`], with the xbeat binary `program`.
    pub fn start_release(server: Server, settings: Settings, program: &Path) -> Result<Self> {
        let cluster = Self { settings, ..Self::prepared(server)? };
        cluster.machines.running().try_for_each(|machine| machine.copy(program, "/usr/sbin/xbeat"))?;
        cluster.join()?;
        cluster.wait_healthy(Some(0))?;
        Ok(cluster)
    }

    /// Boots machines on which xbeat is not configured yet. Alpha has a server that is in use.
    pub fn standalone(server: Server) -> Result<Self> {
        let machines = Machines::boot_all([Some(server.image()); 3])?;
        SERVERS.into_iter().try_for_each(|node| server.install(machines.get(node)?))?;
        Self::standalone_on(machines, server)
    }

    /// Like [`Cluster::standalone`], on machines that have the server's package.
    pub fn standalone_on(machines: Machines, server: Server) -> Result<Self> {
        doc_commands::set_up_ssh(&machines)?;
        let alpha = machines.get(0)?;
        alpha.exec(&["sh", "-ec", OPEN, &server.config_directory()])?;
        alpha.exec(&["systemctl", "start", server.name()]).inspect_err(|_| machines.print_logs(20))?;
        create_table(alpha)?;
        (0..NODES.len()).try_for_each(|node| installation::install_package(machines.get(node)?))?;
        Ok(Self {
            machines,
            server,
            settings: Settings { synchronous: true, keepalive_ms: 50, deadtime_ms: 1000 },
        })
    }

    /// Like [`Cluster::standalone`], after the step of the manual that prepares the servers.
    /// [`Cluster::join`] does the rest.
    pub fn prepared(server: Server) -> Result<Self> {
        Self::standalone(server)?.prepare()
    }

    pub fn prepare(self) -> Result<Self> {
        let step = self.server.manual().split_once("\n2. ").and_then(|(_, rest)| rest.split_once("\n3. "));
        doc_commands::run_section(step.context("the page has no second step")?.0, "", &self.machines)?;
        Ok(self)
    }

    /// Starts xbeat on all machines. Returns once alpha serves.
    pub fn join(&self) -> Result<()> {
        // The first holder keeps its data. No node holds the group until all have joined, and beta joins
        // last.
        [2, 0, 1].into_iter().try_for_each(|node| self.install(node))?;
        self.wait_holder(0)
    }

    /// Turns the server into a pair, with the commands of the manual.
    pub fn run_manual_setup(&self) -> Result<()> {
        doc_commands::run_section(self.server.manual(), SETUP_SECTION, &self.machines)
            .with_context(|| self.describe())?;
        self.wait_healthy(Some(0)).map(drop)
    }

    /// Turns the pair into one server on alpha, with the commands of the manual.
    pub fn run_manual_teardown(&self) -> Result<()> {
        doc_commands::run_section(self.server.manual(), TEARDOWN_SECTION, &self.machines)
            .with_context(|| self.describe())
    }

    fn install(&self, node: usize) -> Result<()> {
        let machine = self.machines.get(node)?;
        installation::configure(machine, &self.configuration())?;
        machine.exec(&["systemctl", "start", "xbeat"]).map(drop)
    }

    fn configuration(&self) -> String {
        let [alpha, beta, gamma] = NODES;
        let (Settings { synchronous, keepalive_ms, deadtime_ms }, name) = (self.settings, self.server.name());
        format!(
            r#"
[cluster]
name = "shop"
[[node]]
name = "{alpha}"
[[node]]
name = "{beta}"
[[node]]
name = "{gamma}"
witness = true
[timing]
keepalive = "{keepalive_ms}ms"
deadtime = "{deadtime_ms}ms"
[[link]]
type = "ucast"
interface = "eth0"
peers = {{ {alpha} = "10.77.0.1", {beta} = "10.77.0.2", {gamma} = "10.77.0.3" }}
[[group]]
name = "{GROUP}"
[[group.resource]]
address = "{ADDRESS}/24"
[[group.resource]]
type = "{name}"
synchronous = {synchronous}
"#
        )
    }

    /// Runs a script on a machine.
    pub fn sh(&self, node: usize, script: &str) -> Result<String> {
        self.machines.get(node)?.exec(&["sh", "-ec", script])
    }

    /// Runs statements as the administrator of a node's server.
    pub fn query(&self, node: usize, sql: &str) -> Result<String> {
        query(self.machines.get(node)?, sql)
    }

    /// Runs statements in a background session. Its output, followed by its exit code, goes to `/run/NAME`.
    pub fn query_in_background(&self, node: usize, name: &str, sql: &str) -> Result<()> {
        let script = "(mysql -Ne \"$1\"; echo \"ended $?\") >/run/$0 2>&1 &";
        self.machines.get(node)?.exec(&["sh", "-c", script, name, sql]).map(drop)
    }

    /// Repeats statements on alpha in the unit `name`, until the test stops that unit.
    pub fn repeat(&self, name: &str, sql: &str) -> Result<()> {
        let script = "yes \"$0;\" | mysql shop";
        self.machines.get(0)?.exec(&["systemd-run", "-q", "--unit", name, "sh", "-c", script, sql]).map(drop)
    }

    /// Adds lines to the options of both servers, and restarts that of alpha.
    pub fn add_options(&self, lines: &str) -> Result<()> {
        let file = format!("{}/y.cnf", self.server.config_directory());
        SERVERS
            .into_iter()
            .try_for_each(|node| self.machines.get(node)?.write(&file, &format!("[mysqld]\n{lines}\n")))?;
        self.sh(0, &format!("systemctl restart {}", self.server.name()))
            .map(drop)
            .with_context(|| self.describe())
    }

    /// Removes `mariadb-backup` from a node, or puts it back.
    pub fn set_backup_installed(&self, node: usize, is_installed: bool) -> Result<()> {
        let script =
            if is_installed { "mv /opt/mariadb-backup /usr/bin" } else { "mv /usr/bin/mariadb-backup /opt" };
        self.sh(node, script).map(drop)
    }

    /// Removes a node's data, as the manual describes, so that it is cloned again.
    pub fn discard_data(&self, node: usize) -> Result<()> {
        self.sh(
            node,
            &format!(
                "systemctl stop {}; mv /var/lib/mysql $(mktemp -u /var/lib/unused.XXXX)",
                self.server.name()
            ),
        )
        .map(drop)
    }

    /// Returns the output of `xbeat check` in one line.
    pub fn check(&self, node: usize) -> Result<String> {
        Ok(self
            .sh(node, "xbeat check 2>&1 || true")?
            .split_whitespace()
            .filter(|word| !["│", "|"].contains(word))
            .collect::<Vec<_>>()
            .join(" "))
    }

    /// Waits until `condition` holds, and describes the nodes if it never does.
    pub fn wait(&self, what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
        clock::wait_every(POLL_INTERVAL, what, TIMEOUT, || Ok(condition()?.then_some(())))
            .with_context(|| self.describe())
    }

    /// Waits until both servers have the same tables. No client may be writing.
    pub fn expect_same_tables(&self) -> Result<()> {
        let mut found = [None, None];
        let compared = self.wait("equal checksums", || {
            found = SERVERS.map(|node| self.sh(node, CHECKSUMS).ok());
            Ok(found[0].is_some() && found[0] == found[1])
        });
        compared.with_context(|| format!("{found:#?}"))
    }

    /// Starts a client that writes each row over a new connection, and waits for its first row. It writes
    /// slowly until [`Writers::speed_up`].
    pub fn writers(&self) -> Result<Writers> {
        self.writers_at(ADDRESS, 0)
    }

    /// Like [`Cluster::writers`], with `fast` more clients that keep their connection. They keep a CPU busy.
    pub fn writers_at(&self, address: Ipv4Addr, fast: usize) -> Result<Writers> {
        let writers = Writers::start_with(Database::Mariadb, self.machines.client()?, address, fast)?;
        writers.wait_written(TIMEOUT).with_context(|| self.describe())?;
        Ok(writers)
    }

    pub fn group(&self, node: usize) -> Result<Value> {
        Ok(self.machines.get(node)?.status()["groups"][0].clone())
    }

    pub fn wait_holder(&self, node: usize) -> Result<()> {
        self.wait_for(&format!("{} to serve", NODES[node]), node, |group| group["state"] == "serving")
    }

    /// Waits until `predicate` holds for the group in a node's status.
    pub fn wait_for(&self, what: &str, node: usize, predicate: impl Fn(&Value) -> bool) -> Result<()> {
        clock::wait_every(POLL_INTERVAL, what, TIMEOUT, || Ok(predicate(&self.group(node)?).then_some(())))
            .with_context(|| self.describe())
    }

    /// Waits until the output of `xbeat status` on a node contains `text`.
    pub fn wait_status_text(&self, node: usize, text: &str) -> Result<()> {
        let what = format!("{} to show `{text}`", NODES[node]);
        clock::wait_every(POLL_INTERVAL, &what, TIMEOUT, || {
            let status = self.sh(node, "xbeat status || true")?;
            let one_line = status.split_whitespace().collect::<Vec<_>>().join(" ");
            Ok(one_line.contains(text).then_some(()))
        })
        .with_context(|| self.describe())
    }

    /// Waits until a node reports a problem with this code. Returns the problem.
    pub fn wait_for_problem(&self, node: usize, code: Code) -> Result<ProblemStatus> {
        self.machines.wait_problem(node, code).with_context(|| self.describe())
    }

    /// Waits until a query on a node's server returns `answer`.
    pub fn wait_answer(&self, node: usize, sql: &str, answer: &str) -> Result<()> {
        let is_given = || Ok(self.query(node, sql).is_ok_and(|output| output == answer).then_some(()));
        clock::wait_every(POLL_INTERVAL, &format!("{answer} from `{sql}`"), TIMEOUT, is_given)
            .with_context(|| self.describe())
    }

    /// Boots a machine after a power loss, and starts its enabled units.
    pub fn boot(&mut self, node: usize) -> Result<()> {
        self.machines.boot(node)?;
        self.sh(node, &format!("systemctl start {} xbeat", self.server.name())).map(drop)
    }

    /// Returns how often a node's executor has logged `text` since the machine booted.
    pub fn logged(&self, node: usize, text: &str) -> Result<usize> {
        Ok(self.sh(node, "journalctl -q -b -o cat -u xbeat-executor")?.matches(text).count())
    }

    pub fn expect_logged(&self, node: usize, text: &str) -> Result<()> {
        ensure!(self.logged(node, text)? > 0, "{} has not logged `{text}`: {}", NODES[node], self.describe());
        Ok(())
    }

    /// Waits until `holder` serves, or any node if that is `None`, and the other node is an in-sync replica.
    pub fn wait_healthy(&self, holder: Option<usize>) -> Result<usize> {
        let healthy =
            || Ok(self.holder_if_healthy()?.filter(|node| holder.is_none_or(|holder| holder == *node)));
        clock::wait_every(POLL_INTERVAL, "a primary and a replica", TIMEOUT, healthy)
            .with_context(|| self.describe())
    }

    /// Returns the node that serves, if the other one is an in-sync replica.
    pub fn holder_if_healthy(&self) -> Result<Option<usize>> {
        let commits = if self.settings.synchronous { "replicated" } else { "local" };
        for node in SERVERS.into_iter().filter(|node| self.machines.is_on(*node)) {
            let group = self.group(node)?;
            let database = &group["databases"][0];
            let follows = database["nodes"][1 - node]["state"] == "follows" && database["commits"] == commits;
            if group["state"] == "serving" && follows && group["reserved"].is_null() {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    pub fn describe(&self) -> String {
        let describe_node =
            |node| match self.machines.get(node).and_then(|machine| machine.run(&["sh", "-c", STATE])) {
                Ok(output) => format!("--- {}\n{}\n", NODES[node], String::from_utf8_lossy(&output.stdout)),
                Err(error) => format!("--- {}\n{error:#}\n", NODES[node]),
            };
        (0..NODES.len()).map(describe_node).collect()
    }

    /// Waits until both nodes have the same rows, and checks that no acknowledged row is missing.
    pub fn expect_nothing_lost(&self, writers: &Writers) -> Result<()> {
        writers.wait_written(TIMEOUT)?;
        let holder = self.wait_healthy(None)?;
        if writers.count() <= 50 {
            writers.speed_up()?;
            writers.wait_written(TIMEOUT)?;
        }
        let written = writers.count();
        let lost = writers.lost(|| numbers(self.machines.get(holder)?))?;
        ensure!(lost.is_empty(), "{} of {written} rows are lost, the first is {:?}", lost.len(), lost[0]);
        self.expect_same_rows(holder)?;
        println!("{written} rows, none lost");
        Ok(())
    }

    /// Waits until the replica has all rows that the primary has now, and checks that it has none that the
    /// primary lacks.
    pub fn expect_same_rows(&self, holder: usize) -> Result<()> {
        let rows = numbers(self.machines.get(holder)?)?;
        clock::wait_for("the replica to have the same rows", TIMEOUT, || {
            Ok(numbers(self.machines.get(1 - holder)?)?.is_superset(&rows).then_some(()))
        })?;
        let copied = numbers(self.machines.get(1 - holder)?)?;
        let all = numbers(self.machines.get(holder)?)?;
        let extra = copied.difference(&all).count();
        ensure!(extra == 0, "the replica has {extra} rows that the primary lacks");
        Ok(())
    }
}

/// Creates the table and the user of [`Writers`].
pub fn create_table(machine: &Systemd) -> Result<()> {
    let script = format!(
        "CREATE DATABASE {USER}; CREATE TABLE {USER}.{TABLE} (number BIGINT PRIMARY KEY); CREATE USER {USER}; GRANT ALL ON {USER}.* TO {USER}"
    );
    query(machine, &script).map(drop)
}

/// Returns the numbers of all rows on a server.
pub fn numbers(machine: &Systemd) -> Result<BTreeSet<i64>> {
    let rows = query(machine, &format!("SELECT number FROM {USER}.{TABLE}"))?;
    rows.lines().map(|number| number.parse().context("a row without a number")).collect()
}

/// Runs statements as the administrator of the server on this machine.
pub fn query(machine: &Systemd, sql: &str) -> Result<String> {
    machine.exec(&["mysql", "-Ne", sql])
}
