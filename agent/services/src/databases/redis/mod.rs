//! Redis: checks the server of this node again and again, and carries out the next step.
//!
//! ```text
//! installed where packages put the server
//! conf      how to reach the server, from its own configuration; tls: over TLS
//! server    asks the server, and makes it follow or lead
//! restarted whether another node has newer data than a server that was restarted
//! act       carries out the next step
//! ```
//!
//! A server that was restarted may have read an old snapshot, or have no data. So each starts as a replica of nobody, follows only
//! the node that has the group, and does not become primary while another node has newer data.

mod act;
mod conf;
mod installed;
mod restarted;
mod server;
mod tls;

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::Problem;
use agent_config::services::{Redis, ServiceKind};
use agent_core::Instant;
use agent_core::copies::{self, Connection, Data, Following, Role, Seen, Source, Standing, Step, Successors};
use agent_kernel::clock;
use nix::unistd::Pid;
use redis::RedisResult;
use tracing::warn;

pub use self::conf::Conf;
use self::conf::FOLLOWS_NOBODY;
pub use self::installed::installed;
pub(crate) use self::installed::settle;
use self::restarted::Comparison;
use self::server::{Info, Session};
use super::driver::{Channel, Driven, Look, PAUSE, RETRY, SOON};
use super::kept::Kept;
use super::owner::Owner;
use super::{Life, Status, Wishes};
use crate::kinds::systemd::Systemd;
use crate::sequence::{Halt, Halted, Outcome};
use crate::tools::blocking;
use agent_api::executor::protocol::{Commits, Follower, Lag, Replication, ReplicationRole};

/// How long to wait for replicas. They answer sooner, unless they are behind.
const ANSWER: Duration = Duration::from_millis(100);

pub(crate) struct Keeper {
    channel: Channel,
    systemd: Rc<Systemd>,
    /// Whose the server with these settings is. That changes only while it does not run.
    owner: Option<(Redis, Owner)>,
    session: Option<Session>,
    /// The process of the server that answered last. `known`: what it said.
    process: Option<Pid>,
    known: Option<Info>,
    /// The note beside the server's data. `None` if they were never in the group.
    kept: Option<Kept>,
    /// The state of a primary; `None` for a replica.
    primary: Option<copies::Primary>,
    /// The successors of a primary that became a replica, until another node has the group.
    last_successors: Successors,
    started_at: Instant,
    /// When a replica last followed the server here.
    followed_at: Option<Instant>,
    /// The last comparison after a restart, until some node is primary.
    comparison: Comparison,
    /// When the replica next probes its primary, while it is disconnected.
    probe_at: Option<Instant>,
    /// Why that probe failed.
    upstream_error: Option<String>,
    /// What the server waits for, if somebody else has stopped it.
    halted: Option<Halted>,
    next_start: Instant,
    /// Why the last start has failed, until the server answers.
    start_failure: Option<String>,
    /// Whether others may start the server, as systemd was last told.
    may_start: Option<bool>,
    /// What prevents the server from taking its role, and what to do.
    obstacle: Option<String>,
}

/// Everything that one check has found.
pub(super) struct Here {
    wishes: Wishes,
    settings: Redis,
    conf: Conf,
    server: Server,
}

enum Server {
    /// The server is stopped. The outcome says why, as that of a check would.
    Stopped(Outcome),
    /// The server is starting, reading its data, or hangs.
    Silent,
    /// The server is alive, but refuses xbeat. `Info` is what was last known about it.
    Refuses(Info),
    Runs(Info),
}

impl Keeper {
    pub(super) fn new(channel: Channel, systemd: Rc<Systemd>) -> Self {
        Self {
            channel,
            systemd,
            owner: None,
            session: None,
            process: None,
            known: None,
            kept: None,
            primary: None,
            last_successors: Successors::default(),
            started_at: clock::now(),
            followed_at: None,
            comparison: Comparison::Newest,
            probe_at: None,
            upstream_error: None,
            halted: None,
            next_start: Instant::ZERO,
            start_failure: None,
            may_start: None,
            obstacle: None,
        }
    }

    async fn ask_server(&mut self, wishes: &Wishes, settings: &Redis, conf: &Conf) -> Server {
        match self.ask(conf, settings.addresses.get(&wishes.node)).await {
            Ok(info) => {
                (self.process, self.halted, self.known) = (info.process, None, Some(info.clone()));
                self.start_failure = None;
                self.allow_starts(settings, conf);
                if info.is_loading && !info.is_replica { Server::Silent } else { Server::Runs(info) }
            }
            Err(error) => {
                let outcome = self.systemd.monitor(&settings.unit).await;
                if outcome != Outcome::Done {
                    (self.process, self.known) = (None, None);
                    // Nobody else can start the server again.
                    let is_final = self.may_start == Some(false) && outcome == Outcome::Halted(Halt::Return);
                    return Server::Stopped(if is_final { Outcome::NotRunning } else { outcome });
                }
                // An executor that is restarted while the server runs must first hear which node has the group.
                let is_unsaid = wishes.role() == Role::Any && holder(wishes).is_none();
                if !server::is_refusal(&error) || self.known.is_none() && is_unsaid {
                    return Server::Silent;
                }
                self.obstacle = Some(server::explain(&settings.config, &error));
                let is_replica = wishes.role() != Role::Any || holder(wishes) != Some(&wishes.node);
                let guess = || Info { is_replica, ..Info::default() };
                Server::Refuses(self.known.get_or_insert_with(guess).clone())
            }
        }
    }

    /// The scripts of its package may start the server again, unless it would take itself for the primary.
    fn allow_starts(&mut self, settings: &Redis, conf: &Conf) {
        let may_start = conf.follows_nobody() || self.systemd.in_maintenance();
        if self.may_start.replace(may_start) != Some(may_start) {
            self.systemd.allow(&settings.unit, may_start);
        }
    }

    async fn ask(&mut self, conf: &Conf, address: Option<&String>) -> RedisResult<Info> {
        if let Some(mut session) = self.session.take() {
            let info = async {
                session.know_password(conf).await?;
                session.info(ANSWER).await
            };
            match info.await {
                // Somebody has ended the server.
                Err(error) if error.is_connection_dropped() => {}
                info => {
                    self.session = info.is_ok().then_some(session);
                    return info;
                }
            }
        }
        let mut session = Session::open(conf, address).await?;
        let info = session.info(ANSWER).await?;
        self.session = Some(session);
        Ok(info)
    }

    /// Finds out who may take over from a primary.
    fn review(&mut self, here: &Here) {
        if here.wishes.is_taken() {
            self.comparison = Comparison::Newest;
        }
        let Some(info) = here.info() else { return };
        if info.cannot_save {
            self.obstacle = Some(format!(
                "the server of {} cannot save its data, and refuses writes for that: make room on its disk, and look at its log",
                here.settings.config.display()
            ));
        }
        if info.is_full && !info.is_replica {
            self.obstacle = Some(format!(
                "the server of {} has used up its `maxmemory`, and refuses writes: raise that on all nodes, or choose another `maxmemory-policy`",
                here.settings.config.display()
            ));
        }
        if let Some(error) =
            self.upstream_error.as_ref().filter(|_| here.primary().is_some() && !info.is_receiving())
        {
            self.obstacle = Some(error.clone());
        }
        if self.is_strange(here, info) && here.wishes.role() == Role::Replica {
            self.obstacle = Some(format!(
                "the server of {} has data that the group never had, and is not touched: if nobody needs them, run `{1} REPLICAOF NO ONE` there, then `{1} FLUSHALL`",
                here.settings.config.display(),
                here.conf.client()
            ));
        }
        if let Comparison::Pending(node) = &self.comparison {
            self.obstacle = Some(format!(
                "its server was restarted, and waits for that of {node}, which may have newer data. Start that server; or, to discard its data, stop xbeat on {node}"
            ));
        }
        if here.wishes.others().any(|node| here.follower(node, info).is_some()) {
            self.followed_at = Some(clock::now());
        }
        let kept = self.kept.as_ref().filter(|_| here.leads(info));
        // Until an agent has sent the name of this node, its own server would count as a lost replica.
        let (Some(kept), Some(surroundings)) = (kept, &here.wishes.surroundings) else {
            // A primary that is about to be demoted still needs to know its successors.
            self.primary.take_if(|_| info.is_replica);
            return;
        };
        let nobody = BTreeSet::new();
        let Kept { successors, last_number, .. } = kept;
        let new = || copies::Primary::new(successors, *last_number, here.wishes.others(), &nobody);
        let primary = self.primary.get_or_insert_with(new);
        primary.review(&here.standing(info), &here.wishes.around(surroundings), &nobody, clock::now());
    }

    /// Whether the server has data that were never in the group. They may also come from a server that belongs to no node.
    fn is_strange(&self, here: &Here, info: &Info) -> bool {
        let (source, _) = &info.source;
        let is_copy = info.is_replica && here.settings.addresses.values().any(|address| address == source);
        self.kept.is_none() && info.has_data && !is_copy
    }

    /// Whether a primary already started as one. It may have read an old snapshot, or have no data.
    fn is_unproven(&self, info: &Info) -> bool {
        !info.is_replica && self.kept.as_ref().is_some_and(|kept| kept.run != info.run)
    }

    /// Reports the state of the server.
    fn tell(&mut self, here: &Here) {
        let is_replica = here.info().is_some_and(|info| info.is_replica);
        if here.wishes.is_taken() {
            self.last_successors = Successors::default();
        }
        let kept = self.kept.as_ref().map(|kept| &kept.successors);
        let successors = match (&self.primary, here.wishes.role()) {
            (Some(primary), _) => primary.successors(),
            (None, Role::Any | Role::Primary) if !is_replica => kept.unwrap_or(&self.last_successors),
            (None, _) => &self.last_successors,
        };
        let status = Status {
            number: here.wishes.number,
            replication: Some(Replication {
                role: here.role(),
                obstacle: self.start_failure.clone().or_else(|| self.obstacle.clone()),
                newest_age: None,
            }),
            successors: successors.clone(),
            unit: Some(here.settings.unit.clone()),
            server: self.life(here),
            failure: None,
            is_excused: here.info().is_some_and(|info| self.is_needed(here, info)),
            caveats: here.caveat().into_iter().collect(),
            comes_last: here.info().is_some_and(|info| info.cannot_save),
            must_prepare: false,
            is_outdated: matches!(self.comparison, Comparison::Outdated(_)),
            has_caught_up: false,
        };
        let has_everything = here.info().is_some_and(|info| info.follows && info.copied.is_none());
        self.channel.publish(status, has_everything);
    }

    /// Whether the server takes writes for the group.
    fn life(&self, here: &Here) -> Life {
        let is_strange = self.kept.is_none() && here.wishes.role() == Role::Replica;
        match &here.server {
            Server::Stopped(outcome) => Life::Stopped(outcome.clone()),
            Server::Silent => Life::Silent,
            Server::Runs(info) if is_strange || self.is_unproven(info) => Life::Replica,
            Server::Runs(info) | Server::Refuses(info) if info.is_replica => Life::Replica,
            Server::Runs(_) | Server::Refuses(_) => Life::Primary,
        }
    }

    /// Whether the server had all data until the primary's server was gone. Then nobody can do better.
    fn is_needed(&self, here: &Here, info: &Info) -> bool {
        let had_all = self.kept.as_ref().is_some_and(|kept| kept.run == info.run);
        here.wishes.role() == Role::Replica && info.is_replica && had_all && !info.follows
    }

    /// The state of the server, as the decisions know it. Redis copies data itself, so a replica is always well, and a server that starts follows nobody.
    fn judge(&self, here: &Here) -> Seen {
        let data = |info: &Info| if info.is_replica { Data::OfReplica } else { Data::OfPrimary };
        let (server, is_known) = match &here.server {
            Server::Stopped(_) => (copies::Server::Stopped(Data::OfReplica), true),
            Server::Silent => (copies::Server::Silent(Data::OfReplica), true),
            Server::Refuses(info) => (copies::Server::Closed(data(info)), self.kept.is_some()),
            // Its data are compared with those of the others before it is promoted.
            Server::Runs(info) if info.is_replica || self.is_unproven(info) => {
                (copies::Server::Replica(Following::Well), !self.is_strange(here, info))
            }
            Server::Runs(info) => (copies::Server::Primary, !self.is_strange(here, info)),
        };
        Seen { server, source: Source::Unknown, is_known }
    }
}

impl Driven for Keeper {
    type Here = Here;

    fn channel(&mut self) -> &mut Channel {
        &mut self.channel
    }

    async fn look(&mut self, wishes: Wishes) -> Result<Look<Here>, String> {
        let ServiceKind::Redis(settings) = wishes.settings.clone() else { return Ok(Look::Again(PAUSE)) };
        let (database, may_write) = (settings.clone(), wishes.role() != Role::Any);
        let owner = self.owner.take().filter(|(of, _)| *of == settings).map(|(_, owner)| owner);
        let read = blocking::run(move || read(&database, owner, may_write)).await;
        let (conf, kept, obstacle) = read.map_err(|error| error.to_string())?;
        self.owner = Some((settings.clone(), conf.owner.clone()));
        if self.kept.is_none() {
            self.kept = kept;
        }
        self.obstacle = obstacle;
        let server = self.ask_server(&wishes, &settings, &conf).await;
        let here = Here { wishes, settings, conf, server };
        self.review(&here);
        let seen = self.judge(&here);
        Ok(Look::Done(here, seen))
    }

    async fn report(&mut self, here: &Here, _: Seen) {
        self.tell(here);
    }

    async fn carry_out(&mut self, step: Step, here: &Here, seen: Seen) -> Result<Duration, String> {
        self.act(step, here, seen).await
    }

    fn note_failure(&mut self, here: &Here, error: String) {
        self.session = None;
        warn!("{}: {error}", here.settings.config.display());
    }

    fn successors(&self) -> Successors {
        Successors::default()
    }

    fn process(&self) -> Option<Pid> {
        self.process
    }

    fn forget_process(&mut self) {
        (self.session, self.process, self.known, self.owner) = (None, None, None, None);
    }
}

impl Here {
    /// The newest edition that a majority has on disk.
    fn written(&self) -> u32 {
        self.wishes.surroundings.as_ref().map_or(0, |it| it.written)
    }

    /// Why clients or other nodes cannot connect.
    fn caveat(&self) -> Option<Problem> {
        let address = self.settings.addresses.get(&self.wishes.node)?;
        self.conf.problem(&self.settings, address)
    }

    fn info(&self) -> Option<&Info> {
        match &self.server {
            Server::Runs(info) | Server::Refuses(info) => Some(info),
            Server::Stopped(_) | Server::Silent => None,
        }
    }

    fn is_dead(&self, node: &str) -> bool {
        self.wishes.surroundings.as_ref().is_some_and(|it| it.dead.contains(node))
    }

    /// Whether the server is a primary, and may be one.
    const fn leads(&self, info: &Info) -> bool {
        !info.is_replica && matches!(self.wishes.role(), Role::Primary | Role::Any)
    }

    /// What the server says as a primary. A server that refuses xbeat does not say who follows.
    fn standing(&self, info: &Info) -> Standing {
        let answers = matches!(self.server, Server::Runs(_));
        let connections = answers.then(|| self.connections(info));
        Standing { position: info.position, connections, ..Standing::default() }
    }

    fn connections(&self, info: &Info) -> Vec<Connection> {
        let connection = |node: &String| {
            let found = self.follower(node, info)?;
            // The server counts what it has sent. A replica processes that at once.
            let position = Some(found.position);
            Some(Connection {
                node: node.clone(),
                id: String::new(),
                is_streaming: found.is_online,
                sent: position,
                flushed: position,
                replayed: position,
            })
        };
        self.wishes.others().filter_map(connection).collect()
    }

    /// The node that this server should follow. A server on any other node may have lost its data, or have somebody else's.
    fn primary(&self) -> Option<&String> {
        let is_other = |holder: &&String| **holder != self.wishes.node && !self.is_dead(holder);
        holder(&self.wishes).filter(is_other).filter(|_| self.wishes.role() == Role::Replica)
    }

    /// The server on another node, if it gets the data of this one.
    fn follower<'a>(&self, node: &str, info: &'a Info) -> Option<&'a server::Follower> {
        let address = self.settings.addresses.get(node)?;
        info.replicas.iter().find(|it| it.address == *address && !self.is_dead(node))
    }

    fn role(&self) -> ReplicationRole {
        let Some(info) = self.info() else { return ReplicationRole::Stopped };
        if !info.is_replica {
            let follower = |node: &String| {
                let found = self.follower(node, info).filter(|it| it.is_online)?;
                let bytes = info.position.saturating_sub(found.position);
                let time = if bytes > 0 { found.age } else { Duration::ZERO };
                Some(Follower { node: node.clone(), lag: Lag { bytes, time, transactions: None } })
            };
            let followers = self.wishes.others().filter_map(follower).collect();
            return ReplicationRole::Primary { followers, commits: Commits::Local };
        }
        let from = self.primary().cloned();
        match (info.copied, from) {
            (Some((done_bytes, total_bytes)), Some(from)) => {
                ReplicationRole::Copying { from, done_bytes, total_bytes }
            }
            // A replica cannot tell how far it is behind. The report of the primary counts.
            (_, from) => ReplicationRole::Replica {
                lag: info.follows.then_some(Lag::default()),
                follows: from.filter(|_| info.follows),
            },
        }
    }
}

/// The node that has the group, or had it last.
fn holder(wishes: &Wishes) -> Option<&String> {
    wishes.surroundings.as_ref()?.holder.as_ref()
}

/// Reads the server's configuration, and the note beside its data. The server of a group must follow nobody after its start. Returns
/// also what prevents that from being written. The main loop must not call this.
fn read(
    database: &Redis,
    owner: Option<Owner>,
    may_write: bool,
) -> io::Result<(Conf, Option<Kept>, Option<String>)> {
    let (file, owner) = (&database.config, owner.map_or_else(|| conf::owner(database), Ok)?);
    let conf = Conf::read_as(owner, file)?;
    let kept = Kept::read(&conf.owner, &conf.directory)?;
    if !may_write || kept.is_none() || conf.follows_nobody() {
        return Ok((conf, kept, None));
    }
    let obstacle = conf.follow_nobody(file).err().map(|error| {
        format!(
            "{error}: write `{FOLLOWS_NOBODY}` there, so that no server that starts takes itself for the primary"
        )
    });
    Ok((Conf::read_as(conf.owner, file)?, kept, obstacle))
}
