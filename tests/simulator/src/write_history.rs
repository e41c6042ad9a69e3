//! Stores all writes to the simulated databases as a tree. Copies that have diverged are on different
//! branches.

use std::collections::BTreeSet;

use agent_core::replication::Position;

use super::packet::GROUPS;

/// The empty database.
const EMPTY: u32 = 0;

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    /// The preceding write.
    pub(super) parent: u32,
    /// Number of preceding writes.
    pub(super) depth: u32,
    /// The timeline of this write, which increases with each promotion.
    pub(super) timeline: u32,
    /// The last write before that timeline, unless it is the first.
    fork: Option<u32>,
}

#[derive(Debug)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
    /// By group: the newest write that was acknowledged to a client.
    pub(super) acknowledged: [u32; GROUPS],
    /// By group: whether a disk or an operator has lost data, so that copies may be in conflict.
    pub(super) has_lost_data: [bool; GROUPS],
    /// By group: whether a backup was restored.
    pub(super) is_restored: [bool; GROUPS],
    /// The timelines that were begun, by group.
    timelines: BTreeSet<(usize, u32)>,
}

impl Default for History {
    fn default() -> Self {
        let empty = Write { parent: EMPTY, depth: 0, timeline: 1, fork: None };
        Self {
            writes: vec![empty],
            acknowledged: [EMPTY; GROUPS],
            has_lost_data: [false; GROUPS],
            is_restored: [false; GROUPS],
            timelines: BTreeSet::new(),
        }
    }
}

impl History {
    pub(super) fn add(&mut self, parent: u32) -> u32 {
        self.add_in(self.writes[parent as usize].timeline, parent)
    }

    fn add_in(&mut self, timeline: u32, parent: u32) -> u32 {
        let before = self.writes[parent as usize];
        let fork = if before.timeline == timeline { before.fork } else { Some(parent) };
        self.writes.push(Write { parent, depth: before.depth + 1, timeline, fork });
        self.writes.len() as u32 - 1
    }

    /// Promotes a node whose newest write is `parent`, and returns the first write of the next timeline.
    /// Returns `None` if another node has begun the same timeline, because the two would be
    /// indistinguishable.
    pub(super) fn promote(&mut self, group: usize, parent: u32) -> Option<u32> {
        let timeline = self.writes[parent as usize].timeline + 1;
        self.timelines.insert((group, timeline)).then(|| self.add_in(timeline, parent))
    }

    /// Like [`Self::promote`], with a timeline that no node has begun.
    pub(super) fn promote_uniquely(&mut self, group: usize, parent: u32) -> u32 {
        let used = self.timelines.range((group, 0)..(group + 1, 0)).next_back();
        let timeline = used.map_or(1, |(_, timeline)| *timeline) + 1;
        self.timelines.insert((group, timeline));
        self.add_in(timeline, parent)
    }

    /// Returns the last write of each timeline up to `newest`, the latest first.
    pub(super) fn timeline_ends(&self, newest: u32) -> impl Iterator<Item = Write> {
        let writes = std::iter::successors(Some(newest), |write| self.writes[*write as usize].fork);
        writes.map(|write| self.writes[write as usize])
    }

    /// Returns the position of a copy, with at most `timelines` branches.
    pub(super) fn position(&self, newest: u32, timelines: usize) -> Position {
        let ends = self.timeline_ends(newest).take(timelines);
        Position { system: 1, branches: ends.map(|end| (end.timeline, u64::from(end.depth))).collect() }
    }

    pub(super) fn depth(&self, write: u32) -> u32 {
        self.writes[write as usize].depth
    }

    /// Returns whether a copy whose newest write is `newest` contains `write`.
    pub(super) fn contains(&self, newest: u32, write: u32) -> bool {
        self.ancestor(newest, self.depth(write)) == write
    }

    /// Returns the newest write that two copies share.
    pub(super) fn common_ancestor(&self, one: u32, other: u32) -> u32 {
        let depth = self.depth(one).min(self.depth(other));
        let (mut one, mut other) = (self.ancestor(one, depth), self.ancestor(other, depth));
        while one != other {
            one = self.writes[one as usize].parent;
            other = self.writes[other as usize].parent;
        }
        one
    }

    /// Returns the ancestor of `newest` at `depth`, or `newest` itself if it is not as deep.
    pub(super) fn ancestor(&self, newest: u32, depth: u32) -> u32 {
        let mut at = newest;
        while self.depth(at) > depth {
            at = self.writes[at as usize].parent;
        }
        at
    }
}
