//! Determines the OS user that owns a database.

use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};

use super::path_trust::resolve;
use super::{Owner, system};

/// The sources for a database's OS user, in order of precedence.
#[derive(Clone, Copy, Debug)]
pub(in crate::databases) struct OwnerLookup<'a> {
    /// `user` in the configuration.
    pub(in crate::databases) configured: Option<&'a str>,
    /// The configured path. Its owner is used if it is not root, for compatibility with earlier releases,
    /// which ran as that user.
    pub(in crate::databases) path: &'a Path,
    /// The unit that runs the server.
    pub(in crate::databases) unit: Option<&'a str>,
    /// The users that packages create. The first one that exists is used.
    pub(in crate::databases) default_users: &'a [&'a str],
}

impl OwnerLookup<'_> {
    /// Returns the user, or `None` if no source names one and none of the default users exists.
    pub(in crate::databases) fn find(self) -> io::Result<Option<Owner>> {
        let trusted_paths: Vec<PathBuf> = vec![self.path.to_owned()];
        if !Uid::effective().is_root() {
            // An unprivileged process cannot switch users.
            return Ok(User::from_uid(Uid::effective())?.map(|user| Owner::new(user, trusted_paths)));
        }
        if let Some(name) = self.configured {
            return find_user(name).map(|user| Some(Owner::new(user, trusted_paths)));
        }
        let text = self.unit.map_or_default(system::read_unit);
        let expected = match system::unit_user(&text) {
            Some(name) => Some(find_user(name)?),
            None => self.default_users.iter().find_map(|name| User::from_name(name).ok().flatten()),
        };
        let path_owner = resolve(self.path).map(|found| found.user).filter(|user| !user.is_root());
        let other = path_owner.filter(|user| expected.as_ref().is_none_or(|expected| expected.uid != *user));
        if let Some(user) = other.map(User::from_uid).transpose()?.flatten() {
            return Ok(Some(Owner { is_guessed: true, ..Owner::new(user, trusted_paths) }));
        }
        Ok(expected.map(|user| Owner::new(user, trusted_paths)))
    }
}

/// Looks up a non-root user by name or UID.
fn find_user(name: &str) -> io::Result<User> {
    let by_number =
        || name.parse().ok().and_then(|number| User::from_uid(Uid::from_raw(number)).ok().flatten());
    let user = User::from_name(name)?.or_else(by_number).filter(|user| !user.uid.is_root());
    user.ok_or_else(|| io::Error::other(format!("there is no user {name} for a database: correct `user`, or add it to /etc/passwd, since xbeat asks no directory service")))
}
