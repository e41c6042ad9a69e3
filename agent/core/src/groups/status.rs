//! Builds a group's status view, and reports its state changes and outages as events.

use core::time::Duration;

use agent_common::ids::MAX_NODES;
use agent_common::{Fault, Health, NodeId, NodeSet, Progress};

use crate::base::snapshot::PersistentGroupState;
use crate::base::{
    ActionQueue, Change, GroupPhase, GroupState, GroupView, Instant, LeaseReason, LocalStatus, Reason,
};
use crate::claims::Holder;
use crate::peers::Peer;
use crate::votes::Cluster;

use super::outage::{Server, ServiceChange, ServingNode};
use super::{GroupEntry, Reported};

impl GroupEntry {
    /// Reports a change of the group's state or holder. After a restart that kept the state, nothing is
    /// reported until this process has resumed the group, since clients do not notice the restart.
    pub(super) fn report_changes(&mut self, cluster: &Cluster, out: &mut ActionQueue) {
        let (holder, epoch) = self.current_holder(cluster.settings.me);
        let state = if self.lease.drain.needs_vips() {
            GroupState::Stopping
        } else {
            self.resources.state()
        };
        if self.is_resuming {
            // VIPs are deferred until the peers' configurations are known. A deferred VIP does not count as
            // missing, so the group would appear to be serving.
            let are_configs_known = cluster.configs.is_complete(&cluster.peers);
            let is_served_meanwhile = state == GroupState::Starting && self.lease.are_services_up();
            self.is_resuming = is_served_meanwhile || !are_configs_known;
            if self.is_resuming {
                return;
            }
        }
        let progress = self.progress(holder, cluster);
        let before = self.reported;
        let has_progressed = (before.holder, before.progress) != (holder, progress);
        self.reported = Reported {
            state,
            holder,
            progress,
            progress_since: if has_progressed {
                cluster.now
            } else {
                before.progress_since
            },
            reserved_for: before.reserved_for,
        };
        let ServiceChange { ended, began } = self.update_serving_node(cluster);
        if let Some(server) = ended {
            self.report_service_end(server, cluster, out);
        }
        if (before.state, before.holder) != (state, holder) {
            out.report(
                cluster.now,
                Change::Group {
                    group: self.group.id,
                    from: before.state,
                    to: state,
                    holder,
                    epoch,
                },
            );
        }
        if let Some((node, is_observed)) = began {
            let since = cluster
                .peer(node)
                .and_then(Peer::last_seen)
                .unwrap_or(cluster.now);
            let group = self.group.id;
            out.report(
                cluster.now,
                Change::Serving {
                    group,
                    node,
                    epoch,
                    since,
                    is_observed,
                },
            );
        }
    }

    fn update_serving_node(&mut self, cluster: &Cluster) -> ServiceChange {
        if cluster.in_maintenance() {
            // In maintenance, clients may be served while the agent is down.
            self.serving_node = ServingNode::default();
            return ServiceChange::default();
        }
        let me = cluster.settings.me;
        let Reported {
            state,
            holder,
            progress,
            ..
        } = self.reported;
        let serves = if holder == Some(me) {
            // The peers count a holder without a carrier as failed, although its gate stays open.
            state == GroupState::Serving && self.lease.is_gate_open() && progress != Progress::Failed
        } else {
            progress == Progress::Serving
        };
        let known = cluster
            .peers
            .iter()
            .filter(|peer| peer.is_reachable() && peer.table_is_known());
        let seen = known.map(Peer::id).chain([me]).collect();
        let server = holder.filter(|_| serves).map(|node| Server {
            node,
            incarnation: cluster.peer(node).map_or(0, |peer| peer.known.incarnation),
        });
        self.serving_node.update(server, seen)
    }

    fn report_service_end(&self, server: Server, cluster: &Cluster, out: &mut ActionQueue) {
        let (until, until_there, is_exact) = match cluster.peer(server.node) {
            Some(peer) => match peer.last_sighting(server.incarnation) {
                Some(heartbeat) => {
                    let sent = (heartbeat.sent_ns != 0).then_some(Instant(heartbeat.sent_ns));
                    (heartbeat.at, sent, false)
                }
                None => (cluster.now, None, false),
            },
            None => {
                let until = self.served_until(cluster.now);
                (
                    until,
                    Some(until),
                    until == self.lease.gate_closed_at(cluster.now),
                )
            }
        };
        let group = self.group.id;
        out.report(
            cluster.now,
            Change::Unserved {
                group,
                until,
                until_there,
                is_exact,
                added_deadtime: cluster.promises.advertised_backoff,
            },
        );
    }

    /// Returns the time at which this node stopped responding to clients: when the gate closed, or earlier if
    /// the services failed.
    fn served_until(&self, now: Instant) -> Instant {
        let unresponsive_since = self.resources.unresponsive_since().unwrap_or(now);
        self.lease
            .gate_closed_at(now)
            .min(unresponsive_since)
            .min(self.unreachable_since)
    }

    /// Returns the group's holder as seen from this node, and its epoch (0 for none).
    fn current_holder(&self, me: NodeId) -> (Option<NodeId>, u64) {
        let own_epoch = self.lease.held_until().map(|_| self.lease.epoch());
        // The claim of a node that was down may be stale. Replicating from that node would roll back writes
        // that have been acknowledged since.
        let holder = self
            .claims
            .holder
            .filter(|holder| self.lease.sync_set.allows(holder.node));
        match (own_epoch, holder) {
            // Of two holders, the one with the higher epoch wins.
            (Some(own), Some(Holder { node, epoch, .. })) if epoch > own => (Some(node), epoch),
            (Some(own), Some(_) | None) => (Some(me), own),
            (None, Some(Holder { node, epoch, .. })) => (Some(node), epoch),
            (None, None) => (None, 0),
        }
    }

    /// Returns the progress of `holder` in starting the group.
    fn progress(&self, holder: Option<NodeId>, cluster: &Cluster) -> Progress {
        match self.claims.holder {
            Some(remote) if holder == Some(remote.node) => remote.progress,
            Some(_) | None => self.lease.progress(self.status(cluster)),
        }
    }

    /// Returns the reason why this node does not serve the group.
    fn reason(&self, local: LocalStatus) -> Option<Reason> {
        match local.phase {
            GroupPhase::Failing | GroupPhase::Failed => Some(Reason::Failed),
            GroupPhase::Starting | GroupPhase::Serving if local.lack.is_some() => {
                local.lack.map(|lack| LeaseReason::from(lack).into())
            }
            GroupPhase::Stopped if !self.lease.exclusive.might_run.is_empty() => {
                Some(Reason::MightRunElsewhere)
            }
            GroupPhase::Stopped | GroupPhase::Starting | GroupPhase::Serving | GroupPhase::Stopping => {
                self.lease.reason
            }
        }
    }

    pub(crate) fn view(&self, cluster: &Cluster, now: Instant) -> GroupView {
        let me = cluster.settings.me;
        let local = self.status(cluster);
        let Reported {
            state,
            holder,
            progress,
            progress_since,
            ..
        } = self.reported;
        let mut last_resort = self.claims.last_resort;
        let own_claim = self.claim(cluster, local);
        if own_claim.is_last_resort() || !own_claim.held() && !own_claim.health.is_good() {
            last_resort.insert(me);
        }
        let remote_holder = self.claims.holder;
        let holder_epoch = remote_holder.map_or(0, |remote| remote.epoch);
        let is_pinned_there = remote_holder.is_some_and(|remote| remote.is_pinned());
        let switchover_failed_there = remote_holder.is_some_and(|remote| remote.switchover_failed);
        let is_pinned_here = holder == Some(me) && self.placement.overrides.is_takeover();
        let might_run = self.lease.exclusive.might_run;
        let reset_at = self.lease.watchdog_reset_at(might_run, &self.group, cluster);
        GroupView {
            state,
            holder,
            epoch: self.lease.epoch().max(holder_epoch),
            lease: self.lease.held_until().and_then(|until| time_left(until, now)),
            reason: self.reason(local),
            last_resort,
            health: self.health_by_node(own_claim.health, cluster),
            is_down: self.resources.status().health().has(Fault::Down),
            is_pinned: is_pinned_here || is_pinned_there,
            progress,
            progress_since,
            split_brain: self.lease.split_brain.last,
            failing: self.failing(local, cluster),
            switchover_failed: self.lease.switchover.has_failed() || switchover_failed_there,
            deferred: self.deferred(cluster),
            not_addable: self.resources.not_addable(),
            might_run,
            used_externally: self.used_externally(local, cluster),
            watchdog_wait: time_left(reset_at, now),
            votes: self.votes(cluster),
            reserved_for: self.reserved_for(cluster),
            reserved_elsewhere: self.reserved_elsewhere(cluster),
            has_hidden_candidate: holder.is_none() && self.has_hidden_candidate(cluster),
            has_newest_data: self.lease.has_newest_data(me),
            committed_version: self.lease.sync_set.committed_version(&local),
            is_switchover_pending: self.lease.switchover.is_preparing(),
            is_draining: self.lease.drain.is_draining(),
        }
    }

    /// Returns another node for which so many peers have reserved the group that this node cannot win it.
    fn reserved_elsewhere(&self, cluster: &Cluster) -> Option<NodeId> {
        let by_list = || self.lease.sync_set.reserved_elsewhere(&self.group, cluster);
        self.claims.reserved_elsewhere(cluster).or_else(by_list)
    }

    /// Returns whether a peer votes for a node that it can reach and this node cannot.
    fn has_hidden_candidate(&self, cluster: &Cluster) -> bool {
        cluster.peers.iter().filter(|peer| peer.is_alive()).any(|voter| {
            let candidate = voter
                .claim(self.group.id)
                .vote()
                .and_then(|node| cluster.peer(node));
            candidate.is_some_and(|candidate| {
                !candidate.is_reachable() && !voter.considers_dead.contains(candidate.id())
            })
        })
    }

    pub(crate) const fn persistent_state(&self) -> PersistentGroupState {
        PersistentGroupState {
            reserved_for: self.lease.reservation.node,
            has_newest_data: self.lease.reservation.has_newest_data,
            sync_set: self.lease.sync_set.persistent_state(),
        }
    }

    /// Returns the VIPs that are deferred because another node may serve them. The initial wait for the
    /// peers' configurations is not shown.
    fn deferred(&self, cluster: &Cluster) -> u64 {
        if cluster.configs.is_complete(&cluster.peers) {
            self.resources.deferred()
        } else {
            0
        }
    }

    fn health_by_node(&self, own: Health, cluster: &Cluster) -> [Health; MAX_NODES] {
        let mut by_node = [Health::GOOD; MAX_NODES];
        for node in self.group.eligible_nodes.iter() {
            let health = match cluster.peer(node) {
                Some(peer) if peer.is_reachable() => peer.claim(self.group.id).health,
                Some(_) => continue,
                None => own,
            };
            if let Some(entry) = by_node.get_mut(node.index()) {
                *entry = health;
            }
        }
        by_node
    }

    /// Returns the nodes that do not hold the group and could not serve it now.
    fn failing(&self, local: LocalStatus, cluster: &Cluster) -> NodeSet {
        let mut nodes = NodeSet::EMPTY;
        if self.lease.held_until().is_none() && has_failed(self.lease.progress(local)) {
            nodes.insert(cluster.settings.me);
        }
        for peer in cluster.peers.iter().filter(|peer| peer.is_reachable()) {
            let claim = peer.claim(self.group.id);
            if !claim.held() && has_failed(claim.progress) {
                nodes.insert(peer.id());
            }
        }
        nodes
    }

    /// Returns the nodes on which a resource of the group is in use outside xbeat.
    fn used_externally(&self, local: LocalStatus, cluster: &Cluster) -> NodeSet {
        let mut nodes = NodeSet::EMPTY;
        if local.is_used_externally {
            nodes.insert(cluster.settings.me);
        }
        for peer in &cluster.peers {
            if peer.is_reachable() && peer.is_used_externally(self.group.id) {
                nodes.insert(peer.id());
            }
        }
        nodes
    }

    /// Returns the nodes that vote for the same candidate as this node.
    fn votes(&self, cluster: &Cluster) -> NodeSet {
        let me = cluster.settings.me;
        let Some(candidate) = self.lease.candidate(me) else {
            return NodeSet::EMPTY;
        };
        let mut nodes = NodeSet::from_iter([me]);
        for peer in cluster.peers.iter().filter(|peer| peer.is_alive()) {
            if peer.claim(self.group.id).vote() == Some(candidate) {
                nodes.insert(peer.id());
            }
        }
        nodes
    }
}

const fn has_failed(progress: Progress) -> bool {
    matches!(progress, Progress::Failed | Progress::Stuck)
}

/// Returns the time from `now` to `until`, or `None` if `until` is never.
fn time_left(until: Instant, now: Instant) -> Option<Duration> {
    (until != Instant::NEVER).then(|| until.since(now))
}
