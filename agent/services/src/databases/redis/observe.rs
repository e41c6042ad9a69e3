//! Observes the local Redis server and those of other nodes, and builds the status for the operator.

use std::io;
use std::time::Duration;

use agent_api::executor::protocol::Lag;
use agent_api::problem::DatabaseCause;
use agent_config::services::Redis;
use agent_core::replication::{
    Connection, Data, Dataset, Lock, Observation, Peer, PersistentState, PrimaryState, ReplicaState, Role,
    Server, WriteBlock,
};
use agent_kernel::clock;
use redis::RedisResult;
use tokio::time::timeout;

use super::conf::{self, Conf, DETACH_LINE, NO_PRIMARY};
use super::session::{self, Info, ReplicaInfo, Session};
use super::{RedisEngine, Snapshot, rdb};
use crate::databases::engine::{Context, Description, EngineError, Reason};
use crate::databases::owner::Owner;
use crate::databases::state_file;

/// Timeout for a response from another node's server.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a disconnected replica probes its primary, and the delay before the first probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The server's on-disk state.
struct DiskState {
    conf: Conf,
    state: Option<PersistentState>,
    /// The creation time of the RDB snapshot. Read only if the state has a time to compare it with.
    saved_at: Option<u64>,
    /// The reason why xbeat's `replicaof` line cannot be added to the configuration.
    problem: Option<Reason>,
}

impl DiskState {
    /// Reads the state, and makes sure that a server of the group starts detached. This may block.
    fn read(database: &Redis, owner: Option<Owner>, may_write: bool) -> io::Result<Self> {
        let mut conf =
            Conf::read_as(owner.map_or_else(|| conf::find_owner(database), Ok)?, &database.config)?;
        let state = state_file::read(&conf.owner, &conf.directory)?;
        let mut problem = None;
        if may_write && state.is_some() && !conf.starts_detached() {
            let error = conf.detach_on_start(&database.config).err();
            problem = error.map(|error| {
                Reason::new(
                    DatabaseCause::Misconfigured,
                    format!(
                        "{error}: add `{DETACH_LINE}` there, so that the server does not start as a primary"
                    ),
                )
            });
            conf = Conf::read_as(conf.owner, &database.config)?;
        }
        let header = state.as_ref().and_then(|state| state.alone_since).and_then(|_| {
            conf.owner.read_range(&conf.directory.join(&conf.snapshot), 0, rdb::RDB_HEADER).ok()
        });
        Ok(Self { saved_at: header.and_then(|header| rdb::snapshot_time(&header)), conf, state, problem })
    }
}

/// Returns whether a running server may have keys that did not come from the group.
fn may_have_own_data(snapshot: &Snapshot) -> bool {
    snapshot.info.as_ref().is_none_or(|info| info.has_data && !snapshot.replicates_from_peer(info))
}

impl RedisEngine {
    pub(super) async fn observe_server(
        &mut self,
        context: Context<Redis>,
    ) -> Result<(Snapshot, Observation), EngineError> {
        let database = context.settings.clone();
        let may_write = context.is_managed;
        let owner = self.owner.take().filter(|(known, _)| *known == database).map(|(_, owner)| owner);
        let DiskState { conf, state, saved_at, problem } =
            self.host.reads.run(move || DiskState::read(&database, owner, may_write)).await?;
        self.owner = Some((context.settings.clone(), conf.owner.clone()));
        let mut snapshot =
            Snapshot { context, conf, info: None, is_foreign: false, refusal: None, exit: None, problem };
        let server = self.query(&mut snapshot, saved_at).await;

        let is_stopped = matches!(server, Server::Stopped(_));
        snapshot.is_foreign = state.is_none() && !is_stopped && may_have_own_data(&snapshot);
        let is_primary = !is_stopped && self.was_primary(&snapshot);
        let observation = Observation {
            server,
            data: if is_primary { Data::Primary } else { Data::Replica },
            is_foreign: snapshot.is_foreign,
            stored: state,
            durable: snapshot.info.as_ref().map_or(0, |info| info.aof_size),
            commits: snapshot.info.as_ref().map_or(0, |info| info.changes),
            write_block: snapshot.info.as_ref().filter(|info| info.cannot_save).map(|_| WriteBlock::DiskFull),
            wall_clock: Duration::from_nanos(clock::wall_ns()).as_secs(),
            ..Observation::default()
        };
        Ok((snapshot, observation))
    }

    /// Returns whether the server was primary when it last responded, or most likely is.
    fn was_primary(&self, snapshot: &Snapshot) -> bool {
        match &self.last_info {
            Some(info) => !info.is_replica,
            None => snapshot.context.assumed_role != Some(Role::Replica),
        }
    }

    async fn query(&mut self, snapshot: &mut Snapshot, saved_at: Option<u64>) -> Server {
        let settings = &snapshot.context.settings;
        let error = match self.info(&snapshot.conf, settings.addresses.get(&snapshot.context.node)).await {
            Ok(info) => {
                let server = snapshot.classify(&info, saved_at);
                self.last_info = Some(info.clone());
                snapshot.info = Some(info);
                return server;
            }
            Err(error) => error,
        };
        if let Some((exit, hold)) = self.host.inspect(&settings.unit).await {
            self.last_info = None;
            snapshot.exit = Some(exit);
            return Server::Stopped(hold);
        }
        // A new executor must first learn which node holds the group.
        let has_role = self.last_info.is_some() || snapshot.context.assumed_role.is_some();
        snapshot.refusal =
            (has_role && session::is_refusal(&error)).then(|| session::explain(&settings.config, &error));
        if snapshot.refusal.is_none() {
            return Server::Unresponsive;
        }
        self.last_info.get_or_insert(Info {
            is_replica: snapshot.context.assumed_role == Some(Role::Replica),
            ..Info::default()
        });
        Server::Refusing
    }

    /// Runs `INFO`. The session is kept only on success.
    async fn info(&mut self, conf: &Conf, address: Option<&String>) -> RedisResult<Info> {
        if let Some(mut session) = self.session.take() {
            let info = async {
                session.update_masterauth(conf).await?;
                session.observe(conf).await
            };
            match info.await {
                // The server may still be up, with only the session closed.
                Err(error) if error.is_connection_dropped() => {}
                info => {
                    self.session = info.is_ok().then_some(session);
                    return info;
                }
            }
        }
        let mut session = Session::open(conf, address).await?;
        let info = session.observe(conf).await?;
        self.session = Some(session);
        Ok(info)
    }

    /// Finds out why a replica stays disconnected. Redis itself reports only that its link is down.
    pub(super) async fn diagnose_link(&mut self, snapshot: &mut Snapshot, primary: &str) {
        let Some(info) = &snapshot.info else { return };
        let file = snapshot.context.settings.config.display();
        if snapshot.is_foreign {
            snapshot.problem = Some(Reason::new(
                DatabaseCause::ForeignData,
                format!(
                    "the server of {file} has data that the group never had, so xbeat leaves it untouched: if it is not needed, run `{0} REPLICAOF NO ONE` there, then `{0} FLUSHALL`",
                    snapshot.conf.client_command()
                ),
            ));
            return;
        }
        if info.is_receiving() || info.sync_progress.is_some() {
            self.upstream_probe = None;
            return;
        }
        let (due_at, problem) = self.upstream_probe.get_or_insert((clock::now().after(PROBE_INTERVAL), None));
        if clock::now() >= *due_at {
            *due_at = clock::now().after(PROBE_INTERVAL);
            *problem = query_peer(&snapshot.context.settings, &snapshot.conf, primary).await.err().map(|error| {
                if session::is_wrong_password(&error) {
                    format!("the server of {primary} rejects its password: give `requirepass` in {file} the same value on all nodes")
                } else {
                    format!("it cannot connect to the server of {primary} ({error}): allow TCP port {} between the nodes", snapshot.conf.port)
                }
            });
        }
        let reason = problem.as_ref().map(|text| Reason::new(DatabaseCause::PrimaryInaccessible, text));
        snapshot.problem = reason.or(snapshot.problem.take());
    }
}

impl Snapshot {
    fn replicates_from_peer(&self, info: &Info) -> bool {
        info.is_replica && self.context.settings.addresses.values().any(|address| *address == info.primary.0)
    }

    /// Returns the nodes that are connected to this primary.
    fn connected_replicas<'a>(
        &'a self,
        info: &'a Info,
    ) -> impl Iterator<Item = (&'a String, &'a ReplicaInfo)> {
        let addresses =
            self.context.settings.addresses.iter().filter(|(node, _)| self.context.peers.contains(*node));
        addresses.filter_map(|(node, address)| {
            Some((node, info.replicas.iter().find(|replica| replica.address == *address)?))
        })
    }

    fn classify(&self, info: &Info, saved_at: Option<u64>) -> Server {
        if info.is_replica {
            return Server::Replica(ReplicaState {
                run: info.run_id.clone(),
                is_streaming: info.is_link_up && info.is_complete(),
                awaits_data: true,
                replayed: info.position,
                has_backlog: false,
                is_promotable: info.is_complete(),
                dataset: Dataset { saved_at, ..info.dataset() },
            });
        }
        if info.is_loading {
            return Server::Starting { is_replaying: false };
        }
        // A replica applies what it receives at once.
        let connections = self.connected_replicas(info).map(|(node, replica)| {
            let position = Some(replica.position);
            Connection {
                name: node.clone(),
                id: String::new(),
                is_streaming: replica.is_online,
                sent: position,
                flushed: position,
                replayed: position,
                lag: None,
            }
        });
        Server::Primary(PrimaryState {
            run: info.run_id.clone(),
            position: info.position,
            connections: connections.collect(),
            awaited_lock: info.is_paused.then_some(Lock::Table),
            ..PrimaryState::default()
        })
    }

    pub(super) fn description(&self) -> Description {
        let settings = &self.context.settings;
        let info = self.info.as_ref();
        let replica_lags = info.into_iter().flat_map(|info| {
            self.connected_replicas(info).map(|(node, replica)| (node.clone(), replica_lag(info, replica)))
        });
        // Without an append-only file, writes on a primary never wait for the disk. A promotion does.
        let needs_disk = info.is_none_or(|info| info.is_replica || info.is_append_only);
        Description {
            name: settings.config.clone(),
            unit: Some(settings.unit.clone()),
            is_unsafe_to_start: !self.conf.starts_detached(),
            exit: self.exit.clone(),
            disks: needs_disk.then(|| (self.conf.owner.clone(), vec![self.conf.directory.clone()])),
            problem: self
                .refusal
                .as_ref()
                .map(|text| Reason::new(DatabaseCause::LocalAccessDenied, text))
                .or_else(|| self.write_problem()),
            hint: self.problem.clone(),
            warnings: settings
                .addresses
                .get(&self.context.node)
                .and_then(|address| self.conf.problem(settings, address))
                .into_iter()
                .collect(),
            replica_lags: replica_lags.collect(),
            unblock_remedy: "end the pause with `CLIENT UNPAUSE`",
            transfer: info.and_then(|info| info.sync_progress),
            ..Description::default()
        }
    }

    fn write_problem(&self) -> Option<Reason> {
        let info = self.info.as_ref()?;
        let file = self.context.settings.config.display();
        if info.is_full && !info.is_replica {
            let text = format!(
                "the server of {file} has reached its `maxmemory`, and refuses writes: raise it on all nodes, or choose another `maxmemory-policy`"
            );
            return Some(Reason::new(DatabaseCause::MemoryFull, text));
        }
        info.cannot_save.then(|| {
            let text = format!("the server of {file} refuses writes, because it cannot save its data: free up space on its disk, and check its log");
            Reason::new(DatabaseCause::DiskFull, text)
        })
    }
}

fn replica_lag(primary: &Info, replica: &ReplicaInfo) -> Lag {
    let bytes = primary.position.saturating_sub(replica.position);
    Lag { bytes, time: if bytes > 0 { replica.age } else { Duration::ZERO }, transactions: None }
}

pub(super) async fn peer(settings: &Redis, conf: &Conf, node: &str) -> Peer {
    match query_peer(settings, conf, node).await {
        Ok(info) if info.is_loading => Peer::Unreachable,
        Ok(info) => {
            let has_group_source = info.primary.0 == NO_PRIMARY.0
                || settings.addresses.values().any(|address| *address == info.primary.0);
            Peer::Answers { dataset: info.dataset(), is_member: info.is_replica && has_group_source }
        }
        Err(error) if session::is_refusal(&error) => Peer::Refusing,
        Err(_) => Peer::Unreachable,
    }
}

/// Returns whether the server of `node` may be a replica with data, which a resync would overwrite.
pub(super) async fn would_resync(settings: &Redis, conf: &Conf, node: &str) -> bool {
    query_peer(settings, conf, node)
        .await
        .map_or_else(|error| session::is_refusal(&error), |info| info.has_data && info.is_replica)
}

async fn query_peer(settings: &Redis, conf: &Conf, node: &str) -> RedisResult<Info> {
    let address = settings.addresses.get(node).map_or_default(String::as_str);
    let query = async { Session::open_at(address, conf).await?.info().await };
    timeout(PEER_TIMEOUT, query)
        .await
        .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}
