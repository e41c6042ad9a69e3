//! Mounts a separate ext4 file system on a directory of a lab machine, so that its disk can hang, fill up,
//! and lose unsynced writes.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use anyhow::{Context as _, Result};
use nix::errno::Errno;

use super::systemd::Systemd;

/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: neither the journal nor the data are written.
const NO_LOG_FLUSH: u32 = 2;

/// The ioctls `FIFREEZE`, `FITHAW` and `EXT4_IOC_SHUTDOWN`.
mod ioctl {
    #![allow(unreachable_pub, reason = "the macros make public functions")]
    nix::ioctl_readwrite!(freeze, b'X', 119, libc::c_int);
    nix::ioctl_readwrite!(thaw, b'X', 120, libc::c_int);
    nix::ioctl_read!(shut_down, b'X', 125, u32);
}

#[derive(Debug)]
pub struct Volume {
    pub directory: &'static str,
    image: String,
    /// Keeps the file system mounted after the machine is killed. Unmounting would flush everything.
    root: Option<File>,
    /// Whether the snapshot replaces the image at the next mount.
    is_reverted: bool,
}

impl Volume {
    /// Creates the file system from the current contents of `directory`, and mounts it.
    pub fn create(machine: &Systemd, directory: &'static str, megabytes: u32) -> Result<Self> {
        let image = format!("/srv/{}.img", directory.replace('/', "-"));
        let make = "mkdir -p $1 /srv; truncate -s $2M $0; mkfs.ext4 -q -m 0 -E root_owner=$(stat -c %u:%g $1) -d $1 $0";
        machine.exec(&["sh", "-ec", make, &image, directory, &megabytes.to_string()])?;
        let mut volume = Self { directory, image, root: None, is_reverted: false };
        volume.mount(machine)?;
        machine.exec(&["sh", "-ec", "rmdir $0/lost+found; sync -f $0", directory])?;
        Ok(volume)
    }

    pub fn mount(&mut self, machine: &Systemd) -> Result<()> {
        if std::mem::take(&mut self.is_reverted) {
            machine.exec(&["mv", &self.snapshot_path(), &self.image])?;
        }
        machine.exec(&["mount", "-o", "loop", &self.image, self.directory])?;
        self.root = Some(File::open(machine.path(self.directory))?);
        Ok(())
    }

    /// Freezes the file system, as a snapshot does, so that every write hangs, or thaws it. Idempotent.
    pub fn freeze(&self, is_frozen: bool) -> Result<()> {
        let Some(root) = &self.root else { return Ok(()) };
        let call = if is_frozen { ioctl::freeze } else { ioctl::thaw };
        // SAFETY: the descriptor is open, and both ioctls ignore their argument.
        match unsafe { call(root.as_raw_fd(), &mut 0) } {
            Ok(_) | Err(Errno::EBUSY | Errno::EINVAL) => Ok(()),
            Err(error) => Err(error).context("cannot freeze or thaw a volume"),
        }
    }

    /// Takes a snapshot for [`Volume::revert`]. Writes hang meanwhile.
    pub fn snapshot(&self, machine: &Systemd) -> Result<()> {
        self.freeze(true)?;
        let copied = machine.exec(&["cp", "--sparse=always", &self.image, &self.snapshot_path()]);
        self.freeze(false)?;
        copied.map(drop)
    }

    /// Makes the next mount find the contents of the snapshot, which it uses up.
    pub const fn revert(&mut self) {
        self.is_reverted = true;
    }

    fn snapshot_path(&self) -> String {
        format!("{}.snapshot", self.image)
    }

    /// Discards all that has not been synced. The volume must be mounted again.
    pub fn lose_power(&mut self) -> Result<()> {
        let Some(root) = &self.root else { return Ok(()) };
        let mut flags = NO_LOG_FLUSH;
        // SAFETY: the descriptor is open, and the ioctl reads one `u32`.
        unsafe { ioctl::shut_down(root.as_raw_fd(), &raw mut flags) }.context("cannot shut a volume down")?;
        self.freeze(false)?;
        self.root = None;
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Processes that wait for a frozen file system cannot be killed.
        let _ = self.freeze(false);
    }
}
