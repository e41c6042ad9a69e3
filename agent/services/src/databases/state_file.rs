//! Reads and writes xbeat's state file in a data directory. Its presence means that the data belongs to the
//! group.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::replication::PersistentState;

use super::owner::Owner;

const FILE: &str = "xbeat";
const AHEAD_MARKER: &str = "newer than the primary";
const ALONE_SINCE_PREFIX: &str = "without replicas since ";
const SOURCE_PREFIX: &str = "replicated from ";
const HEADING: &str = "# Written by xbeat: these data belong to a group. On a node that follows, those of its primary replace them.\n";

/// Reads the state, or returns `None` if the data never belonged to the group. The file does not store the
/// standbys. This may block.
pub(super) fn read(owner: &Owner, directory: &Path) -> io::Result<Option<PersistentState>> {
    let Some(text) = owner.read_if_exists(&path(directory))? else { return Ok(None) };
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    let [sync_set, run, marker, source] = std::array::from_fn(|_| lines.next().unwrap_or_default());
    Ok(Some(PersistentState {
        run: run.to_owned(),
        is_ahead: marker == AHEAD_MARKER,
        source: source.strip_prefix(SOURCE_PREFIX).unwrap_or_default().to_owned(),
        alone_since: marker.strip_prefix(ALONE_SINCE_PREFIX).and_then(|seconds| seconds.parse().ok()),
        ..PersistentState::from_sync_set_line(sync_set)
    }))
}

/// Writes the file, unless it is up to date. This may block.
pub(super) fn write(owner: &Owner, directory: &Path, state: &PersistentState) -> io::Result<()> {
    let mut text = format!("{HEADING}{}\n{}\n", state.sync_set_line(), state.run);
    if state.is_ahead {
        text += AHEAD_MARKER;
    } else if let Some(seconds) = state.alone_since {
        text += &format!("{ALONE_SINCE_PREFIX}{seconds}");
    }
    if !state.source.is_empty() {
        text += &format!("\n{SOURCE_PREFIX}{}\n", state.source);
    }
    let path = path(directory);
    if owner.try_read(&path)?.is_some_and(|before| before == text) {
        return Ok(());
    }
    owner.replace(&path, &text, 0o644)
}

pub(super) fn path(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips() {
        let owner = Owner::current();
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read(&owner, directory.path()).unwrap(), None);
        let ahead = PersistentState {
            run: "f00".to_owned(),
            is_ahead: true,
            ..PersistentState::from_sync_set_line("3 8 beta")
        };
        let replica = PersistentState { source: "beta".to_owned(), ..PersistentState::default() };
        for state in [ahead, replica, PersistentState { alone_since: Some(7), ..PersistentState::default() }]
        {
            write(&owner, directory.path(), &state).unwrap();
            assert_eq!(read(&owner, directory.path()).unwrap(), Some(state));
        }
    }

    #[test]
    fn state_files_of_earlier_releases_are_read() {
        for name in ["redis.kept", "mariadb-primary.kept", "mariadb-replica.kept"] {
            for (release, text) in test_support::release_samples(name) {
                let directory = tempfile::tempdir().unwrap();
                std::fs::write(path(directory.path()), &text).unwrap();
                let state = read(&Owner::current(), directory.path()).unwrap().unwrap();
                let lines: Vec<&str> = text.lines().collect();
                assert_eq!([&state.sync_set_line(), &state.run], [lines[1], lines[2]], "{name} of {release}");
                assert!(state.last_version > 0 && !state.is_ahead, "{name} of {release}: {state:?}");
            }
        }
    }

    /// The directory comes from `redis.conf`, which the server's user controls.
    #[test]
    fn state_is_not_written_where_the_servers_user_cannot_write() {
        let Some(owner) = Owner::other("nobody") else { return };
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .unwrap();
        std::fs::write(path(directory.path()), "root's").unwrap();
        let state = PersistentState { run: "f00".to_owned(), ..PersistentState::default() };
        assert!(write(&owner, directory.path(), &state).is_err());
        assert_eq!(std::fs::read_to_string(path(directory.path())).unwrap(), "root's");

        std::os::unix::fs::chown(directory.path(), Some(owner.user.as_raw()), None).unwrap();
        write(&owner, directory.path(), &state).unwrap();
        assert_eq!(read(&owner, directory.path()).unwrap(), Some(state));
    }
}
