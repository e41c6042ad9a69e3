//! Checks the kernel version, eBPF support, and the bpffs.

use std::error::Error;
use std::path::{Path, PathBuf};

use agent_config::settings::XdpSetting;
use agent_kernel::clock;
use agent_kernel::xdp::bpffs::{mounts_are_private, try_mount};
use agent_kernel::xdp::object::{self, OBJECT};
use aya::EbpfLoader;
use aya::programs::{SchedClassifier, Xdp};
use nix::errno::Errno;
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use nix::unistd::{AccessFlags, eaccess};

use crate::doctor::Report;
use crate::doctor::agent::{Agent, Configuration};
use crate::doctor::system::{read_number, read_trimmed};

/// The oldest kernel whose verifier accepts the eBPF programs.
const MIN_VERSION: (u32, u32) = (5, 10);
/// The first kernel with TCX, which attaches classifiers without a qdisc.
const TCX: (u32, u32) = (6, 6);

/// The remedy for the effects of programs that cannot be used.
pub(super) const FIX_PROGRAMS: &str = "see the finding about `programs`";

#[derive(Clone, Debug, Default)]
pub(super) struct Kernel {
    pub(super) release: String,
    pub(super) version: Option<(u32, u32)>,
    pub(super) jit: Option<u8>,
    pub(super) btf: bool,
    pub(super) programs: Programs,
}

/// The result of test-loading the agent's eBPF programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Programs {
    Loaded,
    #[default]
    NotBuiltIn,
    Denied,
    /// They load, but see another clock than this process.
    ClockShifted,
    Refused(String),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Bpffs {
    pub(super) path: PathBuf,
    pub(super) mounted: bool,
    /// Set if this process has its own mount namespace.
    pub(super) private: bool,
    /// The error from mounting it, or from asking for write access if it is mounted.
    pub(super) error: Option<Errno>,
}

pub(super) fn read() -> Kernel {
    let release = read_trimmed("/proc/sys/kernel/osrelease").unwrap_or_default();
    Kernel {
        version: version(&release),
        release,
        jit: read_number("/proc/sys/net/core/bpf_jit_enable"),
        btf: Path::new("/sys/kernel/btf/vmlinux").exists(),
        programs: load_programs(),
    }
}

fn version(release: &str) -> Option<(u32, u32)> {
    let mut parts = release.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Loads the agent's maps and programs, and unloads them. Nothing is pinned or attached.
fn load_programs() -> Programs {
    if OBJECT.is_empty() {
        return Programs::NotBuiltIn;
    }
    match try_load_programs() {
        Ok(()) if clock::is_shifted() => Programs::ClockShifted,
        Ok(()) => Programs::Loaded,
        Err(error) => classify_load_error(&*error),
    }
}

fn try_load_programs() -> Result<(), Box<dyn Error>> {
    for (_, program) in object::load(&mut EbpfLoader::new())?.programs_mut() {
        // A conversion to the wrong type fails without a system call. Programs of other types are optional.
        if let Ok(xdp) = <&mut Xdp>::try_from(&mut *program) {
            xdp.load()?;
        } else if let Ok(classifier) = <&mut SchedClassifier>::try_from(program) {
            classifier.load()?;
        }
    }
    Ok(())
}

/// Classifies a load error. Joins its causes on one line, without the verifier log.
fn classify_load_error(error: &(dyn Error + 'static)) -> Programs {
    let mut causes: Vec<String> = Vec::new();
    let mut cause = Some(error);
    while let Some(error) = cause {
        let io = error.downcast_ref::<std::io::Error>();
        if io.is_some_and(|io| io.kind() == std::io::ErrorKind::PermissionDenied) {
            return Programs::Denied;
        }
        let line = error.to_string().lines().next().unwrap_or_default().to_owned();
        if !causes.iter().any(|known| known.contains(&line)) {
            causes.push(line);
        }
        cause = error.source();
    }
    Programs::Refused(causes.join(": "))
}

pub(super) fn bpffs(directory: &Path) -> Bpffs {
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    let mounted = statfs(existing).is_ok_and(|found| found.filesystem_type() == BPF_FS_MAGIC);
    let trial = if mounted { eaccess(existing, AccessFlags::W_OK) } else { try_mount(existing) };
    Bpffs { path: directory.to_owned(), mounted, private: mounts_are_private(), error: trial.err() }
}

impl Kernel {
    pub(super) fn evaluate(&self, configuration: &Configuration, report: &mut Report) {
        let release = &self.release;
        match self.version {
            None => {
                report.warn("kernel", format!("the release {release:?} is not a number"), "make sure that it is 5.10 or later");
            }
            Some(version) if version < MIN_VERSION => report.warn(
                "kernel",
                format!(
                    "{release} does not load the agent's programs: heartbeats come through a socket, and the gate runs in userspace"
                ),
                "run 5.10 or later, so that the kernel blocks the virtual IPs of an agent that was killed",
            ),
            Some(version) if version < TCX => report.ok(
                "kernel",
                format!("{release}: classifiers need a clsact qdisc before 6.6, which keeps `tc qdisc add ... ingress` from working; see `gate_exclude`"),
            ),
            Some(_) => report.ok("kernel", format!("{release}: XDP links and TCX")),
        }
        match self.jit {
            Some(0) => report.warn(
                "jit",
                "eBPF is interpreted: a heartbeat costs many times as much",
                "sysctl -w net.core.bpf_jit_enable=1",
            ),
            Some(_) => report.ok("jit", "eBPF is compiled"),
            None => {
                report.ok(
                    "jit",
                    "net.core.bpf_jit_enable is not readable, so the JIT compiler is presumably always on",
                );
            }
        }
        if self.btf {
            report.ok("btf", "the kernel has BTF type information");
        } else {
            report.warn(
                "btf",
                "there is no /sys/kernel/btf/vmlinux: the programs load, but tools show less of them",
                "use a kernel with CONFIG_DEBUG_INFO_BTF",
            );
        }
        if configuration.witness_deadtime.is_none() {
            self.evaluate_programs(configuration, report);
        }
    }

    fn evaluate_programs(&self, configuration: &Configuration, report: &mut Report) {
        match &self.programs {
            Programs::Loaded if configuration.xdp == Some(XdpSetting::Off) => report.warn(
                "programs",
                "the kernel accepts the agent's programs, but the configuration disables them",
                "remove xdp = \"off\" from [runtime], unless you want it",
            ),
            Programs::Loaded => {
                report.ok("programs", "the kernel accepts the agent's programs and maps; none was attached for this test");
            }
            Programs::NotBuiltIn => report.warn(
                "programs",
                "this binary has no eBPF programs: heartbeats come through sockets, and nothing blocks the virtual IPs of a killed agent",
                "use a little-endian machine: the programs are made for those",
            ),
            Programs::Denied if configuration.xdp == Some(XdpSetting::Off) => report.ok(
                "programs",
                "this process is not permitted to load eBPF programs, and the configuration disables them",
            ),
            Programs::Denied => report.warn(
                "programs",
                "this process is not permitted to load eBPF programs: an agent with its privileges has no gate",
                "run `xbeat doctor` as root of the host; in an unprivileged container, accept it with xdp = \"off\" in [runtime]",
            ),
            Programs::ClockShifted => report.warn(
                "programs",
                "a time namespace shifts this process's clock against the kernel's: an agent in it uses no eBPF, and has no gate",
                "run the agent in the host's time namespace",
            ),
            Programs::Refused(why) => report.fail(
                "programs",
                format!("the kernel refuses the agent's programs: {why}"),
                "run kernel 5.10 or later with CONFIG_BPF_SYSCALL; until then write xdp = \"off\" in [runtime]",
            ),
        }
    }
}

impl Bpffs {
    pub(super) fn evaluate(&self, agent: &Agent, programs: &Programs, report: &mut Report) {
        let path = self.path.display();
        if let Some(errno) = self.error {
            let operation = if self.mounted { "write to the" } else { "mount a" };
            report.warn(
                "bpffs",
                format!("this process cannot {operation} bpffs at {path} ({errno}): an agent with its privileges has no gate"),
                "run `xbeat doctor` as root of the host, or provide a writable one: mount -t bpf bpf /sys/fs/bpf",
            );
        } else if *programs != Programs::Loaded {
            report.warn("bpffs", format!("no gate can be pinned in {path} without eBPF"), FIX_PROGRAMS);
        } else if self.mounted {
            report.ok("bpffs", format!("{path} is in a bpffs: gate and programs outlive the agent"));
        } else if self.private {
            report.warn(
                "bpffs",
                format!("there is no bpffs at {path}, and a mount by this process ends with it, as does the gate"),
                "mount it outside (`mount -t bpf bpf /sys/fs/bpf`), or remove PrivateMounts and the like from the unit",
            );
        } else if agent.is_running() {
            report.warn(
                "bpffs",
                format!("{path} is not in a bpffs, although an agent runs: its gate does not outlive it"),
                "mount it (`mount -t bpf bpf /sys/fs/bpf`), and restart the agent",
            );
        } else {
            report.ok("bpffs", format!("{path} is not in a bpffs yet: the agent mounts one"));
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn releases_begin_with_two_numbers() {
        for (release, version) in [
            ("6.18.44-fc", Some((6, 18))),
            ("5.10.0-35-amd64", Some((5, 10))),
            ("6.6", Some((6, 6))),
            ("unknown", None),
        ] {
            assert_eq!(super::version(release), version);
        }
    }
}
