//! Simulates memory snapshots, and reverts a former holder to one. Its gate must close, even if it has no expiry
//! and no agent runs.

use agent_core::OperatorCommand;

use super::connectivity::ELECTION_BACKOFF;
use super::machine::Machine;
use super::plan::nanos;
use super::script::fault::Fault;
use super::world::World;

impl World {
    /// Returns a snapshot of a machine's memory and disk.
    pub(super) fn take_snapshot(&self, node: u8) -> Machine {
        let mut image = self.machines[usize::from(node)].clone();
        image.clock.pause(self.now);
        image
    }

    /// Replaces the machine `host` with a snapshot, and resumes it.
    pub(super) fn resume_snapshot(&mut self, host: u8, mut image: Machine) {
        let index = usize::from(host);
        self.log(|| format!("machine {host} resumes a snapshot of node {}", image.node_id));
        self.stop_accounting(index);
        image.id = host;
        image.process = self.machines[index].process + 1;
        image.clock.resume(self.now);
        self.machines[index] = image;
        self.resume_agent(host);
    }

    /// Returns the time within which the cluster recovers from a single event.
    pub(super) fn recovery_time(&self) -> u64 {
        let timing = &self.plan.timing;
        let slow_link = 8 * nanos(self.plan.link_interval(self.plan.links - 1));
        2 * nanos(timing.initdead)
            + 20 * nanos(timing.deadtime)
            + slow_link
            + self.plan.failback()
            + ELECTION_BACKOFF
    }

    /// Runs a [`Fault::Revert`].
    pub(super) fn revert_holder(&mut self, fault: Fault) {
        let Fault::Revert { in_maintenance, has_agent, reboots, powers_off, successor_restarts } = fault
        else {
            return;
        };
        let Some(node) = self.holder(0) else { return };
        let deadtime = nanos(self.plan.timing.deadtime);
        self.operate(node, OperatorCommand::Maintenance(in_maintenance));
        let mut image = self.take_snapshot(node);
        if !has_agent {
            image.agent = None;
        }
        self.operate(node, OperatorCommand::Maintenance(false));
        if reboots {
            self.reboot(node);
            self.run_for(self.recovery_time());
        }
        self.operate(node, OperatorCommand::Standby(None));
        if powers_off {
            self.lose_power(node);
            self.run_for(self.recovery_time());
            if let Some(successor) = self.holder(0).filter(|_| successor_restarts) {
                // Its new incarnation acknowledges nothing of the node that is down.
                let down = self.random_downtime();
                self.crash(successor, down);
                self.run_for(2 * self.recovery_time());
            }
        }
        // The holders first have to miss the node, unless it was down.
        self.oracle.record_fork(node, self.now + 2 * deadtime);
        self.oracle.coverage.snapshots += 1;
        self.resume_snapshot(node, image);
        self.run_for(self.recovery_time());
        if self.machines[usize::from(node)].agent.is_none() {
            self.start(node);
        }
        self.run_for(2 * self.recovery_time());
        self.check_liveness();
    }

    /// Sends an operator command, and gives it time to take effect.
    pub(super) fn operate(&mut self, node: u8, command: OperatorCommand) {
        self.log(|| format!("node {node}: operator command {command:?}"));
        self.machines[usize::from(node)].command(command);
        self.wake(node);
        self.run_for(self.recovery_time());
    }
}
