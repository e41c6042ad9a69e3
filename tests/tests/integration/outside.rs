//! What only others can see: another machine has an address of the cluster, or nobody gets through to the service. Every node says so.

use std::net::{IpAddr, Ipv4Addr};

use agent_tests::lab::connections::Service;
use agent_tests::lab::executor::Background;
use agent_tests::lab::{Cluster, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
/// As [`Service`] has it.
const CHECK: &str = "[[group.check]]\ntype = \"tcp\"\naddress = \"127.0.0.1:7080\"\nscope = \"every-node\"\n";
const DROP: &str = "\
add table inet lab
add chain inet lab input { type filter hook input priority 0; }
add rule inet lab input iifname eth0 tcp dport 7080 drop";

/// In true time, probes are 30 s apart, and a problem must be seen three times.
fn spec() -> Spec {
    Spec { time_scale: 10, ..Spec::with_witness() }
}

/// Waits until each node says this among its problems, or no longer does.
fn wait_told(cluster: &Cluster, wanted: &str, is_told: bool) -> Result<()> {
    for node in 0..cluster.spec().nodes {
        let mut problems = String::new();
        let told = clock::wait_for("what is seen from outside to be told", TIMEOUT, || {
            problems = cluster.agent(node)?.status()?["problems"].to_string();
            Ok((problems.contains(wanted) == is_told).then_some(()))
        });
        told.with_context(|| format!("\"{wanted}\", {is_told}: {} says {problems}", cluster.name(node)))?;
    }
    Ok(())
}

/// Waits until each other node has probed the port of the service on `holder`.
fn wait_probed(cluster: &Cluster, holder: usize) -> Result<()> {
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
fn another_machine_with_an_address_of_the_cluster_is_named_on_every_node() -> Result<()> {
    scenario(spec(), |cluster| {
        let holder = cluster.start()?;
        let printer = Port { host: cluster.spec().router(), bridge: 0 };
        let (_, mac) = cluster.network().interface(printer)?;
        let host = cluster.host(printer.host)?;
        let own = Port { host: cluster.other(holder), bridge: 0 }.ipv4();
        ensure!(!alarms(cluster, 0)?.contains("web"), "{}", alarms(cluster, 0)?);
        for address in [ADDRESS, own.into()] {
            host.ip(&format!("addr add {address}/32 dev eth0"))?;
            wait_told(cluster, &format!("Another machine also has {address}"), true)?;
            let told = cluster.agent(0)?.status()?["problems"].to_string();
            ensure!(told.contains(&mac) && alarms(cluster, 0)?.contains("web"), "{told}");
            host.ip(&format!("addr del {address}/32 dev eth0"))?;
            wait_told(cluster, "Another machine also has", false)?;
        }
        Ok(())
    })
}

#[test]
fn a_firewall_before_the_port_of_the_service_is_seen_by_the_others() -> Result<()> {
    let spec = Spec { group: CHECK.to_owned(), ..spec() };
    scenario(spec, |cluster| {
        let _services = [0, 1].map(|node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into()));
        let holder = cluster.start()?;
        // A node that has never reached the port reports nothing.
        wait_probed(cluster, holder)?;
        cluster.host(holder)?.nft(DROP)?;
        let wanted = format!("can no longer connect to {ADDRESS}:7080");
        wait_told(cluster, &wanted, true)?;
        cluster.host(holder)?.nft("delete table inet lab")?;
        wait_told(cluster, &wanted, false)
    })
}

/// Nobody has ever reached the port, so the others cannot tell a mistake from a port that is not for them. The node itself can.
#[test]
fn a_firewall_that_was_there_before_the_agent_is_told() -> Result<()> {
    let spec = Spec { group: CHECK.to_owned(), watched: false, ..spec() };
    scenario(spec, |cluster| {
        let _services = [0, 1].map(|node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into()));
        let _executors =
            (0..3).map(|node| Background::of(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        cluster.host(0)?.nft(DROP)?;
        cluster.start_on(0)?;
        let wanted = "drops connections to TCP port 7080 (nft table inet lab)";
        wait_told(cluster, wanted, true)?;
        cluster.host(0)?.nft("delete table inet lab")?;
        wait_told(cluster, wanted, false)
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
        clock::wait_until("a question whether the machine is up", || has_counted("requests"))?;
        ensure!(!has_counted("probes")?, "RFC 5227 calls that a conflict");
        Ok(())
    })
}
