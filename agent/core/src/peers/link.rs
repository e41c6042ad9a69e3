//! Tracks the state of one link to one peer from its receive times. The state is shown to the operator and helps to choose
//! links. A node is never declared dead because of one link.
//!
//! ```text
//!            frame                 overdue                 expired
//! Unknown ----------> Up -------------------------> Late -----------> Dead
//!                      ^     (Up also expires)        |                 |
//!                      |                              v                 |
//!                      +------------------ RECOVERY_FRAMES frames ------+
//! ```
//! A late or dead link recovers only after several frames without a gap, so that a marginal link does not flap.
//! The timeouts of each link scale with the interval that the peer advertises on it.

use core::time::Duration;

use agent_common::Reception;

use crate::base::{Instant, LinkSample, LinkState, LinkView};

use super::loss::{GapHistory, LossWindow};
use super::round_trip::RoundTrip;

/// The number of frames that a late or dead link must deliver before it is up again. A broken cable may still
/// pass one.
pub(crate) const RECOVERY_FRAMES: u64 = 3;

/// An input of the link state machine, derived from the last receive time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkEvent {
    /// A frame arrived within warntime. `good_frames` counts the frames since the last long gap.
    Fresh { good_frames: u64 },
    /// No frame for longer than warntime.
    Overdue,
    /// No frame for longer than the deadtime.
    Expired,
}

impl LinkState {
    const fn on(self, event: LinkEvent) -> Self {
        match (self, event) {
            (Self::Unknown | Self::Up, LinkEvent::Fresh { .. }) => Self::Up,
            (Self::Late | Self::Dead, LinkEvent::Fresh { good_frames }) if good_frames >= RECOVERY_FRAMES => {
                Self::Up
            }
            (Self::Unknown | Self::Up | Self::Late, LinkEvent::Overdue) => Self::Late,
            (Self::Unknown | Self::Up | Self::Late | Self::Dead, LinkEvent::Expired) => Self::Dead,
            (Self::Late | Self::Dead, LinkEvent::Fresh { .. } | LinkEvent::Overdue) => self,
        }
    }
}

/// The interval and timeouts of one link to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkTiming {
    /// The gap after which the link is late.
    pub(crate) warntime: Duration,
    /// The gap after which the link is dead.
    pub(crate) deadtime: Duration,
    /// Interval of a slow or serial link, `None` for a link that carries every heartbeat.
    pub(crate) interval: Option<Duration>,
}

/// One link of one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Link {
    state: LinkState,
    pub(super) at: Option<Instant>,
    frames: u64,
    /// The frame count at the last long gap.
    frames_at_fault: u64,
    timing: LinkTiming,
    loss: LossWindow,
    gaps: GapHistory,
    pub(super) round_trip: RoundTrip,
}

impl Link {
    /// Resets the counters after a restart of the peer. The link state is kept.
    pub(crate) fn restart(&mut self) {
        self.frames = 0;
        self.frames_at_fault = 0;
        self.loss.reset();
        self.gaps = GapHistory::default();
        self.round_trip.reset();
    }

    /// Processes this link's part of a sample. Returns the old and the new state.
    pub(crate) fn update(
        &mut self,
        sample: &LinkSample,
        read_at: Instant,
        timing: LinkTiming,
    ) -> (LinkState, LinkState) {
        let before = self.state;
        let Some(at) = sample.at.or(self.at) else {
            return (before, before);
        };
        if self.timing.interval != timing.interval {
            self.loss.reset();
        }
        self.timing = timing;
        if sample.at.is_some() && sample.frames != self.frames {
            let was_silent = self.at.is_some_and(|before| at > before.after(timing.warntime));
            if was_silent && before == LinkState::Late {
                self.frames_at_fault = sample.frames.saturating_sub(1);
            }
            if self.at.is_some_and(|before| at > before.after(timing.deadtime)) {
                self.loss.resume(sample, at);
            }
            self.frames = sample.frames;
            self.loss.record(sample, at);
            self.gaps.record(sample);
            self.round_trip.arrived(at, sample.sent_ns);
        }
        self.at = Some(at);
        let good_frames = self.frames.saturating_sub(self.frames_at_fault);
        let event = if read_at > at.after(timing.deadtime) {
            LinkEvent::Expired
        } else if read_at > at.after(timing.warntime) {
            LinkEvent::Overdue
        } else {
            LinkEvent::Fresh { good_frames }
        };
        self.state = before.on(event);
        let is_silent = match event {
            LinkEvent::Expired => true,
            LinkEvent::Overdue => self.state == LinkState::Late,
            LinkEvent::Fresh { .. } => false,
        };
        if is_silent {
            self.frames_at_fault = self.frames;
        }
        if self.state == LinkState::Dead {
            self.round_trip.reset();
        }
        (before, self.state)
    }

    /// Returns whether heartbeats arrive on this link.
    pub(crate) const fn is_up(&self) -> bool {
        matches!(self.state, LinkState::Up | LinkState::Late)
    }

    /// Returns how the peer is received. Unlike the state, this recovers with the first frame.
    pub(crate) fn reception(&self) -> Reception {
        match self.state {
            LinkState::Unknown => Reception::Unknown,
            LinkState::Late | LinkState::Dead if self.frames == self.frames_at_fault => Reception::Silent,
            // A slow link skips sequence numbers.
            _ if self.timing.interval.is_some() => Reception::Unmeasured,
            LinkState::Up | LinkState::Late | LinkState::Dead => self.gaps.reception(),
        }
    }

    /// Returns whether the link is late or dead, or has recently lost a frame.
    pub(crate) fn has_fault(&self) -> bool {
        let has_lost = self.gaps.has_any() && self.timing.interval.is_none();
        has_lost || matches!(self.state, LinkState::Late | LinkState::Dead)
    }

    /// Returns the one-way delay that is sent to the peer, which computes the round-trip time from it.
    pub(crate) fn delay(&self) -> Option<i64> {
        self.round_trip.delay().filter(|_| self.is_up())
    }

    /// Returns the time at which the state changes unless a frame arrives.
    pub(crate) fn deadline(&self) -> Instant {
        let Some(at) = self.at else { return Instant::NEVER };
        let span = match self.state {
            LinkState::Up => self.timing.warntime.min(self.timing.deadtime),
            LinkState::Late => self.timing.deadtime,
            LinkState::Unknown | LinkState::Dead => return Instant::NEVER,
        };
        at.just_after(span)
    }

    pub(crate) fn view(&self) -> LinkView {
        LinkView {
            state: self.state,
            at: self.at,
            frames: self.frames,
            loss_ppm: self.loss.missed_ppm(self.timing.interval),
            rtt: self.round_trip.smoothed(),
        }
    }
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
