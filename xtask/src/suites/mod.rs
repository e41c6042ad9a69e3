//! Defines test suites. Every test belongs to exactly one suite, which determines when it runs, its
//! prerequisites, and what may run concurrently.

mod shards;
mod table;

use anyhow::{Context as _, Result};

pub(crate) use self::{shards::Shard, table::SUITES};
use crate::setup::Need;

/// The source file that defines the suites.
pub(crate) const TABLE: &str = "xtask/src/suites/table.rs";
/// Stands for the binary `agent-tests::integration` in the path of a test.
pub(crate) const INTEGRATION: &str = "integration";
pub(crate) const INTEGRATION_PACKAGE: &str = "agent-tests";

/// The first command that runs a suite. Each tier but the long one includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// `cargo xtask test`.
    Default,
    /// `cargo xtask ci`.
    Ci,
    /// `cargo xtask test --all`.
    All,
    /// `cargo xtask test --long`.
    Long,
}

#[derive(Debug)]
pub(crate) struct Suite {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) tier: Tier,
    pub(crate) work: Work,
    pub(crate) needs: &'static [Prerequisite],
    /// Estimated seconds that it adds to a run on two cores. Each run also prints the measured figure.
    pub(crate) seconds: u32,
}

#[derive(Debug)]
pub(crate) enum Work {
    /// These tests, and those in these packages or modules, except what another suite names more exactly.
    Tests(Load, &'static [&'static str]),
    /// An xtask command with its arguments, preceded by environment variables. `{seed}` stands for the run's
    /// seed.
    Command(&'static str),
}

/// The CPU requirements of one test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Independent of real time. Such tests run first, and may saturate all CPUs.
    Compute,
    /// It has real clocks, and uses this percentage of one core on average.
    Percent(u32),
    /// It measures time, or counts what the whole machine shares. Such tests run last, one at a time.
    Alone,
}

/// A prerequisite of a suite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prerequisite {
    /// Root, or `sudo` without a password.
    Root,
    Installed(Need),
    /// The unoptimized `xbeat`.
    Agent,
    /// The program that `cargo xtask demo` runs.
    Demo,
    /// A Debian package of the unoptimized `xbeat`.
    Package,
    /// The binary of the last release, from the history.
    LastRelease,
    /// What `cargo xtask dist` makes.
    Dist,
}

impl Tier {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Ci => "ci",
            Self::All => "all",
            Self::Long => "long",
        }
    }

    /// Returns whether the tier's command runs a suite.
    pub(crate) fn runs(self, suite: &Suite) -> bool {
        if self == Self::Long { suite.tier == self } else { suite.tier <= self }
    }

    fn estimated_minutes(self) -> u32 {
        SUITES.iter().filter(|suite| self.runs(suite)).map(|suite| suite.seconds).sum::<u32>().div_ceil(60)
    }

    /// Returns the tier's time budget on two cores, in minutes. The tiers that resume have none.
    pub(crate) const fn budget(self) -> Option<f64> {
        match self {
            Self::Default => Some(15.0),
            Self::Ci => Some(40.0),
            Self::All | Self::Long => None,
        }
    }
}

impl Suite {
    pub(crate) fn named(name: &str) -> Result<&'static Self> {
        let found = SUITES.iter().find(|suite| suite.name == name);
        found.with_context(|| format!("there is no suite {name}: `cargo xtask test --list` shows them"))
    }

    pub(crate) const fn modules(&self) -> &'static [&'static str] {
        match self.work {
            Work::Tests(_, modules) => modules,
            Work::Command(_) => &[],
        }
    }

    /// Returns the packages that contain the suite's tests, possibly with duplicates.
    pub(crate) fn packages(&self) -> impl Iterator<Item = &'static str> {
        let roots = self.modules().iter().filter_map(|module| module.split("::").next());
        roots.map(|root| if root == INTEGRATION { INTEGRATION_PACKAGE } else { root })
    }
}

/// Returns whether `inner` is the module `outer`, or one of its submodules.
fn contains(outer: &str, inner: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

impl PartialEq for Suite {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// Returns the suite of a test, and its longest entry that contains the test.
pub(crate) fn suite_of<'s>(suites: &'s [Suite], test: &str) -> Option<(&'s Suite, &'static str)> {
    let entries = suites.iter().flat_map(|suite| suite.modules().iter().map(move |entry| (suite, *entry)));
    entries.filter(|(_, entry)| contains(entry, test)).max_by_key(|(_, entry)| entry.len())
}

/// Returns a list for `--suite`.
pub(crate) fn names(suites: &[&Suite]) -> String {
    suites.iter().map(|suite| suite.name).collect::<Vec<_>>().join(",")
}

/// Prints the table for `cargo xtask test --list`.
pub(crate) fn print_table() {
    println!("{:<22} {:<8} {:>7}  tests", "suite", "tier", "minutes");
    for Suite { name, tier, seconds, about, .. } in SUITES {
        println!("{name:<22} {:<8} {:>7.1}  {about}", tier.name(), f64::from(*seconds) / 60.0);
    }
    let [all, long] = [Tier::All, Tier::Long].map(Tier::estimated_minutes);
    println!("\nOn two cores and without the builds, --all takes about {all} minutes, and --long {long}.");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const fn suite(name: &'static str, modules: &'static [&'static str]) -> Suite {
        Suite {
            name,
            about: "",
            tier: Tier::Ci,
            work: Work::Tests(Load::Compute, modules),
            needs: &[],
            seconds: 100,
        }
    }

    #[test]
    fn the_most_specific_module_decides() {
        let suites = [suite("fast", &["a", "b::c"]), suite("slow", &["a::b"])];
        for (module, expected) in [
            ("a", Some("fast")),
            ("a::b", Some("slow")),
            ("a::b::c", Some("slow")),
            ("a::bc", Some("fast")),
            ("b", None),
            ("ab", None),
        ] {
            assert_eq!(suite_of(&suites, module).map(|(suite, _)| suite.name), expected, "{module}");
        }
    }

    #[test]
    fn all_suites_fit_into_a_working_session() {
        assert!(
            Tier::All.estimated_minutes() <= 135,
            "move a search or a variant to the long tier, and keep a sample"
        );
    }

    #[test]
    fn the_default_tier_builds_no_package_of_tests_that_it_mostly_skips() {
        let packages = SUITES.iter().filter(|suite| Tier::Default.runs(suite)).flat_map(Suite::packages);
        assert!(
            packages.into_iter().all(|package| package != INTEGRATION_PACKAGE),
            "put them into tests/basic"
        );
    }

    #[test]
    fn no_name_and_no_module_is_in_the_table_twice() {
        let (mut names, mut modules) = (BTreeSet::new(), BTreeSet::new());
        for suite in SUITES {
            assert!(names.insert(suite.name), "{}", suite.name);
            suite.modules().iter().for_each(|module| assert!(modules.insert(module), "{module}"));
        }
    }
}
