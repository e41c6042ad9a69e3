//! `cargo xtask ci`: runs all checks that a change must pass, those that fail fastest first. The last line of
//! output is the test runner's summary.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    bench, build_ebpf, docs, git, layers,
    phases::Phases,
    progress,
    setup::Need,
    shell, skips,
    suites::{self, Passes, SUITES, Selection, Tier, Tree, names},
    test::{self, Plan, Strictness},
    workspace::Workspace,
};

/// Tools that the checks other than the tests need.
const TOOLS: [Need; 7] =
    [Need::Valgrind, Need::Strace, Need::Deny, Need::Mdbook, Need::Promtool, Need::Actionlint, Need::Ansible];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Fail if an advisory applies to a dependency, or if the list of advisories cannot be reached. Without this, both are only warnings
    #[arg(long)]
    advisories: bool,
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let mut phases = Phases::start();
    progress::step("format", workspace.cargo().args(["fmt", "--all", "--", "--check"]))
        .context("run: cargo fmt --all")?;
    layers::run(workspace)?;
    build_ebpf::require_current(workspace)?;
    let mut selection = select_suites(workspace)?;
    phases.end("format and layers");

    let lints = "clippy --workspace --all-targets --keep-going -- -D warnings";
    progress::step("lints", workspace.compiler().args(lints.split(' ')))?;
    phases.end("clippy");

    let mut prepared = test::prepare(
        workspace,
        Plan::for_ci(&selection.chosen),
        &TOOLS,
        || check_files(workspace, args),
        &mut phases,
    )?;
    document(workspace)?;
    phases.end("cargo doc");
    bench::guard(workspace)?;
    phases.end("bench guard");

    let minutes_left = Tier::Ci.budget().unwrap_or(f64::INFINITY) - phases.minutes();
    let dropped = selection.shrink_to(SUITES, minutes_left * 60.0);
    prepared.leave_out(&dropped);

    let report = prepared.run(workspace, None, &mut phases)?;
    if !dropped.is_empty() {
        progress::warn(
            "no time for them after this build",
            &format!("run: cargo xtask test --suite {}", dropped.join(",")),
        );
    }
    if !selection.postponed.is_empty() {
        progress::warn(
            "changed, and no time for them",
            &format!("run: cargo xtask test --suite {}", names(&selection.postponed)),
        );
    }
    if let Err(error) = suites::require_passes(workspace, SUITES) {
        progress::warn("before a release", &format!("{error:#}"));
    }
    let verdict = report.verdict(workspace, Strictness::NoUnlistedSkips);
    report.print(&phases);
    verdict
}

/// Chooses the slow suites. Without git, no suite counts as passed.
fn select_suites(workspace: &Workspace) -> Result<Selection<'static>> {
    let tree = Tree::read(workspace).unwrap_or_default();
    let changes = git::changes(workspace).unwrap_or_default();
    let selection = suites::select_for_ci(SUITES, &Passes::read(workspace)?, &tree, &changes);
    let chosen = if selection.chosen.is_empty() { "none".to_owned() } else { names(&selection.chosen) };
    progress::found("slow suites of this run", &chosen);
    Ok(selection)
}

/// Runs the checks that compile nothing.
fn check_files(workspace: &Workspace, args: &Args) -> Result<()> {
    docs::run(workspace)?;
    check_dependencies(workspace, args.advisories)?;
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

fn check_dependencies(workspace: &Workspace, advisories: bool) -> Result<()> {
    let deny = Need::Deny.ensure(workspace)?;
    let check = |what: &[&str]| {
        let mut command = shell::command(&deny);
        command.current_dir(workspace.root()).args(["--locked", "check"]).args(what);
        command
    };
    progress::step("dependencies", &mut check(&["--hide-inclusion-graph", "bans", "licenses", "sources"]))?;
    match progress::step("advisories", &mut check(&["advisories"])) {
        Err(error) if !advisories => {
            progress::warn("advisories", &format!("see the output above: {error:#}"));
            Ok(())
        }
        result => result,
    }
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
