//! Starts a server in its role, and brings its data in line with those of the primary.
//!
//! | what only an old primary has | MariaDB | MySQL |
//! |---|---|---|
//! | commits that waited | rolls them back when it starts as a replica | does so once its log is cut before them |
//! | rows that were committed | they are taken back from its log | gets a copy |
//! | anything else | gets a copy | gets a copy |
//!
//! A copy is made beside the old data, which stay until it is complete.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use agent_config::services::Dialect;
use agent_core::replication::PersistentState;
use tracing::{info, warn};

use super::error_code::ErrorCode;
use super::gtid::{Position, Positions};
use super::gtid_set::GtidSet;
use super::history::GtidHistory;
use super::info::ServerInfo;
use super::instance::Instance;
use super::login::{self, Login};
use super::settings::Settings;
use super::wire::Session;
use super::words::literal;
use super::{files, floats, inspection};
use crate::databases::engine::EngineError;
use crate::databases::host::Host;
use crate::databases::state_file;
use crate::sequence::{Action, Outcome};
use crate::tools::blocking;
use crate::tools::program::{Running, as_user, command, input};
use crate::tools::words::{amount, reason};

const TAKE_BACK: &str = include_str!("take-back.sh");
const DUMP: &str = include_str!("dump.sh");
const CLONE: &str = include_str!("clone.sh");
/// What a foreign key changes is not in the log, so it cannot be taken back.
const CASCADES: &str = "SELECT COUNT(*) AS count FROM information_schema.REFERENTIAL_CONSTRAINTS \
     WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')";
const SIZE: &str = "SELECT ROUND(SUM(DATA_LENGTH + INDEX_LENGTH)) AS bytes FROM information_schema.TABLES";
/// The logs and tables that each server has, in bytes.
const EMPTY: u64 = 200 << 20;

/// Timeout for a shutdown. A server that hangs in its start ignores SIGTERM, and its unit would wait for 15 minutes.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(100);

/// A server, and all that is needed to run it.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) instance: Instance,
    /// The name of this node.
    pub(super) me: String,
    pub(super) host: Rc<Host>,
}

/// Starting and stopping.
impl Server {
    pub(super) async fn write(&self, settings: Settings) -> Result<(), EngineError> {
        let (instance, me) = (self.instance.clone(), self.me.clone());
        Ok(self.host.writes.run(move || settings.write(&instance, &me)).await?)
    }

    /// Like [`Self::write`], with the id of the running server. The file may have been copied from the other node.
    pub(super) async fn write_with_id(&self, settings: Settings, server_id: u32) -> Result<(), EngineError> {
        let instance = self.instance.clone();
        Ok(self.host.writes.run(move || settings.write_with_id(&instance, server_id)).await?)
    }

    /// Starts the server in a role. Returns once it answers.
    pub(super) async fn start(&self, settings: Settings) -> Result<(), EngineError> {
        self.write(settings).await?;
        if self.instance.dialect == Dialect::Mysql {
            // MySQL scans all subdirectories for tablespaces, and does not start if it finds one twice.
            self.blocking(|instance| instance.data().remove_nested()).await?;
        }
        let mut outcome = self.host.start(&self.instance.unit).await;
        // Not every unit waits until its server is ready.
        while outcome == Outcome::Done {
            match login::open(&self.instance).await {
                Err(error) if !error.is_refusal() => tokio::time::sleep(START_POLL).await,
                Ok(_) | Err(_) => return Ok(()),
            }
            outcome = self.host.inspect(&self.instance.unit).await.map_or(Outcome::Done, |(exit, _)| exit);
        }
        Err(EngineError::Other(outcome.reason(Action::Start)))
    }

    /// Stops the server. Nobody else may start it, until it is started in the right role.
    async fn stop(&self) -> Result<(), EngineError> {
        let unit = &self.instance.unit;
        let outcome = match tokio::time::timeout(STOP_TIMEOUT, self.host.stop(unit)).await {
            Ok(outcome) => outcome,
            Err(_) => {
                self.host.kill(unit).await;
                self.host.stop(unit).await
            }
        };
        if matches!(outcome, Outcome::Done | Outcome::NotRunning) {
            Ok(())
        } else {
            Err(EngineError::Other(outcome.reason(Action::Stop)))
        }
    }

    /// Runs a script as the server's user. Its messages may quote rows, so they go only to the log.
    async fn run(
        &self,
        script: &str,
        arguments: impl IntoIterator<Item = PathBuf>,
        text: &str,
    ) -> Result<(), EngineError> {
        let mut command = command("bash", ["-o", "pipefail", "-ec", script, "xbeat"]);
        self.host.tools_cgroup().hold(command.args(arguments));
        let run = async {
            command.stdin(input(text)?);
            Running::start(as_user(command, Some(self.instance.owner.name.clone())).await?)
                .await?
                .ended()
                .await
        };
        match run.await {
            Ok(ended) if ended.code == Some(0) => Ok(()),
            Ok(ended) => {
                warn!("{}: {}", self.instance.directory.display(), reason(&ended));
                let code =
                    ErrorCode::in_output(&ended.output).map(|code| format!("{code}: ")).unwrap_or_default();
                Err(EngineError::Other(format!(
                    "{code}`journalctl -u xbeat-executor` on {} has the details",
                    self.me
                )))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Instance) -> io::Result<T> + Send + 'static,
    ) -> Result<T, EngineError> {
        let instance = self.instance.clone();
        Ok(blocking::run(move || work(instance)).await?)
    }
}

/// Taking back.
impl Server {
    /// Starts the server as a replica, without what the primary never had. What cannot be taken back stays, and the next check finds it.
    pub(super) async fn rewind(&self, source: &Login) -> Result<(), EngineError> {
        self.stop().await?;
        let primary = ServerInfo::query(&mut source.connect().await?).await?;
        if primary.only_reads {
            return Err(EngineError::Other("the other node's server is primary no more".to_owned()));
        }
        match &primary.history {
            GtidHistory::Mariadb { .. } => self.rewind_mariadb(&primary.history).await,
            GtidHistory::Mysql { set, .. } => self.rewind_mysql(set).await,
        }
    }

    async fn rewind_mysql(&self, primary: &GtidSet) -> Result<(), EngineError> {
        let kept = primary.spans();

        let cut = self.blocking(move |instance| {
            let has_led = Settings::read(&instance)?.is_some_and(|it| it.leads);
            let newest = files::newest_log(&instance)?.filter(|_| has_led);
            newest.map_or(Ok(0), |log| instance.owner.cut_log(&log, kept))
        });
        let count = cut.await?;
        if count > 0 {
            info!(
                "{} has cut off its log the transactions that only it had: {count}",
                self.instance.directory.display()
            );
        }
        self.start(Settings::REPLICA).await
    }

    async fn rewind_mariadb(&self, primary: &GtidHistory) -> Result<(), EngineError> {
        let directory = self.instance.directory.display();
        // Behind some writes the server cannot cut its log, and does not start.
        if let Err(error) = self.start(Settings::REPLICA).await {
            info!("{directory} keeps what is in its log: {error}");
            self.start(Settings { leads: true, waits: false }).await?;
            self.write(Settings::REPLICA).await?;
        }
        let (_, mut session) = login::open(&self.instance).await?;
        let own = ServerInfo::query(&mut session).await?.history;
        if let (GtidHistory::Mariadb { positions: ours, .. }, GtidHistory::Mariadb { positions: theirs, .. }) =
            (&own, primary)
            && own.is_ahead_of(primary)
            && !own.is_newer_than(primary)
            && let Err(error) = self.take_back(&mut session, ours, theirs).await
        {
            info!("{directory} needs a copy: {error}");
        }
        Ok(())
    }

    async fn take_back(
        &self,
        session: &mut Session,
        own: &Positions,
        primary: &Positions,
    ) -> Result<(), EngineError> {
        let last = own.last_common(primary).ok_or_else(|| {
            EngineError::Other("its data and those of the primary have nothing in common".to_owned())
        })?;
        if session.row(CASCADES).await?.number::<u64>("count") != Some(0) {
            return Err(EngineError::Other(
                "foreign keys with CASCADE or SET NULL change rows that are in no log".to_owned(),
            ));
        }
        let logs = self.logs_behind(session, last).await?;
        info!("{} takes back what is behind {last}", self.instance.directory.display());
        self.run(
            TAKE_BACK,
            [self.instance.socket.clone(), last.to_string().into()].into_iter().chain(logs),
            "",
        )
        .await?;
        for statement in [
            "STOP SLAVE".to_owned(),
            "RESET SLAVE ALL".to_owned(),
            "RESET MASTER".to_owned(),
            format!("SET GLOBAL gtid_binlog_state = {}", literal(&own.up_to(last))),
        ] {
            session.run(&statement).await?;
        }
        Ok(())
    }

    /// The binary logs with all transactions behind this one.
    async fn logs_behind(&self, session: &mut Session, last: Position) -> Result<Vec<PathBuf>, EngineError> {
        let stem = PathBuf::from(session.row("SELECT @@log_bin_basename AS path").await?.text("path"));
        let mut logs = Vec::new();
        for log in session.rows("SHOW BINARY LOGS").await?.iter().rev() {
            let name = log.text("Log_name");
            logs.insert(0, stem.with_file_name(name));
            let begins =
                session.row(&format!("SELECT BINLOG_GTID_POS({}, 4) AS position", literal(name))).await?;
            if Position::last(begins.text("position")).is_none_or(|it| it.number <= last.number) {
                return Ok(logs);
            }
        }
        Err(EngineError::Other("the logs with what only it has are gone".to_owned()))
    }
}

/// Copying.
impl Server {
    /// Copies everything to a directory beside the data. `total`: gets the size.
    pub(super) async fn copy(&self, source: &Login, total: &Cell<u64>) -> Result<(), EngineError> {
        let bytes = self.size_of_copy(source).await? + EMPTY;
        total.set(bytes);
        let floats = match self.instance.dialect {
            Dialect::Mariadb => floats::questions(&mut source.connect().await?).await?,
            Dialect::Mysql => String::new(),
        };
        let copy = self.blocking(move |instance| begin_copy(&instance, bytes)).await?;
        let directories = [copy.clone(), self.instance.directory.clone()];
        let copied = match self.instance.dialect {
            Dialect::Mariadb => {
                let from =
                    [self.instance.login.clone(), source.host.clone().into(), source.port.to_string().into()];
                self.run(DUMP, directories.into_iter().chain(from), &floats).await
            }
            Dialect::Mysql => self.run(CLONE, directories, &clone_statements(source, &copy)).await,
        };
        if copied.is_err() {
            // Others may need the room.
            self.blocking(move |instance| instance.owner.remove(&copy)).await?;
        }
        copied.map_err(|error| EngineError::Other(format!("the copy has failed: {error}")))
    }

    /// How many bytes the primary has. Fails if a copy of them would be no good.
    async fn size_of_copy(&self, source: &Login) -> Result<u64, EngineError> {
        if let Some(option) = self.instance.other_directory() {
            return Err(EngineError::Other(format!(
                "no copy is made, since `{option}` puts a part of the data elsewhere: remove that setting"
            )));
        }
        let mut session = source.connect().await?;
        let (primary, here) = (ServerInfo::query(&mut session).await?, self.instance.version().await?);
        if !primary.is_of_series(&here) {
            let (there, me) = (&primary.version, &self.me);
            return Err(EngineError::Other(format!(
                "the primary runs version {there}, and {me} has {here}: install the same there"
            )));
        }
        if self.instance.dialect == Dialect::Mysql
            && !inspection::tables(&mut session, inspection::NOT_INNODB).await?.is_empty()
        {
            return Err(EngineError::Other("no copy is made, since tables that are not in InnoDB would be empty in it: `xbeat check` on the primary names them".to_owned()));
        }
        if self.instance.dialect == Dialect::Mariadb && !session.rows("XA RECOVER").await?.is_empty() {
            return Err(EngineError::Other("the copy waits, since it would lack the prepared transactions that `XA RECOVER` on the primary lists".to_owned()));
        }
        let size = session.rows_within(inspection::TABLES_LIMIT, SIZE).await?;
        Ok(size.first().and_then(|row| row.number("bytes")).unwrap_or_default())
    }

    /// Replaces the old data by a complete copy, and starts the server.
    pub(super) async fn replace(&self, state: PersistentState) -> Result<(), EngineError> {
        self.stop().await?;
        let me = self.me.clone();
        self.blocking(move |instance| {
            Settings::write_for_copy(&instance, &me)?;
            let copy = instance.data().copy()?;
            state_file::write(&instance.owner, &copy, &state)?;
            remove_logs_elsewhere(&instance)?;
            instance.data().exchange(&copy)
        })
        .await?;
        self.start(Settings::REPLICA).await?;
        // The old data take room, but do no harm.
        let removed = self.blocking(|instance| {
            instance.data().remains().iter().try_for_each(|old| instance.owner.remove(old))
        });
        if let Err(error) = removed.await {
            warn!("old data of {} stay: {error}", self.instance.directory.display());
        }
        Ok(())
    }
}

fn clone_statements(Login { host, port, user, password, authority, .. }: &Login, copy: &Path) -> String {
    let path = |path: &Path| literal(&path.to_string_lossy());
    let (donor, authority) =
        (literal(&format!("{host}:{port}")), authority.as_ref().map(|(file, _)| path(file)));
    let (user, host, password) = (literal(user), literal(host), literal(password));
    format!(
        "SET sql_mode = '', GLOBAL clone_valid_donor_list = {donor}, GLOBAL clone_ssl_ca = {};\n\
         CLONE INSTANCE FROM {user}@{host}:{port} IDENTIFIED BY {password} DATA DIRECTORY = {};\n",
        authority.unwrap_or_else(|| literal("")),
        path(&copy.join("cloned"))
    )
}

/// Removes the logs of the old data that the users keep outside of the data directory. A server would take them for those of the copy.
fn remove_logs_elsewhere(instance: &Instance) -> io::Result<()> {
    let stems = ["log-bin", "relay-log"].into_iter().filter_map(|option| instance.logs(option));
    for stem in stems.filter(|stem| !stem.starts_with(&instance.directory)) {
        let logs = files::with_stem(instance, &stem, |end| {
            files::is_number(end) || ["index", "state"].contains(&end)
        })?;
        logs.iter().try_for_each(|log| instance.owner.remove(log))?;
    }
    Ok(())
}

/// Makes the directory for a copy, if there is enough room.
fn begin_copy(instance: &Instance, needed: u64) -> io::Result<PathBuf> {
    let data = instance.data();
    data.remains().iter().try_for_each(|old| instance.owner.remove(old))?;
    instance.owner.make_parent(&instance.directory)?;
    let copy = data.copy()?;
    let parent = copy.parent().unwrap_or(Path::new("/"));
    let free = instance.owner.file_system(parent)?.free;
    if free < needed {
        let (needed, parent, free) = (amount(needed), parent.display(), amount(free));
        return Err(io::Error::other(format!(
            "a copy needs {needed}, and {parent} has {free} free: make room"
        )));
    }
    instance.owner.make_directory(&copy)?;
    Ok(copy)
}
