//! The settings that a server reads when it starts. They say what it was, and what it does with transactions that no other node has.

use std::io;

use agent_config::services::Dialect;
use agent_core::replication::PersistentState;
use sha2::{Digest as _, Sha256};

use super::instance::Instance;
use super::options::PLUGIN;
use super::words;

const HEADING: &str = "# Written by xbeat. These settings count, whatever other files say.\n";
/// The line of a server that has the group.
const LEADS: &str = "# This server is the primary.";
/// A server that starts takes no writes and follows nobody before xbeat knows what is so. Positions count only if each transaction is in the log.
/// After a crash the relay log is read from its beginning, so it is kept short.
const OF_MARIADB: &str = "\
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
/// `relay_log_recovery` would throw away what a replica had received before its start.
const OF_MYSQL: &str = "\
super_read_only = ON
skip_replica_start = ON
event_scheduler = OFF
gtid_mode = ON
enforce_gtid_consistency = ON
relay_log_recovery = OFF
loose-rpl_semi_sync_replica_enabled = ON
";
/// The name of binary logs, unless users give them another one.
pub(super) const BINARY_LOG: &str = "binlog";
/// What MySQL needs so that commits wait, and for copies.
const PLUGINS: [&str; 3] = ["semisync_source.so", "semisync_replica.so", "mysql_clone.so"];

/// The settings on which the promise of a commit rests, with their values in a statement: it is on the disk, and it waits until xbeat lets it go.
pub(super) fn safe(dialect: Dialect) -> impl Iterator<Item = (&'static str, &'static str)> {
    // The timeouts are milliseconds: ten years, and the 49 days that MySQL allows.
    let waiting: &[_] = match dialect {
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
    [("sync_binlog", "1"), ("innodb_flush_log_at_trx_commit", "1")].into_iter().chain(waiting.iter().copied())
}

/// How a server follows, unless users say otherwise. A replica with one thread is soon behind, and one that was cut off should notice that soon.
pub(super) fn following(instance: &Instance) -> impl Iterator<Item = (&'static str, u32)> {
    let defaults = match instance.dialect {
        Dialect::Mariadb => [("slave_parallel_threads", 16), ("slave_net_timeout", 5)],
        Dialect::Mysql => [("replica_parallel_workers", 16), ("replica_net_timeout", 5)],
    };
    defaults.into_iter().filter(|(name, _)| instance.options.get(&name.replace('_', "-")).is_none())
}

/// What was last written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    /// Whether the server keeps everything that is in its binary log. Any other one takes back what was not committed.
    pub(super) leads: bool,
    /// Whether commits wait for the replica from the start.
    pub(super) waits: bool,
}

impl Settings {
    pub(super) const REPLICA: Self = Self { leads: false, waits: false };

    pub(super) fn primary(state: &PersistentState) -> Self {
        Self { leads: true, waits: !state.standbys.is_empty() }
    }

    /// `None` if xbeat has never looked after the server.
    pub(super) fn read(instance: &Instance) -> io::Result<Option<Self>> {
        Ok(instance.owner.text(&instance.settings)?.map(|text| Self::parse(&text, instance.dialect)))
    }

    fn parse(text: &str, dialect: Dialect) -> Self {
        let has = |line: &str| text.lines().any(|it| it == line);
        Self { leads: has(LEADS), waits: has(&waiting(dialect, true)) }
    }

    /// Writes the settings, if they have changed. `me`: the name of this node.
    ///
    /// Transactions name their server by its number, so a server keeps that for as long as it has its data. The first primary has that of its users.
    pub(super) fn write(self, instance: &Instance, me: &str) -> io::Result<()> {
        let before = instance.owner.text(&instance.settings)?.unwrap_or_default();
        let kept = before.lines().find_map(|line| line.strip_prefix("server_id = "));
        let of_users = self.leads.then(|| instance.options.get("server-id").unwrap_or("1"));
        let number = kept.or(of_users).and_then(|number| number.parse().ok());
        self.write_with_id(instance, number.unwrap_or_else(|| number_of(me)))
    }

    /// Writes the settings with this `server_id`, if they have changed.
    pub(super) fn write_with_id(self, instance: &Instance, server_id: u32) -> io::Result<()> {
        let text = self.text(instance, server_id);
        if instance.owner.text(&instance.settings)?.is_some_and(|before| before == text) {
            return Ok(());
        }
        instance.owner.replace(&instance.settings, &text, 0o644)
    }

    /// Writes the settings for a new copy. The file that is there may have come from the other node, with its number.
    pub(super) fn write_for_copy(instance: &Instance, me: &str) -> io::Result<()> {
        Self::REPLICA.write_with_id(instance, number_of(me))
    }

    fn text(self, instance: &Instance, number: u32) -> String {
        let (dialect, options) = (instance.dialect, &instance.options);
        let mut lines = vec![format!("[{}]", words::of(dialect).server)];
        lines.extend(self.leads.then(|| LEADS.to_owned()));
        match dialect {
            Dialect::Mariadb => {
                lines.push(format!("init_rpl_role = {}", if self.leads { "MASTER" } else { "SLAVE" }));
                lines.extend(OF_MARIADB.lines().map(str::to_owned));
            }
            Dialect::Mysql => {
                let missing = PLUGINS.iter().filter(|library| !options.loads(library));
                lines.extend(missing.map(|library| format!("{PLUGIN} = {library}")));
                lines.extend(OF_MYSQL.lines().map(str::to_owned));
            }
        }
        lines.extend([format!("server_id = {number}"), waiting(dialect, self.waits)]);
        // A MySQL that makes a new database loads no plugins, and would refuse their settings without `loose`.
        lines.extend(
            safe(dialect).map(|(name, value)| format!("loose-{name} = {}", value.trim_matches('\''))),
        );
        lines.extend(following(instance).map(|(name, value)| format!("{name} = {value}")));
        lines.extend(options.get("log-bin").is_none().then(|| format!("log_bin = {BINARY_LOG}")));
        format!("{HEADING}{}\n", lines.join("\n"))
    }
}

fn waiting(dialect: Dialect, waits: bool) -> String {
    format!(
        "loose-rpl_semi_sync_{}_enabled = {}",
        words::of(dialect).source,
        if waits { "ON" } else { "OFF" }
    )
}

/// The number of a node's server, by its name. It is above those that people choose.
fn number_of(node: &str) -> u32 {
    let [first, second, third, fourth, ..]: [u8; 32] = Sha256::digest(node).into();
    u32::from_le_bytes([first, second, third, fourth]) >> 2 | 1 << 30
}

#[cfg(test)]
mod tests {
    use super::{Dialect, Settings};

    #[test]
    fn option_files_of_earlier_releases_keep_their_role() {
        let primary = Settings { leads: true, waits: true };
        for (name, expected) in [("mariadb-primary.cnf", primary), ("mariadb-replica.cnf", Settings::REPLICA)]
        {
            for (release, text) in test_support::release_samples(name) {
                assert_eq!(Settings::parse(&text, Dialect::Mariadb), expected, "{name} of {release}");
            }
        }
    }
}
