//! Builds the server's status for the operator: lag, problems and warnings.

use agent_api::executor::protocol::Lag;
use agent_api::problem::{DatabaseCause, Details, Problem};
use agent_config::services::Dialect;
use agent_core::replication::Data;

use super::activity::Activity;
use super::error_code::ER_CON_COUNT_ERROR;
use super::info::ServerInfo;
use super::peer::PeerState;
use super::replication_lag::LagWarning;
use super::version::Version;
use super::wire::WireError;
use super::{MariadbEngine, Snapshot, dialect, history};
use crate::databases::engine::{Description, Reason};

impl MariadbEngine {
    pub(super) fn description(&self, snapshot: &Snapshot) -> Description {
        let instance = &snapshot.instance;
        let info = snapshot.info.as_ref();
        let node = &snapshot.context.node;
        let replica =
            snapshot.context.peers.first().zip(info.and_then(|info| snapshot.streaming_replica(info)));
        let backlog = info.map(ServerInfo::unapplied).filter(|count| *count > 0);
        Description {
            name: instance.directory.clone(),
            unit: Some(instance.unit.clone()),
            exit: snapshot.exit.clone(),
            disks: Some((instance.owner.clone(), instance.disks())),
            problem: snapshot.data_problem().or_else(|| snapshot.server_problem()),
            hint: snapshot.peer_problem().or_else(|| self.switchover_problem(snapshot)),
            backlog: backlog.map(|count| {
                format!("{node} is applying its relay log ({count} to go): clients can write after that")
            }),
            warnings: self.warnings(snapshot),
            replica_lags: replica
                .map(|(node, replica)| (node.clone(), self.lag(replica)))
                .into_iter()
                .collect(),
            lag: info.map_or_default(|info| self.lag(info)),
            is_synchronous: info.map(|info| info.is_semi_sync_source),
            make_writable_command: format!("{} -e 'SET GLOBAL read_only = 0'", instance.dialect.word()),
            unblock_remedy: "find the session that holds the lock with `SHOW FULL PROCESSLIST`",
            format_position: Some(match instance.dialect {
                Dialect::Mariadb => history::format_mariadb,
                Dialect::Mysql => history::format_mysql,
            }),
            ..Description::default()
        }
    }

    fn switchover_problem(&self, snapshot: &Snapshot) -> Option<Reason> {
        let id = snapshot.activity.long_write.filter(|id| self.blocking_write == Some(*id))?;
        Some(Reason::new(
            DatabaseCause::SwitchoverDelayed,
            format!(
                "a switchover must wait for the long-running statement of session {id}: `SHOW PROCESSLIST` on {} shows it",
                snapshot.context.node
            ),
        ))
    }

    fn lag(&self, replica: &ServerInfo) -> Lag {
        let transactions = self.lag_estimator.transactions();
        // Ignore the time lag of a replica that has caught up: on an idle primary, the latest transaction may
        // be old.
        let status =
            replica.replica_status.as_ref().filter(|_| transactions.unapplied + transactions.missing > 0);
        Lag { bytes: 0, time: status.map_or_default(|status| status.lag), transactions: Some(transactions) }
    }

    fn warnings(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let mut found = self.inspector.problems();
        let Some(info) = &snapshot.info else { return found };
        if info.is_streaming() {
            found.extend(self.lag_estimator.warning().map(slow_apply));
            found.extend(
                snapshot.peer.info().and_then(|primary| check_versions(info.version, primary.version)),
            );
        }
        found.extend(check_activity(
            &snapshot.activity,
            info.max_connections,
            snapshot.context.settings.synchronous,
            snapshot.instance.dialect,
        ));
        found
    }
}

impl Snapshot {
    /// Returns a problem with missing or foreign data. These take precedence over all other problems.
    fn data_problem(&self) -> Option<Reason> {
        let node = &self.context.node;
        if self.data() == Data::Absent && !self.has_upstream {
            return Some(Reason::new(
                DatabaseCause::NoDatabase,
                format!(
                    "{node} has no database yet: create the first one on the node that is to provide the group's data"
                ),
            ));
        }
        (self.is_foreign() && self.has_upstream).then(|| {
            let directory = self.instance.directory.display();
            let move_aside = self.instance.move_aside_commands();
            Reason::new(DatabaseCause::ForeignData, format!("{directory} has data that the group never had, so xbeat leaves it untouched: if it is not needed, run {move_aside} on {node}"))
        })
    }

    fn server_problem(&self) -> Option<Reason> {
        // A server without data is replaced by a clone, so xbeat does not need to log in.
        if let Some(refusal) = self.refusal.as_ref().filter(|_| self.data() != Data::Absent) {
            return Some(Reason::new(DatabaseCause::LocalAccessDenied, self.explain(refusal)));
        }
        let is_primary = self.data() == Data::Primary;
        if let Some(directory) = &self.files.full_disk {
            let effect = if is_primary { "clients cannot write" } else { "this node could not serve" };
            return Some(Reason::new(
                DatabaseCause::DiskFull,
                format!("{effect}: the disk of {} is full: free up space", directory.display()),
            ));
        }
        let info = self.info.as_ref()?;
        if info.has_other_domains {
            return Some(Reason::new(
                DatabaseCause::Misconfigured,
                "its transactions are in more than one GTID domain, so xbeat cannot determine which server is ahead: docs/mariadb.md shows how to remove all but domain 0",
            ));
        }
        (is_primary && !info.can_be_primary).then(|| {
            let service = self.instance.short_unit_name();
            let node = &self.context.node;
            Reason::new(DatabaseCause::Misconfigured, format!("no other node can replicate from it until it is restarted: when a short downtime is acceptable, run `systemctl restart {service}` on {node}"))
        })
    }

    /// Returns a problem with the connection or the replication between the two servers.
    fn peer_problem(&self) -> Option<Reason> {
        let node = &self.context.node;
        if let PeerState::Refused(cause) = &self.peer {
            // A server that has not been cloned yet lacks the replication account.
            let is_needed = self.has_upstream || self.activity.replica_session.is_some();
            return is_needed.then(|| {
                Reason::new(
                    DatabaseCause::PrimaryInaccessible,
                    format!("{node} cannot query the other node's server: {cause}"),
                )
            });
        }
        let status = self
            .info
            .as_ref()
            .filter(|info| self.has_upstream && !info.is_streaming())?
            .replica_status
            .as_ref()?;
        let error = status.apply_error.or(status.receive_error)?;
        Some(Reason::new(
            DatabaseCause::ReplicationError,
            format!("it is not replicating ({error}): `SHOW REPLICA STATUS` on {node} has the details"),
        ))
    }

    /// Returns why xbeat cannot query the local server, with the remedy.
    pub(super) fn explain(&self, error: &WireError) -> String {
        if error.code() == Some(ER_CON_COUNT_ERROR) {
            let remedy = Problem::from(Details::MysqlConnectionsExhausted {}).remedy();
            return format!(
                "its server is running, but rejects xbeat's login ({error}). {}",
                remedy.trim_end()
            );
        }
        self.instance.access_denied(error).to_string()
    }
}

fn slow_apply(warning: LagWarning) -> Problem {
    match warning {
        LagWarning::Behind => Details::MysqlApplySlow {}.into(),
        LagWarning::Stalled => Details::MysqlApplyStalled {}.into(),
    }
}

fn check_activity(
    activity: &Activity,
    max_connections: u64,
    is_synchronous: bool,
    dialect: Dialect,
) -> Vec<Problem> {
    let mut found = Vec::new();
    if activity.connections >= max_connections {
        found.push(Details::MysqlConnectionsExhausted {}.into());
    }
    if activity.other_semi_sync_clients > 0 && is_synchronous {
        let variable = format!("rpl_semi_sync_{}_enabled", dialect::syntax(dialect).replica);
        found.push(Details::MysqlForeignSemisync { variable }.into());
    }
    found
}

/// Warns if the release series differ. A replica may run a newer series for a while, but after a failover the
/// old primary could not replicate from it.
fn check_versions(replica: Version, primary: Version) -> Option<Problem> {
    let details = Details::MysqlVersionsDiffer { replica: replica.to_string(), primary: primary.to_string() };
    (replica.series() != primary.series()).then(|| details.into())
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::*;

    fn activity_codes(others: u64, is_synchronous: bool) -> Vec<Code> {
        let activity = Activity { other_semi_sync_clients: others, ..Activity::default() };
        check_activity(&activity, 151, is_synchronous, Dialect::Mariadb).iter().map(Problem::code).collect()
    }

    fn version_code(replica: &str) -> Option<Code> {
        check_versions(Version::parse(replica), Version::parse("10.11.9-MariaDB"))
            .map(|problem| problem.code())
    }

    #[test]
    fn risks_of_a_running_pair_are_reported() {
        assert_eq!(activity_codes(1, true), [Code::MysqlForeignSemisync]);
        assert_eq!([activity_codes(0, true), activity_codes(1, false)], [[], []]);
        assert_eq!(version_code("11.4.3-MariaDB"), Some(Code::MysqlVersionsDiffer));
        assert_eq!(version_code("10.11.19-MariaDB"), None);
        assert_eq!(slow_apply(LagWarning::Behind).code(), Code::MysqlApplySlow);
    }
}
