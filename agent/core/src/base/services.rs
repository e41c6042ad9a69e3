//! Defines the commands and reports that the core exchanges with the executor. The core treats a group's
//! services as one unit: only the executor knows the individual services, their start order, and when to
//! restart them in place.

use agent_common::NodeSet;
use serde::{Deserialize, Serialize};

use super::time::Instant;

/// The command that the core gives the executor for a group's services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServicesCommand {
    Run,
    Stop,
    /// Stop immediately, without a clean shutdown: another node has claimed the group, and will soon fence
    /// this one.
    Kill,
    /// Leave the services unmanaged: the cluster is in maintenance, or no command has been given yet.
    #[default]
    #[serde(rename = "leave")]
    Unmanage,
}

/// The state of a group's services, as the executor reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServicesState {
    /// The executor has not reported yet, or does not answer.
    #[default]
    Unknown,
    /// Every service was stopped successfully.
    #[serde(rename = "atrest")]
    Stopped,
    Starting,
    /// Every service runs.
    Running,
    Stopping,
    /// The services failed too often, and stay stopped until the backoff has passed.
    Failed,
    /// A service cannot be stopped: it might still run.
    Stuck,
}

/// The class of a group's services, by what happens if two nodes run them at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServicesKind {
    /// The group has only VIPs.
    #[default]
    None,
    /// Two instances do no harm, as with a web server.
    Ordinary,
    /// Each node has its own copy of the data and replicates from the holder, as with a database. Two
    /// primaries corrupt nothing, but the writes of one may be lost.
    Replicated,
    /// Two instances cause damage, as two writers on one disk do. They never run on two nodes at once.
    Exclusive,
}

impl ServicesKind {
    /// Returns whether there are services, and they may safely run on two nodes at once.
    pub(crate) const fn may_run_concurrently(self) -> bool {
        match self {
            Self::Ordinary | Self::Replicated => true,
            Self::None | Self::Exclusive => false,
        }
    }
}

/// The state of a group's services on this node, as far as the core can be certain of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalServicesState {
    /// Cleanly stopped: none of the services can be running.
    #[serde(rename = "at_rest")]
    Stopped,
    /// A stop was requested, but some services may still run.
    #[default]
    #[serde(rename = "may_run")]
    MightRun,
    /// A start was requested, but not all services run yet.
    Started,
    /// All services run.
    Up,
}

impl LocalServicesState {
    /// Returns whether the last decision was to start the services.
    pub(crate) const fn is_wanted(self) -> bool {
        match self {
            Self::Stopped | Self::MightRun => false,
            Self::Started | Self::Up => true,
        }
    }
}

/// The failing checks with `mode = "prefer"` of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedChecks {
    /// The sum of their weights.
    pub weight: u16,
    /// True if each weighs less than a check that passes, so that clients are presumably served.
    pub are_minor: bool,
}

/// The total weights of the checks with `mode = "prefer"` that may be about to change their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsettledChecks {
    /// Those that are on their way to `fall`, or have no state yet.
    pub falling: u16,
    /// Those that have failed, and are on their way to `rise`.
    pub rising: u16,
}

impl UnsettledChecks {
    pub const NONE: Self = Self {
        falling: 0,
        rising: 0,
    };
    /// Any check may change.
    pub const UNKNOWN: Self = Self {
        falling: u16::MAX,
        rising: u16::MAX,
    };

    pub const fn is_none(&self) -> bool {
        self.falling == 0 && self.rising == 0
    }
}

/// The executor's report on a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServicesReport {
    /// The number of the latest command that the executor has received, or 0.
    pub number: u32,
    pub state: ServicesState,
    /// True if this node should serve the group only as a last resort: its services failed too often, or a
    /// health check fails.
    pub is_last_resort: bool,
    /// True if the only reason for `is_last_resort` is a failure from before the latest command to run.
    pub has_only_failed_before: bool,
    /// The failing checks, if they are the only reason for `is_last_resort`.
    pub failed_checks: Option<FailedChecks>,
    pub unsettled_checks: UnsettledChecks,
    /// True if the services would be cleanly stopped, except for a process or mount that xbeat did not start.
    pub is_used_externally: bool,
    /// The time until which the required health checks allow this node to serve. [`Instant::NEVER`] if there
    /// are none.
    pub healthy_until: Instant,
    /// The time since which clients get no response, according to the services and their checks. `None` while
    /// they respond.
    pub unresponsive_since: Option<Instant>,
    /// The version of `in_sync_replicas`, which is unique even across executor restarts. If the services run
    /// as commanded, 0 means that all nodes are in sync. In any other state, 0 means unknown.
    pub sync_set_version: u32,
    /// The other nodes that have every acknowledged write. Only they may take over.
    pub in_sync_replicas: NodeSet,
    /// True if the services have work that would delay their stop, and should do it before a switchover while
    /// they still serve.
    pub must_prepare: bool,
    /// True if the services found newer data on the in-sync replicas, and therefore do not start here.
    pub is_outdated: bool,
}

impl Default for ServicesReport {
    fn default() -> Self {
        Self {
            number: 0,
            state: ServicesState::Unknown,
            is_last_resort: false,
            has_only_failed_before: false,
            failed_checks: None,
            unsettled_checks: UnsettledChecks::NONE,
            is_used_externally: false,
            healthy_until: Instant::NEVER,
            unresponsive_since: None,
            sync_set_version: 0,
            in_sync_replicas: NodeSet::EMPTY,
            must_prepare: false,
            is_outdated: false,
        }
    }
}
