//! Publishes the groups' local states for the hooks, from the realtime thread to the `services` thread. While
//! a group is active they are renewed periodically, which proves that the realtime thread still runs.

use std::time::Duration;

use agent_common::NodeId;
use agent_common::ids::MAX_GROUPS;
use agent_core::{GroupState, GroupView, Instant, Snapshot};

/// The interval between renewals. No lease outlasts its published end by more than this.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub struct GroupStates {
    /// The time of the snapshot. It rises with each version, and is zero before the first.
    pub at: Instant,
    /// By group id.
    pub groups: [LocalState; MAX_GROUPS],
}

/// The state of one group on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalState {
    pub state: GroupState,
    pub holder: Option<NodeId>,
    pub epoch: u64,
    pub is_down: bool,
    pub is_leaving: bool,
    /// The time until which the group would stay here without the agent.
    pub held_until: Instant,
}

impl GroupStates {
    pub const NONE: Self = Self { at: Instant::ZERO, groups: [LocalState::STOPPED; MAX_GROUPS] };

    /// Returns whether a state has changed, or is due for renewal.
    pub fn are_outdated(&self, snapshot: &Snapshot, me: NodeId) -> bool {
        let age = snapshot.at.since(self.at);
        let mut states = snapshot.groups.iter().zip(&self.groups);
        self.at == Instant::ZERO
            || states.any(|(group, last)| LocalState::new(group, snapshot, me).supersedes(*last, age))
    }

    pub fn renew(&mut self, snapshot: &Snapshot, me: NodeId) {
        for (group, state) in snapshot.groups.iter().zip(&mut self.groups) {
            *state = LocalState::new(group, snapshot, me);
        }
        self.at = snapshot.at.max(Instant(self.at.0 + 1));
    }
}

impl LocalState {
    const STOPPED: Self = Self {
        state: GroupState::Stopped,
        holder: None,
        epoch: 0,
        is_down: false,
        is_leaving: false,
        held_until: Instant::ZERO,
    };

    fn new(group: &GroupView, snapshot: &Snapshot, me: NodeId) -> Self {
        let is_reserved = group.holder == Some(me) && group.reserved_for == Some(me);
        let held_until = match group.lease {
            _ if group.state == GroupState::Stopped => Instant::ZERO,
            _ if snapshot.maintenance => Instant::NEVER,
            Some(lease) => snapshot.at.after(lease),
            None if is_reserved => Instant::NEVER,
            None => Instant::ZERO,
        };
        Self {
            state: group.state,
            holder: group.holder,
            epoch: group.holder.map_or(0, |_| group.epoch),
            is_down: group.is_down,
            is_leaving: snapshot.leaving,
            held_until,
        }
    }

    fn supersedes(self, published: Self, age: Duration) -> bool {
        let has_changed = Self { held_until: published.held_until, ..self } != published;
        let has_other_lease = self.held_until < published.held_until
            || self.held_until > published.held_until.after(RENEWAL_INTERVAL);
        let needs_renewal = self.state != GroupState::Stopped && age >= RENEWAL_INTERVAL;
        has_changed || has_other_lease || needs_renewal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_published_at_once_and_only_active_groups_are_renewed() {
        let mut states = GroupStates::NONE;
        for (at_ms, state, lease_ms, is_due) in [
            (1, GroupState::Stopped, 0, true),
            (900, GroupState::Stopped, 0, false),
            (1000, GroupState::Serving, 50, true),
            (1499, GroupState::Serving, 50, false),
            (1500, GroupState::Serving, 50, true),
            // A restart extends the lease for a while.
            (1510, GroupState::Serving, 2000, true),
            (1600, GroupState::Serving, 50, true),
        ] {
            let at = Instant::ZERO.after(Duration::from_millis(at_ms));
            let group =
                GroupView { state, lease: Some(Duration::from_millis(lease_ms)), ..GroupView::default() };
            let snapshot = Snapshot { at, groups: vec![group], ..Snapshot::default() };
            assert_eq!(states.are_outdated(&snapshot, NodeId::FIRST), is_due, "{at_ms}");
            if is_due {
                states.renew(&snapshot, NodeId::FIRST);
                assert_eq!((states.at, states.groups[0].state), (at, state));
            }
        }
    }
}
