//! A primary: who follows it, whether its commits wait, and how it stops taking writes.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_core::ServicesOrder;
use agent_core::copies::{self, Connection, Farewell, Role, Seen, Standing, Successors};
use agent_kernel::clock;
use tracing::{info, warn};

use super::facts::{Facts, Feeds};
use super::neighbour::Answer;
use super::settings::Settings;
use super::{AT_ONCE, Here, Keeper, PAUSE, SOON, orders};
use crate::databases::kept::Kept;
use crate::databases::{Promotion, Wishes};

/// How long a planned move waits for clients whose statements cannot be ended.
const FREEZE: Duration = Duration::from_secs(10);
/// How long a planned move waits for the replica. `xbeat takeover` waits for twice as long.
const IN_VAIN: Duration = Duration::from_secs(30);
/// A replica under load has always a few transactions to apply, and needs only milliseconds for so many.
const FEW: u64 = 50;
/// How far a replica may be behind at a planned move. Servers count that in whole seconds, so that one second may be a millisecond.
const BEHIND_MAX: Duration = Duration::from_secs(1);

impl Keeper {
    /// Finds out who may take over from a primary, and whether its commits should wait.
    pub(super) fn review(&mut self, here: &Here, seen: Seen) {
        let serves = match here.wishes.role() {
            Role::Primary => true,
            // In maintenance the clients of a primary also continue.
            Role::Any => seen.is_known,
            Role::Idle | Role::Replica => false,
        };
        let (Some(facts), Some(surroundings)) = (&here.facts, &here.wishes.surroundings) else { return };
        if seen.server != copies::Server::Primary || !serves {
            return;
        }
        self.promoting = None;
        if let Promotion::Wanted(number) = here.wishes.promotion {
            self.served = Some((number, self.process));
        }
        let kept = self.kept.clone().unwrap_or_default();
        let new =
            || copies::Primary::new(&kept.successors, kept.last_number, here.wishes.others(), &self.awaited);
        let primary = self.primary.get_or_insert_with(new);
        let connections = here.connections(facts, &here.neighbour);
        for node in primary.newly_dead(&surroundings.dead) {
            primary.end(&node, here.feeds.own.map(|_| here.feeds.id()).into_iter().collect());
        }
        let standing = Standing {
            position: facts.position,
            awaited: here.wishes.others().filter(|_| facts.waits && facts.is_safe).cloned().collect(),
            is_attentive: true,
            connections: Some(connections),
        };
        self.awaited =
            primary.review(&standing, &here.wishes.around(surroundings), &self.awaited, clock::now());
    }

    /// Whether a planned move should wait for the replica, while clients are served.
    pub(super) fn must_prepare(&self, here: &Here) -> bool {
        self.is_replica_behind(here) && !self.has_waited_in_vain()
    }

    fn has_waited_in_vain(&self) -> bool {
        self.departing_since.is_some_and(|since| clock::now() >= since.after(IN_VAIN))
    }

    /// Whether clients would have to wait for the replica after a move.
    fn is_replica_behind(&self, here: &Here) -> bool {
        let facts = here.facts.as_ref().filter(|_| self.primary.is_some());
        let Some(replica) = facts.and_then(|facts| here.follower(facts, &here.neighbour)) else {
            return false;
        };
        let is_late = replica.follows.as_ref().is_some_and(|it| it.behind > BEHIND_MAX);
        replica.unapplied() > FEW || replica.unapplied() > 0 && is_late
    }

    pub(super) async fn lead(&mut self, here: &Here, facts: &Facts) -> Result<Duration, String> {
        self.allow(&here.place, true);
        if std::mem::take(&mut self.must_settle) {
            self.settle(here, facts);
        }
        let waits = !self.awaited.is_empty();
        if facts.can_lead {
            self.set_commits(here, facts, waits).await?;
        }
        // Without a note, these data become those of the group.
        let mut kept = Kept { is_newer: false, ..self.kept.clone().unwrap_or_default() };
        if let Some(primary) = &self.primary {
            (kept.successors, kept.last_number) = (primary.successors().clone(), primary.last());
        }
        self.note(here, kept).await?;
        self.server(here).write_with_id(Settings { leads: true, waits }, facts.server_id).await?;
        self.trouble = None;
        let is_busy = self.primary.as_ref().is_none_or(|it| it.is_busy(&self.awaited));
        let is_departing = here.wishes.surroundings.as_ref().is_some_and(|it| it.is_departing);
        // The agent ends the preparation a moment before it orders the stop.
        let is_about_to_stop = self.has_waited_in_vain() && self.is_replica_behind(here);
        if is_departing {
            self.departing_since.get_or_insert_with(clock::now);
        } else if !is_about_to_stop {
            self.departing_since = None;
        }
        Ok(if is_busy || is_departing { SOON } else { PAUSE })
    }

    /// Has commits wait for the replica, or for nobody.
    async fn set_commits(&mut self, here: &Here, facts: &Facts, waits: bool) -> Result<(), String> {
        let (session, directory) = (self.session()?, here.place.directory.display());
        if !facts.is_safe {
            info!("{directory} gets the settings with which no commit is lost");
            orders::make_safe(session).await?;
        }
        if waits != facts.waits {
            info!(
                "commits of {directory} wait for {} from now on",
                if waits { "the replica" } else { "no replica" }
            );
            orders::set_waiting(session, waits).await?;
        }
        Ok(())
    }

    /// Has a primary take no more writes. First the other node must have all of them; if it does not get them, the group stays.
    pub(super) async fn demote(&mut self, here: &Here, seen: Seen) -> Result<Duration, String> {
        let (server, directory) = (self.server(here), here.place.directory.display());
        let Some(facts) = self.freeze(here).await else {
            info!("{directory} is killed: its last writes are known to nobody else");
            server.kill().await;
            (self.session, self.primary, self.may_start) = (None, None, Some(false));
            return Ok(Duration::ZERO);
        };
        // A move that has waited for the replica in vain would leave clients waiting for as long again.
        let is_too_slow = self.has_waited_in_vain() && self.is_replica_behind(here);
        self.departing_since = None;
        let complete = self.farewell(here, &facts).await;
        let nobody = BTreeSet::new();
        if self.conclude(here, if is_too_slow { &nobody } else { &complete })
            && here.wishes.order == ServicesOrder::Stop
        {
            self.tell(here, Some(seen)).await;
            if Wishes::are_called_off(&self.channel.wishes).await {
                self.last_successors = Successors::default();
                orders::thaw(self.session()?).await?;
                self.must_settle = true;
                info!("{directory} stays primary: the other node lacks its newest data");
                return Ok(Duration::ZERO);
            }
            self.conclude(here, &complete);
        }
        info!("{directory} is primary no more");
        (self.primary, self.awaited) = (None, BTreeSet::new());
        server.write(Settings::REPLICA).await?;
        Ok(Duration::ZERO)
    }

    /// Ends all writes. Returns what the server has then, or `None` if it must be killed.
    async fn freeze(&mut self, here: &Here) -> Option<Facts> {
        // Commits might wait for a replica that receives nothing.
        let are_dead = here.wishes.others().all(|node| here.is_dead(node));
        if here.wishes.is_taken() || are_dead && !self.awaited.is_empty() {
            return None;
        }
        let session = self.session.as_mut()?;
        if let Err(error) = orders::freeze(session, &here.place, FREEZE).await {
            warn!("{} goes on writing: {error}", here.place.directory.display());
            return None;
        }
        Facts::ask(session).await.ok()
    }

    /// Finds out which nodes have everything, once the server takes no more writes.
    async fn farewell(&mut self, here: &Here, facts: &Facts) -> BTreeSet<String> {
        let (Some(primary), Some(neighbour)) = (&mut self.primary, &self.neighbour) else {
            return BTreeSet::new();
        };
        neighbour.set_pause(AT_ONCE);
        let mut farewell = Farewell::new(facts.position, clock::now());
        loop {
            primary.hear(&here.connections(facts, &neighbour.answer()));
            if let Some(complete) = farewell.complete(primary, here.wishes.others(), clock::now()) {
                return complete;
            }
            tokio::time::sleep(AT_ONCE).await;
        }
    }

    /// Names the nodes that may take over. Returns whether one is missing that could have before.
    fn conclude(&mut self, here: &Here, complete: &BTreeSet<String>) -> bool {
        let Some(primary) = &mut self.primary else { return false };
        let is_refused = primary.conclude(complete, here.written());
        self.last_successors = primary.successors().clone();
        if let Some(kept) = &mut self.kept {
            (kept.successors, kept.last_number) = (primary.successors().clone(), primary.last());
        }
        is_refused
    }
}

impl Feeds {
    /// Tells the replica's connection from earlier ones. A replica that may lack a commit is as good as a new one.
    fn id(&self) -> String {
        format!("{} {}", self.own.unwrap_or_default(), self.alone)
    }
}

impl Here {
    /// What the other node's server says, if it follows the primary here. `facts`: those of the primary.
    pub(super) fn follower<'a>(&self, facts: &Facts, neighbour: &'a Answer) -> Option<&'a Facts> {
        let replica = neighbour.facts()?;
        let is_fed = self.feeds.own.is_some() && replica.gets_data();
        let has_more = replica.history.is_ahead_of(&facts.history) || replica.position > facts.position;
        (is_fed && !has_more).then_some(replica)
    }

    /// The connection of the replica, as both ends describe it.
    fn connections(&self, facts: &Facts, neighbour: &Answer) -> Vec<Connection> {
        let Some(node) = self.wishes.others().next() else { return Vec::new() };
        let connection = |id: String, flushed: u64, replayed: Option<u64>| Connection {
            node: node.clone(),
            id,
            is_streaming: true,
            sent: Some(facts.position),
            flushed: Some(flushed),
            replayed,
        };
        let replica = self.follower(facts, neighbour);
        let replica = replica.map(|it| connection(self.feeds.id(), it.position, Some(it.applied)));
        // A commit waits for any one of them, so it may have another program's word instead of the replica's.
        let namesake =
            (self.feeds.others > 0).then(|| connection("another".to_owned(), facts.position, None));
        replica.into_iter().chain(namesake).collect()
    }
}
