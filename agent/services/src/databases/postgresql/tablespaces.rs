//! Maps tablespaces and an external WAL directory for a base backup, and removes the old ones afterwards.
//!
//! Each backup gets its own subdirectory in every external location. The old data therefore stays intact, and
//! swapping the data directory also switches all its symlinks to the new locations.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::instance::Instance;
use crate::databases::discarded;
use crate::databases::owner::{LegacyDirectory, Owner};
use crate::databases::shell::quote_path;

/// The WAL directory, which may be a symlink.
const WAL: &str = "pg_wal";
/// The subdirectories of each location. A backup uses one that neither the current nor the kept data does.
const CLONE_SUBDIRECTORIES: [&str; 3] = ["xbeat-a", "xbeat-b", "xbeat-c"];

/// A tablespace of the primary, and the local directory that it is mapped to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tablespace {
    source: PathBuf,
    pub(super) target: PathBuf,
    is_wal: bool,
}

impl Tablespace {
    /// Chooses the local directory for the tablespace at `source` on the primary.
    pub(super) fn plan(instance: &Instance, source: PathBuf) -> io::Result<Self> {
        let mut used = external_locations(&instance.owner, &instance.directory)?;
        used.extend(external_locations(&instance.owner, &discarded::path(&instance.directory))?);
        let location = source.parent().filter(|_| is_clone_subdirectory(&source)).unwrap_or(&source);
        let [first, second, third] = CLONE_SUBDIRECTORIES.map(|name| location.join(name));
        let target = [first, second].into_iter().find(|target| !used.contains(target)).unwrap_or(third);
        Ok(Self { source, target, is_wal: false })
    }

    /// Chooses the directory for the new WAL, if this node keeps its WAL outside the data directory.
    pub(super) fn plan_wal(instance: &Instance) -> io::Result<Option<Self>> {
        let Some(link) = external_wal(&instance.owner, &instance.directory)? else { return Ok(None) };
        Ok(Some(Self { is_wal: true, ..Self::plan(instance, link)? }))
    }

    /// Creates the directory, removing anything that an interrupted backup left there.
    pub(super) fn create(&self, instance: &Instance) -> io::Result<()> {
        let location = self.target.parent().unwrap_or(&self.target);
        self.recreate(&instance.owner, location).map_err(|error| {
            if error.kind() != io::ErrorKind::PermissionDenied {
                return error;
            }
            let user = &instance.owner.name;
            let location = quote_path(location);
            io::Error::new(error.kind(), format!("{error}: run `install -d -o {user} {location}`"))
        })
    }

    fn recreate(&self, owner: &Owner, location: &Path) -> io::Result<()> {
        owner.take_ownership(location, LegacyDirectory::Tablespace(&CLONE_SUBDIRECTORIES))?;
        owner.remove(&self.target)?;
        owner.create_parents(&self.target)?;
        owner.create_directory(&self.target)
    }

    /// Returns the `pg_basebackup` option for this mapping.
    pub(super) fn option(&self) -> String {
        if self.is_wal {
            return format!("--waldir={}", self.target.display());
        }
        let escaped = |path: &Path| path.to_string_lossy().replace('=', "\\=");
        format!("--tablespace-mapping={}={}", escaped(&self.source), escaped(&self.target))
    }
}

/// Returns the tablespace locations that a data directory links to.
fn tablespace_locations(owner: &Owner, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let links = owner.entries(&directory.join("pg_tblspc"))?;
    links.iter().filter_map(|link| owner.link_target(link).transpose()).collect()
}

/// Returns the WAL directory, if it is outside the data directory.
fn external_wal(owner: &Owner, directory: &Path) -> io::Result<Option<PathBuf>> {
    owner.link_target(&directory.join(WAL))
}

/// Returns the tablespace locations and the external WAL directory of a data directory.
pub(super) fn external_locations(owner: &Owner, directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(tablespace_locations(owner, directory)?.into_iter().chain(external_wal(owner, directory)?).collect())
}

/// Returns whether removing an old location would affect the current data. An operator may have moved that
/// since the old data was replaced.
fn is_in_use(instance: &Instance, location: &Path) -> io::Result<bool> {
    let owner = &instance.owner;
    let resolve = |path: &Path| io::Result::Ok(owner.real_path(path)?.unwrap_or_else(|| path.to_owned()));
    let location = resolve(location)?;
    for current in external_locations(owner, &instance.directory)?.iter().chain([&instance.directory]) {
        let current = resolve(current)?;
        let is_clone = is_clone_subdirectory(&current) && current.parent() == Some(&location);
        if current.starts_with(&location) && !is_clone {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes an old data directory or a clone, including the external locations that the current data does not
/// use.
pub(super) fn discard(instance: &Instance, data: &Path) -> io::Result<()> {
    let owner = &instance.owner;
    let version = owner.try_read(&data.join("PG_VERSION"))?.unwrap_or_default();
    for tablespace in &tablespace_locations(owner, data)? {
        if is_in_use(instance, tablespace)? {
            continue;
        }
        if is_clone_subdirectory(tablespace) {
            if let Some(location) = tablespace.parent() {
                owner.take_ownership(location, LegacyDirectory::Tablespace(&CLONE_SUBDIRECTORIES))?;
            }
            ignore_inaccessible(owner.remove(tablespace))?;
        } else if !version.is_empty() {
            ignore_inaccessible(discard_version(owner, tablespace, version.trim()))?;
        }
    }
    if let Some(link) = external_wal(owner, data)?
        && !is_in_use(instance, &link)?
    {
        ignore_inaccessible(discard_wal(owner, &link))?;
    }
    owner.remove(data)
}

/// Ignores failures caused by a symlink that dangles or points to another user's files. The data directory is
/// removed anyway.
fn ignore_inaccessible(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound) => {
            warn!("cannot remove all of the old data: {error}");
            Ok(())
        }
        removed => removed,
    }
}

/// Returns whether xbeat created this directory for a clone.
fn is_clone_subdirectory(directory: &Path) -> bool {
    CLONE_SUBDIRECTORIES.iter().any(|name| directory.ends_with(name))
}

/// Removes old WAL. A new clone may have its WAL in a subdirectory.
fn discard_wal(owner: &Owner, directory: &Path) -> io::Result<()> {
    if is_clone_subdirectory(directory) {
        owner.remove(directory)
    } else {
        owner.clear(directory, &CLONE_SUBDIRECTORIES)
    }
}

/// Removes one major version's data from a tablespace. Other versions may share the location.
fn discard_version(owner: &Owner, tablespace: &Path, version: &str) -> io::Result<()> {
    let prefix = format!("PG_{version}_");
    let is_old =
        |entry: &&PathBuf| entry.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
    owner.entries(tablespace)?.iter().filter(is_old).try_for_each(|entry| owner.remove(entry))
}
