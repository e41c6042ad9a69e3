//! Tracks how many ping groups each node reaches, and since when one node has had a better score than
//! another.

use agent_core::{LEAD_ENDS_AT_ONCE, is_broken};

use super::packet::{GROUPS, NODES};
use super::script::field::{Set, members};

/// Start and end of the interval in which one node has a better score than another, in true nanoseconds. The
/// end is `u64::MAX` while it lasts.
pub(super) type Lead = Option<(u64, u64)>;

#[derive(Debug, Default)]
pub(super) struct PingScores {
    scores: [u8; NODES],
    /// Bitmask of the nodes to which the tie-break ping group replies.
    pub(super) replies_to: u8,
    /// Indexed by the node with the better score, and then by the node with the worse.
    pub(super) leads: [[Lead; NODES]; NODES],
    /// By group: the time of its last transition.
    pub(super) transition_at: [u64; GROUPS],
}

impl PingScores {
    pub(super) fn score(&self, node: u8) -> u8 {
        self.scores[usize::from(node)]
    }

    /// Makes the tie-break ping group reply to `node` from now on.
    pub(super) fn enable_replies(&mut self, node: u8) {
        self.replies_to |= 1 << node;
    }

    /// Sets the score of `nodes` from now on. A lead continues after a break of less than `keepalive`, which the
    /// other nodes may never see.
    pub(super) fn set(&mut self, nodes: Set, score: u8, now: u64, keepalive: u64) {
        members(nodes).for_each(|node| self.scores[usize::from(node)] = score);
        let keepalive = if is_broken(LEAD_ENDS_AT_ONCE) { 0 } else { keepalive };
        for one in 0..NODES {
            for other in 0..NODES {
                let leads = self.scores[one] > self.scores[other];
                let lead = &mut self.leads[one][other];
                *lead = match *lead {
                    Some((_, u64::MAX)) | None if leads => lead.or(Some((now, u64::MAX))),
                    Some((since, u64::MAX)) => Some((since, now)),
                    Some((since, until)) if leads && now - until < keepalive => Some((since, u64::MAX)),
                    Some(_) if leads => Some((now, u64::MAX)),
                    Some(_) | None => *lead,
                };
            }
        }
    }
}
