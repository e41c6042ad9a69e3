//! Tests failover and switchover of a MariaDB or MySQL pair with a witness while machines and servers die.
//! The clients track which rows were acknowledged.

use std::net::Ipv4Addr;
use std::time::Duration;

use agent_tests::lab::machines::NODES;
use agent_tests::lab::mariadb::{Cluster, Server, numbers};
use agent_tests::lab::postgresql::{ADDRESS, GROUP, Writers};
use agent_tests::lab::{self, TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, bail, ensure};

const CLONE: &str = "is being cloned from";
const PORT: u16 = 3306;
const EXTRA_CRASHES: usize = 10;

#[test]
fn standalone_mariadb_converts_to_a_pair_and_back() -> Result<()> {
    follow_the_manual(Server::Mariadb)
}

fn follow_the_manual(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Cluster::standalone(server)?;
    let early = pair.writers_at(Ipv4Addr::new(10, 77, 0, 1), 0)?;
    early.speed_up()?;
    let from_ns = clock::now_ns();
    pair.run_manual_setup()?;
    println!("write downtime while adding a replica: {:?}", early.longest_outage(from_ns));
    pair.wait_status_text(0, "all is well")?;
    let writers = pair.writers()?;
    pair.expect_nothing_lost(&early)?;
    drop(early);

    kill_holder(&mut pair, 0, &writers)?;
    pair.run_manual_teardown()?;
    writers.wait_written(TIMEOUT).with_context(|| pair.describe())?;
    let lost = writers.lost(|| numbers(pair.machines.get(0)?))?;
    ensure!(lost.is_empty(), "the standalone server lacks {} rows", lost.len());
    Ok(())
}

/// Cuts the power of the node that serves, and boots it once the other one does.
fn kill_holder(cluster: &mut Cluster, holder: usize, writers: &Writers) -> Result<()> {
    writers.speed_up()?;
    let fault_ns = cluster.machines.cut_power(holder)?;
    writers.wait_written(TIMEOUT).with_context(|| cluster.describe())?;
    println!("{} died: down for {:?}", NODES[holder], writers.longest_outage(fault_ns));
    cluster.boot(holder)?;
    cluster.wait_healthy(Some(1 - holder))?;
    cluster.expect_nothing_lost(writers)
}

fn inject_all_faults(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(server, true)?;
    let writers = cluster.writers_at(ADDRESS, 1)?;
    let survive = |cluster: &Cluster, what: &str, fault_ns: u64| {
        writers.wait_written(TIMEOUT).with_context(|| format!("{what}: {}", cluster.describe()))?;
        println!("{what}: down for {:?}", writers.longest_outage(fault_ns));
        anyhow::Ok(())
    };

    for node in [1, 0] {
        writers.speed_up()?;
        let from_ns = clock::now_ns();
        cluster.sh(node, &format!("xbeat takeover {GROUP}")).with_context(|| cluster.describe())?;
        survive(&cluster, "moved", from_ns)?;
        cluster.wait_healthy(Some(node))?;
    }

    writers.speed_up()?;
    let fault_ns = cluster.machines.cut_power(1)?;
    survive(&cluster, "the replica's machine died", fault_ns)?;
    cluster.boot(1)?;
    cluster.wait_healthy(Some(0))?;

    writers.speed_up()?;
    survive(&cluster, "the primary's machine hung", cluster.machines.get(0)?.freeze(true)?)?;
    cluster.machines.get(0)?.freeze(false)?;
    cluster.wait_healthy(Some(1))?;

    writers.speed_up()?;
    let fault_ns = cluster.machines.isolate(1)?;
    cluster.wait_holder(0)?;
    survive(&cluster, "the primary was cut off", fault_ns)?;
    cluster.machines.rejoin()?;
    cluster.wait_healthy(Some(0))?;

    writers.speed_up()?;
    // systemd starts the server again, too.
    let fault_ns = clock::now_ns();
    cluster.sh(0, &format!("systemctl kill -s KILL {}", server.name()))?;
    survive(&cluster, "the server was killed", fault_ns)?;
    cluster.expect_nothing_lost(&writers)?;
    let copies = [cluster.logged(0, CLONE)?, cluster.logged(1, CLONE)?];
    ensure!(copies == [0, 0], "unexpected clones: {}", cluster.describe());
    Ok(())
}

/// Each round has two crashes. Before the second, the network fails, so that commits block. Sometimes the
/// replica has them all anyway, and only its acknowledgement is lost, so the crashes continue until one
/// leaves a binary log to truncate.
fn rejoin_without_a_clone(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let least = 2 * lab::rounds()?;
    let mut cluster = Cluster::start(server, true)?;
    let writers = cluster.writers()?;
    let mut has_cut = false;
    for crash in 0..least + EXTRA_CRASHES {
        let (holder, load) = (crash % 2, cluster.writers_at(ADDRESS, 8)?);
        load.speed_up()?;
        if holder == 1 {
            cluster.machines.isolate(holder)?;
            clock::pause(Duration::from_millis(100))?;
        }
        cluster.machines.cut_power(holder)?;
        cluster.machines.rejoin()?;
        writers.wait_written(TIMEOUT).with_context(|| cluster.describe())?;
        let lost = load.lost(|| numbers(cluster.machines.get(1 - holder)?))?;
        ensure!(lost.is_empty(), "crash {crash} lost {} rows: {}", lost.len(), cluster.describe());
        println!("crash {crash}: {} rows", load.count());
        // The clients would starve the old primary of CPU time during its startup.
        drop(load);
        cluster.boot(holder)?;
        cluster.expect_nothing_lost(&writers)?;
        ensure!(cluster.logged(holder, CLONE)? == 0, "crash {crash} needed a clone: {}", cluster.describe());
        let is_cut = cluster.logged(holder, "truncated the binary log")? > 0;
        if is_cut {
            expect_kept_binlog(&cluster, holder)?;
        }
        has_cut |= is_cut;
        if has_cut && crash + 1 >= least {
            return Ok(());
        }
    }
    bail!("no crash left an unreplicated commit on the old primary")
}

/// Checks that the copy of the binary log is longer than what the rewind has left of it.
fn expect_kept_binlog(cluster: &Cluster, node: usize) -> Result<()> {
    let compare = "cd /var/lib/mysql.xbeat-discarded; log=$(ls *.0*); test $(stat -c %s $log) -gt $(stat -c %s ../mysql/$log)";
    cluster.sh(node, compare).with_context(|| cluster.describe())?;
    cluster.expect_logged(node, "is kept in /var/lib/mysql.xbeat-discarded")
}

#[test]
fn a_mariadb_rewind_keeps_the_binary_log_only_if_it_truncates_it() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Server::Mariadb, true)?;
    cluster.query(0, "CREATE TABLE shop.notes (text CHAR(20) PRIMARY KEY)")?;
    // The executor would drop the replica from the sync set.
    cluster.sh(0, "systemctl kill -s STOP xbeat-executor")?;
    cluster.machines.block_replication(PORT)?;
    cluster.query_in_background(0, "insert", "INSERT INTO shop.notes VALUES ('unacknowledged')")?;
    cluster.wait("the commit", || Ok(cluster.sh(0, "grep -q unacknowledged /var/lib/mysql/*.0*").is_ok()))?;
    // Only the first of alpha's rewinds discards anything.
    for holder in [0, 1, 0] {
        cluster.machines.cut_power(holder)?;
        cluster.wait_holder(1 - holder)?;
        cluster.machines.rejoin()?;
        cluster.boot(holder)?;
        cluster.wait_healthy(Some(1 - holder))?;
        assert_eq!(cluster.query(0, "SELECT * FROM shop.notes")?, "");
        let read = "mariadb-binlog -v /var/lib/mysql.xbeat-discarded/*.0* | grep unacknowledged";
        cluster.sh(0, read).with_context(|| cluster.describe())?;
    }
    cluster.sh(1, "test -z \"$(ls -d /var/lib/mysql.xbeat-d*)\"").map(drop)
}

#[test]
fn a_mariadb_replica_applies_its_relay_log_before_promotion() -> Result<()> {
    expect_relay_log_applied(Server::Mariadb)
}

/// The replica has acknowledged rows that it has not applied when its primary dies. The first time an
/// operator has stopped replication; the second time the replica dies, too.
fn expect_relay_log_applied(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(server, true)?;
    let writers = cluster.writers()?;
    for (holder, replica) in [(0, 1), (1, 0)] {
        // The executors would restart replication, or drop the replica.
        for node in [holder, replica] {
            cluster.sh(node, "systemctl kill -s STOP xbeat-executor")?;
        }
        cluster.query(replica, "STOP REPLICA SQL_THREAD")?;
        writers.wait_written(TIMEOUT)?;
        let unapplied = writers.lost(|| numbers(cluster.machines.get(replica)?))?;
        ensure!(!unapplied.is_empty(), "the replica has applied everything");
        cluster.machines.cut_power(holder)?;
        if replica == 1 {
            cluster.query(replica, "STOP REPLICA")?;
            cluster.sh(replica, "systemctl kill -s CONT xbeat-executor")?;
        } else {
            cluster.machines.cut_power(replica)?;
            cluster.boot(replica)?;
        }
        writers.wait_written(TIMEOUT).with_context(|| cluster.describe())?;
        cluster.boot(holder)?;
        cluster.wait_healthy(Some(replica))?;
        cluster.expect_nothing_lost(&writers)?;
    }
    Ok(())
}

#[test]
fn a_switchover_to_a_lagging_mariadb_replica_is_cancelled() -> Result<()> {
    refuse_a_lossy_switchover(Server::Mariadb)
}

/// Without `synchronous`, clients go on writing while the replica gets nothing. The primary's executor is stopped meanwhile, since it
/// would take the replica off the sync set before the switchover begins.
fn refuse_a_lossy_switchover(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start(server, false)?;
    let writers = cluster.writers()?;
    cluster.sh(0, "systemctl kill -s STOP xbeat-executor")?;
    cluster.machines.block_replication(PORT)?;
    writers.wait_written(TIMEOUT)?;
    let unreplicated = writers.lost(|| numbers(cluster.machines.get(1)?))?;
    ensure!(!unreplicated.is_empty(), "the replica has everything");
    let switchover = cluster.sh(0, &format!("systemctl kill -s CONT xbeat-executor; xbeat standby {GROUP}"));
    cluster.machines.rejoin()?;
    cluster.expect_nothing_lost(&writers)?;
    ensure!(switchover.is_err(), "the switchover was not refused: {}", cluster.describe());
    Ok(())
}

/// Partitions the holder, runs `sessions` on it, and waits until it replicates from the other node.
fn write_alone(cluster: &Cluster, holder: usize, sessions: &[&str]) -> Result<()> {
    cluster.machines.isolate(holder)?;
    sessions.iter().try_for_each(|sql| cluster.query_in_background(holder, "alone", sql))?;
    cluster.wait_holder(1 - holder)?;
    cluster.machines.rejoin()?;
    cluster.wait_healthy(Some(1 - holder)).map(drop)
}

/// Without `synchronous`, the last writes of a partitioned primary are lost. Neither node may keep them.
#[test]
fn an_old_mariadb_primary_discards_unreplicated_writes() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start(Server::Mariadb, false)?;
    cluster.query(
        0,
        "CREATE TABLE shop.orders (number INT PRIMARY KEY, total INT); INSERT INTO shop.orders VALUES (1, 1)",
    )?;
    let unlogged = "SET sql_log_bin = 0; INSERT INTO shop.log VALUES (1)";
    for (holder, before, alone) in [
        (0, "DO 1", "SET binlog_row_image = MINIMAL; DELETE FROM shop.orders"),
        (1, "DO 1", "CREATE TABLE shop.strange (number INT) COMMENT '\nCOMMIT\n'"),
        // A crash can leave a row in such a table that has not reached the log.
        (0, "CREATE TABLE shop.log (number INT) ENGINE = MyISAM", unlogged),
    ] {
        cluster.query(holder, before)?;
        cluster.expect_same_tables()?;
        write_alone(&cluster, holder, &[alone])?;
        cluster.expect_same_tables().context(alone)?;
    }
    Ok(())
}

/// A replica that was down for long finds its old connection still open, and commits wait for that one.
#[test]
fn commits_that_wait_for_a_replica_that_is_down_lose_no_row() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Server::Mariadb, true)?;
    cluster.query(0, "CREATE TABLE shop.old (number INT PRIMARY KEY) ENGINE = MyISAM")?;
    let writers = cluster.writers()?;
    writers.speed_up()?;
    cluster.machines.isolate(1)?;
    cluster.query_in_background(0, "killed", "INSERT INTO shop.written VALUES (-1)")?;
    let waiting = "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT%(-1)'";
    // On a busy machine the replica may have been dropped from the sync set already.
    cluster.sh(
        0,
        &format!(
            "sleep 0.2; for id in $(mysql -Ne \"{waiting}\"); do mysql -e \"KILL QUERY $id\" || true; done"
        ),
    )?;
    cluster.wait_answer(0, "SELECT COUNT(*) FROM shop.written WHERE number = -1", "1")?;
    cluster.wait_for("beta to leave the sync set", 0, |group| group["reserved"] == "alpha")?;
    clock::pause(Duration::from_secs(15))?;
    cluster.machines.rejoin()?;
    cluster.wait_healthy(Some(0))?;

    cluster.expect_nothing_lost(&writers)?;
    // The clients stop here. If two of their commits waited first, the MyISAM row below would reach its table and no log.
    drop(writers);

    write_alone(&cluster, 0, &["INSERT INTO shop.written VALUES (-2)", "INSERT INTO shop.old VALUES (1)"])?;
    cluster.wait_answer(0, "SELECT COUNT(*) FROM shop.old", "0")?;
    cluster.wait_answer(1, "SELECT COUNT(*) FROM shop.written WHERE number = -1", "1")?;
    let writers = cluster.writers()?;
    kill_holder(&mut cluster, 1, &writers)
}

/// MySQL tests, which need their own image and run in a slower tier.
mod mysql {
    use super::*;

    #[test]
    fn standalone_mysql_converts_to_a_pair_and_back() -> Result<()> {
        follow_the_manual(Server::Mysql("8.4"))
    }

    #[test]
    fn mysql_loses_no_row_under_any_fault() -> Result<()> {
        inject_all_faults(Server::Mysql("9"))
    }

    #[test]
    fn an_old_primary_of_mysql_8_rejoins_without_a_clone() -> Result<()> {
        rejoin_without_a_clone(Server::Mysql("8.4"))
    }

    #[test]
    fn an_old_primary_of_mysql_9_rejoins_without_a_clone() -> Result<()> {
        rejoin_without_a_clone(Server::Mysql("9"))
    }

    #[test]
    fn a_mysql_replica_applies_its_relay_log_before_promotion() -> Result<()> {
        expect_relay_log_applied(Server::Mysql("8.4"))
    }

    #[test]
    fn a_switchover_to_a_lagging_mysql_replica_is_cancelled() -> Result<()> {
        refuse_a_lossy_switchover(Server::Mysql("8.4"))
    }

    /// The replica cannot apply a transaction, but has acknowledged it and later ones. It must not discard
    /// its relay log to fetch them again.
    #[test]
    fn a_replica_that_cannot_apply_its_relay_log_is_not_promoted() -> Result<()> {
        let server = Server::Mysql("8.4");
        if privileged::skip() {
            return Ok(());
        }
        let mut cluster = Cluster::start(server, true)?;
        let writers = cluster.writers()?;
        // The primary's executor would soon drop the replica from the sync set.
        cluster.sh(0, "systemctl kill -s STOP xbeat-executor")?;
        cluster.query(0, "SET sql_log_bin = 0; INSERT INTO shop.written VALUES (-1)")?;
        cluster.query(0, "UPDATE shop.written SET number = -2 WHERE number = -1")?;
        cluster.wait_status_text(1, "it is not replicating")?;
        clock::pause(Duration::from_secs(2))?;
        ensure!(
            cluster.logged(1, "is replicating from 10.77.0.1")? == 1,
            "beta fetched the transactions again: {}",
            cluster.describe()
        );
        cluster.machines.cut_power(0)?;
        cluster.wait_status_text(1, "start the other node")?;
        cluster.boot(0)?;
        cluster.expect_nothing_lost(&writers)
    }

    /// The binary logs are outside the data directory, where the clone does not replace them.
    #[test]
    fn an_old_primary_of_mysql_with_an_errant_commit_is_cloned_on_request() -> Result<()> {
        let server = Server::Mysql("8.4");
        if privileged::skip() {
            return Ok(());
        }
        let cluster = Cluster::prepared(server)?;
        let logs = "install -d -o mysql /var/log/mysql; printf '[mysqld]\\nlog_bin = /var/log/mysql/mysql-bin.log\\n' >/etc/mysql/mysql.conf.d/y.cnf";
        cluster.sh(1, logs)?;
        cluster.sh(0, &format!("{logs}; systemctl restart mysql"))?;
        cluster.join()?;
        let writers = cluster.writers()?;
        cluster.expect_nothing_lost(&writers)?;
        cluster.sh(1, &format!("xbeat takeover {GROUP}"))?;
        cluster.wait_healthy(Some(1))?;
        cluster.query(0, "SET GLOBAL super_read_only = 0; INSERT INTO shop.written VALUES (-1)")?;
        cluster.wait_status_text(0, "`xbeat resync db --from beta`")?;
        cluster.wait_answer(0, "SELECT COUNT(*) FROM shop.written WHERE number = -1", "1")?;
        cluster.sh(0, "xbeat resync db --from beta --yes")?;
        cluster.wait_answer(0, "SELECT COUNT(*) FROM shop.written WHERE number = -1", "0")?;
        cluster.expect_logged(0, CLONE)?;
        cluster.expect_nothing_lost(&writers)
    }
}

/// The smoke test, which every CI run includes.
mod smoke {
    use super::*;

    #[test]
    fn mariadb_loses_no_row_under_any_fault() -> Result<()> {
        inject_all_faults(Server::Mariadb)
    }
}
