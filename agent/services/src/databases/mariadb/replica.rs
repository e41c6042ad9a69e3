//! Implements the engine's actions on a replica: comparing it with the primary, and keeping replication
//! running.
//!
//! A replica never discards a transaction that it has acknowledged to its primary.

use std::time::Duration;

use agent_config::services::Dialect;
use agent_core::Instant;
use agent_core::replication::{History, PersistentState, Progress, Upstream};
use agent_kernel::clock;
use nix::unistd::Pid;
use tracing::{info, warn};

use super::gtid::Gtid;
use super::history::GtidHistory;
use super::info::{IoThread, ReplicaStatus, ServerInfo};
use super::login::Login;
use super::option_files::{CATCH_UP_SYNC_PERIOD, StartupRole};
use super::relay_log::{self, RelayLogError};
use super::{MariadbEngine, Snapshot, statements};
use crate::databases::engine::{ActionResult, EngineError};
use crate::databases::host::Task;

/// Minimum interval between two attempts to connect the replica.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Replica state that is kept between observations.
#[derive(Default)]
pub(super) struct ReplicaTracker {
    /// A timestamped sample of the local GTID history. The primary is polled independently, so only a later
    /// result from it must contain the whole sample.
    history_sample: Option<(Instant, GtidHistory)>,
    /// The time of the last connection attempt, unless the server has streamed since.
    connected_at: Option<Instant>,
    /// The number of applied transactions at which replication failed and the next transaction was fetched
    /// again.
    failed_at: Option<u64>,
    /// The time since which the I/O thread has been observed stopped.
    stopped_at: Option<Instant>,
    /// Set once the server has been restarted to load its options. A second restart would not help.
    was_restarted: bool,
    /// The scan of a MariaDB relay log, and the server process it belongs to. It is valid until the server
    /// restarts or its I/O thread starts.
    scan: Option<(Option<Pid>, Scan)>,
}

type ScanResult = Result<Option<Gtid>, RelayLogError>;

enum Scan {
    Running(Task<ScanResult>),
    /// The last transaction to apply, if there was any.
    Done(ScanResult),
}

/// The state of the transactions that a replica has received but not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RelayLogState {
    Applied,
    Applying,
    /// The server cannot apply them, for the given reason.
    Stuck(String),
}

impl ReplicaTracker {
    /// Compares the local server with the last polled state of the primary.
    pub(super) fn compare(&mut self, snapshot: &Snapshot) -> Upstream {
        let Some(primary) = snapshot.peer.primary() else { return Upstream::Unknown };
        let history = match snapshot.info.as_ref().filter(|info| info.is_read_only) {
            _ if snapshot.is_foreign() => Some(History::Foreign),
            Some(replica) => self.history(replica, primary),
            None => Some(History::Shared),
        };
        history.map_or(Upstream::Unknown, |history| Upstream::Primary { history, is_checkpointed: true })
    }

    /// Classifies the replica's history. Returns `None` if a disconnected replica has changed since the
    /// primary was last polled.
    fn history(&mut self, replica: &ServerInfo, primary: &ServerInfo) -> Option<History> {
        let (sampled_at, sample) =
            self.history_sample.get_or_insert_with(|| (clock::now(), replica.history.clone()));
        let is_later = primary.queried_at >= *sampled_at;
        if is_later && sample.is_newer_than(&primary.history) {
            return Some(History::Ahead);
        }
        let is_compared = is_later && *sample == replica.history;
        if is_later && !is_compared {
            self.history_sample = Some((clock::now(), replica.history.clone()));
        }
        if !is_compared && replica.io_thread() != IoThread::Connected {
            return None;
        }
        if replica.history.has_errant_transactions(&primary.history) {
            return Some(History::Diverged);
        }
        // Only a repeated error counts: the first may concern another primary, or one that was still
        // starting.
        let has_failed = replica.replica_status.as_ref().is_some_and(|status| {
            status.apply_error.is_some_and(|error| !error.is_passing()) || status.has_stream_error()
        });
        let is_broken = has_failed && self.failed_at == Some(replica.applied);
        Some(if is_broken { History::Broken } else { History::Shared })
    }

    /// Updates the tracked state, and adds the transactions found by the relay log scan to `info`.
    pub(super) async fn update(&mut self, info: &mut ServerInfo, process: Option<Pid>) {
        if !info.is_read_only {
            self.history_sample = None;
        }
        self.stopped_at =
            (info.io_thread() == IoThread::Stopped).then(|| self.stopped_at.unwrap_or_else(clock::now));
        self.scan.take_if(|(scanned, _)| *scanned != process || info.io_thread() != IoThread::Stopped);
        if let Some((process, Scan::Running(task))) =
            self.scan.take_if(|(_, scan)| matches!(scan, Scan::Running(task) if task.is_finished()))
        {
            self.scan = Some((process, Scan::Done(task.join().await)));
        }
        if let Some((_, Scan::Done(Ok(Some(last))))) = self.scan {
            info.set_received(last);
        }
    }

    /// Returns whether the primary is up, and has disabled semi-sync since this replica stopped receiving.
    /// Until then this node may be promoted, and needs its relay log.
    fn may_discard_relay_log(&self, snapshot: &Snapshot, replica: &ServerInfo) -> bool {
        let Some((primary, stopped_at)) = snapshot.peer.info().zip(self.stopped_at) else { return false };
        let is_async = !primary.is_read_only && !primary.is_semi_sync_source;
        is_async && primary.queried_at >= stopped_at && primary.position >= replica.position
    }

    pub(super) const fn is_scanning(&self) -> bool {
        matches!(self.scan, Some((_, Scan::Running(_))))
    }
}

impl MariadbEngine {
    pub(super) async fn follow_upstream(
        &mut self,
        snapshot: &Snapshot,
        may_receive: bool,
        may_restart: bool,
        state: &PersistentState,
    ) -> ActionResult {
        let Some(info) = snapshot.info.as_ref().filter(|info| info.is_read_only) else {
            return Ok(Progress::Done);
        };
        let status = info.replica_status.as_ref();
        if status.is_some_and(is_delayed) {
            warn!(
                "{}: removing the replication delay, which would prevent a failover",
                snapshot.instance.directory.display()
            );
            statements::remove_delay(self.session()?).await?;
            return Ok(Progress::Pending);
        }
        let must_enable_tls = may_receive && status.is_some_and(|status| self.lacks_tls(snapshot, status));
        let must_disconnect = state.is_ahead || must_enable_tls;
        if info.is_streaming() && !must_disconnect {
            self.replica.connected_at = None;
            self.write_options(snapshot, StartupRole::REPLICA).await?;
            return self.adjust_relay_log_sync(snapshot, info).await;
        }
        self.server(snapshot).write_options(StartupRole::REPLICA).await?;
        let relay_log_state = self.apply_or_discard_relay_log(snapshot, info).await?;
        // Left alone, the server would reconnect to a primary that has lost transactions and is reusing their
        // GTIDs.
        if must_disconnect || status.is_some_and(|status| status.receive_error.is_some()) {
            self.stop_receiving(info).await?;
        }
        if !may_receive {
            return Ok(Progress::Done);
        }
        if may_restart && self.restart_for_options(snapshot, info).await? {
            return Ok(Progress::Pending);
        }
        self.connect(snapshot, info, &relay_log_state).await?;
        Ok(if must_enable_tls { Progress::Pending } else { Progress::Done })
    }

    /// Stops the original primary if it has been running since before xbeat wrote its options, so that it
    /// restarts with them. Returns whether it did.
    async fn restart_for_options(
        &mut self,
        snapshot: &Snapshot,
        info: &ServerInfo,
    ) -> Result<bool, EngineError> {
        if info.logs_replica_updates || self.replica.was_restarted {
            return Ok(false);
        }
        self.replica.was_restarted = true;
        info!(
            "restarting {}, so that it writes replicated transactions to its binary log",
            snapshot.instance.directory.display()
        );
        self.server(snapshot).stop().await?;
        Ok(true)
    }

    /// Relaxes `sync_relay_log` while the replica catches up, and restores it afterwards. A replica that
    /// syncs every event would never catch up with a primary that uses group commit and does not wait for it.
    async fn adjust_relay_log_sync(&mut self, snapshot: &Snapshot, info: &ServerInfo) -> ActionResult {
        let async_primary = snapshot
            .peer
            .info()
            .filter(|primary| !primary.is_semi_sync_source && snapshot.instance.is_synchronous);
        match (info.sync_relay_log, async_primary) {
            (1, Some(primary)) if primary.position > info.position => {
                self.session()?.run(&format!("SET GLOBAL sync_relay_log = {CATCH_UP_SYNC_PERIOD}")).await?;
            }
            (CATCH_UP_SYNC_PERIOD, Some(_)) => {}
            (CATCH_UP_SYNC_PERIOD, None) => {
                // The server syncs only its newest file, and only at the next event.
                self.flush_relay_logs(snapshot).await?;
                self.session()?.run("SET GLOBAL sync_relay_log = 1").await?;
                self.flush_relay_logs(snapshot).await?;
            }
            _ => return Ok(Progress::Done),
        }
        Ok(Progress::Pending)
    }

    async fn flush_relay_logs(&self, snapshot: &Snapshot) -> Result<(), EngineError> {
        let logs =
            snapshot.instance.log_base_path("relay-log").and_then(|stem| Some(stem.parent()?.to_owned()));
        self.server(snapshot)
            .blocking(|instance| instance.owner.sync_file_system(&logs.unwrap_or(instance.directory)))
            .await
    }

    /// Returns whether replication is configured with weaker TLS than the login and the primary's certificate
    /// now allow.
    fn lacks_tls(&self, snapshot: &Snapshot, status: &ReplicaStatus) -> bool {
        let tls = self.peer.as_ref().and_then(|peer| peer.login().tls);
        let Some((tls, primary)) = tls.zip(snapshot.peer.info()) else { return false };
        status.ca != Some(tls.ca) || primary.is_name_verified && !status.verifies_name
    }

    /// Applies the relay log, or discards it if that is safe. A restarted MariaDB applies its relay log with
    /// a single thread, so fetching the transactions again is faster.
    async fn apply_or_discard_relay_log(
        &mut self,
        snapshot: &Snapshot,
        info: &ServerInfo,
    ) -> Result<RelayLogState, EngineError> {
        let may_discard = snapshot.instance.dialect == Dialect::Mariadb
            && self.replica.may_discard_relay_log(snapshot, info);
        let replayed = info.replica_status.as_ref().filter(|status| needs_scan(status, info.unapplied() > 0));
        let Some(status) = replayed.filter(|_| may_discard && !self.replica.is_scanning()) else {
            return self.apply_relay_log(snapshot, info).await;
        };
        // If the primary dies before the next connection, the log is scanned again.
        self.replica.scan = None;
        if status.is_applier_running {
            statements::stop_replica(self.session()?).await?;
            return Ok(RelayLogState::Applying);
        }
        Ok(RelayLogState::Applied)
    }

    /// Takes the next step towards connecting the replica to the primary.
    async fn connect(
        &mut self,
        snapshot: &Snapshot,
        info: &ServerInfo,
        relay_log_state: &RelayLogState,
    ) -> Result<(), EngineError> {
        let Some(login) = self.peer.as_ref().map(super::Peer::login) else { return Ok(()) };
        let now = clock::now();
        if self.replica.connected_at.is_some_and(|at| now < at.after(CONNECT_INTERVAL)) {
            return Ok(());
        }
        let is_configured = info
            .replica_status
            .as_ref()
            .is_some_and(|status| status.host == login.host && status.is_applier_running);
        match (info.io_thread(), relay_log_state) {
            (IoThread::Connecting, _) if is_configured => return Ok(()),
            (IoThread::Connected, RelayLogState::Applying) if info.is_semi_sync_replica => return Ok(()),
            // The next observation shows its final position.
            (IoThread::Connecting | IoThread::Connected, _) => return self.stop_receiving(info).await,
            (IoThread::Stopped, RelayLogState::Applying) => return Ok(()),
            (IoThread::Stopped, RelayLogState::Stuck(_))
                if !self.replica.may_discard_relay_log(snapshot, info) =>
            {
                return Ok(());
            }
            (IoThread::Stopped, RelayLogState::Stuck(_)) => self.replica.failed_at = Some(info.applied),
            (IoThread::Stopped, RelayLogState::Applied) => {}
        }
        login.check_password_length()?;
        let has_stream_error = info.replica_status.as_ref().is_some_and(ReplicaStatus::has_stream_error);
        if has_stream_error
            && snapshot.files.full_disk.is_none()
            && self.replica.failed_at != Some(info.applied)
        {
            self.replica.failed_at = Some(info.applied);
            rotate_source_log(&login).await;
        }
        self.replica.connected_at = Some(now);
        self.replica.stopped_at = None;
        self.replica.scan = None;
        info!("{} is replicating from {}", snapshot.instance.directory.display(), login.host);
        let verifies_name = snapshot.peer.info().is_none_or(|primary| primary.is_name_verified);
        Ok(statements::follow(self.session()?, &snapshot.instance, &login, verifies_name).await?)
    }

    pub(super) async fn stop_receiving(&mut self, info: &ServerInfo) -> Result<(), EngineError> {
        if info.io_thread() != IoThread::Stopped {
            statements::stop_receiving(self.session()?).await?;
        }
        Ok(())
    }

    /// Restarts the applier if the relay log has unapplied transactions. This works even if the primary is
    /// dead.
    pub(super) async fn apply_relay_log(
        &mut self,
        snapshot: &Snapshot,
        info: &ServerInfo,
    ) -> Result<RelayLogState, EngineError> {
        let Some(status) = &info.replica_status else { return Ok(RelayLogState::Applied) };
        let has_unapplied = info.unapplied() > 0;
        if snapshot.instance.dialect == Dialect::Mariadb && status.io_thread == IoThread::Stopped {
            match self.replica.scan.as_ref().map(|(_, scan)| scan) {
                None if needs_scan(status, has_unapplied) => return Ok(self.scan_relay_log(snapshot)),
                Some(Scan::Running(_)) => return Ok(RelayLogState::Applying),
                Some(Scan::Done(Err(error))) => return Ok(RelayLogState::Stuck(error.to_string())),
                Some(Scan::Done(Ok(None))) if has_unapplied => {
                    return Ok(RelayLogState::Stuck(
                        "its relay log lacks transactions that it has received".to_owned(),
                    ));
                }
                Some(Scan::Done(Ok(_))) | None => {}
            }
        }
        if !has_unapplied {
            return Ok(RelayLogState::Applied);
        }
        if !status.is_applier_running {
            if let Some(error) = status.apply_error {
                return Ok(RelayLogState::Stuck(format!(
                    "`SHOW REPLICA STATUS` on {} explains {error}",
                    snapshot.context.node
                )));
            }
            statements::start_applying(self.session()?).await?;
        }
        Ok(RelayLogState::Applying)
    }

    fn scan_relay_log(&mut self, snapshot: &Snapshot) -> RelayLogState {
        let instance = snapshot.instance.clone();
        let task = Task::spawn(async move {
            let last = relay_log::start_applying(&instance).await;
            match &last {
                Ok(Some(last)) => {
                    info!("{} is applying its relay log up to {last}", instance.directory.display())
                }
                Ok(None) => {}
                Err(error) => warn!("{}: {error}", instance.directory.display()),
            }
            last
        });
        self.replica.scan = Some((self.process, Scan::Running(task)));
        RelayLogState::Applying
    }
}

/// Rotates a MariaDB primary's binary log. MariaDB keeps writing to a binary log that a full disk has
/// corrupted, and searches for a GTID from the start of the file, so even a fresh clone could not replicate
/// until the next file.
async fn rotate_source_log(login: &Login) {
    if login.dialect != Dialect::Mariadb {
        return;
    }
    let rotated = async {
        let mut session = login.connect().await?;
        let result = session.run("FLUSH LOCAL BINARY LOGS").await;
        session.close().await;
        result
    };
    if let Err(error) = rotated.await {
        warn!(
            "cannot rotate the binary log of {} ({error}): if it is damaged, run `FLUSH BINARY LOGS` there",
            login.host
        );
    }
}

fn is_delayed(status: &ReplicaStatus) -> bool {
    !status.delay.is_zero() && status.is_applier_running && status.io_thread == IoThread::Connected
}

/// Returns whether the relay log of a disconnected MariaDB may contain transactions that it would not apply
/// by itself.
fn needs_scan(status: &ReplicaStatus, has_unapplied: bool) -> bool {
    if status.is_by_position {
        // The previous executor started a replay, and only it knew the last GTID.
        return true;
    }
    // After a restart, MariaDB does not know what it had received.
    !status.is_applier_running
        && (status.received.is_empty() || has_unapplied && status.apply_error.is_none())
}
