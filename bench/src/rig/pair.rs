//! Starts, monitors and restarts the two nodes of a competitor in the rig's network.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::cluster::Cluster;
use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::competitor::{Competitor, Profile};
use super::daemon::{Daemon, LogEvent, signal};
use super::vip::VipMover;
use super::{Fault, Instance, RoleChange, Setup, VIP};

/// How long a pair may take to come up.
const START_TIMEOUT: Duration = Duration::from_secs(40);
/// A pair is healthy after this long with a single holder and no membership change.
const STEADY: Duration = Duration::from_millis(500);

pub(super) struct Pair {
    competitor: Competitor,
    setup: Setup,
    profile: Profile,
    daemons: [Option<Daemon>; 2],
    mover: Option<Arc<Mutex<VipMover>>>,
    /// When the last fault was undone.
    reverted_ns: u64,
}

impl Pair {
    pub(super) fn start(competitor: Competitor, setup: Setup, cluster: &Cluster) -> Result<Self> {
        let profile = competitor.profile();
        let mover = profile.moves_address_on.map(|event| VipMover::new(cluster.network(), event));
        let mover = mover.transpose()?.map(|mover| Arc::new(Mutex::new(mover)));
        let daemons = [None, None];
        let mut pair = Self { competitor, setup, profile, daemons, mover, reverted_ns: 0 };
        (0..2).try_for_each(|node| pair.start_node(node, cluster))?;
        pair.with_mover(|mover| mover.take(0))?;
        Ok(pair)
    }

    fn start_node(&mut self, node: usize, cluster: &Cluster) -> Result<()> {
        let instance = Instance { directory: cluster.scratch().root(), node, setup: self.setup };
        let script = (self.profile.prepare)(&instance)?;
        let mover = self.mover.clone();
        let on_event = move |event| {
            let Some(mover) = &mover else { return };
            if let Err(error) = mover.lock().unwrap_or_else(PoisonError::into_inner).handle_event(node, event)
            {
                eprintln!("warning: the address was not moved: {error:#}");
            }
        };
        self.daemons[node] =
            Some(Daemon::start(cluster.host(node)?, &script, self.profile.parse_line, on_event)?);
        Ok(())
    }

    /// Restarts a node if the fault stopped it, and removes its leftover virtual IP.
    pub(super) fn revert(&mut self, fault: Fault, node: usize, cluster: &Cluster) -> Result<()> {
        self.reverted_ns = clock::now_ns();
        let has_ended = match fault {
            Fault::Kill => true,
            Fault::Move => self.competitor == Competitor::Keepalived,
            Fault::Cut | Fault::Partition | Fault::Carrier | Fault::Freeze => false,
        };
        if has_ended {
            self.daemons[node] = None;
            let host = cluster.host(node)?;
            if host.has_address(VIP.into())? {
                host.ip(&format!("addr del {VIP}/24 dev eth0"))?;
            }
            self.with_mover(|mover| {
                mover.holder = 1 - node;
                Ok(())
            })?;
            self.start_node(node, cluster)?;
        }
        Ok(())
    }

    /// Waits until one node serves, both have settled, and a failure of the holder would be detected in time.
    pub(super) fn wait_healthy(&mut self, cluster: &Cluster) -> Result<usize> {
        let started_ns = self.daemons.iter().flatten().map(|daemon| daemon.started_ns).max().unwrap_or(0);
        let settled_ns = started_ns.max(self.reverted_ns) + clock::ns(self.profile.settle);
        let pause_until =
            |at_ns: u64| clock::pause(Duration::from_nanos(at_ns.saturating_sub(clock::now_ns())));
        pause_until(settled_ns)?;
        let holder = clock::wait_for("a pair of which one node serves", START_TIMEOUT, || {
            Ok(if self.is_stable(settled_ns) { serving(cluster) } else { None })
        })?;
        pause_until(started_ns + clock::ns(self.profile.warmup))?;
        self.with_mover(|mover| {
            mover.holder = holder;
            Ok(())
        })?;
        Ok(holder)
    }

    /// Returns whether both nodes see each other, without a recent membership change.
    fn is_stable(&self, settled_ns: u64) -> bool {
        let lately_ns = settled_ns.max(clock::now_ns().saturating_sub(clock::ns(STEADY)));
        self.daemons.iter().flatten().all(|daemon| {
            let log = daemon.log();
            let newest = log.events.iter().rev().find(|(_, event)| match self.competitor {
                Competitor::Keepalived => matches!(event, LogEvent::Serves | LogEvent::Yields),
                Competitor::Heartbeat | Competitor::Corosync | Competitor::Bfdd => {
                    matches!(event, LogEvent::Dead | LogEvent::Alive)
                }
            });
            newest.is_some_and(|(at_ns, event)| {
                *event != LogEvent::Dead && (self.competitor == Competitor::Keepalived || *at_ns < lately_ns)
            })
        })
    }

    pub(super) fn processes(&self, node: usize) -> Vec<u32> {
        self.daemons[node].as_ref().map_or_default(Daemon::processes)
    }

    /// Returns the times at which `node` declared its peer dead. keepalived does not log that, so becoming
    /// master is used.
    pub(super) fn detections(&self, node: usize, from_ns: u64) -> Vec<u64> {
        let detection = match self.competitor {
            Competitor::Keepalived => LogEvent::Serves,
            Competitor::Heartbeat | Competitor::Corosync | Competitor::Bfdd => LogEvent::Dead,
        };
        let Some(daemon) = &self.daemons[node] else { return Vec::new() };
        let log = daemon.log();
        let detections = log.events.iter().filter(|(at_ns, event)| *at_ns >= from_ns && *event == detection);
        detections.map(|(at_ns, _)| *at_ns).collect()
    }

    /// Returns each node's role changes. Software without roles is symmetric: the first node counts as the
    /// holder throughout, and the second one as serving while it has lost the first.
    pub(super) fn role_changes(&self) -> Vec<RoleChange> {
        let Some(trigger) = self.profile.moves_address_on else {
            return (0..2)
                .flat_map(|node| self.logged_roles(node, LogEvent::Serves, LogEvent::Yields))
                .collect();
        };
        let mut changes = vec![RoleChange { at_ns: 0, node: 0, serves: true }];
        changes.extend(self.logged_roles(1, trigger, LogEvent::Alive));
        changes
    }

    fn logged_roles(&self, node: usize, starts: LogEvent, stops: LogEvent) -> Vec<RoleChange> {
        let events = self.daemons[node].iter().flat_map(|daemon| daemon.log().events.clone());
        let relevant = events.filter(|(_, event)| [starts, stops].contains(event));
        relevant.map(|(at_ns, event)| RoleChange { at_ns, node, serves: event == starts }).collect()
    }

    /// Triggers a switchover away from `node`, as an operator would.
    pub(super) fn switch_over(&self, node: usize, cluster: &Cluster) -> Result<()> {
        let processes = self.processes(node);
        let leader = processes.first().context("nothing runs")?;
        match self.competitor {
            Competitor::Keepalived => signal(&[*leader], Signal::SIGTERM),
            Competitor::Heartbeat => {
                let mut command = cluster.host(node)?.command("timeout");
                command.args(["10", "nsenter", "-t", &leader.to_string(), "-m", "-u", "-p"]);
                let output = command.args(["/usr/share/heartbeat/hb_standby", "all"]).output()?;
                let event = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "hb_standby: {}", event.trim());
            }
            Competitor::Corosync | Competitor::Bfdd => {
                bail!("{} moves no address itself", self.competitor.name())
            }
        }
        Ok(())
    }

    /// Prints what the daemons logged first.
    pub(super) fn print_logs(&self) {
        for (node, daemon) in self.daemons.iter().enumerate() {
            for line in daemon.iter().flat_map(|daemon| daemon.log().lines.clone()) {
                eprintln!("{} n{node} | {line}", self.competitor.name());
            }
        }
    }

    fn with_mover(&self, work: impl FnOnce(&mut VipMover) -> Result<()>) -> Result<()> {
        let Some(mover) = &self.mover else { return Ok(()) };
        work(&mut mover.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        // Both at once, since each takes a while to end.
        self.daemons.iter().flatten().for_each(Daemon::kill);
    }
}

/// Returns the node that sent all recent responses to the client.
fn serving(cluster: &Cluster) -> Option<usize> {
    let recent = cluster.client().answers_since(clock::now_ns().saturating_sub(clock::ns(STEADY)));
    let first = recent.first()?.node;
    let sent = STEADY.as_micros() / cluster.spec().probe_interval.as_micros();
    let is_steady = recent.len() as u128 > sent * 2 / 3 && recent.iter().all(|answer| answer.node == first);
    is_steady.then(|| usize::from(first))
}
