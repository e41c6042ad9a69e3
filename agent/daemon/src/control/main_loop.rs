//! The control thread's main loop: publishes events from the other threads, answers clients, and forwards
//! operator commands.
//!
//! No other part of the control thread communicates with the realtime threads.

mod changes;
mod clients;
mod drill;
mod file_changes;
mod heartbeat_gaps;
mod membership;
mod node_changes;
mod notifications;
mod peer_reports;
mod reload_check;
mod removed_services;
pub(super) mod restart;
mod services;
mod switchovers;
mod transitions;
mod watermarks;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_api::event::{Event, EventKind};
use agent_api::request::{RebootStep, Request, Response};
use agent_common::{GroupId, NodeId};
use agent_config::hosts::HostCache;
use agent_config::keys::{self, DigestKey, KeyError, Keyring};
use agent_config::maintenance;
use agent_core::{Change, CommandReply, Instant, OperatorCommand, PeerState};
use agent_kernel::clock;
use agent_kernel::notify;
use agent_kernel::waker::Waker;
use serde_json::Value;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tracing::{error, info, warn};

use crate::channels::commands::Command;
use crate::channels::queue::Receiver;
use crate::channels::thread_events::{Occurrence, ThreadEvent};
use crate::control::deadline_admission::{ADMISSION_INITIAL_DELAY, ADMISSION_RETRY_INTERVAL, Admission};
use crate::control::events::archive;
use crate::control::events::formatter::{EventFormatter, Severity, is_about_reception};
use crate::control::events::history::History;
use crate::control::events::maintenance::MaintenanceOrigin;
use crate::control::heartbeat_gaps::file::HistogramFile;
use crate::control::main_loop::file_changes::Edits;
use crate::control::main_loop::peer_reports::Outbox;
use crate::control::main_loop::restart::{PrecheckResult, Requester, RestartPhase};
use crate::control::main_loop::watermarks::WatermarkState;
use crate::control::reachability::schedule::{ProbeEvent, Schedule};
use crate::control::reports::CarriedReports;
use crate::control::signals::SignalAction;
use crate::control::socket::Query;
use crate::control::socket::pending::{Client, PendingClients, Reply};
use crate::control::status::inputs::{AgentInfo, StatusInputs};
use crate::control::status::{metrics, stop_impact};
use crate::control::{ControlContext, ControlQueues};
use crate::handover::boot_id;
use crate::handover::process::StartMode;
use crate::handover::watched_file::WatchedFile;

/// Interval of the housekeeping tick, which retries commands that found the queue full, and logs that the
/// node is still leaving.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);

const QUEUE_FULL: &str =
    "the agent cannot accept commands: its realtime thread is overloaded or hung. Try again";

/// A request names a group or node that is not configured.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum LookupError {
    #[error("there is no group {name} (there are: {})", .known.join(", "))]
    Group { name: String, known: Vec<String> },
    #[error("there is no node {name} (there are: {})", .known.join(", "))]
    Node { name: String, known: Vec<String> },
}

#[derive(Debug, thiserror::Error)]
enum KeyReloadError {
    #[error(transparent)]
    Load(#[from] KeyError),
    #[error("the keys could not be written to the kernel: {error}")]
    Kernel { error: io::Error },
    #[error("{}", QUEUE_FULL)]
    QueueFull,
}

pub(super) struct MainLoop {
    context: ControlContext,
    signals: mpsc::Receiver<SignalAction>,
    waker: AsyncFd<OwnedFd>,
    rt_exited: AsyncFd<OwnedFd>,
    formatter: EventFormatter,
    history: History,
    pending: PendingClients,
    leaving: bool,
    /// Whether the deadtime was backed off when that was last checked.
    is_backed_off: bool,
    hosts: HostCache,
    restart_phase: Option<RestartPhase>,
    /// Results of the new binary's precheck for a restart.
    precheck_results: mpsc::Receiver<PrecheckResult>,
    precheck_sender: mpsc::Sender<PrecheckResult>,
    /// The value of [`crate::channels::stats::Stats::dropped`] when it was last logged.
    dropped: u64,
    /// Groups that only this node may hold because it has the newest data, with the time of the reservation.
    /// A group is released once all nodes are observed to be in sync after that time.
    reserved: BTreeMap<GroupId, Instant>,
    admission: Admission,
    /// The maintenance state last sent to the executor.
    maintenance_sent: bool,
    /// Set if the last event for hooks was dropped.
    hook_event_dropped: bool,
    /// The keys in use. The realtime thread shares those of a reload, which are thus deallocated on this thread.
    rt_keys: Option<Arc<Keyring>>,
    outbox: Outbox,
    probes: Schedule,
    /// The state of the key file when it was last loaded.
    key_file: WatchedFile,
    bgp_passwords: Vec<WatchedFile>,
    edits: Edits,
    histogram_file: HistogramFile,
    /// The time up to which the agent's uptime has been added to the gap histograms.
    uptime_recorded_until: Instant,
    watermarks: WatermarkState,
}

impl MainLoop {
    pub(super) fn new(
        mut context: ControlContext,
        signals: mpsc::Receiver<SignalAction>,
    ) -> io::Result<Self> {
        let settings = &Arc::clone(&context.agent.settings);
        let past = archive::read(&settings.runtime.state_dir);
        let persistent_state = maintenance::load(settings).unwrap_or_default();
        transitions::restore_history(&past, &mut context.agent, &persistent_state);
        let (histogram_file, histograms) = HistogramFile::open(&settings.runtime.state_dir, clock::now());
        context.agent.gaps.histograms = histograms;
        if persistent_state.maintenance.is_on() {
            context.agent.maintenance = MaintenanceOrigin::from_events(&past);
        }
        let stats = Arc::clone(&context.agent.stats);
        let (precheck_sender, precheck_results) = mpsc::channel(1);
        Ok(Self {
            signals,
            waker: register_waker(&context.queues.waker)?,
            rt_exited: register_waker(&context.rt_exited)?,
            formatter: EventFormatter::new(settings),
            history: History::open(&settings.runtime.state_dir, past),
            pending: PendingClients::default(),
            leaving: false,
            is_backed_off: false,
            hosts: HostCache::new(settings),
            restart_phase: None,
            precheck_results,
            precheck_sender,
            dropped: 0,
            reserved: BTreeMap::new(),
            admission: Admission::new(stats, settings.timing.keepalive, settings.addresses()),
            maintenance_sent: false,
            hook_event_dropped: false,
            rt_keys: keys::load(&settings.key_file).ok().map(Arc::new),
            edits: Edits::default(),
            outbox: Outbox::default(),
            probes: Schedule::new(),
            key_file: WatchedFile::new(&settings.key_file),
            bgp_passwords: file_changes::watch_bgp_passwords(settings),
            histogram_file,
            uptime_recorded_until: clock::now(),
            watermarks: WatermarkState::new(settings, persistent_state.maintenance.number),
            context,
        })
    }

    /// Runs until the realtime thread has exited. Returns the peers' reports, for the next process.
    pub(super) async fn run(&mut self, mut queries: mpsc::Receiver<Query>) -> io::Result<CarriedReports> {
        let state = match &self.context.agent.process.start_mode {
            StartMode::Fresh { .. } => "started",
            StartMode::Resumed { .. } => "resumed",
        };
        self.publish_now(EventKind::agent_started(state, boot_id()), Severity::Info);
        self.publish_transitions(clock::now());
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
        let mut admission_retry = tokio::time::interval(ADMISSION_RETRY_INTERVAL);
        admission_retry.reset_after(ADMISSION_INITIAL_DELAY);
        loop {
            let transitions_due = self.context.agent.transitions.next_due();
            let report_due = self.outbox.due;
            let watermarks_due = self.watermarks.due;
            tokio::select! {
                biased;
                ready = self.rt_exited.readable() => {
                    let _ = ready?;
                    break;
                }
                ready = self.waker.readable() => {
                    let mut ready = ready?;
                    // Reset the eventfd before draining the queues, so that a later message signals it again.
                    let _ = nix::unistd::read(ready.get_inner(), &mut [0; 8]);
                    ready.clear_ready();
                    drop(ready);
                    self.process_thread_events();
                }
                Some(action) = self.signals.recv() => match action {
                    SignalAction::Leave => self.leave(),
                    SignalAction::Relaunch => self.relaunch(),
                    SignalAction::Reload => self.reload(Requester::Signal, false),
                    SignalAction::Restart => self.restart(Requester::Signal),
                },
                Some(result) = self.precheck_results.recv() => self.handle_precheck_result(result),
                Some(query) = queries.recv() => match query {
                    Query::Request(request, user, client) => {
                        self.context.agent.transitions.evidence.record_request(&request, &user, clock::now());
                        self.context.agent.maintenance.record_request(&request, &user, clock::now());
                        self.handle_request(request, client);
                    }
                    // Fails if the client has disconnected.
                    Query::Metrics(reply) => drop(reply.send(metrics::render(&self.status_inputs()))),
                },
                () = transitions::wait_until(transitions_due) => self.publish_transitions(clock::now()),
                () = transitions::wait_until(report_due) => {
                    self.outbox.due = None;
                    self.publish_transitions(clock::now());
                    self.report_problems();
                }
                () = transitions::wait_until(watermarks_due) => self.update_watermarks(),
                event = self.probes.next() => self.handle_probe_event(event),
                _ = housekeeping.tick() => self.run_housekeeping(),
                _ = admission_retry.tick() => self.admission.retry(),
            }
        }
        self.process_thread_events();
        self.publish_transitions(Instant::NEVER);
        self.update_histograms();
        self.histogram_file.close(&self.context.agent.gaps.histograms, clock::now());
        self.watermarks.file.close(self.watermarks.groups.clone(), clock::now());
        self.publish_now(EventKind::agent("ended"), Severity::Info);
        Ok(self.context.agent.reports.to_carried(&self.context.agent.settings))
    }

    fn process_thread_events(&mut self) {
        let mut messages: Vec<ThreadEvent> =
            self.context.queues.thread_events.iter_mut().flat_map(Receiver::drain).collect();
        // Each queue is ordered, but one wakeup may drain several.
        messages.sort_by_key(|message| message.at);
        // Must precede a message that releases a node's reboot lock, because that node's gap was planned.
        self.record_gaps();
        for message in &messages {
            for (kind, severity) in self.formatter.format(message) {
                let mut event = Event::at(message.at, kind);
                self.context.agent.maintenance.observe(&mut event);
                self.publish(&event, severity);
            }
            self.track_transitions(message);
            self.apply_thread_event(message);
        }
        self.publish_transitions(clock::now());
        if !messages.iter().all(ThreadEvent::is_report_traffic) {
            self.schedule_report();
        }
        self.send_maintenance_state();
        self.update_watermarks();
        self.report_backoff();
        let dropped = self.context.agent.stats.dropped.load(Ordering::Relaxed);
        if dropped > self.dropped {
            self.publish_now(EventKind::missed(dropped - self.dropped), Severity::Warning);
            self.dropped = dropped;
        }
    }

    fn apply_thread_event(&mut self, ThreadEvent { at, what }: &ThreadEvent) {
        match what {
            Occurrence::PeerIdentified { node, name, release } => {
                let AgentInfo { releases, reports, .. } = &mut self.context.agent;
                releases.record(*node, *release, *at);
                reports.expect(*node, *at);
                self.handle_peer_name(*node, *name);
            }
            Occurrence::NotAddable { address, failure }
            | Occurrence::Core(Change::Failed { address, failure, .. }) => {
                self.context.agent.address_failures.insert(*address, *failure);
            }
            Occurrence::Core(Change::Voters { membership }) => {
                self.forget_removed(*membership);
            }
            Occurrence::Core(Change::Peer {
                peer,
                from: PeerState::Up | PeerState::Late,
                to: PeerState::Dead,
                ..
            }) => self.probes.probe_host(
                *peer,
                self.context.queues.snapshots.read(),
                &self.context.agent.settings,
            ),
            Occurrence::Core(Change::RebootLock { node }) => {
                self.context.agent.gaps.rebooting = *node;
            }
            Occurrence::Interface { position: index, view, .. } => {
                if let Some(known) = self.context.agent.interfaces.get_mut(usize::from(*index)) {
                    *known = *view;
                }
            }
            Occurrence::Answer { ticket, answer } => self.handle_command_result(*ticket, *answer),
            Occurrence::Datagram { node, datagram } => {
                let reports = &mut self.context.agent.reports;
                reports.expect(*node, *at);
                self.watermarks.merge(&reports.exchange.receive(*node, datagram).unwrap_or_default());
            }
            Occurrence::AddressRefused { address, text } => {
                warn!("the kernel refuses to add {address}: {text}");
            }
            Occurrence::DatagramSent => self.outbox.has_datagram = false,
            Occurrence::Core(_)
            | Occurrence::Address { .. }
            | Occurrence::Defended { .. }
            | Occurrence::SelfFenced { .. }
            | Occurrence::Line { .. }
            | Occurrence::Ping { .. }
            | Occurrence::Bgp { .. }
            | Occurrence::DuplicateNode { .. }
            | Occurrence::WatchdogFailed { .. }
            | Occurrence::Services { .. }
            | Occurrence::ServiceProblems
            | Occurrence::Connections { .. } => {}
        }
    }

    fn handle_probe_event(&mut self, event: ProbeEvent) {
        let AgentInfo { settings, probe_results, .. } = &mut self.context.agent;
        let snapshot = self.context.queues.snapshots.read();
        match event {
            ProbeEvent::Due => self.probes.start_round(snapshot, settings),
            ProbeEvent::Finished(round) => {
                self.probes.finish_round(round, snapshot, probe_results);
                self.report_problems();
            }
            ProbeEvent::HostUp(node) => {
                self.with_history(|history, reports, context| history.record_host_up(node, reports, context))
            }
            ProbeEvent::Route { group, lease, reached } => self.record_route(group, lease, reached),
        }
        self.publish_transitions(clock::now());
    }

    fn handle_command_result(&mut self, ticket: u32, answer: CommandReply) {
        if self.restart_phase.as_ref().is_some_and(|phase| phase.awaits_ticket(ticket)) {
            return self.handle_pause_result(answer);
        }
        let answer = match answer {
            CommandReply::Done => Response::Done,
            CommandReply::Refused(refusal) => Response::refused(self.explain_refusal(ticket, refusal)),
        };
        self.pending.answer(ticket, answer);
    }

    /// Publishes an event with the current time.
    fn publish_now(&mut self, kind: EventKind, severity: Severity) {
        self.publish(&Event::at(clock::now(), kind), severity);
    }

    fn publish(&mut self, event: &Event, severity: Severity) {
        let json = serde_json::to_value(event).unwrap_or_default();
        let name = |key: &str| json.get(key).and_then(Value::as_str);
        // These become structured fields in the journal.
        let kind = name("event");
        let group = name("group");
        let node = name("node").or_else(|| name("peer"));
        match severity {
            _ if self.is_duplicated() && is_about_reception(&event.kind) => {}
            Severity::Warning => warn!(event = kind, group, node, "{}", event.to_text()),
            Severity::Info => info!(event = kind, group, node, "{}", event.to_text()),
        }
        self.history.add(event);
        // A failing hook would be run for its own failure event, and fail again.
        if !matches!(event.kind, EventKind::Hook { .. }) {
            self.notify_hooks(kind.unwrap_or_default().to_owned(), json);
        }
    }

    fn report_backoff(&mut self) {
        let is_backed_off = !self.context.queues.snapshots.read().added_deadtime.is_zero();
        if std::mem::replace(&mut self.is_backed_off, is_backed_off) == is_backed_off {
            return;
        }
        let timing = self.context.agent.settings.timing;
        let [normal, longest] = [timing.deadtime, timing.longest_deadtime()].map(agent_api::time::precise);
        if is_backed_off {
            info!(
                "the deadtime is now {longest} (max_deadtime), because a lease has lapsed and was regained"
            );
        } else {
            info!("the deadtime is {normal} again");
        }
    }

    fn is_duplicated(&mut self) -> bool {
        let own = self.context.queues.snapshots.read().nodes.get(self.context.agent.settings.me.index());
        own.is_some_and(|view| view.is_duplicated)
    }

    /// Handles a request to shut down. In maintenance mode only the agent stops, and its groups keep running.
    /// Otherwise the node leaves the cluster.
    fn leave(&mut self) {
        let stops_agent_only = !self.leaving && self.stop_in_maintenance();
        if !stops_agent_only {
            self.leave_gracefully();
        }
    }

    fn leave_gracefully(&mut self) {
        if !self.leaving {
            self.leaving = true;
            self.publish_now(EventKind::agent("leaving"), Severity::Info);
            self.warn_about_stop_impact();
        }
        self.send_command(Command::Leave);
        self.extend_stop_timeout();
    }

    /// Warns if stopping this node leaves a group unserved, which the operator may not be aware of.
    fn warn_about_stop_impact(&mut self) {
        if let Some(warning) = stop_impact::stop_warning(&self.status_inputs()) {
            self.publish_now(EventKind::agent(&warning), Severity::Warning);
        }
    }

    /// Extends systemd's stop timeout, since services may be slow to stop. If systemd killed the agent, no
    /// other node would start the services of an exclusive group.
    ///
    /// The timeout is not extended while the realtime thread is hung and publishes no snapshots, so systemd
    /// then kills the agent.
    fn extend_stop_timeout(&mut self) {
        if clock::now().since(self.context.queues.snapshots.read().at) < HOUSEKEEPING_INTERVAL {
            notify::extend_stop_timeout();
        }
    }

    /// Does the periodic work: retries operations that may have failed, and continues a shutdown in progress.
    fn run_housekeeping(&mut self) {
        self.report_backoff();
        self.context.agent.process.disk_failure = self.history.disk_failure(clock::now());
        self.context.agent.process.unsaved = self.context.store.failure();
        self.send_maintenance_state();
        self.update_watermarks();
        self.release_synced_groups();
        self.update_histograms();
        self.histogram_file.save_if_due(&self.context.agent.gaps.histograms, clock::now());
        self.repeat_report();
        self.publish_transitions(clock::now());
        self.detect_file_changes();
        let status = self.report_problems();
        self.update_suspicions(&status);
        if self.leaving {
            info!(
                "still leaving: connections are draining, a service or virtual IP has not stopped yet, or a peer has not acknowledged the shutdown"
            );
            self.leave_gracefully();
        } else if self.context.agent.process.must_leave {
            // systemd has asked this process to exit, and passing the state to a new process has failed.
            self.leave_gracefully();
        } else if self.is_relaunching() {
            self.extend_stop_timeout();
        }
    }

    /// Reloads the key file, and publishes the result. The old keys stay in use unless the new ones are valid
    /// and the kernel accepts them.
    fn reload_keys(&mut self) -> Response {
        let error = self.install_keys().err().map(|error| error.to_string());
        let to = if error.is_some() { "refused" } else { "reloaded" };
        self.publish_now(EventKind::config("keys", to, error.clone()), Severity::warning_if(error.is_some()));
        error.map_or(Response::Done, Response::refused)
    }

    /// Loads the key file, and passes the keys to the kernel and the other threads.
    fn install_keys(&mut self) -> Result<(), KeyReloadError> {
        let path = &self.context.agent.settings.key_file;
        let file_state = WatchedFile::new(path);
        let keyring = Arc::new(keys::load(path)?);
        self.context.agent.kernel.set_keys(&keyring).map_err(|error| KeyReloadError::Kernel { error })?;
        if !self.send_command(Command::Keys(Arc::clone(&keyring))) {
            return Err(KeyReloadError::QueueFull);
        }
        // The queue is full only if no `clients` thread drains it.
        let _ = self.context.queues.clients.keys.send(Arc::clone(&keyring));
        self.rt_keys = Some(keyring);
        self.context.agent.reports.comparer.key = DigestKey::load(&self.context.agent.settings.key_file);
        self.key_file = file_state;
        self.context.agent.process.changed_files.keys = None;
        Ok(())
    }

    /// Sends a command to the realtime thread. Returns `false` if its queue is full.
    fn send_command(&mut self, command: Command) -> bool {
        let is_sent = self.context.queues.commands.send(command).is_ok();
        if !is_sent {
            error!("{QUEUE_FULL}");
        }
        is_sent
    }

    fn handle_request(&mut self, request: Request, client: Client) {
        match request {
            Request::Status => {
                self.detect_file_changes();
                client.answer(Response::Status { status: Box::new(self.report_problems()) });
            }
            Request::Standby { group, origin } => self.submit_operation(self.standby(group, origin), client),
            Request::Switchover { group, to, origin } => {
                self.submit_operation(self.switchover(&group, &to, origin), client)
            }
            Request::KeepStandby { group } => self.set_standby(group.as_deref(), true, client),
            Request::EndStandby { group } => self.set_standby(group.as_deref(), false, client),
            Request::Takeover { group, .. } => self.take_over(group, client),
            Request::Maintenance { on, without: None } => {
                self.submit_operation(Ok(OperatorCommand::Maintenance(on)), client)
            }
            Request::Maintenance { without: Some(node), .. } => {
                self.submit_operation(
                    self.find_node(&node).map(OperatorCommand::EndMaintenanceWithout),
                    client,
                );
            }
            Request::Reserve { group } => {
                let found = self.find_group(&group);
                if let Ok(id) = &found {
                    // The other nodes' data is stale from now on, regardless of earlier observations.
                    self.reserved.insert(*id, clock::now());
                }
                self.submit_operation(found.map(OperatorCommand::Reserve), client);
            }
            Request::EndDrain { group } => {
                self.submit_operation(self.select_group(group).map(OperatorCommand::EndDrain), client)
            }
            Request::Cleanup { group } => self.cleanup(group, client),
            Request::Resync { group, from } => client.finish(self.resync(&group, &from)),
            Request::ConfirmDown { node } => {
                self.submit_operation(self.find_node(&node).map(OperatorCommand::ConfirmDown), client)
            }
            Request::Reboot { step } => {
                let operation = match step {
                    RebootStep::Request => OperatorCommand::RequestRebootLock,
                    RebootStep::Begin => OperatorCommand::BeginReboot,
                    RebootStep::Cancel => OperatorCommand::ReleaseRebootLock,
                };
                self.submit_operation(Ok(operation), client);
            }
            Request::Drill(drill) => self.drill(&drill, client),
            Request::Notices(notices) => client.answer(self.record_delivery_status(notices)),
            Request::Restart => self.restart(Requester::Client(client)),
            Request::Reload { disruptive } => self.reload(Requester::Client(client), disruptive),
            Request::LoadedConfig => {
                client.answer(Response::Config { text: self.context.agent.process.config_text.to_string() })
            }
            Request::Precheck { config } => client.answer(Response::Precheck(self.precheck(&config))),
            Request::Prepare(preparation) => {
                self.set_prepared(self.context.agent.prepared.followed_by(preparation), client)
            }
            Request::Commit => self.commit(client),
            Request::NodeAdd { name, id, addresses } => client.finish(self.add_node(&name, id, addresses)),
            Request::NodeRemove { name, force } => client.finish(self.remove_node(&name, force)),
            Request::Why { group } => client.answer(self.list_transitions(group.as_deref())),
            Request::Tune { days } => client.answer(self.tune(days)),
            Request::Clients { group } => client.answer(self.list_clients(&group)),
            Request::Events { follow, lines } => {
                let live = follow.then(|| self.history.follow());
                let past = self.history.past(lines);
                client.reply(Reply { answer: Response::Events, past, live });
            }
        }
    }

    /// Forwards an operator command to the realtime thread. The client is answered when the result arrives.
    fn submit_operation(&mut self, operation: Result<OperatorCommand, LookupError>, client: Client) {
        match operation {
            Ok(operation) => {
                if let Some(ticket) = self.pending.add(client, operation)
                    && !self.send_command(Command::Operate { ticket, operation })
                {
                    self.pending.answer(ticket, Response::refused(QUEUE_FULL.to_owned()));
                }
            }
            Err(error) => client.refuse(error),
        }
    }

    /// Resolves the optional group argument of a request. `None` selects all groups.
    fn select_group(&self, name: Option<String>) -> Result<Option<GroupId>, LookupError> {
        name.map(|name| self.find_group(&name)).transpose()
    }

    fn find_group(&self, name: &str) -> Result<GroupId, LookupError> {
        let settings = &self.context.agent.settings;
        let found = settings.listed_groups().find(|(_, group)| group.name == name);
        found.map(|(id, _)| id).ok_or_else(|| LookupError::Group {
            name: name.to_owned(),
            known: settings.listed_groups().map(|(_, group)| group.name.clone()).collect(),
        })
    }

    fn find_node(&self, name: &str) -> Result<NodeId, LookupError> {
        let settings = &self.context.agent.settings;
        let found = settings.known_nodes().find(|(_, node)| node.name == name);
        found.map(|(id, _)| id).ok_or_else(|| LookupError::Node {
            name: name.to_owned(),
            known: settings.known_nodes().map(|(_, node)| node.name.clone()).collect(),
        })
    }

    fn status_inputs(&mut self) -> StatusInputs<'_> {
        let ControlContext { agent, queues, .. } = &mut self.context;
        let ControlQueues { snapshots, pings, services, clients, .. } = queues;
        agent.clients = Arc::clone(clients.view.read());
        StatusInputs {
            agent,
            snapshot: snapshots.read(),
            pings: pings.read(),
            services: services.read(),
            now: clock::now(),
        }
    }
}

/// Registers a duplicate of the waker's eventfd with the tokio runtime.
fn register_waker(waker: &Waker) -> io::Result<AsyncFd<OwnedFd>> {
    let copy = waker.as_fd().try_clone_to_owned()?;
    // SAFETY: an OwnedFd owns a valid descriptor, and neither the main loop nor AsyncFd replaces or closes it
    // before it is deregistered.
    Ok(unsafe { AsyncFd::register_with_interest(copy, Interest::READABLE) }?)
}
