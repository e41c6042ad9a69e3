//! Builds the RPM package with `rpmbuild`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use super::{Installed, VERSION, reproducible::SOURCE_DATE};
use crate::{
    progress,
    setup::{self, Need},
    shell,
    workspace::Workspace,
};

pub(super) fn write(
    workspace: &Workspace,
    Installed { root, arch, date }: &Installed,
    packages: &Path,
) -> Result<PathBuf> {
    setup::ensure(workspace, &[Need::Packagers])?;
    let build_dir = packages.join("rpm");
    fs::create_dir_all(&build_dir)?;
    let spec = build_dir.join("xbeat.spec");
    fs::write(&spec, spec_file(workspace)?)?;

    let architecture = arch.rust();
    let name = format!("xbeat-{VERSION}.{architecture}.rpm");
    let mut command = shell::command("rpmbuild");
    command.env(SOURCE_DATE, date.to_string()).args(["-bb", "--quiet", "--target", architecture]);
    for (variable, value) in [
        ("_topdir", build_dir.as_os_str()),
        ("_sourcedir", root.as_os_str()),
        ("_rpmdir", packages.as_os_str()),
        ("_rpmfilename", name.as_ref()),
        ("_buildhost", "localhost".as_ref()),
        ("use_source_date_epoch_as_buildtime", "1".as_ref()),
    ] {
        command.arg("--define").arg(format!("{variable} {}", value.display()));
    }
    progress::step("building the RPM package", command.arg(&spec))
        .context("install rpmbuild (Debian: rpm; Fedora: rpm-build)")?;
    fs::remove_dir_all(build_dir)?;
    Ok(packages.join(name))
}

/// Returns the spec file, with the same maintainer scripts as the Debian package. It packs the files in
/// `_sourcedir`.
pub(super) fn spec_file(workspace: &Workspace) -> Result<String> {
    let sources = workspace.root().join("configs/package");
    let read =
        |name: &str| fs::read_to_string(sources.join(name)).with_context(|| format!("cannot read {name}"));
    Ok(read("xbeat.spec")?
        .replace("@VERSION@", VERSION)
        .replace("@POSTINST@", &script(&read("postinst")?))
        .replace("@PRERM@", &script(&read("prerm")?)))
}

/// Escapes `%`, which rpm would expand.
fn script(text: &str) -> String {
    text.replace('%', "%%")
}
