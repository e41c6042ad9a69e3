//! Reads and writes the record of each suite's last pass.

use std::{collections::BTreeMap, fmt::Write as _, fs, io::ErrorKind};

use anyhow::{Context as _, Result, bail, ensure};

use super::{
    PASSES, Suite, Tier,
    inputs::{Inputs, Tree},
    names,
};
use crate::{shell, workspace::Workspace};

const HEADER: &str = "\
# The last pass of each suite. `cargo xtask test` writes this file with --all, --long and --suite.
# suite                time                 code             manual           seed
";

#[derive(Default)]
pub(crate) struct Passes(pub(super) BTreeMap<String, Pass>);

pub(crate) struct Pass {
    /// In UTC and in the format of RFC 3339.
    pub(super) time: String,
    pub(super) inputs: Inputs,
    pub(super) seed: String,
}

impl Pass {
    /// Returns a pass that has just ended.
    pub(crate) fn new(inputs: Inputs, seed: u64) -> Result<Self> {
        let time = shell::output(shell::command("date").args(["-u", "+%FT%TZ"]))?;
        Ok(Self { time, inputs, seed: seed.to_string() })
    }
}

impl Passes {
    pub(crate) fn read(workspace: &Workspace) -> Result<Self> {
        let text = match fs::read_to_string(workspace.root().join(PASSES)) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            result => result.with_context(|| format!("cannot read {PASSES}"))?,
        };
        let mut passes = BTreeMap::new();
        for (line, number) in text.lines().zip(1..) {
            if line.starts_with('#') || line.trim().is_empty() {
                continue;
            }
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let Ok([suite, time, code, manual, seed]) = <[String; 5]>::try_from(words) else {
                bail!("{PASSES}:{number} is not the record of a pass: delete that line");
            };
            passes.insert(suite, Pass { time, inputs: Inputs { code, manual }, seed });
        }
        Ok(Self(passes))
    }

    /// Replaces or removes the pass of a suite. Neither a concurrent nor a killed run loses the others.
    pub(crate) fn store(workspace: &Workspace, suite: &Suite, pass: Option<Pass>) -> Result<()> {
        let lock = fs::File::open(workspace.root())?;
        lock.lock()?;
        let Self(mut passes) = Self::read(workspace)?;
        passes.remove(suite.name);
        passes.extend(pass.map(|pass| (suite.name.to_owned(), pass)));
        let mut text = HEADER.to_owned();
        for (name, Pass { time, inputs: Inputs { code, manual }, seed }) in passes {
            writeln!(text, "{name:<22} {time} {code} {manual} {seed}")?;
        }
        let file = workspace.root().join(PASSES);
        let temporary = file.with_extension("new");
        fs::write(&temporary, text)
            .and_then(|()| fs::rename(&temporary, file))
            .with_context(|| format!("cannot write {PASSES}"))
    }

    pub(super) fn last(&self, suite: &Suite) -> Option<&Pass> {
        self.0.get(suite.name)
    }

    /// Returns whether the suite has passed with the inputs that it has in `tree`.
    pub(crate) fn is_current(&self, suite: &Suite, tree: &Tree) -> bool {
        self.last(suite).is_some_and(|pass| pass.inputs.is_same_for(suite, &tree.inputs(suite)))
    }
}

/// Fails unless each suite of `cargo xtask test --all` has passed on the code of the work tree.
pub(crate) fn require_passes(workspace: &Workspace, suites: &[Suite]) -> Result<()> {
    let passes = Passes::read(workspace)?;
    let tree = Tree::read(workspace)?;
    let missing: Vec<&Suite> =
        suites.iter().filter(|suite| suite.tier <= Tier::All && !passes.is_current(suite, &tree)).collect();
    ensure!(
        missing.is_empty(),
        "these suites have not passed on this code: {}. Run `cargo xtask test --all`, and commit {PASSES}",
        names(&missing)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::{git::testing::Repository, suites::tests::suite};

    static SUITES: [Suite; 3] =
        [suite("one", &[]), suite("unit", &[]), Suite { tier: Tier::Long, ..suite("long", &[]) }];

    /// Checks which suites a release would lack, and lets those pass.
    fn expect_missing(workspace: &Workspace, expected: &str) {
        let error = require_passes(workspace, &SUITES).unwrap_err().to_string();
        assert!(error.contains(&format!(": {expected}. ")), "{error}");
        for suite in SUITES.iter().filter(|suite| expected.contains(suite.name)) {
            let pass = Pass::new(Tree::read(workspace).unwrap().inputs(suite), 1).unwrap();
            Passes::store(workspace, suite, Some(pass)).unwrap();
        }
        require_passes(workspace, &SUITES).unwrap();
    }

    #[test]
    fn only_the_code_that_was_tested_may_be_released() {
        let repository = Repository::new();
        let workspace = &repository.workspace;
        repository.write("agent/lib.rs", "tested, and not committed yet");
        expect_missing(workspace, "one,unit");
        repository.write("CHANGELOG.md", "no suite reads it");
        repository.commit();
        require_passes(workspace, &SUITES).unwrap();

        for (path, expected) in
            [("agent/lib.rs", "one,unit"), ("agent/\"new\".rs", "one,unit"), ("docs/faq.md", "unit")]
        {
            repository.write(path, "untested");
            expect_missing(workspace, expected);
        }
        let file = workspace.root().join("agent/lib.rs");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        expect_missing(workspace, "one,unit");
        fs::remove_file(file).unwrap();
        expect_missing(workspace, "one,unit");
    }

    #[test]
    fn a_damaged_record_is_an_error_and_is_not_overwritten() {
        let repository = Repository::new();
        repository.write(PASSES, "# comment\n\n<<<<<<< HEAD\n");
        let error = Passes::store(&repository.workspace, &SUITES[0], None).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{PASSES}:3 ")), "{error}");
    }
}
