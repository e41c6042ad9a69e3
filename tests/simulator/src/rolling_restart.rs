//! Simulates a rolling restart, in which each agent process hands its state over to the next.
//!
//! Each new agent is unreachable for a while after its start. No node may be declared dead, and every group
//! must be served without interruption.

use agent_core::{HandoverState, OperatorCommand, PeerState};

use super::event_queue::SimEvent;
use super::machine::NextStart;
use super::plan::{ScenarioKind, nanos};
use super::report::Invariant;
use super::world::World;

/// Number of restarts of each agent.
const RESTARTS_PER_NODE: u64 = 2;
/// Tolerance for rounding errors in the time served, in nanoseconds.
const ROUNDING: u64 = 1_000;

impl World {
    /// Schedules the restarts of all agents, one after another.
    pub(super) fn schedule_rolling_restart(&mut self) {
        self.reset_served_time();
        let step = 7 * nanos(self.plan.timing.deadtime);
        let nodes = u64::from(self.plan.nodes);
        for restart in 0..RESTARTS_PER_NODE * nodes {
            self.queue.schedule(
                self.now + 1 + restart * step,
                SimEvent::RollingRestart { node: (restart % nodes) as u8 },
            );
        }
        self.queue.schedule(self.now + (RESTARTS_PER_NODE * nodes + 1) * step, SimEvent::Stage);
    }

    /// Requests the restart of the agent of `node`.
    pub(super) fn restart_agent(&mut self, node: u8) {
        let machine = &mut self.machines[usize::from(node)];
        let ticket = machine.command(OperatorCommand::Pause);
        if let Some(agent) = machine.agent.as_mut() {
            agent.restart_ticket = ticket;
        }
        self.log(|| format!("node {node} is to be restarted"));
        self.wake(node);
    }

    /// Continues a restart that the core has granted. The next agent starts within half a deadtime, and its
    /// heartbeats are dropped at first.
    pub(super) fn replace_agent(&mut self, node: u8, state: HandoverState) {
        self.log(|| format!("node {node}: state handed over"));
        self.kill(node);
        let deadtime = nanos(self.plan.timing.deadtime);
        let machine = &mut self.machines[usize::from(node)];
        machine.next_start = NextStart::Handover(Box::new(state));
        let process = machine.process;
        let wait = 1 + self.rng.below(deadtime / 2);
        self.queue.schedule(self.now + wait, SimEvent::Start { node, process });
        for to in (0..self.plan.total()).filter(|to| *to != node) {
            (0..self.plan.links).for_each(|link| self.net.path(node, to, link).cut = true);
        }
        let unreachable_for = self.rng.below(3 * deadtime);
        self.queue.schedule(self.now + wait + unreachable_for, SimEvent::Heal);
        self.oracle.coverage.rolling_restarts += 1;
    }

    /// Checks that no node is declared dead during the rolling restart.
    pub(super) fn check_alive_during_restart(&mut self, node: u8, peer: usize, to: PeerState) {
        if self.plan.kind == ScenarioKind::Restarts && self.stage == 1 && to == PeerState::Dead {
            self.violate(
                Invariant::RestartOutage,
                format!("node {node} declares {peer} dead, which is only restarting"),
            );
        }
    }

    /// Checks that every group was served all the time.
    pub(super) fn check_no_outage(&mut self) {
        self.update_served_time();
        let span = self.now - self.counted_from;
        for group in 0..usize::from(self.plan.groups) {
            let missed = span.saturating_sub(self.oracle.served[group]);
            if missed > ROUNDING {
                let text = format!(
                    "group {group} was not served for {} us during the rolling restart",
                    missed / 1000
                );
                return self.violate(Invariant::RestartOutage, text);
            }
        }
    }
}
