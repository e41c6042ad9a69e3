//! Defines the timing and the limits of retransmission, which the node applies and `xbeat check --loss` models.
//!
//! A *poll* is a heartbeat that asks some peers for an immediate one, like the Poll bit of BFD (RFC 5880,
//! section 6.5).

use core::time::Duration;

/// The maximum number of polls for one gap in a peer's heartbeats. A gap that outlasts them is a burst or an
/// outage, against which more would not help.
pub const POLLS_MAX: u32 = 16;
/// The number of polls per keepalive, in a cluster of up to `FULL_RATE_PEERS` peers.
const POLLS_PER_KEEPALIVE: u32 = 5;
/// With more peers, polls are spaced in proportion, since every heartbeat goes to all of them.
const FULL_RATE_PEERS: u32 = 4;
/// The shortest interval between polls, or half a keepalive if that is less.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// The rate of a node's extra heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PollRate {
    /// The interval between two polls.
    pub interval: Duration,
    /// The shortest long-term average interval of polls and answers together.
    pub sustained_interval: Duration,
}

impl PollRate {
    pub fn new(keepalive: Duration, peers: usize) -> Self {
        let peers = u32::try_from(peers).unwrap_or(u32::MAX).max(FULL_RATE_PEERS);
        let sustained_interval = keepalive.saturating_mul(peers) / FULL_RATE_PEERS;
        Self {
            interval: (sustained_interval / POLLS_PER_KEEPALIVE).max(MIN_INTERVAL.min(keepalive / 2)),
            sustained_interval,
        }
    }
}

/// Returns the gap in a peer's heartbeats from which it is polled: two missing heartbeats, or one if the deadtime
/// is short. Beyond two keepalives, the timer costs a healthy node no wake-up.
pub fn overdue_gap(keepalive: Duration, deadtime: Duration) -> Duration {
    let one_missing = keepalive.saturating_add(keepalive / 4);
    (deadtime / 2).clamp(one_missing, one_missing.saturating_add(keepalive))
}

/// Returns the age of the newest acknowledged heartbeat that a network without loss or delay never exceeds. The
/// next heartbeat and its acknowledgement each wait for up to a keepalive.
pub fn overdue_ack_age(keepalive: Duration) -> Duration {
    keepalive.saturating_mul(2).saturating_add(keepalive / 4)
}
