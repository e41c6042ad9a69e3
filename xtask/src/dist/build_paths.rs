//! Keeps the builder's directories out of the packaged binary. rustc embeds source paths for panic messages
//! and log metadata.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::{shell, workspace::Workspace};

/// The source directories outside the workspace's own crates, each with its name in the binary.
pub(super) struct BuildPaths([(PathBuf, String); 3]);

impl BuildPaths {
    pub(super) fn locate(workspace: &Workspace) -> Result<Self> {
        let cargo_home =
            env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
        let cargo_home = cargo_home.context("neither CARGO_HOME nor HOME is set")?;
        let version = shell::output(shell::command("rustc").current_dir(workspace.root()).arg("-vV"))?;
        let commit = version.lines().find_map(|line| line.strip_prefix("commit-hash: "));
        let commit = commit.context("`rustc -vV` names no commit")?;
        Ok(Self([
            (cargo_home.join("registry/src"), "crates".to_owned()),
            // This is the path that rustc embeds if the component `rust-src` is not installed.
            (workspace.sysroot()?.join("lib/rustlib/src/rust"), format!("/rustc/{commit}")),
            (workspace.target().to_owned(), "generated".to_owned()),
        ]))
    }

    /// Makes a cargo command replace the directories in every crate.
    pub(super) fn remap(&self, command: &mut Command) {
        // The variable that is set below overrides this one.
        let inherited = env::var("RUSTFLAGS").unwrap_or_default();
        let remaps = self.0.iter().map(|(from, to)| format!("--remap-path-prefix={}={to}", from.display()));
        let flags: Vec<String> = inherited.split_whitespace().map(str::to_owned).chain(remaps).collect();
        command.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    }

    /// Fails if the binary still names a file in one of the directories, as C code or `env!` could.
    pub(super) fn verify_absent(&self, binary: &Path) -> Result<()> {
        let bytes = fs::read(binary)?;
        let text = String::from_utf8_lossy(&bytes);
        for (directory, _) in &self.0 {
            let prefix = format!("{}/", directory.display());
            ensure!(!text.contains(&prefix), "{} contains the builder's path {prefix}", binary.display());
        }
        Ok(())
    }
}
