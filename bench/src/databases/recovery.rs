//! Measures the write downtime when one PostgreSQL backend is killed, and the server has much WAL to recover.

use std::path::Path;
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::machines::SERVERS;
use agent_tests::lab::postgresql::{Databases, USER, query};
use agent_tests::lab::replicated::Kind;
use anyhow::{Result, ensure};

use super::{Database, POLL_INTERVAL, RECOVERY_TIMEOUT, Run, WARMUP, xbeat};

/// WAL since the last checkpoint.
const WAL_BYTES: u64 = 1 << 30;
const BATCH_MEGABYTES: u32 = 20;
/// Twice as many as [`WAL_BYTES`] needs.
const BATCHES_MAX: u32 = 100;
/// With the defaults, the server would begin a checkpoint after half as much WAL.
const RARE_CHECKPOINTS: [&str; 2] = ["max_wal_size = '8GB'", "checkpoint_timeout = '1h'"];
const WAL_TO_RECOVER: &str = "SELECT pg_current_wal_lsn() - redo_lsn FROM pg_control_checkpoint()";
const HAS_REPLAYED: &str = "SELECT replay_lsn >= pg_current_wal_flush_lsn() FROM pg_stat_replication";

/// Runs the fault once. Each run has its own pair, because a node gives way only once in ten minutes.
pub(super) fn attempt(program: &Path, has_timeout: bool) -> Result<Run> {
    let pair = xbeat::start_postgresql(program, true)?;
    if has_timeout {
        pair.add("recovery_timeout = \"1s\"\n")?;
    }
    measure(&pair).inspect_err(|_| pair.machines.print_logs(100))
}

fn measure(pair: &Databases) -> Result<Run> {
    let primary = pair.wait_healthy()?;
    let machine = pair.machines.get(primary)?;
    write_wal(pair, primary)?;
    let writers = Database::Postgresql.writers(&pair.machines)?;
    writers.wait_written(RECOVERY_TIMEOUT)?;
    clock::pause(WARMUP)?;
    ensure!(pair.wait_healthy()? == primary, "the group has moved before the fault");
    ensure!(wal_to_recover(pair, primary)? >= WAL_BYTES, "a checkpoint has shortened the recovery");

    let oldest =
        format!("SELECT pid FROM pg_stat_activity WHERE usename = '{USER}' ORDER BY backend_start LIMIT 1");
    let backend = query(machine, &oldest)?;
    let fault_ns = clock::now_ns();
    machine.exec(&["kill", "-KILL", &backend])?;
    // Other backends may still commit until the postmaster has noticed.
    clock::pause(POLL_INTERVAL)?;
    writers.wait_written(RECOVERY_TIMEOUT)?;
    let holder = pair.wait_healthy()?;
    let recovery = Duration::from_nanos(clock::now_ns() - fault_ns);
    writers.wait_written(RECOVERY_TIMEOUT)?;
    let downtime = writers.longest_outage(fault_ns);
    let lost = writers.lost(|| Database::Postgresql.numbers(pair.machines.get(holder)?))?;
    eprintln!("{}", if holder == primary { "recovered in place" } else { "the replica has taken over" });
    Ok(Run { downtime, lost: lost.len(), recovery })
}

/// Writes [`WAL_BYTES`] without a checkpoint, and waits until the replica has applied them.
fn write_wal(pair: &Databases, primary: usize) -> Result<()> {
    for node in SERVERS {
        let machine = pair.machines.get(node)?;
        for setting in RARE_CHECKPOINTS {
            query(machine, &format!("ALTER SYSTEM SET {setting}"))?;
        }
        query(machine, "SELECT pg_reload_conf()")?;
    }
    let machine = pair.machines.get(primary)?;
    query(machine, "CHECKPOINT")?;
    for batch in 0..BATCHES_MAX {
        if wal_to_recover(pair, primary)? >= WAL_BYTES {
            break;
        }
        query(machine, &Kind::POSTGRESQL.ballast(batch, BATCH_MEGABYTES, 0))?;
    }
    clock::wait_every(POLL_INTERVAL, "the replica to catch up", RECOVERY_TIMEOUT, || {
        Ok((query(machine, HAS_REPLAYED)? == "t").then_some(()))
    })
}

fn wal_to_recover(pair: &Databases, primary: usize) -> Result<u64> {
    Ok(query(pair.machines.get(primary)?, WAL_TO_RECOVER)?.parse()?)
}
