//! Runs the gate's eBPF programs under `BPF_PROG_TEST_RUN`, and builds packets to test them with.
//!
//! The ingress, egress and heartbeat programs share one set of maps.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_common::maps::{Address, Direction, Gate, GateAddress, GateFilter, MinEpoch, gate_drops, name};
use anyhow::{Context as _, Result};
use aya::{
    TestRun as _,
    maps::{HashMap, PerCpuArray},
    programs::{SchedClassifier, TcAttachType, TestRunOptions},
};
use nix::net::if_::if_nametoindex;

use crate::kernel::{Kernel, NEXT, SHOT, XDP, has_network_header, run_repeatedly};

/// The length of `struct __sk_buff` up to `ifindex`, and the position of `ingress_ifindex` in it.
const CONTEXT_LEN: usize = 44;
const INGRESS_IFINDEX: std::ops::Range<usize> = 36..40;

/// The gate's verdict on a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GateVerdict {
    /// The packet does not concern a virtual IP, or the gate is open.
    Passed,
    /// Dropped by the gate.
    Dropped,
}

const fn program(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "xbeat_gate_in",
        Direction::Egress => "xbeat_gate_out",
    }
}

pub struct GateKernel {
    /// The loaded object, with the test cluster in its maps.
    pub kernel: Kernel,
    guarded: Vec<Address>,
}

impl GateKernel {
    /// Loads the programs. No address is gated yet.
    pub fn new() -> Result<Self> {
        Self::with_receiver(XDP)
    }

    /// Like [`GateKernel::new`], with the named program receiving heartbeats.
    pub fn with_receiver(heartbeats: &'static str) -> Result<Self> {
        let mut kernel = Kernel::with_program(heartbeats)?;
        for name in [Direction::Ingress, Direction::Egress].map(program) {
            let classifier: &mut SchedClassifier =
                kernel.ebpf().program_mut(name).with_context(|| format!("no program {name}"))?.try_into()?;
            classifier.load().with_context(|| format!("the kernel rejects {name}"))?;
        }
        Ok(Self { kernel, guarded: Vec::new() })
    }

    /// Attaches the gate to an interface in the calling thread's namespace.
    pub fn attach(&mut self, interface: &str) -> Result<()> {
        for (direction, kind) in
            [(Direction::Ingress, TcAttachType::Ingress), (Direction::Egress, TcAttachType::Egress)]
        {
            let program = self.kernel.ebpf().program_mut(program(direction)).context("no gate")?;
            <&mut SchedClassifier>::try_from(program)?.attach(if_nametoindex(interface)?, kind)?;
        }
        Ok(())
    }

    /// Puts an address behind the gate of a group.
    pub fn guard(&mut self, address: IpAddr, group: u32, index: u32) -> Result<()> {
        let map = self.kernel.ebpf().map_mut(name::GATE_ADDRESSES).context("no addresses")?;
        let mut addresses: HashMap<_, Address, GateAddress> = HashMap::try_from(map)?;
        addresses.insert(&Address::from(address), &GateAddress { group, index }, 0)?;
        self.guarded.push(address.into());
        let filter = GateFilter::new(self.guarded.iter().copied());
        Ok(self.kernel.array::<GateFilter>(name::GATE_FILTER)?.set(0, &filter, 0)?)
    }

    /// Writes a gate, as the agent does.
    pub fn set(&mut self, group: u32, gate: Gate) -> Result<()> {
        Ok(self.kernel.array::<Gate>(name::GATES)?.set(group, &gate, 0)?)
    }

    /// Writes a minimum epoch, which otherwise only the kernel does.
    pub fn set_min_epoch(&mut self, group: u32, epoch: u64) -> Result<()> {
        Ok(self.kernel.array::<MinEpoch>(name::MIN_EPOCHS)?.set(group, &MinEpoch { epoch }, 0)?)
    }

    pub fn min_epoch(&mut self, group: u32) -> Result<u64> {
        Ok(self.kernel.array::<MinEpoch>(name::MIN_EPOCHS)?.get(&group, 0)?.epoch)
    }

    /// Returns the number of packets dropped for an address in one direction.
    pub fn drops(&self, index: u32, direction: Direction) -> Result<u64> {
        let map = self.kernel.map(name::GATE_DROPS)?;
        let drops: PerCpuArray<_, u64> = PerCpuArray::try_from(map)?;
        Ok(drops.get(&gate_drops(index, direction), 0)?.iter().sum())
    }

    /// Runs the ingress program on a packet for local delivery.
    pub fn ingress(&mut self, packet: &[u8]) -> Result<GateVerdict> {
        self.run(Direction::Ingress, packet, 0)
    }

    /// Runs the egress program on a locally generated packet.
    pub fn egress(&mut self, packet: &[u8]) -> Result<GateVerdict> {
        self.run(Direction::Egress, packet, 0)
    }

    /// Runs a gate program on a packet that arrived on `ingress_ifindex`, or 0 for none. Newer kernels refuse
    /// a test run without a network header. Such a packet has no address to check, so it passes.
    pub fn run(&mut self, direction: Direction, packet: &[u8], ingress_ifindex: u32) -> Result<GateVerdict> {
        if !has_network_header(packet) {
            return Ok(GateVerdict::Passed);
        }
        let mut context = [0; CONTEXT_LEN];
        context[INGRESS_IFINDEX].copy_from_slice(&ingress_ifindex.to_ne_bytes());
        let options = TestRunOptions {
            data_in: Some(packet),
            ctx_in: Some(&context),
            repeat: 1,
            ..TestRunOptions::new()
        };
        match classifier(&self.kernel, program(direction))?.test_run(options)?.return_value {
            NEXT => Ok(GateVerdict::Passed),
            SHOT => Ok(GateVerdict::Dropped),
            verdict => anyhow::bail!("the gate's verdict {verdict}"),
        }
    }

    /// Runs a gate program `repeat` times, and returns the mean duration in nanoseconds.
    pub fn time(&self, direction: Direction, packet: &[u8], repeat: u32) -> Result<u64> {
        let classifier = classifier(&self.kernel, program(direction))?;
        let result = run_repeatedly(packet, repeat, |options| Ok(classifier.test_run(options)?))?;
        Ok(result.duration.as_nanos() as u64)
    }
}

fn classifier<'a>(kernel: &'a Kernel, name: &str) -> Result<&'a SchedClassifier> {
    Ok(kernel.program(name)?.try_into()?)
}

/// Builds an Ethernet frame with these VLAN tags, outermost first.
pub fn ethernet(tags: &[u16], kind: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x02; 12];
    for tag in tags {
        bytes.extend(tag.to_be_bytes());
        bytes.extend(100u16.to_be_bytes());
    }
    bytes.extend(kind.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// Builds an IPv4 packet. `fragment` has the flags and the fragment offset.
pub fn ipv4(from: Ipv4Addr, to: Ipv4Addr, protocol: u8, fragment: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x45, 0];
    bytes.extend((20 + payload.len() as u16).to_be_bytes());
    bytes.extend([0, 1]);
    bytes.extend(fragment.to_be_bytes());
    bytes.extend([64, protocol, 0, 0]);
    bytes.extend(from.octets());
    bytes.extend(to.octets());
    bytes.extend(payload);
    bytes
}

pub fn ipv6(from: Ipv6Addr, to: Ipv6Addr, next: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x60, 0, 0, 0];
    bytes.extend((payload.len() as u16).to_be_bytes());
    bytes.extend([next, 255]);
    bytes.extend(from.octets());
    bytes.extend(to.octets());
    bytes.extend(payload);
    bytes
}

/// Builds an ARP message with the operation `op`.
pub fn arp(op: u16, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut bytes = vec![0, 1, 8, 0, 6, 4];
    bytes.extend(op.to_be_bytes());
    bytes.extend([2; 6]);
    bytes.extend(sender.octets());
    bytes.extend([0; 6]);
    bytes.extend(target.octets());
    bytes
}

/// Builds an IPv6 packet with a neighbour solicitation (135) or advertisement (136).
pub fn neighbour(kind: u8, from: Ipv6Addr, to: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    let mut message = vec![kind, 0, 0, 0, 0, 0, 0, 0];
    message.extend(target.octets());
    message.extend([1, 1, 2, 2, 2, 2, 2, 2]);
    ipv6(from, to, 58, &message)
}
