//! Defines the core's time type. It counts nanoseconds of CLOCK_MONOTONIC, the clock of `bpf_ktime_get_ns`,
//! so kernel timestamps need no conversion. All arithmetic saturates.

use core::time::Duration;

/// A point in time, in nanoseconds of CLOCK_MONOTONIC.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash, Debug, serde::Serialize, serde::Deserialize,
)]
pub struct Instant(pub u64);

impl Instant {
    /// The start of the clock.
    pub const ZERO: Self = Self(0);
    /// A time that is never reached.
    pub const NEVER: Self = Self(u64::MAX);

    /// Returns `self + span`, saturating at [`Instant::NEVER`].
    pub const fn after(self, span: Duration) -> Self {
        let ns = span.as_nanos();
        if ns > u64::MAX as u128 {
            Self::NEVER
        } else {
            Self(self.0.saturating_add(ns as u64))
        }
    }

    /// Returns `self - span`, saturating at [`Instant::ZERO`].
    pub const fn before(self, span: Duration) -> Self {
        let ns = span.as_nanos();
        if ns > u64::MAX as u128 {
            Self::ZERO
        } else {
            Self(self.0.saturating_sub(ns as u64))
        }
    }

    /// Returns `self - earlier`, saturating at zero.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the earliest of `times` that is later than `self`, or [`Instant::NEVER`].
    pub(crate) fn earliest_later<const N: usize>(self, times: [Self; N]) -> Self {
        times
            .into_iter()
            .filter(|at| *at > self)
            .fold(Self::NEVER, Self::min)
    }

    /// Returns the first instant that is later than `self + span`.
    pub(crate) const fn just_after(self, span: Duration) -> Self {
        Self(self.after(span).0.saturating_add(1))
    }
}

/// Converts to whole microseconds, the unit used in heartbeats.
pub(crate) fn micros(span: Duration) -> u32 {
    u32::try_from(span.as_micros()).unwrap_or(u32::MAX)
}
