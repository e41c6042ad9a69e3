//! Runs a quick subset of the cluster simulator: seeds must hold every invariant, runs must be deterministic,
//! and deliberately broken rules must be detected.

use crate::batch::{detect_mutation, run_all};
use crate::{RunOptions, run};

/// Regression seeds, each of which once found a bug.
const FIXED: [u64; 12] = [1, 2, 3, 5, 8, 13, 21, 34, 1039, 2407, 154_270_696_565_196, 257_106_265_209_714];
/// The length of a series of seeds. `cargo xtask sim` runs thousands.
const SERIES: u64 = 60;
/// Names the first seed of the series. Only runs whose passes are recorded change it.
const SEED_VARIABLE: &str = "XBEAT_TEST_SEED";

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[test]
fn fixed_seeds_hold_every_invariant() {
    for seed in FIXED {
        let outcome = run(seed, RunOptions::default());
        assert!(outcome.violation.is_none(), "cargo xtask sim --seed {seed}: {:?}", outcome.violation);
    }
}

#[test]
fn a_series_of_seeds_holds_every_invariant() {
    let first = std::env::var(SEED_VARIABLE).map_or(1000, |seed| seed.parse().unwrap());
    let how = RunOptions { short: true, ..RunOptions::default() };
    let sum = run_all(first, SERIES, how, threads(), |_| {});
    for (seed, violation) in &sum.failed {
        println!("cargo xtask sim --seed {seed} -- --short: {}", violation.text);
    }
    assert!(sum.failed.is_empty(), "{} of {} seeds", sum.failed.len(), sum.runs);
    // A run that never serves tests nothing.
    assert!(sum.availability() > 30.0, "served {} % of the time", sum.availability());
    assert!(sum.coverage.transitions > SERIES && sum.coverage.deaths > SERIES, "{:?}", sum.coverage);
    assert!(sum.coverage.restarts_in_lease > 0 && sum.coverage.replays_accepted > 0, "{:?}", sum.coverage);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let traced = RunOptions { traced: true, ..RunOptions::default() };
    for seed in [4, 7] {
        let (one, other) = (run(seed, traced), run(seed, traced));
        assert_eq!((one.trace, one.events, one.coverage), (other.trace, other.events, other.coverage));
    }
}

#[test]
fn stale_and_inherited_open_gates_are_detected() {
    for broken in [agent_core::GATE_LEFT_OPEN, agent_core::GATE_INHERITED] {
        let how = RunOptions { broken: Some(broken), ..RunOptions::default() };
        assert!(detect_mutation(how, 200, 1, threads()).is_some(), "{broken}");
    }
}
