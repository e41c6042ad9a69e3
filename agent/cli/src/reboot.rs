//! `xbeat reboot`: reboots this node under a cluster-wide reboot lock, so that only one node reboots at a time.
//!
//! ```text
//! acquire the lock ─▶ check that stopping is safe ─▶ switch over ─▶ keep the lock across the reboot ─▶ reboot
//!        ▲                        │ blocked               │
//!        └────────────────────────┴───────────────────────┘
//! ```
//!
//! If the command ends without a reboot, for any reason, the lock is released and the node may serve its groups
//! again.

mod pending;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::drill::Drill;
use agent_api::request::{RebootStep, Request};
use agent_api::status::{GroupStatus, Status};
use agent_api::transitions::Origin;
use agent_common::Fault;
use agent_kernel::clock;
use clap::Args;

use crate::client::{self, Agent};
use crate::exit_guard::ExitGuard;
use crate::outage_warning;
use crate::print::{self, Exit, Failure};
use pending::PendingReboot;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which an agent that has answered before may be unreachable, since a reload or an upgrade replaces
/// it.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct RebootArgs {
    /// Cancel a pending reboot, and release the reboot lock
    #[arg(long)]
    cancel: bool,
    /// With --cancel: do nothing if the machine is already shutting down
    #[arg(long, requires = "cancel", hide = true)]
    unless_stopping: bool,
    /// With `drain`: reset the connections instead of waiting for them
    #[arg(long, conflicts_with = "cancel")]
    no_drain: bool,
    /// The command that reboots the machine
    #[arg(long, value_name = "COMMAND", default_value = "systemctl reboot", conflicts_with = "cancel")]
    by: String,
}

pub(super) fn reboot(config: &Path, socket: Option<&Path>, args: &RebootArgs) -> Result<Exit, Failure> {
    let agent = Connection { config, socket: socket.map(Path::to_owned) };
    let pending = PendingReboot::for_socket(&client::locate_socket(config, agent.socket.clone())?.0);
    if args.unless_stopping && is_stopping() {
        return Ok(Exit::Done);
    }
    if args.cancel {
        agent.cancel(&pending.cancel()?)?;
        print::out("this node does not reboot\n")?;
        return Ok(Exit::Done);
    }
    let file = pending.acquire()?;
    let guard = ExitGuard::spawn(config, socket, &["reboot", "--cancel", "--unless-stopping"])?;
    agent.wait_for_turn(&file, args.no_drain)?;
    print::out("this node reboots now\n")?;
    let exit_status = Command::new("sh").args(["-c", &args.by]).status();
    guard.disarm();
    if exit_status.as_ref().is_ok_and(std::process::ExitStatus::success) {
        return Ok(Exit::Done);
    }
    agent.cancel(&file)?;
    let why = exit_status.map_or_else(|error| error.to_string(), |status| status.to_string());
    Err(Failure::new(Exit::Failed, format!("`{}` has failed, so this node does not reboot: {why}", args.by)))
}

/// Returns whether systemd is shutting the machine down, which also terminates all commands.
fn is_stopping() -> bool {
    let state = Command::new("systemctl").arg("is-system-running").output();
    state.is_ok_and(|output| output.stdout.starts_with(b"stopping"))
}

struct Connection<'a> {
    config: &'a Path,
    socket: Option<PathBuf>,
}

impl Connection<'_> {
    /// Repeats [`Self::advance`] until this node may reboot.
    fn wait_for_turn(&self, file: &File, ends_drains: bool) -> Result<(), Failure> {
        let first_status = self.status();
        if let Ok(status) = &first_status {
            status.require_supported()?;
            outage_warning::mention_doubts(status, &status.node);
        }
        let mut reported = String::new();
        let mut answered_at = clock::now();
        loop {
            match self.advance(file, ends_drains) {
                Ok(None) => return Ok(()),
                Ok(Some(reason)) => {
                    answered_at = clock::now();
                    if reason != reported {
                        print::err(&format!("waiting: {reason}\n"));
                        reported = reason;
                    }
                }
                Err(failure) => {
                    // An agent that made this command wait supports and permits the reboot.
                    let is_transient =
                        !reported.is_empty() || first_status.is_ok() && failure.is_agent_gone();
                    if !is_transient || clock::now().since(answered_at) > RESTART_TIMEOUT {
                        return Err(failure);
                    }
                }
            }
            park_timeout(POLL_INTERVAL);
        }
    }

    /// Takes the next step towards the reboot, and returns the reason to wait. Returns `None` once the node
    /// may reboot and has announced that. Groups that are put on standby are recorded in `file`.
    fn advance(&self, file: &File, ends_drains: bool) -> Result<Option<String>, Failure> {
        if let Err(failure) = self.step(RebootStep::Request) {
            let status = self.status()?;
            return match status.reboot_lock {
                Some(node) if node == status.node => Ok(Some("too few nodes answer".to_owned())),
                Some(node) => Ok(Some(format!("{node} holds the reboot lock"))),
                // The agent is about to exit.
                None => Err(failure),
            };
        }
        let status = self.status()?;
        if status.stop_warning.is_some() {
            return Ok(status.stop_warning);
        }
        if holds_a_group(&status) {
            let free = status.groups.iter().filter(|group| !is_on_standby(group, &status.node));
            pending::record_groups(file, free.map(|group| &*group.name))?;
            let standby = Request::Standby { group: None, origin: Some(Origin::Reboot) };
            let switchover = client::execute(self.config, self.socket.clone(), &standby);
            return Ok(Some(switchover.err().map_or_else(
                || "its groups are being switched over".to_owned(),
                |failure| failure.text.into(),
            )));
        }
        if ends_drains {
            client::execute(self.config, self.socket.clone(), &Request::EndDrain { group: None })?;
        }
        if let Some(drain) = status.groups.iter().find_map(|group| own_drain(group, &status.node)) {
            return Ok(Some(drain));
        }
        Ok(self.step(RebootStep::Begin).err().map(|failure| failure.text.into()))
    }

    /// Releases the reboot lock, and ends the standby of the groups in `file`. They stay where they are, but
    /// may fail back.
    fn cancel(&self, file: &File) -> Result<(), Failure> {
        self.step(RebootStep::Cancel)?;
        let on_standby = pending::recorded_groups(file)?;
        let groups = self.status()?.groups.into_iter().map(|group| group.name);
        for group in groups.filter(|group| on_standby.contains(group)) {
            let request = Request::Drill(Drill::ClearOverride { group });
            client::execute(self.config, self.socket.clone(), &request)?;
        }
        pending::clear_groups(file)
    }

    fn step(&self, step: RebootStep) -> Result<(), Failure> {
        client::execute(self.config, self.socket.clone(), &Request::Reboot { step })
    }

    fn status(&self) -> Result<Box<Status>, Failure> {
        Agent::connect(self.config, self.socket.clone())?.status()
    }
}

/// Returns whether an operator has already put the group on standby on this node.
fn is_on_standby(group: &GroupStatus, node: &String) -> bool {
    group.has_fault(node, Fault::Standby) && group.standby.contains(node) && !group.failing.contains(node)
}

/// Describes the group's drain, if it is running on this node.
fn own_drain(group: &GroupStatus, node: &str) -> Option<String> {
    let drain = group.drain.as_ref().filter(|drain| drain.is_running() && drain.node == node)?;
    Some(drain.summary(&group.name))
}

fn holds_a_group(status: &Status) -> bool {
    status.groups.iter().any(|group| group.holder.as_ref() == Some(&status.node))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;

    use super::*;

    const STATUS: &str = r#"{"answer":"status","status":{"node":"alpha","version":"1.0.0"}}"#;
    const BLOCKED: &str =
        r#"{"answer":"status","status":{"node":"alpha","version":"1.0.0","stop_warning":"no quorum"}}"#;
    const DONE: &str = r#"{"answer":"done"}"#;
    const REFUSED: &str = r#"{"answer":"refused","error":"not now"}"#;
    /// The agent exits instead of answering.
    const EXIT: &str = "";

    /// Waits for the turn with a mock agent that gives these replies, one for each connection.
    fn wait_with(replies: &'static [&str]) -> Result<(), Failure> {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::spawn(move || {
            for reply in replies {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).read_line(&mut String::new()).unwrap();
                if *reply != EXIT {
                    writeln!(stream, "{reply}").unwrap();
                }
            }
        });
        let agent = Connection { config: Path::new(""), socket: Some(socket) };
        agent.wait_for_turn(&tempfile::tempfile().unwrap(), false)
    }

    #[test]
    fn a_reboot_outlasts_an_agent_that_exits_during_a_request() {
        wait_with(&[STATUS, DONE, EXIT, DONE, STATUS, DONE]).unwrap();
    }

    /// The other node may release the lock between the refusal and the status.
    #[test]
    fn a_waiting_reboot_outlasts_a_refusal_while_the_lock_is_free() {
        wait_with(&[STATUS, DONE, BLOCKED, REFUSED, STATUS, DONE, STATUS, DONE]).unwrap();
    }

    #[test]
    fn a_reboot_ends_at_once_if_the_agent_refuses_the_first_request() {
        let failure = wait_with(&[STATUS, REFUSED, STATUS]).unwrap_err();
        assert!(failure.text.contains("not now"), "{failure:?}");
    }
}
