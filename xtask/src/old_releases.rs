//! Builds the binary of the last release from git history, once, for the upgrade tests.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use crate::{git, progress, shell, workspace::Workspace};

/// The commit of the last release. Tests read the same file.
pub(crate) const LAST: &str = include_str!("../../agent/tests/releases/last").trim_ascii();
/// Number of commit hash digits in a directory name.
const NAME_LENGTH: usize = 7;
const BINARY: &str = "xbeat";
const EXAMPLE: &str = "none";

/// Checks that the history has the commit, and fetches it into a shallow clone.
pub(crate) fn find(workspace: &Workspace, commit: &str) -> Result<()> {
    if release_directory(workspace, commit).join(BINARY).exists() || git::resolve(workspace, commit).is_ok() {
        return Ok(());
    }
    let fetched = git::output(workspace, &["fetch", "--depth", "1", "origin", commit]);
    fetched
        .map(drop)
        .with_context(|| format!("this checkout lacks release {commit}: clone it with its history"))
}

/// Builds the binary of a release, unless it is there.
pub(crate) fn build(workspace: &Workspace, commit: &str) -> Result<PathBuf> {
    let directory = release_directory(workspace, commit);
    let binary = directory.join(BINARY);
    if binary.exists() {
        return Ok(binary);
    }
    find(workspace, commit)?;
    let source = directory.join("source");
    unpack(workspace, commit, &source)?;
    share_dependencies(workspace, &source)?;
    compile(workspace, &Workspace::new(&source, &directory.join("target")), &binary)
        .with_context(|| format!("cannot build release {commit}"))?;
    fs::remove_dir_all(source)?;
    fs::remove_dir_all(directory.join("target"))?;
    Ok(binary)
}

fn release_directory(workspace: &Workspace, commit: &str) -> PathBuf {
    workspace.target().join("releases").join(name(commit))
}

/// Returns the name of a release's directory.
pub(crate) fn name(commit: &str) -> &str {
    commit.get(..NAME_LENGTH).unwrap_or(commit)
}

fn unpack(workspace: &Workspace, commit: &str, source: &Path) -> Result<()> {
    if source.exists() {
        fs::remove_dir_all(source)?;
    }
    fs::create_dir_all(source)?;
    let archive = source.with_extension("tar");
    shell::output(git::command(workspace).args(["archive", commit, "--output"]).arg(&archive))?;
    // With the commit's file times, cargo would reuse another release's `agent-common`, whose version is fixed.
    shell::output(shell::command("tar").args(["--touch", "-xf"]).arg(&archive).arg("-C").arg(source))?;
    Ok(fs::remove_file(archive)?)
}

/// Gives an old release the current dependency versions, and an example that enables the tests' features, so
/// that almost no dependency is compiled again. The samples cover the release's output with its own
/// dependency versions.
fn share_dependencies(workspace: &Workspace, source: &Path) -> Result<()> {
    fs::copy(workspace.root().join("Cargo.lock"), source.join("Cargo.lock"))?;
    let examples = source.join("agent-common/examples");
    fs::create_dir_all(&examples)?;
    Ok(fs::write(examples.join(EXAMPLE).with_extension("rs"), "fn main() {}\n")?)
}

fn compile(workspace: &Workspace, release: &Workspace, binary: &Path) -> Result<()> {
    let mut command = release.compiler();
    command.env("CARGO_BUILD_BUILD_DIR", workspace.target()).env("CARGO_INCREMENTAL", "0");
    command.args(["build", "--workspace", "--exclude", "xtask", "--exclude", "bench"]);
    command.args(["--bin", "xbeat", "--example", EXAMPLE]);
    // Match the current profile, so that the dependencies are shared.
    command.args(["--config", "profile.dev.debug=false"]);
    for package in own_packages(release)? {
        // Cargo treats packages of both trees as identical if their versions match, unless their build
        // settings differ.
        command.args(["--config", &format!("profile.dev.package.{package}.codegen-units=32")]);
    }
    progress::step("building a release", &mut command)?;
    let built = release.debug_binary("xbeat");
    shell::output(shell::command("strip").arg("-o").arg(binary).arg(built)).map(drop)
}

/// Returns the daemon's workspace packages.
fn own_packages(release: &Workspace) -> Result<BTreeSet<String>> {
    let mut command = release.cargo();
    let tree = shell::output(command.args(["tree", "--package", "xbeat", "--prefix", "none"]))?;
    let own = tree.lines().filter(|line| line.contains("(/"));
    Ok(own.filter_map(|line| line.split(' ').next()).map(str::to_owned).collect())
}
