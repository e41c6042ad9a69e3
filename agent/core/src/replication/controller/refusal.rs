//! Keeps a server from serving data that were reverted, or that the operator has given up, and lets the node with
//! the right data be elected.

use alloc::collections::BTreeSet;
use alloc::string::String;

use super::Controller;
use crate::base::Instant;
use crate::replication::decision::{Action, Decision, Failure, Notice, POLL_CHANGING, POLL_URGENT};
use crate::replication::desired::DesiredState;
use crate::replication::observation::Observation;
use crate::replication::promotion::Promotion;
use crate::replication::revert::Verdict;

impl Controller {
    /// Returns the decision to make instead of starting a stopped server.
    pub(super) fn refuse_start(
        &mut self,
        attempt: u64,
        desired: &DesiredState,
        now: Instant,
    ) -> Option<Decision> {
        let (nodes, failure) = match desired.chosen_peer() {
            Some(node) => (BTreeSet::from([node.clone()]), Failure::PeerChosen(node.clone())),
            None if self.reverted == Some(attempt) => (self.complete_nodes(desired), Failure::Reverted),
            None => return None,
        };
        self.promotion.get_or_insert(Promotion::new(Some(attempt), now));
        Some(self.yield_to(nodes, failure, desired, now))
    }

    /// Returns the decision to make instead of promoting a replica.
    pub(super) fn refuse_promotion(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Option<Decision> {
        if let Some(node) = desired.chosen_peer() {
            let nodes = BTreeSet::from([node.clone()]);
            return Some(self.yield_to(nodes, Failure::PeerChosen(node.clone()), desired, now));
        }
        let promotion = self.promotion.as_mut()?;
        let verdict = self.revert.verdict(observation, desired, now);
        if verdict == Verdict::Complete {
            return None;
        }
        if verdict == Verdict::Pending || !promotion.is_prepared() {
            let is_slow = promotion.is_slow(now);
            self.report.notice = is_slow.then_some(Notice::PromotionSlow);
            let interval = if is_slow { POLL_CHANGING } else { POLL_URGENT };
            return Some(Decision::new(promotion.prepare(observation), interval));
        }
        self.revert.refuse(observation);
        if promotion.has_emptied_sync_set() {
            return Some(self.yield_to(self.complete_nodes(desired), Failure::Reverted, desired, now));
        }
        // The voters' sync set still names every node that has the data.
        let attempt = promotion.attempt;
        self.fail(attempt, Failure::Reverted);
        Some(Decision::wait(POLL_CHANGING))
    }

    /// Returns the decision to make instead of letting a primary serve. It is killed, because a clean shutdown
    /// would archive a log that belongs to no history.
    pub(super) fn refuse_primary(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Option<Decision> {
        let attempt = desired.goal.attempt();
        if attempt.is_some() && desired.chosen_peer().is_some() {
            return Some(Decision::new(Action::Kill, POLL_URGENT));
        }
        let leader = self.leader.as_mut()?;
        if leader.is_checked || observation.primary().is_none() {
            return None;
        }
        let verdict = self.revert.verdict(observation, desired, now);
        if !desired.is_holder() {
            // A former holder lacks the commits of its successor, and is about to be demoted. But a new one may be
            // told to serve before it learns that it holds the group.
            let must_wait = attempt.is_some() && verdict != Verdict::Complete;
            return must_wait.then(|| Decision::wait(POLL_CHANGING));
        }
        match verdict {
            Verdict::Complete => {
                leader.is_checked = true;
                None
            }
            Verdict::Pending => Some(Decision::wait(POLL_CHANGING)),
            Verdict::Reverted => {
                self.revert.refuse(observation);
                self.reverted = attempt;
                // Its start has written to the log, so it can no longer continue the group's history.
                self.state.is_ahead = true;
                Some(Decision::new(Action::Kill, POLL_URGENT))
            }
        }
    }

    /// Returns whether the last attempt was refused, and another would not be.
    pub(super) fn is_refusal_lifted(&self, desired: &DesiredState) -> bool {
        let was_refused = matches!(
            self.report.failure,
            Some((_, Failure::Reverted | Failure::PeerChosen(_)))
        );
        was_refused && desired.chosen_peer().is_none() && !self.revert.is_still_behind(desired)
    }

    /// Returns the other nodes that should have the watermark.
    fn complete_nodes(&self, desired: &DesiredState) -> BTreeSet<String> {
        let primary = &desired.watermarks.newest.node;
        if desired.peers.contains(primary) {
            return BTreeSet::from([primary.clone()]);
        }
        // The local sync set may have been reverted too.
        let in_sync = &self.state.sync_set.nodes & &desired.peers;
        if in_sync.is_empty() {
            desired.peers.clone()
        } else {
            in_sync
        }
    }
}
