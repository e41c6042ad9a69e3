//! Prepares a replica for promotion, and promotes it.

use std::time::Duration;

use agent_core::replication::Progress;
use agent_kernel::clock;
use tracing::{info, warn};

use super::server::ShutdownMode;
use super::{PostgresqlEngine, Snapshot, listen_addresses};
use crate::databases::engine::ActionResult;
use crate::util::blocking;

/// Minimum interval between two promotion requests. Each repetition makes every server process reread its
/// configuration.
const REPEAT_INTERVAL: Duration = Duration::from_millis(25);
/// Terminates the sessions that block WAL replay. The promotion takes priority over them.
const TERMINATE_BLOCKING_READERS: &str = "SELECT pg_terminate_backend(reader.pid) FROM pg_stat_activity reader, pg_stat_activity startup \
     WHERE startup.backend_type = 'startup' AND reader.backend_type = 'client backend' AND reader.pid <> pg_backend_pid() \
     AND (startup.wait_event LIKE 'RecoveryConflict%' OR startup.wait_event_type IN ('BufferPin', 'Lock')) \
     AND (reader.backend_xmin IS NOT NULL OR reader.pid = ANY (pg_blocking_pids(startup.pid)))";

impl PostgresqlEngine {
    /// Stops a replica whose settings would lose data or lock out clients, and fixes them. It is promoted
    /// after its next start.
    pub(super) async fn make_promotable(&mut self, snapshot: &Snapshot) -> ActionResult {
        // Promotion does not need a session.
        let Some(info) = &snapshot.info else { return Ok(Progress::Done) };
        if info.has_recovery_target && info.replayed < info.position {
            self.remove_target(snapshot).await?;
            return Ok(Progress::Pending);
        }
        if self.raise_limits(snapshot).await? {
            return Ok(Progress::Pending);
        }
        let listen_addresses = info.listen_addresses.clone();
        let port = snapshot.server.instance.port;
        if blocking::run(move || listen_addresses::has_unbound_address(&listen_addresses, port)).await {
            info!(
                "restarting {}, so that it listens on {}",
                snapshot.server.instance.directory.display(),
                info.listen_addresses
            );
            self.session = None;
            snapshot.server.stop(ShutdownMode::Fast).await?;
            return Ok(Progress::Pending);
        }
        if let Err(error) = self.require_progress(snapshot).await {
            warn!("cannot record the state of the WAL archive: {error}");
        }
        self.wrap_restore_command(snapshot).await?;
        self.limit_restore_command(snapshot, true).await?;
        self.choose_timeline(snapshot).await?;
        Ok(Progress::Done)
    }

    /// Requests the promotion. This is repeated until the server is primary, because a starting postmaster
    /// removes the signal file, and a replica that was about to wait for its old primary sleeps for
    /// `wal_retrieve_retry_interval`.
    pub(super) async fn request_promotion(&mut self, snapshot: &Snapshot) -> ActionResult {
        // The settings are not compared again until the server is primary.
        self.overridden_setting = None;
        let Some(postmaster) = &snapshot.files.postmaster else { return Ok(Progress::Pending) };
        let now = clock::now();
        if now < self.promoted_at.after(REPEAT_INTERVAL) {
            return Ok(Progress::Pending);
        }
        self.promoted_at = now;
        if snapshot.server.promote(postmaster).await? {
            return Ok(Progress::Pending);
        }
        // A server that is still starting may need the archive to become consistent.
        self.limit_restore_command(snapshot, snapshot.info.is_some() || !self.wal_supply.needs_archive())
            .await?;
        snapshot.server.reload(postmaster).await;
        if let Ok(session) = self.session() {
            // This fails if the session is closing, or the server is already primary.
            let _ = session.rows(TERMINATE_BLOCKING_READERS).await;
        }
        Ok(Progress::Pending)
    }
}
