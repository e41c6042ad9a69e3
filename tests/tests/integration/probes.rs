//! Tests the probes for faults that only other nodes can see: an address conflict, or an unreachable service.
//! Every node must report them.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use agent_tests::lab::connections::{Service, connect_from};
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::{Cluster, LinkSpec, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};

pub(crate) const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
/// A check of the port that [`Service`] listens on.
pub(crate) const CHECK: &str =
    "[[group.check]]\ntype = \"tcp\"\naddress = \"127.0.0.1:7080\"\nscope = \"every-node\"\n";
pub(crate) const DROP: &str = "\
add table inet lab
add chain inet lab input { type filter hook input priority 0; }
add rule inet lab input iifname eth0 tcp dport 7080 drop";

/// Before scaling, probes are 30 s apart, and a problem must be seen three times.
fn spec() -> Spec {
    Spec { time_scale: 10, ..Spec::with_witness() }
}

/// Waits until every node reports `wanted` among its problems, or no longer does.
fn wait_reported(cluster: &Cluster, wanted: &str, is_reported: bool) -> Result<()> {
    for node in 0..cluster.spec().nodes {
        let mut problems = String::new();
        let result = clock::wait_for("the probe result to be reported", TIMEOUT, || {
            problems = cluster.agent(node)?.status()?["problems"].to_string();
            Ok((problems.contains(wanted) == is_reported).then_some(()))
        });
        result.with_context(|| {
            format!("\"{wanted}\", {is_reported}: {} reports {problems}", cluster.name(node))
        })?;
    }
    Ok(())
}

/// Waits until each other node has probed the port of the service on `holder`.
pub(crate) fn wait_probed(cluster: &Cluster, holder: usize) -> Result<()> {
    let host = cluster.host(holder)?;
    host.nft("add table ip probes; add chain ip probes input { type filter hook input priority 0; }")?;
    for node in (0..cluster.spec().nodes).filter(|node| *node != holder) {
        let source = Port { host: node, bridge: 0 }.ipv4();
        host.nft(&format!(
            "add rule ip probes input ip saddr {source} tcp dport 7080 tcp flags syn counter"
        ))?;
    }
    clock::wait_until("probes of all other nodes", || {
        let listed = host.command("nft").args(["list", "table", "ip", "probes"]).output()?;
        Ok(!String::from_utf8(listed.stdout)?.contains("packets 0 "))
    })
}

fn alarms(cluster: &Cluster, node: usize) -> Result<String> {
    Ok(cluster.agent(node)?.status()?["alarms"].to_string())
}

#[test]
fn an_address_conflict_is_reported_on_every_node() -> Result<()> {
    scenario(spec(), |cluster| {
        let holder = cluster.start()?;
        let printer = Port { host: cluster.spec().router(), bridge: 0 };
        let (_, mac) = cluster.network().interface(printer)?;
        let host = cluster.host(printer.host)?;
        let own = Port { host: cluster.other(holder), bridge: 0 }.ipv4();
        ensure!(!alarms(cluster, 0)?.contains("web"), "{}", alarms(cluster, 0)?);
        for address in [ADDRESS, own.into()] {
            host.ip(&format!("addr add {address}/32 dev eth0"))?;
            wait_reported(cluster, &format!("another machine also uses {address}"), true)?;
            let problems = cluster.agent(0)?.status()?["problems"].to_string();
            ensure!(problems.contains(&mac) && alarms(cluster, 0)?.contains("web"), "{problems}");
            host.ip(&format!("addr del {address}/32 dev eth0"))?;
            wait_reported(cluster, "another machine also uses", false)?;
        }
        Ok(())
    })
}

#[test]
fn peers_detect_a_firewalled_service_port() -> Result<()> {
    let spec = Spec { group: CHECK.to_owned(), ..spec() };
    scenario(spec, |cluster| {
        let _services = [0, 1].map(|node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into()));
        let holder = cluster.start()?;
        // A node that has never reached the port reports nothing.
        wait_probed(cluster, holder)?;
        cluster.host(holder)?.nft(DROP)?;
        let wanted = format!("can no longer connect to {ADDRESS}:7080");
        wait_reported(cluster, &wanted, true)?;
        cluster.host(holder)?.nft("delete table inet lab")?;
        wait_reported(cluster, &wanted, false)
    })
}

/// The port was never reachable, so the others cannot distinguish a mistake from a port that is closed to
/// them. The node itself can.
#[test]
fn a_preexisting_firewall_is_reported() -> Result<()> {
    let spec = Spec { group: CHECK.to_owned(), monitored: false, ..spec() };
    scenario(spec, |cluster| {
        let _services = [0, 1].map(|node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into()));
        let _executors =
            (0..3).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        cluster.host(0)?.nft(DROP)?;
        cluster.start_on(0)?;
        let wanted = "drops connections to TCP port 7080 (nft table inet lab)";
        wait_reported(cluster, wanted, true)?;
        cluster.host(0)?.nft("delete table inet lab")?;
        wait_reported(cluster, wanted, false)
    })
}

/// NetworkManager and systemd-networkd check an address for conflicts before they add it, and the node is silent meanwhile.
#[test]
fn a_silent_node_gets_no_arp_probe_for_its_own_address() -> Result<()> {
    scenario(spec(), |cluster| {
        cluster.start()?;
        let port = Port { host: 1, bridge: 0 };
        // The kernel's own requests would pass for the agents'.
        let (address, (_, mac)) = (port.ipv4(), cluster.network().interface(port)?);
        for host in [0, 2, cluster.spec().nodes] {
            cluster
                .host(host)?
                .ip(&format!("neigh replace {address} lladdr {mac} dev eth0 nud permanent"))?;
        }
        let host = cluster.host(port.host)?;
        host.nft(&format!(
            "add table arp lab; add chain arp lab input {{ type filter hook input priority 0; }}
             add counter arp lab requests; add counter arp lab probes
             add rule arp lab input arp operation request arp daddr ip {address} counter name requests
             add rule arp lab input arp saddr ip 0.0.0.0 arp daddr ip {address} counter name probes"
        ))?;
        cluster.kill_agent(port.host)?;
        let host = cluster.host(port.host)?;
        let has_counted = |counter: &str| -> Result<bool> {
            let listed = host.command("nft").args(["list", "counter", "arp", "lab", counter]).output()?;
            ensure!(listed.status.success(), "there is no counter {counter}");
            Ok(!String::from_utf8(listed.stdout)?.contains("packets 0 "))
        };
        clock::wait_until("a liveness probe", || has_counted("requests"))?;
        ensure!(!has_counted("probes")?, "RFC 5227 calls that a conflict");
        Ok(())
    })
}

fn codes(cluster: &Cluster, node: usize) -> Result<Vec<String>> {
    let status = cluster.agent(node)?.status()?;
    let problems = status["problem_details"].as_array().context("no problems are listed")?;
    Ok(problems.iter().filter_map(|problem| Some(problem["code"].as_str()?.to_owned())).collect())
}

/// Counts the ARP packets that arrive at the client's host and match `rule`.
fn count_arp(cluster: &Cluster, name: &str, rule: &str) -> Result<impl Fn(&Cluster) -> Result<u64> + use<>> {
    let table = format!("arp {name}");
    cluster.host(cluster.spec().router())?.nft(&format!(
        "add table {table}; add chain {table} input {{ type filter hook input priority 0; }}; add rule {table} input {rule} counter"
    ))?;
    Ok(move |cluster: &Cluster| {
        let listed = cluster
            .host(cluster.spec().router())?
            .command("nft")
            .arg(format!("list table {table}"))
            .output()?;
        let listed = String::from_utf8(listed.stdout)?;
        Ok(listed
            .split_once("packets ")
            .and_then(|(_, rest)| rest.split(' ').next())
            .context("no counter")?
            .parse()?)
    })
}

#[test]
fn a_standby_in_the_wrong_vlan_is_a_warning_and_may_still_take_over() -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[1]), monitored: false, ..spec() }, |cluster| {
        let port = Port { host: 1, bridge: 0 }.name();
        cluster.network().filter(&[&format!("iifname {port} drop"), &format!("oifname {port} drop")])?;
        cluster.start_on(0)?;
        wait_reported(cluster, "beta cannot see 10.77.0.100 of web on eth0", true)?;
        assert_eq!(codes(cluster, 0)?[0], "vip_not_visible");
        assert_eq!(cluster.agent(0)?.status()?["groups"][0]["ready"][0], "beta");
        cluster.network().filter(&[])?;
        wait_reported(cluster, "cannot see", false)
    })
}

#[test]
fn a_firewall_that_admits_only_clients_is_no_problem_once_a_client_connects() -> Result<()> {
    scenario(Spec { group: CHECK.to_owned(), ..spec() }, |cluster| {
        let _services = [0, 1].map(|node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into()));
        let holder = cluster.start()?;
        wait_probed(cluster, holder)?;
        let client = Port { host: cluster.spec().nodes, bridge: 0 };
        cluster
            .host(holder)?
            .nft(&DROP.replace("tcp dport", &format!("ip saddr != {} tcp dport", client.ipv4())))?;
        wait_reported(cluster, "can no longer connect", true)?;
        // Without cgroup2 the agent lists connections once a second, so they must stay open.
        let mut connections = Vec::new();
        clock::wait_until("the probe failure to clear", || {
            connections.push(connect_from(cluster.host(client.host)?, 0, ADDRESS, TIMEOUT)?);
            clock::pause(Duration::from_millis(200))?;
            let codes = codes(cluster, holder)?;
            Ok(!codes.iter().any(|code| code == "port_unreachable" || code == "ports_admit_only_clients"))
        })?;
        wait_reported(cluster, "can no longer connect", false)
    })
}

/// A router of a private VLAN answers for the hosts that it knows, and not for unused addresses.
#[test]
fn proxy_arp_and_probes_are_not_address_conflicts() -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[0, 1]), monitored: false, ..spec() }, |cluster| {
        let router = cluster.host(cluster.spec().router())?;
        (1..=3).try_for_each(|host| router.ip(&format!("address add 10.77.0.{host}/32 dev lo")))?;
        router.sysctl("ipv4/conf/all/accept_local", "1")?;
        let own_probes = count_arp(cluster, "own", "arp saddr ip 0.0.0.0 arp daddr ip 10.77.0.1")?;
        let conflicts = count_arp(
            cluster,
            "others",
            "iifname eth0 arp saddr ip 0.0.0.0 arp daddr ip != 10.77.0.1-10.77.0.3",
        )?;
        cluster.start()?;
        clock::wait_until("enough probe rounds to confirm a fault", || Ok(own_probes(cluster)? > 8))?;
        ensure!(!codes(cluster, 0)?.contains(&"duplicate_address".to_owned()), "{:?}", codes(cluster, 0));
        assert_eq!(conflicts(cluster)?, 0);
        Ok(())
    })
}

#[test]
fn probes_can_be_turned_off() -> Result<()> {
    scenario(Spec { monitored: false, ..spec() }, |cluster| {
        cluster.edit_config(0, |text| text.replace("[runtime]\n", "[runtime]\nprobes = false\n"))?;
        let silent = count_arp(cluster, "silent", "arp saddr ip 0.0.0.0 arp daddr ip 10.77.0.1")?;
        let probing = count_arp(cluster, "probing", "arp saddr ip 0.0.0.0 arp daddr ip 10.77.0.2")?;
        cluster.start()?;
        clock::wait_until("two rounds of the other node", || Ok(probing(cluster)? >= 2))?;
        assert_eq!(silent(cluster)?, 0);
        Ok(())
    })
}
