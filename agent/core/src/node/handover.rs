//! Prepares a restart of the agent without a failover: exports the handover state for the next process, and
//! advertises a long deadtime so that the pause in heartbeats ends no lease. The backoff after a lapse uses the
//! same mechanism.

use core::time::Duration;

use agent_common::Beat;

use crate::base::{HandoverHeartbeat, HandoverState, PeerRecord, micros};
use crate::operator;
use crate::peers::Peer;

use super::{Node, Work};

impl Node {
    /// Returns the state for the next process, or `None` unless [`crate::OperatorCommand::Pause`] has
    /// completed with [`crate::CommandReply::Done`]. After taking the state, the caller must not send another
    /// heartbeat.
    pub fn handover_state(&self) -> Option<HandoverState> {
        let cluster = &self.cluster;
        let promises = &self.cluster.promises;
        let sent = promises.log.iter().map(|sent| HandoverHeartbeat {
            seq: sent.seq,
            at: sent.at,
            deadtime_us: micros(sent.deadtime),
        });
        let groups = self.groups.entries.iter();
        let peers = cluster.peers.iter().map(|peer| PeerRecord {
            acked_until: promises.acks.acked_until(peer.id()),
            ..peer.known.clone()
        });
        self.commands.is_paused.then(|| HandoverState {
            incarnation: cluster.settings.incarnation,
            seq: self.last_sent().seq,
            votes_version: self.outgoing.beat.votes_version,
            membership: promises.voters.membership,
            held_off_until: promises.hold_off.until,
            score: cluster.score,
            slew: promises.slew,
            tie_break: promises.two_node.map_or_default(|two_node| two_node.state),
            backoff_ends_at: promises.backoff.ends_at,
            sent: sent.collect(),
            groups: groups.map(|entry| entry.handover_state(cluster)).collect(),
            peers: peers.collect(),
        })
    }

    /// Advertises the longest deadtime while this node may pause, or while a voter that its leases depend on
    /// may. *Start with handover state*: the next process keeps advertising it until enough nodes have
    /// acknowledged that process.
    pub(super) fn advertise_deadtime(&mut self) {
        let may_stop = self.commands.wants_pause();
        if self.cluster.promises.is_resuming && !may_stop && self.cluster.deadtime_is_known() {
            self.cluster.promises.is_resuming = false;
        }
        let is_long = may_stop || self.cluster.promises.is_resuming || self.depends_on_paused();
        let longest = self.cluster.settings.longest_deadtime;
        let (normal, backoff) = if is_long {
            (longest, Duration::ZERO)
        } else {
            let backoff = self.cluster.promises.added_deadtime(&self.cluster.settings);
            (self.cluster.deadtime(), backoff)
        };
        if self.cluster.promises.advertise(normal, backoff, self.cluster.now) {
            self.groups.forget_former_voters();
            self.work = self.work.max(Work::Leases);
            self.pacer.send_soon();
        }
    }

    /// *Backoff*: begins, prolongs or ends it.
    pub(super) fn evaluate_backoff(&mut self) {
        let Self { cluster, groups, .. } = self;
        let promises = &mut cluster.promises;
        if core::mem::take(&mut groups.has_regained) && cluster.settings.timing.max_deadtime.is_some() {
            promises.backoff.begin(cluster.now);
        }
        if promises.backoff.is_on() {
            let normal_expiry = groups.has_candidacy().then(|| promises.normal_expiry());
            promises.backoff.observe(normal_expiry, cluster.now);
        }
    }

    /// Returns the flags of the next heartbeat.
    pub(super) fn flags(&self) -> u8 {
        let pauses = self.commands.wants_pause() || self.cluster.promises.is_resuming;
        let waits = self.depends_on_paused() && !operator::leases_outlast_pause(&self.groups, &self.cluster);
        (if pauses { Beat::PAUSE } else { 0 }) | (if waits { Beat::WAIT } else { 0 })
    }

    /// Returns whether a local lease would expire if the peers that advertise a pause stopped sending,
    /// because the remaining ones are no majority.
    fn depends_on_paused(&self) -> bool {
        let Self { cluster, groups, .. } = self;
        let mut leases = groups.entries.iter().filter_map(|entry| entry.lease.held_until());
        let may_pause = |peer: &Peer| peer.has_flag(Beat::PAUSE);
        if cluster.promises.two_node.is_some()
            || leases.next().is_none()
            || !cluster.peers.iter().any(may_pause)
        {
            return false;
        }
        let has_acked = |peer: &Peer| cluster.promises.acks.acked_until(peer.id()) > cluster.now;
        !cluster.is_majority(|peer| has_acked(peer) && !may_pause(peer))
    }
}
