//! Limits the time of `restore_command` during a promotion.
//!
//! A server that is promoted runs the command five times or more, for WAL and history files that a streaming replica does not lack. If the
//! archive is down, clients wait for each timeout. An archive that answers quickly is still used.

use std::time::Duration;

use agent_config::shell::shell_word;

use super::{Snapshot, altered};
use crate::databases::engine::EngineError;
use crate::tools::blocking;

const SETTING: &str = "restore_command";
/// Seconds for each run.
const TIMEOUT: &str = "0.25";
/// Ends the limited command. A comment in the file would not survive `ALTER SYSTEM`.
const MARK: &str = "# xbeat limits this during a promotion";
/// The first version that changes the setting without a restart.
const RELOADABLE_SINCE: u32 = 14;
/// Time for the postmaster to pass SIGHUP on. After the promotion has begun, the startup process loads no settings.
const RELOAD_DELAY: Duration = Duration::from_millis(10);

pub(super) async fn limit(snapshot: &Snapshot) -> Result<(), EngineError> {
    let (Some(info), Some(postmaster)) = (&snapshot.info, &snapshot.files.postmaster) else { return Ok(()) };
    if info.restore_command.is_empty()
        || info.restore_command.ends_with(MARK)
        || info.version < RELOADABLE_SINCE
    {
        return Ok(());
    }
    // The server takes a status above 125 for a fatal error.
    let command =
        format!("timeout -s KILL {TIMEOUT} sh -c {} || exit 1 {MARK}", shell_word(&info.restore_command));
    let instance = snapshot.server.instance.clone();
    blocking::run(move || altered::append(&instance, SETTING, &command)).await?;
    snapshot.server.reload(postmaster).await;
    tokio::time::sleep(RELOAD_DELAY).await;
    Ok(())
}

/// Puts the user's command back into force.
pub(super) async fn unlimit(snapshot: &Snapshot) -> Result<(), EngineError> {
    let is_limited = snapshot.info.as_ref().is_some_and(|info| info.restore_command.ends_with(MARK));
    let Some(postmaster) = snapshot.files.postmaster.as_ref().filter(|_| is_limited) else { return Ok(()) };
    let instance = snapshot.server.instance.clone();
    blocking::run(move || altered::remove_marked(&instance, MARK)).await?;
    snapshot.server.reload(postmaster).await;
    Ok(())
}
