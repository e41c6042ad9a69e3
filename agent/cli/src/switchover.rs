//! `xbeat standby` and `xbeat takeover`: switch groups over, and wait until their connections have drained.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::request::Request;
use agent_api::states::Word::Known;
use agent_api::status::GroupStatus;
use agent_core::{GroupState, Instant};
use agent_kernel::clock;

use crate::client::{self, Agent};
use crate::outage_warning;
use crate::print::{self, Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The treatment of the drains that a switchover begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainMode {
    Wait,
    Background,
    End,
}

impl DrainMode {
    pub(crate) const fn from_flags(no_wait: bool, no_drain: bool) -> Self {
        match (no_wait, no_drain) {
            (_, true) => Self::End,
            (true, false) => Self::Background,
            (false, false) => Self::Wait,
        }
    }
}

/// A switchover of one group, or of all.
pub(crate) struct Switchover<'a> {
    config: &'a Path,
    socket: Option<&'a Path>,
    group: Option<String>,
    began: Instant,
}

impl<'a> Switchover<'a> {
    pub(crate) fn new(config: &'a Path, socket: Option<&'a Path>, group: Option<String>) -> Self {
        Self { config, socket, group, began: clock::now() }
    }

    pub(crate) fn standby(&self, mode: DrainMode) -> Result<Exit, Failure> {
        outage_warning::before_standby(self.config, self.socket.map(Path::to_owned), self.group.as_deref())?;
        self.execute(&Request::Standby { group: self.group.clone(), origin: None })?;
        self.finish(mode, "on standby on this node")
    }

    pub(crate) fn takeover(&self, mode: DrainMode) -> Result<Exit, Failure> {
        outage_warning::before_takeover(self.config, self.socket.map(Path::to_owned), self.group.as_deref())?;
        self.execute(&Request::Takeover { group: self.group.clone(), origin: None })?;
        self.finish(mode, "served here")
    }

    fn execute(&self, request: &Request) -> Result<(), Failure> {
        client::execute(self.config, self.socket.map(Path::to_owned), request)
    }

    fn finish(&self, mode: DrainMode, state: &str) -> Result<Exit, Failure> {
        if mode == DrainMode::End {
            self.execute(&Request::EndDrain { group: self.group.clone() })?;
        }
        if mode != DrainMode::Background {
            self.wait_for_drains()?;
        }
        let subject =
            self.group.as_ref().map_or_else(|| "every group".to_owned(), |group| format!("group {group}"));
        print::out(&format!("{subject} is {state}\n"))?;
        Ok(Exit::Done)
    }

    /// Shows the remaining connections until the drains have ended, and then their outcomes.
    pub(crate) fn wait_for_drains(&self) -> Result<(), Failure> {
        let mut shown = BTreeMap::new();
        loop {
            let groups = match self.groups() {
                Ok(groups) => groups,
                // The switchover has succeeded, and nothing is known to drain.
                Err(_) if shown.is_empty() => return Ok(()),
                Err(failure) => return Err(failure),
            };
            let elapsed = clock::now().since(self.began);
            for GroupStatus { name, drain, .. } in &groups {
                let recent = drain.as_ref().filter(|drain| drain.ended.is_none_or(|ended| ended <= elapsed));
                let Some(line) = recent.map(|drain| drain.summary(name) + "\n") else { continue };
                if shown.insert(name.clone(), line.clone()).as_ref() != Some(&line) {
                    print::err(&line);
                }
            }
            if !groups.iter().any(|group| shown.contains_key(&group.name) && is_unfinished(group)) {
                return Ok(());
            }
            park_timeout(POLL_INTERVAL);
        }
    }

    fn groups(&self) -> Result<Vec<GroupStatus>, Failure> {
        let mut groups = Agent::connect(self.config, self.socket.map(Path::to_owned))?.status()?.groups;
        groups.retain(|group| self.group.as_ref().is_none_or(|only| *only == group.name));
        Ok(groups)
    }
}

/// Returns whether a drain runs, or the virtual IPs that it has used are still here.
fn is_unfinished(group: &GroupStatus) -> bool {
    group.state == Known(GroupState::Stopping) || group.drain.as_ref().is_some_and(|drain| drain.is_running())
}
