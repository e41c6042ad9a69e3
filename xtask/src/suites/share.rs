//! Chooses the slow suites that one run of CI has time for.

use std::cmp::Reverse;

use sha2::{Digest as _, Sha256};

use super::{INTEGRATION, Suite, Tier};

/// What is left of CI's 30 minutes for suites beyond the default tier, with a reserve for a slow machine.
const BUDGET_SECONDS: u32 = 540;

/// How closely changes concern a suite. Less is closer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Concern {
    /// The position of the newest change that matches a guard, and the length of that guard.
    Changed(usize, Reverse<usize>),
    Unchanged,
}

/// Returns the suites for a commit: first those whose paths have changed, the newest change first, then others in an order that the
/// commit's hash decides. `changes` lists paths by commit, newest first.
pub(crate) fn ci_share<'s>(suites: &'s [Suite], changes: &[Vec<String>], commit: &str) -> Vec<&'s Suite> {
    let is_candidate = |(concern, suite): &(Concern, &Suite)| match suite.tier {
        Tier::Ci => true,
        Tier::All => *concern != Concern::Unchanged,
        Tier::Default | Tier::Long => false,
    };
    let mut candidates: Vec<_> =
        suites.iter().map(|suite| (concern(suite, changes), suite)).filter(is_candidate).collect();
    candidates.sort_by_cached_key(|(concern, suite)| {
        (*concern, Sha256::digest(format!("{commit} {}", suite.name)))
    });
    let (mut chosen, mut left) = (Vec::new(), BUDGET_SECONDS);
    for (_, suite) in candidates {
        if suite.seconds <= left {
            left -= suite.seconds;
            chosen.push(suite);
        }
    }
    chosen
}

fn concern(suite: &Suite, changes: &[Vec<String>]) -> Concern {
    let own_files = suite.modules().iter().filter_map(|module| test_file(module));
    let guards: Vec<String> = suite.guards.iter().map(|guard| (*guard).to_owned()).chain(own_files).collect();
    for (age, paths) in changes.iter().enumerate() {
        let matching = guards.iter().filter(|guard| paths.iter().any(|path| path.starts_with(*guard)));
        if let Some(length) = matching.map(String::len).max() {
            return Concern::Changed(age, Reverse(length));
        }
    }
    Concern::Unchanged
}

/// Returns the file of a module of the integration tests.
fn test_file(module: &str) -> Option<String> {
    let file = module.strip_prefix(INTEGRATION)?.split("::").nth(1)?;
    Some(format!("tests/tests/{INTEGRATION}/{file}.rs"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::suites::{SUITES, tests::suite};

    fn names(suites: &[Suite], changes: &[&[&str]], commit: &str) -> Vec<&'static str> {
        let changes: Vec<Vec<String>> =
            changes.iter().map(|paths| paths.iter().map(|path| (*path).to_owned()).collect()).collect();
        ci_share(suites, &changes, commit).iter().map(|suite| suite.name).collect()
    }

    #[test]
    fn the_newest_change_and_then_the_narrowest_guard_come_first() {
        let seconds = BUDGET_SECONDS / 2;
        let suites = [
            Suite { seconds, guards: &["src/"], ..suite("broad", &[]) },
            Suite { seconds, guards: &["src/redis/"], ..suite("narrow", &[]) },
            Suite { seconds, ..suite("own", &["integration::web::slow"]) },
        ];
        let (redis, web) = ("src/redis/act.rs", "tests/tests/integration/web.rs");
        assert_eq!(names(&suites, &[&[], &[redis], &[web]], "c"), ["narrow", "broad"]);
        assert_eq!(names(&suites, &[&[web], &[redis]], "c"), ["own", "narrow"]);
    }

    #[test]
    fn without_changes_each_suite_of_the_tier_gets_its_turn_and_no_other() {
        let chosen: BTreeSet<_> =
            (0..50).flat_map(|commit| names(SUITES, &[], &commit.to_string())).collect();
        let of_tier = SUITES.iter().filter(|suite| suite.tier == Tier::Ci).map(|suite| suite.name);
        assert_eq!(chosen, of_tier.collect());
    }

    #[test]
    fn a_change_of_a_driver_or_of_the_role_runs_its_suites_whatever_the_commit() {
        for (path, expected) in [
            ("ansible/roles/xbeat/tasks/main.yml", &["ansible"][..]),
            ("agent/services/src/databases/redis/act.rs", &["redis"]),
            ("agent/services/src/databases/mariadb/act.rs", &["mariadb"]),
            ("agent/services/src/databases/postgresql/act.rs", &["postgresql-driver", "postgresql"]),
            ("agent/core/src/lease/holding.rs", &["mutations"]),
        ] {
            for commit in 0..20 {
                let chosen = names(SUITES, &[&[path]], &commit.to_string());
                assert!(expected.iter().all(|name| chosen.contains(name)), "{path}: {chosen:?}");
            }
        }
    }
}
