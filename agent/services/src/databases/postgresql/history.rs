//! Compares the local WAL history with the primary's.
//!
//! Data past the point where the primary's timeline forked has diverged, and needs a rewind. That is safe only
//! if a promotion left the data behind. If the primary has lost it to a restore, only the operator can decide
//! which data to keep:
//!
//! | the primary | the local data is |
//! |---|---|
//! | has forked by a point-in-time recovery | ahead |
//! | lacks WAL that this replica received from it | ahead |
//! | has other WAL, or less, on the same timeline | ahead |
//! | lacks WAL of this former primary, or of a third node | diverged |

use std::io;
use std::path::Path;

use agent_core::replication::{Data, History};

use super::Snapshot;
use super::instance::Instance;
use super::programs::Programs;
use super::server::path_string;
use super::upstream::{Upstream, UpstreamStatus};
use super::wal::{Timelines, WalFile, parse_lsn};
use crate::databases::engine::EngineError;
use crate::databases::owner::Owner;
use crate::util::blocking;
use crate::util::program::CAPTURE_TIMEOUT;

/// Number of WAL bytes that are compared.
const SAMPLE_BYTES: u64 = 4096;
/// The default `XLOG_BLCKSZ`.
const PAGE_BYTES: u64 = 8192;

/// The end of a server's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalEnd {
    pub(super) timeline: u32,
    pub(super) position: u64,
    /// The WAL segment size.
    segment_size: u64,
}

impl WalEnd {
    /// Reads the end of a running replica's WAL, or else the lower bound in `pg_control`.
    pub(super) async fn read(snapshot: &Snapshot, programs: &Programs) -> Result<Self, EngineError> {
        let Instance { owner, directory, .. } = snapshot.server.instance.clone();
        let output =
            programs.output("pg_controldata", ["-D", &path_string(&directory)], CAPTURE_TIMEOUT).await?;
        let control = Self::parse(&output).ok_or_else(|| {
            EngineError::Other(format!("pg_controldata printed unexpected output: {output}"))
        })?;
        let Some(info) = &snapshot.info else { return Ok(control) };
        // `pg_control` records a timeline switch only at a restartpoint, but the WAL segment exists immediately.
        let end = Self { position: info.position, ..control };
        let entries = blocking::run(move || owner.entries(&directory.join("pg_wal"))).await?;
        let files = entries.iter().filter_map(|entry| WalFile::parse(entry.file_name()?.to_str()?));
        let copies = files.filter(|file| *file == Self { timeline: file.timeline, ..end }.last_segment());
        Ok(Self { timeline: copies.map(|file| file.timeline).fold(end.timeline, u32::max), ..end })
    }

    fn parse(output: &str) -> Option<Self> {
        let value = |name: &str| output.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let segment_size = value("Bytes per WAL segment:")?.parse().ok().filter(|size| *size > 0)?;
        let end = |position: &str, timeline: &str| {
            Some(Self {
                timeline: value(timeline)?.parse().ok()?,
                position: parse_lsn(value(position)?)?,
                segment_size,
            })
        };
        let checkpoint = end("Latest checkpoint location:", "Latest checkpoint's TimeLineID:")?;
        // A primary shows 0 here.
        let replayed = end("Minimum recovery ending location:", "Min recovery ending loc's timeline:")?;
        Some(if replayed.position > checkpoint.position { replayed } else { checkpoint })
    }

    fn last_segment(self) -> WalFile {
        WalFile::from_position(self.timeline, self.position.saturating_sub(1), self.segment_size)
    }
}

/// The local data, as far as its timelines are compared.
#[derive(Clone, Copy, Debug)]
struct LocalData {
    timeline: u32,
    /// The replay position. For a stopped server, it is a lower bound.
    position: u64,
    is_stopped: bool,
    /// Set for a replica that last streamed from the node that is now the primary.
    is_from_primary: bool,
    is_pair: bool,
}

impl LocalData {
    /// Compares with a primary on another timeline.
    fn compare(self, primary: &Timelines) -> History {
        let forks = primary.forks_after(self.timeline);
        let is_restored = primary.newest > self.timeline && forks.first().is_some_and(|fork| fork.has_target);
        let is_contained = primary.contains(self.timeline) && primary.at(self.position) <= self.timeline;
        // With more nodes, the group may have returned to the same one through a third.
        let has_no_successor = self.is_from_primary && (self.is_pair || forks.len() < 2);
        if is_restored && self.is_stopped {
            History::Ahead
        } else if is_contained {
            History::Shared
        } else if is_restored || has_no_successor {
            History::Ahead
        } else {
            History::Diverged
        }
    }
}

/// Compares the local data, which ends at `local`, with the primary. `source` is the node from which it last
/// streamed.
pub(super) async fn compare(
    snapshot: &Snapshot,
    local: WalEnd,
    source: &str,
    (upstream, primary): (&Upstream, &UpstreamStatus),
    programs: &Programs,
) -> Result<History, EngineError> {
    let is_stopped = snapshot.info.is_none();
    if local.timeline != primary.timeline {
        let history = upstream.timeline_history(programs, primary.timeline).await?;
        if history.is_empty() && primary.timeline > local.timeline {
            return Ok(History::Shared);
        }
        let data = LocalData {
            timeline: local.timeline,
            position: snapshot.info.as_ref().map_or(local.position, |info| info.replayed),
            is_stopped,
            is_from_primary: snapshot.files.data() == Data::Replica && source == upstream.node,
            is_pair: snapshot.context.peers.len() == 1,
        };
        return Ok(data.compare(&Timelines::parse(&history, primary.timeline)));
    }
    if is_stopped {
        return Ok(History::Shared);
    }
    if local.position > primary.position {
        return Ok(History::Ahead);
    }
    let segment = local.last_segment();
    let owner = snapshot.server.instance.owner.clone();
    let file = snapshot.server.instance.directory.join("pg_wal").join(segment.to_string());
    let length = local.position.saturating_sub(segment.start(local.segment_size));
    let (from, sample) = blocking::run(move || read_sample(&owner, &file, length)).await.unwrap_or_default();
    let remote_hex = upstream.read_wal(programs, &segment.to_string(), from, sample.len() as u64).await?;
    // Either server may have removed the segment.
    Ok(if sample.is_empty() || remote_hex.len() != 2 * sample.len() {
        History::Shared
    } else if hex::encode(sample) == remote_hex {
        History::Contained
    } else {
        History::Ahead
    })
}

/// Returns the last WAL among the first `length` bytes of a segment, with its offset. After a segment switch,
/// the rest of the segment is zeros, which are equal in any history.
fn read_sample(owner: &Owner, segment: &Path, length: u64) -> io::Result<(u64, Vec<u8>)> {
    let mut undecided = 0..length.div_ceil(PAGE_BYTES);
    while !undecided.is_empty() {
        let page = undecided.start.midpoint(undecided.end);
        // A page that is in use begins with `XLOG_PAGE_MAGIC`.
        if owner.read_range(segment, page * PAGE_BYTES, 2)?.iter().any(|byte| *byte != 0) {
            undecided.start = page + 1;
        } else {
            undecided.end = page;
        }
    }
    let end = length.min(undecided.start * PAGE_BYTES);
    let from = end.saturating_sub(PAGE_BYTES + SAMPLE_BYTES);
    Ok((from, owner.read_range(segment, from, end - from)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_end_is_the_later_of_checkpoint_and_minimum_recovery_point() {
        let checkpoint = "Bytes per WAL segment:                16777216\nLatest checkpoint location:           2/50\n\
                          Latest checkpoint's TimeLineID:       3";
        for (end, expected) in [
            ("0/0\nMin recovery ending loc's timeline:   0", "000000030000000200000000"),
            ("3/0\nMin recovery ending loc's timeline:   4", "0000000400000002000000FF"),
        ] {
            let found =
                WalEnd::parse(&format!("{checkpoint}\nMinimum recovery ending location:     {end}\n"));
            assert_eq!(found.unwrap().last_segment().to_string(), expected);
        }
        assert_eq!(WalEnd::parse(""), None);
    }

    #[test]
    fn only_data_that_a_promotion_left_behind_has_diverged() {
        use History::{Ahead, Diverged, Shared};
        const PROMOTED: &str = "1 0/50 no recovery target specified";
        const RESTORED: &str = "1 0/50 before 2026-01-01";
        const TWICE: &str = "1 0/50 no recovery target specified\n2 0/70 no recovery target specified";
        // Columns: the primary's history and timeline; the local timeline and position; the local server is
        // stopped, its data came from this primary, is in a pair.
        #[rustfmt::skip]
        let table = [
            ("an old primary",        PROMOTED, 2, 1, 0x60, true,  false, true,  Diverged),
            ("a lagging replica",     PROMOTED, 2, 1, 0x50, false, true,  true,  Shared),
            ("a second replica",      PROMOTED, 2, 1, 0x60, false, false, false, Diverged),
            ("through a third node",  TWICE,    3, 1, 0x60, false, true,  false, Diverged),
            ("forced service",        "",       1, 2, 0x60, true,  false, true,  Diverged),
            ("a sibling timeline",    PROMOTED, 3, 2, 0x40, true,  false, true,  Diverged),
            ("before the target",     RESTORED, 2, 1, 0x40, false, true,  true,  Shared),
            ("after the target",      RESTORED, 2, 1, 0x60, false, false, false, Ahead),
            ("an unknown end",        RESTORED, 2, 1, 0x40, true,  false, true,  Ahead),
            ("the archive's end",     PROMOTED, 2, 1, 0x60, false, true,  true,  Ahead),
            ("an older timeline",     "",       1, 2, 0x60, false, true,  true,  Ahead),
        ];
        for (case, history, newest, timeline, position, is_stopped, is_from_primary, is_pair, expected) in
            table
        {
            let local = LocalData { timeline, position, is_stopped, is_from_primary, is_pair };
            assert_eq!(local.compare(&Timelines::parse(history, newest)), expected, "{case}");
        }
    }

    #[test]
    fn the_sample_precedes_the_padding_of_a_switched_segment() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), [vec![7; 20_000], vec![0; 1_000_000]].concat()).unwrap();
        for (length, expected) in
            [(0, (0, 0)), (100, (0, 100)), (20_000, (7712, 12_288)), (1_000_000, (12_288, 12_288))]
        {
            let (from, sample) = read_sample(&Owner::current(), file.path(), length).unwrap();
            assert_eq!((from, sample.len()), expected, "{length}");
        }
    }
}
