//! Keeps the most recent events in memory, and broadcasts new ones to `xbeat events --follow` clients.
//!
//! Both buffers are bounded. A slow follower misses the oldest events, and is notified of how many. The
//! archive on disk survives a restart.

use std::collections::VecDeque;
use std::path::Path;

use agent_api::event::Event;
use agent_core::Instant;
use tokio::sync::broadcast;
use tracing::warn;

use crate::control::events::archive::{Archive, EventLine};
use crate::control::events::disk_check::DiskHealth;

pub(in crate::control) const HISTORY_CAPACITY: usize = 2048;
/// Maximum number of events queued for one follower.
const BACKLOG: usize = 1024;

pub(in crate::control) struct History {
    past: VecDeque<EventLine>,
    /// `None` if its thread could not be started.
    archive: Option<Archive>,
    followers: broadcast::Sender<EventLine>,
    disk: DiskHealth,
}

impl History {
    /// Opens the history, starting from `past`, the events of previous agent processes.
    pub(in crate::control) fn open(directory: &Path, past: Vec<EventLine>) -> Self {
        let mut past = VecDeque::from(past);
        past.drain(..past.len().saturating_sub(HISTORY_CAPACITY));
        let disk = DiskHealth::default();
        let archive = Archive::open(directory, disk.clone())
            .inspect_err(|error| warn!("events will not be written to disk: {error}"));
        Self { past, archive: archive.ok(), followers: broadcast::Sender::new(BACKLOG), disk }
    }

    /// Returns why the state directory is not writable, if it is not.
    pub(in crate::control) fn disk_failure(&self, now: Instant) -> Option<String> {
        self.disk.failure(now)
    }

    pub(in crate::control) fn add(&mut self, event: &Event) {
        let line: EventLine = event.to_json().into();
        if let Some(archive) = &self.archive {
            archive.add(&line);
        }
        if self.past.len() == HISTORY_CAPACITY {
            self.past.pop_front();
        }
        self.past.push_back(EventLine::clone(&line));
        // Fails if there are no followers.
        let _ = self.followers.send(line);
    }

    /// Returns the last `count` events, or all of them.
    pub(in crate::control) fn past(&self, count: Option<u32>) -> Vec<EventLine> {
        let count = count.map_or(usize::MAX, |count| count as usize);
        self.past.iter().skip(self.past.len().saturating_sub(count)).cloned().collect()
    }

    pub(in crate::control) fn follow(&self) -> broadcast::Receiver<EventLine> {
        self.followers.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_api::event::EventKind;
    use tokio::sync::broadcast::error::TryRecvError;

    fn fill(history: &mut History, count: usize) {
        (0..count as u64)
            .for_each(|t_ns| history.add(&Event::at(Instant(t_ns), EventKind::agent("started"))));
    }

    #[test]
    fn the_newest_events_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let mut history = History::open(directory.path(), Vec::new());
        fill(&mut history, HISTORY_CAPACITY + 10);
        assert_eq!(history.past(None).len(), HISTORY_CAPACITY);
        assert!(history.past(None)[0].contains("\"t_ns\":10,"));
        assert_eq!((history.past(Some(3)).len(), history.past(Some(0)).len()), (3, 0));
    }

    #[test]
    fn subscribers_are_notified_of_dropped_events() {
        let directory = tempfile::tempdir().unwrap();
        let mut history = History::open(directory.path(), Vec::new());
        let mut slow = history.follow();
        fill(&mut history, BACKLOG + 5);
        assert_eq!(slow.try_recv(), Err(TryRecvError::Lagged(5)));
        assert!(slow.try_recv().unwrap().contains("\"t_ns\":5,"));
    }
}
