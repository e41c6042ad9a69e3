//! Reads a server's on-disk state: its data directory, binary logs, state file and option files.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::replication::PersistentState;

use super::instance::Instance;
use super::option_files::{BINARY_LOG, StartupRole};
use crate::databases::directory_swap::{DirectorySwap, is_data};
use crate::databases::discarded::Layout;
use crate::databases::state_file;

/// The system schema, which exists in every initialized data directory.
pub(super) const SYSTEM_SCHEMA: &str = "mysql";
/// The other schemas that the server creates itself.
const BUILTIN_SCHEMAS: [&str; 2] = ["performance_schema", "sys"];
/// The schema that MariaDB may create at installation, containing only `db.opt`.
const TEST_SCHEMA: &str = "test";
/// Free bytes below which a disk counts as full.
const FREE_SPACE_MIN: u64 = 16 << 20;

#[derive(Clone, Debug)]
pub(super) struct DiskState {
    pub(super) state: Option<PersistentState>,
    pub(super) settings: Option<StartupRole>,
    /// Set if the role is stored in an option file from xbeat 0.3.0, which may have been copied from the
    /// other node.
    pub(super) is_role_shared: bool,
    pub(super) has_data: bool,
    /// Set if there are only built-in schemas. This counts as having no data: a freshly installed node must
    /// not take the group from the node that has the data.
    pub(super) is_new: bool,
    /// A data or log directory whose disk is full.
    pub(super) full_disk: Option<PathBuf>,
}

impl DiskState {
    pub(super) fn read(instance: &Instance) -> io::Result<Self> {
        let owner = &instance.owner;
        let directory = &instance.directory;
        let state = state_file::read(owner, directory)?;
        let has_data = owner.exists(&directory.join(SYSTEM_SCHEMA))?;
        let is_new = has_data && state.is_none() && !has_databases(instance, directory)?;
        let full_disk = instance
            .disks()
            .into_iter()
            .find(|disk| has_data && owner.file_system(disk).is_ok_and(|found| found.free < FREE_SPACE_MIN));
        let (settings, is_role_shared) = StartupRole::read(instance)?;
        Ok(Self { state, settings, is_role_shared, has_data, is_new, full_disk })
    }

    /// Returns whether the last role that xbeat configured was primary.
    pub(super) fn was_primary(&self) -> bool {
        self.settings.is_some_and(|settings| settings.is_primary)
    }
}

impl Layout for Instance {
    fn directory_swap(&self) -> DirectorySwap<'_> {
        self.directory_swap()
    }

    /// A freshly installed server has nothing to keep.
    fn has_database(&self, data: &Path) -> bool {
        self.owner.exists(&data.join(SYSTEM_SCHEMA)).unwrap_or(false)
            && has_databases(self, data).unwrap_or(true)
    }
}

fn has_databases(instance: &Instance, directory: &Path) -> io::Result<bool> {
    for entry in instance.owner.entries(directory)?.iter().filter(|entry| is_data(entry)) {
        if is_database(instance, entry)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_database(instance: &Instance, entry: &Path) -> io::Result<bool> {
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    // The server encodes these characters in the name of a database directory, so such an entry is not a
    // database.
    let is_internal =
        name.starts_with(['#', '.']) || name == SYSTEM_SCHEMA || BUILTIN_SCHEMAS.contains(&&*name);
    if is_internal || !instance.owner.exists(&entry.join("."))? {
        return Ok(false);
    }
    Ok(name != TEST_SCHEMA || instance.owner.entries(entry)?.iter().any(|file| !file.ends_with("db.opt")))
}

/// Returns the files named `stem` whose extension satisfies `is_wanted`, in numerical order.
pub(super) fn with_stem(
    instance: &Instance,
    stem: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> io::Result<Vec<PathBuf>> {
    let mut files = instance.owner.entries(stem.parent().unwrap_or(&instance.directory))?;
    files.retain(|file| {
        file.with_extension("") == stem
            && file.extension().is_some_and(|end| is_wanted(&end.to_string_lossy()))
    });
    files.sort_by_key(|file| (file.as_os_str().len(), file.clone()));
    Ok(files)
}

pub(super) fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the path of the active binary log.
pub(super) fn newest_log(instance: &Instance) -> io::Result<Option<PathBuf>> {
    let stem = instance.log_base_path("log-bin").unwrap_or_else(|| instance.directory.join(BINARY_LOG));
    Ok(with_stem(instance, &stem, is_number)?.pop())
}

pub(super) fn newest_log_length(instance: &Instance) -> io::Result<u64> {
    newest_log(instance)?.map_or(Ok(0), |log| instance.owner.file_size(&log))
}
