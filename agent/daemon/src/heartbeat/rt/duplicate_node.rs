//! Collects the evidence of two machines with one node id. The core decides which of them keeps it.
//!
//! - For a peer's id, the core gets a sample of the heartbeats that the replay windows have rejected.
//! - For this node's id, the eBPF program and the socket path record the latest heartbeat that this process has
//!   not sent, with its source. Any of them may be a replay, and so is only reported and counted.
//!
//! A node that has just started exits if such a heartbeat is *ahead* of its own, by incarnation or sequence
//! number, and the peers confirm that the sender is running. It also exits if there is no peer to ask.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::LinkId;
use agent_common::duplicate_node::DuplicateNodes;
use agent_common::maps::{DUPLICATE_KINDS, DuplicateNode, OutdatedFrame};
use agent_common::wire::{TAG_LEN, decode};
use agent_core::config::Start;
use agent_core::{Event, Instant};
use agent_kernel::clock;
use agent_kernel::xdp::mapped::MappedDuplicates;

use crate::channels::thread_events::{DuplicateReport, ThreadEvent};
use crate::heartbeat::rt::{ExitReason, Rt};

/// Maximum number of outdated heartbeats drained from the kernel per iteration: a ring buffer of one 64 KiB page.
const DRAINED_MAX: usize = 46;
/// Number of frames of earlier incarnations needed for a report. One or two may still have been in flight.
const STALE_FRAMES_MIN: u64 = 3;
/// Interval at which the same duplicate is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of duplicates reported per [`REPORT_INTERVAL`]. Others are only counted.
const KNOWN_MAX: usize = 4;
/// Number of this process's earlier incarnations that are remembered, because their frames may still be in
/// flight.
const EARLIER_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct DuplicateState {
    detector: DuplicateDetector,
    /// Time at which this process joined the cluster; zero if it resumed after a restart.
    began: Option<Instant>,
    /// Number of frames of earlier incarnations seen.
    stale_frames: u64,
    /// The first duplicate that was ahead of this node while it was newly started, and when.
    incumbent: Option<(DuplicateReport, Instant)>,
}

impl Rt {
    /// Passes the sampled heartbeats that a replay window has rejected to the core.
    pub(super) fn examine_outdated(&mut self, now: Instant) {
        if let Some(kernel) = &mut self.parts.kernel {
            for _ in 0..DRAINED_MAX {
                let Some(record) = kernel.outdated.next() else { break };
                self.parts.receiver.sample_outdated(OutdatedFrame::read(&record).unwrap_or_default());
            }
        }
        while let Some(frame) = self.parts.receiver.next_outdated() {
            if let Some((body, _)) = frame.bytes().split_last_chunk::<TAG_LEN>()
                && let Ok(beat) = decode(body, self.parts.sender.names())
            {
                self.node.handle(Event::Outdated(&beat), now);
            }
        }
    }

    pub(super) fn check_for_duplicates(&mut self, now: Instant) {
        let is_newly_started = self.is_newly_started(now);
        let sent = self.last_sent();
        if self.node.is_duplicated() {
            let incarnation = sent.incarnation;
            let unseen =
                DuplicateReport { address: None, link: None, incarnation, is_ahead: true, frames: 0 };
            self.report_duplicate(self.duplicate_state.detector.newest().unwrap_or(unseen), now);
        }
        let kernel = self.parts.kernel.as_ref().map(|kernel| &kernel.duplicates);
        let socket: &DuplicateNodes = self.parts.receiver.duplicates();
        let state = &mut self.duplicate_state;
        let Some(duplicate) = state.detector.poll(kernel, socket, sent) else { return };
        self.parts.stats.duplicate_node_heartbeats.fetch_add(duplicate.frames, Ordering::Relaxed);
        if duplicate.is_ahead && is_newly_started {
            state.incumbent.get_or_insert((duplicate, now));
        }
        if !duplicate.is_ahead {
            state.stale_frames = state.stale_frames.saturating_add(duplicate.frames);
        }
        if duplicate.is_ahead || state.stale_frames >= STALE_FRAMES_MIN {
            self.report_duplicate(duplicate, now);
        }
    }

    /// Returns whether the loop must exit, because of a duplicate node or to raise the incarnation.
    pub(super) fn check_id_conflict(&self) -> Option<ExitReason> {
        if let Some((incumbent, since)) = self.duplicate_state.incumbent {
            // Half a deadtime is more than a keepalive, and too little for a tie-break to let this node serve.
            let has_waited = clock::now().since(since) > self.parts.config.timing.deadtime / 2;
            if self.node.has_lost_id() || has_waited && !self.node.has_seen_peer() {
                return Some(ExitReason::DuplicateNode(incumbent));
            }
        }
        self.node.required_incarnation().map(ExitReason::StaleIncarnation)
    }

    /// Returns whether this process started less than initdead ago, without the previous process's state.
    fn is_newly_started(&mut self, now: Instant) -> bool {
        let initdead = self.parts.config.timing.initdead;
        let is_resumed = matches!(self.parts.config.start, Start::Resumed(_));
        let began = *self.duplicate_state.began.get_or_insert(if is_resumed { Instant::ZERO } else { now });
        now.since(began) < initdead
    }

    /// Records what this node has sent before it changes its incarnation, so that it is not mistaken for a
    /// duplicate.
    pub(super) fn remember_incarnation(&mut self) {
        let sent = self.last_sent();
        self.duplicate_state.detector.remember(sent);
        self.duplicate_state.incumbent = None;
    }

    fn last_sent(&self) -> LastSent {
        LastSent { incarnation: self.node.outgoing().incarnation, seq: self.node.last_seq() }
    }

    fn report_duplicate(&mut self, duplicate: DuplicateReport, now: Instant) {
        if self.duplicate_state.detector.should_report(&duplicate, now) {
            self.send_event(ThreadEvent::DuplicateNode { at: now, duplicate });
        }
    }
}

/// The latest heartbeat that this node has sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct LastSent {
    incarnation: u64,
    seq: u64,
}

#[derive(Debug, Default)]
struct DuplicateDetector {
    /// The frame counts at the last poll, by path (kernel, socket) and kind.
    counted: [[u64; DUPLICATE_KINDS]; 2],
    /// False until the first poll. What a pinned map holds at that time belongs to an earlier process.
    has_polled: bool,
    earlier: [LastSent; EARLIER_MAX],
    /// The source addresses and times of the latest reports.
    reported: [Option<(Option<IpAddr>, Instant)>; KNOWN_MAX],
    newest: Option<DuplicateReport>,
}

impl DuplicateDetector {
    /// Checks what the kernel and the sockets have recorded since the last poll. Returns the most conclusive
    /// report.
    fn poll(
        &mut self,
        kernel: Option<&MappedDuplicates>,
        socket: &DuplicateNodes,
        sent: LastSent,
    ) -> Option<DuplicateReport> {
        let mut found: Option<DuplicateReport> = None;
        for kind in 0..DUPLICATE_KINDS {
            let entries = [kernel.and_then(|kernel| kernel.read(kind)), socket.get(kind).copied()];
            for (path, entry) in entries.into_iter().enumerate() {
                let Some(duplicate) = entry.and_then(|entry| self.evaluate(path, kind, &entry, sent)) else {
                    continue;
                };
                let outweighs = found.is_none_or(|found| duplicate.is_ahead && !found.is_ahead);
                let frames = duplicate.frames + found.map_or(0, |found| found.frames);
                found = Some(DuplicateReport { frames, ..found.filter(|_| !outweighs).unwrap_or(duplicate) });
            }
        }
        self.has_polled = true;
        self.newest = found.or(self.newest);
        found
    }

    const fn newest(&self) -> Option<DuplicateReport> {
        self.newest
    }

    /// Records the last heartbeat of an incarnation that is ending, so that its frames still count as this
    /// node's.
    fn remember(&mut self, sent: LastSent) {
        self.earlier.rotate_right(1);
        if let Some(oldest) = self.earlier.first_mut() {
            *oldest = sent;
        }
    }

    /// Returns whether to report a duplicate now. Each address is reported once per [`REPORT_INTERVAL`].
    fn should_report(&mut self, duplicate: &DuplicateReport, now: Instant) -> bool {
        let is_recent = |at: Instant| now.since(at) < REPORT_INTERVAL;
        if self.reported.iter().flatten().any(|(address, at)| *address == duplicate.address && is_recent(*at))
        {
            return false;
        }
        let free_entry =
            self.reported.iter_mut().find(|reported| reported.is_none_or(|(_, at)| !is_recent(at)));
        let has_capacity = free_entry.is_some();
        if let Some(free_entry) = free_entry {
            *free_entry = Some((duplicate.address, now));
        }
        has_capacity
    }

    fn evaluate(
        &mut self,
        path: usize,
        kind: usize,
        entry: &DuplicateNode,
        sent: LastSent,
    ) -> Option<DuplicateReport> {
        let counted = self.counted.get_mut(path)?.get_mut(kind)?;
        let frames = entry.frames.wrapping_sub(std::mem::replace(counted, entry.frames));
        let received = LastSent { incarnation: entry.incarnation, seq: entry.seq };
        if frames == 0 || !self.has_polled || self.is_own(received, sent) {
            return None;
        }
        Some(DuplicateReport {
            address: entry.address(),
            link: u8::try_from(entry.link).ok().and_then(LinkId::new),
            incarnation: entry.incarnation,
            is_ahead: received > sent,
            frames,
        })
    }

    fn is_own(&self, received: LastSent, sent: LastSent) -> bool {
        let was_sent_by = |own: &LastSent| received.incarnation == own.incarnation && received.seq <= own.seq;
        was_sent_by(&sent) || self.earlier.iter().any(was_sent_by)
    }
}

#[cfg(test)]
mod tests {
    use super::{DuplicateDetector, KNOWN_MAX, LastSent, REPORT_INTERVAL};
    use agent_common::duplicate_node::DuplicateNodes;
    use agent_common::maps::DuplicateNode;
    use agent_core::Instant;

    use crate::channels::thread_events::DuplicateReport;

    const SENT: LastSent = LastSent { incarnation: 50, seq: 1000 };

    fn detector() -> DuplicateDetector {
        let mut detector = DuplicateDetector::default();
        assert_eq!(detector.poll(None, &DuplicateNodes::default(), SENT), None);
        detector
    }

    fn record(incarnation: u64, seq: u64, frames: u64) -> DuplicateNode {
        let source = std::net::IpAddr::from([10, 0, 0, 9]).into();
        DuplicateNode { incarnation, seq, frames, source, ..DuplicateNode::default() }
    }

    fn poll_with(
        detector: &mut DuplicateDetector,
        another: DuplicateNode,
        ours: DuplicateNode,
    ) -> Option<(bool, u64, u64)> {
        let found = detector.poll(None, &[another, ours], SENT)?;
        assert_eq!(found.address, Some("10.0.0.9".parse().expect("an address")));
        Some((found.is_ahead, found.incarnation, found.frames))
    }

    #[test]
    fn own_heartbeats_are_not_a_duplicate_node() {
        let mut detector = detector();
        assert_eq!(poll_with(&mut detector, DuplicateNode::default(), record(50, 1000, 3)), None);
        assert_eq!(
            poll_with(&mut detector, DuplicateNode::default(), record(50, 1001, 4)),
            Some((true, 50, 1))
        );
        assert_eq!(
            poll_with(&mut detector, DuplicateNode::default(), record(50, 1001, 4)),
            None,
            "each frame once"
        );
        detector.remember(LastSent { incarnation: 49, seq: 7 });
        assert_eq!(
            poll_with(&mut detector, record(49, 7, 1), record(50, 1001, 4)),
            None,
            "from an earlier incarnation"
        );
        assert_eq!(poll_with(&mut detector, record(49, 8, 3), record(50, 1001, 4)), Some((false, 49, 2)));
    }

    #[test]
    fn only_a_heartbeat_newer_than_the_own_proves_a_duplicate() {
        let mut detector = detector();
        assert_eq!(
            poll_with(&mut detector, record(49, 2000, 5), DuplicateNode::default()),
            Some((false, 49, 5))
        );
        assert_eq!(poll_with(&mut detector, record(51, 1, 6), DuplicateNode::default()), Some((true, 51, 1)));
        let both = poll_with(&mut detector, record(49, 2001, 8), record(50, 2000, 1));
        assert_eq!(both, Some((true, 50, 3)), "a proven duplicate takes precedence");
        assert_eq!(detector.newest().map(|found| found.incarnation), Some(50));
    }

    #[test]
    fn old_entries_of_a_pinned_map_are_ignored() {
        let mut detector = DuplicateDetector::default();
        assert_eq!(poll_with(&mut detector, record(60, 1, 5), DuplicateNode::default()), None);
        assert_eq!(
            poll_with(&mut detector, record(60, 2, 6), DuplicateNode::default()),
            Some((true, 60, 1)),
            "positive control"
        );
    }

    #[test]
    fn duplicate_is_reported_once_a_minute() {
        let mut detector = detector();
        let at = |seconds: u64| Instant(1 + seconds * 1_000_000_000);
        let from = |last: u8| DuplicateReport {
            address: Some(std::net::IpAddr::from([10, 0, 0, last])),
            link: None,
            incarnation: 1,
            is_ahead: false,
            frames: 1,
        };
        assert!(detector.should_report(&from(1), at(0)));
        assert!(!detector.should_report(&from(1), at(59)));
        assert!(detector.should_report(&from(2), at(59)));
        assert!(detector.should_report(&from(1), at(60)));
        let reported = (3..100).filter(|last| detector.should_report(&from(*last), at(61))).count();
        assert_eq!(reported, KNOWN_MAX - 2, "however many addresses there are");
        assert!(detector.should_report(&from(200), at(61 + REPORT_INTERVAL.as_secs())));
    }
}
