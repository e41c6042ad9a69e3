//! Recommends a deadtime from the recorded heartbeat gaps, and shows how many false alarms other deadtimes
//! would have caused.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_api::heartbeat_gaps::{Deadtime, GapHistogram, HeartbeatGap, Proposal, Tuning};
use agent_api::states::{GapCause, Word};
use agent_api::time::{precise, saturating_u64};
use agent_config::settings::{Settings, default_initdead};
use agent_config::value::show_duration;
use agent_core::config::Timing;
use jiff::Timestamp;

use super::histograms::{self, DailyHistograms, RETENTION_DAYS};

/// The round values that are proposed and listed, repeated in each power of ten.
const ROUND_VALUES: [u64; 8] = [10, 15, 20, 30, 40, 50, 60, 80];
/// With fewer, two lost heartbeats would cause a failover.
const KEEPALIVES_MIN: u32 = 3;
/// A lease needs heartbeats and their acknowledgements within a deadtime.
const ROUND_TRIPS_MIN: u32 = 3;
/// The holder has half a deadtime to get etcd's vote.
const ETCD_DEADTIME_MIN: Duration = Duration::from_secs(1);

/// Builds the result of `xbeat tune`. `round_trip` is the longest to any peer. `days` limits the history that
/// is used.
pub(in crate::control) fn recommend(
    histograms: &DailyHistograms,
    settings: &Settings,
    round_trip: Duration,
    days: Option<u32>,
    now: Timestamp,
) -> Tuning {
    let Timing { keepalive, deadtime, .. } = settings.timing;
    let mut sum = histograms.sum(days.unwrap_or(RETENTION_DAYS).min(RETENTION_DAYS), now);
    // A node that was removed or renamed can no longer cause a false alarm.
    let is_known = |name: &str| settings.known_nodes().any(|(_, node)| node.name == name);
    sum.histograms.retain(|histogram| is_known(&histogram.longest.node));
    sum.longest.retain(|gap| is_known(&gap.node));
    let node_histograms: Vec<&GapHistogram> =
        sum.histograms.iter().filter(|histogram| histogram.longest.link.is_none()).collect();
    let longest =
        node_histograms.iter().map(|histogram| histogram.longest.duration()).max().unwrap_or_default();
    let (minimum, reason) =
        minimum_deadtime(longest, longest_covered_outage(&sum.omitted, deadtime), round_trip, settings);
    let proposed = round_from(minimum).next().unwrap_or(minimum);
    Tuning {
        node: settings.node_name(settings.me).to_owned(),
        watched_ms: sum.watched_ms,
        keepalive_us: saturating_u64(keepalive.as_micros()),
        deadtime_us: saturating_u64(deadtime.as_micros()),
        deadtimes: table(&node_histograms, proposed, settings),
        outage_us: saturating_u64(histograms::outage_threshold(&settings.timing).as_micros()),
        proposal: proposal(proposed, reason, &settings.timing),
        max_deadtime_us: max_deadtime(&sum.longest, &settings.timing)
            .map(|time| saturating_u64(time.as_micros())),
        histograms: sum.histograms,
        longest: sum.longest,
        omitted: sum.omitted,
    }
}

/// Returns a `max_deadtime` if loss has repeatedly silenced one node for long enough to end a lease.
fn max_deadtime(gaps: &[HeartbeatGap], timing: &Timing) -> Option<Duration> {
    // The last acknowledged heartbeat can be a keepalive older than the gap.
    let is_burst = |gap: &&HeartbeatGap| {
        gap.cause == Word::Known(GapCause::Link) && gap.duration() + timing.keepalive >= timing.deadtime
    };
    let bursts = || gaps.iter().filter(is_burst);
    let recurs = |one: &&HeartbeatGap| bursts().filter(|other| other.node == one.node).count() > 1;
    let longest = bursts().filter(recurs).map(HeartbeatGap::duration).max()?;
    let suggested = round_from(longest.max(timing.deadtime) * 2).next()?.min(timing.initdead);
    (suggested > timing.longest_deadtime()).then_some(suggested)
}

/// Returns one row for each round deadtime up to the proposed one, and one for the current deadtime.
fn table(node_histograms: &[&GapHistogram], proposed: Duration, settings: &Settings) -> Vec<Deadtime> {
    let shorter =
        round_from(settings.timing.keepalive * KEEPALIVES_MIN).take_while(|round| *round < proposed);
    let listed: BTreeSet<Duration> = shorter.chain([proposed, settings.timing.deadtime]).collect();
    listed
        .into_iter()
        .map(|deadtime| Deadtime {
            deadtime_us: saturating_u64(deadtime.as_micros()),
            false_alarms: node_histograms
                .iter()
                .map(|histogram| histogram.false_alarms(deadtime))
                .fold(0, u64::saturating_add),
            exclusive_wait_us: exclusive_wait(deadtime, settings)
                .map(|wait| saturating_u64(wait.as_micros())),
        })
        .collect()
}

/// Returns the longest recurring outage that `deadtime` covers. The operator has presumably chosen the
/// deadtime for it, for example for VM snapshots.
fn longest_covered_outage(outages: &[HeartbeatGap], deadtime: Duration) -> Option<Duration> {
    let covered = || outages.iter().filter(|gap| gap.link.is_none() && gap.duration() < deadtime);
    let recurs = |one: &&HeartbeatGap| covered().filter(|other| other.node == one.node).count() > 1;
    covered().filter(recurs).map(HeartbeatGap::duration).max()
}

/// Returns the shortest safe deadtime, and the reason for it.
fn minimum_deadtime(
    longest: Duration,
    covered_outage: Option<Duration>,
    round_trip: Duration,
    settings: &Settings,
) -> (Duration, String) {
    let keepalive = settings.timing.keepalive;
    // A lease expires up to two keepalives before the peers declare its node dead, since it counts from an
    // acknowledged heartbeat.
    let bounds = [
        (longest + keepalive * 2, "the longest heartbeat gap plus two keepalives".to_owned()),
        (longest * 2, "twice the longest heartbeat gap".to_owned()),
        (round_trip * ROUND_TRIPS_MIN, format!("three round trips of {}", precise(round_trip))),
        (keepalive * KEEPALIVES_MIN, "three keepalives".to_owned()),
    ];
    let for_etcd = settings.etcd.as_ref().map(|_| (ETCD_DEADTIME_MIN, "time to query etcd".to_owned()));
    let for_outages = covered_outage
        .map(|outage| (outage + keepalive * 2, "the outages that your deadtime covers".to_owned()));
    bounds.into_iter().chain(for_etcd).chain(for_outages).max_by_key(|(bound, _)| *bound).unwrap_or_default()
}

/// Returns the round deadtimes from `minimum` upwards.
fn round_from(minimum: Duration) -> impl Iterator<Item = Duration> {
    let all =
        (2..9).flat_map(|power| ROUND_VALUES.map(|round| Duration::from_micros(round * 10_u64.pow(power))));
    all.filter(move |round| *round >= minimum)
}

fn exclusive_wait(deadtime: Duration, settings: &Settings) -> Option<Duration> {
    let adjusted = Settings { timing: Timing { deadtime, ..settings.timing }, ..settings.clone() };
    let exclusive = settings.groups.iter().filter(|group| group.is_exclusive());
    exclusive.flat_map(|group| &group.prefer).map(|node| adjusted.grace_period(*node).max(deadtime)).max()
}

/// Builds the configuration lines for a deadtime. They must give a valid file that `xbeat push` can apply,
/// whether or not the file sets `warntime` and `initdead`.
fn proposal(deadtime: Duration, reason: String, current: &Timing) -> Proposal {
    let unchanged =
        Proposal { deadtime_us: saturating_u64(deadtime.as_micros()), reason, ..Proposal::default() };
    if deadtime == current.deadtime {
        return unchanged;
    }
    let line = |key: &str, time: Duration| format!("{key} = \"{}\"", show_duration(time));
    let mut lines = vec![line("deadtime", deadtime)];
    if current.warntime >= deadtime {
        lines.push(line("warntime", deadtime / 2));
    }
    if current.max_deadtime.is_some_and(|longest| longest <= deadtime) {
        let limit = if deadtime > current.initdead { default_initdead(deadtime) } else { current.initdead };
        lines.push(line("max_deadtime", limit.min(deadtime * 2)));
    }
    if deadtime > current.initdead {
        lines.push(line("initdead", default_initdead(deadtime)));
    } else if current.initdead == default_initdead(current.deadtime)
        && current.initdead != default_initdead(deadtime)
    {
        // Pin `initdead`: its default would change with the deadtime, and that needs all nodes up.
        lines.push(line("initdead", current.initdead));
    }
    Proposal { lines, ..unchanged }
}
