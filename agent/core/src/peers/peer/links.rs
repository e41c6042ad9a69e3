//! Updates the links of one peer, each with its own interval, state and round-trip time. Link states do not
//! determine whether the peer is alive.

use core::time::Duration;

use agent_common::{Beat, LinkId, LinkSet, Reception};

use crate::base::{ActionQueue, Change, Instant, LinkSample, LinkState, PeerSample, Settings, micros};
use crate::peers::link::{Link, LinkTiming};

use super::Peer;

impl Peer {
    /// Updates each link from the latest heartbeat that arrived on it. Returns whether one works for the first time.
    pub(super) fn update_links(
        &mut self,
        sample: &PeerSample,
        settings: &Settings,
        now: Instant,
        out: &mut ActionQueue,
    ) -> bool {
        let mut has_new_link = false;
        let deadtime = self.deadtime();
        let own_us = micros(settings.timing.keepalive);
        let peer_us = peer_interval_us(sample, settings).unwrap_or(own_us);
        self.has_link_fault = false;
        let links = self.links.iter_mut().zip(LinkId::all());
        let samples = sample.links.iter().zip(&settings.links);
        for ((link, id), (newest, configured)) in links.zip(samples) {
            let link_us = advertised_us(newest).unwrap_or(micros(*configured));
            let skips_heartbeats = link_us > peer_us || settings.serial_links.contains(id);
            // Scale the timeouts by the ratio of the link's interval to the node's keepalive.
            let timing = LinkTiming {
                warntime: settings
                    .timing
                    .warntime
                    .saturating_mul(times_slower(link_us, own_us)),
                deadtime: deadtime.saturating_mul(times_slower(link_us, peer_us)),
                interval: skips_heartbeats.then(|| Duration::from_micros(u64::from(link_us))),
            };
            // Until an incarnation has acknowledged the local one, its frames may be a replay, and prove
            // nothing about a link.
            let at = newest.at.filter(|_| sample.valid_at.is_some());
            let (from, to) = link.update(&LinkSample { at, ..*newest }, self.read_at, timing);
            self.has_link_fault |= link.has_fault();
            if from != to {
                has_new_link |= from == LinkState::Unknown;
                let change = Change::Link {
                    peer: self.known.node,
                    link: id,
                    from,
                    to,
                };
                out.report(now, change);
            }
        }
        let samples = self.links.iter().zip(&sample.links);
        let working = samples.filter(|(link, _)| link.is_up());
        let fastest = working.filter_map(|(_, newest)| advertised_us(newest)).min();
        self.keepalive = fastest.map_or(Duration::MAX, |us| Duration::from_micros(u64::from(us)));
        has_new_link
    }

    /// Records the delay that the peer has measured for local heartbeats, if it refers to the current
    /// incarnation.
    pub(super) fn record_echo(&mut self, beat: &Beat, settings: &Settings) {
        let knows_us = beat
            .ack_of(settings.me)
            .is_some_and(|ack| ack.incarnation == settings.incarnation);
        let Some(echo) = beat
            .echo
            .as_ref()
            .filter(|echo| knows_us && echo.nodes.contains(settings.me))
        else {
            return;
        };
        let remote_delay = echo.delay_ns.get(settings.me.index());
        if let (Some(link), Some(remote_delay)) = (self.links.get_mut(echo.link.index()), remote_delay) {
            link.round_trip.echoed(*remote_delay);
        }
    }

    /// Returns how this node receives the peer on `link`.
    pub(crate) fn reception(&self, link: LinkId) -> Reception {
        self.links.get(link.index()).map_or_default(Link::reception)
    }

    /// Returns the one-way delay of the peer's heartbeats on `link`, if that link works.
    pub(crate) fn delay(&self, link: LinkId) -> Option<i64> {
        self.links.get(link.index())?.delay()
    }

    /// Returns the shortest round-trip time on these links, if one was measured.
    pub(crate) fn round_trip(&self, links: LinkSet) -> Option<Duration> {
        let links = links.iter().filter_map(|link| self.links.get(link.index()));
        links.filter_map(|link| link.round_trip.smoothed()).min()
    }

    /// Returns when a frame of the peer last arrived on one of these links.
    pub(crate) fn received_at_on(&self, links: LinkSet) -> Option<Instant> {
        let selected = LinkId::all()
            .zip(&self.links)
            .filter(|(id, _)| links.contains(*id));
        selected.filter_map(|(_, link)| link.at).max()
    }

    /// Returns whether the peer is reachable on one of these links.
    pub(crate) fn is_reachable_on(&self, links: LinkSet) -> bool {
        LinkId::all()
            .zip(&self.links)
            .any(|(id, link)| links.contains(id) && link.is_up())
    }
}

/// Returns the peer's keepalive: the shortest interval that it advertises on a link that is not configured as
/// slow.
fn peer_interval_us(sample: &PeerSample, settings: &Settings) -> Option<u32> {
    let links = sample.links.iter().zip(&settings.links);
    let fast = links.filter(|(_, configured)| **configured == settings.timing.keepalive);
    fast.filter_map(|(newest, _)| advertised_us(newest)).min()
}

/// Returns the interval advertised on a link, if any.
fn advertised_us(newest: &LinkSample) -> Option<u32> {
    Some(newest.keepalive_us).filter(|us| *us != 0)
}

fn times_slower(link_us: u32, node_us: u32) -> u32 {
    link_us.div_ceil(node_us).max(1)
}
