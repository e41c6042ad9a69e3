//! Simulates a second host with a node's ID. Every node must report it, the groups must settle and stay where
//! they are, and all of that must end when the clone is gone.

use agent_core::{OperatorCommand, Snapshot};

use super::machine::Machine;
use super::net::Twins;
use super::packet::Packet;
use super::plan::{MS, ScenarioKind, nanos};
use super::report::Invariant;
use super::script::fault::Fault;
use super::script::field::members;
use super::world::World;

/// The time for which a duplicate is still reported after it has gone.
const REPORT_LIFETIME: u64 = 30_000 * MS;
/// Number of deadtimes for which the settled cluster is watched.
const WATCHED_DEADTIMES: u64 = 60;
/// Number of deadtimes for which a copy of a holder's memory may serve beside another host (docs/internals/proofs.md).
const OVERLAP_DEADTIMES: u64 = 10;

impl World {
    /// Checks that a heartbeat reports no duplicate that never existed, whatever was replayed or delayed. The
    /// proof relies on the reporter's clock and incarnation.
    pub(super) fn check_reported_duplicates(&mut self, packet: &Packet) {
        if !self.oracle.is_steady(packet.node.into()) {
            return;
        }
        let cloned = self.twins.map(|twins| twins.original);
        let mut others = packet.duplicates.iter().filter(|node| Some(node.raw()) != cloned);
        if let Some(node) = others.find(|node| !self.oracle.excuse_duplicate(packet, node.raw())) {
            let text = format!("node {} reports a clone of node {}, which has none", packet.node, node.raw());
            self.violate(Invariant::Duplicate, text);
        }
    }

    /// Checks that an agent may exit for a duplicate: it runs on a copy, or from an older state. A replay alone must
    /// never end one.
    pub(super) fn check_exit(&mut self, host: u8) {
        self.log(|| format!("machine {host}: the agent exits, because another host has its ID"));
        let machine = &mut self.machines[usize::from(host)];
        machine.counts.exits += 1;
        self.oracle.coverage.exits += 1;
        let is_copy =
            self.twins.is_some_and(|twins| twins.clone == host) || self.plan.kind == ScenarioKind::Snapshots;
        if !is_copy && !self.oracle.reused_incarnation[usize::from(host)] {
            self.violate(
                Invariant::Duplicate,
                format!("the agent of machine {host} exits, although it was first"),
            );
        }
    }

    /// Runs a [`Fault::Clone`], unless there has been one.
    pub(super) fn run_with_clone(&mut self, fault: Fault) {
        let Fault::Clone {
            nodes,
            has_memory,
            age,
            restarts,
            in_maintenance,
            is_multicast,
            shares_address,
            diverted,
            keeps_crashing,
            keeps_copy,
        } = fault
        else {
            return;
        };
        let Some(original) = members(self.resolve(nodes)).next().filter(|_| self.twins.is_none()) else {
            return;
        };
        let twins = Twins {
            original,
            clone: self.plan.total(),
            diverted: shares_address.then_some(diverted as u8),
            is_multicast,
            restarts: keeps_crashing,
        };
        if has_memory {
            self.clone_memory(twins, age);
        } else {
            self.clone_disk(twins, restarts, in_maintenance);
        }
        self.oracle.coverage.clones += 1;
        let settled_at = self.now + 3 * self.recovery_time();
        while self.now < settled_at && self.violation.is_none() {
            self.run_twins();
        }
        self.watch_twins(twins);
        let rejoins = self.oracle.coverage.incarnation_bumps;
        if !has_memory && twins.diverted.is_none() && rejoins > 1 {
            self.violate(
                Invariant::Duplicate,
                format!("the hosts have displaced each other {rejoins} times"),
            );
        }
        let gone = if keeps_copy { twins.original } else { twins.clone };
        // The hosts have then used the same incarnation, and a replay may pass for a sign of the one that is gone.
        let may_recur = !has_memory && restarts > 0 && keeps_copy && self.plan.replay_every != 0;
        self.remove_twin(twins, gone, may_recur);
    }

    /// Boots a copy of the original's disk. The original has had so many `restarts` since it was made, and
    /// the cluster may be in maintenance mode at first.
    fn clone_disk(&mut self, twins: Twins, restarts: u8, in_maintenance: bool) {
        let peer = (twins.original + 1) % self.plan.nodes;
        self.operate(peer, OperatorCommand::Maintenance(in_maintenance));
        let image = self.take_snapshot(twins.original);
        for _ in 0..restarts {
            self.kill(twins.original);
            self.start(twins.original);
            self.run_for(self.recovery_time());
        }
        self.add_twin(twins, &image);
        self.oracle.record_fork(twins.clone, 0);
        self.start(twins.clone);
        (0..20).for_each(|_| self.run_twins());
        self.operate(peer, OperatorCommand::Maintenance(false));
    }

    /// Resumes a copy of the original's memory, at once or later.
    fn clone_memory(&mut self, twins: Twins, age: u64) {
        let image = self.take_snapshot(twins.original);
        self.run_for(age);
        self.add_twin(twins, &image);
        let exempt_until = self.now + OVERLAP_DEADTIMES * nanos(self.plan.timing.deadtime);
        self.oracle.record_fork(twins.original, exempt_until);
        self.oracle.record_fork(twins.clone, exempt_until);
        self.resume_snapshot(twins.clone, image);
    }

    /// Adds a machine with the disk of `image`.
    fn add_twin(&mut self, twins: Twins, image: &Machine) {
        self.log(|| format!("{twins:?}"));
        let mut machine = self.boot(twins.original, image.list);
        machine.id = twins.clone;
        machine.incarnation = image.incarnation;
        machine.membership = image.membership;
        machine.stored = image.stored.clone();
        self.machines.push(machine);
        self.twins = Some(twins);
    }

    /// Runs for a deadtime, after which an ARP entry may change, and the clone may restart.
    fn run_twins(&mut self) {
        self.run_for(nanos(self.plan.timing.deadtime));
        let Some(twins) = &mut self.twins else { return };
        let (clone, restarts) = (twins.clone, twins.restarts);
        if let Some(diverted) = twins.diverted.as_mut().filter(|_| self.noise.clones.chance(300)) {
            *diverted ^= 1 << self.noise.clones.below(self.plan.nodes.into());
        }
        if restarts && self.noise.clones.chance(100) {
            self.kill(clone);
            self.start(clone);
        }
    }

    /// Checks that the groups stay where they are, and that the other nodes report the duplicate.
    fn watch_twins(&mut self, twins: Twins) {
        self.log(|| "the cluster must have settled".to_owned());
        let others: Vec<u8> = (0..self.plan.nodes).filter(|node| *node != twins.original).collect();
        let has_alternative = others.iter().any(|node| self.plan.witnesses >> node & 1 == 0);
        let groups = if has_alternative { usize::from(self.plan.groups) } else { 0 };
        let holders: Vec<_> = (0..groups).map(|group| self.holder(group)).collect();
        let mut unaware = others;
        for _ in 0..WATCHED_DEADTIMES {
            self.run_twins();
            unaware.retain(|node| !self.reports_duplicate(*node));
            if let Some(group) = (0..groups).find(|group| self.holder(*group) != holders[*group]) {
                return self.violate(Invariant::Duplicate, format!("group {group} moves again"));
            }
        }
        if !unaware.is_empty() {
            self.violate(Invariant::Duplicate, format!("nodes {unaware:?} report no duplicate"));
        }
    }

    /// Powers one of the two off, and checks that the other becomes an ordinary node. If the report of the duplicate
    /// `may_recur`, it only has to end once.
    fn remove_twin(&mut self, twins: Twins, gone: u8, may_recur: bool) {
        self.log(|| format!("machine {gone} is powered off"));
        self.stop_accounting(usize::from(gone));
        self.kill(gone);
        let machine = &mut self.machines[usize::from(gone)];
        machine.is_up = false;
        // Voids a pending start.
        machine.process += 1;
        machine.services = Default::default();
        self.twins = Some(Twins { diverted: None, ..twins });
        let until = self.now + REPORT_LIFETIME + 3 * self.recovery_time();
        let reporter = |world: &Self| (0..=twins.clone).find(|node| world.reports_duplicate(*node));
        let mut has_ended = false;
        while self.now < until && self.violation.is_none() {
            self.run_for(nanos(self.plan.timing.deadtime).min(until - self.now));
            has_ended |= reporter(self).is_none();
        }
        if let Some(node) = reporter(self).filter(|_| !(may_recur && has_ended)) {
            return self.violate(Invariant::Duplicate, format!("machine {node} still reports a duplicate"));
        }
        self.check_liveness();
    }

    fn reports_duplicate(&self, host: u8) -> bool {
        let machine = &self.machines[usize::from(host)];
        let mut snapshot = Snapshot::default();
        machine
            .agent
            .iter()
            .for_each(|agent| agent.node.snapshot_into(&mut snapshot, machine.clock.at(self.now)));
        snapshot.nodes.iter().any(|node| node.is_duplicated)
    }
}
