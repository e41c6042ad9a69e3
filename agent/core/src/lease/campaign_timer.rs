//! Staggers the campaigns for a lease, once the `preconditions` are met.
//!
//! *Campaign*: each node waits for 2 keepalives times its rank, so that the best candidate campaigns first
//! and alone. A node that has not won within a deadtime withdraws its vote, and backs off for rank + random
//! keepalives. A campaign does not disturb a holder. A node that the placement tells to defer waits one more deadtime.

use crate::base::{CampaignRank, Instant, Reason};

use super::GroupContext;

/// The reason why a node does not campaign yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    pub(super) reason: Reason,
    /// The time at which the wait may end without further events.
    pub(super) until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastCampaign {
    /// Or there was none.
    Won,
    /// It got some votes, and a candidate that this node cannot reach may have got the others.
    Split,
    /// It got no vote, or followed a split vote.
    Lost,
}

/// The delay before this node campaigns for one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CampaignTimer {
    /// The time since which all other preconditions have been met.
    running_since: Option<Instant>,
    is_deferring: bool,
    /// The end of the backoff after a lost campaign.
    backoff_until: Instant,
    /// The time until which this node yields to other nodes that are ready.
    yields_until: Instant,
    last: LastCampaign,
    /// The random number of keepalives added to the delay after a lost campaign, so that colliding candidates
    /// do not collide again.
    stagger: u32,
    random: u64,
}

impl CampaignTimer {
    pub(super) const fn new(seed: u64) -> Self {
        Self {
            running_since: None,
            is_deferring: false,
            backoff_until: Instant::ZERO,
            yields_until: Instant::ZERO,
            last: LastCampaign::Won,
            stagger: 0,
            random: seed | 1,
        }
    }

    /// Stops the timer because a precondition is not met. The delay restarts afterwards.
    pub(super) const fn stop(&mut self) {
        self.running_since = None;
    }

    /// Starts the timer, unless it is running. It starts again when a deferral ends early, so that the ranks still
    /// keep the candidates apart.
    pub(super) fn start(&mut self, rank: CampaignRank, now: Instant) {
        let was_deferring = core::mem::replace(&mut self.is_deferring, rank.defers_for.is_some());
        if self.running_since.is_none() || was_deferring && !self.is_deferring {
            self.running_since = Some(now);
        }
    }

    /// Resets the timer after a successful campaign.
    pub(super) const fn won(&mut self) {
        *self = Self {
            random: self.random,
            ..Self::new(0)
        };
    }

    /// Backs off after a campaign that was not won within a deadtime.
    pub(super) fn lost(&mut self, rank: CampaignRank, has_votes: bool, context: &GroupContext<'_>) {
        let spread = 2 * context.group.prefer.len().max(1) as u64;
        let [jitter, stagger] = self.draw_below(spread);
        let keepalives = rank.position.saturating_add(jitter).saturating_add(1);
        self.backoff_until = context.after_keepalives(context.cluster.now, keepalives);
        // The backoff counts from now, and separates candidates that lost together. But if a precondition
        // blocks all of them until it is over, only the stagger separates them, because it counts from when
        // the precondition is met.
        self.stagger = stagger;
        let is_split = has_votes && self.last != LastCampaign::Split;
        self.last = if is_split {
            LastCampaign::Split
        } else {
            LastCampaign::Lost
        };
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

    /// Returns whether the last campaign was lost. A split vote is tried once more, since the other candidate
    /// withdraws too, and this node may not see that.
    pub(super) fn has_failed(&self) -> bool {
        self.last == LastCampaign::Lost
    }

    /// Returns the remaining wait, or `None` if this node may campaign now.
    pub(super) fn remaining_wait(&self, rank: CampaignRank, context: &GroupContext<'_>) -> Option<Wait> {
        let until = self.due_at(rank, context);
        let in_turn = if rank.position == 0 {
            Reason::Waiting
        } else {
            Reason::OtherPreferred
        };
        (context.cluster.now < until).then(|| Wait {
            reason: rank.defers_for.unwrap_or(in_turn),
            until,
        })
    }

    fn due_at(&self, rank: CampaignRank, context: &GroupContext<'_>) -> Instant {
        let cluster = context.cluster;
        // The others defer to an invited node for only a deadtime, which the stagger may exceed.
        let stagger = if rank.is_invited { 0 } else { self.stagger };
        let keepalives = (2 * rank.position).saturating_add(stagger);
        let mut due_at = context.after_keepalives(self.running_since.unwrap_or(cluster.now), keepalives);
        if rank.defers_for.is_some() {
            due_at = due_at.after(cluster.deadtime());
        }
        if !context.claims.ready().is_empty() {
            due_at = due_at.max(self.yields_until);
        }
        due_at.max(self.backoff_until)
    }
}
