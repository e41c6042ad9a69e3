//! Shuts a primary down for a switchover, waiting only for the walsenders of the group's replicas.
//!
//! A fast shutdown waits for every walsender, including those of WAL archivers and logical subscribers, even
//! if they never acknowledge anything. Clients need only the group's replicas to have all WAL.

use std::path::Path;
use std::time::Duration;

use agent_core::Instant;
use agent_kernel::cgroup;
use agent_kernel::clock;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::timeout;

use super::data_directory::{DiskState, Postmaster};
use super::instance::Instance;
use super::server::{FAST_SHUTDOWN_TIMEOUT, Server};
use crate::databases::owner::{Owner, system};
use crate::util::blocking;

/// The word in a walsender's process title that precedes the role name.
const WALSENDER_TITLE: &str = " walsender ";
/// Grace period for other consumers to receive the last WAL. They are then disconnected, and reconnect to the
/// new primary.
const OTHER_CONSUMERS_TIMEOUT: Duration = Duration::from_millis(300);
/// Interval between checks of a stopping server.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The walsender processes of a server, by consumer.
struct Walsenders {
    /// Those that serve the group's replicas.
    replicas: Vec<Pid>,
    others: Vec<Pid>,
}

impl Walsenders {
    /// Finds the walsenders. `role` is the nodes' replication role. This scans `/proc`, so it must not be
    /// called from the event loop.
    fn find(owner: &Owner, directory: &Path, role: &str) -> Self {
        let (replicas, others): (Vec<_>, Vec<_>) = system::processes(owner.user)
            .into_iter()
            .filter_map(|process| Some((process, walsender_role(process, directory)?)))
            .partition(|(_, client_role)| client_role == role);
        let pids = |senders: Vec<(Pid, String)>| senders.into_iter().map(|(process, _)| process).collect();
        Self { replicas: pids(replicas), others: pids(others) }
    }
}

/// Returns the role that `process` serves, if it is a walsender of the server in `directory`.
fn walsender_role(process: Pid, directory: &Path) -> Option<String> {
    let title = system::arguments(process).into_iter().next()?;
    let role = title.split_once(WALSENDER_TITLE)?.1.split(' ').next()?;
    system::working_directory(process).is_some_and(|cwd| cwd == directory).then(|| role.to_owned())
}

impl Server {
    /// Starts a fast shutdown, and returns true once the replicas have all WAL and the shutdown checkpoint is on
    /// disk. The server may still be running then, for example waiting for its archiver.
    pub(super) async fn shut_down_for_switchover(&self, postmaster: &Postmaster, role: &str) -> bool {
        let began_at = clock::now();
        self.send_signal(postmaster, Signal::SIGINT).await;
        while postmaster.is_running() && clock::now() < began_at.after(FAST_SHUTDOWN_TIMEOUT) {
            if self.poll_shutdown(postmaster, role, began_at).await {
                return true;
            }
            let _ = timeout(POLL_INTERVAL, cgroup::wait_for_exit(postmaster.process)).await;
        }
        false
    }

    async fn poll_shutdown(&self, postmaster: &Postmaster, role: &str, began_at: Instant) -> bool {
        let instance = self.instance.clone();
        let role = role.to_owned();
        let directory = postmaster.directory.clone();
        let is_grace_period_over = clock::now() >= began_at.after(OTHER_CONSUMERS_TIMEOUT);
        blocking::run(move || {
            let senders = Walsenders::find(&instance.owner, &directory, &role);
            if is_grace_period_over {
                for process in &senders.others {
                    // The process may have exited already.
                    let _ = instance.owner.signal(*process, Signal::SIGTERM);
                }
            }
            senders.replicas.is_empty() && is_cleanly_shut_down(&instance)
        })
        .await
    }
}

/// Returns whether `pg_control` records a clean shutdown, which the server writes last.
fn is_cleanly_shut_down(instance: &Instance) -> bool {
    DiskState::read(instance).is_ok_and(|files| files.control.is_some_and(|control| control.is_clean))
}
