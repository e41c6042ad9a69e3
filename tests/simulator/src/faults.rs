//! Injects random faults at random times. The kind of scenario determines which faults can occur.

use agent_common::{GroupId, NodeSet};
use agent_core::config::Membership;
use agent_core::{OperatorCommand, SAME_INCARNATION, STALE_STATE, is_broken};

use super::event_queue::SimEvent;
use super::machine::{Machine, NextStart};
use super::packet::GROUPS;
use super::plan::{self, MS, NodeList, ScenarioKind, nanos};
use super::world::World;

/// Maximum backward step of a wall clock.
const WALL_BACK_MS: u64 = 100_000;

impl World {
    /// Injects a fault, and schedules the next one.
    pub(super) fn inject_fault(&mut self) {
        self.change_problems((self.now % u64::from(self.plan.total())) as u8);
        if self.faults_ended {
            return;
        }
        let wait = 1 + self.rng.below(2 * self.plan.fault_every);
        self.queue.schedule(self.now + wait, SimEvent::Fault);
        let node = self.random_node();
        match self.rng.below(100) {
            _ if self.plan.drain.is_some() && self.rng.chance(500) => self.request_switchover(node),
            0..=15 => self.cut_random_paths(),
            16..=23 => self.net.heal(),
            24..=31 => self.change_path_quality(),
            32..=43 => self.pause_agent(node),
            44..=54 => self.crash(node),
            55..=60 => self.reboot(node),
            61..=65 if self.plan.has_rollbacks => self.lose_state(node),
            66 => self.crash_all(),
            67..=69 => self.isolate_holder_with(node),
            70..=75 => self.request_restart(node),
            76..=85 => self.send_random_command(node),
            86 | 87 if self.plan.pings != 0 => self.change_node_connectivity(node),
            86 | 87 => self.send_random_command(node),
            88 | 89 => self.drift(node),
            90 | 91 if self.plan.kind != ScenarioKind::Growth => self.drift(node),
            92..=95 if self.plan.kind == ScenarioKind::Standstill => self.freeze(node),
            92..=96 if self.plan.kind == ScenarioKind::Voters => self.change_voters(node),
            90..=96 if self.plan.kind == ScenarioKind::Growth => self.change_pair_config(node),
            97 | 98 if self.plan.replay_every != 0 => self.delay_heartbeats(node),
            _ => self.crash(node),
        }
    }

    /// Makes the attacker delay the heartbeats from one node to another, each for longer than the last.
    fn delay_heartbeats(&mut self, from: u8) {
        let to = self.random_node();
        let delay_growth = 1 + self.rng.below(2 * nanos(self.plan.timing.keepalive));
        (0..self.plan.links).for_each(|link| self.net.path(from, to, link).delay_growth = delay_growth);
        self.log(|| {
            format!("heartbeats from {from} to {to} take {} us longer each time", delay_growth / 1000)
        });
    }

    fn random_node(&mut self) -> u8 {
        self.rng.below(u64::from(self.plan.total())) as u8
    }

    /// Returns a random duration of less than `max` deadtimes.
    pub(super) fn random_deadtimes(&mut self, max: u64) -> u64 {
        self.rng.below(max * nanos(self.plan.timing.deadtime))
    }

    /// Cuts paths between two nodes, around one node, or between two halves of the cluster. The cut is in one
    /// direction or both, and on one link or all.
    fn cut_random_paths(&mut self) {
        let total = self.plan.total();
        let (one, shape, directions) = (self.random_node(), self.rng.below(4), self.rng.below(3));
        let other = self.random_node();
        let half = self.rng.next() as u8;
        let only = self.rng.chance(250).then(|| self.rng.below(u64::from(self.plan.links)) as u8);
        let inside = |node: u8| match shape {
            0 | 1 => node == one,
            _ => half >> node & 1 == 1,
        };
        let outside = |node: u8| match shape {
            0 => node == other,
            _ => !inside(node),
        };
        let crosses = |from, to| inside(from) && outside(to);
        let is_cut = |from, to| match directions {
            0 => crosses(from, to),
            1 => crosses(to, from),
            _ => crosses(from, to) || crosses(to, from),
        };
        for from in 0..total {
            for to in (0..total).filter(|to| *to != from) {
                if is_cut(from, to) {
                    for link in (0..self.plan.links).filter(|link| only.is_none_or(|only| only == *link)) {
                        self.net.path(from, to, link).cut = true;
                    }
                }
            }
        }
        self.log(|| {
            format!(
                "cut: shape {shape}, ways {directions}, node {one} and {other}, half {half:#x}, link {only:?}"
            )
        });
        if self.rng.chance(600) {
            let wait = self.random_deadtimes(6);
            self.queue.schedule(self.now + wait, SimEvent::Heal);
        }
    }

    /// Gives random paths, or all, a new delay and loss rate.
    fn change_path_quality(&mut self) {
        let keepalive = nanos(self.plan.timing.keepalive);
        let path = plan::random_path(&mut self.rng, keepalive, false);
        let (total, links) = (self.plan.total(), self.plan.links);
        let all = self.rng.chance(300);
        for from in 0..total {
            for to in 0..total {
                for link in 0..links {
                    if all || self.rng.chance(300) {
                        let old = self.net.path(from, to, link);
                        *old = with_cut(path, old.cut);
                    }
                }
            }
        }
        self.log(|| format!("network: {path:?}, all {all}"));
    }

    /// Pauses the agent for a random time.
    fn pause_agent(&mut self, node: u8) {
        let span = if self.rng.chance(200) { self.random_deadtimes(10) } else { self.random_deadtimes(2) };
        self.pause_agent_for(node, span);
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
    pub(super) fn crash(&mut self, node: u8) {
        if self.machines[usize::from(node)].agent.is_none() {
            return;
        }
        self.log(|| format!("node {node}: the agent is killed"));
        self.kill(node);
        if is_broken(SAME_INCARNATION) {
            let disk = self.machines[usize::from(node)].incarnation;
            self.machines[usize::from(node)].next_start = NextStart::Incarnation(disk);
        }
        self.start_later(node);
    }

    pub(super) fn start_later(&mut self, node: u8) {
        let wait = match self.rng.below(4) {
            0 => self.rng.below(MS),
            1 => self.random_deadtimes(1),
            2 => self.random_deadtimes(3),
            _ => self.rng.below(2 * nanos(self.plan.timing.initdead)),
        };
        let process = self.machines[usize::from(node)].process;
        self.queue.schedule(self.now + 1 + wait, SimEvent::Start { node, process });
    }

    /// Power-cycles the machine, which resets its clock and removes its gates.
    pub(super) fn reboot(&mut self, node: u8) {
        self.lose_power(node);
        self.start_later(node);
    }

    pub(super) fn lose_power(&mut self, node: u8) {
        self.log(|| format!("node {node}: the machine loses power"));
        self.kill(node);
        let index = usize::from(node);
        self.stop_accounting(index);
        self.oracle.power_off(&self.machines[index]);
        let mut machine = self.boot(node, self.machines[index].list);
        let old = &self.machines[index];
        machine.incarnation = old.incarnation;
        machine.process = old.process;
        machine.deadtime_us = old.deadtime_us;
        machine.max_incarnation = old.max_incarnation;
        machine.knows_joined = old.knows_joined;
        machine.membership = old.membership;
        machine.stored = old.stored.clone();
        machine.boots = old.boots + 1;
        machine.is_up = false;
        if self.plan.has_rollbacks && self.rng.chance(200) {
            machine.wall_ms_at_zero -= self.rng.below(WALL_BACK_MS);
        }
        self.lose_writes(node);
        self.revert_volumes(node);
        let databases = std::mem::take(&mut self.machines[index].databases);
        machine.databases = databases.map(|database| database.after_power_loss(self.plan.engine));
        self.machines[index] = machine;
    }

    /// Kills the agent, and deletes its state files or rolls them back.
    fn lose_state(&mut self, node: u8) {
        if self.machines[usize::from(node)].agent.is_none() {
            return;
        }
        self.kill(node);
        let others_have_voters = self.others_know_voters(node);
        let machine = &mut self.machines[usize::from(node)];
        machine.incarnation = if self.rng.chance(500) {
            0
        } else {
            machine.incarnation - self.rng.below(3).min(machine.incarnation)
        };
        let disk = machine.incarnation;
        if disk == 0 && self.plan.kind.changes_voters() && others_have_voters {
            machine.membership = Membership::default();
        }
        self.log(|| {
            format!("node {node}: the agent is killed, the stored incarnation is rolled back to {disk}")
        });
        self.start_later(node);
    }

    /// Returns whether another node of this node's list still has `voters.toml`, as docs/safety.md assumes.
    fn others_know_voters(&self, node: u8) -> bool {
        let lists = [self.machines[usize::from(node)].list, self.newest_list()];
        lists.iter().all(|list| self.knows_voters(list.nodes.iter().filter(|other| other.raw() != node)))
    }

    /// Returns whether one of `nodes` has a membership.
    fn knows_voters(&self, mut nodes: impl Iterator<Item = agent_common::NodeId>) -> bool {
        nodes.any(|node| self.machines[node.index()].membership.version != 0)
    }

    fn crash_all(&mut self) {
        let power = self.rng.chance(400);
        for node in 0..self.plan.total() {
            if power {
                self.reboot(node);
            } else {
                self.crash(node);
            }
        }
    }

    /// Partitions the holder from all nodes but `voter`, so that its lease depends on that voter alone.
    /// Schedules a restart of the voter, which then forgets its promise.
    fn isolate_holder_with(&mut self, voter: u8) {
        let now = self.now;
        let holds = |machine: &&Machine| (0..GROUPS).any(|group| machine.is_open(group, now));
        let Some(holder) = self.machines.iter().find(holds).map(|machine| machine.id) else { return };
        if holder == voter {
            return;
        }
        if self.rng.chance(400) {
            // The holder then advertises a longer deadtime than the configured one.
            self.machines[usize::from(holder)].command(OperatorCommand::Pause);
            self.wake(holder);
        }
        self.log(|| format!("cut: node {holder} reaches only node {voter}"));
        self.net.heal();
        for other in (0..self.plan.total()).filter(|other| *other != voter && *other != holder) {
            self.partition(holder, other);
        }
        let wait = nanos(self.plan.timing.deadtime) + self.random_deadtimes(3);
        self.queue.schedule(self.now + wait, SimEvent::VoterRestart { voter, holder });
    }

    pub(super) fn partition(&mut self, one: u8, other: u8) {
        for link in 0..self.plan.links {
            self.net.path(one, other, link).cut = true;
            self.net.path(other, one, link).cut = true;
        }
    }

    /// Restarts the voter at once. The holder may or may not learn of it.
    pub(super) fn restart_voter(&mut self, voter: u8, holder: u8) {
        if self.faults_ended || self.machines[usize::from(voter)].agent.is_none() {
            return;
        }
        let deadtime = nanos(self.plan.timing.deadtime);
        if self.rng.chance(500) {
            self.partition(voter, holder);
        } else {
            let delay = self.rng.below(deadtime / 3);
            (0..self.plan.links).for_each(|link| self.net.path(holder, voter, link).delay = delay);
        }
        self.log(|| format!("node {voter}: the agent is killed during its promise to {holder}"));
        self.kill(voter);
        let divisor = if self.rng.chance(500) { 4 } else { 32 };
        let wait = self.rng.below(deadtime / divisor);
        let process = self.machines[usize::from(voter)].process;
        self.queue.schedule(self.now + 1 + wait, SimEvent::Start { node: voter, process });
    }

    /// Requests a restart, as for an upgrade. The agent advertises a longer deadtime, and hands its state
    /// over once enough nodes have acknowledged that.
    pub(super) fn request_restart(&mut self, node: u8) {
        let machine = &mut self.machines[usize::from(node)];
        let ticket = machine.command(OperatorCommand::Pause);
        if let Some(agent) = machine.agent.as_mut() {
            agent.restart_ticket = ticket;
            self.log(|| format!("node {node}: the operator requests a restart"));
            self.wake(node);
        }
    }

    /// Continues a restart that the core has granted. The state is handed over at once or after a delay, or
    /// it is lost or becomes stale.
    pub(super) fn hand_over_state(&mut self, node: u8) {
        let index = usize::from(node);
        let Some(agent) = self.machines[index].agent.as_ref().filter(|_| !self.faults_ended) else { return };
        let Some(state) = agent.node.handover_state() else { return };
        if self.plan.kind == ScenarioKind::Restarts {
            return self.replace_agent(node, state);
        }
        let roll = self.rng.below(100);
        if (60..75).contains(&roll) {
            // The new process fails, and the old one continues. If that is killed later, the handover state
            // is stale.
            if is_broken(STALE_STATE) {
                self.machines[index].next_start = NextStart::Handover(Box::new(state));
            }
            return;
        }
        self.log(|| format!("node {node}: state handed over"));
        self.kill(node);
        let deadtime = u64::try_from(self.plan.timing.deadtime.as_micros()).unwrap_or(u64::MAX);
        let initdead = u64::try_from(self.plan.timing.initdead.as_micros()).unwrap_or(u64::MAX);
        let longer = deadtime + self.rng.below(initdead - deadtime + 1);
        let machine = &mut self.machines[index];
        machine.deadtime_us = if self.rng.chance(300) { longer } else { deadtime };
        if roll < 85 {
            machine.next_start = NextStart::Handover(Box::new(state));
        }
        let process = machine.process;
        let wait = match self.rng.below(3) {
            0 => self.rng.below(MS),
            1 => self.random_deadtimes(1),
            _ => self.rng.below(nanos(self.plan.timing.initdead)),
        };
        self.queue.schedule(self.now + 1 + wait, SimEvent::Start { node, process });
    }

    fn send_random_command(&mut self, node: u8) {
        let group = GroupId::new(self.rng.below(u64::from(self.plan.groups)) as u8);
        let group = if self.rng.chance(700) { group } else { None };
        let command = match self.rng.below(12) {
            0..=2 => OperatorCommand::Standby(group),
            3..=6 => OperatorCommand::Takeover(group),
            7 => OperatorCommand::Leave,
            10 => OperatorCommand::Reserve(group.unwrap_or(GroupId::FIRST)),
            11 => OperatorCommand::Unreserve(group.unwrap_or(GroupId::FIRST)),
            roll => OperatorCommand::Maintenance(roll == 8),
        };
        let machine = &mut self.machines[usize::from(node)];
        machine.command(command);
        if machine.agent.is_some() {
            machine.is_standby |= matches!(command, OperatorCommand::Standby(_) | OperatorCommand::Leave);
            self.log(|| format!("node {node}: operator command {command:?}"));
            self.wake(node);
        }
    }

    /// Continues a change of the voters by giving `node` the latest configuration.
    fn change_voters(&mut self, node: u8) {
        let newest = self.newest_list();
        let is_outdated =
            |machine: &&Machine| newest.contains(machine.id) && machine.list.version != newest.version;
        let lagging = self.machines.iter().filter(is_outdated).count();
        // The operator makes the next change once all nodes but one have the last. One node may never get it.
        let is_next = lagging <= 1 && newest.version < 5;
        let Some(list) = (if is_next { self.next_list(newest) } else { Some(newest) }) else { return };
        let machine = &mut self.machines[usize::from(node)];
        if machine.list == list || !list.contains(node) {
            return;
        }
        machine.list = list;
        self.oracle.coverage.vote_changes += 1;
        let runs = machine.agent.is_some();
        self.log(|| format!("node {node}: gets {list:?}"));
        if runs {
            self.crash(node);
        } else {
            self.start_later(node);
        }
    }

    /// Returns the next version of the node list, with one node added, removed, or both. Returns `None` if
    /// `xbeat check` or the manual would reject it.
    fn next_list(&mut self, newest: NodeList) -> Option<NodeList> {
        let all = NodeSet::first(self.plan.nodes);
        let removed = self.rng.below(u64::from(self.plan.nodes)) as u8;
        let (keeps_all, has_spare) = (self.rng.chance(400), self.rng.chance(500));
        let spare = u32::from(has_spare) << self.plan.nodes;
        let nodes = NodeSet(all.0 & !(u32::from(!keeps_all) << removed) | spare);
        let known =
            self.machines.iter().map(|machine| machine.membership).max_by_key(|committed| committed.version);
        let voters = known.map_or(all, |committed| committed.voter_config.voters);
        let too_many = (voters & nodes).len() * 2 <= voters.len();
        let has_only_witnesses = nodes.0 & !self.plan.witnesses == 0;
        // docs/safety.md assumes that the voters are not known only to nodes outside the list.
        let are_established = known.is_some_and(|committed| committed.version != 0);
        let drops_all_state = are_established && !self.knows_voters(nodes.iter());
        let is_refused = too_many || drops_all_state || has_only_witnesses || nodes == newest.nodes;
        (!is_refused).then_some(NodeList { version: newest.version + 1, nodes })
    }

    /// Returns the latest node list that the operator has written.
    pub(super) fn newest_list(&self) -> NodeList {
        let lists = self.machines.iter().map(|machine| machine.list);
        lists.max_by_key(|list| list.version).unwrap_or(NodeList { version: 0, nodes: NodeSet::EMPTY })
    }
}

fn with_cut(path: super::net::Path, cut: bool) -> super::net::Path {
    let mut path = path;
    path.cut = cut;
    path
}
