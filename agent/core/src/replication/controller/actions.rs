//! Chooses the replication controller's next action in each phase.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Controller, EffectiveGoal, ObservedRole};
use crate::base::Instant;
use crate::replication::decision::{
    Action, Decision, Failure, Notice, POLL_CHANGING, POLL_STEADY, Shutdown, Stall,
};
use crate::replication::desired::{DesiredState, Goal};
use crate::replication::observation::{
    Data, ErrorKind, History, Hold, Observation, PrimaryState, Role, Server,
};
use crate::replication::overwrite::Overwrite;
use crate::replication::promotion::Promotion;
use crate::replication::publisher::Sample;
use crate::replication::restart::{Comparison, is_latest_snapshot};

impl Controller {
    pub(super) fn stopped(
        &mut self,
        goal: EffectiveGoal,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if self.is_killed || self.must_kill(desired, now) {
            return Decision::new(Action::Kill, POLL_STEADY);
        }
        match (goal, desired.goal) {
            (EffectiveGoal::Serve, Goal::Primary { attempt }) => {
                self.start_for_promotion(attempt, observation, desired, now)
            }
            (EffectiveGoal::Follow, _) => self.follow(observation, desired, now),
            _ => Decision::wait(POLL_STEADY),
        }
    }

    fn start_for_promotion(
        &mut self,
        attempt: u64,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if let Some(decision) = self.refuse_start(attempt, desired, now) {
            return decision;
        }
        let role = match observation.data {
            // A primary writes to its log at each start, and admits clients on the node's own address.
            Data::Primary if self.capabilities.starts_without_loss && self.revert.is_suspect(desired) => {
                Role::Replica
            }
            Data::Primary => Role::Primary,
            Data::Replica => Role::Replica,
            Data::Absent | Data::Damaged => {
                self.fail(Some(attempt), Failure::NoData);
                return Decision::wait(POLL_STEADY);
            }
        };
        let is_held = observation.server == Server::Stopped(Hold::Changing);
        if self.job.is_some() || self.served == Some(attempt) || is_held {
            return Decision::wait(POLL_CHANGING);
        }
        if let Some(peers) = &observation.peers
            && let Comparison::Outdated(node) = self.restart.compare(None, peers, desired, &self.state, now)
        {
            self.promotion.get_or_insert(Promotion::new(Some(attempt), now));
            return self.yield_to_newer(node, desired, now);
        }
        Decision::new(Action::Start { role, upstream: None }, POLL_CHANGING)
    }

    pub(super) fn replica(
        &mut self,
        goal: EffectiveGoal,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        let claims_writes =
            observation.primary().is_some_and(|primary| !primary.is_read_only) && !observation.is_foreign;
        match goal {
            EffectiveGoal::Follow => self.follow(observation, desired, now),
            EffectiveGoal::Idle if claims_writes => Decision::new(
                Action::Follow {
                    upstream: None,
                    may_restart: false,
                },
                POLL_CHANGING,
            ),
            EffectiveGoal::Serve | EffectiveGoal::Reopen | EffectiveGoal::Observe | EffectiveGoal::Idle => {
                Decision::wait(POLL_STEADY)
            }
        }
    }

    /// Returns the next action towards a streaming replica, for a server that is not a primary.
    fn follow(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Decision {
        let is_ours = observation
            .history()
            .map_or(!observation.is_foreign, |history| history != History::Foreign);
        if !is_ours {
            return Decision::wait(POLL_STEADY);
        }
        self.state.become_replica(
            desired
                .peers
                .iter()
                .filter(|_| desired.is_synchronous)
                .cloned()
                .collect(),
        );
        let overwrite = self.decide_overwrite(observation, desired);
        // A start or resync on a hung disk would fail, and be mistaken for damaged data.
        let may_restart = !desired.in_maintenance && !self.health.is_disk_hung(now);

        let from = desired
            .upstream()
            .filter(|_| may_restart && !self.capabilities.resyncs_itself);
        let plan = from.and_then(|from| self.resync.plan(observation, from, overwrite, now));
        match (plan, &observation.server) {
            (Some(Ok(action)), _) => {
                if let Some(from) = from.filter(|_| action != Action::Restart) {
                    self.publisher
                        .resync_begins(from, observation.upstream_position.as_ref(), desired);
                }
                Decision::new(action, POLL_CHANGING)
            }
            (Some(Err(notice)), Server::Stopped(_)) => {
                self.report.notice = notice;
                Decision::wait(POLL_CHANGING)
            }
            (None, Server::Stopped(hold)) if may_restart && self.job.is_none() => {
                self.resync
                    .start(observation, *hold, self.capabilities, desired, now)
            }
            (None, Server::Stopped(_)) => Decision::wait(if self.job.is_some() {
                POLL_CHANGING
            } else {
                POLL_STEADY
            }),
            _ if matches!(observation.data, Data::Absent | Data::Damaged) => Decision::wait(POLL_STEADY),
            (plan, _) => {
                let notice = self.report.notice.take().or(plan.and_then(Result::err).flatten());
                self.report.notice = notice.or(self.resync.notice(now));
                self.stream(may_restart, observation, desired, now)
            }
        }
    }

    fn decide_overwrite(&mut self, observation: &Observation, desired: &DesiredState) -> Overwrite {
        if self.capabilities.resyncs_itself {
            return Overwrite::Allowed;
        }
        let refused = self.revert.refused();
        let overwrite = self
            .overwrite
            .evaluate(observation, refused, desired, &mut self.state);
        // Reverted data are judged once they have been compared with a primary.
        let is_undecided = refused.is_some() && observation.upstream_position.is_none();
        if overwrite == Overwrite::Forbidden && !is_undecided && desired.watermarks.newest.chosen().is_none()
        {
            self.report.notice = Some(Notice::Ahead);
        }
        if let Some(node) = desired.expected_upstream().filter(|_| observation.is_streaming()) {
            self.state.source.clone_from(node);
            self.publisher.follow();
        }
        overwrite
    }

    fn stream(
        &mut self,
        may_restart: bool,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        let upstream = match self.capabilities.resyncs_itself {
            _ if self.state.is_ahead => None,
            true => desired.upstream(),
            false => self.resync.upstream(observation, desired, now),
        };
        if self.capabilities.is_volatile {
            if let Some(replica) = observation.replica().filter(|replica| replica.is_streaming) {
                self.state.run.clone_from(&replica.run);
                self.restart.replicated(now);
            }
            // Another node has been primary since.
            self.state.alone_since.take_if(|_| upstream.is_some());
        }
        if observation.server == Server::Unresponsive && upstream.is_none() {
            // The server may well be streaming.
            return Decision::wait(POLL_CHANGING);
        }
        // A server that refuses xbeat may log each attempt.
        let is_stable = observation.is_streaming()
            || observation.server == Server::Refusing
            || !self.resync.is_connecting(now);
        Decision::new(
            Action::Follow {
                upstream: upstream.cloned(),
                may_restart,
            },
            if is_stable { POLL_STEADY } else { POLL_CHANGING },
        )
    }

    pub(super) fn promoting(
        &mut self,
        observed_role: ObservedRole,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if self.promotion.as_ref().is_some_and(Promotion::is_yielding) {
            return self.finish_yielding(desired, now);
        }
        if observed_role == ObservedRole::Restarted
            && let Some(decision) = self.compare_with_peers(observation, desired, now)
        {
            return decision;
        }
        if let Some(decision) = self.refuse_promotion(observation, desired, now) {
            return decision;
        }
        let Some(promotion) = &mut self.promotion else {
            return Decision::wait(POLL_CHANGING);
        };
        if self.capabilities.is_volatile
            && let Some(run) = observation.run()
        {
            self.state.run.clone_from(run);
        }
        let mut decision = promotion.step(observation, desired, &mut self.state);
        if promotion.is_slow(now) {
            // Poll less often, since the server logs each promotion request.
            decision.interval = POLL_CHANGING;
        }
        self.report.notice = promotion.notice(desired, &self.state, now);
        decision
    }

    /// Returns the decision to make instead of promoting a restarted in-memory server, or `None` if its data
    /// are the newest.
    fn compare_with_peers(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Option<Decision> {
        let Some(replica) = observation.replica().filter(|replica| replica.is_promotable) else {
            // The server is still loading its data, or has started as a primary whose old snapshot the
            // replicas could copy.
            return Some(Decision::new(
                Action::Follow {
                    upstream: None,
                    may_restart: false,
                },
                POLL_CHANGING,
            ));
        };
        let Some(peers) = observation.peers.as_ref().filter(|_| desired.cluster.is_some()) else {
            return Some(Decision::wait(POLL_CHANGING));
        };
        if !is_latest_snapshot(&replica.dataset, &self.state) {
            // The server may save its old data again, with a new time.
            self.state.alone_since = None;
        }
        self.report.notice =
            match self
                .restart
                .compare(Some(&replica.dataset), peers, desired, &self.state, now)
            {
                Comparison::Newest => return None,
                Comparison::Outdated(node) if desired.goal != Goal::Observe => {
                    return Some(self.yield_to_newer(node, desired, now));
                }
                Comparison::Outdated(node) => Some(Notice::PeerNewer(node)),
                Comparison::Pending(node) => Some(Notice::PeerUnreachable(node)),
            };
        Some(Decision::wait(POLL_CHANGING))
    }

    fn yield_to_newer(&mut self, node: String, desired: &DesiredState, now: Instant) -> Decision {
        self.yield_to(
            BTreeSet::from([node.clone()]),
            Failure::PeerNewer(node),
            desired,
            now,
        )
    }

    /// Fails the attempt once `nodes` can be elected.
    pub(super) fn yield_to(
        &mut self,
        nodes: BTreeSet<String>,
        failure: Failure,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if let Some(promotion) = self
            .promotion
            .as_mut()
            .filter(|promotion| !promotion.is_yielding())
        {
            let is_retry = self.report.is_outdated;
            if is_retry && self.state.sync_set.version == 0 {
                // The group has stayed here, so the voters may never have learned that all peers were in sync
                // again. The agent tells them only of a set with a version.
                self.state.publish(nodes.clone(), desired.committed());
            }
            promotion.yield_to(nodes, failure, desired, &mut self.state, now);
        }
        self.finish_yielding(desired, now)
    }

    fn finish_yielding(&mut self, desired: &DesiredState, now: Instant) -> Decision {
        let Some(promotion) = &self.promotion else {
            return Decision::wait(POLL_CHANGING);
        };
        self.report.is_outdated = true;
        self.report.sync_set = self.state.sync_set.clone();
        if let Some(failure) = promotion.yielded(desired, &self.state, now) {
            self.fail(promotion.attempt, failure);
        }
        Decision::wait(POLL_CHANGING)
    }

    pub(super) fn promotion_failed(&mut self, error: ErrorKind, desired: &DesiredState, now: Instant) {
        let Some(promotion) = &mut self.promotion else {
            return;
        };
        let attempt = promotion.attempt;
        match error {
            ErrorKind::Unreachable | ErrorKind::Other => {}
            // The log that the replica cannot apply came from its only peer, which therefore has all data.
            ErrorKind::Corrupt if desired.peers.len() == 1 => {
                promotion.yield_to(
                    desired.peers.clone(),
                    Failure::Engine(error),
                    desired,
                    &mut self.state,
                    now,
                );
            }
            ErrorKind::Refused | ErrorKind::Corrupt | ErrorKind::NeedsOperator => {
                self.fail(attempt, Failure::Engine(error))
            }
        }
    }

    pub(super) fn primary(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if let Some(decision) = self.refuse_primary(observation, desired, now) {
            return decision;
        }
        let is_refusing = observation.server == Server::Refusing;
        let Some(leader) = &mut self.leader else {
            return Decision::wait(if is_refusing || observation.primary().is_some() {
                POLL_STEADY
            } else {
                POLL_CHANGING
            });
        };
        // Replicas lose a primary whose disk hangs, as they would a dead one. They must stay in the sync set to replace it.
        let is_disk_hung = self.health.is_disk_hung(now);
        let Some(primary) = observation.primary() else {
            if !is_disk_hung {
                leader.replicas.drop_dead(desired, &mut self.state);
            }
            let action = if is_disk_hung {
                Action::Wait
            } else {
                Action::Lead {
                    disconnect: Vec::new(),
                    is_switchover_pending: false,
                }
            };
            return Decision::new(action, if is_refusing { POLL_STEADY } else { POLL_CHANGING });
        };
        leader.observe(primary, desired);
        if !is_disk_hung {
            leader.replicas.evaluate(
                primary,
                self.health.is_disk_slow(now),
                desired,
                &mut self.state,
                now,
            );
        }
        if self.capabilities.is_volatile {
            let is_alone = primary
                .connections
                .iter()
                .all(|connection| leader.replicas.is_stale(connection));
            if !is_alone {
                self.restart.replicated(now);
            }
            self.state.run.clone_from(&primary.run);
            self.state.alone_since =
                is_alone.then(|| self.state.alone_since.unwrap_or(observation.wall_clock));
        }
        let decision = leader.lead(primary, &self.state, desired, now);
        self.report.notice = leader.notice(primary, &self.state, now);
        if desired.is_holder() && desired.chosen_peer().is_none() {
            self.claim_data(primary, observation, desired, now);
        }
        if is_disk_hung {
            Decision::wait(POLL_STEADY)
        } else {
            decision
        }
    }

    /// Records that this primary's data are the group's.
    fn claim_data(
        &mut self,
        primary: &PrimaryState,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) {
        self.state.is_ahead = false;
        self.state.source.clear();
        self.overwrite.mark_primary();
        if let Some((leader, position)) = self.leader.as_ref().zip(observation.position.as_ref()) {
            let sample = Sample {
                primary,
                position,
                replicas: &leader.replicas,
                state: &self.state,
                may_be_restored: self.revert.may_be_restored(),
                is_promoted: leader.is_promoted,
            };
            self.publisher.update(sample, desired, now);
        }
        self.revert.admit(desired);
    }

    pub(super) fn demoting(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if self.must_kill(desired, now) {
            return Decision::new(Action::Kill, POLL_CHANGING);
        }
        if desired.is_taken() {
            return Decision::new(Action::Demote(Shutdown::Immediate), POLL_CHANGING);
        }
        let is_stalled = self.health.stall(now).is_some_and(Stall::is_local);
        let (Some(leader), Some(primary)) = (&mut self.leader, observation.primary()) else {
            // A primary that is merely slow must still report which replicas are in sync.
            let must_answer = observation.server == Server::Unresponsive && self.job.is_none();
            return Decision::new(
                if must_answer {
                    Action::Wait
                } else {
                    Action::Demote(Shutdown::Orderly)
                },
                POLL_CHANGING,
            );
        };
        leader.observe(primary, desired);
        if is_stalled {
            let positions = leader.replicas.positions();
            let mut in_sync = desired
                .peers
                .iter()
                .filter(|node| self.state.sync_set.includes(node));
            let is_lossless = in_sync.all(|node| positions.get(node) >= Some(&primary.position));
            return Decision::new(
                if is_lossless { Action::Kill } else { Action::Wait },
                POLL_CHANGING,
            );
        }
        self.demotion.step(primary, leader, desired, &mut self.state, now)
    }
}
