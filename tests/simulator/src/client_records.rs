//! Holds what `clients` records: the holders' tenures, and what was delivered to each node.

use super::packet::{LINKS, NODES};
use super::report::Violation;
use super::script::fault::Operation;

/// The time of one node as the holder.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenure {
    pub(super) node: u8,
    pub(super) since: u64,
    /// The last sample at which its gate was open.
    pub(super) until: u64,
    /// Whether it could have gone on serving then.
    pub(super) had_clients: bool,
    /// The nodes to which a move would then have been against the evidence.
    pub(super) vetoed: [bool; NODES],
    /// Whether it has ever failed its clients or a check, or may have seemed to lose packets.
    pub(super) had_fault: bool,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) evidence: Evidence,
    /// All tenures, the latest last.
    pub(super) tenures: Vec<Tenure>,
    /// The time for which a holder serves until its clients overload it.
    pub(super) overloads_after: Option<u64>,
    /// By node: the time until which its service is overloaded.
    pub(super) overloaded_until: [u64; NODES],
    /// By node: since when the evidence has called for it to rescue the clients.
    pub(super) called_since: [Option<u64>; NODES],
    /// The first violation. It does not end the run, so that all runs of two policies can be compared.
    pub(super) violation: Option<Violation>,
}

/// The time since which a condition has held.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Since(pub(super) Option<u64>);

impl Since {
    pub(super) fn update(&mut self, holds: bool, now: u64) {
        self.0 = holds.then(|| self.0.unwrap_or(now));
    }

    pub(super) fn is_before(self, at: u64) -> bool {
        self.0.is_some_and(|since| since <= at)
    }
}

/// The record of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    /// By peer and link: the arrival of its last heartbeat.
    pub(super) heard_at: [[Option<u64>; LINKS]; NODES],
    /// By peer: heartbeats pass in both directions, on some link.
    pub(super) in_contact: [Since; NODES],
    /// Its agent runs, and is not paused.
    pub(super) running: Since,
    pub(super) without_carrier: Since,
    /// It has a failed check that stands for its clients.
    pub(super) failing: Since,
    /// It exchanges no heartbeats on the clients' network, while two other nodes do, and one tells it so.
    pub(super) isolated: Since,
    /// Its gateway would answer every probe, and would answer none.
    pub(super) reaching: Since,
    pub(super) unreaching: Since,
    /// The probes that it has sent in a row without an answer, and whether its agent ever got one.
    pub(super) missed_probes: u32,
    pub(super) was_answered: bool,
    pub(super) silent_gateway: Since,
    /// The time of the last command, and whether that was a takeover.
    pub(super) commanded_at: Option<u64>,
    pub(super) is_pinned: bool,
}

#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) nodes: [Record; NODES],
    /// The last time at which a part of the clients' network was repaired, and at which one broke.
    pub(super) repaired_at: u64,
    pub(super) broken_at: u64,
    /// The last start of an agent.
    pub(super) started_at: u64,
}

impl Evidence {
    pub(super) const fn record_heartbeat(&mut self, from: u8, to: u8, link: u8, now: u64) {
        self.nodes[to as usize].heard_at[from as usize][link as usize] = Some(now);
    }

    pub(super) const fn record_probe(&mut self, node: u8, is_answered: bool) {
        let record = &mut self.nodes[node as usize];
        record.was_answered |= is_answered;
        record.missed_probes = if is_answered { 0 } else { record.missed_probes + 1 };
    }

    pub(super) fn record_start(&mut self, node: u8, keeps_state: bool, now: u64) {
        let record = &mut self.nodes[usize::from(node)];
        self.started_at = now;
        record.running = Since(None);
        record.missed_probes = 0;
        record.was_answered &= keeps_state;
        // A path that has never worked for this process is no evidence.
        if !keeps_state {
            record.heard_at = Default::default();
        }
    }

    pub(super) fn record_command(&mut self, node: u8, operation: Operation, now: u64) {
        let record = &mut self.nodes[usize::from(node)];
        record.commanded_at = Some(now);
        record.is_pinned |= operation == Operation::Takeover;
    }

    pub(super) const fn record_change(&mut self, is_repair: bool, now: u64) {
        *if is_repair { &mut self.repaired_at } else { &mut self.broken_at } = now;
    }
}
