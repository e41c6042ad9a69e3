//! Tests every kind of link in every receive mode, the status reported for each link, and that a frame is
//! accepted only on its own link.

use agent_common::Reject;
use agent_common::wire::at;
use agent_tests::lab::frame;
use agent_tests::lab::inject::Injector;
use agent_tests::lab::{Cast, Cluster, LinkSpec, Policy, Port, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

/// Tests one link of each kind, each on its own bridge. ARP is blocked on the broadcast link's bridge.
fn every_kind_of_link(xdp: Xdp, mode: &str) -> Result<()> {
    const BROADCAST: usize = 3;
    let kinds = [
        (Cast::Unicast, false),
        (Cast::Unicast, true),
        (Cast::LinkLocal, true),
        (Cast::Broadcast, false),
        (Cast::Multicast, false),
        (Cast::Multicast, true),
    ];
    let links =
        kinds.iter().enumerate().map(|(bridge, (cast, ipv6))| LinkSpec { bridge, cast: *cast, ipv6: *ipv6 });
    scenario(Spec { links: links.collect(), xdp, ..Spec::default() }, |cluster| {
        let ports = [0, 1].map(|host| Port { host, bridge: BROADCAST }.name()).join(", ");
        cluster.network().filter(&[&format!("iifname {{ {ports} }} ether type arp drop")])?;
        let ping = cluster.host(0)?.command("ping").args(["-c", "1", "-W", "1", "10.77.3.2"]).output()?;
        ensure!(!ping.status.success(), "positive control: ARP is blocked");
        cluster.start()?;
        for (index, kind) in kinds.iter().enumerate() {
            cluster.wait_link([0, 1], index, "up").with_context(|| format!("{kind:?}"))?;
            let interface = cluster.interface(0, &Port { host: 0, bridge: index }.interface())?;
            ensure!(interface["receives"] == mode, "{kind:?}: {interface}");
        }
        Ok(())
    })
}

#[test]
fn every_kind_of_link_works_with_native_xdp() -> Result<()> {
    every_kind_of_link(Xdp::Native, "native")
}

#[test]
fn every_kind_of_link_works_with_generic_xdp() -> Result<()> {
    every_kind_of_link(Xdp::Generic, "generic")
}

#[test]
fn every_kind_of_link_works_with_a_classifier() -> Result<()> {
    every_kind_of_link(Xdp::Tcx, "tcx")
}

#[test]
fn every_kind_of_link_works_with_sockets() -> Result<()> {
    every_kind_of_link(Xdp::Off, "socket")
}

/// At the default keepalive, the heartbeats that wait for ARP fill a socket's send buffer within each round of resolution, which lasts 3 s.
#[test]
fn unreachable_peers_do_not_block_heartbeats_to_others() -> Result<()> {
    const RUNNING: usize = 3;
    /// From each of two peers, for two rounds.
    const HEARTBEATS: f64 = 2.0 * 600.0;
    let keepalive = Duration::from_millis(10);
    let spec = Spec { nodes: 5, policy: Policy::Majority, keepalive, monitored: false, ..Spec::default() };
    scenario(spec, |cluster| {
        for host in RUNNING..cluster.spec().nodes {
            cluster.network().cut(Port { host, bridge: 0 })?;
        }
        for node in 0..RUNNING {
            cluster.start_agent(node)?;
        }
        for node in 0..RUNNING {
            // The agent may not answer yet.
            let received = || cluster.count(node, "xbeat_heartbeats_received_total", &[]).unwrap_or(0.0);
            clock::wait_until("heartbeats", || Ok(received() > HEARTBEATS))?;
            let failed = cluster.count(node, "xbeat_heartbeats_send_failed_total", &[])?;
            ensure!(failed < 0.5, "{} could not send {failed} heartbeats", cluster.name(node));
            for peer in 0..RUNNING {
                assert_eq!(cluster.peer_status(node, peer)?["state"], "up");
            }
        }
        Ok(())
    })
}

#[test]
fn heartbeats_leave_with_interactive_priority_as_network_control() -> Result<()> {
    let links = [false, true].map(|ipv6| LinkSpec { ipv6, bridge: usize::from(ipv6), ..LinkSpec::default() });
    scenario(Spec { links: links.to_vec(), monitored: false, ..Spec::default() }, |cluster| {
        cluster.host(0)?.nft(
            "add table inet lab; add chain inet lab output { type filter hook output priority 0; }
             add rule inet lab output udp sport 694 meta priority 0:6 ip dscp cs6 accept
             add rule inet lab output udp sport 694 meta priority 0:6 ip6 dscp cs6 accept
             add rule inet lab output udp sport 694 counter",
        )?;
        cluster.start()?;
        for index in 0..links.len() {
            cluster.wait_link([0, 1], index, "up")?;
        }
        let listed = cluster.host(0)?.command("nft").args(["list", "table", "inet", "lab"]).output()?;
        let listed = String::from_utf8(listed.stdout)?;
        ensure!(listed.contains("counter packets 0 "), "some heartbeats had another priority: {listed}");
        Ok(())
    })
}

/// Two eligible nodes and a witness on two bridges.
fn three_on_two() -> Spec {
    Spec { links: LinkSpec::on(&[0, 1]), keepalive: Duration::from_millis(20), ..Spec::with_witness() }
}

#[test]
fn a_cut_link_is_reported_and_fails_over_only_its_vips() -> Result<()> {
    scenario(three_on_two(), |cluster| {
        let holder = cluster.start()?;
        let others: Vec<usize> = (0..3).filter(|node| *node != holder).collect();
        let events = others.iter().map(|node| cluster.events(*node)).collect::<Result<Vec<_>>>()?;
        for bridge in [1, 0] {
            let from_ns = clock::now_ns();
            let cut = Port { host: holder, bridge };
            cluster.network().cut(cut)?;
            for node in &others {
                cluster.wait_link([*node, holder], bridge, "dead")?;
                assert_eq!(cluster.link(*node, holder, 1 - bridge)?["state"], "up");
            }
            for index in 0..2 {
                assert_eq!(cluster.link(others[0], others[1], index)?["state"], "up");
            }
            clock::pause(cluster.spec().deadtime * 2)?;
            // The service is on the first bridge. It fails over although its holder is alive and has the
            // lease.
            let serves = if bridge == 0 { cluster.other(holder) } else { holder };
            clock::wait_until("the right node to serve", || {
                Ok(usize::from(cluster.client().wait_answer()?.node) == serves)
            })?;
            cluster.network().heal(cut)?;
            for (node, events) in others.iter().zip(&events) {
                cluster.wait_link([*node, holder], bridge, "up")?;
                let dead = [("event", "peer"), ("to", "dead")];
                ensure!(
                    events.find(from_ns, &dead).is_none(),
                    "a node was declared dead after losing one of two links"
                );
            }
        }
        assert_ne!(cluster.wait_healthy()?, holder, "no failback");
        Ok(())
    })
}

/// Loss is reported for the lossy link, on the receiving nodes; the round-trip time is measured on each link.
#[test]
fn loss_and_round_trips_are_shown_for_each_link() -> Result<()> {
    scenario(three_on_two(), |cluster| {
        cluster.start()?;
        let port = Port { host: 0, bridge: 1 }.name();
        cluster.network().filter(&[&format!("iifname {port} numgen random mod 100 < 25 drop")])?;
        let is_shown = |loss: f64| (0.15..0.36).contains(&loss);
        let labels = [format!("peer=\"{}\"", cluster.name(0)), "link=\"ucast:eth1\"".to_owned()];
        let labels = [labels[0].as_str(), labels[1].as_str()];
        for observer in [1, 2] {
            // Loss is averaged over a few seconds.
            clock::wait_for("a quarter to be lost", TIMEOUT, || {
                let loss = cluster.link(observer, 0, 1)?["loss"].as_f64().context("loss is not a number")?;
                let exported = cluster.count(observer, "xbeat_link_loss_ratio", &labels)?;
                Ok((is_shown(loss) && is_shown(exported)).then_some(()))
            })?;
            for (peer, index) in [(0, 0), (3 - observer, 0), (3 - observer, 1)] {
                let other = cluster.link(observer, peer, index)?;
                ensure!(other["loss"].as_f64().context("no number")? < 0.05, "nothing is lost here: {other}");
            }
            assert_eq!(cluster.peer_status(observer, 0)?["state"], "up");
            clock::wait_for("a round trip among the metrics", TIMEOUT, || {
                Ok(cluster.metrics(observer)?.has("xbeat_link_rtt_seconds", &labels).then_some(()))
            })?;
        }
        for (observer, peer, index) in [(0, 1, 0), (0, 1, 1), (1, 2, 0), (2, 0, 1)] {
            clock::wait_for("a round trip", TIMEOUT, || {
                let rtt_us = cluster.link(observer, peer, index)?["rtt_us"].as_u64();
                ensure!(rtt_us.is_none_or(|us| us > 0 && us < 1_000_000), "{rtt_us:?} us");
                Ok(rtt_us)
            })?;
        }
        Ok(())
    })
}

/// The newest heartbeat that `node` sent on the first bridge, with the checksums that a captured frame leaves to hardware.
fn newest(cluster: &Cluster, node: usize, edit: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>> {
    let newest = cluster.heartbeats(node, 0)?.pop().context("no heartbeat was captured")?;
    frame::edited(&newest.bytes, edit).context("not a UDP frame")
}

/// Sends three frames to `target`, which must refuse them for these reasons.
fn expect_refused(
    cluster: &Cluster,
    (injector, target): (&Injector, usize),
    reasons: &[Reject],
    frame: impl Fn() -> Result<Vec<u8>>,
) -> Result<()> {
    let refused = || reasons.iter().map(|reason| cluster.rejected(target, *reason)).sum::<Result<u64>>();
    let before = refused()?;
    for _ in 0..3 {
        injector.send(&frame()?)?;
    }
    clock::wait_for(&format!("refusals: {reasons:?}"), TIMEOUT, || {
        Ok((refused()? >= before + 3).then_some(()))
    })
}

/// A frame of the first link that claims to be of the second, or arrives on it, is rejected. One that is
/// resent with VLAN tags is recognized as a duplicate.
fn frames_count_once_and_on_their_own_link(xdp: Xdp) -> Result<()> {
    let keepalive = Duration::from_millis(100);
    scenario(Spec { links: LinkSpec::on(&[0, 1]), keepalive, xdp, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let target = cluster.other(holder);
        let ports = [0, 1].map(|bridge| Injector::new(cluster.network(), Port { host: target, bridge }));
        let [first, second] = ports;
        let (first, second) = (first?, second?);
        expect_refused(cluster, (&first, target), &[Reject::Link], || {
            newest(cluster, holder, |payload| payload[at::LINK] = 1)
        })?;
        // A socket is bound to its interface, and sees neither the next frames nor tagged ones.
        if xdp != Xdp::Off {
            expect_refused(cluster, (&second, target), &[Reject::Link], || newest(cluster, holder, |_| ()))?;
            for tags in [&[0x8100u16][..], &[0x88a8, 0x8100]] {
                expect_refused(cluster, (&first, target), &[Reject::Duplicate, Reject::TooOld], || {
                    let plain = newest(cluster, holder, |_| ())?;
                    let tags = tags.iter().flat_map(|tag| [tag.to_be_bytes(), [0, 7]].concat());
                    Ok(plain[..12].iter().copied().chain(tags).chain(plain[12..].iter().copied()).collect())
                })?;
            }
        }
        assert_eq!(cluster.holder_if_healthy()?, holder);
        Ok(())
    })
}

#[test]
fn native_xdp_counts_frames_once_and_on_their_own_link() -> Result<()> {
    frames_count_once_and_on_their_own_link(Xdp::Native)
}

#[test]
fn generic_xdp_counts_frames_once_and_on_their_own_link() -> Result<()> {
    frames_count_once_and_on_their_own_link(Xdp::Generic)
}

#[test]
fn a_classifier_counts_frames_once_and_on_their_own_link() -> Result<()> {
    frames_count_once_and_on_their_own_link(Xdp::Tcx)
}

#[test]
fn sockets_count_frames_on_their_own_link() -> Result<()> {
    frames_count_once_and_on_their_own_link(Xdp::Off)
}
