//! Locates the workspace root, cargo's target directory, and the paths inside it.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::shell;

const INCREMENTAL: &str = "CARGO_INCREMENTAL";

/// All paths are absolute.
pub(crate) struct Workspace {
    root: PathBuf,
    target: PathBuf,
    is_incremental: bool,
}

impl Workspace {
    /// Finds the workspace that this binary was built from, and honours `CARGO_TARGET_DIR` as cargo does.
    pub(crate) fn locate() -> Result<Self> {
        // Prefer the path from `cargo run`; the compile-time path may belong to another copy of the
        // workspace.
        let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
        let root = Path::new(&package).parent().context("xtask is not inside a workspace")?;
        let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
        let target = std::path::absolute(target).context("CARGO_TARGET_DIR is not a usable path")?;
        Ok(Self::new(root, &target))
    }

    pub(crate) fn new(root: &Path, target: &Path) -> Self {
        Self { root: root.to_owned(), target: target.to_owned(), is_incremental: true }
    }

    /// Turns incremental compilation off, unless `CARGO_INCREMENTAL` is set. It makes the first build of the workspace's
    /// own crates much slower, and pays off only in a loop of edits and single tests. Cargo keeps both builds.
    pub(crate) fn for_one_build(&self) -> Self {
        Self { is_incremental: false, ..Self::new(&self.root, &self.target) }
    }

    /// Returns a command that runs cargo, itself or indirectly.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = shell::command(program);
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", &self.target);
        if !self.is_incremental && env::var_os(INCREMENTAL).is_none() {
            command.env(INCREMENTAL, "0");
        }
        command
    }

    /// Cargo of the pinned toolchain.
    pub(crate) fn cargo(&self) -> Command {
        self.command(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
    }

    /// Returns cargo for a step that only compiles. Servers that tests start must not inherit its environment.
    pub(crate) fn compiler(&self) -> Command {
        let mut command = self.cargo();
        // rustc allocates with jemalloc. Huge pages save it page faults, which are slow in a virtual machine.
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
        command
    }

    /// Returns the directory of the pinned toolchain.
    pub(crate) fn sysroot(&self) -> Result<PathBuf> {
        shell::output(shell::command("rustc").current_dir(&self.root).args(["--print", "sysroot"]))
            .map(PathBuf::from)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn target(&self) -> &Path {
        &self.target
    }

    /// The eBPF object that the daemon embeds.
    pub(crate) fn object(&self) -> PathBuf {
        self.root.join("agent/kernel/ebpf/xbeat.bpf.o")
    }

    /// Tools that `setup` installs for this workspace alone.
    pub(crate) fn tools(&self) -> PathBuf {
        self.target.join("tools")
    }

    /// Kernels, images and programs for virtual machines.
    pub(crate) fn machines(&self) -> PathBuf {
        self.target.join("vm")
    }

    pub(crate) fn release_binary(&self, name: &str) -> PathBuf {
        self.target.join("release").join(name)
    }

    pub(crate) fn debug_binary(&self, name: &str) -> PathBuf {
        self.target.join("debug").join(name)
    }
}
