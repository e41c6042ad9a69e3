//! Tablespaces and WAL outside of the data directory, which has links to them. A copy gets its own directories there. So the old data
//! stay complete, and a copy that replaces the data directory also has everything outside of it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::instance::Instance;
use crate::databases::owner::{Inherited, Owner};
use crate::databases::shell::word;

/// The directory of the WAL, or a link to it.
const WAL: &str = "pg_wal";
/// Two directories in each tablespace: a copy gets the one that the data here do not use.
const COPIES: [&str; 2] = ["xbeat-a", "xbeat-b"];

/// A tablespace of the primary, and the directory for its copy on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tablespace {
    theirs: PathBuf,
    pub(super) here: PathBuf,
    is_wal: bool,
}

impl Tablespace {
    /// Plans the copy of a tablespace. `theirs`: its path on the primary.
    pub(super) fn plan(instance: &Instance, theirs: PathBuf) -> io::Result<Self> {
        let mut used = of(&instance.owner, &instance.directory)?;
        used.extend(wal(&instance.owner, &instance.directory)?);
        let location = theirs.parent().filter(|_| is_of_copy(&theirs)).unwrap_or(&theirs);
        let [one, other] = COPIES.map(|name| location.join(name));
        let here = if used.contains(&one) { other } else { one };
        Ok(Self { theirs, here, is_wal: false })
    }

    /// Plans the copy of the WAL, if this node has it outside of the data directory.
    pub(super) fn plan_wal(instance: &Instance) -> io::Result<Option<Self>> {
        let Some(link) = wal(&instance.owner, &instance.directory)? else { return Ok(None) };
        Ok(Some(Self { is_wal: true, ..Self::plan(instance, link)? }))
    }

    /// Creates the directory, without anything that an interrupted copy has left there.
    pub(super) fn make(&self, instance: &Instance) -> io::Result<()> {
        let location = self.here.parent().unwrap_or(&self.here);
        let make = || {
            instance.owner.inherit(location, Inherited::Tablespace(&COPIES))?;
            instance.owner.remove(&self.here)?;
            instance.owner.make_parent(&self.here)?;
            instance.owner.make_directory(&self.here)
        };
        make().map_err(|error| {
            if error.kind() != io::ErrorKind::PermissionDenied {
                return error;
            }
            let (user, location) = (&instance.owner.name, word(location));
            io::Error::new(error.kind(), format!("{error}: run `install -d -o {user} {location}`"))
        })
    }

    /// The option for `pg_basebackup`.
    pub(super) fn option(&self) -> String {
        if self.is_wal {
            return format!("--waldir={}", self.here.display());
        }
        let escaped = |path: &Path| path.to_string_lossy().replace('=', "\\=");
        format!("--tablespace-mapping={}={}", escaped(&self.theirs), escaped(&self.here))
    }
}

/// The tablespaces to which a data directory has links.
fn of(owner: &Owner, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let links = owner.entries(&directory.join("pg_tblspc"))?;
    links.iter().filter_map(|link| owner.link_target(link).transpose()).collect()
}

/// The directory of the WAL, if it is outside of the data directory.
fn wal(owner: &Owner, directory: &Path) -> io::Result<Option<PathBuf>> {
    owner.link_target(&directory.join(WAL))
}

/// Removes old data, or a copy, including the parts elsewhere that nothing else uses.
pub(super) fn discard(instance: &Instance, data: &Path) -> io::Result<()> {
    let owner = &instance.owner;
    let version = owner.text(&data.join("PG_VERSION"))?.unwrap_or_default();
    for tablespace in of(owner, data)?.difference(&of(owner, &instance.directory)?) {
        if is_of_copy(tablespace) {
            if let Some(location) = tablespace.parent() {
                owner.inherit(location, Inherited::Tablespace(&COPIES))?;
            }
            unless_foreign(owner.remove(tablespace))?;
        } else if !version.is_empty() {
            unless_foreign(discard_version(owner, tablespace, version.trim()))?;
        }
    }
    if let Some(link) = wal(owner, data)?
        && wal(owner, &instance.directory)?.as_ref() != Some(&link)
    {
        unless_foreign(discard_wal(owner, &link))?;
    }
    owner.remove(data)
}

/// A link in the data may lead to what somebody else has, or to nothing. The data go all the same.
fn unless_foreign(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound) => {
            warn!("old data are not removed completely: {error}");
            Ok(())
        }
        removed => removed,
    }
}

/// Whether a directory is one that xbeat has made for a copy.
fn is_of_copy(directory: &Path) -> bool {
    COPIES.iter().any(|name| directory.ends_with(name))
}

/// Removes old WAL. A new copy may have its own WAL below the same directory.
fn discard_wal(owner: &Owner, directory: &Path) -> io::Result<()> {
    if is_of_copy(directory) { owner.remove(directory) } else { owner.clear(directory, &COPIES) }
}

/// Removes the data of one major version from a tablespace. Another version may have its data in the same place.
fn discard_version(owner: &Owner, tablespace: &Path, version: &str) -> io::Result<()> {
    let prefix = format!("PG_{version}_");
    let is_old =
        |entry: &&PathBuf| entry.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
    owner.entries(tablespace)?.iter().filter(is_old).try_for_each(|entry| owner.remove(entry))
}
