//! Staggers the campaigns for a lease, once the `preconditions` are met.
//!
//! *Campaign*: each node waits for 2 keepalives times its rank, so that the best candidate campaigns first
//! and alone. A node that has not won within a deadtime withdraws its vote, and backs off for rank + random
//! keepalives. A campaign does not disturb a holder. A last-resort node waits one more deadtime while another
//! node is ready, and so does a node that has just released the group for a peer with faults of its own.

use agent_common::{Health, NodeId};

use crate::base::{Carrier, Instant, Reason};

use super::GroupContext;

/// A node's priority for a group. The fields are compared in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Priority {
    /// True if the node requests a switchover to itself.
    pub(crate) wants_group: bool,
    /// False if the node serves the group only as a last resort.
    pub(crate) is_ready: bool,
    pub(crate) health: Health,
    /// The number of ping groups that the node reaches.
    pub(crate) score: u8,
}

impl Priority {
    /// Returns the priority of a peer. Its health counts as equal to this node's if it is unknown.
    fn for_peer(self, node: NodeId, context: &GroupContext<'_>) -> Self {
        Self {
            wants_group: context.claims.requesting.contains(node),
            is_ready: !context.claims.last_resort.contains(node),
            health: context.health_of(node).unwrap_or(self.health),
            score: context.cluster.score(node),
        }
    }

    /// Returns whether this node is a last resort while another node is ready.
    fn is_last_resort(self, context: &GroupContext<'_>) -> bool {
        !self.is_ready && !context.claims.ready().is_empty()
    }

    /// Returns the number of nodes that rank above this one: those with a higher priority, and those with the
    /// same priority that precede it in `prefer`.
    fn rank(self, context: &GroupContext<'_>) -> u32 {
        let mut is_before_me = true;
        let mut rank = 0;
        for node in &context.group.prefer {
            if *node == context.cluster.settings.me {
                is_before_me = false;
            } else if context.claims.available.contains(*node) {
                let theirs = self.for_peer(*node, context);
                let comes_first = if is_before_me {
                    theirs >= self
                } else {
                    theirs > self
                };
                rank += u32::from(comes_first);
            }
        }
        rank
    }
}

/// The reason why a node does not campaign yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    pub(super) reason: Reason,
    /// The time at which the wait may end without further events.
    pub(super) until: Instant,
}

/// The delay before this node campaigns for one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CampaignTimer {
    /// The time since which all other preconditions have been met.
    running_since: Option<Instant>,
    /// The end of the backoff after a lost campaign.
    backoff_until: Instant,
    /// The time until which this node yields to other nodes that are ready.
    yields_until: Instant,
    /// True if this node has released the group for a last resort, and has seen no holder since.
    pub(super) gives_way: bool,
    /// The number of consecutive lost campaigns.
    failures: u32,
    /// The random number of keepalives added to the delay after a lost campaign, so that colliding candidates
    /// do not collide again.
    stagger: u32,
    random: u64,
}

impl CampaignTimer {
    pub(super) const fn new(seed: u64) -> Self {
        Self {
            running_since: None,
            backoff_until: Instant::ZERO,
            yields_until: Instant::ZERO,
            gives_way: false,
            failures: 0,
            stagger: 0,
            random: seed | 1,
        }
    }

    /// Stops the timer because a precondition is not met. The delay restarts afterwards.
    pub(super) const fn stop(&mut self) {
        self.running_since = None;
    }

    /// Starts the timer, unless it is running.
    pub(super) fn start(&mut self, now: Instant) {
        self.running_since = self.running_since.or(Some(now));
    }

    /// Resets the timer after a successful campaign.
    pub(super) const fn won(&mut self) {
        *self = Self {
            random: self.random,
            ..Self::new(0)
        };
    }

    /// Backs off after a campaign that was not won within a deadtime.
    pub(super) fn lost(&mut self, priority: Priority, context: &GroupContext<'_>) {
        let spread = 2 * context.group.prefer.len().max(1) as u64;
        let [jitter, stagger] = self.draw_below(spread);
        let keepalives = priority.rank(context).saturating_add(jitter).saturating_add(1);
        self.backoff_until = context.after_keepalives(context.cluster.now, keepalives);
        // The backoff counts from now, and separates candidates that lost together. But if a precondition
        // blocks all of them until it is over, only the stagger separates them, because it counts from when
        // the precondition is met.
        self.stagger = stagger;
        self.failures = self.failures.saturating_add(1);
        self.gives_way = false;
        self.running_since = None;
    }

    /// Returns two pseudo-random numbers below `limit`, from xorshift64.
    fn draw_below(&mut self, limit: u64) -> [u32; 2] {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        [self.random, self.random >> 32].map(|random| u32::try_from(random % limit).unwrap_or(0))
    }

    pub(super) const fn backoff_until(&self) -> Instant {
        self.backoff_until
    }

    /// Yields to other nodes that are ready, until `until`.
    pub(super) const fn yield_until(&mut self, until: Instant) {
        self.yields_until = until;
    }

    /// Returns whether the last campaign was lost.
    pub(super) const fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Returns the remaining wait, or `None` if this node may campaign now.
    pub(super) fn remaining_wait(&self, priority: Priority, context: &GroupContext<'_>) -> Option<Wait> {
        let rank = priority.rank(context);
        let until = self.due_at(rank, priority, context);
        let is_early = context.cluster.now < until;
        is_early.then(|| Wait {
            reason: wait_reason(rank, priority, context),
            until,
        })
    }

    fn due_at(&self, rank: u32, priority: Priority, context: &GroupContext<'_>) -> Instant {
        let cluster = context.cluster;
        let keepalives = (2 * rank).saturating_add(self.stagger);
        let mut due_at = context.after_keepalives(self.running_since.unwrap_or(cluster.now), keepalives);
        if self.gives_way || priority.is_last_resort(context) {
            due_at = due_at.after(cluster.deadtime());
        }
        if !context.claims.ready().is_empty() {
            due_at = due_at.max(self.yields_until);
        }
        due_at.max(self.backoff_until)
    }
}

/// Returns the reason that the status shows while the timer runs.
fn wait_reason(rank: u32, priority: Priority, context: &GroupContext<'_>) -> Reason {
    if priority.is_last_resort(context) {
        match context.local.carrier {
            Carrier::Up if context.local.is_contested => Reason::Duplicate,
            Carrier::Up if context.local.reachability.cut_off_since.is_some() => Reason::Unreachable,
            Carrier::Up if context.local.reachability.lossy_since.is_some() => Reason::Lossy,
            Carrier::Up => Reason::Standby,
            Carrier::Missing { .. } | Carrier::Lost => Reason::NoCarrier,
        }
    } else if rank == 0 {
        Reason::Waiting
    } else {
        Reason::OtherPreferred
    }
}

#[cfg(test)]
#[path = "campaign_timer_tests.rs"]
mod tests;
