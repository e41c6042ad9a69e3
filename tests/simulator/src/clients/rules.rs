//! Checks the two promises of placement, with the times of docs/internals/thresholds.md: no move makes things worse (I15), and a
//! healthy standby does not idle (I14).

use crate::client_records::{Since, Tenure};
use crate::packet::NODES;
use crate::plan::{SECOND, nanos};
use crate::report::{Invariant, Violation};
use crate::script::field::format_span;
use crate::world::World;

/// The time in which all ports of a switch go down, or come up.
const SWITCH_SETTLE: u64 = 5 * SECOND;
/// The longest probation against a rescue, and the same if the fault has followed the group.
const PROBATION: u64 = 5 * SECOND;
const PROBATION_FOLLOWED: u64 = 30 * SECOND;
/// A holder that fails within this time has failed soon.
const SOON: u64 = 60 * SECOND;
/// The time after which an operator's command has completed or timed out.
const COMMAND_TIME: u64 = 60 * SECOND;

impl World {
    fn violate_later(&mut self, invariant: Invariant, text: String) {
        if self.clients.violation.is_none() {
            self.log(|| format!("VIOLATION {}: {text}", invariant.text()));
            self.clients.violation = Some(Violation { at: self.now, invariant, text });
        }
    }

    /// Returns the nodes that cannot serve, according to evidence that `holder` has or can get.
    pub(super) fn vetoed_successors(&self, holder: u8) -> [bool; NODES] {
        let mut vetoed = [false; NODES];
        let known_at = self.now.saturating_sub(self.notice_time());
        let own = self.evidence_of(holder);
        // A holder that has a fault of its own cannot tell which node is worse off.
        if own.failing.0.is_some() || !self.health_checks[usize::from(holder)].are_major_passing() {
            return vetoed;
        }
        for node in self.eligible().filter(|node| self.are_in_contact(holder, *node).is_before(known_at)) {
            let record = self.evidence_of(node);
            let has_local_fault =
                record.without_carrier.is_before(known_at) || record.failing.is_before(known_at);
            let measured_at = self.now.saturating_sub(self.isolation_time());
            let evidence = &self.clients.evidence;
            let is_settled = evidence.started_at.max(evidence.repaired_at) + SWITCH_SETTLE < measured_at
                && evidence.broken_at < known_at;
            let is_cut_off =
                record.isolated.is_before(measured_at) || record.silent_gateway.is_before(measured_at);
            // Probes that were sent when the doubt began would have shown it.
            let is_outreached = self.plan.has_gateway
                && own.isolated.0.is_some_and(|since| record.unreaching.is_before(since));
            let has_network_fault = (is_cut_off || is_outreached) && own.reaching.is_before(measured_at);
            vetoed[usize::from(node)] =
                self.could_answer(node) == 0 && (has_local_fault || has_network_fault && is_settled);
        }
        vetoed
    }

    /// Checks the move to `successor` at the end of `tenure`.
    pub(super) fn check_move(&mut self, tenure: &Tenure, successor: u8) {
        let is_commanded =
            |node| self.evidence_of(node).commanded_at.is_some_and(|at| tenure.until < at + COMMAND_TIME);
        let is_automatic = !is_commanded(tenure.node) && !is_commanded(successor);
        let is_harmful = tenure.had_clients && self.could_answer(successor) == 0;
        if is_automatic && is_harmful && tenure.vetoed[usize::from(successor)] {
            let text =
                format!("node {} had clients, and node {successor} is known to serve none", tenure.node);
            self.violate_later(Invariant::HarmfulMove, text);
        }
    }

    /// Checks that the clients do not wait for longer than the manual says.
    pub(super) fn check_rescue(&mut self, are_served: bool) {
        let holder = self.eligible().find(|node| self.is_open(*node) || self.has_failed_services(*node));
        for node in self.eligible() {
            let limit = if are_served { None } else { self.rescue_time(holder, node) };
            let since = &mut self.clients.called_since[usize::from(node)];
            *since = limit.map(|_| since.unwrap_or(self.now));
            let (Some(since), Some(limit)) = (*since, limit) else { continue };
            let waited = self.now.saturating_sub(since.max(self.may_wait_until(holder, node)));
            if waited > limit + self.election_time() {
                let text = format!(
                    "clients have had nothing from {holder:?} for {}, and node {node} is known to be better",
                    format_span(self.now - since)
                );
                self.violate_later(Invariant::IdleStandby, text);
            }
        }
    }

    /// Returns whether `node` has the group behind a gate that its services keep closed.
    fn has_failed_services(&self, node: u8) -> bool {
        let services = &self.machines[usize::from(node)].services[0];
        services.command == agent_core::ServicesCommand::Run && !services.runs() && self.has_quorum(node)
    }

    /// Returns the time for the handover itself, and for the start of the services.
    fn election_time(&self) -> u64 {
        let deadtime = nanos(self.plan.timing.deadtime);
        let stagger = 2 * u64::from(self.plan.nodes) * nanos(self.plan.timing.keepalive);
        stagger + deadtime + if self.plan.has_managed_services { 2 * deadtime } else { 0 }
    }

    /// Returns the time in which `node` must replace `holder`, or `None` if there is no evidence that it should.
    fn rescue_time(&self, holder: Option<u8>, node: u8) -> Option<u64> {
        let (record, deadtime) = (self.evidence_of(node), nanos(self.plan.timing.deadtime));
        let is_proven = self.plan.has_gateway || record.isolated.0.is_none();
        let is_healthy = self.could_answer(node) == super::ALL_REQUESTS
            && self.health_checks[usize::from(node)].are_major_passing()
            && record.failing.0.is_none();
        if !is_healthy || !is_proven || holder == Some(node) {
            return None;
        }
        // The votes for a dead holder expire, and the first campaign may fail.
        let Some(holder) = holder else { return Some(3 * deadtime) };
        let faults = self.evidence_of(holder);
        let holds = |since: Since| since.0.is_some();
        let is_in_contact = holds(self.are_in_contact(holder, node));
        let is_outreached = self.plan.has_gateway && holds(record.isolated) && holds(faults.unreaching);
        let is_cut_off =
            holds(faults.isolated) || is_in_contact && (holds(faults.silent_gateway) || is_outreached);
        if is_in_contact && holds(faults.failing) {
            Some(0)
        } else if is_in_contact && holds(faults.without_carrier) {
            Some(deadtime)
        } else {
            // `xbeat takeover` overrules the network faults.
            (is_cut_off && !faults.is_pinned).then(|| self.isolation_time())
        }
    }

    /// Returns the end of the waits that the manual adds to a rescue by `node`.
    fn may_wait_until(&self, holder: Option<u8>, node: u8) -> u64 {
        let evidence = &self.clients.evidence;
        let timing = &self.plan.timing;
        let joined_at = evidence.started_at + nanos(timing.initdead) + nanos(timing.deadtime);
        let tenures = &self.clients.tenures;
        let acquired_at = tenures.last().map_or(0, |tenure| tenure.since);
        let changed_at = evidence.repaired_at.max(evidence.started_at).max(acquired_at);
        let service_failed_at = holder.and_then(|holder| self.evidence_of(holder).failing.0);
        let switch_settles_at = service_failed_at.unwrap_or(changed_at + SWITCH_SETTLE);
        let earlier = tenures.iter().rev().skip(1).take(2);
        let failed_soon = earlier.filter(|tenure| tenure.had_fault && tenure.until < tenure.since + 2 * SOON);
        // A node whose services never started has had no tenure that clients could see.
        let has_followed = failed_soon.count() == 2 || self.plan.has_managed_services;
        let probation = if has_followed { PROBATION_FOLLOWED } else { PROBATION };
        let served_until = tenures.iter().rfind(|tenure| tenure.node == node).map(|tenure| tenure.until);
        let released_at = self.machines[usize::from(node)].released_at.max(served_until);
        joined_at.max(switch_settles_at).max(released_at.map_or(0, |at| at + probation))
    }
}
