//! Asking, Holding and Lost: this node votes for itself. It has the lease while enough others vote for it, and for as long as they have promised.

use crate::base::{Actions, Change, GateBy, GateKind, Group, Instant, LeaseReason, Reason, ServicesHere};
use crate::votes::Cluster;

use super::candidacy::epoch_above;
use super::{GroupContext, Lease, LeaseEvent, LeasePhase};

impl Lease {
    /// Renews the lease after promises moved and nothing else happened. Returns false if that is not enough, and the group must be reviewed.
    pub(crate) fn renew(&mut self, group: &Group, cluster: &Cluster, out: &mut Actions) -> bool {
        match self.phase {
            // In these phases promises change nothing.
            LeasePhase::Idle | LeasePhase::Releasing => true,
            // The new promise may win the lease, which changes the order for the services.
            LeasePhase::Asking | LeasePhase::Lost => false,
            LeasePhase::Holding => self.extend(group, cluster, out),
        }
    }

    /// Extends the lease in the phase Holding. Returns false if the lease has run out, or if something else is due.
    fn extend(&mut self, group: &Group, cluster: &Cluster, out: &mut Actions) -> bool {
        if self.wake <= cluster.now {
            return false;
        }
        self.candidacy.review_grant(self.phase, cluster);
        let until = self.lasts_until(cluster);
        if until <= cluster.now {
            return false;
        }
        // For a holder, `hold_until` finds every moment at which time alone changes something.
        self.wake = Instant::NEVER;
        self.hold_until(until, group, cluster, out);
        true
    }

    /// Counts the votes, and moves the lease to the phase that follows from them.
    pub(super) fn follow_votes(&mut self, context: &GroupContext<'_>, out: &mut Actions) {
        let (group, cluster) = (context.group, context.cluster);
        self.count_votes(group, cluster);
        self.moves.connectivity.watch(context);
        self.moves.carrier_loss.observe(context);
        self.prepare_to_end(context);
        if let Some(reason) = self.must_end(context) {
            self.moves.begin_departure(reason, context);
            return self.close(reason, group, cluster, out);
        }
        self.candidacy.review_grant(self.phase, cluster);
        if self.phase == LeasePhase::Holding {
            let promised = self.candidacy.promised_until(cluster);
            self.reserve
                .request_or_end(self.candidacy.votes, promised, context);
            if group.replicates() {
                self.in_sync.lead(self.candidacy.votes, promised, context);
            }
        }
        let until = self.lasts_until(cluster);
        let has_lease = until > cluster.now;
        match (self.phase, has_lease) {
            (LeasePhase::Asking | LeasePhase::Lost, true) => self.win(until, context, out),
            (LeasePhase::Asking | LeasePhase::Lost, false) => self.wait_for_votes(context),
            (LeasePhase::Holding, true) => self.go_on(until, context, out),
            (LeasePhase::Holding, false) => self.lose(group, cluster, out),
            (LeasePhase::Idle | LeasePhase::Releasing, true | false) => {}
        }
    }

    /// Notes who votes for this node. *Table*: a heartbeat whose table this node does not know brings no vote and takes none away. It is
    /// no promise either.
    fn count_votes(&mut self, group: &Group, cluster: &Cluster) {
        for peer in cluster.peers.iter().filter(|peer| peer.table_is_known()) {
            let claim = peer.claim(group.id);
            if self.candidacy.is_voted_for(peer, &claim, cluster) {
                self.candidacy.votes.insert(peer.id());
                self.exclusive.writers.heard(peer.id(), &claim);
            } else {
                self.candidacy.votes.remove(peer.id());
            }
        }
    }

    /// Until when this node may serve: as long as promises support the lease and its health checks pass. While no other node can get a
    /// majority, the lease has no end.
    fn lasts_until(&self, cluster: &Cluster) -> Instant {
        if self.reserve.written.has_majority || self.in_sync.is_alone {
            return Instant::NEVER;
        }
        let promised_until = self.candidacy.promised_until(cluster).max(self.until_by_former);
        promised_until.min(self.gate.healthy_until)
    }

    fn win(&mut self, until: Instant, context: &GroupContext<'_>, out: &mut Actions) {
        let (group, cluster) = (context.group, context.cluster);
        let reason = self.why_won(context);
        let is_new = self.phase == LeasePhase::Asking;
        self.candidacy.resumes = false;
        self.moves.won(is_new, context);
        self.ask_timer.won();
        self.enter(LeaseEvent::Won, cluster.now);
        self.reason = None;
        let change = Change::Lease {
            group: group.id,
            held: true,
            reason,
        };
        out.tell(cluster.now, change);
        self.hold_until(until, group, cluster, out);
    }

    /// The reason that people are told.
    fn why_won(&self, context: &GroupContext<'_>) -> LeaseReason {
        let did_not_stop = self.moves.stays() && context.here.services == ServicesHere::MightRun;
        if self.candidacy.resumes {
            LeaseReason::Resumed
        } else if did_not_stop {
            LeaseReason::NotStopped
        } else if context.cluster.is_alone() {
            LeaseReason::TieBreak
        } else {
            LeaseReason::Majority
        }
    }

    /// *Epochs*: a voter that becomes free votes only for a higher epoch than its last. So a holder that has seen a higher epoch raises
    /// its own above it, at most once a deadtime. The promises that it was given stay valid.
    fn go_on(&mut self, until: Instant, context: &GroupContext<'_>, out: &mut Actions) {
        let cluster = context.cluster;
        if cluster.now >= self.candidacy.raises_epoch_at(self.highest_epoch, cluster) {
            self.highest_epoch = epoch_above(self.highest_epoch, cluster.wall_ms(), cluster.rules.me);
            self.candidacy.raise_epoch(self.highest_epoch, cluster.now);
        }
        self.hold_until(until, context.group, cluster, out);
    }

    /// Notes the end of the lease, tells the kernel, and finds out when time alone changes something.
    fn hold_until(&mut self, until: Instant, group: &Group, cluster: &Cluster, out: &mut Actions) {
        self.until = until;
        // The review finds out only later who might run the services. If it finds other nodes, the next renewal corrects this time.
        let resets_end_at = self.resets_end_at(self.exclusive.might_run, group, cluster);
        self.wake_by(until);
        self.wake_by(self.candidacy.raises_epoch_at(self.highest_epoch, cluster));
        self.wake_by(self.moves.failback_pause.ends_at(cluster.now));
        self.wake_by(self.moves.carrier_loss.wake);
        self.wake_by(resets_end_at);
        self.write_gate(GateBy::Agent, group.id, cluster.now, out);
    }

    /// *Lost lease*: the lease has run out, so the gate is shut. Addresses and services stay behind the gate for a while, since a late
    /// ack may bring the lease back (`gives_up_at`). Without a gate in the kernel they cannot stay, and the node releases them at once.
    fn lose(&mut self, group: &Group, cluster: &Cluster, out: &mut Actions) {
        self.enter(LeaseEvent::RanOut, cluster.now);
        self.reason = Some(Reason::LeaseLost);
        self.write_gate(GateBy::Kernel, group.id, cluster.now, out);
        let change = Change::Lease {
            group: group.id,
            held: false,
            reason: cluster.promises.why_over(cluster.now),
        };
        out.tell(cluster.now, change);
        match cluster.rules.gate {
            GateKind::Kernel => self.wake_by(cluster.now.after(cluster.deadtime())),
            GateKind::Userspace => self.enter(LeaseEvent::Close, cluster.now),
        }
    }

    /// In the phases Asking and Lost: gives up if the lease is not won within a deadtime. A node that still runs exclusive services waits
    /// for its grace instead.
    fn wait_for_votes(&mut self, context: &GroupContext<'_>) {
        let now = context.cluster.now;
        let gives_up_at = self.gives_up_at(context);
        if now < gives_up_at {
            self.wake_by(gives_up_at);
            return;
        }
        if self.phase == LeasePhase::Asking {
            self.ask_timer.lost(self.moves.priority(context), context);
            self.reason = Some(Reason::Waiting);
            self.wake_by(self.ask_timer.backoff_until());
        }
        // The voters are free by now. Keeping this node's vote until the services have stopped would protect nobody.
        self.exclusive.awaits_stop = false;
        self.enter(LeaseEvent::GiveUp, now);
    }
}
