//! `cargo xtask bench cost`: measures the CPU time, memory and traffic of idle pairs. They run side by side,
//! so that a change in the machine's speed affects all alike.

use std::fmt::Write as _;
use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use agent_tests::lab::installation::install;
use agent_tests::lab::network::{Network, Port};
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::{clock, realtime};
use anyhow::{Context as _, Result};
use clap::value_parser;
use nix::time::{ClockId, clock_gettime};
use serde_json::Value;

use crate::progress::Progress;
use crate::report::{Report, rounded};
use crate::rig::{Competitor, Rig, Setup, Software, group_vip};
use crate::usage::{Counters, Memory, Node, Usage, process_tree};

const KEEPALIVE_MS: u64 = 10;
const DEADTIME_MS: u64 = 50;
/// Time for the gratuitous ARPs and scripts of the startup to end.
const SETTLE: Duration = Duration::from_secs(10);
/// The baseline is a realtime thread, like those of the daemons.
const PRIORITY: i32 = 60;
const COLUMNS: [&str; 8] = [
    "software",
    "groups",
    "CPU, %",
    "wake-ups/s",
    "RSS, MiB",
    "locked, MiB",
    "anonymous, MiB",
    "sent, Mbit/s",
];

/// Measure the CPU time, memory and traffic of an idle pair; about three minutes
#[derive(clap::Args)]
pub struct Args {
    /// Measure other cluster software too, where it is installed
    #[arg(long)]
    peers: bool,
    /// Numbers of groups or VRRP instances, each with one virtual IP
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,64", value_parser = value_parser!(u8).range(1..=64))]
    groups: Vec<u8>,
    /// Duration of each measurement
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

/// Two machines that run xbeat from the package's units. They are dropped before their network.
struct Installation {
    machines: Vec<Systemd>,
    network: Network,
}

pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::new("cost");
    report.note(
        "On a veth, the sender's thread also carries the frame through the bridge and runs the receiver's program or \
         protocol stack. xbeat runs under systemd, and its first row counts every process of its units.",
    );
    let competitors = if args.peers { Competitor::installed(&mut report) } else { Vec::new() };
    let progress = Progress::new("cost", args.groups.len());
    let mut rows = Vec::new();
    for groups in &args.groups {
        rows.extend(measure(&competitors, *groups, Duration::from_secs(args.seconds))?);
        progress.step();
    }
    let title =
        format!("Usage per node of a pair at {KEEPALIVE_MS}/{DEADTIME_MS}, one run of {} s", args.seconds);
    report.table(title, &COLUMNS, rows);
    Ok(report)
}

fn measure(competitors: &[Competitor], groups: u8, span: Duration) -> Result<Vec<Vec<Value>>> {
    let installation = Installation::start(groups)?;
    let mut rigs = Vec::new();
    for &competitor in competitors.iter().filter(|other| groups == 1 || **other == Competitor::Keepalived) {
        let mut rig = Rig::start(Setup {
            groups,
            ..Setup::new(Software::Other(competitor), KEEPALIVE_MS, DEADTIME_MS)
        })?;
        rig.wait_healthy().context(competitor.name())?;
        rig.cluster.stop_monitoring();
        rigs.push((competitor.name(), rig));
    }
    clock::pause(SETTLE)?;
    let mut pairs = vec![
        ("xbeat", installation.nodes(&["run", "executor"])?),
        ("xbeat, only its agent", installation.nodes(&["run"])?),
    ];
    for (name, rig) in &rigs {
        let nodes =
            (0..2).map(|node| Ok(Node { host: rig.cluster.host(node)?, processes: rig.processes(node) }));
        pairs.push((name, nodes.collect::<Result<_>>()?));
    }
    let before = pairs.iter().map(|(_, nodes)| Counters::read(nodes)).collect::<Result<Vec<_>>>()?;
    let mut baseline =
        vec!["baseline: a loop that only sends".into(), Value::Null, rounded(baseline_cpu(span)?, 2)];
    baseline.resize(COLUMNS.len(), Value::Null);
    let rows = pairs
        .iter()
        .zip(before)
        .map(|((name, nodes), before)| row(name, groups, before, nodes).context(*name));
    [Ok(baseline)].into_iter().chain(rows).collect()
}

fn row(software: &str, groups: u8, before: Counters, nodes: &[Node<'_>]) -> Result<Vec<Value>> {
    let usage = Usage::since(before, nodes)?;
    let memory = Memory::read(&nodes.iter().flat_map(|node| node.processes.clone()).collect::<Vec<_>>())?;
    let mut row =
        vec![software.into(), groups.into(), rounded(usage.cpu, 2), rounded(usage.wakeups_per_second, 0)];
    row.extend(
        [memory.resident, memory.locked, memory.anonymous].map(|sum| rounded(sum / nodes.len() as f64, 1)),
    );
    row.push(rounded(usage.megabits_per_second, 2));
    Ok(row)
}

/// Sends one datagram per keepalive for `span`, and returns the percentage of a core that this takes.
fn baseline_cpu(span: Duration) -> Result<f64> {
    let network = Network::new(&["sender", "receiver"], 1)?;
    let receiver = network.host(1)?.run(|| Ok(UdpSocket::bind((Port { host: 1, bridge: 0 }.ipv4(), 0))?))?;
    network.host(0)?.run(|| {
        let socket = UdpSocket::bind(("0.0.0.0", 0))?;
        socket.connect(receiver.local_addr()?)?;
        realtime::fifo(PRIORITY);
        let start_ns = clock::now_ns();
        for due_ns in (start_ns..start_ns + clock::ns(span)).step_by(KEEPALIVE_MS as usize * 1_000_000) {
            clock::sleep_until(due_ns);
            clock::check_interrupt()?;
            socket.send(&[0; 128])?;
        }
        // The thread was started for this loop.
        let run_ns = clock::to_ns(&clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?);
        Ok(run_ns as f64 * 100.0 / clock::ns(span) as f64)
    })
}

impl Installation {
    fn start(groups: u8) -> Result<Self> {
        let network = Network::new(&["n0", "n1"], 1)?;
        let mut machines = Vec::new();
        for node in 0..2 {
            let machine = Systemd::boot_bare_on(network.host(node)?)?;
            install(&machine, &configuration(node, groups))?;
            machine.exec(&["systemctl", "start", "xbeat"])?;
            machines.push(machine);
        }
        clock::wait_until("a pair that serves each group once", || {
            Ok(machines.iter().map(served_groups).sum::<usize>() == usize::from(groups))
        })?;
        Ok(Self { machines, network })
    }

    /// Returns both nodes, with the xbeat processes that run one of these subcommands.
    fn nodes(&self, subcommands: &[&str]) -> Result<Vec<Node<'_>>> {
        let nodes = self.machines.iter().enumerate().map(|(node, machine)| {
            let mut processes = process_tree(machine.init_pid().cast_unsigned());
            processes.retain(|pid| subcommand(*pid).is_some_and(|word| subcommands.contains(&word.as_str())));
            anyhow::ensure!(!processes.is_empty(), "xbeat has ended on node {node}");
            Ok(Node { host: self.network.host(node)?, processes })
        });
        nodes.collect()
    }
}

fn served_groups(machine: &Systemd) -> usize {
    machine.status()["groups"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|group| group["state"] == "serving")
        .count()
}

/// Returns the first argument of a process, if it runs xbeat.
fn subcommand(pid: u32) -> Option<String> {
    let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = command.split('\0');
    words.next().filter(|program| program.ends_with("xbeat")).and(words.next()).map(str::to_owned)
}

fn configuration(node: usize, groups: u8) -> String {
    let mut text = format!(
        r#"cluster = {{ name = "bench", node = "n{node}" }}
timing = {{ keepalive = "{KEEPALIVE_MS}ms", deadtime = "{DEADTIME_MS}ms" }}
quorum = {{ policy = "two-node", tie_break = "always" }}
node = [{{ name = "n0" }}, {{ name = "n1" }}]
link = [{{ type = "ucast", interface = "eth0", peers = {{ n0 = "10.77.0.1", n1 = "10.77.0.2" }} }}]
"#
    );
    for group in 0..groups {
        let address = group_vip(group);
        let _ =
            writeln!(text, "[[group]]\nname = \"g{group}\"\n[[group.resource]]\naddress = \"{address}/24\"");
    }
    text
}
