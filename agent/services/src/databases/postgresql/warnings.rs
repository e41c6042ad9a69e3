//! Warns about configurations that work for now but are risky: asynchronous commits, read-only defaults,
//! changed collations, missing extensions and an unknown unit.

use std::time::Duration;

use agent_api::problem::{Details, Problem, Shell};
use agent_core::Instant;
use agent_kernel::clock;

use super::data_directory::Postmaster;
use super::instance::Instance;
use super::prerequisites::AdminCommands;
use super::session::{Session, SessionError};
use super::{PostgresqlEngine, Snapshot};
use crate::databases::host::unknown_unit;
use crate::util::blocking;

/// Interval between checks. A configuration reload triggers one immediately.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of databases whose extensions are checked.
const DATABASES_MAX: usize = 20;
/// Queries the defaults of `synchronous_commit` and `default_transaction_read_only`, which xbeat's own session
/// overrides. The last file that sets one wins, and `ALTER DATABASE` and `ALTER ROLE` override all files.
const COMMIT_LEVEL: &str = "SELECT coalesce((SELECT setting FROM pg_file_settings WHERE name = 'synchronous_commit' AND applied \
     ORDER BY seqno DESC LIMIT 1), 'on') AS level, \
     EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS it WHERE it IN ('synchronous_commit=off', 'synchronous_commit=local')) \
     AS some, (SELECT setting::bool FROM (SELECT setting, 0 AS rank, seqno FROM pg_file_settings \
     WHERE lower(name) = 'default_transaction_read_only' AND applied UNION ALL SELECT split_part(it, '=', 2), 1, 0 \
     FROM pg_db_role_setting, unnest(setconfig) AS it WHERE it LIKE 'default_transaction_read_only=%' AND setrole = 0 \
     AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))) defaults \
     ORDER BY rank DESC, seqno DESC LIMIT 1) AS readonly";
const DATABASES: &str =
    "SELECT datname AS name FROM pg_database WHERE datallowconn AND NOT datistemplate ORDER BY 1";
/// Finds databases with a collation version mismatch. The version is recorded since PostgreSQL 15.
const COLLATION_MISMATCHES: &str = "SELECT datname AS name FROM pg_database WHERE datallowconn AND datcollversion <> pg_database_collation_actual_version(oid)";
const MISSING_EXTENSIONS: &str = "SELECT extname AS name FROM pg_extension WHERE extname NOT IN (SELECT name FROM pg_available_extensions)";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Warnings {
    checked_at: Instant,
    /// `pg_conf_load_time()` at the time of the check.
    loaded_at: String,
    /// Set if the default `synchronous_commit` level waits for standbys.
    pub(super) waits_for_standbys: bool,
    pub(super) problems: Vec<Problem>,
}

impl PostgresqlEngine {
    /// Refreshes the warnings periodically, and after every configuration reload. This is slow, so it must
    /// not delay a failover.
    pub(super) async fn update_warnings(&mut self, snapshot: &Snapshot) {
        let now = clock::now();
        let is_current = |known: &Warnings| {
            known.loaded_at == self.loaded_at && now < known.checked_at.after(CHECK_INTERVAL)
        };
        let is_due = !self.warnings.as_ref().is_some_and(is_current);
        let (Some((_, session)), Some(postmaster), true) =
            (&self.session, &snapshot.files.postmaster, is_due)
        else {
            return;
        };
        let result = Warnings::query(session, postmaster, snapshot).await;
        // If the query fails, keep the previous warnings.
        let known = result.ok().or_else(|| self.warnings.take());
        let loaded_at = self.loaded_at.clone();
        self.warnings = Some(Warnings { checked_at: now, loaded_at, ..known.unwrap_or_default() });
    }
}

impl Warnings {
    async fn query(
        session: &Session,
        server: &Postmaster,
        snapshot: &Snapshot,
    ) -> Result<Self, SessionError> {
        let instance = &snapshot.server.instance;
        let is_synchronous = snapshot.context.settings.synchronous;
        let row = session.row(COMMIT_LEVEL).await?;
        let commands = AdminCommands::new(instance);
        let level = row.text("level").unwrap_or_default();
        let waits_for_standbys = !matches!(level, "off" | "local");
        let (process, unit) = (server.process, instance.unit.clone());
        let mut problems =
            Vec::from_iter(blocking::run(move || unknown_unit(process, unit.as_deref())).await);
        if is_synchronous && !waits_for_standbys {
            let fix =
                ["ALTER SYSTEM SET synchronous_commit = on", "SELECT pg_reload_conf()"].map(str::to_owned);
            problems.push(
                Details::PostgresqlCommitsAsync {
                    level: level.to_owned(),
                    alter: Shell(commands.psql(&fix)),
                }
                .into(),
            );
        } else if is_synchronous && row.is_true("some") {
            problems.push(Details::PostgresqlSomeCommitsAsync {}.into());
        }
        if row.is_true("readonly") {
            problems.push(Details::PostgresqlReadOnly {}.into());
        }
        // Older versions lack this column.
        if let Ok(rows) = session.rows(COLLATION_MISMATCHES).await {
            problems
                .extend(rows.iter().filter_map(|row| Some(collation_mismatch(row.text("name")?, &commands))));
        }
        problems.extend(missing_extensions(session, server, instance).await?);
        Ok(Self { waits_for_standbys, problems, ..Self::default() })
    }
}

/// Builds the warning for a collation mismatch. An OS upgrade may change the sort order, after which index
/// lookups miss existing rows.
fn collation_mismatch(database: &str, commands: &AdminCommands) -> Problem {
    let refresh = format!("ALTER DATABASE \"{}\" REFRESH COLLATION VERSION", database.replace('"', "\"\""));
    let reindex = Shell(commands.reindex(database));
    let refresh = Shell(commands.psql(&[refresh]));
    Details::PostgresqlCollationChanged { database: database.to_owned(), reindex, refresh }.into()
}

/// Finds extensions whose files are not installed on this node. Queries that need them would fail after a
/// failover.
async fn missing_extensions(
    session: &Session,
    server: &Postmaster,
    instance: &Instance,
) -> Result<Vec<Problem>, SessionError> {
    let mut found = Vec::new();
    for database in session.rows(DATABASES).await?.iter().take(DATABASES_MAX) {
        let Some(database) = database.text("name") else { continue };
        // The database may be dropped concurrently.
        let Ok(database_session) = Session::open_in(database, server, &instance.owner).await else {
            continue;
        };
        for row in database_session.rows(MISSING_EXTENSIONS).await? {
            let extension = row.text("name").unwrap_or_default().to_owned();
            found.push(
                Details::PostgresqlExtensionMissing { extension, database: database.to_owned() }.into(),
            );
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::{AdminCommands, collation_mismatch};

    #[test]
    fn a_changed_collation_names_both_commands() {
        let problem =
            collation_mismatch("my shop", &AdminCommands { user: "pg".to_owned(), port: 5432, unit: None });
        assert_eq!(problem.code(), Code::PostgresqlCollationChanged);
        assert_eq!(
            problem.remedy().commands()[0].line,
            "runuser -u pg -- reindexdb --concurrently -d 'my shop'"
        );
        assert!(problem.remedy().commands()[1].line.contains("REFRESH COLLATION VERSION"));
    }
}
