//! Schedules heartbeats: one per keepalive on an absolute schedule, without drift and without bursts after a
//! stall. A state change triggers an extra heartbeat, rate-limited by [`TRIGGERED_SPACING`].
//!
//! If a live peer sends more often, this node matches its rate, since that peer's leases need timely
//! acknowledgements.

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::{LinkId, LinkSet};

use crate::base::{Instant, Settings};

/// The minimum interval before a triggered heartbeat, or half a keepalive if that is less.
pub(super) const TRIGGERED_SPACING: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// The links to send on.
    pub(super) links: LinkSet,
    /// True if a keepalive interval has passed.
    pub(super) beat: bool,
}

/// The schedule of one link.
#[derive(Clone, Copy, Debug)]
struct LinkPace {
    keepalive: Duration,
    next: Instant,
}

/// The schedule of the node.
#[derive(Clone, Debug)]
pub(super) struct Pacer {
    configured: Duration,
    /// The configured keepalive, or that of a faster peer.
    keepalive: Duration,
    spacing: Duration,
    next: Instant,
    is_triggered: bool,
    trigger_from: Instant,
    /// Links that carry every heartbeat.
    fast: LinkSet,
    links: Vec<LinkPace>,
}

impl Pacer {
    /// Creates a schedule whose first heartbeat is due at `now`.
    pub(super) fn new(settings: &Settings, now: Instant) -> Self {
        let keepalive = settings.timing.keepalive;
        let links: Vec<LinkPace> = settings
            .links
            .iter()
            .map(|interval| LinkPace {
                keepalive: *interval,
                next: now,
            })
            .collect();
        Self {
            configured: keepalive,
            keepalive,
            spacing: TRIGGERED_SPACING.min(keepalive / 2),
            next: now,
            is_triggered: false,
            trigger_from: now,
            fast: select(&links, |link| link.keepalive == keepalive),
            links,
        }
    }

    /// Speeds up to `fastest`, the shortest keepalive of a live peer. Slow links keep their interval.
    pub(super) fn match_peer_rate(&mut self, fastest: Duration, now: Instant) {
        let keepalive = self.configured.min(fastest.max(TRIGGERED_SPACING));
        if keepalive == self.keepalive {
            return;
        }
        self.keepalive = keepalive;
        self.next = self.next.min(now.after(keepalive));
        let fast = LinkId::all()
            .zip(&mut self.links)
            .filter(|(id, _)| self.fast.contains(*id));
        for (_, link) in fast {
            link.keepalive = keepalive;
            link.next = self.next;
        }
    }

    /// Triggers an extra heartbeat, to advertise a state change.
    pub(super) const fn send_soon(&mut self) {
        self.is_triggered = !self.fast.is_empty();
    }

    pub(super) const fn keepalive(&self) -> Duration {
        self.keepalive
    }

    pub(super) fn all(&self) -> LinkSet {
        select(&self.links, |_| true)
    }

    /// Returns the links that carry every heartbeat.
    pub(super) const fn fast(&self) -> LinkSet {
        self.fast
    }

    /// Sends the next heartbeat on `link` at once, because its carrier is back.
    pub(super) fn link_came_up(&mut self, link: LinkId, now: Instant) {
        if let Some(link) = self.links.get_mut(link.index()) {
            link.next = link.next.min(now);
        }
        self.send_soon();
    }

    /// Returns the time at which the next heartbeat is due.
    pub(super) fn next_wakeup(&self) -> Instant {
        if self.is_triggered {
            self.next.min(self.trigger_from)
        } else {
            self.next
        }
    }

    /// Returns what is due at `now`, and advances the schedule. Heartbeats missed in a stall are skipped.
    pub(super) fn take(&mut self, now: Instant) -> Due {
        let beat = now >= self.next;
        if beat {
            self.next = advance(self.next, self.keepalive, now);
        } else if !self.is_triggered || now < self.trigger_from {
            return Due::default();
        }
        let triggered = if self.is_triggered {
            self.fast
        } else {
            LinkSet::EMPTY
        };
        let links = select(&self.links, |link| link.next <= now) | triggered;
        for link in self.links.iter_mut().filter(|link| link.next <= now) {
            link.next = advance(link.next, link.keepalive, now);
        }
        if !(links & self.fast).is_empty() {
            self.is_triggered = false;
            self.trigger_from = now.after(self.spacing);
        }
        Due { links, beat }
    }
}

/// Returns the first `from + k * step` that is later than `now`.
fn advance(from: Instant, step: Duration, now: Instant) -> Instant {
    let next = from.after(step);
    if next > now {
        return next;
    }
    let step_ns = u64::try_from(step.as_nanos()).unwrap_or(u64::MAX).max(1);
    let steps = now.0.saturating_sub(from.0) / step_ns + 1;
    Instant(from.0.saturating_add(steps.saturating_mul(step_ns)))
}

/// Returns the links that match `predicate`.
fn select(links: &[LinkPace], predicate: impl Fn(&LinkPace) -> bool) -> LinkSet {
    LinkId::all()
        .zip(links)
        .filter(|(_, link)| predicate(link))
        .map(|(id, _)| id)
        .collect()
}

#[cfg(test)]
#[path = "pacer_tests.rs"]
mod tests;
