//! Determines the local server's position in the history of its timelines, for the group's watermark.

use std::io;
use std::path::{Path, PathBuf};

use agent_api::problem::{Details, Problem};
use agent_core::replication::Position;

use super::info::ServerInfo;
use super::instance::Instance;
use super::wal::{Timelines, WalFile, format_lsn};
use super::{PostgresqlEngine, Snapshot};
use crate::databases::owner::Owner;

/// The timelines that a run of the server was last found on, at this LSN.
pub(super) struct KnownTimelines {
    run_id: String,
    lsn: u64,
    timelines: Timelines,
}

impl PostgresqlEngine {
    /// Returns the position of a server that has answered. Files are read only if its timeline may have changed.
    pub(super) async fn local_position(
        &mut self,
        snapshot: &mut Snapshot,
        info: &ServerInfo,
    ) -> Option<Position> {
        let is_known = self.timelines.as_ref().is_some_and(|known| {
            let is_same =
                info.current_timeline().map_or(known.lsn == info.position, |id| id == known.timelines.newest);
            known.run_id == info.run_id && is_same
        });
        if !is_known {
            let Instance { owner, directory, .. } = snapshot.server.instance.clone();
            let (timeline, lsn, segment_size) = (info.current_timeline(), info.position, info.segment_size);
            let found = self.host.reads.run(move || {
                let wal = directory.join("pg_wal");
                let newest =
                    timeline.or_else(|| timeline_at(&owner, &wal, lsn, segment_size).ok().flatten())?;
                let history = owner.try_read(&wal.join(WalFile::from_timeline(newest).to_string())).ok()?;
                Some(Timelines::parse(&history.unwrap_or_default(), newest))
            });
            let run_id = info.run_id.clone();
            self.timelines = found.await.map(|timelines| KnownTimelines { run_id, lsn, timelines });
        }
        if self
            .timelines
            .take_if(|known| !info.is_replica && !known.timelines.leads_to(info.position))
            .is_some()
        {
            snapshot.warning = Some(damaged_history(snapshot, info.timeline));
        }
        // A replica that holds its replay back after a restart does not know how much WAL it has.
        let is_held_back = (info.is_delayed || info.is_paused) && !info.has_received_wal;
        let timelines = &self.timelines.as_ref().filter(|_| !is_held_back)?.timelines;
        Some(new(snapshot.files.control?.system_id, timelines, info.position))
    }

    /// Returns the timeline that the server was last found on.
    pub(super) fn known_timeline(&self) -> Option<u32> {
        self.timelines.as_ref().map(|known| known.timelines.newest)
    }
}

/// Returns the newest timeline that the voters remember of the local database.
pub(super) fn watermark_timeline(snapshot: &Snapshot) -> Option<u32> {
    let watermark = &snapshot.context.watermark;
    snapshot.files.control.filter(|control| system(control.system_id) == watermark.system)?;
    watermark.branches.keys().copied().max()
}

pub(super) fn history_path(instance: &Instance, timeline: u32) -> PathBuf {
    instance.directory.join("pg_wal").join(WalFile::from_timeline(timeline).to_string())
}

/// Returns the problem of a history file that does not lead to the primary's position.
pub(super) fn damaged_history(snapshot: &Snapshot, timeline: u32) -> Problem {
    let file = history_path(&snapshot.server.instance, timeline);
    Details::PostgresqlHistoryDamaged { file: file.display().to_string() }.into()
}

/// Returns the newest timeline that has a segment with the last byte before `lsn`.
pub(super) fn timeline_at(owner: &Owner, wal: &Path, lsn: u64, segment_size: u64) -> io::Result<Option<u32>> {
    let entries = owner.entries(wal)?;
    let files = entries.iter().filter_map(|entry| WalFile::parse(entry.file_name()?.to_str()?));
    let copies = files
        .filter(|file| *file == WalFile::from_position(file.timeline, lsn.saturating_sub(1), segment_size));
    Ok(copies.map(|file| file.timeline).max())
}

pub(super) fn new(system_id: u64, timelines: &Timelines, lsn: u64) -> Position {
    Position { system: system(system_id), branches: timelines.ends(lsn) }
}

/// Returns only the newest timeline of a position.
pub(super) fn tip(position: &Position) -> Position {
    let newest = position.branches.last_key_value().map(|(timeline, end)| (*timeline, *end));
    Position { system: position.system, branches: newest.into_iter().collect() }
}

/// Folds a system identifier, whose halves are the second and the microsecond of `initdb`.
fn system(system_id: u64) -> u32 {
    u32::try_from((system_id >> 32) ^ (system_id & u64::from(u32::MAX))).unwrap_or_default()
}

pub(super) fn format(position: &Position) -> String {
    let newest = position.branches.last_key_value();
    newest.map_or_default(|(timeline, end)| format!("WAL up to {} on timeline {timeline}", format_lsn(*end)))
}
