//! Tests the setups in docs/guides, using the files on those pages.

use std::time::Duration;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::client::{Client, MEDIUM};
use agent_tests::lab::clock;
use agent_tests::lab::connections::{BusyClient, Service};
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::{install, wait_for_group};
use agent_tests::lab::netns::Netns;
use agent_tests::lab::network::{Network, Port};
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const CLUSTER: &str = include_str!("../../../docs/guides/cluster.md");
const FIREWALL: &str = include_str!("../../../docs/guides/firewall.md");
const VIRTUAL_MAC: &str = include_str!("../../../docs/guides/virtual-mac.md");
/// Addresses of the page, and those of the laboratory.
const NETWORKS: [(&str, &str); 2] = [("10.0.0.", "10.77.0."), ("198.51.100.", "10.77.1.")];
/// An address in the external network.
const SERVER: &str = "10.77.1.5";

/// Returns the guide's first code block in this language, with the laboratory's addresses.
fn file(guide: &str, language: &str) -> Result<String> {
    let rest = guide.split_once(&format!("```{language}\n")).map(|(_, rest)| rest);
    let file = rest.and_then(|rest| rest.split_once("```")).map(|(file, _)| file.to_owned());
    let file = file.with_context(|| format!("the page has no file in {language}"))?;
    Ok(NETWORKS.iter().fold(file, |file, (page, laboratory)| file.replace(page, laboratory)))
}

/// Returns the base configuration, followed by the guide's tables.
fn config(guide: &str) -> Result<String> {
    Ok(file(CLUSTER, "toml")? + &file(guide, "toml")?)
}

/// The two addresses by which conntrackd reaches the other machine, in this order.
fn own_and_other(own: u8, other: u8) -> String {
    format!("IPv4_address 10.77.0.{own}\n    IPv4_Destination_Address 10.77.0.{other}")
}

fn firewall(network: &Network, host: usize) -> Result<Systemd> {
    let host = network.host(host)?;
    host.sysctl("ipv4/ip_forward", "1")?;
    let machine = Systemd::boot_with_services_on(host)?;
    let mut conntrackd = file(FIREWALL, "conntrackd")?;
    if host.name() == "beta" {
        ensure!(conntrackd.contains(&own_and_other(1, 2)), "the page has other addresses: {conntrackd}");
        conntrackd = conntrackd.replace(&own_and_other(1, 2), &own_and_other(2, 1));
    }
    machine.write("/etc/conntrackd/conntrackd.conf", &conntrackd)?;
    machine.write("/etc/nftables.conf", &file(FIREWALL, "nftables")?)?;
    machine.write("/etc/systemd/system/conntrack-primary.service", &file(FIREWALL, "systemd")?)?;
    install(&machine, &config(FIREWALL)?)?;
    machine.exec(&["systemctl", "restart", "nftables", "conntrackd"])?;
    machine.exec(&["systemctl", "start", "xbeat"])?;
    Ok(machine)
}

#[test]
fn connections_through_a_firewall_outlive_its_machine() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let network = Network::new(&["alpha", "beta", "gamma", "client", "server"], 2)?;
    let (client, server) = (network.host(3)?, network.host(4)?);
    client.ip("link set eth1 down\nroute add default via 10.77.0.254")?;
    server.ip("link set eth0 down")?;
    let alpha = firewall(&network, 0)?;
    let beta = firewall(&network, 1)?;
    let gamma = Systemd::boot_bare_on(network.host(2)?)?;
    install(&gamma, &config(FIREWALL)?)?;
    gamma.exec(&["systemctl", "start", "xbeat"])?;
    let is_pair = |group: &serde_json::Value| group["owner"].is_string() && group["ready"][0].is_string();
    if wait_for_group(&gamma, "a pair of firewalls", is_pair)?["owner"] != "alpha" {
        // On a busy machine, alpha may have started later than beta was willing to wait.
        alpha.exec(&["xbeat", "takeover", "--all"])?;
    }
    let is_safe = |group: &serde_json::Value| group["owner"] == "alpha" && group["ready"][0] == "beta";
    wait_for_group(&gamma, "alpha to have it", is_safe)?;

    let _service = Service::start(server, "0.0.0.0".parse()?)?;
    let asking = BusyClient::start(client, SERVER.parse()?, Duration::from_millis(20))?;
    let answered_since = |from_ns: u64| {
        let is_answer = |question: &agent_tests::lab::connections::Request| question.answered_ns.is_some();
        asking.since(from_ns).iter().filter(|question| is_answer(question)).count()
    };
    let is_known = || {
        let known = beta.exec(&["conntrackd", "-e"])?;
        Ok((answered_since(0) > 10 && known.contains(SERVER)).then_some(()))
    };
    clock::wait_for("beta to know the connection", TIMEOUT, is_known)?;

    // The kernel of a machine that dies forwards nothing any more.
    let died_ns = clock::now_ns();
    for bridge in 0..network.bridges() {
        network.cut(Port { host: 0, bridge })?;
    }
    drop(alpha);
    wait_for_group(&beta, "beta to take over", |group| group["state"] == "serving")?;
    let served_ns = clock::now_ns();
    clock::wait_for("answers", TIMEOUT, || Ok((answered_since(served_ns) > 10).then_some(())))?;
    ensure!(asking.lost(0) == 0, "the connection has ended: {:?}", asking.since(died_ns));
    println!("the connection paused for {:.0} ms", asking.longest_gap_ms(0));
    Ok(())
}

/// Runs the commands of the guide's unit. They run in the host's namespace, because a machine's `/proc/sys` is read-only.
fn create_macvlan(host: &Netns) -> Result<()> {
    let unit = file(VIRTUAL_MAC, "systemd")?;
    for command in unit.lines().filter_map(|line| line.strip_prefix("ExecStart=")) {
        let output = host.command("sh").args(["-ec", command]).output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
    }
    Ok(())
}

fn start_virtual_mac_node(host: &Netns) -> Result<Systemd> {
    let machine = Systemd::boot_bare_on(host)?;
    install(&machine, &config(VIRTUAL_MAC)?)?;
    machine.exec(&["systemctl", "start", "xbeat"])?;
    Ok(machine)
}

/// Waits until the machine serves the group, and checks that the client's next answer comes from `node`.
fn expect_served_by(machine: &Systemd, node: u8, client: &Client) -> Result<()> {
    wait_for_group(machine, "the new holder to serve", |group| group["state"] == "serving")?;
    let answer = client.wait_answer()?;
    ensure!(answer.node == node, "node {node} is the holder, but the client got {answer:?}");
    Ok(())
}

#[test]
fn a_client_with_a_static_arp_entry_follows_a_virtual_mac() -> Result<()> {
    const VIP: &str = "10.77.0.100";
    const MAC: &str = "02:00:00:00:01:64";

    if privileged::skip() {
        return Ok(());
    }
    let network = Network::new(&["alpha", "beta", "gamma", "client"], 1)?;
    create_macvlan(network.host(0)?)?;
    create_macvlan(network.host(1)?)?;
    let alpha = start_virtual_mac_node(network.host(0)?)?;
    let beta = start_virtual_mac_node(network.host(1)?)?;
    let gamma = start_virtual_mac_node(network.host(2)?)?;
    wait_for_group(&gamma, "a holder and a standby", |group| {
        group["progress"] == "serving" && group["ready"][0].is_string()
    })?;
    // On a busy host, beta may have won the first election.
    alpha.exec(&["xbeat", "takeover", "--all"])?;
    wait_for_group(&alpha, "beta to be ready", |group| group["ready"][0] == "beta")?;

    let vip = VIP.parse()?;
    let _alpha_echo = Echo::start(network.host(0)?, 0, vip)?;
    let _beta_echo = Echo::start(network.host(1)?, 1, vip)?;
    let client_host = network.host(3)?;
    let client = Client::start(client_host, vip, MEDIUM)?;
    expect_served_by(&alpha, 0, &client)?;
    let neighbor = client_host.ip_output(&["neighbor", "show", VIP])?;
    ensure!(neighbor.contains(MAC), "the virtual IP does not resolve to the virtual MAC: {neighbor}");
    // From now on, the client ignores gratuitous ARP.
    client_host.ip(&format!("neighbor replace {VIP} lladdr {MAC} dev eth0 nud permanent"))?;

    let mut commands = VIRTUAL_MAC.lines().filter_map(|line| line.strip_prefix("alpha# "));
    let switchover = commands.next_back().context("the guide has no switchover")?;
    alpha.exec(&["sh", "-ec", switchover])?;
    expect_served_by(&beta, 1, &client)?;

    network.cut(Port { host: 1, bridge: 0 })?;
    expect_served_by(&alpha, 0, &client)
}
