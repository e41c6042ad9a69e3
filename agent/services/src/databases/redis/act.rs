//! Carries out the next step.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use agent_core::ServicesOrder;
use agent_core::copies::{Farewell, Primary, Role, Seen, Step, Successors};
use agent_kernel::clock;
use redis::RedisResult;
use tokio::time::timeout;
use tracing::info;

use super::conf::NOBODY;
use super::server::{Info, Session, is_refusal};
use super::{ANSWER, Here, Keeper, PAUSE, RETRY, SOON, Server};
use crate::databases::Wishes;
use crate::databases::kept::Kept;
use crate::sequence::{Action, Halted, Outcome};
use crate::tools::blocking;

/// How long to wait for the server of another node. If it takes longer, its data do not count.
const NEIGHBOUR: Duration = Duration::from_secs(1);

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

    /// Whether another node has newer data, and should have the group. `uptime`: how long the server here has been running.
    async fn is_outdated(&mut self, here: &Here, uptime: u64) -> bool {
        let Some(node) = self.better_node(here, uptime).await else { return false };
        let reason = format!(
            "its server was started anew, and {node} has newer data. If {node} does not serve them, and nobody needs them, stop the server there"
        );
        self.channel.lack_data(&here.wishes, reason);
        true
    }

    /// Another node that had all data, and whose server has been running for longer. A server that refuses xbeat may be such a node.
    async fn better_node(&self, here: &Here, uptime: u64) -> Option<String> {
        let successors = &self.kept.as_ref()?.successors;
        here.wishes.surroundings.as_ref()?;
        for node in here.wishes.others().filter(|node| successors.include(node) && !here.is_dead(node)) {
            let is_better = match ask(here, node).await {
                Ok(info) => info.has_data && info.uptime > uptime,
                Err(error) => is_refusal(&error),
            };
            if is_better {
                return Some(node.clone());
            }
        }
        None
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
        if self.is_outdated(here, 0).await {
            return Ok(PAUSE);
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
        let was_restarted = self.kept.as_ref().is_some_and(|kept| kept.run != info.run);
        if was_restarted && self.is_outdated(here, info.uptime).await {
            return Ok(PAUSE);
        }
        // An unfinished copy does not count.
        let is_whole = info.copied.is_none() && !info.is_loading;
        let Some(session) = self.session.as_mut().filter(|_| is_whole) else { return Ok(SOON) };
        info!("the server of {} becomes primary", here.settings.config.display());
        session.lead().await.map_err(|error| error.to_string())?;
        // Nobody else has what this server writes from now on.
        let mut last_number = self.kept.as_ref().map_or(0, |kept| kept.last_number);
        let successors = Successors::next(BTreeSet::new(), &mut last_number, here.written());
        self.primary = None;
        self.note(here, Kept { successors, last_number, run: info.run.clone(), is_newer: false }).await?;
        Ok(Duration::ZERO)
    }

    /// Stores who may take over.
    async fn keep(&mut self, here: &Here, info: &Info) -> Result<Duration, String> {
        let run = info.run.clone();
        let kept = match &self.primary {
            Some(it) => {
                Kept { successors: it.successors().clone(), last_number: it.last(), run, is_newer: false }
            }
            // If there is no note yet, these data become those of the group.
            None => Kept { run, ..self.kept.clone().unwrap_or_default() },
        };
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
        let (host, port) = address.map_or(NOBODY, |address| (address, here.conf.port));
        if !info.is_replica || (info.source.0.as_str(), info.source.1) != (host, port) {
            info!(
                "the server of {} follows {}",
                here.settings.config.display(),
                address.map_or("nobody", |it| it)
            );
            session.follow(host, port).await.map_err(|error| error.to_string())?;
            if !info.is_replica {
                session.dismiss_clients().await.map_err(|error| error.to_string())?;
            }
        }
        let has_all = info.follows && info.copied.is_none();
        let mut kept = self.kept.clone().unwrap_or_default();
        if has_all {
            kept.run.clone_from(&info.run);
        }
        self.note(here, kept).await?;
        Ok(if has_all { PAUSE } else { SOON })
    }
}

/// What the server of another node says about itself.
async fn ask(here: &Here, node: &str) -> RedisResult<Info> {
    let address = here.settings.addresses.get(node).map(String::as_str).unwrap_or_default();
    let ask = async { Session::open_at(address, &here.conf).await?.info(ANSWER).await };
    timeout(NEIGHBOUR, ask).await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}
