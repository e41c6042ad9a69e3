//! Tracks the carrier of the interfaces that have a group's VIPs. A holder without a carrier yields the group to an eligible
//! node that has one. If none has, as behind a restarting switch, the group stays. `placement` decides when.
//!
//! ```text
//!      lost             a deadtime later
//! Up --------> Missing ------------------> Lost
//!  ^     back     |                          |
//!  +--------------+--------------------------+
//! ```

use crate::base::{Carrier, Instant};

impl Carrier {
    /// Updates the state. A new loss becomes [`Carrier::Lost`] at `until`.
    pub(super) fn change(&mut self, is_up: bool, until: Instant) {
        *self = match *self {
            _ if is_up => Self::Up,
            Self::Up => Self::Missing { until },
            Self::Missing { .. } | Self::Lost => *self,
        };
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.next_wakeup() <= now {
            *self = Self::Lost;
        }
    }

    /// Returns the time at which the state times out.
    pub(super) const fn next_wakeup(self) -> Instant {
        match self {
            Self::Missing { until } => until,
            Self::Up | Self::Lost => Instant::NEVER,
        }
    }
}
