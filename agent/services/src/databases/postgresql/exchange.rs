//! How a copy takes the place of the old data: as `databases/exchange.rs` does it, with what 0.2.0 has left, and with the tablespaces.

use std::io;
use std::path::{Path, PathBuf};

use super::files::Control;
use super::instance::Instance;
use super::tablespaces::discard;
use super::user_files;
use crate::databases::exchange::Data;
use crate::databases::owner::Inherited;

fn data(instance: &Instance) -> Data<'_> {
    Data { owner: &instance.owner, directory: &instance.directory }
}

/// Where the copy is made.
pub(super) fn copy(instance: &Instance) -> io::Result<PathBuf> {
    data(instance).copy()
}

/// Replaces the old data by the copy. [`tidy`] removes the old data.
pub(super) fn exchange(instance: &Instance, copy: &Path) -> io::Result<()> {
    data(instance).exchange(copy)
}

/// Takes over what an earlier release has left, and completes an exchange that was interrupted.
pub(super) fn mend(instance: &Instance) -> io::Result<()> {
    instance.owner.inherit(instance.parent(), Inherited::Parent)?;
    user_files::inherit(instance)?;
    data(instance).mend(|old| Control::is_in(&instance.owner, old))
}

/// Removes old data and interrupted copies.
pub(super) fn tidy(instance: &Instance) -> io::Result<()> {
    data(instance).remains().iter().try_for_each(|old| discard(instance, old))
}
