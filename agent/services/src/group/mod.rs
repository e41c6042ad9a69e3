//! The services of a group: begins what the sequence wants next, and gives it the results.
//!
//! ```text
//! work         carries out a task of a service
//! checks       ask whether the services work
//! answers      says since when clients get no answer
//! outlook      says whether they could start, while another node has the group
//! patience     says when another node should take the group, since clients wait
//! backlog      finds services that run but let clients wait
//! unknown      leaves out settings that only a later version knows
//! memory       stores what the next executor must know
//! ```

mod answers;
pub mod backlog;
pub mod checks;
pub(crate) mod memory;
mod outlook;
mod patience;
pub(crate) mod unknown;
mod work;

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::Problem;
use agent_config::services::{GroupServices, ServiceKind, ServiceSettings};
use agent_config::value::show_duration;
use agent_core::{Instant, ServicesOrder, ServicesState};
use agent_kernel::cgroup::Cgroup;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{AbortHandle, JoinHandle, spawn_local};
use tracing::{info, warn};

use crate::databases::Database;
use crate::kinds::agents::shared::SharedAgents;
use crate::kinds::systemd::Systemd;
use crate::sequence::{Action, Outcome, Phase, Sequence, Task};
use agent_api::executor::protocol::{Failure, GroupReport, ServiceReport, Surroundings};

use answers::Answers;
use checks::Checks;
use memory::{Memory, Remembered};
use outlook::Outlook;
use patience::Patience;
use unknown::Unknown;
use work::Worker;

/// What happens to a service, with the group's name.
pub(crate) type News = UnboundedSender<(String, ServiceNews)>;

pub(crate) enum ServiceNews {
    Ended(Task, Outcome),
    /// The agent of one of the services has advised other times.
    Advised,
    /// Something about this service has changed, and only a check can tell whether it still runs.
    Changed {
        service: usize,
        ran: bool,
    },
    /// There is something new to report.
    Checked,
    /// The service runs, but does nothing for its clients.
    Hangs {
        worker: Rc<Worker>,
        hang: Hang,
    },
    /// All services say that they are ready. Only the health checks do not pass yet.
    AwaitsChecks,
    /// Clients have waited for long since this time.
    KeepsWaiting(Instant),
}

pub(crate) struct Group {
    name: String,
    place: Cgroup,
    systemd: Rc<Systemd>,
    news: News,
    memory: Rc<Memory>,
    shared: Rc<SharedAgents>,
    /// The settings of what runs.
    pub(crate) settings: GroupServices,
    /// The new settings. They apply once everything has stopped that they do not contain.
    next: Option<GroupServices>,
    is_removed: bool,
    /// The number of the newest order.
    number: u32,
    /// Parts that this executor does not know, and left out of the settings.
    unknown: Option<Unknown>,
    sequence: Sequence,
    /// The newest order. `surroundings`: the name of this node, and what services that replicate must know about the cluster.
    order: ServicesOrder,
    surroundings: Option<(String, Surroundings)>,
    members: Vec<Member>,
    /// `None` before there are services.
    outlook: Option<Outlook>,
    /// Whether clients wait for services that should answer them soon: they have run here, or say that they are ready.
    are_due: bool,
    /// While clients wait.
    patience: Option<Patience>,
    checks: Checks,
    answers: Answers,
    /// The checks that may be wrong themselves, as they are stored for the next executor.
    doubtful: Vec<String>,
}

struct Member {
    worker: Rc<Worker>,
    task: Option<(Action, JoinHandle<()>)>,
    watch: Option<Watch>,
    /// When the newest look at the running service began that was good.
    worked_at: Instant,
}

/// Why a service hangs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hang {
    /// The reason, for people.
    pub(crate) reason: String,
    pub(crate) cause: HangCause,
    /// For how long clients have waited.
    pub(crate) lasts: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HangCause {
    /// A signal has stopped the service. Another signal lets it continue, so that it can end in order.
    Signal,
    /// The service waits for itself, and would go on waiting if it were asked to end.
    Itself,
}

/// A service that runs, and is watched.
pub(crate) struct Running {
    pub(crate) group: String,
    /// Whether another node could run the group's services at once.
    pub(crate) can_move: bool,
    pub(crate) worker: Rc<Worker>,
}

/// Waits until a running service ends, or a stopped one is started.
struct Watch {
    ran: bool,
    wait: AbortHandle,
}

impl Member {
    fn end_watch(&mut self) {
        if let Some(watch) = self.watch.take() {
            watch.wait.abort();
        }
    }
}

impl Group {
    pub(crate) fn new(
        name: &str,
        settings: GroupServices,
        place: &Cgroup,
        systemd: &Rc<Systemd>,
        news: &News,
        memory: &Rc<Memory>,
        shared: &Rc<SharedAgents>,
    ) -> Self {
        let place = place.below(name);
        let (changes, group) = (news.clone(), name.to_owned());
        // This fails only when the executor ends.
        let changed = move || drop(changes.send((group.clone(), ServiceNews::Checked)));
        let mut group = Self {
            name: name.to_owned(),
            // No service can have this name.
            checks: Checks::new(&[], &place.below("+checks"), changed),
            place,
            systemd: Rc::clone(systemd),
            news: news.clone(),
            memory: Rc::clone(memory),
            shared: Rc::clone(shared),
            sequence: Sequence::new([], settings.restarts),
            settings: GroupServices::default(),
            next: None,
            is_removed: false,
            number: 0,
            unknown: None,
            order: ServicesOrder::Leave,
            surroundings: None,
            members: Vec::new(),
            outlook: None,
            are_due: false,
            patience: None,
            answers: Answers::default(),
            doubtful: Vec::new(),
        };
        group.replace(settings);
        group
    }

    /// Services whose settings did not change continue, as long as nothing before them changes.
    pub(crate) fn configure(&mut self, settings: GroupServices) {
        self.let_go(&settings);
        let is_same = |(old, new): &(&ServiceSettings, &ServiceSettings)| old.is_same(new);
        let kept = self.settings.services.iter().zip(&settings.services).take_while(is_same).count();
        self.sequence.cut(kept);
        (self.next, self.is_removed) = (Some(settings), false);
    }

    /// Forgets running services that `next` does not contain any more, except those that xbeat must stop.
    fn let_go(&mut self, next: &GroupServices) {
        let taken_out: Vec<(String, String)> = self
            .settings
            .taken_out(next)
            .iter()
            .filter_map(|gone| Some((gone.service.name.clone(), gone.ends_by()?)))
            .collect();
        for (name, command) in taken_out {
            let place = self.settings.services.iter().position(|service| service.name == name);
            let Some(place) = place.filter(|place| self.sequence.let_go(*place)) else { continue };
            info!(
                "group {}: {name} is not configured any more, and runs on: `{command}` stops it",
                self.name
            );
            self.settings.services.remove(place);
            let mut member = self.members.remove(place);
            member.end_watch();
            member.worker.let_go();
            // The watches of later services would report their old places. They begin again after the next check.
            self.members.iter_mut().skip(place).for_each(Member::end_watch);
        }
    }

    /// `unknown`: the parts of the settings that this executor does not know.
    pub(crate) fn leave_out(&mut self, unknown: Option<Unknown>) {
        self.sequence.set_incomplete(unknown.as_ref().is_some_and(Unknown::has_services));
        self.unknown = unknown;
    }

    /// An earlier executor left the group running. These checks were doubtful for it.
    pub(crate) fn recall(&mut self, doubtful: Vec<String>) {
        self.checks.recall(&doubtful);
        self.doubtful = doubtful;
    }

    pub(crate) fn remembered(&self) -> Remembered<&GroupServices> {
        Remembered { settings: &self.settings, doubtful_checks: self.doubtful.clone() }
    }

    /// Stops everything, except services that continue without the group. Then [`Group::is_gone`] becomes true.
    pub(crate) fn remove(&mut self) {
        self.configure(GroupServices::default());
        self.sequence.order(ServicesOrder::Stop);
        self.is_removed = true;
    }

    pub(crate) const fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Whether the group was removed, and all of it has stopped.
    pub(crate) fn is_gone(&self) -> bool {
        let is_gone = self.is_removed && self.next.is_none();
        if is_gone {
            self.place.remove();
        }
        is_gone
    }

    /// Forgets the number of the newest order, because another daemon counts from the beginning.
    pub(crate) const fn forget_orders(&mut self) {
        self.number = 0;
    }

    pub(crate) fn order(&mut self, number: u32, order: ServicesOrder) {
        info!("services of {}: {}", self.name, of_order(order));
        self.number = number;
        self.are_due &= self.order == order;
        self.order = order;
        self.sequence.order(order);
        self.databases().for_each(|database| database.order(order));
        self.guard();
    }

    fn databases(&self) -> impl Iterator<Item = &Database> {
        self.members.iter().filter_map(|member| member.worker.database.as_deref())
    }

    /// `node`: the name of this node.
    pub(crate) fn surround(&mut self, node: &str, surroundings: Surroundings) {
        self.databases().for_each(|database| database.surround(node, &surroundings));
        self.surroundings = Some((node.to_owned(), surroundings));
    }

    /// The database of a service that replicates. It is kept while only its settings change.
    fn database(&self, place: usize, service: &ServiceSettings) -> Option<Rc<Database>> {
        if !service.kind.replicates() {
            return None;
        }
        if let Some(known) = self.members.get(place).and_then(|member| member.worker.database.clone()) {
            known.configure(&service.kind);
            return Some(known);
        }
        let (news, group) = (self.news.clone(), self.name.clone());
        // This fails only when the executor ends.
        let changed = move || drop(news.send((group.clone(), ServiceNews::Checked)));
        let database =
            Database::new(&service.kind, &self.place.below(&service.name), &self.systemd, changed)?;
        database.set_maintenance(self.systemd.in_maintenance());
        database.order(self.order);
        if let Some((node, surroundings)) = &self.surroundings {
            database.surround(node, surroundings);
        }
        Some(Rc::new(database))
    }

    /// Tells systemd whether it may start the services here. Until the first order, what an earlier executor said stays in force.
    pub(crate) fn guard(&self) {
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

    /// Begins everything that is due. Returns whether the next executor must know something new.
    pub(crate) fn work(&mut self, now: Instant) -> bool {
        if let Some((reason, passed_at)) = self.checks.failure() {
            warn!("services of {}: a health check failed: {reason}", self.name);
            self.answers.doubt(passed_at);
            self.sequence.fail(reason + &last_pass(passed_at, now), now);
        }
        let state = self.sequence.summary(now);
        self.answers.follow(self.order == ServicesOrder::Run, state == ServicesState::Running, now);
        while let Some(task) = self.sequence.next(now) {
            self.begin(task);
        }
        self.checks.monitor(self.sequence.is_watched());
        self.look_after_clients(now);
        let is_ready = self.next.is_some() && self.sequence.is_cut();
        if let Some(settings) = self.next.take_if(|_| is_ready) {
            self.replace(settings);
            self.work(now);
        }
        let has_doubts = !self.checks.doubtful().eq(&self.doubtful);
        if has_doubts {
            self.doubtful = self.checks.doubtful().map(str::to_owned).collect();
        }
        is_ready || has_doubts
    }

    /// Notes whether clients wait for the services.
    fn look_after_clients(&mut self, now: Instant) {
        self.are_due |= self.sequence.is_watched();
        let wait = self.order == ServicesOrder::Run && self.are_due && !self.sequence.is_watched();
        if !wait {
            self.patience = None;
        } else if self.patience.is_none() && self.settings.can_move_at_once() {
            let (news, group) = (self.news.clone(), self.name.clone());
            let workers = self.members.iter().map(|member| Rc::clone(&member.worker)).collect();
            // This fails only when the executor ends.
            let is_over = move || drop(news.send((group, ServiceNews::KeepsWaiting(now))));
            self.patience = Some(Patience::new(workers, now, is_over));
        }
    }

    pub(crate) fn wake(&self, now: Instant) -> Instant {
        self.sequence.wake(now)
    }

    fn replace(&mut self, settings: GroupServices) {
        let kept = self.sequence.kept();
        // Nobody knows how long the start of a new service takes.
        self.are_due &= kept == settings.services.len();
        units(self.settings.services.get(kept..).unwrap_or_default())
            .for_each(|unit| self.systemd.allow(unit, false));
        for mut member in self.members.drain(kept..) {
            member.end_watch();
            member.worker.remove(&self.place);
        }
        for (index, service) in settings.services.iter().enumerate() {
            let (systemd, shared) = (Rc::clone(&self.systemd), Rc::clone(&self.shared));
            let database = self.database(index, service);
            let worker =
                Rc::new(Worker::new(&self.name, service.clone(), &self.place, systemd, shared, database));
            let (asked, news, group) = (Rc::clone(&worker), self.news.clone(), self.name.clone());
            spawn_local(async move {
                if asked.take_advice().await {
                    // This fails only when the executor ends.
                    let _ = news.send((group, ServiceNews::Advised));
                }
            });
            match self.members.get_mut(index) {
                Some(kept) => {
                    worker.inherit(&kept.worker);
                    kept.worker = worker;
                }
                None => {
                    worker.adopt_output();
                    self.members.push(Member { worker, task: None, watch: None, worked_at: Instant::ZERO });
                }
            }
        }
        let (news, group) = (self.news.clone(), self.name.clone());
        let workers = self.members.iter().map(|member| Rc::clone(&member.worker)).collect();
        // This fails only when the executor ends.
        let changed = move || drop(news.send((group.clone(), ServiceNews::Checked)));
        self.outlook = Some(Outlook::new(workers, &settings, changed));
        self.sequence.replace(self.members.iter().map(|member| member.worker.limits()), settings.restarts);
        self.sequence.set_movable(settings.can_move_at_once());
        if settings.checks != self.settings.checks {
            self.checks.replace(&settings.checks);
            // The old checks may have been wrong, so a service that failed because of them is not delayed.
            self.sequence.forget_failures(settings.restarts);
        }
        self.settings = settings;
        self.guard();
    }

    /// The services, while all of them run. A database has its own rules for hangs.
    pub(crate) fn running(&self) -> impl Iterator<Item = Running> {
        let members = if self.sequence.is_watched() { &self.members[..] } else { &[] };
        let can_move = self.settings.can_move_at_once();
        members.iter().filter(|member| member.worker.database.is_none()).map(move |member| Running {
            group: self.name.clone(),
            can_move,
            worker: Rc::clone(&member.worker),
        })
    }

    /// Begins a task, after ending the one before it.
    fn begin(&mut self, task: Task) {
        let is_last = task.service + 1 == self.members.len();
        let Some(member) = self.members.get_mut(task.service) else { return };
        let checks = (is_last && task.action == Action::Start)
            .then(|| self.checks.passed(Rc::clone(&member.worker).unhealthy_for_long()));
        let before = member.task.take().filter(|(_, work)| !work.is_finished());
        let (worker, news, group) = (Rc::clone(&member.worker), self.news.clone(), self.name.clone());
        let memory = (task.action == Action::Start).then(|| Rc::clone(&self.memory));
        let work = spawn_local(async move {
            let mut interrupted = None;
            if let Some((action, work)) = before {
                work.abort();
                // The old task's program is killed by then.
                let _ = work.await;
                interrupted = Some(action);
            }
            // If an executor starts while this service is starting, it must know that the service may run.
            if let Some(memory) = memory {
                memory.is_kept().await;
            }
            let mut outcome = worker.carry_out(task, interrupted).await;
            if let (Some(checks), Outcome::Done) = (checks, &outcome) {
                if worker.says_when_ready().await {
                    let _ = news.send((group.clone(), ServiceNews::AwaitsChecks));
                }
                outcome = health(&worker, task, checks).await;
            }
            // This fails only when the executor ends.
            let _ = news.send((group, ServiceNews::Ended(task, outcome)));
        });
        member.task = Some((task.action, work));
    }

    pub(crate) fn hear(&mut self, news: &ServiceNews, now: Instant) {
        match news {
            ServiceNews::Ended(task, outcome) => self.ended(*task, outcome, now),
            ServiceNews::Advised => {
                self.sequence.set_limits(self.members.iter().map(|member| member.worker.limits()));
            }
            ServiceNews::Changed { service, ran } => {
                if *ran {
                    self.answers.doubt(now);
                }
                self.sequence.suspect(*service, *ran);
            }
            ServiceNews::Checked if self.databases().any(|database| database.status().has_caught_up) => {
                self.sequence.forget_failures(self.settings.restarts);
            }
            ServiceNews::Checked => {}
            ServiceNews::Hangs { worker, hang } => self.hangs(worker, hang, now),
            ServiceNews::AwaitsChecks => self.are_due = true,
            ServiceNews::KeepsWaiting(since) => self.keeps_waiting(*since, now),
        }
    }

    fn keeps_waiting(&mut self, since: Instant, now: Instant) {
        // The services may have run since, and then failed again.
        if self.patience.as_ref().is_some_and(|patience| patience.since == since) {
            let why = self.checks.newest_failure(since);
            self.sequence.keeps_clients_waiting(since, why, now);
        }
    }

    fn hangs(&mut self, worker: &Rc<Worker>, hang: &Hang, now: Instant) {
        // The configuration may have put other services in these places since the look. If so, the next look finds the service again.
        let place = self.members.iter().position(|member| Rc::ptr_eq(&member.worker, worker));
        let Some(service) = place else { return };
        warn!("group {}: a service has failed: {}", self.name, hang.reason);
        self.answers.doubt(now.before(hang.lasts));
        let reason = hang.reason.clone();
        match hang.cause {
            HangCause::Signal => self.sequence.fail_one(service, reason, now),
            HangCause::Itself => self.sequence.kill_one(service, reason, now),
        }
    }

    fn ended(&mut self, task: Task, outcome: &Outcome, now: Instant) {
        let task = self.sequence.placed(task);
        self.judge_look(task, outcome, now);
        self.sequence.ended(task, outcome, now);
        let (Some(it), Some(member), Some(settings)) = (
            self.sequence.services().get(task.service),
            self.members.get_mut(task.service),
            self.settings.services.get(task.service),
        ) else {
            return;
        };
        match &it.failure {
            Some((reason, at)) if *at == now => {
                warn!("group {}: {} of {} failed: {reason}", self.name, task.action.name(), settings.name);
            }
            Some(_) | None => {}
        }
        let Some(runs) = it.settled() else { return member.end_watch() };
        if runs && self.sequence.may_start() {
            member.worker.hold_shared();
        }
        if member.watch.as_ref().is_some_and(|watch| watch.ran == runs && !watch.wait.is_finished()) {
            return;
        }
        member.end_watch();
        let (worker, news) = (Rc::clone(&member.worker), self.news.clone());
        let (group, service) = (self.name.clone(), task.service);
        let wait = spawn_local(async move {
            if runs && (worker.finds_its_processes().await | worker.looks_for_shared_data().await) {
                let _ = news.send((group.clone(), ServiceNews::Checked));
            }
            if worker.turned(runs).await.is_ok() {
                // This fails only when the executor ends.
                let _ = news.send((group, ServiceNews::Changed { service, ran: runs }));
            }
        });
        member.watch = Some(Watch { ran: runs, wait: wait.abort_handle() });
    }

    /// Notes since when a running service has not worked, as far as a look at it tells.
    fn judge_look(&mut self, task: Task, outcome: &Outcome, now: Instant) {
        let Some(member) = self.members.get_mut(task.service) else { return };
        if *outcome == Outcome::Done && matches!(task.action, Action::Start | Action::Probe | Action::Monitor)
        {
            member.worked_at = now;
            self.answers.trust();
        } else if task.action == Action::Monitor && !self.answers.is_doubted() {
            self.answers.doubt(member.worked_at);
        }
    }

    /// The least gain in the time until which this node may serve that is worth a report.
    pub(crate) fn passes_step(&self) -> Duration {
        self.checks.passes_step()
    }

    /// `None` while the health checks cannot say whether this node may serve, or while a database was not checked yet. Until then, what
    /// the daemon heard before stays valid.
    pub(crate) fn report(&self, now: Instant) -> Option<GroupReport> {
        if !self.checks.are_clear() || !self.databases().all(Database::is_known) {
            return None;
        }
        let state = self.sequence.summary(now);
        let services = self.settings.services.iter().zip(self.sequence.services()).zip(&self.members);
        let services = services.map(|((settings, it), member)| ServiceReport {
            name: settings.name.clone(),
            phase: it.visible_phase(),
            interference: it.interference(),
            shares: member.worker.shares.borrow().clone(),
            failure: it.failure.clone().map(|(reason, at)| Failure { reason, at }),
            synced_at: member.worker.synced_at.get(),
            replication: member.worker.database.as_ref().and_then(|it| it.status().replication),
            processes: member.worker.processes.borrow().clone(),
            ignored_at: member.worker.ignored_at.borrow().clone().filter(|_| it.phase == Phase::Running),
        });
        let database = self.databases().next().map(Database::status).unwrap_or_default();
        let has_failed = state != ServicesState::Running && self.sequence.comes_last(now);
        let outlook = self.outlook.as_ref().filter(|_| state == ServicesState::AtRest);
        let obstacle = outlook.and_then(Outlook::obstacle);
        let mut report = GroupReport {
            group: self.name.clone(),
            number: self.number,
            state,
            restarts_left: self.sequence.restarts_left(now),
            services: services.collect(),
            checks: self.checks.reports(),
            comes_last: has_failed && !database.is_excused
                || self.checks.comes_last()
                || database.comes_last
                || obstacle.is_some(),
            passes_until: self.checks.passes_until(),
            unanswered_since: self.answers.unanswered_since().or_else(|| self.checks.forbids_since()),
            obstacle: obstacle.as_ref().map(Problem::text),
            blocker: obstacle,
            doubt: self.sequence.doubt().map(str::to_owned),
            caveats: self.warnings().map(|warning| warning.to_string()).collect(),
            warnings: self.warnings().collect(),
            edition: database.sync_set.version,
            successors: database.sync_set.nodes,
            must_prepare: database.must_prepare,
            is_outdated: database.is_outdated,
            ..GroupReport::default()
        };
        self.unknown.iter().for_each(|unknown| unknown.complete(&mut report));
        Some(report.with_commands())
    }

    fn warnings(&self) -> impl Iterator<Item = Problem> {
        let of_agents = self.members.iter().filter_map(|member| member.worker.caveat.borrow().clone());
        let of_databases = self.databases().flat_map(|database| database.status().warnings);
        of_agents.chain(of_databases).chain(self.outlook.as_ref().and_then(Outlook::shut))
    }
}

/// The order in words, for the log.
const fn of_order(order: ServicesOrder) -> &'static str {
    match order {
        ServicesOrder::Run => "they are to run, since this node has the group",
        ServicesOrder::Stop => "they are to stop",
        ServicesOrder::Kill => "they are killed, since another node has taken the group",
        ServicesOrder::Leave => "they are left as they are",
    }
}

/// Ends the reason why a check fails: it may have failed at any time since then. An executor that has just started does not know when that was.
fn last_pass(passed_at: Instant, now: Instant) -> String {
    const TENTH: Duration = Duration::from_millis(100);
    if passed_at == Instant::ZERO {
        return String::new();
    }
    let tenths = u32::try_from(now.since(passed_at).as_millis() / TENTH.as_millis()).unwrap_or(u32::MAX);
    format!(" (it last passed {} before)", show_duration(tenths * TENTH))
}

/// The services that are systemd units.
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

/// The result of a start that depends on the health checks. They cannot pass any more once the service has ended.
async fn health(worker: &Worker, start: Task, checks: impl Future<Output = Result<(), String>>) -> Outcome {
    let mut checks = pin!(checks);
    loop {
        tokio::select! {
            passed = &mut checks => return passed.map_or_else(Outcome::NotReady, |()| Outcome::Done),
            Ok(()) = worker.turned(true) => {}
        }
        let monitor = Task { action: Action::Monitor, timeout: worker.limits().monitor, ..start };
        match worker.carry_out(monitor, None).await {
            Outcome::Done | Outcome::TimedOut => {}
            failure @ (Outcome::NotRunning
            | Outcome::Failed(_)
            | Outcome::NotStarted(_)
            | Outcome::Impossible(_)
            | Outcome::NotReady(_)
            | Outcome::InUse(_)
            | Outcome::Halted(_)
            | Outcome::CalledOff) => return failure,
        }
    }
}

#[cfg(test)]
mod tests;
