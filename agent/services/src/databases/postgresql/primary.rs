//! Implements the engine's actions on a primary: synchronous standbys, checkpoints and demotion.

use std::time::Duration;

use agent_core::replication::{PersistentState, Progress, Readiness, Shutdown};
use agent_kernel::clock;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::configure::SYNCHRONOUS_STANDBY_NAMES;
use super::info::quote_literal;
use super::server::ShutdownMode;
use super::session::{Session, SessionError};
use super::{PostgresqlEngine, Snapshot, auto_conf, recovery_target};
use crate::databases::engine::{ActionResult, EngineError};
use crate::databases::host::Task;
use crate::util::blocking;

/// Timeout for a checkpoint. Only a failing disk takes longer.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Backoff after a failed checkpoint.
const CHECKPOINT_BACKOFF: Duration = Duration::from_secs(5);
/// Time for which a demoted server may archive its last segments, while its successor already serves. An
/// interrupted command may leave an incomplete file in the archive.
const ARCHIVER_GRACE: Duration = Duration::from_secs(3);
/// Generates WAL for the remaining standbys to acknowledge. A waiting commit notices that a standby was
/// removed only when another one acknowledges something.
const WAKE_COMMITS: &str = "SELECT pg_logical_emit_message(true, 'xbeat', '')";
/// Delays before each [`WAKE_COMMITS`] after a change, because a walsender may reload its configuration late.
const WAKE_DELAYS: [Duration; 3] = [Duration::from_millis(5); 3];

#[derive(Default)]
pub(super) struct Checkpoints {
    /// The first checkpoint on a new timeline. `pg_rewind` cannot rewind a former primary before it.
    after_promotion: Option<Task<()>>,
    /// The checkpoint before a switchover, which keeps the shutdown short.
    before_switchover: Option<Task<()>>,
}

impl Checkpoints {
    pub(super) fn readiness(&self) -> Readiness {
        if self.before_switchover.as_ref().is_some_and(Task::is_finished) {
            Readiness::Ready
        } else {
            Readiness::Unprepared
        }
    }

    fn update(&mut self, snapshot: &Snapshot, is_switchover_pending: bool) {
        let timelines = snapshot.files.control.zip(snapshot.info.as_ref());
        let is_due = timelines.is_some_and(|(control, info)| control.timeline < info.timeline);
        if is_due && self.after_promotion.as_ref().is_none_or(Task::is_finished) {
            self.after_promotion = Some(checkpoint(snapshot, CHECKPOINT_BACKOFF));
        }
        if !is_switchover_pending {
            self.before_switchover = None;
        } else if self.before_switchover.is_none() {
            self.before_switchover = Some(checkpoint(snapshot, Duration::ZERO));
        }
    }
}

/// Starts a checkpoint. After a failure, the task stays alive for `backoff`.
fn checkpoint(snapshot: &Snapshot, backoff: Duration) -> Task<()> {
    let postmaster = snapshot.files.postmaster.clone();
    let instance = snapshot.server.instance.clone();
    Task::spawn(async move {
        let Some(postmaster) = postmaster else { return };
        let done = async {
            Session::open(&postmaster, &instance.owner).await?.rows_without_timeout("CHECKPOINT").await
        };
        if let Err(error) = timeout(CHECKPOINT_TIMEOUT, done).await.unwrap_or(Err(SessionError::Timeout)) {
            warn!("the checkpoint of {} failed: {error}", instance.directory.display());
            sleep(backoff).await;
        }
    })
}

impl PostgresqlEngine {
    pub(super) async fn store_state(
        &mut self,
        snapshot: &Snapshot,
        state: &PersistentState,
    ) -> Result<(), EngineError> {
        let has_removed_standby =
            !state.standbys.is_empty() && !self.settings.state.standbys.is_subset(&state.standbys);
        let settings = self.settings_with(snapshot, state);
        let is_primary = !settings.is_replica;
        self.configure(snapshot, settings).await?;
        if let Some((_, session)) = self.session.as_ref().filter(|_| has_removed_standby && is_primary) {
            for delay in WAKE_DELAYS {
                sleep(delay).await;
                session.row(WAKE_COMMITS).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn maintain_primary(
        &mut self,
        snapshot: &Snapshot,
        disconnect: &[String],
        is_switchover_pending: bool,
        state: &PersistentState,
    ) -> ActionResult {
        self.slots.forget_disconnected(snapshot, disconnect);
        self.configure(snapshot, self.settings_with(snapshot, state)).await?;
        let Some(info) = &snapshot.info else { return Ok(Progress::Done) };
        self.checkpoints.update(snapshot, is_switchover_pending);
        for process in disconnect {
            let statement = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE pid = {}",
                quote_literal(process)
            );
            self.session()?.rows(&statement).await?;
        }
        if info.has_hanging_commit {
            self.session()?.row(WAKE_COMMITS).await?;
            self.reset_standbys(snapshot).await?;
        }
        self.wrap_restore_command(snapshot).await?;
        self.verify_timeline(snapshot).await;
        recovery_target::unpin_timeline(snapshot).await?;
        Ok(Progress::Done)
    }

    /// Resets a `synchronous_standby_names` that was set with `ALTER SYSTEM` and makes commits hang.
    async fn reset_standbys(&self, snapshot: &Snapshot) -> Result<(), EngineError> {
        let is_overridden = self.override_problem().is_some() && snapshot.context.settings.synchronous;
        let Some(postmaster) = snapshot.files.postmaster.as_ref().filter(|_| is_overridden) else {
            return Ok(());
        };
        let instance = snapshot.server.instance.clone();
        if blocking::run(move || auto_conf::reset(&instance, SYNCHRONOUS_STANDBY_NAMES)).await? {
            let directory = snapshot.server.instance.directory.display();
            warn!(
                "{directory}: removed {SYNCHRONOUS_STANDBY_NAMES} set by ALTER SYSTEM, because the standby that it names acknowledges no commits"
            );
            snapshot.server.reload(postmaster).await;
        }
        Ok(())
    }

    pub(super) async fn shut_down(&mut self, snapshot: &Snapshot, shutdown: Shutdown) -> ActionResult {
        self.session = None;
        self.checkpoints = Checkpoints::default();
        let spares_archiver = snapshot.info.as_ref().is_some_and(|info| info.has_archiver);
        let stop = match shutdown {
            Shutdown::Orderly => {
                ShutdownMode::Switchover { role: &snapshot.context.settings.role, spares_archiver }
            }
            Shutdown::Immediate => ShutdownMode::Immediate,
        };
        snapshot.server.stop(stop).await?;
        let remaining = snapshot.files.postmaster.as_ref().filter(|postmaster| postmaster.is_running());
        self.archiving = remaining.map(|postmaster| (postmaster.process, clock::now().after(ARCHIVER_GRACE)));
        Ok(Progress::Done)
    }

    /// Returns whether the postmaster is that of a demoted server, which can no longer accept a connection.
    /// Stops it once its archiver has had its grace period.
    pub(super) async fn is_archiving(&mut self, snapshot: &Snapshot) -> Result<bool, EngineError> {
        let running = snapshot.files.postmaster.as_ref().map(|postmaster| postmaster.process);
        self.archiving.take_if(|(process, _)| Some(*process) != running);
        let Some((_, deadline)) = self.archiving else { return Ok(false) };
        if clock::now() >= deadline {
            snapshot.server.stop(ShutdownMode::Immediate).await?;
        }
        Ok(true)
    }
}
