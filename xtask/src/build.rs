//! `cargo xtask build`: the one file to deploy, `target/release/xbeat`, with the eBPF object of today's sources inside.

use anyhow::Result;

use crate::{binaries, build_ebpf, progress, workspace::Workspace};

pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    build_ebpf::update_product(workspace)?;
    binaries::release(workspace, &[("xbeat", "xbeat")])?;
    progress::found("binary", &workspace.release_binary("xbeat").display().to_string());
    Ok(())
}
