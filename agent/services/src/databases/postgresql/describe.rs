//! Builds the server's status for the operator: lag, problems and warnings.

use agent_api::problem::DatabaseCause;

use super::wal::WalFile;
use super::{PostgresqlEngine, Snapshot, catalog_lock, data_directory, position};
use crate::databases::engine::{Description, Reason};

const PAUSED: &str = "its replay is paused, so a failover would wait for the backlog: run `SELECT pg_wal_replay_resume()` there";

impl PostgresqlEngine {
    pub(super) fn description(&self, snapshot: &Snapshot) -> Description {
        let instance = &snapshot.server.instance;
        let info = snapshot.info.as_ref();
        let replica_lags = snapshot.context.peers.iter().filter_map(|node| {
            let connections = snapshot.connections.iter().filter(|(connection, _)| connection.is_named(node));
            let (_, lag) = connections.max_by_key(|(connection, _)| connection.position())?;
            Some((node.clone(), *lag))
        });
        let disks = vec![instance.directory.clone(), instance.directory.join("pg_wal")];
        Description {
            name: instance.directory.clone(),
            unit: instance.unit.clone(),
            exit: snapshot.exit.clone(),
            disks: Some((instance.owner.clone(), disks)),
            problem: snapshot.problem.clone().or_else(|| self.write_problem(snapshot)),
            hint: self.hint(snapshot),
            warnings: self
                .upstream_check
                .warning(snapshot)
                .into_iter()
                .chain(self.warnings.iter().flat_map(|warnings| warnings.problems.clone()))
                .chain(snapshot.warning.clone().filter(|problem| !self.archive.problems.contains(problem)))
                .chain(self.archive.problems.clone())
                .chain(self.timeline_choice.problem(snapshot))
                .chain(info.into_iter().flat_map(|info| self.slots.problems(info.is_replica)))
                .chain(self.overrides.problems.clone())
                .chain(self.rejoin_check.problem.clone())
                .collect(),
            replica_lags: replica_lags.collect(),
            lag: info.map_or_default(|info| info.lag),
            last_commit_age: info.and_then(|info| info.last_commit_age),
            is_synchronous: info.map(|info| !info.standbys.is_empty()),
            ignores_standbys: self.warnings.as_ref().is_some_and(|warnings| !warnings.waits_for_standbys),
            unblock_remedy: "find the session that holds the lock with `SELECT pid, pg_blocking_pids(pid), query FROM pg_stat_activity`",
            format_position: Some(position::format),
            ..Description::default()
        }
    }

    /// Returns a known reason why clients cannot write, or could not after a promotion.
    fn write_problem(&self, snapshot: &Snapshot) -> Option<Reason> {
        let is_primary = snapshot.info.as_ref().is_some_and(|info| !info.is_replica);
        if snapshot.files.is_full {
            let effect = if is_primary { "clients cannot write" } else { "this node could not serve" };
            return Some(Reason::new(
                DatabaseCause::DiskFull,
                format!(
                    "{effect}: the disk of {} is full: free up space",
                    snapshot.server.instance.directory.display()
                ),
            ));
        }
        if self.catalog_lock.is_held() && snapshot.files.postmaster.is_some() {
            return Some(Reason::new(DatabaseCause::WritersLocked, catalog_lock::PROBLEM));
        }
        let info = snapshot.info.as_ref()?;
        match self.override_problem().filter(|_| snapshot.context.settings.synchronous) {
            Some(cause) if !is_primary => Some(Reason::new(
                DatabaseCause::Misconfigured,
                format!("commits would hang if this node served: {cause}"),
            )),
            Some(cause) if info.has_hanging_commit => Some(Reason::new(
                DatabaseCause::Misconfigured,
                format!("commits wait for a replica: {cause}"),
            )),
            Some(_) | None => info.is_at_connection_limit.then(|| {
                let effect = if is_primary { "are refused" } else { "would be refused after a failover" };
                Reason::new(
                    DatabaseCause::ConnectionsRefused,
                    format!("new clients {effect}: raise `max_connections`, or have the clients use fewer"),
                )
            }),
        }
    }

    fn hint(&self, snapshot: &Snapshot) -> Option<Reason> {
        let is_paused =
            snapshot.info.as_ref().is_some_and(|info| info.is_paused && !info.has_recovery_target);
        self.override_problem()
            .or_else(|| {
                snapshot.files.start_disabled_by.as_deref().map(data_directory::start_disabled_message)
            })
            .map(|text| Reason::new(DatabaseCause::Misconfigured, text))
            .or_else(|| is_paused.then(|| Reason::new(DatabaseCause::ReplayPaused, PAUSED)))
            .or_else(|| self.wal_supply.removed().filter(|_| snapshot.upstream.is_some()).map(awaits_archive))
    }
}

fn awaits_archive(segment: WalFile) -> Reason {
    let text =
        format!("the primary has removed WAL file {segment}, so the replica waits for its `restore_command`");
    Reason::new(DatabaseCause::AwaitsArchive, text)
}
