//! `cargo xtask demo`: builds the demo and execs it, as root if possible, otherwise in a user namespace.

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
/// This option boots systemd on each node, which requires root.
const SERVICE: &str = "--service";
/// This option needs the gate, which requires root.
const DRAIN: &str = "--drain";

pub(crate) fn run(workspace: &Workspace, options: &[OsString]) -> Result<()> {
    let mut phases = Phases::start();
    build_ebpf::update_product(workspace)?;
    setup::ensure(workspace, &[Need::Iproute])?;
    // Not a release build: that takes twice as long, and speeds up a 31 ms failover by only 0.2 ms.
    binaries::debug(workspace, &[("xbeat", "xbeat"), ("xbeat-lab", "xbeat-demo")])?;
    phases.end("build");
    let is_service = options.iter().any(|option| option == SERVICE);
    let wants_root = !options.iter().any(|option| option == UNPRIVILEGED);
    let privilege = Privilege::detect();
    let is_root = wants_root && privilege.ready();
    ensure!(is_root || !is_service, "`demo {SERVICE}` needs root, and sudo failed");
    ensure!(is_root || options.iter().all(|option| option != DRAIN), "`demo {DRAIN}` needs root");
    if is_service {
        setup::ensure(workspace, &[Need::NetTools, Need::Services])?;
        phases.end("install");
    }
    // After a build from scratch.
    if phases.minutes() >= 1.0 {
        phases.print();
    }
    let privilege = if is_root { privilege } else { Privilege::None };
    let mut command = privilege.command_or_user(&workspace.debug_binary("xbeat-demo"));
    command.current_dir(workspace.root()).args(options);
    if wants_root && !is_root {
        progress::warn("no root", "running in a user namespace, without XDP");
        command.arg(UNPRIVILEGED);
    }
    shell::exec(&mut command)
}
