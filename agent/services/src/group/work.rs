//! Carries out the tasks of one service, one at a time.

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
use crate::kinds::agents::metadata;
use crate::kinds::agents::shared::SharedAgents;
use crate::kinds::agents::{self, Call};
use crate::kinds::drbd::Drbd;
use crate::kinds::filesystem::Mounting;
use crate::kinds::systemd::Systemd;
use crate::kinds::systemd::shared_data;
use crate::sequence::start_limit::{self, StartLimit};
use crate::sequence::{Action, Limits, Outcome, Task};
use crate::tools::blocking::Turn;
use crate::tools::program;
use crate::tools::runnable;
use agent_api::problem::{Code, Problem};

/// How long killed processes may take to end. Only those that wait for a dead disk take longer.
const KILL_LIMIT: Duration = Duration::from_secs(5);
/// How much later processes may end than the stop that ended them.
const LINGERING: Duration = Duration::from_millis(200);
/// How long the health checks may take to pass after a start, unless the configuration says it.
const HEALTHY: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(120);

/// A service, with its cgroups and what is known about it.
pub(crate) struct Worker {
    settings: ServiceSettings,
    /// The name under which an agent stores its state. Another group may have a service of the same name.
    instance: String,
    limits: Cell<Limits>,
    /// The cgroup of the start, and of everything that it leaves running.
    service: Cgroup,
    /// The cgroup of all other calls of the service's agent.
    agent: Cgroup,
    systemd: Rc<Systemd>,
    shared: Rc<SharedAgents>,
    look_ups: Turn,
    /// For DRBD: when all nodes were last seen to have the same data.
    pub(crate) synced_at: Cell<Option<Instant>>,
    /// Where a unit that is not exclusive has data that other nodes can reach.
    pub(crate) shares: RefCell<Option<String>>,
    /// The cgroups that had the service's processes when it was last found running.
    pub(crate) processes: RefCell<Vec<PathBuf>>,
    /// The address where clients have waited for long, although the service does not hang.
    pub(crate) ignored_at: RefCell<Option<String>>,
    /// Why an OCF agent does not fit here.
    pub(crate) caveat: RefCell<Option<Problem>>,
    /// For a service that replicates.
    pub(crate) database: Option<Rc<Database>>,
}

impl Worker {
    pub(crate) fn new(
        group: &str,
        settings: ServiceSettings,
        place: &Cgroup,
        systemd: Rc<Systemd>,
        shared: Rc<SharedAgents>,
        database: Option<Rc<Database>>,
    ) -> Self {
        let instance = format!("{}@{group}", settings.name);
        let own = place.below(&settings.name);
        let (service, agent) = (own.below("service"), own.below("agent"));
        Self {
            limits: Cell::new(limits(&settings, settings.times)),
            settings,
            instance,
            service,
            agent,
            systemd,
            shared,
            look_ups: Turn::new(),
            synced_at: Cell::new(None),
            shares: RefCell::default(),
            processes: RefCell::default(),
            ignored_at: RefCell::default(),
            caveat: RefCell::new(None),
            database,
        }
    }

    /// Only the settings have changed, and the service runs on. What was found out about it still holds.
    pub(crate) fn inherit(&self, before: &Self) {
        self.processes.replace(before.processes.take());
        self.shares.replace(before.shares.take());
        self.synced_at.set(before.synced_at.get());
    }

    /// Continues to read the output of a service that an earlier executor has started.
    pub(crate) fn adopt_output(&self) {
        if let Err(error) = program::adopt_output(&self.service) {
            warn!("{} may stop at its next word to its standard output: {error}", self.instance);
        }
    }

    /// Returns when health checks that begin now, after a start, should have passed.
    pub(crate) async fn unhealthy_for_long(self: Rc<Self>) {
        let mut limit = self.limits().start;
        if self.settings.times.start.is_none() {
            limit.first = limit.first.clamp(*HEALTHY.start(), *HEALTHY.end());
        }
        start_limit::exceeded(limit, async || self.usage().await).await;
    }

    /// Returns when a task that begins now has taken too long.
    async fn overdue(&self, task: Task) {
        if task.action != Action::Start {
            return tokio::time::sleep(task.timeout).await;
        }
        let mut limit = self.limits().start;
        if let ServiceKind::Systemd { unit } = &self.settings.kind
            && self.settings.times.start.is_none()
        {
            // systemd ends a start that takes too long. The executor must not do so earlier.
            limit = limit.at_least(self.systemd.start_limit(unit).await);
        }
        start_limit::exceeded(limit, async || self.usage().await).await;
    }

    async fn within(
        &self,
        task: Task,
        work: impl Future<Output = io::Result<Outcome>>,
    ) -> io::Result<Outcome> {
        tokio::select! {
            biased;
            outcome = work => outcome,
            () = self.overdue(task) => Ok(Outcome::TimedOut),
        }
    }

    /// How long a start may take, if the configuration says it.
    pub(crate) const fn configured_start(&self) -> Option<Duration> {
        self.settings.times.start
    }

    /// Whether the end of the service's start means that it can answer clients.
    pub(crate) async fn says_when_ready(&self) -> bool {
        match &self.settings.kind {
            ServiceKind::Systemd { unit } => self.systemd.says_when_ready(unit).await,
            ServiceKind::Ocf(_)
            | ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. }
            | ServiceKind::Postgresql(_)
            | ServiceKind::Redis(_)
            | ServiceKind::Mariadb(_) => true,
            // Many scripts only begin the start of their daemon.
            ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => false,
        }
    }

    /// The resources that the service's processes have used.
    pub(crate) async fn usage(&self) -> Usage {
        // A cgroup that cannot be read does not count as working.
        self.cgroups().await.iter().filter_map(|cgroup| cgroup.usage().ok()).sum()
    }

    /// The cgroups that have the service's processes.
    async fn cgroups(&self) -> Vec<Cgroup> {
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

    /// Why the service could not start here now, as far as that shows without a side effect. `is_first`: whether no other service starts before it.
    pub(crate) async fn obstacle(&self, is_first: bool) -> Option<Problem> {
        match &self.settings.kind {
            ServiceKind::Systemd { unit } => self.systemd.obstacle(unit, is_first).await,
            // Services before it may bring the disk.
            ServiceKind::Filesystem(settings) if is_first => {
                let (cgroup, limit) = (&self.agent, self.limits().monitor);
                Mounting { settings, cgroup, limit, look_ups: &self.look_ups }.obstacle().await
            }
            ServiceKind::Ocf(_) | ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => {
                if let Some(masked) = self.masked_init_script().await {
                    return Some(masked);
                }
                let calls = agents::calls(&self.instance, &self.settings, Action::Monitor, self.limits.get());
                let programs: Vec<PathBuf> =
                    calls.iter().map(|call| call.command.get_program().into()).collect();
                let look = move || programs.iter().find_map(|program| runnable::inspect(program));
                self.look_ups.run(look).await
            }
            // Their own tasks say what is wrong with them.
            ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. }
            | ServiceKind::Postgresql(_)
            | ServiceKind::Redis(_)
            | ServiceKind::Mariadb(_) => None,
        }
    }

    /// Debian's init functions make a script succeed and do nothing while the unit of its name is masked.
    async fn masked_init_script(&self) -> Option<Problem> {
        let ServiceKind::Lsb { script } = &self.settings.kind else { return None };
        let unit = format!("{}.service", script.strip_prefix("/etc/init.d").ok()?.display());
        self.systemd.obstacle(&unit, false).await.filter(|problem| problem.code() == Code::UnitMasked)
    }

    /// Asks an OCF agent which times it advises, if the configuration has none. Returns whether there was an agent to ask.
    pub(crate) async fn take_advice(&self) -> bool {
        let ServiceKind::Ocf(agent) = &self.settings.kind else { return false };
        match metadata::read(agent).await {
            Ok(metadata) => {
                let (own, advised) = (self.settings.times, metadata.times(agent.promotable));
                let times = ServiceTimes {
                    start: own.start.or(advised.start),
                    stop: own.stop.or(advised.stop),
                    monitor: own.monitor.or(advised.monitor),
                    interval: own.interval.or(advised.interval),
                    level: own.level,
                };
                self.limits.set(limits(&self.settings, times));
                self.caveat.replace(metadata.caveat(agent));
            }
            Err(error) => warn!("the agent of {} advises no times: {error}", self.settings.name),
        }
        true
    }

    /// `before`: the task that this one interrupts. Agents cannot handle two calls at once.
    pub(crate) async fn carry_out(&self, task: Task, before: Option<Action>) -> Outcome {
        let work = async {
            if let Some(database) = &self.database {
                return self.within(task, async { Ok(database.carry_out(task.action).await) }).await;
            }
            let is_alone = kill_all(&self.agent).await?
                && (before != Some(Action::Start) || kill_all(&self.service).await?);
            if !is_alone {
                // If a check cannot be ended, it waits for something, and this one would wait, too.
                return Ok(match task.action {
                    Action::Probe | Action::Monitor => Outcome::TimedOut,
                    Action::Start | Action::Stop | Action::Kill => Outcome::Failed(
                        "processes of its agent cannot be killed: they wait for a disk?".to_owned(),
                    ),
                });
            }
            // A mount command that was killed ends only once the kernel has mounted the disk.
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
            let outcome = if self.is_left_to_others(task)? { Outcome::Done } else { self.act(task).await? };
            self.with_leftovers(task, outcome, may_mount).await
        };
        work.await.unwrap_or_else(|error: io::Error| Outcome::Failed(error.to_string()))
    }

    /// The service runs here for its group. From now on, no other group removes what its agent has set up.
    pub(crate) fn hold_shared(&self) {
        if self.can_share() {
            self.shared.runs(&self.settings.kind, &self.instance);
        }
    }

    /// The service continues without its group.
    pub(crate) fn let_go(&self) {
        self.shared.leaves(&self.instance);
        if let Some(database) = &self.database {
            spawn_local(Rc::clone(database).release());
        }
    }

    /// Whether the agent of a service that stops has set up something that another group still needs. The service's own processes end in any case.
    fn is_left_to_others(&self, task: Task) -> io::Result<bool> {
        if !matches!(task.action, Action::Stop | Action::Kill) {
            return Ok(false);
        }
        self.shared.leaves(&self.instance);
        Ok(self.shared.is_needed(&self.settings.kind) && !self.service.is_populated()?)
    }

    /// Whether two groups can have this service on one node at the same time.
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

    /// Lets processes continue that a signal has stopped, since they could not end. systemd does so only after the unit's stop program,
    /// which may wait for an hour.
    fn resume(&self) {
        let known = self.processes.borrow().iter().cloned().map(Cgroup::at).collect::<Vec<_>>();
        for cgroup in known.iter().chain([&self.service]) {
            // A service that has ended has no processes.
            let _ = cgroup.resume();
        }
    }

    /// A service counts as stopped only when its last process has ended.
    async fn with_leftovers(&self, task: Task, outcome: Outcome, may_mount: bool) -> io::Result<Outcome> {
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
        if tokio::time::timeout(LINGERING, self.service.emptied()).await.is_ok() {
            return if may_mount { self.act(task).await } else { Ok(outcome) };
        }
        // Some scripts do not wait until their daemon has ended, which may still have data to write.
        self.service.terminate()?;
        if tokio::time::timeout(task.timeout / 4, self.service.emptied()).await.is_ok() {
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
                self.within(task, async { Ok(self.unit(unit, task.action).await) }).await
            }
            ServiceKind::Filesystem(settings) => {
                let mounting = Mounting { settings, cgroup, limit, look_ups: &self.look_ups };
                self.within(task, mounting.carry_out(task.action)).await
            }
            ServiceKind::Drbd { resource } => {
                let drbd = Drbd { resource, cgroup, limit };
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
            // The database's task does this.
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
        for Call { command, hear, judge } in
            agents::calls(&self.instance, &self.settings, task.action, self.limits.get())
        {
            let ended = tokio::select! {
                biased;
                ended = program::run_hearing(hear, command, cgroup, limit) => ended,
                () = self.overdue(task) => {
                    cgroup.kill();
                    Ok(None)
                }
            };
            last = match ended {
                Ok(Some(ended)) => {
                    let outcome = judge(&ended);
                    if matches!(outcome, Outcome::Failed(_) | Outcome::Impossible(_)) {
                        info!("{} says:\n{}", self.instance, ended.output.trim_end());
                    }
                    outcome
                }
                Ok(None) => Outcome::TimedOut,
                Err(error) if runnable::problem_behind(&error).is_some() => {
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

    /// Notes where the service's processes are. Returns whether that has changed.
    pub(crate) async fn finds_its_processes(&self) -> bool {
        let cgroups = self.cgroups().await;
        let populated = cgroups.iter().filter(|cgroup| cgroup.is_populated().unwrap_or(false));
        let found: Vec<PathBuf> = populated.filter_map(Cgroup::directory).map(Path::to_owned).collect();
        let before = self.processes.replace(found);
        before != *self.processes.borrow()
    }

    /// Looks for data that other nodes can reach. Returns whether there are any.
    pub(crate) async fn looks_for_shared_data(&self) -> bool {
        let ServiceKind::Systemd { unit } = &self.settings.kind else { return false };
        if !self.settings.exclusive {
            let found = shared_data::of_running(unit).await;
            self.shares.replace(found);
        }
        self.shares.borrow().is_some()
    }

    /// Returns when a running service may have ended, or a stopped one may have been started. Never returns if only a check can notice that.
    pub(crate) async fn turned(&self, ran: bool) -> io::Result<()> {
        if let Some(database) = &self.database {
            database.turned(ran).await;
            return Ok(());
        }
        if let ServiceKind::Systemd { unit } = &self.settings.kind {
            return self.systemd.turned(unit, ran).await;
        }
        if ran { self.service.daemon_ended().await } else { std::future::pending().await }
    }

    /// Removes the service's cgroups, once it is stopped.
    pub(crate) fn remove(&self, place: &Cgroup) {
        place.below(&self.settings.name).remove();
    }
}

/// Whether the service runs on every node, and is only promoted and demoted.
const fn is_promotable(kind: &ServiceKind) -> bool {
    matches!(kind, ServiceKind::Ocf(agent) if agent.promotable) || kind.replicates()
}

/// The time limits: those of `times`, or else the default of the type. The settings have the configured ones.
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
    // DRBD waits for its peer, and uses no processor time meanwhile.
    let is_fixed = settings.times.start.is_some() || matches!(kind, ServiceKind::Drbd { .. });
    Limits {
        start: if is_fixed { StartLimit::fixed(start) } else { StartLimit::growing(start) },
        stop: times.stop.unwrap_or(Duration::from_secs(stop)),
        monitor: times.monitor.unwrap_or(Duration::from_secs(monitor)),
        interval: times.interval.unwrap_or(Duration::from_secs(interval)),
        is_promotable: is_promotable(kind),
        proves_itself: kind.replicates(),
    }
}

/// Kills all processes in a cgroup. Returns `false` if some cannot be killed.
async fn kill_all(cgroup: &Cgroup) -> io::Result<bool> {
    if !cgroup.is_populated()? {
        return Ok(true);
    }
    cgroup.kill();
    Ok(tokio::time::timeout(KILL_LIMIT, cgroup.emptied()).await.is_ok())
}
