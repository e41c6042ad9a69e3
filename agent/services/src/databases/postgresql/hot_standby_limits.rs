//! Raises the settings, such as `max_connections`, that must not be lower on a hot standby than on its
//! primary.
//!
//! With lower values the standby pauses WAL replay or fails to start, and so cannot be promoted. Raising them
//! requires a restart. Each override has a marker in `postgresql.auto.conf`, and is removed once the primary no
//! longer needs it.

use std::io;
use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_core::Instant;
use agent_kernel::clock;
use tracing::info;

use super::server::{ShutdownMode, path_string};
use super::{PostgresqlEngine, Snapshot, auto_conf};
use crate::databases::engine::EngineError;
use crate::databases::postgresql::instance::Instance;
use crate::databases::postgresql::programs::Programs;
use crate::util::blocking;
use crate::util::program::CAPTURE_TIMEOUT;

/// The settings, and the labels under which `pg_controldata` shows the primary's values.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting:"),
    ("max_locks_per_transaction", "max_locks_per_xact setting:"),
    ("max_prepared_transactions", "max_prepared_xacts setting:"),
    ("max_wal_senders", "max_wal_senders setting:"),
    ("max_worker_processes", "max_worker_processes setting:"),
];

/// Interval at which overrides are reviewed.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// The overrides that were found at the last review.
#[derive(Default)]
pub(super) struct Overrides {
    due_at: Instant,
    pub(super) problems: Vec<Problem>,
}

/// The marker of an override. It is a custom parameter, since `ALTER SYSTEM` drops comments.
struct Marker {
    raised: String,
    /// The user's own value in the same file.
    replaced: Option<String>,
}

impl Marker {
    fn parameter(name: &str) -> String {
        format!("xbeat.raised_{name}")
    }

    /// Reads the marker of a setting. Removes it if the user has changed the setting in that file since.
    fn read(instance: &Instance, name: &str) -> io::Result<Option<Self>> {
        let Some(text) = auto_conf::get(instance, &Self::parameter(name))? else { return Ok(None) };
        let mut words = text.split_whitespace().map(str::to_owned);
        let marker = Self { raised: words.next().unwrap_or_default(), replaced: words.next() };
        if auto_conf::get(instance, name)?.as_ref() == Some(&marker.raised) {
            return Ok(Some(marker));
        }
        auto_conf::reset(instance, &Self::parameter(name)).map(|_| None)
    }

    fn raise(instance: &Instance, name: &str, value: u64) -> io::Result<()> {
        let replaced = match Self::read(instance, name)? {
            Some(marker) => marker.replaced,
            None => auto_conf::get(instance, name)?,
        };
        auto_conf::set(
            instance,
            &Self::parameter(name),
            &format!("{value} {}", replaced.unwrap_or_default()),
        )?;
        auto_conf::set(instance, name, &value.to_string())
    }

    fn undo(self, instance: &Instance, name: &str) -> io::Result<()> {
        info!("{}: {name} no longer needs to be {}", instance.directory.display(), self.raised);
        match self.replaced {
            Some(value) => auto_conf::set(instance, name, &value)?,
            None => drop(auto_conf::reset(instance, name)?),
        }
        auto_conf::reset(instance, &Self::parameter(name)).map(drop)
    }
}

/// A setting that is too low, and its value on the primary.
type LowSetting = (&'static str, u64);

impl PostgresqlEngine {
    /// Stops a replica and raises its limits, if they caused WAL replay to pause. Returns whether it did.
    pub(super) async fn raise_limits(&mut self, snapshot: &Snapshot) -> Result<bool, EngineError> {
        let is_paused = snapshot.info.as_ref().is_some_and(|info| info.is_paused);
        // Operators also pause replay, so check only once per pause.
        if std::mem::replace(&mut self.is_pause_checked, is_paused) || !is_paused {
            return Ok(false);
        }
        let instance = &snapshot.server.instance;
        let low = find_low_settings(instance, &self.programs(snapshot)).await?;
        if low.is_empty() {
            return Ok(false);
        }
        self.session = None;
        snapshot.server.stop(ShutdownMode::Fast).await?;
        raise(instance, low).await?;
        Ok(true)
    }

    /// Removes the overrides that are no longer needed, and reports the others. Failures are retried.
    pub(super) async fn review_overrides(&mut self, snapshot: &Snapshot) {
        let Some(info) = snapshot.info.as_ref().filter(|_| clock::now() >= self.overrides.due_at) else {
            return;
        };
        let mut problems = Vec::new();
        for (name, label) in LIMITS {
            problems.extend(
                self.review_override(snapshot, info.is_replica, name, label).await.unwrap_or_default(),
            );
        }
        self.overrides = Overrides { due_at: clock::now().after(REVIEW_INTERVAL), problems };
    }

    async fn review_override(
        &self,
        snapshot: &Snapshot,
        is_replica: bool,
        name: &'static str,
        label: &str,
    ) -> Result<Option<Problem>, EngineError> {
        let instance = snapshot.server.instance.clone();
        let Some(marker) = self.host.writes.run(move || Marker::read(&instance, name)).await? else {
            return Ok(None);
        };
        let statement = format!(
            "SELECT coalesce((SELECT setting FROM pg_file_settings WHERE name = '{name}' \
             AND sourcefile NOT LIKE '%/postgresql.auto.conf' ORDER BY seqno DESC LIMIT 1), boot_val) AS own \
             FROM pg_settings WHERE name = '{name}'"
        );
        let in_other_files = self.session()?.row(&statement).await?.number::<u64>("own");
        let own = marker.replaced.as_ref().map_or(in_other_files, |value| value.parse().ok());
        let instance = snapshot.server.instance.clone();
        let required = primary_value(&control_data(&instance, &self.programs(snapshot)).await?, label);
        if is_replica && required.is_none_or(|required| Some(required) > own) {
            return Ok(Some(
                Details::PostgresqlLimitRaised { setting: name.to_owned(), value: marker.raised }.into(),
            ));
        }
        self.host.writes.run(move || marker.undo(&instance, name)).await?;
        Ok(None)
    }
}

/// Raises the limits of a stopped replica. Returns whether any was too low.
pub(super) async fn raise_all(instance: &Instance, programs: &Programs) -> Result<bool, EngineError> {
    let low = find_low_settings(instance, programs).await?;
    let was_low = !low.is_empty();
    raise(instance, low).await?;
    Ok(was_low)
}

async fn raise(instance: &Instance, low: Vec<LowSetting>) -> Result<(), EngineError> {
    let instance = instance.clone();
    let raised = blocking::run(move || {
        low.into_iter().try_for_each(|(name, value)| {
            info!("{}: setting {name} = {value} to match the primary", instance.directory.display());
            Marker::raise(&instance, name, value)
        })
    });
    Ok(raised.await?)
}

/// Returns the settings that are lower than on the primary.
async fn find_low_settings(instance: &Instance, programs: &Programs) -> Result<Vec<LowSetting>, EngineError> {
    let control_data = control_data(instance, programs).await?;
    let mut low = Vec::new();
    for (name, label) in LIMITS {
        let local_value = programs.setting(instance, name).await?;
        low.extend(
            primary_value(&control_data, label)
                .filter(|primary_value| {
                    local_value.parse().is_ok_and(|local_value: u64| local_value < *primary_value)
                })
                .map(|value| (name, value)),
        );
    }
    Ok(low)
}

async fn control_data(instance: &Instance, programs: &Programs) -> Result<String, EngineError> {
    programs.output("pg_controldata", ["-D", &path_string(&instance.directory)], CAPTURE_TIMEOUT).await
}

fn primary_value(control_data: &str, label: &str) -> Option<u64> {
    control_data.lines().find_map(|line| line.strip_prefix(label)?.trim().parse().ok())
}
