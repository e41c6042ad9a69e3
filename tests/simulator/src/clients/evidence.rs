//! Records what the simulator has delivered to the nodes, and derives from that what they can know.

use agent_core::config::Policy;

use crate::packet::{LINKS, NODES};
use crate::plan::{SECOND, nanos};
use crate::script::fault::Operation;
use crate::world::World;

/// The keepalives after which a path is silent.
const SILENT_KEEPALIVES: u64 = 3;
/// The probes that a silent gateway has missed in a row.
const SILENT_PROBES: u32 = 10;

/// The time since which a condition has held.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Since(pub(super) Option<u64>);

impl Since {
    fn update(&mut self, holds: bool, now: u64) {
        self.0 = holds.then(|| self.0.unwrap_or(now));
    }

    pub(super) fn is_before(self, at: u64) -> bool {
        self.0.is_some_and(|since| since <= at)
    }
}

/// The record of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    /// By peer and link: the arrival of its last heartbeat.
    heard_at: [[Option<u64>; LINKS]; NODES],
    /// By peer: heartbeats pass in both directions, on some link.
    pub(super) in_contact: [Since; NODES],
    /// Its agent runs, and is not paused.
    pub(super) running: Since,
    pub(super) without_carrier: Since,
    /// It has a failed check that stands for its clients.
    pub(super) failing: Since,
    /// It exchanges no heartbeats on the clients' network, while two other nodes do, and one tells it so.
    pub(super) isolated: Since,
    /// Its gateway would answer every probe, and would answer none.
    pub(super) reaching: Since,
    pub(super) unreaching: Since,
    /// The probes that it has sent in a row without an answer, and whether its agent ever got one.
    missed_probes: u32,
    was_answered: bool,
    pub(super) silent_gateway: Since,
    /// The time of the last command, and whether that was a takeover.
    pub(super) commanded_at: Option<u64>,
    pub(super) is_pinned: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub(super) nodes: [Record; NODES],
    /// The last time at which a part of the clients' network was repaired, and at which one broke.
    pub(super) repaired_at: u64,
    pub(super) broken_at: u64,
    /// The last start of an agent.
    pub(super) started_at: u64,
}

impl Evidence {
    pub(crate) const fn record_heartbeat(&mut self, from: u8, to: u8, link: u8, now: u64) {
        self.nodes[to as usize].heard_at[from as usize][link as usize] = Some(now);
    }

    pub(crate) const fn record_probe(&mut self, node: u8, is_answered: bool) {
        let record = &mut self.nodes[node as usize];
        record.was_answered |= is_answered;
        record.missed_probes = if is_answered { 0 } else { record.missed_probes + 1 };
    }

    pub(crate) fn record_start(&mut self, node: u8, keeps_state: bool, now: u64) {
        let record = &mut self.nodes[usize::from(node)];
        self.started_at = now;
        record.running = Since(None);
        record.missed_probes = 0;
        record.was_answered &= keeps_state;
        // A path that has never worked for this process is no evidence.
        if !keeps_state {
            record.heard_at = Default::default();
        }
    }

    pub(crate) fn record_command(&mut self, node: u8, operation: Operation, now: u64) {
        let record = &mut self.nodes[usize::from(node)];
        record.commanded_at = Some(now);
        record.is_pinned |= operation == Operation::Takeover;
    }

    pub(crate) const fn record_change(&mut self, is_repair: bool, now: u64) {
        *if is_repair { &mut self.repaired_at } else { &mut self.broken_at } = now;
    }
}

impl World {
    pub(super) fn evidence_of(&self, node: u8) -> &Record {
        &self.clients.evidence.nodes[usize::from(node)]
    }

    /// Returns the time in which the peers learn of a change of a node's health, and it reaches their decisions.
    pub(super) fn notice_time(&self) -> u64 {
        (SILENT_KEEPALIVES + 1) * nanos(self.plan.timing.keepalive)
    }

    /// Returns the time after which a node that is cut off knows that, and has had its probes answered.
    pub(super) fn isolation_time(&self) -> u64 {
        2 * nanos(self.plan.timing.deadtime) + 3 * SECOND / 2
    }

    fn hears(&self, to: u8, from: u8, link: u8) -> bool {
        let heard_at = self.evidence_of(to).heard_at[usize::from(from)][usize::from(link)];
        heard_at.is_some_and(|at| self.now < at + SILENT_KEEPALIVES * nanos(self.plan.timing.keepalive))
    }

    pub(super) fn is_path_up(&self, one: u8, other: u8, link: u8) -> bool {
        self.hears(one, other, link) && self.hears(other, one, link)
    }

    fn others(&self, node: u8) -> impl Iterator<Item = u8> + Clone + use<> {
        (0..self.plan.nodes).filter(move |other| *other != node)
    }

    pub(super) fn are_in_contact(&self, one: u8, other: u8) -> Since {
        self.evidence_of(one).in_contact[usize::from(other)]
    }

    pub(super) fn has_quorum(&self, node: u8) -> bool {
        let votes = 1 + self.others(node).filter(|peer| self.are_in_contact(node, *peer).0.is_some()).count();
        let has_votes = self.plan.policy != Policy::Majority || votes >= self.plan.majority();
        has_votes && self.evidence_of(node).running.0.is_some()
    }

    fn is_isolated(&self, node: u8) -> bool {
        let has_worked = self.evidence_of(node).heard_at.iter().any(|links| links[0].is_some());
        let is_connected = |one: u8| self.others(node).any(|other| self.is_path_up(one, other, 0));
        has_worked
            && !self.others(node).any(|peer| self.hears(node, peer, 0))
            && self.others(node).any(|peer| self.are_in_contact(node, peer).0.is_some() && is_connected(peer))
    }

    pub(super) fn update_evidence(&mut self) {
        let now = self.now;
        for node in 0..self.plan.nodes {
            let index = usize::from(node);
            let mut record = *self.evidence_of(node);
            for peer in self.others(node) {
                let is_up = (0..self.plan.links).any(|link| self.is_path_up(node, peer, link));
                record.in_contact[usize::from(peer)].update(is_up, now);
            }
            let is_running = self.machines[index].agent.as_ref().is_some_and(|agent| !agent.is_paused);
            let is_silent = record.was_answered && record.missed_probes >= SILENT_PROBES;
            let share = self.round_trip_share(node);
            record.running.update(is_running, now);
            record.without_carrier.update(self.lan.ports[index].is_down, now);
            record.failing.update(self.is_service_known_to_fail(node), now);
            record.isolated.update(self.is_isolated(node), now);
            record.reaching.update(share == super::ALL_REQUESTS, now);
            record.unreaching.update(share == 0, now);
            record.silent_gateway.update(is_silent && self.plan.probes_always, now);
            self.clients.evidence.nodes[index] = record;
        }
    }

    fn is_service_known_to_fail(&self, node: u8) -> bool {
        let index = usize::from(node);
        let has_failed_start =
            self.machines[index].services[0].report.state == agent_core::ServicesState::Failed;
        has_failed_start || self.health_checks[index].is_first_failed()
    }
}
