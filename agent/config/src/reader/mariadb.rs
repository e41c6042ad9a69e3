//! Parses resources of `type = "mariadb"` and `"mysql"`: one server on each of the group's two eligible
//! nodes.

use std::ops::RangeInclusive;

use crate::reader::replication::{self, EligibleNodes};
use crate::reader::section::Section;
use crate::reader::unit::unit;
use crate::services::{Dialect, Mariadb};

/// The default data directory of all packages.
const DIRECTORY: &str = "/var/lib/mysql";
/// A commit waits for one replica, and the server does not report which. With two replicas, the one with all
/// data would be unknown.
const INSTANCES_MAX: usize = 2;
/// The listener for a clone runs as the server's user.
const UNPRIVILEGED_PORTS: RangeInclusive<u64> = 1024..=65_535;

pub(super) fn mariadb(
    section: &Section<'_>,
    dialect: Dialect,
    eligible: &EligibleNodes<'_>,
) -> Option<Mariadb> {
    let name = dialect.name();
    replication::check_common(section, eligible, name);
    if eligible.prefer.len() > INSTANCES_MAX {
        section.error(
            section.span(),
            format!(
                "{} nodes may serve this {name}, but it supports only two instances: with more, the one with the newest rows would be unknown",
                eligible.prefer.len()
            ),
            "write two nodes into the group's `prefer`; the others vote",
        );
    }
    let directory = if section.has("directory") {
        replication::directory(section, name, DIRECTORY, "SELECT @@datadir")?
    } else {
        DIRECTORY.into()
    };
    let synchronous = replication::synchronous(section, eligible);
    Some(Mariadb {
        dialect,
        directory,
        synchronous,
        addresses: replication::addresses(section, eligible),
        unit: if section.has("unit") { unit(section)? } else { format!("{}.service", dialect.word()) },
        user: replication::user(section, "mysql"),
        copy_port: section
            .integer("copy_port", UNPRIVILEGED_PORTS)
            .and_then(|port| u16::try_from(port.value).ok()),
        stall_timeout: replication::stall_timeout(section),
        recovery_timeout: replication::recovery_timeout(section, synchronous),
        max_lag: replication::max_lag(section, eligible, synchronous),
    })
}
