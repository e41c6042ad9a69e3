//! `cargo xtask test`: selects suites, builds and installs only their prerequisites, runs them, and reports
//! what ran and what did not.

mod inventory;
mod junit;
mod nextest;
mod prepare;
mod report;
mod resume;
pub(crate) mod scenarios;

use std::{
    env,
    ffi::OsString,
    hash::{BuildHasher as _, RandomState},
    thread,
};

use anyhow::{Context as _, Result, anyhow, ensure};

use self::{
    inventory::Inventory,
    report::Report,
    resume::{Passed, Pending},
};
pub(crate) use self::{prepare::prepare, report::Strictness};
use crate::{
    dist,
    phases::Phases,
    progress, skips,
    suites::{self, Prerequisite, SUITES, Shard, Suite, Tier, Work},
    vm,
    workspace::Workspace,
};

/// Replays the property tests and the simulator's series of an earlier run.
const SEED_VARIABLE: &str = "XBEAT_TEST_SEED";
const FIXED_SEED: u64 = 1000;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run all suites but the long tier. A run that was interrupted, or that has failed, resumes
    #[arg(long, groups = ["choice", "tier"], conflicts_with_all = ["filters", "filterset", "packages"])]
    all: bool,
    /// The same for the long tier: searches, variants, soak, chaos and virtual machines. Takes hours
    #[arg(long, groups = ["choice", "tier"], conflicts_with_all = ["filters", "filterset", "packages"])]
    long: bool,
    /// With --all or --long: start over instead of resuming
    #[arg(long, requires = "tier")]
    again: bool,
    /// With --all or --long: run only this part of the suites, such as 2/4
    #[arg(long, requires = "tier")]
    shard: Option<Shard>,
    /// Run these suites, whatever their tier
    #[arg(long = "suite", value_name = "NAME", value_delimiter = ',', group = "choice")]
    suites: Vec<String>,
    /// Only print the suites, and their estimated times
    #[arg(long, group = "choice")]
    list: bool,
    /// Build and run only the tests of this package
    #[arg(short, long = "package", value_name = "PACKAGE")]
    packages: Vec<String>,
    /// Run the tests whose names contain one of these strings, whatever their tier
    filters: Vec<String>,
    /// The same with a nextest filter expression
    #[arg(short = 'E', long, value_name = "EXPRESSION")]
    filterset: Option<String>,
    /// Repeat the tests this many times
    #[arg(long, value_name = "COUNT")]
    stress_count: Option<u32>,
    /// Show what the tests print. They then run one at a time
    #[arg(long, alias = "nocapture")]
    no_capture: bool,
    #[command(flatten)]
    vm: vm::Args,
    /// Other options of `cargo nextest run`
    #[arg(last = true, value_name = "NEXTEST_OPTIONS", conflicts_with = "all")]
    runner_options: Vec<OsString>,
}

/// The suites and options of a run.
pub(crate) struct Plan {
    /// The tier whose time budget applies, unless only a subset was requested.
    tier: Option<Tier>,
    suites: Vec<&'static Suite>,
    /// Empty for the whole workspace.
    packages: Vec<String>,
    /// Options of nextest that select tests. A suite without a selected test is not prepared.
    filters: Vec<String>,
    runner_options: Vec<OsString>,
    /// Variables for the tests.
    environment: Vec<(&'static str, OsString)>,
    seed: u64,
    /// Set if the suites that pass are listed, so that the run can resume.
    is_resumable: bool,
}

/// A plan whose tests are built, and whose suites have all that they need.
pub(crate) struct Prepared {
    plan: Plan,
    inventory: Inventory,
    ready: Vec<&'static Suite>,
    /// The suites that this machine cannot run.
    skipped: Vec<&'static Suite>,
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    if args.vm.vm {
        return vm::run(workspace, &args.vm);
    }
    if args.list {
        suites::print_table();
        return Ok(());
    }
    let mut phases = Phases::start();
    let mut plan = Plan::from_args(args)?;
    let workspace = if plan.tier.is_some() { &workspace.for_one_build() } else { workspace };
    let passed = Passed::new(workspace);
    let whole_run = if plan.is_resumable { plan.suites.clone() } else { Vec::new() };
    if args.again {
        passed.remove(&whole_run)?;
    }
    if plan.is_resumable {
        plan.leave_out(&passed);
    }
    // The last suite may have passed just before the interruption.
    if !plan.suites.is_empty() {
        let report = prepare(workspace, plan, &[], || Ok(()), &mut phases)?.run(workspace, &mut phases)?;
        let strictness = if args.all { Strictness::NoUnlistedSkips } else { Strictness::SkipsAllowed };
        let verdict = report.verdict(workspace, strictness);
        report.print(&phases);
        verdict?;
    }
    passed.remove(&whole_run)
}

impl Args {
    /// Returns whether each chosen suite runs once, and with all its tests.
    const fn runs_whole_suites(&self) -> bool {
        let is_filtered = !self.filters.is_empty() || self.filterset.is_some() || !self.packages.is_empty();
        // Without captured output, a skip goes unnoticed.
        let has_runner_options =
            self.stress_count.is_some() || self.no_capture || !self.runner_options.is_empty();
        !is_filtered && !has_runner_options
    }
}

impl Plan {
    pub(crate) fn for_ci() -> Self {
        let suites = SUITES.iter().filter(|suite| suite.tier <= Tier::Ci).collect();
        Self {
            tier: Some(Tier::Ci),
            suites,
            packages: Vec::new(),
            filters: Vec::new(),
            runner_options: Vec::new(),
            environment: Vec::new(),
            seed: FIXED_SEED,
            is_resumable: false,
        }
    }

    fn from_args(args: &Args) -> Result<Self> {
        let mut filters = args.filters.clone();
        filters.extend(args.filterset.iter().flat_map(|expression| ["-E".to_owned(), expression.clone()]));
        let mut runner_options = args.runner_options.clone();
        runner_options.extend(args.stress_count.map(|count| format!("--stress-count={count}").into()));
        runner_options.extend(args.no_capture.then(|| "--no-capture".into()));

        let tier = match (args.all, args.long) {
            (true, _) => Tier::All,
            (false, true) => Tier::Long,
            (false, false) => Tier::Default,
        };
        let named = args.suites.iter().map(|name| Suite::named(name)).collect::<Result<Vec<_>>>()?;
        let is_wanted = |suite: &&'static Suite| match (named.is_empty(), filters.is_empty()) {
            (false, _) => named.contains(suite),
            (true, false) => !suite.modules().is_empty(),
            (true, true) => tier.runs(suite),
        };
        let is_in_packages = |suite: &&Suite| {
            args.packages.is_empty()
                || suite.packages().any(|package| args.packages.iter().any(|wanted| wanted == package))
        };
        let mut suites: Vec<_> = SUITES.iter().filter(is_wanted).filter(is_in_packages).collect();
        if let Some(shard) = args.shard {
            suites = shard.select(suites);
        }
        ensure!(
            !suites.is_empty(),
            "no such tests in {}: {} names the packages of each suite",
            args.packages.join(", "),
            suites::TABLE
        );

        let mut packages = args.packages.clone();
        // The slow tiers build everything, which finds the tests that are in no suite.
        let knows_packages = !named.is_empty() || tier == Tier::Default && filters.is_empty();
        if packages.is_empty() && knows_packages {
            packages = suites.iter().flat_map(|suite| suite.packages()).map(str::to_owned).collect();
        }
        packages.sort();
        packages.dedup();
        let is_whole_tier = named.is_empty() && args.runs_whole_suites();
        let is_search = tier >= Tier::All || named.iter().any(|suite| suite.tier == Tier::Long);
        Ok(Self {
            tier: is_whole_tier.then_some(tier),
            suites,
            packages,
            filters,
            runner_options,
            environment: Vec::new(),
            seed: seed(is_search)?,
            is_resumable: tier >= Tier::All && is_whole_tier,
        })
    }

    fn leave_out(&mut self, passed: &Passed) {
        let done: Vec<&Suite> = self.suites.extract_if(.., |suite| passed.contains(suite)).collect();
        if !done.is_empty() {
            let names = suites::names(&done);
            progress::warn(
                "resuming",
                &format!("these passed earlier, perhaps on other code: {names}. --again starts over"),
            );
        }
    }

    fn has_tests(&self) -> bool {
        self.suites.iter().any(|suite| !suite.modules().is_empty())
    }
}

fn seed(is_fresh: bool) -> Result<u64> {
    if let Ok(text) = env::var(SEED_VARIABLE) {
        return text.parse().with_context(|| format!("{SEED_VARIABLE} is {text:?}, and not a number"));
    }
    // The simulator counts upwards from it.
    let fresh = RandomState::new().hash_one(0) >> 16;
    Ok(if is_fresh { fresh } else { FIXED_SEED })
}

impl Prepared {
    /// Runs the suites that are xtask commands, then all others in one nextest run.
    pub(crate) fn run(self, workspace: &Workspace, phases: &mut Phases) -> Result<Report> {
        let mut pending = if self.plan.is_resumable { self.pending() } else { Pending::default() };
        let needs_dist = self.ready.iter().any(|suite| suite.needs.contains(&Prerequisite::Dist));
        let failed_commands = thread::scope(|scope| {
            // The static build ends with minutes on one CPU, and the commands of its tier do not depend on
            // real time.
            let packer = needs_dist.then(|| scope.spawn(|| dist::run(workspace, &dist::Args::default())));
            let failed_commands = self.run_commands(workspace, &mut pending, phases);
            if let Some(packer) = packer {
                packer.join().map_err(|_| anyhow!("the static build has panicked"))??;
                phases.end("rest of the static build");
            }
            anyhow::Ok(failed_commands)
        })?;
        let has_tests = self.ready.iter().any(|suite| !suite.modules().is_empty());
        let tested = has_tests.then(|| nextest::run(workspace, &self, &mut pending, phases)).transpose()?;
        Report::new(workspace, self, failed_commands, tested)
    }

    fn pending(&self) -> Pending {
        let commands = self.ready.iter().filter(|suite| matches!(suite.work, Work::Command(_)));
        let tests = self.ready.iter().flat_map(|suite| self.inventory.selected_in(suite));
        let tests = tests.map(|test| (inventory::path(&test.binary, &test.name), test.suite));
        Pending(commands.map(|suite| (suite.name.to_owned(), *suite)).chain(tests).collect())
    }

    /// Returns the names of those that failed.
    fn run_commands(
        &self,
        workspace: &Workspace,
        pending: &mut Pending,
        phases: &mut Phases,
    ) -> Vec<&'static str> {
        let mut failed = Vec::new();
        for suite in &self.ready {
            let Work::Command(line) = suite.work else { continue };
            let line = line.replace("{seed}", &self.plan.seed.to_string());
            match run_command(workspace, suite.name, &line) {
                Ok(()) => pending.succeed(workspace, suite.name),
                Err(error) => {
                    progress::warn(suite.name, &format!("{error:#}"));
                    failed.push(suite.name);
                }
            }
            phases.end(suite.name);
        }
        failed
    }
}

fn run_command(workspace: &Workspace, name: &str, line: &str) -> Result<()> {
    let mut command = workspace.cargo();
    command.arg("xtask");
    for word in line.split(' ') {
        match word.split_once('=') {
            Some((variable, value)) => command.env(variable, value),
            None => command.arg(word),
        };
    }
    skips::run_and_record(name, command)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    fn plan(line: &str) -> Result<Plan> {
        let matches = Args::augment_args(Command::new("test"))
            .try_get_matches_from(format!("test {line}").split_whitespace())?;
        Plan::from_args(&Args::from_arg_matches(&matches)?)
    }

    fn has(plan: &Plan, name: &str) -> bool {
        plan.suites.contains(&Suite::named(name).unwrap())
    }

    #[test]
    fn the_options_choose_the_suites() {
        for (line, expected) in [
            ("", [true, false, false, false]),
            ("--all", [true, true, true, false]),
            ("--long", [false, false, false, true]),
            ("--suite redis,vm", [false, true, false, true]),
            ("-p agent-core", [true, false, false, false]),
            ("a_name", [true, true, true, false]),
        ] {
            let plan = plan(line).unwrap();
            assert_eq!(["unit", "redis", "ansible", "vm"].map(|name| has(&plan, name)), expected, "{line}");
        }
    }

    #[test]
    fn the_unit_tests_of_a_package_need_nothing_else() {
        for package in ["agent-core", "agent-services", "agent-daemon", "xbeat"] {
            let plan = plan(&format!("-p {package}")).unwrap();
            assert!(plan.suites.iter().all(|suite| suite.needs.is_empty()), "{package}");
        }
    }

    #[test]
    fn only_a_run_of_a_whole_slow_tier_resumes() {
        for line in [
            "--all a_name",
            "--all -p agent-core",
            "--all -E all()",
            "--all --suite unit",
            "--all -- --skip a",
        ] {
            assert!(plan(line).is_err(), "{line}");
        }
        for (line, expected) in [
            ("", false),
            ("--all", true),
            ("--long --again", true),
            ("--suite unit,redis", false),
            ("--all --no-capture", false),
            ("--long --stress-count 2", false),
        ] {
            assert_eq!(plan(line).unwrap().is_resumable, expected, "{line}");
        }
    }
}
