//! Implements the engine's actions that start a server, keep a replica streaming, and launch a resync.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use agent_core::replication::{PersistentState, Progress, Role};
use tracing::warn;

use super::archive::WalDirectory;
use super::restore_command::RestoreCommand;
use super::resync::Resync;
use super::settings::Settings;
use super::timeline_choice::TimelineChoice;
use super::wal_supply::WalSupply;
use super::{
    PostgresqlEngine, Snapshot, data_directory, directory_swap, hot_standby_limits, recovery_target,
    restore_command, timeline_choice,
};
use crate::databases::engine::{ActionResult, EngineError, Job, failed_job};
use crate::databases::host::Task;
use crate::util::blocking;

impl PostgresqlEngine {
    fn replica_settings(
        &self,
        snapshot: &Snapshot,
        upstream: Option<&str>,
        state: &PersistentState,
    ) -> Settings {
        let conninfo = upstream
            .and_then(|node| self.upstream(snapshot, node))
            .map(|upstream| upstream.primary_conninfo());
        Settings {
            is_replica: true,
            primary_conninfo: conninfo.unwrap_or_default(),
            ..self.settings_with(snapshot, state)
        }
    }

    pub(super) fn start_job(
        &mut self,
        snapshot: &Snapshot,
        role: Role,
        upstream: Option<&str>,
        state: &PersistentState,
    ) -> Job {
        if let Some(file) = &snapshot.files.start_disabled_by {
            return failed_job(EngineError::NeedsOperator(data_directory::start_disabled_message(file)));
        }
        self.settings = Settings {
            is_replica: role == Role::Replica,
            ..self.replica_settings(snapshot, upstream, state)
        };
        self.wal_supply = WalSupply::new();
        self.restore = RestoreCommand::default();
        // A single failure may only be an operator's stop.
        let is_repeated = std::mem::replace(&mut self.is_start_unanswered, true);
        let settings = self.settings.clone();
        let server = snapshot.server.clone();
        let programs = self.programs(snapshot);
        Box::pin(async move {
            if role == Role::Replica {
                recovery_target::remove_all(&server, &programs).await?;
                restore_command::wrap(&server, &programs).await?;
            }
            let instance = server.instance.clone();
            let prepared = server.host.writes.run(move || {
                settings.write(&instance)?;
                if role == Role::Replica {
                    let wal = WalDirectory::new(&instance);
                    wal.become_replica(wal.final_record()?)?;
                    timeline_choice::remove_unused(&instance)?;
                    if settings.state.is_ahead {
                        recovery_target::pin_timeline(&instance)?;
                    }
                    data_directory::make_replica(&instance, &instance.directory)?;
                }
                std::io::Result::Ok(())
            });
            prepared.await?;
            if role == Role::Primary {
                return server.start().await;
            }
            let started = if is_repeated { server.start_or_diagnose().await } else { server.start().await };
            match started {
                // A standby does not start if its limits are lower than the primary's.
                Err(_) if hot_standby_limits::raise_all(&server.instance, &programs).await == Ok(true) => {
                    server.start().await
                }
                started => started,
            }
        })
    }

    pub(super) async fn follow_upstream(
        &mut self,
        snapshot: &Snapshot,
        upstream: Option<&str>,
        may_restart: bool,
        state: &PersistentState,
    ) -> ActionResult {
        self.slots.in_use.clear();
        self.configure(snapshot, self.replica_settings(snapshot, upstream, state)).await?;
        self.timeline_choice = TimelineChoice::default();
        self.wrap_restore_command(snapshot).await?;
        let is_streaming = snapshot.info.as_ref().is_some_and(|info| info.is_streaming);
        self.limit_restore_command(snapshot, is_streaming || !self.wal_supply.needs_archive()).await?;
        let Some(info) = &snapshot.info else { return Ok(Progress::Done) };
        self.override_missing_slot(snapshot).await?;
        if may_restart && self.raise_limits(snapshot).await? {
            return Ok(Progress::Pending);
        }
        if may_restart && info.is_streaming && info.has_recovery_target {
            self.remove_target(snapshot).await?;
            return Ok(Progress::Pending);
        }
        Ok(Progress::Done)
    }

    /// Wraps a rewind or a clone from the primary that was just compared in a job.
    pub(super) fn resync_job(
        &mut self,
        snapshot: &Snapshot,
        state: &PersistentState,
        work: impl AsyncFnOnce(&Resync) -> Result<(), EngineError> + 'static,
    ) -> Job {
        let Some((upstream, status)) = snapshot.upstream.clone() else {
            return failed_job(EngineError::no_session());
        };
        let settings = Settings {
            is_replica: true,
            system_id: status.system_id,
            primary_conninfo: upstream.primary_conninfo(),
            ..self.settings_with(snapshot, state)
        };
        let resync = Rc::new(Resync {
            server: snapshot.server.clone(),
            programs: self.programs(snapshot),
            source: upstream,
            primary: status,
            compared: snapshot.files.data(),
            settings,
            bytes: Cell::new(0),
            tablespaces: RefCell::default(),
            target: RefCell::default(),
        });
        self.resync = Some(Rc::clone(&resync));
        self.session = None;
        let cleanup = self.cleanup.take();
        Box::pin(async move {
            // Wait for the cleanup, which would otherwise remove the new clone too.
            if let Some(cleanup) = cleanup {
                cleanup.join().await;
            }
            work(&resync).await
        })
    }

    /// Removes old data and incomplete clones, once after the executor starts and after each resync.
    pub(super) fn clean_up(&mut self, snapshot: &Snapshot) {
        if self.cleanup.is_some() || snapshot.info.is_none() {
            return;
        }
        let instance = snapshot.server.instance.clone();
        self.cleanup = Some(Task::spawn(blocking::run(move || {
            if let Err(error) = directory_swap::remove_leftovers(&instance) {
                warn!("cannot remove the old data of {}: {error}", instance.directory.display());
            }
        })));
    }
}
