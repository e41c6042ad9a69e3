//! Runs hooks: user programs that are started on events.
//!
//! Hooks are asynchronous. Each hook handles one event at a time, and gets it as JSON on standard input.
//! Every scalar field is also in its environment as `XBEAT_FIELD`. A hook must exit with 0. If it exceeds its
//! timeout, all processes of that run are killed. Background processes of a hook that exits in time keep
//! running.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::HookSettings;
use agent_kernel::cgroup::Cgroup;
use serde_json::Value;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::spawn_local;
use tracing::warn;

use crate::util::background::{Background, TooManyRuns};
use crate::util::describe;
use crate::util::program::{self, ProgramExit, Running};
use agent_api::executor::protocol::Report;

/// Maximum number of queued events per hook. Further events are dropped.
const QUEUE_CAPACITY: usize = 100;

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
    hooks: Vec<Hook>,
}

struct Hook {
    settings: HookSettings,
    events: Sender<Rc<Event>>,
    /// Set if an event was dropped since the queue was last empty.
    has_overflowed: bool,
}

struct Event {
    kind: String,
    fields: Value,
}

impl Hooks {
    pub(crate) const fn new(background: Rc<Background>, failures: Sender<Report>) -> Self {
        Self { background, failures, hooks: Vec::new() }
    }

    pub(crate) fn reports(&self) -> Vec<Report> {
        self.background.reports()
    }

    /// Applies a new configuration. Removed hooks still handle their queued events.
    pub(crate) fn configure(&mut self, settings: Vec<HookSettings>) {
        let mut before = std::mem::take(&mut self.hooks);
        for settings in settings {
            let known = before.iter().position(|hook| hook.settings == settings);
            let hook = known.map(|index| before.swap_remove(index)).unwrap_or_else(|| self.spawn(settings));
            self.hooks.push(hook);
        }
    }

    fn spawn(&mut self, settings: HookSettings) -> Hook {
        let (events, waiting) = mpsc::channel(QUEUE_CAPACITY);
        spawn_local(process_events(
            settings.clone(),
            Rc::clone(&self.background),
            waiting,
            self.failures.clone(),
        ));
        Hook { settings, events, has_overflowed: false }
    }

    pub(crate) fn dispatch(&mut self, kind: String, fields: Value) {
        let event = Rc::new(Event { kind, fields });
        for hook in self.hooks.iter_mut().filter(|hook| hook.handles(&event.kind)) {
            hook.has_overflowed &= hook.events.capacity() < QUEUE_CAPACITY;
            if hook.events.try_send(Rc::clone(&event)).is_err() && !hook.has_overflowed {
                hook.has_overflowed = true;
                report_failure(&hook.settings, &HookError::QueueFull(QUEUE_CAPACITY), &self.failures);
            }
        }
    }
}

impl Hook {
    /// Returns whether the hook is subscribed to events of this kind. An empty list means all kinds.
    fn handles(&self, kind: &str) -> bool {
        self.settings.on.is_empty() || self.settings.on.iter().any(|wanted| wanted == kind)
    }
}

fn report_failure(hook: &HookSettings, error: &HookError, failures: &Sender<Report>) {
    let run = hook.run.display().to_string();
    let failure = error.to_string();
    warn!("hook {run}: {failure}");
    // If the queue to the daemon is full, the failure is only logged.
    let _ = failures.try_send(Report::Hook { run, failure });
}

async fn process_events(
    settings: HookSettings,
    background: Rc<Background>,
    mut events: Receiver<Rc<Event>>,
    failures: Sender<Report>,
) {
    let name = settings.run.display().to_string();
    while let Some(event) = events.recv().await {
        let cgroup = background.next_cgroup(&name);
        let result = match tokio::time::timeout(settings.timeout, handle(&settings, &cgroup, &event)).await {
            Ok(handled) => {
                let detached = background.detach(&name, cgroup);
                handled.and(detached.map_err(HookError::from))
            }
            Err(_) => {
                background.kill(&name, cgroup);
                Err(HookError::Timeout(settings.timeout))
            }
        };
        if let Err(error) = result {
            report_failure(&settings, &error, &failures);
        }
    }
}

async fn handle(settings: &HookSettings, cgroup: &Cgroup, event: &Event) -> Result<(), HookError> {
    let mut command = program::user_command(&settings.run, &settings.arguments);
    command.envs(environment(event)).stdin(program::input(&format!("{}\n", event.fields))?);
    cgroup.attach(&mut command);
    let command = program::as_user(command, settings.user.clone()).await?;
    let exit = Running::start(command).await?.wait().await?;
    if exit.code == Some(0) { Ok(()) } else { Err(HookError::Failed(exit)) }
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
