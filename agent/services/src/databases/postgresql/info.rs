//! Queries the local server's replication state, settings and replication connections.

use std::time::Duration;

use agent_core::replication::{Connection, Lock, Wait};

use super::data_directory::WAL_SEGMENT_SIZE;
use super::instance::XBEAT_CONF;
use super::session::{Row, Session, SessionError};
use super::settings;
use agent_api::executor::protocol::Lag;

/// The main status query. Positions are LSNs as byte offsets.
///
/// Until the primary has sent something, both message timestamps of the WAL receiver equal its start time.
/// A waiting commit is identified by its transaction, since all commits of a procedure share one `query_start`.
const INFO: &str = "SELECT pg_is_in_recovery() AS replica, \
     CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
     ELSE pg_current_wal_flush_lsn() END - '0/0' AS position, \
     pg_last_wal_replay_lsn() - '0/0' AS replayed, \
     pg_last_wal_receive_lsn() IS NOT NULL AS received, w.received_tli, \
     pg_size_bytes(current_setting('wal_segment_size')) AS segment_size, \
     w.status, w.last_msg_send_time <> w.last_msg_receipt_time AS has_received, \
     extract(epoch FROM clock_timestamp() - w.last_msg_receipt_time) AS silence, \
     extract(epoch FROM current_setting('wal_receiver_timeout')::interval) AS timeout, \
     w.latest_end_lsn - pg_last_wal_replay_lsn() AS behind, \
     extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) AS late, \
     current_setting('synchronous_standby_names') AS standbys, current_setting('primary_conninfo') AS source, \
     current_setting('primary_slot_name') AS slot, current_setting('server_version_num')::int / 10000 AS version, pg_conf_load_time() AS loaded, current_setting('listen_addresses') AS listens, \
     concat(current_setting('recovery_target'), current_setting('recovery_target_lsn'), \
     current_setting('recovery_target_name'), current_setting('recovery_target_time'), \
     current_setting('recovery_target_xid'), nullif(current_setting('recovery_target_timeline'), 'latest')) <> '' AS target, \
     CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS paused, \
     CASE WHEN NOT pg_is_in_recovery() THEN ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END AS timeline, \
     current_setting('archive_mode') AS archive_mode, current_setting('xbeat.digest', true) AS digest, \
     pg_snapshot_xmax(pg_current_snapshot()) AS commits, a.* \
     FROM (SELECT max(pid) FILTER (WHERE backend_type = 'checkpointer') AS run, \
     bool_or(backend_type = 'startup' AND (wait_event ~ '^Recovery(ApplyDelay|Conflict)' OR wait_event_type IN ('BufferPin', 'Lock'))) AS delayed, \
     max(wait_event) FILTER (WHERE backend_type = 'checkpointer') AS checkpointer, \
     (array_agg(coalesce(backend_xid::text::bigint, (extract(epoch FROM query_start) * 1e6)::bigint) ORDER BY query_start, pid) \
     FILTER (WHERE wait_event = 'SyncRep'))[1] AS oldest, \
     bool_or(backend_type = 'client backend' AND wait_event_type = 'Lock') AS locked, \
     bool_or(wait_event = 'SyncRep' AND state_change < clock_timestamp() - interval '1 s') AS hanging, \
     bool_or(backend_type = 'client backend' AND wait_event ~* '^wal(init)?(write|sync)') AS flushing, \
     count(*) FILTER (WHERE backend_type = 'client backend' AND application_name <> 'xbeat-probe') \
     >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int AS crowded \
     FROM pg_stat_activity) a LEFT JOIN pg_stat_wal_receiver w ON true";
/// Finds a writer that waits for a table or a row. This is expensive, so it runs only if some session waits.
const AWAITED_LOCKS: &str = "SELECT bool_or(locktype = 'relation' AND mode = 'RowExclusiveLock') AS on_table, \
     bool_or(locktype IN ('transactionid', 'tuple')) AS on_row FROM pg_locks WHERE NOT granted";
/// Time after which a connection that has received no message counts as streaming. At the start of a segment,
/// the primary may send nothing for longer than that.
const IDLE_STREAM_DELAY: Duration = Duration::from_secs(3);
/// Time beyond `wal_receiver_timeout` without a message after which the WAL receiver counts as hung. A
/// working one has exited by then.
const RECEIVER_HUNG_AFTER: Duration = Duration::from_secs(25);

/// Lists all replication connections. Any client can use a node's name as `application_name`, but only nodes
/// use xbeat's role. So other connections get no replay position, and never count as failover candidates.
const CONNECTIONS: &str = "SELECT application_name AS node, pid AS process, state = 'streaming' AS streams, sent_lsn - '0/0' AS sent, \
     flush_lsn - '0/0' AS flushed, CASE WHEN usename = $role THEN replay_lsn - '0/0' END AS replayed, \
     pg_current_wal_flush_lsn() - flush_lsn AS behind, extract(epoch FROM flush_lag) AS late FROM pg_stat_replication";
/// Wait events in which the checkpointer reloads its configuration immediately.
const RESPONSIVE_WAIT_EVENTS: [&str; 2] = ["CheckpointerMain", "CheckpointWriteDelay"];

#[derive(Clone, Debug)]
pub(super) struct ServerInfo {
    pub(super) is_replica: bool,
    pub(super) is_streaming: bool,
    /// The checkpointer's PID, which identifies this run of the server. It changes on every start and crash
    /// recovery, but not on promotion.
    pub(super) run_id: String,
    /// The end of the WAL on disk, and a replica's replay position.
    pub(super) position: u64,
    pub(super) replayed: u64,
    /// A primary's current timeline.
    pub(super) timeline: u32,
    /// The timeline that a replica's WAL receiver streams, or 0.
    received_timeline: u32,
    /// Cleared for a replica that has not requested WAL from a primary since its start.
    pub(super) has_received_wal: bool,
    pub(super) segment_size: u64,
    pub(super) lag: Lag,
    /// On a replica that is not streaming, the age of its latest commit.
    pub(super) last_commit_age: Option<Duration>,
    /// The effective values of `synchronous_standby_names`, `primary_conninfo`, `primary_slot_name`
    /// and `listen_addresses`.
    pub(super) standbys: String,
    pub(super) primary_conninfo: String,
    pub(super) slot: String,
    pub(super) listen_addresses: String,
    /// Set if the server archives WAL only as a primary. With `archive_mode = always`, a replica does, too.
    pub(super) archives_as_primary: bool,
    pub(super) has_archiver: bool,
    /// The major version.
    pub(super) version: u32,
    /// Set if a recovery target ends the replay early, or limits it to a timeline.
    pub(super) has_recovery_target: bool,
    pub(super) is_paused: bool,
    /// Set while the replay waits for `recovery_min_apply_delay`, or for a reader.
    pub(super) is_delayed: bool,
    pub(super) waiting: Option<(Wait, u64)>,
    /// The ID after that of the newest transaction that has ended.
    pub(super) commits: u64,
    pub(super) awaited_lock: Option<Lock>,
    /// Set if a statement of more than a second waits for a standby, with the same commit as at the last query.
    pub(super) has_hanging_commit: bool,
    /// Set if only superusers can still connect.
    pub(super) is_at_connection_limit: bool,
    /// `pg_conf_load_time()`.
    pub(super) loaded_at: String,
    /// The digest of the `xbeat.conf` that the server has loaded. Empty if it has none.
    pub(super) digest: String,
    /// Set if the checkpointer would apply a configuration reload immediately.
    pub(super) reads_settings: bool,
}

impl ServerInfo {
    /// Returns the timeline, unless the server is a replica that does not stream.
    pub(super) fn current_timeline(&self) -> Option<u32> {
        Some(self.timeline.max(self.received_timeline)).filter(|timeline| *timeline > 0)
    }

    /// Queries the server. `waited` is the last result's `waiting`.
    pub(super) async fn query(session: &Session, waited: Option<(Wait, u64)>) -> Result<Self, SessionError> {
        let row = session.row(INFO).await?;
        let text = |column| row.text(column).unwrap_or_default().to_owned();
        // These must be present: NULL is neither false nor 0.
        let is_replica = row.required_bool("replica")?;
        let position = if is_replica {
            row.number("position").unwrap_or_default()
        } else {
            row.required_number("position")?
        };
        // A replica that requests WAL which the primary lacks reconnects in a loop, and briefly reports
        // `streaming` each time.
        let has_data = row.is_true("has_received") || row.seconds("silence") > IDLE_STREAM_DELAY;
        let timeout = row.seconds("timeout");
        let is_hung =
            !timeout.is_zero() && row.seconds("silence").saturating_sub(timeout) > RECEIVER_HUNG_AFTER;
        let is_streaming = is_replica && row.text("status") == Some("streaming") && has_data && !is_hung;
        let mut lag = lag(&row);
        if lag.bytes == 0 && is_streaming {
            // On an idle primary, the latest commit may be old.
            lag.time = Duration::ZERO;
        }
        let waits_for_standby = row.number("oldest").map(|commit| (Wait::Standby, commit));
        let awaited_lock = if row.is_true("locked") { awaited_lock(session).await? } else { None };
        Ok(Self {
            is_replica,
            is_streaming,
            run_id: text("run"),
            position,
            replayed: row.number("replayed").unwrap_or_default(),
            timeline: row.number("timeline").unwrap_or_default(),
            received_timeline: row.number("received_tli").filter(|_| is_streaming).unwrap_or_default(),
            has_received_wal: row.is_true("received"),
            segment_size: row.number("segment_size").filter(|size| *size > 0).unwrap_or(WAL_SEGMENT_SIZE),
            last_commit_age: (is_replica && !is_streaming && row.text("late").is_some())
                .then(|| row.seconds("late")),
            lag,
            standbys: text("standbys"),
            primary_conninfo: text("source"),
            slot: text("slot"),
            listen_addresses: text("listens"),
            archives_as_primary: row.text("archive_mode") == Some("on"),
            has_archiver: row.text("archive_mode").is_some_and(|mode| mode != "off"),
            version: row.required_number("version")?,
            has_recovery_target: row.is_true("target"),
            is_paused: row.is_true("paused"),
            is_delayed: row.is_true("delayed"),
            waiting: waits_for_standby.or(row.is_true("flushing").then_some((Wait::Disk, position))),
            commits: row.number("commits").unwrap_or_default(),
            awaited_lock,
            has_hanging_commit: row.is_true("hanging") && waits_for_standby == waited,
            is_at_connection_limit: row.is_true("crowded"),
            loaded_at: text("loaded"),
            digest: text("digest"),
            reads_settings: row
                .text("checkpointer")
                .is_some_and(|event| RESPONSIVE_WAIT_EVENTS.contains(&event)),
        })
    }
}

async fn awaited_lock(session: &Session) -> Result<Option<Lock>, SessionError> {
    let row = session.row(AWAITED_LOCKS).await?;
    Ok(row.is_true("on_table").then_some(Lock::Table).or(row.is_true("on_row").then_some(Lock::Row)))
}

/// Returns the replication connections and the lag of each. `role` is the nodes' replication role.
pub(super) async fn connections(
    session: &Session,
    role: &str,
) -> Result<Vec<(Connection, Lag)>, SessionError> {
    let rows = session.rows(&CONNECTIONS.replace("$role", &quote_literal(role))).await?;
    Ok(rows.iter().map(|row| (parse_connection(row), lag(row))).collect())
}

fn parse_connection(row: &Row) -> Connection {
    Connection {
        name: row.text("node").unwrap_or_default().to_owned(),
        id: row.text("process").unwrap_or_default().to_owned(),
        is_streaming: row.is_true("streams"),
        sent: row.number("sent"),
        flushed: row.number("flushed"),
        replayed: row.number("replayed"),
        lag: row.text("behind").map(|_| lag(row).bytes),
    }
}

/// Returns the settings for which xbeat has a default, but which the user has set in another file.
pub(super) async fn user_settings(session: &Session) -> Result<Vec<String>, SessionError> {
    let statement = format!(
        "SELECT DISTINCT name FROM pg_file_settings WHERE name IN ({}) AND sourcefile NOT LIKE {}",
        settings::default_names_sql(),
        quote_literal(&format!("%/{}", XBEAT_CONF))
    );
    let rows = session.rows(&statement).await?;
    Ok(rows.iter().filter_map(|row| row.text("name").map(str::to_owned)).collect())
}

/// Quotes a string literal.
pub(super) fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn lag(row: &Row) -> Lag {
    // The difference is negative if the replica received more WAL during the query.
    let behind: i64 = row.number("behind").unwrap_or_default();
    Lag { bytes: u64::try_from(behind).unwrap_or_default(), time: row.seconds("late"), transactions: None }
}
