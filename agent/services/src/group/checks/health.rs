//! Derives the health state of a check from its probe results, with `rise` and `fall` thresholds.
//!
//! A single result proves little: a busy machine may respond late, and a broken server may occasionally
//! succeed. A check fails after `fall` consecutive failures, and passes again after `rise` consecutive
//! successes. A timeout counts as a failure. Until the check has passed or failed once, one success is
//! enough.

use std::fmt::Display;

use agent_config::services::Thresholds;
use agent_core::Instant;

use agent_api::executor::protocol::Failure;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Health {
    /// Whether the check passes; `None` until it has passed or failed once.
    pub(super) passes: Option<bool>,
    last_was_good: bool,
    /// The number of consecutive equal results.
    streak: u32,
    /// The latest failure. It is kept when the check passes again.
    pub(super) failure: Option<Failure>,
}

impl Health {
    /// Records a probe result, and returns whether the report has changed.
    pub(super) fn record(
        &mut self,
        result: &Result<(), impl Display>,
        thresholds: Thresholds,
        now: Instant,
    ) -> bool {
        let is_good = result.is_ok();
        let before = self.passes;
        let was_settled = self.is_settled();
        self.streak = if self.last_was_good == is_good { self.streak.saturating_add(1) } else { 1 };
        self.last_was_good = is_good;
        let needed = match (is_good, before) {
            (true, None) => 1,
            (true, Some(_)) => thresholds.rise,
            (false, _) => thresholds.fall,
        };
        if self.streak >= needed {
            self.passes = Some(is_good);
        }
        let has_changed = before != self.passes;
        if let (Err(reason), Some(false)) = (result, self.passes) {
            if has_changed {
                self.failure = None;
            }
            return self.record_reason(&reason.to_string(), now) || !was_settled;
        }
        has_changed || was_settled != self.is_settled()
    }

    /// Returns whether the check has a state, and the latest result agrees with it.
    pub(super) fn is_settled(&self) -> bool {
        self.passes == Some(self.last_was_good)
    }

    /// Records the reason of a failure, and returns whether it differs from the previous one.
    pub(super) fn record_reason(&mut self, reason: &str, now: Instant) -> bool {
        let is_new = self.failure.as_ref().is_none_or(|known| known.reason != reason);
        if is_new {
            self.failure = Some(Failure { reason: reason.to_owned(), at: now });
        }
        is_new
    }

    /// Resets everything but the latest failure, after the checked service was restarted.
    pub(super) fn restart(&mut self) {
        *self = Self { failure: self.failure.take(), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the state after these results, one per nanosecond. `+` is a success, and any other character a
    /// failure reason.
    fn after(results: &str) -> Health {
        after_with(Thresholds::DEFAULT, results)
    }

    fn after_with(thresholds: Thresholds, results: &str) -> Health {
        let mut health = Health::default();
        for (at, symbol) in results.chars().enumerate() {
            let result = if symbol == '+' { Ok(()) } else { Err(symbol.to_string()) };
            health.record(&result, thresholds, Instant(at as u64));
        }
        health
    }

    #[test]
    fn failure_has_the_latest_reason_and_its_start_time() {
        let table = [
            ("+a", None),
            ("+ab", Some(("b", 2))),
            ("+aaaa", Some(("a", 2))),
            ("+aabb", Some(("b", 3))),
            ("+aa+a", Some(("a", 2))),
            ("+aa++", Some(("a", 2))),
            ("+aa++aa", Some(("a", 6))),
        ];
        for (results, expected) in table {
            let failure = after(results).failure;
            let found = failure.as_ref().map(|failure| (failure.reason.as_str(), failure.at.0));
            assert_eq!(found, expected, "{results}");
        }
    }

    #[test]
    fn rise_and_fall_count_consecutive_results() {
        for (rise, fall, results, passes) in [
            (1, 3, "+aa+aa", true),
            (1, 3, "+aaa", false),
            (1, 3, "+aaa+", true),
            (3, 1, "+", true),
            (3, 1, "+a", false),
            (3, 1, "+a++a++", false),
            (3, 1, "+a+++", true),
        ] {
            assert_eq!(
                after_with(Thresholds { rise, fall }, results).passes,
                Some(passes),
                "{rise} {fall} {results}"
            );
        }
    }

    #[test]
    fn a_check_is_unsettled_between_its_thresholds_and_reports_that() {
        let mut health = after("+");
        for (is_good, is_settled, is_news) in [
            (false, false, true),
            (true, true, true),
            (true, true, false),
            (false, false, true),
            (false, true, true),
            (true, false, true),
            (false, true, true),
            (false, true, false),
        ] {
            let has_changed = health.record(&is_good.ok_or("a"), Thresholds::DEFAULT, Instant(1));
            assert_eq!((health.is_settled(), has_changed), (is_settled, is_news), "{health:?}");
        }
    }

    proptest! {
        #[test]
        fn latest_two_consecutive_equal_results_decide(results in "[+a]{0,12}") {
            let pair = results.as_bytes().windows(2).rfind(|pair| pair[0] == pair[1]).map(|pair| pair[0] == b'+');
            let first = results.contains('+').then_some(true);
            prop_assert_eq!(after(&results).passes, pair.or(first));
        }
    }
}
