//! Stores the preparation for a change of the configuration, so that it outlasts the reload, a rollback and a crash.
//!
//! The *preparation* is the largest `initdead`, and a planned holder for each group that not all nodes have.
//! The core's placement leaves such a group to that node.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use agent_api::request::Preparation;
use agent_config::settings::Settings;
use agent_core::config;
use agent_kernel::clock;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::state_file;

const FILE: &str = "prepared.json";
/// How long groups are left to their planned holders. By then, the nodes have rolled back a push that was cut off.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(660);

#[derive(Debug, thiserror::Error)]
#[error("{} cannot be read, so this node may have forgotten a promise: wait for the largest `initdead` of all nodes, then delete it", .0.display())]
pub struct LoadError(PathBuf, #[source] io::Error);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Prepared {
    #[serde(flatten)]
    preparation: Preparation,
    at: Timestamp,
}

impl Prepared {
    pub fn load(settings: &Settings) -> Result<Self, LoadError> {
        let state_dir = &settings.runtime.state_dir;
        state_file::load(state_dir, FILE).map_err(|error| LoadError(state_dir.join(FILE), error))
    }

    pub fn store(&self, settings: &Settings) -> io::Result<()> {
        state_file::store(&settings.runtime.state_dir, FILE, self)
    }

    /// Returns the state for the next change. An earlier one may have left a longer `initdead` on some node.
    #[must_use]
    pub fn followed_by(&self, mut preparation: Preparation) -> Self {
        preparation.initdead = preparation.initdead.max(self.preparation.initdead);
        Self { preparation, at: Timestamp::now() }
    }

    /// Returns the state after a change. `initdead` stays unless all nodes are known to have the same file.
    #[must_use]
    pub fn committed(&self, are_all_identical: bool) -> Self {
        let initdead = self.preparation.initdead.filter(|_| !are_all_identical);
        Self { preparation: Preparation { initdead, ..Preparation::default() }, ..Self::default() }
    }

    /// Returns the largest `initdead` that a reload may change to or from.
    pub fn initdead(&self) -> Duration {
        self.preparation.initdead.unwrap_or_default()
    }

    /// Returns whether the current change has planned a holder for the group.
    pub fn places(&self, group: &str) -> bool {
        self.preparation.holders.contains_key(group) && !self.time_left().is_zero()
    }

    pub fn to_core(&self, settings: &Settings) -> config::Preparation {
        let until = clock::now().after(self.time_left());
        let mut core = config::Preparation { initdead: self.initdead(), until, ..config::Preparation::NONE };
        for (holder, group) in core.holders.iter_mut().zip(&settings.groups) {
            let planned = self.preparation.holders.get(&group.name);
            *holder =
                settings.listed_ids().find(|id| planned.is_some_and(|name| name == settings.node_name(*id)));
        }
        core
    }

    fn time_left(&self) -> Duration {
        HOLDERS_TIMEOUT.saturating_sub(Timestamp::now().duration_since(self.at).unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use agent_common::NodeId;

    use super::*;

    #[test]
    fn initdead_outlasts_every_change_until_all_nodes_have_one_file() {
        let config = include_str!("../../../../configs/three-node-witness.toml");
        let (mut settings, _) = agent_config::parse("xbeat.toml", config, "alpha").unwrap();
        let directory = tempfile::tempdir().unwrap();
        settings.runtime.state_dir = directory.path().to_owned();
        let long = Duration::from_secs(6);
        let holders = [("database".to_owned(), "beta".to_owned())].into();
        Prepared::default()
            .followed_by(Preparation { initdead: Some(long), holders })
            .store(&settings)
            .unwrap();

        let prepared = Prepared::load(&settings).unwrap();
        assert_eq!(prepared.to_core(&settings).holders[..2], [None, NodeId::new(1)]);
        let expired = Prepared { at: Timestamp::now() - HOLDERS_TIMEOUT, ..prepared.clone() };
        for later in [expired, prepared.followed_by(Preparation::default()), prepared.committed(false)] {
            assert_eq!((later.initdead(), later.places("database")), (long, false));
        }
        assert!(prepared.places("database") && prepared.committed(true) == Prepared::default());

        std::fs::write(directory.path().join(FILE), "").unwrap();
        assert!(Prepared::load(&settings).is_err());
    }
}
