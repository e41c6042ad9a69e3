//! Tracks the fencing of one peer: the pending request, retries with backoff, and the result.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::time::Instant;

/// The initial backoff is the fence timeout divided by this number. It doubles with each consecutive failure,
/// up to the timeout.
const BACKOFF_DIVISOR: u32 = 32;
/// The number of consecutive failures after which another node should try.
const FAILURES_MAX: u32 = 3;

/// The fencing state of one peer. It is passed to the next process at a restart, so its serialized names are
/// fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The pending request: its time, and the peer's incarnation at that time.
    #[serde(rename = "ordered")]
    pending: Option<(Instant, u64)>,
    /// True if that request was cancelled.
    #[serde(rename = "is_taken_back", default)]
    is_cancelled: bool,
    /// The time of the latest successful request. `None` if the peer has been seen since.
    off_since: Option<Instant>,
    /// The time of the latest failed request.
    #[serde(rename = "failed")]
    failed_at: Instant,
    /// The number of consecutive failures.
    failures: u32,
    /// The end of the backoff.
    #[serde(rename = "next")]
    retry_at: Instant,
}

impl Fence {
    /// Starts a request to fence this incarnation of the peer, and returns true, unless one is pending or the
    /// backoff is running. A request without a result counts as failed after twice `fence_timeout`.
    pub(crate) fn try_start(&mut self, incarnation: u64, fence_timeout: Duration, now: Instant) -> bool {
        if self
            .pending
            .is_some_and(|(at, _)| now >= at.after(fence_timeout * 2))
        {
            self.complete(false, incarnation, fence_timeout, now);
        }
        let is_due = self.pending.is_none() && now >= self.retry_at;
        if is_due {
            self.pending = Some((now, incarnation));
        }
        is_due
    }

    /// Cancels the pending request. Returns whether there was one to cancel.
    pub(crate) fn cancel(&mut self) -> bool {
        let is_new = self.pending.is_some() && !self.is_cancelled;
        self.is_cancelled |= is_new;
        is_new
    }

    /// Returns the earliest time at which [`Fence::try_start`] can succeed without further events.
    pub(crate) fn next_wakeup(&self, fence_timeout: Duration) -> Instant {
        self.pending
            .map_or(self.retry_at, |(at, _)| at.after(fence_timeout * 2))
    }

    /// Records the result of the pending request. `is_off` is true if the peer is confirmed to be off. The
    /// result is ignored if the peer has restarted since the request.
    pub(crate) fn complete(&mut self, is_off: bool, incarnation: u64, fence_timeout: Duration, now: Instant) {
        let Some((requested_at, fenced_incarnation)) = self.pending.take() else {
            return;
        };
        let was_cancelled = core::mem::take(&mut self.is_cancelled);
        if incarnation != fenced_incarnation {
            return;
        }
        if is_off {
            self.off_since = Some(requested_at);
            self.failures = 0;
        } else if !was_cancelled {
            let backoff = (fence_timeout / BACKOFF_DIVISOR)
                .saturating_mul(1 << self.failures.min(16))
                .min(fence_timeout);
            self.failed_at = requested_at;
            self.retry_at = now.after(backoff);
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Records the operator's confirmation that the peer is off. It applies to campaigns that begin before
    /// `until`.
    pub(crate) const fn confirm_off(&mut self, until: Instant) {
        self.off_since = Some(until);
    }

    /// Drops a request of the previous process, whose result this process will not receive.
    pub(crate) const fn forget_request(&mut self) {
        self.pending = None;
        self.is_cancelled = false;
    }

    /// Clears the fenced state, because the peer has been seen running.
    pub(crate) const fn peer_seen(&mut self) {
        self.off_since = None;
    }

    /// Returns whether a request made at or after `since` has fenced the peer, and the peer has not been seen
    /// since.
    pub(crate) fn is_fenced(&self, since: Instant) -> bool {
        self.off_since.is_some_and(|off_since| off_since >= since)
    }

    /// Returns whether another node should try: too many consecutive requests have failed, the last one made
    /// at or after `since`.
    pub(crate) fn keeps_failing(&self, since: Instant) -> bool {
        self.failures >= FAILURES_MAX && self.failed_at >= since
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::at;

    const TIME: Duration = Duration::from_secs(32);

    #[test]
    fn failures_back_off_and_success_lasts_until_the_peer_is_seen() {
        let mut fence = Fence::default();
        fence.complete(true, 7, TIME, at(1));
        assert!(!fence.is_fenced(Instant::ZERO), "no request was pending");
        let mut now = at(10);
        for (failures, backoff) in [(1, 1), (2, 2), (3, 4), (4, 8), (5, 16), (6, 32), (7, 32)] {
            assert!(fence.try_start(7, TIME, now) && !fence.try_start(7, TIME, now) && fence.is_pending());
            assert_eq!(
                fence.next_wakeup(TIME),
                now.after(TIME * 2),
                "waits for the result"
            );
            fence.complete(false, 7, TIME, now);
            assert_eq!(
                (fence.keeps_failing(now), fence.is_fenced(Instant::ZERO)),
                (failures >= FAILURES_MAX, false)
            );
            now = now.after(Duration::from_secs(backoff));
            assert_eq!(fence.next_wakeup(TIME), now);
        }
        assert!(fence.try_start(7, TIME, now));
        let answered = now.after(TIME);
        fence.complete(true, 7, TIME, answered);
        assert!(
            fence.is_fenced(now) && !fence.is_fenced(answered),
            "the time of the request counts, not that of the result"
        );
        assert!(!fence.keeps_failing(Instant::ZERO));
        assert!(fence.try_start(7, TIME, answered));
        fence.peer_seen();
        fence.complete(true, 8, TIME, answered);
        assert!(
            !fence.is_fenced(Instant::ZERO),
            "the peer restarted before the result arrived"
        );
        assert!(fence.try_start(8, TIME, now));
        let unanswered = now.after(TIME * 2);
        assert!(
            !fence.try_start(8, TIME, unanswered) && fence.failures == 1,
            "a timeout counts as a failure"
        );
        assert!(fence.try_start(8, TIME, unanswered.after(TIME)));
    }

    #[test]
    fn cancelled_request_is_no_failure_and_may_still_succeed() {
        for is_off in [false, true] {
            let mut fence = Fence::default();
            assert!(!fence.cancel(), "no request is pending");
            assert!(fence.try_start(7, TIME, at(10)));
            assert!(fence.cancel() && !fence.cancel(), "it is already cancelled");
            fence.complete(is_off, 7, TIME, at(11));
            assert_eq!((fence.is_fenced(at(10)), fence.failures), (is_off, 0));
            assert!(
                fence.try_start(7, TIME, at(11)) && fence.cancel(),
                "a new request can be cancelled again"
            );
        }
    }
}
