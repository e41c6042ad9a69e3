//! `xbeat restart` and `xbeat reload`: asks the agent to replace its process, and waits until the new process
//! answers. With `--wait`, also waits until the cluster is as healthy as before.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::request::{Replacement, Request, Response};
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, ProcessStatus, Status};
use agent_core::GroupState;
use agent_kernel::clock;
use clap::Args;

use crate::client::health::{self, Regression};
use crate::client::{Agent, REPLY_TIMEOUT, denied, refused, version_mismatch};
use crate::print::{self, Exit, Failure};

/// Timeout for the new process's first reply. It loads the eBPF programs and brings up the links first.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the agent to validate the new configuration and pause.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(25);
/// Timeout for the new process to learn the holders of its groups.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub const HEALTHY_MESSAGE: &str = "this node serves and votes as well as before\n";

#[derive(Debug, Args)]
pub struct WaitArgs {
    /// Wait until this node serves and votes as before; otherwise fail and report the regression
    #[arg(long)]
    wait: bool,
}

/// The reason why the agent was not replaced.
pub struct Refused {
    pub failure: Failure,
    /// A reload succeeds once other nodes serve these groups.
    pub standby: Vec<String>,
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        Self { failure, standby: Vec::new() }
    }
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        refused.failure
    }
}

/// The result of a successful restart or reload.
pub struct Replaced {
    /// The cluster's status before the request.
    pub before: Box<Status>,
    /// The agent's current socket. `None` means the one in the configuration.
    pub socket: Option<PathBuf>,
    /// A summary for the operator.
    pub message: String,
    /// Unset if the configuration was unchanged, so that the agent only read its keys again.
    pub has_restarted: bool,
}

impl Replaced {
    /// Waits until this node serves and votes as it did before.
    pub fn wait_until_healthy(&self, config: &Path) -> Result<(), Failure> {
        let (settings, _) = agent_config::load(config)?;
        let socket = self.socket.as_ref().unwrap_or(&settings.control_socket);
        health::wait(&settings, || {
            let now = Agent::connect(config, Some(socket.clone())).and_then(|mut agent| agent.status());
            Ok(match now {
                Ok(now) => health::find_regression(&self.before, &now, &settings),
                Err(failure) => Some(Regression::new(failure.text.into())),
            })
        })
    }
}

/// Sends a restart or reload `request`, and prints the result.
pub fn replace_and_print(
    config: &Path,
    socket: Option<PathBuf>,
    request: &Request,
    args: &WaitArgs,
) -> Result<Exit, Refused> {
    let replaced = replace(config, socket, request)?;
    print::out(&format!("{}\n", replaced.message))?;
    if args.wait {
        replaced.wait_until_healthy(config)?;
        print::out(HEALTHY_MESSAGE)?;
    }
    Ok(Exit::Done)
}

/// Sends a restart or reload `request`, and waits for the new process.
pub fn replace(config: &Path, socket: Option<PathBuf>, request: &Request) -> Result<Replaced, Refused> {
    let before = Agent::connect(config, socket.clone())?.status()?;
    let mut agent = Agent::connect(config, socket.clone())?;
    agent.set_timeout(Some(VALIDATION_TIMEOUT + REPLY_TIMEOUT))?;
    let response = agent.send(request)?;
    let has_restarted = matches!(response, Response::Replacing(_));
    let (message, socket) = match response {
        Response::Done => ("the keys were read again; the configuration has not changed".to_owned(), socket),
        Response::Replacing(replacement) => {
            drop(agent);
            let served = before.groups.iter().filter(|group| is_served_here(group, &before));
            let served = served.map(|group| &*group.name).collect();
            (report(&wait_for_process(&replacement)?, &replacement, &served)?, Some(replacement.socket))
        }
        Response::Refused { error, standby } => return Err(Refused { failure: refused(&error), standby }),
        Response::Denied { error } => return Err(denied(&error).into()),
        Response::Status { .. }
        | Response::Events
        | Response::Transitions { .. }
        | Response::Tuning { .. }
        | Response::Config { .. }
        | Response::Precheck(_)
        | Response::Clients { .. } => return Err(version_mismatch().into()),
    };
    Ok(Replaced { before, socket, message, has_restarted })
}

fn is_served_here(group: &GroupStatus, status: &Status) -> bool {
    group.holder.as_ref() == Some(&status.node) && group.state == Known(GroupState::Serving)
}

/// Returns a message for each of `groups` that was removed, or has failed over during the restart. The other nodes wait only
/// for a limited time.
fn failed_over_groups(groups: &BTreeSet<&str>, socket: &Path) -> Vec<String> {
    let deadline = clock::now().after(CONVERGE_TIMEOUT);
    while clock::now() < deadline {
        let status =
            Agent::connect(Path::new(""), Some(socket.to_owned())).and_then(|mut agent| agent.status());
        if let Ok(status) = status {
            let now = || status.groups.iter().filter(|group| groups.contains(&*group.name));
            let elsewhere = now().filter_map(|group| {
                let holder = group.holder.as_ref().filter(|holder| **holder != status.node)?;
                Some(format!("{} has moved to {holder}: see `xbeat why`", group.name))
            });
            let removed = groups.iter().filter(|name| status.find_group(name).is_none());
            let moved: Vec<String> =
                elsewhere.chain(removed.map(|name| format!("{name} is no longer served here"))).collect();
            let has_converged = status.quorum && now().all(|group| is_served_here(group, &status));
            if has_converged || !moved.is_empty() {
                return moved;
            }
        }
        park_timeout(POLL_INTERVAL);
    }
    Vec::new()
}

/// Waits for the new process and returns its status. Returns that of the old process if it has aborted the
/// restart.
fn wait_for_process(replacement: &Replacement) -> Result<ProcessStatus, Failure> {
    let deadline = clock::now().after(START_TIMEOUT);
    loop {
        let status = Agent::connect(Path::new(""), Some(replacement.socket.clone()))
            .and_then(|mut agent| Ok(agent.status()?.process));
        match status {
            Ok(process)
                if process.started_ns != replacement.started_ns
                    || process.failures > replacement.failures =>
            {
                return Ok(process);
            }
            Ok(_) | Err(_) if clock::now() < deadline => park_timeout(POLL_INTERVAL),
            Ok(_) => {
                let waited = START_TIMEOUT.as_secs();
                let text =
                    format!("after {waited} s the old process still answers, and no new one: see its log");
                return Err(Failure::new(Exit::Failed, text));
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// Describes the result of the restart. `served` has the groups that this node served before.
fn report(
    process: &ProcessStatus,
    replacement: &Replacement,
    served: &BTreeSet<&str>,
) -> Result<String, Failure> {
    if let Some(failure) = process.failure.as_ref().filter(|_| process.failures > 0) {
        return Err(Failure::new(
            Exit::Failed,
            format!("the restart failed, and the old process keeps running: {failure}"),
        ));
    }
    let Some(pause_us) = process.pause_us else {
        let reason = process.reason.as_deref().unwrap_or("nothing was handed over");
        let text = format!("restarted, but without the state of the previous process: {reason}");
        return Err(Failure::new(Exit::Failed, text));
    };
    let Replacement { parts, notes, .. } = replacement;
    let what = if parts.is_empty() { String::new() } else { format!(" with the new {}", parts.join(", ")) };
    let notes: String = notes.iter().map(|note| format!("\n{note}")).collect();
    let moved = failed_over_groups(served, &replacement.socket);
    let outcome = if moved.is_empty() {
        ", and no group moved".to_owned()
    } else {
        format!(", and {}", moved.join(", "))
    };
    Ok(format!("restarted{what}: heartbeats paused for {} ms{outcome}{notes}", pause_us / 1_000))
}
