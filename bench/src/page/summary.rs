//! Derives the table of where xbeat is ahead, level and behind from the measured tables of the page.

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::comparisons::{COMPARISONS, Cell, Comparison, Unit};
use super::regions::Page;
use crate::report::Table;

/// The name of the region, in the page and in the README.
pub(super) const SUMMARY: &str = "summary";
/// Relative difference up to which two measurements are level.
const TOLERANCE: f64 = 0.1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Verdict {
    Ahead,
    Level,
    Behind,
}

/// Returns the table of the selected comparisons as Markdown, and those for which the page has no figures.
pub(super) fn generate(
    page: &Page,
    is_selected: fn(&Comparison) -> bool,
) -> Result<(String, Vec<&'static str>)> {
    let mut rows = Vec::new();
    let mut missing = Vec::new();
    for comparison in COMPARISONS.iter().filter(|comparison| is_selected(comparison)) {
        let region = &page.text[page.range(comparison.region).context(comparison.what)?];
        match [&comparison.ours, &comparison.theirs].map(|cell| find(region, comparison.table, cell)) {
            [Some(ours), Some(theirs)] => rows.push(row(comparison, ours, theirs)),
            _ => missing.push(comparison.what),
        }
    }
    rows.sort_by_key(|(verdict, _)| *verdict);
    let table = Table {
        title: "xbeat beside other products; less is better".to_owned(),
        columns: ["xbeat is", "case", "xbeat", "compared with"].map(str::to_owned).into(),
        rows: rows.into_iter().map(|(_, cells)| cells).collect(),
    };
    Ok((table.markdown(), missing))
}

fn row(comparison: &Comparison, ours: f64, theirs: f64) -> (Verdict, Vec<Value>) {
    let Comparison { what, peer, unit, .. } = *comparison;
    let verdict = Verdict::new(unit, ours, theirs);
    let theirs = format!("{peer}: {}", figure(unit, theirs));
    (verdict, vec![verdict.label().into(), what.into(), figure(unit, ours).into(), theirs.into()])
}

impl Verdict {
    fn new(unit: Unit, ours: f64, theirs: f64) -> Self {
        let relative = TOLERANCE * ours.max(theirs);
        let noise = match unit {
            // Two standard deviations of the difference of two Poisson counts.
            Unit::Count => 2.0 * (ours + theirs).sqrt(),
            Unit::Milliseconds { resolution } => relative.max(resolution),
            Unit::Percent | Unit::Mebibytes => relative,
        };
        if (ours - theirs).abs() <= noise {
            Self::Level
        } else if ours < theirs {
            Self::Ahead
        } else {
            Self::Behind
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Ahead => "ahead",
            Self::Level => "level",
            Self::Behind => "behind",
        }
    }
}

/// Formats a measurement with two significant digits at most, which is what the runs support.
fn figure(unit: Unit, value: f64) -> String {
    let short: f64 = format!("{value:.1e}").parse().unwrap_or(value);
    match unit {
        Unit::Count => value.to_string(),
        Unit::Milliseconds { .. } if short >= 1e3 => format!("{} s", short / 1e3),
        Unit::Milliseconds { .. } => format!("{short:.0} ms"),
        Unit::Percent => format!("{short} %"),
        Unit::Mebibytes => format!("{short} MiB"),
    }
}

/// Returns a number from the table whose title starts with `title`.
fn find(region: &str, title: &str, cell: &Cell) -> Option<f64> {
    let (_, rest) = region.split_once(&format!("\n**{title}"))?;
    let lines = rest.lines().skip_while(|line| !line.starts_with('|'));
    let mut rows =
        lines.map_while(|line| Some(line.strip_prefix('|')?.split('|').map(str::trim).collect::<Vec<_>>()));
    let column = rows.next()?.iter().position(|heading| *heading == cell.column)?;
    rows.find(|row| row.starts_with(cell.row))?.get(column)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{Cell, Unit, Verdict, find};

    #[test]
    fn differences_within_the_noise_are_level() {
        let time = Unit::Milliseconds { resolution: 1.0 };
        for (unit, ours, theirs, expected) in [
            (time, 3.0, 2.0, Verdict::Level),
            (time, 95.0, 100.0, Verdict::Level),
            (time, 6.0, 2.0, Verdict::Behind),
            (Unit::Count, 0.0, 3.0, Verdict::Level),
            (Unit::Count, 0.0, 20.0, Verdict::Ahead),
        ] {
            assert_eq!(Verdict::new(unit, ours, theirs), expected, "{ours} and {theirs}");
        }
    }

    #[test]
    fn a_figure_never_comes_from_another_table_or_a_similar_row() {
        let region =
            "\n**A**\n\n| name | ms |\n| x y | 1 |\n| x | 2 |\n\n**B**\n\n| name | ms |\n| z | 3 |\n";
        for (title, row, expected) in
            [("A", &["x"], Some(2.0)), ("A", &["z"], None), ("B", &["z"], Some(3.0))]
        {
            assert_eq!(find(region, title, &Cell { row, column: "ms" }), expected);
        }
    }
}
