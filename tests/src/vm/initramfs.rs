//! The whole of a machine's files: its first process, the agent, the objects, the tests, and the modules that it loads.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use cpio::NewcBuilder;
use cpio::newc::{ModeFileType, trailer};

use super::processor::Processor;

/// What a machine loads. A kernel has some of it built in, and others not at all.
const MODULES: [&str; 33] = [
    "virtio",
    "virtio_ring",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "failover",
    "net_failover",
    "dimlib",
    "virtio_net",
    "rng_core",
    "virtio_rng",
    "watchdog",
    "i6300esb",
    "sch_ingress",
    "cls_bpf",
    "veth",
    "llc",
    "stp",
    "garp",
    "mrp",
    "8021q",
    "tls",
    "bonding",
    "virtio_blk",
    "crc32c_generic",
    "libcrc32c",
    "crc16",
    "mbcache",
    "jbd2",
    "ext4",
    "lru_cache",
    "drbd",
    "autofs4",
];
/// Where the guest finds them.
pub const MODULES_PLACE: &str = "modules";
/// The eBPF objects, by their file names.
pub const OBJECTS: [&str; 2] = ["xbeat.bpf.o", "xbeat-selftest.bpf.o"];
/// The binary of the integration tests. A machine runs the modules that test the eBPF programs.
pub const TESTS: &str = "integration";
/// The key file's content.
pub const KEYS: &str = "keys.toml";

/// What the machines of one kernel are made of.
#[derive(Clone, Copy, Debug)]
pub struct Parts<'a> {
    pub processor: Processor,
    pub qemu: &'a Path,
    /// The directory of `vmlinuz` and of `modules`, unpacked.
    pub kernel: &'a Path,
    /// Static binaries: `xbeat`, `xbeat-vm-guest`, and [`TESTS`].
    pub programs: &'a Path,
    pub objects: &'a Path,
    pub keys: &'a str,
    /// An image with a Debian, into which the machine boots. Without it there is only the initramfs.
    pub debian: Option<&'a Path>,
}

/// An archive that the kernel unpacks; everything in it belongs to root. The device `/dev/console` is the kernel's own.
struct Archive(Vec<u8>);

impl Archive {
    fn add(&mut self, path: &str, kind: ModeFileType, content: &[u8]) -> Result<()> {
        let entry = NewcBuilder::new(path).mode(0o755).set_mode_file_type(kind);
        let mut writer = entry.write(&mut self.0, u32::try_from(content.len())?);
        writer.write_all(content)?;
        writer.finish()?;
        Ok(())
    }

    fn copy(&mut self, path: &str, from: &Path) -> Result<()> {
        let content = fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
        self.add(path, ModeFileType::Regular, &content)
    }
}

pub fn build(parts: Parts<'_>) -> Result<Vec<u8>> {
    let mut archive = Archive(Vec::new());
    for directory in ["dev", "proc", "sys", "run", "tmp", "etc", "tests", MODULES_PLACE] {
        archive.add(directory, ModeFileType::Directory, &[])?;
    }
    archive.copy("init", &parts.programs.join("xbeat-vm-guest"))?;
    archive.copy("xbeat", &parts.programs.join("xbeat"))?;
    if parts.debian.is_none() {
        archive.copy(&format!("tests/{TESTS}"), &parts.programs.join(TESTS))?;
    }
    for object in OBJECTS {
        archive.copy(object, &parts.objects.join(object))?;
    }
    archive.add(KEYS, ModeFileType::Regular, parts.keys.as_bytes())?;
    let listed = fs::read_dir(parts.kernel.join("modules")).context("cannot list the kernel's modules")?;
    for path in listed.map(|entry| entry.map(|entry| entry.path())) {
        let path = path?;
        // `-` and `_` are the same in names of modules.
        let name = path.file_stem().unwrap_or_default().to_string_lossy().replace('-', "_");
        if MODULES.contains(&name.as_str()) {
            archive.copy(&format!("{MODULES_PLACE}/{name}"), &path)?;
        }
    }
    Ok(trailer(archive.0)?)
}
