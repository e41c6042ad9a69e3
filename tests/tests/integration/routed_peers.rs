//! Tests other kinds of BGP peering than the guide's first, and changes of it.

use std::fs;
use std::net::IpAddr;

use agent_tests::lab::routed::{Routing, for_rack, node_address, scenario};
use agent_tests::lab::upgrade::{copy_binary, release_0_3, replace_binary};
use agent_tests::lab::{Code, Nodes as _, clock};
use anyhow::{Result, ensure};

use crate::routed::{bird, frr, spec};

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
fn a_rollback_to_a_release_without_bgp_closes_the_session() -> Result<()> {
    scenario(spec(), bird(), |racks| {
        let binary = racks.cluster.scratch().root().join("xbeat");
        copy_binary(&binary)?;
        for node in 0..2 {
            racks.cluster.agent_mut(node)?.set_binary(&binary);
        }
        let standby = 1 - racks.start()?;
        racks.cluster.edit_config(standby, |text| {
            let section = text.find("[bgp]").unwrap_or(0)..text.find("[[group]]").unwrap_or(0);
            text.replace(&text[section], "").replace("routed = true", "interface = 'lo'")
        })?;
        replace_binary(&binary, &fs::read(release_0_3()?)?)?;
        racks.cluster.agent(standby)?.cli(&["restart"])?;
        clock::wait_until("the session to close", || {
            Ok(racks.fabric.routers[standby].connection(node_address(standby))?.is_none())
        })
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
