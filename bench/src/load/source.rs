//! Load generators for the machine and the network. Each stops after its duration, or when dropped.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use agent_common::wire::at;
use agent_tests::lab::capture::{Captured, Direction};
use agent_tests::lab::frame;
use agent_tests::lab::inject::Injector;
use agent_tests::lab::network::Port;
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::busy::Busy;
use crate::rig::Rig;

const STRESS_NG: &str = "/usr/bin/stress-ng";

/// The variants' comments are also their labels in the report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Source {
    /// nothing
    Idle,
    /// four busy loops on each CPU
    Busy,
    /// processes that fork and exit
    Forks,
    /// files written and synchronised
    Io,
    /// most of the free memory written over and over
    Memory,
    /// timers of 20 kHz
    Timers,
    /// a SCHED_FIFO 10 loop on each CPU
    Fifo10,
    /// a SCHED_FIFO 50 loop on each CPU
    Fifo50,
    /// a SCHED_FIFO 80 loop on each CPU
    Fifo80,
    /// forged heartbeats, as many as one core can send
    Flood,
}

impl Source {
    pub(super) fn label(self) -> String {
        let value = self.to_possible_value();
        value.and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
    }

    /// The options of stress-ng, if it makes this load.
    pub(super) const fn stress_ng(self) -> Option<&'static str> {
        match self {
            Self::Forks => Some("--fork 4 --vfork 2"),
            Self::Io => Some("--io 2 --hdd 2 --hdd-bytes 128M --iomix 1 --iomix-bytes 64M"),
            Self::Memory => Some("--oomable --vm 1 --vm-bytes 75%"),
            Self::Timers => Some("--timer 2 --timer-freq 20000 --timerfd 2 --timerfd-freq 20000"),
            Self::Idle | Self::Busy | Self::Fifo10 | Self::Fifo50 | Self::Fifo80 | Self::Flood => None,
        }
    }
}

pub(super) fn has_stress_ng() -> bool {
    Path::new(STRESS_NG).is_file()
}

pub(super) enum Load {
    None,
    Busy(Busy),
    Stress(StressNg),
}

pub(super) struct StressNg {
    process: Child,
    /// It writes its files here.
    _files: TempDir,
}

impl Load {
    pub(super) fn start(source: Source, rigs: &[Rig], duration: Duration) -> Result<Self> {
        if let Some(options) = source.stress_ng() {
            return Ok(Self::Stress(StressNg::start(options, duration)?));
        }
        let fifo = |priority| Busy::loops(Some(priority), 1, duration).map(Self::Busy);
        match source {
            Source::Busy => Busy::loops(None, 4, duration).map(Self::Busy),
            Source::Fifo10 => fifo(10),
            Source::Fifo50 => fifo(50),
            Source::Fifo80 => fifo(80),
            Source::Flood => flood(rigs, duration).map(Self::Busy),
            Source::Idle | Source::Forks | Source::Io | Source::Memory | Source::Timers => Ok(Self::None),
        }
    }

    /// Fails if the load has ended already.
    pub(super) fn check(&mut self) -> Result<()> {
        let is_running = match self {
            Self::None => true,
            Self::Busy(busy) => !busy.has_ended(),
            Self::Stress(stress_ng) => stress_ng.process.try_wait()?.is_none(),
        };
        ensure!(is_running, "the load ended early");
        Ok(())
    }
}

/// Returns a corrupted copy of the last heartbeat that the pair's first node received.
fn forged(rig: &Rig) -> Result<Option<Vec<u8>>> {
    let is_received =
        |frame: &Captured| frame.direction == Direction::ToHost && frame.kind.is_any_heartbeat();
    let Some(newest) = rig.cluster.capture(0)?.frames(0, is_received).pop() else { return Ok(None) };
    let flip = |byte: Option<&mut u8>| byte.into_iter().for_each(|byte| *byte ^= 1);
    // With a new sequence number, xbeat cannot reject it as a duplicate.
    if let Some(edited) = frame::edited(&newest.bytes, |payload| flip(payload.get_mut(at::SEQ))) {
        return Ok(Some(edited));
    }
    // VRRP has no UDP payload.
    let mut forged = newest.bytes;
    flip(forged.last_mut());
    Ok(Some(forged))
}

/// Starts a thread that sends forged heartbeats to each pair's first node, round-robin.
fn flood(rigs: &[Rig], duration: Duration) -> Result<Busy> {
    let mut targets = Vec::new();
    for rig in rigs {
        if let Some(forged) = forged(rig)? {
            targets.push((Injector::new(rig.cluster.network(), Port { host: 0, bridge: 0 })?, forged));
        }
    }
    let mut busy = Busy::new(duration);
    busy.spawn(
        || {},
        move || {
            for (injector, frame) in &targets {
                // Full queues are expected in a flood.
                let _ = injector.send(frame);
            }
        },
    )?;
    Ok(busy)
}

impl StressNg {
    fn start(options: &str, duration: Duration) -> Result<Self> {
        let files = TempDir::new()?;
        // choom makes it the first to be killed should memory run out.
        let mut command = Command::new("choom");
        command.args(["-n", "1000", "--", STRESS_NG, "--quiet", "--temp-path"]).arg(files.path());
        command.args(["--timeout", &format!("{}s", duration.as_secs() + 1)]).args(options.split(' '));
        command.current_dir(files.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().context("cannot start choom (package util-linux)")?;
        Ok(Self { process, _files: files })
    }
}

impl Drop for StressNg {
    fn drop(&mut self) {
        // On SIGTERM it also stops its children.
        let _ = kill(Pid::from_raw(self.process.id().cast_signed()), Signal::SIGTERM);
        let _ = self.process.wait();
    }
}
