//! `cargo xtask demo`: builds the demonstration, and becomes it, as root where that is possible, else in a user namespace.

use std::ffi::OsString;

use anyhow::{Result, ensure};

use crate::{
    binaries, build_ebpf,
    phases::Phases,
    privilege::Privilege,
    progress,
    setup::{self, Need},
    shell,
    workspace::Workspace,
};

const UNPRIVILEGED: &str = "--unprivileged";
/// It boots a systemd on each node, which only root can do.
const SERVICE: &str = "--service";

pub(crate) fn run(workspace: &Workspace, options: &[OsString]) -> Result<()> {
    let mut phases = Phases::start();
    build_ebpf::update_product(workspace)?;
    setup::ensure(workspace, &[Need::Iproute])?;
    // Not for release: that takes twice as long, and makes a takeover of 31 ms 0.2 ms faster.
    binaries::debug(workspace, &[("xbeat", "xbeat"), ("agent-tests", "xbeat-lab")])?;
    phases.end("build");
    let is_service = options.iter().any(|option| option == SERVICE);
    let wants_root = !options.iter().any(|option| option == UNPRIVILEGED);
    let privilege = Privilege::detect();
    let is_root = wants_root && privilege.ready();
    ensure!(is_root || !is_service, "`demo {SERVICE}` needs root, and sudo did not give it");
    if is_service {
        setup::ensure(workspace, &[Need::NetTools, Need::Services])?;
        phases.end("install");
    }
    // After a build from scratch.
    if phases.minutes() >= 1.0 {
        phases.print();
    }
    let privilege = if is_root { privilege } else { Privilege::None };
    let mut command = privilege.command_or_user(&workspace.debug_binary("xbeat-lab"));
    command.current_dir(workspace.root()).arg("demo").args(options);
    if wants_root && !is_root {
        progress::warn("no root", "running in a user namespace, without XDP");
        command.arg(UNPRIVILEGED);
    }
    shell::become_program(&mut command)
}
