//! Searches for violations with random scripts, shrinks those that fail, and replays stored ones.
//!
//! `cargo xtask sim` runs it in a release build. The last line of output is a summary.

use std::fs;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use agent_core::{Rule, TIMER_RULES, all_rules};
use anyhow::{Context as _, Result};
use clap::{ArgGroup, Parser};
use simulator::catalog::{self, ReplayError, TAKES};
use simulator::search::{Search, Shrinker, Summary, in_parallel};
use simulator::{Coverage, RunOptions, ScenarioKind, Script, Violation, run};

/// Where shrunk scripts are saved.
const FAILURES: &str = "target/failures/sim";
/// The number of failing seeds of a search that are shrunk.
const SHRUNK_MAX: usize = 3;

/// Simulate clusters under faults. Without options, search 1000 random scripts for a violation.
#[derive(Parser)]
#[command(name = "cargo xtask sim")]
#[command(group(ArgGroup::new("mode").args(["seed", "script", "mutations"])))]
#[command(group(ArgGroup::new("one").args(["seed", "script"])))]
struct Args {
    /// Number of seeds to search
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Print this seed's script, and run it with a trace
    #[arg(long)]
    seed: Option<u64>,
    /// Run this script with a trace
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// Run that take of the script: the same steps with other noise
    #[arg(long, default_value_t = 0, requires = "one")]
    take: u64,
    /// Run this many takes, and print only their verdicts
    #[arg(long, requires = "one", conflicts_with = "shrink")]
    takes: Option<u64>,
    /// Shrink the seed or the script instead of tracing it
    #[arg(long, requires = "one")]
    shrink: bool,
    /// Show in how many takes the script of each mutation and regression detects it
    #[arg(long)]
    mutations: bool,
    /// Break this rule of tests/broken/src/rules.rs. A search then ends at the first seed that detects it
    #[arg(long, value_name = "RULE", value_parser = find_rule)]
    broken: Option<&'static Rule>,
    /// Do not check leases against promises, so that only the effects of a broken rule count
    #[arg(long, requires = "broken")]
    effects: bool,
    /// Search only the seeds with this kind of scenario. With `clients`, every seed has it
    #[arg(long)]
    only: Option<ScenarioKind>,
    /// Search only the seeds with at most three nodes and one group
    #[arg(long)]
    small: bool,
    /// Search only the seeds with replicated databases
    #[arg(long)]
    databases: bool,
    /// Search only the seeds that drain connections
    #[arg(long)]
    drains: bool,
    /// Only list the seeds that fail, and shrink none
    #[arg(long)]
    list: bool,
    /// Shorten each seed's fault period to a third
    #[arg(long)]
    short: bool,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let broken = args.broken.map(|rule| rule.name);
    // A broken rule often has no timer, which would hide its real effect.
    let options = RunOptions {
        broken,
        by_effect: args.effects,
        skips_timers: broken.is_some_and(|name| !TIMER_RULES.contains(&name)),
        ..RunOptions::default()
    };
    let Args { short, small: only_small, only, databases: only_databases, drains: only_drains, .. } = args;
    let search = Search { options, short, only_small, only, only_databases, only_drains };
    let stored = args.script.as_deref().map(catalog::read).transpose()?;
    let has_passed = match stored.or(args.seed.map(|seed| search.script(seed))) {
        Some(script) if args.shrink => {
            save_shrunk(&script.take(args.take), options, broken.unwrap_or("shrunk")).map(|()| true)?
        }
        Some(script) if args.takes.is_some() => {
            run_takes(&script.take(args.take), options, args.takes.unwrap_or(1))
        }
        Some(script) => trace(&script.take(args.take), options),
        None if args.mutations => show_mutations(args.broken),
        None => run_search(&search, &args)?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn find_rule(name: &str) -> Result<&'static Rule> {
    all_rules().find(|rule| rule.name == name).context("tests/broken/src/rules.rs has no rule of that name")
}

fn describe(violation: &Violation) -> String {
    format!("{}: {}", violation.invariant.text(), violation.text)
}

fn trace(script: &Script, options: RunOptions) -> bool {
    let outcome = run(script, RunOptions { traced: true, ..options });
    let verdict = outcome.violation.as_ref().map_or_else(|| "no violation".to_owned(), describe);
    // The reader may have closed the pipe.
    let _ = writeln!(std::io::stdout(), "{script}\n{}{verdict}", outcome.trace);
    outcome.violation.is_none()
}

fn run_takes(script: &Script, options: RunOptions, takes: u64) -> bool {
    let violations = (0..takes).filter_map(|take| Some((take, run(&script.take(take), options).violation?)));
    let failed =
        violations.inspect(|(take, violation)| println!("take {take}: {}", describe(violation))).count();
    println!("takes {takes}, failed {failed}");
    failed == 0
}

fn save_shrunk(script: &Script, options: RunOptions, name: &str) -> Result<()> {
    let reason = if options.broken.is_some() {
        "the script must fail with the rule broken, and only then"
    } else {
        "the script does not fail"
    };
    let shrinker = Shrinker::new(script, options).context(reason)?;
    let script = shrinker.shrink();
    let violation = (0..TAKES).find_map(|take| run(&script.take(take), options).violation);
    let text = format!("# {}\n{script}", violation.as_ref().map_or_default(describe));
    let path = Path::new(FAILURES).join(name).with_extension("txt");
    fs::create_dir_all(FAILURES)
        .and_then(|()| fs::write(&path, &text))
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("{text}replay: cargo xtask sim --script {}\n", path.display());
    Ok(())
}

fn run_search(search: &Search, args: &Args) -> Result<bool> {
    let broken = search.options.broken;
    let completed = AtomicU64::new(0);
    let summary = search.run(args.first..args.first.saturating_add(args.seeds), |seed, outcome| {
        let completed = completed.fetch_add(1, Ordering::Relaxed) + 1;
        if completed.is_multiple_of(100) {
            eprint!("\r{completed} of {} seeds ", args.seeds);
        }
        let Some(violation) = &outcome.violation else { return ControlFlow::Continue(()) };
        println!("seed {seed}: {}", describe(violation));
        if broken.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    eprintln!();
    let shrunk_max = if broken.is_some() { 1 } else { SHRUNK_MAX };
    for (seed, _) in summary.failed.iter().filter(|_| !args.list).take(shrunk_max) {
        let name = broken.map_or_else(|| format!("seed-{seed}"), str::to_owned);
        save_shrunk(&search.script(*seed), search.options, &name)?;
    }
    if broken.is_none() && summary.failed.len() > SHRUNK_MAX {
        println!("shrink the other seeds with: cargo xtask sim --seed SEED --shrink");
    }
    report(&summary);
    Ok(summary.failed.is_empty())
}

fn report(summary: &Summary) {
    let coverage = &summary.coverage;
    println!("cluster hours {:.1}, events {}", summary.hours(), summary.events);
    println!(
        "epochs held {}, peers declared dead {}, restarts during a lease {}, contested elections won {}",
        coverage.epochs, coverage.deaths, coverage.restarts_in_lease, coverage.contested_wins
    );
    println!(
        "drains {}, state handovers {}, restarts with a higher incarnation {}, gates closed by a minimum epoch {}, overlaps after a clock pause {}",
        coverage.drains,
        coverage.state_handovers,
        coverage.incarnation_bumps,
        coverage.closed_by_epoch,
        coverage.pause_overlaps
    );
    println!(
        "commands done {}, refused {}, frames replayed {}, of these accepted {}, voter changes {}, incarnations reused {}",
        coverage.done,
        coverage.refused,
        coverage.replayed,
        coverage.replays_accepted,
        coverage.vote_changes,
        coverage.reused_incarnations
    );
    println!(
        "switchovers for connectivity {}, leases ended by ping loss {}, rolling restarts {}, machines fenced {}, \
         fencing cancelled {}, watchdog resets {}, stalls {}, writes acknowledged {}, of these without a replica {}",
        coverage.connectivity_switchovers,
        coverage.pings_lost,
        coverage.rolling_restarts,
        coverage.fenced,
        coverage.cancelled_fencing,
        coverage.reset,
        coverage.stalls,
        coverage.acknowledged,
        coverage.acknowledged_unreplicated
    );
    println!(
        "volumes reverted {}, backups restored {}, copies chosen by the operator {}, restarted Redis servers promoted {}",
        coverage.reverts, coverage.restores, coverage.choices, coverage.restarts_promoted
    );
    println!(
        "machines cloned {}, reverted to a memory snapshot {}, exits for a duplicate {}",
        coverage.clones, coverage.snapshots, coverage.exits
    );
    report_clients(summary);
    println!(
        "runs {}, violations {}, availability {:.1} %, transitions {}",
        summary.runs,
        summary.failed.len(),
        summary.availability(),
        coverage.transitions
    );
}

/// Prints what clients have lost, by the kind of fault.
fn report_clients(summary: &Summary) {
    if !summary.themes.is_empty() {
        println!("\n| faults | runs | unserved | moves | from a holder that served |\n|---|---|---|---|---|");
    }
    for (theme, (runs, coverage)) in &summary.themes {
        let Coverage { unserved_us, moves, moves_from_clients, .. } = coverage;
        println!("| {theme:?} | {runs} | {} s | {moves} | {moves_from_clients} |", unserved_us / 1_000_000);
    }
}

/// Prints a row for each rule, or for one. Returns whether all were detected.
fn show_mutations(only: Option<&Rule>) -> bool {
    let rules: Vec<&Rule> =
        all_rules().filter(|rule| only.is_none_or(|only| only.name == rule.name)).collect();
    let missed = AtomicU64::new(0);
    println!("| rule | takes of {TAKES} | violated |\n|---|---|---|");
    in_parallel(0..rules.len() as u64, |index| {
        let rule = rules[index as usize];
        match detections(rule) {
            Ok((count, first)) => println!("| {} | {count} | {} |", rule.name, first.invariant.text()),
            Err(error) => {
                missed.fetch_add(1, Ordering::Relaxed);
                println!("| {} | FAILED | {error} |", rule.name);
            }
        }
        ControlFlow::Continue(())
    });
    let missed = missed.into_inner();
    println!("\nrules {}, failed {missed}", rules.len());
    missed == 0
}

/// Returns the number of takes that detect the broken rule, and the first violation.
fn detections(rule: &Rule) -> Result<(usize, Violation), ReplayError> {
    let script = catalog::read(&catalog::path(rule))?;
    let takes = (0..TAKES).filter_map(|take| catalog::replay_take(rule, &script, take).transpose());
    let violations = takes.collect::<Result<Vec<_>, _>>()?;
    Ok((violations.len(), violations.into_iter().next().ok_or(ReplayError::Missed)?))
}
