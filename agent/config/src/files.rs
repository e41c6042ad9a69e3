//! Reads and writes files safely. Another user may replace a file by a pipe, a device or a symlink, so these
//! functions never block on open, limit what they read, and operate on the same file that they inspected.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access, geteuid};
use serde::de::DeserializeOwned;

/// Flags that keep `open` from blocking on a FIFO, and from acquiring a controlling terminal.
const OPEN_FLAGS: i32 = libc::O_NONBLOCK | libc::O_NOCTTY;
/// Mode of a file that only its owner may open.
const PRIVATE_MODE: u32 = 0o600;
/// The permission bits of group and others.
const GROUP_OTHER_BITS: u32 = 0o077;
/// Maximum attempts to create a lock file that another process keeps removing.
const ATTEMPTS: u32 = 10;

/// Returns why a directory is not writable. It need not exist yet.
pub fn unwritable_reason(directory: &Path) -> Option<String> {
    check_writable(directory).err().map(|error| error_text(&error))
}

/// Checks that a directory is writable. It need not exist yet. This writes nothing, and so misses some
/// failures: see [`test_write`].
pub fn check_writable(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    if !existing.is_dir() {
        return Err(io::Error::other(format!("{} is not a directory", existing.display())));
    }
    access(existing, AccessFlags::W_OK | AccessFlags::X_OK)?;
    let is_full = statvfs(existing).is_ok_and(|found| found.blocks() > 0 && found.blocks_free() == 0);
    if is_full { Err(Errno::ENOSPC.into()) } else { Ok(()) }
}

/// Writes a small file to a directory, syncs it to disk, and removes it.
pub fn test_write(directory: &Path) -> io::Result<()> {
    let path = directory.join("trial");
    replace(&path, "xbeat tries whether this disk takes files\n", PRIVATE_MODE)?;
    fs::remove_file(path)
}

/// Returns the description of an OS error, without its number.
pub fn error_text(error: &io::Error) -> String {
    error.raw_os_error().map_or_else(|| error.to_string(), |code| describe(Errno::from_raw(code)))
}

fn describe(errno: Errno) -> String {
    errno.desc().to_lowercase()
}

/// Opens a file of any type for reading, without blocking.
pub fn open_nonblocking(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(OPEN_FLAGS).open(path)
}

/// Opens a regular file for reading. Any other type is an error.
pub fn open(path: &Path) -> io::Result<File> {
    let file = open_nonblocking(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
}

/// Reads a regular file. It is an error if the file has more than `limit` bytes.
pub fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::other(format!("it has more than {limit} bytes")));
    }
    Ok(bytes)
}

/// Reads a regular file as UTF-8.
pub fn read_text(path: &Path, limit: u64) -> io::Result<String> {
    String::from_utf8(read(path, limit)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Reads a JSON file. Returns the default if it does not exist.
pub fn read_json<T: DeserializeOwned + Default>(path: &Path, limit: u64) -> io::Result<T> {
    if_exists(read(path, limit))?.map_or_else(|| Ok(T::default()), |text| Ok(serde_json::from_slice(&text)?))
}

/// Turns the error of a missing file into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Deletes a file, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path)).map(drop)
}

/// Writes the directory entry of a file to disk.
pub fn sync_entry(file: &Path) -> io::Result<()> {
    let directory = file.parent().filter(|directory| !directory.is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Reads at most `limit` bytes from the start of a regular file.
pub fn read_prefix(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// An `O_PATH` handle for inspecting a file before it is opened. It keeps referring to the same file if the
/// path is replaced, so [`metadata`](Self::metadata) describes what [`open`](Self::open) opens.
///
/// Opening the wrong file can do harm even without a write: it may start a watchdog or rewind a tape.
#[derive(Debug)]
pub struct PathHandle(File);

impl PathHandle {
    pub fn new(path: &Path) -> io::Result<Self> {
        OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path).map(Self)
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Returns whether this is an anonymous pipe, as opposed to a FIFO.
    pub fn is_unnamed_pipe(&self) -> bool {
        fs::read_link(self.path()).is_ok_and(|target| target.to_string_lossy().starts_with("pipe:"))
    }

    pub fn open(&self, options: &mut OpenOptions) -> io::Result<File> {
        options.custom_flags(OPEN_FLAGS).open(self.path())
    }

    fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}

/// Opens a lock file that only this user can open, and therefore lock. The file is created if it is missing,
/// and recreated if others could have opened it: an earlier release created some world-readable.
pub fn open_lock_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(PRIVATE_MODE).custom_flags(OPEN_FLAGS | libc::O_NOFOLLOW);
    for _ in 0..ATTEMPTS {
        match options.clone().create_new(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created,
        }
        match options.open(path) {
            Ok(file) if is_private(&file)? => return Ok(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            // A process that has it open keeps only the old inode.
            Ok(_) | Err(_) => fs::remove_file(path)?,
        }
    }
    Err(io::Error::other("another process keeps removing it"))
}

fn is_private(file: &File) -> io::Result<bool> {
    let found = file.metadata()?;
    Ok(found.is_file() && found.uid() == geteuid().as_raw() && found.mode() & GROUP_OTHER_BITS == 0)
}

/// Removes the group and other permissions from an open file.
pub fn make_private(file: &File) -> io::Result<()> {
    let mode = file.metadata()?.mode();
    if mode & GROUP_OTHER_BITS == 0 {
        return Ok(());
    }
    file.set_permissions(fs::Permissions::from_mode(mode & !GROUP_OTHER_BITS & 0o7777))
}

/// Creates a file, and its directory if needed. It never overwrites an existing file.
pub fn create(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    create_with(path, mode, |_| Ok(text.to_owned()))
}

fn create_with(path: &Path, mode: u32, text: impl FnOnce(&File) -> io::Result<String>) -> io::Result<()> {
    if let Some(directory) = path.parent().filter(|directory| !directory.is_empty()) {
        fs::create_dir_all(directory)?;
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    let text = text(&file)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Creates or replaces a file atomically. The new file gets only the permissions that both `mode` and the old
/// file allow.
pub fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    replace_with(path, mode, |_| Ok(text.to_owned()))
}

/// Like [`replace`], for a text that depends on the new file.
pub fn replace_with(
    path: &Path,
    mode: u32,
    text: impl FnOnce(&File) -> io::Result<String>,
) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    // A symlink has no permissions of its own.
    let before = fs::symlink_metadata(path).ok().filter(Metadata::is_file);
    let mode = before.map_or(mode, |file| mode & file.mode());
    remove(&temporary)?;
    create_with(&temporary, mode, text)?;
    fs::rename(&temporary, path)?;
    sync_entry(path)
}

/// Resolves the symlinks in `path`. A path that does not exist is returned unchanged.
pub fn resolve_symlinks(path: &Path) -> io::Result<PathBuf> {
    Ok(if_exists(fs::canonicalize(path))?.unwrap_or_else(|| path.to_owned()))
}

#[cfg(test)]
#[path = "files_tests.rs"]
mod tests;
