//! How fast database clients write. Only the time around a fault needs a high rate, to show what is lost. For the rest of a test it
//! would only take the processors from the servers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;

use super::clock;

/// How many times longer an idle client waits between two writes.
const IDLE_FACTOR: u32 = 10;
/// How many acknowledged writes show that the clients have reached full speed.
const WARM_UP_WRITES: usize = 100;

/// Idle at first.
#[derive(Debug, Default)]
pub(super) struct Pace {
    is_fast: AtomicBool,
    /// For benchmarks.
    stays_fast: AtomicBool,
}

impl Pace {
    /// Returns the present interval of a client that writes every `fast` at full speed.
    pub(super) fn interval(&self, fast: Duration) -> Duration {
        let is_fast = self.is_fast.load(Ordering::Relaxed) || self.stays_fast.load(Ordering::Relaxed);
        if is_fast { fast } else { fast * IDLE_FACTOR }
    }

    /// Goes to full speed, and waits until `acknowledged` has grown by a series of writes.
    pub(super) fn speed_up(&self, acknowledged: impl Fn() -> usize) -> Result<()> {
        self.is_fast.store(true, Ordering::Relaxed);
        let enough = acknowledged() + WARM_UP_WRITES;
        clock::wait_until("a series of acknowledged writes", || Ok(acknowledged() >= enough))
    }

    pub(super) fn slow_down(&self) {
        self.is_fast.store(false, Ordering::Relaxed);
    }

    pub(super) fn stay_fast(&self) {
        self.stays_fast.store(true, Ordering::Relaxed);
    }
}
