//! Sets up a freshly booted guest: mounts file systems, loads modules, and configures the network.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use nix::errno::Errno;
use nix::kmod::{ModuleInitFlags, finit_module};
use nix::mount::{MsFlags, mount};

use super::debian::{self, ROOT};
use crate::lab::network::{datagram_socket, set_interface_address, set_interface_up};
use crate::vm::config::FILES;
use crate::vm::initramfs::MODULES_DIRECTORY;
use crate::vm::protocol::{CABLE, DRIVERS, INTERFACE};

/// Kernel command line parameter for the guest's address, in a /24.
pub const ADDRESS: &str = "xbeat.address=";
/// Kernel command line parameter for the guest's host name.
pub const NAME: &str = "xbeat.name=";

pub(super) fn run() -> Result<()> {
    // The agent mounts bpffs itself if there is none.
    for (kind, target) in
        [("proc", "/proc"), ("sysfs", "/sys"), ("devtmpfs", "/dev"), ("tmpfs", "/run"), ("tmpfs", "/tmp")]
    {
        match mount(Some(kind), target, Some(kind), MsFlags::empty(), None::<&str>) {
            // The kernel may have mounted devtmpfs itself.
            Ok(()) | Err(Errno::EBUSY) => {}
            Err(errno) => bail!("cannot mount {kind} on {target}: {errno}"),
        }
    }
    load_modules()?;
    // The lab's configuration expects the serial devices at these paths.
    for end in ["near", "far"] {
        symlink(CABLE, Path::new(FILES).with_file_name(format!("cable0-{end}")))?;
    }
    let line = fs::read_to_string("/proc/cmdline")?;
    let parameter = |key: &str| line.split_whitespace().find_map(|parameter| parameter.strip_prefix(key));
    nix::unistd::sethostname(parameter(NAME).unwrap_or("guest"))?;
    let address = parameter(ADDRESS).context("the command line has no address")?.parse()?;
    let socket = datagram_socket()?;
    set_interface_up(&socket, "lo", true)?;
    set_interface_address(&socket, INTERFACE, address).context("cannot set the address")?;
    set_interface_up(&socket, INTERFACE, true)?;
    match parameter(ROOT) {
        Some(disk) => match debian::switch_root(disk)? {},
        None => Ok(()),
    }
}

/// Loads all modules. Their dependencies differ between kernels, so those that fail are retried after the
/// others.
fn load_modules() -> Result<()> {
    let listed = fs::read_dir(Path::new("/").join(MODULES_DIRECTORY)).context("no modules")?;
    let mut modules = listed.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    // Interfaces and watchdogs are numbered in the order of their drivers.
    let last =
        [DRIVERS[0], DRIVERS[1], "softdog"].map(|driver| Path::new("/").join(MODULES_DIRECTORY).join(driver));
    modules.retain(|module| !last.contains(module));
    while !modules.is_empty() {
        let mut failed = Vec::new();
        for module in &modules {
            // By default the module creates a bond when it is loaded.
            let parameters = if module.ends_with("bonding") { c"max_bonds=0" } else { c"" };
            if let Err(errno) = finit_module(&File::open(module)?, parameters, ModuleInitFlags::empty()) {
                failed.push((module.clone(), errno));
            }
        }
        ensure!(failed.len() < modules.len(), "cannot load modules: {failed:?}");
        modules = failed.into_iter().map(|(module, _)| module).collect();
    }
    for module in last.iter().filter(|module| module.exists()) {
        finit_module(&File::open(module)?, c"", ModuleInitFlags::empty())
            .with_context(|| module.display().to_string())?;
    }
    Ok(())
}
