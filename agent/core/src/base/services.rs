//! The services of a group, which the core sees as one thing that an executor starts, watches and stops. The executor alone knows
//! which services there are, in which order they start, and when to restart them in place.

use agent_common::NodeSet;

use super::time::Instant;

/// What the lease wants of a group's services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "lowercase")
)]
pub enum ServicesOrder {
    Run,
    Stop,
    /// Stop at once, without waiting for a clean end: another node has claimed the group, and will soon have this one switched off.
    Kill,
    /// Start, stop and check nothing: the cluster is in maintenance, or there is no order yet.
    #[default]
    Leave,
}

/// What a group's services do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "lowercase")
)]
pub enum ServicesState {
    /// The executor has not reported yet, or does not answer.
    #[default]
    Unknown,
    /// Every service was stopped successfully.
    AtRest,
    Starting,
    /// Every service runs.
    Running,
    Stopping,
    /// The services failed too often. They stay stopped until a pause is over.
    Failed,
    /// A service cannot be stopped: it might still run.
    Stuck,
}

/// Whether a group has services, and what happens if two nodes run them at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServicesKind {
    /// The group has only addresses.
    #[default]
    None,
    /// Two running copies do no harm. Example: a web server.
    Ordinary,
    /// Each node has data of its own and follows the node that serves. Example: a database that replicates. Two running copies do no
    /// harm, but what one of them has written may be lost.
    Replicated,
    /// Two running copies do harm, such as two writers on one disk. Two nodes never run them at once.
    Exclusive,
}

impl ServicesKind {
    /// Whether there are services, and two running copies of them do no harm.
    pub(crate) const fn are_harmless(self) -> bool {
        match self {
            Self::Ordinary | Self::Replicated => true,
            Self::None | Self::Exclusive => false,
        }
    }
}

/// What is certain about a group's services on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
pub enum ServicesHere {
    /// None of the services can run.
    AtRest,
    /// The services were ordered to stop; some may still run.
    #[default]
    #[cfg_attr(feature = "serde", serde(rename = "may_run"))]
    MightRun,
    /// The services were ordered to run; not all do yet.
    Started,
    /// All services run.
    Up,
}

impl ServicesHere {
    /// Whether this node has decided to start the services, and has not decided to stop them since.
    pub(crate) const fn is_wanted(self) -> bool {
        match self {
            Self::AtRest | Self::MightRun => false,
            Self::Started | Self::Up => true,
        }
    }
}

/// What the executor reports about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServicesReport {
    /// The newest order that the executor knows, 0 for none.
    pub number: u32,
    pub state: ServicesState,
    /// Whether this node should serve the group only if no other can: its services failed here too often, or a health check fails.
    pub comes_last: bool,
    /// Whether the state would be [`ServicesState::AtRest`] if nobody else had started or mounted something here.
    pub is_foreign: bool,
    /// Until when the health checks that must pass let this node serve. [`Instant::NEVER`] if there are none.
    pub passes_until: Instant,
    /// Since when clients get no answer, as far as the services and their checks tell. `None` while they get answers.
    pub unanswered_since: Option<Instant>,
    /// The number of the list of `successors`. Each list has its own number, also after a restart of the executor. 0 from services that
    /// run as ordered means that every node has all data, so each may take over. 0 from services in any other state means nothing.
    pub edition: u32,
    /// The other nodes that have every write that clients were promised. Only they may take over.
    pub successors: NodeSet,
    /// Whether the services must prepare for a planned move, while they still serve: they have work that would delay their stop.
    pub must_prepare: bool,
    /// Set if the services have just found newer data on their successors, and do not start here.
    pub is_outdated: bool,
}

impl Default for ServicesReport {
    fn default() -> Self {
        Self {
            number: 0,
            state: ServicesState::Unknown,
            comes_last: false,
            is_foreign: false,
            passes_until: Instant::NEVER,
            unanswered_since: None,
            edition: 0,
            successors: NodeSet::EMPTY,
            must_prepare: false,
            is_outdated: false,
        }
    }
}
