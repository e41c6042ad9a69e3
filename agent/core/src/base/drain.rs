//! Defines the interface of a drain, in which this node finishes its connections after a switchover. The state
//! machine is in `lease/drain.rs`.

use core::time::Duration;

use agent_common::NodeSet;
use serde::{Deserialize, Serialize};

use super::time::Instant;

/// The longest time for which a switchover waits until its successors can forward.
pub const ARM_TIMEOUT: Duration = Duration::from_secs(1);

/// The identity of one drain among those of its node: the time at which the arming began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainState {
    Idle,
    /// This node still holds the lease, and asks its successors to forward.
    Arming {
        id: DrainId,
    },
    Draining {
        id: DrainId,
        until: Instant,
    },
    /// The drain has failed. Packets pass a moment longer, so that this node's resets reach the clients.
    Resetting {
        id: DrainId,
        until: Instant,
        outcome: DrainOutcome,
    },
    Ended {
        id: DrainId,
        outcome: DrainOutcome,
    },
}

impl DrainState {
    /// Returns the time until which the closed gate passes IP packets.
    pub const fn passes_until(self) -> Option<Instant> {
        match self {
            Self::Draining { until, .. } | Self::Resetting { until, .. } => Some(until),
            Self::Idle | Self::Arming { .. } | Self::Ended { .. } => None,
        }
    }
}

/// The reason why a drain ended, or did not begin. Peers receive its position, so variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DrainOutcome {
    /// No connection is left.
    Finished,
    /// The draining node holds the group again, and keeps its connections.
    Returned,
    Deadline,
    /// The operator ended it.
    Cancelled,
    /// The successor has not agreed to forward.
    Refused,
    /// The successor's path probes do not arrive.
    Blocked,
    /// The group has moved on to a third node.
    Moved,
    NoHolder,
    /// The gate is not in the kernel.
    NoGate,
    /// The draining node has died, or lost its state.
    Lost,
}

/// The observations that a drain depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainReport {
    pub id: DrainId,
    /// The nodes that have agreed to forward, and whose path probes arrive.
    pub armed: NodeSet,
    pub refused: NodeSet,
    /// The nodes that have agreed, but whose probes do not arrive.
    pub blocked: NodeSet,
    /// True if it is known that no connection is left.
    pub is_empty: bool,
    /// True if packets have stopped arriving. Until then, a router may still send new clients here.
    pub is_quiet: bool,
}

/// A drain that the next process continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverDrain {
    pub id: DrainId,
    pub until: Instant,
}
