//! Saves the watermarks of all groups to `watermarks.json`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use agent_core::Instant;
use agent_core::replication::Watermarks;
use tracing::warn;

use crate::control::background_file::{BackgroundFile, FLUSH_TIMEOUT, read};

const FILE_NAME: &str = "watermarks.json";
/// Delay before a write that had to wait for another, or has failed, is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The watermarks by group name.
pub(super) type Groups = BTreeMap<String, Watermarks>;

pub(super) struct WatermarkFile {
    file: BackgroundFile,
    /// The contents of the last write, and its time.
    saved: (Groups, Instant),
}

impl WatermarkFile {
    /// Loads the watermarks of the previous agent. The peers replace those that cannot be read.
    pub(super) fn open(state_dir: &Path) -> (Self, Groups) {
        let path = state_dir.join(FILE_NAME);
        let groups = read(&path).unwrap_or_else(|why| {
            warn!("cannot read {}, and will use the watermarks of the other nodes: {why}", path.display());
            Groups::new()
        });
        let file =
            BackgroundFile::new(path, "After a restart, this node may not notice a reverted data volume");
        (Self { file, saved: (groups.clone(), Instant::ZERO) }, groups)
    }

    /// Starts a write if one is due, and returns when to call again. A watermark that has only advanced is
    /// written at most once per `interval`.
    pub(super) fn save(&mut self, groups: Groups, interval: Duration, now: Instant) -> Instant {
        let is_idle = self.file.wait(Duration::ZERO);
        let (saved, saved_at) = &self.saved;
        if groups == *saved && !self.file.has_failed() {
            return Instant::NEVER;
        }
        let is_routine = groups
            .values()
            .map(Watermarks::without_positions)
            .eq(saved.values().map(Watermarks::without_positions));
        let due_at = match (is_idle, self.file.has_failed()) {
            (false, _) => now.after(RETRY_INTERVAL),
            (true, true) => saved_at.after(interval.max(RETRY_INTERVAL)),
            (true, false) if is_routine => saved_at.after(interval),
            (true, false) => now,
        };
        if now < due_at {
            return due_at;
        }
        self.file.write(serde_json::to_string(&groups).unwrap_or_default());
        self.saved = (groups, now);
        Instant::NEVER
    }

    /// Saves at shutdown.
    pub(super) fn close(&mut self, groups: Groups, now: Instant) {
        self.file.wait(FLUSH_TIMEOUT);
        self.save(groups, Duration::ZERO, now);
        self.file.wait(FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use agent_core::replication::Watermark;

    use super::*;

    fn groups(era: u32, number: u64) -> Groups {
        let newest = Watermark { era, number, ..Watermark::default() };
        [("db".to_owned(), Watermarks { newest, ..Watermarks::default() })].into()
    }

    #[test]
    fn a_new_era_is_saved_at_once_and_an_update_after_the_interval() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE_NAME), "{\"db\":").unwrap();
        let (mut file, found) = WatermarkFile::open(directory.path());
        assert_eq!(found, Groups::new());
        let at = |seconds| Instant::ZERO.after(Duration::from_secs(seconds));
        for (seconds, next, due_at, saved) in [
            (100, groups(0, 1), Instant::NEVER, groups(0, 1)),
            (101, groups(0, 2), at(110), groups(0, 1)),
            (110, groups(0, 3), Instant::NEVER, groups(0, 3)),
            (111, groups(1, 4), Instant::NEVER, groups(1, 4)),
        ] {
            assert_eq!(file.save(next, Duration::from_secs(10), at(seconds)), due_at);
            assert!(file.file.wait(Duration::from_secs(60)));
            assert_eq!(WatermarkFile::open(directory.path()).1, saved, "after {seconds} s");
        }
    }
}
