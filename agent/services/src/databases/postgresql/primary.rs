//! A primary: passes what its server says to `agent_core::copies`, which decides, and carries out the decision.

use std::collections::BTreeSet;

use agent_core::copies::{self, Connection, Farewell, Standing};
use agent_kernel::clock;

use super::AT_ONCE;
use super::look::{self, Facts, literal};
use super::session::{Session, SessionError};
use super::settings;
use crate::databases::Wishes;
use agent_api::executor::protocol::{Follower, Surroundings};

pub(super) struct Primary {
    pub(super) copies: copies::Primary,
    /// The replicas that follow, for people.
    followers: Vec<Follower>,
}

impl Primary {
    pub(super) const fn new(copies: copies::Primary) -> Self {
        Self { copies, followers: Vec::new() }
    }

    /// Takes the nodes that commits should wait for so far, and returns the new set.
    pub(super) async fn review(
        &mut self,
        wishes: &Wishes,
        surroundings: &Surroundings,
        facts: &Facts,
        awaited: &BTreeSet<String>,
        session: &Session,
    ) -> Result<BTreeSet<String>, SessionError> {
        self.end_dead(surroundings, session).await?;
        let standing = Standing {
            position: facts.position,
            awaited: settings::awaited(&facts.standbys),
            is_attentive: facts.is_attentive,
            connections: Some(self.look(wishes, session).await?),
        };
        Ok(self.copies.review(&standing, &wishes.around(surroundings), awaited, clock::now()))
    }

    async fn look(&mut self, wishes: &Wishes, session: &Session) -> Result<Vec<Connection>, SessionError> {
        let found = look::connections(session, wishes.reader()).await?;
        let connections: Vec<Connection> = found.iter().map(|(connection, _)| connection.clone()).collect();
        self.copies.hear(&connections);
        // Other programs may follow, too, but they never take over.
        let follower = |node: &String| {
            let position = self.copies.position(node)?;
            let is_it = |it: &Connection| it.is_of(node) && it.position() == Some(position);
            let (_, lag) = found.iter().find(|(connection, _)| is_it(connection))?;
            Some(Follower { node: node.clone(), lag: *lag })
        };
        self.followers = wishes.others().filter_map(follower).collect();
        Ok(connections)
    }

    /// The replicas that have everything up to `goal`. Waits while successors still get more.
    pub(super) async fn followed_to(
        &mut self,
        goal: u64,
        wishes: &Wishes,
        session: &Session,
    ) -> Result<BTreeSet<String>, SessionError> {
        let mut farewell = Farewell::new(goal, clock::now());
        loop {
            self.look(wishes, session).await?;
            if let Some(complete) = farewell.complete(&self.copies, wishes.others(), clock::now()) {
                return Ok(complete);
            }
            tokio::time::sleep(AT_ONCE).await;
        }
    }

    async fn end_dead(&mut self, surroundings: &Surroundings, session: &Session) -> Result<(), SessionError> {
        for node in self.copies.newly_dead(&surroundings.dead) {
            let end = format!(
                "SELECT pid, pg_terminate_backend(pid) FROM pg_stat_replication WHERE lower(application_name) = lower({})",
                literal(&node)
            );
            let ended = session.rows(&end).await?;
            let processes = ended.iter().filter_map(|row| row.text("pid").map(str::to_owned));
            self.copies.end(&node, processes.collect());
        }
        Ok(())
    }

    pub(super) fn followers(&self) -> Vec<Follower> {
        self.followers.clone()
    }
}
