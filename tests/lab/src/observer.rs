//! Detects split brain from outside the nodes.
//!
//! The observer continuously probes the virtual IP at *every* node's MAC address, by ARP and by UDP, and
//! records on its own clock which nodes answer. A node without the lease must not answer, whatever its agent
//! believes.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use nix::sys::socket::{MsgFlags, recv, send};

use super::capture::packet_socket;
use super::clock;
use super::echo::PORT as SERVICE_PORT;
use super::frame::edited;
use super::netns::Netns;
use super::network::{Network, Port, mac};
use super::worker::{Stop, Workers};

/// The source port of the requests.
pub const PORT: u16 = 7_070;
/// Above the agents, so that the observer does not wait for what it measures.
const PRIORITY: i32 = 61;
const ANSWERS_MAX: usize = 1 << 20;
const FRAME_MAX: usize = 2048;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Arp,
    Udp,
}

/// A node's answer for the virtual IP. Times are in the observer's CLOCK_MONOTONIC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Answer {
    pub node: usize,
    pub protocol: Protocol,
    /// When the request was sent. An ARP reply does not identify its request, so this is the earlier of the
    /// last two.
    pub sent_ns: u64,
    pub answered_ns: u64,
}

#[derive(Debug)]
pub struct Observer {
    shared: Arc<Shared>,
    _workers: Workers,
}

#[derive(Debug)]
struct Shared {
    address: Ipv4Addr,
    /// The time between two requests of one kind to one node.
    interval_ns: u64,
    macs: Vec<[u8; 6]>,
    /// By node: the number of requests of both kinds.
    requests: Vec<AtomicU64>,
    /// By node: the times of the last two ARP requests.
    arp_ns: Vec<AtomicU64>,
    arp_before_ns: Vec<AtomicU64>,
    /// Number of answers that were dropped because the buffer was full.
    dropped: AtomicU64,
    answers: Mutex<Vec<Answer>>,
}

impl Network {
    /// Starts an observer on `host` that probes the first `nodes` hosts for `address` every 2 ms.
    pub fn observe(&self, host: usize, nodes: usize, address: IpAddr) -> Result<Observer> {
        self.observe_every(Duration::from_millis(2), host, nodes, address)
    }

    pub fn observe_every(
        &self,
        interval: Duration,
        host: usize,
        nodes: usize,
        address: IpAddr,
    ) -> Result<Observer> {
        let IpAddr::V4(address) = address else { bail!("the observer supports only IPv4 addresses") };
        let macs = (0..nodes).map(|node| self.host(node)?.run(|| mac("eth0"))).collect::<Result<_>>()?;
        let own = Port { host, bridge: 0 }.ipv4();
        Observer::start(self.host(host)?, own, macs, address, interval)
    }
}

impl Observer {
    /// Starts an observer in `netns`, where it has the address `own`. It probes `address` at each of `macs`.
    pub fn start(
        netns: &Netns,
        own: Ipv4Addr,
        macs: Vec<[u8; 6]>,
        address: Ipv4Addr,
        interval: Duration,
    ) -> Result<Self> {
        let times = || macs.iter().map(|_| AtomicU64::new(0)).collect();
        let shared = Arc::new(Shared {
            address,
            interval_ns: clock::ns(interval),
            requests: times(),
            arp_ns: times(),
            arp_before_ns: times(),
            macs,
            dropped: AtomicU64::new(0),
            answers: Mutex::default(),
        });
        let (sender, receiver, own_mac) =
            netns.run(|| Ok((packet_socket("eth0")?, packet_socket("eth0")?, mac("eth0")?)))?;
        let mut workers = Workers::default();
        let sender_shared = Arc::clone(&shared);
        workers
            .start("asks", PRIORITY, move |stop| send_probes(&sender, own_mac, own, &sender_shared, stop))?;
        let receiver_shared = Arc::clone(&shared);
        workers.start("hears", PRIORITY, move |stop| {
            receive_answers(&receiver, own_mac, &receiver_shared, stop)
        })?;
        Ok(Self { shared, _workers: workers })
    }

    pub fn answers_since(&self, from_ns: u64) -> Vec<Answer> {
        let answers = self.shared.lock();
        let start = answers.partition_point(|answer| answer.answered_ns < from_ns);
        answers.iter().skip(start).copied().collect()
    }

    /// Removes and returns the answers so far, in order. That keeps memory bounded in a test that runs for
    /// hours.
    pub fn drain(&self) -> Vec<Answer> {
        std::mem::take(&mut *self.shared.lock())
    }

    /// Returns how many answers were dropped because the buffer was full.
    pub fn dropped(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }

    pub fn request_count(&self, node: usize) -> u64 {
        self.shared.requests.get(node).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// Returns the periods since `from_ns` in which each node served.
    ///
    /// An answer from another node ends a period, unless its request was sent before the period's first
    /// answer arrived: it may then predate the period. In a split brain, nearly every answer begins a new
    /// period.
    pub fn tenures(&self, from_ns: u64) -> Vec<Tenure> {
        let mut tenures: Vec<Tenure> = Vec::new();
        for answer in self.answers_since(from_ns) {
            match tenures.last_mut() {
                Some(tenure) if tenure.node == answer.node => tenure.last_ns = answer.answered_ns,
                Some(tenure) if answer.sent_ns <= tenure.first_ns => {}
                Some(_) | None => tenures.push(Tenure {
                    node: answer.node,
                    first_ns: answer.answered_ns,
                    last_ns: answer.answered_ns,
                }),
            }
        }
        tenures
    }
}

/// A period in which one node answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tenure {
    pub node: usize,
    pub first_ns: u64,
    pub last_ns: u64,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Vec<Answer>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn send_probes(socket: &OwnedFd, own: [u8; 6], from: Ipv4Addr, shared: &Shared, stop: &Stop) {
    let mut due_ns = clock::now_ns();
    while !stop.is_set() {
        for (node, mac) in shared.macs.iter().enumerate() {
            let count = |sent: nix::Result<usize>| {
                if let (Ok(_), Some(requests)) = (sent, shared.requests.get(node)) {
                    requests.fetch_add(1, Ordering::Relaxed);
                }
            };
            let now_ns = clock::now_ns();
            if let (Some(last), Some(before)) = (shared.arp_ns.get(node), shared.arp_before_ns.get(node)) {
                before.store(last.swap(now_ns, Ordering::Relaxed), Ordering::Relaxed);
            }
            count(send(socket.as_raw_fd(), &arp_request(*mac, own, from, shared.address), MsgFlags::empty()));
            let now_ns = clock::now_ns();
            if let Some(frame) = datagram(*mac, own, from, shared.address, now_ns) {
                count(send(socket.as_raw_fd(), &frame, MsgFlags::empty()));
            }
        }
        due_ns += shared.interval_ns;
        clock::sleep_until(due_ns);
        let now_ns = clock::now_ns();
        // After a stall, continue from now. A burst of late requests would measure nothing.
        due_ns = due_ns.max(now_ns.saturating_sub(shared.interval_ns));
    }
}

pub fn arp_request(to: [u8; 6], own: [u8; 6], from: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut frame = [to, own].concat();
    frame.extend([8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
    frame.extend(own);
    frame.extend(from.octets());
    frame.extend([0; 6]);
    frame.extend(target.octets());
    frame
}

/// Builds a UDP probe. Its number is its send time.
fn datagram(to: [u8; 6], own: [u8; 6], from: Ipv4Addr, target: Ipv4Addr, number: u64) -> Option<Vec<u8>> {
    let mut frame = [to, own].concat();
    frame.extend([8, 0, 0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0]);
    frame.extend(from.octets());
    frame.extend(target.octets());
    frame.extend(PORT.to_be_bytes());
    frame.extend(SERVICE_PORT.to_be_bytes());
    frame.extend([0; 4]);
    // This corrects lengths and checksums.
    edited(&frame, |payload| *payload = number.to_be_bytes().to_vec())
}

fn receive_answers(socket: &OwnedFd, own: [u8; 6], shared: &Shared, stop: &Stop) {
    let mut buffer = [0; FRAME_MAX];
    while !stop.is_set() {
        let Ok(len) = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) else { continue };
        let answered_ns = clock::now_ns();
        let frame = buffer.get(..len).unwrap_or_default();
        if let Some((node, protocol, sent_ns)) = parse_answer(frame, own, shared) {
            let mut answers = shared.lock();
            if answers.len() < ANSWERS_MAX {
                answers.push(Answer { node, protocol, sent_ns, answered_ns });
            } else {
                shared.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Parses an answer for the virtual IP. Returns the node, the protocol, and the time of the request.
fn parse_answer(frame: &[u8], own: [u8; 6], shared: &Shared) -> Option<(usize, Protocol, u64)> {
    let address = shared.address.octets();
    if frame.get(..6)? != own {
        return None;
    }
    let sender = frame.get(6..12)?;
    let node = shared.macs.iter().position(|mac| mac == sender)?;
    match frame.get(12..14)? {
        [8, 6] if frame.get(28..32)? == address && frame.get(20..22)? == [0, 2] => {
            Some((node, Protocol::Arp, shared.arp_before_ns.get(node)?.load(Ordering::Relaxed)))
        }
        [8, 0] if frame.get(26..30)? == address && frame.get(23)? == &17 => {
            let number = frame.get(42..50)?.first_chunk::<8>()?;
            Some((node, Protocol::Udp, u64::from_be_bytes(*number)))
        }
        _ => None,
    }
}
