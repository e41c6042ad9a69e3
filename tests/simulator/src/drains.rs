//! Simulates drains, and checks their invariant. The `clients` thread is replaced by arbitrary reports, so the
//! invariant holds whatever the successors and the connections do.

use agent_common::{GroupId, NodeSet};
use agent_core::drain::{DrainId, DrainReport, DrainState};
use agent_core::{Action, Change, Instant, LeaseReason, Transition};

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::nanos;
use super::report::Invariant;
use super::world::World;

impl World {
    /// Checks the core's actions in the order of its decisions: the reason of a drain, and that it attracts nothing.
    pub(super) fn check_drain_decision(&mut self, node: u8, action: Action) {
        use LeaseReason::{Failback, Leaving, Standby, Takeover};
        let Some(agent) = self.machines[usize::from(node)].agent.as_mut() else { return };
        if let Action::Drain { group, state } = action {
            agent.drains[group.index()] = state.passes_until().is_some();
        } else if let Action::Announce { address } | Action::Defend { address } = action
            && agent.drains[address.group.index()]
        {
            self.violate(Invariant::Drain, format!("node {node} sends gratuitous ARP while it drains"));
        } else if let Action::Transition(Transition { change, .. }) = action
            && let Change::Lease { group, held: false, reason } = change
            && agent.drains[group.index()]
            && !matches!(reason, Standby | Takeover | Failback | Leaving)
        {
            self.violate(Invariant::Drain, format!("node {node} drains after {reason:?}"));
        }
    }

    /// Writes a drain to the kernel, and checks its deadline.
    pub(super) fn write_drain(&mut self, node: u8, group: GroupId, state: DrainState) {
        self.log(|| format!("node {node} drain {}: {state:?}", group.raw()));
        let duration = self.plan.drain;
        let machine = &mut self.machines[usize::from(node)];
        let local = machine.clock.at(self.now);
        let gate = &mut machine.kernel.gates[group.index()];
        let before = std::mem::replace(&mut gate.drain_until, state.passes_until());
        let limit = match before {
            Some(until) => until,
            None if gate.expiry == Instant::ZERO => Instant::ZERO,
            // The agent may have stalled since it released the lease, which then was still valid.
            None => local.min(gate.expiry).after(duration),
        };
        if let Some(until) = state.passes_until().filter(|until| *until > limit) {
            self.violate(Invariant::Drain, format!("node {node} drains {:?} too long", until.since(limit)));
        }
        self.oracle.coverage.drains += u64::from(before.is_none() && state.passes_until().is_some());
        if let DrainState::Arming { id } | DrainState::Draining { id, .. } = state {
            self.schedule_drain_reports(node, group, id, state.passes_until().is_some());
        }
    }

    fn schedule_drain_reports(&mut self, node: u8, group: GroupId, id: DrainId, has_begun: bool) {
        let process = self.machines[usize::from(node)].process;
        let within = if has_begun { self.plan.drain } else { self.plan.timing.keepalive };
        for _ in 0..2 {
            let at = self.now + 1 + self.noise.drains.below(2 * nanos(within));
            self.queue.schedule(at, SimEvent::DrainReport { node, process, group: group.raw(), id: id.0 });
        }
    }

    pub(super) fn report_drain(&mut self, node: u8, group: u8, id: u64) {
        let Some(group) = GroupId::new(group) else { return };
        let [is_empty, is_quiet] = [self.noise.drains.chance(500), self.noise.drains.chance(500)];
        let mut report = DrainReport { id: DrainId(id), is_empty, is_quiet, ..DrainReport::default() };
        for peer in NodeSet::first(self.plan.total()).iter() {
            match self.noise.drains.below(20) {
                0 => report.refused.insert(peer),
                1 => report.blocked.insert(peer),
                _ => report.armed.insert(peer),
            }
        }
        self.machines[usize::from(node)].send(Message::Drain { group, report });
        self.wake(node);
    }
}
