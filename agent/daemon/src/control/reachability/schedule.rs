//! Schedules rounds of reachability probes, and collects their results. Each round runs on its own thread,
//! since it takes seconds.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use agent_common::{GroupId, NodeId};
use agent_config::ports;
use agent_config::settings::Settings;
use agent_core::Snapshot;
use agent_core::reports::{LeaseId, Reached};
use agent_kernel::time_scale::scaled;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::results::{FAILURE_THRESHOLD, ProbeResult, ProbeResults};
use super::{prober, routes, targets};

/// Delay before the first round, which gives the peers' heartbeats time to arrive.
const INITIAL_DELAY: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a probe fails, or after a group was skipped.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Kept small, since stacks are locked in memory.
const STACK_SIZE: usize = 256 * 1024;
/// Capacity of the result queue. Several nodes may fail at once.
const RESULT_QUEUE_CAPACITY: usize = 8;

/// Returns the minimum time for which a probe has been failing when it is reported.
pub(in crate::control) fn confirmation_time() -> Duration {
    scaled(RETRY_INTERVAL) * u32::from(FAILURE_THRESHOLD - 1)
}

/// The holder of a group, and its epoch.
type Holder = (Option<NodeId>, u64);

pub(in crate::control) enum ProbeEvent {
    /// The next round is due.
    Due,
    Finished(Round),
    /// The host of a dead peer answers, so only its agent is down.
    HostUp(NodeId),
    /// The progress or the result of probing a routed group that `lease` has begun to serve.
    Route {
        group: GroupId,
        lease: LeaseId,
        reached: Reached,
    },
}

pub(in crate::control) struct Round {
    results: Vec<ProbeResult>,
    /// The holders at the start of the round.
    holders: Vec<Holder>,
}

pub(in crate::control) struct Schedule {
    due: Instant,
    results: mpsc::Receiver<ProbeEvent>,
    sender: mpsc::Sender<ProbeEvent>,
    /// A token for the last route probe of each group. The probe ends when that is dropped.
    route_probes: BTreeMap<GroupId, Arc<()>>,
}

impl Schedule {
    pub(in crate::control) fn new() -> Self {
        let (sender, results) = mpsc::channel(RESULT_QUEUE_CAPACITY);
        Self { due: Instant::now() + scaled(INITIAL_DELAY), results, sender, route_probes: BTreeMap::new() }
    }

    /// Waits for the next event. Cancel safe.
    pub(in crate::control) async fn next(&mut self) -> ProbeEvent {
        tokio::select! {
            () = sleep_until(self.due) => ProbeEvent::Due,
            Some(result) = self.results.recv() => result,
        }
    }

    pub(in crate::control) fn start_round(&mut self, snapshot: &Snapshot, settings: &Arc<Settings>) {
        let is_in_transition =
            snapshot.groups.iter().any(|group| group.holder.is_some() && !targets::is_stable(group));
        self.due = Instant::now() + scaled(if is_in_transition { RETRY_INTERVAL } else { INTERVAL });
        let probe_targets = targets::select(snapshot, settings);
        let holders = holders(snapshot);
        self.spawn(settings, move |settings| {
            let results = prober::probe_all(&probe_targets, settings)?;
            Ok(Some(ProbeEvent::Finished(Round { results, holders })))
        });
    }

    pub(in crate::control) fn finish_round(
        &mut self,
        mut round: Round,
        snapshot: &Snapshot,
        probe_results: &mut ProbeResults,
    ) {
        let current_holders = holders(snapshot);
        // Discard the results of groups whose holder changed during the round.
        round.results.retain(|result| {
            let index = result.kind.group().index();
            current_holders.get(index) == round.holders.get(index)
        });
        probe_results.record(round.results);
        if probe_results.has_failure() {
            self.due = Instant::now() + scaled(RETRY_INTERVAL);
        }
    }

    /// Probes the host of a peer that has been declared dead.
    pub(in crate::control) fn probe_host(&self, peer: NodeId, snapshot: &Snapshot, settings: &Arc<Settings>) {
        // A drill holds the reboot lock. Its host answers, although it simulates a failure.
        let is_drill = snapshot.reboot_lock.node(settings.me) == Some(peer);
        let addresses: Vec<IpAddr> = prober::link_addresses(peer, settings).into_keys().collect();
        if settings.runtime.probes && !is_drill && !addresses.is_empty() {
            self.spawn(settings, move |settings| {
                Ok(prober::host_is_up(&addresses, settings)?.then_some(ProbeEvent::HostUp(peer)))
            });
        }
    }

    /// Probes the routed virtual IPs of a group that `lease` has served `since` then.
    pub(in crate::control) fn probe_route(
        &mut self,
        group: GroupId,
        lease: LeaseId,
        since: agent_core::Instant,
        settings: &Arc<Settings>,
    ) {
        let Some(configured) = settings.groups.get(group.index()).filter(|_| settings.runtime.probes) else {
            return;
        };
        let routed = configured.addresses.iter().filter(|vip| vip.routed);
        let addresses: Vec<IpAddr> = routed.map(|vip| vip.address).collect();
        if addresses.is_empty() {
            return;
        }
        let port = ports::probed(configured).first().copied();
        let token = Arc::new(());
        let is_wanted = Arc::downgrade(&token);
        self.route_probes.insert(group, token);
        let sender = self.sender.clone();
        self.spawn(settings, move |_| {
            routes::measure(&addresses, port, since, |reached| {
                let event = ProbeEvent::Route { group, lease: lease.clone(), reached };
                is_wanted.strong_count() > 0 && sender.blocking_send(event).is_ok()
            });
            Ok(None)
        });
    }

    pub(in crate::control) fn cancel_route_probe(&mut self, group: GroupId) {
        self.route_probes.remove(&group);
    }

    fn spawn(
        &self,
        settings: &Arc<Settings>,
        probe: impl FnOnce(&Settings) -> io::Result<Option<ProbeEvent>> + Send + 'static,
    ) {
        let sender = self.sender.clone();
        let settings = Arc::clone(settings);
        let spawned = Builder::new().name("outside".to_owned()).stack_size(STACK_SIZE).spawn(move || {
            match probe(&settings) {
                // Fails if the main loop has exited, or if many nodes failed at once.
                Ok(Some(result)) => drop(sender.try_send(result)),
                Ok(None) => {}
                Err(error) => debug!("cannot probe the virtual IPs: {error}"),
            }
        });
        if let Err(error) = spawned {
            debug!("cannot start a thread for probes: {error}");
        }
    }
}

fn holders(snapshot: &Snapshot) -> Vec<Holder> {
    snapshot.groups.iter().map(|group| (group.holder, group.epoch)).collect()
}
