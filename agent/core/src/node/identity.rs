//! Handles two hosts with one node ID (docs/internals/proofs.md): collects the evidence, derives this host's [`Identity`], and
//! decides whether it must rejoin or exit.
//!
//! | evidence | module | shows |
//! |---|---|---|
//! | outdated heartbeats with a peer's ID | `peers/peer/duplicate.rs` | that the peer has a clone |
//! | acks beyond what this host has sent | `superseded` | that the peers accept another host, and which one keeps the ID |
//! | heartbeats with this node's ID | `own_id` | that another host was running first |

use agent_common::{Beat, NodeSet};

use crate::base::{Change, Config, Instant, PeerSample};
use crate::votes::Identity;

use super::own_id::{Position, Sender};
use super::superseded::{Superseded, is_reclaimed};
use super::{Node, Work};

/// The number of deadtimes for which a host that has reclaimed its ID is a last resort. The peers need less to
/// prove that there is a second host.
const CONTESTED_DEADTIMES: u32 = 10;

/// The way in which this host must give up its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdConflict {
    /// A peer has acknowledged a heartbeat that this host has not sent. Continue with [`Node::rejoin`], as this
    /// incarnation.
    Rejoin(u64),
    /// Another host has this node's ID, and was running first. The process must end.
    Exit,
}

impl Node {
    /// Returns what the caller must do about a conflict over this node's ID. Call it after each round.
    pub fn id_conflict(&self) -> Option<IdConflict> {
        if self.must_yield_id() {
            return Some(IdConflict::Exit);
        }
        let cluster = &self.cluster;
        let next = self
            .superseded?
            .next_incarnation(&cluster.settings, cluster.peers.len(), cluster.now);
        next.map(IdConflict::Rejoin)
    }

    /// Creates this process's next node, for the incarnation in `config`.
    #[must_use]
    pub fn rejoin(&self, config: &Config, now: Instant) -> Self {
        Self {
            own_id: self.own_id.after_rejoin(self.last_sent()),
            ..Self::new(config, now)
        }
    }

    /// Examines an authentic heartbeat with this node's ID. The caller may drop all but the latest.
    pub fn examine_own_id(&mut self, received: Position, now: Instant) -> Sender {
        self.own_id.examine(received, self.last_sent(), now)
    }

    fn must_yield_id(&self) -> bool {
        self.own_id.incumbent_since.is_some_and(|since| {
            // Half a deadtime is more than a keepalive, and too little for a tie-break to let this node serve.
            let has_waited = self.cluster.now.since(since) > self.cluster.settings.timing.deadtime / 2;
            self.has_lost_id() || has_waited && !self.has_seen_peer()
        })
    }

    /// Returns whether the peers accept the heartbeats of another host with this ID, instead of this one's.
    fn has_lost_id(&self) -> bool {
        self.superseded
            .is_some_and(|superseded| superseded.has_rival(&self.cluster.settings))
    }

    /// Returns whether a second host is known to use this node's ID.
    pub const fn is_duplicated(&self) -> bool {
        self.cluster.is_duplicated()
    }

    /// Returns whether a heartbeat of any peer has arrived, valid or not.
    fn has_seen_peer(&self) -> bool {
        self.cluster.peers.iter().any(|peer| peer.known.incarnation != 0)
    }

    /// Returns the latest heartbeat that this host has sent.
    pub(super) fn last_sent(&self) -> Position {
        Position {
            incarnation: self.cluster.settings.incarnation,
            seq: self
                .superseded
                .map_or(self.outgoing.beat.seq, |superseded| superseded.last_seq),
        }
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
