//! Injects the faults of a script. Those of the network, the agents and their state are here; the other modules have
//! their own.

use agent_common::beat::Invitation;
use agent_common::{GroupId, NodeId};
use agent_core::config::Membership;
use agent_core::{OperatorCommand, SAME_INCARNATION, STALE_STATE, is_broken};

use super::event_queue::SimEvent;
use super::machine::{NextStart, PowerLoss, Restart};
use super::net::Path;
use super::plan::{MS, ScenarioKind, US, nanos};
use super::script::fault::{Fault, Handover, Operation};
use super::script::field::{ALL, HOLDER, Set, members};
use super::world::World;

impl World {
    #[expect(clippy::too_many_lines, reason = "one arm for each fault, without logic")]
    pub(super) fn inject(&mut self, fault: Fault) {
        self.log(|| format!("STEP {fault}"));
        self.change_problems((self.now % u64::from(self.plan.total())) as u8);
        let now = self.now;
        match fault {
            Fault::Wait {} => {}
            Fault::Expect { counter, nodes, min, max } => self.expect(counter, nodes, min..=max),
            Fault::Cut { from, to, links, is_one_way } => {
                let (from, to) = (self.resolve(from), self.resolve(to));
                self.change_paths([from, to, links], |path| path.cut = true);
                self.change_paths([to, from, links], |path| path.cut |= !is_one_way);
            }
            Fault::Heal {} => self.net.heal(),
            Fault::Degrade { from, to, links, path } => {
                self.change_paths([from, to, links], |old| *old = Path { cut: old.cut, ..path });
            }
            Fault::Delay { from, to, growth } => {
                self.change_paths([from, to, ALL], |path| path.delay_growth = growth)
            }
            Fault::Carrier { nodes, is_up } => {
                self.on_nodes(nodes, |world, node| world.set_carrier(node, is_up))
            }
            Fault::Port { nodes, loss, follows, only_probes } => {
                self.set_port_loss(nodes, loss, follows, only_probes)
            }
            Fault::Trunk { switch, is_up } => self.set_trunk(switch, is_up),
            Fault::Cable { nodes, is_up } => self.on_nodes(nodes, |world, node| world.set_cable(node, is_up)),
            Fault::Service { nodes, is_broken, is_minor: true } => {
                self.on_nodes(nodes, |world, node| world.windows.minor_faults[usize::from(node)] = is_broken);
            }
            Fault::Service { nodes, is_broken, is_minor: false } => {
                self.on_nodes(nodes, |world, node| world.set_service(node, is_broken));
            }
            Fault::Overload { after, is_on } => self.clients.overloads_after = is_on.then_some(after),
            Fault::ClaimVip { times } => self.claim_vip(times),
            Fault::Score { nodes, pings } if self.plan.kind == ScenarioKind::Clients => {
                self.on_nodes(nodes, |world, node| {
                    world.windows.lost_pings[usize::from(node)] = world.plan.pings - pings;
                });
            }
            Fault::Score { nodes, pings } => self.set_score(self.resolve(nodes), pings),
            Fault::LosePing { nodes, span } => {
                self.on_nodes(nodes, |world, node| world.lose_ping(node, span))
            }
            Fault::Pause { nodes, span, is_past_expiry } => self.on_nodes(nodes, |world, node| {
                world.pause_agent_for(node, span + u64::from(is_past_expiry) * world.lease_left(node));
            }),
            Fault::Freeze { nodes, span, stops_clock } => {
                self.on_nodes(nodes, |world, node| world.freeze_for(node, span, stops_clock));
            }
            Fault::Crash { nodes, down } => self.on_nodes(nodes, |world, node| world.crash(node, down)),
            Fault::Start { nodes } => self.on_nodes(nodes, |world, node| world.start_after(node, 0)),
            Fault::PowerOff {
                nodes,
                down,
                clock_back,
                lost_writes,
                is_damaged,
                is_reverted,
                forgets_log,
            } => {
                let loss = PowerLoss { clock_back, lost_writes, is_damaged, is_reverted, forgets_log };
                self.on_nodes(nodes, |world, node| world.power_cycle(node, loss, down));
            }
            Fault::LoseState { nodes, down, starts, has_old_config } => {
                self.on_nodes(nodes, |world, node| world.lose_state(node, starts, has_old_config, down));
            }
            Fault::Restart { nodes, down, handover, longer } => {
                let restart = Restart { down, handover, longer, mute: 0 };
                self.on_nodes(nodes, |world, node| world.request_restart(node, restart));
            }
            Fault::Push { nodes, step, longer } => {
                self.on_nodes(nodes, |world, node| world.push(node, step, longer))
            }
            Fault::Operate { nodes, operation, groups } => {
                self.on_nodes(nodes, |world, node| world.run_operation(node, operation, groups));
            }
            Fault::Drift { nodes, ppm } => self.on_nodes(nodes, |world, node| world.drift(node, ppm)),
            Fault::Slew { nodes, ppm, span } => {
                self.on_nodes(nodes, |world, node| world.announce_slew(node, ppm, span))
            }
            Fault::StopDisk { nodes } => {
                self.on_nodes(nodes, |world, node| world.machines[usize::from(node)].never_saves = true);
            }
            Fault::SetVoters { nodes, list, down } => {
                self.on_nodes(nodes, |world, node| world.change_voters(node, list, down))
            }
            Fault::AddThird { nodes, is_rollback, hands_over, down } => {
                self.on_nodes(nodes, |world, node| {
                    world.change_pair_config(node, is_rollback, hands_over, down)
                });
            }
            Fault::HangServices { nodes, groups, span, fails } => {
                self.on_groups(nodes, groups, |world, node, group| {
                    world.windows.services_hang[usize::from(node)][group] = (now + span, fails);
                })
            }
            Fault::FailServices { nodes, groups } => self.on_groups(nodes, groups, Self::fail_services),
            Fault::BreakFence { nodes, span, powers_off } => self.on_nodes(nodes, |world, node| {
                world.windows.fencing_fails[usize::from(node)] = (now + span, powers_off);
            }),
            Fault::StopEtcd { span } => self.windows.etcd_down = now + span,
            Fault::CrashPrimary { groups } => self.on_groups(ALL, groups, Self::crash_primary),
            Fault::CrashExecutor { nodes, points } => self.on_nodes(nodes, |world, node| {
                world.machines[usize::from(node)].executor_dies_after = Some(points);
            }),
            Fault::Archiver { nodes, groups, span } => {
                self.on_groups(nodes, groups, |world, node, group| {
                    world.windows.archiver[group] = (now + span, node)
                });
            }
            Fault::Backup { nodes, groups } => self.on_groups(nodes, groups, Self::take_backup),
            Fault::Restore { groups } => self.on_groups(ALL, groups, Self::restore),
            Fault::Diverge { nodes } => self.on_nodes(nodes, Self::diverge),
            Fault::StaleSyncSet { nodes, members, is_on_disk } => {
                self.on_nodes(nodes, |world, node| world.plant_sync_set(node, members, is_on_disk));
            }
            Fault::Stall { kind, group, span } => {
                self.stall(kind, usize::from(group % self.plan.groups), span)
            }
            Fault::Upgrade { nodes, down, mute } => {
                self.on_nodes(nodes, |world, node| world.upgrade(node, down, mute))
            }
            Fault::Clone { .. } => self.run_with_clone(fault),
            Fault::Revert { .. } => self.revert_holder(fault),
        }
    }

    /// Returns the machines that a script's set stands for now.
    pub(super) fn resolve(&self, nodes: Set) -> Set {
        let holder = self.machines.iter().find(|machine| nodes & HOLDER != 0 && machine.is_open(0, self.now));
        nodes & ((1 << self.machines.len()) - 1) | holder.map_or(0, |machine| 1 << machine.id)
    }

    fn on_nodes(&mut self, nodes: Set, mut act: impl FnMut(&mut Self, u8)) {
        members(self.resolve(nodes)).for_each(|node| act(self, node));
    }

    fn on_groups(&mut self, nodes: Set, groups: Set, mut act: impl FnMut(&mut Self, u8, usize)) {
        let groups = groups & ((1 << self.plan.groups) - 1);
        self.on_nodes(nodes, |world, node| members(groups).for_each(|group| act(world, node, group.into())));
    }

    pub(super) fn change_paths(&mut self, [from, to, links]: [Set; 3], change: impl Fn(&mut Path)) {
        let (receivers, links) = (self.resolve(to), links & ((1 << self.plan.links) - 1));
        for from in members(self.resolve(from)) {
            for to in members(receivers).filter(|to| *to != from) {
                members(links).for_each(|link| change(self.net.path(from, to, link)));
            }
        }
    }

    pub(super) fn partition(&mut self, one: Set, other: Set) {
        self.change_paths([one, other, ALL], |path| path.cut = true);
        self.change_paths([other, one, ALL], |path| path.cut = true);
    }

    /// Returns the true time until the first gate of `node` closes by itself.
    fn lease_left(&self, node: u8) -> u64 {
        let machine = &self.machines[usize::from(node)];
        let left = machine.clock.when(machine.kernel.gates[0].expiry).saturating_sub(self.now);
        left.min(nanos(self.plan.timing.initdead))
    }

    pub(super) fn pause_agent_for(&mut self, node: u8, span: u64) {
        let machine = &mut self.machines[usize::from(node)];
        let process = machine.process;
        if let Some(agent) = machine.agent.as_mut().filter(|agent| !agent.is_paused) {
            agent.is_paused = true;
            self.log(|| format!("node {node} is paused for {} ms", span / MS));
            self.queue.schedule(self.now + span, SimEvent::Resume { node, process });
        }
    }

    /// Kills the agent, and schedules its restart.
    pub(super) fn crash(&mut self, node: u8, down: u64) {
        if self.machines[usize::from(node)].agent.is_none() {
            return;
        }
        self.kill(node);
        if is_broken(SAME_INCARNATION) {
            let disk = self.machines[usize::from(node)].incarnation;
            self.machines[usize::from(node)].next_start = NextStart::Incarnation(disk);
        }
        self.start_after(node, down);
    }

    /// Schedules the start of an agent, unless another has run by then.
    pub(super) fn start_after(&mut self, node: u8, down: u64) {
        let process = self.machines[usize::from(node)].process;
        self.queue.schedule(self.now + 1 + down, SimEvent::Start { node, process });
    }

    /// Returns the time for which an agent is down when no step says so.
    pub(super) fn random_downtime(&mut self) -> u64 {
        let bound = self.noise.hosts.pick(&self.plan.downtime_bounds());
        self.noise.hosts.below(bound)
    }

    /// Resets the machine, as a watchdog or a fence device does.
    pub(super) fn reboot(&mut self, node: u8) {
        let down = if self.faults_ended { 0 } else { self.random_downtime() };
        self.power_cycle(node, PowerLoss::default(), down);
    }

    fn power_cycle(&mut self, node: u8, loss: PowerLoss, down: u64) {
        if self.plan.has_databases {
            self.lose_writes(node, loss);
            self.revert_volumes(node, loss);
        }
        self.lose_power(node);
        self.machines[usize::from(node)].wall_ms_at_zero -= loss.clock_back.min(3_600_000 * MS) / MS;
        if loss.forgets_log {
            self.forget_event_log(node);
        }
        self.start_after(node, down);
    }

    /// Cuts the power, which resets the machine's clock and removes its gates.
    pub(super) fn lose_power(&mut self, node: u8) {
        self.log(|| format!("node {node}: the machine loses power"));
        self.interrupt_restores(node);
        self.kill(node);
        let index = usize::from(node);
        self.stop_accounting(index);
        self.oracle.power_off(&self.machines[index]);
        let mut machine = self.boot(node, self.machines[index].list);
        let old = &self.machines[index];
        machine.incarnation = old.incarnation;
        machine.process = old.process;
        machine.deadtime_us = old.deadtime_us;
        machine.initdead = old.initdead;
        machine.max_incarnation = old.max_incarnation;
        machine.knows_joined = old.knows_joined;
        machine.membership = old.membership;
        machine.stored = old.stored.clone();
        machine.boots = old.boots + 1;
        machine.is_up = false;
        machine.counts = old.counts;
        let databases = std::mem::take(&mut self.machines[index].databases);
        machine.databases = databases.map(|database| database.after_power_loss(self.plan.engine));
        self.machines[index] = machine;
    }

    /// Kills the agent, and rolls its state files back by so many `starts`. Before the first start there are none.
    fn lose_state(&mut self, node: u8, starts: u8, has_old_config: bool, down: u64) {
        if self.machines[usize::from(node)].agent.is_none() {
            return;
        }
        self.kill(node);
        let others_have_voters = self.others_know_voters(node);
        let machine = &mut self.machines[usize::from(node)];
        machine.incarnation =
            if starts == u8::MAX { 0 } else { machine.incarnation.saturating_sub(starts.into()) };
        if machine.incarnation == 0 && self.plan.kind.changes_voters() && others_have_voters {
            machine.membership = Membership::default();
        }
        if has_old_config {
            machine.list = self.plan.first_list();
        }
        self.start_after(node, down);
    }

    /// Requests a restart, as for an upgrade. The agent advertises a longer deadtime, and hands its state
    /// over once enough nodes have acknowledged that.
    pub(super) fn request_restart(&mut self, node: u8, restart: Restart) {
        let machine = &mut self.machines[usize::from(node)];
        let ticket = machine.command(OperatorCommand::Pause);
        if let Some(agent) = machine.agent.as_mut() {
            agent.restart_ticket = ticket;
            agent.restart = restart;
            self.wake(node);
        }
    }

    /// Continues a restart that the core has granted.
    pub(super) fn hand_over_state(&mut self, node: u8) {
        let index = usize::from(node);
        let Some(agent) = self.machines[index].agent.as_ref().filter(|_| !self.faults_ended) else { return };
        let (Some(state), restart) = (agent.node.handover_state(), agent.restart) else { return };
        // After an aborted restart, the state is stale.
        let is_used = restart.handover == Handover::Kept
            || restart.handover == Handover::Aborted && is_broken(STALE_STATE);
        if is_used {
            self.machines[index].next_start = NextStart::Handover(Box::new(state));
        }
        if restart.handover == Handover::Aborted {
            return;
        }
        self.log(|| format!("node {node}: state handed over"));
        self.kill(node);
        let machine = &mut self.machines[index];
        machine.deadtime_us =
            (nanos(self.plan.timing.deadtime) + restart.longer).min(nanos(machine.initdead.file)) / US;
        self.start_after(node, restart.down);
        if self.plan.kind == ScenarioKind::Restarts {
            self.mute_new_agent(node, restart.down + restart.mute);
        }
    }

    fn run_operation(&mut self, node: u8, operation: Operation, groups: Set) {
        let group = members(groups)
            .next()
            .filter(|_| groups != ALL)
            .and_then(|group| GroupId::new(group % self.plan.groups));
        let command = match operation {
            Operation::Standby => OperatorCommand::Standby(group),
            Operation::Takeover => OperatorCommand::Takeover(group),
            Operation::Switchover => {
                let next = NodeId::new((node + 1) % self.plan.nodes).unwrap_or(NodeId::FIRST);
                OperatorCommand::Switchover(
                    group.unwrap_or(GroupId::FIRST),
                    Invitation { node: next, pins: true },
                )
            }
            Operation::Leave => OperatorCommand::Leave,
            Operation::Reserve => OperatorCommand::Reserve(group.unwrap_or(GroupId::FIRST)),
            Operation::Unreserve => OperatorCommand::Unreserve(group.unwrap_or(GroupId::FIRST)),
            Operation::MaintenanceOn => OperatorCommand::Maintenance(true),
            Operation::MaintenanceOff => OperatorCommand::Maintenance(false),
            Operation::Pause => OperatorCommand::Pause,
        };
        self.clients.evidence.record_command(node, operation, self.now);
        let machine = &mut self.machines[usize::from(node)];
        if machine.command(command).is_some() {
            machine.is_standby |= matches!(operation, Operation::Standby | Operation::Leave);
            self.wake(node);
        }
    }
}
