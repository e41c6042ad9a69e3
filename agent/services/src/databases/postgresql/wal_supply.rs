//! Finds out whether a replica that does not stream can still get its next WAL.
//!
//! | the primary | the archive | the replica |
//! |---|---|---|
//! | has it | is not waited for | streams, or is restarted |
//! | has removed it | has it, or does not answer | waits for the archive |
//! | has removed it | lacks it, or there is none | needs a clone |

use std::time::Duration;

use agent_core::Instant;
use agent_kernel::clock;

use super::fetch::{Fetched, Fetcher};
use super::programs::Programs;
use super::upstream::Upstream;
use super::wal::{Timelines, WalFile};
use super::{GRACE_PERIOD, PostgresqlEngine, Snapshot, discarded_wal, restore_command};
use crate::databases::engine::EngineError;
use crate::databases::host::Task;

/// Timeout for fetching a segment, after which it is asked for again.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct WalSupply {
    /// The last time at which the replica started, or its primary had its next WAL.
    available_at: Instant,
    /// Set while the primary has removed that WAL.
    removed: Option<Removed>,
}

struct Removed {
    segment: WalFile,
    /// Ends if the archive lacks the segment too.
    search: Option<Task<()>>,
}

impl WalSupply {
    pub(super) fn new() -> Self {
        Self { available_at: clock::now(), removed: None }
    }

    /// Returns the segment that only the archive can supply.
    pub(super) fn removed(&self) -> Option<WalFile> {
        self.removed.as_ref().map(|removed| removed.segment)
    }

    /// Returns whether the archive is the replica's only source, as it also is without a primary.
    pub(super) fn needs_archive(&self) -> bool {
        self.removed.is_some() || clock::now() >= self.available_at.after(GRACE_PERIOD)
    }
}

impl PostgresqlEngine {
    /// Returns whether the WAL that follows the replica's is gone for good.
    pub(super) async fn is_wal_lost(
        &mut self,
        snapshot: &Snapshot,
        (upstream, timelines): (&Upstream, &Timelines),
        size: u64,
        programs: &Programs,
    ) -> Result<bool, EngineError> {
        let position = snapshot
            .info
            .as_ref()
            .map(|info| info.position)
            .or(snapshot.replaying.map(|file| file.start(size)));
        let Some(position) = position else { return Ok(false) };
        // A record may continue in the next segment.
        let needed =
            [position, position.saturating_add(size)].map(|position| timelines.segment(position, size));
        let oldest = upstream.oldest_segment(programs).await?.start(size);
        let removed: Vec<WalFile> = needed.into_iter().filter(|file| file.start(size) < oldest).collect();
        let instance = snapshot.server.instance.clone();
        let local = self.host.reads.run(move || {
            let next = instance.directory.join("pg_wal").join(needed[1].to_string());
            let has_next =
                discarded_wal::is_in_use(&instance.owner, &next, needed[1].start(size)).unwrap_or(false);
            restore_command::exists(&instance).map(|has_archive| (has_next, has_archive))
        });
        let (has_next, has_archive) = local.await?;
        let Some(&segment) = removed.first().filter(|_| !has_next) else {
            self.wal_supply = WalSupply::new();
            return Ok(false);
        };
        // A server that is still starting may have all of its present segment.
        let has_replayed_all = snapshot.info.as_ref().map_or(removed.len() > 1, |info| info.has_received_wal);
        let fetcher = self.fetcher(snapshot).filter(|_| snapshot.info.is_some());
        self.wal_supply.removed.take_if(|known| known.segment != segment);
        let Removed { search, .. } = self.wal_supply.removed.get_or_insert(Removed { segment, search: None });
        if search.is_none() && has_replayed_all {
            *search = fetcher.map(|fetcher| Task::spawn(wait_until_absent(fetcher, removed)));
        }
        Ok(has_replayed_all && (!has_archive || search.as_ref().is_some_and(Task::is_finished)))
    }
}

/// Returns once the archive has answered that it lacks one of `segments`. The server gets its turn first.
async fn wait_until_absent(fetcher: Fetcher, segments: Vec<WalFile>) {
    for (attempt, segment) in (1..).zip(segments.into_iter().cycle()) {
        tokio::time::sleep((GRACE_PERIOD * attempt).min(FETCH_TIMEOUT)).await;
        if fetcher.fetch(segment, FETCH_TIMEOUT).await == Fetched::Absent {
            return;
        }
    }
}
