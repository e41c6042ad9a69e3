//! Tests interfaces that disappear and return with another index while the agents run. The link recovers in
//! every receive mode, and a virtual IP fails over and is served again only once its gate is attached. Also
//! tests that a node is reachable as soon as its carrier returns.

use std::net::UdpSocket;
use std::time::Duration;

use agent_tests::lab::bpf::{attachment, links_of};
use agent_tests::lab::capture::{Capture, Captured, Direction};
use agent_tests::lab::events::Events;
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cast, Cluster, LinkSpec, Port, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Result, ensure};
use serde_json::json;

/// Waits for the node's event that an interface has changed to the state `to`.
fn wait_interface(events: &Events, from_ns: u64, name: &str, to: &str) -> Result<()> {
    let fields = [("event", "interface"), ("interface", name), ("to", to)];
    events.wait(from_ns, &fields, TIMEOUT).map(drop)
}

/// Each kind of link has its own interface. On one node, all but the first are removed and added again.
fn expect_links_recover(xdp: Xdp, mode: &str) -> Result<()> {
    let casts = [Cast::Unicast, Cast::Unicast, Cast::Broadcast, Cast::Multicast];
    let links = casts.iter().enumerate().map(|(bridge, cast)| LinkSpec { bridge, cast: *cast, ipv6: false });
    scenario(Spec { links: links.collect(), xdp, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let nodes = [holder, cluster.other(holder)];
        let ports = [1, 2, 3].map(|bridge| Port { host: holder, bridge });
        let before = cluster.interface(holder, "eth1")?;
        ensure!(before["state"] == "up" && before["receives"] == mode, "{before}");
        let mut steady = StabilityCheck::start(cluster, holder, &nodes)?;
        for _ in 0..2 {
            let from_ns = clock::now_ns();
            let mut macs = Vec::new();
            for port in ports {
                macs.push(cluster.network().interface(port)?.1);
                cluster.network().unplug(port)?;
                wait_interface(&steady.events[0], from_ns, &port.interface(), "gone")?;
            }
            for port in ports {
                cluster.wait_link([nodes[1], holder], port.bridge, "dead")?;
            }
            let gone = cluster.interface(holder, "eth1")?;
            ensure!(gone["state"] == "gone" && gone["links"] == json!([]), "{gone}");
            ensure!(cluster.count(holder, "xbeat_link_usable", &["eth1"])? < 0.5);
            for (port, mac) in ports.iter().zip(macs) {
                cluster.network().replug(*port, &mac)?;
                wait_interface(&steady.events[0], from_ns, &port.interface(), "back")?;
                cluster.wait_link(nodes, port.bridge, "up")?;
            }
        }
        let after = cluster.interface(holder, "eth1")?;
        ensure!(after["index"].as_u64() > before["index"].as_u64(), "{before} and {after}");
        ensure!(after["receives"] == mode, "{after}");
        ensure!(cluster.count(holder, "xbeat_link_usable", &["eth1"])? > 0.5);
        // The pins of the removed interfaces are gone; only those of the current one exist.
        let pins = cluster.pins(holder, "-eth1");
        ensure!(pins.len() == if xdp == Xdp::Off { 0 } else { 3 }, "{pins:?}");
        steady.expect(cluster)
    })
}

#[test]
fn links_recover_with_native_xdp() -> Result<()> {
    expect_links_recover(Xdp::Native, "native")
}

#[test]
fn links_recover_with_generic_xdp() -> Result<()> {
    expect_links_recover(Xdp::Generic, "generic")
}

#[test]
fn links_recover_with_a_classifier() -> Result<()> {
    expect_links_recover(Xdp::Tcx, "tcx")
}

#[test]
fn links_recover_with_sockets() -> Result<()> {
    expect_links_recover(Xdp::Off, "socket")
}

/// Waits until a node's programs are attached only to the two existing interfaces. The kernel frees a BPF
/// link shortly after its last pin and descriptor are gone.
fn expect_no_leftovers(cluster: &Cluster, node: usize) -> Result<()> {
    clock::wait_for("stale BPF links to be released", TIMEOUT, || {
        let (first, second) = (cluster.pins(node, "-eth0"), cluster.pins(node, "-eth1"));
        // The heartbeat program, and the ingress and egress gates.
        if (first.len(), second.len()) != (3, 3) {
            return Ok(None);
        }
        let links = first.iter().map(|pin| Ok(links_of(attachment(&cluster.bpffs(node).join(pin))?.program)));
        Ok(links.collect::<Result<Vec<_>>>()?.iter().all(|links| *links == 2).then_some(()))
    })
}

/// One interface is replaced while no agent runs, and others under an agent that inherited their BPF links.
fn expect_stale_attachments_removed(xdp: Xdp) -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[0, 1]), xdp, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let node = cluster.other(holder);
        expect_no_leftovers(cluster, node)?;

        let port = Port { host: node, bridge: 1 };
        let (_, mac) = cluster.network().interface(port)?;
        cluster.kill_agent(node)?;
        cluster.network().unplug(port)?;
        cluster.network().replug(port, &mac)?;
        cluster.start_agent(node)?;
        cluster.wait_healthy()?;
        cluster.wait_link([node, holder], 1, "up")?;
        expect_no_leftovers(cluster, node)?;

        cluster.kill_agent(node)?;
        cluster.start_agent(node)?;
        cluster.wait_healthy()?;
        let events = cluster.events(node)?;
        for bridge in [1, 0] {
            let port = Port { host: node, bridge };
            let (before, mac) = cluster.network().interface(port)?;
            let from_ns = clock::now_ns();
            cluster.network().unplug(port)?;
            wait_interface(&events, from_ns, &port.interface(), "gone")?;
            cluster.network().replug(port, &mac)?;
            wait_interface(&events, from_ns, &port.interface(), "back")?;
            cluster.wait_link([node, holder], bridge, "up")?;
            ensure!(
                cluster.network().interface(port)?.0 != before,
                "positive control: it is another interface"
            );
            expect_no_leftovers(cluster, node)?;
        }
        Ok(())
    })
}

#[test]
fn stale_xdp_attachments_of_a_killed_agent_are_removed() -> Result<()> {
    expect_stale_attachments_removed(Xdp::Native)
}

#[test]
fn stale_tc_attachments_of_a_killed_agent_are_removed() -> Result<()> {
    expect_stale_attachments_removed(Xdp::Tcx)
}

/// The default heartbeat port.
const PORT: u16 = 694;

#[test]
fn a_broken_link_leaves_the_other_sockets_alone() -> Result<()> {
    let links = vec![LinkSpec::default(), LinkSpec { ipv6: true, ..LinkSpec::default() }];
    scenario(Spec { links, ..Spec::default() }, |cluster| {
        // Another program has the port of the second link.
        let taken = (Port { host: 1, bridge: 0 }.ipv6(), PORT);
        let other = cluster.host(1)?.run(|| Ok(UdpSocket::bind(taken)?))?;
        cluster.start()?;
        // Compares inodes. The `clients` thread opens its own sockets, on other ports, when it first sends.
        let path = format!("/proc/{}/net/udp", cluster.agent(1)?.pid()?);
        let sockets = || -> Result<Vec<String>> {
            let listed = std::fs::read_to_string(&path)?;
            let columns = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
            let heartbeats = columns.filter(|columns| columns[1].ends_with(&format!(":{PORT:04X}")));
            Ok(heartbeats.map(|columns| columns[9].to_owned()).collect())
        };
        let before = sockets()?;
        ensure!(before.len() == 3, "the IPv4 link has a receiver, a sender and a catch-all, not {before:?}");
        // A broken link is retried every 2 s.
        clock::pause(Duration::from_secs(5))?;
        let after = sockets()?;
        ensure!(after == before, "the healthy link had socket {before:?}, and now has {after:?}");
        drop(other);
        cluster.wait_link([0, 1], 1, "up")
    })
}

/// Durations of the link cuts on the standby. The kernel retries an unanswered neighbour once a second from
/// the cut on, so without the agent's help the node would be reachable 450 to 850 ms after each.
const CUTS_MS: [u64; 5] = [1100, 1200, 1300, 1400, 1500];
/// Limit for the median, on a busy machine.
const REACHABLE_WITHIN_MS: f64 = 300.0;

/// Time after which the initial burst of gratuitous ARP is over; the next would come a minute later.
const GARP_BURST: Duration = Duration::from_millis(5500);

#[test]
fn gratuitous_arp_is_sent_again_when_the_carrier_returns() -> Result<()> {
    let deadtime = Duration::from_secs(3);
    scenario(Spec { links: LinkSpec::on(&[0, 1]), deadtime, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let port = Port { host: holder, bridge: 0 };
        let standby_port = Port { host: cluster.other(holder), bridge: 0 };
        let standby_events = cluster.events(standby_port.host)?;
        let address = cluster.address()?;
        let (events, capture) = (cluster.events(holder)?, cluster.capture(holder)?);
        clock::wait_for("the first gratuitous ARP", TIMEOUT, || Ok(capture.first_garp_ns(address, 0)))?;
        clock::pause(GARP_BURST)?;
        let cut_ns = clock::now_ns();
        // A standby with a carrier would get the group after two keepalives.
        cluster.network().cut(standby_port)?;
        wait_interface(&standby_events, cut_ns, "eth0", "down")?;
        cluster.network().cut(port)?;
        wait_interface(&events, cut_ns, "eth0", "down")?;
        clock::pause(cluster.spec().keepalive * 4)?;
        ensure!(cluster.interface(holder, "eth0")?["state"] == "down");
        let healed_ns = clock::now_ns();
        ensure!(capture.first_garp_ns(address, cut_ns).is_none(), "unexpected gratuitous ARP");
        cluster.network().heal(port)?;
        clock::wait_for("gratuitous ARP after the carrier returns", TIMEOUT, || {
            Ok(capture.first_garp_ns(address, healed_ns))
        })?;
        let announced = [("event", "address"), ("address", "10.77.0.100"), ("to", "announced")];
        events.wait(healed_ns, &announced, TIMEOUT)?;
        wait_interface(&events, healed_ns, "eth0", "up")?;
        cluster.network().heal(standby_port)?;
        assert_eq!(cluster.wait_healthy()?, holder);
        ensure!(
            events.find(cut_ns, &[("event", "group")]).is_none(),
            "losing one of two links caused a failover"
        );
        Ok(())
    })
}

/// As ifup does it: the virtual IP is then listed first, and the node's own address has no broadcast address.
#[test]
fn a_node_whose_own_address_was_renewed_stays_reachable() -> Result<()> {
    for cast in [Cast::Broadcast, Cast::Multicast] {
        let links = vec![LinkSpec { bridge: 0, cast, ipv6: false }];
        scenario(Spec { links, ..Spec::default() }, |cluster| {
            let holder = cluster.start()?;
            let own = Port { host: holder, bridge: 0 }.address(false);
            cluster.host(holder)?.ip(&format!("addr del {own}/24 dev eth0\naddr add {own}/24 dev eth0\n"))?;
            // A node without heartbeats would be declared dead by then.
            clock::pause(2 * cluster.spec().deadtime)?;
            let other = cluster.other(holder);
            cluster.wait_link([holder, other], 0, "up")?;
            ensure!(cluster.nodes_with_vip()? == [holder], "{cast:?}: {:?}", cluster.nodes_with_vip()?);
            let from_ns = clock::now_ns();
            let newest =
                clock::wait_for("a heartbeat", TIMEOUT, || Ok(cluster.heartbeats(holder, from_ns)?.pop()))?;
            let own = Port { host: holder, bridge: 0 }.ipv4().octets();
            ensure!(
                newest.bytes.get(26..30) == Some(&own[..]),
                "{cast:?} from {:?}",
                newest.bytes.get(26..30)
            );
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn interfaces_are_tracked_by_name() -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[0, 1]), ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let nodes = [cluster.other(holder), holder];
        let host = cluster.host(holder)?;
        host.ip("link set eth1 down\nlink set eth1 name old1\n")?;
        cluster.wait_link(nodes, 1, "dead")?;
        ensure!(cluster.interface(holder, "eth1")?["state"] == "gone");
        host.ip("link set old1 name eth1\nlink set eth1 up\n")?;
        cluster.wait_link(nodes, 1, "up")?;
        ensure!(cluster.interface(holder, "eth1")?["receives"] == "tcx");

        host.ip("link set eth0 down\nlink set eth0 name old0\nlink set old0 up\n")?;
        clock::wait_for("the address to be withdrawn from an interface that is renamed", TIMEOUT, || {
            Ok((!cluster.nodes_with_vip()?.contains(&holder)).then_some(()))
        })
    })
}

/// Adds the interface to a bridge and moves its address there, as when a node is set up to host virtual
/// machines.
fn becomes_a_port(cluster: &Cluster, node: usize) -> Result<()> {
    let own = Port { host: node, bridge: 0 }.ipv4();
    cluster.host(node)?.ip(&format!(
        "link add br0 type bridge forward_delay 0\nlink set br0 up\nlink set eth0 master br0\n\
         addr del {own}/24 dev eth0\naddr add {own}/24 broadcast + dev br0\n"
    ))?;
    // The neighbour cache entries would expire half a minute later. This drops them atomically, while
    // `ip neigh flush` fails if one disappears meanwhile, as when the agent removes the VIP.
    cluster.host(node)?.ip("link set eth0 arp off\nlink set eth0 arp on\n")
}

#[test]
fn an_interface_that_becomes_a_port_is_followed_to_its_bridge() -> Result<()> {
    for is_named in [true, false] {
        scenario(Spec::with_witness(), |cluster| {
            for node in (0..cluster.spec().nodes).filter(|_| !is_named) {
                cluster.edit_config(node, |text| text.replace("interface = \"eth0\"\n", ""))?;
            }
            let holder = cluster.start()?;
            for node in [cluster.other(holder), holder] {
                becomes_a_port(cluster, node)?;
                clock::pause(2 * cluster.spec().deadtime)?;
                cluster.wait_healthy()?;
            }
            // A busy machine takes so long to set up the bridge that the group fails over meanwhile.
            cluster.agent(holder)?.cli(&["takeover", "web"])?;
            assert_eq!(cluster.wait_healthy()?, holder, "named: {is_named}");
            let address = cluster.host(holder)?.ip_output(&["-o", "addr", "show", "dev", "br0"])?;
            ensure!(address.contains("10.77.0.100/32"), "{address}");
            for node in [holder, cluster.other(holder)] {
                cluster.agent(node)?.cli(&["reload"])?;
                assert_eq!(cluster.wait_healthy()?, holder, "named: {is_named}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Two eligible nodes and a witness, with heartbeats on these bridges; the service is on bridge 0.
fn serving(bridges: &[usize]) -> Spec {
    Spec { links: LinkSpec::on(bridges), ..Spec::with_witness() }
}

/// Repeats `standby` on `from` until `to` serves: a node that failed has a hold-off first.
fn fail_back(cluster: &Cluster, from: usize, to: usize) -> Result<()> {
    clock::wait_for("the group to move back", TIMEOUT, || {
        let _ = cluster.agent(from)?.cli(&["standby", "web"]);
        Ok(cluster.expect_service_from(to).ok())
    })
}

/// When the interface of the virtual IP disappears, the group fails over. When it returns, the group can fail
/// back, and the gate on the new interface blocks the address once the lease expires.
#[test]
fn a_recreated_vip_interface_is_gated_and_serves_again() -> Result<()> {
    scenario(serving(&[1]), |cluster| {
        let holder = cluster.start()?;
        let survivor = cluster.other(holder);
        let port = Port { host: holder, bridge: 0 };
        let (_, mac) = cluster.network().interface(port)?;
        ensure!(cluster.interface(holder, "eth0")?["gate"] == "kernel");
        let events = cluster.events(holder)?;
        let from_ns = clock::now_ns();
        cluster.network().unplug(port)?;
        wait_interface(&events, from_ns, "eth0", "gone")?;
        cluster.wait_service_from(survivor, TIMEOUT)?;
        cluster.network().replug(port, &mac)?;
        wait_interface(&events, from_ns, "eth0", "back")?;
        ensure!(cluster.interface(holder, "eth0")?["gate"] == "kernel");

        fail_back(cluster, survivor, holder)?;
        let observer = cluster.observer()?;
        let answered =
            || observer.answers_since(from_ns).iter().filter(|answer| answer.node == holder).count();
        clock::wait_for("answers from the returned interface", TIMEOUT, || {
            Ok((answered() > 20).then_some(()))
        })?;
        cluster.kill_agent(holder)?;
        cluster.wait_service_from(survivor, TIMEOUT)?;
        ensure!(cluster.nodes_with_vip()?.contains(&holder), "the address is still there");
        let (before, requests) = (answered(), observer.request_count(holder));
        clock::wait_until("more requests to the old holder", || {
            Ok(observer.request_count(holder) > requests + 200)
        })?;
        assert_eq!(answered(), before, "the gate on the new index is open");
        Ok(())
    })
}

#[test]
fn late_interfaces_are_gated_before_use() -> Result<()> {
    scenario(serving(&[1, 2]), |cluster| {
        let missing = [0, 2].map(|bridge| Port { host: 0, bridge });
        let mut macs = Vec::new();
        for port in missing {
            macs.push(cluster.network().interface(port)?.1);
            cluster.network().unplug(port)?;
        }
        cluster.start()?;
        for port in missing {
            ensure!(cluster.interface(0, &port.interface())?["state"] == "gone");
        }
        ensure!(cluster.link(1, 0, 1)?["state"] == "unknown", "{}", cluster.peer_status(1, 0)?);
        cluster.wait_service_from(1, TIMEOUT)?;
        for (port, mac) in missing.iter().zip(macs) {
            cluster.network().replug(*port, &mac)?;
        }
        cluster.wait_link([0, 1], 1, "up")?;
        ensure!(cluster.interface(0, "eth2")?["receives"] == "tcx");
        fail_back(cluster, 1, 0)?;
        ensure!(cluster.interface(0, "eth0")?["gate"] == "kernel");
        Ok(())
    })
}

/// Timing-sensitive tests, which run alone.
mod timing {
    use super::*;

    #[test]
    fn a_node_is_reachable_as_soon_as_its_carrier_returns() -> Result<()> {
        let mut links = LinkSpec::on(&[0, 1, 2]);
        links[1].ipv6 = true;
        scenario(Spec { links, ..Spec::default() }, |cluster| {
            let holder = cluster.start()?;
            let node = cluster.other(holder);
            let number = u8::try_from(node)?;
            let is_heartbeat = |frame: &Captured| {
                frame.direction == Direction::ToHost && frame.kind.is_heartbeat_from(number)
            };
            let events = cluster.events(node)?;
            let second = Capture::start(cluster.network(), Port { host: holder, bridge: 1 })?;
            clock::pause(cluster.spec().deadtime)?;
            let captures = [cluster.capture(holder)?, &second];
            let mut delays_ms = [Vec::new(), Vec::new()];
            for cut_ms in CUTS_MS {
                let cut_ns = clock::now_ns();
                for (bridge, capture) in captures.iter().enumerate() {
                    ensure!(
                        !capture.frames(cut_ns - 500_000_000, is_heartbeat).is_empty(),
                        "no heartbeat was received before the cut"
                    );
                    cluster.network().cut(Port { host: node, bridge })?;
                    wait_interface(&events, cut_ns, &format!("eth{bridge}"), "down")?;
                }
                clock::sleep_until(cut_ns + cut_ms * 1_000_000);
                let healed_ns = clock::now_ns();
                for (bridge, capture) in captures.iter().enumerate() {
                    ensure!(
                        capture.frames(healed_ns - 500_000_000, is_heartbeat).is_empty(),
                        "it was not cut"
                    );
                    cluster.network().heal(Port { host: node, bridge })?;
                }
                for (bridge, capture) in captures.iter().enumerate() {
                    let received_ns = clock::wait_for("a heartbeat after the cut", TIMEOUT, || {
                        Ok(capture.frames(healed_ns, is_heartbeat).first().map(|frame| frame.at_ns))
                    })?;
                    delays_ms[bridge].push(clock::ms_between(healed_ns, received_ns));
                    cluster.wait_link([holder, node], bridge, "up")?;
                }
            }
            println!("reachable over IPv4 and IPv6 after {delays_ms:.1?} ms");
            for delays_ms in &mut delays_ms {
                delays_ms.sort_by(f64::total_cmp);
                ensure!(
                    delays_ms[CUTS_MS.len() / 2] < REACHABLE_WITHIN_MS,
                    "slow recovery after link cuts: {delays_ms:?} ms"
                );
            }
            assert_eq!(cluster.holder_if_healthy()?, holder);
            Ok(())
        })
    }
}
