//! Schedules the messages that replicate the holder's connection table to the other eligible nodes, within a
//! bandwidth limit. New connections have the highest priority, then the periodic full list, then closed
//! connections.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::GroupId;
use agent_core::Instant;

use crate::connections::connection::Connection;
use crate::connections::list_timer::ListTimer;
use crate::connections::message::{Batch, MessageKind};
use crate::connections::table::Connections;

const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes sent to each node per interval, which is 100 kB/s.
const BYTES_PER_INTERVAL: usize = 10_000;
/// Budget for the final flush when a gate closes. It is deducted from the following second.
const FLUSH_BYTES: usize = 100_000;
/// Minimum interval between the starts of two full lists.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// One extra chunk is sent per interval for every this many connections. The longest list takes 10 seconds.
const CONNECTIONS_PER_EXTRA_CHUNK: usize = 5_000;

/// A callback that sends a message and returns its length.
pub type SendFn<'s> = &'s mut dyn FnMut(GroupId, MessageKind, &Batch) -> usize;

#[derive(Debug)]
pub struct SyncScheduler {
    send_at: Instant,
    /// Bytes sent that still count against the budget.
    sent: usize,
    lists: BTreeMap<GroupId, List>,
}

#[derive(Clone, Copy, Debug)]
struct List {
    timer: ListTimer,
    /// The last connection of the previous chunk; `None` at the start of the list.
    last: Option<Connection>,
}

impl SyncScheduler {
    pub fn new(groups: &[GroupId]) -> Self {
        let lists = groups.iter().enumerate().map(|(index, id)| {
            (*id, List { timer: ListTimer::new(LIST_INTERVAL, index, groups.len()), last: None })
        });
        Self { send_at: Instant::ZERO, sent: 0, lists: lists.collect() }
    }

    /// Repeats a group's list even if it is empty, because a peer may not know that.
    pub fn wake(&mut self, id: GroupId) {
        if let Some(list) = self.lists.get_mut(&id) {
            list.timer.wake();
        }
    }

    /// Sends the messages that are due for the groups that this node holds.
    pub fn send_due(&mut self, now: Instant, groups: &mut [(GroupId, &mut Connections)], send: SendFn<'_>) {
        if now < self.send_at {
            return;
        }
        self.send_at = now.after(SEND_INTERVAL);
        self.sent = self.sent.saturating_sub(BYTES_PER_INTERVAL);
        for (id, connections) in &mut *groups {
            self.send_opened(*id, connections, now, BYTES_PER_INTERVAL, send);
        }
        for (id, connections) in &mut *groups {
            self.send_list(*id, connections, now, send);
        }
        for (id, connections) in groups {
            self.send_closed(*id, connections, send);
        }
    }

    /// Returns whether a held group has more to send before its next full list.
    pub fn is_busy(&self, id: GroupId, connections: &Connections, now: Instant) -> bool {
        let is_listing =
            |list: &List| list.last.is_some() || list.timer.is_due(connections.count() == 0, now);
        self.lists.get(&id).is_some_and(is_listing) || connections.has_unsent()
    }

    /// Sends all new connections at once. Called when the gate closes, because another node may be about to
    /// take over.
    pub fn flush(&mut self, id: GroupId, connections: &mut Connections, now: Instant, send: SendFn<'_>) {
        self.send_opened(id, connections, now, FLUSH_BYTES, send);
    }

    fn send_opened(
        &mut self,
        id: GroupId,
        connections: &mut Connections,
        now: Instant,
        limit: usize,
        send: SendFn<'_>,
    ) {
        while self.sent < limit {
            let mut batch = Batch::default();
            connections.fill_opened(now, &mut batch);
            if batch.is_empty() {
                return;
            }
            self.sent += send(id, MessageKind::Opened, &batch);
            self.wake(id);
        }
    }

    fn send_closed(&mut self, id: GroupId, connections: &mut Connections, send: SendFn<'_>) {
        while self.sent < BYTES_PER_INTERVAL {
            let mut batch = Batch::default();
            connections.fill_closed(&mut batch);
            if batch.is_empty() {
                return;
            }
            self.sent += send(id, MessageKind::Ended, &batch);
        }
    }

    fn send_list(&mut self, id: GroupId, connections: &Connections, now: Instant, send: SendFn<'_>) {
        let Some(list) = self.lists.get_mut(&id) else { return };
        let is_empty = connections.count() == 0;
        for _ in 0..=connections.count() / CONNECTIONS_PER_EXTRA_CHUNK {
            let is_first = list.last.is_none();
            if self.sent >= BYTES_PER_INTERVAL || is_first && !list.timer.is_due(is_empty, now) {
                return;
            }
            if is_first {
                list.timer.start(is_empty, now);
            }
            let mut batch = Batch::default();
            let is_last = connections.fill_list(list.last.as_ref(), &mut batch);
            self.sent += send(id, MessageKind::Listed { is_first, is_last }, &batch);
            list.last = batch.connections.last().copied().filter(|_| !is_last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::connection::tests::client;
    use crate::connections::message::{encode, tests as message};

    const WEB: GroupId = GroupId::FIRST;

    /// Runs `ticks` intervals of 100 ms, and returns the kind and length of each message sent.
    fn sent_messages(
        scheduler: &mut SyncScheduler,
        connections: &mut Connections,
        from: Instant,
        ticks: u64,
    ) -> Vec<(MessageKind, usize)> {
        let keys = message::keys();
        let mut all = Vec::new();
        let mut send = |_: GroupId, kind: MessageKind, batch: &Batch| {
            let length = encode(&message::test_header(), kind, batch, &keys).len();
            all.push((kind, length));
            length
        };
        for tick in 0..ticks {
            let now = Instant(from.0 + tick * 100_000_000);
            scheduler.send_due(now, &mut [(WEB, &mut *connections)], &mut send);
            scheduler.send_due(now, &mut [(WEB, &mut *connections)], &mut send);
        }
        all
    }

    fn with(count: u32) -> Connections {
        let mut connections = Connections::default();
        let many = (0..count).map(|number| {
            let mut connection = client((number >> 8) as u16);
            connection.client.port = 1 + (number & 255) as u16;
            connection
        });
        connections.resync(&many.collect(), START, true, usize::MAX);
        connections
    }

    const START: Instant = Instant(1_000_000_000);

    #[test]
    fn new_connections_are_sent_once_and_the_list_each_second() {
        let (mut scheduler, mut connections) = (SyncScheduler::new(&[WEB]), Connections::default());
        connections.opened(client(1), START, 9);
        let all = sent_messages(&mut scheduler, &mut connections, START, 20);
        let kinds: Vec<MessageKind> = all.iter().map(|(kind, _)| *kind).collect();
        let whole = MessageKind::Listed { is_first: true, is_last: true };
        assert_eq!(kinds, [whole, MessageKind::Opened, whole]);
        connections.ended(client(1), START, true);
        let ended = sent_messages(&mut scheduler, &mut connections, START.after(Duration::from_secs(2)), 1);
        assert_eq!(ended.last().map(|(kind, _)| *kind), Some(MessageKind::Ended));
    }

    #[test]
    fn longest_list_takes_ten_seconds_at_100_kb_a_second() {
        let (mut scheduler, mut connections) = (SyncScheduler::new(&[WEB]), with(65_536));
        let all = sent_messages(&mut scheduler, &mut connections, START, 100);
        let ends =
            |(kind, _): &&(MessageKind, usize)| matches!(kind, MessageKind::Listed { is_last: true, .. });
        assert!(all.iter().filter(ends).count() >= 1, "{}", all.len());
        let bytes: usize = all.iter().map(|(_, length)| length).sum();
        assert!((300_000..=1_010_000).contains(&bytes), "{bytes} bytes in 10 s");
    }

    #[test]
    fn flood_is_rate_limited_and_the_flush_is_immediate() {
        let (mut scheduler, mut connections) = (SyncScheduler::new(&[WEB]), Connections::default());
        (0..10_000).for_each(|number| connections.opened(client(number), START, usize::MAX));
        let at = START.after(Duration::from_secs(1));
        let bytes: usize =
            sent_messages(&mut scheduler, &mut connections, at, 2).iter().map(|(_, length)| length).sum();
        assert!((20_000..23_000).contains(&bytes), "{bytes} bytes in 200 ms");

        connections.gate_closed(at);
        let mut sent_count = 0;
        scheduler.flush(WEB, &mut connections, at, &mut |_, _, batch| {
            sent_count += batch.connections.len();
            1408
        });
        assert!(sent_count > 5_000, "{sent_count}");
    }
}
