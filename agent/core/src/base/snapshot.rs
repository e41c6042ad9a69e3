//! Defines the snapshot of a node's state, for `xbeat status` and metrics. It is filled in place, so taking
//! one does not allocate.

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::ids::{MAX_LINKS, MAX_NODES};
use agent_common::{GroupId, GroupSet, Health, Maintenance, NodeId, NodeSet, Progress, VersionedSyncSet};
use serde::{Deserialize, Serialize};

use super::config::{CommonSection, PersistentNodeState};
use super::event::AddressRef;
use super::membership::Membership;
use super::peer_state::{LinkState, PeerState};
use super::reason::Reason;
use super::reboot_lock::RebootLock;
use super::time::Instant;

/// A group's state on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupState {
    #[default]
    Stopped,
    /// Some VIPs are still being added.
    Starting,
    /// All VIPs are held.
    Serving,
    /// VIPs are being drained or removed.
    Stopping,
    /// A VIP could not be added or removed.
    Failed,
}

/// The membership, for status output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VotersView {
    /// The voters, and their pending change.
    pub membership: Membership,
    /// The condition, other than time, that blocks the change or the initial membership.
    pub blocker: Option<MembershipBlocker>,
}

/// A condition that blocks a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipBlocker {
    /// The `unreachable` nodes send no heartbeats, and the `disagreeing` ones are configured with other
    /// voters.
    Nodes {
        unreachable: NodeSet,
        disagreeing: NodeSet,
    },
    /// Too few voters are reachable or have agreed. The change needs a majority of both the old and the new
    /// voters.
    Minority,
    /// A group is reserved for one node, and only the current voters have stored that.
    Reserved,
    /// While two nodes add a third: the peer does not vote for a group that this node serves, or has not
    /// agreed yet.
    PeerVote,
    /// This node's agreement is not on disk yet.
    Unsaved,
}

impl MembershipBlocker {
    /// Returns [`Self::Nodes`], or `None` if both sets are empty.
    pub(crate) fn from_nodes(unreachable: NodeSet, disagreeing: NodeSet) -> Option<Self> {
        (!unreachable.is_empty() || !disagreeing.is_empty()).then_some(Self::Nodes {
            unreachable,
            disagreeing,
        })
    }
}

#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The time of the snapshot.
    pub at: Instant,
    /// This node's own incarnation.
    pub incarnation: u64,
    /// True if this node has quorum under the configured policy.
    pub quorum: bool,
    pub voters: VotersView,
    /// True in maintenance mode.
    pub maintenance: bool,
    /// The version of [`Self::persistent_state`], incremented with each change.
    pub persistent_version: u32,
    /// The latest maintenance command.
    pub maintenance_command: Maintenance,
    pub reboot_lock: RebootLock,
    /// True if this node is shutting down.
    pub leaving: bool,
    /// The part of this node's deadtime that the backoff adds.
    pub added_deadtime: Duration,
    /// Indexed by node id. The local node's entry is always up.
    pub nodes: Vec<NodeView>,
    /// Indexed by group id.
    pub groups: Vec<GroupView>,
    /// Indexed by group id.
    pub persistent_groups: Vec<PersistentGroupState>,
    /// Locally configured VIPs that are missing from a peer's configuration, so that it would serve the group
    /// without them.
    pub unlisted: Vec<(NodeId, AddressRef)>,
}

/// The persistent state of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PersistentGroupState {
    /// The only node that may get this node's vote.
    pub reserved_for: Option<NodeId>,
    /// True if the operator has declared that only this node has the group's latest data.
    pub has_newest_data: bool,
    pub sync_set: VersionedSyncSet,
}

impl Snapshot {
    /// Returns the state that must be written to disk.
    pub fn persistent_state(&self) -> PersistentNodeState {
        let mut state = PersistentNodeState::default();
        self.persistent_state_into(&mut state);
        state
    }

    /// Like [`Self::persistent_state`], but reuses the capacity of `out`.
    pub fn persistent_state_into(&self, out: &mut PersistentNodeState) {
        let groups = &self.persistent_groups;
        let newest = GroupId::all()
            .zip(groups)
            .filter(|(_, group)| group.has_newest_data);
        out.maintenance = self.maintenance_command;
        out.reserved_for.clear();
        out.reserved_for
            .extend(groups.iter().map(|group| group.reserved_for));
        out.newest_data = newest.map(|(id, _)| id).collect();
        out.sync_sets.clear();
        out.sync_sets.extend(groups.iter().map(|group| group.sync_set));
        out.reboot_lock = self.reboot_lock;
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct NodeView {
    pub state: PeerState,
    /// The node's incarnation, or 0 if it has never been seen.
    pub incarnation: u64,
    /// The receive time of the last valid heartbeat.
    pub valid_at: Option<Instant>,
    /// The last time at which its agent was seen to restart without losing its incarnation.
    pub paused_at: Instant,
    /// True if the latest heartbeat was discarded because it was delayed by a deadtime or more.
    pub is_delayed: bool,
    /// True if the node considers the local node dead.
    pub considers_us_dead: bool,
    /// True if two hosts use the node's ID.
    pub is_duplicated: bool,
    pub deadtime: Duration,
    /// The number of heartbeats accepted as newer than all earlier ones.
    pub accepted: u64,
    /// The number of ping groups that the node last reported as reachable.
    pub score: u8,
    pub differences: Differences,
    /// True if the node has begun to shut down. It may still be up for as long as a drain lasts.
    pub is_leaving: bool,
    /// True if the node has shut down cleanly, and claims no group.
    pub has_left: bool,
    /// True if the node was fenced, and has not been seen since.
    pub is_fenced: bool,
    pub is_being_fenced: bool,
    /// Indexed by link id.
    pub links: [LinkView; MAX_LINKS],
}

/// The differences between a peer's configuration and the local one. The default means that none are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The local groups that the peer has configured differently, or not at all.
    pub groups: GroupSet,
    /// The local groups that the peer does not have.
    pub missing_groups: GroupSet,
    /// True if the peer has a group that this node does not have.
    pub has_extra_groups: bool,
    /// One bit for each [`CommonSection`] that differs.
    pub common: u8,
}

impl Differences {
    /// Returns whether this section differs.
    pub const fn has(&self, part: CommonSection) -> bool {
        self.common & 1 << part as u8 != 0
    }
}

/// The state and statistics of one link to a peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkView {
    pub state: LinkState,
    /// The receive time of the latest frame.
    pub at: Option<Instant>,
    pub frames: u64,
    /// The recent frame loss, in ppm.
    pub loss_ppm: u32,
    /// The round-trip time, once it has been measured.
    pub rtt: Option<Duration>,
}

/// A past split brain: both nodes of a two-node cluster served a group during a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitBrain {
    pub lasted: Duration,
    /// The time at which the partition healed.
    pub ended_at: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct GroupView {
    /// The group's state on this node.
    pub state: GroupState,
    /// The group's holder, as seen from this node.
    pub holder: Option<NodeId>,
    /// The group's epoch, 0 for none.
    pub epoch: u64,
    /// The remaining time of this node's lease. `None` if there is no lease, or it does not expire.
    pub lease: Option<Duration>,
    /// The nodes known to vote for the same candidate as this node, including itself.
    pub votes: NodeSet,
    /// The reason why this node does not serve the group. `None` while it does.
    pub reason: Option<Reason>,
    /// The eligible nodes that serve the group only as a last resort: they are on standby, or it has recently
    /// failed there.
    pub last_resort: NodeSet,
    /// The health of the eligible nodes that are reachable, by node id.
    pub health: [Health; MAX_NODES],
    /// True if this node cannot serve the group at present, regardless of its checks: it has no carrier, or
    /// its VIPs or services fail.
    pub is_down: bool,
    /// True if `xbeat takeover` has pinned the group to its holder.
    pub is_pinned: bool,
    /// The holder's progress in starting the group.
    pub progress: Progress,
    /// The time at which this node learned of that progress.
    pub progress_since: Instant,
    /// The most recent split brain.
    pub split_brain: Option<SplitBrain>,
    /// The nodes that cannot serve the group now, because it fails there.
    pub failing: NodeSet,
    /// True if the group stays on its holder because its services did not stop for a switchover.
    pub switchover_failed: bool,
    /// One bit for each VIP that is deferred because another node may serve it as part of another group.
    pub deferred: u64,
    /// One bit for each VIP that cannot be added here. This node serves the group without them, or would.
    pub not_addable: u64,
    /// The other nodes that might still run the group's exclusive services, while this node waits to start them.
    pub might_run: NodeSet,
    /// The live nodes on which a resource of the group is in use outside xbeat, so that it is not cleanly
    /// stopped.
    pub used_externally: NodeSet,
    /// The time left until watchdogs are guaranteed to have reset the unreachable nodes in `might_run`.
    pub watchdog_wait: Option<Duration>,
    /// The node for which this one has reserved the group.
    pub reserved_for: Option<NodeId>,
    /// The node for which so many peers have reserved the group that this node cannot win it.
    pub reserved_elsewhere: Option<NodeId>,
    /// True if there is no known holder, but a peer votes for a node that it can reach and this node cannot.
    pub has_hidden_candidate: bool,
    /// True if only this node has the group's latest data.
    pub has_newest_data: bool,
    /// The latest [`ServicesReport::sync_set_version`](super::ServicesReport) of this node that a majority
    /// has on disk, or 0.
    pub committed_version: u32,
    /// True while the services must prepare for a switchover.
    pub is_switchover_pending: bool,
    /// True while this node finishes its connections after a switchover.
    pub is_draining: bool,
}

impl GroupView {
    pub fn health_of(&self, node: NodeId) -> Health {
        self.health.get(node.index()).copied().unwrap_or_default()
    }
}
