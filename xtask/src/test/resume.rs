//! Lets an interrupted run of `--all` or `--long` resume. Each suite is added to a list in the target directory as soon
//! as its last test has passed, and leaves it when the run is complete.

use std::{collections::BTreeMap, fs, io::ErrorKind, path::PathBuf};

use anyhow::{Context as _, Result};

use crate::{progress, skips, suites::Suite, workspace::Workspace};

/// One empty file for each suite that has passed, so that neither a killed nor a concurrent run loses the others.
const DIRECTORY: &str = "passed-suites";

/// The suites that have passed in an incomplete run.
pub(super) struct Passed(PathBuf);

impl Passed {
    pub(super) fn new(workspace: &Workspace) -> Self {
        Self(workspace.target().join(DIRECTORY))
    }

    pub(super) fn contains(&self, suite: &Suite) -> bool {
        self.0.join(suite.name).exists()
    }

    fn insert(&self, suite: &Suite) -> Result<()> {
        fs::create_dir_all(&self.0)
            .and_then(|()| fs::write(self.0.join(suite.name), ""))
            .with_context(|| format!("cannot write to {}", self.0.display()))
    }

    pub(super) fn remove(&self, suites: &[&Suite]) -> Result<()> {
        suites.iter().try_for_each(|suite| match fs::remove_file(self.0.join(suite.name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.with_context(|| format!("cannot delete from {}", self.0.display())),
        })
    }
}

/// The tests of a run that have not passed yet, by path. A command counts as one test, with its suite's name. The
/// default expects no test, so it lists no suite.
#[derive(Default)]
pub(super) struct Pending(pub(super) BTreeMap<String, &'static Suite>);

impl Pending {
    /// Takes a test that has succeeded, once its skips are recorded. Repeating it changes nothing, and an error does not
    /// end the run.
    pub(super) fn succeed(&mut self, workspace: &Workspace, test: &str) {
        if let Err(error) = self.list_if_last(workspace, test) {
            progress::warn(test, &format!("a resumed run will repeat it: {error:#}"));
        }
    }

    fn list_if_last(&mut self, workspace: &Workspace, test: &str) -> Result<()> {
        if !self.0.contains_key(test) || skips::forbidden(workspace)?.iter().any(|skip| skip.subject == test)
        {
            return Ok(());
        }
        let suite = self.0.remove(test).filter(|suite| !self.0.values().any(|other| other == suite));
        suite.map_or(Ok(()), |suite| Passed::new(workspace).insert(suite))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suite_is_listed_from_its_last_test_until_the_run_is_complete() {
        let target = tempfile::tempdir().unwrap();
        let workspace = Workspace::new(Workspace::locate().unwrap().root(), target.path());
        let [web, redis] = ["web", "redis"].map(|name| Suite::named(name).unwrap());
        let tests = [("a", web), ("b", web), ("other", redis)].map(|(test, suite)| (test.to_owned(), suite));
        let (mut pending, passed) = (Pending(tests.into()), Passed::new(&workspace));
        for (test, expected) in [("a", false), ("a", false), ("unknown", false), ("b", true)] {
            pending.succeed(&workspace, test);
            assert_eq!([passed.contains(web), passed.contains(redis)], [expected, false], "{test}");
        }
        passed.remove(&[web, redis]).unwrap();
        assert!(!passed.contains(web));
    }
}
