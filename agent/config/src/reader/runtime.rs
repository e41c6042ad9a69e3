//! Parses `[control]`, `[metrics]`, `[watchdog]`, `[log]` and `[runtime]`: the agent's endpoints, and how it
//! runs on its host.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::reader::cluster::path;
use crate::reader::section::{At, Section};
use crate::settings::{
    Access, Generation, LogLevel, LogSettings, LogTo, RuntimeSettings, Scheduling, XdpSetting,
};

pub const SOCKET: &str = "/run/xbeat/xbeat.sock";
/// `sun_path` holds 107 bytes. The agent first binds the socket under a longer name, and then renames it.
const SOCKET_MAX: usize = 105;
const METRICS: &str = "127.0.0.1:9694";
const WATCHDOG: &str = "/dev/watchdog";
/// The default timeout of a watchdog that is used for fencing.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(5);
const WATCHDOG_BOUNDS: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(600);
pub(super) const STATE_DIR: &str = "/var/lib/xbeat";
pub(super) const XDP_WORDS: [(&str, XdpSetting); 5] = [
    ("auto", XdpSetting::Auto),
    ("native", XdpSetting::Native),
    ("generic", XdpSetting::Generic),
    ("tcx", XdpSetting::Tcx),
    ("off", XdpSetting::Off),
];
pub const BPFFS: &str = "/sys/fs/bpf/xbeat";
/// Above the kernel's threaded interrupts, which run at [`IRQ_PRIORITY`].
const PRIORITY: u8 = 60;
const IRQ_PRIORITY: u8 = 50;
/// CPU_SETSIZE - 1.
const CPU_MAX: u64 = 1023;
const ANNOUNCE_REFRESH: Duration = Duration::from_secs(60);
/// The syslog(3) facilities that suit a daemon, with their numbers.
pub(crate) const FACILITIES: [(&str, u8); 10] = [
    ("daemon", 3),
    ("user", 1),
    ("local0", 16),
    ("local1", 17),
    ("local2", 18),
    ("local3", 19),
    ("local4", 20),
    ("local5", 21),
    ("local6", 22),
    ("local7", 23),
];
const KEYS: &[&str] = &[
    "realtime",
    "scheduling",
    "priority",
    "cpus",
    "state_dir",
    "bpffs",
    "xdp",
    "gate_exclude",
    "probes",
    "generation",
    "announce_refresh",
];

/// Parses `[control]`: the socket, and who may use it.
pub(super) fn control(root: &Section<'_>, base: &Path) -> (PathBuf, Access) {
    let Some(section) = root.table("control", "[control]", &["socket", "readers", "operators"]) else {
        return (PathBuf::from(SOCKET), Access::default());
    };
    let socket = path(&section, "socket", SOCKET, base);
    // The executor's socket is in the same directory.
    let longest = socket.as_os_str().len().max(socket.with_extension("executor").as_os_str().len());
    if longest > SOCKET_MAX {
        let message = format!(
            "the path of `socket`, or of the executor's socket next to it, has more than {SOCKET_MAX} bytes"
        );
        root.error(section.key_span("socket"), message, "write a shorter path");
    }
    (
        socket,
        Access { readers: access_list(&section, "readers"), operators: access_list(&section, "operators") },
    )
}

fn access_list(section: &Section<'_>, key: &str) -> Vec<String> {
    let names = section.strings(key, "[\"alice\", \"%staff\"]").map_or_default(|list| list.value);
    for name in &names {
        if name.value.trim_start_matches('%').is_empty() {
            let message = format!("`{key}` in [control] has an empty name");
            section.error(name.span.clone(), message, "write a user, or % and a group");
        }
    }
    names.into_iter().map(|name| name.value.to_owned()).collect()
}

pub(super) fn metrics(root: &Section<'_>) -> Option<SocketAddr> {
    let section = root.table("metrics", "[metrics]", &["listen"])?;
    let written = section.string("listen", METRICS);
    let Some(At { value, span }) = written else { return METRICS.parse().ok() };
    if value == "off" {
        return None;
    }
    let address = value.parse::<SocketAddr>().ok();
    match address {
        Some(address) if address.port() != 0 => Some(address),
        Some(_) | None => {
            let message = format!("`listen` in [metrics], \"{value}\", is not an address and a port");
            root.error(span, message, format!("write listen = \"{METRICS}\", \"[::1]:9694\" or \"off\""));
            None
        }
    }
}

/// Parses `[watchdog]`. Returns the device, and its timeout if it is used for fencing.
pub(super) fn watchdog(
    root: &Section<'_>,
    has_voters: bool,
    base: &Path,
) -> (Option<PathBuf>, Option<Duration>) {
    let Some(section) = root.table("watchdog", "[watchdog]", &["device", "fence", "timeout"]) else {
        return (None, None);
    };
    let fence = section.boolean("fence").filter(|fence| fence.value);
    let timeout = section.duration("timeout", WATCHDOG_BOUNDS);
    match (&fence, &timeout) {
        (Some(fence), _) if !has_voters => section.error(
            fence.span.clone(),
            "two nodes cannot know whether the other's watchdog has fired, or only a cable is cut",
            "add a third [[node]] with witness = true and policy = \"majority\", or remove `fence`",
        ),
        (None, Some(timeout)) => section.error(
            timeout.span.clone(),
            "`timeout` in [watchdog] applies only to a watchdog that is used for fencing",
            "write fence = true, or remove it",
        ),
        (_, _) => {}
    }
    let timeout = timeout.map_or(WATCHDOG_TIMEOUT, |timeout| timeout.value);
    (Some(path(&section, "device", WATCHDOG, base)), fence.map(|_| timeout))
}

pub(super) fn log(root: &Section<'_>, base: &Path) -> LogSettings {
    let Some(section) = root.table("log", "[log]", &["level", "syslog", "file"]) else {
        return LogSettings::default();
    };
    let levels = [
        ("info", LogLevel::Info),
        ("warn", LogLevel::Warn),
        ("debug", LogLevel::Debug),
        ("trace", LogLevel::Trace),
    ];
    let level = section.choice("level", &levels).map_or_else(LogLevel::default, |level| level.value);
    let syslog = section.choice("syslog", &FACILITIES);
    let file = section.has("file").then(|| path(&section, "file", "/var/log/xbeat/log", base));
    let to = match (syslog, file) {
        (Some(_), Some(_)) => {
            let message = "[log] has both `syslog` and `file`";
            root.error(section.key_span("file"), message, "remove one of them");
            LogTo::Stderr
        }
        (Some(facility), None) => LogTo::Syslog(facility.value),
        (None, Some(file)) => LogTo::File(file),
        (None, None) => LogTo::Stderr,
    };
    LogSettings { level, to }
}

pub(super) fn runtime(root: &Section<'_>, base: &Path) -> RuntimeSettings {
    let mut settings = RuntimeSettings {
        realtime: true,
        scheduling: Scheduling::Auto,
        priority: PRIORITY,
        cpus: Vec::new(),
        state_dir: PathBuf::from(STATE_DIR),
        bpffs: PathBuf::from(BPFFS),
        xdp: XdpSetting::Auto,
        gate_exclude: Vec::new(),
        probes: true,
        generation: Generation::File,
        announce_refresh: ANNOUNCE_REFRESH,
        log_refused: false,
    };
    let Some(section) = root.table("runtime", "[runtime]", KEYS) else { return settings };
    if let Some(realtime) = section.boolean("realtime") {
        settings.realtime = realtime.value;
    }
    scheduling(&section, &mut settings);
    settings.state_dir = path(&section, "state_dir", STATE_DIR, base);
    settings.bpffs = path(&section, "bpffs", BPFFS, base);
    if let Some(xdp) = section.choice("xdp", &XDP_WORDS) {
        settings.xdp = xdp.value;
    }
    if let Some(probes) = section.boolean("probes") {
        settings.probes = probes.value;
    }
    settings.gate_exclude = gate_exclude(&section);
    let words = [("file", Generation::File), ("time", Generation::Time)];
    if let Some(generation) = section.choice("generation", &words) {
        settings.generation = generation.value;
    }
    let bounds = Duration::from_secs(1)..=Duration::from_secs(3600);
    if let Some(refresh) = section.duration("announce_refresh", bounds) {
        settings.announce_refresh = refresh.value;
    }
    settings
}

fn gate_exclude(section: &Section<'_>) -> Vec<String> {
    let patterns = section.strings("gate_exclude", "[\"veth*\", \"tap*\"]").map_or_default(|list| list.value);
    for pattern in &patterns {
        let prefix = pattern.value.trim_suffix('*');
        if pattern.value.is_empty() || prefix.contains(['*', '?', '[']) {
            let message = format!("`gate_exclude` has \"{}\", which matches no interface", pattern.value);
            section.error(pattern.span.clone(), message, "write a name, or a prefix followed by *");
        }
    }
    patterns.into_iter().map(|pattern| pattern.value.to_owned()).collect()
}

fn scheduling(section: &Section<'_>, settings: &mut RuntimeSettings) {
    let words = [("auto", Scheduling::Auto), ("deadline", Scheduling::Deadline), ("fifo", Scheduling::Fifo)];
    let written = section.choice("scheduling", &words);
    settings.scheduling = written.as_ref().map_or(Scheduling::Auto, |at| at.value);
    if let Some(priority) = section.integer("priority", 1..=99) {
        settings.priority = u8::try_from(priority.value).unwrap_or(PRIORITY);
        if settings.priority <= IRQ_PRIORITY {
            let message =
                format!("`priority` {} is not above that of threaded interrupts", settings.priority);
            section.warn(priority.span, message, format!("write {} or more", IRQ_PRIORITY + 1));
        }
    }
    let Some(cpus) = section.integers("cpus", 0..=CPU_MAX) else { return };
    for (index, cpu) in cpus.value.iter().enumerate() {
        if cpus.value.iter().take(index).any(|earlier| earlier.value == cpu.value) {
            section.error(cpu.span.clone(), format!("`cpus` has {} twice", cpu.value), "list it only once");
        }
    }
    settings.cpus = cpus.value.iter().filter_map(|cpu| usize::try_from(cpu.value).ok()).collect();
    if settings.cpus.is_empty() {
        return;
    }
    match settings.scheduling {
        Scheduling::Deadline => section.error(
            cpus.span,
            "SCHED_DEADLINE cannot be pinned to `cpus`",
            "remove `cpus`, or write scheduling = \"fifo\"",
        ),
        Scheduling::Auto => section.warn(
            cpus.span,
            "SCHED_DEADLINE cannot be pinned: with `cpus` the agent uses SCHED_FIFO",
            "write scheduling = \"fifo\", or remove `cpus`",
        ),
        Scheduling::Fifo => (),
    }
}
