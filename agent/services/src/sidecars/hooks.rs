//! Runs hooks: user programs that are started on events.
//!
//! Hooks are asynchronous. Each hook handles one event at a time, and gets it as JSON on standard input.
//! Every scalar field is also in its environment as `XBEAT_FIELD`. A hook must exit with 0. If it exceeds its
//! timeout, all processes of that run are killed. Background processes of a hook that exits in time keep
//! running.
//!
//! `group` and `role` events are level-triggered: see `levels.rs`.
//!
//! The progress of each hook is saved for the next executor.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use agent_api::event::{self, EventKind};
use agent_api::states::Word::Known;
use agent_config::services::{HookSettings, ROLE_EVENT};
use agent_core::{GroupState, Instant};
use agent_kernel::cgroup::{Cgroup, wait_for_exit};
use agent_kernel::clock;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::spawn_local;
use tokio::time::timeout;
use tracing::warn;

use super::levels::{GroupChange, ObservedGroup, Received};
use crate::util::background::{Background, TooManyRuns};
use crate::util::describe;
use crate::util::program::{self, ProgramExit, Running};
use agent_api::executor::protocol::{GroupLevel, Report};

/// Maximum number of queued events per hook. Further events are dropped.
const QUEUE_CAPACITY: usize = 100;
const GROUP_EVENT: &str = "group";

#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error("{}", describe::root_cause(.0))]
    Io(#[from] io::Error),
    #[error("{}", describe::failure_reason(.0))]
    Failed(ProgramExit),
    #[error("it took longer than {0:?}, and was killed")]
    Timeout(Duration),
    #[error("{0} events are queued for it: further ones are dropped")]
    QueueFull(usize),
    #[error(transparent)]
    TooManyRuns(#[from] TooManyRuns),
}

pub(crate) struct Hooks {
    background: Rc<Background>,
    failures: Sender<Report>,
    /// Notified when a hook has made progress, which must be saved.
    changed: Rc<Notify>,
    hooks: Vec<Hook>,
    groups: BTreeMap<String, ObservedGroup>,
    saved: SavedHooks,
    pub(crate) in_maintenance: bool,
}

/// The state that lets the next executor continue, even without an agent.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedHooks {
    hooks: Vec<Progress>,
    /// [`ObservedGroup::valid_for`] by group.
    groups: BTreeMap<String, Option<Duration>>,
}

/// A hook's settings and what it has been run for, shared with its task.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    settings: HookSettings,
    delivered: BTreeMap<String, Received>,
    /// The current run, if it is for a level-triggered event.
    run: Option<Run>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    process: i32,
    cgroup: PathBuf,
    deadline: Instant,
}

struct Hook {
    progress: Rc<RefCell<Progress>>,
    /// The state of each group that the hook will have received once its queue is empty.
    queued: BTreeMap<String, Received>,
    jobs: Sender<Job>,
    failures: Sender<Report>,
    /// Set if an event was dropped since the queue was last empty.
    has_overflowed: bool,
}

#[derive(Clone)]
struct Event {
    kind: String,
    fields: Value,
}

struct Job {
    event: Event,
    /// For a level-triggered event: its group, and what the hook then has received.
    outcome: Option<(String, Received)>,
}

impl Hooks {
    pub(crate) fn new(background: Rc<Background>, failures: Sender<Report>, changed: Rc<Notify>) -> Self {
        Self {
            background,
            failures,
            changed,
            hooks: Vec::new(),
            groups: BTreeMap::new(),
            saved: SavedHooks::default(),
            in_maintenance: false,
        }
    }

    /// Continues from the state of the previous executor.
    pub(crate) fn restore(&mut self, saved: SavedHooks, now: Instant) {
        self.hooks = saved.hooks.iter().map(|progress| self.spawn(progress.clone())).collect();
        for (name, valid_for) in &saved.groups {
            self.groups.insert(name.clone(), ObservedGroup::new(*valid_for, now));
        }
        self.saved = saved;
    }

    /// Returns the state for the next executor, if it has changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<&SavedHooks> {
        let hooks = self.hooks.iter().map(|hook| hook.progress.borrow());
        let state = SavedHooks {
            hooks: hooks.filter(|hook| hook.settings.follows_groups()).map(|hook| hook.clone()).collect(),
            groups: self.groups.iter().map(|(name, group)| (name.clone(), group.valid_for)).collect(),
        };
        let before = std::mem::replace(&mut self.saved, state);
        (before != self.saved).then_some(&self.saved)
    }

    pub(crate) fn reports(&self) -> Vec<Report> {
        self.background.reports()
    }

    /// Applies a new configuration. Removed hooks still handle their queued events.
    pub(crate) fn configure(&mut self, settings: Vec<HookSettings>) {
        if !settings.iter().any(HookSettings::follows_groups) {
            self.groups.clear();
        }
        let mut before = std::mem::take(&mut self.hooks);
        for settings in settings {
            let hook = match before.iter().position(|hook| hook.is_same(&settings)) {
                Some(index) => {
                    let hook = before.remove(index);
                    hook.progress.borrow_mut().settings = settings;
                    hook
                }
                None => self.spawn(Progress { settings, delivered: BTreeMap::new(), run: None }),
            };
            self.hooks.push(hook);
        }
    }

    fn spawn(&self, progress: Progress) -> Hook {
        let (jobs, waiting) = mpsc::channel(QUEUE_CAPACITY);
        let queued = progress.delivered.clone();
        let progress = Rc::new(RefCell::new(progress));
        let worker = Worker {
            progress: Rc::clone(&progress),
            background: Rc::clone(&self.background),
            failures: self.failures.clone(),
            changed: Rc::clone(&self.changed),
        };
        spawn_local(worker.run(waiting));
        Hook { progress, queued, jobs, failures: self.failures.clone(), has_overflowed: false }
    }

    pub(crate) fn agent_connected(&mut self) {
        self.groups.values_mut().for_each(ObservedGroup::agent_connected);
    }

    pub(crate) fn set_levels(&mut self, mut levels: BTreeMap<String, GroupLevel>, now: Instant) {
        // A group that the agent no longer knows is stopped.
        let removed = GroupLevel { at: now, valid_for: Some(Duration::ZERO), ..GroupLevel::default() };
        for name in self.groups.keys() {
            levels.entry(name.clone()).or_insert_with(|| removed.clone());
        }
        for (name, level) in levels {
            self.groups.entry(name).or_insert_with(|| ObservedGroup::new(None, now)).observe(level, now);
        }
    }

    /// Passes an event of the agent to the hooks.
    pub(crate) fn dispatch(&mut self, kind: String, fields: Value) {
        let event = Event { kind, fields };
        let change = event.group_change();
        // In maintenance, a holder whose agent is stopped keeps its group.
        if self.in_maintenance && change.as_ref().is_some_and(|(_, change)| change.is_only_holder_loss()) {
            return;
        }
        if let Some((name, change)) = &change
            && let Some(group) = self.groups.get_mut(*name)
        {
            group.observe_event(change, clock::now());
        }
        for hook in self.hooks.iter_mut().filter(|hook| hook.handles(&event.kind)) {
            let Some((name, change)) = &change else {
                hook.queue(event.clone(), None);
                continue;
            };
            let mut received = hook.received(name);
            if let Some(from) = received.accept(change) {
                hook.queue(event.with_from(from), Some(((*name).to_owned(), received)));
            }
        }
    }

    /// Queues the events that bring each hook to the groups' true states, and returns the next deadline.
    /// `checks_pass` returns the result of a group's `require` checks.
    pub(crate) fn reconcile(&mut self, checks_pass: impl Fn(&str) -> Option<bool>, now: Instant) -> Instant {
        let mut deadline = Instant::NEVER;
        for (name, group) in &mut self.groups {
            deadline = deadline.min(group.advance(now));
            for hook in &mut self.hooks {
                if hook.handles(GROUP_EVENT) {
                    hook.reconcile_state(name, group, now);
                }
                if hook.handles(ROLE_EVENT) {
                    hook.reconcile_role(name, group, checks_pass(name), now);
                }
            }
        }
        deadline
    }
}

impl Hook {
    fn handles(&self, kind: &str) -> bool {
        self.progress.borrow().settings.handles(kind)
    }

    /// Returns whether `settings` describe this hook, perhaps with another timeout.
    fn is_same(&self, settings: &HookSettings) -> bool {
        let own = &self.progress.borrow().settings;
        *own == HookSettings { timeout: own.timeout, ..settings.clone() }
    }

    fn received(&self, group: &str) -> Received {
        self.queued.get(group).cloned().unwrap_or_default()
    }

    fn reconcile_state(&mut self, name: &str, group: &ObservedGroup, now: Instant) {
        let mut received = self.received(name);
        if received.initialize(group) {
            self.progress.borrow_mut().delivered.insert(name.to_owned(), received.clone());
            self.queued.insert(name.to_owned(), received);
        } else if let Some(GroupChange { at, from, to, holder, epoch }) = received.reconcile(group, now) {
            let kind =
                EventKind::Group { group: name.to_owned(), from: Known(from), to: Known(to), holder, epoch };
            let event = Event { kind: GROUP_EVENT.to_owned(), fields: json!(event::Event::at(at, kind)) };
            self.queue(event, Some((name.to_owned(), received)));
        }
    }

    fn reconcile_role(&mut self, name: &str, group: &ObservedGroup, checks_pass: Option<bool>, now: Instant) {
        let mut received = self.received(name);
        let from = received.role;
        received.role = group.next_role(from, checks_pass, now);
        if received.role != from {
            let fields = json!({
                "t_ns": now.0, "time": event::wall_time(now), "event": ROLE_EVENT,
                "group": name, "from": from, "to": received.role,
            });
            self.queue(Event { kind: ROLE_EVENT.to_owned(), fields }, Some((name.to_owned(), received)));
        }
    }

    /// Queues an event. If it is dropped, its outcome is not recorded, so that the hook catches up later.
    fn queue(&mut self, event: Event, outcome: Option<(String, Received)>) {
        self.has_overflowed &= self.jobs.capacity() < QUEUE_CAPACITY;
        if self.jobs.try_send(Job { event, outcome: outcome.clone() }).is_ok() {
            self.queued.extend(outcome);
        } else if !self.has_overflowed {
            self.has_overflowed = true;
            report_failure(
                &self.progress.borrow().settings,
                &HookError::QueueFull(QUEUE_CAPACITY),
                &self.failures,
            );
        }
    }
}

impl Event {
    /// Parses a `group` event into the group's name and its change.
    fn group_change(&self) -> Option<(&str, GroupChange)> {
        let name = self.fields.get("group").filter(|_| self.kind == GROUP_EVENT)?.as_str()?;
        Some((name, GroupChange::deserialize(&self.fields).ok()?))
    }

    fn with_from(&self, from: GroupState) -> Self {
        let mut event = self.clone();
        if let Some(field) = event.fields.get_mut("from") {
            *field = json!(from);
        }
        event
    }
}

fn report_failure(hook: &HookSettings, error: &HookError, failures: &Sender<Report>) {
    let run = hook.run.display().to_string();
    let failure = error.to_string();
    warn!("hook {run}: {failure}");
    // If the queue to the daemon is full, the failure is only logged.
    let _ = failures.try_send(Report::Hook { run, failure });
}

/// The task that runs one hook.
struct Worker {
    progress: Rc<RefCell<Progress>>,
    background: Rc<Background>,
    failures: Sender<Report>,
    changed: Rc<Notify>,
}

impl Worker {
    async fn run(self, mut jobs: Receiver<Job>) {
        let result = self.wait_for_earlier_run().await;
        self.finish(None, result);
        while let Some(job) = jobs.recv().await {
            let settings = self.progress.borrow().settings.clone();
            let name = settings.run.display().to_string();
            let cgroup = self.background.next_cgroup(&name);
            let result = match timeout(settings.timeout, self.handle(&settings, &cgroup, &job)).await {
                Ok(handled) => {
                    let detached = self.background.detach(&name, cgroup);
                    handled.and(detached.map_err(HookError::from))
                }
                Err(_) => {
                    self.background.kill(&name, cgroup);
                    Err(HookError::Timeout(settings.timeout))
                }
            };
            self.finish(job.outcome, result);
        }
    }

    /// Waits for the run that the previous executor has started, so that a stop cannot overtake a start.
    async fn wait_for_earlier_run(&self) -> Result<(), HookError> {
        let Progress { settings, run: Some(run), .. } = self.progress.borrow().clone() else { return Ok(()) };
        let cgroup = Cgroup::from_directory(run.cgroup);
        let process = Pid::from_raw(run.process);
        // The PID may have been reused.
        if !cgroup.processes()?.contains(&process) {
            return Ok(());
        }
        let Ok(exited) = timeout(run.deadline.since(clock::now()), wait_for_exit(process)).await else {
            cgroup.kill();
            return Err(HookError::Timeout(settings.timeout));
        };
        Ok(exited?)
    }

    async fn handle(&self, settings: &HookSettings, cgroup: &Cgroup, job: &Job) -> Result<(), HookError> {
        let deadline = clock::now().after(settings.timeout);
        let mut command = program::user_command(&settings.run, &settings.arguments);
        command.envs(environment(&job.event)).stdin(program::input(&format!("{}\n", job.event.fields))?);
        cgroup.attach(&mut command);
        let command = program::as_user(command, settings.user.clone()).await?;
        let running = Running::start(command).await?;
        // The run outlives this executor, so the event counts as delivered from here.
        if job.outcome.is_some() {
            let run = running.group().zip(cgroup.directory()).map(|(process, cgroup)| Run {
                process: process.as_raw(),
                cgroup: cgroup.to_owned(),
                deadline,
            });
            self.record(job.outcome.clone(), run);
        }
        let exit = running.wait().await?;
        if exit.code == Some(0) { Ok(()) } else { Err(HookError::Failed(exit)) }
    }

    /// Ends a run. One that has failed is not repeated.
    fn finish(&self, outcome: Option<(String, Received)>, result: Result<(), HookError>) {
        self.record(outcome, None);
        if let Err(error) = result {
            report_failure(&self.progress.borrow().settings, &error, &self.failures);
        }
    }

    fn record(&self, outcome: Option<(String, Received)>, run: Option<Run>) {
        let mut progress = self.progress.borrow_mut();
        progress.delivered.extend(outcome);
        progress.run = run;
        self.changed.notify_one();
    }
}

fn environment(event: &Event) -> impl Iterator<Item = (String, String)> {
    let fields = event.fields.as_object().into_iter().flatten().filter_map(|(name, value)| {
        let value = match value {
            Value::String(text) => text.replace('\0', ""),
            Value::Bool(_) | Value::Number(_) => value.to_string(),
            Value::Null => String::new(),
            Value::Array(_) | Value::Object(_) => return None,
        };
        Some((format!("XBEAT_{}", name.to_uppercase()), value))
    });
    fields.chain([("XBEAT_EVENT".to_owned(), event.kind.clone())])
}

#[cfg(test)]
#[path = "hooks_tests.rs"]
mod tests;
