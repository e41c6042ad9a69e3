//! Tests that a replica is cloned only with evidence against its data (docs/replication.md).

use std::time::Duration;

use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::mariadb::Server;
use agent_tests::lab::replicated::{Clients, Kind, Pair};
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const ALPHA: usize = 0;
const BETA: usize = 1;
/// Longer than xbeat takes to judge a replica's local transactions.
const WATCH: Duration = Duration::from_secs(4);

/// Runs a scenario on a pair whose clients are writing. The pair must heal without a clone.
fn run(kind: Kind, scenario: fn(&mut Pair, &Clients) -> Result<()>) -> Result<Option<Pair>> {
    if privileged::skip() {
        return Ok(None);
    }
    let mut pair = Pair::start(kind)?;
    let clients = Clients::start(&pair)?;
    let identities = [pair.data_identity(ALPHA)?, pair.data_identity(BETA)?];
    scenario(&mut pair, &clients).with_context(|| pair.describe(60))?;
    clients.wait_for_commit(&pair)?;
    clients.expect_nothing_lost(&pair, pair.wait_healthy(TIMEOUT)?)?;
    for node in SERVERS {
        ensure!(
            pair.data_identity(node)? == identities[node],
            "{} was cloned\n{}",
            NODES[node],
            pair.describe(60)
        );
    }
    Ok(Some(pair))
}

#[test]
fn a_primary_that_crashed_long_after_its_checkpoint_is_rewound() -> Result<()> {
    run(Kind::POSTGRESQL, |pair, clients| {
        for node in SERVERS {
            pair.alter_system(node, "max_wal_size = '8GB'")?;
            pair.alter_system(node, "checkpoint_timeout = '1h'")?;
        }
        pair.admin(ALPHA, "CHECKPOINT")?;
        pair.write_wal(ALPHA, 72)?;
        pair.wait_healthy(TIMEOUT)?;
        pair.machines.cut_power(ALPHA)?;
        clients.wait_for_commit(pair)?;
        // After a reboot, another process of the server's user may have the postmaster's PID.
        pair.machines.boot(ALPHA)?;
        let script = "systemd-run --unit other --uid postgres -p Type=exec sleep infinity
            sed -i \"1c $(systemctl show -P MainPID other)\" /var/lib/postgresql/15/main/postmaster.pid
            systemctl start xbeat";
        pair.sh(ALPHA, script).map(drop)
    })
    .map(drop)
}

#[test]
fn a_replica_reconnects_and_restarts_while_its_archive_hangs() -> Result<()> {
    run(Kind::POSTGRESQL, |pair, _| {
        const SENDER: &str = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming'";
        pair.alter_system(BETA, "restore_command = 'sleep 200; exit 1'")?;
        for fault in
            ["pkill -f 'postgres: .*[w]alreceiver'", "systemctl restart --no-block postgresql@15-main"]
        {
            let before = pair.admin(ALPHA, SENDER)?;
            pair.sh(BETA, fault)?;
            pair.wait("a new connection", || {
                Ok(![before.as_str(), ""].contains(&pair.admin(ALPHA, SENDER)?.as_str()))
            })?;
        }
        let log = pair.sh(BETA, "journalctl -u xbeat-executor")?;
        ensure!(!log.contains("is rewinding"), "the replica was rewound");
        Ok(())
    })
    .map(drop)
}

fn maintain_the_replica(pair: &mut Pair, clients: &Clients) -> Result<()> {
    let rounds = [
        (false, "mysqladmin reload"),
        (true, "mysqladmin flush-status; mysql -e 'FLUSH LOGS; FLUSH PRIVILEGES'"),
        // MySQL refuses these on a replica.
        (false, "mysqlcheck --analyze shop || true; mysqlcheck --optimize shop || true"),
        (true, "mysql -e 'FLUSH PRIVILEGES'"),
    ];
    for (is_idle, command) in rounds {
        let replica = 1 - pair.wait_healthy(TIMEOUT)?;
        if is_idle {
            clients.drain()?;
        }
        pair.sh(replica, command)?;
        clock::pause(WATCH)?;
        ensure!(!pair.reports(replica, "replica_ahead"), "`{command}` is a conflict");
        pair.wait_healthy(TIMEOUT)?;
        pair.sh(replica, "xbeat takeover db")?;
        clients.set_paused(false);
        clients.wait_for_commit(pair)?;
    }
    Ok(())
}

fn tolerate_only_harmless_statements(server: Server) -> Result<()> {
    let Some(pair) = run(Kind::Mariadb(server), maintain_the_replica)? else { return Ok(()) };
    let replica = 1 - pair.wait_healthy(TIMEOUT)?;
    let unlock = if server == Server::Mariadb { "" } else { "SET GLOBAL super_read_only = 0;" };
    pair.admin(replica, &format!("{unlock} INSERT INTO written VALUES (-1); FLUSH PRIVILEGES"))?;
    pair.wait_problem(replica, "replica_ahead")?;
    ensure!(pair.admin(replica, "SELECT number FROM written WHERE number < 0")? == "-1", "the row is gone");
    Ok(())
}

#[test]
fn a_mariadb_replica_keeps_replicating_after_flush_analyze_and_optimize() -> Result<()> {
    tolerate_only_harmless_statements(Server::Mariadb)
}

mod mysql {
    use super::*;

    #[test]
    fn a_replica_keeps_replicating_after_flush() -> Result<()> {
        tolerate_only_harmless_statements(Server::Mysql("8.4"))
    }
}
