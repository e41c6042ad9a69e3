//! Time and wait helpers based on CLOCK_MONOTONIC, the clock of the agent's events and the kernel's
//! timestamps.
//!
//! Every wait polls its condition, has a timeout, and ends early on SIGINT or SIGTERM.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, ClockNanosleepFlags, clock_gettime, clock_nanosleep};

/// Set by SIGINT and SIGTERM once [`catch_interrupts`] was called.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);
/// Maximum distance between two clock reads that count as simultaneous.
const SIMULTANEOUS_NS: u64 = 5_000;
/// Maximum number of attempts to get simultaneous reads.
const ATTEMPTS_MAX: u32 = 20;
/// The default timeout. It only ends a hang, and is never what a test asserts.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The shortest and the longest interval at which [`wait_for`] polls.
const POLL: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(250);
/// Between these, [`wait_for`] sleeps this many times as long as a poll took.
const SLEEP_PER_POLL: u32 = 10;

/// Returns CLOCK_MONOTONIC in nanoseconds.
pub fn now_ns() -> u64 {
    read_ns(ClockId::CLOCK_MONOTONIC)
}

/// Returns how far CLOCK_REALTIME is ahead of CLOCK_MONOTONIC, in nanoseconds. A starved thread can be
/// preempted for seconds between the reads, so the tightest of several attempts is used.
pub fn realtime_offset_ns() -> u64 {
    let mut closest = sample_realtime_offset();
    for _ in 0..ATTEMPTS_MAX {
        if closest.0 <= SIMULTANEOUS_NS {
            break;
        }
        closest = closest.min(sample_realtime_offset());
    }
    closest.1
}

/// Reads both clocks once. Returns how long that took, and their offset, in nanoseconds.
fn sample_realtime_offset() -> (u64, u64) {
    let before = now_ns();
    let wall = read_ns(ClockId::CLOCK_REALTIME);
    let elapsed = now_ns().saturating_sub(before);
    (elapsed, wall.saturating_sub(before + elapsed / 2))
}

fn read_ns(clock: ClockId) -> u64 {
    // Both clocks exist on every Linux, and a zero would be noticed at once.
    clock_gettime(clock).map_or(0, |time| to_ns(&time))
}

pub fn to_ns(time: &TimeSpec) -> u64 {
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec()).unwrap_or(0)
}

pub fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the time from `from` to `to` in milliseconds. It is negative if `to` is earlier.
pub fn ms_between(from: u64, to: u64) -> f64 {
    if to >= from { (to - from) as f64 / 1e6 } else { -((from - to) as f64 / 1e6) }
}

pub fn sleep_until(at_ns: u64) {
    let seconds = i64::try_from(at_ns / 1_000_000_000).unwrap_or(i64::MAX);
    let rest = i64::try_from(at_ns % 1_000_000_000).unwrap_or(0);
    let at = TimeSpec::new(seconds, rest);
    // If a signal interrupts the sleep, the caller's loop checks again.
    let _ = clock_nanosleep(ClockId::CLOCK_MONOTONIC, ClockNanosleepFlags::TIMER_ABSTIME, &at);
}

/// Sleeps for `duration`, or until the user interrupts.
pub fn pause(duration: Duration) -> Result<()> {
    let end = now_ns() + ns(duration);
    while now_ns() < end {
        check_interrupt()?;
        sleep_until(end.min(now_ns() + ns(POLL) * 4));
    }
    check_interrupt()
}

/// Polls `condition` until it returns a value. A costly condition, such as one that starts a process, is polled less often.
pub fn wait_for<T>(what: &str, timeout: Duration, condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    poll(|cost| (cost * SLEEP_PER_POLL).clamp(POLL, POLL_MAX), what, timeout, condition)
}

/// Waits until `condition` is true, for at most [`TIMEOUT`].
pub fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_for(what, TIMEOUT, || Ok(condition()?.then_some(())))
}

/// Like [`wait_for`], at a fixed interval.
pub fn wait_every<T>(
    interval: Duration,
    what: &str,
    timeout: Duration,
    condition: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    poll(|_| interval, what, timeout, condition)
}

/// `interval` maps the duration of a poll to the sleep after it.
fn poll<T>(
    interval: impl Fn(Duration) -> Duration,
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let end = now_ns() + ns(timeout);
    loop {
        check_interrupt()?;
        let start = now_ns();
        if let Some(value) = condition()? {
            return Ok(value);
        }
        let now = now_ns();
        if now >= end {
            bail!("timed out after {} ms waiting for {what}", timeout.as_millis());
        }
        sleep_until(now + ns(interval(Duration::from_nanos(now - start))));
    }
}

/// Makes SIGINT, SIGTERM and SIGHUP end every wait with an error, so that destructors clean up.
pub fn catch_interrupts() -> Result<()> {
    extern "C" fn handler(_signal: i32) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    let action = SigAction::new(SigHandler::Handler(handler), SaFlags::empty(), SigSet::empty());
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { sigaction(signal, &action) }?;
    }
    Ok(())
}

pub fn check_interrupt() -> Result<()> {
    if is_interrupted() {
        bail!("interrupted");
    }
    Ok(())
}

pub fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Converts a result to the exit code of a lab program. After Ctrl-C it is 130, as in a shell.
pub fn exit_code(outcome: Result<bool>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(_) if is_interrupted() => {
            eprintln!("interrupted; everything is cleaned up");
            ExitCode::from(130)
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
