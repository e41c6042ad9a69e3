//! Reads the executor's state file, which records its groups for the next executor and for the daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent_config::files;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tracing::warn;

/// Size limit in bytes. Real files are far smaller.
const SIZE_MAX: u64 = 64 * 1024 * 1024;

/// Returns the file of the executor that listens on `socket`.
pub fn path(socket: &Path) -> PathBuf {
    socket.with_extension("services")
}

/// Reads the file. A missing or corrupt file counts as empty.
pub fn read<T: DeserializeOwned + Default>(file: &Path) -> T {
    files::read_json(file, SIZE_MAX).unwrap_or_else(|error| {
        warn!("{} is unreadable, corrupt or from another version: {error}", file.display());
        T::default()
    })
}

/// Returns the groups whose services the executor on `socket` may be running or has not stopped yet, each
/// with whether it is exclusive. Another version may have written the file.
pub fn groups(socket: &Path) -> BTreeMap<String, bool> {
    #[derive(Default, Deserialize)]
    struct StoredGroup {
        #[serde(default)]
        services: Vec<StoredService>,
    }
    #[derive(Deserialize)]
    struct StoredService {
        exclusive: Option<bool>,
    }
    let known: BTreeMap<String, StoredGroup> = read(&path(socket));
    let are_exclusive =
        |known: &StoredGroup| known.services.iter().any(|service| service.exclusive != Some(false));
    known.into_iter().map(|(name, known)| (name, are_exclusive(&known))).collect()
}
