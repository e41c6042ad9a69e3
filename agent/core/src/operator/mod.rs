//! Tracks pending operator commands. The groups' leases execute each command, and the reply is sent once it
//! has taken effect, failed, or timed out.

use core::time::Duration;

use agent_common::beat::Invitation;
use agent_common::{Beat, Fault, GroupId, GroupSet, NodeId, Progress};

use crate::base::{
    Access, Action, ActionQueue, Addable, CommandReply, GroupPhase, Instant, Lifecycle, LocalServicesState,
    LocalStatus, OperatorOverride, PENDING_MAX, Refusal, ServicesKind,
};
use crate::claims::Holder;
use crate::groups::{GroupEntry, Groups};
use crate::peers::Peer;
use crate::votes::Cluster;

/// The default timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for groups with services, longer than the longest stop of a systemd unit.
const SERVICES_COMMAND_TIMEOUT: Duration = Duration::from_secs(3700);
/// The timeout for storing a reservation, the votes on disk that let only one node hold a group. If it
/// expires, too few voters are reachable.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The condition that completes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// Another node holds each of the groups.
    Standby,
    /// Each of the groups is served here.
    Takeover,
    /// This peer serves the group.
    Switchover(NodeId),
    /// The group is released, and its services have stopped.
    Stop,
    /// The longest deadtime is advertised, and the peers have acknowledged it.
    Pause,
    /// A majority has reserved the groups for this node.
    Reserve,
    /// All reachable nodes are in maintenance, and each group is reserved for its holder.
    MaintenanceOn,
    /// All reachable nodes have left maintenance, and no group is reserved for an unreachable node.
    MaintenanceOff,
    /// This node holds the reboot lock.
    RebootLock,
    /// This node has announced its departure.
    Leave,
}

/// A command that has not taken effect yet.
#[derive(Clone, Copy, Debug)]
struct Pending {
    ticket: u32,
    goal: Goal,
    /// The groups that the command applies to.
    groups: GroupSet,
    until: Instant,
    /// The reason why the command failed for some groups, which have been removed from `groups`.
    partly_refused: Option<Refusal>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Commands {
    pending: [Option<Pending>; PENDING_MAX],
    /// True if the state may be passed to the next process: no lease expires if this node stops sending now.
    pub(crate) is_paused: bool,
}

impl Commands {
    /// Puts this node on standby for `group` (or all for which it is eligible), and switches over those that
    /// it holds.
    pub(crate) fn standby(
        &mut self,
        ticket: u32,
        group: Option<GroupId>,
        groups: &mut Groups,
        cluster: &Cluster,
        out: &mut ActionQueue,
    ) {
        let is_held = |entry: &GroupEntry| entry.lease.held_until().is_some();
        let can_release = |entry: &GroupEntry| !is_held(entry) || !entry.equal_successors(cluster).is_empty();
        let requested = match self.target_groups(group, groups, cluster) {
            Err(refusal) => return refuse(ticket, refusal, out),
            Ok(requested) => requested,
        };
        let targets = requested & groups.select(can_release);
        if targets.is_empty() {
            return refuse(ticket, Refusal::NoTarget, out);
        }
        self.supersede(targets, out);
        for entry in groups.subset_mut(targets) {
            entry.lease.switchover.reset();
            entry.placement.overrides.set(if is_held(entry) {
                OperatorOverride::StandbyPending
            } else {
                OperatorOverride::Standby
            });
        }
        let timeout = command_timeout(targets, groups);
        self.wait(
            ticket,
            Goal::Standby,
            targets & groups.select(is_held),
            timeout,
            cluster.now,
            out,
        );
        if targets != requested {
            self.refuse_partly(ticket, Refusal::NoTarget);
        }
    }

    /// Switches `group` (or all for which this node is eligible) over to this node.
    pub(crate) fn takeover(
        &mut self,
        ticket: u32,
        group: Option<GroupId>,
        groups: &mut Groups,
        cluster: &Cluster,
        out: &mut ActionQueue,
    ) {
        let targets = match self.target_groups(group, groups, cluster) {
            _ if cluster.is_duplicated() => Err(Refusal::Duplicate),
            _ if cluster.lifecycle == Lifecycle::Joining => Err(Refusal::Joining),
            _ if cluster.promises.two_node.is_none() && !cluster.is_acked_by_majority() => {
                Err(Refusal::NoQuorum)
            }
            targets => targets,
        };
        let targets = match targets {
            Err(refusal) => return refuse(ticket, refusal, out),
            Ok(targets) => targets,
        };
        self.supersede(targets, out);
        for entry in groups.subset_mut(targets) {
            entry.placement.overrides.set(OperatorOverride::Takeover);
            entry.resources.retry();
        }
        self.wait(
            ticket,
            Goal::Takeover,
            targets,
            command_timeout(targets, groups),
            cluster.now,
            out,
        );
    }

    /// Invites a peer that is ready to take `group` over.
    pub(crate) fn switch_over(
        &mut self,
        ticket: u32,
        (group, invitation): (GroupId, Invitation),
        groups: &mut Groups,
        cluster: &Cluster,
        out: &mut ActionQueue,
    ) {
        let is_ready = |entry: &GroupEntry| match entry.lease.held_until() {
            Some(_) => entry.equal_successors(cluster).contains(invitation.node),
            None => entry.claims.ready().contains(invitation.node),
        };
        let targets = groups.select(|entry| entry.group.id == group && is_ready(entry));
        if let Err(refusal) = self.check_accepts_commands(cluster) {
            return refuse(ticket, refusal, out);
        } else if targets.is_empty() {
            return refuse(ticket, Refusal::NoTarget, out);
        }
        self.supersede(targets, out);
        for entry in groups.subset_mut(targets) {
            entry.lease.switchover.reset();
            entry.placement.overrides.invitation = Some(invitation);
        }
        let timeout = command_timeout(targets, groups);
        self.wait(
            ticket,
            Goal::Switchover(invitation.node),
            targets,
            timeout,
            cluster.now,
            out,
        );
    }

    /// Stops `group` on this node, until the override is cleared or the agent restarts.
    pub(crate) fn stop(
        &mut self,
        ticket: u32,
        group: GroupId,
        groups: &mut Groups,
        cluster: &Cluster,
        out: &mut ActionQueue,
    ) {
        let targets = match self.target_groups(Some(group), groups, cluster) {
            Err(refusal) => return refuse(ticket, refusal, out),
            Ok(targets) => targets,
        };
        self.supersede(targets, out);
        for entry in groups.subset_mut(targets) {
            entry.lease.switchover.reset();
            entry.placement.overrides.clear();
            entry.placement.overrides.is_stopped = true;
        }
        self.wait(
            ticket,
            Goal::Stop,
            targets,
            SERVICES_COMMAND_TIMEOUT,
            cluster.now,
            out,
        );
    }

    /// Ends the standby for the groups in `ended`, and keeps it for those in `kept`.
    pub(crate) fn set_standby(
        &mut self,
        ticket: u32,
        kept: GroupSet,
        ended: GroupSet,
        groups: &mut Groups,
        out: &mut ActionQueue,
    ) {
        let ended = ended & groups.select(|entry| entry.placement.overrides.current.is_standby());
        self.supersede(ended, out);
        for entry in &mut groups.entries {
            entry
                .placement
                .overrides
                .keep_standby(kept.contains(entry.group.id));
        }
        groups
            .subset_mut(ended)
            .for_each(|entry| entry.placement.overrides.clear());
        reply_done(ticket, out);
    }

    /// Reserves `group` for this node, which alone has its newest data.
    pub(crate) fn reserve(
        &mut self,
        ticket: u32,
        group: GroupId,
        groups: &mut Groups,
        now: Instant,
        out: &mut ActionQueue,
    ) {
        match groups
            .get_mut(group)
            .filter(|entry| entry.lease.held_until().is_some())
        {
            Some(entry) => {
                entry.lease.reservation.set_has_newest_data(true);
                self.wait(
                    ticket,
                    Goal::Reserve,
                    GroupSet::from_iter([group]),
                    RESERVE_TIMEOUT,
                    now,
                    out,
                );
            }
            None => refuse(ticket, Refusal::NotHeld, out),
        }
    }

    /// Requests a pause, which is granted once no lease would expire if this node stopped sending. It
    /// supersedes a pending request. A granted pause stays in force.
    pub(crate) fn pause(&mut self, ticket: u32, groups: &Groups, cluster: &Cluster, out: &mut ActionQueue) {
        let has_quorum = cluster.promises.two_node.is_some()
            || cluster.is_acked_by_majority()
            || groups.are_reserved_for_maintenance(cluster);
        match cluster.lifecycle {
            Lifecycle::Joining => refuse(ticket, Refusal::Joining, out),
            Lifecycle::Draining { .. } | Lifecycle::Leaving { .. } | Lifecycle::Left => {
                refuse(ticket, Refusal::Leaving, out)
            }
            Lifecycle::Up if cluster.is_about_to_leave => refuse(ticket, Refusal::Leaving, out),
            Lifecycle::Up if !has_quorum => refuse(ticket, Refusal::NoQuorum, out),
            Lifecycle::Up if self.is_paused => reply_done(ticket, out),
            Lifecycle::Up => {
                self.supersede_all(Goal::Pause, out);
                self.wait(
                    ticket,
                    Goal::Pause,
                    GroupSet::EMPTY,
                    COMMAND_TIMEOUT,
                    cluster.now,
                    out,
                );
            }
        }
    }

    /// Returns whether a pause is pending or granted.
    pub(crate) fn wants_pause(&self) -> bool {
        self.is_paused || self.waits_for(Goal::Pause)
    }

    /// Waits until all nodes have the new maintenance state. Ending maintenance also cancels a pause.
    pub(crate) fn set_maintenance(&mut self, ticket: u32, on: bool, now: Instant, out: &mut ActionQueue) {
        self.supersede_all(Goal::MaintenanceOn, out);
        self.supersede_all(Goal::MaintenanceOff, out);
        if !on {
            self.is_paused = false;
            self.supersede_all(Goal::Pause, out);
        }
        let (goal, timeout) = if on {
            (Goal::MaintenanceOn, RESERVE_TIMEOUT)
        } else {
            (Goal::MaintenanceOff, COMMAND_TIMEOUT)
        };
        self.wait(ticket, goal, GroupSet::EMPTY, timeout, now, out);
    }

    /// Waits until this node and a majority have stored that it holds the reboot lock.
    pub(crate) fn wait_for_reboot_lock(&mut self, ticket: u32, now: Instant, out: &mut ActionQueue) {
        self.wait(
            ticket,
            Goal::RebootLock,
            GroupSet::EMPTY,
            COMMAND_TIMEOUT,
            now,
            out,
        );
    }

    /// Waits until this node has left.
    pub(crate) fn leave(&mut self, ticket: u32, now: Instant, out: &mut ActionQueue) {
        self.supersede(GroupId::all().collect(), out);
        self.wait(ticket, Goal::Leave, GroupSet::EMPTY, Duration::MAX, now, out);
    }

    /// Replies to commands that have completed or failed. Returns whether that cleared an operator override.
    pub(crate) fn evaluate(&mut self, groups: &mut Groups, cluster: &Cluster, out: &mut ActionQueue) -> bool {
        let mut has_ended = false;
        for slot in &mut self.pending {
            let Some(pending) = slot else { continue };
            has_ended |= pending.drop_failed(groups, cluster);
            let pending = *pending;
            let Some(reply) = pending.result(groups, cluster) else {
                continue;
            };
            *slot = None;
            self.is_paused |= pending.goal == Goal::Pause && reply == CommandReply::Done;
            for entry in groups.subset_mut(pending.groups) {
                has_ended |= pending.goal.finish(entry, pending.goal.is_reached(entry));
            }
            out.push(Action::Reply {
                ticket: pending.ticket,
                reply,
            });
        }
        has_ended
    }

    /// Replies to all pending commands, because this node exits.
    pub(crate) fn end(&mut self, out: &mut ActionQueue) {
        for Pending { ticket, goal, .. } in self.pending.iter_mut().filter_map(Option::take) {
            let is_done = goal == Goal::Leave;
            let reply = if is_done {
                CommandReply::Done
            } else {
                CommandReply::Refused(Refusal::Leaving)
            };
            out.push(Action::Reply { ticket, reply });
        }
    }

    /// Returns the time of the next command timeout.
    pub(crate) fn next_wakeup(&self) -> Instant {
        self.pending
            .iter()
            .flatten()
            .map(|pending| pending.until)
            .fold(Instant::NEVER, Instant::min)
    }

    fn wait(
        &mut self,
        ticket: u32,
        goal: Goal,
        groups: GroupSet,
        timeout: Duration,
        now: Instant,
        out: &mut ActionQueue,
    ) {
        let until = now.after(timeout);
        match self.pending.iter_mut().find(|slot| slot.is_none()) {
            Some(slot) => {
                *slot = Some(Pending {
                    ticket,
                    goal,
                    groups,
                    until,
                    partly_refused: None,
                })
            }
            None => refuse(ticket, Refusal::Busy, out),
        }
    }

    /// Marks the command to be refused when it completes, although it takes effect on some groups.
    fn refuse_partly(&mut self, ticket: u32, refusal: Refusal) {
        if let Some(pending) = self
            .pending
            .iter_mut()
            .flatten()
            .find(|pending| pending.ticket == ticket)
        {
            pending.partly_refused = Some(refusal);
        }
    }

    fn waits_for(&self, goal: Goal) -> bool {
        self.pending.iter().flatten().any(|pending| pending.goal == goal)
    }

    fn supersede_all(&mut self, goal: Goal, out: &mut ActionQueue) {
        for slot in &mut self.pending {
            if let Some(pending) = slot.take_if(|pending| pending.goal == goal) {
                refuse(pending.ticket, Refusal::Superseded, out);
            }
        }
    }

    /// Removes these groups from earlier commands, which continue for their other groups.
    fn supersede(&mut self, groups: GroupSet, out: &mut ActionQueue) {
        for slot in &mut self.pending {
            if let Some(pending) = slot.take_if(|pending| pending.remove_groups(groups)) {
                refuse(pending.ticket, Refusal::Superseded, out);
            }
        }
    }

    fn check_accepts_commands(&self, cluster: &Cluster) -> Result<(), Refusal> {
        if cluster.lifecycle.is_leaving() || cluster.is_about_to_leave {
            Err(Refusal::Leaving)
        } else if cluster.in_maintenance() {
            Err(Refusal::Maintenance)
        } else if self.pending.iter().all(Option::is_some) {
            Err(Refusal::Busy)
        } else {
            Ok(())
        }
    }

    /// Returns the non-empty set of groups that a command applies to.
    fn target_groups(
        &self,
        group: Option<GroupId>,
        groups: &Groups,
        cluster: &Cluster,
    ) -> Result<GroupSet, Refusal> {
        self.check_accepts_commands(cluster)?;
        if group.is_some_and(|group| group.index() >= groups.entries.len()) {
            return Err(Refusal::NoSuchGroup);
        }
        let is_eligible = |entry: &GroupEntry| entry.group.eligible_nodes.contains(cluster.settings.me);
        let targets = groups.select(|entry| entry.matches(group) && is_eligible(entry));
        let movable = targets & groups.select(|entry| entry.reserved_for(cluster).is_none());
        match (targets, movable) {
            (GroupSet::EMPTY, _) => Err(Refusal::NotEligible),
            (_, GroupSet::EMPTY) => Err(Refusal::NewestData),
            (_, movable) => Ok(movable),
        }
    }
}

impl Goal {
    /// Ends the command for this group. An override that has not taken effect ends with it, and so does an invitation.
    /// Returns whether there was one.
    fn finish(self, entry: &mut GroupEntry, is_reached: bool) -> bool {
        let overrides = &mut entry.placement.overrides;
        match self {
            Self::Standby | Self::Takeover | Self::Stop if !is_reached => overrides.clear(),
            Self::Switchover(_) => overrides.invitation = None,
            Self::Standby
            | Self::Takeover
            | Self::Stop
            | Self::Reserve
            | Self::Pause
            | Self::MaintenanceOn
            | Self::MaintenanceOff
            | Self::RebootLock
            | Self::Leave => return false,
        }
        true
    }

    /// Returns whether the goal has been reached for this group.
    fn is_reached(self, entry: &GroupEntry) -> bool {
        let is_held = entry.lease.held_until().is_some();
        match self {
            Self::Standby => {
                let holder = entry.claims.holder;
                // The operator may know better than the evidence against the new holder's network.
                let serves = |holder: Holder| {
                    holder.progress == Progress::Serving || holder.health.has(Fault::Unreachable)
                };
                !is_held && holder.is_some_and(serves)
            }
            Self::Takeover => is_held && entry.resources.status().phase == GroupPhase::Serving,
            Self::Switchover(node) => {
                let holder = entry.claims.holder;
                !is_held
                    && holder
                        .is_some_and(|holder| holder.node == node && holder.progress == Progress::Serving)
            }
            Self::Stop => {
                let local = entry.resources.status();
                !is_held
                    && local.phase == GroupPhase::Stopped
                    && local.services == LocalServicesState::Stopped
            }
            Self::Reserve => entry.lease.reservation.commit.has_majority,
            Self::Pause | Self::MaintenanceOn | Self::MaintenanceOff | Self::RebootLock | Self::Leave => true,
        }
    }

    /// Returns why the goal cannot be reached for this group, once that is certain.
    fn failure(self, entry: &GroupEntry, cluster: &Cluster) -> Option<Refusal> {
        match self {
            Self::Standby => standby_failure(entry, cluster),
            Self::Stop => entry.lease.switchover.has_failed().then_some(Refusal::NotStopped),
            Self::Switchover(node) => switchover_failure(entry, node, cluster),
            Self::Takeover => takeover_failure(entry, cluster),
            Self::Reserve
            | Self::Pause
            | Self::MaintenanceOn
            | Self::MaintenanceOff
            | Self::RebootLock
            | Self::Leave => None,
        }
    }
}

fn standby_failure(entry: &GroupEntry, cluster: &Cluster) -> Option<Refusal> {
    if entry.lease.has_newest_data(cluster.settings.me) {
        return Some(Refusal::NewestData);
    }
    if entry.lease.switchover.has_failed() {
        return Some(Refusal::NotStopped);
    }
    // The group was released, and came back because no other node served it.
    let is_back =
        entry.placement.overrides.current == OperatorOverride::Standby && entry.lease.held_until().is_some();
    is_back.then_some(Refusal::CameBack)
}

fn switchover_failure(entry: &GroupEntry, target: NodeId, cluster: &Cluster) -> Option<Refusal> {
    let claims = &entry.claims;
    if entry.lease.switchover.has_failed() {
        Some(Refusal::NotStopped)
    } else if claims.holder.is_some_and(|holder| holder.switchover_failed) {
        Some(Refusal::NotStoppedOnHolder)
    } else if !claims.available.contains(target) {
        Some(Refusal::NoTarget)
    } else {
        let claim = cluster.peer(target)?.claim(entry.group.id);
        claim.health.has(Fault::Down).then_some(Refusal::FailedThere)
    }
}

fn takeover_failure(entry: &GroupEntry, cluster: &Cluster) -> Option<Refusal> {
    let local = entry.status(cluster);
    if local.phase == GroupPhase::Failed {
        return Some(Refusal::Failed);
    }
    if entry.lease.held_until().is_some() {
        return None;
    }
    if local.has_major_failure() || is_outranked_by_holder(entry, local) {
        return Some(Refusal::Failed);
    }
    let is_reserved = !entry
        .lease
        .may_be_served_by(cluster.settings.me, &entry.group, cluster);
    if is_reserved && !cluster.in_maintenance() {
        return Some(Refusal::NewestData);
    }
    let failed_on_holder = entry.claims.holder.is_some_and(|holder| holder.switchover_failed);
    failed_on_holder.then_some(Refusal::NotStoppedOnHolder)
}

/// Returns whether the holder would get the group back at once, because it serves more VIPs or passes more checks.
fn is_outranked_by_holder(entry: &GroupEntry, local: LocalStatus) -> bool {
    if local.addable == Addable::None {
        return true;
    }
    let Some(holder) = entry.claims.holder else {
        return false;
    };
    let holder_serves_all = !entry.claims.last_resort.contains(holder.node);
    let serves_fewer = local.addable == Addable::Some || local.access != Access::Open;
    let fails_more_checks = local.health().failed_weight() > holder.health.failed_weight();
    fails_more_checks || holder_serves_all && serves_fewer
}

impl Pending {
    /// Removes `groups` from the command. Returns whether that removed its last group.
    fn remove_groups(&mut self, groups: GroupSet) -> bool {
        let before = self.groups;
        self.groups = before - groups;
        before != self.groups && self.groups.is_empty()
    }

    /// Removes the groups for which the command has failed. Returns whether there were any.
    fn drop_failed(&mut self, groups: &mut Groups, cluster: &Cluster) -> bool {
        let mut has_dropped = false;
        for entry in groups.subset_mut(self.groups) {
            if let Some(refusal) = self.goal.failure(entry, cluster) {
                self.goal.finish(entry, false);
                self.groups.remove(entry.group.id);
                self.partly_refused = Some(refusal);
                has_dropped = true;
            }
        }
        has_dropped
    }

    fn result(&self, groups: &Groups, cluster: &Cluster) -> Option<CommandReply> {
        let is_reached = || (self.groups - groups.select(|entry| self.goal.is_reached(entry))).is_empty();
        let is_done = match self.goal {
            Goal::Standby | Goal::Takeover | Goal::Switchover(_) | Goal::Stop => is_reached(),
            Goal::Reserve => cluster.is_saved() && is_reached(),
            Goal::Pause => may_pause(groups, cluster),
            Goal::MaintenanceOn => {
                cluster.agree_on_maintenance() && groups.are_reserved_for_maintenance(cluster)
            }
            Goal::MaintenanceOff => {
                cluster.agree_on_maintenance() && groups.unreachable_reserved_node(cluster).is_none()
            }
            Goal::RebootLock => cluster.reboots.is_held(),
            Goal::Leave => false,
        };
        if is_done {
            Some(
                self.partly_refused
                    .map_or(CommandReply::Done, CommandReply::Refused),
            )
        } else if cluster.now < self.until {
            None
        } else if self.goal == Goal::MaintenanceOn {
            Some(CommandReply::Refused(Refusal::NotReserved))
        } else if self.goal == Goal::RebootLock {
            Some(CommandReply::Refused(Refusal::NoRebootLock))
        } else if self.goal == Goal::MaintenanceOff {
            Some(CommandReply::Refused(Refusal::Reserved))
        } else {
            Some(CommandReply::Refused(Refusal::TimedOut))
        }
    }
}

/// Returns the timeout of a command for these groups.
fn command_timeout(targets: GroupSet, groups: &Groups) -> Duration {
    let have_services = |entry: &GroupEntry| entry.group.services != ServicesKind::None;
    if (groups.select(have_services) & targets).is_empty() {
        COMMAND_TIMEOUT
    } else {
        SERVICES_COMMAND_TIMEOUT
    }
}

/// Returns whether this node may stop sending for its advertised deadtime. No lease may expire meanwhile,
/// neither its own nor one that depends on its vote. A holder signals that it is ready after it has seen the
/// pause flag. A holder that considers this node dead does not depend on its vote.
fn may_pause(groups: &Groups, cluster: &Cluster) -> bool {
    if groups.are_reserved_for_maintenance(cluster) {
        return true;
    }
    let needs_us = |peer: &Peer| {
        let sees_us = peer.is_alive() && !peer.considers_dead.contains(cluster.settings.me);
        sees_us && peer.is_holder() && (!cluster.knows_deadtime(peer) || peer.has_flag(Beat::WAIT))
    };
    // The clients would have to wait for the next process.
    let is_adding_vip = groups.entries.iter().any(|entry| entry.resources.is_adding_vip());
    !is_adding_vip && leases_outlast_pause(groups, cluster) && !cluster.peers.iter().any(needs_us)
}

/// Returns whether enough nodes have acknowledged the longest deadtime, and every local lease lasts that
/// long. With two nodes, the tie-break determines the leases instead.
pub(crate) fn leases_outlast_pause(groups: &Groups, cluster: &Cluster) -> bool {
    let promises = &cluster.promises;
    // A backoff may reach the same deadtime, but does not tell the peers of the pause.
    let is_longest =
        promises.advertised == cluster.settings.longest_deadtime && promises.advertised_backoff.is_zero();
    if !is_longest || !cluster.deadtime_is_known() {
        return false;
    }
    if promises.two_node.is_some() {
        return true;
    }
    let known_until = promises.log.until(promises.advertised_from);
    let mut leases = groups.entries.iter().filter_map(|entry| entry.lease.held_until());
    leases.all(|lease| Some(lease) >= known_until)
}

pub(crate) fn reply_done(ticket: u32, out: &mut ActionQueue) {
    out.push(Action::Reply {
        ticket,
        reply: CommandReply::Done,
    });
}

fn refuse(ticket: u32, refusal: Refusal, out: &mut ActionQueue) {
    out.push(Action::Reply {
        ticket,
        reply: CommandReply::Refused(refusal),
    });
}
