//! Decides whether a node's data may be overwritten, by replication, a rewind or a clone.
//!
//! They may if they have nothing that the primary lacks, or only what a promotion left behind. In all other
//! cases they are *ahead*, and stay untouched until the operator gives them up:
//!
//! | evidence | typical cause |
//! |---|---|
//! | the engine finds commits that the primary itself has lost | the primary was restored |
//! | the primary lacks what this node acknowledged synchronously | a reverted replica was promoted |
//! | they have diverged, with no promotion since they were replicated | the replica was written to |
//! | the primary has gone back to before their end, and they cannot be compared | the replica was down meanwhile |

use super::desired::DesiredState;
use super::observation::{Data, History, Observation};
use super::state::PersistentState;
use super::watermark::{Position, WatermarkKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overwrite {
    Allowed,
    /// The data are given up. Only a clone replaces them, since a rewind could mistake the point of divergence.
    ByClone,
    Forbidden,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OverwriteRule {
    /// The era of the watermark in which the data were shown to be the primary's, or were replaced by them.
    related_in: Option<u32>,
}

impl OverwriteRule {
    /// Updates [`PersistentState::is_ahead`], and applies the rule. `refused` is the position of reverted data.
    pub(super) fn evaluate(
        &mut self,
        observation: &Observation,
        refused: Option<&Position>,
        desired: &DesiredState,
        state: &mut PersistentState,
    ) -> Overwrite {
        // The evidence disappears once the primary has written more, and has removed its old log.
        match observation.history() {
            Some(History::Contained | History::Forked) => self.mark_related(desired, state),
            Some(History::Shared | History::Broken) if precedes_restore(observation, desired) => {
                self.mark_related(desired, state);
            }
            Some(history) => state.is_ahead |= self.has_evidence(history, observation, desired, state),
            None => {}
        }
        let is_abandoned = desired.watermarks.newest.abandoned.contains(&desired.node);
        let is_older = refused
            .zip(observation.upstream_position.as_ref())
            .is_some_and(|(own, primary)| !primary.lacks(own));
        match (state.is_ahead, is_abandoned || is_older) {
            (false, _) => Overwrite::Allowed,
            (true, true) => Overwrite::ByClone,
            (true, false) => Overwrite::Forbidden,
        }
    }

    fn has_evidence(
        &self,
        history: History,
        observation: &Observation,
        desired: &DesiredState,
        state: &PersistentState,
    ) -> bool {
        if matches!(observation.data, Data::Absent | Data::Damaged) {
            return false;
        }
        let watermarks = &desired.watermarks;
        let has_acknowledged_more = watermarks
            .own
            .as_ref()
            .zip(observation.upstream_position.as_ref())
            .is_some_and(|(own, primary)| primary.lacks(&own.position));
        let has_same_primary = desired.peers.len() == 1 && desired.upstream() == Some(&state.source);
        let is_unrelated = watermarks.newest.unrelated.contains(&desired.node)
            && self.related_in != Some(watermarks.newest.era)
            && !observation.is_streaming();
        history == History::Ahead
            || has_acknowledged_more && self.related_in != Some(watermarks.newest.era)
            || history == History::Diverged && has_same_primary
            || is_unrelated
    }

    /// Records that the primary has all of the data.
    pub(super) const fn mark_related(&mut self, desired: &DesiredState, state: &mut PersistentState) {
        self.related_in = Some(desired.watermarks.newest.era);
        state.is_ahead = false;
    }

    /// Records that the server is primary, and may get commits that no other has.
    pub(super) const fn mark_primary(&mut self) {
        self.related_in = None;
    }
}

/// Returns whether the data end before the point to which the primary went back. A crash can take a primary back
/// too, but never behind its replicas.
fn precedes_restore(observation: &Observation, desired: &DesiredState) -> bool {
    let newest = &desired.watermarks.newest;
    let positions = observation
        .position
        .as_ref()
        .zip(observation.upstream_position.as_ref());
    newest.kind == WatermarkKind::Restored
        && positions.is_some_and(|(own, primary)| own.precedes(&newest.position) && !primary.lacks(own))
}
