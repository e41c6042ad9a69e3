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
use super::wire::{Row, Session, WireError};
use super::words::{self, DialectWords};

const OF_BOTH: &str =
    "@@version AS version, @@server_id AS id, @@read_only AS closed, @@max_connections AS connections";
const OF_MARIADB: &str = "@@log_bin AND @@gtid_strict_mode AS logs, @@server_id AS server, @@gtid_binlog_pos AS position, \
     @@gtid_binlog_state AS written, @@gtid_slave_pos AS received";
/// A transaction is *owned* while its commit waits, and *executed* afterwards. In this order none is missed.
const OF_MYSQL: &str = "@@log_bin AND @@gtid_mode = 'ON' AS logs, @@server_uuid AS server, @@GLOBAL.gtid_owned AS owned, \
     @@GLOBAL.gtid_executed AS executed";
/// The sessions of replicas, and one of those that are committing.
const SESSIONS: &str = "(SELECT ID AS id, USER AS user, 0 AS commits FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%') \
     UNION ALL (SELECT ID, USER, 1 FROM information_schema.PROCESSLIST WHERE COMMAND IN ('Query', 'Execute') \
     AND STATE IN ('Commit', 'Writing to binlog', 'waiting for handler commit') LIMIT 1)";
/// MySQL knows the settings of a plugin only once that is loaded.
const UNKNOWN_SETTING: u16 = 1193;
/// The errors of a replica whose primary has no log that continues its own: MariaDB's, and MySQL's.
const NO_LOG: [u16; 2] = [1236, 13114];

#[derive(Clone, Debug)]
pub(super) struct ServerInfo {
    pub(super) asked_at: Instant,
    pub(super) version: String,
    pub(super) server_id: u32,
    /// Whether clients can only read.
    pub(super) only_reads: bool,
    pub(super) max_connections: u64,
    /// Whether the server was started with what it needs so that others can follow it.
    pub(super) can_lead: bool,
    pub(super) has_domains: bool,
    /// How many transactions the server has, with those that it has only received.
    pub(super) position: u64,
    /// How many of them it has applied.
    pub(super) applied: u64,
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
    fn of(row: &Row, DialectWords { source, replica, received, .. }: &DialectWords) -> Self {
        let seconds = |column: &str| Duration::from_secs(row.number(column).unwrap_or_default());
        let error = |column: &str| row.number(column).filter(|code| *code != 0).map(ErrorCode);
        Self {
            host: row.text(&format!("{source}_Host")).to_owned(),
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
    last: Option<Position>,
    history: GtidHistory,
}

impl Contents {
    /// `arrived`: what the server has received as a replica.
    fn of_mariadb(row: &Row, arrived: &str) -> Self {
        let [position, written, received] = ["position", "written", "received"].map(|it| row.text(it));
        let last = Position::last(&format!("{received},{position}"));
        let [applied, arrived] = [last, Position::last(arrived)].map(|it| it.map_or(0, |it| it.number));
        let server = row.number("server").unwrap_or_default();
        let history =
            GtidHistory::Mariadb { server, positions: Positions::of(&[written, position, received]) };
        Self { position: applied.max(arrived), applied, last, history }
    }

    fn of_mysql(row: &Row, arrived: &str) -> Self {
        // A replica owns a transaction before it has received all of it.
        let committing = if row.is_on("closed") { "" } else { row.text("owned") };
        let set = GtidSet::of(&[row.text("executed"), committing, arrived]);
        let (position, applied) = (set.count(), GtidSet::of(&[row.text("executed"), committing]).count());
        let server = gtid_set::server(row.text("server")).unwrap_or_default();
        Self { position, applied, last: None, history: GtidHistory::Mysql { server, set } }
    }
}

impl ServerInfo {
    pub(super) async fn query(session: &mut Session) -> Result<Self, WireError> {
        let (asked_at, dialect) = (clock::now(), session.dialect);
        let words = words::of(dialect);
        let state = session.rows(&format!("SHOW {} STATUS", words.replica)).await?;
        let follows = state.first().map(|row| Follows::of(row, words));
        let arrived = follows.as_ref().map_or("", |it| &it.received);
        let (columns, read): (_, fn(&Row, &str) -> Contents) = match dialect {
            Dialect::Mariadb => (OF_MARIADB, Contents::of_mariadb),
            Dialect::Mysql => (OF_MYSQL, Contents::of_mysql),
        };
        let row = session.row(&format!("SELECT {OF_BOTH}, {columns}")).await?;
        let Contents { position, applied, last, history } = read(&row, arrived);
        let commits = commits(session).await?;
        let is_on = |column| commits.as_ref().is_some_and(|row| row.is_on(column));
        Ok(Self {
            asked_at,
            version: row.text("version").to_owned(),
            server_id: row.number("id").ok_or(WireError::Odd)?,
            only_reads: row.is_on("closed"),
            max_connections: row.number("connections").unwrap_or(u64::MAX),
            can_lead: row.is_on("logs") && commits.is_some(),
            has_domains: has_domains(row.text("position")) || has_domains(row.text("received")),
            position,
            applied,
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
        if let Some(follows) = self.follows.as_mut().filter(|_| last.number > self.position) {
            follows.received = last.to_string();
            self.position = last.number;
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

    /// Whether the server is of the series of this version: alike but for the last number.
    pub(super) fn is_of_series(&self, version: &str) -> bool {
        is_same_series(&self.version, version)
    }
}

pub(super) fn is_same_series(one: &str, other: &str) -> bool {
    one.split('.').take(2).eq(other.split('.').take(2))
}

/// The settings by which commits wait. `None` if the server cannot have them wait.
async fn commits(session: &mut Session) -> Result<Option<Row>, WireError> {
    let DialectWords { source, replica, .. } = words::of(session.dialect);
    let safe = settings::safe(session.dialect).map(|(name, value)| format!("@@GLOBAL.{name} = {value}"));
    let question = format!(
        "SELECT @@rpl_semi_sync_{source}_enabled AS waits, @@rpl_semi_sync_{replica}_enabled AS confirms, {} AS safe",
        safe.collect::<Vec<_>>().join(" AND ")
    );
    match session.row(&question).await {
        Err(error) if error.code() == Some(UNKNOWN_SETTING) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Who gets the data of a primary.
#[derive(Clone, Debug, Default)]
pub(super) struct Feeds {
    /// The newest session of the other node's server, if that confirms what it gets.
    pub(super) own: Option<u64>,
    /// How many other programs confirm what they get.
    pub(super) others: usize,
    /// How many commits no replica has confirmed. If it grows, a replica may lack them.
    pub(super) alone: u64,
    /// Of clients and replicas together.
    pub(super) connections: u64,
    /// Set if a commit waits for the replica's confirmation, and if one is being written.
    pub(super) awaits_replica: bool,
    pub(super) is_committing: bool,
    /// How many commits have stopped waiting for the replica.
    pub(super) completed: u64,
}

impl Feeds {
    /// `user`: the name of the nodes' user.
    pub(super) async fn query(session: &mut Session, user: &str) -> Result<Self, WireError> {
        let (committers, feeds): (Vec<Row>, Vec<Row>) =
            session.rows(SESSIONS).await?.into_iter().partition(|row| row.is_on("commits"));
        let own = feeds.iter().filter(|row| row.text("user") == user);
        let own: Vec<u64> = own.filter_map(|row| row.number("id")).collect();
        let prefix = format!("Rpl_semi_sync_{}_", words::of(session.dialect).source);
        let names = format!("Variable_name LIKE '{prefix}%' OR Variable_name = 'Threads_connected'");
        let counters = session.rows(&format!("SHOW GLOBAL STATUS WHERE {names}")).await?;
        let counter = |name: &str| {
            let row = counters.iter().find(|row| row.text("Variable_name") == name);
            row.and_then(|row| row.number::<u64>("Value")).unwrap_or_default()
        };
        let confirming = usize::try_from(counter(&format!("{prefix}clients"))).unwrap_or_default();
        Ok(Self {
            own: own.iter().copied().max().filter(|_| confirming > 0),
            others: confirming.saturating_sub(own.len()),
            alone: counter(&format!("{prefix}no_tx")),
            connections: counter("Threads_connected"),
            awaits_replica: counter(&format!("{prefix}wait_sessions")) > 0,
            is_committing: !committers.is_empty(),
            completed: counter(&format!("{prefix}yes_tx")) + counter(&format!("{prefix}no_tx")),
        })
    }
}
