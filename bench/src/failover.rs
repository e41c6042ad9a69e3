//! `cargo xtask bench failover`: measures downtime when the holder fails, for each fault, with xbeat and
//! other cluster software.
//!
//! The measurements are interleaved. Each round injects the fault into one pair after the other, and then all
//! recover together. So nothing starts or stops while a pair is measured, and noise on the machine affects
//! all software equally.

use std::path::PathBuf;
use std::time::Duration;

use agent_tests::lab::failover::sleep_to_phase;
use agent_tests::lab::observer::Tenure;
use agent_tests::lab::{Cluster, clock, realtime};
use anyhow::{Context as _, Result, anyhow};
use clap::ValueEnum as _;
use serde_json::Value;

use crate::progress::Progress;
use crate::report::{Report, Summary, rounded};
use crate::rig::{Competitor, Fault, Rig, Setup, Software};
use crate::routed;
use crate::stalls::Stalls;

/// Above ordinary work and below everything measured, so that the fault is injected on time.
const PRIORITY: i32 = 40;
/// Longer than any failover may take.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between all pairs being healthy and the first fault.
const SETTLE: Duration = Duration::from_millis(300);
/// Probing time before the fault, and after the new holder's first response.
const PROBE_MARGIN: Duration = Duration::from_millis(100);
/// Probing time after the old holder's link or processes are restored.
const PROBE_AFTER_RESTORE: Duration = Duration::from_millis(250);
/// Consecutive failures after which a pair is dropped.
const FAILURES_MAX: usize = 3;
/// A stall of the machine that may explain a bad run, in milliseconds.
const STALL_MS: f64 = 2.0;

/// Measure downtime when the holder fails; about 25 minutes with --peers
#[derive(clap::Args)]
pub struct Args {
    /// Measure other cluster software too, where it is installed
    #[arg(long)]
    peers: bool,
    #[command(flatten)]
    routed: routed::Options,
    /// Runs per fault; with --routed, the default is 20
    #[arg(long, value_name = "N", default_value_t = 30, default_value_if("routed", "true", "20"))]
    runs: usize,
    /// Only these faults
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT")]
    fault: Vec<Fault>,
    /// Only those whose name and setting contain one of these, such as "10/30"
    #[arg(long, value_name = "TEXT", value_delimiter = ',', default_value = "")]
    only: Vec<String>,
    /// Also measure this xbeat binary, such as the last release
    #[arg(long, value_name = "FILE", conflicts_with = "routed")]
    baseline: Option<PathBuf>,
}

/// One failover. Times are milliseconds.
#[derive(Clone, Copy)]
struct Run {
    /// The client's longest time without a response.
    outage: f64,
    /// The outage that the new holder reports, minus the client's.
    reporting_error: Option<f64>,
    /// Detection delay beyond the deadtime, counted from the last heartbeat that reached the survivor.
    late: Option<f64>,
    /// Time from detection to the gratuitous ARP on the wire.
    garp: Option<f64>,
    /// Time during which both nodes responded to the observer (split brain).
    split_brain: f64,
    /// CPU stall time between fault and failover.
    stall: f64,
}

/// The runs of one software under one fault.
struct Series {
    setup: Setup,
    /// The binary of `--baseline`, if this series runs it.
    baseline: Option<PathBuf>,
    /// `None` if it must be restarted.
    rig: Option<Rig>,
    /// `None` if nothing can be measured in this round.
    holder: Option<usize>,
    runs: Vec<Run>,
    /// Number of failovers before the fault, caused by false detections.
    spurious: usize,
    failures: Vec<String>,
    failures_in_a_row: usize,
}

pub fn run(args: &Args) -> Result<Report> {
    if args.routed.routed {
        return routed::run(&args.routed, args.runs, &args.fault);
    }
    let baseline = args.baseline.as_ref().map(|file| {
        file.canonicalize().with_context(|| format!("cannot find the baseline {}", file.display()))
    });
    let baseline = baseline.transpose()?;
    let mut report = Report::new("failover");
    let competitors = if args.peers { Competitor::installed(&mut report) } else { Vec::new() };
    let mut setups = setups(&competitors);
    setups.retain(|setup| args.only.iter().any(|text| setup.label().contains(text)));
    report.note(
        "Milliseconds. downtime: the client's longest time without a response; it probes once a millisecond. \
         reporting error: the downtime that xbeat reports, minus the client's. detection delay: time beyond the \
         deadtime, counted from the last heartbeat that reached the survivor. GARP: from detection to the new \
         holder's gratuitous ARP. split brain: runs in which an observer, which probes each node by its MAC \
         address, got responses from both at once. overlap: the longest such period. stalled: runs in which the \
         machine itself stalled for 2 ms or more. spurious: failovers before the fault.",
    );
    report.note(
        "A cut link, a partition and frozen processes are restored 100 ms after the failover and observed for 250 ms more. corosync and \
         bfdd manage no virtual IP: the benchmark adds it and sends the gratuitous ARP when they report the other node dead.",
    );
    let faults = if args.fault.is_empty() { Fault::value_variants() } else { &args.fault };
    let stalls = Stalls::watch()?;
    let mut progress = Progress::new("failover", args.runs * faults.len());
    for fault in faults {
        let mut all = Vec::new();
        for setup in setups.iter().filter_map(|setup| setup.for_fault(*fault)) {
            all.push(Series::new(setup, None));
            if setup.is_xbeat() && baseline.is_some() {
                all.push(Series::new(setup, baseline.clone()));
            }
        }
        for number in 0..args.runs {
            progress.set_message(format!("{fault:?}: round {} of {}", number + 1, args.runs));
            round(&mut all, *fault, number, &stalls)?;
            progress.step();
        }
        add_table(&mut report, *fault, &all);
    }
    Ok(report)
}

fn setups(competitors: &[Competitor]) -> Vec<Setup> {
    let xbeat =
        [(2, 10), (10, 30)].map(|(interval, deadtime)| Setup::new(Software::Xbeat, interval, deadtime));
    // The fastest setting of keepalived, the default, and what `xbeat init` writes on virtual machines.
    let witness = [(10, 30), (10, 50), (50, 500)]
        .map(|(interval, deadtime)| Setup::new(Software::XbeatWitness, interval, deadtime));
    // heartbeat needs seconds to recover, so it goes first.
    let others = competitors.iter().rev().map(|competitor| competitor.fastest());
    others.chain(xbeat).chain(witness).collect()
}

fn round(all: &mut [Series], fault: Fault, number: usize, stalls: &Stalls) -> Result<()> {
    for series in &mut *all {
        series.attempt(number, |series| match &mut series.rig {
            Some(rig) => rig.revert(),
            None => series.start(),
        })?;
    }
    for series in &mut *all {
        series.wait_healthy(number)?;
    }
    clock::pause(SETTLE)?;
    // Rotate the order of the pairs in each round.
    let first = number % all.len().max(1);
    let (before, after) = all.split_at_mut(first);
    for series in after.iter_mut().chain(before) {
        series.measure(fault, number, stalls)?;
    }
    Ok(())
}

impl Series {
    fn new(setup: Setup, baseline: Option<PathBuf>) -> Self {
        let runs = Vec::new();
        let failures = Vec::new();
        Self { setup, baseline, rig: None, holder: None, runs, spurious: 0, failures, failures_in_a_row: 0 }
    }

    fn label(&self) -> String {
        self.setup.label() + if self.baseline.is_some() { ", baseline" } else { "" }
    }

    fn start(&mut self) -> Result<()> {
        let mut cluster = Cluster::new(self.setup.spec())?;
        if let Some(binary) = &self.baseline {
            for node in 0..cluster.spec().nodes {
                cluster.agent_mut(node)?.set_binary(binary);
            }
        }
        self.rig = Some(Rig::start_in(self.setup, cluster)?);
        Ok(())
    }

    /// Runs one step of a round. On failure, counts it and restarts the pair in the next round.
    fn attempt(&mut self, number: usize, part: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        if self.failures_in_a_row >= FAILURES_MAX {
            return Ok(());
        }
        if let Err(error) = part(self) {
            // An interrupt looks like a failed wait.
            clock::check_interrupt()?;
            let failure = format!("round {}: {error:#}", number + 1);
            eprintln!("{}: {failure}", self.label());
            self.failures.push(failure);
            self.failures_in_a_row += 1;
            self.rig = None;
            self.holder = None;
        }
        Ok(())
    }

    fn wait_healthy(&mut self, number: usize) -> Result<()> {
        self.attempt(number, |series| {
            let Some(rig) = &mut series.rig else { return Ok(()) };
            series.holder = Some(rig.wait_healthy()?);
            rig.cluster.client().set_paused(true);
            Ok(())
        })
    }

    fn measure(&mut self, fault: Fault, number: usize, stalls: &Stalls) -> Result<()> {
        self.attempt(number, |series| {
            let (Some(rig), Some(mut holder)) = (&mut series.rig, series.holder.take()) else {
                return Ok(());
            };
            let mut run = measure(rig, holder, fault, phase(number), stalls)?;
            if run.is_none() {
                // A spurious failover happened; measure with the new holder.
                series.spurious += 1;
                holder = rig.wait_healthy()?;
                run = measure(rig, holder, fault, phase(number), stalls)?;
            }
            rig.cluster.client().set_paused(true);
            series.runs.push(run.ok_or_else(|| anyhow!("two spurious failovers before the fault"))?);
            series.failures_in_a_row = 0;
            Ok(())
        })
    }

    fn summary(&self, metric: impl Fn(&Run) -> Option<f64>) -> Summary {
        Summary::from_samples(self.runs.iter().filter_map(metric))
    }

    fn count(&self, predicate: impl Fn(&&Run) -> bool) -> usize {
        self.runs.iter().filter(predicate).count()
    }

    /// The cells of the table.
    fn row(&self) -> Vec<Value> {
        let both = self.summary(|run| Some(run.split_brain));
        let mut row = vec![self.label().into(), self.runs.len().into()];
        row.extend(self.summary(|run| Some(run.outage)).cells(1));
        row.extend(self.summary(|run| run.reporting_error).cells(1));
        row.extend(self.summary(|run| run.late).cells(2));
        row.extend(self.summary(|run| run.garp).cells(2));
        row.extend([self.count(|run| run.split_brain > 0.0).into(), rounded(both.max, 0)]);
        row.push(self.count(|run| run.stall >= STALL_MS).into());
        row.extend([self.spurious.into(), self.failures.len().into()]);
        row
    }
}

/// Returns the fault's offset within the heartbeat interval, from 0 to 1. Multiples of the golden ratio are
/// evenly spread for any number of runs.
pub(crate) fn phase(number: usize) -> f64 {
    ((number as f64 + 0.5) * 0.618_033_988_749_895).fract()
}

/// Injects the fault into the holder and measures the failover. Returns `None` if another node is already
/// serving.
fn measure(rig: &mut Rig, holder: usize, fault: Fault, phase: f64, stalls: &Stalls) -> Result<Option<Run>> {
    let survivor = 1 - holder;
    let observer = rig.cluster.observer()?;
    rig.cluster.client().set_paused(false);
    let from_ns = clock::now_ns();
    clock::pause(PROBE_MARGIN)?;
    let newest = rig.cluster.client().newest_answer(PROBE_MARGIN);
    if newest.is_none_or(|answer| usize::from(answer.node) != holder) {
        return Ok(None);
    }
    // Only the clients' link is captured.
    let heartbeat_ns =
        if fault == Fault::Carrier { from_ns } else { last_heartbeat_ns(rig, holder, u64::MAX)? };
    let fault_ns = realtime::with_fifo(PRIORITY, || {
        sleep_to_phase(heartbeat_ns, rig.setup.interval(), phase);
        rig.inject(fault, holder)
    })?;
    let dead_ns = match fault {
        Fault::Move | Fault::Carrier => None,
        Fault::Kill | Fault::Cut | Fault::Partition | Fault::Freeze => {
            Some(clock::wait_for("the failure to be detected", FAILOVER_TIMEOUT, || {
                Ok(rig.detections(survivor, fault_ns).first().copied())
            })?)
        }
    };
    let garp_ns = clock::wait_for("a gratuitous ARP on the wire", FAILOVER_TIMEOUT, || {
        rig.first_garp_ns(survivor, fault_ns)
    })?;
    let answered_ns = clock::wait_for("an answer of the new node", FAILOVER_TIMEOUT, || {
        let answers = rig.cluster.client().answers_since(fault_ns);
        Ok(answers.iter().find(|answer| usize::from(answer.node) == survivor).map(|one| one.answered_ns))
    })?;
    clock::pause(PROBE_MARGIN)?;
    let outage = outage_ms(&rig.cluster.client().probes(from_ns, clock::now_ns()));
    let late = dead_ns.map(|dead_ns| late_ms(rig, holder, dead_ns));
    if matches!(fault, Fault::Cut | Fault::Partition | Fault::Carrier | Fault::Freeze) {
        rig.restore()?;
        clock::pause(PROBE_AFTER_RESTORE)?;
    }
    // The nodes need some heartbeats to exchange what they saw.
    clock::pause(rig.setup.interval() * 4)?;
    let reported = if rig.setup.is_xbeat() { reported_outage_ms(rig, survivor)? } else { None };
    Ok(Some(Run {
        outage,
        reporting_error: reported.map(|ms| ms - outage),
        late: late.transpose()?,
        garp: dead_ns.map(|dead_ns| clock::ms_between(dead_ns, garp_ns)),
        split_brain: split_brain_ms(&observer.tenures(fault_ns)),
        stall: stalls.stalled_ms(fault_ns, answered_ns),
    }))
}

/// Returns the outage that `node`, the new holder, reports.
fn reported_outage_ms(rig: &Rig, node: usize) -> Result<Option<f64>> {
    let status = rig.cluster.agent(node)?.status()?;
    Ok(status["groups"][0]["last_move"]["outage_ms"].as_f64())
}

/// Returns when the other node last received a heartbeat from `holder`, up to `until_ns`.
fn last_heartbeat_ns(rig: &Rig, holder: usize, until_ns: u64) -> Result<u64> {
    let heartbeats = rig.heartbeats(holder, 1 - holder)?;
    heartbeats.into_iter().rfind(|at_ns| *at_ns <= until_ns).context("no heartbeat was captured")
}

/// Returns how long after its deadtime `holder` was declared dead, in milliseconds.
fn late_ms(rig: &Rig, holder: usize, dead_ns: u64) -> Result<f64> {
    let deadtime_ms = rig.setup.deadtime(1 - holder).as_secs_f64() * 1e3;
    Ok(clock::ms_between(last_heartbeat_ns(rig, holder, dead_ns)?, dead_ns) - deadtime_ms)
}

/// Returns the longest gap between two answered probes that contains an unanswered one, in milliseconds.
/// Other gaps mean that the client itself was late.
fn outage_ms(probes: &[(u64, Option<u8>)]) -> f64 {
    let answered = probes.iter().enumerate().filter(|(_, (_, answer))| answer.is_some());
    let answered: Vec<(usize, u64)> = answered.map(|(index, (sent_ns, _))| (index, *sent_ns)).collect();
    let gaps = answered.windows(2).filter(|pair| pair[1].0 > pair[0].0 + 1);
    gaps.map(|pair| clock::ms_between(pair[0].1, pair[1].1)).fold(0.0, f64::max)
}

/// Returns how long both nodes responded at once, in milliseconds. Their responses then alternate rapidly,
/// since the observer probes each node twice in 2 ms. A failover and failback give long intervals instead.
fn split_brain_ms(tenures: &[Tenure]) -> f64 {
    // The first interval starts with the observation, so its length is meaningless.
    let lengths =
        tenures.windows(2).skip(1).map(|pair| clock::ms_between(pair[0].first_ns, pair[1].first_ns));
    lengths.filter(|length_ms| *length_ms < 10.0).sum()
}

fn add_table(report: &mut Report, fault: Fault, all: &[Series]) {
    let title = match fault {
        Fault::Kill => "The holder's daemon crashes (kill -9)",
        Fault::Cut => "The holder's link is cut",
        Fault::Carrier => "The holder's carrier is lost, and a second link is up",
        Fault::Partition => "The holder is partitioned from the other nodes, but not from clients",
        Fault::Freeze => "The holder's daemon hangs (SIGSTOP)",
        Fault::Move => "Switchover",
    };
    let columns = [
        "software",
        "runs",
        "downtime",
        "p99",
        "max",
        "reporting error",
        "p99",
        "max",
        "detection delay",
        "p99",
        "max",
        "GARP",
        "p99",
        "max",
        "split brain",
        "overlap",
        "stalled",
        "spurious",
        "failed",
    ];
    report.table(title, &columns, all.iter().map(Series::row).collect());
    for series in all {
        let label = series.label();
        report.notes.extend(series.failures.iter().map(|failure| format!("{title}: {label}: {failure}")));
        // With `tie_break = "always"`, two partitioned nodes without a witness both serve by design.
        let allows_split_brain =
            matches!(fault, Fault::Cut | Fault::Partition) && series.setup.software != Software::XbeatWitness;
        let both = series.count(|run| run.split_brain > 0.0);
        if series.setup.is_xbeat() && !allows_split_brain && both > 0 {
            report.failures.push(format!("{label}: both nodes answered in {both} runs ({title})"));
        }
    }
}

#[cfg(test)]
mod tests {
    use agent_tests::lab::observer::Tenure;

    use super::{outage_ms, phase, split_brain_ms};

    const MS: u64 = 1_000_000;

    #[test]
    fn fault_phases_are_evenly_spread_for_any_run_count() {
        for count in [10, 20, 30, 100] {
            let mut phases: Vec<f64> = (0..count).map(phase).collect();
            phases.sort_by(f64::total_cmp);
            let widest = phases.windows(2).map(|two| two[1] - two[0]).fold(0.0, f64::max);
            assert!(widest < 2.0 / count as f64, "{count}: {widest}");
        }
    }

    #[test]
    fn an_outage_needs_an_unanswered_probe() {
        for (probes, expected) in [
            (&[][..], 0.0),
            // The client itself stalled.
            (&[(1, true), (30, true), (31, true)], 0.0),
            (&[(1, true), (2, false), (3, false), (4, true)], 3.0),
            // The longest of two. One that has not ended does not count.
            (&[(1, true), (2, false), (3, true), (4, false), (9, true), (10, false), (99, false)], 6.0),
        ] {
            let probes: Vec<_> =
                probes.iter().map(|(at, is_answered)| (at * MS, is_answered.then_some(1))).collect();
            assert!((outage_ms(&probes) - expected).abs() < 1e-9, "{probes:?}");
        }
    }

    #[test]
    fn a_failover_does_not_count_as_split_brain() {
        for (tenures, expected) in [
            (&[][..], 0.0),
            // A failover, and a failback much later.
            (&[(0, 0), (1, 30), (0, 400)], 0.0),
            (&[(0, 0), (1, 30), (0, 32), (1, 34), (0, 36)], 6.0),
        ] {
            let tenure =
                |(node, ms): &(usize, u64)| Tenure { node: *node, first_ns: ms * MS, last_ns: ms * MS };
            let both = split_brain_ms(&tenures.iter().map(tenure).collect::<Vec<_>>());
            assert!((both - expected).abs() < 1e-9, "{tenures:?}: {both}");
        }
    }
}
