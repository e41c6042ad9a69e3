//! Test frames and their expected verdicts in the eBPF programs, for `bench xdp` and `bench guard`.
//!
//! `BPF_PROG_TEST_RUN` repeats one frame, but xbeat rejects duplicate heartbeats. So accepted heartbeats run
//! in a second object, whose program resets the sender's sequence numbers and then calls xbeat's handler.

use std::net::Ipv4Addr;

use agent_common::maps::{Direction, Gate};
use agent_common::{Claim, NodeId, Reject, wire::at};
use agent_tests::frames::{PEER, Packet, beat, frame, screened};
use agent_tests::gate::{GateKernel, GateVerdict, ethernet, ipv4};
use agent_tests::kernel::{INGRESS, Kernel, Outcome};
use anyhow::{Result, ensure};

const OBJECT: &str = "xbeat-bench.bpf.o";
const GROUP: u32 = 3;
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
const OTHER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);

pub struct Frame {
    pub name: &'static str,
    bytes: Vec<u8>,
    expected: Expected,
}

/// The program that receives a frame, and its expected verdict.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    /// A new heartbeat each time.
    Accepted,
    Arriving(Outcome),
    /// Unrelated traffic at the TC classifier that receives heartbeats.
    AtClassifier,
    /// Traffic to or from a gated address. The gate is open if the frame must pass.
    Gated(Direction, GateVerdict),
}

pub struct Programs {
    product: GateKernel,
    classifier: Kernel,
    accepting: Kernel,
    reference: Kernel,
    empty: Kernel,
}

impl Programs {
    pub fn load() -> Result<Self> {
        let mut product = GateKernel::new()?;
        product.guard(ADDRESS.into(), GROUP, 0)?;
        // From now on, heartbeats with this or a lower sequence number are rejected.
        product.kernel.submit(&Packet::on(0, frame(&beat(PEER, 5, 1000), 0)).bytes())?;
        let mut accepting = Kernel::unconfigured(OBJECT, "bench_accepted")?;
        accepting.configure()?;
        Ok(Self {
            product,
            classifier: Kernel::with_program(INGRESS)?,
            accepting,
            reference: Kernel::unconfigured(OBJECT, "bench_reference")?,
            empty: Kernel::unconfigured(OBJECT, "bench_nothing")?,
        })
    }

    /// Fails unless the programs return the expected verdict for the frame.
    pub fn check(&mut self, frame: &Frame) -> Result<()> {
        let is_right = match frame.expected {
            Expected::Accepted => {
                // The first one changes the peer's state; repeats do not.
                self.accepting.submit(&frame.bytes)?;
                self.accepting.submit(&frame.bytes)? == Outcome::Newest { wakes: false }
            }
            Expected::AtClassifier => self.classifier.submit(&frame.bytes)? == Outcome::Foreign,
            Expected::Arriving(outcome) => self.product.kernel.submit(&frame.bytes)? == outcome,
            Expected::Gated(direction, verdict) => {
                self.set_gate(verdict)?;
                self.product.run(direction, &frame.bytes, 0)? == verdict
            }
        };
        ensure!(is_right, "unexpected verdict for the frame {:?}", frame.name);
        Ok(())
    }

    /// Returns the mean time of `repeat` runs in nanoseconds.
    pub fn time_ns(&mut self, frame: &Frame, repeat: u32) -> Result<u64> {
        match frame.expected {
            Expected::Accepted => Ok(self.accepting.run(&frame.bytes, repeat)?.1),
            Expected::AtClassifier => Ok(self.classifier.run(&frame.bytes, repeat)?.1),
            Expected::Arriving(_) => Ok(self.product.kernel.run(&frame.bytes, repeat)?.1),
            Expected::Gated(direction, verdict) => {
                self.set_gate(verdict)?;
                self.product.time(direction, &frame.bytes, repeat)
            }
        }
    }

    /// Returns the mean time of a reference program that does the same arithmetic on every machine.
    pub fn reference_ns(&self, repeat: u32) -> Result<u64> {
        Ok(self.reference.run(&[0; 64], repeat)?.1)
    }

    /// Returns the mean time of an empty program, which is the overhead in every other time.
    pub fn empty_ns(&self, repeat: u32) -> Result<u64> {
        Ok(self.empty.run(&[0; 64], repeat)?.1)
    }

    fn set_gate(&mut self, verdict: GateVerdict) -> Result<()> {
        let expiry_ns = match verdict {
            GateVerdict::Passed => u64::MAX,
            GateVerdict::Dropped => 0,
        };
        self.product.set(GROUP, Gate { epoch: 1, expiry_ns })
    }
}

/// Returns the frames that have a budget in `bench/budgets.toml`.
pub fn budgeted() -> Vec<Frame> {
    let mut tcp = Packet::on(0, vec![0; 20]);
    tcp.protocol = 6;
    let mut udp = Packet::on(0, vec![0; 100]);
    udp.port = 53;
    let duplicate = || Packet::on(0, frame(&beat(PEER, 5, 1000), 0));
    let next = || frame(&beat(PEER, 5, 1001), 0);
    let refused = |reason| Expected::Arriving(Outcome::Rejected(reason));
    let ip = |from, to| ethernet(&[], 0x0800, &ipv4(from, to, 6, 0, &[0; 40]));
    let gated = |name, direction, verdict| {
        let (from, to) = match direction {
            Direction::Ingress => (OTHER, ADDRESS),
            Direction::Egress => (ADDRESS, OTHER),
        };
        Frame { name, bytes: ip(from, to), expected: Expected::Gated(direction, verdict) }
    };
    let forged = with_flipped_bit(next(), at::SENT);
    let past_the_screen = Packet::on(0, screened(next(), |frame| frame[100] ^= 1));
    vec![
        new("heartbeat, accepted", &duplicate(), Expected::Accepted),
        new("heartbeat, heard before", &duplicate(), refused(Reject::Duplicate)),
        new("heartbeat, forged without a key", &forged, refused(Reject::Screen)),
        new("heartbeat, forged past the screen", &past_the_screen, refused(Reject::Digest)),
        new("foreign TCP", &tcp, Expected::Arriving(Outcome::Foreign)),
        new("foreign UDP", &udp, Expected::Arriving(Outcome::Foreign)),
        new_foreign("gate, in, foreign", Expected::Gated(Direction::Ingress, GateVerdict::Passed)),
        new_foreign("gate, out, foreign", Expected::Gated(Direction::Egress, GateVerdict::Passed)),
        new("foreign TCP at TC", &tcp, Expected::AtClassifier),
        gated("gate, in, open", Direction::Ingress, GateVerdict::Passed),
        gated("gate, in, shut", Direction::Ingress, GateVerdict::Dropped),
        gated("gate, out, open", Direction::Egress, GateVerdict::Passed),
        gated("gate, out, shut", Direction::Egress, GateVerdict::Dropped),
    ]
}

/// Returns the most expensive frames: the largest heartbeat (32 nodes, 64 groups), and forgeries that reuse
/// the header of a genuine heartbeat captured before the node received it. Such a header passes the first
/// half of the pre-authentication check.
pub fn worst_case() -> Vec<Frame> {
    let largest = |seq| {
        let mut beat = beat(PEER, 5, seq);
        beat.has_claims = true;
        beat.claims.fill(Claim { epoch: 1, candidate: 1, flags: Claim::HELD, ..Claim::NONE });
        let sender = beat.node;
        NodeId::all().filter(|node| *node != sender).for_each(|node| beat.acked.insert(node));
        frame(&beat, 0)
    };
    let refused = Expected::Arriving(Outcome::Rejected(Reject::Screen));
    let small = with_flipped_bit(frame(&beat(PEER, 5, 1001), 0), 100);
    vec![
        new("largest heartbeat, accepted", &Packet::on(0, largest(1000)), Expected::Accepted),
        new("heartbeat, forged behind a captured header", &small, refused),
        new("largest heartbeat, forged the same way", &with_flipped_bit(largest(1001), 100), refused),
    ]
}

fn new(name: &'static str, packet: &Packet, verdict: Expected) -> Frame {
    Frame { name, bytes: packet.bytes(), expected: verdict }
}

/// Returns a TCP segment between two addresses that no gate guards.
fn new_foreign(name: &'static str, verdict: Expected) -> Frame {
    Frame {
        name,
        bytes: ethernet(&[], 0x0800, &ipv4(OTHER, Ipv4Addr::new(10, 0, 0, 8), 6, 0, &[0; 40])),
        expected: verdict,
    }
}

fn with_flipped_bit(mut frame: Vec<u8>, offset: usize) -> Packet {
    frame[offset] ^= 1;
    Packet::on(0, frame)
}
