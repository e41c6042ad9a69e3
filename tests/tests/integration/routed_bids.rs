//! Tests how long a holder keeps its bid, with routers whose own hold times outlast xbeat's.

use agent_tests::lab::routed::{Fault, Racks, Routing, VIP, for_rack, scenario};
use agent_tests::lab::{TIMEOUT, clock};
use anyhow::{Result, ensure};

use crate::routed::{fail_over, spec};

/// A second heartbeat link, which does not pass the routers.
fn add_management_link(racks: &Racks) -> Result<()> {
    const LINK: &str = "[[link]]\ntype = 'ucast'\nport = 6940\npeers = { alpha = '10.9.0.1', beta = '10.9.0.2', gamma = '10.9.0.3' }\n";
    let switch = racks.cluster.network().switch();
    switch.ip("link add management up type bridge")?;
    for node in 0..3 {
        let host = racks.cluster.host(node)?;
        let path = host.path();
        switch.ip(&format!(
            "link add m{node} up master management type veth peer name mgmt netns {}",
            path.display()
        ))?;
        host.ip(&format!("addr add 10.9.0.{}/24 dev mgmt\nlink set mgmt up", node + 1))?;
        racks.cluster.edit_config(node, |text| text.replacen("[bgp]", &format!("{LINK}[bgp]"), 1))?;
    }
    Ok(())
}

/// Drops everything between a node's router and the spine, which keeps its carrier and its session.
fn cut_off_rack(racks: &Racks, node: usize) -> Result<()> {
    racks.fabric.routers[node].netns.nft(
        "table inet cut {
            chain in { type filter hook prerouting priority 0; iifname uplink drop; };
            chain out { type filter hook postrouting priority 0; oifname uplink drop; };
        }",
    )
}

fn spine_has_route_from(racks: &Racks, node: usize) -> Result<bool> {
    Ok(racks.fabric.spine.routes(VIP)?.contains(&for_rack(node, "10.0.1.2")))
}

/// Waits until the client behind the spine is served by `node`, and returns when that was.
fn wait_outside_served_by(racks: &Racks, node: usize) -> Result<u64> {
    let from_ns = clock::now_ns();
    clock::wait_for("an answer behind the spine", TIMEOUT, || {
        let answers = racks.cluster.client().answers_since(from_ns);
        Ok(answers.iter().find(|answer| usize::from(answer.node) == node).map(|answer| answer.answered_ns))
    })
}

/// The old holder is cut off from the spine, whose hold time is four times as long as the holder's.
fn outlast_the_spines_hold_time(racks: &Racks, old: usize) -> Result<()> {
    let from_ns = wait_outside_served_by(racks, 1 - old)?;
    ensure!(spine_has_route_from(racks, old)?, "the spine has no stale route");
    // The bid is part of the handover state.
    racks.cluster.agent(1 - old)?.cli(&["restart"])?;
    clock::wait_until("a bid of 0", || Ok(racks.bid(1 - old)? == Some(0)))?;
    ensure!(!spine_has_route_from(racks, old)?, "the bid fell before the stale route was gone");
    clock::wait_until("the spine to get that bid", || {
        Ok(racks.fabric.spine.routes(VIP)?.contains(&" 65100".repeat(21)))
    })?;
    racks.cluster.client().expect_no_loss(from_ns)
}

fn slow_spine() -> Routing {
    let edits = &[("local as 6500", "hold time 24; keepalive time 1; local as 6500")];
    Routing { bgp: "as = 65100\nhold_time = '6s'\nbid_time = '35s'", edits, ..Routing::default() }
}

#[test]
fn clients_are_served_beyond_the_end_of_the_bid_after_a_rack_dies() -> Result<()> {
    scenario(spec(), slow_spine(), |racks| {
        let old = racks.start()?;
        cut_off_rack(racks, old)?;
        racks.inject(Fault::Dead, old)?;
        outlast_the_spines_hold_time(racks, old)
    })
}

#[test]
fn a_withdrawal_in_a_rack_that_is_cut_off_does_not_end_the_bid() -> Result<()> {
    scenario(spec(), slow_spine(), |racks| {
        add_management_link(racks)?;
        let old = racks.start()?;
        cut_off_rack(racks, old)?;
        racks.cluster.wait_link([1 - old, old], 0, "dead")?;
        racks.cluster.move_all_to(1 - old)?;
        outlast_the_spines_hold_time(racks, old)
    })
}

/// The heartbeats still pass the frozen router, so only the lost session shows the fault.
#[test]
fn the_route_of_a_frozen_router_is_outbid_until_the_spine_drops_it() -> Result<()> {
    scenario(spec(), slow_spine(), |racks| {
        let old = racks.start()?;
        racks.fabric.routers[old].freeze()?;
        outlast_the_spines_hold_time(racks, old)
    })
}

#[test]
fn switchovers_use_up_no_bid_and_a_series_of_hangs_does_not_exhaust_it() -> Result<()> {
    let routing = Routing { bgp: "as = 65100\nhold_time = '600s'", ..Routing::default() };
    scenario(spec(), routing, |racks| {
        let mut old = racks.start()?;
        for _ in 0..6 {
            fail_over(racks, Fault::Switchover, old)?;
            old = racks.wait_steady()?;
        }
        racks.cluster.agent_mut(old)?.stop(TIMEOUT)?;
        racks.cluster.start_agent(old)?;
        old = racks.wait_steady()?;
        // The holder reports its previous bid until the routers have had time to replace it.
        clock::pause(racks.cluster.spec().deadtime)?;

        for expected in [1, 2, 3, 3, 3, 3] {
            let new = fail_over(racks, Fault::Hang, old)?;
            racks.recover(Fault::Hang, old)?;
            clock::wait_until("the old holder to be ready", || racks.is_ready(new, old))?;
            clock::wait_until("the old route to go", || Ok(!spine_has_route_from(racks, old)?))?;
            clock::wait_until(&format!("a bid of {expected}"), || Ok(racks.bid(new)? == Some(expected)))?;
            old = new;
        }
        Ok(())
    })
}
