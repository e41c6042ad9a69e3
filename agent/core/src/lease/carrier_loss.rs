//! Decides when a holder that has lost its carrier starts a switchover.
//!
//! A pulled cable should cause little downtime, and a restarting switch at most one switchover. The other
//! eligible nodes' reports distinguish the two: behind one switch, all lose and regain their carriers within
//! seconds of each other.
//!
//! *Carrier*: the holder advertises its loss at once, and each eligible node answers with a new version of its
//! claim table. An answer shows that another link works, and whether that node still has a carrier. Without one,
//! as from a release before 0.5.0, the holder waits for a periodic heartbeat or for the deadtime.

use core::time::Duration;

use agent_common::Fault;

use crate::base::{Carrier, GroupPhase, Instant, SWITCH_SETTLE, ServicesKind};
use crate::peers::Peer;

use super::GroupContext;

/// The time for which a group stays after it came back because no other node took it.
const BACKOFF: Duration = Duration::from_secs(10);
/// The time in which a node that has lost its carrier at the same moment notices that, and advertises it.
const NOTICE_TIME: Duration = Duration::from_millis(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct CarrierLoss {
    /// The time of the carrier loss. `None` while there is a carrier.
    since: Option<Instant>,
    /// The earliest time for a switchover.
    hold_until: Instant,
    /// A loss before this time may have the same cause as the failover that brought the group here.
    correlated_until: Instant,
    /// Set while no other eligible node can serve.
    lacks_candidate: bool,
    pub(super) is_due: bool,
    /// The time at which `is_due` may change without further events.
    pub(super) check_at: Instant,
}

impl CarrierLoss {
    pub(super) const NONE: Self = Self {
        since: None,
        hold_until: Instant::ZERO,
        correlated_until: Instant::ZERO,
        lacks_candidate: false,
        is_due: false,
        check_at: Instant::NEVER,
    };

    pub(super) fn won(&mut self, context: &GroupContext<'_>) {
        if may_peer_lack_carrier(context) {
            self.correlated_until = context.cluster.now.after(SWITCH_SETTLE);
            // This node's own port may have gone down during its campaign.
            if self.since.is_some() {
                self.hold_until = self.hold_until.max(self.correlated_until);
            }
        }
    }

    pub(super) fn switchover_started(&mut self, now: Instant) {
        self.hold_until = now.after(BACKOFF);
        self.is_due = false;
    }

    pub(super) fn observe(&mut self, context: &GroupContext<'_>) {
        if context.local.carrier == Carrier::Up {
            self.reset(context);
            return;
        }
        let now = context.cluster.now;
        let has_candidate = context.successors().next().is_some();
        self.wait_for_switch(has_candidate, now);
        let since = *self.since.get_or_insert(now);

        let may_be_early = has_candidate && context.group.services == ServicesKind::None;
        let is_answered = has_answer(since, context);
        let earliest = self.hold_until.max(if is_answered {
            since.after(NOTICE_TIME)
        } else {
            context.after_keepalives(since, 2)
        });
        let is_confirmed = is_answered
            || context.local.carrier == Carrier::Lost
            || may_be_early && has_fresh_candidate(since, context);
        self.is_due = has_candidate && is_confirmed && now >= earliest;
        self.check_at = if now < earliest {
            earliest
        } else if may_be_early && !self.is_due {
            // Poll, because an unchanged heartbeat triggers no evaluation.
            context.after_keepalives(now, 1)
        } else {
            Instant::NEVER
        };
    }

    fn reset(&mut self, context: &GroupContext<'_>) {
        let correlated_until = self.correlated_until;
        *self = Self::NONE;
        // Once every port is up again, the next loss has a cause of its own.
        if may_peer_lack_carrier(context) {
            self.correlated_until = correlated_until;
        }
    }

    /// Delays the switchover while the ports of a switch may be going down or coming up.
    fn wait_for_switch(&mut self, has_candidate: bool, now: Instant) {
        let is_going_down = self.since.is_none() && now < self.correlated_until;
        let is_coming_up = self.lacks_candidate && has_candidate;
        if is_going_down || is_coming_up {
            self.hold_until = self.hold_until.max(now.after(SWITCH_SETTLE));
        }
        self.lacks_candidate = !has_candidate;
    }
}

/// Returns whether a candidate still reported itself ready after it would have noticed a carrier loss of its
/// own. That heartbeat arrived over another link.
fn has_fresh_candidate(since: Instant, context: &GroupContext<'_>) -> bool {
    let fresh = Some(context.after_keepalives(since, 1));
    candidates(context).any(|peer| peer.known.valid_at >= fresh)
}

/// Returns whether a candidate has answered, and the group is cheap enough to move for what may be a flap. A
/// service that is starting may reset the link itself, and would do so again on the next node.
fn has_answer(since: Instant, context: &GroupContext<'_>) -> bool {
    let may_hurry = !context.group.awaits_stop() && context.local.phase == GroupPhase::Serving;
    may_hurry && candidates(context).any(|peer| peer.table_received_at > since)
}

fn candidates<'a>(context: &'a GroupContext<'_>) -> impl Iterator<Item = &'a Peer> {
    context
        .successors()
        .filter_map(|(node, _)| context.cluster.peer(node))
}

/// Returns whether an eligible peer is down, or has a fault that it does not name.
fn may_peer_lack_carrier(context: &GroupContext<'_>) -> bool {
    let mut faulty = context.claims.last_resort.iter();
    faulty.any(|node| {
        context
            .health_of(node)
            .is_none_or(|health| health.has(Fault::Down))
    })
}
