//! Checks the watchdog and the serial lines, without opening them: opening a watchdog starts its timer.

use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use agent_config::settings::{LineSettings, Settings};
use agent_kernel::procfs;
use nix::unistd::{AccessFlags, access};

use crate::doctor::Report;
use crate::doctor::agent::Agent;
use crate::doctor::system::{read_setting, read_trimmed};

/// Maximum number of processes that are searched for a user of a serial line.
const PROCESSES_MAX: usize = 65_536;
/// The identity that the softdog kernel module reports.
const SOFTDOG: &str = "Software Watchdog";

#[derive(Clone, Debug, Default)]
pub(super) struct Watchdog {
    pub(super) device: PathBuf,
    pub(super) exists: bool,
    pub(super) identity: Option<String>,
    /// Set if it cannot be stopped once it has been started.
    pub(super) nowayout: bool,
    /// Set if other nodes rely on it for fencing (`fence = true`).
    pub(super) fences: bool,
    /// Set if a process has opened it.
    pub(super) active: bool,
    /// systemd's `RuntimeWatchdogSec`, if it is enabled.
    pub(super) systemd: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SerialLine {
    pub(super) device: PathBuf,
    pub(super) exists: bool,
    /// Set if this user may read and write it.
    pub(super) permitted: bool,
    /// Set if it is a kernel console.
    pub(super) console: bool,
    /// A process whose controlling terminal it is, or a getty on it.
    pub(super) user: Option<String>,
}

fn character_device(path: &Path) -> Option<Metadata> {
    fs::metadata(path).ok().filter(|found| found.file_type().is_char_device())
}

fn file_name(path: &Path) -> String {
    path.file_name().map_or_default(|name| name.to_string_lossy().into_owned())
}

pub(super) fn watchdog(device: &Path, fences: bool) -> Watchdog {
    // `/dev/watchdog` is an alias of `watchdog0`.
    let name = if file_name(device) == "watchdog" { "watchdog0".to_owned() } else { file_name(device) };
    let class = Path::new("/sys/class/watchdog").join(name);
    let systemd = read_setting(Path::new("/etc/systemd/system.conf"), "RuntimeWatchdogSec");
    Watchdog {
        device: device.to_owned(),
        fences,
        exists: character_device(device).is_some(),
        identity: read_trimmed(class.join("identity")),
        nowayout: read_trimmed(class.join("nowayout")).as_deref() == Some("1"),
        active: read_trimmed(class.join("state")).as_deref() == Some("active"),
        systemd: systemd.filter(|value| !matches!(value.as_str(), "" | "0" | "off" | "infinity")),
    }
}

pub(super) fn serial(settings: &Settings) -> Vec<SerialLine> {
    let consoles = read_trimmed("/sys/class/tty/console/active").unwrap_or_default();
    settings.serial_lines().into_iter().map(|line| inspect_serial_line(line, &consoles)).collect()
}

fn inspect_serial_line(LineSettings { device, .. }: LineSettings, consoles: &str) -> SerialLine {
    let real = fs::canonicalize(&device).unwrap_or_else(|_| device.clone());
    let name = file_name(&real);
    let metadata = character_device(&real);
    SerialLine {
        exists: metadata.is_some(),
        permitted: access(&real, AccessFlags::R_OK | AccessFlags::W_OK).is_ok(),
        console: consoles.split_whitespace().any(|console| console == name),
        user: metadata.and_then(|metadata| find_tty_user(metadata.rdev(), &name)),
        device,
    }
}

/// Returns the name of a process that has the device as its controlling terminal, or of a getty that was
/// started for it.
fn find_tty_user(device: u64, name: &str) -> Option<String> {
    let processes = procfs::processes().ok()?.take(PROCESSES_MAX);
    processes.map(procfs::directory).find_map(|directory| name_if_tty_user(&directory, device, name))
}

/// Returns the name of the process in the `/proc` `directory`, if it uses the device.
fn name_if_tty_user(directory: &Path, device: u64, name: &str) -> Option<String> {
    let stat = procfs::stat(directory)?;
    let arguments = read_trimmed(directory.join("cmdline")).unwrap_or_default();
    let mut words = arguments.split('\0');
    let is_getty =
        words.next().is_some_and(|program| program.contains("getty")) && words.any(|word| word == name);
    // systemd parenthesizes the name of a child that has not called exec yet.
    (procfs::terminal(&stat) == Some(device) || is_getty)
        .then(|| stat.comm.trim_matches(['(', ')']).to_owned())
}

impl Watchdog {
    pub(super) fn evaluate(&self, agent: &Agent, report: &mut Report) {
        let device = self.device.display();
        let name = self.identity.as_deref().unwrap_or("unknown");
        if !self.exists {
            report.fail(
                "watchdog",
                format!("{device} is not there"),
                "load the driver of the board, or softdog (`modprobe softdog`); or remove [watchdog]",
            );
        } else if let Some(value) = &self.systemd {
            report.fail(
                "watchdog",
                format!("systemd uses a watchdog itself (RuntimeWatchdogSec={value}), and a device has only one user"),
                "write RuntimeWatchdogSec=off in system.conf, or give the agent another device",
            );
        } else if self.active && !agent.is_running() {
            report.fail(
                "watchdog",
                format!("{device} ({name}) is in use already"),
                "stop the process that uses it (fuser shows which), or give the agent another device",
            );
        } else if self.fences && name == SOFTDOG {
            report.fail(
                "watchdog",
                format!("{device} is softdog, which cannot reset a machine whose kernel hangs, but other nodes rely on it for fencing"),
                "load the driver of the board's own watchdog, or use a [[fence]] instead of fence = true",
            );
        } else if self.nowayout {
            report.warn(
                "watchdog",
                format!("{device} ({name}) cannot be stopped once it runs (nowayout): stopping the agent resets this machine"),
                "load its module without nowayout, or replace the agent only by `xbeat restart`",
            );
        } else {
            report.ok("watchdog", format!("{device} ({name}) is there"));
        }
    }
}

impl SerialLine {
    pub(super) fn evaluate(&self, report: &mut Report) {
        let device = self.device.display();
        if !self.exists {
            report.fail(
                "serial",
                format!("{device} is not there, or no character device"),
                "correct the link's device; USB adapters have persistent names in /dev/serial/by-id",
            );
        } else if self.console {
            report.fail(
                "serial",
                format!("the kernel's console is on {device}: its messages would corrupt the heartbeats"),
                "remove console= of that device from the kernel's command line, or use another line",
            );
        } else if let Some(user) = &self.user {
            report.fail(
                "serial",
                format!("{user} uses {device}"),
                "systemctl mask --now serial-getty@ of that device, or use another line",
            );
        } else if self.permitted {
            report.ok("serial", format!("{device} is there, and nobody else uses it"));
        } else {
            report.warn(
                "serial",
                format!("{device} may not be read and written by this user"),
                "run `xbeat doctor` as the agent's user, or add that user to the group of the device (dialout)",
            );
        }
    }
}
