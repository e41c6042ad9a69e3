//! Decides when a holder advertises `max_deadtime`. It cannot serve past its promises, but it can ask for longer
//! ones, and a lease that has just lapsed under loss is likely to lapse again.
//!
//! ```text
//!          a lapsed lease is regained
//! off ----------------------------------> on --+ a gap that would have ended the lease
//!  ^                                      | ^  | under the normal deadtime
//!  +--------------------------------------+ +--+
//!    a minute without such a gap, or no lease left
//! ```

use core::time::Duration;

use crate::base::Instant;

/// The time without a gap after which the backoff ends.
const CALM: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    /// `None` while the backoff is off.
    pub(crate) ends_at: Option<Instant>,
    /// The time at which the leases would expire under the normal deadtime, as of the previous round.
    gap_from: Instant,
}

impl Backoff {
    pub(crate) const fn new(ends_at: Option<Instant>) -> Self {
        Self {
            ends_at,
            gap_from: Instant::NEVER,
        }
    }

    pub(crate) const fn is_on(&self) -> bool {
        self.ends_at.is_some()
    }

    pub(crate) const fn begin(&mut self, now: Instant) {
        *self = Self::new(Some(now.after(CALM)));
    }

    /// Prolongs or ends the backoff. `normal_expiry` is when the leases would expire under the normal deadtime,
    /// or `None` if this node has none, and campaigns for none.
    pub(crate) fn observe(&mut self, normal_expiry: Option<Instant>, now: Instant) {
        let Some((ends_at, normal_expiry)) = self.ends_at.zip(normal_expiry) else {
            self.ends_at = None;
            return;
        };
        // The acknowledgement that ends a gap has been counted by now, so the previous expiry decides.
        let has_gap = now >= core::mem::replace(&mut self.gap_from, normal_expiry);
        let ends_at = if has_gap { now.after(CALM) } else { ends_at };
        self.ends_at = (now < ends_at).then_some(ends_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::at;

    #[test]
    fn ends_a_minute_after_the_last_gap_or_with_the_leases() {
        let mut backoff = Backoff::new(None);
        backoff.observe(Some(at(0)), at(1));
        backoff.observe(Some(at(0)), at(2));
        assert!(!backoff.is_on(), "only a regained lease begins it");
        backoff.begin(at(10));
        let minute_after = |time: u64| Some(at(time).after(CALM));
        // Columns: the time, the expiry under the normal deadtime, and the expected end.
        for (now, expiry, ends_at) in [
            (at(11), at(20), minute_after(10)),
            (at(19), at(30), minute_after(10)),
            (at(31), Instant::NEVER, minute_after(31)),
            (at(30).after(CALM), Instant::NEVER, minute_after(31)),
            (at(31).after(CALM), Instant::NEVER, None),
        ] {
            backoff.observe(Some(expiry), now);
            assert_eq!(backoff.ends_at, ends_at, "{now:?}");
        }
        backoff.begin(at(10));
        backoff.observe(None, at(11));
        assert!(!backoff.is_on());
    }
}
