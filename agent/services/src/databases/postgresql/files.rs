//! What the files of a data directory say: which database it is, and whether a server runs.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::replication::Data;
use nix::unistd::{Pid, Uid};

use super::instance::{Instance, SERVER};
use super::user_files;
use crate::databases::exchange::is_data;
use crate::databases::owner::{Owner, system};

/// `LOCK_FILE_LINE_PM_STATUS` in `postmaster.pid`, counted from 0.
const STATUS_LINE: usize = 7;
/// The default size of a WAL segment.
pub(super) const SEGMENT: u64 = 16 << 20;
/// The file that makes a server follow another one.
pub(super) const FOLLOWS: &str = "standby.signal";

#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    /// `None` if there are no data.
    pub(super) control: Option<Control>,
    pub(super) postmaster: Option<Postmaster>,
    /// Set if the server starts as a replica.
    follows: bool,
    /// Set if a rewind was interrupted.
    is_damaged: bool,
    /// Set if the disk has no room for another WAL segment.
    pub(super) is_full: bool,
    /// Debian's `start.conf`, if it forbids each start.
    pub(super) start_disabled_by: Option<PathBuf>,
}

/// The beginning of `global/pg_control`, which is the same in all versions since 11.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Control {
    /// The number that distinguishes this database from all others. Its copies have the same number.
    pub(super) system: u64,
    pub(super) is_clean: bool,
    /// The timeline of the last checkpoint.
    pub(super) timeline: u32,
}

/// A running server, as `postmaster.pid` describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Postmaster {
    pub(super) process: Pid,
    pub(super) port: u16,
    /// The directory of the server's socket. Empty if it has none.
    pub(super) sockets: PathBuf,
    /// The data directory, without links. A server always works there.
    pub(super) directory: PathBuf,
    /// Set from the start of a shutdown.
    pub(super) is_stopping: bool,
    user: Uid,
}

impl Files {
    /// Reads the files. This may wait for a disk, so the main loop must not call it.
    pub(super) fn read(instance: &Instance) -> io::Result<Self> {
        let (owner, directory) = (&instance.owner, &instance.directory);
        let control = Control::read(owner, directory)?;
        let start_conf = instance.config.with_file_name("start.conf");
        let is_disabled =
            instance.unit.is_some() && owner.text(&start_conf)?.is_some_and(|text| disables_start(&text));
        Ok(Self {
            control,
            postmaster: Postmaster::find(owner, directory)?,
            follows: owner.exists(&directory.join(FOLLOWS))?,
            is_damaged: user_files::is_rewinding(instance)?,
            is_full: control.is_some() && owner.file_system(directory)?.free < SEGMENT,
            start_disabled_by: is_disabled.then_some(start_conf),
        })
    }

    pub(super) const fn data(&self) -> Data {
        match (&self.control, self.is_damaged, self.follows) {
            (None, ..) => Data::Absent,
            (Some(_), true, _) => Data::Damaged,
            (Some(_), false, true) => Data::Replica,
            (Some(_), false, false) => Data::Primary,
        }
    }

    /// Returns whether these data belong to the database `system`. `known` is the database that the group had here.
    ///
    /// The identifier alone does not prove it: machines that were cloned from one image share it. But a replica has no commits of its own.
    pub(super) fn may_follow(&self, system: u64, known: u64) -> bool {
        self.control.is_none_or(|control| {
            control.system == system && (system == known || self.data() != Data::Primary)
        })
    }
}

/// Reads `start.conf` as `pg_ctlcluster` does: its first word outside of comments counts.
fn disables_start(text: &str) -> bool {
    text.lines().find_map(|line| line.split('#').next()?.split_whitespace().next()) == Some("disabled")
}

pub(super) fn start_disabled(file: &Path) -> String {
    format!("{} says `disabled`, so the server cannot be started: write `manual` there", file.display())
}

/// Makes the server follow another one after its next start.
pub(super) fn make_replica(instance: &Instance, directory: &Path) -> io::Result<()> {
    instance.owner.replace(&directory.join(FOLLOWS), "", 0o600)
}

impl Control {
    const SIZE: usize = 52;
    /// `DB_SHUTDOWNED` and `DB_SHUTDOWNED_IN_RECOVERY`.
    const CLEAN: [u32; 2] = [1, 2];

    fn read(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let file = directory.join("global/pg_control");
        let bytes = match owner.read_part(&file, 0, Self::SIZE as u64) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::absent(owner, directory),
            bytes => bytes?,
        };
        let is_cut_off = |_| io::Error::other(format!("{} is cut off", file.display()));
        bytes.try_into().map(|bytes| Some(Self::parse(bytes))).map_err(is_cut_off)
    }

    pub(super) fn is_in(owner: &Owner, directory: &Path) -> bool {
        matches!(Self::read(owner, directory), Ok(Some(_)))
    }

    /// A directory without a database may still have files of somebody else. They are an error.
    fn absent(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let mut entries = owner.entries(directory)?;
        // Somebody may remove the data while xbeat writes this file.
        entries.retain(|entry| is_data(entry) && !entry.ends_with(FOLLOWS));
        let Some(first) = entries.first() else { return Ok(None) };
        let is_database = |entry: &&PathBuf| owner.exists(&entry.join("PG_VERSION")).unwrap_or(false);
        let remedy = entries.iter().find(is_database).map_or_else(
            || "name an empty directory, or that of a server".to_owned(),
            |database| format!("name {}", database.display()),
        );
        let name = first.file_name().unwrap_or_default().to_string_lossy();
        let message = format!("{} has no database, but {name}: {remedy}", directory.display());
        Err(io::Error::other(message))
    }

    /// The fields of `struct ControlFileData`: system identifier, two versions, state, time, position of the checkpoint, its redo
    /// position, its timeline.
    fn parse(bytes: [u8; Self::SIZE]) -> Self {
        let number = |at: usize, size: usize| {
            let mut number = [0; 8];
            let found = bytes.get(at..at + size).unwrap_or_default();
            number.iter_mut().zip(found).for_each(|(to, from)| *to = *from);
            u64::from_ne_bytes(number)
        };
        let small = |at| u32::try_from(number(at, 4)).unwrap_or_default();
        Self { system: number(0, 8), is_clean: Self::CLEAN.contains(&small(16)), timeline: small(48) }
    }
}

impl Postmaster {
    /// The server that runs in a directory. The file may be missing, old, or somebody's invention: the processes tell.
    fn find(owner: &Owner, directory: &Path) -> io::Result<Option<Self>> {
        let Some(directory) = owner.real_path(directory)? else { return Ok(None) };
        let text = owner.text(&directory.join("postmaster.pid"))?.unwrap_or_default();
        let (process, port, sockets) = parse(&text);
        let new = |process| Self {
            process,
            port,
            sockets: sockets.clone(),
            directory: directory.clone(),
            is_stopping: text.lines().nth(STATUS_LINE).is_some_and(|line| line.trim() == "stopping"),
            user: owner.user,
        };
        let named = process.map(new).filter(Self::runs);
        Ok(named.or_else(|| servers(owner).into_iter().map(new).find(Self::runs)))
    }

    /// Whether the process is a server of this directory. After a boot another process may have the same number. This needs no disk.
    pub(super) fn runs(&self) -> bool {
        system::works_in(self.process).is_some_and(|directory| directory == self.directory)
            && system::runs_as(self.process) == Some(self.user)
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.sockets.join(format!(".s.PGSQL.{}", self.port))
    }
}

/// The number of the file that a starting server reads: the process that does so shows `startup recovering 00000001000000000000002A`.
pub(super) fn replayed(owner: &Owner, postmaster: &Postmaster) -> Option<u64> {
    let is_of_server = |process: &Pid| system::works_in(*process).as_ref() == Some(&postmaster.directory);
    let shown = system::processes(owner.user).into_iter().filter(is_of_server).filter_map(|process| {
        let shown = system::arguments(process).into_iter().next()?;
        let file = shown.split_once("startup ")?.1.split_whitespace().last()?.to_owned();
        // The first eight digits are the timeline.
        u64::from_str_radix(file.get(8..)?, 16).ok()
    });
    shown.max()
}

/// The lines of `postmaster.pid`: process, directory, start time, port, directory of the sockets.
fn parse(text: &str) -> (Option<Pid>, u16, PathBuf) {
    let line = |number| text.lines().nth(number).unwrap_or_default().trim();
    let process = line(0).parse().ok().filter(|process| *process > 0).map(Pid::from_raw);
    (process, line(3).parse().unwrap_or_default(), line(4).into())
}

/// The data directories of the servers that run as this user.
pub(super) fn running(owner: &Owner) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = servers(owner).into_iter().filter_map(system::works_in).collect();
    found.sort();
    found.dedup();
    found
}

/// The servers that run as this user, without the processes that each of them has, which show what they do.
fn servers(owner: &Owner) -> Vec<Pid> {
    let is_server = |process: &Pid| {
        let arguments = system::arguments(*process);
        let is_part = arguments.first().is_none_or(|shown| shown.starts_with("postgres: "));
        let is_alone = arguments.iter().any(|argument| argument == "--single");
        !is_part && !is_alone && system::program(*process).is_some_and(|program| program == SERVER)
    };
    system::processes(owner.user).into_iter().filter(is_server).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_running_server_says_where_its_socket_is() {
        let text = "1234\n/srv/pg\n1766438000\n5433\n/run/postgresql\n*\n  123 4\nready   \n";
        assert_eq!(parse(text), (Some(Pid::from_raw(1234)), 5433, "/run/postgresql".into()));
        for odd in ["", "-12\n", "0", "init"] {
            assert_eq!(parse(odd), (None, 0, PathBuf::new()), "{odd}");
        }
    }

    #[test]
    fn what_is_no_database_is_not_taken_for_an_empty_directory() {
        let directory = tempfile::tempdir().unwrap();
        let read = |directory: &Path| Control::read(&Owner::me(), directory);
        assert_eq!(read(directory.path()).unwrap(), None);
        assert_eq!(read(&directory.path().join("none")).unwrap(), None);
        fs::write(directory.path().join(FOLLOWS), "").unwrap();
        assert_eq!(read(directory.path()).unwrap(), None);
        fs::write(directory.path().join("letter"), "").unwrap();
        let error = || read(directory.path()).unwrap_err().to_string();
        assert!(error().contains("has no database, but letter: name an empty directory"), "{}", error());
        let main = directory.path().join("main");
        fs::create_dir(&main).unwrap();
        fs::write(main.join("PG_VERSION"), "15").unwrap();
        assert!(error().ends_with(&format!("name {}", main.display())), "{}", error());
    }
}
