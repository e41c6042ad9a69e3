//! A Redis pair is upgraded from the last release, node by node, and goes back.

use std::path::Path;

use agent_tests::lab::clock;
use agent_tests::lab::installation;
use agent_tests::lab::redis::{Cluster, Writer, expect_keys};
use agent_tests::lab::upgrade::last_release;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const KILL: &str = "systemctl kill -s KILL redis-server";
/// Of what was acknowledged just before its server died, a replica may lack the last.
const UNSENT_NS: u64 = 100_000_000;

/// Its servers die between the steps.
fn upgrade(last: &Path, order: [usize; 2]) -> Result<()> {
    let cluster = Cluster::start_with(last, "echo 'repl-diskless-sync no' >>/etc/redis/redis.conf")?;
    let writer = Writer::start(&cluster.machines)?;
    let this = installation::binary()?;
    for (release, node) in [(&*this, order[0]), (&*this, order[1]), (last, order[0]), (last, order[1])] {
        let from_ns = clock::now_ns();
        cluster.change_release(node, release)?;
        let holder = cluster.wait_whole(None)?;
        println!("{node} changed to {}: away for {:?}", release.display(), writer.pause(from_ns));
        expect_keys(&cluster, &writer, holder, clock::now_ns() - UNSENT_NS)
            .with_context(|| cluster.describe())?;

        let fault_ns = clock::now_ns();
        cluster.ask(holder, KILL)?;
        writer.wait_written().with_context(|| cluster.describe())?;
        println!("killed: away for {:?}", writer.pause(fault_ns));
        let holder = cluster.wait_whole(None)?;
        expect_keys(&cluster, &writer, holder, fault_ns - UNSENT_NS).with_context(|| cluster.describe())?;
        for node in [0, 1] {
            // 0.2.0 counts its own failures for an hour.
            cluster.ask(node, "xbeat cleanup db")?;
        }
    }
    for node in [0, 1] {
        let lines = cluster.ask(node, "grep ^replicaof /etc/redis/redis.conf")?;
        ensure!(lines.trim_end() == "replicaof 127.0.0.1 1", "{lines}");
    }
    Ok(())
}

#[test]
fn a_pair_keeps_its_data_if_the_replica_is_upgraded_first() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    last_release()?.map_or(Ok(()), |last| upgrade(&last, [1, 0]))
}

#[test]
fn a_pair_keeps_its_data_if_the_primary_is_upgraded_first() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    last_release()?.map_or(Ok(()), |last| upgrade(&last, [0, 1]))
}
