//! Decides when a holder repeats one of a group's lists. Messages are not acknowledged, so repetition repairs
//! their loss. An empty list is repeated only a few times, and then rarely, so that an idle cluster is quiet.

use std::time::Duration;

use agent_api::time::saturating_u64;
use agent_core::Instant;

/// The number of times that an empty list is sent at the normal interval.
const EMPTY_SENDS: u8 = 3;
/// The shortest interval of an empty list after that.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(30);
/// The shortest time between the idle turns of two groups. Each costs two messages per peer.
const IDLE_SPACING: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct ListTimer {
    interval: Duration,
    /// An idle list is sent at multiples of the period plus the offset, so that the groups take turns.
    idle_period: Duration,
    idle_offset: Duration,
    /// `None` before the first list.
    started_at: Option<Instant>,
    empty_sends: u8,
}

impl ListTimer {
    /// Creates the timer of the group with this `index` among `count` groups.
    pub fn new(interval: Duration, index: usize, count: usize) -> Self {
        let spacings = |groups: usize| IDLE_SPACING.saturating_mul(u32::try_from(groups).unwrap_or(u32::MAX));
        Self {
            interval,
            idle_period: IDLE_INTERVAL_MIN.max(spacings(count)),
            idle_offset: spacings(index),
            started_at: None,
            empty_sends: 0,
        }
    }

    pub fn is_due(&self, is_empty: bool, now: Instant) -> bool {
        self.started_at.is_none_or(|started_at| {
            let is_idle = is_empty && self.empty_sends >= EMPTY_SENDS;
            let has_turn = !is_idle || self.turn(now) > self.turn(started_at);
            has_turn && now >= started_at.after(self.interval)
        })
    }

    /// Records that a list begins to be sent.
    pub fn start(&mut self, is_empty: bool, now: Instant) {
        self.started_at = Some(now);
        self.empty_sends = if is_empty { self.empty_sends.saturating_add(1) } else { 0 };
    }

    /// Returns to the normal interval, because a peer may not know that the list is empty.
    pub const fn wake(&mut self) {
        self.empty_sends = 0;
    }

    /// Returns the number of the idle period that contains `at`.
    fn turn(&self, at: Instant) -> u64 {
        at.after(self.idle_offset).0 / saturating_u64(self.idle_period.as_nanos())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds in which the list is sent.
    fn sends(timer: &mut ListTimer, is_empty: bool, seconds: Range<u64>) -> Vec<u64> {
        let mut sent = Vec::new();
        for second in seconds {
            let now = Instant(second * 1_000_000_000);
            if timer.is_due(is_empty, now) {
                timer.start(is_empty, now);
                sent.push(second);
            }
        }
        sent
    }

    #[test]
    fn an_empty_list_is_repeated_twice_and_then_rarely() {
        let mut timer = ListTimer::new(SECOND, 0, 1);
        assert_eq!(sends(&mut timer, true, 1..70), [1, 2, 3, 30, 60]);
        assert_eq!(sends(&mut timer, false, 70..75), [70, 71, 72, 73, 74]);
        assert_eq!(sends(&mut timer, true, 75..80), [75, 76, 77]);
        timer.wake();
        assert_eq!(sends(&mut timer, true, 80..100), [80, 81, 82, 90]);
    }

    #[test]
    fn idle_groups_take_turns() {
        let timers = (0..64).map(|index| ListTimer::new(SECOND, index, 64));
        let mut idle: Vec<u64> =
            timers.flat_map(|mut timer| sends(&mut timer, true, 1..325).split_off(3)).collect();
        idle.sort_unstable();
        assert_eq!(idle, Vec::from_iter((5..325).step_by(5)));
    }
}
