//! Streams a physical backup of a MariaDB primary to the other node.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::super::server::Server;
use super::programs::{self, path_option};
use crate::databases::directory_swap;
use crate::databases::engine::EngineError;
use crate::databases::host::Task;
use crate::databases::transfer::{Direction, Event, Route, Transfer};

/// Time without progress after which the backup is killed if clients are waiting for its locks.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(5);
/// The same timeout if no client is waiting. A live receiver gives up earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const TICK: Duration = Duration::from_secs(1);
/// Backoff before the same request is served again.
const BACKOFF: Duration = Duration::from_secs(30);

pub(in crate::databases::mariadb) struct Donor {
    /// The ID of the session that requested the backup.
    request: u64,
    is_blocking: Rc<Cell<bool>>,
    task: Task<()>,
}

impl Donor {
    pub(in crate::databases::mariadb) fn start(server: Server, route: Route, request: u64) -> Self {
        let is_blocking = Rc::new(Cell::new(false));
        let shared = Rc::clone(&is_blocking);
        let task = Task::spawn(async move {
            let name = server.instance.directory.display();
            let node = route.peer.node.clone();
            match send(&server, route, &shared).await {
                Ok(()) => info!("{name} sent a physical backup to {node}"),
                Err(error) => warn!("{name} cannot send a physical backup to {node}: {error}"),
            }
            sleep(BACKOFF).await;
        });
        Self { request, is_blocking, task }
    }

    /// Returns whether the transfer has finished, or the other node has abandoned it and made a new
    /// `request`.
    pub(in crate::databases::mariadb) fn is_obsolete(&self, request: Option<u64>) -> bool {
        self.task.is_finished() || request.is_some_and(|request| request != self.request)
    }

    pub(in crate::databases::mariadb) fn set_blocking(&self, is_blocking: bool) {
        self.is_blocking.set(is_blocking);
    }
}

async fn send(server: &Server, route: Route, is_blocking: &Cell<bool>) -> Result<(), EngineError> {
    let instance = &server.instance;
    if !instance.has_backup_tools().await {
        return Err(EngineError::NeedsOperator("install the package mariadb-backup".to_owned()));
    }
    // `mariadb-backup` reads its settings from the server. Option files may contain those of a nightly
    // backup, such as filters or compression.
    let mut program =
        ["mariadb-backup", "--no-defaults", "--backup", "--stream=mbstream"].map(str::to_owned).to_vec();
    program.extend([
        programs::open_files_option()?,
        // The backup waits for the next poll of the redo log while it blocks commits. The default is 1000 ms.
        "--log-copy-interval=20".to_owned(),
        format!("--user={}", instance.owner.name),
        path_option("socket", &instance.socket),
        path_option("datadir", &instance.directory),
        // The redo log needs no space there: `mbstream` interleaves it with the data files.
        path_option("tmpdir", &instance.directory),
        format!("--databases-exclude={}", directory_swap::NOT_DATA.join(" ")),
    ]);
    let mut transfer = Transfer::start(
        route,
        Direction::Send,
        program,
        &instance.owner.name,
        &programs::transfer_cgroup(server),
    )
    .await?;
    let mut idle = Duration::ZERO;
    while idle < if is_blocking.get() { BLOCKING_TIMEOUT } else { IDLE_TIMEOUT } {
        match timeout(TICK, transfer.next_event()).await {
            Ok(None) => return programs::expect_success(server, "mariadb-backup", &transfer.ended().await?),
            Ok(Some(Event::Connected)) => {
                info!("{} is sending a mariadb-backup stream", instance.directory.display())
            }
            Ok(Some(Event::Listening | Event::Moved(_))) => idle = Duration::ZERO,
            Err(_) => idle += TICK,
        }
    }
    Err(EngineError::Other(format!(
        "it stalled for {} s and was killed to release its locks",
        idle.as_secs()
    )))
}
