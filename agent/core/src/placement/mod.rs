//! Decides which node should hold a group. The lease decides which one may, and gets only an [`Advice`] from here.
//!
//! Every node ranks itself and its peers in the same way. The first [`Difference`] between a holder and a better node
//! decides whether and when the group moves, and is the reason that users see. A fault is for the holder to act on. A
//! mere advantage, such as `prefer`, is for the better node to request.
//!
//! | module | contents |
//! |---|---|
//! | `rank` | the order of the nodes |
//! | `delays` | for how long each difference must have lasted |
//! | `common_fault` | whether a difference is only the edge of a fault that hit all nodes |
//! | `base::probation` | the backoff, for all that repeats |
//! | `overrides` | what operators have decided |
//! | `holder`, `standby` | the advice to release, and to request or campaign |
//!
//! A node's health for a group is an ordered set of faults, which `base::local_status` computes and the
//! node's claim carries. `peers::paths` and `peers::gateways` infer the faults of its ports, and
//! `groups::inquiry` may correct them. Votes and promises do not depend on health.

mod common_fault;
mod delays;
mod holder;
mod overrides;
mod rank;
mod standby;

use agent_common::{Fault, GroupId, Health, NodeId};

use crate::base::{
    Addable, Advice, Config, HandoverGroup, Instant, LeaseReason, LocalStatus, Probation, Role,
};
use crate::claims::{GroupContext, Intent};

use common_fault::CommonFault;
use holder::Tenure;
use overrides::Overrides;
use rank::Ranks;
use standby::Waiting;

/// The placement of one group, as this node sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    role: Role,
    pub(crate) overrides: Overrides,
    pub(crate) probation: Probation,
    common_fault: CommonFault,
    tenure: Tenure,
    waiting: Waiting,
    /// The reason for which this node last gave the group up, until it holds it again.
    pub(crate) left_for: Option<LeaseReason>,
    /// True if this node has released the group of its own accord, and has seen no other holder since.
    is_unrelieved: bool,
    advice: Advice,
    /// The time at which the advice may change without further events.
    pub(crate) timer_at: Instant,
}

impl Placement {
    pub(crate) fn new(role: Role, handover: Option<&HandoverGroup>, group: GroupId, config: &Config) -> Self {
        Self {
            role,
            overrides: Overrides::new(handover, group, config),
            probation: handover
                .and_then(|handover| handover.probation)
                .unwrap_or_default(),
            common_fault: CommonFault::default(),
            tenure: Tenure::resumed(handover.and_then(|handover| handover.initial_score).unwrap_or(0)),
            waiting: Waiting::since(handover.and_then(|handover| handover.ready_since)),
            left_for: None,
            is_unrelieved: false,
            advice: Advice::default(),
            timer_at: Instant::NEVER,
        }
    }

    pub(crate) fn add_to_handover(&self, handover: &mut HandoverGroup) {
        handover.operator_override = self.overrides.current;
        handover.probation = self.probation.handover_state();
        handover.initial_score = Some(self.tenure.initial_score).filter(|score| *score != 0);
        handover.ready_since = self.waiting.ready_since;
    }

    /// Returns the advice for the lease's next evaluation.
    pub(crate) fn advise(&mut self, context: &GroupContext<'_>) -> Advice {
        let ranks = Ranks::new(context);
        self.timer_at = Instant::NEVER;
        let overrides_due_at = self.overrides.observe(self.role, context);
        self.common_fault.observe(context);
        self.observe_holder(context);
        self.advice = match self.role {
            Role::Holder => Advice {
                release: self.release(ranks),
                ..Advice::default()
            },
            Role::Standby | Role::Candidate => self.advise_standby(ranks),
            Role::Releasing => Advice::default(),
        };
        if self.overrides.is_stopped {
            self.advice = Advice {
                release: Some(LeaseReason::Standby),
                ..Advice::default()
            };
        }
        self.timer_at = self.timer_at.min(overrides_due_at);
        self.advice
    }

    /// Returns whether `due_at` has come. Otherwise the advice is due again then.
    fn is_due(&mut self, due_at: Instant, now: Instant) -> bool {
        if now < due_at {
            self.timer_at = self.timer_at.min(due_at);
        }
        now >= due_at
    }

    fn observe_holder(&mut self, context: &GroupContext<'_>) {
        let cluster = context.cluster;
        let holder = match self.role {
            Role::Holder | Role::Releasing => Some(cluster.settings.me),
            Role::Standby | Role::Candidate => context.claims.holder.map(|holder| holder.node),
        };
        let own = present_health(context.local);
        let health_of = |node: NodeId| match cluster.peer(node) {
            Some(peer) => peer.is_reachable().then(|| peer.claim(context.group.id).health),
            None => Some(own),
        };
        self.probation.observe_holder(holder, health_of, cluster.now);
    }

    /// Follows the lease after its evaluation. `left_for` is the reason for which it last stepped down.
    pub(crate) fn follow(&mut self, role: Role, left_for: Option<LeaseReason>, context: &GroupContext<'_>) {
        let before = core::mem::replace(&mut self.role, role);
        match (before, role) {
            (Role::Standby, Role::Candidate) => self.campaign_started(context.cluster.now),
            (Role::Standby | Role::Candidate, Role::Holder) => self.acquired(context),
            (Role::Holder, Role::Standby | Role::Releasing) => self.released(left_for, context),
            (Role::Releasing, Role::Holder) => self.left_for = None,
            _ => {}
        }
    }

    /// Discounts the services' past failures while this node is being given another try.
    pub(crate) fn discount_past(&self, local: &mut LocalStatus) {
        let is_tried = self.probation.is_suspended() || matches!(self.role, Role::Candidate | Role::Holder);
        if is_tried {
            *local = local.without_past();
        }
    }

    /// Returns the health by which all nodes rank this one.
    pub(crate) fn health(&self, local: LocalStatus) -> Health {
        let present = present_health(local);
        let is_on_standby = self.overrides.current.is_standby() || present.has(Fault::Standby);
        self.probation.apply(present).with(Fault::Standby, is_on_standby)
    }

    /// Returns whether the peers should wait for this node's health to settle.
    pub(crate) const fn is_unsettled(&self, local: LocalStatus) -> bool {
        if self.waiting.outranks_holder {
            local.reachability.is_unsettled
        } else {
            local.is_unsettled()
        }
    }

    /// Returns the intent to advertise in this node's claim.
    pub(crate) fn intent(&self, is_held: bool, is_requesting: bool, local: LocalStatus) -> Intent {
        let is_takeover = self.overrides.is_takeover();
        let yields =
            local.addable == Addable::Some || local.is_contested || self.overrides.current.is_standby();
        match (is_held, is_requesting) {
            (true, _) if !local.can_serve() => Intent::CannotServe,
            (true, _) if yields => Intent::Yields,
            (true, _) if is_takeover => Intent::HoldsPinned,
            (true, _) => Intent::Holds,
            (false, true) if is_takeover => Intent::RequestsTakeover,
            (false, true) => Intent::Requests,
            (false, false) if self.health(local).is_good() => Intent::Ready,
            (false, false) => Intent::LastResort,
        }
    }
}

/// Returns this node's health without an operator's standby and a probation. Past failures are marked as such.
fn present_health(local: LocalStatus) -> Health {
    let health = local.health();
    if health.has(Fault::Down) && !local.without_past().health().has(Fault::Down) {
        health.on_probation()
    } else {
        health
    }
}
