//! Applies new configuration and key files, and commits them or rolls them back.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::request::Request;
use agent_api::status::Status;
use agent_config::keys::KEY_MODE;
use agent_config::machine::ThisMachine;
use agent_config::{files, reader};

use super::Node;
use super::journal::{self, Backup, Journal};
use super::plan::{Change, Replacement, WORLD_READABLE};
use crate::client::restart::{self, Refused};
use crate::client::{self, Agent};
use crate::print::{self, Exit, Failure};
use crate::{bootstrap, reload};

/// Backoffs between reloads. An agent refuses one while it lacks the quorum, or while another node restarts.
const BACKOFF_SECONDS: [u64; 5] = [1, 2, 3, 4, 5];

#[derive(Clone, Copy)]
pub(super) enum ReloadMode {
    Plain,
    /// Removes virtual IPs and services in place, and moves or stops the groups that must leave. Without `waits`, the caller checks the cluster's health.
    Move {
        waits: bool,
    },
}

impl Change<'_> {
    /// Returns whether anything has changed. After an error, the caller rolls all nodes back.
    pub(super) fn apply(&self, mode: ReloadMode, allow_in_use: bool) -> Result<bool, Failure> {
        let node = self.node;
        self.conflict(allow_in_use).map_or(Ok(()), |conflict| Err(Failure::new(Exit::Failed, conflict)))?;
        if self.writes() || self.request.previous.is_some() {
            node.drop_backups()?;
            self.back_up().map_err(|error| node.write_failure(&error))?;
        }
        self.keys.iter().try_for_each(write)?;
        let was_isolated = self.keys.is_some() && node.load_keys(self.status.as_deref());
        self.config.iter().try_for_each(write)?;
        match &self.status {
            None => {}
            Some(_) if was_isolated => retry(|| node.reload(mode))?,
            Some(_) => node.reload(mode)?,
        }
        Ok(self.is_needed())
    }

    fn back_up(&self) -> io::Result<()> {
        if let Some(config) = self.config.as_ref().filter(|_| self.had_secrets) {
            let old = files::open(&config.path)?;
            // The backup would have the same permissions.
            if old.metadata()?.mode() & WORLD_READABLE != 0 {
                files::make_private(&old)?;
            }
        }
        let back_up =
            |file: &Option<Replacement<'_>>| file.as_ref().map(|file| Backup::new(&file.path)).transpose();
        let config = match &self.request.previous {
            Some(previous) => Some(self.node.back_up_text(previous)?),
            None => back_up(&self.config)?,
        };
        Journal { keys: back_up(&self.keys)?, config }.store(&self.node.config)
    }
}

impl Node {
    /// Returns whether there was a change to commit.
    pub(super) fn commit(&self) -> Result<bool, Failure> {
        let had_backups = self.drop_backups()?;
        // A stopped agent is not prepared. What a hung one keeps only makes it wait longer.
        let status = Agent::connect(&self.config, self.socket.clone()).and_then(|mut agent| agent.status());
        if status.is_ok()
            && let Err(failure) = client::execute(&self.config, self.socket.clone(), &Request::Commit)
        {
            print::err(&format!("Note: {}\n", &*failure.text));
        }
        Ok(had_backups)
    }

    fn drop_backups(&self) -> Result<bool, Failure> {
        let Some(journal) = Journal::load(&self.config)? else { return Ok(false) };
        journal.discard(&self.config).map_err(|error| self.write_failure(&error))?;
        Ok(true)
    }

    /// Returns whether there was a change to roll back. After an error, this can be repeated.
    pub(super) fn roll_back(&self) -> Result<bool, Failure> {
        let Some(journal) = Journal::load(&self.config)? else { return Ok(false) };
        let settings = agent_config::load(&self.config).ok();
        // The files are restored even if the agent hangs.
        let status = settings.map_or(Ok(None), |(settings, _)| self.status(&settings));
        if let Some(keys) = &journal.keys {
            keys.restore().map_err(|error| self.write_failure(&error))?;
            self.load_keys(status.as_ref().ok().and_then(Option::as_deref));
        }
        journal.config.iter().try_for_each(Backup::restore).map_err(|error| self.write_failure(&error))?;
        if status?.is_some() {
            // The cluster's health may need the rollback of the next node.
            retry(|| self.reload(ReloadMode::Move { waits: false }))?;
        }
        self.drop_backups()
    }

    fn back_up_text(&self, previous: &str) -> io::Result<Backup> {
        let path = files::resolve_symlinks(&self.config)?;
        let parsed =
            reader::parse_with_state(&ThisMachine::read()?, &self.config.display().to_string(), previous);
        let mode = path.metadata()?.mode()
            & parsed.map_or(KEY_MODE, |(settings, _)| bootstrap::config_mode(&settings));
        Backup::from_text(&path, previous, mode)
    }

    /// Makes an agent without quorum load its keys first, since it accepts no other change. Returns whether
    /// the agent lacked quorum.
    fn load_keys(&self, status: Option<&Status>) -> bool {
        let is_isolated = status.is_some_and(|status| !status.quorum);
        if is_isolated {
            // The reload of the configuration reports what is wrong.
            let _ = self.reload(ReloadMode::Plain);
        }
        is_isolated
    }

    fn reload(&self, mode: ReloadMode) -> Result<(), Failure> {
        let socket = self.socket.clone();
        let message = match mode {
            ReloadMode::Move { waits } => reload::reload_with_switchover(
                &self.config,
                socket,
                &Request::Reload { disruptive: true },
                waits,
            )?,
            ReloadMode::Plain => match restart::replace(&self.config, socket, &reload::PLAIN) {
                Ok(replaced) if replaced.has_restarted => replaced.message,
                Ok(_) => "reloaded the keys".to_owned(),
                Err(Refused { failure, standby }) if standby.is_empty() => return Err(failure),
                Err(Refused { failure, .. }) => {
                    let advice = "\nclients would notice this. To make the change anyway, add --move";
                    return Err(Failure::new(failure.exit, failure.text + advice));
                }
            },
        };
        print::err(&(message + "\n"));
        Ok(())
    }

    fn write_failure(&self, error: &io::Error) -> Failure {
        bootstrap::file_failure("write to", self.directory(), error)
    }
}

fn write(Replacement { path, text, mode }: &Replacement<'_>) -> Result<(), Failure> {
    journal::replace(path, text, *mode).map_err(|error| bootstrap::file_failure("write", path, &error))
}

fn retry(reload: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    for seconds in BACKOFF_SECONDS {
        if reload().is_ok() {
            return Ok(());
        }
        park_timeout(Duration::from_secs(seconds));
    }
    reload()
}
