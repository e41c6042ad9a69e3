//! `cargo xtask bench load`: counts false failure detections, and checks that real failures are still
//! detected, under CPU, disk or memory load. All software runs under the same load at the same time.

mod source;

use std::time::Duration;

use agent_tests::lab::capture::Direction;
use agent_tests::lab::frame::Kind;
use agent_tests::lab::{clock, realtime};
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use serde_json::Value;

use crate::loss::channel::Channel;
use crate::progress::Progress;
use crate::report::{Report, Summary, rounded};
use crate::rig::{Competitor, Rig, Setup, Software, VIP};
use crate::stalls::Stalls;
use source::{Load, Source};

/// The benchmark must inject its faults and read its captures under any load. It sleeps most of the time.
const PRIORITY: i32 = 98;
/// Number of times each holder's link is cut.
const CUTS: usize = 20;
/// Duration of a cut: longer than a starved node needs to detect it.
const CUT: Duration = Duration::from_millis(1_500);
/// Delay from restoring the link to the next cut.
const REST: Duration = Duration::from_millis(2_000);
/// Offset between the cuts of two pairs, so that their failovers do not overlap.
const STAGGER: Duration = Duration::from_millis(37);
/// Time by which the load outlasts the cuts.
const MARGIN: Duration = Duration::from_secs(2);
/// Time for the last event to arrive.
const DRAIN: Duration = Duration::from_millis(800);

/// Count false and real failure detections under CPU, disk or memory load; about 20 minutes
#[derive(clap::Args)]
pub struct Args {
    /// Measure keepalived too, if it is installed
    #[arg(long)]
    peers: bool,
    /// Duration of each load before the first real failure
    #[arg(long, value_name = "S", default_value_t = 40, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Only these loads
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LOAD")]
    only: Vec<Source>,
}

#[derive(Clone, Copy)]
struct Cut {
    node: usize,
    at_ns: u64,
}

/// The results of one pair under one load.
struct Outcome {
    /// Times a node was declared dead while nothing had failed.
    false_positives: usize,
    /// The longest heartbeat gap on the wire while nothing had failed, in milliseconds.
    max_gap_ms: f64,
    /// Time from each detected cut to the new holder's gratuitous ARP, in milliseconds.
    failovers_ms: Vec<f64>,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("load");
    let mut software = vec![Software::Xbeat, Software::XbeatFifo, Software::XbeatOrdinary];
    // The others need scripts or the benchmark to move the virtual IP, and seconds to rejoin after a cut.
    if args.peers && Competitor::Keepalived.register(&mut report) {
        software.push(Software::Other(Competitor::Keepalived));
    }
    let setups: Vec<Setup> = software.into_iter().map(|software| Setup::new(software, 10, 50)).collect();
    let mut sources = if args.only.is_empty() { Source::value_variants() } else { &args.only }.to_vec();
    if !source::has_stress_ng() {
        sources.retain(|source| source.stress_ng().is_none());
        report.skipped.push("stress-ng is not installed (cargo xtask bench --install-peers)".to_owned());
    }
    ensure!(!sources.is_empty(), "no load is left");
    report.note(format!(
        "Heartbeats every 10 ms, deadtime 50 ms. Each load lasts for {} s on all CPUs. After that it goes on while the \
         holder's link is cut {CUTS} times. Where SCHED_FIFO loops leave ordinary threads nothing, the kernel stops all \
         SCHED_FIFO threads for 50 ms of each second, also those that watch for stalls.",
        args.seconds
    ));
    let stalls = Stalls::watch()?;
    let mut progress = Progress::new("load", sources.len());
    let mut false_positives = vec![];
    let mut gaps = vec![];
    let mut failovers = vec![];
    let mut machine = vec![];
    for source in sources {
        let name = source.label();
        progress.set_message(name.clone());
        let stolen_ms = stolen_ms()?;
        let from_ns = clock::now_ns();
        let outcomes = phase(source, &setups, Duration::from_secs(args.seconds)).context(name.clone())?;
        let stalled_ms = stalls.stalled_ms(from_ns, clock::now_ns());
        let row = |cell: &dyn Fn(&Outcome) -> Value| {
            let cells = outcomes.iter().map(|outcome| outcome.as_ref().map_or(Value::Null, cell));
            std::iter::once(name.clone().into()).chain(cells).collect::<Vec<Value>>()
        };
        false_positives.push(row(&|outcome| outcome.false_positives.into()));
        gaps.push(row(&|outcome| rounded(outcome.max_gap_ms, 1)));
        failovers.push(row(&|outcome| failover_cell(&outcome.failovers_ms)));
        machine.push(vec![name.into(), rounded(stalled_ms, 0), rounded(self::stolen_ms()? - stolen_ms, 0)]);
        progress.step();
    }
    let labels: Vec<String> = setups.iter().map(|setup| setup.label()).collect();
    let columns: Vec<&str> = std::iter::once("load").chain(labels.iter().map(String::as_str)).collect();
    report.table(format!("False positives in one run of {} s", args.seconds), &columns, false_positives);
    report.table(
        format!("Time from a link cut to the gratuitous ARP, median / max of {CUTS} runs"),
        &columns,
        failovers,
    );
    report.table("Longest time between two heartbeats, ms", &columns, gaps);
    let columns = ["load", "CPU stalled, ms", "stolen by the hypervisor, ms"];
    report.table("The machine", &columns, machine);
    Ok(report)
}

fn failover_cell(failovers_ms: &[f64]) -> Value {
    let summary = Summary::from_samples(failovers_ms.iter().copied());
    match failovers_ms.len() {
        0 => "not detected".into(),
        CUTS => format!("{:.0} / {:.0}", summary.median, summary.max).into(),
        count => format!("{:.0} / {:.0} ({count} of {CUTS})", summary.median, summary.max).into(),
    }
}

/// Runs one load on freshly started pairs, since not all software recovers from the previous load. Returns
/// `None` for a pair that did not become healthy.
fn phase(source: Source, setups: &[Setup], quiet: Duration) -> Result<Vec<Option<Outcome>>> {
    let mut rigs = setups.iter().map(|setup| Rig::start(*setup)).collect::<Result<Vec<_>>>()?;
    let mut holders = Vec::new();
    for rig in &mut rigs {
        let holder = rig.wait_healthy();
        clock::check_interrupt()?;
        if let Err(error) = &holder {
            eprintln!("{} is left out of this load: {error:#}", rig.setup.label());
        }
        holders.push(holder.ok());
    }
    for rig in &rigs {
        // The load also starves the service's thread, so the client is not used.
        rig.cluster.client().stop();
        rig.cluster.capture(0)?.set_priority(PRIORITY);
        rig.cluster.capture(1)?.set_priority(PRIORITY);
    }
    let mut channels = rigs.iter().map(|rig| Channel::new(&rig.cluster)).collect::<Result<Vec<_>>>()?;
    let from_ns = clock::now_ns();
    let cutting = (CUT + REST + STAGGER * u32::try_from(rigs.len())?) * u32::try_from(CUTS)?;
    let cuts = realtime::with_fifo(PRIORITY, || -> Result<_> {
        let mut load = Load::start(source, quiet + cutting + MARGIN)?;
        clock::pause(quiet)?;
        let cuts = (0..CUTS).map(|_| cut_all(&rigs, &mut channels, &holders));
        let cuts = cuts.collect::<Result<Vec<_>>>()?;
        load.check()?;
        Ok(cuts)
    })?;
    clock::pause(DRAIN)?;
    let outcomes = rigs.iter().zip(holders).enumerate().map(|(index, (rig, holder))| {
        let cuts: Vec<Cut> = cuts.iter().map(|cuts| cuts[index]).collect();
        holder
            .map(|holder| Outcome::from_rig(rig, holder, from_ns, from_ns + clock::ns(quiet), &cuts))
            .transpose()
    });
    outcomes.collect()
}

impl Outcome {
    /// Evaluates a pair that had no fault between `from_ns` and `to_ns`, and whose holder was cut off at
    /// `cuts`.
    fn from_rig(rig: &Rig, holder: usize, from_ns: u64, to_ns: u64, cuts: &[Cut]) -> Result<Self> {
        let mut outcome = Self { false_positives: 0, max_gap_ms: 0.0, failovers_ms: Vec::new() };
        for node in 0..2 {
            let detections = rig.detections(node, from_ns);
            outcome.false_positives += detections.iter().filter(|at_ns| **at_ns < to_ns).count();
            // With keepalived, only the master sends heartbeats.
            if node == holder || rig.setup.software != Software::Other(Competitor::Keepalived) {
                let gap_ms = longest_gap_ms(&rig.heartbeats(node, node)?, from_ns, to_ns);
                outcome.max_gap_ms = outcome.max_gap_ms.max(gap_ms);
            }
        }
        for Cut { node, at_ns: cut_ns } in cuts {
            let survivor = 1 - node;
            let is_in_time = |at_ns: &u64| *at_ns < cut_ns + clock::ns(CUT);
            let is_detected = rig.detections(survivor, *cut_ns).first().is_some_and(is_in_time);
            let garp_ns = rig.first_garp_ns(survivor, *cut_ns)?.filter(is_in_time);
            outcome
                .failovers_ms
                .extend(garp_ns.filter(|_| is_detected).map(|garp_ns| clock::ms_between(*cut_ns, garp_ns)));
        }
        Ok(outcome)
    }
}

/// Cuts the link of each pair in sequence, then restores all links.
///
/// The carriers stay up. Changing one involves the kernel's network lock and its worker threads, which the
/// load starves, and which only here are shared by the switch and all nodes.
fn cut_all(rigs: &[Rig], channels: &mut [Channel<'_>], holders: &[Option<usize>]) -> Result<Vec<Cut>> {
    let from_ns = clock::now_ns();
    let due_ns =
        |index: usize, after: Duration| from_ns + clock::ns(STAGGER) * index as u64 + clock::ns(after);
    let mut cuts = Vec::new();
    for (index, rig) in rigs.iter().enumerate() {
        clock::sleep_until(due_ns(index, Duration::ZERO));
        let node = last_announcer(rig)?.or(holders[index]).unwrap_or(0);
        cuts.push(Cut { node, at_ns: clock::now_ns() });
        channels[index].set_partitioned(true)?;
    }
    for (index, channel) in channels.iter_mut().enumerate() {
        clock::sleep_until(due_ns(index, CUT));
        channel.set_partitioned(false)?;
    }
    clock::pause(REST)?;
    Ok(cuts)
}

/// Returns the node that sent the newest gratuitous ARP. A starved node cannot be asked who the holder is.
fn last_announcer(rig: &Rig) -> Result<Option<usize>> {
    let mut announcements = Vec::new();
    for node in 0..2 {
        let frames = rig.cluster.capture(node)?.frames(0, |frame| {
            frame.direction == Direction::FromHost && frame.kind == Kind::GratuitousArp(VIP.into())
        });
        announcements.extend(frames.last().map(|frame| (frame.at_ns, node)));
    }
    Ok(announcements.into_iter().max().map(|(_, node)| node))
}

/// Returns the longest gap in `times_ns`, including the gaps at both ends of the interval.
fn longest_gap_ms(times_ns: &[u64], begin_ns: u64, end_ns: u64) -> f64 {
    let mut times: Vec<u64> =
        times_ns.iter().copied().filter(|at_ns| (begin_ns..end_ns).contains(at_ns)).collect();
    times.extend([begin_ns, end_ns]);
    // Timestamps from different CPUs may be slightly out of order.
    times.sort_unstable();
    times.windows(2).map(|pair| clock::ms_between(pair[0], pair[1])).fold(0.0, f64::max)
}

/// Returns the steal time of all CPUs since boot, in milliseconds (proc_stat(5)).
fn stolen_ms() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let ticks = stat.split_whitespace().nth(8).context("/proc/stat has no steal")?;
    // USER_HZ is 100, whatever the kernel's HZ.
    Ok(ticks.parse::<f64>()? * 10.0)
}

#[cfg(test)]
mod tests {
    use super::longest_gap_ms;

    #[test]
    fn gaps_at_both_ends_count() {
        for (times_ms, expected) in [
            (&[5, 20, 30, 60, 90, 200][..], 30.0),
            (&[20, 30], 70.0),
            (&[5, 200], 90.0),
            (&[20, 30, 29, 40, 70], 30.0),
        ] {
            let times: Vec<u64> = times_ms.iter().map(|ms| ms * 1_000_000).collect();
            let gap = longest_gap_ms(&times, 10_000_000, 100_000_000);
            assert!((gap - expected).abs() < 1e-9, "{times_ms:?}: {gap}");
        }
    }
}
