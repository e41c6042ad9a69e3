//! `cargo xtask bench loss`: counts false failovers and the clients' lost time while frames between the nodes
//! are lost. No node fails. All clusters run side by side, so a stall of the machine hits them alike.

pub(crate) mod channel;
mod outcome;
mod tables;

use std::path::PathBuf;
use std::time::Duration;

use agent_tests::lab::{Cluster, Spec, TIMEOUT, clock};
use anyhow::{Context as _, Result, ensure};
use clap::{ValueEnum, value_parser};

use self::channel::{Channel, Pattern};
use self::outcome::Outcome;
use self::tables::{Condition, Row};
use crate::progress::Progress;
use crate::report::Report;
use crate::rig::{Competitor, Rig, Setup, Software};
use crate::stalls::Stalls;

/// Coprime to the usual keepalives, so that the probes sample every phase of a heartbeat interval.
const PROBE_INTERVAL: Duration = Duration::from_millis(3);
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
    let subjects = args.subjects(&mut report);
    ensure!(!subjects.is_empty(), "none of these is installed: run `cargo xtask bench --install-peers`");
    report.note(
        "Frames between the nodes are lost, ARP included; the client's are not. A false failover is a standby that \
         starts to serve, or with corosync and bfdd, is told that its peer is gone. A lease lapse is a holder that \
         stops for lack of acknowledgements. stalls: times that a CPU was unavailable for a keepalive or more.",
    );
    if let Some(binary) = &args.binary {
        report.note(format!("{} runs on {:?}.", binary.display(), args.on));
    }
    let stalls = Stalls::watch()?;
    let conditions = args.conditions();
    let mut progress = Progress::new("loss", conditions.len());
    let mut rows = Vec::new();
    for condition in conditions {
        progress.set_message(condition.label());
        let row = measure(args, &subjects, condition, &stalls).with_context(|| condition.label())?;
        for (subject, _) in subjects.iter().zip(&row.outcomes).filter(|(_, outcome)| outcome.is_none()) {
            report.skipped.push(format!(
                "{} cannot have the timing of {}",
                subject.label(),
                condition.label()
            ));
        }
        rows.push(row);
        progress.step();
    }
    let labels: Vec<&str> = subjects.iter().map(|subject| subject.label()).collect();
    tables::add(&mut report, &labels, &rows, args.seconds);
    Ok(report)
}

impl Args {
    fn validate(&self) -> Result<()> {
        ensure!(
            self.deadtime.iter().all(|deadtime| *deadtime > 2 * self.keepalive),
            "each --deadtime must be more than twice --keepalive"
        );
        if let Some(binary) = &self.binary {
            ensure!(binary.is_file(), "there is no file {}", binary.display());
        }
        Ok(())
    }

    fn subjects(&self, report: &mut Report) -> Vec<Subject> {
        let mut subjects = self.only.clone();
        if subjects.is_empty() {
            let all = Subject::value_variants().iter();
            subjects.extend(all.filter(|subject| self.peers || subject.software().competitor().is_none()));
        }
        subjects.retain(|subject| subject.software().competitor().is_none_or(|peer| peer.register(report)));
        subjects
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

/// Runs one condition on fresh clusters, since all software remembers earlier loss in some way.
fn measure(args: &Args, subjects: &[Subject], condition: Condition, stalls: &Stalls) -> Result<Row> {
    let mut rigs = Vec::new();
    for (column, subject) in subjects.iter().enumerate() {
        let setup = Setup::new(subject.software(), condition.keepalive_ms, condition.deadtime_ms);
        if setup.is_supported() {
            rigs.push((column, start(args, setup).context(subject.label())?));
        }
    }
    for (column, rig) in &mut rigs {
        settle(rig, subjects[*column]).context(subjects[*column].label())?;
    }
    let mut channels = rigs.iter().map(|(_, rig)| Channel::new(&rig.cluster)).collect::<Result<Vec<_>>>()?;
    let duration = Duration::from_secs(args.seconds);
    let (period, frames) = channel::run(&mut channels, condition.pattern, condition.percent, duration)?;
    drop(channels);
    rigs.iter().for_each(|(_, rig)| rig.cluster.client().set_paused(true));
    clock::pause(DRAIN)?;
    let mut outcomes = vec![None; subjects.len()];
    for ((column, rig), frames) in rigs.iter_mut().zip(frames) {
        rig.expect_complete_events().context(subjects[*column].label())?;
        outcomes[*column] = Some(Outcome::from_rig(rig, &period, frames));
    }
    Ok(Row { condition, outcomes, stalls: stalls.count(&period, Duration::from_millis(args.keepalive)) })
}

fn start(args: &Args, setup: Setup) -> Result<Rig> {
    let mut cluster = Cluster::new(Spec { probe_interval: PROBE_INTERVAL, ..setup.spec() })?;
    cluster.stop_captures();
    let nodes = cluster.spec().nodes;
    if let Some(binary) = &args.binary {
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
