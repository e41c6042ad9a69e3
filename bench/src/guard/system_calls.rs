//! Counts the system calls and wake-ups of an idle pair with strace.
//!
//! A stall of the machine adds calls to some intervals, and empties a few. So each figure is the lower quartile
//! of its intervals: rounds for the realtime thread, and seconds for the others.
//!
//! Each agent's rounds have the phase of its start. If both fall together, the heartbeats cross: a node finds no
//! new one in its slot, and searches its sockets too. So the agents start half a keepalive apart. A pair that a stall
//! has brought together all the same is not measured.

use std::fs;
use std::process::{Child, Command};
use std::time::Duration;

use agent_tests::lab::{Cluster, Spec, clock, process};
use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::NamedTempFile;

use super::{Class, Measured};

/// Slow enough for a traced, unoptimized agent. The deadtime is five keepalives, as at 10 and 50 ms.
const KEEPALIVE: Duration = Duration::from_millis(200);
const DEADTIME: Duration = Duration::from_secs(1);
const TRACE_TIME: Duration = Duration::from_secs(12);
/// Minimum time between the heartbeats of the two agents. A traced round takes about a millisecond.
const OFFSET_MIN: Duration = Duration::from_millis(5);
/// Maximum number of pairs that are started to get that offset.
const PAIRS_MAX: usize = 8;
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
    at: Duration,
    name: &'a str,
}

impl<'a> Call<'a> {
    /// Parses a line such as `71 1700000000.25 ppoll(...`. Returns `None` for a signal, or the end of a call.
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let thread = words.next()?.parse().ok()?;
        let at = Duration::try_from_secs_f64(words.next()?.parse().ok()?).ok()?;
        let (name, _) = words.next()?.split_once('(')?;
        Some(Self { thread, at, name })
    }
}

/// The output of strace for one agent.
struct Trace {
    text: String,
    rt_thread: u32,
}

impl Trace {
    fn calls(&self) -> impl Iterator<Item = Call<'_>> {
        self.text.lines().filter_map(Call::parse)
    }

    fn heartbeats(&self) -> Vec<Duration> {
        let sends = self.calls().filter(|call| call.thread == self.rt_thread && SENDS.contains(&call.name));
        sends.map(|call| call.at).collect()
    }

    /// Returns whether most heartbeats were sent together with one of the peer's.
    fn is_in_phase_with(&self, peer: &Self) -> bool {
        let own = self.heartbeats();
        let others = peer.heartbeats();
        let crossing = own.iter().filter(|at| others.iter().any(|other| at.abs_diff(*other) < OFFSET_MIN));
        2 * crossing.count() > own.len()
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
    fn finish(mut self) -> Result<Trace> {
        kill(Pid::from_raw(self.strace.id().try_into()?), Signal::SIGTERM)?;
        self.strace.wait()?;
        Ok(Trace { text: fs::read_to_string(self.output.path())?, rt_thread: self.rt_thread })
    }
}

pub(super) fn is_installed() -> bool {
    Command::new("strace").arg("-V").output().is_ok_and(|output| output.status.success())
}

pub(super) fn measure(measured: &mut Measured) -> Result<()> {
    for _ in 0..PAIRS_MAX {
        let (holder, standby) = trace_pair()?;
        if !holder.is_in_phase_with(&standby) {
            add_trace(measured, "holder", &holder)?;
            return add_trace(measured, "standby", &standby);
        }
    }
    bail!("in each of {PAIRS_MAX} pairs, both agents sent their heartbeats at the same time")
}

/// Returns the traces of a new pair's holder and standby.
fn trace_pair() -> Result<(Trace, Trace)> {
    let mut cluster =
        Cluster::new(Spec { keepalive: KEEPALIVE, deadtime: DEADTIME, monitored: false, ..Spec::default() })?;
    cluster.start_agent(0)?;
    clock::pause(KEEPALIVE / 2)?;
    cluster.start_agent(1)?;
    let holder = cluster.wait_healthy()?;
    cluster.stop_monitoring();
    let standby = Tracer::attach(cluster.agent(cluster.other(holder))?.pid()?)?;
    let holder = Tracer::attach(cluster.agent(holder)?.pid()?)?;
    clock::pause(TRACE_TIME)?;
    Ok((holder.finish()?, standby.finish()?))
}

fn add_trace(measured: &mut Measured, role: &str, trace: &Trace) -> Result<()> {
    let (rt, others): (Vec<_>, Vec<_>) = trace.calls().partition(|call| call.thread == trace.rt_thread);
    let rounds: Vec<_> = rt.split_inclusive(|call| SENDS.contains(&call.name)).collect();
    let seconds: Vec<_> = others.chunk_by(|call, next| call.at.as_secs() == next.at.as_secs()).collect();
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
    use super::{Class, Measured, Trace, add_trace};

    /// Returns a trace of 12 rounds, of which the first `disturbed` have an extra wake-up and read.
    fn trace(disturbed: u64) -> Trace {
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
        Trace { text, rt_thread: 7 }
    }

    #[test]
    fn crossing_heartbeats_are_recognized() {
        for (sent, is_in_phase) in [(".4004", true), (".3996", true), (".41", false), (".39", false)] {
            let peer = Trace { text: trace(0).text.replace(".4", sent), rt_thread: 7 };
            assert_eq!(trace(0).is_in_phase_with(&peer), is_in_phase, "{sent}");
        }
    }

    #[test]
    fn stalls_are_ignored_and_steady_calls_are_counted() {
        for (disturbed, calls, wakeups) in [(0, 2.0, 1.0), (7, 2.0, 1.0), (12, 4.0, 2.0)] {
            let mut measured = Measured::default();
            add_trace(&mut measured, "holder", &trace(disturbed)).expect("enough rounds");
            let round = &measured.figures[&Class::Round];
            assert_eq!((round["system calls, holder"], round["wake-ups, holder"]), (calls, wakeups));
            assert_eq!(measured.figures[&Class::Background]["system calls, holder"], 1.0);
        }
        let empty = Trace { text: String::new(), rt_thread: 7 };
        assert!(add_trace(&mut Measured::default(), "holder", &empty).is_err(), "strace could not attach");
    }
}
