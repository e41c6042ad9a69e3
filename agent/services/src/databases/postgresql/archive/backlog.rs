//! Decides when a new primary's archiver gets the files of earlier timelines. This module does no IO.
//!
//! The archiver retries its oldest file for ever. But an inherited file may already be in the archive, and
//! many commands refuse to overwrite one. So a file that fails is set aside for a while, and the primary's own
//! files pass it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_core::Instant;

use super::directory::Mark;
use super::progress::Progress;
use super::status::ArchiverStatus;
use crate::databases::postgresql::wal::WalFile;

/// Time that a former primary gets to finish its own archiving, and to report how far it got.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The archiver pauses for 1 s between its three attempts. After a longer pause, it is idle.
const IDLE_AFTER: Duration = Duration::from_millis(1500);
/// Time for which failing files stay aside, and for which they may block an archiver that is never idle.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which a file is abandoned if the archive accepts all others.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(600);
/// Age from which a backlog without failures is reported.
const REPORT_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Backlog {
    pub(super) timeline: u32,
    since: Instant,
    /// The record of each peer that has answered.
    pub(super) reports: BTreeMap<String, Progress>,
    /// The archiver's count of failures, as far as they have been handled.
    handled_failures: u64,
    failures: BTreeMap<WalFile, Failure>,
    aside: BTreeSet<WalFile>,
    /// When files were last set aside, and last offered.
    set_aside_at: Instant,
    offered_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    /// The archiver's count of successes at the time.
    archived: u64,
    /// Since when the file has failed although others succeed.
    refused_since: Option<Instant>,
}

impl Backlog {
    pub(super) const fn new(status: &ArchiverStatus, now: Instant) -> Self {
        Self {
            timeline: status.next.timeline,
            since: now,
            reports: BTreeMap::new(),
            handled_failures: status.failed,
            failures: BTreeMap::new(),
            aside: BTreeSet::new(),
            set_aside_at: now,
            offered_at: now,
        }
    }

    /// Returns whether one of `live_peers` may still be archiving. Two writers could truncate each other's file.
    pub(super) fn awaits_reports(&self, live_peers: &BTreeSet<String>, now: Instant) -> bool {
        now < self.since.after(REPORT_TIMEOUT)
            && live_peers.iter().any(|node| !self.reports.contains_key(node))
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        !self.failures.is_empty() || now >= self.since.after(REPORT_AFTER)
    }

    /// Returns the marks to change. A file that is marked as done is abandoned.
    pub(super) fn plan(
        &mut self,
        pending: &[(WalFile, Mark)],
        status: &ArchiverStatus,
        now: Instant,
    ) -> Vec<(WalFile, Mark)> {
        let failed = status.last_failed.filter(|file| pending.contains(&(*file, Mark::Ready)));
        let may_interrupt =
            status.since_failure >= IDLE_AFTER || now >= self.offered_at.after(RETRY_INTERVAL);
        if let Some(file) = failed.filter(|_| may_interrupt && status.failed != self.handled_failures) {
            self.handled_failures = status.failed;
            return vec![(file, self.record_failure(file, status.archived, now))];
        }
        if now >= self.set_aside_at.after(RETRY_INTERVAL) {
            self.aside.clear();
        }
        let due = pending.iter().filter(|(file, mark)| *mark == Mark::None && !self.aside.contains(file));
        let offers: Vec<_> = due.map(|(file, _)| (*file, Mark::Ready)).collect();
        if !offers.is_empty() {
            self.offered_at = now;
        }
        offers
    }

    fn record_failure(&mut self, file: WalFile, archived: u64, now: Instant) -> Mark {
        let failure = self.failures.entry(file).or_insert(Failure { archived, refused_since: None });
        let have_others_passed = std::mem::replace(&mut failure.archived, archived) != archived;
        if have_others_passed && now >= failure.refused_since.get_or_insert(now).after(REFUSAL_TIMEOUT) {
            return Mark::Done;
        }
        self.aside.insert(file);
        self.set_aside_at = now;
        Mark::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(1000 + seconds))
    }

    #[test]
    fn a_failing_file_is_set_aside_and_abandoned_only_if_others_pass() {
        use Mark::{Done, None as Aside, Ready};
        let file = WalFile::parse("000000010000000000000007").unwrap();
        let mut status = ArchiverStatus::parse("2|0|16777216||||0|0|||").unwrap();
        let mut backlog = Backlog::new(&status, at(0));
        status.last_failed = Some(file);
        // Columns: time, the file's mark, failures, seconds since the last, successes, the new mark.
        #[rustfmt::skip]
        let table = [
            (0,    Aside, 0,  9, 0, Some(Ready)),
            (1,    Ready, 0,  9, 0, None),
            (2,    Ready, 2,  0, 0, None),
            (5,    Ready, 3,  2, 0, Some(Aside)),
            (14,   Aside, 3,  9, 0, None),
            (15,   Aside, 3,  9, 0, Some(Ready)),
            (25,   Ready, 9,  0, 0, Some(Aside)),
            (9000, Ready, 12, 2, 0, Some(Aside)),
            (9020, Ready, 15, 2, 1, Some(Aside)),
            (9700, Ready, 18, 2, 1, Some(Aside)),
            (9720, Ready, 21, 2, 2, Some(Done)),
        ];
        for (seconds, mark, failed, since_failure, archived, expected) in table {
            status = ArchiverStatus {
                failed,
                since_failure: Duration::from_secs(since_failure),
                archived,
                ..status
            };
            let plan = backlog.plan(&[(file, mark)], &status, at(seconds));
            assert_eq!(plan.first().map(|(_, mark)| *mark), expected, "{seconds}");
        }
    }
}
