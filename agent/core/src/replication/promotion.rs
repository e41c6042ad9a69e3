//! Sequences the promotion of a replica.
//!
//! ```text
//! prepare the server ──┐
//!                      ├──▶ promote, until the server is observed as primary
//! empty the sync set ──┘
//! ```
//!
//! The promotion waits until a majority has the empty sync set on disk. Otherwise a second server could be
//! promoted from the same data later. It would lack this one's first commits, and begin a timeline with the
//! same number.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::time::Duration;

use super::decision::{Action, Decision, Failure, Notice, POLL_CHANGING, POLL_URGENT};
use super::desired::DesiredState;
use super::observation::Observation;
use super::state::PersistentState;
use crate::base::Instant;

/// Age from which a promotion is reported as slow.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Maximum time to wait until a majority has stored that other nodes may be elected again.
const YIELD_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Promotion {
    /// `None` in maintenance mode, where the group cannot fail over, so the sync set need not be emptied.
    pub(super) attempt: Option<u64>,
    since: Instant,
    has_emptied_sync_set: bool,
    /// Set once the server is prepared, to its run if it has reported one.
    prepared: Option<Option<String>>,
    /// The run that the last decision was about.
    run: Option<String>,
    /// Set while this node yields to nodes with better data: the reason, and the deadline.
    yielding: Option<(Failure, Instant)>,
}

impl Promotion {
    pub(super) const fn new(attempt: Option<u64>, now: Instant) -> Self {
        Self {
            attempt,
            since: now,
            has_emptied_sync_set: false,
            prepared: None,
            run: None,
            yielding: None,
        }
    }

    pub(super) fn step(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        state: &mut PersistentState,
    ) -> Decision {
        let Some(cluster) = &desired.cluster else {
            return Decision::wait(POLL_CHANGING);
        };
        self.run = observation.run().cloned();
        let was_restarted = self.run.is_some() && self.prepared.as_ref().is_some_and(|run| *run != self.run);
        if was_restarted {
            self.prepared = None;
        }

        // An empty sync set locks the other nodes out, so it is published only for a server that can be
        // promoted.
        let is_promotable =
            self.prepared.is_some() || observation.replica().is_some_and(|replica| replica.is_promotable);
        if is_promotable && !self.has_emptied_sync_set && self.attempt.is_some() {
            self.has_emptied_sync_set = true;
            state.publish(BTreeSet::new(), cluster.committed);
            // Without a majority to store it, commits wait for the peers instead.
            let must_wait = desired.is_synchronous && !cluster.can_commit_without_predecessor;
            state.standbys = if must_wait {
                desired.peers.clone()
            } else {
                BTreeSet::new()
            };
            state.alone_since = None;
        }
        if self.prepared.is_none() {
            return Decision::new(Action::PreparePromotion, POLL_URGENT);
        }
        // A server whose preparation fails remains a replica, and must remember these.
        state.is_ahead = false;
        state.source.clear();
        if self.awaits_majority(desired, state) {
            return Decision::wait(POLL_CHANGING);
        }
        Decision::new(Action::Promote, POLL_URGENT)
    }

    /// Replaces [`Self::step`] while the data may be incomplete. Applying the rest of the log may complete them.
    pub(super) fn prepare(&mut self, observation: &Observation) -> Action {
        self.run = observation.run().cloned();
        if self.is_prepared() || self.run.is_none() {
            Action::Wait
        } else {
            Action::PreparePromotion
        }
    }

    fn awaits_majority(&self, desired: &DesiredState, state: &PersistentState) -> bool {
        let has_majority = desired
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.can_commit_without_predecessor);
        self.has_emptied_sync_set && has_majority && desired.committed() != state.sync_set.version
    }

    pub(super) fn prepared(&mut self) {
        self.prepared = Some(self.run.clone());
    }

    pub(super) const fn is_prepared(&self) -> bool {
        self.prepared.is_some()
    }

    pub(super) const fn has_emptied_sync_set(&self) -> bool {
        self.has_emptied_sync_set
    }

    pub(super) fn is_slow(&self, now: Instant) -> bool {
        now >= self.since.after(SLOW_AFTER)
    }

    pub(super) fn notice(
        &self,
        desired: &DesiredState,
        state: &PersistentState,
        now: Instant,
    ) -> Option<Notice> {
        let notice = if self.awaits_majority(desired, state) {
            Notice::NoMajority
        } else {
            Notice::PromotionSlow
        };
        self.is_slow(now).then_some(notice)
    }

    /// Abandons the promotion in favour of `nodes`, which must first become electable.
    pub(super) fn yield_to(
        &mut self,
        nodes: BTreeSet<String>,
        failure: Failure,
        desired: &DesiredState,
        state: &mut PersistentState,
        now: Instant,
    ) {
        let can_be_elected = nodes.iter().all(|node| state.sync_set.includes(node));
        if !can_be_elected {
            state.publish(nodes, desired.committed());
        }
        self.yielding = Some((failure, if can_be_elected { now } else { now.after(YIELD_MAX) }));
    }

    pub(super) const fn is_yielding(&self) -> bool {
        self.yielding.is_some()
    }

    /// Returns why the promotion was given up, once the other nodes can be elected.
    pub(super) fn yielded(
        &self,
        desired: &DesiredState,
        state: &PersistentState,
        now: Instant,
    ) -> Option<Failure> {
        let (failure, until) = self.yielding.as_ref()?;
        (now >= *until || desired.committed() == state.sync_set.version).then(|| failure.clone())
    }
}
