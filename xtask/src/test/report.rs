//! Prints the report at the end of a test run: minutes by phase and suite, omitted, skipped and failed tests,
//! and the summary.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use test_support::SKIP_MARKER;

use super::{
    FIXED_SEED, Prepared, SEED_VARIABLE,
    inventory::path,
    junit::{Case, Outcome},
    nextest::{self, RunResults},
};
use crate::{
    phases::Phases,
    progress,
    skips::{self, Skip},
    suites::{SUITES, Suite, Work},
    workspace::Workspace,
};

/// How many lines of a test's error are repeated.
const ERROR_LINES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strictness {
    /// For a developer, whose machine may lack something.
    SkipsAllowed,
    NoUnlistedSkips,
}

pub(crate) struct Report {
    prepared: Prepared,
    failed_commands: Vec<&'static str>,
    results: Option<RunResults>,
    failures: Vec<Failure>,
}

struct Failure {
    test: String,
    error: String,
    logs: PathBuf,
}

impl Report {
    /// Keeps the logs of the tests that failed.
    pub(super) fn new(
        workspace: &Workspace,
        prepared: Prepared,
        failed_commands: Vec<&'static str>,
        results: Option<RunResults>,
    ) -> Result<Self> {
        let mut failures = Vec::new();
        for (results, case) in
            results.iter().flat_map(|results| results.cases.iter().map(move |case| (results, case)))
        {
            let test = path(&case.binary, &case.name);
            match &case.outcome {
                Outcome::Passed | Outcome::Skipped(_) => {}
                Outcome::Failed(output) => {
                    let logs =
                        workspace.target().join("failures").join(test.replace("::", ".").replace('/', "."));
                    keep_logs(&results.logs.join(&case.name), output, &logs)
                        .with_context(|| format!("cannot write {}", logs.display()))?;
                    failures.push(Failure { test, error: error_in(output), logs });
                }
            }
        }
        Ok(Self { prepared, failed_commands, results, failures })
    }

    pub(crate) fn verdict(&self, workspace: &Workspace, strictness: Strictness) -> Result<()> {
        ensure!(self.results.as_ref().is_none_or(|results| results.succeeded), "tests have failed");
        ensure!(self.failed_commands.is_empty(), "suites have failed: {}", self.failed_commands.join(", "));
        ensure!(
            !self.prepared.ready.is_empty(),
            "nothing was tested: this machine can run none of the chosen suites"
        );
        if strictness == Strictness::NoUnlistedSkips {
            let forbidden: Vec<String> =
                skips::forbidden(workspace)?.into_iter().map(|skip| skip.subject).collect();
            ensure!(
                forbidden.is_empty(),
                "skipped, and not allowed by {}: {}",
                skips::ALLOWED,
                forbidden.join(", ")
            );
        }
        Ok(())
    }

    pub(crate) fn print(&self, phases: &Phases) {
        let Prepared { plan, inventory, skipped, .. } = &self.prepared;
        self.print_suites();
        phases.print();
        if let Some(budget) =
            plan.tier.and_then(|tier| tier.budget()).filter(|budget| phases.minutes() > *budget)
        {
            progress::warn(
                "budget",
                &format!("this run took longer than the {budget} minutes that it may take on two cores"),
            );
        }
        self.print_left_out();
        if plan.seed != FIXED_SEED {
            eprintln!("to use the same seeds again: {SEED_VARIABLE}={}", plan.seed);
        }
        for Skip { subject, reason } in skips::recorded() {
            eprintln!("{SKIP_MARKER}{subject}: {reason}");
        }
        for Failure { test, error, logs } in &self.failures {
            eprintln!("\nfailed: {test}\n{error}\nlogs: {}", logs.display());
        }
        if let Some(summary) = self.results.as_ref().and_then(|results| results.summary.as_deref()) {
            let not_started = skipped.iter().map(|suite| inventory.count(suite)).sum();
            eprintln!("{}", corrected(summary, self.cases(), not_started));
        }
    }

    pub(super) fn cases(&self) -> &[Case] {
        self.results.as_ref().map_or(&[], |results| &results.cases)
    }

    /// Prints the share of the run that each suite took, which is what its cost in the table estimates.
    fn print_suites(&self) {
        let Prepared { inventory, ready, .. } = &self.prepared;
        let mut seconds: BTreeMap<(&str, &str), f64> = BTreeMap::new();
        for case in self.cases() {
            *seconds.entry((&case.binary, &case.name)).or_default() += case.seconds;
        }
        let capacity = nextest::capacity();
        eprintln!("\n{:<22} {:>5} {:>7} {:>8}", "suite", "tests", "seconds", "expected");
        for suite in ready {
            let Work::Tests(load, _) = suite.work else { continue };
            let sum: f64 = inventory
                .selected_in(suite)
                .filter_map(|test| seconds.get(&(&*test.binary, &*test.name)))
                .sum();
            let share = sum * f64::from(nextest::weight(load, capacity)) / f64::from(capacity);
            eprintln!("{:<22} {:>5} {share:>7.0} {:>8}", suite.name, inventory.count(suite), suite.seconds);
        }
    }

    fn print_left_out(&self) {
        let plan = &self.prepared.plan;
        let left_out: Vec<&Suite> = SUITES.iter().filter(|suite| !plan.suites.contains(suite)).collect();
        eprintln!("\nleft out (run one with `cargo xtask test --suite NAME`):");
        for suites in left_out.chunk_by(|one, other| one.tier == other.tier) {
            let names: Vec<&str> = suites.iter().map(|suite| suite.name).collect();
            eprintln!("  {:<8} {}", suites[0].tier.name(), names.join(" "));
        }
    }
}

/// Replaces the logs of an earlier failure of the test.
fn keep_logs(saved: &Path, output: &str, directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory.parent().context("a directory has a parent")?)?;
    // Only tests that use the test lab save logs.
    if saved.exists() {
        fs::rename(saved, directory)?
    } else {
        fs::create_dir(directory)?
    }
    Ok(fs::write(directory.join("output.log"), output)?)
}

/// Returns the beginning of the error or panic in a test's output, with the test's own frames of the backtrace.
fn error_in(output: &str) -> String {
    let is_start = |line: &&str| line.starts_with("Error: ") || line.contains(" panicked at ");
    let lines: Vec<&str> = output.lines().skip_while(|line| !is_start(line)).collect();
    if lines.is_empty() {
        // As after a timeout: the first line has the kind of the failure.
        return output.lines().next().unwrap_or_default().to_owned();
    }
    let message =
        lines.iter().take(ERROR_LINES).take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:"));
    let frames = lines.iter().filter(|line| line.trim_start().starts_with("at ./") && line.contains(".rs:"));
    message.chain(frames).copied().collect::<Vec<_>>().join("\n")
}

/// Corrects the counts in nextest's summary, which counts a self-skipped test as passed and a filtered-out
/// test as skipped. `not_started` is the number of tests in suites that this machine cannot run.
fn corrected(summary: &str, cases: &[Case], not_started: usize) -> String {
    let Some((head, _)) = summary.split_once(" run: ").filter(|(head, _)| head.contains(" test")) else {
        return summary.to_owned();
    };
    let count = |is_it: fn(&Outcome) -> bool| cases.iter().filter(|case| is_it(&case.outcome)).count();
    let passed = count(|outcome| *outcome == Outcome::Passed);
    let failed = count(|outcome| matches!(outcome, Outcome::Failed(_)));
    let skipped = cases.len() - passed - failed + not_started;
    let failed = if failed > 0 { format!("{failed} failed, ") } else { String::new() };
    format!("{head} run: {passed} passed, {failed}{skipped} skipped")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_counts_skipped_but_not_filtered_tests() {
        let case = |outcome| Case {
            binary: String::new(),
            name: String::new(),
            seconds: 0.0,
            outcome,
            stdout: String::new(),
        };
        let cases =
            [Outcome::Passed, Outcome::Skipped(String::new()), Outcome::Failed(String::new())].map(case);
        let summary = "  Summary [ 1.0s] 3 tests run: 2 passed (1 slow), 1 failed, 90 skipped";
        assert_eq!(
            corrected(summary, &cases, 4),
            "  Summary [ 1.0s] 3 tests run: 1 passed, 1 failed, 5 skipped"
        );
        assert_eq!(corrected(summary, &cases[..1], 0), "  Summary [ 1.0s] 3 tests run: 1 passed, 0 skipped");
    }

    #[test]
    fn the_error_of_a_failure_is_found_among_its_logs() {
        let output = "test failure\nalpha | log\nError: no key\nStack backtrace:\n  at /rustc/lib.rs:1\n  at ./tests/odd.rs:7\n";
        assert_eq!(error_in(output), "Error: no key\n  at ./tests/odd.rs:7");
        assert_eq!(error_in("test timeout\nalpha | log\n"), "test timeout");
    }
}
