//! Tracks whether clients can reach the group's VIPs on this node, which takes a carrier, and perhaps a BGP session or a
//! probe port. A holder that lacks one yields the group to an eligible node that has all. If none has, as behind a restarting
//! switch, the group stays. `placement` decides when.
//!
//! ```text
//!      lost             a deadtime later
//! Open ------> Missing ------------------> Lost
//!  ^     back     |                          |
//!  +--------------+--------------------------+
//! ```

use crate::base::{Access, Instant};

impl Access {
    /// Updates the state. A new loss becomes [`Access::Lost`] at `until`.
    pub(super) fn change(&mut self, is_open: bool, until: Instant) {
        *self = match *self {
            _ if is_open => Self::Open,
            Self::Open => Self::Missing { until },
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
            Self::Open | Self::Lost => Instant::NEVER,
        }
    }
}
