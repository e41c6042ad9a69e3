//! Stores the groups for which `xbeat standby --keep` has put this node on standby.

use std::collections::BTreeSet;
use std::io;

use agent_common::GroupSet;
use agent_config::settings::Settings;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::state_file;

const FILE: &str = "standby.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptStandby {
    /// This includes groups that are added later.
    all: bool,
    groups: BTreeSet<String>,
}

impl KeptStandby {
    /// A damaged file counts for all groups, since an operator wanted this node kept out of some.
    pub fn load(settings: &Settings) -> Self {
        state_file::load(&settings.runtime.state_dir, FILE).unwrap_or_else(|error| {
            warn!(
                "{FILE} cannot be read, so this node stays on standby until `xbeat standby --off`: {error}"
            );
            Self { all: true, groups: BTreeSet::new() }
        })
    }

    pub fn store(&self, settings: &Settings) -> io::Result<()> {
        state_file::store(&settings.runtime.state_dir, FILE, self)
    }

    /// Returns the value with the standby for `group` (`None`: all groups) kept or ended.
    #[must_use]
    pub fn with(&self, group: Option<&str>, is_kept: bool, settings: &Settings) -> Self {
        let Some(group) = group else { return Self { all: is_kept, groups: BTreeSet::new() } };
        let kept = self.groups(settings).iter().map(|id| settings.group_name(id));
        let others = kept.filter(|name| *name != group);
        Self {
            all: self.all && is_kept,
            groups: others.chain(is_kept.then_some(group)).map(str::to_owned).collect(),
        }
    }

    /// Forgets removed groups, so that a later one of the same name does not inherit the standby.
    #[must_use]
    pub fn without_removed(&self, settings: &Settings) -> Self {
        let is_listed = |name: &&String| settings.listed_groups().any(|(_, group)| group.name == **name);
        Self { all: self.all, groups: self.groups.iter().filter(is_listed).cloned().collect() }
    }

    pub fn groups(&self, settings: &Settings) -> GroupSet {
        let eligible = settings.listed_groups().filter(|(_, group)| group.prefer.contains(&settings.me));
        eligible
            .filter(|(_, group)| self.all || self.groups.contains(&group.name))
            .map(|(id, _)| id)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_names_the_groups_until_each_is_ended() {
        let config = include_str!("../../../../configs/three-node-witness.toml");
        let (mut settings, _) = agent_config::parse("xbeat.toml", config, "alpha").unwrap();
        let directory = tempfile::tempdir().unwrap();
        settings.runtime.state_dir = directory.path().to_owned();
        let kept = || {
            let groups = KeptStandby::load(&settings).groups(&settings);
            Vec::from_iter(groups.iter().map(|id| settings.group_name(id)))
        };
        assert!(kept().is_empty());
        for (group, is_kept, expected) in [
            (Some("web"), true, &["web"][..]),
            (None, true, &["web", "database"]),
            (Some("web"), false, &["database"]),
            (None, false, &[]),
        ] {
            KeptStandby::load(&settings).with(group, is_kept, &settings).store(&settings).unwrap();
            assert_eq!(kept(), expected);
        }
        std::fs::write(directory.path().join(FILE), "{\"all\":").unwrap();
        assert_eq!(kept(), ["web", "database"]);
    }
}
