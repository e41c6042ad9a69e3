//! Parses resources of `type = "postgresql"`: one server on each eligible node of the group.

use crate::reader::replication::{self, EligibleNodes};
use crate::reader::section::{At, Section};
use crate::reader::unit::unit;
use crate::services::{ChannelBinding, Postgresql};

const DIRECTORY: &str = "/var/lib/postgresql/15/main";
const ROLE: &str = "xbeat";
const CHANNEL_BINDING: [(&str, ChannelBinding); 2] =
    [("require", ChannelBinding::Require), ("disable", ChannelBinding::Disable)];
/// PostgreSQL truncates longer names.
const ROLE_MAX: usize = 63;

pub(super) fn postgresql(section: &Section<'_>, eligible: &EligibleNodes<'_>) -> Option<Postgresql> {
    replication::check_common(section, eligible, "PostgreSQL");
    let synchronous = replication::synchronous(section, eligible);
    let unit = section.has("unit").then(|| unit(section)).flatten();
    let role = role(section);
    let addresses = replication::addresses(section, eligible);
    Some(Postgresql {
        directory: replication::directory(section, "PostgreSQL", DIRECTORY, "SHOW data_directory")?,
        synchronous,
        role,
        addresses,
        port: section.integer("port", 1..=u64::from(u16::MAX)).and_then(|at| u16::try_from(at.value).ok()),
        unit,
        user: replication::user(section, "postgres"),
        stall_timeout: replication::stall_timeout(section),
        recovery_timeout: replication::recovery_timeout(section, synchronous),
        max_lag: replication::max_lag(section, eligible, synchronous),
        channel_binding: section.choice("channel_binding", &CHANNEL_BINDING).map(|at| at.value),
    })
}

fn role(section: &Section<'_>) -> String {
    let Some(At { value, span }) = section.string("role", ROLE) else { return ROLE.to_owned() };
    let is_known = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    if value.is_empty() || value.len() > ROLE_MAX || !value.chars().all(is_known) {
        let message =
            format!("`role` in [[group.resource]]: \"{value}\" is not the name of a role for xbeat");
        let help = format!("write 1 to {ROLE_MAX} letters, digits, '_' and '-', as in role = \"{ROLE}\"");
        section.error(span, message, help);
    }
    value.to_owned()
}
