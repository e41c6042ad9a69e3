//! Defines what the `clients` thread publishes about drains.

use std::collections::BTreeMap;

use agent_common::NodeId;
use agent_core::Instant;
use agent_core::drain::DrainOutcome;

/// The state of a drain of this node, or of one that it has agreed to forward for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainProgress {
    pub node: NodeId,
    /// The connections that are left, or were at the end.
    pub connections: u32,
    /// The deadline, or with an outcome the actual end.
    pub until: Instant,
    pub outcome: Option<DrainOutcome>,
}

/// A group's drains, for the control thread.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainView {
    /// The running drain, or else the last one.
    pub latest: Option<DrainProgress>,
    /// The number of this node's own drains.
    pub totals: BTreeMap<DrainOutcome, u64>,
}
