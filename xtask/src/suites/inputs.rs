//! Hashes what a suite gets from the work tree: once for the code, and once for the manual.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
};

use anyhow::{Context as _, Result};
use sha2::{Digest as _, Sha256};

use super::{INTEGRATION, PASSES, Suite};
use crate::{git, workspace::Workspace};

/// The directory of the manual. Markdown files elsewhere are in neither hash, since only the checks of `ci` read them.
const MANUAL: &str = "docs/";
const INTEGRATION_SOURCES: &str = "tests/tests/integration/";
/// Length of a hash in the record, which has to detect accidents only.
const HASH_BYTES: usize = 8;
/// The only permission that git stores.
const S_IXUSR: u32 = 0o100;

/// The state of the files that git does not ignore. It does not depend on commits, so it survives a rebase.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    /// Everything but the manual and `modules`.
    shared: Sha256,
    manual: Sha256,
    /// The top-level modules of the integration tests, by name.
    modules: BTreeMap<String, Module>,
}

#[derive(Clone, Debug, Default)]
struct Module {
    hash: Sha256,
    /// The words that follow `crate::` or `super::` in a statement, and so may name another module.
    references: BTreeSet<String>,
}

/// The hashes of the files that one suite gets.
#[derive(Clone, Debug)]
pub(crate) struct Inputs {
    pub(super) code: String,
    pub(super) manual: String,
}

impl Tree {
    pub(crate) fn read(workspace: &Workspace) -> Result<Self> {
        let listed =
            git::output(workspace, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let paths: BTreeSet<&str> = listed.split_terminator('\0').collect();
        let mut tree = Self::default();
        for path in paths {
            if path == PASSES || (path.ends_with(".md") && !path.starts_with(MANUAL)) {
                continue;
            }
            let file = workspace.root().join(path);
            let content = match fs::read(&file) {
                // git also lists nested repositories, and a deleted file until that is staged.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
                    continue;
                }
                result => result.with_context(|| format!("cannot read {path}"))?,
            };
            let hash = match module_of(path) {
                Some(name) => {
                    let module = tree.modules.entry(name.to_owned()).or_default();
                    module.references.extend(references(&String::from_utf8_lossy(&content)));
                    &mut module.hash
                }
                None if path.starts_with(MANUAL) => &mut tree.manual,
                None => &mut tree.shared,
            };
            let mode = file.metadata()?.permissions().mode() & S_IXUSR;
            hash.update([path.as_bytes(), &mode.to_le_bytes(), &Sha256::digest(content)].concat());
        }
        Ok(tree)
    }

    pub(crate) fn inputs(&self, suite: &Suite) -> Inputs {
        let mut code = self.shared.clone();
        for module in self.modules_for(suite).values() {
            code.update(module.hash.clone().finalize());
        }
        let [code, manual] =
            [code, self.manual.clone()].map(|hash| hex::encode(&hash.finalize()[..HASH_BYTES]));
        Inputs { code, manual }
    }

    /// Returns the modules with the suite's tests, and those that they use. A suite with a command or with
    /// other tests gets all modules, since it may run or read any of them.
    fn modules_for(&self, suite: &Suite) -> BTreeMap<&str, &Module> {
        let own: Option<Vec<&str>> = suite
            .modules()
            .iter()
            .map(|entry| entry.strip_prefix(INTEGRATION)?.strip_prefix("::")?.split("::").next())
            .collect();
        let mut wanted = own
            .filter(|own| !own.is_empty())
            .unwrap_or_else(|| self.modules.keys().map(String::as_str).collect());
        let mut found = BTreeMap::new();
        while let Some(name) = wanted.pop() {
            if let Some((name, module)) = self.modules.get_key_value(name)
                && found.insert(name.as_str(), module).is_none()
            {
                wanted.extend(module.references.iter().map(String::as_str));
            }
        }
        found
    }
}

impl Inputs {
    /// Returns whether the suite gets the same files from both.
    pub(crate) fn is_same_for(&self, suite: &Suite, other: &Self) -> bool {
        self.code == other.code && (self.manual == other.manual || !suite.reads_manual())
    }
}

/// Returns the top-level module of a source file of the integration tests.
fn module_of(path: &str) -> Option<&str> {
    let module = path.strip_prefix(INTEGRATION_SOURCES)?.strip_suffix(".rs")?;
    module.split('/').next().filter(|name| *name != "main")
}

fn references(source: &str) -> impl Iterator<Item = String> {
    let tails = ["crate::", "super::"].into_iter().flat_map(|prefix| source.split(prefix).skip(1));
    let statements = tails.filter_map(|tail| tail.split(';').next());
    statements.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_')).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        git::testing::Repository,
        suites::{SUITES, Work, contains, table::MANUAL_READERS, tests::suite},
    };

    /// The words by which a test includes a page, or uses a fixture that runs a page's commands.
    const USES_MANUAL: [&str; 7] =
        ["../docs/", "lab::proxies", "lab::routed", "lab::mariadb", "Mysql", "Databases", "Kind::POSTGRESQL"];

    #[test]
    fn a_changed_test_concerns_only_the_suites_that_may_use_it() {
        let suites = [
            suite("a", &["integration::a::inner"]),
            suite("b", &["integration::b"]),
            suite("c", &["integration::c"]),
            suite("mixed", &["integration::c", "xtask"]),
            Suite { work: Work::Command("chaos"), ..suite("command", &[]) },
        ];
        let repository = Repository::new();
        let read = || Tree::read(&repository.workspace).unwrap();
        for (path, text, expected) in [
            ("a/mod.rs", "use crate::{b::one, d};", "a mixed command"),
            ("b.rs", "super::e::two();", "a b mixed command"),
            ("c.rs", "use super::*; // a b", "c mixed command"),
            ("d.rs", "use crate::a;", "a mixed command"),
            ("e/inner.rs", "", "a b mixed command"),
            ("unused.rs", "", "mixed command"),
            ("main.rs", "", "a b c mixed command"),
            ("a/data.txt", "", "a b c mixed command"),
        ] {
            let before = read();
            repository.write(&format!("{INTEGRATION_SOURCES}{path}"), text);
            let after = read();
            let changed =
                suites.iter().filter(|suite| !before.inputs(suite).is_same_for(suite, &after.inputs(suite)));
            assert_eq!(changed.map(|suite| suite.name).collect::<Vec<_>>().join(" "), expected, "{path}");
        }
    }

    #[test]
    fn each_suite_that_uses_the_manual_is_listed() {
        let workspace = Workspace::locate().unwrap();
        let mut find = crate::shell::command("find");
        find.current_dir(workspace.root().join("tests/tests")).args(["integration", "-name", "*.rs"]);
        for path in crate::shell::output(&mut find).unwrap().lines() {
            let text = fs::read_to_string(workspace.root().join("tests/tests").join(path)).unwrap();
            let module = path.trim_end_matches(".rs").replace('/', "::");
            for suite in
                SUITES.iter().filter(|suite| suite.modules().iter().any(|entry| contains(&module, entry)))
            {
                let uses_manual = USES_MANUAL.iter().any(|word| text.contains(word));
                assert!(
                    suite.reads_manual() || !uses_manual,
                    "add {} to MANUAL_READERS, for {path}",
                    suite.name
                );
            }
        }
        for outer in SUITES {
            let Work::Command(line) = outer.work else { continue };
            let mut inner = line.split_once("--suite ").into_iter().flat_map(|(_, names)| names.split(','));
            assert!(
                outer.reads_manual() || !inner.any(|name| MANUAL_READERS.contains(&name)),
                "{}",
                outer.name
            );
        }
        assert!(MANUAL_READERS.iter().all(|name| Suite::named(name).is_ok()));
    }
}
