//! Tests failovers of routed virtual IPs between racks.
//!
//! The negotiated hold time is longer than any wait, so only a better route can replace a stale one.

use std::net::Ipv6Addr;
use std::time::Duration;

use agent_tests::lab::connections::{IdleClient, Service};
use agent_tests::lab::routed::{
    Fault, Racks, Routing, Software, VIP, VIP_6, disconnect, for_rack, node_address, reconnect, scenario,
};
use agent_tests::lab::{Spec, TIMEOUT, clock};
use anyhow::{Context as _, Result, ensure};

pub(crate) fn spec() -> Spec {
    Spec { addresses: vec![VIP], ..Spec::with_witness() }
}

fn ipv6_spec() -> Spec {
    Spec { addresses: vec![VIP_6], ..spec() }
}

/// The bid falls as soon as the previous holder is back. `routed_bids` tests `bid_time`.
pub(crate) fn bird() -> Routing {
    Routing { bgp: "as = 65100\nhold_time = '600s'\nbid_time = '0s'", ..Routing::default() }
}

pub(crate) fn frr() -> Routing {
    Routing { software: Software::Frr, ..bird() }
}

/// Injects a fault, and waits until another node serves all clients. Returns that node.
pub(crate) fn fail_over(racks: &Racks, fault: Fault, old: usize) -> Result<usize> {
    let from_ns = clock::now_ns();
    racks.inject(fault, old)?;
    let new = clock::wait_for(&format!("a new holder for all clients after {fault:?}"), TIMEOUT, || {
        let mut nodes = 0..racks.cluster.spec().eligible_nodes();
        Ok(nodes.find(|node| *node != old && racks.is_served_by(*node, from_ns)))
    })?;
    racks.wait_served_by(new)?;
    ensure!(!racks.has_split_brain(old, new, from_ns)?, "two nodes answered after {fault:?}");
    Ok(new)
}

/// Returns whether a node's router has a route from it over an IPv4 session.
fn has_route_from(racks: &Racks, node: usize) -> Result<bool> {
    Ok(racks.fabric.routers[node].routes(racks.vip())?.contains(&node_address(node).to_string()))
}

fn survive_each_fault(racks: &mut Racks) -> Result<()> {
    let mut old = racks.start()?;
    for fault in Fault::ALL {
        let new = fail_over(racks, fault, old)?;
        match fault {
            Fault::Hang | Fault::Dead => {
                ensure!(has_route_from(racks, old)?, "{fault:?} left no stale route");
                ensure!(racks.bid(new)? > Some(0), "{}", racks.session(new, 0)?);
            }
            Fault::Switchover | Fault::Kill => {
                clock::wait_until("the old route to go", || Ok(!has_route_from(racks, old)?))?;
            }
        }
        // Neither the old holder's return nor the fall of the bid may disturb a client.
        let from_ns = clock::now_ns();
        racks.recover(fault, old)?;
        ensure!(racks.wait_steady()? == new, "the group moved again after {fault:?}");
        ensure!(!has_route_from(racks, old)?, "the bid fell before the stale route was gone");
        racks
            .clients()
            .try_for_each(|client| client.expect_no_loss(from_ns))
            .context(format!("{fault:?}"))?;
        old = new;
    }
    Ok(())
}

fn outbid_a_dead_holder(racks: &mut Racks) -> Result<()> {
    let holder = racks.start()?;
    fail_over(racks, Fault::Dead, holder).map(drop)
}

#[test]
fn clients_follow_each_fault_with_bird() -> Result<()> {
    scenario(spec(), bird(), survive_each_fault)
}

#[test]
fn clients_follow_each_fault_with_frr() -> Result<()> {
    scenario(spec(), frr(), survive_each_fault)
}

#[test]
fn three_holders_die_within_one_hold_time() -> Result<()> {
    scenario(Spec { nodes: 7, witnesses: 3, ..spec() }, bird(), |racks| {
        let mut holder = racks.start()?;
        for _ in 0..3 {
            let stale = racks.bid(holder)?;
            holder = fail_over(racks, Fault::Dead, holder)?;
            ensure!(racks.bid(holder)? > stale, "{}", racks.session(holder, 0)?);
        }
        for node in 0..4 {
            ensure!(has_route_from(racks, node)?, "the route of node {node} is gone");
        }
        Ok(())
    })
}

/// Each holder dies as soon as the other node is back, without waiting for its bid to fall.
#[test]
fn two_nodes_die_in_turn_within_one_hold_time() -> Result<()> {
    scenario(spec(), bird(), |racks| {
        let mut old = racks.start()?;
        for _ in 0..3 {
            let new = fail_over(racks, Fault::Dead, old)?;
            racks.recover(Fault::Dead, old)?;
            clock::wait_until("the old holder to be ready", || racks.is_ready(new, old))?;
            old = new;
        }
        racks.wait_steady().map(drop)
    })
}

#[test]
fn the_bid_returns_to_zero_after_the_old_holders_hold_time() -> Result<()> {
    // The default, which is also how long a bid outlasts the hold time.
    let spec = Spec { initdead: Duration::from_secs(2), ..spec() };
    scenario(spec, Routing { bgp: "as = 65100\nhold_time = '9s'\nbid_time = '0s'", ..bird() }, |racks| {
        let old = racks.start()?;
        // As during a rolling change, the next holder's hold time is not the one that counts.
        racks.cluster.edit_config(1 - old, |text| text.replace("'9s'", "'3s'"))?;
        racks.cluster.agent(1 - old)?.cli(&["reload"])?;
        clock::wait_until("a session with the new hold time", || {
            Ok(racks.session(1 - old, 0).is_ok_and(|session| session["hold_time_ms"] == 3000))
        })?;
        disconnect(racks.cluster.network(), old)?;
        racks.wait_served_by(1 - old)?;
        clock::wait_until("a bid of 0", || Ok(racks.bid(1 - old)? == Some(0)))?;
        ensure!(!has_route_from(racks, old)?, "the bid fell before the stale route was gone");
        reconnect(racks.cluster.network(), old)?;
        racks.wait_steady().map(drop)
    })
}

#[test]
fn ipv6_over_an_ipv6_session() -> Result<()> {
    let routing = Routing { routers: "['fd00:1::1']", edits: &[("10.1.0.2", "fd00:1::2")], ..bird() };
    scenario(ipv6_spec(), routing, outbid_a_dead_holder)
}

#[test]
fn ipv6_over_an_ipv4_session_with_bird() -> Result<()> {
    scenario(ipv6_spec(), bird(), |racks| {
        for node in 0..2 {
            // The routers have no such subnet.
            racks.cluster.host(node)?.ip("addr add fd00:99::2/64 dev eth0 nodad")?;
        }
        outbid_a_dead_holder(racks)
    })
}

#[test]
fn ipv6_over_an_ipv4_session_with_frr() -> Result<()> {
    scenario(ipv6_spec(), frr(), outbid_a_dead_holder)
}

#[test]
fn both_families_over_a_link_local_session() -> Result<()> {
    let edits = &[
        ("10.1.0.2 as 65100;", "fe80::2 as 65100; interface \"rack\";"),
        ("import filter vips4;", "import filter vips4; extended next hop;"),
    ];
    let routing = Routing { routers: "['fe80::1%eth0']", edits, ..bird() };
    scenario(Spec { addresses: vec![VIP, VIP_6], ..spec() }, routing, |racks| {
        // An unnumbered uplink has no IPv4 address that could be the next hop.
        for node in 0..2 {
            let commands = "addr add 10.1.0.2/32 dev lo\naddr del 10.1.0.2/24 dev eth0\n\
                            route replace 0.0.0.0/0 via inet6 fe80::1 dev eth0";
            racks.cluster.host(node)?.ip(&for_rack(node, commands))?;
        }
        let old = racks.start()?;
        let new = fail_over(racks, Fault::Dead, old)?;
        let route = racks.fabric.routers[new].kernel_route(VIP)?;
        ensure!(route.contains("via inet6"), "no extended next hop: {route}");
        clock::wait_until("the IPv6 route", || {
            Ok(racks.fabric.routers[new].kernel_route(VIP_6)?.contains("dev rack"))
        })
    })
}

#[test]
fn four_byte_as_numbers_and_communities_reach_the_spine() -> Result<()> {
    let routing = Routing {
        bgp: "as = 4200000100\nhold_time = '600s'\ncommunities = ['65000:1', '65000:1:2']",
        edits: &[("as 65100", "as 4200000100"), ("as 65001", "as 4200065001")],
        ..bird()
    };
    scenario(spec(), routing, |racks| {
        let holder = racks.start()?;
        let session = racks.session(holder, 0)?;
        ensure!(session["as"] == 4_200_065_001 + holder as u64, "{session}");
        let new = fail_over(racks, Fault::Dead, holder)?;
        let routes = racks.fabric.spine.routes(VIP)?;
        let bid = usize::try_from(racks.bid(new)?.context("no route")?)?;
        let path = for_rack(new, &format!("as_path: 4200065001{}\n", " 4200000100".repeat(21 - 5 * bid)));
        for expected in [&path, "community: (65000,1)", "large_community: (65000, 1, 2)"] {
            ensure!(routes.contains(expected), "no {expected:?} in {routes}");
        }
        Ok(())
    })
}

#[test]
fn ibgp_bids_by_local_preference() -> Result<()> {
    let edits = &[
        ("as 65000", "as 65100"),
        ("as 65001", "as 65100"),
        ("local as", "direct; rr client; local as"),
        ("import all;", "import all; next hop self;"),
    ];
    scenario(spec(), Routing { edits, ..bird() }, |racks| {
        let old = racks.start()?;
        let bid = racks.bid(fail_over(racks, Fault::Dead, old)?)?.context("no route")?;
        let routes = racks.fabric.spine.routes(VIP)?;
        ensure!(routes.contains(&format!("local_pref: {}", 100 + bid)), "{routes}");
        Ok(())
    })
}

/// The nodes reach the uplink address of their rack's second router through the first one and the spine.
#[test]
fn a_router_three_hops_away_with_ttl_security() -> Result<()> {
    let edits = &[
        ("passive;", "passive; multihop 3; ttl security;"),
        ("protocol bgp xbeat", "protocol direct { ipv4; ipv6; }\nprotocol bgp xbeat"),
    ];
    let routing = Routing { has_second_routers: true, routers: "['10.0.101.2']", edits, ..bird() };
    scenario(spec(), routing, outbid_a_dead_holder)
}

#[test]
fn one_of_two_routers_is_enough() -> Result<()> {
    let routing = Routing { has_second_routers: true, routers: "['10.1.0.1', '10.1.0.5']", ..bird() };
    scenario(spec(), routing, |racks| {
        let holder = racks.start()?;
        clock::wait_until("two equal paths", || {
            Ok(racks.fabric.spine.kernel_route(VIP)?.matches("nexthop").count() == 2)
        })?;
        let standby = 1 - holder;
        racks.fabric.routers[standby].kill()?;
        clock::wait_until("the session to end", || Ok(racks.session(standby, 0)?["state"] != "established"))?;
        racks.wait_served_by(holder)?;
        ensure!(racks.is_ready(standby, standby)?, "a standby with one session is not ready");
        fail_over(racks, Fault::Dead, holder).map(drop)
    })
}

/// FRR delays the route until after the first resets were sent.
#[test]
fn idle_clients_in_all_racks_are_reset() -> Result<()> {
    const EACH: usize = 5;
    scenario(spec(), frr(), |racks| {
        let holder = racks.start()?;
        let _service = Service::start(racks.cluster.host(holder)?, Ipv6Addr::UNSPECIFIED.into())?;
        let hosts = racks.client_hosts()?;
        let clients: Vec<_> =
            hosts.iter().map(|host| IdleClient::open(host, VIP, EACH)).collect::<Result<_>>()?;
        clock::wait_until("the standby to know all connections", || {
            Ok(racks.cluster.agent(1 - holder)?.status()?["groups"][0]["connections"] == EACH * hosts.len())
        })?;
        fail_over(racks, Fault::Dead, holder)?;
        for (client, host) in clients.iter().zip(hosts) {
            let ends = client.wait_ends(TIMEOUT).with_context(|| host.name().to_owned())?;
            ensure!(ends.iter().all(|end| end.is_error), "{ends:?}");
        }
        Ok(())
    })
}
