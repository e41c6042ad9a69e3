//! Replaces the data directory with a base backup. Extends `databases::directory_swap` with tablespaces and
//! with directories left by xbeat 0.2.0.

use std::io;
use std::path::{Path, PathBuf};

use super::config_backup;
use super::data_directory::ControlFile;
use super::instance::Instance;
use super::tablespaces::{self, discard};
use crate::databases::directory_swap::DirectorySwap;
use crate::databases::discarded::{Discarded, Layout};
use crate::databases::owner::LegacyDirectory;

impl Layout for Instance {
    fn directory_swap(&self) -> DirectorySwap<'_> {
        DirectorySwap { owner: &self.owner, directory: &self.directory }
    }

    fn has_database(&self, data: &Path) -> bool {
        // Unlike `pg_control`, this file also identifies a damaged database.
        self.owner.exists(&data.join("PG_VERSION")).unwrap_or(false)
    }

    fn external_locations(&self, data: &Path) -> io::Result<Vec<PathBuf>> {
        tablespaces::external_locations(&self.owner, data)
    }

    fn remove_data(&self, data: &Path) -> io::Result<()> {
        discard(self, data)
    }
}

/// Returns the directory in which the base backup is built.
pub(super) fn clone_path(instance: &Instance) -> io::Result<PathBuf> {
    instance.directory_swap().clone_path()
}

/// Replaces the old data with the base backup. [`remove_leftovers`] deletes the old data unless it is kept.
pub(super) fn swap(instance: &Instance, clone: &Path) -> io::Result<()> {
    let old = instance.directory_swap().swap(clone)?;
    Discarded::new(instance).keep_directory(&old);
    Ok(())
}

/// Takes ownership of directories left by an earlier release, and recovers from an interrupted swap.
pub(super) fn recover(instance: &Instance) -> io::Result<()> {
    instance.owner.take_ownership(instance.parent(), LegacyDirectory::Parent)?;
    config_backup::take_ownership(instance)?;
    instance.directory_swap().recover(|old| ControlFile::exists_in(&instance.owner, old))
}

/// Removes old data and incomplete base backups.
pub(super) fn remove_leftovers(instance: &Instance) -> io::Result<()> {
    instance.directory_swap().leftovers().iter().try_for_each(|old| discard(instance, old))
}
