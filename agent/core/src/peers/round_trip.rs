//! Estimates the round-trip time of one link to one peer, from the one-way delays that the two sides measure.
//!
//! The local delay is the receive time of a heartbeat minus its send time, so it includes the clock offset.
//! The peer's delay includes the same offset with the opposite sign. Their sum is the round-trip time (RFC
//! 5905, section 8), without any wait on either side. It is smoothed as in TCP (RFC 6298, section 2): 7/8 of
//! the old value plus 1/8 of the new. No safety rule depends on it.

use core::time::Duration;

use crate::base::Instant;

/// The reciprocal of the weight of a new sample.
const SMOOTHING: u64 = 8;

/// The round-trip estimate of one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoundTrip {
    /// The local receive time minus the peer's send time, in nanoseconds.
    delay: Option<i64>,
    /// Nanoseconds.
    smoothed: Option<u64>,
}

impl RoundTrip {
    /// Records a heartbeat received at `at`. `sent_ns` is its send time on the peer's clock, or 0 if unknown.
    pub(crate) const fn arrived(&mut self, at: Instant, sent_ns: u64) {
        // The clock offset is arbitrary, so the difference wraps modulo 2^64.
        self.delay = if sent_ns == 0 {
            None
        } else {
            Some(at.0.wrapping_sub(sent_ns).cast_signed())
        };
    }

    /// Records the peer's measurement of the opposite delay, in nanoseconds. A sum that clock errors make
    /// negative counts as 0.
    pub(crate) fn echoed(&mut self, remote_delay: i64) {
        let Some(own) = self.delay else { return };
        let measured = own.saturating_add(remote_delay).max(0).cast_unsigned();
        self.smoothed = Some(match self.smoothed {
            None => measured,
            Some(before) => before - before / SMOOTHING + measured / SMOOTHING,
        });
    }

    /// Returns the local delay, which is sent to the peer.
    pub(crate) const fn delay(&self) -> Option<i64> {
        self.delay
    }

    /// Returns the round-trip time, once it has been measured.
    pub(crate) fn smoothed(&self) -> Option<Duration> {
        self.smoothed.map(Duration::from_nanos)
    }

    /// Discards all measurements, because the link died or the peer restarted with another clock.
    pub(crate) const fn reset(&mut self) {
        self.delay = None;
        self.smoothed = None;
    }
}

#[cfg(test)]
#[path = "round_trip_tests.rs"]
mod tests;
