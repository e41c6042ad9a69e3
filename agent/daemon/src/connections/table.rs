//! Tracks the TCP connections of one group, on the holder and on every other eligible node.
//!
//! ```text
//!          sent to the peers             closes              sent to the peers
//!  New ---------------------> Open -----------------> Ended -----------------> (removed)
//!   | closes                   |  gate closed, or      | gate closes
//!   v                          |  another node serves  v
//! (removed)                    +--------------------> Lost ---- tickled ------> (removed)
//!                       listed by the holder ----------^
//! ```
//! A closed gate drops FIN and RST packets, so the client of a connection that closes behind it does not notice.
//! Such a connection is *lost*, like those of a dead node, and the next node to serve the group resets it with a
//! TCP tickle. A connection that closed just before the gate is also lost, because its FIN may have been queued
//! behind data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use agent_core::Instant;

use crate::channels::clients::CONNECTIONS_MAX;
use crate::connections::connection::Connection;
use crate::connections::message::{Batch, MessageKind};

/// Minimum age of a connection before it is sent to the peers. This excludes nearly all short requests, whose
/// clients have timeouts.
const SYNC_MIN_AGE: Duration = Duration::from_millis(200);
/// IPv4 and IPv6 prefix lengths within which clients are assumed to share a next hop.
const NETWORK_BITS: (u32, u32) = (24, 64);
/// Maximum number of networks whose next hop is resolved in advance.
const NETWORKS_MAX: usize = 64;

/// The state of a connection on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionState {
    /// Open on this node, and not yet sent to the peers.
    New,
    Open,
    /// Closed on this node, and the peers do not know that yet.
    Ended,
    /// Not open on this node, so the client must be tickled: sent an ACK that leads to a TCP reset.
    Lost(ClientKnowledge),
}

/// The client's knowledge of a lost connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientKnowledge {
    Unaware,
    /// The client saw the close, unless it was queued behind data.
    SawClose,
    /// This node has tickled the client, and repeats that in case of packet loss.
    Tickled,
}

const LOST: ConnectionState = ConnectionState::Lost(ClientKnowledge::Unaware);

impl ConnectionState {
    const fn is_lost(self) -> bool {
        matches!(self, Self::Lost(_))
    }

    /// Returns whether the connection belongs in the periodic full list.
    const fn is_listed(self) -> bool {
        matches!(self, Self::Open | Self::Lost(ClientKnowledge::Unaware | ClientKnowledge::SawClose))
    }
}

#[derive(Debug, Default)]
pub struct Connections {
    known: BTreeMap<Connection, ConnectionState>,
    /// Connections that were added as [`ConnectionState::New`], oldest first.
    new: VecDeque<(Instant, Connection)>,
    /// Closed connections, with their closing time.
    ended: VecDeque<(Instant, Connection)>,
    /// Number of connections that were not tracked because the table was full.
    pub untracked: u64,
    /// Set while this node drains. Its lost connections are then the new holder's, and are not listed back.
    pub is_draining: bool,
}

impl Connections {
    pub fn count(&self) -> usize {
        self.known.len()
    }

    /// Returns the number of connections that are open on this node.
    pub fn open(&self) -> usize {
        self.known
            .values()
            .filter(|state| matches!(state, ConnectionState::New | ConnectionState::Open))
            .count()
    }

    /// Returns each client's number of connections to this node.
    pub fn open_by_client(&self) -> BTreeMap<IpAddr, u32> {
        self.by_client(|state| matches!(state, ConnectionState::New | ConnectionState::Open))
    }

    /// Returns each client's number of connections to the holder, as reported by the holder.
    pub fn lost_by_client(&self) -> BTreeMap<IpAddr, u32> {
        self.by_client(ConnectionState::is_lost)
    }

    fn by_client(&self, counts: impl Fn(ConnectionState) -> bool) -> BTreeMap<IpAddr, u32> {
        let mut clients = BTreeMap::new();
        for (connection, _) in self.known.iter().filter(|(_, state)| counts(**state)) {
            *clients.entry(connection.client.address).or_default() += 1;
        }
        clients
    }

    /// Records a new local connection, which may reuse the port of a lost one. Here and below, `limit` is the
    /// group's current share of the table.
    pub fn opened(&mut self, connection: Connection, now: Instant, limit: usize) {
        let is_queued = self.new.len() < CONNECTIONS_MAX;
        // If the queue is full, the peers learn of it from the full list.
        let state = if is_queued { ConnectionState::New } else { ConnectionState::Open };
        if self.put(connection, state, limit) && is_queued {
            self.new.push_back((now, connection));
        }
    }

    /// Records a closed connection. The client sees the close only if the gate is open.
    pub fn ended(&mut self, connection: Connection, at: Instant, is_gate_open: bool) {
        let Some(state) = self.known.get_mut(&connection) else { return };
        match (*state, is_gate_open) {
            (ConnectionState::New | ConnectionState::Open, false) => *state = LOST,
            (ConnectionState::New, true) => drop(self.known.remove(&connection)),
            (ConnectionState::Open, true) => {
                *state = ConnectionState::Ended;
                self.ended.push_back((at, connection));
            }
            (ConnectionState::Ended | ConnectionState::Lost(_), _) => {}
        }
    }

    /// Resynchronizes with the kernel's list of local connections after notifications were lost.
    pub fn resync(&mut self, found: &BTreeSet<Connection>, now: Instant, is_gate_open: bool, limit: usize) {
        let had = self
            .known
            .iter()
            .filter(|(_, state)| matches!(state, ConnectionState::New | ConnectionState::Open));
        let gone: Vec<Connection> =
            had.map(|(entry, _)| *entry).filter(|entry| !found.contains(entry)).collect();
        gone.into_iter().for_each(|connection| self.ended(connection, now, is_gate_open));
        for connection in found {
            if self.known.get(connection) != Some(&ConnectionState::New) {
                self.put(*connection, ConnectionState::Open, limit);
            }
        }
    }

    /// Returns whether changes wait to be sent to the peers.
    pub fn has_unsent(&self) -> bool {
        !self.new.is_empty() || !self.ended.is_empty()
    }

    pub fn contains(&self, connection: &Connection) -> bool {
        self.known.contains_key(connection)
    }

    /// Records that the gate closed at `since`. All new connections become due for sending, because another
    /// node may be about to take over.
    pub fn gate_closed(&mut self, since: Instant) {
        for (at, connection) in &self.ended {
            if let Some(state) =
                self.known.get_mut(connection).filter(|state| **state == ConnectionState::Ended)
            {
                *state = ConnectionState::Lost(if *at < since {
                    ClientKnowledge::SawClose
                } else {
                    ClientKnowledge::Unaware
                });
            }
        }
        self.new.iter_mut().for_each(|(since, _)| *since = Instant::ZERO);
    }

    /// Marks all connections as lost, because another node holds the group. Returns whether any was still
    /// open locally.
    pub fn mark_all_lost(&mut self) -> bool {
        let has_sockets = self.open() > 0;
        self.known.values_mut().filter(|state| !state.is_lost()).for_each(|state| *state = LOST);
        self.new.clear();
        self.ended.clear();
        has_sockets
    }

    /// Applies a message from the holder.
    pub fn apply(&mut self, kind: MessageKind, connections: &[Connection], limit: usize) {
        match kind {
            MessageKind::Opened => self.add_lost(connections, limit),
            MessageKind::Ended => connections.iter().for_each(|connection| self.remove_lost(connection)),
            // These belong to the client table, and to the drain.
            MessageKind::ExpectedClients { .. } | MessageKind::Drain => {}
            MessageKind::Listed { is_first, is_last } => {
                let (Some(first), Some(last)) = (connections.first(), connections.last()) else {
                    if is_first && is_last {
                        self.forget_lost();
                    }
                    return;
                };
                // The holder sends a sorted list. An inverted range would panic.
                if first > last {
                    return;
                }
                let from = if is_first { Unbounded } else { Included(first) };
                let to = if is_last { Unbounded } else { Included(last) };
                let listed: BTreeSet<&Connection> = connections.iter().collect();
                let gone = self.known.range((from, to)).map(|(known, _)| *known);
                let gone: Vec<Connection> = gone.filter(|known| !listed.contains(known)).collect();
                gone.iter().for_each(|connection| self.remove_lost(connection));
                self.add_lost(connections, limit);
            }
        }
    }

    /// Fills a message with the new connections that are due to be sent.
    pub fn fill_opened(&mut self, now: Instant, to: &mut Batch) {
        while let Some((since, connection)) = self.new.front()
            && since.after(SYNC_MIN_AGE) <= now
        {
            if let Some(state) =
                self.known.get_mut(connection).filter(|state| [ConnectionState::New, LOST].contains(state))
            {
                if !to.push(*connection) {
                    return;
                }
                if *state == ConnectionState::New {
                    *state = ConnectionState::Open;
                }
            }
            self.new.pop_front();
        }
    }

    /// Fills a message with the connections that have closed or were tickled.
    pub fn fill_closed(&mut self, to: &mut Batch) {
        while let Some((_, connection)) = self.ended.front() {
            let state = self.known.get(connection).copied();
            let must_send = matches!(
                state,
                Some(ConnectionState::Ended | ConnectionState::Lost(ClientKnowledge::Tickled))
            );
            if must_send && !to.push(*connection) {
                return;
            }
            if state == Some(ConnectionState::Ended) {
                self.known.remove(connection);
            }
            self.ended.pop_front();
        }
    }

    /// Fills a message with the chunk of the full list that begins at `first`. Returns whether it is the last
    /// chunk.
    pub fn fill_list(&self, first: Option<&Connection>, to: &mut Batch) -> bool {
        let from = first.map_or(Unbounded, Included);
        let mut all = self
            .known
            .range((from, Unbounded))
            .filter(|(_, state)| state.is_listed() && !(self.is_draining && state.is_lost()));
        all.all(|(connection, _)| to.push(*connection))
    }

    /// Returns the lost connections that sort after `last`.
    pub fn lost(&self, last: Option<&Connection>) -> impl Iterator<Item = Connection> {
        let following = self.known.range((last.map_or(Unbounded, Excluded), Unbounded));
        following.filter(|(_, state)| state.is_lost()).map(|(connection, _)| *connection)
    }

    /// Returns whether the connection is lost and its client does not know that.
    pub fn is_client_unaware(&self, connection: &Connection) -> bool {
        self.known.get(connection) == Some(&LOST)
    }

    /// Records that all lost connections were tickled once.
    pub fn mark_tickled(&mut self, at: Instant) {
        for (connection, state) in self.known.iter_mut().filter(|(_, state)| state.is_lost()) {
            *state = ConnectionState::Lost(ClientKnowledge::Tickled);
            self.ended.push_back((at, *connection));
        }
    }

    /// Removes the lost connections, after they were tickled or the holder no longer lists them.
    pub fn forget_lost(&mut self) {
        self.known.retain(|_, state| !state.is_lost());
    }

    /// Returns one client per network that has lost connections, up to `NETWORKS_MAX`.
    pub fn networks(&self) -> BTreeMap<u128, IpAddr> {
        let mut networks = BTreeMap::new();
        for (Connection { client, .. }, _) in self.known.iter().filter(|(_, entry)| entry.is_lost()) {
            let network = match client.address {
                IpAddr::V4(address) => u128::from(address.to_bits() >> (32 - NETWORK_BITS.0)),
                IpAddr::V6(address) => address.to_bits() >> (128 - NETWORK_BITS.1),
            };
            if networks.len() == NETWORKS_MAX {
                break;
            }
            networks.insert(network, client.address);
        }
        networks
    }

    fn add_lost(&mut self, connections: &[Connection], limit: usize) {
        for connection in connections {
            if !self.known.contains_key(connection) {
                self.put(*connection, LOST, limit);
            }
        }
    }

    fn remove_lost(&mut self, connection: &Connection) {
        if self.known.get(connection).is_some_and(|state| state.is_lost()) {
            self.known.remove(connection);
        }
    }

    /// Inserts or updates a connection. Returns false if the table is full.
    fn put(&mut self, connection: Connection, state: ConnectionState, limit: usize) -> bool {
        let has_room = self.count() < limit || self.known.contains_key(&connection);
        if has_room {
            self.known.insert(connection, state);
        } else {
            self.untracked += 1;
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::connections::connection::tests::client;

    const LIMIT: usize = 100;
    const SOON: Instant = Instant(1);
    const LATER: Instant = Instant(1 + 200_000_000);

    fn opened(count: u16) -> Connections {
        let mut connections = Connections::default();
        (0..count).for_each(|number| connections.opened(client(number), SOON, LIMIT));
        connections
    }

    fn take_opened(connections: &mut Connections, now: Instant) -> Vec<Connection> {
        let mut batch = Batch::default();
        connections.fill_opened(now, &mut batch);
        batch.connections
    }

    fn ended(connections: &mut Connections) -> Vec<Connection> {
        let mut batch = Batch::default();
        connections.fill_closed(&mut batch);
        batch.connections
    }

    fn lost(connections: &Connections) -> Vec<Connection> {
        connections.lost(None).collect()
    }

    /// Transfers the full list from one table to another, one message at a time.
    fn sync_all(from: &Connections, to: &mut Connections) {
        let mut first: Option<Connection> = None;
        loop {
            let mut batch = Batch::default();
            let is_last = from.fill_list(first.as_ref(), &mut batch);
            to.apply(
                MessageKind::Listed { is_first: first.is_none(), is_last },
                &batch.connections,
                LIMIT * 10,
            );
            first = batch.connections.last().copied();
            if is_last {
                return;
            }
        }
    }

    #[test]
    fn short_lived_connections_are_not_sent() {
        let mut connections = opened(3);
        connections.ended(client(0), SOON, true);
        assert_eq!(take_opened(&mut connections, SOON), []);
        assert_eq!(take_opened(&mut connections, LATER), [client(1), client(2)]);
        assert_eq!(take_opened(&mut connections, LATER), []);
        connections.ended(client(1), SOON, true);
        assert_eq!((connections.open(), connections.count()), (1, 2));
        assert_eq!(ended(&mut connections), [client(1)], "the first was never sent");
        assert_eq!((connections.count(), lost(&connections)), (1, vec![]));
    }

    #[test]
    fn connection_closed_behind_a_closed_gate_is_lost() {
        let mut connections = opened(4);
        take_opened(&mut connections, LATER);
        connections.opened(client(9), LATER, LIMIT);
        // The service dies, and the gate closes just after. This thread sees a later close before it sees the
        // gate.
        connections.ended(client(0), SOON, true);
        connections.ended(client(2), LATER, true);
        connections.gate_closed(LATER);
        connections.ended(client(1), SOON, false);
        assert_eq!(ended(&mut connections), [], "the next holder must tickle their clients");
        assert_eq!(take_opened(&mut connections, LATER), [client(9)], "new connections are sent at once");
        assert_eq!(lost(&connections), [client(0), client(1), client(2)]);
        let must_send = [0, 1, 2].map(|number| connections.is_client_unaware(&client(number)));
        assert_eq!(must_send, [false, true, true]);
        // The service is back, and one client reconnects from the same port.
        connections.opened(client(0), LATER, LIMIT);
        assert_eq!(lost(&connections), [client(1), client(2)], "its new connection must not end");
        connections.forget_lost();
        assert_eq!((connections.open(), connections.count()), (3, 3));
    }

    #[test]
    fn all_connections_of_another_holder_count_as_lost() {
        let mut alpha = opened(3);
        assert!(alpha.mark_all_lost() && !alpha.mark_all_lost());
        assert_eq!(lost(&alpha), [client(0), client(1), client(2)]);

        let mut beta = Connections::default();
        beta.apply(MessageKind::Opened, &[client(1), client(2), client(3)], LIMIT);
        beta.apply(MessageKind::Ended, &[client(2), client(7)], LIMIT);
        assert_eq!((lost(&beta), beta.open()), (vec![client(1), client(3)], 0));
        beta.opened(client(1), SOON, LIMIT);
        beta.apply(MessageKind::Ended, &[client(1)], LIMIT);
        assert_eq!((lost(&beta), beta.open()), (vec![client(3)], 1), "a late message closes nothing here");
    }

    #[test]
    fn tickled_client_is_not_tickled_by_another_node() {
        let (mut alpha, mut beta) = (opened(3), opened(3));
        assert!(alpha.mark_all_lost() && beta.mark_all_lost());
        beta.mark_tickled(LATER);
        assert_eq!(
            (lost(&beta).len(), beta.is_client_unaware(&client(0))),
            (3, false),
            "it repeats the tickle itself"
        );
        alpha.apply(MessageKind::Ended, &ended(&mut beta), LIMIT);
        assert_eq!(lost(&alpha), []);
        let mut gamma = opened(3);
        gamma.mark_all_lost();
        sync_all(&beta, &mut gamma);
        assert_eq!(lost(&gamma), [], "the list omits them too");
    }

    #[test]
    fn resync_recovers_from_lost_notifications() {
        let mut connections = opened(3);
        take_opened(&mut connections, LATER);
        connections.resync(&BTreeSet::from([client(1), client(5)]), LATER, true, LIMIT);
        assert_eq!(ended(&mut connections), [client(0), client(2)]);
        assert_eq!((connections.open(), connections.count()), (2, 2));
    }

    #[test]
    fn full_table_counts_new_connections_as_untracked() {
        let mut connections = opened(200);
        assert_eq!((connections.count(), connections.untracked), (LIMIT, 100));
        assert_eq!(take_opened(&mut connections, LATER).last(), Some(&client(99)));
        connections.apply(MessageKind::Opened, &[client(300)], LIMIT);
        assert_eq!((connections.count(), connections.untracked), (LIMIT, 101));
        connections.opened(client(7), LATER, LIMIT);
        assert_eq!(connections.untracked, 101, "that one is already tracked");
    }

    #[test]
    fn one_client_per_network_is_chosen_for_next_hop_resolution() {
        let mut connections = Connections::default();
        connections.apply(MessageKind::Opened, &[client(1), client(2), client(256)], LIMIT);
        connections.opened(client(512), SOON, LIMIT);
        let found: Vec<IpAddr> = connections.networks().into_values().collect();
        assert_eq!(found, [client(2).client.address, client(256).client.address]);
        let many: Vec<Connection> = (0..200).map(|number| client(number * 256)).collect();
        connections.apply(MessageKind::Opened, &many, 1000);
        assert_eq!(connections.networks().len(), NETWORKS_MAX);
    }

    proptest! {
        /// Whatever messages were lost, both tables agree after one full list.
        #[test]
        fn full_list_repairs_any_difference(
            holder in prop::collection::btree_set(0..900_u16, 0..700),
            standby in prop::collection::btree_set(0..900_u16, 0..700),
        ) {
            let (mut alpha, mut beta) = (Connections::default(), Connections::default());
            let found = holder.iter().map(|number| client(*number)).collect();
            alpha.resync(&found, LATER, true, 1000);
            let known: Vec<Connection> = standby.iter().map(|number| client(*number)).collect();
            beta.apply(MessageKind::Opened, &known, 1000);
            sync_all(&alpha, &mut beta);
            prop_assert_eq!(lost(&beta), found.into_iter().collect::<Vec<_>>());
        }

        #[test]
        fn unsorted_list_causes_no_panic(numbers in prop::collection::vec(0..50_u16, 0..9)) {
            let mut connections = opened(9);
            let received: Vec<Connection> = numbers.iter().map(|number| client(*number)).collect();
            connections.apply(MessageKind::Listed { is_first: false, is_last: false }, &received, LIMIT);
            prop_assert_eq!(connections.open(), 9);
        }
    }
}
