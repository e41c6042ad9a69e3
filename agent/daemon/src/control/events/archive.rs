//! Appends events to `events.jsonl`, so that they survive a restart or reboot.
//!
//! A dedicated thread does the writing, so a hung disk blocks nothing else. That thread also runs the
//! periodic disk check in `disk_check.rs`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;

use agent_api::event::{Event, EventKind};
use agent_config::files;
use serde::de::IgnoredAny;
use tracing::warn;

use crate::control::background_file::FLUSH_TIMEOUT;
use crate::control::events::disk_check::{DiskChecker, DiskHealth};

const FILE_NAME: &str = "events.jsonl";
/// Name to which the file is rotated when it is full.
const ROTATED_FILE_NAME: &str = "events.old.jsonl";
const ROTATE_SIZE: u64 = 1_000_000;
/// Read limit in bytes. A file is rotated long before it reaches this size.
const FILE_MAX: u64 = 100 * ROTATE_SIZE;
/// Events are restricted to `readers`, so the file is not world-readable.
const MODE: u32 = 0o600;
/// Capacity of the write queue. Further events are not written to disk.
const QUEUE_CAPACITY: usize = 1024;
/// An epoch that is further in the future comes from a wrong clock, and must not be inherited for ever.
const CLOCK_LAG_MAX_MS: u64 = 24 * 3600 * 1000;

/// An event serialized as JSON, shared by all subscribers.
pub(in crate::control) type EventLine = Arc<str>;

pub(in crate::control) struct Archive {
    /// The write queue; `None` during shutdown.
    lines: Option<SyncSender<EventLine>>,
    /// Closed once the last line has been written.
    done: Receiver<()>,
}

/// Reads the events stored in `directory`, oldest first.
pub(in crate::control) fn read(directory: &Path) -> Vec<EventLine> {
    // A full disk or a crash can leave a truncated line.
    let is_complete = |line: &&str| serde_json::from_str::<IgnoredAny>(line).is_ok();
    read_text(directory).lines().filter(is_complete).map(EventLine::from).collect()
}

/// Returns the highest epoch of a lease in the events in `directory`, or 0.
pub(crate) fn highest_epoch(directory: &Path, now_ms: u64) -> u64 {
    let text = read_text(directory);
    let changes = text.lines().filter(|line| line.contains(r#""event":"group""#));
    let epochs = changes.filter_map(|line| {
        let EventKind::Group { epoch, .. } = serde_json::from_str::<Event>(line).ok()?.kind else {
            return None;
        };
        Some(epoch)
    });
    epochs.filter(|epoch| epoch >> u8::BITS <= now_ms.saturating_add(CLOCK_LAG_MAX_MS)).max().unwrap_or(0)
}

fn read_text(directory: &Path) -> String {
    let read = |name| files::read(&directory.join(name), FILE_MAX).unwrap_or_default();
    String::from_utf8_lossy(&[read(ROTATED_FILE_NAME), read(FILE_NAME)].concat()).into_owned()
}

impl Archive {
    /// Starts the writer thread, which reports disk failures through `health`.
    pub(in crate::control) fn open(directory: &Path, health: DiskHealth) -> io::Result<Self> {
        let (lines, queued) = mpsc::sync_channel(QUEUE_CAPACITY);
        let (writing, done) = mpsc::sync_channel(0);
        let mut writer = Writer { directory: directory.to_owned(), file: None };
        let mut checker = DiskChecker::new(directory.to_owned(), health);
        thread::Builder::new().name("events".to_owned()).spawn(move || {
            writer.write_all(&queued, &mut checker);
            drop(writing);
        })?;
        Ok(Self { lines: Some(lines), done })
    }

    pub(in crate::control) fn add(&self, line: &EventLine) {
        if let Some(lines) = &self.lines {
            let _ = lines.try_send(EventLine::clone(line));
        }
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        self.lines = None;
        let _ = self.done.recv_timeout(FLUSH_TIMEOUT);
    }
}

struct Writer {
    directory: PathBuf,
    file: Option<File>,
}

impl Writer {
    fn write_all(&mut self, lines: &Receiver<EventLine>, checker: &mut DiskChecker) {
        let mut has_failed = false;
        loop {
            let line = match lines.recv_timeout(checker.check_if_due()) {
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let result = checker.monitor(|| self.write(&line));
            if let Err(error) = &result {
                self.file = None;
                if !has_failed {
                    warn!("cannot write events to {}: {error}", self.directory.display());
                }
            }
            has_failed = result.is_err();
        }
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        let path = self.directory.join(FILE_NAME);
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                fs::create_dir_all(&self.directory)?;
                let mut file = File::options().create(true).append(true).mode(MODE).open(&path)?;
                files::make_private(&file)?;
                // Terminates a line that a crash has truncated.
                file.write_all(b"\n")?;
                file
            }
        };
        file.write_all(format!("{line}\n").as_bytes())?;
        let metadata = file.metadata()?;
        if metadata.nlink() == 0 {
            // The file was deleted. The next event recreates it.
            return Ok(());
        }
        if metadata.len() > ROTATE_SIZE {
            return fs::rename(&path, self.directory.join(ROTATED_FILE_NAME));
        }
        self.file = Some(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn add(directory: &Path, lines: impl Iterator<Item = String>) {
        let archive = Archive::open(directory, DiskHealth::default()).unwrap();
        for line in lines {
            // `Archive::add` would drop lines while the queue is full.
            while archive.lines.as_ref().unwrap().try_send(line.as_str().into()).is_err() {
                thread::yield_now();
            }
        }
    }

    #[test]
    fn the_highest_epoch_is_that_of_a_lease_and_not_from_the_far_future() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(highest_epoch(directory.path(), 0), 0);
        let line = |millis: u64| {
            let epoch = millis << 8;
            format!(
                r#"{{"t_ns":1,"event":"group","group":"web","from":"stopped","to":"stopped","owner":"beta","epoch":{epoch}}}"#
            )
        };
        add(directory.path(), [5_000, 9_000, 7_000, 2 * CLOCK_LAG_MAX_MS].map(line).into_iter());
        assert_eq!(highest_epoch(directory.path(), 1_000), 9_000 << 8);
    }

    #[test]
    fn events_survive_a_restart_and_a_truncated_line_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path().join("new");
        assert!(read(&state).is_empty());
        add(&state, ["1", "2"].map(str::to_owned).into_iter());
        File::options().append(true).open(state.join(FILE_NAME)).unwrap().write_all(b"{\"t_ns\":").unwrap();
        add(&state, std::iter::once("3".to_owned()));
        assert_eq!(read(&state).concat(), "123");
        // An older release created the file world-readable unless the systemd unit prevented it.
        let mode = || fs::metadata(state.join(FILE_NAME)).unwrap().mode() & 0o777;
        fs::set_permissions(state.join(FILE_NAME), fs::Permissions::from_mode(0o644)).unwrap();
        add(&state, std::iter::once("4".to_owned()));
        assert_eq!((mode(), read(&state).len()), (0o600, 4));
    }

    #[test]
    fn the_files_are_bounded_and_keep_the_newest() {
        let directory = tempfile::tempdir().unwrap();
        let line = |number| format!("\"{number:0>1000}\"");
        add(directory.path(), (0..2500).map(line));
        let stored = read(directory.path());
        assert_eq!(*stored[stored.len() - 1], *line(2499));
        let size: u64 =
            directory.path().read_dir().unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
        assert!((ROTATE_SIZE..2 * ROTATE_SIZE + 2000).contains(&size), "{size}");
    }
}
