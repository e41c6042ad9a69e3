//! `type = "mariadb"` and `"mysql"`: a server on each of the two nodes that may serve the group.

use std::ops::RangeInclusive;

use crate::reader::replicas::{self, Owners};
use crate::reader::section::Section;
use crate::reader::unit::unit;
use crate::services::{Dialect, Mariadb};

/// Where all packages put them.
const DIRECTORY: &str = "/var/lib/mysql";
/// A commit waits for one replica, and the server does not say for which. So of two replicas nobody would know which has everything.
const COPIES_MAX: usize = 2;
/// A process of the server's user listens for a copy.
const UNPRIVILEGED_PORTS: RangeInclusive<u64> = 1024..=65_535;

pub(super) fn mariadb(section: &Section<'_>, dialect: Dialect, owners: &Owners<'_>) -> Option<Mariadb> {
    let name = dialect.name();
    replicas::look(section, owners, name);
    if owners.prefer.len() > COPIES_MAX {
        section.error(
            section.span(),
            format!(
                "{} nodes may serve this {name}, and it can have two copies: with more, nobody knows which has the newest rows",
                owners.prefer.len()
            ),
            "write two nodes into the group's `prefer`; the others vote",
        );
    }
    let directory = if section.has("directory") {
        replicas::directory(section, name, DIRECTORY, "SELECT @@datadir")?
    } else {
        DIRECTORY.into()
    };
    Some(Mariadb {
        dialect,
        directory,
        synchronous: replicas::synchronous(section, owners),
        addresses: replicas::addresses(section, owners),
        unit: if section.has("unit") { unit(section)? } else { format!("{}.service", dialect.word()) },
        user: replicas::user(section, "mysql"),
        copy_port: section
            .integer("copy_port", UNPRIVILEGED_PORTS)
            .and_then(|port| u16::try_from(port.value).ok()),
        stall_timeout: replicas::stall_timeout(section),
    })
}
