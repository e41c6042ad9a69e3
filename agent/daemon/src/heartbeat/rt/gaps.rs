//! Forwards the heartbeat gaps that the eBPF program and the sockets measured, and this thread's own
//! lateness, to the control thread. `xbeat tune` is based on them.
//!
//! The core is not involved. Measuring costs a punctual heartbeat one comparison.

use std::time::Duration;

use agent_common::ids::MAX_NODES;
use agent_common::maps::Gap;
use agent_core::Instant;
use agent_core::config::Timing;

use crate::channels::gaps::{MEASUREMENTS, Measurement};
use crate::heartbeat::rt::Rt;

/// Maximum number of gaps read from the kernel per iteration.
const GAPS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Gaps {
    /// Time of this node's last heartbeat.
    pub(super) sent_at: Instant,
    /// By node id.
    peers: [PeerGapState; MAX_NODES],
    /// Number of measurements queued since the control thread was last woken.
    waiting: usize,
}

/// The state needed to combine both receive paths, each of which knows only its own links. A node has a gap
/// only while neither path receives from it.
#[derive(Clone, Copy, Default)]
struct PeerGapState {
    /// The last receive time on either path, as of the previous iteration.
    before_ns: u64,
    /// End of the last forwarded gap of this peer.
    last_gap_end_ns: u64,
}

impl PeerGapState {
    /// Shortens the node-wide part of a gap to the time in which no link received anything. `newest_ns` holds
    /// the last receive times of both paths.
    fn shorten(&mut self, gap: Gap, newest_ns: [u64; 2], threshold: Duration) -> Gap {
        let received = newest_ns.into_iter().chain([self.before_ns]).filter(|at| *at < gap.ended_ns);
        let node_received_ns = received.chain([self.last_gap_end_ns]).fold(gap.node_received_ns, u64::max);
        let gap = Gap { node_received_ns, ..gap };
        if gap.node_duration() > threshold {
            self.last_gap_end_ns = gap.ended_ns;
        }
        gap
    }
}

impl Rt {
    /// Records that this thread woke up `late` at `now`.
    pub(super) fn measure_lateness(&mut self, late: Duration, now: Instant) {
        self.parts.stats.lateness.record(late);
        if late > self.parts.config.timing.keepalive / 2 {
            let silent = now.since(self.gaps.sent_at);
            self.send_measurement(Measurement::Stall { ended: now, late, silent }, silent);
        }
    }

    /// Forwards the measured gaps. Must be called after the slots were read.
    pub(super) fn forward_gaps(&mut self) {
        for _ in 0..GAPS_MAX {
            let Some(gap) = self.parts.kernel.as_mut().and_then(|kernel| kernel.next_gap()) else { break };
            self.forward_gap(gap);
        }
        while let Some(gap) = self.parts.receiver.next_gap() {
            self.forward_gap(gap);
        }
        for sample in (0..self.slot_reader.len()).filter_map(|index| self.slot_reader.get(index)) {
            if let Some(peer) = self.gaps.peers.get_mut(sample.beat.node.index()) {
                peer.before_ns = sample.received_at.0;
            }
        }
    }

    fn forward_gap(&mut self, gap: Gap) {
        let Some(peer) = self.gaps.peers.get_mut(gap.node as usize) else { return };
        let Timing { keepalive, .. } = self.parts.config.timing;
        let threshold = Gap::threshold(keepalive);
        let gap = peer.shorten(gap, self.slot_reader.received_ns(gap.node), threshold);
        if gap.is_overdue() || gap.node_duration() > threshold {
            self.send_measurement(Measurement::Gap(gap), gap.node_duration());
        }
    }

    /// Queues a measurement. The control thread polls every few seconds, so it is woken only if `warntime`
    /// was exceeded or the queue is filling up.
    fn send_measurement(&mut self, measurement: Measurement, silent: Duration) {
        let queue = &mut self.parts.queues.measurements;
        queue.put(measurement, &self.parts.stats);
        self.gaps.waiting += 1;
        if silent > self.parts.config.timing.warntime || self.gaps.waiting >= MEASUREMENTS / 4 {
            self.gaps.waiting = 0;
            queue.wake_reader();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Gap, PeerGapState};

    const MS: u64 = 1_000_000;

    /// Returns the node's gap in ms, if a link that last received at 100 ms receives again at `ended`.
    fn node_gap_ms(peer: &mut PeerGapState, ended: u64, newest: [u64; 2]) -> u128 {
        let gap = Gap { ended_ns: ended * MS, node_received_ns: 100 * MS, ..Gap::default() };
        peer.shorten(gap, newest.map(|at| at * MS), Duration::from_millis(15)).node_duration().as_millis()
    }

    #[test]
    fn node_has_a_gap_only_while_no_link_receives() {
        for (case, before, newest, expected) in [
            ("the kernel receives all links", 100, [300, 0], 200),
            ("the next heartbeat is there already", 100, [305, 0], 200),
            ("a serial line carried on", 290, [300, 295], 5),
            ("it received again before the slots were read", 290, [300, 301], 10),
            ("it was silent, too", 100, [300, 301], 200),
        ] {
            let mut peer = PeerGapState { before_ns: before * MS, ..PeerGapState::default() };
            assert_eq!(node_gap_ms(&mut peer, 300, newest), expected, "{case}");
        }
    }

    #[test]
    fn gap_ended_by_two_links_is_counted_once() {
        for [first, second] in [[300, 301], [301, 300]] {
            let mut peer = PeerGapState::default();
            assert!(node_gap_ms(&mut peer, first, [305, 306]) >= 200);
            assert!(node_gap_ms(&mut peer, second, [305, 306]) <= 1);
        }
    }
}
