//! Tests what the gate covers and what it leaves alone: traffic shaping, DNAT, direct routing, and repairs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{Ipv4Addr, UdpSocket};
use std::thread;

use agent_tests::lab::connections::{PORT, Service, connect_from, round_trip};
use agent_tests::lab::foreign_bpf::tc;
use agent_tests::lab::foreign_bpf::{ForeignProgram, classifiers};
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{Cluster, Port, Spec, TIMEOUT, bpf, clock, scenario};
use anyhow::{Result, ensure};

use super::{ALPHA, BETA, VIP, check, edit_all, separate_networks, unwatched};
use crate::doctor::Report;

const CLIENT: usize = 2;
/// Number of repairs under traffic.
const REPAIRS: usize = 3;

fn expect_answer(client: &Netns) -> Result<()> {
    round_trip(&mut connect_from(client, 0, VIP.into(), TIMEOUT)?)
}

/// Makes the client send the VIP's packets to a node's MAC address, as a director or a stale ARP entry does.
fn direct_to(cluster: &Cluster, node: usize) -> Result<()> {
    let (_, mac) = cluster.network().interface(Port { host: node, bridge: 0 })?;
    cluster.host(CLIENT)?.ip(&format!("neighbor replace {VIP} lladdr {mac} dev eth0 nud permanent"))
}

fn make_real_server(host: &Netns) -> Result<()> {
    host.sysctl("ipv4/conf/all/arp_ignore", "1")?;
    host.sysctl("ipv4/conf/all/arp_announce", "2")?;
    host.ip(&format!("address add {VIP}/32 dev lo"))
}

fn shaping_standby_reaches_the_vip(cluster: &mut Cluster) -> Result<()> {
    let beta = cluster.host(BETA)?;
    beta.ip("link add shaper up type ifb")?;
    tc(beta, "qdisc add dev eth0 clsact")?;
    tc(
        beta,
        "filter add dev eth0 ingress prio 2 u32 match u32 0 0 action mirred egress redirect dev shaper",
    )?;
    let _service = Service::start(cluster.host(ALPHA)?, Ipv4Addr::UNSPECIFIED.into())?;
    cluster.start_on(ALPHA)?;
    expect_answer(cluster.host(BETA)?)
}

#[test]
fn a_standby_that_shapes_through_ifb_reaches_the_vip() -> Result<()> {
    scenario(unwatched(), shaping_standby_reaches_the_vip)?;
    scenario(unwatched(), |cluster| {
        bpf::refuse_links()?;
        shaping_standby_reaches_the_vip(cluster)
    })
}

#[test]
fn doctor_reports_the_dnat_rule_through_which_a_standby_serves() -> Result<()> {
    scenario(unwatched(), |cluster| {
        cluster.start_on(ALPHA)?;
        let beta = cluster.host(BETA)?;
        let container = Netns::new("container")?;
        beta.ip(&format!(
            "link add docker0 up type veth peer name eth0 netns {}\naddress add 172.17.0.1/24 dev docker0",
            container.path().display()
        ))?;
        container
            .ip("link set eth0 up\naddress add 172.17.0.2/24 dev eth0\nroute add default via 172.17.0.1")?;
        let _service = Service::start(&container, Ipv4Addr::UNSPECIFIED.into())?;
        beta.sysctl("ipv4/conf/all/forwarding", "1")?;
        beta.nft("add table ip nat; add chain ip nat ports { type nat hook prerouting priority -100; }")?;
        beta.nft(&format!("add rule ip nat ports ip daddr 10.77.0.2 tcp dport {PORT} dnat to 172.17.0.2"))?;
        ensure!(!Report::collect(cluster, BETA)?.has("dnat", "warn", ""));
        beta.nft(&format!("add rule ip nat ports ip daddr {VIP} tcp dport {PORT} dnat to 172.17.0.2"))?;
        direct_to(cluster, BETA)?;
        expect_answer(cluster.host(CLIENT)?)?;
        Report::collect(cluster, BETA)?.expect("dnat", "warn", "10.77.0.100")
    })
}

#[test]
fn check_and_doctor_recognize_a_real_server() -> Result<()> {
    scenario(unwatched(), |cluster| {
        ensure!(!check(cluster, BETA)?.contains("direct routing"));
        make_real_server(cluster.host(BETA)?)?;
        let output = check(cluster, BETA)?;
        ensure!(output.contains("direct routing") && output.contains("xdp = \"off\""), "{output}");
        Report::collect(cluster, BETA)?.expect("ipvs", "warn", "10.77.0.100 is also on lo")
    })
}

#[test]
fn real_servers_answer_with_the_setting_that_check_names() -> Result<()> {
    scenario(Spec { monitored: false, ..separate_networks() }, |cluster| {
        edit_all(cluster, |text| {
            text.replace("xdp = \"auto\"", "xdp = \"off\"").replace("interface = \"eth0\"\n", "")
        })?;
        let mut services = Vec::new();
        for node in [ALPHA, BETA] {
            make_real_server(cluster.host(node)?)?;
            services.push(Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into())?);
            ensure!(!check(cluster, node)?.contains("direct routing"));
        }
        cluster.start()?;
        for holder in [ALPHA, BETA, ALPHA] {
            cluster.move_all_to(holder)?;
            assert_eq!(cluster.nodes_with_vip()?, [ALPHA, BETA]);
            ensure!(cluster.host(holder)?.ip_output(&["address", "show", "eth0"])?.contains("10.77.0.100/"));
            for node in [holder, cluster.other(holder)] {
                direct_to(cluster, node)?;
                // The old holder ends its connections some time after a switchover, so only connect.
                connect_from(cluster.host(CLIENT)?, 0, VIP.into(), TIMEOUT)?;
            }
        }
        Ok(())
    })
}

/// Sends datagrams to beta's closed gate, while `overtake` puts classifiers that decide nothing before it.
fn expect_tight_repairs(
    cluster: &mut Cluster,
    mut overtake: impl FnMut(&Netns) -> Result<()> + Send,
) -> Result<()> {
    cluster.start_on(ALPHA)?;
    let beta = cluster.host(BETA)?;
    let agent = cluster.agent(BETA)?;
    make_real_server(beta)?;
    direct_to(cluster, BETA)?;
    let receiver = beta.run(|| Ok(UdpSocket::bind((VIP, PORT))?))?;
    receiver.set_nonblocking(true)?;
    let sender = cluster.host(CLIENT)?.run(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    thread::scope(|scope| {
        let repairs = scope.spawn(|| {
            (1..=REPAIRS).try_for_each(|count| {
                overtake(beta)?;
                clock::wait_until("the repair", || {
                    Ok(agent.log().iter().filter(|line| line.contains("is attached again")).count() == count)
                })
            })
        });
        while !repairs.is_finished() {
            sender.send_to(&[0], (VIP, PORT))?;
        }
        repairs.join().unwrap()
    })?;
    ensure!(receiver.recv(&mut [0]).is_err(), "a datagram passed the closed gate");
    cluster.move_all_to(BETA)?;
    clock::wait_until("a datagram to pass the open gate", || {
        sender.send_to(&[0], (VIP, PORT))?;
        Ok(receiver.recv(&mut [0]).is_ok())
    })?;
    cluster.kill_agent(BETA)
}

#[test]
fn no_packet_passes_while_a_tcx_gate_is_repaired() -> Result<()> {
    scenario(Spec { monitored: false, ..separate_networks() }, |cluster| {
        let mut foreign = Vec::new();
        expect_tight_repairs(cluster, |host| {
            foreign.insert(0, ForeignProgram::first_classifier(host, "eth0", "someone_else")?);
            Ok(())
        })?;
        let foreign = foreign.iter().map(ForeignProgram::id).collect::<Result<Vec<_>>>()?;
        clock::wait_until("one gate, in front", || {
            Ok(classifiers(cluster.host(BETA)?, "eth0")?[1..] == foreign)
        })
    })
}

/// Replays the output of `tc monitor` for the ingress gate of `eth0`.
fn expect_a_filter_throughout(log: &str) -> Result<()> {
    let mut handles = BTreeSet::new();
    for line in log.lines().filter(|line| line.contains("dev eth0 ") && line.contains("xbeat_gate_in")) {
        let handle = line.split(' ').skip_while(|word| *word != "handle").nth(1);
        if line.starts_with("deleted") {
            handles.remove(&handle);
            ensure!(!handles.is_empty(), "the last filter of the gate was deleted: {log}");
        } else {
            handles.insert(handle);
        }
    }
    ensure!(!handles.is_empty(), "the monitor has missed the gate: {log}");
    Ok(())
}

#[test]
fn no_packet_passes_while_a_clsact_gate_is_repaired() -> Result<()> {
    scenario(Spec { monitored: false, ..separate_networks() }, |cluster| {
        bpf::refuse_links()?;
        // Datagrams can miss the short time between two netlink requests, but notifications cannot.
        let log = cluster.scratch().root().join("tc.log");
        let mut monitor =
            cluster.host(BETA)?.command("tc").arg("monitor").stdout(File::create(&log)?).spawn()?;
        expect_tight_repairs(cluster, |host| {
            tc(host, "filter add dev eth0 ingress prio 1 bpf bytecode 1,6\t0\t0\t0").map(drop)
        })?;
        monitor.kill()?;
        monitor.wait()?;
        expect_a_filter_throughout(&fs::read_to_string(log)?)?;
        let filters = tc(cluster.host(BETA)?, "filter show dev eth0 ingress")?;
        let is_gate =
            filters.lines().filter(|line| line.contains("handle")).map(|line| line.contains("xbeat_gate_in"));
        ensure!(is_gate.eq([true].into_iter().chain([false; REPAIRS])), "{filters}");
        Ok(())
    })
}
