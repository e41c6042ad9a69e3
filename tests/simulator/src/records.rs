//! The oracle's own records of each node's heartbeats, promises and candidacies.

use agent_core::Instant;

use super::clock::Clock;
use super::packet::Packet;

/// The heartbeats of a node's current incarnation.
#[derive(Clone, Debug, Default)]
pub(super) struct SentHeartbeats {
    pub(super) incarnation: u64,
    /// One entry per heartbeat: its sequence number, the expiry of a promise for it, the margin that the
    /// sender subtracts for slewing, and its send time. Times are on the sender's clock.
    pub(super) log: Vec<(u64, u64, u64, u64)>,
    /// The last sequence number sent before the sender's clock last resumed from a pause.
    pub(super) thawed: u64,
    pub(super) deadtime: u64,
    /// The sender's clock, if its machine has lost power since.
    pub(super) clock: Option<Clock>,
    /// Slew rate of the sender's clock, in parts per million.
    pub(super) slew_ppm: u64,
    was_slewed: bool,
}

impl SentHeartbeats {
    pub(super) fn push(&mut self, packet: &Packet) {
        let is_seq_reused = self.log.last().is_some_and(|last| packet.seq <= last.0);
        if packet.incarnation != self.incarnation || is_seq_reused {
            let (incarnation, slew_ppm) = (packet.incarnation, self.slew_ppm);
            *self = Self { incarnation, slew_ppm, was_slewed: slew_ppm != 0, ..Self::default() };
        }
        self.deadtime = u64::from(packet.deadtime_us) * 1000;
        let until = packet.sent_ns + self.deadtime - self.deadtime / 500;
        for earlier in self.log.iter_mut().rev().take_while(|earlier| earlier.1 > until) {
            earlier.1 = until;
        }
        self.log.push((packet.seq, until, self.slew_margin(), packet.sent_ns));
    }

    /// Returns the part of a deadtime that the sender does not rely on, because its clock is slewed.
    pub(super) fn slew_margin(&self) -> u64 {
        self.deadtime * 2 * self.slew_ppm / 1_000_000
    }

    /// Records that the sender's clock is slewed by `ppm` from now on. 0 ends the slewing.
    pub(super) fn slew(&mut self, ppm: u64) {
        self.slew_ppm = ppm;
        self.was_slewed |= ppm != 0;
        let margin = self.slew_margin();
        self.log.iter_mut().for_each(|sent| sent.2 = sent.2.max(margin));
    }

    /// Returns until when the sender relies on a promise for heartbeat `seq`.
    pub(super) fn relied_on_until(&self, seq: u64) -> u64 {
        let index = self.log.partition_point(|sent| sent.0 < seq);
        self.log.get(index).map_or(0, |sent| sent.1.saturating_sub(sent.2))
    }

    /// Returns whether the sender's clock was never paused or slewed.
    pub(super) const fn is_steady(&self) -> bool {
        self.thawed == 0 && !self.was_slewed
    }

    /// Returns whether heartbeat `seq` was sent less than `span` before `now`, on the sender's clock.
    pub(super) fn is_recent(&self, seq: u64, now: Instant, span: u64) -> bool {
        let index = self.log.partition_point(|sent| sent.0 < seq);
        let age = self.log.get(index).and_then(|sent| now.0.checked_sub(sent.3));
        age.is_some_and(|age| age < span)
    }

    pub(super) fn promise_expiry(&self, seq: u64) -> u64 {
        let index = self.log.partition_point(|sent| sent.0 < seq);
        self.log.get(index).map_or(0, |sent| sent.1)
    }
}

/// A voter's latest promise to one candidate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promise {
    /// The voter's incarnation, or 0 if there is no promise.
    pub(super) voter_incarnation: u64,
    /// The candidate's incarnation.
    pub(super) candidate_incarnation: u64,
    /// The heartbeat that was acknowledged.
    pub(super) seq: u64,
    pub(super) epoch: u64,
}

/// A node's candidacy for one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidacy {
    /// Whether the node's latest heartbeat requests or holds the lease.
    pub(super) is_candidate: bool,
    /// The latest heartbeat that did neither.
    pub(super) last_idle_seq: u64,
    /// The epoch at which the candidacy began.
    pub(super) epoch: u64,
    /// Whether a voter has voted for another node meanwhile.
    pub(super) is_contested: bool,
}
