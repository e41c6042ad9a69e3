//! What a server says about itself.

use std::time::Duration;

use agent_config::services::Dialect;
use agent_core::Instant;

use agent_kernel::clock;

use super::error_code::ErrorCode;
use super::gtid::{Position, Positions, has_domains};
use super::gtid_set::{self, GtidSet};
use super::history::GtidHistory;
use super::settings;
use super::version::Version;
use super::wire::{ANSWER_LIMIT, Row, Session, WireError};
use super::words::{self, DialectWords};

const OF_BOTH: &str = "@@version AS version, @@GLOBAL.server_id AS id, @@read_only AS closed, @@max_connections AS connections, \
     @@sync_relay_log AS relay_sync";
const OF_MARIADB: &str = "@@log_bin AND @@gtid_strict_mode AS logs, @@log_slave_updates AS relogs, @@GLOBAL.server_id AS server, @@gtid_binlog_pos AS position, \
     @@gtid_binlog_state AS written, @@gtid_slave_pos AS received";
/// A transaction is *owned* while its commit waits, and *executed* afterwards. In this order none is missed.
const OF_MYSQL: &str = "@@log_bin AND @@gtid_mode = 'ON' AS logs, @@log_replica_updates AS relogs, @@server_uuid AS server, @@GLOBAL.gtid_owned AS owned, \
     @@GLOBAL.gtid_executed AS executed";
/// MySQL knows the settings of a plugin only once that is loaded.
const UNKNOWN_SETTING: u16 = 1193;
/// The errors of a replica whose primary has no log that continues its own: MariaDB's, and MySQL's.
const NO_LOG: [u16; 2] = [1236, 13114];
/// The errors of a receiver that cannot queue an event, because its checksum is wrong or the disk is full: MariaDB's, and MySQL's.
const NOT_QUEUED: [u16; 2] = [1595, 13122];

#[derive(Clone, Debug)]
pub(super) struct ServerInfo {
    pub(super) asked_at: Instant,
    pub(super) version: Version,
    /// As in [`Session::is_name_verified`].
    pub(super) is_name_verified: bool,
    pub(super) server_id: u32,
    /// Whether clients can only read.
    pub(super) only_reads: bool,
    pub(super) max_connections: u64,
    pub(super) sync_relay_log: u64,
    /// Whether the server was started with what it needs so that others can follow it.
    pub(super) can_lead: bool,
    /// Whether the binary log also gets the transactions that the server applies as a replica.
    pub(super) logs_replica_updates: bool,
    pub(super) has_domains: bool,
    /// How many transactions the server has, with those that it has only received.
    pub(super) position: u64,
    /// How many of them it has applied.
    pub(super) applied: u64,
    /// How many it has applied from its primary. A write on a MariaDB replica takes the number of the primary's next transaction.
    pub(super) replicated: u64,
    /// For MariaDB: the last one that it has applied.
    pub(super) last: Option<Position>,
    pub(super) history: GtidHistory,
    /// Whether commits wait for a replica.
    pub(super) waits: bool,
    /// Whether the server confirms to its primary what it receives.
    pub(super) confirms: bool,
    /// Whether it has the settings without which commits would not wait for long enough.
    pub(super) is_safe: bool,
    pub(super) follows: Option<Follows>,
}

/// How a server follows another one. One thread receives transactions, and others apply them.
#[derive(Clone, Debug)]
pub(super) struct Follows {
    pub(super) host: String,
    /// The file of the authority, if the receiver uses TLS, and whether it checks the name in the certificate.
    pub(super) ca: Option<String>,
    pub(super) verifies_name: bool,
    pub(super) receiving: Receiving,
    pub(super) applies: bool,
    /// Whether a MariaDB goes by file and position, as while it applies its relay log after a restart.
    pub(super) is_by_position: bool,
    /// What the server has received, in its own words. MariaDB forgets that at each start.
    pub(super) received: String,
    /// How old the newest transaction is that it has applied.
    pub(super) behind: Duration,
    /// How late somebody has told it to apply them.
    pub(super) delay: Duration,
    /// Why it has stopped applying, and why it receives nothing.
    pub(super) apply_error: Option<ErrorCode>,
    pub(super) receive_error: Option<ErrorCode>,
    /// Whether its primary has no log that continues its own.
    pub(super) lacks_log: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiving {
    Stopped,
    Connecting,
    Connected,
}

impl Follows {
    /// Returns whether the receiver has logged in, and then failed at the primary's binary log.
    pub(super) fn has_stream_error(&self) -> bool {
        self.lacks_log || self.receive_error.is_some_and(|error| NOT_QUEUED.contains(&error.0))
    }

    fn of(row: &Row, DialectWords { source, replica, received, .. }: &DialectWords) -> Self {
        let seconds = |column: &str| Duration::from_secs(row.number(column).unwrap_or_default());
        let error = |column: &str| row.number(column).filter(|code| *code != 0).map(ErrorCode);
        Self {
            host: row.text(&format!("{source}_Host")).to_owned(),
            ca: row
                .is_on(&format!("{source}_SSL_Allowed"))
                .then(|| row.text(&format!("{source}_SSL_CA_File")).to_owned()),
            verifies_name: row.is_on(&format!("{source}_SSL_Verify_Server_Cert")),
            receiving: match row.text(&format!("{replica}_IO_Running")) {
                "Yes" => Receiving::Connected,
                "No" => Receiving::Stopped,
                _ => Receiving::Connecting,
            },
            applies: row.is_on(&format!("{replica}_SQL_Running")),
            is_by_position: row.text("Using_Gtid") == "No",
            received: row.text(received).to_owned(),
            behind: seconds(&format!("Seconds_Behind_{source}")),
            delay: seconds("SQL_Delay"),
            apply_error: error("Last_SQL_Errno"),
            receive_error: error("Last_IO_Errno"),
            lacks_log: row.number("Last_IO_Errno").is_some_and(|code| NO_LOG.contains(&code)),
        }
    }
}

/// What a server has, in the terms of both dialects.
struct Contents {
    position: u64,
    applied: u64,
    replicated: u64,
    last: Option<Position>,
    history: GtidHistory,
}

impl Contents {
    /// `arrived`: what the server has received as a replica.
    fn of_mariadb(row: &Row, arrived: &str) -> Self {
        let [position, written, received] = ["position", "written", "received"].map(|it| row.text(it));
        let last = Position::last(&format!("{received},{position}"));
        let [newest, arrived, resumes_at] = [last, Position::last(arrived), Position::last(received)]
            .map(|position| position.map_or(0, |position| position.number));
        let server = row.number("server").unwrap_or_default();
        let positions = Positions::of(&[written, position, received]);
        let replicated = positions.last_of_others(server).unwrap_or_default().max(resumes_at);
        let applied = if arrived > replicated && row.is_on("closed") { replicated } else { newest };
        Self {
            position: newest.max(arrived),
            applied,
            replicated,
            last,
            history: GtidHistory::Mariadb { server, positions },
        }
    }

    fn of_mysql(row: &Row, arrived: &str) -> Self {
        // A replica owns a transaction before it has received all of it.
        let committing = if row.is_on("closed") { "" } else { row.text("owned") };
        let set = GtidSet::of(&[row.text("executed"), committing, arrived]);
        let (position, applied) = (set.count(), GtidSet::of(&[row.text("executed"), committing]).count());
        let server = gtid_set::server(row.text("server")).unwrap_or_default();
        Self {
            position,
            applied,
            replicated: applied,
            last: None,
            history: GtidHistory::Mysql { server, set },
        }
    }
}

impl ServerInfo {
    pub(super) async fn query(session: &mut Session) -> Result<Self, WireError> {
        let (asked_at, dialect) = (clock::now(), session.dialect);
        let words = words::of(dialect);
        let (columns, read): (_, fn(&Row, &str) -> Contents) = match dialect {
            Dialect::Mariadb => (OF_MARIADB, Contents::of_mariadb),
            Dialect::Mysql => (OF_MYSQL, Contents::of_mysql),
        };
        let statements = [
            format!("SHOW {} STATUS", words.replica),
            format!("SELECT {OF_BOTH}, {columns}"),
            commit_settings(dialect),
        ];
        let [state, row, commits] =
            session.pipeline(ANSWER_LIMIT, statements.each_ref().map(String::as_str)).await?;
        let follows = state?.first().map(|row| Follows::of(row, words));
        let row = row?.pop().unwrap_or_default();
        let Contents { position, applied, replicated, last, history } =
            read(&row, follows.as_ref().map_or("", |follows| &follows.received));
        let commits = match commits {
            Err(error) if error.code() == Some(UNKNOWN_SETTING) => None,
            rows => rows?.pop(),
        };
        let is_on = |column| commits.as_ref().is_some_and(|row| row.is_on(column));
        Ok(Self {
            asked_at,
            version: Version::parse(row.text("version")),
            is_name_verified: session.is_name_verified,
            logs_replica_updates: row.is_on("relogs"),
            server_id: row.number("id").ok_or(WireError::Odd)?,
            only_reads: row.is_on("closed"),
            max_connections: row.number("connections").unwrap_or(u64::MAX),
            sync_relay_log: row.number("relay_sync").unwrap_or_default(),
            can_lead: row.is_on("logs") && commits.is_some(),
            has_domains: has_domains(row.text("position")) || has_domains(row.text("received")),
            position,
            applied,
            replicated,
            last,
            history,
            waits: is_on("waits"),
            confirms: is_on("confirms"),
            is_safe: is_on("safe"),
            follows,
        })
    }

    /// Notes that the relay log of a MariaDB reaches to `last`, which the server itself has forgotten.
    pub(super) fn note_received(&mut self, last: Position) {
        if let Some(follows) = self.follows.as_mut().filter(|_| last.number > self.replicated) {
            follows.received = last.to_string();
            self.position = self.position.max(last.number);
            self.applied = self.replicated;
        }
    }

    /// Whether the server is a replica that receives, confirms and applies. What is not applied can never be promoted.
    pub(super) fn gets_data(&self) -> bool {
        let is_at_work = |it: &Follows| it.receiving == Receiving::Connected && it.applies;
        self.only_reads && self.confirms && self.follows.as_ref().is_some_and(is_at_work)
    }

    pub(super) fn receiving(&self) -> Receiving {
        self.follows.as_ref().map_or(Receiving::Stopped, |it| it.receiving)
    }

    /// How many transactions the server has received, and not applied.
    pub(super) const fn unapplied(&self) -> u64 {
        self.position.saturating_sub(self.applied)
    }
}

/// Returns the query for the settings by which commits wait.
fn commit_settings(dialect: Dialect) -> String {
    let DialectWords { source, replica, .. } = words::of(dialect);
    let safe = settings::safe(dialect).map(|(name, value)| format!("@@GLOBAL.{name} = {value}"));
    format!(
        "SELECT @@rpl_semi_sync_{source}_enabled AS waits, @@rpl_semi_sync_{replica}_enabled AS confirms, {} AS safe",
        safe.collect::<Vec<_>>().join(" AND ")
    )
}
