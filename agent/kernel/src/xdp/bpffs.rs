//! Mounts bpffs, and pins and opens objects in it. Pinned maps, programs and links outlive the process.

use std::ffi::CString;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};

/// The standard mount point. Its parent is sysfs, in which no directory can be created.
const STANDARD_MOUNT_POINT: &str = "/sys/fs/bpf";

/// Commands of bpf(2) (linux/bpf.h).
const BPF_OBJ_PIN: libc::c_long = 6;
const BPF_OBJ_GET: libc::c_long = 7;

/// The fields of `union bpf_attr` that both commands use.
#[repr(C)]
struct PinAttributes {
    path: u64,
    descriptor: u32,
    flags: u32,
}

/// Makes sure that `directory` exists and is in a bpffs. Returns whether one had to be mounted.
pub fn ensure(directory: &Path) -> io::Result<bool> {
    let base = directory.ancestors().find(|path| path.exists()).unwrap_or(directory);
    let is_mounted = statfs(base).is_ok_and(|found| found.filesystem_type() == BPF_FS_MAGIC);
    if !is_mounted {
        let standard = Path::new(STANDARD_MOUNT_POINT);
        let point = if directory.starts_with(standard) && standard.is_dir() { standard } else { directory };
        if point == directory {
            create_directory(directory)?;
        }
        mount_on(point).map_err(|errno| {
            let point = point.display();
            io::Error::other(format!(
                "bpffs cannot be mounted on {point}: {errno} (it needs CAP_SYS_ADMIN, or mount it beforehand)"
            ))
        })?;
    }
    create_directory(directory)?;
    Ok(!is_mounted)
}

fn mount_on(point: &Path) -> Result<(), Errno> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("bpf"), point, Some("bpf"), flags, Some("mode=0700"))
}

/// Tries to mount a bpffs, in the mount namespace of a temporary thread, so that nothing else sees it.
pub fn try_mount(point: &Path) -> Result<(), Errno> {
    let point = point.to_owned();
    let trial = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        mount_on(&point)
    });
    trial.join().unwrap_or(Err(Errno::UnknownErrno))
}

/// Returns whether this process has a private mount namespace. A bpffs mounted there, and with it the gate,
/// disappears when the process exits.
pub fn mounts_are_private() -> bool {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt"));
    matches!((namespace("self"), namespace("1")), (Ok(own), Ok(first)) if own != first)
}

fn create_directory(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Opens what is pinned at `path`.
pub fn open(path: &Path) -> io::Result<OwnedFd> {
    let descriptor = call(BPF_OBJ_GET, path, 0)?;
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Pins a map, program or link. If that fails it stays as it was, while aya's `FdLink::pin` closes the link.
pub fn pin(object: &OwnedFd, path: &Path) -> io::Result<()> {
    call(BPF_OBJ_PIN, path, object.as_raw_fd()).map(drop)
}

fn call(command: libc::c_long, path: &Path, descriptor: RawFd) -> io::Result<RawFd> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let descriptor = u32::try_from(descriptor).map_err(io::Error::other)?;
    let attributes = PinAttributes { path: path.as_ptr() as u64, descriptor, flags: 0 };
    let size = size_of::<PinAttributes>();
    // SAFETY: the kernel reads `size` bytes of `attributes` and the path that they point to. Both outlive the
    // call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, &raw const attributes, size) };
    RawFd::try_from(Errno::result(result)?).map_err(io::Error::other)
}
