//! Distributes the sync set of a replicated group, so that only nodes with every acknowledged write get votes (docs/internals/proofs.md).
//!
//! *In sync*: the holder publishes the sync set, which is itself and the in-sync replicas that its services
//! report. Each new set has a higher version, and is *committed* once a majority has it on disk. Until then,
//! database commits also wait for the nodes of the previous set. So whichever of the two sets a voter uses,
//! it elects a node that has all data.
//!
//! - A node adopts the newest set that it receives, if that set is committed or comes from the holder that has its vote.
//!   Any other set may have been abandoned long ago. With two nodes and no third vote, it trusts whichever node serves.
//! - A set admits a node only once it is on the voter's disk. Otherwise a restart could leave a new holder and its
//!   voters with sets that exclude each other, and no node could be elected.
//! - While the committed set contains only the holder, no other node can get a majority, so the lease does not expire.

use agent_common::{NodeId, NodeSet, VersionedSyncSet};

use crate::base::{Group, Instant, LocalServicesState, LocalStatus, ServicesReport};
use crate::peers::Peer;
use crate::votes::{Cluster, CommitTracker};

use super::candidacy::epoch_above;
use super::{Ballot, GroupContext};

/// This node's view of a group's sync set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SyncSetTracker {
    /// The sync set that this node uses.
    list: VersionedSyncSet,
    commit: CommitTracker,
    /// The nodes that the set on the local disk may still exclude, while a newer one is being written.
    excluded_on_disk: NodeSet,
    /// True if `list` must be written to disk.
    pub(crate) must_save: bool,
    /// True if this node has published `list` since it acquired the group.
    is_own: bool,
    /// The members of the next sync set. Empty until the local services have reported a version.
    wanted: NodeSet,
    version: u32,
    /// The other nodes that may take over, according to the services.
    in_sync_replicas: NodeSet,
    /// See [`ServicesReport::is_outdated`].
    is_outdated: bool,
    /// True if the services have been up since this node acquired the group.
    have_run: bool,
    /// True if this node holds the group, and no other can get a majority.
    pub(super) is_sole_member: bool,
}

impl SyncSetTracker {
    /// Restores the sync set from the `stored` one, or from the one that the previous process `advertised` if
    /// that is newer. `had_no_expiry` describes the previous process's lease.
    pub(super) fn new(
        stored: VersionedSyncSet,
        advertised: Option<VersionedSyncSet>,
        had_no_expiry: bool,
        me: NodeId,
    ) -> Self {
        let advertised = advertised.filter(|advertised| advertised.version > stored.version);
        let list = advertised.unwrap_or(stored);
        let is_sole_member = had_no_expiry && list.nodes == NodeSet::from_iter([me]);
        Self {
            list,
            commit: if advertised.is_some() {
                CommitTracker::default()
            } else {
                CommitTracker::LOCAL
            },
            excluded_on_disk: excluded(stored),
            must_save: advertised.is_some(),
            is_own: is_sole_member,
            is_sole_member,
            ..Self::default()
        }
    }

    /// Returns the sync set that must be on disk.
    pub(crate) const fn persistent_state(&self) -> VersionedSyncSet {
        self.list
    }

    /// Records that the sync set is on the local disk, once that is so.
    pub(super) const fn update_saved(&mut self, cluster: &Cluster) {
        self.commit.is_saved |= cluster.is_saved() && !self.must_save;
        if self.commit.is_saved {
            self.excluded_on_disk = excluded(self.list);
        }
    }

    /// Records that this node's claim table has contained the sync set since `version` or earlier.
    pub(super) fn mark_advertised(&mut self, version: u32) {
        self.commit.mark_advertised(self.is_own, version);
    }

    /// Returns whether the newest sync set contains `node`.
    pub(crate) fn allows(&self, node: NodeId) -> bool {
        self.list.allows(node)
    }

    /// Returns whether `node` may get this node's vote, also after a restart.
    pub(super) fn admits(&self, node: NodeId) -> bool {
        self.allows(node) && !self.excluded_on_disk.contains(node)
    }

    /// Returns whether the voters' sync sets allow `node` to get a majority. `node` itself may have a newer
    /// set that too few voters have received.
    pub(crate) fn is_electable(&self, node: NodeId, group: &Group, cluster: &Cluster) -> bool {
        let voters = &cluster.promises.voters;
        let refuses = |peer: &&Peer| !peer.claim(group.id).sync_set().allows(node);
        let refusing: NodeSet = cluster.peers.iter().filter(refuses).map(Peer::id).collect();
        self.allows(node) && voters.is_majority(voters.nodes() - refusing)
    }

    pub(super) const fn nodes(&self) -> NodeSet {
        self.list.nodes
    }

    /// Returns whether an eligible node is missing from the sync set.
    pub(crate) fn excludes_any(&self, group: &Group) -> bool {
        !self.list.nodes.is_empty() && !(group.eligible_nodes - self.list.nodes).is_empty()
    }

    /// Returns whether the sync set contains only `node`, or is about to.
    pub(crate) fn is_only(&self, node: NodeId) -> bool {
        let nodes = if self.wanted.is_empty() {
            self.list.nodes
        } else {
            self.wanted
        };
        nodes == NodeSet::from_iter([node])
    }

    /// Returns a member of the peers' sync set, if that keeps this node from being elected although its own
    /// set includes it.
    pub(crate) fn reserved_elsewhere(&self, group: &Group, cluster: &Cluster) -> Option<NodeId> {
        let me = cluster.settings.me;
        if !self.allows(me) || self.is_electable(me, group, cluster) {
            return None;
        }
        let mut lists = cluster.peers.iter().map(|peer| peer.claim(group.id).sync_set());
        lists.find(|list| !list.allows(me))?.nodes.iter().next()
    }

    /// Returns the node for which the group is effectively reserved, if the sync set excludes an eligible
    /// node. That is its only member, or the first of several if none is reachable.
    pub(crate) fn reserved_for(&self, group: &Group, cluster: &Cluster) -> Option<NodeId> {
        let nodes = self.list.nodes;
        let is_reachable = |node: NodeId| cluster.peer(node).is_none_or(Peer::is_reachable);
        let is_waited_for = nodes.len() == 1 || !nodes.iter().any(is_reachable);
        let is_reserved = self.excludes_any(group) && is_waited_for;
        nodes.iter().next().filter(|_| is_reserved)
    }

    /// Removes nodes that the operator has powered off. If the set becomes empty, any node may serve the data
    /// that it has.
    pub(crate) fn abandon_nodes(&mut self, nodes: NodeSet) {
        if !(self.list.nodes & nodes).is_empty() {
            self.replace(VersionedSyncSet {
                nodes: self.list.nodes - nodes,
                ..self.list
            });
        }
    }

    pub(crate) const fn handle_report(&mut self, report: ServicesReport) {
        self.in_sync_replicas = report.in_sync_replicas;
        self.is_outdated = report.is_outdated;
    }

    /// On the holder: derives the next sync set from the services' report, if it has one.
    pub(super) fn update_from_services(&mut self, context: &GroupContext<'_>) {
        let Some(version) = context.local.sync_set_version else {
            return;
        };
        // What the services knew before this node acquired the group may be stale. After a mere restart it is
        // still valid, since no other node has written.
        self.have_run |= context.local.services == LocalServicesState::Up;
        let is_new = !self.have_run && !self.is_outdated;
        self.wanted = match version {
            0 => context.group.eligible_nodes,
            _ if is_new => NodeSet::EMPTY,
            _ => self.in_sync_replicas,
        };
        self.wanted.insert(context.cluster.settings.me);
        self.version = version;
    }

    /// Resets the holder's state, once this node no longer votes for itself.
    pub(super) const fn release(&mut self) {
        self.is_own = false;
        self.is_sole_member = false;
        self.wanted = NodeSet::EMPTY;
        self.have_run = false;
    }

    /// Adopts the newest trustworthy sync set that a peer advertises.
    pub(super) fn adopt_from_peers(&mut self, ballot: &Ballot, context: &GroupContext<'_>) {
        let group = context.group.id;
        let peers = context.cluster.peers.iter();
        for peer in peers.filter(|peer| peer.is_reachable() && peer.table_is_known()) {
            let theirs = peer.claim(group).sync_set();
            let is_voted_for =
                ballot.candidate == Some(peer.id()) || context.cluster.promises.two_node.is_some();
            let is_valid = theirs.is_committed || is_voted_for && peer.claim(group).held();
            if theirs.version > self.list.version && is_valid {
                self.replace(theirs);
            } else if theirs.version == self.list.version {
                self.list.is_committed |= theirs.is_committed;
            }
        }
    }

    /// On the holder: publishes the sync set that the services need, and checks whether it is committed.
    /// `votes` are the voters, and `promised` the expiry of their promises.
    pub(super) fn publish(&mut self, votes: NodeSet, promised: Instant, context: &GroupContext<'_>) {
        let cluster = context.cluster;
        let me = cluster.settings.me;
        let highest = self.highest_number(context);
        if self.needs_new_list(highest) && self.may_publish(promised > cluster.now, me) {
            self.replace(VersionedSyncSet {
                nodes: self.wanted,
                version: epoch_above(highest, cluster.wall_ms(), me),
                is_committed: false,
            });
            self.is_own = true;
        }
        if self.is_own {
            self.count(votes, context);
        }
        let is_in_force = self.is_sole_member || self.is_own && self.list.is_committed;
        self.is_sole_member = is_in_force && self.list.nodes == NodeSet::from_iter([me]);
    }

    /// Returns whether the services need another set than the cluster's newest, whose version is `highest`.
    fn needs_new_list(&self, highest: u64) -> bool {
        if self.wanted.is_empty() {
            return false;
        }
        let is_newest = self.list.version == highest;
        if !is_newest || self.list.nodes != self.wanted {
            return true;
        }
        // An earlier holder's committed set is sufficient, unless the local services wait for a version of
        // their own to be committed.
        let is_sufficient = self.list.is_committed && self.version == 0;
        !self.is_own && !is_sufficient
    }

    /// Returns whether the lease survives a new set. A lease without expiry depends on promises again as soon
    /// as the set includes another node.
    fn may_publish(&self, has_promises: bool, me: NodeId) -> bool {
        let admits_others = self.is_sole_member && !self.is_only(me);
        has_promises || !admits_others
    }

    /// Returns the highest sync set version of all nodes.
    fn highest_number(&self, context: &GroupContext<'_>) -> u64 {
        let peers = context.cluster.peers.iter();
        let numbers = peers.map(|peer| peer.claim(context.group.id).sync_set().version);
        numbers.fold(self.list.version, u64::max)
    }

    /// Marks this node's sync set as committed once a majority has it on disk.
    fn count(&mut self, votes: NodeSet, context: &GroupContext<'_>) {
        let group = context.group.id;
        let cluster = context.cluster;
        let VersionedSyncSet {
            nodes,
            version: number,
            ..
        } = self.list;
        let has_list = |peer: &Peer| {
            let theirs = peer.claim(group).sync_set();
            votes.contains(peer.id()) && (theirs.nodes, theirs.version) == (nodes, number)
        };
        let voters = &cluster.promises.voters;
        self.commit
            .count(has_list, cluster.settings.me, &cluster.peers, voters);
        self.list.is_committed |= self.commit.has_majority;
    }

    fn replace(&mut self, list: VersionedSyncSet) {
        let is_sole_member = self.is_sole_member && list.nodes == self.list.nodes;
        self.list = list;
        self.excluded_on_disk = self.excluded_on_disk | excluded(list);
        self.commit = CommitTracker::default();
        self.must_save = true;
        self.is_own = false;
        self.is_sole_member = is_sole_member;
    }

    /// Returns the latest [`crate::ServicesReport::sync_set_version`] that both this node and a majority have
    /// on disk, or 0.
    pub(crate) fn committed_version(&self, local: &LocalStatus) -> u32 {
        let is_committed = self.is_own && self.list.is_committed && self.commit.is_saved;
        let is_newest = self.list.nodes == self.wanted;
        local
            .sync_set_version
            .filter(|_| is_committed && is_newest)
            .unwrap_or(0)
    }

    /// Returns the sync set to include in this node's claim. A candidate advertises only a committed set or
    /// its own, since peers would take any set from it for the newest.
    pub(super) fn advertised(&self, is_candidate: bool) -> Option<VersionedSyncSet> {
        let is_stored = self.commit.is_saved && !is_candidate;
        let may_advertise = is_stored || self.is_own || self.list.is_committed;
        (self.list.version != 0 && may_advertise).then_some(self.list)
    }
}

/// Returns the nodes that get no votes by this set. An empty set excludes none.
const fn excluded(list: VersionedSyncSet) -> NodeSet {
    if list.nodes.is_empty() {
        NodeSet::EMPTY
    } else {
        NodeSet(!list.nodes.0)
    }
}
