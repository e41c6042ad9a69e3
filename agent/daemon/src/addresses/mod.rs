//! Adds and removes virtual IPs (VIPs), and announces them with gratuitous ARP or unsolicited NA. This is the
//! `takeover` thread. It is separate from the realtime thread because the kernel can delay a netlink request
//! for milliseconds. Its sockets are opened at startup.
//!
//! Jobs and results pass through bounded queues. If the realtime thread exits without releasing its VIPs,
//! this thread removes them: a node that sends no heartbeats must not serve.

mod conflicts;
pub mod gratuitous_arp;
pub mod interfaces;
pub mod jobs;
pub mod leftovers;
pub mod open_gates;
mod precheck;
pub mod schedule;
mod source_routes;
pub mod virtual_ip;

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use agent_api::states::AddressChange;
use agent_common::GroupSet;
use agent_config::addresses::drained_groups;
use agent_config::settings::Settings;
use agent_core::{AddressRef, Failure, Instant};
use agent_kernel::clock;
use agent_kernel::net::address::{self, AssignedAddress};
use agent_kernel::net::changes::{Change, Changes};
use agent_kernel::net::packet::PacketSocket;
use agent_kernel::net::source_routes::clear_preferred_source;
use agent_kernel::netlink::{Netlink, Request, RequestError};
use agent_kernel::waker::Waker;

use crate::addresses::conflicts::ConflictDetector;
use crate::addresses::interfaces::InterfaceReadiness;
use crate::addresses::jobs::{AddressReport, AddressResult, Job, Task};
use crate::addresses::open_gates::OpenGates;
use crate::addresses::virtual_ip::VirtualIp;
use crate::channels::announcements::Announcements;
use crate::channels::commands::PauseReason;
use crate::channels::queue::{Receiver, Sender};
use crate::channels::stats::Stats;
use crate::channels::thread_events::{Occurrence, ThreadEvent};

/// Minimum capacity of the job queue and of the result queue.
const QUEUE_CAPACITY_MIN: usize = 512;
/// Jobs that can be pending for one VIP: release, announce, acquire or release, and defend. There are
/// fewer results: one of the last job, one of a reconciliation, and a conflict.
const JOBS_PER_ADDRESS: usize = 4;
/// Delay from a netlink notification to the reconciliation. This thread causes most notifications itself, and
/// the next job of a failover has priority.
const RECONCILE_DELAY: Duration = Duration::from_millis(2);
/// Retry interval after the kernel failed to list the addresses.
const RECONCILE_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of jobs, or of lifetime renewals, in one batch.
const BATCH_MAX: usize = 64;
/// Maximum wait for the local routes of a batch of IPv6 VIPs, and the interval between its checks.
const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_millis(100);
const LOCAL_ROUTE_INTERVAL: Duration = Duration::from_micros(200);

/// The queue endpoints and shared state of this thread.
pub struct Queues {
    /// Signalled for each job, and when the readiness of an interface changes.
    pub waker: Waker,
    pub jobs: Receiver<Job>,
    pub outcomes: Sender<AddressReport>,
    /// To the control thread.
    pub events: Sender<ThreadEvent>,
    pub interfaces: Arc<InterfaceReadiness>,
    pub gates: Arc<OpenGates>,
    /// Used to notify the `clients` thread that a VIP was announced.
    pub announcements: Arc<Announcements>,
    /// Set by the realtime thread before it exits, if the VIPs must stay for the next process.
    pub handed_over: Arc<OnceLock<PauseReason>>,
}

pub struct AddressManager {
    /// Sorted by [`AddressRef`].
    addresses: Vec<VirtualIp>,
    netlink: Netlink,
    changes: Changes,
    conflicts: ConflictDetector,
    packets: Option<PacketSocket>,
    queues: Queues,
    stats: Arc<Stats>,
    refresh: Duration,
    /// Maximum time for which the peers wait for the next process during a restart.
    pause_max: Duration,
    reconcile_at: Instant,
    /// Time of the next precheck.
    precheck_at: Instant,
    /// The last observed value of [`InterfaceReadiness::changes`].
    interfaces_seen: u32,
    /// The last observed set of open gates.
    gates_seen: GroupSet,
    /// The groups with `drain`.
    drained: GroupSet,
}

/// Returns the capacity of the job and result queues, which hold the jobs of all VIPs at once.
pub fn queue_capacity(settings: &Settings) -> usize {
    QUEUE_CAPACITY_MIN.max(settings.addresses().saturating_mul(JOBS_PER_ADDRESS))
}

fn is_vip(all: &[VirtualIp], address: IpAddr) -> bool {
    all.iter().any(|ours| ours.settings.address == address)
}

/// Returns whether a netlink notification concerns a VIP, its interface or the default route.
fn affects_vips(vips: &[VirtualIp], change: &Change<'_>) -> bool {
    match *change {
        Change::Address { address, index } => {
            is_vip(vips, address) || vips.iter().any(|vip| vip.index() == Some(index))
        }
        Change::DefaultRoute => true,
        Change::Interface { .. } => false,
    }
}

impl AddressManager {
    /// Creates the manager without modifying any interface. Without `packets`, no VIP is announced.
    pub fn new(
        settings: &Settings,
        netlink: Netlink,
        changes: Changes,
        packets: Option<PacketSocket>,
        queues: Queues,
        stats: Arc<Stats>,
    ) -> Self {
        Self {
            addresses: virtual_ip::all(settings),
            netlink,
            changes,
            conflicts: if packets.is_some() {
                ConflictDetector::open(settings)
            } else {
                ConflictDetector::default()
            },
            packets,
            stats,
            refresh: settings.runtime.announce_refresh,
            pause_max: settings.timing.initdead,
            // Immediately: the realtime thread must learn of VIPs that could not be removed at startup.
            reconcile_at: Instant::ZERO,
            precheck_at: Instant::ZERO,
            interfaces_seen: queues.interfaces.changes(),
            gates_seen: GroupSet::EMPTY,
            drained: drained_groups(settings),
            queues,
        }
    }

    /// Runs until the realtime thread exits.
    pub fn run(mut self) {
        self.scan_addresses();
        loop {
            let ended = self.queues.jobs.is_abandoned();
            loop {
                let jobs = self.take_jobs();
                if jobs.is_empty() {
                    break;
                }
                self.run_jobs(&jobs);
            }
            if ended {
                return match self.queues.handed_over.get() {
                    Some(PauseReason::Restart | PauseReason::Relaunch) => {
                        self.extend_lifetimes(self.pause_max)
                    }
                    Some(PauseReason::Stop) => self.extend_lifetimes(Duration::MAX),
                    None => self.withdraw(),
                };
            }
            let now = clock::now();
            if self.changes.drain(|change| affects_vips(&self.addresses, &change)) {
                self.reconcile_at = self.reconcile_at.min(now.after(RECONCILE_DELAY));
            }
            if self.interfaces_seen != self.queues.interfaces.changes() {
                self.handle_interface_changes(now);
            }
            if self.precheck_at <= now {
                self.precheck(now);
            }
            let gates = self.queues.gates.groups();
            if std::mem::replace(&mut self.gates_seen, gates) != gates {
                self.sync_source_routes(&self.held());
            }
            if self.reconcile_at <= now {
                self.reconcile_at = Instant::NEVER;
                self.reconcile();
                self.sync_source_routes(&self.held());
            }
            for address in self.conflicts.take(&self.addresses, now) {
                self.report(address, AddressResult::Conflict);
            }
            self.renew_due(now);
            self.announce_due(now);
            self.wait();
        }
    }

    /// Dequeues the next batch of jobs, all of the same kind.
    fn take_jobs(&mut self) -> Vec<Job> {
        let mut jobs: Vec<Job> = Vec::new();
        while let Some(next) = self.queues.jobs.peek()
            && jobs.len() < BATCH_MAX
            && jobs.first().is_none_or(|first| discriminant(&first.task) == discriminant(&next.task))
        {
            jobs.extend(self.queues.jobs.take());
        }
        jobs
    }

    fn run_jobs(&mut self, jobs: &[Job]) {
        let (mut acquired, mut released) = (Vec::new(), Vec::new());
        for job in jobs {
            let Ok(vip_index) = self.addresses.binary_search_by_key(&job.address, |address| address.id)
            else {
                continue;
            };
            match job.task {
                Task::Acquire { attempt } => acquired.push((vip_index, attempt, job.decided)),
                Task::Release { attempt } => released.push((vip_index, attempt)),
                Task::Defend => self.defend(vip_index),
                Task::Announce => {
                    if self.addresses.get(vip_index).is_some_and(VirtualIp::is_held) {
                        self.announce(vip_index);
                    }
                }
            }
        }
        self.acquire(&acquired);
        self.release(&released);
        self.wake_readers();
    }

    /// Adds VIPs. Each job consists of the VIP's index, the attempt number and the time of the decision.
    fn acquire(&mut self, jobs: &[(usize, u32, Instant)]) {
        let mut ready = Vec::new();
        for job @ (vip_index, attempt, _) in jobs {
            let Some(address) = self.addresses.get_mut(*vip_index) else { continue };
            let at = address.id;
            match address.prepare(self.queues.interfaces.get(&address.settings.interface)) {
                Ok(()) => ready.push((*job, at)),
                Err(failure) => {
                    self.report(at, AddressResult::Acquired { attempt: *attempt, result: Err(failure) })
                }
            }
        }
        let vip_indexes: Vec<usize> = ready.iter().map(|((vip_index, ..), _)| *vip_index).collect();
        self.request(&vip_indexes, VirtualIp::promote_secondaries_request);
        let results = self.add_or_renew(&vip_indexes);
        let added = clock::now();
        for (((vip_index, attempt, decided), at), result) in ready.into_iter().zip(results) {
            if result.is_ok() {
                self.stats.takeover_address.record(added.since(decided));
                self.send_event(at, added, AddressChange::Added);
                self.wait_for_local_route(vip_index, added.after(LOCAL_ROUTE_TIMEOUT));
                if let Some(announced) = self.announce(vip_index) {
                    self.stats.takeover_announce.record(announced.since(added));
                    self.send_event(at, announced, AddressChange::Announced);
                }
            }
            self.report(at, AddressResult::Acquired { attempt, result });
        }
        self.sync_source_routes(&jobs.iter().map(|(vip_index, ..)| *vip_index).collect::<Vec<_>>());
    }

    /// Delays the announcement of an IPv6 VIP until it accepts packets, if the old holder may serve meanwhile.
    fn wait_for_local_route(&mut self, vip_index: usize, deadline: Instant) {
        let Some(vip) = self.addresses.get(vip_index).filter(|vip| self.drained.contains(vip.id.group))
        else {
            return;
        };
        let (IpAddr::V6(vip), Some(index)) = (vip.settings.address, vip.index()) else { return };
        while !address::has_local_route(vip, index, &mut self.netlink) && clock::now() < deadline {
            #[expect(clippy::disallowed_methods, reason = "the address's notification precedes its route")]
            thread::sleep(LOCAL_ROUTE_INTERVAL);
        }
    }

    /// Adds or renews VIPs, and then their routes. Returns one result per VIP.
    fn add_or_renew(&mut self, vip_indexes: &[usize]) -> Vec<Result<(), Failure>> {
        let sent_at = clock::now();
        let results = self.request(vip_indexes, VirtualIp::add_request);
        let put = vip_indexes.iter().zip(results).filter_map(|(vip_index, result)| {
            let vip = self.addresses.get_mut(*vip_index)?;
            if let Some(text) = vip.take_new_refusal(&result) {
                let event = Occurrence::AddressRefused { address: vip.settings.address, text }.at(sent_at);
                self.queues.events.put(event, &self.stats);
            }
            Some(vip.record_add(result, sent_at))
        });
        let put = put.collect();
        // A route fails if it exists already or if the interface is down. The next renewal retries it.
        self.request(vip_indexes, |address| address.route_request().filter(|_| address.is_held()));
        put
    }

    /// Sends the netlink request of each VIP that has one. Returns one result per request.
    fn request(
        &mut self,
        vip_indexes: &[usize],
        request: impl Fn(&VirtualIp) -> Option<Request>,
    ) -> Vec<Result<(), RequestError>> {
        let addresses = vip_indexes.iter().filter_map(|vip_index| self.addresses.get(*vip_index));
        let requests = addresses.filter_map(request).collect();
        self.netlink.execute_all(requests)
    }

    fn release(&mut self, jobs: &[(usize, u32)]) {
        let results = self.remove(&jobs.iter().map(|(vip_index, _)| *vip_index).collect::<Vec<_>>());
        if !jobs.is_empty() {
            // A core that is reinitialized has lost the result of the last precheck.
            self.precheck_at = clock::now();
        }
        for ((vip_index, attempt), result) in jobs.iter().zip(results) {
            let Some(address) = self.addresses.get_mut(*vip_index) else { continue };
            address.record_removal(result);
            let at = address.id;
            if result.is_ok() {
                self.send_event(at, clock::now(), AddressChange::Deleted);
            }
            self.report(at, AddressResult::Released { attempt: *attempt, result });
        }
    }

    /// Deletes VIPs as the kernel lists them, even if they were added with another prefix length. Returns one
    /// result per VIP.
    fn remove(&mut self, vip_indexes: &[usize]) -> Vec<Result<(), Failure>> {
        if vip_indexes.is_empty() {
            return Vec::new();
        }
        let sources =
            self.addresses.iter_mut().enumerate().filter(|(vip_index, _)| vip_indexes.contains(vip_index));
        let routes = sources.flat_map(|(_, address)| address.remove_source_routes()).collect();
        self.netlink.execute_all(routes);
        let leaving = vip_indexes.iter().filter_map(|vip_index| self.addresses.get(*vip_index));
        clear_preferred_source(leaving.map(|address| address.settings.address), &mut self.netlink);
        let present = match address::list(&mut self.netlink) {
            Ok(present) => present,
            Err(error) => return vec![Err(virtual_ip::failure(&error)); vip_indexes.len()],
        };
        let (mut job_indexes, mut deletions) = (Vec::new(), Vec::new());
        for found in &present {
            let is_match = |vip_index: &usize| {
                self.addresses.get(*vip_index).is_some_and(|address| address.matches(found))
            };
            if let Some(job) = vip_indexes.iter().position(is_match) {
                job_indexes.push(job);
                deletions.push(*found);
            }
        }
        let mut results = vec![Ok(()); vip_indexes.len()];
        for (job, answer) in job_indexes.into_iter().zip(address::delete_all(&deletions, &mut self.netlink)) {
            if let Some(result) = results.get_mut(job) {
                *result = result.and(virtual_ip::deleted(answer));
            }
        }
        results
    }

    /// Announces a VIP now and restarts its schedule. Returns when the first frame was sent, or `None` if
    /// none was.
    fn announce(&mut self, vip_index: usize) -> Option<Instant> {
        let address = self.addresses.get_mut(vip_index)?;
        // A closed gate drops the announcement.
        let is_open = self.queues.gates.groups().contains(address.id.group);
        let sent_time =
            self.packets.as_ref().and_then(|packets| address.announce(packets, &self.stats, true));
        if is_open {
            self.queues.announcements.record(address.id.group);
        }
        sent_time
    }

    /// Announces a held VIP once, without restarting its schedule.
    fn defend(&mut self, vip_index: usize) {
        let held = self.addresses.get_mut(vip_index).filter(|address| address.is_held());
        let (Some(vip), Some(packets)) = (held, &self.packets) else { return };
        vip.update_mac(packets.mac(vip.device()));
        if let Some(at) = vip.announce(packets, &self.stats, false)
            && let Some(claimant) = self.conflicts.record_defense(vip.id, at)
        {
            self.queues.events.put(Occurrence::Defended { address: vip.id, claimant }.at(at), &self.stats);
        }
    }

    /// Handles interfaces that appeared, disappeared or regained their carrier.
    fn handle_interface_changes(&mut self, now: Instant) {
        self.interfaces_seen = self.queues.interfaces.changes();
        self.reconcile_at = now;
        self.precheck_at = now;
        // An interface loses its routes when it goes down, and accepts none until it is up.
        self.request(&self.held(), VirtualIp::route_request);
        self.reannounce();
    }

    /// Announces the held VIPs again on interfaces that regained their carrier.
    fn reannounce(&mut self) {
        let Some(packets) = &self.packets else { return };
        let mut announced = Vec::new();
        for address in &mut self.addresses {
            let carrier_ups = self.queues.interfaces.carrier_up_count(&address.settings.interface);
            let mac = packets.mac(address.device());
            if address.take_carrier_up(carrier_ups) && address.is_held() {
                address.update_mac(mac);
                let sent_time = address.announce(packets, &self.stats, true);
                announced.extend(sent_time.map(|sent_time| (address.id, sent_time)));
            }
        }
        for (at, sent_time) in announced {
            self.send_event(at, sent_time, AddressChange::Announced);
        }
    }

    fn announce_due(&mut self, now: Instant) {
        let Some(packets) = &self.packets else { return };
        let mut last: Option<(String, Option<[u8; 6]>)> = None;
        for address in &mut self.addresses {
            if !address.take_due(now, self.refresh) || self.queues.announcements.is_draining(address.id.group)
            {
                continue;
            }
            let device = address.device();
            let known = last.take().filter(|(name, _)| name == device);
            let (name, mac) = known.unwrap_or_else(|| (device.to_owned(), packets.mac(device)));
            last = Some((name, mac));
            address.update_mac(mac);
            address.announce(packets, &self.stats, false);
        }
    }

    /// Renews the lifetimes of VIPs and their routes. Failures are retried. The next reconciliation detects
    /// VIPs that the kernel has removed.
    fn renew_due(&mut self, now: Instant) {
        let is_due = |(_, address): &(usize, &mut VirtualIp)| address.renew_at() <= now;
        let due = self.addresses.iter_mut().enumerate().filter(is_due).take(BATCH_MAX);
        let (renewed, overdue): (Vec<_>, Vec<_>) = due
            .map(|(vip_index, address)| (vip_index, address.may_be_renewed(now)))
            .partition(|(_, may)| *may);
        if !overdue.is_empty() {
            self.reconcile_at = now;
        }
        let renewed: Vec<usize> = renewed.into_iter().map(|(vip_index, _)| vip_index).collect();
        self.add_or_renew(&renewed);
        self.sync_source_routes(&renewed);
    }

    /// Extends the lifetimes by `pause` for a restart, so that the VIPs last until the next process takes
    /// over, but no longer than the peers wait.
    fn extend_lifetimes(&mut self, pause: Duration) {
        self.addresses.iter_mut().for_each(|address| address.extend_lifetime(pause));
        self.add_or_renew(&self.held());
        self.sync_source_routes(&self.held());
    }

    /// Compares the kernel's addresses with the expected state, and reports differences to the realtime
    /// thread. Only the current state matters: the change that triggered this may be this thread's own, or
    /// may have been undone.
    fn reconcile(&mut self) {
        let interfaces = &self.queues.interfaces;
        let is_elsewhere = |(_, address): &(usize, &VirtualIp)| {
            address.is_on_wrong_interface(interfaces.get(&address.settings.interface))
        };
        let elsewhere =
            self.addresses.iter().enumerate().filter(is_elsewhere).map(|(vip_index, _)| vip_index);
        // A VIP that cannot be removed is still blocked by the gate, and is reported below.
        self.remove(&elsewhere.collect::<Vec<_>>());
        let Some(ours) = self.scan_addresses() else {
            // The kernel does not repeat the notification.
            self.reconcile_at = clock::now().after(RECONCILE_RETRY);
            return;
        };
        self.correct_prefixes(&ours);
        let ours: BTreeSet<_> = ours.iter().map(|present| (present.address, Some(present.index))).collect();
        let reports = self.addresses.iter_mut().filter_map(|address| {
            let is_present = ours.contains(&(address.settings.address, address.index()));
            Some((address.id, address.reconcile(is_present)?))
        });
        for (at, result) in reports.collect::<Vec<_>>() {
            self.report(at, result);
        }
    }

    /// Lists the node's addresses and adapts the placement of each VIP to them. Returns the VIPs that are
    /// present.
    fn scan_addresses(&mut self) -> Option<Vec<AssignedAddress>> {
        let present = address::list(&mut self.netlink).ok()?;
        let (ours, others): (Vec<AssignedAddress>, Vec<AssignedAddress>) =
            present.into_iter().partition(|present| is_vip(&self.addresses, present.address));
        self.addresses.iter_mut().for_each(|address| address.update_placement(&others));
        Some(ours)
    }

    /// Corrects the prefix length of held VIPs after the node's own address was added or removed. The VIPs
    /// stay present throughout.
    fn correct_prefixes(&mut self, present: &[AssignedAddress]) {
        for found in present {
            let Some(vip_index) = self.addresses.iter().position(|address| address.has_wrong_prefix(found))
            else {
                continue;
            };
            self.request(&[vip_index], VirtualIp::promote_secondaries_request);
            if self.add_or_renew(&[vip_index]).iter().all(Result::is_ok) {
                address::delete_all(&[*found], &mut self.netlink);
            }
        }
    }

    /// Removes all held VIPs after the realtime thread has exited. Failures cannot be reported; the next
    /// start removes any leftovers.
    fn withdraw(&mut self) {
        self.remove(&self.held());
    }

    fn held(&self) -> Vec<usize> {
        let held = self.addresses.iter().enumerate().filter(|(_, address)| address.is_held());
        held.map(|(vip_index, _)| vip_index).collect()
    }

    fn report(&mut self, address: AddressRef, what: AddressResult) {
        self.queues.outcomes.put(AddressReport { address, outcome: what }, &self.stats);
    }

    fn send_event(&mut self, address: AddressRef, at: Instant, done: AddressChange) {
        self.queues.events.put(Occurrence::Address { address, done }.at(at), &self.stats);
    }

    fn wake_readers(&mut self) {
        self.queues.outcomes.wake_reader();
        self.queues.events.wake_reader();
    }

    fn wait(&mut self) {
        self.wake_readers();
        let due = self
            .addresses
            .iter()
            .map(VirtualIp::next_due)
            .fold(self.reconcile_at.min(self.precheck_at), Instant::min);
        let sockets = self.conflicts.descriptors().chain([self.changes.as_fd()]);
        self.queues.waker.wait(sockets, due.min(self.conflicts.next_due()));
    }
}

#[cfg(test)]
mod tests;
