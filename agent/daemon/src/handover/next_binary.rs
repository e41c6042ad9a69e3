//! Checks that the binary on disk can replace this process: once while the node is still active, and again
//! during the pause, when the handover file exists. After this process has exited, there is no way back.
//!
//! The process that checks the file is started before the pause ([`StateChecker`]).

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use agent_config::settings::Settings;
use agent_kernel::xdp::pins;
use tokio::process::Command;
use tokio::task;

use crate::handover;
use crate::handover::process::{Invocation, program};
use crate::handover::state_checker::{CheckError, StateChecker};

/// Timeout for the binary to check the configuration and its eBPF programs, before the pause.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A binary that cannot replace this process.
#[derive(Debug, thiserror::Error)]
#[error("{} {cause}", program.display())]
pub struct UnusableBinary {
    program: PathBuf,
    cause: CheckError,
}

/// Checks that the binary accepts the configuration and the state format, and has it prepare its eBPF
/// programs. Returns the process that will check the state.
pub async fn check_config(
    settings: &Settings,
    invocation: &Arc<Invocation>,
) -> Result<StateChecker, UnusableBinary> {
    let version = handover::state_version(pins::gate_layout(&settings.runtime.bpffs));
    let result = match check_resumes(invocation, &version).await {
        Ok(()) => start_checker(invocation).await,
        Err(error) => Err(error),
    };
    result.map_err(|cause| UnusableBinary { program: program(invocation), cause })
}

async fn start_checker(invocation: &Arc<Invocation>) -> Result<StateChecker, CheckError> {
    let invocation = Arc::clone(invocation);
    let started = task::spawn_blocking(move || {
        StateChecker::start(&program(&invocation), &invocation.config, CHECK_TIMEOUT)
    })
    .await;
    started.map_err(io::Error::other)?
}

/// Has the process from [`check_config`] read the handover file, without consuming it.
pub fn check_state(
    invocation: &Invocation,
    checker: Option<StateChecker>,
    timeout: Duration,
) -> Result<(), UnusableBinary> {
    let checker = checker.ok_or_else(|| io::Error::other("it was not checked before the pause").into());
    let result = checker.and_then(|checker| checker.check(timeout));
    result.map_err(|cause| UnusableBinary { program: program(invocation), cause })
}

async fn check_resumes(invocation: &Invocation, version: &str) -> Result<(), CheckError> {
    let mut command = Command::new(program(invocation));
    command.arg("check").arg("--config").arg(&invocation.config).args(["--resumes", version]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(CHECK_TIMEOUT, command.output())
        .await
        .map_err(|_| CheckError::TimedOut(CHECK_TIMEOUT))??;
    if output.status.success() {
        return Ok(());
    }
    let text = if output.stderr.trim_ascii().is_empty() { output.stdout } else { output.stderr };
    Err(CheckError::failed(output.status, &text))
}
