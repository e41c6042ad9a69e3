//! Simulated node clocks. Each has its own offset and rate, and can be paused.
//!
//! True time is the number of nanoseconds since the run began. No node ever sees it.

use agent_core::Instant;

/// The `rate` of a clock without drift.
const UNITY: u64 = 1_000_000;

/// CLOCK_MONOTONIC of one machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The true time since which `rate` is valid.
    from: u64,
    /// The clock's value at `from`.
    base: u64,
    /// Local nanoseconds per million true nanoseconds. 0 while the clock is paused.
    rate: u64,
    /// The rate while the clock is not paused.
    running_rate: u64,
}

impl Clock {
    /// Creates a clock that shows `base` at true time `now`, and runs fast by `ppm`.
    pub(super) fn new(now: u64, base: u64, ppm: i64) -> Self {
        let rate = UNITY.saturating_add_signed(ppm);
        Self { from: now, base, rate, running_rate: rate }
    }

    pub(super) fn at(&self, now: u64) -> Instant {
        Instant(self.base + now.saturating_sub(self.from) * self.rate / UNITY)
    }

    /// Returns the first true time at which the clock shows at least `local`, or `u64::MAX` if it never does.
    pub(super) fn when(&self, local: Instant) -> u64 {
        let remaining = local.0.saturating_sub(self.base);
        if remaining == 0 {
            return self.from;
        }
        if self.rate == 0 {
            return u64::MAX;
        }
        let span = (u128::from(remaining) * u128::from(UNITY)).div_ceil(u128::from(self.rate));
        u64::try_from(span).unwrap_or(u64::MAX).saturating_add(self.from)
    }

    pub(super) fn drift(&mut self, now: u64, ppm: i64) {
        self.running_rate = UNITY.saturating_add_signed(ppm);
        if self.rate != 0 {
            self.set_rate(now, self.running_rate);
        }
    }

    pub(super) fn pause(&mut self, now: u64) {
        self.set_rate(now, 0);
    }

    pub(super) fn resume(&mut self, now: u64) {
        self.set_rate(now, self.running_rate);
    }

    fn set_rate(&mut self, now: u64, rate: u64) {
        self.base = self.at(now).0;
        self.from = now;
        self.rate = rate;
    }
}

#[cfg(test)]
mod tests {
    use agent_core::Instant;

    use super::Clock;

    #[test]
    fn when_returns_the_earliest_time_of_a_clock_value() {
        for ppm in [-1000, -3, 0, 7, 1000] {
            let clock = Clock::new(17, 1_000_000, ppm);
            for local in [1_000_001, 1_000_999, 5_000_000_123] {
                let when = clock.when(Instant(local));
                assert!(clock.at(when).0 >= local && clock.at(when - 1).0 < local, "{ppm} {local}");
            }
        }
    }

    #[test]
    fn a_paused_clock_keeps_its_value_and_then_resumes() {
        let mut clock = Clock::new(0, 0, 1000);
        clock.pause(1000);
        assert_eq!((clock.at(9000).0, clock.when(Instant(2000))), (1001, u64::MAX));
        clock.resume(9000);
        assert_eq!(clock.at(10_000).0, 2002);
    }
}
