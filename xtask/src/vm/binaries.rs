//! Builds the programs that run in the VMs, by default optimized and statically linked. Such native
//! builds use a separate target directory, since their flags would force a rebuild of everything else. For a
//! foreign architecture, the agent is the packaged binary. `XBEAT_BINARY` replaces the agent.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::{arch::Arch, binaries, dist, progress, setup::StaticTarget, shell, workspace::Workspace};

const TARGET: &str = "x86_64-unknown-linux-gnu";
/// The test binaries that run in the machines.
const TESTS: [&str; 2] = ["basic", "integration"];

/// Locations of the built programs.
pub(super) struct Programs {
    /// The programs that run in the virtual machines
    pub(super) guest: PathBuf,
    /// `xbeat-vm`, which boots the VMs, and an agent for the host's architecture
    pub(super) host: PathBuf,
}

/// Builds the programs, and optionally the tests. The eBPF object must have been built.
pub(super) fn build(workspace: &Workspace, arch: Arch, with_tests: bool) -> Result<Programs> {
    let programs = if arch == Arch::HOST { native(workspace) } else { foreign(workspace, arch) }?;
    let tests = with_tests.then(|| tests(static_cargo(workspace, arch, "test")?)).transpose()?;
    Ok(Programs { guest: collect(workspace, &programs.guest, tests)?, ..programs })
}

/// Like [`build`], but shares the build of the ordinary tests. The VMs get the host's libraries.
pub(super) fn build_unoptimized(workspace: &Workspace, with_tests: bool) -> Result<Programs> {
    binaries::debug(
        workspace,
        &[("xbeat", "xbeat"), ("agent-tests", "xbeat-vm"), ("agent-tests", "xbeat-vm-guest")],
    )?;
    let mut cargo = workspace.cargo();
    cargo.args(["test", "--package", binaries::FEATURES]);
    let tests = with_tests.then(|| tests(cargo)).transpose()?;
    let host = workspace.target().join("debug");
    let guest = collect(workspace, &host, tests)?;
    for entry in fs::read_dir(&guest)? {
        shell::output(shell::command("strip").arg(entry?.path()))?;
    }
    Ok(Programs { guest, host })
}

/// Copies the guests' programs into one directory, and returns it.
fn collect(workspace: &Workspace, built: &Path, tests: Option<Vec<(&str, PathBuf)>>) -> Result<PathBuf> {
    let directory = workspace.target().join("vm-programs");
    fs::create_dir_all(&directory)?;
    let agent = env::var_os("XBEAT_BINARY").map_or_else(|| built.join("xbeat"), PathBuf::from);
    let programs = [("xbeat", agent), ("xbeat-vm-guest", built.join("xbeat-vm-guest"))];
    for (name, from) in programs.into_iter().chain(tests.into_iter().flatten()) {
        fs::copy(&from, directory.join(name)).with_context(|| format!("cannot copy {}", from.display()))?;
    }
    Ok(directory)
}

fn native(workspace: &Workspace) -> Result<Programs> {
    let mut command = static_cargo(workspace, Arch::HOST, "build")?;
    command.args(["--package", "xbeat", "--bin", "xbeat", "--package", "agent-tests"]);
    command.args(["--bin", "xbeat-vm", "--bin", "xbeat-vm-guest"]);
    progress::step("building static binaries", &mut command).context(
        "the static binaries cannot be built (on Fedora they need glibc-static; Debian has it in libc6-dev)",
    )?;
    let directory = workspace.machines().join("build").join(TARGET).join("release");
    Ok(Programs { guest: directory.clone(), host: directory })
}

fn foreign(workspace: &Workspace, arch: Arch) -> Result<Programs> {
    let agent = dist::build_packed(workspace, arch)?;
    let mut guest = static_cargo(workspace, arch, "build")?;
    guest.args(["--package", "agent-tests", "--bin", "xbeat-vm-guest"]);
    progress::step("building the VMs' init process", &mut guest)?;
    let mut host = workspace.cargo();
    host.args([
        "build",
        "--package",
        "xbeat",
        "--bin",
        "xbeat",
        "--package",
        "agent-tests",
        "--bin",
        "xbeat-vm",
    ]);
    progress::step("building the VM launcher", &mut host)?;
    let guest = agent.parent().context("the agent is in a directory")?.to_owned();
    Ok(Programs { guest, host: workspace.target().join("debug") })
}

/// Builds the test binaries. Their file names have a hash, which only cargo knows.
fn tests(mut command: Command) -> Result<Vec<(&'static str, PathBuf)>> {
    command.args(["--package", "basic", "--package", "agent-tests", "--tests", "--no-run"]);
    let text = shell::output(command.arg("--message-format=json-render-diagnostics"))?;
    let files = TESTS.into_iter().map(|name| {
        let file = text.lines().find_map(|line| executable(line, name));
        Ok((name, file.with_context(|| format!("cargo built no test binary {name}"))?))
    });
    files.collect()
}

/// Returns the file if this message of cargo is about the test binary of this name.
fn executable(line: &str, name: &str) -> Option<PathBuf> {
    let message: Value = serde_json::from_str(line).ok()?;
    let file = message.get("executable")?.as_str()?;
    (message["target"]["name"] == name).then(|| Path::new(file).to_owned())
}

fn static_cargo(workspace: &Workspace, arch: Arch, subcommand: &str) -> Result<Command> {
    let mut command = workspace.cargo();
    command.arg(subcommand);
    if arch != Arch::HOST {
        command.args(["--profile", "static"]);
        StaticTarget::ensure(workspace, arch)?.apply(&mut command);
        return Ok(command);
    }
    command.args(["--release", "--target", TARGET]);
    command
        .env("CARGO_TARGET_DIR", workspace.machines().join("build"))
        .env("CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUSTFLAGS", "-C target-feature=+crt-static")
        // They must fit into the memory of small VMs.
        .env("CARGO_PROFILE_RELEASE_DEBUG", "none")
        .env("CARGO_PROFILE_RELEASE_STRIP", "symbols")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::executable;

    #[test]
    fn the_binary_of_a_test_is_read_from_cargos_messages() {
        let line = r#"{"reason":"compiler-artifact","target":{"name":"integration"},"executable":"/t/integration-1a"}"#;
        assert_eq!(executable(line, "integration"), Some("/t/integration-1a".into()));
        assert!(
            executable(r#"{"target":{"name":"integration"},"executable":null}"#, "integration").is_none()
        );
        assert!(
            executable(r#"{"target":{"name":"other"},"executable":"/t/other"}"#, "integration").is_none()
        );
        assert!(executable("not JSON", "integration").is_none());
    }
}
