//! What in a server's settings and tables would lose something, or stop its replica. `xbeat check` and `status` show it.

use std::cell::RefCell;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::{Details, Problem, Statements};
use agent_config::services::{Dialect, Mariadb};
use agent_core::Instant;
use agent_kernel::clock;
use nix::unistd::Pid;
use tokio::task::{LocalSet, spawn_local};

use super::files::Files;
use super::instance::Instance;
use super::login::{self, Login};
use super::wire::{Row, Session, WireError};
use super::words::{self, literal, name};
use crate::databases::engine::EngineError;
use crate::tools::blocking;

/// How often a server is examined, and how often while somebody may be mending what was found.
const EVERY: Duration = Duration::from_secs(600);
const WHILE_FAULTY: Duration = Duration::from_secs(30);
/// A server with many tables takes long to list them.
pub(super) const TABLES_LIMIT: Duration = Duration::from_secs(60);
/// How many tables or users are named at once.
const NAMED: usize = 10;
/// The oldest release of each series that will do. Since these a MariaDB that starts takes back what was not committed, if it is told to.
const OF_MARIADB: &[[u32; 3]] = &[[10, 6, 19], [10, 11, 9], [11, 1, 6], [11, 2, 5], [11, 4, 3]];
const OF_MYSQL: &[[u32; 3]] = &[[8, 4, 0]];

const TABLES: &str = "SELECT TABLE_SCHEMA AS base, TABLE_NAME AS name FROM information_schema.TABLES \
     WHERE TABLE_SCHEMA NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys') AND ENGINE IN ";
/// For each row that is changed, a replica searches all of such a table.
const WITHOUT_KEY: &str = "SELECT TABLE_SCHEMA AS base, TABLE_NAME AS name FROM information_schema.TABLES \
     WHERE TABLE_SCHEMA NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys') AND ENGINE = 'InnoDB' AND TABLE_ROWS > 1000 \
     AND (TABLE_SCHEMA, TABLE_NAME) NOT IN (SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.STATISTICS WHERE NON_UNIQUE = 0)";
const WRITERS: &str = "SELECT GRANTEE AS name FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN ('READ ONLY ADMIN', 'READ_ONLY ADMIN') \
     AND GRANTEE NOT LIKE '''root''@%' AND GRANTEE NOT LIKE ";
/// What `SET PERSIST` has stored counts more than any file.
const PERSISTED: &str = "SELECT VARIABLE_NAME AS name FROM performance_schema.persisted_variables WHERE VARIABLE_NAME REGEXP \
     '^((super_)?read_only|skip_(replica|slave)_start|server_id|event_scheduler|gtid_mode|relay_log_recovery|sync_binlog|innodb_flush_log_at_trx_commit|rpl_semi_sync_.*)$'";

/// Options that must not be on, and what each does.
const HARMFUL: [(&str, &str); 2] =
    [("skip-networking", "lets no other node connect"), ("wsrep-on", "has Galera replicate, too")];
/// Options that must not be there at all.
const FILTERS: [&str; 11] = [
    "binlog-do-db",
    "binlog-ignore-db",
    "replicate-do-db",
    "replicate-ignore-db",
    "replicate-do-table",
    "replicate-ignore-table",
    "replicate-wild-do-table",
    "replicate-wild-ignore-table",
    "replicate-rewrite-db",
    "slave-skip-errors",
    "replica-skip-errors",
];

/// Looks at the server of this machine, for `xbeat check`.
pub fn examine(database: &Mariadb) -> io::Result<Vec<Problem>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    LocalSet::new().block_on(&runtime?, look(database)).map_err(io::Error::other)
}

/// Looks for problems now and then. The server may take long to answer, so nobody waits for it.
#[derive(Debug, Default)]
pub(super) struct Examination {
    found: Rc<RefCell<Vec<Problem>>>,
    /// When the last one began, and the server's process then, with whether it only read.
    last: Option<(Instant, (Option<Pid>, bool))>,
}

impl Examination {
    pub(super) fn problems(&self) -> Vec<Problem> {
        self.found.borrow().clone()
    }

    /// Begins another one if that is due, or if the `server` has changed.
    pub(super) fn renew(&mut self, database: &Mariadb, server: (Option<Pid>, bool)) {
        let (now, pause) = (clock::now(), if self.found.borrow().is_empty() { EVERY } else { WHILE_FAULTY });
        if self.last.is_some_and(|(at, examined)| examined == server && now < at.after(pause)) {
            return;
        }
        self.last = Some((now, server));
        let (database, found) = (database.clone(), Rc::clone(&self.found));
        spawn_local(async move {
            // A server that has just changed its role has other work.
            tokio::time::sleep(Duration::from_secs(1)).await;
            // If it fails, it is repeated the next time.
            if let Ok(problems) = look(&database).await {
                found.replace(problems);
            }
        });
    }
}

/// Of a server that does not run, only what its files say.
async fn look(database: &Mariadb) -> Result<Vec<Problem>, EngineError> {
    let instance = Instance::find(database).await?;
    let mut problems = check_options(&instance);
    problems.extend(check_address(&instance));
    problems.extend(check_login(&instance).await);
    let version = instance.version().await?;
    problems.extend(check_version(instance.dialect, &version));
    match login::open(&instance).await {
        Ok((_, mut session)) => {
            problems.extend(check_server(&mut session, &instance).await?);
            session.close().await;
        }
        Err(error) if error.is_refusal() && is_unknown(&instance).await => {
            problems.push(instance.access_denied(&error));
        }
        Err(_) => {}
    }
    Ok(problems)
}

/// Whether the server has data that are to become the group's. Of any other one, `status` says what is in the way.
async fn is_unknown(instance: &Instance) -> bool {
    let instance = instance.clone();
    blocking::run(move || Files::read(&instance))
        .await
        .is_ok_and(|files| files.state.is_none() && !files.is_new)
}

fn check_options(instance: &Instance) -> Vec<Problem> {
    let options = &instance.options;
    let mut problems = Vec::new();
    let mut add = |option: &str, harm: &str| {
        let unit = instance.service().to_owned();
        problems.push(
            Details::MysqlOptionHarmful { option: option.replace('-', "_"), harm: harm.to_owned(), unit }
                .into(),
        );
    };
    for (option, harm) in HARMFUL.iter().filter(|(option, _)| options.is_on(option) == Some(true)) {
        add(option, harm);
    }
    for option in
        FILTERS.iter().filter(|option| options.get(option).is_some() && options.get(option) != Some("OFF"))
    {
        add(option, "keeps rows from the replica, which are missing after a takeover");
    }
    let differs =
        |option, wanted: &str| options.get(option).is_some_and(|it| !it.eq_ignore_ascii_case(wanted));
    match instance.dialect {
        Dialect::Mariadb if differs("binlog-row-image", "FULL") => {
            add("binlog-row-image", "leaves out what an old primary needs to take back rows");
        }
        Dialect::Mysql if differs("binlog-format", "ROW") => {
            add("binlog-format", "can give the replica other rows")
        }
        Dialect::Mariadb | Dialect::Mysql => {}
    }
    if differs("gtid-domain-id", "0") {
        add("gtid-domain-id", "numbers transactions so that nobody knows which copy is newer");
    }
    if let Some(option) = instance.other_directory() {
        add(option, "puts a part of the data where no copy can replace it");
    }
    if !options.overruled.is_empty() {
        let options = options.overruled.iter().map(|option| option.replace('-', "_")).collect();
        problems.push(
            Details::MysqlOptionsOverridden { file: instance.settings.display().to_string(), options }.into(),
        );
    }
    problems
}

/// Whether the other node and the clients get in. A server that names its addresses lacks that of the group whenever it starts as a replica.
fn check_address(instance: &Instance) -> Option<Problem> {
    let listens = instance.options.get("bind-address").filter(|it| !it.is_empty())?;
    let is_any =
        |address: &str| address == "*" || address.parse::<IpAddr>().is_ok_and(|it| it.is_unspecified());
    if listens.split(',').any(is_any) {
        return None;
    }
    let details = Details::MysqlBindAddress {
        addresses: listens.to_owned(),
        section: words::of(instance.dialect).server.to_owned(),
        file: instance.settings.with_file_name("xbeat-pair.cnf").display().to_string(),
        unit: instance.service().to_owned(),
    };
    Some(details.into())
}

async fn check_login(instance: &Instance) -> Option<Problem> {
    let file = instance.login.display().to_string();
    let login = match Login::read(instance, "")
        .await
        .and_then(|login| login.check_password_length().map(|()| login))
    {
        Ok(login) => login,
        Err(error) => return Some(Details::MysqlLoginUnusable { reason: error.to_string(), file }.into()),
    };
    let needs_tls = instance.dialect == Dialect::Mysql
        || instance.options.is_on("require-secure-transport") == Some(true);
    (needs_tls && login.authority.is_none()).then(|| Details::MysqlCaMissing { file }.into())
}

fn check_version(dialect: Dialect, version: &str) -> Option<Problem> {
    let (oldest, required) = match dialect {
        Dialect::Mariadb => (OF_MARIADB, "MariaDB 10.6.19, 10.11.9, 11.4.3 or later in these series"),
        Dialect::Mysql => (OF_MYSQL, "MySQL 8.4 or 9"),
    };
    let is_other_flavor = dialect == Dialect::Mysql && version.contains("MariaDB");
    let mut numbers = version.split(['.', '-']).map_while(|it| it.parse().ok());
    let release: [u32; 3] = std::array::from_fn(|_| numbers.next().unwrap_or_default());
    let series = oldest.iter().find(|it| it[..2] == release[..2]).or(oldest.last())?;
    let details =
        Details::MysqlVersionUnsupported { version: version.to_owned(), required: required.to_owned() };
    (is_other_flavor || release < *series).then(|| details.into())
}

/// What the server says about its tables and users. A replica has the same as its primary.
async fn check_server(session: &mut Session, instance: &Instance) -> Result<Vec<Problem>, WireError> {
    let mut problems = Vec::new();
    if instance.dialect == Dialect::Mysql {
        let persisted = fixes(&session.rows(PERSISTED).await?, |name| format!("RESET PERSIST {name}"));
        problems.extend(
            persisted
                .map(|(count, statements)| Details::MysqlPersistedVariables { count, statements }.into()),
        );
    }
    if session.row("SELECT @@read_only AS closed").await?.is_on("closed") {
        return Ok(problems);
    }
    let in_memory = fixes(&tables(session, "'MEMORY'").await?, to_innodb);
    problems
        .extend(in_memory.map(|(count, statements)| Details::MysqlMemoryTables { count, statements }.into()));
    let not_innodb = fixes(&tables(session, NOT_INNODB).await?, to_innodb);
    problems.extend(
        not_innodb
            .map(|(count, statements)| Details::MysqlNonTransactionalTables { count, statements }.into()),
    );
    let without_key = fixes(&session.rows_within(TABLES_LIMIT, WITHOUT_KEY).await?, |table| {
        format!("ALTER TABLE {table} ADD row_id BIGINT AUTO_INCREMENT INVISIBLE PRIMARY KEY")
    });
    problems.extend(
        without_key.map(|(count, statements)| Details::MysqlTablesWithoutKey { count, statements }.into()),
    );
    let own = literal(&format!("'{}'@%", instance.owner.name));
    let writers = fixes(&session.rows(&format!("{WRITERS}{own}")).await?, |user| {
        format!("REVOKE READ_ONLY ADMIN ON *.* FROM {user}")
    });
    problems
        .extend(writers.map(|(count, statements)| Details::MysqlReplicaWriters { count, statements }.into()));
    Ok(problems)
}

fn to_innodb(table: &str) -> String {
    format!("ALTER TABLE {table} ENGINE = InnoDB")
}

/// The engines that keep rows on the disk, and know no transactions.
pub(super) const NOT_INNODB: &str = "'MyISAM', 'Aria', 'CSV', 'ARCHIVE'";

/// The users' tables of some engines.
pub(super) async fn tables(session: &mut Session, engines: &str) -> Result<Vec<Row>, WireError> {
    session.rows_within(TABLES_LIMIT, &format!("{TABLES}({engines})")).await
}

/// Returns how many rows a query has `found`, and the statements that fix the first of them.
fn fixes(found: &[Row], fix: impl Fn(&str) -> String) -> Option<(u64, Statements)> {
    let statements = found.iter().take(NAMED).map(|row| fix(&full_name(row))).collect();
    (!found.is_empty()).then_some((found.len() as u64, Statements(statements)))
}

/// A table with its database, or any other name as the server has it.
fn full_name(row: &Row) -> String {
    let printable = |text: String| text.replace(char::is_control, "?");
    printable(match row.text("base") {
        "" => row.text("name").to_owned(),
        base => format!("{}.{}", name(base), name(row.text("name"))),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use agent_api::problem::Code;

    use super::super::options::ServerOptions;
    use super::*;
    use crate::databases::owner::Owner;

    /// `listed`: the options of the users, which the server reads after xbeat's.
    fn instance(listed: &str, login: &Path) -> Instance {
        Instance {
            dialect: Dialect::Mariadb,
            directory: "/var/lib/mysql".into(),
            socket: "/run/mysqld/mysqld.sock".into(),
            port: 3306,
            unit: "mariadb.service".to_owned(),
            owner: Owner::me(),
            settings: "/etc/mysql/mariadb.conf.d/zz-xbeat.cnf".into(),
            login: login.into(),
            options: ServerOptions::of(
                &format!("--read_only=1\n--sync_binlog=1\n{listed}"),
                "[mariadbd]\nread_only = 1\nsync_binlog = 1\n",
            ),
        }
    }

    #[tokio::test]
    async fn options_that_break_a_pair_are_reported() {
        const LOGIN: &str = "[client]\nuser = xbeat\npassword = secret\n";
        let file = tempfile::NamedTempFile::new().unwrap();
        for (listed, login, expected) in [
            ("--bind-address=*", LOGIN, None),
            ("--binlog-do-db=shop", LOGIN, Some(Code::MysqlOptionHarmful)),
            ("--sync_binlog=0", LOGIN, Some(Code::MysqlOptionsOverridden)),
            ("--bind-address=127.0.0.1", LOGIN, Some(Code::MysqlBindAddress)),
            ("--require-secure-transport=ON", LOGIN, Some(Code::MysqlCaMissing)),
            ("", "[client]\nuser = xbeat\n", Some(Code::MysqlLoginUnusable)),
        ] {
            std::fs::write(file.path(), login).unwrap();
            let instance = instance(listed, file.path());
            let found = check_options(&instance)
                .into_iter()
                .chain(check_address(&instance))
                .chain(check_login(&instance).await);
            assert_eq!(
                found.map(|problem| problem.code()).collect::<Vec<_>>(),
                Vec::from_iter(expected),
                "{listed}"
            );
        }
    }

    #[test]
    fn a_refusal_names_the_account_that_xbeat_needs() {
        let problem = instance("", Path::new("/")).access_denied(&"error 1045");
        assert_eq!(problem.code(), Code::MysqlAccessDenied);
        assert!(problem.remedy().contains("@localhost IDENTIFIED VIA unix_socket"), "{problem}");
    }

    #[test]
    fn old_versions_are_told_apart() {
        for (dialect, version, will_do) in [
            (Dialect::Mariadb, "10.11.19-MariaDB-0+deb12u1", true),
            (Dialect::Mariadb, "10.11.8-MariaDB", false),
            (Dialect::Mariadb, "10.5.29-MariaDB", false),
            (Dialect::Mariadb, "11.0.6-MariaDB", false),
            (Dialect::Mariadb, "11.4.3-MariaDB-log", true),
            (Dialect::Mariadb, "11.8.2-MariaDB", true),
            (Dialect::Mariadb, "12.0.2-MariaDB", true),
            (Dialect::Mariadb, "8.4.2", false),
            (Dialect::Mysql, "8.0.33", false),
            (Dialect::Mysql, "8.4.2", true),
            (Dialect::Mysql, "9.6.0", true),
            (Dialect::Mysql, "10.11.19-MariaDB", false),
        ] {
            let expected = (!will_do).then_some(Code::MysqlVersionUnsupported);
            assert_eq!(check_version(dialect, version).map(|problem| problem.code()), expected, "{version}");
        }
    }
}
