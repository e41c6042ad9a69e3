//! Compensates for clock drift. The lease protocol (invariant I1) tolerates clocks within 1000 ppm of true
//! time. While CLOCK_MONOTONIC is slewed faster, safety margins and waits grow with the slew rate. A wait
//! that began during a slew stays extended until it ends.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::time::Instant;

/// The margin by which a promise is shorter than the deadtime: 1000 ppm for each of the two clocks.
const MARGIN_PPM: u32 = 2_000;
/// The highest slew rate that the 1000 ppm already cover.
const SLEW_MAX_PPM: u32 = 500;
/// Parts per million. The kernel slews by at most 83,333 ppm with chrony and 500 without.
const PPM: u32 = 1_000_000;

/// The slew of CLOCK_MONOTONIC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slew {
    /// The current rate from adjtimex(2), in ppm.
    pub ppm: u32,
    /// The highest rate during any wait that may still be running. With the current rate alone, a wait would
    /// end too early if the slew ended just before it.
    pub worst_ppm: u32,
    /// The expiry of `worst_ppm`.
    pub worst_until: Instant,
}

impl Slew {
    /// Sets the current rate, and returns whether the margin grew. The worst rate is remembered for
    /// `longest`, the longest possible wait.
    pub(crate) fn set(&mut self, ppm: u32, now: Instant, longest: Duration) -> bool {
        let grew = extra_ppm(ppm) > extra_ppm(self.ppm);
        self.ppm = ppm;
        self.worst_ppm = self.worst_ppm.max(ppm);
        self.worst_until = if ppm < self.worst_ppm {
            now.after(self.wait(longest))
        } else {
            Instant::NEVER
        };
        grew
    }

    /// Forgets the worst rate once every wait that began under it has ended. Returns whether it did.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let is_over = now >= self.worst_until;
        if is_over {
            self.worst_ppm = self.ppm;
            self.worst_until = Instant::NEVER;
        }
        is_over
    }

    /// Returns the margin by which a promise is shorter than the deadtime, in ppm.
    pub(crate) fn margin_ppm(self) -> u32 {
        MARGIN_PPM.saturating_add(extra_ppm(self.ppm)).min(PPM)
    }

    /// Returns how long a voter must wait to be sure that `span` has passed.
    pub(crate) fn wait(self, span: Duration) -> Duration {
        span.saturating_add(ppm_of(span, extra_ppm(self.worst_ppm)))
    }
}

/// *Clocks*: returns the additional margin, which is twice the slew rate above 500 ppm.
const fn extra_ppm(ppm: u32) -> u32 {
    if ppm > SLEW_MAX_PPM {
        ppm.saturating_mul(2)
    } else {
        0
    }
}

/// Returns `span x ppm / 1,000,000`, rounded up.
pub(crate) fn ppm_of(span: Duration, ppm: u32) -> Duration {
    let ns = span
        .as_nanos()
        .saturating_mul(u128::from(ppm))
        .div_ceil(u128::from(PPM));
    Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX))
}

#[cfg(test)]
#[path = "slew_tests.rs"]
mod tests;
