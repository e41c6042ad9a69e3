//! Simulates the flow of writes from clients to primaries and replicas, and checks that no acknowledged write
//! is lost.
//!
//! Two invariants must hold: a promoted replica has every write that was acknowledged or read, and no two
//! primaries begin the same timeline.

use agent_common::{NodeId, NodeSet};
use agent_core::ServicesState;
use agent_core::replication::SyncSet;

use super::database_server::{Database, Link, Role, name};
use super::event_queue::SimEvent;
use super::machine::PowerLoss;
use super::plan::{MS, US, nanos};
use super::report::Invariant;
use super::world::World;

/// Maximum replication delay.
const DELAY_MAX: u64 = 200 * MS;

impl World {
    /// Returns the other nodes that have a database.
    pub(super) fn replicas(&self, node: u8) -> NodeSet {
        let others = NodeId::all().take(usize::from(self.plan.nodes)).filter(|other| other.raw() != node);
        others.filter(|other| self.plan.witnesses >> other.raw() & 1 == 0).collect()
    }

    pub(super) fn database(&mut self, node: u8, group: usize) -> &mut Database {
        &mut self.machines[usize::from(node)].databases[group]
    }

    /// Returns the node whose primary the server of `node` can connect to, which is the holder of the group.
    pub(super) fn reachable_primary(&self, node: u8, group: usize) -> Option<u8> {
        let holder = self.machines[usize::from(node)].databases[group].holder()?;
        let machine = &self.machines[usize::from(holder)];
        let is_running =
            machine.is_up && !machine.is_frozen && machine.databases[group].role == Role::Primary;
        (holder != node && is_running && self.is_linked(node, holder)).then_some(holder)
    }

    /// Returns whether two nodes can replicate, over the first link or a dedicated network.
    pub(super) fn is_linked(&self, one: u8, other: u8) -> bool {
        self.plan.has_data_network || !self.net.is_cut(one, other) && !self.net.is_cut(other, one)
    }

    /// Returns whether the server of `node` streams from that of `primary`.
    pub(super) fn is_streaming(&self, node: u8, primary: u8, group: usize) -> bool {
        let machine = &self.machines[usize::from(node)];
        let is_running =
            machine.is_up && !machine.is_frozen && machine.databases[group].role == Role::Replica;
        is_running
            && machine.databases[group].upstream == Some(primary)
            && self.reachable_primary(node, group) == Some(primary)
    }

    /// Returns the primary whose writes the server of `node` receives. It has none for a replica with another
    /// history, unless that resyncs itself.
    pub(super) fn source(&self, node: u8, group: usize) -> Option<u8> {
        let newest = |node: u8| self.machines[usize::from(node)].databases[group].newest;
        let primary =
            self.reachable_primary(node, group).filter(|primary| self.is_streaming(node, *primary, group));
        let has_synced = !self.machines[usize::from(node)].databases[group].memory.is_restarted;
        primary.filter(|primary| has_synced && self.history.contains(newest(*primary), newest(node)))
    }

    /// Returns whether a copy may be served although it lacks an acknowledged write, which is then lost.
    pub(super) fn accept_loss(&mut self, node: u8, group: usize, is_promotion: bool) -> bool {
        let database = self.database(node, group);
        let newest = database.newest;
        let is_excused = database.custody.is_forced || is_promotion && database.has_lost_writes;
        if !is_excused && !self.plan.engine.is_volatile {
            return false;
        }
        self.history.acknowledged[group] =
            self.history.common_ancestor(newest, self.history.acknowledged[group]);
        self.history.has_lost_data[group] = true;
        self.oracle.coverage.lost_rows += 1;
        true
    }

    pub(super) fn write(&mut self, node: u8, group: usize) {
        let newest = self.database(node, group).newest;
        let is_served = self.machines[usize::from(node)].is_open(group, self.now);
        let acknowledged_write = self.history.acknowledged[group];
        let is_served = is_served && !self.database(node, group).is_read_only;
        if is_served
            && !self.history.contains(newest, acknowledged_write)
            && !self.accept_loss(node, group, false)
        {
            let text = format!(
                "node {node} serves group {group} without the acknowledged write {acknowledged_write}"
            );
            return self.violate(Invariant::DataLoss, text);
        }
        if is_served {
            let forced = std::mem::take(&mut self.database(node, group).custody.is_forced);
            self.machines
                .iter_mut()
                .for_each(|machine| machine.databases[group].custody.is_forced &= !forced);
        }
        // Clients read what crash recovery has made visible, as soon as the executor admits them.
        let is_admitted =
            self.machines[usize::from(node)].services[group].report.state == ServicesState::Running;
        let recovered = self.database(node, group).recovered;
        if is_served && is_admitted && self.history.depth(recovered) > self.history.depth(acknowledged_write)
        {
            self.history.acknowledged[group] = recovered;
            self.exempt_late_losses(node, group);
        }
        // A local program can write even while the gate is closed.
        if !self.database(node, group).is_read_only && (is_served || self.noise.databases.chance(100)) {
            self.database(node, group).newest = self.history.add(newest);
        }
    }

    pub(super) fn send_writes(&mut self, node: u8, group: usize) {
        let newest = self.database(node, group).newest;
        for to in self.replicas(node).iter().map(NodeId::raw) {
            if self.is_streaming(to, node, group) {
                self.schedule_replication(SimEvent::Writes { to, from: node, group, newest });
            }
        }
    }

    /// Starts or stops a WAL archiver that connects to the primary under the name of another
    /// node. It changes only at an observation, because one that came and went in between could not be
    /// detected.
    pub(super) fn archive(&mut self, node: u8, group: usize) {
        let (until, name) = self.windows.archiver[group];
        let is_replica = self.replicas(node).iter().any(|replica| replica.raw() == name);
        let wanted = (self.now < until && is_replica).then_some(name);
        let archive = &mut self.database(node, group).archive;
        *archive = wanted.filter(|name| archive.is_none_or(|known| known == *name));
        // The archiver's first confirmations arrive before it can be detected.
        if let Some(replica) = *archive {
            self.database(replica, group).has_lost_writes = true;
            self.history.has_lost_data[group] = true;
        }
    }

    pub(super) fn schedule_replication(&mut self, event: SimEvent) {
        let longest = nanos(self.plan.timing.keepalive).min(DELAY_MAX);
        let delay = 10 * US + self.noise.databases.below(longest);
        self.queue.schedule(self.now + delay, event);
    }

    /// Delivers the primary's writes to a replica.
    pub(super) fn receive_writes(&mut self, to: u8, from: u8, group: usize, newest: u32) {
        if !self.is_streaming(to, from, group) {
            return;
        }
        let old = self.database(to, group).newest;
        if self.plan.engine.resyncs_itself {
            // A replica copies all data when it cannot continue.
            let is_continued = self.history.contains(newest, old) || self.source(to, group).is_some();
            let database = self.database(to, group);
            (database.memory.has_followed, database.memory.is_restarted) = (true, false);
            database.newest = if is_continued { old } else { newest };
        }
        if self.history.contains(newest, old) {
            // A lagging replica catches up in steps.
            let depth = (self.history.depth(old) + self.history.depth(newest)).div_ceil(2);
            self.database(to, group).newest = self.history.ancestor(newest, depth);
        }
        let is_complete = self.history.contains(
            self.machines[usize::from(to)].databases[group].newest,
            self.history.acknowledged[group],
        );
        let database = &mut self.machines[usize::from(to)].databases[group];
        database.custody.is_reverted &= !is_complete;
        // The watermark trails the writes. A reverted replica that has reached it is like one that has just lost the rest.
        database.has_lost_writes |= database.custody.is_reverted
            && !self
                .history
                .position(database.newest, usize::MAX)
                .lacks(&database.custody.watermarks.newest.position);
        self.confirm(to, from, group, false);
    }

    /// Sends the primary a confirmation of the newest write of `node`.
    pub(super) fn confirm(&mut self, node: u8, primary: u8, group: usize, is_clone: bool) {
        let Database { newest, connects, .. } = *self.database(node, group);
        let link = Link { id: connects, newest, is_clone, last_seen_at: 0, seen_position: 0 };
        self.schedule_replication(SimEvent::Confirmation { to: primary, from: node, group, link });
    }

    /// Delivers a replica's confirmation to the primary.
    pub(super) fn receive_confirmation(&mut self, to: u8, from: u8, group: usize, link: Link) {
        let Database { connects, custody, .. } = &self.machines[usize::from(from)].databases[group];
        // A restore or a revert takes longer than any confirmation.
        let is_outdated = link.id < *connects && (custody.is_reverted || self.history.is_restored[group]);
        let machine = &mut self.machines[usize::from(to)];
        if is_outdated || !machine.is_up || machine.databases[group].role != Role::Primary {
            return;
        }
        let seen_position = self.history.depth(machine.databases[group].newest);
        let known = &mut machine.databases[group].links[usize::from(from)];
        let depth = |link: &Link| (link.id, self.history.depth(link.newest));
        // Confirmations may be reordered, so keep the newer one.
        let newest = known.filter(|known| depth(known) > depth(&link)).unwrap_or(link);
        *known = Some(Link { last_seen_at: self.now, seen_position, ..newest });
        let acknowledged = &mut machine.databases[group].acknowledged[usize::from(from)];
        *acknowledged = self.history.depth(link.newest).max(*acknowledged);
        self.acknowledge_writes(to, group);
    }

    /// Acknowledges the durable writes to clients, which is possible only while the gate is open.
    pub(super) fn acknowledge_writes(&mut self, node: u8, group: usize) {
        let now = self.now;
        let machine = &mut self.machines[usize::from(node)];
        let is_open = machine.is_open(group, now);
        let database = &mut machine.databases[group];
        if database.standbys.reload_at <= now {
            database.standbys.effective = database.standbys.configured.clone();
        }
        let Some(durable) = database.newest_durable(&self.history).filter(|_| is_open) else { return };
        let is_alone = database.standbys.effective.is_empty();
        if self.history.depth(durable) > self.history.depth(self.history.acknowledged[group]) {
            self.history.acknowledged[group] = durable;
            self.exempt_late_losses(node, group);
            self.oracle.coverage.acknowledged += 1;
            self.oracle.coverage.acknowledged_unreplicated += u64::from(is_alone);
        }
    }

    /// Marks the replicas that lost a just acknowledged write while their confirmation was in flight.
    pub(super) fn exempt_late_losses(&mut self, primary: u8, group: usize) {
        let acknowledged_write = self.history.acknowledged[group];
        let links = self.database(primary, group).links;
        for replica in self.replicas(primary).iter().map(NodeId::raw) {
            let Database { newest, confirmed, connects, .. } = *self.database(replica, group);
            let is_old = links[usize::from(replica)].is_some_and(|link| link.id < connects);
            let has_lost = self.history.contains(confirmed, acknowledged_write)
                && !self.history.contains(newest, acknowledged_write);
            self.database(replica, group).has_lost_writes |= is_old && has_lost;
        }
    }

    /// Checks that each node in the sync set has every acknowledged write.
    ///
    /// A replica that has just lost writes is exempt, since its promotion cannot be prevented. The exemption
    /// ends when the primary has received the replica's position, and the resulting sync set is committed.
    pub(super) fn check_sync_set(&mut self, node: u8, group: usize, sync_set: &SyncSet) {
        if self.plan.engine.is_volatile {
            return;
        }
        let acknowledged_write = self.history.acknowledged[group];
        let is_served = self.machines[usize::from(node)].is_open(group, self.now);
        let Database { view, links, archive, .. } = self.database(node, group);
        let (links, archive) = (*links, *archive);
        let is_in_force = [0, view.committed].contains(&sync_set.version);
        for replica in self.replicas(node).iter().map(NodeId::raw) {
            let lacks = |newest| !self.history.contains(newest, acknowledged_write);
            let is_known = is_served && links[usize::from(replica)].is_some_and(|link| lacks(link.newest));
            let is_missing = lacks(self.machines[usize::from(replica)].databases[group].newest);
            // Until the primary has dropped a reverted replica, the watermark keeps it from being promoted.
            let is_reverted = self.machines[usize::from(replica)].databases[group].custody.is_reverted;
            if is_missing && is_known && !is_reverted && sync_set.includes(&name(replica)) {
                let text = format!(
                    "node {replica} may take over group {group}, although it has reported to node {node} that it lacks the acknowledged write {acknowledged_write}"
                );
                self.violate(Invariant::DataLoss, text);
            }
            let is_excluded = is_in_force && !sync_set.includes(&name(replica));
            // Until the sync set is committed, an archiver can confirm more writes at any moment.
            let may_lack = is_missing || archive == Some(replica);
            self.database(replica, group).has_lost_writes &=
                may_lack && !is_excluded && !(is_known && is_in_force);
        }
    }

    /// Simulates the effect of a power loss on the replicas of `node`: they may lose confirmed writes, or
    /// their data may be damaged.
    pub(super) fn lose_writes(&mut self, node: u8, loss: PowerLoss) {
        for group in 0..usize::from(self.plan.groups) {
            // Damage only streaming replicas, because the only copy could not be restored.
            let follows = self
                .reachable_primary(node, group)
                .is_some_and(|primary| self.is_streaming(node, primary, group));
            if self.plan.engine.is_volatile || !follows || loss.lost_writes == 0 && !loss.is_damaged {
                continue;
            }
            let (confirmed, acknowledged_write) =
                (self.database(node, group).newest, self.history.acknowledged[group]);
            let depth = self.history.depth(confirmed).saturating_sub(loss.lost_writes.into());
            let newest = self.history.ancestor(confirmed, depth);
            let has_lost = !self.history.contains(newest, acknowledged_write);
            let database = self.database(node, group);
            database.newest = newest;
            database.confirmed = confirmed;
            database.has_lost_writes |= has_lost;
            database.is_damaged |= loss.is_damaged;
            self.history.has_lost_data[group] = true;
            self.oracle.coverage.lost_writes += u64::from(has_lost);
        }
    }
}
