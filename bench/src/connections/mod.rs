//! `cargo xtask bench connections`: measures how soon clients get a TCP reset after the node they are
//! connected to stops serving.
//!
//! Each run has its own cluster, and one process holds all client connections.

mod competitors;
mod drain;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::connections::{BusyClient, IdleClient, Service};
use agent_tests::lab::netns::Netns;
use agent_tests::lab::syn_flood::{Flood, SYNS_PER_MS};
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use serde_json::Value;

use self::competitors::{Competitor, Machines};
use crate::progress::Progress;
use crate::report::{Report, Summary, rounded};
use crate::rig::{self, Fault, Rig, Setup, VIP};
use crate::slow_runs::SlowRuns;
use crate::stalls::Stalls;

const XBEAT: Setup = Setup::new(rig::Software::Xbeat, 10, 30);
const XBEAT_NO_RESETS: Setup = Setup::new(rig::Software::XbeatNoResets, 10, 30);
/// A flood may delay heartbeats. The delay is one of the results.
const XBEAT_LONG_DEADTIME: Setup = Setup::new(rig::Software::Xbeat, 10, 300);
/// Longer than any software needs to reset the last client.
const RESET_TIMEOUT: Duration = Duration::from_secs(6);
/// Longer than a node needs to learn all connections.
const LEARN_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay between the last connection and the fault.
const SETTLE: Duration = Duration::from_millis(300);
/// A stall of the machine that may explain a bad run, in milliseconds.
const STALL_MS: f64 = 2.0;
/// Number of clients that send requests during a switchover, and their request interval.
const ACTIVE_CLIENTS: usize = 20;
const INTERVAL: Duration = Duration::from_millis(10);
/// Number of clients that wait for a response meanwhile.
const WAITING_CLIENTS: usize = 200;
/// Time allowed for active clients to get responses again.
const SWITCHOVER_WAIT: Duration = Duration::from_secs(3);
const SYNS: u32 = 500_000;
const FLOODED: usize = 1000;
/// Capacity of a node's connection table.
const TABLE_CAPACITY: usize = 65_536;
/// Clients on each of two hosts; one host has too few ports for all.
const CROWD: usize = 35_000;
const PORTS: &str = "1024 65535";

/// Measure how soon clients get a TCP reset after a failover; about 10 minutes with --peers
#[derive(clap::Args)]
pub struct Args {
    /// Also measure keepalived, and Pacemaker with its portblock agent
    #[arg(long)]
    peers: bool,
    /// Runs per case
    #[arg(long, value_name = "N", default_value_t = 5)]
    runs: usize,
    #[command(flatten)]
    slow_runs: SlowRuns,
    /// Only these cases
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CASE")]
    case: Vec<Case>,
    /// How many clients wait when the link is cut
    #[arg(long, value_name = "N", value_delimiter = ',', default_values_t = [200, 1000, 10_000])]
    clients: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Case {
    /// The holder's link is cut
    Cut,
    /// The operator requests a switchover
    Move,
    /// Like `cut`, after a flood of 500,000 SYNs
    Flood,
    /// Like `cut` with 70,000 clients, of which nodes track the first 65,536; needs 80,000 open files
    /// (`ulimit -Hn`)
    Crowd,
    /// Switchovers and reboots of HAProxy and nginx under wrk and curl, with and without `drain`; only if named
    Drain,
}

/// The software under test.
#[derive(Clone, Copy)]
enum Software {
    Xbeat(Setup),
    Peer(Competitor),
}

/// Two nodes of which one serves.
trait Testbed {
    fn node(&self, node: usize) -> Result<&Netns>;
    fn client(&self) -> Result<&Netns>;
    /// Waits until both nodes are up, and returns the holder.
    fn holder(&mut self) -> Result<usize>;
    /// Waits until the standby knows `count` connections, if the software tracks them.
    fn wait_known(&self, holder: usize, count: usize) -> Result<()>;
    /// Cuts a node's link and returns the time of the cut.
    fn cut(&mut self, node: usize) -> Result<u64>;
}

/// The resets that the clients of one run received.
struct Resets {
    /// Milliseconds from the fault to each client's error, sorted.
    after: Vec<f64>,
    stall: f64,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("connections");
    report.note(
        "Milliseconds from the fault to the error on a waiting client's connection. reset: clients that got an error \
         within 6 s. stalled: runs in which the machine itself stalled for 2 ms or more. Nodes, clients and switch share \
         the CPUs.",
    );
    let cases = if args.case.is_empty() {
        &[Case::Cut, Case::Move, Case::Flood, Case::Crowd][..]
    } else {
        &args.case
    };
    let stalls = Stalls::watch()?;
    for case in cases {
        match case {
            Case::Cut => cut(args, &stalls, &mut report)?,
            Case::Move => switchover(args, &mut report)?,
            Case::Flood => flood(args, &stalls, &mut report)?,
            Case::Drain => drain::measure(args.runs, args.peers, &mut report)?,
            Case::Crowd => crowd(args, &stalls, &mut report)?,
        }
    }
    Ok(report)
}

impl Software {
    fn label(self) -> String {
        match self {
            Self::Xbeat(setup) => setup.label(),
            Self::Peer(peer) => peer.label().to_owned(),
        }
    }

    fn start(self) -> Result<Box<dyn Testbed>> {
        Ok(match self {
            Self::Xbeat(setup) => Box::new(start(setup)?),
            Self::Peer(peer) => Box::new(Machines::start(peer)?),
        })
    }
}

impl Testbed for Rig {
    fn node(&self, node: usize) -> Result<&Netns> {
        self.cluster.host(node)
    }

    fn client(&self) -> Result<&Netns> {
        self.cluster.host(self.cluster.spec().nodes)
    }

    fn holder(&mut self) -> Result<usize> {
        let holder = self.wait_healthy()?;
        self.cluster.client().set_paused(true);
        Ok(holder)
    }

    fn wait_known(&self, holder: usize, count: usize) -> Result<()> {
        if self.setup.software != rig::Software::Xbeat {
            return Ok(());
        }
        let mut group = Value::Null;
        let found = clock::wait_for("the other node to know all connections", LEARN_TIMEOUT, || {
            group = self.cluster.agent(1 - holder)?.status()?["groups"][0].take();
            let moved = group["owner"] != self.cluster.name(holder);
            ensure!(!moved, "the machine was so busy that the group failed over while the clients connected");
            Ok((group["connections"] == count).then_some(()))
        });
        found.with_context(|| {
            format!(
                "{} is the holder, and the standby knows {} of {count}",
                group["owner"], group["connections"]
            )
        })
    }

    fn cut(&mut self, node: usize) -> Result<u64> {
        self.inject(Fault::Cut, node)
    }
}

/// Measures each software with waiting clients while the holder's link is cut.
fn cut(args: &Args, stalls: &Stalls, report: &mut Report) -> Result<()> {
    let mut all = vec![Software::Xbeat(XBEAT), Software::Xbeat(XBEAT_NO_RESETS)];
    if args.peers {
        all.extend([Competitor::Keepalived, Competitor::Pacemaker].map(Software::Peer));
    }
    let mut progress = Progress::new("cut", args.clients.len() * all.len() * args.runs);
    let mut rows = Vec::new();
    for count in &args.clients {
        for software in &all {
            let label = software.label();
            let mut runs = Vec::new();
            for _ in 0..args.runs {
                progress.set_message(format!("{count} clients: {label}"));
                let run = software
                    .start()
                    .and_then(|mut testbed| measure_cut(&mut *testbed, *count, stalls, || Ok(())));
                runs.extend(ok_or_note(run, &label, report)?);
                progress.step();
                let resets_none = runs.last().is_some_and(|run| run.after.is_empty());
                let medians = runs.iter().map(|run| Summary::from_samples(run.after.iter().copied()).median);
                if resets_none || args.slow_runs.end(medians) {
                    break;
                }
            }
            expect_all_reset(&label, *count, &runs, report);
            let mut row: Vec<Value> = vec![(*count).into(), label.into()];
            row.extend(cells(*count, &runs));
            rows.push(row);
        }
    }
    let columns = ["clients", "software", "runs", "reset", "median", "p99", "max", "stalled"];
    report.table("Time until waiting clients get a reset, after the holder's link is cut", &columns, rows);
    Ok(())
}

/// Returns the result of a run, or adds its error to the report.
fn ok_or_note<T>(run: Result<T>, label: &str, report: &mut Report) -> Result<Option<T>> {
    // An interrupt looks like a failed wait.
    clock::check_interrupt()?;
    run.map(Some).or_else(|error| {
        report.skipped.push(format!("{label}: a run failed: {error:#}"));
        Ok(None)
    })
}

/// Starts xbeat without packet captures, which would use CPU time.
fn start(setup: Setup) -> Result<Rig> {
    let rig = Rig::start(setup)?;
    rig.cluster.stop_captures();
    Ok(rig)
}

/// Opens `count` connections, calls `before`, and cuts the holder's link.
fn measure_cut(
    testbed: &mut dyn Testbed,
    count: usize,
    stalls: &Stalls,
    before: impl FnOnce() -> Result<()>,
) -> Result<Resets> {
    let holder = testbed.holder()?;
    let (_services, waiting) = open(testbed, count)?;
    testbed.wait_known(holder, count)?;
    clock::pause(SETTLE)?;
    before()?;
    ensure!(waiting.ends().is_empty(), "the group failed over before the fault");
    let fault_ns = testbed.cut(holder)?;
    collect_resets(&[waiting], fault_ns, stalls)
}

/// Collects the resets that clients received after a fault.
fn collect_resets(clients: &[IdleClient], fault_ns: u64, stalls: &Stalls) -> Result<Resets> {
    // A timeout is a valid result: some clients never get a reset.
    clients.iter().for_each(|waiting| drop(waiting.wait_ends(RESET_TIMEOUT)));
    clock::check_interrupt()?;
    let mut ends: Vec<u64> = clients.iter().flat_map(IdleClient::ends).map(|end| end.at_ns).collect();
    ends.sort_unstable();
    let after = ends.iter().map(|at_ns| clock::ms_between(fault_ns, *at_ns)).collect();
    Ok(Resets { after, stall: stalls.stalled_ms(fault_ns, ends.last().copied().unwrap_or(fault_ns)) })
}

/// Starts a service on each node, and connects waiting clients.
fn open(testbed: &dyn Testbed, count: usize) -> Result<([Service; 2], IdleClient)> {
    let service = |node| Service::start(testbed.node(node)?, Ipv4Addr::UNSPECIFIED.into());
    let services = [service(0)?, service(1)?];
    Ok((services, IdleClient::open(testbed.client()?, address(), count)?))
}

const fn address() -> IpAddr {
    IpAddr::V4(VIP)
}

fn expect_all_reset(label: &str, count: usize, runs: &[Resets], report: &mut Report) {
    let missed = runs.iter().filter(|run| run.after.len() < count).count();
    let must_reset = [XBEAT, XBEAT_LONG_DEADTIME].iter().any(|setup| setup.label() == label);
    if must_reset && missed > 0 {
        report.failures.push(format!("{label}: not all of {count} clients were reset in {missed} runs"));
    }
}

/// Returns the table cells: runs, clients reset, time to reset, and runs with a machine stall.
fn cells(count: usize, runs: &[Resets]) -> Vec<Value> {
    let resets: usize = runs.iter().map(|run| run.after.len()).sum();
    let stalled = runs.iter().filter(|run| run.stall >= STALL_MS).count();
    let mut cells = vec![runs.len().into(), format!("{resets} of {}", count * runs.len()).into()];
    cells.extend(Summary::from_samples(runs.iter().flat_map(|run| run.after.iter().copied())).cells(0));
    cells.push(stalled.into());
    cells
}

/// The clients' view of one switchover.
struct Switchover {
    /// Requests whose connection closed before the response.
    lost: usize,
    /// Per client: the longest gap between two responses, in milliseconds.
    response_gaps: Vec<f64>,
    resets: usize,
}

/// Measures switchovers with both active and waiting clients.
fn switchover(args: &Args, report: &mut Report) -> Result<()> {
    let mut progress = Progress::new("move", 2 * args.runs);
    let mut rows = Vec::new();
    for setup in [XBEAT, XBEAT_NO_RESETS] {
        let label = setup.label();
        let mut runs = Vec::new();
        for _ in 0..args.runs {
            progress.set_message(&label);
            runs.extend(ok_or_note(switchover_once(setup), &label, report)?);
            progress.step();
        }
        let lost = Summary::from_samples(runs.iter().map(|run| run.lost as f64));
        let resets: usize = runs.iter().map(|run| run.resets).sum();
        let mut row: Vec<Value> = vec![label.into(), runs.len().into()];
        row.extend([rounded(lost.median, 0), rounded(lost.max, 0)]);
        row.extend(
            Summary::from_samples(runs.iter().flat_map(|run| run.response_gaps.iter().copied())).cells(0),
        );
        row.push(format!("{resets} of {}", WAITING_CLIENTS * runs.len()).into());
        rows.push(row);
    }
    report.note(format!(
        "Switchover while {ACTIVE_CLIENTS} clients each send a request every {} ms on their own connection, and {WAITING_CLIENTS} wait. lost requests: those \
         per run whose connection closed before the response. response gap: a client's longest time between two responses.",
        INTERVAL.as_millis()
    ));
    let columns =
        ["software", "runs", "lost requests", "max", "response gap", "p99", "max", "waiting clients reset"];
    report.table("Switchover", &columns, rows);
    Ok(())
}

fn switchover_once(setup: Setup) -> Result<Switchover> {
    let mut rig = start(setup)?;
    let holder = rig.holder()?;
    let (_services, waiting) = open(&rig, WAITING_CLIENTS)?;
    let active = (0..ACTIVE_CLIENTS).map(|_| BusyClient::start(rig.client()?, address(), INTERVAL));
    let active = active.collect::<Result<Vec<_>>>()?;
    rig.wait_known(holder, WAITING_CLIENTS + ACTIVE_CLIENTS)?;
    clock::pause(SETTLE)?;
    let from_ns = clock::now_ns().saturating_sub(clock::ns(INTERVAL * 5));
    rig.inject(Fault::Move, holder)?;
    clock::pause(SWITCHOVER_WAIT)?;
    Ok(Switchover {
        lost: active.iter().map(|client| client.lost(from_ns)).sum(),
        response_gaps: active.iter().map(|client| client.longest_gap_ms(from_ns)).collect(),
        resets: waiting.ends().len(),
    })
}

/// A run in which heartbeats may have been late.
struct LoadedRun {
    resets: Resets,
    /// The holder's heartbeat gaps before the cut, in milliseconds.
    gaps: Vec<f64>,
}

/// Measures a cut after a SYN flood from addresses that never respond.
fn flood(args: &Args, stalls: &Stalls, report: &mut Report) -> Result<()> {
    let title = format!("{SYNS} SYNs, {SYNS_PER_MS} a millisecond, then the link is cut");
    repeat_under_load(title, FLOODED, || flood_once(stalls), args, report)
}

/// Measures a cut with more clients than the connection table holds.
fn crowd(args: &Args, stalls: &Stalls, report: &mut Report) -> Result<()> {
    let title = format!("The link is cut for {} clients", 2 * CROWD);
    repeat_under_load(title, TABLE_CAPACITY, || crowd_once(stalls), args, report)
}

/// Repeats `run` `--runs` times. All `count` clients must be reset, and no heartbeat may be late.
fn repeat_under_load(
    title: String,
    count: usize,
    run: impl Fn() -> Result<LoadedRun>,
    args: &Args,
    report: &mut Report,
) -> Result<()> {
    let mut progress = Progress::new("load", args.runs);
    let label = XBEAT_LONG_DEADTIME.label();
    let mut runs = Vec::new();
    for _ in 0..args.runs {
        progress.set_message(&title);
        runs.extend(ok_or_note(run(), &label, report)?);
        progress.step();
    }
    let gap = Summary::from_samples(runs.iter().flat_map(|run| run.gaps.iter().copied()));
    if gap.max >= XBEAT_LONG_DEADTIME.deadtime_ms as f64 {
        report.failures.push(format!("{label}: no heartbeat for {:.0} ms", gap.max));
    }
    let resets: Vec<Resets> = runs.into_iter().map(|run| run.resets).collect();
    expect_all_reset(&label, count, &resets, report);
    let mut row = cells(count, &resets);
    row.extend([rounded(gap.p99, 1), rounded(gap.max, 1)]);
    let columns = ["runs", "reset", "median", "p99", "max", "stalled", "between heartbeats, p99", "max"];
    report.table(title, &columns, vec![row]);
    Ok(())
}

fn flood_once(stalls: &Stalls) -> Result<LoadedRun> {
    let (mut rig, holder) = start_under_load()?;
    let flood = Flood::new(&rig.cluster, holder, VIP)?;
    let resets = measure_cut(&mut rig, FLOODED, stalls, || flood.send(SYNS))?;
    Ok(LoadedRun { resets, gaps: gaps(&rig, holder)? })
}

fn crowd_once(stalls: &Stalls) -> Result<LoadedRun> {
    let (mut rig, holder) = start_under_load()?;
    let service = |node| Service::start(rig.node(node)?, Ipv4Addr::UNSPECIFIED.into());
    let _services = [service(0)?, service(1)?];
    let events = rig.cluster.events(holder)?;
    let from_ns = clock::now_ns();
    let clients = [0, 1].map(|index| {
        let host = rig.cluster.host(rig.cluster.spec().nodes + index)?;
        host.sysctl("ipv4/ip_local_port_range", PORTS)?;
        IdleClient::open(host, address(), CROWD)
    });
    let clients = clients.into_iter().collect::<Result<Vec<_>>>()?;
    rig.wait_known(holder, TABLE_CAPACITY)?;
    clock::pause(SETTLE)?;
    let is_full = [("event", "connections"), ("to", "full")];
    let full_events = events.since(from_ns).iter().filter(|event| event.has(&is_full)).count();
    ensure!(full_events == 1, "{full_events} events report a full connection table");
    let problems = rig.cluster.agent(holder)?.status()?["problems"].to_string();
    ensure!(problems.contains("connections or more"), "`status` does not report it: {problems}");
    let fault_ns = rig.cut(holder)?;
    Ok(LoadedRun { resets: collect_resets(&clients, fault_ns, stalls)?, gaps: gaps(&rig, holder)? })
}

fn start_under_load() -> Result<(Rig, usize)> {
    let mut rig = Rig::start(XBEAT_LONG_DEADTIME)?;
    let holder = rig.holder()?;
    // The capture could not keep up with the load.
    rig.cluster.capture(holder)?.stop();
    Ok((rig, holder))
}

/// Returns the holder's heartbeat gaps in milliseconds.
fn gaps(rig: &Rig, holder: usize) -> Result<Vec<f64>> {
    let beats = rig.heartbeats(holder, 1 - holder)?;
    Ok(beats.windows(2).map(|pair| clock::ms_between(pair[0], pair[1])).collect())
}
