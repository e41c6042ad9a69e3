//! Defines the keywords, variable names and paths that differ between MariaDB and MySQL, and quotes SQL
//! values.

use agent_config::services::Dialect;

pub(super) struct DialectSyntax {
    /// The terms for source and replica in statements, variables and column names.
    pub(super) source: &'static str,
    pub(super) replica: &'static str,
    /// The variable that makes the server read-only.
    pub(super) read_only: &'static str,
    /// The statement that sets the replication source, and its option for GTID auto-positioning.
    pub(super) change_source: &'static str,
    pub(super) auto_position: &'static str,
    /// The status column with the received GTIDs, and the function that waits until GTIDs are applied.
    pub(super) received_column: &'static str,
    pub(super) wait_function: &'static str,
    /// The name of the server binary, which is also the option group that only the server reads.
    pub(super) server: &'static str,
    /// The arguments that make `my_print_defaults` list the server's option groups.
    pub(super) groups: &'static [&'static str],
    /// The directories from which the server reads option files, Debian's first.
    pub(super) option_dirs: &'static [&'static str],
    /// The `CREATE USER` clause for Unix socket authentication.
    pub(super) socket_auth: &'static str,
    /// The variable that limits the duration of a statement.
    pub(super) statement_timeout: &'static str,
}

pub(super) const fn syntax(dialect: Dialect) -> &'static DialectSyntax {
    match dialect {
        Dialect::Mariadb => &DialectSyntax {
            source: "master",
            replica: "slave",
            read_only: "read_only",
            change_source: "CHANGE MASTER TO",
            auto_position: "MASTER_USE_GTID = slave_pos",
            received_column: "Gtid_IO_Pos",
            wait_function: "MASTER_GTID_WAIT",
            server: "mariadbd",
            groups: &["--mysqld"],
            option_dirs: &["/etc/mysql/mariadb.conf.d", "/etc/my.cnf.d"],
            socket_auth: "IDENTIFIED VIA unix_socket",
            statement_timeout: "max_statement_time",
        },
        Dialect::Mysql => &DialectSyntax {
            source: "source",
            replica: "replica",
            read_only: "super_read_only",
            change_source: "CHANGE REPLICATION SOURCE TO",
            auto_position: "SOURCE_AUTO_POSITION = 1",
            received_column: "Retrieved_Gtid_Set",
            wait_function: "WAIT_FOR_EXECUTED_GTID_SET",
            server: "mysqld",
            groups: &["mysqld", "server"],
            option_dirs: &["/etc/mysql/mysql.conf.d", "/etc/my.cnf.d", "/etc/mysql/conf.d"],
            socket_auth: "IDENTIFIED WITH auth_socket",
            statement_timeout: "max_execution_time",
        },
    }
}

/// Quotes a string literal.
pub(super) fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Quotes an identifier, such as a database, table or event name.
pub(super) fn quote_identifier(text: &str) -> String {
    format!("`{}`", text.replace('`', "``"))
}
