//! Records each suite's pass as soon as its last test ends, so that an interrupted run loses little.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::{
    progress, skips,
    suites::{Pass, Passes, Suite, Tree},
    workspace::Workspace,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// It proves nothing, so an earlier pass stays.
    Skipped,
    /// It withdraws an earlier pass, even one on the same code.
    Failed,
}

impl Verdict {
    /// Judges a test or a command that has succeeded, once its skips are recorded.
    pub(super) fn from_skips(workspace: &Workspace, subject: &str) -> Result<Self> {
        let is_skipped = skips::forbidden(workspace)?.iter().any(|skip| skip.subject == subject);
        Ok(if is_skipped { Self::Skipped } else { Self::Passed })
    }
}

/// The progress of a run. The default expects no test, so it records nothing.
#[derive(Default)]
pub(super) struct Recorder {
    /// The files before the build.
    tree: Tree,
    seed: u64,
    /// The suite of each test that has not passed yet, by path. A command counts as one test, with its
    /// suite's name.
    pending: BTreeMap<String, &'static Suite>,
}

impl Recorder {
    pub(super) const fn new(tree: Tree, seed: u64, pending: BTreeMap<String, &'static Suite>) -> Self {
        Self { tree, seed, pending }
    }

    /// Takes the result of a test. Repeating it changes nothing. An error does not end the run.
    pub(super) fn observe(&mut self, workspace: &Workspace, test: &str, verdict: Verdict) {
        let Some(&suite) = self.pending.get(test) else { return };
        let stored = match verdict {
            Verdict::Passed => {
                self.pending.remove(test);
                self.store_if_complete(workspace, suite)
            }
            Verdict::Skipped => Ok(()),
            Verdict::Failed => Passes::store(workspace, suite, None),
        };
        if let Err(error) = stored {
            progress::warn(suite.name, &format!("not recorded: {error:#}"));
        }
    }

    fn store_if_complete(&self, workspace: &Workspace, suite: &Suite) -> Result<()> {
        if self.pending.values().any(|other| *other == suite) {
            return Ok(());
        }
        let inputs = self.tree.inputs(suite);
        anyhow::ensure!(
            Tree::read(workspace)?.inputs(suite).is_same_for(suite, &inputs),
            "its files have changed during the run"
        );
        Passes::store(workspace, suite, Some(Pass::new(inputs, self.seed)?))?;
        progress::found("recorded", suite.name);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Verdict::{Failed, Passed, Skipped},
        *,
    };
    use crate::git::testing::Repository;

    /// Reports results for a suite with the tests `a` and `b`, and returns whether it then has a pass.
    fn has_passed(workspace: &Workspace, tree: &Tree, results: &[(&str, Verdict)]) -> bool {
        let [web, redis] = ["web", "redis"].map(|name| Suite::named(name).unwrap());
        let tests = [("a", web), ("b", web), ("other", redis)].map(|(test, suite)| (test.to_owned(), suite));
        let mut recorder = Recorder::new(tree.clone(), 1, tests.into());
        results.iter().for_each(|(test, verdict)| recorder.observe(workspace, test, *verdict));
        Passes::read(workspace).unwrap().is_current(web, tree)
    }

    #[test]
    fn a_pass_needs_every_test_and_lasts_until_one_fails() {
        let repository = Repository::new();
        let tree = Tree::read(&repository.workspace).unwrap();
        for (results, expected) in [
            (&[("a", Passed), ("a", Passed)][..], false),
            (&[("a", Skipped), ("b", Passed)], false),
            (&[("a", Failed), ("b", Passed)], false),
            (&[("a", Passed), ("other", Failed), ("b", Passed)], true),
            (&[("a", Skipped)], true),
            (&[("b", Failed)], false),
        ] {
            assert_eq!(has_passed(&repository.workspace, &tree, results), expected, "{results:?}");
        }
    }

    #[test]
    fn a_suite_whose_files_change_during_the_run_is_not_recorded() {
        for (path, expected) in [("agent/lib.rs", false), ("docs/faq.md", true)] {
            let repository = Repository::new();
            let tree = Tree::read(&repository.workspace).unwrap();
            repository.write(path, "");
            assert_eq!(
                has_passed(&repository.workspace, &tree, &[("a", Passed), ("b", Passed)]),
                expected,
                "{path}"
            );
        }
    }
}
