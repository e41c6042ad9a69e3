//! From two nodes to three. Two nodes without a third go by a tie-break, and no majority could stop them. So nobody counts the third
//! vote before both have given the tie-break up:
//!
//! ```text
//! Pair::Yes ──▶ Pair::Ending ──▶ Pair::No: three voters, number + 1
//! ```
//! - *Yes*: the pair serves as before, whatever its files say. Each node says which vote it wants next, and names no voters. While
//!   others hear that, they adopt none.
//! - A node agrees when the other one and the third have been heard, and have wanted the same, for `initdead`. From then on its leases
//!   need the other node's promise. It agrees only if they have it, writes that to disk, and says so then.
//! - The third has its vote when both have agreed.
//!
//! The third node may remember voters of earlier times, under a higher number. So the pair goes on above every number that it hears.

use core::cmp::Ordering;

use agent_common::{Electorate, NodeId, NodeSet, VoterChange};

use crate::base::{ChangeDelay, Pair, Settled};
use crate::peers::Peer;

use super::{Round, Voters, told};

/// Whether a file that lists these nodes adds some to the pair `voters`.
pub(super) fn grows(voters: NodeSet, listed: NodeSet) -> bool {
    (voters - listed).is_empty() && voters != listed
}

impl Voters {
    /// Whether this node goes by the tie-break of a pair.
    pub(crate) fn are_pair(&self) -> bool {
        self.known.pair == Pair::Yes
    }

    /// Whether `node` is the other one of the pair. `None` if this node is of no pair: numbers then say whose votes count. Two nodes
    /// count each other's votes whatever number they say, since nobody else can settle the next voters.
    pub(super) fn is_other_of_pair(&self, node: NodeId) -> Option<bool> {
        match self.known.pair {
            Pair::Yes | Pair::Ending => Some(self.nodes().contains(node)),
            Pair::No => None,
        }
    }

    /// What the heartbeats of a pair say. The last release counts only votes of the first voters, and a slow line saves the bytes of
    /// the list.
    pub(super) fn announced_by_pair(&self) -> Settled {
        let change = match self.known.electorate.change {
            VoterChange::None => VoterChange::None,
            VoterChange::Wanted(node) | VoterChange::Agreed(node) => VoterChange::Wanted(node),
        };
        Settled {
            number: 1,
            electorate: Electorate {
                voters: NodeSet::EMPTY,
                change,
            },
            pair: Pair::No,
        }
    }

    /// One of a pair that has lost its memory, and has the file with a third node, finds the other one. It votes again, and goes by no
    /// tie-break. If it is wrong, and that node is of another pair, its vote does not count there.
    pub(super) fn returns_to_pair(&mut self, peers: &[Peer]) -> bool {
        let mut others =
            told::living(peers).filter(|peer| told::is_of_pair(peer) && self.listed.contains(peer.id()));
        let Some(change @ VoterChange::Wanted(third)) =
            others.next().map(|other| other.known.settled.electorate.change)
        else {
            return false;
        };
        let voters = self.listed - NodeSet::from_iter([third]);
        let is_one_of_two = voters.len() == 2 && voters.contains(self.me) && self.listed.len() == 3;
        if is_one_of_two {
            self.known = Settled {
                number: 1,
                electorate: Electorate { voters, change },
                pair: Pair::Yes,
            };
        }
        is_one_of_two
    }

    /// Gives up the tie-break for a third vote, once nothing is in the way.
    pub(super) fn agree_to_third(&mut self, round: &Round<'_>) {
        let other = self.other_of_pair(round.peers);
        let agreed = other.and_then(|other| self.third_agreed_by(other));
        let Some(third) = agreed.or_else(|| self.third_wanted()) else {
            return;
        };
        self.known.electorate.change = VoterChange::Wanted(third);
        if let Some(obstacle) = self.find_obstacle_to_third(third, other, round) {
            return self.stop_waiting(Some(obstacle));
        }
        // The other one has waited already.
        if agreed.is_some() || self.has_waited(round) {
            self.stop_waiting(None);
            self.known.number = self.number_above_all(round.peers);
            self.known.electorate.change = VoterChange::Agreed(third);
            self.known.pair = Pair::Ending;
        }
    }

    /// Gives the third node its vote, once the other one of the pair has agreed, too.
    pub(super) fn complete_pair(&mut self, round: &Round<'_>) {
        if !round.is_saved {
            return self.stop_waiting(Some(ChangeDelay::Unsaved));
        }
        let Some(other) = self.other_of_pair(round.peers) else {
            let others = self.nodes() - NodeSet::from_iter([self.me]);
            return self.stop_waiting(ChangeDelay::of(others, NodeSet::EMPTY));
        };
        let (
            id,
            Settled {
                number, electorate, ..
            },
        ) = (other.id(), other.known.settled);
        let has_agreed = electorate == self.known.electorate;
        match number.cmp(&self.known.number) {
            Ordering::Equal if has_agreed => self.put_in_force(number.saturating_add(1), electorate.next()),
            Ordering::Greater if has_agreed => self.known.number = number,
            // The other one has heard of this node's agreement first, and has gone on.
            Ordering::Greater => self.put_in_force(number, electorate.voters),
            Ordering::Less | Ordering::Equal => self.wait_for_other(id, electorate),
        }
    }

    /// The other one of the pair has not agreed to the same third vote.
    fn wait_for_other(&mut self, other: NodeId, said: Electorate) {
        let VoterChange::Agreed(third) = self.known.electorate.change else {
            return;
        };
        let obstacle = match said.change {
            // Both have agreed, to different nodes: their files changed at the same moment. The first one keeps to its word.
            VoterChange::Agreed(_) if other < self.me => {
                self.known.electorate.change = said.change;
                None
            }
            VoterChange::Agreed(_) => Some(ChangeDelay::OtherVote),
            VoterChange::Wanted(node) if node == third => Some(ChangeDelay::OtherVote),
            VoterChange::Wanted(_) | VoterChange::None => {
                ChangeDelay::of(NodeSet::EMPTY, NodeSet::from_iter([other]))
            }
        };
        self.stop_waiting(obstacle);
    }

    /// The node that this node's file adds to the pair.
    fn third_wanted(&self) -> Option<NodeId> {
        (self.listed - self.nodes()).iter().next()
    }

    /// The node to whose vote the other one of the pair has agreed, if this node's file lists it.
    fn third_agreed_by(&self, other: &Peer) -> Option<NodeId> {
        let said = other.known.settled.electorate;
        match said.change {
            VoterChange::Agreed(third) if said.voters == self.nodes() && self.listed.contains(third) => {
                Some(third)
            }
            VoterChange::Agreed(_) | VoterChange::Wanted(_) | VoterChange::None => None,
        }
    }

    fn other_of_pair<'a>(&self, peers: &'a [Peer]) -> Option<&'a Peer> {
        told::living(peers).find(|peer| self.nodes().contains(peer.id()))
    }

    fn find_obstacle_to_third(
        &self,
        third: NodeId,
        other: Option<&Peer>,
        round: &Round<'_>,
    ) -> Option<ChangeDelay> {
        if round.has_reserved {
            return Some(ChangeDelay::Reserved);
        }
        let heard: NodeSet = told::living(round.peers).map(Peer::id).chain([self.me]).collect();
        let needed = self.nodes() | NodeSet::from_iter([third]);
        let differing = told::living(round.peers).filter(|peer| !self.wants_same(peer, third));
        let others = self.listed & differing.map(Peer::id).collect();
        let in_the_way = ChangeDelay::of(needed - heard, others);
        // A node that has lost its memory votes for nobody until the third vote is agreed on.
        let has_memory = other.is_some_and(|other| other.known.settled.number != 0);
        in_the_way.or_else(|| (has_memory && !round.is_supported).then_some(ChangeDelay::OtherVote))
    }

    /// Whether `peer` wants the vote of `third`, as far as it says.
    fn wants_same(&self, peer: &Peer, third: NodeId) -> bool {
        let Settled {
            number, electorate, ..
        } = peer.known.settled;
        let wanted = [VoterChange::Wanted(third), VoterChange::Agreed(third)];
        if self.nodes().contains(peer.id()) && number != 0 {
            wanted.contains(&electorate.change)
        } else {
            // A new node says what its file lists. One that was a voter earlier says what it remembers.
            number != 0 || electorate.voters == self.listed
        }
    }

    /// The number of the pair: above those of all others that it hears.
    fn number_above_all(&self, peers: &[Peer]) -> u16 {
        let numbers = told::living(peers).map(|peer| {
            let number = peer.known.settled.number;
            if self.nodes().contains(peer.id()) {
                number
            } else {
                number.saturating_add(1)
            }
        });
        numbers.fold(self.known.number, u16::max)
    }
}
