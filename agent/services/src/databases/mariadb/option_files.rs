//! Reads and writes xbeat's option files.
//!
//! The shared file is the same on both nodes. It includes a copy of the role file, which holds this node's
//! `server_id` and its last role. xbeat itself never reads that copy, and restores it if it came from another node.
//! xbeat 0.3.0 stored everything in the shared file; such a file is still read, and is split at the next write.

use std::io;
use std::path::Path;

use agent_config::services::Dialect;
use agent_core::replication::PersistentState;
use sha2::{Digest as _, Sha256};

use super::dialect;
use super::instance::{Instance, NODE_OPTION_FILE, ROLE_FILE};
use super::options::PLUGIN_LOAD_ADD;

const HEADING: &str = "# Written by xbeat. These settings count, whatever other files say.\n";
const NODE_HEADING: &str = "# Written by xbeat, for this node only. Do not copy it to another.\n";
/// The start of the line with the node's name. Files of releases up to 0.5.0 lack it.
const NODE_PREFIX: &str = "# Node: ";
/// The line that marks the server as primary.
const PRIMARY_MARKER: &str = "# This server is the primary.";
/// The server starts read-only and with replication stopped, until xbeat knows its role. GTID positions are
/// valid only if every transaction is in the binary log. The relay log is kept short, because it is scanned
/// from its start after a crash.
const MARIADB_OPTIONS: &str = "\
read_only = ON
skip_slave_start = ON
event_scheduler = OFF
log_slave_updates = ON
gtid_strict_mode = ON
binlog_format = ROW
relay_log_recovery = OFF
max_relay_log_size = 64M
rpl_semi_sync_slave_enabled = ON
";
/// `relay_log_recovery` would discard what the replica had received before a restart.
const MYSQL_OPTIONS: &str = "\
super_read_only = ON
skip_replica_start = ON
event_scheduler = OFF
log_replica_updates = ON
gtid_mode = ON
enforce_gtid_consistency = ON
relay_log_recovery = OFF
loose-rpl_semi_sync_replica_enabled = ON
";
/// The base name of the binary logs, unless the user sets one.
pub(super) const BINARY_LOG: &str = "binlog";
/// The value that replaces `sync_relay_log = 1` while a replica catches up. It also signals to the primary's
/// node that the replica is not yet in sync.
pub(super) const CATCH_UP_SYNC_PERIOD: u64 = 9973;
/// The MySQL plugins for semi-synchronous replication and for cloning.
const PLUGINS: [&str; 3] = ["semisync_source.so", "semisync_replica.so", "mysql_clone.so"];

/// Returns the settings, with SQL values, that make commits lossless: each commit is synced to disk, and
/// waits for the replica until xbeat disables semi-sync.
pub(super) fn lossless_settings(dialect: Dialect) -> impl Iterator<Item = (&'static str, &'static str)> {
    // The timeouts are in milliseconds: ten years, and MySQL's maximum of 49 days.
    let semi_sync: &[_] = match dialect {
        Dialect::Mariadb => &[
            ("rpl_semi_sync_master_wait_point", "'AFTER_SYNC'"),
            ("rpl_semi_sync_master_wait_no_slave", "1"),
            ("rpl_semi_sync_master_timeout", "315360000000"),
        ],
        Dialect::Mysql => &[
            ("rpl_semi_sync_source_wait_point", "'AFTER_SYNC'"),
            ("rpl_semi_sync_source_wait_no_replica", "1"),
            ("rpl_semi_sync_source_wait_for_replica_count", "1"),
            ("rpl_semi_sync_source_timeout", "4294967295"),
        ],
    };
    [("sync_binlog", "1"), ("innodb_flush_log_at_trx_commit", "1")]
        .into_iter()
        .chain(semi_sync.iter().copied())
}

/// Returns xbeat's defaults for the replica settings that the user has not set. A single-threaded replica
/// falls behind quickly, and a disconnected one should notice that soon.
pub(super) fn replica_defaults(instance: &Instance) -> impl Iterator<Item = (&'static str, u32)> {
    let defaults: &[_] = match instance.dialect {
        // Without its two info files, a server would not find its relay log after a power loss. With GTIDs
        // they are rarely written.
        Dialect::Mariadb => &[
            ("slave_parallel_threads", 16),
            ("slave_net_timeout", 5),
            ("sync_master_info", 1),
            ("sync_relay_log_info", 1),
        ],
        Dialect::Mysql => &[("replica_parallel_workers", 16), ("replica_net_timeout", 5)],
    };
    defaults.iter().copied().filter(|(name, _)| is_unset(instance, name))
}

pub(super) fn is_unset(instance: &Instance, variable: &str) -> bool {
    instance.options.get(&variable.replace('_', "-")).is_none()
}

/// The role that the option files give the server at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StartupRole {
    /// Set if crash recovery keeps everything in the binary log. A replica rolls back uncommitted
    /// transactions instead.
    pub(super) is_primary: bool,
    /// Set if commits wait for the replica from startup.
    pub(super) is_semi_sync: bool,
}

impl StartupRole {
    pub(super) const REPLICA: Self = Self { is_primary: false, is_semi_sync: false };

    pub(super) fn primary(state: &PersistentState) -> Self {
        Self { is_primary: true, is_semi_sync: !state.standbys.is_empty() }
    }

    /// Reads the role, which is `None` if xbeat has never managed the server. Also returns whether the shared
    /// file still has node-specific options.
    pub(super) fn read(instance: &Instance) -> io::Result<(Option<Self>, bool)> {
        let texts = read_both(instance)?;
        let both = texts.concat();
        Ok((server_id(&both).map(|_| Self::parse(&both, instance.dialect)), server_id(&texts[1]).is_some()))
    }

    /// Parses both files. If they disagree, as after a downgrade, the server counts as primary, because that
    /// discards nothing.
    fn parse(text: &str, dialect: Dialect) -> Self {
        let has_line = |line: &str| text.lines().any(|candidate| candidate == line);
        Self { is_primary: has_line(PRIMARY_MARKER), is_semi_sync: has_line(&semi_sync_line(dialect, true)) }
    }

    /// Writes the option files if they have changed.
    ///
    /// GTIDs contain the `server_id`, so a server keeps its ID for as long as it keeps its data. The original
    /// primary keeps the ID that the user gave it.
    pub(super) fn write(self, instance: &Instance) -> io::Result<()> {
        let user_id =
            instance.options.get("server-id").unwrap_or("1").parse().ok().filter(|_| self.is_primary);
        let id = server_id(&read_both(instance)?.concat()).or(user_id);
        self.write_with_id(instance, id.map_or_else(|| derive_server_id(&instance.node), Ok)?)
    }

    /// Writes the option files with this `server_id`, if they have changed.
    pub(super) fn write_with_id(self, instance: &Instance, server_id: u32) -> io::Result<()> {
        let node_files =
            [ROLE_FILE, NODE_OPTION_FILE].map(|file| (Path::new(file), self.node_text(instance, server_id)));
        for (file, text) in node_files.into_iter().chain([(&*instance.option_file, shared_text(instance))]) {
            if instance.owner.try_read(file)?.is_none_or(|before| before != text) {
                instance.owner.create_parents(file)?;
                instance.owner.replace(file, &text, 0o644)?;
            }
        }
        Ok(())
    }

    /// Writes the option files for a new clone, with a fresh ID: the host may be an image of the other node,
    /// with the same `server_id`.
    pub(super) fn write_for_clone(instance: &Instance) -> io::Result<()> {
        Self::REPLICA.write_with_id(instance, derive_server_id(&instance.node)?)
    }

    fn node_text(self, Instance { dialect, node, .. }: &Instance, server_id: u32) -> String {
        let dialect = *dialect;
        let mut lines = Vec::from_iter((!node.is_empty()).then(|| format!("{NODE_PREFIX}{node}")));
        lines.push(format!("[{}]", dialect::syntax(dialect).server));
        lines.extend(self.is_primary.then(|| PRIMARY_MARKER.to_owned()));
        if dialect == Dialect::Mariadb {
            lines.push(format!("init_rpl_role = {}", if self.is_primary { "MASTER" } else { "SLAVE" }));
        }
        lines.extend([format!("server_id = {server_id}"), semi_sync_line(dialect, self.is_semi_sync)]);
        format!("{NODE_HEADING}{}\n", lines.join("\n"))
    }
}

fn shared_text(instance: &Instance) -> String {
    let dialect = instance.dialect;
    let options = &instance.options;
    let mut lines = vec![format!("[{}]", dialect::syntax(dialect).server)];
    match dialect {
        Dialect::Mariadb => lines.extend(MARIADB_OPTIONS.lines().map(str::to_owned)),
        Dialect::Mysql => {
            let missing = PLUGINS.iter().filter(|library| !options.loads(library));
            lines.extend(missing.map(|library| format!("{PLUGIN_LOAD_ADD} = {library}")));
            lines.extend(MYSQL_OPTIONS.lines().map(str::to_owned));
        }
    }
    // MySQL loads no plugins while it initializes a data directory, and would reject their options without
    // `loose-`.
    lines.extend(
        lossless_settings(dialect)
            .map(|(name, value)| format!("loose-{name} = {}", value.trim_matches('\''))),
    );
    lines.extend(replica_defaults(instance).map(|(name, value)| format!("{name} = {value}")));
    lines.extend(options.get("log-bin").is_none().then(|| format!("log_bin = {BINARY_LOG}")));
    format!("{HEADING}{}\n!include {NODE_OPTION_FILE}\n", lines.join("\n"))
}

/// Returns the text of the role file, or nothing if it was copied from another node.
fn read_role_file(instance: &Instance) -> io::Result<String> {
    let text = instance.owner.try_read(Path::new(ROLE_FILE))?.unwrap_or_default();
    let node = text.lines().find_map(|line| line.strip_prefix(NODE_PREFIX));
    let is_foreign = node.is_some_and(|node| !instance.node.is_empty() && node != instance.node);
    Ok(if is_foreign { String::new() } else { text })
}

/// Returns the text of the role file, and of the shared file.
fn read_both(instance: &Instance) -> io::Result<[String; 2]> {
    Ok([read_role_file(instance)?, instance.owner.try_read(&instance.option_file)?.unwrap_or_default()])
}

/// Returns this node's `server_id`, but not from a file that may have been copied from the other node.
pub(super) fn local_server_id(instance: &Instance) -> io::Result<Option<u32>> {
    Ok(server_id(&read_role_file(instance)?))
}

fn server_id(text: &str) -> Option<u32> {
    text.lines().find_map(|line| line.strip_prefix("server_id = ")?.parse().ok())
}

fn semi_sync_line(dialect: Dialect, is_enabled: bool) -> String {
    format!(
        "loose-rpl_semi_sync_{}_enabled = {}",
        dialect::syntax(dialect).source,
        if is_enabled { "ON" } else { "OFF" }
    )
}

/// Derives a `server_id` from a node name. It is at least 2^30, above the IDs that operators typically
/// choose.
fn derive_server_id(node: &str) -> io::Result<u32> {
    if node.is_empty() {
        return Err(io::Error::other("it waits for the agent, which knows the name of this node"));
    }
    let [first, second, third, fourth, ..]: [u8; 32] = Sha256::digest(node).into();
    Ok(u32::from_le_bytes([first, second, third, fourth]) >> 2 | 1 << 30)
}

#[cfg(test)]
mod tests {
    use super::{Dialect, StartupRole};

    #[test]
    fn option_files_of_earlier_releases_keep_their_role() {
        let primary = StartupRole { is_primary: true, is_semi_sync: true };
        for (name, expected) in
            [("mariadb-primary.cnf", primary), ("mariadb-replica.cnf", StartupRole::REPLICA)]
        {
            for (release, text) in test_support::release_samples(name) {
                assert_eq!(StartupRole::parse(&text, Dialect::Mariadb), expected, "{name} of {release}");
            }
        }
    }
}
