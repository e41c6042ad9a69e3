//! The table of the reasons why a database is blocked or unwritable. Words never change.

/// Defines [`DatabaseCause`]. A row's doc comment is its text in `xbeat explain`.
macro_rules! causes {
    ($($(#[doc = $help:literal])+ $name:ident = $word:literal,)+) => {
        /// The `cause` in the details of `database_blocked` and `database_unwritable`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum DatabaseCause {
            $($(#[doc = $help])+ $name),+
        }

        impl DatabaseCause {
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word),+ }
            }

            /// Returns the explanation, as one line of Markdown.
            pub const fn help(self) -> &'static str {
                match self { $(Self::$name => concat!($($help),+).trim_ascii_start()),+ }
            }
        }
    };
}

causes! {
    /// Writes to a disk of the server hang or fail. An in-sync replica takes over after `stall_timeout`. Check
    /// the storage, and `dmesg`.
    DiskHung = "disk_hung",
    /// A disk of the server has less than 16 MB free, or Redis cannot save. An in-sync replica takes over after
    /// 5 s. Free up space.
    DiskFull = "disk_full",
    /// Redis has reached `maxmemory`, and refuses writes. A replica has the same data, so there is no failover.
    MemoryFull = "memory_full",
    /// The server has a process, but does not answer. After `stall_timeout`, an in-sync replica takes over, or
    /// else the server is restarted.
    ServerUnresponsive = "server_unresponsive",
    /// New connections get no answer. After `stall_timeout`, an in-sync replica takes over, unless existing
    /// sessions still commit.
    LoginHung = "login_hung",
    /// Commits wait for the server's own log, although its disk accepts writes. An in-sync replica takes over
    /// after `stall_timeout`.
    LogStalled = "log_stalled",
    /// Commits wait for a synchronous replica. They continue once it acknowledges them, or once a majority of
    /// the agents has stored that it is out of sync.
    CommitsAwaitReplica = "commits_await_replica",
    /// The server refuses new clients, usually at its connection limit. There is no failover, since the clients
    /// would exhaust the next server too.
    ConnectionsRefused = "connections_refused",
    /// Writers or logins wait for a lock, or writes are paused. There is no failover. End the session that
    /// holds the lock.
    WritersLocked = "writers_locked",
    /// An operator has made the primary read-only, and xbeat leaves it so.
    ReadOnly = "read_only",
    /// Another replication client acknowledges commits in a node's place, so that node may lack them, and is
    /// not promoted.
    ReplicaNameTaken = "replica_name_taken",
    /// A crash recovery has exposed commits that no replica has acknowledged. Clients are kept out, since a
    /// failover would lose what they read.
    CommitsUnconfirmed = "commits_unconfirmed",
    /// A promotion waits until a majority of the agents has stored it, so that no second server is promoted
    /// from the same data.
    PromotionUnstored = "promotion_unstored",
    /// A replica applies the rest of its log before it is promoted. Clients wait meanwhile. No action is needed
    /// unless it makes no progress.
    PromotionSlow = "promotion_slow",
    /// A restarted Redis has at most its last snapshot. It waits for a peer that may have newer data, since all
    /// replicas would copy the snapshot.
    PeerUncompared = "peer_uncompared",
    /// A restarted Redis has older data than a peer, and stays read-only until that peer can take over.
    PeerNewer = "peer_newer",
    /// A rewind or clone waits for the new primary's first checkpoint. No action is needed.
    AwaitsCheckpoint = "awaits_checkpoint",
    /// The node may have commits that the primary lacks, and keeps them until you choose a copy. See `xbeat
    /// explain replica_ahead`.
    DataConflict = "data_conflict",
    /// The node lacks acknowledged commits, and does not serve. See `xbeat explain data_reverted`.
    CommitsMissing = "commits_missing",
    /// Two fresh clones did not replicate, so the data are not at fault, and xbeat has stopped cloning. The
    /// server's log has the error.
    ClonesExhausted = "clones_exhausted",
    /// The node has no database, and there is no primary to clone.
    NoDatabase = "no_database",
    /// The data directory has a database that was never part of the group. xbeat does not overwrite it: move it
    /// aside if it is not needed.
    ForeignData = "foreign_data",
    /// xbeat cannot query the local server, which may well serve its clients. It can neither verify nor change
    /// its role.
    LocalAccessDenied = "local_access_denied",
    /// The node cannot use the primary: a firewall, a password or the primary's settings keep it out, or its
    /// server is not the group's.
    PrimaryInaccessible = "primary_inaccessible",
    /// The replica has stopped receiving or applying the primary's log. xbeat retries, and clones it if the
    /// error recurs.
    ReplicationError = "replication_error",
    /// An operator has paused the replica's replay. A failover would first have to apply the backlog.
    ReplayPaused = "replay_paused",
    /// A switchover waits for a long-running statement on the primary, and is cancelled after 30 s.
    SwitchoverDelayed = "switchover_delayed",
    /// A setting, a file or a missing program keeps the server from its role. No retry helps until it is fixed.
    Misconfigured = "misconfigured",
    /// The server's data or log cannot be used. A replica is cloned from the primary.
    DataDamaged = "data_damaged",
    /// A start, promotion, rewind or clone has failed, and is retried. The log of xbeat-executor has the
    /// program's output.
    OperationFailed = "operation_failed",
}

impl DatabaseCause {
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|cause| cause.word() == word)
    }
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
