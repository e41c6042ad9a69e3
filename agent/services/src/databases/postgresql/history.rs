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
//! | lacks WAL of this replica, which was promoted by hand | ahead |
//! | the same, but that WAL has no transaction | forked |
//! | lacks WAL of this former primary, or of a third node | diverged |

use std::io;
use std::path::Path;

use agent_core::replication::{Data, History, PersistentState};

use super::instance::Instance;
use super::programs::Programs;
use super::server::path_string;
use super::upstream::{Upstream, UpstreamStatus};
use super::wal::{Timelines, WalFile, format_lsn, parse_lsn};
use super::{Snapshot, position};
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
    pub(super) segment_size: u64,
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
        let Self { timeline, segment_size, .. } = control;
        let position = info.position;
        let newest = blocking::run(move || {
            position::timeline_at(&owner, &directory.join("pg_wal"), position, segment_size)
        })
        .await?;
        Ok(Self { timeline: timeline.max(newest.unwrap_or_default()), position, segment_size })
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

/// The primary on another node.
pub(super) struct Primary<'a> {
    pub(super) upstream: &'a Upstream,
    pub(super) status: &'a UpstreamStatus,
    /// `None` if its history file is missing.
    pub(super) timelines: Option<Timelines>,
}

/// Compares the local data, which ends at `local`, with the primary.
pub(super) async fn compare(
    snapshot: &Snapshot,
    local: WalEnd,
    state: &PersistentState,
    primary: &Primary<'_>,
    programs: &Programs,
) -> Result<History, EngineError> {
    let Primary { upstream, status, timelines } = primary;
    if snapshot.files.data() == Data::Primary && !state.source.is_empty() {
        return Ok(History::Ahead);
    }
    let replayed = snapshot.info.as_ref().map(|info| info.replayed);
    if local.timeline == status.timeline {
        return match replayed {
            None => Ok(History::Shared),
            Some(_) if local.position > status.position => Ok(History::Ahead),
            Some(_) => compare_wal(snapshot, local, (upstream, local.timeline), programs).await,
        };
    }
    if timelines.is_none() && status.timeline > local.timeline {
        return Ok(History::Shared);
    }
    let timelines = timelines.clone().unwrap_or_else(|| Timelines::parse("", status.timeline));
    let data = LocalData {
        timeline: local.timeline,
        position: replayed.unwrap_or(local.position),
        is_stopped: replayed.is_none(),
        is_from_primary: state.source == upstream.node,
        is_pair: snapshot.context.peers.len() == 1,
    };
    let history = data.compare(&timelines);
    let position = match history {
        // After a restore, a timeline that the primary descends from may have other WAL than the local one.
        History::Shared if state.is_ahead => replayed,
        History::Ahead => idle_fork(snapshot, programs).await,
        History::Shared
        | History::Contained
        | History::Forked
        | History::Diverged
        | History::Broken
        | History::Foreign => None,
    };
    let Some(position) = position else { return Ok(history) };
    let end = WalEnd { position, ..local };
    // A new timeline begins with a copy of the segment that has the fork.
    let timeline = timelines.at(end.last_segment().successor().start(end.segment_size));
    let compared = compare_wal(snapshot, end, (upstream, timeline), programs).await?;
    Ok(match (history, compared) {
        (_, History::Shared) => history,
        (History::Ahead, History::Contained) => History::Forked,
        _ => compared,
    })
}

/// Returns where the local timeline began, if the primary has come as far, and no transaction has ended on it.
/// Such a replica was promoted by hand, and stopped before it had anything of its own.
async fn idle_fork(snapshot: &Snapshot, programs: &Programs) -> Option<u64> {
    let mut ancestors = snapshot.position.clone()?;
    let (timeline, _) = ancestors.branches.pop_last()?;
    let (_, &fork) = ancestors.branches.last_key_value()?;
    let primary = snapshot.upstream_position.as_ref()?;
    if primary.lacks(&ancestors) || primary.branches.contains_key(&timeline) {
        return None;
    }
    let wal = path_string(&snapshot.server.instance.directory.join("pg_wal"));
    let [start, end] = [fork, snapshot.info.as_ref()?.replayed].map(format_lsn);
    let arguments =
        ["-p", &wal, "-t", &timeline.to_string(), "-s", &start, "-e", &end, "-r", "Transaction", "-n", "1"];
    let records = programs.output("pg_waldump", arguments, CAPTURE_TIMEOUT).await.ok()?;
    (!records.contains("rmgr:")).then_some(fork)
}

/// Compares the last WAL before `local` with the primary's segment of `timeline`.
async fn compare_wal(
    snapshot: &Snapshot,
    local: WalEnd,
    (upstream, timeline): (&Upstream, u32),
    programs: &Programs,
) -> Result<History, EngineError> {
    let segment = local.last_segment();
    let remote = WalEnd { timeline, ..local }.last_segment();
    let owner = snapshot.server.instance.owner.clone();
    let file = snapshot.server.instance.directory.join("pg_wal").join(segment.to_string());
    let length = local.position.saturating_sub(segment.start(local.segment_size));
    let (from, sample) = blocking::run(move || read_sample(&owner, &file, length)).await.unwrap_or_default();
    let remote_hex = upstream.read_wal(programs, &remote.to_string(), from, sample.len() as u64).await?;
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
