//! Load generators for the machine. Each stops after its duration, or when dropped.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::busy::Busy;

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
            Self::Idle | Self::Busy | Self::Fifo10 | Self::Fifo50 | Self::Fifo80 => None,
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
    pub(super) fn start(source: Source, duration: Duration) -> Result<Self> {
        if let Some(options) = source.stress_ng() {
            return Ok(Self::Stress(StressNg::start(options, duration)?));
        }
        let fifo = |priority| Busy::loops(Some(priority), 1, duration).map(Self::Busy);
        match source {
            Source::Busy => Busy::loops(None, 4, duration).map(Self::Busy),
            Source::Fifo10 => fifo(10),
            Source::Fifo50 => fifo(50),
            Source::Fifo80 => fifo(80),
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
