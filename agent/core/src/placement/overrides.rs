//! Holds what operators have decided for a group on this node, which overrides the rank.

use agent_common::beat::Invitation;
use agent_common::{GroupId, Health, NodeId};

use crate::base::config::Preparation;
use crate::base::{Config, HandoverGroup, Instant, OperatorOverride, Role};
use crate::claims::GroupContext;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Overrides {
    pub(crate) current: OperatorOverride,
    /// True if this node returns to standby whenever `current` ends.
    keeps_standby: bool,
    /// True while the group is stopped for a reload.
    pub(crate) is_stopped: bool,
    /// The invitation that this node sends while its `xbeat switchover` is pending.
    pub(crate) invitation: Option<Invitation>,
    /// The invitation for which `current` is a takeover.
    accepted: Option<Invitation>,
    planned: Option<PlannedHolder>,
}

/// The node that is to hold a group during a change of the configuration.
///
/// The nodes load the file one after the other. Without this, a new group would start on whichever node completes a
/// majority, and a removed one would move to the nodes that still have it.
#[derive(Clone, Copy, Debug)]
struct PlannedHolder {
    node: NodeId,
    until: Instant,
}

impl Overrides {
    pub(super) fn new(handover: Option<&HandoverGroup>, group: GroupId, config: &Config) -> Self {
        let mut overrides = Self {
            current: handover.map_or_default(|handover| handover.operator_override),
            ..Self::default()
        };
        overrides.keep_standby(config.kept_standby.contains(group));
        overrides.prepare(&config.preparation, group);
        overrides
    }

    pub(crate) fn is_takeover(&self) -> bool {
        self.current == OperatorOverride::Takeover
    }

    /// Replaces the previous command.
    pub(crate) fn set(&mut self, next: OperatorOverride) {
        let falls_back = next == OperatorOverride::Nothing && self.keeps_standby;
        self.current = if falls_back {
            OperatorOverride::Standby
        } else {
            next
        };
        self.is_stopped = false;
        self.invitation = None;
    }

    /// Ends a takeover, or a standby that is not kept.
    pub(crate) fn clear(&mut self) {
        self.set(OperatorOverride::Nothing);
    }

    pub(crate) fn keep_standby(&mut self, keeps_standby: bool) {
        self.keeps_standby = keeps_standby;
        if keeps_standby && self.current == OperatorOverride::Nothing {
            self.current = OperatorOverride::Standby;
        }
    }

    pub(super) fn released(&mut self) {
        self.current = self.current.after_release();
        self.keep_standby(self.keeps_standby);
    }

    pub(crate) fn prepare(&mut self, preparation: &Preparation, group: GroupId) {
        let node = preparation.holders.get(group.index()).copied().flatten();
        self.planned = node.map(|node| PlannedHolder {
            node,
            until: preparation.until,
        });
    }

    /// Follows the peers' invitations. Returns when the planned holder expires.
    pub(super) fn observe(&mut self, role: Role, context: &GroupContext<'_>) -> Instant {
        match (self.accepted, context.claims.invitation) {
            (None, Some(invitation)) if role == Role::Standby && !self.current.is_standby() => {
                self.accepted = Some(invitation);
                self.current = OperatorOverride::Takeover;
            }
            (Some(accepted), None) => {
                self.accepted = None;
                let stays_pinned = accepted.pins && role == Role::Holder;
                if self.is_takeover() && !stays_pinned {
                    self.clear();
                }
            }
            (_, _) => {}
        }
        self.planned
            .take_if(|planned| planned.until <= context.cluster.now);
        self.planned.map_or(Instant::NEVER, |planned| planned.until)
    }

    /// Returns the planned holder, unless it has a fault, or another node has asked for the group. `own` is this
    /// node's health.
    pub(super) fn planned_holder(&self, own: Health, context: &GroupContext<'_>) -> Option<NodeId> {
        let GroupContext { claims, cluster, .. } = *context;
        let node = self.planned.filter(|_| claims.requesting.is_empty())?.node;
        let Some(peer) = cluster.peer(node) else {
            return own.is_good().then_some(node);
        };
        let has_other_file = peer.is_available() && !cluster.configs.is_identical(node);
        let is_expected = has_other_file || claims.available.contains(node);
        (is_expected && context.health_of(node).is_good()).then_some(node)
    }
}
