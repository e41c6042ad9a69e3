//! Converts the realtime thread's group states into the levels to which the executor brings the hooks.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::executor::protocol::GroupLevel;
use agent_common::NodeId;
use agent_config::settings::Settings;
use agent_core::Instant;

use crate::channels::group_states::{GroupStates, RENEWAL_INTERVAL};

pub(super) struct Levels {
    me: NodeId,
    /// The name of each group, and whether this node is eligible for it.
    groups: Vec<(String, bool)>,
    deadtime: Duration,
    grace_period: Duration,
    /// The time of the levels that this executor has.
    pub(super) sent_at: Instant,
}

/// Returns this node's id, if it has hooks that need the groups' states.
pub fn follows_groups(settings: &Settings) -> Option<NodeId> {
    settings.own_hooks().any(|hook| hook.follows_groups()).then_some(settings.me)
}

impl Levels {
    pub(super) fn new(settings: &Settings) -> Self {
        let me = settings.me;
        let groups = settings.groups.iter().map(|group| (group.name.clone(), group.prefer.contains(&me)));
        Self {
            me,
            groups: groups.collect(),
            deadtime: settings.timing.deadtime,
            grace_period: settings.grace_period(me),
            sent_at: Instant::ZERO,
        }
    }

    /// Returns the levels, if they must be sent. `nodes` has the nodes' names.
    pub(super) fn take(
        &mut self,
        states: &GroupStates,
        nodes: &[String],
    ) -> Option<BTreeMap<String, GroupLevel>> {
        let at = states.at;
        if at <= self.sent_at {
            return None;
        }
        self.sent_at = at;
        let levels = self.groups.iter().zip(&states.groups).map(|((name, is_eligible), local)| {
            // Even without a lease, the next renewal may take a keepalive longer.
            let lease = local.held_until.since(at).max(self.deadtime);
            let expires = local.held_until != Instant::NEVER;
            let level = GroupLevel {
                at,
                state: local.state,
                holder: local.holder.and_then(|holder| nodes.get(holder.index()).cloned()),
                epoch: local.epoch,
                is_held: local.holder == Some(self.me),
                is_down: local.is_down,
                is_member: *is_eligible && !local.is_leaving,
                valid_for: expires.then(|| lease + RENEWAL_INTERVAL + self.grace_period),
            };
            (name.clone(), level)
        });
        Some(levels.collect())
    }
}
