//! *In sync*: where each node has data of its own, only those get votes that have every write that clients were promised (docs/safety.md).
//!
//! The node that serves makes the list of nodes in sync: itself, and the successors that its services name. Each new list has a higher number. Once a
//! majority has a list on disk, it is *agreed*, and commits wait only for the nodes on it. Until then commits also wait for the nodes on the previous
//! list. So whichever of the two lists a voter goes by, it elects a node that has everything.
//!
//! - A node goes by the newest list that it hears of, if that list is agreed or comes from the holder that has its vote. Any other
//!   list may have been given up long ago. With two nodes and no third vote, a node believes whichever serves.
//! - While the holder is alone on the agreed list, no other node can get a majority. So its lease does not end.

use agent_common::{NodeId, NodeSet, SyncList};

use crate::base::{Group, GroupHere, Instant, ServicesHere, ServicesReport};
use crate::peers::Peer;
use crate::votes::{Cluster, Written};

use super::candidacy::epoch_above;
use super::{Ballot, GroupContext};

/// What a node knows about the nodes in sync.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InSync {
    /// The list that this node goes by.
    list: SyncList,
    /// Which nodes have the list on disk.
    written: Written,
    /// Whether the list must be written to disk.
    pub(crate) must_save: bool,
    /// Whether this node has made the list since it got the group.
    is_own: bool,
    /// The nodes that the next list must name, and the edition of the successors that says so. Empty until the services of this node have an edition.
    wanted: NodeSet,
    edition: u32,
    /// The other nodes that may take over, according to the services.
    successors: NodeSet,
    /// See [`ServicesReport::is_outdated`].
    is_outdated: bool,
    /// Whether the services have run since this node got the group.
    have_run: bool,
    /// Whether this node holds the group, and no other can get a majority.
    pub(super) is_alone: bool,
}

impl InSync {
    /// `kept`: the list on disk. `told`: the list that the last process told others. `had_no_end`: whether the lease of the last process had no end.
    pub(super) fn new(kept: SyncList, told: Option<SyncList>, had_no_end: bool, me: NodeId) -> Self {
        let told = told.filter(|told| told.number > kept.number);
        let list = told.unwrap_or(kept);
        let is_alone = had_no_end && list.nodes == NodeSet::from_iter([me]);
        Self {
            list,
            written: if told.is_some() {
                Written::default()
            } else {
                Written::HERE
            },
            must_save: told.is_some(),
            is_own: is_alone,
            is_alone,
            ..Self::default()
        }
    }

    /// The list that must be on disk.
    pub(crate) const fn kept(&self) -> SyncList {
        self.list
    }

    /// Notes that the file is on disk.
    pub(super) const fn note_saved(&mut self, cluster: &Cluster) {
        self.written.is_saved |= cluster.is_saved() && !self.must_save;
    }

    /// Notes that this node's table has had its list since `version`, or earlier.
    pub(super) fn note_told(&mut self, version: u32) {
        self.written.note_told(self.is_own, version);
    }

    /// Whether `node` may get this node's vote.
    pub(crate) fn allows(&self, node: NodeId) -> bool {
        self.list.allows(node)
    }

    /// Whether `node` could get a majority by the lists that the voters follow. `node` itself may know a newer list that too few have heard of.
    pub(crate) fn elects(&self, node: NodeId, group: &Group, cluster: &Cluster) -> bool {
        let voters = &cluster.promises.voters;
        let refuses = |peer: &&Peer| !peer.claim(group.id).sync_list().allows(node);
        let refusing: NodeSet = cluster.peers.iter().filter(refuses).map(Peer::id).collect();
        self.allows(node) && voters.is_majority(voters.nodes() - refusing)
    }

    pub(super) const fn nodes(&self) -> NodeSet {
        self.list.nodes
    }

    /// Whether an owner is not on the list.
    pub(crate) fn excludes_any(&self, group: &Group) -> bool {
        !self.list.nodes.is_empty() && !(group.owners - self.list.nodes).is_empty()
    }

    /// Whether only `node` may serve the group, or is to be the only one.
    pub(crate) fn is_only(&self, node: NodeId) -> bool {
        let nodes = if self.wanted.is_empty() {
            self.list.nodes
        } else {
            self.wanted
        };
        nodes == NodeSet::from_iter([node])
    }

    /// The node for which the group is reserved, if this node could not get the group although it is on its own list.
    pub(crate) fn reserved_elsewhere(&self, group: &Group, cluster: &Cluster) -> Option<NodeId> {
        let me = cluster.rules.me;
        if !self.allows(me) || self.elects(me, group, cluster) {
            return None;
        }
        let mut lists = cluster.peers.iter().map(|peer| peer.claim(group.id).sync_list());
        lists.find(|list| !list.allows(me))?.nodes.iter().next()
    }

    /// The node for which the group is reserved, if an owner is not on the list. That is the only node on the list. If there are several:
    /// the first of them, but only if none is here.
    pub(crate) fn reserved_for(&self, group: &Group, cluster: &Cluster) -> Option<NodeId> {
        let nodes = self.list.nodes;
        let is_here = |node: NodeId| cluster.peer(node).is_none_or(Peer::is_here);
        let is_waited_for = nodes.len() == 1 || !nodes.iter().any(is_here);
        let is_reserved = self.excludes_any(group) && is_waited_for;
        nodes.iter().next().filter(|_| is_reserved)
    }

    /// The operator has switched these nodes off. If no other node is on the list, any node may serve the data that it has.
    pub(crate) fn give_up(&mut self, nodes: NodeSet) {
        if !(self.list.nodes & nodes).is_empty() {
            self.change(SyncList {
                nodes: self.list.nodes - nodes,
                ..self.list
            });
        }
    }

    /// The executor has reported on the services.
    pub(crate) const fn reported(&mut self, report: ServicesReport) {
        self.successors = report.successors;
        self.is_outdated = report.is_outdated;
    }

    /// This node has the group: notes who may take over, if its services say so.
    pub(super) fn hear_services(&mut self, context: &GroupContext<'_>) {
        let Some(edition) = context.here.edition else {
            return;
        };
        // What the services knew before this node got the group may be out of date. But if they are only restarted, nobody has written meanwhile.
        self.have_run |= context.here.services == ServicesHere::Up;
        let is_new = !self.have_run && !self.is_outdated;
        self.wanted = match edition {
            0 => context.group.owners,
            _ if is_new => NodeSet::EMPTY,
            _ => self.successors,
        };
        self.wanted.insert(context.cluster.rules.me);
        self.edition = edition;
    }

    /// This node does not vote for itself any more.
    pub(super) const fn release(&mut self) {
        (self.is_own, self.is_alone, self.wanted) = (false, false, NodeSet::EMPTY);
        self.have_run = false;
    }

    /// Adopts the newest list that the others know, if this node may go by it.
    pub(super) fn learn(&mut self, ballot: &Ballot, context: &GroupContext<'_>) {
        let group = context.group.id;
        let peers = context.cluster.peers.iter();
        for peer in peers.filter(|peer| peer.is_here() && peer.table_is_known()) {
            let theirs = peer.claim(group).sync_list();
            let is_voted_for =
                ballot.candidate == Some(peer.id()) || context.cluster.promises.two_node.is_some();
            let is_valid = theirs.is_agreed || is_voted_for && peer.claim(group).held();
            if theirs.number > self.list.number && is_valid {
                self.change(theirs);
            } else if theirs.number == self.list.number {
                self.list.is_agreed |= theirs.is_agreed;
            }
        }
    }

    /// This node holds the group, with the votes of `votes` and their promises until `promised`. It makes the list that its services
    /// want, and finds out whether a majority has it on disk.
    pub(super) fn lead(&mut self, votes: NodeSet, promised: Instant, context: &GroupContext<'_>) {
        let cluster = context.cluster;
        let me = cluster.rules.me;
        let highest = self.highest_number(context);
        if self.needs_new_list(highest) && self.may_make_list(promised > cluster.now, me) {
            self.change(SyncList {
                nodes: self.wanted,
                number: epoch_above(highest, cluster.wall_ms(), me),
                is_agreed: false,
            });
            self.is_own = true;
        }
        if self.is_own {
            self.count(votes, context);
        }
        let is_in_force = self.is_alone || self.is_own && self.list.is_agreed;
        self.is_alone = is_in_force && self.list.nodes == NodeSet::from_iter([me]);
    }

    /// Whether the services want another list than the newest one of all nodes, which has the number `highest`.
    fn needs_new_list(&self, highest: u64) -> bool {
        if self.wanted.is_empty() {
            return false;
        }
        let is_newest = self.list.number == highest;
        if !is_newest || self.list.nodes != self.wanted {
            return true;
        }
        // An agreed list of an earlier holder is good enough. But an edition of this node's successors waits until a majority has it on disk.
        let will_do = self.list.is_agreed && self.edition == 0;
        !self.is_own && !will_do
    }

    /// Whether the lease of this node survives a new list. A lease without end depends on promises again as soon as another node is on the list.
    fn may_make_list(&self, has_promises: bool, me: NodeId) -> bool {
        let lets_others_in = self.is_alone && !self.is_only(me);
        has_promises || !lets_others_in
    }

    /// The number of the newest list of all nodes.
    fn highest_number(&self, context: &GroupContext<'_>) -> u64 {
        let peers = context.cluster.peers.iter();
        let numbers = peers.map(|peer| peer.claim(context.group.id).sync_list().number);
        numbers.fold(self.list.number, u64::max)
    }

    /// Marks this node's list as agreed once a majority has it on disk.
    fn count(&mut self, votes: NodeSet, context: &GroupContext<'_>) {
        let (group, cluster) = (context.group.id, context.cluster);
        let SyncList { nodes, number, .. } = self.list;
        let has_list = |peer: &Peer| {
            let theirs = peer.claim(group).sync_list();
            votes.contains(peer.id()) && (theirs.nodes, theirs.number) == (nodes, number)
        };
        let voters = &cluster.promises.voters;
        self.written
            .count(has_list, cluster.rules.me, &cluster.peers, voters);
        self.list.is_agreed |= self.written.has_majority;
    }

    fn change(&mut self, list: SyncList) {
        let is_alone = self.is_alone && list.nodes == self.list.nodes;
        (self.list, self.written, self.must_save) = (list, Written::default(), true);
        (self.is_own, self.is_alone) = (false, is_alone);
    }

    /// The newest edition of this node's successors ([`crate::ServicesReport::edition`]) that both a majority and this node have on disk. 0 for none.
    pub(crate) fn written_edition(&self, here: &GroupHere) -> u32 {
        let is_written = self.is_own && self.list.is_agreed && self.written.is_saved;
        let is_newest = self.list.nodes == self.wanted;
        here.edition.filter(|_| is_written && is_newest).unwrap_or(0)
    }

    /// The list that this node's row names. A node that votes for itself names only an agreed list or its own: others would take any list
    /// for the newest.
    pub(super) fn told(&self, is_candidate: bool) -> Option<SyncList> {
        let is_written = self.written.is_saved && !is_candidate;
        let may_tell = is_written || self.is_own || self.list.is_agreed;
        (self.list.number != 0 && may_tell).then_some(self.list)
    }
}
