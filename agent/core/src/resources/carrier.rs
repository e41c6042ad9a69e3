//! The carrier of the interfaces that have one group's addresses. A holder without a carrier lets another owner with one take the
//! group, as if the holder had died. If no owner has a carrier, as behind a switch that restarts, the group stays where it is.
//! `lease/carrier_loss.rs` decides when.
//!
//! ```text
//!      lost             a deadtime later
//! Up --------> Missing ------------------> Lost
//!  ^              |  ^    gave way           |
//!  |     back     |  +-----------------------+
//!  +--------------+--------------------------+
//! ```

use crate::base::{Carrier, Instant};

impl Carrier {
    /// The interfaces have a carrier now, or not. A new loss leads to Lost at `until`.
    pub(super) fn change(&mut self, is_up: bool, until: Instant) {
        *self = match *self {
            _ if is_up => Self::Up,
            Self::Up => Self::Missing { until },
            Self::Missing { .. } | Self::Lost => *self,
        };
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.wake() <= now {
            *self = Self::Lost;
        }
    }

    /// The group leaves this node. If nobody takes it, it comes back and stays until `until`.
    pub(super) fn give_way(&mut self, until: Instant) {
        if *self != Self::Up {
            *self = Self::Missing { until };
        }
    }

    /// When time alone changes the state.
    pub(super) const fn wake(self) -> Instant {
        match self {
            Self::Missing { until } => until,
            Self::Up | Self::Lost => Instant::NEVER,
        }
    }
}
