//! A node that knows no voters: it is new, or has lost its memory. In the second case it may have forgotten changes to which it
//! agreed, and the nodes that it hears may have missed the same changes. So it believes what they say about the voters only in one of
//! two cases:
//!
//! - No later change can have come into force without one of them.
//! - It hears all nodes that its file lists, and they want the same change as its file.

use agent_common::{Electorate, NodeSet, VoterChange};

use crate::base::{ChangeDelay, Settled};
use crate::peers::Peer;

use super::majority::is_half;
use super::{Voters, told};

impl Voters {
    /// Adopts the voters that others know, if this node may believe them, or settles the first ones.
    pub(super) fn learn(&mut self, peers: &[Peer]) {
        if self.returns_to_pair(peers) {
            return;
        }
        let newest = told::newest(peers);
        if newest.number == 0 {
            return self.settle_first(peers);
        }
        let voters = newest.electorate.voters;
        // A change may be in force by now if somebody has agreed to it.
        let voters_then = match told::agreed_change(peers, newest.number) {
            Some(change) => Electorate { voters, change }.next(),
            None => voters,
        };
        // Every majority that this node was part of shares a node with this set. That node would know of a later change.
        let informed = told::who_knows(peers, newest.number);
        let is_certain = is_half(informed, voters) && is_half(informed, voters_then);
        if is_certain || self.hears_all_of_one_mind(peers, newest) {
            self.put_in_force(newest.number, voters);
        } else {
            let mut silent = (voters | voters_then) - informed;
            silent.remove(self.me);
            self.obstacle = ChangeDelay::of(silent, NodeSet::EMPTY).or(Some(ChangeDelay::Minority));
        }
    }

    /// Whether every listed node is heard, and those that know the voters want the same change as this node's file. Then all files agree,
    /// and a voter that they do not list has been removed for good.
    fn hears_all_of_one_mind(&self, peers: &[Peer], newest: Settled) -> bool {
        let wanted = self.wanted(newest.electorate.voters);
        let mut heard = NodeSet::from_iter([self.me]);
        for peer in told::living(peers) {
            heard.insert(peer.id());
            let Settled {
                number, electorate, ..
            } = peer.known.settled;
            let knows_voters = number == newest.number;
            let has_agreed = matches!(electorate.change, VoterChange::Agreed(_));
            if knows_voters && !has_agreed && electorate.change != wanted {
                return false;
            }
        }
        (self.listed - heard).is_empty()
    }

    /// Settles the listed nodes as the first voters, once all of them are heard and none knows any voters. A majority is not enough: two
    /// new machines that replace two of three nodes are a majority, and the third may still know the voters.
    fn settle_first(&mut self, peers: &[Peer]) {
        let mut heard = NodeSet::from_iter([self.me]);
        let mut differing = NodeSet::EMPTY;
        for peer in told::living(peers) {
            heard.insert(peer.id());
            if peer.known.settled.electorate.voters != self.listed {
                differing.insert(peer.id());
            }
        }
        self.obstacle = ChangeDelay::of(self.listed - heard, self.listed & differing);
        if self.obstacle.is_none() {
            self.put_in_force(1, self.listed);
        }
    }
}
