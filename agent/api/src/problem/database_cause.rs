//! The table of the reasons why a database is blocked or unwritable. Words never change.

/// Defines [`DatabaseCause`]. A row's doc comment is its text in `xbeat explain`.
macro_rules! causes {
    ($($(#[doc = $help:literal])+ $name:ident = $word:literal,)+) => {
        agent_common::word_enums! {
            /// The `cause` in the details of `database_blocked` and `database_unwritable`.
            pub enum DatabaseCause { $($(#[doc = $help])+ $name => $word),+ }
        }

        impl DatabaseCause {
            /// Returns the explanation, as one line of Markdown.
            pub const fn help(self) -> &'static str {
                match self { $(Self::$name => concat!($($help),+).trim_ascii_start()),+ }
            }
        }
    };
}

causes! {
    /// Disk writes hang or fail. An in-sync replica takes over after `stall_timeout`. Check the storage, and
    /// `dmesg`.
    DiskHung = "disk_hung",
    /// A disk is nearly full, or Redis cannot save. Free up space.
    DiskFull = "disk_full",
    /// Redis has reached `maxmemory`. There is no failover, since replicas have the same data.
    MemoryFull = "memory_full",
    /// The server does not answer. After `stall_timeout`, it is replaced or restarted.
    ServerUnresponsive = "server_unresponsive",
    /// New connections get no answer.
    LoginHung = "login_hung",
    /// Commits wait for the server's own log, although its disk accepts writes. An in-sync replica takes over
    /// after `stall_timeout`.
    LogStalled = "log_stalled",
    /// Commits wait until a replica acknowledges them or leaves the sync set.
    CommitsAwaitReplica = "commits_await_replica",
    /// The server refuses new clients, usually at its connection limit. There is no failover.
    ConnectionsRefused = "connections_refused",
    /// Writes are paused, or a lock blocks writers or logins. End the session that holds it. A locked row is only a warning.
    WritersLocked = "writers_locked",
    /// An operator has made the primary read-only.
    ReadOnly = "read_only",
    /// Another client acknowledges commits in a node's name, so that node is not promoted.
    ReplicaNameTaken = "replica_name_taken",
    /// After a crash recovery, clients wait until a replica has all visible commits.
    CommitsUnconfirmed = "commits_unconfirmed",
    /// A promotion waits until a majority has stored it.
    PromotionUnstored = "promotion_unstored",
    /// A replica applies its backlog before promotion. Act only if it makes no progress.
    PromotionSlow = "promotion_slow",
    /// A restarted Redis waits for a peer that may have newer data.
    PeerUncompared = "peer_uncompared",
    /// A restarted Redis stays read-only until a peer with newer data takes over.
    PeerNewer = "peer_newer",
    /// A rewind or clone waits for the new primary's first checkpoint. No action is needed.
    AwaitsCheckpoint = "awaits_checkpoint",
    /// A PostgreSQL replica needs WAL that only the archive can still have. It is cloned if the archive answers that it
    /// has not. If the archive is lost, stop the server, and move its data directory aside.
    AwaitsArchive = "awaits_archive",
    /// A replica receives nothing from a live primary, for no known reason. xbeat restarts it, at growing intervals.
    /// See the server's log.
    ReplicaStarved = "replica_starved",
    /// The copies conflict. See `xbeat explain replica_ahead`.
    DataConflict = "data_conflict",
    /// Acknowledged commits are missing. See `xbeat explain data_reverted`.
    CommitsMissing = "commits_missing",
    /// Two fresh clones did not replicate, so xbeat has stopped cloning. See the server's log.
    ClonesExhausted = "clones_exhausted",
    /// The node has no database, and no primary to clone.
    NoDatabase = "no_database",
    /// The database was never part of the group. Move it aside if it is not needed.
    ForeignData = "foreign_data",
    /// xbeat cannot query or control the local server, which may still serve clients.
    LocalAccessDenied = "local_access_denied",
    /// A firewall, password or setting blocks access to the primary, or that server is not the group's.
    PrimaryInaccessible = "primary_inaccessible",
    /// Replication has stopped. xbeat retries, and clones the primary if the error recurs.
    ReplicationError = "replication_error",
    /// An operator has paused replay, which would delay a failover.
    ReplayPaused = "replay_paused",
    /// A switchover waits up to 30 s for a long statement.
    SwitchoverDelayed = "switchover_delayed",
    /// A setting, file or missing program needs fixing.
    Misconfigured = "misconfigured",
    /// The server's data or log cannot be used. A replica is cloned from the primary.
    DataDamaged = "data_damaged",
    /// A start, promotion, rewind or clone has failed, and is retried. See the log of xbeat-executor.
    OperationFailed = "operation_failed",
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Code;

    /// `xbeat explain` takes both.
    #[test]
    fn each_word_names_one_cause_and_no_code() {
        for &cause in DatabaseCause::ALL {
            assert_eq!(DatabaseCause::from_word(cause.word()), Some(cause));
            assert_eq!(Code::from_word(cause.word()), None);
        }
    }
}
