//! Tests that xbeat takes its facts from the database server, and not from guesses about its files or sessions.

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::mariadb::Server;
use agent_tests::lab::replicated::{Clients, Kind, Pair, archive};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

const ALPHA: usize = 0;
const BETA: usize = 1;
const WITNESS: usize = 2;
const MARIADB: Kind = Kind::Mariadb(Server::Mariadb);

fn run(kind: Kind, scenario: fn(&mut Pair) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Pair::start_with(kind, None, |machines| {
        if kind.is_postgresql() { archive::enable(machines, "true") } else { Ok(()) }
    })?;
    scenario(&mut pair).with_context(|| pair.describe(60))
}

fn switch_over(pair: &Pair, node: usize) -> Result<()> {
    pair.wait_healthy(TIMEOUT)?;
    pair.sh(node, "xbeat takeover db")?;
    ensure!(pair.wait_healthy(TIMEOUT)? == node, "the switchover was undone");
    Ok(())
}

#[test]
fn a_backup_file_in_conf_d_and_a_role_s_timeouts_have_no_effect() -> Result<()> {
    run(Kind::POSTGRESQL, |pair| {
        pair.admin(ALPHA, "ALTER ROLE xbeat SET statement_timeout = 1; ALTER ROLE xbeat SET idle_in_transaction_session_timeout = 1")?;
        for node in [ALPHA, BETA] {
            pair.sh(node, "echo 'port = 5433' >/etc/postgresql/15/main/conf.d/own.conf.bak; systemctl kill --kill-whom=main -s KILL xbeat-executor")?;
        }
        let clients = Clients::start(pair)?;
        pair.sh(BETA, "systemctl restart postgresql@15-main")?;
        clients.wait_for_commit(pair)?;
        switch_over(pair, BETA)
    })
}

#[test]
fn a_history_file_with_an_impossible_position_is_reported() -> Result<()> {
    const DAMAGE: &str = r"cd /var/lib/postgresql/15/main/pg_wal
        printf '1\tFFFFFFFF/0\tno recovery target specified\n' >00000002.history
        echo 000000010000000000000001 >xbeat_archive; chown postgres xbeat_archive
        systemctl kill --kill-whom=main -s KILL xbeat-executor";
    run(Kind::POSTGRESQL, |pair| {
        switch_over(pair, BETA)?;
        pair.sh(BETA, DAMAGE)?;
        let problem = pair.wait_problem(WITNESS, "postgresql_history_damaged")?;
        ensure!(problem["message"].to_string().contains("00000002.history"), "{problem}");
        Clients::start(pair).map(drop)
    })
}

#[test]
fn check_names_a_unit_that_xbeat_does_not_know() -> Result<()> {
    const MOVE: &str = "xbeat maintenance on; systemctl stop postgresql@15-main
        systemd-run --unit vendor-database --uid postgres /usr/lib/postgresql/15/bin/postgres -D /etc/postgresql/15/main
        timeout 60 sh -c 'until pg_isready; do sleep 0.2; done'
        xbeat check 2>&1 || true";
    run(Kind::POSTGRESQL, |pair| {
        let output = pair.sh(BETA, MOVE)?;
        ensure!(output.contains("unit = \"vendor-database.service\""), "{output}");
        pair.wait_problem(WITNESS, "database_unit_unknown").map(drop)
    })
}

/// The server gets SUSE's built-in socket.
#[test]
fn mariadb_starts_with_a_socket_that_no_option_names() -> Result<()> {
    const REBUILD: &str = r"xbeat maintenance on; systemctl stop mariadb
        sed -i 's,/run/mysqld/mysqld[.]sock,/run/mysql/mysql.sock\x00\x00,g' /usr/sbin/mariadbd
        sed -i '/^socket/d' /etc/mysql/mariadb.cnf /etc/mysql/mariadb.conf.d/*.cnf
        install -d -o mysql /run/mysql
        systemctl kill --kill-whom=main -s KILL xbeat-executor; xbeat maintenance off";
    run(MARIADB, |pair| {
        pair.sh(BETA, REBUILD)?;
        pair.wait("the new socket", || Ok(pair.machines.get(BETA)?.path("/run/mysql/mysql.sock").exists()))?;
        switch_over(pair, BETA)
    })
}

/// Runs `statement` in a session of the primary that stays.
fn hold(pair: &Pair, unit: &str, statement: &str) -> Result<()> {
    let sleep = if pair.kind.is_postgresql() { "SELECT pg_sleep(600)" } else { "DO SLEEP(600)" };
    let statements = format!("{statement}; {sleep}");
    let command = [vec!["systemd-run", "--unit", unit], pair.kind.admin(&statements)].concat();
    pair.machines.get(ALPHA)?.exec(&command).map(drop)
}

fn wait_for_locks(pair: &mut Pair) -> Result<()> {
    const UPDATE: &str = "BEGIN; UPDATE written SET number = number WHERE number = -1";
    let long_wait = if pair.kind.is_postgresql() { "" } else { "SET innodb_lock_wait_timeout = 600;" };
    pair.admin(ALPHA, "INSERT INTO written VALUES (-1); CREATE TABLE other (id int PRIMARY KEY)")?;
    hold(pair, "first", &format!("{long_wait} {UPDATE}"))?;
    hold(pair, "second", &format!("{long_wait} {UPDATE}"))?;
    pair.wait("the report", || {
        Ok(pair.status(ALPHA)["problem_details"].to_string().contains("writers_locked"))
    })?;
    let check = pair.sh(ALPHA, "xbeat status --check || true")?;
    ensure!(check.contains("WARNING") && !pair.reports(ALPHA, "database_unwritable"), "{check}");

    let lock = if pair.kind.is_postgresql() {
        "BEGIN; LOCK TABLE other IN SHARE MODE"
    } else {
        "LOCK TABLES other READ"
    };
    hold(pair, "table", lock)?;
    let sleepers = if pair.kind.is_postgresql() {
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    } else {
        "SELECT count(*) FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'"
    };
    pair.wait("the table lock", || Ok(pair.admin(ALPHA, sleepers)? == "2"))?;
    hold(pair, "writer", "INSERT INTO other VALUES (1)")?;
    pair.wait_problem(ALPHA, "database_unwritable").map(drop)
}

#[test]
fn a_locked_row_of_postgresql_is_a_warning_and_a_locked_table_is_critical() -> Result<()> {
    run(Kind::POSTGRESQL, wait_for_locks)
}

#[test]
fn a_locked_row_of_mariadb_is_a_warning_and_a_locked_table_is_critical() -> Result<()> {
    run(MARIADB, wait_for_locks)
}

/// Runs a step of `xbeat config` with this input.
fn config_step(pair: &Pair, node: usize, step: &str, input: &Value) -> Result<Value> {
    pair.machines.get(node)?.write("/srv/input.json", &input.to_string())?;
    Ok(serde_json::from_str(&pair.sh(node, &format!("xbeat config {step} </srv/input.json"))?)?)
}

/// Makes a change with the steps of docs/automation.md, on beta last.
fn change_all(pair: &Pair, config: &str) -> Result<()> {
    const ORDER: [usize; 3] = [WITNESS, ALPHA, BETA];
    let request = json!({ "config": config });
    let mut transitions = Vec::new();
    for node in ORDER {
        let plan = config_step(pair, node, "plan", &request)?;
        let keys = pair.sh(node, "cat /etc/xbeat/keys.toml")?;
        transitions.push(json!({
            "status": pair.status(node),
            "old": { "config": pair.sh(node, "cat /etc/xbeat/xbeat.toml")?, "keys": keys },
            "new": { "config": config, "keys": keys },
            "roles": plan.get("roles").unwrap_or(&json!({})),
        }));
    }
    let checked = config_step(pair, ALPHA, "check-transition", &transitions.into())?;
    for (step, input) in
        [("prepare", &checked["plan"]["preparation"]), ("apply", &request), ("commit", &Value::Null)]
    {
        ORDER.into_iter().try_for_each(|node| config_step(pair, node, step, input).map(drop))?;
    }
    Ok(())
}

/// alpha is preferred, and would be promoted without the commits that it has not received yet.
fn remove_and_add_again(pair: &mut Pair) -> Result<()> {
    switch_over(pair, BETA)?;
    let clients = Clients::start(pair)?;
    clients.wait_for_commit(pair)?;
    drop(clients);
    let config = pair.sh(BETA, "cat /etc/xbeat/xbeat.toml")?;
    change_all(pair, config.split_once("[[group]]").context("no group")?.0)?;
    change_all(pair, &config)?;
    ensure!(pair.wait_healthy(TIMEOUT)? == BETA, "the replica was promoted");
    Ok(())
}

#[test]
fn postgresql_is_added_where_its_primary_runs() -> Result<()> {
    run(Kind::POSTGRESQL, remove_and_add_again)
}

#[test]
fn mariadb_is_added_where_its_primary_runs() -> Result<()> {
    run(MARIADB, remove_and_add_again)
}

#[test]
fn redis_is_added_where_its_primary_runs() -> Result<()> {
    run(Kind::Redis, remove_and_add_again)
}
