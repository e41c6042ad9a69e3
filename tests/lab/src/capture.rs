//! Captures the frames on a switch port, with kernel timestamps converted to CLOCK_MONOTONIC.
//!
//! A frame to a host is captured as it leaves the port, a few microseconds before the host's XDP program sees
//! it.

use std::io::IoSliceMut;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result};
use nix::cmsg_space;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, recvmsg,
    setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeSpec, TimeVal};

use super::clock;
use super::frame::{Kind, kind};
use super::network::{Network, Port};
use super::realtime;
use super::worker::{Stop, Workers};

const FRAME_MAX: usize = 2048;
const FRAMES_MAX: usize = 1 << 20;
/// Interval at which the thread checks whether it should stop.
const STOP_POLL_MS: i64 = 50;
/// Size of the receive buffer, which must absorb the backlog on a busy machine.
const BUFFER_BYTES: usize = 8 << 20;
/// Below everything that is measured. The kernel takes the timestamps, so a late read does no harm.
const PRIORITY: i32 = 30;

/// The direction in which a frame passed the port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    FromHost,
    ToHost,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Captured {
    /// The kernel's timestamp, converted to CLOCK_MONOTONIC.
    pub at_ns: u64,
    pub direction: Direction,
    pub kind: Kind,
    pub bytes: Vec<u8>,
}

/// Totals of the heartbeats of any protocol that passed a port in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HeartbeatTotals {
    pub frames: u64,
    /// Their size in bytes, from the Ethernet header on, without checksum and preamble.
    pub bytes: u64,
}

/// A running capture of everything that is not [`Kind::Other`].
#[derive(Debug)]
pub struct Capture {
    shared: Arc<Shared>,
    workers: Workers,
}

#[derive(Debug, Default)]
struct Shared {
    /// The priority that the thread should switch to, or 0 for no change.
    priority: AtomicI32,
    frames: Mutex<Vec<Captured>>,
    from_host: Counter,
    to_host: Counter,
}

#[derive(Debug, Default)]
struct Counter {
    frames: AtomicU64,
    bytes: AtomicU64,
}

impl Capture {
    pub fn start(network: &Network, port: Port) -> Result<Self> {
        let socket = network.switch().run(|| packet_socket(&port.name()))?;
        let shared = Arc::new(Shared::default());
        let (thread_shared, mut workers) = (Arc::clone(&shared), Workers::default());
        workers.start("capture", PRIORITY, move |stop| collect(&socket, &thread_shared, stop))?;
        Ok(Self { shared, workers })
    }

    /// Changes the SCHED_FIFO priority of the capture thread. Use it under loads that would starve the thread
    /// and so lose frames.
    pub fn set_priority(&self, priority: i32) {
        self.shared.priority.store(priority, Ordering::Relaxed);
    }

    /// Returns the frames since `from_ns` that `wanted` accepts, in capture order.
    pub fn frames(&self, from_ns: u64, wanted: impl Fn(&Captured) -> bool) -> Vec<Captured> {
        let frames = self.shared.lock();
        let start = frames.partition_point(|frame| frame.at_ns < from_ns);
        frames.iter().skip(start).filter(|frame| wanted(frame)).cloned().collect()
    }

    /// Returns when the last heartbeat of `node` went to the host, no later than `before_ns`.
    pub fn last_heartbeat_ns(&self, node: u8, before_ns: u64) -> Option<u64> {
        let frames = self.shared.lock();
        let is_wanted = |frame: &&Captured| {
            frame.at_ns <= before_ns
                && frame.direction == Direction::ToHost
                && frame.kind.is_heartbeat_from(node)
        };
        frames.iter().rev().find(is_wanted).map(|frame| frame.at_ns)
    }

    /// Returns when the host first sent a gratuitous ARP or unsolicited NA for `address`, since `from_ns`.
    pub fn first_garp_ns(&self, address: std::net::IpAddr, from_ns: u64) -> Option<u64> {
        let frames = self.shared.lock();
        let is_wanted = |frame: &&Captured| {
            frame.at_ns >= from_ns
                && frame.direction == Direction::FromHost
                && frame.kind == Kind::GratuitousArp(address)
        };
        frames.iter().find(is_wanted).map(|frame| frame.at_ns)
    }

    /// Returns the totals since the start, including frames that were cleared or did not fit.
    pub fn heartbeat_totals(&self, direction: Direction) -> HeartbeatTotals {
        let counter = self.shared.counter(direction);
        HeartbeatTotals {
            frames: counter.frames.load(Ordering::Relaxed),
            bytes: counter.bytes.load(Ordering::Relaxed),
        }
    }

    /// Ends the capture. The captured frames stay available.
    pub fn stop(&self) {
        self.workers.stop();
    }

    pub fn clear(&self) {
        self.shared.lock().clear();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Vec<Captured>> {
        self.frames.lock().unwrap_or_else(PoisonError::into_inner)
    }

    const fn counter(&self, direction: Direction) -> &Counter {
        match direction {
            Direction::FromHost => &self.from_host,
            Direction::ToHost => &self.to_host,
        }
    }
}

/// Opens a raw packet socket (packet(7)) that receives all protocols on one interface, in both directions.
pub fn packet_socket(interface: &str) -> Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let fd = socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll)
        .context("cannot open a packet socket")?;
    let index =
        nix::net::if_::if_nametoindex(interface).with_context(|| format!("no interface {interface}"))?;
    // SAFETY: all-zero is a valid `sockaddr_ll`.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = u16::try_from(libc::AF_PACKET)?;
    address.sll_protocol = u16::try_from(libc::ETH_P_ALL)?.to_be();
    address.sll_ifindex = i32::try_from(index)?;
    let len = u32::try_from(size_of_val(&address))?;
    // SAFETY: the pointer and the length are of the same `sockaddr_ll`.
    let bound = unsafe { libc::bind(fd.as_raw_fd(), (&raw const address).cast(), len) };
    if bound < 0 {
        return Err(std::io::Error::last_os_error()).with_context(|| format!("cannot bind to {interface}"));
    }
    setsockopt(&fd, sockopt::ReceiveTimestampns, &true)?;
    setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::new(0, STOP_POLL_MS * 1000))?;
    // Without permission, the default buffer size stays.
    let _ = setsockopt(&fd, sockopt::RcvBufForce, &BUFFER_BYTES);
    Ok(fd)
}

fn collect(socket: &OwnedFd, shared: &Shared, stop: &Stop) {
    let mut buffer = vec![0; FRAME_MAX];
    let mut space = cmsg_space!(TimeSpec);
    while !stop.is_set() {
        match shared.priority.swap(0, Ordering::Relaxed) {
            0 => {}
            priority => {
                realtime::fifo(priority);
            }
        }
        let Some((len, wall_ns, direction)) = receive(socket, &mut buffer, &mut space) else { continue };
        let bytes = buffer.get(..len).unwrap_or_default();
        let kind = kind(bytes);
        if kind == Kind::Other {
            continue;
        }
        if kind.is_any_heartbeat() {
            let counter = shared.counter(direction);
            counter.frames.fetch_add(1, Ordering::Relaxed);
            counter.bytes.fetch_add(len as u64, Ordering::Relaxed);
        }
        let at_ns = wall_ns.saturating_sub(clock::realtime_offset_ns());
        let mut frames = shared.lock();
        if frames.len() < FRAMES_MAX {
            frames.push(Captured { at_ns, direction, kind, bytes: bytes.to_vec() });
        }
    }
}

/// Receives a frame. Returns its length, its CLOCK_REALTIME timestamp, and its direction.
fn receive(socket: &OwnedFd, buffer: &mut [u8], space: &mut [u8]) -> Option<(usize, u64, Direction)> {
    let mut buffers = [IoSliceMut::new(buffer)];
    let received =
        recvmsg::<LinkAddr>(socket.as_raw_fd(), &mut buffers, Some(space), MsgFlags::empty()).ok()?;
    let stamp = received.cmsgs().ok()?.find_map(|message| {
        if let ControlMessageOwned::ScmTimestampns(time) = message { Some(clock::to_ns(&time)) } else { None }
    })?;
    let packet_type = received.address.map(|address| packet_type(&address))?;
    let direction =
        if packet_type == libc::PACKET_OUTGOING { Direction::ToHost } else { Direction::FromHost };
    Some((received.bytes, stamp, direction))
}

fn packet_type(address: &LinkAddr) -> u8 {
    let raw: &libc::sockaddr_ll = address.as_ref();
    raw.sll_pkttype
}
