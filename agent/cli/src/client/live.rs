//! Feeds `xbeat top` with periodic status updates and live events. Two threads fetch them until the process
//! exits, and reconnect if the agent goes away.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, park_timeout};
use std::time::Duration;

use agent_api::event::Event;
use agent_api::status::Status;

use crate::client::Agent;
use crate::print::Failure;

/// Delay between attempts to subscribe to the agent's events.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Number of past events that are fetched at the start.
const INITIAL_EVENTS: u32 = 50;
/// Maximum number of queued updates. The threads block when the queue is full.
const QUEUE_CAPACITY: usize = 64;

#[derive(Debug)]
pub enum Update {
    Status(Box<Status>),
    NoAnswer(String),
    /// An event, formatted for display.
    Event(String),
}

/// Starts the threads that poll the status at `interval` and follow the events.
pub fn watch(
    config: &Path,
    socket: Option<PathBuf>,
    interval: Duration,
) -> Result<Receiver<Update>, Failure> {
    let mut agent = Agent::connect(config, socket)?;
    let first = agent.status()?;
    let (updates, receiver) = mpsc::sync_channel(QUEUE_CAPACITY);
    // Cannot fail: the queue is empty, and the receiver is alive.
    let _ = updates.send(Update::Status(first));
    let path = agent.path.clone();
    let events = updates.clone();
    thread::spawn(move || poll_status(&agent.path, interval, &updates));
    thread::spawn(move || follow_events(&path, &events));
    Ok(receiver)
}

fn connect(path: &Path) -> Result<Agent, Failure> {
    Agent::connect(Path::new(""), Some(path.to_owned()))
}

fn poll_status(path: &Path, interval: Duration, updates: &SyncSender<Update>) {
    loop {
        park_timeout(interval);
        let status = connect(path).and_then(|mut agent| agent.status());
        let update = status.map_or_else(|failure| Update::NoAnswer(failure.text.into()), Update::Status);
        if updates.send(update).is_err() {
            return;
        }
    }
}

fn follow_events(path: &Path, updates: &SyncSender<Update>) {
    let mut past = INITIAL_EVENTS;
    loop {
        if let Ok(mut agent) = connect(path)
            && agent.request_events(true, Some(past)).is_ok()
        {
            // After a reconnect, fetch only new events.
            past = 0;
            while let Ok(Some(line)) = agent.read_line() {
                if format_event(&line).is_some_and(|text| updates.send(Update::Event(text)).is_err()) {
                    return;
                }
            }
        }
        park_timeout(RECONNECT_DELAY);
    }
}

/// Returns `None` for an event that is too detailed for `top`.
pub(crate) fn format_event(line: &str) -> Option<String> {
    let Ok(event) = serde_json::from_str::<Event>(line) else { return Some(line.trim_end().to_owned()) };
    Some(format!("{} {}", event.time.strftime("%T%.3f"), event.to_brief_text()?))
}
