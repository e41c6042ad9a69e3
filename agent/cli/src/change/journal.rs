//! Replaces files so that they can be restored, also after a crash.
//!
//! A backup is a hard link, so it has the bytes, owner and permissions of the old file, and restoring it needs no free space.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use agent_config::files::{self, remove, sync_entry};
use agent_config::keys::KEY_MODE;
use agent_config::reader::FILE_MAX;
use serde::{Deserialize, Serialize};

use crate::bootstrap;
use crate::print::{Exit, Failure};

/// The files that an uncommitted change replaces. It is on disk before the first of them changes.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Journal {
    pub(super) keys: Option<Backup>,
    pub(super) config: Option<Backup>,
}

impl Journal {
    pub(super) fn load(config: &Path) -> Result<Option<Self>, Failure> {
        let path = hidden(config, "journal");
        match files::read(&path, FILE_MAX) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                Failure::new(Exit::Failed, format!("{} is damaged ({error}): delete it", path.display()))
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(bootstrap::file_failure("read", &path, &error)),
        }
    }

    pub(super) fn store(&self, config: &Path) -> io::Result<()> {
        files::replace(&hidden(config, "journal"), &serde_json::to_string(self)?, KEY_MODE)
    }

    /// Deletes the journal and the backups.
    pub(super) fn discard(&self, config: &Path) -> io::Result<()> {
        remove(&hidden(config, "journal"))?;
        sync_entry(config)?;
        self.keys.iter().chain(&self.config).try_for_each(|backup| remove(&hidden(&backup.path, "old")))
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Backup {
    path: PathBuf,
    origin: Origin,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Origin {
    Absent,
    Replaced,
    /// The operator has edited the file in place, so a rollback keeps it as `FILE.new`.
    Edited,
}

impl Backup {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let link = hidden(path, "old");
        remove(&link)?;
        let origin = match fs::hard_link(path, &link) {
            Ok(()) => sync_entry(path).map(|()| Origin::Replaced)?,
            Err(error) if error.kind() == ErrorKind::NotFound => Origin::Absent,
            Err(error) => return Err(error),
        };
        Ok(Self { path: path.to_owned(), origin })
    }

    /// Creates the backup of a file that was edited in place, from its `previous` text.
    pub(super) fn from_text(path: &Path, previous: &str, mode: u32) -> io::Result<Self> {
        create(&hidden(path, "old"), previous, mode, path)?;
        Ok(Self { path: path.to_owned(), origin: Origin::Edited })
    }

    /// Restores the old file, unless that is done.
    pub(super) fn restore(&self) -> io::Result<()> {
        let old = hidden(&self.path, "old");
        match self.origin {
            Origin::Absent => remove(&self.path)?,
            Origin::Replaced | Origin::Edited if !old.try_exists()? => {}
            Origin::Replaced => fs::rename(old, &self.path)?,
            Origin::Edited => {
                let rejected = self.path.with_added_extension("new");
                remove(&rejected)?;
                fs::hard_link(&self.path, rejected)?;
                fs::rename(old, &self.path)?;
            }
        }
        sync_entry(&self.path)
    }
}

/// Replaces a file atomically. The new one is never more readable than `mode` allows.
pub(super) fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let temporary = hidden(path, "tmp");
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    if let Err(error) = create(&temporary, text, mode, path).and_then(|()| fs::rename(&temporary, path)) {
        return remove(&temporary).and(Err(error));
    }
    sync_entry(path)
}

/// Creates a file with the owner of `model`. A private file is owned by the current user instead, since the
/// agent reads it as that user.
fn create(path: &Path, text: &str, mode: u32, model: &Path) -> io::Result<()> {
    remove(path)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(KEY_MODE).open(path)?;
    if let Some(model) = model.metadata().ok().filter(|_| mode & !KEY_MODE != 0) {
        fchown(&file, Some(model.uid()), Some(model.gid()))?;
    }
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Returns the path `.NAME.EXTENSION` in the directory of `path`.
fn hidden(path: &Path, extension: &str) -> PathBuf {
    path.with_file_name(format!(".{}.{extension}", path.file_name().unwrap_or_default().display()))
}
