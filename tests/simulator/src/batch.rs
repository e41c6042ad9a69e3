//! Runs many seeds in parallel, either to sum up their results or to find one that detects a broken rule.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use super::report::{Coverage, Invariant, Violation};
use super::run::{Outcome, run, run_if_selected};
use super::world::RunOptions;

/// The totals of many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub runs: u64,
    /// Seeds with a violation, in order.
    pub failed: Vec<(u64, Violation)>,
    /// Coverage counters of all runs.
    pub coverage: Coverage,
    /// Time for which groups were served, summed over all groups, in true nanoseconds.
    pub served_ns: u128,
    /// Upper bound of `served_ns`.
    pub possible_ns: u128,
    /// Duration of all runs, in true nanoseconds.
    pub span_ns: u128,
    pub events: u64,
}

impl Summary {
    /// Returns the percentage of time for which groups were served.
    pub fn availability(&self) -> f64 {
        if self.possible_ns == 0 { 0.0 } else { self.served_ns as f64 * 100.0 / self.possible_ns as f64 }
    }

    /// Returns the simulated time in hours.
    pub fn hours(&self) -> f64 {
        self.span_ns as f64 / 3.6e12
    }

    fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        if let Some(violation) = &outcome.violation {
            self.failed.push((outcome.seed, violation.clone()));
        }
        self.coverage.add(&outcome.coverage);
        self.served_ns += u128::from(outcome.served_ns);
        self.possible_ns += u128::from(outcome.possible_ns);
        self.span_ns += u128::from(outcome.span_ns);
        self.events += outcome.events;
    }

    fn merge(&mut self, other: Self) {
        self.runs += other.runs;
        self.failed.extend(other.failed);
        self.coverage.add(&other.coverage);
        self.served_ns += other.served_ns;
        self.possible_ns += other.possible_ns;
        self.span_ns += other.span_ns;
        self.events += other.events;
    }
}

/// Runs `seeds` seeds from `first` on, on `threads` threads. Calls `on_outcome` after each.
pub fn run_all(
    first: u64,
    seeds: u64,
    options: RunOptions,
    threads: usize,
    on_outcome: impl Fn(&Outcome) + Sync,
) -> Summary {
    let next = AtomicU64::new(0);
    let total = Mutex::new(Summary::default());
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                let mut summary = Summary::default();
                loop {
                    let step = next.fetch_add(1, Ordering::Relaxed);
                    if step >= seeds {
                        break;
                    }
                    if let Some(outcome) = run_if_selected(first.wrapping_add(step), options) {
                        on_outcome(&outcome);
                        summary.add(&outcome);
                    }
                }
                if let Ok(mut total) = total.lock() {
                    total.merge(summary);
                }
            });
        }
    });
    let mut total = total.into_inner().unwrap_or_default();
    total.failed.sort_by_key(|(seed, _)| *seed);
    total
}

/// The first seed that detected a broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detection {
    /// Number of seeds tried, including this one.
    pub seeds: u64,
    pub invariant: Invariant,
    pub text: String,
}

/// Tries up to `budget` seeds from `first` on. Returns the first that has a violation with the broken rule,
/// and none without it.
pub fn detect_mutation(options: RunOptions, budget: u64, first: u64, threads: usize) -> Option<Detection> {
    let next = AtomicU64::new(0);
    let found = AtomicBool::new(false);
    let best: Mutex<Option<Detection>> = Mutex::new(None);
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while !found.load(Ordering::Relaxed) {
                    let step = next.fetch_add(1, Ordering::Relaxed);
                    if step >= budget {
                        break;
                    }
                    let Some(detection) = try_seed(first.wrapping_add(step), options, step + 1) else {
                        continue;
                    };
                    found.store(true, Ordering::Relaxed);
                    if let Ok(mut best) = best.lock()
                        && best.as_ref().is_none_or(|best| detection.seeds < best.seeds)
                    {
                        *best = Some(detection);
                    }
                }
            });
        }
    });
    best.into_inner().unwrap_or_default()
}

fn try_seed(seed: u64, options: RunOptions, seeds: u64) -> Option<Detection> {
    let Violation { invariant, text, .. } = run_if_selected(seed, options)?.violation?;
    let baseline = run(seed, RunOptions { broken: None, ..options });
    baseline.violation.is_none().then_some(Detection { seeds, invariant, text })
}
