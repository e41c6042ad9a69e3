//! Publishes the groups' local states for the hooks, from the realtime thread to the `services` thread. While
//! a group is active they are renewed periodically, which proves that the realtime thread still runs.

use std::array;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use agent_api::states::State as _;
use agent_common::NodeId;
use agent_common::ids::MAX_GROUPS;
use agent_core::{GroupState, GroupView, Instant, Snapshot};

/// The interval between renewals. No lease outlasts its published end by more than this.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

pub struct GroupStates {
    /// This node's id. Nothing is published until it is set.
    me: OnceLock<NodeId>,
    /// The time of the snapshot, which serves as a seqlock: 0 during an update, and before the first.
    at: AtomicU64,
    slots: [Slot; MAX_GROUPS],
}

#[derive(Default)]
struct Slot {
    packed: AtomicU32,
    epoch: AtomicU64,
    held_until: AtomicU64,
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

impl Default for GroupStates {
    fn default() -> Self {
        Self { me: OnceLock::new(), at: AtomicU64::new(0), slots: array::from_fn(|_| Slot::default()) }
    }
}

impl GroupStates {
    pub fn subscribe(&self, me: NodeId) {
        self.me.get_or_init(|| me);
    }

    /// Publishes the states if one has changed, or is due for renewal. Returns whether it did.
    pub fn publish(&self, snapshot: &Snapshot) -> bool {
        let Some(&me) = self.me.get() else { return false };
        let published_at = self.published_at();
        let states = snapshot.groups.iter().map(|group| LocalState::new(group, snapshot, me));
        let age = snapshot.at.since(published_at);
        let is_due = published_at == Instant::ZERO
            || states.clone().zip(&self.slots).any(|(state, slot)| state.supersedes(slot.load(), age));
        if is_due {
            self.at.store(0, Ordering::Release);
            states.zip(&self.slots).for_each(|(state, slot)| slot.store(state));
            self.at.store(snapshot.at.0.max(published_at.0 + 1), Ordering::Release);
        }
        is_due
    }

    /// Returns the states by group id and their time, if they are newer than `known`. Returns `None` during an
    /// update; the reader is woken afterwards.
    pub fn read_after(&self, known: Instant) -> Option<(Instant, [LocalState; MAX_GROUPS])> {
        let at = Some(self.published_at()).filter(|at| *at > known)?;
        let states = self.slots.each_ref().map(Slot::load);
        (self.published_at() == at).then_some((at, states))
    }

    fn published_at(&self) -> Instant {
        Instant(self.at.load(Ordering::Acquire))
    }
}

impl LocalState {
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

impl Slot {
    fn store(&self, local: LocalState) {
        let state = GroupState::ALL.iter().position(|state| *state == local.state).unwrap_or_default() as u8;
        let holder = local.holder.map_or(0, |holder| holder.raw() + 1);
        let packed = [state, holder, local.is_down.into(), local.is_leaving.into()];
        self.packed.store(u32::from_le_bytes(packed), Ordering::Release);
        self.epoch.store(local.epoch, Ordering::Release);
        self.held_until.store(local.held_until.0, Ordering::Release);
    }

    fn load(&self) -> LocalState {
        let [state, holder, is_down, is_leaving] = self.packed.load(Ordering::Acquire).to_le_bytes();
        LocalState {
            state: GroupState::ALL.get(usize::from(state)).copied().unwrap_or_default(),
            holder: holder.checked_sub(1).and_then(NodeId::new),
            epoch: self.epoch.load(Ordering::Acquire),
            is_down: is_down != 0,
            is_leaving: is_leaving != 0,
            held_until: Instant(self.held_until.load(Ordering::Acquire)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_published_at_once_and_only_active_groups_are_renewed() {
        let states = GroupStates::default();
        states.subscribe(NodeId::FIRST);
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
            let known = states.published_at();
            assert_eq!(
                states.publish(&Snapshot { at, groups: vec![group], ..Snapshot::default() }),
                is_due,
                "{at_ms}"
            );
            let read = states.read_after(known).map(|(at, [first, ..])| (at, first.state));
            assert_eq!(read, is_due.then_some((at, state)));
        }
    }
}
