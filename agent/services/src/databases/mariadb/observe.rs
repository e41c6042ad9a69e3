//! Observes the local server and its data directory, and builds the controller's `Observation`.

use std::rc::Rc;
use std::time::Duration;

use agent_config::services::Mariadb;
use agent_core::replication::{
    Connection, Data, Dataset, Observation, PersistentState, PrimaryState, Readiness, ReplicaState, Server,
    Wait, WriteBlock,
};
use agent_kernel::clock;

use super::activity::Activity;
use super::data_directory::{self, DiskState};
use super::info::{IoThread, ReplicaStatus, ServerInfo};
use super::instance::Instance;
use super::login::{self, Login};
use super::peer::{Peer, PeerState};
use super::replication_lag::LagEstimator;
use super::wire::{Session, WireError};
use super::{MariadbEngine, Snapshot, option_files};
use crate::databases::engine::{Context, EngineError};

/// Interval at which the instance is located again while the server is not running.
const LOCATE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the login file is reread.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of unapplied transactions for a switchover. A busy replica always has a few, and applies
/// this many in milliseconds.
const UNAPPLIED_MAX: u64 = 50;
/// Maximum lag for a switchover. Servers report lag in whole seconds, so a lag of 1 s may really be a
/// millisecond.
const LAG_MAX: Duration = Duration::from_secs(1);

impl MariadbEngine {
    pub(super) async fn observe_server(
        &mut self,
        context: Context<Mariadb>,
    ) -> Result<(Snapshot, Observation), EngineError> {
        let instance = self.locate(&context.settings, &context.node).await?;
        let reader = instance.clone();
        let files = self.host.reads.run(move || DiskState::read(&reader)).await?;
        // Read this first, so that the replica's position is never newer than the primary's.
        let peer = self.peer_state(&context, &instance).await;
        let mut snapshot = Snapshot {
            context,
            instance,
            files,
            info: None,
            refusal: None,
            exit: None,
            activity: Activity::default(),
            peer,
            has_upstream: false,
        };
        let server = self.query(&mut snapshot).await;
        self.update_lag(&snapshot);
        if matches!(server, Server::Stopped(_) | Server::Replica(_)) {
            self.donor = None;
        }
        let observation = Observation {
            server,
            data: snapshot.data(),
            is_foreign: snapshot.is_foreign(),
            stored: snapshot.stored_state(),
            durable: snapshot.info.as_ref().map_or(0, |info| info.applied),
            commits: snapshot.info.as_ref().map_or(0, |info| info.applied),
            position: snapshot.info.as_ref().map(|info| info.history.position()),
            write_block: snapshot.files.full_disk.as_ref().map(|_| WriteBlock::DiskFull),
            ..Observation::default()
        };
        Ok((snapshot, observation))
    }

    /// Locates the instance, and recovers from an interrupted directory swap. The result is cached, because
    /// it cannot change while the server is running.
    async fn locate(&mut self, database: &Mariadb, node: &str) -> Result<Instance, EngineError> {
        let now = clock::now();
        if let Some((known, found_at, instance)) = &self.located
            && known == database
            && instance.node == node
            && (self.process.is_some() || now < found_at.after(LOCATE_INTERVAL))
        {
            return Ok(instance.clone());
        }
        let instance = Instance { node: node.to_owned(), ..Instance::find(database).await? };
        super::server::Server { instance: instance.clone(), host: Rc::clone(&self.host) }
            .finish_swap()
            .await?;
        self.located = Some((database.clone(), now, instance.clone()));
        Ok(instance)
    }

    /// Returns the last known state of the other node's server, and starts polling it once the login is
    /// known.
    async fn peer_state(&mut self, context: &Context<Mariadb>, instance: &Instance) -> PeerState {
        let Some(host) = context.peers.first().and_then(|node| context.settings.addresses.get(node)) else {
            return PeerState::Unreachable;
        };
        self.peer.take_if(|peer| peer.login().host != *host);
        if self.peer.is_none() || clock::now() >= self.login_read_at.after(LOGIN_INTERVAL) {
            self.login_read_at = clock::now();
            match (Login::read(instance, host).await, &self.peer) {
                (Ok(login), Some(peer)) => peer.set_login(login),
                (Ok(login), None) => self.peer = Some(Peer::new(login)),
                // An editor may be replacing the file. A persistent error is reported by the inspection.
                (Err(_), Some(_)) => {}
                (Err(error), None) => return PeerState::Refused(error.to_string()),
            }
        }
        let Some(peer) = &self.peer else { return PeerState::Unreachable };
        peer.set_interval(context.interval);
        peer.state()
    }

    async fn query(&mut self, snapshot: &mut Snapshot) -> Server {
        let had_session = self.session.is_some();
        let mut result = self.query_once(snapshot).await;
        if had_session && matches!(result, Err(WireError::Connection(_) | WireError::Protocol)) {
            // The server may still be up, with only the session closed.
            result = self.query_once(snapshot).await;
        }
        let error = match result {
            Ok(server) => return server,
            Err(error) => error,
        };
        if let Some((exit, hold)) = self.host.inspect(&snapshot.instance.unit).await {
            self.process = None;
            snapshot.exit = Some(exit);
            return Server::Stopped(hold);
        }
        snapshot.refusal = error.is_refusal().then_some(error);
        if snapshot.refusal.is_some() { Server::Refusing } else { Server::Unresponsive }
    }

    async fn open_session(&mut self, snapshot: &Snapshot) -> Result<Session, WireError> {
        let (process, mut session) = login::open(&snapshot.instance).await?;
        if self.process == process {
            return Ok(session);
        }
        // A restarted server may have read other options.
        self.located = None;
        // AppArmor or a copied option file may have left it with the wrong `server_id`, which the GTID
        // comparison relies on.
        let instance = snapshot.instance.clone();
        let id = self.host.reads.run(move || option_files::local_server_id(&instance)).await?;
        if let Some(id) = id.filter(|_| snapshot.files.state.is_some())
            && session.row("SELECT @@GLOBAL.server_id AS id").await?.number("id") != Some(id)
        {
            session.run(&format!("SET GLOBAL server_id = {id}")).await?;
        }
        self.process = process;
        Ok(session)
    }

    /// Queries the server once. The session is kept only on success.
    async fn query_once(&mut self, snapshot: &mut Snapshot) -> Result<Server, WireError> {
        let mut session = match self.session.take().filter(Session::is_idle) {
            Some(session) => session,
            None => self.open_session(snapshot).await?,
        };
        let mut info = ServerInfo::query(&mut session).await?;
        self.replica.update(&mut info, self.process).await;
        let run = self.process.map_or_default(|process| process.to_string());
        let server = if snapshot.is_primary(&info) {
            let user = self.peer.as_ref().map_or_default(|peer| peer.login().user);
            snapshot.activity = Activity::query(&mut session, &user, &snapshot.instance.owner.name).await?;
            let replica =
                snapshot.streaming_replica(&info).filter(|_| snapshot.context.settings.max_lag.is_some());
            let lag = self.byte_lag.measure(&mut session, replica).await?;
            Server::Primary(PrimaryState {
                run,
                waiting: self.commit_wait(snapshot, &info).await,
                ..snapshot.primary_state(&info, lag)
            })
        } else {
            Server::Replica(replica_state(run, &info))
        };
        snapshot.info = Some(info);
        self.session = Some(session);
        Ok(server)
    }

    /// Returns what commits are waiting for, if anything, with a counter that changes when they make
    /// progress.
    async fn commit_wait(&self, snapshot: &Snapshot, info: &ServerInfo) -> Option<(Wait, u64)> {
        let activity = &snapshot.activity;
        if activity.awaits_replica {
            return Some((Wait::Standby, activity.completed_commits));
        }
        if !activity.is_committing {
            return None;
        }
        // A large transaction is a single commit, which makes progress as long as the binary log grows.
        let instance = snapshot.instance.clone();
        let length = self.host.reads.run(move || data_directory::newest_log_length(&instance)).await;
        Some((Wait::Disk, info.position.wrapping_add(length.unwrap_or_default())))
    }

    fn update_lag(&mut self, snapshot: &Snapshot) {
        let Some(info) = &snapshot.info else { return };
        if let Some(replica) = snapshot.streaming_replica(info) {
            self.lag_estimator.record(replica.applied, replica.position, replica.queried_at);
            self.lag_estimator
                .compare((replica.queried_at, replica.position), (info.queried_at, info.position));
        } else if info.is_streaming() {
            self.lag_estimator.record(info.applied, info.position, info.queried_at);
        } else {
            self.lag_estimator = LagEstimator::default();
        }
    }
}

fn replica_state(run: String, info: &ServerInfo) -> ReplicaState {
    let status = info.replica_status.as_ref();
    let is_applying = info.unapplied() > 0 && status.is_some_and(|status| status.is_applier_running);
    let cannot_connect = status.is_some_and(ReplicaStatus::cannot_connect);
    ReplicaState {
        run,
        is_streaming: info.is_streaming(),
        awaits_data: !is_applying && !cannot_connect,
        replayed: info.applied,
        has_backlog: info.unapplied() > UNAPPLIED_MAX,
        is_promotable: status.is_none_or(|status| status.apply_error.is_none()),
        dataset: Dataset::default(),
    }
}

impl Snapshot {
    /// Returns whether the server is the primary. A primary is read-only after every start, and still has its
    /// old source configured if it crashed just after its promotion.
    pub(super) fn is_primary(&self, info: &ServerInfo) -> bool {
        let is_role_unreliable = self.files.is_role_shared && self.has_peer_as_source(info);
        let was_primary = self.files.was_primary() && !is_role_unreliable;
        !info.is_read_only || was_primary && info.io_thread() == IoThread::Stopped
    }

    /// Returns whether the other node is configured as the server's source, connected or not.
    pub(super) fn has_peer_as_source(&self, info: &ServerInfo) -> bool {
        info.replica_status.as_ref().is_some_and(|status| {
            self.context.settings.addresses.values().any(|address| *address == status.host)
        })
    }

    pub(super) fn data(&self) -> Data {
        let is_primary = match &self.info {
            Some(info) => self.is_primary(info),
            None => self.files.settings.is_none_or(|settings| settings.is_primary),
        };
        match is_primary {
            _ if !self.files.has_data || self.files.is_new => Data::Absent,
            true => Data::Primary,
            false => Data::Replica,
        }
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.files.state.is_none() && self.data() != Data::Absent
    }

    /// Returns the stored state. The synchronous standbys come from the option file, except on a replica,
    /// where they are not written until promotion.
    fn stored_state(&self) -> Option<PersistentState> {
        let is_synchronous = self
            .files
            .settings
            .filter(|settings| settings.is_primary)
            .map_or(self.context.settings.synchronous, |settings| settings.is_semi_sync);
        let standbys = self.context.peers.iter().filter(|_| is_synchronous).cloned().collect();
        Some(PersistentState { standbys, ..self.files.state.clone()? })
    }

    /// Returns the status of the other node's server, if it is streaming from this primary.
    pub(super) fn streaming_replica(&self, primary: &ServerInfo) -> Option<&ServerInfo> {
        let replica = self.peer.info()?;
        let is_connected = self.activity.replica_session.is_some() && replica.is_streaming();
        let is_ahead =
            replica.history.has_errant_transactions(&primary.history) || replica.position > primary.position;
        (is_connected && !is_ahead).then_some(replica)
    }

    fn connections(
        &self,
        info: &ServerInfo,
        replica: Option<&ServerInfo>,
        lag: Option<u64>,
    ) -> Vec<Connection> {
        let name = self.context.peers.first().cloned().unwrap_or_default();
        let base =
            Connection { name, is_streaming: true, sent: Some(info.position), ..Connection::default() };
        // The ID changes whenever a commit completes unacknowledged. The replica may lack that commit, so it
        // must count as a new connection.
        let id = format!(
            "{} {}",
            self.activity.replica_session.unwrap_or_default(),
            self.activity.unacknowledged_commits
        );
        let replica = replica.map(|replica| Connection {
            id,
            flushed: Some(replica.position),
            replayed: Some(replica.applied),
            lag,
            ..base.clone()
        });
        // A commit waits for any one semi-sync client, so another program may acknowledge it instead of the
        // replica.
        let other = (self.activity.other_semi_sync_clients > 0).then(|| Connection {
            id: "another".to_owned(),
            flushed: Some(info.position),
            ..base
        });
        replica.into_iter().chain(other).collect()
    }

    fn primary_state(&self, info: &ServerInfo, lag: Option<u64>) -> PrimaryState {
        let replica = self.streaming_replica(info);
        let is_behind = replica.is_some_and(|replica| {
            let is_lagging = replica.replica_status.as_ref().is_some_and(|status| status.lag > LAG_MAX);
            replica.unapplied() > if is_lagging { 0 } else { UNAPPLIED_MAX }
        });
        let is_catching_up =
            replica.is_some_and(|replica| replica.sync_relay_log == option_files::CATCH_UP_SYNC_PERIOD);
        let is_sync_standby = info.is_semi_sync_source && info.is_lossless && !is_catching_up;
        PrimaryState {
            is_read_only: info.is_read_only,
            position: info.position,
            tip: info.history.tip(self.peer.info().map(|peer| &peer.history)),
            standbys: self.context.peers.iter().filter(|_| is_sync_standby).cloned().collect(),
            reads_settings: true,
            awaited_lock: self.activity.awaited_lock,
            connections: self.connections(info, replica, lag),
            readiness: if is_behind || self.activity.long_write.is_some() {
                Readiness::Busy
            } else {
                Readiness::Ready
            },
            ..PrimaryState::default()
        }
    }
}
