//! Checks the WAL archive of a PostgreSQL pair: restores a base backup and the archive on another host, and
//! compares the result with the primary.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{Kind, POLL, Pair};
use crate::lab::Code;
use crate::lab::clock::{self, TIMEOUT};
use crate::lab::machines::{Machines, SERVERS};
use crate::lab::netns::Netns;
use crate::lab::postgresql::{checksum, query};
use crate::lab::shared_directory::SharedDirectory;
use crate::lab::systemd::{Disk, Systemd};

const LOG: &str = "/var/log/postgresql/postgresql-*-main.log";
/// A new primary reports the files that it has inherited only after 15 s. Until then, an archiver that seems
/// idle may not have caught up.
const UNREPORTED_BACKLOG_MAX: Duration = Duration::from_secs(20);
const READY_FILES: &str = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The restored server has the primary's rows.
    Complete,
    /// xbeat reports `postgresql_backup_needed`.
    BackupNeeded,
    /// What is wrong with the restored server, with the end of its log.
    Broken(String),
}

/// A machine outside the cluster, which has only the shared directory in common with it.
pub struct RestoreHost {
    kind: Kind,
    machine: Systemd,
    _network: Netns,
}

/// Turns archiving on for both servers, which must not have started yet.
pub fn enable(machines: &Machines, command: &str) -> Result<()> {
    configure(machines, &format!("archive_mode = on\narchive_command = '{command}'"))
}

/// Adds settings to both servers, which must not have started yet.
pub fn configure(machines: &Machines, settings: &str) -> Result<()> {
    let append = "cd /etc/postgresql/*/main; echo \"$0\" >>conf.d/lab.conf";
    SERVERS
        .into_iter()
        .try_for_each(|node| machines.get(node)?.exec(&["sh", "-ec", append, settings]).map(drop))
}

/// Completes the current segment, and waits until it is archived. Also waits for the files of earlier
/// primaries, unless xbeat has given up on them.
pub fn catch_up(pair: &Pair, holder: usize) -> Result<()> {
    pair.admin(holder, "SELECT pg_switch_wal()")?;
    pair.wait("the archiver to catch up", || {
        let is_idle = pair.admin(holder, READY_FILES)? == "0";
        let is_pending = pair.reports(holder, Code::PostgresqlArchivePending.word());
        Ok(is_idle && !is_pending || is_backup_needed(pair, holder))
    })
}

pub fn is_backup_needed(pair: &Pair, holder: usize) -> bool {
    pair.reports(holder, Code::PostgresqlBackupNeeded.word())
}

impl RestoreHost {
    pub fn boot(kind: Kind, shared: &SharedDirectory) -> Result<Self> {
        let network = Netns::new("restore")?;
        let machine = Systemd::boot_from(&Disk::new()?, Some(kind.image()), &network)?;
        shared.mount(&machine)?;
        Ok(Self { kind, machine, _network: network })
    }

    pub const fn machine(&self) -> &Systemd {
        &self.machine
    }

    /// Compares `tables` on the primary and on a restored server. No client may be writing. The script
    /// `restore` creates the data directory, set up for an archive recovery.
    pub fn verify(&self, pair: &Pair, holder: usize, restore: &str, tables: &[&str]) -> Result<Verdict> {
        let expected = checksums(pair.machines.get(holder)?, tables)?;
        let deadline_ns = clock::now_ns() + clock::ns(UNREPORTED_BACKLOG_MAX);
        loop {
            let is_last = clock::now_ns() >= deadline_ns;
            catch_up(pair, holder)?;
            if is_backup_needed(pair, holder) {
                return Ok(Verdict::BackupNeeded);
            }
            self.machine.exec(&[
                "sh",
                "-ec",
                &format!("rm -rf {} {LOG}; {restore}", self.kind.directory()),
            ])?;
            let found = self.recover().and_then(|()| checksums(&self.machine, tables));
            self.discard()?;
            clock::check_interrupt()?;
            let error = match found {
                Ok(found) if found == expected => return Ok(Verdict::Complete),
                Ok(found) => {
                    format!("the rows and checksums are {found:?}, but the primary has {expected:?}")
                }
                Err(error) => format!("{error:#}"),
            };
            if is_last {
                let log = self.machine.exec(&["sh", "-c", &format!("tail -n 25 {LOG}")]).unwrap_or_default();
                return Ok(Verdict::Broken(format!("{error}\n{log}")));
            }
        }
    }

    fn recover(&self) -> Result<()> {
        let unit = self.kind.unit();
        // The start may time out while the recovery continues.
        self.machine.run(&["systemctl", "start", unit])?;
        clock::wait_every(POLL, "the end of the recovery", TIMEOUT, || {
            ensure!(
                self.machine.run(&["pgrep", "-x", "postgres"])?.status.success(),
                "the server has exited"
            );
            Ok(query(&self.machine, "SELECT pg_is_in_recovery()")
                .ok()
                .filter(|answer| answer == "f")
                .map(drop))
        })
    }

    /// Stops the server and removes its data, which is in memory.
    fn discard(&self) -> Result<()> {
        let script = format!("systemctl stop {}; rm -rf {}", self.kind.unit(), self.kind.directory());
        self.machine.exec(&["sh", "-ec", &script]).map(drop).context("cannot remove the restored server")
    }
}

fn checksums(machine: &Systemd, tables: &[&str]) -> Result<Vec<String>> {
    tables.iter().map(|table| checksum(machine, table)).collect()
}
