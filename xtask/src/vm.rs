//! `cargo xtask test --vm`: fetches QEMU and Debian's kernels, builds the agent and its tests, and execs
//! `xbeat-vm`, which boots the VMs. Everything is kept in cargo's target directory; only the network tools
//! are installed.

mod apt;
mod binaries;
mod debian;
mod kernels;
mod qemu;

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use test_support::vm_part::Part;

use crate::setup::{self, Need};
use crate::{arch::Arch, build_ebpf, old_releases, privilege::Privilege, shell, skips, workspace::Workspace};

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    /// Boot virtual machines with other kernels and run the checks in them, instead of the ordinary tests
    #[arg(long)]
    pub(crate) vm: bool,
    /// Only these kernels, such as 5.10,6.12 [default: all]
    #[arg(long, value_name = "SERIES", value_delimiter = ',', requires = "vm")]
    kernel: Vec<String>,
    /// The VMs' architecture. For a foreign one, the agent is the binary that `dist` packs [default: this
    /// machine's]
    #[arg(long, value_enum, requires = "vm")]
    processor: Option<Arch>,
    /// Only the service tests: a database on DRBD, moved between nodes under write load
    #[arg(long, requires = "vm", conflicts_with = "processor")]
    services: bool,
    /// Only these checks [default: all]
    #[arg(
        long,
        value_enum,
        value_name = "PARTS",
        value_delimiter = ',',
        requires = "vm",
        conflicts_with = "services"
    )]
    only: Vec<Part>,
    /// Reuse the ordinary tests' binaries, instead of building static, optimized ones
    #[arg(long, requires = "only", conflicts_with = "processor")]
    unoptimized: bool,
    /// Leave the machines' logs in the target directory
    #[arg(long, requires = "vm")]
    keep: bool,
    /// Print the table as JSON
    #[arg(long, requires = "vm")]
    json: bool,
}

impl Args {
    fn parts(&self) -> &[Part] {
        if self.services {
            &[Part::Services]
        } else if self.only.is_empty() {
            Part::value_variants()
        } else {
            &self.only
        }
    }
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    ensure!(Arch::HOST == Arch::AMD64, "it needs a machine with x86_64");
    let arch = args.processor.unwrap_or(Arch::HOST);
    let mut wanted = kernels::select(&args.kernel)?;
    let parts = args.parts();
    if parts.iter().all(|part| Part::ON_DEBIAN.contains(part)) {
        wanted.drain(..wanted.len().saturating_sub(1));
    }
    // Check what may be missing before doing the slow steps.
    let qemu = qemu::ensure(workspace, arch)?;
    let mut found: Vec<OsString> = Vec::new();
    let mut had = 0;
    for series in wanted {
        match kernels::ensure(workspace, series, arch) {
            Ok(directory) => {
                had += 1;
                found.extend(["--kernel".into(), format!("{}={}", series.name, directory.display()).into()]);
            }
            Err(error) => {
                skips::skip(&format!("kernel {}", series.name), &format!("{error:#}"));
                let reason = format!("{error:#}").replace('\n', " ");
                found.extend(["--missing".into(), format!("{}={reason}", series.name).into()]);
            }
        }
    }
    ensure!(had > 0, "no kernel could be fetched, so nothing was tested: see above");
    if arch == Arch::HOST {
        setup::ensure(workspace, &[Need::NetTools])?;
    }
    if arch == Arch::HOST && parts.iter().any(|part| Part::ON_DEBIAN.contains(part)) {
        match debian::ensure(workspace) {
            Ok(image) => found.extend(["--debian".into(), image.into()]),
            Err(error) => skips::skip("the parts on Debian", &format!("{error:#}")),
        }
    }
    if arch == Arch::HOST && parts.contains(&Part::Nics) {
        found.extend(["--old-release".into(), stripped_last_release(workspace)?.into()]);
    }
    build_ebpf::require_current(workspace)?;
    // The machines take all objects from one directory.
    build_ebpf::copy_all(workspace, workspace.target())?;
    let with_tests = parts.contains(&Part::Ebpf) || parts.contains(&Part::Drain);
    let programs = if args.unoptimized {
        binaries::build_unoptimized(workspace, with_tests)?
    } else {
        binaries::build(workspace, arch, with_tests)?
    };
    let mut command = Privilege::detect().command_or_user(&programs.host.join("xbeat-vm"));
    command.env("XBEAT_BINARY", programs.host.join("xbeat")).args(found);
    command.args(["--processor", arch.debian()]).arg("--qemu").arg(qemu);
    command.arg("--programs").arg(&programs.guest).arg("--objects").arg(workspace.target());
    command.arg("--run").arg(workspace.machines().join("run"));
    for part in parts.iter().filter_map(Part::to_possible_value) {
        command.args(["--parts", part.get_name()]);
    }
    command.args(args.keep.then_some("--keep")).args(args.json.then_some("--json"));
    shell::exec(&mut command)
}

/// Returns the last release without its symbols, so that it fits into a VM's memory.
fn stripped_last_release(workspace: &Workspace) -> Result<PathBuf> {
    let (release, stripped) =
        (old_releases::build(workspace, old_releases::LAST)?, workspace.machines().join("xbeat-old"));
    shell::output(shell::command("strip").arg("-o").arg(&stripped).arg(release))?;
    Ok(stripped)
}
