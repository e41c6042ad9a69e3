//! Fetches Debian kernels for the VMs: the newest of each series, with only the needed modules. Versions are
//! not pinned, because security updates remove their predecessors from the archive. A kernel is fetched again
//! only if its directory was removed.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use super::apt::{self, Packages};
use crate::{arch::Arch, progress, shell, workspace::Workspace};

#[derive(Debug, Clone, Copy)]
pub(super) struct Series {
    pub(super) name: &'static str,
    suite: &'static str,
    /// The metapackage that depends on the newest image, without its architecture suffix.
    metapackage: &'static str,
}

const ALL: [Series; 3] = [
    Series { name: "5.10", suite: "bullseye", metapackage: "linux-image-" },
    Series { name: "6.1", suite: "bookworm", metapackage: "linux-image-" },
    Series { name: "6.12", suite: "bookworm", metapackage: "linux-image-6.12-" },
];
/// The modules that a VM needs, with their dependencies.
const MODULE_PATHS: &[&str] = &[
    "/kernel/drivers/virtio/",
    "/kernel/drivers/net/virtio_net.",
    "/kernel/drivers/net/veth.",
    "/kernel/drivers/net/net_failover.",
    "/kernel/net/core/failover.",
    "/kernel/drivers/char/hw_random/",
    "/kernel/drivers/watchdog/watchdog.",
    "/kernel/drivers/watchdog/i6300esb.",
    "/kernel/drivers/watchdog/softdog.",
    "/kernel/net/sched/sch_ingress.",
    "/kernel/net/sched/cls_bpf.",
    "/kernel/lib/dim/",
    // The LAN of the drain tests, and the agents' list of sockets.
    "/kernel/net/bridge/bridge.",
    "/kernel/net/ipv4/inet_diag.",
    "/kernel/net/ipv4/tcp_diag.",
    // Server NICs.
    "/kernel/drivers/net/ethernet/intel/igb/",
    "/kernel/drivers/net/vmxnet3/",
    "/kernel/drivers/i2c/algos/i2c-algo-bit.",
    "/kernel/drivers/dca/",
    "/kernel/drivers/ptp/ptp.",
    "/kernel/drivers/pps/pps_core.",
    // Bonds and VLANs.
    "/kernel/drivers/net/bonding/",
    "/kernel/net/8021q/",
    "/kernel/net/802/",
    "/kernel/net/llc/",
    "/kernel/net/tls/",
    // IPVS.
    "/kernel/net/netfilter/ipvs/ip_vs.",
    "/kernel/net/netfilter/ipvs/ip_vs_rr.",
    "/kernel/net/netfilter/nf_conntrack.",
    "/netfilter/nf_defrag_ipv",
    // A disk with ext4, and its replication.
    "/kernel/drivers/block/virtio_blk.",
    "/kernel/drivers/block/drbd/",
    "/kernel/lib/lru_cache.",
    "/kernel/lib/libcrc32c.",
    "/kernel/lib/crc16.",
    "/kernel/crypto/crc32c_generic.",
    "/kernel/fs/ext4/",
    "/kernel/fs/jbd2/",
    "/kernel/fs/mbcache.",
    "/kernel/fs/autofs/",
];
/// Written last: the name of the package, and what was unpacked of it.
const COMPLETE: &str = "complete";

/// Returns the named series, or all if `names` is empty.
pub(super) fn select(names: &[String]) -> Result<Vec<Series>> {
    if names.is_empty() {
        return Ok(ALL.to_vec());
    }
    let find = |name: &String| {
        let known = ALL.iter().find(|series| series.name == name.as_str()).copied();
        let all = ALL.map(|series| series.name).join(", ");
        known.with_context(|| format!("no kernel {name}: there are {all}"))
    };
    names.iter().map(find).collect()
}

/// Finds or fetches a kernel, and returns a directory with `vmlinuz` and `modules/`.
pub(super) fn ensure(workspace: &Workspace, series: Series, arch: Arch) -> Result<PathBuf> {
    let name = format!("{}-{}", series.name, arch.debian());
    let directory = workspace.machines().join("kernels").join(name);
    let complete = fs::read_to_string(directory.join(COMPLETE)).unwrap_or_default();
    if let Some((package, module_paths)) = complete.split_once(' ')
        && module_paths == MODULE_PATHS.join(" ")
    {
        progress::found(&format!("kernel {}", series.name), package);
        return Ok(directory);
    }
    fetch(workspace, series, arch, &directory)?;
    Ok(directory)
}

fn fetch(workspace: &Workspace, series: Series, arch: Arch, directory: &Path) -> Result<()> {
    progress::found(&format!("kernel {}", series.name), &format!("downloading from Debian {}", series.suite));
    let suite = apt::Suite::open(&workspace.machines(), series.suite, Packages::Guest(arch))?;
    let metapackage = format!("{}{}", series.metapackage, arch.debian());
    let package = suite.dependency(&metapackage, "linux-image-")?;
    ensure!(
        package.starts_with(&format!("linux-image-{}.", series.name)),
        "{metapackage} of {} is {package}, and not of {}",
        series.suite,
        series.name
    );
    let raw = directory.join("raw");
    suite.unpack(std::slice::from_ref(&package), &raw)?;
    pick(&raw, directory)?;
    fs::remove_dir_all(&raw)?;
    fs::write(directory.join(COMPLETE), format!("{package} {}", MODULE_PATHS.join(" ")))?;
    Ok(())
}

/// Extracts the kernel and the required modules from an unpacked package.
fn pick(raw: &Path, directory: &Path) -> Result<()> {
    let modules = directory.join("modules");
    fs::create_dir_all(&modules)?;
    let files = shell::output(shell::command("find").arg(raw).args(["-type", "f"]))?;
    for file in files.lines().filter(|file| is_wanted(file)) {
        let name = Path::new(file).file_name().context("find lists files")?;
        let image = name.to_string_lossy().starts_with("vmlinuz-");
        fs::rename(file, if image { directory.join("vmlinuz") } else { modules.join(name) })?;
    }
    ensure!(directory.join("vmlinuz").exists(), "the package has no kernel");
    for entry in fs::read_dir(&modules)? {
        let module = entry?.path();
        let mut unpacker = match module.extension().and_then(|extension| extension.to_str()) {
            Some("xz") => shell::command("unxz"),
            Some("zst") => shell::command("unzstd"),
            _ => continue,
        };
        shell::output(unpacker.arg("--force").arg(&module))?;
    }
    Ok(())
}

fn is_wanted(path: &str) -> bool {
    let is_module = [".ko", ".ko.xz", ".ko.zst"].iter().any(|end| path.ends_with(end));
    path.contains("/boot/vmlinuz-") || (is_module && MODULE_PATHS.iter().any(|prefix| path.contains(prefix)))
}

#[cfg(test)]
mod tests {
    use super::{is_wanted, select};

    #[test]
    fn only_required_modules_are_unpacked() {
        for (path, wanted) in [
            ("./boot/vmlinuz-6.1.0-56-amd64", true),
            ("./boot/System.map-6.1.0-56-amd64", false),
            ("./lib/modules/6.1.0/kernel/drivers/net/virtio_net.ko", true),
            ("./usr/lib/modules/6.12/kernel/drivers/virtio/virtio_rng.ko.xz", true),
            ("./lib/modules/6.1.0/kernel/drivers/virtio/", false),
            ("./lib/modules/6.12/kernel/lib/dim/dimlib.ko.xz", true),
            ("./lib/modules/6.1.0/kernel/drivers/net/tun.ko", false),
        ] {
            assert_eq!(is_wanted(path), wanted, "{path}");
        }
    }

    #[test]
    fn kernels_are_chosen_by_series() {
        let names = |chosen: &[&str]| {
            let chosen: Vec<String> = chosen.iter().map(|name| (*name).to_owned()).collect();
            select(&chosen).map(|series| series.iter().map(|series| series.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&[]).unwrap(), ["5.10", "6.1", "6.12"]);
        assert_eq!(names(&["6.12"]).unwrap(), ["6.12"]);
        assert!(names(&["4.19"]).unwrap_err().to_string().contains("there are 5.10, 6.1, 6.12"));
    }
}
