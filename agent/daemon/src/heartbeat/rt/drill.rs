//! Simulates this node's death for `xbeat drill`: it stops sending and closes its gates for a while, but
//! keeps receiving.
//!
//! `agent_core` only sees that every send fails. Its leases expire as usual in that case, and the peers take over
//! as from a dead node.

use std::time::Duration;

use agent_common::GroupId;
use agent_common::ids::MAX_GROUPS;
use agent_core::Instant;

use crate::heartbeat::rt::Rt;

/// The gate state that the core has requested.
#[derive(Clone, Copy)]
struct RequestedGate {
    epoch: u64,
    expiry: Instant,
}

/// The current or last drill, and the state that is deferred until its end.
pub(super) struct Drill {
    is_on: bool,
    until: Instant,
    /// By group.
    gates: [RequestedGate; MAX_GROUPS],
}

impl Drill {
    pub(super) const fn new() -> Self {
        let shut = RequestedGate { epoch: 0, expiry: Instant::ZERO };
        Self { is_on: false, until: Instant::ZERO, gates: [shut; MAX_GROUPS] }
    }

    pub(super) const fn is_on(&self) -> bool {
        self.is_on
    }
}

impl Rt {
    pub(super) fn start_drill(&mut self, duration: Duration, now: Instant) {
        self.drill.is_on = true;
        self.drill.until = now.after(duration);
        self.apply_drill_state();
    }

    /// Ends the drill once its time is up, even if the command that started it is gone.
    pub(super) fn end_drill_if_due(&mut self, now: Instant) {
        if !self.drill.is_on || now < self.drill.until {
            return;
        }
        self.drill.is_on = false;
        self.apply_drill_state();
    }

    fn apply_drill_state(&mut self) {
        let is_muted = self.drill.is_on;
        self.parts.queues.leases.set_muted(is_muted);
        if let Some(serial) = &mut self.parts.serial {
            serial.set_muted(is_muted);
        }
        for (group, requested) in GroupId::all().zip(self.drill.gates) {
            self.write_gate(group, requested.epoch, requested.expiry);
        }
        self.changed = true;
    }

    /// Opens a group's gate until `expiry`. During a drill this is deferred.
    pub(super) fn write_gate(&mut self, group: GroupId, epoch: u64, expiry: Instant) {
        if let Some(requested) = self.drill.gates.get_mut(group.index()) {
            *requested = RequestedGate { epoch, expiry };
        }
        let (epoch, expiry) = if self.drill.is_on { (0, Instant::ZERO) } else { (epoch, expiry) };
        if let Some(gates) = &mut self.parts.gates {
            gates.write(group, epoch, expiry);
        }
        if let Some(probe_ports) = &self.parts.probe_ports {
            probe_ports.set_expiry(group, expiry);
        }
        self.parts.queues.gates.set(group, expiry != Instant::ZERO);
    }
}
