//! Tests MariaDB and MySQL settings that change at run time, and servers that run out of threads or
//! connections.

use agent_tests::lab::mariadb::{Cluster, Server};
use agent_tests::lab::{Code, TIMEOUT};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const MAIN_PID: &str = "systemctl show -P MainPID mariadb";

/// Runs a scenario on a pair whose servers have these options.
fn run(server: Server, options: &str, scenario: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::prepared(server)?;
    if !options.is_empty() {
        cluster.add_options(options)?;
    }
    cluster.join()?;
    cluster.wait_healthy(Some(0))?;
    scenario(&mut cluster)
}

fn wait_for_sessions(cluster: &Cluster, node: usize, condition: &str, count: u32) -> Result<()> {
    cluster.wait_answer(
        node,
        &format!("SELECT COUNT(*) >= {count} FROM information_schema.PROCESSLIST WHERE {condition}"),
        "1",
    )
}

fn change_while_running(cluster: &mut Cluster) -> Result<()> {
    cluster.query(0, "ALTER USER xbeat IDENTIFIED BY 'new-Password-7'")?;
    cluster.wait_for_problem(2, Code::MysqlLoginUnusable)?;
    cluster.sh(1, &format!("systemctl restart {}", cluster.server.name()))?;
    cluster.wait_status_text(2, "it is not replicating (error 1045")?;
    (0..2).try_for_each(|node| {
        cluster.sh(node, "sed -i 's/^password.*/password = new-Password-7/' /etc/mysql/xbeat.cnf").map(drop)
    })?;
    cluster.expect_nothing_lost(&cluster.writers()?)?;
    cluster.wait_status_text(2, "all is well")?;

    cluster.query(0, "SET GLOBAL binlog_format = STATEMENT")?;
    cluster.wait_status_text(2, "`binlog_format` is not ROW")?;
    let filter = match cluster.server {
        Server::Mariadb | Server::Mariadb11 => "SET GLOBAL replicate_ignore_db = 'shop'",
        Server::Mysql(_) => "CHANGE REPLICATION FILTER REPLICATE_IGNORE_DB = (shop)",
    };
    // xbeat may start the replica again between the statements.
    cluster.wait_answer(1, &format!("STOP REPLICA; {filter}; SELECT 1"), "1")?;
    cluster.wait_status_text(2, "`replicate_ignore_db` filters rows")?;
    ensure!(cluster.check(1)?.contains("`replicate_ignore_db` filters rows"), "{}", cluster.check(1)?);
    Ok(())
}

#[test]
fn a_new_password_a_filter_and_a_row_format_are_noticed_without_a_restart() -> Result<()> {
    run(Server::Mariadb, "", change_while_running)
}

#[test]
fn a_primary_blocked_on_dns_is_reported() -> Result<()> {
    run(Server::Mariadb, "skip_name_resolve = OFF", |cluster| restart_without_dns(cluster, "xbeat-executor"))
}

/// The executor keeps its session on the primary, so only the replica's server has to connect.
#[test]
fn a_replica_that_restarts_while_dns_hangs_names_the_setting() -> Result<()> {
    run(Server::Mariadb, "skip_name_resolve = OFF", |cluster| restart_without_dns(cluster, "mariadb"))
}

/// Restarts a unit on the replica, after the primary's name server has stopped answering.
fn restart_without_dns(cluster: &Cluster, unit: &str) -> Result<()> {
    let block_dns = "nft 'add table ip dns; add chain ip dns in { type filter hook input priority 0; }; add rule ip dns in udp dport 53 drop'
            echo 127.0.0.1 localhost >/etc/hosts; printf 'nameserver 127.0.0.1\\noptions timeout:30\\n' >/etc/resolv.conf";
    cluster.sh(0, block_dns)?;
    cluster.query(0, "FLUSH LOCAL HOSTS")?;
    cluster.sh(1, &format!("systemctl restart {unit}"))?;
    cluster.wait_status_text(2, "`skip_name_resolve` prevents that")?;
    ensure!(cluster.logged(1, "is rewinding")? == 0, "{}", cluster.describe());
    Ok(())
}

/// Servers that were set up by an earlier guide lack the setting.
#[test]
fn the_first_primary_logs_what_it_replicates_and_purges_it() -> Result<()> {
    run(Server::Mariadb, "log_slave_updates = OFF\nbinlog_expire_logs_seconds = 2", |cluster| {
        ensure!(cluster.check(0)?.contains("without `log_slave_updates`"), "{}", cluster.check(0)?);
        cluster.sh(1, "xbeat takeover db; mysql -e 'INSERT INTO shop.written VALUES (1)'")?;
        cluster.wait_answer(0, "SELECT @@gtid_binlog_pos", &cluster.query(1, "SELECT @@gtid_binlog_pos")?)?;
        let logs = || cluster.query(0, "FLUSH LOCAL BINARY LOGS; SHOW BINARY LOGS");
        let before = logs()?;
        let newest = before.split_whitespace().nth_back(1).context("no log")?;
        cluster.wait("the replica's logs to expire", || Ok(!logs()?.contains(newest)))
    })
}

#[test]
fn commits_that_fill_the_thread_pool_are_released_when_the_replica_dies() -> Result<()> {
    run(
        Server::Mariadb,
        "thread_handling = pool-of-threads\nthread_pool_size = 4\nthread_pool_max_threads = 20",
        |cluster| {
            let (pid, writers) = (cluster.sh(0, MAIN_PID)?, cluster.writers()?);
            cluster.query(0, "CREATE TABLE shop.crowd (id SERIAL)")?;
            let load = "mariadb-slap -u shop -h 127.0.0.1 --skip-ssl --create-schema=shop -c 100 --number-of-queries=99999999 -q 'INSERT INTO crowd SELECT SLEEP(0.3)'";
            cluster.sh(0, &format!("systemd-run {load}"))?;
            wait_for_sessions(cluster, 0, "USER = 'shop'", 100)?;
            cluster.wait_healthy(Some(0))?;
            writers.speed_up()?;
            let fault_ns = cluster.machines.cut_power(1)?;
            writers.wait_written(TIMEOUT).with_context(|| cluster.describe())?;
            println!("no commit for {:?}", writers.longest_outage(fault_ns));
            ensure!(cluster.sh(0, MAIN_PID)? == pid, "the primary was restarted: {}", cluster.describe());
            Ok(())
        },
    )
}

#[test]
fn a_primary_without_a_free_connection_is_switched_over() -> Result<()> {
    run(Server::Mariadb, "max_connections = 10", |cluster| {
        let load = "for _ in 0 1 2 3 4 5 6 7 8 9; do until mysql -u shop -e 'DO SLEEP(600)'; do sleep 0.3; done & done 2>/dev/null; wait";
        cluster.machines.get(0)?.exec(&["systemd-run", "--unit", "crowd", "sh", "-c", load])?;
        cluster.wait_for_problem(0, Code::MysqlConnectionsExhausted)?;
        // Root takes the extra connection for administrators, as a monitoring agent would.
        cluster.sh(0, "systemd-run --unit agent sh -c \"until mysql -nNe 'SELECT 1; DO SLEEP(600)' >/run/agent; do sleep 0.3; done\"")?;
        cluster.wait("the last connection", || Ok(cluster.sh(0, "test -s /run/agent").is_ok()))?;
        cluster.sh(1, "xbeat takeover db").with_context(|| cluster.describe())?;
        cluster.sh(0, "systemctl stop crowd agent")?;
        cluster.wait_healthy(Some(1)).map(drop)
    })
}

#[test]
fn a_switchover_waits_for_a_long_statement_while_clients_are_served() -> Result<()> {
    run(Server::Mariadb, "", |cluster| {
        let writers = cluster.writers()?;
        cluster.query(
            0,
            "CREATE TABLE shop.stock (PRIMARY KEY (id)) SELECT seq AS id, 0 AS sold FROM shop.seq_1_to_20000",
        )?;
        cluster.repeat("lock", "DO GET_LOCK('last', 0), SLEEP(600)")?;
        cluster.wait_answer(0, "SELECT IS_FREE_LOCK('last')", "0")?;
        cluster.query_in_background(
            0,
            "long",
            "UPDATE shop.stock SET sold = IF(id < 20000, 1, GET_LOCK('last', 600))",
        )?;
        wait_for_sessions(cluster, 0, "STATE = 'User lock' AND TIME >= 5", 1)?;
        cluster.sh(1, "systemd-run xbeat takeover db")?;
        cluster.wait_status_text(0, "must wait for the long-running statement")?;
        writers.wait_written(TIMEOUT)?;
        cluster.query(0, "SET @holder = IS_USED_LOCK('last'); KILL @holder")?;
        cluster.wait_healthy(Some(1))?;
        cluster.wait_answer(1, "SELECT SUM(sold) FROM shop.stock", "20000")
    })
}

/// With parallel appliers the server may ignore the limit: its reader then waits for events, and sets `ignore_log_space_limit`.
#[test]
fn a_replica_whose_relay_log_is_full_is_dropped() -> Result<()> {
    run(Server::Mariadb, "relay_log_space_limit = 1M\nslave_parallel_threads = 0", |cluster| {
        cluster.query(0, "CREATE TABLE shop.files (content BLOB)")?;
        cluster.expect_same_tables()?;
        cluster.query_in_background(1, "report", "LOCK TABLES shop.files READ; DO SLEEP(600)")?;
        wait_for_sessions(cluster, 1, "STATE = 'User sleep'", 1)?;
        cluster.query_in_background(
            0,
            "load",
            &"INSERT INTO shop.files VALUES (REPEAT('a', 50000));".repeat(300),
        )?;
        wait_for_sessions(cluster, 1, "STATE LIKE '%relay log space%'", 1)?;
        cluster.wait_answer(0, "SELECT COUNT(*) FROM shop.files", "300")?;
        cluster.wait_for("beta to leave the sync set", 0, |group| group["reserved"] == "alpha")
    })
}

/// MySQL tests, which need their own image and run in a slower tier.
mod mysql {
    use super::*;

    #[test]
    fn a_new_password_a_filter_and_a_row_format_are_noticed_without_a_restart() -> Result<()> {
        run(Server::Mysql("8.4"), "", |cluster| {
            cluster.wait_for_problem(1, Code::MysqlCertificateUnnamed)?;
            change_while_running(cluster)
        })
    }
}
