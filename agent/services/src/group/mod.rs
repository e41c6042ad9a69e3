//! Runs the services of one group: starts the tasks that the [`Sequence`] selects, and feeds their results back.
//!
//! ```text
//! worker            executes the tasks of one service
//! checks            runs the health checks
//! outage            tracks when an outage began
//! precheck          checks on a standby node whether the services could start
//! listeners         finds out who listens on the checked ports
//! failover_timer    decides when clients have waited long enough for a failover
//! backlog           detects services that run but do not accept connections
//! unknown_settings  skips settings that only a newer version knows
//! state_writer      saves the state for the next executor
//! ```
//!
//! Three sources detect a failed service: systemd's signal that a unit has exited, the cgroup of any other
//! service, and the service's monitor. The sequence then checks the service immediately, and acts only on
//! that result.

pub mod backlog;
pub mod checks;
mod failover_timer;
mod listeners;
mod outage;
mod precheck;
pub(crate) mod state_writer;
pub(crate) mod unknown_settings;
mod worker;

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::Problem;
use agent_config::services::{GroupServices, ServiceKind, ServiceSettings};
use agent_config::value::show_duration;
use agent_core::{Instant, ServicesCommand, ServicesState};
use agent_kernel::cgroup::Cgroup;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{AbortHandle, JoinHandle, spawn_local};
use tracing::{info, warn};

use crate::databases::Database;
use crate::resources::agents::shared::SharedAgents;
use crate::resources::systemd::Systemd;
use crate::sequence::{Action, Outcome, Phase, Sequence, Task};
use agent_api::executor::protocol::{ClusterState, Failure, GroupReport, ServiceReport};

use checks::{Checks, StartTimeout};
use failover_timer::FailoverTimer;
use listeners::Listeners;
use outage::OutageTracker;
use precheck::Precheck;
use state_writer::{SavedGroup, StateWriter};
use unknown_settings::UnknownSettings;
use worker::Worker;

/// The channel for service events, each with the name of its group.
pub(crate) type EventSender = UnboundedSender<(String, ServiceEvent)>;

/// Sends the events of one group to the executor's main loop.
#[derive(Clone)]
struct GroupSender {
    group: String,
    sender: EventSender,
}

impl GroupSender {
    fn send(&self, event: ServiceEvent) {
        // This fails only while the executor exits.
        let _ = self.sender.send((self.group.clone(), event));
    }

    /// Returns a callback that signals that the group's report may have changed.
    fn on_change(&self) -> impl Fn() + use<> {
        let sender = self.clone();
        move || sender.send(ServiceEvent::ReportChanged)
    }
}

pub(crate) enum ServiceEvent {
    TaskFinished(Task, Outcome),
    /// The metadata of a resource agent has supplied new timeouts.
    TimeoutsChanged,
    /// The service may have stopped or started; only a monitor can confirm that.
    Changed {
        service: usize,
        was_running: bool,
    },
    /// The group's report may have changed.
    ReportChanged,
    /// The service runs, but does not serve its clients.
    Hangs {
        worker: Rc<Worker>,
        hang: Hang,
    },
    /// All services have signalled readiness, but the health checks do not pass yet.
    AwaitsChecks,
    /// The failover timer that started at this time has expired.
    FailoverTimerExpired(Instant),
}

pub(crate) struct Group {
    name: String,
    cgroup: Cgroup,
    systemd: Rc<Systemd>,
    events: GroupSender,
    state_writer: Rc<StateWriter>,
    shared: Rc<SharedAgents>,
    /// The settings currently in effect.
    pub(crate) settings: GroupServices,
    /// Pending settings. They take effect once the services that they replace have stopped.
    next: Option<GroupServices>,
    is_removed: bool,
    /// The number of the latest command.
    number: u32,
    /// The parts of the settings that this executor does not know and has skipped.
    unknown: Option<UnknownSettings>,
    sequence: Sequence,
    /// The latest command.
    command: ServicesCommand,
    /// This node's name, and the cluster view that replicated services need.
    cluster_view: Option<(String, ClusterState)>,
    members: Vec<Member>,
    /// `None` until the first settings are applied.
    precheck: Option<Precheck>,
    listeners: Option<Listeners>,
    /// Set if the services should be serving soon, because they have run here or have signalled readiness.
    should_be_serving: bool,
    /// Runs while clients wait for the services.
    failover_timer: Option<FailoverTimer>,
    checks: Checks,
    outage: OutageTracker,
    /// The checks that have never passed, as saved for the next executor.
    unproven_checks: Vec<String>,
}

struct Member {
    worker: Rc<Worker>,
    task: Option<(Action, JoinHandle<()>)>,
    watch: Option<Watch>,
    /// The time of the last successful start, probe or monitor.
    last_success: Instant,
}

/// A detected hang of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hang {
    /// The description for the operator.
    pub(crate) reason: String,
    pub(crate) cause: HangCause,
    /// The time that clients have waited.
    pub(crate) duration: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HangCause {
    /// A signal has stopped the service. After SIGCONT it can shut down cleanly.
    Signal,
    /// The service is blocked on itself, and would not react to a stop request.
    Deadlock,
}

/// A running service that is being monitored.
pub(crate) struct Running {
    pub(crate) group: String,
    /// Set if another node could run the group's services immediately.
    pub(crate) can_move: bool,
    pub(crate) worker: Rc<Worker>,
}

/// A task that waits until a running service exits, or a stopped one starts.
struct Watch {
    was_running: bool,
    wait: AbortHandle,
}

impl Member {
    fn abort_watch(&mut self) {
        if let Some(watch) = self.watch.take() {
            watch.wait.abort();
        }
    }
}

impl Group {
    pub(crate) fn new(
        name: &str,
        settings: GroupServices,
        parent_cgroup: &Cgroup,
        systemd: &Rc<Systemd>,
        events: &EventSender,
        state_writer: &Rc<StateWriter>,
        shared: &Rc<SharedAgents>,
    ) -> Self {
        let cgroup = parent_cgroup.child(name);
        let sender = GroupSender { group: name.to_owned(), sender: events.clone() };
        let mut group = Self {
            name: name.to_owned(),
            // No service can have this name.
            checks: Checks::new(&[], &cgroup.child("+checks"), sender.on_change()),
            cgroup,
            systemd: Rc::clone(systemd),
            events: sender,
            state_writer: Rc::clone(state_writer),
            shared: Rc::clone(shared),
            sequence: Sequence::new([], settings.restarts),
            settings: GroupServices::default(),
            next: None,
            is_removed: false,
            number: 0,
            unknown: None,
            command: ServicesCommand::Unmanage,
            cluster_view: None,
            members: Vec::new(),
            precheck: None,
            listeners: None,
            should_be_serving: false,
            failover_timer: None,
            outage: OutageTracker::default(),
            unproven_checks: Vec::new(),
        };
        group.replace(settings);
        group
    }

    /// Applies new settings. A service keeps running if neither it nor any service before it has changed.
    pub(crate) fn configure(&mut self, settings: GroupServices) {
        self.unmanage_removed(&settings);
        let is_same = |(old, new): &(&ServiceSettings, &ServiceSettings)| old.is_same(new);
        let kept = self.settings.services.iter().zip(&settings.services).take_while(is_same).count();
        self.sequence.truncate(kept);
        self.next = Some(settings);
        self.is_removed = false;
    }

    /// Stops managing the running services that `next` no longer contains, except those that xbeat must stop.
    fn unmanage_removed(&mut self, next: &GroupServices) {
        let removed: Vec<(String, String)> = self
            .settings
            .removed_in(next)
            .iter()
            .filter_map(|gone| Some((gone.service.name.clone(), gone.manual_stop_command()?)))
            .collect();
        for (name, command) in removed {
            let index = self.settings.services.iter().position(|service| service.name == name);
            let Some(index) = index.filter(|index| self.sequence.unmanage(*index)) else { continue };
            info!(
                "group {}: {name} was removed from the configuration, and keeps running: `{command}` stops it",
                self.name
            );
            self.settings.services.remove(index);
            let mut member = self.members.remove(index);
            member.abort_watch();
            member.worker.unmanage();
            // The watches of later services would report stale indexes. They restart after the next monitor.
            self.members.iter_mut().skip(index).for_each(Member::abort_watch);
        }
    }

    /// Records the parts of the settings that this executor does not know.
    pub(crate) fn set_unknown(&mut self, unknown: Option<UnknownSettings>) {
        self.sequence.set_incomplete(unknown.as_ref().is_some_and(UnknownSettings::has_services));
        self.unknown = unknown;
    }

    /// Restores the state of a group that an earlier executor left running.
    pub(crate) fn restore(&mut self, unproven_checks: Vec<String>) {
        self.checks.restore(&unproven_checks);
        self.unproven_checks = unproven_checks;
    }

    pub(crate) fn saved_state(&self) -> SavedGroup<&GroupServices> {
        SavedGroup { settings: &self.settings, unproven_checks: self.unproven_checks.clone() }
    }

    /// Stops all services, except those that keep running unmanaged. [`Group::is_gone`] then becomes true.
    pub(crate) fn remove(&mut self) {
        self.configure(GroupServices::default());
        self.sequence.set_command(ServicesCommand::Stop);
        self.is_removed = true;
    }

    pub(crate) const fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Returns whether the group was removed and has fully stopped. If so, also removes its cgroup, unless
    /// processes that it has started keep running.
    pub(crate) fn is_gone(&self) -> bool {
        let is_gone = self.is_removed && self.next.is_none();
        if is_gone && !self.cgroup.is_populated().unwrap_or(false) {
            self.cgroup.remove();
        }
        is_gone
    }

    /// Resets the command number, because a new daemon starts counting again.
    pub(crate) const fn forget_commands(&mut self) {
        self.number = 0;
    }

    pub(crate) fn set_command(&mut self, number: u32, command: ServicesCommand) {
        info!("services of {}: {}", self.name, describe_command(command));
        self.number = number;
        self.should_be_serving &= self.command == command;
        self.command = command;
        self.sequence.set_command(command);
        self.databases().for_each(|database| database.set_command(command));
        self.update_start_guard();
    }

    fn databases(&self) -> impl Iterator<Item = &Database> {
        self.members.iter().filter_map(|member| member.worker.database.as_deref())
    }

    /// Passes a new cluster view to the databases. `node` is this node's name.
    pub(crate) fn set_cluster_view(&mut self, node: &str, cluster_view: ClusterState) {
        self.databases().for_each(|database| database.set_cluster_view(node, &cluster_view));
        self.cluster_view = Some((node.to_owned(), cluster_view));
    }

    /// Returns the database of a replicated service. An existing one is reconfigured rather than replaced.
    fn database(&self, index: usize, service: &ServiceSettings) -> Option<Rc<Database>> {
        if !service.kind.replicates() {
            return None;
        }
        if let Some(known) = self.members.get(index).and_then(|member| member.worker.database.clone()) {
            known.configure(&service.kind);
            return Some(known);
        }
        let cgroup = self.cgroup.child(&service.name);
        let database = Database::new(&service.kind, &cgroup, &self.systemd, self.events.on_change())?;
        database.set_maintenance(self.systemd.in_maintenance());
        database.set_command(self.command);
        if let Some((node, cluster_view)) = &self.cluster_view {
            database.set_cluster_view(node, cluster_view);
        }
        Some(Rc::new(database))
    }

    /// Allows or forbids systemd to start the services here. Until the first command, an earlier executor's
    /// setting stays in effect.
    pub(crate) fn update_start_guard(&self) {
        self.checks.set_maintenance(self.systemd.in_maintenance());
        self.databases().for_each(|database| database.set_maintenance(self.systemd.in_maintenance()));
        if self.number > 0 || self.systemd.in_maintenance() {
            let units = units(&self.settings.services);
            units.for_each(|unit| self.systemd.allow(unit, self.sequence.may_start()));
        }
    }

    pub(crate) fn forget_failures(&mut self) {
        self.sequence.forget_failures(self.settings.restarts);
        self.checks.forget_failures();
    }

    /// Starts all work that is due. Returns whether the state file must be saved.
    pub(crate) fn step(&mut self, now: Instant) -> bool {
        if let Some((reason, passed_at)) = self.checks.failure() {
            warn!("services of {}: a health check failed: {reason}", self.name);
            self.outage.suspect(passed_at);
            self.sequence.fail(reason + &last_pass(passed_at, now), now);
        }
        let state = self.sequence.summary(now);
        self.outage.update(self.command == ServicesCommand::Run, state == ServicesState::Running, now);
        while let Some(task) = self.sequence.next(now) {
            self.start_task(task);
        }
        self.checks.monitor(self.sequence.is_monitored());
        self.update_failover_timer(now);
        self.watch_listeners(self.sequence.summary(now));
        let is_ready = self.next.is_some() && self.sequence.is_truncated();
        if let Some(settings) = self.next.take_if(|_| is_ready) {
            self.replace(settings);
            self.step(now);
        }
        let unproven_changed = !self.checks.unproven().eq(&self.unproven_checks);
        if unproven_changed {
            self.unproven_checks = self.checks.unproven().map(str::to_owned).collect();
        }
        is_ready || unproven_changed
    }

    fn watch_listeners(&mut self, state: ServicesState) {
        if self.listeners.as_ref().is_none_or(|listeners| listeners.state != state) {
            let workers = self.members.iter().map(|member| &member.worker);
            self.listeners = Listeners::watch(state, &self.settings.checks, workers, self.events.on_change());
        }
    }

    /// Starts or cancels the failover timer, depending on whether clients are waiting for the services.
    fn update_failover_timer(&mut self, now: Instant) {
        self.should_be_serving |= self.sequence.is_monitored();
        let clients_wait =
            self.command == ServicesCommand::Run && self.should_be_serving && !self.sequence.is_monitored();
        if !clients_wait {
            self.failover_timer = None;
        } else if self.failover_timer.is_none() && self.settings.can_move_at_once() {
            let sender = self.events.clone();
            let workers = self.members.iter().map(|member| Rc::clone(&member.worker)).collect();
            let on_expiry = move || sender.send(ServiceEvent::FailoverTimerExpired(now));
            self.failover_timer = Some(FailoverTimer::new(workers, now, on_expiry));
        }
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Instant {
        self.sequence.next_deadline(now)
    }

    fn replace(&mut self, settings: GroupServices) {
        let kept = self.sequence.retained();
        // The start time of a new service is unknown.
        self.should_be_serving &= kept == settings.services.len();
        units(self.settings.services.get(kept..).unwrap_or_default())
            .for_each(|unit| self.systemd.allow(unit, false));
        for mut member in self.members.drain(kept..) {
            member.abort_watch();
            member.worker.remove(&self.cgroup);
        }
        for (index, service) in settings.services.iter().enumerate() {
            let systemd = Rc::clone(&self.systemd);
            let shared = Rc::clone(&self.shared);
            let database = self.database(index, service);
            let worker =
                Rc::new(Worker::new(&self.name, service.clone(), &self.cgroup, systemd, shared, database));
            let loader = Rc::clone(&worker);
            let sender = self.events.clone();
            spawn_local(async move {
                if loader.load_metadata().await {
                    sender.send(ServiceEvent::TimeoutsChanged);
                }
            });
            match self.members.get_mut(index) {
                Some(kept) => {
                    worker.inherit(&kept.worker);
                    kept.worker = worker;
                }
                None => {
                    worker.adopt_output();
                    self.members.push(Member {
                        worker,
                        task: None,
                        watch: None,
                        last_success: Instant::ZERO,
                    });
                }
            }
        }
        let workers = self.members.iter().map(|member| Rc::clone(&member.worker)).collect();
        self.precheck = Some(Precheck::new(workers, &settings, self.events.on_change()));
        self.listeners = None;
        self.sequence.replace(self.members.iter().map(|member| member.worker.limits()), settings.restarts);
        self.sequence.set_movable(settings.can_move_at_once());
        if settings.checks != self.settings.checks {
            self.checks.replace(&settings.checks);
            // The old checks may have been wrong, so failures that they caused must not delay a start.
            self.sequence.forget_failures(settings.restarts);
        }
        self.settings = settings;
        self.update_start_guard();
    }

    /// Returns the services for hang detection, while all of them run. Databases have their own detection.
    pub(crate) fn running(&self) -> impl Iterator<Item = Running> {
        let members = if self.sequence.is_monitored() { &self.members[..] } else { &[] };
        let can_move = self.settings.can_move_at_once();
        members.iter().filter(|member| member.worker.database.is_none()).map(move |member| Running {
            group: self.name.clone(),
            can_move,
            worker: Rc::clone(&member.worker),
        })
    }

    /// Starts a task, after aborting the service's previous one.
    fn start_task(&mut self, task: Task) {
        let is_last = task.service + 1 == self.members.len();
        let Some(member) = self.members.get_mut(task.service) else { return };
        let checks = (is_last && task.action == Action::Start)
            .then(|| self.checks.wait_until_passing(Rc::clone(&member.worker).health_timeout()));
        let before = member.task.take().filter(|(_, work)| !work.is_finished());
        let worker = Rc::clone(&member.worker);
        let sender = self.events.clone();
        let state_writer = (task.action == Action::Start).then(|| Rc::clone(&self.state_writer));
        let work = spawn_local(async move {
            let mut interrupted = None;
            if let Some((action, work)) = before {
                work.abort();
                // Once this returns, the old task's program has been killed.
                let _ = work.await;
                interrupted = Some(action);
            }
            // Save the state first, so that a new executor knows that this service may be running.
            if let Some(state_writer) = state_writer {
                state_writer.flush().await;
            }
            let mut outcome = worker.execute(task, interrupted).await;
            if let (Some(checks), Outcome::Done) = (checks, &outcome) {
                if worker.signals_readiness().await {
                    sender.send(ServiceEvent::AwaitsChecks);
                }
                outcome = wait_until_healthy(&worker, task, checks).await;
            }
            sender.send(ServiceEvent::TaskFinished(task, outcome));
        });
        member.task = Some((task.action, work));
    }

    pub(crate) fn handle_event(&mut self, event: &ServiceEvent, now: Instant) {
        match event {
            ServiceEvent::TaskFinished(task, outcome) => self.on_task_finished(*task, outcome, now),
            ServiceEvent::TimeoutsChanged => {
                self.sequence.set_limits(self.members.iter().map(|member| member.worker.limits()));
            }
            ServiceEvent::Changed { service, was_running } => {
                if *was_running {
                    self.outage.suspect(now);
                }
                self.sequence.suspect(*service, *was_running);
            }
            ServiceEvent::ReportChanged
                if self.databases().any(|database| database.status().has_caught_up) =>
            {
                self.sequence.forget_failures(self.settings.restarts);
            }
            ServiceEvent::ReportChanged => {}
            ServiceEvent::Hangs { worker, hang } => self.on_hang(worker, hang, now),
            ServiceEvent::AwaitsChecks => self.should_be_serving = true,
            ServiceEvent::FailoverTimerExpired(since) => self.on_failover_timer(*since, now),
        }
    }

    fn on_failover_timer(&mut self, since: Instant, now: Instant) {
        // Ignore a stale timer: the services may have recovered and failed again.
        if self.failover_timer.as_ref().is_some_and(|timer| timer.since == since) {
            let reason = self.checks.newest_failure(since);
            self.sequence.yield_group(since, reason, now);
        }
    }

    fn on_hang(&mut self, worker: &Rc<Worker>, hang: &Hang, now: Instant) {
        // A reload may have replaced the worker meanwhile. The next poll then detects the hang again.
        let index = self.members.iter().position(|member| Rc::ptr_eq(&member.worker, worker));
        let Some(service) = index else { return };
        warn!("group {}: a service has failed: {}", self.name, hang.reason);
        self.outage.suspect(now.before(hang.duration));
        let reason = hang.reason.clone();
        match hang.cause {
            HangCause::Signal => self.sequence.fail_one(service, reason, now),
            HangCause::Deadlock => self.sequence.kill_one(service, reason, now),
        }
    }

    fn on_task_finished(&mut self, task: Task, outcome: &Outcome, now: Instant) {
        let task = self.sequence.with_current_index(task);
        self.track_outage(task, outcome, now);
        self.sequence.on_task_finished(task, outcome, now);
        let (Some(state), Some(member), Some(settings)) = (
            self.sequence.services().get(task.service),
            self.members.get_mut(task.service),
            self.settings.services.get(task.service),
        ) else {
            return;
        };
        match &state.failure {
            Some((reason, at)) if *at == now => {
                warn!("group {}: {} of {} failed: {reason}", self.name, task.action.name(), settings.name);
            }
            Some(_) | None => {}
        }
        let Some(runs) = state.stable_state() else { return member.abort_watch() };
        if runs && self.sequence.may_start() {
            member.worker.acquire_shared();
        }
        if member.watch.as_ref().is_some_and(|watch| watch.was_running == runs && !watch.wait.is_finished()) {
            return;
        }
        member.abort_watch();
        let worker = Rc::clone(&member.worker);
        let sender = self.events.clone();
        let wait = spawn_local(async move {
            if runs && (worker.update_processes().await | worker.update_shared_data().await) {
                sender.send(ServiceEvent::ReportChanged);
            }
            if worker.wait_for_change(runs).await.is_ok() {
                sender.send(ServiceEvent::Changed { service: task.service, was_running: runs });
            }
        });
        member.watch = Some(Watch { was_running: runs, wait: wait.abort_handle() });
    }

    /// Updates the outage tracker with the result of a task.
    fn track_outage(&mut self, task: Task, outcome: &Outcome, now: Instant) {
        let Some(member) = self.members.get_mut(task.service) else { return };
        if *outcome == Outcome::Done && matches!(task.action, Action::Start | Action::Probe | Action::Monitor)
        {
            member.last_success = now;
            self.outage.clear_suspicion();
        } else if task.action == Action::Monitor && !self.outage.is_suspected() {
            self.outage.suspect(member.last_success);
        }
    }

    /// Returns the smallest extension of `healthy_until` that is worth a report.
    pub(crate) fn passes_step(&self) -> Duration {
        self.checks.passes_step()
    }

    pub(crate) fn required_checks_pass(&self) -> Option<bool> {
        self.checks.required_pass()
    }

    /// Returns the group's report, or `None` until the `require` checks and the databases have a first
    /// result. The daemon meanwhile keeps the previous report.
    pub(crate) fn report(&self, now: Instant) -> Option<GroupReport> {
        if !self.has_first_results() {
            return None;
        }
        let state = self.sequence.summary(now);
        let database = self.databases().next().map_or_default(Database::status);
        let has_failed = state != ServicesState::Running && self.sequence.is_last_resort(now);
        let counts_as_failed = has_failed && !database.ignores_failures;
        let precheck = self.precheck.as_ref().filter(|_| state == ServicesState::Stopped);
        let blocker = precheck.and_then(Precheck::blocker);
        let is_blocked = database.is_last_resort || blocker.is_some();
        let mut report = GroupReport {
            group: self.name.clone(),
            number: self.number,
            state,
            restarts_left: self.sequence.restarts_left(now),
            services: self.service_reports(),
            checks: self.checks.reports(),
            is_last_resort: counts_as_failed || is_blocked,
            has_only_failed_before: counts_as_failed
                && self.sequence.are_failures_past(now)
                && !is_blocked
                && self.checks.failed().is_none(),
            healthy_until: self.checks.healthy_until(),
            unresponsive_since: self.outage.down_since().or_else(|| self.checks.failing_since()),
            blocker_text: blocker.as_ref().map(Problem::text),
            blocker,
            external_use: self.sequence.foreign_use().map(str::to_owned),
            warning_texts: self.warnings().map(|warning| warning.to_string()).collect(),
            warnings: self.warnings().collect(),
            sync_set_version: database.sync_set.version,
            in_sync_replicas: database.sync_set.nodes,
            synchronous_standbys: database.synchronous_standbys,
            unsettled_checks: self.checks.unsettled(),
            must_prepare: database.must_prepare,
            is_outdated: database.is_outdated,
            watermark: database.watermark,
            database_items: database.items,
            unproven_checks: self.checks.unproven().map(str::to_owned).collect(),
            listeners: self.listeners.as_ref().map_or_default(Listeners::found),
            ..GroupReport::default()
        };
        if let Some(unknown) = &self.unknown {
            unknown.add_to_report(&mut report);
        }
        if !report.is_last_resort {
            report.failed_checks = self.checks.failed();
            report.is_last_resort = report.failed_checks.is_some();
        }
        Some(report.with_commands())
    }

    fn has_first_results(&self) -> bool {
        self.checks.have_results() && self.databases().all(Database::is_observed)
    }

    fn service_reports(&self) -> Vec<ServiceReport> {
        let services = self.settings.services.iter().zip(self.sequence.services()).zip(&self.members);
        let reports = services.map(|((settings, service), Member { worker, .. })| ServiceReport {
            name: settings.name.clone(),
            phase: service.visible_phase(),
            interference: service.interference(),
            shared_storage: worker.shares.borrow().clone(),
            failure: service.failure.clone().map(|(reason, at)| Failure { reason, at }),
            synced_at: worker.synced_at.get(),
            replication: worker.database.as_ref().and_then(|database| database.status().replication),
            processes: worker.processes.borrow().clone(),
            stalled_listener: worker
                .not_accepting_at
                .borrow()
                .clone()
                .filter(|_| service.phase == Phase::Running),
        });
        reports.collect()
    }

    fn warnings(&self) -> impl Iterator<Item = Problem> {
        let from_agents =
            self.members.iter().filter_map(|member| member.worker.agent_problem.borrow().clone());
        let from_databases = self.databases().flat_map(|database| database.status().warnings);
        from_agents.chain(from_databases).chain(self.precheck.as_ref().and_then(Precheck::firewall_problem))
    }
}

/// Describes a command for the log.
const fn describe_command(command: ServicesCommand) -> &'static str {
    match command {
        ServicesCommand::Run => "they are to run, since this node has the group",
        ServicesCommand::Stop => "they are to stop",
        ServicesCommand::Kill => "they are killed, since another node has taken the group",
        ServicesCommand::Unmanage => "they are left as they are",
    }
}

/// Formats the time since a failed check last passed, as a suffix for its reason. It is empty if a new
/// executor does not know that time.
fn last_pass(passed_at: Instant, now: Instant) -> String {
    const TENTH: Duration = Duration::from_millis(100);
    if passed_at == Instant::ZERO {
        return String::new();
    }
    let tenths = u32::try_from(now.since(passed_at).as_millis() / TENTH.as_millis()).unwrap_or(u32::MAX);
    format!(" (it last passed {} before)", show_duration(tenths * TENTH))
}

/// Returns the units of the `systemd` services.
fn units(services: &[ServiceSettings]) -> impl Iterator<Item = &str> {
    services.iter().filter_map(|service| match &service.kind {
        ServiceKind::Systemd { unit } => Some(unit.as_str()),
        ServiceKind::Ocf(_)
        | ServiceKind::Lsb { .. }
        | ServiceKind::Heartbeat { .. }
        | ServiceKind::Filesystem(_)
        | ServiceKind::Drbd { .. }
        | ServiceKind::Postgresql(_)
        | ServiceKind::Redis(_)
        | ServiceKind::Mariadb(_) => None,
    })
}

/// Waits until the health checks pass after a start. Fails early if the service exits meanwhile.
async fn wait_until_healthy(
    worker: &Worker,
    start: Task,
    checks: impl Future<Output = Result<(), StartTimeout>>,
) -> Outcome {
    let mut checks = pin!(checks);
    loop {
        tokio::select! {
            passed = &mut checks => return match passed {
                Ok(()) => Outcome::Done,
                Err(error) => Outcome::NotReady(error.to_string()),
            },
            Ok(()) = worker.wait_for_change(true) => {}
        }
        let monitor = Task { action: Action::Monitor, timeout: worker.limits().monitor, ..start };
        match worker.execute(monitor, None).await {
            Outcome::Done | Outcome::TimedOut => {}
            failure @ (Outcome::NotRunning
            | Outcome::Failed(_)
            | Outcome::NotStarted(_)
            | Outcome::Impossible(_)
            | Outcome::NotReady(_)
            | Outcome::InUse(_)
            | Outcome::StoppedExternally(_)
            | Outcome::Cancelled) => return failure,
        }
    }
}

#[cfg(test)]
mod tests;
