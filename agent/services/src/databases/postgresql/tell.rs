//! Reports the state of the server.

use agent_core::copies::{Data, Role, Seen, Server, Successors};
use tracing::warn;

use super::renew::Renewal;
use super::{Here, Job, JobKind, Keeper};
use crate::databases::blocked::Blocked;
use crate::databases::{Life, Status};
use crate::sequence::Outcome;
use agent_api::executor::protocol::{Commits, Follower, Lag, Replication, ReplicationRole};

impl Keeper {
    /// Reports the state of the server.
    pub(super) async fn tell(&mut self, here: &Here, seen: Option<Seen>) {
        let role = self.role(here, seen);
        if here.wishes.is_taken() || here.facts.as_ref().is_some_and(|facts| facts.said.gets_data()) {
            self.last_successors = Successors::default();
        }
        let is_replica = here.facts.as_ref().is_some_and(|facts| facts.said.is_replica());
        let successors = match (&self.primary, here.wishes.role()) {
            (Some(primary), _) => primary.copies.successors(),
            (None, Role::Replica | Role::Idle) => &self.last_successors,
            (None, Role::Any) if is_replica => &self.last_successors,
            // The server is being promoted, or an earlier executor has named the successors.
            (None, Role::Any | Role::Primary) => &self.settings.successors,
        };
        let blocked = self.blocked.clone();
        let status = Status {
            comes_last: blocked.as_ref().is_some_and(Blocked::is_lasting) || self.lacks_data(here, seen),
            must_prepare: self.must_prepare(here),
            is_outdated: false,
            number: here.wishes.number,
            replication: Some(Replication {
                role,
                obstacle: self
                    .obstacle
                    .clone()
                    .or_else(|| blocked.map(|it| it.why))
                    .or_else(|| self.trouble.clone()),
                newest_age: here.facts.as_ref().and_then(|facts| facts.newest_age),
            }),
            successors: successors.clone(),
            unit: here.server.place.unit.clone(),
            server: self.life(here, seen).await,
            failure: None,
            is_excused: false,
            has_caught_up: false,
            caveats: self.caveats(here),
        };
        let gets_data = here.facts.as_ref().is_some_and(|facts| facts.said.gets_data());
        self.channel.publish(status, gets_data);
    }

    fn role(&self, here: &Here, seen: Option<Seen>) -> ReplicationRole {
        let from = |renewal: &Renewal| renewal.source.node.clone();
        match &self.job {
            Some(Job { kind: JobKind::Rewind(renewal), .. }) => {
                return ReplicationRole::Rewinding { from: from(renewal) };
            }
            Some(Job { kind: JobKind::Copy(renewal), grown: (done_bytes, _), .. }) => {
                return ReplicationRole::Copying {
                    from: from(renewal),
                    done_bytes: *done_bytes,
                    total_bytes: renewal.bytes.get(),
                };
            }
            Some(Job { kind: JobKind::Start | JobKind::Tidy | JobKind::Replace(_), .. }) | None => {}
        }
        match (seen.map(|seen| seen.server), &here.facts) {
            (Some(Server::Closed(Data::OfReplica)), _) => {
                ReplicationRole::Replica { follows: None, lag: None }
            }
            // A primary that refuses xbeat still serves its clients.
            (Some(Server::Primary | Server::Closed(Data::OfPrimary)), facts) => {
                let followers = self.followers(here);
                let waits =
                    facts.as_ref().map_or(!self.settings.awaited.is_empty(), |it| !it.standbys.is_empty());
                let lets_wait = self.advice.as_ref().is_none_or(|advice| advice.lets_wait);
                let commits = match (waits, here.wishes.is_synchronous()) {
                    _ if !lets_wait => Commits::Local,
                    (true, _) => Commits::Replicated,
                    (false, true) => Commits::Alone,
                    (false, false) => Commits::Local,
                };
                ReplicationRole::Primary { followers, commits }
            }
            (Some(Server::Replica(_)), Some(facts)) => ReplicationRole::Replica {
                follows: here.wishes.primary().filter(|_| facts.said.gets_data()).cloned(),
                lag: facts.said.gets_data().then_some(facts.lag),
            },
            _ => ReplicationRole::Stopped,
        }
    }

    /// The nodes that follow a primary. One that does not let xbeat in is believed to have those that it had.
    fn followers(&self, here: &Here) -> Vec<Follower> {
        let (Some(primary), Some(surroundings)) = (&self.primary, &here.wishes.surroundings) else {
            return Vec::new();
        };
        if !self.refuses {
            return primary.followers();
        }
        let successors = primary.copies.successors();
        let others = here.wishes.others();
        let living = others.filter(|node| successors.include(node) && !surroundings.dead.contains(*node));
        living.map(|node| Follower { node: node.clone(), lag: Lag::default() }).collect()
    }

    /// Whether this node has no data that could be served, while nobody has the group. Another node may have some.
    fn lacks_data(&self, here: &Here, seen: Option<Seen>) -> bool {
        let has_none = matches!(
            seen.map(|seen| seen.server),
            None | Some(Server::Absent | Server::Stopped(Data::Spoiled))
        );
        has_none && here.wishes.surroundings.as_ref().is_none_or(|it| it.holder.is_none())
    }

    /// Whether the server takes writes.
    async fn life(&self, here: &Here, seen: Option<Seen>) -> Life {
        let Some(seen) = seen else {
            return Life::Stopped(Outcome::Impossible("its data are being replaced".to_owned()));
        };
        // A database that was never in the group belongs to somebody else, and is left alone.
        let is_strange = here.wishes.role() == Role::Replica && !seen.is_known;
        let primary = if is_strange { Life::Replica } else { Life::Primary };
        match seen.server {
            Server::Replica(_) | Server::Closed(Data::OfReplica) if self.promoting.is_some() => Life::Silent,
            Server::Primary | Server::Closed(Data::OfPrimary) => primary,
            Server::Replica(_) | Server::Closed(Data::OfReplica) => Life::Replica,
            // A replica may answer late, but takes no writes in any case.
            Server::Silent(Data::OfReplica) if self.promoting.is_none() => Life::Replica,
            Server::Silent(_) | Server::Closed(Data::Refused | Data::Spoiled) => Life::Silent,
            Server::Absent | Server::Stopped(_) => Life::Stopped(self.end(here).await),
        }
    }

    /// Why the server does not run, as the result of a check.
    async fn end(&self, here: &Here) -> Outcome {
        let gone = || Outcome::Failed("its server does not run any more".to_owned());
        let unit = here.server.place.unit.as_ref().filter(|_| here.wishes.role() == Role::Primary);
        let Some(unit) = unit else { return gone() };
        let outcome = self.systemd.monitor(unit).await;
        // systemd may not have noticed the end yet.
        if outcome == Outcome::Done { gone() } else { outcome }
    }

    pub(super) fn note_trouble(&mut self, here: &Here, error: String) {
        if self.trouble.as_ref() != Some(&error) {
            warn!("{}: {error}", here.server.place.directory.display());
        }
        self.trouble = Some(error);
    }
}
