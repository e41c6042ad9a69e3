//! Asks the WAL archive for a file, with the user's `restore_command`. The server runs it, so that it has the
//! server's environment and confinement.

use std::time::Duration;

use tokio::time::timeout;

use agent_config::shell::shell_word;

use super::data_directory::Postmaster;
use super::info::quote_literal;
use super::instance::Instance;
use super::session::Session;
use super::wal::WalFile;
use super::{PostgresqlEngine, Snapshot};
use crate::util::blocking;

/// The prefix of the fetched files.
const TARGET: &str = "pg_wal/xbeat_fetched.";
/// The lowest exit status of `timeout`, of the shell for a missing or killed program, and of `ssh` for no connection.
const NO_ANSWER_STATUS: u8 = 124;
/// The value of `%r` that lets the command remove nothing.
const NO_RESTART_POINT: &str = "000000000000000000000000";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fetched {
    Absent,
    /// The archive has the same file as `pg_wal`.
    Same,
    /// The archive has the file, and `pg_wal` has another one, or none.
    Other,
    NoAnswer,
}

/// The archive of a running server.
#[derive(Clone)]
pub(super) struct Fetcher {
    instance: Instance,
    postmaster: Postmaster,
    command: String,
}

impl PostgresqlEngine {
    /// Returns `None` if the server has no `restore_command`, or does not run.
    pub(super) fn fetcher(&self, snapshot: &Snapshot) -> Option<Fetcher> {
        let postmaster = snapshot.files.postmaster.clone().filter(|_| !self.restore.command.is_empty())?;
        Some(Fetcher {
            instance: snapshot.server.instance.clone(),
            postmaster,
            command: self.restore.command.clone(),
        })
    }
}

impl Fetcher {
    pub(super) async fn fetch(&self, file: WalFile, limit: Duration) -> Fetched {
        let target = format!("{TARGET}{file}");
        let command = shell_word(expand(&self.command, file, &target));
        // To `timeout`, 0 means none.
        let seconds = limit.as_secs_f64().max(0.001);
        let script = format!(
            "rm -f {TARGET}*; timeout -s KILL {seconds:.3} sh -c {command} && exit; status=$?; rm -f {target}; test $status -lt {NO_ANSWER_STATUS}"
        );
        let [fetched, local] = [target.clone(), format!("pg_wal/{file}")]
            .map(|path| format!("pg_read_binary_file('{path}', 0, size, true)"));
        let statements = format!(
            "COPY (SELECT WHERE false) TO PROGRAM {}; SELECT size, {fetched} = {local} AS same FROM pg_stat_file('{target}', true)",
            quote_literal(&script)
        );
        let query = async {
            Session::open(&self.postmaster, &self.instance.owner)
                .await?
                .rows_without_timeout(&statements)
                .await
        };
        let Ok(Ok(rows)) = timeout(limit, query).await else { return Fetched::NoAnswer };
        let Some(row) = rows.first().filter(|row| row.text("size").is_some()) else { return Fetched::Absent };
        let Instance { owner, directory, .. } = self.instance.clone();
        // The next fetch removes it, too.
        let _ = blocking::run(move || owner.remove(&directory.join(target))).await;
        if row.is_true("same") { Fetched::Same } else { Fetched::Other }
    }
}

/// Replaces the placeholders, like `BuildRestoreCommand`.
fn expand(command: &str, file: WalFile, target: &str) -> String {
    let parts = command.split("%%");
    let parts = parts.map(|part| {
        part.replace("%f", &file.to_string()).replace("%p", target).replace("%r", NO_RESTART_POINT)
    });
    parts.collect::<Vec<_>>().join("%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_as_the_server_does() {
        let expanded = expand("get %f %p %%f %%%f %r", WalFile::from_timeline(2), "to");
        assert_eq!(expanded, format!("get 00000002.history to %f %00000002.history {NO_RESTART_POINT}"));
    }
}
