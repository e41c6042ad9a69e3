//! Saves and restores a lease across an agent restart. It is restored from the state on disk, and from the
//! handover state, which the previous process exported from memory.

use agent_common::{Claim, NodeId};

use crate::base::{
    Advice, Config, Group, GroupPhase, HandoverGroup, HandoverPromise, HandoverServices, Instant, LocalStatus,
};
use crate::votes::Cluster;

use super::ballot::Ballot;
use super::campaign_timer::CampaignTimer;
use super::candidacy::{Candidacy, epoch_above};
use super::drain::Drain;
use super::exclusive::Exclusive;
use super::gate::Gate;
use super::reservation::Reservation;
use super::split_brain::SplitBrainDetector;
use super::switchover::Switchover;
use super::sync_set::SyncSetTracker;
use super::{Lapse, Lease, LeasePhase};

impl Lease {
    /// Creates the lease. Without earlier state it starts idle, with no vote and a closed gate.
    pub(crate) fn new(
        seed: u64,
        group: &Group,
        handover: Option<&HandoverGroup>,
        config: &Config,
        now: Instant,
    ) -> Self {
        let reserved_for = config
            .persistent
            .reserved_for
            .get(group.id.index())
            .copied()
            .flatten();
        let has_newest_data = config.persistent.newest_data.contains(group.id);
        // If the lease had no expiry, no other node can have won the group since.
        let had_no_expiry =
            config.left_open.contains(group.id) || handover.is_some_and(|handover| handover.has_newest_data);
        let is_reserved = had_no_expiry && reserved_for == Some(config.me);
        let sync_set = restore_sync_set(group, handover, config, had_no_expiry);
        let is_left_open = (is_reserved || sync_set.is_sole_member) && config.left_open.contains(group.id);
        let were_left_running = is_left_open && handover.is_none();
        let served_without_services =
            handover.is_some_and(|handover| handover.serves && handover.services.number == 0);
        let has_first_services = served_without_services && group.services.may_run_concurrently();
        let mut lease = Self {
            phase: LeasePhase::Idle,
            since: now,
            until: Instant::ZERO,
            former_voters_until: Instant::ZERO,
            lapse: Lapse::None,
            candidacy: Candidacy::default(),
            ballot: Ballot::default(),
            reservation: Reservation::new(reserved_for, is_reserved, has_newest_data),
            sync_set,
            highest_epoch: handover.map_or(0, |handover| handover.highest_epoch),
            min_epoch: 0,
            advice: Advice::default(),
            is_requesting: false,
            stepped_down_for: None,
            campaign_timer: CampaignTimer::new(seed),
            switchover: Switchover::new(handover),
            drain: Drain::new(group, handover.and_then(|handover| handover.drain), now),
            exclusive: Exclusive::new(group, handover, were_left_running),
            gate: Gate::new(has_first_services),
            split_brain: SplitBrainDetector::default(),
            reason: None,
            campaign_blocked_until: Instant::NEVER,
            timer_at: Instant::NEVER,
        };
        if were_left_running {
            let wall_ms = config.wall_ms_at_zero.saturating_add(now.0 / 1_000_000);
            lease.phase = LeasePhase::Lost;
            lease.candidacy =
                Candidacy::after_crash(epoch_above(config.logged_epoch, wall_ms, config.me), now);
        }
        if let Some(handover) = handover {
            lease.restore_vote(handover, config.me, now);
        }
        lease
    }

    /// Restores the vote of the previous process. A held lease resumes as soon as a valid promise supports
    /// it.
    fn restore_vote(&mut self, handover: &HandoverGroup, me: NodeId, now: Instant) {
        let vote = handover.vote;
        self.ballot.predecessor = handover.predecessor;
        if vote.epoch == 0 {
            return;
        }
        if vote.candidate != me.raw() {
            self.ballot.epoch = vote.epoch;
            self.ballot.candidate = NodeId::new(vote.candidate);
            return;
        }
        self.candidacy = Candidacy::from_handover(handover, now);
        self.phase = if vote.held() {
            LeasePhase::Lost
        } else {
            LeasePhase::Campaigning
        };
    }

    pub(crate) fn handover_state(
        &self,
        vote: Claim,
        cluster: &Cluster,
        local: LocalStatus,
        services: HandoverServices,
    ) -> HandoverGroup {
        let promises = self.candidacy.votes.iter().map(|voter| HandoverPromise {
            voter,
            until: cluster.promises.acks.promised_until(voter),
        });
        HandoverGroup {
            vote,
            campaign_epoch: self.candidacy.first_epoch,
            campaign_started_at: self.candidacy.started_at,
            promised_until: self.exclusive.allowed_until,
            highest_epoch: self.highest_epoch,
            promises: promises.collect(),
            serves: local.phase == GroupPhase::Serving,
            switchover_failed: self.switchover.has_failed(),
            drain: self.drain.handover_state(),
            has_newest_data: self.reservation.commit.has_majority || self.sync_set.is_sole_member,
            services,
            confirmed_stopped: self.exclusive.writers.confirmed_stopped,
            predecessor: self.ballot.predecessor_for_handover(cluster),
            ..HandoverGroup::default()
        }
    }
}

/// Restores the sync set of a replicated group.
fn restore_sync_set(
    group: &Group,
    handover: Option<&HandoverGroup>,
    config: &Config,
    had_no_expiry: bool,
) -> SyncSetTracker {
    if !group.is_replicated() {
        return SyncSetTracker::default();
    }
    let stored = config.persistent.sync_sets.get(group.id.index()).copied();
    let advertised = handover.map(|handover| handover.vote.sync_set());
    SyncSetTracker::new(stored.unwrap_or_default(), advertised, had_no_expiry, config.me)
}
