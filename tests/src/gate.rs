//! The product's gate under `BPF_PROG_TEST_RUN`: both its programs and one that receives heartbeats on one set of maps, and
//! packets of every kind that concerns an address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_common::maps::{Address, Direction, Gate, GateAddress, GateFilter, MinEpoch, gate_drops, name};
use anyhow::{Context as _, Result};
use aya::{
    TestRun as _,
    maps::{HashMap, PerCpuArray},
    programs::{SchedClassifier, TcAttachType, TestRunOptions},
};

use crate::kernel::{Kernel, NEXT, SHOT, XDP, has_network_header};

/// `struct __sk_buff` up to `ifindex`, and `ingress_ifindex` in it.
const CONTEXT_LEN: usize = 44;
const ARRIVED_ON: std::ops::Range<usize> = 36..40;

/// What became of a packet at a gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// Not the gate's, or through it.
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
    /// The product, with the tests' cluster in its maps.
    pub kernel: Kernel,
    guarded: Vec<Address>,
}

impl GateKernel {
    /// Loads the programs; no address is gated yet.
    pub fn new() -> Result<Self> {
        Self::hearing_by(XDP)
    }

    /// The same with the program of this name for heartbeats.
    pub fn hearing_by(heartbeats: &'static str) -> Result<Self> {
        let mut kernel = Kernel::product(heartbeats)?;
        for name in [Direction::Ingress, Direction::Egress].map(program) {
            let classifier: &mut SchedClassifier =
                kernel.ebpf().program_mut(name).with_context(|| format!("no program {name}"))?.try_into()?;
            classifier.load().with_context(|| format!("the kernel refuses {name}"))?;
        }
        Ok(Self { kernel, guarded: Vec::new() })
    }

    /// Puts the gate on an interface of the calling thread's namespace.
    pub fn attach(&mut self, interface: &str) -> Result<()> {
        for (direction, kind) in
            [(Direction::Ingress, TcAttachType::Ingress), (Direction::Egress, TcAttachType::Egress)]
        {
            let program = self.kernel.ebpf().program_mut(program(direction)).context("no gate")?;
            <&mut SchedClassifier>::try_from(program)?.attach(interface, kind)?;
        }
        Ok(())
    }

    /// Puts an address behind the gate of a group.
    pub fn guard(&mut self, address: IpAddr, group: u32, place: u32) -> Result<()> {
        let map = self.kernel.ebpf().map_mut(name::GATE_ADDRESSES).context("no addresses")?;
        let mut addresses: HashMap<_, Address, GateAddress> = HashMap::try_from(map)?;
        addresses.insert(Address::from(address), GateAddress { group, place }, 0)?;
        self.guarded.push(address.into());
        let filter = GateFilter::new(self.guarded.iter().copied());
        Ok(self.kernel.array::<GateFilter>(name::GATE_FILTER)?.set(0, filter, 0)?)
    }

    /// Writes what the agent says of a gate.
    pub fn set(&mut self, group: u32, gate: Gate) -> Result<()> {
        Ok(self.kernel.array::<Gate>(name::GATES)?.set(group, gate, 0)?)
    }

    /// Writes a minimum epoch, which otherwise only the kernel does.
    pub fn set_min_epoch(&mut self, group: u32, epoch: u64) -> Result<()> {
        Ok(self.kernel.array::<MinEpoch>(name::MIN_EPOCHS)?.set(group, MinEpoch { epoch }, 0)?)
    }

    pub fn min_epoch(&mut self, group: u32) -> Result<u64> {
        Ok(self.kernel.array::<MinEpoch>(name::MIN_EPOCHS)?.get(&group, 0)?.epoch)
    }

    /// How many packets of an address were dropped in a direction.
    pub fn drops(&self, place: u32, direction: Direction) -> Result<u64> {
        let map = self.kernel.map(name::GATE_DROPS)?;
        let drops: PerCpuArray<_, u64> = PerCpuArray::try_from(map)?;
        Ok(drops.get(&gate_drops(place, direction), 0)?.iter().sum())
    }

    /// Lets a packet arrive that is not routed any further.
    pub fn arrive(&mut self, packet: &[u8]) -> Result<Fate> {
        self.pass(Direction::Ingress, packet, 0)
    }

    /// Lets a packet leave that was made on this node.
    pub fn leave(&mut self, packet: &[u8]) -> Result<Fate> {
        self.pass(Direction::Egress, packet, 0)
    }

    /// Lets a packet pass that arrived on the interface with index `arrived_on`, 0 for none. Newer kernels make no test-run
    /// of a packet without its network header, in which there is no address to judge.
    pub fn pass(&mut self, direction: Direction, packet: &[u8], arrived_on: u32) -> Result<Fate> {
        if !has_network_header(packet) {
            return Ok(Fate::Passed);
        }
        let mut context = [0; CONTEXT_LEN];
        context[ARRIVED_ON].copy_from_slice(&arrived_on.to_ne_bytes());
        let options = TestRunOptions {
            data_in: Some(packet),
            ctx_in: Some(&context),
            repeat: 1,
            ..TestRunOptions::new()
        };
        match classifier(&self.kernel, program(direction))?.test_run(options)?.return_value {
            NEXT => Ok(Fate::Passed),
            SHOT => Ok(Fate::Dropped),
            verdict => anyhow::bail!("the gate's verdict {verdict}"),
        }
    }

    /// Lets a packet pass `repeat` times, and returns the mean nanoseconds of a repetition.
    pub fn time(&self, direction: Direction, packet: &[u8], repeat: u32) -> Result<u64> {
        let options = TestRunOptions { data_in: Some(packet), repeat, ..TestRunOptions::new() };
        let result = classifier(&self.kernel, program(direction))?.test_run(options)?;
        Ok(result.duration.as_nanos() as u64)
    }
}

fn classifier<'a>(kernel: &'a Kernel, name: &str) -> Result<&'a SchedClassifier> {
    Ok(kernel.program(name)?.try_into()?)
}

/// A frame of `kind` under tags, outermost first.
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

/// An IPv4 packet with the fragment field given.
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

/// An ARP message of operation `op`.
pub fn arp(op: u16, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut bytes = vec![0, 1, 8, 0, 6, 4];
    bytes.extend(op.to_be_bytes());
    bytes.extend([2; 6]);
    bytes.extend(sender.octets());
    bytes.extend([0; 6]);
    bytes.extend(target.octets());
    bytes
}

/// A neighbour solicitation (135) or advertisement (136) in its IPv6 packet.
pub fn neighbour(kind: u8, from: Ipv6Addr, to: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    let mut message = vec![kind, 0, 0, 0, 0, 0, 0, 0];
    message.extend(target.octets());
    message.extend([1, 1, 2, 2, 2, 2, 2, 2]);
    ipv6(from, to, 58, &message)
}
