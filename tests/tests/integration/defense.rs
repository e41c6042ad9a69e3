//! Tests that the holder takes its clients back from another host that has announced the VIP.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use agent_tests::lab::echo::Echo;
use agent_tests::lab::frame::Kind;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{Cluster, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

const HOLDER: usize = 0;
const VIRTUAL_MAC: &str = "02:00:00:00:01:64";
/// Longer than the announcements that follow a failover.
const BURST: Duration = Duration::from_secs(6);

/// Lets a host that is no node announce the VIP, as its kernel does when the MAC address changes.
fn announce_from_stranger(cluster: &Cluster, round: u8) -> Result<()> {
    cluster
        .network()
        .host(cluster.spec().router())?
        .ip(&format!("link set eth0 address 02:00:00:00:77:{round:02x}"))
}

fn expect_defense(spec: Spec) -> Result<()> {
    scenario(spec, |cluster| {
        cluster.start_on(HOLDER)?;
        clock::pause(BURST)?;
        let (vip, stranger) = (cluster.address()?, cluster.network().host(cluster.spec().router())?);
        // The stranger answers, so the client has no reason to resolve the VIP again.
        let _echo = Echo::start(stranger, 9, vip)?;
        stranger.sysctl("ipv4/conf/eth0/arp_notify", "1")?;
        stranger.sysctl("ipv6/conf/eth0/ndisc_notify", "1")?;
        stranger.ip(&format!("addr add {vip} dev eth0 {}", if vip.is_ipv6() { "nodad" } else { "" }))?;
        let own_mac = cluster.host(HOLDER)?.run(|| agent_tests::lab::network::mac("eth0"))?;
        let (capture, from_ns) = (cluster.capture(HOLDER)?, clock::now_ns());
        for round in 0..50 {
            announce_from_stranger(cluster, round)?;
            clock::pause(Duration::from_millis(50))?;
        }
        ensure!(
            cluster.client().answers_since(from_ns).iter().any(|answer| answer.node == 9),
            "no client followed"
        );
        cluster.wait_service_from(HOLDER, TIMEOUT)?;
        let sent = capture
            .frames(from_ns, |frame| frame.kind == Kind::GratuitousArp(vip) && frame.bytes[6..12] == own_mac);
        let mut times: Vec<u64> = sent.iter().map(|frame| frame.at_ns).collect();
        // An announcement may consist of a request and a reply.
        times.dedup_by(|later, earlier| clock::ms_between(*earlier, *later) < 10.0);
        let seconds = Duration::from_nanos(clock::now_ns() - from_ns).as_secs();
        ensure!(
            (2..=seconds + 2).contains(&(times.len() as u64)),
            "{} announcements in {seconds} s",
            times.len()
        );
        let logged = defense_lines(cluster)?;
        ensure!(matches!(&logged[..], [only] if only.contains("02:00:00:00:77:")), "{logged:#?}");
        Ok(())
    })
}

fn defense_lines(cluster: &Cluster) -> Result<Vec<String>> {
    Ok(cluster.agent(HOLDER)?.log().into_iter().filter(|line| line.contains("was announced again")).collect())
}

/// Creates the interface of docs/guides/virtual-mac.md, which is still down.
fn add_virtual_mac(host: &Netns) -> Result<()> {
    host.ip(&format!("link add vmac link eth0 address {VIRTUAL_MAC} type macvlan mode private"))?;
    host.sysctl("ipv6/conf/vmac/disable_ipv6", "1")?;
    let settings = [("arp_ignore", "1"), ("arp_announce", "2"), ("rp_filter", "2")];
    settings.iter().try_for_each(|(name, value)| host.sysctl(&format!("ipv4/conf/all/{name}"), value))
}

fn start_with_virtual_mac(cluster: &mut Cluster) -> Result<()> {
    for node in 0..cluster.spec().nodes {
        add_virtual_mac(cluster.host(node)?)?;
        cluster.host(node)?.ip("link set vmac up")?;
        cluster.edit_config(node, |text| {
            let text = text.replace("/24\"\ninterface = \"eth0\"", "/24\"\ninterface = \"vmac\"");
            text + "probes = false\n"
        })?;
    }
    cluster.start_on(HOLDER)?;
    clock::pause(BURST)
}

#[test]
fn the_holder_answers_gratuitous_arp_at_a_limited_rate() -> Result<()> {
    expect_defense(Spec::with_witness())
}

#[test]
fn the_holder_answers_neighbor_advertisements_at_a_limited_rate() -> Result<()> {
    let mut segments = Port { host: HOLDER, bridge: 0 }.ipv6().segments();
    segments[7] = 0x100;
    expect_defense(Spec { addresses: vec![IpAddr::V6(Ipv6Addr::from(segments))], ..Spec::with_witness() })
}

#[test]
fn the_holder_answers_a_claim_from_its_virtual_mac() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        start_with_virtual_mac(cluster)?;
        let stranger = cluster.network().host(cluster.spec().router())?;
        add_virtual_mac(stranger)?;
        stranger.sysctl("ipv4/conf/vmac/arp_notify", "1")?;
        stranger.ip(&format!("addr add {} dev vmac\nlink set vmac up", cluster.address()?))?;
        clock::wait_until("the defense", || Ok(!defense_lines(cluster)?.is_empty()))?;
        cluster.wait_service_from(HOLDER, TIMEOUT)
    })
}

#[test]
fn reflected_announcements_are_no_claim() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let port = Port { host: HOLDER, bridge: 0 }.name();
        cluster.network().switch().ip(&format!("link set {port} type bridge_slave hairpin on"))?;
        start_with_virtual_mac(cluster)?;
        ensure!(defense_lines(cluster)?.is_empty(), "the holder answers itself");
        Ok(())
    })
}

/// The peer starts behind a firewall that drops incoming heartbeats, serves too, and is then stopped.
#[test]
fn the_survivor_of_a_one_sided_split_announces_again() -> Result<()> {
    scenario(Spec { runtime: "announce_refresh = \"1h\"\n".to_owned(), ..Spec::default() }, |cluster| {
        start_with_virtual_mac(cluster)?;
        let client = cluster.network().host(cluster.spec().nodes)?;
        client.ip(&format!("neighbor replace {} lladdr {VIRTUAL_MAC} dev eth0", cluster.address()?))?;
        let peer = cluster.other(HOLDER);
        cluster.kill_agent(peer)?;
        let port = Port { host: peer, bridge: 0 }.name();
        cluster.network().filter(&[&format!("oifname {port} udp dport 694 drop")])?;
        cluster.start_agent(peer)?;
        clock::wait_until("split brain", || Ok(cluster.nodes_with_vip()?.len() == 2))?;
        clock::pause(BURST)?;
        cluster.wait_service_from(peer, TIMEOUT)?;
        cluster.agent_mut(peer)?.stop(TIMEOUT)?;
        cluster.wait_service_from(HOLDER, TIMEOUT)
    })
}
