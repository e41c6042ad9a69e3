//! Tracks the cluster membership, which defines the voters and the majority. *Changing the voters*:
//! docs/internals/proofs.md proves these rules safe.
//!
//! The membership changes by one voter at a time (`change`), and each change increments its version. A node
//! is *at k* if k is the highest version that it knows. Majorities of adjacent versions overlap. So a voter
//! at k votes for candidates at k and k + 1, and a candidate at k counts the votes of voters at k and k - 1.
//!
//! A non-voter, or a node that knows no membership yet, neither votes nor campaigns. `bootstrap` decides when
//! such a node trusts its peers' membership.
//!
//! Two nodes without a third use a tie-break instead of a majority. `pair` adds their third voter.

mod bootstrap;
mod change;
mod majority;
mod pair;
mod peer_views;

use core::time::Duration;

use agent_common::{NodeId, NodeSet, VoterChange, VoterConfig};

use crate::base::{Config, Instant, Membership, MembershipBlocker, PairMode, Policy, Start, VotersView};
use crate::peers::Peer;

#[derive(Clone, Debug)]
pub(crate) struct Voters {
    me: NodeId,
    /// The voters according to the configuration, which the membership converges to.
    listed: NodeSet,
    /// The current membership and the change that this node wants. It is passed to the next process at a
    /// restart.
    pub(crate) membership: Membership,
    /// The condition that blocks the next change.
    blocker: Option<MembershipBlocker>,
    /// The time at which this node agrees to the next change, unless something blocks it.
    agrees_at: Option<Instant>,
    /// True if the configuration has a two-node policy, so that the voters do not change.
    is_fixed: bool,
}

/// The inputs for evaluating the membership.
pub(crate) struct MembershipContext<'a> {
    pub(crate) peers: &'a [Peer],
    /// True if this node has stored a vote that reserves a group for one node. That vote must keep its
    /// majority.
    pub(crate) has_reserved: bool,
    /// True if other nodes' promises support every local lease.
    pub(crate) is_supported: bool,
    /// True if the current persistent state is on disk.
    pub(crate) is_saved: bool,
    pub(crate) initdead: Duration,
    pub(crate) now: Instant,
}

impl Voters {
    pub(crate) fn new(config: &Config) -> Self {
        let nodes = NodeId::all().zip(&config.nodes).filter(|(_, node)| node.vote);
        let listed = nodes.map(|(id, _)| id).collect();
        let first = Membership::initial(listed);
        let is_fixed = config.quorum.policy != Policy::Majority;
        let mut membership = match &config.start {
            Start::Resumed(handover) => handover.membership,
            Start::Fresh => config.quorum.membership,
        };
        if is_fixed {
            membership = Membership {
                version: membership.version.max(1),
                pair: PairMode::Yes,
                ..first
            };
        }
        let is_no_pair = membership.pair == PairMode::Yes
            && !is_fixed
            && !pair::grows(membership.voter_config.voters, listed);
        // Release 0.2.0 could store the empty list of a pair as the voters.
        if membership.voter_config.voters.is_empty() || is_no_pair {
            membership = Membership::default();
        }
        if membership.version == 0 {
            // No membership exists yet. The peers compare this list with theirs to establish the first one.
            membership.voter_config = first.voter_config;
        }
        Self {
            me: config.me,
            listed,
            membership,
            blocker: None,
            agrees_at: None,
            is_fixed,
        }
    }

    /// Returns the current voters.
    pub(crate) const fn nodes(&self) -> NodeSet {
        self.membership.voter_config.voters
    }

    /// Returns whether `node` is not a voter, and will not become one.
    pub(crate) const fn never_votes(&self, node: NodeId) -> bool {
        !self.nodes().contains(node) && !self.listed.contains(node)
    }

    /// Returns the membership to advertise in heartbeats. `is_saved` is true if the current persistent state
    /// is on disk.
    pub(crate) fn advertised(&self, is_saved: bool) -> Membership {
        match self.membership.pair {
            PairMode::Yes => self.advertised_by_pair(),
            PairMode::Ending if !is_saved => self.advertised_by_pair(),
            PairMode::Ending | PairMode::No => self.as_seen_by_peers(),
        }
    }

    /// Returns the membership as a peer would record it, without the two-node mode.
    fn as_seen_by_peers(&self) -> Membership {
        Membership {
            pair: PairMode::No,
            ..self.membership
        }
    }

    pub(crate) const fn view(&self) -> VotersView {
        VotersView {
            membership: self.membership,
            blocker: self.blocker,
        }
    }

    /// Returns whether this node knows any membership. A new cluster has none yet.
    pub(crate) const fn are_established(&self) -> bool {
        self.membership.version != 0
    }

    /// Returns whether this node may vote and campaign.
    pub(crate) fn may_participate(&self) -> bool {
        self.are_established() && self.nodes().contains(self.me)
    }

    /// Returns the voters among `nodes`.
    pub(crate) fn with_vote(&self, nodes: NodeSet) -> NodeSet {
        nodes & self.nodes()
    }

    /// Returns whether `present` includes more than half of the voters.
    pub(crate) fn is_majority(&self, present: NodeSet) -> bool {
        majority::is_majority(present, self.nodes())
    }

    /// Returns the number of votes that a majority needs besides this node's own.
    pub(crate) const fn others_needed(&self) -> usize {
        let majority = self.nodes().len() / 2 + 1;
        if self.nodes().contains(self.me) {
            majority - 1
        } else {
            majority
        }
    }

    /// Returns whether `peer` may get this node's vote.
    pub(crate) fn accepts_candidate(&self, peer: &Peer) -> bool {
        let version = peer.known.membership.version;
        let is_adjacent =
            version == self.membership.version || Some(version) == self.membership.version.checked_add(1);
        self.is_other_of_pair(peer.id()).unwrap_or(is_adjacent)
    }

    /// Returns whether `peer`'s vote counts for this node.
    pub(crate) fn counts_voter(&self, peer: &Peer) -> bool {
        let version = peer.known.membership.version;
        let is_adjacent =
            version == self.membership.version || version.checked_add(1) == Some(self.membership.version);
        self.is_other_of_pair(peer.id()).unwrap_or(is_adjacent)
    }

    /// Advances the membership change as far as possible. Returns whether the local membership state changed.
    pub(crate) fn evaluate(&mut self, context: &MembershipContext<'_>) -> bool {
        if self.is_fixed {
            return false;
        }
        let initial = self.membership;
        // Each step may make another step possible.
        loop {
            let before = self.membership;
            match self.membership.pair {
                PairMode::Yes => {
                    // The next step must wait for the disk.
                    self.agree_to_third(context);
                    return self.membership != initial;
                }
                PairMode::Ending => self.complete_pair(context),
                PairMode::No if self.are_established() => {
                    self.adopt_newer(context.peers);
                    self.agree(context);
                    self.complete(context.peers);
                }
                PairMode::No => self.bootstrap(context.peers),
            }
            if self.membership == before {
                return self.membership != initial;
            }
        }
    }

    /// Returns the time at which a timer may advance the change.
    pub(crate) fn next_wakeup(&self) -> Instant {
        self.agrees_at.unwrap_or(Instant::NEVER)
    }

    /// Returns the next change that the local configuration requires. Additions come before removals.
    fn wanted(&self, voters: NodeSet) -> VoterChange {
        let gains_vote = (self.listed - voters).iter().next();
        let loses_vote = (voters - self.listed).iter().next();
        gains_vote
            .or(loses_vote)
            .map_or(VoterChange::None, VoterChange::Wanted)
    }

    fn activate(&mut self, version: u16, voters: NodeSet) {
        let voter_config = VoterConfig {
            voters,
            change: VoterChange::None,
        };
        self.membership = Membership {
            version,
            voter_config,
            pair: PairMode::No,
        };
        self.stop_waiting(None);
    }

    /// Stops the agreement timer, because of `blocker` or because no change is pending.
    const fn stop_waiting(&mut self, blocker: Option<MembershipBlocker>) {
        self.agrees_at = None;
        self.blocker = blocker;
    }
}

#[cfg(test)]
#[path = "voters_tests.rs"]
mod tests;
