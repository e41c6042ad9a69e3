//! The state machine of a drain, on the node that gives a group up.
//!
//! *Drain*: a node without the lease passes VIP traffic only after it released a valid lease for a planned reason,
//! and for at most `drain`. A drain can delay that release, and has no other effect on the lease.
//!
//! ```text
//!      planned             released, and a               no connection left, deadline,
//!      switchover          successor is armed            or holder again
//! Idle ----------> Arming -------------------> Draining ------------------------------> Ended
//!  ^                | |                            |                                     ^ ^
//!  +----------------+ |                            +-----------> Resetting --------------+ |
//!   called off,       |                        not forwarded, or cancelled                 |
//!   or unplanned      +--------------------------------------------------------------------+
//!                          released, and none is armed
//! ```
//! Ended behaves like Idle.

use core::time::Duration;

use agent_common::{NodeId, NodeSet};

use crate::base::drain::{ARM_TIMEOUT, DrainId, DrainOutcome, DrainReport, DrainState, HandoverDrain};
use crate::base::{Action, ActionQueue, GateKind, Group, GroupPhase, Instant, LeaseReason};
use crate::votes::Identity;

use super::{GroupContext, Lease, LeasePhase};

/// The time that this node gets to reset its clients.
const RESET_TIME: Duration = Duration::from_millis(250);
/// The time for an election, beyond two deadtimes.
const ELECTION_TIME: Duration = Duration::from_secs(2);

/// The lease, as far as a drain depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tenure {
    /// This node has the lease, and no switchover is due that could be drained.
    Holds,
    /// It will release a valid lease for a planned reason.
    Prepares,
    /// It does so now.
    Releases,
    /// It has no lease, and this is the holder.
    Without(Option<NodeId>),
}

#[derive(Clone, Copy, Debug)]
struct Inputs {
    tenure: Tenure,
    duration: Duration,
    deadtime: Duration,
    has_gate: bool,
    is_superseded: bool,
    now: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Drain {
    state: DrainState,
    /// False until the first action, which ends a drain that an earlier process has left in the kernel.
    is_written: bool,
    report: DrainReport,
    /// The nodes that were armed at the release.
    forwarders: NodeSet,
    /// The first holder since the release.
    successor: Option<NodeId>,
    /// The time at which the drain fails unless a holder is known.
    holder_due_at: Instant,
    is_cancelled: bool,
}

impl Drain {
    pub(super) fn new(group: &Group, handover: Option<HandoverDrain>, now: Instant) -> Self {
        let resumed = handover
            .zip(group.drain)
            .map(|(drain, duration)| DrainState::Draining {
                id: drain.id,
                until: drain.until.min(now.after(duration)),
            });
        Self::from_state(resumed.unwrap_or(DrainState::Idle), group.eligible_nodes)
    }

    fn from_state(state: DrainState, forwarders: NodeSet) -> Self {
        Self {
            state,
            is_written: false,
            report: DrainReport::default(),
            forwarders,
            successor: None,
            holder_due_at: Instant::NEVER,
            is_cancelled: false,
        }
    }

    pub(super) const fn handover_state(&self) -> Option<HandoverDrain> {
        let DrainState::Draining { id, until } = self.state else {
            return None;
        };
        Some(HandoverDrain { id, until })
    }

    pub(crate) const fn is_draining(&self) -> bool {
        matches!(self.state, DrainState::Draining { .. })
    }

    /// Returns whether the VIPs must stay although this node has no lease.
    pub(crate) const fn needs_vips(&self) -> bool {
        self.state.passes_until().is_some()
    }

    /// Returns whether the release must wait for one of the `successors`.
    pub(crate) fn awaits_any(&self, successors: NodeSet, now: Instant) -> bool {
        let DrainState::Arming { id } = self.state else {
            return false;
        };
        let settled = self.report.armed | self.report.refused | self.report.blocked;
        now < arming_deadline(id) && !(successors - settled).is_empty()
    }

    /// Records a report, unless it is about an earlier drain.
    pub(crate) fn handle_report(&mut self, report: DrainReport) {
        if let DrainState::Arming { id } | DrainState::Draining { id, .. } = self.state
            && id == report.id
        {
            self.report = report;
        }
    }

    pub(crate) const fn cancel(&mut self) {
        self.is_cancelled = true;
    }

    fn advance(&mut self, inputs: Inputs) {
        use DrainState::{Arming, Draining, Ended, Idle, Resetting};
        use Tenure::{Holds, Prepares, Releases, Without};
        let now = inputs.now;
        self.state = match (self.state, inputs.tenure) {
            (Idle | Ended { .. }, Prepares) if inputs.has_gate => {
                *self = Self::from_state(Idle, NodeSet::EMPTY);
                Arming { id: DrainId(now.0) }
            }
            (Idle | Ended { .. }, Releases) if !inputs.has_gate => Ended {
                id: DrainId(now.0),
                outcome: DrainOutcome::NoGate,
            },
            (Arming { .. }, Holds | Without(_)) => Idle,
            (Arming { id }, Releases) => self.begin(id, inputs),
            (Draining { id, .. }, Holds | Prepares | Releases) => Ended {
                id,
                outcome: DrainOutcome::Returned,
            },
            (Draining { id, until }, Without(holder)) => self.follow(id, until, holder, inputs),
            (Resetting { until, .. }, Without(_)) if now < until => self.state,
            (Resetting { id, outcome, .. }, Holds | Prepares | Releases | Without(_)) => {
                Ended { id, outcome }
            }
            (Idle | Ended { .. }, Holds | Prepares | Releases | Without(_)) | (Arming { .. }, Prepares) => {
                self.state
            }
        };
    }

    /// Returns the time at which the present state ends without further events.
    pub(super) fn deadline(&self) -> Instant {
        match self.state {
            DrainState::Arming { id } => arming_deadline(id),
            DrainState::Draining { until, .. } => until.min(self.holder_due_at),
            DrainState::Resetting { until, .. } => until,
            DrainState::Idle | DrainState::Ended { .. } => Instant::NEVER,
        }
    }

    fn begin(&mut self, id: DrainId, inputs: Inputs) -> DrainState {
        self.forwarders = self.report.armed;
        if !self.forwarders.is_empty() {
            let until = inputs.now.after(inputs.duration);
            return DrainState::Draining { id, until };
        }
        let outcome = if self.report.blocked.is_empty() {
            DrainOutcome::Refused
        } else {
            DrainOutcome::Blocked
        };
        DrainState::Ended { id, outcome }
    }

    /// Returns the next state of a running drain.
    fn follow(&mut self, id: DrainId, until: Instant, holder: Option<NodeId>, inputs: Inputs) -> DrainState {
        let now = inputs.now;
        self.successor = self.successor.or(holder);
        self.holder_due_at = match holder {
            Some(_) => Instant::NEVER,
            None => self
                .holder_due_at
                .min(now.after(2 * inputs.deadtime + ELECTION_TIME)),
        };
        let is_over = now >= until;
        let has_traffic_moved = self.report.is_quiet && holder.is_some();
        let outcome = if inputs.is_superseded {
            DrainOutcome::Lost
        } else if !inputs.has_gate {
            DrainOutcome::NoGate
        } else if self.report.is_empty && (is_over || has_traffic_moved) {
            DrainOutcome::Finished
        } else if is_over {
            DrainOutcome::Deadline
        } else {
            return self
                .failure(holder, now)
                .map_or(self.state, |outcome| DrainState::Resetting {
                    id,
                    until: until.min(now.after(RESET_TIME)),
                    outcome,
                });
        };
        DrainState::Ended { id, outcome }
    }

    /// Returns why the connections cannot finish.
    fn failure(&self, holder: Option<NodeId>, now: Instant) -> Option<DrainOutcome> {
        let willing = self.forwarders - self.report.refused;
        match holder {
            _ if self.is_cancelled => Some(DrainOutcome::Cancelled),
            None => (now >= self.holder_due_at).then_some(DrainOutcome::NoHolder),
            Some(_) if holder != self.successor => Some(DrainOutcome::Moved),
            Some(node) if self.report.blocked.contains(node) => Some(DrainOutcome::Blocked),
            Some(node) => (!willing.contains(node)).then_some(DrainOutcome::Refused),
        }
    }
}

const fn arming_deadline(id: DrainId) -> Instant {
    Instant(id.0).after(ARM_TIMEOUT)
}

impl Lease {
    /// Arms or begins a drain if this node steps down for `reason`. Returns whether it must wait with that.
    pub(super) fn prepare_drain(
        &mut self,
        reason: Option<LeaseReason>,
        context: &GroupContext<'_>,
        out: &mut ActionQueue,
    ) -> bool {
        if context.group.drain.is_none() || self.phase != LeasePhase::Holding {
            return false;
        }
        let cluster = context.cluster;
        let is_due = reason.map_or(cluster.is_about_to_leave, |reason| reason.plan().drains);
        if !is_due || !self.may_drain(context) {
            self.advance_drain(Tenure::Holds, context, out);
            return false;
        }
        // The peers assume that a departing node has no open gate, so it arms before it departs.
        if !cluster.lifecycle.is_leaving() {
            self.advance_drain(Tenure::Prepares, context, out);
            if reason.is_none() || self.drain.awaits_any(context.claims.available, cluster.now) {
                return true;
            }
        }
        self.advance_drain(Tenure::Releases, context, out);
        false
    }

    /// Returns whether this node serves with a valid lease, and another could follow it.
    fn may_drain(&self, context: &GroupContext<'_>) -> bool {
        let cluster = context.cluster;
        let is_valid = self.gate.is_open() && self.until > cluster.now && !self.is_preempted();
        let has_successor = !context.claims.available.is_empty() && !cluster.in_maintenance();
        is_valid && has_successor && context.local.phase == GroupPhase::Serving
    }

    /// Advances the drain after the lease's own transitions.
    pub(super) fn follow_drain(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        if self.phase != LeasePhase::Holding {
            let holder = context.claims.holder.map(|holder| holder.node);
            self.advance_drain(Tenure::Without(holder), context, out);
        } else if !matches!(self.drain.state, DrainState::Arming { .. }) {
            self.advance_drain(Tenure::Holds, context, out);
        }
    }

    fn advance_drain(&mut self, tenure: Tenure, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let Some(duration) = context.group.drain else {
            return;
        };
        let cluster = context.cluster;
        let before = self.drain.state;
        self.drain.advance(Inputs {
            tenure,
            duration,
            deadtime: cluster.deadtime(),
            has_gate: cluster.settings.gate == GateKind::Kernel,
            is_superseded: cluster.identity == Identity::Superseded,
            now: cluster.now,
        });
        let was_written = core::mem::replace(&mut self.drain.is_written, true);
        if !was_written || self.drain.state != before {
            out.push(Action::Drain {
                group: context.group.id,
                state: self.drain.state,
            });
        }
    }
}

#[cfg(test)]
#[path = "drain_tests.rs"]
mod tests;
