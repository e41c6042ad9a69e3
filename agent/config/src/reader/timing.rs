//! Parses `[timing]`: the heartbeat intervals, and the constraints between them.

use std::ops::RangeInclusive;
use std::time::Duration;

use agent_core::config::Timing;

use crate::machine::ThisMachine;
use crate::reader::report::Findings;
use crate::reader::section::{At, Section};
use crate::settings::{Settings, default_initdead};
use crate::value::show_duration as show;

const KEEPALIVE: Duration = Duration::from_millis(10);
const KEEPALIVE_BOUNDS: RangeInclusive<Duration> = Duration::from_micros(500)..=Duration::from_secs(60);
const DEADTIME_BOUNDS: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(600);
const INITDEAD_BOUNDS: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(3600);
const REACHTIME_BOUNDS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
/// Default deadtime, in keepalives.
const MISSES: u32 = 5;
/// The `max_deadtime` that messages suggest, in deadtimes.
const BACKOFF_DEADTIMES: u32 = 4;
/// Snapshots and migrations can pause a virtual machine for this long.
const VM_PAUSE: Duration = Duration::from_secs(3);

pub(super) fn timing(root: &Section<'_>) -> (Timing, Option<At<Duration>>) {
    let keys = ["keepalive", "deadtime", "max_deadtime", "warntime", "initdead", "reachtime"];
    let Some(section) = root.table("timing", "[timing]", &keys) else {
        return (defaults(KEEPALIVE), None);
    };
    let reachtime = section.duration("reachtime", REACHTIME_BOUNDS);
    let keepalive = section.short_duration("keepalive", KEEPALIVE_BOUNDS);
    let deadtime = section.short_duration("deadtime", DEADTIME_BOUNDS);
    let max_deadtime = section.short_duration("max_deadtime", DEADTIME_BOUNDS);
    let warntime =
        section.short_duration("warntime", KEEPALIVE_BOUNDS.start().to_owned()..=*DEADTIME_BOUNDS.end());
    let initdead = section.duration("initdead", INITDEAD_BOUNDS);

    let mut timing = defaults(keepalive.as_ref().map_or(KEEPALIVE, |at| at.value));
    if let Some(deadtime) = &deadtime {
        timing.deadtime = deadtime.value;
        timing.warntime = deadtime.value / 2;
        timing.initdead = default_initdead(deadtime.value);
    }
    // An invalid value was already reported.
    let readable =
        keepalive.is_some() == section.has("keepalive") && deadtime.is_some() == section.has("deadtime");
    if readable {
        let span = deadtime.as_ref().or(keepalive.as_ref()).map_or(section.span(), |at| at.span.clone());
        check_deadtime(&timing, span, root.findings);
        deadtime_bounds(&timing, warntime.as_ref(), initdead.as_ref(), root.findings);
    }
    let has_valid_initdead = initdead.is_some() == section.has("initdead");
    timing.warntime = warntime.map_or(timing.warntime, |at| at.value);
    timing.initdead = initdead.map_or(timing.initdead, |at| at.value);
    if let Some(max_deadtime) = max_deadtime.filter(|_| readable && has_valid_initdead) {
        check_max_deadtime(&timing, &max_deadtime, root.findings);
        timing.max_deadtime = Some(max_deadtime.value);
    }
    (timing, reachtime)
}

fn check_max_deadtime(timing: &Timing, At { value, span }: &At<Duration>, findings: &Findings<'_>) {
    let [longest, deadtime, initdead] = [*value, timing.deadtime, timing.initdead].map(show);
    let usual = show((timing.deadtime * BACKOFF_DEADTIMES).min(timing.initdead));
    let remedy = format!("write max_deadtime = \"{usual}\", or leave it out");
    if *value > timing.initdead {
        let message = format!(
            "max_deadtime {longest} exceeds initdead {initdead}, the longest deadtime that nodes accept"
        );
        findings.error(
            span.clone(),
            message,
            format!("write max_deadtime = \"{initdead}\" or less, or initdead = \"{longest}\""),
        );
    } else if *value < timing.deadtime {
        findings.error(span.clone(), format!("max_deadtime {longest} is below deadtime {deadtime}"), remedy);
    } else if *value == timing.deadtime {
        findings.warn(
            span.clone(),
            format!("max_deadtime {longest} equals the deadtime, and so has no effect"),
            remedy,
        );
    }
}

/// Warns if a pause of this virtual machine would get it fenced, and its exclusive groups failed over.
pub(super) fn warn_of_vm_pauses(root: &Section<'_>, settings: &Settings, machine: &ThisMachine) {
    let grace = settings.grace_period(settings.me);
    if !machine.is_virtual || !settings.may_run_exclusive(settings.me) || grace >= VM_PAUSE {
        return;
    }
    let message = format!(
        "a virtual machine may be paused for seconds by a snapshot or a migration, and its exclusive groups fail over after {}",
        show(grace)
    );
    let help =
        "write keepalive = \"50ms\" and deadtime = \"500ms\" into [timing]: the other nodes then wait for 3s";
    root.warn(0..0, message, help);
}

fn defaults(keepalive: Duration) -> Timing {
    let deadtime = keepalive * MISSES;
    Timing {
        keepalive,
        deadtime,
        warntime: deadtime / 2,
        initdead: default_initdead(deadtime),
        max_deadtime: None,
    }
}

fn check_deadtime(timing: &Timing, span: std::ops::Range<usize>, findings: &Findings<'_>) {
    let Timing { keepalive, deadtime, .. } = *timing;
    let every = show(keepalive);
    let dead = show(deadtime);
    let remedy = format!("write deadtime = \"{}\" or more, or a shorter keepalive", show(keepalive * 3));
    if deadtime <= keepalive * 2 {
        let message = format!(
            "deadtime {dead} is not more than twice the keepalive of {every}: one lost heartbeat would cause a failover"
        );
        findings.error(span, message, remedy);
    } else if deadtime < keepalive * 3 {
        let message = format!(
            "deadtime {dead} is less than three times the keepalive of {every}: two lost heartbeats cause a failover"
        );
        findings.warn(span, message, remedy);
    }
}

fn deadtime_bounds(
    timing: &Timing,
    warntime: Option<&At<Duration>>,
    initdead: Option<&At<Duration>>,
    findings: &Findings<'_>,
) {
    let dead = show(timing.deadtime);
    if let Some(At { value, span }) = warntime {
        if *value >= timing.deadtime {
            let message =
                format!("warntime {} is not below deadtime {dead}: it would never warn", show(*value));
            findings.error(
                span.clone(),
                message,
                format!("write warntime = \"{}\"", show(timing.deadtime / 2)),
            );
        } else if *value <= timing.keepalive {
            let every = show(timing.keepalive);
            let message =
                format!("warntime {} is not above keepalive {every}: it warns all the time", show(*value));
            findings.warn(
                span.clone(),
                message,
                format!("write warntime = \"{}\"", show(timing.deadtime / 2)),
            );
        }
    }
    if let Some(At { value, span }) = initdead
        && *value < timing.deadtime
    {
        let message = format!("initdead {} is below deadtime {dead}", show(*value));
        let minimum = default_initdead(timing.deadtime);
        findings.error(span.clone(), message, format!("write initdead = \"{}\"", show(minimum)));
    }
}
