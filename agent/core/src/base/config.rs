//! Defines the configuration of the core. The daemon builds it from the TOML file: all values are validated,
//! and ids replace the names of nodes and groups.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use agent_common::{
    Addresses, ConfigItem, GroupId, GroupSet, LinkSet, Maintenance, Name, NodeId, NodeSet, VersionedSyncSet,
};

use super::event::AddressRef;
pub use super::preparation::Preparation;
use super::reboot_lock::RebootLock;

pub use super::fence::Fence;
pub use super::handover::{
    HandoverGroup, HandoverHeartbeat, HandoverPromise, HandoverServices, HandoverState, OperatorOverride,
    PeerRecord, TieBreakState,
};
pub use super::membership::{Membership, PairMode};
pub use super::services::ServicesKind;
pub use super::slew::Slew;

/// The configuration of a node. Lists are indexed by id: `nodes[i]` has node id `i`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub me: NodeId,
    /// The node's name, which some heartbeats include so that peers can identify a joining node.
    /// [`Name::NONE`] sends none.
    pub name: Name,
    /// This node's addresses on unicast links. Peers with an outdated configuration learn them from its
    /// heartbeats.
    pub addresses: Addresses,
    /// A number that increases with every start of the node.
    pub incarnation: u64,
    /// The Unix time in milliseconds at [`crate::Instant::ZERO`], from which epochs are derived.
    pub wall_ms_at_zero: u64,
    /// The seed for randomized backoff.
    pub seed: u64,
    pub timing: Timing,
    /// The 1 to 32 nodes, including this one.
    pub nodes: Vec<NodeConfig>,
    /// The heartbeat interval of each of the 1 to 8 links. On a slow link, such as a serial line, it is
    /// longer than the keepalive.
    pub links: Vec<Duration>,
    /// The links that are serial lines, on which heartbeats must be short on average.
    pub serial_links: LinkSet,
    pub quorum: Quorum,
    /// The 0 to 64 groups.
    pub groups: Vec<GroupConfig>,
    /// The settings that should be identical on all nodes, which compare them and report differences. Empty
    /// to disable the comparison.
    pub shared: Vec<SharedItem>,
    /// The time for which another node must reach more ping groups before a switchover to it. Also the
    /// minimum interval between two such switchovers of a group.
    pub reachtime: Duration,
    pub fencing: Fencing,
    /// The persistent state, which also survives a crash or reboot.
    pub persistent: PersistentNodeState,
    /// The groups whose gates the previous agent left open without an expiry.
    pub left_open: GroupSet,
    /// The highest epoch in the event log, or 0. New leases begin above it, so that the history keeps its order
    /// although this node's clock is behind. Safety does not depend on it.
    pub logged_epoch: u64,
    /// The groups for which this node stays on standby across restarts.
    pub kept_standby: GroupSet,
    pub preparation: Preparation,
    pub start: Start,
    pub gate: GateKind,
}

impl Config {
    /// *Changing initdead*: returns the longest deadtime that this node accepts, and so may promise.
    pub fn accepted_deadtime(&self) -> Duration {
        self.timing.initdead.max(self.preparation.initdead)
    }
}

/// Settings for fencing nodes that might still run exclusive services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fencing {
    /// The nodes that have a fence device.
    pub nodes: NodeSet,
    /// The time that a reachable node gets to stop its services after another node has claimed the group. At
    /// least [`Self::MIN_STOP_DEADTIMES`] deadtimes.
    pub stop_timeout: Duration,
    /// The timeout for a fence operation, longer than any device takes.
    pub fence_timeout: Duration,
    /// The age of a lease at which hardware watchdogs have reset every other node that still ran the
    /// services. `None` if an eligible node has no such watchdog.
    pub watchdog: Option<Duration>,
}

impl Fencing {
    /// The minimum of `stop_timeout`, in deadtimes.
    pub const MIN_STOP_DEADTIMES: u32 = 4;

    /// Raises the fence timeout to the duration that a device has reported. Never lowers it.
    pub(crate) fn extend_timeout(&mut self, longest: Duration) {
        self.fence_timeout = self.fence_timeout.max(longest);
    }
}

impl Default for Fencing {
    fn default() -> Self {
        Self {
            nodes: NodeSet::EMPTY,
            stop_timeout: Duration::from_secs(10),
            fence_timeout: Duration::from_secs(25),
            watchdog: None,
        }
    }
}

/// The state that a node must write to disk before it, or any peer, relies on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistentNodeState {
    pub maintenance: Maintenance,
    /// The only node that may get this node's vote, indexed by group id.
    pub reserved_for: Vec<Option<NodeId>>,
    /// The groups for which only this node has the latest data.
    pub newest_data: GroupSet,
    /// The sync sets, indexed by group id.
    pub sync_sets: Vec<VersionedSyncSet>,
    pub reboot_lock: RebootLock,
}

/// The in-memory state with which a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// No state. The node does not vote until every promise that it may have given earlier has expired.
    Fresh,
    /// The previous process's [`crate::Node::handover_state`], from the same boot. The incarnation does not
    /// change.
    Resumed(Box<HandoverState>),
}

/// The mechanism that blocks a group's VIPs when its lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateKind {
    /// The kernel drops their packets, even if the agent hangs.
    Kernel,
    /// The agent removes the VIPs. If that fails, the node fences itself.
    Userspace,
}

/// Heartbeat timing. Requires `keepalive * 2 < deadtime <= max_deadtime <= initdead` and `warntime < deadtime`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub keepalive: Duration,
    /// The heartbeat gap after which peers declare this node dead. It is advertised in each heartbeat.
    pub deadtime: Duration,
    /// The heartbeat gap after which a peer is reported as late.
    pub warntime: Duration,
    /// The deadtime after a start, and the longest that a node may advertise.
    pub initdead: Duration,
    /// The deadtime that a holder advertises after it has regained a lapsed lease.
    pub max_deadtime: Option<Duration>,
}

impl Timing {
    /// Returns the longest time for which the peers wait for a node that is not restarting.
    pub fn longest_deadtime(&self) -> Duration {
        self.max_deadtime.unwrap_or(self.deadtime)
    }
}

/// A configuration item that should be identical on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedItem {
    /// The item's wire representation.
    pub item: ConfigItem,
    /// The local setting that the item represents.
    pub subject: SharedSubject,
}

/// The setting that a [`SharedItem`] represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedSubject {
    /// A VIP. The item's `part` identifies its group.
    Address(AddressRef),
    /// The rest of a group's configuration. Every group has this item.
    Group(GroupId),
    /// Settings that belong to no group.
    Common(CommonSection),
}

/// The sections of the configuration that belong to no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CommonSection {
    Timing = 0,
    Quorum = 1,
    Nodes = 2,
    /// The ping groups. Nodes compare their connectivity only if these are identical.
    Pings = 3,
    /// The watchdog fencing mode and its timeout.
    Watchdog = 4,
    Links = 5,
}

impl CommonSection {
    pub const ALL: [Self; 6] = [
        Self::Timing,
        Self::Quorum,
        Self::Nodes,
        Self::Links,
        Self::Pings,
        Self::Watchdog,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// True for a node that votes but never serves.
    pub witness: bool,
    /// True if the configuration lists the node as a voter. A node that has only joined exchanges heartbeats,
    /// but neither votes nor serves.
    pub vote: bool,
    /// The time for which the node may be unreachable before its exclusive groups fail over or it is fenced.
    /// At least its deadtime.
    pub grace: Duration,
}

impl NodeConfig {
    pub(crate) const fn may_serve(&self) -> bool {
        self.vote && !self.witness
    }
}

impl Default for NodeConfig {
    /// Returns a voter that may serve, and has no grace period beyond its deadtime.
    fn default() -> Self {
        Self {
            witness: false,
            vote: true,
            grace: Duration::ZERO,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    pub policy: Policy,
    /// With [`Policy::Majority`]: the tie-break that two nodes use until a third one becomes a voter.
    pub until_third: Option<TieBreak>,
    /// The stored membership, for a start without the previous process's state.
    pub membership: Membership,
}

impl Quorum {
    /// Returns the policy in effect. Two nodes keep their tie-break until the third node is a voter.
    pub fn effective_policy(&self, membership: Membership) -> Policy {
        match (self.policy, self.until_third) {
            (Policy::Majority, Some(tie_break)) if membership.pair == PairMode::Yes => {
                Policy::TwoNode(tie_break)
            }
            (policy, _) => policy,
        }
    }
}

/// The quorum policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// More than half of the configured votes.
    Majority,
    /// Two nodes without a witness: the tie-break decides.
    TwoNode(TieBreak),
}

/// The condition under which one of two nodes may take over from an unreachable peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TieBreak {
    /// The peer has been fenced.
    Fence,
    /// An etcd key, which names one of the two nodes at a time, acts as the third vote.
    Etcd,
    /// A ping group is reachable.
    Ping,
    /// No condition: the node takes over as soon as its peer is dead.
    Always,
}

/// A group of VIPs and services that fail over together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// The eligible nodes, most preferred first. Never includes a witness.
    pub prefer: Vec<NodeId>,
    /// Enables failback to a more preferred node that returns.
    pub auto_failback: bool,
    /// The time for which this node must have been ready before it requests a failback.
    pub failback_delay: Duration,
    /// The number of VIPs, which are added in order and removed in reverse.
    pub addresses: u8,
    pub services: ServicesKind,
    /// True if a node must pass a health check to serve the group.
    pub has_required_check: bool,
    /// True if all clients depend on the same interface or probe port, so that its loss cuts off all of them.
    pub has_single_path: bool,
    /// The longest time for which this node finishes its connections after a switchover. Only without services.
    pub drain: Option<Duration>,
    /// One link for each interface through which clients reach this node. Its heartbeats are evidence that they do.
    pub client_links: LinkSet,
    /// True if this node may check that evidence with [`crate::Action::Probe`].
    pub may_probe: bool,
}
