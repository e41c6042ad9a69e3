//! Tests hosts as they are in production: other NIC drivers, routed links, bridges, hardened sysctls and many
//! interfaces.

mod containers;
mod gate_scope;
mod routers;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::connections::{Service, connect_from};
use agent_tests::lab::foreign_bpf::classifiers;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{Cluster, GROUP, LinkSpec, Policy, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::Value;

const ALPHA: usize = 0;
const BETA: usize = 1;
const VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const SECOND_VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 101);

fn unwatched() -> Spec {
    Spec { monitored: false, ..Spec::default() }
}

/// Clients are on bridge 0, heartbeats on bridge 1.
fn separate_networks() -> Spec {
    Spec { links: LinkSpec::on(&[1]), ..Spec::default() }
}

fn edit_all(cluster: &Cluster, change: impl Fn(String) -> String) -> Result<()> {
    (0..cluster.spec().nodes).try_for_each(|node| cluster.edit_config(node, &change))
}

fn ipv4_addresses(host: &Netns) -> Result<Vec<String>> {
    let listed = host.ip_output(&["-4", "-brief", "address", "show", "dev", "eth0"])?;
    let mut addresses: Vec<String> =
        listed.split_whitespace().skip(2).filter(|word| word.contains('/')).map(str::to_owned).collect();
    addresses.sort();
    Ok(addresses)
}

fn wait_addresses(host: &Netns, expected: &[&str]) -> Result<()> {
    let found = clock::wait_until("the addresses", || Ok(ipv4_addresses(host)? == expected));
    found.with_context(|| format!("{:?}, not {expected:?}", ipv4_addresses(host)))
}

fn problem(cluster: &Cluster, node: usize, code: &str) -> Result<Option<Value>> {
    let mut status = cluster.agent(node)?.status()?;
    let problems = status["problem_details"].as_array_mut().context("no problems are listed")?;
    Ok(problems.iter_mut().find(|problem| problem["code"] == code).map(Value::take))
}

/// Returns the output of `xbeat check` on a node's host.
fn check(cluster: &Cluster, node: usize) -> Result<String> {
    let mut command = cluster.host(node)?.command(xbeat_binary()?);
    let output = command.arg("check").arg(cluster.agent(node)?.config_path()).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Replaces `eth0` of a host by a macvlan, to test a driver other than veth.
pub(crate) fn use_macvlan(cluster: &Cluster, node: usize) -> Result<()> {
    let address = Port { host: node, bridge: 0 }.ipv4();
    cluster.host(node)?.ip(&format!(
        "address flush dev eth0\nlink set eth0 down\nlink set eth0 name lower up\n\
         link add link lower name eth0 type macvlan\naddress add {address}/24 dev eth0\nlink set eth0 up"
    ))
}

/// Detaching XDP resets most NICs, so a program that an earlier agent has left stays.
#[test]
fn an_inherited_xdp_program_stays_attached_even_across_a_stop() -> Result<()> {
    const PLAIN: &str = "interface = \"eth0\"\n";
    const GENERIC: &str = "xdp = \"generic\"\ninterface = \"eth0\"\n";
    scenario(unwatched(), |cluster| {
        use_macvlan(cluster, ALPHA)?;
        cluster.edit_config(ALPHA, |text| text.replacen(PLAIN, GENERIC, 1))?;
        cluster.start()?;
        cluster.kill_agent(ALPHA)?;
        cluster.edit_config(ALPHA, |text| text.replace(GENERIC, PLAIN))?;
        for _ in 0..2 {
            cluster.start_agent(ALPHA)?;
            cluster.wait_healthy()?;
            let interface = cluster.interface(ALPHA, "eth0")?;
            assert_eq!([&interface["receives"], &interface["receives_reason"]], ["generic", "inherited"]);
            cluster.agent_mut(ALPHA)?.stop(TIMEOUT)?;
            let link = cluster.host(ALPHA)?.ip_output(&["link", "show", "eth0"])?;
            ensure!(link.contains("xdp"), "the stop detached XDP");
        }
        Ok(())
    })
}

#[test]
fn by_default_no_interface_gets_xdp_and_a_link_may_choose_otherwise() -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[0, 1, 2]), ..unwatched() }, |cluster| {
        edit_all(cluster, |text| {
            text.replace("interface = \"eth1\"\n", "interface = \"eth1\"\nxdp = \"native\"\n")
                .replace("interface = \"eth2\"\n", "interface = \"eth2\"\nxdp = \"off\"\n")
        })?;
        cluster.start()?;
        for (index, expected) in
            [["tcx", "default"], ["native", "configured"], ["socket", "configured"]].into_iter().enumerate()
        {
            let interface = cluster.interface(ALPHA, &format!("eth{index}"))?;
            assert_eq!([&interface["receives"], &interface["receives_reason"]], expected);
            cluster.wait_link([ALPHA, BETA], index, "up")?;
        }
        ensure!(!cluster.host(ALPHA)?.ip_output(&["link", "show", "eth0"])?.contains("xdp"), "eth0 has XDP");
        assert_eq!(cluster.agent(ALPHA)?.status()?["gate"], "kernel");
        Ok(())
    })
}

#[test]
fn heartbeats_that_arrive_on_a_second_nic_count_and_are_reported() -> Result<()> {
    scenario(unwatched(), |cluster| {
        let switch = cluster.network().switch();
        let alpha = cluster.host(ALPHA)?;
        switch.ip(&format!("link add second type veth peer name eth9 address 02:00:00:00:09:01 netns {}\nlink set second master br0 up", alpha.path().display()))?;
        alpha.ip("link set eth9 up")?;
        alpha.sysctl("ipv4/conf/all/rp_filter", "0")?;
        alpha.sysctl("ipv4/conf/eth9/rp_filter", "0")?;
        let address = Port { host: ALPHA, bridge: 0 }.ipv4();
        cluster
            .host(BETA)?
            .ip(&format!("neighbor replace {address} lladdr 02:00:00:00:09:01 dev eth0 nud permanent"))?;
        cluster.start()?;
        let found = clock::wait_for("the note", TIMEOUT, || problem(cluster, ALPHA, "heartbeats_rerouted"))?;
        assert_eq!(found["details"]["interface"], "eth9");
        Ok(())
    })
}

#[test]
fn a_link_on_loopback_addresses_works_over_routed_uplinks() -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[1]), ..unwatched() }, |cluster| {
        for (node, peer) in [(ALPHA, BETA), (BETA, ALPHA)] {
            let gateway = Port { host: peer, bridge: 1 }.ipv4();
            cluster.host(node)?.ip(&format!(
                "link set lo up\naddress add 10.99.0.{}/32 dev lo\nroute add 10.99.0.{} via {gateway}",
                node + 1,
                peer + 1
            ))?;
        }
        edit_all(cluster, |text| {
            text.replace("interface = \"eth1\"\n", "").replace("\"10.77.1.", "\"10.99.0.")
        })?;
        cluster.start()?;
        assert_eq!(cluster.interface(ALPHA, "lo")?["receives_reason"], "any_interface");
        Ok(())
    })
}

/// As with IPsec, the program sees another packet than the socket does.
#[test]
fn heartbeats_that_bypass_the_ebpf_program_keep_the_peer_alive() -> Result<()> {
    scenario(unwatched(), |cluster| {
        cluster.start()?;
        let events = cluster.events(ALPHA)?;
        let from_ns = clock::now_ns();
        for (node, hook, from, to) in [(ALPHA, "prerouting", 1694, 694), (BETA, "output", 694, 1694)] {
            cluster.host(node)?.nft(&format!(
                "add table ip lab; add chain ip lab c {{ type filter hook {hook} priority -300; }}; add rule ip lab c udp dport {from} udp dport set {to}"
            ))?;
        }
        let received = || cluster.count(ALPHA, "xbeat_heartbeats_received_total", &[]);
        let before = received()?;
        clock::wait_until("heartbeats for two deadtimes", || Ok(received()? > before + 40.0))?;
        ensure!(
            events.find(from_ns, &[("event", "peer"), ("to", "dead")]).is_none(),
            "beta was declared dead"
        );
        Ok(())
    })
}

#[test]
fn a_peer_whose_heartbeats_are_lost_still_gets_every_heartbeat() -> Result<()> {
    scenario(Spec { nodes: 3, policy: Policy::Majority, ..unwatched() }, |cluster| {
        cluster.start()?;
        let port = Port { host: BETA, bridge: 0 }.name();
        cluster.network().filter(&[&format!("iifname {port} udp dport 694 drop")])?;
        cluster.wait_state(ALPHA, BETA, "dead", TIMEOUT)?;
        let events = cluster.events(BETA)?;
        let from_ns = clock::now_ns();
        let counts = || -> Result<[f64; 2]> {
            let sent = cluster.count(ALPHA, "xbeat_heartbeats_sent_total", &[])? / 2.0;
            Ok([sent, cluster.count(BETA, "xbeat_peer_heartbeats_total", &["peer=\"alpha\""])?])
        };
        let [sent, received] = counts()?;
        clock::wait_until("heartbeats for three deadtimes", || Ok(counts()?[0] > sent + 60.0))?;
        ensure!(counts()?[1] > received + 50.0, "alpha has slowed down");
        ensure!(
            events.find(from_ns, &[("event", "peer"), ("to", "dead")]).is_none(),
            "beta declared a peer dead"
        );
        Ok(())
    })
}

#[test]
fn a_virtual_ip_alone_in_its_network_has_its_prefix_and_answers_with_arp_ignore_2() -> Result<()> {
    scenario(separate_networks(), |cluster| {
        for node in [ALPHA, BETA] {
            cluster.host(node)?.ip("address flush dev eth0")?;
            cluster.host(node)?.sysctl("ipv4/conf/all/arp_ignore", "2")?;
        }
        let holder = cluster.start()?;
        wait_addresses(cluster.host(holder)?, &["10.77.0.100/24"])?;
        cluster.kill_agent(holder)?;
        cluster.wait_service_from(cluster.other(holder), TIMEOUT)
    })
}

#[test]
fn removing_a_virtual_ip_removes_no_other_address() -> Result<()> {
    scenario(Spec { monitored: false, ..separate_networks() }, |cluster| {
        let mail = format!(
            "[[group]]\nname = \"mail\"\n[[group.resource]]\naddress = \"{SECOND_VIP}/24\"\ninterface = \"eth0\"\n[control]"
        );
        edit_all(cluster, |text| text.replace("[control]", &mail))?;
        cluster.host(ALPHA)?.ip("address flush dev eth0")?;
        for conf in ["all", "eth0"] {
            cluster.host(ALPHA)?.sysctl(&format!("ipv4/conf/{conf}/promote_secondaries"), "0")?;
        }
        cluster.start_on(ALPHA)?;
        let (alpha, events) = (cluster.host(ALPHA)?, cluster.events(ALPHA)?);
        let from_ns = clock::now_ns();
        // Either may be the primary.
        for (leaves, stays) in [(GROUP, "10.77.0.101/24"), ("mail", "10.77.0.100/24")] {
            wait_addresses(alpha, &["10.77.0.100/24", "10.77.0.101/24"])?;
            cluster.agent(BETA)?.cli(&["takeover", leaves])?;
            assert_eq!(ipv4_addresses(alpha)?, [stays]);
            cluster.agent(ALPHA)?.cli(&["takeover", leaves])?;
        }
        let added = events
            .since(from_ns)
            .iter()
            .filter(|event| event.has(&[("event", "address"), ("to", "added")]))
            .count();
        ensure!(added <= 2, "an address vanished, and was added again");

        alpha.ip("address add 10.77.0.1/24 dev eth0")?;
        wait_addresses(alpha, &["10.77.0.1/24", "10.77.0.100/32", "10.77.0.101/32"])?;
        ensure!(
            alpha.ip_output(&["route", "get", "10.77.0.77"])?.contains("src 10.77.0.1 "),
            "the node uses a virtual IP as its source address"
        );
        cluster.agent(BETA)?.cli(&["takeover", "--all"])?;
        wait_addresses(alpha, &["10.77.0.1/24"])
    })
}

#[test]
fn a_pulled_cable_moves_the_group_although_a_guest_keeps_the_bridge_up() -> Result<()> {
    scenario(Spec { monitored: false, ..separate_networks() }, |cluster| {
        cluster.host(ALPHA)?.ip(
            "link add br0 up type bridge\nlink add tap up master br0 type veth peer name guest\nlink set guest up\n\
             address flush dev eth0\nlink set eth0 master br0\naddress add 10.77.0.1/24 dev br0",
        )?;
        cluster.start_on(ALPHA)?;
        let _service = Service::start(cluster.host(BETA)?, Ipv4Addr::UNSPECIFIED.into())?;
        cluster.network().cut(Port { host: ALPHA, bridge: 0 })?;
        clock::wait_until("the group on beta", || Ok(cluster.nodes_with_vip()? == [BETA]))?;
        connect_from(cluster.host(cluster.spec().nodes)?, 0, IpAddr::V4(VIP), TIMEOUT).map(drop)
    })
}

#[test]
fn carrier_loss_fails_over_before_the_deadtime() -> Result<()> {
    let deadtime = Duration::from_secs(4);
    scenario(Spec { links: LinkSpec::on(&[0, 1]), deadtime, ..unwatched() }, |cluster| {
        cluster.start_on(ALPHA)?;
        let events = cluster.events(ALPHA)?;
        let from_ns = clock::now_ns();
        cluster.network().cut(Port { host: ALPHA, bridge: 0 })?;
        let stopping = events.wait(from_ns, &[("event", "group"), ("to", "stopping")], TIMEOUT)?;
        let down = events.wait(from_ns, &[("event", "interface"), ("to", "down")], TIMEOUT)?;
        ensure!(stopping.at_ns < down.at_ns + clock::ns(deadtime), "the holder waited for the deadtime");
        clock::wait_until("the group on beta", || Ok(cluster.nodes_with_vip()? == [BETA]))
    })
}

/// Gives `node` the interfaces `near0`, `far0` and so on. The test must end with [`delete_veth_pairs`].
fn add_veth_pairs(cluster: &Cluster, node: usize, pairs: usize) -> Result<()> {
    let lines = (0..pairs).map(|pair| format!("link add near{pair} type veth peer name far{pair}\n"));
    cluster.host(node)?.ip(&lines.collect::<String>())
}

/// Deletes them one by one. Gates that are released together queue up for the RTNL lock, which all namespaces share.
/// The agents of other tests then cannot add a VIP for seconds.
fn delete_veth_pairs(cluster: &Cluster, node: usize, pairs: usize) -> Result<()> {
    let lines = (0..pairs).map(|pair| format!("link delete near{pair}\n"));
    cluster.host(node)?.ip(&lines.collect::<String>())
}

/// Each gate takes four open files.
fn many_interfaces(pairs: usize) -> Result<()> {
    scenario(Spec { runtime: "gate_exclude = [\"guest*\"]\n".to_owned(), ..unwatched() }, |cluster| {
        add_veth_pairs(cluster, ALPHA, pairs)?;
        cluster.host(ALPHA)?.ip("link add guest0 type veth peer name guest1")?;
        let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, 1024, hard_limit)?;
        cluster.start_on(ALPHA)?;
        let last = format!("near{}", pairs - 1);
        let is_gated = || Ok((classifiers(cluster.host(ALPHA)?, &last)?.len() == 1).then_some(()));
        clock::wait_every(
            Duration::from_millis(200),
            "the gate on the last interface",
            3 * TIMEOUT,
            is_gated,
        )?;
        clock::wait_until("a complete gate", || Ok(problem(cluster, BETA, "gate_incomplete")?.is_none()))?;
        assert_eq!(classifiers(cluster.host(ALPHA)?, "guest0")?, [0; 0]);
        cluster.agent(ALPHA)?.cli(&["restart", "--wait"])?;
        ensure!(cluster.wait_healthy()? == ALPHA, "the restart moved the group");
        cluster.edit_config(ALPHA, |text| text.replace("guest*", "near*"))?;
        cluster.agent(ALPHA)?.cli(&["reload"])?;
        let is_free = || Ok(classifiers(cluster.host(ALPHA)?, "near0")?.is_empty().then_some(()));
        clock::wait_every(Duration::from_millis(200), "the gate to be detached", 3 * TIMEOUT, is_free)?;
        ensure!(cluster.wait_healthy()? == ALPHA, "the reload moved the group");
        cluster.agent_mut(ALPHA)?.stop(TIMEOUT)?;
        delete_veth_pairs(cluster, ALPHA, pairs)
    })
}

/// Tests that run alone, because the agent's stop releases all gates at once.
mod timing {
    #[test]
    fn all_interfaces_are_gated_beyond_the_open_file_limit() -> anyhow::Result<()> {
        super::many_interfaces(150)
    }
}

mod large {
    #[test]
    fn two_thousand_interfaces_all_get_the_gate() -> anyhow::Result<()> {
        super::many_interfaces(1000)
    }
}
