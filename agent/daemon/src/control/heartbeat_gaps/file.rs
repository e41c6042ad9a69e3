//! Saves the heartbeat gap histograms to `silences.json`.

use std::path::Path;
use std::time::Duration;

use agent_core::Instant;
use tracing::warn;

use super::histograms::DailyHistograms;
use crate::control::background_file::{BackgroundFile, FLUSH_TIMEOUT, read};

const FILE_NAME: &str = "silences.json";
/// Regular save interval. A crash loses the short gaps of at most this period.
const SAVE_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// A gap that made a node late is saved at once, but at most once per this interval.
const URGENT_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The most important change that has not been saved yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::control) enum Unsaved {
    /// Only the observed uptime has grown.
    Uptime,
    Gaps,
    Late,
}

pub(in crate::control) struct HistogramFile {
    file: BackgroundFile,
    unsaved: Unsaved,
    saved_at: Instant,
    /// Earliest time for the next urgent save.
    next_urgent_save: Instant,
}

impl HistogramFile {
    /// Loads the histograms of previous agent processes. If they cannot be read, starts with empty ones.
    pub(in crate::control) fn open(state_dir: &Path, now: Instant) -> (Self, DailyHistograms) {
        let path = state_dir.join(FILE_NAME);
        let histograms = read(&path).unwrap_or_else(|why| {
            warn!(
                "`xbeat tune` starts with an empty history, since {} is damaged or unreadable: {why}",
                path.display()
            );
            DailyHistograms::default()
        });
        let file = BackgroundFile::new(
            path,
            "`xbeat tune` will lose the newest heartbeat gaps when this agent exits",
        );
        (Self { file, unsaved: Unsaved::Uptime, saved_at: now, next_urgent_save: now }, histograms)
    }

    pub(in crate::control) fn mark_unsaved(&mut self, change: Unsaved) {
        self.unsaved = self.unsaved.max(change);
    }

    /// Starts a save if one is due.
    pub(in crate::control) fn save_if_due(&mut self, histograms: &DailyHistograms, now: Instant) {
        let is_urgent = self.unsaved == Unsaved::Late && now >= self.next_urgent_save;
        let is_due = is_urgent || now.since(self.saved_at) >= SAVE_INTERVAL;
        if is_due && self.file.wait(Duration::ZERO) {
            self.save(histograms, now);
        }
    }

    /// Saves at shutdown. A restart waits for this, so a small change in uptime alone is not written.
    pub(in crate::control) fn close(&mut self, histograms: &DailyHistograms, now: Instant) {
        let is_worth_saving =
            self.unsaved > Unsaved::Uptime || now.since(self.saved_at) >= URGENT_SAVE_INTERVAL;
        if self.file.wait(FLUSH_TIMEOUT) && is_worth_saving {
            self.save(histograms, now);
            self.file.wait(FLUSH_TIMEOUT);
        }
    }

    /// Starts a write. Each write contains all the data, so the next one makes up for a failure.
    fn save(&mut self, histograms: &DailyHistograms, now: Instant) {
        self.unsaved = Unsaved::Uptime;
        self.saved_at = now;
        self.next_urgent_save = now.after(URGENT_SAVE_INTERVAL);
        self.file.write(serde_json::to_string(histograms).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use jiff::Timestamp;

    use super::*;

    const START: Instant = Instant(1_000_000_000);

    fn with_uptime(hours: u64) -> DailyHistograms {
        let mut histograms = DailyHistograms::default();
        histograms.add_uptime(Duration::from_secs(hours * 3600), Timestamp::UNIX_EPOCH);
        histograms
    }

    #[test]
    fn a_late_node_is_saved_at_once_and_other_changes_periodically() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (mut file, found) = HistogramFile::open(temp_dir.path(), START);
        assert_eq!(found, DailyHistograms::default());
        for (hours, change, seconds, saved) in [
            (1, Unsaved::Late, 0, 1),
            (2, Unsaved::Late, 59, 1),
            (3, Unsaved::Uptime, 60, 3),
            (4, Unsaved::Gaps, 900, 3),
            (5, Unsaved::Uptime, 960, 5),
        ] {
            file.mark_unsaved(change);
            file.save_if_due(&with_uptime(hours), START.after(Duration::from_secs(seconds)));
            assert!(file.file.wait(Duration::from_secs(60)));
            assert_eq!(
                HistogramFile::open(temp_dir.path(), START).1,
                with_uptime(saved),
                "after {seconds} s"
            );
        }
    }

    #[test]
    fn files_of_earlier_releases_are_read_without_loss() {
        for (release, sample) in test_support::release_samples(FILE_NAME) {
            let temp_dir = tempfile::tempdir().unwrap();
            let path = temp_dir.path().join(FILE_NAME);
            fs::write(&path, &sample).unwrap();
            let found = serde_json::to_value(read::<DailyHistograms>(&path).unwrap()).unwrap();
            assert_eq!(
                test_support::lost_field(&serde_json::from_str(&sample).unwrap(), &found),
                None,
                "{release}"
            );
            assert_eq!(found["late"][0]["node"], "beta", "{release}");
        }
    }

    #[test]
    fn a_corrupt_file_is_replaced_and_a_failed_write_does_not_block() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join(FILE_NAME);
        for content in ["", "{\"days\":[{\"num", "{\"days\":7}"] {
            fs::write(&path, content).unwrap();
            assert!(read::<DailyHistograms>(&path).is_err(), "{content}");
        }
        for (directory, has_failed) in [(temp_dir.path(), false), (Path::new("/proc/self"), true)] {
            let (mut file, found) = HistogramFile::open(directory, START);
            file.mark_unsaved(Unsaved::Gaps);
            file.close(&with_uptime(1), START);
            assert!(file.file.wait(Duration::from_secs(60)));
            assert_eq!((found, file.file.has_failed()), (DailyHistograms::default(), has_failed));
        }
        assert_eq!(read::<DailyHistograms>(&path).unwrap(), with_uptime(1));
    }
}
