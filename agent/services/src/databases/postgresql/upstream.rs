//! Queries the server on another node. It uses `psql`, so that the passwords and certificates of the server's
//! OS user apply.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use agent_config::services::Postgresql;

use super::channel_binding::{self, BindingPolicy, BindingResult, REQUIRE_OPTION};
use super::instance::Instance;
use super::prerequisites::AdminCommands;
use super::programs::Programs;
use super::session::{DISABLE_TIMEOUTS, OPTIONS};
use super::settings::Settings;
use super::slot_name::slot_name;
use super::wal::{FIRST_TIMELINE, Timelines, WalFile};
use crate::databases::engine::EngineError;

/// Query timeout, after which the server is considered down.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the size query. In a large database, the server stats hundreds of thousands of files.
const SIZE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum size of a timeline history file, in bytes: enough for ten thousand promotions.
const HISTORY_MAX: u32 = 1 << 19;
/// Connection options that detect a dead host quickly, even during a base backup. `wal_sender_timeout` is set
/// per connection, because a global value would also disconnect logical subscribers, which may be busy for
/// longer.
const TIMEOUT_OPTIONS: &str = "connect_timeout=2 keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=15000 \
     options='-c wal_sender_timeout=5s'";
/// The database for queries. A replica also needs it in `primary_conninfo` for slot synchronization.
pub(super) const DATABASE: &str = "dbname=postgres";
/// Queries the server's status. The current timeline ID is taken from the name of the current WAL segment.
const STATUS_QUERY: &str = "SELECT system_identifier, pg_is_in_recovery(), timeline_id, \
     CASE WHEN NOT pg_is_in_recovery() THEN ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END, \
     CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() - '0/0' END, \
     current_setting('server_version_num'), current_setting('xbeat.successors', true) IS NOT NULL, current_setting('xbeat.group', true), \
     (SELECT string_agg(slot_name, ' ') FROM pg_replication_slots), \
     EXISTS (SELECT FROM pg_replication_slots slot WHERE to_jsonb(slot) ->> 'failover' = 'true') FROM pg_control_system(), pg_control_checkpoint()";
/// The exit status of `pg_isready` if no server responds.
const NO_RESPONSE: i32 = 2;
const TABLESPACES: &str =
    "SELECT location FROM pg_tablespace, pg_tablespace_location(oid) location WHERE location LIKE '/%'";
const OLDEST_SEGMENT: &str = "SELECT name FROM pg_ls_dir('pg_wal', false, false) name WHERE name ~ '^[0-9A-F]{24}$' \
     ORDER BY substr(name, 9) COLLATE \"C\" LIMIT 1";
/// Returns NULL if the role may not connect to some database, which `pg_database_size` requires.
const SIZE: &str = "SELECT CASE WHEN bool_and(allowed) THEN sum(pg_database_size(oid)) FILTER (WHERE allowed) END \
     FROM pg_database, has_database_privilege(oid, 'CONNECT') allowed";
/// Adds up the files of all databases, with the privileges that `pg_rewind` needs.
const FILE_SIZES: &str = "WITH RECURSIVE files (path, size, isdir) AS (SELECT unnest(ARRAY['base', 'pg_tblspc']), 0::bigint, true \
     UNION ALL SELECT path || '/' || name, file.size, file.isdir FROM (SELECT path FROM files WHERE isdir) directories, \
     pg_ls_dir(path, true, false) name, pg_stat_file(path || '/' || name, true) file) SELECT sum(size) FROM files";

/// The connection parameters for another node's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Upstream {
    pub(super) node: String,
    /// The name of this node, for error messages, which other nodes also display.
    pub(super) local_node: String,
    pub(super) port: u16,
    /// The libpq connection string: `host=... user=...`.
    pub(super) conninfo: String,
    pub(super) binding_policy: BindingPolicy,
}

/// The status of another node's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UpstreamStatus {
    /// The system identifier.
    pub(super) system_id: u64,
    pub(super) is_primary: bool,
    /// Set once an executor has written `xbeat.conf` there. Until then, no sync set is maintained.
    pub(super) is_managed: bool,
    pub(super) checkpoint_timeline: u32,
    /// A primary's current timeline and WAL position. Both are 0 on a replica.
    pub(super) timeline: u32,
    pub(super) position: u64,
    /// The major version.
    pub(super) version: u32,
    /// The server's group, once xbeat has configured it.
    pub(super) group: Option<String>,
    /// The names of all replication slots.
    pub(super) slots: BTreeSet<String>,
    has_failover_slots: bool,
}

impl UpstreamStatus {
    /// Parses a row such as `7412345678901234567|f|2|2|50331976|150018|t|db|xbeat_beta|f`.
    fn parse(text: &str) -> Option<Self> {
        let values: Vec<&str> = text.split('|').collect();
        let [system, replica, checkpoint, timeline, position, version, managed, group, slots, failover] =
            values[..]
        else {
            return None;
        };
        let is_primary = match replica {
            "f" => true,
            "t" => false,
            _ => return None,
        };
        Some(Self {
            system_id: system.parse().ok()?,
            is_primary,
            is_managed: managed == "t",
            checkpoint_timeline: checkpoint.parse().ok()?,
            timeline: if is_primary { timeline.parse().ok()? } else { 0 },
            position: if is_primary { position.parse().ok()? } else { 0 },
            version: version.parse::<u32>().ok()? / 10_000,
            group: (!group.is_empty()).then(|| group.to_owned()),
            slots: slots.split_whitespace().map(str::to_owned).collect(),
            has_failover_slots: failover == "t",
        })
    }

    /// Makes the `settings` of the replica `node` match this primary's slots.
    pub(super) fn apply_slots(&self, settings: &mut Settings, node: &str) {
        settings.slot = self.slots.get(&slot_name(node)).cloned().unwrap_or_default();
        settings.has_failover_slots = self.has_failover_slots;
    }
}

impl Upstream {
    /// Returns `None` if `node` has no address.
    pub(super) fn new(
        settings: &Postgresql,
        node: &str,
        local_node: &str,
        port: u16,
        binding_policy: BindingPolicy,
    ) -> Option<Self> {
        let host = settings.addresses.get(node)?;
        let port = settings.port.unwrap_or(port);
        let conninfo = format!(
            "host={} port={port} user={} application_name={} {TIMEOUT_OPTIONS}",
            quoted(host),
            quoted(&settings.role),
            quoted(local_node)
        );
        let source = Self {
            node: node.to_owned(),
            local_node: local_node.to_owned(),
            port,
            conninfo,
            binding_policy: BindingPolicy::Disable,
        };
        Some(if binding_policy == BindingPolicy::Require {
            source.with_binding_required()
        } else {
            Self { binding_policy, ..source }
        })
    }

    /// Returns the same connection parameters, with channel binding required.
    fn with_binding_required(&self) -> Self {
        Self {
            conninfo: format!("{} {REQUIRE_OPTION}", self.conninfo),
            binding_policy: BindingPolicy::Require,
            ..self.clone()
        }
    }

    /// Returns the `primary_conninfo` for a replica.
    pub(super) fn primary_conninfo(&self) -> String {
        format!("{} {DATABASE}", self.conninfo)
    }

    /// Queries the server's status. If preferred channel binding succeeds, all further connections require
    /// it.
    pub(super) async fn status(
        &mut self,
        programs: &Programs,
    ) -> (Result<UpstreamStatus, EngineError>, BindingResult) {
        if self.binding_policy != BindingPolicy::Prefer {
            return (self.query_status(programs).await, BindingResult::Unknown);
        }
        let strict = self.with_binding_required();
        let status = strict.query_status(programs).await;
        let binding = BindingResult::from_result(&status);
        match binding {
            BindingResult::Verified => *self = strict,
            BindingResult::Missing(_) => return (self.query_status(programs).await, binding),
            BindingResult::Unknown => {}
        }
        (status, binding)
    }

    async fn query_status(&self, programs: &Programs) -> Result<UpstreamStatus, EngineError> {
        let output = self.query(programs, STATUS_QUERY, QUERY_TIMEOUT).await?;
        let output = output.trim();
        UpstreamStatus::parse(output)
            .ok_or_else(|| EngineError::Other(format!("{} sent an unexpected response: {output}", self.node)))
    }

    /// Returns whether the server accepts connections, whatever their login.
    pub(super) async fn is_accepting(&self, programs: &Programs) -> bool {
        programs.status("pg_isready", ["-q", "-d", &self.primary_conninfo()]).await == Some(0)
    }

    /// Returns the size of the server's databases, in bytes.
    pub(super) async fn size(&self, programs: &Programs) -> Result<u64, EngineError> {
        let mut output = self.query(programs, SIZE, SIZE_TIMEOUT).await?;
        if output.trim().is_empty() {
            output = self.query(programs, FILE_SIZES, SIZE_TIMEOUT).await?;
        }
        output.trim().parse().map_err(|_| {
            EngineError::Other(format!("{} did not report its database size: {}", self.node, output.trim()))
        })
    }

    /// Returns part of a WAL segment in hexadecimal, or an empty string if the file does not exist.
    pub(super) async fn read_wal(
        &self,
        programs: &Programs,
        file: &str,
        from: u64,
        length: u64,
    ) -> Result<String, EngineError> {
        let statement =
            format!("SELECT encode(pg_read_binary_file('pg_wal/{file}', {from}, {length}, true), 'hex')");
        self.value(programs, &statement).await
    }

    /// Returns the segment with the server's oldest WAL.
    pub(super) async fn oldest_segment(&self, programs: &Programs) -> Result<WalFile, EngineError> {
        let name = self.value(programs, OLDEST_SEGMENT).await?;
        WalFile::parse(&name).ok_or_else(|| EngineError::Other(format!("{} lists no WAL segment", self.node)))
    }

    /// Returns a timeline with its ancestors, or `None` if its history file is missing.
    pub(super) async fn timelines(
        &self,
        programs: &Programs,
        newest: u32,
    ) -> Result<Option<Timelines>, EngineError> {
        if newest == FIRST_TIMELINE {
            return Ok(Some(Timelines::parse("", newest)));
        }
        let history = self.timeline_history(programs, newest).await?;
        Ok((!history.is_empty()).then(|| Timelines::parse(&history, newest)))
    }

    /// Returns the history file of a timeline, or an empty string if it does not exist.
    pub(super) async fn timeline_history(
        &self,
        programs: &Programs,
        timeline: u32,
    ) -> Result<String, EngineError> {
        let statement = format!(
            "SELECT encode(pg_read_binary_file('pg_wal/{timeline:08X}.history', 0, {HISTORY_MAX}, true), 'escape')"
        );
        self.value(programs, &statement).await
    }

    /// Runs a query that returns one value.
    pub(super) async fn value(&self, programs: &Programs, statement: &str) -> Result<String, EngineError> {
        Ok(self.query(programs, statement, QUERY_TIMEOUT).await?.trim().to_owned())
    }

    /// Returns the locations of the server's tablespaces outside its data directory.
    pub(super) async fn tablespaces(&self, programs: &Programs) -> Result<Vec<PathBuf>, EngineError> {
        let output = self.query(programs, TABLESPACES, QUERY_TIMEOUT).await?;
        Ok(output.lines().filter(|line| !line.is_empty()).map(PathBuf::from).collect())
    }

    async fn query(
        &self,
        programs: &Programs,
        statement: &str,
        timeout: Duration,
    ) -> Result<String, EngineError> {
        // A replication connection succeeds even if clients have used up `max_connections`.
        let conninfo =
            format!("{} {DATABASE} replication=database options={}", self.conninfo, quoted(OPTIONS));
        let arguments = ["-XAtq", "-F", "|", "-d", &conninfo, "-c", DISABLE_TIMEOUTS, "-c", statement];
        match programs.output("psql", arguments, timeout).await {
            // psql has the same exit status for a dead server and for a wrong password.
            Err(EngineError::Other(message)) => {
                let status = programs.status("pg_isready", ["-q", "-d", &conninfo]).await;
                Err(if status == Some(NO_RESPONSE) {
                    EngineError::Unreachable(message)
                } else {
                    EngineError::Refused(message)
                })
            }
            output => output,
        }
    }

    /// Explains why the server cannot be queried, with the remedy.
    pub(super) fn explain_error(
        &self,
        error: &EngineError,
        settings: &Postgresql,
        instance: &Instance,
    ) -> String {
        let node = &self.node;
        let local_node = &self.local_node;
        let role = &settings.role;
        let port = self.port;
        if matches!(error, EngineError::Unreachable(_)) {
            return format!(
                "{local_node} gets no response from port {port} of {node} ({error}): the firewall must allow {local_node} to connect, and the server must \
                 listen there (`listen_addresses = '*'`)"
            );
        }
        channel_binding::downgrade_message(error, node, settings, instance).unwrap_or_else(|| {
            format!(
                "{node} rejects the replication login of {local_node} ({error}): on {node}, pg_hba.conf must allow the role {role} from {local_node} to the \
                 databases `postgres` and `replication`; its password belongs in {} on {local_node}",
                AdminCommands::new(instance).passfile()
            )
        })
    }
}

/// Returns whether a connection string built by xbeat points to `host`.
pub(super) fn has_host(conninfo: &str, host: &str) -> bool {
    conninfo.starts_with(&format!("host={} ", quoted(host)))
}

/// Quotes a value for a connection string.
fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<(u64, bool, u32, u64, u32)> {
        let status = UpstreamStatus::parse(text)?;
        Some((status.system_id, status.is_primary, status.timeline, status.position, status.version))
    }

    #[test]
    fn status_is_parsed_and_invalid_rows_are_rejected() {
        assert_eq!(
            read("7412345678901234567|f|2|3|9|150018|t|||f"),
            Some((7_412_345_678_901_234_567, true, 3, 9, 15))
        );
        assert_eq!(read("7|t|2|||150018|t|||f"), Some((7, false, 0, 0, 15)));
        let mut settings = Settings::default();
        let status = UpstreamStatus::parse("7|t|2|||170000|t||a xbeat_beta|t");
        status.inspect(|status| status.apply_slots(&mut settings, "beta"));
        assert_eq!((settings.slot.as_str(), settings.has_failover_slots), ("xbeat_beta", true));
        for invalid in [
            "",
            "WARNING|f|2|2|9|150018|t|||f",
            "7|maybe|2|2|9|150018|t|||f",
            "7|f|2||9|150018|t|||f",
            "7|f|2|2||150018|t|||f",
            "7|f|2|2|9|devel|t|||f",
            "7|f|2|2|9|150018|t|||f|7",
        ] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
