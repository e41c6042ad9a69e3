//! Proposes the group's next watermark.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use core::time::Duration;

use super::desired::DesiredState;
use super::observation::PrimaryState;
use super::replicas::Replicas;
use super::state::PersistentState;
use super::watermark::{Position, Watermark, WatermarkKind};
use crate::base::Instant;

/// Minimum interval between two watermarks that differ only in their position. Each costs every data node a
/// write. It is a little shorter than the polling interval.
const INTERVAL: Duration = Duration::from_millis(900);

/// One observation of a primary that holds the group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample<'a> {
    pub(super) primary: &'a PrimaryState,
    pub(super) position: &'a Position,
    pub(super) replicas: &'a Replicas,
    pub(super) state: &'a PersistentState,
    /// Set if the operator may have replaced the data.
    pub(super) may_be_restored: bool,
    pub(super) is_promoted: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Publisher {
    proposal: Option<Watermark>,
    proposed_at: Instant,
    /// A position that the replicas have not replayed yet, and the primary's run that reached it.
    unconfirmed: Option<Unconfirmed>,
}

#[derive(Clone, Debug)]
struct Unconfirmed {
    run: String,
    offset: u64,
    tip: Position,
}

impl Publisher {
    pub(super) const fn proposal(&self) -> Option<&Watermark> {
        self.proposal.as_ref()
    }

    fn newest<'a>(&'a self, desired: &'a DesiredState) -> &'a Watermark {
        let known = &desired.watermarks.newest;
        self.proposal.as_ref().map_or(known, |own| own.max(known))
    }

    pub(super) fn update(&mut self, sample: Sample<'_>, desired: &DesiredState, now: Instant) {
        let newest = self.newest(desired).clone();
        let next = if sample.position.lacks(&newest.position) && is_restore(&newest, sample, desired) {
            restored(&newest, sample, desired)
        } else {
            let Some(confirmed) = self.confirmed(sample, desired) else {
                return;
            };
            let next = advanced(&newest, confirmed, sample, desired);
            let has_same_laggards = next.lags.keys().eq(newest.lags.keys());
            let is_routine = newest.node == desired.node && next.kind == newest.kind && has_same_laggards;
            if is_routine && (next == newest || now < self.proposed_at.after(INTERVAL)) {
                return;
            }
            next.next()
        };
        self.proposal = Some(Watermark {
            node: desired.node.clone(),
            ..next
        });
        self.proposed_at = now;
    }

    /// Returns the newest position that every node in the sync set has. Only a replayed position counts: a
    /// flushed one may be inside a record, and so beyond the point at which a promotion forks.
    fn confirmed(&mut self, sample: Sample<'_>, desired: &DesiredState) -> Option<(WatermarkKind, Position)> {
        let Sample { primary, state, .. } = sample;
        // A standby that has left the sync set can be elected until a majority has stored that.
        let is_electable = |node: &&String| state.sync_set.includes(node) || state.standbys.contains(*node);
        let in_sync = desired
            .peers
            .iter()
            .filter(is_electable)
            .filter(|_| desired.is_synchronous);
        let Some(replayed) = in_sync.map(|node| sample.replicas.replayed(node)).min() else {
            self.unconfirmed = None;
            return Some((WatermarkKind::Flushed, primary.tip.clone()));
        };
        if replayed >= Some(primary.position) {
            self.unconfirmed = None;
            return Some((WatermarkKind::Acknowledged, primary.tip.clone()));
        }
        self.unconfirmed.take_if(|earlier| earlier.run != primary.run);
        let confirmed = self
            .unconfirmed
            .take_if(|earlier| replayed >= Some(earlier.offset));
        self.unconfirmed.get_or_insert_with(|| Unconfirmed {
            run: primary.run.clone(),
            offset: primary.position,
            tip: primary.tip.clone(),
        });
        Some((WatermarkKind::Acknowledged, confirmed?.tip))
    }

    /// Clears a watermark that does not describe the primary from which a resync begins.
    pub(super) fn resync_begins(&mut self, from: &str, position: Option<&Position>, desired: &DesiredState) {
        let newest = self.newest(desired);
        let is_stale = match newest.kind {
            WatermarkKind::Cleared => false,
            WatermarkKind::Chosen => newest.node == from,
            WatermarkKind::Flushed | WatermarkKind::Acknowledged | WatermarkKind::Restored => {
                newest.node != from || position.is_some_and(|position| position.lacks(&newest.position))
            }
        };
        if is_stale {
            self.proposal = Some(Watermark {
                kind: WatermarkKind::Cleared,
                position: Position::default(),
                ..newest.next()
            });
        }
    }

    /// Forgets the positions of this node's time as primary.
    pub(super) fn follow(&mut self) {
        self.unconfirmed = None;
        self.proposal
            .take_if(|proposal| proposal.kind != WatermarkKind::Cleared);
    }
}

/// Returns whether a primary that lacks the position of `newest` was restored. Otherwise it has lost the
/// position in a failover, or by the operator's decision.
fn is_restore(newest: &Watermark, sample: Sample<'_>, desired: &DesiredState) -> bool {
    match newest.kind {
        WatermarkKind::Acknowledged => true,
        WatermarkKind::Flushed | WatermarkKind::Restored => {
            newest.node == desired.node || sample.may_be_restored
        }
        WatermarkKind::Cleared | WatermarkKind::Chosen => false,
    }
}

/// Returns the watermark that records a restore.
fn restored(newest: &Watermark, sample: Sample<'_>, desired: &DesiredState) -> Watermark {
    // The position says nothing about nodes that have missed an earlier restore.
    let is_first = newest.unrelated.is_empty() || newest.kind == WatermarkKind::Restored;
    Watermark {
        kind: if is_first {
            WatermarkKind::Restored
        } else {
            WatermarkKind::Flushed
        },
        position: sample.primary.tip.clone(),
        unrelated: desired.peers.clone(),
        abandoned: BTreeSet::new(),
        ..newest.next_era()
    }
}

/// Returns `newest` at a confirmed position, without the nodes that replicate again.
fn advanced(
    newest: &Watermark,
    (kind, position): (WatermarkKind, Position),
    sample: Sample<'_>,
    desired: &DesiredState,
) -> Watermark {
    let mut next = Watermark {
        kind,
        position,
        lags: excessive_lags(&newest.lags, sample.primary, desired),
        ..newest.clone()
    };
    // Without a promotion, nothing records where the histories part.
    if sample.position.lacks(&newest.position) && !sample.is_promoted {
        next.unrelated.extend(newest.abandoned.iter().cloned());
    }
    let connected = sample.replicas.positions();
    for nodes in [&mut next.unrelated, &mut next.abandoned] {
        nodes.retain(|node| desired.peers.contains(node) && !connected.contains_key(node));
    }
    let is_own_restore = newest.node == desired.node && newest.kind == WatermarkKind::Restored;
    let binds_nobody = kind == WatermarkKind::Flushed && next.lags.is_empty();
    if is_own_restore && !next.unrelated.is_empty() && binds_nobody {
        next.kind = WatermarkKind::Restored;
        next.position.clone_from(&newest.position);
    }
    next
}

/// Returns the replicas that lag by more than `max_lag`, and those of `listed` that are not yet within half of it.
fn excessive_lags(
    listed: &BTreeMap<String, u64>,
    primary: &PrimaryState,
    desired: &DesiredState,
) -> BTreeMap<String, u64> {
    let lags = desired.peers.iter().filter_map(|node| {
        let limit = desired.max_lag? / if listed.contains_key(node) { 2 } else { 1 };
        let connections = primary.connections.iter();
        let own =
            connections.filter(|connection| connection.is_named(node) && connection.position().is_some());
        let lag = own.filter_map(|connection| connection.lag).min();
        let lag = lag.or(listed.get(node).copied())?;
        (lag > limit).then(|| (node.clone(), lag))
    });
    lags.collect()
}
