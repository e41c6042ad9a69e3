//! `--slow-runs`: shortens a series whose result is over a second, where the machine's noise matters less.

use crate::report::Summary;

const SLOW_MS: f64 = 1000.0;

#[derive(Clone, Copy, clap::Args)]
pub struct SlowRuns {
    /// End a series after this many runs if their median is over a second
    #[arg(long, value_name = "N")]
    slow_runs: Option<usize>,
}

impl SlowRuns {
    /// Returns whether a series with these results ends here. That is decided only once, because stopping
    /// whenever the median is high would bias it.
    #[must_use]
    pub fn end(self, results_ms: impl ExactSizeIterator<Item = f64>) -> bool {
        self.slow_runs == Some(results_ms.len()) && Summary::from_samples(results_ms).median > SLOW_MS
    }
}

#[cfg(test)]
mod tests {
    use super::SlowRuns;

    #[test]
    fn only_a_slow_series_ends_early() {
        let table: [(_, &[f64], _); 5] = [
            (Some(3), &[900.0, 1100.0, 1200.0], true),
            (Some(3), &[800.0, 900.0, 9000.0], false),
            (Some(3), &[2000.0; 2], false),
            (Some(3), &[2000.0; 4], false),
            (None, &[2000.0; 3], false),
        ];
        for (slow_runs, results, ends) in table {
            assert_eq!(SlowRuns { slow_runs }.end(results.iter().copied()), ends, "{results:?}");
        }
    }
}
