//! Reads the system clocks through the vDSO, without a system call. No other module reads a clock.
//!
//! All decisions use CLOCK_MONOTONIC, like the eBPF programs with `bpf_ktime_get_ns`. CLOCK_REALTIME is for
//! socket timestamps and persistent state, and CLOCK_MONOTONIC_RAW is for measuring slew.

use agent_core::Instant;
use nix::time::{ClockId, clock_gettime};

/// Returns CLOCK_MONOTONIC in nanoseconds.
pub fn now() -> Instant {
    Instant(read(ClockId::CLOCK_MONOTONIC))
}

/// Returns whether a time namespace shifts [`now`] against the clock of the eBPF programs, which is always the
/// host's (time_namespaces(7)).
pub fn is_shifted() -> bool {
    // A kernel without time namespaces lacks the file.
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let monotonic = offsets.lines().filter_map(|line| line.strip_prefix("monotonic"));
    monotonic.flat_map(str::split_whitespace).any(|part| part != "0")
}

/// Returns the Unix time in nanoseconds.
pub fn wall_ns() -> u64 {
    read(ClockId::CLOCK_REALTIME)
}

/// Returns the Unix time in milliseconds at which [`now`] was 0.
pub fn wall_ms_at_zero() -> u64 {
    (wall_ns() / 1_000_000).saturating_sub(now().0 / 1_000_000)
}

/// Returns the counter behind [`now`] without slewing, in nanoseconds. Values are only comparable with each
/// other.
pub fn raw_ns() -> u64 {
    read(ClockId::CLOCK_MONOTONIC_RAW)
}

/// Reads a clock. This cannot fail, since every Linux has these clocks; the fallback of zero would only make
/// events appear older.
fn read(clock: ClockId) -> u64 {
    clock_gettime(clock).map_or(0, |time| {
        let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
        seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(time.tv_nsec()).unwrap_or(0))
    })
}

/// A sample of the monotonic clock and the wall clock, taken back to back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    pub now: Instant,
    wall_ns: u64,
}

impl Clocks {
    pub fn read() -> Self {
        Self { now: now(), wall_ns: wall_ns() }
    }

    /// Converts a datagram's CLOCK_REALTIME timestamp to its monotonic arrival time. The result is clamped
    /// between `drained`, when the socket was last found empty, and this sample, so a step of the wall clock
    /// cannot move it outside that range.
    pub fn arrival(self, stamp_wall_ns: Option<u64>, drained: Instant) -> Instant {
        let age = stamp_wall_ns.map_or(0, |stamp| self.wall_ns.saturating_sub(stamp));
        Instant(self.now.0.saturating_sub(age)).max(drained).min(self.now)
    }
}

#[cfg(test)]
mod tests {
    use super::{Clocks, now, wall_ns};
    use agent_core::Instant;

    #[test]
    fn the_clocks_run_forward() {
        let (before, wall_before) = (now(), wall_ns());
        let mut after = now();
        while after == before {
            after = now();
        }
        assert!(after > before);
        assert!(wall_before > 1_600_000_000_000_000_000, "{wall_before} is not of this century");
    }

    #[test]
    fn arrival_time_is_clamped_after_a_wall_clock_step() {
        const HOUR: i64 = 3_600_000_000_000;
        let clocks = Clocks { now: Instant(50_000_000_000), wall_ns: 1_700_000_000_000_000_000 };
        let drained = Instant(49_000_000_000);
        for (age, arrived) in [(250_000, Instant(49_999_750_000)), (HOUR, drained), (-HOUR, clocks.now)] {
            let stamp = clocks.wall_ns.checked_add_signed(-age);
            assert_eq!(clocks.arrival(stamp, drained), arrived, "{age} ns old");
        }
        assert_eq!(clocks.arrival(None, drained), clocks.now);
    }
}
