//! Tests the guarantees of docs/replication.md, with real servers and their default settings.

use std::time::Duration;

use agent_tests::lab::machines::NODES;
use agent_tests::lab::mariadb::Server;
use agent_tests::lab::replicated::{Clients, Kind, Pair, Partition, has_no_problems};
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const ALPHA: usize = 0;
const BETA: usize = 1;
const MARIADB: Kind = Kind::Mariadb(Server::Mariadb);
/// Longer than any grace period of a replica, and much shorter than `stall_timeout`.
const SNAPSHOT: Duration = Duration::from_secs(6);

/// Runs a scenario on a pair whose clients are writing, and checks that the pair heals without a loss.
fn run(kind: Kind, scenario: fn(&mut Pair, &Clients) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Pair::start(kind)?;
    let clients = Clients::start(&pair)?;
    scenario(&mut pair, &clients)?;
    clients.wait_for_commit(&pair)?;
    let holder = pair.wait_healthy(TIMEOUT)?;
    clients.expect_nothing_lost(&pair, holder)
}

fn wait_for_holder(pair: &Pair, node: usize) -> Result<()> {
    pair.wait(&format!("{} to serve", NODES[node]), || {
        Ok(pair.status(node)["groups"][0]["state"] == "serving")
    })
}

fn wait_for_problem(pair: &Pair, node: usize, text: &str) -> Result<()> {
    pair.wait(&format!("{} to report `{text}`", NODES[node]), || {
        Ok(pair.status(node)["problems"].to_string().contains(text))
    })
}

fn main_pid(pair: &Pair, node: usize) -> Result<String> {
    pair.sh(node, &format!("systemctl show -P MainPID {}", pair.kind.unit()))
}

fn hang_disk(pair: &mut Pair, clients: &Clients) -> Result<()> {
    pair.wait("all to be well", || Ok((0..NODES.len()).all(|node| has_no_problems(&pair.status(node)))))?;
    let pid = main_pid(pair, ALPHA)?;
    pair.freeze_disk(ALPHA, true)?;
    (0..NODES.len()).try_for_each(|node| wait_for_problem(pair, node, "commits do not complete"))?;
    pair.freeze_disk(ALPHA, false)?;
    clients.wait_for_commit(pair)?;
    ensure!(
        pair.wait_healthy(TIMEOUT)? == ALPHA && main_pid(pair, ALPHA)? == pid,
        "a snapshot has ended the primary\n{}",
        pair.describe(60)
    );

    pair.freeze_disk(ALPHA, true)?;
    wait_for_holder(pair, BETA)?;
    clients.wait_for_commit(pair)?;
    pair.wait("the history to count most of `stall_timeout` as downtime", || {
        let last_move = &pair.status(BETA)["groups"][0]["last_move"];
        let names_disk = last_move["why"].as_str().is_some_and(|why| why.contains("its disk"));
        Ok(names_disk && last_move["outage_ms"].as_u64() > Some(20_000))
    })?;
    pair.freeze_disk(ALPHA, false)
}

/// The disk hangs while the crashed primary is starting again.
fn hang_disk_in_a_restart(pair: &mut Pair, clients: &Clients) -> Result<()> {
    let unit = pair.kind.unit();
    let hook = "[Service]\nExecStartPre=+sh -c 'touch /run/starting; while [ -e /run/starting ]; do sleep 0.05; done'\n";
    pair.machines.get(ALPHA)?.write(&format!("/run/systemd/system/{unit}.service.d/hook.conf"), hook)?;
    pair.sh(ALPHA, &format!("systemctl daemon-reload; systemctl kill -s KILL {unit}"))?;
    pair.wait("the restart", || Ok(pair.machines.get(ALPHA)?.path("/run/starting").exists()))?;
    pair.freeze_disk(ALPHA, true)?;
    pair.sh(
        ALPHA,
        &format!("rm /run/systemd/system/{unit}.service.d/hook.conf /run/starting; systemctl daemon-reload"),
    )?;
    wait_for_holder(pair, BETA)?;
    clients.wait_for_commit(pair)?;
    pair.freeze_disk(ALPHA, false)
}

fn stop_primary(pair: &mut Pair, clients: &Clients) -> Result<()> {
    let pid = main_pid(pair, ALPHA)?;
    pair.sh(ALPHA, &format!("kill -STOP {pid}"))?;
    pair.wait("SIGCONT", || Ok(!pair.sh(ALPHA, &format!("ps -o stat= {pid} || true"))?.starts_with('T')))?;
    clients.wait_for_commit(pair)?;
    ensure!(main_pid(pair, ALPHA)? == pid, "the server was restarted\n{}", pair.describe(60));
    Ok(())
}

fn hang_replica(pair: &mut Pair, clients: &Clients) -> Result<()> {
    pair.freeze_disk(BETA, true)?;
    pair.wait("beta to leave the sync set", || Ok(!pair.status(ALPHA)["groups"][0]["reserved"].is_null()))?;
    clients.wait_for_commit(pair)?;
    pair.freeze_disk(BETA, false)
}

/// The backlog needs longer than a test waits.
fn return_with_backlog(pair: &mut Pair, clients: &Clients) -> Result<()> {
    pair.machines.cut_power(BETA)?;
    clients.wait_for_commit(pair)?;
    (0..8).try_for_each(|slice| pair.admin(ALPHA, &pair.kind.ballast(slice, 10, 0)).map(drop))?;
    pair.machines.partition(&[Partition::SlowReplication(pair.kind.port())])?;
    pair.boot(BETA)?;
    let received =
        format!("ss -Htin dport = :{} | grep -E 'bytes_received:[0-9]{{7}}' || true", pair.kind.port());
    pair.wait("beta to receive its backlog", || Ok(!pair.sh(BETA, &received)?.is_empty()))?;
    clock::pause(SNAPSHOT)?;
    clients.wait_for_commit(pair)?;
    ensure!(pair.holder_if_healthy().is_none(), "beta is in sync without its backlog");
    pair.machines.rejoin()
}

fn maintain(pair: &mut Pair, clients: &Clients) -> Result<()> {
    let unit = pair.kind.unit();
    pair.sh(ALPHA, "xbeat maintenance on")?;
    pair.wait("maintenance mode", || Ok(pair.status(BETA)["maintenance"] == true))?;
    pair.sh(BETA, &format!("systemctl stop {unit}"))?;
    clients.wait_for_commit(pair)?;
    // A restarted Redis waits for its replica unless its snapshot is from a later second than their last contact.
    clock::pause(SNAPSHOT)?;
    pair.sh(ALPHA, &format!("systemctl restart {unit}"))?;
    clients.wait_for_commit(pair)?;
    ensure!(main_pid(pair, BETA)? == "0", "xbeat has started the replica\n{}", pair.describe(60));

    pair.sh(BETA, &format!("systemctl start {unit}"))?;
    pair.wait("beta to follow", || Ok(pair.has_replica(ALPHA)))?;
    pair.machines.cut_power(BETA)?;
    clients.wait_for_commit(pair)?;
    pair.boot(BETA)?;
    pair.sh(ALPHA, "xbeat maintenance off").map(drop)
}

/// Beta has confirmed rows that are only in its relay log, and is back first.
fn lose_both_with_a_backlog(pair: &mut Pair, clients: &Clients) -> Result<()> {
    pair.sh(BETA, "systemd-run mysql shop -e 'LOCK TABLES written READ; DO SLEEP(600)'")?;
    wait_for_problem(pair, BETA, "applies none")?;
    pair.sh(ALPHA, "systemctl kill -s STOP xbeat-executor")?;
    pair.machines.cut_power(BETA)?;
    pair.machines.cut_power(ALPHA)?;
    pair.boot(BETA)?;
    clients.wait_for_commit(pair)?;
    pair.boot(ALPHA)
}

/// Crashes alpha's server twice. A command in its unit makes each start slow.
fn recover_slowly(pair: &mut Pair, clients: &Clients) -> Result<()> {
    let unit = pair.kind.unit();
    let slow = format!("[Service]\nExecStartPre=/bin/sleep {}\n", SNAPSHOT.as_secs());
    pair.machines.get(ALPHA)?.write(&format!("/run/systemd/system/{unit}.service.d/slow.conf"), &slow)?;
    pair.sh(ALPHA, "systemctl daemon-reload")?;
    pair.configure("recovery_timeout = \"1s\"")?;
    for expected in [BETA, ALPHA] {
        pair.wait_healthy(TIMEOUT)?;
        pair.sh(ALPHA, "xbeat takeover --all")?;
        ensure!(pair.wait_healthy(TIMEOUT)? == ALPHA, "{}", pair.describe(60));
        pair.sh(ALPHA, &format!("systemctl kill -s KILL {unit}"))?;
        clients.wait_for_commit(pair)?;
        ensure!(pair.wait_healthy(TIMEOUT)? == expected, "{}", pair.describe(60));
    }
    Ok(())
}

mod postgresql {
    use super::*;

    #[test]
    fn a_slow_recovery_gives_way_once() -> Result<()> {
        run(Kind::POSTGRESQL, recover_slowly)
    }

    fn set_restore_command(pair: &Pair, command: &str) -> Result<()> {
        pair.alter_system(BETA, &format!("restore_command = '{command}'"))?;
        pair.wait("the wrapper", || Ok(pair.admin(BETA, "SHOW restore_command")?.contains("timeout")))
    }

    #[test]
    fn a_hung_disk_is_reported_and_fails_over_unless_it_is_a_snapshot() -> Result<()> {
        run(Kind::POSTGRESQL, hang_disk)
    }

    #[test]
    fn a_stopped_postmaster_is_continued() -> Result<()> {
        run(Kind::POSTGRESQL, stop_primary)
    }

    #[test]
    fn a_replica_with_a_backlog_stalls_no_commit() -> Result<()> {
        run(Kind::POSTGRESQL, return_with_backlog)
    }

    #[test]
    fn commits_continue_in_maintenance_mode() -> Result<()> {
        run(Kind::POSTGRESQL, maintain)
    }

    #[test]
    fn rows_that_were_read_after_a_crash_recovery_survive_a_failover() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, clients| {
            pair.machines.block_replication(pair.kind.port())?;
            let first = clients.next_number();
            let waiting = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' LIMIT 1";
            pair.wait("a commit that waits", || Ok(clients.next_number() > first + 1))?;
            pair.sh(ALPHA, &format!("kill -KILL {}", pair.admin(ALPHA, waiting)?))?;
            clock::wait_for("a read of a row that beta lacks", TIMEOUT, || {
                Ok(clients.since(first).1.first().copied())
            })
            .with_context(|| pair.describe(60))?;
            pair.machines.cut_power(ALPHA)?;
            pair.machines.rejoin()?;
            pair.wait("beta to serve, or to wait for alpha", || {
                let group = &pair.status(BETA)["groups"][0];
                Ok(group["state"] == "serving" || (group["holder"].is_null() && !group["reserved"].is_null()))
            })?;
            pair.boot(ALPHA)
        })
    }

    /// The rewind needs a checkpoint of the new timeline. The server would spread its own over minutes.
    #[test]
    fn the_old_primary_follows_although_the_executor_was_killed_in_the_promotion() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, _| {
            pair.admin(ALPHA, &pair.kind.ballast(0, 50, 0))?;
            pair.wait_healthy(TIMEOUT)?;
            pair.alter_system(
                BETA,
                "recovery_end_command = 'touch /run/postgresql/held; while [ -e /run/postgresql/held ]; do sleep 0.1; done'",
            )?;
            pair.machines.cut_power(ALPHA)?;
            pair.wait("the promotion", || {
                Ok(pair.machines.get(BETA)?.path("/run/postgresql/held").exists())
            })?;
            pair.sh(BETA, "systemctl kill --kill-whom=main -s KILL xbeat-executor; rm /run/postgresql/held")?;
            wait_for_holder(pair, BETA)?;
            pair.boot(ALPHA)
        })
    }

    /// A starting postmaster deletes the file `promote`. This one waits for the passphrase of its TLS key first, and loses 15 orders.
    #[test]
    fn a_replica_that_is_still_starting_is_ordered_to_promote_again() -> Result<()> {
        const SLOW_START: &str = r#"cd /var/lib/postgresql
            openssl req -x509 -newkey rsa:2048 -passout pass:secret -subj /CN=beta -keyout tls.key -out tls.crt 2>/dev/null
            echo 'if rm ../../slow; then for order in $(seq 15); do until rm promote; do sleep 0.01; done; done; fi 2>/dev/null; echo secret' >passphrase
            touch slow; chown postgres tls.key"#;
        const SETTINGS: [&str; 4] = [
            "ssl = on",
            "ssl_key_file = '/var/lib/postgresql/tls.key'",
            "ssl_cert_file = '/var/lib/postgresql/tls.crt'",
            "ssl_passphrase_command = 'sh /var/lib/postgresql/passphrase'",
        ];
        run(Kind::POSTGRESQL, |pair, clients| {
            pair.sh(BETA, SLOW_START)?;
            for setting in SETTINGS {
                pair.admin(BETA, &format!("ALTER SYSTEM SET {setting}"))?;
            }
            pair.sh(BETA, "sync")?;
            pair.sh(ALPHA, "systemctl kill -s STOP xbeat-executor")?;
            pair.machines.cut_power(BETA)?;
            pair.machines.cut_power(ALPHA)?;
            pair.boot(BETA)?;
            clients.wait_for_commit(pair)?;
            pair.sh(BETA, "test ! -e /var/lib/postgresql/slow").context("the start was not delayed")?;
            pair.boot(ALPHA)
        })
    }

    #[test]
    fn a_stopped_wal_receiver_does_not_hold_up_the_promotion() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, clients| {
            // A replica that lacks nothing stays in the sync set.
            clients.set_paused(true);
            pair.sh(BETA, "pkill -STOP -f 'postgres: .*[w]alreceiver'")?;
            pair.machines.cut_power(ALPHA)?;
            clients.set_paused(false);
            clients.wait_for_commit(pair)?;
            pair.boot(ALPHA)
        })
    }

    #[test]
    fn a_stopped_wal_receiver_is_continued() -> Result<()> {
        const STARTED_AT: &str = "SELECT pg_postmaster_start_time()";
        run(Kind::POSTGRESQL, |pair, _| {
            // The unit may still be starting, and then has no main process.
            let started_at = pair.admin(BETA, STARTED_AT)?;
            pair.sh(BETA, "pkill -STOP -f 'postgres: .*[w]alreceiver'")?;
            pair.wait("beta to leave the sync set", || Ok(pair.holder_if_healthy().is_none()))?;
            pair.wait_healthy(TIMEOUT)?;
            ensure!(
                pair.admin(BETA, STARTED_AT)? == started_at,
                "the replica was restarted\n{}",
                pair.describe(60)
            );
            Ok(())
        })
    }

    #[test]
    fn an_archive_that_hangs_does_not_hold_up_the_promotion() -> Result<()> {
        const COMMAND: &str = "while [ -e /run/archive-is-down ]; do sleep 1; done; exit 1";
        run(Kind::POSTGRESQL, |pair, clients| {
            set_restore_command(pair, COMMAND)?;
            pair.wait_healthy(TIMEOUT)?;
            pair.sh(BETA, "touch /run/archive-is-down")?;
            pair.machines.cut_power(ALPHA)?;
            clients.wait_for_commit(pair)?;
            pair.wait_problem(BETA, "postgresql_timeline_unverified")?;
            pair.sh(BETA, "rm /run/archive-is-down")?;
            pair.wait("the archive's answer", || Ok(!pair.reports(BETA, "postgresql_timeline_unverified")))?;
            pair.boot(ALPHA)?;
            pair.wait("the user's command", || Ok(pair.admin(BETA, "SHOW restore_command")? == COMMAND))
        })
    }

    #[test]
    fn a_switchover_waits_for_no_slow_run_of_restore_command() -> Result<()> {
        const COMMAND: &str = "sleep 4; echo %f >>/run/postgresql/runs; exit 1";
        run(Kind::POSTGRESQL, |pair, _| {
            set_restore_command(pair, COMMAND)?;
            pair.wait("beta to be ready", || Ok(has_no_problems(&pair.status(BETA))))?;
            let runs =
                pair.sh(BETA, "xbeat takeover db >/dev/null; grep -v history /run/postgresql/runs || true")?;
            ensure!(runs.is_empty(), "{runs}");
            Ok(())
        })
    }

    #[test]
    fn a_replica_that_is_paused_or_has_no_free_connection_is_reported() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, _| {
            pair.admin(BETA, "SELECT pg_wal_replay_pause()")?;
            wait_for_problem(pair, ALPHA, "pg_wal_replay_resume")?;
            pair.admin(BETA, "SELECT pg_wal_replay_resume()")?;
            pair.wait("all to be well", || Ok(has_no_problems(&pair.status(ALPHA))))?;
            pair.sh(BETA, "echo 'SELECT pg_sleep(600)' | runuser -u postgres -- pgbench -n -c 96 -f - >/dev/null 2>&1 &")?;
            wait_for_problem(pair, ALPHA, "max_connections")
        })
    }

    #[test]
    fn a_start_of_the_unit_that_never_ends_is_replaced() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, _| {
            let script = format!(
                r#"printf '[Service]\nExecStartPre=sh -c "! mkdir /run/hung || sleep infinity"\n' >/run/systemd/system/{unit}.service.d/hang.conf
                systemctl daemon-reload; systemctl restart --no-block {unit}
                timeout 100 sh -c 'until [ -d /run/hung ]; do sleep 0.1; done' || {{ systemctl status {unit} >&2; false; }}"#,
                unit = pair.kind.unit().trim_end_matches(".service")
            );
            pair.sh(BETA, &script).with_context(|| pair.describe(30))?;
            pair.wait("the replica to start", || Ok(pair.admin(BETA, "SELECT 1").is_ok()))
        })
    }

    #[test]
    fn a_smart_shutdown_does_not_wait_for_the_executor_s_session() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, _| {
            let script = "pid=$(head -1 /var/lib/postgresql/15/main/postmaster.pid); kill -TERM $pid
                timeout 60 tail -f --pid $pid /dev/null";
            pair.sh(BETA, script).map(drop)
        })
    }

    /// Ends the processes in the order in which `systemctl stop` of a starting unit sometimes does.
    #[test]
    fn a_shutdown_that_waits_for_the_background_writer_is_completed() -> Result<()> {
        run(Kind::POSTGRESQL, |pair, _| {
            pair.sh(ALPHA, "xbeat maintenance on")?;
            let script = "pid=$(head -1 /var/lib/postgresql/15/main/postmaster.pid)
                systemd-run -u reader --uid postgres psql -c 'SELECT pg_sleep(600)' template1
                until pgrep -P $pid -f 'template1.*SELECT'; do sleep 0.1; done
                startup=$(pgrep -P $pid -f ': startup')
                kill $pid
                until grep stopping /var/lib/postgresql/15/main/postmaster.pid; do sleep 0.1; done
                kill $startup; tail -f --pid $startup /dev/null
                pkill -P $pid -f 'walreceiver|local'
                timeout 60 tail -f --pid $pid /dev/null";
            pair.sh(BETA, script).with_context(|| pair.describe(30))?;
            pair.sh(ALPHA, "xbeat maintenance off").map(drop)
        })
    }

    #[test]
    fn a_cluster_that_is_disabled_in_start_conf_is_named() -> Result<()> {
        const FILE: &str = "/etc/postgresql/15/main/start.conf";
        run(Kind::POSTGRESQL, |pair, _| {
            pair.sh(BETA, &format!("echo disabled >{FILE}; systemctl kill -s KILL {}", pair.kind.unit()))?;
            wait_for_problem(pair, ALPHA, FILE)?;
            let check = pair.sh(BETA, "xbeat check 2>&1 || true")?;
            ensure!(check.contains(FILE), "{check}");
            pair.sh(BETA, &format!("echo manual >{FILE}")).map(drop)
        })
    }
}

mod mariadb {
    use super::*;

    #[test]
    fn confirmed_rows_survive_a_power_loss_of_both_nodes() -> Result<()> {
        run(MARIADB, lose_both_with_a_backlog)
    }

    #[test]
    fn a_hung_disk_is_reported_and_fails_over_unless_it_is_a_snapshot() -> Result<()> {
        run(MARIADB, hang_disk)
    }

    #[test]
    fn a_replica_flushes_each_event_except_while_it_catches_up() -> Result<()> {
        run(MARIADB, |pair, clients| {
            pair.machines.block_replication(pair.kind.port())?;
            pair.admin(ALPHA, &pair.kind.ballast(0, 20, 0))?;
            pair.machines.partition(&[Partition::SlowReplication(pair.kind.port())])?;
            pair.wait("fewer flushes", || Ok(pair.admin(BETA, "SELECT @@sync_relay_log")? != "1"))?;
            pair.machines.rejoin()?;
            clients.wait_for_commit(pair)?;
            pair.wait_healthy(TIMEOUT)?;
            assert_eq!(pair.admin(BETA, "SELECT @@sync_relay_log")?, "1");
            Ok(())
        })
    }

    #[test]
    fn a_stopped_server_is_continued() -> Result<()> {
        run(MARIADB, stop_primary)
    }

    #[test]
    fn a_connected_replica_that_confirms_nothing_is_dropped() -> Result<()> {
        run(MARIADB, hang_replica)
    }

    #[test]
    fn a_replica_with_a_backlog_stalls_no_commit() -> Result<()> {
        run(MARIADB, return_with_backlog)
    }

    #[test]
    fn commits_continue_in_maintenance_mode() -> Result<()> {
        run(MARIADB, maintain)
    }

    #[test]
    fn a_slow_recovery_gives_way_once() -> Result<()> {
        run(MARIADB, recover_slowly)
    }

    #[test]
    fn locked_writers_are_reported_and_cause_no_failover() -> Result<()> {
        run(MARIADB, |pair, clients| {
            let pid = main_pid(pair, ALPHA)?;
            let lock = pair.kind.admin("FLUSH TABLES WITH READ LOCK; DO SLEEP(1000)");
            let mut locker = pair.machines.get(ALPHA)?.command(&lock).spawn()?;
            wait_for_problem(pair, BETA, "writers are blocked")?;
            let session = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'";
            pair.admin(ALPHA, &format!("KILL {}", pair.admin(ALPHA, session)?))?;
            locker.wait()?;
            clients.wait_for_commit(pair)?;
            ensure!(
                pair.wait_healthy(TIMEOUT)? == ALPHA && main_pid(pair, ALPHA)? == pid,
                "{}",
                pair.describe(60)
            );
            Ok(())
        })
    }

    #[test]
    fn a_full_file_system_of_the_binary_log_fails_over() -> Result<()> {
        const MOVE_LOGS: &str = "\
xbeat maintenance on; systemctl stop mariadb
install -d /srv/logs; mount -t tmpfs -o size=64m,uid=mysql none /srv/logs
mv /var/lib/mysql/binlog.* /srv/logs; sed -i 's,^[.]/,/srv/logs/,' /srv/logs/binlog.index
sed -i 's,^log_bin.*,log_bin = /srv/logs/binlog,' /etc/mysql/mariadb.conf.d/xbeat-pair.cnf
systemctl start mariadb; xbeat maintenance off";
        run(MARIADB, |pair, clients| {
            pair.sh(ALPHA, MOVE_LOGS)?;
            clients.wait_for_commit(pair)?;
            pair.wait_healthy(TIMEOUT)?;
            pair.sh(ALPHA, "cat /dev/zero >/srv/logs/filler || true")?;
            wait_for_holder(pair, BETA)?;
            clients.wait_for_commit(pair)?;
            pair.sh(ALPHA, "rm /srv/logs/filler").map(drop)
        })
    }
}

mod redis {
    use super::*;

    #[test]
    fn a_hung_disk_of_the_append_only_file_is_reported_and_fails_over() -> Result<()> {
        run(Kind::Redis, |pair, clients| {
            pair.sh(ALPHA, "redis-cli config set appendonly yes appendfsync always")?;
            pair.wait("the first rewrite", || {
                Ok(pair.sh(ALPHA, "redis-cli info persistence")?.contains("aof_rewrite_in_progress:0"))
            })?;
            hang_disk(pair, clients)
        })
    }

    /// Its start waits for the state file, whose write times out.
    #[test]
    fn a_primary_that_died_on_a_hung_disk_follows_once_the_disk_works() -> Result<()> {
        run(Kind::Redis, |pair, _| {
            pair.freeze_disk(ALPHA, true)?;
            pair.sh(ALPHA, "systemctl kill -s KILL redis-server")?;
            wait_for_holder(pair, BETA)?;
            wait_for_problem(pair, ALPHA, "hang or fail")?;
            clock::pause(SNAPSHOT)?;
            pair.freeze_disk(ALPHA, false)
        })
    }

    #[test]
    fn a_stopped_server_is_continued() -> Result<()> {
        run(Kind::Redis, stop_primary)
    }

    #[test]
    fn commits_continue_in_maintenance_mode() -> Result<()> {
        run(Kind::Redis, maintain)
    }
}

mod mysql {
    use super::*;

    #[test]
    fn confirmed_rows_survive_a_power_loss_of_both_nodes() -> Result<()> {
        run(Kind::Mariadb(Server::Mysql("8.4")), lose_both_with_a_backlog)
    }

    #[test]
    fn a_disk_that_hangs_in_a_restart_fails_over() -> Result<()> {
        run(Kind::Mariadb(Server::Mysql("8.4")), hang_disk_in_a_restart)
    }

    /// `STOP REPLICA` waits a minute for the rest of a transaction (MySQL bug 96400).
    #[test]
    fn half_a_transaction_holds_no_locks_when_clients_arrive() -> Result<()> {
        run(Kind::Mariadb(Server::Mysql("8.4")), |pair, clients| {
            pair.admin(ALPHA, &pair.kind.ballast(0, 16, 0))?;
            pair.wait("beta to apply the rows", || {
                Ok(pair.admin(BETA, "SELECT COUNT(*) FROM ballast").is_ok_and(|count| count == "16000"))
            })?;
            pair.wait_healthy(TIMEOUT)?;
            clients.set_paused(true);
            pair.machines.partition(&[Partition::SlowReplication(pair.kind.port())])?;
            pair.sh(ALPHA, "mysql shop -e \"UPDATE ballast SET body = REVERSE(body)\" >/dev/null 2>&1 &")?;
            let locks =
                "SELECT COUNT(*) > 0 FROM performance_schema.data_locks WHERE object_name = 'ballast'";
            pair.wait("beta to apply a part", || Ok(pair.admin(BETA, locks)? == "1"))?;
            pair.machines.cut_power(ALPHA)?;
            pair.machines.rejoin()?;
            clients.set_paused(false);
            clients.wait_for_commit(pair)?;
            pair.admin(BETA, "SELECT id FROM ballast WHERE id = 1 FOR UPDATE NOWAIT")?;
            pair.boot(ALPHA)
        })
    }
}
