//! Finds or installs the eBPF toolchain: the sources of `core`, which has to be built for the BPF target, and
//! bpf-linker.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

use super::tools;
use crate::{progress, shell, workspace::Workspace};

/// The kernel's byte order is the host's; every supported host is little-endian.
pub(crate) const TARGET: &str = "bpfel-unknown-none";
const RUST_SRC: &str = "lib/rustlib/src/rust/library/core";

/// The workspace's toolchain, once it can compile and link for the BPF target.
pub(crate) struct Toolchain {
    linker: PathBuf,
    /// The directory of the LLVM library, which the linker and objcopy load.
    libraries: PathBuf,
}

impl Toolchain {
    pub(crate) fn ensure(workspace: &Workspace) -> Result<Self> {
        ensure_rust_src(workspace)?;
        Ok(Self { linker: tools::BPF_LINKER.ensure(workspace)?, libraries: workspace.sysroot()?.join("lib") })
    }

    /// Returns cargo, with a subcommand for the BPF target.
    pub(crate) fn cargo(&self, subcommand: &str) -> Command {
        let mut command = self.command("cargo".as_ref());
        // aya-ebpf and building `core` need unstable features, and the compiler is a stable release.
        command.env("RUSTC_BOOTSTRAP", "1").env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS");
        command.env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_LINKER", &self.linker);
        command.args([subcommand, "--target", TARGET, "-Z", "build-std=core"]);
        command
    }

    pub(crate) fn objcopy(&self) -> Command {
        let host = format!("rustlib/{}-unknown-linux-gnu/bin/rust-objcopy", std::env::consts::ARCH);
        self.command(&self.libraries.join(host))
    }

    /// Returns the directory of the sources of `core`, and of the crates that come with it.
    pub(crate) fn sources(&self) -> PathBuf {
        self.libraries.join("rustlib/src/rust")
    }

    /// Returns the versions of the compiler, the linker and LLVM, and the host architecture, whose kernel
    /// bindings are used.
    pub(crate) fn version(&self, workspace: &Workspace) -> Result<String> {
        let rustc = shell::output(shell::command("rustc").current_dir(workspace.root()).arg("-vV"))?;
        let (compiler, llvm) = rustc.lines().next().zip(rustc.lines().last()).context("rustc is silent")?;
        let linker = shell::output(self.command(&self.linker).arg("--version"))?;
        Ok(format!("{compiler} on {}, {linker} with {llvm}", std::env::consts::ARCH))
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = shell::command(program);
        command.env("LD_LIBRARY_PATH", &self.libraries);
        command
    }
}

/// Finds or installs the sources of `core`. Returns their directory.
pub(super) fn ensure_rust_src(workspace: &Workspace) -> Result<PathBuf> {
    if !has_rust_src(workspace) {
        let mut command = shell::command("rustup");
        command.current_dir(workspace.root()).args(["component", "add", "rust-src"]);
        progress::step("adding rust-src to the workspace's toolchain", &mut command)?;
    }
    Ok(workspace.sysroot()?.join(RUST_SRC))
}

pub(super) fn has_rust_src(workspace: &Workspace) -> bool {
    workspace.sysroot().is_ok_and(|root| root.join(RUST_SRC).is_dir())
}
