//! Installs Rust's musl targets for static binaries, with a C compiler and linker for them.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};

use super::apt;
use crate::{arch::Arch, progress, shell, workspace::Workspace};

/// The C cross-compiler for arm64.
const ARM64_COMPILER: &str = "aarch64-linux-gnu-gcc";
/// A header that it needs, from a package that is only recommended.
const ARM64_HEADER: &str = "/usr/aarch64-linux-gnu/include/stdint.h";
const ARM64_PACKAGES: [&str; 2] = ["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"];

pub(crate) struct StaticTarget {
    pub(crate) name: String,
    /// Whether this is a cross build.
    is_foreign: bool,
}

impl StaticTarget {
    /// Finds or installs the toolchain for an architecture.
    pub(crate) fn ensure(workspace: &Workspace, arch: Arch) -> Result<Self> {
        let is_foreign = arch != Arch::HOST;
        ensure!(
            !is_foreign || arch == Arch::ARM64,
            "this machine cannot build for {0}: use one with {0}",
            arch.debian()
        );
        if is_foreign {
            ensure_arm64_compiler();
        } else {
            apt::ensure(apt::MUSL)?;
        }
        let name = format!("{}-unknown-linux-musl", arch.rust());
        let mut command = shell::command("rustup");
        shell::output(command.current_dir(workspace.root()).args(["target", "add", &name]))?;
        Ok(Self { name, is_foreign })
    }

    /// Returns the linker, and its flavor for rustc.
    pub(crate) const fn linker(&self) -> (&'static str, &'static str) {
        // Debian has no musl for other architectures. Rust ships one, and a linker.
        if self.is_foreign { ("rust-lld", "ld.lld") } else { ("cc", "gcc") }
    }

    /// Makes a cargo command build for this target.
    pub(crate) fn apply(&self, command: &mut Command) {
        command.args(["--target", &self.name]);
        if self.is_foreign {
            let name = self.name.replace('-', "_");
            command.env(format!("CC_{name}"), ARM64_COMPILER);
            command.env(format!("CARGO_TARGET_{}_LINKER", name.to_uppercase()), self.linker().0);
        }
    }
}

/// Installs the cross-compiler. If that fails, this and the build report what is missing.
fn ensure_arm64_compiler() {
    if shell::find_program(ARM64_COMPILER).is_some() && Path::new(ARM64_HEADER).exists() {
        return;
    }
    if let Err(error) = apt::install(&ARM64_PACKAGES) {
        let what = format!("{error:#}; install it by hand, with the headers of its C library");
        progress::warn(ARM64_COMPILER, &what);
    }
}
