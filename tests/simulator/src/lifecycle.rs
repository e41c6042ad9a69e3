//! Starts, kills and resumes simulated agents.

use agent_common::GroupId;
use agent_core::config::Start;
use agent_core::{
    Config, GATE_INHERITED, GATE_LEFT_OPEN, IdConflict, Instant, Node, SAME_INCARNATION, Snapshot, is_broken,
};

use super::event_queue::SimEvent;
use super::machine::{Agent, Machine, Message, NextStart, Services};
use super::packet::GROUPS;
use super::plan::{Generation, MS};
use super::world::World;

/// `RestartSec` of the agent's unit.
const RESTART_DELAY: u64 = 1000 * MS;

impl World {
    /// Starts the agent of `node`. Without handover state from a restart, it closes all gates before it sends
    /// anything.
    pub(super) fn start(&mut self, node: u8) {
        self.start_core(node, None);
    }

    /// Does what the daemon and systemd do when the core gives up its incarnation.
    pub(super) fn resolve_id_conflict(&mut self, node: u8, conflict: IdConflict) {
        let index = usize::from(node);
        let core = self.machines[index].agent.as_ref().map(|agent| agent.node.clone());
        self.kill(node);
        match conflict {
            IdConflict::Rejoin(incarnation) => {
                self.oracle.coverage.incarnation_bumps += 1;
                self.machines[index].next_start = NextStart::Incarnation(incarnation);
                self.start_core(node, core.as_ref());
            }
            IdConflict::Exit => {
                self.check_exit(node);
                self.start_after(node, RESTART_DELAY);
            }
        }
    }

    /// Starts an agent, or the next incarnation of the process whose core was `previous`.
    fn start_core(&mut self, node: u8, previous: Option<&Node>) {
        let index = usize::from(node);
        let node_id = self.machines[index].node_id;
        let list = self.machines[index].new_list.unwrap_or(self.machines[index].list);
        if !list.contains(node_id) && !self.plan.is_joined(node) {
            return;
        }
        self.load_pair_config(node);
        let learns = self.plan.is_joined(node) || (self.plan.joined != 0 && self.noise.hosts.chance(400));
        self.machines[index].knows_joined |= learns;
        let left_open = self.machines[index].kernel.left_open();
        let next = std::mem::replace(&mut self.machines[index].next_start, NextStart::Fresh);
        let is_handover = matches!(next, NextStart::Handover(_));
        if !is_handover && !is_broken(GATE_INHERITED) {
            self.close_inherited_gates(node);
        }
        let resets_maps = self.noise.hosts.chance(700);
        let (now, generation) = (self.now, self.plan.generation);
        let mut config = Config { left_open, ..self.stored_config(index) };
        let machine = &mut self.machines[index];
        machine.is_up = true;
        machine.process += 1;
        machine.has_opened = [is_handover; GROUPS];
        let local = machine.clock.at(now);
        load_timing(machine, &mut config);
        config.seed = self.noise.hosts.next();
        (self.configure)(&mut config);
        machine.incarnation = match next {
            NextStart::Fresh if generation == Generation::File => machine.incarnation + 1,
            NextStart::Fresh => machine.wall_ms_at_zero + local.0 / MS,
            NextStart::Incarnation(incarnation) => incarnation,
            NextStart::Handover(state) => {
                let incarnation = state.incarnation;
                config.start = Start::Resumed(state);
                incarnation
            }
        };
        config.incarnation = machine.incarnation;
        let is_reused = machine.incarnation <= machine.max_incarnation && !is_broken(SAME_INCARNATION);
        machine.max_incarnation = machine.max_incarnation.max(machine.incarnation);
        if let Start::Resumed(state) = &config.start {
            if resets_maps {
                machine.kernel.reset_maps(&state.peers);
            }
        } else {
            self.oracle.record_start(node, is_reused);
            machine.clear_agent_state(self.plan.has_databases);
        }
        // An agent ignores what a pinned map holds at its start.
        machine.kernel.own_id = [None; 2];
        machine.kernel.own_incarnation = machine.incarnation;
        machine.kernel.nodes = (1 << config.nodes.len()) - 1;
        if self.plan.kind.changes_voters() {
            machine.kernel.nodes = machine.list.nodes.0 | machine.membership.voter_config.voters.0;
        }
        let score = (self.plan.pings != 0).then(|| self.ping_scores.score(node));
        let core = previous.map_or_else(|| Node::new(&config, local), |core| core.rejoin(&config, local));
        machine.agent = Some(new_agent(machine, core, &config, score, (local, resets_maps)));
        let disk = machine.incarnation;
        self.oracle.coverage.state_handovers += u64::from(is_handover);
        self.log(|| format!("node {node} starts as incarnation {disk}, with handover state: {is_handover}"));
        self.start_reports(node, is_handover, local);
        self.start_lan(node);
        self.report_health_checks(node, true);
        self.clients.evidence.record_start(node, is_handover, now);
        // Only the agent's process remembers who held a group last.
        for database in &mut self.machines[usize::from(node)].databases {
            database.view.holder = None;
        }
        self.wake(node);
        self.ping(node);
        self.poll_etcd(node);
    }

    /// Returns the configuration of a starting agent, with what it reads from its disk and its clock.
    fn stored_config(&self, index: usize) -> Config {
        let machine = &self.machines[index];
        let mut config = self.plan.config(machine.node_id, machine.list, machine.knows_joined);
        config.quorum.membership = machine.membership;
        config.persistent = machine.stored.clone();
        config.logged_epoch = self.reporting.as_ref().map_or(0, |reporting| reporting.logged_epochs[index]);
        config.wall_ms_at_zero = machine.wall_ms_at_zero;
        config
    }

    fn close_inherited_gates(&mut self, node: u8) {
        for group in 0..usize::from(self.plan.groups) {
            self.write_gate(node, group, 0, Instant::ZERO);
            self.machines[usize::from(node)].kernel.gates[group].drain_until = None;
        }
    }

    /// Writes the core's current persistent state to the disk of `node`.
    pub(super) fn persist_state(&mut self, node: u8) {
        let machine = &mut self.machines[usize::from(node)];
        let Some(agent) = machine.agent.as_ref().filter(|_| !machine.never_saves) else { return };
        let mut snapshot = Snapshot::default();
        agent.node.snapshot_into(&mut snapshot, machine.clock.at(self.now));
        machine.stored = snapshot.persistent_state();
        machine.membership = snapshot.voters.membership;
        machine.send(Message::Persisted { number: snapshot.persistent_version });
        self.wake(node);
    }

    /// Kills the agent of `node`. Its gates stay as they are.
    pub(super) fn kill(&mut self, node: u8) {
        self.stop_reports(node);
        let now = self.now;
        let machine = &mut self.machines[usize::from(node)];
        if machine.agent.take().is_none() {
            return;
        }
        let in_lease = (0..GROUPS).any(|group| machine.is_open(group, now));
        self.oracle.coverage.restarts_in_lease += u64::from(in_lease);
        if is_broken(GATE_LEFT_OPEN) {
            for gate in machine.kernel.gates.iter_mut().filter(|gate| gate.expiry != Instant::ZERO) {
                gate.expiry = Instant(u64::MAX / 4);
            }
        }
        self.abandon_watchdog(node);
    }

    /// Resumes a paused agent.
    pub(super) fn resume_agent(&mut self, node: u8) {
        let process = self.machines[usize::from(node)].process;
        let Some(agent) = self.machines[usize::from(node)].agent.as_mut() else { return };
        agent.is_paused = false;
        self.log(|| format!("node {node} resumes"));
        // To its peers, that looks like a port that has come up.
        self.clients.evidence.record_change(true, self.now);
        self.queue.schedule(self.now + 1, SimEvent::Read { node, process });
        self.queue.schedule(self.now + 2, SimEvent::Act { node, process });
        self.queue.schedule(self.now + 3, SimEvent::Wake { node, process, timer: None });
    }
}

fn load_timing(machine: &mut Machine, config: &mut Config) {
    machine.initdead.loaded = machine.initdead.file;
    config.timing.initdead = machine.initdead.file;
    config.timing.deadtime = std::time::Duration::from_micros(machine.deadtime_us).min(machine.initdead.file);
    config.preparation = machine.accept_initdead();
}

/// Creates the agent of `machine`, with its initial events queued. `resets_maps`: whether the kernel's peer
/// state was reset.
fn new_agent(
    machine: &Machine,
    core: Node,
    config: &Config,
    score: Option<u8>,
    (local, resets_maps): (Instant, bool),
) -> Agent {
    let mut agent = Agent::new(core, config.accepted_deadtime());
    if let Start::Resumed(state) = &config.start {
        agent.restore(state, config.nodes.len(), local, resets_maps);
    }
    if let Some(score) = score {
        agent.inbox.push(Message::Connectivity { score });
    }
    agent.inbox.push(Message::EtcdVote { until: machine.etcd_vote.until });
    if machine.slew_ppm != 0 {
        agent.inbox.push(Message::Slew { ppm: machine.slew_ppm, span: 0 });
    }
    let has_run = |(_, services): &(GroupId, &Services)| services.report.number != 0 || services.runs();
    for (group, services) in GroupId::all().zip(&machine.services).filter(has_run) {
        agent.inbox.push(Message::Services { group, report: services.report });
    }
    for (group, gate) in (0..).zip(&machine.kernel.gates) {
        if gate.min_epoch != 0 {
            agent.inbox.push(Message::MinEpoch { group });
        }
    }
    agent
}
