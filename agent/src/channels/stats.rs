//! What userspace counts: the realtime threads write it and the control thread reads it, without locks. Refused frames are counted
//! in the kernel's map, too.

use std::array;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use agent_common::GroupId;
use agent_common::ids::{MAX_GROUPS, MAX_LINKS};
use agent_common::maps::COUNTERS;
use agent_config::settings::LINES_MAX;
use agent_kernel::sched::{Granted, SchedulingReport};

/// Upper bounds of the histograms' buckets in microseconds. One more bucket has everything above.
pub const BUCKETS_US: [u64; 16] = [
    10, 20, 50, 100, 200, 300, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000, 1_000_000,
];

#[derive(Default, Debug)]
pub struct Stats {
    /// By link id: frames that the kernel took, one for each destination.
    pub sent: [AtomicU64; MAX_LINKS],
    /// By link id: frames that the kernel did not take.
    pub send_failed: [AtomicU64; MAX_LINKS],
    /// By link id: the error number of the last frame, 0 if the kernel took it.
    pub send_error: [AtomicI32; MAX_LINKS],
    /// The socket path's counters, indexed like the kernel's.
    pub socket: [AtomicU64; COUNTERS],
    /// Heartbeats with this node's id that it has not sent.
    pub rival_heartbeats: AtomicU64,
    /// By link id: the last interface other than the link's own on which a heartbeat arrived, and when.
    pub rerouted_index: [AtomicU32; MAX_LINKS],
    pub rerouted_ns: [AtomicU64; MAX_LINKS],
    /// The number of interfaces that should have the gate and lack it, and the index of the first.
    pub ungated: AtomicU32,
    pub ungated_index: AtomicU32,
    /// The time since which clients have opened a connection to each port that the group's checks name.
    pub clients_connected_ns: PerGroup,
    pub announce_failed: AtomicU64,
    /// Wake-ups of the rt thread.
    pub wakeups: AtomicU64,
    /// Wake-ups by a socket or by news from the kernel. Steady heartbeats over XDP cause none.
    pub receive_wakeups: AtomicU64,
    /// Authentic heartbeats that did not decode.
    pub undecodable: AtomicU64,
    /// Messages between threads that were lost, since their queue was full.
    pub dropped: AtomicU64,
    /// From the core's deadline to the round that serves it.
    pub lateness: Histogram,
    /// From the end of a peer's deadtime to the verdict.
    pub overshoot: Histogram,
    /// From the decision to the address on the interface.
    pub takeover_address: Histogram,
    /// From the address to its first announcement.
    pub takeover_announce: Histogram,
    /// Of the realtime thread. 0: ordinary, 1: SCHED_FIFO, 2: SCHED_DEADLINE.
    pub scheduling: AtomicU32,
    /// What either thread got when it began.
    pub rt_report: OnceLock<SchedulingReport>,
    pub takeover_report: OnceLock<SchedulingReport>,
    /// When this session sent its first heartbeat, nanoseconds of CLOCK_MONOTONIC.
    pub began_ns: AtomicU64,
    /// 1 when memory is locked.
    pub memory_locked: AtomicU32,
    pub lines: [LineStats; LINES_MAX],
    /// Of clients: of this node while it has the group, else of its holder.
    pub connections: Counts,
    /// Clients whom this node has told that their connections have ended.
    pub connections_ended: PerGroup,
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
        // A group's id is below the number of groups.
        &self.0[group.index()]
    }
}

/// A count for each group, or that it is not known.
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
    /// Without the first time.
    pub reopened: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Frames that look like heartbeats.
    pub received_frames: AtomicU64,
    /// Pieces that are no heartbeats: noise, half and damaged frames.
    pub noise: AtomicU64,
    /// Pieces that are longer than any frame.
    pub overlong: AtomicU64,
    /// This node's own heartbeats that came back.
    pub returned: AtomicU64,
    pub sent_bytes: AtomicU64,
    pub sent_frames: AtomicU64,
    /// How many of `sent_frames` are heartbeats of other nodes.
    pub forwarded: AtomicU64,
    /// Heartbeats that were not sent: a newer one replaced them, the line was lost, or their hops were used up.
    pub dropped: AtomicU64,
}

impl Stats {
    pub fn socket_counter(&self, index: usize) -> u64 {
        self.socket.get(index).map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    pub fn scheduling(&self) -> Granted {
        match self.scheduling.load(Ordering::Relaxed) {
            1 => Granted::Fifo,
            2 => Granted::Deadline,
            _ => Granted::Plain,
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
        let place = BUCKETS_US.iter().position(|bound| ns <= bound * 1_000).unwrap_or(BUCKETS_US.len());
        if let Some(bucket) = self.buckets.get(place) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
        self.max_ns.fetch_max(ns, Ordering::Relaxed);
    }

    /// Counts by bucket, sum in ns, maximum in ns.
    pub fn read(&self) -> ([u64; BUCKETS_US.len() + 1], u64, u64) {
        let mut counts = [0; BUCKETS_US.len() + 1];
        for (count, bucket) in counts.iter_mut().zip(&self.buckets) {
            *count = bucket.load(Ordering::Relaxed);
        }
        (counts, self.sum_ns.load(Ordering::Relaxed), self.max_ns.load(Ordering::Relaxed))
    }
}
