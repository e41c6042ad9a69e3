//! Applies a sample of a peer's slot to the peer's state. The class of the latest heartbeat determines its effect:
//!
//! | heartbeat | is acknowledged | keeps the peer alive, and updates its advertised state |
//! |---|---|---|
//! | stale | yes | no |
//! | delayed | only until a heartbeat of this incarnation has been valid | no |
//! | valid | yes | yes |

use core::cmp::Ordering;

use agent_common::held::epoch_max;
use agent_common::{Beat, Claim, GroupId, NodeSet, NodeState};

use crate::base::{
    ActionQueue, Change, Instant, Membership, PairMode, PeerRecord, PeerSample, PeerState, Predecessor,
    Settings, micros,
};
use crate::peers::link::Link;

use super::joining::JoinWait;
use super::state::PeerEvent;
use super::{Peer, SampleOutcome};

/// The classification of a peer's latest heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeartbeatClass {
    /// Already processed, or sent before the peer knew the current local incarnation.
    Stale,
    /// Delayed in transit by a deadtime or more.
    Delayed,
    /// Proof that the peer was alive at its arrival.
    Valid { at: Instant },
}

impl Peer {
    /// Applies a sample. A heartbeat takes effect at once, while [`Peer::check_timeouts`] handles its
    /// absence. `acked_sent_at` is the send time of the local heartbeat that the peer's latest one
    /// acknowledges.
    pub(crate) fn apply_sample(
        &mut self,
        sample: &PeerSample,
        acked_sent_at: Option<Instant>,
        settings: &Settings,
        now: Instant,
        out: &mut ActionQueue,
    ) -> SampleOutcome {
        let mut outcome = SampleOutcome::default();
        if sample.read_at < self.read_at {
            return outcome;
        }
        let is_gapless = self.is_gapless(sample);
        let frees_votes = sample.read_at >= self.frees_votes_at(settings);
        self.read_at = sample.read_at;
        // A frame from an earlier incarnation is a replay.
        if sample.was_seen && sample.beat.incarnation >= self.known.incarnation {
            outcome = self.process_heartbeat(sample, is_gapless, acked_sent_at, settings, now, out);
            self.known.accepted = sample.accepted;
        }
        let keepalive_before = self.keepalive;
        outcome.changed |= self.update_links(sample, settings, now, out);
        outcome.changed |= keepalive_before != self.keepalive || frees_votes;
        if outcome.is_valid {
            self.record_echo(&sample.beat, settings);
        }
        self.check_at = self.next_check(settings);
        outcome
    }

    fn process_heartbeat(
        &mut self,
        sample: &PeerSample,
        is_gapless: bool,
        acked_sent_at: Option<Instant>,
        settings: &Settings,
        now: Instant,
        out: &mut ActionQueue,
    ) -> SampleOutcome {
        let mut outcome = SampleOutcome::default();
        if sample.beat.incarnation > self.known.incarnation {
            self.begin_incarnation(sample, now, out);
            outcome.changed = true;
            outcome.restarted = true;
        }
        let class = self.classify(sample, outcome.restarted, acked_sent_at, settings);
        // A delayed heartbeat proves nothing, since it may be a replay. An incarnation without a valid
        // heartbeat has only the time at which it was first seen, which the handover state lacks.
        if is_gapless && class != HeartbeatClass::Delayed && self.known.has_valid_heartbeat {
            self.alive_at_start = None;
        }
        match class {
            HeartbeatClass::Stale => self.acknowledge(sample),
            HeartbeatClass::Delayed => {
                // A delayed heartbeat normally gets no ack, since an ack is a promise. But before the first
                // valid heartbeat of this incarnation, the ack promises nothing, and without it two starting
                // nodes would wait for each other.
                if !self.known.has_valid_heartbeat {
                    self.acknowledge(sample);
                }
            }
            HeartbeatClass::Valid { at } => {
                // Any heartbeat that was lost during a restart is older.
                self.alive_at_start = None;
                self.acknowledge(sample);
                self.valid_sent_after = acked_sent_at;
                self.record_valid(at, &sample.beat, settings, &mut outcome);
                self.update_liveness(at, settings, now, &mut outcome, out);
                outcome.is_valid = true;
            }
        }
        outcome
    }

    /// Classifies the latest heartbeat against everything that this process and the previous one have
    /// received. The kernel checks for replays, too, but its window may have been reset since.
    fn classify(
        &mut self,
        sample: &PeerSample,
        is_new_incarnation: bool,
        acked_sent_at: Option<Instant>,
        settings: &Settings,
    ) -> HeartbeatClass {
        let is_newer = is_new_incarnation || sample.beat.seq > self.known.seq;
        let Some(at) = sample.valid_at.filter(|_| is_newer) else {
            return HeartbeatClass::Stale;
        };
        // A valid heartbeat acknowledges the current local incarnation, so it cannot have arrived before that
        // began.
        let is_before_start = at < settings.started_at;
        // A later heartbeat was valid already. Going back to an earlier time would free a vote too early.
        let is_replay = Some(at) < self.known.valid_at;
        if is_before_start || is_replay {
            return HeartbeatClass::Stale;
        }
        let is_late = self.measure_delay(sample, acked_sent_at, settings);
        if is_late {
            HeartbeatClass::Delayed
        } else {
            HeartbeatClass::Valid { at }
        }
    }

    /// Makes the next local heartbeat acknowledge this one, and all before it.
    pub(crate) fn acknowledge(&mut self, sample: &PeerSample) {
        self.known.seq = self.known.seq.max(sample.beat.seq);
    }

    /// Returns whether no heartbeat was lost during the restart. Only the first sample can show that, and
    /// only if the slot is still the one that the previous process read.
    fn is_gapless(&self, sample: &PeerSample) -> bool {
        let is_first = self.read_at == Instant::ZERO;
        // A new slot has accepted fewer heartbeats.
        let is_same_slot = sample.accepted >= self.known.accepted;
        if !is_first || !sample.was_seen || !is_same_slot {
            return false;
        }
        let newest = (sample.beat.incarnation, sample.beat.seq);
        let known = (self.known.incarnation, self.known.seq);
        match newest.cmp(&known) {
            Ordering::Greater => true,
            // In a new slot, a replay of the known heartbeat would have another receive time.
            Ordering::Equal => sample.valid_at == self.known.valid_at,
            Ordering::Less => false,
        }
    }

    /// *Incarnation*: discards the state of the previous incarnation, including its claims. Only what a promise
    /// to it needs is kept.
    fn begin_incarnation(&mut self, sample: &PeerSample, now: Instant, out: &mut ActionQueue) {
        let beat = &sample.beat;
        if self.known.incarnation != 0 {
            out.report(
                now,
                Change::Restarted {
                    peer: self.id(),
                    incarnation: beat.incarnation,
                },
            );
        }
        self.predecessor = self.sighting().map(|seen| {
            let predecessor = Predecessor {
                node: self.id(),
                seen,
                deadtime_us: self.known.deadtime_us,
                may_serve: true,
            };
            (
                predecessor,
                GroupId::all()
                    .filter(|group| !self.has_released(*group))
                    .collect(),
            )
        });
        self.follow_predecessor(now);
        self.valid_seq = 0;
        self.restarted_at = self
            .is_reachable()
            .then_some(sample.received_at.min(sample.read_at));
        self.alive_at_start = None;
        self.known.incarnation = beat.incarnation;
        self.known.seq = beat.seq;
        self.known.lifecycle = NodeState::Joining;
        self.known.has_valid_heartbeat = false;
        self.join_wait = JoinWait::Open;
        self.reachable_since = now;
        self.known.claims_version = 0;
        self.newest_table = beat.votes_version;
        self.known.claims.fill(Claim::default());
        self.known.lacks_groups = false;
        self.acked_table = 0;
        self.acked = None;
        self.known.baselines.fill(None);
        self.links.iter_mut().for_each(Link::restart);
    }

    /// Records the contents of a valid heartbeat.
    fn record_valid(&mut self, at: Instant, beat: &Beat, settings: &Settings, outcome: &mut SampleOutcome) {
        self.known.valid_at = Some(at);
        self.known.has_valid_heartbeat = true;
        self.valid_seq = beat.seq;
        self.valid_sent_ns = beat.sent_ns;
        outcome.changed |= core::mem::replace(&mut self.duplicates, beat.duplicates) != beat.duplicates;
        self.restarted_at = None;
        self.known.deadtime_us = beat.deadtime_us.min(micros(settings.timing.initdead));
        self.join_wait = match beat.state {
            NodeState::Joining => self.join_wait.joins(at.after(self.deadtime())),
            NodeState::Up | NodeState::Standby | NodeState::Leaving => self.join_wait.joined(),
        };
        let before = self.advertised_state();
        let ack = beat.ack_of(settings.me);
        if let Some(ack) = ack.filter(|ack| ack.incarnation == settings.incarnation) {
            self.acked_table = ack.votes_version;
            self.acked = Some(ack.seq);
        }
        self.known.lifecycle = beat.state;
        self.known.membership = Membership {
            version: beat.membership_version,
            voter_config: beat.voter_config,
            pair: PairMode::No,
        };
        self.known.flags = beat.flags & !Beat::POLL;
        if beat.flags & Beat::PAUSE != 0 {
            self.paused_at = at;
        }
        self.known.score = beat.score;
        self.considers_dead = beat.dead_nodes.unwrap_or_default();
        // A heartbeat that is also sent on a slow link has no report, so the last one stays for a while.
        if !beat.link_report.links().is_empty() {
            self.link_report = beat.link_report;
            self.link_report_until = at.after(self.deadtime());
        }
        self.newest_table = beat.votes_version;
        outcome.changed |= before != self.advertised_state();
        let lacks_table = self.known.lacks_groups || self.known.claims_version != beat.votes_version;
        if beat.has_claims && lacks_table {
            self.record_table(beat, settings);
            self.table_received_at = at;
            outcome.changed = true;
        }
    }

    /// Returns the advertised values that the groups depend on, apart from the claim table, for change
    /// detection.
    const fn advertised_state(&self) -> (NodeState, Membership, u8, u8, NodeSet, [u32; 2]) {
        let PeerRecord {
            lifecycle,
            membership,
            flags,
            score,
            ..
        } = self.known;
        let tables = [self.newest_table, self.acked_table];
        (lifecycle, membership, flags, score, self.considers_dead, tables)
    }

    /// Records the claim table.
    fn record_table(&mut self, beat: &Beat, settings: &Settings) {
        self.known.claims_version = beat.votes_version;
        self.known.lacks_groups = false;
        self.known.maintenance = beat.maintenance;
        self.known.reboot_lock = beat.reboot_lock;
        let epoch_max = epoch_max(settings.wall_ms_at_zero, self.read_at.0);
        for (known, claim) in self.known.claims.iter_mut().zip(&beat.claims) {
            // Reject implausible epochs, since no campaign could exceed the highest one.
            let is_possible = claim.epoch <= epoch_max;
            *known = if is_possible { *claim } else { Claim::default() };
            self.highest_epoch = self.highest_epoch.max(known.epoch);
        }
    }

    /// Marks the peer as Up or Leaving after a valid heartbeat at `at`, unless its deadtime has already
    /// passed since.
    fn update_liveness(
        &mut self,
        at: Instant,
        settings: &Settings,
        now: Instant,
        outcome: &mut SampleOutcome,
        out: &mut ActionQueue,
    ) {
        if self.read_at > at.after(self.deadtime()) {
            return;
        }
        let before = self.known.state;
        let event = match self.known.lifecycle {
            NodeState::Leaving => PeerEvent::Leaves,
            NodeState::Joining | NodeState::Up | NodeState::Standby => PeerEvent::Heartbeat,
        };
        let is_next_overdue = self.read_at > at.after(settings.timing.warntime);
        let stays_late = before == PeerState::Late && is_next_overdue;
        if event == PeerEvent::Heartbeat && stays_late {
            // Otherwise the peer would be Up for a moment.
            return;
        }
        self.enter(before.on(event), now, out);
        outcome.changed |= before != self.known.state;
        outcome.returned |= before == PeerState::Dead && self.is_alive();
    }
}
