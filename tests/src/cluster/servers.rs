//! Simulated database servers: what each says about itself and about the replicas that get its data. A server says only what a real
//! one would know, and now and then less.

use std::collections::BTreeSet;

use agent_common::{NodeId, NodeSet};
use agent_core::ServicesState;
use agent_core::replication::{ClusterView, Connection, Controller, Data, PersistentState};

use super::packet::NODES;
use super::writes::History;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Down,
    Replica,
    Primary,
}

/// A connection over which a primary sends its writes, as the primary sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    /// [`Database::connects`] of the copy at the other end.
    pub(super) id: u32,
    /// The newest write of the copy at the other end.
    pub(super) newest: u32,
    /// Whether that copy is still being made.
    pub(super) is_copy: bool,
    pub(super) heard_at: u64,
}

/// The settings that say which replicas commits wait for. The server's processes read them a little later than they are written.
#[derive(Clone, Debug, Default)]
pub(super) struct Standbys {
    pub(super) written: BTreeSet<String>,
    pub(super) in_force: BTreeSet<String>,
    pub(super) read_at: u64,
}

/// A rewind, or a clone, from another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resync {
    pub(super) from: u8,
    pub(super) is_clone: bool,
    pub(super) ends_at: u64,
}

/// One machine's copy of a group's data, its server, and its executor.
#[derive(Debug, Default)]
pub(super) struct Database {
    pub(super) newest: u32,
    /// Whether the server follows another one when it starts.
    pub(super) follows: bool,
    pub(super) is_damaged: bool,
    pub(super) stored: PersistentState,
    /// How often the server has connected to a primary, and how often it has started.
    pub(super) connects: u32,
    pub(super) runs: u32,
    /// Whether the disk has lost writes that the server had confirmed. Until the primary can know that, nobody could prevent a loss.
    pub(super) has_lost: bool,
    /// The newest write before the last loss. Its confirmation may still be under way.
    pub(super) confirmed: u32,

    pub(super) role: Role,
    pub(super) is_read_only: bool,
    pub(super) upstream: Option<u8>,
    pub(super) standbys: Standbys,
    pub(super) links: [Option<Link>; NODES],
    /// The highest position that each replica has confirmed to this run of the primary.
    pub(super) acknowledged: [u32; NODES],
    /// The newest write that a recovery has made visible, whether or not a replica has it.
    pub(super) recovered: u32,
    /// The node whose name somebody's archive uses.
    pub(super) archive: Option<u8>,
    /// Until when a rewind cannot compare with this primary.
    pub(super) is_young_until: u64,
    /// When the server is prepared for a switchover.
    pub(super) prepared_at: Option<u64>,
    pub(super) resync: Option<Resync>,
    /// The newest write of a clone that is not installed yet.
    pub(super) clone: Option<u32>,

    /// `None` until the executor has looked at the server.
    pub(super) controller: Option<Controller>,
    /// What the agent last said about the group.
    pub(super) view: ClusterView,
    /// The sequence's attempt to make the server primary, and how many it has made.
    pub(super) attempt: Option<u64>,
    pub(super) attempts: u64,
    /// The state that the sequence reports once the server is there, with the number of the order.
    pub(super) pending: Option<(u32, ServicesState)>,
}

impl Database {
    /// What is left of the copy after its machine has lost its power.
    pub(super) fn without_power(self) -> Self {
        let Self { newest, follows, is_damaged, stored, has_lost, confirmed, connects, .. } = self;
        Self {
            newest,
            follows,
            is_damaged,
            stored,
            has_lost,
            confirmed,
            connects: connects + 1,
            ..Self::default()
        }
    }

    /// Whether the server could be promoted.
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

    /// Ends the server's process, with all its connections.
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
            written: self.stored.standbys.clone(),
            in_force: self.stored.standbys.clone(),
            read_at: 0,
        };
    }

    /// What a primary says about the replicas that get its data.
    pub(super) fn connections(&self, history: &History) -> Vec<Connection> {
        let connection = |(node, link): (u8, &Option<Link>)| {
            let Link { id, newest, is_copy, .. } = (*link)?;
            let depth = |write| Some(u64::from(history.depth(write)));
            let sent = depth(if is_copy { self.newest } else { history.fork(newest, self.newest) });
            Some(Connection {
                name: name(node),
                id: format!("{node} {id}"),
                is_streaming: true,
                sent,
                // An unfinished copy has all new writes on its disk, but not yet all the older ones.
                flushed: if is_copy { sent } else { depth(newest) },
                replayed: if is_copy { None } else { depth(newest) },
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
        });
        (0..).zip(&self.links).filter_map(connection).chain(archive).collect()
    }

    /// The newest write that a client is told is safe. As far as the server can tell, all replicas have it that commits wait for.
    pub(super) fn safe(&self, history: &History) -> Option<u32> {
        let connections = self.connections(history);
        let flushed = |node: &String| {
            let those = connections.iter().filter(|it| it.name == *node);
            those.filter_map(|it| it.flushed).max()
        };
        let least = self.standbys.in_force.iter().map(flushed).min().unwrap_or(Some(u64::MAX))?;
        Some(history.at(self.newest, u32::try_from(least).unwrap_or(u32::MAX)))
    }
}

/// The name of a node, as other nodes use it.
pub(super) fn name(node: u8) -> String {
    node.to_string()
}

pub(super) fn nodes(names: &BTreeSet<String>) -> NodeSet {
    names.iter().filter_map(|name| NodeId::new(name.parse().ok()?)).collect()
}
