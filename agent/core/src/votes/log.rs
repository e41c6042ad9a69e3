//! Logs the heartbeats that this node has sent, each with the expiry of the promise that its acknowledgement
//! implies.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::base::{Instant, ppm_of};

/// The number of heartbeats in the log. The acknowledgement of an older one promises nothing.
const LOG_LEN: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SentBeat {
    pub(crate) seq: u64,
    /// The time just before the first copy was passed to the kernel.
    pub(crate) at: Instant,
    /// The advertised deadtime.
    pub(crate) deadtime: Duration,
    /// `until(seq)`: the expiry of this heartbeat, or of a later one if that is earlier.
    until: Instant,
    /// The part of the deadtime that the backoff has added.
    backoff: Duration,
}

/// A ring buffer of this incarnation's latest heartbeats, oldest first, with consecutive sequence numbers.
#[derive(Clone, Debug)]
pub(crate) struct SentLog {
    beats: VecDeque<SentBeat>,
}

impl SentLog {
    pub(crate) fn new() -> Self {
        Self {
            beats: VecDeque::with_capacity(LOG_LEN),
        }
    }

    /// Appends heartbeat `seq`, sent at `at`. *Promise*: `until(s)` is the minimum of
    /// `t(s') + deadtime(s') x (1 - margin)` over s and all later s'. So a heartbeat with a shorter deadtime
    /// also shortens those before it.
    pub(crate) fn append(&mut self, seq: u64, at: Instant, deadtime: Duration, margin_ppm: u32) {
        if seq != self.newest().saturating_add(1) {
            self.beats.clear();
        }
        if self.beats.len() == LOG_LEN {
            self.beats.pop_front();
        }
        let until = promise_expiry(at, deadtime, margin_ppm);
        let longer = self
            .beats
            .iter_mut()
            .rev()
            .take_while(|earlier| earlier.until > until);
        longer.for_each(|earlier| earlier.until = until);
        self.beats.push_back(SentBeat {
            seq,
            at,
            deadtime,
            until,
            backoff: Duration::ZERO,
        });
    }

    /// Records that `backoff` of the latest heartbeat's deadtime was added by the backoff.
    pub(crate) fn mark_backoff(&mut self, backoff: Duration) {
        if let Some(newest) = self.beats.back_mut() {
            newest.backoff = backoff;
        }
    }

    /// Returns the expiry of heartbeat `seq`, if it is in the log.
    pub(crate) fn until(&self, seq: u64) -> Option<Instant> {
        self.get(seq).map(|sent| sent.until)
    }

    /// Returns the send time of heartbeat `seq`, if it is in the log.
    pub(crate) fn sent_at(&self, seq: u64) -> Option<Instant> {
        self.get(seq).map(|sent| sent.at)
    }

    /// Returns the latest sequence number, or 0 if nothing was sent.
    pub(crate) fn newest(&self) -> u64 {
        self.beats.back().map_or(0, |sent| sent.seq)
    }

    /// Returns the expiry of the latest heartbeat. No lease lasts longer.
    pub(crate) fn newest_until(&self) -> Instant {
        self.beats.back().map_or(Instant::ZERO, |sent| sent.until)
    }

    /// Returns the expiry of the latest heartbeat sent by `at`, or [`Instant::ZERO`] if there is none. *Backoff*:
    /// this leaves out the added time, since a peer that has missed the heartbeat does not wait for it.
    pub(crate) fn until_sent_by(&self, at: Instant) -> Instant {
        let sent = self.beats.iter().rev().find(|sent| sent.at <= at);
        sent.map_or(Instant::ZERO, |sent| sent.until.before(sent.backoff))
    }

    /// Withdraws the latest heartbeat, which failed on every link, so that nothing depends on it. Its
    /// sequence number stays used.
    pub(crate) fn withdraw_newest(&mut self) {
        let mut newest_first = self.beats.iter_mut().rev();
        if let Some(newest) = newest_first.next() {
            let before = newest_first.next().map_or(Instant::ZERO, |sent| sent.until);
            newest.until = newest.until.min(before);
        }
    }

    /// Limits the expiry of every logged heartbeat to `bound`.
    pub(crate) fn shorten(&mut self, bound: Instant) {
        self.beats
            .iter_mut()
            .for_each(|sent| sent.until = sent.until.min(bound));
    }

    /// Applies a wider clock margin to the heartbeats that were already sent.
    pub(crate) fn widen_margin(&mut self, margin_ppm: u32) {
        for sent in &mut self.beats {
            sent.until = sent.until.min(promise_expiry(sent.at, sent.deadtime, margin_ppm));
        }
    }

    /// Returns the longest deadtime in the log.
    pub(crate) fn longest_deadtime(&self) -> Duration {
        self.iter().map(|sent| sent.deadtime).max().unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SentBeat> {
        self.beats.iter()
    }

    fn get(&self, seq: u64) -> Option<&SentBeat> {
        let index = seq.checked_sub(self.beats.front()?.seq)?;
        self.beats.get(usize::try_from(index).ok()?)
    }
}

/// Returns `at + deadtime x (1 - margin)`.
pub(crate) fn promise_expiry(at: Instant, deadtime: Duration, margin_ppm: u32) -> Instant {
    at.after(deadtime.saturating_sub(ppm_of(deadtime, margin_ppm)))
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
