//! Helpers for tests that run programs.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use agent_kernel::cgroup::{Cgroup, flush};
use nix::sched::{CloneFlags, unshare};

/// A timeout that no test reaches, even on a busy machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Overlays `/usr` with the files of an image. The mounts last until the process exits.
const MOUNT: &str = "\
mount --make-rprivate /
mount -t tmpfs tmpfs /mnt
mkdir /mnt/image
mount -o loop,ro \"$0\" /mnt/image
mount -t overlay overlay -o lowerdir=/mnt/image/layer/usr:/usr /usr";

/// Mounts a PostgreSQL installation at Debian's path for version 17.
const MOUNT_17: &str = "\
mount --make-rprivate /
mount -t tmpfs tmpfs /mnt
mkdir -p /mnt/postgresql/17
mount -t overlay overlay -o lowerdir=/mnt:/usr/lib /usr/lib
mount --bind \"$0\" /usr/lib/postgresql/17";

/// Mounts the database servers from the image that `cargo xtask setup databases` builds, since the machine
/// has none. Needs root.
pub(crate) fn mount_database_servers() {
    if let Some(image) = built("databases.img") {
        mount(MOUNT, &image);
    }
}

/// Makes PostgreSQL 17 the newest version that this test finds. Returns false, and reports a skip, if that is not possible.
pub(crate) fn mount_postgresql_17() -> bool {
    let is_mounted = built("tools/postgresql-17").is_some_and(|prefix| mount(MOUNT_17, &prefix));
    if !is_mounted {
        test_support::skip("PostgreSQL 17 needs root, and `cargo xtask setup postgresql17`");
    }
    is_mounted
}

/// Mounts a tmpfs for the calling thread. Returns false, and reports a skip, if that is not permitted.
pub(crate) fn mount_tmpfs(directory: &Path) -> bool {
    let is_mounted = mount("mount --make-rprivate /; mount -t tmpfs -o strictatime tmpfs \"$0\"", directory);
    if !is_mounted {
        test_support::skip("mounting needs root");
    }
    is_mounted
}

/// Runs `work`, and fails if it has allocated more than `bytes` at any time.
pub(crate) fn with_memory_limit<T>(bytes: u64, work: impl FnOnce() -> T) -> T {
    let mut result = None;
    let peak = allocation_counter::measure(|| result = Some(work())).bytes_max;
    assert!(peak <= bytes, "{peak} bytes were allocated, more than {bytes}");
    result.unwrap()
}

/// Finds a path in cargo's target directory.
fn built(name: &str) -> Option<PathBuf> {
    let program = std::env::current_exe().unwrap();
    program.ancestors().map(|directory| directory.join(name)).find(|path| path.exists())
}

/// Runs a script in a new mount namespace of the calling thread. Returns false if that is not permitted.
fn mount(script: &str, source: &Path) -> bool {
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        return false;
    }
    let mounted = Command::new("sh").args(["-ec", script]).arg(source).status().unwrap();
    assert!(mounted.success(), "{} cannot be mounted", source.display());
    true
}

/// Polls until the condition holds, and panics after [`TEST_TIMEOUT`].
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.unwrap();
}

/// Returns the lines of a file that may not exist yet.
pub(crate) fn lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// A temporary cgroup, which only root can create. Dropping it kills its processes and removes it.
pub(crate) struct TestCgroup(pub(crate) Cgroup);

impl TestCgroup {
    pub(crate) fn new(name: &str) -> Option<Self> {
        let created = Cgroup::current().and_then(|current| {
            let cgroup = current.child(&format!("xbeat-{name}-{}", std::process::id()));
            cgroup.create().map(|()| cgroup)
        });
        match created {
            Ok(cgroup) => Some(Self(cgroup)),
            Err(error) => {
                test_support::skip(format_args!("cannot create a cgroup: {error}"));
                None
            }
        }
    }
}

impl Drop for TestCgroup {
    fn drop(&mut self) {
        // Work that the test did not wait for may start another process meanwhile.
        while self.0.is_populated().unwrap() {
            self.0.kill();
            flush();
        }
        self.0.remove();
        flush();
    }
}
