//! Models a database server, its replication connections and its executor's state. A server reports only what
//! a real one would know, and sometimes less.

use std::collections::BTreeSet;

use agent_common::{NodeId, NodeSet};
use agent_core::ServicesState;
use agent_core::replication::{
    Capabilities, ClusterView, Connection, Controller, Data, PersistentState, Watermarks,
};

use super::packet::NODES;
use super::write_history::History;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Down,
    Replica,
    Primary,
}

/// A replication connection, as the primary sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    /// [`Database::connects`] of the replica.
    pub(super) id: u32,
    /// The replica's newest write.
    pub(super) newest: u32,
    /// Whether the replica is an unfinished clone.
    pub(super) is_clone: bool,
    pub(super) last_seen_at: u64,
    /// The primary's position at `last_seen_at`. A diverged replica may report more, but confirms no later write.
    pub(super) seen_position: u32,
}

/// The setting that lists the synchronous standbys. It takes effect a little after it is written.
#[derive(Clone, Debug, Default)]
pub(super) struct Standbys {
    pub(super) configured: BTreeSet<String>,
    pub(super) effective: BTreeSet<String>,
    pub(super) reload_at: u64,
}

/// A rewind, or a clone, from another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resync {
    pub(super) from: u8,
    pub(super) is_clone: bool,
    pub(super) ends_at: u64,
}

/// A copy of the data volume.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub(super) newest: u32,
    pub(super) follows: bool,
    pub(super) stored: PersistentState,
}

/// The part of a [`Database`] that concerns restores and reverted volumes. It survives a power loss.
#[derive(Clone, Debug, Default)]
pub(super) struct Custody {
    pub(super) backup: Option<Backup>,
    /// The agent's watermarks, and those on its disk.
    pub(super) watermarks: Watermarks,
    pub(super) saved: Watermarks,
    /// Set from a revert until the data have every acknowledged write again.
    pub(super) is_reverted: bool,
    /// Set if the operator wants these data served, although they lack acknowledged writes.
    pub(super) is_forced: bool,
    /// A write that only an operator may discard from these data.
    pub(super) protected: Option<u32>,
}

/// The part of a [`Database`] that only an in-memory server has.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Memory {
    /// The newest write in the snapshot on disk, and the snapshot's time in seconds.
    pub(super) snapshot: (u32, u64),
    pub(super) started_at: u64,
    /// Set once this run has received from a primary.
    pub(super) has_followed: bool,
    /// Set from a start until the server follows or is promoted.
    pub(super) is_restarted: bool,
}

/// One machine's copy of a group's data, its server, and its executor.
#[derive(Clone, Debug, Default)]
pub(super) struct Database {
    pub(super) newest: u32,
    /// Whether the server starts as a replica.
    pub(super) follows: bool,
    pub(super) is_damaged: bool,
    pub(super) stored: PersistentState,
    /// Number of times that the server has connected to a primary.
    pub(super) connects: u32,
    /// Number of times that the server has started.
    pub(super) runs: u32,
    /// Whether the disk has lost writes that the server had confirmed. Data loss cannot be prevented until
    /// the primary learns of it.
    pub(super) has_lost_writes: bool,
    /// The newest write before the last loss. Its confirmation may still be in flight.
    pub(super) confirmed: u32,
    pub(super) custody: Custody,
    pub(super) memory: Memory,

    /// Set while an operator restores a backup here, in maintenance mode.
    pub(super) is_restoring: bool,
    pub(super) role: Role,
    pub(super) is_read_only: bool,
    pub(super) upstream: Option<u8>,
    pub(super) standbys: Standbys,
    pub(super) links: [Option<Link>; NODES],
    /// The highest position that each replica has confirmed to this run of the primary.
    pub(super) acknowledged: [u32; NODES],
    /// The newest write that crash recovery has made visible, whether or not a replica has it.
    pub(super) recovered: u32,
    /// The node whose name a WAL archiver uses.
    pub(super) archive: Option<u8>,
    /// When the first checkpoint after the promotion completes. A rewind from this primary needs it.
    pub(super) checkpoint_at: u64,
    /// When the server is prepared for a switchover.
    pub(super) prepared_at: Option<u64>,
    pub(super) resync: Option<Resync>,
    /// The newest write of a clone that is not installed yet.
    pub(super) clone: Option<u32>,

    /// `None` until the executor has observed the server.
    pub(super) controller: Option<Controller>,
    /// The agent's latest view of the group.
    pub(super) view: ClusterView,
    /// The service sequence's current attempt to make the server primary.
    pub(super) attempt: Option<u64>,
    /// Number of attempts so far.
    pub(super) attempts: u64,
    /// The sequence number of the pending command, and the state to report once the server has executed it.
    pub(super) pending: Option<(u32, ServicesState)>,
}

impl Database {
    /// Returns the state that survives a power loss.
    pub(super) fn after_power_loss(self, engine: Capabilities) -> Self {
        let Self {
            newest,
            follows,
            is_damaged,
            stored,
            has_lost_writes,
            confirmed,
            connects,
            runs,
            custody,
            memory,
            ..
        } = self;
        Self {
            newest: if engine.is_volatile { memory.snapshot.0 } else { newest },
            runs,
            custody: Custody { watermarks: custody.saved.clone(), ..custody },
            memory,
            follows,
            is_damaged,
            stored,
            has_lost_writes,
            confirmed,
            connects: connects + 1,
            ..Self::default()
        }
    }

    /// Returns whether the server could be promoted.
    pub(super) const fn may_serve(&self) -> bool {
        !self.is_damaged && self.resync.is_none()
    }

    pub(super) const fn data(&self) -> Data {
        match (self.is_damaged, self.follows) {
            (true, _) => Data::Damaged,
            (false, true) => Data::Replica,
            (false, false) => Data::Primary,
        }
    }

    pub(super) fn holder(&self) -> Option<u8> {
        self.view.holder.as_ref()?.parse().ok()
    }

    /// Stops the server, which closes all its connections.
    pub(super) fn stop(&mut self) {
        self.role = Role::Down;
        self.is_read_only = false;
        self.links = [None; NODES];
        self.archive = None;
        self.prepared_at = None;
        self.connects += 1;
    }

    /// Makes the server a primary that has just loaded its settings.
    pub(super) fn become_primary(&mut self) {
        self.role = Role::Primary;
        self.follows = false;
        self.upstream = None;
        self.acknowledged = [0; NODES];
        self.standbys = Standbys {
            configured: self.stored.standbys.clone(),
            effective: self.stored.standbys.clone(),
            reload_at: 0,
        };
    }

    /// Returns the replication connections, as the primary reports them.
    pub(super) fn connections(&self, history: &History) -> Vec<Connection> {
        let connection = |(node, link): (u8, &Option<Link>)| {
            let Link { id, newest, is_clone, .. } = (*link)?;
            let depth = |write| Some(u64::from(history.depth(write)));
            let sent =
                depth(if is_clone { self.newest } else { history.common_ancestor(newest, self.newest) });
            Some(Connection {
                name: name(node),
                id: format!("{node} {id}"),
                is_streaming: true,
                sent,
                // An unfinished clone has all new writes on disk, but not yet all older ones.
                flushed: if is_clone { sent } else { depth(newest) },
                replayed: if is_clone { None } else { depth(newest) },
                lag: None,
            })
        };
        let newest = Some(u64::from(history.depth(self.newest)));
        let archive = self.archive.map(|node| Connection {
            name: name(node),
            id: "archive".to_owned(),
            is_streaming: true,
            sent: newest,
            flushed: newest,
            replayed: None,
            lag: None,
        });
        (0..).zip(&self.links).filter_map(connection).chain(archive).collect()
    }

    /// Returns the newest write that can be acknowledged, because all synchronous standbys have reported it
    /// as flushed.
    pub(super) fn newest_durable(&self, history: &History) -> Option<u32> {
        let connections = self.connections(history);
        let flushed = |node: &String| {
            let link = (0..).zip(&self.links).find(|(id, _)| name(*id) == *node).and_then(|(_, link)| *link);
            let confirmed = |connection: &Connection| match link.filter(|_| !connection.is_archive()) {
                Some(link) => connection.flushed.min(Some(link.seen_position.into())),
                None => connection.flushed,
            };
            connections.iter().filter(|connection| connection.name == *node).filter_map(confirmed).max()
        };
        let min = self.standbys.effective.iter().map(flushed).min().unwrap_or(Some(u64::MAX))?;
        Some(history.ancestor(self.newest, u32::try_from(min).unwrap_or(u32::MAX)))
    }
}

/// Returns the name of a node.
pub(super) fn name(node: u8) -> String {
    node.to_string()
}

pub(super) fn nodes(names: &BTreeSet<String>) -> NodeSet {
    names.iter().filter_map(|name| NodeId::new(name.parse().ok()?)).collect()
}
