//! Reads the on-disk state of a data directory (`pg_control`, `postmaster.pid` and the signal files), and
//! finds its running postmaster.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::replication::Data;
use nix::unistd::{Pid, Uid};

use super::config_backup;
use super::instance::{Instance, SERVER, XBEAT_CONF};
use super::wal::WalFile;
use crate::databases::directory_swap::is_data;
use crate::databases::owner::{Owner, system};

/// `LOCK_FILE_LINE_PM_STATUS` in `postmaster.pid`, counted from 0.
const STATUS_LINE: usize = 7;
/// The default size of a WAL segment.
pub(super) const WAL_SEGMENT_SIZE: u64 = 16 << 20;
/// The file that makes the server start as a standby.
pub(super) const STANDBY_SIGNAL: &str = "standby.signal";

#[derive(Clone, Debug, Default)]
pub(super) struct DiskState {
    /// `None` if the directory has no database cluster.
    pub(super) control: Option<ControlFile>,
    pub(super) postmaster: Option<Postmaster>,
    /// Set if the server starts as a replica.
    is_standby: bool,
    /// Set if a rewind was interrupted.
    is_damaged: bool,
    /// Set if the disk has no space for another WAL segment.
    pub(super) is_full: bool,
    /// Debian's `start.conf`, if it disables the cluster.
    pub(super) start_disabled_by: Option<PathBuf>,
}

/// The leading fields of `global/pg_control`, whose layout is unchanged since PostgreSQL 11.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ControlFile {
    /// The system identifier, which a cluster shares with all its physical replicas and backups.
    pub(super) system_id: u64,
    /// Set if the server was shut down cleanly.
    pub(super) is_clean: bool,
    /// The timeline of the last checkpoint.
    pub(super) timeline: u32,
}

/// A running server, as `postmaster.pid` describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Postmaster {
    pub(super) process: Pid,
    /// 0 until the server has written it to the file.
    port: u16,
    /// The directory of the server's Unix socket. Empty if it has none.
    pub(super) socket_directory: PathBuf,
    /// The canonical data directory, which is always the server's working directory.
    pub(super) directory: PathBuf,
    /// Set once a shutdown has begun.
    pub(super) is_stopping: bool,
    user: Uid,
}

impl DiskState {
    /// Reads the state. This may block, so it must not be called from the event loop.
    pub(super) fn read(instance: &Instance) -> io::Result<Self> {
        let owner = &instance.owner;
        let directory = &instance.directory;
        let control = ControlFile::read(owner, directory)?;
        let start_conf = instance.config.with_file_name("start.conf");
        let is_disabled =
            instance.unit.is_some() && owner.try_read(&start_conf)?.is_some_and(|text| disables_start(&text));
        Ok(Self {
            control,
            postmaster: Postmaster::find(owner, directory)?,
            is_standby: owner.exists(&directory.join(STANDBY_SIGNAL))?,
            is_damaged: config_backup::is_rewinding(instance)?,
            is_full: control.is_some() && owner.file_system(directory)?.free < WAL_SEGMENT_SIZE,
            start_disabled_by: is_disabled.then_some(start_conf),
        })
    }

    pub(super) const fn data(&self) -> Data {
        match (&self.control, self.is_damaged, self.is_standby) {
            (None, ..) => Data::Absent,
            (Some(_), true, _) => Data::Damaged,
            (Some(_), false, true) => Data::Replica,
            (Some(_), false, false) => Data::Primary,
        }
    }

    /// Returns whether this data belongs to the cluster `system_id`. `known_id` is the cluster that the group
    /// last had on this node.
    ///
    /// A matching identifier is not enough, because hosts cloned from one image share it. But a standby has
    /// no commits of its own, so it is always safe.
    pub(super) fn may_follow(&self, system_id: u64, known_id: u64) -> bool {
        self.control.is_none_or(|control| {
            control.system_id == system_id && (system_id == known_id || self.data() != Data::Primary)
        })
    }
}

/// Parses `start.conf` like `pg_ctlcluster` does: only the first word outside comments counts.
fn disables_start(text: &str) -> bool {
    text.lines().find_map(|line| line.split('#').next()?.split_whitespace().next()) == Some("disabled")
}

pub(super) fn start_disabled_message(file: &Path) -> String {
    format!("{} contains `disabled`, so the server cannot be started: change it to `manual`", file.display())
}

/// Creates `standby.signal`, so that the server next starts as a standby.
pub(super) fn make_replica(instance: &Instance, directory: &Path) -> io::Result<()> {
    instance.owner.replace(&directory.join(STANDBY_SIGNAL), "", 0o600)
}

impl ControlFile {
    const SIZE: usize = 52;
    /// `DB_SHUTDOWNED` and `DB_SHUTDOWNED_IN_RECOVERY`.
    const CLEAN: [u32; 2] = [1, 2];

    fn read(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let file = directory.join("global/pg_control");
        let bytes = match owner.read_range(&file, 0, Self::SIZE as u64) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::absent(owner, directory),
            bytes => bytes?,
        };
        let truncated = |_| io::Error::other(format!("{} is truncated", file.display()));
        bytes.try_into().map(|bytes| Some(Self::parse(bytes))).map_err(truncated)
    }

    pub(super) fn exists_in(owner: &Owner, directory: &Path) -> bool {
        matches!(Self::read(owner, directory), Ok(Some(_)))
    }

    /// Handles a missing `pg_control`: returns `None` for an empty directory, and an error if it contains
    /// unrelated files.
    fn absent(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let mut entries = owner.entries(directory)?;
        // The operator may remove the data just as xbeat writes one of its own files.
        entries.retain(|entry| {
            is_data(entry) && !entry.ends_with(STANDBY_SIGNAL) && !entry.ends_with(XBEAT_CONF)
        });
        let Some(first) = entries.first() else { return Ok(None) };
        let is_database = |entry: &&PathBuf| owner.exists(&entry.join("PG_VERSION")).unwrap_or(false);
        let remedy = entries.iter().find(is_database).map_or_else(
            || "configure an empty directory, or a data directory".to_owned(),
            |database| format!("configure {}", database.display()),
        );
        let name = first.file_name().unwrap_or_default().to_string_lossy();
        let message = format!("{} has no database, but contains {name}: {remedy}", directory.display());
        Err(io::Error::other(message))
    }

    /// Parses the leading fields of `struct ControlFileData`: system identifier, two versions, state, time,
    /// checkpoint LSN, redo LSN and timeline.
    fn parse(bytes: [u8; Self::SIZE]) -> Self {
        const SYSTEM_IDENTIFIER_OFFSET: usize = 0;
        const STATE_OFFSET: usize = 16;
        const TIMELINE_OFFSET: usize = 48;
        let read_u32 = |offset| u32::try_from(read_integer(&bytes, offset, 4)).unwrap_or_default();
        Self {
            system_id: read_integer(&bytes, SYSTEM_IDENTIFIER_OFFSET, 8),
            is_clean: Self::CLEAN.contains(&read_u32(STATE_OFFSET)),
            timeline: read_u32(TIMELINE_OFFSET),
        }
    }
}

/// Reads a native-endian integer of `size` bytes at `offset`.
fn read_integer(bytes: &[u8], offset: usize, size: usize) -> u64 {
    let mut number = [0; 8];
    let field = bytes.get(offset..offset + size).unwrap_or_default();
    number.iter_mut().zip(field).for_each(|(to, from)| *to = *from);
    u64::from_ne_bytes(number)
}

impl Postmaster {
    /// Finds the postmaster of a data directory. `postmaster.pid` may be missing, stale or forged, so it is
    /// verified against the process table.
    fn find(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let Some(directory) = owner.real_path(directory)? else { return Ok(None) };
        let text = owner.try_read(&directory.join("postmaster.pid"))?.unwrap_or_default();
        let (process, port, socket_directory) = parse_pid_file(&text);
        let is_stopping = text.lines().nth(STATUS_LINE).is_some_and(|line| line.trim() == "stopping");
        let mut candidates = process.into_iter().chain(std::iter::once_with(|| postmasters(owner)).flatten());
        Ok(candidates.find_map(|process| {
            let postmaster = Self {
                process,
                port,
                socket_directory: socket_directory.clone(),
                directory: directory.clone(),
                is_stopping,
                user: owner.user,
            };
            postmaster.is_running().then_some(postmaster)
        }))
    }

    /// Returns whether the process is still a server of this directory; after a reboot its PID may have been
    /// reused. This does no disk I/O.
    pub(super) fn is_running(&self) -> bool {
        system::working_directory(self.process).is_some_and(|directory| directory == self.directory)
            && system::effective_uid(self.process) == Some(self.user)
    }

    pub(super) fn known_port(&self) -> Option<u16> {
        (self.port != 0).then_some(self.port)
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.socket_directory.join(format!(".s.PGSQL.{}", self.port))
    }
}

/// Returns the WAL segment that a starting server is replaying, from the title of its startup
/// process: `startup recovering 00000001000000000000002A`.
pub(super) fn replaying_segment(owner: &Owner, postmaster: &Postmaster) -> Option<WalFile> {
    let is_server_child =
        |process: &Pid| system::working_directory(*process).as_ref() == Some(&postmaster.directory);
    let segments = system::processes(owner.user).into_iter().filter(is_server_child).filter_map(|process| {
        let title = system::arguments(process).into_iter().next()?;
        WalFile::parse(title.split_once("startup ")?.1.split_whitespace().last()?)
    });
    segments.filter(|file| *file != file.history_file()).max()
}

/// Replaces the PID in `postmaster.pid` if another process of the server's user has it now, as after a reboot. The
/// server would take that for a running one. The other lines stay, since they protect orphaned backends.
pub(super) fn release_reused_pid(instance: &Instance) -> io::Result<()> {
    let owner = &instance.owner;
    let Some(directory) = owner.real_path(&instance.directory)? else { return Ok(()) };
    let file = directory.join("postmaster.pid");
    let text = owner.try_read(&file)?.unwrap_or_default();
    let Some((first, rest)) = text.split_once('\n') else { return Ok(()) };
    // A server in single-user mode negates its PID.
    let process = first.trim_start_matches('-').parse().ok().map(Pid::from_raw);
    let is_reused = process.is_some_and(|process| {
        system::effective_uid(process) == Some(owner.user)
            && system::working_directory(process).is_some_and(|found| found != directory)
    });
    if is_reused { owner.replace(&file, &format!("{}\n{rest}", i32::MAX), 0o600) } else { Ok(()) }
}

/// Parses the PID, port and socket directory. The lines of `postmaster.pid` are: PID, data directory, start
/// time, port, socket directory.
fn parse_pid_file(text: &str) -> (Option<Pid>, u16, PathBuf) {
    let line = |number| text.lines().nth(number).unwrap_or_default().trim();
    let process = line(0).parse().ok().filter(|process| *process > 0).map(Pid::from_raw);
    (process, line(3).parse().unwrap_or_default(), line(4).into())
}

/// Returns the data directories of the servers running as this user.
pub(super) fn running_directories(owner: &Owner) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> =
        postmasters(owner).into_iter().filter_map(system::working_directory).collect();
    found.sort();
    found.dedup();
    found
}

/// Returns the postmasters running as this user.
fn postmasters(owner: &Owner) -> Vec<Pid> {
    system::processes(owner.user).into_iter().filter(|process| is_postmaster(*process)).collect()
}

/// Child processes are recognized by their process title.
fn is_postmaster(process: Pid) -> bool {
    let arguments = system::arguments(process);
    let is_child = arguments.first().is_none_or(|title| title.starts_with("postgres: "));
    let is_single_user = arguments.iter().any(|argument| argument == "--single");
    !is_child && !is_single_user && system::executable_name(process).is_some_and(|program| program == SERVER)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn pid_file_is_parsed() {
        let text = "1234\n/srv/pg\n1766438000\n5433\n/run/postgresql\n*\n  123 4\nready   \n";
        assert_eq!(parse_pid_file(text), (Some(Pid::from_raw(1234)), 5433, "/run/postgresql".into()));
        for invalid in ["", "-12\n", "0", "init"] {
            assert_eq!(parse_pid_file(invalid), (None, 0, PathBuf::new()), "{invalid}");
        }
    }

    #[test]
    fn directory_with_unrelated_files_is_not_treated_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        let read = |directory: &Path| ControlFile::read(&Owner::current(), directory);
        assert_eq!(read(directory.path()).unwrap(), None);
        assert_eq!(read(&directory.path().join("none")).unwrap(), None);
        fs::write(directory.path().join(STANDBY_SIGNAL), "").unwrap();
        fs::write(directory.path().join(XBEAT_CONF), "").unwrap();
        assert_eq!(read(directory.path()).unwrap(), None);
        fs::write(directory.path().join("letter"), "").unwrap();
        let error = || read(directory.path()).unwrap_err().to_string();
        assert!(
            error().contains("has no database, but contains letter: configure an empty directory"),
            "{}",
            error()
        );
        let main = directory.path().join("main");
        fs::create_dir(&main).unwrap();
        fs::write(main.join("PG_VERSION"), "15").unwrap();
        assert!(error().ends_with(&format!("configure {}", main.display())), "{}", error());
    }
}
