//! Tests nodes that are routers and firewalls: link-local gateways, router advertisements, and multicast.

use std::fs;
use std::net::Ipv6Addr;

use agent_tests::lab::{Cast, Cluster, LinkSpec, Port, Spec, clock, scenario};
use anyhow::{Result, ensure};
use nix::mount::{MsFlags, mount};

use super::{ALPHA, BETA, check, edit_all, unwatched};
use crate::doctor::Report;

/// Returns whether a node answers the client's ping to `fe80::1` on a bridge.
fn answers(cluster: &Cluster, port: Port) -> Result<bool> {
    let client = cluster.host(cluster.spec().nodes)?;
    let (_, mac) = cluster.network().interface(port)?;
    let interface = port.interface();
    client.ip(&format!("neighbor replace fe80::1 lladdr {mac} dev {interface} nud permanent"))?;
    Ok(client
        .command("ping")
        .args(["-c1", "-W1", &format!("fe80::1%{interface}")])
        .output()?
        .status
        .success())
}

#[test]
fn one_link_local_gateway_fails_over_on_two_interfaces() -> Result<()> {
    scenario(Spec { links: LinkSpec::on(&[0, 1]), ..Spec::with_witness() }, |cluster| {
        let gateways = ["eth0", "eth1"]
            .map(|name| format!("[[group.resource]]\naddress = \"fe80::1/64\"\ninterface = \"{name}\"\n"));
        edit_all(cluster, |text| text.replace("[control]", &(gateways.concat() + "[control]")))?;
        cluster.start_on(ALPHA)?;
        cluster.agent(ALPHA)?.cli(&["reload"])?;
        for bridge in [0, 1] {
            clock::wait_until("alpha to answer", || answers(cluster, Port { host: ALPHA, bridge }))?;
        }
        assert_eq!(cluster.count(ALPHA, "xbeat_address_ready", &["fe80::1"])?, 1.0);
        cluster.kill_agent(ALPHA)?;
        for bridge in [0, 1] {
            clock::wait_until("beta to answer", || answers(cluster, Port { host: BETA, bridge }))?;
            ensure!(!answers(cluster, Port { host: ALPHA, bridge })?, "both answer on bridge {bridge}");
        }
        Ok(())
    })
}

#[test]
fn a_dnsmasq_constructor_that_depends_on_a_vip_is_reported() -> Result<()> {
    let vip = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100);
    scenario(Spec { addresses: vec![vip.into()], ..unwatched() }, |cluster| {
        // The cluster's mount namespace keeps this from the host.
        let etc = cluster.scratch().root().join("etc");
        fs::create_dir_all(etc.join("dnsmasq.d"))?;
        fs::write(etc.join("dnsmasq.d/lan"), "dhcp-range=::,constructor:eth*,ra-only\n")?;
        let layers = format!("lowerdir={}:/etc", etc.display());
        mount(Some("overlay"), "/etc", Some("overlay"), MsFlags::MS_RDONLY, Some(layers.as_str()))?;
        ensure!(!check(cluster, ALPHA)?.contains("dnsmasq"), "the node's own address provides the prefix");
        cluster.host(ALPHA)?.ip("address del fd77::1/64 dev eth0")?;
        let output = check(cluster, ALPHA)?;
        ensure!(output.contains("dhcp-range=fd77::,ra-only"), "{output}");
        Report::collect(cluster, ALPHA)?.expect("dnsmasq", "warn", "no prefix for fd77::100")
    })
}

#[test]
fn doctor_names_a_firewall_that_drops_igmp_or_mld() -> Result<()> {
    let links = [false, true].map(|ipv6| LinkSpec { bridge: 0, cast: Cast::Multicast, ipv6 }).to_vec();
    scenario(Spec { links, ..unwatched() }, |cluster| {
        let beta = cluster.host(BETA)?;
        beta.nft(
            "add table inet lab; add chain inet lab in { type filter hook input priority 0; policy drop; }",
        )?;
        for (rule, expected) in [
            ("add rule inet lab in udp dport 694 accept", [true, true]),
            (
                "add rule inet lab in ip protocol igmp accept; add rule inet lab in icmpv6 type { 130, 131, 143 } accept",
                [false, false],
            ),
            (
                "add chain inet lab out { type filter hook output priority 0; ip protocol igmp drop; }",
                [true, false],
            ),
        ] {
            beta.nft(rule)?;
            let report = Report::collect(cluster, BETA)?;
            assert_eq!(["IGMP", "MLD"].map(|name| report.has("firewall", "warn", name)), expected, "{rule}");
        }
        Ok(())
    })
}
