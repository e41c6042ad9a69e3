//! `cargo xtask COMMAND`: the single entry point for building, testing, demonstrating and benchmarking xbeat,
//! locally and in CI. Each command has one module, and first finds or installs its prerequisites (see
//! [`setup`]).

#![forbid(unsafe_code)]

use xtask_features as _;

mod arch;
mod bench;
mod binaries;
mod build;
mod build_ebpf;
mod ci;
mod demo;
mod dist;
mod docs;
mod git;
mod layers;
mod old_releases;
mod phases;
mod privilege;
mod progress;
mod release;
mod setup;
mod shell;
mod signer;
mod sim;
mod skips;
mod suites;
mod test;
mod vm;
mod workspace;

use std::{env, ffi::OsString, process::ExitCode};

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::workspace::Workspace;

/// Builds, tests, shows and measures xbeat.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    verb: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Find or install the prerequisites of the other commands
    Setup(setup::Args),
    /// Rebuild the checked-in eBPF objects, and print the kernel's statistics for xbeat's
    BuildEbpf(build_ebpf::Args),
    /// Build the release binary: target/release/xbeat
    Build,
    /// Build a static binary and pack it: target/dist has a .deb, an .rpm, a tarball and an image for containers
    Dist(dist::Args),
    /// Build, then demonstrate a failover between two nodes in network namespaces
    #[command(after_help = DEMO_HELP)]
    Demo(Options),
    /// Build, then run the default tier of tests, or those that the options choose
    Test(test::Args),
    /// Run setups from the manual through faults, judge them by their clients, and print the matrix
    Scenarios(test::scenarios::Args),
    /// Build for release, then simulate clusters by seed and check the invariants
    #[command(after_help = SIM_HELP)]
    Sim(Options),
    /// Publish a release, and record samples of its files, messages and output for compatibility tests
    Release(release::Args),
    /// Check that imports between modules respect the layering
    Layers,
    /// Build the documentation as a site, target/site/docs/index.html, and find dead links
    Docs,
    /// Everything that a change must pass: format, layers, lints, documentation, dependencies, budgets, and a fixed list of suites
    Ci,
    /// Fail if a security advisory applies to a dependency. Needs the network
    Advisories,
    /// Build, then run a benchmark
    Bench(bench::Args),
    /// Run random faults on a database pair
    #[command(after_help = CHAOS_HELP)]
    Chaos(bench::ChaosArgs),
}

/// Options passed through to the program that a command builds.
#[derive(clap::Args)]
struct Options {
    /// See below
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    all: Vec<OsString>,
}

const DEMO_HELP: &str = "Options of the demonstration:
  --keepalive TIME        Time between two heartbeats [default: 10ms]
  --deadtime TIME         Time without a heartbeat after which a node is dead [default: 30ms]
  --kill agent|link|both  What fails on the node that holds the virtual IP [default: both]
  --json                  Print the result as JSON; progress goes to stderr
  --unprivileged          Run in a user namespace, without XDP, even if root is available";

const SIM_HELP: &str = "Options of the simulator; `cargo xtask sim -- --help` has the rest:
  --seeds N      How many random scripts to search; those that fail are shrunk and saved [default: 1000]
  --script FILE  Replay this script, with a trace
  --broken RULE  Break this rule of the core meanwhile
  --mutations    Show how reliably each stored script detects its broken rule";

const CHAOS_HELP: &str = "Options of the run; `cargo xtask chaos -- --help` builds it, and has the rest:
  --database D   postgresql, postgresql17, mariadb, mariadb11, mysql or redis [default: postgresql]
  --minutes M    Duration [default: 10]
  --seed S       Seed of the generator that draws the faults [default: 1]
  --keep-going   Continue after a violation, as long as the pair recovers";

fn main() -> ExitCode {
    let outcome = match env::var_os(dist::linker::REAL_LINKER) {
        Some(linker) => dist::linker::run(&linker),
        None => run(Cli::parse().verb),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<()> {
    let workspace = Workspace::locate()?;
    match task {
        Task::Setup(args) => setup::run(&workspace, &args),
        Task::BuildEbpf(args) => build_ebpf::run(&workspace, &args),
        Task::Build => build::run(&workspace),
        Task::Dist(args) => dist::run(&workspace, &args),
        Task::Demo(options) => demo::run(&workspace.for_one_build(), &options.all),
        Task::Test(args) => test::run(&workspace, &args),
        Task::Scenarios(args) => test::scenarios::run(&workspace, &args),
        Task::Sim(options) => sim::run(&workspace, &options.all),
        Task::Release(args) => release::run(&workspace, &args),
        Task::Layers => layers::run(&workspace),
        Task::Docs => docs::run(&workspace),
        Task::Ci => ci::run(&workspace.for_one_build()),
        Task::Advisories => ci::check_advisories(&workspace),
        Task::Chaos(args) => bench::chaos(&workspace, &args),
        Task::Bench(args) => bench::run(&workspace, &args),
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::Cli;

    #[test]
    fn help_builds_nothing() {
        for task in ["chaos", "bench", "sim", "demo", "test"] {
            let error = Cli::try_parse_from(["xtask", task, "--help"]).err();
            assert_eq!(error.map(|error| error.kind()), Some(clap::error::ErrorKind::DisplayHelp), "{task}");
        }
    }

    #[test]
    fn the_command_line_definition_is_valid() {
        Cli::command().debug_assert();
        for line in [
            "test",
            "test -p agent-core name",
            "test --vm --kernel 5.10,6.1 --keep --json",
            "test --all",
            "test --suite redis,web --stress-count 20 -- --fail-fast",
            "test -E test(lease) --no-capture",
            "bench xdp --runs 3",
            "bench --install-peers",
            "demo --kill link --json",
            "sim --seeds 10",
            "release samples",
        ] {
            let words = ["cargo xtask"].into_iter().chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
        assert!(Cli::try_parse_from(["cargo xtask", "test", "--keep"]).is_err(), "--keep without --vm");
    }
}
