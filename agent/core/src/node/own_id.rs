//! Examines the received heartbeats that have this node's own ID, as with `mcast`. They have looped back, are
//! replays, or come from a second host.
//!
//! *Duplicate*: only a heartbeat that is *ahead* of all that this host has sent can be from a host that was running
//! first. A newly started agent leaves the ID to that host, once the peers confirm it or if there is no peer to ask.

use crate::base::{Config, Instant, Start};

/// The number of this process's earlier incarnations that are remembered, because their heartbeats may still be in
/// flight.
const EARLIER_MAX: usize = 8;

/// The position of a heartbeat among those with one node ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub incarnation: u64,
    pub seq: u64,
}

/// The sender of a heartbeat with this node's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    ThisProcess,
    /// An earlier process, whose heartbeat was delayed or replayed, or a second host that is behind.
    Behind,
    /// A second host, unless this one has lost its state.
    Ahead,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OwnId {
    /// The last heartbeat of each earlier incarnation of this process.
    earlier: [Position; EARLIER_MAX],
    /// The time until which this process counts as newly started.
    new_until: Instant,
    /// The arrival of the first heartbeat that was ahead within that time.
    pub(super) incumbent_since: Option<Instant>,
}

impl OwnId {
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let new_until = match config.start {
            Start::Fresh => now.after(config.timing.initdead),
            Start::Resumed(_) => Instant::ZERO,
        };
        Self {
            earlier: [Position::default(); EARLIER_MAX],
            new_until,
            incumbent_since: None,
        }
    }

    /// Returns the state for this process's next incarnation. The present one has ended with `last_sent`.
    pub(super) fn after_rejoin(mut self, last_sent: Position) -> Self {
        if last_sent.seq != 0 {
            self.earlier.rotate_right(1);
            self.earlier[0] = last_sent;
        }
        self.incumbent_since = None;
        self
    }

    pub(super) fn examine(&mut self, received: Position, last_sent: Position, now: Instant) -> Sender {
        let covers = |own: &Position| received.incarnation == own.incarnation && received.seq <= own.seq;
        if covers(&last_sent) || self.earlier.iter().any(covers) {
            return Sender::ThisProcess;
        }
        if received < last_sent {
            return Sender::Behind;
        }
        if now < self.new_until {
            self.incumbent_since.get_or_insert(now);
        }
        Sender::Ahead
    }
}

#[cfg(test)]
mod tests {
    use super::Sender::{Ahead, Behind, ThisProcess};
    use super::*;
    use crate::base::{START, test_config};

    const fn position(incarnation: u64, seq: u64) -> Position {
        Position { incarnation, seq }
    }

    #[test]
    fn only_a_heartbeat_ahead_of_a_new_process_shows_an_incumbent() {
        let config = test_config(3);
        let later = START.after(config.timing.initdead);
        let table = [
            (position(50, 1000), START, ThisProcess, false),
            (position(49, 7), START, ThisProcess, false),
            (position(49, 8), START, Behind, false),
            (position(48, 2000), START, Behind, false),
            (position(50, 1001), START, Ahead, true),
            (position(51, 1), START, Ahead, true),
            (position(51, 1), later, Ahead, false),
        ];
        for (received, now, sender, has_incumbent) in table {
            let mut own_id = OwnId::new(&config, START).after_rejoin(position(49, 7));
            assert_eq!(
                own_id.examine(received, position(50, 1000), now),
                sender,
                "{received:?}"
            );
            assert_eq!(own_id.incumbent_since.is_some(), has_incumbent, "{received:?}");
            assert_eq!(own_id.after_rejoin(position(50, 1000)).incumbent_since, None);
        }
    }
}
