//! Handles two hosts with one node ID (docs/safety.md): collects the evidence, and derives this host's
//! [`Identity`]. `peers/peer/duplicate.rs` has the proof, and `superseded` decides which host keeps the ID.

use agent_common::{Beat, NodeSet};

use crate::base::{Change, PeerSample};
use crate::votes::Identity;

use super::superseded::{Superseded, is_reclaimed};
use super::{Node, Work};

/// The number of deadtimes for which a host that has reclaimed its ID is a last resort. The peers need less to
/// prove that there is a second host.
const CONTESTED_DEADTIMES: u32 = 10;

impl Node {
    /// Returns the incarnation with which this node must restart now, because a peer has acknowledged a
    /// heartbeat that this host has not sent.
    pub fn required_incarnation(&self) -> Option<u64> {
        self.superseded.as_ref()?.next_incarnation(
            &self.cluster.settings,
            self.cluster.peers.len(),
            self.cluster.now,
        )
    }

    /// Returns whether the peers accept the heartbeats of another host with this ID, instead of this one's.
    pub fn has_lost_id(&self) -> bool {
        self.superseded
            .is_some_and(|superseded| superseded.has_rival(&self.cluster.settings))
    }

    /// Returns whether a second host is known to use this node's ID.
    pub const fn is_duplicated(&self) -> bool {
        self.cluster.is_duplicated()
    }

    /// Returns whether a heartbeat of any peer has arrived, valid or not.
    pub fn has_seen_peer(&self) -> bool {
        self.cluster.peers.iter().any(|peer| peer.known.incarnation != 0)
    }

    /// Returns the highest sequence number that this host has sent in its incarnation.
    pub fn last_seq(&self) -> u64 {
        self.superseded
            .map_or(self.outgoing.beat.seq, |superseded| superseded.last_seq)
    }

    /// *Incarnation*: detects an ack for a heartbeat that this host has not sent, or for a higher incarnation.
    pub(super) fn check_incarnation(&mut self, sample: &PeerSample) {
        let settings = &self.cluster.settings;
        let last_seq = self.outgoing.beat.seq;
        if !sample.was_seen {
            return;
        }
        if let Some(ack) = sample.beat.ack_of(settings.me)
            && (ack.incarnation, ack.seq) > (settings.incarnation, last_seq)
            && self.superseded.is_none()
        {
            self.superseded = Some(Superseded::new(ack, last_seq, settings, self.cluster.now));
            self.work = Work::Everything;
        }
        if let Some(superseded) = &mut self.superseded {
            superseded.observe(sample, settings, self.cluster.now);
        }
    }

    /// *Duplicate*: two copies of one memory image may send the same sequence numbers, and then both take each ack
    /// for their own. An extra heartbeat at random puts one ahead, which supersedes the other. Only the clock differs
    /// between them.
    pub(super) fn break_lockstep(&mut self) {
        let may_serve_twice = self.cluster.is_duplicated() && self.groups.has_candidacy();
        if may_serve_twice && self.cluster.now.0.count_ones().is_multiple_of(2) {
            self.pacer.send_soon();
        }
    }

    pub(super) fn handle_outdated(&mut self, beat: &Beat) {
        let cluster = &mut self.cluster;
        let index = cluster.peer_index(beat.node);
        let Some(peer) = index.and_then(|index| cluster.peers.get_mut(index)) else {
            return;
        };
        if let Some(superseded) = &mut self.superseded {
            // The peer's acks are for another host, and so prove nothing.
            return superseded.observe_outdated(beat, &cluster.settings);
        }
        peer.examine_outdated(beat, self.outgoing.next_seq(), &cluster.settings, cluster.now);
        for entry in &mut self.groups.entries {
            entry.lease.examine_outdated(beat, &entry.group, cluster);
        }
        self.has_identity_timers = true;
    }

    /// Updates the set of duplicated nodes, and this host's identity.
    pub(super) fn evaluate_identity(&mut self) {
        let now = self.cluster.now;
        let mut proven = NodeSet::EMPTY;
        let mut duplicates = NodeSet::EMPTY;
        let mut has_fork = false;
        for peer in &mut self.cluster.peers {
            has_fork |= peer.resolve_fork(now);
            if peer.is_duplicated(now) {
                proven.insert(peer.id());
            }
            duplicates = duplicates | proven | peer.reported_duplicates(now);
        }
        if self.has_lost_id() {
            duplicates.insert(self.cluster.settings.me);
        }
        // Only this node's own proofs are sent, or the nodes would confirm each other for ever.
        self.outgoing.beat.duplicates = proven;
        let changed = (duplicates - self.cluster.duplicates) | (self.cluster.duplicates - duplicates);
        for node in changed.iter() {
            let is_duplicated = duplicates.contains(node);
            self.actions
                .report(now, Change::Duplicate { node, is_duplicated });
        }
        let before = (self.cluster.duplicates, self.cluster.identity);
        self.cluster.duplicates = duplicates;
        self.cluster.identity = self.identity();
        if (duplicates, self.cluster.identity) != before {
            self.work = Work::Everything;
        }
        self.has_identity_timers =
            has_fork || !duplicates.is_empty() || self.cluster.identity != Identity::Unique;
    }

    fn identity(&self) -> Identity {
        let settings = &self.cluster.settings;
        let contested_until = settings
            .started_at
            .after(settings.timing.deadtime.saturating_mul(CONTESTED_DEADTIMES));
        let has_just_reclaimed = is_reclaimed(settings.incarnation) && self.cluster.now < contested_until;
        if self.superseded.is_some() {
            Identity::Superseded
        } else if has_just_reclaimed || self.cluster.is_duplicated() {
            Identity::Contested
        } else {
            Identity::Unique
        }
    }
}
