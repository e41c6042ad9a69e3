//! A client on the hub, outside all machines, that records which nodes answer ARP for the virtual IP.
//!
//! It also probes the nodes' own addresses, which tells a closed gate from a machine that does not run.

use std::net::Ipv4Addr;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::config::{Node, VIP};
use super::ethernet_hub::CLIENT;
use super::machine::PRIORITY;
use crate::lab::clock;
use crate::lab::frame::{self, Kind};
use crate::lab::observer::arp_request;
use crate::lab::worker::{Stop, Workers};

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const MAC: [u8; 6] = [0x52, 0x54, 0, 0x78, 0, 50];
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 50);
/// The EtherType and fixed header of an ARP reply for IPv4 (RFC 826).
const ARP_REPLY: [u8; 10] = [8, 6, 0, 1, 8, 0, 6, 4, 0, 2];
const FRAME_MAX: usize = 2048;

/// What the client has received from one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Received {
    /// Number of answers for the virtual IP.
    pub(super) answers: u32,
    /// Number of consecutive probes that the node has answered for its own address only.
    pub(super) refusals: u32,
    /// Time of the last gratuitous ARP for the virtual IP.
    pub(super) announced_ns: Option<u64>,
    /// The incarnation in the last heartbeat.
    pub(super) incarnation: u64,
}

type ByNode = [Received; Node::BOTH.len()];

pub(super) struct Client {
    received: Arc<Mutex<ByNode>>,
    _workers: Workers,
}

impl Client {
    /// Connects to the hub whose sockets are in `directory`.
    pub(super) fn start(directory: &Path) -> Result<Self> {
        let receiver = UnixDatagram::bind(directory.join(format!("{CLIENT}.card")))?;
        receiver.set_read_timeout(Some(PROBE_INTERVAL))?;
        let sender = UnixDatagram::unbound()?;
        sender.connect(directory.join(format!("{CLIENT}.wire"))).context("there is no hub")?;
        let received = Arc::<Mutex<ByNode>>::default();
        let shared = Arc::clone(&received);
        let mut workers = Workers::default();
        workers.start("probe", PRIORITY + 1, move |stop| probe(&sender, stop))?;
        workers.start("receive", PRIORITY + 2, move |stop| receive(&receiver, &shared, stop))?;
        Ok(Self { received, _workers: workers })
    }

    pub(super) fn received(&self, node: Node) -> Received {
        lock(&self.received)[node as usize]
    }

    /// Counts answers and refusals from zero again.
    pub(super) fn reset_counts(&self) {
        for received in lock(&self.received).iter_mut() {
            *received = Received { answers: 0, refusals: 0, ..*received };
        }
    }

    /// Returns the node to which a router with a long ARP timeout sends: the last that sent gratuitous ARP.
    pub(super) fn next_hop(&self) -> Option<Node> {
        let announced = Node::BOTH.into_iter().filter(|node| self.received(*node).announced_ns.is_some());
        announced.max_by_key(|node| self.received(*node).announced_ns)
    }
}

fn lock(received: &Mutex<ByNode>) -> MutexGuard<'_, ByNode> {
    received.lock().unwrap_or_else(PoisonError::into_inner)
}

fn probe(socket: &UnixDatagram, stop: &Stop) {
    while !stop.is_set() {
        for node in Node::BOTH {
            for target in [node.address(), VIP] {
                // Without a hub there are no answers, which fails the check.
                let _ = socket.send(&arp_request(node.mac(), MAC, ADDRESS, target));
            }
        }
        clock::sleep_until(clock::now_ns() + clock::ns(PROBE_INTERVAL));
    }
}

fn receive(socket: &UnixDatagram, received: &Mutex<ByNode>, stop: &Stop) {
    let mut buffer = [0; FRAME_MAX];
    while !stop.is_set() {
        let Ok(length) = socket.recv(&mut buffer) else { continue };
        let frame = &buffer[..length];
        if let Some(node) = Node::BOTH.into_iter().find(|node| frame.get(6..12) == Some(&node.mac())) {
            lock(received)[node as usize].record(frame);
        }
    }
}

impl Received {
    fn record(&mut self, frame: &[u8]) {
        let kind = frame::kind(frame);
        let is_reply = frame.starts_with(&MAC) && frame.get(12..22) == Some(&ARP_REPLY);
        if let Kind::Heartbeat { incarnation, .. } = kind {
            self.incarnation = incarnation;
        } else if kind == Kind::GratuitousArp(VIP.into()) {
            self.announced_ns = Some(clock::now_ns());
        } else if is_reply && frame.get(28..32) == Some(&VIP.octets()) {
            self.answers += 1;
            self.refusals = 0;
        } else if is_reply {
            self.refusals += 1;
        }
    }
}
