//! Connects each group's placement, lease and resources, which do not know each other. This module passes the
//! resources' status to the other two, the placement's advice to the lease, and the lease's command to the resources.

mod inquiry;
mod outage;
mod status;

use alloc::vec::Vec;

use agent_common::{Claim, Fault, GroupId, GroupSet, NodeId, NodeSet, ProbeResults, Progress};

use crate::base::drain::DrainReport;
use crate::base::gateway::GatewayStatus;
use crate::base::{
    Action, ActionQueue, AddressRef, Change, Config, GateKind, Group, GroupConfig, GroupPhase, GroupState,
    HandoverGroup, HandoverServices, Inaccessible, Instant, LeaseReason, Lifecycle, LocalServicesState,
    LocalStatus, Reachability, Reason, ResourceCommand, ServicesKind, ServicesReport, Start,
};
use crate::claims::{GroupContext, PeerClaims};
use crate::lease::{Lease, LeasePhase};
use crate::peers::{Gateways, Peer};
use crate::placement::Placement;
use crate::resources::{Completion, Resources};
use crate::votes::{Cluster, Identity};

use inquiry::{Inquirer, Peers};
use outage::ServingNode;

/// The maximum number of evaluation passes per group and round. One decision may complete a phase that
/// another one waits for.
const PASSES_MAX: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct GroupEntry {
    pub(crate) group: Group,
    pub(crate) placement: Placement,
    pub(crate) lease: Lease,
    pub(crate) resources: Resources,
    /// The peers' claims at the last evaluation.
    pub(crate) claims: PeerClaims,
    gateways: Gateways,
    inquirer: Inquirer,
    /// True if a client interface carried nothing at the last evaluation.
    was_silent: bool,
    /// True if gratuitous ARP must be repeated as soon as there is no competing holder.
    must_announce: bool,
    /// True if the holder has just become unable to serve, and waits for this node's claim table.
    pub(crate) must_answer: bool,
    is_self_fenced: bool,
    reported: Reported,
    serving_node: ServingNode,
    /// The onset of the network fault that keeps clients from this node, or for which it gave the group up.
    unreachable_since: Instant,
    /// True if the previous process served the group, and this one has not resumed it yet.
    is_resuming: bool,
    /// The earliest timer outside the lease. Only a full evaluation moves it.
    timer_at: Instant,
}

/// The group's state as last reported to the operator.
#[derive(Clone, Copy, Debug)]
struct Reported {
    /// The group's state on this node.
    state: GroupState,
    holder: Option<NodeId>,
    /// The holder's progress in starting the group.
    progress: Progress,
    /// The time of the last change of `holder` or `progress`.
    progress_since: Instant,
    reserved_for: Option<NodeId>,
}

#[derive(Clone, Debug)]
pub(crate) struct Groups {
    pub(crate) entries: Vec<GroupEntry>,
    /// Set when a lapsed lease is regained.
    pub(crate) has_regained: bool,
    /// The time of the next timer-driven evaluation.
    pub(crate) next_wakeup: Instant,
}

impl Groups {
    /// Creates the groups of `config`, with no resources started.
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let entries = Group::all(config)
            .zip(&config.groups)
            .map(|(group, group_config)| GroupEntry::new(group, group_config, config, now))
            .collect();
        Self {
            entries,
            has_regained: false,
            next_wakeup: Instant::NEVER,
        }
    }

    /// Stops relying on the promises of the previous membership, which may have been shortened.
    pub(crate) fn forget_former_voters(&mut self) {
        self.entries
            .iter_mut()
            .for_each(|entry| entry.lease.forget_former_voters());
    }

    /// Records which groups clients cannot reach here. A holder goes on serving them `until`.
    pub(crate) fn access_changed(&mut self, inaccessible: Inaccessible, until: Instant) {
        for entry in &mut self.entries {
            entry
                .resources
                .access_changed(inaccessible.lack(entry.group.id), until);
        }
    }

    pub(crate) fn set_gateway(&mut self, group: GroupId, status: GatewayStatus, peers: &[Peer]) {
        if let Some(entry) = self.get_mut(group) {
            entry.gateways.update(status, peers);
        }
    }

    pub(crate) fn set_probe_results(&mut self, group: GroupId, asked_at: Instant, results: ProbeResults) {
        if let Some(entry) = self.get_mut(group) {
            entry.inquirer.set_results(asked_at, results);
        }
    }

    /// Handles the result of adding or removing a VIP.
    pub(crate) fn operation_completed(
        &mut self,
        completion: Completion,
        now: Instant,
        out: &mut ActionQueue,
    ) {
        if let Some(entry) = self.get_mut(completion.address.group) {
            entry.resources.operation_completed(completion, now, out);
        }
    }

    /// Handles the executor's report on a group's services.
    pub(crate) fn handle_report(&mut self, group: GroupId, report: ServicesReport) {
        if let Some(entry) = self.get_mut(group) {
            entry.resources.handle_report(report);
            entry.lease.sync_set.handle_report(report);
        }
    }

    pub(crate) fn handle_drain_report(&mut self, group: GroupId, report: DrainReport) {
        if let Some(entry) = self.get_mut(group) {
            entry.lease.drain.handle_report(report);
        }
    }

    /// Records the epoch below which the kernel keeps the group's gate closed.
    pub(crate) fn raise_min_epoch(&mut self, group: GroupId, epoch: u64) {
        if let Some(entry) = self.get_mut(group) {
            entry.lease.raise_min_epoch(epoch);
        }
    }

    /// Returns whether this node may leave: it runs and claims nothing, and no peer still needs its
    /// confirmation that the services have stopped.
    pub(crate) fn are_drained(&self, cluster: &Cluster) -> bool {
        self.entries.iter().all(|entry| {
            let is_released = entry.resources.status().phase.is_inactive() && !entry.lease.is_candidate();
            let has_other_candidates = entry.group.is_exclusive() && !entry.claims.available.is_empty();
            is_released && (!has_other_candidates || entry.lease.has_running_successor(&entry.group, cluster))
        })
    }

    /// Returns whether no exclusive service can be running here.
    pub(crate) fn are_cleanly_stopped(&self) -> bool {
        !self.entries.iter().any(GroupEntry::might_run_exclusive)
    }

    /// Updates, for each group whose exclusive services might run here, the time until which they are allowed
    /// to.
    pub(crate) fn update_allowed_until(&mut self, cluster: &Cluster) {
        let might_run = self
            .entries
            .iter_mut()
            .filter(|entry| entry.might_run_exclusive());
        might_run.for_each(|entry| entry.lease.update_allowed_until(cluster));
    }

    /// Returns whether exclusive services might still run here after their stop timeout.
    pub(crate) fn is_stop_overdue(&self, cluster: &Cluster) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.might_run_exclusive() && entry.lease.is_past_stop_timeout(cluster))
    }

    /// Returns whether a drain or a stop of services is in progress and may still succeed.
    pub(crate) fn are_stopping(&self) -> bool {
        let is_stopping =
            |local: LocalStatus| local.services != LocalServicesState::Stopped && !local.is_stuck;
        self.entries
            .iter()
            .any(|entry| is_stopping(entry.resources.status()) || entry.lease.drain.needs_vips())
    }

    /// Returns whether a drain still waits for its successors.
    pub(crate) fn are_arming(&self, now: Instant) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.lease.drain.awaits_any(entry.claims.available, now))
    }

    /// Returns whether this node serves, or could take over, every group for which it is eligible.
    pub(crate) fn could_serve_all(&self, cluster: &Cluster) -> bool {
        let mut eligible = self
            .entries
            .iter()
            .filter(|entry| entry.group.eligible_nodes.contains(cluster.settings.me));
        cluster.lifecycle == Lifecycle::Up
            && cluster.is_acked_by_majority()
            && eligible.all(|entry| entry.could_serve(cluster))
    }

    /// Returns the time at which `peer` must be fenced so that a group can start here.
    pub(crate) fn fence_due_at(&self, peer: &Peer, cluster: &Cluster) -> Instant {
        let leases = self
            .entries
            .iter()
            .map(|entry| entry.lease.fence_due_at(peer, &entry.group, cluster));
        let breaks_tie = self.await_tie_break() && cluster.must_fence();
        let for_tie = if breaks_tie {
            cluster.grace_until(peer)
        } else {
            Instant::NEVER
        };
        let serves = self.entries.iter().any(GroupEntry::serves);
        let peer_serves = self.entries.iter().any(|entry| entry.is_served_by(peer));
        leases
            .fold(for_tie, Instant::min)
            .max(cluster.may_fence_from(peer, serves, peer_serves))
    }

    /// Returns whether a group is waiting for `peer` to be confirmed down.
    pub(crate) fn are_blocked_by(&self, peer: &Peer, cluster: &Cluster) -> bool {
        let is_other = cluster.other_voter().is_some_and(|other| other.id() == peer.id());
        let breaks_tie = is_other && self.await_tie_break() && !cluster.uses_etcd();
        breaks_tie
            || self
                .entries
                .iter()
                .any(|entry| entry.lease.exclusive.might_run.contains(peer.id()))
    }

    /// Returns whether maintenance is on and every group is reserved for its holder by votes on disk, so that
    /// all agents may stop.
    pub(crate) fn are_reserved_for_maintenance(&self, cluster: &Cluster) -> bool {
        cluster.in_maintenance()
            && self
                .entries
                .iter()
                .all(|entry| entry.is_reserved_for_holder(cluster))
    }

    /// Returns an unreachable node for which a group is reserved.
    pub(crate) fn unreachable_reserved_node(&self, cluster: &Cluster) -> Option<NodeId> {
        let mut reserved = self
            .entries
            .iter()
            .filter_map(|entry| entry.reserved_for(cluster));
        reserved.find(|node| cluster.peer(*node).is_some_and(|peer| !peer.is_reachable()))
    }

    /// Reports changed reservations. Returns whether the persistent state must be written.
    pub(crate) fn report_reservations(&mut self, cluster: &Cluster, out: &mut ActionQueue) -> bool {
        let mut must_save = false;
        let mut has_reported = false;
        for entry in &mut self.entries {
            let node = entry.reserved_for(cluster);
            let is_reserved = core::mem::take(&mut entry.lease.reservation.must_save);
            let sync_set_changed = core::mem::take(&mut entry.lease.sync_set.must_save);
            must_save |= is_reserved || sync_set_changed;
            if is_reserved || sync_set_changed && node != entry.reported.reserved_for {
                has_reported = true;
                entry.reported.reserved_for = node;
                let group = entry.group.id;
                out.report(cluster.now, Change::Reserved { group, node });
            }
        }
        if must_save && !has_reported {
            // A reply to no command (ticket 0) wakes the thread that writes the persistent state.
            let reply = crate::base::CommandReply::Done;
            out.push(Action::Reply { ticket: 0, reply });
        }
        must_save
    }

    /// Returns whether this node is a candidate for any group.
    pub(crate) fn has_candidacy(&self) -> bool {
        self.entries.iter().any(|entry| entry.lease.is_candidate())
    }

    /// Returns whether a lease has lapsed here, and no node has held its group since.
    pub(crate) fn has_lapse(&self) -> bool {
        self.entries.iter().any(|entry| entry.lease.has_lapsed())
    }

    /// Returns whether a group is waiting for the tie-break to allow a failover from the dead peer.
    pub(crate) fn await_tie_break(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.lease.reason == Some(Reason::TieBreak))
    }

    /// Returns the groups that match `predicate`.
    pub(crate) fn select(&self, predicate: impl Fn(&GroupEntry) -> bool) -> GroupSet {
        self.entries
            .iter()
            .filter(|entry| predicate(entry))
            .map(|entry| entry.group.id)
            .collect()
    }

    pub(crate) fn subset_mut(&mut self, groups: GroupSet) -> impl Iterator<Item = &mut GroupEntry> {
        self.entries
            .iter_mut()
            .filter(move |entry| groups.contains(entry.group.id))
    }

    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut GroupEntry> {
        self.entries.get_mut(group.index())
    }

    /// Schedules gratuitous ARP for all held VIPs, for when there is no competing holder.
    pub(crate) fn schedule_announcements(&mut self) {
        self.entries
            .iter_mut()
            .for_each(|entry| entry.must_announce = true);
    }

    /// Renews the leases: the fast path for rounds in which only promises were extended. Returns false if a
    /// full evaluation is needed.
    #[inline]
    pub(crate) fn renew(&mut self, cluster: &Cluster, out: &mut ActionQueue) -> bool {
        self.next_wakeup = Instant::NEVER;
        self.entries.iter_mut().all(|entry| {
            let is_renewed = entry.lease.renew(&entry.group, cluster, out);
            self.next_wakeup = self.next_wakeup.min(entry.next_wakeup());
            is_renewed
        })
    }

    /// Evaluates every group.
    pub(crate) fn evaluate(&mut self, cluster: &Cluster, out: &mut ActionQueue) {
        for entry in &mut self.entries {
            entry.evaluate(cluster, out);
            self.has_regained |= entry.lease.take_regained();
        }
        self.next_wakeup = self
            .entries
            .iter()
            .map(GroupEntry::next_wakeup)
            .fold(Instant::NEVER, Instant::min);
    }
}

/// Derives the seed of a group's campaign backoff, which differs between groups and between nodes.
fn backoff_seed(config: &Config, group: GroupId) -> u64 {
    /// 2^64 divided by the golden ratio, the multiplier of Fibonacci hashing.
    const GOLDEN_RATIO_64: u64 = 0x9e37_79b9_7f4a_7c15;
    config.seed.wrapping_mul(GOLDEN_RATIO_64)
        ^ u64::from(group.raw()) << 40
        ^ u64::from(config.me.raw()) << 48
}

/// Returns the state of a group's services after a restart that kept the state.
fn restored_services(handover: &HandoverGroup) -> HandoverServices {
    // The previous process had no services to stop, so they may have been started manually.
    let are_new = handover.services.number == 0 && !handover.vote.held();
    let state = if are_new {
        LocalServicesState::MightRun
    } else {
        handover.services.state
    };
    HandoverServices {
        state,
        ..handover.services
    }
}

impl GroupEntry {
    fn new(group: Group, group_config: &GroupConfig, config: &Config, now: Instant) -> Self {
        let handover = match &config.start {
            Start::Fresh => None,
            Start::Resumed(handover) => handover.groups.get(group.id.index()),
        };
        let was_served = handover.is_some_and(|handover| handover.serves);
        let mut resources = Resources::new(
            group.id,
            group_config,
            group.eligible_nodes.contains(config.me),
            config.gate,
            handover.map(restored_services),
        );
        if handover.is_some_and(|handover| handover.vote.health.has(Fault::Checks)) {
            resources.await_check_results();
        }
        let lease = Lease::new(backoff_seed(config, group.id), &group, handover, config, now);
        Self {
            placement: Placement::new(lease.role(), handover, group.id, config),
            lease,
            resources,
            group,
            claims: PeerClaims::default(),
            gateways: Gateways::new(handover.is_some_and(|handover| handover.has_reached_gateway)),
            inquirer: Inquirer::new(handover.map(|handover| handover.vote)),
            was_silent: false,
            must_announce: false,
            must_answer: false,
            is_self_fenced: false,
            reported: Reported {
                state: if was_served {
                    GroupState::Serving
                } else if handover.is_some_and(|handover| handover.drain.is_some()) {
                    GroupState::Stopping
                } else {
                    GroupState::Stopped
                },
                holder: was_served.then_some(config.me),
                progress: Progress::Serving,
                progress_since: now,
                reserved_for: None,
            },
            serving_node: ServingNode::default(),
            unreachable_since: Instant::NEVER,
            is_resuming: was_served,
            timer_at: Instant::NEVER,
        }
    }

    /// Returns whether a command for `group` (`None`: all groups) applies to this group.
    pub(crate) fn matches(&self, group: Option<GroupId>) -> bool {
        group.is_none_or(|group| group == self.group.id)
    }

    /// Returns whether this node serves the group, or could take it over, without being a last resort.
    fn could_serve(&self, cluster: &Cluster) -> bool {
        let local = self.status(cluster);
        let is_serving = self.lease.held_until().is_some() && local.phase == GroupPhase::Serving;
        !local.is_last_resort() && (is_serving || local.services == LocalServicesState::Stopped)
    }

    /// Returns whether a majority has reserved the group for its holder, or the group has no holder.
    fn is_reserved_for_holder(&self, cluster: &Cluster) -> bool {
        let holder = self.claims.holder.map(|holder| holder.node);
        self.lease
            .reservation
            .is_committed(self.lease.phase, &self.group, holder, cluster)
    }

    /// Returns whether a reservation or the sync set excludes some eligible nodes.
    pub(crate) fn is_reserved(&self) -> bool {
        self.lease.reservation.node.is_some() || self.lease.sync_set.excludes_any(&self.group)
    }

    /// Returns the node for which the group is reserved. For a sync set of several nodes, returns the first
    /// one if none is reachable.
    pub(crate) fn reserved_for(&self, cluster: &Cluster) -> Option<NodeId> {
        let by_list = || self.lease.sync_set.reserved_for(&self.group, cluster);
        self.lease.reservation.node.or_else(by_list)
    }

    /// Returns whether exclusive services might run here. Services started outside xbeat do not count.
    fn might_run_exclusive(&self) -> bool {
        let LocalStatus {
            services,
            is_used_externally,
            ..
        } = self.resources.status();
        self.group.is_exclusive() && services != LocalServicesState::Stopped && !is_used_externally
    }

    /// Returns whether this node serves the group, or might still write its data.
    fn serves(&self) -> bool {
        if self.group.is_exclusive() {
            self.might_run_exclusive()
        } else {
            self.lease.held_until().is_some()
        }
    }

    /// Returns whether `peer` serves the group, or might still write its data, according to its last claim.
    fn is_served_by(&self, peer: &Peer) -> bool {
        let claim = peer.claim(self.group.id);
        if self.group.is_exclusive() {
            !claim.is_cleanly_stopped()
        } else {
            claim.held()
        }
    }

    /// Returns the group's local status. A failed required check or a missing watchdog makes an eligible node
    /// unhealthy.
    pub(crate) fn status(&self, cluster: &Cluster) -> LocalStatus {
        let mut status = self.resources.status();
        // *Drain*: the remaining VIPs keep this node from nothing, not even from winning the lease again.
        if self.lease.drain.needs_vips() && !status.phase.has_failed() {
            status.phase = GroupPhase::Stopped;
        }
        let settings = &cluster.settings;
        // A freshly started agent opens its watchdog only once its services are cleanly stopped.
        let is_past_startup = cluster.now >= settings.started_at.after(settings.timing.initdead);
        let lacks_watchdog = is_past_startup
            && self.group.is_exclusive()
            && !self.lease.is_candidate()
            && settings.fencing.watchdog.is_some()
            && !cluster.has_watchdog;
        let is_eligible = self.group.eligible_nodes.contains(settings.me);
        self.placement.discount_past(&mut status);
        if is_eligible && (status.healthy_until <= cluster.now || lacks_watchdog) {
            status.is_unhealthy = true;
            status.has_only_failed_before = false;
            status.failed_checks = None;
        }
        if is_eligible {
            status.reachability = self.reachability(cluster);
        } else {
            self.inquirer.correct(&mut status.reachability);
        }
        status.is_contested = is_eligible && cluster.identity != Identity::Unique;
        status
    }

    /// Returns the evidence of the heartbeats alone.
    fn inferred_reachability(&self, cluster: &Cluster) -> Reachability {
        let group = &self.group;
        cluster
            .paths
            .reachability(group.client_links, group.eligible_nodes)
    }

    fn reachability(&self, cluster: &Cluster) -> Reachability {
        let mut found = self.inferred_reachability(cluster);
        self.inquirer.correct(&mut found);
        self.gateways
            .add_evidence(&mut found, &self.group, &cluster.peers);
        found
    }

    /// Returns the peers that could take the group and are no less healthy than this node, apart from their network.
    pub(crate) fn equal_successors(&self, cluster: &Cluster) -> NodeSet {
        let context = GroupContext {
            group: &self.group,
            claims: &self.claims,
            local: self.status(cluster),
            cluster,
        };
        context.equals()
    }

    fn inquire(&mut self, cluster: &Cluster, out: &mut ActionQueue) {
        let peers = Peers {
            group: &self.group,
            cluster,
        };
        let mut inquirer = self.inquirer;
        inquirer.evaluate(
            self.inferred_reachability(cluster),
            || self.equal_successors(cluster),
            peers,
            out,
        );
        self.inquirer = inquirer;
    }

    /// Returns the time of the next timer-driven evaluation.
    fn next_wakeup(&self) -> Instant {
        self.lease.next_wakeup().min(self.timer_at)
    }

    /// Handles a VIP that is configured here although this node does not hold it.
    pub(crate) fn handle_stray_address(&mut self, address: AddressRef, now: Instant) {
        // The previous process may have held the VIP, in which case this round adopts it.
        let is_needed = self.lease.is_candidate() || self.lease.drain.needs_vips();
        let is_adopted = self.resources.status().phase == GroupPhase::Stopped && is_needed;
        if !is_adopted {
            self.resources.handle_stray_address(address, now);
        }
    }

    pub(crate) fn handover_state(&self, cluster: &Cluster) -> HandoverGroup {
        let local = self.status(cluster);
        let vote = self.claim(cluster, local);
        let mut handover = self
            .lease
            .handover_state(vote, cluster, local, self.resources.handover_state());
        handover.has_reached_gateway = self.gateways.were_reached;
        self.placement.add_to_handover(&mut handover);
        handover
    }

    /// Returns this node's claim on the group: the lease's vote, with the placement's intent and health.
    pub(crate) fn claim(&self, cluster: &Cluster, local: LocalStatus) -> Claim {
        let mut claim = self.lease.claim(cluster, local);
        let intent = self
            .placement
            .intent(claim.held(), self.lease.is_requesting, local);
        claim.flags |= intent.flags();
        if self.placement.is_unsettled(local) {
            claim.flags |= Claim::UNSETTLED;
        }
        claim.health = self.placement.health(local);
        claim.invitation = self.placement.overrides.invitation;
        claim
    }

    fn evaluate(&mut self, cluster: &Cluster, out: &mut ActionQueue) {
        let now = cluster.now;
        let may_serve = |node| self.lease.may_be_served_by(node, &self.group, cluster);
        let was_holder_down = self.claims.is_holder_down();
        self.claims = PeerClaims::from_peers(&self.group, may_serve, cluster);
        self.inquire(cluster, out);
        let is_eligible = self.group.eligible_nodes.contains(cluster.settings.me);
        self.must_answer = is_eligible && self.claims.is_holder_down() && !was_holder_down;
        let is_only_candidate = self.claims.candidates.is_empty() && self.claims.ready().is_empty();
        // If the group returns during a drain, its VIPs are not added again, which would announce them.
        self.must_announce |= self.lease.drain.needs_vips();
        for _ in 0..PASSES_MAX {
            self.resources.tick(is_only_candidate, now, out);
            let local = self.status(cluster);
            let before = self.stage();
            let context = GroupContext {
                group: &self.group,
                claims: &self.claims,
                local,
                cluster,
            };
            let advice = self.placement.advise(&context);
            let command = self.lease.evaluate(advice, &context, out);
            self.placement
                .follow(self.lease.role(), self.lease.stepped_down_for, &context);
            let command = match command {
                // After an agent crash the services keep running, unless another node has taken the group.
                ResourceCommand::Stop if self.resources.may_keep_running() && self.may_resume(cluster) => {
                    ResourceCommand::Keep
                }
                command @ (ResourceCommand::Serve
                | ResourceCommand::Keep
                | ResourceCommand::Stop
                | ResourceCommand::Kill) => command,
            };
            if command == ResourceCommand::Serve && !cluster.in_maintenance() {
                self.resources.repair(now, out);
            }
            let has_conflict = |address| cluster.configs.has_conflict(address, &cluster.peers);
            self.resources
                .apply(command, has_conflict, cluster.in_maintenance(), now, out);
            if self.stage() == before {
                break;
            }
        }
        let network = self.reachability(cluster);
        self.unreachable_since = self.network_fault_onset(network).unwrap_or(Instant::NEVER);
        self.must_announce |= self.was_silent && !network.is_silent;
        self.was_silent = network.is_silent;
        self.announce(out);
        self.self_fence_if_stuck(cluster, out);
        self.report_changes(cluster, out);
        let waits_until = self.inquirer.waits_until.unwrap_or(Instant::NEVER);
        self.timer_at = self
            .resources
            .next_wakeup()
            .min(waits_until)
            .min(self.placement.timer_at);
    }

    /// Returns the parts of the state whose change needs another pass.
    fn stage(&self) -> (GroupPhase, LocalServicesState, LeasePhase, bool) {
        let local = self.resources.status();
        (
            local.phase,
            local.services,
            self.lease.phase,
            self.placement.probation.is_suspended(),
        )
    }

    /// Returns since when clients have not reached this node. A partial fault counts only once the group leaves
    /// for it.
    fn network_fault_onset(&self, network: Reachability) -> Option<Instant> {
        if network.is_unreachable || self.placement.left_for == Some(LeaseReason::Unreachable) {
            network.cut_off_since
        } else {
            network
                .lossy_since
                .filter(|_| self.placement.left_for == Some(LeaseReason::Lossy))
        }
    }

    /// Returns whether nothing prevents this node from serving the group again.
    fn may_resume(&self, cluster: &Cluster) -> bool {
        let me = cluster.settings.me;
        let is_eligible = self.group.eligible_nodes.contains(me);
        let may_serve = is_eligible && self.lease.may_be_served_by(me, &self.group, cluster);
        may_serve && self.claims.holder.is_none() && !cluster.lifecycle.is_leaving()
    }

    /// Repeats gratuitous ARP in four cases: a competing holder has released the group; a peer has returned
    /// and claims nothing; the clients' network has returned, as when a switch port begins to forward; or the
    /// gate has just opened, having blocked earlier announcements while the services started.
    fn announce(&mut self, out: &mut ActionQueue) {
        let is_held = self.lease.held_until().is_some();
        let has_competitor = self.claims.holder.is_some();
        let is_serving = self.resources.status().phase == GroupPhase::Serving;
        let awaits_services = !is_serving && self.group.services != ServicesKind::None;
        self.must_announce = is_held && (self.must_announce || has_competitor || awaits_services);
        if self.must_announce && !has_competitor && self.claims.unknown.is_empty() && is_serving {
            self.must_announce = false;
            self.resources.announce(out);
        }
    }

    /// Self-fences if the lease is lost, a VIP cannot be removed, and there is no kernel gate.
    fn self_fence_if_stuck(&mut self, cluster: &Cluster, out: &mut ActionQueue) {
        let must_fence = cluster.settings.gate == GateKind::Userspace
            && self.lease.held_until().is_none()
            && self.resources.is_stuck();
        if must_fence && !self.is_self_fenced {
            out.push(Action::SelfFence { group: self.group.id });
        }
        self.is_self_fenced = must_fence;
    }
}

#[cfg(test)]
#[path = "groups_tests.rs"]
mod tests;
