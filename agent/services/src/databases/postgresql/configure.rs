//! Writes `xbeat.conf`, and reloads the server until its settings are in effect.

use std::time::Duration;

use agent_core::Instant;
use agent_core::replication::{Data, PersistentState};
use agent_kernel::clock;

use super::settings::Settings;
use super::{GRACE_PERIOD, PostgresqlEngine, Snapshot};
use crate::databases::engine::EngineError;

pub(super) const SYNCHRONOUS_STANDBY_NAMES: &str = "synchronous_standby_names";
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// One of xbeat's settings that is not in effect.
pub(super) struct OverriddenSetting {
    setting: &'static str,
    since: Instant,
    reloaded_at: Instant,
}

impl PostgresqlEngine {
    /// Returns the settings for the observed server and `state`. `primary_conninfo` is left unchanged.
    pub(super) fn settings_with(&self, snapshot: &Snapshot, state: &PersistentState) -> Settings {
        let mut settings = Settings {
            state: state.clone(),
            standby_slots: self.slots.in_use.clone(),
            ..self.settings.clone()
        };
        let context = &snapshot.context;
        if !context.group.is_empty() {
            settings.group.clone_from(&context.group);
        }
        if let Some(control) = snapshot.files.control {
            settings.system_id = control.system_id;
        }
        if let Some((_, status)) = &snapshot.upstream {
            status.apply_slots(&mut settings, &context.node);
        }
        settings.is_replica =
            snapshot.info.as_ref().map_or(snapshot.files.data() != Data::Primary, |info| info.is_replica);
        settings.exits_on_crash = context.settings.synchronous && !context.in_maintenance;
        settings
    }

    /// Writes the settings if they have changed, and reloads the server unless it has them.
    pub(super) async fn configure(
        &mut self,
        snapshot: &Snapshot,
        settings: Settings,
    ) -> Result<(), EngineError> {
        let digest = settings.digest();
        self.reloaded_digest.take_if(|reloaded| *reloaded != digest);
        self.settings = settings.clone();
        let instance = snapshot.server.instance.clone();
        let is_changed = self.host.writes.run(move || settings.write(&instance)).await?;
        // An earlier write may have outlasted its timeout or its executor, so that no reload followed it. One
        // reload is enough: a server that rejects its configuration would only log that again.
        let is_missed = self.reloaded_digest.is_none()
            && snapshot.info.as_ref().is_some_and(|info| info.digest != digest);
        if self.must_reload(snapshot, is_changed || is_missed)
            && let Some(postmaster) = &snapshot.files.postmaster
        {
            snapshot.server.reload(postmaster).await;
            self.reloaded_digest = Some(digest);
        }
        Ok(())
    }

    fn must_reload(&mut self, snapshot: &Snapshot, is_changed: bool) -> bool {
        let Some(info) = &snapshot.info else { return is_changed };
        let has_other_conninfo =
            info.is_replica && !info.is_streaming && info.primary_conninfo != self.settings.primary_conninfo;
        let setting = if info.standbys != self.settings.standbys() {
            SYNCHRONOUS_STANDBY_NAMES
        } else if has_other_conninfo && !self.settings.primary_conninfo.is_empty() {
            "primary_conninfo"
        } else {
            self.overridden_setting = None;
            return is_changed;
        };
        let now = clock::now();
        self.overridden_setting.take_if(|overridden| overridden.setting != setting);
        let overridden = self.overridden_setting.get_or_insert(OverriddenSetting {
            setting,
            since: now,
            reloaded_at: Instant::ZERO,
        });
        let is_due = is_changed || now >= overridden.reloaded_at.after(RELOAD_INTERVAL);
        if is_due {
            overridden.reloaded_at = now;
        }
        is_due
    }

    /// Returns the problem of a setting that another file overrides, with the remedy.
    pub(super) fn override_problem(&self) -> Option<String> {
        let OverriddenSetting { setting, since, .. } = self.overridden_setting.as_ref()?;
        (clock::now() >= since.after(GRACE_PERIOD)).then(|| {
            format!(
                "{setting} is overridden by ALTER SYSTEM, or by a file that is read after xbeat.conf: remove it there, or run `ALTER SYSTEM RESET {setting}`, then `SELECT pg_reload_conf()`"
            )
        })
    }
}
