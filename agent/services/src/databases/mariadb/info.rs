//! Queries a server's replication status, GTID position and semi-sync settings.

use std::time::Duration;

use agent_config::services::Dialect;
use agent_core::Instant;

use agent_kernel::clock;

use super::dialect::{self, DialectSyntax};
use super::error_code::ErrorCode;
use super::gtid::{Gtid, GtidState, has_other_domains};
use super::gtid_set::{self, GtidSet};
use super::history::GtidHistory;
use super::option_files;
use super::version::Version;
use super::wire::{QUERY_TIMEOUT, Row, Session, WireError};

const COMMON_COLUMNS: &str = "@@version AS version, @@GLOBAL.server_id AS id, @@read_only AS closed, @@max_connections AS connections, \
     @@sync_relay_log AS relay_sync";
const MARIADB_COLUMNS: &str = "@@log_bin AND @@gtid_strict_mode AS logs, @@log_slave_updates AS relogs, @@GLOBAL.server_id AS server, @@gtid_binlog_pos AS position, \
     @@gtid_binlog_state AS written, @@gtid_slave_pos AS received";
/// A transaction is in `gtid_owned` while its commit waits, and in `gtid_executed` afterwards. Reading them
/// in this order misses none.
const MYSQL_COLUMNS: &str = "@@log_bin AND @@gtid_mode = 'ON' AS logs, @@log_replica_updates AS relogs, @@server_uuid AS server, @@GLOBAL.gtid_owned AS owned, \
     @@GLOBAL.gtid_executed AS executed";
/// Returned by MySQL for the variables of a plugin that is not loaded.
const ER_UNKNOWN_SYSTEM_VARIABLE: u16 = 1193;
const ER_GTID_STRICT_OUT_OF_ORDER: u16 = 1950;
/// I/O thread errors (MariaDB, MySQL) that mean the primary has no binary log at the replica's position.
const BINLOG_MISSING_ERRORS: [u16; 2] = [1236, 13114];
/// I/O thread errors (MariaDB, MySQL) that mean an event could not be queued, because of a bad checksum or a
/// full disk.
const RELAY_LOG_WRITE_ERRORS: [u16; 2] = [1595, 13122];

#[derive(Clone, Debug)]
pub(super) struct ServerInfo {
    pub(super) queried_at: Instant,
    pub(super) version: Version,
    /// As in [`Session::is_name_verified`].
    pub(super) is_name_verified: bool,
    pub(super) server_id: u32,
    pub(super) is_read_only: bool,
    pub(super) max_connections: u64,
    pub(super) sync_relay_log: u64,
    /// Set if the server was started with the binary log, GTID and semi-sync support that a primary needs.
    pub(super) can_be_primary: bool,
    /// Set if replicated transactions are also written to the binary log.
    pub(super) logs_replica_updates: bool,
    pub(super) has_other_domains: bool,
    /// The number of transactions that the server has, including those received but not yet applied.
    pub(super) position: u64,
    /// The number of applied transactions.
    pub(super) applied: u64,
    /// The number of transactions applied from the primary. This can differ from `applied`, because a local
    /// write on a MariaDB replica takes the sequence number of the primary's next transaction.
    pub(super) replicated: u64,
    /// The last applied GTID (MariaDB only).
    pub(super) last_gtid: Option<Gtid>,
    /// `gtid_slave_pos` (MariaDB only).
    pub(super) resumes_after: Option<Gtid>,
    pub(super) history: GtidHistory,
    /// Set if commits wait for a replica's acknowledgement.
    pub(super) is_semi_sync_source: bool,
    /// Set if the server acknowledges the transactions that it receives.
    pub(super) is_semi_sync_replica: bool,
    /// Set if all of [`option_files::lossless_settings`] are in effect.
    pub(super) is_lossless: bool,
    pub(super) replica_status: Option<ReplicaStatus>,
}

/// The result of `SHOW REPLICA STATUS`. The I/O thread receives transactions, and the SQL (applier) threads
/// apply them.
#[derive(Clone, Debug)]
pub(super) struct ReplicaStatus {
    pub(super) host: String,
    /// The CA file, if the I/O thread uses TLS.
    pub(super) ca: Option<String>,
    /// Set if the I/O thread verifies the host name in the primary's certificate.
    pub(super) verifies_name: bool,
    pub(super) io_thread: IoThread,
    pub(super) is_applier_running: bool,
    /// Set if MariaDB replicates by file and position instead of GTID, as while it applies its relay log
    /// after a restart.
    pub(super) is_by_position: bool,
    /// The received GTIDs, in the server's text form. MariaDB forgets them on restart.
    pub(super) received: String,
    /// The primary's binary log file that the I/O thread reads, and its position there.
    pub(super) read_position: (String, u64),
    /// `Seconds_Behind_Source`.
    pub(super) lag: Duration,
    /// The configured replication delay (`SQL_Delay`).
    pub(super) delay: Duration,
    /// The last errors of the SQL thread and of the I/O thread.
    pub(super) apply_error: Option<ErrorCode>,
    pub(super) receive_error: Option<ErrorCode>,
    /// Set if the primary has no binary log at the replica's position.
    pub(super) is_binlog_missing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IoThread {
    Stopped,
    Connecting,
    Connected,
}

impl ReplicaStatus {
    /// Returns whether the I/O thread logged in, but then failed to read or queue the primary's binary log.
    pub(super) fn has_stream_error(&self) -> bool {
        self.is_binlog_missing
            || self.receive_error.is_some_and(|error| RELAY_LOG_WRITE_ERRORS.contains(&error.0))
    }

    /// Returns whether the I/O thread fails for a reason that no resync fixes, such as a wrong password or a
    /// closed port. An attempt that hangs has no error until it times out.
    pub(super) fn cannot_connect(&self) -> bool {
        let is_failing = self.io_thread == IoThread::Connecting || self.receive_error.is_some();
        is_failing && !self.is_binlog_missing
    }

    fn from_row(
        row: &Row,
        DialectSyntax { source, replica, received_column: received, .. }: &DialectSyntax,
    ) -> Self {
        let seconds = |column: &str| Duration::from_secs(row.number(column).unwrap_or_default());
        let error = |column: &str| row.number(column).filter(|code| *code != 0).map(ErrorCode);
        Self {
            host: row.text(&format!("{source}_Host")).to_owned(),
            ca: row
                .is_on(&format!("{source}_SSL_Allowed"))
                .then(|| row.text(&format!("{source}_SSL_CA_File")).to_owned()),
            verifies_name: row.is_on(&format!("{source}_SSL_Verify_Server_Cert")),
            io_thread: match row.text(&format!("{replica}_IO_Running")) {
                "Yes" => IoThread::Connected,
                "No" => IoThread::Stopped,
                _ => IoThread::Connecting,
            },
            is_applier_running: row.is_on(&format!("{replica}_SQL_Running")),
            is_by_position: row.text("Using_Gtid") == "No",
            received: row.text(received).to_owned(),
            read_position: (
                row.text(&format!("{source}_Log_File")).to_owned(),
                row.number(&format!("Read_{source}_Log_Pos")).unwrap_or_default(),
            ),
            lag: seconds(&format!("Seconds_Behind_{source}")),
            delay: seconds("SQL_Delay"),
            apply_error: error("Last_SQL_Errno"),
            receive_error: error("Last_IO_Errno"),
            is_binlog_missing: row
                .number("Last_IO_Errno")
                .is_some_and(|code| BINLOG_MISSING_ERRORS.contains(&code)),
        }
    }
}

/// A server's replication progress, independent of the dialect. See the fields of [`ServerInfo`].
struct GtidProgress {
    position: u64,
    applied: u64,
    replicated: u64,
    last_gtid: Option<Gtid>,
    history: GtidHistory,
}

impl GtidProgress {
    /// `retrieved` is the GTID position that the I/O thread has received.
    fn from_mariadb_row(row: &Row, retrieved: &str) -> Self {
        let [position, binlog_state, received] =
            ["position", "written", "received"].map(|column| row.text(column));
        let last_gtid = Gtid::latest(&format!("{received},{position}"));
        let [newest, retrieved, resumes_at] = [last_gtid, Gtid::latest(retrieved), Gtid::latest(received)]
            .map(|position| position.map_or(0, |position| position.sequence));
        let server = row.number("server").unwrap_or_default();
        let positions = GtidState::from_lists(&[binlog_state, position, received]);
        let replicated = positions.last_replicated(server).unwrap_or_default().max(resumes_at);
        let applied = if retrieved > replicated && row.is_on("closed") { replicated } else { newest };
        Self {
            position: newest.max(retrieved),
            applied,
            replicated,
            last_gtid,
            history: GtidHistory::Mariadb { server, positions },
        }
    }

    fn from_mysql_row(row: &Row, retrieved: &str) -> Self {
        // A replica owns a transaction before it has received all of it, so `gtid_owned` counts only on a
        // primary.
        let committing = if row.is_on("closed") { "" } else { row.text("owned") };
        let set = GtidSet::from_lists(&[row.text("executed"), committing, retrieved]);
        let position = set.count();
        let applied = GtidSet::from_lists(&[row.text("executed"), committing]).count();
        let server = gtid_set::parse_uuid(row.text("server")).unwrap_or_default();
        Self {
            position,
            applied,
            replicated: applied,
            last_gtid: None,
            history: GtidHistory::Mysql { server, set },
        }
    }
}

impl ServerInfo {
    pub(super) async fn query(session: &mut Session) -> Result<Self, WireError> {
        let queried_at = clock::now();
        let dialect = session.dialect;
        let syntax = dialect::syntax(dialect);
        let (columns, read): (_, fn(&Row, &str) -> GtidProgress) = match dialect {
            Dialect::Mariadb => (MARIADB_COLUMNS, GtidProgress::from_mariadb_row),
            Dialect::Mysql => (MYSQL_COLUMNS, GtidProgress::from_mysql_row),
        };
        let statements = [
            format!("SHOW {} STATUS", syntax.replica),
            format!("SELECT {COMMON_COLUMNS}, {columns}"),
            semi_sync_query(dialect),
        ];
        let [state, row, commits] =
            session.pipeline(QUERY_TIMEOUT, statements.each_ref().map(String::as_str)).await?;
        let mut replica_status = state?.first().map(|row| ReplicaStatus::from_row(row, syntax));
        let row = row?.pop().unwrap_or_default();
        let GtidProgress { position, applied, replicated, last_gtid, history } =
            read(&row, replica_status.as_ref().map_or("", |replica_status| &replica_status.received));
        let resumes_after = Gtid::latest(row.text("received"));
        if let Some(status) = replica_status
            .as_mut()
            .filter(|_| last_gtid.map(|gtid| gtid.sequence) == resumes_after.map(|gtid| gtid.sequence))
        {
            // The local transactions that were in the applier's way have been removed.
            status.apply_error.take_if(|error| error.0 == ER_GTID_STRICT_OUT_OF_ORDER);
        }
        let commits = match commits {
            Err(error) if error.code() == Some(ER_UNKNOWN_SYSTEM_VARIABLE) => None,
            rows => rows?.pop(),
        };
        let is_on = |column| commits.as_ref().is_some_and(|row| row.is_on(column));
        Ok(Self {
            queried_at,
            version: Version::parse(row.text("version")),
            is_name_verified: session.is_name_verified,
            logs_replica_updates: row.is_on("relogs"),
            server_id: row.number("id").ok_or(WireError::Protocol)?,
            is_read_only: row.is_on("closed"),
            max_connections: row.number("connections").unwrap_or(u64::MAX),
            sync_relay_log: row.number("relay_sync").unwrap_or_default(),
            can_be_primary: row.is_on("logs") && commits.is_some(),
            has_other_domains: has_other_domains(row.text("position"))
                || has_other_domains(row.text("received")),
            position,
            applied,
            replicated,
            last_gtid,
            resumes_after,
            history,
            is_semi_sync_source: is_on("waits"),
            is_semi_sync_replica: is_on("confirms"),
            is_lossless: is_on("safe"),
            replica_status,
        })
    }

    /// Records that a MariaDB relay log extends to `last_gtid`, which the server forgets on restart.
    pub(super) fn set_received(&mut self, last_gtid: Gtid) {
        if let Some(replica_status) =
            self.replica_status.as_mut().filter(|_| last_gtid.sequence > self.replicated)
        {
            replica_status.received = last_gtid.to_string();
            self.position = self.position.max(last_gtid.sequence);
            self.applied = self.replicated;
        }
    }

    /// Returns whether the server is a replica that receives, acknowledges and applies transactions. One that
    /// does not apply them could never be promoted.
    pub(super) fn is_streaming(&self) -> bool {
        let is_running =
            |status: &ReplicaStatus| status.io_thread == IoThread::Connected && status.is_applier_running;
        self.is_read_only && self.is_semi_sync_replica && self.replica_status.as_ref().is_some_and(is_running)
    }

    pub(super) fn io_thread(&self) -> IoThread {
        self.replica_status.as_ref().map_or(IoThread::Stopped, |status| status.io_thread)
    }

    /// Returns the number of transactions received but not yet applied.
    pub(super) const fn unapplied(&self) -> u64 {
        self.position.saturating_sub(self.applied)
    }
}

/// Builds the query for the semi-sync and durability settings.
fn semi_sync_query(dialect: Dialect) -> String {
    let DialectSyntax { source, replica, .. } = dialect::syntax(dialect);
    let conditions =
        option_files::lossless_settings(dialect).map(|(name, value)| format!("@@GLOBAL.{name} = {value}"));
    format!(
        "SELECT @@rpl_semi_sync_{source}_enabled AS waits, @@rpl_semi_sync_{replica}_enabled AS confirms, {} AS safe",
        conditions.collect::<Vec<_>>().join(" AND ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hanging_or_refused_connection_is_no_reason_for_a_resync() {
        for (io_thread, error, expected) in [
            (IoThread::Connecting, None, true),
            (IoThread::Stopped, Some(1045), true),
            (IoThread::Stopped, Some(1236), false),
            (IoThread::Stopped, None, false),
            (IoThread::Connected, None, false),
        ] {
            let status = ReplicaStatus {
                io_thread,
                receive_error: error.map(ErrorCode),
                is_binlog_missing: error == Some(1236),
                ..ReplicaStatus::from_row(&Row::default(), dialect::syntax(Dialect::Mariadb))
            };
            assert_eq!(status.cannot_connect(), expected, "{io_thread:?} {error:?}");
        }
    }
}
