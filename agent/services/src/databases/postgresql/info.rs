//! The queries that observe the local server.

use std::time::Duration;

use agent_core::replication::{Connection, Wait};
use nix::unistd::Pid;

use super::instance::OWN_SETTINGS;
use super::session::{Row, Session, SessionError};
use super::settings;
use agent_api::executor::protocol::Lag;

/// Positions are numbers of bytes since the database was created.
///
/// Until the primary has sent something, both times of a receiver are its start time.
const INFO: &str = "SELECT pg_is_in_recovery() AS replica, \
     CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
     ELSE pg_current_wal_flush_lsn() END - '0/0' AS position, \
     pg_last_wal_replay_lsn() - '0/0' AS replayed, \
     w.status, w.last_msg_send_time <> w.last_msg_receipt_time AS heard, \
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
     current_setting('restore_command') AS restore, a.* \
     FROM (SELECT max(pid) FILTER (WHERE backend_type = 'checkpointer') AS run, max(pid) FILTER (WHERE backend_type = 'startup') AS startup, \
     max(wait_event) FILTER (WHERE backend_type = 'checkpointer') AS checkpointer, \
     (extract(epoch FROM min(query_start) FILTER (WHERE wait_event = 'SyncRep')) * 1e6)::bigint AS oldest, \
     bool_or(wait_event = 'SyncRep' AND state_change < clock_timestamp() - interval '1 s') AS hanging, \
     bool_or(backend_type = 'client backend' AND wait_event ~* '^wal(init)?(write|sync)') AS flushing, \
     count(*) FILTER (WHERE backend_type = 'client backend' AND application_name <> 'xbeat-probe') \
     >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int AS crowded \
     FROM pg_stat_activity) a LEFT JOIN pg_stat_wal_receiver w ON true";
/// Time after which a connection without any message counts as a stream. At the start of a file, a primary may be silent for longer.
const SILENCE: Duration = Duration::from_secs(3);
/// Silence beyond `wal_receiver_timeout` after which a receiver counts as hung. One that works has exited by then.
const OVERDUE: Duration = Duration::from_secs(25);

/// All connections that get the data of this server. Anybody can take the name of a node, but only nodes have the role of xbeat: whatever others say, they
/// are no replica that could take over.
const CONNECTIONS: &str = "SELECT application_name AS node, pid AS process, state = 'streaming' AS streams, sent_lsn - '0/0' AS sent, \
     flush_lsn - '0/0' AS flushed, CASE WHEN usename = $role THEN replay_lsn - '0/0' END AS replayed, \
     pg_current_wal_flush_lsn() - flush_lsn AS behind, extract(epoch FROM flush_lag) AS late FROM pg_stat_replication";
/// States in which the checkpointer would notice new settings at once.
const ATTENTIVE: [&str; 2] = ["CheckpointerMain", "CheckpointWriteDelay"];

#[derive(Clone, Debug)]
pub(super) struct ServerInfo {
    pub(super) is_replica: bool,
    pub(super) is_streaming: bool,
    /// The checkpointer's process. It is replaced at each start and each crash recovery, but not at a promotion.
    pub(super) run: String,
    /// The process that replays WAL on a replica.
    pub(super) startup: Option<Pid>,
    /// The end of the WAL on disk, and how much of it a replica has replayed.
    pub(super) position: u64,
    pub(super) replayed: u64,
    /// The timeline that a primary writes.
    pub(super) timeline: u32,
    pub(super) lag: Lag,
    /// For a replica that does not stream: the age of its newest commit.
    pub(super) newest_age: Option<Duration>,
    /// The values in force of `synchronous_standby_names`, `primary_conninfo`, `primary_slot_name`, `listen_addresses` and `restore_command`.
    pub(super) standbys: String,
    pub(super) source: String,
    pub(super) slot: String,
    pub(super) listens: String,
    pub(super) restore_command: String,
    /// The major version.
    pub(super) version: u32,
    /// Set if a recovery target ends the replay early, or limits it to a timeline.
    pub(super) has_target: bool,
    pub(super) is_paused: bool,
    pub(super) waiting: Option<(Wait, u64)>,
    /// Set if a statement that is older than a second waits for a standby.
    pub(super) has_hanging_commit: bool,
    /// Set if only superusers can still connect.
    pub(super) is_crowded: bool,
    /// When the server last loaded its settings.
    pub(super) loaded_at: String,
    pub(super) reads_settings: bool,
}

impl ServerInfo {
    pub(super) async fn query(session: &Session) -> Result<Self, SessionError> {
        let row = session.row(INFO).await?;
        let text = |column| row.text(column).unwrap_or_default().to_owned();
        // A missing value is neither false nor 0.
        let is_replica = row.flag("replica")?;
        let position =
            if is_replica { row.number("position").unwrap_or_default() } else { row.known("position")? };
        // A replica that asks for WAL which its primary lacks connects again and again, and calls each of these moments a stream.
        let has_data = row.is("heard") || row.seconds("silence") > SILENCE;
        let timeout = row.seconds("timeout");
        let is_hung = !timeout.is_zero() && row.seconds("silence").saturating_sub(timeout) > OVERDUE;
        let is_streaming = is_replica && row.text("status") == Some("streaming") && has_data && !is_hung;
        let mut lag = lag(&row);
        if lag.bytes == 0 && is_streaming {
            // If nobody writes, the newest row may be old.
            lag.time = Duration::ZERO;
        }
        let waits_for_standby = row.number("oldest").map(|began_at| (Wait::Standby, began_at));
        Ok(Self {
            is_replica,
            is_streaming,
            run: text("run"),
            startup: row.number("startup").map(Pid::from_raw),
            position,
            replayed: row.number("replayed").unwrap_or_default(),
            timeline: row.number("timeline").unwrap_or_default(),
            newest_age: (is_replica && !is_streaming && row.text("late").is_some())
                .then(|| row.seconds("late")),
            lag,
            standbys: text("standbys"),
            source: text("source"),
            slot: text("slot"),
            listens: text("listens"),
            restore_command: text("restore"),
            version: row.known("version")?,
            has_target: row.is("target"),
            is_paused: row.is("paused"),
            waiting: waits_for_standby.or(row.is("flushing").then_some((Wait::Disk, position))),
            has_hanging_commit: row.is("hanging"),
            is_crowded: row.is("crowded"),
            loaded_at: text("loaded"),
            reads_settings: row.text("checkpointer").is_some_and(|event| ATTENTIVE.contains(&event)),
        })
    }
}

/// The connections that get the data of this server, and how far behind each is. `role`: the one by which nodes read each other's data.
pub(super) async fn connections(
    session: &Session,
    role: &str,
) -> Result<Vec<(Connection, Lag)>, SessionError> {
    let rows = session.rows(&CONNECTIONS.replace("$role", &literal(role))).await?;
    let text = |row: &Row, column| row.text(column).unwrap_or_default().to_owned();
    let connection = |row: &Row| Connection {
        name: text(row, "node"),
        id: text(row, "process"),
        is_streaming: row.is("streams"),
        sent: row.number("sent"),
        flushed: row.number("flushed"),
        replayed: row.number("replayed"),
    };
    Ok(rows.iter().map(|row| (connection(row), lag(row))).collect())
}

/// The settings that users have made in files of their own, among those with a default of xbeat.
pub(super) async fn theirs(session: &Session) -> Result<Vec<String>, SessionError> {
    let statement = format!(
        "SELECT DISTINCT name FROM pg_file_settings WHERE name IN ({}) AND sourcefile NOT LIKE {}",
        settings::names(),
        literal(&format!("%/{}", OWN_SETTINGS))
    );
    let rows = session.rows(&statement).await?;
    Ok(rows.iter().filter_map(|row| row.text("name").map(str::to_owned)).collect())
}

/// Quotes a text for a statement.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn lag(row: &Row) -> Lag {
    // The number is negative if a replica has received more since the question.
    let behind: i64 = row.number("behind").unwrap_or_default();
    Lag { bytes: u64::try_from(behind).unwrap_or_default(), time: row.seconds("late"), transactions: None }
}
