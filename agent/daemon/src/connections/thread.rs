//! Runs the main loop of the `clients` thread. Each iteration applies connection changes and peer messages,
//! replicates the connection table, and sends as many tickle ACKs, which make clients notice a lost
//! connection, as the rate limit allows.

mod client_tracking;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Builder;
use std::time::Duration;

use agent_common::GroupId;
use agent_config::ports::probed as probed_ports;
use agent_config::settings::{GroupSettings, Settings};
use agent_core::Instant;
use agent_core::config::GateKind;
use agent_kernel::clock;
use agent_kernel::connections::{self, Completeness, Messages, Packet, Tickler, Watch};
use nix::errno::Errno;
use tracing::{debug, warn};

use crate::channels::clients::{CONNECTIONS_MAX, LeaseState};
use crate::channels::stats::Stats;
use crate::channels::thread_events::{ConnectionEvent, Occurrence};
use crate::connections::client_table::{ClientTable, Minute};
use crate::connections::connection::Connection;
use crate::connections::drain::Drains;
use crate::connections::expected_clients::{self, ListCursor};
use crate::connections::groups::tracked;
use crate::connections::message::{Batch, MessageKind};
use crate::connections::messenger::Messenger;
use crate::connections::sync::SyncScheduler;
use crate::connections::table::Connections;
use crate::connections::tickle::{Next, RateLimiter, Sent, TickleJob};
use crate::connections::transitions::{GroupTransition, TransitionTracker};
use crate::connections::{Parts, Queues, state_files};

/// Polling interval while connections open or close. The kernel's ring buffer holds changes for longer than this.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Polling interval while messages arrive faster than this. They may be forged.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(10);
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel expires a neighbour entry a minute after its last use.
const NEXT_HOP_INTERVAL: Duration = Duration::from_secs(30);
/// Delay from the gratuitous ARP to the first tickle, so that the network has learned the new MAC address.
const TICKLE_DELAY: Duration = Duration::from_millis(1);
/// Maximum number of messages read per iteration, so that a flood cannot delay tickles.
const MESSAGES_MAX: usize = 128;

struct Group {
    id: GroupId,
    is_routed: bool,
    has_drain: bool,
    addresses: Vec<IpAddr>,
    connections: Connections,
    /// The lease as of the start of this iteration, so that the changes and messages before it have been read.
    lease: LeaseState,
    tracker: TransitionTracker,
    tickle_job: Option<TickleJob>,
    /// Set once the holder has sent its connections.
    is_known: bool,
    client_table: ClientTable,
    list_cursor: ListCursor,
    /// The last reported number of missing clients.
    missing: u64,
    /// For each port that the peers probe, the last time that a remote client connected to it.
    connected_at: BTreeMap<u16, Instant>,
}

impl Group {
    fn new(
        id: GroupId,
        config: &GroupSettings,
        tracker: TransitionTracker,
        client_table: ClientTable,
        list_cursor: ListCursor,
    ) -> Self {
        Self {
            id,
            addresses: config.addresses.iter().map(|address| address.address).collect(),
            is_routed: config.is_routed(),
            has_drain: config.drain.is_some(),
            connections: Connections::default(),
            lease: LeaseState::default(),
            tracker,
            tickle_job: None,
            is_known: false,
            client_table,
            list_cursor,
            missing: 0,
            connected_at: probed_ports(config).into_iter().map(|port| (port, Instant::ZERO)).collect(),
        }
    }

    /// Records that a client on another machine has connected to this port.
    fn record_client(&mut self, port: u16, now: Instant, stats: &Stats) {
        if self.connected_at.is_empty() || self.connected_at.contains_key(&port) {
            stats.client_seen_ns.get(self.id).store(now.0, Ordering::Relaxed);
        }
        let Some(at) = self.connected_at.get_mut(&port) else { return };
        *at = now;
        let oldest = self.connected_at.values().min().map_or(0, |at| at.0);
        stats.clients_connected_ns.get(self.id).store(oldest, Ordering::Relaxed);
    }
}

pub(super) struct Clients {
    settings: Arc<Settings>,
    gate: GateKind,
    groups: Vec<Group>,
    /// Index into `groups`, by virtual IP.
    services: BTreeMap<IpAddr, usize>,
    watch: Watch,
    /// `None` without CAP_NET_RAW.
    tickler: Option<Tickler>,
    received: Option<Messages>,
    /// The last two times at which `received` had messages, the later one first.
    received_at: [Instant; 2],
    messenger: Messenger,
    /// `None` if no group has `drain`.
    drains: Option<Drains>,
    sync_scheduler: SyncScheduler,
    /// The last observed [`crate::channels::clients::Leases::audience`].
    audience: u64,
    limiter: RateLimiter,
    queues: Queues,
    stats: Arc<Stats>,
    housekeeping_at: Instant,
    next_hops_at: Instant,
    /// The last observed number of untracked connections.
    untracked: u64,
    minute: Minute,
    /// Times of the next count of each client's connections, and of the next chunk of the client list.
    count_at: Instant,
    client_list_at: Instant,
}

impl Clients {
    /// Sets up the thread's state. This loads an eBPF program, which can take tenths of a second.
    pub(super) fn open(parts: Parts) -> Self {
        let Parts { settings, keyring, gate, messages, drains, is_resumed, queues, stats } = parts;
        let drains = drains.map(|end| Drains::new(&settings, end));
        let mut client_tables = state_files::take_client_tables(&settings.runtime.state_dir);
        let mut groups = Vec::new();
        let minute = client_tracking::minute();
        let ids: Vec<GroupId> = tracked(&settings).map(|(id, _)| id).collect();
        for (index, (id, config)) in tracked(&settings).enumerate() {
            let client_table = client_tables.remove(&config.name).filter(|_| is_resumed).unwrap_or_default();
            let tracker = match drains.as_ref().and_then(|drains| drains.draining_peer(id)) {
                Some(node) => TransitionTracker::from_draining_peer(settings.me, node),
                None => TransitionTracker::new(settings.me),
            };
            groups.push(Group::new(
                id,
                config,
                tracker,
                client_table,
                ListCursor::new(minute, index, ids.len()),
            ));
        }
        let services = groups.iter().enumerate();
        let services: BTreeMap<IpAddr, usize> = services
            .flat_map(|(group_index, group)| {
                group.addresses.iter().map(move |address| (*address, group_index))
            })
            .collect();
        let mut clients = Self {
            gate,
            groups,
            watch: Watch::open(services.keys().copied().collect()),
            services,
            tickler: open_tickler(),
            received: messages,
            received_at: [Instant::ZERO; 2],
            drains,
            messenger: Messenger::new(&settings, &keyring),
            sync_scheduler: SyncScheduler::new(&ids),
            audience: 0,
            limiter: RateLimiter::default(),
            queues,
            stats,
            housekeeping_at: Instant::ZERO,
            next_hops_at: Instant::ZERO,
            untracked: 0,
            minute,
            count_at: Instant::ZERO,
            client_list_at: Instant::ZERO,
            settings,
        };
        let saved = state_files::take(&clients.settings.runtime.state_dir);
        for message in saved.iter().filter(|_| is_resumed) {
            clients.restore(message);
        }
        clients
    }

    /// Runs until the realtime thread exits.
    pub(super) fn run(mut self) {
        loop {
            let is_last = self.queues.messages.is_abandoned();
            let now = clock::now();
            while let Some(keyring) = self.queues.keys.take() {
                self.messenger.set_keys(&keyring);
            }
            let leases = self.queues.leases.read();
            self.groups.iter_mut().for_each(|group| group.lease = leases.get(group.id));
            // Apply changes and messages first: those from before a change of holder belong to the previous
            // holder.
            let has_changes = self.take_changes(now);
            self.receive_messages(now);
            self.run_drains(now);
            self.handle_transitions(now);
            self.sync_to_peers(now);
            if now >= self.housekeeping_at {
                self.housekeeping_at = now.after(HOUSEKEEPING_INTERVAL);
                self.housekeeping(now);
            }
            let tickle_at = self.send_tickles();
            self.update_client_tables(now);
            self.queues.events.wake_reader();
            if is_last {
                return self.save_state();
            }
            self.wait(tickle_at, has_changes, now);
        }
    }

    /// Sleeps until there is work. Changes and messages wake an idle thread. A busy one polls them, because there
    /// can be thousands.
    fn wait(&self, tickle_at: Instant, has_changes: bool, now: Instant) {
        let is_busy = has_changes || self.groups.iter().any(|group| self.has_unsent(group, now));
        let [_, earlier_messages_at] = self.received_at;
        let is_flooded = now < earlier_messages_at.after(MESSAGE_INTERVAL);
        let timers = [
            is_busy.then(|| now.after(POLL_INTERVAL)),
            is_flooded.then(|| now.after(MESSAGE_INTERVAL)),
            self.drains.as_ref().map(|drains| drains.next_due(now)),
            Some(self.count_at.max(now.after(POLL_INTERVAL))),
            Some(self.housekeeping_at),
        ];
        let changes = self.watch.descriptor().filter(|_| !is_busy);
        let messages = self.received.as_ref().filter(|_| !is_flooded).map(Messages::as_fd);
        let until = timers.into_iter().flatten().fold(tickle_at, Instant::min);
        self.queues.waker.wait(changes.into_iter().chain(messages), until);
    }

    fn has_unsent(&self, group: &Group, now: Instant) -> bool {
        let has_connections =
            group.tracker.is_sender() && self.sync_scheduler.is_busy(group.id, &group.connections, now);
        has_connections || group.tracker.is_holder() && group.list_cursor.is_due(&group.client_table, now)
    }

    fn run_drains(&mut self, now: Instant) {
        let Self { drains: Some(drains), messenger, queues, stats, .. } = self else { return };
        let output = drains.run(queues.leases.read(), stats, now);
        for (group, message) in &output.messages {
            messenger.send(*group, MessageKind::Drain, message, queues.leases.read(), now);
        }
        for (group, progress) in output.events {
            let event = ConnectionEvent::Drain { group, progress };
            queues.events.put(Occurrence::Connections { event }.at(now), stats);
        }
    }

    /// Applies the connection changes that the local kernel reported. Returns whether there were any.
    fn take_changes(&mut self, now: Instant) -> bool {
        let Self { watch, groups, services, drains, queues, stats, .. } = self;
        let completeness = watch.changes(&mut |change| {
            let connection = Connection::from(&change.connection);
            let Some(group_index) = services.get(&connection.service.address) else { return };
            let limit = limit(groups, *group_index);
            let Some(group) = groups.get_mut(*group_index) else { return };
            match change.closed_ns {
                0 => {
                    group.connections.opened(connection, now, limit);
                    group.client_table.opened(connection.client.address, now);
                    if !services.contains_key(&connection.client.address) {
                        group.record_client(connection.service.port, now, stats);
                        drains
                            .iter_mut()
                            .for_each(|drains| drains.record_port(group.id, connection.service.port));
                    }
                }
                at => {
                    let was_open = queues.leases.read().passed_at(group.id, Instant(at));
                    group.connections.ended(connection, Instant(at), was_open);
                }
            }
        });
        match completeness {
            Completeness::Complete => {}
            Completeness::Missed => self.resync(now),
        }
        self.watch.is_active()
    }

    /// Resynchronizes the tables with the kernel's list of connections.
    fn resync(&mut self, now: Instant) {
        let listed = match self.watch.list() {
            Ok(listed) => listed,
            Err(error) => return debug!("the connections of clients cannot be listed: {error}"),
        };
        let mut found = vec![BTreeSet::new(); self.groups.len()];
        for connection in listed.iter().map(Connection::from) {
            let group_index = self.services.get(&connection.service.address);
            if let Some(found) = group_index.and_then(|group_index| found.get_mut(*group_index)) {
                found.insert(connection);
            }
        }
        let mut moved_vips = Vec::new();
        for (group_index, found) in found.iter().enumerate() {
            let limit = limit(&self.groups, group_index);
            let Some(group) = self.groups.get_mut(group_index) else { continue };
            for connection in found.iter().filter(|found| !self.services.contains_key(&found.client.address))
            {
                if !group.connections.contains(connection) {
                    group.record_client(connection.service.port, now, &self.stats);
                }
            }
            group.connections.resync(found, now, group.tracker.is_open(), limit);
            if group.tracker.is_elsewhere() && group.connections.mark_all_lost() {
                moved_vips.extend(&group.addresses);
            }
        }
        self.destroy_sockets(moved_vips);
    }

    /// Handles changes of each group's holder and of this node's gates.
    fn handle_transitions(&mut self, now: Instant) {
        let Self { groups, sync_scheduler, messenger, drains, queues, minute, .. } = self;
        let leases = queues.leases.read();
        let mut moved_vips = Vec::new();
        for group in groups {
            let Group { id, connections, tracker, tickle_job, client_table, .. } = group;
            // The clients of a draining peer are reset only afterwards.
            let is_forwarding = drains.as_ref().is_some_and(|drains| drains.draining_peer(*id).is_some());
            let lease = LeaseState { is_up: group.lease.is_up && !is_forwarding, ..group.lease };
            connections.is_draining = lease.is_draining;
            while let Some(transition) =
                tracker.next_transition(lease, queues.announcements.is_announced(*id))
            {
                match transition {
                    GroupTransition::GateClosed => {
                        client_table.stop_serving(now, *minute);
                        connections.gate_closed(leases.closed_at(*id));
                        sync_scheduler.flush(*id, connections, now, &mut |id, kind, batch| {
                            messenger.send(id, kind, batch, leases, now)
                        });
                    }
                    GroupTransition::Lost => {
                        group.is_known = false;
                        // The new holder will send its own list.
                        *client_table = ClientTable::default();
                        // A drain also waits for closed sockets with unsent data, which are not tracked.
                        if connections.mark_all_lost() || group.has_drain {
                            moved_vips.extend(&group.addresses);
                        }
                    }
                    GroupTransition::Serves { previous_holder } => {
                        let has_lost = connections.lost(None).next().is_some();
                        *tickle_job = has_lost.then(|| {
                            TickleJob::new(previous_holder, now.after(TICKLE_DELAY), group.is_routed)
                        });
                        client_table.start_serving(previous_holder != self.settings.me, now);
                    }
                }
            }
            tickle_job.take_if(|_| !tracker.serves());
        }
        self.destroy_sockets(moved_vips);
    }

    /// Destroys the local sockets of virtual IPs that another node now serves. The closed gate keeps the resets from
    /// reaching the clients.
    fn destroy_sockets(&self, addresses: Vec<IpAddr>) {
        if self.gate == GateKind::Kernel {
            destroy_in_background(connections::destroy, addresses);
        }
    }

    /// Applies the messages received from peers.
    fn receive_messages(&mut self, now: Instant) {
        let Self { groups, messenger, drains, queues, received, received_at, minute, .. } = self;
        for frame in queues.messages.drain() {
            apply_message(groups, messenger, drains.as_mut(), frame.bytes(), now, *minute);
        }
        let [latest, _] = *received_at;
        for _ in 0..MESSAGES_MAX {
            let Some(message) = received.as_mut().and_then(Messages::next) else { return };
            *received_at = [now, latest];
            apply_message(groups, messenger, drains.as_mut(), message, now, *minute);
        }
    }

    /// Restores connections from a message that the previous process saved.
    fn restore(&mut self, message: &[u8]) {
        let Some((id, message)) = self.messenger.read(message) else { return };
        let Some(group_index) = self.groups.iter().position(|group| group.id == id) else { return };
        let limit = limit(&self.groups, group_index);
        if let Some(group) = self.groups.get_mut(group_index) {
            group.connections.apply(MessageKind::Opened, &message.connections, limit);
        }
    }

    fn sync_to_peers(&mut self, now: Instant) {
        let Self { groups, sync_scheduler, messenger, queues, audience, .. } = self;
        let current = queues.leases.read().audience;
        let has_new_audience = std::mem::replace(audience, current) != current;
        // A group that is held elsewhere stays awake for when it arrives.
        for group in groups.iter_mut().filter(|group| has_new_audience || !group.tracker.is_sender()) {
            sync_scheduler.wake(group.id);
            group.list_cursor.timer.wake();
        }
        let held = groups.iter_mut().filter(|group| group.tracker.is_sender());
        let mut held: Vec<_> = held.map(|group| (group.id, &mut group.connections)).collect();
        sync_scheduler.send_due(now, &mut held, &mut |id, kind, batch| {
            messenger.send(id, kind, batch, queues.leases.read(), now)
        });
    }

    /// Tickles the clients of lost connections. Returns when to continue.
    fn send_tickles(&mut self) -> Instant {
        let mut arrived_vips = Vec::new();
        let due = self.advance_tickle_jobs(&mut arrived_vips);
        // A client may have reused, on the other node, a port that is still in TIME-WAIT here. That socket would
        // answer it with an ACK instead of a reset, in every round.
        destroy_in_background(connections::destroy_time_wait, arrived_vips);
        due
    }

    /// Sends what is due. Collects the virtual IPs from other nodes whose first round has ended.
    fn advance_tickle_jobs(&mut self, arrived_vips: &mut Vec<IpAddr>) -> Instant {
        let Self { groups, tickler, limiter, queues, settings, stats, .. } = self;
        let Some(tickler) = tickler else { return Instant::NEVER };
        let mut due = Instant::NEVER;
        for Group { id, addresses, connections, tickle_job, .. } in groups {
            while let Some(job) = tickle_job.as_mut() {
                let now = clock::now();
                if let Err(until) = limiter.check(now) {
                    return until;
                }
                // A closed gate would drop the packets.
                if !queues.leases.read().get(*id).is_open {
                    break;
                }
                match job.next(connections, now) {
                    Next::Send(connection, packet) => {
                        limiter.sent();
                        if job.sent(send(tickler, connection, packet)) == Sent::QueueFull {
                            limiter.pause(now);
                        }
                    }
                    Next::RoundOver { is_first } => {
                        if is_first {
                            report(*id, job, now, queues, stats);
                            connections.mark_tickled(now);
                            arrived_vips
                                .extend(addresses.iter().filter(|_| job.previous_holder != settings.me));
                        }
                        if job.is_over() {
                            connections.forget_lost();
                            *tickle_job = None;
                        }
                    }
                    Next::Wait(until) => {
                        due = due.min(until);
                        break;
                    }
                }
            }
        }
        due
    }

    /// Updates the statistics, reports a full table, and refreshes the next hops.
    fn housekeeping(&mut self, now: Instant) {
        for group in &self.groups {
            let known = match (group.tracker.is_holder(), group.is_known) {
                (true, _) => Some(group.connections.open()),
                (false, true) => Some(group.connections.lost(None).count()),
                (false, false) => None,
            };
            self.stats.connections.set(group.id, known);
        }
        let untracked: u64 = self.groups.iter().map(|group| group.connections.untracked).sum();
        let was_untracked = std::mem::replace(&mut self.untracked, untracked);
        if was_untracked == 0 && untracked > 0 {
            self.queues
                .events
                .put(Occurrence::Connections { event: ConnectionEvent::Full }.at(now), &self.stats);
        }
        if now >= self.next_hops_at {
            self.next_hops_at = now.after(NEXT_HOP_INTERVAL);
            self.resolve_next_hops();
        }
    }

    /// Resolves the next hops in advance, so that the first tickles need not wait for ARP.
    fn resolve_next_hops(&mut self) {
        let Some(tickler) = &mut self.tickler else { return };
        let elsewhere = self.groups.iter().filter(|group| !group.tracker.is_holder());
        let clients = elsewhere.flat_map(|group| group.connections.networks().into_values());
        clients.for_each(|client| tickler.resolve_next_hop(client));
    }

    /// Saves the state that the next process cannot read from the kernel.
    fn save_state(mut self) {
        if self.queues.handed_over.get().is_none() {
            return;
        }
        self.store_client_tables();
        let (now, incarnation) = (clock::now(), self.queues.leases.read().incarnation);
        let mut messages = Vec::new();
        for group in &self.groups {
            let mut lost = group.connections.lost(None).peekable();
            while lost.peek().is_some() {
                let mut batch = Batch::default();
                while lost.next_if(|connection| batch.push(*connection)).is_some() {}
                messages.push(self.messenger.write(group.id, MessageKind::Opened, &batch, incarnation, now));
            }
        }
        if let Err(error) = state_files::store(&self.settings.runtime.state_dir, &messages) {
            warn!(
                "cannot save the client connections, so the next process must learn them from the peers: {error}"
            );
        }
    }
}

/// Applies one message from a peer, if it is authentic, new, and from a node that has the group's connections.
fn apply_message(
    groups: &mut [Group],
    messenger: &mut Messenger,
    drains: Option<&mut Drains>,
    bytes: &[u8],
    now: Instant,
    minute: Minute,
) {
    let Some((id, message)) = messenger.accept(bytes) else { return };
    let from = message.header.node;
    if message.kind == MessageKind::Drain {
        return drains.into_iter().for_each(|drains| drains.receive(id, from, &message.payload));
    }
    let Some(group_index) = groups.iter().position(|group| group.id == id) else { return };
    let limit = limit(groups, group_index);
    let Some(group) = groups.get_mut(group_index) else { return };
    if message.kind == MessageKind::Opened && group.tracker.has_succeeded(from) {
        // The previous holder reports its youngest connections as its gate closes, which races the election.
        group.connections.apply(message.kind, &message.connections, limit);
        group.tickle_job = Some(TickleJob::new(from, now.after(TICKLE_DELAY), group.is_routed));
    }
    if !group.tracker.accepts_from(from) {
        return;
    }
    if let MessageKind::ExpectedClients { is_first, is_last } = message.kind {
        group.client_table.apply_chunk(
            &expected_clients::read(&message.connections, minute),
            is_first,
            is_last,
            now,
        );
    } else {
        group.connections.apply(message.kind, &message.connections, limit);
        group.is_known = true;
    }
}

/// Runs `destroy` in a detached thread, since it takes up to a second for thousands of sockets.
fn destroy_in_background(destroy: fn(&[IpAddr]) -> io::Result<usize>, addresses: Vec<IpAddr>) {
    if addresses.is_empty() {
        return;
    }
    let thread = Builder::new().name("free".to_owned()).spawn(move || match destroy(&addresses) {
        Ok(count) => debug!("destroyed {count} stale sockets of virtual IPs"),
        Err(error) => debug!("cannot destroy the stale sockets of virtual IPs: {error}"),
    });
    if let Err(error) = thread {
        debug!("no thread can be started: {error}");
    }
}

/// Returns how many connections a group may have, given those of the other groups.
fn limit(groups: &[Group], group_index: usize) -> usize {
    let others = groups.iter().enumerate().filter(|(other, _)| *other != group_index);
    CONNECTIONS_MAX.saturating_sub(others.map(|(_, group)| group.connections.count()).sum())
}

fn open_tickler() -> Option<Tickler> {
    Tickler::open()
        .inspect_err(|error| {
            warn!("client connections will not be reset after a failover: {error} (this needs CAP_NET_RAW)");
        })
        .ok()
}

/// Sends one tickle. An error can belong to an earlier packet, such as an unreachable host. In that case this
/// packet was not sent, and is retried once.
fn send(tickler: &mut Tickler, connection: Connection, packet: Packet) -> Result<(), Errno> {
    let connection = connection.into();
    tickler.tickle(&connection, packet).or_else(|errno| {
        let is_about_this_packet = matches!(errno, Errno::ENOBUFS | Errno::EAGAIN | Errno::EPERM);
        if is_about_this_packet { Err(errno) } else { tickler.tickle(&connection, packet) }
    })
}

/// Reports the result of the first round of tickles.
fn report(group: GroupId, tickle_job: &TickleJob, now: Instant, queues: &mut Queues, stats: &Stats) {
    let TickleJob { previous_holder, reset_count, forbidden, .. } = *tickle_job;
    stats.connections_ended.get(group).fetch_add(reset_count.into(), Ordering::Relaxed);
    let ended =
        (reset_count > 0).then_some(ConnectionEvent::Ended { group, previous_holder, count: reset_count });
    let forbidden = (forbidden > 0).then_some(ConnectionEvent::Forbidden { group });
    for event in ended.into_iter().chain(forbidden) {
        queues.events.put(Occurrence::Connections { event }.at(now), stats);
    }
}
