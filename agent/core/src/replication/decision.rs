//! Defines the replication controller's output: an action for the database engine, and a report for the
//! agent.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::observation::{ErrorKind, Lock, Role};
use super::state::SyncSet;
use super::watermark::{Position, Watermark};

/// Polling interval of a server in a steady state.
pub(super) const POLL_STEADY: Duration = Duration::from_secs(1);
/// Polling interval of a server that is changing.
pub(super) const POLL_CHANGING: Duration = Duration::from_millis(100);
/// Polling interval while clients wait.
pub(super) const POLL_URGENT: Duration = Duration::from_millis(5);

/// An operation for the engine to execute. `Start`, `Rewind`, `Clone` and `Install` are *jobs*: they run in
/// the background, one at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Wait,
    Start {
        role: Role,
        upstream: Option<String>,
    },
    /// Replicate from `upstream`, or stop replicating if that is `None`. `may_restart` allows a restart that
    /// fixes the replica's settings.
    Follow {
        upstream: Option<String>,
        may_restart: bool,
    },
    /// Do the reversible steps before a promotion, such as applying the relay log.
    PreparePromotion,
    Promote,
    /// Apply the list of synchronous standbys, close the connections with the IDs `disconnect`, and do a
    /// primary's housekeeping.
    Lead {
        disconnect: Vec<String>,
        is_switchover_pending: bool,
    },
    StopWrites,
    ResumeWrites,
    /// Make sure that the server takes no more writes, now and after a restart.
    Demote(Shutdown),
    /// Send SIGKILL to the server's processes, without waiting for them or for a disk.
    Kill,
    /// Stop a replica cleanly. Its next start is an action of its own.
    Restart,
    /// Roll back the commits that the primary on `from` never received.
    Rewind {
        from: String,
    },
    /// Copy the primary's data into a new directory next to the old one.
    Clone {
        from: String,
    },
    /// Replace the old data by the finished clone.
    Install,
    AbortResync,
}

impl Action {
    /// Returns whether the action is safe only once the persistent state is on disk.
    pub const fn needs_stored_state(&self) -> bool {
        matches!(
            self,
            Self::Start { .. } | Self::Promote | Self::Lead { .. } | Self::ResumeWrites
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// The replicas get the rest of the log.
    Orderly,
    /// No replica is listening, so the server must not wait for one.
    Immediate,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub action: Action,
    /// Set if the persistent state must be stored before the action.
    pub must_store: bool,
    /// Time until the next observation, unless the desired state changes or the server ends.
    pub interval: Duration,
}

impl Decision {
    pub(super) const fn new(action: Action, interval: Duration) -> Self {
        Self {
            action,
            must_store: false,
            interval,
        }
    }

    pub(super) const fn wait(interval: Duration) -> Self {
        Self::new(Action::Wait, interval)
    }
}

/// The server's state as a service of its group. The gate is open only in the `Primary` state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// The server is, or may soon be, a primary, but clients must not reach it yet.
    #[default]
    Starting,
    Primary,
    /// A primary that has not answered for the stall timeout, and that no other node has replaced.
    Hung,
    /// The server runs, and accepts no writes for the group.
    Standby,
    Stopped,
}

/// The reason why commits do not complete, or would not after a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// A write to one of the server's disks hangs or fails.
    Disk,
    Unresponsive,
    /// Existing sessions work, but a new one gets no answer.
    Login,
    /// Commits wait for the server's log, although its disk works.
    Log,
    Standby,
}

impl Stall {
    /// Returns whether the fault is on this node, so that an orderly shutdown would hang, too.
    pub const fn is_local(self) -> bool {
        match self {
            Self::Disk | Self::Unresponsive | Self::Login | Self::Log => true,
            Self::Standby => false,
        }
    }
}

/// A condition that keeps the server from its role, for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The primary refuses new connections.
    LoginRefused,
    /// Writers wait for a lock, and no transaction commits.
    WritersLocked(Lock),
    /// An operator has made the primary read-only. xbeat leaves it so.
    ReadOnly,
    /// A client that is not a replica uses the name of these nodes.
    NameTaken(Vec<String>),
    /// The primary has recovered commits that these standbys have not confirmed.
    Unconfirmed(Vec<String>),
    /// The sync set is not on the disks of a majority.
    NoMajority,
    /// A promotion has been requested, and has not finished.
    PromotionSlow,
    /// A restarted in-memory server cannot be compared with the server on the named node.
    PeerUnreachable(String),
    /// The named node has newer data than the restarted in-memory server.
    PeerNewer(String),
    /// A rewind waits for the first checkpoint on the named node.
    NoCheckpoint(String),
    /// The replica receives nothing from a live primary, and nothing shows that its data are the cause.
    Starved,
    /// The node may have commits that its primary lacks, and only the operator may discard.
    Ahead,
    /// The data end at this position, before a watermark that this node needs.
    Reverted(Position),
    /// The replica cannot replicate even after fresh clones, so its data are not the cause.
    ClonesExhausted,
}

/// The reason why an attempt has not produced a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    NoData,
    Resyncing,
    PeerNewer(String),
    /// The data lack the acknowledged watermark, or more than `max_lag`.
    Reverted,
    /// The operator has chosen the data of the named node.
    PeerChosen(String),
    /// The last error of the engine.
    Engine(ErrorKind),
}

impl Failure {
    /// Returns whether another attempt on this node would fail in the same way.
    pub const fn is_permanent(&self) -> bool {
        match self {
            Self::NoData
            | Self::Resyncing
            | Self::PeerNewer(_)
            | Self::Reverted
            | Self::PeerChosen(_)
            | Self::Engine(ErrorKind::Corrupt | ErrorKind::NeedsOperator) => true,
            Self::Engine(ErrorKind::Unreachable | ErrorKind::Refused | ErrorKind::Other) => false,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub service: Service,
    pub sync_set: SyncSet,
    /// The replicas that are connected to this primary.
    pub replicas: BTreeSet<String>,
    pub stall: Option<Stall>,
    pub notice: Option<Notice>,
    /// The last attempt that has failed.
    pub failure: Option<(u64, Failure)>,
    /// Set if any other node that is in sync should be preferred.
    pub is_last_resort: bool,
    /// Set while a switchover should wait.
    pub must_prepare: bool,
    /// Set if the sync set names nodes that have newer data than this one.
    pub is_outdated: bool,
    /// Set if earlier failures do not count, because no other node can have newer data.
    pub ignores_failures: bool,
    /// The watermark that this node proposes.
    pub watermark: Option<Watermark>,
    /// Set once a server that was refused for its data is streaming again, or would no longer be refused.
    pub has_caught_up: bool,
    /// Set if the server's processes should get SIGCONT, since a process stopped by a signal looks like a
    /// hang.
    pub needs_sigcont: bool,
}
