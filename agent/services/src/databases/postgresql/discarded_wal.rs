//! Finds the WAL segments that a rewind discards: those from the fork to the end of the WAL.

use std::io;
use std::path::{Path, PathBuf};

use super::instance::Instance;
use super::programs::Programs;
use super::server::path_string;
use super::wal::{Timelines, WalFile, format_lsn};
use crate::databases::owner::Owner;
use crate::util::blocking;

/// The offset of `xlp_pageaddr` in `XLogPageHeaderData`.
const PAGE_ADDRESS_OFFSET: u64 = 8;
/// The exit status of `pg_waldump` at the end of the WAL.
const END_OF_WAL_STATUS: i32 = 1;

/// A segment with WAL that the primary lacks.
struct Segment {
    path: PathBuf,
    timeline: u32,
    /// The position at which the primary left this timeline, if it is in this segment.
    fork: Option<u64>,
}

/// Returns the segments of a stopped server that are not in the primary's history. `timeline` is that of its
/// last checkpoint.
///
/// Returns none if they contain no transaction: a former primary has at least a checkpoint after the fork.
pub(super) async fn find(
    instance: &Instance,
    timeline: u32,
    primary: Timelines,
    programs: &Programs,
) -> io::Result<Vec<PathBuf>> {
    let owner = instance.owner.clone();
    let directory = instance.directory.join("pg_wal");
    let wal = path_string(&directory);
    let segments = blocking::run(move || diverged_segments(&owner, &directory, &primary)).await?;
    let current: Vec<&Segment> = segments.iter().filter(|segment| segment.timeline >= timeline).collect();
    let (Some(first), Some(last)) = (current.first(), current.last()) else { return Ok(Vec::new()) };
    if let Some(fork) = first.fork.filter(|_| first.timeline == last.timeline) {
        let timeline = first.timeline.to_string();
        let start = format_lsn(fork);
        let arguments = ["-p", &wal, "-t", &timeline, "-s", &start, "-r", "Transaction", "-n", "1"];
        if programs.status("pg_waldump", arguments).await == Some(END_OF_WAL_STATUS) {
            return Ok(Vec::new());
        }
    }
    Ok(segments.into_iter().map(|segment| segment.path).collect())
}

fn diverged_segments(owner: &Owner, directory: &Path, primary: &Timelines) -> io::Result<Vec<Segment>> {
    let mut segments = Vec::new();
    for path in owner.entries(directory)? {
        let file = path.file_name().and_then(|name| WalFile::parse(name.to_str()?));
        let Some(file) = file.filter(|file| *file != file.history_file() && file.timeline != primary.newest)
        else {
            continue;
        };
        let size = owner.file_size(&path)?;
        let start = file.start(size);
        let fork = primary.forks_after(file.timeline).first().filter(|_| primary.contains(file.timeline));
        let fork = fork.map(|fork| fork.position);
        let is_shared = fork.is_some_and(|fork| start.saturating_add(size) <= fork);
        if !is_shared && is_in_use(owner, &path, start)? {
            segments.push(Segment {
                path,
                timeline: file.timeline,
                fork: fork.filter(|fork| *fork >= start),
            });
        }
    }
    Ok(segments)
}

/// Returns whether a segment has the WAL from `start` on. A recycled one still has the address of its previous use.
pub(super) fn is_in_use(owner: &Owner, segment: &Path, start: u64) -> io::Result<bool> {
    Ok(owner.read_range(segment, PAGE_ADDRESS_OFFSET, 8)? == start.to_ne_bytes())
}
