//! Runs a temporary server on a clone's data, with this node's option files and without networking.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use agent_config::services::Dialect;

use super::super::gtid::Gtid;
use super::super::server::Server;
use super::super::wire::Session;
use super::super::{dialect, login};
use super::programs::{self, path_option};
use crate::databases::engine::EngineError;
use crate::databases::host::Task;

/// Prefix of the temporary server's own files. A database directory never has a dot in its name.
pub(super) const PREFIX: &str = "copy.";
/// The node's regular server may still be running and using most of the memory. The two must not touch each
/// other's logs.
const COMMON_OPTIONS: &[&str] = &[
    "--skip-networking",
    "--skip-log-bin",
    "--skip-log-error",
    "--general-log=OFF",
    "--slow-query-log=OFF",
    "--relay-log=copy",
    "--relay-log-index=copy.index",
    "--event-scheduler=OFF",
    "--innodb-buffer-pool-size=256M",
];
const MARIADB_OPTIONS: &[&str] = &[
    "--skip-slave-start",
    "--rpl-semi-sync-master-enabled=OFF",
    "--max-statement-time=0",
    "--skip-ssl",
    "--require-secure-transport=OFF",
];
const MYSQL_OPTIONS: &[&str] = &[
    "--super-read-only=OFF",
    "--read-only=OFF",
    "--loose-mysqlx=OFF",
    "--innodb-redo-log-capacity=8M",
    "--innodb-doublewrite=OFF",
];
const START_POLL: Duration = Duration::from_millis(100);

/// A temporary server, which is killed on drop.
pub(super) struct TemporaryServer<'a> {
    server: &'a Server,
    pub(super) socket: PathBuf,
    process: Task<Result<(), EngineError>>,
}

/// Builds the command for a server with the data directory `data`, and with its socket and PID file in
/// `clone_dir`.
pub(super) fn command(dialect: Dialect, clone_dir: &Path, data: &Path) -> Command {
    let mut command = programs::tool(dialect::syntax(dialect).server, COMMON_OPTIONS);
    command.args(match dialect {
        Dialect::Mariadb => MARIADB_OPTIONS,
        Dialect::Mysql => MYSQL_OPTIONS,
    });
    command.args([
        path_option("datadir", data),
        path_option("socket", &socket(clone_dir)),
        path_option("pid-file", &clone_dir.join("copy.pid")),
    ]);
    command
}

fn socket(clone_dir: &Path) -> PathBuf {
    clone_dir.join("copy.sock")
}

impl<'a> TemporaryServer<'a> {
    /// Starts the server, and waits until it accepts connections.
    pub(super) async fn start(
        server: &'a Server,
        clone_dir: &Path,
        data: &Path,
        options: &[&str],
    ) -> Result<Self, EngineError> {
        let mut command = command(server.instance.dialect, clone_dir, data);
        let owned = server.clone();
        command.args(options);
        let temporary = Self {
            server,
            socket: socket(clone_dir),
            process: Task::spawn(async move { programs::run(&owned, command).await }),
        };
        while !temporary.process.is_finished() {
            match temporary.open().await {
                Ok(_) => return Ok(temporary),
                Err(EngineError::Unreachable(_)) => tokio::time::sleep(START_POLL).await,
                Err(error) => return Err(error),
            }
        }
        temporary.process.join().await.and(Err(EngineError::no_session()))
    }

    pub(super) async fn open(&self) -> Result<Session, EngineError> {
        let instance = &self.server.instance;
        let user = match instance.dialect {
            Dialect::Mariadb => &instance.owner.name,
            Dialect::Mysql => "root",
        };
        Ok(login::open_at(instance, &self.socket, user).await?.1)
    }

    /// Sets the GTID position from which a MariaDB clone will replicate, and shuts the server down.
    pub(super) async fn finish_at(self, position: Option<Gtid>) -> Result<(), EngineError> {
        let position = format!(
            "SET GLOBAL gtid_slave_pos = '{}'",
            position.map_or_default(|position| position.to_string())
        );
        let mut session = self.open().await?;
        // Without the reset, the next start would fail to find this server's relay log.
        for statement in [&position, "RESET SLAVE ALL", "SHUTDOWN"] {
            session.rows_with_timeout(Duration::MAX, statement).await?;
        }
        self.process.join().await
    }
}
