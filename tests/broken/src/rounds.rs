//! Lets the simulator choose how much a round evaluates. `build.rs` makes this a module of `node`.

use super::{Node, Work};
use crate::Instant;

impl Node {
    /// Runs a round as if promises had been extended.
    pub fn run_renewal(&mut self, now: Instant) {
        self.work = self.work.max(Work::Leases);
        self.handle_timeout(now);
    }

    pub fn run_full_evaluation(&mut self, now: Instant) {
        self.work = Work::Everything;
        self.handle_timeout(now);
    }
}
