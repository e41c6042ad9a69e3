//! Tests serial links with real agents, on pseudo terminals that are cut, corrupted, blocked and unplugged.
//! Heartbeats on a line count, its faults are reported, and nothing else is affected.

use std::time::Duration;

use agent_tests::lab::serial::{SerialSpec, Shape, Side};
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cluster, LinkSpec, Policy, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};

/// The network of the heartbeats; the service is on another.
const HEARTBEATS: usize = 1;
/// The indices of the links in [`pair`].
const NETWORK: usize = 0;
const LINE: usize = 1;

/// Two nodes that are joined by a network and a line of 19200 baud, which carries a heartbeat every 100 ms at most.
fn pair() -> Spec {
    Spec {
        links: LinkSpec::on(&[HEARTBEATS]),
        serial: Some(SerialSpec { shape: Shape::Chain, baud: 19_200 }),
        deadtime: Duration::from_millis(1_500),
        ..Spec::default()
    }
}

/// Three nodes that are connected only by serial lines, two each.
pub(crate) fn ring() -> Spec {
    Spec {
        nodes: 3,
        links: Vec::new(),
        serial: Some(SerialSpec { shape: Shape::Ring, baud: 115_200 }),
        keepalive: Duration::from_millis(100),
        deadtime: Duration::from_secs(2),
        policy: Policy::Majority,
        ..Spec::default()
    }
}

/// Starts a pair and waits for its line. Returns the holder and the other node.
fn start_pair(cluster: &mut Cluster) -> Result<[usize; 2]> {
    let holder = cluster.start()?;
    let nodes = [holder, cluster.other(holder)];
    cluster.wait_link(nodes, LINE, "up")?;
    Ok(nodes)
}

/// Returns a counter, summed over a node's serial lines.
fn count(cluster: &Cluster, node: usize, name: &str, labels: &[&str]) -> Result<u64> {
    Ok(cluster.count(node, &format!("xbeat_serial_{name}_total"), labels)? as u64)
}

/// Returns the number of frames received on a node's serial lines.
fn received(cluster: &Cluster, node: usize) -> Result<u64> {
    count(cluster, node, "frames", &["direction=\"received\""])
}

/// Returns a node's end of the only cable.
fn side(node: usize) -> Side {
    if node == 0 { Side::Near } else { Side::Far }
}

#[test]
fn a_serial_link_alone_keeps_peers_up_across_a_restart() -> Result<()> {
    scenario(pair(), |cluster| {
        let nodes @ [holder, other] = start_pair(cluster)?;
        let mut steady = StabilityCheck::start(cluster, holder, &[other])?;
        cluster.network().cut(Port { host: holder, bridge: HEARTBEATS })?;
        cluster.wait_link(nodes, NETWORK, "dead")?;
        let before = [received(cluster, 0)?, received(cluster, 1)?];
        clock::pause(cluster.spec().deadtime * 2)?;
        for node in nodes {
            let frames_received = received(cluster, node)? - before[node];
            ensure!(frames_received >= 10, "only {frames_received} heartbeats came over the line of {node}");
            assert_eq!(cluster.peer_status(node, cluster.other(node))?["state"], "up");
        }
        let text = cluster.agent(holder)?.cli(&["status"])?;
        ensure!(text.contains("ucast:eth1 dead"), "{text}");

        cluster.agent(holder)?.cli(&["restart"])?;
        clock::wait_for("the next process to open the line", TIMEOUT, || {
            Ok((cluster.agent(holder)?.status()?["lines"][0]["state"] == "open").then_some(()))
        })?;
        cluster.wait_link(nodes, LINE, "up")?;
        clock::pause(cluster.spec().deadtime)?;
        steady.expect(cluster)?;

        // The shutdown heartbeats go over the line, too.
        let from_ns = clock::now_ns();
        cluster.agent_mut(holder)?.stop(TIMEOUT)?;
        let leaving = [("event", "peer"), ("peer", cluster.name(holder)), ("to", "leaving")];
        steady.events[0].wait(from_ns, &leaving, TIMEOUT).map(drop)
    })
}

#[test]
fn a_cut_or_unplugged_line_affects_only_its_link() -> Result<()> {
    scenario(pair(), |cluster| {
        let nodes @ [holder, other] = start_pair(cluster)?;
        let mut steady = StabilityCheck::start(cluster, holder, &nodes)?;
        cluster.cable(0)?.cut();
        cluster.wait_link(nodes, LINE, "dead")?;
        cluster.wait_link(nodes, NETWORK, "up")?;
        cluster.cable(0)?.heal();
        cluster.wait_link(nodes, LINE, "up")?;

        let device = cluster.cable(0)?.device(side(other)).display().to_string();
        cluster.cable(0)?.unplug(side(other));
        let lost = [("event", "line"), ("device", device.as_str()), ("to", "lost")];
        let event = steady.events[1].wait(steady.from_ns, &lost, TIMEOUT)?;
        ensure!(event.text("reason").is_some_and(|reason| reason.contains("hung up")), "{event:?}");
        cluster.wait_link(nodes, LINE, "dead")?;
        let state = || -> Result<_> { Ok(cluster.agent(other)?.status()?["lines"][0]["state"].clone()) };
        assert_eq!(state()?, "lost");
        ensure!(cluster.count(other, "xbeat_serial_open", &[])? < 0.5);
        cluster.cable(0)?.plug(side(other))?;
        steady.events[1].wait(steady.from_ns, &[("event", "line"), ("to", "open")], TIMEOUT)?;
        cluster.wait_link(nodes, LINE, "up")?;
        assert_eq!(state()?, "open");
        assert_eq!(count(cluster, other, "reopened", &[])?, 1);
        steady.expect(cluster)
    })
}

#[test]
fn a_link_counts_line_noise_and_recovers() -> Result<()> {
    scenario(pair(), |cluster| {
        let nodes @ [holder, other] = start_pair(cluster)?;
        let mut steady = StabilityCheck::start(cluster, holder, &nodes)?;
        // Half a frame, a login prompt, and more bytes than any frame has.
        let cable = cluster.cable(0)?;
        cable.inject(side(other), b"\0\x05XB\0\r\nlogin: \0")?;
        clock::wait_for("noise to be counted", TIMEOUT, || {
            Ok((count(cluster, other, "noise", &[])? >= 2).then_some(()))
        })?;
        cable.inject(side(other), &[0xff; 3_000])?;
        clock::wait_for("the flood to be counted", TIMEOUT, || {
            Ok((count(cluster, other, "overlong", &[])? >= 1).then_some(()))
        })?;
        // Every second frame is corrupt. Those are rejected, and the rest are accepted.
        let corrupt_frames = || -> Result<u64> {
            let refused = cluster.count(other, "xbeat_heartbeats_rejected_total", &[])? as u64;
            Ok(count(cluster, other, "noise", &[])? + refused)
        };
        let (before, frames_received) = (corrupt_frames()?, received(cluster, other)?);
        cable.damage(271);
        clock::wait_for("corrupt and intact frames", TIMEOUT, || {
            Ok((corrupt_frames()? >= before + 5 && received(cluster, other)? >= frames_received + 5)
                .then_some(()))
        })?;
        cable.damage(0);
        cluster.wait_link(nodes, LINE, "up")?;
        steady.expect(cluster)
    })
}

#[test]
fn a_missing_device_is_opened_when_it_appears() -> Result<()> {
    scenario(pair(), |cluster| {
        cluster.cable(0)?.unplug(Side::Near);
        cluster.start()?;
        cluster.agent(0)?.wait_logged("there is no such device")?;
        ensure!(cluster.link(0, 1, LINE)?["state"] != "up");
        cluster.cable(0)?.plug(Side::Near)?;
        cluster.wait_link([0, 1], LINE, "up")
    })
}

#[test]
fn a_blocked_line_does_not_delay_other_links() -> Result<()> {
    scenario(pair(), |cluster| {
        let nodes @ [holder, other] = start_pair(cluster)?;
        let mut steady = StabilityCheck::start(cluster, holder, &nodes)?;
        let sent = || cluster.count(holder, "xbeat_heartbeats_sent_total", &["link=\"ucast:eth1\""]);
        cluster.cable(0)?.hold(side(holder), true)?;
        let (before, from_ns) = (sent()?, clock::now_ns());
        clock::wait_for("the line to be dead", TIMEOUT, || {
            Ok((cluster.link(other, holder, LINE)?["state"] == "dead").then_some(()))
        })?;
        clock::pause(Duration::from_secs(1))?;
        let sent_meanwhile = sent()? - before;
        let beats = (clock::now_ns() - from_ns) / clock::ns(cluster.spec().keepalive);
        ensure!(
            sent_meanwhile * 2.0 > beats as f64,
            "{sent_meanwhile} heartbeats over the network in the time of {beats}"
        );
        ensure!(count(cluster, holder, "dropped", &[])? >= 5, "the newest heartbeat replaces the queued one");
        let failed = cluster.count(holder, "xbeat_heartbeats_send_failed_total", &["link=\"serial:"])?;
        ensure!(failed > 0.0, "blocked writes were not counted");
        // The other direction is another wire.
        assert_eq!(cluster.link(holder, other, LINE)?["state"], "up");
        cluster.cable(0)?.hold(side(holder), false)?;
        cluster.wait_link(nodes, LINE, "up")?;
        steady.expect(cluster)
    })
}

#[test]
fn a_ring_survives_any_single_cable_failure() -> Result<()> {
    scenario(ring(), |cluster| {
        let holder = cluster.start()?;
        let mut steady = StabilityCheck::start(cluster, holder, &[0, 1, 2])?;
        let total = |name: &str, labels: &[&str]| -> Result<u64> {
            (0..3).map(|node| count(cluster, node, name, labels)).sum()
        };
        for cable in 0..3 {
            cluster.cable(cable)?.cut();
            let before = total("forwarded", &[])?;
            clock::pause(cluster.spec().deadtime * 3 / 2)?;
            // The nodes at its ends reach each other only through the third.
            let passed = total("forwarded", &[])? - before;
            ensure!(passed >= 10, "only {passed} heartbeats were forwarded with cable {cable} cut");
            for nodes in [[0, 1], [1, 2], [2, 0]] {
                cluster.wait_link(nodes, 0, "up")?;
            }
            cluster.cable(cable)?.heal();
        }
        steady.expect(cluster)?;

        // In an intact ring, each heartbeat crosses every line once, except the last one back to its sender.
        // Neighbours must rediscover each other first.
        clock::pause(Duration::from_secs(2))?;
        let counts = || -> Result<[u64; 3]> {
            let scrapes = (0..3).map(|node| cluster.metrics(node)).collect::<Result<Vec<_>>>()?;
            let counters = [("frames", &["direction=\"sent\""][..]), ("forwarded", &[]), ("returned", &[])];
            Ok(counters.map(|(name, labels)| {
                scrapes
                    .iter()
                    .map(|scrape| scrape.sum(&format!("xbeat_serial_{name}_total"), labels) as u64)
                    .sum()
            }))
        };
        let before = counts()?;
        clock::pause(Duration::from_secs(3))?;
        let after = counts()?;
        let [frames, forwarded, returned] = [0, 1, 2].map(|at| after[at] - before[at]);
        let own = frames - forwarded;
        ensure!(own > 40, "{own} own heartbeats");
        // Each heartbeat is sent on two lines, and each receiver may forward it once. The counters are not
        // read atomically.
        ensure!(forwarded > 0 && forwarded <= own + own / 5, "{forwarded} forwarded of {own}");
        ensure!(returned <= 6, "{returned} heartbeats returned to their sender");

        // Two failures cut a node off, and only that one.
        let [alone, third] = [(holder + 1) % 3, (holder + 2) % 3];
        cluster.cable(alone)?.cut();
        cluster.cable((alone + 2) % 3)?.cut();
        for observer in [holder, third] {
            cluster.wait_state(observer, alone, "dead", TIMEOUT)?;
        }
        assert_eq!(cluster.peer_status(holder, third)?["state"], "up");
        cluster.expect_service_from(holder).context("two failures of three lines")
    })
}

#[test]
fn a_restarted_node_gets_its_peers_problems_again_over_serial_lines() -> Result<()> {
    scenario(ring(), crate::restart::expect_peer_problem_after_restarts)
}
