//! Determines the files that a suite's result depends on, and hashes them.

use std::{collections::BTreeMap, fs, io::ErrorKind, os::unix::fs::PermissionsExt as _};

use anyhow::{Context as _, Result};
use sha2::{Digest as _, Sha256};

use super::{PASSES, Suite};
use crate::{git, workspace::Workspace};

/// Paths that are neither product nor shared fixture. They are inputs only of the suites that guard them, as
/// are all Markdown files. Any other file is an input of every suite.
const UNSHARED: [&str; 11] = [
    ".github/",
    "agent/cli/tests/",
    "agent/daemon/tests/",
    "bench/",
    "docs/",
    "tests/simulator/src/",
    "tests/src/vm/",
    "tests/tests/integration/",
    "xtask/src/ci.rs",
    "xtask/src/suites/",
    "xtask/src/test/",
];
/// Length of a hash in the record, which has to detect accidents only.
const HASH_BYTES: usize = 8;
/// The only permission that git stores.
const S_IXUSR: u32 = 0o100;

/// The state of a suite's files. It does not depend on commits, so it survives a rebase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// A hash of all its inputs, and of its definition.
    pub(super) inputs: String,
    /// A hash of the files that it guards.
    pub(super) guarded: String,
}

/// The hash of each file in the work tree that git does not ignore, by path.
#[derive(Clone, Default)]
pub(crate) struct Tree(pub(super) BTreeMap<String, [u8; 32]>);

impl Tree {
    pub(crate) fn read(workspace: &Workspace) -> Result<Self> {
        let listed =
            git::output(workspace, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let mut files = BTreeMap::new();
        for path in listed.split_terminator('\0').filter(|path| *path != PASSES) {
            let file = workspace.root().join(path);
            let content = match fs::read(&file) {
                // git also lists nested repositories, and a deleted file until that is staged.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
                    continue;
                }
                result => result.with_context(|| format!("cannot read {path}"))?,
            };
            let mode = file.metadata()?.permissions().mode() & S_IXUSR;
            let hash = Sha256::new().chain_update(mode.to_le_bytes()).chain_update(content);
            files.insert(path.to_owned(), hash.finalize().into());
        }
        Ok(Self(files))
    }

    pub(crate) fn fingerprint(&self, suite: &Suite) -> Fingerprint {
        let mut inputs = Sha256::new().chain_update(format!("{:?} {:?}", suite.work, suite.needs));
        let mut guarded = Sha256::new();
        for (path, content) in &self.0 {
            let entry = [path.as_bytes(), content].concat();
            if is_input(suite, path) {
                inputs.update(&entry);
            }
            if suite.guard_rank(path).is_some() {
                guarded.update(&entry);
            }
        }
        let [inputs, guarded] = [inputs, guarded].map(|hash| hex::encode(&hash.finalize()[..HASH_BYTES]));
        Fingerprint { inputs, guarded }
    }
}

fn is_input(suite: &Suite, path: &str) -> bool {
    is_shared(path) || suite.guard_rank(path).is_some()
}

fn is_shared(path: &str) -> bool {
    !path.ends_with(".md") && !UNSHARED.iter().any(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::suites::{SUITES, Tier, Work};

    const TESTS: &str = "tests/tests/integration/";
    /// The pages whose commands a fixture runs, and the words by which a test uses that fixture.
    const FIXTURE_PAGES: [(&str, &[&str]); 6] = [
        ("docs/guides/drain.md", &["lab::proxies"]),
        ("docs/guides/load-balancer.md", &["lab::proxies"]),
        ("docs/guides/routed.md", &["lab::routed"]),
        ("docs/mariadb.md", &["lab::mariadb"]),
        ("docs/mysql.md", &["Mysql"]),
        ("docs/postgresql.md", &["Databases", "Kind::Postgresql"]),
    ];

    /// Returns the path and the text of each Rust file under `directory`.
    fn sources(directory: &str) -> Vec<(String, String)> {
        let workspace = Workspace::locate().unwrap();
        let listed = crate::shell::output(
            crate::shell::command("find").current_dir(workspace.root()).args([directory, "-name", "*.rs"]),
        );
        let read = listed
            .as_ref()
            .unwrap()
            .lines()
            .map(|path| (path, fs::read_to_string(workspace.root().join(path))));
        read.map(|(path, text)| (path.to_owned(), text.unwrap())).collect()
    }

    /// Returns the files that a source file names in `include_str!`.
    fn included(path: &str, text: &str) -> Vec<String> {
        let root = Workspace::locate().unwrap().root().canonicalize().unwrap();
        let directory = root.join(Path::new(path).parent().unwrap());
        let names = text.split("include_str!(\"").skip(1).filter_map(|rest| rest.split('"').next());
        let files = names.map(|name| directory.join(name).canonicalize().unwrap());
        files.map(|file| file.strip_prefix(&root).unwrap().display().to_string()).collect()
    }

    /// Returns the pages and the other test files that an integration test uses.
    fn used_by(path: &str, text: &str) -> Vec<String> {
        let modules = text.split("crate::").skip(1).filter_map(|rest| rest.split([':', ';']).next());
        let pages = FIXTURE_PAGES.iter().filter(|(_, words)| words.iter().any(|word| text.contains(word)));
        let mut files = included(path, text);
        files.extend(modules.map(|module| format!("{TESTS}{module}.rs")));
        files.extend(pages.map(|(page, _)| (*page).to_owned()));
        files
    }

    #[test]
    fn whatever_an_integration_test_uses_is_an_input_of_its_suite() {
        let mut missing = Vec::new();
        for (path, text) in sources(TESTS) {
            let suites: Vec<_> = SUITES.iter().filter(|suite| is_input(suite, &path)).collect();
            // `unit` guards every file.
            assert!(suites.len() > 1 || path.ends_with("/main.rs"), "no suite guards {path}");
            for file in used_by(&path, &text) {
                let lacking = suites.iter().filter(|suite| !is_input(suite, &file));
                missing.extend(lacking.map(|suite| format!("{}: {file}", suite.name)));
            }
        }
        assert!(missing.is_empty(), "add these guards: {missing:#?}");
    }

    #[test]
    fn a_suite_that_runs_others_has_their_inputs() {
        let tests = sources(TESTS);
        for outer in SUITES {
            let Work::Command(line) = outer.work else { continue };
            let Some((_, names)) = line.split_once("--suite ") else { continue };
            for inner in names.split(',').map(|name| Suite::named(name).unwrap()) {
                for (path, _) in tests.iter().filter(|(path, _)| is_input(inner, path)) {
                    assert!(is_input(outer, path), "{} must guard {path}", outer.name);
                }
            }
        }
    }

    #[test]
    fn the_pages_of_all_fixtures_are_known() {
        let fixtures = sources("tests/src").into_iter().filter(|(path, _)| is_shared(path));
        let mut pages: Vec<_> = fixtures.flat_map(|(path, text)| included(&path, &text)).collect();
        pages.retain(|file| !is_shared(file));
        pages.sort();
        assert_eq!(pages, FIXTURE_PAGES.map(|(page, _)| page));
    }

    #[test]
    fn an_edit_of_the_manual_repeats_only_the_suites_that_read_it() {
        let all = SUITES.iter().filter(|suite| suite.tier <= Tier::All);
        for (path, expected) in [
            ("CONTRIBUTING.md", vec!["unit"]),
            ("docs/faq.md", vec!["unit", "smoke"]),
            ("docs/ansible.md", vec!["unit", "smoke", "ansible-manual"]),
            ("tests/tests/integration/web.rs", vec!["unit", "web"]),
            (
                "tests/simulator/src/world.rs",
                vec!["unit", "simulator", "simulated-faults", "mutations", "loss-rates", "seeds"],
            ),
            ("agent/core/src/lib.rs", all.clone().map(|suite| suite.name).collect()),
        ] {
            let [before, after] = [0, 1].map(|byte| Tree([(path.to_owned(), [byte; 32])].into()));
            let repeated = all
                .clone()
                .filter(|suite| before.fingerprint(suite).inputs != after.fingerprint(suite).inputs);
            assert_eq!(repeated.map(|suite| suite.name).collect::<Vec<_>>(), expected, "{path}");
        }
    }
}
