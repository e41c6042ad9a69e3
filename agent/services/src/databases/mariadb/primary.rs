//! Implements the engine's actions on a primary: semi-sync settings, serving backups, blocking writes and
//! demotion.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_core::replication::{Data, PersistentState, Progress};
use tracing::{info, warn};

use super::clone::{self, Donor};
use super::info::ServerInfo;
use super::option_files::StartupRole;
use super::{MariadbEngine, Snapshot, login, statements};
use crate::databases::engine::{ActionResult, EngineError};
use crate::databases::host::Task;
use crate::databases::state_file;

/// Time that a switchover waits for statements that keep running after their session is killed.
const READ_ONLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff after the post-promotion steps have failed.
const POST_PROMOTION_BACKOFF: Duration = Duration::from_secs(10);

impl MariadbEngine {
    pub(super) async fn store_state(
        &self,
        snapshot: &Snapshot,
        state: &PersistentState,
    ) -> Result<(), EngineError> {
        let instance = snapshot.instance.clone();
        let state_copy = state.clone();
        self.host
            .writes
            .run(move || state_file::write(&instance.owner, &instance.directory, &state_copy))
            .await?;
        if snapshot.data() == Data::Primary {
            self.write_options(snapshot, StartupRole::primary(state)).await?;
        }
        Ok(())
    }

    /// Writes the option files, preserving the `server_id` of the running server.
    pub(super) async fn write_options(
        &self,
        snapshot: &Snapshot,
        settings: StartupRole,
    ) -> Result<(), EngineError> {
        match &snapshot.info {
            Some(info) => self.server(snapshot).write_options_with_id(settings, info.server_id).await,
            None => self.server(snapshot).write_options(settings).await,
        }
    }

    pub(super) async fn maintain_primary(
        &mut self,
        snapshot: &Snapshot,
        state: &PersistentState,
    ) -> ActionResult {
        let Some(info) = &snapshot.info else { return Ok(Progress::Done) };
        if snapshot.has_peer_as_source(info) && self.post_promotion.as_ref().is_none_or(Task::is_finished) {
            self.post_promotion = Some(self.spawn_post_promotion(snapshot));
        }
        self.configure_semi_sync(snapshot, info, state).await?;
        self.serve_backup(snapshot);
        if let Some(peer) = &self.peer {
            self.local_transactions.resolve_peers(snapshot, peer.login()).await;
        }
        self.write_options(snapshot, StartupRole::primary(state)).await?;
        Ok(Progress::Done)
    }

    /// Sends a physical backup if the other node requests one.
    fn serve_backup(&mut self, snapshot: &Snapshot) {
        let request = snapshot.activity.backup_request;
        self.donor.take_if(|donor| donor.is_obsolete(request));
        if let Some(donor) = &self.donor {
            donor.set_blocking(snapshot.activity.is_blocked_by_backup);
        } else if let Some((request, route)) = request.zip(clone::route(&snapshot.context)) {
            self.donor = Some(Donor::start(self.server(snapshot), route, request));
        }
    }

    fn disabled_events(&self) -> BTreeSet<String> {
        self.peer.as_ref().map_or_default(super::Peer::disabled_events)
    }

    /// Starts a task that enables the events and removes the old source. Clients do not wait for it.
    fn spawn_post_promotion(&self, snapshot: &Snapshot) -> Task<()> {
        let instance = snapshot.instance.clone();
        let disabled_events = self.disabled_events();
        Task::spawn(async move {
            let finish = async {
                statements::finish_promotion(&mut login::open(&instance).await?.1, &disabled_events).await
            };
            if let Err(error) = finish.await {
                warn!(
                    "{}: cannot enable the events or remove the old replication source: {error}",
                    instance.directory.display()
                );
                tokio::time::sleep(POST_PROMOTION_BACKOFF).await;
            }
        })
    }

    /// Enables or disables semi-synchronous commits, according to `state`.
    async fn configure_semi_sync(
        &mut self,
        snapshot: &Snapshot,
        info: &ServerInfo,
        state: &PersistentState,
    ) -> Result<(), EngineError> {
        let session = self.session()?;
        let is_synchronous = !state.standbys.is_empty();
        if info.can_be_primary && !info.is_lossless {
            info!("{}: applying the settings for lossless commits", snapshot.instance.directory.display());
            statements::apply_lossless_settings(session).await?;
        }
        if info.can_be_primary && is_synchronous != info.is_semi_sync_source {
            statements::set_semi_sync(session, is_synchronous).await?;
        }
        Ok(())
    }

    /// Makes the server writable.
    pub(super) async fn make_writable(
        &mut self,
        snapshot: &Snapshot,
        state: &PersistentState,
    ) -> ActionResult {
        let Some(info) = &snapshot.info else { return Ok(Progress::Pending) };
        self.configure_semi_sync(snapshot, info, state).await?;
        statements::make_writable(self.session()?, &snapshot.instance).await?;
        Ok(Progress::Done)
    }

    /// Runs the post-promotion steps on the main session, since the background task may find no free
    /// connection. They must finish before a demotion: a replica with a configured source is assumed to have
    /// no transactions that the source lacks.
    async fn finish_post_promotion(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        if snapshot.info.as_ref().is_some_and(|info| snapshot.has_peer_as_source(info)) {
            self.post_promotion = None;
            let disabled_events = self.disabled_events();
            statements::finish_promotion(self.session()?, &disabled_events).await?;
        }
        Ok(())
    }

    pub(super) async fn make_read_only(&mut self, snapshot: &Snapshot) -> ActionResult {
        self.finish_post_promotion(snapshot).await?;
        if let Some(peer) = &self.peer {
            peer.set_interval(Duration::ZERO);
        }
        statements::make_read_only(self.session()?, &snapshot.instance, READ_ONLY_TIMEOUT).await?;
        Ok(Progress::Done)
    }

    /// Demotes the server. A read-only server becomes a replica without a restart. A writable one is killed,
    /// because a clean shutdown would complete the commits that are waiting for the replica.
    pub(super) async fn step_down(&mut self, snapshot: &Snapshot) -> ActionResult {
        if snapshot.info.as_ref().is_some_and(|info| info.is_read_only) {
            self.finish_post_promotion(snapshot).await?;
            self.server(snapshot).write_options(StartupRole::REPLICA).await?;
            return Ok(Progress::Done);
        }
        info!(
            "killing {}: its last writes may not have reached another node",
            snapshot.instance.directory.display()
        );
        self.session = None;
        self.host.kill(&snapshot.instance.unit).await;
        Ok(Progress::Pending)
    }
}
