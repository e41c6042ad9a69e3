//! Simulates the clients of the first group in `scenario=clients`, and counts what they lose. They sit behind the
//! gateway, and send a request every [`SAMPLE_INTERVAL`].
//!
//! This file has the truth: who serves, and who could. `evidence` has what the nodes can know, and `rules` checks
//! the moves against both. None of them asks a node for its verdict.

mod evidence;
mod rules;

use super::client_records::Tenure;
use super::event_queue::SimEvent;
use super::plan::{MS, SECOND, nanos};
use super::world::World;

const SAMPLE_INTERVAL: u64 = 10 * MS;
/// The share of requests that a node without a fault answers, in permille.
const ALL_REQUESTS: u64 = 1000;
/// The time that an overloaded service needs to recover, once its clients are gone.
const OVERLOAD_RECOVERY: u64 = SECOND;
/// The number of keepalives over which the nodes measure packet loss.
const LOSS_KEEPALIVES: u64 = 64;

impl World {
    pub(super) fn sample_clients(&mut self) {
        self.queue.schedule(self.now + SAMPLE_INTERVAL, SimEvent::Clients);
        self.run_health_checks();
        self.ping_through_gateway();
        self.update_evidence();
        self.follow_holder();
        self.apply_overload();
        let served = self.eligible().filter(|node| self.is_open(*node)).map(|node| self.answered(node)).max();
        let possible = self.eligible().map(|node| self.could_answer(node)).max();
        let lost = possible.unwrap_or(0).saturating_sub(served.unwrap_or(0));
        self.oracle.coverage.unserved_us += lost * SAMPLE_INTERVAL / ALL_REQUESTS / 1000;
        self.check_rescue(served.unwrap_or(0) != 0);
    }

    pub(super) fn report_clients_violation(&mut self) {
        let violation = self.clients.violation.take();
        self.violation = self.violation.take().or(violation);
    }

    pub(super) fn eligible(&self) -> impl Iterator<Item = u8> + use<> {
        let witnesses = self.plan.witnesses;
        (0..self.plan.nodes).filter(move |node| witnesses >> node & 1 == 0)
    }

    fn is_open(&self, node: u8) -> bool {
        self.machines[usize::from(node)].is_open(0, self.now)
    }

    /// Returns whether the service on `node` answers, if it runs.
    pub(super) fn does_service_work(&self, node: u8) -> bool {
        let index = usize::from(node);
        !self.windows.broken_services[index] && self.now >= self.clients.overloaded_until[index]
    }

    /// Returns the share of the requests that `node` answers while its gate is open.
    fn answered(&self, node: u8) -> u64 {
        let is_running =
            !self.plan.has_managed_services || self.machines[usize::from(node)].services[0].runs();
        if is_running && self.does_service_work(node) { self.round_trip_share(node) } else { 0 }
    }

    /// Returns the share that it would answer as the holder.
    fn could_answer(&self, node: u8) -> u64 {
        if self.has_quorum(node) && self.does_service_work(node) { self.round_trip_share(node) } else { 0 }
    }

    /// Records the tenures, and judges each move.
    fn follow_holder(&mut self) {
        self.end_tenure();
        let latest = self.clients.tenures.last().copied();
        let staying = latest.filter(|tenure| self.is_open(tenure.node));
        let Some(node) =
            staying.map(|tenure| tenure.node).or(self.eligible().find(|node| self.is_open(*node)))
        else {
            return;
        };
        let before = latest.filter(|tenure| tenure.node == node);
        let answered = self.answered(node);
        let tenure = Tenure {
            node,
            since: before.map_or(self.now, |tenure| tenure.since),
            until: self.now,
            had_clients: answered != 0,
            vetoed: self.vetoed_successors(node),
            had_fault: before.is_some_and(|tenure| tenure.had_fault)
                || answered < ALL_REQUESTS
                || self.health_checks[usize::from(node)].is_any_failed()
                || self.remembers_loss(),
        };
        if before.is_some() {
            self.clients.tenures.pop();
        } else if let Some(latest) = latest {
            self.oracle.coverage.moves += 1;
            self.oracle.coverage.moves_from_clients += u64::from(latest.had_clients);
            self.check_move(&latest, node);
        }
        self.clients.tenures.push(tenure);
    }

    /// Returns whether the nodes may still count packets that were lost before the last repair.
    fn remembers_loss(&self) -> bool {
        let repaired_at = self.clients.evidence.repaired_at;
        repaired_at != 0 && self.now < repaired_at + LOSS_KEEPALIVES * nanos(self.plan.timing.keepalive)
    }

    /// Records whether a holder whose gate has just closed could have gone on.
    fn end_tenure(&mut self) {
        let latest = self.clients.tenures.last().filter(|tenure| tenure.until + SAMPLE_INTERVAL == self.now);
        let has_failed = latest.is_some_and(|tenure| self.could_answer(tenure.node) == 0);
        if let Some(tenure) = self.clients.tenures.last_mut() {
            tenure.had_clients &= !has_failed;
            tenure.had_fault |= has_failed;
        }
    }

    /// Overloads a holder that has had its clients for long enough, until they have left it.
    fn apply_overload(&mut self) {
        let (Some(after), Some(tenure)) = (self.clients.overloads_after, self.clients.tenures.last()) else {
            return;
        };
        if tenure.until == self.now && self.now >= tenure.since + after {
            self.clients.overloaded_until[usize::from(tenure.node)] = self.now + OVERLOAD_RECOVERY;
        }
    }
}
