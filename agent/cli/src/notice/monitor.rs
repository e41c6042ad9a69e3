//! Polls the agent, and queues and delivers notifications. The incident state and the queues are kept in a
//! state file, because this process restarts with the executor.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread::{self, park_timeout};
use std::time::Duration;

use agent_api::event::wall_time;
use agent_api::notifications::DeliveryStatus;
use agent_api::request::Request;
use agent_api::status::Status;
use agent_api::transitions::GroupTransition;
use agent_config::files;
use agent_config::services::NotificationSettings;
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_kernel::clock;
use agent_kernel::time_scale::scaled;
use agent_services::sidecars::delivery::DeliveryError;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::incident::{Incident, Observation};
use super::notification::Notification;
use super::observe::{self, RESUMED};
use super::outbox::Outbox;
use crate::client::{self, Agent, clients, why};
use crate::print::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// An agent that has just started may not have received heartbeats from all peers yet.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// Time after a failover during which the agent may still learn details of it, or of earlier ones.
const DETAILS_WINDOW: Duration = Duration::from_secs(60);
const FILE: &str = "notices.json";
const LOCK: &str = "notices.lock";
/// Read limit in bytes, far above the size of full queues for all receivers.
const FILE_MAX: u64 = 64 * 1024 * 1024;

/// The contents of `notices.json`.
#[derive(Serialize, Deserialize)]
struct PersistentState {
    /// The incident that all nodes observe.
    cluster: Incident,
    /// The incident for this node's local alarms.
    own: Incident,
    outbox: Outbox,
}

pub(super) struct Monitor {
    config: PathBuf,
    socket: Option<PathBuf>,
    settings: Settings,
    /// The start time of the agent process that `settings` belongs to.
    agent_started_ns: u64,
    state: PersistentState,
    /// The text that was last written to the state file.
    saved: String,
    /// The latest transition of each group, and the agent's whole history at that time.
    transitions: (Vec<Option<GroupTransition>>, Vec<GroupTransition>),
    /// The time at which the latest transition of a group last changed.
    changed_at: Instant,
    /// The notification that is being delivered to each receiver.
    sending: BTreeMap<String, (Notification, Receiver<Result<(), DeliveryError>>)>,
    /// The delivery state that was last reported to the agent, by receiver.
    reported: BTreeMap<String, DeliveryStatus>,
    /// An error about the state file that has yet to be reported.
    state_error: Option<String>,
    _lock: Option<File>,
}

impl Monitor {
    pub(super) fn new(config: &Path, socket: Option<PathBuf>) -> Result<Self, Failure> {
        let settings = load_settings(config, socket.as_ref())?;
        let directory = &settings.runtime.state_dir;
        let lock = lock(&directory.join(LOCK))?;
        let now = wall_time(clock::now());
        let (kept, state_error) = match load_state(&directory.join(FILE)) {
            Ok(state) => (state, None),
            Err(error) => (None, Some(format!("queued notifications are lost: {error}"))),
        };
        let state = kept.unwrap_or_else(|| PersistentState {
            cluster: Incident::new(now),
            own: Incident::new(now),
            outbox: Outbox::default(),
        });
        let mut monitor = Self {
            config: config.to_owned(),
            socket,
            settings,
            agent_started_ns: 0,
            state,
            saved: String::new(),
            transitions: (Vec::new(), Vec::new()),
            changed_at: clock::now(),
            sending: BTreeMap::new(),
            reported: BTreeMap::new(),
            state_error,
            _lock: lock,
        };
        monitor.state.outbox.configure(&monitor.settings.notifications);
        Ok(monitor)
    }

    /// Runs one iteration, then sleeps for the poll interval.
    pub(super) fn poll(&mut self) {
        let now = wall_time(clock::now());
        match self.fetch_status() {
            Ok(status) => {
                self.detect_agent_restart(&status);
                if is_conclusive(&status) {
                    self.update_incident(
                        &status,
                        &observe::cluster(&status, &self.transitions.1, now),
                        |state| &mut state.cluster,
                    );
                    self.update_incident(&status, &observe::local(&status, now), |state| &mut state.own);
                }
            }
            Err(failure) => {
                let node = self.settings.node_name(self.settings.me);
                let status = observe::unresponsive_status(&self.settings.cluster, node, &failure.text);
                self.update_incident(&status, &observe::local(&status, now), |state| &mut state.own);
            }
        }
        self.deliver(now);
        self.save();
        self.report(now);
        park_timeout(scaled(POLL_INTERVAL));
    }

    fn fetch_status(&mut self) -> Result<Box<Status>, Failure> {
        let socket = || Some(self.settings.control_socket.clone());
        let status = Agent::connect(&self.config, socket())?.status()?;
        let newest: Vec<Option<GroupTransition>> =
            status.groups.iter().map(|group| group.last_transition.clone()).collect();
        if newest != self.transitions.0 {
            self.changed_at = clock::now();
        }
        // The nodes exchange details of a failover for a while.
        if clock::now().since(self.changed_at) < DETAILS_WINDOW {
            self.transitions = (newest, why::fetch_transitions(&self.config, socket(), None)?);
        }
        Ok(status)
    }

    /// Reloads the configuration if the agent has restarted. The new process may have other settings, and
    /// does not know the delivery state.
    fn detect_agent_restart(&mut self, status: &Status) {
        if self.agent_started_ns == status.process.started_ns {
            return;
        }
        self.agent_started_ns = status.process.started_ns;
        self.reported.clear();
        // If the file is invalid, keep the previous settings, as the agent does.
        if let Ok(settings) = load_settings(&self.config, self.socket.as_ref()) {
            self.state.outbox.configure(&settings.notifications);
            self.settings = settings;
        }
    }

    fn update_incident(
        &mut self,
        status: &Status,
        observation: &Observation,
        select: fn(&mut PersistentState) -> &mut Incident,
    ) {
        if let Some(update) = select(&mut self.state).observe(observation) {
            let mut status = status.clone();
            clients::list_missing(&self.config, Some(&self.settings.control_socket), &mut status);
            self.state.outbox.add(&Notification::new(&update, &status, observation.now));
        }
    }

    /// Collects finished deliveries and starts new ones. Each runs in its own thread, so that a slow receiver
    /// does not block the others.
    fn deliver(&mut self, now: Timestamp) {
        let outbox = &mut self.state.outbox;
        self.sending.retain(|title, (notification, result)| {
            let result = match result.try_recv() {
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => Err(DeliveryError::Panicked),
                Ok(result) => result,
            };
            outbox.record_attempt(title, notification, result, now);
            false
        });
        for NotificationSettings { title, to } in &self.settings.notifications {
            if self.sending.contains_key(title) {
                continue;
            }
            let Some(notification) = self.state.outbox.next(title, now) else { continue };
            let (done, result) = mpsc::channel();
            let to = to.clone();
            let sent = notification.clone();
            // A failure to spawn the thread counts as a failed delivery.
            let work = move || drop(done.send(sent.send(&to)));
            if let Err(error) = thread::Builder::new().spawn(work) {
                self.state.outbox.record_attempt(title, &notification, Err(error.into()), now);
            } else {
                self.sending.insert(title.clone(), (notification, result));
            }
        }
    }

    fn save(&mut self) {
        let text = serde_json::to_string(&self.state).unwrap_or_default();
        if text == self.saved {
            return;
        }
        let path = self.settings.runtime.state_dir.join(FILE);
        if let Err(error) = files::replace(&path, &text, 0o600) {
            self.state_error = Some(format!(
                "queued notifications are lost if this process exits: cannot write {}: {error}",
                path.display()
            ));
        }
        self.saved = text;
    }

    /// Reports failed deliveries to the agent. If it does not run, the report is repeated later.
    fn report(&mut self, now: Timestamp) {
        let mut reports = self.state.outbox.report(now);
        if let (Some(state_error), Some(first)) = (&self.state_error, reports.first_mut()) {
            first.failure.get_or_insert_with(|| state_error.clone());
        }
        for report in reports {
            let known = self.reported.get(&report.to);
            let is_known = known.map_or(report.failure.is_none(), |known| {
                (known.waiting, &known.failure) == (report.waiting, &report.failure)
            });
            let request = Request::Notices(report.clone());
            let socket = Some(self.settings.control_socket.clone());
            if is_known {
                continue;
            }
            let result = client::execute(&self.config, socket, &request);
            // An agent with a different configuration refuses the report; do not retry that.
            if !result.is_err_and(|failure| failure.is_agent_gone()) {
                self.reported.insert(report.to.clone(), report);
                self.state_error = None;
            }
        }
    }
}

/// Returns whether the status counts. During startup, shutdown and maintenance, problems are neither reported
/// nor resolved.
fn is_conclusive(status: &Status) -> bool {
    let age = clock::now().since(Instant(status.process.started_ns));
    let is_new = status.process.start_mode != RESUMED && age < scaled(STARTUP_GRACE);
    !is_new && !status.maintenance && !status.leaving
}

/// Reads the state file. Returns `None` if it does not exist.
fn load_state(path: &Path) -> io::Result<Option<PersistentState>> {
    match files::read(path, FILE_MAX) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .map_err(|error| io::Error::other(format!("{} is damaged: {error}", path.display()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!("cannot read {}: {error}", path.display()))),
    }
}

fn load_settings(config: &Path, socket: Option<&PathBuf>) -> Result<Settings, Failure> {
    let (mut settings, _) = agent_config::load(config)?;
    if let Some(socket) = socket {
        settings.control_socket.clone_from(socket);
    }
    Ok(settings)
}

/// Takes the lock that keeps a second process from sending everything twice. Returns `None` if the lock file
/// cannot be opened, as on a read-only disk.
fn lock(path: &Path) -> Result<Option<File>, Failure> {
    let Ok(file) = files::open_lock_file(path) else { return Ok(None) };
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            let text = "the executor already runs a process that sends notifications. To send a test, run `xbeat notice --test`";
            Err(Failure::new(Exit::Failed, text))
        }
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(file)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// An earlier release made the file world-readable, so any user could lock it and block notifications.
    #[test]
    fn other_users_cannot_hold_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(LOCK);
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let other_user = File::open(&path).unwrap();
        other_user.lock().unwrap();
        let held = lock(&path).unwrap();
        assert!(held.is_some());
        assert!(lock(&path).unwrap_err().text.contains("already runs a process that sends notifications"));
    }

    #[test]
    fn a_notification_queued_by_an_earlier_release_is_delivered() {
        const RECEIVER: &str = "http://10.77.0.2:9";
        for (release, text) in test_support::release_samples("notices.json") {
            let mut json: serde_json::Value = serde_json::from_str(&text).unwrap();
            let again_at = serde_json::from_value(json["outbox"][RECEIVER]["again_at"].take()).unwrap();
            let mut state: PersistentState = serde_json::from_str(&text).unwrap();
            let notification = state.outbox.next(RECEIVER, again_at).unwrap();
            let queued = &json["outbox"][RECEIVER]["letters"][0];
            assert_eq!(queued["problems"][0], notification.problems[0], "{release}");
        }
    }
}
