//! Builds the guest's initramfs: its init, the agent, the eBPF objects, the tests, and kernel modules.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use cpio::NewcBuilder;
use cpio::newc::{ModeFileType, trailer};
use test_support::vm_part::Part;

use super::processor::Processor;

/// The modules that a guest loads. A kernel may have some built in, and lack others.
const MODULES: &[&str] = &[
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
    "softdog",
    "sch_ingress",
    "cls_bpf",
    "veth",
    "llc",
    "stp",
    "bridge",
    "inet_diag",
    "tcp_diag",
    "garp",
    "mrp",
    "8021q",
    "tls",
    "bonding",
    "crc32c_generic",
    "libcrc32c",
    "igb",
    "vmxnet3",
    "i2c_algo_bit",
    "dca",
    "ptp",
    "pps_core",
];
/// The modules that only a guest with a Debian disk loads.
const DEBIAN_MODULES: &[&str] =
    &["virtio_blk", "crc16", "mbcache", "jbd2", "ext4", "lru_cache", "drbd", "autofs4"];
const IPVS_MODULES: &[&str] = &["nf_defrag_ipv4", "nf_defrag_ipv6", "nf_conntrack", "ip_vs", "ip_vs_rr"];
/// The directory of the modules in the guest.
pub const MODULES_DIRECTORY: &str = "modules";
/// The eBPF objects, by their file names.
pub const OBJECTS: [&str; 2] = ["xbeat.bpf.o", "xbeat-selftest.bpf.o"];
/// The test binaries of which a machine runs modules: for the eBPF programs, and for drains.
pub const EBPF_TESTS: &str = "basic";
pub const DRAIN_TESTS: &str = "integration";
/// Host programs that the checks run in the guest, from `/bin`.
const TOOLS: [&str; 3] = ["ip", "tc", "ethtool"];
/// The agent of the last release, and a second copy of the current one.
pub const RELEASES: [&str; 2] = ["/bin/xbeat-last", "/bin/xbeat-this"];
/// The name of the key file in the guest.
pub const KEYS: &str = "keys.toml";

/// The inputs from which the machines of one kernel are built.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// The checks that the machines will run.
    pub parts: &'a [Part],
    pub processor: Processor,
    pub qemu: &'a Path,
    /// The directory of `vmlinuz` and of `modules`, unpacked.
    pub kernel: &'a Path,
    /// The directory of `xbeat`, `xbeat-vm-guest`, and the test binaries.
    pub programs: &'a Path,
    pub objects: &'a Path,
    pub keys: &'a str,
    /// A Debian image to boot into. Without it, the guest has only the initramfs.
    pub debian: Option<&'a Path>,
    /// Further arguments of a kernel that boots Debian.
    pub kernel_arguments: &'a str,
    /// The agent of the last release. With it, guests also get NICs with other drivers.
    pub old_release: Option<&'a Path>,
}

impl Inputs<'_> {
    /// Returns whether the guests get the host's `ip`, `tc` and `ethtool`.
    pub fn has_tools(&self) -> bool {
        self.processor == Processor::Amd64 && self.debian.is_none()
    }
}

/// A cpio archive in which root owns everything. The kernel provides `/dev/console` itself.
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

    /// Adds programs with their libraries, if any. Each is given as its path in the archive and on
    /// the host.
    fn add_programs(&mut self, programs: &[(String, PathBuf)]) -> Result<()> {
        let listed = Command::new("ldd")
            .args(programs.iter().map(|(_, from)| from))
            .output()
            .context("cannot run ldd")?;
        let listed = String::from_utf8(listed.stdout)?;
        let words = listed.lines().filter(|line| line.starts_with('\t')).flat_map(str::split_whitespace);
        let libraries: BTreeSet<&Path> = words.filter(|word| word.starts_with('/')).map(Path::new).collect();
        let directories: BTreeSet<&Path> =
            libraries.iter().flat_map(|library| library.ancestors().skip(1)).collect();
        for directory in directories.into_iter().filter(|directory| directory.parent().is_some()) {
            self.add(&directory.to_string_lossy(), ModeFileType::Directory, &[])?;
        }
        libraries.into_iter().try_for_each(|library| self.copy(&library.to_string_lossy(), library))?;
        programs.iter().try_for_each(|(path, from)| self.copy(path, from))
    }
}

pub fn build(inputs: Inputs<'_>) -> Result<Vec<u8>> {
    let mut archive = Archive(Vec::new());
    for directory in ["dev", "proc", "sys", "run", "tmp", "bin", "etc", "tests", MODULES_DIRECTORY] {
        archive.add(directory, ModeFileType::Directory, &[])?;
    }
    let mut programs = vec![
        ("init".to_owned(), inputs.programs.join("xbeat-vm-guest")),
        ("xbeat".to_owned(), inputs.programs.join("xbeat")),
    ];
    for (part, tests) in [(Part::Ebpf, EBPF_TESTS), (Part::Drain, DRAIN_TESTS)] {
        if inputs.parts.contains(&part) {
            programs.push((format!("tests/{tests}"), inputs.programs.join(tests)));
        }
    }
    if let Some(last) = inputs.old_release {
        programs.push((RELEASES[0].to_owned(), last.to_owned()));
        programs.push((RELEASES[1].to_owned(), inputs.programs.join("xbeat")));
    }
    if inputs.has_tools() {
        for tool in TOOLS {
            let found = ["/usr/sbin", "/sbin", "/usr/bin"].map(|directory| Path::new(directory).join(tool));
            let found = found
                .into_iter()
                .find(|path| path.exists())
                .with_context(|| format!("{tool} is not installed"))?;
            programs.push((format!("/bin/{tool}"), found));
        }
    }
    archive.add_programs(&programs)?;
    for object in OBJECTS {
        archive.copy(object, &inputs.objects.join(object))?;
    }
    archive.add(KEYS, ModeFileType::Regular, inputs.keys.as_bytes())?;
    let listed = fs::read_dir(inputs.kernel.join("modules")).context("cannot list the kernel's modules")?;
    for path in listed.map(|entry| entry.map(|entry| entry.path())) {
        let path = path?;
        // `-` and `_` are equivalent in module names.
        let name = path.file_stem().unwrap_or_default().to_string_lossy().replace('-', "_");
        let is_for_debian = inputs.debian.is_some() && DEBIAN_MODULES.contains(&name.as_str());
        let is_for_ipvs =
            matches!(inputs.parts, [Part::Ipvs | Part::Directors]) && IPVS_MODULES.contains(&name.as_str());
        if MODULES.contains(&name.as_str()) || is_for_ipvs || is_for_debian {
            archive.copy(&format!("{MODULES_DIRECTORY}/{name}"), &path)?;
        }
    }
    Ok(trailer(archive.0)?)
}
