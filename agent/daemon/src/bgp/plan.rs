//! Decides which routes this node announces, and which groups it gives up because it cannot announce them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use agent_common::{Bid, GroupId, GroupSet, NodeId};
use agent_config::bgp::BgpSettings;
use agent_config::settings::Settings;
use agent_core::Instant;

use crate::bgp::bid::{self, BID_MAX, Bids, UnconfirmedBids};
use crate::bgp::router::WantedRoutes;
use crate::channels::routes::{ClusterView, Contact, PeerRoutes};

/// Outages that are closer together than this share one grace period, so that a flapping session cannot restart
/// it for ever.
const FLAP_WINDOW: Duration = Duration::from_secs(10);

/// What a session can do for an address, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Routability {
    /// It is established for the address family, but its interface has no carrier.
    NoCarrier,
    /// It is down, or lacks the address family.
    NoSession,
    Routable,
}

/// A group with routed virtual IPs, for which this node is eligible.
struct RoutedGroup {
    /// The other eligible nodes.
    competitors: Vec<NodeId>,
    /// The routed virtual IPs, each with its index in the group.
    addresses: Vec<(usize, IpAddr)>,
    /// The time since which no session can carry one of them.
    unroutable_since: Option<Instant>,
    /// The part of the grace period that the holder's earlier outages have used, and the end of the last one.
    used_grace: Duration,
    recovered_at: Instant,
}

pub(super) struct Planner {
    groups: BTreeMap<GroupId, RoutedGroup>,
    /// The bid of each held group.
    pub(super) bids: Bids,
    /// The held groups for which no bid is high enough.
    pub(super) tied: GroupSet,
    pub(super) unconfirmed: UnconfirmedBids,
    bid_time: Duration,
    grace: Duration,
    started_at: Instant,
    /// The age of the cluster view at which the realtime thread counts as hung. All routes are withdrawn then,
    /// or this thread's keepalives would keep them for ever.
    view_lifetime: Duration,
    /// Seconds after this node's last heartbeat by which its own routers have dropped its routes.
    pub(super) route_lifetime_s: u16,
}

impl Planner {
    /// Creates the planner. `bids` and `unconfirmed` are those of the previous process.
    pub(super) fn new(
        settings: &Settings,
        bgp: &BgpSettings,
        bids: Bids,
        unconfirmed: UnconfirmedBids,
        started_at: Instant,
    ) -> Self {
        let mut groups = BTreeMap::new();
        for (id, group) in settings.listed_groups() {
            if group.is_routed() && group.prefer.contains(&settings.me) {
                let routed = group.addresses.iter().enumerate().filter(|(_, vip)| vip.routed);
                let addresses = routed.map(|(index, vip)| (index, vip.address)).collect();
                let competitors = group.prefer.iter().copied().filter(|node| *node != settings.me).collect();
                groups.insert(
                    id,
                    RoutedGroup {
                        competitors,
                        addresses,
                        unroutable_since: None,
                        used_grace: Duration::ZERO,
                        recovered_at: Instant::ZERO,
                    },
                );
            }
        }
        let view_lifetime = settings.timing.initdead;
        let route_lifetime_ms = (view_lifetime + bgp.hold_time).as_millis();
        Self {
            groups,
            bids,
            tied: GroupSet::EMPTY,
            unconfirmed,
            bid_time: bgp.bid_time,
            grace: bgp.grace,
            started_at,
            view_lifetime,
            route_lifetime_s: u16::try_from(route_lifetime_ms.div_ceil(1000)).unwrap_or(u16::MAX),
        }
    }

    pub(super) fn groups(&self) -> GroupSet {
        self.groups.keys().copied().collect()
    }

    /// Updates the bids, and returns the routes to announce. Returns `None` before the first cluster view, so
    /// that the previous process's routes stay.
    pub(super) fn routes(&mut self, view: &ClusterView, now: Instant) -> Option<WantedRoutes> {
        if view.at == Instant::ZERO && now < self.started_at.after(self.view_lifetime) {
            return None;
        }
        let held = if now < view.at.after(self.view_lifetime) { view.held } else { GroupSet::EMPTY };
        for (&id, group) in &self.groups {
            for (node, peer) in group.peers(view) {
                self.unconfirmed.record(id, node, peer, self.bid_time);
            }
        }
        self.unconfirmed.expire(now);
        let previous = std::mem::take(&mut self.bids);
        self.tied = GroupSet::EMPTY;
        let mut routes = WantedRoutes::new();
        for (&id, group) in self.groups.iter().filter(|(id, _)| held.contains(**id)) {
            let current = previous.get(&id).copied();
            let to_beat_peers = group.peers(view).map(|(_, peer)| self.bid_to_beat(peer, id, current, now));
            let required = to_beat_peers.fold(self.unconfirmed.required(id), Bid::max);
            if required > BID_MAX {
                self.tied.insert(id);
            }
            let bid = required.min(BID_MAX);
            self.bids.insert(id, bid);
            routes.extend(group.present(id, view).map(|address| (address, (id, bid))));
        }
        Some(routes)
    }

    /// Returns the bid that beats the route of a peer's last report.
    fn bid_to_beat(&self, peer: &PeerRoutes, group: GroupId, current: Option<Bid>, now: Instant) -> Bid {
        if now < self.routes_expire_at(peer) {
            bid::required(group, current, &peer.bids)
        } else if peer.contact != Contact::Left && now < peer.received_at.after(self.bid_time) {
            // A peer that has never reported must not make the bids of switchovers add up.
            bid::required(group, current.map(|bid| bid.min(1)), &peer.bids)
        } else {
            0
        }
    }

    /// Returns when a peer's own routers drop its routes unless it sends another heartbeat. A peer that has not
    /// reported their lifetime is assumed to have this node's configuration.
    fn routes_expire_at(&self, peer: &PeerRoutes) -> Instant {
        let seconds = if peer.bids.lifetime_s == 0 { self.route_lifetime_s } else { peer.bids.lifetime_s };
        peer.received_at.after(Duration::from_secs(seconds.into()))
    }

    /// Records which addresses the sessions can carry, and returns the others.
    pub(super) fn check_sessions(
        &mut self,
        routability: impl Fn(IpAddr) -> Routability,
        now: Instant,
    ) -> BTreeSet<IpAddr> {
        let mut unroutable = BTreeSet::new();
        for (id, group) in &mut self.groups {
            let before = unroutable.len();
            let mut addresses = group.addresses.iter().map(|(_, address)| *address);
            unroutable
                .extend(addresses.clone().filter(|address| routability(*address) != Routability::Routable));
            let lacks_carrier = addresses.any(|address| routability(address) == Routability::NoCarrier);
            group.set_routable(unroutable.len() == before, now);
            if lacks_carrier {
                // The grace period is for reconnecting. The core has its own timers for a lost carrier.
                group.used_grace = self.grace;
            }
            if !self.bids.contains_key(id) {
                group.used_grace = Duration::ZERO;
            }
        }
        unroutable
    }

    /// Returns the groups that another node should serve: a standby reports that at once, and a holder after
    /// the grace period.
    pub(super) fn yielded(&self, now: Instant) -> GroupSet {
        self.groups.keys().copied().filter(|id| now >= self.yields_at(*id)).collect()
    }

    /// Returns the end of the next grace period.
    pub(super) fn next_timeout(&self, now: Instant) -> Instant {
        let times = self.groups.keys().map(|id| self.yields_at(*id));
        times.filter(|at| *at > now).min().unwrap_or(Instant::NEVER)
    }

    fn yields_at(&self, id: GroupId) -> Instant {
        let Some(group) = self.groups.get(&id) else { return Instant::NEVER };
        let since = group.unroutable_since.unwrap_or(Instant::NEVER);
        if self.bids.contains_key(&id) {
            since.after(self.grace.saturating_sub(group.used_grace))
        } else {
            since
        }
    }

    /// Returns the groups whose routes do not all lead to this node.
    pub(super) fn unannounced(&self) -> GroupSet {
        let groups = self.groups.iter();
        let pending =
            groups.filter(|(id, group)| !self.bids.contains_key(id) || group.unroutable_since.is_some());
        pending.map(|(id, _)| *id).collect()
    }
}

impl RoutedGroup {
    fn peers<'a>(&self, view: &'a ClusterView) -> impl Iterator<Item = (NodeId, &'a PeerRoutes)> {
        self.competitors.iter().filter_map(|node| Some((*node, view.peers.get(node.index())?)))
    }

    fn set_routable(&mut self, is_routable: bool, now: Instant) {
        match (self.unroutable_since, is_routable) {
            (Some(since), true) => {
                self.used_grace += now.since(since);
                self.recovered_at = now;
                self.unroutable_since = None;
            }
            (None, false) => {
                if now.since(self.recovered_at) >= FLAP_WINDOW {
                    self.used_grace = Duration::ZERO;
                }
                self.unroutable_since = Some(now);
            }
            (Some(_), false) | (None, true) => {}
        }
    }

    /// Returns the routed virtual IPs that the holder has, or is about to add.
    fn present(&self, id: GroupId, view: &ClusterView) -> impl Iterator<Item = IpAddr> {
        let absent = view.absent.get(id.index()).copied().unwrap_or(0);
        self.addresses.iter().filter(move |(index, _)| absent & 1 << index == 0).map(|(_, address)| *address)
    }
}

#[cfg(test)]
mod tests {
    use agent_common::RouteBids;

    use super::Routability::{NoCarrier, NoSession, Routable};
    use super::*;

    const WEB: GroupId = GroupId::FIRST;
    const START: Instant = Instant(100_000_000_000);

    fn second(count: u64) -> Instant {
        START.after(Duration::from_secs(count))
    }

    /// Returns alpha's planner, with the default `initdead` and grace period of 2 s and hold time of 9 s.
    fn planner() -> Planner {
        let (settings, _) =
            agent_config::parse("f", include_str!("../../../../configs/routed.toml"), "alpha").unwrap();
        Planner::new(
            &settings,
            settings.bgp.as_ref().unwrap(),
            Bids::new(),
            UnconfirmedBids::default(),
            START,
        )
    }

    /// Returns a view in which alpha holds the group, and beta's heartbeats stopped at the start.
    fn holding(at: Instant, betas_bid: Bid) -> ClusterView {
        let mut bids = RouteBids::UNKNOWN;
        bids.set(WEB, Some(betas_bid));
        let peers = [PeerRoutes { bids, contact: Contact::Broken, ..PeerRoutes::new(START) }; _];
        ClusterView { at, held: GroupSet::from_iter([WEB]), absent: [0; _], peers }
    }

    fn bids(planner: &mut Planner, view: &ClusterView, now: Instant) -> Option<Vec<Bid>> {
        Some(planner.routes(view, now)?.values().map(|(_, bid)| *bid).collect())
    }

    /// Returns a view in which beta's heartbeats arrive. It holds the group if alpha does not.
    fn reporting(now: u64, is_held: bool, contact: Contact, betas_bid: Option<Bid>) -> ClusterView {
        let mut beta = PeerRoutes { contact, ..PeerRoutes::new(second(now)) };
        beta.bids.set(WEB, betas_bid);
        let mut held = GroupSet::from_iter([WEB]);
        if !is_held {
            std::mem::swap(&mut held, &mut beta.held);
        }
        ClusterView { at: second(now), held, absent: [0; _], peers: [beta; _] }
    }

    #[test]
    fn a_withdrawal_lowers_the_bid_at_once_only_if_all_links_worked() {
        use Contact::{Broken, Intact};
        // Each step has the time, the contact, beta's bid, and alpha's bid if it holds the group.
        for steps in [
            // A switchover, and one after a link has recovered.
            &[(0, Intact, Some(0), None), (1, Intact, Some(0), Some(1)), (2, Intact, None, Some(0))][..],
            &[(0, Broken, Some(0), None), (1, Intact, Some(0), None), (2, Intact, None, Some(0))],
            // Beta's rack is cut off, and repaired.
            &[
                (0, Broken, Some(0), None),
                (1, Broken, None, Some(1)),
                (599, Intact, None, Some(1)),
                (600, Intact, None, Some(0)),
            ],
            // Beta returns before it knows that its route is gone.
            &[(0, Broken, Some(1), Some(2)), (1, Intact, Some(1), Some(2)), (2, Intact, None, Some(2))],
            // The last step stays free for the next failover.
            &[(0, Broken, Some(BID_MAX - 1), Some(BID_MAX)), (1, Intact, None, Some(BID_MAX - 1))],
        ] {
            let mut planner = planner();
            for &(now, contact, betas_bid, expected) in steps {
                let view = reporting(now, expected.is_some(), contact, betas_bid);
                assert_eq!(
                    bids(&mut planner, &view, second(now)),
                    Some(Vec::from_iter(expected)),
                    "{steps:?}"
                );
            }
        }
    }

    #[test]
    fn a_peer_that_never_reported_costs_one_step_for_the_bid_time() {
        let mut planner = planner();
        planner.bids.insert(WEB, 2);
        for (now, expected) in [(10, 2), (11, 1), (599, 1), (600, 0)] {
            let view = ClusterView { peers: [PeerRoutes::new(START); _], ..holding(second(now), 0) };
            assert_eq!(bids(&mut planner, &view, second(now)), Some(vec![expected]), "after {now} s");
        }
    }

    #[test]
    fn a_dead_holders_route_is_outbid_for_the_bid_time_and_a_tied_route_is_still_announced() {
        let mut planner = planner();
        for (now, betas_bid, expected, is_tied) in
            [(0, 0, 1, false), (599, 0, 1, false), (599, BID_MAX, BID_MAX, true), (600, BID_MAX, 0, false)]
        {
            assert_eq!(
                bids(&mut planner, &holding(second(now), betas_bid), second(now)),
                Some(vec![expected])
            );
            assert_eq!(planner.tied.contains(WEB), is_tied);
        }
    }

    #[test]
    fn the_route_of_a_holder_that_has_left_is_outbid_for_its_own_hold_time() {
        let mut planner = planner();
        for (now, expected) in [(31, 1), (32, 0)] {
            let mut view = holding(second(now), 0);
            for peer in &mut view.peers {
                peer.bids.lifetime_s = 32;
                peer.contact = Contact::Left;
            }
            assert_eq!(bids(&mut planner, &view, second(now)), Some(vec![expected]), "after {now} s");
        }
    }

    #[test]
    fn routes_need_a_running_realtime_thread_and_the_address() {
        let view = holding(START, 0);
        for (view, now, expected) in [
            (holding(Instant::ZERO, 0), 1, None),
            (holding(Instant::ZERO, 0), 2, Some(vec![])),
            (view.clone(), 1, Some(vec![1])),
            (view.clone(), 2, Some(vec![])),
            (ClusterView { held: GroupSet::EMPTY, ..view.clone() }, 0, Some(vec![])),
            (ClusterView { absent: [1; _], ..view }, 0, Some(vec![])),
        ] {
            assert_eq!(bids(&mut planner(), &view, second(now)), expected, "after {now} s");
        }
    }

    #[test]
    fn without_a_session_a_standby_yields_at_once_and_a_holder_after_the_grace_period() {
        let mut planner = planner();
        assert_eq!(planner.check_sessions(|_| NoSession, START).len(), 1);
        assert!(planner.yielded(START).contains(WEB));
        planner.check_sessions(|_| Routable, START);
        planner.routes(&holding(START, 0), START);
        for (now, routability, yields) in
            [(1, Routable, false), (2, NoSession, false), (3, NoSession, false), (4, NoSession, true)]
        {
            planner.check_sessions(|_| routability, second(now));
            assert_eq!(planner.yielded(second(now)).contains(WEB), yields, "after {now} s");
            assert_eq!(planner.unannounced().contains(WEB), routability != Routable);
        }
        assert_eq!(planner.next_timeout(second(3)), second(4));
    }

    #[test]
    fn a_lost_carrier_gets_no_grace_period() {
        let mut planner = planner();
        planner.routes(&holding(START, 0), START);
        for (now, routability, yields) in
            [(1, NoCarrier, true), (2, NoSession, true), (3, Routable, false), (13, NoSession, false)]
        {
            planner.check_sessions(|_| routability, second(now));
            assert_eq!(planner.yielded(second(now)).contains(WEB), yields, "after {now} s");
        }
    }

    #[test]
    fn outages_of_a_flapping_session_add_up() {
        for (second_outage, yields_at) in [(3, 4), (12, 14)] {
            let mut planner = planner();
            planner.routes(&holding(START, 0), START);
            for (now, routability) in [(1, NoSession), (2, Routable), (second_outage, NoSession)] {
                planner.check_sessions(|_| routability, second(now));
            }
            assert_eq!(planner.next_timeout(second(second_outage)), second(yields_at));
        }
    }
}
