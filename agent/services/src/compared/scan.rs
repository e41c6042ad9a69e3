//! Hashes the regular files at and below a path, within limits. Symbolic links are followed.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, SystemTime};

use agent_api::executor::comparison::Content;
use agent_config::comparison::ComparedPath;
use agent_config::files::{PathHandle, error_text};
use agent_kernel::clock;
use nix::libc::ELOOP;
use sha2::{Digest as _, Sha256};
use thiserror::Error;
use walkdir::os::unix::MetadataExt as _;
use walkdir::{Metadata, WalkDir};

const ENTRIES_MAX: usize = 10_000;
const MEBIBYTES_MAX: u64 = 64;
/// Keeps a deep tree from using up the file descriptors. It does not limit the depth.
const OPEN_DIRECTORIES_MAX: usize = 10;
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The coarsest resolution of timestamps. A file that is younger may change again without a trace in them.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(2);

#[derive(Debug, Error)]
pub enum ScanError {
    #[error("it does not exist")]
    Absent,
    #[error("it is neither a regular file nor a directory")]
    Special,
    #[error("it has more than {ENTRIES_MAX} entries")]
    TooMany,
    #[error("it has more than {MEBIBYTES_MAX} MiB")]
    TooLarge,
    #[error("reading it takes more than {} s", TIMEOUT.as_secs())]
    TimedOut,
    #[error("cannot read {}: {}", .0.display(), error_text(.1))]
    Unreadable(PathBuf, io::Error),
}

pub type Files = BTreeMap<PathBuf, File>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub hash: [u8; 32],
    /// In Unix seconds.
    pub modified_at: i64,
    /// While this is unchanged, so is the content. `None` for a file that is too young.
    version: Option<Version>,
}

/// The device, the inode, the size and the time of the last status change.
type Version = (u64, u64, u64, i64, i64);

fn version(metadata: &Metadata) -> Option<Version> {
    let changed_at = SystemTime::UNIX_EPOCH + Duration::from_secs(metadata.ctime().unsigned_abs() + 1);
    let is_settled = changed_at.elapsed().is_ok_and(|age| age > TIMESTAMP_RESOLUTION);
    is_settled
        .then(|| (metadata.dev(), metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec()))
}

/// Scans a path for a command. A thread that hangs is left behind.
pub fn scan_once(path: &ComparedPath) -> Result<Files, ScanError> {
    let (sender, result) = mpsc::channel();
    let owned = path.clone();
    let spawned = thread::Builder::new().spawn(move || sender.send(scan(&owned, &Files::new())));
    spawned.map_err(|error| ScanError::Unreadable(path.path.clone(), error))?;
    result.recv_timeout(TIMEOUT).unwrap_or(Err(ScanError::TimedOut))
}

/// Returns the hash of all names and contents. Reads only the files that have changed since they were `known`.
pub(super) fn update(path: &ComparedPath, known: &mut Files) -> Content {
    *known = match scan(path, known) {
        Ok(files) => files,
        Err(ScanError::Absent) => return Content::Absent,
        Err(error) => return Content::Unreadable(error.to_string()),
    };
    let hash = known.iter().fold(Sha256::new(), |hash, (name, file)| {
        hash.chain_update(name.as_os_str().as_bytes()).chain_update([0]).chain_update(file.hash)
    });
    Content::Hash(hash.finalize().into())
}

fn scan(ComparedPath { path, excluded }: &ComparedPath, known: &Files) -> Result<Files, ScanError> {
    let deadline = clock::now().after(TIMEOUT);
    match path.metadata() {
        Ok(found) if found.is_file() || found.is_dir() => {}
        Ok(_) => return Err(ScanError::Special),
        Err(error) if is_absent(&error) => return Err(ScanError::Absent),
        Err(error) => return Err(ScanError::Unreadable(path.clone(), error)),
    }
    let mut files = Files::new();
    let mut bytes_left = MEBIBYTES_MAX << 20;
    let entries = WalkDir::new(path).follow_links(true).max_open(OPEN_DIRECTORIES_MAX).into_iter();
    for (index, entry) in
        entries.filter_entry(|entry| !excluded.iter().any(|it| it == entry.path())).enumerate()
    {
        if index > ENTRIES_MAX {
            return Err(ScanError::TooMany);
        } else if clock::now() > deadline {
            return Err(ScanError::TimedOut);
        }
        let (name, metadata) = match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
            Ok((metadata, entry)) if metadata.is_file() => (entry.into_path(), metadata),
            // Sockets and FIFOs have no content, and exist only where their service runs.
            Ok(_) => continue,
            Err(error) => {
                let name = error.path().unwrap_or(path).to_owned();
                // A link to a directory above it has no I/O error.
                match error.into_io_error().filter(|error| !is_absent(error) && !excluded.contains(&name)) {
                    Some(error) => return Err(ScanError::Unreadable(name, error)),
                    None => continue,
                }
            }
        };
        bytes_left = bytes_left.checked_sub(metadata.len()).ok_or(ScanError::TooLarge)?;
        let version = version(&metadata);
        let unchanged = known.get(&name).filter(|file| version.is_some() && file.version == version);
        match unchanged.map_or_else(|| hash_file(&name, metadata.len()), |file| Ok(file.hash)) {
            Ok(hash) => drop(files.insert(name, File { hash, modified_at: metadata.mtime(), version })),
            Err(error) if is_absent(&error) => {}
            Err(error) => return Err(ScanError::Unreadable(name, error)),
        }
    }
    Ok(files)
}

/// A link that leads nowhere counts as absent too.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        || error.raw_os_error() == Some(ELOOP)
}

/// Reads no more than `size`, so nothing from `/proc`, and opens nothing that has become a device meanwhile.
fn hash_file(path: &Path, size: u64) -> io::Result<[u8; 32]> {
    let handle = PathHandle::new(path)?;
    if !handle.metadata()?.is_file() {
        return Err(ErrorKind::NotFound.into());
    }
    let mut file = handle.open(OpenOptions::new().read(true))?.take(size);
    let mut hash = Sha256::new();
    let mut buffer = [0; 16 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hash.finalize().into()),
            count => hash.update(buffer.get(..count).unwrap_or_default()),
        }
    }
}
