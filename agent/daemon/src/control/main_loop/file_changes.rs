//! Detects edits to the configuration, the key file or a BGP password that have not been reloaded.
//!
//! Such an edit would take effect unexpectedly at the next boot, or prevent the agent from starting.

use agent_api::status::ModifiedFile;
use agent_config::keys;
use agent_config::settings::Settings;

use crate::bgp;
use crate::control::main_loop::MainLoop;
use crate::handover::config_snapshot::ConfigSnapshot;
use crate::handover::watched_file::WatchedFile;
use crate::handover::{config_changes, groups};

pub(super) fn watch_bgp_passwords(settings: &Settings) -> Vec<WatchedFile> {
    let routers = settings.bgp.iter().flat_map(|bgp| &bgp.routers);
    routers.filter_map(|router| router.password_file.as_deref()).map(WatchedFile::new).collect()
}

impl MainLoop {
    pub(super) fn detect_file_changes(&mut self) {
        let configuration = self.context.agent.process.configuration.poll();
        if let Some(differs) = configuration {
            self.context.agent.process.changed_files.configuration =
                differs.then(|| self.pending_config_change()).flatten();
        }
        if let Some(differs) = self.key_file.poll() {
            let path = &self.context.agent.settings.key_file;
            self.context.agent.process.changed_files.keys = differs.then(|| ModifiedFile {
                file: path.display().to_string(),
                parts: Vec::new(),
                error: keys::load(path).err().map(|error| error.to_string()),
            });
        }
        let is_password_edited = self.bgp_passwords.iter_mut().any(|file| file.poll().is_some());
        let agent = &mut self.context.agent;
        if agent.settings.bgp.is_some() && (is_password_edited || configuration.is_some()) {
            let view = agent.bgp.load();
            let new = agent.process.invocation.settings();
            let changed = &mut agent.process.changed_files;
            changed.bgp_passwords = bgp::changed_passwords(&agent.settings, &view);
            changed.bgp_sessions =
                new.map(|(new, _)| bgp::changed_sessions(&agent.settings, &view, &new)).unwrap_or_default();
        }
    }

    /// Describes the pending configuration change. Returns `None` if the edit has no effect on this node, as
    /// with a changed comment.
    fn pending_config_change(&self) -> Option<ModifiedFile> {
        let settings = &self.context.agent.settings;
        let invocation = &self.context.agent.process.invocation;
        let file = invocation.config.display().to_string();
        match invocation.settings() {
            Ok((mut new, _)) => {
                groups::assign_ids(&mut new, &ConfigSnapshot::from_settings(settings).groups);
                let parts: Vec<String> =
                    config_changes::changed_sections(settings, &new).into_iter().map(str::to_owned).collect();
                (!parts.is_empty()).then_some(ModifiedFile { file, parts, error: None })
            }
            Err(errors) => Some(ModifiedFile { file, parts: Vec::new(), error: Some(errors.to_string()) }),
        }
    }
}
