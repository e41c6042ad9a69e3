//! Queries the process list and the semi-synchronous replication counters of a primary.

use agent_core::replication::Lock;

use super::dialect;
use super::wire::{QUERY_TIMEOUT, Row, Session, WireError};

/// Counts the relevant sessions by kind and user. Selecting the `INFO` column would make MariaDB write a
/// temporary table to disk.
const SESSIONS: &str = "SELECT CASE WHEN COMMAND LIKE 'Binlog Dump%' THEN 'feed' WHEN COMMAND NOT IN ('Query', 'Execute') THEN '' \
     WHEN STATE IN ('Commit', 'Writing to binlog', 'waiting for handler commit') THEN 'commit' \
     WHEN STATE = 'Waiting for backup lock' THEN 'blocked' WHEN STATE LIKE 'Waiting for % lock' THEN 'locked' WHEN TIME >= 2 THEN 'long' WHEN STATE = 'User sleep' THEN 'sleep' END AS kind, \
     USER AS account, MAX(ID) AS newest, COUNT(*) AS count FROM information_schema.PROCESSLIST GROUP BY kind, account HAVING kind <> ''";
/// Finds a running statement whose rollback would delay a switchover.
const LONG_WRITE: &str = "SELECT ID AS id FROM information_schema.INNODB_TRX JOIN information_schema.PROCESSLIST ON ID = trx_mysql_thread_id \
     WHERE COMMAND IN ('Query', 'Execute') AND TIME >= 2 AND trx_rows_modified >= 1000 LIMIT 1";
const ROW_LOCK_WAITS: &str =
    "SELECT COUNT(*) AS count FROM information_schema.INNODB_TRX WHERE trx_state = 'LOCK WAIT'";
/// Finds a write among the statements that wait for a table lock or a global one. Readers may wait, too.
const LOCKED_WRITE: &str = "SELECT COUNT(*) AS count FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for % lock' \
     AND UPPER(LEFT(INFO, 1000)) RLIKE '(^|[*]/)[[:space:]]*(INSERT|UPDATE|DELETE|REPLACE|LOAD|COMMIT)'";

#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    /// The newest binlog dump session of the other node, if it is a semi-sync client.
    pub(super) replica_session: Option<u64>,
    /// The number of other semi-sync clients.
    pub(super) other_semi_sync_clients: u64,
    /// The number of commits that no replica acknowledged. If it grows, the replica may be missing commits.
    pub(super) unacknowledged_commits: u64,
    /// The number of connections, from clients and replicas.
    pub(super) connections: u64,
    /// Set if a commit is waiting for the replica's acknowledgement.
    pub(super) awaits_replica: bool,
    /// Set if a commit is being written.
    pub(super) is_committing: bool,
    /// The number of commits that finished waiting for the replica, acknowledged or not.
    pub(super) completed_commits: u64,
    /// The session with which the other node requests a physical backup.
    pub(super) backup_request: Option<u64>,
    /// Set if a client is waiting for a `BACKUP STAGE` lock.
    pub(super) is_blocked_by_backup: bool,
    /// The widest lock for which a write is waiting.
    pub(super) awaited_lock: Option<Lock>,
    /// A session whose statement has run for seconds and modified many rows.
    pub(super) long_write: Option<u64>,
}

impl Activity {
    /// Queries a primary. `peer` and `local` are the database accounts of the other node and of this one.
    pub(super) async fn query(session: &mut Session, peer: &str, local: &str) -> Result<Self, WireError> {
        let prefix = format!("Rpl_semi_sync_{}_", dialect::syntax(session.dialect).source);
        let status = format!(
            "SHOW GLOBAL STATUS WHERE Variable_name LIKE '{prefix}%' OR Variable_name = 'Threads_connected'"
        );
        let [sessions, counters] = session.pipeline(QUERY_TIMEOUT, [SESSIONS, &status]).await?;
        let sessions = sessions?;
        let counters = counters?;
        let sessions_of_kind =
            |kind: &'static str| sessions.iter().filter(move |row| row.text("kind") == kind);
        let peer_value = |kind, column| {
            sessions_of_kind(kind).find(|row| row.text("account") == peer)?.number::<u64>(column)
        };
        let semi_sync = |name| counter(&counters, &format!("{prefix}{name}"));
        let semi_sync_clients = semi_sync("clients");
        let long_write = match sessions_of_kind("long").chain(sessions_of_kind("locked")).next() {
            Some(_) => session.row(LONG_WRITE).await?.number("id"),
            None => None,
        };
        let has_lock_waits = sessions_of_kind("locked").chain(sessions_of_kind("blocked")).next().is_some();
        let awaits_table =
            has_lock_waits && session.row(LOCKED_WRITE).await?.number::<u64>("count") > Some(0);
        let awaits_row = sessions_of_kind("long").next().is_some()
            && session.row(ROW_LOCK_WAITS).await?.number::<u64>("count") > Some(0);
        Ok(Self {
            awaited_lock: awaits_table.then_some(Lock::Table).or(awaits_row.then_some(Lock::Row)),
            replica_session: peer_value("feed", "newest").filter(|_| semi_sync_clients > 0),
            other_semi_sync_clients: semi_sync_clients
                .saturating_sub(peer_value("feed", "count").unwrap_or_default()),
            unacknowledged_commits: semi_sync("no_tx"),
            connections: counter(&counters, "Threads_connected"),
            awaits_replica: semi_sync("wait_sessions") > 0,
            is_committing: sessions_of_kind("commit").next().is_some(),
            completed_commits: semi_sync("yes_tx").wrapping_add(semi_sync("no_tx")),
            backup_request: peer_value("sleep", "newest"),
            is_blocked_by_backup: sessions_of_kind("blocked").any(|row| row.text("account") != local),
            long_write,
        })
    }
}

fn counter(status: &[Row], name: &str) -> u64 {
    let row = status.iter().find(|row| row.text("Variable_name") == name);
    row.and_then(|row| row.number("Value")).unwrap_or_default()
}
