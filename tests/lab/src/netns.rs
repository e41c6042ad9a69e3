//! Anonymous network namespaces, each held by a file descriptor, so that it ends with this process.
//!
//! Child processes enter one with setns between fork and exec, and die with the thread that started them.
//! `ip netns exec` would hide the bpffs mount.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;

/// A network namespace. Its name is only for messages.
#[derive(Debug)]
pub struct Netns {
    name: String,
    fd: OwnedFd,
}

impl Netns {
    /// Creates a namespace with its loopback interface up.
    pub fn new(name: &str) -> Result<Self> {
        let created = thread::scope(|scope| {
            let creator = scope.spawn(|| -> Result<OwnedFd> {
                unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
                Ok(Self::current()?.fd)
            });
            creator.join()
        });
        let fd = created.map_err(|_| anyhow!("the thread that makes namespaces panicked"))??;
        let netns = Self { name: name.to_owned(), fd };
        netns.ip("link set lo up")?;
        Ok(netns)
    }

    /// Returns the namespace of the calling thread.
    pub fn current() -> Result<Self> {
        let file = File::open("/proc/thread-self/ns/net").context("cannot open the namespace")?;
        Ok(Self { name: "here".to_owned(), fd: file.into() })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a path that other processes can open, for `ip link ... netns PATH`.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.fd.as_raw_fd()))
    }

    /// Runs `work` on a thread inside the namespace. Sockets created there stay in the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let done = thread::scope(|scope| {
            let worker = scope.spawn(|| {
                setns(&self.fd, CloneFlags::CLONE_NEWNET).context("cannot enter the namespace")?;
                work()
            });
            worker.join()
        });
        done.map_err(|_| anyhow!("work inside namespace {} panicked", self.name))?
    }

    /// Returns a command that runs inside the namespace, and is killed when the calling thread exits.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        let fd = self.fd.as_raw_fd();
        let enter = move || {
            // SAFETY: the child has its own copy of the descriptor, which is open as long as `self` outlives
            // the fork.
            let fd = unsafe { BorrowedFd::borrow_raw(fd) };
            setns(fd, CloneFlags::CLONE_NEWNET)?;
            set_pdeathsig(Signal::SIGKILL)?;
            Ok(())
        };
        // SAFETY: only system calls between fork and exec.
        unsafe { command.pre_exec(enter) };
        command
    }

    /// Runs lines of iproute2 inside the namespace, without the leading `ip`.
    pub fn ip(&self, lines: &str) -> Result<()> {
        let mut child = self
            .command("ip")
            .args(["-batch", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot run ip (package iproute2)")?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(lines.as_bytes()).context("cannot write to ip")?;
        }
        let output = child.wait_with_output().context("cannot wait for ip")?;
        if !output.status.success() {
            bail!("ip in {}: {}", self.name, String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    }

    pub fn ip_output(&self, args: &[&str]) -> Result<String> {
        let output = self.command("ip").args(args).output().context("cannot run ip")?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "ip {} in {}: {}", args.join(" "), self.name, error.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs commands of nft inside the namespace.
    pub fn nft(&self, commands: &str) -> Result<()> {
        let nft = self.command("nft").arg(commands).output().context("cannot run nft (package nftables)")?;
        let error = String::from_utf8_lossy(&nft.stderr);
        ensure!(nft.status.success(), "nft in {}: {}", self.name, error.trim());
        Ok(())
    }

    /// Writes a value under `/proc/sys/net`, such as `ipv6/conf/all/accept_dad`.
    pub fn sysctl(&self, key: &str, value: &str) -> Result<()> {
        // /proc/sys/net shows the namespace of the thread that opens it.
        self.run(|| {
            std::fs::write(format!("/proc/sys/net/{key}"), value)
                .with_context(|| format!("cannot set net/{key}"))
        })
    }

    pub fn has_address(&self, address: std::net::IpAddr) -> Result<bool> {
        let listed = self.ip_output(&["-o", "addr", "show"])?;
        let wanted = format!(" {address}/");
        Ok(listed.lines().any(|line| line.contains(&wanted)))
    }
}
