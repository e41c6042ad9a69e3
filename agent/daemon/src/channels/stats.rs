//! Defines the daemon's lock-free counters and histograms. The realtime threads write them, and the control
//! thread reads them. The eBPF programs count rejected frames separately, in a map.

use std::array;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use agent_common::GroupId;
use agent_common::ids::{MAX_GROUPS, MAX_LINKS};
use agent_common::maps::COUNTERS;
use agent_config::settings::LINES_MAX;
use agent_kernel::sched::{SchedulingClass, SchedulingReport};
use arc_swap::ArcSwap;

use crate::channels::drain_view::DrainView;

/// Upper bounds of the histogram buckets in microseconds. One more bucket holds all larger values.
pub const BUCKETS_US: [u64; 16] = [
    10, 20, 50, 100, 200, 300, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000, 1_000_000,
];

#[derive(Default, Debug)]
pub struct Stats {
    /// By link id: frames sent, counted once per destination.
    pub sent: [AtomicU64; MAX_LINKS],
    /// By link id: frames that could not be sent.
    pub send_failed: [AtomicU64; MAX_LINKS],
    /// By link id: the errno of the last send, 0 on success.
    pub send_error: [AtomicI32; MAX_LINKS],
    /// Receive counters of the socket path, indexed like the eBPF counters.
    pub socket: [AtomicU64; COUNTERS],
    /// Heartbeats with this node's id that it did not send.
    pub duplicate_node_heartbeats: AtomicU64,
    /// By link id: the last interface other than the link's own on which a heartbeat arrived, and when.
    pub rerouted_index: [AtomicU32; MAX_LINKS],
    pub rerouted_ns: [AtomicU64; MAX_LINKS],
    /// The number of interfaces that should have the gate and lack it, and the index of the first.
    pub ungated: AtomicU32,
    pub ungated_index: AtomicU32,
    /// The time since which clients have opened a connection to each port that the group's checks name.
    pub clients_connected_ns: PerGroup,
    /// The last time that a client was seen on one of those ports, or on any if the checks name none.
    pub client_seen_ns: PerGroup,
    /// The errno with which the group's probe port cannot be opened, or 0.
    pub probe_port_errors: PerGroup,
    pub announce_failed: AtomicU64,
    /// Wake-ups of the realtime thread.
    pub wakeups: AtomicU64,
    /// Wake-ups caused by a socket or by the eBPF ring buffer. Unchanged heartbeats received by XDP cause
    /// none.
    pub receive_wakeups: AtomicU64,
    /// Authentic heartbeats that could not be decoded.
    pub undecodable: AtomicU64,
    /// Messages between threads that were dropped because their queue was full.
    pub dropped: AtomicU64,
    /// Time from the core's deadline to the loop iteration that handles it.
    pub lateness: Histogram,
    /// Time from the end of a peer's deadtime until it is declared dead.
    pub overshoot: Histogram,
    /// Time from the decision to add a virtual IP until it is on the interface.
    pub takeover_address: Histogram,
    /// Time from adding a virtual IP to its first gratuitous ARP.
    pub takeover_announce: Histogram,
    /// Scheduling policy of the realtime thread. 0: normal, 1: SCHED_FIFO, 2: SCHED_DEADLINE.
    pub scheduling: AtomicU32,
    /// The scheduling that each of the two threads was granted at startup.
    pub rt_report: OnceLock<SchedulingReport>,
    pub takeover_report: OnceLock<SchedulingReport>,
    /// Time of this session's first heartbeat, in CLOCK_MONOTONIC nanoseconds.
    pub began_ns: AtomicU64,
    /// 1 when memory is locked.
    pub memory_locked: AtomicU32,
    pub lines: [LineStats; LINES_MAX],
    /// Client connections per group: this node's own while it is the holder, otherwise the holder's.
    pub connections: Counts,
    /// Client connections that this node has reset.
    pub connections_ended: PerGroup,
    pub drains: ArcSwap<BTreeMap<GroupId, DrainView>>,
}

#[derive(Debug)]
pub struct PerGroup([AtomicU64; MAX_GROUPS]);

impl Default for PerGroup {
    fn default() -> Self {
        Self(array::from_fn(|_| AtomicU64::default()))
    }
}

impl PerGroup {
    pub fn get(&self, group: GroupId) -> &AtomicU64 {
        // A `GroupId` is always below `MAX_GROUPS`.
        &self.0[group.index()]
    }
}

/// An optional count for each group.
#[derive(Default, Debug)]
pub struct Counts(PerGroup);

impl Counts {
    pub fn set(&self, group: GroupId, count: Option<usize>) {
        self.0.get(group).store(count.map_or(0, |count| count as u64 + 1), Ordering::Relaxed);
    }

    pub fn get(&self, group: GroupId) -> Option<u64> {
        self.0.get(group).load(Ordering::Relaxed).checked_sub(1)
    }
}

#[derive(Default, Debug)]
pub struct LineStats {
    /// 1 while its device is open.
    pub open: AtomicU32,
    pub opened: AtomicU64,
    /// Number of opens after the first.
    pub reopened: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Frames that look like heartbeats.
    pub received_frames: AtomicU64,
    /// Fragments that are not heartbeats: line noise, and partial or damaged frames.
    pub noise: AtomicU64,
    /// Fragments that exceed the maximum frame size.
    pub overlong: AtomicU64,
    /// This node's own heartbeats that looped back.
    pub returned: AtomicU64,
    pub sent_bytes: AtomicU64,
    pub sent_frames: AtomicU64,
    /// The part of `sent_frames` that was forwarded for other nodes.
    pub forwarded: AtomicU64,
    /// Heartbeats that were not sent: a newer one replaced them, the line failed, or their hop limit was
    /// reached.
    pub dropped: AtomicU64,
}

impl Stats {
    pub fn socket_counter(&self, index: usize) -> u64 {
        self.socket.get(index).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    pub fn scheduling(&self) -> SchedulingClass {
        match self.scheduling.load(Ordering::Relaxed) {
            1 => SchedulingClass::Fifo,
            2 => SchedulingClass::Deadline,
            _ => SchedulingClass::Plain,
        }
    }

    pub fn memory_locked(&self) -> bool {
        self.memory_locked.load(Ordering::Relaxed) != 0
    }
}

#[derive(Default, Debug)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS_US.len() + 1],
    sum_ns: AtomicU64,
    max_ns: AtomicU64,
}

impl Histogram {
    pub fn record(&self, value: Duration) {
        let ns = u64::try_from(value.as_nanos()).unwrap_or(u64::MAX);
        let index = BUCKETS_US.iter().position(|bound| ns <= bound * 1_000).unwrap_or(BUCKETS_US.len());
        if let Some(bucket) = self.buckets.get(index) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
        self.max_ns.fetch_max(ns, Ordering::Relaxed);
    }

    /// Returns the count of each bucket, the sum in ns and the maximum in ns.
    pub fn read(&self) -> ([u64; BUCKETS_US.len() + 1], u64, u64) {
        let mut counts = [0; BUCKETS_US.len() + 1];
        for (count, bucket) in counts.iter_mut().zip(&self.buckets) {
            *count = bucket.load(Ordering::Relaxed);
        }
        (counts, self.sum_ns.load(Ordering::Relaxed), self.max_ns.load(Ordering::Relaxed))
    }
}
