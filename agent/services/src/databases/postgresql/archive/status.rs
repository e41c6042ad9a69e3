//! Queries the archiver of a primary, local or remote. It needs only the privileges that `pg_rewind` needs.

use std::time::Duration;

use nix::unistd::Pid;

use super::progress::Progress;
use crate::databases::postgresql::wal::WalFile;

/// The records in `pg_wal`. The first holds a [`Progress`].
pub(super) const PROGRESS_FILE: &str = "xbeat_archive";
/// Holds the name of the last file that the archive lacks for good.
pub(super) const GAP_FILE: &str = "xbeat_backup_needed";
/// Holds the [`Progress`] of a server when it last became a replica, if it knew of no gap.
pub(super) const FINAL_FILE: &str = "xbeat_archived";
/// Number of bytes of a record that are read: enough for the longest [`Progress`].
const RECORD_MAX: u32 = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ArchiverStatus {
    /// The first file of the primary's own timeline that is not archived.
    pub(super) next: WalFile,
    /// Set if that file is complete, and waits for the archiver.
    pub(super) is_waiting: bool,
    /// The end of the WAL.
    pub(super) position: u64,
    pub(super) progress: Option<Progress>,
    pub(super) gap: Option<WalFile>,
    pub(super) segment_size: u64,
    /// The counters of `pg_stat_archiver`.
    pub(super) archived: u64,
    pub(super) failed: u64,
    pub(super) last_failed: Option<WalFile>,
    pub(super) since_failure: Duration,
    /// `None` before PostgreSQL 14.
    pub(super) process: Option<Pid>,
}

impl ArchiverStatus {
    /// Returns the query, whose only column is `status`. It reads the position before the status files, so a
    /// segment that is completed in between does not count as archived.
    pub(super) fn query() -> String {
        let [progress, gap] = [PROGRESS_FILE, GAP_FILE].map(read_expression);
        format!(
            "SELECT format('%s|%s|%s|%s|%s|%s|%s|%s|%s|%s|%s', timeline, flushed - '0/0', \
             (SELECT setting FROM pg_settings WHERE name = 'wal_segment_size'), \
             (SELECT min(left(mark, -6) COLLATE \"C\") FROM pg_ls_dir('pg_wal/archive_status', true, false) mark \
             WHERE mark ~ ('^' || timeline || '([0-9A-F]{{16}}|[.]history)[.]ready$')), {progress}, {gap}, \
             archived_count, failed_count, last_failed_wal, extract(epoch FROM clock_timestamp() - last_failed_time), \
             (SELECT max(pid) FROM pg_stat_activity WHERE backend_type = 'archiver')) AS status \
             FROM (SELECT pg_current_wal_flush_lsn() AS flushed, left(pg_walfile_name(pg_current_wal_lsn()), 8) AS timeline) wal, \
             pg_stat_archiver"
        )
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let values: Vec<&str> = text.trim().split('|').collect();
        let [timeline, position, size, ready, progress, gap, archived, failed, last_failed, age, process] =
            values[..]
        else {
            return None;
        };
        let segment_size = size.parse().ok().filter(|size: &u64| (1 << 20..=1 << 30).contains(size))?;
        let timeline = u32::from_str_radix(timeline, 16).ok()?;
        let position = position.parse().ok()?;
        let current = WalFile::from_position(timeline, position, segment_size);
        Some(Self {
            next: WalFile::parse(ready).map_or(current, |ready| ready.min(current)),
            is_waiting: !ready.is_empty(),
            position,
            progress: (!progress.is_empty()).then(|| Progress::parse(progress)),
            gap: WalFile::parse(gap),
            segment_size,
            archived: archived.parse().ok()?,
            failed: failed.parse().ok()?,
            last_failed: WalFile::parse(last_failed),
            since_failure: Duration::try_from_secs_f64(age.parse().unwrap_or_default()).unwrap_or_default(),
            process: process.parse().ok().filter(|process| *process > 0).map(Pid::from_raw),
        })
    }

    /// Returns the primary's record, while files of earlier timelines may still wait.
    pub(super) fn inherited(&self) -> Option<Progress> {
        self.progress.clone().filter(|progress| progress.next.timeline < self.next.timeline)
    }
}

/// Returns an SQL expression for the text of one of xbeat's records. It is NULL if there is none.
pub(super) fn read_expression(name: &str) -> String {
    format!("encode(pg_read_binary_file('pg_wal/{name}', 0, {RECORD_MAX}, true), 'escape')")
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::string::string_regex;

    use super::*;
    use crate::util::testing::with_memory_limit;

    proptest! {
        #[test]
        fn any_status_takes_little_memory(
            size in "16777216|1048576|0|-1|99999999999",
            values in vec(string_regex("[0-9]{1,19}|[0-9A-F]{24}|1e999|NaN|-1|[^|]{0,9}").unwrap(), 10),
        ) {
            let text = format!("{}|{size}|{}", values[..2].join("|"), values[2..].join("|"));
            if let Some(status) = with_memory_limit(4 << 10, || ArchiverStatus::parse(&text)) {
                prop_assert!(status.segment_size >= 1 << 20 && status.process.is_none_or(|pid| pid.as_raw() > 0));
            }
        }
    }
}
