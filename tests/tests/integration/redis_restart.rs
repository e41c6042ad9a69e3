//! Tests that a Redis pair keeps its data when servers restart, cannot be configured, or reject xbeat's
//! login.

use std::time::Duration;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::clock;
use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::redis::{Cluster, PORT, Writer, expect_keys};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

/// Redis 7 waits five seconds before a full resync. Redis 6 does not.
const AT_ONCE: &str = "echo 'repl-diskless-sync no' >>/etc/redis/redis.conf";
/// Mounts the file read-only, as a configuration management tool may.
const SEALED: &str = "\
echo 'repl-diskless-sync no' >>/etc/redis/redis.conf
mount --bind /etc/redis/redis.conf /etc/redis/redis.conf
mount -o remount,bind,ro /etc/redis/redis.conf";
/// Makes the server start empty, like a cache without persistence.
const NO_SNAPSHOT: &str = "printf '[Service]\\nExecStartPre=+rm -f /var/lib/redis/dump.rdb\\n' \
     >/etc/systemd/system/redis-server.service.d/cache.conf; systemctl daemon-reload";
const KILL: &str = "systemctl kill -s KILL redis-server";
const START: &str = "systemctl start redis-server xbeat";
const RUN: &str = "redis-cli info server | grep run_id";
/// Longer than xbeat waits for an unresponsive server.
const GIVEN_UP: Duration = Duration::from_secs(15);

#[test]
fn a_restarted_server_resyncs_only_from_the_holder() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start_after(AT_ONCE)?;
    let reinstall = "\
systemctl stop xbeat xbeat-executor redis-server
rm -rf /var/lib/redis/*
sed -i '/^replicaof/d' /etc/redis/redis.conf
systemctl start redis-server
redis-cli set own 1
systemctl start xbeat";
    cluster.sh(1, reinstall)?;
    clock::wait_for("beta to request operator action, and alpha to see it out of sync", TIMEOUT, || {
        let problem = cluster.group(1)?["databases"][0]["nodes"][1]["obstacle"].to_string();
        Ok((problem.contains("FLUSHALL") && !cluster.group(0)?["reserved"].is_null()).then_some(()))
    })
    .with_context(|| cluster.describe())?;

    let before = cluster.sh(0, "redis-cli save >&2; redis-cli info server | grep run_id")?;
    cluster.sh(0, KILL)?;
    let keys = clock::wait_for("alpha to serve again", TIMEOUT, || {
        let info = cluster.sh(0, "redis-cli info || true")?;
        let is_new_primary = info.contains("role:master") && !info.contains(&before);
        if !is_new_primary || cluster.group(0)?["state"] != "serving" {
            return Ok(None);
        }
        // While xbeat restarts the service, it may disconnect the clients once more.
        Ok(cluster.keys(0).ok())
    })
    .with_context(|| cluster.describe())?;
    ensure!(keys.contains("first") && !keys.contains("own"), "alpha has {keys:?}: {}", cluster.describe());
    Ok(())
}

#[test]
fn a_read_only_configuration_loses_no_data() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start_after(SEALED)?;
    let writer = Writer::start(&cluster.machines)?;
    for fault in [KILL, "redis-cli config set save ''; systemctl restart redis-server"] {
        let holder = cluster.wait_healthy(None)?;
        writer.speed_up()?;
        let fault_ns = cluster.wait_replicated(holder)?;
        cluster.sh(holder, fault)?;
        writer.wait_written().with_context(|| cluster.describe())?;
        println!("{fault}: down for {:?}", writer.longest_outage(fault_ns));
        let holder = cluster.wait_healthy(None)?;
        expect_keys(&cluster, &writer, holder, fault_ns).with_context(|| cluster.describe())?;
    }
    for node in SERVERS {
        let problem = cluster.group(node)?["databases"][0]["nodes"][node]["obstacle"].to_string();
        ensure!(
            problem.contains("/etc/redis/redis.conf cannot be written to")
                && problem.contains("`replicaof 127.0.0.1 1`"),
            "{problem}"
        );
    }
    Ok(())
}

#[test]
fn the_node_with_the_newest_data_serves_although_its_server_died_before() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start()?;
    let writer = Writer::start(&cluster.machines)?;
    for _ in 0..3 {
        let holder = cluster.wait_healthy(None)?;
        writer.speed_up()?;
        let fault_ns = cluster.wait_replicated(holder)?;
        cluster.sh(holder, KILL)?;
        writer.wait_written().with_context(|| cluster.describe())?;
        println!("down for {:?}", writer.longest_outage(fault_ns));
        expect_keys(&cluster, &writer, 1 - holder, fault_ns)?;
    }
    Ok(())
}

#[test]
fn a_server_that_refuses_xbeat_keeps_serving_its_clients() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start()?;
    let holder = cluster.wait_healthy(None)?;
    let process = cluster.sh(holder, "systemctl show -P MainPID redis-server")?;
    for node in SERVERS {
        cluster.sh(node, "redis-cli config set requirepass new; redis-cli -a new client kill type normal")?;
    }
    let serves = || -> Result<()> {
        // xbeat would have given up on the server within this time.
        clock::pause(GIVEN_UP)?;
        let database = &cluster.group(holder)?["databases"][0]["nodes"][holder];
        ensure!(database["state"] == "primary", "{database}: {}", cluster.describe());
        let answer = cluster.sh(1 - holder, "redis-cli -h 10.77.0.100 -a new set second 1")?;
        ensure!(answer == "OK", "{answer}: {}", cluster.describe());
        let problem = database["obstacle"].to_string();
        ensure!(problem.contains("`requirepass`"), "{problem}");
        Ok(())
    };
    serves()?;
    cluster.sh(holder, "systemctl restart xbeat-executor")?;
    serves().context("a restarted executor")?;
    for node in SERVERS {
        cluster.sh(node, "echo 'requirepass new' >>/etc/redis/redis.conf")?;
    }
    cluster.wait_healthy(Some(holder))?;
    ensure!(cluster.sh(holder, "systemctl show -P MainPID redis-server")? == process, "it was restarted");
    Ok(())
}

#[test]
fn a_disconnected_replica_reports_a_firewall_or_password_problem() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start_after(AT_ONCE)?;
    let expect = |cause: &str| {
        cluster.sh(0, "redis-cli client kill type replica")?;
        clock::wait_until(cause, || Ok(cluster.sh(1, "xbeat status || true")?.contains(cause)))
            .with_context(|| cluster.describe())
    };
    cluster.machines.block_replication(PORT)?;
    expect("allow TCP port 6379")?;
    cluster.sh(1, "echo 'requirepass other' >>/etc/redis/redis.conf; systemctl restart redis-server")?;
    cluster.machines.rejoin()?;
    expect("give `requirepass`")
}

/// The primary's server is killed while its replica is out of the sync set. `cut` separates them.
fn restart_without_the_replica(prepare: &str, cut: impl FnOnce(&Machines) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start_after(&format!("{AT_ONCE}; {prepare}"))?;
    cluster.sh(0, "redis-cli save")?;
    let writer = Writer::start(&cluster.machines)?;
    let replicated_ns = cluster.wait_replicated(0)?;
    cut(&cluster.machines)?;
    cluster.sh(0, "redis-cli client kill type replica")?;
    clock::wait_until("beta to leave the sync set", || Ok(cluster.group(0)?["reserved"] == "alpha"))?;

    let old_run = cluster.sh(0, RUN)?;
    cluster.sh(0, KILL)?;
    wait_for_the_decision(&cluster, 0, &old_run).with_context(|| cluster.describe())?;
    cluster.machines.rejoin()?;
    writer.wait_written().with_context(|| cluster.describe())?;
    let holder = cluster.wait_healthy(None)?;
    expect_keys(&cluster, &writer, holder, replicated_ns).with_context(|| cluster.describe())
}

#[test]
fn a_restarted_primary_with_an_old_snapshot_yields_to_a_disconnected_replica() -> Result<()> {
    restart_without_the_replica("true", |machines| machines.block_replication(PORT))
}

#[test]
fn a_restarted_empty_primary_yields_to_a_partitioned_node() -> Result<()> {
    restart_without_the_replica(NO_SNAPSHOT, |machines| machines.isolate(1).map(drop))
}

#[test]
fn a_new_primary_that_restarts_empty_yields_to_the_one_that_it_replaced() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start_after(&format!("{AT_ONCE}; {NO_SNAPSHOT}"))?;
    let writer = Writer::start(&cluster.machines)?;
    let replicated_ns = cluster.wait_replicated(0)?;
    cluster.sh(0, "systemctl kill -s STOP xbeat")?;
    clock::wait_until("beta to serve", || Ok(cluster.group(1)?["state"] == "serving"))?;

    let old_run = cluster.sh(1, RUN)?;
    cluster.sh(1, KILL)?;
    wait_for_the_decision(&cluster, 1, &old_run).with_context(|| cluster.describe())?;
    // For a second, alpha is alive, and its server is still a primary.
    cluster.sh(0, "systemctl kill -s STOP xbeat-executor; systemctl kill -s CONT xbeat")?;
    clock::pause(Duration::from_secs(1))?;
    cluster.sh(0, "systemctl kill -s CONT xbeat-executor")?;
    writer.wait_written().with_context(|| cluster.describe())?;
    let holder = cluster.wait_healthy(None)?;
    expect_keys(&cluster, &writer, holder, replicated_ns).with_context(|| cluster.describe())
}

#[test]
fn a_restarted_primary_serves_its_snapshot_when_the_other_node_stays_off() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start()?;
    let writer = Writer::start(&cluster.machines)?;
    cluster.machines.cut_power(1)?;
    let saved_ns = clock::now_ns();
    cluster.sh(0, &format!("redis-cli save; {KILL}"))?;
    writer.wait_written().with_context(|| cluster.describe())?;
    expect_keys(&cluster, &writer, 0, saved_ns)
}

/// Both servers have a snapshot, and the replica's is newer. `fault` restarts both, the primary's first.
fn restart_both(fault: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::start_after(AT_ONCE)?;
    cluster.sh(0, "redis-cli save; redis-cli set newer 1")?;
    clock::wait_until("beta to have the key", || Ok(cluster.keys(1)?.contains("newer")))?;
    cluster.sh(1, "redis-cli save")?;
    fault(&mut cluster).with_context(|| cluster.describe())?;
    let holder = cluster.wait_healthy(None)?;
    ensure!(cluster.keys(holder)?.contains("newer"), "the key is lost: {}", cluster.describe());
    Ok(())
}

/// Waits until the restarted server of `node` either becomes the primary or waits.
fn wait_for_the_decision(cluster: &Cluster, node: usize, old_run: &str) -> Result<()> {
    let waits = format!("waits for that of {}", NODES[1 - node]);
    clock::wait_until("the new server to become primary or to wait", || {
        let info = cluster.sh(node, "redis-cli info || true")?;
        let status = cluster.sh(node, "xbeat status || true")?;
        Ok(info.contains("role:master") && !info.contains(old_run) || status.contains(&waits))
    })
}

#[test]
fn a_restarted_primary_waits_for_the_snapshot_of_a_stopped_replica() -> Result<()> {
    restart_both(|cluster| {
        let old_run = cluster.sh(0, RUN)?;
        cluster.sh(1, "systemctl stop redis-server")?;
        clock::wait_until("beta to leave the sync set", || Ok(cluster.group(0)?["reserved"] == "alpha"))?;
        cluster.sh(0, KILL)?;
        wait_for_the_decision(cluster, 0, &old_run)?;
        cluster.sh(1, "systemctl start redis-server").map(drop)
    })
}

#[test]
fn a_restarted_primary_waits_for_a_node_that_boots_later() -> Result<()> {
    restart_both(|cluster| {
        let old_run = cluster.sh(0, RUN)?;
        cluster.machines.cut_power(1)?;
        cluster.machines.cut_power(0)?;
        cluster.machines.boot(0)?;
        cluster.sh(0, START)?;
        wait_for_the_decision(cluster, 0, &old_run)?;
        cluster.machines.boot(1)?;
        cluster.sh(1, START).map(drop)
    })
}

#[test]
fn a_rebooted_primary_gives_up_its_reservation_for_a_newer_snapshot() -> Result<()> {
    restart_both(|cluster| {
        let old_run = cluster.sh(0, RUN)?;
        cluster.machines.cut_power(1)?;
        clock::wait_until("beta to leave the sync set", || Ok(cluster.group(0)?["reserved"] == "alpha"))?;
        cluster.machines.cut_power(0)?;
        cluster.machines.boot(0)?;
        cluster.sh(0, START)?;
        wait_for_the_decision(cluster, 0, &old_run)?;
        cluster.machines.boot(1)?;
        cluster.sh(1, START).map(drop)
    })
}

#[test]
fn a_restarted_primary_with_a_later_snapshot_does_not_wait_for_a_broken_replica() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let cluster = Cluster::start_after(AT_ONCE)?;
    cluster.sh(1, "systemctl mask --now redis-server")?;
    clock::wait_until("alpha to be without replicas", || {
        Ok(cluster.sh(0, "cat /var/lib/redis/xbeat")?.contains("without replicas"))
    })?;
    // Snapshot timestamps have a resolution of one second.
    clock::pause(Duration::from_secs(1))?;
    cluster.sh(0, "redis-cli set newer 1; systemctl restart redis-server")?;
    let writer = Writer::start(&cluster.machines).with_context(|| cluster.describe())?;
    writer.wait_written().with_context(|| cluster.describe())?;
    ensure!(cluster.keys(0)?.contains("newer"), "the key is lost: {}", cluster.describe());
    Ok(())
}
