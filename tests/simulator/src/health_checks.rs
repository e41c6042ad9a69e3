//! Simulates the health checks of the first group, which the executor runs on every eligible node.

use agent_core::{FailedChecks, ServicesReport, UnsettledChecks};

use test_support::rng::Rng;

use super::plan::SECOND;

const RISE: u8 = 2;

struct Check {
    interval: u64,
    fall: u8,
    weight: u16,
}

/// A check with the defaults, a tolerant one of the same service, and a minor one that clients do not depend on.
const CHECKS: [Check; 3] = [
    Check { interval: SECOND, fall: 2, weight: 100 },
    Check { interval: 2 * SECOND, fall: 5, weight: 100 },
    Check { interval: SECOND, fall: 2, weight: 5 },
];
const MINOR: usize = 2;

#[derive(Clone, Copy, Debug, Default)]
struct State {
    due_at: u64,
    is_failed: bool,
    /// The consecutive results that contradict `is_failed`.
    streak: u8,
}

/// The checks of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HealthChecks([State; 3]);

impl HealthChecks {
    pub(super) const fn is_first_failed(&self) -> bool {
        self.0[0].is_failed
    }

    pub(super) fn is_any_failed(&self) -> bool {
        self.0.iter().any(|state| state.is_failed)
    }

    pub(super) fn are_major_passing(&self) -> bool {
        self.0[..MINOR].iter().all(|state| !state.is_failed && state.streak == 0)
    }

    fn weight(&self, predicate: impl Fn(&State) -> bool) -> u16 {
        CHECKS.iter().zip(&self.0).filter(|(_, state)| predicate(state)).map(|(check, _)| check.weight).sum()
    }

    /// Runs those that are due of the first `count` checks of the service, and of the minor one.
    pub(super) fn run(
        &mut self,
        count: u8,
        [service_works, minor_works]: [bool; 2],
        now: u64,
        rng: &mut Rng,
    ) {
        for number in (0..usize::from(count)).chain((count != 0).then_some(MINOR)) {
            let passes = if number == MINOR { minor_works } else { service_works };
            let (check, state) = (&CHECKS[number], &mut self.0[number]);
            if state.due_at == 0 {
                state.due_at = now + 1 + rng.below(check.interval);
            } else if state.due_at <= now {
                state.due_at += check.interval;
                state.streak = if passes == state.is_failed { state.streak + 1 } else { 0 };
                if state.streak >= if state.is_failed { RISE } else { check.fall } {
                    *state = State { is_failed: !passes, streak: 0, ..*state };
                }
            }
        }
    }

    pub(super) fn add_to(&self, report: ServicesReport) -> ServicesReport {
        let weight = self.weight(|state| state.is_failed);
        ServicesReport {
            is_last_resort: weight != 0,
            failed_checks: (weight != 0)
                .then_some(FailedChecks { weight, are_minor: weight == CHECKS[MINOR].weight }),
            unsettled_checks: UnsettledChecks {
                falling: self.weight(|state| !state.is_failed && state.streak != 0),
                rising: self.weight(|state| state.is_failed && state.streak != 0),
            },
            ..report
        }
    }
}
