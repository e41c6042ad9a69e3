//! Replays heartbeat gaps of known length, and checks the recommendations of `xbeat tune`.

use agent_api::heartbeat_gaps::Tuning;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

use super::*;

const MS: u64 = 1_000_000;
const ENDED: Instant = Instant(100_000 * MS);

/// Returns the configuration of alpha in a two-node cluster, with these lines in `[timing]`.
fn config_text(timing: &str) -> String {
    format!(
        "[cluster]\nname = \"c\"\nnode = \"alpha\"\n[timing]\n{timing}\n[[node]]\nname = \"alpha\"\n[[node]]\nname = \"beta\"\n\
         [quorum]\npolicy = \"two-node\"\ntie_break = \"always\"\n[[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n"
    )
}

fn settings(timing: &str) -> Settings {
    agent_config::parse("xbeat.toml", &config_text(timing), "alpha").unwrap().0
}

/// Returns a gap in which beta sent nothing for `us` microseconds.
fn stall(us: u64) -> Gap {
    let received_ns = ENDED.0 - us * 1_000;
    Gap {
        ended_ns: ENDED.0,
        link_received_ns: received_ns,
        node_received_ns: received_ns,
        sent_apart_ns: us * 1_000,
        seq_delta: 1,
        keepalive_us: 10_000,
        deadtime_us: 500_000,
        node: 1,
        link: 0,
    }
}

fn loss(ms: u64) -> Gap {
    Gap { seq_delta: ms / 10, ..stall(ms * 1_000) }
}

fn replay(gaps: impl IntoIterator<Item = Gap>, settings: &Settings) -> GapTracker {
    let mut tracker = GapTracker::default();
    for gap in gaps {
        tracker.record(Measurement::Gap(gap), settings);
    }
    tracker
}

fn tune(tracker: &GapTracker, settings: &Settings) -> Tuning {
    tuning::recommend(&tracker.histograms, settings, Duration::ZERO, None, wall_time(ENDED))
}

#[test]
fn each_gap_is_listed_and_an_outage_is_excluded() {
    let settings = settings("deadtime = \"500ms\"");
    let only_the_link = Gap { node_received_ns: ENDED.0, ..loss(900) };
    let gaps = [stall(41_000), loss(30), loss(20), stall(12_000), loss(10_000), only_the_link];
    let tuning = tune(&replay(gaps, &settings), &settings);
    let texts = |gaps: &[HeartbeatGap]| gaps.iter().map(HeartbeatGap::to_text).collect::<Vec<_>>();
    assert_eq!(
        texts(&tuning.longest),
        [
            "beta had a heartbeat gap of 41 ms: its machine or its agent stalled",
            "beta had a heartbeat gap of 30 ms: the network lost its heartbeats",
            "beta had a heartbeat gap of 20 ms: the network lost its heartbeats",
        ]
    );
    assert_eq!(texts(&tuning.omitted), ["beta had a heartbeat gap of 10 s: the network lost its heartbeats"]);
    let link = &tuning.histograms[1];
    assert_eq!(
        link.longest.to_text(),
        "beta had a heartbeat gap on bcast:eth0 of 900 ms: bcast:eth0 lost its heartbeats"
    );
    assert_eq!(link.lost_us, (20 + 10 + 890) * 1_000);
    let rows: Vec<_> =
        tuning.deadtimes.iter().map(|row| (row.deadtime_us / 1_000, row.false_alarms)).collect();
    assert_eq!(rows, [(30, 1), (40, 1), (50, 0), (60, 0), (80, 0), (100, 0), (500, 0)]);
    assert_eq!(
        (tuning.proposal.deadtime_us, &*tuning.proposal.reason),
        (100_000, "twice the longest heartbeat gap")
    );
}

#[test]
fn a_deadtime_that_covers_snapshots_is_kept() {
    for (deadtime, stalls_ms, proposed_ms) in
        [("5s", &[4_000, 3_500][..], 5_000), ("5s", &[4_000, 9_000], 30), ("500ms", &[4_000, 3_500], 30)]
    {
        let settings = settings(&format!("deadtime = \"{deadtime}\""));
        let tuning = tune(&replay(stalls_ms.iter().map(|ms| stall(ms * 1_000)), &settings), &settings);
        assert_eq!(tuning.proposal.deadtime_us, proposed_ms * 1_000, "{deadtime} {stalls_ms:?}");
    }
}

#[test]
fn max_deadtime_is_suggested_for_repeated_bursts_of_loss() {
    let bursts = [loss(60), one_second_later(loss(120))];
    for (gaps, timing, expected_ms) in [
        (&bursts[..], "", Some(300)),
        (&bursts[..1], "", None),
        (&[stall(60_000), one_second_later(stall(120_000))], "", None),
        (&bursts, "deadtime = \"500ms\"", None),
        (&bursts, "max_deadtime = \"100ms\"", Some(300)),
        (&bursts, "max_deadtime = \"300ms\"", None),
        (&[loss(600), one_second_later(loss(700))], "initdead = \"1s\"", Some(1_000)),
    ] {
        let settings = settings(timing);
        let tuning = tune(&replay(gaps.iter().copied(), &settings), &settings);
        assert_eq!(tuning.max_deadtime_us, expected_ms.map(|ms| ms * 1_000), "{timing}: {gaps:?}");
    }
}

#[test]
fn planned_gaps_are_ignored() {
    let settings = settings("deadtime = \"500ms\"");
    let mut tracker = replay([Gap { deadtime_us: 2_000_000, ..stall(300_000) }], &settings);
    tracker.rebooting = NodeId::new(1);
    assert_eq!(tracker.record(Measurement::Gap(loss(2_000)), &settings), None);
    let tuning = tune(&tracker, &settings);
    assert_eq!((tuning.histograms, tuning.proposal.deadtime_us), (vec![], 30_000));
    tracker.rebooting = None;
    assert!(tracker.record(Measurement::Gap(loss(2_000)), &settings).is_some());
}

#[test]
fn a_local_stall_is_not_blamed_on_the_network() {
    let settings = settings("deadtime = \"500ms\"");
    let mut tracker = GapTracker::default();
    let (late, silent) = (Duration::from_millis(290), Duration::from_millis(300));
    let own = tracker.record(Measurement::Stall { ended: ENDED, late, silent }, &settings).unwrap();
    assert_eq!(own.to_text(), "alpha had a heartbeat gap of 300 ms: its machine or its agent stalled");
    let peer_gap = tracker.record(Measurement::Gap(loss(300)), &settings).unwrap();
    assert_eq!(peer_gap.to_text(), "beta had a heartbeat gap of 300 ms: the receiver, alpha, stalled");
    assert_eq!(peer_gap.receiver_late_us, 290_000);
    assert_eq!(tracker.record(Measurement::Gap(stall(250_000)), &settings), None, "that is not late yet");
    assert_eq!(tracker.times_late(NodeId::new(1).unwrap(), GapCause::Receiver), 1);
}

#[test]
fn the_proposal_allows_for_round_trips_and_exclusive_groups() {
    let disk =
        "[[group]]\nname = \"db\"\n[[group.resource]]\ntype = \"systemd\"\nunit = \"db\"\nexclusive = true\n";
    let settings = agent_config::parse("xbeat.toml", &(config_text("") + disk), "alpha").unwrap().0;
    let tuning = tuning::recommend(
        &DailyHistograms::default(),
        &settings,
        Duration::from_millis(90),
        None,
        wall_time(ENDED),
    );
    assert_eq!(
        (tuning.proposal.deadtime_us, &*tuning.proposal.reason),
        (300_000, "three round trips of 90 ms")
    );
    let waits = |row: Option<&agent_api::heartbeat_gaps::Deadtime>| row.unwrap().exclusive_wait_us;
    assert_eq!(
        [waits(tuning.deadtimes.first()), waits(tuning.deadtimes.last())],
        [Some(1_000_000), Some(1_800_000)]
    );
}

fn at(minutes: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes)
}

fn beta_gap(minutes: i64, ms: u64) -> HeartbeatGap {
    HeartbeatGap {
        node: "beta".to_owned(),
        at: at(minutes),
        lasted_us: ms * 1_000,
        ..HeartbeatGap::default()
    }
}

#[test]
fn ninety_days_are_kept() {
    const DAY: i64 = 24 * 60;
    let settings = settings("");
    let mut histograms = DailyHistograms::default();
    for day in 0..200 {
        histograms.add(&beta_gap(day * DAY, 300 - day as u64), Duration::ZERO, &settings.timing);
        histograms.add_uptime(Duration::from_secs(1), at(day * DAY));
    }
    let longest = |histograms: &DailyHistograms, days, day| {
        let tuning = tuning::recommend(histograms, &settings, Duration::ZERO, days, at(day * DAY));
        tuning.longest.first().map(|gap| gap.lasted_us / 1_000)
    };
    assert_eq!(
        [None, Some(7), Some(500)].map(|days| longest(&histograms, days, 199)),
        [191, 108, 191].map(Some)
    );
    assert_eq!(longest(&histograms, None, 0), Some(191), "the older ones are gone");
    assert_eq!(longest(&histograms, None, 290), None, "the agent has not run for a long time");
    histograms.add_uptime(Duration::from_secs(1), at(20_000 * DAY));
    assert_eq!(longest(&histograms, None, 199), Some(190), "a wrong clock costs one day");
}

#[test]
fn late_minutes_of_the_last_hour_are_counted() {
    let mut histograms = DailyHistograms::default();
    let flapping = std::iter::repeat_n(50, 1000);
    for minutes in [0, 20, 30].into_iter().chain(flapping).chain([70]) {
        histograms.add_late(&beta_gap(minutes, 100 + minutes as u64));
    }
    let late = |node, warntime, now| {
        let status = histograms.late_status(node, Duration::from_millis(warntime), at(now));
        status.map(|status| (status.minutes, status.last.lasted_us / 1_000))
    };
    assert_eq!(late("beta", 25, 70), Some((4, 170)));
    assert_eq!(late("beta", 140, 70), Some((2, 170)), "the deadtime was raised");
    assert_eq!([late("beta", 25, 130), late("gamma", 25, 70)], [None, None]);
}

proptest! {
    #[test]
    fn the_table_counts_the_false_alarms_of_each_deadtime(
        lengths in prop::collection::vec(15_001..3_000_000_u64, 0..50),
    ) {
        let settings = settings("deadtime = \"470ms\"");
        let tuning = tune(&replay(lengths.iter().copied().map(stall), &settings), &settings);
        for row in &tuning.deadtimes {
            let longer = lengths.iter().filter(|us| **us > row.deadtime_us).count();
            prop_assert_eq!(row.false_alarms, longer as u64, "{} us", row.deadtime_us);
        }
        let longest = lengths.iter().max().unwrap_or(&15_000);
        prop_assert!(tuning.proposal.deadtime_us >= 2 * longest);
    }

    /// `initdead`, whose default depends on the deadtime, changes only if it must: that needs all nodes up.
    #[test]
    fn the_proposed_lines_give_a_valid_reloadable_file(
        longest in 15_001..3_000_000_u64,
        timing in prop::sample::select(vec![
            "deadtime = \"50ms\"",
            "deadtime = \"50ms\"\nmax_deadtime = \"200ms\"",
            "deadtime = \"5s\"",
            "deadtime = \"5s\"\nwarntime = \"4s\"",
            "deadtime = \"1s\"\ninitdead = \"30s\"",
        ]),
    ) {
        let before = settings(timing);
        let proposal = tune(&replay([stall(longest)], &before), &before).proposal;
        let is_replaced = |old: &&str| proposal.lines.iter().any(|new| new[..8] == old[..8]);
        let kept = timing.lines().filter(|old| !is_replaced(old)).map(str::to_owned);
        let after = settings(&kept.chain(proposal.lines.clone()).collect::<Vec<_>>().join("\n")).timing;
        prop_assert_eq!(after.deadtime, Duration::from_micros(proposal.deadtime_us));
        prop_assert_eq!(after.initdead != before.timing.initdead, after.deadtime > before.timing.initdead);
    }
}

fn one_second_later(gap: Gap) -> Gap {
    Gap {
        ended_ns: gap.ended_ns + 1_000 * MS,
        link_received_ns: gap.link_received_ns + 1_000 * MS,
        node_received_ns: gap.node_received_ns + 1_000 * MS,
        ..gap
    }
}

#[test]
fn a_partition_from_all_peers_is_one_false_alarm() {
    let nodes = "[[node]]\nname = \"gamma\"\n";
    let text = config_text("deadtime = \"500ms\"")
        .replace("[quorum]\npolicy = \"two-node\"\ntie_break = \"always\"\n", nodes);
    let settings = agent_config::parse("xbeat.toml", &text, "alpha").unwrap().0;
    let gamma_loss = |ms| Gap { node: 2, ..loss(ms) };
    let tuning = tune(&replay([loss(90), gamma_loss(110), one_second_later(loss(70))], &settings), &settings);
    let alarms =
        |ms: u64| tuning.deadtimes.iter().find(|row| row.deadtime_us == ms * 1_000).unwrap().false_alarms;
    assert_eq!([60, 80, 100, 150].map(alarms), [2, 1, 1, 0]);
}
