//! Writes the `[[group]]` sections of an import, with their resources and checks.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use super::Sources;
use super::values::{list, on_nodes, run, user};
use crate::import::cluster::Medium;
use crate::import::resources::{Address, Resource};
use crate::import::{Diagnostics, FILL_IN};
use crate::reader;
use crate::services::{
    CheckMode, CheckSettings, Filesystem, Mariadb, OcfAgent, Postgresql, Probe, Redis, ServiceKind,
    Thresholds, is_database,
};
use crate::value::{key, quoted, show_duration};

/// The comment above the first exclusive group.
const EXCLUSIVE_COMMENT: &str = "\
# Disks and services with `exclusive = true` never run on two nodes at once. When the holder of such a group
# fails, it is fenced first, so each node needs a [[fence]]. Write `exclusive = false` wherever two running
# instances are harmless.
";

pub(super) fn groups(sources: &Sources<'_>, text: &mut String, diagnostics: &mut Diagnostics) {
    let mut exclusive_groups = Vec::new();
    let vips = sources.vips();
    for group in sources.groups {
        text.push('\n');
        if group.resources.iter().any(Resource::is_exclusive) {
            if exclusive_groups.is_empty() {
                text.push_str(EXCLUSIVE_COMMENT);
            }
            exclusive_groups.push(group.name.as_str());
        }
        let _ = writeln!(text, "[[group]]\nname = {}", quoted(&group.name));
        // `prefer` defaults to the order of the nodes, so placeholders need not be repeated.
        let is_known = sources.main.nodes.iter().all(|node| !node.starts_with(FILL_IN));
        if is_known || group.prefer != sources.main.nodes {
            let _ = writeln!(text, "prefer = {}", list(&group.prefer));
        }
        let _ = writeln!(text, "auto_failback = {}", group.auto_failback);
        if !group.failback_delay.is_zero() {
            let _ = writeln!(text, "failback_delay = \"{}\"", show_duration(group.failback_delay));
        }
        if group.resources.iter().any(|resource| needs_gateway_probe(resource, sources, &vips)) {
            text.push_str("gateway_probe = true\n");
        }
        for resource in &group.resources {
            text.push_str("[[group.resource]]\n");
            match resource {
                Resource::Address(address) => ip(address, sources, &vips, text),
                Resource::Service(kind) => {
                    service(kind, text);
                    if may_replicate(kind) {
                        text.push_str("# If each node has data of its own, write only type = \"mariadb\" or \"mysql\": docs/mariadb.md, docs/mysql.md\n");
                    }
                    let is_database = matches!(kind, ServiceKind::Systemd { unit } if is_database(unit));
                    if is_database || reader::services::is_exclusive(kind).is_none() {
                        let _ = writeln!(text, "exclusive = {}", resource.is_exclusive());
                    }
                }
            }
        }
        let has_services = group.resources.iter().any(|resource| matches!(resource, Resource::Service(_)));
        let ranking = group.checks.iter().filter(|check| check.mode == CheckMode::Prefer);
        let weights: BTreeSet<u8> = ranking.map(|check| check.weight.0).collect();
        for settings in &group.checks {
            check(settings, text);
            // Equal weights rank the nodes as the default does.
            if settings.mode == CheckMode::Prefer && weights.len() > 1 {
                let _ = writeln!(text, "weight = {}", settings.weight.0);
            }
            if has_services {
                text.push_str("scope = \"every-node\"\n");
            }
            text.push_str(&on_nodes(settings.nodes, &sources.main.nodes));
        }
    }
    if exclusive_groups.is_empty() || !sources.main.fences.is_empty() {
        return;
    }
    let groups = exclusive_groups.join(", ");
    diagnostics.error(0, format!("groups {groups} lack a fence: name a fence agent for each node. Without a fence device, delete [[fence]]: when a node fails, its group then waits for `xbeat confirm-down`"));
    for node in &sources.main.nodes {
        let agent = quoted(&format!("{FILL_IN}the fence agent for {node}, such as fence_ipmilan"));
        let _ = write!(text, "\n[[fence]]\nnode = {}\nagent = {agent}\n", quoted(node));
    }
}

impl Resource {
    /// Returns whether two nodes must never run it at once. If only the operator can know, it is assumed to
    /// be exclusive.
    fn is_exclusive(&self) -> bool {
        match self {
            Self::Address(_) => false,
            // This script only sets the direction of LVS connection synchronization.
            Self::Service(ServiceKind::Heartbeat { script, .. }) => script != Path::new("LVSSyncDaemonSwap"),
            Self::Service(ServiceKind::Systemd { unit }) => is_database(unit),
            Self::Service(kind) => reader::services::is_exclusive(kind).unwrap_or(true),
        }
    }
}

/// Returns whether the service looks like MariaDB or MySQL, which xbeat could replicate. It may also be on a
/// shared disk.
fn may_replicate(kind: &ServiceKind) -> bool {
    let name = match kind {
        ServiceKind::Systemd { unit } => unit.clone(),
        ServiceKind::Lsb { script } | ServiceKind::Heartbeat { script, .. } => script.display().to_string(),
        ServiceKind::Ocf(OcfAgent { agent, .. }) => agent.clone(),
        ServiceKind::Filesystem(_)
        | ServiceKind::Drbd { .. }
        | ServiceKind::Postgresql(_)
        | ServiceKind::Redis(_)
        | ServiceKind::Mariadb(_) => return false,
    };
    ["mariadb", "mysql"].iter().any(|known| name.contains(known))
}

/// Returns whether the resource is a VIP for whose interface heartbeats cannot show which node has lost it.
fn needs_gateway_probe(resource: &Resource, sources: &Sources<'_>, vips: &[IpAddr]) -> bool {
    let Resource::Address(Address { address, interface, .. }) = resource else { return false };
    let interface = interface.as_deref().or_else(|| Some(sources.machine.route(*address, None, vips)?.0));
    let has_link = sources.main.media.iter().any(|medium| match medium {
        Medium::Ucast { device, .. } | Medium::Bcast { device, .. } | Medium::Mcast { device, .. } => {
            interface == Some(device)
        }
        Medium::Serial { .. } => false,
    });
    sources.main.nodes.len() <= 2 || !has_link
}

fn ip(address: &Address, sources: &Sources<'_>, vips: &[IpAddr], text: &mut String) {
    let Address { address, prefix, interface, source } = address;
    let route = sources.machine.route(*address, interface.as_deref(), vips);
    // The address also works without a prefix length: the node has a route to its subnet, from which
    // heartbeat took the length.
    let prefix = prefix.or(route.map(|(_, prefix)| prefix)).map_or_default(|prefix| format!("/{prefix}"));
    let interface = interface.as_deref().or(route.map(|(interface, _)| interface));
    let unknown = format!("{FILL_IN}the interface of {address}");
    let interface = quoted(interface.unwrap_or(&unknown));
    let _ = write!(text, "type = \"ip\"\naddress = \"{address}{prefix}\"\ninterface = {interface}\n");
    if *source {
        text.push_str("source = true\n");
    }
}

fn service(kind: &ServiceKind, text: &mut String) {
    let _ = match kind {
        ServiceKind::Systemd { unit } => write!(text, "type = \"systemd\"\nunit = {}\n", quoted(unit)),
        ServiceKind::Ocf(OcfAgent { provider, agent, parameters, .. }) => {
            let agent = quoted(&format!("{provider}:{agent}"));
            let _ = write!(text, "type = \"ocf\"\nagent = {agent}\n");
            let parameters: Vec<String> =
                parameters.iter().map(|(name, value)| format!("{} = {}", key(name), quoted(value))).collect();
            match parameters.as_slice() {
                [] => Ok(()),
                parameters => writeln!(text, "parameters = {{ {} }}", parameters.join(", ")),
            }
        }
        ServiceKind::Lsb { script } => {
            write!(text, "type = \"lsb\"\nservice = {}\n", quoted(&script.to_string_lossy()))
        }
        ServiceKind::Heartbeat { script, arguments } => {
            let _ = write!(text, "type = \"heartbeat\"\nscript = {}\n", quoted(&script.to_string_lossy()));
            if arguments.is_empty() { Ok(()) } else { writeln!(text, "arguments = {}", list(arguments)) }
        }
        ServiceKind::Filesystem(Filesystem { device, directory, fstype, options }) => {
            let directory = quoted(&directory.to_string_lossy());
            let _ =
                write!(text, "type = \"filesystem\"\ndevice = {}\ndirectory = {directory}\n", quoted(device));
            let given =
                [("fstype", fstype), ("options", options)].into_iter().filter(|(_, value)| !value.is_empty());
            given.for_each(|(key, value)| _ = writeln!(text, "{key} = {}", quoted(value)));
            Ok(())
        }
        ServiceKind::Drbd { resource } => write!(text, "type = \"drbd\"\nresource = {}\n", quoted(resource)),
        ServiceKind::Postgresql(Postgresql { directory, .. }) => {
            write!(text, "type = \"postgresql\"\ndirectory = {}\n", quoted(&directory.to_string_lossy()))
        }
        ServiceKind::Redis(Redis { unit, .. }) => write!(text, "type = \"redis\"\nunit = {}\n", quoted(unit)),
        ServiceKind::Mariadb(Mariadb { dialect, unit, .. }) => {
            write!(text, "type = \"{}\"\nunit = {}\n", dialect.word(), quoted(unit))
        }
    };
}

/// Writes a check. It supports only the probes that an import creates.
fn check(settings: &CheckSettings, text: &mut String) {
    let CheckSettings { name, probe, interval, timeout, mode, thresholds, .. } = settings;
    text.push_str("[[group.check]]\n");
    let _ = match probe {
        Probe::Tcp { address } => writeln!(text, "type = \"tcp\"\naddress = \"{address}\""),
        Probe::Process { name } => writeln!(text, "type = \"process\"\nname = {}", quoted(name)),
        Probe::Exec { run: program, arguments, user: name } => {
            writeln!(text, "type = \"exec\"\nrun = {}{}", run(program, arguments), user(name.as_deref()))
        }
        Probe::Http { .. } | Probe::Unix { .. } => Ok(()),
    };
    if let Some(name) = name.as_ref().filter(|_| !matches!(probe, Probe::Process { .. })) {
        let _ = writeln!(text, "name = {}", quoted(name));
    }
    let _ = writeln!(text, "interval = \"{}\"", show_duration(*interval));
    if timeout != interval {
        let _ = writeln!(text, "timeout = \"{}\"", show_duration(*timeout));
    }
    for (key, count, default) in [
        ("rise", thresholds.rise, Thresholds::DEFAULT.rise),
        ("fall", thresholds.fall, Thresholds::DEFAULT.fall),
    ] {
        if count != default {
            let _ = writeln!(text, "{key} = {count}");
        }
    }
    if *mode == CheckMode::Require {
        text.push_str("mode = \"require\"\n");
    }
}
