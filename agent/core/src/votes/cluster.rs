//! Defines [`Cluster`], this node's complete view of the cluster, including itself. It is the only input of
//! every decision.

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::{Maintenance, NodeId, NodeSet};

use crate::base::{Config, Instant, Lifecycle, PeerState, Settings, Start, TieBreak};
use crate::peers::{ConfigComparison, Paths, Peer};

use super::reboot_lock::{RebootContext, RebootCoordinator};
use super::voters::MembershipContext;
use super::{OtherNode, Promises};

/// Whether this host is the only one with its node ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Unique,
    /// The peers accept this host's heartbeats, but another one may use the ID too.
    Contested,
    /// The peers know a later state of this node, and reject this host's heartbeats.
    Superseded,
}

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    /// The time of the current round. It is monotonic.
    pub(crate) now: Instant,
    /// The time since which this node has been running without a stall.
    pub(crate) awake_since: Instant,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) identity: Identity,
    /// The nodes whose ID two hosts use.
    pub(crate) duplicates: NodeSet,
    /// All other nodes, by id.
    pub(crate) peers: Vec<Peer>,
    pub(crate) configs: ConfigComparison,
    pub(crate) paths: Paths,
    pub(crate) promises: Promises,
    /// The number of ping groups that this node reaches.
    pub(crate) score: u8,
    /// True if the hardware watchdog is armed.
    pub(crate) has_watchdog: bool,
    /// True while a shutdown waits for drains to be armed. The peers do not know of it yet.
    pub(crate) is_about_to_leave: bool,
    /// The latest maintenance command.
    pub(crate) maintenance: Maintenance,
    pub(crate) reboots: RebootCoordinator,
    /// The version of the persistent state, incremented with each change.
    pub(crate) persistent_version: u32,
    /// The latest version that is on disk.
    pub(crate) stored_version: u32,
}

impl Cluster {
    /// Creates the view of a node that starts at `now`. Out-of-range ids are ignored.
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let settings = Settings::new(config, now);
        let ids = NodeId::all()
            .take(config.nodes.len())
            .filter(|id| *id != config.me);
        let peers = ids.map(|id| Peer::new(id, &settings)).collect();
        let promises = Promises::new(config, &settings, now);
        let mut cluster = Self {
            settings,
            now,
            awake_since: now,
            lifecycle: Lifecycle::Joining,
            identity: Identity::Unique,
            duplicates: NodeSet::EMPTY,
            peers,
            configs: ConfigComparison::new(config),
            paths: Paths::new(config.timing, now),
            promises,
            score: 0,
            has_watchdog: false,
            is_about_to_leave: false,
            maintenance: config.persistent.maintenance,
            reboots: RebootCoordinator::new(config),
            persistent_version: 0,
            stored_version: 0,
        };
        if let Start::Resumed(handover) = &config.start {
            // The previous process had already joined.
            cluster.lifecycle = Lifecycle::Up;
            cluster.score = handover.score;
            cluster.paths.resumes_until = now.after(cluster.settings.timing.initdead);
            let has_new_groups = config.groups.len() > handover.groups.len();
            for known in &handover.peers {
                if let Some(peer) = cluster.peers.iter_mut().find(|peer| peer.id() == known.node) {
                    peer.restore(known, &cluster.settings, now);
                    peer.known.lacks_groups |= has_new_groups;
                }
            }
        }
        cluster
    }

    /// Evaluates the membership if an input has changed or a timer is due, and returns whether it changed.
    /// See [`MembershipContext`] for `has_reserved` and `is_supported`.
    pub(crate) fn evaluate_membership(
        &mut self,
        has_changed_input: bool,
        has_reserved: bool,
        is_supported: bool,
    ) -> bool {
        let is_saved = self.is_saved();
        let Self {
            promises,
            peers,
            settings,
            now,
            ..
        } = self;
        let context = MembershipContext {
            peers,
            has_reserved,
            is_supported,
            is_saved,
            initdead: settings.timing.initdead,
            now: *now,
        };
        let is_due = has_changed_input || *now >= promises.voters.next_wakeup();
        let was_pair = promises.voters.are_pair();
        let has_changed = is_due && promises.voters.evaluate(&context);
        if was_pair && !promises.voters.are_pair() {
            promises.two_node = None;
            // The agreement to a third voter is not advertised until it is on disk.
            self.persistent_version = self.persistent_version.wrapping_add(1);
        }
        has_changed
    }

    /// Evaluates the reboot lock, and returns whether it changed. `can_serve` is true if this node could take
    /// its groups.
    pub(crate) fn evaluate_reboot_lock(&mut self, can_serve: bool) -> bool {
        let is_saved = self.is_saved();
        let Self {
            reboots,
            promises,
            peers,
            settings,
            now,
            persistent_version,
            ..
        } = self;
        let has_changed = reboots.evaluate(
            can_serve,
            &RebootContext {
                me: settings.me,
                now: *now,
                peers,
                voters: &promises.voters,
                is_saved,
            },
        );
        *persistent_version = persistent_version.wrapping_add(u32::from(has_changed));
        has_changed
    }

    /// *Clocks*: applies a new slew rate.
    pub(crate) fn set_slew(&mut self, ppm: u32) {
        self.promises.set_slew(ppm, &self.settings, self.now);
        self.settings.slew_ppm = self.settings.slew_ppm.max(ppm);
        for peer in &mut self.peers {
            peer.apply_slew(&self.settings);
        }
    }

    /// Returns whether every peer has been seen or declared dead. Non-voters are not waited for.
    pub(crate) fn knows_all(&self) -> bool {
        let is_unknown = |peer: &Peer| peer.known.state == PeerState::Unknown;
        let mut unknown = self.peers.iter().filter(|peer| is_unknown(peer));
        unknown.all(|peer| self.promises.voters.never_votes(peer.id()))
    }

    /// Returns the index of a node in `peers`, which excludes the local node.
    pub(crate) const fn peer_index(&self, id: NodeId) -> Option<usize> {
        let id = id.index();
        let me = self.settings.me.index();
        if id == me {
            None
        } else if id > me {
            Some(id - 1)
        } else {
            Some(id)
        }
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.get(self.peer_index(id)?)
    }

    /// Returns this node's own deadtime, without the backoff.
    pub(crate) fn deadtime(&self) -> Duration {
        self.promises.deadtime(&self.settings)
    }

    /// Returns the deadtime that this node advertises, unless a node restarts.
    pub(crate) fn deadtime_in_force(&self) -> Duration {
        self.deadtime()
            .saturating_add(self.promises.added_deadtime(&self.settings))
    }

    /// *Grace*: returns the end of `peer`'s grace period. Until then it is not fenced, and its exclusive
    /// groups do not fail over.
    pub(crate) fn grace_until(&self, peer: &Peer) -> Instant {
        let silent_since = peer.last_seen().unwrap_or(Instant::ZERO).max(self.awake_since);
        silent_since.after(self.settings.grace_period(peer.id()).max(peer.deadtime()))
    }

    /// Returns the Unix time in milliseconds.
    pub(crate) const fn wall_ms(&self) -> u64 {
        self.settings
            .wall_ms_at_zero
            .saturating_add(self.now.0 / 1_000_000)
    }

    /// Returns whether a second host is known to use this node's ID.
    pub(crate) const fn is_duplicated(&self) -> bool {
        self.duplicates.contains(self.settings.me)
    }

    /// Returns whether maintenance mode suspends decisions.
    pub(crate) const fn in_maintenance(&self) -> bool {
        self.maintenance.is_on()
    }

    /// Returns whether all live peers have the same maintenance command as this node.
    pub(crate) fn agree_on_maintenance(&self) -> bool {
        self.peers
            .iter()
            .filter(|peer| peer.is_alive())
            .all(|peer| peer.known.maintenance == self.maintenance)
    }

    /// Returns whether the current persistent state is on disk.
    pub(crate) const fn is_saved(&self) -> bool {
        self.persistent_version == self.stored_version
    }

    /// Returns the number of ping groups that `node` last reported as reachable. If it has other ping groups
    /// configured, returns the local score.
    pub(crate) fn score(&self, node: NodeId) -> u8 {
        match self.peer(node) {
            Some(peer) if self.configs.has_same_pings(node) == Some(true) => peer.known.score,
            Some(_) | None => self.score,
        }
    }

    /// Returns whether this node and the peers that match `predicate` are a majority of the voters.
    pub(crate) fn is_majority(&self, predicate: impl Fn(&Peer) -> bool) -> bool {
        let peers = self.peers.iter().filter(|peer| predicate(peer)).map(Peer::id);
        self.promises
            .voters
            .is_majority(peers.chain([self.settings.me]).collect())
    }

    /// Returns whether a majority has acknowledged recent heartbeats of this node, which shows connectivity
    /// in both directions. A node does not campaign without that.
    pub(crate) fn is_acked_by_majority(&self) -> bool {
        self.is_majority(|peer| self.promises.acks.acked_until(peer.id()) > self.now)
    }

    /// Returns whether this node has quorum: a live majority or, with two nodes, a live peer or the
    /// tie-break.
    pub(crate) fn has_quorum(&self) -> bool {
        let Some(two_node) = &self.promises.two_node else {
            return self.is_majority(Peer::is_alive);
        };
        self.other_voter().is_none_or(Peer::is_alive)
            || two_node.may_take(self.other_state(), self.deadtime(), self.now)
    }

    /// With two nodes: returns the peer that has the other vote.
    pub(crate) fn other_voter(&self) -> Option<&Peer> {
        self.peers
            .iter()
            .find(|peer| self.promises.voters.nodes().contains(peer.id()))
    }

    /// With two nodes: returns the state of the other one.
    pub(crate) fn other_state(&self) -> OtherNode {
        match self.other_voter() {
            None => OtherNode::Left,
            Some(peer) if peer.has_left() => OtherNode::Left,
            // The peer is configured with a third node, and has lost its state. It gets no vote while it can
            // reach this node.
            Some(peer) if peer.is_alive() && peer.lacks_membership() => OtherNode::Left,
            Some(peer) if peer.frees_its_votes(self.promises.slew) => {
                if peer.known.fence.is_fenced(Instant::ZERO) {
                    OtherNode::Fenced
                } else {
                    OtherNode::Dead
                }
            }
            Some(_) => OtherNode::Reachable,
        }
    }

    /// *Two nodes*: returns when this node may fence its peer, avoiding a fence race. The node that serves
    /// nothing goes first, otherwise the one with the lower id, and the other waits. A node that has never
    /// seen its peer does not fence, since it may be the isolated one. With a third vote there is no race,
    /// since only one node can hold a lease.
    pub(crate) fn may_fence_from(&self, peer: &Peer, serves: bool, peer_serves: bool) -> Instant {
        let has_third = self.promises.two_node.is_none() || self.uses_etcd();
        let goes_first = if serves == peer_serves {
            self.settings.me < peer.id()
        } else {
            peer_serves
        };
        match peer.known.valid_at {
            _ if has_third => Instant::ZERO,
            Some(_) if goes_first => Instant::ZERO,
            Some(seen_at) => {
                // *Backoff*: the peer may be waiting out the longer deadtime of this node.
                let own_deadtime = self.settings.timing.max_deadtime.unwrap_or_default();
                let deadtime = peer.deadtime().max(own_deadtime);
                let begins_at = seen_at.after(deadtime).max(self.grace_until(peer));
                begins_at.after(self.settings.fencing.fence_timeout)
            }
            None => Instant::NEVER,
        }
    }

    /// Returns whether this node must fence its peer before it may take over.
    pub(crate) fn must_fence(&self) -> bool {
        let by_fence = self
            .promises
            .two_node
            .is_some_and(|two_node| two_node.tie_break == TieBreak::Fence);
        by_fence && self.other_state() == OtherNode::Dead
    }

    /// Returns whether etcd has the third vote of a two-node cluster.
    pub(crate) fn uses_etcd(&self) -> bool {
        self.promises
            .two_node
            .is_some_and(|two_node| two_node.tie_break == TieBreak::Etcd)
    }

    /// Returns whether this is one of two nodes, and the other is unreachable.
    pub(crate) fn is_only_peer_unreachable(&self) -> bool {
        self.promises.two_node.is_some() && self.other_state() != OtherNode::Reachable
    }

    /// Returns whether enough nodes have acknowledged the advertised deadtime from this process: a majority
    /// or, with two nodes, the peer if it is reachable.
    pub(crate) fn deadtime_is_known(&self) -> bool {
        if self.promises.log.newest() < self.promises.advertised_from {
            return false;
        }
        if self.promises.two_node.is_some() && self.promises.voters.may_participate() {
            return self.is_only_peer_unreachable()
                || self.other_voter().is_none_or(|peer| self.knows_deadtime(peer));
        }
        self.is_majority(|peer| self.knows_deadtime(peer))
    }

    /// Returns whether `peer` has acknowledged a heartbeat with the advertised deadtime.
    pub(crate) fn knows_deadtime(&self, peer: &Peer) -> bool {
        peer.acked >= Some(self.promises.advertised_from)
    }
}

#[cfg(test)]
#[path = "cluster_tests.rs"]
mod tests;
