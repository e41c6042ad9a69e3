//! Tests a MariaDB or MySQL pair under everyday operations: reports, scheduled events, changed settings,
//! backups and full disks.

use agent_tests::lab::mariadb::{Cluster, Server, numbers};
use agent_tests::lab::postgresql::GROUP;
use agent_tests::lab::{Code, TIMEOUT};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

#[test]
fn a_mariadb_replica_with_active_sessions_is_promoted() -> Result<()> {
    take_over_from_users(Server::Mariadb)
}

/// An operator delays the replica, and a backup holds a lock there. The primary has an open transaction and
/// scheduled events.
fn take_over_from_users(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::prepared(server)?;
    cluster.sh(
        1,
        &format!("printf '[mysqld]\\nevent_scheduler = ON\\n' >{}/y.cnf", server.config_directory()),
    )?;
    cluster.join()?;
    cluster.wait_healthy(Some(0))?;
    let event = "DEFINER = shop EVENT shop";
    cluster.query(
        0,
        &format!(
            "CREATE TABLE shop.ticks (number INT PRIMARY KEY); \
             CREATE {event}.tick ON SCHEDULE EVERY 1 SECOND DO REPLACE INTO shop.ticks VALUES (@@server_id); \
             CREATE {event}.retired ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM shop.written"
        ),
    )?;
    let writers = cluster.writers()?;
    let delay = if server == Server::Mariadb { "MASTER TO MASTER" } else { "REPLICATION SOURCE TO SOURCE" };
    let executor = |signal: &str| cluster.sh(1, &format!("systemctl kill -s {signal} xbeat-executor"));
    executor("STOP")?;
    cluster.query(1, &format!("STOP REPLICA; CHANGE {delay}_DELAY = 3600; START REPLICA"))?;
    executor("CONT")?;
    cluster.expect_nothing_lost(&writers)?;
    writers.speed_up()?;
    cluster.query_in_background(
        0,
        "open",
        "BEGIN; INSERT INTO shop.written VALUES (-1); DO SLEEP(600); COMMIT",
    )?;
    cluster.query_in_background(1, "backup", "LOCK TABLES shop.written READ; DO SLEEP(600)")?;
    cluster.wait_status_text(0, "in applying them")?;
    cluster.wait_for_problem(2, Code::MysqlApplyStalled)?;
    ensure!(cluster.group(0)?["reserved"].is_null(), "a report loses no row: {}", cluster.describe());
    if server == Server::Mariadb {
        // A switchover is not urgent, so it is refused and the backup continues.
        let refusal = cluster.sh(1, &format!("! xbeat takeover {GROUP} 2>&1"))?;
        ensure!(refusal.contains("in applying them"), "{refusal}: {}", cluster.describe());
        cluster.wait_answer(0, "SELECT @@read_only", "0")?;
        writers.speed_up()?;
        cluster.wait_healthy(Some(0))?;
    }

    cluster.machines.cut_power(0)?;
    writers.wait_written(TIMEOUT).with_context(|| cluster.describe())?;
    cluster.wait_answer(1, "SELECT COUNT(*) FROM shop.ticks WHERE number = @@server_id", "1")?;
    let events = "SELECT EVENT_NAME, DEFINER FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'";
    cluster.wait_answer(1, events, "tick\tshop@%")?;
    cluster.boot(0)?;
    cluster.expect_nothing_lost(&writers)?;
    cluster.wait_answer(1, "SELECT COUNT(*) FROM shop.written WHERE number = -1", "0")
}

#[test]
fn a_mariadb_replica_keeps_transactions_that_the_primary_lost() -> Result<()> {
    restore_a_snapshot(Server::Mariadb)
}

fn restore_a_snapshot(server: Server) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start(server, true)?;
    let unit = server.name();
    let while_stopped = |script: &str| {
        let all = format!(
            "xbeat maintenance on; systemctl stop {unit}; {script}; systemctl start {unit}; xbeat maintenance off"
        );
        cluster.sh(0, &all).with_context(|| cluster.describe())
    };
    while_stopped("cp -a /var/lib/mysql /var/lib/snapshot")?;
    let writers = cluster.writers()?;
    cluster.wait_healthy(Some(0))?;
    writers.speed_up()?;
    cluster.wait_answer(1, "SELECT COUNT(*) > 100 FROM shop.written", "1")?;
    drop(writers);
    while_stopped("rm -r /var/lib/mysql; mv /var/lib/snapshot /var/lib/mysql")?;
    cluster.wait_status_text(2, "that the primary lacks")?;

    // The primary reuses the GTIDs of the lost transactions, and a restarted executor has only its state
    // file.
    let rows = numbers(cluster.machines.get(1)?)?;
    let writers = cluster.writers()?;
    writers.speed_up()?;
    cluster.wait_answer(0, &format!("SELECT COUNT(*) > {} FROM shop.written", rows.len() + 100), "1")?;
    cluster.sh(1, "systemctl restart xbeat-executor; sleep 3")?;
    cluster.wait_status_text(1, "that the primary lacks")?;
    ensure!(numbers(cluster.machines.get(1)?)? == rows, "beta's rows have changed: {}", cluster.describe());

    cluster.sh(1, &format!("systemctl stop {unit}; mv /var/lib/mysql /var/lib/mysql.unused"))?;
    cluster.expect_nothing_lost(&writers)
}

/// Follows "Restore a backup" in docs/mariadb.md. The backup lacks xbeat's state file.
#[test]
fn commits_complete_on_a_restored_primary_in_maintenance_mode() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start(Server::Mariadb, true)?;
    cluster.wait_healthy(Some(0))?;
    cluster.sh(
        0,
        "mariadb-backup --backup --target-dir /srv/backup; mariadb-backup --prepare --target-dir /srv/backup",
    )?;
    cluster.query(0, "INSERT INTO shop.written VALUES (1)")?;
    cluster.sh(0, "xbeat maintenance on")?;
    cluster.wait_for_problem(1, Code::Maintenance)?;
    [1, 0].into_iter().try_for_each(|node| cluster.sh(node, "systemctl stop mariadb").map(drop))?;
    cluster.sh(
        0,
        "mv /var/lib/mysql /var/lib/mysql.old; mariadb-backup --copy-back --target-dir /srv/backup
         chown -R mysql: /var/lib/mysql; systemctl start mariadb",
    )?;
    cluster.query_in_background(0, "replay", "INSERT INTO shop.written VALUES (2)")?;
    cluster.wait_answer(0, "SELECT * FROM shop.written", "2")?;
    cluster.sh(1, "mv /var/lib/mysql /var/lib/mysql.unused; xbeat maintenance off")?;
    cluster.wait_healthy(Some(0))?;
    cluster.wait_answer(1, "SELECT * FROM shop.written", "2")
}

/// Applies the advice of `check` verbatim.
#[test]
fn check_reports_unsafe_settings_with_remedies() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start(Server::Mariadb, true)?;
    let check = || cluster.sh(0, "xbeat check 2>&1 || true");
    let bad_schema = "CREATE TABLE shop.`a b` (number INT) ENGINE = MEMORY; CREATE TABLE shop.old (number INT) ENGINE = Aria; \
         CREATE TABLE shop.heap AS SELECT seq FROM shop.seq_1_to_5000; ANALYZE TABLE shop.heap; \
         CREATE USER admin; GRANT ALL ON *.* TO admin";
    cluster.query(0, bad_schema)?;
    cluster.sh(
        0,
        "printf '[mysqld]\\nbinlog_do_db = shop\\nsync_binlog = 0\\n' >/etc/mysql/mariadb.conf.d/zzz.cnf",
    )?;
    let output = check()?.split_whitespace().collect::<Vec<_>>().join(" ");
    for words in ["`binlog_do_db` filters rows", "override sync_binlog"] {
        ensure!(output.contains(words), "`{words}` is missing: {output}");
    }
    // A new executor inspects the server at once.
    cluster.sh(0, "systemctl restart xbeat-executor")?;
    let codes = [
        Code::MysqlMemoryTables,
        Code::MysqlNonTransactionalTables,
        Code::MysqlTablesWithoutKey,
        Code::MysqlReplicaWriters,
    ];
    for code in codes {
        let remedy = cluster.wait_for_problem(2, code)?.remedy;
        ensure!(output.contains(remedy.trim_start_matches("Run: ")), "{remedy} is missing: {output}");
        cluster.query(0, remedy.trim_start_matches("Run: "))?;
    }
    cluster.sh(0, "rm /etc/mysql/mariadb.conf.d/zzz.cnf")?;
    ensure!(!check()?.contains("run: "), "{}", check()?);

    // xbeat restores the settings that durability depends on, but not `read_only`, which the operator chose.
    cluster.query(0, "SET GLOBAL rpl_semi_sync_master_timeout = 1, GLOBAL read_only = 1")?;
    cluster.wait_status_text(2, "the primary was set read-only")?;
    cluster.wait_answer(0, "SELECT @@rpl_semi_sync_master_timeout > 1, @@read_only", "1\t1")?;
    cluster.query(0, "SET GLOBAL read_only = 0")?;

    // xbeat's existing session does not prove that clients can connect.
    cluster.query(0, "SET GLOBAL max_connections = 10")?;
    cluster.sh(
        0,
        "systemd-run --unit crowd sh -c 'for _ in 0 1 2 3 4 5 6 7 8 9; do sleep 600 | mysql & done; wait'",
    )?;
    cluster.wait_for_problem(2, Code::MysqlConnectionsExhausted)?;
    cluster.sh(0, "systemctl stop crowd")?;
    cluster.wait_answer(0, "SET GLOBAL max_connections = 100; SELECT 1", "1")?;

    // A conflicting row on the replica forces a clone. The clone must keep all digits, and must not fire
    // triggers.
    let setup = "CREATE TABLE shop.places (name VARBINARY(9) PRIMARY KEY, east FLOAT, north FLOAT, changes INT, \
         changed TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6)); \
         INSERT INTO shop.places (name, east, changes) VALUES (0xff270a00, 1234567, 0), ('b', 0.5, 0); \
         CREATE TRIGGER shop.counted BEFORE UPDATE ON shop.places FOR EACH ROW SET NEW.changes = OLD.changes + 1";
    cluster.query(0, setup)?;
    cluster.set_backup_installed(1, false)?;
    let writers = cluster.writers()?;
    cluster.query(1, "SET sql_log_bin = 0; INSERT INTO shop.written VALUES (-1)")?;
    cluster.query(0, "INSERT INTO shop.written VALUES (-1), (-2)")?;
    cluster.wait_answer(1, "SELECT COUNT(*) FROM shop.written WHERE number < 0", "2")?;
    cluster.expect_nothing_lost(&writers)?;
    ensure!(cluster.logged(1, "is being cloned from")? == 2, "{}", cluster.describe());
    let all = "SELECT HEX(name), east + 0e0, north, changes, changed FROM shop.places; SELECT TRIGGER_NAME FROM information_schema.TRIGGERS";
    cluster.wait_answer(1, all, &cluster.query(0, all)?)
}

#[test]
fn unrelated_data_is_not_overwritten_and_full_disks_are_reported() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::prepared(Server::Mariadb)?;
    cluster.sh(
        1,
        "systemctl start mariadb; mariadb -e 'CREATE DATABASE test; CREATE TABLE test.own (number INT)'",
    )?;
    cluster.join()?;
    cluster
        .wait_status_text(1, "`systemctl stop mariadb`, then `mv /var/lib/mysql /var/lib/mysql.unused`")?;
    cluster.wait_answer(1, "SHOW TABLES IN test", "own")?;

    // beta's data get a disk of their own, which is too small at first.
    let disk = "install -d /var/lib/mysql; mount -t tmpfs -o size=100m,mode=755,uid=$(id -u mysql) disk /var/lib/mysql";
    cluster.sh(1, &format!("systemctl kill -s STOP xbeat-executor; systemctl stop mariadb; mv /var/lib/mysql /var/lib/mysql.unused; {disk}"))?;
    cluster.sh(1, "systemctl kill -s CONT xbeat-executor")?;
    cluster.wait_status_text(2, "free up disk space")?;
    cluster.sh(1, "mount -o remount,size=400m /var/lib/mysql")?;
    cluster.wait_healthy(Some(0))?;

    cluster.sh(1, &format!("xbeat takeover {GROUP}"))?;
    let writers = cluster.writers()?;
    cluster.wait_healthy(Some(1))?;
    cluster.sh(1, "cat /dev/zero >/var/lib/mysql/filler || true")?;
    cluster.wait_status_text(2, "is full")?;
    cluster.wait_holder(0)?;
    cluster.sh(1, "rm /var/lib/mysql/filler")?;
    cluster.expect_nothing_lost(&writers)
}

#[test]
fn no_node_reports_a_password_that_a_server_quotes_in_an_error() -> Result<()> {
    const SECRET: &str = "Wk93pRz";
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start(Server::Mariadb, true)?;
    let expect_reported_without_secret = |words: &str| {
        for node in 0..3 {
            let status = cluster
                .wait_status_text(node, words)
                .and_then(|()| cluster.sh(node, "xbeat status --json"))?;
            ensure!(!status.contains(SECRET), "{status}");
        }
        ensure!(cluster.logged(1, SECRET)? == 0, "{}", cluster.describe());
        Ok(())
    };
    // The primary's executor would soon drop the replica, which would then be cloned.
    cluster.query(1, "SET sql_log_bin = 0; CREATE USER report")?;
    cluster.sh(0, "systemctl kill -s STOP xbeat-executor")?;
    cluster.query(0, &format!("CREATE USER report IDENTIFIED BY '{SECRET}'"))?;
    expect_reported_without_secret("it is not replicating")?;
    cluster.sh(0, "systemctl kill -s CONT xbeat-executor")?;

    let long = SECRET.repeat(18);
    cluster.query(0, &format!("ALTER USER xbeat IDENTIFIED BY '{long}'"))?;
    cluster.sh(
        1,
        &format!(
            "sed -i 's/^password.*/password = {long}/' /etc/mysql/xbeat.cnf; systemctl restart xbeat-executor"
        ),
    )?;
    ensure!(cluster.sh(1, "xbeat check 2>&1 || true")?.contains("longer than the 96 bytes"));
    expect_reported_without_secret("longer than the 96 bytes")
}

/// A dump corrects `FLOAT` values by their row's key, with all rights. The last byte of `表` in Shift JIS is a backslash.
#[test]
fn a_clone_escapes_primary_keys_of_any_type() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::prepared(Server::Mariadb)?;
    cluster.set_backup_installed(1, false)?;
    let keys = [
        ("a VARCHAR(9) CHARSET sjis, b VARBINARY(99)", "_sjis x'955c', '; CREATE DATABASE marker; #'"),
        ("a VARCHAR(9) CHARSET latin1, b BINARY(3)", "_latin1 x'4bf66c6e', x'ff27'"),
        ("a BIT(8), b BIGINT UNSIGNED", "b'10100111', 18446744073709551615"),
        ("a ENUM('x', '1', '''') CHARSET utf16, b UUID", "'''', '6ccd780c-baba-1026-9564-5b8c656024db'"),
        ("a TIMESTAMP(3), b DECIMAL(30, 2)", "'2024-03-31 02:30:00.125', 1234567890123456789012345.67"),
        ("a INET6, b YEAR", "'2001:db8::1', 2024"),
    ];
    let mut contents = "SET NAMES utf8mb4; SHOW DATABASES;".to_owned();
    for (index, (columns, values)) in keys.iter().enumerate() {
        let table = format!("shop.`{index} ';\\`");
        cluster.query(
            0,
            &format!("CREATE TABLE {table} ({columns}, f FLOAT, PRIMARY KEY (a, b)); INSERT INTO {table} VALUES ({values}, 1234567)"),
        )?;
        contents += &format!("SELECT HEX(a), HEX(b), f + 0e0 FROM {table};");
    }
    cluster.join()?;
    cluster.wait_for("the clone to finish", 1, |group| {
        let beta = &group["databases"][0]["nodes"][1];
        beta["state"] == "follows" || beta["obstacle"].to_string().contains("the clone failed")
    })?;
    let copied = cluster.query(1, &contents).with_context(|| cluster.describe())?;
    assert_eq!(copied, cluster.query(0, &contents)?);
    Ok(())
}

/// MySQL tests, which need their own image and run in a slower tier.
mod mysql {
    use super::*;

    #[test]
    fn a_mysql_replica_with_active_sessions_is_promoted() -> Result<()> {
        take_over_from_users(Server::Mysql("9"))
    }

    #[test]
    fn a_mysql_replica_keeps_transactions_that_the_primary_lost() -> Result<()> {
        restore_a_snapshot(Server::Mysql("8.4"))
    }

    #[test]
    fn a_persisted_variable_that_overrides_xbeat_is_reported() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let cluster = Cluster::prepared(Server::Mysql("8.4"))?;
        cluster.query(0, "SET PERSIST sync_binlog = 0")?;
        cluster.join()?;
        let problem = cluster.wait_for_problem(2, Code::MysqlPersistedVariables)?;
        ensure!(problem.remedy.contains("RESET PERSIST sync_binlog"), "{problem:?}");
        Ok(())
    }
}
