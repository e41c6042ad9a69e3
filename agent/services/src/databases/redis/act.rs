//! Carries out the next step.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use agent_core::ServicesOrder;
use agent_core::copies::{Farewell, Primary, Role, Seen, Step, Successors};
use agent_kernel::clock;
use redis::{ErrorKind, RedisResult};
use tokio::time::timeout;
use tracing::info;

use super::conf::NOBODY;
use super::restarted::{self, Comparison, Peer};
use super::server::{Info, Session, is_refusal};
use super::{ANSWER, Here, Keeper, PAUSE, RETRY, SOON, Server};
use crate::databases::Wishes;
use crate::databases::kept::Kept;
use crate::sequence::{Action, Halted, Outcome};
use crate::tools::blocking;

/// Timeout for a reply from another node's server.
const NEIGHBOUR: Duration = Duration::from_secs(1);
/// Time between a disconnected replica's probes of its primary, and before the first.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Grace period after a replica was last connected: its node may only be partitioned, so a restarted primary waits for it.
const CUT_OFF: Duration = Duration::from_secs(15);
/// Grace period after the executor's start: a node that is down may still be booting after the same power failure.
const BOOT: Duration = Duration::from_secs(60);

impl Keeper {
    /// Carries out the next step. Returns when to check again.
    pub(super) async fn act(&mut self, step: Step, here: &Here, seen: Seen) -> Result<Duration, String> {
        match (step, &here.server) {
            // A server that reads its data takes no orders.
            (_, Server::Silent) => Ok(SOON),
            (Step::Wait, Server::Runs(info)) => self.wait(here, info, seen).await,
            (Step::Start, _) => self.start_primary(here).await,
            (Step::StartAsReplica, Server::Stopped(outcome)) => self.start(here, outcome).await,
            (Step::Promote, Server::Runs(info)) => self.promote(here, info).await,
            (Step::Promote, Server::Refuses(_)) => {
                let obstacle = self.obstacle.clone().unwrap_or_default();
                self.channel.fail(&here.wishes, Outcome::Failed(obstacle));
                Ok(PAUSE)
            }
            (Step::Demote, Server::Runs(info)) => self.demote(here, info).await,
            (Step::Demote, Server::Refuses(_)) => {
                // The server starts again as a replica, with the password from its file.
                self.systemd.stop(&here.settings.unit).await;
                Ok(PAUSE)
            }
            (
                Step::Wait
                | Step::Refuse
                | Step::StartAsReplica
                | Step::Promote
                | Step::Demote
                | Step::Rewind
                | Step::Copy,
                Server::Stopped(_) | Server::Refuses(_) | Server::Runs(_),
            ) => Ok(PAUSE),
        }
    }

    /// Looks after a server in its role.
    async fn wait(&mut self, here: &Here, info: &Info, seen: Seen) -> Result<Duration, String> {
        match here.wishes.role() {
            Role::Primary => self.keep(here, info).await,
            Role::Idle | Role::Replica if seen.is_known => self.follow(here, info).await,
            Role::Any | Role::Idle | Role::Replica => Ok(PAUSE),
        }
    }

    /// Reports that another node has newer data, and adds that node to the sync set, so that it can get the group.
    async fn give_way(&mut self, here: &Here, node: String) -> Result<Duration, String> {
        let reason = format!(
            "its server was restarted, and {node} has newer data. If {node} does not serve them, and nobody needs them, stop the server there"
        );
        self.comparison = Comparison::Outdated(node.clone());
        let mut kept = self.kept.clone().unwrap_or_default();
        if !kept.successors.include(&node) {
            kept.successors = Successors::next(BTreeSet::from([node]), &mut kept.last_number, here.written());
        }
        self.last_successors = kept.successors.clone();
        self.primary = None;
        self.note(here, kept).await?;
        self.tell(here);
        self.channel.lack_data(&here.wishes, reason);
        Ok(PAUSE)
    }

    /// Compares the restarted server with those of all other nodes. `own` is `None` while it is stopped.
    async fn compare(&self, here: &Here, own: Option<&Info>) -> Comparison {
        let (Some(kept), Some(_)) = (&self.kept, &here.wishes.surroundings) else {
            return Comparison::Newest;
        };
        let may_be_behind = own.is_some_and(|own| !restarted::has_own_log(own));
        let awaits_dead_until = self.followed_at.map_or(self.started_at.after(BOOT), |at| at.after(CUT_OFF));
        let mut pending = None;
        let mut newer = Vec::new();
        for node in here.wishes.others() {
            let is_successor = kept.successors.include(node);
            let is_pending = if here.is_dead(node) {
                clock::now() < awaits_dead_until
            } else {
                match ask(here, node).await {
                    Ok(info) if info.is_loading => true,
                    Ok(info) => {
                        let (source, _) = &info.source;
                        let is_ours =
                            source == NOBODY.0 || here.settings.addresses.values().any(|own| own == source);
                        let peer = Peer { info: &info, is_successor, is_replica: info.is_replica && is_ours };
                        if restarted::is_newer(peer, own) {
                            newer.push((is_successor, info.position, node));
                        }
                        false
                    }
                    Err(error) if is_successor && is_refusal(&error) => {
                        return Comparison::Outdated(node.clone());
                    }
                    // A server that is stopped, or has not started yet, may have a newer snapshot.
                    Err(_) => true,
                }
            };
            if is_pending && may_be_behind {
                pending = Some(node);
            }
        }
        match (newer.into_iter().max(), pending) {
            (Some((true, _, node)), _) | (Some((false, _, node)), None) => Comparison::Outdated(node.clone()),
            (_, Some(node)) => Comparison::Pending(node.clone()),
            (None, None) => Comparison::Newest,
        }
    }

    /// Returns whether the snapshot that the server has loaded is newer than all that any replica has received.
    ///
    /// Offsets cannot tell that: an hour after its last replica, a primary frees its backlog and saves no offset.
    async fn has_latest_snapshot(&mut self, here: &Here) -> Result<bool, String> {
        let Some(kept) = self.kept.clone().filter(|kept| kept.alone_since.is_some()) else {
            return Ok(false);
        };
        let (owner, file) = (here.conf.owner.clone(), here.conf.directory.join(&here.conf.snapshot));
        let header = blocking::run(move || owner.read_part(&file, 0, restarted::RDB_HEADER)).await;
        if header.ok().and_then(|header| restarted::snapshot_time(&header)) > kept.alone_since {
            return Ok(true);
        }
        // The server may save the old data again, with a new time.
        self.note(here, Kept { alone_since: None, ..kept }).await?;
        Ok(false)
    }

    /// The replica that would lose its data if the server here started. Unless its file says something else, that server takes itself for
    /// the primary, and it may have no data.
    async fn endangered(&self, here: &Here) -> Option<String> {
        if here.conf.follows_nobody() {
            return None;
        }
        for node in here.wishes.others() {
            let is_endangered = match ask(here, node).await {
                Ok(info) => info.has_data && info.is_replica,
                Err(error) => is_refusal(&error),
            };
            if is_endangered {
                return Some(node.clone());
            }
        }
        None
    }

    async fn start_primary(&mut self, here: &Here) -> Result<Duration, String> {
        if let Comparison::Outdated(node) = self.compare(here, None).await {
            return self.give_way(here, node).await;
        }
        if let Some(node) = self.endangered(here).await {
            let obstacle = self.obstacle.clone().unwrap_or_default();
            let reason = format!("{node} would copy what its server had saved last. {obstacle}");
            self.channel.lack_data(&here.wishes, reason);
            return Ok(PAUSE);
        }
        if clock::now() >= self.next_start {
            self.next_start = clock::now().after(RETRY);
            let outcome = self.start_unit(here).await;
            if outcome != Outcome::Done {
                self.channel.fail(&here.wishes, Outcome::Failed(outcome.reason(Action::Start)));
            }
        }
        Ok(SOON)
    }

    /// Starts a server that does not run. `outcome`: why it does not run.
    async fn start(&mut self, here: &Here, outcome: &Outcome) -> Result<Duration, String> {
        let now = clock::now();
        // People and packages also stop the server, and may start it again.
        let halt = if let Outcome::Halted(halt) = outcome { Some(*halt) } else { None };
        self.halted = halt.and_then(|halt| Halted::next(self.halted, halt, now));
        if self.halted.is_some() || now < self.next_start || self.endangered(here).await.is_some() {
            return Ok(PAUSE);
        }
        self.next_start = now.after(RETRY);
        let started = self.start_unit(here).await;
        if started == Outcome::Done { Ok(SOON) } else { Err(started.reason(Action::Start)) }
    }

    async fn start_unit(&mut self, here: &Here) -> Outcome {
        // From now until the next check, others may start the server, too.
        self.may_start = None;
        let outcome = self.systemd.start(&here.settings.unit).await;
        self.start_failure = (outcome != Outcome::Done)
            .then(|| format!("its server does not start: {}", outcome.reason(Action::Start)));
        outcome
    }

    async fn promote(&mut self, here: &Here, info: &Info) -> Result<Duration, String> {
        if !info.is_replica {
            // The server has just started, and may have read an old snapshot, which nobody must copy.
            return self.follow(here, info).await;
        }
        // An unfinished copy does not count.
        if info.copied.is_some() || info.is_loading {
            return Ok(SOON);
        }
        let is_restarted = self.kept.as_ref().is_some_and(|kept| kept.run != info.run);
        if is_restarted && !(info.has_data && self.has_latest_snapshot(here).await?) {
            match self.compare(here, Some(info)).await {
                Comparison::Newest => {}
                Comparison::Outdated(node) => return self.give_way(here, node).await,
                pending @ Comparison::Pending(_) => {
                    self.comparison = pending;
                    return Ok(SOON);
                }
            }
        }
        self.comparison = Comparison::Newest;
        let Some(session) = &mut self.session else { return Ok(SOON) };
        info!("the server of {} becomes primary", here.settings.config.display());
        session.lead().await.map_err(|error| error.to_string())?;
        // Nobody else has what this server writes from now on.
        let mut last_number = self.kept.as_ref().map_or(0, |kept| kept.last_number);
        let successors = Successors::next(BTreeSet::new(), &mut last_number, here.written());
        self.primary = None;
        self.note(here, Kept { successors, last_number, run: info.run.clone(), ..Kept::default() }).await?;
        Ok(Duration::ZERO)
    }

    /// Stores who may take over.
    async fn keep(&mut self, here: &Here, info: &Info) -> Result<Duration, String> {
        // If there is no note yet, these data become those of the group.
        let mut kept = Kept { run: info.run.clone(), ..self.kept.clone().unwrap_or_default() };
        if let Some(primary) = &self.primary {
            (kept.successors, kept.last_number) = (primary.successors().clone(), primary.last());
        }
        let has_replica = here.wishes.others().any(|node| here.follower(node, info).is_some());
        let now = Duration::from_nanos(clock::wall_ns()).as_secs();
        kept.alone_since = if has_replica { None } else { kept.alone_since.or(Some(now)) };
        self.note(here, kept).await?;
        let is_busy = self.primary.as_ref().is_none_or(|primary| primary.is_busy(&BTreeSet::new()));
        Ok(if is_busy { SOON } else { PAUSE })
    }

    /// Stores what has changed.
    async fn note(&mut self, here: &Here, kept: Kept) -> Result<(), String> {
        if self.kept.as_ref() == Some(&kept) {
            return Ok(());
        }
        let (conf, text) = (here.conf.clone(), kept.clone());
        let written = blocking::run(move || text.write(&conf.owner, &conf.directory)).await;
        self.kept = Some(kept);
        written.map_err(|error| error.to_string())
    }

    async fn demote(&mut self, here: &Here, info: &Info) -> Result<Duration, String> {
        if self.conclude(here).await? && here.wishes.order == ServicesOrder::Stop {
            self.tell(here);
            if Wishes::are_called_off(&self.channel.wishes).await {
                self.last_successors = Successors::default();
                return Ok(Duration::ZERO);
            }
        }
        self.primary = None;
        self.follow(here, info).await?;
        Ok(Duration::ZERO)
    }

    /// Waits until the others have everything. Returns whether a node lacks data that could have taken over.
    async fn conclude(&mut self, here: &Here) -> Result<bool, String> {
        let (Some(session), Some(kept)) = (&mut self.session, &self.kept) else { return Ok(false) };
        if here.wishes.is_taken() {
            return Ok(false);
        }
        let nobody = BTreeSet::new();
        // The executor may have been restarted since the server last led.
        let primary = self.primary.get_or_insert_with(|| {
            Primary::new(&kept.successors, kept.last_number, here.wishes.others(), &nobody)
        });
        let mut info = session.info(ANSWER).await.map_err(|error| error.to_string())?;
        let mut farewell = Farewell::new(info.position, clock::now());
        let complete = loop {
            primary.hear(&here.connections(&info));
            if let Some(complete) = farewell.complete(primary, here.wishes.others(), clock::now()) {
                break complete;
            }
            // This waits for the replicas.
            info = session.info(ANSWER).await.map_err(|error| error.to_string())?;
        };
        let is_refused = primary.conclude(&complete, here.written());
        self.last_successors = primary.successors().clone();
        Ok(is_refused)
    }

    /// Makes the server follow the node that has the group, or nobody.
    async fn follow(&mut self, here: &Here, info: &Info) -> Result<Duration, String> {
        let Some(session) = self.session.as_mut().filter(|_| !info.is_loading) else { return Ok(SOON) };
        let address = here.primary().and_then(|node| here.settings.addresses.get(node));
        set_upstream(session, here, info, address).await.map_err(|error| error.to_string())?;
        let has_all = info.follows && info.copied.is_none();
        let mut kept = self.kept.clone().unwrap_or_default();
        if has_all {
            kept.run.clone_from(&info.run);
        }
        // Another node has written since.
        kept.alone_since.take_if(|_| address.is_some());
        self.note(here, kept).await?;
        self.probe_upstream(here, info).await;
        Ok(if has_all { PAUSE } else { SOON })
    }

    /// Finds out why a replica stays disconnected. Redis itself reports only that its link is down.
    async fn probe_upstream(&mut self, here: &Here, info: &Info) {
        let Some(primary) = here.primary().filter(|_| !info.is_receiving() && info.copied.is_none()) else {
            self.probe_at = None;
            self.upstream_error = None;
            return;
        };
        let next = clock::now().after(PROBE_INTERVAL);
        if clock::now() < *self.probe_at.get_or_insert(next) {
            return;
        }
        self.probe_at = Some(next);
        self.upstream_error = ask(here, primary).await.err().map(|error| {
            if error.kind() == ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH") {
                let file = here.settings.config.display();
                format!("the server of {primary} rejects its password: give `requirepass` in {file} the same value on all nodes")
            } else {
                let port = here.conf.port;
                format!("it cannot connect to the server of {primary} ({error}): allow TCP port {port} between the nodes")
            }
        });
    }
}

/// Sends `REPLICAOF` unless the server already replicates from `upstream`. A former primary also disconnects its clients.
async fn set_upstream(
    session: &mut Session,
    here: &Here,
    info: &Info,
    upstream: Option<&String>,
) -> RedisResult<()> {
    let (host, port) = upstream.map_or(NOBODY, |address| (address, here.conf.port));
    if info.is_replica && (info.source.0.as_str(), info.source.1) == (host, port) {
        return Ok(());
    }
    let config = here.settings.config.display();
    info!("the server of {config} follows {}", upstream.map_or("nobody", String::as_str));
    session.follow(host, port).await?;
    if info.is_replica { Ok(()) } else { session.dismiss_clients().await }
}

/// What the server of another node says about itself.
async fn ask(here: &Here, node: &str) -> RedisResult<Info> {
    let address = here.settings.addresses.get(node).map(String::as_str).unwrap_or_default();
    let ask = async { Session::open_at(address, &here.conf).await?.info(ANSWER).await };
    timeout(NEIGHBOUR, ask).await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}
