//! One virtual machine: QEMU without acceleration, one processor, a virtio network card that is joined to the others',
//! serial ports (console, cable, orders, and a log that all share) and a watchdog. It ends with the value, or with this process.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use serde::de::DeserializeOwned;

use super::channel::Channel;
use super::config::Node;
use super::guest::{ADDRESS, NAME, ROOT};
use super::initramfs::Parts;
use super::processor::Processor;
use super::protocol::{DRIVERS, Order};
use super::qmp::{CARD, Qmp};
use crate::lab::{clock, realtime};

/// On the same wire as [`CARD`], with the same address; only a bond uses it.
const SECOND_CARD: &str = "card1";
/// Two of them start on a busy machine: some 10 s are usual.
const BOOT_LIMIT: Duration = Duration::from_secs(180);
/// What any short order may take.
const ORDER_LIMIT: Duration = Duration::from_secs(45);
const MEMORY_MIB: u32 = 224;
/// With systemd and a database, with two releases, or with the kernel for arm64, which is not compressed.
const LARGE_MEMORY_MIB: u32 = 768;
/// Of the disk that is replicated.
const DISK_BYTES: u64 = 256 << 20;
/// The initramfs in the machines' directory.
pub const IMAGE: &str = "initramfs";
/// In the machines' directory: what any of them writes to its fourth serial port.
pub const SHARED_LOG: &str = "shared.log";
/// A write to memory from which code was translated is slow. With QEMU's own limit of 1 GiB, that is most of it when a machine boots again.
const TCG: &str = "tcg,thread=multi,tb-size=128";
/// Above ordinary threads, below those of any test that measures.
pub const PRIORITY: i32 = 10;
/// Of QEMU from its start, where permitted: whoever else works on this machine is not waited for.
const NICE: i32 = -10;
/// Lines of the console that a failure shows.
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
    /// Starts QEMU; [`Machine::wait_for_boot`] afterwards. Sockets and logs go to `directory`, where the [`super::wire::Wire`] is.
    pub fn start(parts: Parts<'_>, directory: &Path, node: Node) -> Result<Self> {
        let name = node.name();
        let words = directory.join(format!("{name}.qemu"));
        if parts.debian.is_some() {
            File::create(directory.join(format!("{name}.disk")))?.set_len(DISK_BYTES)?;
        }
        let mut process = command(parts, directory, node)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&words)?)
            .spawn()
            .with_context(|| format!("cannot start {}", parts.qemu.display()))?;
        let connected = Qmp::connect(&directory.join(format!("{name}.qmp")))
            .and_then(|qmp| Ok((qmp, Channel::connect(&directory.join(format!("{name}.orders")))?)));
        let (qmp, channel) = match connected {
            Ok(connected) => connected,
            Err(error) => {
                process.kill()?;
                process.wait()?;
                bail!("{error:#}; QEMU says: {}", fs::read_to_string(&words)?.trim());
            }
        };
        let console = directory.join(format!("{name}.console"));
        Ok(Self { node, process, console, qmp, channel, boot: String::new(), release: String::new() })
    }

    /// Waits until it has booted, or booted again, and takes orders.
    pub fn wait_for_boot(&mut self) -> Result<()> {
        let known = (!self.boot.is_empty()).then_some(self.boot.as_str());
        let (release, boot) = self
            .channel
            .ready(known, BOOT_LIMIT)
            .with_context(|| format!("{}: {}", self.node.name(), self.tail().join(" | ")))?;
        (self.release, self.boot) = (release, boot);
        Ok(())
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

    /// An order that gives nothing.
    pub fn order(&mut self, order: Order) -> Result<()> {
        self.give(order, ORDER_LIMIT).map(drop)
    }

    /// An order, and what it gives.
    pub fn ask<T: DeserializeOwned>(&mut self, order: Order) -> Result<T> {
        let value = self.give(order, ORDER_LIMIT)?;
        Ok(serde_json::from_value(value)?)
    }

    /// An order whose result is asked for later, with [`Machine::collect`].
    pub fn begin(&mut self, order: Order) -> Result<u64> {
        self.channel.send(order)
    }

    /// What an order that was begun gives.
    pub fn collect<T: DeserializeOwned>(&mut self, id: u64, what: &str, limit: Duration) -> Result<T> {
        let value = self.channel.wait(id, what, limit).with_context(|| self.node.name())?;
        Ok(serde_json::from_value(value)?)
    }

    fn give(&mut self, order: Order, limit: Duration) -> Result<serde_json::Value> {
        self.channel.order(order, limit).with_context(|| self.node.name())
    }

    /// Makes all of QEMU's threads realtime where that is permitted, so that a busy host does not look like a dead node. Machines take
    /// turns: there may be more of them than processors.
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
        // It may have ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn command(parts: Parts<'_>, directory: &Path, node: Node) -> Command {
    let name = node.name();
    let [machine, processor, console] = parts.processor.names();
    let mut line = format!(
        "console={console} quiet panic=-1 tsc=reliable no_timer_check net.ifnames=0 {NAME}{name} {ADDRESS}{}",
        node.address()
    );
    if parts.debian.is_some() {
        line += &format!(
            " {ROOT}/dev/vda systemd.unit=basic.target systemd.wants=xbeat-vm-guest.service \
             systemd.journald.forward_to_console=1 systemd.mask=systemd-udev-trigger.service \
             systemd.mask=systemd-journal-flush.service"
        );
    }
    // The cable: alpha's QEMU keeps the socket, and is started first.
    let cable = match node {
        Node::Alpha => "socket,id=cable,path=cable,server=on,wait=off",
        Node::Beta => "socket,id=cable,path=cable,server=off",
        Node::Gamma => "null,id=cable",
    };
    let mut command = Command::new(parts.qemu);
    command.current_dir(directory);
    command.args(["-name", name, "-machine", machine, "-accel", TCG, "-cpu", processor, "-smp", "1"]);
    let is_large =
        parts.debian.is_some() || parts.last_release.is_some() || parts.processor == Processor::Arm64;
    let memory = if is_large { LARGE_MEMORY_MIB } else { MEMORY_MIB };
    command.args(["-m", &memory.to_string()]);
    if let Some(debian) = parts.debian {
        // What a machine writes to its root is gone with it.
        let root = format!("file={},format=raw,if=virtio,snapshot=on", debian.display());
        let disk = format!("file={name}.disk,format=raw,if=virtio,cache=unsafe");
        command.args(["-drive", &root, "-drive", &disk]);
    }
    command.args(["-nodefaults", "-no-user-config", "-display", "none"]);
    command
        .arg("-kernel")
        .arg(parts.kernel.join("vmlinuz"))
        .args(["-initrd", IMAGE])
        .args(["-append", &line]);
    command.args(["-serial", &format!("file:{name}.console")]);
    let orders = format!("socket,id=orders,path={name}.orders,server=on,wait=off");
    let log = format!("file,id=log,path={SHARED_LOG},append=on");
    command.args(["-chardev", cable, "-chardev", &orders, "-chardev", &log]);
    command.args(parts.processor.serial_ports());
    command.args(["-qmp", &format!("unix:{name}.qmp,server=on,wait=off")]);
    let virtio = [(CARD, "card", "virtio-net-pci"), (SECOND_CARD, "second", "virtio-net-pci")];
    let others =
        DRIVERS.iter().filter(|_| parts.last_release.is_some()).map(|driver| (*driver, *driver, *driver));
    for (card, end, model) in virtio.into_iter().chain(others) {
        let network = format!(
            "dgram,id={end}-wire,local.type=unix,local.path={name}.{end},remote.type=unix,remote.path={name}.wire"
        );
        let mac = node.mac().map(|byte| format!("{byte:02x}")).join(":");
        let device = format!("{model},id={card},netdev={end}-wire,mac={mac},romfile=");
        command.args(["-netdev", &network, "-device", &device]);
    }
    command.args(["-device", "i6300esb", "-action", "watchdog=reset"]);
    let prepare = || {
        // SAFETY: a system call with numbers alone; without permission the priority stays as it is.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
        // QEMU does not outlive this process, however that ends.
        Ok(set_pdeathsig(Signal::SIGKILL)?)
    };
    // SAFETY: only system calls between fork and exec.
    unsafe { command.pre_exec(prepare) };
    command
}

/// Asks a machine again and again until it says what is waited for.
pub fn until<T>(what: &str, limit: Duration, look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    clock::wait_every(Duration::from_millis(100), what, limit, look)
}
