//! Runs a quick search, and tests that it would find, shrink and save a bug.

use std::ops::ControlFlow;

use agent_core::GATE_LEFT_OPEN;

use crate::search::{Search, Shrinker};
use crate::{RunOptions, Script, run};

/// The length of a series of seeds. `cargo xtask sim` runs thousands.
const SERIES: u64 = 60;
/// Names the first seed of the series. Only runs whose passes are recorded change it.
const SEED_VARIABLE: &str = "XBEAT_TEST_SEED";

#[test]
fn a_series_of_seeds_holds_every_invariant() {
    let first = std::env::var(SEED_VARIABLE).map_or(1000, |seed| seed.parse().unwrap());
    let search = Search { short: true, ..Search::default() };
    let sum = search.run(first..first + SERIES, |_, _| ControlFlow::Continue(()));
    for (seed, violation) in &sum.failed {
        println!("cargo xtask sim --short --seed {seed} --shrink: {}", violation.text);
    }
    assert!(sum.failed.is_empty(), "{} of {} seeds", sum.failed.len(), sum.runs);
    // A run that never serves tests nothing.
    assert!(sum.availability() > 30.0, "served {} % of the time", sum.availability());
    assert!(sum.coverage.transitions > SERIES && sum.coverage.deaths > SERIES, "{:?}", sum.coverage);
    assert!(sum.coverage.restarts_in_lease > 0 && sum.coverage.replays_accepted > 0, "{:?}", sum.coverage);
}

#[test]
fn every_random_script_is_valid_and_survives_its_text_form() {
    for seed in 0..300 {
        let script = Search::default().script(seed);
        assert_eq!(script.to_string().parse::<Script>(), Ok(script), "seed {seed}");
    }
}

#[test]
fn the_same_script_gives_the_same_run() {
    let traced = RunOptions { traced: true, ..RunOptions::default() };
    for seed in [4, 7] {
        let script = Search { short: true, ..Search::default() }.script(seed);
        let [one, other, retake] = [0, 0, 1].map(|take| run(&script.take(take), traced));
        assert_eq!((&one.trace, one.events, one.coverage), (&other.trace, other.events, other.coverage));
        assert_ne!(one.trace, retake.trace);
    }
}

#[test]
fn a_failing_script_is_shrunk_to_the_step_that_matters() {
    let options = RunOptions { broken: Some(GATE_LEFT_OPEN), ..RunOptions::default() };
    let script: Script = "groups count=2
        timing late-timers=1%
        host1 ppm=1000
        +312ms degrade from=1 delay=1.23ms
        +47ms  pause node=2 for=13ms
        +113ms crash node=0 down=777ms
        +21ms  drift node=1 ppm=-5
        +533ms heal"
        .parse()
        .unwrap();
    let shrunk = Shrinker::new(&script, options).unwrap().shrink();
    let words: Vec<&str> = shrunk.steps.iter().map(|step| step.fault.word()).collect();
    assert!(words.len() <= 2 && words.contains(&"crash"), "{shrunk}");
    assert_eq!(shrunk.plan, crate::Plan { noise: shrunk.plan.noise, ..crate::Plan::default() });
    assert!(run(&shrunk, options).violation.is_some());
    assert!(Shrinker::new(&script, RunOptions::default()).is_none(), "nothing fails");
}
