//! `cargo xtask bench services`: measures the downtime of nginx and PostgreSQL after a crash, a switchover or
//! the loss of a machine, with xbeat and other cluster software.

mod client;
mod keepalived;
pub(crate) mod pacemaker;
mod testbed;
mod xbeat;

use std::time::Duration;

use agent_tests::lab::clock;
use anyhow::Result;
use clap::ValueEnum;
use nix::sys::signal::Signal;
use serde_json::Value;

use self::client::{Service, outage_ms};
use self::keepalived::Keepalived;
use self::pacemaker::Pacemaker;
use self::testbed::Testbed;
use self::xbeat::Xbeat;
use crate::failover::phase;
use crate::progress::Progress;
use crate::report::{Report, Summary, Versions, package_versions};
use crate::slow_runs::SlowRuns;

/// Longer than any software needs to start, or to recover a service.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A service has recovered once all requests have succeeded for this long.
const STEADY: Duration = Duration::from_millis(500);
/// Long, because each poll takes CPU time from the system under test.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest monitor interval. Faults are spread evenly over it.
const MONITOR: Duration = Duration::from_secs(1);
/// Consecutive failures after which a software is dropped.
const FAILURES_MAX: usize = 3;

/// Measure the downtime of nginx and PostgreSQL in failovers and switchovers; about an hour
#[derive(clap::Args)]
pub struct Args {
    /// Runs per case
    #[arg(long, value_name = "N", default_value_t = 30)]
    runs: usize,
    #[command(flatten)]
    slow_runs: SlowRuns,
    /// Only these cases
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CASE")]
    case: Vec<Case>,
    /// Only software whose name contains this
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Case {
    /// nginx is killed and restarted on its node
    Restart,
    /// nginx is killed, and the other node serves
    Failover,
    /// A switchover of PostgreSQL with its file system
    Move,
    /// PostgreSQL's node loses its power
    Death,
    /// PostgreSQL's node loses its power, and is fenced before another node serves
    Fence,
    /// The cluster software of PostgreSQL's node is killed, and the node is fenced
    Killed,
    /// The cluster software of PostgreSQL's node hangs, and the node is fenced
    Hung,
    /// PostgreSQL's node is cut off from the network, and fenced
    CutOff,
}

/// A cluster software that runs services.
trait Manager {
    fn label(&self) -> String;
    /// The unit that sends the heartbeats.
    fn unit(&self) -> &'static str;
    fn supports(&self, case: Case) -> bool;
    /// Configures and starts the software on a freshly booted machine.
    fn start(&self, testbed: &Testbed, node: usize, case: Case) -> Result<()>;
    /// Returns whether both nodes are up and no transition is in progress.
    fn is_stable(&self, testbed: &Testbed) -> Result<bool>;
    fn switch_over(&self, testbed: &Testbed, node: usize) -> Result<()>;
    /// Returns whether one run would affect the next, even after [`Manager::clean_up`].
    fn needs_fresh_pair(&self) -> bool {
        false
    }
    /// Makes a node eligible again after a case that it has survived.
    fn clean_up(&self, testbed: &Testbed, node: usize, case: Case) -> Result<()>;
    /// Returns when the software detected the fault: on the other node if the machine died, otherwise on the
    /// node itself.
    fn detected_ns(&self, testbed: &Testbed, node: usize, case: Case, fault_ns: u64) -> Result<Option<u64>>;
}

/// One fault. Times are milliseconds.
struct Run {
    outage: f64,
    detected: Option<f64>,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("services");
    report.note(
        "Milliseconds. downtime: from the fault, or the last good answer after it, to the next good answer. The client asks nginx for a \
         page every 2 ms and PostgreSQL for a session every 10 ms, each time with a new connection. detection: from the fault to \
         the software's first message about it.",
    );
    report.note(
        "Fencing takes one second. \"power loss\" does not wait for fencing, which would be unsafe with a real shared \
         disk. The machines share a kernel, so no file system has to be recovered. keepalived starts no service, so nginx already \
         runs on the other node, as with xbeat's hot standby.",
    );
    report.versions = versions()?;
    let managers: [&dyn Manager; 6] = [
        &Xbeat::Managing,
        &Xbeat::ShortGrace,
        &Xbeat::HotStandby,
        &Pacemaker { monitor: "1s" },
        &Pacemaker { monitor: "100ms" },
        &Keepalived,
    ];
    let cases = if args.case.is_empty() { Case::value_variants() } else { &args.case };
    let all = cases.iter().flat_map(|case| managers.iter().map(move |manager| (*case, *manager)));
    let all: Vec<_> = all
        .filter(|(case, manager)| manager.supports(*case) && manager.label().contains(&args.only))
        .collect();
    let mut progress = Progress::new("services", all.len() * args.runs);
    let mut rows = Vec::new();
    for (case, manager) in all {
        let label = manager.label();
        progress.set_message(format!("{case:?}: {label}"));
        let (runs, failures) = series(manager, case, args, &progress)?;
        let mut row: Vec<Value> = vec![case.title().into(), label.as_str().into(), runs.len().into()];
        row.extend(Summary::from_samples(runs.iter().map(|run| run.outage)).cells(0));
        row.extend(Summary::from_samples(runs.iter().filter_map(|run| run.detected)).cells(1));
        row.push(failures.len().into());
        rows.push(row);
        report.notes.extend(failures.iter().map(|failure| format!("{}: {label}: {failure}", case.title())));
    }
    let columns = ["case", "software", "runs", "downtime", "p99", "max", "detection", "p99", "max", "failed"];
    report.table("Service downtime", &columns, rows);
    Ok(report)
}

impl Case {
    const fn title(self) -> &'static str {
        match self {
            Self::Restart => "nginx killed, restarted in place",
            Self::Failover => "nginx killed, served by the other node",
            Self::Move => "PostgreSQL switchover",
            Self::Death => "PostgreSQL, power loss",
            Self::Fence => "PostgreSQL, power loss, node fenced",
            Self::Killed => "PostgreSQL, cluster software killed, node fenced",
            Self::Hung => "PostgreSQL, cluster software hangs, node fenced",
            Self::CutOff => "PostgreSQL, node partitioned and fenced",
        }
    }

    const fn uses_nginx(self) -> bool {
        matches!(self, Self::Restart | Self::Failover)
    }

    const fn is_fenced(self) -> bool {
        matches!(self, Self::Fence | Self::Killed | Self::Hung | Self::CutOff)
    }

    /// Returns whether a machine dies or is fenced.
    const fn is_fatal(self) -> bool {
        self.is_fenced() || matches!(self, Self::Death)
    }

    const fn service(self) -> Service {
        if self.uses_nginx() { Service::Nginx } else { Service::Postgres }
    }
}

/// Returns the versions of the measured packages.
fn versions() -> Result<Versions> {
    let testbed = Testbed::new(Service::Nginx)?;
    let packages = ["pacemaker", "corosync", "resource-agents", "keepalived", "systemd", "nginx-light"];
    package_versions(testbed.machine(0)?, &packages)
}

/// Runs a case with one software. Returns the runs and the errors.
fn series(
    manager: &dyn Manager,
    case: Case,
    args: &Args,
    progress: &Progress,
) -> Result<(Vec<Run>, Vec<String>)> {
    let mut testbed = None;
    let mut runs = Vec::new();
    let mut failures = Vec::new();
    let mut failures_in_a_row = 0;
    for number in 0..args.runs {
        match attempt(&mut testbed, manager, case, number) {
            Ok(run) => {
                runs.push(run);
                failures_in_a_row = 0;
            }
            Err(error) => {
                // An interrupt looks like a failed wait.
                clock::check_interrupt()?;
                testbed.iter().for_each(Testbed::print_logs);
                eprintln!("{}: {case:?}: {error:#}", manager.label());
                failures.push(format!("run {}: {error:#}", number + 1));
                failures_in_a_row += 1;
                testbed = None;
            }
        }
        progress.step();
        if failures_in_a_row == FAILURES_MAX || args.slow_runs.end(runs.iter().map(|run| run.outage)) {
            break;
        }
    }
    Ok((runs, failures))
}

/// Performs one run, booting the machines first if needed.
fn attempt(slot: &mut Option<Testbed>, manager: &dyn Manager, case: Case, number: usize) -> Result<Run> {
    let testbed = if let Some(testbed) = slot {
        testbed
    } else {
        let testbed = slot.insert(Testbed::new(case.service())?);
        (0..2).try_for_each(|node| manager.start(testbed, node, case))?;
        testbed
    };
    let holder = clock::wait_every(POLL_INTERVAL, "a pair that serves", RECOVERY_TIMEOUT, || {
        Ok(if testbed.client.is_served(STEADY) && manager.is_stable(testbed)? {
            testbed.holder()?
        } else {
            None
        })
    })?;
    let run = measure(testbed, manager, case, holder, phase(number))?;
    if case.is_fatal() || manager.needs_fresh_pair() {
        // The machines share a kernel, so a rebooted one would find the disk in use by the new holder.
        *slot = None;
    } else {
        manager.clean_up(testbed, holder, case)?;
    }
    Ok(run)
}

fn measure(
    testbed: &mut Testbed,
    manager: &dyn Manager,
    case: Case,
    holder: usize,
    phase: f64,
) -> Result<Run> {
    testbed.client.clear();
    clock::pause(STEADY + MONITOR.mul_f64(phase))?;
    let fault_ns = match case {
        Case::Restart | Case::Failover => testbed.machine(holder)?.signal("nginx", Signal::SIGKILL)?,
        Case::Move => {
            let requested_ns = clock::now_ns();
            manager.switch_over(testbed, holder)?;
            requested_ns
        }
        Case::Death | Case::Fence => testbed.cut_power(holder)?,
        Case::Killed => testbed.machine(holder)?.signal(manager.unit(), Signal::SIGKILL)?,
        Case::Hung => testbed.machine(holder)?.signal(manager.unit(), Signal::SIGSTOP)?,
        Case::CutOff => testbed.cut_network(holder)?,
    };
    let next = if case == Case::Restart { holder } else { 1 - holder };
    let outage = clock::wait_every(POLL_INTERVAL, "the service to come back", RECOVERY_TIMEOUT, || {
        let outage = outage_ms(&testbed.client.since(0), fault_ns);
        let is_back = outage > 0.0 && testbed.client.is_served(STEADY) && testbed.holder()? == Some(next);
        Ok(is_back.then_some(outage))
    })?;
    let reporter = if case.is_fatal() { next } else { holder };
    let detected_ns =
        if case == Case::Move { None } else { manager.detected_ns(testbed, reporter, case, fault_ns)? };
    Ok(Run { outage, detected: detected_ns.map(|at_ns| clock::ms_between(fault_ns, at_ns)) })
}
