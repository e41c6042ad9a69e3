//! Chooses the preference of a holder's routes, its *bid*, so that routers prefer them to the stale routes of
//! previous holders.
//!
//! A dead node's route stays until its router's hold timer expires. So each node reports in its heartbeats the
//! highest bid that routers may still have from it, and the holder bids one more than all the others. A wrong
//! bid costs only time: traffic that reaches a previous holder is dropped by its gate.
//!
//! A node knows only what its own routers have. If they fail or are cut off, the next routers keep the route for
//! their own hold time, which `bid_time` must cover:
//!
//! | the previous holder | its route is outbid |
//! |---|---|
//! | has withdrawn it, with all heartbeat links working | until its routers have acknowledged that |
//! | has shut down cleanly | until its own hold time has passed |
//! | is silent, or has lost a session without a NOTIFICATION | for `bid_time`, or until it has a new session |
//! | had a dead heartbeat link before the withdrawal | for `bid_time`: see [`UnconfirmedBids`] |

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::{Bid, GroupId, GroupSet, NodeId, RouteBids};
use agent_core::Instant;
use serde::{Deserialize, Serialize};

use crate::channels::routes::{Contact, PeerRoutes};

/// Enough for a switchover and three failovers whose routes all stay. Each step lengthens the AS path of bid 0.
pub(super) const BID_MAX: Bid = 4;
/// Time that routers get to pass an UPDATE on. FRR takes 60 ms for each hop.
const PROPAGATION_TIME: Duration = Duration::from_millis(250);

pub(super) type Bids = BTreeMap<GroupId, Bid>;

/// Returns the bid that beats the route in a competitor's report. It exceeds [`BID_MAX`] if none does. `current`
/// is `None` if this node has just acquired the group.
pub(super) fn required(group: GroupId, current: Option<Bid>, competitor: &RouteBids) -> Bid {
    match competitor.get(group) {
        Some(bid) => bid.saturating_add(1),
        None if competitor.known().contains(group) => 0,
        // Without a report, assume a route at the usual bid, and never lower a bid that may be beating one.
        None => current.unwrap_or(1),
    }
}

/// Builds this node's report about `groups` from the state of all its routers.
pub(super) fn report<'a>(
    groups: GroupSet,
    routers: &(impl Iterator<Item = &'a SentBids> + Clone),
) -> RouteBids {
    let is_known = routers.clone().all(|sent| sent.is_known);
    let mut report = RouteBids::UNKNOWN;
    for group in groups.iter() {
        let highest = routers.clone().filter_map(|sent| sent.possible.get(&group).copied()).max();
        if is_known || highest.is_some() {
            report.set(group, highest);
        }
    }
    report
}

/// The bids that peers had while a heartbeat link to them was dead. Their later withdrawal may be stuck in a
/// rack that is cut off, or in TCP's backoff after its repair. It is part of the handover state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnconfirmedBids(BTreeMap<GroupId, BTreeMap<NodeId, UnconfirmedBid>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct UnconfirmedBid {
    bid: Bid,
    expires_at: Instant,
}

impl UnconfirmedBids {
    /// Records a peer's report about `group`.
    pub(super) fn record(&mut self, group: GroupId, node: NodeId, peer: &PeerRoutes, bid_time: Duration) {
        let Some(bid) = peer.bids.get(group) else { return };
        let nodes = self.0.entry(group).or_default();
        match peer.contact {
            Contact::Broken if nodes.get(&node).is_none_or(|earlier| earlier.bid <= bid) => {
                nodes.insert(node, UnconfirmedBid { bid, expires_at: peer.received_at.after(bid_time) });
            }
            // Its current route replaces the earlier ones.
            Contact::Intact if peer.held.contains(group) => {
                nodes.remove(&node);
            }
            Contact::Intact | Contact::Broken | Contact::Left => {}
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, nodes| {
            nodes.retain(|_, unconfirmed| now < unconfirmed.expires_at);
            !nodes.is_empty()
        });
    }

    /// Returns the bid that beats them all. Such routes are probably gone, so this never takes the last step,
    /// which the next failover needs for a route that certainly stays.
    pub(super) fn required(&self, group: GroupId) -> Bid {
        let bids = self.0.get(&group).into_iter().flat_map(BTreeMap::values);
        bids.map(|unconfirmed| unconfirmed.bid.saturating_add(1)).max().unwrap_or(0).min(BID_MAX - 1)
    }
}

/// The bids that one router may have from this node. It is part of the handover state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SentBids {
    /// What the router has once it has processed all messages.
    latest: Bids,
    /// The highest bids since it was last known to be up to date.
    possible: Bids,
    /// Unset while it may have routes from before this agent's start.
    is_known: bool,
    /// The time from which it is up to date, if it has acknowledged all messages.
    pub(super) confirm_at: Instant,
}

impl SentBids {
    /// Creates the state of a new agent. Routes from before its start expire at `expire_at`.
    pub(super) const fn new(expire_at: Instant) -> Self {
        Self { latest: Bids::new(), possible: Bids::new(), is_known: false, confirm_at: expire_at }
    }

    /// Records the bids of all routes that are now announced.
    pub(super) fn announced(&mut self, bids: Bids, now: Instant) {
        if bids == self.latest {
            return;
        }
        for (group, bid) in &bids {
            let highest = self.possible.entry(*group).or_default();
            *highest = (*highest).max(*bid);
        }
        self.latest = bids;
        self.confirm_at = now.after(PROPAGATION_TIME);
    }

    /// Records that the router has dropped this node's routes by `at`: it has ended the session, has accepted
    /// a new one, or all hold timers have expired then.
    pub(super) fn dropped_by(&mut self, at: Instant) {
        self.latest.clear();
        self.confirm_at = at.after(PROPAGATION_TIME);
    }

    /// Forgets the replaced bids once they are due. `is_acknowledged` returns whether no message is in transit.
    pub(super) fn confirm(&mut self, is_acknowledged: impl FnOnce() -> bool, now: Instant) {
        if now < self.confirm_at {
            return;
        }
        if is_acknowledged() {
            self.possible.clone_from(&self.latest);
            self.is_known = true;
            self.confirm_at = Instant::NEVER;
        } else {
            self.confirm_at = now.after(PROPAGATION_TIME);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: GroupId = GroupId::FIRST;

    fn second(count: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(count))
    }

    fn known(bid: Option<Bid>) -> RouteBids {
        let mut bids = RouteBids::UNKNOWN;
        bids.set(WEB, bid);
        bids
    }

    fn reported(routers: &[&SentBids]) -> RouteBids {
        report(GroupSet::from_iter([WEB]), &routers.iter().copied())
    }

    #[test]
    fn the_holder_bids_one_more_than_any_route_that_may_exist() {
        for (current, competitor, expected) in [
            (None, known(None), 0),
            (None, known(Some(0)), 1),
            (None, known(Some(2)), 3),
            (None, known(Some(BID_MAX)), BID_MAX + 1),
            (Some(3), known(Some(0)), 1),
            (Some(3), known(None), 0),
            (None, RouteBids::UNKNOWN, 1),
            (Some(0), RouteBids::UNKNOWN, 0),
            (Some(3), RouteBids::UNKNOWN, 3),
        ] {
            assert_eq!(required(WEB, current, &competitor), expected, "{current:?} {competitor:?}");
        }
    }

    #[test]
    fn a_replaced_bid_is_reported_until_the_router_has_acknowledged_the_update() {
        let mut sent = SentBids::new(second(9));
        sent.announced(Bids::from([(WEB, 2)]), second(0));
        sent.announced(Bids::from([(WEB, 0)]), second(1));
        for (is_acknowledged, now, expected) in [(true, 1, 2), (false, 2, 2), (true, 3, 0)] {
            sent.confirm(|| is_acknowledged, second(now));
            assert_eq!(reported(&[&sent]), known(Some(expected)), "after {now} s");
        }
        sent.dropped_by(second(12));
        for (now, expected) in [(12, Some(0)), (13, None)] {
            sent.confirm(|| true, second(now));
            assert_eq!(reported(&[&sent]), known(expected), "after {now} s");
        }
    }

    #[test]
    fn peers_keep_a_crashed_nodes_bid_until_all_its_routers_have_dropped_the_route() {
        let mut at_peer = known(Some(1));
        let mut reconnected = SentBids::new(second(9));
        let mut unreachable = reconnected.clone();
        reconnected.dropped_by(second(0));
        for (now, expected) in [(8, Some(1)), (9, None)] {
            reconnected.confirm(|| true, second(now));
            unreachable.confirm(|| true, second(now));
            at_peer.update(&reported(&[&reconnected, &unreachable]));
            assert_eq!(at_peer, known(expected), "after {now} s");
        }
    }
}
