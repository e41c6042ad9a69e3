//! Removes the recovery target settings left over from a point-in-time recovery.
//!
//! Those settings stay in the configuration, and are copied to every clone. A primary ignores them. But a
//! replica would receive all WAL, replay it only up to the target, and lose the rest when promoted.

use std::io;

use tracing::info;

use super::auto_conf;
use super::info::quote_literal;
use super::instance::Instance;
use super::programs::Programs;
use super::server::{Server, ShutdownMode};
use super::session::{Session, SessionError};
use super::{PostgresqlEngine, Snapshot};
use crate::databases::engine::EngineError;
use crate::util::blocking;

const TIMELINE: &str = "recovery_target_timeline";
const PINNED: &str = "current";
/// The recovery target settings, and their defaults.
const SETTINGS: [(&str, &str); 6] = [
    ("recovery_target", ""),
    ("recovery_target_lsn", ""),
    ("recovery_target_name", ""),
    ("recovery_target_time", ""),
    (TIMELINE, "latest"),
    ("recovery_target_xid", ""),
];
/// The file whose presence means that a point-in-time recovery is in progress.
const RECOVERY_SIGNAL: &str = "recovery.signal";

impl PostgresqlEngine {
    /// Stops a replica and removes its recovery target. After its next start it replays all WAL.
    pub(super) async fn remove_target(&mut self, snapshot: &Snapshot) -> Result<(), EngineError> {
        let Some((_, session)) = &self.session else { return Ok(()) };
        let targets = active_targets(session).await?;
        if let Some(Target { name, .. }) = targets.iter().find(|target| !target.is_in_file) {
            return Err(EngineError::NeedsOperator(format!(
                "this replica was started with the option {name}, and would lose the latest data in a failover: start it without that option"
            )));
        }
        let names: Vec<&str> = targets.iter().map(|target| target.name).collect();
        info!("restarting {} without {}", snapshot.server.instance.directory.display(), names.join(" and "));
        self.session = None;
        snapshot.server.stop(ShutdownMode::Fast).await?;
        let instance = snapshot.server.instance.clone();
        let removed =
            blocking::run(move || targets.iter().try_for_each(|target| remove(&instance, target.name)));
        Ok(removed.await?)
    }
}

struct Target {
    name: &'static str,
    is_in_file: bool,
}

/// Returns the recovery target settings that are in effect.
async fn active_targets(session: &Session) -> Result<Vec<Target>, SessionError> {
    let names = SETTINGS.map(|(name, _)| quote_literal(name)).join(", ");
    let statement = format!(
        "SELECT name, source = 'configuration file' AS file FROM pg_settings WHERE name IN ({names}) AND setting <> boot_val"
    );
    let rows = session.rows(&statement).await?;
    let targets = SETTINGS.into_iter().filter_map(|(name, _)| {
        let row = rows.iter().find(|row| row.text("name") == Some(name))?;
        Some(Target { name, is_in_file: row.is_true("file") })
    });
    Ok(targets.collect())
}

/// Removes the recovery targets of a stopped server, so that it replays all WAL as a replica.
pub(super) async fn remove_all(server: &Server, programs: &Programs) -> Result<(), EngineError> {
    let Instance { owner, directory, .. } = server.instance.clone();
    if server.host.reads.run(move || owner.exists(&directory.join(RECOVERY_SIGNAL))).await? {
        return Ok(());
    }
    for (name, default) in SETTINGS {
        // Both `postgresql.auto.conf` and an earlier file may have the setting. The first pass removes it
        // from the former, and the second overrides the latter.
        for _ in 0..2 {
            if programs.setting_if_valid(&server.instance, name).await?.is_none_or(|value| value == default) {
                break;
            }
            let instance = server.instance.clone();
            server.host.writes.run(move || remove(&instance, name)).await?;
        }
    }
    Ok(())
}

/// Keeps a stopped replica on its own timeline. If it learned of that of a restored primary, the
/// replica would abandon its own WAL, or fail to start. This may block.
pub(super) fn pin_timeline(instance: &Instance) -> io::Result<()> {
    auto_conf::set(instance, TIMELINE, PINNED)
}

/// Undoes [`pin_timeline`] on a primary, since a restore of its backups would stop at the next promotion.
pub(super) async fn unpin_timeline(snapshot: &Snapshot) -> io::Result<()> {
    if !snapshot.info.as_ref().is_some_and(|info| info.has_recovery_target) {
        return Ok(());
    }
    let instance = snapshot.server.instance.clone();
    blocking::run(move || {
        let is_pinned = auto_conf::get(&instance, TIMELINE)?.as_deref() == Some(PINNED);
        if is_pinned { auto_conf::reset(&instance, TIMELINE).map(drop) } else { Ok(()) }
    })
    .await
}

fn remove(instance: &Instance, name: &str) -> io::Result<()> {
    let default = SETTINGS.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| *value);
    auto_conf::remove(instance, name, default)
}
