//! Proves that two hosts use a peer's ID. The replay window accepts the heartbeats of only one of them, so the
//! evidence is in the *outdated* ones. An attacker can replay those, which must prove nothing.
//!
//! *Duplicate*: the proof has two steps.
//!
//! 1. A *fork*: an outdated heartbeat was sent after a newer one. Either it acknowledges a local heartbeat from
//!    after that one's arrival, or its sender's clock shows that it has outlived its successor's start.
//! 2. The accepted host keeps sending after the fork. Otherwise there is one host, which was restored.
//!
//! A fork alone renews a proof, since either host may be deaf while the other one has their address.

use core::time::Duration;

use agent_common::{Beat, NodeSet};

use crate::base::{Instant, Settings, Sighting};

use super::Peer;

/// The number of deadtimes by which a valid heartbeat may be late (docs/internals/proofs.md, "Late heartbeats").
const LATE_DEADTIMES: u32 = 3;
/// The number of seconds for which a proof holds, or of deadtimes if those are longer. A clone may be restarting
/// meanwhile.
const PROOF_LIFETIME: u32 = 30;

/// A heartbeat that acknowledges `seq` was sent after the one at `position`.
#[derive(Clone, Copy, Debug)]
struct Challenge {
    /// The peer's incarnation and sequence number.
    position: (u64, u64),
    seq: u64,
    at: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DuplicateDetector {
    challenge: Option<Challenge>,
    /// The host whose heartbeats are outdated.
    other_host: Option<Sighting>,
    /// The time after which only a second host can have sent them.
    overlaps_from: Instant,
    forked_at: Option<Instant>,
    proven_until: Instant,
}

impl Peer {
    /// Starts to follow the incarnation that has just been replaced, if it was running. A second host that is
    /// known to run takes precedence, since it may no longer receive challenges.
    pub(super) fn follow_predecessor(&mut self, now: Instant) {
        let is_running = |host: Sighting| now.since(host.at) < self.deadtime();
        if self.is_duplicated(now) && self.duplicate.other_host.is_some_and(is_running) {
            return;
        }
        // On a slow path, heartbeats from before the restart keep arriving for up to a round trip.
        let round_trip = self
            .known
            .valid_at
            .zip(self.valid_sent_after)
            .map(|(at, sent)| at.since(sent));
        self.duplicate = DuplicateDetector {
            other_host: self
                .sighting()
                .filter(|_| self.is_reachable() && round_trip.is_some()),
            overlaps_from: now
                .after(self.lateness_max())
                .after(round_trip.unwrap_or_default()),
            proven_until: self.duplicate.proven_until,
            ..DuplicateDetector::default()
        };
    }

    /// Examines an outdated heartbeat with this peer's ID. `next_seq` is that of the next local heartbeat.
    pub(crate) fn examine_outdated(&mut self, beat: &Beat, next_seq: u64, settings: &Settings, now: Instant) {
        let is_response = self.meets_challenge(beat, settings);
        let may_be_accepted_host = beat.incarnation == self.known.incarnation && beat.seq != 0;
        let recent_from = now.before(self.lateness_max());
        let detector = &mut self.duplicate;
        let mut is_fork = is_response;
        if is_response {
            detector.other_host = Some(Sighting {
                incarnation: beat.incarnation,
                sent_ns: beat.sent_ns,
                at: now,
            });
            detector.overlaps_from = now;
        } else if !may_be_accepted_host && let Some(host) = &mut detector.other_host {
            is_fork = host.follow(beat, now) && host.at > detector.overlaps_from.max(recent_from);
        }
        if is_fork {
            detector.forked_at.get_or_insert(now);
        }
        let is_current = |challenge: Challenge| now.since(challenge.at) < settings.timing.initdead;
        if is_response || !detector.challenge.is_some_and(is_current) {
            let position = (self.known.incarnation, self.known.seq);
            detector.challenge = Some(Challenge {
                position,
                seq: next_seq,
                at: now,
            });
        }
    }

    fn meets_challenge(&self, beat: &Beat, settings: &Settings) -> bool {
        let (Some(challenge), Some(ack)) = (self.duplicate.challenge, beat.ack_of(settings.me)) else {
            return false;
        };
        let is_fresh = ack.incarnation == settings.incarnation && ack.seq >= challenge.seq;
        let position = (beat.incarnation, beat.seq);
        // Two copies of one memory image may send the same sequence numbers, but not in the same nanosecond.
        let is_in_step =
            position == (self.known.incarnation, self.valid_seq) && beat.sent_ns != self.valid_sent_ns;
        is_fresh && (position <= challenge.position || is_in_step)
    }

    /// Completes or drops a pending proof. Returns whether it is still pending.
    pub(crate) fn resolve_fork(&mut self, now: Instant) -> bool {
        let Some(forked_at) = self.duplicate.forked_at else {
            return false;
        };
        let has_continued = self.known.valid_at > Some(forked_at.after(self.lateness_max()));
        let is_proven = has_continued || self.is_duplicated(now);
        if is_proven {
            self.duplicate.proven_until = now.after(self.proof_lifetime());
        }
        if is_proven || !self.is_reachable() {
            self.duplicate.forked_at = None;
        }
        self.duplicate.forked_at.is_some()
    }

    /// Returns whether this node has a recent proof that two hosts use the peer's ID.
    pub(crate) fn is_duplicated(&self, now: Instant) -> bool {
        now < self.duplicate.proven_until
    }

    /// Returns the nodes for which the peer has such a proof. The report outlasts the peer's heartbeats, since
    /// a second host with this one's address may be receiving them.
    pub(crate) fn reported_duplicates(&self, now: Instant) -> NodeSet {
        let until = self.known.valid_at.map(|at| at.after(self.proof_lifetime()));
        if Some(now) < until {
            self.duplicates
        } else {
            NodeSet::EMPTY
        }
    }

    fn proof_lifetime(&self) -> Duration {
        self.deadtime()
            .max(Duration::from_secs(1))
            .saturating_mul(PROOF_LIFETIME)
    }

    fn lateness_max(&self) -> Duration {
        self.deadtime().saturating_mul(LATE_DEADTIMES)
    }
}
