//! Derives what the nodes can know from what the simulator has delivered to them.

use agent_core::config::Policy;

use crate::client_records::{Record, Since};
use crate::plan::{SECOND, nanos};
use crate::world::World;

/// The keepalives after which a path is silent.
const SILENT_KEEPALIVES: u64 = 3;
/// The probes that a silent gateway has missed in a row.
const SILENT_PROBES: u32 = 10;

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
