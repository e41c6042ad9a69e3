//! Runs one virtual machine in QEMU, without acceleration.
//!
//! It has one CPU, virtio NICs that connect it to the other machines, a watchdog, and four serial ports: the
//! console, the heartbeat cable, commands, and a shared log. It is killed when the value is dropped, or when
//! this process exits.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;

use super::channel::Channel;
use super::config::Node;
use super::guest::{ADDRESS, NAME, ROOT};
use super::initramfs::Inputs;
use super::protocol::{DRIVERS, GuestCommand};
use super::qmp::{NIC, Qmp};
use crate::lab::{clock, realtime};

/// A second NIC on the same segment as [`NIC`], with the same MAC address. Only a bond uses it.
const SECOND_NIC: &str = "card1";
/// Two machines usually boot in about 10 s, but the host may be busy.
const BOOT_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for a short command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(45);
const MEMORY_MIB: u32 = 768;
/// With the last release, the initramfs has three agents, each of up to 80 MB.
const UPGRADE_MEMORY_MIB: u32 = 1280;
/// Size of the replicated disk.
const DISK_BYTES: u64 = 256 << 20;
/// The initramfs in the machines' directory.
pub const IMAGE: &str = "initramfs";
/// The file in the machines' directory that collects the output of their fourth serial ports.
pub const SHARED_LOG: &str = "shared.log";
/// Writes to memory from which code was translated are slow. With QEMU's default cache of 1 GiB, that affects
/// most of the memory after a reboot.
const TCG: &str = "tcg,thread=multi,tb-size=128";
/// Above normal threads, and below those of any test that measures.
pub const PRIORITY: i32 = 10;
/// QEMU's nice value from its start, if permitted, so that it does not wait for other work on the host.
const NICE: i32 = -10;
/// Number of console lines that a failure shows.
const CONSOLE_LINES: usize = 25;

#[derive(Debug)]
pub struct Machine {
    node: Node,
    process: Child,
    console: PathBuf,
    qmp: Qmp,
    channel: Channel,
    boot: String,
    release: String,
}

impl Machine {
    /// Starts QEMU. Call [`Machine::wait_for_boot`] afterwards. Sockets and logs go to `directory`, which
    /// must be that of the [`super::ethernet_hub::Hub`].
    pub fn start(inputs: Inputs<'_>, directory: &Path, node: Node) -> Result<Self> {
        if inputs.debian.is_some() {
            File::create(directory.join(format!("{}.disk", node.name())))?.set_len(DISK_BYTES)?;
        }
        Self::spawn(&mut command(inputs, directory, node), directory, node)
    }

    fn spawn(qemu: &mut Command, directory: &Path, node: Node) -> Result<Self> {
        let name = node.name();
        let stderr_path = directory.join(format!("{name}.qemu"));
        let mut process = qemu
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&stderr_path)?)
            .spawn()
            .with_context(|| format!("cannot start {}", qemu.get_program().display()))?;
        let connected = Qmp::connect(&directory.join(format!("{name}.qmp")))
            .and_then(|qmp| Ok((qmp, Channel::connect(&directory.join(format!("{name}.commands")))?)));
        let (qmp, channel) = match connected {
            Ok(connected) => connected,
            Err(error) => {
                process.kill()?;
                process.wait()?;
                bail!("{error:#}; QEMU reports: {}", fs::read_to_string(&stderr_path)?.trim());
            }
        };
        let console = directory.join(format!("{name}.console"));
        Ok(Self { node, process, console, qmp, channel, boot: String::new(), release: String::new() })
    }

    /// Waits until the guest has booted or rebooted, and accepts commands.
    pub fn wait_for_boot(&mut self) -> Result<()> {
        let known = (!self.boot.is_empty()).then_some(self.boot.as_str());
        let (release, boot) = self
            .channel
            .wait_ready(known, BOOT_TIMEOUT)
            .with_context(|| format!("{}: {}", self.node.name(), self.tail().join(" | ")))?;
        self.release = release;
        self.boot = boot;
        Ok(())
    }

    /// Resets the machine, and waits for its boot. Files outside a disk are lost.
    pub fn reset(&mut self) -> Result<()> {
        self.qmp.reset()?;
        self.wait_for_boot()
    }

    /// Pauses the machine, and takes a snapshot of its memory.
    pub fn save(&mut self) -> Result<()> {
        self.qmp.pause()?;
        self.qmp.save(&snapshot_file(self.node))
    }

    /// Replaces the machine with its last snapshot, paused. The arguments are those of [`Machine::start`].
    pub fn restore(&mut self, inputs: Inputs<'_>, directory: &Path) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        let mut qemu = command(inputs, directory, self.node);
        qemu.args(["-S", "-incoming", &format!("exec:cat {}", snapshot_file(self.node))]);
        let release = std::mem::take(&mut self.release);
        *self = Self::spawn(&mut qemu, directory, self.node)?;
        self.release = release;
        self.qmp.wait_for_migration()?;
        self.prioritise();
        Ok(())
    }

    /// Stops QEMU itself for a while, so that the guest's clocks keep running.
    pub fn stall(&mut self, duration: Duration) -> Result<()> {
        let qemu = Pid::from_raw(i32::try_from(self.process.id())?);
        kill(qemu, Signal::SIGSTOP)?;
        clock::pause(duration)?;
        Ok(kill(qemu, Signal::SIGCONT)?)
    }

    pub fn node(&self) -> Node {
        self.node
    }

    pub fn release(&self) -> &str {
        &self.release
    }

    pub fn qmp(&mut self) -> &mut Qmp {
        &mut self.qmp
    }

    /// Runs a command that has no result.
    pub fn run(&mut self, command: GuestCommand) -> Result<()> {
        self.call(command, COMMAND_TIMEOUT).map(drop)
    }

    /// Runs a command, and returns its result.
    pub fn query<T: DeserializeOwned>(&mut self, command: GuestCommand) -> Result<T> {
        let value = self.call(command, COMMAND_TIMEOUT)?;
        Ok(serde_json::from_value(value)?)
    }

    /// Starts a command. Returns its id for [`Machine::collect`].
    pub fn begin(&mut self, command: GuestCommand) -> Result<u64> {
        self.channel.send(command)
    }

    /// Waits for the result of a command that [`Machine::begin`] has started.
    pub fn collect<T: DeserializeOwned>(&mut self, id: u64, what: &str, timeout: Duration) -> Result<T> {
        let value = self.channel.wait(id, what, timeout).with_context(|| self.node.name())?;
        Ok(serde_json::from_value(value)?)
    }

    fn call(&mut self, command: GuestCommand, timeout: Duration) -> Result<serde_json::Value> {
        self.channel.call(command, timeout).with_context(|| self.node.name())
    }

    /// Makes all of QEMU's threads realtime, if permitted, so that a busy host does not look like a dead
    /// node. The policy is round-robin, because there may be more machines than CPUs.
    pub fn prioritise(&self) {
        let Ok(tasks) = fs::read_dir(format!("/proc/{}/task", self.process.id())) else { return };
        for task in tasks.flatten() {
            let Ok(thread) = task.file_name().to_string_lossy().parse::<i32>() else { continue };
            realtime::schedule(thread, libc::SCHED_RR, PRIORITY);
        }
    }

    pub fn tail(&self) -> Vec<String> {
        let bytes = fs::read(&self.console).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<String> = text.lines().map(|line| line.trim_end().to_owned()).collect();
        lines.get(lines.len().saturating_sub(CONSOLE_LINES)..).unwrap_or_default().to_vec()
    }

    pub fn check(&mut self) -> Result<()> {
        let ended = self.process.try_wait()?;
        ensure!(ended.is_none(), "QEMU of {} ended: {ended:?}", self.node.name());
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // QEMU may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn snapshot_file(node: Node) -> String {
    format!("{}.snapshot", node.name())
}

fn command(inputs: Inputs<'_>, directory: &Path, node: Node) -> Command {
    let name = node.name();
    let [machine, processor, console] = inputs.processor.names();
    let mut line = format!(
        "console={console} quiet panic=-1 tsc=reliable no_timer_check net.ifnames=0 {NAME}{name} {ADDRESS}{}",
        node.address()
    );
    #[cfg(target_arch = "x86_64")]
    line.push_str(&format!(" tsc_early_khz={}", *super::tsc::KHZ));
    if inputs.debian.is_some() {
        line += &format!(
            " {ROOT}/dev/vda systemd.unit=basic.target systemd.wants=xbeat-vm-guest.service \
             systemd.journald.forward_to_console=1 systemd.mask=systemd-udev-trigger.service \
             systemd.mask=systemd-journal-flush.service {}",
            inputs.kernel_arguments
        );
    }
    // Alpha's QEMU listens on the serial cable's socket, so it is started first.
    let cable = match node {
        Node::Alpha => "socket,id=cable,path=cable,server=on,wait=off",
        Node::Beta => "socket,id=cable,path=cable,server=off",
        Node::Gamma => "null,id=cable",
    };
    let mut command = Command::new(inputs.qemu);
    command.current_dir(directory);
    command.args(["-name", name, "-machine", machine, "-accel", TCG, "-cpu", processor, "-smp", "1"]);
    let memory_mib = if inputs.old_release.is_some() { UPGRADE_MEMORY_MIB } else { MEMORY_MIB };
    command.args(["-m", &memory_mib.to_string()]);
    if let Some(debian) = inputs.debian {
        // Writes to the root disk are discarded when QEMU exits.
        let root = format!("file={},format=raw,if=virtio,snapshot=on", debian.display());
        let disk = format!("file={name}.disk,format=raw,if=virtio,cache=unsafe");
        command.args(["-drive", &root, "-drive", &disk]);
    }
    command.args(["-nodefaults", "-no-user-config", "-display", "none"]);
    command
        .arg("-kernel")
        .arg(inputs.kernel.join("vmlinuz"))
        .args(["-initrd", IMAGE])
        .args(["-append", &line]);
    command.args(["-serial", &format!("file:{name}.console")]);
    let commands = format!("socket,id=commands,path={name}.commands,server=on,wait=off");
    let log = format!("file,id=log,path={SHARED_LOG},append=on");
    command.args(["-chardev", cable, "-chardev", &commands, "-chardev", &log]);
    command.args(inputs.processor.serial_ports());
    command.args(["-qmp", &format!("unix:{name}.qmp,server=on,wait=off")]);
    let virtio = [(NIC, "card", "virtio-net-pci"), (SECOND_NIC, "second", "virtio-net-pci")];
    let others =
        DRIVERS.iter().filter(|_| inputs.old_release.is_some()).map(|driver| (*driver, *driver, *driver));
    for (nic, end, model) in virtio.into_iter().chain(others) {
        let network = format!(
            "dgram,id={end}-wire,local.type=unix,local.path={name}.{end},remote.type=unix,remote.path={name}.wire"
        );
        let mac = node.mac().map(|byte| format!("{byte:02x}")).join(":");
        let device = format!("{model},id={nic},netdev={end}-wire,mac={mac},romfile=");
        command.args(["-netdev", &network, "-device", &device]);
    }
    command.args(["-device", "i6300esb", "-action", "watchdog=reset"]);
    let prepare = || {
        // SAFETY: a system call without pointers. Without permission, the priority is unchanged.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
        // QEMU must not outlive this process, however that exits.
        Ok(set_pdeathsig(Signal::SIGKILL)?)
    };
    // SAFETY: only system calls between fork and exec.
    unsafe { command.pre_exec(prepare) };
    command
}

/// Polls `condition` every 100 ms until it returns a value.
pub fn poll_until<T>(
    what: &str,
    timeout: Duration,
    condition: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    clock::wait_every(Duration::from_millis(100), what, timeout, condition)
}
