//! Counts the system calls and wake-ups of an idle pair with strace.
//!
//! A stall of the machine adds calls to some intervals, and empties a few. So each figure is the lower quartile
//! of its intervals: rounds for the realtime thread, and seconds for the others.

use std::fs;
use std::process::{Child, Command};
use std::time::Duration;

use agent_tests::lab::{Cluster, Spec, clock, process};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::NamedTempFile;

use super::{Class, Measured};

/// Slow enough for a traced, unoptimized agent. The deadtime is five keepalives, as at 10 and 50 ms.
const KEEPALIVE: Duration = Duration::from_millis(200);
const DEADTIME: Duration = Duration::from_secs(1);
const TRACE_TIME: Duration = Duration::from_secs(12);
/// Minimum number of intervals for a quartile.
const INTERVALS_MIN: usize = 8;
const SENDS: [&str; 3] = ["sendto", "sendmsg", "sendmmsg"];
const SLEEPS: [&str; 7] =
    ["poll", "ppoll", "epoll_wait", "epoll_pwait", "futex", "nanosleep", "clock_nanosleep"];
/// Omits the calls that depend on the machine: a clock without a vDSO, and the query that follows any delay
/// between two clock reads.
const FILTER: &str = "--trace=!clock_gettime,adjtimex,clock_adjtime";

/// The start of a system call.
#[derive(Clone, Copy, Debug)]
struct Call<'a> {
    thread: u32,
    second: u64,
    name: &'a str,
}

impl<'a> Call<'a> {
    /// Parses a line such as `71 1700000000.25 ppoll(...`. Returns `None` for a signal, or the end of a call.
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let thread = words.next()?.parse().ok()?;
        let second = words.next()?.split_once('.')?.0.parse().ok()?;
        let (name, _) = words.next()?.split_once('(')?;
        Some(Self { thread, second, name })
    }
}

/// An strace process that is attached to an agent. It exits with the agent at the latest.
struct Tracer {
    strace: Child,
    output: NamedTempFile,
    rt_thread: u32,
}

impl Tracer {
    fn attach(pid: u32) -> Result<Self> {
        let rt = process::faults(pid)?.into_iter().find(|task| task.thread == "rt");
        let rt_thread = rt.context("the agent has no realtime thread")?.id;
        let output = NamedTempFile::new()?;
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-ttt", FILTER, "-p", &pid.to_string(), "-o"]).arg(output.path());
        Ok(Self { strace: strace.spawn().context("cannot run strace")?, output, rt_thread })
    }

    /// Detaches, and returns the trace.
    fn finish(&mut self) -> Result<String> {
        kill(Pid::from_raw(self.strace.id().try_into()?), Signal::SIGTERM)?;
        self.strace.wait()?;
        Ok(fs::read_to_string(self.output.path())?)
    }
}

pub(super) fn is_installed() -> bool {
    Command::new("strace").arg("-V").output().is_ok_and(|output| output.status.success())
}

pub(super) fn measure(measured: &mut Measured) -> Result<()> {
    let mut cluster =
        Cluster::new(Spec { keepalive: KEEPALIVE, deadtime: DEADTIME, monitored: false, ..Spec::default() })?;
    let holder = cluster.start()?;
    cluster.stop_monitoring();
    let tracers = [
        ("holder", Tracer::attach(cluster.agent(holder)?.pid()?)?),
        ("standby", Tracer::attach(cluster.agent(cluster.other(holder))?.pid()?)?),
    ];
    clock::pause(TRACE_TIME)?;
    for (role, mut tracer) in tracers {
        add_trace(measured, role, &tracer.finish()?, tracer.rt_thread)?;
    }
    Ok(())
}

fn add_trace(measured: &mut Measured, role: &str, trace: &str, rt_thread: u32) -> Result<()> {
    let (rt, others): (Vec<_>, Vec<_>) =
        trace.lines().filter_map(Call::parse).partition(|call| call.thread == rt_thread);
    let rounds: Vec<_> = rt.split_inclusive(|call| SENDS.contains(&call.name)).collect();
    let seconds: Vec<_> = others.chunk_by(|call, next| call.second == next.second).collect();
    for (class, intervals) in [(Class::Round, rounds), (Class::Background, seconds)] {
        let calls = lower_quartile(&intervals, |_| true)?;
        let wakeups = lower_quartile(&intervals, |name| SLEEPS.contains(&name))?;
        measured.add(class, format!("system calls, {role}"), calls as f64);
        measured.add(class, format!("wake-ups, {role}"), wakeups as f64);
    }
    Ok(())
}

/// Returns the lower quartile of the number of selected calls. The first and last intervals are incomplete.
fn lower_quartile(intervals: &[&[Call<'_>]], is_selected: fn(&str) -> bool) -> Result<usize> {
    ensure!(intervals.len() >= INTERVALS_MIN, "strace has recorded only {} intervals", intervals.len());
    let complete = intervals[1..intervals.len() - 1].iter();
    let mut counts: Vec<usize> =
        complete.map(|calls| calls.iter().filter(|call| is_selected(call.name)).count()).collect();
    counts.sort_unstable();
    Ok(counts[counts.len() / 4])
}

#[cfg(test)]
mod tests {
    use super::{Class, Measured, add_trace};

    /// Returns a trace of 12 rounds, of which the first `disturbed` have an extra wake-up and read.
    fn trace(disturbed: u64) -> String {
        let mut text = String::new();
        for second in 0..12 {
            if second < disturbed {
                text += &format!("7 {second}.0 ppoll([], 0) = 0\n7 {second}.0 recvmmsg(3) = 0\n");
            }
            text += &format!(
                "7 {second}.1 ppoll([], 0 <unfinished ...>\n8 {second}.2 epoll_wait(4) = 0\n\
                 7 {second}.3 <... ppoll resumed>) = 0 (Timeout)\n7 {second}.4 sendto(3) = 135\n"
            );
        }
        text
    }

    #[test]
    fn stalls_are_ignored_and_steady_calls_are_counted() {
        for (disturbed, calls, wakeups) in [(0, 2.0, 1.0), (7, 2.0, 1.0), (12, 4.0, 2.0)] {
            let mut measured = Measured::default();
            add_trace(&mut measured, "holder", &trace(disturbed), 7).expect("enough rounds");
            let round = &measured.figures[&Class::Round];
            assert_eq!((round["system calls, holder"], round["wake-ups, holder"]), (calls, wakeups));
            assert_eq!(measured.figures[&Class::Background]["system calls, holder"], 1.0);
        }
        assert!(add_trace(&mut Measured::default(), "holder", "", 7).is_err(), "strace could not attach");
    }
}
