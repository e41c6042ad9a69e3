//! Takeovers in network namespaces, with real agents, real interfaces and a client: by death, by a cut link, in order.
//! Times are generous, because the machine may be busy; what is checked closely is the order of things.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use agent_tests::lab::failover::{Kill, Stages, fail_over, mend, strike};
use agent_tests::lab::{Cluster, GROUP, Port, SETTLE, STOP, Spec, Xdp, clock, scenario};
use anyhow::{Context as _, Result, ensure};

/// A deadtime behind which nothing may wait in the test of the orderly stop.
const LONG: Duration = Duration::from_secs(6);
/// A host behind the default route.
const REMOTE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

/// The stages came in order, and the verdict not before the deadtime (invariants I2 and I3).
fn check_stages(cluster: &Cluster, stages: &Stages) -> Result<()> {
    let deadtime = cluster.spec().deadtime;
    // The heartbeat is stamped by the capture a moment before the survivor's own stamp.
    ensure!(stages.overshoot_ms(deadtime) > -1.0, "declared dead too early: {stages:?}");
    ensure!(stages.overshoot_ms(deadtime) < 1000.0, "declared dead too late: {stages:?}");
    ensure!(stages.added_ns >= stages.dead_ns, "added before the verdict: {stages:?}");
    ensure!(stages.announced_ns + 1_000_000 >= stages.added_ns, "announced before it was there: {stages:?}");
    ensure!(stages.gap.ms() < 5000.0, "the client waited too long: {stages:?}");
    Ok(())
}

/// Fault, takeover of both addresses, healing; the group stays where it went.
fn fail_and_heal(xdp: Xdp, kill: Kill) -> Result<()> {
    let v6 = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100);
    let addresses = vec![v6.into(), Ipv4Addr::new(10, 77, 0, 100).into()];
    scenario(Spec { addresses: addresses.clone(), xdp, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let survivor = cluster.other(holder);
        let events = cluster.events(survivor)?;
        let stages = fail_over(cluster, holder, survivor, kill, &events, SETTLE)?;
        check_stages(cluster, &stages)?;
        for address in addresses {
            clock::wait_for("both addresses", SETTLE, || {
                Ok(cluster.host(survivor)?.has_address(address)?.then_some(()))
            })?;
        }
        mend(cluster, holder, kill)?;
        assert_eq!(cluster.wait_whole()?, survivor, "auto_failback is off");
        clock::wait_for("one holder", SETTLE, || Ok((cluster.holders()? == [survivor]).then_some(())))?;
        cluster.expect_service_from(survivor)
    })
}

#[test]
fn the_agent_is_killed_and_its_link_is_cut() -> Result<()> {
    fail_and_heal(Xdp::Auto, Kill::Both)
}

#[test]
fn the_link_alone_is_cut() -> Result<()> {
    fail_and_heal(Xdp::Auto, Kill::Link)
}

#[test]
fn the_agent_is_killed_and_its_link_is_cut_on_the_socket_path() -> Result<()> {
    fail_and_heal(Xdp::Off, Kill::Both)
}

#[test]
fn an_orderly_stop_moves_the_address_without_waiting_for_the_deadtime() -> Result<()> {
    scenario(Spec { deadtime: LONG, initdead: LONG, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let survivor = cluster.other(holder);
        let events = cluster.events(survivor)?;
        let stop_ns = clock::now_ns();
        cluster.agent_mut(holder)?.stop(STOP)?;
        cluster.wait_service_from(survivor, SETTLE)?;
        let gap = cluster.client().longest_gap(stop_ns - 100_000_000).context("no answers")?;
        assert!(gap.ms() < 2000.0, "{gap:?}");
        assert!(clock::now_ns() < stop_ns + clock::ns(LONG), "slower than the deadtime");
        // It said goodbye, and nobody waited for its silence.
        let leaving = [("event", "peer"), ("peer", cluster.name(holder)), ("to", "leaving")];
        assert!(events.find(stop_ns, &leaving).is_some(), "{:?}", events.since(stop_ns));
        assert_eq!(cluster.holders()?, [survivor]);
        Ok(())
    })
}

/// When the holder dies, also as the witness sees it, which serves nothing. The test prints all figures.
#[test]
fn the_measured_outage_is_the_one_that_a_client_sees() -> Result<()> {
    /// Above every stall of the machine, and far below the deadtime.
    const CLOSE_MS: f64 = 300.0;
    const WITNESS: usize = 2;
    let deadtime = Duration::from_secs(1);
    scenario(Spec { deadtime, initdead: deadtime, ..Spec::with_witness() }, |cluster| {
        let mut holder = cluster.start()?;
        for fault in [None, Some(Kill::Both), None, Some(Kill::Both)] {
            let next = cluster.other(holder);
            let events = [cluster.events(next)?, cluster.events(WITNESS)?];
            let from_ns = clock::now_ns();
            match fault {
                Some(kill) => drop(strike(cluster, holder, kill)?),
                None => drop(cluster.agent(next)?.ask(&["takeover", GROUP])?),
            }
            cluster.wait_service_from(next, SETTLE)?;
            let gap = cluster.client().longest_gap(from_ns - 100_000_000).context("no answers")?.ms();
            let wanted = [("event", "outage"), ("from", cluster.name(holder)), ("to", cluster.name(next))];
            // In a planned move the witness may learn of both nodes at once, and then it measures nothing.
            for events in events.iter().take(1 + usize::from(fault.is_some())) {
                let outage = events.wait(from_ns, &wanted, SETTLE)?.value;
                let measured = outage["lasted_ms"].as_f64().context("not measured")?;
                println!("{fault:?}: the client waited for {gap:.0} ms, and {measured} ms were measured");
                ensure!((measured - gap).abs() < CLOSE_MS, "{outage}");
            }
            if let Some(kill) = fault {
                mend(cluster, holder, kill)?;
            }
            holder = cluster.wait_whole()?;
            let last = &cluster.agent(holder)?.status()?["groups"][0]["last_move"];
            ensure!(holder == next && last["outage_ms"].is_u64(), "{last}");
        }
        Ok(())
    })
}

/// Lets the holder die and a new agent start there. At its first heartbeat the leftover must be gone: it is looked for as soon as
/// that was captured, so what is still there then was there before.
fn leftover_at_first_heartbeat(cluster: &mut Cluster, holder: usize) -> Result<()> {
    let survivor = cluster.other(holder);
    strike(cluster, holder, Kill::Both)?;
    cluster.wait_service_from(survivor, SETTLE)?;
    ensure!(cluster.holders()?.len() == 2, "the killed agent's address must still be there");
    let start_ns = clock::now_ns();
    mend(cluster, holder, Kill::Both)?;
    while cluster.heartbeats(holder, start_ns)?.is_empty() {
        ensure!(clock::now_ns() < start_ns + clock::ns(SETTLE), "the new agent says nothing");
    }
    ensure!(cluster.holders()? == [survivor], "the new agent spoke before the leftover was gone");
    ensure!(cluster.wait_whole()? == survivor, "the address moved back");
    Ok(())
}

#[test]
fn a_leftover_address_goes_before_the_new_agent_speaks() -> Result<()> {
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
    clock::wait_for("packets from the right address", SETTLE, || {
        cluster.host(node)?.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", to)?))?;
        let from = remote.recv_from(&mut [0; 8]).map(|(_, from)| from.ip());
        Ok((from.ok() == Some(address)).then_some(()))
    })
}

#[test]
fn connections_come_from_the_service_address_and_no_node_loses_a_route() -> Result<()> {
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

        cluster.agent(holder)?.ask(&["standby", GROUP])?;
        cluster.wait_service_from(other, SETTLE)?;
        wait_source(cluster, other, service)?;
        wait_source(cluster, holder, own(holder))?;
        assert_eq!(cluster.host(holder)?.ip_output(&["route"])?, before[holder], "after a move");

        cluster.kill_agent(other)?;
        cluster.wait_service_from(holder, SETTLE)?;
        cluster.start_agent(other)?;
        cluster.wait_whole()?;
        wait_source(cluster, other, own(other))?;
        assert_eq!(cluster.host(other)?.ip_output(&["route"])?, before[other], "after a crash");

        cluster.agent(holder)?.ask(&["restart"])?;
        // It has moved if the machine stood still meanwhile.
        let holder = cluster.wait_whole()?;
        wait_source(cluster, holder, service)?;
        for (node, before) in before.iter().enumerate() {
            cluster.agent_mut(node)?.stop(STOP)?;
            assert_eq!(cluster.host(node)?.ip_output(&["route"])?, *before, "after a stop");
        }
        Ok(())
    })
}

#[test]
fn an_interface_may_be_called_by_any_of_its_names() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        for node in 0..2 {
            cluster.host(node)?.ip("link property add dev eth0 altname heartbeat0")?;
            cluster.edit_config(node, |text| {
                let text = text.replace("interface = \"eth0\"", "interface = \"heartbeat0\"");
                text.replace("/24\"\ninterface = \"heartbeat0\"", "/24\"\ninterface = \"service0\"")
            })?;
            cluster.start_agent(node)?;
        }
        clock::wait_for("the first agent's answer", SETTLE, || Ok(cluster.agent(0)?.status().ok()))?;
        cluster.wait_state(0, 1, "up", SETTLE)?;
        assert!(cluster.holders()?.is_empty(), "no interface has the name yet");
        for node in 0..2 {
            cluster.host(node)?.ip("link property add dev eth0 altname service0")?;
        }
        cluster.wait_whole()?;
        Ok(())
    })
}
