//! Manages replicated databases: PostgreSQL, MariaDB/MySQL and Redis.
//!
//! Every eligible node of a group runs a server. The server on the lease holder is the primary, and
//! the others are its replicas. A runner task manages the local server at all times, even while
//! another node holds the lease. To the group's start/stop sequence it is one service, `Database`,
//! whose start is a promotion and whose stop is a demotion.
//!
//! ```text
//! runner          control loop: observe, call the controller (`agent_core::replication`), report, act
//! directives      the runner's input
//! status          the runner's output, including messages for the operator
//! probes          login and disk health probes
//! items           the parts of the configuration that the nodes compare
//! engine          the trait that `postgresql`, `mariadb` (also MySQL) and `redis` implement
//! host            the server's systemd unit and cgroups
//! owner           all file access, performed as the database's OS user
//! state_file      persistent state, for engines that cannot store it in a configuration file
//! directory_swap  replaces the data directory with a clone
//! discarded       keeps one copy of what a rewind or a clone discards
//! transfer        streams a clone between two nodes over TLS
//! read_limit      limits the size of server responses
//! tls             TLS client that verifies a server against a CA
//! shell           quotes paths in commands shown to the operator
//! ```

mod directives;
mod directory_swap;
mod discarded;
mod engine;
mod host;
mod items;
mod mariadb;
mod owner;
pub(crate) mod postgresql;
mod probes;
mod read_limit;
pub(crate) mod redis;
mod runner;
mod shell;
mod state_file;
mod status;
mod tls;
mod transfer;

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use agent_api::executor::protocol::{ClusterState, Commits, Replication, ReplicationRole};
use agent_api::problem::DatabaseCause;
use agent_config::services::{Mariadb, Redis, ServiceKind};
use agent_core::ServicesCommand;
use agent_core::replication::{Data, Service};
use agent_kernel::cgroup::Cgroup;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::resources::systemd::Systemd;
use crate::sequence::{Action, ExternalStop, Outcome};
use crate::util::respawn::respawn_on_panic;
use directives::{Directives, Promotion};
use host::{Host, Task};
pub use mariadb::inspection::inspect as inspect_mariadb;
pub use owner::serve;
pub use postgresql::hba::{HbaRule, is_allowed};
pub use postgresql::inspection::{Inspection, LocalServer, PeerDatabase, inspect};
pub use postgresql::prerequisites::{AdminCommands, Prerequisites, RoleState};
pub(crate) use redis::resolve_package_defaults;
pub use redis::{
    Conf as RedisConf, unknown_unit as unknown_redis_unit, with_package_defaults as installed_redis,
};
use runner::Channel;
pub use shell::{move_aside_command, quote_path};
pub(crate) use status::Status;
pub use transfer::serve as serve_transfer;

/// Timeout for disabling synchronous replication in [`Database::release`].
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout after which a monitor action uses the last status instead of a fresh one. The controller decides
/// whether an unresponsive server is hung.
const FRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// Problem reported after a runner panic, until the restarted runner has observed the server.
const RUNNER_PANICKED: &str = "the database monitor crashed and is restarting; this is a bug in xbeat: please report it with the log of xbeat-executor";

type RunnerFn = fn(Channel, Rc<Host>) -> Pin<Box<dyn Future<Output = ()>>>;

/// A database server and the runner task that manages it.
pub(crate) struct Database {
    directives: watch::Sender<Directives>,
    status: watch::Receiver<Status>,
    host: Rc<Host>,
    _runner: Task<()>,
}

impl Database {
    /// Starts the runner, or returns `None` if the service is not a database. `notify` is called whenever the
    /// status has a change to report.
    pub(crate) fn new(
        settings: &ServiceKind,
        cgroup: &Cgroup,
        systemd: &Rc<Systemd>,
        notify: impl Fn() + 'static,
    ) -> Option<Self> {
        let run: RunnerFn = match settings {
            ServiceKind::Postgresql(_) => {
                |channel, host| Box::pin(runner::run::<postgresql::PostgresqlEngine>(channel, host))
            }
            ServiceKind::Mariadb(_) => {
                |channel, host| Box::pin(runner::run::<mariadb::MariadbEngine>(channel, host))
            }
            ServiceKind::Redis(_) => {
                |channel, host| Box::pin(runner::run::<redis::RedisEngine>(channel, host))
            }
            ServiceKind::Systemd { .. }
            | ServiceKind::Ocf(_)
            | ServiceKind::Lsb { .. }
            | ServiceKind::Heartbeat { .. }
            | ServiceKind::Filesystem(_)
            | ServiceKind::Drbd { .. } => return None,
        };
        let (directives, receiver) = watch::channel(Directives::new(settings.clone()));
        let (sender, status) = watch::channel(Status::default());
        let host = Rc::new(Host::new(Rc::clone(systemd), cgroup.clone()));
        let channel = Channel { directives: receiver, status: sender, notify: Rc::new(notify) };
        Some(Self {
            directives,
            status,
            _runner: Task::spawn(keep_running(run, channel, Rc::clone(&host))),
            host,
        })
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns whether the server has been observed since the executor's start.
    pub(crate) fn is_observed(&self) -> bool {
        self.status.borrow().generation > 0
    }

    /// Updates the directives, and returns the first generation that includes the update.
    fn update_directives(&self, change: impl FnOnce(&mut Directives)) -> u64 {
        self.directives.send_if_modified(|directives| {
            let before = directives.clone();
            change(directives);
            let is_changed = *directives != before;
            directives.generation += u64::from(is_changed);
            is_changed
        });
        self.directives.borrow().generation
    }

    pub(crate) fn configure(&self, settings: &ServiceKind) {
        self.update_directives(|directives| directives.settings = settings.clone());
    }

    pub(crate) fn set_maintenance(&self, is_on: bool) {
        self.update_directives(|directives| directives.in_maintenance = is_on);
    }

    pub(crate) fn set_command(&self, command: ServicesCommand) {
        self.update_directives(|directives| {
            let is_cancelled = directives.command == ServicesCommand::Stop && command == ServicesCommand::Run;
            if is_cancelled && directives.promotion == Promotion::Unwanted {
                directives.promotion = Promotion::Undecided;
            }
            directives.command = command;
        });
    }

    pub(crate) fn set_cluster_view(&self, node: &str, cluster_view: &ClusterState) {
        // The watermark advances every second, and can wait for the next observation.
        self.directives.send_if_modified(|directives| {
            let before = directives.cluster.replace((node.to_owned(), cluster_view.clone()));
            let is_changed = before.is_none_or(|(name, view)| {
                name != node || without_positions(&view) != without_positions(cluster_view)
            });
            directives.generation += u64::from(is_changed);
            is_changed
        });
    }

    /// Requests a fresh observation, and returns the first status after it that satisfies `condition`.
    async fn observe(&self, mut condition: impl FnMut(&Status) -> bool) -> Status {
        self.directives.send_modify(|directives| directives.generation += 1);
        let generation = self.directives.borrow().generation;
        self.wait_for_status(|status| status.generation >= generation && condition(status)).await
    }

    async fn wait_for_status(&self, condition: impl FnMut(&Status) -> bool) -> Status {
        let mut status = self.status.clone();
        let found = status.wait_for(condition).await.map(|status| status.clone());
        match found {
            Ok(status) => status,
            // The runner exits only when the service is removed.
            Err(_) => std::future::pending().await,
        }
    }

    /// Executes an action of the group's sequence. The service counts as running only while the server is
    /// primary.
    pub(crate) async fn execute(&self, action: Action) -> Outcome {
        match action {
            Action::Start => self.promote().await,
            Action::Stop => self.demote().await,
            Action::Kill => self.kill().await,
            // No timeout: a primary left running by the previous executor must not be stopped just because it
            // responds slowly.
            Action::Probe => {
                self.outcome(self.observe(|status| status.service != Service::Starting).await, action)
            }
            Action::Monitor => {
                let fresh = timeout(FRESH_TIMEOUT, self.observe(|_| true)).await;
                self.outcome(fresh.unwrap_or_else(|_| self.status()), action)
            }
        }
    }

    fn outcome(&self, status: Status, action: Action) -> Outcome {
        match status.service {
            Service::Primary => {
                self.adopt();
                Outcome::Done
            }
            // Closes the gate without counting a failure.
            Service::Starting => Outcome::StoppedExternally(ExternalStop::InProgress),
            Service::Stopped | Service::Hung if action == Action::Monitor => {
                status.exit.unwrap_or(Outcome::NotRunning)
            }
            Service::Standby | Service::Stopped | Service::Hung => Outcome::NotRunning,
        }
    }

    /// Adopts a primary that the previous executor promoted.
    fn adopt(&self) {
        self.update_directives(|directives| {
            if directives.promotion == Promotion::Undecided {
                directives.promotion = Promotion::Wanted(directives.generation);
            }
        });
    }

    async fn promote(&self) -> Outcome {
        let attempt = self.directives.borrow().generation + 1;
        self.update_directives(|directives| directives.promotion = Promotion::Wanted(attempt));
        let mut outcome = Outcome::Done;
        self.wait_for_status(|status| match &status.failure {
            Some((failed, failure)) if *failed == attempt => {
                outcome = failure.clone();
                true
            }
            Some(_) | None => status.generation >= attempt && status.service == Service::Primary,
        })
        .await;
        outcome
    }

    /// Demotes the server. Returns once it no longer accepts writes, or the switchover is cancelled.
    async fn demote(&self) -> Outcome {
        let generation = self.update_directives(|directives| directives.promotion = Promotion::Unwanted);
        let mut directives = self.directives.subscribe();
        tokio::select! {
            biased;
            _ = self.wait_for_status(|status| status.generation >= generation && matches!(status.service, Service::Standby | Service::Stopped)) => Outcome::Done,
            _ = directives.wait_for(|directives| directives.promotion != Promotion::Unwanted) => Outcome::Cancelled,
        }
    }

    /// Disables synchronous replication, so that the primary can keep running after its group is removed.
    pub(crate) async fn release(self: Rc<Self>) {
        self.update_directives(|directives| directives.settings.make_asynchronous());
        let released = self.wait_for_status(|status| {
            let role = status.replication.as_ref().map(|replication| &replication.role);
            !matches!(role, Some(ReplicationRole::Primary { commits, .. }) if *commits != Commits::Local)
        });
        // An unresponsive server is left unchanged.
        let _ = timeout(RELEASE_TIMEOUT, released).await;
    }

    async fn kill(&self) -> Outcome {
        let settings = self.directives.borrow().settings.clone();
        if let ServiceKind::Redis(Redis { unit, .. }) | ServiceKind::Mariadb(Mariadb { unit, .. }) = &settings
        {
            return self.host.kill(unit).await;
        }
        let ServiceKind::Postgresql(settings) = &settings else { return Outcome::NotRunning };
        postgresql::kill(settings, &self.host).await
    }

    /// Returns the cgroups that contain the server's processes.
    pub(crate) async fn cgroups(&self) -> Vec<Cgroup> {
        let unit = self.status.borrow().unit.clone();
        self.host.cgroups(unit.as_deref()).await
    }

    /// Waits until the server's role (primary or not) differs from `was_primary`.
    pub(crate) async fn role_changed(&self, was_primary: bool) {
        self.wait_for_status(|status| (status.service == Service::Primary) != was_primary).await;
    }
}

fn without_positions(view: &ClusterState) -> ClusterState {
    let watermarks = view.watermarks.as_ref().map(|watermarks| Box::new(watermarks.without_positions()));
    ClusterState { watermarks, ..view.clone() }
}

/// Returns the role in which the local data of a database were last used. It changes nothing, and returns `None`
/// without data, or if the role cannot be determined.
pub fn local_role(database: &ServiceKind) -> Option<Data> {
    let data = if let ServiceKind::Postgresql(settings) = database {
        postgresql::inspection::data(settings)
    } else if let ServiceKind::Mariadb(settings) = database {
        mariadb::inspection::data(settings)
    } else if let ServiceKind::Redis(settings) = database {
        redis::data(&installed_redis(settings))
    } else {
        None
    };
    data.filter(|data| *data != Data::Absent)
}

/// Runs the runner and restarts it after a panic, which is reported in the status until the next observation.
async fn keep_running(run: RunnerFn, channel: Channel, host: Rc<Host>) {
    let on_panic = || report_panic(&channel);
    respawn_on_panic("the runner of a database", || run(channel.clone(), Rc::clone(&host)), on_panic).await;
}

fn report_panic(channel: &Channel) {
    channel.status.send_modify(|status| {
        let role = status.replication.take().map_or(ReplicationRole::Stopped, |before| before.role);
        status.replication = Some(Replication {
            role,
            problem: Some(RUNNER_PANICKED.to_owned()),
            cause: Some(DatabaseCause::OperationFailed.word().to_owned()),
            is_unwritable: false,
            newest_age: None,
        });
    });
    (channel.notify)();
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::task::LocalSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn runner_panic_is_reported_and_runner_restarts() {
        let (_directives, receiver) =
            watch::channel(Directives::new(ServiceKind::Systemd { unit: String::new() }));
        let (sender, status) = watch::channel(Status::default());
        let reports = Rc::new(Cell::new(0));
        let counter = Rc::clone(&reports);
        let channel = Channel {
            directives: receiver,
            status: sender,
            notify: Rc::new(move || counter.update(|count| count + 1)),
        };
        let run: RunnerFn = |channel, _| {
            Box::pin(async move { assert!(channel.status.borrow().replication.is_some(), "the first run") })
        };
        LocalSet::new()
            .run_until(keep_running(run, channel, Rc::new(Host::new(Rc::default(), Cgroup::NONE))))
            .await;
        assert_eq!(status.borrow().replication.clone().unwrap().problem.as_deref(), Some(RUNNER_PANICKED));
        assert_eq!(reports.get(), 1);
    }
}
