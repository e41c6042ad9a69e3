//! Defines [`Node`], the entry point of the core. It handles events, maintains the cluster state, and makes
//! all decisions once per round.

mod control;
mod defense;
mod handover;
mod identity;
mod lateness;
mod outgoing;
mod own_id;
mod pacer;
mod poller;
mod receiving;
mod sending;
mod superseded;
#[cfg(test)]
mod tests;

use core::time::Duration;

use agent_common::{Beat, LinkSet, NodeId};

use crate::base::{
    Action, ActionQueue, Change, Config, Event, GateKind, Instant, Lifecycle, LifecycleEvent, NodeView,
    PeerState, Snapshot,
};
use crate::groups::{GroupEntry, Groups};
use crate::operator::Commands;
use crate::resources::{Completion, Operation};
use crate::votes::Cluster;

use defense::Defense;
use lateness::Lateness;
use outgoing::Outgoing;
use own_id::OwnId;
use pacer::Pacer;
use poller::Poller;
use superseded::Superseded;

pub use identity::IdConflict;
pub use own_id::{Position, Sender};

/// The number of evaluations before a round sends its heartbeat. If the last one has still changed something, the
/// next round follows at once.
const EVALUATIONS_MAX: usize = 3;

/// The amount of evaluation that the next round must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Nothing,
    /// Only promises were extended, as with every heartbeat in a steady state, so renewing the leases is
    /// enough.
    Leases,
    /// A full evaluation is needed.
    Everything,
}

/// The state machine of one cluster node. The crate documentation specifies the order of calls.
#[derive(Clone, Debug)]
pub struct Node {
    cluster: Cluster,
    groups: Groups,
    commands: Commands,
    defense: Defense,
    /// With two nodes: the time at which a peer that does not receive this node's heartbeats has stopped
    /// sending its own.
    deaf_peer_ends_at: Instant,
    work: Work,
    /// The quorum state at the last full evaluation.
    had_quorum: bool,
    /// True if a majority was acknowledging this node's heartbeats at the last check.
    was_acked: bool,
    /// At the last evaluation of the membership: whether a group was reserved, and whether the peer of a pair
    /// supported all leases. Both change without an event.
    membership_inputs: [bool; 2],
    outgoing: Outgoing,
    /// The links on which the latest heartbeat was sent without a reported error.
    sent_links: LinkSet,
    pacer: Pacer,
    poller: Poller,
    lateness: Lateness,
    /// The time at which the next fence request is due.
    fence_at: Instant,
    /// The expiry of the current request for etcd's vote.
    etcd_vote_until: Instant,
    /// The time of the next check whether etcd's vote is needed.
    etcd_check_at: Instant,
    actions: ActionQueue,
    superseded: Option<Superseded>,
    own_id: OwnId,
    /// True if time alone may change what is known about duplicated IDs. Each round then checks it.
    has_identity_timers: bool,
}

impl Node {
    /// Creates a node that holds nothing and has seen no peer. The caller must have validated `config`.
    /// Out-of-range ids are ignored.
    pub fn new(config: &Config, now: Instant) -> Self {
        let cluster = Cluster::new(config, now);
        let pacer = Pacer::new(&cluster.settings, now);
        Self {
            groups: Groups::new(config, now),
            commands: Commands::default(),
            defense: Defense::new(config.groups.len()),
            deaf_peer_ends_at: Instant::NEVER,
            work: Work::Everything,
            had_quorum: false,
            was_acked: false,
            membership_inputs: [false; 2],
            outgoing: Outgoing::new(config),
            sent_links: LinkSet::EMPTY,
            poller: Poller::new(&pacer, &cluster.settings, cluster.peers.len()),
            pacer,
            lateness: Lateness::new(config.timing.keepalive, now),
            fence_at: Instant::NEVER,
            etcd_vote_until: Instant::ZERO,
            etcd_check_at: Instant::NEVER,
            actions: ActionQueue::new(config),
            superseded: None,
            own_id: OwnId::new(config, now),
            has_identity_timers: false,
            cluster,
        }
    }

    /// Handles one event. Decisions follow in the [`Node::handle_timeout`] that ends the round. Events after
    /// [`Action::Finished`] are ignored.
    pub fn handle(&mut self, event: Event<'_>, now: Instant) {
        let now = self.advance(now);
        if self.cluster.lifecycle == Lifecycle::Left {
            return;
        }
        let out = &mut self.actions;
        match event {
            Event::Sample(sample) => return self.handle_sample(sample),
            Event::Outdated(beat) => return self.handle_outdated(beat),
            Event::SendFailed { link } => return self.send_failed(link),
            // A lost carrier needs no action: link failures are detected from receive times alone.
            Event::Carrier { link: _, up: false } => return,
            Event::Carrier { link, up: true } => return self.pacer.link_came_up(link, now),
            Event::Access(inaccessible) => self
                .groups
                .access_changed(inaccessible, now.after(self.cluster.settings.timing.deadtime)),
            Event::Gateway { group, status } => self.groups.set_gateway(group, status, &self.cluster.peers),
            Event::Probed {
                group,
                asked_at,
                results,
            } => self.groups.set_probe_results(group, asked_at, results),
            Event::Acquired {
                address,
                attempt,
                result,
            } => {
                let completion = Completion::new(Operation::Acquire, address, attempt, result);
                self.groups.operation_completed(completion, now, out);
            }
            Event::Released {
                address,
                attempt,
                result,
            } => {
                let completion = Completion::new(Operation::Release, address, attempt, result);
                self.groups.operation_completed(completion, now, out);
            }
            Event::Services { group, report } => self.groups.handle_report(group, report),
            Event::Drain { group, report } => self.groups.handle_drain_report(group, report),
            Event::Addable { address, is_addable } => {
                if let Some(entry) = self.groups.get_mut(address.group) {
                    entry.resources.set_addable(address, is_addable);
                }
            }
            Event::Vanished { address } => {
                if let Some(entry) = self.groups.get_mut(address.group) {
                    entry.resources.vanished(address, now, out);
                }
            }
            Event::Found { address } => {
                if let Some(entry) = self.groups.get_mut(address.group) {
                    entry.handle_stray_address(address, now);
                }
            }
            Event::Conflict { address } => self.defense.record_conflict(address),
            Event::Operator { ticket, command } => self.handle_command(ticket, command),
            Event::MinEpoch { group, epoch } => self.groups.raise_min_epoch(group, epoch),
            Event::EtcdVote { until } => self.extend_etcd_vote(until),
            Event::Persisted { version } => self.cluster.stored_version = version,
            Event::Watchdog { armed } => self.cluster.has_watchdog = armed,
            Event::Slew { ppm } => self.set_slew(ppm),
            Event::Connectivity { score } => return self.set_score(score),
            Event::Datagram(datagram) => return self.outgoing.queue_datagram(datagram),
            Event::RouteBids(bids) => return self.set_route_bids(&bids),
            Event::Fenced { peer, done } => self.handle_fence_result(peer, done),
            Event::FenceTimeout { longest } => self.cluster.settings.fencing.extend_timeout(longest),
            Event::Ping { reached } => self.handle_ping(reached, now),
        }
        self.work = Work::Everything;
    }

    fn extend_etcd_vote(&mut self, until: Instant) {
        if let Some(two_node) = &mut self.cluster.promises.two_node {
            two_node.state.etcd_vote_until = two_node.state.etcd_vote_until.max(until);
        }
    }

    fn handle_ping(&mut self, reached: Option<Instant>, now: Instant) {
        let deadtime = self.cluster.deadtime();
        let Some(two_node) = &mut self.cluster.promises.two_node else {
            return;
        };
        if let Some(sent) = reached {
            two_node.detect_return([sent, now], deadtime, self.cluster.settings.timing.initdead);
        }
        two_node.pinged(reached, now);
    }

    /// *Clocks*: handles a new slew rate.
    fn set_slew(&mut self, ppm: u32) {
        self.cluster.set_slew(ppm);
        self.groups.forget_former_voters();
    }

    /// Ends a round: runs failure detection, makes the decisions, and sends heartbeats. Does nothing before
    /// [`Node::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) {
        let now = self.advance(now);
        if now >= self.poll_timeout() {
            if self.lateness.is_above(self.cluster.deadtime(), now) {
                self.cluster.awake_since = now;
            }
            if let Some(by) = self.lateness.begin(now) {
                self.actions.report(now, Change::Late { by });
            }
            self.detect_failures();
            for _ in 0..EVALUATIONS_MAX {
                self.evaluate();
                if self.work == Work::Nothing {
                    break;
                }
            }
            self.send();
        }
        self.lateness.end(self.poll_timeout());
    }

    /// Returns the oldest pending action. Drain this to `None` after every call.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop()
    }

    /// Returns whether no exclusive service can be running here, so that the watchdog may be stopped.
    pub fn is_cleanly_stopped(&self) -> bool {
        self.groups.are_cleanly_stopped()
    }

    /// Returns when to call [`Node::handle_timeout`] next. That is now if an event still awaits evaluation.
    pub fn poll_timeout(&self) -> Instant {
        if self.cluster.lifecycle == Lifecycle::Left {
            return Instant::NEVER;
        }
        if self.work != Work::Nothing {
            return self.cluster.now;
        }
        let others = [
            self.pacer.next_wakeup(),
            self.poller.next_wakeup,
            self.groups.next_wakeup,
            self.cluster.lifecycle.next_wakeup(),
            self.cluster.promises.voters.next_wakeup(),
            self.cluster.promises.backoff.ends_at.unwrap_or(Instant::NEVER),
            self.commands.next_wakeup(),
            self.cluster.reboots.next_wakeup(self.cluster.settings.me),
            self.fence_at,
            self.etcd_check_at,
        ];
        let peers = self.cluster.peers.iter().map(|peer| peer.check_at);
        peers.chain(others).fold(Instant::NEVER, Instant::min)
    }

    /// Returns the heartbeat of the pending [`Action::Send`], valid until the next call that changes the
    /// node. It has the node's keepalive, which a slower link replaces with its own interval.
    pub const fn outgoing(&self) -> &Beat {
        &self.outgoing.beat
    }

    /// Returns when a fresh sample of `peer` is needed to decide whether it, or one of its links, is late or
    /// dead. `None` if no such decision is pending.
    pub fn peer_deadline(&self, peer: NodeId) -> Option<Instant> {
        Some(self.cluster.peer(peer)?.check_at).filter(|at| *at != Instant::NEVER)
    }

    /// Writes this node's state at `now` to `out`. Allocates only if `out` lacks capacity.
    pub fn snapshot_into(&self, out: &mut Snapshot, now: Instant) {
        let cluster = &self.cluster;
        out.at = now.max(cluster.now);
        out.incarnation = cluster.settings.incarnation;
        out.quorum = self.had_quorum;
        out.voters = cluster.promises.voters.view();
        out.maintenance = cluster.in_maintenance();
        out.persistent_version = cluster.persistent_version;
        out.maintenance_command = cluster.maintenance;
        out.reboot_lock = cluster.reboots.lock;
        out.leaving = cluster.lifecycle.is_leaving();
        out.added_deadtime = cluster.promises.added_deadtime(&cluster.settings);
        out.nodes.clear();
        out.nodes.resize(cluster.peers.len() + 1, NodeView::default());
        for peer in &cluster.peers {
            if let Some(view) = out.nodes.get_mut(peer.id().index()) {
                *view = NodeView {
                    considers_us_dead: peer.is_alive() && peer.considers_dead.contains(cluster.settings.me),
                    is_duplicated: cluster.duplicates.contains(peer.id()),
                    differences: cluster.configs.differences(peer.id()),
                    ..peer.view()
                };
            }
        }
        if let Some(own) = out.nodes.get_mut(cluster.settings.me.index()) {
            own.state = PeerState::Up;
            own.incarnation = cluster.settings.incarnation;
            own.deadtime = cluster.deadtime_in_force();
            own.score = cluster.score;
            own.is_leaving = out.leaving;
            own.is_duplicated = cluster.is_duplicated();
        }
        out.groups.clear();
        out.groups.extend(
            self.groups
                .entries
                .iter()
                .map(|entry| entry.view(cluster, out.at)),
        );
        out.persistent_groups.clear();
        out.persistent_groups
            .extend(self.groups.entries.iter().map(GroupEntry::persistent_state));
        out.unlisted.clear();
        out.unlisted.extend(cluster.configs.unlisted());
    }

    /// Advances the time, keeping it monotonic.
    fn advance(&mut self, now: Instant) -> Instant {
        self.cluster.now = self.cluster.now.max(now);
        self.cluster.now
    }

    /// Applies the events since the last round to the lifecycle, the groups and the pending commands.
    fn evaluate(&mut self) {
        if self.has_identity_timers || self.work == Work::Everything {
            self.evaluate_identity();
        }
        self.sync_maintenance();
        if self.cluster.promises.slew.expire(self.cluster.now) {
            self.work = Work::Everything;
        }
        self.evaluate_membership();
        let is_acked = self.cluster.is_acked_by_majority();
        if core::mem::replace(&mut self.was_acked, is_acked) != is_acked {
            self.work = Work::Everything;
        }
        // A tie-break's evidence expires without an event.
        let has_tie_break = self.cluster.promises.two_node.is_some();
        if has_tie_break && self.had_quorum != self.cluster.has_quorum() {
            self.work = Work::Everything;
        }
        if self.work == Work::Everything {
            let has_quorum = self.cluster.has_quorum();
            if core::mem::replace(&mut self.had_quorum, has_quorum) != has_quorum {
                self.actions
                    .report(self.cluster.now, Change::Quorum { has_quorum });
            }
            let live = self.cluster.peers.iter().filter(|peer| peer.is_alive());
            let fastest = live.map(|peer| peer.keepalive).min().unwrap_or(Duration::MAX);
            self.pacer.match_peer_rate(fastest, self.cluster.now);
            self.poller
                .set_keepalive(self.pacer.keepalive(), self.cluster.peers.len());
        }
        if self.cluster.knows_all() {
            self.advance_lifecycle(LifecycleEvent::AllKnown);
        }
        self.evaluate_reboot_lock();
        self.evaluate_groups();
        if self.cluster.is_about_to_leave && !self.groups.are_arming(self.cluster.now) {
            self.cluster.is_about_to_leave = false;
            self.advance_lifecycle(LifecycleEvent::Leave);
        }
        if self
            .commands
            .evaluate(&mut self.groups, &self.cluster, &mut self.actions)
        {
            self.work = Work::Everything;
        }
        self.evaluate_backoff();
        self.advertise_deadtime();
        self.evaluate_groups();
        self.request_etcd_vote();
        if self.defense.is_active() {
            self.defend();
        }
        // This scans all groups, and only a departing node needs the result.
        if self.cluster.lifecycle.is_leaving() {
            self.evaluate_shutdown();
        }
    }

    fn defend(&mut self) {
        let next_seq = self.outgoing.next_seq();
        if self
            .defense
            .evaluate(next_seq, &self.groups, &self.cluster, &mut self.actions)
        {
            self.pacer.send_soon();
        }
    }

    fn evaluate_membership(&mut self) {
        let Self {
            cluster,
            groups,
            actions,
            ..
        } = self;
        let has_reserved = groups.entries.iter().any(GroupEntry::is_reserved);
        let is_supported = |entry: &GroupEntry| entry.lease.is_supported(cluster);
        let are_supported = !cluster.promises.voters.are_pair() || groups.entries.iter().all(is_supported);
        let before = cluster.promises.voters.nodes();
        let inputs = [has_reserved, are_supported];
        let has_changed = core::mem::replace(&mut self.membership_inputs, inputs) != inputs;
        if !cluster.evaluate_membership(
            has_changed || self.work == Work::Everything,
            has_reserved,
            are_supported,
        ) {
            return;
        }
        let membership = cluster.promises.voters.membership;
        actions.report(cluster.now, Change::Voters { membership });
        if membership.voter_config.voters != before {
            let entries = &mut groups.entries;
            entries
                .iter_mut()
                .for_each(|entry| entry.lease.voters_changed(cluster));
        }
        self.work = Work::Everything;
    }

    /// Completes the shutdown as soon as nothing prevents it.
    fn evaluate_shutdown(&mut self) {
        if self.groups.are_stopping() {
            self.advance_lifecycle(LifecycleEvent::Busy);
        }
        if self.groups.are_drained(&self.cluster) {
            self.advance_lifecycle(LifecycleEvent::Drained);
        }
        self.advance_lifecycle(LifecycleEvent::Tick);
    }

    /// Renews the leases, or evaluates all groups if more has happened.
    fn evaluate_groups(&mut self) {
        let is_due = self.groups.next_wakeup.min(self.fence_at) <= self.cluster.now;
        let work = core::mem::replace(&mut self.work, Work::Nothing);
        let out = &mut self.actions;
        let is_done = match work {
            Work::Nothing => !is_due,
            Work::Leases => !is_due && self.groups.renew(&self.cluster, out),
            Work::Everything => false,
        };
        if is_done {
            return;
        }
        self.groups.evaluate(&self.cluster, out);
        if self.groups.report_reservations(&self.cluster, out) {
            self.cluster.persistent_version = self.cluster.persistent_version.wrapping_add(1);
            // The claims were read before this change, which limits the nodes that may win.
            self.work = Work::Everything;
        }
        self.poller.needs_acks = self.groups.has_candidacy() || self.groups.has_lapse();
        self.request_fencing();
        for entry in &mut self.groups.entries {
            let claim = entry.claim(&self.cluster, entry.status(&self.cluster));
            if self.outgoing.set_claim(entry.group.id, claim) {
                // A rule that was applied earlier may depend on this change, and no event would follow.
                self.work = Work::Everything;
                self.pacer.send_soon();
            } else if entry.must_answer {
                // *Carrier*: only a new version makes the holder's kernel wake its agent.
                self.outgoing.bump_table_version();
                self.pacer.send_soon();
            }
            let version = self.outgoing.beat.votes_version;
            entry
                .lease
                .mark_advertised(&claim, version, self.cluster.settings.me);
        }
    }

    /// Applies `event` to the lifecycle, and sends a heartbeat early if the advertised state changes.
    fn advance_lifecycle(&mut self, event: LifecycleEvent) {
        let before = self.cluster.lifecycle;
        self.cluster.lifecycle = before.on(event, self.cluster.now);
        if before.state() != self.cluster.lifecycle.state() {
            self.pacer.send_soon();
            // The final heartbeats change no decision: whatever is still held could not be released anyway.
            if !matches!(
                self.cluster.lifecycle,
                Lifecycle::Leaving { .. } | Lifecycle::Left
            ) {
                self.work = Work::Everything;
            }
        }
    }

    /// Returns whether the watchdog must not be kicked: a VIP could not be removed and no gate blocks it, or
    /// exclusive services have not stopped in time.
    fn is_unsafe(&mut self) -> bool {
        let Self { groups, cluster, .. } = self;
        if cluster.settings.fencing.watchdog.is_some() {
            groups.update_allowed_until(cluster);
            if groups.is_stop_overdue(cluster) {
                return true;
            }
        }
        cluster.settings.gate == GateKind::Userspace
            && groups.entries.iter().any(|entry| entry.resources.is_stuck())
    }
}
