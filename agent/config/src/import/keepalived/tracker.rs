//! Converts a tracked script, process or interface to a `[[group.check]]`.

use std::path::PathBuf;
use std::time::Duration;

use super::command::{Command, hidden_script, shell};
use super::process::{self, Quorum};
use super::statement::{Statement, seconds};
use crate::import::{Diagnostics, Location};
use crate::services::{self, CheckMode, CheckSettings, OnNodes, Probe, Thresholds};
use crate::shell::shell_word;
use crate::value::show_duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// keepalived gets events for interfaces and processes, so a poll that is slow on a busy host must not fail.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
const WEIGHT_MAX: i32 = 254;

#[derive(Clone, Debug)]
pub(super) struct Tracker {
    /// The line that tracks it.
    pub(super) location: Location,
    pub(super) name: String,
    pub(super) subject: Subject,
    pub(super) weight: Weight,
    interval: Duration,
    timeout: Duration,
    thresholds: Thresholds,
}

#[derive(Clone, Debug)]
pub(super) enum Subject {
    Script(Command),
    Process { running: Probe, missing: Probe },
    Interface,
}

/// The option `weight 5 reverse`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Weight {
    /// With 0, a failing node releases the address even if no other node can take it.
    pub(super) value: i32,
    /// Set if success counts against the node.
    pub(super) is_reversed: bool,
}

impl Weight {
    /// Applies the `weight` option of a line, if it has one.
    fn with_line(self, line: &Statement) -> Self {
        let mut words = line.words.iter().skip_while(|word| *word != "weight").skip(1);
        let value = words.next().and_then(|value| value.parse().ok()).unwrap_or(self.value);
        let is_reversed = match words.next().map(String::as_str) {
            Some("reverse") => true,
            Some("noreverse") => false,
            Some(_) | None => self.is_reversed,
        };
        Self { value: value.clamp(-WEIGHT_MAX, WEIGHT_MAX), is_reversed }
    }

    /// Returns what it adds to the priority of a healthy node.
    pub(super) fn bonus(self) -> i32 {
        if self.is_reversed { -self.value } else { self.value }.max(0)
    }
}

impl Tracker {
    fn new(name: &str, location: &Location, subject: Subject) -> Self {
        Self {
            location: location.clone(),
            name: name.to_owned(),
            subject,
            weight: Weight::default(),
            interval: INTERVAL,
            timeout: POLL_TIMEOUT,
            thresholds: Thresholds { rise: 1, fall: 1 },
        }
    }

    fn from_block(block: &Statement, subject: Subject) -> Self {
        let weight = block
            .block
            .iter()
            .filter(|line| line.key() == "weight")
            .fold(Weight::default(), Weight::with_line);
        Self { weight, ..Self::new(block.value(), &block.location, subject) }
    }

    pub(super) fn from_interface(name: &str, location: &Location) -> Self {
        Self::new(name, location, Subject::Interface)
    }

    pub(super) fn from_script(block: &Statement, command: Command, diagnostics: &mut Diagnostics) -> Self {
        let [interval, timeout] = ["interval", "timeout"].map(|key| {
            let span = seconds(block.find_last(key)?.value())?;
            Some(if span.is_zero() { INTERVAL } else { span })
        });
        let [rise, fall] = ["rise", "fall"].map(|key| {
            block
                .find_last(key)
                .map_or(1, |line| threshold(line.value().parse().unwrap_or(1), line, diagnostics))
        });
        if let Some(line) = block.find("init_fail").filter(|_| rise > 1) {
            let text =
                format!("after a start, xbeat trusts the first success, where keepalived waited for {rise}");
            diagnostics.warning_at(&line.location, text);
        }
        let mut interval = interval.unwrap_or(INTERVAL);
        let timeout = timeout.unwrap_or(interval);
        warn_of_sleep(timeout, &command, diagnostics);
        let mut thresholds = Thresholds { rise, fall };
        // With `fall = 1`, a process check would notice each restart, which keepalived's polls nearly always miss.
        if fall == 1 && matches!(command.built_in_probe(), Some(Probe::Process { .. })) {
            interval /= 2;
            thresholds = Thresholds { rise: (2 * rise - 1).min(Thresholds::MAX), fall: 2 };
        }
        Self { interval, timeout, thresholds, ..Self::from_block(block, Subject::Script(command)) }
    }

    pub(super) fn from_process(
        block: &Statement,
        process: &Statement,
        diagnostics: &mut Diagnostics,
    ) -> Self {
        let quorum = Quorum::read(block, diagnostics);
        let (running, missing) = process::probes(process, block, quorum, diagnostics);
        Self {
            thresholds: process_thresholds(block, quorum, diagnostics),
            ..Self::from_block(block, Subject::Process { running, missing })
        }
    }

    /// Applies a line of `track_script` or a similar block, which may override the weight.
    pub(super) fn tracked_at(self, line: &Statement) -> Self {
        Self { location: line.location.clone(), weight: self.weight.with_line(line), ..self }
    }

    pub(super) const fn is_weighted(&self) -> bool {
        self.weight.value != 0
    }

    /// Returns whether both are scripts, and `other` may run twice during one run of this one.
    pub(super) fn may_outlast(&self, other: &Self) -> bool {
        let are_scripts = self.executed_command().is_some() && other.command().is_some();
        are_scripts && self.name != other.name && self.timeout > other.interval
    }

    pub(super) const fn command(&self) -> Option<&Command> {
        match &self.subject {
            Subject::Script(command) => Some(command),
            Subject::Process { .. } | Subject::Interface => None,
        }
    }

    /// Returns its command, unless a built-in probe replaces that.
    pub(super) fn executed_command(&self) -> Option<&Command> {
        self.command().filter(|command| self.weight.is_reversed || command.built_in_probe().is_none())
    }

    pub(super) fn check(&self) -> CheckSettings {
        let Thresholds { rise, fall } = self.thresholds;
        let amount = u8::try_from(self.weight.value.abs()).ok().filter(|amount| *amount > 0);
        CheckSettings {
            name: Some(match self.subject {
                Subject::Interface => format!("carrier of {}", self.name),
                Subject::Script(_) | Subject::Process { .. } => self.name.clone(),
            }),
            probe: self.probe(),
            interval: self.interval,
            timeout: self.timeout,
            mode: if self.is_weighted() { CheckMode::Prefer } else { CheckMode::Require },
            // The inverted probe fails when the script recovers.
            thresholds: if self.weight.is_reversed {
                Thresholds { rise: fall, fall: rise }
            } else {
                self.thresholds
            },
            weight: amount.map_or_default(services::Weight),
            nodes: OnNodes::All,
        }
    }

    fn probe(&self) -> Probe {
        let carrier = format!("/sys/class/net/{}/carrier", self.name);
        match (&self.subject, self.weight.is_reversed) {
            (Subject::Script(command), false) => command.probe(),
            (Subject::Script(command), true) => Probe::Exec {
                run: PathBuf::from("/bin/sh"),
                arguments: hidden_script(&format!("! {}", command.shell_line())),
                user: command.user.name(),
            },
            (Subject::Process { running, .. }, false) => running.clone(),
            (Subject::Process { missing, .. }, true) => missing.clone(),
            (Subject::Interface, false) => Probe::Exec {
                run: PathBuf::from("/bin/grep"),
                arguments: vec!["-q".to_owned(), "1".to_owned(), carrier],
                user: None,
            },
            (Subject::Interface, true) => shell(format!("! /bin/grep -q 1 {}", shell_word(carrier))),
        }
    }
}

/// Warns about a script that may restart a daemon, and then sleeps until its timeout. keepalived then kills only its
/// process group, but xbeat kills the daemon too.
fn warn_of_sleep(timeout: Duration, command: &Command, diagnostics: &mut Diagnostics) {
    let pause = command.sleep_time();
    if pause >= timeout && command.controls_daemon() {
        let text = format!(
            "{} can sleep beyond its timeout, at which xbeat kills a daemon that it has started: write timeout = \"{}\"",
            command.program(),
            show_duration(timeout.saturating_add(pause))
        );
        diagnostics.warning_at(&command.location, text);
    }
}

/// Limits a number of consecutive results to what a check allows.
fn threshold(count: u128, line: &Statement, diagnostics: &mut Diagnostics) -> u32 {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    if count > Thresholds::MAX {
        let text = format!("`{}` is {} at most: write a longer `interval`", line.key(), Thresholds::MAX);
        diagnostics.warning_at(&line.location, text);
    }
    count.clamp(1, Thresholds::MAX)
}

/// Converts the delays of a `vrrp_track_process`. `fork_delay` applies only when a tracked process forks: a
/// program that is started counts at once.
fn process_thresholds(block: &Statement, quorum: Quorum, diagnostics: &mut Diagnostics) -> Thresholds {
    let lines = ["fork_delay", "terminate_delay"]
        .map(|key| block.block.iter().rfind(|line| [key, "delay"].contains(&line.key())));
    let [fork, exit] = lines.map(|line| line.map_or(1, |line| polls(line, diagnostics)));
    let [fork_line, exit_line] = lines;
    match quorum {
        Quorum { max: Some(0), .. } => Thresholds { rise: exit, fall: 1 },
        Quorum { min: 1, max: None } => Thresholds { rise: 1, fall: exit },
        Quorum { max: None, .. } => {
            if let Some(line) = fork_line {
                diagnostics
                    .note_at(&line.location, "xbeat also waits this long for processes that were not forked");
            }
            Thresholds { rise: fork, fall: exit }
        }
        Quorum { max: Some(_), .. } => {
            if let Some(line) = fork_line.or(exit_line) {
                diagnostics.warning_at(
                    &line.location,
                    "with `quorum_max`, the longer delay applies to every failure and recovery",
                );
            }
            Thresholds { rise: fork.max(exit), fall: fork.max(exit) }
        }
    }
}

/// Returns the number of polls that span the delay of a line.
fn polls(line: &Statement, diagnostics: &mut Diagnostics) -> u32 {
    let delay = seconds(line.value()).unwrap_or_default();
    threshold(delay.as_millis().div_ceil(INTERVAL.as_millis()) + 1, line, diagnostics)
}
