//! Models an in-memory server, such as Redis. It restarts from its last snapshot, and copies whatever its
//! primary has.
//!
//! A failover may lose writes, but a restarted server must not be promoted while a running replica has more of
//! the same history: that replica would copy the old snapshot.

use std::collections::BTreeMap;

use agent_common::NodeId;
use agent_core::replication::{Dataset, Peer};

use super::database_server::{Role, name};
use super::plan::MS;
use super::report::Invariant;
use super::world::World;

const SECOND: u64 = 1000 * MS;

impl World {
    pub(super) const fn seconds(&self) -> u64 {
        self.now / SECOND
    }

    /// Saves a snapshot, now and then.
    pub(super) fn save_snapshot(&mut self, node: u8, group: usize) {
        let (is_due, seconds) = (self.noise.databases.chance(20), self.seconds());
        let database = self.database(node, group);
        if is_due && database.role != Role::Down {
            database.memory.snapshot = (database.newest, seconds);
        }
    }

    /// Loads the snapshot, as the server does at its start.
    pub(super) fn load_snapshot(&mut self, node: u8, group: usize) {
        let now = self.now;
        let database = self.database(node, group);
        database.newest = database.memory.snapshot.0;
        database.memory.started_at = now;
        database.memory.has_followed = false;
        database.memory.is_restarted = true;
    }

    pub(super) fn dataset(&self, node: u8, group: usize) -> Dataset {
        let database = &self.machines[usize::from(node)].databases[group];
        let mut ids = self.history.timeline_ends(database.newest).map(|end| end.timeline.to_string());
        Dataset {
            id: ids.next().unwrap_or_default(),
            previous_id: ids.next().unwrap_or_default(),
            offset: u64::from(self.history.depth(database.newest)),
            has_keys: self.history.depth(database.newest) > 0,
            is_from_log: false,
            uptime: (self.now - database.memory.started_at) / SECOND,
            has_followed: database.memory.has_followed,
            saved_at: Some(database.memory.snapshot.1),
        }
    }

    fn answers(&self, peer: u8, node: u8, group: usize) -> bool {
        let machine = &self.machines[usize::from(peer)];
        machine.is_up
            && !machine.is_frozen
            && machine.databases[group].role != Role::Down
            && self.is_linked(node, peer)
    }

    pub(super) fn observe_peers(&self, node: u8, group: usize, peers: Vec<String>) -> BTreeMap<String, Peer> {
        let peers = peers.into_iter().map(|peer| {
            let answering = peer.parse().ok().filter(|peer| self.answers(*peer, node, group));
            let state = answering.map_or(Peer::Unreachable, |peer| Peer::Answers {
                dataset: self.dataset(peer, group),
                is_member: self.machines[usize::from(peer)].databases[group].role == Role::Replica,
            });
            (peer, state)
        });
        peers.collect()
    }

    /// Checks the decision to promote a server, if it has restarted.
    pub(super) fn check_restart(&mut self, node: u8, group: usize) {
        if !std::mem::take(&mut self.database(node, group).memory.is_restarted) {
            return;
        }
        self.oracle.coverage.restarts_promoted += 1;
        let own = &self.machines[usize::from(node)].databases[group];
        let timeline = |write: u32| self.history.writes[write as usize].timeline;
        let newer = self.replicas(node).iter().map(NodeId::raw).find(|peer| {
            let theirs = &self.machines[usize::from(*peer)].databases[group];
            let continues = timeline(theirs.newest) == timeline(own.newest)
                && self.history.depth(theirs.newest) > self.history.depth(own.newest);
            continues && self.answers(*peer, node, group) && !own.view.dead.contains(&name(*peer))
        });
        if let Some(peer) = newer {
            let text =
                format!("node {node} serves an old snapshot of group {group}, although node {peer} has more");
            self.violate(Invariant::DataLoss, text);
        }
    }
}
