//! Collects the output of `xbeat events --follow --json` for one agent.
//!
//! Times are the agent's (`t_ns`, CLOCK_MONOTONIC): when an event happened, not when it was read.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::clock;

#[derive(Debug)]
pub struct Events {
    name: String,
    child: Child,
    received: Arc<Mutex<Received>>,
}

#[derive(Debug, Default)]
struct Received {
    events: Vec<Event>,
    malformed: Vec<String>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Event {
    pub at_ns: u64,
    pub value: Value,
}

impl Events {
    pub(crate) fn follow(mut command: Command, name: &str) -> Result<Self> {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot run xbeat events")?;
        let received = Arc::<Mutex<Received>>::default();
        if let Some(stdout) = child.stdout.take() {
            let received = Arc::clone(&received);
            thread::Builder::new().name("events".into()).spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    received.lock().unwrap_or_else(PoisonError::into_inner).push_line(line);
                }
            })?;
        }
        Ok(Self { name: name.to_owned(), child, received })
    }

    /// Checks that the stream is still connected, so that no event was missed.
    pub fn expect_connected(&mut self) -> Result<()> {
        let ended = self.child.try_wait().context("cannot wait for xbeat events")?;
        ensure!(ended.is_none(), "the event stream of {} has ended: {ended:?}", self.name);
        Ok(())
    }

    pub fn since(&self, from_ns: u64) -> Vec<Event> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        received.events.iter().filter(|event| event.at_ns >= from_ns).cloned().collect()
    }

    /// Returns the lines that are not an object with `t_ns` and `event`.
    pub fn malformed(&self) -> Vec<String> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).malformed.clone()
    }

    pub fn find(&self, from_ns: u64, fields: &[(&str, &str)]) -> Option<Event> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        received.events.iter().find(|event| event.at_ns >= from_ns && event.has(fields)).cloned()
    }

    pub fn wait(&self, from_ns: u64, fields: &[(&str, &str)], timeout: Duration) -> Result<Event> {
        clock::wait_for(&format!("{fields:?} of {}", self.name), timeout, || Ok(self.find(from_ns, fields)))
    }
}

impl Event {
    pub fn has(&self, fields: &[(&str, &str)]) -> bool {
        fields.iter().all(|(key, wanted)| self.text(key) == Some(wanted))
    }

    pub fn text(&self, key: &str) -> Option<&str> {
        self.value.get(key)?.as_str()
    }
}

impl Received {
    fn push_line(&mut self, line: String) {
        let parsed = serde_json::from_str::<Value>(&line).ok().and_then(|value| {
            let at_ns = value.get("t_ns")?.as_u64()?;
            value.get("event")?.as_str()?;
            Some(Event { at_ns, value })
        });
        match parsed {
            Some(event) => self.events.push(event),
            None => self.malformed.push(line),
        }
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        // The command may have exited with its agent already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
