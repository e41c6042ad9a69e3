//! The simulator's event queue, ordered by true time (the simulator's reference clock). Simultaneous events
//! keep the order in which they were scheduled.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::database_server::Link;

/// A scheduled event. The type is small, since a run has millions of them.
///
/// `process` identifies the agent process for which the event was scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimEvent {
    Frame {
        to: u8,
        link: u8,
        packet: u32,
        is_replay: bool,
    },
    /// An agent begins an iteration of its main loop.
    Wake {
        node: u8,
        process: u32,
        /// The number of the timer that woke the agent. `None` if something else did.
        timer: Option<u32>,
    },
    /// An iteration continues that was interrupted after reading the clock.
    Read {
        node: u8,
        process: u32,
    },
    /// An interrupted iteration executes its next action.
    Act {
        node: u8,
        process: u32,
    },
    /// A virtual IP was added or removed.
    VipDone {
        node: u8,
        process: u32,
        group: u8,
        acquires: bool,
        attempt: u32,
    },
    /// The `clients` thread reports on a drain.
    DrainReport {
        node: u8,
        process: u32,
        group: u8,
        id: u64,
    },
    /// The persistent state is written to disk.
    Persist {
        node: u8,
        process: u32,
    },
    /// Services have started or stopped.
    Services {
        node: u8,
        group: u8,
        /// The sequence number of the command.
        number: u32,
    },
    /// An executor polls its replicated databases.
    Databases {
        node: u8,
    },
    /// A replica receives the writes of the primary on `from`, up to `newest`.
    Writes {
        to: u8,
        from: u8,
        group: usize,
        newest: u32,
    },
    /// The primary receives a confirmation from the replica on `from`.
    Confirmation {
        to: u8,
        from: u8,
        group: usize,
        link: Link,
    },
    /// A fence device powers `peer` off, on behalf of `node`.
    Fence {
        node: u8,
        process: u32,
        peer: u8,
    },
    Fenced {
        node: u8,
        process: u32,
        peer: u8,
        is_off: bool,
    },
    Watchdog {
        node: u8,
    },
    /// The executor of `node` checks whether an etcd request is due. `boot` is the machine's boot count at
    /// scheduling time.
    EtcdPoll {
        node: u8,
        boot: u32,
    },
    /// A request arrives at etcd: a compare-and-swap if it has a revision, otherwise a read.
    EtcdRequest {
        node: u8,
        boot: u32,
        number: u64,
        revision: Option<u64>,
    },
    /// The response from etcd arrives.
    EtcdResponse {
        node: u8,
        boot: u32,
        number: u64,
        is_written: bool,
        is_mine: bool,
        revision: u64,
    },
    Resume {
        node: u8,
        process: u32,
    },
    /// An agent starts, unless one is running.
    Start {
        node: u8,
        /// The previous agent process.
        process: u32,
    },
    Thaw {
        node: u8,
    },
    /// An agent that was granted a restart hands its state over.
    Handover {
        node: u8,
    },
    Unslew {
        node: u8,
    },
    /// An agent sends an echo request to the ping group.
    Ping {
        node: u8,
        process: u32,
    },
    Pong {
        node: u8,
        process: u32,
        /// When the request was sent, on the machine's clock.
        sent: u64,
    },
    /// The tie-break ping group replies to `node` from now on.
    PingReachable {
        node: u8,
    },
    /// Each node probes the gateway, if that is due.
    ProbeGateway,
    /// The clients send a request.
    Clients,
    Heal,
    /// The attacker replays heartbeats.
    Replay,
}

impl SimEvent {
    /// Returns the machine on which the event occurs. The event is delayed while that machine is frozen.
    pub(super) const fn machine(self) -> Option<u8> {
        if let Self::Wake { node, .. }
        | Self::Read { node, .. }
        | Self::Act { node, .. }
        | Self::VipDone { node, .. }
        | Self::Persist { node, .. }
        | Self::DrainReport { node, .. }
        | Self::Services { node, .. }
        | Self::Databases { node }
        | Self::Fenced { node, .. }
        | Self::EtcdPoll { node, .. }
        | Self::EtcdResponse { node, .. }
        | Self::Resume { node, .. }
        | Self::Start { node, .. }
        | Self::Ping { node, .. }
        | Self::Pong { node, .. }
        | Self::Handover { node } = self
        {
            Some(node)
        } else {
            None
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Each event with its true time and a unique sequence number.
    heap: BinaryHeap<Reverse<(u64, u64, SimEvent)>>,
    scheduled: u64,
}

impl Queue {
    pub(super) fn schedule(&mut self, at: u64, event: SimEvent) {
        self.scheduled += 1;
        self.heap.push(Reverse((at, self.scheduled, event)));
    }

    /// Removes and returns the next event, unless it is after `end`.
    pub(super) fn next(&mut self, end: u64) -> Option<(u64, SimEvent)> {
        if self.heap.peek()?.0.0 > end {
            return None;
        }
        self.heap.pop().map(|Reverse((at, _, event))| (at, event))
    }

    pub(super) const fn scheduled(&self) -> u64 {
        self.scheduled
    }
}
