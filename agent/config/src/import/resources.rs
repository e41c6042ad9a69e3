//! Maps the scripts in haresources to xbeat's resource types, and builds the groups.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::import::{Call, Cluster, Diagnostics, FILL_IN, Line, Machine, Script};
use crate::services::{CheckSettings, Filesystem, OcfAgent, ServiceKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    /// The eligible nodes, most preferred first.
    pub prefer: Vec<String>,
    pub auto_failback: bool,
    pub failback_delay: Duration,
    /// In start order.
    pub resources: Vec<Resource>,
    pub checks: Vec<CheckSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Address(Address),
    Service(ServiceKind),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub address: IpAddr,
    pub prefix: Option<u8>,
    pub interface: Option<String>,
    /// Whether it is the source address of outgoing connections.
    pub source: bool,
}

/// The reason why a script's arguments cannot be converted.
#[derive(Debug, Error)]
enum ArgumentError {
    #[error("`{address}` is not an IP address")]
    InvalidAddress { address: String },
    #[error("heartbeat expects other arguments")]
    Unexpected,
    #[error("heartbeat's {agent} has at most {max} arguments")]
    TooMany { agent: String, max: usize },
}

/// heartbeat's scripts that only wrap the OCF agent of the same name, each with the agent's parameters in
/// argument order.
const AGENTS: &[(&str, &[&str])] = &[
    ("AudibleAlarm", &["nodelist"]),
    ("Delay", &["startdelay", "stopdelay"]),
    ("ICP", &["driveid", "device"]),
    ("LVM", &["volgrpname"]),
    ("LinuxSCSI", &["scsi"]),
    ("MailTo", &["email", "subject"]),
    ("Raid1", &["raidconf", "raiddev"]),
    ("SendArp", &["ip", "nic"]),
    ("ServeRAID", &["serveraid", "mergegroup"]),
    ("WAS", &["config"]),
    ("WinPopup", &["hostfile"]),
    ("Xinetd", &["service"]),
    ("apache", &["configfile"]),
    ("db2", &["instance"]),
    ("ids", &["informixdir", "informixserver", "onconfig"]),
    ("ldirectord", &["configfile"]),
    ("portblock", &["protocol", "portno", "action"]),
];

/// Converts each line of haresources to a group.
pub fn groups(
    lines: &[Line],
    main: &Cluster,
    machine: &Machine,
    diagnostics: &mut Diagnostics,
) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    let mut missing = Vec::new();
    let mut sources = Vec::new();
    for line in lines {
        let mut resources = Vec::new();
        for call in &line.calls {
            if call.wants_every_drbd() && !machine.drbd.is_empty() {
                let drbd =
                    |resource: &String| Resource::Service(ServiceKind::Drbd { resource: resource.clone() });
                resources.extend(machine.drbd.iter().map(drbd));
                continue;
            }
            if call.script == "IPsrcaddr" {
                sources.push((line.number, call));
                continue;
            }
            match resource(call, machine) {
                Ok(resource) => {
                    if resource.needs_script() && !machine.scripts.contains_key(&call.script) {
                        missing.push(format!("`{}`", call.script));
                    }
                    report_differences(call, &resource, &resources, line.number, diagnostics);
                    resources.push(resource);
                }
                Err(why) => diagnostics.error(line.number, format!("`{call}` was not imported: {why}")),
            }
        }
        // heartbeat's groups have no names. Messages would be confusing if one had that of a node.
        let mut names =
            (1..).map(|number| format!("group{number}")).filter(|name| !main.nodes.contains(name));
        let others = main.nodes.iter().filter(|node| **node != line.node);
        groups.push(Group {
            name: names.find(|name| groups.iter().all(|group| group.name != *name)).unwrap_or_default(),
            prefer: std::iter::once(&line.node).chain(others).cloned().collect(),
            // With `legacy`, each node takes its own groups back.
            auto_failback: main.auto_failback.unwrap_or(true),
            failback_delay: Duration::ZERO,
            resources,
            checks: Vec::new(),
        });
    }
    missing.sort_unstable();
    missing.dedup();
    if let Some(node) = machine.node.as_ref().filter(|_| !missing.is_empty()) {
        let names = missing.join(", ");
        diagnostics.error(
            0,
            format!(
                "{node} has no unit and no script for {names}: install it, or correct the name in xbeat.toml"
            ),
        );
    }
    for (number, call) in sources {
        if !mark_source(call, &mut groups) {
            let why = "no group has this address: write source = true on the one that connections come from";
            diagnostics.error(number, format!("`{call}` was not imported: {why}"));
        }
    }
    leave_out_shared(&mut groups, diagnostics);
    groups
}

/// Reports where xbeat runs a resource differently. `earlier` are those before it in its group.
fn report_differences(
    call: &Call,
    resource: &Resource,
    earlier: &[Resource],
    line: usize,
    diagnostics: &mut Diagnostics,
) {
    match resource {
        Resource::Service(ServiceKind::Heartbeat { .. } | ServiceKind::Lsb { .. }) => {
            let text = format!(
                "unlike heartbeat, xbeat polls `{} status`, and restarts or fails over unless it reports a running service: test that",
                call.script
            );
            diagnostics.warning(line, text);
        }
        Resource::Service(_) => {
            diagnostics.note(
                line,
                "unlike heartbeat, xbeat monitors services, and limits the time of a start or stop",
            );
        }
        Resource::Address(Address { address, .. }) => {
            if earlier.iter().any(|resource| matches!(resource, Resource::Service(_))) {
                let text = format!(
                    "{address} is added before the services start, but clients reach it only once they run"
                );
                diagnostics.note(line, text);
            }
            for option in call.arguments.iter().flat_map(|argument| argument.split('/').skip(2)) {
                if option.contains(':') {
                    diagnostics.note(line, dropped_label(option));
                } else if option.parse::<Ipv4Addr>().is_ok() {
                    diagnostics.note(line, format!("the broadcast address {option} was left out"));
                }
            }
        }
    }
}

/// Returns the note for an address label.
pub(super) fn dropped_label(label: &str) -> String {
    format!("the label {label} was left out: `ip address` shows the address, but `ifconfig` does not")
}

/// Converts `IPsrcaddr` to `source = true`. Returns whether a group has the address.
fn mark_source(call: &Call, groups: &mut [Group]) -> bool {
    let [wanted] = call.arguments.as_slice() else { return false };
    let Some(wanted) = Address::read(wanted) else { return false };
    let resources = groups.iter_mut().flat_map(|group| &mut group.resources);
    for resource in resources {
        if let Resource::Address(address) = resource
            && address.address == wanted.address
        {
            address.source = true;
            return true;
        }
    }
    false
}

/// Removes services that appear in groups of different nodes. They run on all of those nodes, so a failover
/// of one group must not stop them.
fn leave_out_shared(groups: &mut [Group], diagnostics: &mut Diagnostics) {
    let all = groups.to_vec();
    for group in groups {
        group.resources.retain(|resource| {
            let name = match resource {
                Resource::Service(ServiceKind::Systemd { unit }) => unit.clone(),
                Resource::Service(ServiceKind::Lsb { script }) => script.display().to_string(),
                Resource::Address(_) | Resource::Service(_) => return true,
            };
            let is_shared = all.iter().any(|other| other.prefer.first() != group.prefer.first() && other.resources.contains(resource));
            if is_shared {
                diagnostics.error(0, format!("`{name}` was left out, since groups of several nodes have it: start it at boot on every node"));
            }
            !is_shared
        });
    }
}

impl Resource {
    /// Returns whether the resource needs a unit or script that the operator installed.
    const fn needs_script(&self) -> bool {
        match self {
            Self::Service(
                ServiceKind::Systemd { .. } | ServiceKind::Lsb { .. } | ServiceKind::Heartbeat { .. },
            ) => true,
            Self::Address(_)
            | Self::Service(
                ServiceKind::Ocf(_)
                | ServiceKind::Filesystem(_)
                | ServiceKind::Drbd { .. }
                | ServiceKind::Postgresql(_)
                | ServiceKind::Redis(_)
                | ServiceKind::Mariadb(_),
            ) => false,
        }
    }
}

fn resource(call: &Call, machine: &Machine) -> Result<Resource, ArgumentError> {
    let Call { script, arguments } = call;
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let service = |kind| Ok(Resource::Service(kind));
    match (script.as_str(), arguments.as_slice()) {
        ("IPaddr" | "IPaddr2" | "IPv6addr", [address]) => Address::read(address)
            .map(Resource::Address)
            .ok_or_else(|| ArgumentError::InvalidAddress { address: (*address).to_owned() }),
        ("Filesystem", [device, directory, rest @ ..]) if rest.len() <= 2 => {
            service(ServiceKind::Filesystem(Filesystem {
                device: device_of(device),
                directory: PathBuf::from(directory),
                fstype: rest.first().copied().unwrap_or_default().to_owned(),
                options: rest.get(1).copied().unwrap_or_default().to_owned(),
            }))
        }
        ("drbddisk", []) => service(ServiceKind::Drbd { resource: format!("{FILL_IN}the DRBD resource") }),
        ("drbddisk", [resource]) => service(ServiceKind::Drbd { resource: (*resource).to_owned() }),
        ("IPaddr" | "IPaddr2" | "IPv6addr" | "Filesystem" | "drbddisk", _) => Err(ArgumentError::Unexpected),
        (name, arguments) => match AGENTS.iter().find(|(agent, _)| *agent == name) {
            Some((agent, names)) => {
                let parameters = parameters(agent, names, arguments)?;
                let provider = "heartbeat".to_owned();
                let agent = (*agent).to_owned();
                service(ServiceKind::Ocf(OcfAgent { provider, agent, parameters, promotable: false }))
            }
            None => service(custom_service(call, machine)),
        },
    }
}

fn parameters(
    agent: &str,
    names: &[&str],
    arguments: &[&str],
) -> Result<BTreeMap<String, String>, ArgumentError> {
    // SendArp takes `address/interface`.
    let split: Vec<&str> = arguments.iter().flat_map(|argument| argument.split('/')).collect();
    let arguments = if agent == "SendArp" { &split } else { arguments };
    if arguments.len() > names.len() {
        return Err(ArgumentError::TooMany { agent: agent.to_owned(), max: names.len() });
    }
    let mut parameters: BTreeMap<&str, String> =
        names.iter().copied().zip(arguments.iter().map(|argument| (*argument).to_owned())).collect();
    match (agent, arguments.first()) {
        ("Delay", first) => {
            // By default, Delay also sleeps in its monitor action.
            parameters.insert("mondelay", "0".to_owned());
            parameters.insert("startdelay", first.unwrap_or(&"10").to_string());
        }
        ("WinPopup", None) => _ = parameters.insert("hostfile", "hosts".to_owned()),
        ("ldirectord", Some(file)) if !file.starts_with('/') => {
            parameters.insert("configfile", format!("/etc/ha.d/{file}"));
        }
        ("WAS", Some(port)) if port.parse::<u16>().is_ok() => {
            parameters = BTreeMap::from([("port", (*port).to_owned())]);
        }
        (_, _) => {}
    }
    Ok(parameters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Converts a call of a custom script or a system service.
fn custom_service(call: &Call, machine: &Machine) -> ServiceKind {
    let name = &call.script;
    let arguments = call.arguments.clone();
    match machine.scripts.get(name) {
        Some(Script::Unit(unit)) if arguments.is_empty() => ServiceKind::Systemd { unit: unit.clone() },
        Some(Script::Init) if arguments.is_empty() => ServiceKind::Lsb { script: name.into() },
        // Only the heartbeat type passes arguments to an init script.
        Some(Script::Unit(_) | Script::Init) => {
            ServiceKind::Heartbeat { script: PathBuf::from("/etc/init.d").join(name), arguments }
        }
        None if arguments.is_empty() => ServiceKind::Systemd { unit: format!("{name}.service") },
        Some(Script::ResourceD) | None => ServiceKind::Heartbeat { script: name.into(), arguments },
    }
}

/// Converts mount(8)'s `-L` and `-U` options to `LABEL=` and `UUID=`.
fn device_of(text: &str) -> String {
    match text.split_at_checked(2) {
        Some(("-L", label)) => format!("LABEL={label}"),
        Some(("-U", uuid)) => format!("UUID={uuid}"),
        Some(_) | None => text.to_owned(),
    }
}

impl Address {
    /// Parses `address/mask/interface:label/broadcast` or `address/mask/broadcast`. Only the address is
    /// required.
    pub(super) fn read(text: &str) -> Option<Self> {
        let mut parts = text.split('/').filter(|part| !part.is_empty());
        let address: IpAddr = parts.next()?.parse().ok()?;
        let prefix = parts.next().and_then(|mask| prefix(mask, address));
        let interface = parts.next().filter(|part| !part.starts_with(|c: char| c.is_ascii_digit()));
        let interface = interface.and_then(|interface| interface.split(':').next()).map(str::to_owned);
        Some(Self { address, prefix, interface, source: false })
    }
}

/// Parses a prefix length, or a netmask such as `255.255.255.0`.
fn prefix(mask: &str, address: IpAddr) -> Option<u8> {
    let max = if address.is_ipv4() { 32 } else { 128 };
    if let Ok(bits) = mask.parse::<u8>() {
        return (1..=max).contains(&bits).then_some(bits);
    }
    let mask = u32::from(mask.parse::<Ipv4Addr>().ok()?);
    let ones = mask.leading_ones();
    (address.is_ipv4() && ones > 0 && ones == mask.count_ones()).then(|| u8::try_from(ones).ok()).flatten()
}
