//! Implements the engine for PostgreSQL.
//!
//! ```text
//! observe             builds the controller's observation of the local server
//! describe            builds the status shown to the operator
//! upstream_check      checks the primary on another node
//! history             compares the replica's WAL history with the primary's
//! position            determines the server's position for the watermark
//! primary             actions on a primary, including demotion
//! replica             starts a server, and keeps a replica streaming
//! promotion           promotes a replica
//! configure           applies xbeat's settings, and verifies that they are in effect
//! resync              runs pg_rewind and pg_basebackup
//! directory_swap      replaces the data directory with a base backup
//! discarded_wal       finds the WAL that a rewind discards
//! tablespaces         maps tablespaces and an external WAL directory for a base backup
//! config_backup       preserves this node's configuration files across a resync
//! recovery_target     removes recovery targets left over from a point-in-time recovery
//! hot_standby_limits  raises settings that are lower than on the primary
//! restore_command     keeps the archive from misleading or delaying a replica
//! timeline_choice     makes a promotion take a timeline that is free in the archive
//! wal_supply          finds out whether a replica can still get its next WAL
//! archive             keeps the WAL archive complete across promotions
//! slots, slot_name    manage the slots for logical replication failover
//! slot_readiness      checks that the replicas have the failover slots
//! replica_slots       limits and reports a replica's other slots
//! warnings            reports risky settings
//! compared            lists what must be equal on the nodes
//! rejoin_check        checks that the replicas would admit this primary after a switchover
//! prerequisites, hba  check that other nodes can replicate from this server
//! inspection          collects the facts for `xbeat check`
//!
//! instance            locates the server's programs, configuration, unit and OS user
//! data_directory      reads pg_control, postmaster.pid and the signal files
//! server              starts, signals and stops the server
//! start_failure       reads why a start has failed
//! walsenders          shuts a primary down without waiting for unrelated WAL consumers
//! stuck_shutdown      completes a standby's shutdown that hangs
//! listen_addresses    checks that the server listens on the virtual IP
//! session, info       query the local server
//! catalog_lock        tells a lock that blocks logins from a hung server
//! upstream            queries another node's server
//! fetch               asks the archive for a file
//! channel_binding     protects the replication password against impersonation
//! settings            reads and writes xbeat.conf
//! auto_conf           edits postgresql.auto.conf
//! programs            runs PostgreSQL's command-line programs
//! wal                 names WAL files, and parses timeline histories
//! ```

mod archive;
mod auto_conf;
mod catalog_lock;
mod channel_binding;
mod compared;
mod config_backup;
mod configure;
mod data_directory;
mod describe;
mod directory_swap;
mod discarded_wal;
mod fetch;
pub(super) mod hba;
mod history;
mod hot_standby_limits;
mod info;
pub(super) mod inspection;
mod instance;
mod listen_addresses;
mod observe;
mod position;
pub(super) mod prerequisites;
mod primary;
mod programs;
mod promotion;
mod recovery_target;
mod rejoin_check;
mod replica;
mod replica_slots;
mod restore_command;
mod resync;
mod server;
mod session;
mod settings;
mod slot_name;
mod slot_readiness;
mod slots;
mod start_failure;
mod stuck_shutdown;
mod tablespaces;
#[cfg(test)]
mod tests;
mod timeline_choice;
mod upstream;
mod upstream_check;
mod wal;
mod wal_supply;
mod walsenders;
mod warnings;

use std::rc::Rc;
use std::time::Duration;

use agent_api::executor::protocol::Lag;
use agent_api::problem::Problem;
use agent_config::services::{Postgresql, ServiceKind};
use agent_core::Instant;
use agent_core::replication::{
    self, Capabilities, Connection, Observation, PersistentState, Position, Role, Shutdown,
};
use agent_kernel::cgroup;
use nix::unistd::Pid;

use super::discarded::Watcher;
use super::engine::{ActionResult, Context, Description, Engine, EngineError, Job, Reason, failed_job};
use super::host::{Host, Task};
use super::items::Query;
use crate::sequence::Outcome;
use crate::util::blocking;
use data_directory::DiskState;
use info::ServerInfo;
use instance::Instance;
use resync::Resync;
use server::Server;
use session::Session;
use settings::Settings;
use slots::Slots;
use upstream::{Upstream, UpstreamStatus};
use warnings::Warnings;

/// Grace period before a possibly transient condition is reported or checked again.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

pub(super) struct PostgresqlEngine {
    host: Rc<Host>,
    /// The cached server, with the configuration it was located from and the time of the lookup.
    located: Option<(Postgresql, Instant, Server)>,
    /// The session, and the postmaster that it belongs to.
    session: Option<(Pid, Session)>,
    catalog_lock: catalog_lock::CatalogLock,
    /// What commits waited for at the last query.
    waiting: Option<(replication::Wait, u64)>,
    /// The contents of `xbeat.conf`, including changes that have not been written yet.
    settings: Settings,
    /// The last value of `pg_conf_load_time()`.
    loaded_at: String,
    /// The digest of the current settings, once the server has been told to load them.
    reloaded_digest: Option<String>,
    overridden_setting: Option<configure::OverriddenSetting>,
    /// The time since which the running server has not responded to queries.
    unresponsive_since: Option<Instant>,
    /// The time since which the unit has had a pending systemd job, but no server process.
    job_pending_since: Option<Instant>,
    /// Set from a start until the server responds.
    is_start_unanswered: bool,
    /// The time of the last promotion request.
    promoted_at: Instant,
    upstream_check: upstream_check::UpstreamCheck,
    warnings: Option<Warnings>,
    slots: Slots,
    checkpoints: primary::Checkpoints,
    archive: archive::Archive,
    /// A demoted postmaster that only waits for its archiver, and the time at which it is stopped anyway.
    archiving: Option<(Pid, Instant)>,
    /// The last rewind or clone, kept until the next observation.
    resync: Option<Rc<Resync>>,
    /// The task that removes a clone's leftovers. `None` if the cleanup is due.
    cleanup: Option<Task<()>>,
    discarded: Watcher<Instance>,
    /// Set once the hot standby limits have been checked for the current pause in WAL replay.
    is_pause_checked: bool,
    overrides: hot_standby_limits::Overrides,
    rejoin_check: rejoin_check::RejoinCheck,
    timelines: Option<position::KnownTimelines>,
    timeline_choice: timeline_choice::TimelineChoice,
    restore: restore_command::RestoreCommand,
    wal_supply: wal_supply::WalSupply,
}

pub(super) struct Snapshot {
    context: Context<Postgresql>,
    server: Server,
    files: DiskState,
    info: Option<ServerInfo>,
    /// The segment that a starting server replays.
    replaying: Option<wal::WalFile>,
    connections: Vec<(Connection, Lag)>,
    /// The lease holder's server and its status, if it was queried and responded.
    upstream: Option<(Upstream, UpstreamStatus)>,
    /// The positions of the local server, and of that one.
    position: Option<Position>,
    upstream_position: Option<Position>,
    exit: Option<Outcome>,
    problem: Option<Reason>,
    warning: Option<Problem>,
}

impl Snapshot {
    /// Returns the nodes that stream from this primary, ignoring the connections in `closed`.
    fn streaming_nodes(&self, closed: &[String]) -> impl Iterator<Item = &String> {
        let connections = self.connections.iter().map(|(connection, _)| connection);
        let replicas = connections
            .filter(|connection| connection.position().is_some() && !closed.contains(&connection.id));
        self.context
            .peers
            .iter()
            .filter(move |node| replicas.clone().any(|connection| connection.is_named(node)))
    }
}

impl Engine for PostgresqlEngine {
    type Settings = Postgresql;
    type Snapshot = Snapshot;

    const CAPABILITIES: Capabilities = Capabilities::POSTGRESQL;

    fn new(host: Rc<Host>) -> Self {
        Self {
            host,
            located: None,
            session: None,
            catalog_lock: catalog_lock::CatalogLock::default(),
            waiting: None,
            settings: Settings::default(),
            loaded_at: String::new(),
            reloaded_digest: None,
            overridden_setting: None,
            unresponsive_since: None,
            job_pending_since: None,
            is_start_unanswered: false,
            promoted_at: Instant::ZERO,
            upstream_check: upstream_check::UpstreamCheck::default(),
            warnings: None,
            slots: Slots::default(),
            checkpoints: primary::Checkpoints::default(),
            archive: archive::Archive::default(),
            archiving: None,
            resync: None,
            cleanup: None,
            discarded: Watcher::new(),
            is_pause_checked: false,
            overrides: hot_standby_limits::Overrides::default(),
            rejoin_check: rejoin_check::RejoinCheck::default(),
            timelines: None,
            timeline_choice: timeline_choice::TimelineChoice::default(),
            restore: restore_command::RestoreCommand::default(),
            wal_supply: wal_supply::WalSupply::new(),
        }
    }

    fn settings(kind: &ServiceKind) -> Option<&Postgresql> {
        if let ServiceKind::Postgresql(settings) = kind { Some(settings) } else { None }
    }

    async fn observe(
        &mut self,
        context: Context<Postgresql>,
    ) -> Result<(Snapshot, Observation), EngineError> {
        let (snapshot, observation) = self.observe_server(context).await?;
        self.discarded.update(&self.host, &snapshot.server.instance, &observation);
        Ok((snapshot, observation))
    }

    async fn observe_upstream(&mut self, snapshot: &mut Snapshot, node: &str) -> replication::Upstream {
        self.compare(snapshot, node).await
    }

    fn upstream_position(&self, snapshot: &Snapshot) -> Option<Position> {
        snapshot.upstream_position.clone()
    }

    fn describe(&self, snapshot: &Snapshot) -> Description {
        self.description(snapshot)
    }

    fn probe_login(&self, snapshot: &Snapshot) -> Job {
        let Some(postmaster) = snapshot.files.postmaster.clone() else {
            return failed_job(EngineError::no_session());
        };
        let owner = snapshot.server.instance.owner.clone();
        Box::pin(self.catalog_lock.clone().probe_login(postmaster, owner))
    }

    fn query_items(&self, snapshot: &Snapshot) -> Query {
        let postmaster = snapshot.files.postmaster.clone();
        let owner = snapshot.server.instance.owner.clone();
        let settings = snapshot.context.settings.clone();
        Box::pin(async move {
            let postmaster = postmaster.ok_or_else(|| EngineError::no_session().to_string())?;
            compared::query(&postmaster, &owner, &settings).await.map_err(|error| error.to_string())
        })
    }

    async fn ended(&mut self) {
        let Some((postmaster, session)) = &self.session else { return std::future::pending().await };
        // After a backend crash, the postmaster terminates all sessions and runs recovery.
        tokio::select! {
            _ = cgroup::wait_for_exit(*postmaster) => {}
            () = session.closed() => {}
        }
        self.session = None;
    }

    async fn store(&mut self, snapshot: &Snapshot, state: &PersistentState) -> Result<(), EngineError> {
        self.store_state(snapshot, state).await
    }

    fn start(
        &mut self,
        snapshot: &Snapshot,
        role: Role,
        upstream: Option<&str>,
        state: &PersistentState,
    ) -> Job {
        self.start_job(snapshot, role, upstream, state)
    }

    async fn follow(
        &mut self,
        snapshot: &Snapshot,
        upstream: Option<&str>,
        may_restart: bool,
        state: &PersistentState,
    ) -> ActionResult {
        self.follow_upstream(snapshot, upstream, may_restart, state).await
    }

    async fn prepare_promotion(&mut self, snapshot: &Snapshot) -> ActionResult {
        self.make_promotable(snapshot).await
    }

    async fn promote(&mut self, snapshot: &Snapshot, _: &PersistentState) -> ActionResult {
        self.request_promotion(snapshot).await
    }

    async fn lead(
        &mut self,
        snapshot: &Snapshot,
        disconnect: &[String],
        is_switchover_pending: bool,
        state: &PersistentState,
    ) -> ActionResult {
        self.maintain_primary(snapshot, disconnect, is_switchover_pending, state).await
    }

    async fn demote(&mut self, snapshot: &Snapshot, shutdown: Shutdown) -> ActionResult {
        self.shut_down(snapshot, shutdown).await
    }

    async fn stop(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        self.session = None;
        snapshot.server.stop(server::ShutdownMode::Fast).await
    }

    async fn kill(&mut self, snapshot: &Snapshot) {
        self.session = None;
        snapshot.server.send_kill(snapshot.files.postmaster.as_ref()).await;
    }

    async fn run_housekeeping(&mut self, snapshot: &Snapshot) {
        self.clean_up(snapshot);
        self.update_archive(snapshot).await;
        self.update_slots(snapshot).await;
        self.review_overrides(snapshot).await;
        self.update_rejoin_check(snapshot).await;
        self.update_warnings(snapshot).await;
    }

    fn rewind(&mut self, snapshot: &Snapshot, state: &PersistentState) -> Job {
        self.resync_job(snapshot, state, async |resync| resync.rewind().await)
    }

    fn clone_upstream(&mut self, snapshot: &Snapshot, state: &PersistentState) -> Job {
        self.resync_job(snapshot, state, async |resync| resync.base_backup().await)
    }

    fn install_clone(&mut self, _: &Snapshot, _: &PersistentState) -> Job {
        let Some(resync) = self.resync.clone() else {
            return failed_job(EngineError::Other("there is no clone to install".to_owned()));
        };
        Box::pin(async move { resync.install().await })
    }

    async fn clone_progress(&self, snapshot: &Snapshot) -> (u64, u64) {
        let Some(resync) = &self.resync else { return (0, 0) };
        let owner = snapshot.server.instance.owner.clone();
        let targets = resync.targets();
        let copied = self
            .host
            .reads
            .run(move || targets.iter().map(|target| owner.directory_size(target)).sum())
            .await;
        (copied, resync.bytes.get())
    }
}

/// Returns the systemd units that run these servers.
pub(crate) async fn units(databases: Vec<Postgresql>) -> Vec<String> {
    blocking::run(move || {
        databases
            .iter()
            .filter_map(|database| database.unit.clone().or_else(|| instance::unit(database)))
            .collect()
    })
    .await
}

/// Kills a server, and waits for it to exit.
pub(super) async fn kill(settings: &Postgresql, host: &Rc<Host>) -> Outcome {
    let database = settings.clone();
    let killed = async {
        let instance = blocking::run(move || Instance::find(&database)).await?;
        Server { instance, host: Rc::clone(host) }.kill().await
    };
    killed.await.map_or_else(|error| Outcome::Failed(error.to_string()), |()| Outcome::Done)
}
