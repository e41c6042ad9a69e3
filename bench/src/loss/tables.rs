//! Presents the results of `bench loss`: a table for each metric, and a plot against the deadtime.

use serde_json::Value;

use super::channel::Pattern;
use super::outcome::Outcome;
use crate::plot::{Panel, Plot};
use crate::report::{Report, Summary, rounded};

#[derive(Clone, Copy)]
pub(super) struct Condition {
    pub pattern: Pattern,
    pub percent: u8,
    pub keepalive_ms: u64,
    pub deadtime_ms: u64,
}

pub(super) struct Row {
    pub condition: Condition,
    /// The runs of each cluster; none if its software cannot have this timing.
    pub outcomes: Vec<Vec<Outcome>>,
    pub stalls: usize,
}

/// A figure derived from an outcome and its duration in seconds.
type Metric = fn(&Outcome, f64) -> Option<f64>;

const TABLES: [(&str, Metric); 8] = [
    ("False failovers", |outcome, _| Some(outcome.false_failovers as f64)),
    ("The client's lost time, ms", |outcome, _| outcome.lost_ms),
    ("Broken TCP connections", |outcome, _| Some(outcome.broken_connections? as f64)),
    ("Lease lapses", |outcome, _| Some(outcome.lease_lapses? as f64)),
    ("False deaths", |outcome, _| Some(outcome.false_deaths as f64)),
    ("Time without a session, %", |outcome, seconds| Some(outcome.apart_ms? / 10.0 / seconds)),
    ("Packets sent per second, all nodes", |outcome, seconds| Some(sent(outcome) / seconds)),
    ("Packets lost, %", |outcome, _| Some(outcome.frames.lost as f64 * 100.0 / sent(outcome))),
];

const PANELS: [(&str, Metric); 2] = [
    ("False failovers per minute", failovers_per_minute),
    ("The client's lost time, ms per minute", |outcome, seconds| Some(outcome.lost_ms? * 60.0 / seconds)),
];

impl Condition {
    pub(super) fn label(self) -> String {
        format!("{} at {}", self.loss(), self.timing())
    }

    fn loss(self) -> String {
        match self.percent {
            0 => "none".to_owned(),
            percent => format!("{percent} % {}", self.pattern.label()),
        }
    }

    fn timing(self) -> String {
        format!("{}/{}", self.keepalive_ms, self.deadtime_ms)
    }
}

impl Row {
    /// Returns the median of the runs.
    fn value(&self, column: usize, metric: Metric, seconds: u64) -> Option<f64> {
        let values = self.outcomes[column].iter().filter_map(|outcome| metric(outcome, seconds as f64));
        Some(Summary::from_samples(values).median).filter(|median| median.is_finite())
    }

    fn cells(&self, columns: &[usize], metric: Metric, seconds: u64) -> Vec<Value> {
        let values = columns.iter().map(|column| self.value(*column, metric, seconds).unwrap_or(f64::NAN));
        let mut cells = vec![self.condition.loss().into(), self.condition.timing().into()];
        cells.extend(values.map(|value| rounded(value, 0)));
        cells.push(self.stalls.into());
        cells
    }
}

pub(super) fn add(report: &mut Report, labels: &[&str], rows: &[Row], runs: u64, seconds: u64) {
    let runs = if runs == 1 { "one run".to_owned() } else { format!("median of {runs} runs") };
    for (title, metric) in TABLES {
        let mut columns: Vec<usize> = (0..labels.len()).collect();
        columns.retain(|column| rows.iter().any(|row| row.value(*column, metric, seconds).is_some()));
        if columns.is_empty() {
            continue;
        }
        let names = columns.iter().map(|column| labels[*column]);
        let headings: Vec<&str> = ["loss", "timing"].into_iter().chain(names).chain(["stalls"]).collect();
        let cells = rows.iter().map(|row| row.cells(&columns, metric, seconds));
        report.table(format!("{title}, {runs} of {seconds} s"), &headings, cells.collect());
    }
    report.plot = plot(labels, rows, seconds);
}

/// Returns a plot if only the deadtime varies.
fn plot(labels: &[&str], rows: &[Row], seconds: u64) -> Option<Plot> {
    let first = rows.first()?.condition;
    let has_one_loss = rows.iter().all(|row| row.condition.loss() == first.loss());
    let has_deadtimes = rows.iter().any(|row| row.condition.deadtime_ms != first.deadtime_ms);
    let mut rows: Vec<&Row> = rows.iter().collect();
    rows.sort_by_key(|row| row.condition.deadtime_ms);
    let panels = PANELS.map(|(title, metric)| {
        let series = (0..labels.len())
            .map(|column| rows.iter().map(|row| row.value(column, metric, seconds)).collect());
        Panel { title, series: series.collect() }
    });
    (has_one_loss && has_deadtimes).then(|| Plot {
        title: format!("Loss: {}. Keepalive: {} ms. {seconds} s per point", first.loss(), first.keepalive_ms),
        x_label: "deadtime, ms",
        xs: rows.iter().map(|row| row.condition.deadtime_ms as f64).collect(),
        legend: labels.iter().map(|label| (*label).to_owned()).collect(),
        panels: panels.into(),
    })
}

fn sent(outcome: &Outcome) -> f64 {
    (outcome.frames.passed + outcome.frames.lost) as f64
}

/// Counts only the time with a session, or software that is slow to reconnect would seem stable.
fn failovers_per_minute(outcome: &Outcome, seconds: f64) -> Option<f64> {
    let exposed = seconds - outcome.apart_ms.unwrap_or(0.0) / 1e3;
    (exposed > 0.0).then(|| outcome.false_failovers as f64 * 60.0 / exposed)
}
