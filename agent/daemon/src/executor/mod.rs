//! The services thread: the agent's client of the executor, which runs services, checks, hooks and programs.
//!
//! It forwards the realtime thread's commands, and delivers the executor's reports to the realtime and
//! control threads. No other thread waits for it.
//!
//! Agent and executor restart independently. While the executor is unavailable, its last reports stay valid
//! for ten seconds, after which the state of the services is unknown. The node then keeps a group as long as
//! its services may be alive; see `processes`.
//!
//! A report goes three ways: to the core, which keeps the gate closed while the services are down and may
//! hand the group over; through `events` to the log, the history and the hooks; and in full to `status`. In
//! the other direction, a replicated group's holder, dead nodes and committed sync set are forwarded
//! immediately, because commits wait for them.

mod configuration;
mod connection;
mod events;
mod launcher;
mod levels;
mod orphans;
mod processes;
#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use agent_api::event::EventKind;
use agent_api::executor::protocol::{
    self, Configuration, Failure, FenceReport, GroupReport, Report, Request,
};
use agent_api::sentence::{Command, Sentence};
use agent_api::states::{ConnectionState, Word::Known};
use agent_common::{GroupId, NodeId};
use agent_config::encoding::sanitize;
use agent_config::services::CheckMode;
use agent_config::settings::Settings;
use agent_core::config::Start;
use agent_core::replication::Watermarks;
use agent_core::{Instant, ServicesCommand, ServicesReport, ServicesState, UnsettledChecks};
use agent_kernel::clock;
use agent_kernel::waker::Waker;

use crate::channels::commands::PauseReason;
use crate::channels::executor::{
    ExecutorRequest, ExecutorView, FenceOrder, ForwardError, GroupContext, ServicesEnd,
};
use crate::channels::queue::{Receiver, Sender};
use crate::channels::stats::Stats;
use crate::channels::thread_events::{Occurrence, ThreadEvent};
use crate::executor::configuration::configuration;
use crate::executor::connection::Connection;
use crate::executor::launcher::Launcher;
use crate::executor::levels::Levels;
use crate::executor::processes::Processes;
use crate::handover::process::Invocation;

pub use levels::follows_groups;

/// Time for which the last reports stay valid while the executor is unavailable.
const REPORT_VALIDITY: Duration = Duration::from_secs(10);
/// Time without a message after which the status shows the executor as unresponsive. It sends a keepalive
/// every second.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time without an executor after which a group whose services are certainly dead is released.
const RELEASE_DELAY: Duration = Duration::from_secs(30);
/// Interval at which the services' processes are polled after that.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Stack size of the thread. The whole stack is locked in memory.
const STACK_SIZE: usize = 512 * 1024;
/// Interval between connection attempts.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum length of a displayed failure reason, in characters.
const REASON_MAX: usize = 500;

/// The thread's ends of its queues.
pub struct Queues {
    /// Signalled for each command and each request.
    pub waker: Waker,
    pub mailbox: ServicesEnd,
    pub requests: Receiver<ExecutorRequest>,
    /// Events for the control thread.
    pub thread_events: Sender<ThreadEvent>,
    pub view: triple_buffer::Input<ExecutorView>,
    /// Set by the realtime thread before it exits, if the services must keep running for the next process.
    pub handed_over: Arc<OnceLock<PauseReason>>,
}

/// A handle that stops and joins the services thread when dropped.
pub struct ServicesThread {
    should_stop: Arc<AtomicBool>,
    waker: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Drop for ServicesThread {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Release);
        self.waker.wake();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the services thread panicked: please report the messages above");
        }
    }
}

/// Starts the services thread. Returns `None` if the configuration needs no executor.
pub fn start(
    settings: &Settings,
    invocation: &Arc<Invocation>,
    start_mode: &Start,
    queues: Queues,
    stats: &Arc<Stats>,
) -> io::Result<Option<ServicesThread>> {
    orphans::stop(settings, Launcher::new(invocation), matches!(start_mode, Start::Fresh));
    if !settings.needs_executor() {
        // An executor may still run programs of an earlier configuration.
        if let Ok(mut executor) = Connection::open(&settings.executor_socket()) {
            let _ = executor.send(&Request::Configure(Box::new(configuration(settings))));
        }
        return Ok(None);
    }
    let mut services = ExecutorClient::new(settings, queues, Arc::clone(stats), clock::now());
    services.launcher = Launcher::new(invocation);
    services.configuration.programs.extend(configuration::notifier_program(settings, invocation));
    match start_mode {
        // No check has passed yet.
        Start::Fresh => services.report_unknown(),
        // The core continues with the handover state.
        Start::Resumed(_) => {}
    }
    let should_stop = Arc::<AtomicBool>::default();
    let waker = services.queues.waker.clone();
    let stop_flag = Arc::clone(&should_stop);
    let thread = Builder::new().name("services".to_owned()).stack_size(STACK_SIZE);
    let thread = thread.spawn(move || services.run(&stop_flag))?;
    Ok(Some(ServicesThread { should_stop, waker, thread: Some(thread) }))
}

/// A group with services or checks, and what has been sent to the executor about it.
struct ManagedGroup {
    id: GroupId,
    name: String,
    /// Set if the group has a check that must pass.
    must_pass: bool,
    /// Set if it has a check that ranks the nodes.
    is_ranked: bool,
    /// Set if the group has a replicated service, which needs the state of the other nodes.
    replicates: bool,
    /// Sequence number of the last command sent to this executor; 0 for none.
    last_command: u32,
    /// The cluster state last sent to this executor.
    cluster_state: Option<GroupContext>,
    /// The control thread's watermarks, for an SQL database.
    watermarks: Option<Box<Watermarks>>,
    processes: Processes,
}

/// A peer that has a fence device.
struct FenceTarget {
    id: NodeId,
    name: String,
    /// Sequence number of the last fence request sent to this executor.
    requested: u32,
    /// Sequence number of the last fence request that was answered.
    answered: u32,
    /// Sequence number of the last fence request whose cancellation was sent to this executor.
    cancelled: u32,
}

impl FenceTarget {
    fn apply_report(&mut self, report: &FenceReport, mailbox: &mut ServicesEnd) {
        let is_pending = report.number == self.requested && self.answered < self.requested;
        if let Some(is_off) = report.is_off.filter(|_| is_pending) {
            self.answered = self.requested;
            mailbox.complete_fence(self.id, report.number, is_off);
        }
    }
}

struct ExecutorClient {
    socket: PathBuf,
    key_file: Option<PathBuf>,
    /// Node names, indexed by id.
    nodes: Vec<String>,
    configuration: Configuration,
    groups: Vec<ManagedGroup>,
    targets: Vec<FenceTarget>,
    levels: Levels,
    /// Time until which this executor has been asked to keep etcd's vote.
    etcd_vote_until: Instant,
    queues: Queues,
    stats: Arc<Stats>,
    view: ExecutorView,
    executor: Option<Connection>,
    /// Present if no service manager starts the executor.
    launcher: Option<Launcher>,
    /// Earliest time for the next connection attempt.
    connect_at: Instant,
    last_report_at: Instant,
    /// Time at which the executor counts as unresponsive, unless it sends something.
    unresponsive_at: Instant,
    /// Time at which the last reports expire, unless the executor sends something.
    reports_expire_at: Instant,
    /// Time of the next poll for dead services; never while the executor responds.
    next_poll: Instant,
}

impl ExecutorClient {
    fn new(settings: &Settings, queues: Queues, stats: Arc<Stats>, now: Instant) -> Self {
        let groups = settings.groups_with_services().map(|(id, name, services)| ManagedGroup {
            id,
            name: name.to_owned(),
            must_pass: services.checks.iter().any(|check| check.mode == CheckMode::Require),
            is_ranked: services.checks.iter().any(|check| check.mode == CheckMode::Prefer),
            replicates: services.has_replicated_database(),
            last_command: 0,
            cluster_state: None,
            watermarks: services
                .has_sql_database()
                .then(|| Box::new(Watermarks { is_pending: true, ..Watermarks::default() })),
            processes: Processes::default(),
        });
        let fenced = settings.fenced_nodes();
        let targets = settings.known_nodes().filter(|(id, _)| fenced.contains(*id) && *id != settings.me);
        let targets = targets.map(|(id, node)| FenceTarget {
            id,
            name: node.name.clone(),
            requested: 0,
            answered: 0,
            cancelled: 0,
        });
        Self {
            socket: settings.executor_socket(),
            key_file: std::path::absolute(&settings.key_file).ok(),
            nodes: settings.nodes.iter().map(|node| node.name.clone()).collect(),
            configuration: configuration(settings),
            groups: groups.collect(),
            targets: targets.collect(),
            levels: Levels::new(settings),
            etcd_vote_until: Instant::ZERO,
            queues,
            stats,
            view: ExecutorView::default(),
            executor: None,
            launcher: None,
            connect_at: Instant::ZERO,
            last_report_at: now,
            unresponsive_at: Instant::NEVER,
            reports_expire_at: now.after(REPORT_VALIDITY),
            next_poll: Instant::NEVER,
        }
    }

    fn run(mut self, should_stop: &AtomicBool) {
        loop {
            let is_last = should_stop.load(Ordering::Acquire);
            if self.step(clock::now()) {
                continue;
            }
            self.queues.view.write(self.view.clone());
            self.queues.thread_events.wake_reader();
            if is_last {
                return self.shut_down();
            }
            let until = if self.executor.is_some() { Instant::NEVER } else { self.connect_at };
            let until = until.min(self.unresponsive_at).min(self.reports_expire_at).min(self.next_poll);
            self.queues.waker.wait(self.executor.iter().map(|connection| connection.as_fd()), until);
        }
    }

    /// Runs one iteration. Returns whether more work may be ready immediately.
    fn step(&mut self, now: Instant) -> bool {
        match self.exchange(now) {
            Ok(true) => return true,
            Ok(false) => {}
            Err(error) => self.handle_disconnect(&error, now),
        }
        if now >= self.unresponsive_at {
            self.unresponsive_at = Instant::NEVER;
            self.set_problem(Some(self.unresponsive_message()), now);
        }
        if now >= self.reports_expire_at {
            self.expire_reports(now);
        }
        if now >= self.next_poll {
            self.next_poll = now.after(POLL_INTERVAL);
            self.report_without_executor(now);
        }
        false
    }

    /// Sends all pending commands and requests, and receives at most one report. Returns whether there was
    /// one.
    fn exchange(&mut self, now: Instant) -> io::Result<bool> {
        if self.executor.is_none() && now >= self.connect_at {
            self.executor = Some(Connection::open(&self.socket)?);
            self.configure()?;
            self.groups.iter_mut().for_each(|group| group.last_command = 0);
            for target in &mut self.targets {
                target.requested = target.answered;
                target.cancelled = 0;
            }
            self.etcd_vote_until = Instant::ZERO;
            self.levels.sent_at = Instant::ZERO;
        }
        if self.executor.is_none() {
            return Ok(false);
        }
        self.queues.mailbox.orders.fetch();
        self.send_cluster_state()?;
        self.forward_commands()?;
        self.forward_requests()?;
        if let Some(levels) = self.levels.take(&self.queues.mailbox.orders.get().states, &self.nodes) {
            self.send(&Request::Levels(levels))?;
        }
        let report = self.executor.as_mut().map(Connection::next).transpose()?.flatten();
        Ok(report.map(|report| self.handle_report(report, now)).is_some())
    }

    fn send(&mut self, request: &Request) -> io::Result<()> {
        self.executor.as_mut().map_or(Ok(()), |executor| executor.send(request))
    }

    fn configure(&mut self) -> io::Result<()> {
        self.groups.iter_mut().for_each(|group| group.cluster_state = None);
        self.send(&Request::Configure(Box::new(self.configuration.clone())))
    }

    /// Sends changes of the cluster state to the replicated groups. A database whose replica has died blocks
    /// commits until this tells it to continue.
    fn send_cluster_state(&mut self) -> io::Result<()> {
        let Some(executor) = &mut self.executor else { return Ok(()) };
        let name = |node: NodeId| self.nodes.get(node.index()).cloned();
        for group in self.groups.iter_mut().filter(|group| group.replicates) {
            let state = self.queues.mailbox.orders.get().contexts[group.id.index()];
            if group.cluster_state == Some(state) {
                continue;
            }
            executor.send(&Request::ClusterState(protocol::ClusterState {
                group: group.name.clone(),
                holder: state.holder.and_then(name),
                dead: state.dead.iter().filter_map(name).collect(),
                committed_version: state.committed_version,
                can_commit_without_predecessor: state.can_commit_without_predecessor,
                is_switchover_pending: state.is_switchover_pending,
                key_file: self.key_file.clone(),
                watermarks: group.watermarks.clone(),
            }))?;
            group.cluster_state = Some(state);
        }
        Ok(())
    }

    /// Forwards the realtime thread's commands.
    fn forward_commands(&mut self) -> io::Result<()> {
        let Some(executor) = &mut self.executor else { return Ok(()) };
        let orders = self.queues.mailbox.orders.get();
        for group in &mut self.groups {
            let (number, command) = orders.commands[group.id.index()];
            if number != group.last_command {
                executor.send(&Request::Command { group: group.name.clone(), number, command })?;
                group.last_command = number;
            }
        }
        let until = orders.etcd_vote_needed_until;
        if std::mem::replace(&mut self.etcd_vote_until, until) != until {
            executor.send(&Request::EtcdVote { until })?;
        }
        for target in &mut self.targets {
            let FenceOrder { number, is_cancelled } = orders.fences[target.id.index()];
            if number != target.requested {
                executor.send(&Request::Fence { node: target.name.clone(), number })?;
                target.requested = number;
            }
            if is_cancelled && number > target.answered.max(target.cancelled) {
                executor.send(&Request::CancelFence { node: target.name.clone(), number })?;
                target.cancelled = number;
            }
        }
        Ok(())
    }

    /// Forwards the control thread's requests.
    fn forward_requests(&mut self) -> io::Result<()> {
        while let Some(request) = self.queues.requests.take() {
            match request {
                ExecutorRequest::Event { kind, event } => self.send(&Request::Event { kind, event })?,
                ExecutorRequest::Maintenance(is_on) => {
                    self.configuration.in_maintenance = is_on;
                    self.configure()?;
                    self.send_cluster_state()?;
                }
                ExecutorRequest::Watermarks { group, watermarks } => {
                    if let Some(group) = self.groups.iter_mut().find(|known| known.id == group) {
                        group.watermarks = Some(watermarks);
                        group.cluster_state = None;
                    }
                    self.send_cluster_state()?;
                }
                ExecutorRequest::Cleanup { groups, done } => {
                    let mut groups = groups.into_iter();
                    let sent = groups.try_for_each(|group| self.send(&Request::Cleanup { group }));
                    done(sent.as_ref().copied().map_err(|error| ForwardError::Unavailable(error.kind())));
                    sent?;
                }
            }
        }
        Ok(())
    }

    fn handle_report(&mut self, report: Report, now: Instant) {
        self.last_report_at = now;
        self.next_poll = Instant::NEVER;
        self.unresponsive_at = now.after(KEEPALIVE_TIMEOUT);
        self.reports_expire_at = now.after(REPORT_VALIDITY);
        self.set_problem(None, now);
        match report {
            Report::Version(version) => {
                self.view.version = Some(version);
                self.view.background.clear();
            }
            Report::Alive | Report::Protocol(_) => {}
            Report::Healthy { group, until } => self.handle_checks_passed(&group, until),
            Report::Group(report) => self.handle_group_report(report.with_restored_commands(), now),
            Report::Program(mut report) => {
                sanitize_failure(&mut report.failure);
                let known = self.view.programs.iter_mut().find(|known| known.run == report.run);
                let event = events::for_program(known.as_deref(), &report);
                match known {
                    Some(known) => *known = report,
                    None => self.view.programs.push(report),
                }
                event.into_iter().for_each(|event| self.publish(event, now));
            }
            Report::Fence(report) => self.handle_fence_report(report, now),
            Report::Etcd(mut report) => {
                sanitize_failure(&mut report.failure);
                self.queues.mailbox.results.update(|results| results.etcd_vote_until = report.until);
                let event = events::for_etcd(self.view.etcd.as_ref(), &report);
                event.into_iter().for_each(|event| self.publish(event, now));
                self.view.etcd = Some(report);
            }
            Report::Hook { run, failure } => {
                let reason = short_reason(&failure);
                self.publish(EventKind::Hook { hook: run, to: "failed".to_owned(), reason }, now);
            }
            Report::Background { hook, runs } => drop(self.view.background.insert(hook, runs)),
            Report::Compared(path, content) => {
                self.view.compared.insert(path, content);
                self.queues.thread_events.put(Occurrence::ServiceProblems.at(now), &self.stats);
            }
        }
    }

    fn handle_group_report(&mut self, mut report: GroupReport, now: Instant) {
        // The executor may still have the configuration of a previous agent.
        let Some(group) = self.groups.iter_mut().find(|group| group.name == report.group) else { return };
        group.processes.update(&report);
        let healthy_until =
            if group.must_pass { report.healthy_until.unwrap_or(Instant::ZERO) } else { Instant::NEVER };
        let GroupReport {
            number,
            state,
            is_last_resort,
            sync_set_version: version,
            must_prepare,
            is_outdated,
            ..
        } = report;
        let is_used_externally = report.external_use.is_some();
        let is_in_sync = |(_, name): &(NodeId, &String)| report.in_sync_replicas.contains(*name);
        let sync_set = NodeId::all().zip(&self.nodes).filter(is_in_sync).map(|(node, _)| node).collect();
        let summary = ServicesReport {
            number,
            state,
            is_last_resort,
            has_only_failed_before: report.has_only_failed_before,
            failed_checks: report.failed_checks,
            unsettled_checks: report.unsettled_checks,
            is_used_externally,
            healthy_until,
            unresponsive_since: report.unresponsive_since,
            sync_set_version: version,
            in_sync_replicas: sync_set,
            must_prepare,
            is_outdated,
        };
        let id = group.id;

        report.services.iter_mut().for_each(|service| sanitize_failure(&mut service.failure));
        report.checks.iter_mut().for_each(|check| sanitize_failure(&mut check.failure));
        for event in events::for_group(self.view.groups.get(&report.group), &report, &self.configuration.node)
        {
            if let EventKind::Service { group, service, reason: Some(_), .. } = &event {
                *self.view.failures.entry((group.clone(), service.clone())).or_default() += 1;
            }
            self.publish(event, now);
        }
        if self
            .view
            .groups
            .get(&report.group)
            .is_some_and(|before| events::has_other_problems(before, &report))
        {
            self.queues.thread_events.put(Occurrence::ServiceProblems.at(now), &self.stats);
        }
        if self.view.groups.get(&report.group).is_none_or(|before| before.watermark != report.watermark) {
            self.queues.thread_events.request_wake();
        }
        // Must come last: the report may trigger a failover, and the failure event is needed to explain that.
        self.queues.mailbox.report(id, summary);
        self.view.groups.insert(report.group.clone(), report);
    }

    /// Extends the validity of a group's passing checks. Nothing else about the group has changed.
    fn handle_checks_passed(&mut self, group: &str, until: Instant) {
        let known = self.groups.iter().find(|known| known.name == group && known.must_pass);
        if let (Some(group), Some(report)) = (known, self.view.groups.get_mut(group)) {
            report.healthy_until = Some(until);
            let last = self.queues.mailbox.reported(group.id);
            self.queues.mailbox.report(group.id, ServicesReport { healthy_until: until, ..last });
        }
    }

    fn handle_fence_report(&mut self, mut report: FenceReport, now: Instant) {
        let target = self.targets.iter_mut().find(|target| target.name == report.node);
        let is_own = self.configuration.own_fences.iter().any(|own| own.node == report.node);
        if let Some(target) = target {
            target.apply_report(&report, &mut self.queues.mailbox);
            self.queues.mailbox.raise_fence_time(report.max_duration);
        } else if !is_own {
            return;
        }
        report.devices.iter_mut().for_each(|device| sanitize_failure(&mut device.failure));
        for event in events::for_fence(self.view.fences.get(&report.node), &report) {
            self.publish(event, now);
        }
        self.view.fences.insert(report.node.clone(), report);
    }

    /// Handles a failed or lost connection to the executor.
    fn handle_disconnect(&mut self, error: &io::Error, now: Instant) {
        self.executor = None;
        self.unresponsive_at = Instant::NEVER;
        self.connect_at = now.after(RECONNECT_INTERVAL);
        self.reports_expire_at = self.reports_expire_at.min(now.after(REPORT_VALIDITY));
        let is_absent = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused);
        let problem = match &mut self.launcher {
            Some(starter) if is_absent => match starter.start(now) {
                Ok(()) => return,
                Err(error) => format!("the executor cannot be started: {error}").into(),
            },
            None if is_absent => {
                Sentence::from("the executor does not run: ") + Command::new("systemctl start xbeat-executor")
            }
            Some(_) | None if error.kind() == io::ErrorKind::TimedOut => self.unresponsive_message(),
            Some(_) => format!("the executor does not answer: {error}").into(),
            None => {
                Sentence::from(format!("the executor does not answer: {error}: see "))
                    + Command::new("systemctl status xbeat-executor")
            }
        };
        self.set_problem(Some(problem), now);
    }

    /// Returns the status message for an executor that is running but does not respond.
    fn unresponsive_message(&self) -> Sentence {
        let message = Sentence::from(
            "the executor does not answer: it is unresponsive. Services keep running, but are not restarted if they fail: ",
        );
        if self.launcher.is_some() {
            return message + "kill its process with `kill -9`, and the agent starts a new one";
        }
        let restart = Command::new("systemctl restart xbeat-executor");
        message + "systemd will restart it shortly. If it does not, run " + restart
    }

    /// Discards the expired reports, so that the state of the services becomes unknown. The last result of a
    /// check stays valid until its own expiry.
    fn expire_reports(&mut self, now: Instant) {
        self.reports_expire_at = Instant::NEVER;
        self.next_poll = self.next_poll.min(self.last_report_at.after(RELEASE_DELAY).max(now));
        self.report_without_executor(now);
        self.view.programs.clear();
        self.view.background.clear();
        self.view.fences.clear();
        self.view.compared.clear();
        for target in &mut self.targets {
            let number = self.queues.mailbox.orders.read().fences[target.id.index()].number;
            if number != target.answered {
                target.requested = number;
                target.answered = number;
                self.queues.mailbox.complete_fence(target.id, number, false);
            }
        }
        for (group, report) in std::mem::take(&mut self.view.groups) {
            self.publish(events::for_services(group, report.state, ServicesState::Unknown), now);
        }
        if self.executor.is_some() || self.view.unreachable_reason.is_none() {
            self.handle_disconnect(&io::Error::new(io::ErrorKind::TimedOut, "it is unresponsive"), now);
        }
    }

    /// Reports the state of the services while the executor is unavailable. It is unknown unless a service is
    /// certainly dead, in which case the group should fail over if it can.
    fn report_without_executor(&mut self, now: Instant) {
        let may_give_up = now >= self.last_report_at.after(RELEASE_DELAY);
        let mut failed_groups = Vec::new();
        for group in &self.groups {
            let last = self.queues.mailbox.reported(group.id);
            let (number, command) = self.queues.mailbox.orders.read().commands[group.id.index()];
            let should_run = command == ServicesCommand::Run && number == last.number;
            let report = if may_give_up && should_run && group.processes.are_dead() {
                ServicesReport {
                    state: ServicesState::Failed,
                    is_last_resort: true,
                    failed_checks: None,
                    unsettled_checks: UnsettledChecks::NONE,
                    ..last
                }
            } else {
                ServicesReport {
                    state: ServicesState::Unknown,
                    unsettled_checks: UnsettledChecks::NONE,
                    ..last
                }
            };
            if report == last {
                continue;
            }
            self.queues.mailbox.report(group.id, report);
            if report.state == ServicesState::Failed {
                failed_groups.push(group.name.clone());
            }
        }
        for group in failed_groups {
            self.publish(events::for_services(group, ServicesState::Unknown, ServicesState::Failed), now);
        }
    }

    /// Reports that the state of the services is not known yet, and that no check has passed.
    fn report_unknown(&mut self) {
        for group in &self.groups {
            let last = self.queues.mailbox.reported(group.id);
            let healthy_until = if group.must_pass { Instant::ZERO } else { Instant::NEVER };
            let report = ServicesReport {
                state: ServicesState::Unknown,
                healthy_until,
                unsettled_checks: if group.is_ranked {
                    UnsettledChecks::UNKNOWN
                } else {
                    UnsettledChecks::NONE
                },
                ..last
            };
            self.queues.mailbox.report(group.id, report);
        }
    }

    /// Stops the services and programs, unless another process takes over. Nothing may keep running without
    /// heartbeats.
    fn shut_down(mut self) {
        if self.queues.handed_over.get().is_some() {
            return;
        }
        let Some(executor) = &mut self.executor else { return };
        for ManagedGroup { name, last_command, .. } in &self.groups {
            let stop = Request::Command {
                group: name.clone(),
                number: last_command.saturating_add(1),
                command: ServicesCommand::Stop,
            };
            if let Err(error) = executor.send(&stop) {
                return tracing::warn!("the services of {name} may still be running: {error}");
            }
        }
        // Helper programs run only while an agent does.
        let rest = Configuration { programs: Vec::new(), is_shutting_down: true, ..self.configuration };
        if let Err(error) = executor.send(&Request::Configure(Box::new(rest))) {
            tracing::warn!("programs may still be running: {error}");
        }
    }

    fn set_problem(&mut self, problem: Option<Sentence>, now: Instant) {
        if self.view.unreachable_reason.is_some() != problem.is_some() {
            let reason = problem.clone().map(String::from);
            let to = Known(ConnectionState::from_error(reason.as_ref()));
            self.publish(EventKind::Executor { to, reason }, now);
        }
        self.view.unreachable_reason = problem;
    }

    fn publish(&mut self, event: EventKind, at: Instant) {
        self.queues.thread_events.put(Occurrence::Services { event: Box::new(event) }.at(at), &self.stats);
    }
}

fn sanitize_failure(failure: &mut Option<Failure>) {
    if let Some(failure) = failure {
        failure.reason = short_reason(&failure.reason);
    }
}

/// A resource agent may print anything, and any amount of it.
fn short_reason(text: &str) -> String {
    sanitize(text.trim()).chars().take(REASON_MAX).collect()
}
