//! `xbeat switchover`, `xbeat standby` and `xbeat takeover`: switch groups over, and wait until their connections have
//! drained.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::request::Request;
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, Status};
use agent_core::{GroupState, Instant, Refusal};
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

    /// With `keeps`, the standby lasts across restarts.
    pub(crate) fn standby(&self, mode: DrainMode, keeps: bool) -> Result<Exit, Failure> {
        outage_warning::before_standby(self.config, self.socket.map(Path::to_owned), self.group.as_deref())?;
        let before = self.status()?;
        self.execute(&Request::Standby { group: self.group.clone(), origin: None })?;
        if keeps {
            self.execute(&Request::KeepStandby { group: self.group.clone() })?;
        }
        self.finish_drains(mode)?;
        self.report_moves(&before)?;
        self.report(if keeps {
            "on standby on this node, also after a restart"
        } else {
            "on standby on this node"
        })
    }

    pub(crate) fn end_standby(&self) -> Result<Exit, Failure> {
        self.execute(&Request::EndStandby { group: self.group.clone() })?;
        self.report("off standby on this node")
    }

    pub(crate) fn takeover(&self, mode: DrainMode) -> Result<Exit, Failure> {
        let before = self.status()?;
        outage_warning::before_takeover(&before, self.group.as_deref(), &before.node)?;
        self.execute(&Request::Takeover { group: self.group.clone(), origin: None })?;
        if self.selected(&before).any(|group| group.standby_kept) {
            self.execute(&Request::EndStandby { group: self.group.clone() })?;
        }
        self.finish_drains(mode)?;
        self.report("served here")
    }

    /// Moves the groups once: to the node `to`, or from this node to the best successor of each.
    pub(crate) fn switch_over(&self, to: Option<&str>, mode: DrainMode) -> Result<Exit, Failure> {
        let before = self.status()?;
        if to == Some(&before.node) {
            return self.takeover(mode);
        }
        let moves = planned_moves(&before, self.group.as_deref(), to)?;
        if moves.is_empty() {
            print::out("no group has to move\n")?;
        }
        moves.iter().try_for_each(|(group, to)| outage_warning::before_takeover(&before, Some(group), to))?;
        let outcomes = moves.iter().map(|(group, to)| {
            self.execute(&Request::Switchover {
                group: (*group).to_owned(),
                to: (*to).to_owned(),
                origin: None,
            })
        });
        let outcome = outcomes.fold(Ok(()), Result::and);
        self.finish_drains(mode)?;
        self.report_moves(&before)?;
        outcome.map(|()| Exit::Done)
    }

    fn execute(&self, request: &Request) -> Result<(), Failure> {
        client::execute(self.config, self.socket.map(Path::to_owned), request)
    }

    fn finish_drains(&self, mode: DrainMode) -> Result<(), Failure> {
        if mode == DrainMode::End {
            self.execute(&Request::EndDrain { group: self.group.clone() })?;
        }
        if mode == DrainMode::Background { Ok(()) } else { self.wait_for_drains() }
    }

    /// Prints where the groups have gone since `before`.
    fn report_moves(&self, before: &Status) -> Result<(), Failure> {
        let Ok(now) = self.status() else { return Ok(()) };
        for GroupStatus { name, holder, .. } in self.selected(&now) {
            let from = before.find_group(name).and_then(|group| group.holder.as_ref());
            if let Some((from, to)) = from.zip(holder.as_ref()).filter(|(from, to)| from != to) {
                print::out(&format!("{name} moved from {from} to {to}\n"))?;
            }
        }
        Ok(())
    }

    fn report(&self, state: &str) -> Result<Exit, Failure> {
        let subject =
            self.group.as_ref().map_or_else(|| "every group".to_owned(), |group| format!("group {group}"));
        print::out(&format!("{subject} is {state}\n"))?;
        Ok(Exit::Done)
    }

    /// Shows the remaining connections until the drains have ended, and then their outcomes.
    pub(crate) fn wait_for_drains(&self) -> Result<(), Failure> {
        let mut shown = BTreeMap::new();
        loop {
            let status = match self.status() {
                Ok(status) => status,
                // The switchover has succeeded, and nothing is known to drain.
                Err(_) if shown.is_empty() => return Ok(()),
                Err(failure) => return Err(failure),
            };
            let elapsed = clock::now().since(self.began);
            for GroupStatus { name, drain, .. } in self.selected(&status) {
                let recent = drain.as_ref().filter(|drain| drain.ended.is_none_or(|ended| ended <= elapsed));
                let Some(line) = recent.map(|drain| drain.summary(name) + "\n") else { continue };
                if shown.insert(name.clone(), line.clone()).as_ref() != Some(&line) {
                    print::err(&line);
                }
            }
            if !self.selected(&status).any(|group| shown.contains_key(&group.name) && is_unfinished(group)) {
                return Ok(());
            }
            park_timeout(POLL_INTERVAL);
        }
    }

    fn status(&self) -> Result<Box<Status>, Failure> {
        Agent::connect(self.config, self.socket.map(Path::to_owned))?.status()
    }

    fn selected<'s>(&self, status: &'s Status) -> impl Iterator<Item = &'s GroupStatus> {
        status.groups.iter().filter(|group| self.group.as_ref().is_none_or(|only| *only == group.name))
    }
}

/// Returns each group that `xbeat switchover` moves, with its successor. Nothing moves unless all can.
fn planned_moves<'a>(
    status: &'a Status,
    only: Option<&str>,
    to: Option<&'a str>,
) -> Result<Vec<(&'a str, &'a str)>, Failure> {
    status.require_supported()?;
    let refuse = |text: String| Err(Failure::new(Exit::Failed, text));
    let is_here = |group: &GroupStatus| group.holder.as_ref() == Some(&status.node);
    let groups: Vec<&GroupStatus> = match only.map(|name| (name, status.find_group(name))) {
        None => status.groups.iter().filter(|group| is_here(group)).collect(),
        Some((_, Some(group))) if is_here(group) || to.is_some() => vec![group],
        Some((name, Some(GroupStatus { holder: Some(holder), .. }))) => {
            return refuse(format!("{holder} has {name}: run `xbeat switchover {name}` there"));
        }
        Some((name, Some(_))) => return refuse(format!("{name} has no holder: see `xbeat status`")),
        Some((name, None)) => {
            let names = Vec::from_iter(status.groups.iter().map(|group| group.name.as_str()));
            return refuse(format!("there is no group {name} (there are: {})", names.join(", ")));
        }
    };
    let mut moves = Vec::new();
    for group @ GroupStatus { name, standby, .. } in
        groups.into_iter().filter(|group| group.holder.as_deref() != to || to.is_none())
    {
        let Some(successor) = to.or_else(|| group.successors().next()) else {
            return refuse(format!("{name} stays here: {}", Refusal::NoTarget.text()));
        };
        if standby.iter().any(|node| node == successor) {
            return refuse(format!(
                "{successor} is only a last resort for {name}: to move it anyway, run `xbeat takeover {name}` there"
            ));
        }
        moves.push((name.as_str(), successor));
    }
    Ok(moves)
}

/// Returns whether a drain runs, or the virtual IPs that it has used are still here.
fn is_unfinished(group: &GroupStatus) -> bool {
    group.state == Known(GroupState::Stopping) || group.drain.as_ref().is_some_and(|drain| drain.is_running())
}
