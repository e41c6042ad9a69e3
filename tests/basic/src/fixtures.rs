//! Self-tests of the lab fixtures: a client must see exactly the gap that a cut link causes, a capture must
//! see gratuitous ARP, and nothing may be left behind.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::capture::{Capture, Direction};
use agent_tests::lab::client::{Client, FAST};
use agent_tests::lab::clock;
use agent_tests::lab::connections::{BusyClient, IdleClient, Service};
use agent_tests::lab::echo::Echo;
use agent_tests::lab::frame::Kind;
use agent_tests::lab::inject::Injector;
use agent_tests::lab::network::{Network, Port};
use agent_tests::lab::remote::Remote;
use agent_tests::lab::scratch::Scratch;
use agent_tests::privileged;
use anyhow::{Context as _, Result};

const SERVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
const NODE: Port = Port { host: 0, bridge: 0 };

fn network_with_service() -> Result<(Network, Echo, Client)> {
    let network = Network::new(&["node", "client"], 1)?;
    network.host(0)?.ip("addr add 10.77.0.100/24 dev eth0")?;
    let echo = Echo::start(network.host(0)?, 3, SERVICE)?;
    let client = Client::start(network.host(1)?, SERVICE, FAST)?;
    Ok((network, echo, client))
}

#[test]
fn scratch_files_are_visible_only_to_child_processes() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let outside = std::fs::read_dir("/run")?.count();
    let path = std::thread::spawn(|| -> Result<std::path::PathBuf> {
        let scratch = Scratch::new()?;
        let path = scratch.root().join("file");
        std::fs::write(&path, "here")?;
        let seen = std::process::Command::new("cat").arg(&path).output()?;
        assert_eq!(seen.stdout, b"here");
        assert!(scratch.bpffs().is_some());
        Ok(path)
    })
    .join();
    let path = path.map_err(|_| anyhow::anyhow!("panicked"))??;
    assert!(!path.exists());
    assert_eq!(std::fs::read_dir("/run")?.count(), outside);
    Ok(())
}

#[test]
fn routed_clients_detect_closed_connections() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let network = Network::new(&["node", "client"], 1)?;
    let node = network.host(0)?;
    let remote = Remote::new(&network, Port { host: 100, bridge: 0 })?;
    remote.add_route(node)?;
    let service = Service::start(node, Ipv6Addr::UNSPECIFIED.into())?;
    let mut waiting = Vec::new();
    for client in [network.host(1)?, &remote.host] {
        for is_ipv6 in [false, true] {
            waiting.push(IdleClient::open(client, NODE.address(is_ipv6), 5)?);
        }
    }
    let busy_client = BusyClient::start(&remote.host, NODE.address(true), Duration::from_millis(1))?;
    clock::wait_for("all connections", TIMEOUT, || Ok((service.connections() == 21).then_some(())))?;
    clock::pause(Duration::from_millis(100))?;
    assert!(waiting.iter().all(|client| client.ends().is_empty()), "a connection has ended too early");
    let ended_ns = clock::now_ns();
    drop(service);
    for client in &waiting {
        let ends = client.wait_ends(TIMEOUT)?;
        assert!(ends.iter().all(|end| end.is_error && end.at_ns > ended_ns), "{ends:?}");
    }
    let answered = busy_client.since(0).iter().filter(|question| question.answered_ns.is_some()).count();
    assert!(answered > 10, "only {answered} requests were answered");
    Ok(())
}

/// Timing-sensitive tests, which run alone.
mod timing {
    use super::*;

    #[test]
    fn the_client_measures_the_outage_of_a_cut_link() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let (network, echo, client) = network_with_service()?;
        let from_ns = clock::now_ns();
        clock::wait_for("a hundred answers", TIMEOUT, || {
            Ok((client.answers_since(from_ns).len() >= 100).then_some(()))
        })?;
        network.cut(NODE)?;
        let cut_ns = clock::now_ns();
        let probes_since_cut = || client.probes(cut_ns, u64::MAX);
        clock::wait_until("300 probes", || Ok(probes_since_cut().len() > 300))?;
        // A probe is recorded before it is sent, so only the earlier ones are certain to have met the cut.
        let lost_until_ns = probes_since_cut()[300].0;
        network.heal(NODE)?;
        client.wait_answer()?;

        assert_eq!(client.lost(cut_ns, lost_until_ns), (300, 300));
        // A stall of the machine can lengthen the gap, or cause a longer one, but cannot shorten it.
        let gap = client.longest_gap(from_ns).context("no gap")?;
        assert!(gap.ms() >= clock::ms_between(cut_ns, lost_until_ns), "{gap:?}");
        assert_eq!(gap.first.node, 3);
        assert!(echo.answered() >= 100);
        Ok(())
    }

    #[test]
    fn a_capture_timestamps_frames_in_both_directions() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let (network, _echo, _client) = network_with_service()?;
        let capture = Capture::start(&network, NODE)?;
        let injector = Injector::new(&network, NODE)?;
        let mut announcement = vec![0xff; 6];
        announcement.extend([2, 0, 0, 0, 0, 9, 8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
        announcement.extend([2, 0, 0, 0, 0, 9, 10, 77, 0, 99, 0, 0, 0, 0, 0, 0, 10, 77, 0, 99]);
        let before_ns = clock::now_ns();
        injector.send(&announcement)?;
        let wanted = Kind::GratuitousArp(Ipv4Addr::new(10, 77, 0, 99).into());
        let seen = clock::wait_for("the injected frame", TIMEOUT, || {
            Ok(capture.frames(0, |frame| frame.kind == wanted).first().cloned())
        })?;
        let after_ns = clock::now_ns();
        assert_eq!(seen.direction, Direction::ToHost);
        assert_eq!(seen.bytes, announcement);
        // The conversion between the clocks may be off by the duration of three clock reads.
        assert!(seen.at_ns + 1_000_000 >= before_ns && seen.at_ns <= after_ns + 1_000_000, "{seen:?}");
        Ok(())
    }
}
