//! Boots a lab machine: a real systemd that runs as PID 1 in its own namespaces.
//!
//! It has a copy-on-write overlay of the host's files, and a bpffs. Its network is either an interface `eth0`
//! with 10.0.0.1/24, or the namespace of a lab host. It ends with this process.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use nix::unistd::Pid;
use serde_json::Value;

use super::artifacts::find_artifact;
use super::netns::Netns;
use super::scratch::Scratch;
use super::{cgroups, clock, control};

const BOOT: &str = include_str!("systemd.sh");
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The default control socket.
const SOCKET: &str = "/run/xbeat/xbeat.sock";
/// These units would change the kernel, which all machines share.
const MASKED_UNITS: &str = "sysctl udevd udev-trigger modules-load random-seed remount-fs timesyncd binfmt";
/// These generators have nothing to do here, and would run at each boot and each `daemon-reload`.
const MASKED_GENERATORS: &str =
    "cryptsetup debug getty gpt-auto hibernate-resume integritysetup rc-local run system-update veritysetup";
/// From the kernel's `major.h` and `miscdevice.h`.
const MISC_MAJOR: u64 = 10;
const LOOP_MAJOR: u64 = 7;
const LOOP_CTRL_MINOR: u64 = 237;
/// Number of loop devices, which all machines of all tests share.
const LOOP_DEVICES: u64 = 256;
/// Number of machines that this process has booted.
static BOOTED: AtomicUsize = AtomicUsize::new(0);

pub struct Systemd {
    unshare: Child,
    init_pid: i32,
    cgroup: PathBuf,
    _disk: Disk,
}

/// A machine's writable layer. It survives a power loss.
#[derive(Clone, Debug)]
pub struct Disk(Rc<Scratch>);

impl Disk {
    pub fn new() -> Result<Self> {
        Ok(Self(Rc::new(Scratch::new()?)))
    }
}

impl Systemd {
    /// Boots a machine.
    pub fn boot() -> Result<Self> {
        Self::boot_over("".as_ref(), None, Disk::new()?)
    }

    /// Boots a machine on a lab host, whose name it gets.
    pub fn boot_bare_on(host: &Netns) -> Result<Self> {
        Self::boot_over("".as_ref(), Some(host), Disk::new()?)
    }

    /// Boots a machine with nginx, databases and OCF agents, from the image that `cargo xtask setup services`
    /// builds.
    pub fn boot_with_services() -> Result<Self> {
        Self::boot_over(&image("services")?, None, Disk::new()?)
    }

    /// Like [`Systemd::boot_with_services`], on a lab host, whose name the machine gets.
    pub fn boot_with_services_on(host: &Netns) -> Result<Self> {
        Self::boot_over(&image("services")?, Some(host), Disk::new()?)
    }

    /// Boots a machine with Pacemaker and keepalived on a lab host, whose name it gets.
    pub fn boot_with_pacemaker(host: &Netns) -> Result<Self> {
        Self::boot_over(&image("pacemaker")?, Some(host), Disk::new()?)
    }

    /// Boots a machine from a disk on a lab host, whose name it gets. `layer` names an optional image from
    /// `cargo xtask setup`, such as `services`.
    pub fn boot_from(disk: &Disk, layer: Option<&str>, host: &Netns) -> Result<Self> {
        let layer = layer.map(image).transpose()?.unwrap_or_default();
        Self::boot_over(&layer, Some(host), disk.clone())
    }

    fn boot_over(layer: &Path, host: Option<&Netns>, disk: Disk) -> Result<Self> {
        let directory = disk.0.root().join("systemd");
        if !directory.exists() {
            prepare(&directory).context("cannot prepare the machine's files")?;
        }
        let number = BOOTED.fetch_add(1, Ordering::Relaxed);
        let cgroup = cgroups::cgroup2()?.join(format!("xbeat-test-{}-{number}", std::process::id()));
        // A killed test leaves its cgroups behind, and this process may have its PID.
        cgroups::remove(&cgroup);
        fs::create_dir(&cgroup).with_context(|| format!("cannot create {}", cgroup.display()))?;
        // The shell joins the cgroup before it becomes `unshare`, so that the new cgroup namespace begins at that cgroup.
        let network = if host.is_some() { "" } else { "--net" };
        let enter =
            "echo $$ >\"$CGROUP/cgroup.procs\"; exec unshare $NETWORK -mpuiCf --kill-child sh -ec \"$BOOT\"";
        let here = Netns::current()?;
        // The machine ends with this thread, even if the thread panics.
        let unshare = host
            .unwrap_or(&here)
            .command("sh")
            .args(["-ec", enter])
            .env("NETWORK", network)
            .env("HOST", host.map_or("", Netns::name))
            .env("BOOT", BOOT)
            .env("SCRATCH", &directory)
            .env("LAYER", layer)
            .env("CGROUP", &cgroup)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("cannot run sh")?;
        let mut systemd = Self { unshare, init_pid: 0, cgroup, _disk: disk };
        systemd.init_pid = clock::wait_for("systemd", clock::TIMEOUT, || systemd.find_init())?;
        clock::wait_for("systemd to be up", clock::TIMEOUT, || {
            let state = systemd.run(&["systemctl", "is-system-running", "--wait"])?;
            let state = String::from_utf8_lossy(&state.stdout).into_owned();
            Ok(matches!(state.trim(), "running" | "degraded").then_some(()))
        })?;
        Ok(systemd)
    }

    /// Returns the PID of the child of `unshare`, once that has become systemd.
    fn find_init(&mut self) -> Result<Option<i32>> {
        if let Some(status) = self.unshare.try_wait()? {
            bail!("systemd could not be booted: {status}");
        }
        let id = self.unshare.id();
        let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
        let Some(pid) = children.split_whitespace().next().and_then(|child| child.parse().ok()) else {
            return Ok(None);
        };
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        Ok((name.trim() == "systemd").then_some(pid))
    }

    /// Returns the machine's PID 1, as seen from this process. When it dies, the kernel kills all other
    /// processes of the machine.
    pub fn init_pid(&self) -> i32 {
        self.init_pid
    }

    /// Returns whether PID 1 has exited, as it does for a reboot too.
    pub fn has_shut_down(&self) -> bool {
        !Path::new(&format!("/proc/{}", self.init_pid)).exists()
    }

    pub fn socket(&self) -> PathBuf {
        self.path(SOCKET)
    }

    /// Returns the path at which this process sees a file of the machine.
    pub fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.init_pid))
    }

    /// Returns what `xbeat status --json` would print, or null while no agent answers.
    pub fn status(&self) -> Value {
        control::status(&self.socket()).unwrap_or_default()
    }

    /// Copies a file from the host into the machine, with its mode.
    pub fn copy(&self, source: &Path, path: &str) -> Result<()> {
        let copy = self.new_file(path)?;
        fs::copy(source, copy).with_context(|| format!("cannot copy {}", source.display()))?;
        Ok(())
    }

    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        fs::write(self.new_file(path)?, text).with_context(|| format!("cannot write {path}"))
    }

    fn new_file(&self, path: &str) -> Result<PathBuf> {
        let file = self.path(path);
        fs::create_dir_all(file.parent().context("a file has a directory")?)?;
        Ok(file)
    }

    /// Sends a signal to all processes of a unit. Returns the time.
    pub fn signal(&self, unit: &str, signal: Signal) -> Result<u64> {
        let processes = self.cgroup.join(format!("system.slice/{unit}.service/cgroup.procs"));
        let processes = fs::read_to_string(processes).with_context(|| format!("{unit} does not run"))?;
        let at_ns = clock::now_ns();
        for process in processes.lines() {
            // A worker may have ended with its master.
            let _ = kill(Pid::from_raw(process.parse()?), signal);
        }
        Ok(at_ns)
    }

    /// Freezes or thaws all processes of the machine, as a hypervisor does. The kernel keeps running.
    pub fn freeze(&self, is_frozen: bool) -> Result<u64> {
        let at_ns = clock::now_ns();
        fs::write(self.cgroup.join("cgroup.freeze"), if is_frozen { "1" } else { "0" })
            .context("cannot freeze the machine")?;
        Ok(at_ns)
    }

    /// Moves the calling thread into the machine's network.
    pub fn enter_network(&self) -> Result<()> {
        let network = fs::File::open(format!("/proc/{}/ns/net", self.init_pid))?;
        setns(network, CloneFlags::CLONE_NEWNET).context("cannot enter the network of systemd")
    }

    pub fn run(&self, command: &[&str]) -> Result<Output> {
        self.command(command).stdin(Stdio::null()).output().context("cannot run nsenter")
    }

    /// Returns a command that runs in the machine.
    pub fn command(&self, command: &[&str]) -> Command {
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["-t", &self.init_pid.to_string(), "-m", "-n", "-p", "-u", "-i", "-C", "-r", "-w"]);
        nsenter.args(command);
        nsenter
    }

    /// Runs a command that must succeed. Returns its trimmed standard output.
    pub fn exec(&self, command: &[&str]) -> Result<String> {
        let output = self.run(command)?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            bail!("{}: {}: {text} {error}", command.join(" "), output.status);
        }
        Ok(text)
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        // `--kill-child` kills PID 1, and the kernel then kills everything in its namespace.
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
        let _ = clock::wait_for("the end of systemd", EXIT_TIMEOUT, || {
            cgroups::remove(&self.cgroup);
            Ok((!self.cgroup.exists()).then_some(()))
        });
    }
}

/// Creates a machine's device nodes and unit masks. The boot script would need a process for each.
fn prepare(directory: &Path) -> Result<()> {
    let [dev, units, generators] =
        ["dev", "run/systemd/system", "run/systemd/system-generators"].map(|name| directory.join(name));
    [&dev, &units, &generators].into_iter().try_for_each(fs::create_dir_all)?;
    let mode = Mode::from_bits_truncate(0o644);
    mknod(&dev.join("loop-control"), SFlag::S_IFCHR, mode, makedev(MISC_MAJOR, LOOP_CTRL_MINOR))?;
    for number in 0..LOOP_DEVICES {
        mknod(&dev.join(format!("loop{number}")), SFlag::S_IFBLK, mode, makedev(LOOP_MAJOR, number))?;
    }
    for unit in MASKED_UNITS.split_whitespace() {
        symlink("/dev/null", units.join(format!("systemd-{unit}.service")))?;
    }
    for generator in MASKED_GENERATORS.split_whitespace() {
        symlink("/dev/null", generators.join(format!("systemd-{generator}-generator")))?;
    }
    Ok(())
}

/// Returns the image in the target directory that `cargo xtask setup` has built for `need`.
fn image(need: &str) -> Result<PathBuf> {
    find_artifact(&format!("{need}.img"), &format!("cargo xtask setup {need}"))
}
