//! `cargo xtask bench loss`: counts false failovers and the clients' lost time while frames between the nodes
//! are lost. No node fails. All clusters run side by side, so a stall of the machine hits them alike.

pub(crate) mod channel;
mod outcome;
mod tables;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use agent_tests::lab::connections::{BusyClient, Service};
use agent_tests::lab::{Cluster, Spec, TIMEOUT, clock};
use anyhow::{Context as _, Result, ensure};
use clap::{ValueEnum, value_parser};

use self::channel::{Channel, Pattern};
use self::outcome::Outcome;
use self::tables::{Condition, Row};
use crate::progress::Progress;
use crate::report::Report;
use crate::rig::{Competitor, Rig, Setup, Software, VIP};
use crate::stalls::Stalls;

/// Coprime to the usual keepalives, so that the probes sample every phase of a heartbeat interval.
const PROBE_INTERVAL: Duration = Duration::from_millis(3);
/// The TCP client's pause between requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// Time for the last answers and events to arrive.
const DRAIN: Duration = Duration::from_millis(500);

/// Count false failovers and the clients' lost time under packet loss; about ten minutes
#[derive(clap::Args)]
pub struct Args {
    /// Measure keepalived, corosync and bfdd too, where they are installed
    #[arg(long)]
    peers: bool,
    /// Only these clusters
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CLUSTER")]
    only: Vec<Subject>,
    /// Which frames are lost
    #[arg(long, value_enum, value_delimiter = ',', default_value = "random,bursts,outbound,inbound")]
    pattern: Vec<Pattern>,
    /// Loss rates; 0 is the baseline
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', default_value = "0,1,10,30,50", value_parser = value_parser!(u8).range(0..100))]
    loss: Vec<u8>,
    /// Heartbeat interval
    #[arg(long, value_name = "MS", default_value_t = 10, value_parser = value_parser!(u64).range(1..=1000))]
    keepalive: u64,
    /// Deadtimes. With several of them, one pattern and one rate, --out also gets the plot loss.svg
    #[arg(long, value_name = "MS", value_delimiter = ',', default_value = "50", value_parser = value_parser!(u64).range(3..=60_000))]
    deadtime: Vec<u64>,
    /// Also measure xbeat with this max_deadtime, and the other software with it as its deadtime
    #[arg(long, value_name = "MS", value_parser = value_parser!(u64).range(4..=5_000))]
    max_deadtime: Option<u64>,
    /// Also measure this xbeat binary, such as the last release
    #[arg(long, value_name = "FILE", conflicts_with = "binary")]
    baseline: Option<PathBuf>,
    /// Runs of each combination, each with other bursts
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    runs: u64,
    /// Duration of each combination of pattern, rate and deadtime
    // The client keeps its probes for just under 1800 s.
    #[arg(long, value_name = "S", default_value_t = 20, value_parser = value_parser!(u64).range(1..=1700))]
    seconds: u64,
    /// Run this xbeat binary instead, such as the last release
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Run --binary only on these nodes, for a mixed cluster
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "NODE",
        requires = "binary",
        default_value = "holder,standby,witness"
    )]
    on: Vec<Role>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Subject {
    /// Two xbeat nodes with tie_break = "always"
    Pair,
    /// Two xbeat nodes and a witness
    Witness,
    /// The same, after the witness's agent was killed
    WitnessDown,
    Keepalived,
    Corosync,
    Bfdd,
}

/// One cluster of a run, and one column of the tables.
#[derive(Clone, Copy, Debug)]
struct Column {
    subject: Subject,
    variant: Variant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Variant {
    Plain,
    /// With `--max-deadtime`, in milliseconds.
    Longer(u64),
    /// With the binary of `--baseline`.
    Baseline,
}

/// A client with one TCP connection, and its servers. Unlike a UDP probe, it notices a false failover.
struct TcpLoad {
    client: BusyClient,
    _services: [Service; 2],
}

/// A node's role when the loss begins. The discriminant is the node's index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Role {
    Holder,
    Standby,
    Witness,
}

pub fn run(args: &Args) -> Result<Report> {
    args.validate()?;
    let mut report = Report::new("loss");
    let columns = args.columns(&mut report);
    ensure!(!columns.is_empty(), "none of these is installed: run `cargo xtask bench --install-peers`");
    report.note(
        "Frames between the nodes are lost, ARP included; the client's are not. A false failover is a standby that \
         starts to serve, or with corosync and bfdd, is told that its peer is gone. A lease lapse is a holder that \
         stops for lack of acknowledgements. A TCP client sends a request every 10 ms, and connects again if its \
         connection breaks. stalls: times that a CPU was unavailable for a keepalive or more.",
    );
    if let Some(binary) = &args.binary {
        report.note(format!("{} runs on {:?}.", binary.display(), args.on));
    }
    let labels: Vec<String> = columns.iter().map(|column| column.label()).collect();
    let stalls = Stalls::watch()?;
    let conditions = args.conditions();
    let mut progress = Progress::new("loss", conditions.len());
    let mut rows = Vec::new();
    for condition in conditions {
        progress.set_message(condition.label());
        let mut row = Row { condition, outcomes: vec![Vec::new(); columns.len()], stalls: 0 };
        for seed in 1..=args.runs {
            measure(args, &columns, seed, &stalls, &mut row).with_context(|| condition.label())?;
        }
        for (label, _) in labels.iter().zip(&row.outcomes).filter(|(_, outcomes)| outcomes.is_empty()) {
            report.skipped.push(format!("{label} cannot have the timing of {}", condition.label()));
        }
        rows.push(row);
        progress.step();
    }
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    tables::add(&mut report, &labels, &rows, args.runs, args.seconds);
    Ok(report)
}

impl Args {
    fn validate(&self) -> Result<()> {
        ensure!(
            self.deadtime.iter().all(|deadtime| *deadtime > 2 * self.keepalive),
            "each --deadtime must be more than twice --keepalive"
        );
        ensure!(
            self.deadtime.iter().all(|deadtime| self.max_deadtime.is_none_or(|longest| longest > *deadtime)),
            "--max-deadtime must be more than each --deadtime"
        );
        for binary in self.binary.iter().chain(&self.baseline) {
            ensure!(binary.is_file(), "there is no file {}", binary.display());
        }
        Ok(())
    }

    fn columns(&self, report: &mut Report) -> Vec<Column> {
        let mut subjects = self.only.clone();
        if subjects.is_empty() {
            let all = Subject::value_variants().iter();
            subjects.extend(all.filter(|subject| self.peers || subject.software().competitor().is_none()));
        }
        subjects.retain(|subject| subject.software().competitor().is_none_or(|peer| peer.register(report)));
        let columns = subjects.into_iter().flat_map(|subject| {
            let has_baseline = self.baseline.is_some() && subject.software().competitor().is_none();
            let variants = [
                Some(Variant::Plain),
                self.max_deadtime.map(Variant::Longer),
                has_baseline.then_some(Variant::Baseline),
            ];
            variants.into_iter().flatten().map(move |variant| Column { subject, variant })
        });
        columns.collect()
    }

    fn conditions(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        for (index, &pattern) in self.pattern.iter().enumerate() {
            // Without loss, all patterns are the same.
            for &percent in self.loss.iter().filter(|percent| index == 0 || **percent > 0) {
                conditions.extend(self.deadtime.iter().map(|&deadtime_ms| Condition {
                    pattern,
                    percent,
                    keepalive_ms: self.keepalive,
                    deadtime_ms,
                }));
            }
        }
        conditions
    }
}

impl Subject {
    const fn software(self) -> Software {
        match self {
            Self::Pair => Software::Xbeat,
            Self::Witness | Self::WitnessDown => Software::XbeatWitness,
            Self::Keepalived => Software::Other(Competitor::Keepalived),
            Self::Corosync => Software::Other(Competitor::Corosync),
            Self::Bfdd => Software::Other(Competitor::Bfdd),
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Pair => "xbeat, pair",
            Self::Witness => "xbeat, witness",
            Self::WitnessDown => "xbeat, witness down",
            Self::Keepalived => "keepalived",
            Self::Corosync => "corosync",
            Self::Bfdd => "bfdd",
        }
    }
}

impl Column {
    fn label(self) -> String {
        let name = self.subject.label();
        match (self.variant, self.subject.software().competitor()) {
            (Variant::Plain, _) => name.to_owned(),
            (Variant::Longer(ms), None) => format!("{name}, max {ms}"),
            (Variant::Longer(ms), Some(_)) => format!("{name} at {ms}"),
            (Variant::Baseline, _) => format!("{name}, baseline"),
        }
    }

    const fn setup(self, condition: Condition) -> Setup {
        let software = self.subject.software();
        let deadtime_ms = match (self.variant, software.competitor()) {
            (Variant::Longer(ms), Some(_)) => ms,
            (Variant::Longer(_), None) | (Variant::Plain | Variant::Baseline, _) => condition.deadtime_ms,
        };
        Setup::new(software, condition.keepalive_ms, deadtime_ms)
    }
}

impl TcpLoad {
    /// Returns `None` for software that manages no virtual IP.
    fn start(rig: &Rig) -> Result<Option<Self>> {
        if !rig.setup.manages_vip() {
            return Ok(None);
        }
        let cluster = &rig.cluster;
        let any = Ipv4Addr::UNSPECIFIED.into();
        let services = [Service::start(cluster.host(0)?, any)?, Service::start(cluster.host(1)?, any)?];
        let client = BusyClient::start(cluster.host(cluster.spec().nodes)?, VIP.into(), REQUEST_INTERVAL)?;
        clock::wait_until("an answer over TCP", || Ok(client.since(0).len() > client.lost(0)))?;
        Ok(Some(Self { client, _services: services }))
    }
}

/// Adds a run to `row`. It uses fresh clusters, since all software remembers earlier loss in some way.
fn measure(args: &Args, columns: &[Column], seed: u64, stalls: &Stalls, row: &mut Row) -> Result<()> {
    let condition = row.condition;
    let mut rigs = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        let setup = column.setup(condition);
        if setup.is_supported() {
            rigs.push((index, start(args, setup, column.variant).with_context(|| column.label())?));
        }
    }
    for (index, rig) in &mut rigs {
        settle(rig, columns[*index].subject).with_context(|| columns[*index].label())?;
    }
    let loads = rigs.iter().map(|(_, rig)| TcpLoad::start(rig)).collect::<Result<Vec<_>>>()?;
    let mut channels = rigs.iter().map(|(_, rig)| Channel::new(&rig.cluster)).collect::<Result<Vec<_>>>()?;
    let duration = Duration::from_secs(args.seconds);
    let (period, frames) = channel::run(&mut channels, condition.pattern, condition.percent, duration, seed)?;
    drop(channels);
    rigs.iter().for_each(|(_, rig)| rig.cluster.client().set_paused(true));
    clock::pause(DRAIN)?;
    for (((index, rig), frames), load) in rigs.iter_mut().zip(frames).zip(&loads) {
        rig.expect_complete_events().with_context(|| columns[*index].label())?;
        let tcp = load.as_ref().map(|load| &load.client);
        row.outcomes[*index].push(Outcome::from_rig(rig, tcp, &period, frames));
    }
    row.stalls += stalls.count(&period, Duration::from_millis(args.keepalive));
    Ok(())
}

fn start(args: &Args, setup: Setup, variant: Variant) -> Result<Rig> {
    let (max_deadtime, binary) = match variant {
        Variant::Plain => (None, &args.binary),
        Variant::Longer(ms) => (Some(Duration::from_millis(ms)), &args.binary),
        Variant::Baseline => (None, &args.baseline),
    };
    let mut cluster = Cluster::new(Spec { probe_interval: PROBE_INTERVAL, max_deadtime, ..setup.spec() })?;
    cluster.stop_captures();
    let nodes = cluster.spec().nodes;
    if let Some(binary) = binary {
        for node in args.on.iter().map(|role| *role as usize).filter(|node| *node < nodes) {
            cluster.agent_mut(node)?.set_binary(&binary.canonicalize()?);
        }
    }
    Rig::start_in(setup, cluster)
}

/// Waits until the cluster is healthy, and gives each node its role.
fn settle(rig: &mut Rig, subject: Subject) -> Result<()> {
    rig.wait_healthy()?;
    if rig.setup.is_xbeat() {
        rig.cluster.move_all_to(Role::Holder as usize)?;
        rig.wait_healthy()?;
    }
    if subject == Subject::WitnessDown {
        rig.cluster.kill_agent(Role::Witness as usize)?;
        rig.cluster.wait_state(Role::Holder as usize, Role::Witness as usize, "dead", TIMEOUT)?;
    }
    if !rig.setup.manages_vip() {
        rig.cluster.client().stop();
    }
    Ok(())
}
