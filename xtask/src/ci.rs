//! `cargo xtask ci`: runs all checks that a change must pass, those that fail fastest first. The last line of
//! output is the test runner's summary. What runs depends only on the commit.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    bench, build_ebpf, docs, layers,
    phases::Phases,
    progress,
    setup::Need,
    shell, skips,
    test::{self, Plan, Strictness},
    workspace::Workspace,
};

/// Tools that the checks other than the tests need.
const TOOLS: [Need; 7] =
    [Need::Valgrind, Need::Strace, Need::Deny, Need::Mdbook, Need::Promtool, Need::Actionlint, Need::Ansible];

pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let mut phases = Phases::start();
    progress::step("format", workspace.cargo().args(["fmt", "--all", "--", "--check"]))
        .context("run: cargo fmt --all")?;
    layers::run(workspace)?;
    build_ebpf::require_current(workspace)?;
    phases.end("format and layers");

    let lints = "clippy --workspace --all-targets --keep-going -- -D warnings";
    progress::step("lints", workspace.compiler().args(lints.split(' ')))?;
    phases.end("clippy");

    let prepared = test::prepare(workspace, Plan::for_ci(), &TOOLS, || check_files(workspace), &mut phases)?;
    document(workspace)?;
    phases.end("cargo doc");
    bench::guard(workspace)?;
    phases.end("bench guard");

    let report = prepared.run(workspace, &mut phases)?;
    let verdict = report.verdict(workspace, Strictness::NoUnlistedSkips);
    report.print(&phases);
    verdict
}

/// Runs the checks that compile nothing.
fn check_files(workspace: &Workspace) -> Result<()> {
    docs::run(workspace)?;
    check_dependencies(workspace)?;
    if let Some(promtool) = tool(workspace, Need::Promtool) {
        let mut command = shell::command(promtool);
        command.current_dir(workspace.root().join("configs")).args(["test", "rules", "alerts_test.yaml"]);
        progress::step("alerts", &mut command).context("the alerts do not match configs/alerts_test.yaml")?;
    }
    if let Some(actionlint) = tool(workspace, Need::Actionlint) {
        progress::step("workflows", shell::command(actionlint).current_dir(workspace.root()))?;
    }
    if let Some(programs) = tool(workspace, Need::Ansible) {
        progress::step("ansible-lint", &mut ansible_lint(workspace, &programs))?;
    }
    Ok(())
}

/// Finds or installs a tool. If that fails, its check is skipped, which fails the run after the other results are known.
fn tool(workspace: &Workspace, need: Need) -> Option<PathBuf> {
    need.ensure(workspace).inspect_err(|error| skips::skip(&need.name(), &format!("{error:#}"))).ok()
}

fn document(workspace: &Workspace) -> Result<()> {
    let mut command = workspace.compiler();
    command.env("RUSTDOCFLAGS", "-D warnings").args(["doc", "--workspace", "--no-deps"]);
    progress::step("documentation", &mut command)
}

fn check_dependencies(workspace: &Workspace) -> Result<()> {
    let mut command = cargo_deny(workspace)?;
    progress::step("dependencies", command.args(["--hide-inclusion-graph", "bans", "licenses", "sources"]))
}

/// `cargo xtask advisories`. It is no part of `ci`, because its result changes without a commit.
pub(crate) fn check_advisories(workspace: &Workspace) -> Result<()> {
    progress::step("advisories", cargo_deny(workspace)?.arg("advisories"))
        .context("an advisory applies to a dependency, or their list cannot be fetched: see above")
}

fn cargo_deny(workspace: &Workspace) -> Result<Command> {
    let mut command = shell::command(Need::Deny.ensure(workspace)?);
    command.current_dir(workspace.root()).args(["--locked", "check"]);
    Ok(command)
}

/// Returns a command that lints the Ansible role, as strictly as a published role.
fn ansible_lint(workspace: &Workspace, programs: &Path) -> Command {
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = shell::command(programs.join("ansible-lint"));
    // The linter runs programs from its own directory.
    command.env("PATH", format!("{}:{path}", programs.display()));
    command.current_dir(workspace.root().join("ansible")).args(["--offline", "--profile", "production"]);
    command
}
