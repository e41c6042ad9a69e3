//! Takes and restores the physical backups of a chaos run, and keeps PostgreSQL's WAL archive. All are in the
//! machines' shared directory.

use agent_tests::lab::machines::{Machines, SERVERS};
use agent_tests::lab::mariadb::Server;
use agent_tests::lab::replicated::archive;
use agent_tests::lab::replicated::{Kind, Pair};
use agent_tests::lab::shared_directory::SHARED;
use anyhow::Result;

/// Archives the file `$2` as `$1/$3.gz`. The file appears atomically, and an existing one must be equal.
const ARCHIVE_COMMAND: &str = r#"new=$1/$3.$(uname -n).new
rm -f $new
gzip -1 <$2 >$new
ln $new $1/$3.gz 2>/dev/null || zcat $1/$3.gz | cmp - $2
rm $new
"#;
const ARCHIVE_SCRIPT: &str = "/usr/local/bin/archive-wal";
const REDIS_SNAPSHOT: &str = "/var/lib/redis/dump.rdb";

/// Returns whether the lab has a tool for physical backups of this database.
pub(super) const fn is_supported(kind: Kind) -> bool {
    !matches!(kind, Kind::Mariadb(Server::Mysql(_)))
}

/// Sets up archiving on PostgreSQL servers that have not started yet. With `is_slow`, the archive has the latency of
/// object storage, and the replicas use it too.
pub(super) fn enable_archive(machines: &Machines, is_slow: bool) -> Result<()> {
    SERVERS.into_iter().try_for_each(|node| machines.get(node)?.write(ARCHIVE_SCRIPT, ARCHIVE_COMMAND))?;
    machines.sh(0, &format!("install -d -o postgres {SHARED}/wal"))?;
    let delay = if is_slow { "sleep 0.4; " } else { "" };
    if is_slow {
        archive::configure(machines, &format!("restore_command = '{delay}{}'", restore_command()))?;
    }
    archive::enable(machines, &format!("{delay}sh -e {ARCHIVE_SCRIPT} {SHARED}/wal %p %f"))
}

fn restore_command() -> String {
    format!("test -e {SHARED}/wal/%f.gz && zcat {SHARED}/wal/%f.gz >%p")
}

/// Starts an empty archive. PostgreSQL's manual demands one for each history that reuses the names of WAL files.
pub(super) fn clear_archive(pair: &Pair, node: usize) -> Result<()> {
    pair.sh(node, &format!("find {SHARED}/wal -ignore_readdir_race -name '*.gz' -delete")).map(drop)
}

/// Replaces the backup with one of the primary.
pub(super) fn take(pair: &Pair, holder: usize) -> Result<()> {
    let script = match pair.kind {
        Kind::Postgresql(_) => format!("runuser -u postgres -- pg_basebackup -c fast -D {SHARED}/backup"),
        Kind::Redis => format!("redis-cli -e save; cp -p {REDIS_SNAPSHOT} {SHARED}/backup"),
        Kind::Mariadb(_) => format!(
            "mariadb-backup --backup --target-dir {SHARED}/backup; mariadb-backup --prepare --target-dir {SHARED}/backup"
        ),
    };
    pair.sh(holder, &format!("rm -rf {SHARED}/backup; {script}")).map(drop)
}

/// Removes the data of a stopped server. An operator would move it aside, but the disks are in memory.
pub(super) fn remove_data(pair: &Pair, node: usize) -> Result<()> {
    let script = match pair.kind {
        Kind::Postgresql(_) => format!("rm -r {}", pair.kind.directory()),
        Kind::Redis => format!("rm -f {REDIS_SNAPSHOT}"),
        Kind::Mariadb(_) => format!("find {} -mindepth 1 -delete", pair.kind.volume()),
    };
    pair.sh(node, &script).map(drop)
}

/// Returns the script that puts the backup in place of removed data.
pub(super) fn restore_script(kind: Kind) -> String {
    match kind {
        Kind::Postgresql(_) => format!("cp -a {SHARED}/backup {}", kind.directory()),
        Kind::Redis => format!("cp -p {SHARED}/backup {REDIS_SNAPSHOT}"),
        Kind::Mariadb(_) => {
            format!(
                "mariadb-backup --copy-back --target-dir {SHARED}/backup; chown -R mysql: {}",
                kind.volume()
            )
        }
    }
}

/// Like [`restore_script`], for a PostgreSQL that then replays the archive up to the restore point `target`,
/// or to its end if that is empty.
pub(super) fn recovery_script(kind: Kind, target: &str) -> String {
    format!(
        "{}; cd {}; runuser -u postgres -- touch recovery.signal; cat >>postgresql.auto.conf <<END
restore_command = '{}'
recovery_target_name = '{target}'
recovery_target_action = 'promote'
END",
        restore_script(kind),
        kind.directory(),
        restore_command()
    )
}
