//! Converts keepalived's tracked scripts, processes and interfaces to `[[group.check]]`, and collects its
//! notify scripts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Reader;
use super::statement::{Include, Statement};
use crate::import::{Diagnostics, Location, program};
use crate::services::{self, CheckMode, CheckSettings, OnNodes, Probe, Thresholds};
use crate::value::is_name_char;

const INTERVAL: Duration = Duration::from_secs(1);
/// With a longer interval, clients would notice the wait for a second failure.
const LONG_INTERVAL: Duration = Duration::from_secs(5);

/// The health checks and notify scripts of an instance or a sync group.
#[derive(Clone, Debug, Default)]
pub(super) struct Tracking {
    checks: Vec<CheckSettings>,
    /// Interfaces that must have a carrier.
    interfaces: Vec<(String, Weight)>,
    notify: Vec<Notify>,
}

/// A `vrrp_script` or `vrrp_track_process`. Each instance may override its weight.
#[derive(Clone, Debug)]
pub(super) struct Tracker {
    check: CheckSettings,
    /// The inverted probe, which passes when the check fails.
    opposite: Probe,
    weight: Weight,
    is_tracked: bool,
    /// Whether the script checks for keepalived itself. It would always fail after the migration, and the
    /// node would never serve.
    checks_keepalived: bool,
}

/// The part of `weight 5 reverse` that affects which node serves.
#[derive(Clone, Copy, Debug)]
struct Weight {
    mode: CheckMode,
    /// The difference in priority between passing and failing, which does not depend on the sign.
    amount: services::Weight,
    /// Whether a passing check counts against the node.
    is_reversed: bool,
}

/// A command that keepalived runs when its state changes.
#[derive(Clone, Debug)]
pub(super) struct Notify {
    pub(super) location: Location,
    /// The states that trigger it.
    pub(super) states: &'static [State],
    pub(super) command: String,
    pub(super) user: Option<String>,
}

/// A state's name in keepalived, and in xbeat's events.
pub(super) type State = (&'static str, &'static str);

const MASTER: State = ("MASTER", "serving");
const BACKUP: State = ("BACKUP", "stopped");
const FAULT: State = ("FAULT", "failed");

/// Parses a number of seconds. Returns `None` if it is not a valid duration.
pub(super) fn seconds(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.parse().ok()?).ok()
}

/// Returns all checks of a file, by name.
pub(super) fn checks(
    statements: &[Statement],
    include: &Include<'_>,
    diagnostics: &mut Diagnostics,
) -> BTreeMap<String, Tracker> {
    let script_user = script_user(statements);
    let mut checks = BTreeMap::new();
    for statement in statements {
        if checks.contains_key(statement.value()) {
            let text = format!(
                "there is a `{}` already, and keepalived ignores this one: so does this import",
                statement.value()
            );
            diagnostics.note_at(&statement.location, text);
            continue;
        }
        let probes = match statement.key() {
            "vrrp_track_process" => statement.find("process").map(|process| processes(process, statement)),
            "vrrp_script" => statement.find_last("script").map(|script| {
                warn_of_stop(script, include, diagnostics);
                commands(script, statement, script_user.clone())
            }),
            _ => continue,
        };
        let Some(probes) = probes else {
            let text = format!("`{}` was not imported: it has no script", statement.words.join(" "));
            diagnostics.error_at(&statement.location, text);
            continue;
        };
        report_thresholds(statement, diagnostics);
        let tracker = Tracker::new(statement, probes);
        if tracker.checks_keepalived {
            let text = format!(
                "`{}` was left out: it checks for keepalived itself, which no longer runs",
                statement.value()
            );
            diagnostics.note_at(&statement.location, text);
        }
        checks.insert(statement.value().to_owned(), tracker);
    }
    checks
}

/// Returns `rise` and `fall` of a script. Where it has none, xbeat's default applies.
fn thresholds(script: &Statement) -> Thresholds {
    let count = |key| Some(script.find(key)?.value().parse::<u32>().ok()?.clamp(1, Thresholds::MAX));
    Thresholds {
        rise: count("rise").unwrap_or(Thresholds::DEFAULT.rise),
        fall: count("fall").unwrap_or(Thresholds::DEFAULT.fall),
    }
}

/// Reports where xbeat counts consecutive results differently, if clients could notice that.
fn report_thresholds(script: &Statement, diagnostics: &mut Diagnostics) {
    for line in ["rise", "fall"].into_iter().filter_map(|key| script.find(key)) {
        if line.value().parse::<u32>().is_ok_and(|count| count > Thresholds::MAX) {
            diagnostics.note_at(
                &line.location,
                format!("`{}` is {} at most: write a longer `interval`", line.key(), Thresholds::MAX),
            );
        }
    }
    let interval = script.find("interval").and_then(|line| Some((line, seconds(line.value())?)));
    if let Some((line, _)) =
        interval.filter(|(_, interval)| script.find("fall").is_none() && *interval > LONG_INTERVAL)
    {
        let text = "keepalived acts on the first failure, and xbeat on the second in a row: write a shorter `interval`, or fall = 1";
        diagnostics.note_at(&line.location, text);
    }
}

/// Returns the probe of a `vrrp_script`, and its inverse.
fn commands(script: &Statement, block: &Statement, script_user: Option<String>) -> (Probe, Probe) {
    let user = block.find("user").map(|line| line.value().to_owned());
    let user = not_root(user.or(script_user));
    let command = script.values().join(" ");
    (probe(&command, user.clone()), opposite(&command, user))
}

fn warn_of_stop(script: &Statement, include: &Include<'_>, diagnostics: &mut Diagnostics) {
    let command = script.value();
    if stops_keepalived(command, include) {
        let text = format!(
            "`{command}` stops keepalived when the service is down: make it exit with 1 instead. Processes that a check starts are killed with it, so add \
             the service to the group"
        );
        diagnostics.error_at(&script.location, text);
    }
}

/// Returns `script_user`, the default user for scripts.
pub(super) fn script_user(statements: &[Statement]) -> Option<String> {
    let mut globals = statements.iter().filter(|statement| statement.key() == "global_defs");
    globals.find_map(|statement| statement.find("script_user")).map(|line| line.value().to_owned())
}

/// Maps root to `None`, since that is the default user.
pub(super) fn not_root(user: Option<String>) -> Option<String> {
    user.filter(|user| user != "root")
}

/// Returns whether a command only checks the process, unit or pid file of keepalived, as
/// `killall -0 keepalived` does.
fn is_keepalived_check(words: &[String]) -> bool {
    let command = words.join(" ");
    let is_simple = !command.contains(['&', '|', ';']);
    let mut parts = command.split(|c: char| !c.is_alphanumeric() && !matches!(c, '.' | '_' | '-' | '/'));
    let names_keepalived =
        parts.any(|part| matches!(basename(part), "keepalived" | "keepalived.service" | "keepalived.pid"));
    is_simple && names_keepalived
}

/// Returns whether a check's script stops keepalived, as many do to force a failover.
fn stops_keepalived(command: &str, include: &Include<'_>) -> bool {
    let program = command.split_whitespace().next().filter(|program| program.starts_with('/'));
    let scripts = program.map(|program| include(Path::new("/"), program)).unwrap_or_default();
    scripts.iter().any(|(_, text)| text.lines().any(is_stop_command))
}

fn is_stop_command(line: &str) -> bool {
    let is_comment = line.trim_start().starts_with('#');
    let stops = line.contains("stop") || line.contains("kill");
    !is_comment && stops && line.contains("keepalived")
}

impl Weight {
    /// Without a weight, a failing node releases the address even if no other node can take it.
    const DEFAULT: Self =
        Self { mode: CheckMode::Require, amount: services::Weight::DEFAULT, is_reversed: false };

    /// Applies the words after `weight`, if there are any.
    fn with_words(self, words: &[String]) -> Self {
        let Some(weight) = words.first() else { return self };
        let amount =
            weight.parse::<i64>().map(|weight| u8::try_from(weight.unsigned_abs()).unwrap_or(u8::MAX));
        let is_reversed = match words.get(1).map(String::as_str) {
            Some("reverse") => true,
            Some("noreverse") => false,
            Some(_) | None => self.is_reversed,
        };
        if amount == Ok(0) {
            return Self { is_reversed, ..Self::DEFAULT };
        }
        Self {
            mode: CheckMode::Prefer,
            amount: amount.map(services::Weight).unwrap_or_default(),
            is_reversed,
        }
    }

    /// Applies the `weight` option of a line in `track_script` or a similar block.
    fn with_override(self, tracked: &Statement) -> Self {
        let at = tracked.words.iter().position(|word| word == "weight");
        self.with_words(at.and_then(|at| tracked.words.get(at + 1..)).unwrap_or_default())
    }
}

impl Tracker {
    fn new(block: &Statement, (probe, opposite): (Probe, Probe)) -> Self {
        let span = |key| block.find(key).and_then(|line| seconds(line.value()));
        // keepalived tracks a process continuously, so it has no interval.
        let interval = span("interval").filter(|_| block.key() == "vrrp_script").unwrap_or(INTERVAL);
        let weight = Weight::DEFAULT.with_words(block.find("weight").map_or(&[], Statement::values));
        let check = CheckSettings {
            name: Some(block.value().to_owned()),
            probe,
            interval,
            timeout: span("timeout").unwrap_or(interval),
            mode: weight.mode,
            thresholds: thresholds(block),
            weight: weight.amount,
            nodes: OnNodes::All,
        };
        let command = block.find("script").or_else(|| block.find("process"));
        let checks_keepalived = command.is_some_and(|line| is_keepalived_check(line.values()));
        Self { check, opposite, weight, is_tracked: false, checks_keepalived }
    }

    /// Returns whether an instance or a sync group uses it.
    pub(super) const fn is_tracked(&self) -> bool {
        self.is_tracked
    }

    /// Marks it as used, and returns its check. Returns `None` if it is left out.
    fn check(&mut self, tracked: &Statement) -> Option<CheckSettings> {
        self.is_tracked = true;
        if self.checks_keepalived {
            return None;
        }
        let Weight { mode, amount: weight, is_reversed } = self.weight.with_override(tracked);
        let probe = if is_reversed { &self.opposite } else { &self.check.probe };
        let Thresholds { rise, fall } = self.check.thresholds;
        // The inverted probe fails when the script recovers, so `rise` and `fall` swap.
        let thresholds =
            if is_reversed { Thresholds { rise: fall, fall: rise } } else { self.check.thresholds };
        Some(CheckSettings { mode, probe: probe.clone(), thresholds, weight, ..self.check.clone() })
    }
}

/// Returns a probe that passes while the process count is within `quorum` and `quorum_max`, and its inverse.
fn processes(process: &Statement, block: &Statement) -> (Probe, Probe) {
    let has = |key| block.find(key).is_some();
    let limit = |key| block.find(key).and_then(|line| line.value().parse::<u16>().ok());
    let name = basename(process.value());
    let is_whole_command = process.values().len() > 1 || has("full_command") || has("param_match");
    let (pattern, running) = if is_whole_command {
        let is_beginning = block.find("param_match").is_some_and(|line| !line.value().is_empty());
        let pattern =
            format!("-f '^{}{}'", literal(&process.values().join(" ")), if is_beginning { "" } else { "$" });
        let running = shell(format!("pgrep {pattern}"), None);
        (pattern, running)
    } else {
        (format!("-x {name}"), Probe::Process { name: name.to_owned() })
    };
    let none_runs = shell(format!("! pgrep {pattern}"), None);
    match (limit("quorum").unwrap_or(1), limit("quorum_max")) {
        (_, Some(0)) => (none_runs, running),
        (0 | 1, None) => (running, none_runs),
        (min, max) => {
            let max = max.map_or_else(String::new, |max| format!(" && [ $n -le {max} ]"));
            let count = format!("n=$(pgrep -c {pattern}); [ $n -ge {min} ]{max}");
            let opposite = opposite(&count, None);
            (shell(count, None), opposite)
        }
    }
}

/// Returns a pattern that matches the text. Characters that are special to `pgrep` or the shell become dots.
fn literal(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_alphanumeric() || matches!(c, ' ' | '/' | '-' | '_') { c } else { '.' })
        .collect()
}

fn shell(command: String, user: Option<String>) -> Probe {
    // Only bash supports /dev/tcp.
    let shell = if command.contains("/dev/tcp/") { "/bin/bash" } else { "/bin/sh" };
    Probe::Exec { run: PathBuf::from(shell), arguments: vec!["-c".to_owned(), command], user }
}

/// Returns a probe that passes when the command fails.
fn opposite(command: &str, user: Option<String>) -> Probe {
    let is_simple = !command.contains(['&', '|', ';']);
    shell(if is_simple { format!("! {command}") } else { format!("! {{ {command}; }}") }, user)
}

/// Converts a command to a probe. Common process and TCP checks become built-in probes.
fn probe(command: &str, user: Option<String>) -> Probe {
    let words: Vec<&str> = command.split_whitespace().collect();
    if let [program, options @ .., name] = words.as_slice()
        && matches!(
            (basename(program), options),
            ("killall", ["-0"]) | ("pidof", [] | ["-x"]) | ("pgrep", ["-x"])
        )
    {
        return Probe::Process { name: basename(name).to_owned() };
    }
    // The shell idiom for a TCP connection test.
    let socket = command
        .trim_start_matches(['<', ' '])
        .strip_prefix("/dev/tcp/")
        .and_then(|socket| socket.split_once('/'));
    if let Some((address, port)) = socket
        && let (Ok(address), Ok(port)) = (address.parse(), port.parse())
    {
        return Probe::Tcp { address: std::net::SocketAddr::new(address, port) };
    }
    let (run, arguments) = program::command(command);
    Probe::Exec { run, arguments, user }
}

fn basename(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

impl Reader<'_> {
    /// Applies a `track_*` or `notify*` line of an instance or a sync group, or reports it as invalid.
    pub(super) fn apply_tracking(&mut self, tracking: &mut Tracking, line: &Statement) {
        match line.key() {
            "track_script" | "track_process" => {
                for tracked in &line.block {
                    match self.checks.get_mut(tracked.key()) {
                        Some(tracker) => tracking.checks.extend(tracker.check(tracked)),
                        None => self.diagnostics.error_at(
                            &tracked.location,
                            format!("`{}` was not imported: no vrrp_script has this name", tracked.key()),
                        ),
                    }
                }
            }
            "track_interface" if line.block.is_empty() => {
                let text = format!(
                    "`track_interface` needs a block: write `track_interface {{ {} }}`",
                    line.values().join(" ")
                );
                self.diagnostics.error_at(&line.location, text);
            }
            "track_interface" => {
                let interface =
                    |tracked: &Statement| (tracked.key().to_owned(), Weight::DEFAULT.with_override(tracked));
                tracking.interfaces.extend(line.block.iter().map(interface));
            }
            "notify_master" => self.notify(&[MASTER], line, tracking),
            "notify_backup" => self.notify(&[BACKUP], line, tracking),
            "notify_fault" => self.notify(&[FAULT], line, tracking),
            "notify" => self.notify(&[MASTER, BACKUP, FAULT], line, tracking),
            _ => {}
        }
    }

    fn notify(&mut self, states: &'static [State], line: &Statement, tracking: &mut Tracking) {
        if tracking.notify.iter().any(|known| known.states == states) {
            let text = format!("keepalived runs only the first `{}`, so this one was left out", line.key());
            return self.diagnostics.note_at(&line.location, text);
        }
        if line.key() == "notify_backup" {
            let text =
                "keepalived also ran this when it started; now it runs only when the group leaves this node";
            self.diagnostics.note_at(&line.location, text);
        }
        let own = line.values().get(1);
        if own.is_some_and(|user| !user.chars().all(is_name_char)) {
            let text = format!(
                "`{}` takes one program, and after it only the name of a user: have one script run everything",
                line.key()
            );
            self.diagnostics.error_at(&line.location, text);
        }
        let user = own.filter(|user| user.chars().all(is_name_char)).or(self.script_user.as_ref()).cloned();
        tracking.notify.push(Notify {
            location: line.location.clone(),
            states,
            command: line.value().to_owned(),
            user: not_root(user),
        });
    }
}

impl Tracking {
    pub(super) fn notify(&self) -> &[Notify] {
        &self.notify
    }

    /// Returns the mode of a `vrrp_script`, if it runs as a program.
    pub(super) fn mode(&self, script: &str) -> Option<CheckMode> {
        let is_script = |check: &&CheckSettings| {
            check.name.as_deref() == Some(script) && matches!(check.probe, Probe::Exec { .. })
        };
        self.checks.iter().find(is_script).map(|check| check.mode)
    }

    pub(super) fn remove_check(&mut self, script: &str) {
        self.checks.retain(|check| check.name.as_deref() != Some(script));
    }

    /// Returns all checks. The interfaces of the group's virtual IPs need none, because xbeat already
    /// monitors their carrier.
    pub(super) fn checks(&self, vip_interfaces: &[&str]) -> impl Iterator<Item = CheckSettings> {
        let others =
            self.interfaces.iter().filter(|(interface, _)| !vip_interfaces.contains(&interface.as_str()));
        self.checks.iter().cloned().chain(others.map(|(interface, weight)| carrier(interface, *weight)))
    }
}

/// Returns a check for the carrier of an interface.
fn carrier(interface: &str, Weight { mode, amount, is_reversed }: Weight) -> CheckSettings {
    let command = format!("/bin/grep -q 1 /sys/class/net/{interface}/carrier");
    let probe = if is_reversed { opposite(&command, None) } else { probe(&command, None) };
    let name = Some(format!("carrier of {interface}"));
    CheckSettings {
        name,
        probe,
        interval: INTERVAL,
        timeout: INTERVAL,
        mode,
        thresholds: Thresholds::DEFAULT,
        weight: amount,
        nodes: OnNodes::All,
    }
}
