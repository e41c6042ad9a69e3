//! Settings that must not be lower on a replica than on its primary. With lower ones it stops reading what it receives, or does not start, and cannot
//! take over. So they are raised, and the replica is restarted for that.

use tracing::info;

use super::server::{Stop, path};
use super::{PostgresqlEngine, Snapshot, altered};
use crate::databases::engine::EngineError;
use crate::databases::postgresql::instance::Instance;
use crate::databases::postgresql::programs::Programs;
use crate::tools::blocking;
use crate::tools::program::ANSWER_LIMIT;

/// The names of the settings, and those by which `pg_controldata` shows the values of the primary.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting:"),
    ("max_locks_per_transaction", "max_locks_per_xact setting:"),
    ("max_prepared_transactions", "max_prepared_xacts setting:"),
    ("max_wal_senders", "max_wal_senders setting:"),
    ("max_worker_processes", "max_worker_processes setting:"),
];

/// A setting that is too low, and the value of the primary.
type Low = (&'static str, u64);

impl PostgresqlEngine {
    /// If a replica has stopped reading because its settings are lower than those of its primary, stops it and raises them. Returns whether that was so.
    pub(super) async fn raise_limits(&mut self, snapshot: &Snapshot) -> Result<bool, EngineError> {
        let is_paused = snapshot.info.as_ref().is_some_and(|info| info.is_paused);
        // People also pause replicas. One look at the settings is enough for each pause.
        if std::mem::replace(&mut self.is_pause_checked, is_paused) || !is_paused {
            return Ok(false);
        }
        let instance = &snapshot.server.instance;
        let low = low(instance, &self.programs(snapshot)).await?;
        if low.is_empty() {
            return Ok(false);
        }
        self.session = None;
        snapshot.server.stop(Stop::Fast).await?;
        raise(instance, low).await?;
        Ok(true)
    }
}

/// Raises the limits of a replica that does not run. Returns whether one was too low.
pub(super) async fn raise_all(instance: &Instance, programs: &Programs) -> Result<bool, EngineError> {
    let low = low(instance, programs).await?;
    let was_low = !low.is_empty();
    raise(instance, low).await?;
    Ok(was_low)
}

async fn raise(instance: &Instance, low: Vec<Low>) -> Result<(), EngineError> {
    let instance = instance.clone();
    let raised = blocking::run(move || {
        low.into_iter().try_for_each(|(name, value)| {
            info!("{} gets {name} = {value}, as its primary has it", instance.directory.display());
            altered::set(&instance, name, &value.to_string())
        })
    });
    Ok(raised.await?)
}

/// The settings that are lower than those of the primary.
async fn low(instance: &Instance, programs: &Programs) -> Result<Vec<Low>, EngineError> {
    let (directory, config) = (path(&instance.directory), format!("config_file={}", path(&instance.config)));
    let said = programs.output("pg_controldata", ["-D", &directory], ANSWER_LIMIT).await?;
    let mut low = Vec::new();
    for (name, shown) in LIMITS {
        let theirs = said.lines().find_map(|line| line.strip_prefix(shown)?.trim().parse::<u64>().ok());
        let arguments = ["-C", name, "-D", &directory, "-c", &config];
        let own = programs.output("postgres", arguments, ANSWER_LIMIT).await?;
        low.extend(
            theirs
                .filter(|theirs| own.trim().parse().is_ok_and(|own: u64| own < *theirs))
                .map(|it| (name, it)),
        );
    }
    Ok(low)
}
