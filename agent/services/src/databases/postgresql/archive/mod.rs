//! Keeps the WAL archive complete across promotions.
//!
//! With `archive_mode = on`, a replica assumes that its primary archives everything, and a primary that stops
//! leaves its backlog behind. So each node records how far the archive is known to reach, and a new primary
//! hands the rest of the surviving history to its own archiver. The old primary need not return.
//!
//! ```text
//! primary          records the first file that it has not archived
//! replica          copies that record whenever it has received another segment
//! former primary   may finish its backlog for a moment, and then corrects its record
//! new primary      asks its peers, archives what none knows to be archived, and demands a base backup if it lacks a file
//! ```

mod backlog;
mod directory;
mod progress;
mod status;

use std::io;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::{Details, Problem, Shell};
use agent_core::Instant;
use agent_kernel::clock;
use nix::sys::signal::Signal;
use tracing::{info, warn};

use super::fetch::Fetched;
use super::info::ServerInfo;
use super::programs::Programs;
use super::session::SessionError;
use super::upstream::Upstream;
use super::wal::WalFile;
use super::{PostgresqlEngine, Snapshot, position};
use crate::databases::engine::EngineError;
use crate::databases::host::Task;
use crate::databases::shell::quote_path;
use backlog::Backlog;
use directory::Mark;
pub(super) use directory::{CLONE_LABEL, WalDirectory};
use progress::Progress;
use status::{ArchiverStatus, FINAL_FILE, PROGRESS_FILE};

/// Interval at which a replica queries a primary that has archived everything, or whose query has failed.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Time without an archived file after which an archiver that has work is reported.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for fetching a file that the archive has refused.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Archive {
    role: Role,
    pub(super) problems: Vec<Problem>,
    /// The archiver's count of successes, and since when a file has waited without another.
    stalled: Option<(u64, Instant)>,
    /// The query for the final records of the replicas, while there is a gap.
    gap_query: Option<Task<Vec<(String, Progress)>>>,
    /// The comparison of a refused file with the archive's.
    comparison: Option<Task<(WalFile, Fetched)>>,
    /// The error that was logged last.
    error: Option<EngineError>,
}

/// The state that belongs to the server's role. Other nodes are queried in tasks, so that the control loop never
/// waits for them.
#[derive(Default)]
enum Role {
    #[default]
    Unknown,
    /// `archive_mode` is not `on`, and there is no record.
    Untracked,
    Replica {
        /// Stores the primary's progress, and returns the end of the next segment to archive.
        query: Option<Task<Result<u64, EngineError>>>,
        /// The end of the segment whose completion makes the next query due, and the latest time for it.
        due: (u64, Instant),
    },
    Successor {
        backlog: Backlog,
        query: Option<Task<Vec<(String, Progress)>>>,
    },
}

impl PostgresqlEngine {
    /// Records the progress of archiving, and works off an inherited backlog. Failures are retried.
    pub(super) async fn update_archive(&mut self, snapshot: &Snapshot) {
        let Some(info) = &snapshot.info else { return };
        let result = if info.has_archiver && !info.is_replica {
            self.watch_archiver(snapshot, info).await
        } else {
            self.archive.problems.clear();
            self.archive.stalled = None;
            if info.archives_as_primary {
                self.copy_progress(snapshot, info).await
            } else {
                self.stop_tracking(snapshot).await
            }
        };
        if let Err(error) = result
            && self.archive.error.replace(error.clone()).as_ref() != Some(&error)
        {
            warn!(
                "cannot track the WAL archive of {}: {error}",
                snapshot.server.instance.directory.display()
            );
        }
    }

    /// Records that nothing is known to be archived, if a replica is promoted without a record. It would
    /// otherwise be taken for a restored backup.
    pub(super) async fn require_progress(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        self.archive.role = Role::Unknown;
        if !snapshot.info.as_ref().is_some_and(|info| info.archives_as_primary) {
            return Ok(());
        }
        self.in_wal_directory(snapshot, |directory| match directory.progress()? {
            Some(_) => Ok(()),
            None => directory.set_progress(&Progress::UNKNOWN),
        })
        .await
    }

    async fn in_wal_directory<T: Send + 'static>(
        &self,
        snapshot: &Snapshot,
        work: impl FnOnce(&WalDirectory) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = WalDirectory::new(&snapshot.server.instance);
        Rc::clone(&self.host).writes.run(move || work(&directory)).await
    }

    async fn stop_tracking(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        if !matches!(self.archive.role, Role::Untracked) {
            self.in_wal_directory(snapshot, WalDirectory::remove_progress).await?;
            self.archive.role = Role::Untracked;
        }
        Ok(())
    }

    /// Copies the primary's progress to this replica.
    async fn copy_progress(&mut self, snapshot: &Snapshot, info: &ServerInfo) -> Result<(), EngineError> {
        let upstream =
            snapshot.context.expected_upstream.as_ref().and_then(|node| self.upstream(snapshot, node));
        let programs = self.programs(snapshot);
        let now = clock::now();
        if !info.is_streaming || !matches!(self.archive.role, Role::Replica { .. }) {
            self.archive.role = Role::Replica { query: None, due: (0, now) };
        }
        let Role::Replica { query, due } = &mut self.archive.role else { return Ok(()) };
        if let Some(finished) = query.take_if(|query| query.is_finished()) {
            *due = (u64::MAX, now.after(IDLE_INTERVAL));
            due.0 = finished.join().await?;
        }
        if let Role::Replica { query: query @ None, due } = &mut self.archive.role
            && let Some(upstream) = upstream.filter(|_| info.is_streaming)
            && (info.position >= due.0 || now >= due.1)
        {
            let (host, directory) = (Rc::clone(&self.host), WalDirectory::new(&snapshot.server.instance));
            // A new clone can be promoted before the next observation.
            *query = Some(Task::spawn(async move {
                let status = parse_status(&upstream.value(&programs, &ArchiverStatus::query()).await?)?;
                let next = status.inherited().map_or(status.next, |progress| progress.next);
                let end = next.successor().start(status.segment_size);
                host.writes.run(move || store_copy(&directory, &status)).await?;
                Ok(end)
            }));
        }
        Ok(())
    }

    /// Reports a primary whose archiver fails or hangs, and records its progress.
    async fn watch_archiver(&mut self, snapshot: &Snapshot, info: &ServerInfo) -> Result<(), EngineError> {
        let row = self.session()?.row(&ArchiverStatus::query()).await?;
        let status = parse_status(row.text("status").unwrap_or_default())?;
        let mut problems = if info.archives_as_primary {
            self.record_progress(snapshot, &status).await?
        } else {
            self.stop_tracking(snapshot).await?;
            Vec::new()
        };
        let now = clock::now();
        let unchanged = self.archive.stalled.filter(|(archived, _)| *archived == status.archived);
        self.archive.stalled = status.is_waiting.then(|| unchanged.unwrap_or((status.archived, now)));
        if self.archive.stalled.is_some_and(|(_, since)| now >= since.after(STALL_TIMEOUT)) {
            problems.push(Details::PostgresqlArchiverFailing { file: status.next.to_string() }.into());
        }
        self.archive.problems = problems;
        Ok(())
    }

    /// Records the progress of this primary, and returns the problems of its predecessors' files.
    async fn record_progress(
        &mut self,
        snapshot: &Snapshot,
        status: &ArchiverStatus,
    ) -> Result<Vec<Problem>, EngineError> {
        let mut problems = Vec::new();
        let is_complete = match status.inherited() {
            Some(progress) => self.work_off_backlog(snapshot, progress, status, &mut problems).await?,
            None => true,
        };
        if is_complete {
            self.archive.role = Role::Unknown;
        }
        let next = status.next;
        let gap = self.in_wal_directory(snapshot, move |directory| {
            if is_complete {
                directory.set_progress(&Progress::new(next))?;
            }
            Ok(directory.open_gap()?.map(|file| (file, directory.gap_path())))
        });
        if let Some((file, record)) = gap.await? {
            let dismiss = Shell(format!("rm {}", quote_path(&record)));
            problems.push(Details::PostgresqlBackupNeeded { file: file.to_string(), dismiss }.into());
            self.review_gap(snapshot, status).await?;
        }
        Ok(problems)
    }

    /// Keeps asking the replicas about a gap. A former primary that returns may have archived those files.
    async fn review_gap(&mut self, snapshot: &Snapshot, status: &ArchiverStatus) -> io::Result<()> {
        if let Some(finished) = self.archive.gap_query.take_if(|query| query.is_finished()) {
            let reports = finished.join().await.into_iter().map(|(_, report)| report).collect();
            let status = status.clone();
            self.in_wal_directory(snapshot, move |directory| directory.close_gap(reports, &status)).await?;
        }
        let replicas = self.streaming_replicas(snapshot);
        if self.archive.gap_query.is_none() && !replicas.is_empty() {
            let programs = self.programs(snapshot);
            self.archive.gap_query = Some(Task::spawn(async move {
                tokio::time::sleep(IDLE_INTERVAL).await;
                read_records(replicas, programs, FINAL_FILE).await
            }));
        }
        Ok(())
    }

    /// Compares a `refused` file with the archive's. Returns an earlier one that the archive turned out to have.
    async fn compare_refused(&mut self, snapshot: &Snapshot, refused: Option<WalFile>) -> Option<WalFile> {
        let compared = match self.archive.comparison.take_if(|comparison| comparison.is_finished()) {
            Some(finished) => Some(finished.join().await),
            None => None,
        };
        if let Some((file, fetcher)) =
            refused.zip(self.fetcher(snapshot)).filter(|_| self.archive.comparison.is_none())
        {
            self.archive.comparison =
                Some(Task::spawn(async move { (file, fetcher.fetch(file, FETCH_TIMEOUT).await) }));
        }
        compared.filter(|(_, fetched)| *fetched == Fetched::Same).map(|(file, _)| file)
    }

    /// Hands the files of earlier timelines to the archiver. Returns whether none is left.
    async fn work_off_backlog(
        &mut self,
        snapshot: &Snapshot,
        progress: Progress,
        status: &ArchiverStatus,
        problems: &mut Vec<Problem>,
    ) -> Result<bool, EngineError> {
        let now = clock::now();
        // The files are taken over at once, or a checkpoint could remove them.
        let (reports, awaits_reports) = self.collect_reports(snapshot, status).await;
        let copy = status.clone();
        let pending = self.in_wal_directory(snapshot, move |directory| {
            let Some(timelines) = directory.timelines(&copy)? else { return Ok(None) };
            directory.inherit(progress, reports, awaits_reports, (&timelines, copy.segment_size)).map(Some)
        });
        let Some(pending) = pending.await? else {
            problems.push(position::damaged_history(snapshot, status.next.timeline));
            return Ok(false);
        };
        if awaits_reports {
            return Ok(false);
        }
        let (Role::Successor { backlog, .. }, Some((first, _))) = (&mut self.archive.role, pending.first())
        else {
            return Ok(pending.is_empty());
        };
        let changes = backlog.plan(&pending, status, now);
        if backlog.is_overdue(now) {
            problems.push(Details::PostgresqlArchivePending { file: first.to_string() }.into());
        }
        let refused = changes.iter().find(|(_, mark)| *mark == Mark::None).map(|(file, _)| *file);
        let archived = self.compare_refused(snapshot, refused).await;
        if !changes.is_empty() || archived.is_some() {
            let owner = snapshot.server.instance.owner.clone();
            let archiver = status.process;
            self.in_wal_directory(snapshot, move |directory| {
                changes.into_iter().try_for_each(|(file, mark)| change_mark(directory, file, mark))?;
                archived.into_iter().try_for_each(|file| directory.mark(&file.to_string(), Mark::Done))?;
                // The archiver would otherwise sleep for up to a minute. It may have exited.
                let _ = archiver.map(|archiver| owner.signal(archiver, Signal::SIGUSR1));
                Ok(())
            })
            .await?;
        }
        Ok(false)
    }

    /// Asks each replica once how far it knows the archive to reach. Also returns whether answers are awaited.
    async fn collect_reports(
        &mut self,
        snapshot: &Snapshot,
        status: &ArchiverStatus,
    ) -> (Vec<Progress>, bool) {
        let now = clock::now();
        let mut replicas = self.streaming_replicas(snapshot);
        let programs = self.programs(snapshot);
        if !matches!(&self.archive.role, Role::Successor { backlog, .. } if backlog.timeline == status.next.timeline)
        {
            self.archive.role = Role::Successor { backlog: Backlog::new(status, now), query: None };
        }
        let Role::Successor { backlog, query } = &mut self.archive.role else { return (Vec::new(), true) };
        if let Some(finished) = query.take_if(|query| query.is_finished()) {
            backlog.reports.extend(finished.join().await);
        }
        replicas.retain(|replica| !backlog.reports.contains_key(&replica.node));
        if query.is_none() && !replicas.is_empty() {
            *query = Some(Task::spawn(read_records(replicas, programs, PROGRESS_FILE)));
        }
        (
            backlog.reports.values().cloned().collect(),
            backlog.awaits_reports(&snapshot.context.live_peers, now),
        )
    }
}

/// Reads a record of each replica that answers.
async fn read_records(replicas: Vec<Upstream>, programs: Programs, name: &str) -> Vec<(String, Progress)> {
    let statement = format!("SELECT {}", status::read_expression(name));
    let mut reports = Vec::new();
    for replica in replicas {
        let text = replica.value(&programs, &statement).await;
        reports.extend(text.map(|text| (replica.node, Progress::parse(&text))));
    }
    reports
}

fn parse_status(text: &str) -> Result<ArchiverStatus, EngineError> {
    Ok(ArchiverStatus::parse(text).ok_or(SessionError::UnexpectedResponse)?)
}

/// Stores a primary's progress on its replica.
fn store_copy(directory: &WalDirectory, status: &ArchiverStatus) -> io::Result<()> {
    directory.set_gap(status.gap)?;
    let mut progress = status.inherited().unwrap_or(Progress::new(status.next));
    if progress.next < status.next {
        progress.add(status.next);
        // A former primary knows more about its own files, until its successor has asked.
        progress = progress.merge(directory.progress()?.unwrap_or(Progress::UNKNOWN));
    }
    directory.set_replica_progress(&progress)
}

fn change_mark(directory: &WalDirectory, file: WalFile, mark: Mark) -> io::Result<()> {
    match mark {
        Mark::Ready => info!("archiving {file}, which the previous primary may not have archived"),
        Mark::None => warn!("{file} cannot be archived, and is set aside"),
        Mark::Done => {
            warn!("the archive keeps refusing {file}: a new base backup is needed");
            directory.set_gap(directory.open_gap()?.max(Some(file)))?;
        }
    }
    directory.mark(&file.to_string(), mark)
}
