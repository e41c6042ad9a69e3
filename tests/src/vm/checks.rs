//! Runs the checks for one kernel, in order: loading the eBPF object, attaching it, failovers in a
//! two-node cluster, and snapshots.
//!
//! Timing assertions use the guests' own clocks.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use test_support::vm_part::Part;

use super::config::{Node, Setup};
use super::confined::{self, Confinement};
use super::directors;
use super::faults::{self, Traffic};
use super::initramfs::{DRAIN_TESTS, EBPF_TESTS, Inputs, OBJECTS};
use super::ipvs;
use super::nic_checks;
use super::pair::Pair;
use super::protocol::{GuestCommand, Program, TestResult};
use super::results::{Check, Outcome, Row};
use super::services;
use super::snapshots::Cluster;
use super::verifier;
use crate::lab::{Xdp, clock};
use crate::privileged;

/// Timeout for the verdict tests in a guest. Each loads the programs anew, which is slow on an emulated ARM.
const TEST_TIMEOUT: Duration = Duration::from_secs(1200);
/// The first kernel with TCX.
const TCX_SINCE: (u32, u32) = (6, 6);
/// The setup for the cluster checks.
const CLUSTER: Setup = Setup { xdp: Xdp::Native, serial: true, ..Setup::DEFAULTS };

pub fn kernel(row: &mut Row, inputs: Inputs<'_>, directory: &Path) {
    let mut booted = None;
    let started = clock::now_ns();
    row.run(Check::Boot, || {
        let pair = booted.insert(Pair::boot(inputs, directory, &Node::BOTH)?);
        let release = pair.on(Node::Alpha).release();
        let seconds = (clock::now_ns() - started) as f64 / 1e9;
        Ok(format!("{release}: two machines in {seconds:.1} s"))
    });
    if let Some(mut pair) = booted {
        row.release = pair.on(Node::Alpha).release().to_owned();
        check_guests(row, &mut pair, inputs);
        if row.has_failed() {
            show_consoles(&mut pair);
        }
    }
}

/// Runs the checks of pauses and snapshots, in a cluster with a witness.
pub fn snapshots(row: &mut Row, inputs: Inputs<'_>, directory: &Path) {
    if let Err(error) = check_snapshots(row, inputs, directory) {
        row.run(Check::Witness, || Err(error));
    }
}

/// Fails if the cluster does not start.
fn check_snapshots(row: &mut Row, inputs: Inputs<'_>, directory: &Path) -> Result<()> {
    let mut pair = Pair::boot(inputs, directory, &Node::ALL)?;
    row.release = pair.on(Node::Alpha).release().to_owned();
    let mut cluster = Cluster::start(&mut pair, inputs, directory)?;
    row.record(Check::Witness, Outcome::Passed(String::new()));
    row.run(Check::Paused, || cluster.pause());
    row.run(Check::ResumedWithWitness, || cluster.resume_with_witness());
    row.run(Check::ResumedIsolated, || cluster.resume_isolated());
    row.run(Check::Restored, || cluster.save_and_restore());
    row.run(Check::Reverted, || cluster.revert());
    row.run(Check::RevertedAfterReboot, || cluster.revert_after_reboot());
    if row.has_failed() {
        show_consoles(&mut pair);
    }
    Ok(())
}

/// Runs the check of IPVS, which cannot be undone, in machines of its own.
pub fn ipvs(row: &mut Row, inputs: Inputs<'_>, directory: &Path) {
    let mut booted = None;
    row.run(Check::Ipvs, || ipvs::direct_routing(booted.insert(Pair::boot(inputs, directory, &Node::ALL)?)));
    if let Some(mut pair) = booted {
        row.release = pair.on(Node::Alpha).release().to_owned();
    }
}

/// Runs the service checks, in machines with Debian.
pub fn services(row: &mut Row, inputs: Inputs<'_>, directory: &Path) {
    let mut booted = None;
    row.run(Check::Moved, || {
        let pair = booted.insert(Pair::boot(inputs, directory, &Node::ALL)?);
        services::start(pair)?;
        services::switchovers(pair)
    });
    if let Some(mut pair) = booted {
        row.release = pair.on(Node::Alpha).release().to_owned();
        if !row.has_failed() {
            row.run(Check::Died, || services::failovers(&mut pair));
        }
        if row.has_failed() {
            show_consoles(&mut pair);
        }
    }
}

/// Runs the checks of docs/guides/ipvs.md, in machines with Debian.
pub fn directors(row: &mut Row, inputs: Inputs<'_>, directory: &Path) {
    let mut booted = None;
    let is_prepared = row.run(Check::KeepalivedDirectors, || {
        let pair = booted.insert(Pair::boot(inputs, directory, &Node::ALL)?);
        directors::prepare(pair)?;
        directors::keepalived_alone(pair)
    });
    if let Some(mut pair) = booted.filter(|_| is_prepared) {
        row.release = pair.on(Node::Alpha).release().to_owned();
        row.run(Check::ImportedDirectors, || directors::imported(&mut pair));
        row.run(Check::Ldirectord, || directors::with_ldirectord(&mut pair));
    }
}

/// Runs the check of confined databases, in machines with Debian.
pub fn confined(row: &mut Row, inputs: Inputs<'_>, directory: &Path, confinement: Confinement) {
    let check = if confinement == Confinement::Apparmor { Check::Apparmor } else { Check::Selinux };
    let inputs = Inputs { kernel_arguments: confinement.kernel_arguments(), ..inputs };
    let mut booted = None;
    row.run(check, || {
        confined::clone_and_failover(booted.insert(Pair::boot(inputs, directory, &Node::ALL)?), confinement)
    });
    if let Some(mut pair) = booted {
        row.release = pair.on(Node::Alpha).release().to_owned();
    }
}

/// Runs on the host's kernel those checks that need no virtual machine. The ordinary tests cover the rest.
pub fn host(inputs: Inputs<'_>) -> Row {
    let mut row = Row::new("host");
    row.release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned();
    if privileged::missing().is_none() {
        row.run(Check::Load, || loaded(verifier::load_programs(&inputs.objects.join(OBJECTS[0]))?));
        for (check, test) in [(Check::Frames, "xdp_verdict"), (Check::Gates, "gate_verdict")] {
            row.run(check, || verdicts(&run_on_host(inputs, test)?));
        }
        row.skip_remaining("covered by the namespace tests: cargo xtask test");
    } else {
        row.skip_remaining("not root, or the kernel does not load XDP programs");
    }
    row
}

fn run_on_host(inputs: Inputs<'_>, test: &str) -> Result<TestResult> {
    let output = Command::new(inputs.programs.join(EBPF_TESTS))
        .args([&format!("{test}::"), "--test-threads=1"])
        .env("XBEAT_EBPF_OBJECT", inputs.objects.join(OBJECTS[0]))
        .env(privileged::REQUIRE, "1")
        .output()
        .with_context(|| format!("cannot run {test}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(TestResult { passed: output.status.success(), tail: text.lines().map(str::to_owned).collect() })
}

fn test_command(binary: &str, module: &str) -> GuestCommand {
    GuestCommand::Test { binary: binary.to_owned(), name: module.to_owned(), limit_s: TEST_TIMEOUT.as_secs() }
}

fn run_drain_tests(pair: &mut Pair, name: &str) -> Result<TestResult> {
    let machine = pair.on(Node::Alpha);
    let started = machine.begin(test_command(DRAIN_TESTS, name))?;
    machine.collect(started, "the tests of drains", TEST_TIMEOUT + Duration::from_secs(10))
}

fn check_guests(row: &mut Row, pair: &mut Pair, inputs: Inputs<'_>) {
    if inputs.parts.contains(&Part::Ebpf) {
        check_ebpf(row, pair, inputs.has_tools());
    }
    if inputs.parts.contains(&Part::Drain) && inputs.has_tools() {
        for (check, name) in [(Check::Drain, "drain::basics"), (Check::DrainStacked, "drain::interfaces")] {
            row.run(check, || verdicts(&run_drain_tests(pair, name)?));
        }
    }
    for node in Node::BOTH {
        pair.on(node).prioritise();
    }
    if inputs.parts.contains(&Part::Gate) {
        check_gate(row, pair, inputs.has_tools());
    }
    if inputs.parts.contains(&Part::Nics) && inputs.old_release.is_some() {
        for (check, nic) in [(Check::Virtio, "eth0"), (Check::Igb, "eth2"), (Check::Vmxnet3, "eth3")] {
            row.run(check, || nic_checks::nic_unchanged(pair, nic));
        }
    }
    if inputs.parts.contains(&Part::Failover) {
        check_failovers(row, pair);
    }
}

fn check_ebpf(row: &mut Row, pair: &mut Pair, has_tools: bool) {
    row.run(Check::Load, || loaded(pair.on(Node::Alpha).query(GuestCommand::Load)?));
    // Run one test in each machine, in parallel.
    let test = |pair: &mut Pair, node: Node, name: &str| pair.on(node).begin(test_command(EBPF_TESTS, name));
    let frames = test(pair, Node::Alpha, "xdp_verdict");
    let gates = test(pair, Node::Beta, "gate_verdict");
    let timeout = TEST_TIMEOUT + Duration::from_secs(10);
    row.run(Check::Frames, || {
        verdicts(&pair.on(Node::Alpha).collect(frames?, "the test of XDP's verdicts", timeout)?)
    });
    row.run(Check::Gates, || {
        verdicts(&pair.on(Node::Beta).collect(gates?, "the test of the gate's verdicts", timeout)?)
    });
    if has_tools {
        row.run(Check::ProbePort, || {
            let started = test(pair, Node::Alpha, "probe_port_verdict")?;
            verdicts(&pair.on(Node::Alpha).collect(started, "the test of the probe port", timeout)?)
        });
    }
}

fn check_gate(row: &mut Row, pair: &mut Pair, has_tools: bool) {
    row.run(Check::Classifier, || classifier(pair));
    if has_tools {
        row.run(Check::Ingress, || nic_checks::with_ingress_qdisc(pair));
        row.run(Check::Deleted, || nic_checks::after_deleted_qdisc(pair));
        row.run(Check::KilledOnVlan, || nic_checks::on_vlan(pair));
    }
}

fn check_failovers(row: &mut Row, pair: &mut Pair) {
    if !row.run(Check::Cluster, || cluster(pair)) {
        return;
    }
    row.run(Check::Receive, || receive(pair));
    row.run(Check::Egress, || egress(pair));
    if !row.run(Check::Killed, || faults::killed(pair, CLUSTER, Traffic::All)) {
        return;
    }
    row.run(Check::Serial, || faults::network_cut(pair));
    if !row.run(Check::Panic, || faults::panic(pair, Setup { watchdog: true, ..CLUSTER })) {
        return;
    }
    row.run(Check::Watchdog, || faults::watchdog(pair, Setup { watchdog: true, ..CLUSTER }));
    if row.run(Check::Stop, || faults::stop(pair)) && row.run(Check::Bond, || faults::nic_lost(pair)) {
        row.run(Check::Vlan, || faults::gate_in_vlan(pair));
        row.run(Check::Softdog, || faults::softdog(pair));
    }
}

fn loaded(programs: Vec<Program>) -> Result<String> {
    let mut summaries = Vec::new();
    for Program { name, verified, refused } in programs {
        let short = name.strip_prefix("xbeat_").map_or_else(|| "xdp".to_owned(), str::to_owned);
        match (refused, verified) {
            (Some(reason), _) => anyhow::bail!("{name}: {reason}"),
            (None, Some(count)) => summaries.push(format!("{short} {count}")),
            // Not reported before Linux 5.16.
            (None, None) => summaries.push(short),
        }
    }
    Ok(summaries.join(", "))
}

fn verdicts(tested: &TestResult) -> Result<String> {
    ensure!(tested.passed, "{}", failure(&tested.tail));
    let count = tested.count();
    ensure!(count > 0, "no test ran: {}", tested.tail.join(" / "));
    Ok(format!("{count} tests"))
}

/// Returns the output from the first panic on. The lines before it list tests that passed.
fn failure(lines: &[String]) -> String {
    let start = lines.iter().position(|line| line.contains("panicked at")).unwrap_or(0);
    lines.get(start..).unwrap_or_default().join(" / ")
}

/// Checks that both nodes receive heartbeats with a TC classifier, and see each other up.
fn classifier(pair: &mut Pair) -> Result<String> {
    let setup = Setup { xdp: Xdp::Tcx, ..Setup::DEFAULTS };
    for node in Node::BOTH {
        pair.start(node, setup)?;
    }
    pair.wait_holder()?;
    let receives = pair.status(Node::Alpha)?.receive_mode().to_owned();
    let hook: String = pair.on(Node::Alpha).query(GuestCommand::Classifier { egress: false })?;
    for node in Node::BOTH {
        pair.on(node).run(GuestCommand::Stop)?;
    }
    ensure!(receives == "tcx", "the receive mode is {receives:?}, but the interface has {hook}");
    expect_hook(pair, &hook)
}

fn cluster(pair: &mut Pair) -> Result<String> {
    for node in Node::BOTH {
        pair.start(node, CLUSTER)?;
    }
    let holder = pair.wait_holder()?;
    Ok(format!("{} serves", holder.name()))
}

fn receive(pair: &mut Pair) -> Result<String> {
    let status = pair.status(Node::Alpha)?;
    let (receives, gate) = (status.receive_mode(), status.gate());
    ensure!(receives == "native" && gate == "kernel", "receive mode {receives}, gate in {gate}");
    Ok(format!("{receives} XDP, gate in the {gate}"))
}

fn egress(pair: &mut Pair) -> Result<String> {
    let hook: String = pair.on(Node::Alpha).query(GuestCommand::Classifier { egress: true })?;
    expect_hook(pair, &hook)
}

fn expect_hook(pair: &mut Pair, hook: &str) -> Result<String> {
    let release = pair.on(Node::Alpha).release();
    let expected = if version(release) >= TCX_SINCE { "tcx" } else { "clsact" };
    ensure!(hook == expected, "by {hook}, and not by {expected}");
    Ok(hook.to_owned())
}

/// Parses a kernel release: `6.12.117+deb12-amd64` is 6.12.
fn version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|text| text.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn show_consoles(pair: &mut Pair) {
    for node in Node::BOTH {
        eprintln!("the end of {}'s console:", node.name());
        for line in pair.on(node).tail() {
            eprintln!("  {line}");
        }
    }
    eprintln!("(the whole logs stay with --keep)");
}
