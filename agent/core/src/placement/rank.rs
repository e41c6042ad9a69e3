//! Orders the nodes of a group. The same order decides elections, and whether a holder is replaced.

use agent_common::{Fault, Health, NodeId, Progress};

use crate::claims::GroupContext;

/// A respect in which one node ranks below another, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    Down,
    Unreachable,
    Checks,
    MissingVip,
    PartlyUnreachable,
    /// Failing checks that cost clients nothing, while another node's fault costs some of them everything.
    MinorChecks,
    Standby,
    PingGroups,
    Lossy,
    Prefer,
}

impl Difference {
    const ALL: [Self; 10] = [
        Self::Down,
        Self::Unreachable,
        Self::Checks,
        Self::MissingVip,
        Self::PartlyUnreachable,
        Self::MinorChecks,
        Self::Standby,
        Self::PingGroups,
        Self::Lossy,
        Self::Prefer,
    ];

    /// Returns whether clients get nothing from a holder with this fault. One with minor checks `can_serve`.
    pub(super) const fn is_outage(self, can_serve: bool) -> bool {
        match self {
            Self::Down | Self::Unreachable | Self::MissingVip | Self::PartlyUnreachable => true,
            Self::Checks => !can_serve,
            Self::MinorChecks | Self::Standby | Self::PingGroups | Self::Lossy | Self::Prefer => false,
        }
    }
}

/// All that a node is ranked by.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rank {
    pub(super) health: Health,
    /// True if its failing checks count as [`Difference::MinorChecks`].
    has_minor_checks: bool,
    /// The number of ping groups that it reaches.
    pub(super) score: u8,
    /// Its index in `prefer`.
    position: Option<usize>,
}

impl Rank {
    /// Returns how bad the node is in one respect.
    fn demerit(self, difference: Difference) -> usize {
        let has = |fault| usize::from(self.health.has(fault));
        let weight = usize::from(self.health.failed_weight());
        match difference {
            Difference::Down => has(Fault::Down),
            Difference::Unreachable => has(Fault::Unreachable),
            Difference::Checks => weight * usize::from(!self.has_minor_checks),
            Difference::MissingVip => has(Fault::MissingVip),
            Difference::PartlyUnreachable => has(Fault::PartlyUnreachable),
            Difference::MinorChecks => weight,
            Difference::Standby => has(Fault::Standby),
            Difference::PingGroups => usize::from(u8::MAX - self.score),
            Difference::Lossy => has(Fault::Lossy),
            Difference::Prefer => self.position.map_or(0, |position| position + 1),
        }
    }

    /// Returns the first difference, if this node ranks below `other` by it. A past fault counts like a present one.
    pub(super) fn behind(self, other: Self) -> Option<Difference> {
        let differs = |difference: &Difference| self.demerit(*difference) != other.demerit(*difference);
        let first = Difference::ALL.into_iter().find(differs)?;
        (self.demerit(first) > other.demerit(first)).then_some(first)
    }

    /// Returns the same for a node's faults and ping groups alone.
    pub(super) fn worse_than(self, other: Self) -> Option<Difference> {
        self.behind(other).filter(|first| *first != Difference::Prefer)
    }

    pub(super) fn is_healthier_than(self, other: Self) -> bool {
        other
            .worse_than(self)
            .is_some_and(|first| first != Difference::PingGroups)
    }

    /// Returns whether this node should campaign before `other`. Between equals, a past fault is the milder one.
    pub(super) fn precedes(self, other: Self) -> bool {
        let is_tie = self.worse_than(other).is_none() && other.worse_than(self).is_none();
        if is_tie && self.health != other.health {
            self.health > other.health
        } else {
            other.behind(self).is_some()
        }
    }

    pub(super) fn is_preferred_to(self, other: Self) -> bool {
        self.position < other.position
    }

    pub(super) const fn with_health(self, health: Health) -> Self {
        Self { health, ..self }
    }
}

/// The ranks of a group's nodes in one evaluation.
#[derive(Clone, Copy)]
pub(super) struct Ranks<'a> {
    pub(super) context: &'a GroupContext<'a>,
    /// True if a node fails only some of its clients. Otherwise checks rank by their total weight alone.
    has_partial_outage: bool,
}

impl<'a> Ranks<'a> {
    pub(super) fn new(context: &'a GroupContext<'a>) -> Self {
        let is_partial =
            |health: Health| health.has(Fault::MissingVip) || health.has(Fault::PartlyUnreachable);
        let mut faulty = context.claims.faulty().iter();
        Self {
            context,
            has_partial_outage: is_partial(context.local.health())
                || faulty.any(|node| is_partial(context.health_of(node))),
        }
    }

    /// Returns this node's rank, if it had this `health`.
    pub(super) fn own(self, health: Health) -> Rank {
        let context = self.context;
        self.rank(context.cluster.settings.me, health, context.local.is_failing())
    }

    pub(super) fn peer(self, node: NodeId) -> Rank {
        let context = self.context;
        let peer = context.cluster.peer(node);
        let is_failing = peer.is_some_and(|peer| peer.claim(context.group.id).progress == Progress::Failed);
        self.rank(node, context.health_of(node), is_failing)
    }

    /// Returns the peers to which this node could hand the group now.
    pub(super) fn successors(self) -> impl Iterator<Item = (NodeId, Rank)> {
        self.context
            .successors()
            .map(move |(node, _)| (node, self.peer(node)))
    }

    fn rank(self, node: NodeId, health: Health, is_failing: bool) -> Rank {
        Rank {
            health,
            has_minor_checks: self.has_partial_outage && !is_failing && !health.is_on_probation(),
            score: self.context.cluster.score(node),
            position: self.context.group.prefer.iter().position(|other| *other == node),
        }
    }
}

#[cfg(test)]
#[path = "rank_tests.rs"]
mod tests;
