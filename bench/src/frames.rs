//! Frames and what the kernel's programs do with them, for `bench xdp` and `bench guard`.
//!
//! A test-run (`BPF_PROG_TEST_RUN`) repeats one frame, but the product refuses a heartbeat that it has heard before. So accepted
//! heartbeats run in a second object, whose program forgets the sender's numbers and then calls the product's handler.

use std::net::Ipv4Addr;

use agent_common::maps::{Direction, Gate};
use agent_common::{Claim, NodeId, Reject, wire::at};
use agent_tests::frames::{PEER, Packet, beat, frame, screened};
use agent_tests::gate::{Fate, GateKernel, ethernet, ipv4};
use agent_tests::kernel::{INGRESS, Kernel, Outcome};
use anyhow::{Result, ensure};

const OBJECT: &str = "xbeat-bench.bpf.o";
const GROUP: u32 = 3;
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
const OTHER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);

pub struct Frame {
    pub name: &'static str,
    bytes: Vec<u8>,
    fate: Expected,
}

/// Which program gets a frame, and what it must do with it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    /// A new heartbeat each time.
    Accepted,
    Arriving(Outcome),
    /// Foreign to the classifier that receives heartbeats.
    AtClassifier,
    /// For or from an address behind a gate, which is open if the frame must pass.
    Gated(Direction, Fate),
}

pub struct Programs {
    product: GateKernel,
    classifier: Kernel,
    accepting: Kernel,
    reference: Kernel,
}

impl Programs {
    pub fn load() -> Result<Self> {
        let mut product = GateKernel::new()?;
        product.guard(ADDRESS.into(), GROUP, 0)?;
        // Later heartbeats with this number, or a lower one, are refused for it.
        product.kernel.submit(&Packet::on(0, frame(&beat(PEER, 5, 1000), 0)).bytes())?;
        let mut accepting = Kernel::unconfigured(OBJECT, "bench_accepted")?;
        accepting.configure()?;
        Ok(Self {
            product,
            classifier: Kernel::product(INGRESS)?,
            accepting,
            reference: Kernel::unconfigured(OBJECT, "bench_reference")?,
        })
    }

    /// Fails if the programs do not do with the frame what they should.
    pub fn check(&mut self, frame: &Frame) -> Result<()> {
        let is_right = match frame.fate {
            Expected::Accepted => {
                // The first one is news, the others are steady.
                self.accepting.submit(&frame.bytes)?;
                self.accepting.submit(&frame.bytes)? == Outcome::Newest { news: false }
            }
            Expected::AtClassifier => self.classifier.submit(&frame.bytes)? == Outcome::Foreign,
            Expected::Arriving(outcome) => self.product.kernel.submit(&frame.bytes)? == outcome,
            Expected::Gated(direction, fate) => {
                self.set_gate(fate)?;
                self.product.pass(direction, &frame.bytes, 0)? == fate
            }
        };
        ensure!(is_right, "the programs do something else with the frame {:?}", frame.name);
        Ok(())
    }

    /// Nanoseconds of one of `repeat` runs.
    pub fn time_ns(&mut self, frame: &Frame, repeat: u32) -> Result<u64> {
        match frame.fate {
            Expected::Accepted => Ok(self.accepting.run(&frame.bytes, repeat)?.1),
            Expected::AtClassifier => Ok(self.classifier.run(&frame.bytes, repeat)?.1),
            Expected::Arriving(_) => Ok(self.product.kernel.run(&frame.bytes, repeat)?.1),
            Expected::Gated(direction, fate) => {
                self.set_gate(fate)?;
                self.product.time(direction, &frame.bytes, repeat)
            }
        }
    }

    /// The same for a program that does the same arithmetic on every machine.
    pub fn reference_ns(&self, repeat: u32) -> Result<u64> {
        Ok(self.reference.run(&[0; 64], repeat)?.1)
    }

    fn set_gate(&mut self, fate: Fate) -> Result<()> {
        let expiry_ns = match fate {
            Fate::Passed => u64::MAX,
            Fate::Dropped => 0,
        };
        self.product.set(GROUP, Gate { epoch: 1, expiry_ns })
    }
}

/// Those that have a budget in `bench/budgets.toml`.
pub fn guarded() -> Vec<Frame> {
    let mut tcp = Packet::on(0, vec![0; 20]);
    tcp.protocol = 6;
    let mut udp = Packet::on(0, vec![0; 100]);
    udp.port = 53;
    let heard = || Packet::on(0, frame(&beat(PEER, 5, 1000), 0));
    let next = || frame(&beat(PEER, 5, 1001), 0);
    let refused = |reason| Expected::Arriving(Outcome::Refused(reason));
    let ip = |from, to| ethernet(&[], 0x0800, &ipv4(from, to, 6, 0, &[0; 40]));
    let gated = |name, direction, fate| {
        let (from, to) = match direction {
            Direction::Ingress => (OTHER, ADDRESS),
            Direction::Egress => (ADDRESS, OTHER),
        };
        Frame { name, bytes: ip(from, to), fate: Expected::Gated(direction, fate) }
    };
    let forged = changed(next(), at::SENT);
    let past_the_screen = Packet::on(0, screened(next(), |frame| frame[100] ^= 1));
    vec![
        new("heartbeat, accepted", &heard(), Expected::Accepted),
        new("heartbeat, heard before", &heard(), refused(Reject::Duplicate)),
        new("heartbeat, forged without a key", &forged, refused(Reject::Screen)),
        new("heartbeat, forged past the screen", &past_the_screen, refused(Reject::Digest)),
        new("foreign TCP", &tcp, Expected::Arriving(Outcome::Foreign)),
        new("foreign UDP", &udp, Expected::Arriving(Outcome::Foreign)),
        new_foreign("gate, in, foreign", Expected::Gated(Direction::Ingress, Fate::Passed)),
        new_foreign("gate, out, foreign", Expected::Gated(Direction::Egress, Fate::Passed)),
        new("foreign TCP at TC", &tcp, Expected::AtClassifier),
        gated("gate, in, open", Direction::Ingress, Fate::Passed),
        gated("gate, in, shut", Direction::Ingress, Fate::Dropped),
        gated("gate, out, open", Direction::Egress, Fate::Passed),
        gated("gate, out, shut", Direction::Egress, Fate::Dropped),
    ]
}

/// The most expensive frames: the largest heartbeat, with 32 nodes and 64 groups, and forgeries with the header of a true
/// heartbeat that was captured before the node heard it. Such a header passes the first half of the screen.
pub fn dearest() -> Vec<Frame> {
    let largest = |seq| {
        let mut beat = beat(PEER, 5, seq);
        beat.has_claims = true;
        beat.claims.fill(Claim { epoch: 1, candidate: 1, flags: Claim::HELD, ..Claim::NONE });
        let sender = beat.node;
        NodeId::all().filter(|node| *node != sender).for_each(|node| beat.acked.insert(node));
        frame(&beat, 0)
    };
    let refused = Expected::Arriving(Outcome::Refused(Reject::Screen));
    let small = changed(frame(&beat(PEER, 5, 1001), 0), 100);
    vec![
        new("largest heartbeat, accepted", &Packet::on(0, largest(1000)), Expected::Accepted),
        new("heartbeat, forged behind a captured header", &small, refused),
        new("largest heartbeat, forged the same way", &changed(largest(1001), 100), refused),
    ]
}

fn new(name: &'static str, packet: &Packet, fate: Expected) -> Frame {
    Frame { name, bytes: packet.bytes(), fate }
}

/// Returns a TCP segment between two addresses that no gate guards.
fn new_foreign(name: &'static str, fate: Expected) -> Frame {
    Frame {
        name,
        bytes: ethernet(&[], 0x0800, &ipv4(OTHER, Ipv4Addr::new(10, 0, 0, 8), 6, 0, &[0; 40])),
        fate,
    }
}

fn changed(mut frame: Vec<u8>, at: usize) -> Packet {
    frame[at] ^= 1;
    Packet::on(0, frame)
}
