//! Implements the tie-breaks of a two-node cluster without a witness. Such a cluster cannot rule out split
//! brain (invariant I1) in a partition, and its configuration states that.
//!
//! The lease is a dead man's switch: it expires a deadtime, minus the margin, after the last heartbeat that
//! this node sent. While the peer is reachable, its vote decides as with any majority. Taking over from a
//! dead peer needs the configured tie-break: successful fencing (`fence`, by the node that takes over, never
//! the holder), a reachable ping group (`ping`), or nothing (`always`). None is needed if the peer shut down
//! cleanly and claims nothing. When a partition heals, the *holder* with the higher epoch keeps the group.
//!
//! An expired lease does not restart with the next heartbeat. See `lease/candidacy.rs`.

use core::time::Duration;

use crate::base::{Instant, TieBreak, TieBreakState};

use super::log::SentLog;

/// The number of response times that determine whether the ping group is slow. One of them may be an outlier.
const RTT_SAMPLES: usize = 4;
/// The interval at which Linux repeats an address resolution (`RETRANS_TIMER` of RFC 4861). After an outage, one
/// neighbor can become reachable this much later than another.
const RETRANS_TIMER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct TwoNode {
    pub(crate) tie_break: TieBreak,
    /// The latest results of the tie-break.
    pub(crate) state: TieBreakState,
    /// The latest response times of the ping group, newest first.
    ping_rtts: [Duration; RTT_SAMPLES],
    /// The receive time of the peer's last valid heartbeat.
    peer_seen_at: Instant,
    /// After this node's isolation: the time from which the peer's silence counts.
    awaits_peer_until: Instant,
}

/// The state of the other node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherNode {
    /// The node is reachable, and its vote decides.
    Reachable,
    /// The node has shut down cleanly, and claims nothing.
    Left,
    /// The node's deadtime has passed without a heartbeat.
    Dead,
    /// The node is dead, and has been fenced since.
    Fenced,
}

impl TwoNode {
    pub(crate) const fn new(tie_break: TieBreak, state: TieBreakState) -> Self {
        Self {
            tie_break,
            state,
            ping_rtts: [state.typical_rtt; RTT_SAMPLES],
            peer_seen_at: Instant::ZERO,
            awaits_peer_until: Instant::ZERO,
        }
    }

    pub(crate) const fn peer_seen(&mut self, now: Instant) {
        self.peer_seen_at = now;
        self.awaits_peer_until = Instant::ZERO;
    }

    /// Starts to wait for the peer if the reply to the request sent at `sent` ends an isolation. A peer that
    /// went silent together with the ping group has probably taken over. Call this before [`Self::pinged`].
    pub(crate) fn detect_return(
        &mut self,
        [sent, now]: [Instant; 2],
        deadtime: Duration,
        initdead: Duration,
    ) {
        let Some(previous) = self.state.reached else {
            return;
        };
        let was_isolated = self.tie_break == TieBreak::Ping && sent.since(previous) > deadtime;
        let was_peer_dead_before = previous >= self.peer_seen_at.after(deadtime).max(self.awaits_peer_until);
        if was_isolated && !was_peer_dead_before {
            // The request may have waited for the link in the neighbor's queue.
            self.awaits_peer_until = now.after(initdead.min(deadtime.saturating_add(RETRANS_TIMER)));
        }
    }

    /// Returns whether this node has returned from an isolation, and its peer's heartbeats may yet follow.
    pub(crate) fn awaits_peer(&self, now: Instant) -> bool {
        now < self.awaits_peer_until
    }

    /// Records that the ping group answered the request sent at `reached`, or none at all.
    pub(crate) fn pinged(&mut self, reached: Option<Instant>, now: Instant) {
        if let Some(sent) = reached.filter(|_| reached != self.state.reached) {
            self.ping_rtts.rotate_right(1);
            self.ping_rtts[0] = now.since(sent);
            let mut sorted = self.ping_rtts;
            sorted.sort_unstable();
            let usual = sorted[RTT_SAMPLES - 2];
            // Follow a slower group at once, but a faster one only if the difference justifies advertising a
            // new deadtime.
            if usual > self.state.typical_rtt || usual < self.state.typical_rtt / 2 {
                self.state.typical_rtt = usual;
            }
        }
        self.state.reached = reached;
    }

    /// Returns the time to add to `deadtime`, so that the lease lasts from one response of a slow ping group
    /// to the next. The intervals already allow for responses that take up to a quarter of the deadtime.
    pub(crate) fn extra_deadtime(&self, deadtime: Duration) -> Duration {
        let is_slow = self.tie_break == TieBreak::Ping && self.state.typical_rtt > deadtime / 4;
        if is_slow {
            self.state.typical_rtt
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether a group may be taken from a peer in this state.
    pub(crate) fn may_take(&self, other: OtherNode, deadtime: Duration, now: Instant) -> bool {
        if self.tie_break == TieBreak::Etcd {
            // This includes a peer that has left, since it may restart behind a partition and request etcd's
            // vote.
            return other != OtherNode::Reachable && self.state.etcd_vote_until > now;
        }
        match other {
            OtherNode::Reachable => false,
            OtherNode::Left | OtherNode::Fenced => true,
            OtherNode::Dead => match self.tie_break {
                TieBreak::Always => true,
                TieBreak::Fence | TieBreak::Etcd => false,
                TieBreak::Ping if self.awaits_peer(now) => false,
                // The request must have been sent after the peer's last heartbeat. An earlier response does
                // not show which node is isolated.
                TieBreak::Ping => self
                    .state
                    .reached
                    .is_some_and(|at| at.after(deadtime) > now && at >= self.peer_seen_at),
            },
        }
    }

    /// Returns the expiry of the lease, normally that of the latest heartbeat in `sent`. `acked_until` is the
    /// expiry of the latest heartbeat that the peer acked.
    ///
    /// With `ping`, the lease also needs a response from the peer or the ping group. A ping reply supports
    /// the heartbeat sent before its request, not the time from the request on: if the holder loses the peer
    /// and the ping group at once, the peer has received no later heartbeat, and counts its deadtime from
    /// that one.
    ///
    /// Only an acknowledgement supports the time that the backoff adds.
    pub(crate) fn lease_expiry(&self, sent: &SentLog, acked_until: Instant) -> Instant {
        match self.tie_break {
            TieBreak::Always | TieBreak::Fence => sent
                .newest_until()
                .min(sent.until_sent_by(Instant::NEVER).max(acked_until)),
            // The lease needs two of three votes.
            TieBreak::Etcd => sent
                .newest_until()
                .min(acked_until)
                .max(self.state.etcd_vote_until),
            TieBreak::Ping => {
                let reached = self
                    .state
                    .reached
                    .map_or(Instant::ZERO, |at| sent.until_sent_by(at));
                sent.newest_until().min(reached.max(acked_until))
            }
        }
    }
}

#[cfg(test)]
#[path = "two_node_tests.rs"]
mod tests;
