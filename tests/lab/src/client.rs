//! A client that measures outages with UDP probes to the virtual IP.
//!
//! It sends probes at a fixed interval, and records for each when it was sent, when it was answered, and by
//! which node. A gap lasts from sending the last answered probe before a fault to sending the first answered
//! one after it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{MsgFlags, SockaddrStorage, sendto};

use super::clock;
use super::echo::{ANSWER_LEN, PROBE_LEN, service};
use super::netns::Netns;
use super::worker::{Stop, Workers};

/// Probe interval for measurements.
pub const FAST: Duration = Duration::from_millis(1);
/// Probe interval for tests that count lost probes.
pub const MEDIUM: Duration = Duration::from_millis(4);
/// Default probe interval, which leaves the CPUs to the code under test.
pub const SLOW: Duration = Duration::from_millis(20);
/// Size of the ring buffer of probes: enough for ten minutes or more. Older probes are overwritten, so that a
/// client can run for hours.
const PROBES_MAX: usize = 600_000;
/// Number of oldest entries that are not read, because they are about to be overwritten.
const OVERWRITE_MARGIN: usize = 2_000;
/// Interval at which a paused client checks whether it should resume.
const PAUSED_POLL_NS: u64 = 5_000_000;
/// Interval at which a thread checks whether it should stop.
const STOP_POLL: Duration = Duration::from_millis(50);
/// Above the agents, so that the client does not wait for what it measures.
const PRIORITY: i32 = 61;

#[derive(Debug)]
pub struct Client {
    shared: Arc<Shared>,
    workers: Workers,
}

#[derive(Debug)]
struct Shared {
    is_paused: AtomicBool,
    sent: AtomicUsize,
    probes: Vec<Probe>,
}

#[derive(Debug, Default)]
struct Probe {
    number: AtomicUsize,
    sent_ns: AtomicU64,
    answered_ns: AtomicU64,
    node: AtomicU8,
}

/// An answered probe. Times are in CLOCK_MONOTONIC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Answer {
    pub sent_ns: u64,
    pub answered_ns: u64,
    pub node: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gap {
    pub last: Answer,
    pub first: Answer,
}

impl Gap {
    /// Returns the length of the gap in milliseconds, from sending `last` to sending `first`.
    pub fn ms(&self) -> f64 {
        clock::ms_between(self.last.sent_ns, self.first.sent_ns)
    }
}

impl Client {
    /// Starts a client that sends a probe every `interval`.
    pub fn start(netns: &Netns, address: IpAddr, interval: Duration) -> Result<Self> {
        let socket = netns.run(|| {
            let socket = match address {
                IpAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
                IpAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
            };
            socket.context("cannot open the client's socket")
        })?;
        socket.set_read_timeout(Some(STOP_POLL))?;
        let shared = Arc::new(Shared::new());
        let mut workers = Workers::default();
        let (probes, sent) = (socket.try_clone()?, Arc::clone(&shared));
        workers
            .start("probes", PRIORITY, move |stop| send_probes(&probes, address, interval, &sent, stop))?;
        let received = Arc::clone(&shared);
        workers.start("answers", PRIORITY, move |stop| read_answers(&socket, &received, stop))?;
        Ok(Self { shared, workers })
    }

    /// Returns the answers to all probes sent since `from_ns`, in sending order.
    pub fn answers_since(&self, from_ns: u64) -> Vec<Answer> {
        self.shared.probes_since(from_ns).filter_map(Probe::answer).collect()
    }

    /// Returns the newest answer to a probe that was sent during the last `within`.
    pub fn newest_answer(&self, within: Duration) -> Option<Answer> {
        self.answers_since(clock::now_ns().saturating_sub(clock::ns(within))).last().copied()
    }

    /// Returns how many probes were sent in this period, and how many of them got no answer.
    pub fn lost(&self, from_ns: u64, to_ns: u64) -> (usize, usize) {
        let probes = self.shared.probes_since(from_ns);
        let in_range = probes.take_while(|probe| probe.sent_ns.load(Ordering::Relaxed) < to_ns);
        in_range.fold((0, 0), |(sent, lost), probe| (sent + 1, lost + usize::from(probe.answer().is_none())))
    }

    /// Waits for an answer to a probe that is sent from now on. By then, all earlier probes are answered or lost.
    pub fn wait_answer(&self) -> Result<Answer> {
        let from_ns = clock::now_ns();
        clock::wait_for("an answer to the client", clock::TIMEOUT, || {
            Ok(self.answers_since(from_ns).first().copied())
        })
    }

    /// Checks that every probe since `from_ns` was answered.
    pub fn expect_no_loss(&self, from_ns: u64) -> Result<()> {
        let (sent, lost) = self.lost(from_ns, self.wait_answer()?.sent_ns);
        ensure!(sent > 0 && lost == 0, "{lost} of {sent} probes were lost");
        println!("{sent} probes, none lost");
        Ok(())
    }

    /// Returns the probes of this period in order, each with its send time and the node that answered.
    pub fn probes(&self, from_ns: u64, to_ns: u64) -> Vec<(u64, Option<u8>)> {
        let probes = self.shared.probes_since(from_ns);
        let probes = probes.map(|probe| (probe.sent_ns.load(Ordering::Relaxed), probe.answer()));
        let in_range = probes.take_while(|(sent_ns, _)| *sent_ns < to_ns);
        in_range.map(|(sent_ns, answer)| (sent_ns, answer.map(|answer| answer.node))).collect()
    }

    /// Pauses or resumes the probes. An unneeded client takes CPU time from the processes under measurement.
    pub fn set_paused(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, Ordering::Relaxed);
    }

    pub fn longest_gap(&self, from_ns: u64) -> Option<Gap> {
        let answers = self.answers_since(from_ns);
        let gaps = answers
            .iter()
            .zip(answers.iter().skip(1))
            .map(|(last, first)| Gap { last: *last, first: *first });
        gaps.max_by_key(|gap| gap.first.sent_ns - gap.last.sent_ns)
    }

    /// Stops probing. The answers stay available.
    pub fn stop(&self) {
        self.workers.stop();
    }
}

impl Shared {
    fn new() -> Self {
        let probes = std::iter::repeat_with(Probe::default).take(PROBES_MAX).collect();
        Self { is_paused: AtomicBool::new(false), sent: AtomicUsize::new(0), probes }
    }

    /// Returns the ring buffer entry for a probe number.
    fn probe(&self, number: usize) -> Option<&Probe> {
        self.probes.get(number % self.probes.len().max(1))
    }

    /// Returns the buffered probes that were sent since `from_ns`, in order.
    fn probes_since(&self, from_ns: u64) -> impl Iterator<Item = &Probe> {
        let sent = self.sent.load(Ordering::Acquire);
        let is_before = |number: usize| {
            self.probe(number).is_some_and(|probe| probe.sent_ns.load(Ordering::Relaxed) < from_ns)
        };
        let (mut low, mut high) =
            (sent.saturating_sub(self.probes.len().saturating_sub(OVERWRITE_MARGIN)), sent);
        while low < high {
            let middle = low.midpoint(high);
            if is_before(middle) { low = middle + 1 } else { high = middle }
        }
        (low..sent).filter_map(|number| self.probe(number))
    }
}

impl Probe {
    fn answer(&self) -> Option<Answer> {
        let answered_ns = self.answered_ns.load(Ordering::Acquire);
        (answered_ns != 0).then(|| Answer {
            sent_ns: self.sent_ns.load(Ordering::Relaxed),
            answered_ns,
            node: self.node.load(Ordering::Relaxed),
        })
    }
}

fn send_probes(socket: &UdpSocket, address: IpAddr, interval: Duration, shared: &Shared, stop: &Stop) {
    let to = SockaddrStorage::from(service(address));
    let mut due_ns = clock::now_ns();
    for number in 0.. {
        let Some(probe) = shared.probe(number) else { return };
        if shared.is_paused.load(Ordering::Relaxed) {
            while shared.is_paused.load(Ordering::Relaxed) && !stop.is_set() {
                clock::sleep_until(clock::now_ns() + PAUSED_POLL_NS);
            }
            due_ns = clock::now_ns();
        }
        if stop.is_set() {
            return;
        }
        clock::sleep_until(due_ns);
        let now_ns = clock::now_ns();
        probe.answered_ns.store(0, Ordering::Relaxed);
        probe.number.store(number, Ordering::Relaxed);
        probe.sent_ns.store(now_ns, Ordering::Relaxed);
        shared.sent.store(number + 1, Ordering::Release);
        // This fails while the service is unreachable, which is what the client measures. The call must not
        // block, although earlier probes may still be queued for ARP resolution.
        let probe = (number as u64).to_be_bytes();
        let _ = sendto(socket.as_raw_fd(), &probe, &to, MsgFlags::MSG_DONTWAIT);
        // After a stall, continue from now. A burst of late probes would measure nothing.
        due_ns = (due_ns + clock::ns(interval)).max(now_ns);
    }
}

fn read_answers(socket: &UdpSocket, shared: &Shared, stop: &Stop) {
    let mut answer = [0; ANSWER_LEN];
    while !stop.is_set() {
        // Errors are timeouts, or ICMP errors from a node without the virtual IP.
        let Ok(ANSWER_LEN) = socket.recv(&mut answer) else { continue };
        let now_ns = clock::now_ns();
        let Some((number, rest)) = answer.split_first_chunk::<PROBE_LEN>() else { continue };
        let number = usize::try_from(u64::from_be_bytes(*number)).unwrap_or(usize::MAX);
        let (Some(probe), Some(node)) = (shared.probe(number), rest.first()) else { continue };
        // The probe's entry has been overwritten.
        if probe.number.load(Ordering::Relaxed) != number {
            continue;
        }
        probe.node.store(*node, Ordering::Relaxed);
        probe.answered_ns.store(now_ns, Ordering::Release);
    }
}
