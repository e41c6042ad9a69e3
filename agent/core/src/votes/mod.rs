//! Tracks the voting state that all groups share: the membership, the heartbeats that this node has sent, and
//! the promises that their acknowledgements imply. A promise means that the voter votes for no other node
//! until it expires.

mod acks;
mod backoff;
mod cluster;
mod commit;
pub mod etcd_vote;
mod hold_off;
mod log;
mod reboot_lock;
mod two_node;
mod voters;

use core::time::Duration;

use agent_common::{NodeId, NodeSet};

use crate::base::{Config, Instant, LeaseReason, Policy, Settings, Slew, Start, TieBreak, ppm_of};

use acks::Acks;
use backoff::Backoff;
use hold_off::HoldOff;
use log::SentLog;
use voters::Voters;

pub(crate) use cluster::{Cluster, Identity};
pub(crate) use commit::CommitTracker;
pub(crate) use two_node::{OtherNode, TwoNode};

#[derive(Clone, Debug)]
pub(crate) struct Promises {
    pub(crate) log: SentLog,
    pub(crate) acks: Acks,
    pub(crate) voters: Voters,
    /// The wait for promises that an earlier incarnation of this node may have given.
    pub(crate) hold_off: HoldOff,
    pub(crate) slew: Slew,
    /// The tie-break, in a cluster of two nodes without a witness.
    pub(crate) two_node: Option<TwoNode>,
    /// The deadtime that the next heartbeat advertises.
    pub(crate) advertised: Duration,
    pub(crate) backoff: Backoff,
    /// The part of `advertised` that the backoff has added.
    pub(crate) advertised_backoff: Duration,
    /// The sequence number of the first heartbeat with that deadtime.
    pub(crate) advertised_from: u64,
    /// True while the previous process's deadtime is still advertised, until enough nodes have acknowledged
    /// this process.
    pub(crate) is_resuming: bool,
    /// The latest heartbeat that failed on every link, or 0.
    unsent: u64,
}

impl Promises {
    /// Creates the state of a node that starts at `now`.
    pub(crate) fn new(config: &Config, settings: &Settings, now: Instant) -> Self {
        let handover = match &config.start {
            Start::Fresh => None,
            Start::Resumed(handover) => Some(handover),
        };
        let slew = handover.map_or_default(|handover| handover.slew);
        let tie_break_state = handover.map_or_default(|handover| handover.tie_break);
        let voters = Voters::new(config);
        let tie_break = match config.quorum.policy {
            Policy::TwoNode(tie_break) => Some(tie_break),
            Policy::Majority => config.quorum.until_third.filter(|_| voters.are_pair()),
        };
        let mut promises = Self {
            log: SentLog::new(),
            acks: Acks::new(),
            voters,
            hold_off: HoldOff::new(config, now, slew),
            slew,
            two_node: tie_break.map(|tie_break| TwoNode::new(tie_break, tie_break_state)),
            advertised: config.timing.deadtime,
            backoff: Backoff::new(handover.and_then(|handover| handover.backoff_ends_at)),
            advertised_backoff: Duration::ZERO,
            advertised_from: 1,
            is_resuming: false,
            unsent: 0,
        };
        let Some(handover) = handover else { return promises };
        for sent in &handover.sent {
            promises.advertised = Duration::from_micros(u64::from(sent.deadtime_us));
            promises
                .log
                .append(sent.seq, sent.at, promises.advertised, slew.margin_ppm());
        }
        let newest = promises.log.newest_until();
        for peer in &handover.peers {
            promises
                .acks
                .acked(peer.node, peer.acked_until.min(newest), false);
        }
        for promise in handover.groups.iter().flat_map(|group| &group.promises) {
            promises
                .acks
                .acked(promise.voter, promise.until.min(newest), true);
        }
        // *Start*: after a restart that kept the state, keep advertising the same deadtime until enough nodes
        // have acknowledged this process.
        promises.advertised_from = handover.seq.saturating_add(1);
        let deadtime = promises.deadtime(settings);
        promises.advertise(
            promises.advertised.max(deadtime).min(settings.longest_deadtime),
            Duration::ZERO,
            now,
        );
        promises.is_resuming = promises.advertised != deadtime;
        promises
    }

    /// Returns this node's normal deadtime: the configured one, extended if a slow ping group is the tie-break.
    pub(crate) fn deadtime(&self, settings: &Settings) -> Duration {
        let deadtime = settings.timing.deadtime;
        let extra = self
            .two_node
            .as_ref()
            .map(|two_node| two_node.extra_deadtime(deadtime));
        deadtime
            .saturating_add(extra.unwrap_or_default())
            .min(settings.longest_deadtime)
    }

    /// *Backoff*: returns the time that is added to the normal deadtime now.
    pub(crate) fn added_deadtime(&self, settings: &Settings) -> Duration {
        let longest = settings.timing.max_deadtime.filter(|_| self.backoff.is_on());
        longest.map_or(Duration::ZERO, |longest| {
            longest
                .min(settings.longest_deadtime)
                .saturating_sub(self.deadtime(settings))
        })
    }

    /// *Backoff*: returns when a lease with all votes would expire if the normal deadtime had been advertised.
    pub(crate) fn normal_expiry(&self) -> Instant {
        let voters = self.voters.nodes();
        match &self.two_node {
            Some(two_node) => {
                let acked_until = self.acks.any_acked_until(voters).before(self.advertised_backoff);
                two_node.lease_expiry(&self.log, acked_until)
            }
            None => self.lease_expiry(voters).before(self.advertised_backoff),
        }
    }

    /// Returns whether leases depend only on this node's own heartbeats, so that sending extends them.
    pub(crate) const fn renews_on_send(&self) -> bool {
        self.two_node.is_some() || self.voters.others_needed() == 0
    }

    /// *Promise*: records that a valid heartbeat of `peer` acknowledged heartbeat `seq` of this incarnation.
    /// `table_is_known` refers to that heartbeat's claim table. Returns whether a promise was extended.
    pub(crate) fn acked(&mut self, peer: NodeId, seq: u64, table_is_known: bool) -> bool {
        self.log
            .until(seq)
            .is_some_and(|until| self.acks.acked(peer, until, table_is_known))
    }

    /// Records heartbeat `seq`. `now` must have been read before it is passed to the kernel.
    pub(crate) fn sent(&mut self, seq: u64, now: Instant) {
        self.log.append(seq, now, self.advertised, self.slew.margin_ppm());
        self.log.mark_backoff(self.advertised_backoff);
    }

    /// Records that the latest heartbeat failed on every link. The only voter keeps its lease anyway, since
    /// no other node could serve.
    pub(crate) fn not_sent(&mut self) {
        if self.voters.others_needed() > 0 {
            self.log.withdraw_newest();
            self.unsent = self.log.newest();
        }
    }

    /// Returns whether sending currently fails on every link. Only the next heartbeat shows that the latest
    /// one was sent.
    pub(crate) fn is_send_failing(&self) -> bool {
        self.unsent != 0 && self.log.newest() <= self.unsent.saturating_add(1)
    }

    /// Advertises `normal` plus `backoff` from the next heartbeat on, and returns whether either changed. A
    /// restart thus waits for new acknowledgements even if the sum stays the same.
    ///
    /// *Promise*: a shorter deadtime also shortens the existing promises, and with them the gate, before the
    /// heartbeat is sent. No later heartbeat expires before this bound.
    pub(crate) fn advertise(&mut self, normal: Duration, backoff: Duration, now: Instant) -> bool {
        let deadtime = normal.saturating_add(backoff);
        let before = core::mem::replace(&mut self.advertised, deadtime);
        let has_same_backoff = core::mem::replace(&mut self.advertised_backoff, backoff) == backoff;
        if deadtime == before && has_same_backoff {
            return false;
        }
        self.advertised_from = self.log.newest().saturating_add(1);
        if deadtime < before {
            let bound = log::promise_expiry(now, deadtime, self.slew.margin_ppm());
            self.log.shorten(bound);
            self.acks.cap(bound);
        }
        true
    }

    /// *Clocks*: applies a new slew rate.
    pub(crate) fn set_slew(&mut self, ppm: u32, settings: &Settings, now: Instant) {
        let before = self.slew.margin_ppm();
        if self.slew.set(ppm, now, settings.timing.initdead) {
            let margin = self.slew.margin_ppm();
            self.acks
                .shrink(ppm_of(self.log.longest_deadtime(), margin.saturating_sub(before)));
            self.log.widen_margin(margin);
            self.hold_off.apply_slew(self.slew, now);
        }
    }

    /// *Lease*: returns the time until which a majority, of this node and `votes`, has promised. This node's
    /// own vote does not expire, but no lease outlasts the deadtime of its latest heartbeat.
    pub(crate) fn lease_expiry(&self, votes: NodeSet) -> Instant {
        self.acks
            .lease_expiry(self.voters.with_vote(votes), self.voters.others_needed())
            .min(self.log.newest_until())
    }

    /// Returns the expiry of a granted lease in a two-node cluster.
    pub(crate) fn two_node_expiry(&self, two_node: &TwoNode, me: NodeId) -> Instant {
        let mut others = self.voters.nodes();
        others.remove(me);
        two_node.lease_expiry(&self.log, self.acks.any_acked_until(others))
    }

    /// Returns why a lease that expired at `now` was not extended.
    pub(crate) fn expiry_reason(&self, now: Instant) -> LeaseReason {
        match &self.two_node {
            Some(two_node) if two_node.tie_break == TieBreak::Ping && self.log.newest_until() > now => {
                LeaseReason::PingLost
            }
            Some(_) if self.is_send_failing() => LeaseReason::SendFailed,
            Some(_) | None => LeaseReason::Expired,
        }
    }
}
