//! Reads and writes the archiving state in `pg_wal`: the server's status files, and xbeat's records.
//!
//! The records are in `pg_wal` because base backups omit it, so a restored server starts without them.
//! Every method may block.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::progress::Progress;
use super::status::{ArchiverStatus, FINAL_FILE, GAP_FILE, PROGRESS_FILE};
use crate::databases::owner::Owner;
use crate::databases::postgresql::data_directory::STANDBY_SIGNAL;
use crate::databases::postgresql::instance::Instance;
use crate::databases::postgresql::wal::{Timelines, WalFile};

/// The label of xbeat's own base backups, which do not count as backups.
pub(in crate::databases::postgresql) const CLONE_LABEL: &str = "xbeat clone";

/// The status file of a WAL file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    /// The archiver ignores the file, and no checkpoint removes it (`XLogArchiveCheckDone`).
    None,
    Ready,
    Done,
}

/// What a stopped server knows about the archive.
#[derive(Default)]
pub(in crate::databases::postgresql) struct FinalRecord {
    progress: Option<Progress>,
    has_gap: bool,
}

#[derive(Clone)]
pub(in crate::databases::postgresql) struct WalDirectory {
    owner: Owner,
    path: PathBuf,
}

impl WalDirectory {
    pub(in crate::databases::postgresql) fn new(instance: &Instance) -> Self {
        Self { owner: instance.owner.clone(), path: instance.directory.join("pg_wal") }
    }

    pub(super) fn progress(&self) -> io::Result<Option<Progress>> {
        Ok(self.read(PROGRESS_FILE)?.as_deref().map(Progress::parse))
    }

    pub(super) fn set_progress(&self, progress: &Progress) -> io::Result<()> {
        self.write(PROGRESS_FILE, &progress.to_string())
    }

    pub(super) fn remove_progress(&self) -> io::Result<()> {
        self.owner.remove(&self.path.join(PROGRESS_FILE))
    }

    pub(super) fn gap_path(&self) -> PathBuf {
        self.path.join(GAP_FILE)
    }

    pub(super) fn set_gap(&self, last_missing: Option<WalFile>) -> io::Result<()> {
        match last_missing {
            Some(file) => self.write(GAP_FILE, &file.to_string()),
            None => self.owner.remove(&self.gap_path()),
        }
    }

    /// Returns the gap, unless a base backup has begun after it.
    pub(super) fn open_gap(&self) -> io::Result<Option<WalFile>> {
        let Some(text) = self.read(GAP_FILE)? else { return Ok(None) };
        let gap = WalFile::parse(text.trim()).unwrap_or(WalFile::MIN);
        // A backup history file is named after the segment in which the backup began.
        for name in self.names(&self.path)?.iter().filter(|name| name.ends_with(".backup")) {
            let is_later = name.split('.').next().and_then(WalFile::parse) > Some(gap);
            if is_later && self.read(name)?.is_some_and(|label| !label.contains(CLONE_LABEL)) {
                return self.set_gap(None).map(|()| None);
            }
        }
        Ok(Some(gap))
    }

    /// Closes the gap if `reports` show that all files up to it were archived after all.
    pub(super) fn close_gap(&self, reports: Vec<Progress>, status: &ArchiverStatus) -> io::Result<()> {
        let (Some(gap), Some(timelines)) = (self.open_gap()?, self.timelines(status)?) else { return Ok(()) };
        let known = reports
            .into_iter()
            .map(|report| report.restrict(&timelines))
            .fold(Progress::UNKNOWN, Progress::merge);
        let unarchived = timelines.ancestor_files(|timeline| known.bound(timeline), status.segment_size);
        let is_closed = known.next != WalFile::MIN && unarchived.first().is_none_or(|file| file > gap);
        if is_closed { self.set_gap(None) } else { Ok(()) }
    }

    /// Returns the record of a stopped server that becomes a replica.
    pub(in crate::databases::postgresql) fn final_record(&self) -> io::Result<FinalRecord> {
        Ok(FinalRecord { progress: self.final_progress()?, has_gap: self.open_gap()?.is_some() })
    }

    /// A former primary may have archived more than it had recorded.
    fn final_progress(&self) -> io::Result<Option<Progress>> {
        let Some(mut progress) = self.progress()? else { return Ok(None) };
        if self.owner.exists(&self.path.with_file_name(STANDBY_SIGNAL))? {
            return Ok(Some(progress));
        }
        let files = self.names(&self.path)?;
        let timeline = files.iter().filter_map(|name| WalFile::parse(name)).map(|file| file.timeline).max();
        let marks = self.names(&self.status_directory())?;
        let marked = |suffix: &'static str| {
            let files = marks.iter().filter_map(move |mark| WalFile::parse(mark.strip_suffix(suffix)?));
            files.filter(|file| Some(file.timeline) == timeline)
        };
        if let Some(bound) = marked(".ready").min().or(marked(".done").max().map(WalFile::successor)) {
            progress.add(bound);
        }
        Ok(Some(progress))
    }

    /// Stores the result of [`Self::final_record`]. After a resync, the data has the primary's record, or none.
    pub(in crate::databases::postgresql) fn become_replica(&self, known: FinalRecord) -> io::Result<()> {
        if let Some(progress) = known.progress.as_ref().filter(|_| !known.has_gap) {
            self.write(FINAL_FILE, &progress.to_string())?;
        }
        let merged = [self.progress()?, known.progress].into_iter().flatten().reduce(Progress::merge);
        merged.map_or(Ok(()), |progress| self.set_replica_progress(&progress))
    }

    /// Stores a replica's record, and marks the files as done that it has from its time as primary, or from a
    /// rewind. After a promotion, its archiver would send them a second time.
    pub(super) fn set_replica_progress(&self, progress: &Progress) -> io::Result<()> {
        self.set_progress(progress)?;
        let marks = self.names(&self.status_directory())?;
        for name in self.names(&self.path)? {
            let is_archived = WalFile::parse(&name).is_some_and(|file| progress.is_archived(file));
            let mark = find_mark(&marks, &name);
            if mark == Mark::Ready || mark == Mark::None && is_archived {
                self.mark(&name, Mark::Done)?;
            }
        }
        Ok(())
    }

    /// Reads the history of a primary's timeline. Returns `None` if it cannot be that of the server.
    pub(super) fn timelines(&self, status: &ArchiverStatus) -> io::Result<Option<Timelines>> {
        let file = status.next.history_file();
        let timelines = Timelines::parse(&self.owner.read(&self.path.join(file.to_string()))?, file.timeline);
        Ok(Some(timelines).filter(|timelines| timelines.leads_to(status.position)))
    }

    /// Takes over the files that earlier primaries have not archived, and returns those that still wait.
    /// `stored` is this node's record, and `reports` are those of its peers. With `awaits_reports`, a file
    /// that is missing here is no gap yet.
    pub(super) fn inherit(
        &self,
        stored: Progress,
        reports: Vec<Progress>,
        awaits_reports: bool,
        (timelines, segment_size): (&Timelines, u64),
    ) -> io::Result<Vec<(WalFile, Mark)>> {
        let is_new = stored.adopted_by != Some(timelines.newest);
        let stored = stored.restrict(timelines);
        let known = reports
            .into_iter()
            .map(|report| report.restrict(timelines))
            .fold(stored.clone(), Progress::merge);
        let present: BTreeSet<WalFile> =
            self.names(&self.path)?.iter().filter_map(|name| WalFile::parse(name)).collect();
        let marks = self.names(&self.status_directory())?;
        let mut pending = Vec::new();
        let unknown = (known.next == WalFile::MIN).then_some(WalFile::from_timeline(timelines.newest));
        let first = unknown.unwrap_or(if is_new { known.next } else { stored.next });
        let inherited = timelines.ancestor_files(|_| first, segment_size);
        for &file in present.iter().filter(|file| inherited.contains(**file)) {
            let name = file.to_string();
            match find_mark(&marks, &name) {
                Mark::None | Mark::Ready if known.is_archived(file) => self.mark(&name, Mark::Done)?,
                Mark::Done if is_new && !known.is_archived(file) => {
                    self.owner.remove(&self.status_directory().join(format!("{name}.done")))?;
                    pending.push((file, Mark::None));
                }
                Mark::Done => {}
                mark @ (Mark::None | Mark::Ready) => pending.push((file, mark)),
            }
        }
        // Files that this primary has archived may have been removed since.
        let unarchived =
            is_new.then(|| timelines.ancestor_files(|timeline| known.bound(timeline), segment_size));
        let last_missing = unknown.or_else(|| unarchived?.last_missing(&present));
        if last_missing.is_some() {
            if awaits_reports {
                return Ok(pending);
            }
            self.set_gap(last_missing)?;
        }
        if is_new {
            self.owner.sync(&self.status_directory())?;
        }
        if let Some(&(next, _)) = pending.first() {
            let mut progress = known.merge(Progress::new(next));
            progress.adopted_by = Some(timelines.newest);
            self.set_progress(&progress)?;
        }
        Ok(pending)
    }

    pub(super) fn mark(&self, name: &str, mark: Mark) -> io::Result<()> {
        let [ready, done] =
            ["ready", "done"].map(|suffix| self.status_directory().join(format!("{name}.{suffix}")));
        match mark {
            // If the archiver has finished the file meanwhile, it stays done.
            Mark::None => self.owner.remove(&ready),
            Mark::Ready => self.owner.touch(&ready),
            Mark::Done => self.owner.touch(&done).and_then(|()| self.owner.remove(&ready)),
        }
    }

    fn status_directory(&self) -> PathBuf {
        self.path.join("archive_status")
    }

    fn names(&self, directory: &Path) -> io::Result<BTreeSet<String>> {
        let entries = self.owner.entries(directory)?;
        Ok(entries.iter().filter_map(|entry| Some(entry.file_name()?.to_str()?.to_owned())).collect())
    }

    fn read(&self, name: &str) -> io::Result<Option<String>> {
        self.owner.read_if_exists(&self.path.join(name))
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        if self.read(name)?.as_deref() == Some(text) {
            return Ok(());
        }
        self.owner.replace(&self.path.join(name), text, 0o640)
    }
}

fn find_mark(marks: &BTreeSet<String>, name: &str) -> Mark {
    if marks.contains(&format!("{name}.ready")) {
        Mark::Ready
    } else if marks.contains(&format!("{name}.done")) {
        Mark::Done
    } else {
        Mark::None
    }
}
