//! Injects a fault into the holder, and times each stage of the failover. The demo, the benchmarks and the
//! tests all use this.
//!
//! All times are in CLOCK_MONOTONIC. Frames are captured on the survivor's port.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::TIMEOUT;
use super::client::Gap;
use super::clock;
use super::cluster::Cluster;
use super::events::Events;
use super::network::Port;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Kill {
    /// The agent, with SIGKILL
    Agent,
    /// The network link
    Link,
    /// Both at once
    Both,
}

/// The times of the stages of a failover, in order.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Stages {
    pub fault_ns: u64,
    /// When the last heartbeat of the holder went to the survivor.
    pub last_heartbeat_ns: u64,
    pub dead_ns: u64,
    pub added_ns: u64,
    /// When the first gratuitous ARP or unsolicited NA was on the network.
    pub garp_ns: u64,
    pub gap: Gap,
}

impl Kill {
    pub const fn label(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Link => "link",
            Self::Both => "both",
        }
    }
}

impl Stages {
    /// Returns how long after the deadtime the node was declared dead, counted from its last heartbeat.
    pub fn overshoot_ms(&self, deadtime: Duration) -> f64 {
        clock::ms_between(self.last_heartbeat_ns, self.dead_ns) - deadtime.as_secs_f64() * 1e3
    }
}

/// Injects the fault into `node`. Returns its time.
pub fn inject(cluster: &Cluster, node: usize, kill: Kill) -> Result<u64> {
    let fault_ns = clock::now_ns();
    match kill {
        Kill::Agent => cluster.agent(node)?.kill()?,
        Kill::Link => cut_all(cluster, node)?,
        Kill::Both => {
            cluster.agent(node)?.kill()?;
            cut_all(cluster, node)?;
        }
    }
    Ok(fault_ns)
}

/// Sleeps until a given phase (0 to 1) of a heartbeat interval, a few intervals after a heartbeat seen at
/// `seen_ns`.
///
/// The outage depends on when in the interval the fault occurs. Evenly spread phases make that contribution
/// the same in every series.
pub fn sleep_to_phase(seen_ns: u64, interval: Duration, phase: f64) {
    let interval_ns = clock::ns(interval);
    let ahead = (clock::now_ns().saturating_sub(seen_ns) / interval_ns + 2) * interval_ns;
    clock::sleep_until(seen_ns + ahead + clock::ns(interval.mul_f64(phase)));
}

/// Undoes [`inject`]: restores the links, and then starts a new agent.
pub fn recover(cluster: &mut Cluster, node: usize, kill: Kill) -> Result<()> {
    match kill {
        Kill::Agent => {}
        Kill::Link | Kill::Both => {
            for bridge in 0..cluster.network().bridges() {
                cluster.network().heal(Port { host: node, bridge })?;
            }
        }
    }
    match kill {
        Kill::Link => Ok(()),
        Kill::Agent | Kill::Both => {
            cluster.agent_mut(node)?.reap(TIMEOUT)?;
            cluster.start_agent(node)
        }
    }
}

fn cut_all(cluster: &Cluster, node: usize) -> Result<()> {
    for bridge in 0..cluster.network().bridges() {
        cluster.network().cut(Port { host: node, bridge })?;
    }
    Ok(())
}

/// Injects the fault into `holder`, and times the failover to `survivor`, whose events are in `events`.
pub fn fail_over(
    cluster: &Cluster,
    holder: usize,
    survivor: usize,
    kill: Kill,
    events: &Events,
    timeout: Duration,
) -> Result<Stages> {
    let before_ns = clock::now_ns().saturating_sub(clock::ns(Duration::from_millis(300)));
    let fault_ns = inject(cluster, holder, kill)?;
    time_stages(cluster, holder, survivor, before_ns, fault_ns, events, timeout)
}

fn time_stages(
    cluster: &Cluster,
    holder: usize,
    survivor: usize,
    before_ns: u64,
    fault_ns: u64,
    events: &Events,
    timeout: Duration,
) -> Result<Stages> {
    let dead = [("event", "peer"), ("peer", cluster.name(holder)), ("to", "dead")];
    let dead_ns = events.wait(fault_ns, &dead, timeout)?.at_ns;
    let address = cluster.address()?;
    let added_ns = events.wait(fault_ns, &[("event", "address"), ("to", "added")], timeout)?.at_ns;
    let capture = cluster.capture(survivor)?;
    let garp_ns = clock::wait_for("a gratuitous ARP or unsolicited NA", timeout, || {
        Ok(capture.first_garp_ns(address, fault_ns))
    })?;
    let last_heartbeat_ns = capture
        .last_heartbeat_ns(u8::try_from(holder)?, dead_ns)
        .context("no heartbeat of the holder was captured")?;
    let answer = |node: usize| {
        let answers = cluster.client().answers_since(before_ns);
        answers.into_iter().filter(move |answer| usize::from(answer.node) == node)
    };
    let first = clock::wait_for("an answer from the survivor", timeout, || Ok(answer(survivor).next()))?;
    let last = answer(holder).next_back().context("the holder answered nothing before the fault")?;
    let gap = Gap { last, first };
    Ok(Stages { fault_ns, last_heartbeat_ns, dead_ns, added_ns, garp_ns, gap })
}
