//! Who votes, and what a majority is. *Changing the voters*: docs/safety.md says why these rules are safe.
//!
//! The voters change by one vote at a time (`change`), and each change gives them the next number. A node is *at k* if k is the newest number that it
//! knows. Majorities of adjacent numbers share a node. So a voter at k votes for candidates at k and k + 1, and a candidate at k counts the votes of
//! voters at k and k - 1.
//!
//! A node without a vote, or one that knows no voters yet, neither votes nor asks. `learning` says when it believes what others say about the voters.
//!
//! Two nodes without a third have no majority to speak of. `pair` says how they get a third vote.

mod change;
mod learning;
mod majority;
mod pair;
mod told;

use core::time::Duration;

use agent_common::{Electorate, NodeId, NodeSet, VoterChange};

use crate::base::{ChangeDelay, Config, Instant, Pair, Policy, Settled, Start, VotersView};
use crate::peers::Peer;

#[derive(Clone, Debug)]
pub(crate) struct Voters {
    me: NodeId,
    /// The nodes that the configuration lists: in the end they must be the voters.
    listed: NodeSet,
    /// What this node knows about the voters, and the change that it wants. The next process gets it.
    pub(crate) known: Settled,
    /// Why the next change is not in force yet.
    obstacle: Option<ChangeDelay>,
    /// When this node agrees to the next change, if nothing but time prevents it.
    agrees_at: Option<Instant>,
    /// The file lists two nodes without a third, so the voters do not change.
    is_fixed: bool,
}

/// What a review of the voters goes by.
pub(crate) struct Round<'a> {
    pub(crate) peers: &'a [Peer],
    /// Whether this node has reserved a group, which must stay with a majority.
    pub(crate) has_reserved: bool,
    /// Whether the other nodes' promises support every lease of this node.
    pub(crate) is_supported: bool,
    /// Whether all that this node keeps is on its disk.
    pub(crate) is_saved: bool,
    pub(crate) initdead: Duration,
    pub(crate) now: Instant,
}

impl Voters {
    pub(crate) fn new(config: &Config) -> Self {
        let nodes = NodeId::all().zip(&config.nodes).filter(|(_, node)| node.vote);
        let listed = nodes.map(|(id, _)| id).collect();
        let first = Settled::first(listed);
        let is_fixed = config.quorum.policy != Policy::Majority;
        let mut known = match &config.start {
            Start::Carried(carried) => carried.settled,
            Start::Fresh => config.quorum.settled,
        };
        if is_fixed {
            known = Settled {
                number: known.number.max(1),
                pair: Pair::Yes,
                ..first
            };
        }
        let is_no_pair =
            known.pair == Pair::Yes && !is_fixed && !pair::grows(known.electorate.voters, listed);
        // Release 0.2.0 could mistake the empty list of a pair for the voters.
        if known.electorate.voters.is_empty() || is_no_pair {
            known = Settled::default();
        }
        if known.number == 0 {
            // Nothing is settled yet. The others compare this list with theirs to settle the first voters.
            known.electorate = first.electorate;
        }
        Self {
            me: config.me,
            listed,
            known,
            obstacle: None,
            agrees_at: None,
            is_fixed,
        }
    }

    /// The nodes that have a vote now.
    pub(crate) const fn nodes(&self) -> NodeSet {
        self.known.electorate.voters
    }

    /// Whether `node` has no vote, and will not get one.
    pub(crate) const fn never_votes(&self, node: NodeId) -> bool {
        !self.nodes().contains(node) && !self.listed.contains(node)
    }

    /// What heartbeats say about the voters. `is_saved`: whether all that this node keeps is on its disk.
    pub(crate) fn announced(&self, is_saved: bool) -> Settled {
        match self.known.pair {
            Pair::Yes => self.announced_by_pair(),
            Pair::Ending if !is_saved => self.announced_by_pair(),
            Pair::Ending | Pair::No => self.said(),
        }
    }

    /// What this node knows, as other nodes know it.
    fn said(&self) -> Settled {
        Settled {
            pair: Pair::No,
            ..self.known
        }
    }

    /// The voters for people.
    pub(crate) const fn view(&self) -> VotersView {
        VotersView {
            settled: self.known,
            obstacle: self.obstacle,
        }
    }

    /// Whether this node knows any voters. In a new cluster they are not settled yet.
    pub(crate) const fn are_settled(&self) -> bool {
        self.known.number != 0
    }

    /// Whether this node may vote and ask.
    pub(crate) fn may_take_part(&self) -> bool {
        self.are_settled() && self.nodes().contains(self.me)
    }

    /// The nodes among `nodes` that have a vote.
    pub(crate) fn with_vote(&self, nodes: NodeSet) -> NodeSet {
        nodes & self.nodes()
    }

    /// Whether `present` are more than half of the votes.
    pub(crate) fn is_majority(&self, present: NodeSet) -> bool {
        majority::is_majority(present, self.nodes())
    }

    /// How many votes besides this node's own make a majority.
    pub(crate) const fn others_needed(&self) -> usize {
        let majority = self.nodes().len() / 2 + 1;
        if self.nodes().contains(self.me) {
            majority - 1
        } else {
            majority
        }
    }

    /// Whether `peer` may get this node's vote.
    pub(crate) fn accepts_candidate(&self, peer: &Peer) -> bool {
        let number = peer.known.settled.number;
        let is_adjacent = number == self.known.number || Some(number) == self.known.number.checked_add(1);
        self.is_other_of_pair(peer.id()).unwrap_or(is_adjacent)
    }

    /// Whether the vote of `peer` counts for this node.
    pub(crate) fn counts_voter(&self, peer: &Peer) -> bool {
        let number = peer.known.settled.number;
        let is_adjacent = number == self.known.number || number.checked_add(1) == Some(self.known.number);
        self.is_other_of_pair(peer.id()).unwrap_or(is_adjacent)
    }

    /// Advances the change of the voters as far as possible now. Returns whether that changed what this node knows about the voters.
    pub(crate) fn review(&mut self, round: &Round<'_>) -> bool {
        if self.is_fixed {
            return false;
        }
        let at_first = self.known;
        // Each step may make another step possible.
        loop {
            let before = self.known;
            match self.known.pair {
                Pair::Yes => {
                    // The next step needs the disk.
                    self.agree_to_third(round);
                    return self.known != at_first;
                }
                Pair::Ending => self.complete_pair(round),
                Pair::No if self.are_settled() => {
                    self.adopt_newer(round.peers);
                    self.agree(round);
                    self.complete(round.peers);
                }
                Pair::No => self.learn(round.peers),
            }
            if self.known == before {
                return self.known != at_first;
            }
        }
    }

    /// When time alone may advance a change.
    pub(crate) fn wake(&self) -> Instant {
        self.agrees_at.unwrap_or(Instant::NEVER)
    }

    /// The change that this node's file wants next: first the nodes that get a vote, then those that lose theirs.
    fn wanted(&self, voters: NodeSet) -> VoterChange {
        let gains_vote = (self.listed - voters).iter().next();
        let loses_vote = (voters - self.listed).iter().next();
        gains_vote
            .or(loses_vote)
            .map_or(VoterChange::None, VoterChange::Wanted)
    }

    fn put_in_force(&mut self, number: u16, voters: NodeSet) {
        let electorate = Electorate {
            voters,
            change: VoterChange::None,
        };
        self.known = Settled {
            number,
            electorate,
            pair: Pair::No,
        };
        self.stop_waiting(None);
    }

    /// Agrees to nothing until something happens, because of `obstacle`, or because there is no change to agree to.
    const fn stop_waiting(&mut self, obstacle: Option<ChangeDelay>) {
        self.agrees_at = None;
        self.obstacle = obstacle;
    }
}

#[cfg(test)]
#[path = "voters_tests.rs"]
mod tests;
