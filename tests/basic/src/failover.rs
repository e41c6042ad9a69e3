//! Tests failover in network namespaces, with real agents, interfaces and a client: after a crash, a cut
//! link, and a clean shutdown.
//!
//! The tests check the order and cause of events. `cargo xtask bench failover` measures the duration.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::failover::{Kill, Stages, fail_over, inject, recover};
use agent_tests::lab::{Cluster, GROUP, Port, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Context as _, Result, ensure};

/// A host behind the default route.
const REMOTE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

/// Checks that the stages came in order, and that the peer was not declared dead before the deadtime
/// (invariant I2).
fn check_stages(cluster: &Cluster, stages: &Stages) -> Result<()> {
    let deadtime = cluster.spec().deadtime;
    // The capture timestamps the heartbeat slightly before the survivor does.
    ensure!(stages.overshoot_ms(deadtime) > -1.0, "declared dead too early: {stages:?}");
    ensure!(stages.added_ns >= stages.dead_ns, "VIP added before the peer was declared dead: {stages:?}");
    ensure!(
        stages.garp_ns + 1_000_000 >= stages.added_ns,
        "gratuitous ARP sent before the VIP was added: {stages:?}"
    );
    Ok(())
}

/// Injects a fault, expects both virtual IPs to fail over, and heals it. The group must not fail back.
fn fail_and_heal(xdp: Xdp, kill: Kill) -> Result<()> {
    let v6 = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100);
    let addresses = vec![v6.into(), Ipv4Addr::new(10, 77, 0, 100).into()];
    scenario(Spec { addresses: addresses.clone(), xdp, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let survivor = cluster.other(holder);
        let events = cluster.events(survivor)?;
        let stages = fail_over(cluster, holder, survivor, kill, &events, TIMEOUT)?;
        check_stages(cluster, &stages)?;
        for address in addresses {
            clock::wait_for("both addresses", TIMEOUT, || {
                Ok(cluster.host(survivor)?.has_address(address)?.then_some(()))
            })?;
        }
        recover(cluster, holder, kill)?;
        assert_eq!(cluster.wait_healthy()?, survivor, "auto_failback is off");
        clock::wait_for("one holder", TIMEOUT, || {
            Ok((cluster.nodes_with_vip()? == [survivor]).then_some(()))
        })?;
        cluster.expect_service_from(survivor)
    })
}

#[test]
fn fails_over_after_a_crash_with_link_loss() -> Result<()> {
    fail_and_heal(Xdp::Native, Kill::Both)
}

#[test]
fn fails_over_after_link_loss() -> Result<()> {
    fail_and_heal(Xdp::Auto, Kill::Link)
}

#[test]
fn fails_over_after_a_crash_with_link_loss_in_socket_mode() -> Result<()> {
    fail_and_heal(Xdp::Off, Kill::Both)
}

#[test]
fn a_clean_shutdown_switches_over_before_the_deadtime() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let holder = cluster.start()?;
        let survivor = cluster.other(holder);
        let events = cluster.events(survivor)?;
        let stop_ns = clock::now_ns();
        cluster.agent_mut(holder)?.stop(TIMEOUT)?;
        cluster.wait_service_from(survivor, TIMEOUT)?;
        let leaving = [("event", "peer"), ("peer", cluster.name(holder)), ("to", "leaving")];
        events.wait(stop_ns, &leaving, TIMEOUT)?;
        let held = events.wait(stop_ns, &[("event", "lease"), ("to", "held")], TIMEOUT)?;
        let dead = events.find(stop_ns, &[("event", "peer"), ("to", "dead")]);
        ensure!(
            dead.is_none_or(|dead| dead.at_ns > held.at_ns),
            "it waited for the deadtime: {:?}",
            events.since(stop_ns)
        );
        assert_eq!(cluster.nodes_with_vip()?, [survivor]);
        Ok(())
    })
}

/// Kills the holder and starts a new agent there. The leftover virtual IP must be gone by its first
/// heartbeat; the check runs as soon as that is captured.
fn leftover_at_first_heartbeat(cluster: &mut Cluster, holder: usize) -> Result<()> {
    let survivor = cluster.other(holder);
    inject(cluster, holder, Kill::Both)?;
    cluster.wait_service_from(survivor, TIMEOUT)?;
    ensure!(cluster.nodes_with_vip()?.len() == 2, "the killed agent's address must still be there");
    let start_ns = clock::now_ns();
    recover(cluster, holder, Kill::Both)?;
    clock::wait_every(Duration::from_millis(1), "the first heartbeat", TIMEOUT, || {
        Ok(cluster.heartbeats(holder, start_ns)?.pop())
    })?;
    ensure!(
        cluster.nodes_with_vip()? == [survivor],
        "the new agent sent a heartbeat before removing the stale VIP"
    );
    ensure!(cluster.wait_healthy()? == survivor, "unexpected failback");
    Ok(())
}

#[test]
fn a_leftover_virtual_ip_is_removed_before_the_first_heartbeat() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let holder = cluster.start()?;
        leftover_at_first_heartbeat(cluster, holder)?;
        let holder = cluster.other(holder);
        leftover_at_first_heartbeat(cluster, holder)
    })
}

/// Waits until a host behind the default route sees that a node's packets come from an address.
fn wait_source(cluster: &Cluster, node: usize, address: IpAddr) -> Result<()> {
    let remote = cluster.host(cluster.spec().nodes)?.run(|| Ok(UdpSocket::bind((REMOTE, 0))?))?;
    remote.set_read_timeout(Some(Duration::from_millis(200)))?;
    let to = remote.local_addr()?;
    clock::wait_for("packets from the right address", TIMEOUT, || {
        cluster.host(node)?.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", to)?))?;
        let from = remote.recv_from(&mut [0; 8]).map(|(_, from)| from.ip());
        Ok((from.ok() == Some(address)).then_some(()))
    })
}

#[test]
fn connections_come_from_the_virtual_ip_and_no_node_loses_a_route() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let (service, own) = (cluster.address()?, |host| IpAddr::V4(Port { host, bridge: 0 }.ipv4()));
        let client = cluster.spec().nodes;
        cluster.host(client)?.ip(&format!("addr add {REMOTE}/32 dev lo"))?;
        let mut before = Vec::new();
        for node in 0..2 {
            cluster.host(node)?.ip(&format!("route add default via {}", own(client)))?;
            before.push(cluster.host(node)?.ip_output(&["route"])?);
            cluster.edit_config(node, |text| text.replace("/24\"\n", "/24\"\nsource = true\n"))?;
        }
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        wait_source(cluster, holder, service)?;
        wait_source(cluster, other, own(other))?;

        cluster.agent(holder)?.cli(&["standby", GROUP])?;
        cluster.wait_service_from(other, TIMEOUT)?;
        wait_source(cluster, other, service)?;
        wait_source(cluster, holder, own(holder))?;
        assert_eq!(cluster.host(holder)?.ip_output(&["route"])?, before[holder], "after a switchover");

        cluster.kill_agent(other)?;
        cluster.wait_service_from(holder, TIMEOUT)?;
        cluster.start_agent(other)?;
        cluster.wait_healthy()?;
        wait_source(cluster, other, own(other))?;
        assert_eq!(cluster.host(other)?.ip_output(&["route"])?, before[other], "after a crash");

        cluster.agent(holder)?.cli(&["restart"])?;
        // The group has failed over if the machine stalled meanwhile.
        let holder = cluster.wait_healthy()?;
        wait_source(cluster, holder, service)?;
        for (node, before) in before.iter().enumerate() {
            cluster.agent_mut(node)?.stop(TIMEOUT)?;
            assert_eq!(cluster.host(node)?.ip_output(&["route"])?, *before, "after a stop");
        }
        Ok(())
    })
}

#[test]
fn interface_altnames_are_accepted() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        for node in 0..2 {
            cluster.host(node)?.ip("link property add dev eth0 altname heartbeat0")?;
            cluster.edit_config(node, |text| {
                let text = text.replace("interface = \"eth0\"", "interface = \"heartbeat0\"");
                text.replace("/24\"\ninterface = \"heartbeat0\"", "/24\"\ninterface = \"service0\"")
            })?;
            cluster.start_agent(node)?;
        }
        clock::wait_for("the first agent's answer", TIMEOUT, || Ok(cluster.agent(0)?.status().ok()))?;
        cluster.wait_state(0, 1, "up", TIMEOUT)?;
        assert!(cluster.nodes_with_vip()?.is_empty(), "no interface has the name yet");
        for node in 0..2 {
            cluster.host(node)?.ip("link property add dev eth0 altname service0")?;
        }
        cluster.wait_healthy()?;
        Ok(())
    })
}

/// Timing-sensitive tests, which run alone.
mod timing {
    use super::*;

    /// Also checks the witness's measurement when the holder dies. The test prints all figures.
    #[test]
    fn the_reported_outage_matches_the_client_downtime() -> Result<()> {
        /// Above every stall of the machine, and far below the deadtime.
        const CLOSE_MS: f64 = 300.0;
        const WITNESS: usize = 2;
        scenario(Spec { probe_interval: MEDIUM, ..Spec::with_witness() }, |cluster| {
            let mut holder = cluster.start()?;
            for fault in [None, Some(Kill::Both), None, Some(Kill::Both)] {
                let next = cluster.other(holder);
                let events = [cluster.events(next)?, cluster.events(WITNESS)?];
                let from_ns = clock::now_ns();
                match fault {
                    Some(kill) => drop(inject(cluster, holder, kill)?),
                    None => drop(cluster.agent(next)?.cli(&["takeover", GROUP])?),
                }
                cluster.wait_service_from(next, TIMEOUT)?;
                let gap = cluster.client().longest_gap(from_ns - 100_000_000).context("no answers")?.ms();
                let wanted =
                    [("event", "outage"), ("from", cluster.name(holder)), ("to", cluster.name(next))];
                // In a switchover the witness may learn of both nodes at once, and then it measures nothing.
                for events in events.iter().take(1 + usize::from(fault.is_some())) {
                    let outage = events.wait(from_ns, &wanted, TIMEOUT)?.value;
                    let measured = outage["lasted_ms"].as_f64().context("not measured")?;
                    println!("{fault:?}: the client waited for {gap:.0} ms, and {measured} ms were measured");
                    ensure!((measured - gap).abs() < CLOSE_MS, "{outage}");
                }
                if let Some(kill) = fault {
                    recover(cluster, holder, kill)?;
                }
                holder = cluster.wait_healthy()?;
                let last = &cluster.agent(holder)?.status()?["groups"][0]["last_move"];
                ensure!(holder == next && last["outage_ms"].is_u64(), "{last}");
            }
            Ok(())
        })
    }
}
