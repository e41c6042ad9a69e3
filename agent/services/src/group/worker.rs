//! Executes the tasks of one service (start, stop, kill, probe, monitor), one at a time, by dispatching on
//! its type.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::{ServiceKind, ServiceSettings, ServiceTimes};
use agent_core::Instant;
use agent_kernel::cgroup::{Cgroup, Usage};
use agent_kernel::clock;
use tokio::task::spawn_local;
use tracing::{info, warn};

use crate::databases::Database;
use crate::resources::agents::metadata;
use crate::resources::agents::shared::SharedAgents;
use crate::resources::agents::{self, Call};
use crate::resources::drbd::Drbd;
use crate::resources::filesystem::Mounter;
use crate::resources::systemd::Systemd;
use crate::resources::systemd::shared_data;
use crate::sequence::start_limit::{self, StartLimit};
use crate::sequence::{Action, Limits, Outcome, Task};
use crate::util::blocking::Limiter;
use crate::util::executable;
use crate::util::program;
use agent_api::problem::{Code, Problem};

/// Maximum wait for killed processes to exit. Only processes blocked on a failed disk take longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that processes may take to exit after a successful stop, before they are signalled.
const EXIT_GRACE: Duration = Duration::from_millis(200);
/// The bounds of the time that health checks get to pass after a start, unless `start` is configured.
const HEALTH_TIMEOUT_RANGE: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(120);

/// A service, with its cgroups and its observed state.
pub(crate) struct Worker {
    pub(super) settings: ServiceSettings,
    /// The name under which an agent stores its state. Another group may have a service of the same name.
    instance: String,
    limits: Cell<Limits>,
    /// The cgroup of the start action and of the processes that it leaves running.
    service: Cgroup,
    /// The cgroup of all other calls of the resource agent.
    agent: Cgroup,
    systemd: Rc<Systemd>,
    shared: Rc<SharedAgents>,
    lookups: Limiter,
    /// For DRBD: when all nodes were last seen to have the same data.
    pub(crate) synced_at: Cell<Option<Instant>>,
    /// The location of a non-exclusive unit's data, if other nodes can reach it too.
    pub(crate) shares: RefCell<Option<String>>,
    /// The cgroups that contained the service's processes when it was last found running.
    pub(crate) processes: RefCell<Vec<PathBuf>>,
    /// The address at which connections are not being accepted, although the service does not hang.
    pub(crate) not_accepting_at: RefCell<Option<String>>,
    /// The reason why the OCF agent is unsuitable for xbeat.
    pub(crate) agent_problem: RefCell<Option<Problem>>,
    /// Set for a replicated service.
    pub(crate) database: Option<Rc<Database>>,
}

impl Worker {
    pub(crate) fn new(
        group: &str,
        settings: ServiceSettings,
        group_cgroup: &Cgroup,
        systemd: Rc<Systemd>,
        shared: Rc<SharedAgents>,
        database: Option<Rc<Database>>,
    ) -> Self {
        let instance = format!("{}@{group}", settings.name);
        let base = group_cgroup.child(&settings.name);
        let service = base.child("service");
        let agent = base.child("agent");
        Self {
            limits: Cell::new(limits(&settings, settings.times)),
            settings,
            instance,
            service,
            agent,
            systemd,
            shared,
            lookups: Limiter::new(),
            synced_at: Cell::new(None),
            shares: RefCell::default(),
            processes: RefCell::default(),
            not_accepting_at: RefCell::default(),
            agent_problem: RefCell::new(None),
            database,
        }
    }

    /// Takes over the observed state from the previous worker, when the settings change while the service
    /// keeps running.
    pub(crate) fn inherit(&self, before: &Self) {
        self.processes.replace(before.processes.take());
        self.shares.replace(before.shares.take());
        self.synced_at.set(before.synced_at.get());
    }

    /// Continues to read the output of a service that an earlier executor has started.
    pub(crate) fn adopt_output(&self) {
        if let Err(error) = program::adopt_output(&self.service) {
            warn!("{} may block or die on its next write to standard output: {error}", self.instance);
        }
    }

    /// Waits for the time that the health checks get to pass after a start.
    pub(crate) async fn health_timeout(self: Rc<Self>) {
        let mut limit = self.limits().start;
        if self.settings.times.start.is_none() {
            limit.first = limit.first.clamp(*HEALTH_TIMEOUT_RANGE.start(), *HEALTH_TIMEOUT_RANGE.end());
        }
        start_limit::exceeded(limit, async || self.usage().await).await;
    }

    /// Waits until a task that starts now has timed out.
    async fn task_timeout(&self, task: Task) {
        if task.action != Action::Start {
            return tokio::time::sleep(task.timeout).await;
        }
        let mut limit = self.limits().start;
        if let ServiceKind::Systemd { unit } = &self.settings.kind
            && self.settings.times.start.is_none()
        {
            // systemd enforces its own start timeout, and the executor must not give up earlier.
            limit = limit.at_least(self.systemd.start_limit(unit).await);
        }
        start_limit::exceeded(limit, async || self.usage().await).await;
    }

    async fn with_timeout(
        &self,
        task: Task,
        work: impl Future<Output = io::Result<Outcome>>,
    ) -> io::Result<Outcome> {
        tokio::select! {
            biased;
            outcome = work => outcome,
            () = self.task_timeout(task) => Ok(Outcome::TimedOut),
        }
    }

    /// Returns the configured start timeout, if any.
    pub(crate) const fn configured_start(&self) -> Option<Duration> {
        self.settings.times.start
    }

    /// Returns whether a completed start means that the service is ready for clients.
    pub(crate) async fn signals_readiness(&self) -> bool {
        match &self.settings.kind {
            ServiceKind::Systemd { unit } => self.systemd.signals_readiness(unit).await,
            ServiceKind::Ocf(_)
            | ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. }
            | ServiceKind::Postgresql(_)
            | ServiceKind::Redis(_)
            | ServiceKind::Mariadb(_) => true,
            // Many scripts return before their daemon is ready.
            ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => false,
        }
    }

    /// Returns the resource usage of the service's processes.
    pub(crate) async fn usage(&self) -> Usage {
        // An unreadable cgroup counts as idle.
        self.cgroups().await.iter().filter_map(|cgroup| cgroup.usage().ok()).sum()
    }

    /// Returns the cgroups that contain the service's processes.
    pub(super) async fn cgroups(&self) -> Vec<Cgroup> {
        if let Some(database) = &self.database {
            return database.cgroups().await;
        }
        match &self.settings.kind {
            ServiceKind::Systemd { unit } => self.systemd.cgroups(unit).await,
            ServiceKind::Ocf(_)
            | ServiceKind::Lsb { .. }
            | ServiceKind::Heartbeat { .. }
            | ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. }
            | ServiceKind::Postgresql(_)
            | ServiceKind::Redis(_)
            | ServiceKind::Mariadb(_) => vec![self.service.clone()],
        }
    }

    pub(crate) const fn limits(&self) -> Limits {
        self.limits.get()
    }

    /// Returns a problem that would prevent a start here, as far as it can be found without side effects.
    /// `is_first` is set for the group's first service.
    pub(crate) async fn precheck(&self, is_first: bool) -> Option<Problem> {
        match &self.settings.kind {
            ServiceKind::Systemd { unit } => self.systemd.start_blocker(unit, is_first).await,
            // An earlier service may provide the disk.
            ServiceKind::Filesystem(settings) if is_first => {
                let mounting = Mounter {
                    settings,
                    cgroup: &self.agent,
                    timeout: self.limits().monitor,
                    lookups: &self.lookups,
                };
                mounting.precheck().await
            }
            ServiceKind::Ocf(_) | ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => {
                if let Some(masked) = self.masked_init_script().await {
                    return Some(masked);
                }
                let calls = agents::calls(&self.instance, &self.settings, Action::Monitor, self.limits.get());
                let programs: Vec<PathBuf> =
                    calls.iter().map(|call| call.command.get_program().into()).collect();
                let inspect = move || programs.iter().find_map(|program| executable::inspect(program));
                self.lookups.run(inspect).await
            }
            // These report their problems through their own tasks.
            ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. }
            | ServiceKind::Postgresql(_)
            | ServiceKind::Redis(_)
            | ServiceKind::Mariadb(_) => None,
        }
    }

    /// Returns a problem if the unit with the init script's name is masked. Debian's init functions then make
    /// the script succeed without doing anything.
    async fn masked_init_script(&self) -> Option<Problem> {
        let ServiceKind::Lsb { script } = &self.settings.kind else { return None };
        let unit = format!("{}.service", script.strip_prefix("/etc/init.d").ok()?.display());
        self.systemd.start_blocker(&unit, false).await.filter(|problem| problem.code() == Code::UnitMasked)
    }

    /// Reads the OCF agent's metadata, and uses its advised timeouts where none are configured. Returns
    /// whether the service has an OCF agent.
    pub(crate) async fn load_metadata(&self) -> bool {
        let ServiceKind::Ocf(agent) = &self.settings.kind else { return false };
        match metadata::read(agent).await {
            Ok(metadata) => {
                let configured = self.settings.times;
                let advised = metadata.times(agent.promotable);
                let times = ServiceTimes {
                    start: configured.start.or(advised.start),
                    stop: configured.stop.or(advised.stop),
                    monitor: configured.monitor.or(advised.monitor),
                    interval: configured.interval.or(advised.interval),
                    level: configured.level,
                };
                self.limits.set(limits(&self.settings, times));
                self.agent_problem.replace(metadata.compatibility_problem(agent));
            }
            Err(error) => {
                warn!("cannot read the advised timeouts from the agent of {}: {error}", self.settings.name)
            }
        }
        true
    }

    /// Executes a task. `interrupted` is the action that it aborted, whose processes are killed first:
    /// resource agents cannot handle two calls at once.
    pub(crate) async fn execute(&self, task: Task, interrupted: Option<Action>) -> Outcome {
        let work = async {
            if let Some(database) = &self.database {
                return self.with_timeout(task, async { Ok(database.execute(task.action).await) }).await;
            }
            let is_idle = kill_all(&self.agent).await?
                && (interrupted != Some(Action::Start) || kill_all(&self.service).await?);
            if !is_idle {
                // A check that cannot be killed is blocked, and this one would block too.
                return Ok(match task.action {
                    Action::Probe | Action::Monitor => Outcome::TimedOut,
                    Action::Start | Action::Stop | Action::Kill => Outcome::Failed(
                        "processes of its agent cannot be killed: they may be blocked on a disk".to_owned(),
                    ),
                });
            }
            // A killed mount command exits only after the kernel has mounted the disk.
            let may_mount =
                matches!(self.settings.kind, ServiceKind::Filesystem(_)) && self.service.is_populated()?;
            if matches!(task.action, Action::Start | Action::Monitor)
                && let Some(masked) = self.masked_init_script().await
            {
                return Ok(Outcome::Impossible(masked.to_string()));
            }
            if task.action == Action::Stop {
                self.resume();
            }
            let outcome = if self.release_shared(task)? { Outcome::Done } else { self.act(task).await? };
            self.handle_leftovers(task, outcome, may_mount).await
        };
        work.await.unwrap_or_else(|error: io::Error| Outcome::Failed(error.to_string()))
    }

    /// Registers this service as a user of its resource agent, so that another group's stop does not remove
    /// the shared resource.
    pub(crate) fn acquire_shared(&self) {
        if self.can_share() {
            self.shared.acquire(&self.settings.kind, &self.instance);
        }
    }

    /// Stops managing the service, and leaves it running.
    pub(crate) fn unmanage(&self) {
        self.shared.release(&self.instance);
        if let Some(database) = &self.database {
            spawn_local(Rc::clone(database).release());
        }
    }

    /// Releases the shared resource on a stop or kill, and returns whether the action must be skipped because
    /// another group still needs it. A service with processes of its own is always stopped.
    fn release_shared(&self, task: Task) -> io::Result<bool> {
        if !matches!(task.action, Action::Stop | Action::Kill) {
            return Ok(false);
        }
        self.shared.release(&self.instance);
        Ok(self.shared.is_needed(&self.settings.kind) && !self.service.is_populated()?)
    }

    /// Returns whether two groups can use this service on one node at the same time.
    fn can_share(&self) -> bool {
        match &self.settings.kind {
            ServiceKind::Ocf(_) | ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => {
                !self.settings.exclusive && !is_promotable(&self.settings.kind)
            }
            ServiceKind::Systemd { .. }
            | ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. }
            | ServiceKind::Postgresql(_)
            | ServiceKind::Redis(_)
            | ServiceKind::Mariadb(_) => false,
        }
    }

    /// Sends SIGCONT, because stopped processes cannot exit. systemd does so only after the unit's stop
    /// command, which may wait for an hour.
    fn resume(&self) {
        let known = self.processes.borrow().iter().cloned().map(Cgroup::from_directory).collect::<Vec<_>>();
        for cgroup in known.iter().chain([&self.service]) {
            // A service that has exited has no processes.
            let _ = cgroup.resume();
        }
    }

    /// Handles leftover processes: a service counts as stopped only when its last process has exited.
    async fn handle_leftovers(&self, task: Task, outcome: Outcome, may_mount: bool) -> io::Result<Outcome> {
        let is_stopped = match task.action {
            Action::Stop => matches!(outcome, Outcome::Done | Outcome::NotRunning),
            Action::Probe | Action::Monitor => {
                matches!(outcome, Outcome::NotRunning | Outcome::Impossible(_))
            }
            Action::Start | Action::Kill => false,
        };
        if !is_stopped || is_promotable(&self.settings.kind) || !(may_mount || self.service.is_populated()?) {
            return Ok(outcome);
        }
        if task.action != Action::Stop {
            let reason = if let Outcome::Impossible(reason) = outcome {
                reason
            } else {
                "it does not run any more, but some of its processes do".to_owned()
            };
            return Ok(Outcome::Failed(reason));
        }
        if tokio::time::timeout(EXIT_GRACE, self.service.wait_empty()).await.is_ok() {
            return if may_mount { self.act(task).await } else { Ok(outcome) };
        }
        // Some scripts do not wait for their daemon, which may still have data to write.
        self.service.terminate()?;
        if tokio::time::timeout(task.timeout / 4, self.service.wait_empty()).await.is_ok() {
            return if may_mount { self.act(task).await } else { Ok(outcome) };
        }
        if !kill_all(&self.service).await? {
            return Ok(Outcome::Failed("some of its processes cannot be killed".to_owned()));
        }
        // One of the processes may have been about to start something.
        self.act(task).await
    }

    async fn act(&self, task: Task) -> io::Result<Outcome> {
        let starts =
            task.action == Action::Start || task.action == Action::Stop && is_promotable(&self.settings.kind);
        let cgroup = if starts { &self.service } else { &self.agent };
        let limit = if task.action == Action::Start { self.limits().start.longest } else { task.timeout };
        match &self.settings.kind {
            ServiceKind::Systemd { unit } => {
                self.with_timeout(task, async { Ok(self.unit(unit, task.action).await) }).await
            }
            ServiceKind::Filesystem(settings) => {
                let mounting = Mounter { settings, cgroup, timeout: limit, lookups: &self.lookups };
                self.with_timeout(task, mounting.execute(task.action)).await
            }
            ServiceKind::Drbd { resource } => {
                let drbd = Drbd { resource, cgroup, timeout: limit };
                let began_at = clock::now();
                let outcome = match task.action {
                    Action::Start => return drbd.start().await,
                    Action::Stop | Action::Kill => drbd.stop().await?,
                    Action::Probe | Action::Monitor => drbd.monitor().await?,
                };
                if outcome == Outcome::Done && drbd.is_synced().await? {
                    self.synced_at.set(Some(began_at));
                }
                Ok(outcome)
            }
            // `Database` handles these.
            ServiceKind::Postgresql(_) | ServiceKind::Redis(_) | ServiceKind::Mariadb(_) => {
                Ok(Outcome::NotRunning)
            }
            ServiceKind::Ocf(_) | ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => {
                if task.action == Action::Kill {
                    let is_ended = kill_all(&self.service).await?;
                    let stuck = || Outcome::Failed("its processes cannot be killed".to_owned());
                    return Ok(if is_ended { Outcome::Done } else { stuck() });
                }
                self.call(task, cgroup, limit).await
            }
        }
    }

    async fn unit(&self, unit: &str, action: Action) -> Outcome {
        match action {
            Action::Start => self.systemd.start(unit).await,
            Action::Stop => self.systemd.stop(unit).await,
            Action::Kill => self.systemd.kill(unit).await,
            Action::Probe => self.systemd.probe(unit).await,
            Action::Monitor => self.systemd.monitor(unit).await,
        }
    }

    async fn call(&self, task: Task, cgroup: &Cgroup, limit: Duration) -> io::Result<Outcome> {
        let mut last = Outcome::Done;
        for Call { command, capture, interpret } in
            agents::calls(&self.instance, &self.settings, task.action, self.limits.get())
        {
            let exit = tokio::select! {
                biased;
                exit = program::run_capturing(capture, command, cgroup, limit) => exit,
                () = self.task_timeout(task) => {
                    cgroup.kill();
                    Ok(None)
                }
            };
            last = match exit {
                Ok(Some(exit)) => {
                    let outcome = interpret(&exit);
                    if matches!(outcome, Outcome::Failed(_) | Outcome::Impossible(_)) {
                        info!("output of {}:\n{}", self.instance, exit.output.trim_end());
                    }
                    outcome
                }
                Ok(None) => Outcome::TimedOut,
                Err(error) if executable::problem_in(&error).is_some() => {
                    Outcome::Impossible(error.to_string())
                }
                Err(error) => return Err(error),
            };
            if !matches!(last, Outcome::Done | Outcome::NotRunning) {
                break;
            }
        }
        Ok(last)
    }

    /// Records the cgroups that contain the service's processes, and returns whether they have changed.
    pub(crate) async fn update_processes(&self) -> bool {
        let cgroups = self.cgroups().await;
        let populated = cgroups.iter().filter(|cgroup| cgroup.is_populated().unwrap_or(false));
        let found: Vec<PathBuf> = populated.filter_map(Cgroup::directory).map(Path::to_owned).collect();
        let before = self.processes.replace(found);
        before != *self.processes.borrow()
    }

    /// Checks for data that other nodes can reach, and returns whether there is any.
    pub(crate) async fn update_shared_data(&self) -> bool {
        let ServiceKind::Systemd { unit } = &self.settings.kind else { return false };
        if !self.settings.exclusive {
            let found = shared_data::find(unit).await;
            self.shares.replace(found);
        }
        self.shares.borrow().is_some()
    }

    /// Waits until a running service may have stopped, or a stopped one may have started. Never returns if
    /// only a monitor can detect that.
    pub(crate) async fn wait_for_change(&self, was_running: bool) -> io::Result<()> {
        if let Some(database) = &self.database {
            database.role_changed(was_running).await;
            return Ok(());
        }
        if let ServiceKind::Systemd { unit } = &self.settings.kind {
            return self.systemd.wait_for_change(unit, was_running).await;
        }
        if was_running { self.service.wait_for_daemon_exit().await } else { std::future::pending().await }
    }

    /// Removes the service's cgroups, once it is stopped.
    pub(crate) fn remove(&self, group_cgroup: &Cgroup) {
        group_cgroup.child(&self.settings.name).remove();
    }
}

/// Returns whether the service runs on every node, and is only promoted and demoted.
fn is_promotable(kind: &ServiceKind) -> bool {
    matches!(kind, ServiceKind::Ocf(agent) if agent.promotable) || kind.replicates()
}

/// Returns the timeouts from `times`, or else the defaults of the service's type. `settings` has the
/// configured ones.
fn limits(settings: &ServiceSettings, times: ServiceTimes) -> Limits {
    let kind = &settings.kind;
    let (start, stop, monitor, interval) = match kind {
        // The unit has timeouts of its own. A database may take long to recover.
        ServiceKind::Systemd { .. } => (3600, 3600, 20, 10),
        ServiceKind::Ocf(_) | ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => (60, 60, 20, 10),
        ServiceKind::Filesystem(_) => (60, 60, 40, 20),
        ServiceKind::Drbd { .. } => (90, 100, 20, 10),
        ServiceKind::Postgresql(_) | ServiceKind::Redis(_) | ServiceKind::Mariadb(_) => (60, 60, 20, 2),
    };
    let start = times.start.unwrap_or(Duration::from_secs(start));
    // DRBD uses no CPU time while it waits for its peer.
    let is_fixed = settings.times.start.is_some() || matches!(kind, ServiceKind::Drbd { .. });
    Limits {
        start: if is_fixed { StartLimit::fixed(start) } else { StartLimit::growing(start) },
        stop: times.stop.unwrap_or(Duration::from_secs(stop)),
        monitor: times.monitor.unwrap_or(Duration::from_secs(monitor)),
        interval: times.interval.unwrap_or(Duration::from_secs(interval)),
        is_promotable: is_promotable(kind),
        verifies_start: kind.replicates(),
    }
}

/// Kills all processes in a cgroup. Returns `false` if some cannot be killed.
async fn kill_all(cgroup: &Cgroup) -> io::Result<bool> {
    if !cgroup.is_populated()? {
        return Ok(true);
    }
    cgroup.kill();
    Ok(tokio::time::timeout(KILL_TIMEOUT, cgroup.wait_empty()).await.is_ok())
}
