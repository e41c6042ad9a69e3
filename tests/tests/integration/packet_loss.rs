//! Tests that packet loss is repaired by retransmission, and not amplified by ARP or neighbour discovery.

use std::time::Duration;

use agent_tests::lab::{Cluster, LinkSpec, PingSpec, Policy, Port, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Result, ensure};

/// The nft expression for a heartbeat: "XBT" after the UDP header.
const HEARTBEAT: &str = "udp dport 694 @th,64,24 0x584254";
/// The time after which the kernel has given up on an unconfirmed neighbour, with [`shorten_neighbour_timers`].
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(4);

/// Drops seven of eight heartbeats of the only live voter, with a deadtime of five keepalives.
fn lease_survives_lost_acks(xdp: Xdp) -> Result<()> {
    let keepalive = Duration::from_millis(600);
    let deadtime = 5 * keepalive;
    let spec = Spec {
        nodes: 3,
        witnesses: 1,
        policy: Policy::Majority,
        keepalive,
        deadtime,
        xdp,
        ..Spec::default()
    };
    scenario(spec, |cluster| {
        cluster.start_on(0)?;
        cluster.kill_agent(2)?;
        let from = clock::now_ns();
        let [holder, voter] = [0, 1].map(|host| Port { host, bridge: 0 }.name());
        let path = format!("iifname {voter} oifname {holder}");
        cluster.network().filter(&[&format!("{path} {HEARTBEAT} numgen inc mod 8 != 7 drop")])?;
        clock::pause(4 * deadtime)?;
        cluster.client().expect_no_loss(from)?;
        let link = cluster.link(0, 1, 0)?;
        let loss = link["loss"].as_f64().unwrap_or(0.0);
        ensure!((0.6..0.95).contains(&loss), "the loss must still be reported: {link}");
        Ok(())
    })
}

#[test]
fn a_lease_survives_lost_acks_with_ebpf() -> Result<()> {
    lease_survives_lost_acks(Xdp::Tcx)
}

#[test]
fn a_lease_survives_lost_acks_with_sockets() -> Result<()> {
    lease_survives_lost_acks(Xdp::Off)
}

#[test]
fn after_a_lapse_the_deadtime_backs_off_and_rides_out_a_longer_burst() -> Result<()> {
    let [keepalive, deadtime, max_deadtime] = [100, 1_000, 5_000].map(Duration::from_millis);
    let spec = Spec { keepalive, deadtime, max_deadtime: Some(max_deadtime), ..Spec::with_witness() };
    scenario(spec, |cluster| {
        cluster.start_on(0)?;
        cluster.kill_agent(2)?;
        let burst = format!("{HEARTBEAT} drop");
        let deadtime_ms =
            |observer| Ok::<_, anyhow::Error>(cluster.peer_status(observer, 0)?["deadtime_ms"].clone());
        ensure!(deadtime_ms(1)? == 1_000);

        cluster.network().filter(&[&burst])?;
        cluster.wait_state(0, 1, "dead", TIMEOUT)?;
        cluster.network().filter(&[])?;
        cluster.wait_service_from(0, TIMEOUT)?;
        cluster.agent(0)?.cli(&["reload"])?;
        clock::wait_until(
            "the longer deadtime",
            || Ok(deadtime_ms(0)? == 5_000 && deadtime_ms(1)? == 5_000),
        )?;
        ensure!(cluster.count(0, "xbeat_deadtime_seconds", &[])? == 5.0);

        let from = clock::now_ns();
        cluster.network().filter(&[&burst])?;
        clock::pause(2 * deadtime)?;
        cluster.network().filter(&[])?;
        clock::pause(deadtime)?;
        cluster.client().expect_no_loss(from)
    })
}

/// Returns a pair with an IPv4 link on bridge 0, an IPv6 link on bridge 1, and a ping target on each.
fn dual_stack() -> Spec {
    let links = [false, true].map(|ipv6| LinkSpec { ipv6, bridge: usize::from(ipv6), ..LinkSpec::default() });
    let deadtime = Duration::from_secs(2);
    let pings = links.map(|link| PingSpec { bridge: link.bridge, ipv6: link.ipv6, deadtime });
    Spec { links: links.to_vec(), pings: pings.to_vec(), deadtime, monitored: false, ..Spec::default() }
}

fn shorten_neighbour_timers(cluster: &Cluster) -> Result<()> {
    let timers =
        [("base_reachable_time_ms", "1000"), ("delay_first_probe_time", "2"), ("retrans_time_ms", "100")];
    for table in ["ipv4/neigh/eth0", "ipv6/neigh/eth1"] {
        for (key, value) in timers {
            cluster.host(0)?.sysctl(&format!("{table}/{key}"), value)?;
        }
    }
    Ok(())
}

fn wait_for_links(cluster: &Cluster) -> Result<()> {
    (0..cluster.spec().links.len()).try_for_each(|index| cluster.wait_link([0, 1], index, "up"))
}

#[test]
fn heartbeats_and_pings_need_no_arp_while_they_are_answered() -> Result<()> {
    scenario(dual_stack(), |cluster| {
        shorten_neighbour_timers(cluster)?;
        cluster.start()?;
        wait_for_links(cluster)?;
        let reached = || cluster.count(0, "xbeat_ping_up", &[]);
        clock::wait_until("both ping groups", || Ok(reached()? == 2.0))?;
        let port = [0, 1].map(|bridge| Port { host: 0, bridge }.name()).join(", ");
        cluster.network().filter(&[
            &format!("iifname {{ {port} }} arp operation request drop"),
            &format!("iifname {{ {port} }} icmpv6 type nd-neighbor-solicit drop"),
        ])?;
        let until = clock::now_ns() + clock::ns(2 * NEIGHBOUR_TIMEOUT + cluster.spec().deadtime);
        clock::wait_until("the kernel's timers", || {
            for index in 0..cluster.spec().links.len() {
                let link = cluster.link(1, 0, index)?;
                ensure!(link["state"] != "dead", "{link}");
            }
            ensure!(reached()? == 2.0, "a ping group is dead");
            Ok(clock::now_ns() > until)
        })
    })
}

/// The other link keeps the acknowledgements coming, and the peer's heartbeats arrive on both.
#[test]
fn an_outdated_mac_address_is_not_confirmed() -> Result<()> {
    const OUTDATED: &str = "02:00:00:00:77:77";
    scenario(dual_stack(), |cluster| {
        shorten_neighbour_timers(cluster)?;
        cluster.start()?;
        cluster.network().filter(&[&format!("ether daddr {OUTDATED} drop")])?;
        for link in &cluster.spec().links {
            wait_for_links(cluster)?;
            let port = Port { host: 1, bridge: link.bridge };
            let (peer, interface) = (port.address(link.ipv6), port.interface());
            let host = cluster.host(0)?;
            host.ip(&format!("neigh replace {peer} dev {interface} lladdr {OUTDATED} nud reachable"))?;
            clock::wait_until("the new MAC address", || Ok(!host.ip_output(&["neigh"])?.contains(OUTDATED)))?;
        }
        wait_for_links(cluster)
    })
}
