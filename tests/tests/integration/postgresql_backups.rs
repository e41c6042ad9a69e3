//! Tests that subscribers, streaming backups and the WAL archive outlast promotions (docs/postgresql.md).

use agent_tests::lab::postgresql::{self, Databases, TABLE};
use agent_tests::lab::replicated::archive::{self, RestoreHost, Verdict};
use agent_tests::lab::replicated::subscriber::Subscriber;
use agent_tests::lab::replicated::{Clients, Kind, Pair, Version};
use agent_tests::lab::shared_directory::{SHARED, SharedDirectory};
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const ALPHA: usize = 0;
const BETA: usize = 1;
const WITNESS: usize = 2;
/// WAL segments that exceed half of xbeat's limit for a replica's slots.
const HALF_LIMIT: usize = 36;
const SLOTS: &str = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE slot_name LIKE 'dead%'";

/// Starts a pair with a subscriber whose slot is ready on beta.
fn subscribed_pair() -> Result<(Pair, Clients, Subscriber)> {
    let pair = Pair::start_with(Kind::Postgresql(Version::V17), None, |machines| {
        archive::configure(machines, "wal_level = logical")
    })?;
    let subscriber = Subscriber::start(&pair, ALPHA)?;
    let clients = Clients::start(&pair)?;
    pair.wait("the slot on beta", || Subscriber::has_slot(&pair, BETA))?;
    Ok((pair, clients, subscriber))
}

/// Makes both servers remove the WAL that they need not keep.
fn checkpoint(pair: &Pair, holder: usize) -> Result<()> {
    pair.admin(holder, "CHECKPOINT")?;
    let replayed = format!(
        "SELECT pg_last_wal_replay_lsn() >= '{}'",
        pair.admin(holder, "SELECT pg_current_wal_lsn()")?
    );
    pair.wait("the replay", || Ok(pair.admin(1 - holder, &replayed)? == "t"))?;
    pair.admin(1 - holder, "CHECKPOINT").map(drop)
}

#[test]
fn a_subscriber_that_is_a_gigabyte_behind_loses_nothing_in_a_switchover() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (pair, clients, subscriber) = subscribed_pair()?;
    subscriber.set_paused(true);
    pair.write_wal(ALPHA, 2 * HALF_LIMIT)?;
    checkpoint(&pair, ALPHA)?;
    pair.wait_healthy(TIMEOUT)?;
    let output = pair.sh(BETA, "xbeat takeover db 2>&1")?;
    ensure!(Subscriber::has_slot(&pair, BETA)?, "the slot is lost\n{}", pair.describe(60));
    ensure!(!output.contains("failover slots"), "{output}");

    clients.wait_for_commit(&pair)?;
    subscriber.set_paused(false);
    let (writes, _) = clients.since(0);
    pair.wait("every row", || Ok(subscriber.missing(writes.keys()) == 0))?;
    // The former primary cannot be queried until it has restarted as a replica.
    pair.wait_healthy(TIMEOUT)?;
    pair.wait("the slot on alpha", || Subscriber::has_slot(&pair, ALPHA))?;
    pair.wait("the report to end", || {
        Ok(!pair.status(WITNESS)["problem_details"].to_string().contains("postgresql_slot"))
    })
}

#[test]
fn dead_slots_of_a_former_primary_and_an_unready_slot_are_reported_before_they_are_lost() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (pair, _clients, _subscriber) = subscribed_pair()?;
    pair.admin(ALPHA, "SELECT pg_create_physical_replication_slot('dead_physical', true)")?;
    pair.admin(ALPHA, "SELECT pg_create_logical_replication_slot('dead_logical', 'test_decoding')")?;
    pair.sh(BETA, "xbeat takeover db")?;
    pair.wait_problem(WITNESS, "postgresql_slot_unused")?;
    // The server synchronizes only to a replica that tells it which rows it still needs.
    pair.alter_system(ALPHA, "hot_standby_feedback = off")?;
    pair.wait_problem(ALPHA, "postgresql_slot_syncing")?;

    pair.write_wal(BETA, HALF_LIMIT)?;
    // The physical slot begins at an earlier position, so it can be reported first.
    pair.wait("both dead slots to be reported", || {
        let problem = pair.wait_problem(WITNESS, "postgresql_slot_expiring")?;
        Ok(problem["details"]["slots"] == serde_json::json!(["dead_logical", "dead_physical"]))
    })?;
    ensure!(pair.admin(ALPHA, SLOTS)? == "dead_logical dead_physical", "the report is late");
    pair.write_wal(BETA, HALF_LIMIT)?;
    pair.wait("the dead slots to be dropped", || Ok(pair.admin(ALPHA, SLOTS)?.is_empty()))?;

    pair.wait_problem(ALPHA, "postgresql_slot_unready")?;
    pair.wait_healthy(TIMEOUT)?;
    let output = pair.sh(BETA, "xbeat standby db 2>&1")?;
    ensure!(output.contains("failover slots cdc"), "{output}");
    ensure!(pair.wait_healthy(TIMEOUT)? == ALPHA, "the warning has stopped a script");
    Ok(())
}

/// Starts a pair with a slow archive that refuses to overwrite, and in which a test restore has left timeline 2. That
/// forks at the replica's replay position.
fn pair_with_stray_timeline(shared: &SharedDirectory) -> Result<Pair> {
    let pair = Pair::start_with(Kind::POSTGRESQL, None, |machines| {
        machines.share(shared)?;
        machines.sh(ALPHA, &format!("install -d -o postgres {SHARED}/wal"))?;
        archive::configure(machines, &format!("restore_command = 'sleep 0.4; cp {SHARED}/wal/%f %p'"))?;
        archive::enable(machines, &format!("test ! -e {SHARED}/wal/%f && cp %p {SHARED}/wal/%f"))
    })?;
    pair.sh(ALPHA, &format!("runuser -u postgres -- pg_basebackup -c fast -D {SHARED}/backup"))?;
    checkpoint(&pair, ALPHA)?;
    let fork = pair.admin(BETA, "SELECT pg_last_wal_replay_lsn()")?;
    pair.sh(
        ALPHA,
        &format!("printf '1\\t{fork}\\tno recovery target specified\\n' >{SHARED}/wal/00000002.history"),
    )?;
    Ok(pair)
}

#[test]
fn a_failover_takes_a_timeline_that_the_archive_lacks() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let shared = SharedDirectory::new()?;
    let mut pair = pair_with_stray_timeline(&shared)?;
    let clients = Clients::start(&pair)?;
    let identity = pair.data_identity(ALPHA)?;
    pair.machines.cut_power(ALPHA)?;
    clients.wait_for_commit(&pair)?;
    let segment = pair.admin(BETA, "SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    ensure!(segment.starts_with("00000003"), "{segment}\n{}", pair.describe(60));
    pair.boot(ALPHA)?;
    pair.wait_healthy(TIMEOUT)?;
    ensure!(pair.data_identity(ALPHA)? == identity, "alpha was cloned\n{}", pair.describe(60));

    clients.drain()?;
    let directory = pair.kind.directory();
    let restore = format!(
        "cp -a {SHARED}/backup {directory}; cd {directory}; touch recovery.signal; echo \"restore_command = 'cp {SHARED}/wal/%f %p'\" >>postgresql.auto.conf"
    );
    let verdict = RestoreHost::boot(pair.kind, &shared)?.verify(&pair, BETA, &restore, &[TABLE])?;
    ensure!(verdict == Verdict::Complete, "{verdict:?}\n{}", pair.describe(60));

    pair.sh(BETA, &format!("cd {SHARED}/wal; cp 00000002.history 00000003.history; systemctl kill --kill-whom=main -s KILL xbeat-executor"))?;
    pair.wait_problem(WITNESS, "postgresql_timeline_reused").map(drop)
}

#[test]
fn a_replica_follows_no_stray_timeline_and_a_failing_archiver_is_reported() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let shared = SharedDirectory::new()?;
    let pair = pair_with_stray_timeline(&shared)?;
    pair.sh(ALPHA, &format!("chmod 555 {SHARED}/wal"))?;
    let identity = pair.data_identity(BETA)?;
    pair.sh(BETA, "systemctl restart postgresql@15-main")?;
    let clients = Clients::start(&pair)?;
    pair.wait("beta to replay new rows", || {
        Ok(pair.numbers(BETA, 0).is_ok_and(|(rows, _)| !rows.is_empty()))
    })?;
    let log = pair.sh(BETA, "journalctl -u xbeat-executor")?;
    ensure!(pair.data_identity(BETA)? == identity && !log.contains("is rewinding"), "{}", pair.describe(60));

    pair.write_wal(ALPHA, 1)?;
    pair.wait_problem(WITNESS, "postgresql_archiver_failing")?;
    pair.sh(ALPHA, &format!("chmod 755 {SHARED}/wal"))?;
    pair.wait("the archiver to recover", || Ok(!pair.reports(WITNESS, "postgresql_archiver_failing")))?;
    clients.expect_nothing_lost(&pair, ALPHA)
}

/// The server stores passwords as MD5, like version 13 by default.
#[test]
fn the_manual_s_streaming_backup_has_no_gap_after_a_switchover_and_a_failover() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut databases = Databases::standalone()?;
    databases.machines.sh(
        ALPHA,
        "echo 'password_encryption = md5' >/etc/postgresql/15/main/conf.d/md5.conf; systemctl reload postgresql@15-main",
    )?;
    databases.run_manual_setup()?;
    databases.run_manual_section("Streaming backups")?;
    expect_streamed(&databases, ALPHA)?;
    databases.machines.sh(BETA, "xbeat takeover --all")?;
    expect_streamed(&databases, BETA)?;
    databases.wait_healthy()?;
    databases.machines.cut_power(BETA)?;
    databases.wait_holder(ALPHA)?;
    expect_streamed(&databases, ALPHA)?;

    // Each segment number must be complete on some timeline.
    let files =
        databases.machines.sh(WITNESS, "ls /srv/wal | grep -E '^[0-9A-F]{24}$' | cut -c 17- | sort -u")?;
    let numbers: Vec<u32> =
        files.lines().map(|number| u32::from_str_radix(number, 16)).collect::<Result<_, _>>()?;
    ensure!(numbers.len() >= 3 && numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
    Ok(())
}

/// Completes a segment on the holder, and waits until the backup host has it.
fn expect_streamed(databases: &Databases, holder: usize) -> Result<()> {
    const RECEIVERS: &str =
        "SELECT count(*) FROM pg_stat_replication WHERE usename = 'backup' AND state = 'streaming'";
    let query = |sql| postgresql::query(databases.machines.get(holder)?, sql);
    let log = || databases.machines.sh(WITNESS, "journalctl -n 30 -u receive-wal").unwrap_or_default();
    clock::wait_until("the stream", || Ok(query(RECEIVERS)? == "1")).with_context(log)?;
    let segment = query("SELECT pg_walfile_name(pg_logical_emit_message(true, 'marker', ''))")?;
    query("SELECT pg_switch_wal()")?;
    // `pg_receivewal` cannot follow a fork that is exactly between two segments.
    query("SELECT pg_logical_emit_message(true, 'marker', '')")?;
    let file = databases.machines.get(WITNESS)?.path(&format!("/srv/wal/{segment}"));
    clock::wait_until("the segment", || Ok(file.exists())).with_context(log)
}
