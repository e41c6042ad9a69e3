//! Finds the files that `cargo xtask` has built for the tests. A missing file fails the test, since xtask
//! skips the suites that it cannot prepare.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

/// Returns a file below cargo's target directory. `command` is what builds it.
pub fn find_artifact(file: &str, command: &str) -> Result<PathBuf> {
    let program = std::env::current_exe().context("cannot find this executable")?;
    let found = program.ancestors().map(|directory| directory.join(file)).find(|path| path.is_file());
    found.with_context(|| format!("there is no target/{file}: run `{command}`"))
}
