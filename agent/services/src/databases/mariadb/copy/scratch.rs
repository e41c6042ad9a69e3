//! A temporary server on the data of a copy. It has the node's option files, and no network.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use agent_config::services::Dialect;

use super::super::gtid::Position;
use super::super::server::Server;
use super::super::wire::Session;
use super::super::{login, words};
use super::tools::{self, path_option};
use crate::databases::engine::EngineError;
use crate::databases::host::Task;

/// What the names of this server's own files begin with. No database has a dot in the name of its directory.
pub(super) const PREFIX: &str = "copy.";
/// The node's server may still run, with most of the memory. Neither may touch the other's logs.
const OF_BOTH: &[&str] = &[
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
const OF_MARIADB: &[&str] = &[
    "--skip-slave-start",
    "--rpl-semi-sync-master-enabled=OFF",
    "--max-statement-time=0",
    "--skip-ssl",
    "--require-secure-transport=OFF",
];
const OF_MYSQL: &[&str] = &[
    "--super-read-only=OFF",
    "--read-only=OFF",
    "--loose-mysqlx=OFF",
    "--innodb-redo-log-capacity=8M",
    "--innodb-doublewrite=OFF",
];
const START_POLL: Duration = Duration::from_millis(100);

/// The server is killed when this is dropped.
pub(super) struct Scratch<'a> {
    server: &'a Server,
    pub(super) socket: PathBuf,
    process: Task<Result<(), EngineError>>,
}

/// Returns the command of a server on `data`, whose own files are in `copy`.
pub(super) fn command(dialect: Dialect, copy: &Path, data: &Path) -> Command {
    let mut command = tools::tool(words::of(dialect).server, OF_BOTH);
    command.args(match dialect {
        Dialect::Mariadb => OF_MARIADB,
        Dialect::Mysql => OF_MYSQL,
    });
    command.args([
        path_option("datadir", data),
        path_option("socket", &socket(copy)),
        path_option("pid-file", &copy.join("copy.pid")),
    ]);
    command
}

fn socket(copy: &Path) -> PathBuf {
    copy.join("copy.sock")
}

impl<'a> Scratch<'a> {
    /// Returns once the server answers.
    pub(super) async fn start(
        server: &'a Server,
        copy: &Path,
        data: &Path,
        options: &[&str],
    ) -> Result<Self, EngineError> {
        let (mut command, owned) = (command(server.instance.dialect, copy, data), server.clone());
        command.args(options);
        let scratch = Self {
            server,
            socket: socket(copy),
            process: Task::spawn(async move { tools::run(&owned, command).await }),
        };
        while !scratch.process.is_finished() {
            match scratch.open().await {
                Ok(_) => return Ok(scratch),
                Err(EngineError::Unreachable(_)) => tokio::time::sleep(START_POLL).await,
                Err(error) => return Err(error),
            }
        }
        scratch.process.join().await.and(Err(EngineError::no_session()))
    }

    pub(super) async fn open(&self) -> Result<Session, EngineError> {
        let instance = &self.server.instance;
        let user = match instance.dialect {
            Dialect::Mariadb => &instance.owner.name,
            Dialect::Mysql => "root",
        };
        Ok(login::open_at(instance, &self.socket, user).await?.1)
    }

    /// Stores the position from which a MariaDB will replicate, and shuts it down.
    pub(super) async fn finish_at(self, position: Option<Position>) -> Result<(), EngineError> {
        let position = format!(
            "SET GLOBAL gtid_slave_pos = '{}'",
            position.map(|position| position.to_string()).unwrap_or_default()
        );
        let mut session = self.open().await?;
        // Without the reset, the next start would fail to find this server's relay log.
        for statement in [&position, "RESET SLAVE ALL", "SHUTDOWN"] {
            session.rows_within(Duration::MAX, statement).await?;
        }
        self.process.join().await
    }
}
