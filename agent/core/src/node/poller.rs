//! Retransmits before a timeout: polls the peers that are overdue, and answers their polls.
//!
//! | overdue | polled | until |
//! |---|---|---|
//! | a peer's heartbeat | that peer | [`POLLS_MAX`] intervals have passed |
//! | the acknowledgements for a lease that is about to expire | the voters that owe one, also those just declared dead | [`LAPSE_DEADTIMES`] after the expiry |
//!
//! Polls and answers are ordinary heartbeats, so no safety rule knows of them. They go to all peers on all network
//! links that carry every heartbeat, because receivers count a missing sequence number as loss. One token bucket
//! limits them all.
//!
//! A flag in the poll makes the peer's replay window (`agent-common/src/receive/window.rs`) wake its agent.
//! If a lease lapses all the same, `votes::backoff` asks for longer promises.

use core::time::Duration;

use agent_common::{Beat, LinkSet, NodeSet};

use crate::base::polling::{POLLS_MAX, PollRate, overdue_ack_age, overdue_gap};
use crate::base::{Instant, Settings};
use crate::peers::Peer;
use crate::votes::{Cluster, Promises};

use super::pacer::Pacer;

/// The size of the token bucket, in keepalives at the sustained rate.
const LAPSE_BURST_KEEPALIVES: u32 = 96;
/// The part of that which answers and running leases may use. The rest is kept for a lease that has lapsed, since
/// clients wait for it.
const BURST_KEEPALIVES: u32 = 64;
/// The part which polls for a missing heartbeat may use.
const GAP_BURST_KEEPALIVES: u32 = 40;

/// The time after a promise's expiry for which its voter is polled, in deadtimes. The holder gives the lease up
/// after the first, but needs acknowledgements to campaign again.
const LAPSE_DEADTIMES: u32 = 3;

/// The peers that are overdue now, or else the time at which one may be.
#[derive(Clone, Copy, Debug)]
struct Overdue {
    peers: NodeSet,
    from: Instant,
}

impl Overdue {
    const NEVER: Self = Self::later(Instant::NEVER);

    const fn later(from: Instant) -> Self {
        Self {
            peers: NodeSet::EMPTY,
            from,
        }
    }
}

/// The additions to the heartbeat of one round.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retransmission {
    pub(super) links: LinkSet,
    pub(super) polled: NodeSet,
}

#[derive(Clone, Debug)]
pub(super) struct Poller {
    links: LinkSet,
    keepalive: Duration,
    rate: PollRate,
    /// The time that [`POLLS_MAX`] polls take.
    window: Duration,
    /// True while this node holds a lease, campaigns for one, or may regain one that has lapsed.
    pub(super) needs_acks: bool,
    must_answer: bool,
    /// The time at which the token bucket is full again.
    refilled_at: Instant,
    /// The earliest times that the intervals allow.
    poll_from: Instant,
    answer_from: Instant,
    pub(super) next_wakeup: Instant,
}

impl Poller {
    pub(super) fn new(pacer: &Pacer, settings: &Settings, peers: usize) -> Self {
        let rate = PollRate::new(pacer.keepalive(), peers);
        Self {
            links: pacer.fast() - settings.serial_links,
            keepalive: pacer.keepalive(),
            rate,
            window: rate.interval.saturating_mul(POLLS_MAX),
            needs_acks: false,
            must_answer: false,
            refilled_at: Instant::ZERO,
            poll_from: Instant::ZERO,
            answer_from: Instant::ZERO,
            next_wakeup: Instant::NEVER,
        }
    }

    /// Follows the keepalive, which a faster peer shortens.
    pub(super) fn set_keepalive(&mut self, keepalive: Duration, peers: usize) {
        if core::mem::replace(&mut self.keepalive, keepalive) != keepalive {
            self.rate = PollRate::new(keepalive, peers);
            self.window = self.rate.interval.saturating_mul(POLLS_MAX);
        }
    }

    /// Schedules the answer to a peer's poll.
    pub(super) fn answer(&mut self, now: Instant) {
        self.must_answer = true;
        self.next_wakeup = self.next_wakeup.min(self.answer_from.max(now));
    }

    /// Returns what must be sent in this round, in which a heartbeat is due on `due` anyway.
    pub(super) fn take(&mut self, due: LinkSet, cluster: &Cluster) -> Retransmission {
        let now = cluster.now;
        // Any heartbeat is an answer.
        self.must_answer &= !(self.links - due).is_empty();
        let gaps = self.overdue_heartbeats(cluster);
        let acks = self.overdue_acks(cluster);
        let mut extra = Retransmission::default();
        // A poll would make the heartbeat longer.
        let is_serial = !(due & cluster.settings.serial_links).is_empty();
        if !is_serial {
            let [gap_poll_at, ack_poll_at] = self.polls_at(gaps, acks, cluster);
            for (overdue, poll_at) in [(gaps, gap_poll_at), (acks, ack_poll_at)] {
                if poll_at <= now {
                    extra.polled = extra.polled | overdue.peers;
                }
            }
        }
        let is_answer = self.must_answer && self.answer_from <= now;
        if is_answer || !extra.polled.is_empty() {
            extra.links = self.links;
            self.must_answer = false;
            self.take_token(!extra.polled.is_empty(), now);
        }
        let answer_at = if self.must_answer {
            self.answer_from
        } else {
            Instant::NEVER
        };
        let [gap_poll_at, ack_poll_at] = self.polls_at(gaps, acks, cluster);
        self.next_wakeup = answer_at
            .min(gap_poll_at)
            .min(ack_poll_at)
            .max(now.just_after(Duration::ZERO));
        extra
    }

    /// Advances the rate limits. A poll in a regular heartbeat also costs a token, since it wakes every peer.
    fn take_token(&mut self, is_poll: bool, now: Instant) {
        self.refilled_at = self.refilled_at.max(now).after(self.rate.sustained_interval);
        // With half an interval, jitter delays no answer to a series of polls.
        self.answer_from = self
            .token_at(BURST_KEEPALIVES)
            .max(now.after(self.rate.interval / 2));
        if is_poll {
            self.poll_from = now.after(self.rate.interval);
        }
    }

    /// Returns when there is a token for a use that may take this much of the bucket.
    fn token_at(&self, keepalives: u32) -> Instant {
        self.refilled_at.before(self.keepalive.saturating_mul(keepalives))
    }

    /// Returns when the rate limits allow the next poll for a heartbeat, and for an acknowledgement.
    fn polls_at(&self, gaps: Overdue, acks: Overdue, cluster: &Cluster) -> [Instant; 2] {
        if self.refilled_at <= cluster.now {
            return [gaps.from, acks.from];
        }
        let lapse_token_at = self.token_at(LAPSE_BURST_KEEPALIVES).max(promised_until(cluster));
        [
            gaps.from.max(self.token_at(GAP_BURST_KEEPALIVES)),
            acks.from.max(self.token_at(BURST_KEEPALIVES).min(lapse_token_at)),
        ]
        .map(|at| at.max(self.poll_from))
    }

    fn overdue_heartbeats(&self, cluster: &Cluster) -> Overdue {
        let mut overdue = Overdue::NEVER;
        for peer in &cluster.peers {
            let Some(seen_at) = peer.known.valid_at else {
                continue;
            };
            let from = seen_at.after(overdue_gap(peer.keepalive, peer.deadtime()));
            if from <= cluster.now {
                if cluster.now >= from.after(self.window) || !self.may_poll(peer) {
                    continue;
                }
                overdue.peers.insert(peer.id());
            }
            overdue.from = overdue.from.min(from);
        }
        overdue
    }

    fn overdue_acks(&self, cluster: &Cluster) -> Overdue {
        if !self.needs_acks {
            return Overdue::NEVER;
        }
        let Cluster { promises, now, .. } = cluster;
        let voters = promises.voters.nodes();
        let expiry = promised_until(cluster);
        let polled_for = promises.advertised.saturating_mul(LAPSE_DEADTIMES);
        if *now >= expiry.after(polled_for) {
            return Overdue::NEVER;
        }
        let ack_due_at = expiry
            .before(promises.advertised)
            .after(overdue_ack_age(self.keepalive));
        // Polls begin as early as without the backoff. Otherwise it would cause the gaps that prolong it.
        let lead = self.window.saturating_add(promises.advertised_backoff);
        let earliest = ack_due_at.max(expiry.before(lead));
        if earliest > now.after(self.keepalive) {
            return Overdue::later(earliest);
        }
        let mut overdue = Overdue::NEVER;
        for peer in cluster.peers.iter().filter(|peer| voters.contains(peer.id())) {
            let promised_until = promises.acks.promised_until(peer.id());
            // After a burst, the voter or its links may count as dead.
            let was_just_received = peer.received_at_on(self.links) > Some(now.before(polled_for));
            if promised_until > expiry || !(was_just_received && is_running(peer) || self.may_poll(peer)) {
                continue;
            }
            // A distant voter is not overdue, and neither is one behind a queue that polls would only lengthen.
            let round_trip = peer.round_trip(self.links).unwrap_or_default();
            let from = earliest.max(ack_due_at.after(round_trip));
            if from <= *now {
                overdue.peers.insert(peer.id());
            }
            overdue.from = overdue.from.min(from);
        }
        overdue
    }

    /// Returns whether the peer could answer: it is alive, is not restarting, and has a network link.
    fn may_poll(&self, peer: &Peer) -> bool {
        peer.is_alive() && !peer.has_flag(Beat::PAUSE) && peer.is_reachable_on(self.links)
    }
}

/// Returns the time until which a majority has promised.
fn promised_until(cluster: &Cluster) -> Instant {
    let Promises { acks, voters, .. } = &cluster.promises;
    acks.lease_expiry(voters.nodes(), voters.others_needed())
}

/// Returns whether the peer has announced neither its departure nor a restart.
fn is_running(peer: &Peer) -> bool {
    !peer.was_leaving() && !peer.has_flag(Beat::PAUSE)
}
