//! Reverts data volumes and restores backups of the SQL databases, and plays the agents' watermarks and the
//! operator who resolves the conflicts.
//!
//! Reverted data must not be served, a resync must not discard what a restore left on one node only, and the
//! operator must not be needed unless data were lost.

use agent_common::{GroupId, NodeId, NodeSet, VersionedSyncSet};
use agent_core::replication::{Controller, Notice, WatermarkKind};
use agent_core::{ServicesCommand, ServicesReport, ServicesState};

use super::database_server::{Backup, Role, name};
use super::machine::{Message, PowerLoss};
use super::plan::nanos;
use super::report::Invariant;
use super::world::World;

/// The number of writes that only a diverged replica has, and of keepalives for which it confirms them.
const DIVERGING_WRITES: usize = 1000;
const DIVERGED_KEEPALIVES: usize = 100;

impl World {
    fn has_agent(&self, node: u8) -> bool {
        let machine = &self.machines[usize::from(node)];
        !machine.is_frozen && machine.agent.as_ref().is_some_and(|agent| !agent.is_paused)
    }

    /// Passes the executor's proposal to the agent of `node`, which merges those of its peers, and saves.
    pub(super) fn exchange_watermarks(&mut self, node: u8, group: usize) {
        if self.plan.engine.is_volatile || !self.plan.has_watermarks || !self.has_agent(node) {
            return;
        }
        let is_streaming = self.source(node, group).is_some();
        let is_holder = self.core_state(node).groups[group].holder.map(NodeId::raw) == Some(node);
        let database = self.database(node, group);
        let watermarks = &mut database.custody.watermarks;
        let proposal =
            database.controller.as_ref().and_then(|controller| controller.report().watermark.as_ref());
        watermarks.record(proposal, is_holder, is_streaming);
        for peer in (0..self.plan.nodes).filter(|peer| *peer != node) {
            // A replica awaits the watermark of a primary that has returned.
            let is_holder = self.database(node, group).holder() == Some(peer);
            // Watermarks travel in heartbeats, on every link.
            let is_heard = self.has_agent(peer) && self.net.has_path(peer, node, self.plan.links);
            if is_holder && self.is_linked(node, peer) || is_heard && self.noise.databases.chance(300) {
                let theirs = self.database(peer, group).custody.watermarks.newest.clone();
                self.database(node, group).custody.watermarks.merge(&theirs);
            }
        }
        let custody = &mut self.database(node, group).custody;
        if custody.saved != custody.watermarks {
            custody.saved.clone_from(&custody.watermarks);
        }
    }

    pub(super) fn take_backup(&mut self, node: u8, group: usize) {
        let is_volatile = self.plan.engine.is_volatile;
        let database = self.database(node, group);
        if !is_volatile && database.role != Role::Down {
            let (newest, follows, stored) = (database.newest, database.follows, database.stored.clone());
            database.custody.backup = Some(Backup { newest, follows, stored });
        }
    }

    /// Gives the replica on `node` many writes of its own. Only its server reconnects to the holder, since its
    /// executor would resync it.
    pub(super) fn diverge(&mut self, node: u8) {
        let Some(holder) = self.database(node, 0).holder().filter(|holder| *holder != node) else { return };
        let newest = self.database(node, 0).newest;
        self.database(node, 0).newest =
            (0..DIVERGING_WRITES).fold(newest, |parent, _| self.history.add(parent));
        self.history.has_lost_data[0] = true;
        for _ in 0..DIVERGED_KEEPALIVES {
            self.confirm(node, holder, 0, false);
            self.run_for(nanos(self.plan.timing.keepalive));
        }
    }

    /// Gives `node` a sync set of the first group that no majority has stored.
    pub(super) fn plant_sync_set(&mut self, node: u8, members: u32, is_on_disk: bool) {
        let nodes = NodeSet(members) & NodeSet::first(self.plan.nodes);
        let machine = &mut self.machines[usize::from(node)];
        if is_on_disk {
            let planted = VersionedSyncSet { nodes, version: u64::MAX >> 8, is_committed: false };
            machine.stored.sync_sets.iter_mut().take(1).for_each(|stored| *stored = planted);
        } else {
            let report =
                ServicesReport { sync_set_version: 1, in_sync_replicas: nodes, ..machine.services[0].report };
            machine.send(Message::Services { group: GroupId::FIRST, report });
            self.wake(node);
        }
    }

    /// Returns the node's backup if it is older than the acknowledged watermark that the node has saved, and
    /// every copy is intact.
    fn outdated_backup(&self, node: u8, group: usize) -> Option<Backup> {
        let mut copies = self.machines.iter().map(|machine| &machine.databases[group]);
        let custody = &self.machines[usize::from(node)].databases[group].custody;
        let watermark = &custody.saved.newest;
        let is_intact = copies.all(|copy| {
            let is_current = copy.custody.watermarks.newest.era == watermark.era;
            is_current
                && !(copy.custody.is_reverted
                    || copy.custody.is_forced
                    || copy.is_restoring
                    || copy.stored.is_ahead)
        });
        let is_acknowledged = watermark.kind == WatermarkKind::Acknowledged && watermark.unrelated.is_empty();
        let backup = custody.backup.as_ref().filter(|_| is_intact && is_acknowledged)?;
        self.history.position(backup.newest, usize::MAX).lacks(&watermark.position).then(|| backup.clone())
    }

    /// Reverts the volumes of a node that loses power, if `loss` says so. Another node must have all data.
    pub(super) fn revert_volumes(&mut self, node: u8, loss: PowerLoss) {
        for group in 0..usize::from(self.plan.groups) {
            let Some(backup) = self.outdated_backup(node, group).filter(|_| loss.is_reverted) else {
                continue;
            };
            let follows = self.source(node, group).is_some();
            if !follows {
                continue;
            }
            self.log(|| format!("node {node}: the volume of group {group} is reverted"));
            // MariaDB's state file is on the volume.
            let has_state = self.plan.engine.reuses_positions;
            let database = self.database(node, group);
            (database.newest, database.follows) = (backup.newest, backup.follows);
            if has_state {
                database.stored = backup.stored;
            }
            database.has_lost_writes = false;
            database.custody.is_reverted = true;
            self.history.has_lost_data[group] = true;
            self.oracle.coverage.reverts += 1;
        }
    }

    /// Follows the documented restore on the holder, without moving the replicas' data aside.
    pub(super) fn restore(&mut self, node: u8, group: usize) {
        let services = &self.machines[usize::from(node)].services[group];
        let is_running =
            services.command == ServicesCommand::Run && services.report.state == ServicesState::Running;
        let is_served =
            is_running && self.machines[usize::from(node)].is_open(group, self.now) && self.has_agent(node);
        let Some(backup) = self.outdated_backup(node, group).filter(|_| is_served) else { return };
        if self.database(node, group).role != Role::Primary {
            return;
        }
        self.log(|| format!("node {node}: a backup of group {group} is restored"));
        for replica in self.replicas(node).iter().map(NodeId::raw) {
            let newest = self.database(replica, group).newest;
            let is_lost =
                self.source(replica, group).is_some() && !self.history.contains(backup.newest, newest);
            let database = self.database(replica, group);
            database.custody.protected = is_lost.then_some(newest);
            if database.role == Role::Replica {
                database.stop();
            }
        }
        self.history.acknowledged[group] =
            self.history.common_ancestor(backup.newest, self.history.acknowledged[group]);
        self.history.has_lost_data[group] = true;
        self.history.is_restored[group] = true;
        self.oracle.coverage.restores += 1;
        let database = self.database(node, group);
        database.stop();
        database.newest = backup.newest;
        database.recovered = 0;
        database.runs += 1;
        database.is_restoring = true;
        database.become_primary();
    }

    /// Ends the protection of the replicas' data, if a power loss of `node` comes before any agent knows of its
    /// restore. That is like a reverted volume, where only the watermark's position is certain to survive.
    pub(super) fn interrupt_restores(&mut self, node: u8) {
        for group in 0..usize::from(self.plan.groups) {
            if self.database(node, group).is_restoring {
                self.machines
                    .iter_mut()
                    .for_each(|machine| machine.databases[group].custody.protected = None);
            }
        }
    }

    /// Checks that a resync from `from` discards nothing that only the operator may.
    pub(super) fn check_resync(&mut self, node: u8, group: usize, from: u8) {
        let source = self.database(from, group).newest;
        let custody = &mut self.machines[usize::from(node)].databases[group].custody;
        let is_abandoned = custody.watermarks.newest.abandoned.contains(&name(node));
        let acknowledged = custody.watermarks.own.as_ref().map(|own| &own.position);
        let loses_own = acknowledged.is_some_and(|own| self.history.position(source, usize::MAX).lacks(own));
        let loses_protected =
            custody.protected.take().is_some_and(|write| !self.history.contains(source, write));
        let is_damaged = self.database(node, group).is_damaged;
        if (loses_own || loses_protected) && !is_abandoned && !is_damaged {
            let text = format!("node {node} discards the only copy of acknowledged writes of group {group}");
            self.violate(Invariant::DataLoss, text);
        }
    }

    /// Resolves a conflict that the controller of `node` reports, now and then.
    pub(super) fn call_operator(&mut self, node: u8, group: usize) {
        let database = &self.machines[usize::from(node)].databases[group];
        let notice =
            database.controller.as_ref().map(Controller::report).and_then(|report| report.notice.as_ref());
        let is_ahead = notice == Some(&Notice::Ahead);
        let is_reverted = matches!(notice, Some(Notice::Reverted(_)));
        let (has_lost_data, is_chosen) =
            (self.history.has_lost_data[group], database.custody.watermarks.newest.chosen().is_some());
        if (is_ahead || is_reverted) && !has_lost_data {
            let text = format!(
                "node {node} needs an operator for group {group}, although no data were lost: {notice:?}"
            );
            return self.violate(Invariant::Liveness, text);
        }
        self.revise_choice(node, group);
        let Some(holder) = self.reachable_primary(node, group) else { return };
        let is_served = self.machines[usize::from(holder)].is_open(group, self.now) && self.has_agent(holder);
        if !is_ahead || is_chosen || !is_served || !self.has_agent(node) || !self.noise.operator.chance(50) {
            return;
        }
        let chosen = if self.noise.operator.chance(500) { node } else { holder };
        if self.database(holder, group).custody.watermarks.newest.chosen().is_none() {
            self.choose_copy(holder, chosen, group);
        }
    }

    /// Chooses another copy, if the chosen one on `node` is damaged and so will never serve.
    fn revise_choice(&mut self, node: u8, group: usize) {
        let database = self.database(node, group);
        let is_stuck =
            database.is_damaged && database.custody.watermarks.newest.chosen() == Some(&name(node));
        if !is_stuck || !self.has_agent(node) || !self.noise.operator.chance(50) {
            return;
        }
        let is_intact = |other: &u8| !self.machines[usize::from(*other)].databases[group].is_damaged;
        let Some(chosen) = self.replicas(node).iter().map(NodeId::raw).find(is_intact) else { return };
        self.database(node, group).custody.is_forced = false;
        self.choose_copy(node, chosen, group);
    }

    /// Runs `xbeat resync` on `node`.
    fn choose_copy(&mut self, node: u8, chosen: u8, group: usize) {
        self.log(|| format!("the operator chooses the data of node {chosen} for group {group}"));
        let others = self.replicas(chosen).iter().map(|other| name(other.raw())).collect();
        let custody = &mut self.database(node, group).custody;
        custody.watermarks.choose(&name(chosen), others);
        custody.saved.clone_from(&custody.watermarks);
        self.database(chosen, group).custody.is_forced = chosen != node;
        self.oracle.coverage.choices += 1;
    }
}
