//! Checks that other nodes can replicate from the local server, and builds the commands that fix missing
//! prerequisites. Both `xbeat status` and `xbeat check` use these messages.

use std::path::Path;

use super::info::quote_literal;
use super::instance::{DEFAULT_PORT, Instance};
use super::session::{Session, SessionError};
use agent_api::problem::{Details, Problem, Shell};
use agent_config::shell::shell_word;

use crate::databases::shell::quote_path;

/// The functions that `pg_rewind` calls to read the source server's files.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];
/// Minimum `max_wal_senders`: two for a base backup, and one for the replica.
const WAL_SENDERS_MIN: u32 = 3;
const WAL_LOG_HINTS: &str = "wal_log_hints = on";

/// The settings and the role that other nodes need in order to replicate from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prerequisites {
    pub role: RoleState,
    pub listen_addresses: String,
    pub wal_level: String,
    pub max_wal_senders: u32,
    /// Set if `pg_rewind` can work on the data, so that a former primary need not be cloned.
    pub can_rewind: bool,
}

/// The state of the replication role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleState {
    Missing,
    /// The role lacks a required privilege.
    Unprivileged,
    Ready,
}

/// A builder of shell commands that root can run to administer the local server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminCommands {
    /// The server's OS user.
    pub user: String,
    pub port: u16,
    pub unit: Option<String>,
}

impl Prerequisites {
    pub(super) async fn query(session: &Session, role: &str) -> Result<Self, SessionError> {
        let may_run =
            REWIND_FUNCTIONS.map(|function| format!("has_function_privilege(oid, '{function}', 'EXECUTE')"));
        let statement = format!(
            "SELECT rolname IS NOT NULL AS is_there, rolsuper OR rolcanlogin AND rolreplication AND {} AS fits, \
             current_setting('listen_addresses') AS listens, current_setting('wal_level') AS level, \
             current_setting('max_wal_senders') AS senders, \
             'on' IN (current_setting('wal_log_hints'), current_setting('data_checksums')) AS rewinds \
             FROM (SELECT 1) one LEFT JOIN pg_roles ON rolname = {}",
            may_run.join(" AND "),
            quote_literal(role)
        );
        let row = session.row(&statement).await?;
        let text = |column| row.text(column).unwrap_or_default().to_owned();
        let role = match (row.is_true("is_there"), row.is_true("fits")) {
            (false, _) => RoleState::Missing,
            (true, false) => RoleState::Unprivileged,
            (true, true) => RoleState::Ready,
        };
        Ok(Self {
            role,
            listen_addresses: text("listens"),
            wal_level: text("level"),
            max_wal_senders: row.number("senders").unwrap_or_default(),
            can_rewind: row.is_true("rewinds"),
        })
    }

    /// Returns the problem that prevents other nodes from replicating, with the remedy.
    pub(super) fn blocking_problem(&self, role: &str, commands: &AdminCommands) -> Option<String> {
        let settings_problem = || self.settings_problem(commands).filter(|_| self.blocks_replication());
        self.role_problem(role, commands).or_else(settings_problem).as_ref().map(Problem::to_string)
    }

    pub fn role_problem(&self, name: &str, commands: &AdminCommands) -> Option<Problem> {
        let role = name.to_owned();
        let details = match self.role {
            RoleState::Ready => return None,
            RoleState::Unprivileged => Details::PostgresqlRoleUnprivileged {
                role,
                grant: Shell(commands.psql(&role_statements("ALTER", name))),
            },
            RoleState::Missing => Details::PostgresqlRoleMissing {
                role,
                create: Shell(commands.psql(&role_statements("CREATE", name))),
                password: Shell(commands.psql(&[
                    "SET password_encryption = 'scram-sha-256'".to_owned(),
                    format!("\\password {name}"),
                ])),
                passfile: commands.passfile(),
                user: commands.user.clone(),
            },
        };
        Some(details.into())
    }

    /// Returns the problem for missing settings. They take effect only after a restart, which xbeat leaves to
    /// the operator.
    pub fn settings_problem(&self, commands: &AdminCommands) -> Option<Problem> {
        let wanted = [
            (self.is_loopback_only(), "listen_addresses = '*'"),
            (self.wal_level == "minimal", "wal_level = replica"),
            (self.max_wal_senders < WAL_SENDERS_MIN, "max_wal_senders = 10"),
            (!self.can_rewind, WAL_LOG_HINTS),
        ];
        let wanted: Vec<&str> =
            wanted.iter().filter(|(is_wanted, _)| *is_wanted).map(|(_, setting)| *setting).collect();
        if wanted.is_empty() {
            return None;
        }
        let statements: Vec<String> =
            wanted.iter().map(|setting| format!("ALTER SYSTEM SET {setting}")).collect();
        let alter = Shell(commands.psql(&statements));
        let unit = commands.unit.as_ref().map(|unit| unit.trim_end_matches(".service").to_owned());
        let details = if self.blocks_replication() {
            Details::PostgresqlNotReplicable {
                settings: wanted.into_iter().map(str::to_owned).collect(),
                alter,
                unit,
            }
        } else {
            Details::PostgresqlCannotRewind { alter, unit }
        };
        Some(details.into())
    }

    fn blocks_replication(&self) -> bool {
        self.is_loopback_only() || self.wal_level == "minimal" || self.max_wal_senders < WAL_SENDERS_MIN
    }

    /// Returns whether the server listens only on loopback addresses.
    fn is_loopback_only(&self) -> bool {
        let is_loopback = |address: &str| ["", "localhost", "127.0.0.1", "::1"].contains(&address.trim());
        self.listen_addresses.split(',').all(is_loopback)
    }
}

impl AdminCommands {
    pub(super) fn new(instance: &Instance) -> Self {
        Self { user: instance.owner.name.clone(), port: instance.port, unit: instance.unit.clone() }
    }

    /// Returns the command that runs `statements` on the server.
    pub fn psql(&self, statements: &[String]) -> String {
        let port = if self.port == DEFAULT_PORT { String::new() } else { format!(" -p {}", self.port) };
        let statements: String =
            statements.iter().map(|statement| format!(" -c {}", quote_statement(statement))).collect();
        format!("runuser -u {} -- psql{port} -d postgres{statements}", self.user)
    }

    /// Returns the command that rebuilds all indexes of a database without blocking clients.
    pub(super) fn reindex(&self, database: &str) -> String {
        let port = if self.port == DEFAULT_PORT { String::new() } else { format!(" -p {}", self.port) };
        format!("runuser -u {} -- reindexdb{port} --concurrently -d {}", self.user, shell_word(database))
    }

    /// Returns the command that enables TLS on the server of `node`. An existing certificate is kept.
    pub(super) fn enable_tls(&self, directory: &Path, node: &str) -> String {
        let settings = ["ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()"].map(str::to_owned);
        format!(
            "cd {} && {{ [ -e server.key ] || runuser -u {} -- openssl req -x509 -newkey rsa:2048 -nodes -days 36500 -subj /CN={node} \
             -keyout server.key -out server.crt; }} && {}",
            quote_path(directory),
            self.user,
            self.psql(&settings)
        )
    }

    /// Returns the path of the server user's password file.
    pub fn passfile(&self) -> String {
        format!("~{}/.pgpass", self.user)
    }
}

/// Returns the statements that set up the replication role, which also needs a password and a line in
/// `pg_hba.conf`. `verb` is `CREATE`, or `ALTER` if the role exists.
pub(super) fn role_statements(verb: &str, role: &str) -> [String; 2] {
    [
        format!("{verb} ROLE \"{role}\" LOGIN REPLICATION"),
        format!("GRANT EXECUTE ON FUNCTION {} TO \"{role}\"", REWIND_FUNCTIONS.join(", ")),
    ]
}

/// Quotes a statement for the shell. Double quotes keep SQL literals readable, but the shell expands some
/// characters in them, and any user with `CREATEDB` chooses the name of a database.
fn quote_statement(statement: &str) -> String {
    if statement.contains(['$', '`', '\\', '!']) {
        shell_word(statement)
    } else {
        format!("\"{}\"", statement.replace('"', "\\\""))
    }
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::*;

    fn commands() -> AdminCommands {
        AdminCommands { user: "pg".to_owned(), port: 5432, unit: Some("pg.service".to_owned()) }
    }

    /// Columns: the server's state, the problem code, and part of the message.
    #[test]
    fn missing_prerequisites_are_reported_with_their_fix() {
        let ready = Prerequisites {
            role: RoleState::Ready,
            listen_addresses: "*".to_owned(),
            wal_level: "replica".to_owned(),
            max_wal_senders: 10,
            can_rewind: true,
        };
        let lacks_hints = Prerequisites { can_rewind: false, ..ready.clone() };
        for fine in [&ready, &lacks_hints] {
            assert_eq!(fine.blocking_problem("xbeat", &commands()), None);
        }
        assert_eq!(ready.settings_problem(&commands()), None);
        assert_eq!(
            lacks_hints.settings_problem(&commands()).map(|problem| problem.code()),
            Some(Code::PostgresqlCannotRewind)
        );
        for (prerequisites, code, expected) in [
            (
                Prerequisites { role: RoleState::Missing, ..ready.clone() },
                Code::PostgresqlRoleMissing,
                "Create the role with `runuser -u pg -- psql -d postgres -c \"CREATE ROLE \\\"xbeat\\\" LOGIN",
            ),
            (
                Prerequisites { role: RoleState::Unprivileged, ..ready.clone() },
                Code::PostgresqlRoleUnprivileged,
                "ALTER ROLE \\\"xbeat\\\" LOGIN REPLICATION",
            ),
            (
                Prerequisites { listen_addresses: "localhost, ::1".to_owned(), ..lacks_hints },
                Code::PostgresqlNotReplicable,
                "without listen_addresses = '*' and wal_log_hints = on. Run `",
            ),
            (
                Prerequisites { wal_level: "minimal".to_owned(), ..ready.clone() },
                Code::PostgresqlNotReplicable,
                "-c \"ALTER SYSTEM SET wal_level = replica\"`, then restart the server: `systemctl restart pg`",
            ),
            (
                Prerequisites { max_wal_senders: 2, ..ready },
                Code::PostgresqlNotReplicable,
                "ALTER SYSTEM SET max_wal_senders = 10",
            ),
        ] {
            let problem = prerequisites
                .role_problem("xbeat", &commands())
                .or_else(|| prerequisites.settings_problem(&commands()));
            assert_eq!(problem.map(|problem| problem.code()), Some(code));
            let message = prerequisites.blocking_problem("xbeat", &commands()).unwrap_or_default();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn the_shell_passes_a_statement_on_unchanged() {
        for statement in ["SET a = 'b'", "\"$(echo a)\"", "`echo a`", "\\\"; echo a; \"", "it's $HOME"] {
            let script = format!("printf %s {}", super::quote_statement(statement));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), statement);
        }
    }

    #[test]
    fn commands_reach_the_server_at_its_port() {
        let command = AdminCommands { port: 5433, ..commands() }.psql(&["SELECT \"a\"".to_owned()]);
        assert_eq!(command, r#"runuser -u pg -- psql -p 5433 -d postgres -c "SELECT \"a\"""#);
    }
}
