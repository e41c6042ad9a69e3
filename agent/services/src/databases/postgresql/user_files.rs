//! Files that users write in the data directory: settings, certificates and keys. A rewind or a copy brings those of the other node, so the files of this
//! node are stored elsewhere meanwhile.

use std::io;
use std::path::{Path, PathBuf};

use super::instance::Instance;
use crate::databases::owner::{Inherited, Owner};

/// What 0.2.0 has stored.
const FILES: [&str; 4] = ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"];
/// The names of files that users write end like this.
const ENDINGS: [&str; 5] = ["conf", "crl", "crt", "key", "pem"];
/// The directory for more settings.
const MORE: &str = "conf.d";
/// The directory with the files while `pg_rewind` changes the data. If `pg_rewind` is interrupted or runs twice, the data stay incomplete for ever.
const REWINDING: &str = "xbeat-rewind";
/// The name of that directory before it is complete, and when it is not needed any more.
const DRAFT: &str = "xbeat-rewind-draft";

/// Whether a rewind has begun, and has not ended.
pub(super) fn is_rewinding(instance: &Instance) -> io::Result<bool> {
    instance.owner.exists(&instance.beside(REWINDING))
}

/// Takes over what 0.2.0 has stored as root.
pub(super) fn inherit(instance: &Instance) -> io::Result<()> {
    [REWINDING, DRAFT]
        .iter()
        .try_for_each(|name| instance.owner.inherit(&instance.beside(name), Inherited::Files(&FILES)))
}

/// Stores the files. This comes before a rewind changes anything.
pub(super) fn begin_rewind(instance: &Instance) -> io::Result<()> {
    let (owner, draft) = (&instance.owner, instance.beside(DRAFT));
    owner.remove(&draft)?;
    owner.make_directory(&draft)?;
    copy(owner, &instance.directory, &draft)?;
    owner.rename(&draft, &instance.beside(REWINDING))?;
    owner.sync(instance.parent())
}

/// Removes the stored files: the data are complete, or unchanged.
pub(super) fn end_rewind(instance: &Instance) -> io::Result<()> {
    let (owner, draft) = (&instance.owner, instance.beside(DRAFT));
    owner.remove(&draft)?;
    match owner.rename(&instance.beside(REWINDING), &draft) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => {
            owner.sync(instance.parent())?;
            owner.remove(&draft)
        }
    }
}

/// Puts the files into new data. `directory`: where those data are now.
pub(super) fn restore(instance: &Instance, directory: &Path) -> io::Result<()> {
    let user_files = instance.beside(REWINDING);
    let from = if instance.owner.exists(&user_files)? { &user_files } else { &instance.directory };
    copy(&instance.owner, from, directory)
}

fn copy(owner: &Owner, from: &Path, to: &Path) -> io::Result<()> {
    copy_files(owner, from, to)?;
    let (own, theirs) = (from.join(MORE), to.join(MORE));
    if !owner.exists(&own)? {
        return Ok(());
    }
    // The server reads all files in this directory, so those of the other node must go.
    owner.remove(&theirs)?;
    owner.make_directory(&theirs)?;
    copy_files(owner, &own, &theirs)
}

fn copy_files(owner: &Owner, from: &Path, to: &Path) -> io::Result<()> {
    let entries = owner.entries(from)?;
    let is_users = |file: &&PathBuf| file.extension().is_some_and(|it| ENDINGS.iter().any(|end| it == *end));
    let names = entries.iter().filter(is_users).filter_map(|file| file.file_name()?.to_str());
    owner.copy(&names.collect::<Vec<_>>(), from, to)
}
