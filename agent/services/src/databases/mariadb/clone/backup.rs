//! Receives a physical backup (`mariadb-backup`) of a MariaDB primary.
//!
//! This node listens on a port, and requests the backup by keeping a sleeping session open on the primary.
//! The executor there (the donor) finds that session in the process list and connects. The request therefore
//! disappears if this node dies.

use std::io;
use std::path::Path;
use std::time::Duration;

use thiserror::Error;
use tracing::info;

use super::super::dialect::quote_literal;
use super::super::gtid::Gtid;
use super::super::instance::Instance;
use super::super::login::Login;
use super::super::schema::LIST_TIMEOUT;
use super::super::server::Server;
use super::super::version::Version;
use super::directory;
use super::programs::{self, path_option};
use super::progress::CloneTracker;
use super::temporary_server::TemporaryServer;
use crate::databases::engine::EngineError;
use crate::databases::host::Task;
use crate::databases::transfer::{Direction, Event, Route, Transfer};
use crate::util::describe::failure_reason;

/// Timeout for the donor to connect. It polls its server once a second.
pub(super) const DONOR_TIMEOUT: Duration = Duration::from_secs(6);
const REQUEST: &str = "DO SLEEP(0.9) /* xbeat requests a physical copy */";
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
const BACKUP_OPTION_FILE: &str = "backup-my.cnf";
/// Prefixes of `mariadb-backup`'s metadata files, before and since MariaDB 11.1.
const METADATA_PREFIXES: [&str; 2] = ["xtrabackup", "mariadb_backup"];
/// The script with which Debian and Ubuntu run `mariadb-upgrade` after each start.
const DEBIAN_START: &str = "/etc/mysql/debian-start";

/// The reason why a physical backup is not possible, with the remedy.
#[derive(Debug, Error)]
pub(super) enum Unavailable {
    #[error("Install the package mariadb-backup on both nodes")]
    NotInstalled,
    #[error(
        "Install mariadb-backup and xbeat 0.4 or later on both nodes, and open TCP port {port} between them"
    )]
    NoDonor { port: u16 },
    #[error("To clone with mariadb-backup, upgrade the agent with `xbeat restart`")]
    OldAgent,
    #[error("Cannot clone with mariadb-backup: {0}")]
    NoListener(String),
    #[error("mariadb-backup has failed repeatedly: see the logs of both executors")]
    Failing,
}

pub(super) struct Receiver {
    pub(super) port: u16,
    transfer: Transfer,
    request: Task<()>,
}

impl Receiver {
    /// Starts listening, and requests a backup.
    pub(super) async fn listen(
        server: &Server,
        source: &Login,
        route: Option<Route>,
        tracker: &CloneTracker,
    ) -> Result<Self, Unavailable> {
        if !server.instance.has_backup_tools().await {
            return Err(Unavailable::NotInstalled);
        }
        if tracker.take_dump_fallback() {
            return Err(Unavailable::Failing);
        }
        let route = route.ok_or(Unavailable::OldAgent)?;
        let port = route.port;
        let transfer =
            start_helper(server, route).await.map_err(|error| Unavailable::NoListener(error.to_string()))?;
        Ok(Self { port, transfer, request: Task::spawn(request(source.clone())) })
    }

    pub(super) async fn connected(&mut self) -> Result<(), EngineError> {
        match self.transfer.next_event().await {
            Some(Event::Connected) => Ok(()),
            Some(Event::Listening | Event::Moved(_)) | None => {
                Err(EngineError::Other("the receiving process exited".to_owned()))
            }
        }
    }

    pub(super) async fn receive(
        self,
        server: &Server,
        source: &Login,
        tracker: &CloneTracker,
    ) -> Result<(), EngineError> {
        let Self { mut transfer, request, .. } = self;
        drop(request);
        info!("{} is receiving a mariadb-backup stream", server.instance.directory.display());
        tracker.backup_started();
        let clone = directory::create(server).await?;
        let stream = async {
            transfer.proceed().await?;
            while let Some(Event::Moved(bytes)) = transfer.next_event().await {
                tracker.done.set(bytes);
            }
            programs::expect_success(server, "the mariadb-backup stream", &transfer.ended().await?)
        };
        tracker.watch(stream, async || tracker.done.get()).await?;

        // This file contains the primary's page size and encryption settings.
        let options = path_option("defaults-file", &clone.join(BACKUP_OPTION_FILE));
        let prepare = [
            &options,
            "--prepare",
            "--use-memory=256M",
            &programs::open_files_option()?,
            &path_option("target-dir", &clone),
        ];
        programs::run(server, programs::tool("mariadb-backup", &prepare)).await?;
        let prepared = clone.clone();
        let version = server.instance.version().await?;
        let binlog_info = server
            .blocking(move |instance| {
                write_upgrade_info(&instance, &prepared, version)?;
                remove_backup_metadata(&instance, &prepared)
            })
            .await?;
        let position = position(source, &binlog_info).await?;
        // This also verifies that the clone starts, before it replaces anything.
        TemporaryServer::start(server, &clone, &clone, &[]).await?.finish_at(position).await
    }
}

async fn start_helper(server: &Server, route: Route) -> Result<Transfer, EngineError> {
    let directory = server.instance.directory_swap().nested_clone_path();
    let program = vec!["mbstream".to_owned(), "--extract".to_owned(), path_option("directory", &directory)];
    let user = &server.instance.owner.name;
    let cgroup = programs::transfer_cgroup(server);
    let mut transfer =
        Transfer::start(route, Direction::Receive { directory }, program, user, &cgroup).await?;
    if transfer.next_event().await.is_none() {
        return Err(EngineError::Other(format!(
            "{}: set another `copy_port`",
            failure_reason(&transfer.ended().await?)
        )));
    }
    Ok(transfer)
}

async fn request(source: Login) {
    loop {
        if let Ok(mut session) = source.connect().await {
            while session.run(REQUEST).await.is_ok() {}
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
    }
}

/// Marks the clone as upgraded, on systems that upgrade at each start: the primary, of the same series, has done
/// so. The backup omits that mark. Without it, the running replica would rebuild its system tables, and recovery
/// from a crash meanwhile would log the interrupted DDL as an errant transaction.
fn write_upgrade_info(instance: &Instance, clone: &Path, version: Version) -> io::Result<()> {
    if !instance.owner.exists(Path::new(DEBIAN_START))? {
        return Ok(());
    }
    let name = if version.series() < [11, 0] { "mysql_upgrade_info" } else { "mariadb_upgrade_info" };
    instance.owner.replace(&clone.join(name), &version.to_string(), 0o640)
}

/// Turns a prepared backup into a data directory. Returns the contents of its `binlog_info` file.
fn remove_backup_metadata(instance: &Instance, clone: &Path) -> io::Result<String> {
    let owner = &instance.owner;
    let mut binlog_info = String::new();
    for prefix in METADATA_PREFIXES {
        binlog_info += &owner.try_read(&clone.join(format!("{prefix}_binlog_info")))?.unwrap_or_default();
        for name in ["binlog_info", "binlog_pos_innodb", "checkpoints", "info"] {
            owner.remove(&clone.join(format!("{prefix}_{name}")))?;
        }
    }
    owner.remove(&clone.join(BACKUP_OPTION_FILE))?;
    // The backup turns the primary's `lost+found` into an empty database.
    let lost_and_found = clone.join("lost@002bfound");
    if owner.entries(&lost_and_found)?.iter().all(|file| file.ends_with("db.opt")) {
        owner.remove(&lost_and_found)?;
    }
    // A table with `DATA DIRECTORY` is restored into its database's directory, but its `.isl` link would
    // point to this node's old file.
    for database in owner.entries(clone)? {
        for link in
            owner.entries(&database)?.iter().filter(|file| file.extension().is_some_and(|end| end == "isl"))
        {
            owner.remove(link)?;
        }
    }
    Ok(binlog_info)
}

/// Returns the GTID of the last transaction in a backup. `binlog_info` contains the binary log file, the
/// offset and `gtid_current_pos`.
///
/// Both sources are needed: `gtid_current_pos` ignores transactions with another `server_id`, such as those
/// replayed with `mariadb-binlog`, and the binary log lacks transactions from before it was started.
async fn position(source: &Login, binlog_info: &str) -> Result<Option<Gtid>, EngineError> {
    let mut fields = binlog_info.trim().split('\t');
    let (Some(file), Some(Ok(offset))) = (fields.next(), fields.next().map(str::parse::<u64>)) else {
        return Err(EngineError::Other("the backup has no position in the binary log".to_owned()));
    };
    let mut session = source.connect().await?;
    let logged = session
        .rows_with_timeout(
            LIST_TIMEOUT,
            &format!("SELECT BINLOG_GTID_POS({}, {offset}) AS position", quote_literal(file)),
        )
        .await?;
    session.close().await;
    let positions: Vec<&str> = fields.chain(logged.iter().map(|row| row.text("position"))).collect();
    Ok(Gtid::latest(&positions.join(",")))
}
