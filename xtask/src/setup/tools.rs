//! Installs tools into the target directory: prebuilt from conda-forge if micromamba is available, otherwise
//! compiled from crates.io.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};

use super::apt;
use crate::{progress, shell, workspace::Workspace};

pub(super) struct Tool {
    /// Its directory in `target/tools`.
    name: &'static str,
    program: &'static str,
    /// The version that gets installed.
    version: &'static str,
    /// The versions on `PATH` that are acceptable instead.
    on_path: OnPath,
    conda_package: Option<&'static str>,
    /// Options of `cargo install`, if it is a crate of the same name.
    crate_options: Option<&'static [&'static str]>,
    /// Whether it links with the LLVM library of the workspace's toolchain.
    links_llvm: bool,
}

#[derive(Clone, Copy)]
enum OnPath {
    /// This one or a later one.
    Later,
    Never,
}

impl Tool {
    const fn rust(name: &'static str, version: &'static str) -> Self {
        Self {
            name,
            program: name,
            version,
            on_path: OnPath::Later,
            conda_package: Some(name),
            crate_options: Some(&[]),
            links_llvm: false,
        }
    }
}

pub(super) const NEXTEST: Tool = Tool::rust("cargo-nextest", "0.9.132");
pub(super) const DENY: Tool = Tool::rust("cargo-deny", "0.19.0");
/// Its output is packaged, so every build needs the same version. Unoptimized, it would match texts for very long.
pub(super) const ABOUT: Tool = Tool {
    on_path: OnPath::Never,
    conda_package: None,
    crate_options: Some(&[
        "--features",
        "cli",
        "--config",
        "profile.release.package.spdx.opt-level=3",
        "--config",
        "profile.release.package.regex-automata.opt-level=2",
    ]),
    ..Tool::rust("cargo-about", "0.9.3")
};
/// Without the server and the watcher, which take long to compile.
pub(super) const MDBOOK: Tool = Tool {
    crate_options: Some(&["--no-default-features", "--features", "search"]),
    ..Tool::rust("mdbook", "0.5.2")
};
/// Its LLVM generates the code of the objects, so every build needs the same one.
pub(super) const BPF_LINKER: Tool = Tool {
    on_path: OnPath::Never,
    conda_package: None,
    links_llvm: true,
    ..Tool::rust("bpf-linker", "0.13.0")
};
pub(super) const ACTIONLINT: Tool = Tool { crate_options: None, ..Tool::rust("actionlint", "1.7") };
/// The newest Ansible needs it.
pub(super) const PYTHON: Tool =
    Tool { program: "python3", crate_options: None, ..Tool::rust("python", "3.13") };
pub(super) const POSTGRESQL_17: Tool = Tool {
    name: "postgresql-17",
    program: "postgres",
    version: "17",
    on_path: OnPath::Never,
    conda_package: Some("postgresql"),
    crate_options: None,
    links_llvm: false,
};
pub(super) const VALKEY: Tool = Tool {
    name: "valkey",
    program: "valkey-server",
    version: "9.1",
    on_path: OnPath::Never,
    conda_package: Some("valkey-server"),
    crate_options: None,
    links_llvm: false,
};

impl Tool {
    pub(super) fn pending(&self, workspace: &Workspace) -> Option<String> {
        self.find(workspace).is_none().then(|| format!("in target/tools: {} {}", self.program, self.version))
    }

    /// Finds or installs the program.
    pub(super) fn ensure(&self, workspace: &Workspace) -> Result<PathBuf> {
        if let Some(found) = self.find(workspace) {
            return Ok(found);
        }
        let prefix = self.prefix(workspace)?;
        let prebuilt = self.conda_package.zip(shell::find_program("micromamba"));
        let prebuilt = prebuilt.map(|(package, micromamba)| self.download(&micromamba, package, &prefix));
        match (prebuilt, self.crate_options) {
            (Some(Ok(())), _) => {}
            (Some(Err(error)), None) => return Err(error),
            (Some(Err(_)) | None, Some(options)) => self.compile(workspace, options, &prefix)?,
            (None, None) => bail!("{} comes from conda-forge: install micromamba", self.name),
        }
        self.find(workspace).with_context(|| format!("the installed {} does not run", self.name))
    }

    /// Returns where it is installed. A program that links with LLVM runs only with that toolchain.
    fn prefix(&self, workspace: &Workspace) -> Result<PathBuf> {
        let mut prefix = workspace.tools().join(self.name);
        if self.links_llvm {
            prefix.extend(llvm_library(workspace)?.file_name());
        }
        Ok(prefix)
    }

    fn find(&self, workspace: &Workspace) -> Option<PathBuf> {
        let own = self.prefix(workspace).ok()?.join("bin").join(self.program);
        if shell::is_executable(&own) {
            return Some(own);
        }
        let found = shell::find_program(self.program)?;
        let version = shell::output(shell::command(&found).arg("--version")).ok()?;
        self.accepts(&version).then_some(found)
    }

    /// Returns whether the version in `text`, the output of `--version`, is acceptable.
    fn accepts(&self, text: &str) -> bool {
        let numbers = |word: &str| {
            word.trim_start_matches('v')
                .split('.')
                .map(|part| part.parse().ok())
                .collect::<Option<Vec<u32>>>()
        };
        let Some((found, wanted)) = text.split_whitespace().find_map(numbers).zip(numbers(self.version))
        else {
            return false;
        };
        match self.on_path {
            OnPath::Later => found >= wanted,
            OnPath::Never => false,
        }
    }

    fn download(&self, micromamba: &Path, package: &str, prefix: &Path) -> Result<()> {
        let mut command = shell::command(micromamba);
        command.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]).arg(prefix);
        command.arg(format!("{package}={}", self.version));
        progress::step(&format!("installing {package} {}", self.version), &mut command)
    }

    fn compile(&self, workspace: &Workspace, options: &[&str], prefix: &Path) -> Result<()> {
        let mut command = workspace.cargo();
        command
            .args(["install", self.name, "--version", self.version, "--locked", "--root"])
            .arg(prefix)
            .args(options);
        // These tools run rarely, so half the compile time is worth more than their speed. An interrupted
        // build resumes from its build directory.
        let build = workspace.tools().join("build").join(self.name);
        command.env("CARGO_TARGET_DIR", &build).envs([
            ("CARGO_PROFILE_RELEASE_LTO", "off"),
            ("CARGO_PROFILE_RELEASE_DEBUG", "false"),
            ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"),
            ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16"),
        ]);
        if self.links_llvm {
            // Its build script looks for this name, which the toolchain lacks.
            let link = build.join("lib/libLLVM.so");
            fs::create_dir_all(build.join("lib"))?;
            // An interrupted build may have left one.
            let _ = fs::remove_file(&link);
            symlink(llvm_library(workspace)?, link)?;
            command.env("LLVM_PREFIX", &build);
        }
        progress::step(&format!("compiling {} {}", self.name, self.version), &mut command)?;
        // It is not there if another run has installed the program meanwhile.
        let _ = fs::remove_dir_all(build);
        Ok(())
    }
}

/// Returns the LLVM library of the workspace's toolchain. Its name contains the toolchain's version.
fn llvm_library(workspace: &Workspace) -> Result<PathBuf> {
    let directory = workspace.sysroot()?.join("lib");
    let mut entries = fs::read_dir(&directory).into_iter().flatten().flatten();
    let library = entries.find(|entry| entry.file_name().to_string_lossy().starts_with("libLLVM.so."));
    library.map(|entry| entry.path()).with_context(|| {
        format!(
            "bpf-linker needs the LLVM library of a toolchain of rustup, and {} has none",
            directory.display()
        )
    })
}

pub(super) const PROMTOOL: &str = "promtool";

/// Finds `prometheus` or `promtool`. Tests look for the server only in the tools directory.
pub(super) fn find_prometheus(workspace: &Workspace, program: &str) -> Option<PathBuf> {
    let own = workspace.tools().join("bin").join(program);
    if shell::is_executable(&own) {
        return Some(own);
    }
    shell::find_program(program).filter(|_| program == PROMTOOL)
}

/// Finds or unpacks a program of Prometheus. Its package would start a server, so it is not installed.
pub(super) fn prometheus(workspace: &Workspace, program: &str) -> Result<PathBuf> {
    if let Some(found) = find_prometheus(workspace, program) {
        return Ok(found);
    }
    let own = workspace.tools().join("bin").join(program);
    if !apt::is_available() {
        bail!("this system has no apt-get: install {program} as {}", own.display());
    }
    let unpacked = workspace.tools().join("prometheus");
    apt::unpack("prometheus", &unpacked)?;
    fs::create_dir_all(workspace.tools().join("bin"))?;
    fs::rename(unpacked.join("usr/bin").join(program), &own)
        .with_context(|| format!("the package has no {program}"))?;
    fs::remove_dir_all(&unpacked)?;
    Ok(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_on_the_path_needs_an_acceptable_version() {
        for (tool, text, expected) in [
            (&NEXTEST, "cargo-nextest 0.9.143 (60fa45f63 2026-08-04)", true),
            (&NEXTEST, "cargo-nextest 0.9.99", false),
            (&MDBOOK, "mdbook v0.5.2", true),
            (&BPF_LINKER, "bpf-linker 0.13.0", false),
            (&POSTGRESQL_17, "postgres (PostgreSQL) 17.2", false),
            (&DENY, "no version", false),
        ] {
            assert_eq!(tool.accepts(text), expected, "{text}");
        }
    }
}
