//! `xbeat doctor`: checks that this machine meets the agent's requirements, and suggests fixes.
//!
//! Each topic has a module that first collects plain facts and then evaluates them, so that tests can
//! simulate any machine. Collecting has no side effects: it attaches no eBPF program, and opens no device
//! that opening would activate.

mod agent;
mod bgp;
mod boot;
mod compare;
mod devices;
mod dnat;
mod executor;
mod firewall;
mod interfaces;
mod kernel;
mod multicast;
mod privileges;
mod probe_ports;
mod return_routes;
mod system;
#[cfg(test)]
mod tests;
mod timing;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;

use agent_api::sentence::Sentence;
use agent_config::reader;
use agent_daemon::run::preflight;
use agent_kernel::cgroup::Cgroup;
use agent_kernel::connections::Tickler;
use agent_kernel::sched;
use serde::Serialize;

use crate::check::diagnostic::Diagnostic;
use crate::check::machine;
use crate::print::{self, Exit, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    Ok,
    /// The agent works, but with reduced performance or safety.
    Warn,
    /// The agent cannot work.
    Fail,
}

/// One line of the report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    check: &'static str,
    status: Verdict,
    what: String,
    /// The remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<String>,
}

#[derive(Debug, Serialize)]
struct Report {
    /// The worst of the findings.
    status: Verdict,
    findings: Vec<Finding>,
}

impl Report {
    fn add(&mut self, check: &'static str, status: Verdict, what: String, advice: Option<String>) {
        self.status = self.status.max(status);
        self.findings.push(Finding { check, status, what, advice });
    }

    fn ok(&mut self, check: &'static str, what: impl Into<String>) {
        self.add(check, Verdict::Ok, what.into(), None);
    }

    /// Adds advice about something that works as it is.
    fn suggest(&mut self, check: &'static str, what: String, advice: String) {
        self.add(check, Verdict::Ok, what, Some(advice));
    }

    fn warn(&mut self, check: &'static str, what: impl Into<Sentence>, advice: impl Into<Sentence>) {
        self.add(check, Verdict::Warn, what.into().into(), Some(advice.into().into()));
    }

    fn fail(&mut self, check: &'static str, what: impl Into<Sentence>, advice: impl Into<Sentence>) {
        self.add(check, Verdict::Fail, what.into().into(), Some(advice.into().into()));
    }
}

/// The facts collected from the machine. Those that could not be read are `None` or empty.
#[derive(Clone, Debug, Default)]
struct Facts {
    configuration: agent::Configuration,
    agent: agent::Agent,
    kernel: kernel::Kernel,
    privileges: privileges::Privileges,
    clock: timing::Clock,
    processors: timing::Processors,
    /// RLIMIT_MEMLOCK in bytes, `None` if it does not bind this process.
    memlock: Option<u64>,
    scheduling: timing::Scheduling,
    bpffs: kernel::Bpffs,
    interfaces: Vec<interfaces::Interface>,
    firewall: firewall::Firewall,
    blocked_multicast: BTreeSet<multicast::Blocked>,
    /// The virtual IPs to which a DNAT rule may apply.
    translated: BTreeSet<IpAddr>,
    /// See [`machine::conflicts`].
    conflicts: Vec<(&'static str, Diagnostic)>,
    /// Link ports that another process has bound.
    taken_ports: Vec<u16>,
    /// A link port that this user may not bind.
    refused_port: Option<u16>,
    /// Set if there is no cgroup v2, which the eBPF program that tracks client connections needs.
    lacks_cgroup2: bool,
    /// The error from opening the sockets that reset client connections.
    tickler_error: Option<String>,
    probe_ports: Vec<probe_ports::ProbePort>,
    pings: firewall::PingSockets,
    bgp: bgp::Bgp,
    return_routes: Vec<return_routes::ReturnRoute>,
    keys: Option<Result<usize, agent::KeysError>>,
    state_dir: Option<Result<(), agent::StateDirError>>,
    watchdog: Option<devices::Watchdog>,
    executor: Option<executor::Executor>,
    /// The result of `systemctl is-enabled` for the agent's unit.
    boot: Option<String>,
    serial: Vec<devices::SerialLine>,
    /// Findings about the services, checks, hooks and programs, if any are configured.
    services: Option<machine::Findings>,
    uncompared: Vec<compare::Suggestion>,
}

/// Returns whether another process has bound this UDP port on any address.
fn is_port_in_use(port: u16) -> bool {
    let bound = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

impl Facts {
    fn collect(path: &Path, socket: Option<&Path>) -> Self {
        let mut facts = Self {
            kernel: kernel::read(),
            privileges: privileges::try_out(),
            clock: timing::clock(),
            processors: timing::processors(),
            memlock: sched::lift_memlock_limit(),
            ..Self::default()
        };
        let settings = match agent_config::load(path) {
            Ok((settings, warnings)) => {
                facts.configuration = agent::Configuration::valid(path, &settings, warnings.len());
                settings
            }
            Err(errors) => {
                facts.configuration = agent::Configuration::invalid(path, &errors);
                return facts;
            }
        };
        facts.scheduling = timing::scheduling(&settings);
        facts.bpffs = kernel::bpffs(&settings.runtime.bpffs);
        facts.agent = agent::query(socket.unwrap_or(&settings.control_socket));
        facts.interfaces = interfaces::read(&settings);
        let ruleset = firewall::nft_rules();
        facts.firewall = firewall::read(&ruleset, &facts.configuration.ports);
        let ruleset = ruleset.unwrap_or_default();
        facts.blocked_multicast = multicast::find_blocked(&ruleset, &settings);
        facts.translated = dnat::find_translated(&ruleset, &settings);
        facts.conflicts = machine::conflicts(&settings);
        let ports = facts.configuration.ports.iter().copied();
        facts.refused_port = preflight::refused_port(&settings);
        facts.taken_ports = ports.filter(|port| !facts.agent.is_running() && is_port_in_use(*port)).collect();
        facts.tickler_error = Tickler::open().err().map(|error| error.to_string());
        facts.lacks_cgroup2 = Cgroup::from_name("/").is_err();
        let socket = socket.unwrap_or(&settings.control_socket);
        let status = facts.agent.is_running().then(|| agent::status(socket).ok()).flatten();
        facts.probe_ports = probe_ports::read(&settings, &facts.agent, status.as_ref());
        facts.pings = firewall::ping_sockets(&settings);
        facts.bgp = bgp::read(&settings, status);
        facts.return_routes = return_routes::read(&settings);
        facts.keys = Some(agent::count_keys(&settings));
        facts.state_dir = Some(agent::state_dir(&settings));
        let fences = settings.watchdog_fences.is_some();
        facts.watchdog = settings.watchdog.as_deref().map(|device| devices::watchdog(device, fences));
        facts.serial = devices::serial(&settings);
        facts.executor = executor::read(&settings);
        facts.uncompared = compare::read(&settings);
        facts.boot = boot::read(path);
        facts.services = settings
            .needs_executor()
            .then(|| machine::check(&reader::read_file(path).unwrap_or_default(), &settings));
        facts
    }

    /// Evaluates the facts, in the order in which an operator would troubleshoot.
    fn evaluate(&self) -> Report {
        let mut report = Report { status: Verdict::Ok, findings: Vec::new() };
        self.configuration.evaluate(&mut report);
        self.kernel.evaluate(&self.configuration, &mut report);
        let is_witness = self.configuration.witness_deadtime.is_some();
        if is_witness {
            privileges::evaluate_witness(self.refused_port, &mut report);
        } else {
            privileges::evaluate(self, &mut report);
        }
        self.clock.evaluate(&mut report);
        self.processors.evaluate(&mut report);
        if !self.configuration.errors.is_empty() {
            // The rest depends on the configuration.
            return report;
        }
        self.scheduling.evaluate(&self.configuration, &mut report);
        if self.configuration.realtime && !is_witness {
            timing::evaluate_memlock(self.memlock, &mut report);
        }
        if !is_witness {
            self.bpffs.evaluate(&self.agent, &self.kernel.programs, &mut report);
        }
        self.agent.evaluate(self.configuration.has_vips, &mut report);
        for interface in &self.interfaces {
            interface.evaluate(self, &mut report);
        }
        for interface in &self.interfaces {
            interface.evaluate_managers(&mut report);
        }
        self.bgp.evaluate(&mut report);
        self.return_routes.iter().for_each(|route| route.evaluate(&mut report));
        for port in &self.taken_ports {
            let what = format!("UDP port {port} is in use by another process, so no heartbeat can be sent");
            report.fail("port", what, format!("see which one: ss -ulnp sport = {port}"));
        }
        self.firewall.evaluate(&self.configuration.ports, &mut report);
        self.blocked_multicast.iter().for_each(|blocked| blocked.evaluate(&mut report));
        dnat::evaluate(&self.translated, &mut report);
        self.conflicts.iter().for_each(|(check, found)| report.warn(check, &found.message, &found.remedy));
        if self.configuration.resets_connections {
            firewall::evaluate_connections(self, &mut report);
        }
        self.probe_ports.iter().for_each(|port| port.evaluate(&self.agent, &mut report));
        firewall::evaluate_pings(&self.pings, &mut report);
        agent::evaluate_files(self, &mut report);
        if let Some(watchdog) = &self.watchdog {
            watchdog.evaluate(&self.agent, &mut report);
        }
        for line in &self.serial {
            line.evaluate(&mut report);
        }
        if let Some(state) = &self.boot {
            boot::evaluate(state, &mut report);
        }
        if let Some(executor) = self.executor {
            executor.evaluate(&self.agent, &mut report);
        }
        if let Some(machine::Findings { errors, warnings, .. }) = &self.services {
            errors.iter().for_each(|finding| report.fail("services", &finding.message, &finding.help));
            warnings.iter().for_each(|finding| report.warn("services", &finding.message, &finding.help));
            if errors.is_empty() && warnings.is_empty() {
                report.ok("services", "this machine has what they need");
            }
        }
        self.uncompared.iter().for_each(|suggestion| suggestion.evaluate(&mut report));
        report
    }
}

pub(super) fn doctor(config: &Path, socket: Option<&Path>, json: bool) -> Result<Exit, Failure> {
    let report = Facts::collect(config, socket).evaluate();
    let text = if json { serde_json::to_string(&report)? + "\n" } else { table(&report) };
    print::out(&text)?;
    Ok(if report.status == Verdict::Fail { Exit::Failed } else { Exit::Done })
}

fn table(report: &Report) -> String {
    let width = report.findings.iter().map(|finding| finding.check.len()).max().unwrap_or(0);
    let mut text = String::new();
    for Finding { check, status, what, advice } in &report.findings {
        let word = match status {
            Verdict::Ok => "ok  ",
            Verdict::Warn => "warn",
            Verdict::Fail => "FAIL",
        };
        text += &format!("{word}  {check:<width$}  {what}\n");
        if let Some(advice) = advice {
            text += &format!("      {:<width$}  -> {advice}\n", "");
        }
    }
    let warnings = format_count(report, Verdict::Warn, "warning");
    let failures = format_count(report, Verdict::Fail, "failure");
    text += &match report.status {
        Verdict::Ok => "All checks passed\n".to_owned(),
        Verdict::Warn => format!("The agent works here; {warnings}\n"),
        Verdict::Fail => format!("The agent does not work here as configured: {failures}, {warnings}\n"),
    };
    text
}

/// Formats the number of findings with a verdict, such as "2 warnings".
fn format_count(report: &Report, verdict: Verdict, noun: &str) -> String {
    let count = report.findings.iter().filter(|finding| finding.status == verdict).count();
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
