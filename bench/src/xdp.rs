//! `cargo xtask bench xdp`: measures the time per frame in the eBPF programs, by frame type and verdict.

use anyhow::Result;
use serde_json::Value;

use crate::frames::{Programs, budgeted, worst_case};
use crate::report::{Report, Summary, rounded};

/// Measure nanoseconds per frame in the XDP program and the gate, by verdict
#[derive(clap::Args)]
pub struct Args {
    /// Test-runs of each frame
    #[arg(long, value_name = "N", default_value_t = 20)]
    runs: usize,
    /// Repetitions in each test-run
    #[arg(long, value_name = "N", default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("xdp");
    let mut programs = Programs::load()?;
    let times = (0..args.runs).map(|_| programs.empty_ns(args.repeat));
    let mut rows = vec![row("baseline: an empty program", times)?];
    for frame in budgeted().into_iter().chain(worst_case()) {
        programs.check(&frame)?;
        rows.push(row(frame.name, (0..args.runs).map(|_| programs.time_ns(&frame, args.repeat)))?);
    }
    report.table(
        format!("Nanoseconds per frame, {} runs", args.runs),
        &["frame", "min", "median", "p99", "max"],
        rows,
    );
    Ok(report)
}

fn row(name: &str, times_ns: impl Iterator<Item = Result<u64>>) -> Result<Vec<Value>> {
    let times = times_ns.map(|time_ns| Ok(time_ns? as f64)).collect::<Result<Vec<f64>>>()?;
    let least = times.iter().copied().fold(f64::INFINITY, f64::min);
    let mut row = vec![name.into(), rounded(least, 0)];
    row.extend(Summary::from_samples(times).cells(0));
    Ok(row)
}
