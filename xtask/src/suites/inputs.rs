//! Hashes the work tree: once for the code, and once for the manual.

use std::{collections::BTreeSet, fs, io::ErrorKind, os::unix::fs::PermissionsExt as _};

use anyhow::{Context as _, Result};
use sha2::{Digest as _, Sha256};

use super::{PASSES, Suite};
use crate::{git, workspace::Workspace};

/// The directory of the manual. Markdown files elsewhere are in neither hash, since only the checks of `ci` read them.
const MANUAL: &str = "docs/";
/// Length of a hash in the record, which has to detect accidents only.
const HASH_BYTES: usize = 8;
/// The only permission that git stores.
const S_IXUSR: u32 = 0o100;

/// The state of the files that git does not ignore. It does not depend on commits, so it survives a rebase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tree {
    pub(super) code: String,
    pub(super) manual: String,
}

impl Tree {
    pub(crate) fn read(workspace: &Workspace) -> Result<Self> {
        let listed =
            git::output(workspace, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let paths: BTreeSet<&str> = listed.split_terminator('\0').collect();
        let (mut code, mut manual) = (Sha256::new(), Sha256::new());
        for path in paths {
            let hash = match path {
                _ if path.starts_with(MANUAL) => &mut manual,
                _ if path == PASSES || path.ends_with(".md") => continue,
                _ => &mut code,
            };
            let file = workspace.root().join(path);
            let content = match fs::read(&file) {
                // git also lists nested repositories, and a deleted file until that is staged.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
                    continue;
                }
                result => result.with_context(|| format!("cannot read {path}"))?,
            };
            let mode = file.metadata()?.permissions().mode() & S_IXUSR;
            hash.update([path.as_bytes(), &mode.to_le_bytes(), &Sha256::digest(content)].concat());
        }
        let [code, manual] = [code, manual].map(|hash| hex::encode(&hash.finalize()[..HASH_BYTES]));
        Ok(Self { code, manual })
    }

    /// Returns whether the suite gets the same files in both trees.
    pub(crate) fn is_same_for(&self, suite: &Suite, other: &Self) -> bool {
        self.code == other.code && (self.manual == other.manual || !suite.reads_manual())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suites::{SUITES, Work, contains, table::MANUAL_READERS};

    /// The words by which a test includes a page, or uses a fixture that runs a page's commands.
    const USES_MANUAL: [&str; 7] =
        ["../docs/", "lab::proxies", "lab::routed", "lab::mariadb", "Mysql", "Databases", "Kind::POSTGRESQL"];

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
