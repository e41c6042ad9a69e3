//! Attaches minimal BPF programs that stand in for other software on an interface.
//!
//! They pass all packets. They are loaded directly with bpf(2), and share no code with the agent.

use std::ffi::CString;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use aya::programs::{SchedClassifier, TcAttachType};
use aya::sys::{Stats, enable_stats};
use nix::net::if_::if_nametoindex;

use super::bpf::{LINK_CREATE, bpf, fdinfo_field, owned};
use super::netns::Netns;

const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_OBJ_PIN: libc::c_long = 6;
const PROG_TYPE_SCHED_CLS: u32 = 3;
const PROG_TYPE_XDP: u32 = 6;
const ATTACH_TYPE_XDP: u32 = 37;
const ATTACH_TYPE_TCX_INGRESS: u32 = 46;
const XDP_FLAGS_DRV_MODE: u32 = 1 << 2;
const BPF_F_BEFORE: u32 = 1 << 3;
/// `r0 = 2 (XDP_PASS); exit`
const XDP_PASS: [u64; 2] = [0x0000_0002_0000_00b7, 0x0000_0000_0000_0095];
/// `r0 = -1 (TCX_NEXT); exit`
const TCX_NEXT: [u64; 2] = [0xffff_ffff_0000_00b7, 0x0000_0000_0000_0095];

/// An attached program. If a link attaches it, it is detached when this is dropped.
#[derive(Debug)]
pub struct ForeignProgram {
    program: OwnedFd,
    _link: Option<OwnedFd>,
    /// While this is open, the kernel counts how often programs run.
    _counting: OwnedFd,
}

/// The start of `union bpf_attr` for `BPF_PROG_LOAD` (linux/bpf.h).
#[repr(C)]
#[derive(Default)]
struct ProgLoad {
    prog_type: u32,
    insn_cnt: u32,
    insns: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log_buf: u64,
    kern_version: u32,
    prog_flags: u32,
    prog_name: [u8; 16],
}

/// The attributes for `LINK_CREATE`.
#[repr(C)]
struct LinkCreate {
    prog_fd: u32,
    target_ifindex: u32,
    attach_type: u32,
    flags: u32,
}

#[repr(C)]
struct ObjPin {
    pathname: u64,
    fd: u32,
    flags: u32,
}

impl ForeignProgram {
    /// Attaches a native XDP program called `name` (at most 15 characters) to an interface of `netns`.
    pub fn xdp(netns: &Netns, interface: &str, name: &str) -> Result<Self> {
        let program = load(PROG_TYPE_XDP, XDP_PASS, name)?;
        let link = link(netns, interface, &program, ATTACH_TYPE_XDP, XDP_FLAGS_DRV_MODE)?;
        Self::new(program, Some(link))
    }

    /// Attaches an XDP program by netlink, as `ip` and libxdp do. The program stays when this is dropped, as long as the interface
    /// exists. It is pinned at `pin`, in a bpffs.
    pub fn xdp_by_netlink(netns: &Netns, interface: &str, name: &str, pin: &Path) -> Result<Self> {
        let program = load(PROG_TYPE_XDP, XDP_PASS, name)?;
        let path = CString::new(pin.as_os_str().as_bytes())?;
        let fd = u32::try_from(program.as_raw_fd())?;
        bpf(BPF_OBJ_PIN, &mut ObjPin { pathname: path.as_ptr() as u64, fd, flags: 0 })
            .context("cannot pin the program")?;
        netns.ip(&format!("link set dev {interface} xdp pinned {}", pin.display()))?;
        Self::new(program, None)
    }

    /// Attaches an ingress classifier that passes all frames.
    pub fn classifier(netns: &Netns, interface: &str, name: &str) -> Result<Self> {
        let program = load(PROG_TYPE_SCHED_CLS, TCX_NEXT, name)?;
        let link = link(netns, interface, &program, ATTACH_TYPE_TCX_INGRESS, 0)?;
        Self::new(program, Some(link))
    }

    /// Like [`Self::classifier`], before all others.
    pub fn first_classifier(netns: &Netns, interface: &str, name: &str) -> Result<Self> {
        let program = load(PROG_TYPE_SCHED_CLS, TCX_NEXT, name)?;
        let link = link(netns, interface, &program, ATTACH_TYPE_TCX_INGRESS, BPF_F_BEFORE)?;
        Self::new(program, Some(link))
    }

    fn new(program: OwnedFd, link: Option<OwnedFd>) -> Result<Self> {
        Ok(Self { program, _link: link, _counting: enable_stats(Stats::RunTime)? })
    }

    pub fn id(&self) -> Result<u32> {
        Ok(fdinfo_field(&self.program, "prog_id:")?.parse()?)
    }

    pub fn runs(&self) -> Result<u64> {
        Ok(fdinfo_field(&self.program, "run_cnt:")?.parse()?)
    }
}

/// Returns the ids of the ingress classifiers on an interface of `netns`, in the order in which they run.
pub fn classifiers(netns: &Netns, interface: &str) -> Result<Vec<u32>> {
    let (_, programs) =
        netns.run(|| Ok(SchedClassifier::query_tcx(if_nametoindex(interface)?, TcAttachType::Ingress)?))?;
    Ok(programs.iter().map(aya::programs::ProgramInfo::id).collect())
}

fn load(kind: u32, instructions: [u64; 2], name: &str) -> Result<OwnedFd> {
    let mut load = ProgLoad {
        prog_type: kind,
        insn_cnt: 2,
        insns: instructions.as_ptr() as u64,
        license: c"GPL".as_ptr() as u64,
        ..ProgLoad::default()
    };
    for (to, from) in load.prog_name.iter_mut().zip(name.bytes().take(15)) {
        *to = from;
    }
    Ok(owned(bpf(BPF_PROG_LOAD, &mut load).context("cannot load the program")?))
}

fn link(netns: &Netns, interface: &str, program: &OwnedFd, kind: u32, flags: u32) -> Result<OwnedFd> {
    netns.run(|| {
        let mut create = LinkCreate {
            prog_fd: u32::try_from(program.as_raw_fd())?,
            target_ifindex: if_nametoindex(interface)?,
            attach_type: kind,
            flags,
        };
        Ok(owned(bpf(LINK_CREATE, &mut create).context("cannot attach the program")?))
    })
}

/// Runs `tc` on a host, and returns what it prints.
pub fn tc(host: &Netns, line: &str) -> Result<String> {
    let output = host.command("tc").args(line.split(' ')).output()?;
    ensure!(output.status.success(), "tc {line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
