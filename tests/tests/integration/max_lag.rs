//! Tests `max_lag` on an asynchronous pair whose replication is throttled (docs/replication.md).

use std::time::Duration;

use agent_tests::lab::machines::NODES;
use agent_tests::lab::mariadb::Server;
use agent_tests::lab::replicated::{Clients, Kind, Pair};
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const ALPHA: usize = 0;
const BETA: usize = 1;
const WITNESS: usize = 2;
const MARIADB: Kind = Kind::Mariadb(Server::Mariadb);
const MAX_LAG_MEGABYTES: u32 = 3;
/// Longer than a failover takes.
const WATCH: Duration = Duration::from_secs(5);

fn run(kind: Kind, scenario: fn(&mut Pair) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut pair = Pair::start(kind)?;
    pair.make_asynchronous(&format!("max_lag = \"{MAX_LAG_MEGABYTES}MB\""))?;
    write(&pair, ALPHA, 0)?;
    scenario(&mut pair).with_context(|| pair.describe(60))
}

/// Commits one megabyte. MariaDB's replica shows progress only with each transaction, so it gets ten.
/// A failover may have kept some of them.
fn write(pair: &Pair, holder: usize, slice: u32) -> Result<()> {
    let statements = if pair.kind.is_postgresql() || slice == 0 {
        pair.kind.ballast(slice, 1, 0)
    } else {
        let firsts = (0..10).map(|part| slice * 1000 + part * 100);
        firsts
            .map(|first| {
                format!(
                    "INSERT IGNORE INTO ballast SELECT {first} + seq, REPEAT('x', 1000) FROM seq_1_to_100;"
                )
            })
            .collect()
    };
    pair.admin(holder, &statements).map(drop)
}

fn slices(pair: &Pair, node: usize) -> Result<u32> {
    Ok(pair.admin(node, "SELECT count(*) FROM ballast")?.parse::<u32>()? / 1000)
}

/// Waits for a replica that has everything, and slows it down until the holder loses power. Returns the holder.
fn throttle(pair: &Pair) -> Result<usize> {
    let holder = pair.wait_healthy(TIMEOUT)?;
    pair.wait("the replica to catch up", || {
        Ok(slices(pair, ALPHA).ok() == slices(pair, BETA).ok() && !pair.reports(WITNESS, "max_lag_exceeded"))
    })?;
    let (port, replica) = (pair.kind.port(), 2 - holder);
    // A queue, and not a policer: a retransmission timeout could pass for a replica that makes no progress.
    let shape = format!(
        "tc qdisc add dev eth0 root handle 1: htb; tc class add dev eth0 parent 1: classid 1:1 htb rate 4mbit
        tc filter add dev eth0 parent 1: protocol ip u32 match ip sport {port} 0xffff match ip dst 10.77.0.{replica} flowid 1:1"
    );
    // Keep the queue short: the replica's reports stall while their acknowledgements wait in it.
    pair.machines.host(holder)?.sysctl("ipv4/tcp_limit_output_bytes", "16384")?;
    pair.sh(holder, &shape)?;
    Ok(holder)
}

/// Writes until the lag is reported. Returns the number of slices on the holder.
fn fall_behind(pair: &Pair, holder: usize) -> Result<u32> {
    ensure!(throttle(pair)? == holder, "the wrong node serves");
    let first = slices(pair, holder)?;
    let end = first + 4 * MAX_LAG_MEGABYTES;
    (first..end).try_for_each(|slice| write(pair, holder, slice))?;
    pair.wait_problem(WITNESS, "max_lag_exceeded")?;
    Ok(end)
}

fn block_only_failovers(pair: &mut Pair) -> Result<()> {
    let written = fall_behind(pair, ALPHA)?;
    pair.sh(BETA, "xbeat takeover db")?;
    ensure!(slices(pair, BETA)? == written, "the switchover has lost rows");
    pair.sh(ALPHA, "tc qdisc del dev eth0 root")?;

    let clients = Clients::start(pair)?;
    let written = fall_behind(pair, BETA)?;
    pair.machines.cut_power(BETA)?;
    pair.wait_problem(WITNESS, "failover_blocked")?;
    let first = clients.next_number();
    clock::pause(WATCH)?;
    ensure!(clients.since(first).0.is_empty(), "the replica serves");
    pair.boot(BETA)?;
    clients.wait_for_commit(pair)?;
    ensure!(slices(pair, BETA)? == written, "the old primary has lost rows");

    let written = fall_behind(pair, BETA)?;
    let identity = pair.data_identity(BETA)?;
    pair.machines.cut_power(BETA)?;
    let problem = pair.wait_problem(WITNESS, "failover_blocked")?;
    ensure!(problem["details"]["lag"].as_u64() > Some(u64::from(MAX_LAG_MEGABYTES) << 19), "{problem}");
    let command =
        problem["remedy"].as_str().and_then(|remedy| remedy.split('`').nth(1)).context("no command")?;
    pair.sh(WITNESS, &format!("{command} --yes"))?;
    clients.wait_for_commit(pair)?;
    pair.boot(BETA)?;
    ensure!(pair.wait_healthy(TIMEOUT)? == ALPHA && slices(pair, BETA)? < written, "the choice was undone");
    // MariaDB cannot roll back what it has committed.
    ensure!(
        !pair.kind.is_postgresql() || pair.data_identity(BETA)? == identity,
        "a rewind would have sufficed"
    );
    Ok(())
}

#[test]
fn postgresql_switches_over_at_any_lag_but_fails_over_only_by_order() -> Result<()> {
    run(Kind::POSTGRESQL, block_only_failovers)
}

#[test]
fn mariadb_switches_over_at_any_lag_but_fails_over_only_by_order() -> Result<()> {
    run(MARIADB, block_only_failovers)
}

mod long {
    use super::*;

    /// Time between two slices. The link carries a quarter of that rate.
    const INTERVAL: Duration = Duration::from_millis(500);
    /// The documented time by which the limit trails the commits.
    const BOUND: Duration = Duration::from_secs(4);

    fn fail_at_growing_lags(pair: &mut Pair) -> Result<()> {
        let allowed = MAX_LAG_MEGABYTES + u32::try_from(BOUND.as_millis() / INTERVAL.as_millis())?;
        let mut outcomes = Vec::new();
        for count in [2, 4, 6, 8, 10, 12, 16, 20] {
            let holder = throttle(pair)?;
            let first = slices(pair, holder)?;
            for slice in first..first + count {
                clock::pause(INTERVAL)?;
                write(pair, holder, slice)?;
            }
            pair.machines.cut_power(holder)?;
            pair.wait("a decision", || {
                Ok(pair.holder().is_some() || pair.reports(WITNESS, "failover_blocked"))
            })?;
            let is_promoted = pair.holder().is_some();
            let lacking = first + count - slices(pair, 1 - holder)?;
            eprintln!("{} lacks {lacking} of {count} MB; promoted: {is_promoted}", NODES[1 - holder]);
            ensure!(!is_promoted || lacking <= allowed, "the failover has lost {lacking} MB");
            outcomes.push(is_promoted);
            pair.boot(holder)?;
        }
        ensure!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
        Ok(())
    }

    #[test]
    fn postgresql_loses_no_more_than_the_bound() -> Result<()> {
        run(Kind::POSTGRESQL, fail_at_growing_lags)
    }

    #[test]
    fn mariadb_loses_no_more_than_the_bound() -> Result<()> {
        run(MARIADB, fail_at_growing_lags)
    }
}
