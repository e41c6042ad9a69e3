//! Decides what a host does once a peer has acknowledged more than it has sent. Either the host was restored
//! from a backup or a snapshot, or a second host uses its ID. It serves nothing until it has rejoined with a
//! higher incarnation.
//!
//! *Superseded*:
//!
//! - If the newer incarnation has sent fewer heartbeats, it is a clone that has just booted. This host
//!   *reclaims* the ID at once, with a number that the clone's restarts do not reach.
//! - Otherwise it waits until the other incarnation is dead. A reclaimed ID is never reclaimed again, so two
//!   hosts cannot keep displacing each other.
//! - If all peers were restored too, the replay window rejects those reports. Then `initdead` without an accepted
//!   heartbeat is enough.

use agent_common::{Ack, Beat, NodeSet};

use crate::base::{Instant, PeerSample, Settings};

/// Reclaimed incarnations are the multiples of this. With `generation = "time"`, it amounts to 49 days.
const RECLAIM_STEP: u64 = 1 << 32;

pub(super) const fn is_reclaimed(incarnation: u64) -> bool {
    incarnation.is_multiple_of(RECLAIM_STEP)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Superseded {
    /// The last sequence number that this host has used.
    pub(super) last_seq: u64,
    since: Instant,
    reclaims: bool,
    /// The highest incarnation and sequence number that a peer has acknowledged.
    highest: (u64, u64),
    advanced_at: Instant,
    /// The arrival of the latest heartbeat from any peer.
    received_at: Instant,
    /// The arrival of the latest heartbeat from a peer that considers this node dead.
    reported_dead_at: Instant,
    /// The peers that have shown since `received_at` that they were restored too.
    restored_peers: NodeSet,
}

impl Superseded {
    pub(super) fn new(ack: &Ack, last_seq: u64, settings: &Settings, now: Instant) -> Self {
        Self {
            last_seq,
            since: now,
            reclaims: ack.seq < last_seq && !is_reclaimed(ack.incarnation),
            highest: (settings.incarnation, last_seq),
            advanced_at: now,
            received_at: now,
            reported_dead_at: Instant::ZERO,
            restored_peers: NodeSet::EMPTY,
        }
    }

    pub(super) fn observe(&mut self, sample: &PeerSample, settings: &Settings, now: Instant) {
        let acked = sample
            .beat
            .ack_of(settings.me)
            .map_or((0, 0), |ack| (ack.incarnation, ack.seq));
        if acked > self.highest {
            self.highest = acked;
            self.advanced_at = now;
        }
        if sample.received_at > self.received_at {
            self.received_at = sample.received_at;
            self.restored_peers = NodeSet::EMPTY;
        }
        if reports_dead(&sample.beat, settings) {
            self.reported_dead_at = self.reported_dead_at.max(sample.received_at);
        }
    }

    /// Records a peer's heartbeat that the replay window has rejected. That peer may know that it is superseded.
    /// Otherwise it accepts no heartbeat with this host's ID, and considers this node dead.
    pub(super) fn observe_outdated(&mut self, beat: &Beat, settings: &Settings) {
        if beat.seq == 0 || reports_dead(beat, settings) {
            self.restored_peers.insert(beat.node);
        }
    }

    /// Returns whether the peers have kept receiving heartbeats with this ID, which this host has not sent.
    pub(super) fn has_rival(&self, settings: &Settings) -> bool {
        self.advanced_at > self.since.after(settings.timing.deadtime)
    }

    /// Returns the incarnation with which to rejoin, once that is due.
    pub(super) fn next_incarnation(&self, settings: &Settings, peers: usize, now: Instant) -> Option<u64> {
        let (highest, _) = self.highest;
        if self.reclaims {
            return (highest / RECLAIM_STEP + 2).checked_mul(RECLAIM_STEP);
        }
        let is_other_dead = self.reported_dead_at > self.advanced_at.after(settings.timing.deadtime);
        // A rival with this host's address may be receiving the peers' heartbeats.
        let may_be_diverted = self.has_rival(settings) && self.restored_peers.len() < peers;
        let is_alone = now > self.received_at.after(settings.timing.initdead) && !may_be_diverted;
        highest.checked_add(1).filter(|_| is_other_dead || is_alone)
    }
}

fn reports_dead(beat: &Beat, settings: &Settings) -> bool {
    beat.dead_nodes.is_some_and(|dead| dead.contains(settings.me))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{START, id, test_config};

    #[test]
    fn a_host_with_a_silent_rival_rejoins_once_all_peers_were_restored_too() {
        let settings = Settings::new(&test_config(3), START);
        let mut host = Superseded {
            highest: (9, 100),
            advanced_at: START.after(2 * settings.timing.deadtime),
            ..Superseded::new(&Ack::default(), 0, &settings, START)
        };
        let later = START.after(2 * settings.timing.initdead);
        for (peer, seq, is_dead, expected) in
            [(1, 0, false, None), (2, 7, false, None), (2, 8, true, Some(10))]
        {
            let beat = Beat {
                seq,
                dead_nodes: is_dead.then(|| NodeSet::from_iter([settings.me])),
                ..Beat::empty(id(peer))
            };
            host.observe_outdated(&beat, &settings);
            assert_eq!(host.next_incarnation(&settings, 2, later), expected);
        }
        assert_eq!(host.next_incarnation(&settings, 2, START), None);
    }
}
