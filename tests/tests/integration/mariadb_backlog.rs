//! Tests a MariaDB replica that has acknowledged rows only in its relay log when its server restarts or its
//! primary dies.

use agent_tests::lab::mariadb::{Cluster, Server};
use agent_tests::privileged;
use anyhow::{Result, ensure};

const TABLE: &str = "CREATE TABLE shop.files (number INT PRIMARY KEY, content LONGBLOB)";
const CONTENTS: &str = "SELECT COUNT(*), SUM(CRC32(content)) FROM shop.files";
const ENCRYPT: &str = "\
echo \"1;$(printf '%064d' 7)\" >/var/lib/mysql/keys
printf '[mariadbd]\\nplugin_load_add = file_key_management\\nfile_key_management_filename = /var/lib/mysql/keys\\nencrypt_binlog = ON\\ninnodb_encrypt_log = ON\\n' \\
    >/etc/mysql/mariadb.conf.d/y.cnf";

/// Commits `statements` on alpha while a lock keeps beta from applying them. Returns the table's contents.
fn build_backlog(cluster: &Cluster, statements: &str) -> Result<String> {
    cluster.query(0, TABLE)?;
    cluster.wait_answer(1, "SELECT COUNT(*) FROM shop.files", "0")?;
    cluster.query_in_background(1, "report", "LOCK TABLES shop.files READ; DO SLEEP(600)")?;
    cluster.wait_answer(
        1,
        "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'",
        "1",
    )?;
    cluster.query(0, &format!("USE shop; {statements}"))?;
    cluster.wait_healthy(Some(0))?;
    ensure!(cluster.query(1, "SELECT COUNT(*) FROM shop.files")? == "0", "the replica has no backlog");
    cluster.query(0, CONTENTS)
}

/// Checks beta's rows at the moment when it becomes writable.
fn expect_promoted_with(cluster: &Cluster, contents: &str) -> Result<()> {
    cluster.wait_holder(1)?;
    assert_eq!(cluster.query(1, CONTENTS)?, contents, "{}", cluster.describe());
    Ok(())
}

fn lose_power_and_boot_the_replica(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(0, "systemctl kill -s STOP xbeat-executor")?;
    cluster.machines.cut_power(1)?;
    cluster.machines.cut_power(0)?;
    cluster.boot(1)
}

/// With default settings the relay log rotates after 64 MB, in the middle of a statement.
#[test]
fn a_replica_that_is_restarted_with_a_backlog_across_relay_logs_has_every_row() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Server::Mariadb, true)?;
    let insert =
        |at| format!("INSERT INTO files SELECT {at}000 + seq, REPEAT(MD5(seq), 32) FROM seq_0_to_999;");
    let contents = build_backlog(&cluster, &(1..=75).map(insert).collect::<String>())?;
    restart_replica(&cluster, &contents)?;

    // This time there is no primary from which it could fetch the rows again.
    cluster.query(0, "DROP TABLE shop.files")?;
    let contents = build_backlog(&cluster, &(1..=75).map(insert).collect::<String>())?;
    lose_power_and_boot_the_replica(&mut cluster)?;
    expect_promoted_with(&cluster, &contents)
}

fn restart_replica(cluster: &Cluster, contents: &str) -> Result<()> {
    cluster.sh(1, "systemctl kill -s KILL mariadb; systemctl restart mariadb")?;
    cluster.query(0, "INSERT INTO shop.written VALUES (-1)")?;
    cluster.wait_answer(1, "SELECT COUNT(*) FROM shop.written", "1")?;
    assert_eq!(cluster.query(1, CONTENTS)?, contents, "{}", cluster.describe());
    cluster.wait_healthy(Some(0))?;
    ensure!(cluster.logged(1, "is being cloned from")? == 1, "{}", cluster.describe());
    assert_eq!(cluster.query(1, "SELECT @@slave_parallel_threads")?, "16");
    Ok(())
}

/// One event is larger than `max_allowed_packet`, and the log ends in half an event.
#[test]
fn an_encrypted_backlog_is_applied_after_both_nodes_lost_power() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::prepared(Server::Mariadb)?;
    cluster.sh(1, ENCRYPT)?;
    cluster.sh(0, &format!("{ENCRYPT}; systemctl restart mariadb"))?;
    cluster.join()?;
    cluster.wait_healthy(Some(0))?;
    ensure!(cluster.logged(1, "the clone failed")? == 0, "{}", cluster.describe());
    let statements = "INSERT INTO files VALUES (1, REPEAT('a', 10000000)); UPDATE files SET content = REPEAT('b', 10000000); \
         CREATE TABLE later (number INT); INSERT INTO files SELECT seq, 'c' FROM seq_2_to_99";
    let contents = build_backlog(&cluster, statements)?;
    cluster.sh(1, "printf torn >>$(ls /var/lib/mysql/*relay-bin.0* | tail -n 1)")?;
    lose_power_and_boot_the_replica(&mut cluster)?;
    expect_promoted_with(&cluster, &contents)?;
    cluster.boot(0)?;
    cluster.wait_healthy(Some(1))?;
    cluster.wait_answer(0, CONTENTS, &contents)
}

/// The manual copies `/etc/mysql` to beta. Operators type that again after each change.
#[test]
fn copying_settings_from_the_primary_loses_no_row() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Server::Mariadb, true)?;
    let options = "cat /etc/mysql/mariadb.conf.d/*";
    assert_eq!(cluster.sh(0, options)?, cluster.sh(1, options)?, "/etc/mysql has node-specific settings");
    let contents = build_backlog(
        &cluster,
        "INSERT INTO files SELECT seq, 'a' FROM seq_1_to_99; DELETE FROM files LIMIT 9",
    )?;
    cluster.sh(1, "systemctl kill -s STOP xbeat-executor")?;
    cluster.sh(0, "systemctl kill -s STOP xbeat-executor; tar -C / -c etc/mysql | ssh beta tar -C / -x")?;
    cluster.machines.cut_power(0)?;
    cluster.sh(1, "systemctl kill -s CONT xbeat-executor")?;
    expect_promoted_with(&cluster, &contents)
}

/// The errant transaction takes the number of an acknowledged one, which the replica then cannot apply.
#[test]
fn an_errant_transaction_does_not_mask_an_acknowledged_one() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Server::Mariadb, true)?;
    cluster.wait("beta to record its source", || {
        Ok(cluster.sh(1, "cat /var/lib/mysql/xbeat")?.contains("from alpha"))
    })?;
    (0..2).try_for_each(|node| cluster.sh(node, "systemctl kill -s STOP xbeat-executor").map(drop))?;
    cluster.query(1, "INSERT INTO shop.written VALUES (-1); FLUSH LOCAL ENGINE LOGS")?;
    cluster.query(0, "INSERT INTO shop.written VALUES (1); INSERT INTO shop.written VALUES (2)")?;
    lose_power_and_boot_the_replica(&mut cluster)?;
    cluster.wait_status_text(1, "it cannot apply its relay log")?;
    cluster.boot(0)?;
    cluster.wait_holder(0)?;
    cluster.wait_status_text(0, "`xbeat resync db --from alpha`")?;
    cluster.wait_answer(1, "SELECT * FROM shop.written", "-1")?;
    cluster.sh(0, "xbeat resync db --from alpha --yes")?;
    cluster.wait_healthy(Some(0))?;
    cluster.wait_answer(1, "SELECT * FROM shop.written", "1\n2")
}

/// A new primary takes writes before it has forgotten its source, and may crash while it deletes its relay log.
#[test]
fn a_primary_that_crashes_just_after_its_promotion_stays_the_primary() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Server::Mariadb, true)?;
    cluster.machines.cut_power(0)?;
    cluster.wait_holder(1)?;
    cluster.wait_answer(1, "SHOW REPLICA STATUS", "")?;
    cluster.sh(1, "systemctl kill -s STOP xbeat-executor")?;
    cluster.query(1, "INSERT INTO shop.written VALUES (1); CHANGE MASTER TO MASTER_HOST = '10.77.0.1'")?;
    cluster.sh(1, "systemctl kill -s KILL mariadb; rm /var/lib/mysql/*relay-bin.0*; systemctl kill -s CONT xbeat-executor")?;
    cluster.wait_answer(1, "SELECT @@read_only", "0")?;
    cluster.boot(0)?;
    cluster.wait_answer(0, "SELECT * FROM shop.written", "1")
}
