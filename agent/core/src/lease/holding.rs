//! Implements the Campaigning, Holding and Lost phases, in which this node votes for itself. It holds the
//! lease while enough nodes vote for it, until their promises expire.

use crate::base::{
    ActionQueue, Change, GateActor, GateKind, Group, Instant, LeaseReason, LocalServicesState, Reason,
};
use crate::votes::Cluster;

use super::candidacy::epoch_above;
use super::{GroupContext, Lapse, Lease, LeaseEvent, LeasePhase};

impl Lease {
    /// Renews the lease: the fast path for rounds in which only promises were extended. Returns false if a
    /// full evaluation is needed.
    #[inline]
    pub(crate) fn renew(&mut self, group: &Group, cluster: &Cluster, out: &mut ActionQueue) -> bool {
        match self.phase {
            // In these phases promises change nothing.
            LeasePhase::Idle | LeasePhase::Releasing => true,
            // The new promise may win the lease, which changes the command for the services.
            LeasePhase::Campaigning | LeasePhase::Lost => false,
            LeasePhase::Holding => self.extend(group, cluster, out),
        }
    }

    /// Extends the lease in the Holding phase. Returns false if that is not enough.
    #[inline]
    fn extend(&mut self, group: &Group, cluster: &Cluster, out: &mut ActionQueue) -> bool {
        // Promises also decide when a lease gets an expiry again, and whose lists of writers count.
        let awaits_promises = self.until == Instant::NEVER || !self.exclusive.might_run.is_empty();
        if self.next_wakeup() <= cluster.now || awaits_promises {
            return false;
        }
        self.candidacy.update_grant(self.phase, cluster);
        let until = self.expiry(cluster);
        if until <= cluster.now {
            return false;
        }
        self.hold_until(until, group, cluster, out);
        true
    }

    /// Counts the votes, and makes the resulting transition.
    pub(super) fn evaluate_candidacy(&mut self, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let group = context.group;
        let cluster = context.cluster;
        self.count_votes(group, cluster);
        let advised = self.prepare_switchover(context);
        let reason = self.step_down_reason(advised, context);
        let awaits_drain = self.prepare_drain(reason, context, out);
        if let Some(reason) = reason.filter(|_| !awaits_drain) {
            self.switchover.begin(reason, context.local);
            return self.step_down(reason, group, cluster, out);
        }
        self.candidacy.update_grant(self.phase, cluster);
        if self.phase == LeasePhase::Holding {
            let promised = self.candidacy.promised_until(cluster);
            self.reservation
                .update_as_holder(self.candidacy.votes, promised, context);
            if group.is_replicated() {
                self.sync_set.publish(self.candidacy.votes, promised, context);
            }
        }
        let until = self.expiry(cluster);
        let has_lease = until > cluster.now;
        match (self.phase, has_lease) {
            (LeasePhase::Campaigning | LeasePhase::Lost, true) => self.win(until, context, out),
            (LeasePhase::Campaigning | LeasePhase::Lost, false) => self.wait_for_votes(context),
            (LeasePhase::Holding, true) => self.keep_holding(until, context, out),
            (LeasePhase::Holding, false) => self.lose(group, cluster, out),
            (LeasePhase::Idle | LeasePhase::Releasing, true | false) => {}
        }
    }

    /// Updates the set of peers that vote for this node. *Table*: a heartbeat whose claim table is unknown
    /// neither adds nor removes a vote, and is no promise.
    fn count_votes(&mut self, group: &Group, cluster: &Cluster) {
        for peer in cluster.peers.iter().filter(|peer| peer.table_is_known()) {
            let claim = peer.claim(group.id);
            if self.candidacy.is_voted_for(peer, &claim, cluster) {
                self.candidacy.votes.insert(peer.id());
                self.exclusive.writers.vote_received(peer.id(), &claim);
            } else {
                self.candidacy.votes.remove(peer.id());
            }
        }
    }

    /// Returns the expiry of the lease, which both the promises and the health checks limit. The lease does
    /// not expire while no other node can get a majority.
    #[inline]
    fn expiry(&self, cluster: &Cluster) -> Instant {
        if self.reservation.commit.has_majority || self.sync_set.is_sole_member {
            return Instant::NEVER;
        }
        let promised_until = self
            .candidacy
            .promised_until(cluster)
            .max(self.former_voters_until);
        promised_until.min(self.gate.healthy_until)
    }

    fn win(&mut self, until: Instant, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let group = context.group;
        let cluster = context.cluster;
        let reason = self.win_reason(context);
        self.candidacy.is_resuming = false;
        self.stepped_down_for = None;
        if self.lapse == Lapse::Lapsed {
            self.lapse = Lapse::Regained;
        }
        self.campaign_timer.won();
        self.enter(LeaseEvent::Won, cluster.now);
        self.reason = None;
        let change = Change::Lease {
            group: group.id,
            held: true,
            reason,
        };
        out.report(cluster.now, change);
        self.hold_until(until, group, cluster, out);
    }

    fn win_reason(&self, context: &GroupContext<'_>) -> LeaseReason {
        let did_not_stop =
            self.switchover.has_failed() && context.local.services == LocalServicesState::MightRun;
        if self.candidacy.is_resuming {
            LeaseReason::Resumed
        } else if did_not_stop {
            LeaseReason::NotStopped
        } else if context.cluster.is_only_peer_unreachable() {
            LeaseReason::TieBreak
        } else {
            LeaseReason::Majority
        }
    }

    /// Continues to hold the lease. *Epochs*: a voter that becomes free votes only for a higher epoch than
    /// its last. So a holder that has seen a higher epoch raises its own above it, at most once per deadtime.
    /// Its existing promises stay valid.
    fn keep_holding(&mut self, until: Instant, context: &GroupContext<'_>, out: &mut ActionQueue) {
        let cluster = context.cluster;
        self.candidacy.observe_epoch(self.highest_epoch, cluster);
        if cluster.now >= self.candidacy.raises_epoch_at(self.highest_epoch, cluster) {
            self.highest_epoch = epoch_above(self.highest_epoch, cluster.wall_ms(), cluster.settings.me);
            self.candidacy.raise_epoch(self.highest_epoch, cluster.now);
        }
        self.hold_until(until, context.group, cluster, out);
    }

    /// Sets the expiry of the lease, and updates the gate.
    #[inline]
    fn hold_until(&mut self, until: Instant, group: &Group, cluster: &Cluster, out: &mut ActionQueue) {
        self.until = until;
        self.write_gate(GateActor::Agent, group.id, cluster.now, out);
    }

    /// *Lost lease*: handles an expired lease, whose gate is closed. The VIPs and services stay up behind the
    /// gate for a while, since a late ack may restore the lease (`gives_up_at`). Without a kernel gate, they
    /// are released at once.
    fn lose(&mut self, group: &Group, cluster: &Cluster, out: &mut ActionQueue) {
        self.enter(LeaseEvent::Expired, cluster.now);
        self.reason = Some(Reason::LeaseLost);
        // Longer promises would not help against a health check that is overdue.
        if self.candidacy.promised_until(cluster) <= cluster.now {
            self.lapse = Lapse::Lapsed;
        }
        self.write_gate(GateActor::Kernel, group.id, cluster.now, out);
        let change = Change::Lease {
            group: group.id,
            held: false,
            reason: cluster.promises.expiry_reason(cluster.now),
        };
        out.report(cluster.now, change);
        if cluster.settings.gate == GateKind::Userspace {
            self.enter(LeaseEvent::StepDown, cluster.now);
        }
    }

    /// In the Campaigning and Lost phases: gives up if the lease is not won within a deadtime, or within the
    /// grace period if exclusive services still run.
    fn wait_for_votes(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        if now < self.gives_up_at(context) {
            return;
        }
        if self.phase == LeasePhase::Campaigning {
            self.campaign_timer
                .lost(self.advice.rank, !self.candidacy.votes.is_empty(), context);
            self.reason = Some(Reason::Waiting);
        }
        // The voters are free by now, so keeping this node's vote until the services have stopped would
        // protect nothing.
        self.exclusive.awaits_stop = false;
        self.enter(LeaseEvent::GiveUp, now);
    }
}
