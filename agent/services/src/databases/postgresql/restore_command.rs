//! Wraps a replica's `restore_command`, so that the archive neither misleads nor delays it.
//!
//! | file | the server |
//! |---|---|
//! | a timeline history | never gets it. Anybody may have left one in the archive, so timelines come only from the primary |
//! | WAL, while the primary has it, and in a promotion | gets it if the archive answers within [`TIMEOUT`] |
//! | other WAL | waits for the archive |
//!
//! The server runs the command before each attempt to stream, for each segment that it replays after a start, and
//! several times in a promotion. The wrapper is in `pg_wal`, so that no backup of the replica has it.

use std::io;

use agent_config::shell::shell_word;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::info::quote_literal;
use super::instance::Instance;
use super::programs::Programs;
use super::server::Server;
use super::session::{Session, SessionError};
use super::settings::quoted;
use super::{PostgresqlEngine, Snapshot, auto_conf};
use crate::databases::engine::EngineError;
use crate::databases::owner::{Owner, system};
use crate::util::blocking;

const SETTING: &str = "restore_command";
/// The file with the wrapped setting, which the last line of `postgresql.auto.conf` includes.
const WRAPPER_FILE: &str = "pg_wal/xbeat_restore.conf";
/// The file whose presence lifts the timeout.
const UNLIMITED_FILE: &str = "pg_wal/xbeat_needs_archive";
/// Timeout for each invocation, in seconds.
const TIMEOUT: &str = "0.25";
/// Ends the wrapped command and the line that includes it. `ALTER SYSTEM` replaces that line by the setting.
const MARK: &str = "# xbeat limits this during a promotion";
/// Maximum number of processes of an invocation that are killed at once.
const PROCESSES_MAX: usize = 100;

/// The user's command, and what is known to be on disk.
#[derive(Debug, Default)]
pub(super) struct RestoreCommand {
    /// Empty if there is none.
    pub(super) command: String,
    is_wrapped: Option<bool>,
    is_limited: Option<bool>,
}

impl RestoreCommand {
    /// Reads the user's command from the server's files.
    pub(super) async fn query(session: &Session) -> Result<Self, SessionError> {
        let statement = format!(
            "SELECT (SELECT setting FROM pg_file_settings WHERE lower(name) = '{SETTING}' AND setting NOT LIKE {} \
             ORDER BY seqno DESC LIMIT 1) AS command",
            quote_literal(&format!("%{MARK}"))
        );
        let command = session.row(&statement).await?.text("command").unwrap_or_default().to_owned();
        Ok(Self { command, ..Self::default() })
    }
}

impl PostgresqlEngine {
    /// Wraps the command of a running replica, or restores it on a primary.
    pub(super) async fn wrap_restore_command(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        let (Some(info), Some(postmaster)) = (&snapshot.info, &snapshot.files.postmaster) else {
            return Ok(());
        };
        if self.restore.is_wrapped == Some(info.is_replica) {
            return Ok(());
        }
        let command = if info.is_replica { self.restore.command.clone() } else { String::new() };
        let instance = snapshot.server.instance.clone();
        if self.host.writes.run(move || write(&instance, &command)).await? {
            snapshot.server.reload(postmaster).await;
        }
        self.restore.is_wrapped = Some(info.is_replica);
        Ok(())
    }

    /// Applies or lifts the timeout. Applying it also ends an invocation that runs without it.
    pub(super) async fn limit_restore_command(
        &mut self,
        snapshot: &Snapshot,
        is_limited: bool,
    ) -> io::Result<()> {
        if snapshot.info.is_some() && self.restore.command.is_empty() {
            return Ok(());
        }
        let Instance { owner, directory, .. } = snapshot.server.instance.clone();
        if self.restore.is_limited != Some(is_limited) {
            let (owner, file) = (owner.clone(), directory.join(UNLIMITED_FILE));
            self.host
                .writes
                .run(move || if is_limited { owner.remove(&file) } else { owner.touch(&file) })
                .await?;
            self.restore.is_limited = Some(is_limited);
        }
        let is_streaming = snapshot.info.as_ref().is_some_and(|info| info.is_streaming);
        if let Some(postmaster) = snapshot.files.postmaster.clone().filter(|_| is_limited && !is_streaming) {
            blocking::run(move || interrupt(&owner, postmaster.process)).await;
        }
        Ok(())
    }
}

/// Wraps the command of a stopped replica, with the timeout.
pub(super) async fn wrap(server: &Server, programs: &Programs) -> Result<(), EngineError> {
    let instance = server.instance.clone();
    server.host.writes.run(move || write(&instance, "")).await?;
    let command = programs.setting_if_valid(&server.instance, SETTING).await?.unwrap_or_default();
    let instance = server.instance.clone();
    Ok(server.host.writes.run(move || write(&instance, &command).map(drop)).await?)
}

/// Returns whether a replica has a command. This may block.
pub(super) fn exists(instance: &Instance) -> io::Result<bool> {
    instance.owner.exists(&instance.directory.join(WRAPPER_FILE))
}

/// Writes the wrapper of `command`, or removes it if that is empty. Returns whether the settings have changed.
fn write(instance: &Instance, command: &str) -> io::Result<bool> {
    let owner = &instance.owner;
    let file = instance.directory.join(WRAPPER_FILE);
    if command.is_empty() {
        let is_changed = auto_conf::set_marked(instance, MARK, None)?;
        owner.remove(&file)?;
        owner.remove(&instance.directory.join(UNLIMITED_FILE))?;
        return Ok(is_changed);
    }
    let text = format!("{SETTING} = {}\n", quoted(&wrapper(command)).replace('\n', "\\n"));
    let is_new = owner.try_read(&file)?.is_none_or(|before| before != text);
    if is_new {
        owner.replace(&file, &text, 0o640)?;
    }
    Ok(auto_conf::set_marked(instance, MARK, Some(&format!("include_if_exists '{WRAPPER_FILE}'")))? || is_new)
}

/// In a point-in-time recovery, the wrapper only runs `command`. The server treats an exit status above 125 as fatal.
fn wrapper(command: &str) -> String {
    format!(
        "if test -e {WRAPPER_FILE} -a ! -e recovery.signal; then case %f in *.history) exit 1;; esac; \
         test -e {UNLIMITED_FILE} || set -- timeout -s KILL {TIMEOUT}; fi; \"$@\" sh -c {} || exit 1 {MARK}",
        shell_word(command)
    )
}

/// Kills the user's command if it runs without the timeout. The wrapper survives, and reports a missing file.
fn interrupt(owner: &Owner, postmaster: Pid) {
    let invocations = system::children(postmaster).into_iter().flat_map(system::children);
    let wrappers = invocations.filter(|process| system::arguments(*process).concat().ends_with(MARK));
    let mut processes: Vec<Pid> = wrappers.flat_map(system::children).collect();
    processes
        .retain(|process| system::arguments(*process).first().is_some_and(|program| program != "timeout"));
    for _ in 0..PROCESSES_MAX {
        let Some(process) = processes.pop() else { return };
        processes.extend(system::children(process));
        // It may have exited already.
        let _ = owner.signal(process, Signal::SIGKILL);
    }
}
