//! Simulates the health checks of the first group, which the executor runs on every eligible node.

use agent_common::GroupId;
use agent_core::{FailedChecks, ServicesReport, UnsettledChecks};

use super::machine::Message;
use super::plan::SECOND;
use super::world::World;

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

    fn add_to(&self, report: ServicesReport) -> ServicesReport {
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

impl World {
    /// Runs the checks that are due, and reports what has changed.
    pub(super) fn run_health_checks(&mut self) {
        let configured = (0..usize::from(self.plan.checks)).chain((self.plan.checks != 0).then_some(MINOR));
        for node in self.eligible() {
            let index = usize::from(node);
            for number in configured.clone() {
                let passes = if number == MINOR {
                    !self.windows.minor_faults[index]
                } else {
                    self.does_service_work(node)
                };
                let (check, state) = (&CHECKS[number], &mut self.health_checks[index].0[number]);
                if state.due_at == 0 {
                    state.due_at = self.now + 1 + self.noise.services.below(check.interval);
                } else if state.due_at <= self.now {
                    state.due_at += check.interval;
                    state.streak = if passes == state.is_failed { state.streak + 1 } else { 0 };
                    if state.streak >= if state.is_failed { RISE } else { check.fall } {
                        *state = State { is_failed: !passes, streak: 0, ..*state };
                    }
                }
            }
            self.report_health_checks(node, false);
        }
    }

    /// Sends the results to the agent, if they have changed or it `is_new`.
    pub(super) fn report_health_checks(&mut self, node: u8, is_new: bool) {
        let machine = &mut self.machines[usize::from(node)];
        let report = self.health_checks[usize::from(node)].add_to(machine.services[0].report);
        if self.plan.checks != 0 && (is_new || report != machine.services[0].report) {
            machine.services[0].report = report;
            machine.send(Message::Services { group: GroupId::FIRST, report });
            self.wake(node);
        }
    }
}
