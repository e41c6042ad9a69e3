//! Loads and saves `maintenance.toml` in the state directory: maintenance mode, group reservations, sync sets
//! and the reboot lock. They thus survive restarts of the agent and reboots.

use std::io;
use std::path::PathBuf;

use agent_common::{GroupId, Maintenance, NodeId, NodeSet, VersionedSyncSet};
use agent_core::RebootLock;
use agent_core::config::PersistentNodeState;
use serde::{Deserialize, Serialize};

use crate::files;
use crate::hosts::replace_file;
use crate::settings::Settings;

pub const FILE: &str = "maintenance.toml";
/// Size limit in bytes. A file with every group is far smaller.
const FILE_MAX: u64 = 1024 * 1024;
const HEADER: &str = "# Whether maintenance is on (the number is odd then), which groups are reserved for the node that has them,\n\
                    # which nodes have all data of a database, and which node may reboot.\n\
                    # Written by the agent: run `xbeat maintenance off` instead of changing it.\n\n";

#[derive(Debug, Default, Serialize, Deserialize)]
struct File {
    number: u64,
    without: NodeSet,
    /// The node that has the reboot lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    turn: Option<NodeId>,
    /// Whether this node has the reboot lock, and was about to reboot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_gone: bool,
    #[serde(default, rename = "group")]
    groups: Vec<Reservation>,
    #[serde(default, rename = "database", skip_serializing_if = "Vec::is_empty")]
    databases: Vec<StoredSyncSet>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Reservation {
    name: String,
    node: NodeId,
    /// Whether only that node has the group's newest data.
    #[serde(default)]
    has_newest_data: bool,
}

/// The sync set of a group with a replicated database.
#[derive(Debug, Serialize, Deserialize)]
struct StoredSyncSet {
    group: String,
    /// The nodes that have all data.
    in_sync: NodeSet,
    number: u64,
    #[serde(default)]
    is_agreed: bool,
}

const REMEDY: &str =
    "It records maintenance mode and the groups' reservations. If maintenance is off, delete the file";

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("{} cannot be read: {error}. {REMEDY}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("{} is damaged. {REMEDY}", path.display())]
    Damaged { path: PathBuf },
}

/// Loads the persistent state at startup. A node that does not know its reservations must not vote, so the
/// error includes a remedy.
pub fn load(settings: &Settings) -> Result<PersistentNodeState, LoadError> {
    let path = settings.runtime.state_dir.join(FILE);
    let text = match files::read_text(&path, FILE_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(PersistentNodeState::default()),
        Err(error) => return Err(LoadError::Unreadable { path, error }),
    };
    let file: File = toml::from_str(&text).map_err(|_| LoadError::Damaged { path })?;
    let found =
        settings.groups.iter().map(|group| file.groups.iter().find(|reserved| reserved.name == group.name));
    let newest = GroupId::all()
        .zip(found.clone())
        .filter(|(_, found)| found.is_some_and(|reserved| reserved.has_newest_data));
    let in_sync = settings.groups.iter().map(|group| {
        let found = file.databases.iter().find(|stored| stored.group == group.name);
        found.map_or_else(VersionedSyncSet::default, |stored| VersionedSyncSet {
            nodes: stored.in_sync,
            version: stored.number,
            is_committed: stored.is_agreed,
        })
    });
    Ok(PersistentNodeState {
        maintenance: Maintenance { number: file.number, abandoned_nodes: file.without },
        reserved_for: found.map(|found| found.map(|reserved| reserved.node)).collect(),
        newest_data: newest.map(|(id, _)| id).collect(),
        sync_sets: in_sync.collect(),
        reboot_lock: if file.has_gone {
            RebootLock::Rebooting
        } else {
            file.turn.map_or(RebootLock::Free, RebootLock::For)
        },
    })
}

/// Saves the persistent state, and syncs it to disk.
pub fn save(settings: &Settings, state: &PersistentNodeState) -> io::Result<()> {
    let groups = GroupId::all().zip(&settings.groups).zip(&state.reserved_for);
    let groups = groups.filter_map(|((id, group), reserved)| {
        let has_newest_data = state.newest_data.contains(id);
        reserved.map(|node| Reservation { name: group.name.clone(), node, has_newest_data })
    });
    let databases = settings.groups.iter().zip(&state.sync_sets).filter(|(_, in_sync)| in_sync.version != 0);
    let databases = databases.map(|(group, in_sync)| StoredSyncSet {
        group: group.name.clone(),
        in_sync: in_sync.nodes,
        number: in_sync.version,
        is_agreed: in_sync.is_committed,
    });
    let Maintenance { number, abandoned_nodes: without } = state.maintenance;
    let file = File {
        number,
        without,
        turn: state.reboot_lock.node(settings.me),
        has_gone: state.reboot_lock == RebootLock::Rebooting,
        groups: groups.collect(),
        databases: databases.collect(),
    };
    let text = toml::to_string(&file).map_err(io::Error::other)?;
    replace_file(&settings.runtime.state_dir, FILE, &format!("{HEADER}{text}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_common::GroupSet;

    use super::*;
    use crate::reader;

    #[test]
    fn reservations_survive_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "[cluster]\nname = \"web\"\nnode = \"alpha\"\n[[node]]\nname = \"alpha\"\n[[node]]\nname = \"beta\"\n\
             [[node]]\nname = \"gamma\"\n[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n[[group]]\nname = \"one\"\n\
             prefer = [\"alpha\"]\n[[group]]\nname = \"two\"\nprefer = [\"alpha\"]\n[runtime]\nstate_dir = \"{}\"\n",
            dir.path().display()
        );
        let settings = reader::parse("xbeat.toml", &text, "alpha").unwrap().0;
        assert_eq!(load(&settings).unwrap(), PersistentNodeState::default());
        let state = PersistentNodeState {
            maintenance: Maintenance { number: 7, abandoned_nodes: NodeSet(0b100) },
            reserved_for: vec![None, Some(NodeId::FIRST)],
            newest_data: GroupSet(0b10),
            sync_sets: vec![
                VersionedSyncSet { nodes: NodeSet(0b101), version: 7, is_committed: true },
                VersionedSyncSet::default(),
            ],
            reboot_lock: RebootLock::Free,
        };
        for turn in [RebootLock::For(NodeId::FIRST), RebootLock::Rebooting, RebootLock::Free] {
            let state = PersistentNodeState { reboot_lock: turn, ..state.clone() };
            save(&settings, &state).unwrap();
            assert_eq!(load(&settings).unwrap(), state);
        }
        let text = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        let later = text.replace("[[group]]\n", "[[group]]\nsince = 7\n") + "[reason]\nby = \"root\"\n";
        std::fs::write(dir.path().join(FILE), later).unwrap();
        assert_eq!(load(&settings).unwrap(), state, "a later release may keep more");
        std::fs::write(dir.path().join(FILE), "number = ").unwrap();
        assert!(load(&settings).unwrap_err().to_string().contains("maintenance.toml is damaged"));
    }
}
