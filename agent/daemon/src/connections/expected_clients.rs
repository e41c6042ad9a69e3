//! Encodes the list of long-lived clients that a group's holder sends to the other nodes. The full list is
//! repeated periodically, one chunk per loop iteration.
//!
//! The message format only has connections, so each client is encoded as a connection to the unspecified
//! address. The client port holds its number of connections. The service port holds the time for which it has
//! been missing, or 0.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use agent_core::Instant;

use crate::connections::client_table::{ClientTable, ExpectedClient, Minute};
use crate::connections::connection::{Connection, Endpoint};
use crate::connections::list_timer::ListTimer;
use crate::connections::message::{Batch, MessageKind};

/// The sending position in one group's list.
#[derive(Clone, Copy, Debug)]
pub struct ListCursor {
    pub timer: ListTimer,
    /// The last client of the previous chunk; `None` at the start of the list.
    last: Option<IpAddr>,
}

impl ListCursor {
    /// Creates the cursor of the group with this `index` among `count` groups.
    pub fn new(minute: Minute, index: usize, count: usize) -> Self {
        Self { timer: ListTimer::new(2 * minute.sample_interval(), index, count), last: None }
    }

    pub fn is_due(&self, table: &ClientTable, now: Instant) -> bool {
        self.last.is_some() || self.timer.is_due(table.is_empty(), now)
    }

    /// Returns the next chunk, if one is due.
    pub fn next(
        &mut self,
        table: &ClientTable,
        now: Instant,
        minute: Minute,
    ) -> Option<(MessageKind, Batch)> {
        if !self.is_due(table, now) {
            return None;
        }
        let is_first = self.last.is_none();
        if is_first {
            self.timer.start(table.is_empty(), now);
        }
        let mut batch = Batch::default();
        let is_last =
            table.expected(self.last, now, minute).all(|client| batch.push(as_connection(client, minute)));
        self.last = batch.connections.last().map(|last| last.client.address).filter(|_| !is_last);
        Some((MessageKind::ExpectedClients { is_first, is_last }, batch))
    }
}

/// Returns the unit in which the missing time is encoded. At two seconds, a day fits into the 16 bits of a
/// port.
fn step(minute: Minute) -> Duration {
    minute.0 / 30
}

fn as_connection(
    ExpectedClient { address, connections, missing_for }: ExpectedClient,
    minute: Minute,
) -> Connection {
    let unspecified =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let client = Endpoint { address, port: u16::try_from(connections).unwrap_or(u16::MAX) };
    let steps = missing_for.unwrap_or_default().div_duration_f64(step(minute)).round() as u16;
    Connection { service: Endpoint { address: unspecified, port: steps }, client }
}

pub fn read(chunk: &[Connection], minute: Minute) -> Vec<ExpectedClient> {
    chunk.iter().map(|connection| as_client(connection, minute)).collect()
}

fn as_client(Connection { service, client }: &Connection, minute: Minute) -> ExpectedClient {
    ExpectedClient {
        address: client.address,
        connections: client.port.into(),
        missing_for: (service.port > 0).then(|| step(minute) * service.port.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::message::{decode, encode, tests as message};

    #[test]
    fn long_list_of_both_families_arrives_in_chunks() {
        let (minute, now, keys) = (Minute(Duration::from_secs(60)), Instant(1 << 50), message::keys());
        let four = (0..500).map(|number| (IpAddr::from(Ipv4Addr::from_bits(number + 1)), number));
        let six = (0..100).map(|number| (IpAddr::from(Ipv6Addr::from_bits(number + 1)), 40));
        let expected = |(address, connections)| ExpectedClient { address, connections, missing_for: None };
        let mut clients: Vec<_> = four.chain(six).map(expected).collect();
        clients[7].missing_for = Some(Duration::from_secs(23 * 3600));
        let (mut alpha, mut beta, mut cursor) =
            (ClientTable::default(), ClientTable::default(), ListCursor::new(minute, 0, 1));
        alpha.apply_chunk(&clients, true, true, now);
        let mut chunks = 0;
        while let Some((kind, batch)) = cursor.next(&alpha, now, minute) {
            let received = decode(&encode(&message::test_header(), kind, &batch, &keys), &keys).unwrap();
            let MessageKind::ExpectedClients { is_first, is_last } = received.kind else {
                panic!("{received:?}")
            };
            beta.apply_chunk(&read(&received.connections, minute), is_first, is_last, now);
            chunks += 1;
        }
        assert_eq!((beta.expected(None, now, minute).collect::<Vec<_>>(), chunks), (clients, 4));
        assert!(cursor.next(&alpha, now.after(Duration::from_secs(2)), minute).is_some());
    }
}
