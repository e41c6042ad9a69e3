//! Tracks the replicas of a primary, and derives the sync set and the synchronous standbys.
//!
//! Only nodes in the sync set that a majority has stored can be elected. So no acknowledged commit is lost if two rules hold:
//!
//! - Commits stop waiting for a replica only after a sync set without it is committed.
//! - A replica joins the sync set only after commits wait for it, and it has all that was written until then.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::desired::DesiredState;
use super::observation::{Connection, PrimaryState};
use super::state::{PersistentState, SyncSet};
use crate::base::Instant;

/// Grace period for a replica that has disconnected, while its node is alive.
pub(super) const GRACE: Duration = Duration::from_secs(1);
/// Grace period for a replica that is connected and lagging, but confirms nothing.
const NO_PROGRESS_GRACE: Duration = Duration::from_secs(3);
/// Maximum lag at which a replica becomes synchronous. Commits stall for about as long when it does.
const SYNC_LAG_MAX: Duration = Duration::from_millis(500);
/// Time after which all processes of a server have read new settings, unless they are busy.
const SETTINGS_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Replicas {
    replicas: BTreeMap<String, Replica>,
    connections: Vec<Connection>,
    /// Dead nodes, with the connections that they had when they died. The server keeps listing those for a
    /// while.
    dead: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug, Default)]
struct Replica {
    connection: Option<String>,
    /// `None` while it is connected.
    lost_at: Option<Instant>,
    /// The time since which the active settings list it as a synchronous standby. [`Instant::ZERO`] once
    /// every commit waits for it.
    standby_since: Option<Instant>,
    lag: Lag,
    /// The primary's position at a time when commits waited for the replica. It is in sync once it gets there.
    goal: Option<u64>,
    is_in_sync: bool,
}

/// Measures lag in time, which is comparable between engines: how long a replica takes to reach a position of the primary.
#[derive(Clone, Copy, Debug, Default)]
struct Lag {
    /// A position that the replica has not reached, and when the primary had it.
    target: Option<(u64, Instant)>,
    /// Set once the target has been found unreached at a later observation.
    is_overdue: bool,
    /// The replica's position, and when it last changed.
    advanced: (u64, Instant),
    is_close: bool,
}

impl Lag {
    fn update(&mut self, position: u64, primary: u64, now: Instant) {
        if position != self.advanced.0 {
            self.advanced = (position, now);
        }
        match self.target {
            Some((target, _)) if position < target => self.is_overdue = true,
            reached => {
                let was_quick =
                    reached.is_some_and(|(_, since)| !self.is_overdue || now <= since.after(SYNC_LAG_MAX));
                self.is_close |= was_quick || position >= primary;
                self.target = (position < primary).then_some((primary, now));
                self.is_overdue = false;
            }
        }
    }

    fn is_lagging(&self, now: Instant) -> bool {
        self.target.is_some_and(|(_, since)| now >= since.after(GRACE))
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.target
            .is_some_and(|(_, since)| now >= since.max(self.advanced.1).after(NO_PROGRESS_GRACE))
    }
}

/// One observation of a replica.
#[derive(Clone, Copy, Debug)]
struct Sample<'a> {
    connection: Option<&'a Connection>,
    primary_position: u64,
    is_synchronous: bool,
    /// Set if every commit waits for this replica, and not for a client of the same name.
    is_standby: bool,
    is_primary_slow: bool,
}

impl Replica {
    fn update(&mut self, sample: Sample<'_>, now: Instant) {
        let id = sample.connection.map(|connection| connection.id.clone());
        let is_new = id.is_some() && id != self.connection;
        self.connection = id;
        if is_new {
            self.lag = Lag::default();
        }
        // A replica that has crashed may have lost what it had confirmed.
        if sample.is_synchronous && (is_new || !sample.is_standby) {
            self.leave_sync_set();
        }
        let Some(position) = sample.connection.and_then(Connection::position) else {
            let lost_at = *self.lost_at.get_or_insert(now);
            self.lag = Lag::default();
            self.goal = None;
            self.is_in_sync &= now < lost_at.after(GRACE);
            return;
        };
        self.lost_at = None;
        self.lag.update(position, sample.primary_position, now);
        if sample.is_primary_slow {
            self.lag.advanced.1 = now;
        }
        if self.lag.is_stalled(now) {
            self.lag.is_close = false;
            self.leave_sync_set();
        } else if sample.is_standby || !sample.is_synchronous {
            let goal = *self.goal.get_or_insert(sample.primary_position);
            if position >= goal {
                self.goal = None;
                self.is_in_sync = true;
            }
        }
    }

    const fn leave_sync_set(&mut self) {
        self.goal = None;
        self.is_in_sync = false;
    }

    fn update_standby(&mut self, is_in_force: bool, reads_settings: bool, now: Instant) {
        self.standby_since = is_in_force.then(|| self.standby_since.unwrap_or(now));
        let is_read = self
            .standby_since
            .is_some_and(|since| reads_settings && now >= since.after(SETTINGS_DELAY));
        if is_read {
            self.standby_since = Some(Instant::ZERO);
        }
    }
}

impl Replicas {
    /// Continues from the stored state. With `has_grace`, replicas get a moment to connect.
    pub(super) fn new(state: &PersistentState, desired: &DesiredState, has_grace: bool) -> Self {
        let replicas = desired.peers.iter().map(|node| {
            let is_in_sync = state.sync_set.includes(node);
            // The server may not have read the setting yet that names a standby outside of the sync set.
            let is_standby = is_in_sync && state.standbys.contains(node);
            let replica = Replica {
                lost_at: (!has_grace).then_some(Instant::ZERO),
                standby_since: is_standby.then_some(Instant::ZERO),
                is_in_sync,
                ..Replica::default()
            };
            (node.clone(), replica)
        });
        Self {
            replicas: replicas.collect(),
            connections: Vec::new(),
            dead: BTreeMap::new(),
        }
    }

    /// Records the primary's connections, except those of nodes that have died since they were made.
    pub(super) fn observe(&mut self, connections: &[Connection], desired: &DesiredState) {
        self.replicas.retain(|node, _| desired.peers.contains(node));
        self.dead.retain(|node, _| desired.is_dead(node));
        for node in &desired.peers {
            let replica = self.replicas.entry(node.clone()).or_default();
            if desired.is_dead(node) && !self.dead.contains_key(node) {
                replica.lost_at = Some(Instant::ZERO);
                let stale = connections.iter().filter(|connection| connection.is_named(node));
                self.dead.insert(
                    node.clone(),
                    stale.map(|connection| connection.id.clone()).collect(),
                );
            }
        }
        self.connections = connections
            .iter()
            .filter(|connection| !self.is_stale(connection))
            .cloned()
            .collect();
    }

    pub(super) fn is_stale(&self, connection: &Connection) -> bool {
        self.dead
            .iter()
            .any(|(node, ids)| connection.is_named(node) && ids.contains(&connection.id))
    }

    /// Updates the sync set and the standbys in `state`, after [`Self::observe`].
    pub(super) fn evaluate(
        &mut self,
        primary: &PrimaryState,
        is_primary_slow: bool,
        desired: &DesiredState,
        state: &mut PersistentState,
        now: Instant,
    ) {
        for (node, replica) in &mut self.replicas {
            let is_in_force = primary.standbys.contains(node) && state.standbys.contains(node);
            replica.update_standby(is_in_force, primary.reads_settings, now);
            let sample = Sample {
                connection: best_connection(&self.connections, node),
                primary_position: primary.position,
                is_synchronous: desired.is_synchronous,
                is_standby: replica.standby_since == Some(Instant::ZERO)
                    && !is_impersonated(&self.connections, node),
                is_primary_slow,
            };
            replica.update(sample, now);
        }
        // A replica that lags stays in the sync set only if all do.
        let mut nodes = self.names(|replica| replica.is_in_sync && !replica.lag.is_lagging(now));
        if nodes.is_empty() {
            nodes = self.names(|replica| replica.is_in_sync);
        }
        self.publish(nodes, desired, state);
        self.update_standbys(desired, state);
    }

    /// Replaces [`Self::evaluate`] for a primary that cannot be queried. Its commits must not wait for a dead node.
    pub(super) fn drop_dead(&mut self, desired: &DesiredState, state: &mut PersistentState) {
        for (node, replica) in &mut self.replicas {
            if desired.is_dead(node) {
                replica.lag = Lag::default();
                replica.leave_sync_set();
            }
        }
        self.publish(self.names(|replica| replica.is_in_sync), desired, state);
        self.update_standbys(desired, state);
    }

    fn update_standbys(&self, desired: &DesiredState, state: &mut PersistentState) {
        let SyncSet { version, nodes } = &state.sync_set;
        let is_committed = *version > 0 && desired.committed() == *version;
        state
            .standbys
            .retain(|node| desired.peers.contains(node) && (!is_committed || nodes.contains(node)));
        state.standbys.extend(self.names(|replica| replica.lag.is_close));
        if !desired.is_synchronous {
            state.standbys.clear();
        }
    }

    /// Sets the sync set of a primary that has stopped writing. Returns whether a node has left it.
    pub(super) fn conclude(
        &mut self,
        complete: &BTreeSet<String>,
        desired: &DesiredState,
        state: &mut PersistentState,
    ) -> bool {
        let before = self.names(|replica| replica.is_in_sync);
        for (node, replica) in &mut self.replicas {
            replica.leave_sync_set();
            // If the switchover is cancelled, commits continue at once, and wait only for the standbys.
            replica.is_in_sync =
                complete.contains(node) && (replica.standby_since.is_some() || !desired.is_synchronous);
        }
        let after = self.names(|replica| replica.is_in_sync);
        let has_lost_node = !before.is_subset(&after);
        self.publish(after, desired, state);
        has_lost_node
    }

    fn publish(&self, nodes: BTreeSet<String>, desired: &DesiredState, state: &mut PersistentState) {
        if nodes.len() == self.replicas.len() {
            state.sync_set = SyncSet::default();
        } else if state.sync_set.version == 0 || state.sync_set.nodes != nodes {
            state.publish(nodes, desired.committed());
        }
    }

    fn names(&self, filter: impl Fn(&Replica) -> bool) -> BTreeSet<String> {
        self.replicas
            .iter()
            .filter(|(_, replica)| filter(replica))
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// Returns how much of the log each connected replica has on disk.
    pub(super) fn positions(&self) -> BTreeMap<&String, u64> {
        let nodes = self.replicas.keys();
        nodes
            .filter_map(|node| Some((node, best_connection(&self.connections, node)?.position()?)))
            .collect()
    }

    /// Returns how much of the log a connected replica has replayed.
    pub(super) fn replayed(&self, node: &str) -> Option<u64> {
        best_connection(&self.connections, node)?.replayed
    }

    /// Returns the nodes whose name another client uses. Commits may wait for that client instead.
    pub(super) fn impersonated(&self) -> Vec<String> {
        self.replicas
            .keys()
            .filter(|node| is_impersonated(&self.connections, node))
            .cloned()
            .collect()
    }

    /// Returns whether the sync set or the standbys may change soon.
    pub(super) fn is_changing(&self) -> bool {
        self.replicas.values().any(|replica| match replica.lost_at {
            Some(_) => replica.is_in_sync,
            None => !replica.is_in_sync || replica.lag.is_overdue,
        })
    }
}

fn best_connection<'a>(connections: &'a [Connection], node: &str) -> Option<&'a Connection> {
    let replicas = connections
        .iter()
        .filter(|connection| connection.is_named(node) && connection.position().is_some());
    replicas.max_by_key(|connection| connection.position())
}

fn is_impersonated(connections: &[Connection], node: &str) -> bool {
    connections
        .iter()
        .any(|connection| connection.is_named(node) && connection.is_archive())
}

#[cfg(test)]
mod tests {
    use alloc::borrow::ToOwned as _;

    use super::*;
    use crate::replication::desired::ClusterView;

    #[test]
    fn a_new_executor_drops_a_standby_only_after_a_new_commit() {
        let beta = BTreeSet::from(["beta".to_owned()]);
        let stored = PersistentState {
            standbys: beta.clone(),
            ..PersistentState::from_sync_set_line("3 3")
        };
        let standbys_after = |committed| {
            let mut state = stored.resumed();
            let desired = DesiredState {
                peers: beta.clone(),
                is_synchronous: true,
                cluster: Some(ClusterView {
                    committed,
                    ..ClusterView::default()
                }),
                ..DesiredState::default()
            };
            Replicas::new(&state, &desired, false).drop_dead(&desired, &mut state);
            state.standbys
        };
        assert_eq!(standbys_after(3), beta, "version 4 may have added beta");
        assert_eq!(standbys_after(stored.resumed().sync_set.version), BTreeSet::new());
    }
}
