//! Frames the steps of a script: starts the cluster, ends the faults, and checks what the scenario promises.

use agent_common::{GroupId, NodeId};
use agent_core::config::{Policy, TieBreak};
use agent_core::{Instant, LinkState, NodeView, OperatorCommand, PeerState, Snapshot};

use super::connectivity::ELECTION_BACKOFF;
use super::event_queue::SimEvent;
use super::machine::{Machine, Message, NextStart};
use super::net::Path;
use super::packet::GROUPS;
use super::plan::{MS, NodeList, ScenarioKind, US, nanos};
use super::report::Invariant;
use super::windows::Windows;
use super::world::World;

/// Number of keepalives within which each group must have one holder and all views must agree, once the
/// faults have ended and initdead has passed.
const RECOVERY_KEEPALIVES: u64 = 20;
/// Further time for a database, whose controller has timeouts that do not scale with the keepalive.
const DATABASE_RECOVERY: u64 = 15_000 * MS;
/// Minimum availability of a group under a permanent fault, in permille.
const AVAILABILITY_MIN: u64 = 950;
/// Number of deadtimes for which the cluster is still watched after the last check, so that its timers expire.
const WATCHED_DEADTIMES: u64 = 120;
/// The time for which clients are still watched after the faults. It covers the longest delay of a rescue.
const CLIENTS_WATCHED: u64 = 35_000 * MS;

impl World {
    /// Starts the agents. With only one kind of fault, the first step waits until the cluster has settled.
    pub(super) fn begin(&mut self) {
        for (node, host) in (0..self.plan.total()).zip(self.plan.hosts) {
            self.queue.schedule(host.starts_at, SimEvent::Start { node, process: 0 });
        }
        if !self.plan.kind.is_single_fault() {
            return;
        }
        self.run_for(self.plan.convergence_time());
        if matches!(self.plan.kind, ScenarioKind::Clones | ScenarioKind::Snapshots | ScenarioKind::Stalls) {
            self.run_for(self.plan.failback() + ELECTION_BACKOFF + 2 * nanos(self.plan.timing.deadtime));
        }
        self.log(|| "the cluster has settled".to_owned());
        self.is_settled = true;
        self.reset_served_time();
        if self.plan.kind == ScenarioKind::Clients {
            self.sample_clients();
        }
    }

    /// Makes the checks that follow the last step.
    pub(super) fn finish(&mut self) {
        match self.plan.kind {
            ScenarioKind::Storm | ScenarioKind::Standstill | ScenarioKind::Voters | ScenarioKind::Growth => {
                self.recover();
            }
            ScenarioKind::OneWay | ScenarioKind::Lossy => self.check_availability(),
            ScenarioKind::Reach => self.check_best_score(),
            ScenarioKind::Restarts => self.check_no_outage(),
            ScenarioKind::Clients => {
                self.end_client_faults();
                return self.run_for(CLIENTS_WATCHED);
            }
            ScenarioKind::Stalls | ScenarioKind::Clones | ScenarioKind::Snapshots => return,
        }
        self.run_for(WATCHED_DEADTIMES * nanos(self.plan.timing.deadtime));
        self.check_reports();
    }

    /// Ends the faults, and checks that the cluster recovers in time.
    fn recover(&mut self) {
        self.end_faults();
        let database_time = u64::from(self.plan.has_databases) * DATABASE_RECOVERY;
        self.run_for(self.liveness_bound());
        if self.is_in_transition() {
            let timing = &self.plan.timing;
            self.run_for(
                nanos(timing.initdead) + RECOVERY_KEEPALIVES * nanos(timing.keepalive) + database_time,
            );
        }
        self.check_liveness();
    }

    /// Returns whether a group is between two holders. A failback waits until the preferred node has the
    /// data, which may be long after the faults. With permanently different configurations, a node may also
    /// hand a group to one that the others do not accept.
    fn is_in_transition(&self) -> bool {
        let has_server = |group| self.machines.iter().any(|machine| machine.is_open(group, self.now));
        !(0..usize::from(self.plan.groups)).all(has_server)
    }

    /// Ends the faults that the clients could notice. Commands stay in force.
    fn end_client_faults(&mut self) {
        self.log(|| "all faults end".to_owned());
        self.restore_lan();
        self.net.heal();
        self.windows = Windows::default();
        self.clients.overloads_after = None;
        for node in 0..self.plan.total() {
            match &self.machines[usize::from(node)].agent {
                None => self.start(node),
                Some(agent) if agent.is_paused => self.resume_agent(node),
                Some(_) => {}
            }
        }
    }

    /// Ends every fault now.
    fn end_faults(&mut self) {
        self.faults_ended = true;
        self.plan.late = 0;
        self.plan.interrupted = 0;
        self.log(|| "all faults end".to_owned());
        let keepalive = nanos(self.plan.timing.keepalive);
        self.restore_lan();
        self.net.reset(Path { delay: 5 * US + keepalive / 50, jitter: US + keepalive / 50, ..Path::QUIET });
        self.windows = Windows::default();
        self.distribute_node_lists();
        self.restore_connectivity();
        for node in 0..self.plan.total() {
            if self.machines[usize::from(node)].is_frozen {
                self.thaw(node);
            }
            self.unslew(node);
            self.repair(node);
        }
        self.give_up_lost();
    }

    /// Returns the true nanoseconds within which the cluster must recover once the faults have ended.
    fn liveness_bound(&self) -> u64 {
        let keepalive = nanos(self.plan.timing.keepalive);
        // Up to four voter changes happen in sequence.
        let rounds = if self.plan.kind.changes_voters() { 6 } else { 1 };
        let dampening = if self.plan.pings == 0 { 0 } else { nanos(self.plan.dampening()) };
        let slow = if self.plan.slow_link_factor == 1 {
            0
        } else {
            8 * nanos(self.plan.link_interval(self.plan.links - 1))
        };
        let span = rounds * (nanos(self.plan.timing.initdead) + RECOVERY_KEEPALIVES * keepalive)
            + dampening * (u64::from(self.plan.nodes) + 2)
            + self.plan.failback()
            + slow
            + if self.plan.has_services { 30 * nanos(self.plan.timing.deadtime) } else { 0 }
            + if self.plan.has_databases { 60 * nanos(self.plan.timing.deadtime) } else { 0 }
            + if self.plan.policy == Policy::TwoNode(TieBreak::Etcd) { 25_000 * MS } else { 0 }
            + if self.plan.has_fences || self.plan.has_watchdogs {
                60 * nanos(self.plan.timing.deadtime) + 2 * nanos(self.plan.timing.initdead)
            } else {
                0
            };
        span + span / 500 + 5 * MS
    }

    /// Gives all nodes but one the latest node list, and makes all of them know the nodes that joined. The
    /// remaining node gets the list, too, if any node has lost its state, because such a node trusts only
    /// peers with its own list. Likewise if the outdated lists could block an election.
    fn distribute_node_lists(&mut self) {
        for node in 0..self.plan.total() {
            let machine = &mut self.machines[usize::from(node)];
            if self.plan.joined != 0 && !std::mem::replace(&mut machine.knows_joined, true) {
                machine.next_start = NextStart::Fresh;
                self.kill(node);
            }
        }
        if !self.plan.kind.changes_voters() {
            return;
        }
        self.machines.iter_mut().for_each(|machine| machine.new_list = None);
        let newest = self.newest_list();
        let stale_node = self.noise.operator.below(u64::from(self.plan.nodes)) as u8;
        let has_lost_state = self
            .machines
            .iter()
            .any(|machine| newest.contains(machine.id) && machine.membership.version == 0);
        let is_needed = has_lost_state || self.could_block_election(stale_node);
        let gets_list = |node: &u8| (is_needed || *node != stale_node) && newest.contains(*node);
        for node in (0..self.plan.total()).filter(gets_list) {
            if self.machines[usize::from(node)].list != newest {
                self.machines[usize::from(node)].list = newest;
                self.kill(node);
            }
        }
    }

    /// Starts or resumes the agent of `node`. An agent on standby is restarted, which clears that.
    fn repair(&mut self, node: u8) {
        let index = usize::from(node);
        if std::mem::take(&mut self.machines[index].never_saves) {
            self.persist_state(node);
        }
        let Some(agent) = self.machines[index].agent.as_mut() else {
            if self.machines[index].is_standby {
                self.machines[index].next_start = NextStart::Fresh;
            }
            self.start(node);
            return self.end_maintenance(node);
        };
        agent.restart_ticket = None;
        let is_paused = agent.is_paused;
        let machine = &self.machines[index];
        if machine.is_standby {
            self.machines[index].next_start = NextStart::Fresh;
            self.kill(node);
            self.start(node);
        } else if is_paused {
            self.resume_agent(node);
        }
        self.end_maintenance(node);
    }

    /// Powers off the nodes that do not come back, and has the operator confirm that.
    fn give_up_lost(&mut self) {
        for node in 0..self.plan.total() {
            if !self.plan.kind.changes_voters() || self.machines[usize::from(node)].agent.is_some() {
                continue;
            }
            self.lose_power(node);
            let runs = self.machines.iter().find(|machine| machine.agent.is_some()).map(|machine| machine.id);
            if let (Some(other), Some(lost)) = (runs, NodeId::new(node)) {
                let command = OperatorCommand::EndMaintenanceWithout(lost);
                self.machines[usize::from(other)].send(Message::Operator { ticket: 0, command });
                self.wake(other);
            }
        }
    }

    fn end_maintenance(&mut self, node: u8) {
        let machine = &mut self.machines[usize::from(node)];
        // All nodes have the same data again, so release the reservations.
        for group in GroupId::all().take(usize::from(self.plan.groups)) {
            machine.send(Message::Operator { ticket: 0, command: OperatorCommand::Unreserve(group) });
        }
        self.wake(node);
        let machine = &mut self.machines[usize::from(node)];
        let mut snapshot = Snapshot::default();
        machine.agent.iter().for_each(|agent| agent.node.snapshot_into(&mut snapshot, Instant::ZERO));
        let is_command = |message: &Message| {
            matches!(message, Message::Operator { command: OperatorCommand::Maintenance(true), .. })
        };
        if snapshot.maintenance || machine.agent.iter().any(|agent| agent.inbox.iter().any(is_command)) {
            machine.send(Message::Operator { ticket: 0, command: OperatorCommand::Maintenance(false) });
            self.wake(node);
        }
    }

    /// Returns the node that serves the group. Reports a violation unless there is exactly one.
    pub(super) fn holder(&mut self, group: usize) -> Option<u8> {
        let now = self.now;
        let mut open = self.machines.iter().filter(|machine| machine.is_open(group, now));
        let holder = open.next().map(|machine| machine.id);
        let count = usize::from(holder.is_some()) + open.count();
        if count == 1 {
            return holder;
        }
        let reason = |machine: &Machine| {
            let mut snapshot = Snapshot::default();
            machine.agent.as_ref()?.node.snapshot_into(&mut snapshot, machine.clock.at(now));
            snapshot.groups.get(group)?.reason
        };
        let reasons: Vec<_> = self.machines.iter().map(reason).collect();
        let text =
            format!("group {group} is served by {count} nodes after the faults have ended: {reasons:?}");
        self.violate(Invariant::Liveness, text);
        None
    }

    pub(super) fn check_liveness(&mut self) {
        let newest = self.newest_list();
        if self.plan.kind.changes_voters() {
            self.check_voters(newest);
        }
        for group in 0..usize::from(self.plan.groups) {
            let Some(holder) = self.holder(group) else { return };
            for index in 0..self.machines.len() {
                if let Err(text) = self.check_view(index, newest, (group, holder)) {
                    return self.violate(Invariant::Liveness, text);
                }
            }
        }
    }

    /// Checks that an agent's view matches a healthy cluster in which `holder` has the group.
    fn check_view(&self, index: usize, newest: NodeList, (group, holder): (usize, u8)) -> Result<(), String> {
        let machine = &self.machines[index];
        let must_agree = self.must_agree(machine, newest, &self.machines[usize::from(holder)]);
        let Some(agent) = machine.agent.as_ref().filter(|_| must_agree) else { return Ok(()) };
        let mut snapshot = Snapshot::default();
        agent.node.snapshot_into(&mut snapshot, machine.clock.at(self.now));
        let reported_holder = snapshot.groups.get(group).and_then(|group| group.holder).map(NodeId::raw);
        if reported_holder != Some(self.machines[usize::from(holder)].node_id) {
            return Err(format!(
                "node {index} considers {reported_holder:?} the holder of group {group}, which {holder} serves"
            ));
        }
        if self.plan.kind.changes_voters() {
            return Ok(());
        }
        // That ends once the sequence numbers have caught up (docs/internals/proofs.md).
        if (0..self.machines.len()).any(|peer| self.oracle.rejects_second_life(machine, peer)) {
            return Ok(());
        }
        let is_alive = |node: &NodeView| matches!(node.state, PeerState::Up | PeerState::Late);
        if let Some(wrong) = snapshot.nodes.iter().position(|node| !is_alive(node)) {
            return Err(format!("node {index} considers {wrong} {:?}", snapshot.nodes[wrong].state));
        }
        let is_up = |node: &NodeView, link: u8| node.links[usize::from(link)].state == LinkState::Up;
        for (_, peer) in
            snapshot.nodes.iter().enumerate().filter(|(node, _)| *node != usize::from(machine.node_id))
        {
            if let Some(link) = (0..self.plan.links).find(|link| !is_up(peer, *link)) {
                return Err(format!("node {index} does not consider link {link} up: {:?}", snapshot.nodes));
            }
        }
        Ok(())
    }

    /// Returns whether the node must agree with the others on `holder`. While the voters change, it may have
    /// an old configuration. If either configuration lacks the other node, the two do not communicate.
    fn must_agree(&self, machine: &Machine, newest: NodeList, holder: &Machine) -> bool {
        !self.plan.kind.changes_voters()
            || (machine.list == newest
                && machine.list.contains(holder.id)
                && holder.list.contains(machine.id))
    }

    /// Checks that the listed nodes are the voters, once all of them have the same list.
    fn check_voters(&mut self, newest: NodeList) {
        let listed = || self.machines.iter().filter(|machine| newest.contains(machine.id));
        let mut snapshot = Snapshot::default();
        let wrong = listed().find(|machine| {
            let agent = machine.agent.as_ref();
            agent.is_some_and(|agent| {
                agent.node.snapshot_into(&mut snapshot, machine.clock.at(self.now));
                snapshot.voters.membership.voter_config.voters != newest.nodes
            })
        });
        if let Some(wrong) = wrong.filter(|_| listed().all(|machine| machine.list == newest)) {
            let text = format!("node {} knows {:?}, and all have {newest:?}", wrong.id, snapshot.voters);
            self.violate(Invariant::Liveness, text);
        }
    }

    /// Restarts the count of the time served.
    pub(super) fn reset_served_time(&mut self) {
        self.update_served_time();
        self.oracle.served = [0; GROUPS];
        self.counted_from = self.now;
    }

    /// Brings the count of the time served up to date.
    pub(super) fn update_served_time(&mut self) {
        for index in 0..self.machines.len() {
            self.stop_accounting(index);
            self.resume_accounting(index);
        }
    }

    /// Checks that the groups are served most of the time, while the script's faults stay.
    fn check_availability(&mut self) {
        self.reset_served_time();
        self.run_for(self.plan.fault_period());
        self.update_served_time();
        let span = self.now - self.counted_from;
        for group in 0..usize::from(self.plan.groups) {
            let permille = self.oracle.served[group] * 1000 / span.max(1);
            if permille < AVAILABILITY_MIN {
                self.violate(
                    Invariant::Availability,
                    format!("group {group} was served {permille} permille of the time"),
                );
            }
            let epochs = self.oracle.epoch_count(group) as u64;
            let max = 6 + span / nanos(self.plan.timing.deadtime) / 5;
            if epochs > max {
                self.violate(
                    Invariant::Availability,
                    format!("group {group} used {epochs} epochs, more than {max}"),
                );
            }
        }
    }
}
