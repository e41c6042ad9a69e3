//! Tests how a MariaDB replica is cloned: with `mariadb-backup`, or else by a logical dump that is either
//! exact or refused.

use agent_tests::lab::Code;
use agent_tests::lab::mariadb::{Cluster, Server};
use agent_tests::lab::replicated::Partition;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const CLONE_PORT: u16 = 4444;
const PHYSICAL: &str = "is receiving a mariadb-backup stream";
const FAILED: &str = "the clone failed";
/// The name of a table that a dump cannot copy, and the statements that make it.
const UNDUMPABLE: [(&str, &str); 7] = [
    (
        "by_sequence",
        "CREATE DATABASE z; CREATE SEQUENCE z.ids; CREATE TABLE by_sequence (id INT PRIMARY KEY DEFAULT NEXTVAL(z.ids))",
    ),
    (
        "by_transaction",
        "CREATE TABLE by_transaction (id INT PRIMARY KEY, a BIGINT UNSIGNED AS ROW START, b BIGINT UNSIGNED AS ROW END, \
         PERIOD FOR SYSTEM_TIME (a, b)) WITH SYSTEM VERSIONING; INSERT INTO by_transaction (id) VALUES (1)",
    ),
    ("sink", "INSTALL SONAME 'ha_blackhole'; CREATE TABLE sink (id INT) ENGINE = BLACKHOLE"),
    ("float_key", "CREATE TABLE float_key (id FLOAT PRIMARY KEY); INSERT INTO float_key VALUES (1234567)"),
    ("float_heap", "CREATE TABLE float_heap (value FLOAT); INSERT INTO float_heap VALUES (1234567)"),
    (
        "float_history",
        "CREATE TABLE float_history (id INT PRIMARY KEY, value FLOAT) WITH SYSTEM VERSIONING; \
         INSERT INTO float_history VALUES (1, 1234567); UPDATE float_history SET value = 1",
    ),
    ("dangling", "CREATE TABLE gone (id INT); CREATE VIEW dangling AS SELECT * FROM gone; DROP TABLE gone"),
];
const BUSY_TABLES: &str =
    "CREATE TABLE shop.visits (at DATETIME(6)) ENGINE = MyISAM; CREATE TABLE shop.zcache (id INT)";
const VISIT: &str = "INSERT INTO visits VALUES (NOW(6)); INSERT INTO zcache VALUES (1); DO SLEEP(0.02)";

fn run(scenario: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    if privileged::skip() { Ok(()) } else { scenario(&mut Cluster::prepared(Server::Mariadb)?) }
}

fn add_filler_rows(cluster: &Cluster, megabytes: u32) -> Result<()> {
    let rows =
        format!("SELECT seq AS id, REPEAT(MD5(seq), 128) AS body FROM shop.seq_1_to_{}", megabytes * 250);
    cluster
        .query(0, &format!("SET sql_log_bin = 0; CREATE TABLE shop.ballast (PRIMARY KEY (id)) {rows}"))
        .map(drop)
}

fn is_listening(cluster: &Cluster, node: usize) -> Result<bool> {
    Ok(!cluster.sh(node, &format!("ss -Hltn sport = :{CLONE_PORT}"))?.is_empty())
}

#[test]
fn a_physical_clone_under_writes_has_every_kind_of_table() -> Result<()> {
    run(|cluster| {
        (0..2).try_for_each(|node| cluster.sh(node, "install -d -o mysql /var/lib/other").map(drop))?;
        cluster.add_options("log_bin_index = /var/lib/other/logs")?;
        let elsewhere =
            "CREATE TABLE elsewhere (id INT PRIMARY KEY) DATA DIRECTORY = '/var/lib/other' SELECT 1 AS id";
        let prepared = "XA START 'x'; INSERT INTO written VALUES (-1); XA END 'x'; XA PREPARE 'x'";
        cluster.query(0, &format!("USE shop; {BUSY_TABLES}; {elsewhere}; {prepared}"))?;
        add_filler_rows(cluster, 50)?;
        cluster.repeat("visits", VISIT)?;
        cluster.repeat("truncate", "TRUNCATE zcache; DO SLEEP(0.3)")?;
        cluster.join()?;
        cluster.wait_healthy(Some(0))?;
        cluster.sh(0, "systemctl stop visits truncate; mysql -e \"XA COMMIT 'x'; INSERT INTO shop.elsewhere VALUES (2)\"")?;
        cluster.expect_same_tables()?;
        ensure!(!is_listening(cluster, 0)? && !is_listening(cluster, 1)?, "the port has stayed open");
        // An upgrade, by this command or by Debian's at the start, would rewrite the file.
        cluster.sh(1, "mariadb-upgrade; test /run/mysqld/mysqld.pid -nt /var/lib/mysql/*_upgrade_info")?;

        // The second clone finds files of the old data outside the data directory.
        cluster.sh(1, "xbeat takeover db; mysql -e 'INSERT INTO shop.elsewhere VALUES (3)'")?;
        cluster.wait_healthy(Some(1))?;
        cluster.discard_data(0)?;
        cluster.expect_same_tables()?;
        cluster.wait_healthy(Some(1))?;
        let copies = [cluster.logged(0, PHYSICAL)?, cluster.logged(1, PHYSICAL)?];
        ensure!(copies == [1, 1], "{}", cluster.describe());
        Ok(())
    })
}

#[test]
fn undumpable_tables_are_reported_until_mariadb_backup_is_installed() -> Result<()> {
    run(|cluster| {
        (0..2).try_for_each(|node| cluster.set_backup_installed(node, false))?;
        UNDUMPABLE.iter().try_for_each(|(_, sql)| cluster.query(0, &format!("USE shop; {sql}")).map(drop))?;
        cluster.join()?;
        cluster.wait_status_text(2, "a dump cannot copy `shop`.`sink`")?;
        cluster.wait_status_text(2, "Install the package mariadb-backup")?;
        let check = cluster.check(1)?;
        ensure!(
            UNDUMPABLE.iter().all(|(table, _)| check.contains(table)) && check.contains("mariadb-backup"),
            "{check}"
        );

        cluster.wait_for_problem(2, Code::MysqlBackupMissing)?;
        (0..2).try_for_each(|node| cluster.set_backup_installed(node, true))?;
        cluster.wait_healthy(Some(0))?;
        cluster.expect_same_tables()
    })
}

#[test]
fn a_blocked_clone_port_falls_back_to_an_exact_dump() -> Result<()> {
    run(|cluster| {
        cluster.add_options("sql_safe_updates = ON")?;
        let columns: Vec<String> =
            (0..40).map(|index| format!("c{index} VARCHAR(255) CHARSET latin1")).collect();
        let wide = format!("SET innodb_strict_mode = 0; CREATE TABLE shop.wide ({})", columns.join(", "));
        cluster.query(
            0,
            &format!("{BUSY_TABLES}; {wide}; CREATE TABLE shop.halves (value FLOAT) SELECT 0.5 AS value"),
        )?;
        cluster.query(0, "USE shop; CREATE SEQUENCE ids; CREATE TABLE a (id INT DEFAULT NEXTVAL(ids)); INSERT INTO a VALUES ()")?;
        cluster.query(0, "CREATE VIEW shop.valid AS SELECT * FROM shop.halves")?;
        cluster.machines.partition(&[Partition::Replication(CLONE_PORT)])?;
        cluster.repeat("truncate", "TRUNCATE zcache; DO SLEEP(0.02)")?;
        cluster.repeat("visits", VISIT)?;
        cluster.join()?;
        cluster.wait_status_text(2, "while shop.zcache was created, truncated or rebuilt")?;
        cluster.sh(0, "systemctl stop truncate")?;
        cluster.wait_status_text(2, "a dump cannot copy `shop`.`visits`")?;
        cluster.wait_status_text(2, "open TCP port 4444")?;
        cluster.sh(0, "systemctl stop visits")?;
        cluster.wait_healthy(Some(0))?;
        cluster.expect_same_tables()
    })
}

/// `mariadb-backup` reads a MyISAM table while it holds the lock that its writers need.
#[test]
fn a_stalled_clone_releases_the_primary_and_is_restarted() -> Result<()> {
    run(|cluster| {
        add_filler_rows(cluster, 100)?;
        cluster.query(0, "ALTER TABLE shop.ballast ENGINE = MyISAM")?;
        cluster.repeat("reader", "HANDLER ballast OPEN; DO SLEEP(600)")?;
        let hanging =
            "#!/bin/sh\n[ $1 = --version ] || { head -c 80000000 >/dev/null; touch /tmp/hangs; sleep 600; }";
        cluster.machines.get(1)?.write("/usr/local/bin/mbstream", hanging)?;
        cluster.sh(1, "chmod 755 /usr/local/bin/mbstream")?;
        cluster.join()?;
        cluster.wait("the stall", || Ok(cluster.sh(1, "test -e /tmp/hangs").is_ok()))?;
        for node in 0..2 {
            assert_eq!(cluster.sh(node, "ps -o user= $(pgrep -f 'database-[t]ransfer')")?, "mysql");
        }
        let files = cluster.sh(0, "ls -l /proc/$(pgrep -x mariadb-backup)/fd")?;
        let is_spool = |line: &str| line.contains("/var/lib/mysql/") && line.ends_with("(deleted)");
        ensure!(!files.lines().any(is_spool), "the backup spools on the primary's disk: {files}");
        cluster.sh(1, "rm /usr/local/bin/mbstream")?;
        cluster.query(0, "SET lock_wait_timeout = 120; DELETE FROM shop.ballast LIMIT 1")?;
        cluster.expect_logged(0, "killed to release its locks")?;
        cluster.wait_healthy(Some(0))?;
        cluster.expect_logged(1, "it stalled for")?;
        cluster.expect_same_tables()
    })
}

/// A restored backup has no binary log, and here the position that it had as a replica.
#[test]
fn a_restored_primary_gets_its_replica_before_the_first_write() -> Result<()> {
    run(|cluster| {
        cluster.join()?;
        cluster.wait_healthy(Some(0))?;
        cluster.query(0, "INSERT INTO shop.written VALUES (1)")?;
        cluster.sh(1, "xbeat takeover db")?;
        for has_backup in [false, true] {
            cluster.wait_healthy(Some(1))?;
            cluster.set_backup_installed(0, has_backup)?;
            cluster.sh(0, "xbeat maintenance on")?;
            cluster.discard_data(0)?;
            cluster.sh(1, "systemctl stop mariadb; rm /var/lib/mysql/binlog.*; systemctl start mariadb; xbeat maintenance off")?;
            cluster.expect_same_tables()?;
        }
        cluster.wait_healthy(Some(1)).map(drop)
    })
}

/// A commit that is killed while it waits for disk space leaves half an event in the log.
#[test]
fn a_corrupt_binary_log_causes_one_clone() -> Result<()> {
    run(|cluster| {
        cluster.join()?;
        cluster.wait_healthy(Some(0))?;
        cluster.sh(1, "test ! -e /var/lib/mysql.xbeat-discarded")?;
        // The header of an event, and its body.
        for (round, offset) in [(1, 9), (2, 20)] {
            cluster.wait_healthy(Some(0))?;
            cluster.sh(1, "systemctl stop xbeat xbeat-executor mariadb")?;
            let end = cluster
                .query(0, &format!("SHOW MASTER STATUS; INSERT INTO shop.written VALUES ({round})"))?;
            let damage =
                format!("printf XXXX | dd of=/var/lib/mysql/$1 bs=1 seek=$(($2 + {offset})) conv=notrunc");
            cluster.sh(0, &format!("set -- {end}; {damage}"))?;
            cluster.sh(1, &format!("echo {round} >/var/lib/mysql/round; systemctl start xbeat"))?;
            cluster.expect_same_tables()?;
            cluster.wait_healthy(Some(0))?;
            ensure!(cluster.logged(1, PHYSICAL)? == 1 + round, "{}", cluster.describe());
            let kept =
                cluster.sh(1, "cd /var/lib/mysql.xbeat-discarded; test -e shop/written.ibd; cat round");
            assert_eq!(kept.with_context(|| cluster.describe())?, round.to_string());
        }
        Ok(())
    })
}

/// These take minutes, and gigabytes of memory.
mod large {
    use std::time::Duration;

    use agent_tests::lab::clock;

    use super::*;

    fn clone_replica(cluster: &Cluster) -> Result<()> {
        cluster.join()?;
        let (from_ns, mut progress) = (clock::now_ns(), Vec::new());
        let whole = clock::wait_every(Duration::from_secs(1), "the clone", Duration::from_secs(1200), || {
            progress.push(cluster.group(1)?["databases"][0]["nodes"][1].to_string());
            cluster.holder_if_healthy()
        });
        whole.with_context(|| cluster.describe())?;
        println!(
            "{}\nin sync after {:.0} s",
            progress.join("\n"),
            clock::ms_between(from_ns, clock::now_ns()) / 1e3
        );
        ensure!(cluster.logged(1, FAILED)? == 0, "{}", cluster.describe());
        Ok(())
    }

    #[test]
    fn two_gigabytes_are_copied_under_writes_and_truncates() -> Result<()> {
        run(|cluster| {
            add_filler_rows(cluster, 2000)?;
            cluster.query(0, BUSY_TABLES)?;
            cluster.repeat("visits", &format!("SET @id = CEIL(RAND() * 500000); UPDATE ballast SET body = REVERSE(body) WHERE id = @id; {VISIT}"))?;
            cluster.repeat("truncate", "DO SLEEP(8); TRUNCATE zcache; DO SLEEP(12)")?;
            clone_replica(cluster)?;
            cluster.sh(
                0,
                "systemctl is-active visits; systemctl is-active truncate; systemctl stop visits truncate",
            )?;
            cluster.expect_same_tables()
        })
    }

    #[test]
    fn more_tables_than_the_default_limit_of_open_files_are_copied_into_a_bind_mount() -> Result<()> {
        run(|cluster| {
            cluster.sh(0, "seq -f 'CREATE TABLE t%g (id INT);' 1200 | mysql shop; mkdir -m 700 /var/lib/mysql/lost+found")?;
            cluster.sh(1, "mount --bind /var/lib/mysql /var/lib/mysql")?;
            clone_replica(cluster)?;
            assert_eq!(cluster.query(1, "SHOW DATABASES LIKE 'lost%'")?, "");
            cluster.expect_same_tables()
        })
    }

    #[test]
    fn ten_thousand_databases_are_copied_into_a_mount_point() -> Result<()> {
        run(|cluster| {
            cluster.sh(0, "seq -f 'CREATE DATABASE d%g;' 10100 | mysql")?;
            cluster.sh(1, "mount -t tmpfs -o mode=755,uid=$(id -u mysql) disk /var/lib/mysql")?;
            clone_replica(cluster)?;
            cluster.wait_answer(1, "SHOW DATABASES", &cluster.query(0, "SHOW DATABASES")?)
        })
    }
}
