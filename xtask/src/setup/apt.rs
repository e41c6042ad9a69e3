//! Installs Debian packages with apt, if it is available and the user has the privileges.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

use crate::{privilege::Privilege, progress, shell};

/// Programs, each with the package that has it.
pub(super) type Programs = &'static [(&'static str, &'static str)];

pub(super) const IPROUTE: Programs = &[("ip", "iproute2")];
/// Programs that the namespace tests run.
pub(super) const NET_TOOLS: Programs = &[
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("ethtool", "ethtool"),
    ("ping", "iputils-ping"),
    ("systemd-analyze", "systemd"),
    ("groff", "groff-base"),
    ("python3", "python3"),
];
/// For the test of `xbeat web`.
pub(super) const BROWSER: Programs = &[("chromium", "chromium")];
pub(super) const HAPROXY: Programs = &[("haproxy", "haproxy")];
pub(super) const HTTP_CLIENTS: Programs = &[("wrk", "wrk"), ("curl", "curl")];
pub(super) const PGBACKREST: Programs = &[("pgbackrest", "pgbackrest")];
/// Compiles the C code in dependencies.
pub(super) const MUSL: Programs = &[("musl-gcc", "musl-tools")];
/// Makes packages for Fedora.
pub(super) const PACKAGERS: Programs = &[("rpmbuild", "rpm")];
/// Makes and signs repositories.
pub(super) const REPOSITORIES: Programs =
    &[("dpkg-deb", "dpkg"), ("gpg", "gnupg"), ("createrepo_c", "createrepo-c"), ("rpmsign", "rpm")];
pub(super) const STRACE: Programs = &[("strace", "strace")];
pub(super) const VALGRIND: Programs = &[("valgrind", "valgrind")];

/// Returns the packages of the programs that this machine lacks.
pub(super) fn missing(programs: Programs) -> Vec<&'static str> {
    let absent = programs.iter().filter(|(program, _)| shell::find_program(program).is_none());
    absent.map(|(_, package)| *package).collect()
}

/// Installs the programs that are missing. Returns the path of the first.
pub(super) fn ensure(programs: Programs) -> Result<PathBuf> {
    let packages = missing(programs);
    if !packages.is_empty() {
        install(&packages)?;
    }
    let first = programs.first().and_then(|(program, _)| shell::find_program(program));
    first.with_context(|| format!("{} is installed, but its program is not on PATH", packages.join(" ")))
}

pub(crate) fn is_available() -> bool {
    shell::find_program("apt-get").is_some() && shell::find_program("dpkg").is_some()
}

/// Installs packages.
pub(super) fn install(packages: &[&str]) -> Result<()> {
    let names = packages.join(" ");
    ensure!(is_available(), "this system has no apt-get: install its equivalent of {names}");
    let privilege = Privilege::detect();
    ensure!(privilege.ready(), "installing needs root; as root run: apt-get install {names}");
    with_lists(|| {
        let mut command = privilege.command_or_user(Path::new("apt-get"));
        command.env("DEBIAN_FRONTEND", "noninteractive").args(["-o", "DPkg::Lock::Timeout=120"]);
        command.args(["install", "-y", "-q", "--no-install-recommends", "--no-remove"]).args(packages);
        progress::quiet_step(&format!("installing {names}"), &mut command)
    })
}

/// Unpacks a package into a private directory, without installing it.
pub(super) fn unpack(package: &str, into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    with_lists(|| {
        let mut download = shell::command("apt-get");
        download.current_dir(into).args(["-q", "-o", "APT::Sandbox::User=", "download", package]);
        progress::quiet_step(&format!("downloading {package}"), &mut download)
    })?;
    for entry in fs::read_dir(into)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "deb") {
            shell::output(shell::command("dpkg").arg("-x").arg(&file).arg(into))?;
        }
    }
    Ok(())
}

/// Runs `work`, and retries after updating the package lists, which may be missing or stale.
fn with_lists(work: impl Fn() -> Result<()>) -> Result<()> {
    work().or_else(|error| {
        let Some(mut update) = Privilege::detect().command("apt-get") else { return Err(error) };
        progress::quiet_step("updating the lists of packages", update.args(["update", "-q"]))?;
        work()
    })
}
