//! Defines the desired state of a database server, which the agent sends to the replication controller.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::time::Duration;

use super::watermark::Watermarks;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Goal {
    /// No command yet, or maintenance mode on the holder. A primary is still managed.
    #[default]
    Observe,
    /// An attempt starts the server at most once: the executor counts failures, and decides about the next one.
    Primary {
        attempt: u64,
    },
    /// Not primary, but about to be again, as between the two halves of a restart.
    Idle,
    Replica,
}

impl Goal {
    pub(super) const fn attempt(self) -> Option<u64> {
        if let Self::Primary { attempt } = self {
            Some(attempt)
        } else {
            None
        }
    }
}

/// The agent's view of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The node that holds the group, or held it last.
    pub holder: Option<String>,
    pub dead: BTreeSet<String>,
    /// The newest version of this node's sync set that a majority has on disk, or 0.
    pub committed: u32,
    /// False with two voters, where a majority needs the previous holder.
    pub can_commit_without_predecessor: bool,
    /// Set while a switchover waits for this node to be ready.
    pub is_switchover_pending: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredState {
    pub goal: Goal,
    pub node: String,
    /// The other nodes that have the data.
    pub peers: BTreeSet<String>,
    pub is_synchronous: bool,
    pub in_maintenance: bool,
    /// The time for which commits may stall before a failover.
    pub stall_timeout: Duration,
    /// The time for which a synchronous primary may recover from a crash before a failover.
    pub recovery_timeout: Option<Duration>,
    /// The bytes of log that an asynchronous replica may lack, and still be promoted in a failover.
    pub max_lag: Option<u64>,
    /// `None` until an agent has connected.
    pub cluster: Option<ClusterView>,
    pub watermarks: Watermarks,
}

impl DesiredState {
    /// Returns whether `other` may call for another action. A watermark that has only advanced does not.
    pub fn differs_from(&self, other: &Self) -> bool {
        self.without_positions() != other.without_positions()
    }

    fn without_positions(&self) -> Self {
        Self {
            watermarks: self.watermarks.without_positions(),
            ..self.clone()
        }
    }

    /// Returns the other node whose data the operator has chosen, until it serves.
    pub(super) fn chosen_peer(&self) -> Option<&String> {
        self.watermarks
            .newest
            .chosen()
            .filter(|node| self.peers.contains(*node))
    }

    /// Returns this node's lag in bytes, if `max_lag` forbids its promotion.
    pub fn excessive_lag(&self) -> Option<u64> {
        self.max_lag.and(self.watermarks.newest.lag(&self.node))
    }

    pub(super) fn holder(&self) -> Option<&String> {
        self.cluster.as_ref()?.holder.as_ref()
    }

    pub fn is_holder(&self) -> bool {
        self.holder() == Some(&self.node)
    }

    /// Returns whether another node holds the group.
    pub(super) fn is_taken(&self) -> bool {
        self.holder().is_some_and(|holder| *holder != self.node)
    }

    pub fn is_dead(&self, node: &str) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.dead.contains(node))
    }

    pub(super) fn committed(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.committed)
    }

    /// Returns the holder, if that is another node and alive. A primary anywhere else may lack acknowledged commits.
    pub fn upstream(&self) -> Option<&String> {
        self.holder()
            .filter(|holder| **holder != self.node && !self.is_dead(holder))
    }

    /// Returns the node from which a replica that is streaming must be receiving. In a pair that can only be the peer.
    pub fn expected_upstream(&self) -> Option<&String> {
        let only_peer = self.peers.first().filter(|_| self.peers.len() == 1);
        self.holder().filter(|holder| **holder != self.node).or(only_peer)
    }
}
