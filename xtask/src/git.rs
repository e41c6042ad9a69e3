//! Queries git about the checkout.

use std::process::Command;

use anyhow::Result;

use crate::{shell, workspace::Workspace};

pub(crate) fn command(workspace: &Workspace) -> Command {
    let mut command = shell::command("git");
    command.current_dir(workspace.root()).args(["-c", "core.quotePath=false"]);
    command
}

/// Returns what git prints for these arguments.
pub(crate) fn output(workspace: &Workspace, args: &[&str]) -> Result<String> {
    shell::output(command(workspace).args(args))
}

/// Returns the full hash of a commit. Fails if the checkout lacks it.
pub(crate) fn resolve(workspace: &Workspace, revision: &str) -> Result<String> {
    output(workspace, &["rev-parse", "--verify", &format!("{revision}^{{commit}}")])
}
