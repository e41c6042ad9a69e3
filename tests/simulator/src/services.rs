//! Simulates the services of each group on each machine. Starting and stopping take time, and the executor
//! outlives the agent.

use agent_common::GroupId;
use agent_core::{ServicesCommand, ServicesReport, ServicesState};

use super::event_queue::SimEvent;
use super::machine::{Machine, Message};
use super::plan::nanos;
use super::report::Invariant;
use super::world::World;

impl World {
    /// Handles a new command from the agent of `node`. When the services of an exclusive group start,
    /// checks that no other machine may write.
    pub(super) fn command_services(
        &mut self,
        node: u8,
        group: GroupId,
        command: ServicesCommand,
        number: u32,
    ) {
        let (index, group_index) = (usize::from(node), group.index());
        let services = &mut self.machines[index].services[group_index];
        let state = match command {
            ServicesCommand::Run => ServicesState::Starting,
            ServicesCommand::Stop | ServicesCommand::Kill => ServicesState::Stopping,
            ServicesCommand::Unmanage => services.report.state,
        };
        services.command = command;
        // The failures so far belong to an earlier tenure.
        let has_only_failed_before = self.plan.has_managed_services && services.report.is_last_resort;
        services.report = ServicesReport { number, state, has_only_failed_before, ..services.report };
        self.machines[index].counts.kills += u64::from(command == ServicesCommand::Kill);
        self.log(|| format!("node {node} services of {group_index}: {command:?}"));
        self.forbid_during_stalls(|| {
            format!("node {node} requests {command:?} for the services of group {group_index}")
        });
        if command == ServicesCommand::Run && self.plan.has_services {
            self.machines[index].services[group_index].may_write = true;
            let writes = |machine: &&Machine| machine.services[group_index].may_write;
            let writers: Vec<u8> = self.machines.iter().filter(writes).map(|machine| machine.id).collect();
            if writers.len() > 1 && !self.plan.has_rollbacks {
                let text = format!("the services of group {group_index} may run on nodes {writers:?}");
                self.violate(Invariant::OneWriter, text);
            }
        }
        self.schedule_services(node, group, number, 1);
    }

    /// Reports that the services have failed too often, so that the node must give the group up.
    pub(super) fn fail_services(&mut self, node: u8, group: usize) {
        let Some(id) = GroupId::all().nth(group) else { return };
        let machine = &mut self.machines[usize::from(node)];
        machine.services[group].report.is_last_resort = true;
        machine.send(Message::Services { group: id, report: machine.services[group].report });
        self.wake(node);
    }

    /// Breaks or repairs the service of the first group. One that runs dies, and is restarted.
    pub(super) fn set_service(&mut self, node: u8, is_broken: bool) {
        self.windows.broken_services[usize::from(node)] = is_broken;
        let machine = &mut self.machines[usize::from(node)];
        if is_broken && machine.services[0].runs() {
            machine.services[0].report.state = ServicesState::Starting;
            let report = machine.services[0].report;
            machine.send(Message::Services { group: GroupId::FIRST, report });
            self.wake(node);
            self.schedule_services(node, GroupId::FIRST, report.number, 1);
        }
    }

    /// Runs the health checks that are due, and reports what has changed.
    pub(super) fn run_health_checks(&mut self) {
        for node in self.eligible() {
            let index = usize::from(node);
            let works = [self.does_service_work(node), !self.windows.minor_faults[index]];
            self.health_checks[index].run(self.plan.checks, works, self.now, &mut self.noise.services);
            self.report_health_checks(node, false);
        }
    }

    /// Sends the results to the agent, if they have changed or it `is_new`.
    pub(super) fn report_health_checks(&mut self, node: u8, is_new: bool) {
        let machine = &mut self.machines[usize::from(node)];
        let report = self.health_checks[usize::from(node)].add_to(machine.services[0].report);
        if self.plan.checks != 0 && (is_new || report != machine.services[0].report) {
            machine.services[0].report = report;
            machine.send(Message::Services { group: GroupId::FIRST, report });
            self.wake(node);
        }
    }

    pub(super) fn schedule_services(&mut self, node: u8, group: GroupId, number: u32, deadtimes: u64) {
        let wait = 1 + self.noise.services.below(deadtimes * nanos(self.plan.timing.deadtime));
        self.queue.schedule(self.now + wait, SimEvent::Services { node, group: group.raw(), number });
    }

    /// Completes a start or stop, or makes it hang or fail.
    pub(super) fn services_done(&mut self, node: u8, group: u8, number: u32) {
        let Some(id) = GroupId::new(group) else { return };
        let (hangs_until, start_fails) = self.windows.services_hang[usize::from(node)][id.index()];
        let hangs = self.now < hangs_until;
        let fails = hangs && start_fails;
        let is_broken = self.windows.broken_services[usize::from(node)];
        let may_serve = self.machines[usize::from(node)].databases[id.index()].may_serve();
        let services = &mut self.machines[usize::from(node)].services[id.index()];
        if services.report.number != number {
            return;
        }
        services.report.state = match services.command {
            ServicesCommand::Unmanage => return,
            ServicesCommand::Run if fails || is_broken || !may_serve => ServicesState::Failed,
            ServicesCommand::Run if hangs => ServicesState::Starting,
            ServicesCommand::Run => ServicesState::Running,
            ServicesCommand::Stop | ServicesCommand::Kill if hangs => ServicesState::Stuck,
            ServicesCommand::Stop | ServicesCommand::Kill => {
                services.may_write = false;
                ServicesState::Stopped
            }
        };
        // The node loses its failure penalty once the services run, or if they merely fail to stop.
        let is_trusted = matches!(services.report.state, ServicesState::Running | ServicesState::Stuck);
        let has_failed = fails || services.report.state == ServicesState::Failed;
        services.report.is_last_resort = !is_trusted && (has_failed || services.report.is_last_resort);
        services.report.has_only_failed_before &= services.report.is_last_resort && !has_failed;
        let state = services.report.state;
        self.log(|| format!("node {node} services of {group}: {state:?}"));
        if self.plan.has_databases {
            self.command_database(node, id.index(), state);
        }
        let report = self.machines[usize::from(node)].services[id.index()].report;
        if hangs || state == ServicesState::Failed {
            self.schedule_services(node, id, number, 10);
        }
        self.machines[usize::from(node)].send(Message::Services { group: id, report });
        self.wake(node);
    }
}
