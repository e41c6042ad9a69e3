//! Runs nextest with a profile that is generated from the table of suites.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    io::{BufRead as _, BufReader, stderr},
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    thread,
};

use anyhow::{Context as _, Result};
use test_support::SKIP_FILE_VARIABLE;

use super::{
    Inventory, Plan, Prepared, SEED_VARIABLE,
    inventory::path,
    junit::{self, Outcome},
    resume::Pending,
};
use crate::{
    binaries::FEATURES,
    phases::Phases,
    privilege::Privilege,
    setup::Need,
    shell, skips,
    suites::{Load, SUITES, Suite, Work},
    workspace::Workspace,
};

/// The percentage of each core that tests with real clocks may use on average. Beyond it, agents are late and tests fail at random.
const PERCENT_PER_CORE: u32 = 70;
/// Many of these tests are so short that starting them is most of the work, or they wait for a child process.
const COMPUTE_TESTS_PER_CORE: u32 = 3;
/// nextest's range of priorities.
const PRIORITY_MAX: i32 = 100;
const PROFILE: &str = "xtask";
/// The start of nextest's summary line.
const SUMMARY: &str = "Summary [";

/// The results of a nextest run.
pub(super) struct RunResults {
    pub(super) succeeded: bool,
    pub(super) cases: Vec<junit::Case>,
    /// Held back, so that it can be printed last.
    pub(super) summary: Option<String>,
    /// Contains the logs that the test lab saved, by test name.
    pub(super) logs: PathBuf,
    _directory: RunDirectory,
}

/// The files of one run. Several runs may share a target directory.
struct RunDirectory(PathBuf);

impl Drop for RunDirectory {
    fn drop(&mut self) {
        // Leftovers only waste disk space.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the options that select the test binaries, for cargo and for nextest.
pub(super) fn cargo_options(plan: &Plan) -> Vec<String> {
    let mut options = vec!["--tests".to_owned()];
    if plan.packages.is_empty() {
        options.push("--workspace".to_owned());
    } else {
        options.extend(
            plan.packages
                .iter()
                .map(String::as_str)
                .chain([FEATURES])
                .map(|name| format!("--package={name}")),
        );
    }
    options
}

pub(super) fn list(workspace: &Workspace, plan: &Plan) -> Result<Inventory> {
    let listing = shell::output(command(workspace, "list", plan)?.args(["--message-format", "json"]))?;
    Inventory::parse(&listing, SUITES)
}

pub(super) fn run(
    workspace: &Workspace,
    prepared: &Prepared,
    pending: &mut Pending,
    phases: &mut Phases,
) -> Result<RunResults> {
    let directory = RunDirectory(workspace.target().join(format!("test-run-{}", process::id())));
    let [config, results, logs, skip_file] =
        ["nextest.toml", "junit.xml", "logs", "skipped"].map(|name| directory.0.join(name));
    fs::create_dir_all(&logs)?;
    let common = fs::read_to_string(workspace.root().join(".config/nextest.toml"))?;
    fs::write(&config, common + &profile(prepared, &results, capacity())?)?;

    let seed = prepared.plan.seed.to_string();
    let mut command = command(workspace, "run", &prepared.plan)?;
    command
        .args(["--color", "never", "--profile", PROFILE, "--config-file"])
        .arg(config)
        .args(&prepared.plan.runner_options);
    command.env(SEED_VARIABLE, &seed).env("PROPTEST_RNG_SEED", &seed).env("XBEAT_LOG_DIR", &logs);
    command.env(SKIP_FILE_VARIABLE, &skip_file).envs(prepared.plan.environment.iter().cloned());
    if Privilege::detect() == Privilege::Sudo {
        command.env(runner_variable()?, "sudo -E");
    }
    let mut runner = command.stdout(stderr()).stderr(Stdio::piped()).spawn().context("cannot run nextest")?;
    let mut summary = None;
    let mut stages = Stages::new(prepared);
    for line in BufReader::new(runner.stderr.take().context("nextest has no stderr")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if line.trim_start().starts_with(SUMMARY) {
            summary = Some(line);
            continue;
        }
        eprintln!("{line}");
        if let Some((test, has_passed)) = parse_status(&line) {
            stages.count_result(phases);
            // nextest shows a skip as a pass. After one, only the final results can tell them apart.
            if has_passed && !skip_file.exists() {
                pending.succeed(workspace, &test);
            }
        }
    }
    let succeeded = runner.wait()?.success();
    phases.end(stages.name());
    let results = fs::read_to_string(&results).context("nextest has left no results: see its error above")?;
    let cases = junit::parse(&results)?;
    cases.iter().for_each(|case| record(workspace, case, pending));
    Ok(RunResults { succeeded, cases, summary, logs, _directory: directory })
}

/// Returns the path of the test whose end nextest reports in this line, and whether it has passed.
fn parse_status(line: &str) -> Option<(String, bool)> {
    let (status, rest) = line.trim_start().split_once(" [")?;
    let has_passed = match status {
        "PASS" | "LEAK" => true,
        "FAIL" | "TIMEOUT" => false,
        _ => return None,
    };
    let mut words = rest.rsplit(' ');
    let name = words.next()?;
    Some((path(words.next()?, name), has_passed))
}

fn record(workspace: &Workspace, case: &junit::Case, pending: &mut Pending) {
    let test = path(&case.binary, &case.name);
    match &case.outcome {
        Outcome::Passed => {}
        Outcome::Skipped(reason) => skips::record(&test, reason),
        Outcome::Failed(_) => return,
    }
    pending.succeed(workspace, &test);
}

/// Ends a phase when the tests that do not depend on real time have finished, since only the others need idle
/// CPUs.
struct Stages {
    /// How many such tests have not ended yet.
    computing: usize,
    has_others: bool,
}

impl Stages {
    fn new(prepared: &Prepared) -> Self {
        let is_compute = |suite: &&&Suite| matches!(suite.work, Work::Tests(Load::Compute, _));
        let count = |suite: &&Suite| prepared.inventory.count(suite);
        let computing = prepared.ready.iter().filter(is_compute).map(count).sum();
        Self { computing, has_others: prepared.ready.iter().map(count).sum::<usize>() > computing }
    }

    fn count_result(&mut self, phases: &mut Phases) {
        if self.computing == 0 || !self.has_others {
            return;
        }
        if self.computing == 1 {
            phases.end(self.name());
        }
        self.computing -= 1;
    }

    const fn name(&self) -> &'static str {
        if self.computing > 0 { "unit tests and simulator" } else { "tests with real clocks" }
    }
}

fn command(workspace: &Workspace, subcommand: &str, plan: &Plan) -> Result<Command> {
    let mut command = workspace.command(Need::Nextest.ensure(workspace)?);
    command.args(["nextest", subcommand]).args(cargo_options(plan)).args(&plan.filters);
    Ok(command)
}

/// Returns the "threads" that nextest may fill. One is a percent of a core.
pub(super) fn capacity() -> u32 {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    PERCENT_PER_CORE * u32::try_from(cores).unwrap_or(1)
}

/// Returns the share of `capacity` that one test takes.
pub(super) fn weight(load: Load, capacity: u32) -> u32 {
    match load {
        Load::Compute => PERCENT_PER_CORE / COMPUTE_TESTS_PER_CORE,
        Load::Percent(percent) => percent.min(capacity),
        Load::Alone => capacity,
    }
}

fn profile(prepared: &Prepared, results: &Path, capacity: u32) -> Result<String> {
    let inventory = &prepared.inventory;
    let mut suites: Vec<(&Suite, Load)> = Vec::new();
    for suite in prepared.ready.iter().filter(|suite| inventory.count(suite) > 0) {
        if let Work::Tests(load, _) = suite.work {
            suites.push((suite, load));
        }
    }
    // nextest starts tests strictly in order. With the heaviest first, the light ones fill the gaps at the end.
    suites.sort_by_key(|(_, load)| match load {
        Load::Compute => (0, 0),
        Load::Percent(percent) => (1, u32::MAX - percent),
        Load::Alone => (2, 0),
    });
    let filters: Vec<String> = suites.iter().map(|(suite, _)| filter(inventory, suite)).collect();
    let mut text = format!(
        "\n[profile.{PROFILE}]\ntest-threads = {capacity}\ndefault-filter = '{}'\n\
         junit = {{ path = {results:?}, store-success-output = true }}\n",
        filters.join(" | ")
    );
    for (((_, load), filter), priority) in
        suites.iter().zip(&filters).zip((-PRIORITY_MAX..=PRIORITY_MAX).rev())
    {
        let weight = weight(*load, capacity);
        writeln!(
            text,
            "[[profile.{PROFILE}.overrides]]\nfilter = '{filter}'\nthreads-required = {weight}\npriority = {priority}"
        )?;
    }
    Ok(text)
}

/// Returns an expression for the suite's tests. It names a module, without its submodules, if no other suite has a test there.
fn filter(inventory: &Inventory, suite: &Suite) -> String {
    let others = inventory.tests.iter().filter(|test| test.suite != suite);
    let shared: BTreeSet<_> = others.map(|test| (&test.binary, test.module())).collect();
    let mut patterns: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for test in inventory.selected_in(suite) {
        let is_shared = shared.contains(&(&test.binary, test.module()));
        let pattern = if is_shared { test.name.clone() } else { format!("{}[^:]+", test.module()) };
        patterns.entry(&test.binary).or_default().insert(pattern);
    }
    let of_binary = |(binary, patterns): (&str, BTreeSet<String>)| {
        format!("(binary_id(={binary}) & test(/^({})$/))", Vec::from_iter(patterns).join("|"))
    };
    patterns.into_iter().map(of_binary).collect::<Vec<_>>().join(" | ")
}

/// Returns cargo's variable for what starts the host's test binaries: `CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER`.
fn runner_variable() -> Result<String> {
    let version = shell::output(shell::command("rustc").arg("-vV"))?;
    let host =
        version.lines().find_map(|line| line.strip_prefix("host: ")).context("rustc -vV names no host")?;
    Ok(format!("CARGO_TARGET_{}_RUNNER", host.to_uppercase().replace('-', "_")))
}

#[cfg(test)]
mod tests {
    use super::parse_status;

    #[test]
    fn only_the_end_of_a_test_is_a_result() {
        for (line, expected) in [
            (
                "   PASS [   0.012s] (  7/90) agent-tests::integration web::a",
                Some(("integration::web::a", true)),
            ),
            ("   FAIL [   1.500s] agent-core lease::a", Some(("agent-core::lease::a", false))),
            ("   SLOW [> 60.000s] (-------) agent-core lease::a", None),
            ("test lease::a ... ok", None),
        ] {
            assert_eq!(
                parse_status(line),
                expected.map(|(test, has_passed)| (test.to_owned(), has_passed)),
                "{line}"
            );
        }
    }
}
