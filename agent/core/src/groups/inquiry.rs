//! Lets a measurement outrank an inference. Heartbeats show only which side of a fault has more nodes, and the
//! clients may be on the other. So a node that they put in doubt asks all nodes to probe their gateway and their ping
//! groups. It *outreaches* a peer if one of those targets answers it, and is silent for the peer.
//!
//! | node | evidence | effect on its health |
//! |---|---|---|
//! | in doubt | it outreaches every node that could take the group | it is not cut off |
//! | in doubt | it may yet do so | it is not cut off before [`ANSWER_TIME`] |
//! | any | one in doubt outreaches it, and not the other way round | it is cut off, at least partly |
//!
//! Anything else leaves the decision to the heartbeats. Both effects last until a result contradicts them, so lost
//! probes and a restart of an agent move nothing. They do not depend on who holds the group, and so also undo a move.

use core::time::Duration;

use agent_common::{Claim, Inquiry, NodeSet, ProbeResults};

use crate::base::{Action, ActionQueue, Group, Instant, Reachability};
use crate::peers::Peer;
use crate::votes::Cluster;

/// The time in which a target that has just failed is found silent.
const ANSWER_TIME: Duration = Duration::from_millis(1500);

/// This node's part in the inquiry for one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Inquirer {
    advertised: Inquiry,
    /// Set while this node probes. Earlier answers do not count.
    asked_at: Option<Instant>,
    /// The eligible peers that are in doubt.
    doubted: NodeSet,
    /// The time until which the verdict of the heartbeats waits for results.
    pub(super) waits_until: Option<Instant>,
    is_overruled: bool,
    /// The onset of the fault, while a peer outreaches this node.
    outreached_since: Option<Instant>,
    /// True if a peer in doubt gets answers that this node does not get, or not yet.
    is_suspect: bool,
}

impl Inquirer {
    /// `before` is the claim of the previous process.
    pub(super) fn new(before: Option<Claim>) -> Self {
        let is_in_doubt = before.is_some_and(|claim| claim.inquiry.is_in_doubt);
        Self {
            advertised: Inquiry {
                is_in_doubt,
                ..Inquiry::NONE
            },
            ..Self::default()
        }
    }

    pub(super) fn set_results(&mut self, asked_at: Instant, results: ProbeResults) {
        if self.asked_at == Some(asked_at) {
            self.advertised.results = results;
        }
    }

    /// Starts or ends the probes, and compares the results. `successors` returns the peers that could take the group,
    /// and are no less healthy apart from their network.
    pub(super) fn evaluate(
        &mut self,
        heartbeats: Reachability,
        successors: impl FnOnce() -> NodeSet,
        peers: Peers<'_>,
        out: &mut ActionQueue,
    ) {
        let Peers { group, cluster } = peers;
        if !group.eligible_nodes.contains(cluster.settings.me) {
            self.advertised = peers.relay();
            return;
        }
        // The fault may outlast its evidence, which a restart forgets, and which needs a third node.
        let is_in_doubt = heartbeats.is_suspect || self.advertised.is_in_doubt && peers.are_unheard();
        if !group.may_probe || !is_in_doubt && !peers.live().any(|peer| peers.is_in_doubt(peer)) {
            if core::mem::take(self).asked_at.is_some() {
                out.push(Action::Probe {
                    group: group.id,
                    asked_at: None,
                });
            }
            return;
        }
        self.ask(is_in_doubt, peers, out);
        self.compare_with_doubted(peers);
        if is_in_doubt {
            self.compare_with_contenders(successors() | peers.relays_for(heartbeats.connected), peers);
        } else {
            self.is_overruled = false;
            self.waits_until = None;
        }
    }

    /// Starts the probes, and starts again for each new fault. A node in doubt is no successor, so only its own counts.
    fn ask(&mut self, is_in_doubt: bool, peers: Peers<'_>, out: &mut ActionQueue) {
        let doubted: NodeSet = peers
            .eligible()
            .filter(|peer| peers.is_in_doubt(peer))
            .map(Peer::id)
            .collect();
        let is_new = if is_in_doubt {
            !self.advertised.is_in_doubt
        } else {
            !(doubted - self.doubted).is_empty()
        };
        self.doubted = doubted;
        self.advertised.is_in_doubt = is_in_doubt;
        if is_new || self.asked_at.is_none() {
            let before = self.asked_at.replace(peers.cluster.now);
            self.advertised.results =
                before.map_or(ProbeResults::UNDECIDED, |_| self.advertised.results.expired());
            out.push(Action::Probe {
                group: peers.group.id,
                asked_at: self.asked_at,
            });
        }
    }

    fn compare_with_doubted(&mut self, peers: Peers<'_>) {
        let own = self.advertised.results;
        let cluster = peers.cluster;
        let doubted = || {
            self.doubted
                .iter()
                .filter_map(|node| Some(peers.results(cluster.peer(node)?)))
        };
        let is_proven = doubted().any(|theirs| theirs.outreaches(own) && !own.may_outreach(theirs));
        let is_possible = doubted().any(|theirs| theirs.may_outreach(own));
        self.is_suspect = doubted().any(|theirs| theirs.at_worst().may_outreach(own));
        let onset = cluster.now.before(ANSWER_TIME + cluster.settings.timing.warntime);
        self.outreached_since = self
            .outreached_since
            .filter(|_| is_possible)
            .or(is_proven.then_some(onset));
    }

    fn compare_with_contenders(&mut self, contenders: NodeSet, peers: Peers<'_>) {
        let own = self.advertised.results;
        let outreached = peers.select(|theirs| own.outreaches(theirs));
        let is_proven = (contenders - outreached).is_empty()
            && !(outreached & (contenders | peers.group.eligible_nodes)).is_empty();
        let is_possible =
            own.may_any_answer() && (contenders - peers.select(|theirs| own.may_outreach(theirs))).is_empty();
        self.is_overruled = is_proven || self.is_overruled && is_possible;
        let until = self.asked_at.unwrap_or(Instant::ZERO).after(ANSWER_TIME);
        self.waits_until = (is_possible && peers.cluster.now < until).then_some(until);
        self.is_suspect |= self.is_overruled && peers.is_any_ahead_of(own);
    }

    /// Corrects the verdict of the heartbeats. Loss stays a fault, but a milder one than that of an outreached peer.
    pub(super) fn correct(&self, found: &mut Reachability) {
        found.inquiry = self.advertised;
        if self.is_overruled || self.waits_until.is_some() {
            found.cut_off_since = None;
            found.is_unreachable = false;
            found.connected = NodeSet::EMPTY;
        }
        found.is_suspect = self.is_suspect || found.is_suspect && !self.is_overruled;
        found.cut_off_since = found.cut_off_since.or(self.outreached_since);
    }
}

/// The peers' parts in the inquiry for one group.
#[derive(Clone, Copy)]
pub(super) struct Peers<'a> {
    pub(super) group: &'a Group,
    pub(super) cluster: &'a Cluster,
}

impl<'a> Peers<'a> {
    fn live(self) -> impl Iterator<Item = &'a Peer> {
        self.cluster.peers.iter().filter(|peer| peer.is_alive())
    }

    fn eligible(self) -> impl Iterator<Item = &'a Peer> {
        self.live()
            .filter(|peer| self.group.eligible_nodes.contains(peer.id()))
    }

    /// Returns the live peers whose results match `predicate`.
    fn select(self, predicate: impl Fn(ProbeResults) -> bool) -> NodeSet {
        let matching = self.live().filter(|peer| predicate(self.results(peer)));
        matching.map(Peer::id).collect()
    }

    /// Returns whether an eligible one outreaches `own`. Each side may reach a target of its own, and then neither
    /// takes the group from the other.
    fn is_any_ahead_of(self, own: ProbeResults) -> bool {
        self.eligible().any(|peer| self.results(peer).outreaches(own))
    }

    /// Returns the peers that stand in for those of `nodes` that this node does not receive at all.
    fn relays_for(self, nodes: NodeSet) -> NodeSet {
        let live: NodeSet = self.live().map(Peer::id).collect();
        if (nodes - live).is_empty() {
            NodeSet::EMPTY
        } else {
            live - self.group.eligible_nodes
        }
    }

    /// Returns whether none is received on one of the client interfaces.
    fn are_unheard(self) -> bool {
        let mut links = self.group.client_links.iter();
        links.any(|link| {
            !self
                .cluster
                .peers
                .iter()
                .any(|peer| peer.reception(link).is_receiving())
        })
    }

    fn is_in_doubt(self, peer: &Peer) -> bool {
        peer.claim(self.group.id).inquiry.is_in_doubt
    }

    fn results(self, peer: &Peer) -> ProbeResults {
        let results = peer.claim(self.group.id).inquiry.results;
        if peer.is_joining() || !peer.has_current_claims() {
            return ProbeResults::UNDECIDED;
        }
        match self.cluster.configs.has_same_pings(peer.id()) {
            Some(true) => results,
            Some(false) => results.with_pings_of(ProbeResults::NONE),
            None => results.with_pings_of(ProbeResults::UNDECIDED),
        }
    }

    /// Returns the question of one eligible node and the best results of the others, since the two may have no link left.
    fn relay(self) -> Inquiry {
        if !self.eligible().any(|peer| self.is_in_doubt(peer)) {
            return Inquiry::NONE;
        }
        let others = self.eligible().filter(|peer| !self.is_in_doubt(peer));
        let best = others
            .map(|peer| self.results(peer))
            .min_by_key(|results| results.count_silent());
        Inquiry {
            is_in_doubt: true,
            results: best.unwrap_or_default(),
        }
    }
}
