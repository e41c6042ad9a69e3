//! `cargo xtask sim`: builds the simulator in release mode and execs it.

use std::ffi::OsString;

use anyhow::Result;

use crate::{binaries, shell, workspace::Workspace};

const BINARY: &str = "xbeat-sim";

pub(crate) fn run(workspace: &Workspace, options: &[OsString]) -> Result<()> {
    binaries::release(workspace, &[("simulator", BINARY)])?;
    let mut command = shell::command(workspace.release_binary(BINARY));
    // With or without `--` before the simulator's rarer options.
    let options = options.iter().filter(|option| *option != "--");
    shell::exec(command.current_dir(workspace.root()).args(options))
}
