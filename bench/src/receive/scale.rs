//! `cargo xtask bench scale`: measures an idle agent's CPU time and traffic by cluster size and receive mode.

use std::time::Duration;

use agent_config::settings::ReceiveMode;
use agent_tests::lab::clock;
use anyhow::{Context as _, Result};
use clap::value_parser;

use super::mode::{self, MODES};
use crate::progress::Progress;
use crate::report::{Report, rounded};
use crate::usage::{Counters, Usage};

/// Time for a healthy cluster to reach its steady state.
const SETTLE: Duration = Duration::from_secs(2);

/// Measure an agent's CPU time and traffic by cluster size and receive mode; about 15 minutes
#[derive(clap::Args)]
pub struct Args {
    /// Cluster sizes
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "2,8,16,32", value_parser = value_parser!(u8).range(2..=32))]
    nodes: Vec<u8>,
    /// Heartbeat interval. All nodes share this machine, which a short one can saturate
    #[arg(long, value_name = "MS", default_value_t = 50, value_parser = value_parser!(u64).range(1..=1000))]
    keepalive: u64,
    /// Duration of each measurement
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("scale");
    report.note(
        "On a veth, the receiver's eBPF program runs in the sender's thread, so the CPU time includes it.",
    );
    let mut progress = Progress::new("scale", args.nodes.len() * MODES.len());
    let mut rows = Vec::new();
    for &nodes in &args.nodes {
        for mode in MODES {
            let what = format!("{nodes} nodes, {}", mode.word());
            progress.set_message(&what);
            let usage = measure(args, mode, nodes.into()).context(what)?;
            rows.push(vec![
                nodes.into(),
                mode.word().into(),
                rounded(usage.cpu, 2),
                rounded(usage.wakeups_per_second, 0),
                rounded(usage.frame_bytes, 0),
                rounded(usage.megabits_per_second, 2),
            ]);
            progress.step();
        }
    }
    report.table(
        format!("Usage per agent at a keepalive of {} ms, one run of {} s", args.keepalive, args.seconds),
        &["nodes", "mode", "CPU, %", "wake-ups/s", "frame, bytes", "sent, Mbit/s"],
        rows,
    );
    Ok(report)
}

fn measure(args: &Args, mode: ReceiveMode, nodes: usize) -> Result<Usage> {
    let cluster = mode::start(mode, nodes, Duration::from_millis(args.keepalive))?;
    let agents = (0..nodes).map(|node| mode::agent(&cluster, node)).collect::<Result<Vec<_>>>()?;
    clock::pause(SETTLE)?;
    let before = Counters::read(&agents)?;
    clock::pause(Duration::from_secs(args.seconds))?;
    Usage::since(before, &agents)
}
