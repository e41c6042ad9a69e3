//! Tracks and kills processes through cgroup v2. Each service has its own cgroup, which also holds the
//! processes that have left their parent. Without cgroup2, a [`Cgroup`] holds nothing and appears empty.
//!
//! Modifications are asynchronous: a worker thread applies them, and [`flush`] waits for it.

mod worker;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::iter::Sum;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::select_all;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use rustix::io::Errno;
use rustix::process::{PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::timeout;
use tracing::warn;

use crate::mounts::mounts;
use crate::procfs::Status;

pub use worker::flush;

/// Maximum number of passes that kill processes one by one, on kernels without `cgroup.kill` (before Linux
/// 5.14).
const KILL_PASSES_MAX: usize = 100;
/// Interval at which a waiter rechecks whether a cgroup is empty. The kernel delays a notification that
/// closely follows another, and drops it if the cgroup is removed meanwhile.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The directory of the cgroup; `None` where there is no cgroup2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroup(Option<PathBuf>);

/// Cumulative resource usage of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub cpu_time: Duration,
    /// Bytes read from disks and written to them.
    pub disk: u64,
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, usage| Self {
            cpu_time: sum.cpu_time + usage.cpu_time,
            disk: sum.disk + usage.disk,
        })
    }
}

impl Cgroup {
    pub const NONE: Self = Self(None);

    /// Returns the cgroup of this process.
    pub fn current() -> io::Result<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let path = groups.lines().find_map(|line| line.strip_prefix("0::"));
        Self::from_name(path.ok_or_else(no_cgroup2)?)
    }

    /// Returns the cgroup with this name, in the form that `/proc` and systemd use:
    /// `/system.slice/nginx.service`.
    pub fn from_name(name: &str) -> io::Result<Self> {
        let mount =
            mounts("self")?.into_iter().find(|mount| mount.fstype == "cgroup2").ok_or_else(no_cgroup2)?;
        Ok(Self::from_directory(mount.directory.join(name.trim_start_matches('/'))))
    }

    pub const fn from_directory(directory: PathBuf) -> Self {
        Self(Some(directory))
    }

    pub fn directory(&self) -> Option<&Path> {
        self.0.as_deref()
    }

    /// Returns the child cgroup with this name. It is created when a program starts in it.
    pub fn child(&self, name: &str) -> Self {
        Self(self.0.as_ref().map(|directory| directory.join(escape(name))))
    }

    /// Returns whether this is the [`Self::child`] with that name.
    pub fn is_named(&self, name: &str) -> bool {
        self.directory().is_some_and(|directory| directory.ends_with(escape(name)))
    }

    pub fn exists(&self) -> bool {
        self.directory().is_some_and(Path::exists)
    }

    /// Creates the cgroup now, unless it exists.
    pub fn create(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), fs::create_dir_all)
    }

    /// Returns the names of the direct children.
    pub fn child_names(&self) -> io::Result<Vec<String>> {
        let Some(directory) = &self.0 else { return Ok(Vec::new()) };
        let names = child_directories(directory)?.into_iter();
        Ok(names.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect())
    }

    /// Makes `command` join this cgroup before exec, so that none of its processes is ever outside it. Also
    /// unblocks all signals in the child. Do not spawn the command before [`flush`] has returned.
    pub fn attach(&self, command: &mut Command) {
        let procs_file = Arc::new(OnceLock::new());
        let opened = Arc::clone(&procs_file);
        let group = self.clone();
        worker::enqueue(move || drop(opened.set(group.open_procs_file())));
        let join = move || {
            SigSet::empty().thread_set_mask()?;
            match procs_file.get() {
                Some(Some(processes)) => (&*processes).write_all(b"0"),
                Some(None) => Ok(()),
                None => Err(io::ErrorKind::NotConnected.into()),
            }
        };
        // SAFETY: the hook runs in the child between fork and exec. It makes two system calls, and allocates nothing.
        unsafe { command.pre_exec(join) };
    }

    /// Opens `cgroup.procs` for writing. A failure is only logged: running a service without a cgroup is
    /// better than not running it.
    fn open_procs_file(&self) -> Option<File> {
        let directory = self.0.as_ref()?;
        let opened =
            self.create().and_then(|()| File::options().write(true).open(directory.join("cgroup.procs")));
        if let Err(error) = &opened {
            warn!(
                "a program runs without its cgroup {}, so some of its processes may be missed: {error}",
                directory.display()
            );
        }
        opened.ok()
    }

    /// Returns whether this cgroup or a descendant contains a process.
    pub fn is_populated(&self) -> io::Result<bool> {
        let Some(directory) = &self.0 else { return Ok(false) };
        Ok(read(&directory.join("cgroup.events"))?.lines().any(|line| line == "populated 1"))
    }

    /// Waits until this cgroup and its descendants contain no process.
    pub async fn wait_empty(&self) -> io::Result<()> {
        let Some(directory) = &self.0 else { return Ok(()) };
        if !self.is_populated()? {
            return Ok(());
        }
        let Some(events) = default_if_removed(File::open(directory.join("cgroup.events")).map(Some))? else {
            return Ok(());
        };
        let events = watch(events, Interest::PRIORITY)?;
        while self.is_populated()? {
            if let Ok(readiness) = timeout(RECHECK_INTERVAL, events.ready(Interest::PRIORITY)).await {
                readiness?.clear_ready();
            }
        }
        Ok(())
    }

    /// Returns the CPU time used by its processes, including those that have exited.
    pub fn cpu_time(&self) -> io::Result<Duration> {
        let directory = self.0.as_ref().ok_or_else(no_cgroup2)?;
        let text = fs::read_to_string(directory.join("cpu.stat"))?;
        let used = text.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
        used.map(Duration::from_micros).ok_or_else(|| io::Error::other("cpu.stat has no usage_usec"))
    }

    /// Returns whether this cgroup or a descendant is frozen, for example by `docker pause`.
    pub fn is_frozen(&self) -> io::Result<bool> {
        for group in self.tree()? {
            if read(&group.join("cgroup.events"))?.lines().any(|line| line == "frozen 1") {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sends SIGTERM and then SIGCONT to every process in this subtree, as systemd does: a stopped process
    /// could not handle SIGTERM.
    pub fn terminate(&self) -> io::Result<()> {
        self.signal(Signal::SIGTERM)?;
        self.resume()
    }

    /// Sends SIGCONT to every process in this subtree.
    pub fn resume(&self) -> io::Result<()> {
        self.signal(Signal::SIGCONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        for process in self.processes()? {
            // The process may have exited already.
            let _ = kill(process, signal);
        }
        Ok(())
    }

    /// Sends SIGKILL to every process in this subtree, asynchronously.
    pub fn kill(&self) {
        let group = self.clone();
        worker::enqueue(move || {
            if let Err(error) = group.kill_now() {
                warn!("cannot kill the processes of {}: {error}", group.name());
            }
        });
    }

    fn name(&self) -> std::path::Display<'_> {
        self.0.as_deref().unwrap_or(Path::new("")).display()
    }

    fn kill_now(&self) -> io::Result<()> {
        let Some(directory) = &self.0 else { return Ok(()) };
        if !self.is_populated()? {
            return Ok(());
        }
        // Open without `O_CREAT`, which the kernel would refuse with EACCES.
        let file = File::options().write(true).open(directory.join("cgroup.kill"));
        match file.and_then(|mut file| file.write_all(b"1")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.kill_one_by_one(directory),
            result => result,
        }
    }

    /// Freezes the cgroup during each pass, so that no process escapes the signal by forking.
    fn kill_one_by_one(&self, directory: &Path) -> io::Result<()> {
        for _ in 0..KILL_PASSES_MAX {
            fs::write(directory.join("cgroup.freeze"), "1")?;
            let processes = self.processes()?;
            for process in &processes {
                // The process may have exited already.
                let _ = kill(*process, Signal::SIGKILL);
            }
            fs::write(directory.join("cgroup.freeze"), "0")?;
            if processes.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the processes in this subtree.
    pub fn processes(&self) -> io::Result<Vec<Pid>> {
        let mut found = Vec::new();
        for group in self.tree()? {
            let text = read(&group.join("cgroup.procs"))?;
            found.extend(text.lines().filter_map(|line| line.parse().ok().map(Pid::from_raw)));
        }
        Ok(found)
    }

    /// Returns the directories of this cgroup and its descendants.
    fn tree(&self) -> io::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        let mut groups: Vec<PathBuf> = self.0.iter().cloned().collect();
        while let Some(group) = groups.pop() {
            groups.extend(child_directories(&group)?);
            found.push(group);
        }
        Ok(found)
    }

    /// Waits until a daemon in this cgroup exits. A daemon is a process whose parent is outside the cgroup.
    /// Never returns if there is none.
    pub async fn wait_for_daemon_exit(&self) -> io::Result<()> {
        let all = self.processes()?;
        let is_daemon = |process: &&Pid| !parent(**process).is_some_and(|parent| all.contains(&parent));
        let mut pidfds = Vec::new();
        for process in all.iter().filter(is_daemon) {
            let Some(pidfd) = open_pidfd(*process)? else { return Ok(()) };
            pidfds.push(pidfd);
        }
        if pidfds.is_empty() {
            return std::future::pending().await;
        }
        select_all(pidfds.iter().map(|pidfd| Box::pin(pidfd.readable()))).await.0.map(drop)
    }

    /// Returns the resource usage of its processes. Without per-cgroup I/O accounting, `disk` omits processes
    /// that have exited.
    pub fn usage(&self) -> io::Result<Usage> {
        let Some(directory) = &self.0 else { return Ok(Usage::default()) };
        let cpu_micros = sum_values(&fs::read_to_string(directory.join("cpu.stat"))?, &["usage_usec "]);
        let disk = match fs::read_to_string(directory.join("io.stat")) {
            Ok(text) => sum_values(&text.replace(' ', "\n"), &["rbytes=", "wbytes="]),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // A process that has exited meanwhile counts as zero.
                let read_io = |pid: &Pid| fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
                let keys = ["read_bytes: ", "write_bytes: "];
                self.processes()?.iter().map(|process| sum_values(&read_io(process), &keys)).sum()
            }
            Err(error) => return Err(error),
        };
        Ok(Usage { cpu_time: Duration::from_micros(cpu_micros), disk })
    }

    /// Removes this subtree asynchronously. That fails while it contains a process, which may be blocked on a
    /// failed disk.
    pub fn remove(&self) {
        let group = self.clone();
        worker::enqueue(move || {
            if let Err(error) = group.remove_now() {
                warn!("cannot remove the cgroup {}: {error}", group.name());
            }
        });
    }

    fn remove_now(&self) -> io::Result<()> {
        let Some(directory) = &self.0 else { return Ok(()) };
        for group in child_directories(directory)? {
            Self(Some(group)).remove_now()?;
        }
        default_if_removed(fs::remove_dir(directory))
    }
}

fn escape(name: &str) -> String {
    name.replace('/', "%2f")
}

/// Waits until a process has exited.
pub async fn wait_for_exit(process: Pid) -> io::Result<()> {
    match open_pidfd(process)? {
        Some(pidfd) => pidfd.readable().await.map(drop),
        None => Ok(()),
    }
}

/// Opens a pidfd, which becomes readable when the process exits. Returns `None` if it has exited already.
fn open_pidfd(process: Pid) -> io::Result<Option<AsyncFd<File>>> {
    let id = rustix::process::Pid::from_raw(process.as_raw()).ok_or(io::ErrorKind::InvalidInput)?;
    match pidfd_open(id, PidfdFlags::NONBLOCK) {
        Ok(pidfd) => watch(File::from(pidfd), Interest::READABLE).map(Some),
        Err(Errno::SRCH) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns the directories of a cgroup's direct children.
fn child_directories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = default_if_removed(fs::read_dir(directory).map(Some))? else { return Ok(Vec::new()) };
    let groups = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(groups.map(|group| group.path()).collect())
}

/// Reads a cgroup file. A removed cgroup reads as empty.
fn read(path: &Path) -> io::Result<String> {
    default_if_removed(fs::read_to_string(path))
}

/// Treats a removed cgroup as empty: the kernel only allows empty cgroups to be removed.
fn default_if_removed<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if is_removed(&error) => Ok(T::default()),
        result => result,
    }
}

fn is_removed(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(Errno::NODEV.raw_os_error())
}

fn no_cgroup2() -> io::Error {
    io::Error::other("there is no cgroup2: mount it at /sys/fs/cgroup")
}

/// Sums the values of the lines that start with one of `keys`.
fn sum_values(text: &str, keys: &[&str]) -> u64 {
    let number = |line: &str| keys.iter().find_map(|key| line.strip_prefix(key)?.parse::<u64>().ok());
    text.lines().filter_map(number).sum()
}

fn parent(process: Pid) -> Option<Pid> {
    Status::read(process)?.field("PPid")?.parse().ok().map(Pid::from_raw)
}

fn watch(file: File, interest: Interest) -> io::Result<AsyncFd<File>> {
    // SAFETY: the file keeps its descriptor as long as it lives, and it lives in the `AsyncFd`.
    let watched = unsafe { AsyncFd::register_with_interest(file, interest) };
    Ok(watched?)
}
