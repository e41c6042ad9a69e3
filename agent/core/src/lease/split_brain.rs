//! Detects and resolves split brain in a two-node cluster. Without a third vote, both nodes can serve a group
//! during a partition. When it heals, each node determines whether that happened, and whether it keeps the
//! group.
//!
//! A node whose cable is pulled keeps its lease with `tie_break = "always"`, but serves no client. That is no
//! split brain, and neither are the moments from its new carrier to the peer's next heartbeat.

use core::time::Duration;

use agent_common::{Claim, Progress};

use crate::base::{Access, ActionQueue, Change, Instant, SplitBrain};
use crate::votes::Cluster;

use super::GroupContext;
use super::candidacy::epoch_ms;

/// The time for which a node advertises a split brain. The peer may receive the flag only after this node has
/// released the group.
const ADVERTISE_FOR: Duration = Duration::from_secs(10);
/// The time by which Linux may delay the report of a carrier loss (`net/core/link_watch.c`).
const LINKWATCH_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SplitBrainDetector {
    /// The time since which this node has served the group while the peer was unreachable. Cleared once the
    /// peer's claims are known again.
    since: Option<Instant>,
    /// The peer's incarnation at that time, or 0 if it had never been seen.
    other_incarnation: u64,
    /// The time until which an open gate does not count as service: a deadtime after the carrier has returned.
    pub(super) offline_until: Instant,
    pub(super) advertise_until: Instant,
    /// The most recent split brain.
    pub(crate) last: Option<SplitBrain>,
}

impl SplitBrainDetector {
    /// Tracks a partition, and reports a split brain when it heals. `serves` is true if the gate is open, and
    /// `is_preempted` if the kernel has seen the peer hold the group, too.
    pub(super) fn observe(
        &mut self,
        serves: bool,
        is_preempted: bool,
        context: &GroupContext<'_>,
        out: &mut ActionQueue,
    ) {
        let cluster = context.cluster;
        if cluster.promises.two_node.is_none() {
            return;
        }
        let saw_other_holder = serves && is_preempted;
        if cluster.is_only_peer_unreachable() && !saw_other_holder {
            if self.since.is_none() {
                self.other_incarnation = cluster.other_voter().map_or(0, |other| other.known.incarnation);
            }
            self.track_carrier(context);
            let start = (cluster.now >= self.offline_until).then_some(cluster.now);
            self.since = self.since.or(start).filter(|_| serves);
            return;
        }
        if let Some(other) = cluster.other_voter().filter(|other| other.table_is_known()) {
            // The peer reads only the latest heartbeat, so the first that it reads must still show no service.
            self.offline_until = if other.considers_dead.contains(cluster.settings.me) {
                self.offline_until.min(cluster.now.after(cluster.deadtime()))
            } else {
                Instant::ZERO
            };
        }
        let (Some(since), Some(other)) = (self.since, cluster.other_voter()) else {
            return;
        };
        if !saw_other_holder && !other.table_is_known() {
            return;
        }
        self.since = None;
        let claim = other.claim(context.group.id);
        let is_only_starting = claim.held() && claim.progress == Progress::Starting;
        if saw_other_holder && !is_only_starting || shows_service(&claim) {
            let lasted = cluster.now.since(since);
            self.advertise_until = cluster.now.after(ADVERTISE_FOR);
            self.last = Some(SplitBrain {
                lasted,
                ended_at: cluster.now,
            });
            let change = Change::SplitBrain {
                group: context.group.id,
                other: other.id(),
                lasted,
            };
            out.report(cluster.now, change);
        }
    }

    fn track_carrier(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        if context.local.access == Access::Open || !context.group.has_single_path {
            self.offline_until = self.offline_until.min(now.after(context.cluster.deadtime()));
            return;
        }
        if self.offline_until <= now {
            self.since = self.since.filter(|since| now.since(*since) > LINKWATCH_DELAY);
        }
        self.offline_until = Instant::NEVER;
    }

    /// Returns whether this node has served no client since it lost its peer, for lack of a carrier.
    pub(super) fn was_offline(&self, now: Instant) -> bool {
        self.since.is_none() && now < self.offline_until
    }

    /// Returns whether this node keeps the group although the peer holds it at a higher epoch. That applies
    /// if the peer started during the partition, and took the group without knowing of a holder. No failover
    /// was needed, and the clients are connected here.
    ///
    /// The incumbent raises its epoch by the smallest step, from which the peer recognizes this case.
    pub(super) fn is_incumbent(
        &self,
        own_epoch: u64,
        competing_epoch: u64,
        context: &GroupContext<'_>,
    ) -> bool {
        let group = context.group;
        let cluster = context.cluster;
        let has_data = group.is_exclusive() || group.is_replicated();
        let is_newcomer = cluster
            .other_voter()
            .is_some_and(|other| other.known.incarnation > self.other_incarnation);
        // An epoch in the future means that the local clock is behind, not that the peer took the group
        // later.
        let came_later = (epoch_ms(own_epoch) + 2..=cluster.wall_ms()).contains(&epoch_ms(competing_epoch));
        self.since.is_some() && !has_data && is_newcomer && came_later
    }

    /// Returns the claim flag that advertises a recent split brain, or 0.
    pub(super) fn flag(&self, cluster: &Cluster) -> u8 {
        if cluster.now < self.advertise_until {
            Claim::SPLIT_BRAIN
        } else {
            0
        }
    }
}

fn shows_service(claim: &Claim) -> bool {
    let still_serves = claim.held() && claim.progress == Progress::Serving;
    still_serves || claim.had_split_brain()
}
