//! Decides when the crash recovery of a primary gives way to a replica (`recovery_timeout`).

use core::time::Duration;

use super::desired::DesiredState;
use super::state::PersistentState;
use crate::base::Instant;

/// Minimum time between two such failovers from one node. A query that crashes every server would otherwise
/// move the group back and forth.
const FAILOVER_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recovery {
    since: Option<Instant>,
    /// The time before which a recovery is awaited, however long it takes.
    allowed_at: Instant,
}

impl Recovery {
    pub(super) fn observe(&mut self, is_recovering: bool, now: Instant) {
        self.since = is_recovering.then(|| self.since.unwrap_or(now));
    }

    /// Returns whether a replica that has every acknowledged commit should take over.
    pub(super) fn is_overdue(&self, desired: &DesiredState, state: &PersistentState, now: Instant) -> bool {
        let Some((since, timeout)) = self.since.zip(desired.recovery_timeout) else {
            return false;
        };
        let has_successor = state
            .standbys
            .iter()
            .any(|node| state.sync_set.includes(node) && !desired.is_dead(node));
        has_successor && !desired.in_maintenance && since >= self.allowed_at && now >= since.after(timeout)
    }

    pub(super) const fn abandon(&mut self, now: Instant) {
        self.since = None;
        self.allowed_at = now.after(FAILOVER_INTERVAL);
    }
}
