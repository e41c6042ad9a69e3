//! Implements the engine for MariaDB and MySQL.
//!
//! ```text
//! observe             builds the controller's observation of the local server
//! describe            builds the status shown to the operator
//! replication_lag     estimates the replica's lag and the failover time
//! binary_logs         measures that lag in bytes
//! primary             actions on a primary, including demotion
//! replica             actions on a replica, and its comparison with the primary
//! local_transactions  keeps a replica replicating after FLUSH, ANALYZE or OPTIMIZE
//! promotion           prepares a replica for promotion
//! relay_log           applies the relay log of a restarted MariaDB
//! rewind              rolls back a former primary's unacknowledged commits
//! clone               replaces the data with a clone of the primary
//! server              starts and stops the server
//! start_failure       reads whether a start has failed because of the data
//! inspection          finds settings and tables that would lose data or break replication
//! compared            lists what must be equal on the nodes
//! peer                polls the other node's server
//! statements          SQL statements that change the replication role
//! events              enables scheduled events after a promotion
//! info,               activity   query the replication status, and the sessions of a primary
//! schema,             version  list the user tables, and check the server version
//! history             compares GTID histories, using `gtid` (MariaDB) or `gtid_set` (MySQL)
//! instance            locates the server's files, socket and OS user
//! data_directory      reads the on-disk state
//! options             parses the user's option files
//! option_files        writes xbeat's option files, which determine the role at startup
//! login               connects to a server, using `wire` (protocol) and `auth` (password scrambles)
//! error_code          reports server errors without their message text
//! dialect             syntax differences between MariaDB and MySQL
//! ```
//!
//! A server always starts read-only, with replication stopped. Its option file determines what crash
//! recovery does with transactions that no other server has: a primary keeps them, and a replica
//! rolls them back.

mod activity;
mod auth;
mod binary_logs;
mod clone;
mod compared;
mod data_directory;
mod describe;
mod dialect;
mod error_code;
mod events;
mod gtid;
mod gtid_set;
mod history;
mod info;
pub(super) mod inspection;
mod instance;
mod local_transactions;
mod login;
mod observe;
mod option_files;
mod options;
mod peer;
mod primary;
mod promotion;
mod relay_log;
mod replica;
mod replication_lag;
mod rewind;
mod schema;
mod server;
mod start_failure;
mod statements;
mod version;
mod wire;

use std::rc::Rc;

use agent_config::services::{Mariadb, ServiceKind};
use agent_core::Instant;
use agent_core::replication::{
    Capabilities, Observation, PersistentState, Position, Progress, Role, Shutdown, Upstream,
};
use agent_kernel::cgroup;
use futures_util::future::OptionFuture;
use nix::unistd::Pid;
use tracing::warn;

use super::discarded::Watcher;
use super::engine::{ActionResult, Context, Description, Engine, EngineError, Job};
use super::host::{Host, Task};
use super::items::Query;
use crate::sequence::Outcome;
use activity::Activity;
use clone::Donor;
use data_directory::DiskState;
use info::ServerInfo;
use inspection::Inspector;
use instance::Instance;
use option_files::StartupRole;
use peer::{Peer, PeerState};
use replica::ReplicaTracker;
use replication_lag::LagEstimator;
use server::Server;
use wire::{Session, WireError};

pub(super) struct MariadbEngine {
    host: Rc<Host>,
    /// The cached instance, with the configuration it was located from and the time of the lookup.
    located: Option<(Mariadb, Instant, Instance)>,
    session: Option<Session>,
    /// The process of the server that responded last.
    process: Option<Pid>,
    peer: Option<Peer>,
    login_read_at: Instant,
    replica: ReplicaTracker,
    /// The task that enables a new primary's events and removes its old replication source.
    post_promotion: Option<Task<()>>,
    /// The progress of clones that this node receives.
    clone_tracker: Rc<clone::CloneTracker>,
    /// The physical backup that this node is sending.
    donor: Option<Donor>,
    /// The session whose long-running statement delayed a switchover.
    blocking_write: Option<u64>,
    /// The lag of the replica, whichever node it runs on.
    lag_estimator: LagEstimator,
    byte_lag: binary_logs::ByteLag,
    local_transactions: local_transactions::Review,
    inspector: Inspector,
    /// The task that removes what clones have left. `None` if that is due.
    cleanup: Option<Task<()>>,
    discarded: Watcher<Instance>,
}

pub(super) struct Snapshot {
    context: Context<Mariadb>,
    instance: Instance,
    files: DiskState,
    info: Option<ServerInfo>,
    /// The error with which a running server rejects xbeat.
    refusal: Option<WireError>,
    exit: Option<Outcome>,
    activity: Activity,
    peer: PeerState,
    /// Set if the other node is the lease holder.
    has_upstream: bool,
}

impl MariadbEngine {
    fn session(&mut self) -> Result<&mut Session, EngineError> {
        self.session.as_mut().ok_or_else(EngineError::no_session)
    }

    fn server(&self, snapshot: &Snapshot) -> Server {
        Server { instance: snapshot.instance.clone(), host: Rc::clone(&self.host) }
    }

    /// Wraps a rewind or a clone from the other node in a job.
    fn resync_job(
        &mut self,
        snapshot: &Snapshot,
        work: impl AsyncFnOnce(Server, login::Login) -> Result<(), EngineError> + 'static,
    ) -> Job {
        self.session = None;
        self.replica = ReplicaTracker::default();
        self.cleanup = None;
        let server = self.server(snapshot);
        let login = self.peer.as_ref().map(Peer::login);
        Box::pin(async move { work(server, login.ok_or_else(EngineError::no_session)?).await })
    }
}

impl Engine for MariadbEngine {
    type Settings = Mariadb;
    type Snapshot = Snapshot;

    const CAPABILITIES: Capabilities = Capabilities::MARIADB;

    fn new(host: Rc<Host>) -> Self {
        Self {
            host,
            located: None,
            session: None,
            process: None,
            peer: None,
            replica: ReplicaTracker::default(),
            post_promotion: None,
            clone_tracker: Rc::default(),
            donor: None,
            blocking_write: None,
            login_read_at: Instant::ZERO,
            lag_estimator: LagEstimator::default(),
            byte_lag: binary_logs::ByteLag::default(),
            local_transactions: local_transactions::Review::default(),
            inspector: Inspector::default(),
            cleanup: None,
            discarded: Watcher::new(),
        }
    }

    fn settings(kind: &ServiceKind) -> Option<&Mariadb> {
        if let ServiceKind::Mariadb(settings) = kind { Some(settings) } else { None }
    }

    async fn observe(&mut self, context: Context<Mariadb>) -> Result<(Snapshot, Observation), EngineError> {
        let (snapshot, observation) = self.observe_server(context).await?;
        self.discarded.update(&self.host, &snapshot.instance, &observation);
        if let Some(peer) = &self.peer {
            peer.update(&observation);
        }
        Ok((snapshot, observation))
    }

    async fn observe_upstream(&mut self, snapshot: &mut Snapshot, _: &str) -> Upstream {
        snapshot.has_upstream = true;
        if self.local_transactions.is_excused(snapshot) {
            return Upstream::Unknown;
        }
        self.replica.compare(snapshot)
    }

    fn upstream_position(&self, snapshot: &Snapshot) -> Option<Position> {
        let local = snapshot.info.as_ref().map(|info| &info.history);
        snapshot.peer.primary().map(|primary| primary.history.position_beside(local))
    }

    fn describe(&self, snapshot: &Snapshot) -> Description {
        self.description(snapshot)
    }

    fn probe_login(&self, snapshot: &Snapshot) -> Job {
        let instance = snapshot.instance.clone();
        Box::pin(async move {
            let (_, session) = login::open(&instance).await.map_err(WireError::into_login_error)?;
            session.close().await;
            Ok(())
        })
    }

    fn query_items(&self, snapshot: &Snapshot) -> Query {
        let instance = snapshot.instance.clone();
        Box::pin(async move { compared::query(&instance).await.map_err(|error| error.to_string()) })
    }

    async fn ended(&mut self) {
        let Some(process) = self.process else { return std::future::pending().await };
        tokio::select! {
            _ = cgroup::wait_for_exit(process) => {
                self.session = None;
                self.process = None;
            }
            // A restarted primary admits no client until this replica has reconnected.
            Some(()) = OptionFuture::from(self.peer.as_ref().map(Peer::primary_changed)) => {}
        }
    }

    async fn store(&mut self, snapshot: &Snapshot, state: &PersistentState) -> Result<(), EngineError> {
        self.store_state(snapshot, state).await
    }

    fn start(&mut self, snapshot: &Snapshot, role: Role, _: Option<&str>, state: &PersistentState) -> Job {
        let settings = match role {
            Role::Primary => StartupRole::primary(state),
            Role::Replica => StartupRole::REPLICA,
        };
        let server = self.server(snapshot);
        Box::pin(async move { server.start(settings).await })
    }

    async fn follow(
        &mut self,
        snapshot: &Snapshot,
        upstream: Option<&str>,
        may_restart: bool,
        state: &PersistentState,
    ) -> ActionResult {
        if self.local_transactions.resolve_own(snapshot, state.is_ahead).await == Progress::Pending {
            return Ok(Progress::Pending);
        }
        self.follow_upstream(snapshot, upstream.is_some(), may_restart, state).await
    }

    async fn prepare_promotion(&mut self, snapshot: &Snapshot) -> ActionResult {
        self.drain_relay_log(snapshot).await
    }

    async fn promote(&mut self, snapshot: &Snapshot, state: &PersistentState) -> ActionResult {
        self.server(snapshot).write_options(StartupRole::primary(state)).await?;
        self.make_writable(snapshot, state).await
    }

    /// Ignores `disconnect`: the server cannot close a replica's connection any sooner than the controller
    /// stops counting it.
    async fn lead(
        &mut self,
        snapshot: &Snapshot,
        _: &[String],
        is_switchover_pending: bool,
        state: &PersistentState,
    ) -> ActionResult {
        self.blocking_write = snapshot
            .activity
            .long_write
            .filter(|id| is_switchover_pending || self.blocking_write == Some(*id));
        self.maintain_primary(snapshot, state).await
    }

    async fn stop_writes(&mut self, snapshot: &Snapshot) -> ActionResult {
        self.make_read_only(snapshot).await
    }

    async fn resume_writes(&mut self, snapshot: &Snapshot, state: &PersistentState) -> ActionResult {
        self.make_writable(snapshot, state).await
    }

    async fn demote(&mut self, snapshot: &Snapshot, _: Shutdown) -> ActionResult {
        self.step_down(snapshot).await
    }

    async fn stop(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        self.session = None;
        self.server(snapshot).stop().await
    }

    async fn kill(&mut self, snapshot: &Snapshot) {
        self.session = None;
        self.host.kill(&snapshot.instance.unit).await;
    }

    async fn run_housekeeping(&mut self, snapshot: &Snapshot) {
        if let Some(info) = &snapshot.info {
            let server = self.server(snapshot);
            self.cleanup.get_or_insert_with(|| {
                Task::spawn(async {
                    if let Err(error) = clone::remove_leftovers(server).await {
                        warn!("cannot remove what a clone has left: {error}");
                    }
                })
            });
            self.inspector.update(
                &snapshot.context.settings,
                &snapshot.instance,
                (self.process, info.is_read_only),
            );
        }
    }

    fn rewind(&mut self, snapshot: &Snapshot, _: &PersistentState) -> Job {
        self.resync_job(snapshot, async |server, login| rewind::rewind(&server, &login).await)
    }

    fn clone_upstream(&mut self, snapshot: &Snapshot, _: &PersistentState) -> Job {
        let tracker = Rc::clone(&self.clone_tracker);
        let route = clone::route(&snapshot.context);
        self.resync_job(snapshot, async move |server, login| {
            clone::create(&server, &login, route, &tracker).await
        })
    }

    fn install_clone(&mut self, snapshot: &Snapshot, state: &PersistentState) -> Job {
        let server = self.server(snapshot);
        let state = state.clone();
        Box::pin(async move { clone::install(&server, state).await })
    }

    async fn clone_progress(&self, _: &Snapshot) -> (u64, u64) {
        self.clone_tracker.progress()
    }
}
