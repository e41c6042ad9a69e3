//! Measures the frame loss of a link over a sliding window. The counters are recorded once per second, and
//! the oldest record is the start of the window.

use core::time::Duration;

use agent_common::Reception;

use crate::base::{Instant, LinkSample};

/// The number of records. The window is between `MARKS - 1` and `MARKS` steps long.
const MARKS: usize = 8;
const STEP: Duration = Duration::from_secs(1);
const MILLION: u64 = 1_000_000;

/// A link's counters at one time.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    at: Instant,
    seq: u64,
    frames: u64,
}

/// The sliding window of one (peer, link).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LossWindow {
    /// Oldest first.
    marks: [Mark; MARKS],
    /// The number of valid entries at the end of `marks`.
    len: usize,
    newest: Mark,
}

impl LossWindow {
    /// Clears the window, because the peer's counters have restarted.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Restarts the window at the link's current counters, because the link was dead. That is an outage, and
    /// says nothing about the quality of the link now.
    pub(crate) fn resume(&mut self, link: &LinkSample, at: Instant) {
        self.reset();
        self.push(Mark {
            at,
            seq: link.seq,
            frames: link.frames,
        });
    }

    /// Records the link's current counters.
    pub(crate) fn record(&mut self, link: &LinkSample, at: Instant) {
        if self.len == 0 {
            // The first frame was received, so the window starts just before it.
            self.push(Mark {
                at,
                seq: link.first_seq.saturating_sub(1),
                frames: 0,
            });
        }
        self.newest = Mark {
            at,
            seq: link.seq,
            frames: link.frames,
        };
        if at >= self.marks[MARKS - 1].at.after(STEP) {
            self.push(self.newest);
        }
    }

    /// Returns the frame loss within the window, in ppm. A slow link carries only some of the sequence
    /// numbers, so its `interval` determines the expected count.
    pub(crate) fn missed_ppm(&self, interval: Option<Duration>) -> u32 {
        if self.len == 0 {
            return 0;
        }
        let oldest = self.marks[MARKS - self.len];
        let received = self.newest.frames.saturating_sub(oldest.frames);
        let sent = match interval {
            None => self.newest.seq.saturating_sub(oldest.seq),
            Some(step) => {
                let step = u64::try_from(step.as_nanos()).unwrap_or(u64::MAX).max(1);
                self.newest.at.0.saturating_sub(oldest.at.0) / step
            }
        };
        if sent == 0 {
            return 0;
        }
        let missed = sent.saturating_sub(received);
        u32::try_from(u128::from(missed) * u128::from(MILLION) / u128::from(sent)).unwrap_or(u32::MAX)
    }

    fn push(&mut self, mark: Mark) {
        self.marks.rotate_left(1);
        self.marks[MARKS - 1] = mark;
        self.len = (self.len + 1).min(MARKS);
    }
}

/// Which of a link's last [`Reception::WINDOW`] arrivals followed a loss. An outage counts once, however long it
/// lasts, so only lasting loss adds up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GapHistory {
    /// The newest arrival is the lowest bit.
    bits: u64,
    arrivals: u8,
    /// The link's highest sequence number minus its frame count, which grows with each loss.
    missed: u64,
}

impl GapHistory {
    /// Records that frames have arrived.
    pub(crate) fn record(&mut self, link: &LinkSample) {
        let missed = link.seq.saturating_sub(link.frames);
        let is_gap = self.arrivals != 0 && missed > self.missed;
        self.bits = self.bits << 1 | u64::from(is_gap);
        self.arrivals = self.arrivals.saturating_add(1);
        self.missed = missed;
    }

    pub(crate) const fn has_any(&self) -> bool {
        self.bits != 0
    }

    pub(crate) fn reception(&self) -> Reception {
        let gaps = u8::try_from(self.bits.count_ones()).ok();
        gaps.filter(|_| self.arrivals >= Reception::WINDOW)
            .map_or(Reception::Unmeasured, Reception::Gaps)
    }
}

#[cfg(test)]
#[path = "loss_tests.rs"]
mod tests;
