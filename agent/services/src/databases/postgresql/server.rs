//! Starts, signals and stops the server: through its systemd unit if it has one, otherwise with `pg_ctl` in
//! the service's cgroup.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use agent_core::replication::Data;
use agent_kernel::cgroup;
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::data_directory::{self, DiskState, Postmaster};
use super::instance::Instance;
use super::programs::{Programs, failure_cause};
use super::start_failure;
use crate::databases::engine::EngineError;
use crate::databases::host::Host;
use crate::sequence::{Action, Outcome};
use crate::util::blocking;
use crate::util::program::Capture;

/// Timeout for a fast shutdown, after which an immediate shutdown follows.
pub(super) const FAST_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(45);
/// Timeout for a killed server to exit. Only one that is blocked on a dead disk takes longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a systemd job of a unit that has no server process. Debian's unit has `TimeoutStartSec=0`.
pub(super) const UNIT_JOB_TIMEOUT: Duration = Duration::from_secs(20);
const POSTMASTER_POLL: Duration = Duration::from_millis(100);
/// The signal file that the server checks for on SIGUSR1.
const PROMOTE_SIGNAL_FILE: &str = "promote";
/// Options with which a server admits no client, has no primary, and logs to xbeat's file in English.
const DIAGNOSTIC_OPTIONS: &str = "-c listen_addresses= -c primary_conninfo= -c lc_messages=C -c logging_collector=off \
     -c log_destination=stderr -c log_min_messages=warning";
/// The maximum `wal_keep_size`. The checkpoint that ends a recovery would remove the WAL that `pg_rewind` reads.
const KEEP_ALL_WAL: &str = "wal_keep_size=2147483647";

enum StartError {
    Logged(EngineError),
    Unexplained(EngineError),
}

impl StartError {
    fn into_inner(self) -> EngineError {
        let (Self::Logged(error) | Self::Unexplained(error)) = self;
        error
    }
}

/// The shutdown mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownMode<'a> {
    /// Terminates all sessions, and sends all WAL to every consumer.
    Fast,
    /// Like `Fast`, but waits only for the group's replicas, which connect with `role`. With `spares_archiver`,
    /// the postmaster may remain after its shutdown checkpoint.
    Switchover { role: &'a str, spares_archiver: bool },
    /// Exits at once, as in a crash.
    Immediate,
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) instance: Instance,
    pub(super) host: Rc<Host>,
}

impl Server {
    /// Starts the server, and waits until it accepts connections, however long recovery takes. The error is
    /// the server's own log message, if there is one.
    pub(super) async fn start(&self) -> Result<(), EngineError> {
        self.start_in(self.instance.unit.as_deref(), "").await.map_err(StartError::into_inner)
    }

    /// Like [`Self::start`]. If the server logs where xbeat does not read, a second start without the unit and
    /// without the network shows the error: only that can tell whether the replica needs a clone.
    pub(super) async fn start_or_diagnose(&self) -> Result<(), EngineError> {
        let error = match self.start_in(self.instance.unit.as_deref(), "").await {
            Err(StartError::Unexplained(error)) => error,
            started => return started.map_err(StartError::into_inner),
        };
        if self.find_postmaster().await?.is_some() {
            return Err(error);
        }
        let diagnosed = timeout(UNIT_JOB_TIMEOUT, self.start_in(None, DIAGNOSTIC_OPTIONS)).await;
        if let Ok(Err(StartError::Logged(logged))) = diagnosed {
            return Err(logged);
        }
        self.stop(ShutdownMode::Fast).await?;
        Err(error)
    }

    async fn start_in(&self, unit: Option<&str>, options: &str) -> Result<(), StartError> {
        self.release_reused_pid().await;
        let instance = self.instance.clone();
        let log_offset =
            blocking::run(move || instance.owner.file_size(&instance.log).unwrap_or_default()).await;
        let started = match unit {
            Some(unit) => {
                // systemd may not have noticed that the server exited, and would then ignore the start.
                self.host.stop(unit).await;
                let outcome = tokio::select! {
                    outcome = self.host.start(unit) => outcome,
                    () = self.exited_during_start() => Outcome::Failed(format!("the server has exited, but {unit} is still starting")),
                };
                if outcome == Outcome::Done {
                    Ok(())
                } else {
                    Err(EngineError::Other(outcome.reason(Action::Start)))
                }
            }
            None => self.start_with_pg_ctl(options).await,
        };
        let Err(error) = started else { return Ok(()) };
        let logged = start_failure::read(&self.instance, log_offset).await;
        Err(logged.map_or(StartError::Unexplained(error), StartError::Logged))
    }

    /// Returns once a server has started and then been gone for [`UNIT_JOB_TIMEOUT`]. A slow `ExecStartPre`
    /// does not trigger this.
    async fn exited_during_start(&self) {
        let mut deadline = None;
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            sleep(POSTMASTER_POLL).await;
            if matches!(self.find_postmaster().await, Ok(Some(_))) {
                deadline = Some(Instant::now() + UNIT_JOB_TIMEOUT);
            }
        }
    }

    async fn start_with_pg_ctl(&self, options: &str) -> Result<(), EngineError> {
        let instance = self.instance.clone();
        // The server's user may not be allowed to create the log file.
        let created = blocking::run(move || instance.owner.touch(&instance.log)).await;
        created?;
        let directory = path_string(&self.instance.directory);
        let log = path_string(&self.instance.log);
        let options = format!("-c config_file='{}' {options}", self.instance.config.display());
        let arguments = ["start", "-w", "-t", "86400", "-s", "-D", &directory, "-l", &log, "-o", &options];
        let programs = Programs::new(&self.instance, &self.host.server_cgroup());
        match programs.run("pg_ctl", arguments, Capture::Both).await {
            Ok(ended) if ended.code == Some(0) => Ok(()),
            Ok(ended) => Err(EngineError::Other(crate::util::describe::failure_reason(&ended))),
            Err(error) => Err(error.into()),
        }
    }

    /// Stops the server, and waits for it to exit. Fails if it cannot be stopped.
    pub(super) async fn stop(&self, mode: ShutdownMode<'_>) -> Result<(), EngineError> {
        // Neither a package script nor an operator may start the server while its data is being changed.
        self.forbid_external_start();
        if let Some(postmaster) = self.find_postmaster().await? {
            // The server may have been stopped with SIGSTOP.
            self.send_signal(&postmaster, Signal::SIGCONT).await;
            match mode {
                ShutdownMode::Fast => {
                    self.signal_and_wait(&postmaster, Signal::SIGINT, FAST_SHUTDOWN_TIMEOUT).await
                }
                ShutdownMode::Switchover { role, spares_archiver } => {
                    if self.shut_down_for_switchover(&postmaster, role).await && spares_archiver {
                        return Ok(());
                    }
                }
                ShutdownMode::Immediate => {}
            }
            if postmaster.is_running() {
                self.signal_and_wait(&postmaster, Signal::SIGQUIT, KILL_TIMEOUT).await;
            }
            if postmaster.is_running() {
                self.kill().await?;
            }
        }
        Ok(())
    }

    /// Stops the server before its data is replaced, and cancels any pending systemd start job.
    pub(super) async fn stop_with_unit(&self, mode: ShutdownMode<'_>) -> Result<(), EngineError> {
        self.stop(mode).await?;
        if let Some(unit) = &self.instance.unit {
            self.host.stop(unit).await;
        }
        Ok(())
    }

    /// Kills all processes of the server.
    pub(super) async fn kill(&self) -> Result<(), EngineError> {
        self.forbid_external_start();
        let Some(postmaster) = self.find_postmaster().await? else { return Ok(()) };
        self.send_kill(Some(&postmaster)).await;
        let _ = timeout(KILL_TIMEOUT, cgroup::wait_for_exit(postmaster.process)).await;
        if postmaster.is_running() {
            return Err(EngineError::Unreachable(
                "its processes cannot be killed: they may be blocked on a disk".to_owned(),
            ));
        }
        Ok(())
    }

    /// Sends SIGKILL to all processes of the server. This does no disk I/O.
    pub(super) async fn send_kill(&self, postmaster: Option<&Postmaster>) {
        match &self.instance.unit {
            Some(unit) => drop(self.host.kill(unit).await),
            None => self.host.server_cgroup().kill(),
        }
        // It may have been started outside of its unit.
        if let Some(postmaster) = postmaster.filter(|postmaster| postmaster.is_running()) {
            self.send_signal(postmaster, Signal::SIGKILL).await;
        }
    }

    /// Sends a signal, and waits up to `wait` for the server to exit.
    async fn signal_and_wait(&self, postmaster: &Postmaster, signal: Signal, wait: Duration) {
        self.send_signal(postmaster, signal).await;
        let _ = timeout(wait, cgroup::wait_for_exit(postmaster.process)).await;
    }

    pub(super) async fn send_signal(&self, postmaster: &Postmaster, signal: Signal) {
        let owner = self.instance.owner.clone();
        let process = postmaster.process;
        // The server may have exited already.
        let _ = blocking::run(move || owner.signal(process, signal)).await;
    }

    /// Requests a promotion, like `pg_ctl promote`: the replica becomes writable once it has replayed all its
    /// WAL. Returns false if an earlier request is still pending.
    pub(super) async fn promote(&self, postmaster: &Postmaster) -> Result<bool, EngineError> {
        let owner = self.instance.owner.clone();
        let trigger = self.instance.directory.join(PROMOTE_SIGNAL_FILE);
        let is_new = self.host.writes.run(move || {
            let is_new = !owner.exists(&trigger)?;
            owner.touch(&trigger).map(|()| is_new)
        });
        let is_new = is_new.await?;
        self.send_signal(postmaster, Signal::SIGUSR1).await;
        Ok(is_new)
    }

    /// Makes the server reload its configuration.
    pub(super) async fn reload(&self, postmaster: &Postmaster) {
        self.send_signal(postmaster, Signal::SIGHUP).await;
    }

    fn forbid_external_start(&self) {
        if let Some(unit) = &self.instance.unit {
            self.host.allow_start(unit, false);
        }
    }

    async fn release_reused_pid(&self) {
        let instance = self.instance.clone();
        // If the file is in its way, the server names it.
        let _ = blocking::run(move || data_directory::release_reused_pid(&instance)).await;
    }

    async fn find_postmaster(&self) -> Result<Option<Postmaster>, EngineError> {
        let instance = self.instance.clone();
        let files = blocking::run(move || DiskState::read(&instance)).await;
        Ok(files?.postmaster)
    }

    /// Runs crash recovery, so that `pg_rewind` can work on the data. No client can write meanwhile.
    pub(super) async fn recover(&self, data: Data, programs: &Programs) -> Result<(), EngineError> {
        if data == Data::Replica {
            // PostgreSQL cannot recover a standby in single-user mode, so start it normally.
            self.start_or_diagnose().await?;
            return self.stop(ShutdownMode::Fast).await;
        }
        self.release_reused_pid().await;
        let directory = path_string(&self.instance.directory);
        let config = path_string(&self.instance.config);
        let config = format!("config_file={config}");
        let arguments = [
            "--single",
            "-F",
            "-D",
            &directory,
            "-c",
            &config,
            "-c",
            KEEP_ALL_WAL,
            "-c",
            "lc_messages=C",
            "template1",
        ];
        match programs.run("postgres", arguments, Capture::Both).await {
            Ok(ended) if ended.code == Some(0) => Ok(()),
            Ok(ended) => Err(start_failure::parse(&ended.output)
                .unwrap_or_else(|| EngineError::Other(failure_cause(&ended)))),
            Err(error) => Err(error.into()),
        }
    }
}

pub(super) fn path_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
