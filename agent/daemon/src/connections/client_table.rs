//! Tracks a group's clients by address, to detect long-lived clients that do not reconnect after a failover or
//! switchover.
//!
//! ```text
//!                     seen for two minutes           this node stops serving,
//! (new) ──▶ ShortLived ────────────────▶ LongLived ── or the holder lists it ──▶ Reconnecting ── a day, or `cleanup` ──▶ (removed)
//!              │ absent for 20 s          │   ▲                                       │
//!              ▼                          │   └────────────── connects ───────────────┘
//!          (removed) ◀────────────────────┘
//! ```
//! The holder sends its long-lived clients to the other nodes. The next node to serve the group waits
//! for them, and reports a client as *missing* if it has not reconnected after a minute. A client that connects too
//! rarely to be expected within that minute never becomes long-lived, so it is never reported.
//!
//! `status` contains only a count. The addresses need a separate request, which is restricted to operators.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

use agent_api::states::ClientState;
use agent_core::Instant;
use serde::{Deserialize, Serialize};

use crate::channels::clients::{ClientView, Reconnect};

/// Maximum number of addresses per group. Further ones are not tracked until others are removed.
const CLIENTS_MAX: usize = 8_192;
/// Number of separate connects after which a client counts as one that reconnects periodically.
const PERIODIC_CONNECTS: u32 = 3;

/// The base unit of all intervals in a client table: one minute. Tests shorten it.
#[derive(Clone, Copy, Debug)]
pub struct Minute(pub Duration);

impl Minute {
    /// Returns the interval at which each client's connections are counted.
    pub fn sample_interval(self) -> Duration {
        self.0 / 60
    }

    /// Returns the time without connections after which a client counts as gone. It is not zero, because the
    /// connections of a dying service close just before the gate does.
    fn left_after(self) -> Duration {
        self.0 / 12
    }

    /// Returns the absence after which a client's history is discarded.
    fn absence_max(self) -> Duration {
        self.0 / 3
    }

    fn long_lived_after(self) -> Duration {
        self.0 * 2
    }

    /// Returns how long a missing client is reported: long enough for an operator to notice.
    fn missing_retention(self) -> Duration {
        self.0 * 24 * 60
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ClientPhase {
    #[serde(rename = "Passing")]
    ShortLived { since: Instant },
    #[serde(rename = "Regular")]
    LongLived,
    #[serde(rename = "Awaited")]
    Reconnecting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClientEntry {
    #[serde(rename = "attendance")]
    phase: ClientPhase,
    /// The last time at which the client had a connection.
    seen_at: Instant,
    /// Its number of connections at that time; 0 if they were too short-lived to be counted.
    connections: u32,
    /// Set if it had a connection at the last sample.
    is_connected: bool,
    /// Set if it has opened a connection since the last sample.
    has_opened: bool,
    /// Number of times that it connected while it had no connection.
    #[serde(rename = "visits")]
    connects: u32,
    /// The last time that it had to reconnect. For a reconnecting client this is `None` until this node
    /// serves the group, unless the client is already missing.
    #[serde(rename = "call")]
    reconnect: Option<Reconnect>,
}

impl ClientEntry {
    const fn new(phase: ClientPhase, now: Instant) -> Self {
        Self {
            phase,
            seen_at: now,
            connections: 0,
            is_connected: false,
            has_opened: false,
            connects: 0,
            reconnect: None,
        }
    }

    /// Records that the client has `open` connections. Returns whether it stays in the table.
    fn sample(&mut self, open: u32, now: Instant, minute: Minute) -> bool {
        let is_active = std::mem::take(&mut self.has_opened) || open > 0;
        if is_active {
            self.connects = self.connects.saturating_add(u32::from(!self.is_connected));
            self.seen_at = now;
            self.connections = open;
        }
        self.is_connected = open > 0;
        self.phase = match self.phase {
            ClientPhase::ShortLived { since }
                if is_active && now.since(since) >= minute.long_lived_after() =>
            {
                ClientPhase::LongLived
            }
            ClientPhase::Reconnecting if is_active => ClientPhase::LongLived,
            ClientPhase::ShortLived { .. } | ClientPhase::LongLived | ClientPhase::Reconnecting => self.phase,
        };
        match self.phase {
            ClientPhase::ShortLived { .. } | ClientPhase::LongLived => {
                now.since(self.seen_at) <= minute.absence_max()
            }
            ClientPhase::Reconnecting => {
                self.reconnect.is_none_or(|reconnect| now.since(reconnect.at) < minute.missing_retention())
            }
        }
    }

    /// Returns how long the client has failed to reconnect, if that is a minute or more.
    fn missing_for(&self, now: Instant, minute: Minute) -> Option<Duration> {
        let reconnect = self.reconnect.filter(|_| self.phase == ClientPhase::Reconnecting)?;
        Some(now.since(reconnect.at)).filter(|time| *time >= minute.0)
    }

    /// Returns whether the client should reconnect if its connections ended now.
    fn is_expected(&self, now: Instant, minute: Minute) -> bool {
        match self.phase {
            ClientPhase::ShortLived { .. } => false,
            ClientPhase::LongLived => {
                self.connects >= PERIODIC_CONNECTS || now.since(self.seen_at) <= minute.left_after()
            }
            ClientPhase::Reconnecting => true,
        }
    }
}

/// A client that the next holder must wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedClient {
    pub address: IpAddr,
    pub connections: u32,
    /// The time for which it has failed to reconnect, if it is already missing.
    pub missing_for: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientTable {
    clients: BTreeMap<IpAddr, ClientEntry>,
    /// Set while this node serves the group. Otherwise all clients are expected to reconnect, and none is
    /// missing.
    #[serde(skip)]
    serves: bool,
}

impl ClientTable {
    /// Records a new connection to this node, which may close before the next sample.
    pub fn opened(&mut self, address: IpAddr, now: Instant) {
        if let Some(client) = self.entry(address, ClientPhase::ShortLived { since: now }, now) {
            client.has_opened = true;
        }
    }

    /// Records the current number of connections of each client. Called while this node serves the group.
    pub fn sample(&mut self, open: &BTreeMap<IpAddr, u32>, now: Instant, minute: Minute) {
        for address in open.keys() {
            self.entry(*address, ClientPhase::ShortLived { since: now }, now);
        }
        self.clients
            .retain(|address, client| client.sample(open.get(address).copied().unwrap_or(0), now, minute));
    }

    /// Records that this node's gate has closed. Clients that are not yet long-lived keep their history, in
    /// case their connections survive.
    pub fn stop_serving(&mut self, now: Instant, minute: Minute) {
        self.serves = false;
        self.clients
            .retain(|_, client| client.phase != ClientPhase::LongLived || client.is_expected(now, minute));
        for client in self.clients.values_mut() {
            client.has_opened = false;
            if client.phase == ClientPhase::LongLived {
                client.phase = ClientPhase::Reconnecting;
                client.reconnect = None;
            }
        }
    }

    /// Starts waiting for the expected clients, because this node now serves the group. `is_move`: another
    /// node served it before.
    pub fn start_serving(&mut self, is_move: bool, now: Instant) {
        self.serves = true;
        for client in self.clients.values_mut().filter(|client| client.phase == ClientPhase::Reconnecting) {
            client.reconnect.get_or_insert(Reconnect { at: now, is_move, connections: client.connections });
        }
    }

    /// Stops waiting for this machine's `own` addresses. Local programs now connect from the virtual IP
    /// instead.
    pub fn forget_local(&mut self, own: &[IpAddr]) {
        self.clients
            .retain(|address, client| client.phase != ClientPhase::Reconnecting || !own.contains(address));
    }

    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Returns whether any client is expected to reconnect but not yet missing.
    pub fn awaits_any(&self, now: Instant, minute: Minute) -> bool {
        self.clients
            .values()
            .any(|client| state(client, self.serves, now, minute) == ClientState::Reconnecting)
    }

    /// Returns the clients that the next holder must wait for, starting at the address `first`.
    pub fn expected(
        &self,
        first: Option<IpAddr>,
        now: Instant,
        minute: Minute,
    ) -> impl Iterator<Item = ExpectedClient> {
        let clients = self.clients.range((first.map_or(Unbounded, Included), Unbounded));
        let expected = clients.filter(move |(_, client)| client.is_expected(now, minute));
        expected.map(move |(address, client)| ExpectedClient {
            address: *address,
            connections: client.connections,
            missing_for: client.missing_for(now, minute),
        })
    }

    /// Applies a chunk of the holder's list. It replaces all entries from its first address to its last. The
    /// first and the last chunk also replace everything before and after them.
    pub fn apply_chunk(&mut self, chunk: &[ExpectedClient], is_first: bool, is_last: bool, now: Instant) {
        let is_before =
            |address: &IpAddr| !is_first && chunk.first().is_none_or(|first| *address < first.address);
        let is_after = |address: &IpAddr| !is_last && chunk.last().is_none_or(|last| *address > last.address);
        self.clients.retain(|address, _| is_before(address) || is_after(address));
        for expected in chunk {
            self.expect(*expected, now);
        }
    }

    fn expect(&mut self, ExpectedClient { address, connections, missing_for }: ExpectedClient, now: Instant) {
        let Some(client) = self.entry(address, ClientPhase::Reconnecting, now) else { return };
        client.connections = connections;
        client.connects = if connections == 0 { PERIODIC_CONNECTS } else { 0 };
        client.reconnect =
            missing_for.map(|time| Reconnect { at: now.before(time), is_move: false, connections });
    }

    /// Removes the missing clients, after the operator has acknowledged them.
    pub fn forget_missing(&mut self, now: Instant, minute: Minute) {
        let serves = self.serves;
        self.clients.retain(|_, client| state(client, serves, now, minute) != ClientState::Missing);
    }

    /// Lists all clients for display, including those that have `open` connections but are not in the table.
    pub fn view(&self, open: &BTreeMap<IpAddr, u32>, now: Instant, minute: Minute) -> Vec<ClientView> {
        let listed = self.clients.iter().map(|(address, client)| ClientView {
            address: *address,
            state: state(client, self.serves, now, minute),
            connections: open.get(address).copied().unwrap_or(0),
            reconnect: client.reconnect,
        });
        let others = open.iter().filter(|(address, _)| !self.clients.contains_key(address));
        let others = others.map(|(address, connections)| ClientView {
            address: *address,
            state: ClientState::ShortLived,
            connections: *connections,
            reconnect: None,
        });
        listed.chain(others.take(CLIENTS_MAX)).collect()
    }

    /// Returns the client's entry, or `None` if it is new and the table is full.
    fn entry(&mut self, address: IpAddr, phase: ClientPhase, now: Instant) -> Option<&mut ClientEntry> {
        if self.clients.len() < CLIENTS_MAX {
            Some(self.clients.entry(address).or_insert(ClientEntry::new(phase, now)))
        } else {
            self.clients.get_mut(&address)
        }
    }
}

fn state(client: &ClientEntry, serves: bool, now: Instant, minute: Minute) -> ClientState {
    match (client.phase, client.reconnect) {
        (ClientPhase::Reconnecting, Some(reconnect)) if serves && now.since(reconnect.at) >= minute.0 => {
            ClientState::Missing
        }
        (ClientPhase::Reconnecting, Some(_)) => ClientState::Reconnecting,
        (ClientPhase::Reconnecting | ClientPhase::LongLived, _) => ClientState::LongLived,
        (ClientPhase::ShortLived { .. }, _) => ClientState::ShortLived,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: Minute = Minute(Duration::from_secs(60));
    /// The second at which alpha dies.
    const FAILOVER: u64 = 300;

    fn at(second: u64) -> Instant {
        Instant(second * 1_000_000_000)
    }

    fn address(number: u16) -> IpAddr {
        let [high, low] = number.to_be_bytes();
        [10, 1, high, low].into()
    }

    fn expected(number: u16, connections: u32) -> ExpectedClient {
        ExpectedClient { address: address(number), connections, missing_for: None }
    }

    /// A client's number of connections in each second. `Some(0)` is one short-lived connection.
    type Pattern = fn(u64) -> Option<u32>;

    fn serve(table: &mut ClientTable, seconds: std::ops::Range<u64>, pattern: Pattern) {
        for second in seconds {
            if pattern(second) == Some(0) {
                table.opened(address(1), at(second));
            }
            let open = pattern(second).filter(|count| *count > 0).map(|count| (address(1), count));
            table.sample(&open.into_iter().collect(), at(second), MINUTE);
        }
    }

    /// Returns the table of the node that takes over from `holder` at this second.
    fn take_over(holder: &ClientTable, second: u64) -> ClientTable {
        let mut next = ClientTable::default();
        next.apply_chunk(
            &holder.expected(None, at(second), MINUTE).collect::<Vec<_>>(),
            true,
            true,
            at(second),
        );
        next.start_serving(true, at(second));
        next
    }

    fn before_failover(pattern: Pattern) -> ClientTable {
        let mut alpha = ClientTable::default();
        alpha.start_serving(false, at(0));
        serve(&mut alpha, 0..FAILOVER, pattern);
        alpha
    }

    /// Returns the client's former number of connections, if it is missing.
    fn missing(table: &ClientTable, second: u64) -> Option<u32> {
        let view = table.view(&BTreeMap::new(), at(second), MINUTE);
        view.iter()
            .find(|client| client.state == ClientState::Missing)?
            .reconnect
            .map(|reconnect| reconnect.connections)
    }

    const LOST_POOL: Pattern = |second| (second < FAILOVER).then_some(40);

    #[test]
    fn only_a_long_lived_client_that_does_not_reconnect_is_missing() {
        let patterns: [(&str, Pattern, Option<u32>); 10] = [
            ("a pool that never comes back", LOST_POOL, Some(40)),
            (
                "a pool that comes back late",
                |s| (!(FAILOVER..FAILOVER + 55).contains(&s)).then_some(40),
                None,
            ),
            (
                "a pool that comes back with one short connection",
                |s| LOST_POOL(s).or((s == FAILOVER + 9).then_some(0)),
                None,
            ),
            (
                "a pool that began a minute ago",
                |s| (FAILOVER - 60..FAILOVER).contains(&s).then_some(40),
                None,
            ),
            ("a pool that was shut down before", |s| (s < FAILOVER - 10).then_some(40), None),
            ("a pool whose service died a moment before", |s| (s < FAILOVER - 2).then_some(40), Some(40)),
            ("short requests that end", |s| (s < FAILOVER && s % 15 == 0).then_some(0), Some(0)),
            ("short requests that go on", |s| (s % 15 == 0).then_some(0), None),
            ("a job every two minutes", |s| (s % 140 == 0).then_some(0), None),
            ("two visitors behind one address", |s| (s == 9 || s == FAILOVER - 1).then_some(1), None),
        ];
        for (case, pattern, expected) in patterns {
            let mut alpha = before_failover(pattern);
            let beta = take_over(&alpha, FAILOVER);
            alpha.stop_serving(at(FAILOVER), MINUTE);
            alpha.start_serving(false, at(FAILOVER));
            for (node, mut table) in [("beta", beta), ("alpha again", alpha)] {
                serve(&mut table, FAILOVER..FAILOVER + 60, pattern);
                assert_eq!(
                    [missing(&table, FAILOVER + 59), missing(&table, FAILOVER + 60)],
                    [None, expected],
                    "{case}, {node}"
                );
            }
        }
    }

    #[test]
    fn client_is_missing_until_it_reconnects_or_is_removed() {
        let mut beta = take_over(&before_failover(LOST_POOL), FAILOVER);
        beta.forget_missing(at(FAILOVER + 1), MINUTE);
        serve(&mut beta, FAILOVER..400, LOST_POOL);
        assert_eq!(missing(&beta, 400), Some(40));
        let gamma = take_over(&beta, 400);
        assert_eq!(missing(&gamma, 400), Some(40), "a second failover does not hide it");
        assert_eq!(
            gamma.clients[&address(1)].reconnect.map(|reconnect| reconnect.at),
            Some(at(FAILOVER)),
            "and is not blamed"
        );

        let (mut back, mut cleaned, mut late) = (beta.clone(), beta.clone(), beta.clone());
        serve(&mut back, 400..401, |_| Some(3));
        cleaned.forget_missing(at(400), MINUTE);
        late.sample(&BTreeMap::new(), at(FAILOVER + 24 * 3600), MINUTE);
        assert_eq!([&back, &cleaned, &late].map(|table| missing(table, 100_000)), [None; 3]);
        assert_eq!(
            missing(&take_over(&back, 401), 461),
            Some(3),
            "a client that reconnects is long-lived at once"
        );

        beta.stop_serving(at(400), MINUTE);
        assert_eq!(missing(&beta, 401), None, "no client can reconnect now");
        beta.start_serving(false, at(402));
        assert_eq!(missing(&beta, 402), Some(40));
    }

    #[test]
    fn client_on_the_new_holder_is_not_expected_to_reconnect() {
        let mut beta = ClientTable::default();
        beta.apply_chunk(&[expected(1, 5), expected(2, 7)], true, true, at(0));
        beta.start_serving(true, at(0));
        beta.forget_local(&[address(1)]);
        assert_eq!(missing(&beta, 60), Some(7));
    }

    #[test]
    fn new_clients_do_not_evict_long_lived_ones() {
        let mut alpha = before_failover(LOST_POOL);
        (2..20_000).for_each(|number| alpha.opened(address(number), at(FAILOVER)));
        assert_eq!(alpha.clients.len(), CLIENTS_MAX);
        assert_eq!(missing(&take_over(&alpha, FAILOVER), FAILOVER + 60), Some(40));
    }

    proptest! {
        #[test]
        fn chunks_of_a_list_replace_the_old_entries(
            before in prop::collection::btree_set(0..40_u16, 0..30),
            now in prop::collection::btree_set(0..40_u16, 0..30),
        ) {
            let [before, now] = [before, now].map(|all| Vec::from_iter(all.iter().map(|client_number| expected(*client_number, 1))));
            let mut table = ClientTable::default();
            table.apply_chunk(&before, true, true, at(0));
            // Each chunk begins with the last client of the previous one.
            for first in (0..now.len().max(1)).step_by(4) {
                let end = now.len().min(first + 5);
                table.apply_chunk(&now[first..end], first == 0, end == now.len(), at(0));
            }
            prop_assert_eq!(table.expected(None, at(0), MINUTE).collect::<Vec<_>>(), now);
        }
    }
}
