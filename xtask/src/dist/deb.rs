//! Builds the Debian package with `dpkg-deb`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use super::{
    Installed, VERSION,
    reproducible::{SOURCE_DATE, normalize},
};
use crate::{arch::Arch, progress, shell, workspace::Workspace};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compression {
    /// For users.
    Best,
    /// For a test on this machine.
    Fast,
}

pub(super) fn write(
    workspace: &Workspace,
    Installed { root, arch, date }: &Installed,
    packages: &Path,
    compression: Compression,
) -> Result<PathBuf> {
    let tree = packages.join("deb");
    if tree.exists() {
        fs::remove_dir_all(&tree)?;
    }
    // Links use no space. The other packages share this root, which must not get a `DEBIAN` directory.
    shell::output(shell::command("cp").arg("-al").arg(root).arg(&tree))?;
    let sources = workspace.root().join("configs/package");
    let install = |mode: &str, file: &str, to: &str| {
        let mut command = shell::command("install");
        shell::output(command.args(["-D", "-m", mode, "-t"]).arg(tree.join(to)).arg(sources.join(file)))
    };
    install("755", "postinst", "DEBIAN")?;
    install("755", "prerm", "DEBIAN")?;
    install("755", "postrm", "DEBIAN")?;
    install("644", "copyright", "usr/share/doc/xbeat")?;
    let control = fs::read_to_string(sources.join("control"))?;
    fs::write(tree.join("DEBIAN/control"), fill(&control, *arch, installed_kib(&tree)?))?;
    normalize(&tree, *date)?;

    let file = packages.join(format!("xbeat_{VERSION}_{}.deb", arch.debian()));
    let mut command = shell::command("dpkg-deb");
    command.env(SOURCE_DATE, date.to_string()).arg("--root-owner-group");
    if compression == Compression::Fast {
        command.arg("-Znone");
    }
    progress::step("building the Debian package", command.arg("--build").arg(&tree).arg(&file))
        .context("install the package dpkg")?;
    fs::remove_dir_all(tree)?;
    Ok(file)
}

/// Fills in the build-specific fields of `control`.
fn fill(control: &str, arch: Arch, installed_kib: u64) -> String {
    control
        .replace("@VERSION@", &format!("{VERSION}-1"))
        .replace("@ARCHITECTURE@", arch.debian())
        .replace("@INSTALLED_SIZE@", &installed_kib.to_string())
}

/// Counts each inode once. Directories are left out, because their size depends on the file system.
fn installed_kib(tree: &Path) -> Result<u64> {
    let files = shell::output(shell::command("find").arg(tree).args(["-type", "f", "-printf", "%i %s\n"]))?;
    let sizes: BTreeMap<_, _> = files.lines().filter_map(|line| line.split_once(' ')).collect();
    sizes.values().map(|bytes| Ok(bytes.parse::<u64>()?.div_ceil(1024))).sum()
}
