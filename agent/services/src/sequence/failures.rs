//! Counts the failures of a group's services, and derives the restart backoff and the node's penalty. No IO;
//! time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use agent_config::services::Restarts;
use agent_core::Instant;

/// The backoff after too many failures. It doubles each time, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// After too many failures, other nodes are preferred for this long after the last one.
const PENALTY: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug)]
pub(crate) struct Failures {
    restarts: Restarts,
    /// The latest failures, at most as many as restarts are allowed.
    recent: VecDeque<Instant>,
    /// No service is started before this time.
    backoff_until: Instant,
    backoffs: u32,
    /// Other nodes are preferred until this time. Set when the restarts are used up.
    penalized_until: Instant,
    /// True if the penalty is from before the latest command to run.
    pub(crate) is_inherited: bool,
}

impl Failures {
    pub(crate) const fn new(restarts: Restarts) -> Self {
        let never = Instant::ZERO;
        Self {
            restarts,
            recent: VecDeque::new(),
            backoff_until: never,
            backoffs: 0,
            penalized_until: never,
            is_inherited: false,
        }
    }

    pub(crate) const fn set_restarts(&mut self, restarts: Restarts) {
        self.restarts = restarts;
    }

    /// Counts one failure. Backoff begins after too many, or if the failure is permanent.
    pub(crate) fn add(&mut self, is_permanent: bool, now: Instant) {
        let recent = self.recent(now).count();
        self.recent.truncate(recent);
        if recent < self.restarts.most && !is_permanent {
            self.recent.push_front(now);
            if self.is_penalized(now) {
                self.penalize(now);
            }
            return;
        }
        if now.since(self.backoff_until) >= self.restarts.window {
            self.backoffs = 0;
        }
        self.recent.clear();
        self.backoff_until =
            now.after(BACKOFF_MIN.saturating_mul(1 << self.backoffs.min(16)).min(BACKOFF_MAX));
        self.backoffs = self.backoffs.saturating_add(1);
        self.penalize(now);
    }

    /// Makes other nodes preferred for [`PENALTY`].
    pub(crate) fn penalize(&mut self, now: Instant) {
        self.penalized_until = now.after(PENALTY);
        self.is_inherited = false;
    }

    /// Lifts the penalty.
    pub(crate) const fn clear_penalty(&mut self) {
        self.penalized_until = Instant::ZERO;
    }

    /// Returns how many more failures lead only to a restart.
    pub(crate) fn restarts_left(&self, now: Instant) -> usize {
        if self.is_backing_off(now) { 0 } else { self.restarts.most.saturating_sub(self.recent(now).count()) }
    }

    pub(crate) fn is_backing_off(&self, now: Instant) -> bool {
        now < self.backoff_until
    }

    pub(crate) fn is_penalized(&self, now: Instant) -> bool {
        now < self.penalized_until
    }

    pub(crate) fn end_backoff(&mut self, now: Instant) {
        self.backoff_until = self.backoff_until.min(now);
    }

    /// Returns the next time at which one of the queries above changes its result.
    pub(crate) fn next_change(&self, now: Instant) -> Instant {
        let forgotten = self.recent(now).last().map(|oldest| oldest.after(self.restarts.window));
        let ends = [self.backoff_until, self.penalized_until].into_iter().filter(|until| *until > now);
        ends.chain(forgotten).min().unwrap_or(Instant::NEVER)
    }

    fn recent(&self, now: Instant) -> impl Iterator<Item = &Instant> {
        self.recent.iter().take_while(move |at| now.since(**at) < self.restarts.window)
    }
}
