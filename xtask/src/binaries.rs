//! Builds binaries of the workspace.

use anyhow::Result;

use crate::{progress, workspace::Workspace};

/// The package that enables the whole workspace's features for a partial build: see `tests/features`.
pub(crate) const FEATURES: &str = "test-features";

/// Builds release binaries, given as (package, binary).
pub(crate) fn release(workspace: &Workspace, binaries: &[(&str, &str)]) -> Result<()> {
    build(workspace, &["--release"], binaries)
}

/// Builds unoptimized binaries, given as (package, binary). They share their dependencies with the tests.
pub(crate) fn debug(workspace: &Workspace, binaries: &[(&str, &str)]) -> Result<()> {
    build(workspace, &["--package", FEATURES], binaries)
}

fn build(workspace: &Workspace, options: &[&str], binaries: &[(&str, &str)]) -> Result<()> {
    let mut command = workspace.compiler();
    command.arg("build").args(options);
    for (package, binary) in binaries {
        command.args(["--package", package, "--bin", binary]);
    }
    let names: Vec<&str> = binaries.iter().map(|(_, binary)| *binary).collect();
    progress::step(&format!("building {}", names.join(", ")), &mut command)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::FEATURES;
    use crate::{shell, workspace::Workspace};

    /// Otherwise the demo and `cargo xtask test -p PACKAGE` compile dependencies a second time.
    #[test]
    fn xtask_and_the_features_package_enable_all_workspace_features() {
        let workspace = Workspace::locate().unwrap();
        let crates = |selection: &[&str]| -> BTreeSet<String> {
            let mut command = workspace.cargo();
            command.args(["tree", "--offline", "--prefix", "none", "--format", "{p} [{f}]"]).args(selection);
            let tree = shell::output(&mut command).unwrap();
            tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
        };
        let all = crates(&["--workspace"]);
        for package in [FEATURES, "xtask"] {
            let enabled = crates(&["--package", package, "--edges", "no-dev"]);
            let differing: Vec<_> = enabled.difference(&all).collect();
            assert!(
                differing.is_empty(),
                "enable the other features in tests/features or xtask/features, for {package}: {differing:#?}"
            );
        }
    }
}
