//! Makes a promotion take a timeline that is free in the WAL archive.
//!
//! PostgreSQL takes the first ID that has no history file, and a replica gets none from the archive
//! (`restore_command`). So xbeat asks the archive, and writes a *placeholder* for each ID that is taken. Replicas
//! fetch those from the new primary, as they need a file for every ID up to its own.

use std::io;
use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_kernel::clock;
use tracing::warn;

use super::fetch::{Fetched, Fetcher};
use super::instance::Instance;
use super::wal::{FIRST_TIMELINE, WalFile};
use super::{GRACE_PERIOD, PostgresqlEngine, Snapshot, position};
use crate::databases::engine::EngineError;
use crate::databases::host::Task;

/// Time for which a promotion waits for the archive, in all.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the archive once the server is primary.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of timelines that are reserved. A position further ahead is not plausible.
const RESERVED_MAX: u32 = 10_000;

/// What the archive has said about the timeline of this node's promotion, or of its primary.
#[derive(Default)]
pub(super) struct TimelineChoice {
    /// The chosen timeline, and the archive's answer for its history file.
    answer: Option<(u32, Fetched)>,
    check: Option<Task<(u32, Fetched)>>,
}

impl TimelineChoice {
    pub(super) fn problem(&self, snapshot: &Snapshot) -> Option<Problem> {
        let (timeline, answer) = self.answer?;
        snapshot.info.as_ref().filter(|info| info.timeline == timeline)?;
        let timeline = timeline.into();
        match answer {
            Fetched::Absent | Fetched::Same => None,
            Fetched::Other => Some(Details::PostgresqlTimelineReused { timeline }.into()),
            Fetched::NoAnswer => Some(Details::PostgresqlTimelineUnverified { timeline }.into()),
        }
    }
}

impl PostgresqlEngine {
    /// Reserves the IDs that the archive has, and those of timelines that are being given up, whose files may
    /// still reach it.
    pub(super) async fn choose_timeline(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        let Some(own) = self.known_timeline() else { return Ok(()) };
        let plausible = own..=own.saturating_add(RESERVED_MAX);
        let mut last =
            position::watermark_timeline(snapshot).filter(|newest| plausible.contains(newest)).unwrap_or(own);
        if let Some(fetcher) = self.fetcher(snapshot).filter(|_| self.timeline_choice.answer.is_none()) {
            let (chosen, answer) = search(&fetcher, &snapshot.server.instance, last).await?;
            if answer == Fetched::NoAnswer {
                warn!("the WAL archive does not answer, so it may already have timeline {chosen}");
            }
            self.timeline_choice.answer = Some((chosen, answer));
        }
        last = self.timeline_choice.answer.map_or(last, |(chosen, _)| last.max(chosen - 1));
        if last == own {
            return Ok(());
        }
        let instance = snapshot.server.instance.clone();
        Ok(self.host.writes.run(move || reserve(&instance, own, last)).await?)
    }

    /// Compares a primary's history file with the archive's, until the archive has shown that it has no other.
    pub(super) async fn verify_timeline(&mut self, snapshot: &Snapshot) {
        let Some(info) = &snapshot.info else { return };
        let Some(fetcher) = self.fetcher(snapshot).filter(|_| info.timeline > FIRST_TIMELINE) else {
            self.timeline_choice = TimelineChoice::default();
            return;
        };
        let TimelineChoice { answer, check } = &mut self.timeline_choice;
        if let Some(finished) = check.take_if(|check| check.is_finished()) {
            *answer = Some(finished.join().await);
        }
        let timeline = info.timeline;
        if check.is_none()
            && !matches!(*answer, Some((known, Fetched::Absent | Fetched::Same)) if known == timeline)
        {
            *check = Some(Task::spawn(async move {
                tokio::time::sleep(GRACE_PERIOD).await;
                (timeline, fetcher.fetch(WalFile::from_timeline(timeline), VERIFY_TIMEOUT).await)
            }));
        }
    }
}

/// Returns the first timeline after `last` that is not known to be taken, with the archive's answer.
async fn search(fetcher: &Fetcher, instance: &Instance, last: u32) -> io::Result<(u32, Fetched)> {
    let deadline = clock::now().after(SEARCH_TIMEOUT);
    let mut timeline = last;
    loop {
        timeline = timeline.saturating_add(1);
        let (owner, file) = (instance.owner.clone(), position::history_path(instance, timeline));
        if clock::now() < deadline && crate::util::blocking::run(move || owner.exists(&file)).await? {
            continue;
        }
        match fetcher.fetch(WalFile::from_timeline(timeline), deadline.since(clock::now())).await {
            Fetched::Same | Fetched::Other => {}
            answer @ (Fetched::Absent | Fetched::NoAnswer) => return Ok((timeline, answer)),
        }
    }
}

/// Writes the placeholders after `own`, up to `last`. No server can follow one, since it forks at position 0.
fn reserve(instance: &Instance, own: u32, last: u32) -> io::Result<()> {
    for timeline in own + 1..=last {
        let file = position::history_path(instance, timeline);
        if !instance.owner.exists(&file)? {
            instance.owner.replace(&file, &format!("{own}\t0/0\tabandoned\n"), 0o600)?;
        }
    }
    Ok(())
}

/// Removes the history files of a stopped replica that are newer than all of its WAL: placeholders, and strays from
/// the archive. It would try to start on the newest. Its primary sends those that it needs. This may block.
pub(super) fn remove_unused(instance: &Instance) -> io::Result<()> {
    let entries = instance.owner.entries(&instance.directory.join("pg_wal"))?;
    let files = entries.iter().filter_map(|entry| WalFile::parse(entry.file_name()?.to_str()?));
    let newest = files.clone().filter(|file| *file != file.history_file()).map(|file| file.timeline).max();
    let mut unused = files.filter(|file| newest.is_some_and(|newest| file.timeline > newest)).rev();
    unused.try_for_each(|file| instance.owner.remove(&position::history_path(instance, file.timeline)))
}
