//! Measures the frequency of the host's time stamp counter, which emulated machines share. A guest that
//! calibrates it on a busy host can end up with a clock that runs several times too fast.

use std::sync::LazyLock;

use crate::lab::clock;

const MEASUREMENT_NS: u64 = 200_000_000;
/// Number of readings, of which the least interrupted one counts.
const READINGS: usize = 10;

pub(super) static KHZ: LazyLock<u64> = LazyLock::new(|| {
    let start = Reading::best();
    clock::sleep_until(start.at_ns + MEASUREMENT_NS);
    let end = Reading::best();
    (end.ticks - start.ticks) * 1_000_000 / (end.at_ns - start.at_ns)
});

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reading {
    error_ns: u64,
    at_ns: u64,
    ticks: u64,
}

impl Reading {
    fn new() -> Self {
        let at_ns = clock::now_ns();
        // SAFETY: every x86-64 processor has the instruction, which accesses no memory.
        let ticks = unsafe { std::arch::x86_64::_rdtsc() };
        Self { error_ns: clock::now_ns() - at_ns, at_ns, ticks }
    }

    fn best() -> Self {
        (1..READINGS).fold(Self::new(), |best, _| best.min(Self::new()))
    }
}
