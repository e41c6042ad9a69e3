//! The gate of one group, as the kernel was last told: until when packets to and from its addresses may pass. The gate shuts by
//! itself at that time, whatever happens to this process.

use agent_common::GroupId;

use crate::base::{Action, Actions, Change, GateBy, Instant};

#[derive(Clone, Copy, Debug)]
pub(super) struct Gate {
    /// Whether the services can answer. Nobody is let in before.
    pub(super) are_services_up: bool,
    /// Whether the group had no services at first, and got some since this process began. Clients stay let in while these start.
    pub(super) has_first_services: bool,
    /// Until when the health checks let this node serve.
    pub(super) healthy_until: Instant,
    /// The epoch that was last written to the kernel.
    epoch: u64,
    expiry: Instant,
    /// The state that people were last told.
    is_open: bool,
}

impl Gate {
    /// A gate that a process before this one may have left open: the first write shuts it.
    pub(super) const fn of_unknown_state(has_first_services: bool) -> Self {
        Self {
            are_services_up: false,
            has_first_services,
            healthy_until: Instant::NEVER,
            epoch: 0,
            expiry: Instant::NEVER,
            is_open: false,
        }
    }

    /// Whether clients are let in.
    pub(super) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Tells the kernel that this node holds `group` until `held_until`, if that has changed. [`Instant::ZERO`]: this node does not hold it.
    #[inline]
    pub(super) fn write(
        &mut self,
        group: GroupId,
        epoch: u64,
        held_until: Instant,
        by: GateBy,
        now: Instant,
        out: &mut Actions,
    ) {
        let expiry = if self.are_services_up {
            held_until
        } else {
            Instant::ZERO
        };
        let stays_shut = expiry == Instant::ZERO && self.expiry == Instant::ZERO;
        if (epoch, expiry) != (self.epoch, self.expiry) && !stays_shut {
            self.epoch = epoch;
            self.expiry = expiry;
            out.push(Action::Gate { group, epoch, expiry });
        }
        let open = expiry > now;
        if open != self.is_open {
            self.is_open = open;
            out.tell(now, Change::Gate { group, open, by });
        }
    }
}
