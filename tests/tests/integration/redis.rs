//! Tests failover and switchover of a Redis pair while machines and servers die.

use std::time::Duration;

use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::postgresql::GROUP;
use agent_tests::lab::redis::{Cluster, PORT, Writer, expect_keys};
use agent_tests::lab::{Code, Nodes as _, TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

/// A Redis that could not save its data refuses all writes from then on.
#[test]
fn a_server_that_refuses_writes_fails_over() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start()?;
    let writer = Writer::start(&cluster.machines)?;
    writer.wait_written()?;
    let alpha = cluster.machines.get(0)?;
    let fault_ns = clock::now_ns();
    // Redis cannot rename its new snapshot over a directory.
    alpha.exec(&["sh", "-ec", "cd /var/lib/redis; rm -f dump.rdb; mkdir dump.rdb; redis-cli bgsave"])?;
    clock::wait_for("beta to serve", TIMEOUT, || Ok((cluster.group(1)?["state"] == "serving").then_some(())))
        .with_context(|| cluster.describe())?;
    writer.wait_written()?;
    println!("the next key after {:?}", writer.longest_outage(fault_ns));

    // A Redis 7 replica that cannot save exits at the first write. Older versions keep running.
    cluster.sh(0, "systemctl kill -s KILL redis-server || true")?;
    clock::wait_for("alpha to report that its server does not start", TIMEOUT, || {
        let problem = cluster.group(0)?["databases"][0]["nodes"][0]["obstacle"].to_string();
        Ok((problem.contains("does not start") && problem.contains("journalctl")).then_some(()))
    })
    .with_context(|| cluster.describe())?;
    cluster.sh(0, "rmdir /var/lib/redis/dump.rdb")?;
    clock::wait_until("alpha's server to start", || {
        Ok(cluster.group(0)?["databases"][0]["nodes"][0]["obstacle"].is_null())
    })
    .with_context(|| cluster.describe())?;
    cluster.wait_healthy(Some(1))?;
    expect_keys(&cluster, &writer, 1, u64::MAX)
}

#[test]
fn unrelated_data_is_not_overwritten() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start()?;
    let beta = cluster.machines.get(1)?;
    let write_unrelated_data = "systemctl stop xbeat xbeat-executor; systemctl start redis-server; redis-cli replicaof no one; rm /var/lib/redis/xbeat; redis-cli set own 1; redis-cli replicaof 10.77.0.9 6379; systemctl start xbeat";
    beta.exec(&["sh", "-ec", write_unrelated_data])?;
    clock::wait_for("beta to request operator action", TIMEOUT, || {
        let problem = cluster.group(1)?["databases"][0]["nodes"][1]["obstacle"].to_string();
        Ok(problem.contains("FLUSHALL").then_some(()))
    })
    .with_context(|| cluster.describe())?;
    ensure!(cluster.keys(1)?.contains("own"));
    beta.exec(&["sh", "-ec", "redis-cli replicaof no one; redis-cli flushall"])?;
    cluster.wait_healthy(Some(0)).map(drop)
}

#[test]
fn a_switchover_to_a_lagging_replica_is_cancelled() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start()?;
    let writer = Writer::start(&cluster.machines)?;
    cluster.machines.block_replication(PORT)?;
    writer.speed_up()?;
    writer.wait_written()?;
    let switchover = cluster.sh(1, &format!("xbeat takeover {GROUP}"));
    cluster.machines.rejoin()?;
    writer.wait_written().with_context(|| cluster.describe())?;
    expect_keys(&cluster, &writer, cluster.wait_healthy(None)?, u64::MAX)?;
    ensure!(switchover.is_err(), "the switchover was not refused: {}", cluster.describe());

    cluster.sh(1, &format!("xbeat takeover {GROUP}")).with_context(|| cluster.describe())?;
    expect_keys(&cluster, &writer, cluster.wait_healthy(Some(1))?, u64::MAX)
}

#[test]
fn paused_writes_are_reported_but_cause_no_failover() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    pause_writes(&Cluster::start()?)
}

fn pause_writes(cluster: &Cluster) -> Result<()> {
    let primary = || anyhow::Ok(cluster.group(0)?["databases"][0]["nodes"][0].clone());
    let waiting = "for command in 'blpop queue 0' 'wait 2 0' 'xread block 0 streams events $'; do redis-cli $command >/dev/null 2>&1 & done";
    cluster.sh(0, waiting)?;
    // Longer than writers wait before they are reported.
    for _ in 0..16 {
        clock::pause(Duration::from_millis(500))?;
        ensure!(primary()?["obstacle"].is_null(), "waiting clients are reported: {}", cluster.describe());
    }
    let epoch = cluster.group(0)?["epoch"].clone();
    for has_replica in [true, false] {
        if !has_replica {
            cluster.sh(1, "systemctl stop xbeat xbeat-executor redis-server")?;
            clock::wait_until("the replica to disconnect", || {
                Ok(cluster.sh(0, "redis-cli info replication")?.contains("connected_slaves:0"))
            })?;
        }
        cluster.sh(0, "redis-cli client pause 600000 write; redis-cli set paused 1 >/dev/null 2>&1 &")?;
        let problem = clock::wait_until("the pause to be reported", || {
            Ok(primary()?["obstacle"].to_string().contains("CLIENT UNPAUSE"))
        });
        problem.with_context(|| cluster.describe())?;
        cluster.machines.wait_problem(2, Code::DatabaseUnwritable).with_context(|| cluster.describe())?;
        cluster.sh(0, "redis-cli client unpause")?;
        clock::wait_until("the problem to end", || Ok(primary()?["obstacle"].is_null()))?;
        let group = cluster.group(0)?;
        ensure!(group["state"] == "serving" && group["epoch"] == epoch, "{}", cluster.describe());
    }
    ensure!(Vec::from_iter(cluster.keys(0)?) == ["first", "paused"]);
    Ok(())
}

fn survive_all_faults(mut cluster: Cluster) -> Result<()> {
    let own = &cluster.group(1)?["databases"][0]["nodes"][1];
    ensure!(own["state"] == "follows", "a healthy replica reports: {own}");
    let writer = Writer::start(&cluster.machines)?;

    // A switchover loses nothing.
    for node in [1, 0] {
        writer.speed_up()?;
        let from_ns = clock::now_ns();
        cluster.machines.get(node)?.exec(&["xbeat", "takeover", GROUP])?;
        writer.wait_written()?;
        println!("moved to {}: down for {:?}", NODES[node], writer.longest_outage(from_ns));
        cluster.wait_healthy(Some(node))?;
        expect_keys(&cluster, &writer, node, u64::MAX)?;
    }

    // An operator restarts a server that saves nothing.
    let restart = "redis-cli config set save ''; systemctl restart redis-server";
    writer.speed_up()?;
    let from_ns = cluster.wait_replicated(0)?;
    cluster.machines.get(0)?.exec(&["sh", "-ec", restart])?;
    writer.wait_written()?;
    println!("the server was restarted: down for {:?}", writer.longest_outage(from_ns));
    let holder = cluster.wait_healthy(None)?;
    expect_keys(&cluster, &writer, holder, from_ns)?;

    cluster.machines.get(0)?.exec(&["xbeat", "cleanup", GROUP])?;
    cluster.machines.get(0)?.exec(&["xbeat", "takeover", GROUP])?;
    cluster.wait_healthy(Some(0))?;

    // The server crashes. A restart would load a stale snapshot.
    writer.speed_up()?;
    let fault_ns = cluster.wait_replicated(0)?;
    cluster.machines.get(0)?.exec(&["systemctl", "kill", "-s", "KILL", "redis-server"])?;
    writer.wait_written()?;
    println!("the server was killed: down for {:?}", writer.longest_outage(fault_ns));
    cluster.wait_healthy(Some(1))?;
    expect_keys(&cluster, &writer, 1, fault_ns)?;

    // The machine dies, and returns.
    writer.speed_up()?;
    let fault_ns = cluster.wait_replicated(1)?;
    cluster.machines.cut_power(1)?;
    writer.wait_written()?;
    println!("beta died: down for {:?}", writer.longest_outage(fault_ns));
    expect_keys(&cluster, &writer, 0, fault_ns)?;
    cluster.machines.boot(1)?;
    cluster.machines.get(1)?.exec(&["systemctl", "start", "redis-server", "xbeat"])?;
    cluster.wait_healthy(Some(0))?;
    expect_keys(&cluster, &writer, 1, cluster.wait_replicated(0)?)?;

    // Both lose their power, and have only what they have saved.
    for node in SERVERS {
        cluster.machines.get(node)?.exec(&["redis-cli", "save"])?;
        cluster.machines.cut_power(node)?;
    }
    for node in SERVERS {
        cluster.machines.boot(node)?;
        cluster.machines.get(node)?.exec(&["systemctl", "start", "xbeat"])?;
    }
    let holder = cluster.wait_healthy(None)?;
    expect_keys(&cluster, &writer, holder, fault_ns)
}

/// The smoke test, which every CI run includes.
mod smoke {
    use super::*;

    #[test]
    fn the_replica_takes_over_with_the_data_under_any_fault() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        survive_all_faults(Cluster::start()?)
    }
}

mod valkey {
    use super::*;

    #[test]
    fn valkey_takes_over_with_the_data_under_any_fault() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        survive_all_faults(Cluster::start_valkey()?)
    }

    #[test]
    fn paused_writes_of_valkey_are_reported() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        pause_writes(&Cluster::start_valkey()?)
    }
}
