//! What the controller puts out: an action for the engine, and a report for the agent.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::observation::{ErrorKind, Role};
use super::state::SyncSet;

/// Polling interval of a server in a steady state.
pub(super) const STEADY: Duration = Duration::from_secs(1);
/// Polling interval of a server that is changing.
pub(super) const CHANGING: Duration = Duration::from_millis(100);
/// Polling interval while clients wait.
pub(super) const URGENT: Duration = Duration::from_millis(5);

/// A verb of the engine. `Start`, `Rewind`, `Clone` and `Install` are *jobs*: they run beside the observations, one at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Wait,
    Start {
        role: Role,
        upstream: Option<String>,
    },
    /// Replicate from `upstream`, or from nobody. `may_restart` allows a restart that fixes the replica's settings.
    Follow {
        upstream: Option<String>,
        may_restart: bool,
    },
    /// Do everything before a promotion that can be undone, such as applying the relay log.
    PreparePromotion,
    Promote,
    /// Put the synchronous standbys into force, close the connections with the IDs `disconnect`, and do a primary's chores.
    Lead {
        disconnect: Vec<String>,
        is_departing: bool,
    },
    StopWrites,
    ResumeWrites,
    /// Make sure that the server takes no more writes, now and after a restart.
    Demote(Shutdown),
    /// Send SIGKILL to the server's processes. This must wait neither for them nor for a disk.
    Kill,
    /// Undo the commits that the primary on `from` never had.
    Rewind {
        from: String,
    },
    /// Copy the primary's data into a directory beside the old ones.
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

/// The server as a service of its group. The gate is open only while it is `Primary`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// It is, or may soon be, a primary, but clients must not reach it yet.
    #[default]
    Starting,
    Primary,
    /// A primary that has not answered for the stall timeout, and that no other node has replaced.
    Hung,
    /// It runs, and takes no writes for the group.
    Standby,
    Stopped,
}

/// Why commits do not complete, or would not after a promotion.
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

/// What keeps the server from its role, as far as the controller knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The primary refuses new connections.
    LoginRefused,
    /// An operator has made the primary read-only. xbeat leaves it so.
    ReadOnly,
    /// A client that is no replica has the name of these nodes.
    NameTaken(Vec<String>),
    /// The primary has recovered commits that these standbys have not confirmed.
    Unconfirmed(Vec<String>),
    /// The sync set is not on the disks of a majority.
    NoMajority,
    /// A promotion has been ordered, and has not finished.
    PromotionSlow,
    /// A restarted in-memory server cannot be compared with that of this node.
    PeerSilent(String),
    /// This node has newer data than the restarted in-memory server.
    PeerNewer(String),
    /// A rewind waits for the first checkpoint on this node.
    NoCheckpoint(String),
    /// The replica has commits that its primary has lost.
    Ahead,
    /// The replica follows with no fresh clone either, so its data are not the cause.
    ClonesExhausted,
}

/// Why an attempt has not produced a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    NoData,
    Resyncing,
    PeerNewer(String),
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
    pub followers: BTreeSet<String>,
    pub stall: Option<Stall>,
    pub notice: Option<Notice>,
    /// The last attempt that has failed.
    pub failure: Option<(u64, Failure)>,
    /// Set if any other node that is in sync should be preferred.
    pub comes_last: bool,
    /// Set while a switchover should wait.
    pub must_prepare: bool,
    /// Set if the sync set names nodes that have newer data than this one.
    pub is_outdated: bool,
    /// Set if earlier failures do not count, because no other node can have newer data.
    pub is_excused: bool,
    /// Set once a server streams again that was refused for its data.
    pub has_caught_up: bool,
    /// Set if the server's processes should get SIGCONT: one that a signal has stopped looks like a hang.
    pub must_wake: bool,
}
