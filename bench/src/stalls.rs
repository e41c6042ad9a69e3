//! Detects stalls of the machine itself. Virtual machines pause occasionally, and measurements during a pause
//! are meaningless. One thread per CPU, at the highest fixed priority, sleeps a millisecond at a time and
//! records late wake-ups.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::worker::{Stop, Workers};
use anyhow::Result;

use crate::busy::pin_to_cpu;

const SLEEP_NS: u64 = 1_000_000;
const PRIORITY: i32 = 99;
/// Shorter stalls are not recorded.
const STALL_MIN_NS: u64 = 1_000_000;
/// Only the newest stalls are kept: some hours of a bad machine.
const STALLS_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Stalls {
    recorded: Arc<Mutex<VecDeque<Stall>>>,
    _watchers: Workers,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    cpu: usize,
    from_ns: u64,
    to_ns: u64,
}

impl Stalls {
    pub fn watch() -> Result<Self> {
        let recorded = Arc::<Mutex<VecDeque<Stall>>>::default();
        let mut watchers = Workers::default();
        for cpu in 0..thread::available_parallelism()?.get() {
            let recorded = Arc::clone(&recorded);
            watchers.start("stalls", PRIORITY, move |stop| watch(cpu, stop, &recorded))?;
        }
        Ok(Self { recorded, _watchers: watchers })
    }

    /// Returns how many stalls of at least `length` the worst CPU had in a period.
    pub fn count(&self, period: &Range<u64>, length: Duration) -> usize {
        let recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        let long = recorded.iter().filter(|stall| stall.to_ns - stall.from_ns >= clock::ns(length));
        let mut by_cpu = BTreeMap::<usize, usize>::new();
        for stall in long.filter(|stall| stall.from_ns < period.end && period.start < stall.to_ns) {
            *by_cpu.entry(stall.cpu).or_default() += 1;
        }
        by_cpu.into_values().max().unwrap_or(0)
    }

    /// Returns the stall time of the worst CPU between two times, in milliseconds.
    pub fn stalled_ms(&self, from_ns: u64, to_ns: u64) -> f64 {
        let recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        stalled_ms(recorded.iter(), from_ns, to_ns)
    }
}

fn stalled_ms<'a>(stalls: impl Iterator<Item = &'a Stall>, from_ns: u64, to_ns: u64) -> f64 {
    let mut by_cpu = BTreeMap::<usize, u64>::new();
    for stall in stalls {
        *by_cpu.entry(stall.cpu).or_default() +=
            stall.to_ns.min(to_ns).saturating_sub(stall.from_ns.max(from_ns));
    }
    clock::ms_between(0, by_cpu.into_values().max().unwrap_or(0))
}

fn watch(cpu: usize, stop: &Stop, recorded: &Mutex<VecDeque<Stall>>) {
    // If pinning fails, the scheduler chooses the CPU.
    let _ = pin_to_cpu(cpu);
    while !stop.is_set() {
        let from_ns = clock::now_ns() + SLEEP_NS;
        clock::sleep_until(from_ns);
        let to_ns = clock::now_ns();
        if to_ns.saturating_sub(from_ns) >= STALL_MIN_NS {
            let mut recorded = recorded.lock().unwrap_or_else(PoisonError::into_inner);
            if recorded.len() == STALLS_MAX {
                recorded.pop_front();
            }
            recorded.push_back(Stall { cpu, from_ns, to_ns });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Stall, stalled_ms};

    #[test]
    fn stall_time_is_summed_per_cpu_within_the_interval() {
        const MS: u64 = 1_000_000;
        let stall = |cpu, from_ms: u64, to_ms: u64| Stall { cpu, from_ns: from_ms * MS, to_ns: to_ms * MS };
        let stalls = [stall(0, 10, 30), stall(1, 25, 40), stall(0, 31, 51)];
        for (from_ms, to_ms, expected) in
            [(0, 10, 0.0), (0, 60, 40.0), (20, 41, 20.0), (26, 30, 4.0), (30, 31, 1.0), (60, 90, 0.0)]
        {
            let stalled = stalled_ms(stalls.iter(), from_ms * MS, to_ms * MS);
            assert!((stalled - expected).abs() < 1e-9, "{from_ms} to {to_ms}: {stalled}");
        }
    }
}
