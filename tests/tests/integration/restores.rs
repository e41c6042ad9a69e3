//! Tests that no reverted volume and no restore costs the only good copy of a database (docs/replication.md).

use std::collections::BTreeSet;
use std::time::Duration;

use agent_api::problem::Code;
use agent_tests::lab::machines::NODES;
use agent_tests::lab::mariadb::Server;

use agent_tests::lab::replicated::{Clients, Kind, Pair};
use agent_tests::lab::{Nodes as _, TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const ALPHA: usize = 0;
const BETA: usize = 1;
const WITNESS: usize = 2;
const MARIADB: Kind = Kind::Mariadb(Server::Mariadb);
/// Longer than the voters take to learn of a commit, and than a replica starves before it is resynced.
const WATCH: Duration = Duration::from_secs(7);

/// A pair, and the rows that its clients have written.
struct Trial {
    pair: Pair,
    clients: Clients,
}

impl Trial {
    fn run(kind: Kind, scenario: fn(&mut Self) -> Result<()>) -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let pair = Pair::start(kind)?;
        let mut trial = Self { clients: Clients::start(&pair)?, pair };
        scenario(&mut trial).with_context(|| trial.pair.describe(60))
    }

    /// Runs `script` on a node in maintenance mode, while its server is stopped.
    fn while_stopped(&self, node: usize, script: &str) -> Result<()> {
        let unit = self.pair.kind.unit();
        let all = format!(
            "xbeat maintenance on; systemctl stop {unit}; {script}; systemctl start {unit}; xbeat maintenance off"
        );
        self.pair.sh(node, &all).map(drop)
    }

    /// Copies a node's data volume.
    fn take_snapshot(&self, node: usize) -> Result<()> {
        self.while_stopped(node, &format!("cp -a {} /srv/snapshot; sync", self.pair.kind.volume()))?;
        self.pair.wait_healthy(TIMEOUT).map(drop)
    }

    fn revert_script(&self) -> String {
        let volume = self.pair.kind.volume();
        format!("find {volume} -mindepth 1 -delete; cp -a /srv/snapshot/. {volume}; sync")
    }

    /// Commits rows on a healthy pair, and returns all that both nodes have once the clients are paused.
    fn write(&self) -> Result<BTreeSet<i64>> {
        self.clients.set_paused(false);
        self.clients.wait_for_commit(&self.pair)?;
        let holder = self.pair.wait_healthy(TIMEOUT)?;
        self.clients.wait_for_commit(&self.pair)?;
        self.clients.set_paused(true);
        clock::pause(WATCH)?;
        let rows = self.rows(holder)?;
        ensure!(self.rows(1 - holder)? == rows, "the replica lags");
        Ok(rows)
    }

    fn rows(&self, node: usize) -> Result<BTreeSet<i64>> {
        Ok(self.pair.numbers(node, 0)?.0)
    }

    /// Cuts the power of both data nodes, and boots `node` with its snapshot. Its agent's state is lost too.
    fn boot_reverted(&mut self, node: usize) -> Result<()> {
        self.pair.sh(1 - node, "systemctl kill -s STOP xbeat-executor")?;
        self.pair.machines.cut_power(node)?;
        self.pair.machines.cut_power(1 - node)?;
        self.pair.machines.boot(node)?;
        let revert = self.revert_script();
        self.pair
            .sh(node, &format!("{revert}; rm -f /var/lib/xbeat/watermarks.json; systemctl start xbeat"))
            .map(drop)
    }

    /// Watches that no node serves.
    fn expect_refusal(&self, node: usize) -> Result<()> {
        let problem = self.pair.machines.wait_problem(WITNESS, Code::DataReverted)?;
        ensure!(problem.subject.node.as_deref() == Some(NODES[node]), "{problem:?}");
        let first = self.clients.next_number();
        self.clients.set_paused(false);
        clock::pause(WATCH)?;
        self.clients.set_paused(true);
        ensure!(self.clients.since(first).0.is_empty(), "the reverted data were served");
        Ok(())
    }

    fn resync_from(&self, node: usize) -> Result<()> {
        self.pair.sh(WITNESS, &format!("xbeat resync db --from {} --yes", NODES[node])).map(drop)
    }

    /// Waits until both nodes have the same data, with all of `rows` and none of `lost`.
    fn expect_healed(&self, holder: usize, rows: &BTreeSet<i64>, lost: &BTreeSet<i64>) -> Result<()> {
        self.pair.wait("the right primary", || Ok(self.pair.holder_if_healthy() == Some(holder)))?;
        let found = self.write()?;
        ensure!(found.is_superset(rows), "{} rows are lost", rows.difference(&found).count());
        ensure!(found.is_disjoint(lost), "discarded rows are back");
        let conflicts = self.pair.status(WITNESS)["problem_details"].to_string();
        ensure!(!conflicts.contains("critical"), "{conflicts}");
        Ok(())
    }
}

fn revert_the_replica(trial: &mut Trial) -> Result<()> {
    trial.take_snapshot(BETA)?;
    let rows = trial.write()?;
    trial.boot_reverted(BETA)?;
    trial.expect_refusal(BETA)?;
    trial.pair.boot(ALPHA)?;
    trial.expect_healed(ALPHA, &rows, &BTreeSet::new())
}

fn revert_the_primary(trial: &mut Trial) -> Result<()> {
    trial.take_snapshot(ALPHA)?;
    let rows = trial.write()?;
    trial.boot_reverted(ALPHA)?;
    trial.expect_refusal(ALPHA)?;
    trial.pair.boot(BETA)?;
    trial.expect_healed(BETA, &rows, &BTreeSet::new())
}

/// The snapshot is from the replica's time as primary.
fn revert_the_replica_to_a_primary(trial: &mut Trial) -> Result<()> {
    trial.take_snapshot(ALPHA)?;
    trial.pair.sh(BETA, "xbeat takeover db")?;
    let rows = trial.write()?;
    trial.boot_reverted(ALPHA)?;
    trial.expect_refusal(ALPHA)?;
    trial.pair.boot(BETA)?;
    trial.expect_healed(BETA, &rows, &BTreeSet::new())
}

fn force_the_reverted_replica(trial: &mut Trial) -> Result<()> {
    let old = trial.write()?;
    trial.take_snapshot(BETA)?;
    let new = &trial.write()? - &old;
    trial.boot_reverted(BETA)?;
    trial.expect_refusal(BETA)?;
    trial.pair.sh(BETA, "xbeat maintenance off --without alpha --powered-off")?;
    trial.pair.machines.wait_served_by(BETA)?;
    trial.pair.boot(ALPHA)?;
    trial.expect_healed(BETA, &old, &new)
}

/// No voter but the old primary remembers anything, as in a cluster that is being upgraded.
fn promote_the_reverted_replica(trial: &mut Trial) -> Result<()> {
    trial.take_snapshot(BETA)?;
    let rows = trial.write()?;
    trial.pair.sh(ALPHA, "systemctl kill -s STOP xbeat-executor")?;
    [WITNESS, BETA, ALPHA].into_iter().try_for_each(|node| trial.pair.machines.cut_power(node).map(drop))?;
    for (node, revert) in [(WITNESS, "true".to_owned()), (BETA, trial.revert_script())] {
        trial.pair.machines.boot(node)?;
        trial.pair.sh(
            node,
            &format!("{revert}; rm /var/lib/xbeat/watermarks.json; systemctl start --no-block xbeat"),
        )?;
    }
    trial.pair.machines.wait_served_by(BETA)?;
    let first = trial.clients.next_number();
    trial.clients.set_paused(false);
    trial.clients.wait_for_commit(&trial.pair)?;
    trial.clients.set_paused(true);
    trial.pair.boot(ALPHA)?;
    trial.pair.machines.wait_problem(WITNESS, Code::ReplicaAhead)?;
    clock::pause(WATCH)?;
    let lost = trial.pair.numbers(BETA, first)?.0;
    trial.resync_from(ALPHA)?;
    trial.expect_healed(ALPHA, &rows, &lost)
}

/// The replica is down while the primary is restored and writes more than it has lost, so that no position tells.
fn restore_without_the_replica(trial: &mut Trial, choice: usize) -> Result<()> {
    let refusal = trial.resync_from(BETA).err().context("a healthy pair was resynced")?;
    ensure!(format!("{refusal:#}").contains("not in conflict"), "{refusal:#}");
    let old = trial.write()?;
    trial.take_snapshot(ALPHA)?;
    let of_replica = trial.write()?;
    trial.pair.machines.cut_power(BETA)?;
    trial.while_stopped(ALPHA, &trial.revert_script())?;
    trial.clients.set_paused(false);
    let end = 2 * trial.clients.next_number();
    trial.pair.wait("more rows than were lost", || {
        Ok(trial.pair.numbers(ALPHA, end).is_ok_and(|(rows, _)| !rows.is_empty()))
    })?;
    trial.clients.set_paused(true);
    if trial.pair.kind.is_postgresql() {
        let recycle =
            ["SELECT pg_switch_wal()", "CHECKPOINT", "CREATE TABLE filler (); DROP TABLE filler"].repeat(4);
        let statements =
            ["ALTER SYSTEM SET wal_keep_size = 0", "SELECT pg_reload_conf()"].into_iter().chain(recycle);
        statements.into_iter().try_for_each(|statement| trial.pair.admin(ALPHA, statement).map(drop))?;
    }
    trial.pair.boot(BETA)?;
    trial.pair.machines.wait_problem(WITNESS, Code::ReplicaAhead)?;
    clock::pause(WATCH)?;
    ensure!(trial.rows(BETA)? == of_replica, "the replica's rows have changed");
    let copies = [trial.rows(ALPHA)?, of_replica];
    trial.resync_from(choice)?;
    trial.expect_healed(choice, &copies[choice], &(&copies[1 - choice] - &old))
}

/// MariaDB numbers a transaction before it writes it, so a crash on a full disk takes the primary back. As a clone,
/// that primary does not list the server ID that it had at first, while its replica does.
fn crash_a_cloned_primary(trial: &mut Trial) -> Result<()> {
    let volume = MARIADB.volume();
    trial.write()?;
    trial.pair.sh(BETA, "xbeat takeover db")?;
    trial.write()?;
    let wipe =
        format!("systemctl stop xbeat mariadb; find {volume} -mindepth 1 -delete; systemctl start xbeat");
    trial.pair.sh(ALPHA, &wipe)?;
    trial.pair.wait_healthy(TIMEOUT)?;
    trial.pair.sh(ALPHA, "xbeat takeover db")?;
    let rows = trial.write()?;

    trial.pair.machines.cut_power(BETA)?;
    trial.clients.set_paused(false);
    trial.clients.wait_for_commit(&trial.pair)?;
    let filler = format!("{}/.filler", MARIADB.directory());
    let fill = format!("fallocate -l $(df --output=avail -B1 {volume} | tail -1) {filler}");
    trial.pair.sh(ALPHA, &format!("{fill} || true; cat /dev/zero >>{filler} || true"))?;
    clock::pause(WATCH)?;
    trial.clients.set_paused(true);
    // The server retries the write only after a minute.
    trial.pair.sh(ALPHA, &format!("rm {filler}"))?;
    let position = || trial.pair.admin(ALPHA, "SELECT @@gtid_binlog_pos");
    let numbered = position()?;
    trial.pair.sh(ALPHA, "systemctl kill -s KILL mariadb")?;
    trial.pair.wait("the primary to go back", || Ok(position().is_ok_and(|written| written != numbered)))?;
    trial.pair.machines.wait_served_by(ALPHA)?;
    trial.pair.boot(BETA)?;
    trial.expect_healed(ALPHA, &rows, &BTreeSet::new())
}

#[test]
fn a_replica_follows_a_cloned_mariadb_that_a_crash_has_taken_back() -> Result<()> {
    Trial::run(MARIADB, crash_a_cloned_primary)
}

macro_rules! trials {
    ($engine:ident, $kind:expr) => {
        mod $engine {
            use super::*;

            #[test]
            fn a_reverted_replica_is_not_promoted() -> Result<()> {
                Trial::run($kind, revert_the_replica)
            }

            #[test]
            fn a_reverted_primary_gives_way_to_its_replica() -> Result<()> {
                Trial::run($kind, revert_the_primary)
            }

            #[test]
            fn a_replica_that_is_reverted_to_a_primary_does_not_serve() -> Result<()> {
                Trial::run($kind, revert_the_replica_to_a_primary)
            }

            #[test]
            fn forced_service_needs_no_second_decision() -> Result<()> {
                Trial::run($kind, force_the_reverted_replica)
            }

            #[test]
            fn a_former_primary_keeps_what_it_acknowledged() -> Result<()> {
                Trial::run($kind, promote_the_reverted_replica)
            }

            #[test]
            fn a_replica_that_was_down_during_a_restore_can_be_chosen() -> Result<()> {
                Trial::run($kind, |trial| restore_without_the_replica(trial, BETA))
            }

            #[test]
            fn a_replica_that_was_down_during_a_restore_can_be_given_up() -> Result<()> {
                Trial::run($kind, |trial| restore_without_the_replica(trial, ALPHA))
            }
        }
    };
}

trials!(postgresql, Kind::POSTGRESQL);
trials!(mariadb, MARIADB);

mod mysql {
    use super::*;

    #[test]
    fn a_reverted_replica_is_not_promoted() -> Result<()> {
        Trial::run(Kind::Mariadb(Server::Mysql("8.4")), revert_the_replica)
    }
}
