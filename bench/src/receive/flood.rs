//! `cargo xtask bench flood`: sends one node of a pair as many forged heartbeats as one core can, in each
//! receive mode. They have the peer's address and port, so no socket filter can separate them.

use std::ops::Range;
use std::time::Duration;

use agent_common::wire::at;
use agent_config::settings::ReceiveMode;
use agent_tests::lab::capture::{Capture, Direction};
use agent_tests::lab::inject::Injector;
use agent_tests::lab::network::Port;
use agent_tests::lab::{Cluster, TIMEOUT, clock, frame};
use anyhow::{Context as _, Result};
use serde_json::Value;

use super::mode::{self, MODES};
use crate::progress::Progress;
use crate::report::{Report, rounded};
use crate::stalls::Stalls;
use crate::usage::{Counters, Usage};

const KEEPALIVE: Duration = Duration::from_millis(10);
const TARGET: Port = Port { host: 0, bridge: 0 };
const PEER: usize = 1;
/// Frames between two readings of the clock.
const BATCH: usize = 256;
/// Time for the last events and counters to arrive.
const DRAIN: Duration = Duration::from_secs(1);
const COLUMNS: [&str; 6] =
    ["mode", "thousand frames/s", "rejected by xbeat, %", "agent's CPU, %", "false deaths", "stalls"];

/// Flood a node with forged heartbeats in each receive mode; about four minutes
#[derive(clap::Args)]
pub struct Args {
    /// Duration of each flood
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

/// A flood that has ended.
struct Flood {
    period: Range<u64>,
    frames: f64,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("flood");
    report.note(
        "On a veth, the sending core also runs the receiver's kernel code, so a cheaper mode shows as a higher rate. \
         Frames that xbeat did not reject were dropped from a full queue, where genuine ones are lost too.",
    );
    let duration = Duration::from_secs(args.seconds);
    let stalls = Stalls::watch()?;
    let progress = Progress::new("flood", MODES.len());
    let mut rows = vec![baseline(duration)?];
    for mode in MODES {
        rows.push(measure(mode, duration, &stalls).context(mode.word())?);
        progress.step();
    }
    report.table(
        format!("Forged heartbeats from one core at 10/50, one run of {} s", args.seconds),
        &COLUMNS,
        rows,
    );
    Ok(report)
}

fn baseline(duration: Duration) -> Result<Vec<Value>> {
    let mut cluster = mode::start(ReceiveMode::Socket, 2, KEEPALIVE)?;
    let forged = forge(&cluster)?;
    cluster.agent_mut(TARGET.host)?.stop(TIMEOUT)?;
    let mut row = vec!["baseline: a closed port".into(), Flood::send(&cluster, &forged, duration)?.rate()];
    row.resize(COLUMNS.len(), Value::Null);
    Ok(row)
}

fn measure(mode: ReceiveMode, duration: Duration, stalls: &Stalls) -> Result<Vec<Value>> {
    let cluster = mode::start(mode, 2, KEEPALIVE)?;
    let forged = forge(&cluster)?;
    let mut streams = [cluster.events(TARGET.host)?, cluster.events(PEER)?];
    let agent = [mode::agent(&cluster, TARGET.host)?];
    let before = Counters::read(&agent)?;
    let flood = Flood::send(&cluster, &forged, duration)?;
    let usage = Usage::since(before, &agent)?;
    clock::pause(DRAIN)?;
    let mut deaths = 0;
    for stream in &mut streams {
        stream.expect_connected()?;
        let events = stream.since(flood.period.start);
        deaths += events.iter().filter(|event| event.has(&[("event", "peer"), ("to", "dead")])).count();
    }
    let rejected = cluster.count(TARGET.host, "xbeat_heartbeats_rejected_total", &[])?;
    Ok(vec![
        mode.word().into(),
        flood.rate(),
        rounded(rejected * 100.0 / flood.frames, 0),
        rounded(usage.cpu, 1),
        deaths.into(),
        stalls.count(&flood.period, KEEPALIVE).into(),
    ])
}

/// Returns a heartbeat of the peer with a sequence number far ahead, which cannot be rejected as a replay.
fn forge(cluster: &Cluster) -> Result<Vec<u8>> {
    let capture = Capture::start(cluster.network(), TARGET)?;
    let genuine = clock::wait_for("a heartbeat", TIMEOUT, || {
        Ok(capture
            .frames(0, |frame| frame.direction == Direction::ToHost && frame.kind.is_any_heartbeat())
            .pop())
    })?;
    frame::edited(&genuine.bytes, |payload| payload[at::SEQ] ^= 1).context("the heartbeat is not UDP")
}

impl Flood {
    fn send(cluster: &Cluster, frame: &[u8], duration: Duration) -> Result<Self> {
        let injector = Injector::new(cluster.network(), TARGET)?;
        let start_ns = clock::now_ns();
        let mut frames = 0;
        while clock::now_ns() - start_ns < clock::ns(duration) {
            clock::check_interrupt()?;
            // Full queues are expected.
            frames += (0..BATCH).filter(|_| injector.send(frame).is_ok()).count();
        }
        Ok(Self { period: start_ns..clock::now_ns(), frames: frames as f64 })
    }

    /// Returns thousands of frames per second.
    fn rate(&self) -> Value {
        rounded(self.frames / clock::ms_between(self.period.start, self.period.end), 0)
    }
}
