//! Recognizes the edges of a fault that hits all nodes. They notice its start and its end at different times, and for
//! that long one of them seems better. Moving the group there would gain nothing.

use core::time::Duration;

use agent_common::Fault;

use crate::base::{Access, Instant};
use crate::claims::GroupContext;

use super::rank::{Difference, Rank, Ranks};

/// The time within which all ports of a switch are expected to go down, or to come up.
const SWITCH_SETTLE: Duration = Duration::from_secs(5);
/// The longest time for which a holder waits for checks, or for a node that has just started.
const CHECKS_SETTLE: Duration = Duration::from_secs(10);

/// The state of a switch that may be restarting.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommonFault {
    /// True while this node lacks the clients' network, and so do the others.
    is_shared: bool,
    /// True if the nodes' carriers or BGP sessions are the evidence for that, and not heartbeats.
    is_by_access: bool,
    /// The time by which the last port has followed the first.
    switch_settles_at: Instant,
}

impl CommonFault {
    pub(super) fn observe(&mut self, context: &GroupContext<'_>) {
        let local = context.local;
        let lacks_access = local.access != Access::Open;
        // Peers that are still heard tell whether they have a carrier.
        let is_by_access = lacks_access && !context.claims.available.is_empty();
        let is_shared = if is_by_access {
            is_peer_down(context) && context.successors().next().is_none()
        } else {
            local.reachability.is_shared
        };
        if self.is_shared && !is_shared && is_by_access == self.is_by_access {
            self.switch_settles_at = context.cluster.now.after(SWITCH_SETTLE);
        }
        self.is_shared = is_shared;
        self.is_by_access = is_by_access;
        // Once every port is up again, the next fault has a cause of its own.
        if !lacks_access && !local.reachability.is_suspect && !is_peer_down(context) {
            self.switch_settles_at = Instant::ZERO;
        }
    }

    /// Records that this node has acquired the group. If the last holder's port was only the first, this one's follows.
    pub(super) fn acquired(&mut self, context: &GroupContext<'_>) {
        if is_peer_down(context) {
            self.switch_settles_at = context.cluster.now.after(SWITCH_SETTLE);
        }
    }

    /// Returns when `difference`, by which `own` has been behind from `since` on, can be trusted.
    pub(super) fn settles_at(
        &self,
        own: Rank,
        difference: Difference,
        since: Instant,
        ranks: Ranks<'_>,
    ) -> Instant {
        let is_of_network = matches!(
            difference,
            Difference::Down | Difference::Unreachable | Difference::PartlyUnreachable
        );
        let for_switch = if is_of_network && !ranks.context.local.has_major_failure() {
            self.switch_settles_at
        } else {
            Instant::ZERO
        };
        // A holder that is known to serve nobody has nothing to lose.
        if difference > Difference::Unreachable && may_become_equal(own, difference, ranks) {
            for_switch.max(since.after(CHECKS_SETTLE))
        } else {
            for_switch
        }
    }
}

/// Returns whether each better node may be about to lose its lead. A check that is on its way to `fall` here only
/// confirms the fault.
fn may_become_equal(own: Rank, difference: Difference, ranks: Ranks<'_>) -> bool {
    let context = ranks.context;
    let is_of_checks = matches!(difference, Difference::Checks | Difference::MinorChecks);
    let rising = context.local.unsettled_checks.rising * u16::from(is_of_checks);
    let weight = own.health.failed_weight().saturating_sub(rising);
    let best_case = own.with_health(own.health.with_failed_weight(weight));
    let mut healthier = ranks
        .successors()
        .filter(|(_, rank)| rank.is_healthier_than(best_case));
    healthier.all(|(node, _)| context.claims.unsettled.contains(node))
}

/// Returns whether an available peer is down at present, as one without a carrier is.
fn is_peer_down(context: &GroupContext<'_>) -> bool {
    let mut faulty = context.claims.last_resort.iter();
    faulty.any(|node| {
        let health = context.health_of(node);
        health.has(Fault::Down) && !health.is_on_probation()
    })
}
