//! Runs a single health check probe: TCP, Unix socket, HTTP, program or process.

use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use agent_config::services::Probe;
use nix::unistd::Pid;
use tokio::net::{TcpStream, UnixStream};

use super::exec::Runner;
use super::printed_status::PrintedStatus;
use super::{http, listen_hint, processes};
use crate::util::blocking::{self, Limiter, Permit};
use crate::util::describe;
use crate::util::program::{self, ProgramExit};

/// Limits how many check programs start at once. Without a limit, all of them would be late.
static STARTS: LazyLock<Limiter> = LazyLock::new(|| Limiter::with_permits(32));
/// Maximum wait for a start permit. Programs on a failed disk may hold all permits.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a probe failed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("{}", describe::root_cause(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] http::HttpError),
    /// The program did not exit with 0.
    #[error("{}", describe::failure_reason(.0))]
    Program(ProgramExit),
    #[error("it does not run")]
    NoProcess,
    /// The probe failed, but its port is open on another local address.
    #[error("{cause}, but {open} is open: point the check there")]
    WrongAddress { cause: Box<Self>, open: SocketAddr },
}

/// A probe, with cached state that makes repeating it cheaper.
pub(super) struct Prober<'a> {
    probe: &'a Probe,
    runner: &'a Runner,
    server: Option<http::Server<'a>>,
    process: Option<Pid>,
    printed: PrintedStatus,
    /// The permit to start the check's program.
    permit: Option<Permit>,
}

impl<'a> Prober<'a> {
    pub(super) fn new(probe: &'a Probe, runner: &'a Runner) -> Self {
        Self { probe, runner, server: None, process: None, printed: PrintedStatus::default(), permit: None }
    }

    /// Waits until the check's program may start. The probe's timeout begins afterwards.
    pub(super) async fn acquire_permit(&mut self) {
        if let Probe::Exec { .. } = self.probe {
            self.permit = tokio::time::timeout(PERMIT_TIMEOUT, STARTS.acquire()).await.ok().flatten();
        }
    }

    /// Runs the probe once, and aborts it after `timeout`.
    pub(super) async fn run(&mut self, timeout: Duration) -> Result<(), ProbeError> {
        let result = tokio::time::timeout(timeout, self.run_without_timeout()).await;
        let result = result.unwrap_or(Err(ProbeError::Timeout(timeout)));
        result.map_err(|error| match listen_hint::other_listen_address(self.probe) {
            Some(open) => ProbeError::WrongAddress { cause: Box::new(error), open },
            None => error,
        })
    }

    /// Waits until the processes of a `process` probe have exited. Never returns for other probes, or if they
    /// cannot be watched.
    pub(super) async fn wait_for_exit(&self) {
        if let (Probe::Process { name }, Some(process)) = (self.probe, self.process)
            && processes::wait_for_all(name.clone(), process).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Returns a warning about a probe that passes but is probably misconfigured.
    pub(super) fn warning(&self) -> Option<String> {
        self.server
            .as_ref()
            .and_then(http::Server::warning)
            .or_else(|| self.runner.warning())
            .or_else(|| self.printed.warning())
    }

    async fn run_without_timeout(&mut self) -> Result<(), ProbeError> {
        match self.probe {
            Probe::Tcp { address } => Ok(TcpStream::connect(address).await.map(drop)?),
            Probe::Unix { path } => Ok(UnixStream::connect(path).await.map(drop)?),
            Probe::Http { url, expect, ca } => {
                let server = match &mut self.server {
                    Some(server) => server,
                    new => new.insert(http::Server::new(url, expect, ca.as_deref()).await),
                };
                Ok(server.probe().await?)
            }
            Probe::Exec { run, arguments, user } => {
                let command = program::user_command(run, arguments);
                let exit = self.runner.run(command, user.clone(), self.permit.take()).await?;
                if exit.code != Some(0) {
                    return Err(ProbeError::Program(exit));
                }
                self.printed.record(&exit.output);
                Ok(())
            }
            Probe::Process { name } => {
                let name = name.clone();
                let known = self.process;
                // Scanning /proc may take milliseconds, which would delay every service.
                self.process = blocking::run(move || processes::find(&name, known)).await?;
                self.process.map(drop).ok_or(ProbeError::NoProcess)
            }
        }
    }
}

#[cfg(test)]
#[path = "probe_tests.rs"]
mod tests;
