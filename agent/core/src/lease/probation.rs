//! Dampens flapping. A fault may show only on the holder, as when a program fails under load, and the group
//! would then bounce between nodes. So a node that gives up a group is on probation: it keeps ranking by the
//! health that it had then, with exponential backoff. A holder with a worse fault can still hand over to it.

use core::time::Duration;

use agent_common::Health;

use crate::base::Instant;

const INITIAL_DURATION: Duration = Duration::from_secs(5);
const MAX_DURATION: Duration = Duration::from_secs(600);
/// The minimum time after a probation in which the next one counts as a repetition. It covers the time that two
/// holders in turn need to detect the fault.
const MEMORY_MIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Probation {
    until: Instant,
    duration: Duration,
    pub(super) health: Health,
}

impl Probation {
    /// Starts a probation, because the group leaves this node for its `health`.
    pub(super) fn begin(&mut self, health: Health, now: Instant) {
        let is_repeated =
            !self.duration.is_zero() && now < self.until.after(MEMORY_MIN.max(2 * self.duration));
        self.health = health.on_probation();
        self.duration = if is_repeated {
            (2 * self.duration).min(MAX_DURATION)
        } else {
            INITIAL_DURATION
        };
        self.until = now.after(self.duration);
    }

    pub(super) fn is_active(self, now: Instant) -> bool {
        now < self.until
    }

    pub(super) const fn ends_at(self) -> Instant {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::at;

    #[test]
    fn repeated_failures_double_the_probation() {
        let mut probation = Probation::default();
        assert!(!probation.is_active(at(1_000_000)));
        for (now_s, ends_s) in [
            (1000, 1005),
            (1007, 1017),
            (1030, 1050),
            (1105, 1145),
            (2000, 2005),
        ] {
            probation.begin(Health::GOOD, at(now_s * 1000));
            assert_eq!(probation.ends_at(), at(ends_s * 1000), "{now_s}");
            assert!(probation.is_active(at(ends_s * 1000 - 1)) && !probation.is_active(at(ends_s * 1000)));
        }
    }
}
