//! Tests other kinds of BGP peering than the guide's first, and changes of it.

use agent_tests::lab::clock;
use agent_tests::lab::routed::{Routing, for_rack, scenario};
use anyhow::Result;

use crate::routed::{frr, spec};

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
