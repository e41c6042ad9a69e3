//! Tests other kinds of BGP peering than the guide's first, and changes of it.

use std::net::IpAddr;

use agent_tests::lab::routed::{
    Fault, Racks, Routing, Software, VIP, VIP_6, for_rack, scenario, section_block,
};
use agent_tests::lab::{Code, Nodes as _, Spec, clock};
use anyhow::{Result, ensure};

use crate::routed::{bird, fail_over, frr, spec};
use crate::routed_sessions::run;

fn replace_bgp(config: &str, section: &str) -> String {
    let old = config.find("[bgp]").unwrap_or(0)..config.find("[[group]]").unwrap_or(0);
    config.replace(&config[old], section)
}

#[test]
fn a_router_that_refuses_a_second_family_gets_only_one() -> Result<()> {
    let edits = &[
        ("10.1.0.2 passive", "10.1.0.2 passive\n neighbor 10.1.0.2 strict-capability-match"),
        ("  neighbor 10.1.0.2 activate\n", ""),
    ];
    scenario(spec(), Routing { edits, ..frr() }, |racks| racks.start().map(drop))
}

#[test]
fn the_router_receives_end_of_rib_for_both_families() -> Result<()> {
    scenario(spec(), frr(), |racks| {
        racks.start()?;
        for family in ["IPv4", "IPv6"] {
            let line = format!("rcvd End-of-RIB for {family} Unicast from 10.1.0.2");
            clock::wait_until(&line, || Ok(racks.fabric.routers[0].log().contains(&line)))?;
        }
        Ok(())
    })
}

#[test]
fn a_reload_that_resets_the_holders_session_is_reported_before_and_after() -> Result<()> {
    const NOTE: &str = "clients have no route until it is back";
    scenario(spec(), bird(), |racks| {
        let holder = racks.start()?;
        for (node, from, to, is_reported) in [
            (holder, "[bgp]", "[bgp]\ncommunities = ['65000:1']", false),
            (1 - holder, "'600s'", "'500s'", false),
            (holder, "'600s'", "'500s'", true),
        ] {
            racks.cluster.edit_config(node, |text| text.replace(from, to))?;
            racks.cluster.wait_problem(node, Code::FileNotReloaded)?;
            let agent = racks.cluster.agent(node)?;
            let problems = agent.status()?["problem_details"].to_string();
            ensure!(problems.contains("bgp_reset_pending") == is_reported, "{problems}");
            let output = agent.cli(&["reload"])?;
            ensure!(output.contains(NOTE) == is_reported, "{output}");
        }
        Ok(())
    })
}

#[test]
fn the_guides_routers_pass_the_other_routes_of_a_fabric() -> Result<()> {
    let birds = &[(
        "protocol bgp xbeat",
        "protocol static { ipv4; route 10.1.0.99/32 blackhole; }\nprotocol bgp xbeat",
    )];
    let frrs = &[(
        " address-family ipv4 unicast",
        " no bgp network import-check\n address-family ipv4 unicast\n  network 10.1.0.99/32",
    )];
    for routing in [Routing { edits: birds, ..bird() }, Routing { edits: frrs, ..frr() }] {
        scenario(spec(), routing, |racks| {
            clock::wait_until("the first rack's route in the second", || {
                Ok(!racks.fabric.routers[1].kernel_route(IpAddr::from([10, 1, 0, 99]))?.is_empty())
            })
        })?;
    }
    Ok(())
}

fn dual_stack() -> Spec {
    Spec { addresses: vec![VIP, VIP_6], ..spec() }
}

/// Waits until the spine sends both virtual IPs only to the rack of `node`.
fn wait_spine_routes(racks: &Racks, node: usize) -> Result<()> {
    clock::wait_until("the spine's routes", || {
        let routes = racks.fabric.spine.kernel_route(VIP)? + &racks.fabric.spine.kernel_route(VIP_6)?;
        Ok(routes.matches("dev down").count() == 2
            && routes.matches(&format!("dev down{}", node + 1)).count() == 2)
    })
}

/// Fails over after a hang and after a dead machine, which both leave a stale route.
fn outbid_both_families(racks: &mut Racks) -> Result<()> {
    let mut old = racks.start()?;
    let report = run(racks, old, &["doctor", "--json"])?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    let findings = report["findings"].as_array().into_iter().flatten();
    let statuses: Vec<_> =
        findings.filter(|finding| finding["check"] == "bgp").map(|finding| &finding["status"]).collect();
    ensure!(statuses == ["ok"], "{report}");
    let checked = run(racks, old, &["check"])?;
    ensure!(!checked.contains("this machine does not have"), "{checked}");
    for fault in [Fault::Hang, Fault::Dead] {
        wait_spine_routes(racks, old)?;
        let new = fail_over(racks, fault, old)?;
        wait_spine_routes(racks, new)?;
        racks.recover(fault, old)?;
        old = racks.wait_steady()?;
    }
    Ok(())
}

fn peer_with_a_daemon_on_the_node(software: Software, language: &str) -> Result<()> {
    const HEADING: &str = "## A node that already runs BIRD or FRR";
    // Any stale route outlasts the test's timeouts.
    let edits = &[("10.1.0.2 as 65100;", "10.1.0.2 as 65101; hold time 600;")];
    scenario(dual_stack(), Routing { edits, ..bird() }, |racks| {
        let section =
            section_block(HEADING, "toml")?.replace("[bgp]", "[bgp]\nhold_time = '600s'\nbid_time = '0s'");
        for node in 0..3 {
            racks.cluster.edit_config(node, |text| replace_bgp(&text, &section))?;
        }
        let mut daemons = Vec::new();
        for node in 0..2 {
            let directory = racks.cluster.scratch().root().join(format!("daemon{node}"));
            software.configure(&directory, &for_rack(node, section_block(HEADING, language)?))?;
            daemons.push(software.start(racks.cluster.host(node)?, &directory)?);
        }
        outbid_both_families(racks)
    })
}

#[test]
fn a_node_that_runs_bird() -> Result<()> {
    peer_with_a_daemon_on_the_node(Software::Bird, "bird")
}

#[test]
fn a_node_that_runs_frr() -> Result<()> {
    peer_with_a_daemon_on_the_node(Software::Frr, "frr")
}

#[test]
fn unnumbered_peering_with_frr() -> Result<()> {
    const LINE: &str = " neighbor rack interface v6only remote-as 65100\n";
    assert_eq!(section_block("## Unnumbered peering", "frr")?, LINE);
    let edits = &[(" neighbor 10.1.0.2 remote-as 65100\n", LINE), ("10.1.0.2", "rack")];
    scenario(dual_stack(), Routing { routers: "['eth0']", edits, ..frr() }, |racks| {
        for node in 0..2 {
            let commands = "addr add 10.1.0.2/32 dev lo\naddr del 10.1.0.2/24 dev eth0\n\
                            route replace 0.0.0.0/0 via inet6 fe80::1 dev eth0";
            racks.cluster.host(node)?.ip(&for_rack(node, commands))?;
        }
        outbid_both_families(racks)?;
        let holder = racks.wait_steady()?;
        racks.cluster.agent(holder)?.cli(&["restart"])?;
        racks.wait_steady()?;
        ensure!(racks.session(holder, 0)?["established_count"] == 1, "the restart reset the session");

        // The switch is replaced by one with another address.
        let router = &mut racks.fabric.routers[1 - holder];
        router.kill()?;
        router.netns.ip("addr add fe80::99/64 dev rack nodad\naddr del fe80::1/64 dev rack")?;
        racks.cluster.host(1 - holder)?.ip("route replace 0.0.0.0/0 via inet6 fe80::99 dev eth0")?;
        clock::wait_until("the session to end", || {
            Ok(racks.session(1 - holder, 0)?["state"] != "established")
        })?;
        racks.fabric.routers[1 - holder].start()?;
        racks.wait_steady().map(drop)
    })
}

#[test]
fn an_unnumbered_router_that_sends_no_advertisements_is_reported() -> Result<()> {
    scenario(spec(), Routing { routers: "['10.1.0.1', 'eth0']", ..bird() }, |racks| {
        racks.cluster.start_agent(0)?;
        racks.cluster.agent(0)?.wait_listening()?;
        clock::wait_until("the error", || {
            Ok(racks.session(0, 1)?["error"] == "no IPv6 router advertisement arrives on eth0")
        })
    })
}
