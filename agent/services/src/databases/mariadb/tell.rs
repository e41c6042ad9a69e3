//! Reports the state of the server.

use agent_core::copies::{Data, Role, Seen, Server, Successors};

use super::facts::Facts;
use super::pace::Pace;
use super::{Here, JobKind, Keeper};
use crate::databases::blocked::Blocked;
use crate::databases::{Life, Status};
use crate::sequence::Outcome;
use crate::tools::blocking;
use agent_api::executor::protocol::{Commits, Follower, Lag, Replication, ReplicationRole};

impl Keeper {
    /// Keeps track of what people are told about: how far the replica is, whether clients could write, and what is wrong with settings and tables.
    pub(super) fn watch(&mut self, here: &Here, seen: Seen) {
        let who =
            if seen.server == Server::Primary { "clients cannot write" } else { "this node could not serve" };
        let full = format!("{who}: the disk of {} is full: make room", here.place.directory.display());
        self.blocked = Blocked::next(self.blocked.take(), here.files.is_full.then_some(full));
        let Some(facts) = &here.facts else { return };
        if let Some(replica) = here.follower(facts, &here.neighbour) {
            self.pace.look(replica.applied, replica.position, replica.asked_at);
            self.pace.compare((replica.asked_at, replica.position), (facts.asked_at, facts.position));
        } else if facts.gets_data() {
            self.pace.look(facts.applied, facts.position, facts.asked_at);
        } else {
            self.pace = Pace::default();
        }
        // Nothing delays a takeover.
        if seen.is_known && self.promoting.is_none() {
            self.examination.renew(&here.database, (self.process, facts.only_reads));
        }
    }

    /// Reports the state of the server. `seen`: `None` while its data are being replaced.
    pub(super) async fn tell(&mut self, here: &Here, seen: Option<Seen>) {
        let role = self.role(here, seen).await;
        if here.wishes.is_taken() {
            self.last_successors = Successors::default();
        }
        let obstacle = seen.map_or_else(|| self.trouble.clone(), |seen| self.obstacle(here, seen));
        let status = Status {
            number: here.wishes.number,
            replication: Some(Replication { role, obstacle, newest_age: None }),
            successors: self.named_successors(here).clone(),
            unit: Some(here.place.unit.clone()),
            server: self.life(here, seen),
            comes_last: self.lacks_data(here) || self.blocked.as_ref().is_some_and(Blocked::is_lasting),
            caveats: self.caveats(here),
            must_prepare: self.must_prepare(here),
            is_outdated: false,
            ..Status::default()
        };
        self.channel.publish(status, here.gets_data());
    }

    fn named_successors(&self, here: &Here) -> &Successors {
        let is_replica = here.facts.as_ref().is_some_and(|facts| facts.only_reads);
        match (&self.primary, here.wishes.role()) {
            (Some(primary), _) => primary.successors(),
            (None, Role::Replica | Role::Idle) => &self.last_successors,
            (None, Role::Any) if is_replica => &self.last_successors,
            // The server is being promoted, or an earlier executor has named the successors.
            (None, Role::Any | Role::Primary) => {
                self.kept.as_ref().map_or(&self.last_successors, |kept| &kept.successors)
            }
        }
    }

    async fn role(&self, here: &Here, seen: Option<Seen>) -> ReplicationRole {
        match self.job.as_ref().map(|job| &job.kind) {
            Some(JobKind::Rewind { from }) => return ReplicationRole::Rewinding { from: from.clone() },
            Some(JobKind::Copy { from, total }) => {
                let (from, total_bytes) = (from.clone(), total.get());
                return ReplicationRole::Copying { from, done_bytes: self.copied(here).await, total_bytes };
            }
            Some(JobKind::Start | JobKind::Replay { .. } | JobKind::Replace) | None => {}
        }
        match (seen.map(|seen| seen.server), &here.facts) {
            (Some(Server::Primary), Some(facts)) => self.as_primary(here, facts),
            (Some(Server::Replica(_)), Some(facts)) if facts.gets_data() => {
                ReplicationRole::Replica { lag: Some(self.lag(facts)), follows: here.holder().cloned() }
            }
            (Some(Server::Replica(_)), _) => ReplicationRole::Replica { lag: None, follows: None },
            _ => ReplicationRole::Stopped,
        }
    }

    fn as_primary(&self, here: &Here, facts: &Facts) -> ReplicationRole {
        let commits = match (facts.waits, here.wishes.is_synchronous()) {
            (true, _) => Commits::Replicated,
            (false, true) => Commits::Alone,
            (false, false) => Commits::Local,
        };
        let node = here.wishes.others().find(|node| !here.is_dead(node));
        let follower = node.zip(here.follower(facts, &here.neighbour));
        let follower =
            follower.map(|(node, replica)| Follower { node: node.clone(), lag: self.lag(replica) });
        ReplicationRole::Primary { followers: follower.into_iter().collect(), commits }
    }

    fn lag(&self, replica: &Facts) -> Lag {
        let transactions = self.pace.transactions();
        // If nobody writes, the newest row may be old.
        let follows = replica.follows.as_ref().filter(|_| transactions.unapplied + transactions.missing > 0);
        Lag {
            bytes: 0,
            time: follows.map(|it| it.behind).unwrap_or_default(),
            transactions: Some(transactions),
        }
    }

    /// The bytes of the unfinished copy.
    async fn copied(&self, here: &Here) -> u64 {
        let place = here.place.clone();
        blocking::run(move || place.data().copy().map_or(0, |copy| place.owner.size(&copy))).await
    }

    /// Whether this node has no data that could be served, while nobody has the group. Another node may have some.
    fn lacks_data(&self, here: &Here) -> bool {
        let has_none = self.kept.is_none() && (here.files.is_new || !here.files.has_data);
        has_none && here.wishes.surroundings.as_ref().is_none_or(|it| it.holder.is_none())
    }

    /// Whether the server takes writes.
    fn life(&self, here: &Here, seen: Option<Seen>) -> Life {
        let Some(seen) = seen else {
            return Life::Stopped(Outcome::Impossible("its data are being replaced".to_owned()));
        };
        // A database that was never in the group belongs to somebody else, and is left alone.
        let is_strange = here.wishes.role() == Role::Replica && !seen.is_known;
        match seen.server {
            Server::Primary | Server::Closed(Data::OfPrimary) if is_strange => Life::Replica,
            Server::Primary | Server::Closed(Data::OfPrimary) => Life::Primary,
            Server::Replica(_) | Server::Closed(Data::OfReplica) if self.promoting.is_some() => Life::Silent,
            Server::Replica(_) | Server::Closed(Data::OfReplica) => Life::Replica,
            // A replica may answer late, but takes no writes in any case.
            Server::Silent(Data::OfReplica) if self.promoting.is_none() => Life::Replica,
            Server::Silent(_) | Server::Closed(Data::Refused | Data::Spoiled) => Life::Silent,
            Server::Absent | Server::Stopped(_) => {
                let has_ended = here.outcome == Outcome::Done;
                Life::Stopped(if has_ended { Outcome::NotRunning } else { here.outcome.clone() })
            }
        }
    }
}
