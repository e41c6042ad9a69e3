//! Defines what an engine, the adapter for one type of database, reports about its server. Apart from the
//! persistent state, these are the only types of this module that engines need.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::state::PersistentState;
use super::watermark::Position;
use crate::base::Instant;

/// The intended differences in behaviour between databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// The data are in memory, so a restarted server may have an old snapshot, or none.
    pub is_volatile: bool,
    /// A replica fetches all data itself when it cannot continue, so it needs neither a rewind nor a clone.
    pub resyncs_itself: bool,
    /// A former primary keeps its unreplicated commits when it starts as a replica, so it may start before another node serves.
    pub starts_without_loss: bool,
    /// A restored primary reuses the identifiers of the commits that it has lost, so its replica must compare them before the next write.
    pub reuses_positions: bool,
}

impl Capabilities {
    pub const POSTGRESQL: Self = Self {
        is_volatile: false,
        resyncs_itself: false,
        starts_without_loss: true,
        reuses_positions: false,
    };
    /// Also those of MySQL.
    pub const MARIADB: Self = Self {
        starts_without_loss: false,
        reuses_positions: true,
        ..Self::POSTGRESQL
    };
    pub const REDIS: Self = Self {
        is_volatile: true,
        resyncs_itself: true,
        ..Self::POSTGRESQL
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Primary,
    Replica,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    pub server: Server,
    pub data: Data,
    /// Set for data that were never part of the group. They may belong to another application.
    pub is_foreign: bool,
    /// The state file, if there is one for these data.
    pub stored: Option<PersistentState>,
    /// A counter that changes whenever the server makes data durable.
    pub durable: u64,
    /// A counter that changes whenever a transaction that wrote something ends. Constant if the engine has none.
    pub commits: u64,
    /// All data of a running server. `None` if they are unknown, or in memory.
    pub position: Option<Position>,
    pub write_block: Option<WriteBlock>,
    /// Seconds since 1970.
    pub wall_clock: u64,
    /// Observed only when the controller requests it, as are the next two.
    pub upstream: Upstream,
    pub upstream_position: Option<Position>,
    pub peers: Option<BTreeMap<String, Peer>>,
}

/// The contents of the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Data {
    #[default]
    Absent,
    /// The server last ran as a primary, and may have commits that no other has.
    Primary,
    Replica,
    /// A rewind was interrupted.
    Damaged,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Server {
    Stopped(Hold),
    /// The server is recovering or loading its data. `is_replaying` is set if its position can be seen from outside.
    Starting {
        is_replaying: bool,
    },
    /// There is a process, but no answer.
    #[default]
    Unresponsive,
    /// The server rejects xbeat's login or query. It may well serve its clients.
    Refusing,
    Primary(PrimaryState),
    Replica(ReplicaState),
}

/// An external reason, such as an operator or a package upgrade, not to start a stopped server yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    None,
    /// Its unit is stopping or starting. Another start would cancel that.
    Changing,
    /// It was stopped on purpose a moment ago, and may be started again.
    Expected,
}

/// A known cause for which a server rejects writes, or would as a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteBlock {
    DiskFull,
    Setting,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryState {
    /// Changes with each start and each crash recovery.
    pub run: String,
    pub is_read_only: bool,
    /// The end of the log, in the unit of [`Connection`]'s positions.
    pub position: u64,
    /// The same with its branch, or with two if that is ambiguous. A server that has these has all data.
    pub tip: Position,
    /// The synchronous standbys, according to the settings in force.
    pub standbys: BTreeSet<String>,
    /// Cleared while the process that makes commits wait is too busy to read new settings.
    pub reads_settings: bool,
    pub connections: Vec<Connection>,
    /// The resource that commits are waiting for, with a number that changes when the oldest of them
    /// completes.
    pub waiting: Option<(Wait, u64)>,
    /// The widest lock for which a session that wants to write is waiting.
    pub awaited_lock: Option<Lock>,
    pub readiness: Readiness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    /// Writers of other rows are not affected.
    Row,
    /// It covers a table, or the whole server.
    Table,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    Disk,
    Standby,
}

/// An estimate of the downtime if a switchover began now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Readiness {
    #[default]
    Ready,
    /// The primary has work that it can do in advance, such as a checkpoint.
    Unprepared,
    /// The switchover would last as long as something else: the replica's backlog, or a running statement.
    Busy,
}

/// A replication connection, as the primary describes it. `None` stands for a position that it does not report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connection {
    /// The name by which commits wait for this connection. Any client can choose that of a node.
    pub name: String,
    /// Changes when the client reconnects.
    pub id: String,
    pub is_streaming: bool,
    pub sent: Option<u64>,
    pub flushed: Option<u64>,
    pub replayed: Option<u64>,
    /// The bytes of log that the client has not received. It is needed only with `max_lag`.
    pub lag: Option<u64>,
}

impl Connection {
    /// Returns whether the primary treats this connection as `node`'s. Servers compare names
    /// case-insensitively.
    pub fn is_named(&self, node: &str) -> bool {
        self.name.eq_ignore_ascii_case(node)
    }

    /// Returns how much of the primary's log the client has on disk, if it is a replica.
    pub fn position(&self) -> Option<u64> {
        // A base backup replays nothing, whatever its name.
        let is_replica = self.is_streaming && self.replayed.is_some();
        // A client that has more than was sent to it has another history.
        let has_same_history = self.sent >= self.flushed;
        self.flushed.filter(|_| is_replica && has_same_history)
    }

    /// Returns whether the client confirms commits without being a replica, as `pg_receivewal` does.
    pub fn is_archive(&self) -> bool {
        self.is_streaming && self.flushed.is_some() && self.replayed.is_none()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaState {
    /// Changes with each start.
    pub run: String,
    /// Set while data from the primary really arrive.
    pub is_streaming: bool,
    /// Set while the server is configured to follow a primary, and has nothing else to apply.
    pub awaits_data: bool,
    pub replayed: u64,
    /// Set if a promotion would first have to apply more than a fraction of a second's work.
    pub has_backlog: bool,
    /// Cleared if something must be fixed or finished before a promotion, which may fail.
    pub is_promotable: bool,
    /// For an in-memory server.
    pub dataset: Dataset,
}

/// The holder's server, as observed from a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Upstream {
    /// It does not answer, is not a primary, or is not managed by xbeat yet.
    #[default]
    Unknown,
    /// It answers no query from this node, but might still admit a replica.
    Refusing,
    /// `is_checkpointed` is false from a promotion until the first checkpoint, which a rewind needs.
    Primary { history: History, is_checkpointed: bool },
}

/// The relation of the local data to the primary's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// The primary was shown to have all of them.
    Contained,
    /// The primary has all of their commits, but they have begun a branch of their own, as by a promotion by hand.
    Forked,
    /// No difference is known.
    Shared,
    /// They have commits that the present primary never had.
    Diverged,
    /// The primary no longer has the log that continues them, or the replica cannot apply it.
    Broken,
    /// They have commits that the primary itself has lost, as after a restore. Only an operator knows which data count.
    Ahead,
    /// They are another database.
    Foreign,
}

impl History {
    /// Returns whether a replica may continue from these data.
    pub(super) const fn can_continue(self) -> bool {
        matches!(self, Self::Contained | Self::Shared)
    }
}

/// The replication state of an in-memory server's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dataset {
    /// The replication ID. Offsets of one ID count the same stream of writes.
    pub id: String,
    /// The ID from before the last promotion in this history, if it is known.
    pub previous_id: String,
    pub offset: u64,
    pub has_keys: bool,
    /// Set if the data were loaded from an append-only file. That restores all writes, but neither ID nor offset.
    pub is_from_log: bool,
    /// In seconds.
    pub uptime: u64,
    /// Set if the server has been connected to a primary since its start.
    pub has_followed: bool,
    /// The Unix time of the snapshot on disk, in seconds.
    pub saved_at: Option<u64>,
}

/// The in-memory server of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// It is stopped, is loading its data, or does not answer.
    Unreachable,
    Refusing,
    /// `is_member` is false unless it replicates a node of the group, or waits to. Its offset may then count other writes.
    Answers {
        dataset: Dataset,
        is_member: bool,
    },
}

/// Results of the health probes, which run concurrently with the observations. Each time is the start of the
/// first attempt since the last success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Probes {
    /// A small write with `fsync`, on each disk that a commit needs.
    pub disk_since: Option<Instant>,
    /// A new connection with a login.
    pub login_since: Option<Instant>,
    /// Set if the server has answered the last login with a refusal.
    pub is_refused: bool,
    /// The time of the last successful login.
    pub logged_in_at: Instant,
}

/// The result of an action. Actions are idempotent, and are repeated until their effect is observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    Pending,
}

/// The reason why an action or an observation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// No answer. A retry may work.
    Unreachable,
    /// The server denies access.
    Refused,
    /// The server or its tools have found that the data are damaged, or cannot be applied or rewound.
    Corrupt,
    /// No retry will work until a setting or a file is fixed.
    NeedsOperator,
    Other,
}

impl Observation {
    pub(super) const fn primary(&self) -> Option<&PrimaryState> {
        if let Server::Primary(primary) = &self.server {
            Some(primary)
        } else {
            None
        }
    }

    pub(super) const fn replica(&self) -> Option<&ReplicaState> {
        if let Server::Replica(replica) = &self.server {
            Some(replica)
        } else {
            None
        }
    }

    pub fn is_streaming(&self) -> bool {
        self.replica().is_some_and(|replica| replica.is_streaming)
    }

    /// Returns the run of a server that answers.
    pub(super) fn run(&self) -> Option<&String> {
        self.primary()
            .map(|primary| &primary.run)
            .or(self.replica().map(|replica| &replica.run))
    }

    pub(super) const fn history(&self) -> Option<History> {
        if let Upstream::Primary { history, .. } = self.upstream {
            Some(history)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_with_the_history_of_its_primary_has_a_position() {
        #[rustfmt::skip]
        let table = [
            ("a replica",                true,  Some(9), Some(8),  Some(7),  Some(8)),
            ("a base backup",            true,  Some(9), Some(9),  None,     None),
            ("a diverged primary",       true,  Some(9), Some(12), Some(12), None),
            ("no feedback yet",          true,  Some(9), None,     None,     None),
            ("nothing sent",             true,  None,    Some(8),  Some(8),  None),
            ("a replica that connects",  false, Some(9), Some(8),  Some(8),  None),
        ];
        for (case, is_streaming, sent, flushed, replayed, expected) in table {
            let connection = Connection {
                is_streaming,
                sent,
                flushed,
                replayed,
                ..Connection::default()
            };
            assert_eq!(connection.position(), expected, "{case}");
        }
    }
}
