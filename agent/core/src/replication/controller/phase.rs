//! Reduces the goal and the observation to the inputs of the state machine, and enters the resulting phase.

use alloc::string::String;

use super::{Controller, EffectiveGoal, ObservedRole, Origin, Phase};
use crate::base::Instant;
use crate::replication::demotion::Demotion;
use crate::replication::desired::{DesiredState, Goal};
use crate::replication::leader::Leader;
use crate::replication::observation::{Data, Observation, Server};
use crate::replication::promotion::Promotion;
use crate::replication::state::PersistentState;

impl Controller {
    pub(super) fn adopt_state(&mut self, observation: &Observation) {
        match (&observation.stored, self.origin) {
            (Some(stored), Origin::Unset) => {
                self.state = stored.resumed();
                self.origin = Origin::Stored;
            }
            (Some(_), Origin::New) => self.origin = Origin::Stored,
            // The data have been replaced.
            (None, Origin::Stored) => {
                self.state = PersistentState {
                    last_version: self.state.last_version,
                    ..PersistentState::default()
                };
                self.origin = Origin::New;
                self.leader = None;
            }
            (Some(_), Origin::Stored) | (None, Origin::Unset | Origin::New) => {}
        }
    }

    pub(super) fn effective_goal(&self, desired: &DesiredState) -> EffectiveGoal {
        match desired.goal {
            Goal::Primary { attempt }
                if self
                    .report
                    .failure
                    .as_ref()
                    .is_some_and(|(failed, _)| *failed == attempt) =>
            {
                EffectiveGoal::Observe
            }
            Goal::Primary { .. } => EffectiveGoal::Serve,
            Goal::Observe if desired.in_maintenance && desired.is_holder() => EffectiveGoal::Reopen,
            Goal::Observe => EffectiveGoal::Observe,
            Goal::Idle => EffectiveGoal::Idle,
            Goal::Replica => EffectiveGoal::Follow,
        }
    }

    pub(super) fn observed_role(&self, observation: &Observation) -> ObservedRole {
        let is_other_run =
            observation.stored.is_some() && observation.run().is_some_and(|run| *run != self.state.run);
        // In maintenance mode, nothing else indicates that a promotion is in progress.
        let is_reopening = self
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.attempt.is_none())
            && observation.replica().is_some();
        let is_primary = match &observation.server {
            _ if self.is_killed || observation.data == Data::Absent => return ObservedRole::Down,
            _ if self.capabilities.is_volatile && (is_other_run || is_reopening) => {
                return ObservedRole::Restarted;
            }
            Server::Stopped(_) => return ObservedRole::Down,
            Server::Primary(primary)
                if primary.is_read_only && !self.is_leading(&primary.run) && !observation.is_foreign =>
            {
                return ObservedRole::ReadOnlyPrimary;
            }
            Server::Primary(_) => true,
            Server::Replica(_) => false,
            Server::Starting { .. } | Server::Unresponsive | Server::Refusing => {
                observation.data == Data::Primary
            }
        };
        match (is_primary, observation.is_foreign) {
            (true, true) => ObservedRole::Foreign,
            (true, false) => ObservedRole::Primary,
            (false, _) => ObservedRole::Replica,
        }
    }

    fn is_leading(&self, run: &String) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| leader.has_answered() && leader.leads(run))
    }

    /// Enters `phase`: drops the state of other phases, and creates any that is missing.
    pub(super) fn enter(
        &mut self,
        phase: Phase,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) {
        let is_promoted = self.promotion.as_ref().is_some_and(Promotion::is_prepared);
        self.phase = phase;
        self.report.notice = None;
        self.update_promotion(desired.goal.attempt(), now);
        self.update_leader(is_promoted, observation, desired);
        if phase != Phase::Demoting {
            self.demotion = Demotion::default();
        }
    }

    fn update_promotion(&mut self, attempt: Option<u64>, now: Instant) {
        // A replica that restarts during its promotion keeps its empty sync set.
        let is_restarting = self.phase == Phase::Stopped && attempt.is_some();
        self.promotion.take_if(|promotion| promotion.attempt != attempt);
        if self.phase == Phase::Promoting {
            self.promotion.get_or_insert(Promotion::new(attempt, now));
        } else if !is_restarting {
            self.promotion = None;
        }
    }

    fn update_leader(&mut self, is_promoted: bool, observation: &Observation, desired: &DesiredState) {
        let is_primary = matches!(self.phase, Phase::Primary | Phase::Demoting);
        let is_recovering = matches!(observation.server, Server::Starting { .. });
        if !is_primary || is_recovering {
            self.leader = None;
            return;
        }
        self.leader
            .take_if(|leader| observation.run().is_some_and(|run| !leader.leads(run)));
        // A restored backup has no state file, but its commits wait for the group's standbys.
        let awaits_standbys = observation
            .primary()
            .is_some_and(|primary| !primary.standbys.is_empty());
        let is_restored = awaits_standbys && desired.in_maintenance && desired.is_holder();
        let is_ours = observation.stored.is_some() || desired.goal.attempt().is_some() || is_restored;
        // Until an agent has sent this node's name, its own server would count as a lost replica.
        if is_ours && desired.cluster.is_some() {
            self.leader
                .get_or_insert_with(|| Leader::new(is_promoted, self.capabilities, &self.state, desired));
        }
    }
}
