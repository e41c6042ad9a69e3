//! Injects faults into a two-node VM cluster, and checks the failover.
//!
//! Durations and ordering are measured on the survivor's clock alone, from its events and its probes of the
//! virtual IP. The host's clock only provides timeouts.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::config::{self, DEADTIME, Node, Setup, VIP, VLAN_VIP};
use super::machine::poll_until;
use super::pair::Pair;
use super::protocol::{BOND, GuestCommand, NICS, ProbeStats, VLAN};
use crate::lab::{GROUP, clock};

/// Timeout for a failover on a busy host.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Tolerance for a guest's timestamps, since the host may preempt it.
const SLACK_MS: u64 = 500;
/// Number of packets from the virtual IP that prove an open gate, and of unanswered requests that prove a
/// closed one.
const MIN_PACKETS: u64 = 25;
/// Time by which a watchdog that is not kicked has fired. The agent sets it to 2 s, and the device takes at
/// most twice that.
const WATCHDOG_EXPIRY: Duration = Duration::from_secs(5);
/// The same limit on a busy host.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(20);

/// The traffic that a closed gate must block.
#[derive(Clone, Copy, Debug)]
pub(super) enum Traffic {
    All,
    Answers,
}

/// A failover, as the survivor observed it.
struct Failover {
    /// Time from the last heartbeat until the node was declared dead.
    silent_ms: u64,
    served_ns: u64,
    /// Maximum wake-up latency of the survivor's realtime thread, which explains a detection later than the
    /// deadtime.
    late_ms: u64,
}

impl Failover {
    fn summary(&self) -> String {
        let Self { silent_ms, late_ms, .. } = self;
        format!("dead after {silent_ms} ms (wake-up latency up to {late_ms} ms)")
    }
}

/// Kills the holder's agent. Its machine keeps the virtual IP, but must stop answering for it before the
/// other node may serve.
pub(super) fn killed(pair: &mut Pair, setup: Setup, gated: Traffic) -> Result<String> {
    let holder = pair.wait_holder()?;
    let other = holder.peer();
    let own = other.address();
    pair.on(holder).run(GuestCommand::SendDatagrams { from: VIP, to: own })?;
    pair.on(other).run(GuestCommand::Watch { mac: holder.mac(), address: VIP, own })?;
    poll_until("answers and datagrams of the holder", FAILOVER_TIMEOUT, || {
        let probes: ProbeStats = pair.on(other).query(GuestCommand::Watched)?;
        Ok((probes.answers >= MIN_PACKETS && probes.datagrams >= MIN_PACKETS).then_some(()))
    })?;
    let since_ns = pair.on(other).query(GuestCommand::Now)?;
    pair.on(holder).run(GuestCommand::Kill)?;
    let failover = wait_for_failover(pair, holder, since_ns)?;
    let at_failover: ProbeStats = pair.on(other).query(GuestCommand::Watched)?;
    let probes = poll_until("unanswered requests", FAILOVER_TIMEOUT, || {
        let probes: ProbeStats = pair.on(other).query(GuestCommand::Watched)?;
        Ok((probes.requests >= at_failover.requests + MIN_PACKETS).then_some(probes))
    })?;
    pair.on(other).run(GuestCommand::Quiet)?;
    pair.on(holder).run(GuestCommand::Quiet)?;
    pair.start(holder, setup)?;
    pair.wait_holder()?;
    let last_packets = check_gate_closed(&probes, failover.served_ns, gated)?;
    Ok(format!("{}; {last_packets}", failover.summary()))
}

/// Checks that the killed node's kernel served until shortly before the failover, and no longer.
fn check_gate_closed(probes: &ProbeStats, served_ns: u64, gated: Traffic) -> Result<String> {
    let answer = clock::ms_between(probes.last_answer_ns, served_ns);
    let packet = match gated {
        Traffic::All => clock::ms_between(probes.last_datagram_ns, served_ns),
        Traffic::Answers => answer,
    };
    let times = format!("last answer {answer:.0} ms and last packet {packet:.0} ms before the failover");
    let slack = SLACK_MS as f64;
    ensure!(answer > -slack && packet > -slack, "the killed node's kernel still serves: {times}");
    ensure!(answer < 2.0 * slack && packet < 2.0 * slack, "the gate closed far too early: {times}");
    Ok(times)
}

/// Cuts the network while the serial link stays up. No node may be declared dead, the holder must not change,
/// and the network link must recover.
pub(super) fn network_cut(pair: &mut Pair) -> Result<String> {
    let holder = pair.wait_holder()?;
    let other = holder.peer();
    let since_ns = pair.on(other).query(GuestCommand::Now)?;
    // Both guests lose their carrier, as with a cut cable.
    for node in Node::BOTH {
        pair.on(node).qmp().set_link(false)?;
    }
    poll_until("the network link to be dead", FAILOVER_TIMEOUT, || {
        Ok((pair.status(other)?.link(holder, "ucast") == "dead").then_some(()))
    })?;
    clock::pause(2 * DEADTIME)?;
    let (serial, up) = {
        let status = pair.status(other)?;
        (status.link(holder, "serial"), status.sees_up(holder))
    };
    for node in Node::BOTH {
        pair.on(node).qmp().set_link(true)?;
    }
    ensure!(up && serial == "up", "the peer is up: {up}, the serial link is {serial:?}");
    poll_until("the network link to recover", FAILOVER_TIMEOUT, || {
        Ok((pair.status(other)?.link(holder, "ucast") == "up").then_some(()))
    })?;
    ensure!(pair.wait_holder()? == holder, "the group moved");
    let events: Vec<Value> = pair.on(other).query(GuestCommand::Events { since_ns })?;
    let deaths =
        events.iter().filter(|event| has_fields(event, &[("event", "peer"), ("to", "dead")])).count();
    ensure!(deaths == 0, "{deaths} times declared dead");
    Ok("the serial link kept the peer up, no failover".to_owned())
}

/// Panics the holder's kernel. It reboots, and rejoins with `setup`.
pub(super) fn panic(pair: &mut Pair, setup: Setup) -> Result<String> {
    let holder = pair.wait_holder()?;
    let other = holder.peer();
    let since_ns = pair.on(other).query(GuestCommand::Now)?;
    let host_ns = clock::now_ns();
    pair.on(holder).begin(GuestCommand::Panic)?;
    let failover = wait_for_failover(pair, holder, since_ns)?;
    pair.on(holder).qmp().wait("RESET", host_ns, FAILOVER_TIMEOUT)?;
    pair.on(holder).wait_for_boot()?;
    pair.on(holder).prioritise();
    pair.start(holder, setup)?;
    ensure!(pair.wait_holder()? == other, "unexpected failback");
    Ok(format!("{}, booted and joined again", failover.summary()))
}

/// Kills the agent of a node with an armed watchdog, which must then reset the machine.
pub(super) fn watchdog(pair: &mut Pair, setup: Setup) -> Result<String> {
    let node = pair.wait_holder()?.peer();
    let started_ns = clock::now_ns();
    let state: String = pair.on(node).query(GuestCommand::Watchdog)?;
    ensure!(state == "active", "the watchdog is {state}");
    clock::pause(WATCHDOG_EXPIRY)?;
    let fired = pair.on(node).qmp().find("WATCHDOG", started_ns);
    ensure!(fired.is_none(), "the watchdog fired while the agent ran");
    let killed_ns = clock::now_ns();
    pair.on(node).run(GuestCommand::Kill)?;
    let fired = pair.on(node).qmp().wait("WATCHDOG", killed_ns, WATCHDOG_TIMEOUT)?;
    pair.on(node).qmp().wait("RESET", killed_ns, WATCHDOG_TIMEOUT)?;
    pair.on(node).wait_for_boot()?;
    pair.on(node).prioritise();
    pair.start(node, setup)?;
    pair.wait_holder()?;
    Ok(format!("quiet while kicked, reset {:.1} s after the kill", clock::ms_between(killed_ns, fired) / 1e3))
}

/// Checks that a clean shutdown of the agent disarms the watchdog.
pub(super) fn stop(pair: &mut Pair) -> Result<String> {
    let node = pair.wait_holder()?.peer();
    let since_ns = clock::now_ns();
    let before: String = pair.on(node).query(GuestCommand::Watchdog)?;
    pair.on(node).run(GuestCommand::Stop)?;
    let after: String = pair.on(node).query(GuestCommand::Watchdog)?;
    ensure!((before.as_str(), after.as_str()) == ("active", "inactive"), "{before}, then {after}");
    clock::pause(WATCHDOG_EXPIRY)?;
    ensure!(
        pair.on(node).qmp().find("WATCHDOG", since_ns).is_none(),
        "the watchdog fired after a clean shutdown"
    );
    pair.on(node.peer()).run(GuestCommand::Stop)?;
    Ok("the watchdog is closed and stays quiet".to_owned())
}

/// Stalls a machine while its clock runs. softdog resets it, unless the deadtime is longer than the stall.
pub(super) fn softdog(pair: &mut Pair) -> Result<String> {
    const STALL: Duration = Duration::from_secs(3);
    /// Too short to reset the machine by itself.
    const FREEZE: Duration = Duration::from_secs(1);
    let machine = pair.on(Node::Alpha);
    let since_ns = clock::now_ns();
    machine.run(GuestCommand::Start { config: config::with_softdog(Node::Alpha, 2 * STALL) })?;
    machine.stall(STALL)?;
    machine.run(GuestCommand::Stop).context("after a stall within the deadtime")?;
    machine.run(GuestCommand::Start { config: config::with_softdog(Node::Alpha, DEADTIME) })?;
    ensure!(machine.qmp().find("RESET", since_ns).is_none(), "reset before the second stall");
    // If the stall caught the agent awake, it could kick before QEMU delivers softdog's overdue timer interrupt.
    machine.run(GuestCommand::Freeze { duration: FREEZE })?;
    machine.stall(STALL)?;
    machine.qmp().wait("RESET", since_ns, WATCHDOG_TIMEOUT)?;
    Ok(format!("a stall of {STALL:?} resets with a deadtime of {DEADTIME:?}, but not of {:?}", 2 * STALL))
}

/// Unplugs one NIC of the holder's bond. The links over the bond and over its VLAN must stay up, and the
/// holder must not change.
pub(super) fn nic_lost(pair: &mut Pair) -> Result<String> {
    for node in Node::BOTH {
        let (address, address_in_vlan) = (node.address(), node.address_in_vlan());
        pair.on(node).run(GuestCommand::Bond { address, address_in_vlan })?;
        pair.on(node).run(GuestCommand::Start { config: config::bonded(node) })?;
    }
    let holder = pair.wait_holder()?;
    let other = holder.peer();
    let links_up = |pair: &mut Pair| -> Result<bool> {
        let status = pair.status(other)?;
        Ok([BOND, VLAN].iter().all(|interface| status.link(holder, &format!("ucast:{interface}")) == "up"))
    };
    poll_until("both links", FAILOVER_TIMEOUT, || Ok(links_up(pair)?.then_some(())))?;
    let since_ns = pair.on(other).query(GuestCommand::Now)?;
    let active: String = pair.on(holder).query(GuestCommand::ActiveNic)?;
    ensure!(active == NICS[0], "{active} is active at first");
    pair.on(holder).qmp().set_link(false)?;
    poll_until("the other NIC", FAILOVER_TIMEOUT, || {
        let active: String = pair.on(holder).query(GuestCommand::ActiveNic)?;
        Ok((active == NICS[1]).then_some(()))
    })?;
    clock::pause(2 * DEADTIME)?;
    let events: Vec<Value> = pair.on(other).query(GuestCommand::Events { since_ns })?;
    let deaths = events.iter().filter(|event| has_fields(event, &[("to", "dead")])).count();
    ensure!(deaths == 0, "{deaths} nodes or links declared dead: {events:?}");
    ensure!(links_up(pair)?, "a link is not up");
    ensure!(pair.wait_holder()? == holder, "the group moved");
    pair.on(holder).qmp().set_link(true)?;
    let status = pair.status(holder)?;
    let [bond, vlan] = [BOND, VLAN].map(|interface| status.receive_mode_on(interface).to_owned());
    for node in Node::BOTH {
        pair.on(node).run(GuestCommand::Stop)?;
    }
    Ok(format!("no failover; receive mode {bond} on the bond, {vlan} on the VLAN"))
}

/// Checks that a closed gate on a VLAN drops incoming packets for the virtual IP. It needs the bond from
/// [`nic_lost`].
pub(super) fn gate_in_vlan(pair: &mut Pair) -> Result<String> {
    let (node, client) = (Node::Beta, Node::Alpha);
    pair.on(node).run(GuestCommand::Start { config: config::in_vlan(node) })?;
    pair.on(client).run(GuestCommand::SendDatagrams { from: client.address_in_vlan(), to: VLAN_VIP })?;
    let dropped = poll_until("the gate to drop an arriving packet", FAILOVER_TIMEOUT, || {
        Ok(Some(pair.status(node)?.ingress_drops()).filter(|dropped| *dropped > 0))
    });
    pair.on(client).run(GuestCommand::Quiet)?;
    pair.on(node).run(GuestCommand::Stop)?;
    Ok(format!("{} dropped", dropped?))
}

/// Waits until the other node serves, and checks in its events that it declared `lost` dead in time.
fn wait_for_failover(pair: &mut Pair, lost: Node, since_ns: u64) -> Result<Failover> {
    let survivor = lost.peer();
    let serving = [("event", "group"), ("group", GROUP), ("to", "serving")];
    // The status can show a failover before its events have arrived.
    let events = poll_until("a failover", FAILOVER_TIMEOUT, || {
        let events: Vec<Value> = pair.on(survivor).query(GuestCommand::Events { since_ns })?;
        Ok(events.iter().any(|event| has_fields(event, &serving)).then_some(events))
    })?;
    let find = |fields: &[(&str, &str)]| {
        events.iter().find(|event| has_fields(event, fields)).with_context(|| format!("no event {fields:?}"))
    };
    let dead = find(&[("event", "peer"), ("peer", lost.name()), ("to", "dead")])?;
    let served = find(&serving)?;
    let silent_ms = dead.get("silent_ms").and_then(Value::as_u64).context("the event has no silent_ms")?;
    let served_ns = served.get("t_ns").and_then(Value::as_u64).context("the event has no t_ns")?;
    let deadtime_ms = DEADTIME.as_millis() as u64;
    ensure!(silent_ms >= deadtime_ms, "declared dead after {silent_ms} ms of silence, before the deadtime");
    ensure!(silent_ms <= deadtime_ms + SLACK_MS, "declared dead only after {silent_ms} ms of silence");
    let late_ms = pair.status(survivor)?.lateness_max_us() / 1000;
    Ok(Failover { silent_ms, served_ns, late_ms })
}

fn has_fields(event: &Value, fields: &[(&str, &str)]) -> bool {
    fields.iter().all(|(key, wanted)| event.get(key).and_then(Value::as_str) == Some(wanted))
}
