//! Defines the `Engine` trait, which each supported database implements.
//!
//! An engine observes its server and executes actions; the controller in `agent_core::replication` makes all
//! decisions. Every action is idempotent, may be cancelled at any `await`, and is repeated until an
//! observation shows its effect.
//!
//! `Capabilities` describes the intended differences between engines. `cargo xtask layers` checks that no
//! engine refers to the controller's state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use agent_api::executor::protocol::Lag;
use agent_api::problem::{DatabaseCause, Problem};
use agent_config::services::ServiceKind;
use agent_core::replication::{
    Capabilities, ErrorKind, Observation, Peer, PersistentState, Position, Progress, Role, Shutdown, Upstream,
};
use thiserror::Error;

use super::host::Host;
use super::items::Query;
use super::owner::Owner;
use crate::sequence::Outcome;

/// A long-running operation that proceeds concurrently with the observations.
pub(super) type Job = Pin<Box<dyn Future<Output = Result<(), EngineError>>>>;
pub(super) type ActionResult = Result<Progress, EngineError>;

/// An engine failure. The text is for the operator; decisions depend only on the variant.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(super) enum EngineError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Corrupt(String),
    #[error("{0}")]
    NeedsOperator(String),
    #[error("{0}")]
    Other(String),
}

impl EngineError {
    pub(super) const fn kind(&self) -> ErrorKind {
        match self {
            Self::Unreachable(_) => ErrorKind::Unreachable,
            Self::Refused(_) => ErrorKind::Refused,
            Self::Corrupt(_) => ErrorKind::Corrupt,
            Self::NeedsOperator(_) => ErrorKind::NeedsOperator,
            Self::Other(_) => ErrorKind::Other,
        }
    }

    pub(super) fn to_reason(&self) -> Reason {
        let cause = match self {
            Self::Refused(_) => DatabaseCause::LocalAccessDenied,
            Self::Corrupt(_) => DatabaseCause::DataDamaged,
            Self::NeedsOperator(_) => DatabaseCause::Misconfigured,
            Self::Unreachable(_) | Self::Other(_) => DatabaseCause::OperationFailed,
        };
        Reason::new(cause, self.to_string())
    }

    pub(super) fn map_text(mut self, change: impl FnOnce(&str) -> String) -> Self {
        let (Self::Unreachable(text)
        | Self::Refused(text)
        | Self::Corrupt(text)
        | Self::NeedsOperator(text)
        | Self::Other(text)) = &mut self;
        *text = change(text);
        self
    }

    pub(super) fn no_session() -> Self {
        Self::Unreachable("its server does not respond".to_owned())
    }
}

impl From<io::Error> for EngineError {
    fn from(error: io::Error) -> Self {
        Self::Other(error.to_string())
    }
}

/// The reason why a server is not in its role, or does not accept writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reason {
    pub(super) cause: DatabaseCause,
    /// The details and the remedy, for the operator.
    pub(super) text: String,
}

impl Reason {
    pub(super) fn new(cause: DatabaseCause, text: impl Into<String>) -> Self {
        Self { cause, text: text.into() }
    }
}

/// The configuration and cluster state for one observation.
#[derive(Clone, Debug)]
pub(super) struct Context<S> {
    pub(super) settings: S,
    /// The name of this node. Empty until an agent has connected, as is `group`.
    pub(super) node: String,
    pub(super) group: String,
    /// The cluster key file. `None` until an agent has connected.
    pub(super) key_file: Option<PathBuf>,
    /// The other nodes that run a server of this database.
    pub(super) peers: BTreeSet<String>,
    /// Those of them that are not known to be dead.
    pub(super) live_peers: BTreeSet<String>,
    /// The node that a replica is expected to stream from.
    pub(super) expected_upstream: Option<String>,
    /// The role to assume if the server cannot be queried.
    pub(super) assumed_role: Option<Role>,
    /// False in maintenance mode and before the first command. xbeat then neither starts the server nor edits
    /// its configuration.
    pub(super) is_managed: bool,
    pub(super) in_maintenance: bool,
    /// The last position of any primary that the voters remember.
    pub(super) watermark: Position,
    /// The current polling interval.
    pub(super) interval: Duration,
}

/// Details of a server that are shown to the operator, or that the runner needs to monitor it.
#[derive(Clone, Debug, Default)]
pub(super) struct Description {
    /// The path that identifies the server in log messages.
    pub(super) name: PathBuf,
    pub(super) unit: Option<String>,
    /// Set if the unit must not be started manually, because the server would come up in the wrong role.
    pub(super) is_unsafe_to_start: bool,
    /// The reason why the server is not running.
    pub(super) exit: Option<Outcome>,
    /// The directories that a commit writes to, and their owner.
    pub(super) disks: Option<(Owner, Vec<PathBuf>)>,
    /// The problem that keeps the server from assuming its role, with the remedy.
    pub(super) problem: Option<Reason>,
    /// A lower-priority problem, shown only if there is no other.
    pub(super) hint: Option<Reason>,
    /// The explanation for a slow promotion.
    pub(super) backlog: Option<String>,
    pub(super) warnings: Vec<Problem>,
    /// On a primary, the lag of each replica. On a replica, `lag` is its own.
    pub(super) replica_lags: BTreeMap<String, Lag>,
    pub(super) lag: Lag,
    /// On a disconnected replica, the age of its latest commit.
    pub(super) last_commit_age: Option<Duration>,
    /// The received and total bytes during a full resync that the server performs itself.
    pub(super) transfer: Option<(u64, u64)>,
    /// True if the effective settings make commits wait for a synchronous standby. `None` if unknown.
    pub(super) is_synchronous: Option<bool>,
    /// Set if the user's settings make all commits asynchronous, regardless of the configured standbys.
    pub(super) ignores_standbys: bool,
    /// The operator command that makes a read-only primary writable.
    pub(super) make_writable_command: String,
    /// What an operator does about blocked writers.
    pub(super) unblock_remedy: &'static str,
    /// Describes the data up to a position.
    pub(super) format_position: Option<fn(&Position) -> String>,
}

/// The database-specific operations that the runner calls on behalf of the controller.
pub(super) trait Engine {
    type Settings: Clone;
    /// The engine's full result of one observation, which is passed to the actions that follow it.
    type Snapshot;

    const CAPABILITIES: Capabilities;

    fn new(host: Rc<Host>) -> Self;
    fn settings(kind: &ServiceKind) -> Option<&Self::Settings>;

    /// Observes the local server and its files. An error means that they could not even be located or read.
    async fn observe(
        &mut self,
        context: Context<Self::Settings>,
    ) -> Result<(Self::Snapshot, Observation), EngineError>;
    /// Compares the local data with the primary on `node`.
    async fn observe_upstream(&mut self, snapshot: &mut Self::Snapshot, node: &str) -> Upstream;
    /// Observes the server on `node`. Called only for in-memory databases (`is_volatile`).
    async fn observe_peer(&self, _snapshot: &Self::Snapshot, _node: &str) -> Peer {
        Peer::Unreachable
    }
    /// Returns the position of the primary that was just compared.
    fn upstream_position(&self, _snapshot: &Self::Snapshot) -> Option<Position> {
        None
    }
    fn describe(&self, snapshot: &Self::Snapshot) -> Description;
    /// Returns a job that opens a new session and closes it again.
    fn probe_login(&self, snapshot: &Self::Snapshot) -> Job;
    /// Returns the query for what a promotion needs, and replication does not carry.
    fn query_items(&self, snapshot: &Self::Snapshot) -> Query;
    /// Waits until the server exits or xbeat's session with it is closed, or another event makes the next observation urgent.
    async fn ended(&mut self);

    /// Writes the persistent state to disk.
    async fn store(&mut self, snapshot: &Self::Snapshot, state: &PersistentState) -> Result<(), EngineError>;
    fn start(
        &mut self,
        snapshot: &Self::Snapshot,
        role: Role,
        upstream: Option<&str>,
        state: &PersistentState,
    ) -> Job;
    /// Configures a replica to replicate from `upstream`.
    async fn follow(
        &mut self,
        snapshot: &Self::Snapshot,
        upstream: Option<&str>,
        may_restart: bool,
        state: &PersistentState,
    ) -> ActionResult;
    async fn prepare_promotion(&mut self, snapshot: &Self::Snapshot) -> ActionResult;
    async fn promote(&mut self, snapshot: &Self::Snapshot, state: &PersistentState) -> ActionResult;
    /// Maintains a primary: applies the synchronous standbys of `state`, and closes the replication
    /// connections in `disconnect`.
    async fn lead(
        &mut self,
        snapshot: &Self::Snapshot,
        disconnect: &[String],
        is_switchover_pending: bool,
        state: &PersistentState,
    ) -> ActionResult;
    /// Makes the primary read-only. An engine that cannot do so relies on the gate, which is closed before a
    /// demotion.
    async fn stop_writes(&mut self, _snapshot: &Self::Snapshot) -> ActionResult {
        Ok(Progress::Done)
    }
    async fn resume_writes(&mut self, _snapshot: &Self::Snapshot, _state: &PersistentState) -> ActionResult {
        Ok(Progress::Done)
    }
    async fn demote(&mut self, snapshot: &Self::Snapshot, shutdown: Shutdown) -> ActionResult;
    /// Stops a replica cleanly, so that it is started again. Not called if the server resyncs itself.
    async fn stop(&mut self, _snapshot: &Self::Snapshot) -> Result<(), EngineError> {
        Ok(())
    }
    async fn kill(&mut self, snapshot: &Self::Snapshot);
    /// Runs low-priority work after `follow` or `lead`. Cancelled when the desired state changes.
    async fn run_housekeeping(&mut self, _snapshot: &Self::Snapshot) {}

    /// Returns a job that rewinds a diverged server. This method and the next three are not called if the
    /// server resyncs itself.
    fn rewind(&mut self, _snapshot: &Self::Snapshot, _state: &PersistentState) -> Job {
        unsupported()
    }
    fn clone_upstream(&mut self, _snapshot: &Self::Snapshot, _state: &PersistentState) -> Job {
        unsupported()
    }
    fn install_clone(&mut self, _snapshot: &Self::Snapshot, _state: &PersistentState) -> Job {
        unsupported()
    }
    /// Returns the copied and the total bytes of a clone. The total is 0 while it is unknown.
    async fn clone_progress(&self, _snapshot: &Self::Snapshot) -> (u64, u64) {
        (0, 0)
    }
}

pub(super) fn failed_job(error: EngineError) -> Job {
    Box::pin(std::future::ready(Err(error)))
}

fn unsupported() -> Job {
    failed_job(EngineError::NeedsOperator("this server performs its own resync".to_owned()))
}
