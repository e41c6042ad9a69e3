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
    /// The time of the levels that this executor has. `None` unless it is known to understand them.
    pub(super) sent_at: Option<Instant>,
}

impl Levels {
    pub(super) fn new(settings: &Settings, states: &GroupStates) -> Self {
        let me = settings.me;
        if settings.own_hooks().any(|hook| hook.follows_groups()) {
            states.subscribe(me);
        }
        let groups = settings.groups.iter().map(|group| (group.name.clone(), group.prefer.contains(&me)));
        Self {
            me,
            groups: groups.collect(),
            deadtime: settings.timing.deadtime,
            grace_period: settings.grace_period(me),
            sent_at: None,
        }
    }

    /// Returns the levels, if they must be sent. `nodes` has the nodes' names.
    pub(super) fn take(
        &mut self,
        states: &GroupStates,
        nodes: &[String],
    ) -> Option<BTreeMap<String, GroupLevel>> {
        let (at, states) = states.read_after(self.sent_at?)?;
        self.sent_at = Some(at);
        let levels = self.groups.iter().zip(states).map(|((name, is_eligible), local)| {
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
