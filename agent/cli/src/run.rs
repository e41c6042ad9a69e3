//! `xbeat run`: reads the configuration, then runs the agent.

use std::path::{Path, PathBuf};

use agent_daemon::handover::process::Invocation;
use agent_kernel::{cold, log};

use crate::print::{Exit, Failure};

pub(super) fn run(path: &Path, socket: Option<PathBuf>, log_refused: bool) -> Result<Exit, Failure> {
    cold::enter_daemon(|| run_daemon(path, socket, log_refused))
}

fn run_daemon(path: &Path, socket: Option<PathBuf>, log_refused: bool) -> Result<Exit, Failure> {
    let binary = std::env::current_exe().map_err(|error| {
        let text = format!("cannot find this program's own file: {error} (is /proc mounted?)");
        Failure::new(Exit::Failed, text)
    })?;
    let invocation = Invocation { config: path.to_owned(), socket, log_refused, binary };
    let (settings, warnings) = invocation.settings().map_err(Failure::from_start_errors)?;
    log::init(&settings.log);
    for warning in warnings {
        tracing::warn!("{}", warning.one_line(&path.display().to_string(), "configuration"));
    }
    match agent_daemon::run::run(settings, invocation) {
        Ok(()) => Ok(Exit::Done),
        Err(error) => {
            let Failure { exit, text, .. } = Failure::from_error(&error);
            tracing::error!("{}", &*text);
            Ok(exit)
        }
    }
}
