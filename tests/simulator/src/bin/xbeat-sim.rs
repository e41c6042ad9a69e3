//! Runs the cluster simulator for a range of seeds, and reports invariant violations.
//!
//! `cargo xtask sim` runs it in a release build. The last line of output is a summary: runs, violations,
//! availability and transitions.

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use agent_core::{RULES, Rule};
use clap::{ArgGroup, Parser, ValueEnum as _};
use simulator::batch::{Detection, Summary, detect_mutation, run_all};
use simulator::{RunOptions, ScenarioKind, run};

/// Simulate clusters under random faults.
#[derive(Parser)]
#[command(name = "xbeat-sim", group(ArgGroup::new("mode").args(["seed", "mutations"])))]
struct Args {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Replay only this seed, with a trace
    #[arg(long)]
    seed: Option<u64>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Break one rule at a time, and show how many seeds it takes to detect that
    #[arg(long)]
    mutations: bool,
    /// With --mutations, search again without checking leases against promises, so that only the effects of a
    /// broken rule count
    #[arg(long, requires = "mutations")]
    effects: bool,
    /// Break the rule whose description in the mutation table contains this text
    #[arg(long, requires = "mode", value_parser = known_rule)]
    broken: Option<String>,
    /// Run only the seeds with this kind of scenario
    #[arg(long)]
    only: Option<ScenarioKind>,
    /// Run only the seeds with replicated databases
    #[arg(long)]
    databases: bool,
    /// Run only the seeds that drain connections
    #[arg(long)]
    drains: bool,
    /// Shorten each seed's fault period to a third
    #[arg(long)]
    short: bool,
    /// Number of threads; by default one per CPU
    #[arg(long)]
    threads: Option<usize>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let threads = args.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let ok = match (args.seed, args.mutations) {
        (Some(seed), _) => replay(seed, &args),
        (None, true) => mutations(&args, threads),
        (None, false) => run_batch(&args, threads),
    };
    if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Rejects a text that selects no rule, with which the run would pass without breaking anything.
fn known_rule(part: &str) -> anyhow::Result<String> {
    let is_known = RULES.iter().any(|rule| rule.text.contains(part));
    anyhow::ensure!(is_known, "no description in tests/broken/src/rules.rs contains that");
    Ok(part.to_owned())
}

/// Returns the rules that `--broken` selects, or all rules.
fn rules(args: &Args) -> impl Iterator<Item = &'static Rule> {
    RULES.iter().filter(|rule| args.broken.as_ref().is_none_or(|part| rule.text.contains(part.as_str())))
}

fn replay(seed: u64, args: &Args) -> bool {
    let broken = args.broken.as_ref().and_then(|_| rules(args).next()).map(|rule| rule.text);
    let outcome = run(seed, RunOptions { broken, traced: true, short: args.short, ..RunOptions::default() });
    // The reader may have closed the pipe.
    let _ = std::io::stdout().write_all(outcome.trace.as_bytes());
    let violations = u64::from(outcome.violation.is_some());
    if let Some(violation) = &outcome.violation {
        println!("seed {seed}: {}: {}", violation.invariant.text(), violation.text);
    }
    let availability = outcome.served_ns as f64 * 100.0 / (outcome.possible_ns.max(1)) as f64;
    println!("{:?}", outcome.coverage);
    println!(
        "runs 1, violations {violations}, availability {availability:.1} %, transitions {}",
        outcome.coverage.transitions
    );
    violations == 0
}

fn run_batch(args: &Args, threads: usize) -> bool {
    let completed = AtomicU64::new(0);
    let summary = run_all(
        args.first,
        args.seeds,
        RunOptions {
            short: args.short,
            only: args.only,
            only_databases: args.databases,
            only_drains: args.drains,
            ..RunOptions::default()
        },
        threads,
        |outcome| {
            if let Some(violation) = &outcome.violation {
                println!(
                    "seed {} ({:?}, {} nodes): {}: {}\n  replay: cargo xtask sim --seed {}",
                    outcome.seed,
                    outcome.plan.kind,
                    outcome.plan.nodes,
                    violation.invariant.text(),
                    violation.text,
                    outcome.seed
                );
            }
            let completed = completed.fetch_add(1, Ordering::Relaxed) + 1;
            if completed.is_multiple_of(100) {
                eprint!("\r{completed} of {} seeds", args.seeds);
                let _ = std::io::stderr().flush();
            }
        },
    );
    eprintln!();
    report(&summary);
    summary.failed.is_empty()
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
    println!("machines cloned {}, reverted to a memory snapshot {}", coverage.clones, coverage.snapshots);
    println!(
        "runs {}, violations {}, availability {:.1} %, transitions {}",
        summary.runs,
        summary.failed.len(),
        summary.availability(),
        coverage.transitions
    );
}

fn mutations(args: &Args, threads: usize) -> bool {
    let (mut broken, mut missed) = (0, 0);
    let (effect_titles, effect_rule) =
        if args.effects { (" by its effect alone | violated |", "---|---|") } else { ("", "") };
    println!("| mutation | budget | seeds needed | violated |{effect_titles}");
    println!("|---|---|---|---|{effect_rule}");
    for rule @ Rule { text, budget, .. } in rules(args).filter(|rule| rule.budget > 0) {
        let options = RunOptions {
            broken: Some(text),
            only: rule.scenario.and_then(|name| ScenarioKind::from_str(name, false).ok()),
            only_databases: rule.concerns_databases(),
            only_drains: rule.patches.iter().any(|(file, ..)| *file == "lease/drain.rs"),
            ..RunOptions::default()
        };
        let detection = detect_mutation(options, *budget, args.first, threads);
        broken += 1;
        missed += u64::from(detection.is_none());
        print!("| {text} | {budget} | {} |", cells(detection.as_ref()));
        if args.effects {
            let effect =
                detect_mutation(RunOptions { by_effect: true, ..options }, *budget, args.first, threads);
            print!(" {} |", cells(effect.as_ref()));
        }
        println!();
    }
    println!();
    println!("mutations {broken}, missed {missed}");
    missed == 0
}

/// Formats two table cells: the number of seeds needed, and the violated invariant.
fn cells(detection: Option<&Detection>) -> String {
    detection.map_or_else(
        || "not caught | ".to_owned(),
        |detection| format!("{} | {}", detection.seeds, detection.invariant.text()),
    )
}
