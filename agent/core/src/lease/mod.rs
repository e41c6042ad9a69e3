//! The lease state machine of one group, which ensures that at most one node serves it (docs/internals/proofs.md).
//!
//! *Votes*: in each group, a node votes for at most one node, at an epoch. A node that votes for itself is a *candidate*,
//! and that vote is its request for the lease. Once it has the lease, the same vote marks it as the holder. To release
//! the lease, it withdraws the vote and discards the promises it has received. The protocol has no other messages.
//!
//! ```text
//!                                            won
//!                                     +-----------------+
//!      campaign              won      v     expired     |
//! Idle -------> Campaigning -----> Holding ----------> Lost <-------+
//!  ^ ^              |                 |                 |           |
//!  | +--------------+                 | step down       | step down,| resume
//!  |  give up, step down              v                 | give up   |
//!  |                              Releasing <-----------+           |
//!  | released                         |                             |
//!  +----------------------------------+-----------------------------+
//! ```
//!
//! | phase | gate | services | peers see |
//! |---|---|---|---|
//! | Idle | closed | stop | a vote for another node |
//! | Campaigning | closed | stop | a candidate |
//! | Holding | open until the lease expires | run | a holder |
//! | Lost | closed | keep running for a deadtime, since a late ack may restore the lease. Exclusive ones keep running for the grace period, and voters wait as long | a candidate |
//! | Releasing | closed | stop | a holder, until this phase ends (`may_release`) |
//!
//! The gate is the kernel filter for the group's VIPs. It is updated before the services get their command and before the
//! next heartbeat is sent, and opens only once the services are up. A holder stays in Releasing until its exclusive
//! services have stopped, since they cannot start elsewhere earlier. It does not wait if another node already holds the group.
//!
//! This file has the transitions. The submodules implement each phase and its inputs:
//!
//! | topic | modules |
//! |---|---|
//! | Idle: voting for another node, and when to campaign | `idle`, `ballot`; `preconditions`, `campaign_timer` |
//! | Campaigning, Holding, Lost: counting votes and promises | `holding`, `candidacy` |
//! | Releasing: withdrawing the vote | `releasing` |
//! | reasons to step down | `step_down`; `switchover`, for those that `placement` advises |
//! | finishing connections after a switchover | `drain` |
//! | leases that outlast the agents, as in maintenance | `reservation` |
//! | exclusive services: when to start them, fence a peer, or kill them | `exclusive`, `writers`; `fencing`; `stopping` |
//! | the sync set of a replicated group | `sync_set` |
//! | split-brain detection with two nodes | `split_brain` |
//! | the time of the next evaluation | `timers` |
//! | output to the peers, the kernel and the next process | `claim`, `gate`, `handover` |

mod ballot;
mod campaign_timer;
mod candidacy;
mod claim;
mod drain;
mod exclusive;
mod fencing;
mod gate;
mod handover;
mod holding;
mod idle;
mod preconditions;
mod releasing;
mod reservation;
mod split_brain;
mod step_down;
mod stopping;
mod switchover;
mod sync_set;
mod timers;
mod writers;

use agent_common::{Beat, Claim, GroupId, NodeId, NodeSet};

use crate::base::{
    ActionQueue, Advice, GateActor, Group, Instant, LeaseReason, LocalServicesState, Reason, ResourceCommand,
    Role, ServicesKind,
};
use crate::claims::GroupContext;
use crate::peers::Peer;
use crate::votes::Cluster;

use ballot::Ballot;
use campaign_timer::CampaignTimer;
use candidacy::Candidacy;
use drain::Drain;
use exclusive::Exclusive;
use gate::Gate;
use reservation::Reservation;
use split_brain::SplitBrainDetector;
use switchover::Switchover;
use sync_set::SyncSetTracker;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeasePhase {
    Idle,
    Campaigning,
    Holding,
    Lost,
    Releasing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseEvent {
    Campaign,
    /// Votes and promises support a lease that expires in the future.
    Won,
    Expired,
    /// The lease was not won or restored in time.
    GiveUp,
    /// This node must no longer hold the group.
    StepDown,
    /// The vote can be withdrawn: no resource is active here, or the kernel gate blocks what remains.
    Released,
    /// A switchover is aborted, because the services do not stop or the other nodes lack data. Nothing has
    /// been released yet, so the votes may still support the lease.
    Resume,
}

impl LeasePhase {
    const fn on(self, event: LeaseEvent) -> Self {
        use LeaseEvent::{Campaign, Expired, GiveUp, Released, Resume, StepDown, Won};
        use LeasePhase::{Campaigning, Holding, Idle, Lost, Releasing};
        match (self, event) {
            (Idle, Campaign) => Campaigning,
            (Campaigning | Lost, Won) => Holding,
            (Holding, Expired) | (Releasing, Resume) => Lost,
            (Campaigning, GiveUp | StepDown) | (Releasing, Released) => Idle,
            (Lost, GiveUp | StepDown) | (Holding, StepDown) => Releasing,
            (
                Idle | Campaigning | Holding | Lost | Releasing,
                Campaign | Won | Expired | GiveUp | StepDown | Released | Resume,
            ) => self,
        }
    }
}

/// Whether this node's promises have run out. A regained lease begins the backoff of the deadtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lapse {
    None,
    /// They have, and no other node is known to have held the group since.
    Lapsed,
    Regained,
}

#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) phase: LeasePhase,
    /// The start of the current phase.
    since: Instant,
    /// The expiry of the lease.
    until: Instant,
    /// The expiry of the promises from the previous membership. A membership change does not end a lease.
    former_voters_until: Instant,
    lapse: Lapse,

    /// This node's vote for itself.
    candidacy: Candidacy,
    /// This node's vote for another node, while it does not vote for itself.
    ballot: Ballot,
    /// The vote that is stored on disk, and so survives a restart of all agents.
    pub(crate) reservation: Reservation,
    /// The nodes that may get votes, in a replicated group.
    pub(crate) sync_set: SyncSetTracker,
    /// The highest epoch seen from any node.
    highest_epoch: u64,
    /// The epoch below which the kernel keeps the gate closed.
    min_epoch: u64,

    /// The placement's advice for this evaluation.
    advice: Advice,
    /// True if this node follows the advice to request the group.
    pub(crate) is_requesting: bool,
    /// The reason for which it has stepped down, until it wins again.
    pub(crate) stepped_down_for: Option<LeaseReason>,
    campaign_timer: CampaignTimer,
    pub(crate) switchover: Switchover,
    pub(crate) drain: Drain,
    pub(crate) exclusive: Exclusive,
    gate: Gate,
    pub(crate) split_brain: SplitBrainDetector,

    /// The reason why this node does not serve the group.
    pub(crate) reason: Option<Reason>,
    /// In the Idle phase: the time at which that reason may end without further events.
    campaign_blocked_until: Instant,
    /// The result of [`Self::next_timer`] at the last evaluation.
    timer_at: Instant,
}

impl Lease {
    /// Returns whether this node votes for itself: it campaigns for the group, holds it, or has not released
    /// it yet.
    pub(crate) fn is_candidate(&self) -> bool {
        self.phase != LeasePhase::Idle
    }

    pub(crate) const fn role(&self) -> Role {
        match self.phase {
            LeasePhase::Idle => Role::Standby,
            LeasePhase::Campaigning => Role::Candidate,
            LeasePhase::Holding | LeasePhase::Lost => Role::Holder,
            LeasePhase::Releasing => Role::Releasing,
        }
    }

    /// Returns the node that this node votes for.
    pub(crate) fn candidate(&self, me: NodeId) -> Option<NodeId> {
        if self.is_candidate() {
            Some(me)
        } else {
            self.ballot.candidate
        }
    }

    /// Returns the epoch of this node's candidacy, or 0 if there is none.
    pub(crate) const fn epoch(&self) -> u64 {
        self.candidacy.epoch
    }

    /// Returns the expiry of the lease, if it is held.
    pub(crate) fn held_until(&self) -> Option<Instant> {
        (self.phase == LeasePhase::Holding).then_some(self.until)
    }

    /// Returns false if the lease is held without the support of other nodes' promises, as one of two nodes
    /// may do by the tie-break.
    pub(crate) fn is_supported(&self, cluster: &Cluster) -> bool {
        self.phase != LeasePhase::Holding || cluster.promises.lease_expiry(self.candidacy.votes) > cluster.now
    }

    /// Returns whether a majority votes for this node, and has acknowledged heartbeat `seq` or a later one.
    pub(crate) fn is_confirmed_since(&self, seq: u64, cluster: &Cluster) -> bool {
        let votes = self.candidacy.votes;
        cluster
            .is_majority(|peer| votes.contains(peer.id()) && peer.table_is_known() && peer.acked >= Some(seq))
    }

    pub(crate) fn has_lapsed(&self) -> bool {
        self.lapse == Lapse::Lapsed
    }

    /// Returns whether a lapsed lease was regained since the last call.
    pub(crate) fn take_regained(&mut self) -> bool {
        let is_regained = self.lapse == Lapse::Regained;
        if is_regained {
            self.lapse = Lapse::None;
        }
        is_regained
    }

    /// Handles a membership change. The current lease stays valid until its expiry.
    pub(crate) fn voters_changed(&mut self, cluster: &Cluster) {
        let held_until = self.held_until().unwrap_or(Instant::ZERO);
        self.former_voters_until = held_until.min(cluster.promises.log.newest_until());
    }

    /// Stops relying on the promises of the previous membership, which may have been shortened.
    pub(crate) const fn forget_former_voters(&mut self) {
        self.former_voters_until = Instant::ZERO;
    }

    pub(crate) const fn is_gate_open(&self) -> bool {
        self.gate.is_open()
    }

    /// Returns whether the services are ready for clients.
    pub(crate) const fn are_services_up(&self) -> bool {
        self.gate.are_services_up
    }

    /// Returns the time at which the gate closed, given that it is closed at `now`. The kernel may have
    /// closed it earlier.
    pub(crate) fn gate_closed_at(&self, now: Instant) -> Instant {
        // A lease that was given up has no expiry to go by.
        if self.until == Instant::ZERO {
            now
        } else {
            self.until.min(now)
        }
    }

    /// Records that the XDP program has seen another holder at this epoch. The kernel keeps a gate with a
    /// lower epoch closed, regardless of its expiry.
    pub(crate) fn raise_min_epoch(&mut self, epoch: u64) {
        self.min_epoch = self.min_epoch.max(epoch);
        self.highest_epoch = self.highest_epoch.max(epoch);
    }

    /// Returns whether the group must stay on this node, `me`, because no other has its latest data.
    pub(crate) fn has_newest_data(&self, me: NodeId) -> bool {
        self.reservation.has_newest_data || self.sync_set.is_only(me)
    }

    /// Drops nodes that the operator has powered off from the reservation and the sync set.
    pub(crate) fn abandon_nodes(&mut self, nodes: NodeSet) {
        self.reservation.abandon_nodes(nodes);
        self.sync_set.abandon_nodes(nodes);
    }

    /// Returns whether the reservation and the sync set allow `node` to serve the group.
    pub(crate) fn may_be_served_by(&self, node: NodeId, group: &Group, cluster: &Cluster) -> bool {
        let is_reserved = self.reservation.node.is_some_and(|only| only != node);
        !is_reserved && (!group.is_replicated() || self.sync_set.is_electable(node, group, cluster))
    }

    /// Records that `claim` has been in this node's claim table since `version` or earlier.
    pub(crate) fn mark_advertised(&mut self, claim: &Claim, version: u32, me: NodeId) {
        self.reservation.mark_advertised(claim, version, me);
        self.sync_set.mark_advertised(version);
    }

    /// Returns whether the kernel has seen a holder with a higher epoch, which this process may not know yet.
    fn is_preempted(&self) -> bool {
        self.min_epoch > self.candidacy.epoch
    }

    /// *Incarnation*: drops the vote of the restarted `peer` for this node, and this node's vote for it. If the
    /// vote stayed, the new incarnation could campaign with the same epoch and count an old promise as its own.
    /// That promise still binds this node.
    pub(crate) fn peer_restarted(&mut self, peer: &Peer, group: GroupId) {
        let node = peer.id();
        self.candidacy.votes.remove(node);
        self.forget_former_voters();
        self.ballot.peer_restarted(node, peer.predecessor(group));
    }

    /// Handles a heartbeat that the replay window has rejected.
    pub(crate) fn examine_outdated(&mut self, beat: &Beat, group: &Group, cluster: &Cluster) {
        self.ballot.follow_predecessors(beat, group, cluster);
    }

    /// Advances the state machine, and returns the command for the group's resources.
    pub(crate) fn evaluate(
        &mut self,
        advice: Advice,
        context: &GroupContext<'_>,
        out: &mut ActionQueue,
    ) -> ResourceCommand {
        self.advice = advice;
        // Evaluated before any change, because it describes the time up to now.
        let serves = self.gate.is_open() && self.until > context.cluster.now;
        let competing_epoch = context
            .claims
            .holder
            .map_or(0, |holder| holder.epoch)
            .max(self.min_epoch);
        let is_incumbent = serves
            && self
                .split_brain
                .is_incumbent(self.candidacy.epoch, competing_epoch, context);
        self.split_brain
            .observe(serves, self.is_preempted(), context, out);
        self.update_inputs(context);
        if is_incumbent {
            self.highest_epoch = candidacy::epoch_above(competing_epoch, 0, context.cluster.settings.me);
            self.candidacy
                .raise_epoch(self.highest_epoch, context.cluster.now);
        }
        self.advance(context, out);
        self.follow_drain(context, out);
        self.exclusive.might_run = self.others_that_might_run(context);
        self.update_claimed_since(context);
        if self.phase == LeasePhase::Idle {
            self.update_allowed_until(context.cluster);
        }
        let command = self.resource_command(context);
        if command == ResourceCommand::Serve && !self.drain.needs_vips() {
            self.exclusive.writers.started(context.cluster.settings.me);
        }
        self.timer_at = self.next_timer(context);
        command
    }

    /// Returns the command for the resources in the current phase.
    fn resource_command(&self, context: &GroupContext<'_>) -> ResourceCommand {
        match self.phase {
            _ if self.drain.needs_vips() => ResourceCommand::Serve,
            LeasePhase::Holding if self.may_serve(context) => ResourceCommand::Serve,
            LeasePhase::Holding | LeasePhase::Lost => ResourceCommand::Keep,
            LeasePhase::Idle | LeasePhase::Campaigning | LeasePhase::Releasing => {
                if context.cluster.now >= self.kills_at(context) {
                    ResourceCommand::Kill
                } else {
                    ResourceCommand::Stop
                }
            }
        }
    }

    /// Updates the inputs from the peers, the disk, the services and the health checks.
    fn update_inputs(&mut self, context: &GroupContext<'_>) {
        let local = context.local;
        let cluster = context.cluster;
        self.highest_epoch = self.highest_epoch.max(context.claims.highest_epoch);
        if context.claims.holder.is_some() {
            self.lapse = Lapse::None;
        }
        self.reservation.update_saved(cluster);
        self.update_services(context);
        self.update_sync_set(context);
        // In maintenance, health checks do not end a lease whose votes a majority has stored on disk.
        let is_reserved = self.reservation.commit.has_majority && cluster.in_maintenance();
        self.gate.healthy_until = if is_reserved {
            Instant::NEVER
        } else {
            local.healthy_until
        };
    }

    /// Updates the sync set. The local services are authoritative for it only while this node serves.
    fn update_sync_set(&mut self, context: &GroupContext<'_>) {
        if !context.group.is_replicated() {
            return;
        }
        self.sync_set.update_saved(context.cluster);
        self.sync_set.adopt_from_peers(&self.ballot, context);
        match self.phase {
            LeasePhase::Idle | LeasePhase::Campaigning => self.sync_set.release(),
            LeasePhase::Holding | LeasePhase::Lost if !context.local.services.is_wanted() => {}
            LeasePhase::Holding | LeasePhase::Lost | LeasePhase::Releasing => {
                self.sync_set.update_from_services(context)
            }
        }
    }

    /// Determines whether the services are up, so that the gate may open. Two cases count as up earlier:
    ///
    /// - `were_left_running`: an agent that died in maintenance left the services running.
    /// - `has_first_services`: the group was served without services, and its first ones are starting. This ends if they fail.
    ///
    /// Both cases end once the services are up, or when this node gives up the group.
    fn update_services(&mut self, context: &GroupContext<'_>) {
        let are_up =
            context.group.services == ServicesKind::None || context.local.services == LocalServicesState::Up;
        if are_up || !self.is_candidate() {
            self.exclusive.were_left_running = false;
            self.gate.has_first_services = false;
        }
        if context.local.services_failed {
            self.gate.has_first_services = false;
        }
        self.gate.are_services_up =
            are_up || self.exclusive.were_left_running || self.gate.has_first_services;
    }

    /// Runs all transitions that are due. One evaluation can take several: a node that needs no other vote
    /// campaigns and wins at once, and a node with nothing to stop releases at once. The steps are therefore
    /// in the order in which they can follow each other.
    fn advance(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let now = context.cluster.now;
        if self.phase == LeasePhase::Idle {
            self.evaluate_idle(context, out);
        }
        if self.phase == LeasePhase::Releasing {
            self.abort_switchover_if_needed(context);
        }
        match self.phase {
            LeasePhase::Campaigning | LeasePhase::Holding | LeasePhase::Lost => {
                self.evaluate_candidacy(context, out)
            }
            LeasePhase::Idle | LeasePhase::Releasing => {}
        }
        if self.phase == LeasePhase::Releasing && self.may_release(context) {
            self.enter(LeaseEvent::Released, now);
        }
        if self.phase != LeasePhase::Holding {
            // Usually the gate is closed already, and nothing is written. *Start*: before the first
            // heartbeat, this closes a gate that an earlier process left open.
            self.write_gate(GateActor::Agent, context.group.id, now, out);
        }
        if self.phase == LeasePhase::Idle {
            self.candidacy = Candidacy::default();
            self.switchover.reset();
        }
    }

    /// Sets the gate to the expiry of the lease, or closes it if the lease is not held.
    #[inline]
    fn write_gate(&mut self, by: GateActor, group: GroupId, now: Instant, out: &mut ActionQueue) {
        let held_until = self.held_until().unwrap_or(Instant::ZERO);
        self.gate
            .write(group, self.candidacy.epoch, held_until, by, now, out);
    }

    fn enter(&mut self, event: LeaseEvent, now: Instant) {
        let before = self.phase;
        self.phase = before.on(event);
        if self.phase != before {
            self.since = now;
        }
    }
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
