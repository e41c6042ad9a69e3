//! Defines the *watermark*: a recent position of a group's data, which all voters remember outside the data
//! volumes. It reveals that a volume was reverted, or that a primary was restored.
//!
//! The primary proposes a new one about once a second (`publisher`). The agents exchange it, keep the greatest,
//! and write it to disk. Nothing waits for that, so a voter may have an older one, or none.
//!
//! [`Position`] and [`WatermarkKind`] are wire formats of `reports`: change no field.

use alloc::borrow::ToOwned as _;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use serde::{Deserialize, Serialize};

/// A position in a database's log, with the history that leads to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// Identifies the database, or is 0 if the engine cannot.
    pub system: u32,
    /// The end of each branch of the history: a timeline, or the transactions that one server wrote.
    pub branches: BTreeMap<u32, u64>,
}

impl Position {
    /// Returns whether data at this position miss something of `other`. Different databases are not comparable.
    pub fn lacks(&self, other: &Self) -> bool {
        let mut branches = other.branches.iter();
        self.system == other.system
            && branches.any(|(branch, end)| self.branches.get(branch).unwrap_or(&0) < end)
    }

    /// Returns whether these data end at or before the `tip` of their history. A branch that `tip` omits shares
    /// its numbering.
    pub(super) fn precedes(&self, tip: &Self) -> bool {
        let last = tip.branches.values().max();
        let mut branches = self.branches.iter();
        self.system == tip.system
            && branches.all(|(branch, end)| Some(end) <= tip.branches.get(branch).or(last))
    }
}

/// The meaning of a watermark's position and node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WatermarkKind {
    /// The position no longer binds any node.
    #[default]
    Cleared,
    /// The node's primary has flushed the position. A failover may lose it.
    Flushed,
    /// Every synchronous replica had it too, so no node may serve without it.
    Acknowledged,
    /// The operator has chosen the node's data, and no other may serve. The position is that of the previous primary.
    Chosen,
    /// The node's primary has gone back to the position. It stays while a node is unrelated and none is in sync.
    Restored,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Watermark {
    /// Increases with each restore, forced service and choice of the operator, so that no update undoes one.
    pub era: u32,
    pub number: u64,
    pub kind: WatermarkKind,
    pub node: String,
    pub position: Position,
    /// The nodes that have not replicated since a restore. Their data may differ from the primary's anywhere.
    pub unrelated: BTreeSet<String>,
    /// The nodes whose data the operator has given up, until they replicate again.
    pub abandoned: BTreeSet<String>,
    /// The replicas that have exceeded `max_lag`, with their lag in bytes. They may not serve without the position.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lags: BTreeMap<String, u64>,
}

impl Watermark {
    /// Returns the node that the operator has chosen, until it serves.
    pub fn chosen(&self) -> Option<&String> {
        (self.kind == WatermarkKind::Chosen).then_some(&self.node)
    }

    /// Returns the lag for which `node` may not be promoted.
    pub fn lag(&self, node: &str) -> Option<u64> {
        self.lags
            .get(node)
            .copied()
            .filter(|_| self.kind == WatermarkKind::Flushed)
    }

    /// Returns a copy that supersedes this watermark.
    pub(super) fn next(&self) -> Self {
        Self {
            number: self.number.saturating_add(1),
            ..self.clone()
        }
    }

    /// Returns a copy that also supersedes all updates of this watermark.
    pub(super) fn next_era(&self) -> Self {
        Self {
            era: self.era.saturating_add(1),
            lags: BTreeMap::new(),
            ..self.next()
        }
    }
}

/// What one agent remembers about a group's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watermarks {
    pub newest: Watermark,
    /// The last [`WatermarkKind::Acknowledged`] one of this node's own primary, until the node replicates. A
    /// successor that was promoted without it cannot supersede it.
    pub own: Option<Watermark>,
    /// Set while a reachable voter may have a newer watermark.
    pub is_pending: bool,
}

impl Watermarks {
    /// Adopts a peer's watermark if it is newer.
    pub fn merge(&mut self, watermark: &Watermark) {
        if *watermark > self.newest {
            self.newest.clone_from(watermark);
        }
    }

    /// Processes a report of the local executor. Only the holder may begin an era above the watermark of another node:
    /// a deposed primary lacks the commits of its successor, and would report that as a restore.
    pub fn record(&mut self, proposal: Option<&Watermark>, is_holder: bool, is_streaming: bool) {
        let newest = &self.newest;
        let accepted = proposal
            .filter(|proposal| is_holder || proposal.era <= newest.era || proposal.node == newest.node);
        if let Some(proposal) = accepted {
            self.merge(proposal);
            if proposal.kind == WatermarkKind::Acknowledged {
                self.own = Some(proposal.clone());
            }
        }
        let era = self.newest.era;
        self.own.take_if(|own| is_streaming || own.era != era);
    }

    /// Records that service is forced without the data of `nodes`.
    pub fn abandon(&mut self, nodes: &BTreeSet<String>) {
        let mut next = self.newest.next_era();
        next.kind = WatermarkKind::Cleared;
        next.abandoned.extend(nodes.iter().cloned());
        // The restored primary is as unrelated to the others as they are to it.
        if !next.unrelated.is_empty() {
            next.unrelated.extend(nodes.iter().cloned());
        }
        self.newest = next;
        self.own = None;
    }

    /// Records that the data of `node` replace those of all `others`. If it only lags behind them, a rewind suffices.
    pub fn choose(&mut self, node: &str, others: BTreeSet<String>) {
        let unrelated = match self.newest.lag(node) {
            Some(_) => &self.newest.unrelated,
            None => &others,
        };
        self.newest = Watermark {
            kind: WatermarkKind::Chosen,
            node: node.to_owned(),
            unrelated: unrelated.clone(),
            abandoned: others,
            ..self.newest.next_era()
        };
        self.own = None;
    }

    /// Returns a copy without the parts that change with every commit.
    pub fn without_positions(&self) -> Self {
        Self {
            newest: Watermark {
                number: 0,
                position: Position::default(),
                lags: self.newest.lags.keys().map(|node| (node.clone(), 0)).collect(),
                ..self.newest.clone()
            },
            own: None,
            is_pending: self.is_pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(system: u32, branches: &[(u32, u64)]) -> Position {
        Position {
            system,
            branches: branches.iter().copied().collect(),
        }
    }

    fn acknowledged(number: u64) -> Watermark {
        Watermark {
            number,
            kind: WatermarkKind::Acknowledged,
            ..Watermark::default()
        }
    }

    #[test]
    fn a_position_lacks_another_unless_each_branch_is_as_long() {
        let watermark = position(7, &[(2, 50)]);
        for (own, lacks) in [
            (position(7, &[(1, 10), (2, 50)]), false),
            (position(7, &[(2, 60), (3, 90)]), false),
            (position(7, &[(1, 10), (2, 49)]), true),
            (position(7, &[(2, 40), (3, 90)]), true),
            (position(7, &[(1, 90)]), true),
            (position(8, &[(1, 5)]), false),
        ] {
            assert_eq!(own.lacks(&watermark), lacks, "{own:?}");
        }
    }

    #[test]
    fn a_late_update_of_the_old_primary_undoes_no_decision() {
        let mut watermarks = Watermarks::default();
        watermarks.choose("beta", ["alpha".to_owned()].into());
        watermarks.record(Some(&acknowledged(99)), false, false);
        assert_eq!(watermarks.newest.chosen().map(String::as_str), Some("beta"));
        assert_eq!(watermarks.own, None);
    }

    #[test]
    fn only_the_holder_begins_an_era_above_the_watermark_of_another_node() {
        let by = |node: &str, era| Watermark {
            era,
            node: node.to_owned(),
            ..acknowledged(1)
        };
        for (proposal, is_holder, is_accepted) in [
            (by("alpha", 1), false, false),
            (by("alpha", 1), true, true),
            (by("alpha", 0), false, true),
            (by("beta", 1), false, true),
        ] {
            let mut watermarks = Watermarks::default();
            watermarks.merge(&by("beta", 0));
            watermarks.record(Some(&proposal), is_holder, false);
            assert_eq!(watermarks.own.is_some(), is_accepted, "{proposal:?}, {is_holder}");
            assert_eq!(watermarks.newest.era, if is_accepted { proposal.era } else { 0 });
        }
    }

    #[test]
    fn a_former_primary_remembers_its_own_watermark_until_it_replicates() {
        let mut watermarks = Watermarks::default();
        watermarks.record(Some(&acknowledged(1)), true, false);
        watermarks.merge(&acknowledged(2));
        watermarks.record(None, false, false);
        assert_eq!(watermarks.own, Some(acknowledged(1)));
        watermarks.record(None, false, true);
        assert_eq!((watermarks.own, watermarks.newest), (None, acknowledged(2)));
    }
}
