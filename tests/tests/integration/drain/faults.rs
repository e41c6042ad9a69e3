//! Tests that no client hangs when a drain fails.

use std::fs;
use std::io::Read as _;
use std::time::Duration;

use agent_tests::lab::failover::{Kill, inject};
use agent_tests::lab::{GROUP, Nodes as _, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Result, ensure};

use super::fixture::{
    ALPHA, BETA, Connections, LONG, client, during_drain, expect_outcome, spec, start, take_over, wait_known,
};

#[test]
fn the_deadline_resets_only_the_remaining_old_connections() -> Result<()> {
    during_drain(spec(Duration::from_secs(4)), |cluster, old| {
        let new = Connections::to_node(cluster, BETA)?;
        old.expect_reset()?;
        [ALPHA, BETA].into_iter().try_for_each(|node| expect_outcome(cluster, node, "deadline"))?;
        new.exchange()
    })
}

#[test]
fn a_client_is_reset_although_its_port_is_in_time_wait_on_the_new_holder() -> Result<()> {
    scenario(Spec { group: String::new(), ..spec(LONG) }, |cluster| {
        start(cluster)?;
        client(cluster)?.run(|| Ok(fs::write("/proc/sys/net/ipv4/ip_local_port_range", "45000 45000")?))?;
        for mut ends in Connections::to_node(cluster, ALPHA)?.0 {
            drop(ends.server);
            ensure!(ends.client.read(&mut [0])? == 0);
        }
        take_over(cluster, BETA)?;
        let reused = Connections::to_node(cluster, BETA)?;
        take_over(cluster, ALPHA)?;
        reused.expect_reset()
    })
}

#[test]
fn the_death_of_the_old_holder_resets_its_clients() -> Result<()> {
    during_drain(spec(LONG), |cluster, old| {
        inject(cluster, ALPHA, Kill::Link)?;
        old.expect_reset()?;
        expect_outcome(cluster, BETA, "lost")?;
        expect_outcome(cluster, ALPHA, "no_holder")
    })
}

#[test]
fn the_old_connections_survive_the_death_of_the_new_holder() -> Result<()> {
    during_drain(spec(LONG), |cluster, old| {
        let new = Connections::to_node(cluster, BETA)?;
        // The count must differ from that of alpha's own connections, which it showed as the holder.
        let _more = Connections::to_node(cluster, BETA)?;
        cluster.wait_group(ALPHA, "beta's connections", |group| group.connections == Some(4))?;
        inject(cluster, BETA, Kill::Both)?;
        new.expect_reset()?;
        expect_outcome(cluster, ALPHA, "returned")?;
        old.exchange()
    })
}

/// The deadtime is so long that beta never declares alpha dead.
#[test]
fn an_agent_that_starts_without_state_ends_its_drain() -> Result<()> {
    let slow = Spec { deadtime: Duration::from_secs(30), initdead: Duration::from_secs(60), ..spec(LONG) };
    during_drain(slow, |cluster, old| {
        cluster.kill_agent(ALPHA)?;
        cluster.start_agent(ALPHA)?;
        cluster.agent(ALPHA)?.wait_listening()?;
        old.expect_reset()?;
        expect_outcome(cluster, BETA, "lost")?;
        cluster.host(ALPHA)?.ip("address add 10.77.0.100/32 dev lo")?;
        let observer = cluster.observer()?;
        clock::wait_until("answers", || Ok(observer.answers_since(0).len() > 100))?;
        ensure!(observer.answers_since(0).iter().all(|answer| answer.node == BETA));
        Ok(())
    })
}

#[test]
fn a_successor_without_drain_resets_the_clients() -> Result<()> {
    scenario(spec(LONG), |cluster| {
        cluster.edit_config(BETA, |text| text.replace(&cluster.spec().group, ""))?;
        start(cluster)?;
        let old = Connections::to_node(cluster, ALPHA)?;
        wait_known(cluster)?;
        cluster.agent(ALPHA)?.cli(&["standby", GROUP])?;
        cluster.wait_service_from(BETA, TIMEOUT)?;
        old.expect_reset()?;
        expect_outcome(cluster, ALPHA, "refused")
    })
}

#[test]
fn without_the_kernels_gate_nothing_drains() -> Result<()> {
    scenario(Spec { xdp: Xdp::Off, ..spec(LONG) }, |cluster| {
        start(cluster)?;
        let old = Connections::to_node(cluster, ALPHA)?;
        wait_known(cluster)?;
        take_over(cluster, BETA)?;
        old.expect_reset()?;
        expect_outcome(cluster, ALPHA, "no_gate")
    })
}
