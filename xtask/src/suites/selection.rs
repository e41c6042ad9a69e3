//! Selects the slow suites that fit into one CI run.

use super::{Suite, Tier, inputs::Tree, passes::Passes};

/// What is left of CI's 30 minutes for suites beyond the required ones, with a reserve for a slow machine.
const BUDGET_SECONDS: u32 = 540;

/// Ratio of the tests' duration to the table's, on the slowest machine that CI should still finish on in time.
const SLOWDOWN: f64 = 1.6;

/// The slow suites of one run.
pub(crate) struct Selection<'s> {
    pub(crate) chosen: Vec<&'s Suite>,
    /// Suites whose paths have changed, but that did not fit.
    pub(crate) postponed: Vec<&'s Suite>,
}

impl Selection<'_> {
    /// Drops the least urgent suites until the rest and the required ones fit into `seconds`, and returns their names.
    pub(crate) fn shrink_to(&mut self, suites: &[Suite], seconds: f64) -> Vec<&'static str> {
        let required = suites.iter().filter(|suite| suite.tier <= Tier::Required);
        let mut left = seconds / SLOWDOWN - f64::from(required.map(|suite| suite.seconds).sum::<u32>());
        let mut dropped = Vec::new();
        self.chosen.retain(|suite| {
            let fits = f64::from(suite.seconds) <= left;
            if fits {
                left -= f64::from(suite.seconds);
            } else {
                dropped.push(suite.name);
            }
            fits
        });
        dropped
    }
}

/// The reason to run a suite that has not passed on this code, the most urgent first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// Its guarded files have changed since its last pass: the last time `age` commits ago, under the guard
    /// with the index `rank`.
    Affected { age: usize, rank: usize },
    /// Only other inputs have changed.
    Outdated,
}

/// Chooses among the suites that have not passed on `tree`: by [`Urgency`], and then the oldest pass first.
/// `changes` lists paths by commit, newest first.
pub(crate) fn select_for_ci<'s>(
    suites: &'s [Suite],
    passes: &Passes,
    tree: &Tree,
    changes: &[Vec<String>],
) -> Selection<'s> {
    let mut candidates = Vec::new();
    for suite in suites.iter().filter(|suite| !passes.is_current(suite, tree)) {
        let pass = passes.last(suite);
        let is_affected = pass.is_none_or(|pass| pass.fingerprint.guarded != tree.fingerprint(suite).guarded);
        let urgency = match (suite.tier, is_affected) {
            (Tier::Ci | Tier::All, true) => last_change(suite, changes),
            (Tier::Ci, false) => Urgency::Outdated,
            (Tier::All, false) | (Tier::Default | Tier::Required | Tier::Long, _) => continue,
        };
        candidates.push(((urgency, pass.map(|pass| &pass.time)), suite));
    }
    candidates.sort_by(|(one, _), (other, _)| one.cmp(other));
    let mut selection = Selection { chosen: Vec::new(), postponed: Vec::new() };
    let mut left = BUDGET_SECONDS;
    for ((urgency, _), suite) in candidates {
        if suite.seconds <= left {
            left -= suite.seconds;
            selection.chosen.push(suite);
        } else if urgency != Urgency::Outdated {
            selection.postponed.push(suite);
        }
    }
    selection
}

fn last_change(suite: &Suite, changes: &[Vec<String>]) -> Urgency {
    for (age, paths) in changes.iter().enumerate() {
        if let Some(rank) = paths.iter().filter_map(|path| suite.guard_rank(path)).min() {
            return Urgency::Affected { age, rank };
        }
    }
    Urgency::Affected { age: changes.len(), rank: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suites::{Pass, SUITES, names, tests::suite};

    /// Selects suites after one commit for each path, newest first. All had passed before, the last one first.
    fn select<'s>(suites: &'s [Suite], paths: &[&str]) -> Selection<'s> {
        let mut passes = Passes::default();
        for (time, suite) in suites.iter().rev().enumerate() {
            let fingerprint = Tree::default().fingerprint(suite);
            passes.0.insert(
                suite.name.to_owned(),
                Pass { time: format!("{time:03}"), fingerprint, seed: String::new() },
            );
        }
        let tree = Tree(paths.iter().map(|path| ((*path).to_owned(), [0; 32])).collect());
        let changes: Vec<_> = paths.iter().map(|path| vec![(*path).to_owned()]).collect();
        select_for_ci(suites, &passes, &tree, &changes)
    }

    #[test]
    fn affected_suites_come_first_and_then_those_with_the_oldest_pass() {
        let seconds = BUDGET_SECONDS / 2;
        let suites = [
            Suite { seconds, guards: &["src/*"], ..suite("common", &[]) },
            Suite { seconds, guards: &["src/redis/", "src/*"], ..suite("redis", &[]) },
            Suite { seconds, ..suite("web", &["integration::web::slow"]) },
            Suite { seconds, tier: Tier::All, guards: &["role/"], ..suite("role", &[]) },
        ];
        let web = "tests/tests/integration/web.rs";
        for (paths, chosen, postponed) in [
            (&[][..], "", ""),
            (&["docs/faq.md"], "", ""),
            (&[web], "web", ""),
            (&["Cargo.lock"], "web,redis", ""),
            (&["src/redis/mod.rs"], "redis,web", ""),
            (&["src/lib.rs"], "common,redis", ""),
            (&["role/main.yml", web, "src/lib.rs"], "role,web", "common,redis"),
        ] {
            let selection = select(&suites, paths);
            assert_eq!(
                [names(&selection.chosen), names(&selection.postponed)],
                [chosen, postponed],
                "{paths:?}"
            );
        }
        let without_passes = select_for_ci(&suites, &Passes::default(), &Tree::default(), &[]);
        assert_eq!(names(&without_passes.postponed), "web,role");
    }

    #[test]
    fn after_a_slow_build_the_most_urgent_suites_that_fit_remain() {
        let suites = [
            Suite { seconds: 400, tier: Tier::Default, ..suite("default", &[]) },
            Suite { seconds: 300, ..suite("first", &[]) },
            Suite { seconds: 200, ..suite("second", &[]) },
            Suite { seconds: 40, ..suite("third", &[]) },
        ];
        for (seconds, expected) in [
            (950.0, &[][..]),
            (750.0, &["second"]),
            (650.0, &["first"]),
            (-10.0, &["first", "second", "third"]),
        ] {
            let mut selection = Selection { chosen: suites[1..].iter().collect(), postponed: Vec::new() };
            assert_eq!(selection.shrink_to(&suites, seconds * SLOWDOWN), expected, "{seconds} s");
            assert_eq!(selection.chosen.len(), 3 - expected.len());
        }
    }

    #[test]
    fn changing_a_component_selects_its_suites() {
        for (path, expected) in [
            ("ansible/roles/xbeat/tasks/main.yml", &["ansible"][..]),
            ("agent/services/src/databases/redis/mod.rs", &["redis", "replication"]),
            ("agent/core/src/replication/resync.rs", &["replication"]),
            ("agent/services/src/databases/mariadb/mod.rs", &["mariadb"]),
            ("agent/services/src/databases/postgresql/mod.rs", &["postgresql-driver", "postgresql"]),
            ("agent/core/src/lease/holding.rs", &["seeds"]),
        ] {
            let chosen = select(SUITES, &[path]).chosen;
            for name in expected {
                assert!(chosen.contains(&Suite::named(name).unwrap()), "{path}: {}", names(&chosen));
            }
        }
    }
}
