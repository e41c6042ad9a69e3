//! Runs the realtime thread, which owns `agent_core`, sends this node's heartbeats and reads those of its peers.
//!
//! Each iteration collects the input from the kernel and the other threads, passes it to `agent_core` as events,
//! and executes the resulting actions. The thread then sleeps until `agent_core`'s next deadline. The loop never
//! allocates, frees, locks, logs or blocks; its output goes through bounded queues.

mod drill;
mod duplicate_node;
mod execute;
mod gaps;
pub mod sender;
mod slot_reader;

use std::os::fd::AsFd as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use agent_common::{GroupId, GroupSet, NodeId};
use agent_core::config::{HandoverServices, Start};
use agent_core::{
    CommandReply, Config, Event, Inaccessible, Instant, Node, OperatorCommand, Refusal, Snapshot,
};
use agent_kernel::clock;
use agent_kernel::slew::Slew;
use agent_kernel::waker::Waker;
use agent_kernel::watchdog::{Unguarded, Watchdog};
use agent_kernel::xdp::load::Kernel;
use agent_kernel::xdp::mapped::Gates;

use crate::addresses::jobs::{AddressReport, AddressResult, Job};
use crate::addresses::open_gates::OpenGates;
use crate::channels::clients;
use crate::channels::commands::{COMMANDS, Command, PauseReason};
use crate::channels::drains;
use crate::channels::executor;
use crate::channels::gaps::Measurement;
use crate::channels::probe_ports::ProbeChannel;
use crate::channels::queue::{Receiver, Sender};
use crate::channels::routes;
use crate::channels::stats::Stats;
use crate::channels::store::{self, Version};
use crate::channels::thread_events::{DuplicateReport, Occurrence, ThreadEvent};
use crate::heartbeat::gateways::GatewayResults;
use crate::heartbeat::links::{LinkChange, RtEnd};
use crate::heartbeat::net::receiver::FrameReceiver;
use crate::heartbeat::net::sockets::LinkSockets;
use crate::heartbeat::ping::PingResults;
use crate::heartbeat::rt::drill::Drill;
use crate::heartbeat::rt::duplicate_node::DuplicateLog;
use crate::heartbeat::rt::gaps::Gaps;
use crate::heartbeat::rt::sender::HeartbeatSender;
use crate::heartbeat::rt::slot_reader::{SlotRead, SlotReader};
use crate::heartbeat::serial::SerialLinks;

/// Maximum number of ring buffer records drained per iteration. They only wake the thread; the content is
/// read from the peer's slot.
const NOTIFICATIONS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// The node has left the cluster: everything is released, and the peers were notified.
    Finished,
    /// A peer knows a higher incarnation of this node, which must reinitialize with the given one.
    StaleIncarnation(u64),
    /// Another node has this node's id, and was running first.
    DuplicateNode(DuplicateReport),
    /// The `takeover` thread has exited, so virtual IPs could no longer be removed.
    AddressThreadExited,
    /// A majority agreed to a pause. [`Rt::hand_over`] returns the state for the next process.
    Paused(PauseReason),
}

/// The realtime thread's queues and shared state.
pub struct RtQueues {
    /// Signalled by the other threads when they have input for this one.
    pub waker: Waker,
    /// To and from the `takeover` thread.
    pub jobs: Sender<Job>,
    pub outcomes: Receiver<AddressReport>,
    /// From and to the control thread.
    pub commands: Receiver<Command>,
    pub events: Sender<ThreadEvent>,
    pub measurements: Sender<Measurement>,
    pub snapshots: triple_buffer::Input<Snapshot>,
    pub links: RtEnd,
    pub store: store::RtEnd,
    /// Publishes the open gates to the `takeover` thread.
    pub gates: Arc<OpenGates>,
    /// Set before this thread exits, if the other threads must leave everything in place for the next
    /// process.
    pub handed_over: Arc<OnceLock<PauseReason>>,
    /// Commands for each group's services, and their reports.
    pub services: executor::RtEnd,
    /// Publishes each group's holder to the `clients` thread.
    pub leases: clients::RtEnd,
}

/// The inputs of the realtime thread.
pub struct RtParts {
    pub config: Config,
    /// The eBPF maps, if any interface receives heartbeats with an eBPF program.
    pub kernel: Option<Kernel>,
    pub receiver: FrameReceiver,
    pub sockets: LinkSockets,
    pub serial: Option<SerialLinks>,
    pub pings: Option<PingResults>,
    pub gateways: Option<GatewayResults>,
    /// To and from the `bgp` thread.
    pub routes: Option<routes::RtEnd>,
    pub probe_ports: Option<Arc<ProbeChannel>>,
    /// `None` unless this node is eligible for a group with `drain`.
    pub drains: Option<drains::RtEnd>,
    pub sender: HeartbeatSender,
    pub queues: RtQueues,
    /// `None` if the kernel gate is not in use, or this node has no address behind it.
    pub gates: Option<Gates>,
    pub watchdog: Option<Watchdog>,
    pub stats: Arc<Stats>,
}

pub struct Rt {
    node: Node,
    slot_reader: SlotReader,
    duplicate_log: DuplicateLog,
    parts: RtParts,
    slew: Slew,
    /// The core's next deadline.
    due: Instant,
    /// Time of the last snapshot for the control thread, and whether the state has changed since.
    published: Instant,
    changed: bool,
    /// Set while a service waits for a commit that the next snapshot may show.
    is_commit_pending: bool,
    /// Answers to commands, which are sent after the snapshot that shows their effect. Never grows beyond its
    /// capacity.
    answers: Vec<(u32, CommandReply)>,
    finished: bool,
    /// Offset added to the numbers of service commands, because a reinitialized core counts from zero again.
    command_offset: u32,
    /// The reason why the last watchdog kick failed.
    watchdog_error: Option<Unguarded>,
    inaccessible: Inaccessible,
    /// The ticket and reason of a pause that the peers have not agreed to yet.
    pausing: Option<(u32, PauseReason)>,
    /// The reason of a pause that they have agreed to.
    paused: Option<PauseReason>,
    drill: Drill,
    gaps: Gaps,
}

impl Rt {
    /// Allocates everything that the loop needs. Sends nothing.
    pub fn new(mut parts: RtParts) -> Self {
        let now = clock::now();
        let node = Node::new(&parts.config, now);
        let slot_reader = SlotReader::new(parts.config.nodes.len(), parts.config.me, parts.sender.names());
        // Fill all three buffers now, so that publishing never allocates.
        for _ in 0..3 {
            node.snapshot_into(parts.queues.snapshots.input_buffer_mut(), now);
            parts.queues.snapshots.publish();
        }
        Self {
            node,
            slot_reader,
            duplicate_log: DuplicateLog::default(),
            parts,
            slew: Slew::default(),
            due: Instant::NEVER,
            published: now,
            changed: false,
            is_commit_pending: false,
            answers: Vec::with_capacity(COMMANDS),
            finished: false,
            command_offset: 0,
            watchdog_error: None,
            inaccessible: Inaccessible::default(),
            pausing: None,
            paused: None,
            drill: Drill::new(),
            gaps: Gaps::default(),
        }
    }

    /// Creates a new core at the current time, so that startup time does not count as lateness. Allocates.
    pub fn begin(&mut self) {
        self.start(Node::new(&self.parts.config, clock::now()));
    }

    /// Like [`Self::begin`], for a later incarnation of this process.
    pub fn begin_again(&mut self) {
        self.start(self.node.rejoin(&self.parts.config, clock::now()));
    }

    fn start(&mut self, node: Node) {
        if let Some(gates) = &mut self.parts.gates {
            gates.forget_seen();
        }
        let now = clock::now();
        self.slew = Slew::default();
        self.due = Instant::NEVER;
        self.gaps.sent_at = now;
        self.node = node;
        self.parts.pings.iter_mut().for_each(PingResults::repeat);
        self.parts.gateways.iter_mut().for_each(GatewayResults::repeat);
        self.repeat_commands();
        self.update_reachability(now);
        let armed = self.parts.watchdog.as_ref().is_some_and(Watchdog::is_armed);
        self.node.handle(Event::Watchdog { armed }, now);
        self.changed = true;
    }

    fn read_probe_ports(&mut self, now: Instant) {
        let Some(probe_ports) = &self.parts.probe_ports else { return };
        let unavailable = probe_ports.unavailable();
        if unavailable != self.inaccessible.no_probe_port {
            self.inaccessible.no_probe_port = unavailable;
            self.update_reachability(now);
        }
    }

    pub fn run(&mut self) -> ExitReason {
        loop {
            self.run_once();
            if let Some(reason) = self.exit_reason() {
                return reason;
            }
            self.sleep();
        }
    }

    pub fn exit_reason(&mut self) -> Option<ExitReason> {
        if self.finished {
            return Some(ExitReason::Finished);
        }
        if let Some(purpose) = self.paused
            && self.parts.queues.links.stop_monitor()
        {
            return Some(ExitReason::Paused(purpose));
        }
        if self.parts.queues.jobs.is_abandoned() {
            return Some(ExitReason::AddressThreadExited);
        }
        self.check_id_conflict()
    }

    pub fn run_once(&mut self) {
        let now = clock::now();
        // This comes first, because it compares another clock with `now`.
        if let Some(ppm) = self.slew.changed(now) {
            self.handle(Event::Slew { ppm }, now);
        }
        if self.due <= now {
            self.measure_lateness(now.since(self.due), now);
        }
        self.end_drill_if_due(now);
        self.take_results(now);
        self.take_commands(now);
        self.take_link_changes(now);
        self.take_epochs(now);
        let read_at = self.receive_frames();
        self.examine_own_id(now);
        self.read_slots(read_at, now);
        self.examine_outdated(now);
        self.node.handle_timeout(now);
        self.perform(now);
        self.forward_gaps();
        self.publish(now);
        self.due = self.node.poll_timeout();
    }

    fn sleep(&self) {
        let RtParts { kernel, sockets: link_sockets, queues, stats, .. } = &self.parts;
        let notifications = kernel.iter().map(|kernel| kernel.updates.as_fd());
        let sockets = link_sockets.receiving().map(|socket| socket.channel.as_fd());
        let has_received = queues.waker.wait(notifications.chain(sockets), self.due);
        stats.wakeups.fetch_add(1, Ordering::Relaxed);
        stats.receive_wakeups.fetch_add(has_received.into(), Ordering::Relaxed);
    }

    /// Reinitializes the node with a higher incarnation: removes all virtual IPs, and discards all but the
    /// persistent state.
    pub fn reinitialize(&mut self, incarnation: u64) -> std::io::Result<()> {
        let now = clock::now();
        self.close_all_gates();
        self.withdraw_all(now);
        let mut view = Snapshot::default();
        self.node.snapshot_into(&mut view, now);
        self.parts.config.persistent = view.persistent_state();
        self.parts.config.left_open = GroupSet::EMPTY;
        // A change of the voters that was agreed since startup may bind this node's vote.
        self.parts.config.quorum.membership = view.voters.membership;
        self.parts.config.incarnation = incarnation;
        self.parts.config.start = Start::Fresh;
        self.command_offset = self.command_offset.wrapping_add(1 << 16);
        self.parts.receiver.set_incarnation(incarnation);
        if let Some(kernel) = &mut self.parts.kernel {
            kernel.set_incarnation(incarnation)?;
        }
        self.begin_again();
        Ok(())
    }

    /// Posts the previous process's service commands again, since they still apply.
    fn repeat_commands(&mut self) {
        let Start::Resumed(handover) = &self.parts.config.start else { return };
        for (group, handover) in GroupId::all().zip(&handover.groups) {
            let HandoverServices { command, number, .. } = handover.services;
            if number != 0 {
                self.parts.queues.services.post_command(group, number, command);
            }
        }
    }

    /// Passes an event to the core, and executes the resulting actions.
    fn handle(&mut self, event: Event<'_>, now: Instant) {
        self.node.handle(event, now);
        self.perform(now);
    }

    /// Handles the results of the `takeover`, `ping`, `gateway`, `clients`, `bgp` and `services` threads.
    fn take_results(&mut self, now: Instant) {
        while let Some(AddressReport { address, outcome }) = self.parts.queues.outcomes.take() {
            let event = match outcome {
                AddressResult::Acquired { attempt, result } => Event::Acquired { address, attempt, result },
                AddressResult::Released { attempt, result } => Event::Released { address, attempt, result },
                AddressResult::Addable(precheck) => Event::Addable { address, is_addable: precheck.is_ok() },
                AddressResult::Vanished => Event::Vanished { address },
                AddressResult::Found => Event::Found { address },
                AddressResult::Conflict => Event::Conflict { address },
            };
            self.handle(event, now);
        }
        while let Some(event) = self.parts.pings.as_mut().and_then(PingResults::take) {
            self.handle(event, now);
        }
        while let Some(event) = self.parts.gateways.as_mut().and_then(|gateways| gateways.take(now)) {
            self.handle(event, now);
        }
        while let Some((group, report)) = self.parts.drains.as_mut().and_then(|drains| drains.reports.take())
        {
            self.handle(Event::Drain { group, report }, now);
        }
        if self.parts.routes.as_mut().is_some_and(|routes| routes.reports.fetch()) {
            self.update_reachability(now);
        }
        if self.parts.queues.services.results.fetch() {
            // The `services` thread may be waiting for data that only a snapshot provides.
            self.changed = true;
            for group in GroupId::all().take(self.parts.config.groups.len()) {
                let mut report = self.parts.queues.services.results.get().groups[group.index()];
                report.number = report.number.wrapping_sub(self.command_offset);
                self.handle(Event::Services { group, report }, now);
            }
            let until = self.parts.queues.services.results.get().etcd_vote_until;
            self.handle(Event::EtcdVote { until }, now);
            let longest = self.parts.queues.services.results.get().fence_time;
            self.handle(Event::FenceTimeout { longest }, now);
            for peer in NodeId::all().take(self.parts.config.nodes.len()) {
                if let Some(done) = self.parts.queues.services.take_fence(peer) {
                    self.handle(Event::Fenced { peer, done }, now);
                }
            }
        }
    }

    /// Passes the groups that clients cannot reach here to the core.
    fn update_reachability(&mut self, now: Instant) {
        if let Some(report) = self.parts.routes.as_mut().map(|routes| *routes.reports.read()) {
            self.inaccessible.no_bgp_session = report.unroutable;
            self.node.handle(Event::RouteBids(report.bids), now);
        }
        self.node.handle(Event::Access(self.inaccessible), now);
    }

    fn take_commands(&mut self, now: Instant) {
        let leave = Event::Operator { ticket: 0, command: OperatorCommand::Leave };
        while let Some(command) = self.parts.queues.commands.take() {
            match command {
                Command::Leave => self.handle(leave, now),
                Command::Operate { ticket, operation } => self.operate(ticket, operation, now),
                Command::SendDatagram(datagram) => self.handle(Event::Datagram(datagram), now),
                Command::Pause { ticket, purpose } => self.pause(ticket, purpose, now),
                Command::Keys(keyring) => {
                    self.parts.sender.set_keys(&keyring);
                    self.parts.receiver.set_keys(&keyring);
                }
                Command::Mute(duration) => self.start_drill(duration, now),
                Command::Fence(node) => self.parts.queues.services.request_fence(node),
            }
        }
        while let Some(Version { incarnation, number }) = self.parts.queues.store.confirmed.take() {
            if incarnation == self.parts.config.incarnation {
                self.handle(Event::Persisted { version: number }, now);
            }
        }
        // Without the control thread no signal is handled, without the store no database is promoted, and
        // without the `bgp` thread no route is announced.
        let RtParts { queues, routes, .. } = &self.parts;
        let has_lost_bgp = routes.as_ref().is_some_and(routes::RtEnd::is_abandoned);
        if queues.commands.is_abandoned() || queues.store.confirmed.is_abandoned() || has_lost_bgp {
            self.handle(leave, now);
        }
    }

    /// Passes a command to the core. What must outlast a change of the incarnation goes into its configuration.
    fn operate(&mut self, ticket: u32, command: OperatorCommand, now: Instant) {
        let RtParts { config, kernel, receiver, .. } = &mut self.parts;
        if let OperatorCommand::SetStandby { kept, .. } = command {
            config.kept_standby = kept;
        } else if let OperatorCommand::Prepare(preparation) = command {
            config.preparation = preparation;
            let accepted = config.accepted_deadtime();
            receiver.set_deadtime_max(accepted);
            if kernel.as_mut().is_some_and(|kernel| kernel.set_deadtime_max(accepted).is_err()) {
                return self.answer(ticket, CommandReply::Refused(Refusal::Busy), now);
            }
        }
        self.handle(Event::Operator { ticket, command }, now);
    }

    fn take_link_changes(&mut self, now: Instant) {
        self.read_probe_ports(now);
        while let Some(change) = self.parts.queues.links.changes.take() {
            match change {
                LinkChange::NoCarrier { groups } => {
                    self.inaccessible.no_carrier = groups;
                    self.update_reachability(now);
                }
                LinkChange::Carrier { link, up } => self.handle(Event::Carrier { link, up }, now),
                LinkChange::Sockets { position: index, sockets } => {
                    if let Some(old) = self.parts.sockets.replace(index, sockets) {
                        self.parts.queues.links.give_back(old);
                    }
                    self.changed = true;
                }
            }
        }
    }

    /// Reads the epochs at which the eBPF program saw other nodes hold a group. It records them even while no
    /// agent runs.
    fn take_epochs(&mut self, now: Instant) {
        for group in GroupId::all().take(self.parts.config.groups.len()) {
            let risen = self.parts.gates.as_mut().and_then(|gates| gates.raised_min_epoch(group));
            if let Some(epoch) = risen {
                self.handle(Event::MinEpoch { group, epoch }, now);
            }
        }
    }

    /// Receives pending frames, and returns the time up to which every received heartbeat is in a slot.
    fn receive_frames(&mut self) -> Instant {
        if let Some(kernel) = &mut self.parts.kernel {
            let mut taken = 0;
            while taken < NOTIFICATIONS_MAX && kernel.updates.next().is_some() {
                taken += 1;
            }
        }
        let now = clock::now();
        let is_overdue = (0..self.slot_reader.len()).any(|index| self.is_overdue(index, now));
        let parts = &mut self.parts;
        let complete = parts.receiver.read_sockets(&mut parts.sockets, is_overdue, now, &parts.stats);
        let lines = parts.serial.as_mut();
        let read = lines.map_or(now, |serial| serial.receive(&mut parts.receiver, now, &parts.stats));
        now.min(complete).min(read)
    }

    /// Returns whether a peer's heartbeats must be searched on the fallback sockets. That is the case before
    /// every verdict. If the eBPF program has received nothing new, it is also the case shortly before, so
    /// that no lease lapses meanwhile.
    fn is_overdue(&self, index: usize, now: Instant) -> bool {
        let Some(sample) = self.slot_reader.get(index) else { return false };
        let has_news =
            self.parts.kernel.as_ref().is_some_and(|kernel| self.slot_reader.has_news(index, &kernel.slots));
        let horizon = if has_news { now } else { now.after(self.parts.config.timing.deadtime / 3) };
        self.node.peer_deadline(sample.beat.node).is_some_and(|deadline| deadline <= horizon)
    }

    /// Passes every changed slot to the core, and every unchanged one whose peer is about to be declared
    /// dead.
    fn read_slots(&mut self, read_at: Instant, now: Instant) {
        for index in 0..self.slot_reader.len() {
            let slots = self.parts.kernel.as_ref().map(|kernel| &kernel.slots);
            let read = self.slot_reader.read(index, slots, &self.parts.receiver, read_at);
            let Some(sample) = self.slot_reader.get(index) else { continue };
            let due = || self.node.peer_deadline(sample.beat.node).is_some_and(|at| at <= now);
            if read == SlotRead::Changed || (read == SlotRead::Unchanged && due()) {
                self.node.handle(Event::Sample(sample), now);
                self.perform(now);
            }
            if read == SlotRead::Changed {
                self.forward_peer_data(index, now);
            }
        }
        self.parts.stats.undecodable.store(self.slot_reader.undecodable, Ordering::Relaxed);
    }

    /// Forwards the parts of a peer's new heartbeat that the core does not handle.
    fn forward_peer_data(&mut self, index: usize, now: Instant) {
        if let Some(sample) = self.slot_reader.get(index) {
            self.parts.sockets.update_peer_addresses(sample.beat.node, &sample.beat.addresses);
            if let Some(echo) = sample.beat.echo.as_ref().filter(|_| sample.valid_at.is_some())
                && echo.nodes.contains(self.parts.config.me)
            {
                self.parts.sockets.confirm(sample.beat.node, echo.link);
            }
            self.parts.routes.iter_mut().for_each(|routes| routes.record_peer(sample));
        }
        if let Some((node, name, release)) = self.slot_reader.take_identity(index) {
            self.send_event(Occurrence::PeerIdentified { node, name, release }.at(now));
        }
        if let Some((node, datagram)) = self.slot_reader.take_datagram(index) {
            self.send_event(Occurrence::Datagram { node, datagram }.at(now));
        }
    }
}
