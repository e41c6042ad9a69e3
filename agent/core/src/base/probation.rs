//! Dampens flapping. A fault may show only on the holder, as when a program fails under load, and the group
//! would then bounce between nodes. So a node that gives up a group is on probation: it keeps ranking by the
//! health that it had then, with exponential backoff.
//!
//! The same backoff delays the next release if no other node took the group, and a failback that keeps repeating.
//!
//! Only a holder that still serves waits for all of it. Against one whose clients get nothing, which is a *rescue*,
//! it lasts for its initial duration, and longer only if the fault has followed the group.

use core::time::Duration;

use agent_common::{Fault, Health, NodeId};
use serde::{Deserialize, Serialize};

use super::time::Instant;

const INITIAL_DURATION: Duration = Duration::from_secs(5);
const MAX_DURATION: Duration = Duration::from_secs(600);
/// The longest time for which a backoff delays a rescue.
const MAX_RESCUE_DELAY: Duration = Duration::from_secs(30);
/// The minimum time after a backoff in which the next one counts as a repetition. It covers the time that two
/// holders in turn need to detect the fault. A holder that fails later has not failed soon.
const MEMORY_MIN: Duration = Duration::from_secs(60);

/// A delay that doubles with each repetition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backoff {
    since: Instant,
    duration: Duration,
}

impl Backoff {
    fn begin(&mut self, now: Instant) {
        self.duration = if self.is_recent(now) {
            (2 * self.duration).min(MAX_DURATION)
        } else {
            INITIAL_DURATION
        };
        self.since = now;
    }

    /// Returns whether a further backoff would count as a repetition.
    fn is_recent(self, now: Instant) -> bool {
        !self.duration.is_zero() && now < self.ends_at().after(MEMORY_MIN.max(2 * self.duration))
    }

    /// Returns by how much repetitions have lengthened it, or 1 if they are long ago.
    pub(crate) fn factor(self, now: Instant) -> u32 {
        let factor = self.duration.as_secs() / INITIAL_DURATION.as_secs();
        u32::try_from(factor)
            .ok()
            .filter(|_| self.is_recent(now))
            .unwrap_or(1)
    }

    pub(crate) fn ends_at(self) -> Instant {
        self.since.after(self.duration)
    }

    pub(crate) fn allows_rescue_at(self) -> Instant {
        self.since.after(self.duration.min(MAX_RESCUE_DELAY))
    }
}

/// The time of one node as the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tenure {
    node: NodeId,
    since: Instant,
    initial_health: Health,
    /// Its health, if that became worse soon.
    failed_with: Option<Health>,
    /// True if that fault has ended since another node holds the group.
    has_recovered: bool,
}

/// One node's probation for one group. It is part of the handover state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Probation {
    backoff: Backoff,
    /// The health with which this node gave the group up, while the probation lasts.
    past_health: Option<Health>,
    /// True while it is suspended for a rescue.
    is_suspended: bool,
    /// The present or latest holder, and the two before it.
    tenures: [Option<Tenure>; 3],
}

impl Probation {
    /// Starts the backoff, and a probation if the group leaves this node for its `health`.
    pub(crate) fn begin(&mut self, health: Option<Health>, now: Instant) {
        self.backoff.begin(now);
        self.past_health = health.map(Health::on_probation);
        self.is_suspended = false;
    }

    pub(crate) const fn backoff(&self) -> Backoff {
        self.backoff
    }

    /// Returns whether the previous holder failed soon, so that its own backoff paces its return.
    pub(crate) fn has_predecessor_failed(&self) -> bool {
        let [_, previous, _] = self.tenures;
        previous.is_some_and(|tenure| tenure.failed_with.is_some())
    }

    pub(crate) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Ends it early. A further one still counts as a repetition.
    pub(crate) const fn end(&mut self) {
        self.past_health = None;
    }

    pub(crate) const fn is_active(&self) -> bool {
        self.past_health.is_some()
    }

    pub(crate) fn handover_state(&self) -> Option<Self> {
        (self.backoff != Backoff::default()).then_some(*self)
    }

    /// Returns the health by which a node with this `present` one ranks.
    pub(crate) fn apply(&self, present: Health) -> Health {
        let past = self.past_health.filter(|_| !self.is_suspended);
        past.map_or(present, |past| present.min(past))
    }

    /// Ends or suspends the probation when that is due. `needs_rescue` is `None` while no node holds the group, so
    /// that a suspension lasts through the election.
    pub(crate) fn update(&mut self, needs_rescue: Option<bool>, now: Instant) {
        self.past_health = self.past_health.filter(|_| now < self.backoff.ends_at());
        if let Some(needs_rescue) = needs_rescue {
            self.is_suspended = needs_rescue && now >= self.allows_rescue_at();
        }
    }

    /// Returns the times at which [`Self::update`] may change it.
    pub(crate) fn timers(&self) -> [Instant; 2] {
        [self.allows_rescue_at(), self.backoff.ends_at()]
    }

    fn allows_rescue_at(&self) -> Instant {
        let [_, earlier @ ..] = &self.tenures;
        let has_followed = earlier
            .iter()
            .all(|tenure| tenure.is_some_and(|tenure| tenure.has_recovered));
        if has_followed {
            self.backoff.allows_rescue_at()
        } else {
            self.backoff.since.after(INITIAL_DURATION)
        }
    }

    /// Tracks whether a fault follows the group. `health_of` returns `None` for a node that is unreachable.
    pub(crate) fn observe_holder(
        &mut self,
        holder: Option<NodeId>,
        health_of: impl Fn(NodeId) -> Option<Health>,
        now: Instant,
    ) {
        let health_of = |node| Some(health_of(node)?.without(Fault::Standby));
        let [latest, ..] = self.tenures;
        if let Some(node) = holder.filter(|node| latest.is_none_or(|latest| latest.node != *node)) {
            let tenure = Tenure {
                node,
                since: now,
                initial_health: health_of(node).unwrap_or_default(),
                failed_with: None,
                has_recovered: false,
            };
            let [first, second, _] = self.tenures;
            self.tenures = [Some(tenure), first, second];
        }
        let [latest, earlier @ ..] = &mut self.tenures;
        if let Some(tenure) = latest {
            let is_soon = now < tenure.since.after(MEMORY_MIN);
            let failed_with = health_of(tenure.node)
                .filter(|health| is_soon && health.fault_beyond(tenure.initial_health).is_some());
            // A node that has released the group may recover before the next one holds it.
            tenure.failed_with = failed_with.or(tenure.failed_with.filter(|_| holder.is_none()));
        }
        for tenure in earlier.iter_mut().flatten() {
            let healths = tenure
                .failed_with
                .and_then(|past| Some((past, health_of(tenure.node)?)));
            tenure.has_recovered |= healths.is_some_and(|(past, present)| {
                present.is_on_probation() || past.fault_beyond(present).is_some()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::at;

    #[test]
    fn repeated_failures_double_the_backoff() {
        let mut backoff = Backoff::default();
        for (now_s, allows_rescue_s, ends_s) in [
            (1000, 1005, 1005),
            (1007, 1017, 1017),
            (1030, 1050, 1050),
            (1105, 1135, 1145),
            (2000, 2005, 2005),
        ] {
            backoff.begin(at(now_s * 1000));
            assert_eq!(
                [backoff.allows_rescue_at(), backoff.ends_at()],
                [at(allows_rescue_s * 1000), at(ends_s * 1000)],
                "{now_s}"
            );
        }
    }
}
