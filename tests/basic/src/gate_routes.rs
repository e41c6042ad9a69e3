//! Tests the gate with real interfaces and routes in namespaces: a router between two networks, and a tunnel.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use agent_common::maps::{Direction, Gate};
use agent_tests::gate::{GateKernel, GateVerdict, ethernet, ipv4, ipv6};
use agent_tests::lab::netns::Netns;
use agent_tests::lab::tunnel::Tunnel;
use agent_tests::privileged::skip;

const V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
const OTHER_V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);
const V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
const OTHER_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 7);
const GROUP: u32 = 5;

/// Returns a closed gate for both addresses.
fn guarded() -> GateKernel {
    let mut gate = GateKernel::new().unwrap();
    gate.guard(V4.into(), GROUP, 0).unwrap();
    gate.guard(V6.into(), GROUP, 1).unwrap();
    gate
}

#[test]
fn packets_that_this_node_only_routes_pass_a_closed_gate() {
    if skip() {
        return;
    }
    let router = Netns::new("router").unwrap();
    router
        .ip("link add in0 type veth peer name in1\nlink add out0 type veth peer name out1\n\
             link set in0 up\nlink set in1 up\nlink set out0 up\nlink set out1 up\n\
             addr add 10.0.1.1/24 dev in0\naddr add 10.0.0.1/24 dev out0\n\
             addr add fd01::1/64 dev in0 nodad\naddr add fd00::1/64 dev out0 nodad\n")
        .unwrap();
    let verdicts = |when: &str| {
        router
            .run(|| {
                let arrived_on = nix::net::if_::if_nametoindex("in0")?;
                let mut gate = guarded();
                let v4 = |from, to| ethernet(&[], 0x0800, &ipv4(from, to, 6, 0, &[0; 40]));
                let v6 = |from, to| ethernet(&[], 0x86dd, &ipv6(from, to, 6, &[0; 40]));
                let mut verdicts = Vec::new();
                for (there, back) in
                    [(v4(OTHER_V4, V4), v4(V4, OTHER_V4)), (v6(OTHER_V6, V6), v6(V6, OTHER_V6))]
                {
                    verdicts.push(gate.run(Direction::Ingress, &there, arrived_on)?);
                    verdicts.push(gate.run(Direction::Egress, &back, arrived_on)?);
                    assert_eq!(
                        gate.egress(&back)?,
                        GateVerdict::Dropped,
                        "{when}: locally generated packets"
                    );
                }
                Ok(verdicts)
            })
            .unwrap()
    };
    router.sysctl("ipv4/conf/all/forwarding", "0").unwrap();
    assert_eq!(verdicts("no router"), [GateVerdict::Dropped; 4]);
    router.sysctl("ipv4/conf/all/forwarding", "1").unwrap();
    router.sysctl("ipv6/conf/all/forwarding", "1").unwrap();
    assert_eq!(verdicts("a router"), [GateVerdict::Passed; 4]);
    router.ip("addr add 10.0.0.100/24 dev out0\naddr add fd00::100/64 dev out0 nodad\n").unwrap();
    assert_eq!(verdicts("a router that has the addresses"), [GateVerdict::Dropped; 4]);
}

/// Packets of a tunnel begin with their network header.
#[test]
fn a_closed_gate_needs_no_ethernet_headers() {
    if skip() {
        return;
    }
    let host = Netns::new("host").unwrap();
    let mut tunnel = Tunnel::new(&host, "tun0").unwrap();
    host.ip("addr add 10.0.0.100/24 dev tun0\naddr add 10.0.0.1/24 dev tun0\nlink set tun0 up\n").unwrap();
    let mut gate = guarded();
    host.run(|| gate.attach("tun0")).unwrap();
    let mut exchange = |gate: &GateKernel| {
        for to in [V4, Ipv4Addr::new(10, 0, 0, 1)] {
            tunnel.send(&ipv4(OTHER_V4, to, 17, 0, &[0; 40])).unwrap();
            // The sender gets an error when the gate drops a packet.
            let _ = host.run(|| Ok(UdpSocket::bind((to, 0))?.send_to(&[0; 40], (OTHER_V4, 9))?));
        }
        [Direction::Ingress, Direction::Egress].map(|direction| gate.drops(0, direction).unwrap())
    };
    assert_eq!(exchange(&gate), [1, 1]);
    gate.set(GROUP, Gate { epoch: 1, expiry_ns: u64::MAX }).unwrap();
    assert_eq!(exchange(&gate), [1, 1], "an open gate passes them");
}
