//! Defines the state that the `bgp` thread shares with the realtime thread and the control thread. Each value
//! replaces the previous one, so no thread waits for another.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use agent_api::bgp::SessionStatus;
use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::{GroupId, GroupSet, NodeId, RouteBids};
use agent_core::{GroupState, Instant, LinkState, NodeView, PeerSample, PeerState, Snapshot};
use agent_kernel::waker::Waker;
use arc_swap::ArcSwap;
use triple_buffer::{Input, Output, triple_buffer};

use crate::channels::mailbox::{Reader, Writer, mailbox};

/// The realtime thread's input to the `bgp` thread.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// [`Instant::ZERO`] until the realtime thread runs.
    pub at: Instant,
    /// The groups that this node starts or serves.
    pub held: GroupSet,
    /// By group id: a bit for each virtual IP that the group is served without.
    pub absent: [u64; MAX_GROUPS],
    /// By node id.
    pub peers: [PeerRoutes; MAX_NODES],
}

/// The routes that a peer has reported.
#[derive(Clone, Copy, Debug)]
pub struct PeerRoutes {
    pub bids: RouteBids,
    /// The arrival of its last heartbeat. Before the first, the start of this agent.
    pub received_at: Instant,
    pub contact: Contact,
    /// The groups that it holds.
    pub held: GroupSet,
}

/// What a peer's heartbeats show about the network between the two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    Intact,
    /// A link that has worked is dead, so the peer's UPDATEs may not get beyond its own routers.
    Broken,
    /// The peer was shut down cleanly, so its silence shows nothing.
    Left,
}

impl PeerRoutes {
    /// Creates the state of a peer from which no heartbeat has arrived.
    pub const fn new(now: Instant) -> Self {
        Self { bids: RouteBids::UNKNOWN, received_at: now, contact: Contact::Intact, held: GroupSet::EMPTY }
    }

    fn next_contact(&self, node: &NodeView) -> Contact {
        let has_dead_link = node.links.iter().any(|link| link.state == LinkState::Dead && link.at.is_some());
        // The links of a peer that starts again come up only after its first heartbeat.
        let is_returning = self.contact == Contact::Left && has_dead_link && self.held.is_empty();
        if node.state == PeerState::Leaving || node.has_left || is_returning {
            Contact::Left
        } else if has_dead_link {
            Contact::Broken
        } else {
            Contact::Intact
        }
    }
}

/// The `bgp` thread's input to the realtime thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpeakerReport {
    /// The groups that another node should serve, because this one cannot announce them.
    pub unroutable: GroupSet,
    /// For this node's heartbeats.
    pub bids: RouteBids,
}

/// The `bgp` thread's input to the status.
#[derive(Clone, Debug, Default)]
pub struct BgpView {
    /// The time to which the sessions' uptimes refer.
    pub at: Instant,
    pub sessions: Vec<SessionStatus>,
    /// The routed virtual IPs that no session can carry.
    pub unroutable: BTreeSet<IpAddr>,
    /// The held groups whose routes are no better than a previous holder's.
    pub tied: GroupSet,
    /// The hash of each router's password, by which a reload detects a changed file.
    pub passwords: Vec<Option<PasswordHash>>,
}

impl BgpView {
    /// Returns whether this node announces routes, and to none but these routers.
    pub fn announces_only_to(&self, routers: &[String]) -> bool {
        let mut announcing = self.sessions.iter().filter(|session| !session.routes.is_empty()).peekable();
        announcing.peek().is_some() && announcing.all(|session| routers.contains(&session.router))
    }
}

pub type PasswordHash = [u8; 32];
pub type SharedBgpView = Arc<ArcSwap<BgpView>>;

/// The realtime thread's end. None of its methods allocates.
pub struct RtEnd {
    view: ClusterView,
    has_changed: bool,
    views: Input<ClusterView>,
    pub reports: Reader<SpeakerReport>,
    /// Shared with the other end, and dropped before the waker, which then wakes that end.
    alive: Arc<()>,
    speaker: Waker,
}

/// The `bgp` thread's end.
pub struct SpeakerEnd {
    pub waker: Waker,
    pub views: Output<ClusterView>,
    /// Dropped before the mailbox, which then wakes the realtime thread.
    alive: Arc<()>,
    reports: Writer<SpeakerReport>,
}

/// Creates both ends, with the waker of each thread.
pub fn ends(rt: &Waker, speaker: Waker, now: Instant) -> (RtEnd, SpeakerEnd) {
    let peers = [PeerRoutes::new(now); MAX_NODES];
    let view = ClusterView { at: Instant::ZERO, held: GroupSet::EMPTY, absent: [0; MAX_GROUPS], peers };
    let report = SpeakerReport { unroutable: GroupSet::EMPTY, bids: RouteBids::UNKNOWN };
    let (views, views_out) = triple_buffer(&view);
    let (reports, reports_out) = mailbox(report, rt);
    let alive = Arc::new(());
    let speaker_end =
        SpeakerEnd { waker: speaker.clone(), views: views_out, alive: Arc::clone(&alive), reports };
    (RtEnd { view, has_changed: true, views, reports: reports_out, alive, speaker }, speaker_end)
}

impl RtEnd {
    /// Records a peer's new heartbeat.
    pub fn record_peer(&mut self, sample: &PeerSample) {
        let Some(peer) = self.view.peers.get_mut(sample.beat.node.index()).filter(|_| sample.was_seen) else {
            return;
        };
        let before = peer.bids;
        peer.bids.update(&sample.beat.route_bids);
        peer.received_at = sample.received_at;
        self.has_changed |= peer.bids != before;
    }

    /// Publishes the held groups together with the peers' bids. A node that resumes after a stall must not
    /// see the new holder's bid before it sees that it has lost the group.
    pub fn publish(&mut self, snapshot: &Snapshot, me: NodeId) {
        for (peer, node) in self.view.peers.iter_mut().zip(&snapshot.nodes) {
            let contact = peer.next_contact(node);
            self.has_changed |= std::mem::replace(&mut peer.contact, contact) != contact;
            peer.held = GroupSet::EMPTY;
        }
        let mut held = GroupSet::EMPTY;
        for ((id, group), absent) in GroupId::all().zip(&snapshot.groups).zip(&mut self.view.absent) {
            if group.holder == Some(me) && matches!(group.state, GroupState::Starting | GroupState::Serving) {
                held.insert(id);
            }
            if let Some(peer) = group.holder.and_then(|holder| self.view.peers.get_mut(holder.index())) {
                peer.held.insert(id);
            }
            let missing = group.deferred | group.not_addable;
            self.has_changed |= std::mem::replace(absent, missing) != missing;
        }
        self.has_changed |= std::mem::replace(&mut self.view.held, held) != held;
        self.view.at = snapshot.at;
        self.views.input_buffer_mut().clone_from(&self.view);
        self.views.publish();
        if std::mem::take(&mut self.has_changed) {
            self.speaker.wake();
        }
    }

    /// Returns whether the `bgp` thread has exited.
    pub fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.alive) == 1
    }
}

impl SpeakerEnd {
    pub fn publish(&mut self, report: SpeakerReport) {
        if *self.reports.get() != report {
            self.reports.update(|last| *last = report);
        }
    }

    /// Returns whether the realtime thread has exited.
    pub fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.alive) == 1
    }
}
