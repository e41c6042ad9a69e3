//! Parses the service types of `[[group.resource]]`: everything except virtual IPs.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::reader::mariadb::mariadb;
use crate::reader::postgresql::postgresql;
use crate::reader::programs;
use crate::reader::redis::redis;
use crate::reader::replication::EligibleNodes;
use crate::reader::section::{At, Section, Types};
use crate::reader::unit::unit;
use crate::services::{
    Dialect, Filesystem, Mariadb, OcfAgent, OnNodes, Postgresql, Redis, Restarts, ServiceKind,
    ServiceSettings, ServiceTimes,
};
use crate::value;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResourceType {
    Ip,
    Systemd,
    Ocf,
    Lsb,
    Heartbeat,
    Filesystem,
    Drbd,
    Postgresql,
    Redis,
    Mariadb(Dialect),
}

pub(super) const TYPES: &Types<ResourceType> = &[
    ("ip", (ResourceType::Ip, &["address", "interface", "source", "routed"])),
    ("systemd", (ResourceType::Systemd, &["unit"])),
    ("ocf", (ResourceType::Ocf, &["agent", "parameters", "promotable"])),
    ("lsb", (ResourceType::Lsb, &["service"])),
    ("heartbeat", (ResourceType::Heartbeat, &["script", "arguments"])),
    ("filesystem", (ResourceType::Filesystem, &["device", "directory", "fstype", "options"])),
    ("drbd", (ResourceType::Drbd, &["resource"])),
    (
        "postgresql",
        (
            ResourceType::Postgresql,
            &[
                "directory",
                "synchronous",
                "role",
                "addresses",
                "port",
                "unit",
                "user",
                "channel_binding",
                "stall_timeout",
                "recovery_timeout",
                "max_lag",
                "compare",
                "compare_exclude",
            ],
        ),
    ),
    (
        "redis",
        (
            ResourceType::Redis,
            &["config", "addresses", "unit", "user", "stall_timeout", "compare", "compare_exclude"],
        ),
    ),
    ("mariadb", (ResourceType::Mariadb(Dialect::Mariadb), MARIADB_KEYS)),
    ("mysql", (ResourceType::Mariadb(Dialect::Mysql), MYSQL_KEYS)),
];
const MARIADB_KEYS: &[&str] = &[
    "directory",
    "synchronous",
    "addresses",
    "unit",
    "user",
    "stall_timeout",
    "recovery_timeout",
    "max_lag",
    "copy_port",
    "compare",
    "compare_exclude",
];
const MYSQL_KEYS: &[&str] = &[
    "directory",
    "synchronous",
    "addresses",
    "unit",
    "user",
    "stall_timeout",
    "recovery_timeout",
    "max_lag",
    "compare",
    "compare_exclude",
];
/// The keys of every service.
pub(super) const COMMON: &[&str] = &["name", "start", "stop", "monitor", "exclusive", "nodes"];

/// Recovering a large database can take hours.
const LONGEST: Duration = Duration::from_secs(86_400);
const SHORTEST: Duration = Duration::from_millis(100);
const RESTARTS_MAX: usize = 100;
/// The usual check levels are 0, 10 and 20, but agents may define others.
const LEVELS: RangeInclusive<u64> = 0..=100;
const INIT_SCRIPTS: &str = "/etc/init.d";
const HEARTBEAT_SCRIPTS: &str = "/etc/ha.d/resource.d";
/// OCF agents that modify data or disks which other nodes may share.
const EXCLUSIVE_AGENTS: &str = "Filesystem LVM LVM-activate Raid1 SAPDatabase VirtualDomain Xen ZFS db2 drbd iSCSILogicalUnit \
                                iSCSITarget mariadb mdraid mysql nfsserver oracle pgsql redis sybaseASE";
/// OCF agents that may run on many nodes at once.
const HARMLESS_AGENTS: &str = "AudibleAlarm Delay Dummy IPaddr IPaddr2 IPsrcaddr IPv6addr MailTo Route SendArp Squid WinPopup Xinetd \
                               aliyun-vpc-move-ip apache aws-vpc-move-ip aws-vpc-route53 awseip awsvip azure-lb conntrackd dnsupdate \
                               gcp-ilb gcp-vpc-move-ip gcp-vpc-move-route gcp-vpc-move-vip iface-macvlan iface-vlan ldirectord named \
                               nginx ocivip openstack-floating-ip openstack-virtual-ip portblock postfix pound tomcat varnish";

/// The OCF agent that sets the source address of outgoing connections.
const SOURCE_AGENT: &str = "IPsrcaddr";

/// Parses a service. `earlier` are the preceding services of its group.
pub(super) fn service(
    section: &Section<'_>,
    kind: ResourceType,
    nodes: OnNodes,
    eligible: &EligibleNodes<'_>,
    earlier: &[ServiceSettings],
) -> Option<ServiceSettings> {
    let times = times(section, kind);
    let exclusive = section.boolean("exclusive").map(|at| at.value);
    let name = section.has("name").then(|| section.name("db", "write a short word")).flatten();
    let kind = service_kind(section, kind, eligible)?;
    // Per-node variants of a service may share a name.
    let is_free =
        |name: &str| earlier.iter().all(|service| service.name != name || !service.nodes.intersects(nodes));
    if let Some(At { value, span }) = name.as_ref().filter(|name| !is_free(name.value)) {
        let message = format!("two services of the group are called `{value}`");
        section.error(span.clone(), message, "give each its own `name`");
    }
    let name = name.map_or_else(|| default_name(&kind, is_free), |at| at.value.to_owned());
    let exclusive = exclusive.or_else(|| is_exclusive(&kind)).unwrap_or_else(|| {
        section.warn(
            section.span(),
            "xbeat cannot know whether this may run on two nodes at once, and assumes that it must not",
            "write exclusive = true if it changes data that other nodes can reach too, else exclusive = false",
        );
        true
    });
    Some(ServiceSettings { name, kind, times, exclusive, nodes })
}

fn service_kind(
    section: &Section<'_>,
    kind: ResourceType,
    eligible: &EligibleNodes<'_>,
) -> Option<ServiceKind> {
    Some(match kind {
        // A virtual IP is not a service.
        ResourceType::Ip => return None,
        ResourceType::Systemd => ServiceKind::Systemd { unit: unit(section)? },
        ResourceType::Ocf => ServiceKind::Ocf(ocf(section)?),
        ResourceType::Lsb => {
            ServiceKind::Lsb { script: script(section, "service", "apache2", INIT_SCRIPTS)? }
        }
        ResourceType::Heartbeat => {
            let written = section.string_or_list("arguments", "\"r0\"").map_or_default(|at| at.value);
            let arguments = programs::arguments(section, &written);
            let script = script(section, "script", "drbddisk", HEARTBEAT_SCRIPTS)?;
            ServiceKind::Heartbeat { script, arguments }
        }
        ResourceType::Filesystem => ServiceKind::Filesystem(filesystem(section)?),
        ResourceType::Drbd => {
            let help = "write the name that `drbdadm status` shows";
            let resource = section.checked("resource", "r0", value::name, help)?;
            ServiceKind::Drbd { resource: resource.value.to_owned() }
        }
        ResourceType::Postgresql => ServiceKind::Postgresql(postgresql(section, eligible)?),
        ResourceType::Redis => ServiceKind::Redis(redis(section, eligible)?),
        ResourceType::Mariadb(dialect) => ServiceKind::Mariadb(mariadb(section, dialect, eligible)?),
    })
}

/// Derives a name from the service, with a numeric suffix if it is taken.
fn default_name(kind: &ServiceKind, is_free: impl Fn(&str) -> bool) -> String {
    let last = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let name = match kind {
        ServiceKind::Systemd { unit } => unit.trim_end_matches(".service").to_owned(),
        ServiceKind::Ocf(OcfAgent { agent, .. }) => agent.clone(),
        ServiceKind::Lsb { script } | ServiceKind::Heartbeat { script, .. } => last(script),
        ServiceKind::Filesystem(Filesystem { directory, .. }) => last(directory),
        ServiceKind::Drbd { resource } => resource.clone(),
        ServiceKind::Postgresql(_) => "postgresql".to_owned(),
        ServiceKind::Redis(_) => "redis".to_owned(),
        ServiceKind::Mariadb(mariadb) => mariadb.dialect.word().to_owned(),
    };
    let fits = |c| if value::is_name_char(c) { c } else { '-' };
    // Leave room for the suffix.
    let name: String = name.chars().map(fits).take(value::NAME_MAX - 4).collect();
    let name = if value::is_name(&name) { name } else { "service".to_owned() };
    let numbered = (2..).map(|number| format!("{name}-{number}"));
    std::iter::once(name.clone()).chain(numbered).find(|name| is_free(name)).unwrap_or_default()
}

/// Returns the resources that no second service may use, in any group: each would stop or damage the other's.
pub(super) fn claims(kind: &ServiceKind) -> Vec<String> {
    match kind {
        ServiceKind::Systemd { unit } => vec![format!("unit {unit}")],
        ServiceKind::Drbd { resource } => vec![format!("DRBD resource {resource}")],
        ServiceKind::Filesystem(Filesystem { device, directory, options, .. }) => {
            // Btrfs subvolumes share their device.
            let is_disk =
                (device.starts_with("/dev/") || device.contains('=')) && !options.contains("subvol");
            let device = is_disk.then(|| format!("device {device}"));
            device.into_iter().chain([format!("directory {}", directory.display())]).collect()
        }
        ServiceKind::Lsb { script } => vec![format!("script {}", script.display())],
        ServiceKind::Postgresql(Postgresql { directory, .. }) => {
            vec![format!("data directory {}", directory.display())]
        }
        ServiceKind::Redis(Redis { unit, .. }) | ServiceKind::Mariadb(Mariadb { unit, .. }) => {
            vec![format!("unit {unit}")]
        }
        ServiceKind::Ocf(_) | ServiceKind::Heartbeat { .. } => Vec::new(),
    }
}

/// Returns whether two running instances would do harm, or `None` if only the operator can know.
pub(crate) fn is_exclusive(kind: &ServiceKind) -> Option<bool> {
    match kind {
        ServiceKind::Systemd { .. }
        | ServiceKind::Postgresql(_)
        | ServiceKind::Redis(_)
        | ServiceKind::Mariadb(_) => Some(false),
        ServiceKind::Drbd { .. } => Some(true),
        ServiceKind::Filesystem(Filesystem { options, .. }) => {
            Some(!options.split(',').any(|option| option == "ro"))
        }
        ServiceKind::Ocf(OcfAgent { agent, .. }) => {
            let is_in = |agents: &str| agents.split(' ').any(|known| known == agent);
            (is_in(EXCLUSIVE_AGENTS) || is_in(HARMLESS_AGENTS)).then(|| is_in(EXCLUSIVE_AGENTS))
        }
        ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. } => None,
    }
}

fn times(section: &Section<'_>, kind: ResourceType) -> ServiceTimes {
    let time = |section: &Section<'_>, key| section.duration(key, SHORTEST..=LONGEST).map(|at| at.value);
    let example = "{ interval = \"10s\", timeout = \"20s\" }";
    let keys: &[&str] =
        if kind == ResourceType::Ocf { &["interval", "timeout", "level"] } else { &["interval", "timeout"] };
    let monitor = section.inline("monitor", example, keys);
    let level = monitor.as_ref().and_then(|monitor| monitor.integer("level", LEVELS));
    let monitor_time = |key| monitor.as_ref().and_then(|monitor| time(monitor, key));
    ServiceTimes {
        start: time(section, "start"),
        stop: time(section, "stop"),
        monitor: monitor_time("timeout"),
        interval: monitor_time("interval"),
        level: level.and_then(|at| u8::try_from(at.value).ok()),
    }
}

fn ocf(section: &Section<'_>) -> Option<OcfAgent> {
    let promotable = section.boolean("promotable").is_some_and(|at| at.value);
    let parameters = section.map("parameters", "{ configfile = \"/etc/apache2/apache2.conf\" }");
    let parameters = parameters.as_ref().map_or_default(Section::scalars);
    for (name, value) in &parameters {
        if !name.value.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            let message = format!("no OCF agent has a parameter `{}`", name.value);
            section.error(name.span.clone(), message, "parameters have letters, digits and '_'");
        }
        if value.value.contains('\0') {
            section.error(value.span.clone(), "the value has a NUL byte", "remove it");
        }
    }
    let written = section.line("agent", "heartbeat:apache")?;
    let agent = written.value.trim_prefix("ocf:");
    let Some((provider, agent)) =
        agent.split_once(':').filter(|(provider, agent)| value::is_name(provider) && value::is_name(agent))
    else {
        let message = format!("`agent` in [[group.resource]]: \"{}\" has no provider", written.value);
        section.error(written.span, message, "write PROVIDER:AGENT, as in agent = \"heartbeat:apache\"");
        return None;
    };
    if matches!(agent, "IPaddr" | "IPaddr2" | "IPv6addr") {
        let message = "an address of an OCF agent has no gate: a hung node may keep answering for it";
        section.warn(written.span, message, "write type = \"ip\" with `address`");
    }
    if agent == SOURCE_AGENT {
        warn_of_source_agent(section, "agent");
    }
    Some(OcfAgent {
        provider: provider.to_owned(),
        agent: agent.to_owned(),
        parameters: parameters
            .into_iter()
            .map(|(name, value)| (name.value.to_owned(), value.value))
            .collect(),
        promotable,
    })
}

/// Warns of IPsrcaddr, which expects the address as heartbeat adds it, and not as xbeat does.
fn warn_of_source_agent(section: &Section<'_>, key: &str) {
    let message =
        format!("{SOURCE_AGENT} fails to stop with an address of xbeat, and the group cannot return");
    let help = "remove it, and write source = true on the address that connections come from";
    section.warn(section.key_span(key), message, help);
}

/// Parses an absolute path, or the name of a script in `directory`.
fn script(section: &Section<'_>, key: &str, example: &str, directory: &str) -> Option<PathBuf> {
    let At { value, span } = section.line(key, example)?;
    if value.contains('/') && !value.starts_with('/') {
        let message =
            format!("`{key}` in [[group.resource]]: \"{value}\" is neither a name nor an absolute path");
        section.error(span, message, format!("write {key} = \"{example}\" for {directory}/{example}"));
    }
    let path = Path::new(directory).join(value);
    if path.ends_with(SOURCE_AGENT) {
        warn_of_source_agent(section, key);
    }
    Some(path)
}

fn filesystem(section: &Section<'_>) -> Option<Filesystem> {
    let optional = |key, example| section.string(key, example).map_or_default(|at| at.value.to_owned());
    let fstype = optional("fstype", "ext4");
    let options = optional("options", "noatime");
    let device = section.line("device", "/dev/drbd0");
    let directory = section.absolute("directory", "/srv/db");
    let device = device?;
    let directory = directory?;
    if !device.value.contains(['/', '=', ':']) && fstype.is_empty() {
        let message = format!("`device` in [[group.resource]]: \"{}\" is not a device", device.value);
        section.error(
            device.span,
            message,
            "write a path, as in device = \"/dev/drbd0\", \"UUID=...\" or \"LABEL=...\"",
        );
    }
    // Processes that use the file system are killed before it is unmounted.
    if directory.value.trim_end_matches('/').is_empty() {
        section.error(
            directory.span,
            "`directory` is the root of all file systems",
            "write a directory below it",
        );
    }
    Some(Filesystem {
        device: device.value.to_owned(),
        directory: PathBuf::from(directory.value),
        fstype,
        options,
    })
}

/// Parses a restart limit such as `restarts = "3 in 5min"`.
pub(super) fn restarts(group: &Section<'_>) -> Restarts {
    let Some(written) = group.string("restarts", "3 in 5min") else { return Restarts::default() };
    let read = written.value.split_once(" in ").and_then(|(most, window)| {
        let most = most.trim().parse().ok()?;
        let window = value::duration(window).ok()?;
        (most <= RESTARTS_MAX && !window.is_zero()).then_some(Restarts { most, window })
    });
    read.unwrap_or_else(|| {
        let message =
            format!("`restarts` in [[group]]: \"{}\" is not a number of restarts in a time", written.value);
        let help = format!("write restarts = \"3 in 5min\", with a number from 0 to {RESTARTS_MAX}");
        group.error(written.span, message, help);
        Restarts::default()
    })
}
