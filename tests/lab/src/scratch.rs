//! Provides private scratch directories for configurations, sockets and pinned maps.
//!
//! They are on tmpfs and bpffs in a mount namespace of the calling thread. So no other thread sees them, and
//! nothing is left on disk even if the process is killed. The directories of one thread share the tmpfs, but
//! each has its own bpffs.

use std::cell::Cell;
use std::fs;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use super::{cgroups, logs};

/// This directory exists on every system, and the lab's programs need nothing that the mount hides.
const MOUNT_POINT: &str = "/run";

thread_local! {
    /// Number of scratch directories that this thread has now.
    static ACTIVE: Cell<usize> = const { Cell::new(0) };
}

/// Number of scratch directories that this process has created.
static CREATED: AtomicUsize = AtomicUsize::new(0);

/// A scratch directory. Only the thread that created it, and the processes that this thread starts, can see
/// it.
#[derive(Debug)]
pub struct Scratch {
    root: PathBuf,
    bpffs: Option<PathBuf>,
    /// Mounts belong to the thread, so the value must stay on it.
    thread: PhantomData<*const ()>,
}

impl Scratch {
    /// Creates a scratch directory. The first one moves the calling thread into its own mount namespace.
    pub fn new() -> Result<Self> {
        if ACTIVE.get() == 0 {
            mount_tmpfs()?;
        }
        // Executors name their cgroups by the path of their socket, and all tests see the same cgroups.
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let root = Path::new(MOUNT_POINT).join(format!("xbeat-lab-{}-{number}", std::process::id()));
        // A killed test leaves its executors behind, and this process may have its PID.
        cgroups::kill_executors(&root);
        fs::create_dir(&root).context("cannot create the scratch directory")?;
        let bpffs = root.join("bpf");
        fs::create_dir(&bpffs).context("cannot create the bpffs directory")?;
        // A user namespace may not mount bpffs. The agents then receive heartbeats on a socket.
        let mounted = mount(Some("bpf"), &bpffs, Some("bpf"), MsFlags::empty(), None::<&str>);
        ACTIVE.set(ACTIVE.get() + 1);
        Ok(Self { root, bpffs: mounted.ok().map(|()| bpffs), thread: PhantomData })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directory's bpffs, if one could be mounted.
    pub fn bpffs(&self) -> Option<&Path> {
        self.bpffs.as_deref()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        cgroups::kill_executors(&self.root);
        logs::save(&self.root);
        // Anything that cannot be unmounted now ends with the thread.
        if let Some(bpffs) = &self.bpffs {
            let _ = umount2(bpffs, MntFlags::MNT_DETACH);
        }
        let _ = fs::remove_dir_all(&self.root);
        ACTIVE.set(ACTIVE.get().saturating_sub(1));
        if ACTIVE.get() == 0 {
            let _ = umount2(MOUNT_POINT, MntFlags::MNT_DETACH);
        }
    }
}

fn mount_tmpfs() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)
        .context("cannot create a mount namespace (in a container: start it with --privileged)")?;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).context("cannot make mounts private")?;
    mount(Some("tmpfs"), MOUNT_POINT, Some("tmpfs"), MsFlags::empty(), Some("mode=0755"))
        .with_context(|| format!("cannot mount a tmpfs on {MOUNT_POINT}"))
}
