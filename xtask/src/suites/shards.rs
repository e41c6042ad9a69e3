//! Splits a tier into parts of about equal duration, for the jobs of a workflow.

use std::{cmp::Reverse, str::FromStr};

use anyhow::{Context as _, Error, Result};

use super::Suite;

/// Part `number` of `count`, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    number: usize,
    count: usize,
}

impl FromStr for Shard {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let shard = text.split_once('/').and_then(|(number, count)| {
            Some(Self { number: number.parse().ok()?, count: count.parse::<u8>().ok()?.into() })
        });
        shard
            .filter(|shard| (1..=shard.count).contains(&shard.number))
            .context("write a part and their number, such as 2/4")
    }
}

impl Shard {
    /// Returns this part of `suites`. The longest suite that is left always goes to the shortest part.
    pub(crate) fn select(self, mut suites: Vec<&Suite>) -> Vec<&Suite> {
        suites.sort_by_key(|suite| Reverse(suite.seconds));
        let mut totals = vec![0; self.count];
        suites.retain(|suite| {
            let shortest = (0..self.count).min_by_key(|part| totals[*part]).unwrap_or(0);
            totals[shortest] += suite.seconds;
            shortest + 1 == self.number
        });
        suites
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suites::{SUITES, Tier};

    const WORKFLOW: &str = include_str!("../../../.github/workflows/all-tests.yml");
    /// What each job needs besides its suites: the build, the last release, and the servers' images.
    const PREPARATION_MINUTES: u32 = 35;
    /// The ratio of a slow runner's times to the table's.
    const SLOWDOWN: u32 = 2;

    fn setting<'a>(job: &'a str, key: &str) -> &'a str {
        job.lines().find_map(|line| line.trim().strip_prefix(key)).unwrap()
    }

    #[test]
    fn the_nightly_jobs_run_each_suite_once_and_fit_their_time_limit() {
        let mut left: Vec<&Suite> = SUITES.iter().collect();
        for tier in [Tier::All, Tier::Long] {
            // Blank lines separate the jobs.
            let command = format!("cargo xtask test --{} ", tier.name());
            let job = WORKFLOW.split("\n\n").find(|job| job.contains(&command)).unwrap();
            let limit: u32 = setting(job, "timeout-minutes: ").parse().unwrap();
            let suites: Vec<&Suite> = SUITES.iter().filter(|suite| tier.runs(suite)).collect();
            for shard in setting(job, "shard: ").trim_matches(['[', ']']).split(", ") {
                let part = shard.parse::<Shard>().unwrap().select(suites.clone());
                let minutes =
                    PREPARATION_MINUTES + SLOWDOWN * part.iter().map(|suite| suite.seconds).sum::<u32>() / 60;
                assert!(minutes <= limit, "{shard} may take {minutes} minutes: add a shard to all-tests.yml");
                assert_eq!(left.extract_if(.., |suite| part.contains(suite)).count(), part.len(), "{shard}");
            }
        }
        assert!(left.is_empty(), "{left:?}");
    }

    #[test]
    fn only_a_part_that_exists_is_accepted() {
        for text in ["0/4", "5/4", "1/0", "2", "a/b", "1/100000"] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }
}
