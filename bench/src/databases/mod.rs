//! `cargo xtask bench databases`: measures write downtime and lost acknowledged rows when a replicated
//! database fails over or switches over. Compares xbeat with Patroni for PostgreSQL, and with Galera for
//! MariaDB.

mod galera;
mod patroni;
mod recovery;
mod xbeat;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::clock;
use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::mariadb::{self, Server};
use agent_tests::lab::postgresql::{self, ADDRESS, Writers};
use agent_tests::lab::replicated::Kind;
use agent_tests::lab::systemd::Systemd;
use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;
use serde_json::Value;

use self::galera::Galera;
use self::patroni::Patroni;
use crate::progress::Progress;
use crate::report::{Report, Summary, Versions, package_versions, rounded};
use crate::slow_runs::SlowRuns;

/// Longer than any software needs to serve again and to rejoin the old primary.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
/// Long, because each poll takes CPU time from the system under test.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which clients write before a fault.
const WARMUP: Duration = Duration::from_secs(2);
/// Time for which a node stays isolated or hung after the failover.
const DOWNTIME: Duration = Duration::from_secs(3);
/// A node gives way only once in ten minutes, so every second such run must start a new cluster.
const NO_RECOVERY_RUNS_MAX: usize = 6;

/// Measure write downtime and data loss when a database primary fails; about an hour
#[derive(clap::Args)]
pub struct Args {
    #[arg(long, value_enum, default_value_t = Database::Postgresql)]
    database: Database,
    /// Runs per fault with xbeat
    #[arg(long, value_name = "N", default_value_t = 5)]
    runs: usize,
    #[command(flatten)]
    slow_runs: SlowRuns,
    /// Also measure this xbeat binary, such as the last release; the runs of the two alternate
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Runs per fault with Patroni, which takes a minute for each
    #[arg(long, value_name = "N", default_value_t = 2)]
    patroni_runs: usize,
    /// Runs per fault with Galera
    #[arg(long, value_name = "N", default_value_t = 5)]
    galera_runs: usize,
    /// Number of switchovers
    #[arg(long, value_name = "N", default_value_t = 10)]
    moves: usize,
    /// Megabytes of other rows to write before the first fault
    #[arg(long, value_name = "MB", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1000))]
    megabytes: u32,
    /// Only these faults
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT")]
    fault: Vec<Fault>,
    /// Whether commits wait for the replica
    #[arg(long, value_delimiter = ',', value_name = "BOOL", default_values_t = [true, false])]
    synchronous: Vec<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Database {
    Postgresql,
    Mariadb,
    /// MySQL 8.4
    Mysql,
    Mysql9,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Fault {
    /// The primary's machine loses its power
    Power,
    /// The primary's machine is isolated from the other nodes, but not from clients
    Cut,
    /// All processes on the primary's machine are frozen
    Hang,
    /// Only the primary's server is killed
    Killed,
    /// The operator requests a switchover
    Move,
    /// The replica's machine loses its power
    Replica,
    /// Both machines lose their power, and the replica's boots at once; only for MariaDB and MySQL under xbeat
    Both,
    /// One backend is killed, with 1 GB of WAL to recover, with and without recovery_timeout; only for synchronous PostgreSQL under xbeat
    Recovery,
}

/// Cluster software that manages a primary and a replica.
trait Manager {
    fn machines(&mut self) -> &mut Machines;
    /// Boots a powered-off machine and starts its services.
    fn boot(&mut self, node: usize) -> Result<()>;
    /// Returns the node that clients reach, once the other node replicates from it.
    fn healthy_primary(&self) -> Result<Option<usize>>;
    /// Returns whether clients reach this node's server.
    fn serves(&self, node: usize) -> Result<bool>;
    fn switch_over_to(&self, node: usize) -> Result<()>;
    /// Resets failure counts, so that repeated kills do not penalize a node.
    fn clear_failures(&self) -> Result<()> {
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Software {
    Xbeat(Variant),
    Patroni(Timeouts),
    Galera,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Variant {
    Current,
    /// The binary of `--baseline`.
    Baseline,
    /// The current binary with `recovery_timeout = "1s"`.
    RecoveryTimeout,
    /// The current binary with `recovery_timeout = "100ms"`, which promotes instead of restarting.
    NoRecovery,
}

/// Patroni's failure detection timeouts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Timeouts {
    Default,
    /// The shortest that Patroni allows.
    Shortest,
}

/// The results of one software's clusters for all faults.
#[derive(Default)]
struct Series {
    rows: Vec<Vec<Value>>,
    versions: Versions,
    failure: Option<String>,
}

/// The result of one fault.
struct Run {
    /// Write downtime.
    downtime: Duration,
    lost: usize,
    /// Time from the end of the fault until both nodes are in sync.
    recovery: Duration,
}

impl Run {
    fn downtime_ms(&self) -> f64 {
        self.downtime.as_secs_f64() * 1e3
    }
}

impl fmt::Display for Run {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { downtime, lost, recovery } = self;
        write!(formatter, "no writes for {downtime:.1?}, {lost} rows lost, rejoined after {recovery:.1?}")
    }
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("databases");
    report.note(
        "downtime: the longest time in which no new connection had a row acknowledged, in milliseconds. lost rows: acknowledged rows that \
         are missing. rejoin: seconds from when the machine is up or reachable again until the primary has a replica; if no machine was down, from the fault. One client \
         writes a row every 30 ms, each on a new connection with a timeout of a second. Another writes as fast as it can.",
    );
    let faults = if args.fault.is_empty() { Fault::value_variants() } else { &args.fault };
    let rounds = args.database.rounds();
    let mut progress = Progress::new("databases", args.synchronous.len() * rounds.len());
    let mut rows = Vec::new();
    for clusters in rounds {
        for &synchronous in &args.synchronous {
            progress.set_message(format!("{}, synchronous = {synchronous}", clusters[0].label()));
            let outcomes: Vec<Result<Series>> = thread::scope(|scope| {
                let start = |software: &Software| {
                    let software = *software;
                    scope.spawn(move || series(software, synchronous, faults, args))
                };
                let threads: Vec<_> = clusters.iter().map(start).collect();
                let joined = threads.into_iter().map(thread::ScopedJoinHandle::join);
                joined
                    .map(|outcome| outcome.unwrap_or_else(|_| bail!("a cluster's thread panicked")))
                    .collect()
            });
            for outcome in outcomes {
                let outcome = outcome?;
                rows.extend(outcome.rows);
                report.versions.extend(outcome.versions);
                report.failures.extend(outcome.failure);
            }
            progress.step();
        }
    }
    rows.sort_by_key(|row| faults.iter().position(|fault| row[0] == fault.title()));
    let columns = [
        "fault",
        "software",
        "synchronous",
        "runs",
        "downtime",
        "p99",
        "max",
        "lost rows",
        "rejoin, s",
        "max",
    ];
    report.table(format!("{}: write downtime and data loss", args.database.name()), &columns, rows);
    Ok(report)
}

impl Args {
    fn runs(&self, software: Software, fault: Fault) -> usize {
        let runs = match software {
            Software::Xbeat(Variant::Baseline) if self.baseline.is_none() => 0,
            Software::Xbeat(Variant::RecoveryTimeout) if fault != Fault::Recovery => 0,
            Software::Xbeat(Variant::NoRecovery)
                if fault != Fault::Killed || self.database != Database::Mariadb =>
            {
                0
            }
            Software::Xbeat(Variant::NoRecovery) => self.runs.min(NO_RECOVERY_RUNS_MAX),
            Software::Xbeat(_) => self.runs,
            Software::Patroni(_) => self.patroni_runs,
            Software::Galera => self.galera_runs,
        };
        let is_xbeat = matches!(software, Software::Xbeat(_));
        let is_postgresql = self.database == Database::Postgresql;
        match fault {
            Fault::Move => runs.min(1) * self.moves,
            Fault::Both if !is_xbeat || is_postgresql => 0,
            Fault::Recovery if !is_xbeat || !is_postgresql => 0,
            Fault::Power
            | Fault::Cut
            | Fault::Hang
            | Fault::Killed
            | Fault::Replica
            | Fault::Both
            | Fault::Recovery => runs,
        }
    }

    fn program(&self, variant: Variant) -> Result<PathBuf> {
        match variant {
            Variant::Current | Variant::RecoveryTimeout | Variant::NoRecovery => xbeat_binary(),
            Variant::Baseline => self.baseline.clone().context("there is no baseline"),
        }
    }
}

impl Database {
    /// Returns batches of clusters that run concurrently; Patroni is idle most of the time.
    const fn rounds(self) -> &'static [&'static [Software]] {
        const XBEAT: &[Software] = &[Software::Xbeat(Variant::Current)];
        match self {
            Self::Postgresql => {
                &[XBEAT, &[Software::Patroni(Timeouts::Default), Software::Patroni(Timeouts::Shortest)]]
            }
            Self::Mariadb => &[XBEAT, &[Software::Galera]],
            Self::Mysql | Self::Mysql9 => &[XBEAT],
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Postgresql => "PostgreSQL",
            Self::Mariadb => "MariaDB",
            Self::Mysql | Self::Mysql9 => "MySQL",
        }
    }

    /// Returns the version of the running server, without the packager's suffix.
    fn version(self, machine: &Systemd) -> Result<String> {
        let version = match self.server() {
            None => postgresql::query(machine, "SHOW server_version")?,
            Some(_) => mariadb::query(machine, "SELECT VERSION()")?,
        };
        Ok(version.split([' ', '-']).next().unwrap_or_default().to_owned())
    }

    /// `None` for PostgreSQL.
    const fn server(self) -> Option<Server> {
        match self {
            Self::Postgresql => None,
            Self::Mariadb => Some(Server::Mariadb),
            Self::Mysql => Some(Server::Mysql("8.4")),
            Self::Mysql9 => Some(Server::Mysql("9")),
        }
    }

    /// The name of the server's process.
    const fn process(self) -> &'static str {
        match self {
            Self::Postgresql => "postgres",
            Self::Mariadb => "mariadbd",
            Self::Mysql | Self::Mysql9 => "mysqld",
        }
    }

    fn writers(self, machines: &Machines) -> Result<Writers> {
        let protocol =
            self.server().map_or(postgresql::Database::Postgresql, |_| postgresql::Database::Mariadb);
        Writers::start_with(protocol, machines.client()?, ADDRESS, 1).map(Writers::always_fast)
    }

    fn fill(self, machine: &Systemd, megabytes: u32) -> Result<()> {
        match self.server() {
            None => postgresql::query(machine, &Kind::POSTGRESQL.ballast(0, megabytes, 0)).map(drop),
            Some(server) => mariadb::query(
                machine,
                &format!("USE shop; {}", Kind::Mariadb(server).ballast(0, megabytes, 0)),
            )
            .map(drop),
        }
    }

    /// Returns the numbers of all rows on a machine.
    fn numbers(self, machine: &Systemd) -> Result<BTreeSet<i64>> {
        if self == Self::Postgresql { postgresql::numbers(machine) } else { mariadb::numbers(machine) }
    }
}

impl Software {
    const fn label(self) -> &'static str {
        match self {
            Self::Xbeat(Variant::Current) => "xbeat",
            Self::Xbeat(Variant::Baseline) => "xbeat, baseline",
            Self::Xbeat(Variant::RecoveryTimeout) => "xbeat, recovery_timeout 1s",
            Self::Xbeat(Variant::NoRecovery) => "xbeat, recovery_timeout 100ms",
            Self::Patroni(Timeouts::Default) => "Patroni",
            Self::Patroni(Timeouts::Shortest) => "Patroni, shortest timeouts",
            Self::Galera => "Galera, shortest timeouts",
        }
    }

    fn versions(self, database: Database, machine: &Systemd) -> Result<Versions> {
        let mut versions = match self {
            Self::Xbeat(_) => Versions::new(),
            Self::Patroni(_) => package_versions(machine, &["patroni", "vip-manager", "etcd-server"])?,
            Self::Galera => package_versions(machine, &["galera-4", "keepalived"])?,
        };
        versions.insert(database.name().to_lowercase(), database.version(machine)?);
        Ok(versions)
    }

    /// Returns the variants whose runs alternate, so that a change in the machine's speed affects all alike.
    fn variants(self) -> Vec<Self> {
        match self {
            Self::Xbeat(_) => {
                [Variant::Current, Variant::RecoveryTimeout, Variant::NoRecovery, Variant::Baseline]
                    .map(Self::Xbeat)
                    .into()
            }
            Self::Patroni(_) | Self::Galera => vec![self],
        }
    }

    fn start(self, args: &Args, synchronous: bool) -> Result<Box<dyn Manager>> {
        Ok(match self {
            Self::Xbeat(Variant::NoRecovery) => Box::new(xbeat::start_mariadb_without_recovery()?),
            Self::Xbeat(variant) => {
                xbeat::start(&args.program(variant)?, args.database.server(), synchronous)?
            }
            Self::Galera => Box::new(Galera::start()?),
            Self::Patroni(timeouts) => Box::new(Patroni::start(synchronous, timeouts)?),
        })
    }
}

impl Fault {
    const fn title(self) -> &'static str {
        match self {
            Self::Power => "primary loses power",
            Self::Cut => "primary is partitioned",
            Self::Hang => "primary hangs",
            Self::Killed => "server process is killed",
            Self::Move => "switchover",
            Self::Replica => "replica loses power",
            Self::Both => "both lose power, replica boots",
            Self::Recovery => "backend is killed, 1 GB of WAL",
        }
    }
}

fn row(software: Software, synchronous: bool, fault: Fault, runs: &[Run]) -> Vec<Value> {
    let mut row: Vec<Value> = vec![
        fault.title().into(),
        software.label().into(),
        if synchronous { "yes" } else { "no" }.into(),
        runs.len().into(),
    ];
    row.extend(Summary::from_samples(runs.iter().map(Run::downtime_ms)).cells(0));
    row.push(runs.iter().map(|run| run.lost).sum::<usize>().into());
    let recovery = Summary::from_samples(runs.iter().map(|run| run.recovery.as_secs_f64()));
    row.extend([rounded(recovery.median, 1), rounded(recovery.max, 1)]);
    row
}

/// Runs all faults. Stops at the first failed run, which leaves the nodes in an unknown state.
fn series(software: Software, synchronous: bool, faults: &[Fault], args: &Args) -> Result<Series> {
    let mut series = Series::default();
    // Galera is always synchronous.
    if software == Software::Galera && !synchronous {
        return Ok(series);
    }
    let mut clusters = BTreeMap::new();
    // `recovery_timeout` needs synchronous commits.
    for fault in faults.iter().copied().filter(|fault| synchronous || *fault != Fault::Recovery) {
        let is_possible =
            |variant: &Software| synchronous || *variant != Software::Xbeat(Variant::NoRecovery);
        let variants = software.variants().into_iter().filter(is_possible);
        let variants = variants.filter(|variant| args.runs(*variant, fault) > 0);
        let mut results: Vec<(Software, Vec<Run>)> = variants.map(|variant| (variant, Vec::new())).collect();
        'runs: for number in 1..=args.runs(software, fault) {
            for (variant, runs) in
                results.iter_mut().filter(|(variant, _)| number <= args.runs(*variant, fault))
            {
                let what = format!(
                    "{}, {}, synchronous = {synchronous}, run {number}",
                    fault.title(),
                    variant.label()
                );
                let outcome = if let (Software::Xbeat(variant), Fault::Recovery) = (*variant, fault) {
                    clusters.clear();
                    recovery::attempt(&args.program(variant)?, variant == Variant::RecoveryTimeout)
                } else {
                    let manager = match clusters.entry(variant.label()) {
                        Entry::Occupied(running) => running.into_mut(),
                        Entry::Vacant(entry) => {
                            entry.insert(start(*variant, synchronous, args, &mut series.versions)?)
                        }
                    };
                    attempt(&mut **manager, args.database, fault).inspect_err(|_| print_logs(&mut **manager))
                };
                match outcome {
                    Ok(run) => {
                        eprintln!("{what}: {run}");
                        runs.push(run);
                    }
                    Err(error) => {
                        // An interrupt looks like a failed wait.
                        clock::check_interrupt()?;
                        series.failure = Some(format!("{what}: {error:#}"));
                        break 'runs;
                    }
                }
            }
            if number.is_multiple_of(SERVERS.len()) {
                clusters.remove(Software::Xbeat(Variant::NoRecovery).label());
            }
            if results.iter().all(|(_, runs)| args.slow_runs.end(runs.iter().map(Run::downtime_ms))) {
                break;
            }
        }
        series.rows.extend(results.iter().map(|(variant, runs)| row(*variant, synchronous, fault, runs)));
        if series.failure.is_some() {
            break;
        }
    }
    Ok(series)
}

/// Starts a cluster, and adds the versions of its software to `versions`.
fn start(
    software: Software,
    synchronous: bool,
    args: &Args,
    versions: &mut Versions,
) -> Result<Box<dyn Manager>> {
    let mut manager = software.start(args, synchronous)?;
    let primary = wait_healthy(&*manager)?;
    versions.extend(software.versions(args.database, manager.machines().get(primary)?)?);
    if args.megabytes > 0 {
        args.database.fill(manager.machines().get(primary)?, args.megabytes)?;
    }
    Ok(manager)
}

fn print_logs(manager: &mut dyn Manager) {
    if !clock::is_interrupted() {
        manager.machines().print_logs(100);
    }
}

fn attempt(manager: &mut dyn Manager, database: Database, fault: Fault) -> Result<Run> {
    let primary = wait_healthy(manager)?;
    let writers = database.writers(manager.machines())?;
    writers.wait_written(RECOVERY_TIMEOUT)?;
    clock::pause(WARMUP)?;

    let fault_ns = inject(manager, database, fault, primary)?;
    let next = if matches!(fault, Fault::Killed | Fault::Replica) { None } else { Some(1 - primary) };
    if let Some(next) = next {
        clock::wait_every(POLL_INTERVAL, &format!("{} to serve", NODES[next]), RECOVERY_TIMEOUT, || {
            Ok(manager.serves(next)?.then_some(()))
        })?;
    }
    writers.wait_written(RECOVERY_TIMEOUT)?;
    if !matches!(fault, Fault::Killed | Fault::Move) {
        clock::pause(DOWNTIME)?;
    }

    let reverted_ns = revert(manager, fault, primary)?.unwrap_or(fault_ns);
    let now = wait_healthy(manager)?;
    let recovery = Duration::from_nanos(clock::now_ns() - reverted_ns);
    let downtime = writers.longest_outage(fault_ns);
    let lost = writers.lost(|| database.numbers(manager.machines().get(now)?))?;
    ensure!(writers.count() > 100, "the clients wrote only {} rows", writers.count());
    Ok(Run { downtime, lost: lost.len(), recovery })
}

fn wait_healthy(manager: &dyn Manager) -> Result<usize> {
    clock::wait_every(POLL_INTERVAL, "a primary and a replica", RECOVERY_TIMEOUT, || {
        manager.healthy_primary()
    })
}

/// Injects the fault and returns its time.
fn inject(manager: &mut dyn Manager, database: Database, fault: Fault, primary: usize) -> Result<u64> {
    match fault {
        Fault::Power => manager.machines().cut_power(primary),
        Fault::Replica => manager.machines().cut_power(1 - primary),
        Fault::Both => {
            // Cutting the power takes a moment, during which the primary must not drop its replica.
            let fault_ns = manager.machines().get(primary)?.freeze(true)?;
            manager.machines().cut_power(1 - primary)?;
            manager.machines().cut_power(primary)?;
            manager.boot(1 - primary).map(|()| fault_ns)
        }
        Fault::Cut => manager.machines().isolate(primary),
        Fault::Hang => manager.machines().get(primary)?.freeze(true),
        Fault::Killed => {
            let fault_ns = clock::now_ns();
            manager.machines().get(primary)?.exec(&["pkill", "-9", "-o", "-x", database.process()])?;
            Ok(fault_ns)
        }
        Fault::Recovery => bail!("this fault needs a cluster of its own"),
        Fault::Move => {
            let requested_ns = clock::now_ns();
            manager.switch_over_to(1 - primary).context("the switchover was refused")?;
            Ok(requested_ns)
        }
    }
}

/// Reverts the fault. Returns when the machine was up or reachable again, if it was down.
fn revert(manager: &mut dyn Manager, fault: Fault, primary: usize) -> Result<Option<u64>> {
    match fault {
        Fault::Power | Fault::Both => manager.boot(primary)?,
        Fault::Replica => manager.boot(1 - primary)?,
        Fault::Cut => manager.machines().rejoin()?,
        Fault::Hang => drop(manager.machines().get(primary)?.freeze(false)?),
        Fault::Killed => return manager.clear_failures().map(|()| None),
        Fault::Move | Fault::Recovery => return Ok(None),
    }
    Ok(Some(clock::now_ns()))
}
