//! Detects resources that conflict with a replicated database, because they would run its server, stop it, or
//! mount over its data.

use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;

use agent_common::NodeSet;

use crate::reader::report::Findings;
use crate::services::{Filesystem, OcfAgent, Postgresql, ServiceKind, ServiceSettings};

/// The OCF agent's default data directory.
const OCF_DIRECTORY: &str = "/var/lib/pgsql/data";

/// A service of any group.
pub(super) struct ListedService {
    pub(super) group: usize,
    pub(super) service: ServiceSettings,
    /// The nodes that run it.
    pub(super) on: NodeSet,
    pub(super) span: Range<usize>,
}

/// Reports the conflicts of each replicated database. `vips` are the virtual IPs of all groups.
pub(super) fn check(listed: &[ListedService], vips: &[IpAddr], findings: &Findings<'_>) {
    for database in listed {
        let Some(addresses) = database.service.kind.replication().map(|settings| settings.addresses) else {
            continue;
        };
        let is_vip = |address: &&String| address.parse().is_ok_and(|address| vips.contains(&address));
        if let Some(address) = addresses.values().find(is_vip) {
            let message = format!("{address} in `addresses` is a virtual IP, which moves to another node");
            findings.error(database.span.clone(), message, "write the node's own address");
        }
        for other in listed.iter().filter(|other| !(other.on & database.on).is_empty()) {
            let conflict = if let ServiceKind::Postgresql(postgresql) = &database.service.kind {
                postgresql_conflict(postgresql, &other.service.kind)
            } else {
                None
            };
            let is_same_group = other.group == database.group;
            if let Some((message, help)) = conflict
                .or_else(|| exclusive_conflict(&database.service, &other.service).filter(|_| is_same_group))
            {
                findings.error(other.span.clone(), message, help);
            }
        }
    }
}

/// Reports an exclusive service in the database's group. It would make a failover wait for fencing, which the
/// database does not need.
fn exclusive_conflict(database: &ServiceSettings, other: &ServiceSettings) -> Option<(String, &'static str)> {
    let message =
        || format!("`{}` is exclusive, and `{}` runs on every node of the group", other.name, database.name);
    let help = "give it a group of its own, or write exclusive = false if two instances are harmless";
    (other.exclusive && !other.kind.replicates()).then(|| (message(), help))
}

/// Reports a service that runs the same server, or mounts the file system with its data.
fn postgresql_conflict(postgresql: &Postgresql, other: &ServiceKind) -> Option<(String, &'static str)> {
    let data = postgresql.directory.as_path();
    let shown = data.display();
    let twice = "remove this one: with type = \"postgresql\", xbeat runs the server on every node";
    match other {
        ServiceKind::Systemd { unit } => is_unit_of(unit, postgresql)
            .then(|| (format!("{unit} is the server in {shown}, which another resource runs"), twice)),
        ServiceKind::Lsb { script } => script.ends_with("init.d/postgresql").then(|| {
            (format!("{} starts the server in {shown}, which another resource runs", script.display()), twice)
        }),
        ServiceKind::Ocf(OcfAgent { agent, parameters, .. }) => {
            let directory = parameters.get("pgdata").map_or(OCF_DIRECTORY, String::as_str);
            (agent == "pgsql" && Path::new(directory) == data).then(|| {
                (format!("this agent runs the server in {shown}, which another resource runs"), twice)
            })
        }
        ServiceKind::Filesystem(Filesystem { directory, .. }) => {
            let overlaps = data.starts_with(directory) || directory.starts_with(data);
            let message = || {
                format!(
                    "{} is mounted on one node, and each node needs its data in {shown}",
                    directory.display()
                )
            };
            let help = "mount it on every node by /etc/fstab. For one database on a shared disk, write type = \"systemd\" and its unit";
            overlaps.then(|| (message(), help))
        }
        ServiceKind::Heartbeat { .. }
        | ServiceKind::Drbd { .. }
        | ServiceKind::Postgresql(_)
        | ServiceKind::Redis(_)
        | ServiceKind::Mariadb(_) => None,
    }
}

/// Returns whether the unit runs the server. Without `unit` in the configuration, this goes by the
/// distributions' naming conventions.
fn is_unit_of(unit: &str, postgresql: &Postgresql) -> bool {
    if let Some(own) = &postgresql.unit {
        return own == unit;
    }
    let parts: Vec<&str> = postgresql.directory.iter().filter_map(|part| part.to_str()).collect();
    match parts.as_slice() {
        // Debian's unit without an instance starts all servers.
        ["/", "var", "lib", "postgresql", version, name] => {
            unit == "postgresql.service" || unit == format!("postgresql@{version}-{name}.service")
        }
        ["/", "var", "lib", "pgsql", "data"] => unit == "postgresql.service",
        ["/", "var", "lib", "pgsql", version, "data"] => unit == format!("postgresql-{version}.service"),
        _ => false,
    }
}
