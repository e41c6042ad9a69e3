//! Performs all access to a database's files as the OS user that owns them.
//!
//! That user also owns the surrounding directories, and can plant symlinks, FIFOs and other files
//! there at any time. So **a file in a user's directory is accessed with that user's privileges**.
//! The rest of `databases` reads and writes files only through [`Owner`], which `cargo xtask layers`
//! enforces. Each method is one self-contained operation, executed by a helper process that runs as
//! the user. Root itself changes only paths that the configuration names, and only in directories
//! that root controls.
//!
//! ```text
//! lookup      determines the database's OS user
//! helper      pool of helper processes that run as that user
//! messages    the protocol between the executor and a helper
//! operations  the file operations themselves
//! binlog      finds where a MySQL binary log can be truncated
//! path_trust  checks whether only root can change what a path resolves to
//! legacy      changes the owner of directories that xbeat 0.2.0 created as root
//! system      reads root-controlled state: processes, programs and systemd units
//! ```
//!
//! Errors include the path, and preserve the `io::ErrorKind`. Every method may block on disk I/O, so
//! none may be called from the event loop.

mod binlog;
mod helper;
mod legacy;
mod lookup;
mod messages;
mod operations;
mod path_trust;
pub(super) mod system;

use std::io;
use std::os::unix::fs::lchown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use nix::unistd::{Gid, Pid, Uid, User};
use serde::de::DeserializeOwned;

pub(super) use binlog::GtidRange;
pub use helper::serve;
pub(super) use legacy::LegacyDirectory;
pub(super) use lookup::OwnerLookup;
pub(super) use operations::sync_file_system;
use operations::{ENTRIES_PER_PAGE, Operation, RawPath};

/// Maximum number of entries in a directory listing. It bounds the memory used by a helper's responses.
const ENTRIES_MAX: usize = 500_000;
/// Limits for a set of files, such as a configuration with its includes. A system has about 150 CA certificates,
/// with three names each.
const SET_FILES_MAX: usize = 2000;
const SET_BYTES_MAX: usize = 4_000_000;
/// The kernel's limit on the length of a file name.
const NAME_MAX: usize = 255;

/// The OS user that owns a database's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) name: String,
    pub(super) user: Uid,
    pub(super) group: Gid,
    /// Set if the user was inferred from file ownership, because neither the configuration nor the unit names
    /// it.
    pub(super) is_guessed: bool,
    /// The paths that root has configured. All other paths come from files that the user can write.
    trusted_paths: Vec<PathBuf>,
}

/// The amount that was read of a set of files.
#[derive(Default)]
pub(super) struct FileBudget {
    files: usize,
    bytes: usize,
}

/// Information about the file system that contains a path.
pub(super) struct FileSystem {
    /// The device ID (`st_dev`).
    pub(super) device: u64,
    /// The bytes available to unprivileged users.
    pub(super) free: u64,
    /// The used and the available bytes together. Like `df`, this omits the blocks reserved for root.
    pub(super) size: u64,
    /// Also set for a bind mount, which may have the same device ID as its parent.
    pub(super) is_mount_point: bool,
}

/// Choice of the process that executes an operation.
impl Owner {
    fn new(user: User, trusted_paths: Vec<PathBuf>) -> Self {
        Self { name: user.name, user: user.uid, group: user.gid, is_guessed: false, trusted_paths }
    }

    /// Returns the user that runs the tests.
    #[cfg(test)]
    pub(super) fn current() -> Self {
        Self::new(User::from_uid(Uid::effective()).unwrap().unwrap(), Vec::new())
    }

    /// Returns another user, or skips the test and returns `None` if not running as root.
    #[cfg(test)]
    pub(super) fn other(name: &str) -> Option<Self> {
        if !Uid::effective().is_root() {
            test_support::skip("only root can become another user");
            return None;
        }
        Some(Self::new(User::from_name(name).unwrap().unwrap(), Vec::new()))
    }

    /// Marks a path as configured by root.
    pub(super) fn trust(&mut self, path: PathBuf) {
        if !self.trusted_paths.contains(&path) {
            self.trusted_paths.push(path);
        }
    }

    /// Returns whether only root can change what `path` resolves to, and the file there.
    pub(super) fn is_root_controlled(path: &Path) -> bool {
        path_trust::is_root_controlled(path)
    }

    /// Returns whether a program belongs to root or to this user. It runs as this user, who gains nothing by
    /// supplying their own.
    pub(super) fn may_run(&self, program: &Path) -> bool {
        path_trust::resolve(program).is_some_and(|found| found.is_root_controlled || found.user == self.user)
    }

    fn execute<T: DeserializeOwned>(&self, operation: &Operation) -> io::Result<T> {
        let response = if self.is_current() || self.is_done_as_root(operation) {
            operations::execute(operation)?
        } else {
            helper::delegate(self, operation)?
        };
        serde_json::from_value(response).map_err(|_| {
            io::Error::other(format!("the helper process for user {} sent an invalid response", self.name))
        })
    }

    /// Returns whether this process already runs as this user, or cannot switch users. It then needs no
    /// helper.
    fn is_current(&self) -> bool {
        self.user == Uid::effective() || !Uid::effective().is_root()
    }

    /// Returns whether root executes the operation: root configured the path, and no other user can redirect
    /// it.
    fn is_done_as_root(&self, operation: &Operation) -> bool {
        let can_root_change_entry =
            |path: &Path| self.is_trusted(path) && path_trust::is_root_controlled(parent(path));
        match operation {
            Operation::Read(path)
            | Operation::ReadPart { file: path, .. }
            | Operation::Length(path)
            | Operation::Append { file: path, .. }
            | Operation::Overwrite { file: path, .. } => {
                self.is_trusted(path) && path_trust::is_root_controlled(path)
            }
            Operation::Replace { file: path, .. }
            | Operation::Touch(path)
            | Operation::MakeDirectory(path)
            | Operation::RemoveName(path) => can_root_change_entry(path),
            Operation::Rename { from, to } | Operation::Exchange { one: from, other: to } => {
                can_root_change_entry(from) && can_root_change_entry(to)
            }
            // The ancestors of the data directory may be missing too.
            Operation::MakeDirectories(path) => {
                !self.is_current()
                    && self.trusted_paths.iter().any(|trusted| parent(trusted) == &**path)
                    && path
                        .ancestors()
                        .find_map(path_trust::resolve)
                        .is_some_and(|found| found.is_root_controlled)
            }
            Operation::Exists(_)
            | Operation::Size(_)
            | Operation::Mode(_)
            | Operation::SetMode(..)
            | Operation::Entries { .. }
            | Operation::LinkTarget(_)
            | Operation::RealPath(_)
            | Operation::FileSystem(_)
            | Operation::CutLog { .. }
            | Operation::Copy { .. }
            | Operation::Remove { .. }
            | Operation::Clear { .. }
            | Operation::Sync(_)
            | Operation::SyncFileSystem(_)
            | Operation::Probe(_)
            | Operation::Signal { .. } => false,
        }
    }

    /// Returns whether root configured this path, or a sibling that it extends with a suffix such as
    /// `.xbeat-copy`.
    fn is_trusted(&self, path: &Path) -> bool {
        !self.is_current() && self.trusted_paths.iter().any(|trusted| is_same_or_suffixed(path, trusted))
    }
}

/// Reading.
impl Owner {
    pub(super) fn exists(&self, path: &Path) -> io::Result<bool> {
        self.execute(&Operation::Exists(path.into()))
    }

    /// Returns the contents of a file, or `None` if it cannot be read.
    pub(super) fn try_read(&self, path: &Path) -> io::Result<Option<String>> {
        optional(self.read(path))
    }

    /// Returns the contents of a regular file. Fails if it is larger than 1 MiB.
    pub(super) fn read(&self, path: &Path) -> io::Result<String> {
        self.execute(&Operation::Read(path.into()))
    }

    pub(super) fn read_if_exists(&self, file: &Path) -> io::Result<Option<String>> {
        agent_config::files::if_exists(self.read(file))
    }

    /// Like [`Self::read`], for one of a set of files, which share `budget`.
    pub(super) fn read_within(&self, path: &Path, budget: &mut FileBudget) -> io::Result<String> {
        let text = self.read(path)?;
        budget.files += 1;
        budget.bytes += text.len();
        if budget.files > SET_FILES_MAX || budget.bytes > SET_BYTES_MAX {
            return Err(io::Error::other(format!(
                "{} and the files read with it are more than {SET_FILES_MAX}, or larger than {} MB: remove some",
                path.display(),
                SET_BYTES_MAX / 1_000_000
            )));
        }
        Ok(text)
    }

    /// Reads up to `at_most` bytes, starting at offset `from`.
    pub(super) fn read_range(&self, path: &Path, from: u64, at_most: u64) -> io::Result<Vec<u8>> {
        self.execute(&Operation::ReadPart { file: path.into(), from, at_most })
    }

    /// Returns whether a binary log was still open when its server ended. Only such a log is truncated.
    pub(super) fn is_binlog_in_use(&self, path: &Path) -> io::Result<bool> {
        Ok(binlog::is_in_use(&self.read_range(path, 0, binlog::HEADER_LEN)?))
    }

    pub(super) fn file_size(&self, path: &Path) -> io::Result<u64> {
        self.execute(&Operation::Length(path.into()))
    }

    /// Returns the total size of all files below a directory. Files may be created and removed concurrently.
    pub(super) fn directory_size(&self, directory: &Path) -> u64 {
        self.execute(&Operation::Size(directory.into())).unwrap_or_default()
    }

    pub(super) fn mode(&self, path: &Path) -> io::Result<u32> {
        self.execute(&Operation::Mode(path.into()))
    }

    /// Returns the sorted entries of a directory. A missing or inaccessible directory has none.
    pub(super) fn entries(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut entries: Vec<PathBuf> = Vec::new();
        while entries.len() <= ENTRIES_MAX {
            let last = entries.last().and_then(|entry| entry.file_name()).unwrap_or_default();
            let page: Vec<RawPath> = self.execute(&Operation::Entries {
                directory: directory.into(),
                after: Path::new(last).into(),
            })?;
            entries.extend(verify_children(
                directory,
                page.iter().map(|name| directory.join(&**name)).collect(),
            )?);
            if page.len() < ENTRIES_PER_PAGE {
                return Ok(entries);
            }
        }
        Err(io::Error::other(format!(
            "{} has more than {ENTRIES_MAX} entries: remove some",
            directory.display()
        )))
    }

    /// Returns the target of a symlink, or `None` if there is no such link.
    pub(super) fn link_target(&self, link: &Path) -> io::Result<Option<PathBuf>> {
        Ok(optional(self.execute::<RawPath>(&Operation::LinkTarget(link.into())))?.map(PathBuf::from))
    }

    /// Returns the canonical path, or `None` if it does not exist.
    pub(super) fn real_path(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        Ok(optional(self.execute::<RawPath>(&Operation::RealPath(path.into())))?.map(PathBuf::from))
    }

    pub(super) fn file_system(&self, path: &Path) -> io::Result<FileSystem> {
        let (device, free, size, is_mount_point) = self.execute(&Operation::FileSystem(path.into()))?;
        Ok(FileSystem { device, free, size, is_mount_point })
    }
}

/// Writing files.
impl Owner {
    /// Atomically creates or replaces a file, and syncs it to disk.
    pub(super) fn replace(&self, path: &Path, text: &str, mode: u32) -> io::Result<()> {
        self.execute(&Operation::Replace { file: path.into(), text: text.to_owned(), mode })
    }

    /// Appends to a file, and syncs it to disk.
    pub(super) fn append(&self, path: &Path, text: &str) -> io::Result<()> {
        self.execute(&Operation::Append { file: path.into(), text: text.to_owned() })
    }

    /// Overwrites part of a file at offset `at`, and syncs it to disk.
    pub(super) fn overwrite(&self, path: &Path, at: u64, text: &str) -> io::Result<()> {
        self.execute(&Operation::Overwrite { file: path.into(), at, text: text.to_owned() })
    }

    /// Truncates the binary log of a crashed MySQL server before the first transaction that is not in
    /// `retained`. Returns the number of transactions removed.
    pub(super) fn truncate_binlog(&self, path: &Path, retained: Vec<GtidRange>) -> io::Result<usize> {
        self.execute(&Operation::CutLog { file: path.into(), kept: retained })
    }

    /// Creates a file if it does not exist.
    pub(super) fn touch(&self, path: &Path) -> io::Result<()> {
        let operation = Operation::Touch(path.into());
        let is_new: bool = self.execute(&operation)?;
        if is_new { self.chown_if_created_by_root(path, &operation) } else { Ok(()) }
    }

    /// Copies the named files to another directory, overwriting existing ones, and syncs them to disk.
    /// Unreadable files are skipped.
    pub(super) fn copy(&self, names: &[&str], from: &Path, to: &Path) -> io::Result<()> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        self.execute(&Operation::Copy { names, from: from.into(), to: to.into() })
    }
}

/// Directory operations.
impl Owner {
    /// Creates a directory with mode 0700.
    pub(super) fn create_directory(&self, path: &Path) -> io::Result<()> {
        let operation = Operation::MakeDirectory(path.into());
        self.execute::<()>(&operation)?;
        self.chown_if_created_by_root(path, &operation)
    }

    pub(super) fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.execute(&Operation::SetMode(path.into(), mode))
    }

    /// Gives the user a file that root created in a root-controlled directory.
    fn chown_if_created_by_root(&self, path: &Path, operation: &Operation) -> io::Result<()> {
        if !self.is_done_as_root(operation) {
            return Ok(());
        }
        lchown(path, Some(self.user.as_raw()), Some(self.group.as_raw()))
    }

    /// Creates all missing ancestors of `path`.
    pub(super) fn create_parents(&self, path: &Path) -> io::Result<()> {
        self.execute(&Operation::MakeDirectories(parent(path).into()))
    }

    /// Removes a file or a directory tree, if it exists. Symlinks are not followed.
    pub(super) fn remove(&self, directory: &Path) -> io::Result<()> {
        let name = Operation::RemoveName(directory.into());
        let keeps_name = self.is_done_as_root(&name);
        self.repeat(&Operation::Remove { directory: directory.into(), keeps_name })?;
        match keeps_name.then(|| self.execute::<()>(&name)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Some(_) | None => Ok(()),
        }
    }

    /// Empties a directory, keeping the subdirectories named in `except`.
    pub(super) fn clear(&self, directory: &Path, except: &[&str]) -> io::Result<()> {
        let except = except.iter().map(|name| (*name).to_owned()).collect();
        self.repeat(&Operation::Clear { directory: directory.into(), but_for: except })
    }

    /// Repeats a time-sliced operation until it completes. Each response shows that the disk is still
    /// working.
    fn repeat(&self, operation: &Operation) -> io::Result<()> {
        while !self.execute::<bool>(operation)? {}
        Ok(())
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.execute(&Operation::Rename { from: from.into(), to: to.into() })
    }

    /// Atomically swaps two paths (`RENAME_EXCHANGE`). Not all file systems support this.
    pub(super) fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.execute(&Operation::Exchange { one: one.into(), other: other.into() })
    }

    /// Syncs a directory's entries to disk.
    pub(super) fn sync(&self, directory: &Path) -> io::Result<()> {
        self.execute(&Operation::Sync(directory.into()))
    }

    /// Syncs the whole file system that contains `path`.
    pub(super) fn sync_file_system(&self, path: &Path) -> io::Result<()> {
        self.execute(&Operation::SyncFileSystem(path.into()))
    }

    /// Returns whether a write to a directory reaches the disk. A missing or inaccessible directory is not a
    /// disk failure, and passes.
    pub(super) fn accepts_writes(&self, directory: &Path) -> bool {
        match self.execute::<()>(&Operation::Probe(directory.into())) {
            Ok(()) => true,
            Err(error) => matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied | io::ErrorKind::NotADirectory
            ),
        }
    }

    /// Gives the user a directory that xbeat 0.2.0 created as root.
    pub(super) fn take_ownership(&self, directory: &Path, kind: LegacyDirectory<'_>) -> io::Result<()> {
        if self.is_current() { Ok(()) } else { legacy::chown_if_expected(directory, kind, self) }
    }
}

/// Connecting to and signalling the server.
impl Owner {
    /// Opens a non-blocking connection to the server's socket. The server sees this user as the peer.
    pub(super) fn connect(&self, socket: &Path) -> io::Result<UnixStream> {
        if self.is_current() { operations::connect_to(socket) } else { helper::connect(self, socket) }
    }

    /// Sends a signal to a process. The kernel refuses if the process belongs to another user.
    pub(super) fn signal(&self, process: Pid, signal: Signal) -> io::Result<()> {
        self.execute(&Operation::Signal { process: process.as_raw(), signal: signal as i32 })
    }
}

/// Maps errors to `None`, except the loss of the helper process, which leaves the file's state unknown.
fn optional<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == helper::HELPER_LOST => Err(error),
        found => Ok(found.ok()),
    }
}

/// Verifies that a helper listed only entries of `directory`, because root may rename or remove them.
fn verify_children(directory: &Path, entries: Vec<PathBuf>) -> io::Result<Vec<PathBuf>> {
    if entries.iter().all(|entry| is_child(entry, directory)) {
        return Ok(entries);
    }
    Err(io::Error::other(format!("the listing of {} contains a path outside it", directory.display())))
}

fn is_child(entry: &Path, directory: &Path) -> bool {
    entry.file_name().is_some_and(|name| name.len() <= NAME_MAX) && parent(entry) == directory
}

/// Returns whether `path` is `base`, or `base` followed by a dot and a suffix.
fn is_same_or_suffixed(path: &Path, base: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let base_name = base.file_name().unwrap_or_default().to_string_lossy();
    parent(base) == parent(path)
        && name.strip_prefix(&*base_name).is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('.'))
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn an_error_names_the_path_and_keeps_its_kind() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner::current();
        let file = directory.path().join("none");
        let errors = [
            owner.read(&file).unwrap_err(),
            owner.read_range(&file, 0, 1).unwrap_err(),
            owner.file_size(&file).unwrap_err(),
            owner.append(&file, "text").unwrap_err(),
            owner.rename(&file, directory.path()).unwrap_err(),
            owner.exchange(&file, directory.path()).unwrap_err(),
            owner.sync(&file).unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
            let text = error.to_string();
            assert!(text.starts_with(&format!("{} cannot be ", file.display())), "{text}");
            assert!(text.ends_with(" (no such file or directory)"), "{text}");
        }
    }

    #[test]
    fn root_renames_only_between_trusted_paths() {
        let Some(mut owner) = Owner::other("daemon") else { return };
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let [trusted, sibling, user_dir] =
            ["data", "data.xbeat-old", "theirs"].map(|name| home.path().join(name));
        let stolen = user_dir.join("stolen");
        let planted = user_dir.join("planted");
        fs::create_dir(&user_dir).unwrap();
        std::os::unix::fs::chown(&user_dir, Some(owner.user.as_raw()), None).unwrap();
        fs::write(&trusted, "root's").unwrap();
        owner.trust(trusted.clone());
        owner.touch(&planted).unwrap();

        assert!(owner.rename(&trusted, &stolen).is_err(), "root has given its file away");
        assert!(owner.exchange(&trusted, &planted).is_err(), "root has taken the user's file");
        owner.rename(&trusted, &sibling).unwrap();
        assert_eq!(fs::read_to_string(sibling).unwrap(), "root's");
    }

    #[test]
    fn a_listing_with_a_path_outside_of_its_directory_is_refused() {
        let list = |entry: &str| verify_children(Path::new("/data/next"), vec![entry.into()]);
        assert!(list("/data/next/base").is_ok());
        for entry in ["/data", "/data/next/..", "/data/next/../../etc/passwd", "/data/next/a/b", "base"] {
            assert!(list(entry).is_err(), "{entry}");
        }
    }

    #[test]
    fn a_directory_of_ten_thousand_databases_is_listed_completely() {
        let directory = tempfile::tempdir().unwrap();
        let files: Vec<PathBuf> =
            (0..10_100).map(|number| directory.path().join(format!("{number:05}"))).collect();
        files.iter().for_each(|file| fs::write(file, "").unwrap());
        assert!(Owner::current().entries(directory.path()).unwrap() == files);
    }

    #[test]
    fn a_part_of_a_file_is_read_and_written() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner::current();
        let file = directory.path().join("file");
        owner.replace(&file, "one two", 0o600).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        owner.append(&file, " three").unwrap();
        owner.overwrite(&file, 4, "2").unwrap();
        assert_eq!(owner.read(&file).unwrap(), "one 2wo three");
        assert_eq!(owner.read_range(&file, 4, 3).unwrap(), b"2wo");
        assert_eq!(owner.read_range(&file, 8, 100).unwrap(), b"three");
        assert_eq!((owner.file_size(&file).unwrap(), owner.directory_size(directory.path())), (13, 13));
    }

    /// Reading a FIFO would block forever, and a huge file would exhaust memory.
    #[test]
    fn only_regular_files_of_limited_size_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let [pipe, large] = ["pipe", "large"].map(|name| directory.path().join(name));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        fs::File::create(&large).unwrap().set_len(1_200_000_000).unwrap();
        let owner = Owner::current();
        for (path, cause) in [(&pipe, "it is not a regular file"), (&large, "it has more than 1048576 bytes")]
        {
            let error = owner.read(path).unwrap_err().to_string();
            assert_eq!(error, format!("{} cannot be read ({cause})", path.display()));
        }
        for error in [owner.append(&pipe, "text"), owner.overwrite(&pipe, 0, "text")] {
            assert!(error.unwrap_err().to_string().contains(" cannot be written to ("));
        }
        assert_eq!(owner.read_range(&large, 0, 3).unwrap(), [0; 3]);
    }

    #[test]
    fn symlink_target_is_not_removed() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner::current();
        let [data, link, none] = ["data", "link", "none"].map(|name| directory.path().join(name));
        owner.create_directory(&data).unwrap();
        owner.touch(&data.join("file")).unwrap();
        symlink(&data, &link).unwrap();
        assert_eq!(owner.link_target(&link).unwrap().as_ref(), Some(&data));
        for path in [&link, &none] {
            owner.remove(path).unwrap();
        }
        assert_eq!(owner.entries(directory.path()).unwrap(), std::slice::from_ref(&data));
        assert!(owner.exists(&data.join("file")).unwrap());

        let [old, new] = ["old", "new"].map(|name| data.join(name));
        for directory in [&old, &new] {
            owner.create_directory(directory).unwrap();
        }
        owner.clear(&data, &["new"]).unwrap();
        assert_eq!(owner.entries(&data).unwrap(), [new]);
        owner.remove(&data).unwrap();
        assert!(!owner.exists(&data).unwrap());
    }

    #[test]
    fn copied_files_can_be_restored() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner::current();
        let [data, retained] = ["data", "kept"].map(|name| directory.path().join(name));
        owner.create_directory(&data).unwrap();
        owner.replace(&data.join("a"), "own", 0o600).unwrap();
        owner.create_directory(&retained).unwrap();
        owner.copy(&["a", "b"], &data, &retained).unwrap();
        owner.replace(&data.join("a"), "another node's", 0o600).unwrap();
        owner.copy(&["a", "b"], &retained, &data).unwrap();
        assert_eq!(owner.read(&data.join("a")).unwrap(), "own");
        assert!(!owner.exists(&data.join("b")).unwrap());
    }
}
