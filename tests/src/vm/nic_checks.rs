//! Checks that xbeat's default settings do not change a NIC, and that the gate works alongside other tools'
//! qdiscs and on a VLAN.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::config::{FILES, Node, Setup};
use super::faults::{self, Traffic};
use super::initramfs::RELEASES;
use super::machine::poll_until;
use super::pair::Pair;
use super::protocol::{GuestCommand, INTERFACE, VLAN_ID};
use crate::lab::clock;

/// A restart must be shorter than `initdead`, and takes about 4 s on an emulated processor.
const DEFAULTS: Setup = Setup { initdead: Duration::from_secs(12), ..Setup::DEFAULTS };
const TIMEOUT: Duration = Duration::from_secs(30);
/// A format of the handover file that this release can read.
const HANDOVER_FORMAT: u32 = 4;

/// The properties of a NIC that attaching XDP may change.
#[derive(Debug, PartialEq, Eq)]
struct NicState {
    carrier_changes: String,
    offloads: Vec<String>,
}

fn exec(pair: &mut Pair, node: Node, line: &str) -> Result<String> {
    pair.on(node).query(GuestCommand::Exec { line: line.to_owned() })
}

fn exec_on_both(pair: &mut Pair, lines: &[&str]) -> Result<()> {
    Node::BOTH
        .into_iter()
        .try_for_each(|node| lines.iter().try_for_each(|line| exec(pair, node, line).map(drop)))
}

fn read(pair: &mut Pair, node: Node, attribute: &str) -> Result<String> {
    pair.on(node).query(GuestCommand::Read { path: format!("/sys/class/net/{INTERFACE}/{attribute}") })
}

fn nic_state(pair: &mut Pair, node: Node) -> Result<NicState> {
    let offloads = exec(pair, node, &format!("ethtool -k {INTERFACE}"))?;
    let offloads = offloads.lines().filter(|line| line.ends_with(": on")).map(str::to_owned).collect();
    Ok(NicState { carrier_changes: read(pair, node, "carrier_changes")?, offloads })
}

fn start_both(pair: &mut Pair) -> Result<Node> {
    Node::BOTH.into_iter().try_for_each(|node| pair.start(node, DEFAULTS))?;
    pair.wait_holder()
}

fn stop_both(pair: &mut Pair) -> Result<()> {
    Node::BOTH.into_iter().try_for_each(|node| pair.on(node).run(GuestCommand::Stop))
}

/// Kills the holder's agent, and then stops both. After a failure, one of them may not be running.
fn kill_holder_and_stop(pair: &mut Pair, gated: Traffic) -> Result<String> {
    let result = faults::killed(pair, DEFAULTS, gated);
    let [alpha, beta] = Node::BOTH.map(|node| pair.on(node).run(GuestCommand::Stop));
    let summary = result?;
    alpha.and(beta).map(|()| summary)
}

fn bring_up(pair: &mut Pair) -> Result<()> {
    for node in Node::BOTH {
        exec(pair, node, &format!("ip address add {}/24 dev {INTERFACE}", node.address()))?;
        exec(pair, node, &format!("ip link set {INTERFACE} up"))?;
        poll_until("a carrier", TIMEOUT, || {
            Ok((read(pair, node, "operstate")?.trim() != "down").then_some(()))
        })?;
    }
    Ok(())
}

/// Swaps the names of `eth0` and another NIC, in both machines. All NICs are on one segment, and have the
/// same MAC address.
fn swap_nics(pair: &mut Pair, other: &str) -> Result<()> {
    let [away, back] = [format!("ip link set {other} name eth0"), format!("ip link set spare name {other}")];
    exec_on_both(
        pair,
        &["ip address flush dev eth0", "ip link set eth0 down", "ip link set eth0 name spare", &away, &back],
    )?;
    bring_up(pair)
}

/// Starts, restarts, upgrades and stops agents with default settings, and checks that `nic` does not change.
pub(super) fn nic_unchanged(pair: &mut Pair, nic: &str) -> Result<String> {
    if nic != INTERFACE {
        swap_nics(pair, nic)?;
    }
    let result = lifecycle(pair).and_then(|mode| Ok(format!("{mode}; upgraded: {}", upgrade(pair)?)));
    if nic != INTERFACE {
        swap_nics(pair, nic)?;
    }
    result
}

fn restart(pair: &mut Pair, node: Node) -> Result<()> {
    exec(pair, node, &format!("xbeat restart --wait --config {FILES}/xbeat.toml"))?;
    let log: Vec<String> = pair.on(node).query(GuestCommand::Log)?;
    ensure!(pair.wait_holder()? == node, "the group moved: {}", log.join("\n"));
    Ok(())
}

fn expect_unchanged(pair: &mut Pair, node: Node, before: &NicState, step: &str) -> Result<()> {
    let now = nic_state(pair, node)?;
    ensure!(now == *before, "the {step} changed the NIC from {before:?} to {now:?}");
    Ok(())
}

fn lifecycle(pair: &mut Pair) -> Result<String> {
    let before = [nic_state(pair, Node::Alpha)?, nic_state(pair, Node::Beta)?];
    let node = start_both(pair)?;
    let before = &before[node as usize];
    let mode = pair.status(node)?.receive_mode().to_owned();
    expect_unchanged(pair, node, before, "start")?;
    restart(pair, node)?;
    expect_unchanged(pair, node, before, "restart")?;
    stop_both(pair)?;
    expect_unchanged(pair, node, before, "stop")?;
    // Changing the MTU resets some NICs, so this comes after the comparisons.
    pair.start(node, DEFAULTS)?;
    exec(pair, node, "ip link set eth0 mtu 9000").context("jumbo frames are refused")?;
    exec(pair, node, "ip link set eth0 mtu 1500")?;
    pair.on(node).run(GuestCommand::Stop)?;
    Ok(mode)
}

/// Loads the new release's eBPF programs, as a restart does first, and returns the time taken. The old agent
/// allows 10 s for that, which the verifier may exceed on an emulated processor.
fn load_programs(pair: &mut Pair, node: Node) -> Result<Duration> {
    let began_ns = clock::now_ns();
    exec(pair, node, &format!("xbeat check --resumes {HANDOVER_FORMAT} --config {FILES}/xbeat.toml"))?;
    Ok(Duration::from_nanos(clock::now_ns() - began_ns))
}

/// Upgrades from the last release. Returns a summary with the mode that is kept.
fn upgrade(pair: &mut Pair) -> Result<String> {
    let node = Node::Alpha;
    let [last, this] = RELEASES.map(|path| GuestCommand::Install { path: path.to_owned() });
    pair.on(node).run(last)?;
    let started = pair.start(node, DEFAULTS);
    pair.on(node).run(this)?;
    started?;
    poll_until("the last release to serve", TIMEOUT, || Ok(pair.status(node)?.serves().then_some(())))?;
    pair.start(node.peer(), DEFAULTS)?;
    ensure!(pair.wait_holder()? == node, "the group left the last release");
    let mode = pair.status(node)?.receive_mode().to_owned();
    let before = nic_state(pair, node)?;
    let load_time = load_programs(pair, node)?;
    restart(pair, node)?;
    let status = pair.status(node)?;
    ensure!(status.receive_mode() == mode, "{mode} became {}", status.receive_mode());
    ensure!(status.version() == env!("CARGO_PKG_VERSION"), "the old process still runs");
    expect_unchanged(pair, node, &before, "upgrade")?;
    stop_both(pair)?;
    expect_unchanged(pair, node, &before, "stop after the upgrade")?;
    Ok(format!("{mode}, loaded in {load_time:.1?}"))
}

/// Kills the holder's agent on an interface with an `ingress` qdisc. Without TCX only incoming packets are
/// gated there, so the killed node does not answer but may still send.
pub(super) fn with_ingress_qdisc(pair: &mut Pair) -> Result<String> {
    exec_on_both(
        pair,
        &[
            "tc qdisc replace dev eth0 clsact",
            "tc qdisc del dev eth0 clsact",
            "tc qdisc add dev eth0 ingress",
        ],
    )?;
    let holder = start_both(pair)?;
    let gate = pair.status(holder)?.gate().to_owned();
    let result = kill_holder_and_stop(pair, if gate == "kernel" { Traffic::All } else { Traffic::Answers });
    exec_on_both(pair, &["tc qdisc del dev eth0 ingress"])?;
    Ok(format!("gate in the {gate}; {}", result?))
}

pub(super) fn after_deleted_qdisc(pair: &mut Pair) -> Result<String> {
    let holder = start_both(pair)?;
    let had_filter = exec(pair, holder, "tc filter show dev eth0 egress")?.contains("xbeat");
    exec_on_both(pair, &["tc qdisc replace dev eth0 clsact", "tc qdisc del dev eth0 clsact"])?;
    poll_until("the repair", TIMEOUT, || {
        Ok((exec(pair, holder, "tc filter show dev eth0 egress")?.contains("xbeat") == had_filter)
            .then_some(()))
    })?;
    kill_holder_and_stop(pair, Traffic::All)
}

pub(super) fn on_vlan(pair: &mut Pair) -> Result<String> {
    let add = format!("ip link add link trunk name eth0 type vlan id {VLAN_ID}");
    exec_on_both(
        pair,
        &["ip address flush dev eth0", "ip link set eth0 down", "ip link set eth0 name trunk up", &add],
    )?;
    bring_up(pair)?;
    start_both(pair)?;
    let result = kill_holder_and_stop(pair, Traffic::All);
    exec_on_both(pair, &["ip link del eth0", "ip link set trunk down", "ip link set trunk name eth0"])?;
    bring_up(pair)?;
    result
}
