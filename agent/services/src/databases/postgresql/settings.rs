//! Reads and writes `xbeat.conf`, which holds xbeat's settings and persistent state. Where xbeat only
//! supplies a default, the user's own setting wins.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use agent_core::replication::PersistentState;
use sha2::{Digest as _, Sha256};
use tracing::info;

use super::instance::{Instance, XBEAT_CONF, parse_setting};

const HEADING: &str =
    "# Written by xbeat. Settings of your own belong in another file: they count where both have one.\n";
/// Defaults that make a replica reconnect quickly, and let a former primary be rewound instead of cloned. The
/// user may override them.
const DEFAULTS: [(&str, &str); 5] = [
    ("wal_log_hints", "on"),
    ("wal_keep_size", "1GB"),
    ("wal_receiver_timeout", "5s"),
    ("wal_retrieve_retry_interval", "200ms"),
    ("hot_standby", "on"),
];

/// Limits the WAL that a replica keeps for unused slots, as from its time as primary. It would also invalidate
/// synchronized slots, so in their presence `replica_slots` applies the limit.
pub(super) const MAX_SLOT_WAL_KEEP_SIZE: &str = "max_slot_wal_keep_size";
const UNLIMITED: &str = "-1";
const REPLICA_SLOT_KEEP_SIZE: &str = "1GB";

const RESTART_AFTER_CRASH: &str = "restart_after_crash";
/// Lists the physical slots that logical walsenders wait for.
const SYNCHRONIZED_STANDBY_SLOTS: &str = "synchronized_standby_slots";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// The system identifier that the settings were written for. xbeat has never managed a cluster with a
    /// different one.
    pub(super) system_id: u64,
    /// The server's group. Servers of other groups may run on the same nodes.
    pub(super) group: String,
    /// The persistent state. Its standbys are written as `synchronous_standby_names`.
    pub(super) state: PersistentState,
    /// Set if the postmaster must exit when a backend crashes, instead of recovering with the gate open.
    pub(super) exits_on_crash: bool,
    /// The connection string for the primary. Empty if no primary is known yet.
    pub(super) primary_conninfo: String,
    /// Set if the server is a replica. It is not stored.
    pub(super) is_replica: bool,
    /// The replica's slot on the primary, or empty.
    pub(super) slot: String,
    /// Set if the primary had failover slots when it was last asked.
    pub(super) has_failover_slots: bool,
    /// The slots of the replicas that must receive a change before logical subscribers do.
    pub(super) standby_slots: BTreeSet<String>,
    /// The settings that the user has set in another file.
    pub(super) user_settings: BTreeSet<String>,
    /// The nodes on which channel binding has succeeded, and is now required.
    pub(super) verified_nodes: BTreeSet<String>,
}

impl Settings {
    /// Reads the settings that were last written. This may block.
    pub(super) fn read(instance: &Instance) -> io::Result<Self> {
        Ok(instance.owner.read_if_exists(&file(instance)?)?.map_or_default(|text| Self::parse(&text)))
    }

    /// Writes the settings, and makes sure that the server includes them. Returns whether anything changed.
    /// This may block.
    pub(super) fn write(&self, instance: &Instance) -> io::Result<bool> {
        let is_new = self.write_to(instance, &file(instance)?)?;
        Ok(include(instance, &instance.config)? || is_new)
    }

    /// Writes the settings into a clone that has not yet replaced the data directory.
    pub(super) fn write_into(&self, instance: &Instance, clone: &Path) -> io::Result<bool> {
        if instance.has_external_config() {
            return self.write(instance);
        }
        self.write_to(instance, &clone.join(XBEAT_CONF))?;
        include(instance, &clone.join(instance.config.file_name().unwrap_or_default()))
    }

    fn write_to(&self, instance: &Instance, file: &Path) -> io::Result<bool> {
        let text = self.text();
        if instance.owner.try_read(file)?.is_some_and(|found| found == text) {
            return Ok(false);
        }
        instance.owner.replace(file, &text, 0o644)?;
        Ok(true)
    }

    /// Returns the value of `synchronous_standby_names`.
    pub(super) fn standbys(&self) -> String {
        standbys(&self.state.standbys)
    }

    /// Returns whether a replica may have synchronized slots that a subscriber needs.
    pub(super) const fn spares_slots(&self) -> bool {
        self.has_failover_slots || !self.slot.is_empty()
    }

    /// Returns the value of `xbeat.digest`, which tells whether a server has loaded these settings.
    pub(super) fn digest(&self) -> String {
        hex::encode(Sha256::digest(self.lines()))
    }

    fn text(&self) -> String {
        format!("{}xbeat.digest = {}\n", self.lines(), quoted(&self.digest()))
    }

    fn lines(&self) -> String {
        let mut text = HEADING.to_owned();
        let mut line = |name: &str, value: &str| {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{name} = {}", quoted(value));
        };
        line("xbeat.system", &self.system_id.to_string());
        line("xbeat.group", &self.group);
        line("xbeat.successors", &self.state.sync_set_line());
        line("xbeat.proven", &self.verified_nodes.iter().map(String::as_str).collect::<Vec<_>>().join(" "));
        if !self.state.source.is_empty() {
            line("xbeat.source", &self.state.source);
        }
        if self.state.is_ahead {
            line("xbeat.ahead", "on");
        }
        if self.has_failover_slots {
            line("xbeat.failover_slots", "on");
        }
        line("primary_conninfo", &self.primary_conninfo);
        line("synchronous_standby_names", &self.standbys());
        // Versions before 17 have neither slot synchronization nor its settings.
        if self.is_replica && !self.slot.is_empty() {
            line("primary_slot_name", &self.slot);
            line("sync_replication_slots", "on");
            line("hot_standby_feedback", "on");
        }
        if !self.standby_slots.is_empty() {
            line(
                SYNCHRONIZED_STANDBY_SLOTS,
                &self.standby_slots.iter().map(String::as_str).collect::<Vec<_>>().join(", "),
            );
        }
        let keep_size =
            if self.is_replica && !self.spares_slots() { REPLICA_SLOT_KEEP_SIZE } else { UNLIMITED };
        let defaults = DEFAULTS.iter().copied().chain([
            (MAX_SLOT_WAL_KEEP_SIZE, keep_size),
            (RESTART_AFTER_CRASH, if self.exits_on_crash { "off" } else { "on" }),
        ]);
        for (name, value) in defaults.filter(|(name, _)| !self.user_settings.contains(*name)) {
            line(name, value);
        }
        text
    }

    fn parse(text: &str) -> Self {
        let value = |name| unquoted(text, name).unwrap_or_default();
        let standbys = parse_standbys(&value("synchronous_standby_names"));
        let is_set_by_user = |name: &&str| parse_setting(text, name).is_none();
        Self {
            system_id: value("xbeat.system").parse().unwrap_or_default(),
            group: value("xbeat.group"),
            state: PersistentState {
                standbys,
                source: value("xbeat.source"),
                is_ahead: value("xbeat.ahead") == "on",
                ..PersistentState::from_sync_set_line(&value("xbeat.successors"))
            },
            exits_on_crash: value(RESTART_AFTER_CRASH) == "off",
            primary_conninfo: value("primary_conninfo"),
            is_replica: false,
            has_failover_slots: value("xbeat.failover_slots") == "on",
            slot: value("primary_slot_name"),
            standby_slots: value(SYNCHRONIZED_STANDBY_SLOTS)
                .split(", ")
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
            user_settings: default_names().filter(is_set_by_user).map(str::to_owned).collect(),
            verified_nodes: value("xbeat.proven").split_whitespace().map(str::to_owned).collect(),
        }
    }
}

/// Parses the standby names from `synchronous_standby_names`. Returns none unless the value has exactly the
/// form that xbeat writes.
pub(super) fn parse_standbys(standbys: &str) -> BTreeSet<String> {
    let names: BTreeSet<String> = standbys.split('"').skip(1).step_by(2).map(str::to_owned).collect();
    if standbys == self::standbys(&names) { names } else { BTreeSet::new() }
}

/// Formats a `synchronous_standby_names` value that makes each commit wait for all of these replicas.
fn standbys(names: &BTreeSet<String>) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("\"{name}\"")).collect();
    if quoted.is_empty() { String::new() } else { format!("ANY {} ({})", quoted.len(), quoted.join(", ")) }
}

/// Returns the names of the settings for which xbeat has a default, as an SQL list.
pub(super) fn default_names_sql() -> String {
    default_names().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ")
}

fn default_names() -> impl Iterator<Item = &'static str> {
    DEFAULTS.iter().map(|(name, _)| *name).chain([MAX_SLOT_WAL_KEEP_SIZE, RESTART_AFTER_CRASH])
}

/// Returns the path of `xbeat.conf`: in `conf.d` if the server includes that directory, as on Debian, and
/// otherwise next to `postgresql.conf`.
pub(super) fn file(instance: &Instance) -> io::Result<PathBuf> {
    let directory = instance.config.parent().unwrap_or(Path::new("/"));
    let has_directory =
        instance.owner.try_read(&instance.config)?.is_some_and(|text| includes_directory(&text));
    Ok(if has_directory { directory.join("conf.d").join(XBEAT_CONF) } else { directory.join(XBEAT_CONF) })
}

fn includes_directory(text: &str) -> bool {
    parse_setting(text, "include_dir").is_some_and(|directory| directory == "conf.d")
}

/// Adds an include directive for [`XBEAT_CONF`] unless the server already reads it. Returns whether it did.
fn include(instance: &Instance, config: &Path) -> io::Result<bool> {
    let text = instance.owner.read(config)?;
    if includes_directory(&text)
        || parse_setting(&text, "include_if_exists").is_some_and(|file| file == XBEAT_CONF)
    {
        return Ok(false);
    }
    let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    instance.owner.append(config, &format!("{end}include_if_exists '{XBEAT_CONF}'\n"))?;
    info!("{} now includes {XBEAT_CONF}, for {}", config.display(), instance.directory.display());
    Ok(true)
}

/// Quotes a value for a configuration file.
pub(super) fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

fn unquoted(text: &str, name: &str) -> Option<String> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(" = '"));
    let value = lines.next_back()?.strip_suffix('\'')?;
    Some(value.replace("''", "'").replace("\\\\", "\\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip() {
        let settings = Settings {
            system_id: 7_412_345_678_901_234_567,
            group: "it's mine".to_owned(),
            state: PersistentState {
                standbys: ["beta", "gamma"].map(str::to_owned).into(),
                is_ahead: true,
                source: "beta".to_owned(),
                ..PersistentState::from_sync_set_line("3 8 beta")
            },
            exits_on_crash: true,
            primary_conninfo: r"host='10.0.0.2' user='o\'neil' application_name='alpha'".to_owned(),
            is_replica: true,
            has_failover_slots: true,
            slot: "xbeat_alpha".to_owned(),
            standby_slots: ["xbeat_beta", "xbeat_gamma"].map(str::to_owned).into(),
            user_settings: ["wal_keep_size".to_owned()].into(),
            verified_nodes: ["beta".to_owned()].into(),
        };
        let text = settings.text();
        assert_eq!(Settings { is_replica: true, ..Settings::parse(&text) }, settings, "{text}");
        assert!(text.contains("max_slot_wal_keep_size = '-1'"), "{text}");
        assert!(!text.contains("\nwal_keep_size") && text.contains("wal_log_hints = 'on'"));
        assert!(text.contains("synchronous_standby_names = 'ANY 2 (\"beta\", \"gamma\")'"), "{text}");
        assert!(parse_standbys("ANY 1 (\"beta\", \"gamma\")").is_empty(), "one of them is enough");
    }
}
