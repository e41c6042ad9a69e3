//! `xbeat tune`: shows the heartbeat gaps that this node has measured, and recommends a deadtime.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_api::heartbeat_gaps::{Deadtime, GapHistogram, HeartbeatGap, Tuning};
use agent_api::request::{Request, Response};
use agent_api::time::{precise, span};
use agent_config::value::show_duration;
use clap::Args;

use crate::client::table::columns;
use crate::client::{Agent, json_lines, version_mismatch};
use crate::print::{self, Exit, Failure};

/// Minimum observation time before a shorter deadtime is recommended: backups, snapshots and updates often
/// run weekly.
const MIN_OBSERVATION: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Args)]
pub(crate) struct TuneArgs {
    /// Use only today and the previous N days, for example after fixing a cause [default: 90]
    #[arg(long, value_name = "N")]
    days: Option<u32>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

pub(crate) fn tune(config: &Path, socket: Option<PathBuf>, args: &TuneArgs) -> Result<Exit, Failure> {
    let answer = Agent::connect(config, socket)?.call(&Request::Tune { days: args.days })?;
    let Response::Tuning { tuning } = answer else { return Err(version_mismatch()) };
    print::out(&if args.json { json_lines(&[tuning])? } else { render(&tuning) })?;
    Ok(Exit::Done)
}

fn format_us(us: u64) -> String {
    precise(Duration::from_micros(us))
}

/// Renders the report. Writing to a `String` cannot fail.
fn render(tuning: &Tuning) -> String {
    let mut out =
        format!("{} has measured heartbeat gaps for {}.\n\n", tuning.node, observation_time(tuning));
    if !tuning.histograms.is_empty() {
        let rows = tuning.histograms.iter().map(|tally| link_row(tally, tuning));
        columns(["NODE", "LINK", "GAPS", "LONGEST", "LOST", "RECEIVER LATE"], rows, &mut out);
        out.push('\n');
    }
    list_gaps("The longest gaps:", &tuning.longest, &mut out);
    let left_out =
        format!("Ignored, since no deadtime should cover more than {}:", format_us(tuning.outage_us));
    list_gaps(&left_out, &tuning.omitted, &mut out);
    let rows = tuning.deadtimes.iter().map(|row| deadtime_row(row, tuning));
    columns(["DEADTIME", "FALSE ALARMS", "FAILOVER DELAY", ""], rows, &mut out);
    out += "Clients also wait for the services to start.\n\n";
    let _ = writeln!(out, "{} You have {}.", describe_longest_gap(tuning), format_us(tuning.deadtime_us));
    out + &advice(tuning) + &tuning.max_deadtime_us.map_or_default(backoff_advice)
}

fn backoff_advice(max_deadtime_us: u64) -> String {
    format!(
        "\nHeartbeats were lost in bursts. To keep your deadtime, and lengthen it only after a lease has lapsed, write this instead:\n\n\
         max_deadtime = \"{}\"\n",
        show_duration(Duration::from_micros(max_deadtime_us))
    )
}

fn observation_time(tuning: &Tuning) -> String {
    let time = Duration::from_millis(tuning.watched_ms);
    match time.as_secs() / 3600 {
        0..2 => span(time),
        hours @ 2..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    }
}

fn link_row(tally: &GapHistogram, tuning: &Tuning) -> [String; 6] {
    let HeartbeatGap { node, link, lasted_us, .. } = &tally.longest;
    let or_none = |us: u64, text: String| if us == 0 { "-".to_owned() } else { text };
    let percent = tally.lost_us as f64 / 10.0 / tuning.watched_ms.max(1) as f64;
    [
        node.clone(),
        link.clone()
            .unwrap_or_else(|| if *node == tuning.node { "this node" } else { "all at once" }.to_owned()),
        tally.longer_than(Duration::ZERO).to_string(),
        format_us(*lasted_us),
        or_none(
            tally.lost_us,
            if percent < 0.01 { "< 0.01 %".to_owned() } else { format!("{percent:.2} %") },
        ),
        or_none(tally.receiver_late_us, format_us(tally.receiver_late_us)),
    ]
}

/// Lists heartbeat gaps under a title, if there are any.
pub(super) fn list_gaps(title: &str, gaps: &[HeartbeatGap], out: &mut String) {
    if gaps.is_empty() {
        return;
    }
    let _ = writeln!(out, "{title}");
    for gap in gaps {
        let _ = writeln!(out, "{}  {}", gap.at.strftime("%F %T%.3fZ"), gap.to_text());
    }
    out.push('\n');
}

fn deadtime_row(row: &Deadtime, tuning: &Tuning) -> [String; 4] {
    let mut wait = format_us(row.deadtime_us);
    if let Some(us) = row.exclusive_wait_us {
        let _ = write!(wait, ", exclusive groups at least {}", format_us(us));
    }
    let mark = match (row.deadtime_us == tuning.deadtime_us, row.deadtime_us == tuning.proposal.deadtime_us) {
        (true, true) => "now, and proposed",
        (true, false) => "now",
        (false, true) => "proposed",
        (false, false) => "",
    };
    [format_us(row.deadtime_us), row.false_alarms.to_string(), wait, mark.to_owned()]
}

fn describe_longest_gap(tuning: &Tuning) -> String {
    match tuning.longest.first() {
        Some(gap) => {
            format!(
                "{}'s longest gap was {}, {}: {}.",
                gap.node,
                precise(gap.duration()),
                gap.start_text(),
                gap.cause_text()
            )
        }
        None if tuning.omitted.is_empty() => "No gap was longer than one and a half keepalives.".to_owned(),
        None => "There were no gaps, apart from the ignored ones.".to_owned(),
    }
}

fn advice(tuning: &Tuning) -> String {
    let proposal = &tuning.proposal;
    let mut out = format!("{} allows for {}.\n", format_us(proposal.deadtime_us), proposal.reason);
    let outages = tuning.omitted.iter().filter(|gap| gap.link.is_none()).map(|gap| gap.lasted_us);
    if let Some(us) = outages.max().filter(|us| *us > proposal.deadtime_us) {
        let _ = writeln!(
            out,
            "A gap of {} was ignored; it would cause a failover. If it is regular, as with snapshots, fix it or choose a longer deadtime.",
            format_us(us)
        );
    }
    if proposal.deadtime_us < tuning.deadtime_us && Duration::from_millis(tuning.watched_ms) < MIN_OBSERVATION
    {
        return out
            + "Keep the deadtime until this node has measured for a week: backups and snapshots may not have run yet.\n";
    }
    out += if proposal.lines.is_empty() {
        "Leave the deadtime as it is.\n"
    } else {
        "Write this into [timing], and run `xbeat push`:\n\n"
    };
    for line in &proposal.lines {
        let _ = writeln!(out, "{line}");
    }
    out
}

#[cfg(test)]
mod tests {
    use agent_api::heartbeat_gaps::Proposal;
    use agent_api::states::GapCause;
    use agent_api::states::Word::Known;
    use jiff::Timestamp;

    use super::{Deadtime, GapHistogram, HeartbeatGap, Tuning, render};

    fn tuning() -> Tuning {
        let gap = |link: Option<&str>, ms: u64, cause, seconds| HeartbeatGap {
            node: "beta".to_owned(),
            link: link.map(str::to_owned),
            at: Timestamp::from_second(seconds).unwrap_or_default(),
            lasted_us: ms * 1_000,
            cause: Known(cause),
            ..HeartbeatGap::default()
        };
        let stall = gap(None, 41, GapCause::Sender, 1_794_449_647);
        let lossy = gap(Some("ucast:eth1"), 60, GapCause::Link, 0);
        let row = |(ms, false_alarms): (u64, u64)| Deadtime {
            deadtime_us: ms * 1_000,
            false_alarms,
            exclusive_wait_us: None,
        };
        Tuning {
            node: "alpha".to_owned(),
            watched_ms: 34 * 24 * 3_600_000,
            keepalive_us: 10_000,
            deadtime_us: 500_000,
            histograms: vec![
                GapHistogram {
                    longest: stall.clone(),
                    buckets: vec![(20_000, 11), (41_000, 1)],
                    ..GapHistogram::default()
                },
                GapHistogram {
                    longest: lossy,
                    buckets: vec![(20_000, 587_520)],
                    coincident: Vec::new(),
                    lost_us: 5_875_200_000,
                    receiver_late_us: 18_000,
                },
            ],
            longest: vec![stall],
            outage_us: 3_000_000,
            omitted: vec![gap(None, 10_000, GapCause::Link, 1_793_700_000)],
            deadtimes: [(30, 1), (40, 1), (50, 0), (60, 0), (80, 0), (100, 0), (500, 0)].map(row).into(),
            proposal: Proposal {
                deadtime_us: 100_000,
                reason: "twice the longest heartbeat gap".to_owned(),
                lines: vec!["deadtime = \"100ms\"".to_owned(), "warntime = \"50ms\"".to_owned()],
            },
            max_deadtime_us: None,
        }
    }

    #[test]
    fn the_output_matches_the_manual() {
        let text = render(&tuning());
        assert!(include_str!("../../../../docs/tune.md").contains(&text), "{text}");
    }

    #[test]
    fn the_advice_for_bursts_matches_the_manual() {
        let text = render(&Tuning { max_deadtime_us: Some(300_000), ..tuning() });
        let advice = text.strip_prefix(&render(&tuning())).unwrap().trim_start();
        assert!(advice.ends_with("max_deadtime = \"300ms\"\n"), "{advice}");
        assert!(include_str!("../../../../docs/tune.md").contains(advice), "{advice}");
    }

    #[test]
    fn a_shorter_deadtime_is_not_advised_in_the_first_week() {
        let warns = |days: u64, deadtime_us| {
            !render(&Tuning { watched_ms: days * 24 * 3_600_000, deadtime_us, ..tuning() })
                .contains("xbeat push")
        };
        assert_eq!([warns(6, 500_000), warns(7, 500_000), warns(6, 50_000)], [true, false, false]);
    }
}
