//! The state machine of one virtual IP (VIP). At most one operation, an add or a removal, is pending at a time. Each has its
//! own number, so that a late result of an earlier one is ignored.
//!
//! ```text
//!               start                     done
//! Released ---------------> acquiring ---------> Held <--- found --- Released
//!    ^                       ^  |  |              | |
//!    |  done           start |  |  | stop         | | stop
//!    |                       |  |  v              | |
//!    +---- releasing <-------|--|-----------------+ |
//!            |   ^           |  | failed            |
//!     failed |   | due       |  v                   |
//!            v   |         Failed (acquire) <- repair
//!       Failed (release)
//! ```
//! A failed operation is retried with exponential backoff. A release supersedes a pending acquisition. An operation fails
//! after [`OPERATION_TIMEOUT`] without a result, since the thread that executes it may be blocked in the kernel.

use core::time::Duration;

use crate::base::{Failure, Instant};

/// The number of attempts to add a VIP before this node gives up.
const ACQUIRE_TRIES_MAX: u32 = 3;
/// The backoff after the first failure. It quadruples with each further one.
const BACKOFF_INITIAL: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The backoff after the last attempt, while the group is served without the VIP.
const BACKOFF_GIVEN_UP: Duration = Duration::from_secs(10);
/// The time for which other nodes are preferred after this one could not add one of the group's VIPs.
const REFUSED_FOR: Duration = Duration::from_secs(600);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum interval between two repairs of a VIP that another program keeps removing.
const REPAIR_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Acquire,
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddressState {
    Released,
    Held,
    /// The operation is pending after `tries` failures, and times out at `until`.
    Pending {
        operation: Operation,
        tries: u32,
        until: Instant,
    },
    /// The operation failed, and is not retried before `retry_at`. After a failed release, the VIP may still
    /// be active here.
    Failed {
        operation: Operation,
        tries: u32,
        retry_at: Instant,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddressEvent {
    /// The group needs the VIP here.
    Start,
    /// The group needs the VIP removed.
    Stop,
    /// The pending operation succeeded.
    Done,
    /// The pending operation failed.
    Fail,
    /// The pending operation timed out.
    Overdue,
    /// Another program removed the VIP, which must be restored.
    Repair,
    /// The VIP was found on an interface.
    Found,
}

impl AddressState {
    /// Returns the state of an operation that starts at `now`, after `tries` failures.
    fn pending(operation: Operation, tries: u32, now: Instant) -> Self {
        Self::Pending {
            operation,
            tries,
            until: now.after(OPERATION_TIMEOUT),
        }
    }

    /// Returns the state of an operation that has failed for the `tries`-th time at `now`.
    fn failed(operation: Operation, tries: u32, now: Instant) -> Self {
        let is_given_up = operation == Operation::Acquire && tries >= ACQUIRE_TRIES_MAX;
        let delay = if is_given_up {
            BACKOFF_GIVEN_UP
        } else {
            backoff(tries)
        };
        Self::Failed {
            operation,
            tries,
            retry_at: now.after(delay),
        }
    }

    /// Returns the state after `event`. If that starts a new operation, the caller must execute it. `repair_at` is the
    /// earliest time of the next repair.
    fn on(self, event: AddressEvent, now: Instant, repair_at: Instant) -> Self {
        use AddressEvent::{Done, Fail, Found, Overdue, Repair, Start, Stop};
        use AddressState::{Failed, Held, Pending, Released};
        use Operation::{Acquire, Release};
        let begin = |operation, tries| Self::pending(operation, tries, now);
        let fail = |operation, tries| Self::failed(operation, tries, now);
        match (self, event) {
            (
                Released
                | Failed {
                    operation: Release, ..
                },
                Start,
            ) => begin(Acquire, 0),
            (
                Failed {
                    operation: Acquire,
                    tries,
                    retry_at,
                },
                Start,
            ) if now >= retry_at => begin(Acquire, if tries < ACQUIRE_TRIES_MAX { tries } else { 0 }),
            (
                Held
                | Pending {
                    operation: Acquire, ..
                }
                | Failed {
                    operation: Acquire, ..
                },
                Stop,
            ) => begin(Release, 0),
            (
                Failed {
                    operation: Release,
                    tries,
                    retry_at,
                },
                Stop,
            ) if now >= retry_at => begin(Release, tries),

            (
                Pending {
                    operation: Acquire, ..
                },
                Done,
            )
            | (Released, Found) => Held,
            (
                Pending {
                    operation: Release, ..
                },
                Done,
            ) => Released,
            // A retry would queue behind the blocked attempt, while another node may succeed.
            (
                Pending {
                    operation: Acquire, ..
                },
                Overdue,
            ) => fail(Acquire, ACQUIRE_TRIES_MAX),
            (Pending { operation, tries, .. }, Fail | Overdue) => fail(operation, tries.saturating_add(1)),

            (Held, Repair) if now >= repair_at => begin(Acquire, 0),
            (Held, Repair) => Failed {
                operation: Acquire,
                tries: 0,
                retry_at: repair_at,
            },
            (
                Released | Held | Pending { .. } | Failed { .. },
                Start | Stop | Done | Fail | Overdue | Repair | Found,
            ) => self,
        }
    }
}

/// Returns the backoff after `tries` failures.
fn backoff(tries: u32) -> Duration {
    BACKOFF_INITIAL
        .saturating_mul(4_u32.saturating_pow(tries.saturating_sub(1)))
        .min(BACKOFF_MAX)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Address {
    pub(super) state: AddressState,
    /// The number of the latest operation.
    attempt: u32,
    repair_at: Instant,
    /// True if another program removed the VIP, and it has not been restored yet.
    was_removed: bool,
    /// True if the VIP waits until another node has released it.
    pub(super) is_deferred: bool,
    /// The result of the precheck for adding the VIP.
    pub(super) is_addable: bool,
    /// The time until which other nodes are preferred, because the VIP could not be added here.
    refused_until: Option<Instant>,
    /// True if the group is served without this VIP.
    pub(super) is_skipped: bool,
}

impl Address {
    /// Creates a VIP that is not configured here.
    pub(super) const fn new() -> Self {
        Self {
            state: AddressState::Released,
            attempt: 0,
            repair_at: Instant::ZERO,
            was_removed: false,
            is_deferred: false,
            is_addable: true,
            refused_until: None,
            is_skipped: false,
        }
    }

    /// Returns whether the group still waits for this VIP.
    pub(super) fn is_missing(&self) -> bool {
        self.state != AddressState::Held && !self.is_deferred && !self.is_skipped
    }

    /// Returns whether the VIP cannot be added here, as far as is known.
    pub(super) fn is_refused(&self) -> bool {
        let was_refused = self.is_given_up() || self.refused_until.is_some();
        self.state != AddressState::Held && (!self.is_addable || was_refused)
    }

    /// Returns whether a skipped VIP should be retried.
    pub(super) const fn may_retry(&self) -> bool {
        self.is_skipped && self.is_addable && !self.is_deferred
    }

    /// Clears the record of earlier failures to add the VIP.
    pub(super) const fn forget_refusal(&mut self) {
        self.refused_until = None;
    }

    /// Clears that record once it has expired.
    pub(super) fn forget_old_refusal(&mut self, now: Instant) {
        self.refused_until = self.refused_until.filter(|until| now < *until);
    }

    /// Returns whether the VIP is held, or an operation on it is pending.
    pub(super) const fn is_active(&self) -> bool {
        matches!(self.state, AddressState::Held | AddressState::Pending { .. })
    }

    /// Returns whether the first attempt to add the VIP is pending.
    pub(super) const fn is_being_added(&self) -> bool {
        matches!(
            self.state,
            AddressState::Pending {
                operation: Operation::Acquire,
                tries: 0,
                ..
            }
        )
    }

    /// Returns whether the VIP could not be removed, and so may still be active here.
    pub(super) const fn is_stuck(&self) -> bool {
        matches!(
            self.state,
            AddressState::Failed {
                operation: Operation::Release,
                ..
            } | AddressState::Pending {
                operation: Operation::Release,
                tries: 1..,
                ..
            }
        )
    }

    /// Returns whether all attempts to add the VIP have failed.
    pub(super) const fn is_given_up(&self) -> bool {
        matches!(
            self.state,
            AddressState::Failed {
                operation: Operation::Acquire,
                tries: ACQUIRE_TRIES_MAX..,
                ..
            }
        )
    }

    /// Returns the number of attempts, if the last operation failed.
    pub(super) const fn tries(&self) -> Option<u32> {
        if let AddressState::Failed { tries, .. } = self.state {
            Some(tries)
        } else {
            None
        }
    }

    /// Records that another program removed the VIP. Returns whether it was held.
    pub(super) fn vanished(&mut self) -> bool {
        match self.state {
            AddressState::Held
            | AddressState::Pending {
                operation: Operation::Acquire,
                ..
            } => {
                self.was_removed = true;
            }
            // The VIP is gone, which completes the release.
            AddressState::Failed {
                operation: Operation::Release,
                ..
            } => self.state = AddressState::Released,
            AddressState::Released | AddressState::Pending { .. } | AddressState::Failed { .. } => {}
        }
        self.state == AddressState::Held
    }

    /// Restores the VIP if another program removed it. Returns the operation to execute, with its number.
    pub(super) fn repair(&mut self, now: Instant) -> Option<(Operation, u32)> {
        if self.state != AddressState::Held || !core::mem::take(&mut self.was_removed) {
            return None;
        }
        let repair = self.handle(AddressEvent::Repair, now);
        if repair.is_some() {
            self.repair_at = now.after(REPAIR_INTERVAL);
        }
        repair
    }

    /// Applies `event`. Returns the operation to execute, with its number.
    pub(super) fn handle(&mut self, event: AddressEvent, now: Instant) -> Option<(Operation, u32)> {
        let before = self.state;
        self.state = before.on(event, now, self.repair_at);
        if before != self.state && self.is_given_up() {
            self.refused_until = Some(now.after(REFUSED_FOR));
        } else if self.state == AddressState::Held {
            self.refused_until = None;
        }
        let AddressState::Pending { operation, .. } = self.state else {
            return None;
        };
        if before == self.state {
            return None;
        }
        self.was_removed = false;
        self.attempt = self.attempt.wrapping_add(1);
        Some((operation, self.attempt))
    }

    /// Fails the pending operation if it has timed out, and then returns the number of failed attempts.
    pub(super) fn expire(&mut self, now: Instant) -> Option<u32> {
        let AddressState::Pending { until, .. } = self.state else {
            return None;
        };
        if now < until {
            return None;
        }
        self.handle(AddressEvent::Overdue, now);
        self.tries()
    }

    /// Applies the result of an operation, unless it has been superseded.
    pub(super) fn complete(
        &mut self,
        operation: Operation,
        attempt: u32,
        result: Result<(), Failure>,
        now: Instant,
    ) {
        let is_pending =
            matches!(self.state, AddressState::Pending { operation: pending, .. } if pending == operation);
        if is_pending && attempt == self.attempt {
            self.handle(
                if result.is_ok() {
                    AddressEvent::Done
                } else {
                    AddressEvent::Fail
                },
                now,
            );
        }
    }

    /// Returns the time of the next timeout. A retry that is blocked has none, because it would stay due.
    pub(super) fn next_wakeup(&self, may_retry: bool) -> Instant {
        let next = match self.state {
            AddressState::Pending { until, .. } => until,
            AddressState::Failed { .. } if self.is_skipped && !self.is_addable => Instant::NEVER,
            AddressState::Failed { retry_at, .. } if may_retry && !self.is_deferred => retry_at,
            AddressState::Failed { .. } | AddressState::Released | AddressState::Held => Instant::NEVER,
        };
        self.refused_until.map_or(next, |until| next.min(until))
    }
}

#[cfg(test)]
#[path = "address_tests.rs"]
mod tests;
