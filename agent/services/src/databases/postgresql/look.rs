//! What a server says about itself.

use std::time::Duration;

use agent_core::copies::{Connection, Receiver, Said};

use super::place::OWN_SETTINGS;
use super::session::{Row, Session, SessionError};
use super::settings;
use agent_api::executor::protocol::Lag;

/// Positions are numbers of bytes since the database was created.
///
/// Until the primary has sent something, both times of a receiver are its start time.
const FACTS: &str = "SELECT pg_is_in_recovery() AS replica, \
     CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
     ELSE pg_current_wal_flush_lsn() END - '0/0' AS position, \
     pg_last_wal_replay_lsn() - '0/0' AS replayed, \
     w.status, w.last_msg_send_time <> w.last_msg_receipt_time AS heard, \
     extract(epoch FROM clock_timestamp() - w.last_msg_receipt_time) AS silence, \
     w.latest_end_lsn - pg_last_wal_replay_lsn() AS behind, \
     extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) AS late, \
     current_setting('synchronous_standby_names') AS standbys, current_setting('primary_conninfo') AS source, \
     current_setting('primary_slot_name') AS slot, current_setting('server_version_num')::int / 10000 AS version, pg_conf_load_time() AS loaded, current_setting('listen_addresses') AS listens, \
     concat(current_setting('recovery_target'), current_setting('recovery_target_lsn'), \
     current_setting('recovery_target_name'), current_setting('recovery_target_time'), \
     current_setting('recovery_target_xid'), nullif(current_setting('recovery_target_timeline'), 'latest')) <> '' AS target, \
     CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS paused, \
     (SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND state_change < clock_timestamp() - interval '5 s') AS hanging, \
     (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'checkpointer') AS checkpointer \
     FROM (VALUES (1)) one LEFT JOIN pg_stat_wal_receiver w ON true";
/// All connections that get the data of this server. Anybody can take the name of a node, but only nodes have the role of xbeat: whatever others say, they
/// are no replica that could take over.
const CONNECTIONS: &str = "SELECT application_name AS node, pid AS process, state = 'streaming' AS streams, sent_lsn - '0/0' AS sent, \
     flush_lsn - '0/0' AS flushed, CASE WHEN usename = $role THEN replay_lsn - '0/0' END AS replayed, \
     pg_current_wal_flush_lsn() - flush_lsn AS behind, extract(epoch FROM flush_lag) AS late FROM pg_stat_replication";
/// States in which the checkpointer would notice new settings at once.
const ATTENTIVE: [&str; 2] = ["CheckpointerMain", "CheckpointWriteDelay"];

#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) said: Said,
    /// The position up to which the server has data on its disk.
    pub(super) position: u64,
    pub(super) lag: Lag,
    /// How old the newest write is that a replica has, if the replica gets nothing.
    pub(super) newest_age: Option<Duration>,
    /// The value of `synchronous_standby_names` that is in force.
    pub(super) standbys: String,
    pub(super) source: String,
    /// The slot by which a replica follows, if any.
    pub(super) slot: String,
    /// The major version.
    pub(super) version: u32,
    /// The value of `listen_addresses`.
    pub(super) listens: String,
    /// Whether a setting ends the replay at some moment, or limits it to a timeline.
    pub(super) has_target: bool,
    /// Whether a replica does not read what it gets.
    pub(super) is_paused: bool,
    /// How many commits have been waiting for a replica for 5 s.
    pub(super) hanging: u64,
    /// When the server last read its settings.
    pub(super) loaded_at: String,
    /// Whether the process that makes commits wait knows the newest settings.
    pub(super) is_attentive: bool,
}

impl Facts {
    pub(super) async fn ask(session: &Session) -> Result<Self, SessionError> {
        let row = session.row(FACTS).await?;
        let text = |column| row.text(column).unwrap_or_default().to_owned();
        // A missing value is neither false nor 0.
        let is_replica = row.flag("replica")?;
        let receiver = row.text("status").map(|status| Receiver {
            is_streaming: status == "streaming",
            has_heard: row.is("heard"),
            silent_for: row.seconds("silence"),
        });
        let replayed = row.number("replayed").unwrap_or_default();
        let said = if is_replica { Said::Replica { receiver, replayed } } else { Said::Primary };
        let mut lag = lag(&row);
        if lag.bytes == 0 && said.gets_data() {
            // If nobody writes, the newest row may be old.
            lag.time = Duration::ZERO;
        }
        Ok(Self {
            said,
            position: if is_replica {
                row.number("position").unwrap_or_default()
            } else {
                row.known("position")?
            },
            newest_age: (is_replica && !said.gets_data() && row.text("late").is_some())
                .then(|| row.seconds("late")),
            lag,
            standbys: text("standbys"),
            source: text("source"),
            slot: text("slot"),
            version: row.known("version")?,
            listens: text("listens"),
            has_target: row.is("target"),
            is_paused: row.is("paused"),
            hanging: row.number("hanging").unwrap_or_default(),
            loaded_at: text("loaded"),
            is_attentive: row.text("checkpointer").is_some_and(|event| ATTENTIVE.contains(&event)),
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
        node: text(row, "node"),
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
