//! Formats how often packet loss is expected to make a live node look dead: one line for 1 % loss, or the
//! table of `xbeat check --loss`.

use std::fmt::Write as _;

use agent_common::LinkId;
use agent_config::loss::{self, Expectation, Loss};
use agent_config::settings::Settings;
use agent_core::config::{Policy, TieBreak};

const DAYS_PER_YEAR: f64 = 365.25;

pub(super) fn line(settings: &Settings) -> String {
    if settings.listed() < 2 {
        return String::new();
    }
    let Expectation { run, cluster, .. } = loss::expectation(settings, Loss::independent(0.01));
    let how_often = format_frequency(cluster);
    format!(
        "loss      a burst of {run} lost heartbeats causes a false alarm; at 1 % random loss, one is expected {how_often} in the cluster (see --loss PART)\n"
    )
}

pub(super) fn table(settings: &Settings, loss: Loss) -> String {
    if settings.listed() < 2 {
        return "loss      there is no pair of nodes\n".to_owned();
    }
    let expected = loss::expectation(settings, loss);
    let mut text = String::new();
    // Writing to a `String` cannot fail, here and below.
    let _ = writeln!(
        text,
        "loss      {} of the frames, {}; a node is declared dead after {} heartbeats and their retransmissions are lost",
        percent(loss.rate),
        if loss.is_bursty() {
            format!("{} in a row on average", decimal(1.0 / (1.0 - loss.repeat_rate)))
        } else {
            "independently of each other".to_owned()
        },
        expected.run
    );
    let mut rows: Vec<(String, f64)> = Vec::new();
    for (index, per_day) in &expected.alone {
        let link = u8::try_from(*index).ok().and_then(LinkId::new);
        let name = link.map_or_default(|link| settings.link_name(link));
        rows.push((format!("one node declares another dead, with {name} alone"), *per_day));
    }
    rows.push(("the same with all links, for the worst pair".to_owned(), expected.pair));
    rows.push(("any node declares any other dead".to_owned(), expected.cluster));
    rows.push(("the same without retransmission".to_owned(), expected.without_retransmission));
    let width = rows.iter().map(|(what, _)| what.chars().count()).max().unwrap_or(0);
    let _ = writeln!(text, "          false alarms expected, at most");
    for (what, per_day) in &rows {
        let _ = writeln!(text, "            {what:<width$}  {}", format_frequency(*per_day));
    }
    if let (Some(leases), false) = (expected.leases, loss.is_bursty()) {
        let _ = writeln!(text, "          leases lost by their holder, at most");
        let _ = writeln!(
            text,
            "            {:<width$}  {}",
            "of a group, with all links",
            format_frequency(leases)
        );
    }
    let _ = writeln!(text, "          {}", consequence(settings));
    text
}

/// Returns the consequence of falsely declaring a node dead.
fn consequence(settings: &Settings) -> &'static str {
    match settings.quorum.policy {
        Policy::Majority => {
            "a group fails over only if a majority declares its holder dead, and the holder's lease has expired by then"
        }
        Policy::TwoNode(TieBreak::Always) => {
            "each false alarm about the holder causes a split brain until heartbeats arrive again"
        }
        Policy::TwoNode(TieBreak::Ping) => {
            "each false alarm about the holder causes a split brain if the other node reaches its ping targets"
        }
        Policy::TwoNode(TieBreak::Etcd) => {
            "a group fails over only with the vote of etcd, and the holder's lease has expired by then"
        }
        Policy::TwoNode(TieBreak::Fence) => "each false alarm about the holder fences it",
    }
}

fn format_frequency(per_day: f64) -> String {
    let years = 1.0 / (per_day * DAYS_PER_YEAR);
    if per_day <= 0.0 || years >= 1e6 {
        "less than once in a million years".to_owned()
    } else if per_day >= 1.0 {
        format!("{} times a day", decimal(per_day))
    } else if years < 1.0 {
        format!("{} a day, once in {} days", decimal(per_day), decimal(1.0 / per_day))
    } else {
        format!("{per_day:.1e} a day, once in {} years", decimal(years))
    }
}

/// Formats a number with two significant digits.
fn decimal(value: f64) -> String {
    if value < 0.001 {
        return format!("{value:.1e}");
    }
    let decimals = (1.0 - value.log10().floor()).max(0.0) as usize;
    format!("{value:.decimals$}")
}

fn percent(part: f64) -> String {
    let text = format!("{:.4}", part * 100.0);
    format!("{} %", text.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::{format_frequency, percent};

    #[test]
    fn frequencies_are_readable() {
        for (per_day, expected) in [
            (0.0, "less than once in a million years"),
            (1e-12, "less than once in a million years"),
            (120.4, "120 times a day"),
            (1.25, "1.2 times a day"),
            (0.0855, "0.086 a day, once in 12 days"),
            (0.000_86, "8.6e-4 a day, once in 3.2 years"),
        ] {
            assert_eq!(format_frequency(per_day), expected);
        }
        assert_eq!(percent(0.01), "1 %");
        assert_eq!(percent(0.0005), "0.05 %");
    }
}
