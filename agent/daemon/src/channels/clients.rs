//! Defines the state that the `clients` thread shares with other threads. The realtime thread publishes, with
//! each snapshot and without blocking, who holds each group, whether this node serves it, and which peers
//! accept connection messages. The `clients` thread publishes the client tables for the control thread.

use std::array;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use agent_api::states::ClientState;
use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::{GroupId, GroupSet, LinkId, LinkSet, NodeId, NodeSet, Release};
use agent_config::keys::Keyring;
use agent_core::{GroupState, Instant, LinkState, PeerState, Snapshot};
use agent_kernel::waker::Waker;
use serde::{Deserialize, Serialize};

use crate::channels::queue::Sender;

/// Capacity of the queue for connection messages from sockets. A dropped message is repeated within seconds.
pub const MESSAGES: usize = 64;
/// Maximum number of tracked connections, over all groups. Further ones are not tracked.
pub const CONNECTIONS_MAX: usize = 65_536;

/// The control thread's endpoints of its queues with the `clients` thread.
pub struct ControlEnd {
    pub keys: Sender<Arc<Keyring>>,
    /// Groups whose missing clients the operator has acknowledged.
    pub forget_missing: Sender<GroupSet>,
    pub view: triple_buffer::Output<Arc<ClientsView>>,
}

/// The clients of each group for which this node knows them.
pub type ClientsView = BTreeMap<GroupId, Vec<ClientView>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientView {
    pub address: IpAddr,
    pub state: ClientState,
    pub connections: u32,
    pub reconnect: Option<Reconnect>,
}

/// The point at which this node began to serve a group, so that a long-lived client had to reconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconnect {
    pub at: Instant,
    /// Set if another node served the group before.
    pub is_move: bool,
    /// The client's number of connections before; 0 if they were short-lived.
    pub connections: u32,
}

/// Lease and peer state for the `clients` thread. Each value overwrites the previous one, so nothing queues
/// or is dropped.
#[derive(Debug)]
pub struct SharedLeases {
    groups: [AtomicU32; MAX_GROUPS],
    closed_at: [AtomicU64; MAX_GROUPS],
    opened_at: [AtomicU64; MAX_GROUPS],
    /// The links on which each node is reachable.
    links: [AtomicU32; MAX_NODES],
    /// Bitmap of the nodes that are dead.
    dead: AtomicU32,
    /// Bitmap of the nodes whose release understands connection messages, or is not known yet. That can take 64
    /// heartbeats, for which a drain cannot wait.
    readers: AtomicU32,
    /// Set while this node sends nothing, during `xbeat drill`.
    is_muted: AtomicBool,
    /// Bitmap of the groups whose virtual IPs were announced since their gate opened.
    announced: AtomicU64,
    /// Bitmap of the groups with routed virtual IPs that this node has not announced with BGP.
    awaiting_routes: AtomicU64,
    incarnation: AtomicU64,
    /// Wakes the `clients` thread when the state of a group changes.
    waker: Waker,
}

/// The state of a group as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseState {
    pub holder: Option<NodeId>,
    /// Set if this node's gate is open.
    pub is_open: bool,
    /// Set if all virtual IPs and services of the group are up on this node.
    pub is_up: bool,
    /// Set while this node finishes its connections without the lease.
    pub is_draining: bool,
}

const OPEN: u32 = 1 << 8;
const UP: u32 = 1 << 9;
const DRAINING: u32 = 1 << 10;

impl LeaseState {
    /// Returns whether the packets of this node's connections pass.
    pub const fn passes(self) -> bool {
        self.is_open || self.is_draining
    }

    fn pack(self) -> u32 {
        let holder = self.holder.map_or(0, |holder| u32::from(holder.raw()) + 1);
        holder
            | if self.is_open { OPEN } else { 0 }
            | if self.is_up { UP } else { 0 }
            | if self.is_draining { DRAINING } else { 0 }
    }

    fn unpack(packed: u32) -> Self {
        let [holder, ..] = packed.to_le_bytes();
        let holder = holder.checked_sub(1).and_then(NodeId::new);
        Self {
            holder,
            is_open: packed & OPEN != 0,
            is_up: packed & UP != 0,
            is_draining: packed & DRAINING != 0,
        }
    }
}

impl SharedLeases {
    pub fn new(waker: Waker) -> Self {
        Self {
            groups: array::from_fn(|_| AtomicU32::default()),
            closed_at: array::from_fn(|_| AtomicU64::default()),
            opened_at: array::from_fn(|_| AtomicU64::default()),
            links: array::from_fn(|_| AtomicU32::default()),
            dead: AtomicU32::default(),
            readers: AtomicU32::new(u32::MAX),
            is_muted: AtomicBool::default(),
            announced: AtomicU64::default(),
            awaiting_routes: AtomicU64::default(),
            incarnation: AtomicU64::default(),
            waker,
        }
    }

    /// Publishes a new snapshot and the set of open gates. Called by the realtime thread.
    pub fn update(&self, view: &Snapshot, open: GroupSet, now: Instant) {
        self.incarnation.store(view.incarnation, Ordering::Relaxed);
        self.announced.fetch_and(open.0, Ordering::AcqRel);
        for (cell, node) in self.links.iter().zip(&view.nodes) {
            let links = LinkId::all().zip(&node.links);
            let up: LinkSet =
                links.filter(|(_, link)| link.state == LinkState::Up).map(|(id, _)| id).collect();
            cell.store(up.0.into(), Ordering::Relaxed);
        }
        let dead = NodeId::all().zip(&view.nodes).filter(|(_, node)| node.state == PeerState::Dead);
        self.dead.store(dead.map(|(id, _)| id).collect::<NodeSet>().0, Ordering::Relaxed);
        let mut has_changed = false;
        for ((cell, group), id) in self.groups.iter().zip(&view.groups).zip(GroupId::all()) {
            let lease = LeaseState {
                holder: group.holder,
                is_open: open.contains(id),
                is_up: group.state == GroupState::Serving,
                is_draining: group.is_draining,
            };
            if lease.passes() != self.get(id).passes() {
                let times = if lease.passes() { &self.opened_at } else { &self.closed_at };
                times.get(id.index()).into_iter().for_each(|at| at.store(now.0, Ordering::Relaxed));
            }
            has_changed |= cell.swap(lease.pack(), Ordering::AcqRel) != lease.pack();
        }
        if has_changed {
            self.waker.wake();
        }
    }

    /// Records the release of a peer. Release 0.1.0 would count connection messages as rejected heartbeats.
    pub fn record_release(&self, node: NodeId, release: Release) {
        let bit = 1 << node.raw();
        if release > Release::FIRST {
            self.readers.fetch_or(bit, Ordering::Relaxed);
        } else {
            self.readers.fetch_and(!bit, Ordering::Relaxed);
        }
    }

    /// Stops or resumes sending connection messages.
    pub fn set_muted(&self, is_muted: bool) {
        self.is_muted.store(is_muted, Ordering::Relaxed);
    }

    /// Records that the `takeover` thread sent gratuitous ARP for a group whose gate was open.
    pub fn record_announcement(&self, group: GroupId) {
        if self.announced.fetch_or(1 << group.raw(), Ordering::AcqRel) & 1 << group.raw() == 0 {
            self.waker.wake();
        }
    }

    /// Sets the groups whose BGP routes do not lead to this node. Called by the `bgp` thread.
    pub fn set_awaiting_routes(&self, groups: GroupSet) {
        if self.awaiting_routes.swap(groups.0, Ordering::AcqRel) != groups.0 {
            self.waker.wake();
        }
    }

    pub fn get(&self, group: GroupId) -> LeaseState {
        let packed = self.groups.get(group.index()).map_or(0, |group| group.load(Ordering::Acquire));
        LeaseState::unpack(packed)
    }

    /// Returns when the group's gate last closed on this node.
    pub fn closed_at(&self, group: GroupId) -> Instant {
        Instant(self.closed_at.get(group.index()).map_or(0, |at| at.load(Ordering::Relaxed)))
    }

    /// Returns whether the group's packets passed at a recent time. The gate may have opened again since.
    pub fn passed_at(&self, group: GroupId, at: Instant) -> bool {
        let passes = self.get(group).passes();
        let opened_at = self.opened_at.get(group.index()).map_or(0, |at| at.load(Ordering::Relaxed));
        at < self.closed_at(group) || passes && at >= Instant(opened_at)
    }

    pub fn is_announced(&self, group: GroupId) -> bool {
        let awaiting_routes = self.awaiting_routes.load(Ordering::Acquire);
        GroupSet(self.announced.load(Ordering::Acquire) & !awaiting_routes).contains(group)
    }

    /// Returns the links on which a node is reachable.
    pub fn links(&self, node: NodeId) -> LinkSet {
        let links = self.links.get(node.index()).map_or(0, |links| links.load(Ordering::Relaxed));
        LinkSet(links as u8)
    }

    pub fn dead_nodes(&self) -> NodeSet {
        NodeSet(self.dead.load(Ordering::Relaxed))
    }

    /// Returns whether connection messages may be sent to a node.
    pub fn accepts_messages(&self, node: NodeId) -> bool {
        let is_muted = self.is_muted.load(Ordering::Relaxed);
        !is_muted && self.readers.load(Ordering::Relaxed) & 1 << node.raw() != 0
    }

    /// Returns this node's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.incarnation.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use agent_core::{GroupView, LinkView, NodeView};

    use super::*;

    const NOW: Instant = Instant(7);

    #[test]
    fn reader_sees_the_latest_state_and_wakes_on_change() {
        let waker = Waker::new().unwrap();
        let leases = SharedLeases::new(waker.clone());
        let (web, last) = (GroupId::FIRST, NodeId::new(31));
        let mut view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        leases.update(&view, GroupSet::EMPTY, NOW);
        assert!(!waker.reset() && leases.get(web) == LeaseState::default());
        for (holder, state, open) in [
            (last, GroupState::Stopped, GroupSet::EMPTY),
            (NodeId::new(0), GroupState::Starting, GroupSet(1)),
            (NodeId::new(0), GroupState::Serving, GroupSet(1)),
        ] {
            view.groups[0] = GroupView { holder, state, ..GroupView::default() };
            for has_changed in [true, false] {
                leases.update(&view, open, NOW);
                assert_eq!(waker.reset(), has_changed, "{holder:?} {state:?}");
            }
            let expected = LeaseState {
                holder,
                is_open: open.contains(web),
                is_up: state == GroupState::Serving,
                is_draining: false,
            };
            assert_eq!(leases.get(web), expected);
        }
    }

    #[test]
    fn announcement_counts_until_the_gate_closes() {
        let waker = Waker::new().unwrap();
        let (leases, web) = (SharedLeases::new(waker.clone()), GroupId::FIRST);
        leases.record_announcement(web);
        assert!(leases.is_announced(web) && waker.reset());
        for awaiting in [GroupSet(1), GroupSet::EMPTY] {
            leases.set_awaiting_routes(awaiting);
            assert!(waker.reset() && leases.is_announced(web) == awaiting.is_empty());
        }
        let view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        leases.update(&view, GroupSet(1), Instant(1));
        assert!(leases.is_announced(web) && leases.closed_at(web) == Instant::ZERO);
        for at in [NOW, Instant(NOW.0 + 1)] {
            leases.update(&view, GroupSet(2), at);
            assert!(!leases.is_announced(web) && leases.closed_at(web) == NOW, "{at:?}");
        }
    }

    #[test]
    fn a_gate_that_has_opened_again_was_still_closed_in_between() {
        let leases = SharedLeases::new(Waker::new().unwrap());
        let view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        for (open, at) in [(1, 10), (0, 20), (1, 30)] {
            leases.update(&view, GroupSet(open), Instant(at));
        }
        assert_eq!([15, 25, 35].map(|at| leases.passed_at(GroupId::FIRST, Instant(at))), [true, false, true]);
    }

    #[test]
    fn messages_need_a_live_link_and_a_capable_release() {
        let leases = SharedLeases::new(Waker::new().unwrap());
        let beta = NodeId::new(1).unwrap();
        let mut node = NodeView::default();
        node.links[2] = LinkView { state: LinkState::Up, ..LinkView::default() };
        node.links[0] = LinkView { state: LinkState::Late, ..LinkView::default() };
        let view = Snapshot { nodes: vec![NodeView::default(), node], ..Snapshot::default() };
        leases.update(&view, GroupSet::EMPTY, NOW);
        assert_eq!(leases.links(beta), LinkSet(0b100));
        assert!(leases.accepts_messages(beta), "its release is unknown");
        leases.record_release(beta, agent_core::RELEASE);
        assert!(leases.accepts_messages(beta));
        for is_muted in [true, false] {
            leases.set_muted(is_muted);
            assert_eq!(leases.accepts_messages(beta), !is_muted);
        }
        leases.record_release(beta, Release::FIRST);
        assert!(!leases.accepts_messages(beta), "it was downgraded to the first release");
    }
}
