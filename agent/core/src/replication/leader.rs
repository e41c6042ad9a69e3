//! Manages a primary until its server restarts: holds clients back until the standbys have all recovered
//! commits, tracks the replicas, and prepares a switchover.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::decision::{Action, Decision, Notice, POLL_CHANGING, POLL_STEADY, POLL_URGENT};
use super::desired::DesiredState;
use super::observation::{Capabilities, PrimaryState, Readiness};
use super::replicas::{GRACE, Replicas};
use super::state::PersistentState;
use crate::base::Instant;

/// Maximum time for which a switchover waits for a busy primary or replica. `xbeat takeover` waits for twice
/// as long.
const BUSY_MAX: Duration = Duration::from_secs(30);
/// Age from which the read barrier is reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// `None` until the server has answered.
    run: Option<String>,
    pub(super) replicas: Replicas,
    /// Cleared for a server that has started as a primary.
    pub(super) is_promoted: bool,
    /// Set once the data were checked against the watermark.
    pub(super) is_checked: bool,
    barrier: Barrier,
    writes: Writes,
    switchover_pending_since: Option<Instant>,
}

/// The *read barrier*. A recovery makes commits visible that were still waiting for a standby, and a failover would lose them. So no client
/// is admitted until each standby has them, or has been dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Barrier {
    /// The next observation gives the position.
    Due,
    At {
        position: u64,
        since: Instant,
    },
    Passed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writes {
    /// The server has started read-only, or a switchover has stopped the writes.
    Stopped,
    /// If the server is read-only now, an operator has done that.
    Resumed,
}

impl Leader {
    /// `is_promoted` is false for a server that may have recovered from a crash.
    pub(super) fn new(
        is_promoted: bool,
        capabilities: Capabilities,
        state: &PersistentState,
        desired: &DesiredState,
    ) -> Self {
        let needs_barrier = !is_promoted && !state.standbys.is_empty();
        // Dropping a replica is quicker than its reconnect. But where positions are reused, it must compare them before the next write.
        let has_grace = needs_barrier && capabilities.reuses_positions;
        Self {
            run: None,
            replicas: Replicas::new(state, desired, has_grace),
            is_promoted,
            is_checked: false,
            barrier: if needs_barrier {
                Barrier::Due
            } else {
                Barrier::Passed
            },
            writes: Writes::Stopped,
            switchover_pending_since: None,
        }
    }

    /// Returns whether this is the leader of `run`, or could be.
    pub(super) fn leads(&self, run: &String) -> bool {
        self.run.as_ref().is_none_or(|own| own == run)
    }

    pub(super) const fn has_answered(&self) -> bool {
        self.run.is_some()
    }

    pub(super) fn observe(&mut self, primary: &PrimaryState, desired: &DesiredState) {
        self.run = Some(primary.run.clone());
        self.replicas.observe(&primary.connections, desired);
    }

    /// Records that a switchover stops the writes. That ends sessions whose commits wait, and makes those commits visible.
    pub(super) const fn stop_writes(&mut self) {
        self.writes = Writes::Stopped;
        self.barrier = Barrier::Due;
    }

    /// Returns the action for a primary, after its replicas have been evaluated.
    pub(super) fn lead(
        &mut self,
        primary: &PrimaryState,
        state: &PersistentState,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if self.barrier == Barrier::Due {
            self.barrier = Barrier::At {
                position: primary.position,
                since: now,
            };
        }
        if self.unconfirmed(state).is_empty() {
            self.barrier = Barrier::Passed;
        }
        if !primary.is_read_only {
            self.writes = Writes::Resumed;
        }
        if self.writes == Writes::Stopped {
            return Decision::new(Action::ResumeWrites, POLL_CHANGING);
        }

        let is_switchover_pending = desired
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.is_switchover_pending);
        if is_switchover_pending {
            self.switchover_pending_since.get_or_insert(now);
        } else if !self.is_too_busy(primary, now) {
            // The agent ends the preparation a moment before it requests the demotion, which must still know
            // that it has failed.
            self.switchover_pending_since = None;
        }
        let stale = primary
            .connections
            .iter()
            .filter(|connection| self.replicas.is_stale(connection));
        let action = Action::Lead {
            disconnect: stale.map(|connection| connection.id.clone()).collect(),
            is_switchover_pending,
        };
        Decision::new(action, self.interval(is_switchover_pending, now))
    }

    fn interval(&self, is_switchover_pending: bool, now: Instant) -> Duration {
        match self.barrier {
            // Clients wait for a replica that is about to reconnect.
            Barrier::At { since, .. } if now < since.after(GRACE) => POLL_URGENT,
            Barrier::At { .. } | Barrier::Due => POLL_CHANGING,
            Barrier::Passed if is_switchover_pending || self.replicas.is_changing() => POLL_CHANGING,
            Barrier::Passed => POLL_STEADY,
        }
    }

    /// Returns the standbys that have not reached the read barrier.
    fn unconfirmed(&self, state: &PersistentState) -> Vec<String> {
        let Barrier::At { position, .. } = self.barrier else {
            return Vec::new();
        };
        let positions = self.replicas.positions();
        state
            .standbys
            .iter()
            .filter(|node| positions.get(node) < Some(&position))
            .cloned()
            .collect()
    }

    pub(super) fn admits_clients(&self) -> bool {
        self.barrier == Barrier::Passed && self.writes == Writes::Resumed
    }

    pub(super) fn must_prepare(&self, primary: &PrimaryState, now: Instant) -> bool {
        primary.readiness != Readiness::Ready && !self.is_too_busy(primary, now)
    }

    /// Returns whether the wait for a busy primary or replica has timed out. Clients would wait as long
    /// again, so the switchover should be cancelled.
    pub(super) fn is_too_busy(&self, primary: &PrimaryState, now: Instant) -> bool {
        primary.readiness == Readiness::Busy
            && self
                .switchover_pending_since
                .is_some_and(|since| now >= since.after(BUSY_MAX))
    }

    pub(super) const fn end_switchover(&mut self) {
        self.switchover_pending_since = None;
    }

    pub(super) fn notice(
        &self,
        primary: &PrimaryState,
        state: &PersistentState,
        now: Instant,
    ) -> Option<Notice> {
        let impersonated = self.replicas.impersonated();
        if !impersonated.is_empty() {
            return Some(Notice::NameTaken(impersonated));
        }
        if matches!(self.barrier, Barrier::At { since, .. } if now >= since.after(REPORT_AFTER)) {
            return Some(Notice::Unconfirmed(self.unconfirmed(state)));
        }
        (primary.is_read_only && self.writes == Writes::Resumed).then_some(Notice::ReadOnly)
    }
}
