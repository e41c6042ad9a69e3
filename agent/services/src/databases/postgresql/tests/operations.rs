//! Tests failover under common operating conditions: long-running readers, WAL archiving, restored backups,
//! low limits and full disks.

use std::assert_matches;

use agent_api::problem::{Code, Problem};
use std::process::Child;

use super::*;

const RELOAD_DELAY: Duration = Duration::from_secs(1);
/// Timeout for a switchover. A server that waited for unrelated WAL consumers would take longer to stop.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(30);

impl Node {
    /// Changes a setting, and kills the server so that its next start applies it.
    async fn set_and_restart(&self, setting: &str) {
        self.run(&format!("ALTER SYSTEM SET {setting}")).await;
        self.crash().await;
    }

    /// Starts a PostgreSQL program as the server's user. It is killed on drop.
    fn start(&self, program: &str, arguments: &[&str]) -> Program {
        let programs = instance::find_programs(None).unwrap();
        let mut command = Command::new(programs.join(program));
        command.args(arguments).current_dir("/");
        if Uid::effective().is_root() {
            agent_kernel::account::run_as(&user().name, &mut command).unwrap();
        }
        Program(command.spawn().unwrap())
    }
}

struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        // The program may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn replica_is_promoted_despite_a_blocking_reader() {
    let work = async {
        let Some(mut pair) = replicated_pair("reader", false).await else { return };
        let [alpha, beta] = &pair.nodes;
        beta.run("ALTER SYSTEM SET max_standby_streaming_delay = -1").await;
        beta.run("SELECT pg_reload_conf()").await;
        tokio::time::sleep(RELOAD_DELAY).await;
        let reader = beta.session().await;
        reader
            .rows_without_timeout("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t")
            .await
            .unwrap();
        alpha.run("DELETE FROM t WHERE i < 50").await;
        alpha.run("VACUUM t").await;
        alpha.run("INSERT INTO t VALUES (1001)").await;
        let waits =
            "SELECT count(*) AS found FROM pg_stat_activity WHERE wait_event LIKE 'RecoveryConflict%'";
        while beta.sql(waits).await.as_deref() != Some("1") {
            tokio::time::sleep(POLL).await;
        }
        alpha.crash().await;
        pair.promote(1).await;
        pair.nodes[1].wait_for_rows(52).await;
        assert!(reader.rows_without_timeout("SELECT 1").await.is_err(), "the reader was ended");
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn replica_is_promoted_although_it_rejects_xbeat() {
    let work = async {
        let Some(mut pair) = replicated_pair("closed", true).await else { return };
        let [alpha, beta] = &pair.nodes;
        let client = beta.session().await;
        beta.set_local_rule("local all all scram-sha-256", &client).await;
        while beta.sql("SELECT 1 AS found").await.is_some() {
            tokio::time::sleep(POLL).await;
        }
        client.rows_without_timeout(bad_responses::TERMINATE_XBEAT_SESSIONS).await.unwrap();
        beta.wait_for(|status| problem(status).contains("cannot query it")).await;
        alpha.commit("INSERT INTO t VALUES (101)").await;
        alpha.crash().await;
        pair.promote(1).await;
        let found = client
            .rows_without_timeout("SELECT count(*) AS found FROM t WHERE NOT pg_is_in_recovery()")
            .await;
        assert_eq!(found.unwrap()[0].text("found"), Some("101"));
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn replica_with_lower_limits_than_its_primary_is_promoted() {
    let work = async {
        let Some(mut pair) = replicated_pair("lower", false).await else { return };
        pair.nodes[0].set_and_restart("max_connections = 150").await;
        pair.promote(0).await;
        pair.nodes[0].run("INSERT INTO t VALUES (101)").await;
        pair.nodes[1].wait_for_rows(101).await;
        let raised = "SELECT setting AS found FROM pg_settings WHERE name = 'max_connections'";
        assert_eq!(pair.nodes[1].sql(raised).await.as_deref(), Some("150"));
        pair.nodes[0].crash().await;
        pair.promote(1).await;
        pair.nodes[1].wait_for_rows(101).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn a_paused_or_delayed_replica_that_loses_its_connection_is_not_rewound() {
    let work = async {
        let Some(pair) = replicated_pair("paused", false).await else { return };
        let [alpha, beta] = &pair.nodes;
        let reader = beta.session().await;
        let table = [
            ("SELECT pg_wal_replay_pause()", "SELECT pg_wal_replay_resume()"),
            (
                "ALTER SYSTEM SET recovery_min_apply_delay = '1h'",
                "ALTER SYSTEM RESET recovery_min_apply_delay",
            ),
        ];
        for (rows, (hold, release)) in (101..).zip(table) {
            beta.run(hold).await;
            beta.run("SELECT pg_reload_conf()").await;
            tokio::time::sleep(RELOAD_DELAY).await;
            alpha.run("INSERT INTO t VALUES (0)").await;
            tokio::time::sleep(RELOAD_DELAY).await;
            alpha.run("SELECT pg_terminate_backend(pid) FROM pg_stat_replication").await;
            beta.wait_for(|status| !is_streaming(status)).await;
            tokio::time::sleep(STARVATION_WATCH).await;
            assert!(reader.rows("SELECT 1").await.is_ok(), "the replica was stopped after `{hold}`");
            beta.run(release).await;
            beta.run("SELECT pg_reload_conf()").await;
            beta.wait_for_rows(rows).await;
            beta.wait_for(is_streaming).await;
        }
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn a_raised_limit_is_reported_and_restored_once_the_primary_has_lowered_its_own() {
    let work = async {
        let Some(mut pair) = replicated_pair("raised", false).await else { return };
        let is_raised = |status: &Status| {
            status.warnings.iter().any(|problem| problem.code() == Code::PostgresqlLimitRaised)
        };
        let beta = &pair.nodes[1];
        beta.set_and_restart("max_connections = 80").await;
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for(is_raised).await;
        pair.nodes[0].set_and_restart("max_connections = 80").await;
        pair.promote(0).await;
        let beta = &pair.nodes[1];
        beta.wait_for(|status| !is_raised(status)).await;
        beta.crash().await;
        beta.database.set_command(ServicesCommand::Stop);
        pair.nodes[0].run("INSERT INTO t VALUES (101)").await;
        beta.wait_for_rows(101).await;
        assert_eq!(
            beta.sql("SELECT current_setting('max_connections') AS found").await.as_deref(),
            Some("80")
        );
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn primary_that_fails_to_restart_keeps_its_sync_set() {
    let work = async {
        let Some(pair) = replicated_pair("typo", true).await else { return };
        let alpha = &pair.nodes[0];
        let own = alpha.settings.directory.with_file_name("own.conf");
        append(&own, "typo\n");
        alpha.crash().await;
        alpha.database.set_command(ServicesCommand::Run);
        let started = alpha.database.execute(Action::Start).await;
        assert_matches!(&started, Outcome::Failed(reason) if reason.contains("contains errors"),
            "{started:?}"
        );
        assert_eq!(alpha.database.status().sync_set, SyncSet::default(), "beta has everything");
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

/// The primary's archiver hangs, and another WAL consumer acknowledges nothing.
#[tokio::test]
async fn switchover_waits_only_for_nodes_of_the_group() {
    let work = async {
        let Some(mut pair) = replicated_pair("consumers", true).await else { return };
        let alpha = &pair.nodes[0];
        alpha.run("ALTER SYSTEM SET archive_command = 'sleep 1000'").await;
        alpha.set_and_restart("archive_mode = on").await;
        pair.promote(0).await;
        pair.wait_for_replicas(0).await;
        let alpha = &pair.nodes[0];
        let archive = alpha.settings.directory.with_file_name("archive");
        make_home(&archive);
        let address = &alpha.settings.addresses["alpha"];
        let name = user().name;
        let archive = archive.display().to_string();
        let consumer =
            alpha.start("pg_receivewal", &["-D", &archive, "-h", address, "-U", &name, "--no-password"]);
        let streams = "SELECT count(*) AS found FROM pg_stat_replication WHERE application_name = 'pg_receivewal' AND state = 'streaming'";
        while alpha.sql(streams).await.as_deref() != Some("1") {
            tokio::time::sleep(POLL).await;
        }
        kill(Pid::from_raw(consumer.0.id().try_into().unwrap()), Signal::SIGSTOP).unwrap();
        alpha.run("SELECT pg_switch_wal()").await;
        alpha.commit("INSERT INTO t VALUES (101)").await;
        tokio::time::timeout(SWITCHOVER_TIMEOUT, pair.switch_over_to(1))
            .await
            .expect("the server waits for them");
        pair.nodes[1].wait_for_rows(101).await;
        pair.nodes[1].run("INSERT INTO t VALUES (102)").await;
        pair.nodes[0].wait_for_rows(102).await;
        let keep_size = "SELECT setting AS found FROM pg_settings WHERE name = 'max_slot_wal_keep_size'";
        assert_eq!(pair.nodes[0].sql(keep_size).await.as_deref(), Some("1024"), "in MB, for unused slots");
        assert_eq!(
            pair.nodes[1].sql(keep_size).await.as_deref(),
            Some("-1"),
            "a subscriber may be disconnected for a long time"
        );
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn a_replica_ahead_of_its_restored_primary_is_kept() {
    let work = async {
        let Some(mut pair) = replicated_pair("restored", false).await else { return };
        let alpha = &pair.nodes[0];
        let data = &alpha.settings.directory;
        let backup = alpha.settings.directory.with_file_name("backup");
        alpha.crash().await;
        let copy = |from: &Path, to: &Path| {
            let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
            assert!(copied.success());
        };
        copy(data, &backup);
        pair.promote(0).await;
        pair.nodes[0].run("INSERT INTO t SELECT generate_series(101, 10000)").await;
        pair.nodes[1].wait_for_rows(10_000).await;

        pair.nodes[0].crash().await;
        let data = &pair.nodes[0].settings.directory;
        fs::remove_dir_all(data).unwrap();
        copy(&backup, data);
        pair.promote(0).await;
        let beta = &pair.nodes[1];
        beta.wait_for(|status| problem(status).contains("that the primary lacks")).await;
        assert!(!Instance::find(&beta.settings).unwrap().sibling("xbeat-copy").exists());
        // The replica restarts, and the primary continues with different rows.
        beta.crash().await;
        pair.nodes[0].run("INSERT INTO t SELECT generate_series(20000, 30000)").await;
        pair.nodes[1].database.set_command(ServicesCommand::Stop);
        pair.nodes[1].wait_for(|status| problem(status).contains("that the primary lacks")).await;
        pair.nodes[0].crash().await;
        pair.promote(1).await;
        pair.nodes[1].wait_for_rows(10_000).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn hanging_commits_are_reported_and_lower_the_node_priority() {
    let work = async {
        let Some(pair) = replicated_pair("hangs", true).await else { return };
        let [alpha, beta] = &pair.nodes;
        alpha.run("ALTER SYSTEM SET synchronous_commit = remote_apply").await;
        alpha.run("SELECT pg_reload_conf()").await;
        beta.run("SELECT pg_wal_replay_pause()").await;
        let client = alpha.session().await;
        client.rows_without_timeout("SET synchronous_commit = remote_apply").await.unwrap();
        let mut commit = std::pin::pin!(client.rows_without_timeout("INSERT INTO t VALUES (101)"));
        let reported = alpha.wait_for(|status| {
            status.is_last_resort && problem(status).contains("commits wait for a replica")
        });
        tokio::select! {
            _ = reported => {}
            done = &mut commit => panic!("{:?}", done.is_ok()),
        }
        beta.run("SELECT pg_wal_replay_resume()").await;
        commit.await.unwrap();
        alpha.wait_for(|status| !status.is_last_resort && problem(status).is_empty()).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

fn primary_commit_mode(status: &Status) -> Option<Commits> {
    let ReplicationRole::Primary { commits, .. } = &status.replication.as_ref().unwrap().role else {
        return None;
    };
    Some(*commits)
}

#[tokio::test]
async fn commits_are_reported_as_local_if_synchronous_commit_is_off() {
    let work = async {
        let Some(pair) = replicated_pair("off", true).await else { return };
        let alpha = &pair.nodes[0];
        alpha.wait_for(|status| primary_commit_mode(status) == Some(Commits::Replicated)).await;
        alpha.run("ALTER SYSTEM SET synchronous_commit = off").await;
        alpha.run("SELECT pg_reload_conf()").await;
        let status = alpha.wait_for(|status| primary_commit_mode(status) == Some(Commits::Local)).await;
        assert_eq!(status.warnings[0].code(), Code::PostgresqlCommitsAsync, "{status:?}");
        alpha.run("ALTER SYSTEM RESET synchronous_commit").await;
        alpha.run("ALTER ROLE CURRENT_USER IN DATABASE template1 SET synchronous_commit = local").await;
        alpha.run("UPDATE pg_extension SET extname = 'gone'").await;
        alpha.run("ALTER SYSTEM SET default_transaction_read_only = on").await;
        alpha.run("SELECT pg_reload_conf()").await;
        let expected =
            [Code::PostgresqlSomeCommitsAsync, Code::PostgresqlReadOnly, Code::PostgresqlExtensionMissing];
        alpha.wait_for(|status| status.warnings.iter().map(Problem::code).eq(expected)).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

/// A tmpfs mounted on a data directory, and unmounted on drop.
pub(super) struct Disk<'a>(&'a Path);

impl<'a> Disk<'a> {
    /// Returns `None` if mounting is not permitted.
    pub(super) fn new(directory: &'a Path, megabytes: u32) -> Option<Self> {
        make_home(directory);
        let size = format!("size={megabytes}m,mode=700,uid={},gid={}", user().uid, user().gid);
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(directory).status();
        if !mounted.is_ok_and(|status| status.success()) {
            test_support::skip("only root can mount a file system");
            return None;
        }
        Some(Self(directory))
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        // The server may still be exiting, which keeps the directory busy for a moment.
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

#[tokio::test]
async fn the_space_check_counts_databases_that_the_role_may_not_connect_to() {
    let work = async {
        let Some(mut pair) = Nodes::<2>::new("revoked", false) else { return };
        let directory = pair.nodes[1].settings.directory.clone();
        let Some(_disk) = Disk::new(&directory, 90) else { return };
        pair.promote(0).await;
        let [alpha, beta] = &pair.nodes;
        for statement in prerequisites::role_statements("CREATE", "xbeat") {
            alpha.run(&statement).await;
        }
        for number in 0..10 {
            alpha.run(&format!("CREATE DATABASE shop{number}")).await;
            alpha.run(&format!("REVOKE CONNECT ON DATABASE shop{number} FROM PUBLIC")).await;
        }
        beta.database.set_command(ServicesCommand::Stop);
        let status = beta.wait_for(|status| problem(status).contains("space")).await;
        assert!(problem(&status).contains("a clone needs"), "{status:?}");
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test]
async fn data_on_a_mount_point_is_replaced_and_a_full_disk_is_reported() {
    let work = async {
        let Some(pair) = Nodes::<2>::new("mount", false) else { return };
        let directory = pair.nodes[1].settings.directory.clone();
        let Some(_disk) = Disk::new(&directory, 400) else { return };
        let mut pair = start_replication(pair).await;
        let beta = &pair.nodes[1];
        beta.crash().await;
        // A rewind was interrupted.
        config_backup::begin_rewind(&Instance::find(&beta.settings).unwrap()).unwrap();
        pair.nodes[0].run("INSERT INTO t VALUES (101)").await;
        beta.database.set_command(ServicesCommand::Stop);
        beta.wait_for_rows(101).await;
        until(|| !directory.join("xbeat-old").exists()).await;

        fs::write(directory.join("large"), vec![0; 0]).unwrap();
        let large = fs::File::options().write(true).open(directory.join("large")).unwrap();
        let free = rustix::fs::statvfs(&directory).unwrap();
        nix::fcntl::posix_fallocate(
            &large,
            0,
            i64::try_from(free.f_bavail * free.f_frsize).unwrap() - 1_000_000,
        )
        .unwrap();
        beta.wait_for(|status| status.is_last_resort && problem(status).contains("is full: free up space"))
            .await;
        drop(large);
        fs::remove_file(directory.join("large")).unwrap();
        beta.wait_for(|status| !status.is_last_resort).await;
        pair.switch_over_to(1).await;
    };
    LocalSet::new().run_until(tokio::time::timeout(TIMEOUT, work)).await.unwrap();
}

#[tokio::test]
async fn a_primary_whose_login_the_replica_rejects_is_reported_until_that_is_fixed() {
    let work = async {
        let Some(mut pair) = replicated_pair("rejoin", false).await else { return };
        let rules = pair.nodes[1].settings.directory.join("pg_hba.conf");
        let allowed = fs::read_to_string(&rules).unwrap();
        let needs_password = format!("host all xbeat 127.0.0.0/8 scram-sha-256\n{allowed}");
        for (text, is_reported) in [(needs_password, true), (allowed, false)] {
            fs::write(&rules, text).unwrap();
            pair.nodes[1].run("SELECT pg_reload_conf()").await;
            if is_reported {
                pair.restart_executors();
            }
            let has_problem = |status: &Status| {
                status.warnings.iter().any(|problem| problem.code() == Code::PostgresqlCannotRejoin)
            };
            pair.nodes[0].wait_for(|status| has_problem(status) == is_reported).await;
        }
    };
    LocalSet::new().run_until(work).await;
}
