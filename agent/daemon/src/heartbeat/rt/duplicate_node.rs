//! Passes the evidence of two machines with one node id to the core, which decides which of them keeps it, and
//! reports that evidence.
//!
//! - For a peer's id, the core gets a sample of the heartbeats that the replay windows have rejected.
//! - For this node's id, the eBPF program and the socket path record the latest heartbeat, with its source.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::LinkId;
use agent_common::maps::{DUPLICATE_KINDS, DuplicateNode, OutdatedFrame};
use agent_common::wire::{TAG_LEN, decode};
use agent_core::{Event, IdConflict, Instant, Position, Sender};

use crate::channels::thread_events::{DuplicateReport, Occurrence};
use crate::heartbeat::rt::{ExitReason, Rt};

/// Maximum number of outdated heartbeats drained from the kernel per iteration: a ring buffer of one 64 KiB page.
const DRAINED_MAX: usize = 46;
/// Number of frames of earlier incarnations needed for a report. One or two may still have been in flight.
const STALE_FRAMES_MIN: u64 = 3;
/// Interval at which the same duplicate is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of duplicates reported per [`REPORT_INTERVAL`]. Others are only counted.
const KNOWN_MAX: usize = 4;
/// The eBPF program and the sockets.
const PATHS: usize = 2;

/// What has been counted and reported of the heartbeats with this node's id.
#[derive(Debug, Default)]
pub(super) struct DuplicateLog {
    /// The frame counts at the last poll, by path and kind. `None` before the first poll: what a pinned map holds at
    /// that time belongs to an earlier process.
    counted: [[Option<u64>; DUPLICATE_KINDS]; PATHS],
    /// Number of frames of earlier incarnations seen.
    stale_frames: u64,
    /// The source addresses and times of the latest reports.
    reported: [Option<(Option<IpAddr>, Instant)>; KNOWN_MAX],
    newest: Option<DuplicateReport>,
    /// The latest heartbeat that was ahead of this node's.
    newest_ahead: Option<DuplicateReport>,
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

    /// Passes the latest heartbeats with this node's id to the core, and reports those of other senders.
    pub(super) fn examine_own_id(&mut self, now: Instant) {
        if self.node.is_duplicated() {
            self.report_duplicate(self.duplicate_log.newest.unwrap_or(self.unseen_duplicate()), now);
        }
        for kind in 0..DUPLICATE_KINDS {
            let in_kernel = self.parts.kernel.as_ref().and_then(|kernel| kernel.duplicates.read(kind));
            let on_sockets = self.parts.receiver.duplicates().get(kind).copied();
            for (path, entry) in [in_kernel, on_sockets].iter().enumerate() {
                let Some(entry) = entry else { continue };
                let frames = self.duplicate_log.count_new_frames(path, kind, entry.frames);
                if frames != 0 {
                    self.examine_own_frames(entry, frames, now);
                }
            }
        }
    }

    fn examine_own_frames(&mut self, latest: &DuplicateNode, frames: u64, now: Instant) {
        let position = Position { incarnation: latest.incarnation, seq: latest.seq };
        let is_ahead = match self.node.examine_own_id(position, now) {
            Sender::ThisProcess => return,
            Sender::Behind => false,
            Sender::Ahead => true,
        };
        let link = u8::try_from(latest.link).ok().and_then(LinkId::new);
        let duplicate = DuplicateReport {
            address: latest.address(),
            link,
            incarnation: latest.incarnation,
            is_ahead,
            frames,
        };
        self.parts.stats.duplicate_node_heartbeats.fetch_add(frames, Ordering::Relaxed);
        if self.duplicate_log.record(duplicate) {
            self.report_duplicate(duplicate, now);
        }
    }

    /// Returns whether the loop must exit, because of a duplicate node or to raise the incarnation.
    pub(super) fn check_id_conflict(&self) -> Option<ExitReason> {
        Some(match self.node.id_conflict()? {
            IdConflict::Rejoin(incarnation) => ExitReason::StaleIncarnation(incarnation),
            IdConflict::Exit => {
                ExitReason::DuplicateNode(self.duplicate_log.newest_ahead.unwrap_or(self.unseen_duplicate()))
            }
        })
    }

    /// Returns the report for a second host whose heartbeats only the peers receive.
    const fn unseen_duplicate(&self) -> DuplicateReport {
        let incarnation = self.parts.config.incarnation;
        DuplicateReport { address: None, link: None, incarnation, is_ahead: true, frames: 0 }
    }

    fn report_duplicate(&mut self, duplicate: DuplicateReport, now: Instant) {
        if self.duplicate_log.should_report(&duplicate, now) {
            self.send_event(Occurrence::DuplicateNode { duplicate }.at(now));
        }
    }
}

impl DuplicateLog {
    /// Returns by how many frames an entry has grown since the last poll.
    fn count_new_frames(&mut self, path: usize, kind: usize, total: u64) -> u64 {
        let counted = self.counted.get_mut(path).and_then(|kinds| kinds.get_mut(kind));
        counted.and_then(|counted| counted.replace(total)).map_or(0, |before| total.wrapping_sub(before))
    }

    /// Records another sender's heartbeats. Returns whether they are worth a report.
    fn record(&mut self, duplicate: DuplicateReport) -> bool {
        self.newest = Some(duplicate);
        if duplicate.is_ahead {
            self.newest_ahead = Some(duplicate);
        } else {
            self.stale_frames = self.stale_frames.saturating_add(duplicate.frames);
        }
        duplicate.is_ahead || self.stale_frames >= STALE_FRAMES_MIN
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
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report_from(last: u8) -> DuplicateReport {
        let address = Some(IpAddr::from([10, 0, 0, last]));
        DuplicateReport { address, link: None, incarnation: 1, is_ahead: false, frames: 1 }
    }

    #[test]
    fn each_frame_counts_once_and_old_entries_of_a_pinned_map_never() {
        let mut log = DuplicateLog::default();
        assert_eq!([5, 5, 7, 7].map(|total| log.count_new_frames(0, 1, total)), [0, 0, 2, 0]);
        assert_eq!([0, 3].map(|total| log.count_new_frames(1, 1, total)), [0, 3]);
    }

    #[test]
    fn a_few_stale_frames_are_not_reported_but_one_that_is_ahead_is() {
        let mut log = DuplicateLog::default();
        let ahead = DuplicateReport { is_ahead: true, ..report_from(2) };
        assert!(log.record(ahead));
        assert_eq!([(); 3].map(|()| log.record(report_from(1))), [false, false, true]);
        assert_eq!(log.newest_ahead, Some(ahead));
    }

    #[test]
    fn duplicate_is_reported_once_a_minute() {
        let mut log = DuplicateLog::default();
        let at = |seconds: u64| Instant(1 + seconds * 1_000_000_000);
        assert!(log.should_report(&report_from(1), at(0)));
        assert!(!log.should_report(&report_from(1), at(59)));
        assert!(log.should_report(&report_from(2), at(59)));
        assert!(log.should_report(&report_from(1), at(60)));
        let reported = (3..100).filter(|last| log.should_report(&report_from(*last), at(61))).count();
        assert_eq!(reported, KNOWN_MAX - 2, "however many addresses there are");
        assert!(log.should_report(&report_from(200), at(61 + REPORT_INTERVAL.as_secs())));
    }
}
