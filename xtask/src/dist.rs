//! `cargo xtask dist`: builds a .deb, an .rpm, a tarball and a container image. All contain the same files,
//! which are first staged in one directory in their installed layout.

mod build_paths;
mod deb;
mod image;
pub(crate) mod linker;
mod notices;
mod reproducible;
mod rpm;
mod tar;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Context as _, Result, anyhow};

use self::{build_paths::BuildPaths, deb::Compression};
use crate::{arch::Arch, binaries, build_ebpf, progress, setup::StaticTarget, shell, workspace::Workspace};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const NOTICES: &str = "usr/share/doc/xbeat/third-party";
/// The path at which packages install the keys, and at which apt and dnf expect them.
const KEYRING: &str = "usr/share/keyrings/xbeat.asc";
/// Documents that are installed in addition to the manual.
const DOCUMENTS: [&str; 6] =
    ["README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE-APACHE", "LICENSE-MIT", "LICENSE-GPL-2.0"];

/// Stores relocations in the compact RELR format, which saves 450 kB. Linkers that lack it ignore the option.
const PACKED_RELOCATIONS: &str = "-Clink-args=-z pack-relative-relocs";

/// The staged files from which packages are built.
struct Installed {
    /// The staging directory, in the installed layout.
    root: PathBuf,
    /// The binary's architecture.
    arch: Arch,
    /// The time of every file and package, in seconds since 1970.
    date: u64,
}

#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// The architecture to build for [default: this machine's]
    #[arg(long, value_enum)]
    processor: Option<Arch>,
    /// Build nothing; create apt and dnf repositories from the packages in this directory
    #[arg(long, value_name = "FOLDER", requires = "url", conflicts_with = "processor")]
    repository: Option<PathBuf>,
    /// The public URL of that directory, such as `https://example.org/xbeat`
    #[arg(long, requires = "repository")]
    url: Option<String>,
    /// The gpg key that signs the repositories; repeat it during a key rotation, the newest last [default:
    /// gpg's default key]
    #[arg(long, requires = "repository")]
    key: Vec<String>,
    /// Make apt reject the index after this many days [default: never]
    #[arg(long, value_name = "N", requires = "repository")]
    valid_days: Option<u16>,
    /// A file of public keys to ship in the packages, so that users have the next key before it signs
    #[arg(long, value_name = "FILE", conflicts_with = "repository")]
    keyring: Option<PathBuf>,
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    if let (Some(folder), Some(url)) = (&args.repository, &args.url) {
        crate::setup::ensure(workspace, &[crate::setup::Need::Repositories])?;
        let valid_days = args.valid_days.map_or_default(|days| days.to_string());
        crate::signer::run("repository", folder, &[&[url.clone(), valid_days], &args.key[..]].concat())?;
        progress::found("repositories", &format!("{}, to be given out as {url}", folder.display()));
        return Ok(());
    }
    let arch = args.processor.unwrap_or(Arch::HOST);
    let _lock = lock(workspace)?;
    let binary = thread::scope(|scope| {
        // The static build ends with minutes on one CPU; this uses another meanwhile.
        let manual = scope.spawn(|| binaries::debug(workspace, &[("manual", "manual")]));
        build_ebpf::update_product(workspace)?;
        let binary = build_packed(workspace, arch)?;
        manual.join().map_err(|_| anyhow!("the build of the manual has panicked"))??;
        anyhow::Ok(binary)
    })?;
    let installed = install(workspace, &binary, arch)?;
    notices::write(workspace, arch, &installed.root.join(NOTICES))?;
    if let Some(keys) = &args.keyring {
        let mut install = shell::command("install");
        shell::output(install.args(["-D", "-m", "644"]).arg(keys).arg(installed.root.join(KEYRING)))?;
    }
    reproducible::normalize(&installed.root, installed.date)?;
    let packages = workspace.target().join("dist");
    fs::create_dir_all(&packages)?;
    let artifacts = [
        deb::write(workspace, &installed, &packages, Compression::Best)?,
        rpm::write(workspace, &installed, &packages)?,
        tarball(&installed, &packages)?,
        image::write(&installed, &packages)?,
    ];
    for file in artifacts.iter().chain([&binary]) {
        let size = file.metadata()?.len() as f64 / 1e6;
        progress::found("size", &format!("{size:.1} MB, {}", file.display()));
    }
    Ok(())
}

/// Builds a Debian package with the debug binary for tests to install, and the RPM spec file. That binary and
/// `manual` must have been built.
pub(crate) fn for_tests(workspace: &Workspace) -> Result<()> {
    let _lock = lock(workspace)?;
    let packages = workspace.target().join("debug/dist");
    fs::create_dir_all(&packages)?;
    let binary = packages.join("xbeat");
    let built = workspace.debug_binary("xbeat");
    shell::output(shell::command("strip").arg("-o").arg(&binary).arg(built))?;
    let installed = install(workspace, &binary, Arch::HOST)?;
    fs::write(packages.join("xbeat.spec"), rpm::spec_file(workspace)?)?;
    deb::write(workspace, &installed, &packages, Compression::Fast).map(drop)
}

/// Combines the per-architecture container images in a directory into a multi-architecture image.
pub(crate) fn join_images(packages: &Path) -> Result<PathBuf> {
    image::join(packages)
}

/// Takes a lock that keeps other runs from changing the staged files until it is dropped.
fn lock(workspace: &Workspace) -> Result<fs::File> {
    let file = fs::File::create(workspace.target().join("dist.lock"))?;
    file.lock()?;
    Ok(file)
}

/// Builds the binary of the packages. It is linked with musl, so it runs on every distribution.
pub(crate) fn build_packed(workspace: &Workspace, arch: Arch) -> Result<PathBuf> {
    let target = StaticTarget::ensure(workspace, arch)?;
    let mut command = workspace.compiler();
    command.args(["rustc", "--package", "xbeat", "--bin", "xbeat", "--profile", "static"]);
    target.apply(&mut command);
    let paths = BuildPaths::locate(workspace)?;
    paths.remap(&mut command);
    command.args(["--", PACKED_RELOCATIONS]);
    linker::wrap(&mut command, &target)?;
    progress::step("building a static xbeat", &mut command)?;
    let binary = workspace.target().join(target.name).join("static/xbeat");
    paths.verify_absent(&binary)?;
    Ok(binary)
}

/// Stages the files in one directory, in their installed layout.
fn install(workspace: &Workspace, binary: &Path, arch: Arch) -> Result<Installed> {
    let root = workspace.release_binary("package");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    let mut manual = shell::command(workspace.debug_binary("manual"));
    progress::step("writing the manual", manual.current_dir(workspace.root()).arg(&root))?;
    shell::output(shell::command("gzip").args(["-9nr"]).arg(root.join("usr/share/man")))?;
    let install = |mode: &str, files: &[PathBuf], to: &str| {
        let mut command = shell::command("install");
        shell::output(command.args(["-D", "-m", mode, "-t"]).arg(root.join(to)).args(files))
    };
    install("755", &[binary.to_owned()], "usr/sbin")?;
    // Only that directory is on the `PATH` of non-root users. Where both directories are merged, unpacking a
    // symbolic link would overwrite the binary.
    fs::create_dir_all(root.join("usr/bin"))?;
    fs::hard_link(root.join("usr/sbin/xbeat"), root.join("usr/bin/xbeat"))?;
    install("644", &DOCUMENTS.map(|name| workspace.root().join(name)), "usr/share/doc/xbeat")?;
    let files = workspace.root().join("configs").read_dir()?.map(|entry| Ok(entry?.path()));
    let mut files: Vec<PathBuf> = files.collect::<Result<_>>()?;
    files.retain(|file| file.is_file() && !file.ends_with("alerts_test.yaml"));
    let (units, examples): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| {
        file.extension().is_some_and(|extension| extension == "service" || extension == "target")
    });
    install("644", &units, "usr/lib/systemd/system")?;
    let generator = workspace.root().join("configs/package/xbeat-generator");
    install("755", &[generator], "usr/lib/systemd/system-generators")?;
    install("644", &examples, "usr/share/doc/xbeat/examples")?;
    install_pages(&workspace.root().join("docs"), &root.join("usr/share/doc/xbeat/docs"))?;
    // Ansible finds it there by name.
    let roles = root.join("usr/share/ansible/roles");
    fs::create_dir_all(&roles)?;
    shell::output(
        shell::command("cp").arg("-r").arg(workspace.root().join("ansible/roles/xbeat")).arg(roles),
    )?;
    Ok(Installed { root, arch, date: reproducible::source_date(workspace)? })
}

/// Installs `docs/` recursively, next to the examples that its pages link to.
fn install_pages(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in from.read_dir()? {
        let file = entry?.path();
        let copy = to.join(file.file_name().context("a page has a name")?);
        if file.is_dir() {
            install_pages(&file, &copy)?;
        } else if file.extension().is_some_and(|extension| extension == "md" || extension == "svg") {
            fs::write(copy, fs::read_to_string(&file)?.replace("../configs/", "../examples/"))?;
        } else if file.extension().is_some_and(|extension| extension == "webp") {
            fs::copy(&file, copy)?;
        }
    }
    Ok(())
}

/// Builds a tarball to be unpacked in `/`. It has no directory entries, so that it changes no existing
/// directory.
fn tarball(Installed { root, arch, .. }: &Installed, packages: &Path) -> Result<PathBuf> {
    let file = packages.join(format!("xbeat-{VERSION}-{}.tar.gz", arch.rust()));
    let files = shell::output(shell::command("find").arg(root).args(["-type", "f", "-printf", "%P\n"]))?;
    tar::write(&file, root, files.lines().collect::<BTreeSet<_>>().into_iter())?;
    Ok(file)
}
