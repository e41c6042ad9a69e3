//! The state of a node at one moment, for `status` and metrics. It is written into existing memory, so that nothing is allocated.

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::ids::MAX_LINKS;
use agent_common::{GroupId, GroupSet, Maintenance, NodeId, NodeSet, Progress, SyncList};

use super::config::{Common, Kept};
use super::event::AddressRef;
use super::peer_state::{LinkState, PeerState};
use super::reason::Reason;
use super::settled::Settled;
use super::time::Instant;
use super::turn::Turn;

/// A group's state on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum GroupState {
    #[default]
    Stopped,
    /// Some addresses are held, some are being acquired.
    Starting,
    /// All addresses are held.
    Serving,
    /// Addresses are being released.
    Stopping,
    /// An address could not be acquired or released.
    Failed,
}

/// Who votes, for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VotersView {
    /// Who votes, and how that is to change.
    pub settled: Settled,
    /// What the change waits for, apart from time. If there are no voters yet: what the first vote waits for.
    pub obstacle: Option<ChangeDelay>,
}

/// What keeps the voters from changing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeDelay {
    /// The `silent` nodes are not heard. The `others` have a configuration that lists other nodes.
    Nodes { silent: NodeSet, others: NodeSet },
    /// Too few voters are heard or have agreed. The change needs a majority of the voters before it and of those after it.
    Minority,
    /// A group is reserved, which only the present voters know.
    Reserved,
    /// Two nodes get a third: the other one does not vote for a group that this one serves, or has not agreed yet.
    OtherVote,
    /// What this node has agreed to is not on its disk yet.
    Unsaved,
}

impl ChangeDelay {
    /// The obstacle of these nodes. `None` if both sets are empty.
    pub(crate) fn of(silent: NodeSet, others: NodeSet) -> Option<Self> {
        (!silent.is_empty() || !others.is_empty()).then_some(Self::Nodes { silent, others })
    }
}

#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// When the snapshot was taken.
    pub at: Instant,
    /// This node's own incarnation.
    pub incarnation: u64,
    /// Whether this node has a majority, or what the policy accepts instead.
    pub quorum: bool,
    pub voters: VotersView,
    /// Whether decisions are suspended.
    pub maintenance: bool,
    /// Rises with each change of what [`Self::kept`] returns.
    pub kept_number: u32,
    /// The newest order about maintenance.
    pub maintenance_order: Maintenance,
    /// Whose turn it is to reboot, as this node has it on disk.
    pub turn: Turn,
    /// Whether this node leaves.
    pub leaving: bool,
    /// By node id; this node's own entry is always up.
    pub nodes: Vec<NodeView>,
    /// By group id.
    pub groups: Vec<GroupView>,
    /// By group id: what belongs on the disk.
    pub kept_groups: Vec<KeptGroup>,
    /// Nodes that serve a group without an address of this node's file, since theirs does not have it.
    pub unlisted: Vec<(NodeId, AddressRef)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeptGroup {
    /// The only node that may get this node's vote.
    pub reserved: Option<NodeId>,
    /// Whether the operator says that only this node has the group's newest data.
    pub has_newest_data: bool,
    pub in_sync: SyncList,
}

impl Snapshot {
    /// What belongs on the disk.
    pub fn kept(&self) -> Kept {
        let mut kept = Kept::default();
        self.kept_into(&mut kept);
        kept
    }

    /// Does what [`Self::kept`] does, and allocates nothing if `out` has room.
    pub fn kept_into(&self, out: &mut Kept) {
        let groups = &self.kept_groups;
        let newest = GroupId::all()
            .zip(groups)
            .filter(|(_, group)| group.has_newest_data);
        out.maintenance = self.maintenance_order;
        out.reserved.clear();
        out.reserved.extend(groups.iter().map(|group| group.reserved));
        out.newest_data = newest.map(|(id, _)| id).collect();
        out.in_sync.clear();
        out.in_sync.extend(groups.iter().map(|group| group.in_sync));
        out.turn = self.turn;
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct NodeView {
    pub state: PeerState,
    /// The node's incarnation, 0 if it was never heard.
    pub incarnation: u64,
    /// Newest stamp that counts.
    pub counts_at: Option<Instant>,
    /// The node's newest heartbeat was late by a deadtime, and does not count.
    pub is_delayed: bool,
    /// The node considers this node dead.
    pub is_deaf: bool,
    pub deadtime: Duration,
    /// How many heartbeats were newer than all before.
    pub accepted: u64,
    /// How many ping groups the node reaches, as it last said.
    pub score: u8,
    /// How the node's configuration differs from this node's.
    pub differences: Differences,
    /// The node was stopped in order, and claims nothing.
    pub has_left: bool,
    /// The node was switched off, and not heard since.
    pub is_off: bool,
    /// Whether the node is being switched off.
    pub is_being_fenced: bool,
    /// By link id.
    pub links: [LinkView; MAX_LINKS],
}

/// How a peer's configuration differs from this node's. The default is no known difference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The groups of this node that the peer has configured differently, or not at all.
    pub groups: GroupSet,
    /// The groups of this node that the peer does not have.
    pub lacks: GroupSet,
    /// Whether the peer has a group that this node does not have.
    pub has_more: bool,
    /// Bit for each [`Common`].
    pub common: u8,
}

impl Differences {
    /// Whether this part differs.
    pub const fn has(&self, part: Common) -> bool {
        self.common & 1 << part as u8 != 0
    }
}

/// One link of a node of the view.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkView {
    pub state: LinkState,
    /// Newest stamp on the link.
    pub at: Option<Instant>,
    pub frames: u64,
    /// Frames missed out of a million sent, in the peer's present incarnation.
    pub loss_ppm: u32,
    /// Round trip, once measured.
    pub rtt: Option<Duration>,
}

/// Both of two nodes served a group while they did not hear each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BothServed {
    pub lasted: Duration,
    /// When they heard each other again.
    pub ended_at: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct GroupView {
    /// The group's state on this node.
    pub state: GroupState,
    /// The group's owner in this node's view.
    pub owner: Option<NodeId>,
    /// The group's epoch, 0 for none.
    pub epoch: u64,
    /// How long this node's lease still runs, `None` without one.
    pub lease: Option<Duration>,
    /// The nodes that vote for the same node as this one, which is included, as far as it knows.
    pub votes: NodeSet,
    /// Why this node does not serve the group, `None` while it does.
    pub reason: Option<Reason>,
    /// Owners that serve the group only if no other can: they are on standby, or have just failed to serve it.
    pub last_resort: NodeSet,
    /// Whether the group stays where it is because an operator's `takeover` put it there.
    pub is_kept: bool,
    /// How far the owner is with starting the group.
    pub progress: Progress,
    /// When this node learned of that progress.
    pub progress_since: Instant,
    /// The last time that both of two nodes served the group.
    pub both_served: Option<BothServed>,
    /// Other nodes that cannot serve the group now, because it fails there.
    pub failing: NodeSet,
    /// Whether the group stays where it is because its services did not stop there for a planned move.
    pub stays: bool,
    /// Bit for each address that waits because another node may serve it as part of another group.
    pub held_back: u64,
    /// Bit for each address that cannot be added here. This node serves the group without them, or would.
    pub not_addable: u64,
    /// The other nodes that might still run the group's exclusive services, while this node waits to start them.
    pub might_run: NodeSet,
    /// Nodes that are alive and not at rest because somebody else uses something there that belongs to the group.
    pub used_by_others: NodeSet,
    /// How long until watchdogs have certainly reset the silent nodes of `might_run`.
    pub resets_end: Option<Duration>,
    /// The node for which this one has reserved the group.
    pub reserved_for: Option<NodeId>,
    /// The node for which others have reserved the group. They are so many that this node cannot get it.
    pub reserved_elsewhere: Option<NodeId>,
    /// Whether only this node has the group's newest data.
    pub has_newest_data: bool,
    /// The newest [`ServicesReport::edition`](super::ServicesReport) of this node that a majority has on disk. 0 for none.
    pub written_edition: u32,
    /// Whether the services must prepare for a planned move now.
    pub is_departing: bool,
}
