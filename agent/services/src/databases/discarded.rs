//! Keeps one copy of what the last resync discarded, and drops it before space runs low.
//!
//! The copy is the sibling `DIR.xbeat-discarded` of the data directory. It holds the log files that a rewind
//! discarded, or the data directory that a clone replaced. It is never inside the data directory, where
//! backups, `pg_rewind` and MySQL would pick it up.
//!
//! A resync may take several attempts, and only the first one finds the original data. So a marker protects the
//! copy until the server replicates or serves again:
//!
//! | marked copy | another rewind | a clone |
//! |---|---|---|
//! | log files | leaves it | keeps the directory, and moves the log files into it |
//! | a directory | leaves it | leaves it |
//!
//! A failure is logged, and never fails the resync. Everything here may block, and runs in
//! [`Host::discarded`], so that the [`Watcher`] and a resync take turns.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_core::replication::{Observation, Server};
use tracing::{info, warn};

use super::directory_swap::{DirectorySwap, sibling_path};
use super::host::{Host, Task};
use super::owner::{FileSystem, Owner};
use crate::util::blocking::Limiter;
use crate::util::describe::format_bytes;

/// Suffixes of the copy, of the next one while it is written, and of the last one while it is removed.
const COPY_DIR: &str = "xbeat-discarded";
const STAGING_DIR: &str = "xbeat-discarding";
const DROPPED_DIR: &str = "xbeat-dropped";
/// The file that marks the copy of an unfinished resync.
const MARKER: &str = "xbeat-resyncing";
/// The subdirectory of a kept data directory with the log files of the rewind before the clone.
const REWOUND_DIR: &str = "xbeat-rewound";
/// The share of a file system that must remain available, as `df` counts it.
const FREE_PERCENT_MIN: u64 = 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// An engine's knowledge of its data directories.
pub(super) trait Layout: Clone + PartialEq + Send + 'static {
    fn directory_swap(&self) -> DirectorySwap<'_>;

    fn has_database(&self, data: &Path) -> bool;

    /// Returns the directories outside `data` that belong to it.
    fn external_locations(&self, _data: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Removes `data` and its external locations.
    fn remove_data(&self, data: &Path) -> io::Result<()> {
        self.directory_swap().owner.remove(data)
    }
}

/// The copy that belongs to one data directory.
pub(super) struct Discarded<'a, L> {
    layout: &'a L,
    owner: &'a Owner,
    directory: &'a Path,
    path: PathBuf,
}

/// Returns the path of the copy that belongs to a data directory.
pub(super) fn path(directory: &Path) -> PathBuf {
    sibling_path(directory, COPY_DIR)
}

/// Runs `work` on the copy, in a blocking thread.
pub(super) async fn with<L: Layout, T: Send + 'static>(
    limiter: &Limiter,
    layout: &L,
    work: impl FnOnce(Discarded<'_, L>) -> T + Send + 'static,
) -> T {
    let layout = layout.clone();
    limiter.run(move || work(Discarded::new(&layout))).await
}

impl<'a, L: Layout> Discarded<'a, L> {
    pub(super) fn new(layout: &'a L) -> Self {
        let DirectorySwap { owner, directory } = layout.directory_swap();
        Self { layout, owner, directory, path: path(directory) }
    }

    /// Keeps the log files that a rewind is about to discard.
    pub(super) fn keep_logs(&self, files: &[PathBuf]) {
        if self.stage_logs(files) {
            self.finish_logs(true);
        }
    }

    /// Copies the log files that a rewind may discard. Returns whether [`Self::finish_logs`] must follow.
    pub(super) fn stage_logs(&self, files: &[PathBuf]) -> bool {
        if files.is_empty() || self.is_marked() {
            return false;
        }
        let staged = self.copy_to_staging(files);
        if let Err(error) = &staged {
            self.log_not_kept(error);
            self.finish_logs(false);
        }
        staged.is_ok()
    }

    /// Makes the staged files the copy if the rewind discards any of their contents. Removes them otherwise.
    pub(super) fn finish_logs(&self, is_discarded: bool) {
        let staging = self.sibling(STAGING_DIR);
        if is_discarded {
            match self.replace_with(&staging) {
                Ok(()) => self.log_kept("the log that the rewind discards"),
                Err(error) => self.log_not_kept(&error),
            }
        }
        if let Err(error) = self.owner.remove(&staging) {
            warn!("{error}");
        }
    }

    /// Keeps the data directory that a clone has replaced. `old` is the result of [`DirectorySwap::swap`].
    pub(super) fn keep_directory(&self, old: &Path) {
        let is_retry = self.is_marked() && self.layout.has_database(&self.path);
        if is_retry || !self.layout.has_database(old) {
            return;
        }
        match self.adopt(old) {
            Ok(()) => self.log_kept("the data that the clone replaced"),
            Err(error) => self.log_not_kept(&error),
        }
    }

    /// Drops the copy if that frees `missing` bytes on the file systems of `targets`.
    pub(super) fn make_room(&self, missing: u64, targets: &[&Path]) -> io::Result<()> {
        if missing == 0 || !self.owner.exists(&self.path)? {
            return Ok(());
        }
        let device = |path: &Path| Some(self.owner.file_system(path).ok()?.device);
        let devices: Vec<u64> = targets.iter().filter_map(|target| device(target)).collect();
        let mut locations = self.locations(&self.path)?;
        locations.retain(|location| device(location).is_some_and(|device| devices.contains(&device)));
        let size: u64 = locations.iter().map(|location| self.owner.directory_size(location)).sum();
        if size < missing { Ok(()) } else { self.drop_copy("a clone needs its space") }
    }

    /// Removes a copy that was replaced or dropped.
    pub(super) fn remove_dropped(&self) -> io::Result<()> {
        let dropped = self.sibling(DROPPED_DIR);
        if self.owner.exists(&dropped)? { self.layout.remove_data(&dropped) } else { Ok(()) }
    }

    fn copy_to_staging(&self, files: &[PathBuf]) -> io::Result<()> {
        let staging = self.sibling(STAGING_DIR);
        self.owner.remove(&staging)?;
        self.owner.create_directory(&staging)?;
        let bytes = files.iter().map(|file| self.owner.file_size(file)).sum::<io::Result<u64>>()?;
        if bytes > spare_bytes(&self.owner.file_system(&staging)?) {
            return Err(io::Error::other(format!(
                "{} would leave less than {FREE_PERCENT_MIN} % of the disk free",
                format_bytes(bytes)
            )));
        }
        // Each request to the helper process has a timeout.
        for file in files {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            self.owner.copy(&[&name], file.parent().unwrap_or(self.directory), &staging)?;
            // `Owner::copy` skips a file that it cannot read.
            self.owner.file_size(&staging.join(&*name))?;
        }
        Ok(())
    }

    fn adopt(&self, old: &Path) -> io::Result<()> {
        if old.starts_with(self.directory) {
            return Err(io::Error::other("the data directory is a mount point"));
        }
        if let Some(location) = self.low_on_space(old)? {
            return Err(io::Error::other(low_space_text(&location)));
        }
        if self.is_marked() {
            let rewound = old.join(REWOUND_DIR);
            self.owner.remove(&rewound)?;
            self.owner.create_directory(&rewound)?;
            for log in self.owner.entries(&self.path)?.iter().filter(|entry| !entry.ends_with(MARKER)) {
                self.owner.rename(log, &rewound.join(log.file_name().unwrap_or_default()))?;
            }
        }
        self.replace_with(old)
    }

    /// Makes `new` the copy. The watcher removes the previous one, which may take minutes.
    fn replace_with(&self, new: &Path) -> io::Result<()> {
        self.owner.touch(&new.join(MARKER))?;
        self.set_aside()?;
        self.owner.rename(new, &self.path)?;
        self.owner.sync(self.path.parent().unwrap_or(Path::new("/")))
    }

    /// Renames the copy, so that an interrupted removal leaves nothing that looks complete.
    fn set_aside(&self) -> io::Result<()> {
        self.remove_dropped()?;
        if self.owner.exists(&self.path)? {
            self.owner.rename(&self.path, &self.sibling(DROPPED_DIR))?;
        }
        Ok(())
    }

    fn drop_copy(&self, cause: &str) -> io::Result<()> {
        self.set_aside()?;
        warn!("dropping {}, because {cause}", self.path.display());
        self.remove_dropped()
    }

    fn check_space(&self) -> io::Result<()> {
        self.remove_dropped()?;
        if !self.owner.exists(&self.path)? {
            return Ok(());
        }
        self.low_on_space(&self.path)?.map_or(Ok(()), |location| self.drop_copy(&low_space_text(&location)))
    }

    /// Ends the resync, so that the next one may replace the copy.
    fn settle(&self) -> io::Result<()> {
        self.owner.remove(&self.sibling(STAGING_DIR))?;
        if self.is_marked() { self.owner.remove(&self.path.join(MARKER)) } else { Ok(()) }
    }

    /// Returns a location of `data` whose file system has too little space available.
    fn low_on_space(&self, data: &Path) -> io::Result<Option<PathBuf>> {
        let is_low =
            |location: &PathBuf| self.owner.file_system(location).is_ok_and(|found| spare_bytes(&found) == 0);
        Ok(self.locations(data)?.into_iter().find(is_low))
    }

    fn locations(&self, data: &Path) -> io::Result<Vec<PathBuf>> {
        Ok([vec![data.to_owned()], self.layout.external_locations(data)?].concat())
    }

    fn is_marked(&self) -> bool {
        self.owner.exists(&self.path.join(MARKER)).unwrap_or(false)
    }

    fn sibling(&self, name: &str) -> PathBuf {
        sibling_path(self.directory, name)
    }

    fn log_kept(&self, what: &str) {
        info!("{}: {what} is kept in {}", self.directory.display(), self.path.display());
    }

    pub(super) fn log_not_kept(&self, error: &impl std::fmt::Display) {
        warn!("{}: cannot keep a copy of what the resync discards: {error}", self.directory.display());
    }
}

/// Returns the bytes that can be written before the file system is low on space.
const fn spare_bytes(file_system: &FileSystem) -> u64 {
    file_system.free.saturating_sub(file_system.size / 100 * FREE_PERCENT_MIN)
}

fn low_space_text(location: &Path) -> String {
    format!("less than {FREE_PERCENT_MIN} % of the disk of {} is free", location.display())
}

/// The background task that drops the copy when space runs low. It also runs during a resync.
pub(super) struct Watcher<L> {
    /// The task, with its layout and whether the server replicated or served when it started.
    running: Option<(L, bool, Task<()>)>,
}

impl<L: Layout> Watcher<L> {
    pub(super) const fn new() -> Self {
        Self { running: None }
    }

    /// Takes note of an observation. This does no I/O.
    pub(super) fn update(&mut self, host: &Host, layout: &L, observation: &Observation) {
        let is_settled = observation.is_streaming() || matches!(observation.server, Server::Primary(_));
        let is_current = self
            .running
            .as_ref()
            .is_some_and(|(known, was_settled, _)| known == layout && *was_settled == is_settled);
        if !is_current {
            let task = Task::spawn(watch(host.discarded.clone(), layout.clone(), is_settled));
            self.running = Some((layout.clone(), is_settled, task));
        }
    }
}

async fn watch<L: Layout>(limiter: Limiter, layout: L, is_settled: bool) {
    if is_settled && let Err(error) = with(&limiter, &layout, |copy| copy.settle()).await {
        warn!("{error}");
    }
    let mut has_failed = false;
    loop {
        let checked = with(&limiter, &layout, |copy| copy.check_space()).await;
        if let Some(error) = checked.as_ref().err().filter(|_| !has_failed) {
            warn!("cannot check or drop the copy of what a resync discarded: {error}");
        }
        has_failed = checked.is_err();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[derive(Clone, PartialEq)]
    struct Plain(Owner, PathBuf);

    impl Layout for Plain {
        fn directory_swap(&self) -> DirectorySwap<'_> {
            DirectorySwap { owner: &self.0, directory: &self.1 }
        }

        fn has_database(&self, data: &Path) -> bool {
            data.join("rows").exists()
        }
    }

    /// Returns a new directory with one file.
    fn directory_with(home: &Path, file: &str, text: &str) -> PathBuf {
        let directory = tempfile::tempdir_in(home).unwrap().keep();
        fs::write(directory.join(file), text).unwrap();
        directory
    }

    #[test]
    fn a_copy_is_replaced_only_by_the_data_of_a_later_resync() {
        let home = tempfile::tempdir().unwrap();
        let layout = Plain(Owner::current(), home.path().join("data"));
        let copy = Discarded::new(&layout);
        // Columns: the step and its data; then the copy's log, its rows, and the log inside a kept directory.
        #[rustfmt::skip]
        let table = [
            ("rewind",       "1", ["1", "",  ""]),
            ("rewind",       "2", ["1", "",  ""]),
            ("clone",        "3", ["",  "3", "1"]),
            ("clone",        "4", ["",  "3", "1"]),
            ("rewind",       "5", ["",  "3", "1"]),
            ("replicate",    "",  ["",  "3", "1"]),
            ("empty rewind", "6", ["",  "3", "1"]),
            ("first clone",  "7", ["",  "3", "1"]),
            ("mount point",  "8", ["",  "3", "1"]),
            ("rewind",       "9", ["9", "",  ""]),
            ("replicate",    "",  ["9", "",  ""]),
            ("clone",        "a", ["",  "a", ""]),
        ];
        fs::create_dir(&layout.1).unwrap();
        for (step, text, expected) in table {
            let logs = [directory_with(home.path(), "log", text).join("log")];
            match step {
                "rewind" => copy.keep_logs(&logs),
                "empty rewind" => {
                    copy.keep_logs(&[]);
                    copy.keep_logs(&[home.path().join("missing")]);
                    assert!(copy.stage_logs(&logs));
                    copy.finish_logs(false);
                }
                "clone" => copy.keep_directory(&directory_with(home.path(), "rows", text)),
                "first clone" => copy.keep_directory(&directory_with(home.path(), "other", text)),
                "mount point" => copy.keep_directory(&directory_with(&layout.1, "rows", text)),
                _ => copy.settle().unwrap(),
            }
            copy.check_space().unwrap();
            let found = ["log", "rows", "xbeat-rewound/log"]
                .map(|file| fs::read_to_string(copy.path.join(file)).unwrap_or_default());
            assert_eq!(found, expected, "{step} {text}");
            assert!(
                !copy.sibling(STAGING_DIR).exists() && !copy.sibling(DROPPED_DIR).exists(),
                "{step} {text}"
            );
        }
    }

    #[test]
    fn a_copy_is_dropped_for_a_clone_only_if_that_makes_it_fit() {
        let home = tempfile::tempdir().unwrap();
        let layout = Plain(Owner::current(), home.path().join("data"));
        let copy = Discarded::new(&layout);
        copy.keep_directory(&directory_with(home.path(), "rows", "12345"));
        for (missing, target, is_kept) in [
            (0, home.path(), true),
            (6, home.path(), true),
            (5, Path::new("/proc"), true),
            (5, home.path(), false),
        ] {
            copy.make_room(missing, &[target]).unwrap();
            assert_eq!(copy.path.exists(), is_kept, "{missing} bytes in {}", target.display());
        }
    }
}
