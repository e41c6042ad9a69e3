//! Defines the state that the `clients` thread shares with other threads. The realtime thread publishes, with
//! each snapshot and without blocking, who holds each group, whether this node serves it, and which peers
//! accept connection messages. The `clients` thread publishes the client tables for the control thread.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;

use agent_api::states::ClientState;
use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::{GroupId, GroupSet, LinkId, LinkSet, NodeId, NodeSet};
use agent_config::keys::Keyring;
use agent_core::{GroupState, GroupView, Instant, LinkState, NodeView, PeerState, Snapshot};
use agent_kernel::waker::Waker;
use serde::{Deserialize, Serialize};

use crate::channels::announcements::Announcements;
use crate::channels::mailbox::{Reader, Writer, mailbox};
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

/// The realtime thread's input to the `clients` thread.
#[derive(Clone, Copy, Debug)]
pub struct Leases {
    groups: [LeaseState; MAX_GROUPS],
    /// By group: the times at which its packets last began and ceased to pass.
    opened_at: [Instant; MAX_GROUPS],
    closed_at: [Instant; MAX_GROUPS],
    /// The links on which each node is reachable.
    links: [LinkSet; MAX_NODES],
    pub dead: NodeSet,
    /// A hash that changes when a peer may have missed or forgotten this node's lists.
    pub audience: u64,
    /// Set while this node sends nothing, during `xbeat drill`.
    pub is_muted: bool,
    /// This node's incarnation.
    pub incarnation: u64,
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

impl LeaseState {
    /// Returns whether the packets of this node's connections pass.
    pub const fn passes(self) -> bool {
        self.is_open || self.is_draining
    }

    fn new(group: &GroupView, is_open: bool) -> Self {
        let is_up = group.state == GroupState::Serving;
        Self { holder: group.holder, is_open, is_up, is_draining: group.is_draining }
    }
}

impl Leases {
    pub const fn get(&self, group: GroupId) -> LeaseState {
        self.groups[group.index()]
    }

    /// Returns when the group's gate last closed on this node.
    pub const fn closed_at(&self, group: GroupId) -> Instant {
        self.closed_at[group.index()]
    }

    /// Returns whether the group's packets passed at a recent time. The gate may have opened again since.
    pub fn passed_at(&self, group: GroupId, at: Instant) -> bool {
        at < self.closed_at(group) || self.get(group).passes() && at >= self.opened_at[group.index()]
    }

    /// Returns the links on which a node is reachable.
    pub const fn links(&self, node: NodeId) -> LinkSet {
        self.links[node.index()]
    }

    fn set(&mut self, group: GroupId, lease: LeaseState, now: Instant) {
        if std::mem::replace(&mut self.groups[group.index()], lease).passes() != lease.passes() {
            let times = if lease.passes() { &mut self.opened_at } else { &mut self.closed_at };
            times[group.index()] = now;
        }
    }
}

/// The realtime thread's end. None of its methods allocates.
pub struct RtEnd {
    leases: Writer<Leases>,
    pub announcements: Arc<Announcements>,
}

/// Creates both ends. `clients` wakes the `clients` thread.
pub fn ends(clients: &Waker) -> (RtEnd, Reader<Leases>) {
    let none = Leases {
        groups: [LeaseState::default(); MAX_GROUPS],
        opened_at: [Instant::ZERO; MAX_GROUPS],
        closed_at: [Instant::ZERO; MAX_GROUPS],
        links: [LinkSet::EMPTY; MAX_NODES],
        dead: NodeSet::EMPTY,
        audience: audience(&Snapshot::default()),
        is_muted: false,
        incarnation: 0,
    };
    let (leases, reader) = mailbox(none, clients);
    (RtEnd { leases, announcements: Arc::new(Announcements::new(clients.clone())) }, reader)
}

impl RtEnd {
    /// Publishes what has changed with a new snapshot and the set of open gates.
    pub fn publish(&mut self, view: &Snapshot, open: GroupSet, now: Instant) {
        let draining = lease_states(view, open).filter(|(_, lease)| lease.is_draining).map(|(id, _)| id);
        self.announcements.set_gates(open, draining.collect());
        let links = view.nodes.iter().map(live_links);
        let dead = NodeId::all().zip(&view.nodes).filter(|(_, node)| node.state == PeerState::Dead);
        let dead: NodeSet = dead.map(|(id, _)| id).collect();
        let audience = audience(view);
        let last = self.leases.get();
        let is_unchanged = (last.dead, last.audience, last.incarnation) == (dead, audience, view.incarnation)
            && lease_states(view, open).all(|(id, lease)| last.get(id) == lease)
            && links.clone().zip(&last.links).all(|(live, before)| live == *before);
        if is_unchanged {
            return;
        }
        self.leases.update(|leases| {
            leases.dead = dead;
            leases.audience = audience;
            leases.incarnation = view.incarnation;
            lease_states(view, open).for_each(|(id, lease)| leases.set(id, lease, now));
            links.zip(&mut leases.links).for_each(|(live, slot)| *slot = live);
        });
    }

    /// Stops or resumes sending connection messages.
    pub fn set_muted(&mut self, is_muted: bool) {
        self.leases.update(|leases| leases.is_muted = is_muted);
    }
}

fn lease_states(view: &Snapshot, open: GroupSet) -> impl Iterator<Item = (GroupId, LeaseState)> {
    GroupId::all().zip(&view.groups).map(move |(id, group)| (id, LeaseState::new(group, open.contains(id))))
}

fn audience(view: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    for node in &view.nodes {
        let is_apart = node.state == PeerState::Dead || node.considers_us_dead;
        (node.incarnation, node.paused_at.0, is_apart).hash(&mut hasher);
    }
    hasher.finish()
}

fn live_links(node: &NodeView) -> LinkSet {
    let links = LinkId::all().zip(&node.links);
    links.filter(|(_, link)| link.state == LinkState::Up).map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use agent_core::LinkView;

    use super::*;

    const NOW: Instant = Instant(7);

    #[test]
    fn reader_sees_the_latest_state_and_wakes_on_change() {
        let waker = Waker::new().unwrap();
        let (mut rt, mut leases) = ends(&waker);
        let (web, last) = (GroupId::FIRST, NodeId::new(31));
        let mut view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        rt.publish(&view, GroupSet::EMPTY, NOW);
        assert!(!waker.reset() && leases.read().get(web) == LeaseState::default());
        for (holder, state, open) in [
            (last, GroupState::Stopped, GroupSet::EMPTY),
            (NodeId::new(0), GroupState::Starting, GroupSet(1)),
            (NodeId::new(0), GroupState::Serving, GroupSet(1)),
        ] {
            view.groups[0] = GroupView { holder, state, ..GroupView::default() };
            for has_changed in [true, false] {
                rt.publish(&view, open, NOW);
                assert_eq!(waker.reset(), has_changed, "{holder:?} {state:?}");
            }
            let expected = LeaseState {
                holder,
                is_open: open.contains(web),
                is_up: state == GroupState::Serving,
                is_draining: false,
            };
            assert_eq!(leases.read().get(web), expected);
        }
    }

    #[test]
    fn a_gate_that_has_opened_again_was_still_closed_in_between() {
        let (mut rt, mut leases) = ends(&Waker::new().unwrap());
        let view = Snapshot { groups: vec![GroupView::default()], ..Snapshot::default() };
        for (open, at) in [(1, 10), (0, 20), (0, 21), (1, 30)] {
            rt.publish(&view, GroupSet(open), Instant(at));
        }
        assert_eq!(leases.read().closed_at(GroupId::FIRST), Instant(20));
        assert_eq!(
            [15, 25, 35].map(|at| leases.read().passed_at(GroupId::FIRST, Instant(at))),
            [true, false, true]
        );
    }

    #[test]
    fn messages_need_a_live_link_and_a_capable_release() {
        let (mut rt, mut leases) = ends(&Waker::new().unwrap());
        let beta = NodeId::new(1).unwrap();
        let mut node = NodeView::default();
        node.links[2] = LinkView { state: LinkState::Up, ..LinkView::default() };
        node.links[0] = LinkView { state: LinkState::Late, ..LinkView::default() };
        let view = Snapshot { nodes: vec![NodeView::default(), node], ..Snapshot::default() };
        rt.publish(&view, GroupSet::EMPTY, NOW);
        assert_eq!(leases.read().links(beta), LinkSet(0b100));
        for is_muted in [true, false] {
            rt.set_muted(is_muted);
            assert_eq!(leases.read().is_muted, is_muted);
        }
    }
}
