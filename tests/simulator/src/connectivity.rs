//! Simulates ping groups: those that determine a node's connectivity score, and the one that breaks a
//! two-node tie.
//!
//! In the scenario without other faults, it also checks that every transition is justified.

use agent_common::NodeId;
use agent_core::Instant;
use agent_core::config::{Policy, TieBreak};

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::{ScenarioKind, nanos};
use super::report::Invariant;
use super::script::field::{Set, members};
use super::world::World;

/// The backoff after a lost election, plus a margin.
pub(super) const ELECTION_BACKOFF: u64 = 1_100_000_000;

impl World {
    fn has_ping_tie_break(&self) -> bool {
        self.plan.policy == Policy::TwoNode(TieBreak::Ping)
    }

    /// Lets every node reach all ping groups. The tie-break group replies to one node or to both.
    pub(super) fn init_connectivity(&mut self) {
        self.ping_scores.set(
            (1 << self.plan.total()) - 1,
            self.plan.pings,
            0,
            nanos(self.plan.timing.keepalive),
        );
        self.ping_scores.replies_to = if self.plan.one_side { 1 } else { 3 };
    }

    /// Makes the tie-break group stop replying, and reply to other nodes later. If only one side may reach it
    /// at a time, the change waits until all leases that depend on the last reply have expired.
    pub(super) fn lose_ping(&mut self, node: u8, span: u64) {
        let wait = nanos(self.plan.timing.initdead);
        if self.plan.one_side {
            // If no node gets replies, an earlier change is still in progress.
            if std::mem::take(&mut self.ping_scores.replies_to) != 0 {
                self.log(|| format!("the ping group will reply to node {node}"));
                self.queue.schedule(
                    self.now + wait + wait / 25 + 5_000_000,
                    SimEvent::PingReachable { node: node % 2 },
                );
            }
        } else {
            self.ping_scores.replies_to &= !(1 << node);
            self.queue.schedule(self.now + 1 + span, SimEvent::PingReachable { node });
        }
    }

    pub(super) fn restore_connectivity(&mut self) {
        if self.plan.pings != 0 {
            self.set_score((1 << self.plan.total()) - 1, self.plan.pings);
        }
        if !self.plan.one_side {
            self.ping_scores.replies_to = 3;
        }
    }

    pub(super) fn set_score(&mut self, nodes: Set, score: u8) {
        self.ping_scores.set(nodes, score, self.now, nanos(self.plan.timing.keepalive));
        for node in members(nodes) {
            self.log(|| format!("node {node} reaches {score} ping groups"));
            self.machines[usize::from(node)].send(Message::Connectivity { score });
            self.wake(node);
        }
    }

    /// Sends an echo request, and schedules the next one.
    pub(super) fn ping(&mut self, node: u8) {
        if !self.has_ping_tie_break() {
            return;
        }
        let deadtime = nanos(self.plan.timing.deadtime);
        let machine = &self.machines[usize::from(node)];
        let (process, sent) = (machine.process, machine.clock.at(self.now).0);
        if self.ping_scores.replies_to >> node & 1 == 1 {
            // Some clusters have a slow router.
            let slow = if self.plan.links == 3 { deadtime / 2 } else { 0 };
            let delay = slow + self.noise.pings.below(deadtime / 8);
            self.queue.schedule(self.now + 1 + delay, SimEvent::Pong { node, process, sent });
        }
        self.queue.schedule(self.now + deadtime / 4, SimEvent::Ping { node, process });
    }

    pub(super) fn pong(&mut self, node: u8, sent: u64) {
        self.machines[usize::from(node)].send(Message::Ping { sent: Instant(sent) });
        self.wake(node);
    }

    /// Checks the last transition. It must be a failback, or another node must have had a better score for
    /// long enough.
    pub(super) fn check_transition(&mut self) {
        let Some((group, from, to)) = self.oracle.last_transition.take() else { return };
        let before = std::mem::replace(&mut self.ping_scores.transition_at[group], self.now);
        if self.plan.kind != ScenarioKind::Reach || !self.is_settled {
            return;
        }
        let is_dampened = self.now - before >= self.min_lead();
        if self.is_failback(group, from, to) || (is_dampened && self.was_behind_any(from)) {
            return;
        }
        let behind = self.ping_scores.leads[usize::from(from)][usize::from(to)];
        let text = format!(
            "group {group} went from {from} to {to}, {} us after the last transition, lead {behind:?}",
            (self.now - before) / 1000
        );
        self.violate(Invariant::Connectivity, text);
    }

    /// Returns for how long a node must have had a better score, allowing for clock drift.
    fn min_lead(&self) -> u64 {
        nanos(self.plan.dampening()) / 1000 * 998
    }

    /// Returns how long the other nodes may take to learn of a change.
    fn propagation_delay(&self) -> u64 {
        10 * nanos(self.plan.timing.keepalive)
    }

    /// Returns whether any node has had a better score than `from` for long enough. That need not be the new
    /// holder, because the scores may be equal again by the time of the switchover.
    fn was_behind_any(&self, from: u8) -> bool {
        let mut leads = self.ping_scores.leads.iter().filter_map(|leads| leads[usize::from(from)]);
        leads.any(|(since, until)| {
            let counts = self.now <= until.saturating_add(self.propagation_delay());
            counts && self.now - since >= self.min_lead()
        })
    }

    /// Returns whether the transition is a failback to a preferred node.
    fn is_failback(&self, group: usize, from: u8, to: u8) -> bool {
        let prefer = self.plan.config(to, self.machines[0].list, false).groups[group].prefer.clone();
        let rank = |node: u8| prefer.iter().position(|other| NodeId::raw(*other) == node);
        let fails_back = self.plan.auto_failback && !self.plan.equal_ranks;
        let has_overtaken = self.ping_scores.score(to) > self.ping_scores.score(from);
        fails_back && rank(to) < rank(from) && (has_overtaken || !self.is_behind(to, from))
    }

    /// Returns whether the other nodes know that `node` has a lower score than `than`.
    fn is_behind(&self, node: u8, than: u8) -> bool {
        let Some((since, until)) = self.ping_scores.leads[usize::from(than)][usize::from(node)] else {
            return false;
        };
        let could_be_known = until.min(self.now) - since > self.propagation_delay();
        could_be_known && until.saturating_add(self.min_lead()) > self.now + self.propagation_delay()
    }

    /// Checks that each group ends up on a node with the best score.
    pub(super) fn check_best_score(&mut self) {
        let convergence_time = nanos(self.plan.dampening()) * (2 * u64::from(self.plan.nodes) + 2);
        let more = 40 * nanos(self.plan.timing.keepalive) + self.plan.failback() + ELECTION_BACKOFF;
        self.run_for(convergence_time + more);
        for group in 0..usize::from(self.plan.groups) {
            let Some(holder) = self.holder(group) else { return };
            let eligible = (0..self.plan.nodes).filter(|node| self.plan.witnesses >> node & 1 == 0);
            let best = eligible.map(|node| self.ping_scores.score(node)).max().unwrap_or(0);
            if self.ping_scores.score(holder) < best {
                let text = format!("node {holder} serves group {group} with a score below {best}");
                return self.violate(Invariant::Connectivity, text);
            }
        }
    }
}
